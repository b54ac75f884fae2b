//! Leases stored in PostgreSQL. Expiry is based on the server's clock.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_postgres::Row;

use super::Shared;
use super::batch::text;
use super::link::{Arg, Failure, number};
use super::pool::Connection;
use super::reads::plain;
use crate::lease::{Lease, LeaseError, Taken};
use crate::store::{StoreError, from_thread};

/// The queue of lease requests. Requests that arrive while a query is running share the next query,
/// so that thousands of leases can be renewed.
#[derive(Default)]
pub(super) struct Leasing {
    link: Mutex<Option<Connection>>,
    waiting: Mutex<Vec<Asking>>,
    /// Held while a batch of requests is in flight.
    turn: tokio::sync::Mutex<()>,
}

/// A request to acquire or renew a lease for `ms` milliseconds.
struct Asking {
    name: String,
    holder: String,
    ms: u64,
    answer: oneshot::Sender<Result<Answer, StoreError>>,
}

/// The holder and the fencing token of a lease. `None` if two nodes raced to create the lease, in
/// which case the request is retried.
type Answer = Option<(String, u64)>;

impl Shared {
    /// Sends all queued lease requests in a single query, and answers the callers.
    async fn take_gathered(&self) {
        let _turn = self.leasing.turn.lock().await;
        let asking = std::mem::take(&mut *self.leasing.waiting.lock());
        if asking.is_empty() {
            return;
        }
        let texts =
            |of: fn(&Asking) -> &str| Arg::texts(asking.iter().map(|it| text(of(it))).collect());
        let (names, holders) = (texts(|it| &it.name), texts(|it| &it.holder));
        let times = Arg::numbers(asking.iter().map(|it| it.ms).collect());
        let rows = self.lease_rows(TAKE, &[names, holders, times]).await;
        let mut answers = rows.map(|rows| {
            let answer = |row: &Row| {
                let holder = row.get::<_, Option<&str>>(1).map(plain);
                (number(row, 0), holder.map(|holder| (holder, number(row, 2))))
            };
            rows.iter().map(answer).collect::<HashMap<_, _>>()
        });
        for (place, Asking { answer, .. }) in (1..).zip(asking) {
            let of_it = answers.as_mut().map(|all| all.remove(&place).flatten());
            // The caller may have stopped waiting.
            drop(answer.send(of_it.map_err(|failure| self.target.away(failure.why()))));
        }
    }

    async fn lease_rows(&self, sql: &str, args: &[Arg]) -> Result<Vec<Row>, Failure> {
        let known = self.leasing.link.lock().clone().filter(|link| !link.is_closed());
        let link = match known {
            Some(link) => link,
            None => self.connect().await?,
        };
        *self.leasing.link.lock() = Some(link.clone()).filter(Connection::is_owned);
        let rows = link.rows(&self.target, sql, args).await;
        rows.inspect_err(|_| *self.leasing.link.lock() = None)
    }

    /// Waits for a result from the store's thread.
    async fn leased<T: Send + 'static>(
        &self,
        answer: oneshot::Receiver<Result<T, StoreError>>,
    ) -> Result<T, LeaseError> {
        let answer = from_thread(answer).await.unwrap_or_else(|| Err(super::writer::ended(self)));
        answer.map_err(|error| LeaseError::new(error.to_string()))
    }
}

#[async_trait]
impl Lease for Arc<Shared> {
    fn id(&self) -> Option<String> {
        Some(format!("{:032x}", self.id))
    }

    async fn take(&self, name: &str, holder: &str, time: Duration) -> Result<Taken, LeaseError> {
        let ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX).min(LONGEST);
        for _ in 0..MOST_TRIES {
            let (answer, taken) = oneshot::channel();
            let (name, holder) = (name.to_owned(), holder.to_owned());
            self.leasing.waiting.lock().push(Asking { name, holder: holder.clone(), ms, answer });
            let shared = Arc::clone(self);
            self.runtime.spawn(async move { shared.take_gathered().await });
            match self.leased(taken).await? {
                Some((has, number)) if has == holder => return Ok(Taken::Yours { number }),
                Some((holder, _)) => return Ok(Taken::Others { holder }),
                None => {}
            }
        }
        Err(LeaseError::new("others go on taking it and giving it back"))
    }

    async fn give_back(&self, name: &str, holder: &str) -> Result<(), LeaseError> {
        let args = [Arg::text(text(name)), Arg::text(text(holder))];
        let (answer, given) = oneshot::channel();
        let shared = Arc::clone(self);
        self.runtime.spawn(async move {
            let rows = shared.lease_rows(GIVE_BACK, &args).await;
            drop(answer.send(rows.map_err(|failure| shared.target.away(failure.why()))));
        });
        self.leased(given).await.map(drop)
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Acquires a batch of leases. Rows are locked in name order, so that two nodes cannot deadlock.
const TAKE: &str = "SELECT it.place, taken.holder, taken.number FROM (SELECT * FROM \
    unnest($1, $2, $3) WITH ORDINALITY it (name, holder, ms, place) ORDER BY name COLLATE \"C\") it \
    LEFT JOIN LATERAL tellwire.take_2(it.name, it.holder, it.ms) taken ON true";
const GIVE_BACK: &str = "SELECT tellwire.release_2($1, $2)";
const MOST_TRIES: usize = 5;
/// The maximum lease duration in milliseconds (a thousand years), which prevents timestamp
/// overflow.
const LONGEST: u64 = 1_000 * 366 * 86_400_000;
