//! What nodes still have for an actor of this one.
//!
//! ```text
//! actor's node                                  other node
//!      │ ── Watch 7, where nobody is ───────────► │
//!      │ ◄── all that it holds back for the actor │
//!      │ ◄── Ended 7: there is no such actor ──── │  to the actor's path, so behind that
//! ```

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::Terminated;
use super::service::{OpenWatch, Watches};
use super::watching::Watcher;
use crate::node::RemoteRef;
use crate::node::core::Core;
use crate::node::peer::Peer;

/// All that some nodes had for an actor when they were asked for it.
pub(in crate::service) struct Rest(Vec<Part>);

/// What one of them had.
struct Part {
    from: Arc<Peer>,
    _watch: OpenWatch,
    last: oneshot::Receiver<Terminated>,
}

impl Rest {
    /// Asks those of some nodes that can be asked for what they have for the actor at a local path.
    pub(in crate::service) fn of(core: &Arc<Core>, nodes: Vec<Arc<Peer>>, actor: &str) -> Self {
        let ask = |from: Arc<Peer>| {
            let (end, last) = oneshot::channel();
            let watcher = Watcher::Place { path: actor.to_owned(), end };
            let nobody = RemoteRef::to_service(core, NOBODY, &from.address)?;
            let watch = Watches::of(core).ok()?.begin_open(&nobody, watcher, None).ok()?;
            Some(Part { from, _watch: watch, last })
        };
        Self(nodes.into_iter().filter(|it| is_up(it)).filter_map(ask).collect())
    }

    /// Returns the longest time that a message takes to one of those that are waited for, and back.
    pub(in crate::service) fn round_trip(&self) -> Duration {
        self.0.iter().filter_map(|part| part.from.view().round_trip).max().unwrap_or_default()
    }

    /// Returns whether all of it is here, or nobody can tell any more.
    pub(in crate::service) fn has_come(&mut self) -> bool {
        self.0.retain_mut(|it| is_up(&it.from) && it.last.try_recv() == Err(TryRecvError::Empty));
        self.0.is_empty()
    }
}

/// Returns whether a peer can send something; this node always can.
fn is_up(peer: &Peer) -> bool {
    peer.inputs.is_none() || peer.view().up_since.is_some()
}

/// A path at which no node has an actor.
const NOBODY: &str = "/system/watch/nobody";
