//! Flush barrier: detects when the messages that other nodes have queued for a local actor have all
//! arrived.
//!
//! The barrier watches a nonexistent actor on each node, on behalf of the local actor. The `Ended`
//! reply is sent to the local actor's path, and therefore arrives after all messages already queued
//! for that path.
//!
//! ```text
//! actor's node                         other node
//!      │ ── Watch 7, an unused path ───────► │
//!      │ ◄─ messages queued for the actor ── │
//!      │ ◄─ Ended 7, cause Unknown ───────── │  to the actor's path, so after those messages
//! ```

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::Terminated;
use super::outgoing::Watcher;
use super::service::{WatchGuard, WatchService};
use crate::node::RemoteRef;
use crate::node::core::Core;
use crate::node::peer::Peer;

/// A barrier that completes when a set of nodes have delivered all messages that were queued for an
/// actor when the request arrived.
pub(in crate::service) struct FlushBarrier(Vec<NodeBarrier>);

/// The pending barrier of a single node.
struct NodeBarrier {
    peer: Arc<Peer>,
    _watch: WatchGuard,
    receiver: oneshot::Receiver<Terminated>,
}

impl FlushBarrier {
    /// Starts a barrier for the local path `actor`. Nodes that have no link or cannot be watched
    /// are skipped.
    pub(in crate::service) fn start(core: &Arc<Core>, nodes: Vec<Arc<Peer>>, actor: &str) -> Self {
        let request = |peer: Arc<Peer>| {
            let (sender, receiver) = oneshot::channel();
            let watcher = Watcher::TaskAtPath { path: actor.to_owned(), sender };
            let target = RemoteRef::to_service(core, UNUSED_PATH, &peer.address)?;
            let watch =
                WatchService::of(core).ok()?.open_guarded(&target, None, watcher, None).ok()?;
            Some(NodeBarrier { peer, _watch: watch, receiver })
        };
        Self(nodes.into_iter().filter(|peer| peer.is_linked()).filter_map(request).collect())
    }

    /// Returns the longest round-trip time among the nodes that are still pending.
    pub(in crate::service) fn round_trip(&self) -> Duration {
        self.0.iter().filter_map(|node| node.peer.view().link.round_trip).max().unwrap_or_default()
    }

    /// Returns whether the barrier is complete: every node has replied, or can no longer reply.
    pub(in crate::service) fn is_complete(&mut self) -> bool {
        self.0.retain_mut(|node| {
            node.peer.is_linked() && node.receiver.try_recv() == Err(TryRecvError::Empty)
        });
        self.0.is_empty()
    }
}

/// A path at which no node has an actor.
const UNUSED_PATH: &str = "/system/watch/nobody";
