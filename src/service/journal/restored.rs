//! Redelivery after a follower's store is restored from a backup. The store has lost the effects of
//! the records handled since the backup, so the follower receives those records again.
//!
//! ```text
//! journal                                    follower's node
//! offset 9 ── records from 10 ─────────────▶ exact position is 5
//! offset 5 ◀─ handled only up to record 5 ──
//!          ── records from 6 ──────────────▶ accepted
//! ```
//!
//! If the follower has no position in the term of the batch, the journal queries each earlier term
//! until it finds a position. The follower's last record number alone is not sufficient, because
//! the journal may have lost that record.
//!
//! The check is repeated for each new incarnation of the journal's node. That node may now run from
//! a newer file, with records that the restored store lacks.

use std::future::Future;
use std::sync::Arc;

use tokio::time::Instant;

use super::pdu::{Batch, BatchResult, Failure};
use super::source::Source;
use crate::address::Uid;
use crate::deterministic::HashMap;
use crate::event::Reason;
use crate::path::ActorPath;
use crate::store::{Store, Term, WriteOp, key_without_term};

/// The exact positions that the node's store contained at startup, keyed by the position key
/// without the term.
#[derive(Default)]
pub(super) struct StoredPositions(HashMap<String, ExactPosition>);

/// An exact position of an actor in a journal.
struct ExactPosition {
    /// The number of the last handled record.
    number: u64,
    /// How often the missing records were reported to the incarnation `reported_to` of the
    /// journal's node.
    report_count: u8,
    reported_to: Option<Uid>,
    /// Set once the check has passed: the incarnation that delivers the records, and the position
    /// key of their term.
    verified: Option<(Option<Uid>, Arc<str>)>,
}

impl ExactPosition {
    fn new(number: u64) -> Self {
        Self { number, report_count: 0, reported_to: None, verified: None }
    }
}

impl StoredPositions {
    pub(super) fn load(store: &Store) -> Self {
        let position = |(any_term_key, number)| (any_term_key, ExactPosition::new(number));
        Self(store.backend().exact_positions().into_iter().map(position).collect())
    }

