//! Tests of libpq compatibility: connection strings and `PG*` variables have the same meaning as
//! for `psql`.
//!
//! Each case runs in a child process with its own environment and home directory. The role in a
//! case shows how the connection was made: `secure` is accepted only over TLS, `plain` only without
//! TLS, and `certified` only with a client certificate.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use tellwire::Store;
use tellwire::testkit::{Postgres, reserve_port};
use tempfile::TempDir;

use super::locks::check_cancellation;
use crate::common::until;

/// A shell script that generates the test certificates. `self`, `v1` and `chained` follow the three
/// recipes in PostgreSQL's manual.
const CERTIFICATES: &str = r#"set -e
new='openssl req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256'
root() { $new -x509 -out $1.crt -keyout $1.key -subj "/CN=$2"; }
sign() {
    $new -out $1.csr -keyout $1.key -subj "/CN=$2"
    printf "$4" > ext
    openssl x509 -req -in $1.csr -CA $3.crt -CAkey $3.key -CAcreateserial -out $1.crt \
        ${4:+-extfile ext} -days ${5:-30}
    [ $3 = root ] || cat $3.crt >> $1.crt
}
root root root; root self localhost; root impostor root
sign v1 localhost root
sign named unused root 'subjectAltName=DNS:localhost,DNS:*.db.test,IP:127.0.0.1'
sign cloud project:instance root 'basicConstraints=CA:FALSE'
sign client certified root
sign between between root 'basicConstraints=CA:TRUE'; sign chained localhost between
sign below_leaf localhost cloud
sign limited limited root 'basicConstraints=CA:TRUE\nnameConstraints=permitted;DNS:db.test'
sign outside localhost limited
sign expired localhost root '' -1
sign for_clients localhost root 'extendedKeyUsage=clientAuth'
openssl pkey -in client.key -outform DER -out client.der
openssl pkey -in client.key -aes128 -passout pass:hunter2 -out locked.key
printf '[ca]\ndefault_ca=it\n[it]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\n' > ca.cnf
: > index; echo 01 > number
ca='openssl ca -config ca.cnf -cert root.crt -keyfile root.key'
$ca -gencrl -crldays 30 -out empty.crl
$ca -revoke named.crt; $ca -gencrl -crldays 30 -out named.crl
cp root.crt 'the root.crt'
mkdir -p home/.postgresql
cp root.crt home/.postgresql; cp client.crt home/.postgresql/postgresql.crt
cp client.key home/.postgresql/postgresql.key
chmod 600 *.key client.der home/.postgresql/postgresql.key"#;

const RULES: &str = "local all all trust\n\
    hostssl all certified 127.0.0.1/32 cert\n\
    hostnossl all plain 127.0.0.1/32 scram-sha-256\n\
    hostssl all +secure 127.0.0.1/32 scram-sha-256\n";

const ROLES: &str = "CREATE ROLE secure SUPERUSER LOGIN PASSWORD 'hunter2'; \
    CREATE ROLE plain SUPERUSER LOGIN PASSWORD 'hunter2'; CREATE ROLE certified SUPERUSER LOGIN; \
    CREATE ROLE odd SUPERUSER LOGIN PASSWORD 'p@ s/?#&%:''é' IN ROLE secure";

/// The environment variable that passes the connection string to the child process.
const CONNECTION_STRING_VAR: &str = "TELLWIRE_TEST_CONNECTION";
const URL: &str = "postgresql://secure:hunter2@localhost:PORT/postgres";
const PAIRS: &str = "host=localhost port=PORT dbname=postgres user=secure password=hunter2";

/// A server that listens on TCP, and a directory with certificates.
struct Fixture {
    server: Postgres,
    port: u16,
    files: TempDir,
    psql: PathBuf,
    /// The cases with an unexpected outcome.
    failures: Vec<String>,
}

