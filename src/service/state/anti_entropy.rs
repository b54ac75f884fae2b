//! Anti-entropy protocol for shared state: the state machine that pushes local writes and
//! reconciles tables between members.
//!
//! The state machine performs no I/O and reads no clock. The caller passes in the time and sends
//! the returned messages, so a thousand members can be simulated.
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

/// The shared state table of a node, and the entries that the node still has to send to other
/// members.
#[derive(Debug)]
pub(super) struct Exchange {
    table: Table,
    /// Local writes that have not been pushed yet.
    untold: Vec<Arc<Entry>>,
    /// The time until which no new comparison starts, because a comparison is in progress or the
    /// table is full.
    compares_until: Option<Instant>,
    /// The hashes of the entries that remain to be sent, by member.
    owed: HashMap<Address, Vec<u64>>,
    max_owed: usize,
}

/// An outcome of handling a message from a member.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The entry is new and was added to the local table.
    New(Arc<Entry>),
    /// At least one entry was rejected.
    Refused(StateError),
    /// Send this message to the member.
    Tell(StatePdu),
    /// Start sending the entries queued for the member, one message at a time.
    SendOwed,
    /// The reply to send if the message was an ask.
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

    /// Writes an entry to the local table, and queues the entry for [`news`](Self::news).
    pub(super) fn write(
        &mut self,
        now: Moment,
        place: (&str, &str),
        content: Content,
        version: Option<u64>,
    ) -> Result<Arc<Entry>, StateError> {
        let entry = self.table.write(now, place, content, version)?;
        // Beyond this limit, anti-entropy is cheaper than pushing.
        if self.untold.len() < MOST_UNTOLD {
            self.untold.push(Arc::clone(&entry));
        }
        Ok(entry)
    }

    /// Returns the messages that push the local writes made since the previous call.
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

    /// Expires old tombstones and returns the message that starts a comparison with a member.
    /// Returns `None` while `is_busy` holds.
    pub(super) fn compare(&mut self, now: Moment) -> Option<StatePdu> {
        self.table.forget(now);
        (!self.is_busy(now)).then(|| StatePdu::Sum { sum: self.table.sum(), forgotten: 0 })
    }

    /// Handles a message from a member, and appends the outcomes to `steps`.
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

    /// Returns `Have` messages that list the whole local table. The replies show whether a member
    /// lacks any of these entries or has additional entries.
    pub(super) fn inventory(&self) -> Vec<StatePdu> {
        // Comparing with `u64::MAX` selects every bucket. A bucket that has this sum by chance is
        // covered by the next comparison.
        let mut messages = Vec::new();
        say_hashes(self.table.unlike(&[u64::MAX; PARTS]), &mut messages);
        messages
    }

    /// Returns the next batch of entries queued for a member, or `None` if all have been sent.
    pub(super) fn owed(&mut self, to: &Address) -> Option<StatePdu> {
        let hashes = self.owed.get_mut(to)?;
        if hashes.is_empty() {
            self.owed.remove(to);
            return None;
        }
        let entries = self.table.batch(hashes).into_iter().map(Shared).collect();
        Some(StatePdu::Missing { entries, is_all: hashes.is_empty() })
    }

    /// Discards the entries queued for a member to which sending is impossible.
    pub(super) fn forget_owed(&mut self, to: &Address) {
        self.owed.remove(to);
    }

    /// Compares the checksum of the whole table with a member's checksum, and sends the bucket
    /// checksums if the two differ.
    fn compare_sum(&mut self, now: Moment, sum: u64, steps: &mut Vec<Step>) {
        // Expire tombstones first, as the sender did before computing its checksum.
        self.table.forget(now);
        let is_same = self.table.sum() == sum;
        steps.push(Step::Answer(Stored { is_there: is_same, is_here: is_same }));
        if !is_same && !self.is_busy(now) {
            steps.push(Step::Tell(StatePdu::Sums(self.table.sums().to_vec())));
        }
    }

    /// Compares buckets entry by entry. Requests the entries that are missing locally, and queues
    /// the entries that the member lacks.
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

    /// Merges entries that were missing locally. The last batch ends the comparison.
    fn fill_up(&mut self, now: Moment, entries: Vec<Shared>, is_all: bool, steps: &mut Vec<Step>) {
        let has_room = self.merge(now, entries, steps);
        // Back off when the table is full. Otherwise the same entries would arrive again in every
        // round.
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

    /// Sends a member the entry hashes of the buckets whose checksums differ.
    fn tell_unlike(&mut self, now: Moment, sums: &[u64], steps: &mut Vec<Step>) {
        let unlike = self.table.unlike(sums);
        if !unlike.is_empty() {
            self.compares_until = Some(now.instant + PATIENCE);
        }
        let mut have = Vec::new();
        say_hashes(unlike, &mut have);
        steps.extend(have.into_iter().map(Step::Tell));
    }

    /// Merges entries from another member. Returns `false` if any entry was rejected, for example
    /// because the table is full.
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

    /// Returns whether comparisons are suspended, because a comparison is in progress or the table
    /// was recently full.
    fn is_busy(&self, now: Moment) -> bool {
        self.compares_until.is_some_and(|until| now.instant < until)
    }
}

/// Splits the buckets into `Have` messages of bounded size.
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

/// Reduces `members` to a random sample of the size that `push_to` specifies.
pub(super) fn choose<T>(members: &mut Vec<T>, push_to: PushTo, random: &mut fastrand::Rng) {
    let count = push_to.count(members.len());
    if count < members.len() {
        random.shuffle(members);
        members.truncate(count);
    }
}

/// The maximum number of entries waiting to be pushed. Further writes spread through anti-entropy.
const MOST_UNTOLD: usize = 65_536;
/// The maximum total size of the entries in a `News` message, in bytes. A larger entry is sent
/// alone.
pub(super) const MOST_NEWS: usize = 64 * 1024;
/// The number of hashes after which no further bucket is added to a `Have` message.
const MOST_HASHES: usize = 8_192;
/// The time without progress after which a comparison is abandoned and another may start.
const PATIENCE: Duration = Duration::from_secs(5);
/// The time for which comparisons are suspended after the table was found to be full.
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
        // A member that runs an early release sends such a value if its clock is ahead.
        let sum = StatePdu::Sum { sum: exchange.table().sum(), forgotten: u64::MAX };
        exchange.take(now, &member, sum, &mut steps);
        assert_eq!(steps, [Step::Answer(Stored { is_there: true, is_here: true })]);
        assert_eq!(exchange.table().get("s", "k"), Some(&removal));
        let said = exchange.compare(now);
        assert!(matches!(said, Some(StatePdu::Sum { forgotten: 0, .. })), "{said:?}");
    }
}
