//! Tells to a singleton that runs nowhere at the moment: they wait until it does, as tells to a
//! node wait while that is away, and within the same bounds.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::event::{DeadLetter, Reason};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::observers::Counters;
use crate::node::{RemoteRef, TellError};
use crate::service::routing::message::{Kept, Message};
use crate::settings::OutboxSettings;

/// The tells to one group that wait for its first member.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    /// Whether something waits, so that later tells have to wait behind it.
    has_some: AtomicBool,
    /// Wakes the asks that wait behind them.
    ended: Notify,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    held: VecDeque<Held>,
    bytes: usize,
}

/// A tell that waits.
pub(in crate::service) struct Held {
    pub(in crate::service) since: Instant,
    pub(in crate::service) size: usize,
    message: Kept,
}

impl Waiting {
    pub(super) fn has_some(&self) -> bool {
        self.has_some.load(Ordering::Acquire)
    }

    /// Waits until nothing waits any more.
    pub(super) async fn when_none(&self) {
        loop {
            let ended = self.ended.notified();
            if !self.has_some() {
                return;
            }
            ended.await;
        }
    }

    /// Notes that the queue, which the caller has locked, is empty.
    fn note_none(&self) {
        self.has_some.store(false, Ordering::Release);
        self.ended.notify_waiters();
    }

    /// Has a tell wait. Returns whether it is the first one, for which somebody has to wait.
    pub(super) fn push<M: Message>(
        &self,
        message: &M,
        sender: Option<&str>,
        bounds: &OutboxSettings,
    ) -> Result<bool, TellError> {
        let held = Held::new(message, sender)?;
        let mut queue = self.queue.lock();
        if queue.held.len() >= bounds.max_frames || queue.bytes >= bounds.max_bytes {
            return Err(TellError::Full);
        }
        queue.bytes += held.size;
        queue.held.push_back(held);
        Ok(!self.has_some.swap(true, Ordering::AcqRel))
    }

    /// Returns since when the first one waits.
    pub(super) fn since(&self) -> Option<Instant> {
        self.queue.lock().held.front().map(|held| held.since)
    }

    /// Tells the first ones to an actor, until it has no room. Returns whether none is left: then
    /// later tells go straight to it.
    pub(super) fn tell(&self, core: &Core, to: &RemoteRef) -> bool {
        let queue = &mut *self.queue.lock();
        while let Some(held) = queue.held.pop_front() {
            match held.tell(to) {
                Err(TellError::Full) => {
                    queue.held.push_front(held);
                    return false;
                }
                Err(error) => held.end(core, error.reason(), &error.to_string()),
                Ok(()) => {}
            }
            queue.bytes -= held.size;
        }
        self.note_none();
        true
    }

    /// Makes dead letters of those that wait since `until` or longer; returns whether none is left.
    pub(super) fn end(
        &self,
        core: &Core,
        until: Option<Instant>,
        reason: Reason,
        why: &str,
    ) -> bool {
        let queue = &mut *self.queue.lock();
        let is_over = |held: &Held| until.is_none_or(|until| held.since <= until);
        while let Some(held) = queue.held.pop_front() {
            if !is_over(&held) {
                queue.held.push_front(held);
                return false;
            }
            queue.bytes -= held.size;
            held.end(core, reason, why);
        }
        self.note_none();
        true
    }
}

impl Held {
    /// Keeps a message, encoded as this node does.
    pub(in crate::service) fn new<M: Message>(
        message: &M,
        sender: Option<&str>,
    ) -> Result<Self, TellError> {
        let message = message.keep(sender)?;
        Ok(Self { since: now(), size: message.size, message })
    }

    /// Tells it in the form that the receiver takes.
    pub(in crate::service) fn tell(&self, to: &RemoteRef) -> Result<(), TellError> {
        (self.message.tell)(to)
    }

    /// Makes a dead letter of it.
    pub(in crate::service) fn end(&self, core: &Core, reason: Reason, why: &str) {
        Counters::add(&core.observers.counters.unsent, 1);
        core.observers.dead_letter(reason, 1, || {
            let mut letter = DeadLetter::new(reason);
            letter.manifest = Some(self.message.name.clone());
            letter.detail = Some(why.to_owned());
            letter
        });
    }
}

debug_by!(Held, |it| it.message.name);

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn who_waits_behind_tells_goes_on_once_none_is_left() {
        let waiting = Waiting::default();
        waiting.when_none().await;
        assert!(waiting.push(&1_u32, None, &OutboxSettings::default()).unwrap());
        let mut behind = pin!(waiting.when_none());
        timeout(Duration::ZERO, &mut behind).await.unwrap_err();
        waiting.note_none();
        timeout(Duration::from_secs(60), behind).await.unwrap();
    }
}
