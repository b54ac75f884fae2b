//! A single PostgreSQL connection, and the classification of its errors.

use std::borrow::Cow;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tokio_postgres::error::{DbError, Severity, SqlState};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Config, Error, Row, RowStream, SimpleQueryMessage};

use super::array::Array;
use super::cancel::Route;
use super::notices::Notices;
use super::settings::{Connector, QUERY_TIMEOUT, Target};
use crate::store::postgres::transfer::presence::MARK_SESSION;

/// A connection to the server. No call relies on session state, so the connection may go through a
/// pooler.
pub(crate) struct Link {
    client: Client,
    task: AbortHandle,
    notices: Notices,
    /// The route of the separate connection that cancels a query.
    route: Route,
    is_writable: bool,
    has_open_path: bool,
}

/// The reason why a call failed. The strings are only displayed, never inspected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Failure {
    /// A transient failure. The call may have taken effect anyway, and a retry may succeed.
    Transient(String),
    /// Like [`Self::Transient`], because the response was not complete within this time.
    TimedOut(Duration),
    /// The call has waited too long for a lock, and was rolled back.
    Locked(String),
    /// The server has rejected the call, and would reject a retry.
    Refused(String),
    /// Like [`Self::Refused`], because the user lacks a privilege that other calls may not need.
    Denied(String),
}

/// A query parameter with an explicit type, which saves asking the server for the type.
pub(crate) struct Arg(Box<dyn ToSql + Send + Sync>, Type);

impl Target {
    /// Classifies the failure of a call on an open connection.
    pub(crate) fn call_failure(&self, error: &Error) -> Failure {
        let Some(error) = error.as_db_error() else { return Failure::Transient(root_cause(error)) };
        let reason = advice(error, self).unwrap_or_else(|| error.message().to_owned());
        // A server or pooler can end the session after the commit, with any code.
        if ends_session(error) {
            Failure::Transient(reason)
        } else {
            classify(error.code(), reason)
        }
    }

    /// Classifies a failure to open a connection. No call was sent, so only the error code matters.
    pub(crate) fn login_failure(&self, error: &Error) -> Failure {
        let Some(error) = error.as_db_error() else { return Failure::Transient(root_cause(error)) };
        let user = self.user();
        let message = error.message();
        let reason = match *error.code() {
            SqlState::INVALID_PASSWORD => format!("wrong password for user `{user}`"),
            // The server's message mentions `pg_hba.conf` if that file is the cause.
            SqlState::INVALID_AUTHORIZATION_SPECIFICATION => {
                format!("the server rejected user `{user}`: {message}")
            }
            SqlState::INSUFFICIENT_PRIVILEGE => format!(
                "{message}: user `{user}` needs `GRANT CONNECT ON DATABASE`, and permission to \
                 change any setting in `options`"
            ),
            _ => message.to_owned(),
        };
        classify(error.code(), reason)
    }
}

fn classify(code: &SqlState, reason: String) -> Failure {
    // The SQLSTATE classes for connections, transaction state, conflicts, resources, locks and
    // operator intervention.
    let transient = ["08", "25", "40", "53", "55", "57"];
    if *code == SqlState::LOCK_NOT_AVAILABLE {
        Failure::Locked(reason)
    } else if transient.iter().any(|class| code.code().starts_with(class)) {
        Failure::Transient(reason)
    } else if *code == SqlState::INSUFFICIENT_PRIVILEGE {
        Failure::Denied(reason)
    } else {
        Failure::Refused(reason)
    }
}

fn ends_session(error: &DbError) -> bool {
    match error.parsed_severity() {
        Some(severity) => matches!(severity, Severity::Fatal | Severity::Panic),
        // Poolers may send only the localized severity field.
        None => matches!(error.severity(), "FATAL" | "PANIC"),
    }
}

