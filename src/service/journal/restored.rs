//! Redelivery after a follower's store is restored from a backup. The store has lost the effects of
//! the records handled since the backup, so the follower receives those records again.
//!
//! ```text
//! journal: confirmed up to 9 ── records from 10 on ──▶ node of the follower: its store is exact, and knows 5
//!          confirmed up to 5 ◀─ handled through 5, ──┘
//!                            └─ records from 6 on ──▶ taken
//! ```
//!
//! If the follower has no position in the term of the batch, the journal queries each earlier term
//! until it finds a position. The follower's last record number alone is not sufficient, because
//! the journal may have lost that record.
//!
//! The check is repeated for each new incarnation of the journal's node. That node may now run from
//! a newer file, with records that the restored store lacks.

use std::collections::HashMap;
use std::future::Future;
use std::sync::Arc;

use tokio::time::Instant;

use super::pdu::{Batch, Handled, Trouble};
use super::source::Source;
use crate::address::Uid;
use crate::event::Reason;
use crate::path::ActorPath;
use crate::store::{Step, Store, Term, of_any_term};

/// The exact positions that the node's store contained at startup, keyed by the position key
/// without the term.
#[derive(Default)]
pub(super) struct Remembered(HashMap<String, Position>);

/// An exact position of an actor in a journal.
struct Position {
    /// The number of the last handled record.
    number: u64,
    /// How often the missing records were reported to the incarnation `told_to` of the journal's
    /// node.
    told: u8,
    told_to: Option<Uid>,
    /// Set once the check has passed: the incarnation that delivers the records, and the position
    /// key of their term.
    settled: Option<(Option<Uid>, Arc<str>)>,
}

impl Position {
    fn at(number: u64) -> Self {
        Self { number, told: 0, told_to: None, settled: None }
    }
}

impl Remembered {
    pub(super) fn of(store: &Store) -> Self {
        let position = |(place, number)| (place, Position::at(number));
        Self(store.tables().exact().into_iter().map(position).collect())
    }

    /// Adds an exact position that was read after startup. A known position is replaced only if its
    /// check has already passed.
    pub(super) fn remember(&mut self, place: String, number: u64) {
        let known = self.0.entry(place).or_insert(Position::at(number));
        if known.settled.is_some() {
            *known = Position::at(number);
        }
    }

    /// Checks whether an actor lacks records before `next`, the first unhandled record of a batch.
    ///
    /// Once the check has passed, it is skipped for further batches from the same incarnation.
    /// `last_in` maps the key of a term to the last record handled in that term, or 0.
    ///
    /// If the actor has handled no record in the batch's term, only the journal can decide. If the
    /// journal was restored too, the numbers of another term may refer to records that the journal
    /// has lost.
    ///
    /// # Errors
    ///
    /// Returns the answer for the journal if records may be missing. After `TIMES_TOLD` such
    /// answers, the check passes: the records are no longer available, or were never meant for this
    /// follower.
    pub(super) fn check(
        &mut self,
        (from, key): (Option<Uid>, &Arc<str>),
        next: u64,
        last_in: impl Fn(&Arc<str>) -> u64,
    ) -> Result<(), Handled> {
        let Some(place) = of_any_term(key) else { return Ok(()) };
        let Some(Position { number, told, told_to, settled }) = self.0.get_mut(&place) else {
            return Ok(());
        };
        if let Some((by, term)) = settled.take() {
            if by == from {
                *settled = Some((by, Arc::clone(key)));
                return Ok(());
            }
            (*number, *told) = (Some(last_in(&term)).filter(|it| *it > 0).unwrap_or(*number), 0);
        }
        if std::mem::replace(told_to, from) != from {
            // The previous incarnation ended before redelivering any records.
            *told = 0;
        }
        let own = last_in(key);
        // Never report a record of the batch, because an older journal version would treat that
        // record as handled.
        let through = if own > 0 { own } else { (*number).min(next.saturating_sub(1)) };
        let is_behind = next > through + 1;
        let may_be_behind = if own > 0 { is_behind } else { next > 1 };
        if may_be_behind && *told < TIMES_TOLD {
            *told += 1;
            let why = format!("its store knows no record behind {through}: it may be a backup");
            let reason = if own > 0 { IN_THIS_TERM } else { IN_ANOTHER_TERM };
            let trouble = Some(Trouble { reason, why: Some(why) });
            return Err(Handled { through, trouble, took: 0 });
        }
        *settled = Some((from, Arc::clone(key)));
        if is_behind {
            let (journal, actor) =
                place.get(17..).and_then(|it| it.split_once('\0')).unwrap_or_default();
            let (first, last) = (through + 1, next - 1);
            tracing::warn!(
                journal,
                actor,
                first,
                last,
                "an actor goes on without records that its store does not know: they were set aside or removed, \
                 or the node of the journal is of an older version; or none is missing, and the journal was \
                 restored too, so that its numbers are others"
            );
        }
        Ok(())
    }
}

