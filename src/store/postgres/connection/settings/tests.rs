use std::fs;
use std::io::Write;

use super::tls::Mode;
use super::*;
use crate::files::saved_forms::saved_forms;

fn parse(string: &str) -> Result<Target, StoreError> {
    Target::parse_with_env(string, &|_| None)
}

#[test]
fn remote_servers_are_verified_by_default() {
    for (string, mode) in [
        ("postgres://shop:secret@db-1,db-2/shop", Mode::VerifyFull),
        ("postgres://shop:secret@db-1,localhost/shop", Mode::VerifyFull),
        ("postgres://shop:secret@localhost,db-2/shop", Mode::Require),
        ("postgres://shop:secret@db-1/shop?sslmode=require", Mode::Require),
        ("postgres://shop:secret@db-1/shop?sslmode=disable", Mode::Disable),
        ("postgres://shop:secret@localhost/shop?hostaddr=10.0.0.7", Mode::VerifyFull),
        ("hostaddr=10.0.0.7 user=shop password=secret", Mode::VerifyFull),
        ("host=db user=shop sslmode=prefer", Mode::Prefer),
        ("host=localhost user=shop requiressl=1", Mode::Require),
        ("postgres://shop:secret@localhost/shop", Mode::Prefer),
        ("postgres://shop:secret@[::1]/shop", Mode::Prefer),
        #[cfg(unix)]
        ("postgres://shop:secret@%2Frun%2Fpostgresql/shop?sslmode=require", Mode::Disable),
    ] {
        let target = parse(string).unwrap();
        assert_eq!(target.settings.tls.mode_for(&target.settings.servers[0]), mode, "{string}");
        assert!(!target.name.contains("secret"), "{}", target.name);
    }
}

#[test]
fn syntax_beyond_libpq_is_accepted() {
    for (string, servers, password) in [
        (" \"postgres://shop:a@b@db-1:5433,db-2/shop\"\n", "db-1:5433,db-2", &b"a@b"[..]),
        ("postgresql+asyncpg://shop:a@db/shop", "db", b"a"),
        ("POSTGRES://shop:a@db/shop", "db", b"a"),
        ("postgres://shop:password=a&b@db/shop", "db", b"password=a&b"),
        ("postgres://shop:a/b?c#d@db/shop?sslmode=disable", "db", b"a/b?c#d"),
        ("postgres://shop:a?user=b@db/shop", "db", b"a?user=b"),
        ("postgres://shop:100%z%ff@db/shop?keepalives_retries=3", "db", b"100%z\xff"),
        ("postgres://db:1/shop?user=shop&password=a@b", "db:1", b"a@b"),
        ("postgres://shop:a@/shop?host=db-1&port=1&host=db-2&port=2", "db-1:1,db-2:2", b"a"),
        ("host=db-1 host=db-2 port=1 user=shop password=a://b", "db-1:1,db-2:1", b"a://b"),
        ("postgres://shop:a@db/shop?target_session_attrs=read-only", "db", b"a"),
    ] {
        let target = parse(string).unwrap();
        assert_eq!(target.name, format!("postgres://shop@{servers}/shop"));
        assert_eq!(target.settings.config.get_password(), Some(password), "{string}");
    }
}

#[test]
fn password_file_is_read_in_every_saved_form_and_as_bytes() {
    let find = |contents: &[u8]| {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(contents).unwrap();
        passfile::find(file.path(), ["db", "5432", "shop", "ada"]).unwrap().unwrap()
    };
    for form in saved_forms("db:*:shop:ada:café\n") {
        assert_eq!(find(&form), "café".as_bytes(), "{form:?}");
    }
    assert_eq!(find(b"db:*:shop:ada:caf\xe9\n"), b"caf\xe9");
}

#[test]
fn service_file_is_read_in_every_saved_form() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let parse = |contents: &[u8]| {
        fs::write(&file, contents).unwrap();
        let environment = |name: &str| (name == "PGSERVICEFILE").then(|| file.path().into());
        Target::parse_with_env("service=shop", &environment).map(|target| target.name.to_string())
    };
    for form in saved_forms("[shop]\nhost=db\nuser=ada\ndbname=shop\n") {
        assert_eq!(parse(&form).unwrap(), "postgres://ada@db/shop");
    }
    let error = parse(b"[shop]\nuser=caf\xe9\n").unwrap_err().to_string();
    assert!(error.contains(file.path().to_str().unwrap()), "{error}");
}

