//! Where a database is, and how it is reached: what its URL says, and what that leaves out.
//!
//! The client goes on in plain text if a server has no TLS, takes a standby that cannot be written,
//! and waits for ever. So the URL says something else unless it says the contrary.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode, TargetSessionAttrs};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::service::journal::StoreError;

/// A database, and who asks it.
#[derive(Clone)]
pub(super) struct Target {
    /// Its servers, in the order in which they are tried.
    pub(super) servers: Vec<Config>,
    /// The place of the one that was reached last, which is tried first: one that is gone takes
    /// longer to say nothing than a lease can wait.
    pub(super) last: Arc<AtomicUsize>,
    pub(super) tls: MakeRustlsConnect,
    /// Names it in errors and in the log, without its password.
    pub(super) name: String,
}

/// Takes whatever certificate a server shows: the way there is encrypted, and that is all that was
/// asked for.
#[derive(Debug)]
struct AnyServer(Arc<CryptoProvider>);

impl Target {
    /// Reads a URL.
    ///
    /// # Errors
    /// [`StoreError::Away`] names what is wrong in it, but never its password.
    pub(super) fn read(url: &str) -> Result<Self, StoreError> {
        let refused = |why: &str| {
            let why = format!("its URL is wrong: {why}");
            StoreError::Away { store: "postgres://…".to_owned(), why }
        };
        let url = tidy(url).map_err(refused)?;
        let (rest, [mode, roots]) = without(&url, ["sslmode", "sslrootcert"]);
        let parse = |url: &str| {
            url.parse::<Config>().map_err(|error| match cause(&error) {
                // That may be the rest of a password.
                why if why.starts_with("unknown option") && url.contains("password=") => {
                    refused("it has an unknown option; write `&` in a password as `%26`")
                }
                why => refused(&why),
            })
        };
        let config = parse(&rest)?;
        let servers = one_for_each_host(&rest).into_iter().map(|url| parse(&url));
        let mut servers = servers.collect::<Result<Vec<_>, _>>()?;
        let name = name_of(&config);
        // These are shown, and a slip may have put the password there.
        let shown = [Some(&name), mode.as_ref(), roots.as_ref()];
        if shown.iter().flatten().any(|it| it.to_ascii_lowercase().contains("password=")) {
            return Err(refused("the first option follows a `?`, and each further one a `&`"));
        }
        if config.get_password().is_none()
            && config.get_user().is_some_and(|it| it.contains([':', ';', '/']))
        {
            return Err(refused("a plain `:` stands between the user and the password"));
        }
        let refused = |why: String| StoreError::Away { store: name.clone(), why };
        let is_far = config.get_hosts().iter().any(|host| !is_here(host))
            || config.get_hostaddrs().iter().any(|ip| !ip.is_loopback());
        let ssl_mode = match mode.as_deref() {
            // Written as `host=… sslmode=…`.
            None if config.get_ssl_mode() != SslMode::Prefer => config.get_ssl_mode(),
            None if is_far => SslMode::Require,
            None | Some("prefer" | "allow") => SslMode::Prefer,
            Some("disable") => SslMode::Disable,
            Some("require") => SslMode::Require,
            Some("verify-full") if roots.is_some() => SslMode::Require,
            Some("verify-full") => {
                return Err(refused("`sslmode=verify-full` needs `sslrootcert=FILE`".to_owned()));
            }
            Some(other) => {
                let known = "disable, prefer, require or verify-full";
                return Err(refused(format!("`sslmode={other}` is none of {known}")));
            }
        };
        for server in &mut servers {
            server.ssl_mode(ssl_mode).target_session_attrs(TargetSessionAttrs::ReadWrite);
            server.connect_timeout(TO_CONNECT).tcp_user_timeout(TO_ANSWER);
            if server.get_application_name().is_none() {
                server.application_name("tellwire");
            }
        }
        let tls = client_config(roots.as_deref().map(Path::new)).map_err(refused)?;
        let (tls, last) = (MakeRustlsConnect::new(tls), Arc::default());
        Ok(Self { servers, last, tls, name: name.clone() })
    }

