//! Connection establishment: tries each address of each server until a server accepts writes.

use std::error::Error as _;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, io};

use rustls::CertificateError;
use rustls::pki_types::ServerName;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_postgres::config::SslMode;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::{Config, Error, Socket};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::server::Server;
use super::tls::{Mode, TlsFiles};
use super::{Target, passfile};
use crate::files::display_path;
use crate::store::postgres::connection::cancel::{Route, SocketAddress};
use crate::store::postgres::connection::link::{Failure, Link};
use crate::transport::lookup::lookup_host;

/// One address of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Address {
    Tcp(SocketAddr),
    /// The Unix socket in the directory that the server's `host` names.
    Socket,
}

/// The server and address of the last successful connection.
#[derive(Clone, Copy)]
pub(super) struct LastConnected {
    server: usize,
    address: Address,
}

/// The credentials that a connection attempt reads from files. As in libpq, the files are read for
/// every connection, so that certificates and passwords can be rotated.
struct Credentials {
    tls: TlsFiles,
    /// The entry in the password file, or the reason why that file is ignored.
    password: io::Result<Option<Vec<u8>>>,
}

/// A TLS connector that records whether the handshake started, because tokio-postgres does not
/// report whether the server agreed to TLS.
#[derive(Clone)]
pub(crate) struct Connector {
    inner: MakeRustlsConnect,
    is_started: Arc<AtomicBool>,
}

/// A [`Connector`] for one connection.
pub(crate) struct Handshake {
    inner: <MakeRustlsConnect as MakeTlsConnect<Socket>>::TlsConnect,
    is_started: Arc<AtomicBool>,
}

impl Target {
    /// Connects to the first server that accepts writes. A read-only store falls back to any other
    /// server, whose data may lag.
    ///
    /// The last working server is tried first, because waiting for a dead server takes longer than
    /// a lease can wait.
    pub(crate) async fn connect(&self) -> Result<Link, Failure> {
        let last = *self.settings.last_connected.lock();
        let mut servers: Vec<_> = self.settings.servers.iter().enumerate().collect();
        self.order(&mut servers, |(index, _)| last.is_some_and(|last| last.server == *index));
        let mut failures = Vec::new();
        let mut fallback = None;
        for (index, server) in servers {
            let connected =
                async { self.connect_to(index, server, self.resolve(server).await?).await };
            match connected.await {
                Ok(link) if link.is_writable() => return Ok(link),
                Ok(link) => fallback = fallback.or(Some(link)),
                Err(failure) => failures.push((server.to_string(), failure)),
            }
        }
        fallback.ok_or_else(|| combine(failures))
    }

    /// Returns the address of the last successful connection, unless it used a Unix socket.
    pub(crate) fn last_address(&self) -> Option<SocketAddr> {
        match (*self.settings.last_connected.lock())?.address {
            Address::Tcp(address) => Some(address),
            Address::Socket => None,
        }
    }

    /// Tries each address of a server, with a timeout for each.
    pub(super) async fn connect_to(
        &self,
        index: usize,
        server: &Server,
        mut addresses: Vec<Address>,
    ) -> Result<Link, Failure> {
        let last = *self.settings.last_connected.lock();
        self.order(&mut addresses, |address| last.is_some_and(|last| last.address == *address));
        let credentials = self.with_timeout(self.read_credentials(server)).await?;
        let mut failures = Vec::new();
        for address in addresses {
            match self.with_timeout(self.log_in(server, address, &credentials)).await {
                Ok(link) => {
                    *self.settings.last_connected.lock() =
                        Some(LastConnected { server: index, address });
                    return Ok(link);
                }
                Err(failure) => failures.push((address.to_string(), failure)),
            }
        }
        Err(combine(failures))
    }

    fn order<T>(&self, items: &mut [T], is_first: impl Fn(&T) -> bool) {
        if self.settings.shuffles {
            fastrand::shuffle(items);
        }
        let first = items.iter().position(is_first).unwrap_or(0);
        items.rotate_left(first);
    }

    async fn with_timeout<T>(
        &self,
        step: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let Some(limit) = self.settings.connect_timeout else { return step.await };
        let expired = |_| {
            Failure::Transient(format!("connection timed out after {limit:?} (`connect_timeout`)"))
        };
        timeout(limit, step).await.map_err(expired)?
    }

