//! Stored states for operators, who have no Rust types: finds a host, and chooses an encoding.

use std::slice::from_ref;
use std::sync::Arc;
use std::time::Duration;

use super::metrics::{hosted_kind, remote_reader};
use crate::address::Address;
use crate::format;
use crate::node::Encoded;
use crate::node::core::Core;
use crate::service::entity::error::ReadError;
use crate::service::entity::host::edits::EditError;
use crate::service::entity::host::states::States;
use crate::service::entity::pdu::Payload;
use crate::service::entity::pdu::query::{Cursor, Query};
use crate::service::entity::pdu::rows::{IdType, RowId, RowRange, RowSelection, Span, id_text};
use crate::service::entity::pdu::states::Versioned;
pub(crate) use crate::service::entity::pdu::states::{Action, Row};
use crate::service::entity::runtime::EntityRuntime;
use crate::store::StoreError;

/// The stored states of a kind that this node hosts.
pub(crate) struct Inspector {
    core: Arc<Core>,
    kind: Arc<str>,
    runtime: Arc<EntityRuntime>,
    states: States,
}

/// The reason why this node cannot inspect the states of a kind.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unavailable {
    #[error("has no reachable host; see `tellwire entities` and `tellwire explain`")]
    NoHost,
    #[error("is not persistent, so it has no stored states")]
    NotPersistent,
}

/// A stored state, prepared for display.
pub(crate) struct Inspected {
    pub(crate) version: u64,
    pub(crate) stored_type: String,
    pub(crate) stored_bytes: usize,
    /// The state with the [JSON name](Inspector::json_name) or else the
    /// [own name](Inspector::own_name) of its type, or as stored if it cannot be converted.
    pub(crate) state: Encoded,
    pub(crate) error: Option<String>,
}

/// Selects a page of rows.
#[derive(Clone, Copy)]
pub(crate) struct PageOptions<'a> {
    /// The last ID of the previous page, as text.
    pub(crate) after: Option<&'a str>,
    pub(crate) is_reversed: bool,
    pub(crate) limit: Option<usize>,
}

impl PageOptions<'_> {
    fn range<I: RowId>(&self, after: Option<I>) -> RowRange {
        let span = Span::<I>::all().after(after);
        if self.is_reversed { span.reverse() } else { span }.into_range()
    }
}

/// Returns another member that can inspect a kind, unless this node can.
pub(crate) fn other_host(core: &Arc<Core>, kind: &str) -> Option<Address> {
    remote_reader(core, kind).filter(|_| Inspector::open(core, kind).is_err())
}

impl Inspector {
    pub(crate) fn open(core: &Arc<Core>, kind: &str) -> Result<Self, Unavailable> {
        let kind = hosted_kind(core, kind).ok_or(Unavailable::NoHost)?;
        let runtime = kind.runtime().ok_or(Unavailable::NoHost)?;
        runtime.store().ok_or(Unavailable::NotPersistent)?;
        // Until the cluster has chosen its store, the local store may be the wrong one.
        let states = kind.router.store_in_use().and_then(|_| States::new(core, &kind, &runtime));
        let states = states.ok_or(Unavailable::NoHost)?;
        Ok(Self { core: Arc::clone(core), kind: Arc::clone(&kind.name), runtime, states })
    }

    pub(crate) fn index_names(&self) -> Vec<String> {
        self.runtime.factory.indexes.iter().map(|index| index.name.to_string()).collect()
    }

    pub(crate) fn collection_names(&self) -> Vec<String> {
        let declared =
            self.runtime.store().into_iter().flat_map(|store| store.collections().iter());
        declared.map(|collection| collection.name.to_string()).collect()
    }

    /// Reads a page of an entity's rows, in JSON if possible. Returns each ID as text, and whether
    /// more rows follow.
    pub(crate) async fn rows(
        &self,
        key: &str,
        collection: &str,
        page: PageOptions<'_>,
    ) -> Result<(Vec<(String, Encoded)>, bool), String> {
        let declared = self.states.collection(collection).map_err(|_| {
            let names = self.collection_names().join(", ");
            format!("the kind has no collection `{collection}`; its collections are [{names}]")
        })?;
        let mut range = match declared.id_type {
            IdType::Number => {
                let after = page.after.map(|id| id.trim().parse::<u64>()).transpose();
                page.range(after.map_err(|_| format!("the IDs of `{collection}` are numbers"))?)
            }
            IdType::Text => page.range(page.after.map(str::to_owned)),
        };
        range.limit = page.limit.unwrap_or(range.limit);
        let selection =
            RowSelection { collection: collection.into(), range, max_bytes: PAGE_BYTES };
        let rows = self.states.rows(&key.into(), selection, from_ref(&declared.json_name)).await;
        let rows = rows.map_err(|refusal| ReadError::from(refusal).to_string())?;
        let listed = |Row { value, state: Payload { format, bytes }, .. }| {
            let wire_name = format::wire_name(&format).to_owned();
            (id_text(&value), Encoded { wire_name, payload: bytes.0 })
        };
        Ok((rows.rows.into_iter().map(listed).collect(), rows.has_more))
    }

    /// Returns the preferred wire name of the state's type.
    pub(crate) fn own_name(&self) -> Option<&str> {
        self.runtime.factory.codec.as_ref()?.wire_names.first().map(String::as_str)
    }

