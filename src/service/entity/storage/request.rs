//! Requests, tasks and their outcomes, as stored messages.
//!
//! ```text
//! sender's commit ──▶ Request or Task ──▶ receiver's commit ──▶ Outcome ──▶ sender's commit
//! ```
//!
//! Every write that deletes a request also adds its outcome, and is stale if the request is gone.
//! Each request therefore has exactly one outcome, unless its sender is erased.
//!
//! A task has a format of its own, so that any node can distinguish a long-running task from an
//! overdue post.

use std::fmt;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::delays::last_error;
use super::limit::Quota;
use super::persistence::token_of;
use crate::event::OneLine;
use crate::service::entity::pdu::Payload;
use crate::store::pending::{Attributes, PendingChange, PendingRow, RowStatus, URGENT};
use crate::store::pending_listing::ListedRow;
use crate::store::{Store, StoreError, WriteOp};
use crate::trace::Trace;

/// The outcome of a request or a task that has ended without a reply.
///
/// The receiver of a request has then committed nothing. **A task may have had its external
/// effect,** even if `attempts` is 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GaveUp {
    /// The number of failed attempts, including those that have chosen their delays. Attempts that
    /// a cancellation, a shutdown or a crash has interrupted are not counted.
    pub attempts: u32,
    /// The error of the last attempt. If the request was ended from outside, as by a cancellation,
    /// the text begins with that reason.
    pub error: String,
    /// Whether [`cancel_task`](crate::node::Context::cancel_task) has ended the task.
    pub is_cancelled: bool,
}

/// The content of a row in the format [`REQUEST`] or [`TASK`].
#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) requester: Requester,
    pub(crate) message: Payload,
    /// The numbers of a task's limit. They are stored after the accepted wire names.
    #[serde(skip)]
    pub(crate) quota: Option<Quota>,
}

/// The content of a row in the format [`CANCEL_ONE`]. The row's token is that of the task.
#[derive(Serialize, Deserialize)]
pub(crate) struct Cancellation {
    /// Whether the task's row is already gone, so that only a running attempt has to be dropped.
    pub(crate) is_erased: bool,
}

/// The entity that waits for an outcome.
#[derive(Serialize, Deserialize)]
pub(crate) struct Requester {
    pub(crate) kind: String,
    pub(crate) key: String,
    /// The continuation, which the entity receives with the outcome.
    pub(crate) then: Payload,
    /// The wire names of the replies that an untyped entity accepts. They follow the encoded
    /// [`Request`], unless there are none.
    #[serde(skip)]
    pub(crate) accepted: Vec<String>,
}

/// The content of a row in the format [`OUTCOME`].
#[derive(Serialize, Deserialize)]
pub(crate) struct Outcome {
    pub(crate) then: Payload,
    pub(crate) result: RequestResult,
}

pub(crate) type RequestResult = Result<Payload, GaveUp>;

impl GaveUp {
    /// Returns the outcome of a request that is ended from outside, with the error of its last
    /// attempt, if any.
    pub(crate) fn ended(reason: &str, status: &RowStatus) -> Self {
        let error = match last_error(status) {
            Some(last) => format!("{reason}; the last attempt failed: {last}"),
            None => reason.to_owned(),
        };
        Self { attempts: status.attempts, error, is_cancelled: false }
    }
}

impl Request {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let accepted = &self.requester.accepted;
        match self.quota {
            Some(quota) => encode(&(self, accepted, quota)),
            None if accepted.is_empty() => encode(self),
            None => encode(&(self, accepted)),
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let (mut request, length) = decode_prefix::<Self>(bytes)?;
        if let Some(rest) = bytes.get(length..).filter(|rest| !rest.is_empty()) {
            let (accepted, length) = decode_prefix(rest)?;
            request.requester.accepted = accepted;
            let rest = rest.get(length..).filter(|rest| !rest.is_empty());
            request.quota = rest.map(decode).transpose()?;
        }
        Ok(request)
    }
}

impl Cancellation {
    /// Returns the row that cancels the limited task with this token. The row precedes the backlog
    /// of the shared key.
    pub(crate) fn row(&self, token: u128, now: u64) -> PendingRow {
        let status = RowStatus { due: URGENT, scheduled: now, ..RowStatus::default() };
        let attributes = Attributes { token: Some(token), ..Attributes::default() };
        PendingRow::post(status, (CANCEL_ONE.to_owned(), encode(self)), attributes)
    }
}

impl Requester {
    /// Returns the sender that stands in for an erased entity, and receives no outcome. Its key
    /// records the request's [place among the posts](former_post_id), if it had such a place.
    pub(crate) fn erased(accepted: Vec<String>, post_id: Option<u64>) -> Self {
        let then = (String::new(), Vec::new()).into();
        let key = post_id.map_or_else(|| ERASED.to_owned(), |id| id.to_string());
        Self { kind: ERASED.to_owned(), key, then, accepted }
    }

    /// Returns whether this is the sender that stands in for an erased entity.
    pub(crate) fn is_erased(&self) -> bool {
        self.kind == ERASED
    }