    async fn resolve(&self, server: &Server) -> Result<Vec<Address>, Failure> {
        if server.is_socket() {
            return Ok(vec![Address::Socket]);
        }
        if let Some(address) = server.hostaddr {
            return Ok(vec![Address::Tcp(SocketAddr::new(address, server.port))]);
        }
        let lookup = async { lookup_host(&server.host, server.port).await.map_err(transient) };
        let mut addresses = self.with_timeout(lookup).await?;
        addresses.dedup();
        Ok(addresses.into_iter().map(Address::Tcp).collect())
    }

    async fn read_credentials(&self, server: &Server) -> Result<Credentials, Failure> {
        let settings = Arc::clone(&self.settings);
        let server = server.clone();
        let read = move || {
            // While a certificate and its key are being replaced, the previous pair stays in use.
            match settings.tls.load() {
                Ok(files) => *settings.tls_files.lock() = files,
                Err(error) => tracing::debug!(error, "failed to reload the PostgreSQL TLS files"),
            }
            let user = settings.config.get_user().unwrap_or_default();
            let database = settings.config.get_dbname().unwrap_or(user);
            let wanted = [server.passfile_host(), &server.port.to_string(), database, user];
            let password = settings.passfile.as_ref().map_or(Ok(None), |file| {
                let unusable =
                    |error| format!("the password file {} is ignored: {error}", display_path(file));
                passfile::find(file, wanted).map_err(|error| io::Error::other(unusable(error)))
            });
            Credentials { tls: settings.tls_files.lock().clone(), password }
        };
        spawn_blocking(read).await.map_err(transient)
    }

    /// Opens a session whose search path not every role can write to.
    ///
    /// An open path is replaced through the options of a second login. Behind a pooler, `SET` would
    /// change the path for other clients, and would not last.
    async fn log_in(
        &self,
        server: &Server,
        address: Address,
        credentials: &Credentials,
    ) -> Result<Link, Failure> {
        let mut config = self.config_for(server, address, credentials);
        let link = self.negotiate(server, address, config.clone(), credentials).await?;
        if !link.has_open_path() {
            return Ok(link);
        }
        drop(link);
        let options = config.get_options().unwrap_or_default();
        config.options(format!("{options} -c search_path=pg_catalog,pg_temp"));
        let reason = match self.negotiate(server, address, config, credentials).await {
            Ok(link) if !link.has_open_path() => return Ok(link),
            Ok(_) => "the option was ignored".to_owned(),
            Err(failure) => failure.reason(),
        };
        let user = self.user();
        Err(transient(format!(
            "every role may create functions on the `search_path`, which would run as user \
             `{user}`, and a login with another path has failed ({reason}); behind a pooler, run \
             `ALTER ROLE {user} SET search_path = pg_catalog` and reconnect the pooler, or \
             `REVOKE CREATE ON SCHEMA public FROM PUBLIC`"
        )))
    }

    /// Connects to one address, with or without TLS according to `sslmode`.
    async fn negotiate(
        &self,
        server: &Server,
        address: Address,
        mut config: Config,
        credentials: &Credentials,
    ) -> Result<Link, Failure> {
        let mode = self.settings.tls.mode_for(server);
        let tls = self.settings.tls.client_config(&credentials.tls, server).map_err(transient)?;
        let route = address.route(server, MakeRustlsConnect::new(tls));
        let tls = Connector { inner: route.tls.clone(), is_started: Arc::default() };
        config.ssl_mode(match mode {
            Mode::Disable | Mode::Allow => SslMode::Disable,
            Mode::Prefer => SslMode::Prefer,
            Mode::Require | Mode::VerifyCa | Mode::VerifyFull => SslMode::Require,
        });
        let error = match Link::open(&config, tls.clone(), route.clone()).await {
            Ok(link) => return link.start_session(self).await,
            Err(error) => error,
        };
        let is_started = tls.is_started.load(Ordering::Relaxed);
        let first = self.describe(&error, &config, is_started, credentials);
        match mode {
            Mode::Allow if error.as_db_error().is_some() => config.ssl_mode(SslMode::Prefer),
            Mode::Prefer if is_started => config.ssl_mode(SslMode::Disable),
            _ => return Err(first),
        };
        let second = match Link::open(&config, tls.clone(), route).await {
            Ok(link) => return link.start_session(self).await,
            Err(error) => {
                let is_started = mode == Mode::Allow && tls.is_started.load(Ordering::Relaxed);
                self.describe(&error, &config, is_started, credentials)
            }
        };
        let (with_tls, without_tls) =
            if mode == Mode::Allow { (second, first) } else { (first, second) };
        Err(combine(vec![
            ("with TLS".to_owned(), with_tls),
            ("without TLS".to_owned(), without_tls),
        ]))
    }

