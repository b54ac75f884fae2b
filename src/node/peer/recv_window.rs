//! Receive window: the receiver's half of flow control, which tracks a peer's tells and grants
//! credit.
//!
//! This is a plain table without tokio or a clock. `outbox/send_window.rs` is the sender's half,
//! and describes the protocol. The dispatcher and the backlogs report the arrival and outcome of
//! each message.
//!
//! Each account has three totals: *freed* (delivered to a mailbox or rejected), *waiting* (in the
//! backlog of a full mailbox) and *granted*. The peer may always be granted `freed + window`. A
//! peer that respects its credit can therefore have at most a window of messages waiting. Messages
//! beyond the grant are refused instead of being stored.
//!
//! Grants are state rather than messages: the writer picks up the latest value for each write.
//! Grants therefore need no queue, and can be lost only with their link, after which
//! [`account_totals`](RecvWindow::account_totals) reports all totals again.
//!
//! A window that suits a slow actor throttles the sender to a fast actor, because the sender uses
//! up the rest of the window before the next grant arrives. The window's message count therefore
//! doubles with each grant, as long as no message of the account has to wait. When a message has to
//! wait, the window falls back to the account's share of the target's window. Credit beyond the
//! shares comes from a single pool per peer, and an account keeps its part of the pool until its
//! next grant, even if the account goes idle:
//!
//! ```text
//!  share ── grant ──▶ 2 x share ── grant ──▶ 4 x share ── grant ──▶ .. max_window / senders
//!    ▲                    │                      │                   │
//!    └────────────────────┴─ a message waits ────┴───────────────────┘
//! ```

mod stalls;
mod waiters;
mod withheld;

use std::sync::Arc;

use self::waiters::Waiters;
use self::withheld::Withheld;
use crate::association::LinkId;
use crate::association::control::{Amount, Grant, Standing};
use crate::node::outbox::send_window::{AccountId, INITIAL_CREDIT};
use crate::node::peer::window_share::{TargetWindow, WindowShare};
use crate::settings::InboundSettings;
use crate::wire::TextRef;

/// The receive windows for a peer, by target.
#[derive(Debug)]
pub(crate) struct RecvWindow {
    accounts: Vec<RecvAccount>,
    /// The accounts whose latest grant has not been sent to the peer yet.
    due: Vec<AccountId>,
    /// The accounts whose latest list of stalled targets has not been sent to the peer yet.
    due_stalls: Vec<AccountId>,
    /// The link that was activated last, whose writer sends what is due.
    pub(super) link: Option<LinkId>,
    /// Whether the peer holds its tells to stalled targets.
    may_stall: bool,
    /// A counter of the peer's incarnations, so that messages left over from an old incarnation are
    /// not credited to the new incarnation.
    epoch: u64,
    /// The bytes waiting in backlogs or paused by actors, over all incarnations.
    held_bytes: u64,
    /// The window of a target whose messages never wait.
    window: Amount,
    max_held_bytes: u64,
    max_window: u64,
    /// The remaining pool of messages by which windows may exceed their shares.
    spare: u64,
    /// The targets for which the peer currently receives no credit.
    withheld: Vec<Withheld>,
}

#[derive(Debug, Default)]
struct RecvAccount {
    freed: Amount,
    waiting: Amount,
    granted: Amount,
    /// The current window, half of which must be free before the next grant. `None` before the
    /// first grant, and after a message has had to wait.
    window: Option<Amount>,
    /// The number of messages by which the last granted window exceeded the share. `None` if a
    /// message was waiting at that time or has had to wait since.
    extra: Option<u64>,
    /// The number of messages beyond the share that may be in flight under the last grant.
    reserved: u64,
    window_share: Option<WindowShare>,
    /// The targets with waiting tells, if the account is shared and its targets may be stalled.
    waiters: Option<Box<Waiters>>,
    is_due: bool,
}

/// The accounting record of a message in a backlog.
#[derive(Debug)]
pub(crate) struct Ticket {
    id: AccountId,
    epoch: u64,
    bytes: u64,
    /// The index of the target among the account's waiters.
    waiter: Option<u32>,
}

impl Ticket {
    /// Returns the ticket of a message that has used no credit. No incarnation has its epoch.
    fn without_credit() -> Self {
        Self { id: AccountId::of(TextRef::Literal("")), epoch: u64::MAX, bytes: 0, waiter: None }
    }

    /// Returns the number of bytes charged for the message, including overhead.
    pub(crate) fn cost(&self) -> u64 {
        self.bytes + BACKLOG_OVERHEAD_BYTES
    }
}

impl RecvWindow {
    pub(crate) fn new(settings: &InboundSettings) -> Self {
        Self {
            accounts: Vec::new(),
            due: Vec::new(),
            due_stalls: Vec::new(),
            link: None,
            may_stall: false,
            epoch: 0,
            held_bytes: 0,
            window: window(settings),
            max_held_bytes: settings.max_held_bytes as u64,
            max_window: settings.max_window as u64,
            spare: settings.max_window as u64,
            withheld: Vec::new(),
        }
    }