impl Fixture {
    async fn start() -> Option<Self> {
        let port = reserve_port();
        let settings = ["listen_addresses=127.0.0.1", &format!("port={port}")];
        let server = Postgres::start_with(&settings).unwrap()?;
        let files = tempfile::tempdir().unwrap();
        let output = Command::new("sh").args(["-c", CERTIFICATES]).current_dir(&files).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let mut fixture = Self { server, port, files, psql: PathBuf::new(), failures: Vec::new() };
        let programs = fixture.sql("SELECT setting FROM pg_config WHERE name = 'BINDIR'");
        fixture.psql = PathBuf::from(programs).join("psql");
        fixture.sql(ROLES);
        fs::write(fixture.data().join("pg_hba.conf"), RULES).unwrap();
        fixture.install("root.crt");
        fixture.sql("ALTER SYSTEM SET ssl_ca_file = 'root.crt'");
        fixture.sql("ALTER SYSTEM SET ssl = on");
        fixture.serve("named").await;
        Some(fixture)
    }

    fn sql(&self, sql: &str) -> String {
        self.server.run(&self.server.url("postgres", "postgres"), sql).unwrap()
    }

    fn data(&self) -> PathBuf {
        self.server.socket().with_file_name("data")
    }

    /// Copies a file into the server's data directory.
    fn install(&self, name: &str) {
        let owner = fs::metadata(self.data()).unwrap();
        let file = self.data().join(name);
        fs::copy(self.files.path().join(name), &file).unwrap();
        chown(file, Some(owner.uid()), Some(owner.gid())).unwrap();
    }

    /// Makes the server present the certificate `name`.
    async fn serve(&self, name: &str) {
        self.install(&format!("{name}.crt"));
        self.install(&format!("{name}.key"));
        self.sql(&format!("ALTER SYSTEM SET ssl_key_file = '{name}.key'"));
        self.set("ssl_cert_file", &format!("{name}.crt")).await;
    }

    async fn set(&self, setting: &str, value: &str) {
        self.sql(&format!("ALTER SYSTEM SET {setting} = '{value}'"));
        self.sql("SELECT pg_reload_conf()");
        until("the reload", || self.sql(&format!("SHOW {setting}")) == value).await;
    }

    fn write(&self, name: &str, contents: &str, mode: u32) {
        let file = self.files.path().join(name);
        fs::write(&file, self.expand(contents)).unwrap();
        fs::set_permissions(file, fs::Permissions::from_mode(mode)).unwrap();
    }

    fn expand(&self, text: &str) -> String {
        let text = text.replace("URL", URL).replace("PAIRS", PAIRS);
        let socket = self.server.socket();
        let text = text.replace("PORT", &self.port.to_string());
        text.replace("SOCKETS", socket.parent().unwrap().to_str().unwrap())
    }

    /// Runs a program in the directory with the certificates. `variables` is `A=1 B=2`.
    fn run(&self, command: &mut Command, variables: &str) -> Output {
        command.env_clear().env("HOME", self.files.path()).current_dir(&self.files);
        let variables = variables.split_whitespace().map(|pair| pair.split_once('=').unwrap());
        command.envs(variables.map(|(name, value)| (name, self.expand(value))));
        command.stdin(Stdio::null()).output().unwrap()
    }

    /// Checks that the store connects or, if `expected` is an error, fails with the expected text.
    fn check_store(&mut self, variables: &str, string: &str, expected: Result<(), &str>) {
        let mut child = Command::new("/usr/bin/env");
        child.arg(format!("{CONNECTION_STRING_VAR}={}", self.expand(string)));
        child.arg(std::env::current_exe().unwrap());
        child.args(["--exact", "postgres::libpq::child", "--ignored", "--nocapture"]);
        let output = self.run(&mut child, variables);
        let stderr = String::from_utf8_lossy(&output.stderr);
        let outcome = stderr.lines().find_map(|line| line.strip_prefix("outcome: ")).unwrap();
        let is_expected = match expected {
            Ok(()) => outcome == "connected",
            Err(text) => outcome.contains(text) && !stderr.contains("hunter2"),
        };
        if !is_expected {
            self.failures.push(format!("{variables} {string}: {outcome}, expected {expected:?}"));
        }
    }

    /// Runs the `check_store` check, and also checks that `psql` has the same outcome.
    fn check_both(&mut self, variables: &str, string: &str, expected: Result<(), &str>) {
        self.check_store(variables, string, expected);
        let mut psql = Command::new(&self.psql);
        let output = self.run(psql.args(["-Xwc", "SELECT", &self.expand(string)]), variables);
        if output.status.success() != expected.is_ok() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            self.failures.push(format!("{variables} {string}: psql disagrees: {stderr}"));
        }
    }

    fn finish(self) {
        assert!(self.failures.is_empty(), "{}", self.failures.join("\n"));
    }
}

