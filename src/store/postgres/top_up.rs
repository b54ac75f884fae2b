//! Top-ups of leases, in one statement that writes only the rows that need a renewal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::sleep;
use tokio_postgres::Row;

use super::PostgresBackend;
use super::connection::link::Arg;
use super::reads::unescape;
use super::writer::closed_error;
use crate::lease::{Attempt, LeaseError, Taken};
use crate::store::recv_from_thread;
use crate::store::top_up::TopUp;

/// The top-ups that wait for the next statement. The timeout of a statement bounds their number.
#[derive(Default)]
pub(super) struct TopUpQueue {
    /// Equal requests share an entry, because a statement does not see its own writes.
    waiting: Mutex<BTreeMap<TopUp, Vec<Reply>>>,
    /// Held while a statement is in flight.
    in_flight: tokio::sync::Mutex<()>,
}

type Reply = oneshot::Sender<Result<Attempt, LeaseError>>;

impl PostgresBackend {
    pub(super) async fn top_up(self: &Arc<Self>, request: TopUp) -> Result<Attempt, LeaseError> {
        let (reply, receiver) = oneshot::channel();
        let is_first = {
            let mut waiting = self.top_ups.waiting.lock();
            let is_first = waiting.is_empty();
            waiting.entry(request).or_default().push(reply);
            is_first
        };
        if is_first {
            let backend = Arc::clone(self);
            self.runtime.spawn(async move { backend.flush_top_ups().await });
        }
        let result = recv_from_thread(receiver).await;
        result.unwrap_or_else(|| Err(LeaseError::new(closed_error(self).to_string())))
    }

    async fn flush_top_ups(&self) {
        sleep(GATHER_TIME).await;
        let _guard = self.top_ups.in_flight.lock().await;
        let mut batch = std::mem::take(&mut *self.top_ups.waiting.lock());
        // A caller that has stopped waiting may have released its lease, which must stay free.
        batch.retain(|_, replies| replies.iter().any(|reply| !reply.is_closed()));
        if batch.is_empty() {
            return;
        }
        let args = [
            Arg::escaped(batch.keys().map(|request| Some(request.name.as_str()))),
            Arg::escaped(batch.keys().map(|request| Some(request.holder.as_str()))),
            Arg::numbers(batch.keys().map(|request| millis(request.duration)).collect()),
            Arg::numbers(batch.keys().map(|request| millis(request.min_remaining)).collect()),
        ];
        let rows = self.lease_rows(TOP_UP, &args).await;
        let rows = rows.map_err(|failure| self.target.error(failure.reason()).to_string());
        for (index, (request, replies)) in batch.into_iter().enumerate() {
            let result = rows.as_ref().map_err(LeaseError::new).and_then(|rows| {
                let attempt = rows.get(index).and_then(|row| parse_attempt(row, &request));
                attempt.ok_or_else(|| LeaseError::new("the lease was deleted during the request"))
            });
            for reply in replies {
                drop(reply.send(result.clone()));
            }
        }
    }
}

fn parse_attempt(row: &Row, request: &TopUp) -> Option<Attempt> {
    let holder = unescape(row.get::<_, Option<&str>>(0)?);
    Some(match row.get::<_, Option<i64>>(1).map(i64::unsigned_abs) {
        None => Attempt::Expired { holder },
        Some(number) if holder == request.holder => Attempt::Decided(Taken::Yours { number }),
        Some(_) => Attempt::Decided(Taken::Others { holder }),
    })
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns a row for each request, in order. Rows are locked in name order, so that two nodes
/// cannot deadlock. The first of three steps that finds a row gives the answer:
///
/// 1. A read without a lock finds a lease that needs no renewal, or that another holder has.
/// 2. A read with a lock finds that a concurrent statement has just renewed the lease.
///    `careful_2` limits the wait for the lock.
/// 3. `take_7` writes the row.
const TOP_UP: &str = "SELECT taken.holder, taken.number FROM (\
        SELECT name, holder, ms, place, ms * interval '1 ms' AS longest, \
            min_ms * interval '1 ms' AS shortest \
        FROM unnest($1, $2, $3, $4) WITH ORDINALITY it (name, holder, ms, min_ms, place) \
        ORDER BY name COLLATE \"C\") it \
    LEFT JOIN LATERAL (\
        SELECT lease.holder, lease.number FROM tellwire.leases lease \
        WHERE lease.name = it.name AND CASE WHEN lease.holder = it.holder \
            THEN lease.until BETWEEN clock_timestamp() + it.shortest \
                AND clock_timestamp() + it.longest \
            ELSE lease.until >= clock_timestamp() END \
        UNION ALL SELECT locked.holder, locked.number FROM (\
            SELECT lease.* FROM tellwire.careful_2('2s'), tellwire.leases lease \
            WHERE lease.name = it.name AND lease.holder = it.holder \
            OFFSET 0 FOR UPDATE OF lease) locked \
        WHERE locked.until BETWEEN clock_timestamp() + it.shortest \
            AND clock_timestamp() + it.longest \
        UNION ALL SELECT * FROM tellwire.take_7(it.name, it.holder, it.ms, true) \
        LIMIT 1) taken ON true \
    ORDER BY it.place";
/// How long a request waits for the others, which a node's tasks make at the same tick.
const GATHER_TIME: Duration = Duration::from_millis(10);