    fn config_for(&self, server: &Server, address: Address, credentials: &Credentials) -> Config {
        let mut config = self.settings.config.clone();
        if let Ok(Some(password)) = &credentials.password {
            config.password(password);
        }
        match address {
            Address::Socket => config.host(&server.host).port(server.port),
            Address::Tcp(address) => {
                config.host(tls_host(server, address)).hostaddr(address.ip()).port(address.port())
            }
        };
        config
    }

    /// Explains why a connection attempt failed.
    fn describe(
        &self,
        error: &Error,
        config: &Config,
        is_tls_started: bool,
        credentials: &Credentials,
    ) -> Failure {
        let io = error.source().and_then(|source| source.downcast_ref::<io::Error>());
        match io.and_then(|io| io.get_ref()?.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::InvalidCertificate(CertificateError::Other(reason))) => {
                return transient(reason);
            }
            Some(error) => return transient(format!("the TLS handshake failed: {error}")),
            None => {}
        }
        let is_required = config.get_ssl_mode() == SslMode::Require;
        if is_required && !is_tls_started && io.is_none() {
            return transient(
                "the server does not support TLS; `sslmode=disable` connects without it",
            );
        }
        match (self.login_failure(error), &credentials.password) {
            (Failure::Transient(reason), Err(ignored)) if io.is_none() => {
                transient(format!("{reason}; {ignored}"))
            }
            (failure, _) => failure,
        }
    }
}

impl Address {
    fn route(self, server: &Server, tls: MakeRustlsConnect) -> Route {
        match self {
            Self::Tcp(address) => {
                Route { socket: SocketAddress::Tcp(address), host: tls_host(server, address), tls }
            }
            Self::Socket => {
                let path = Path::new(&server.host).join(format!(".s.PGSQL.{}", server.port));
                Route { socket: SocketAddress::Unix(path), host: String::new(), tls }
            }
        }
    }
}

/// Returns the host for rustls, which uses the host only for SNI here, and rejects a host that is
/// not a valid server name.
fn tls_host(server: &Server, address: SocketAddr) -> String {
    let is_name = ServerName::try_from(server.host.as_str()).is_ok();
    if is_name { server.host.clone() } else { address.ip().to_string() }
}

/// Merges the failures of several attempts. The result is transient if any failure is transient.
fn combine(mut failures: Vec<(String, Failure)>) -> Failure {
    match failures.as_slice() {
        [] => return transient("the host has no address"),
        [(_, only)] => return only.clone(),
        _ => {}
    }
    // A stable order prevents a repeated failure from being logged as a new failure.
    failures.sort_by(|one, other| one.0.cmp(&other.0));
    let reasons = failures.iter().map(|(label, failure)| format!("{label}: {}", failure.reason()));
    let reason = reasons.collect::<Vec<_>>().join("; ");
    if failures.iter().any(|(_, failure)| failure.is_transient()) {
        return Failure::Transient(reason);
    }
    let is_denied = failures.iter().any(|(_, failure)| matches!(failure, Failure::Denied(_)));
    if is_denied { Failure::Denied(reason) } else { Failure::Refused(reason) }
}

fn transient(reason: impl fmt::Display) -> Failure {
    Failure::Transient(reason.to_string())
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Socket => f.write_str("Unix socket"),
        }
    }
}

impl MakeTlsConnect<Socket> for Connector {
    type Stream = <MakeRustlsConnect as MakeTlsConnect<Socket>>::Stream;
    type TlsConnect = Handshake;
    type Error = <MakeRustlsConnect as MakeTlsConnect<Socket>>::Error;

    fn make_tls_connect(&mut self, host: &str) -> Result<Handshake, Self::Error> {
        let inner = MakeTlsConnect::<Socket>::make_tls_connect(&mut self.inner, host)?;
        Ok(Handshake { inner, is_started: Arc::clone(&self.is_started) })
    }
}

impl TlsConnect<Socket> for Handshake {
    type Stream = <MakeRustlsConnect as MakeTlsConnect<Socket>>::Stream;
    type Error = io::Error;
    type Future =
        <<MakeRustlsConnect as MakeTlsConnect<Socket>>::TlsConnect as TlsConnect<Socket>>::Future;

    fn connect(self, stream: Socket) -> Self::Future {
        self.is_started.store(true, Ordering::Relaxed);
        self.inner.connect(stream)
    }
}
