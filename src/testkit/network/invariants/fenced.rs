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
        "no message is received from a quarantined peer"
    }

    fn check(&mut self, view: &Look<'_>) -> Result<(), String> {
        for (number, node) in view.touched() {
            for association in node.associations() {
                let Some(peer) = association.peer else { continue };
                let key = (node.unique_address(), peer.clone());
                let is_fenced = association.state == AssociationState::Quarantined;
                let before = self.received.get(&key).copied();
                match before {
                    Some(_) if association.state == AssociationState::Up => {
                        return Err(format!(
                            "node {number} has reconnected to quarantined peer {peer}"
                        ));
                    }
                    Some(before) if association.received > before => {
                        let count = association.received - before;
                        return Err(format!(
                            "node {number} has received {count} messages from quarantined peer \
                             {peer}"
                        ));
                    }
                    // The counter is reset shortly before the peer's next incarnation becomes
                    // visible.
                    Some(before) if association.received < before => {
                        self.received.insert(key, association.received);
                    }
                    None if is_fenced => drop(self.received.insert(key, association.received)),
                    Some(_) | None => {}
                }
            }
        }
        Ok(())
    }
}
