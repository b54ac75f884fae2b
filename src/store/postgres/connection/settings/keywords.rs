//! The connection options of libpq, up to PostgreSQL 18.

/// A connection option.
pub(super) struct Keyword {
    pub(super) name: &'static str,
    /// The environment variable that supplies the default.
    pub(super) variable: Option<&'static str>,
    /// The values that the store supports, or `None` if all values are supported.
    pub(super) supported: Option<&'static [&'static str]>,
}

impl Keyword {
    pub(super) fn find(name: &str) -> Option<&'static Self> {
        KEYWORDS.iter().find(|keyword| keyword.name == name)
    }

    const fn new(name: &'static str) -> Self {
        Self { name, variable: None, supported: None }
    }

    const fn env(self, variable: &'static str) -> Self {
        Self { variable: Some(variable), ..self }
    }

    const fn only(self, values: &'static [&'static str]) -> Self {
        Self { supported: Some(values), ..self }
    }

    const fn unsupported(self) -> Self {
        self.only(&[])
    }
}

pub(super) const KEYWORDS: &[Keyword] = &[
    Keyword::new("host").env("PGHOST"),
    Keyword::new("hostaddr").env("PGHOSTADDR"),
    Keyword::new("port").env("PGPORT"),
    Keyword::new("dbname").env("PGDATABASE"),
    Keyword::new("user").env("PGUSER"),
    Keyword::new("password").env("PGPASSWORD"),
    Keyword::new("passfile").env("PGPASSFILE"),
    Keyword::new("service").env("PGSERVICE"),
    Keyword::new("options").env("PGOPTIONS"),
    Keyword::new("application_name").env("PGAPPNAME"),
    Keyword::new("fallback_application_name"),
    Keyword::new("channel_binding").env("PGCHANNELBINDING"),
    Keyword::new("load_balance_hosts").env("PGLOADBALANCEHOSTS"),
    Keyword::new("connect_timeout").env("PGCONNECT_TIMEOUT"),
    Keyword::new("tcp_user_timeout"),
    Keyword::new("keepalives"),
    Keyword::new("keepalives_idle"),
    Keyword::new("keepalives_interval"),
    Keyword::new("keepalives_count"),
    // The tokio-postgres name for `keepalives_count`.
    Keyword::new("keepalives_retries"),
    Keyword::new("sslmode").env("PGSSLMODE"),
    Keyword::new("requiressl").env("PGREQUIRESSL"),
    Keyword::new("sslnegotiation").env("PGSSLNEGOTIATION"),
    Keyword::new("sslrootcert").env("PGSSLROOTCERT"),
    Keyword::new("sslcrl").env("PGSSLCRL"),
    Keyword::new("sslcert").env("PGSSLCERT"),
    Keyword::new("sslkey").env("PGSSLKEY"),
    Keyword::new("sslcertmode").env("PGSSLCERTMODE").only(&["allow", "disable"]),
    Keyword::new("sslsni").env("PGSSLSNI"),
    Keyword::new("ssl_min_protocol_version").env("PGSSLMINPROTOCOLVERSION"),
    Keyword::new("ssl_max_protocol_version").env("PGSSLMAXPROTOCOLVERSION"),
    //
    // The options below have no effect on the store.
    Keyword::new("client_encoding"),
    Keyword::new("sslcompression"),
    Keyword::new("max_protocol_version"),
    Keyword::new("krbsrvname"),
    Keyword::new("gsslib"),
    Keyword::new("gssdelegation"),
    // An encrypted key is rejected when the key file is read.
    Keyword::new("sslpassword"),
    // The store always selects a server that accepts writes.
    Keyword::new("target_session_attrs").only(&[
        "any",
        "read-write",
        "primary",
        "prefer-standby",
        "read-only",
    ]),
    //
    // Ignoring the options below would skip a check or change the kind of session.
    Keyword::new("gssencmode").env("PGGSSENCMODE").only(&["disable", "prefer"]),
    Keyword::new("replication").only(&["0", "false", "no", "off"]),
    Keyword::new("min_protocol_version").env("PGMINPROTOCOLVERSION").only(&["3.0"]),
    Keyword::new("require_auth").env("PGREQUIREAUTH").unsupported(),
    Keyword::new("requirepeer").env("PGREQUIREPEER").unsupported(),
    Keyword::new("sslcrldir").env("PGSSLCRLDIR").unsupported(),
    Keyword::new("sslkeylogfile").unsupported(),
    Keyword::new("scram_client_key").unsupported(),
    Keyword::new("scram_server_key").unsupported(),
    Keyword::new("oauth_issuer").unsupported(),
    Keyword::new("oauth_client_id").unsupported(),
    Keyword::new("oauth_client_secret").unsupported(),
    Keyword::new("oauth_scope").unsupported(),
];
