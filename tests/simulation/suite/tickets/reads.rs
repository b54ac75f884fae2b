//! Reads and observers, and the checks of each state that they return.

use std::time::Duration;

use tellwire::entity::{ReadError, StateStream};
use tokio::time::sleep;

use super::application::{Log, Ticket};
use super::{Caller, Case, Known};
use crate::suite::probes;
use crate::suite::properties::Property;
use crate::suite::workload::WAIT;

impl Caller {
    pub(super) async fn read(&self, key: &str) -> Result<(), ReadError> {
        let before = self.known();
        let state = self.node.entity_of::<Ticket>(key).read(WAIT).await?;
        self.check_state(Property::Reading, &before, key, state.as_ref()).await;
        self.count(Case::Read);
        Ok(())
    }

    /// Opens a stream, and returns it with its first state.
    pub(super) async fn observe(
        &self,
        key: &str,
    ) -> Result<(StateStream<Log>, Option<Log>), ReadError> {
        let before = self.known();
        let mut stream = self.node.entity_of::<Ticket>(key).observe(WAIT).await?;
        let first = stream.next().await.unwrap()?;
        self.check_state(Property::Observation, &before, key, first.as_ref()).await;
        Ok((stream, first))
    }

    /// Observes a ticket until it is purged, with a new stream after each error.
    pub(super) fn start_observer(&self, key: &str) {
        self.set_observed(key, None);
        let caller = self.clone();
        let key = key.to_owned();
        self.world.spawn(async move {
            loop {
                if !probes::is_shutting_down(&caller.node) {
                    let Err(error) = caller.follow(&key).await else { return };
                    caller.report_failure(format!("an observer of {key} failed: {error}"));
                }
                sleep(REOPEN_DELAY).await;
            }
        });
    }

    /// Checks that a state is committed, and is not older than what was known `before` the call.
    pub(super) async fn check_state(
        &self,
        property: Property,
        before: &Known,
        key: &str,
        state: Option<&Log>,
    ) {
        self.check_order(property, key, before.states.get(key), state);
        let Some(state) = state else { return };
        if before.purged.contains(key) {
            self.ledger.violate(Property::Erasure, format!("{key} was seen after its purge"));
        }
        let includes_state = |later: &Log| later.0.starts_with(&state.0);
        if before.states.get(key).is_some_and(includes_state) {
            return;
        }
        match self.stored(key).await {
            Some(stored) if includes_state(&stored) => self.add_commit(key, state),
            None if self.is_purging(key) => {}
            stored => {
                let text = format!("{key} was seen as {state:?}, but is stored as {stored:?}");
                self.ledger.violate(property, text);
            }
        }
    }

    /// Records a state that was acknowledged, or found in the database.
    pub(super) fn add_commit(&self, key: &str, state: &Log) {
        let mut entries = self.ledger.entries();
        let known = entries.tickets.known.states.entry(key.to_owned()).or_default();
        if state.0.starts_with(&known.0) {
            known.clone_from(state);
        } else if !known.0.starts_with(&state.0) {
            let text = format!("{key} has committed both {known:?} and {state:?}");
            drop(entries);
            self.ledger.violate(Property::Durability, text);
        }
    }

    async fn follow(&self, key: &str) -> Result<(), ReadError> {
        let (mut stream, mut last) = self.observe(key).await?;
        loop {
            self.set_observed(key, last.clone());
            if last.is_none() && self.is_purging(key) {
                self.count(Case::ObservedPurge);
                return Ok(());
            }
            let state = stream.next().await.unwrap()?;
            if state == last {
                self.ledger.violate(Property::Observation, format!("{key} repeated {state:?}"));
            }
            self.check_order(Property::Observation, key, last.as_ref(), state.as_ref());
            // Only the first state of a stream must include the latest commit.
            self.check_state(Property::Observation, &Known::default(), key, state.as_ref()).await;
            self.count(self.world.host().map_or(Case::ChangeAtClient, |_| Case::ChangeAtHost));
            last = state;
        }
    }

    fn check_order(&self, property: Property, key: &str, old: Option<&Log>, new: Option<&Log>) {
        let Some(old) = old else { return };
        if !new.map_or_else(|| self.is_purging(key), |new| new.0.starts_with(&old.0)) {
            self.ledger.violate(property, format!("{key} was seen as {new:?} after {old:?}"));
        }
    }

    fn set_observed(&self, key: &str, state: Option<Log>) {
        self.ledger.entries().tickets.observed.insert((self.world.host(), key.to_owned()), state);
    }
}

const REOPEN_DELAY: Duration = Duration::from_secs(1);