    pub(super) fn away(&self, why: impl Into<String>) -> StoreError {
        StoreError::Away { store: self.name.clone(), why: why.into() }
    }
}

/// Takes a URL as people write it: in quotes, with spaces around it, with an `@` in its password.
fn tidy(url: &str) -> Result<String, &'static str> {
    let url = url.trim_matches(|it: char| it.is_whitespace() || it == '\u{feff}');
    let quoted = |quote| url.strip_prefix(quote)?.strip_suffix(quote);
    let url = quoted('"').or_else(|| quoted('\'')).unwrap_or(url);
    let Some((scheme, rest)) = url.split_once("://") else {
        return if url.contains('=') { Ok(url.to_owned()) } else { Err(NO_URL) };
    };
    if !["postgres", "postgresql"].contains(&scheme) {
        return Err(NO_URL);
    }
    let Some((who, place)) = rest.rsplit_once('@') else { return Ok(url.to_owned()) };
    // The rest of a password among the options would be taken for the host.
    let is_in_option = who.to_ascii_lowercase().replace('?', "&").contains("&password=");
    if is_in_option || who.split_once('@').is_some_and(|(_, between)| between.contains(['/', '?']))
    {
        return Err("write each `@` but the one before the host as `%40`");
    }
    Ok(format!("{scheme}://{}@{place}", who.replace('@', "%40")))
}

/// Makes a URL for each host that one names, since the client tells what is wrong with the last one
/// alone.
fn one_for_each_host(url: &str) -> Vec<String> {
    let Some(begin) = url.find('@').map(|at| at + 1).or_else(|| Some(url.find("://")? + 3)) else {
        return vec![url.to_owned()];
    };
    let (before, rest) = url.split_at(begin);
    let (hosts, after) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    // These go with the hosts by their places.
    if !url.contains("://") || after.contains("hostaddr=") || after.contains("port=") {
        return vec![url.to_owned()];
    }
    hosts.split(',').map(|host| format!("{before}{host}{after}")).collect()
}

/// Takes two settings out of a URL that the client does not know, or not wholly.
fn without(url: &str, names: [&str; 2]) -> (String, [Option<String>; 2]) {
    let mut found = [None, None];
    let Some((before, settings)) = url.split_once('?') else { return (url.to_owned(), found) };
    let mut left = Vec::new();
    for setting in settings.split('&') {
        let (name, value) = setting.split_once('=').unwrap_or((setting, ""));
        match names.iter().position(|it| *it == name) {
            Some(index) => found[index] = Some(value.replace("%2F", "/").replace("%2f", "/")),
            None => left.push(setting),
        }
    }
    let left = left.join("&");
    (if left.is_empty() { before.to_owned() } else { format!("{before}?{left}") }, found)
}

fn name_of(config: &Config) -> String {
    let user = config.get_user().map(|user| format!("{user}@")).unwrap_or_default();
    let base = config.get_dbname().or(config.get_user()).unwrap_or_default();
    format!("postgres://{user}{}/{base}", hosts_of(config))
}

pub(super) fn hosts_of(config: &Config) -> String {
    let ports = config.get_ports();
    let port = |index: usize| ports.get(index).or(ports.first()).filter(|port| **port != 5_432);
    let host = |(index, host): (usize, &Host)| {
        let port = port(index).map(|port| format!(":{port}")).unwrap_or_default();
        match host {
            Host::Tcp(name) => format!("{name}{port}"),
            #[cfg(unix)]
            Host::Unix(path) => format!("{}{port}", path.display()),
        }
    };
    config.get_hosts().iter().enumerate().map(host).collect::<Vec<_>>().join(",")
}

fn is_here(host: &Host) -> bool {
    match host {
        Host::Tcp(name) => ["localhost", "127.0.0.1", "::1"].contains(&name.as_str()),
        #[cfg(unix)]
        Host::Unix(_) => true,
    }
}

