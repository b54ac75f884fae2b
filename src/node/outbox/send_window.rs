//! Send window: the sender's credit accounting for flow control, per target of a peer.
//!
//! This is a plain table without tokio, locks or a clock. The table decides whether a tell may be
//! sent, and `outbox/mod.rs` holds and releases tells accordingly. The receiver's half is
//! `peer/recv_window.rs`.
//!
//! Each target has an account with two cumulative totals, counted since the two incarnations first
//! connected: the amount *offered* (appended to a lane) and the amount that the receiver has
//! *granted*. The totals only grow, so a duplicate, late or lost grant is harmless.
//!
//! A tell may be sent while both the offered messages and the offered bytes are below the granted
//! totals. A single message may therefore exceed the byte credit; otherwise, a message larger than
//! the window could never be sent. Every account starts with an implicit grant of 256 messages and
//! 64 KiB. The receiver grants more as soon as the target is used.
//!
//! **Accounts.** An account's number is derived from the target's dictionary id, which denotes the
//! same text for the lifetime of an incarnation, so a lookup needs no hashing. Targets sent as
//! literal text are hashed to 1,024 shared accounts. Hashing bounds memory without a table that a
//! peer could fill, and both ends find the same account without negotiation. If a slow target uses
//! up a shared account, the receiver stalls that target, and grants new credit for the others
//! (`peer/recv_window/waiters.rs`).
//!
//! **Links.** The receiver never counts frames that were lost with a broken link. On every link
//! after the first, the receiver therefore reports its totals (`Standing`), and the sender corrects
//! its own: the offered amount becomes the received amount, plus the tells that are queued or were
//! written to the new link.
//!
//! ```text
//! sender                                receiver
//!    |== tells, up to the granted total ==>|  delivered or rejected: freed immediately
//!    |                                     |  mailbox full: freed when the tell is accepted
//!    |<-- Credit(freed + window) ----------|  when half a window has been freed
//!    |    held tells follow                |
//!  ~~~ the link breaks, and a new link is activated ~~~
//!    |<-- Activate, Standing(received) ----|
//! ```

use crate::association::control::{Amount, Grant, Standing};
use crate::hash::fnv1a_32;
use crate::wire::{DICTIONARY_ENTRIES, TextId, TextRef};

/// The number of a flow control account, which represents a target on a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct AccountId(u16);

/// The flow control windows of all targets on a peer.
#[derive(Debug, Default)]
pub(crate) struct SendWindow {
    accounts: Vec<SendAccount>,
}

#[derive(Debug, Clone, Copy)]
struct SendAccount {
    offered: Amount,
    granted: Amount,
    /// The part of `offered` that the receiver cannot have counted before the current link.
    on_link: Amount,
    /// Whether the receiver has yet to report its totals on the current link.
    awaits_totals: bool,
    /// Whether the account has held tells or stalled targets, so that a new tell may have to queue.
    is_held: bool,
}

impl AccountId {
    /// Returns the account of a target.
    #[inline]
    pub(crate) fn of(target: TextRef<'_>) -> Self {
        match target {
            TextRef::Id(id) => Self(id.get() - 1),
            TextRef::Literal(text) => Self(DICTIONARY_ENTRIES + hash(text)),
        }
    }

    /// Validates an account number received from a peer. Returns `None` if the number is out of
    /// range.
    #[inline]
    pub(crate) fn new(number: u16) -> Option<Self> {
        (usize::from(number) < MAX_ACCOUNTS).then_some(Self(number))
    }

    /// Returns the dictionary id of the account's target, or `None` for an account of literals.
    #[inline]
    pub(crate) fn text_id(self) -> Option<TextId> {
        TextId::new(self.0 + 1)
    }

    /// Returns whether several targets may share the account.
    #[inline]
    pub(crate) fn is_shared(self) -> bool {
        self.0 >= DICTIONARY_ENTRIES
    }

    pub(crate) fn get(self) -> u16 {
        self.0
    }

    /// Returns the account number as a zero-based table index.
    #[inline]
    pub(crate) fn index(self) -> usize {
        usize::from(self.0)
    }
}

impl SendWindow {
    /// Spends credit for a new tell. Returns `false` if the tell must be held.
    #[inline]
    pub(crate) fn spend(&mut self, id: AccountId, bytes: u64) -> bool {
        let account = self.account(id);
        if account.is_held || !account.offered.is_below(account.granted) {
            return false;
        }
        account.offer(Amount::one(bytes));
        true
    }

