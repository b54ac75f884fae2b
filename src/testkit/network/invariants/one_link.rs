//! Single-link invariant: [`OneLink`].

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Invariant, Look};

/// Checks that a node has at most one link to each peer.
///
/// When both nodes dial simultaneously, two links may exist until the handshake completes. The
/// association then chooses a single link for all tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OneLink {
    /// The maximum time for which two links may coexist. The default is 5 s, enough for a handshake
    /// and a graceful close with [`Settings::local`](crate::Settings::local).
    pub patience: Duration,
}

impl Default for OneLink {
    fn default() -> Self {
        Self { patience: Duration::from_secs(5) }
    }
}

impl Invariant for OneLink {
    fn name(&self) -> &str {
        "one link to each peer"
    }

    fn check(&mut self, view: &Look<'_>) -> Result<(), String> {
        let mut held = BTreeMap::new();
        for link in view.links().iter().filter(|link| link.age > self.patience) {
            if let Some(other) = held.insert((link.node, link.peer), link) {
                let node = link.node;
                let peer = link.peer;
                return Err(format!(
                    "node {node} has two links to node {peer}: #{} and #{}",
                    other.link, link.link
                ));
            }
        }
        Ok(())
    }
}