    /// Records that tells were delivered to a mailbox or rejected.
    ///
    /// `target_window` is the window shared by all senders to the target, if the target has a
    /// backlog.
    pub(crate) fn free(
        &mut self,
        id: AccountId,
        amount: Amount,
        target_window: Option<&Arc<TargetWindow>>,
    ) {
        let account = self.account(id);
        account.freed = account.freed.plus(amount);
        account.join(target_window);
        self.maybe_grant(id);
    }

    /// Admits a message to a backlog. `path` is the target as the peer has named it.
    ///
    /// Returns `None` if the peer has exceeded its credit, or if the message would exceed the limit
    /// on the peer's held bytes.
    pub(crate) fn enter_backlog(
        &mut self,
        id: AccountId,
        path: &str,
        bytes: u64,
    ) -> Option<Ticket> {
        let epoch = self.epoch;
        let may_stall = self.may_stall && id.is_shared();
        let held_bytes = self.held_bytes.saturating_add(bytes + BACKLOG_OVERHEAD_BYTES);
        let has_capacity = held_bytes <= self.max_held_bytes;
        let account = self.account(id);
        if !has_capacity || account.is_exhausted() {
            return None;
        }
        account.waiting = account.waiting.plus(Amount::one(bytes));
        account.reset_window();
        let waiters = may_stall.then(|| account.waiters.get_or_insert_default());
        let waiter = waiters.and_then(|waiters| waiters.enter(path, Amount::one(bytes)));
        self.held_bytes = held_bytes;
        Some(Ticket { id, epoch, bytes, waiter })
    }

    /// Admits a message that has used no credit to a backlog, regardless of the limits.
    pub(crate) fn enter_backlog_without_credit(&mut self) -> Ticket {
        let ticket = Ticket::without_credit();
        self.held_bytes = self.held_bytes.saturating_add(ticket.cost());
        ticket
    }

    /// Returns whether a message may wait in the backlog for deferred decoding, even though its
    /// mailbox has capacity.
    ///
    /// A quarter of the limit on held bytes is reserved for messages whose mailbox is full.
    pub(crate) fn may_defer(&mut self, id: AccountId, bytes: u64) -> bool {
        let has_capacity = self.held_bytes.saturating_add(bytes) <= self.max_held_bytes / 4 * 3;
        has_capacity && !self.account(id).is_exhausted()
    }

    /// Records that a message has left the backlog, and frees the message's credit.
    pub(crate) fn leave_backlog(&mut self, ticket: &Ticket) {
        self.held_bytes = self.held_bytes.saturating_sub(ticket.cost());
        if ticket.epoch != self.epoch {
            return;
        }
        self.end_wait(ticket);
        let account = self.account(ticket.id);
        account.freed = account.freed.plus(Amount::one(ticket.bytes));
        self.maybe_grant(ticket.id);
    }

    /// Undoes `enter_backlog` for a message that the backlog rejected immediately. The caller
    /// counts the message as freed later.
    pub(crate) fn cancel_backlog(&mut self, ticket: &Ticket) {
        self.held_bytes = self.held_bytes.saturating_sub(ticket.cost());
        self.end_wait(ticket);
    }

    /// Accounts for a message that an actor has paused, and returns its cost in bytes.
    ///
    /// Returns `None` if the message would exceed the limit on the peer's held bytes.
    pub(crate) fn charge_paused(&mut self, bytes: u64) -> Option<u64> {
        let cost = bytes + BACKLOG_OVERHEAD_BYTES;
        self.held_bytes = Some(self.held_bytes.saturating_add(cost))
            .filter(|held| *held <= self.max_held_bytes)?;
        Some(cost)
    }

    /// Undoes [`charge_paused`](Self::charge_paused).
    pub(crate) fn release_paused(&mut self, cost: u64) {
        self.held_bytes = self.held_bytes.saturating_sub(cost);
    }

    /// Returns true if there are grants or lists of stalled targets to send.
    pub(crate) fn is_due(&self) -> bool {
        !self.due.is_empty() || !self.due_stalls.is_empty()
    }

    /// Takes the grants that have not been sent to the peer yet.
    pub(crate) fn take_due(&mut self) -> Vec<Grant> {
        let due = std::mem::take(&mut self.due);
        due.into_iter()
            .filter_map(|id| Some(self.accounts.get_mut(id.index())?.take_grant(id)))
            .collect()
    }

    /// Returns the totals of every used account, to be reported at the start of a link.
    pub(crate) fn account_totals(&mut self) -> Vec<Standing> {
        self.due.clear();
        let accounts = self.accounts.iter_mut().zip(0..).filter_map(|(account, number)| {
            let received = account.freed.plus(account.waiting);
            let grant = account.take_grant(AccountId::new(number)?);
            (received != Amount::default()).then_some(Standing { received, grant })
        });
        accounts.collect()
    }

