//! A host's access to the committed states and rows of its kind, from outside their entities.

use std::sync::Arc;

use super::index_audit::Verdict;
use super::kind::Kind;
use crate::event::brief;
use crate::node::core::Core;
use crate::service::entity::pdu::Payload;
use crate::service::entity::pdu::query::{MAX_PAGE_STATES, Selection};
use crate::service::entity::pdu::rows::RowSelection;
use crate::service::entity::pdu::states::{Refusal, Row, Rows, Versioned};
use crate::service::entity::runtime::EntityRuntime;
use crate::service::entity::storage::collections::{DeclaredCollection, MAX_NAME_BYTES};
use crate::store::indexes::{IndexGap, IndexRange, PageQuery, Scope, StatePage, StateRow};
use crate::store::{Store, StoreError, Version};

/// The stored states of a kind that this node hosts.
pub(crate) struct States {
    pub(super) core: Arc<Core>,
    pub(super) kind: Arc<Kind>,
    pub(super) runtime: Arc<EntityRuntime>,
    pub(super) store: Store,
}

impl States {
    /// Returns `None` if the kind is not persistent here, or if the cluster uses another store.
    pub(crate) fn new(
        core: &Arc<Core>,
        kind: &Arc<Kind>,
        runtime: &Arc<EntityRuntime>,
    ) -> Option<Self> {
        let store = runtime.store()?.store().clone();
        let states = Self {
            core: Arc::clone(core),
            kind: Arc::clone(kind),
            runtime: Arc::clone(runtime),
            store,
        };
        states.is_in_use().then_some(states)
    }

    /// Returns `false` if the cluster is known to use another store.
    pub(crate) fn is_in_use(&self) -> bool {
        self.kind.router.store_in_use().is_none_or(|id| id == self.store.id())
    }

    /// Reads a state, in one of the `accepted` wire names if possible.
    pub(crate) async fn get(
        &self,
        key: &Arc<str>,
        accepted: &[String],
    ) -> Result<Versioned, StoreError> {
        let stored = self.store.entity(&self.kind.name, key).await?;
        let version =
            stored.as_ref().map_or(Version::NONE, |(format, bytes)| Version::of(format, bytes));
        let mut state = stored.map(Payload::from);
        self.runtime.transcode_states(&self.core, Vec::from_iter(&mut state), accepted).await;
        Ok(Versioned { version: version.0, state })
    }

    /// Reads a page that fits into a message of `max_bytes`, unless its first state does not.
    pub(crate) async fn page(
        &self,
        selection: Selection,
        accepted: &[String],
        max_bytes: usize,
    ) -> Result<Rows, Refusal> {
        if selection.lacks_index() {
            return Err(Refusal::NeedsIndex);
        }
        let name = selection.index.clone().unwrap_or_default();
        let max_bytes = max_bytes.min(MAX_PAGE_BYTES);
        let limit = selection.limit;
        let query = PageQuery {
            kind: Arc::clone(&self.kind.name),
            scope: scope_of(selection),
            limit: limit.clamp(1, MAX_PAGE_STATES),
            max_bytes,
        };
        let is_declared = self.runtime.factory.indexes.iter().any(|index| *index.name == *name);
        // The verdict precedes the read, because a later verdict may be about a later build.
        let verdict = || Some(self.kind.index_verdicts()?.get(&name));
        let is_usable = !is_declared || verdict() == Some(Verdict::Current);
        match self.store.state_page(query).await? {
            Ok(page) if is_usable => {
                Ok(self.convert_page(page, accepted, max_bytes).await.emptied_if_zero(limit))
            }
            Err(IndexGap::Unregistered) if !is_declared => Err(Refusal::UnknownIndex(name)),
            Ok(_) | Err(_) => {
                self.wake_indexer();
                Err(Refusal::IndexBuilding(name))
            }
        }
    }

    async fn convert_page(&self, page: StatePage, accepted: &[String], max_bytes: usize) -> Rows {
        let row = |StateRow { value, key, state }| Row { value, key, state: state.into() };
        let mut rows = Vec::from_iter(page.rows.into_iter().map(row));
        let states = rows.iter_mut().map(|row| &mut row.state).collect();
        self.runtime.transcode_states(&self.core, states, accepted).await;
        fit(Rows { rows, has_more: page.has_more }, max_bytes)
    }

    pub(crate) fn collection(&self, name: &str) -> Result<&DeclaredCollection, Refusal> {
        let mut declared =
            self.runtime.store().into_iter().flat_map(|store| store.collections().iter());
        let collection = declared.find(|collection| *collection.name == *name);
        collection.ok_or_else(|| Refusal::UnknownCollection(brief(name, MAX_NAME_BYTES)))
    }

    /// Returns whether an entity has rows that no page contains, because they have another type of
    /// ID.
    pub(crate) async fn hides_rows(&self, key: &Arc<str>, name: &str) -> Result<bool, Refusal> {
        let query = self.collection(name)?.other_type_query(&self.kind.name, key);
        Ok(!self.store.rows(query).await?.rows.is_empty())
    }

    /// Reads a page of an entity's rows, in one of the `accepted` wire names if possible.
    pub(crate) async fn rows(
        &self,
        key: &Arc<str>,
        selection: RowSelection,
        accepted: &[String],
    ) -> Result<Rows, Refusal> {
        let collection = self.collection(&selection.collection)?;
        let range = selection.range.bounded().of_type(collection.id_type);
        let query = collection.query(&self.kind.name, key, range);
        let limit = query.limit;
        let stored = self.store.rows(query).await?;
        let row = |(id, value)| Row { value: id, key: String::new(), state: Payload::from(value) };
        let mut rows = Vec::from_iter(stored.rows.into_iter().map(row));
        let values = rows.iter_mut().map(|row| &mut row.state).collect();
        self.runtime.transcode_rows(&self.core, collection, values, accepted).await;
        let page = fit(Rows { rows, has_more: stored.has_more }, selection.max_bytes);
        Ok(page.emptied_if_zero(limit))
    }
}

/// Shortens a page to `max_bytes`, but keeps its first entry.
fn fit(mut page: Rows, max_bytes: usize) -> Rows {
    let mut bytes = 0;
    let fitting = page.rows.iter().take_while(|Row { value, key, state }| {
        bytes += value.len() + key.len() + state.format.len() + state.bytes.0.len() + ROW_OVERHEAD;
        bytes <= max_bytes
    });
    let count = fitting.count().max(1);
    page.has_more |= count < page.rows.len();
    page.rows.truncate(count);
    page
}

impl From<StoreError> for Refusal {
    fn from(error: StoreError) -> Self {
        Self::Store(error.to_string())
    }
}

fn scope_of(Selection { index, start, end, is_reversed, after, .. }: Selection) -> Scope {
    let Some(name) = index else { return Scope::After(after.unwrap_or_default().1) };
    let mut low = (start, String::new());
    let mut high = (end, String::new());
    match after {
        Some(after) if is_reversed => high = high.min(after),
        Some(after) => low = low.max(after),
        None => {}
    }
    Scope::Index(IndexRange { name: name.into(), low, high, is_reversed, must_be_complete: true })
}

pub(super) const MAX_PAGE_BYTES: usize = 4 << 20;

/// An upper bound for the encoded size of a row without its contents, in bytes.
const ROW_OVERHEAD: usize = 64;