/// Returns a message that names the grant or setting that resolves an error, if known.
fn advice(error: &DbError, target: &Target) -> Option<String> {
    let message = error.message();
    let user = target.user();
    match *error.code() {
        SqlState::INSUFFICIENT_PRIVILEGE if target.is_read_only() => Some(format!(
            "{message}: to read the store, user `{user}` needs `GRANT USAGE ON SCHEMA tellwire`, \
             `GRANT SELECT ON ALL TABLES IN SCHEMA tellwire`, `GRANT SELECT ON ALL SEQUENCES IN \
             SCHEMA tellwire` and `GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA tellwire`"
        )),
        SqlState::UNDEFINED_TABLE | SqlState::UNDEFINED_COLUMN | SqlState::UNDEFINED_FUNCTION
            if target.is_read_only() =>
        {
            Some(format!(
                "{message}: this read needs a migration, which a read-only store does not apply; \
                 upgrade a node first"
            ))
        }
        // Only the localized message identifies the missing privilege, so list all required
        // privileges.
        SqlState::INSUFFICIENT_PRIVILEGE => Some(format!(
            "{message}: user `{user}` needs `GRANT USAGE ON SCHEMA tellwire`, `GRANT SELECT, \
             INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA tellwire` and `GRANT EXECUTE ON ALL \
             FUNCTIONS IN SCHEMA tellwire`; creating the schema requires `GRANT CREATE ON \
             DATABASE`, and upgrading it requires connecting as its owner"
        )),
        SqlState::UNIQUE_VIOLATION if error.constraint() == Some("records_pkey") => {
            Some(format!("{message}: `default_transaction_isolation` must be `read committed`"))
        }
        SqlState::READ_ONLY_SQL_TRANSACTION => Some(READ_ONLY.to_owned()),
        _ => None,
    }
}

/// Returns the message of the innermost error, which is the most specific.
fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

impl Link {
    pub(super) async fn open(config: &Config, tls: Connector, route: Route) -> Result<Self, Error> {
        let (client, connection) = config.connect(tls).await?;
        let notices = Notices::default();
        let task = Handle::current().spawn(notices.clone().watch(connection)).abort_handle();
        Ok(Self { client, task, notices, route, is_writable: false, has_open_path: true })
    }

    /// Returns this connection if its server accepts writes, or if the store only reads. Marks the
    /// session of a writable store.
    pub(crate) async fn start_session(mut self, target: &Target) -> Result<Self, Failure> {
        let mark = if target.is_read_only() { "NULL" } else { MARK_SESSION };
        // The search path is not known to be safe yet, so every name is qualified.
        let sql = format!(
            "SELECT pg_catalog.current_setting('transaction_read_only'), {HAS_OPEN_PATH}, {mark}"
        );
        let messages = self.client.simple_query(&sql).await;
        let messages = messages.map_err(|error| target.login_failure(&error))?;
        let column = |index: usize| {
            messages.iter().find_map(|message| match message {
                SimpleQueryMessage::Row(row) => row.try_get(index).ok().flatten(),
                _ => None,
            })
        };
        self.is_writable = column(0) != Some("on");
        self.has_open_path = column(1) != Some("f");
        if !self.is_writable && !target.is_read_only() {
            return Err(Failure::Transient(READ_ONLY.to_owned()));
        }
        Ok(self)
    }

    /// Returns whether the server accepted writes when the session started.
    pub(crate) fn is_writable(&self) -> bool {
        self.is_writable
    }

