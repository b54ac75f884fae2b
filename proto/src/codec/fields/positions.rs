//! Chooses the differences that are probed without any assumption about their types.
//!
//! Two structs may write the same names and still read different fields, because of
//! `skip_serializing` or `skip_deserializing`. No single probe confirms such a field for all
//! records, as it does for an alias. Each remaining difference is therefore probed in its own
//! record. If a value has too many of them, the [positions](super::diff::Record::position) in the
//! type take turns, so that a long list cannot crowd out another struct.

use std::collections::BTreeMap;

use super::aliases::Rename;
use super::shapes::Marks;
use super::survey::Added;

/// The first differences at each position in the type.
#[derive(Default)]
pub(super) struct Positions<'a>(BTreeMap<u64, Vec<Candidate<'a>>>);

struct Candidate<'a> {
    offset: usize,
    /// The name of a dropped field that other records lack.
    moved: Option<&'a [u8]>,
}

impl<'a> Positions<'a> {
    pub(super) fn insert(&mut self, position: u64, offset: usize, moved: Option<&'a [u8]>) {
        if self.0.len() < MAX_POSITIONS || self.0.contains_key(&position) {
            let candidates = self.0.entry(position).or_default();
            if candidates.len() < MAX_CANDIDATES {
                candidates.push(Candidate { offset, moved });
            }
        }
    }

    /// Removes the keys of confirmed aliases, which must be in the order of the input.
    pub(super) fn exclude(&mut self, aliases: &[Rename<'_>]) {
        for candidates in self.0.values_mut() {
            candidates.retain(|candidate| {
                aliases.binary_search_by_key(&candidate.offset, |alias| alias.old.start).is_err()
            });
        }
    }

    /// Returns the differences to probe, in batches whose specimens are short.
    pub(super) fn batches(&self, added: &Added<'_>) -> Vec<Marks> {
        let turn = |index: usize| self.0.values().filter_map(move |all| all.get(index));
        let chosen = Vec::from_iter((0..MAX_CANDIDATES).flat_map(turn).take(MAX_CANDIDATES));
        let marks = |batch: &[&Candidate<'_>]| {
            let mut marks = Marks::new();
            for candidate in batch {
                marks.insert(candidate.offset);
                let others = candidate.moved.and_then(|name| added.get(name));
                marks.extend(others.into_iter().flatten().map(|(other, _)| other.start));
            }
            marks
        };
        chosen.chunks(BATCH).map(marks).collect()
    }
}

/// The number of differences that are probed, which `remote_messages!` documents.
const MAX_CANDIDATES: usize = 128;
/// The number of stored positions, which limits the memory to about 12 MiB.
const MAX_POSITIONS: usize = 4096;
const BATCH: usize = 16;
