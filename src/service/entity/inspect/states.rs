//! Stored states for operators, who have no Rust types: finds a host, and chooses an encoding.

use std::slice::from_ref;
use std::sync::Arc;
use std::time::Duration;

use super::metrics::{hosted_kind, remote_reader};
use crate::address::Address;
use crate::codec::format::{UnknownKeys, json_form, parse, without_exact};
use crate::format;
use crate::node::Encoded;
use crate::node::core::Core;
use crate::service::entity::error::ReadError;
use crate::service::entity::host::edits::EditError;
use crate::service::entity::host::states::States;
pub(crate) use crate::service::entity::pdu::Payload;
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
    pub(crate) state: Shown,
    /// Whether the state's field names are valid input for a replacement.
    pub(crate) accepts_fields: bool,
    pub(crate) error: Option<String>,
}

/// A state or a row, prepared for display.
pub(crate) struct Shown {
    pub(crate) value: Encoded,
    /// The format of `value`.
    pub(crate) format: String,
    /// The value as JSON with the names of its layout, if it has that form.
    pub(crate) fields: Option<String>,
}

impl Shown {
    fn new(Payload { format, bytes }: Payload, fields: Option<String>) -> Self {
        let value = Encoded { wire_name: format::wire_name(&format).to_owned(), payload: bytes.0 };
        Self { value, format, fields }
    }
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
    ) -> Result<(Vec<(String, Shown)>, bool), String> {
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
        let key = key.into();
        let refused = |refusal| ReadError::from(refusal).to_string();
        let rows = self.states.rows(&key, selection, from_ref(&declared.json_name)).await;
        let rows = rows.map_err(refused)?;
        // No program can read an entity with both types of ID, so an operator must be able to.
        if rows.rows.is_empty()
            && self.states.hides_rows(&key, collection).await.map_err(refused)?
        {
            return Err(ReadError::RowIdType(collection.to_owned()).to_string());
        }
        let listed = |Row { value, state, .. }| {
            let fields = by_name(&state.format, &state.bytes.0);
            (id_text(&value), Shown::new(state, fields))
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
        let Versioned { version, state } = self.stored(key).await?;
        let Some(stored) = state else { return Ok(None) };
        Ok(Some(self.inspect(version, stored).await))
    }

    pub(crate) async fn stored(&self, key: &str) -> Result<Versioned, StoreError> {
        self.states.get(&key.into(), &[]).await
    }

    /// Returns the format of a state's next commit, if the state has fields that this build keeps
    /// for another build.
    pub(crate) async fn kept_format(&self, stored: &Payload) -> Option<String> {
        let stored = Some(stored).filter(|stored| stored.format.contains('~'))?;
        let actor = self.runtime.load_state(&self.core, stored.clone().into()).await.ok()?;
        Some(actor.kept()?.format.clone())
    }

    /// Returns whether bytes without a format may be a copy of the stored state in another layout,
    /// and would then be misread in this build's layout.
    pub(crate) async fn may_misread(&self, stored: &Payload, bytes: &[u8]) -> bool {
        let own = self.own_format();
        if !own.starts_with("bincode:") || has_same_layout(&stored.format, own) {
            return false;
        }
        let as_stored = by_name(&stored.format, bytes);
        let converted = as_stored
            .as_ref()
            .and_then(|json| json_form(own)?.to_bincode(json, UnknownKeys::Refuse).ok());
        if converted.is_some_and(|converted| converted == bytes) {
            // The bytes mean the same in both layouts.
            return false;
        }
        let is_copy = bytes == stored.bytes.0;
        let has_layout = stored.format.contains('~');
        let shown = self.in_own_layout(stored.clone()).await;
        if has_same_layout(&shown.format, own) {
            // This build shows converted bytes, so only the writer's build has shown the others.
            let is_other_type = format::wire_name(&stored.format) != format::wire_name(own);
            return is_copy && bytes != shown.bytes.0 && (has_layout || is_other_type);
        }
        // A layout that cannot describe the stored bytes cannot rule out an edited copy either.
        let is_undecidable = has_layout && by_name(&stored.format, &stored.bytes.0).is_none();
        is_copy || as_stored.is_some() || is_undecidable
    }

    /// Returns whether JSON input is read through the layout, because the type has no JSON codec.
    pub(crate) fn reads_fields(&self) -> bool {
        self.json_name().is_none() && json_form(self.own_format()).is_some()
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
        let shown = self.editable(stored.clone()).await;
        let is_as_stored = shown.format == stored.format;
        let loaded = self.runtime.load_state(&self.core, stored.clone().into()).await;
        // `shown` lacks the fields that this build does not know.
        let fields = match (&loaded, &self.runtime.factory.codec) {
            (Ok(actor), Some(codec)) if actor.kept().is_some() => {
                let complete = codec.to_stored(actor, &self.core).ok();
                complete.and_then(|state| by_name(&state.wire_name, &state.payload))
            }
            (Ok(_), _) => by_name(&shown.format, &shown.bytes.0),
            (Err(_), _) => by_name(&stored.format, &stored.bytes.0),
        };
        let error = loaded.err().filter(|_| self.runtime.factory.codec.is_some());
        // If only the converted bytes are valid input, they remain what an operator edits.
        let accepts_fields =
            fields.is_some() && self.reads_fields() && (error.is_none() || is_as_stored);
        let state = Shown::new(shown, fields);
        Inspected { version, stored_type, stored_bytes, state, accepts_fields, error }
    }

    /// Converts a state to JSON, or to the type's preferred format if JSON would change the state.
    async fn editable(&self, stored: Payload) -> Payload {
        if let Some(name) = self.json_name() {
            let mut json = stored.clone();
            self.runtime.transcode_states(&self.core, vec![&mut json], from_ref(&name)).await;
            // Sizes are compared, because the order of a hash map differs with each decoding.
            if format::wire_name(&json.format) == name && self.size(&json) == self.size(&stored) {
                return json;
            }
        }
        self.in_own_layout(stored).await
    }

    /// Converts a state to the type's preferred format, or returns it unchanged if that fails.
    async fn in_own_layout(&self, mut stored: Payload) -> Payload {
        let own_name = self.own_name().map(str::to_owned);
        self.runtime.transcode_states(&self.core, vec![&mut stored], own_name.as_slice()).await;
        // Bytes without names are edited in this build's layout.
        let has_layout = stored.format.contains('~') || stored.format.starts_with("bincode:");
        let is_own = without_exact(&stored.format) == without_exact(self.own_format());
        let own_name = own_name.filter(|_| has_layout && !is_own);
        own_name.and_then(|name| self.transcode(&stored, name)).unwrap_or(stored)
    }

    /// Returns this build's format of the state, which is empty without a Rust type.
    pub(crate) fn own_format(&self) -> &'static str {
        self.runtime.factory.codec.as_ref().map_or("", |codec| (codec.format)())
    }

    /// Prepares an operator's input for the owner, which treats it like a stored state.
    pub(crate) fn to_stored(&self, input: Encoded) -> Payload {
        let Encoded { wire_name, payload } = input;
        if wire_name.starts_with("json:") {
            // The operator has been told about unknown fields, which the owner would refuse.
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

/// Returns a value as JSON with the names of its layout.
fn by_name(format: &str, bytes: &[u8]) -> Option<String> {
    let max_bytes = bytes.len().saturating_mul(JSON_PER_BYTE).saturating_add(MIN_JSON_BYTES);
    json_form(format)?.to_json(bytes, max_bytes.min(MAX_JSON_BYTES))
}

fn has_same_layout(first: &str, second: &str) -> bool {
    let layouts = |format| parse(format).map(|it| (it.codec, it.manifest, it.layout_hash));
    layouts(first).eq(layouts(second))
}

/// A value is shown by name if that takes up to `MIN_JSON_BYTES`, plus `JSON_PER_BYTE` for each of
/// its bytes, which bounds the work for a page of rows.
const JSON_PER_BYTE: usize = 64;
const MIN_JSON_BYTES: usize = 16 << 10;
/// The size up to which a value is shown by name. Even with escapes, it then fits into a request.
const MAX_JSON_BYTES: usize = 2 << 20;
/// The size at which a page of rows ends, in bytes.
const PAGE_BYTES: usize = 256 << 10;