    /// Returns whether every role could put functions on the session's `search_path`. An overload
    /// there would run as the store's user wherever its argument types fit better.
    pub(super) fn has_open_path(&self) -> bool {
        self.has_open_path
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Runs a query with the default timeout. After a timeout, the connection must not be reused.
    pub(crate) async fn rows(
        &self,
        target: &Target,
        sql: &str,
        args: &[Arg],
    ) -> Result<Vec<Row>, Failure> {
        self.rows_within(target, QUERY_TIMEOUT, sql, args).await
    }

    /// Runs a query with the timeout `limit`, and cancels the query on the server if the timeout
    /// expires.
    ///
    /// The server does not notice a closed connection while a query waits for a lock. Without
    /// cancellation, such queries would use up all of the server's connections.
    pub(crate) async fn rows_within(
        &self,
        target: &Target,
        limit: Duration,
        sql: &str,
        args: &[Arg],
    ) -> Result<Vec<Row>, Failure> {
        let rows = self.commit_within(target, limit, sql, args).await;
        if rows.as_ref().is_err_and(|failure| *failure == Failure::TimedOut(limit)) {
            self.route.cancel(self.client.cancel_token()).await;
        }
        rows
    }

    /// Runs a statement with the timeout `limit`, but never cancels the statement.
    ///
    /// Cancelling a commit that waits for a synchronous standby would complete the commit without
    /// the standby. The statement must therefore set its own lock timeout.
    pub(crate) async fn commit_within(
        &self,
        target: &Target,
        limit: Duration,
        sql: &str,
        args: &[Arg],
    ) -> Result<Vec<Row>, Failure> {
        let args: Vec<_> =
            args.iter().map(|Arg(value, sql_type)| (&**value as _, sql_type.clone())).collect();
        match timeout(limit, self.client.query_typed(sql, &args)).await {
            Ok(rows) => self.notices.check().and(rows.map_err(|error| target.call_failure(&error))),
            Err(_) => Err(Failure::TimedOut(limit)),
        }
    }

    /// Starts a query without a timeout, whose rows arrive as fast as they are consumed.
    pub(crate) async fn stream(
        &self,
        target: &Target,
        sql: &str,
        args: &[Arg],
    ) -> Result<RowStream, Failure> {
        let args =
            args.iter().map(|Arg(value, sql_type)| (&**value as &dyn ToSql, sql_type.clone()));
        self.client.query_typed_raw(sql, args).await.map_err(|error| target.call_failure(&error))
    }

    /// Executes several SQL statements without parameters.
    pub(crate) async fn execute(&self, target: &Target, sql: &str) -> Result<(), Failure> {
        self.execute_within(target, QUERY_TIMEOUT, sql).await
    }

    /// Like [`execute`](Self::execute), with the timeout `limit`.
    pub(crate) async fn execute_within(
        &self,
        target: &Target,
        limit: Duration,
        sql: &str,
    ) -> Result<(), Failure> {
        match timeout(limit, self.client.batch_execute(sql)).await {
            Ok(result) => result.map_err(|error| target.call_failure(&error)),
            Err(_) => Err(Failure::TimedOut(limit)),
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        // Abort the task, so that the connection closes even if the server is unresponsive.
        self.task.abort();
    }
}

impl Failure {
    /// Returns whether a retry of the same call may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Self::Transient(_) | Self::TimedOut(_) | Self::Locked(_))
    }

    pub(crate) fn reason(&self) -> String {
        match self {
            Self::Transient(reason)
            | Self::Locked(reason)
            | Self::Refused(reason)
            | Self::Denied(reason) => reason.clone(),
            Self::TimedOut(limit) => format!("no response within {limit:?}"),
        }
    }
}

impl Arg {
    pub(crate) fn text(text: impl Into<String>) -> Self {
        Self(Box::new(text.into()), Type::TEXT)
    }

    pub(crate) fn number(number: u64) -> Self {
        Self(Box::new(signed(number)), Type::INT8)
    }

    pub(crate) fn count(count: usize) -> Self {
        Self::number(count as u64)
    }

    pub(crate) fn maybe_text(text: Option<&str>) -> Self {
        Self(Box::new(text.map(str::to_owned)), Type::TEXT)
    }

    pub(crate) fn index(index: i32) -> Self {
        Self(Box::new(index), Type::INT4)
    }

    pub(crate) fn flag(flag: bool) -> Self {
        Self(Box::new(flag), Type::BOOL)
    }

    pub(crate) fn message(message: Vec<u8>) -> Self {
        Self(Box::new(message), Type::BYTEA)
    }

    /// Creates an array of texts that need no escaping, or are escaped already.
    pub(crate) fn texts(texts: Vec<String>) -> Self {
        Self::maybe_texts(texts.into_iter().map(Some))
    }