#[tokio::test]
#[ignore = "the other tests run it as a child process"]
async fn child() {
    let Ok(string) = std::env::var(CONNECTION_STRING_VAR) else { return };
    match Store::connect(&string).await {
        Ok(_) => eprintln!("outcome: connected"),
        Err(error) => eprintln!("outcome: {error}"),
    }
}

#[tokio::test]
async fn server_certificates_are_verified_as_psql_verifies_them() {
    let Some(mut fixture) = Fixture::start().await else { return };
    let full = "URL?sslmode=verify-full&sslrootcert=root.crt";
    let chain_only = "URL?sslmode=verify-ca&sslrootcert=root.crt";
    let named = |host: &str| format!("{full}&hostaddr=127.0.0.1&host={host}");
    fixture.check_both("", "URL?sslmode=verify-full&sslrootcert=the%20root.crt", Ok(()));
    fixture.check_both("", &named("127.0.0.1"), Ok(()));
    fixture.check_both("", &named("one.db.test"), Ok(()));
    fixture.check_both("", &named("one.two.db.test"), Err("not valid for"));
    fixture.check_both("", &named("unused"), Err("not valid for"));
    fixture.check_both("", "URL?sslmode=require&sslrootcert=self.crt", Err("not signed by"));
    fixture.check_both("", "URL?sslmode=verify-ca", Err("sslrootcert"));
    fixture.check_both("", &format!("{full}&sslcrl=empty.crl"), Ok(()));
    fixture.check_both("", &format!("{full}&sslcrl=named.crl"), Err("revoked"));
    fixture.check_both("HOME=home", "URL?sslmode=verify-full", Ok(()));
    // libpq supports `system` only since version 16, so these cases are not compared with `psql`.
    fixture.check_store("SSL_CERT_FILE=root.crt", "URL?sslrootcert=system", Ok(()));
    fixture.check_store("SSL_CERT_FILE=self.crt", "URL?sslrootcert=system", Err("not signed by"));

    fixture.serve("v1").await;
    fixture.check_both("", "URL", Ok(()));
    fixture.check_both("", "URL?sslmode=require&channel_binding=require", Ok(()));
    fixture.check_both("", full, Ok(()));
    fixture.check_both("", &format!("{full}&ssl_max_protocol_version=TLSv1.2"), Ok(()));
    fixture.check_both("", &named("other.test"), Err("not valid for"));
    fixture.check_both("", "URL?sslmode=verify-ca&sslrootcert=impostor.crt", Err("not signed by"));

    fixture.serve("self").await;
    fixture.check_both("", "URL?sslmode=verify-full&sslrootcert=self.crt", Ok(()));
    fixture.check_both("", full, Err("not signed by"));

    fixture.serve("cloud").await;
    fixture.check_both("", chain_only, Ok(()));
    fixture.check_both("", "URL?sslmode=require&sslrootcert=root.crt", Ok(()));
    fixture.check_both("", &named("project:instance"), Ok(()));
    fixture.check_both("", full, Err("not valid for"));

    fixture.serve("chained").await;
    fixture.check_both("", full, Ok(()));
    for invalid in ["below_leaf", "expired", "for_clients"] {
        fixture.serve(invalid).await;
        fixture.check_both("", chain_only, Err("certificate"));
    }
    // OpenSSL does not apply name constraints to a common name without a dot.
    fixture.serve("outside").await;
    fixture.check_store("", full, Err("certificate"));
    fixture.finish();
}

