//! The wait of an [edit](super::edit) for the end of its entity's turn.
//!
//! The owner refuses an edit that is still waiting shortly before its caller's timeout. The caller
//! thus learns the cause, and that nothing has changed.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio_util::sync::{CancellationToken, DropGuard};

use crate::event::Reason;
use crate::node::ReplyTo;
use crate::node::clock::{deadline_after, now, sleep_until};
use crate::service::entity::ids::shard_of;
use crate::service::entity::pdu::states::{Action, EditAnswer};
use crate::service::entity::runtime::EntityRuntime;
use crate::service::entity::runtime::dispatch::shard::{Active, Row};

/// An edit that has not begun. If it is dropped, its caller tries again at the current owner.
pub(crate) struct QueuedEdit {
    pub(crate) request: Option<(Action, ReplyTo)>,
    /// The time at which the edit is refused, if it is still waiting.
    deadline: Instant,
    /// Ends the task that waits for the deadline.
    _timer: DropGuard,
}

impl EntityRuntime {
    /// Queues an edit, unless the shard is not open or the entity already has a queued edit.
    pub(crate) fn edit(&self, key: &Arc<str>, action: Action, asker: ReplyTo) {
        let Some(core) = self.core.upgrade() else { return asker.fail(Reason::MailboxGone) };
        let wait = asker.wait().unwrap_or(Duration::MAX);
        let timer = CancellationToken::new();
        let request = Some((action, asker));
        let mut edit =
            Box::new(QueuedEdit { request, deadline: now(), _timer: timer.clone().drop_guard() });
        let shard = shard_of(key, self.shard_count());
        let mut guard = self.lock_shard(shard);
        let Some(local) = guard.as_mut().filter(|local| local.gate.admits_wakeups()) else {
            return;
        };
        let task = self.wake(local, shard, key);
        let active = local.rows.get_mut(key).and_then(Row::active);
        let turn_age = active.as_deref().map_or(Duration::ZERO, turn_age);
        // A caller that repeats its edit has little time left, but then the turn is old.
        let patience = wait.saturating_sub(turn_age.max(wait / 10).min(MAX_ANSWER_TIME));
        let deadline = deadline_after(patience);
        edit.deadline = deadline;
        let rejected = match active {
            Some(active) if active.edit.as_ref().is_none_or(|queued| queued.is_abandoned()) => {
                active.edit.replace(edit)
            }
            _ => Some(edit),
        };
        drop(guard);
        if let Some(task) = task {
            task.spawn();
        }
        if let Some(rejected) = rejected.filter(|_| patience.is_zero()) {
            rejected.refuse(turn_age);
        }
        if !timer.is_cancelled() {
            let expiry = expire_at(deadline, self.this.clone(), shard, Arc::clone(key));
            core.tasks.spawn(async move { _ = timer.run_until_cancelled(expiry).await });
        }
    }
}

impl QueuedEdit {
    fn is_abandoned(&self) -> bool {
        self.request.as_ref().is_none_or(|(_, asker)| asker.is_cancelled())
    }

    fn refuse(mut self, turn_age: Duration) {
        let Some((_, asker)) = self.request.take() else { return };
        let seconds = turn_age.as_secs_f64();
        asker.reply_from_service(&EditAnswer::Failed(format!(
            "the entity has been in a turn or another edit for {seconds:.1} s, so nothing was \
             changed; try again later, or limit turns with `turn_timeout`"
        )));
    }
}

impl Drop for QueuedEdit {
    fn drop(&mut self) {
        if let Some((_, asker)) = self.request.take() {
            asker.fail(Reason::MailboxGone);
        }
    }
}

/// Refuses the entity's queued edit at its deadline.
async fn expire_at(deadline: Instant, runtime: Weak<EntityRuntime>, shard: u16, key: Arc<str>) {
    sleep_until(Some(deadline)).await;
    let Some(runtime) = runtime.upgrade() else { return };
    let expired = runtime.lock_shard(shard).as_mut().and_then(|local| {
        let active = local.rows.get_mut(&key)?.active()?;
        Some((active.edit.take_if(|edit| edit.deadline <= deadline)?, turn_age(active)))
    });
    if let Some((edit, turn_age)) = expired {
        edit.refuse(turn_age);
    }
}

fn turn_age(active: &Active) -> Duration {
    active.turn_began.map_or(Duration::ZERO, |began| now().saturating_duration_since(began))
}

/// The most time that is reserved for a refusal to reach the caller.
const MAX_ANSWER_TIME: Duration = Duration::from_millis(250);
