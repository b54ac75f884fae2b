//! Limited tasks: the tasks of one [`Limit`](crate::entity::Limit) share a key, whose entity starts
//! their attempts.
//!
//! ```text
//! dispatcher ──▶ the key's entity reads its rows ──▶ an attempt per row, as the limit allows
//!     ▲                                                         │
//!     └───────────────── an attempt ends, or the rate allows ◀──┘
//! ```
//!
//! Each attempt is a turn of its own, with its own context and commit. Tasks have no state, so the
//! turns of one key cannot conflict. Only the key's entity starts attempts and ends cancelled
//! tasks, so neither can overtake the other.

mod attempt;
mod cancellations;

use std::sync::Arc;
use std::time::Instant;

pub(super) use self::attempt::Limited;
use super::delivery::{Abandoned, Delivery, Role};
use super::dispatcher::{Dispatcher, Ticket};
use crate::service::entity::runtime::dispatch::task::Task;
use crate::service::entity::storage::agenda::{Hold, Rest};
use crate::service::entity::storage::allowances::Wait;
use crate::service::entity::storage::lifecycle::{Admission, Lineup};
use crate::service::entity::storage::request::{CANCEL_ONE, Request, TASK};
use crate::store::pending::{DueRows, IMMEDIATE, PendingRow};

/// The due rows of a shared key.
struct Waiting {
    /// The IDs of the rows whose attempts were running when the others were read.
    running: Vec<u64>,
    /// The other rows, or `None` while a cancelled attempt has yet to end.
    due: Option<DueRows>,
}

/// The reason why a shared key starts no further attempt now.
enum Pause {
    /// The key has no more due rows. Contains the due time of its next row.
    Drained(Option<u64>),
    Limit(Wait),
    /// The host has no free place, or other entities come first.
    Place,
    /// The next row has to run in isolation.
    Suspect,
}

impl Task {
    /// Starts as many attempts of a shared key as its limit allows.
    pub(super) async fn start_attempts(
        &mut self,
        dispatcher: &Arc<Dispatcher>,
        ticket: Ticket,
        opened_at: Instant,
    ) {
        self.failed_commit = None;
        let Ok(Waiting { mut running, due }) = self.read_waiting(dispatcher, &ticket).await else {
            return;
        };
        let rows = due.iter().flat_map(|due| &due.rows).filter(|row| row.status.due == IMMEDIATE);
        let first_post = rows.map(|row| row.id).chain(running.iter().copied()).min();
        let last_post = first_post.filter(|_| due.is_some()).map_or(0, |id| id.saturating_sub(1));
        let mut pause = Pause::Limit(Wait::Attempt);
        if let Some(mut lineup) = due.map(Lineup::new) {
            pause = loop {
                let Some(row) = lineup.pop(dispatcher.clock.now()) else {
                    break Pause::Drained(lineup.next_due());
                };
                let id = row.id;
                match self.start_attempt(dispatcher, &ticket, row, opened_at) {
                    Ok(None) => running.push(id),
                    Ok(Some(pause)) => break pause,
                    Err(Abandoned) => return,
                }
            };
        }
        let rest = pause.into_rest(dispatcher, ticket.key(), !running.is_empty());
        ticket.finish(last_post, rest);
    }

    /// Reads the due rows that have no running attempt, after carrying out the cancellations.
    async fn read_waiting(
        &mut self,
        dispatcher: &Arc<Dispatcher>,
        ticket: &Ticket,
    ) -> Result<Waiting, Abandoned> {
        loop {
            let running: Vec<_> = dispatcher
                .allowances
                .lock()
                .running(ticket.key())
                .iter()
                .map(|attempt| attempt.id)
                .collect();
            let read = self.access.read_due(dispatcher, ticket.posts_after(), &running);
            let due = self.cancel.run_until_cancelled(read).await;
            let mut due = due.and_then(Result::ok).ok_or(Abandoned)?;
            if due.rows.iter().all(|row| row.format != CANCEL_ONE) {
                if dispatcher.clock.skew().is_some() {
                    due.rows.retain(|row| row.status.due == IMMEDIATE);
                }
                return Ok(Waiting { running, due: Some(due) });
            }
            due.rows.retain(|row| row.format == CANCEL_ONE);
            if !self.cancel_tasks(dispatcher, due.rows).await? {
                return Ok(Waiting { running, due: None });
            }
        }
    }

    /// Starts an attempt for a row, or returns the reason why the row has to wait.
    fn start_attempt(
        &self,
        dispatcher: &Arc<Dispatcher>,
        ticket: &Ticket,
        row: PendingRow,
        opened_at: Instant,
    ) -> Result<Option<Pause>, Abandoned> {
        let key = ticket.key();
        // Any other row, such as the outcome of a task's own request, only needs a place.
        let request = (row.format == TASK).then(|| Request::decode(&row.message).ok()).flatten();
        let quota = request.and_then(|request| request.quota).unwrap_or_default();
        let now = dispatcher.clock.instant();
        if let Err(wait) = dispatcher.allowances.lock().check((self.access.shard, key), quota, now)
        {
            return Ok(Some(Pause::Limit(wait)));
        }
        let admission = Delivery::new(dispatcher, key, Role::Entity, opened_at).admission(&row);
        let is_isolated = admission == Admission::Isolate;
        if is_isolated && !ticket.isolate() {
            return Ok(Some(Pause::Suspect));
        }
        let Some(place) = ticket.lend_place() else { return Ok(Some(Pause::Place)) };
        let attempt = Limited::admit(place, &row, self.access.token(&row), quota, is_isolated);
        attempt.spawn(&self.access, row, opened_at)?;
        Ok(None)
    }
}

impl Pause {
    /// `has_attempts` states whether any attempt has run since the rows were read. Such an attempt
    /// may leave its row behind, and resumes the key when it ends.
    fn into_rest(self, dispatcher: &Dispatcher, key: &str, has_attempts: bool) -> Rest {
        let until = match self {
            Self::Place | Self::Drained(Some(IMMEDIATE)) => return Rest::Due(Some(IMMEDIATE)),
            Self::Suspect => return Rest::Suspect,
            Self::Drained(next_due) if !has_attempts => return Rest::Due(next_due),
            Self::Drained(next_due) => next_due.unwrap_or(u64::MAX),
            Self::Limit(Wait::Attempt) => u64::MAX,
            Self::Limit(Wait::Until(instant)) => {
                let wait = instant.saturating_duration_since(dispatcher.clock.instant());
                let wait_ms = u64::try_from(wait.as_nanos().div_ceil(1_000_000));
                dispatcher.clock.now().saturating_add(wait_ms.unwrap_or(u64::MAX))
            }
        };
        let is_isolating =
            dispatcher.allowances.lock().running(key).iter().any(|attempt| attempt.is_isolated);
        Rest::Limited(Hold { until, has_attempts, is_isolating })
    }
}
