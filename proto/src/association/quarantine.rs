//! Quarantine list: the incarnations at a peer address with which all contact is refused.

use std::collections::VecDeque;

use crate::address::Uid;
use crate::association::Association;
use crate::association::state::KnownPeer;

/// The most recently quarantined incarnations of an address, up to `CAPACITY` entries.
#[derive(Debug, Clone, Default)]
pub struct Quarantine {
    entries: VecDeque<(Uid, FenceCause)>,
}

/// The reason why an incarnation is quarantined, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FenceCause {
    /// Another incarnation has taken over the address. The quarantine ends with this node's
    /// membership: the replacement may have been a different node with a duplicate address, and the
    /// replaced incarnation may still be running.
    Replaced,
    /// This node's cluster has removed the incarnation. This quarantine also ends with this node's
    /// membership, because the incarnation may be a member of the next cluster that this node
    /// joins.
    Removed,
    /// A user requested the quarantine, which outlasts this node's membership.
    Final,
}

/// The part of an association that must outlive the association: whom it refuses.
#[derive(Debug, Clone)]
pub struct SavedQuarantine {
    quarantine: Quarantine,
    /// This node's incarnation at the time of saving.
    local: Uid,
    /// The peer's latest incarnation.
    known: Option<Uid>,
}

impl Association {
    /// Returns the quarantine for a later association with the same address, unless it is empty.
    pub fn save_quarantine(&self) -> Option<SavedQuarantine> {
        (!self.quarantine.entries.is_empty()).then(|| SavedQuarantine {
            quarantine: self.quarantine.clone(),
            local: self.identity.local.uid(),
            known: self.peer.map(|peer| peer.uid),
        })
    }

    /// Makes a new association refuse the incarnations that its predecessor has refused.
    pub fn restore_quarantine(&mut self, saved: SavedQuarantine) {
        self.quarantine = saved.quarantine;
        if saved.local != self.identity.local.uid() {
            self.quarantine.keep_final();
        }
        // Only the latest incarnation is told that it is quarantined. The others are stale.
        let known = saved.known.filter(|uid| self.quarantine.contains(*uid));
        self.peer = known.map(|uid| KnownPeer { uid, generation: 0 });
    }
}

impl SavedQuarantine {
    /// Returns the strongest cause for which an incarnation is quarantined.
    pub fn cause(&self) -> Option<FenceCause> {
        self.quarantine.entries.iter().map(|(_, cause)| *cause).max()
    }
}

impl Quarantine {
    /// Quarantines `uid`, evicting the oldest entry if the list is full.
    pub fn fence(&mut self, uid: Uid, cause: FenceCause) {
        if let Some((_, existing)) =
            self.entries.iter_mut().find(|(entry_uid, _)| *entry_uid == uid)
        {
            *existing = cause.max(*existing);
            return;
        }
        if self.entries.len() == CAPACITY {
            self.entries.pop_front();
        }
        self.entries.push_back((uid, cause));
    }

    /// Lifts every quarantine whose cause is not `Final`.
    pub fn keep_final(&mut self) {
        self.entries.retain(|(_, cause)| *cause == FenceCause::Final);
    }

    /// Returns whether `uid` is quarantined.
    pub fn contains(&self, uid: Uid) -> bool {
        self.entries.iter().any(|(entry_uid, _)| *entry_uid == uid)
    }
}

const CAPACITY: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_incarnation_is_evicted_first() {
        let mut quarantine = Quarantine::default();
        for uid in 0..=CAPACITY as u64 {
            quarantine.fence(Uid::new(uid), FenceCause::Final);
        }
        assert!(!quarantine.contains(Uid::new(0)));
        assert!(quarantine.contains(Uid::new(1)));
        assert!(quarantine.contains(Uid::new(CAPACITY as u64)));
    }

    #[test]
    fn final_quarantine_is_not_lifted() {
        let mut quarantine = Quarantine::default();
        let entries = [(1, FenceCause::Removed), (2, FenceCause::Final), (1, FenceCause::Removed)];
        for (uid, cause) in entries {
            quarantine.fence(Uid::new(uid), cause);
        }
        quarantine.fence(Uid::new(3), FenceCause::Removed);
        quarantine.fence(Uid::new(3), FenceCause::Final);
        quarantine.keep_final();
        assert_eq!([1, 2, 3].map(|uid| quarantine.contains(Uid::new(uid))), [false, true, true]);
    }
}
