//! Queries that run while the states change, and the checks of their results.

use std::collections::BTreeSet;

use fastrand::Rng;
use tellwire::entity::{Found, Query, ReadError};

use super::application::{Index, Log, Ticket, Write};
use super::{Caller, Case};
use crate::suite::properties::Property;
use crate::suite::workload::WAIT;

/// A query that matches at most one value of a state, so that a state reveals its own position.
#[derive(Debug, Clone, Copy)]
pub(super) struct Search {
    index: Option<Index>,
    prefix: &'static str,
    is_reversed: bool,
    limit: usize,
}

impl Search {
    pub(super) fn random(rng: &mut Rng) -> Self {
        let (index, prefix) = rng.choice(SELECTIONS).unwrap();
        Self { index, prefix, is_reversed: rng.bool(), limit: rng.usize(3..12) }
    }

    fn query(self) -> Query {
        let Some(index) = self.index else { return Query::all().limit(self.limit) };
        let query = Query::index(index.name()).prefix(self.prefix).limit(self.limit);
        if self.is_reversed { query.reverse() } else { query }
    }

    /// Returns the value by which a state matches.
    fn value_of(self, writes: &[Write]) -> Option<String> {
        let Some(index) = self.index else { return Some(String::new()) };
        index.values(writes).into_iter().find(|value| value.starts_with(self.prefix))
    }

    /// Returns whether the states match, and are in order without a repeated position.
    fn is_consistent(self, found: &[(String, Log)]) -> bool {
        let positions = found.iter().map(|(key, state)| Some((self.value_of(&state.0)?, key)));
        let Some(positions) = positions.collect::<Option<Vec<_>>>() else { return false };
        let is_sorted = positions.is_sorted_by(|first, next| (first > next) == self.is_reversed);
        BTreeSet::from_iter(&positions).len() == found.len() && (is_sorted || self.index.is_none())
    }
}

impl Caller {
    pub(super) async fn search(&self, search: Search) -> Result<(), ReadError> {
        let before = self.known();
        let Some(found) = self.find_all(search.query()).await? else { return Ok(()) };
        if !search.is_consistent(&found) {
            self.ledger.violate(Property::Indexing, format!("{search:?} returned {found:?}"));
        }
        for (key, state) in &found {
            self.check_state(Property::Reading, &before, key, Some(state)).await;
        }
        for (key, state) in &before.states {
            let is_omitted = found.iter().all(|(other, _)| other != key);
            if is_omitted && self.has_matched_since(search, key, state).await {
                self.ledger.violate(Property::Indexing, format!("{search:?} omitted {key}"));
            }
        }
        self.count(Case::Query);
        Ok(())
    }

    /// Returns the keys and states of all pages, or `None` if the index is not available.
    pub(super) async fn find_all(
        &self,
        mut query: Query,
    ) -> Result<Option<Vec<(String, Log)>>, ReadError> {
        let mut found = Vec::new();
        let gap = loop {
            let page = match self.node.find::<Ticket>(query.clone(), WAIT).await {
                Err(ReadError::IndexBuilding(_)) => break Case::IndexBuilding,
                Err(ReadError::UnknownIndex(name)) if name != Index::Status.name() => {
                    break Case::UnknownIndex;
                }
                page => page?,
            };
            let entries = page.entries.into_iter();
            found.extend(entries.map(|Found { key, state, .. }| (key, state.unwrap())));
            let Some(next) = page.next else { return Ok(Some(found)) };
            query = query.after(next);
            self.count(Case::LaterPage);
        };
        self.count(gap);
        Ok(None)
    }

    /// Returns whether all states of a ticket from `first` until now match by the same value.
    async fn has_matched_since(&self, search: Search, key: &str, first: &Log) -> bool {
        let Some(value) = search.value_of(&first.0) else { return false };
        let Some(Log(writes)) = self.stored(key).await else { return false };
        (first.0.len()..=writes.len())
            .all(|length| search.value_of(&writes[..length]).as_ref() == Some(&value))
    }
}

/// The index and the prefix of each search.
const SELECTIONS: [(Option<Index>, &str); 6] = [
    (None, ""),
    (Some(Index::Status), ""),
    (Some(Index::Status), "1"),
    (Some(Index::Tags), "0/"),
    (Some(Index::Tags), "1/"),
    (Some(Index::Size), ""),
];
