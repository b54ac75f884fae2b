//! The directory in the table `tellwire.nodes`.

use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_postgres::Row;

use super::PostgresBackend;
use super::connection::link::{Arg, Failure};
use super::leases::MAX_SILENCE;
use super::writer::closed_error;
use crate::store::directory::{
    Directory, Entry, Filter, KEPT_AGE, Listing, MAX_LISTED, MAX_RUNNING, RUNNING_FOR, STALE_AFTER,
};
use crate::store::{StoreError, recv_from_thread};

#[async_trait]
impl Directory for Arc<PostgresBackend> {
    async fn renew(&self, entry: Entry) -> Result<(), StoreError> {
        let args = vec![
            Arg::message(entry.key),
            Arg::text(entry.system),
            Arg::text(entry.address),
            Arg::maybe_text(entry.cluster.as_deref()),
            Arg::flag(entry.is_client),
        ];
        let sql = format!(
            "INSERT INTO tellwire.nodes (key, system, address, cluster, is_client, renewed) \
             SELECT $1, $2, $3, $4, $5, clock_timestamp() FROM {LIMIT_LOCK_WAIT} \
             ON CONFLICT (key) DO UPDATE SET system = $2, address = $3, cluster = $4, \
             is_client = $5, renewed = excluded.renewed"
        );
        self.write_own_row(sql, args).await
    }

    async fn remove(&self, key: Vec<u8>) -> Result<(), StoreError> {
        let sql = format!("DELETE FROM tellwire.nodes USING {LIMIT_LOCK_WAIT} WHERE key = $1");
        self.write_own_row(sql, vec![Arg::message(key)]).await
    }

    async fn select(&self, system: &str, filter: Filter) -> Result<Vec<Entry>, StoreError> {
        let mut args = vec![Arg::text(system)];
        let (columns, is_running) = (columns(), is_running());
        let own = "FROM tellwire.nodes WHERE system = $1";
        let sql = match filter {
            Filter::Running => {
                format!("SELECT {columns} {own} AND {is_running} {ORDER} LIMIT {MAX_RUNNING}")
            }
            Filter::Keys(keys) => {
                args.push(Arg::messages(keys));
                format!("SELECT {columns} {own} AND key = ANY($2) {ORDER}")
            }
            Filter::Addresses(addresses) => {
                args.push(Arg::texts(addresses));
                format!(
                    "SELECT {columns} FROM (SELECT DISTINCT ON (address) * {own} \
                     AND address = ANY($2) ORDER BY address, {AGE}) latest {ORDER}"
                )
            }
        };
        Ok(self.call_once(sql, args).await?.iter().map(parse_entry).collect())
    }

    async fn list(
        &self,
        reader: &Entry,
        version: Vec<u8>,
        clients: Vec<Vec<u8>>,
    ) -> Result<Option<Listing>, StoreError> {
        let (columns, kept_age) = (columns(), KEPT_AGE.as_secs());
        // An empty or unchanged listing yields one row, which has only the version.
        let sql = format!(
            "WITH kept AS (UPDATE tellwire.nodes \
             SET renewed = clock_timestamp() - interval '{kept_age} s' WHERE key IN (\
             SELECT key FROM tellwire.nodes WHERE system = $1 AND is_client AND key = ANY($5) \
             AND {AGE} > {kept_age} FOR UPDATE SKIP LOCKED)), \
             listed AS (SELECT {columns} FROM tellwire.nodes WHERE system = $1 \
             AND (key = $2 OR NOT (is_client AND $3)) ORDER BY key LIMIT {MAX_LISTED}), \
             digest AS (SELECT sha256(coalesce(string_agg(key || boolsend(is_recent), \
             ''::bytea ORDER BY key), '')) AS version FROM listed) \
             SELECT listed.*, version FROM digest LEFT JOIN listed ON version <> $4 ORDER BY key"
        );
        let args = vec![
            Arg::text(reader.system.as_str()),
            Arg::message(reader.key.clone()),
            Arg::flag(reader.is_client),
            Arg::message(version.clone()),
            Arg::messages(clients),
        ];
        let rows = self.call_once(sql, args).await?;
        let current = rows.first().map(|row| row.get::<_, Vec<u8>>(6));
        let listed = rows.iter().filter(|row| row.get::<_, Option<&[u8]>>(0).is_some());
        let entries = listed.map(parse_entry).collect();
        Ok(current
            .filter(|current| *current != version)
            .map(|version| Listing { version, entries }))
    }

