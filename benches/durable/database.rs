//! Direct access to the store's tables, to fill them quickly and to check results.

use std::fs::read_to_string;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tellwire::Store;
use tellwire::testkit::Postgres;
use tellwire_proto::hash::{fnv1a, spread};
use tokio_postgres::{Client, NoTls, Row};

use crate::common::BoxError;
use crate::counter::{self, Command, HOUR, key};
use crate::{TIMEOUT, check, node};

/// A new database with a connection of its own.
pub(crate) struct Database {
    url: String,
    client: Client,
}

impl Database {
    pub(crate) async fn create(server: &Postgres) -> Result<Self, BoxError> {
        let url = server.database()?;
        Ok(Self { client: connect(&url).await?, url })
    }

    pub(crate) async fn store(&self) -> Result<Store, BoxError> {
        Ok(Store::connect(&self.url).await?)
    }

    pub(crate) async fn execute(&self, sql: &str) -> Result<(), BoxError> {
        Ok(self.client.batch_execute(sql).await?)
    }

    /// Returns the bytes that the server has written to its log.
    pub(crate) async fn log_bytes(&self) -> Result<u64, BoxError> {
        self.number("SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint").await
    }

    /// Returns the CPU time of each open connection of a store, on Linux.
    pub(crate) async fn cpu_times(&self) -> Result<Vec<Duration>, BoxError> {
        let cpu_time = |session: &Row| {
            let times = read_to_string(format!("/proc/{}/schedstat", session.get::<_, i32>(0)));
            Some(Duration::from_nanos(times.ok()?.split(' ').next()?.parse().ok()?))
        };
        let sessions = self.client.query(SESSIONS, &[]).await?;
        Ok(sessions.iter().map(|session| cpu_time(session).unwrap_or_default()).collect())
    }

    /// Returns the number of reminders and posts in the store.
    pub(crate) async fn pending_rows(&self) -> Result<u64, BoxError> {
        self.number("SELECT count(*) FROM tellwire.pending").await
    }

    /// Stores `count` counters, each with a state of 1 and a reminder. The reminders are due one
    /// millisecond apart, starting at `first_due`.
    ///
    /// The first counter is created through the API, and serves as the template for the other rows.
    pub(crate) async fn fill(&self, count: u64, first_due: SystemTime) -> Result<(), BoxError> {
        self.create_template().await?;
        // Building an index afterwards is much faster than inserting into it in random order.
        let indexes = self.client.query(SECONDARY_INDEXES, &[]).await?;
        for index in &indexes {
            self.client.batch_execute(index.get("drop")).await?;
        }
        self.client.batch_execute(BEGIN_FILL).await?;
        for first in (0..count).step_by(usize::try_from(CHUNK)?) {
            let keys: Vec<_> = (first..count.min(first + CHUNK)).map(key).collect();
            let slots: Vec<_> = keys.iter().map(|key| slot_of(key)).collect();
            self.client.execute(INSERT_KEYS, &[&keys, &slots]).await?;
        }
        let first_due = i64::try_from(first_due.duration_since(UNIX_EPOCH)?.as_millis())?;
        self.client.execute(INSERT_REMINDERS, &[&first_due]).await?;
        self.client.batch_execute(END_FILL).await?;
        for index in &indexes {
            self.client.batch_execute(index.get("create")).await?;
        }
        // The server would otherwise do this work during the measurement.
        self.client.batch_execute("VACUUM ANALYZE").await?;
        self.client.batch_execute("CHECKPOINT").await?;
        check("the number of stored reminders", self.pending_rows().await?, count)
    }

    async fn create_template(&self) -> Result<(), BoxError> {
        let node = node(None).await?;
        counter::host(&node, &self.store().await?, &Arc::default())?;
        counter::request(&node, 0, Command::Remind { due: SystemTime::now() + HOUR }).await?;
        node.shutdown(TIMEOUT).await;
        let slot = self.number("SELECT slot FROM tellwire.pending").await?;
        check("the computed slot", slot_of(&key(0)), i64::try_from(slot)?)
    }

    /// Runs a query whose result is one `bigint`.
    pub(crate) async fn number(&self, query: &str) -> Result<u64, BoxError> {
        Ok(self.client.query_one(query, &[]).await?.get::<_, i64>(0).try_into()?)
    }
}

/// Opens a connection, which closes when the client is dropped.
pub(crate) async fn connect(url: &str) -> Result<Client, BoxError> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Returns the upper 16 bits of the key's hash, as the store computes them.
fn slot_of(key: &str) -> i64 {
    i64::try_from(spread(fnv1a(key.bytes())) >> 48).unwrap_or(0)
}

/// The number of keys per statement.
const CHUNK: u64 = 100_000;
const SESSIONS: &str = "SELECT pid FROM pg_stat_activity \
    WHERE application_name = 'tellwire' AND datname = current_database()";
const SECONDARY_INDEXES: &str = "SELECT 'DROP INDEX ' || indexrelid::regclass AS drop, \
    pg_get_indexdef(indexrelid) AS create FROM pg_index \
    WHERE indrelid = 'tellwire.pending'::regclass AND NOT indisprimary";
const BEGIN_FILL: &str = "SET maintenance_work_mem = '256MB'; SET work_mem = '256MB'; \
    CREATE TEMPORARY TABLE keys (key text COLLATE \"C\", slot bigint); \
    CREATE TEMPORARY TABLE reminder AS SELECT * FROM tellwire.pending; \
    CREATE TEMPORARY TABLE entity AS SELECT * FROM tellwire.entities; \
    TRUNCATE tellwire.pending, tellwire.entities";
const INSERT_KEYS: &str = "INSERT INTO keys SELECT * FROM unnest($1::text[], $2::bigint[])";
const INSERT_REMINDERS: &str = "INSERT INTO tellwire.pending \
    (kind, key, due, bucket, slot, name, scheduled, format, message) \
    SELECT kind, keys.key, $1 + keys.key::bigint, keys.slot >> 6, keys.slot, name, \
    $1 + keys.key::bigint, format, message FROM keys, reminder";
const END_FILL: &str = "SET tellwire.writes_entries = on; \
    INSERT INTO tellwire.entities (kind, slot, key, format, hashes, state) \
    SELECT kind, keys.slot, keys.key, format, hashes, state FROM keys, entity \
    ORDER BY keys.slot, keys.key; \
    DROP TABLE keys, reminder, entity";