#[tokio::test]
async fn remote_server_is_verified_without_sslmode() {
    let Some(mut fixture) = Fixture::start().await else { return };
    let remote = "URL?host=one.db.test&hostaddr=127.0.0.1";
    let misnamed = "URL?host=other.test&hostaddr=127.0.0.1";
    for variables in ["SSL_CERT_FILE=self.crt", "SSL_CERT_FILE=/nowhere"] {
        fixture.check_store(
            variables,
            remote,
            Err("not signed by a trusted CA; set `sslrootcert`"),
        );
    }
    fixture.check_store("", &format!("{misnamed}&sslrootcert=root.crt"), Err("sslmode=require"));
    fixture.check_store("SSL_CERT_FILE=root.crt", misnamed, Err("not valid for"));

    fixture.check_store("", &format!("{remote}&sslrootcert=root.crt"), Ok(()));
    fixture.check_store("HOME=home", remote, Ok(()));
    fixture.check_store("SSL_CERT_FILE=root.crt", remote, Ok(()));
    // A named file replaces the system's roots, even if the file is missing.
    let system = "SSL_CERT_FILE=root.crt";
    fixture.check_store(system, &format!("{remote}&sslrootcert=self.crt"), Err("not signed by"));
    fixture.check_store(&format!("{system} PGSSLROOTCERT=/nowhere"), remote, Err("/nowhere"));

    fixture.check_both("", &format!("{misnamed}&sslmode=require"), Ok(()));
    fixture.check_both("PGSSLMODE=require", misnamed, Ok(()));
    let local_first = "PAIRS host=other.test hostaddr=127.0.0.1,127.0.0.1";
    fixture.check_store("SSL_CERT_FILE=self.crt", local_first, Ok(()));
    fixture.finish();
}

#[tokio::test]
async fn query_is_cancelled_over_tls() {
    let Some(fixture) = Fixture::start().await else { return };
    let url = fixture.server.url("postgres", "postgres");
    check_cancellation(&fixture.server, &url, &fixture.expand("URL?sslmode=require")).await;
}

#[tokio::test]
async fn modes_and_client_certificates_work_as_in_psql() {
    let Some(mut fixture) = Fixture::start().await else { return };
    fixture.check_both("", "URL?sslmode=allow", Ok(()));
    fixture.check_both("", "URL?sslmode=allow&user=plain", Ok(()));
    fixture.check_both("", "URL?sslmode=prefer&user=plain", Ok(()));
    fixture.check_both("", "URL?sslmode=prefer&user=plain&sslrootcert=self.crt", Ok(()));
    fixture.check_both("", "URL?sslmode=disable&user=plain&sslrootcert=/nowhere", Ok(()));
    fixture.check_both("", "URL?sslmode=require&user=plain", Err("pg_hba.conf"));
    fixture.check_both("", "URL?ssl=true&user=plain", Err("pg_hba.conf"));
    fixture.check_both("", "URL?sslmode=disable", Err("pg_hba.conf"));
    fixture.check_both(
        "",
        "postgres://secure@/postgres?host=SOCKETS&port=PORT&sslmode=verify-full",
        Ok(()),
    );

    let certified = "PAIRS user=certified sslmode=require";
    fixture.check_both("", &format!("{certified} sslcert=client.crt sslkey=client.key"), Ok(()));
    fixture.check_both("", &format!("{certified} sslcert=client.crt sslkey=client.der"), Ok(()));
    fixture.check_both("", &format!("{certified} sslcert=client.crt sslkey=v1.key"), Err("sslkey"));
    fixture.check_both("", certified, Err("certificate"));
    fixture.check_both("HOME=home", certified, Ok(()));
    let locked = format!("{certified} sslcert=client.crt sslkey=locked.key sslpassword=hunter2");
    fixture.check_store("", &locked, Err("sslpassword"));

    fixture.set("ssl_max_protocol_version", "TLSv1.2").await;
    fixture.check_both("", "URL?sslmode=require&ssl_min_protocol_version=TLSv1.3", Err("TLS"));
    fixture.set("ssl", "off").await;
    fixture.check_both("", "URL?user=plain", Ok(()));
    fixture.check_both("", "URL?user=plain&sslmode=require", Err("sslmode"));
    fixture.finish();
}

