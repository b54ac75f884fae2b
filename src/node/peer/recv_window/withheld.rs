//! The targets that get no credit, because they have paused messages (`mailbox/paused.rs`).
//!
//! Such a target may use up the credit of its account. If the account is shared, the target is then
//! stalled until the pause ends, so that the account's other targets get credit again.

use std::sync::Arc;

use super::RecvWindow;
use crate::node::outbox::send_window::{AccountId, INITIAL_CREDIT};
use crate::node::peer::window_share::TargetWindow;
use crate::wire::TextRef;

/// A target with paused messages.
#[derive(Debug)]
pub(super) struct Withheld {
    window: Arc<TargetWindow>,
    path: Box<str>,
    stall: Option<Stall>,
}

/// The entry that keeps a withheld target stalled.
#[derive(Debug, Clone, Copy)]
struct Stall {
    id: AccountId,
    epoch: u64,
    waiter: u32,
}

impl RecvWindow {
    /// Stops granting credit for a target until a matching call to [`resume`](Self::resume).
    pub(crate) fn withhold(&mut self, target: &Arc<TargetWindow>, path: &str) {
        self.withheld.push(Withheld { window: Arc::clone(target), path: path.into(), stall: None });
    }

    /// Grants the credit that was withheld for a target.
    pub(crate) fn resume(&mut self, target: &Arc<TargetWindow>) {
        let is_target = |other: &Withheld| Arc::ptr_eq(&other.window, target);
        // A stall lasts until the last pause of its target ends.
        let entries = self.withheld.iter().enumerate().filter(|(_, other)| is_target(other));
        let index = entries.min_by_key(|(_, other)| other.stall.is_some()).map(|(index, _)| index);
        let stall = index.and_then(|index| self.withheld.swap_remove(index).stall);
        if let Some(Stall { id, waiter, .. }) = stall.filter(|stall| stall.epoch == self.epoch) {
            if self.account(id).waiters.as_mut().is_some_and(|waiters| waiters.unpause(waiter)) {
                self.schedule_stalls(id);
            }
            self.maybe_grant(id);
        }
        let accounts = self.accounts.iter().zip(0..).filter(|(account, _)| account.is_for(target));
        let ids: Vec<_> = accounts.filter_map(|(_, number)| AccountId::new(number)).collect();
        for id in ids {
            self.maybe_grant(id);
        }
    }

    /// Stalls a withheld target that has used up a shared account. Returns whether the account may
    /// get credit, because no withheld target can use it.
    #[cold]
    pub(super) fn isolate_withheld(&mut self, id: AccountId) -> bool {
        let epoch = self.epoch;
        let Some(account) = self.accounts.get_mut(id.index()) else { return true };
        let is_stalled = |target: &Withheld| {
            target.stall.is_some_and(|stall| stall.id == id && stall.epoch == epoch)
        };
        let targets = self.withheld.iter_mut().filter(|target| account.is_for(&target.window));
        let Some(target) = targets.max_by_key(|target| is_stalled(target)) else { return true };
        if is_stalled(target) {
            return true;
        }
        // The peer may have named the target by an id, or by a path that a sink has changed.
        let can_stall = self.may_stall && AccountId::of(TextRef::Literal(&target.path)) == id;
        if !can_stall || !account.is_exhausted() {
            return false;
        }
        let window = account.window.unwrap_or(INITIAL_CREDIT);
        let waiters = account.waiters.get_or_insert_default();
        let Some(waiter) = waiters.pause(&target.path, window) else { return false };
        target.stall = Some(Stall { id, epoch, waiter });
        self.schedule_stalls(id);
        true
    }
}
