//! Recent writes buffer: resends this node's latest writes to members that may have missed them.
//!
//! A write is pushed only to the members that the writer knows, and is accepted only by members
//! that know the writer. While nodes are joining, either condition can fail for a member that has
//! only just compared its table. The next comparison may be seconds away, and until then the member
//! cannot find a new group member or an entity's host.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::anti_entropy::MAX_PUSH_BYTES;
use super::pdu::{Entry, SharedEntry, StatePdu};
use super::table::Table;
use crate::address::UniqueAddress;
use crate::deterministic::HashSet;

/// The latest writes of this node, and the members to which the writes were offered.
#[derive(Debug, Default)]
pub(super) struct RecentWrites {
    /// The writes, oldest first. Limited to the size of one message, except that a single larger
    /// entry is kept.
    entries: VecDeque<(Instant, Arc<Entry>)>,
    bytes: usize,
    known: HashSet<UniqueAddress>,
    /// The nodes that are `Up`, among the `known` members and this node.
    up: HashSet<UniqueAddress>,
}

impl RecentWrites {
    /// Records the writes that are being pushed, and evicts writes that are too old or exceed the
    /// size limit.
    pub(super) fn record(&mut self, now: Instant, pushes: &[StatePdu]) {
        for pdu in pushes {
            let StatePdu::Push(entries) = pdu else { continue };
            self.bytes += entries.iter().map(|entry| entry.0.size()).sum::<usize>();
            self.entries.extend(entries.iter().map(|entry| (now, Arc::clone(&entry.0))));
        }
        while let Some((written_at, entry)) = self.entries.front() {
            if now < *written_at + RESEND_WINDOW
                && (self.bytes <= MAX_PUSH_BYTES || self.entries.len() == 1)
            {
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
    pub(super) fn resend_targets(
        &mut self,
        members: Vec<UniqueAddress>,
        local: &UniqueAddress,
        is_up: &dyn Fn(&UniqueAddress) -> bool,
    ) -> HashSet<UniqueAddress> {
        let known = std::mem::take(&mut self.known);
        let were_up = std::mem::take(&mut self.up);
        let mut has_come_up = |node: &UniqueAddress| {
            is_up(node) && self.up.insert(node.clone()) && !were_up.contains(node)
        };
        let local_came_up = has_come_up(local);
        let mut missed = HashSet::default();
        for member in members {
            if has_come_up(&member) || local_came_up || !known.contains(&member) {
                missed.insert(member.clone());
            }
            self.known.insert(member);
        }
        missed
    }

    /// Returns a message with the recent writes that have not been overwritten, if there are any.
    pub(super) fn resend_message(&self, table: &Table) -> Option<StatePdu> {
        let is_current = |entry: &&Arc<Entry>| table.get(&entry.state, &entry.key) == Some(*entry);
        let entries = self.entries.iter().map(|(_, entry)| entry).filter(is_current);
        let entries: Vec<_> = entries.cloned().map(SharedEntry).collect();
        (!entries.is_empty()).then_some(StatePdu::Push(entries))
    }
}

/// How long writes are kept: the time for all members to learn of a new member, with a generous
/// margin.
const RESEND_WINDOW: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resends_to_new_member_and_again_when_either_node_is_up() {
        let node = |port: u16| {
            let address = format!("mem://Shop@a:{port}").parse().unwrap();
            UniqueAddress::new(address, crate::Uid::new(1))
        };
        let mut recent = RecentWrites::default();
        let mut missed = |members: &[u16], up: &[u16]| {
            let is_up = |member: &UniqueAddress| up.contains(&member.address().port());
            let members = members.iter().copied().map(node).collect();
            let missed = recent.resend_targets(members, &node(1), &is_up);
            let mut ports: Vec<_> = missed.iter().map(|member| member.address().port()).collect();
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