    /// Returns the wire name of the type's current version in JSON. An earlier version does not
    /// qualify, because an edit in that version would lose the newer fields.
    pub(crate) fn json_name(&self) -> Option<String> {
        let name = format!("json:{}", self.own_name()?.split_once(':')?.1);
        self.runtime.factory.codec.as_ref()?.wire_names.contains(&name).then_some(name)
    }

    /// Decodes a state from JSON and encodes it again. Returns `None` if either step fails, or if
    /// the type is defined in another language.
    pub(crate) fn reencode_json(&self, json: &[u8]) -> Option<Vec<u8>> {
        let name = self.json_name()?;
        Some(self.transcode(&(name.clone(), json.to_vec()).into(), name)?.bytes.0)
    }

    /// Reads a page of states in their stored form, and the cursor of the next page.
    pub(crate) async fn page(&self, query: Query) -> Result<(Vec<Row>, Option<Cursor>), ReadError> {
        let fingerprint = query.fingerprint(&self.kind);
        let selection = query.into_selection(&self.kind).ok_or(ReadError::CursorMismatch)?;
        let page = self.states.page(selection, &[], usize::MAX).await?;
        let next = page.next(fingerprint);
        Ok((page.rows, next))
    }

    pub(crate) async fn version(&self, key: &str) -> Result<u64, StoreError> {
        Ok(self.states.get(&key.into(), &[]).await?.version)
    }

    pub(crate) async fn get(&self, key: &str) -> Result<Option<Inspected>, StoreError> {
        let Versioned { version, state } = self.states.get(&key.into(), &[]).await?;
        let Some(stored) = state else { return Ok(None) };
        Ok(Some(self.inspect(version, stored).await))
    }

    /// Returns whether this version of a state has fields that this build keeps for another build.
    pub(crate) async fn has_kept_fields(
        &self,
        key: &str,
        version: u64,
    ) -> Result<bool, StoreError> {
        let stored = self.states.get(&key.into(), &[]).await?;
        let may_have_them =
            |state: &Payload| stored.version == version && state.format.contains('~');
        let Some(state) = stored.state.filter(may_have_them) else { return Ok(false) };
        let actor = self.runtime.load_state(&self.core, state.into()).await;
        Ok(actor.is_ok_and(|actor| actor.kept().is_some()))
    }

    pub(crate) async fn edit(
        &self,
        key: &str,
        action: Action,
        wait: Duration,
    ) -> Result<(), EditError> {
        self.states.edit(key, action, wait).await
    }

    pub(crate) async fn reindex(&self) -> Result<Vec<String>, StoreError> {
        self.states.reindex().await
    }

    async fn inspect(&self, version: u64, stored: Payload) -> Inspected {
        let stored_type = format::wire_name(&stored.format).to_owned();
        let stored_bytes = stored.bytes.0.len();
        let error = self.runtime.load_state(&self.core, stored.clone().into()).await.err();
        let error = error.filter(|_| self.runtime.factory.codec.is_some());
        let Payload { format, bytes } = self.editable(stored).await;
        let state = Encoded { wire_name: format::wire_name(&format).to_owned(), payload: bytes.0 };
        Inspected { version, stored_type, stored_bytes, state, error }
    }

    /// Converts a state to JSON, or to the type's preferred format if JSON would change the state.
    async fn editable(&self, mut stored: Payload) -> Payload {
        if let Some(name) = self.json_name() {
            let mut json = stored.clone();
            self.runtime.transcode_states(&self.core, vec![&mut json], from_ref(&name)).await;
            // Sizes are compared, because the order of a hash map differs with each decoding.
            if format::wire_name(&json.format) == name && self.size(&json) == self.size(&stored) {
                return json;
            }
        }
        let own_name = self.own_name().map(str::to_owned);
        self.runtime.transcode_states(&self.core, vec![&mut stored], own_name.as_slice()).await;
        // Bytes without names are edited in this build's layout.
        let has_layout = stored.format.contains('~') || stored.format.starts_with("bincode:");
        let own_name = own_name.filter(|_| has_layout && stored.format != self.own_format());
        own_name.and_then(|name| self.transcode(&stored, name)).unwrap_or(stored)
    }

    /// Returns this build's format of the state, which is empty without a Rust type.
    fn own_format(&self) -> &'static str {
        self.runtime.factory.codec.as_ref().map_or("", |codec| (codec.format)())
    }

    /// Prepares an operator's input for the owner, which treats it like a stored state.
    pub(crate) fn to_stored(&self, input: Encoded) -> Payload {
        let Encoded { wire_name, payload } = input;
        if wire_name.starts_with("json:") {
            // The operator has been told about unknown fields, which an evolving type would refuse.
            return (wire_name, self.reencode_json(&payload).unwrap_or(payload)).into();
        }
        (format::join(&wire_name, format::split(self.own_format()).1), payload).into()
    }

    /// Returns the size of a state in the preferred format of its Rust type.
    fn size(&self, state: &Payload) -> Option<usize> {
        Some(self.transcode(state, self.own_name()?.to_owned())?.bytes.0.len())
    }

    fn transcode(&self, state: &Payload, wire_name: String) -> Option<Payload> {
        (self.runtime.factory.codec.as_ref()?.transcode)(&self.core, state, &[wire_name])
    }
}

/// The size at which a page of rows ends, in bytes.
const PAGE_BYTES: usize = 256 << 10;