#[test]
fn tls_files_are_read_in_every_saved_form() {
    let issued = rcgen::generate_simple_self_signed(["db".to_owned()]).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let options = ["sslrootcert", "sslcert", "sslkey"]
        .map(|option| format!("{option}='{}'", file.path().display()));
    for form in saved_forms(&(issued.cert.pem() + &issued.signing_key.serialize_pem())) {
        fs::write(&file, form).unwrap();
        let target = parse(&format!("host=db user=ada {}", options.join(" "))).unwrap();
        assert_eq!(target.settings.tls.load().err(), None);
    }
}

#[test]
fn timeouts_use_libpq_units() {
    let timeouts = |options: &str| {
        let settings = parse(&format!("host=db user=shop {options}")).unwrap().settings;
        (settings.connect_timeout, settings.config.get_tcp_user_timeout().copied())
    };
    assert_eq!(timeouts(""), (Some(CONNECT_TIMEOUT), Some(QUERY_TIMEOUT)));
    assert_eq!(timeouts("connect_timeout=0 tcp_user_timeout=0"), (None, None));
    let expected = (Some(Duration::from_secs(30)), Some(Duration::from_millis(700)));
    assert_eq!(timeouts("connect_timeout=30 tcp_user_timeout=700"), expected);
}

#[test]
fn errors_name_option_and_never_contain_password() {
    for (string, expected) in [
        ("postgres://shop:secret@db/shop?sslmode=verify-full", "sslrootcert"),
        ("postgres://shop:secret@db/shop?sslmode=verify", "sslmode"),
        ("postgres://shop:secret@db/shop?sslmode=require&sslrootcert=system", "verify-full"),
        ("postgres://shop:secret@db/shop?sslrootcert=/nowhere/ca.pem", "/nowhere/ca.pem"),
        ("postgres://shop:secret@db/shop?colour=red", "colour"),
        ("postgres://shop:secret@db?colour=red", "colour"),
        ("postgres://shop:secret@db/shop?require_auth=md5", "require_auth"),
        ("postgres://shop:secret@db/shop?oauth_client_secret=secret", "not supported"),
        ("postgres://shop:secret@db:port/shop", "port"),
        ("postgres://shop:secret/shop", "port"),
        ("postgres://shop:a@secret/b@db/shop", "%40"),
        ("postgres://db:1?password=a@secret/b", "%40"),
        ("postgres://db/shop?password=a&secret=1", "%26"),
        ("postgres://db/shop?password=a&secret", "%26"),
        ("host=db password=a secret=1", "`'`"),
        ("host=db password=a secret", "`'`"),
        ("host=db password='secret", "`'`"),
        ("host=db user= password=secret", "user"),
        ("dbname=postgres://shop:secret@db/shop", "dbname"),
        ("postgres://shop@db/shop&password=secret", "`?`"),
        ("postgres://shop@db&password=secret", "`?`"),
        ("host=db;user=shop;Password=secret", "`?`"),
        ("postgres://db/shop?sslmode=require?password=secret", "`&`"),
        ("postgres://db/shop?sslrootcert=ca.pem?password=secret", "`&`"),
        ("postgres://shop%3Asecret@db/shop", "`:`"),
        ("postgres://shop;secret@db/shop", "`:`"),
        ("postgres://shop/secret@db/shop", "`:`"),
        ("mysql://shop:secret@db/shop", "postgres://"),
        ("shop:secret@db/shop", "postgres://"),
        ("shop:secret@db/shop?sslmode=require", "postgres://"),
        ("", "empty"),
    ] {
        let error = parse(string).err().unwrap().to_string().replace("oauth_client_secret", "");
        assert!(error.contains(expected) && !error.contains("secret"), "{string}: {error}");
    }
}

#[cfg(all(feature = "testkit", unix))]
#[tokio::test]
async fn connect_falls_back_after_timeout_and_prefers_working_address() {
    use std::net::TcpListener;

    use super::connect::Address;

    let working = std::net::SocketAddr::from(([127, 0, 0, 1], crate::testkit::reserve_port()));
    let settings = ["listen_addresses=127.0.0.1", &format!("port={}", working.port())];
    let Some(_server) = crate::testkit::Postgres::start_with(&settings).unwrap() else { return };
    // The kernel accepts connections to this listener, but no server responds.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses = [silent.local_addr().unwrap(), working].map(Address::Tcp);
    let target = parse("host=localhost user=postgres connect_timeout=3").unwrap();
    for _ in 0..2 {
        let server = &target.settings.servers[0];
        target.connect_to(0, server, addresses.to_vec()).await.unwrap();
    }
    silent.set_nonblocking(true).unwrap();
    assert_eq!(silent.incoming().map_while(Result::ok).count(), 1);
}