    pub(crate) fn maybe_texts(texts: impl IntoIterator<Item = Option<impl AsRef<[u8]>>>) -> Self {
        Self(Box::new(Array::new(&Type::TEXT, texts.into_iter())), Type::TEXT_ARRAY)
    }

    /// Creates an array of texts, and escapes them.
    pub(crate) fn escaped<'a>(texts: impl Iterator<Item = Option<&'a str>>) -> Self {
        let to_bytes = |text| match escaped(text) {
            Cow::Borrowed(text) => Cow::Borrowed(text.as_bytes()),
            Cow::Owned(text) => Cow::Owned(text.into_bytes()),
        };
        Self::maybe_texts(texts.map(|text| text.map(to_bytes)))
    }

    pub(crate) fn indexes(indexes: Vec<i32>) -> Self {
        let indexes = indexes.into_iter().map(|index| Some(index.to_be_bytes()));
        Self(Box::new(Array::new(&Type::INT4, indexes)), Type::INT4_ARRAY)
    }

    pub(crate) fn numbers(numbers: Vec<u64>) -> Self {
        Self::maybe_numbers(numbers.into_iter().map(Some))
    }

    pub(crate) fn maybe_numbers(numbers: impl IntoIterator<Item = Option<u64>>) -> Self {
        let numbers = numbers.into_iter().map(|number| Some(signed(number?).to_be_bytes()));
        Self(Box::new(Array::new(&Type::INT8, numbers)), Type::INT8_ARRAY)
    }

    pub(crate) fn flags(flags: Vec<bool>) -> Self {
        let flags = flags.into_iter().map(|flag| Some([u8::from(flag)]));
        Self(Box::new(Array::new(&Type::BOOL, flags)), Type::BOOL_ARRAY)
    }

    pub(crate) fn messages(messages: Vec<Vec<u8>>) -> Self {
        Self::maybe_messages(messages.into_iter().map(Some))
    }

    pub(crate) fn maybe_messages(
        messages: impl IntoIterator<Item = Option<impl AsRef<[u8]>>>,
    ) -> Self {
        Self(Box::new(Array::new(&Type::BYTEA, messages.into_iter())), Type::BYTEA_ARRAY)
    }
}

/// Escapes backslashes and NUL characters, because PostgreSQL does not accept NUL in text.
pub(crate) fn escaped(text: &str) -> Cow<'_, str> {
    if text.bytes().any(|byte| matches!(byte, b'\\' | 0)) {
        text.replace('\\', "\\\\").replace('\0', "\\0").into()
    } else {
        text.into()
    }
}

const READ_ONLY: &str =
    "the database is read-only: it is a standby, or `default_transaction_read_only` is on";
/// A condition that holds if `PUBLIC` may create objects in a schema on the search path, or may
/// create a schema that the path names, such as `$user`. Temporary functions are never searched.
const HAS_OPEN_PATH: &str = "EXISTS (SELECT \
    FROM pg_catalog.unnest(pg_catalog.current_schemas(false)::pg_catalog.text[]) name \
    WHERE NOT pg_catalog.starts_with(name, 'pg_temp') \
        AND pg_catalog.has_schema_privilege('public', name, 'CREATE')) \
    OR pg_catalog.has_database_privilege('public', \
        pg_catalog.current_database()::pg_catalog.text, 'CREATE') \
    AND pg_catalog.current_setting('search_path') \
        OPERATOR(pg_catalog.!~) '^[ \",]*(pg_[a-z]+[ \",]*)*$'";

/// Converts a number to `bigint`, saturating at the maximum, because PostgreSQL has no unsigned
/// integers.
pub(crate) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Reads a non-negative `bigint` column. Returns 0 if the value is null, negative or unreadable.
pub(crate) fn number(row: &Row, column: usize) -> u64 {
    let number: Option<i64> = row.try_get(column).ok().flatten();
    number.and_then(|number| u64::try_from(number).ok()).unwrap_or(0)
}