    /// Returns whether the account has credit, regardless of held tells.
    pub(crate) fn has_credit(&mut self, id: AccountId) -> bool {
        let account = self.account(id);
        account.offered.is_below(account.granted)
    }

    /// Spends credit for a tell that overtakes no held tell. Returns `false` without credit.
    pub(crate) fn spend_for_held(&mut self, id: AccountId, bytes: u64) -> bool {
        let account = self.account(id);
        let has_credit = account.offered.is_below(account.granted);
        if has_credit {
            account.offer(Amount::one(bytes));
        }
        has_credit
    }

    /// Refunds the credit of a tell that was never written.
    pub(crate) fn refund(&mut self, id: AccountId, bytes: u64) {
        let account = self.account(id);
        let amount = Amount::one(bytes);
        account.offered = account.offered.minus(amount);
        account.on_link = account.on_link.minus(amount);
    }

    /// Records whether the account has held tells or stalled targets.
    pub(crate) fn set_held(&mut self, id: AccountId, is_held: bool) {
        self.account(id).is_held = is_held;
    }

    /// Applies a grant.
    pub(crate) fn grant(&mut self, id: AccountId, granted: Amount) {
        let account = self.account(id);
        account.granted = account.granted.max(granted);
    }

    /// Resets all accounts for the first link to an incarnation. `queued` yields the tells in the
    /// lanes.
    pub(crate) fn reset(&mut self, queued: impl Iterator<Item = (AccountId, u64)>) {
        self.begin_link(queued);
        for account in &mut self.accounts {
            (account.offered, account.granted) = (account.on_link, INITIAL_CREDIT);
            account.awaits_totals = false;
        }
    }

    /// Prepares the accounts for a new link to the same incarnation. `queued` yields the tells in
    /// the lanes.
    ///
    /// `reconcile` later restores the credit of tells that were lost on earlier links.
    pub(crate) fn begin_link(&mut self, queued: impl Iterator<Item = (AccountId, u64)>) {
        for account in &mut self.accounts {
            (account.on_link, account.awaits_totals) = (Amount::default(), true);
        }
        for (id, bytes) in queued {
            let account = self.account(id);
            account.on_link = account.on_link.plus(Amount::one(bytes));
        }
    }

    /// Corrects an account using the totals that the receiver reported.
    pub(crate) fn reconcile(&mut self, totals: &Standing) {
        let Grant { account, granted } = totals.grant;
        let Some(id) = AccountId::new(account) else { return };
        self.grant(id, granted);
        let account = self.account(id);
        if std::mem::take(&mut account.awaits_totals) {
            account.offered = totals.received.plus(account.on_link);
        }
    }

    /// Corrects the accounts that the receiver did not report, which means that none of their tells
    /// arrived.
    pub(crate) fn reconcile_unreported(&mut self) {
        for account in &mut self.accounts {
            if std::mem::take(&mut account.awaits_totals) {
                account.offered = account.on_link;
            }
        }
    }

    #[inline]
    fn account(&mut self, id: AccountId) -> &mut SendAccount {
        if self.accounts.len() <= id.index() {
            self.accounts.resize(id.index() + 1, SendAccount::NEW);
        }
        // The resize above guarantees that the index is in bounds.
        &mut self.accounts[id.index()]
    }
}

impl SendAccount {
    const NEW: Self = Self {
        offered: Amount { messages: 0, bytes: 0 },
        granted: INITIAL_CREDIT,
        on_link: Amount { messages: 0, bytes: 0 },
        awaits_totals: false,
        is_held: false,
    };

    fn offer(&mut self, amount: Amount) {
        self.offered = self.offered.plus(amount);
        self.on_link = self.on_link.plus(amount);
    }
}

/// Hashes a literal target to a shared account. Both ends compute the same result.
fn hash(text: &str) -> u16 {
    u16::try_from((fnv1a_32(text.bytes()) >> 16) % u32::from(LITERAL_ACCOUNTS)).unwrap_or(0)
}

