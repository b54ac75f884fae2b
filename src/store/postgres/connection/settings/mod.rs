//! Connection settings: the database that a connection string names, and how to connect to that
//! database.
//!
//! Connection strings, `PG*` variables and files have the same meaning as in libpq, with safer
//! defaults for a long-running service: a remote server must have a valid certificate, the server
//! must accept writes, and connecting has a timeout.

mod connect;
mod keywords;
mod options;
mod passfile;
mod server;
mod syntax;
mod tls;
mod verifier;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_postgres::Config;
use tokio_postgres::config::ChannelBinding;

pub(crate) use self::connect::Connector;
use self::connect::LastConnected;
use self::options::{Environment, Options, UserFile};
use self::server::Server;
use self::tls::{TlsFiles, TlsOptions};
use crate::store::StoreError;
use crate::store::identity::Access;

/// A database, with the user and the settings for connecting.
#[derive(Clone)]
pub(crate) struct Target {
    settings: Arc<Settings>,
    /// The name of the database in errors and logs. The name never contains the password.
    pub(crate) name: String,
    pub(crate) access: Access,
}

struct Settings {
    servers: Vec<Server>,
    /// The options that are the same for all servers.
    config: Config,
    /// The password file, if no option provides a password.
    passfile: Option<PathBuf>,
    /// The connection timeout for each address.
    connect_timeout: Option<Duration>,
    /// Whether servers and addresses are tried in random order.
    shuffles: bool,
    tls: TlsOptions,
    /// The last valid contents of the TLS files.
    tls_files: Mutex<TlsFiles>,
    last_connected: Mutex<Option<LastConnected>>,
}

impl Target {
    /// Parses a connection string, and reads omitted options from environment variables and files.
    ///
    /// # Errors
    /// Returns [`StoreError::Away`] if an option is invalid or unsupported. The error names the
    /// option.
    pub(crate) fn parse(string: &str) -> Result<Self, StoreError> {
        Self::parse_with_env(string, &|name| std::env::var_os(name))
    }

    pub(crate) fn error(&self, reason: impl Into<String>) -> StoreError {
        StoreError::Away { store: self.name.clone(), why: reason.into() }
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.access == Access::ReadOnly
    }

    pub(crate) fn user(&self) -> &str {
        self.settings.config.get_user().unwrap_or_default()
    }

    fn parse_with_env(string: &str, environment: Environment<'_>) -> Result<Self, StoreError> {
        let invalid = |store: &str, reason: String| StoreError::Away {
            store: store.to_owned(),
            why: format!("invalid connection string: {reason}"),
        };
        let unnamed = |reason| invalid("postgres://…", reason);
        let options = Options::read(string, environment).map_err(unnamed)?;
        let servers = Server::list(&options).map_err(unnamed)?;
        let name = name(&options, &servers);
        let settings = Settings::new(&options, servers).map_err(|reason| invalid(&name, reason))?;
        Ok(Self { settings: Arc::new(settings), name, access: Access::ReadWrite })
    }
}

impl Settings {
    fn new(options: &Options, servers: Vec<Server>) -> Result<Self, String> {
        let tls = TlsOptions::read(options, &servers)?;
        let mut config = session_config(options)?;
        configure_socket(&mut config, options)?;
        config.ssl_negotiation(tls.negotiation);
        let passfile = options.path("passfile", UserFile::Passwords);
        let timeout = options.number("connect_timeout")?;
        let orders = [("disable", false), ("random", true)];
        Ok(Self {
            servers,
            passfile: passfile.filter(|_| config.get_password().is_none()),
            config,
            connect_timeout: timeout.map_or(Some(CONNECT_TIMEOUT), |seconds| {
                positive(seconds).map(Duration::from_secs)
            }),
            shuffles: options.choice("load_balance_hosts", &orders)?.unwrap_or(false),
            tls_files: Mutex::new(tls.load()?),
            tls,
            last_connected: Mutex::default(),
        })
    }
}

fn name(options: &Options, servers: &[Server]) -> String {
    let user = options.text("user").map(|user| format!("{user}@")).unwrap_or_default();
    let servers: Vec<_> = servers.iter().map(Server::to_string).collect();
    let database = options.text("dbname").or(options.text("user")).unwrap_or_default();
    format!("postgres://{user}{}/{database}", servers.join(","))
}

fn session_config(options: &Options) -> Result<Config, String> {
    let mut config = Config::new();
    let user = options.text("user").map(str::to_owned).or_else(|| whoami::username().ok());
    config.user(user.ok_or("`user` is not set, and this process has no user name")?);
    let application =
        options.text("application_name").or(options.text("fallback_application_name"));
    config.application_name(application.unwrap_or("tellwire"));
    if let Some(password) = options.bytes("password") {
        config.password(password);
    }
    if let Some(database) = options.text("dbname") {
        config.dbname(database);
    }
    if let Some(arguments) = options.text("options") {
        config.options(arguments);
    }
    let bindings = [
        ("disable", ChannelBinding::Disable),
        ("prefer", ChannelBinding::Prefer),
        ("require", ChannelBinding::Require),
    ];
    if let Some(binding) = options.choice("channel_binding", &bindings)? {
        config.channel_binding(binding);
    }
    Ok(config)
}

fn configure_socket(config: &mut Config, options: &Options) -> Result<(), String> {
    let millis = options.number("tcp_user_timeout")?;
    let timeout =
        millis.map_or(Some(QUERY_TIMEOUT), |millis| positive(millis).map(Duration::from_millis));
    if let Some(timeout) = timeout {
        config.tcp_user_timeout(timeout);
    }
    config.keepalives(options.number::<i64>("keepalives")? != Some(0));
    if let Some(seconds) = options.number("keepalives_idle")?.and_then(positive) {
        config.keepalives_idle(Duration::from_secs(seconds));
    }
    if let Some(seconds) = options.number("keepalives_interval")?.and_then(positive) {
        config.keepalives_interval(Duration::from_secs(seconds));
    }
    let count = options.number("keepalives_count")?.or(options.number("keepalives_retries")?);
    if let Some(count) = count.filter(|count| *count > 0) {
        config.keepalives_retries(count);
    }
    Ok(())
}

/// Returns `number` if positive. In libpq, zero or a negative number disables a limit or selects
/// the system's default.
fn positive(number: i64) -> Option<u64> {
    u64::try_from(number).ok().filter(|number| *number > 0)
}

/// The default of `connect_timeout`. libpq has no limit, which would prevent failover.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The default timeout for a query.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests;
