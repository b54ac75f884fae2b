//! Delivery of [`Terminated`] to a local actor.
//!
//! A notice goes straight into the watcher's mailbox or backlog, on the task that has learned of
//! the termination. Later messages of the same connection therefore cannot overtake the notice. A
//! notice is never encoded, because the wire form has no incarnation.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Terminated;
use crate::codec::CodecEntry;
use crate::event::Reason;
use crate::node::core::Core;
use crate::node::mailbox::backlog::{
    Backlog, BacklogEntry, DrainTask, PendingMessage, abandon, drain,
};
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::rejected::{Rejected, TellOrigin, TellSource};
use crate::node::mailbox::route::{Leftover, LocalRoute};
use crate::node::mailbox::{Delivery, Envelope};
use crate::node::observers::Counters;

/// A local actor that accepts [`Terminated`].
pub(super) struct Recipient {
    route: LocalRoute<Terminated>,
    codec: &'static CodecEntry,
    registered: Arc<RegistrationState>,
}

/// The route of a notice, through which its outcome is reported.
pub(super) struct Receipt(Arc<TellSource>);

impl Recipient {
    /// Returns `None` if the actor has released its path, or does not accept `Terminated`.
    pub(super) fn find(core: &Core, path: &str, registration: u64) -> Option<Self> {
        let registered = core.directory.registered(path).filter(|it| it.number == registration)?;
        let route = core.directory.find_in_acceptors(&registered, LocalRoute::<Terminated>::of)?;
        Some(Self { route, codec: core.registry.find(TERMINATED_WIRE_NAME)?, registered })
    }

    /// Converts a notice for the actor's mailbox. The caller must not hold a lock.
    pub(super) fn prepare(
        self,
        core: &Core,
        terminated: Terminated,
    ) -> (Receipt, Result<Box<dyn PendingMessage>, Rejected>) {
        let Self { route, codec, registered } = self;
        let origin = TellOrigin::new(&core.observers, core.peers.local());
        let ended = terminated.incarnation;
        let source = Arc::new(TellSource { codec, registered, origin, original: None, ended });
        let envelope = Envelope {
            sender: Some(Arc::new(terminated.path.clone())),
            source: Some(Arc::clone(&source)),
            ..Envelope::default()
        };
        (Receipt(source), route.prepare(Delivery::new(terminated, envelope), codec))
    }
}

impl Receipt {
    /// Counts the notice as a tell, and handles the outcome of offering it to the mailbox.
    pub(super) fn settle(self, core: &Core, outcome: Result<(), Leftover>) {
        let counters = &core.observers.counters;
        Counters::add(&counters.notices, 1);
        match outcome {
            Ok(()) => Counters::add(&counters.delivered, 1),
            Err(Leftover::Rejected(rejected)) => self.reject(rejected),
            Err(Leftover::Backlogged(pending)) => self.hold_back(core, pending),
        }
    }

    /// Appends the notice to the backlog. No limit applies, because each notice replaces a watch
    /// that the actor itself has started.
    fn hold_back(self, core: &Core, pending: Box<dyn PendingMessage>) {
        let registered = &self.0.registered;
        let Some(backlog) = registered.backlog() else {
            return self.reject(pending.reject(Reason::MailboxFull));
        };
        let peer = Arc::clone(core.peers.local());
        let ticket = peer.recv_window().enter_backlog_without_credit();
        core.observers.counters.held_bytes.fetch_add(ticket.cost(), Ordering::Relaxed);
        match backlog.push(BacklogEntry { pending, peer, ticket }) {
            Ok(DrainTask::Running) => {}
            Ok(DrainTask::NeedsSpawn) => {
                core.tasks.spawn(drain(Arc::clone(&core.observers), Arc::clone(registered)));
            }
            Err(entry) => abandon(&core.observers, registered, [entry].into()),
        }
    }

    fn reject(&self, rejected: Rejected) {
        self.0.reject(rejected.error, rejected.envelope);
    }
}

/// Delivers `Terminated` to a local watcher behind its queued messages, if the watcher is still
/// registered.
pub(in crate::service) fn deliver_terminated(
    core: &Core,
    path: &str,
    registration: u64,
    terminated: Terminated,
) {
    let Some(recipient) = Recipient::find(core, path, registration) else { return };
    let (receipt, prepared) = recipient.prepare(core, terminated);
    let must_wait = receipt.0.registered.backlog().is_some_and(Backlog::is_waiting);
    let outcome = match prepared {
        Ok(pending) if must_wait => Err(Leftover::Backlogged(pending)),
        Ok(pending) => pending.offer(),
        Err(rejected) => Err(Leftover::Rejected(rejected)),
    };
    receipt.settle(core, outcome);
}

/// The wire name of [`Terminated`].
pub(super) const TERMINATED_WIRE_NAME: &str = "bincode:tellwire.v1.Terminated";