fn client_config(roots: Option<&Path>) -> Result<ClientConfig, String> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .map_err(|error| error.to_string())?;
    let Some(file) = roots else {
        let any = Arc::new(AnyServer(provider));
        let builder = builder.dangerous().with_custom_certificate_verifier(any);
        return Ok(builder.with_no_client_auth());
    };
    let wrong = |why: String| format!("`sslrootcert`, {}: {why}", file.display());
    let mut store = RootCertStore::empty();
    let certificates =
        CertificateDer::pem_file_iter(file).map_err(|error| wrong(error.to_string()))?;
    for certificate in certificates {
        let certificate = certificate.map_err(|error| wrong(error.to_string()))?;
        store.add(certificate).map_err(|error| wrong(error.to_string()))?;
    }
    if store.is_empty() {
        return Err(wrong("it has no certificate".to_owned()));
    }
    Ok(builder.with_root_certificates(store).with_no_client_auth())
}

/// Returns the innermost words of an error, which say most.
pub(super) fn cause(error: &dyn std::error::Error) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

const NO_URL: &str = "it does not begin with `postgres://`";
/// How long a connection may take, and an answer.
pub(super) const TO_CONNECT: Duration = Duration::from_secs(5);
pub(super) const TO_ANSWER: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_means_tls_and_a_server_that_can_be_written_unless_it_is_here() {
        for (url, mode) in [
            ("postgres://shop:secret@db-1,db-2/shop", SslMode::Require),
            ("postgres://shop:secret@db-1/shop?sslmode=disable", SslMode::Disable),
            ("postgres://shop:secret@localhost/shop?hostaddr=10.0.0.7", SslMode::Require),
            ("hostaddr=10.0.0.7 user=shop password=secret", SslMode::Require),
            ("host=localhost sslmode=require", SslMode::Require),
            ("postgres://shop:secret@localhost/shop", SslMode::Prefer),
            ("postgres://shop:secret@%2Frun%2Fpostgresql/shop?connect_timeout=3", SslMode::Prefer),
        ] {
            let target = Target::read(url).unwrap();
            for server in &target.servers {
                assert_eq!(server.get_ssl_mode(), mode, "{url}");
                assert_eq!(server.get_target_session_attrs(), TargetSessionAttrs::ReadWrite);
            }
            assert!(!target.name.contains("secret"), "{}", target.name);
        }
        let target = Target::read("postgres://shop:secret@db-1:5433,db-2/shop").map(|it| it.name);
        assert_eq!(target.as_deref(), Ok("postgres://shop@db-1:5433,db-2/shop"));
    }

    #[test]
    fn a_url_is_taken_as_people_write_it() {
        let target = Target::read(" \"postgres://shop:a@secret@db-1:5433,db-2/shop\"\n").unwrap();
        assert_eq!(target.name, "postgres://shop@db-1:5433,db-2/shop");
        assert_eq!(target.servers.iter().map(hosts_of).collect::<Vec<_>>(), ["db-1:5433", "db-2"]);
        assert!(target.servers.iter().all(|it| it.get_password() == Some(b"a@secret")));
        assert!(Target::read("postgres://shop:password=a&b@db/shop").is_ok());
    }

    #[test]
    fn a_wrong_url_is_told_by_its_setting_and_never_with_the_password() {
        for (url, words) in [
            ("postgres://shop:secret@db/shop?sslmode=verify-full", "sslrootcert"),
            ("postgres://shop:secret@db/shop?sslmode=verify", "sslmode=verify"),
            ("postgres://shop:secret@db/shop?sslrootcert=/nowhere/ca.pem", "/nowhere/ca.pem"),
            ("postgres://shop:secret@db/shop?colour=red", "colour"),
            ("postgres://shop:secret@db:port/shop", "port"),
            ("postgres://shop:a@secret/b@db/shop", "%40"),
            ("postgres://db:1/shop?user=a&password=a@secret", "%40"),
            ("postgres://db:1?password=a@secret/b", "%40"),
            ("postgres://db/shop?password=a&secret=1", "%26"),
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
        ] {
            let error = Target::read(url).err().unwrap().to_string();
            assert!(error.contains(words) && !error.contains("secret"), "{error}");
        }
    }
}