    /// Adds an exact position that was read after startup. A known position is replaced only if its
    /// check has already passed.
    pub(super) fn insert(&mut self, any_term_key: String, number: u64) {
        let known = self.0.entry(any_term_key).or_insert(ExactPosition::new(number));
        if known.verified.is_some() {
            *known = ExactPosition::new(number);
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
    /// Returns the answer for the journal if records may be missing. After `MAX_GAP_REPORTS` such
    /// answers, the check passes: the records are no longer available, or were never meant for this
    /// follower.
    pub(super) fn check(
        &mut self,
        from: Option<Uid>,
        key: &Arc<str>,
        next: u64,
        last_in: impl Fn(&Arc<str>) -> u64,
    ) -> Result<(), BatchResult> {
        let Some(any_term_key) = key_without_term(key) else { return Ok(()) };
        let Some(ExactPosition { number, report_count, reported_to, verified }) =
            self.0.get_mut(&any_term_key)
        else {
            return Ok(());
        };
        if let Some((verified_for, term)) = verified.take() {
            if verified_for == from {
                *verified = Some((verified_for, Arc::clone(key)));
                return Ok(());
            }
            (*number, *report_count) =
                (Some(last_in(&term)).filter(|last| *last > 0).unwrap_or(*number), 0);
        }
        if std::mem::replace(reported_to, from) != from {
            // The previous incarnation ended before redelivering any records.
            *report_count = 0;
        }
        let last_in_term = last_in(key);
        // Never report a record of the batch, because the journal would treat that record as
        // handled.
        let through =
            if last_in_term > 0 { last_in_term } else { (*number).min(next.saturating_sub(1)) };
        let is_behind = next > through + 1;
        let may_be_behind = if last_in_term > 0 { is_behind } else { next > 1 };
        if may_be_behind && *report_count < MAX_GAP_REPORTS {
            *report_count += 1;
            let detail = format!(
                "the follower's store has no record after {through}; it may have been restored \
                 from a backup"
            );
            let reason = if last_in_term > 0 { IN_THIS_TERM } else { IN_ANOTHER_TERM };
            let failure = Some(Failure { reason, why: Some(detail) });
            return Err(BatchResult { through, failure, elapsed_ms: 0 });
        }
        *verified = Some((from, Arc::clone(key)));
        if is_behind {
            let (journal, actor) =
                any_term_key.get(17..).and_then(|rest| rest.split_once('\0')).unwrap_or_default();
            let first = through + 1;
            let last = next - 1;
            tracing::warn!(
                journal,
                actor,
                first,
                last,
                "actor continues without records that are missing from its store; they were \
                 parked or deleted; if the journal was also restored, its record numbers differ \
                 and none may be missing"
            );
        }
        Ok(())
    }
}

impl BatchResult {
    /// Creates an answer that asks the journal to confirm that a follower without a position starts
    /// at `first`. The journal confirms by resending the batch immediately.
    ///
    /// `has_store` means that the follower has a position store, which should have contained a
    /// position.
    pub(super) fn confirm_start(first: u64, has_store: bool) -> Self {
        let detail = "the actor has not handled any earlier record".to_owned();
        let reason = if has_store { IN_NO_TERM } else { IN_THIS_TERM };
        let failure = Some(Failure { reason, why: Some(detail) });
        Self { through: first.saturating_sub(1), failure, elapsed_ms: 0 }
    }

    /// Creates an answer that reports the last record that an actor has handled in a term, or 0 for
    /// no record.
    pub(super) fn in_term(through: u64) -> Self {
        Self { through, failure: Some(Failure::new(IN_THIS_TERM)), elapsed_ms: 0 }
    }

    /// Returns whether the answer reports missing records before `first`, the first record of the
    /// batch.
    pub(super) fn reports_gap_before(&self, first: u64) -> bool {
        let is_before = self.failure.is_some() && (1..first).contains(&self.through);
        is_before || self.refers_to_another_term()
    }

    fn refers_to_another_term(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.reason == IN_ANOTHER_TERM)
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
    pub(super) async fn find_last_handled<F: Future<Output = BatchResult>>(
        &self,
        actor: &ActorPath,
        answer: &BatchResult,
        ask: impl Fn(Batch) -> F,
    ) -> Result<u64, String> {
        if !answer.refers_to_another_term() {
            return Ok(answer.through);
        }
        let mut end = self.term.first.saturating_sub(1);
        while end > 0 {
            let term = self.term_of(end).await?;
            let BatchResult { through, failure, .. } = ask(self.position_query(actor, term)).await;
            match failure {
                Some(failure) if failure.reason == IN_THIS_TERM => {}
                Some(failure) => return Err(failure.to_string()),
                None => break,
            }
            if through > 0 {
                return Ok(through.min(end));
            }
            if end < *self.store.backend().retained(&self.journal).start() {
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
    fn position_query(&self, actor: &ActorPath, term: Term) -> Batch {
        let journal = self.journal.to_string();
        let follower = actor.local().to_owned();
        let formats = Vec::new();
        let records = Vec::new();
        Batch { source: term.id, journal, follower, is_shared: true, formats, records, name: None }
    }

    /// Rewinds the follower's offset to `number`, the last record known to the follower's store.
    /// Returns `false` if the follower has lost nothing.
    pub(super) async fn rewind(&mut self, answer: &BatchResult, number: u64) -> bool {
        let last = self.confirmed();
        if number >= last || self.has_skipped(number, last).await {
            self.warn_of_new_store(answer).await;
            return false;
        }
        if let Some(held_back) = self.core.log.admit() {
            let journal = &*self.journal;
            let follower = &*self.follower;
            tracing::warn!(
                journal,
                follower,
                last,
                number,
                held_back,
                "follower's store was restored from a backup; redelivering the records after this \
                 one"
            );
        }
        self.confirm(number);
        let journal = Arc::clone(&self.journal);
        let follower = Arc::clone(&self.follower);
        let written = self.store.write(vec![WriteOp::Rewind { journal, follower, number }]).await;
        // If the write failed, the offset is written again with the next records.
        self.saved = written.ok().map(|_| (number, Instant::now()));
        true
    }

    /// Logs a warning if the follower's store has no position although the journal has confirmed
    /// records. The effects of those records may be lost or may be stored elsewhere, and the
    /// journal cannot tell which.
    async fn warn_of_new_store(&self, answer: &BatchResult) {
        let last = self.confirmed();
        let is_new = answer.failure.as_ref().is_some_and(|failure| failure.reason == IN_NO_TERM);
        if !is_new || last == 0 || self.has_skipped(0, last).await {
            return;
        }
        if let Some(held_back) = self.core.log.admit() {
            let journal = &*self.journal;
            let follower = &*self.follower;
            tracing::warn!(
                journal,
                follower,
                last,
                held_back,
                "follower's store has no position for the records up to this one, and they will \
                 not be redelivered; if this is the wrong store, restart the follower's program \
                 with the correct one; if the store was lost, run `tellwire forget` for the \
                 follower and start it again to redeliver the records that are still retained"
            );
        }
    }

    /// Returns whether all records after `after` and up to `last` were parked, so the follower has
    /// handled none of them.
    async fn has_skipped(&self, after: u64, last: u64) -> bool {
        let read =
            self.query(|tables, journal, follower| tables.last_parked_run(journal, follower));
        let skipped = read.await.and_then(Result::ok);
        skipped.is_some_and(|run| run.last == last && after >= run.after)
    }
}

/// The reason code meaning that `through` refers to the term of the batch.
const IN_THIS_TERM: Reason = Reason::NotAccepted;
/// The reason code meaning that `through` refers to another term. The code is unambiguous, because
/// a node with a sink has no actors.
const IN_ANOTHER_TERM: Reason = Reason::SinkRefused;
/// The reason code meaning that the follower's store has no position for the journal in any term.
const IN_NO_TERM: Reason = Reason::MailboxGone;
/// How often missing records are reported to the journal. The report is repeated because an answer
/// can be lost.
const MAX_GAP_REPORTS: u8 = 3;

#[cfg(test)]
mod tests {
    use super::*;

    fn key(term: u8) -> Arc<str> {
        format!("{:016x}{term:016x}\0visits\0/user/billing", 7).into()
    }

    fn stored_positions() -> StoredPositions {
        StoredPositions(HashMap::from_iter([(
            key_without_term(&key(1)).unwrap(),
            ExactPosition::new(5),
        )]))
    }

    /// Runs the check for a batch from the incarnation `from` in `term`. The actor has handled 5
    /// records of term 1.
    fn check(
        positions: &mut StoredPositions,
        from: u64,
        term: u8,
        next: u64,
    ) -> Result<(), BatchResult> {
        let last_in = |term: &Arc<str>| if *term == key(1) { 5 } else { 0 };
        positions.check(Some(Uid::new(from)), &key(term), next, last_in)
    }

    #[test]
    fn gap_check_passes_after_max_reports_if_journal_does_not_rewind() {
        let mut ignoring = stored_positions();
        for _ in 0..MAX_GAP_REPORTS {
            assert_eq!(check(&mut ignoring, 1, 1, 9).unwrap_err().through, 5);
        }
        assert_eq!(check(&mut ignoring, 1, 1, 9), Ok(()));
        let mut restarting = stored_positions();
        for incarnation in 1..10 {
            assert!(
                check(&mut restarting, incarnation, 1, 9).is_err(),
                "the gap is reported to every incarnation"
            );
        }
        let mut rewinding = stored_positions();
        assert!(check(&mut rewinding, 1, 1, 9).is_err());
        assert_eq!(check(&mut rewinding, 1, 1, 6), Ok(()));
        assert_eq!(check(&mut rewinding, 1, 1, 9), Ok(()), "the missing records were redelivered");
        assert!(check(&mut rewinding, 2, 1, 9).is_err(), "a new incarnation may use another file");
        assert_eq!(
            check(&mut stored_positions(), 1, 2, 1),
            Ok(()),
            "no records precede the first one"
        );
        for next in [3, 6, 9] {
            let answer = check(&mut stored_positions(), 1, 2, next).unwrap_err();
            assert!(answer.refers_to_another_term() && answer.reports_gap_before(next), "{next}");
            assert!((1..next).contains(&answer.through), "{next}");
        }
    }
}
