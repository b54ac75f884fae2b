//! Leases stored in PostgreSQL. Expiry is based on the server's clock.

use std::fmt;
use std::pin::pin;
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_postgres::Row;

use super::PostgresBackend;
use super::connection::link::{Arg, Failure, Link, number};
use super::connection::pool::Connection;
use super::reads::unescape;
use super::writer::batch::escape;
use crate::deterministic::HashMap;
use crate::lease::claims::{Claim, Claims, LeaseRow};
use crate::lease::{Attempt, Lease, LeaseError, Taken};
use crate::store::{StoreError, recv_from_thread};

/// The queue of lease requests. Requests that arrive while a query is running share the next query,
/// so that thousands of leases can be renewed.
#[derive(Default)]
pub(super) struct LeaseQueue {
    link: Mutex<Option<Connection>>,
    waiting: Mutex<Vec<LeaseRequest>>,
    /// Held while a batch of requests is in flight, for at most [`MAX_SILENCE`].
    in_flight: tokio::sync::Mutex<()>,
    /// The number of answers on `link`.
    answers: AtomicU64,
    /// Held while a replacement for `link` is connecting.
    replacing: tokio::sync::Mutex<()>,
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

impl LeaseQueue {
    /// Uses a new connection for the following queries, unless it is borrowed.
    fn keep(&self, link: Connection) -> Connection {
        *self.link.lock() = Some(link.clone()).filter(Connection::is_owned);
        link
    }
}

impl PostgresBackend {
    async fn request_lease(
        self: &Arc<Self>,
        name: &str,
        holder: &str,
        duration: Duration,
        spares_expired: bool,
    ) -> Result<Attempt, LeaseError> {
        let ms = lease_millis(duration);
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
        let in_flight = self.lease_queue.in_flight.lock().await;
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
        let mut query = pin!(self.lease_rows(ACQUIRE, &args));
        let prompt = timeout(MAX_SILENCE, &mut query).await;
        drop(in_flight);
        let rows = match prompt {
            Ok(rows) => rows,
            Err(_) => query.await,
        };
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
    ///
    /// If that connection falls silent, later queries use a new connection. This query is not
    /// repeated, because a release must not run twice, and its answer may only be late.
    pub(super) async fn lease_rows(&self, sql: &str, args: &[Arg]) -> Result<Vec<Row>, Failure> {
        let queue = &self.lease_queue;
        let cached = queue.link.lock().clone().filter(|link| !link.is_closed());
        let link = match cached {
            Some(link) => link,
            None => queue.keep(self.connect().await?),
        };
        let mut query = pin!(link.rows(&self.target, sql, args));
        let rows = tokio::select! { biased;
            rows = &mut query => rows,
            () = self.replace_silent_link() => query.await,
        };
        if rows.is_ok() {
            queue.answers.fetch_add(1, Ordering::Relaxed);
        } else {
            queue.link.lock().take_if(|current| ptr::eq::<Link>(&**current, &*link));
        }
        rows
    }

    /// Replaces the connection, unless any query gets an answer first.
    async fn replace_silent_link(&self) {
        let queue = &self.lease_queue;
        let answers = queue.answers.load(Ordering::Relaxed);
        let is_silent = || queue.answers.load(Ordering::Relaxed) == answers;
        sleep(MAX_SILENCE).await;
        let Some(_only) = queue.replacing.try_lock().ok().filter(|_| is_silent()) else { return };
        if let Some(link) = self.connect().await.ok().filter(|_| is_silent()) {
            // The other waiting queries must not replace the new connection.
            queue.answers.fetch_add(1, Ordering::Relaxed);
            queue.keep(link);
        }
    }

    /// Runs a query on the store's thread.
    async fn call_lease_function(
        self: &Arc<Self>,
        sql: &'static str,
        args: Vec<Arg>,
    ) -> Result<Vec<Row>, LeaseError> {
        let (reply, receiver) = oneshot::channel();
        let backend = Arc::clone(self);
        self.runtime.spawn(async move {
            let rows = backend.lease_rows(sql, &args).await;
            drop(reply.send(rows.map_err(|failure| backend.target.error(failure.reason()))));
        });
        self.lease_result(receiver).await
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
        self.call_lease_function(RELEASE, args.into()).await.map(drop)
    }
}

#[async_trait]
impl Claims for Arc<PostgresBackend> {
    async fn claim(
        &self,
        claims: [Claim; 2],
        duration: Duration,
    ) -> Result<[LeaseRow; 2], LeaseError> {
        let args = vec![
            Arg::escaped(claims.iter().map(|claim| Some(claim.name.as_str()))),
            Arg::escaped(claims.iter().map(|claim| claim.holder.as_deref())),
            Arg::maybe_messages(claims.iter().map(|claim| claim.replaces.as_ref())),
            Arg::number(lease_millis(duration)),
        ];
        let rows = self.call_lease_function(CLAIM, args).await?;
        let parse = |row: &Row| LeaseRow {
            holder: row.get::<_, Option<&str>>(0).map(unescape),
            token: number(row, 1),
            version: row.get(2),
            remaining: Duration::from_millis(number(row, 3)),
        };
        let rows = Vec::from_iter(rows.iter().map(parse)).try_into();
        rows.map_err(|_| LeaseError::new("the database has not returned both leases"))
    }
}

fn lease_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).min(MAX_LEASE_MILLIS)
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
const CLAIM: &str = "SELECT * FROM tellwire.claim_9($1, $2, $3, $4)";
/// The time without any answer after which a connection may be hanging.
pub(super) const MAX_SILENCE: Duration = Duration::from_secs(2);
const MAX_ATTEMPTS: usize = 5;
/// The maximum lease duration in milliseconds (a thousand years), which prevents timestamp
/// overflow.
const MAX_LEASE_MILLIS: u64 = 1_000 * 366 * 86_400_000;
