//! Consumer positions: the records that an actor has handled within one term of a journal,
//! represented as the last handled record and a list of gaps.
//!
//! ```text
//! 1 2 3 ╎ 4 5 ╎ 6 7 ╎ 8 9      handled up to 7, without 4 and 5: these were set aside
//! ```
//!
//! The journal tracks its parked records, but loses that information when restored from a backup or
//! when the actor is forgotten. The parked records are then delivered again, and the gaps prevent
//! them from counting as handled.

/// The progress of an actor within a term.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Position {
    /// The time and the number of the last handled record.
    pub(crate) last: (u64, u64),
    /// The earlier records that the actor is not known to have handled.
    pub(crate) gaps: Gaps,
}

/// Inclusive ranges of record numbers, in ascending order.
pub(crate) type Gaps = Vec<(u64, u64)>;

impl Position {
    /// Creates a position without gaps.
    pub(crate) fn at(last: (u64, u64)) -> Self {
        Self { last, gaps: Gaps::new() }
    }

    /// Marks a record as handled. `record` is a pair of time and number.
    pub(crate) fn note(&mut self, record: (u64, u64)) {
        if self.last.1.checked_add(1) == Some(record.1) {
            self.last = record;
            return;
        }
        let before = (record.1 > 1).then(|| (1, record.1 - 1));
        self.join(&Self { last: record, gaps: before.into_iter().collect() });
    }

    /// Merges `other` into this position, so that a record counts as handled if either position has
    /// handled the record.
    pub(crate) fn join(&mut self, other: &Self) {
        let last = if was_handled(self.last, other.last) { self.last } else { other.last };
        let mut gaps = Gaps::new();
        let (mut own, mut others) = (self.lacking().peekable(), other.lacking().peekable());
        while let Some((&one, &another)) = own.peek().zip(others.peek()) {
            let end = one.1.min(another.1).min(last.1.saturating_sub(1));
            gaps.extend(Some((one.0.max(another.0), end)).filter(|(first, end)| first <= end));
            if one.1 < another.1 {
                own.next();
            } else {
                others.next();
            }
        }
        drop((own, others));
        gaps.drain(..gaps.len().saturating_sub(MOST_GAPS));
        *self = Self { last, gaps };
    }

    /// Returns whether a record has been handled.
    pub(crate) fn has(&self, record: (u64, u64)) -> bool {
        was_handled(self.last, record) && !self.has_gap_at(record.1)
    }

    /// Returns whether the actor has skipped a record without handling the record.
    pub(crate) fn has_passed(&self, record: (u64, u64)) -> bool {
        was_handled(self.last, record) && self.has_gap_at(record.1)
    }

    fn has_gap_at(&self, number: u64) -> bool {
        let next = self.gaps.partition_point(|(_, last)| *last < number);
        self.gaps.get(next).is_some_and(|(first, _)| *first <= number)
    }

    /// Returns all unhandled ranges: the gaps, followed by the range after the last record.
    fn lacking(&self) -> impl Iterator<Item = (u64, u64)> {
        let last = self.last.1;
        let before = self.gaps.iter().copied().take_while(move |gap| gap.1 < last);
        before.chain([(last.saturating_add(1), u64::MAX)])
    }
}

/// Returns whether `record` was handled, given that `last` is the last handled record. Both are
/// pairs of time and number.
///
/// Within a term, both values increase with each record. If only one value increases, the record
/// comes from an older release without terms, and was appended after its journal was restored from
/// a backup.
pub(crate) fn was_handled(last: (u64, u64), record: (u64, u64)) -> bool {
    record == last || record.0 < last.0 && record.1 < last.1
}

/// Removes the term from the key of a position, which leaves the store, the journal and the actor.
pub(crate) fn of_any_term(key: &str) -> Option<String> {
    let (store, place) = (key.get(..16)?, key.get(32..)?);
    Some([store, place].concat())
}

/// Returns whether two position keys are equal apart from their terms.
pub(crate) fn is_of_any_term(one: &str, other: &str) -> bool {
    (one.get(..16), one.get(32..)) == (other.get(..16), other.get(32..))
}

/// Logs that positions were evicted because their actor exceeded [`ROOM_OF_ACTOR`].
pub(super) fn warn_of_forgotten(count: u64) {
    if count > 0 {
        tracing::warn!(
            count,
            "an actor here has followed more journals than its store keeps positions for, so those \
             with the oldest records are forgotten; `only_from` says who may send it records"
        );
    }
}

/// The maximum size of an actor's positions, in bytes. The limit allows about 130,000 positions
/// with typical names, and 15,000 with the longest names.
pub(super) const ROOM_OF_ACTOR: usize = 16 << 20;
/// The bytes that a position counts for, in addition to its key.
pub(super) const BESIDE_KEY: usize = 64;
/// The maximum number of gaps in a position; the oldest gaps are dropped first. The limit exists
/// because each transaction reads all gaps.
const MOST_GAPS: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::*;

    fn of(numbers: &[u64]) -> Position {
        let mut position = Position::default();
        numbers.iter().for_each(|number| position.note((10 * number, *number)));
        position
    }

    #[test]
    fn a_record_is_handled_if_one_of_two_has_noted_it_in_whatever_order() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..1_000 {
            let mut some = || (0..random.u8(..12)).map(|_| random.u64(1..20)).collect::<Vec<_>>();
            let (one, other) = (some(), some());
            let mut both = of(&one);
            both.join(&of(&other));
            for number in 1..21 {
                let is_noted = one.contains(&number) || other.contains(&number);
                assert_eq!(both.has((10 * number, number)), is_noted, "{one:?} {other:?}");
            }
        }
    }

    #[test]
    fn gaps_go_with_records_whose_numbers_others_take() {
        let mut position = of(&[1, 3, 6, 9]);
        position.note((1_000, 5));
        assert_eq!(position, Position { last: (1_000, 5), gaps: vec![(2, 2), (4, 4)] });
    }

    #[test]
    fn only_the_last_gaps_are_remembered() {
        let numbers: Vec<_> = (1..=MOST_GAPS as u64 + 1).map(|half| 2 * half).collect();
        let position = of(&numbers);
        assert!(position.has((10, 1)) && position.has_passed((30, 3)));
    }
}