    async fn systems(&self) -> Result<Vec<String>, StoreError> {
        let sql = format!(
            "SELECT DISTINCT system COLLATE \"C\" FROM tellwire.nodes WHERE {} ORDER BY 1",
            is_running()
        );
        Ok(self.call_once(sql, Vec::new()).await?.iter().map(|row| row.get(0)).collect())
    }

    async fn remove_stale(&self, system: &str, except: Vec<String>) -> Result<(), StoreError> {
        let sql = format!(
            "DELETE FROM tellwire.nodes WHERE key IN (SELECT key FROM tellwire.nodes \
             WHERE system = $1 AND {AGE} > {} AND address <> ALL($2) FOR UPDATE SKIP LOCKED)",
            STALE_AFTER.as_secs()
        );
        self.call_once(sql, vec![Arg::text(system), Arg::texts(except)]).await.map(drop)
    }

    fn server_address(&self) -> Option<SocketAddr> {
        self.target.last_address()
    }
}

impl PostgresBackend {
    /// Runs a statement that may wait for a lock, and must therefore stay off the connection of the
    /// leases. The statement takes an idle read connection, or else opens a connection.
    async fn write_own_row(
        self: &Arc<Self>,
        sql: String,
        args: Vec<Arg>,
    ) -> Result<(), StoreError> {
        let backend = Arc::clone(self);
        self.run_once(async move {
            // A renewal must not follow the removal, unless the renewal's connection hangs.
            let _turn = timeout(MAX_SILENCE, backend.directory_turn.lock()).await;
            let link = match backend.take_idle() {
                Some(link) => link,
                None => backend.connect().await?,
            };
            let result = link.rows(&backend.target, &sql, &args).await;
            if matches!(result, Ok(_) | Err(Failure::Locked(_))) {
                backend.keep_idle(link);
            }
            result.map(drop)
        })
        .await
    }

    /// Runs a query that waits for no row locks.
    async fn call_once(
        self: &Arc<Self>,
        sql: String,
        args: Vec<Arg>,
    ) -> Result<Vec<Row>, StoreError> {
        let backend = Arc::clone(self);
        self.run_once(async move { backend.lease_rows(&sql, &args).await }).await
    }

    /// Runs a call on the store's thread, without retrying.
    async fn run_once<T: Send + 'static>(
        &self,
        call: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (sender, receiver) = oneshot::channel();
        self.runtime.spawn(async move { drop(sender.send(call.await)) });
        let result = recv_from_thread(receiver).await.ok_or_else(|| closed_error(self))?;
        result.map_err(|failure| self.target.error(failure.reason()))
    }
}

fn is_recent() -> String {
    format!("{AGE} <= {}", RUNNING_FOR.as_secs())
}

fn is_running() -> String {
    format!("NOT is_client AND {}", is_recent())
}

/// Returns the columns that [`parse_entry`] reads.
fn columns() -> String {
    format!("key, system, address, cluster, is_client, {} AS is_recent", is_recent())
}

fn parse_entry(row: &Row) -> Entry {
    Entry {
        key: row.get(0),
        system: row.get(1),
        address: row.get(2),
        cluster: row.get(3),
        is_client: row.get(4),
        is_recent: row.get(5),
    }
}

const ORDER: &str = "ORDER BY cluster IS NULL, address COLLATE \"C\", key";
/// The seconds since a row's renewal. A time in the future, as after a step of the server's clock,
/// must not keep the row of a dead process fresh.
const AGE: &str = "abs(extract(epoch FROM clock_timestamp() - renewed))";
/// A source of one row that sets the statement's lock timeout. Other nodes rarely lock a process's
/// row, and a long wait would occupy a pooler's connection.
const LIMIT_LOCK_WAIT: &str = "set_config('lock_timeout', '100ms', true)";