impl Handled {
    /// Creates an answer that asks the journal to confirm that a follower without a position starts
    /// at `first`. The journal confirms by resending the batch immediately.
    ///
    /// `has_store` means that the follower has a position store, which should have contained a
    /// position.
    pub(super) fn doubt(first: u64, has_store: bool) -> Self {
        let why = "it has handled no record before".to_owned();
        let reason = if has_store { IN_NO_TERM } else { IN_THIS_TERM };
        let trouble = Some(Trouble { reason, why: Some(why) });
        Self { through: first.saturating_sub(1), trouble, took: 0 }
    }

    /// Creates an answer that reports the last record that an actor has handled in a term, or 0 for
    /// no record.
    pub(super) fn in_term(through: u64) -> Self {
        Self { through, trouble: Some(Trouble::of(IN_THIS_TERM)), took: 0 }
    }

    /// Returns whether the answer reports missing records before `first`, the first record of the
    /// batch.
    pub(super) fn lacks_before(&self, first: u64) -> bool {
        let is_before = self.trouble.is_some() && (1..first).contains(&self.through);
        is_before || self.is_of_another_term()
    }

    fn is_of_another_term(&self) -> bool {
        self.trouble.as_ref().is_some_and(|it| it.reason == IN_ANOTHER_TERM)
    }
}

impl Source {
    /// Returns the last record of this journal that the follower's store has marked as handled,
    /// given the follower's answer to the last batch. Queries earlier terms with `ask` if
    /// necessary.
    ///
    /// # Errors
    ///
    /// Returns a description of the failure if a term cannot be read or a query fails.
    pub(super) async fn last_known<F: Future<Output = Handled>>(
        &self,
        (actor, answer): (&ActorPath, &Handled),
        ask: impl Fn(Batch) -> F,
    ) -> Result<u64, String> {
        if !answer.is_of_another_term() {
            return Ok(answer.through);
        }
        let mut end = self.term.first.saturating_sub(1);
        while end > 0 {
            let term = self.term_of(end).await?;
            let Handled { through, trouble, .. } = ask(self.inquiry(actor, term)).await;
            match trouble {
                Some(trouble) if trouble.reason == IN_THIS_TERM => {}
                Some(trouble) if trouble.reason != Reason::Malformed => {
                    return Err(trouble.to_string());
                }
                // The follower's node runs an older version, which does not support the query.
                _ => break,
            }
            if through > 0 {
                return Ok(through.min(end));
            }
            if end < *self.store.tables().there(&self.journal).start() {
                // Retention has deleted all earlier records, together with their terms.
                break;
            }
            end = term.first.saturating_sub(1);
        }
        Ok(answer.through.min(end))
    }

    async fn term_of(&self, number: u64) -> Result<Term, String> {
        let term = self.query(move |tables, journal, _| tables.term(journal, number)).await;
        term.ok_or(Reason::NodeStopped.text())?.map_err(|error| error.to_string())
    }

    /// Builds a query for the actor's position in `term`.
    fn inquiry(&self, actor: &ActorPath, term: Term) -> Batch {
        let (journal, follower) = (self.journal.to_string(), actor.local().to_owned());
        let (formats, records) = (Vec::new(), Vec::new());
        Batch { source: term.id, journal, follower, is_shared: true, formats, records }
    }

    /// Rewinds the follower's offset to `number`, the last record known to the follower's store.
    /// Returns `false` if the follower has lost nothing.
    pub(super) async fn go_back(&mut self, answer: &Handled, number: u64) -> bool {
        let last = self.confirmed();
        if number >= last || self.has_skipped(number, last).await {
            self.warn_of_new_store(answer).await;
            return false;
        }
        if let Some(held_back) = self.core.log.admit() {
            let (journal, follower) = (&*self.journal, &*self.follower);
            tracing::warn!(
                journal,
                follower,
                last,
                number,
                held_back,
                "a follower whose store was restored gets again what is behind this record"
            );
        }
        self.confirm(number);
        let (journal, follower) = (Arc::clone(&self.journal), Arc::clone(&self.follower));
        let written = self.store.write(vec![Step::GoBack { journal, follower, number }]).await;
        // If the write failed, the offset is written again with the next records.
        self.saved = written.ok().map(|_| (number, Instant::now()));
        true
    }