#[tokio::test]
async fn strings_variables_and_files_are_read_as_psql_reads_them() {
    let Some(mut fixture) = Fixture::start().await else { return };
    for string in [
        "postgres://odd:p%40%20s%2F%3F%23%26%25%3A'%C3%A9@127.0.0.1:PORT/postgres",
        r"PAIRS user = odd password='p@ s/?#&%:\'é'",
        "hostaddr=127.0.0.1 port=PORT dbname=postgres user=secure password=hunter2 sslmode=require",
        "postgres://secure:hunter2@localhost/postgres?port=PORT",
        "postgres:///postgres?host=SOCKETS/nowhere,localhost&port=PORT\
         &user=secure&password=hunter2",
        "URL?application_name=me@shop&target_session_attrs=primary&gssencmode=disable",
        "URL?client_encoding=utf8&keepalives_count=5&sslcompression=0&sslsni=0&krbsrvname=x",
        "URL?fallback_application_name=shop&options=-c%20search_path%3Dnowhere&sslcert=/nowhere",
    ] {
        fixture.check_both("", string, Ok(()));
    }
    for option in ["gssencmode=require", "requirepeer=postgres", "replication=database"] {
        let name = option.split('=').next().unwrap();
        fixture.check_store("", &format!("PAIRS {option}"), Err(name));
    }

    let all = "PGHOST=localhost PGPORT=PORT PGDATABASE=postgres PGUSER=secure PGPASSWORD=hunter2";
    fixture.check_both(all, "postgres://", Ok(()));
    fixture.check_both(all, "", Ok(()));
    fixture.check_both("PGUSER=nobody PGSSLMODE=disable", "URL?sslmode=require", Ok(()));
    fixture.check_both("PGSSLMODE=verify-full PGSSLROOTCERT=root.crt", "URL", Ok(()));
    fixture.check_both("PGSSLMODE=verify-full PGSSLROOTCERT=self.crt", "URL", Err("not signed by"));
    fixture.check_both("PGSSLMODE=verify", "URL", Err("PGSSLMODE"));
    fixture.check_both("PGSSLROOTCERT=/nowhere", "URL?sslmode=require", Ok(()));

    let odd = "postgres://odd@localhost:PORT/postgres";
    let passwords = "# comment\nlocalhost:1:*:odd:wrong\nlocalhost:PORT:*:odd:p@ s/?#&%\\:'é\n";
    fixture.write(".pgpass", passwords, 0o600);
    fixture.write("readable", passwords, 0o644);
    fixture.check_both("", odd, Ok(()));
    fixture.check_both("PGPASSFILE=readable", odd, Err("password"));
    let services = "[other]\nuser=nobody\n\n[shop]\nhost=localhost\nport=PORT\nuser=odd\n";
    fixture.write(".pg_service.conf", services, 0o644);
    fixture.check_both("PGUSER=nobody", "service=shop dbname=postgres", Ok(()));
    fixture.check_both("PGSERVICE=shop", "dbname=postgres", Ok(()));
    fixture.check_both("PGSYSCONFDIR=home", "PAIRS service=missing", Err("missing"));
    fixture.finish();
}

#[tokio::test]
async fn connect_timeout_replaces_the_default_limit() {
    // The kernel accepts the connection, but no server responds.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("postgres://shop@{}/shop?connect_timeout=2", silent.local_addr().unwrap());
    let started = Instant::now();
    let error = Store::connect(&url).await.unwrap_err().to_string();
    assert!(error.contains("timed out after 2s"), "{error}");
    assert!(started.elapsed() >= Duration::from_secs(2));
}

#[tokio::test]
async fn missing_privileges_are_named() {
    let Some(server) = crate::store_fixtures::server() else { return };
    let url = server.database().unwrap();
    let database = url.rsplit('/').next().unwrap();
    drop(Store::connect(&url).await.unwrap());
    let sql = "CREATE ROLE no_execute LOGIN; GRANT USAGE ON SCHEMA tellwire TO no_execute; \
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA tellwire TO no_execute; \
        REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA tellwire FROM PUBLIC";
    server.run(&url, sql).unwrap();
    let limited = server.url("no_execute", database);
    let node = super::node().await;
    let append = async || -> Result<u64, Box<dyn std::error::Error>> {
        let store = Store::connect(&limited).await?;
        Ok(node
            .journal::<u64>(&format!("numbers{}", fastrand::u32(..)), &store)?
            .append(&1)
            .await?)
    };
    let grant = "GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tellwire";
    let error = append().await.unwrap_err().to_string();
    assert!(error.contains(grant), "{error}");
    server.run(&url, &format!("{grant} TO no_execute")).unwrap();
    assert_eq!(append().await.unwrap(), 1);

    server.run(&url, &format!("REVOKE CONNECT ON DATABASE {database} FROM PUBLIC")).unwrap();
    let error = append().await.unwrap_err().to_string();
    assert!(error.contains("GRANT CONNECT"), "{error}");
}
