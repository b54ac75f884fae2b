//! The machine of a node's states: what it tells the others, and what it makes of what they say
//! (anti-entropy).
//!
//! No IO and no clock: the time is given, and what is to be sent comes back. So a thousand members
//! can be simulated.
//!
//! ```text
//! one member                      another one
//!     │ ── Sum ───────────────────────▶ │   each round; the end of it if both are the same
//!     │ ◀───────────────────── Sums ─── │   of each part
//!     │ ── Have, of unlike parts ─────▶ │
//!     │ ◀── Missing, Want ───────────── │
//!     │ ── Missing ───────────────────▶ │
//! ```

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::StateError;
use super::pdu::{Content, Entry, Shared, StatePdu, Stored};
use super::table::{Difference, Merged, PARTS, Table};
use crate::address::Address;
use crate::node::clock::Moment;
use crate::settings::{PushTo, StateSettings};

/// The states of one node, and what it owes to others.
#[derive(Debug)]
pub(super) struct Exchange {
    table: Table,
    /// Entries that were written here and are not told yet.
    untold: Vec<Arc<Entry>>,
    /// Until when no other comparison begins, since one is under way.
    compares_until: Option<Instant>,
    /// The hashes of entries that members still get.
    owed: HashMap<Address, Vec<u64>>,
    max_owed: usize,
}

/// What comes of a message of a member.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// This entry is new here.
    New(Arc<Entry>),
    /// Some entry was not taken.
    Refused(StateError),
    /// The member is told something.
    Tell(StatePdu),
    /// The member gets what it is owed, one message after the other.
    SendOwed,
    /// What the member is told if it has asked.
    Answer(Stored),
}

impl Exchange {
    pub(super) fn new(settings: StateSettings) -> Self {
        Self {
            untold: Vec::new(),
            compares_until: None,
            owed: HashMap::new(),
            max_owed: settings.max_entries,
            table: Table::new(settings),
        }
    }

    pub(super) fn table(&self) -> &Table {
        &self.table
    }

    /// Writes here; the others are told by [`news`](Self::news).
    pub(super) fn write(
        &mut self,
        now: Moment,
        place: (&str, &str),
        content: Content,
        version: Option<u64>,
    ) -> Result<Arc<Entry>, StateError> {
        let entry = self.table.write(now, place, content, version)?;
        // Beyond that, comparing is cheaper than telling.
        if self.untold.len() < MOST_UNTOLD {
            self.untold.push(Arc::clone(&entry));
        }
        Ok(entry)
    }

    /// Returns the messages about what was written here since the last time.
    pub(super) fn news(&mut self) -> Vec<StatePdu> {
        let (mut news, mut bytes) = (Vec::new(), 0);
        let mut entries = Vec::new();
        for entry in self.untold.drain(..) {
            if bytes + entry.size() > MOST_NEWS && !entries.is_empty() {
                news.push(StatePdu::News(std::mem::take(&mut entries)));
                bytes = 0;
            }
            bytes += entry.size();
            entries.push(Shared(entry));
        }
        if !entries.is_empty() {
            news.push(StatePdu::News(entries));
        }
        news
    }

    /// Begins a comparison: returns what one member is told, unless another one is under way.
    pub(super) fn compare(&mut self, now: Moment) -> Option<StatePdu> {
        self.table.forget(now);
        (!self.is_busy(now)).then(|| StatePdu::Sum { sum: self.table.sum(), forgotten: 0 })
    }

    /// Takes what a member says.
    pub(super) fn take(
        &mut self,
        now: Moment,
        from: &Address,
        pdu: StatePdu,
        steps: &mut Vec<Step>,
    ) {
        match pdu {
            StatePdu::News(entries) => _ = self.merge(now, entries, steps),
            StatePdu::Sum { sum, forgotten: _ } => self.compare_sum(now, sum, steps),
            StatePdu::Sums(sums) if sums.len() == PARTS => self.tell_unlike(now, &sums, steps),
            StatePdu::Sums(_) => {}
            StatePdu::Have(parts) => self.compare_hashes(from, parts, steps),
            StatePdu::Want(hashes) => self.owe(from, hashes, steps),
            StatePdu::Missing { entries, is_all } => self.fill_up(now, entries, is_all, steps),
            StatePdu::Store(entry) => {
                let has_room = self.merge(now, vec![entry], steps);
                steps.push(Step::Answer(Stored { is_there: has_room, is_here: false }));
            }
        }
    }

