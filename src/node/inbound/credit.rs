//! Flow control accounting for one link: tracks how much of the peer's credit is used by tells
//! during dispatch.
//!
//! Tells are counted without a lock, and are settled with the peer's accounts whenever the batches
//! are delivered. Only at that point is it known which messages are finished and which are waiting
//! in a backlog.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::association::control::Amount;
use crate::event::Reason;
use crate::node::core::Core;
use crate::node::mailbox::backlog::{BacklogEntry, DrainTask, PendingMessage, drain};
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::rejected::Rejected;
use crate::node::outbox::send_window::AccountId;
use crate::node::peer::Peer;

/// The unsettled tells of one link, by account.
pub(crate) struct CreditTracker {
    peer: Arc<Peer>,
    /// The messages and bytes since the last settlement, indexed by account. Excludes messages that
    /// are waiting in a backlog.
    unsettled: Vec<Amount>,
    /// The accounts with an unsettled amount.
    touched: Vec<AccountId>,
    /// Whether the peer has spent credit on the tells, so that they may wait in a backlog.
    has_credit: bool,
}

impl CreditTracker {
    pub(crate) fn new(peer: Arc<Peer>) -> Self {
        Self { peer, unsettled: Vec::new(), touched: Vec::new(), has_credit: true }
    }

    pub(crate) fn without_credit(peer: Arc<Peer>) -> Self {
        Self { has_credit: false, ..Self::new(peer) }
    }

    /// Charges tells to an account.
    pub(crate) fn charge(&mut self, id: AccountId, tells: Amount) {
        if self.unsettled.len() <= id.index() {
            self.unsettled.resize(id.index() + 1, Amount::default());
        }
        let Some(unsettled) = self.unsettled.get_mut(id.index()) else { return };
        if unsettled.messages == 0 {
            self.touched.push(id);
        }
        *unsettled = unsettled.plus(tells);
    }

    /// Puts a message into the backlog of its registration. `path` is the target as the peer has
    /// named it, which a sink may have changed.
    ///
    /// Rejects the message if the peer has exceeded its credit, the node has [no
    /// capacity](Core::may_hold_more), or the registration has ended.
    pub(crate) fn push_to_backlog(
        &mut self,
        core: &Arc<Core>,
        id: AccountId,
        path: &str,
        registered: &Arc<RegistrationState>,
        pending: Box<dyn PendingMessage>,
    ) -> Result<(), Rejected> {
        let bytes = pending.bytes();
        let ticket = (self.has_credit && core.may_hold_more(&self.peer))
            .then(|| self.peer.recv_window().enter_backlog(id, path, bytes))
            .flatten();
        let (Some(backlog), Some(ticket)) = (registered.backlog(), ticket) else {
            return Err(pending.reject(Reason::MailboxFull));
        };
        let peer = Arc::clone(&self.peer);
        let held = &core.observers.counters.held_bytes;
        held.fetch_add(ticket.cost(), Ordering::Relaxed);
        match backlog.push(BacklogEntry { pending, peer, ticket }) {
            Ok(DrainTask::Running) => {}
            Ok(DrainTask::NeedsSpawn) => {
                core.tasks.spawn(drain(Arc::clone(&core.observers), Arc::clone(registered)))
            }
            Err(BacklogEntry { pending, ticket, .. }) => {
                held.fetch_sub(ticket.cost(), Ordering::Relaxed);
                self.peer.recv_window().cancel_backlog(&ticket);
                return Err(pending.reject(Reason::MailboxGone));
            }
        }
        if let Some(unsettled) = self.unsettled.get_mut(id.index()) {
            *unsettled = unsettled.minus(Amount::one(bytes));
        }
        Ok(())
    }

    /// Returns whether all counted tells have been settled.
    #[inline]
    pub(crate) fn is_settled(&self) -> bool {
        self.touched.is_empty()
    }

    /// Returns the credit for the counted tells to the peer. `registered` maps an account to its
    /// registration.
    pub(crate) fn settle<'a>(
        &mut self,
        registered: impl Fn(AccountId) -> Option<&'a Arc<RegistrationState>>,
    ) {
        if self.is_settled() {
            return;
        }
        let mut receiving = self.peer.recv_window();
        for id in self.touched.drain(..) {
            let Some(unsettled) = self.unsettled.get_mut(id.index()) else { continue };
            let backlog = registered(id).and_then(|registered| registered.backlog());
            let budget = backlog.map(|backlog| backlog.budget());
            receiving.free(id, std::mem::take(unsettled), budget);
        }
    }
}
