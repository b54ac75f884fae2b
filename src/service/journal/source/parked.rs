//! Parking and retrying: parks records that have exhausted their attempts, and redelivers parked
//! records on request.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::Source;
use crate::event::DeadLetter;
use crate::format;
use crate::node::clock::now;
use crate::path::ActorPath;
use crate::service::journal::follow::LONGEST_PAUSE;
use crate::service::journal::pdu::{Handled, Trouble};
use crate::service::journal::status::Passing;
use crate::store::{Outcome, Record, Step, StoreError};

/// The state of the retries of parked records.
#[derive(Default)]
pub(in crate::service::journal) struct Again {
    /// The value of the store's retry request counter when a search last found no record to retry.
    looked: Option<u64>,
    /// The value of the same counter when the scheduled records were last counted.
    counted: Option<u64>,
    /// The numbers of the records that are being retried.
    pub(super) numbers: Vec<u64>,
    /// The end of the backoff after a retry could not be delivered or the store failed.
    pub(in crate::service::journal) rests: Option<Instant>,
}

impl Source {
    /// Parks a record that has exhausted its attempts, and reports the record as a dead letter.
    ///
    /// # Errors
    ///
    /// Returns `StoreError` if the parked record cannot be written.
    pub(in crate::service::journal) async fn set_aside(
        &mut self,
        actor: &ActorPath,
        record: &Record,
        trouble: &Trouble,
    ) -> Result<(), StoreError> {
        let (number, tries) = (record.number, self.retry.max_attempts);
        self.keep_aside(record.clone(), trouble).await?;
        let manifest = self.formats.name(&self.store, record.format).ok();
        self.core.observers.dead_letter(trouble.reason, 1, || {
            let mut letter = DeadLetter::new(trouble.reason);
            letter.target = Some(actor.clone());
            letter.manifest = manifest.map(|name| format::wire_name(&name).to_owned());
            letter.peer = actor.address().cloned();
            letter.detail =
                Some(format!("record {number} was set aside after {tries} tries: {trouble}"));
            letter
        });
        Ok(())
    }

    async fn keep_aside(&self, record: Record, trouble: &Trouble) -> Result<Outcome, StoreError> {
        let (journal, follower) = (Arc::clone(&self.journal), Arc::clone(&self.follower));
        let (confirmed, why) = (self.confirmed(), trouble.to_string());
        // Only a single follower's next record extends its skipped range. A retried record is
        // before the offset, and the members of a group have no common position.
        let is_next = self.outflow.by == Passing::Follow && record.number > confirmed;
        let after = is_next.then_some(confirmed);
        let step = Step::SetAside { journal, follower, record, why, after };
        self.store.write(vec![step]).await
    }

    /// Returns the next parked record that is scheduled for a retry. The record is not returned
    /// again until it has been [retried](Self::tried_again) or [put back](Self::put_back).
    pub(in crate::service::journal) async fn asked(&mut self) -> Option<Record> {
        if self.again.rests.is_some_and(|until| until > now()) {
            return None;
        }
        self.again.rests = None;
        let times = self.store.tables().asked_times();
        if self.again.looked == Some(times) {
            return None;
        }
        let but = self.again.numbers.clone();
        let is_counted = self.again.counted == Some(times);
        let read = self.query(move |tables, journal, follower| -> Result<_, StoreError> {
            let next = tables.asked(journal, follower, &but)?;
            let count = match next {
                Some(_) if is_counted => None,
                Some(_) => Some(tables.count_asked(journal, follower)?),
                None => Some(but.len() as u64),
            };
            Ok((next, count))
        });
        let Some(Ok((next, count))) = read.await else {
            self.rest_asked();
            return None;
        };
        self.again.counted = Some(times);
        count.into_iter().for_each(|count| self.outflow.asked.store(count, Ordering::Relaxed));
        match &next {
            Some(record) => self.again.numbers.push(record.number),
            None => {
                self.again.looked = Some(times);
                // The parked record that caused a stall may have been discarded.
                self.clear_up_to(self.confirmed());
            }
        }
        next
    }

    /// Processes the result of retrying a parked record. A handled record is discarded, and a
    /// failed record is parked again. A record that did not reach an actor stays scheduled.
    pub(in crate::service::journal) async fn tried_again(
        &mut self,
        record: Option<Record>,
        handled: Handled,
    ) {
        let Some(record) = record else { return };
        let (number, Handled { through, trouble, .. }) = (record.number, handled);
        self.put_back(number);
        // A lost link counts as a failed attempt. Otherwise, a record that crashes every process
        // would be retried forever.
        let trouble = trouble.map(|it| if it.is_link_lost() { Trouble::fatal() } else { it });
        let written = match trouble {
            None if through == number => {
                let (journal, follower) = (Arc::clone(&self.journal), Arc::clone(&self.follower));
                let numbers = number..=number;
                self.store.write(vec![Step::Discard { journal, follower, numbers }]).await
            }
            Some(trouble) if trouble.is_its_fault() => self.keep_aside(record, &trouble).await,
            trouble => {
                trouble.into_iter().for_each(|why| self.note(number, why.to_string()));
                return self.rest_asked();
            }
        };
        self.outflow.clear(|other| other == number);
        match written {
            Ok(_) => {
                let left = self.outflow.asked.load(Ordering::Relaxed).saturating_sub(1);
                self.outflow.asked.store(left, Ordering::Relaxed);
            }
            Err(_) => self.rest_asked(),
        }
    }

    /// Marks a parked record as no longer in flight, so that `asked` can return the record again.
    pub(in crate::service::journal) fn put_back(&mut self, number: u64) {
        self.again.numbers.retain(|other| *other != number);
        self.again.looked = None;
    }

    fn rest_asked(&mut self) {
        self.again.rests = Some(now() + LONGEST_PAUSE);
    }
}
