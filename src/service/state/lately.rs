//! What this node has written lately, for members that may have missed it.
//!
//! A write is told to the members that its node knows, and taken by those that know its node. While
//! nodes join, some do not, and have compared their tables a moment too early. The next comparison
//! may be seconds away, and until then nobody finds a group's member or an entity's home.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::exchange::MOST_NEWS;
use super::pdu::{Entry, Shared, StatePdu};
use super::table::Table;
use crate::address::UniqueAddress;

/// The last writes of this node, and who was told them.
#[derive(Debug, Default)]
pub(super) struct Lately {
    /// The latest one last; as many as fit into one message, and at least one.
    entries: VecDeque<(Instant, Arc<Entry>)>,
    bytes: usize,
    known: HashSet<UniqueAddress>,
    was_up: bool,
}

impl Lately {
    /// Notes what is told of writes at this moment, and forgets what is old.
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

    /// Returns the members that may have missed something: those that are new here, and all once
    /// this node has come Up, for only then do all know it.
    pub(super) fn who_missed(
        &mut self,
        members: Vec<UniqueAddress>,
        is_up: bool,
    ) -> HashSet<UniqueAddress> {
        let known = std::mem::replace(&mut self.known, members.into_iter().collect());
        let has_come_up = !std::mem::replace(&mut self.was_up, is_up) && is_up;
        self.known.iter().filter(|it| has_come_up || !known.contains(it)).cloned().collect()
    }

    /// Returns the message about those writes that nothing has replaced, if there are any.
    pub(super) fn news(&self, table: &Table) -> Option<StatePdu> {
        let stands = |it: &&Arc<Entry>| table.get(&it.state, &it.key) == Some(*it);
        let entries = self.entries.iter().map(|(_, entry)| entry).filter(stands);
        let entries: Vec<_> = entries.cloned().map(Shared).collect();
        (!entries.is_empty()).then_some(StatePdu::News(entries))
    }
}

/// The time in which the members hear of one that has joined, with a good margin.
const RECENT: Duration = Duration::from_secs(10);
