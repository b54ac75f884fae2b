//! The handle of a kind that was started on this node.

use std::sync::Arc;
use std::time::Duration;

use crate::node::clock::now;
use crate::service::entity::host::handoff;
use crate::service::entity::host::kind::Kind;
use crate::service::entity::host::service::KindRegistry;
use crate::service::entity::runtime::EntityRuntime;
use crate::service::journal::Store;
use crate::service::singleton::Singleton;

/// A handle to an entity kind (a set of sharded actors) that was started on this node.
///
/// [`EntitiesBuilder::start`] returns the handle, which reports the local entities and shards and
/// can stop hosting the kind. To send to an entity, use [`Node::entity`]. The handle is cheap to
/// clone, and dropping it does not stop the entities.
///
/// # Examples
///
/// ```standalone_crate
/// # use std::time::Duration;
/// # use tellwire::{Node, node::Context};
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").single_node().start().await?;
/// let add = async |total: &mut u64, cents: u64, cx: &mut Context| {
///     *total += cents;
///     cx.reply(total)
/// };
/// let carts = node.entities_with("cart", 0_u64, add).in_memory().start()?;
/// let _: u64 = node.entity("cart", "ada").ask(&250_u64, Duration::from_secs(5)).await?;
/// assert_eq!(carts.local_count(), 1);
///
/// carts.stop(Duration::from_secs(1)).await;
/// # Ok(()) }
/// ```
///
/// # Failure behavior
///
/// When this node leaves its cluster or [`stop`](Self::stop) is called, the local shards are handed
/// off to other hosts. The states of entities created with [`Node::entities_with`] move with their
/// shards. A state that is not persistent is lost if this node crashes or is downed, if no other
/// host exists, or if the handoff does not finish in time.
///
/// An in-memory state is also lost in these cases:
///
/// - A turn of the entity is still running shortly before the time for the handoff ends, and is
///   cancelled. The entity's queue and all other entities still move.
/// - The state exceeds 8 MiB (half of `inbound.max_message`). Its shard stays, the old owner
///   reports `message.internal_too_large`, and the state is lost when the node stops.
/// - The new owner cannot decode the state. The transfer normally fails, and the shard stays. In a
///   stopping host's last attempt, only that state is lost, and the new owner reports
///   `entity.state_failed`.
/// - The leaving node is downed, or is the only node that cannot reach the oldest host. As when the
///   handoff does not finish in time, the log gives the number of lost states, and
///   `ShutdownReport::is_clean` returns `false`.
/// - The node expects to lose a partition, and stops its entities. If the node remains a member
///   after all, the entities start again.
///
/// [`Node::entities_with`]: crate::Node::entities_with
/// [`Node::entity`]: crate::Node::entity
/// [`EntitiesBuilder::start`]: crate::entity::EntitiesBuilder::start
#[derive(Clone)]
pub struct Entities {
    pub(super) node: crate::node::WeakNode,
    pub(super) kind: Arc<Kind>,
    /// `None` if the placement restrictions exclude this node.
    pub(super) runtime: Option<Arc<EntityRuntime>>,
    pub(super) coordinator: Singleton,
    /// The store that the builder was given, even if this node is not a host.
    pub(super) store: Option<Store>,
}

impl Entities {
    /// Returns the number of entities currently in memory on this node.
    #[must_use]
    pub fn local_count(&self) -> usize {
        self.runtime.as_ref().map_or(0, |runtime| runtime.entity_count())
    }

    /// Returns the shards that this node owns, each with its epoch.
    #[must_use]
    pub fn shards(&self) -> Vec<(u16, u64)> {
        self.kind.shards()
    }

    /// Stops hosting the kind on this node, and waits up to `wait` while the local shards are
    /// handed off to other hosts.
    ///
    /// Entities that remain after the timeout are stopped. The number of lost states is logged, and
    /// the report of a later shutdown is marked as incomplete.
    ///
    /// # Cancel safety
    ///
    /// This method is not cancel safe. If the future is dropped after its first poll, the handoff
    /// continues, but the kind may stay registered on this node, which prevents starting it again.
    pub async fn stop(self, wait: Duration) {
        let Some(node) = self.node.upgrade() else { return };
        let core = node.core();
        if self.runtime.is_some() {
            self.kind.leave(core);
            let kinds: Option<Arc<KindRegistry>> = core.slots.get();
            let discovery_deadline =
                kinds.map_or_else(now, |kinds| kinds.discovery_deadline(core, wait));
            let started_at = now();
            let remaining = || wait.saturating_sub(now() - started_at);
            let kinds = std::slice::from_ref(&self.kind);
            let is_in_time =
                handoff::wait_for_handoffs(core, kinds, discovery_deadline, wait).await;
            // Without another host, the entities drain their queues on this node.
            if self.kind.close(core) {
                drop(tokio::time::timeout(remaining(), self.kind.drain()).await);
            }
            drop(tokio::time::timeout(remaining(), self.kind.wait_for_late_messages(core)).await);
            self.kind.report_remaining_states(core, is_in_time);
            core.unregister(&self.kind.router.path);
            self.kind.stop_hosting(core);
        }
        self.coordinator.stop();
        self.coordinator.wait_until_stopped().await;
    }
}

debug_by!(Entities, |entities| entities.kind.name);