    /// Returns the messages that say all that is here, to ask whether another one has it, or more.
    pub(super) fn inventory(&self) -> Vec<StatePdu> {
        // No part has such a sum but by chance, and then the next comparison finds it.
        let mut messages = Vec::new();
        say_hashes(self.table.unlike(&[u64::MAX; PARTS]), &mut messages);
        messages
    }

    /// Returns the next message of what a member is owed; `None` when that was all.
    pub(super) fn owed(&mut self, to: &Address) -> Option<StatePdu> {
        let hashes = self.owed.get_mut(to)?;
        if hashes.is_empty() {
            self.owed.remove(to);
            return None;
        }
        let entries = self.table.batch(hashes).into_iter().map(Shared).collect();
        Some(StatePdu::Missing { entries, is_all: hashes.is_empty() })
    }

    /// Owes a member nothing more: it cannot be told.
    pub(super) fn forget_owed(&mut self, to: &Address) {
        self.owed.remove(to);
    }

    /// Compares the whole table, and tells the sums of its parts if the member has another one.
    fn compare_sum(&mut self, now: Moment, sum: u64, steps: &mut Vec<Step>) {
        // As the one who asks has just done.
        self.table.forget(now);
        let is_same = self.table.sum() == sum;
        steps.push(Step::Answer(Stored { is_there: is_same, is_here: is_same }));
        if !is_same && !self.is_busy(now) {
            steps.push(Step::Tell(StatePdu::Sums(self.table.sums().to_vec())));
        }
    }

    /// Compares some parts entry by entry: wants those that are lacking here, and owes those that
    /// are lacking there.
    fn compare_hashes(
        &mut self,
        from: &Address,
        parts: Vec<(u8, Vec<u64>)>,
        steps: &mut Vec<Step>,
    ) {
        let mut difference = Difference::default();
        for (part, hashes) in parts {
            self.table.compare(part, &hashes, &mut difference);
        }
        let Difference { here, there } = difference;
        steps.push(Step::Answer(Stored { is_there: here.is_empty(), is_here: there.is_empty() }));
        if !here.is_empty() {
            steps.push(Step::Tell(StatePdu::Want(here)));
        }
        self.owe(from, there, steps);
    }

    /// Takes what was lacking here: the end of a comparison, once that is all.
    fn fill_up(&mut self, now: Moment, entries: Vec<Shared>, is_all: bool, steps: &mut Vec<Step>) {
        let has_room = self.merge(now, entries, steps);
        // A full table would be sent the same again in each round.
        let pause = match (has_room, is_all) {
            (false, _) => Some(FULL_FOR),
            (true, false) => Some(PATIENCE),
            (true, true) => None,
        };
        self.compares_until = pause.map(|pause| now.instant + pause);
    }

    fn owe(&mut self, to: &Address, mut hashes: Vec<u64>, steps: &mut Vec<Step>) {
        let owed = self.owed.get_mut(to);
        hashes.truncate(self.max_owed.saturating_sub(owed.as_ref().map_or(0, |owed| owed.len())));
        match owed {
            Some(owed) => owed.extend(hashes),
            None => {
                self.owed.insert(to.clone(), hashes);
                steps.push(Step::SendOwed);
            }
        }
    }

    /// Tells a member the hashes in the parts that are others there.
    fn tell_unlike(&mut self, now: Moment, sums: &[u64], steps: &mut Vec<Step>) {
        let unlike = self.table.unlike(sums);
        if !unlike.is_empty() {
            self.compares_until = Some(now.instant + PATIENCE);
        }
        let mut have = Vec::new();
        say_hashes(unlike, &mut have);
        steps.extend(have.into_iter().map(Step::Tell));
    }

