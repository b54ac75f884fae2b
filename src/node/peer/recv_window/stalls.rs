//! The decisions to stall and resume the targets of shared accounts (see `waiters.rs`).

use super::{RecvAccount, RecvWindow, Ticket};
use crate::association::control::{Amount, Stalled};
use crate::node::outbox::send_window::{AccountId, INITIAL_CREDIT};

impl RecvWindow {
    /// Records that the peer's current incarnation holds its tells to stalled targets.
    pub(crate) fn allow_stalls(&mut self) {
        self.may_stall = true;
    }

    /// Takes the changed lists of stalled targets. They must reach the peer before the grants that
    /// are due, which the stalled targets would otherwise use up.
    pub(crate) fn take_stalls(&mut self) -> Vec<Stalled> {
        let due = std::mem::take(&mut self.due_stalls);
        due.into_iter().filter_map(|id| self.accounts.get_mut(id.index())?.take_stall(id)).collect()
    }

    /// Returns every list that a broken link may have lost, to be sent before the account totals.
    pub(crate) fn all_stalls(&mut self) -> Vec<Stalled> {
        self.due_stalls.clear();
        let accounts = self.accounts.iter_mut().zip(0..);
        accounts
            .filter_map(|(account, number)| account.take_stall(AccountId::new(number)?))
            .collect()
    }

    /// Stalls the targets whose waiting tells have left a shared account without credit. Returns
    /// whether the account can get a grant as a result.
    #[inline]
    pub(super) fn stall_if_exhausted(&mut self, id: AccountId) -> bool {
        let Some(account) = self.accounts.get_mut(id.index()) else { return false };
        let is_exhausted = account.waiters.is_some() && account.is_exhausted();
        let Some(waiters) = &mut account.waiters else { return false };
        let has_stalled = is_exhausted && waiters.stall(account.window.unwrap_or(INITIAL_CREDIT));
        if has_stalled {
            self.schedule_stalls(id);
        }
        has_stalled
    }

    /// Removes a tell from the waiting tells of its account and its target.
    #[inline]
    pub(super) fn end_wait(&mut self, ticket: &Ticket) {
        let amount = Amount::one(ticket.bytes);
        let account = self.account(ticket.id);
        account.waiting = account.waiting.minus(amount);
        if let (Some(waiters), Some(index)) = (&mut account.waiters, ticket.waiter) {
            if waiters.leave(index, amount) {
                self.schedule_stalls(ticket.id);
            }
        }
    }

    pub(super) fn schedule_stalls(&mut self, id: AccountId) {
        let Some(waiters) = &mut self.account(id).waiters else { return };
        if !std::mem::replace(&mut waiters.is_due, true) {
            self.due_stalls.push(id);
        }
    }
}

impl RecvAccount {
    /// Returns the amount from which the next window counts: the freed tells, and the waiting tells
    /// of stalled targets.
    #[inline]
    pub(super) fn settled(&self) -> Amount {
        self.waiters.as_ref().map_or(self.freed, |waiters| self.freed.plus(waiters.stalled()))
    }

    fn take_stall(&mut self, id: AccountId) -> Option<Stalled> {
        let waiters = self.waiters.as_mut().filter(|waiters| waiters.has_ever_stalled)?;
        waiters.is_due = false;
        let paths = waiters.stalled_paths().map(str::to_owned).collect();
        Some(Stalled { account: id.get(), paths })
    }
}
