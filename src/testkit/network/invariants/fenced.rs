//! Quarantine invariant: [`Fenced`].

use std::collections::BTreeMap;

use super::{Invariant, Look};
use crate::address::UniqueAddress;
use crate::association::AssociationState;

/// Checks that a node receives no tell or reply from a quarantined incarnation, and that the
/// association does not come up again.
///
/// The guarantee is documented at [`Node::quarantine`](crate::Node::quarantine).
#[derive(Debug, Default)]
pub struct Fenced {
    /// The number of messages received at the time of the quarantine, keyed by the local
    /// incarnation and the quarantined incarnation.
    received: BTreeMap<(UniqueAddress, UniqueAddress), u64>,
}

impl Invariant for Fenced {
    fn name(&self) -> &str {
        "nothing comes from the quarantined"
    }

    fn check(&mut self, look: &Look<'_>) -> Result<(), String> {
        for (number, node) in look.touched() {
            for seen in node.associations() {
                let Some(peer) = seen.peer else { continue };
                let key = (node.unique_address(), peer.clone());
                let is_fenced = seen.state == AssociationState::Quarantined;
                let before = self.received.get(&key).copied();
                match before {
                    Some(_) if seen.state == AssociationState::Up => {
                        return Err(format!("node {number} talks to {peer} again"));
                    }
                    Some(before) if seen.received > before => {
                        let more = seen.received - before;
                        return Err(format!("node {number} has received {more} from {peer}"));
                    }
                    // The counter is reset shortly before the peer's next incarnation becomes
                    // visible.
                    Some(before) if seen.received < before => {
                        self.received.insert(key, seen.received);
                    }
                    None if is_fenced => drop(self.received.insert(key, seen.received)),
                    Some(_) | None => {}
                }
            }
        }
        Ok(())
    }
}
