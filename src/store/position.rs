//! Consumer positions: the records that an actor has handled within one term of a journal,
//! represented as the last handled record and a list of gaps.
//!
//! ```text
//! 1 2 3 ╎ 4 5 ╎ 6 7 ╎ 8 9      handled up to 7, except for the parked records 4 and 5
//! ```
//!
//! The journal tracks its parked records, but loses that information when restored from a backup or
//! when the actor is forgotten. The parked records are then delivered again, and the gaps prevent
//! them from counting as handled.

use std::sync::Arc;

use super::RecordStamp;

/// The progress of an actor within a term.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Position {
    /// The last handled record.
    pub(crate) last: RecordStamp,
    /// The earlier records that the actor is not known to have handled.
    pub(crate) gaps: Gaps,
}

/// The stored position of an actor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoredPosition {
    /// The last handled record of the requested term, or [`RecordStamp::NONE`].
    pub(crate) last: RecordStamp,
    /// The gaps before `last`.
    pub(crate) gaps: Gaps,
    /// The number of the last record handled in any term, if that position is exact.
    pub(crate) exact: Option<u64>,
}

/// Inclusive ranges of record numbers, in ascending order.
pub(crate) type Gaps = Vec<(u64, u64)>;

impl Position {
    /// Creates a position without gaps.
    pub(crate) fn at(last: RecordStamp) -> Self {
        Self { last, gaps: Gaps::new() }
    }

    /// Creates a position in which only `record` is handled.
    pub(crate) fn only(record: RecordStamp) -> Self {
        let before = (record.number > 1).then(|| (1, record.number - 1));
        Self { last: record, gaps: before.into_iter().collect() }
    }

    /// Marks a record as handled.
    pub(crate) fn mark_handled(&mut self, record: RecordStamp) {
        if self.last.number.checked_add(1) == Some(record.number) {
            self.last = record;
            return;
        }
        self.merge(&Self::only(record));
    }

    /// Merges `other` into this position, so that a record counts as handled if either position has
    /// handled the record.
    pub(crate) fn merge(&mut self, other: &Self) {
        let last = if was_handled(self.last, other.last) { self.last } else { other.last };
        let mut gaps = Gaps::new();
        let mut ours = self.unhandled().peekable();
        let mut theirs = other.unhandled().peekable();
        while let Some((&left, &right)) = ours.peek().zip(theirs.peek()) {
            let end = left.1.min(right.1).min(last.number.saturating_sub(1));
            gaps.extend(Some((left.0.max(right.0), end)).filter(|(first, end)| first <= end));
            if left.1 < right.1 {
                ours.next();
            } else {
                theirs.next();
            }
        }
        drop((ours, theirs));
        gaps.drain(..gaps.len().saturating_sub(MAX_GAPS));
        *self = Self { last, gaps };
    }

    /// Returns whether a record has been handled.
    pub(crate) fn contains(&self, record: RecordStamp) -> bool {
        was_handled(self.last, record) && !self.has_gap_at(record.number)
    }

    /// Returns whether the actor has skipped a record without handling the record.
    pub(crate) fn has_skipped(&self, record: RecordStamp) -> bool {
        was_handled(self.last, record) && self.has_gap_at(record.number)
    }

    fn has_gap_at(&self, number: u64) -> bool {
        let next = self.gaps.partition_point(|(_, last)| *last < number);
        self.gaps.get(next).is_some_and(|(first, _)| *first <= number)
    }

    /// Returns all unhandled ranges: the gaps, followed by the range after the last record.
    fn unhandled(&self) -> impl Iterator<Item = (u64, u64)> {
        let last = self.last.number;
        let before = self.gaps.iter().copied().take_while(move |gap| gap.1 < last);
        before.chain([(last.saturating_add(1), u64::MAX)])
    }
}

/// Returns whether `record` was handled, given that `last` is the last handled record.
///
/// Within a term, both the time and the number increase with each record. If only one value
/// increases, the record was stored without a term, and was appended after its journal was
/// restored from a backup.
pub(crate) fn was_handled(last: RecordStamp, record: RecordStamp) -> bool {
    record == last || record.time < last.time && record.number < last.number
}

