//! Records that a follower has failed with too often: they are set aside, and tried again when
//! somebody asks for that.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::Source;
use crate::event::DeadLetter;
use crate::format;
use crate::node::clock::now;
use crate::path::ActorPath;
use crate::service::journal::follow::LONGEST_PAUSE;
use crate::service::journal::outflows::Passing;
use crate::service::journal::pdu::{Handled, Trouble};
use crate::store::{Outcome, Record, Step, StoreError};

/// How far trying again has come.
#[derive(Default)]
pub(in crate::service::journal) struct Again {
    /// When it was last looked what is to be tried again, as the store counts that.
    looked: Option<u64>,
    /// When those were counted last.
    counted: Option<u64>,
    /// The records that are being tried again.
    pub(super) numbers: Vec<u64>,
    /// Until when nothing is tried again, since nobody was there for it.
    pub(in crate::service::journal) rests: Option<Instant>,
}

impl Source {
    /// Keeps a record that has failed too often until somebody has it tried again, and makes it a
    /// dead letter.
    ///
    /// # Errors
    /// The store cannot keep it.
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
        // One that is tried again lies behind the follower, and the members of a group are not all
        // at one place.
        let is_next = self.outflow.by == Passing::Follow && record.number > confirmed;
        let after = is_next.then_some(confirmed);
        let step = Step::SetAside { journal, follower, record, why, after };
        self.store.write(vec![step]).await
    }

    /// Returns the next record that was set aside and is to be tried again. It comes no second time
    /// before it [was](Self::tried_again), or is [put back](Self::put_back).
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
                // One that was in the way may have been discarded.
                self.clear_up_to(self.confirmed());
            }
        }
        next
    }

    /// Notes what has become of a record that was tried again: it is handled, or set aside again,
    /// or still to be tried if nobody has had it.
    pub(in crate::service::journal) async fn tried_again(
        &mut self,
        record: Option<Record>,
        handled: Handled,
    ) {
        let Some(record) = record else { return };
        let (number, Handled { through, trouble, .. }) = (record.number, handled);
        self.put_back(number);
        // Else one that ends each process would go on with that for ever.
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

    /// Notes that nobody has a record that was to be tried again.
    pub(in crate::service::journal) fn put_back(&mut self, number: u64) {
        self.again.numbers.retain(|other| *other != number);
        self.again.looked = None;
    }

    fn rest_asked(&mut self) {
        self.again.rests = Some(now() + LONGEST_PAUSE);
    }
}
