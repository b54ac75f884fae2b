//! The incarnations of one address that are not talked to again.

use std::collections::VecDeque;

use crate::address::Uid;

/// The quarantined incarnations of one address, as many of the latest as `CAPACITY`.
#[derive(Debug, Clone, Default)]
pub struct Quarantine {
    fenced: VecDeque<(Uid, FenceCause)>,
}

/// Why an incarnation is in quarantine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FenceCause {
    /// The cluster that this node is in has removed it. That ends with this node's membership: the
    /// next cluster may have it as a member.
    Removed,
    /// Another one has taken its place. That ends with this node's membership too: the other one
    /// may have been a node with a copy of its address, and this one may still run.
    Replaced,
    /// A user has asked for it.
    Final,
}

impl Quarantine {
    /// Adds `uid`; the oldest is forgotten when there are too many.
    pub fn fence(&mut self, uid: Uid, cause: FenceCause) {
        if let Some((_, known)) = self.fenced.iter_mut().find(|(fenced, _)| *fenced == uid) {
            *known = cause.max(*known);
            return;
        }
        if self.fenced.len() == CAPACITY {
            self.fenced.pop_front();
        }
        self.fenced.push_back((uid, cause));
    }

    /// Lifts each quarantine that is not final.
    pub fn keep_final(&mut self) {
        self.fenced.retain(|(_, cause)| *cause == FenceCause::Final);
    }

    /// Tells whether `uid` is quarantined.
    pub fn contains(&self, uid: Uid) -> bool {
        self.fenced.iter().any(|(fenced, _)| *fenced == uid)
    }
}

const CAPACITY: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_incarnation_is_forgotten_first() {
        let mut quarantine = Quarantine::default();
        for uid in 0..=CAPACITY as u64 {
            quarantine.fence(Uid::new(uid), FenceCause::Final);
        }
        assert!(!quarantine.contains(Uid::new(0)));
        assert!(quarantine.contains(Uid::new(1)));
        assert!(quarantine.contains(Uid::new(CAPACITY as u64)));
    }

    #[test]
    fn a_quarantine_that_is_final_is_not_lifted() {
        let mut quarantine = Quarantine::default();
        let fences = [(1, FenceCause::Removed), (2, FenceCause::Final), (1, FenceCause::Removed)];
        fences.into_iter().for_each(|(uid, cause)| quarantine.fence(Uid::new(uid), cause));
        quarantine.fence(Uid::new(3), FenceCause::Removed);
        quarantine.fence(Uid::new(3), FenceCause::Final);
        quarantine.keep_final();
        assert_eq!([1, 2, 3].map(|uid| quarantine.contains(Uid::new(uid))), [false, true, true]);
    }
}
