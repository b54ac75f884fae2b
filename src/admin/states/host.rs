//! Executes the requests for stored states on a host of their kind.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::replacement::Replacement;
use super::report::{
    ListedRow, ListedState, RowFilter, RowListing, StateFilter, StateListing, StateReport,
    StateText,
};
use super::{CHANGE_WAIT, Operation, Read, StateRequest};
use crate::admin::handlers::{NODE_STOPPED, json};
use crate::admin::primitive_json::encode_primitive;
use crate::admin::stored_messages::{self, NO_RESPONSE, STORE_TIMEOUT};
use crate::codec::format::UnknownKeys;
use crate::format;
use crate::node::{Encoded, WeakNode};
use crate::phrase::MAY_BE_TAKEN;
use crate::service::entity::metrics::check_key;
pub(super) use crate::service::entity::states::other_host;
use crate::service::entity::states::{Action, Inspector, PageOptions, Row, Shown};
use crate::service::entity::{Cursor, EditError, Query, ReadError};

/// This node, as a host of the requested kind.
struct Host {
    address: String,
    inspector: Inspector,
}

/// Returns the JSON response to a request, or an error message.
pub(in crate::admin) async fn execute(
    node: &WeakNode,
    request: StateRequest,
) -> Result<String, String> {
    let StateRequest { kind, operation, .. } = request;
    let host = || Host::open(node, &kind);
    match operation {
        Operation::Read(Read::List(filter)) => json(&host()?.list(*filter).await?),
        Operation::Read(Read::State { key }) => json(&host()?.state(&key).await?),
        Operation::Read(Read::Rows { key, collection, filter }) => {
            json(&host()?.rows(&key, &collection, &filter).await?)
        }
        Operation::Read(Read::Pending { key: None }) => {
            json(&stored_messages::oldest(node, &kind).await?)
        }
        Operation::Read(Read::Pending { key }) => {
            json(&stored_messages::list(node, &kind, key.as_deref()).await?)
        }
        Operation::NextState { key, version } => json(&host()?.next_state(&key, version).await?),
        Operation::Replace { key, version, state, ignores_unknown_fields } => {
            let unknown =
                if ignores_unknown_fields { UnknownKeys::Drop } else { UnknownKeys::Refuse };
            json(&host()?.replace(&key, version, state, unknown).await?)
        }
        Operation::Delete { key, version } => {
            json(&host()?.edit(&key, Action::Purge { version: Some(version) }).await?)
        }
        Operation::Erase { key, version } => {
            json(&host()?.edit(&key, Action::Erase { version: Some(version) }).await?)
        }
        Operation::Reindex => json(&host()?.reindex().await?),
    }
}

impl Host {
    fn open(node: &WeakNode, kind: &str) -> Result<Self, String> {
        let core = Arc::clone(node.upgrade().ok_or(NODE_STOPPED)?.core());
        let inspector = Inspector::open(&core, kind)
            .map_err(|error| format!("entity kind `{kind}` {error}"))?;
        Ok(Self { address: core.address().to_string(), inspector })
    }

    async fn list(&self, filter: StateFilter) -> Result<StateListing, String> {
        let indexes = self.inspector.index_names();
        let page = timeout(STORE_TIMEOUT, self.inspector.page(query_of(&filter)?)).await;
        let (rows, next) = page.map_err(|_| NO_RESPONSE)?.map_err(|error| match error {
            ReadError::UnknownIndex(name) => {
                format!("the kind has no index `{name}`; its indexes are [{}]", indexes.join(", "))
            }
            error => error.to_string(),
        })?;
        let next = next.map(|cursor| cursor.to_string());
        let listed = |Row { value, key, state }| ListedState {
            key,
            value: filter.index.is_some().then(|| String::from_utf8_lossy(&value).into_owned()),
            wire_name: format::wire_name(&state.format).to_owned(),
            bytes: state.bytes.0.len() as u64,
        };
        Ok(StateListing { states: rows.into_iter().map(listed).collect(), next, indexes })
    }

    async fn state(&self, key: &str) -> Result<StateReport, String> {
        check_key(key).map_err(|error| error.to_string())?;
        let found = in_time(self.inspector.get(key)).await?;
        let Some(found) = found else { return Ok(StateReport::default()) };
        let state = text_of(&found.state.value);
        Ok(StateReport {
            version: found.version,
            wire_name: Some(found.stored_type),
            bytes: found.stored_bytes as u64,
            hex_format: matches!(state, StateText::Hex(_)).then_some(found.state.format),
            state: Some(state),
            fields: found.state.fields,
            accepts_fields: found.accepts_fields,
            error: found.error,
            collections: self.inspector.collection_names(),
        })
    }