    /// Returns a counter that identifies the peer's current incarnation.
    pub(crate) fn incarnation(&self) -> u64 {
        self.epoch
    }

    /// Resets all accounts for a new incarnation of the peer.
    pub(crate) fn restart(&mut self) {
        self.accounts.clear();
        self.due.clear();
        self.due_stalls.clear();
        self.may_stall = false;
        self.epoch += 1;
        self.spare = self.max_window;
    }

    /// Schedules a grant if one is due and credit is not withheld.
    fn maybe_grant(&mut self, id: AccountId) {
        if !self.withheld.is_empty() && !self.isolate_withheld(id) {
            return;
        }
        self.grant_if_half_free(id);
        if self.stall_if_exhausted(id) {
            self.grant_if_half_free(id);
        }
    }

    fn grant_if_half_free(&mut self, id: AccountId) {
        let full = self.window;
        let spare = self.spare;
        let max_window = self.max_window;
        let account = self.account(id);
        if account.window.is_some_and(|window| !account.should_grant(window)) {
            return;
        }
        let share = account.window_share.as_ref().map_or(full, WindowShare::size);
        let available = account.reserved + spare;
        let extra = account.next_extra(share.messages, max_window).min(available);
        let window = share.plus(INITIAL_CREDIT).plus(messages(extra));
        account.window = Some(window);
        if !account.should_grant(window) {
            return;
        }
        account.granted = account.granted.max(account.settled().plus(window));
        account.extra = (account.waiting.messages == 0).then_some(extra);
        let outstanding = account.outstanding();
        // A grant that was triggered by the byte count can leave message credit from earlier grants
        // unused.
        let excess = outstanding.messages.saturating_sub(share.messages);
        account.reserved = excess.min(account.reserved.max(extra));
        let remaining = available - account.reserved;
        if let Some(window_share) = &mut account.window_share {
            window_share.set(outstanding.minus(messages(account.reserved)));
        }
        if !std::mem::replace(&mut account.is_due, true) {
            self.due.push(id);
        }
        self.spare = remaining;
    }

    fn account(&mut self, id: AccountId) -> &mut RecvAccount {
        if self.accounts.len() <= id.index() {
            let new = || RecvAccount { granted: INITIAL_CREDIT, ..RecvAccount::default() };
            self.accounts.resize_with(id.index() + 1, new);
        }
        // The resize above guarantees that the index is in bounds.
        &mut self.accounts[id.index()]
    }
}

impl RecvAccount {
    fn is_for(&self, target: &Arc<TargetWindow>) -> bool {
        self.window_share.as_ref().is_some_and(|share| share.belongs_to(target))
    }

    /// Returns whether the peer has used all of its credit.
    #[inline]
    fn is_exhausted(&self) -> bool {
        !self.freed.plus(self.waiting).is_below(self.granted)
    }

    fn should_grant(&self, window: Amount) -> bool {
        let increase = self.settled().plus(window).minus(self.granted);
        increase.messages >= (window.messages / 2).max(1)
            || increase.bytes >= (window.bytes / 2).max(1)
    }

    /// Limits the next grant to the account's share.
    fn reset_window(&mut self) {
        self.window = None;
        self.extra = None;
    }

    /// Returns the number of messages by which the next window exceeds the share. The window
    /// doubles with each grant as long as no message has to wait.
    fn next_extra(&self, share: u64, max_window: u64) -> u64 {
        let (Some(window_share), Some(extra)) = (&self.window_share, self.extra) else { return 0 };
        let max_extra = (max_window / window_share.senders()).saturating_sub(share);
        extra.saturating_mul(2).saturating_add(share).min(max_extra)
    }

    /// Returns the amount that may be in flight beyond the initial window.
    fn outstanding(&self) -> Amount {
        self.granted.minus(self.settled()).minus(INITIAL_CREDIT)
    }

    fn join(&mut self, target_window: Option<&Arc<TargetWindow>>) {
        let has_joined = match (&self.window_share, target_window) {
            (Some(window_share), Some(target_window)) => window_share.belongs_to(target_window),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        };
        if !has_joined {
            self.reset_window();
            let outstanding = self.outstanding().minus(messages(self.reserved));
            self.window_share =
                target_window.map(|target_window| WindowShare::new(target_window, outstanding));
        }
    }

    fn take_grant(&mut self, id: AccountId) -> Grant {
        self.is_due = false;
        Grant { account: id.get(), granted: self.granted }
    }
}

/// Returns the window of a target. All senders to the target share this window, in addition to each
/// sender's initial window.
pub(crate) fn window(settings: &InboundSettings) -> Amount {
    let messages = settings.mailbox_capacity as u64;
    let bytes = settings.mailbox_bytes as u64;
    Amount { messages, bytes }
}

fn messages(messages: u64) -> Amount {
    Amount { messages, bytes: 0 }
}

/// The assumed memory overhead of a message in a backlog, in bytes.
const BACKLOG_OVERHEAD_BYTES: u64 = 128;

#[cfg(test)]
mod tests;
