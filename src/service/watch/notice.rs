//! Delivery of [`Terminated`] to a local actor.
//!
//! A notice goes straight into the watcher's mailbox or backlog, on the task that has learned of
//! the termination. Later messages of the same connection therefore cannot overtake the notice. A
//! full mailbox accepts a notice too. A notice is never encoded, because the wire form has no
//! incarnation.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::Terminated;
use crate::node::core::Core;
use crate::node::mailbox::backlog::{
    Backlog, BacklogEntry, DrainTask, PendingMessage, abandon, drain,
};
use crate::node::mailbox::directory::RegistrationState;
use crate::node::mailbox::rejected::{Ending, TellOrigin, TellSource};
use crate::node::mailbox::route::{Leftover, LocalRoute};
use crate::node::mailbox::{Delivery, Envelope};
use crate::node::observers::Counters;

/// A notice on its way to an actor or an entity.
pub(in crate::service) struct Notice {
    pub(in crate::service) terminated: Terminated,
    /// The value of [`Ending::accept`].
    pub(super) accept: Box<dyn Fn() -> bool + Send + Sync>,
}

/// The position of a notice relative to the watcher's backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    /// The report of the termination has already waited in the backlog.
    Front,
    Back,
}

/// A local actor that accepts [`Terminated`].
pub(super) struct Recipient {
    route: LocalRoute<Terminated>,
    registered: Arc<RegistrationState>,
}

impl Notice {
    /// Returns the notice as a message to the actor or the entities of `registered`.
    pub(in crate::service) fn into_delivery(
        self,
        core: &Core,
        registered: Arc<RegistrationState>,
    ) -> Option<Delivery<Terminated>> {
        let Self { terminated, accept } = self;
        let source = TellSource {
            codec: core.registry.find(TERMINATED_WIRE_NAME)?,
            registered,
            origin: TellOrigin::new(&core.observers, core.peers.local()),
            original: None,
            ended: Some(Box::new(Ending { incarnation: terminated.incarnation, accept })),
        };
        let envelope = Envelope {
            sender: Some(Arc::new(terminated.path.clone())),
            source: Some(Arc::new(source)),
            ..Envelope::default()
        };
        Some(Delivery::new(terminated, envelope))
    }
}

impl Recipient {
    /// Returns `None` if the actor has released its path, or does not accept `Terminated`.
    pub(super) fn find(core: &Core, path: &str, registration: u64) -> Option<Self> {
        let registered = core.directory.registered(path).filter(|it| it.number == registration)?;
        let route = core.directory.find_in_acceptors(&registered, LocalRoute::<Terminated>::of)?;
        Some(Self { route, registered })
    }

    /// Queues a notice, which counts as a tell, and returns whether the notice was queued. The
    /// caller must not hold a lock.
    pub(super) fn deliver(self, core: &Core, notice: Notice, position: Position) -> bool {
        let Self { route, registered } = self;
        let Some(delivery) = notice.into_delivery(core, Arc::clone(&registered)) else {
            return false;
        };
        let Some(source) = delivery.envelope.source.clone() else { return false };
        let must_wait =
            position == Position::Back && registered.backlog().is_some_and(Backlog::is_waiting);
        let outcome = match route.prepare(delivery, source.codec) {
            Ok(pending) if must_wait => Err(Leftover::Backlogged(pending)),
            Ok(pending) => pending.offer(),
            Err(rejected) => Err(Leftover::Rejected(rejected)),
        };
        let counters = &core.observers.counters;
        Counters::add(&counters.notices, 1);
        match outcome {
            Ok(()) => Counters::add(&counters.delivered, 1),
            Err(Leftover::Backlogged(pending)) => hold_back(core, &registered, pending),
            Err(Leftover::Rejected(rejected)) => {
                source.reject(rejected.error, rejected.envelope);
                return false;
            }
        }
        true
    }
}

/// Appends a notice to a backlog in which messages are waiting. No limit applies, because each
/// notice belongs to a watch that the actor itself has started.
fn hold_back(core: &Core, registered: &Arc<RegistrationState>, pending: Box<dyn PendingMessage>) {
    let peer = Arc::clone(core.peers.local());
    let ticket = peer.recv_window().enter_backlog_without_credit();
    core.observers.counters.held_bytes.fetch_add(ticket.cost(), Ordering::Relaxed);
    let entry = BacklogEntry { pending, peer, ticket };
    let pushed = match registered.backlog() {
        Some(backlog) => backlog.push(entry),
        None => Err(entry),
    };
    match pushed {
        Ok(DrainTask::Running) => {}
        Ok(DrainTask::NeedsSpawn) => {
            core.tasks.spawn(drain(Arc::clone(&core.observers), Arc::clone(registered)));
        }
        Err(entry) => abandon(&core.observers, registered, [entry].into()),
    }
}

/// The wire name of [`Terminated`].
pub(super) const TERMINATED_WIRE_NAME: &str = "bincode:tellwire.v1.Terminated";