/// The implicit initial grant of every account. This value is part of the protocol.
pub(crate) const INITIAL_CREDIT: Amount = Amount { messages: 256, bytes: 64 * 1024 };
/// The number of accounts that literal targets share.
const LITERAL_ACCOUNTS: u16 = 1024;
/// The number of accounts in each direction between two nodes.
pub(crate) const MAX_ACCOUNTS: usize = DICTIONARY_ENTRIES as usize + LITERAL_ACCOUNTS as usize;

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u16) -> AccountId {
        AccountId::new(number).unwrap()
    }

    fn spend_all(credit: &mut SendWindow, id: AccountId, bytes: u64) -> u64 {
        (0..).take_while(|_| credit.spend(id, bytes)).count() as u64
    }

    fn totals(account: u16, received: u64, granted: u64) -> Standing {
        let amount = |messages| Amount { messages, bytes: messages * 1000 };
        Standing { received: amount(received), grant: Grant { account, granted: amount(granted) } }
    }

    #[test]
    fn initial_window_limits_messages_and_bytes() {
        let mut credit = SendWindow::default();
        assert_eq!(spend_all(&mut credit, id(0), 10), 256);
        assert_eq!(spend_all(&mut credit, id(1), 32 * 1024), 2);
        assert_eq!(
            spend_all(&mut credit, id(2047), 1 << 30),
            1,
            "a single message may exceed the byte credit"
        );
    }

    #[test]
    fn duplicate_or_late_grant_has_no_effect() {
        let mut credit = SendWindow::default();
        spend_all(&mut credit, id(3), 0);
        let granted = Amount { messages: 300, bytes: 70_000 };
        credit.grant(id(3), granted);
        credit.grant(id(3), Amount { messages: 280, bytes: 66_000 });
        assert_eq!(spend_all(&mut credit, id(3), 0), 44);
        credit.grant(id(3), granted);
        assert!(!credit.spend(id(3), 0));
    }

    #[test]
    fn new_tells_do_not_overtake_held_tells() {
        let mut credit = SendWindow::default();
        credit.set_held(id(0), true);
        assert!(!credit.spend(id(0), 1));
        assert!(credit.spend_for_held(id(0), 1));
        assert!(credit.spend(id(1), 1), "other targets are unaffected");
    }

    #[test]
    fn new_link_restores_credit_of_lost_tells() {
        let mut credit = SendWindow::default();
        assert_eq!(spend_all(&mut credit, id(0), 1), 256);
        assert_eq!(spend_all(&mut credit, id(1), 1), 256);
        // Account 0 has 6 tells in the lanes, and 200 of its 250 written tells have arrived.
        credit.begin_link((0..6).map(|_| (id(0), 1)));
        assert!(!credit.spend(id(0), 1), "no credit until the receiver reports its totals");
        credit.reconcile(&totals(0, 200, 256));
        credit.reconcile_unreported();
        assert_eq!(spend_all(&mut credit, id(0), 1), 50);
        assert_eq!(spend_all(&mut credit, id(1), 1), 256, "none of this account's tells arrived");
    }

    #[test]
    fn credit_spent_before_receiver_totals_is_counted_once() {
        let mut credit = SendWindow::default();
        for _ in 0..100 {
            assert!(credit.spend(id(0), 1));
        }
        credit.begin_link(std::iter::empty());
        for _ in 0..10 {
            assert!(credit.spend(id(0), 1));
        }
        credit.reconcile(&totals(0, 90, 256));
        credit.reconcile(&totals(0, 256, 256));
        credit.reconcile_unreported();
        assert_eq!(spend_all(&mut credit, id(0), 1), 256 - 90 - 10);
    }

    #[test]
    fn new_incarnation_starts_with_initial_window() {
        let mut credit = SendWindow::default();
        credit.grant(id(0), Amount { messages: 10_000, bytes: 1 << 30 });
        for _ in 0..300 {
            assert!(credit.spend(id(0), 1));
        }
        credit.reset((0..6).map(|_| (id(0), 1)));
        assert_eq!(spend_all(&mut credit, id(0), 1), 250);
    }

    #[test]
    fn unwritten_tell_is_refunded() {
        let mut credit = SendWindow::default();
        assert_eq!(spend_all(&mut credit, id(0), 1), 256);
        credit.refund(id(0), 1);
        assert_eq!(spend_all(&mut credit, id(0), 1), 1);
    }

    #[test]
    fn literal_targets_hash_to_separate_account_range() {
        let accounts = (0..5000).map(|n| AccountId::of(TextRef::Literal(&format!("/user/a{n}"))));
        let mut accounts: Vec<_> = accounts.map(AccountId::index).collect();
        assert!(accounts.iter().all(|index| (1024..MAX_ACCOUNTS).contains(index)));
        accounts.sort_unstable();
        accounts.dedup();
        assert!(accounts.len() > 900, "{} of 1024 are in use", accounts.len());
    }

    #[test]
    fn out_of_range_account_number_is_rejected() {
        assert_eq!(AccountId::new(2047).map(AccountId::get), Some(2047));
        assert_eq!(AccountId::new(2048), None);
        let mut credit = SendWindow::default();
        credit.reconcile(&totals(u16::MAX, 1, 1));
        assert!(credit.accounts.is_empty());
    }
}
