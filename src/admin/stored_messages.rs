//! Admin queries and commands for the stored messages of entities.

use std::time::{Duration, SystemTime};

use tokio::time::timeout;

use super::handlers::NODE_STOPPED;
use super::report::PendingReport;
use crate::node::WeakNode;
use crate::service::entity::PendingMessages;
use crate::service::entity::metrics::{check_key, pending_messages};
use crate::service::entity::{MessageOrigin, PendingError, PendingMessage};
use crate::store::pending_listing::Selection;

/// Lists the stored messages of the entity `key`, or the parked messages of the kind.
pub(super) async fn list(
    node: &WeakNode,
    kind: &str,
    key: Option<&str>,
) -> Result<Vec<PendingReport>, String> {
    key.map(check_key).transpose().map_err(|error| error.to_string())?;
    select(node, kind, key.map_or(Selection::Parked, |key| Selection::Entity(key.into()))).await
}

/// Lists the stored messages of a kind that are due first.
pub(super) async fn oldest(node: &WeakNode, kind: &str) -> Result<Vec<PendingReport>, String> {
    select(node, kind, Selection::Oldest).await
}

async fn select(
    node: &WeakNode,
    kind: &str,
    selection: Selection,
) -> Result<Vec<PendingReport>, String> {
    let listing = async {
        open(node, kind).await?.with_senders(selection).await.map_err(|error| error.to_string())
    };
    let listed = timeout(STORE_TIMEOUT, listing).await.map_err(|_| NO_RESPONSE)??;
    let mut bytes = 0;
    let fits = |report: &PendingReport| {
        bytes += serde_json::to_vec(report).map_or(0, |json| json.len());
        bytes <= MAX_LISTING_BYTES
    };
    Ok(listed.into_iter().map(report).take_while(fits).collect())
}

/// Retries a parked message. Returns 1, or 0 if the kind has no such message.
pub(super) async fn retry(node: &WeakNode, kind: &str, id: u64) -> Result<u64, String> {
    count_changed(async { Ok(open(node, kind).await?.retry(id).await) }).await
}

/// Discards a parked message. Returns 1, or 0 if the kind has no such message.
pub(super) async fn discard(node: &WeakNode, kind: &str, id: u64) -> Result<u64, String> {
    count_changed(async { Ok(open(node, kind).await?.discard(id).await) }).await
}

async fn count_changed(
    change: impl Future<Output = Result<Result<(), PendingError>, String>>,
) -> Result<u64, String> {
    let timed_out = |_| format!("{NO_RESPONSE}; the change may still be applied");
    match timeout(STORE_TIMEOUT, change).await.map_err(timed_out)?? {
        Ok(()) => Ok(1),
        Err(PendingError::NotParked { .. }) => Ok(0),
        Err(error) => Err(error.to_string()),
    }
}

async fn open(node: &WeakNode, kind: &str) -> Result<PendingMessages, String> {
    let core = std::sync::Arc::clone(node.upgrade().ok_or(NODE_STOPPED)?.core());
    let messages = pending_messages(core, kind).await.map_err(|error| error.to_string())?;
    messages.ok_or_else(|| {
        format!(
            "this node knows no persistent entities of kind `{kind}`; `tellwire entities` lists \
             the kinds"
        )
    })
}

fn report((message, sender): (PendingMessage, Option<String>)) -> PendingReport {
    let (origin, name) = match message.origin {
        MessageOrigin::Reminder(name) => ("reminder", Some(name)),
        MessageOrigin::Post => ("post", None),
        MessageOrigin::Schedule => ("schedule", None),
        MessageOrigin::Request => ("request", None),
        MessageOrigin::Task => ("task", None),
        MessageOrigin::Cancellation => ("cancellation", None),
        MessageOrigin::Outcome => ("outcome", None),
    };
    let since_epoch = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).ok();
    PendingReport {
        id: message.id,
        key: message.key,
        origin: origin.to_owned(),
        name,
        due_ms: message.due.and_then(since_epoch).and_then(|due| due.as_millis().try_into().ok()),
        attempts: message.attempts,
        error: message.error,
        wire_name: message.wire_name,
        sender,
    }
}

pub(super) const NO_RESPONSE: &str =
    "the store does not respond; run `tellwire explain` for the cause";
/// The timeout for the store, which ends before the caller's request times out.
pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// The size in bytes at which a listing ends, so that the response fits into a message.
const MAX_LISTING_BYTES: usize = 512 << 10;
