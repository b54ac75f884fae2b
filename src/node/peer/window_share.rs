//! Flow control: divides the receive window of a target actor among its senders.
//!
//! The window limits how much the senders may have in flight. All credit beyond a sender's initial
//! window comes from one window per target. A sole sender gets the whole window. With several
//! senders, each sender gets an equal share, but at most half of what the other senders have left
//! over. Credit cannot be revoked, so a sender that goes idle keeps its grant; the limit of one
//! half ensures that some credit remains for later senders.
//!
//! The extra credit that is granted while the actor keeps up is not counted here (see
//! `recv_window.rs`).

use std::sync::Arc;

use parking_lot::Mutex;

use crate::association::control::Amount;

/// The receive window that all senders to one target share.
#[derive(Debug)]
pub(crate) struct TargetWindow {
    total: Amount,
    shared: Mutex<Shares>,
}

#[derive(Debug, Default)]
struct Shares {
    senders: u64,
    outstanding: Amount,
}

/// One sender's share of a target's window. Dropping the value releases the share.
#[derive(Debug)]
pub(crate) struct WindowShare {
    window: Arc<TargetWindow>,
    outstanding: Amount,
}

impl TargetWindow {
    pub(crate) fn new(total: Amount) -> Arc<Self> {
        Arc::new(Self { total, shared: Mutex::default() })
    }
}

impl WindowShare {
    /// Adds a sender that already has `outstanding` in flight.
    pub(crate) fn new(window: &Arc<TargetWindow>, outstanding: Amount) -> Self {
        let mut shared = window.shared.lock();
        shared.senders += 1;
        shared.outstanding = shared.outstanding.plus(outstanding);
        drop(shared);
        Self { window: Arc::clone(window), outstanding }
    }

    /// Returns `true` if this share belongs to `window`.
    pub(crate) fn belongs_to(&self, window: &Arc<TargetWindow>) -> bool {
        Arc::ptr_eq(&self.window, window)
    }

    /// Returns how much the sender may have in flight.
    pub(crate) fn size(&self) -> Amount {
        let shared = self.window.shared.lock();
        let remaining = self.window.total.minus(shared.outstanding.minus(self.outstanding));
        let divisor = if shared.senders > 1 { 2 } else { 1 };
        self.window.total.over(shared.senders).min(remaining.over(divisor))
    }

    /// Returns how many senders share the window, at least 1.
    pub(crate) fn senders(&self) -> u64 {
        self.window.shared.lock().senders.max(1)
    }

    /// Records how much the sender may have in flight with the credit granted so far.
    pub(crate) fn set(&mut self, outstanding: Amount) {
        let mut shared = self.window.shared.lock();
        shared.outstanding = shared.outstanding.minus(self.outstanding).plus(outstanding);
        drop(shared);
        self.outstanding = outstanding;
    }
}

impl Drop for WindowShare {
    fn drop(&mut self) {
        let mut shared = self.window.shared.lock();
        shared.senders = shared.senders.saturating_sub(1);
        shared.outstanding = shared.outstanding.minus(self.outstanding);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn amount(messages: u64) -> Amount {
        Amount { messages, bytes: messages * 10 }
    }

    #[test]
    fn idle_senders_leave_credit_for_later_senders() {
        let window = TargetWindow::new(amount(1024));
        let mut shares = Vec::new();
        let first = WindowShare::new(&window, Amount::default());
        assert_eq!(first.size(), amount(1024));
        for expected in [512, 256, 128, 64] {
            let mut share = WindowShare::new(&window, Amount::default());
            assert_eq!(share.size(), amount(expected));
            share.set(share.size());
            shares.push(share);
        }
        assert_eq!(window.shared.lock().outstanding, amount(960));
    }

    #[test]
    fn dropped_share_releases_all_its_credit() {
        let window = TargetWindow::new(amount(1024));
        let mut greedy = WindowShare::new(&window, amount(700));
        greedy.set(amount(900));
        let other = WindowShare::new(&window, Amount::default());
        assert_eq!(other.size(), amount(62));
        drop(greedy);
        assert_eq!(other.size(), amount(1024));
        drop(other);
        assert_eq!(window.shared.lock().outstanding, Amount::default());
        assert_eq!(window.shared.lock().senders, 0);
    }
}