    /// Takes entries of other members; returns whether there was room for all.
    fn merge(&mut self, now: Moment, entries: Vec<Shared>, steps: &mut Vec<Step>) -> bool {
        let (mut refused, mut over) = (None, Vec::new());
        for Shared(entry) in entries {
            match self.table.merge(now, Arc::clone(&entry)) {
                Ok(Merged::New) => steps.push(Step::New(entry)),
                Ok(Merged::Known) => {}
                Ok(Merged::Over(answer)) => over.push(Shared(Arc::new(answer))),
                Err(error) => refused = Some(error),
            }
        }
        if !over.is_empty() {
            steps.push(Step::Tell(StatePdu::News(over)));
        }
        let has_room = refused.is_none();
        steps.extend(refused.map(Step::Refused));
        has_room
    }

    /// Returns whether a comparison is under way, or there is no room for what it would bring.
    fn is_busy(&self, now: Moment) -> bool {
        self.compares_until.is_some_and(|until| now.instant < until)
    }
}

/// Puts some parts in each message, so that it stays within its bound.
fn say_hashes(unlike: Vec<(u8, Vec<u64>)>, messages: &mut Vec<StatePdu>) {
    let (mut parts, mut hashes) = (Vec::new(), 0);
    for part in unlike {
        hashes += part.1.len();
        parts.push(part);
        if hashes >= MOST_HASHES {
            hashes = 0;
            messages.push(StatePdu::Have(std::mem::take(&mut parts)));
        }
    }
    if !parts.is_empty() {
        messages.push(StatePdu::Have(parts));
    }
}

/// Chooses members at random, as many as `push_to` says.
pub(super) fn choose<T>(members: &mut Vec<T>, push_to: PushTo, random: &mut fastrand::Rng) {
    let count = push_to.count(members.len());
    if count < members.len() {
        random.shuffle(members);
        members.truncate(count);
    }
}

/// Entries that may wait to be told; more are found by comparing.
const MOST_UNTOLD: usize = 65_536;
/// Bytes of entries in one message about what was written.
pub(super) const MOST_NEWS: usize = 64 * 1024;
/// Hashes after which no part is added to a message.
const MOST_HASHES: usize = 8_192;
/// How long a comparison may go on without a word before another one begins.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a full table does not look at others.
const FULL_FOR: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_owed_no_more_than_a_table_may_have() {
        let mut settings = StateSettings::default();
        settings.max_entries = 3;
        let (mut exchange, mut steps) = (Exchange::new(settings), Vec::new());
        let now = Moment { instant: Instant::now(), since_1970: Duration::ZERO };
        let member = "mem://Test@a:1".parse().unwrap();
        for _ in 0..2 {
            exchange.take(now, &member, StatePdu::Want((0..10).collect()), &mut steps);
            assert_eq!(exchange.owed[&member].len(), 3);
        }
        assert_eq!(steps, [Step::SendOwed]);
    }

    #[test]
    fn no_member_makes_others_forget_removals() {
        let (mut exchange, mut steps) = (Exchange::new(StateSettings::default()), Vec::new());
        let now = Moment { instant: Instant::now(), since_1970: Duration::from_secs(9_000_000) };
        let removal = exchange.write(now, ("s", "k"), Content::NOTHING, None).unwrap();
        let member = "mem://Test@a:1".parse().unwrap();
        // So says one of the first versions whose clock is ahead.
        let sum = StatePdu::Sum { sum: exchange.table().sum(), forgotten: u64::MAX };
        exchange.take(now, &member, sum, &mut steps);
        assert_eq!(steps, [Step::Answer(Stored { is_there: true, is_here: true })]);
        assert_eq!(exchange.table().get("s", "k"), Some(&removal));
        let said = exchange.compare(now);
        assert!(matches!(said, Some(StatePdu::Sum { forgotten: 0, .. })), "{said:?}");
    }
}
