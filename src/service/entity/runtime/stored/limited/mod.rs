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
//! tasks, so neither can overtake the other. The attempts count as turns of the shard, so handoffs
//! treat them like other tasks.
//!
//! Every request under a shared key is a task. A store may also hold such a task in the format of a
//! request.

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
use crate::service::entity::storage::request::{CANCEL_ONE, Request, is_request};
use crate::store::pending::{DueRows, IMMEDIATE, PendingRow};

/// The due rows of a shared key.
struct Waiting {
    /// The IDs of the rows whose attempts were running when the others were read.
    running: Vec<u64>,
    cancellations: Vec<PendingRow>,
    /// The other rows, or `None` if further cancellations are unread, and may name these rows.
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
    /// Starts as many attempts of a shared key as its limit allows, and carries out one batch of
    /// its cancellations.
    pub(super) async fn start_attempts(
        &mut self,
        dispatcher: &Arc<Dispatcher>,
        ticket: Ticket,
        opened_at: Instant,
    ) {
        self.failed_commit = None;
        let Ok(mut waiting) = self.read_waiting(dispatcher, &ticket).await else { return };
        let last_post = waiting.last_post();
        // The attempts start before the search for cancelled tasks, while the read is recent.
        let Ok(pause) = self.start_due(dispatcher, &ticket, &mut waiting, opened_at) else {
            return;
        };
        match self.cancel_tasks(dispatcher, waiting.cancellations).await {
            Ok(true) => dispatcher.wake_for_cancellations(ticket.key()),
            Ok(false) => {}
            Err(Abandoned) => return,
        }
        let rest = pause.into_rest(dispatcher, ticket.key(), !waiting.running.is_empty());
        ticket.finish(last_post, rest);
    }

    /// Reads the cancellations, and the due rows that have no running attempt.
    async fn read_waiting(
        &mut self,
        dispatcher: &Arc<Dispatcher>,
        ticket: &Ticket,
    ) -> Result<Waiting, Abandoned> {
        let key = ticket.key();
        let running =
            dispatcher.allowances.lock().running(key).iter().map(|attempt| attempt.id).collect();
        let mut waiting = Waiting { running, cancellations: Vec::new(), due: None };
        for _ in 0..MAX_READS {
            let cancellations = waiting.cancellations.iter().map(|row| row.id);
            let except = Vec::from_iter(cancellations.chain(waiting.running.iter().copied()));
            let read = self.access.read_due(dispatcher, ticket.posts_after(), &except);
            let due = self.cancel.run_until_cancelled(read).await;
            let mut due = due.and_then(Result::ok).ok_or(Abandoned)?;
            let (_, timed) =
                due.rows.split_at(due.rows.partition_point(|row| row.status.due == IMMEDIATE));
            // Cancellations that fill the list hide further cancellations, or due retries.
            let hides_rows =
                DueRows::is_full(timed) && timed.iter().any(|row| row.format == CANCEL_ONE);
            let (cancellations, others): (Vec<_>, _) =
                due.rows.into_iter().partition(|row| row.format == CANCEL_ONE);
            waiting.cancellations.extend(cancellations);
            due.rows = others;
            if dispatcher.clock.skew().is_some() {
                due.rows.retain(|row| row.status.due == IMMEDIATE);
            }
            if !hides_rows {
                waiting.due = Some(due);
                break;
            }
        }
        Ok(waiting)
    }

    /// Starts attempts for the due rows that no cancellation names, and adds them to `running`.
    fn start_due(
        &self,
        dispatcher: &Arc<Dispatcher>,
        ticket: &Ticket,
        waiting: &mut Waiting,
        opened_at: Instant,
    ) -> Result<Pause, Abandoned> {
        let Some(mut lineup) = waiting.due.take().map(Lineup::new) else {
            return Ok(Pause::Limit(Wait::Attempt));
        };
        while let Some(row) = lineup.pop(dispatcher.clock.now()) {
            if waiting.is_cancelled(&row) {
                continue;
            }
            let id = row.id;
            match self.start_attempt(dispatcher, ticket, row, opened_at)? {
                None => waiting.running.push(id),
                Some(pause) => return Ok(pause),
            }
        }
        Ok(Pause::Drained(lineup.next_due()))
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
        let request = is_request(&row.format).then(|| Request::decode(&row.message).ok()).flatten();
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

impl Waiting {
    /// Returns the ID up to which the key has no posts.
    fn last_post(&self) -> u64 {
        let Some(due) = &self.due else { return 0 };
        let posts = due.rows.iter().filter(|row| row.status.due == IMMEDIATE).map(|row| row.id);
        posts.chain(self.running.iter().copied()).min().map_or(0, |id| id.saturating_sub(1))
    }

    fn is_cancelled(&self, row: &PendingRow) -> bool {
        let names_row = |other: &PendingRow| other.attributes.token == row.attributes.token;
        is_request(&row.format) && self.cancellations.iter().any(names_row)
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
        let now = dispatcher.clock.instant();
        let is_isolating = dispatcher.allowances.lock().is_isolating(key, now);
        Rest::Limited(Hold { until, has_attempts, is_isolating })
    }
}

/// The maximum number of reads for one batch of cancellations. Each read adds up to 32.
const MAX_READS: usize = 8;
