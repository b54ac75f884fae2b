//! The background task that monitors links and cluster membership, from the first watch on.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

use super::Cause;
use super::service::WatchService;
use crate::address::Address;
use crate::event::NodeEvent;
use crate::membership::{ClusterEvent, MemberStatus};
use crate::node::cluster::{ClusterUpdate, ClusterUpdates};
use crate::node::{EventStream, Observed};
use crate::service::pause::PauseDetector;

/// The state of the monitor task. Dropping the value fails all awaited watches.
pub(super) struct Monitor(pub(super) Arc<WatchService>);

/// The set of nodes whose state may have changed.
enum Changed {
    Nothing,
    Node(Address),
    All,
}

impl Monitor {
    /// Monitors links and cluster membership until the node stops.
    pub(super) async fn run(&self, mut events: EventStream, mut updates: ClusterUpdates) {
        let mut tick = interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut has_cluster = true;
        let mut pauses = PauseDetector::start();
        loop {
            // The select is biased because node events report the loss of a node before cluster
            // updates do.
            let changed = tokio::select! { biased;
                event = events.next() => match event {
                    Some(Observed::Item(event)) => self.handle_node_event(event),
                    Some(_) => Changed::All,
                    None => return,
                },
                update = updates.next(), if has_cluster => match update {
                    Some(update) => self.handle_cluster_update(update),
                    None => {
                        has_cluster = false;
                        Changed::Nothing
                    }
                },
                _ = tick.tick() => Changed::All,
            };
            if pauses.check(PAUSE_TOLERANCE).is_some() {
                self.0.reset_timeouts();
            }
            let Some(core) = self.0.core.upgrade() else { return };
            match changed {
                Changed::Nothing => {}
                Changed::Node(node) => self.0.reconcile(&core, &node),
                Changed::All => self.0.reconcile_all(&core),
            }
        }
    }

    fn handle_node_event(&self, event: NodeEvent) -> Changed {
        match event {
            NodeEvent::AssociationUp { peer } | NodeEvent::RegistryDiffers { peer, .. } => {
                Changed::Node(peer.address().clone())
            }
            NodeEvent::AssociationDown { peer, .. } => Changed::Node(peer),
            NodeEvent::NewIncarnation { previous, .. } => {
                self.0.mark_gone(&previous, Cause::NodeRestarted);
                Changed::Node(previous.address().clone())
            }
            NodeEvent::Quarantined { peer } => {
                self.0.mark_gone(&peer, Cause::NodeDowned);
                Changed::Node(peer.address().clone())
            }
            _ => Changed::Nothing,
        }
    }

    fn handle_cluster_update(&self, update: ClusterUpdate) -> Changed {
        let (member, previous) = match update {
            ClusterUpdate::Event(ClusterEvent::Downed(member)) => (member, MemberStatus::Down),
            ClusterUpdate::Event(ClusterEvent::Removed { member, previous }) => (member, previous),
            _ => return Changed::Nothing,
        };
        let has_left = matches!(previous, MemberStatus::Leaving | MemberStatus::Exiting);
        let cause = if has_left { Cause::NodeLeft } else { Cause::NodeDowned };
        self.0.mark_gone(member.node(), cause);
        Changed::Node(member.node().address().clone())
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.0.stop();
    }
}

/// The period of the tick that times out unreachable nodes and finds closed mailboxes.
pub(super) const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// A longer gap between two iterations of the task is a process pause.
const PAUSE_TOLERANCE: Duration = Duration::from_secs(3);
