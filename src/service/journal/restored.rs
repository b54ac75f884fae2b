//! Followers whose store was put back from a backup: they get again what they have handled since,
//! as the store has lost what came of it.
//!
//! ```text
//! journal: confirmed up to 9 ── records from 10 on ──▶ node of the follower: its store is exact, and knows 5
//!          confirmed up to 5 ◀─ handled through 5, ──┘
//!                            └─ records from 6 on ──▶ taken
//! ```
//! A follower that knows nothing of the term of these records is asked about each term before, back
//! to one that it knows. Its last number says too little: the journal may have lost that record.
//!
//! That is looked at again whenever the node of the journal is another incarnation: it may run from
//! a later file now, which has records that the restored store lacks.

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

/// What the store of a node knew when that started, of actors of which it knew all.
#[derive(Default)]
pub(super) struct Remembered(HashMap<String, Position>);

/// An exact position of an actor in a journal.
struct Position {
    /// The last record that is handled.
    number: u64,
    /// How often the journal was told, and which incarnation of its node.
    told: u8,
    told_to: Option<Uid>,
    /// Who gives the actor records since that is settled, and the key of their term.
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

    /// Notes an exact position that was read later.
    pub(super) fn remember(&mut self, place: String, number: u64) {
        let known = self.0.entry(place).or_insert(Position::at(number));
        if known.settled.is_some() {
            *known = Position::at(number);
        }
    }

    /// Looks whether an actor lacks records before the `next` one that it has not handled, until it
    /// goes on there with what one incarnation gives it. `last_in` says which is the last one that
    /// it has handled in a term, by the key of that; 0 if none.
    ///
    /// Without one in this term, only the journal can tell: numbers of another term may be those of
    /// records that it has lost, if it was put back from a backup itself.
    ///
    /// # Errors
    /// What the journal is to be told. If that does not help, the records are not to be had any
    /// more, or were never the follower's.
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
            // The one that was told has ended before the actor got anything.
            *told = 0;
        }
        let own = last_in(key);
        // Never one of the batch: a journal of an older version would take it for handled.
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
    /// Asks the journal whether a follower that knows no record is to begin with this one. It
    /// comes again at once then. `has_store` says that a store should know some.
    pub(super) fn doubt(first: u64, has_store: bool) -> Self {
        let why = "it has handled no record before".to_owned();
        let reason = if has_store { IN_NO_TERM } else { IN_THIS_TERM };
        let trouble = Some(Trouble { reason, why: Some(why) });
        Self { through: first.saturating_sub(1), trouble, took: 0 }
    }

    /// Says which is the last record that an actor has handled in a term; 0 if none.
    pub(super) fn in_term(through: u64) -> Self {
        Self { through, trouble: Some(Trouble::of(IN_THIS_TERM)), took: 0 }
    }

    /// Returns whether the follower says that it lacks records before the first one of a batch.
    pub(super) fn lacks_before(&self, first: u64) -> bool {
        let is_before = self.trouble.is_some() && (1..first).contains(&self.through);
        is_before || self.is_of_another_term()
    }

    fn is_of_another_term(&self) -> bool {
        self.trouble.as_ref().is_some_and(|it| it.reason == IN_ANOTHER_TERM)
    }
}

impl Source {
    /// Returns the last record of this journal that the store of the follower knows, after its
    /// answer to the last batch.
    ///
    /// # Errors
    /// Why that is not known yet.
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
                // Its node is of an older version.
                _ => break,
            }
            if through > 0 {
                return Ok(through.min(end));
            }
            if end < *self.store.tables().there(&self.journal).start() {
                // No record from here back is kept, and nor are their terms.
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

    /// Makes the question how far an actor has come in a term.
    fn inquiry(&self, actor: &ActorPath, term: Term) -> Batch {
        let (journal, follower) = (self.journal.to_string(), actor.local().to_owned());
        let (formats, records) = (Vec::new(), Vec::new());
        Batch { source: term.id, journal, follower, is_shared: true, formats, records }
    }

    /// Has the follower go on behind the last record that its store knows. Returns false if it has
    /// lost nothing.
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
        // If it is not, that is tried again with the next records.
        self.saved = written.ok().map(|_| (number, Instant::now()));
        true
    }

    /// Says that a follower may lack all that it has confirmed: its store knows none of it, and
    /// nobody can tell whether what came of it is elsewhere.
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

    /// Returns whether a follower has handled nothing between two records, since those were set
    /// aside.
    async fn has_skipped(&self, after: u64, last: u64) -> bool {
        let read = self.query(|tables, journal, follower| tables.skipped(journal, follower));
        let skipped = read.await.and_then(Result::ok);
        skipped.is_some_and(|(from, through)| through == last && after >= from)
    }
}

/// Says that the number of a record is one of the term of the batch.
const IN_THIS_TERM: Reason = Reason::NotAccepted;
/// Says that it is one of another term. A node with a sink has no actors, so none is refused for
/// this.
const IN_ANOTHER_TERM: Reason = Reason::SinkRefused;
/// Says that its store knows no record of the journal at all. Older versions take it for the first
/// one.
const IN_NO_TERM: Reason = Reason::MailboxGone;
/// How often a journal is told that a follower lacks records: an answer can be lost.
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

    /// Has an incarnation bring records of a term to an actor that has handled 5 of the first one.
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
