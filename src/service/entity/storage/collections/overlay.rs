//! Applies uncommitted changes to a page of stored rows.

use std::collections::BTreeMap;

use super::EncodedPage;
use crate::service::entity::pdu::rows::RowRange;
use crate::store::EncodedState;
use crate::store::collections::{MAX_PAGE_BYTES, StoredRows};

/// The uncommitted changes that can affect a page. `None` is a removal.
pub(super) struct Overlay(BTreeMap<Vec<u8>, Option<EncodedState>>);

impl Overlay {
    /// Copies changes, which must be ordered from the oldest to the newest.
    pub(super) fn new<'a>(
        changes: impl Iterator<Item = (&'a [u8], Option<&'a EncodedState>)>,
        range: &RowRange,
    ) -> Self {
        let mut latest = BTreeMap::new();
        latest.extend(changes.filter(|(id, _)| range.contains(id)));
        let mut copied = BTreeMap::new();
        // One row beyond the limit shows that the page has a successor.
        let mut rows = 0;
        while let Some((id, value)) = pop(&mut latest, range).filter(|_| rows <= range.limit) {
            rows += usize::from(value.is_some());
            copied.insert(id.to_vec(), value.cloned());
        }
        Self(copied)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn removals(&self) -> usize {
        self.0.values().filter(|value| value.is_none()).count()
    }

    /// Returns the page that results from the changes. If the store has more rows, the changes
    /// beyond its last row remain for a later call.
    pub(super) fn apply(&mut self, stored: StoredRows, range: &RowRange) -> EncodedPage {
        let mut rest = None;
        if let Some((last, _)) = stored.rows.last().filter(|_| stored.has_more) {
            rest.insert(range.clone()).skip_through(last.clone());
        }
        let mut merged = BTreeMap::from_iter(stored.rows);
        while let Some((id, value)) = pop(&mut self.0, range) {
            if rest.as_ref().is_some_and(|rest| rest.contains(&id)) {
                self.0.insert(id, value);
                break;
            }
            match value {
                Some(value) => merged.insert(id, value),
                None => merged.remove(&id),
            };
        }
        let mut page = EncodedPage { rows: Vec::new(), has_more: stored.has_more };
        let mut bytes = 0;
        while let Some((id, value)) = pop(&mut merged, range) {
            bytes += value.1.len();
            if page.rows.len() == range.limit || bytes > MAX_PAGE_BYTES && !page.rows.is_empty() {
                page.has_more = true;
                break;
            }
            page.rows.push((id, value));
        }
        page
    }
}

/// Takes the next entry in the direction of the range.
fn pop<K: Ord, V>(entries: &mut BTreeMap<K, V>, range: &RowRange) -> Option<(K, V)> {
    if range.is_reversed { entries.pop_last() } else { entries.pop_first() }
}
