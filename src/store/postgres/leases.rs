//! Leases stored in PostgreSQL. Expiry is based on the server's clock.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_postgres::Row;

use super::PostgresBackend;
use super::connection::link::{Arg, Failure, number};
use super::connection::pool::Connection;
use super::reads::unescape;
use super::writer::batch::escape;
use crate::deterministic::HashMap;
use crate::lease::{Attempt, Lease, LeaseError, Taken};
use crate::store::{StoreError, recv_from_thread};

/// The queue of lease requests. Requests that arrive while a query is running share the next query,
/// so that thousands of leases can be renewed.
#[derive(Default)]
pub(super) struct LeaseQueue {
    link: Mutex<Option<Connection>>,
    waiting: Mutex<Vec<LeaseRequest>>,
    /// Held while a batch of requests is in flight.
    in_flight: tokio::sync::Mutex<()>,
}

/// A request to acquire or renew a lease for `ms` milliseconds.
struct LeaseRequest {
    name: String,
    holder: String,
    ms: u64,
    spares_expired: bool,
    reply: oneshot::Sender<Result<LeaseState, StoreError>>,
}

/// The holder of a lease, with the fencing token unless the lease has expired and was spared.
/// `None` if two nodes raced to create the lease, in which case the request is retried.
type LeaseState = Option<(String, Option<u64>)>;

impl PostgresBackend {
    async fn request_lease(
        self: &Arc<Self>,
        name: &str,
        holder: &str,
        duration: Duration,
        spares_expired: bool,
    ) -> Result<Attempt, LeaseError> {
        let ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).min(MAX_LEASE_MILLIS);
        for _ in 0..MAX_ATTEMPTS {
            let (reply, receiver) = oneshot::channel();
            let name = name.to_owned();
            let holder = holder.to_owned();
            self.lease_queue.waiting.lock().push(LeaseRequest {
                name,
                holder: holder.clone(),
                ms,
                spares_expired,
                reply,
            });
            let backend = Arc::clone(self);
            self.runtime.spawn(async move { backend.flush_lease_requests().await });
            match self.lease_result(receiver).await? {
                Some((holder, None)) => return Ok(Attempt::Expired { holder }),
                Some((current, Some(number))) if current == holder => {
                    return Ok(Attempt::Decided(Taken::Yours { number }));
                }
                Some((holder, _)) => return Ok(Attempt::Decided(Taken::Others { holder })),
                None => {}
            }
        }
        Err(LeaseError::new(
            "failed to acquire the lease because other nodes keep acquiring and releasing it",
        ))
    }

    /// Sends all queued lease requests in a single query, and answers the callers.
    async fn flush_lease_requests(&self) {
        let _guard = self.lease_queue.in_flight.lock().await;
        let requests = std::mem::take(&mut *self.lease_queue.waiting.lock());
        if requests.is_empty() {
            return;
        }
        let texts = |field: fn(&LeaseRequest) -> &str| {
            Arg::texts(requests.iter().map(|request| escape(field(request))).collect())
        };
        let names = texts(|request| &request.name);
        let holders = texts(|request| &request.holder);
        let durations = Arg::numbers(requests.iter().map(|request| request.ms).collect());
        let spares = Arg::flags(requests.iter().map(|request| request.spares_expired).collect());
        let args = [names, holders, durations, spares];
        let rows = self.lease_rows(ACQUIRE, &args).await;
        let mut states = rows.map(|rows| {
            let parse_row = |row: &Row| {
                let holder = row.get::<_, Option<&str>>(1).map(unescape);
                let token = row.get::<_, Option<i64>>(2).map(i64::unsigned_abs);
                (number(row, 0), holder.map(|holder| (holder, token)))
            };
            rows.iter().map(parse_row).collect::<HashMap<_, _>>()
        });
        for (index, LeaseRequest { reply, .. }) in (1..).zip(requests) {
            let result = states.as_mut().map(|states| states.remove(&index).flatten());
            // The caller may have stopped waiting.
            drop(reply.send(result.map_err(|failure| self.target.error(failure.reason()))));
        }
    }

    /// Runs a query once, on the connection that waits for no reads or writes.
    pub(super) async fn lease_rows(&self, sql: &str, args: &[Arg]) -> Result<Vec<Row>, Failure> {
        let cached = self.lease_queue.link.lock().clone().filter(|link| !link.is_closed());
        let link = match cached {
            Some(link) => link,
            None => self.connect().await?,
        };
        *self.lease_queue.link.lock() = Some(link.clone()).filter(Connection::is_owned);
        let rows = link.rows(&self.target, sql, args).await;
        rows.inspect_err(|_| *self.lease_queue.link.lock() = None)
    }

    /// Waits for a result from the store's thread.
    async fn lease_result<T: Send + 'static>(
        &self,
        receiver: oneshot::Receiver<Result<T, StoreError>>,
    ) -> Result<T, LeaseError> {
        let result = recv_from_thread(receiver)
            .await
            .unwrap_or_else(|| Err(super::writer::closed_error(self)));
        result.map_err(|error| LeaseError::new(error.to_string()))
    }
}

#[async_trait]
impl Lease for Arc<PostgresBackend> {
    fn id(&self) -> Option<String> {
        Some(format!("{:032x}", self.identity.id()))
    }

    async fn take(
        &self,
        name: &str,
        holder: &str,
        duration: Duration,
    ) -> Result<Taken, LeaseError> {
        self.request_lease(name, holder, duration, false).await.map(Taken::from)
    }

    async fn take_unless_expired(
        &self,
        name: &str,
        holder: &str,
        time: Duration,
    ) -> Result<Attempt, LeaseError> {
        self.request_lease(name, holder, time, true).await
    }

    async fn give_back(&self, name: &str, holder: &str) -> Result<(), LeaseError> {
        let args = [Arg::text(escape(name)), Arg::text(escape(holder))];
        let (reply, receiver) = oneshot::channel();
        let backend = Arc::clone(self);
        self.runtime.spawn(async move {
            let rows = backend.lease_rows(RELEASE, &args).await;
            drop(reply.send(rows.map_err(|failure| backend.target.error(failure.reason()))));
        });
        self.lease_result(receiver).await.map(drop)
    }
}

impl fmt::Debug for PostgresBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Acquires a batch of leases. Rows are locked in name order, so that two nodes cannot deadlock.
const ACQUIRE: &str = "SELECT it.place, taken.holder, taken.number FROM (SELECT * FROM \
    unnest($1, $2, $3, $4) WITH ORDINALITY it (name, holder, ms, spares, place) \
    ORDER BY name COLLATE \"C\") it \
    LEFT JOIN LATERAL tellwire.take_7(it.name, it.holder, it.ms, it.spares) taken ON true";
const RELEASE: &str = "SELECT tellwire.release_2($1, $2)";
const MAX_ATTEMPTS: usize = 5;
/// The maximum lease duration in milliseconds (a thousand years), which prevents timestamp
/// overflow.
const MAX_LEASE_MILLIS: u64 = 1_000 * 366 * 86_400_000;