    /// Returns the bytes with which all requests and tasks of an entity begin.
    pub(crate) fn prefix(kind: &str, key: &str) -> Vec<u8> {
        encode(&(kind, key))
    }

    /// Returns the sender of a row, or `None` if the row is not a readable request.
    pub(crate) fn of(format: &str, payload: &[u8]) -> Option<Self> {
        let request: Request = is_request(format).then(|| decode(payload).ok())??;
        Some(request.requester)
    }

    /// Like [`of`](Self::of), for a listed row. If the row has changed since the listing, the
    /// result is an error, so that no request is deleted without its outcome.
    pub(crate) async fn read(
        store: &Store,
        kind: &Arc<str>,
        row: &ListedRow,
    ) -> Result<Option<Self>, StoreError> {
        if !is_request(&row.format) {
            return Ok(None);
        }
        let changed = || store.backend().store_error("the request was changed concurrently");
        let payload =
            store.session().pending_payload(Arc::clone(kind), row).await?.ok_or_else(changed)?;
        Ok(Self::of(&row.format, &payload))
    }

    /// Returns the write that posts the outcome at the time `now`.
    pub(crate) fn post(self, result: RequestResult, now: u64, attributes: Attributes) -> WriteOp {
        if self.is_erased() {
            // The cancellation of a reminder that does not exist changes nothing.
            let change = PendingChange::Cancel { name: ERASED.into() };
            return WriteOp::Pending { kind: ERASED.into(), key: ERASED.into(), change };
        }
        let message = encode(&Outcome { then: self.then, result });
        let status = RowStatus { scheduled: now, ..RowStatus::default() };
        let row = PendingRow::post(status, (OUTCOME.to_owned(), message), attributes);
        WriteOp::Pending {
            kind: self.kind.into(),
            key: self.key.into(),
            change: PendingChange::Put(row),
        }
    }
}

impl fmt::Display for GaveUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (failed attempts: {})", OneLine(&self.error), self.attempts)
    }
}

impl std::error::Error for GaveUp {}

/// Returns the attributes of the outcome of a request with this token and trace. The outcome gets
/// the same token whenever the request is handled again, as it is after a restore.
pub(crate) fn outcome_attributes(token: u128, trace: Vec<u8>) -> Attributes {
    let digest = Sha256::new().chain_update(token.to_le_bytes()).chain_update(OUTCOME);
    Attributes { token: Some(token_of(digest)), trace, ..Attributes::default() }
}

/// Returns the attributes of a message that is posted in the current trace.
pub(crate) fn traced() -> Attributes {
    let trace = Trace::current();
    let trace = trace.bytes().map(|bytes| [bytes, trace.state().as_bytes()].concat());
    Attributes { trace: trace.unwrap_or_default(), ..Attributes::default() }
}

/// If a row is the copy of an erased entity's request, and has not been attempted, returns the ID
/// that the request had among the receiver's posts.
pub(crate) fn former_post_id(row: &PendingRow) -> Option<u64> {
    if row.format != REQUEST || row.status.attempts > 0 {
        return None;
    }
    let ((kind, key), _) = decode_prefix::<(String, String)>(&row.message).ok()?;
    key.parse().ok().filter(|_| kind == ERASED)
}

pub(crate) fn is_request(format: &str) -> bool {
    matches!(format, REQUEST | TASK)
}

pub(crate) fn is_cancellation(format: &str) -> bool {
    matches!(format, CANCEL | CANCEL_ONE)
}

pub(crate) fn encode(content: &impl Serialize) -> Vec<u8> {
    let encoded = bincode::serde::encode_to_vec(content, bincode::config::standard());
    encoded.unwrap_or_else(|_| unreachable!("texts, bytes and numbers can always be encoded"))
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    decode_prefix(bytes).map(|(content, _)| content)
}

/// Decodes a value, and also returns its length in bytes.
fn decode_prefix<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, usize), String> {
    let config = bincode::config::standard().with_limit::<MAX_ROW_BYTES>();
    let decoded = bincode::serde::decode_from_slice(bytes, config);
    decoded.map_err(|error| format!("the row is damaged: {error}"))
}

pub(crate) const REQUEST: &str = "bincode:tellwire.v1.Request";
pub(crate) const TASK: &str = "bincode:tellwire.v1.Task";
pub(crate) const OUTCOME: &str = "bincode:tellwire.v1.Outcome";
/// The format of an empty post to a task's key, which cancels the task.
pub(crate) const CANCEL: &str = "bincode:tellwire.v1.CancelTask";
/// The format of a row that cancels one of the tasks with a shared key.
pub(crate) const CANCEL_ONE: &str = "bincode:tellwire.v1.CancelLimitedTask";
/// The kind of an erased sender.
const ERASED: &str = "tellwire.erased";
/// Bounds the allocations for a damaged row. An outcome holds at most two messages of 1 MiB.
const MAX_ROW_BYTES: usize = 8 << 20;
