//! Recent writes buffer: resends this node's latest writes to members that may have missed them.
//!
//! A write is pushed only to the members that the writer knows, and is accepted only by members
//! that know the writer. While nodes are joining, either condition can fail for a member that has
//! only just compared its table. The next comparison may be seconds away, and until then the member
//! cannot find a new group member or an entity's home.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::anti_entropy::MOST_NEWS;
use super::pdu::{Entry, Shared, StatePdu};
use super::table::Table;
use crate::address::UniqueAddress;

/// The latest writes of this node, and the members to which the writes were offered.
#[derive(Debug, Default)]
pub(super) struct Lately {
    /// The writes, oldest first. Limited to the size of one message, except that a single larger
    /// entry is kept.
    entries: VecDeque<(Instant, Arc<Entry>)>,
    bytes: usize,
    known: HashSet<UniqueAddress>,
    /// The nodes that are `Up`, among the `known` members and this node.
    up: HashSet<UniqueAddress>,
}

impl Lately {
    /// Records the writes that are being pushed, and evicts writes that are too old or exceed the
    /// size limit.
    pub(super) fn note(&mut self, now: Instant, news: &[StatePdu]) {
        for pdu in news {
            let StatePdu::News(entries) = pdu else { continue };
            self.bytes += entries.iter().map(|it| it.0.size()).sum::<usize>();
            self.entries.extend(entries.iter().map(|it| (now, Arc::clone(&it.0))));
        }
        while let Some((written, entry)) = self.entries.front() {
            if now < *written + RECENT && (self.bytes <= MOST_NEWS || self.entries.len() == 1) {
                return;
            }
            self.bytes -= entry.size();
            self.entries.pop_front();
        }
    }

    /// Returns the members that may have missed a write.
    ///
    /// A member is returned when first seen, and again when the member or this node becomes `Up`.
    /// Only then are the two nodes certain to know each other.
    pub(super) fn who_missed(
        &mut self,
        members: Vec<UniqueAddress>,
        own: &UniqueAddress,
        is_up: &dyn Fn(&UniqueAddress) -> bool,
    ) -> HashSet<UniqueAddress> {
        let (known, were_up) = (std::mem::take(&mut self.known), std::mem::take(&mut self.up));
        let mut has_come_up = |node: &UniqueAddress| {
            is_up(node) && self.up.insert(node.clone()) && !were_up.contains(node)
        };
        let (are_all, mut missed) = (has_come_up(own), HashSet::new());
        for member in members {
            if has_come_up(&member) || are_all || !known.contains(&member) {
                missed.insert(member.clone());
            }
            self.known.insert(member);
        }
        missed
    }

    /// Returns a message with the recent writes that have not been overwritten, if there are any.
    pub(super) fn news(&self, table: &Table) -> Option<StatePdu> {
        let stands = |it: &&Arc<Entry>| table.get(&it.state, &it.key) == Some(*it);
        let entries = self.entries.iter().map(|(_, entry)| entry).filter(stands);
        let entries: Vec<_> = entries.cloned().map(Shared).collect();
        (!entries.is_empty()).then_some(StatePdu::News(entries))
    }
}

/// How long writes are kept: the time for all members to learn of a new member, with a generous
/// margin.
const RECENT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_told_when_it_is_new_and_again_when_it_or_this_node_comes_up() {
        let node = |port: u16| {
            let address = format!("mem://Shop@a:{port}").parse().unwrap();
            UniqueAddress::new(address, crate::Uid::new(1))
        };
        let mut lately = Lately::default();
        let mut missed = |members: &[u16], up: &[u16]| {
            let is_up = |it: &UniqueAddress| up.contains(&it.address().port());
            let members = members.iter().copied().map(node).collect();
            let missed = lately.who_missed(members, &node(1), &is_up);
            let mut ports: Vec<_> = missed.iter().map(|it| it.address().port()).collect();
            ports.sort_unstable();
            ports
        };
        assert_eq!(missed(&[2], &[2]), [2]);
        assert_eq!(missed(&[2, 3], &[2]), [3]);
        assert_eq!(missed(&[2, 3], &[1, 2]), [2, 3]);
        assert_eq!(missed(&[2, 3], &[1, 2]), [0; 0]);
        assert_eq!(missed(&[2, 3], &[1, 2, 3]), [3]);
        assert_eq!(missed(&[2, 3], &[1, 2, 3]), [0; 0]);
    }
}
