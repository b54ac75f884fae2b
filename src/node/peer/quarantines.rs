//! The quarantines of evicted peers, which take effect again when an address is next used.

use crate::address::Address;
use crate::association::quarantine::SavedQuarantine;
use crate::deterministic::HashMap;

/// The quarantines of up to [`CAPACITY`] addresses that have no peer.
#[derive(Default)]
pub(super) struct EvictedQuarantines {
    by_address: HashMap<Address, Entry>,
    insertions: u64,
}

struct Entry {
    quarantine: SavedQuarantine,
    /// The number of earlier insertions.
    number: u64,
}

impl EvictedQuarantines {
    /// Keeps a quarantine. If the table is full, drops the oldest of those with the weakest cause,
    /// so that a peer cannot displace the quarantine of a removed member by faking restarts.
    pub(super) fn insert(&mut self, address: Address, quarantine: SavedQuarantine) {
        self.by_address.insert(address, Entry { quarantine, number: self.insertions });
        self.insertions += 1;
        if self.by_address.len() > CAPACITY {
            let entries = self.by_address.iter();
            let weakest = entries.min_by_key(|(_, entry)| (entry.quarantine.cause(), entry.number));
            if let Some(address) = weakest.map(|(address, _)| address.clone()) {
                self.by_address.remove(&address);
            }
        }
    }

    pub(super) fn remove(&mut self, address: &Address) -> Option<SavedQuarantine> {
        self.by_address.remove(address).map(|entry| entry.quarantine)
    }
}

/// As many addresses as a node has peers by default, which take a few megabytes.
const CAPACITY: usize = 16_384;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Node;
    use crate::address::Uid;
    use crate::association::Association;
    use crate::association::quarantine::FenceCause;
    use crate::node::clock::now;
    use crate::transport::InProcessNetwork;

    #[tokio::test]
    async fn full_table_drops_the_oldest_quarantine_with_the_weakest_cause() {
        let node = Node::builder("Test").transport(InProcessNetwork::new()).listen("mem://own:1");
        let node = node.start().await.unwrap();
        let address = |port: usize| format!("mem://Test@peer:{}", port + 1).parse().unwrap();
        let saved = |cause| {
            let settings = node.core().settings.association.clone();
            let mut machine = Association::new(settings, node.core().identity(), address(0), 0);
            machine.handle_quarantine(now(), Uid::new(1), cause);
            machine.save_quarantine().unwrap()
        };
        let mut table = EvictedQuarantines::default();
        table.insert(address(0), saved(FenceCause::Removed));
        for port in 1..=CAPACITY {
            table.insert(address(port), saved(FenceCause::Replaced));
        }
        let is_kept = [0, 1, 2, CAPACITY].map(|port| table.remove(&address(port)).is_some());
        assert_eq!(is_kept, [true, false, true, true]);
    }
}