    /// Logs a warning if the follower's store has no position although the journal has confirmed
    /// records. The effects of those records may be lost or may be stored elsewhere, and the
    /// journal cannot tell which.
    async fn warn_of_new_store(&self, answer: &Handled) {
        let last = self.confirmed();
        let is_new = answer.trouble.as_ref().is_some_and(|it| it.reason == IN_NO_TERM);
        if !is_new || last == 0 || self.has_skipped(0, last).await {
            return;
        }
        if let Some(held_back) = self.core.log.admit() {
            let (journal, follower) = (&*self.journal, &*self.follower);
            tracing::warn!(
                journal,
                follower,
                last,
                held_back,
                "the store of a follower knows none of the records up to this one, and it does not get them again: \
                 if that is the wrong store, start its program with the right one; \
                 if that one is lost, `tellwire forget` the follower and have it follow again, \
                 and it gets those that are still kept"
            );
        }
    }

    /// Returns whether all records after `after` and up to `last` were parked, so the follower has
    /// handled none of them.
    async fn has_skipped(&self, after: u64, last: u64) -> bool {
        let read = self.query(|tables, journal, follower| tables.skipped(journal, follower));
        let skipped = read.await.and_then(Result::ok);
        skipped.is_some_and(|(from, through)| through == last && after >= from)
    }
}

/// The reason code meaning that `through` refers to the term of the batch.
const IN_THIS_TERM: Reason = Reason::NotAccepted;
/// The reason code meaning that `through` refers to another term. The code is unambiguous, because
/// a node with a sink has no actors.
const IN_ANOTHER_TERM: Reason = Reason::SinkRefused;
/// The reason code meaning that the follower's store has no position for the journal in any term.
/// Older versions treat this code like `IN_THIS_TERM`.
const IN_NO_TERM: Reason = Reason::MailboxGone;
/// How often missing records are reported to the journal. The report is repeated because an answer
/// can be lost.
const TIMES_TOLD: u8 = 3;

#[cfg(test)]
mod tests {
    use super::*;

    fn key(term: u8) -> Arc<str> {
        format!("{:016x}{term:016x}\0visits\0/user/billing", 7).into()
    }

    fn remembered() -> Remembered {
        Remembered(HashMap::from([(of_any_term(&key(1)).unwrap(), Position::at(5))]))
    }

    /// Runs the check for a batch from the incarnation `from` in `term`. The actor has handled 5
    /// records of term 1.
    fn check(known: &mut Remembered, (from, term): (u64, u8), next: u64) -> Result<(), Handled> {
        let last_in = |term: &Arc<str>| if *term == key(1) { 5 } else { 0 };
        known.check((Some(Uid::new(from)), &key(term)), next, last_in)
    }

    #[test]
    fn a_journal_that_does_not_go_back_has_its_way_after_some_answers() {
        let mut deaf = remembered();
        for _ in 0..TIMES_TOLD {
            assert_eq!(check(&mut deaf, (1, 1), 9).unwrap_err().through, 5);
        }
        assert_eq!(check(&mut deaf, (1, 1), 9), Ok(()));
        let mut restarting = remembered();
        for incarnation in 1..10 {
            assert!(check(&mut restarting, (incarnation, 1), 9).is_err(), "each one is told");
        }
        let mut willing = remembered();
        assert!(check(&mut willing, (1, 1), 9).is_err());
        assert_eq!(check(&mut willing, (1, 1), 6), Ok(()));
        assert_eq!(check(&mut willing, (1, 1), 9), Ok(()), "it has got the others");
        assert!(check(&mut willing, (2, 1), 9).is_err(), "that one may have another file");
        assert_eq!(check(&mut remembered(), (1, 2), 1), Ok(()), "there is nothing before");
        for next in [3, 6, 9] {
            let answer = check(&mut remembered(), (1, 2), next).unwrap_err();
            assert!(answer.is_of_another_term() && answer.lacks_before(next), "{next}");
            assert!((1..next).contains(&answer.through), "{next}");
        }
    }
}