/// Removes the term from the key of a position, which leaves the store, the journal and the actor.
pub(crate) fn key_without_term(key: &str) -> Option<String> {
    let store = key.get(..16)?;
    let rest = key.get(32..)?;
    Some([store, rest].concat())
}

/// Returns whether two position keys are equal apart from their terms.
pub(crate) fn eq_ignoring_term(one: &str, other: &str) -> bool {
    (one.get(..16), one.get(32..)) == (other.get(..16), other.get(32..))
}

/// Returns the key of a position that covers only one retried record, given the key of the shared
/// subscription. The record takes the place of the term.
pub(crate) fn retry_key(key: &str, RecordStamp { time, number }: RecordStamp) -> Arc<str> {
    format!("{number:016x}{time:016x}\0{key}").into()
}

/// Returns the common prefix of the [retry keys](retry_key) of a record.
pub(super) fn retry_prefix(record: RecordStamp) -> Arc<str> {
    retry_key(SHARED_PREFIX, record)
}

/// Returns whether a [retry key](retry_key) has the journal and the actor of the position `key`.
pub(super) fn is_retry_of(retry: &str, key: &str) -> bool {
    retry.split_once(SHARED_PREFIX).is_some_and(|(_, retried)| eq_ignoring_term(retried, key))
}

/// Logs that positions were evicted because their actor exceeded [`MAX_POSITION_BYTES_PER_ACTOR`].
pub(super) fn warn_evicted(count: u64) {
    if count > 0 {
        tracing::warn!(
            count,
            "evicted the positions with the oldest records because a local actor has followed \
             more journals than the store keeps positions for; use `only_from` to restrict who \
             may send records to the actor"
        );
    }
}

/// The key prefix of a subscription whose records the actor shares with other actors.
pub(crate) const SHARED_PREFIX: &str = "shared\0";
/// The maximum size of an actor's positions, in bytes. The limit allows about 130,000 positions
/// with typical names, and 15,000 with the longest names.
pub(super) const MAX_POSITION_BYTES_PER_ACTOR: usize = 16 << 20;
/// The bytes that a position counts for, in addition to its key.
pub(super) const POSITION_OVERHEAD_BYTES: usize = 64;
/// The maximum number of gaps in a position; the oldest gaps are dropped first. The limit exists
/// because each transaction reads all gaps.
pub(super) const MAX_GAPS: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::*;

    fn stamp(time: u64, number: u64) -> RecordStamp {
        RecordStamp { time, number }
    }

    fn position_with(numbers: &[u64]) -> Position {
        let mut position = Position::default();
        for &number in numbers {
            position.mark_handled(stamp(10 * number, number));
        }
        position
    }

    #[test]
    fn merged_position_contains_records_of_both_in_any_order() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..1_000 {
            let mut random_numbers =
                || (0..rng.u8(..12)).map(|_| rng.u64(1..20)).collect::<Vec<_>>();
            let one = random_numbers();
            let other = random_numbers();
            let mut merged = position_with(&one);
            merged.merge(&position_with(&other));
            for number in 1..21 {
                let is_handled = one.contains(&number) || other.contains(&number);
                assert_eq!(
                    merged.contains(stamp(10 * number, number)),
                    is_handled,
                    "{one:?} {other:?}"
                );
            }
        }
    }

    #[test]
    fn reusing_record_number_drops_later_gaps() {
        let mut position = position_with(&[1, 3, 6, 9]);
        position.mark_handled(stamp(1_000, 5));
        assert_eq!(position, Position { last: stamp(1_000, 5), gaps: vec![(2, 2), (4, 4)] });
    }

    #[test]
    fn oldest_gaps_are_dropped_beyond_limit() {
        let numbers: Vec<_> = (1..=MAX_GAPS as u64 + 1).map(|half| 2 * half).collect();
        let position = position_with(&numbers);
        assert!(position.contains(stamp(10, 1)) && position.has_skipped(stamp(30, 3)));
    }
}