    async fn rows(
        &self,
        key: &str,
        collection: &str,
        filter: &RowFilter,
    ) -> Result<RowListing, String> {
        check_key(key).map_err(|error| error.to_string())?;
        let RowFilter { is_reversed, limit, .. } = *filter;
        let page = PageOptions { after: filter.after.as_deref(), is_reversed, limit };
        let (rows, has_more) = in_time(self.inspector.rows(key, collection, page)).await?;
        let next = rows.last().filter(|_| has_more).map(|(id, _)| id.clone());
        let listed = |(id, Shown { value, fields, .. })| ListedRow {
            id,
            value: text_of(&value),
            wire_name: value.wire_name,
            fields,
        };
        Ok(RowListing { rows: rows.into_iter().map(listed).collect(), next })
    }

    /// Polls the store, because only the entity's owner learns of its commits.
    async fn next_state(&self, key: &str, known: u64) -> Result<StateReport, String> {
        check_key(key).map_err(|error| error.to_string())?;
        let changed = async {
            sleep(POLL_INTERVAL).await;
            while self.inspector.version(key).await.is_ok_and(|version| version == known) {
                sleep(POLL_INTERVAL).await;
            }
        };
        drop(timeout(CHANGE_WAIT, changed).await);
        self.state(key).await
    }

    /// Returns 1, or 0 if the state has another version.
    async fn replace(
        &self,
        key: &str,
        version: u64,
        state: StateText,
        unknown: UnknownKeys,
    ) -> Result<u64, String> {
        check_key(key).map_err(|error| error.to_string())?;
        let stored = in_time(self.inspector.stored(key)).await?;
        if stored.version != version {
            return Ok(0);
        }
        let Self { address, inspector } = self;
        let replacement = Replacement { address, inspector, stored: stored.state, unknown };
        let state = replacement.encode(state).await?;
        self.edit(key, Action::Replace { version, state }).await
    }

    /// Returns 1, or 0 if the state has another version.
    async fn edit(&self, key: &str, action: Action) -> Result<u64, String> {
        match self.inspector.edit(key, action, STORE_TIMEOUT).await {
            Ok(()) => Ok(1),
            Err(EditError::Conflict) => Ok(0),
            Err(EditError::Unknown(cause)) => Err(self.unknown_outcome(&cause)),
            Err(error) => Err(error.to_string()),
        }
    }

    async fn reindex(&self) -> Result<Vec<String>, String> {
        in_time(self.inspector.reindex()).await.map_err(|cause| self.unknown_outcome(&cause))
    }

    fn unknown_outcome(&self, cause: &str) -> String {
        format!("{}{MAY_BE_TAKEN}{cause}", self.address)
    }
}

async fn in_time<T, E: ToString>(work: impl Future<Output = Result<T, E>>) -> Result<T, String> {
    timeout(STORE_TIMEOUT, work).await.map_err(|_| NO_RESPONSE)?.map_err(|error| error.to_string())
}

fn query_of(filter: &StateFilter) -> Result<Query, String> {
    let cursor = filter.cursor.as_deref().map(str::parse::<Cursor>).transpose();
    let start = filter.from.as_deref().map_or(Bound::Unbounded, Bound::Included);
    let end = filter.before.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let query = filter.index.as_deref().map_or_else(Query::all, Query::index);
    let query = query.range((start, end)).after(cursor.map_err(|error| error.to_string())?);
    let query = filter.equals.as_deref().into_iter().fold(query, Query::equals);
    let query = filter.prefix.as_deref().into_iter().fold(query, Query::prefix);
    let query = filter.limit.into_iter().fold(query, Query::limit);
    Ok(if filter.is_reversed { query.reverse() } else { query })
}

fn text_of(state: &Encoded) -> StateText {
    // JSON has no NaN and no infinity.
    let is_valid_input = |text: &String| encode_primitive(&state.wire_name, text).is_ok();
    let json = state.to_json().filter(is_valid_input);
    json.map_or_else(|| StateText::Hex(hex::encode(&state.payload)), StateText::Json)
}

const POLL_INTERVAL: Duration = Duration::from_millis(200);
