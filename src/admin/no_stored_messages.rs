//! Stub for [`stored_messages`](super::stored_messages) in builds without the `entities` or the
//! `store` feature. Refuses all requests.

use super::report::PendingReport;
use crate::node::WeakNode;

pub(super) async fn list(
    _: &WeakNode,
    _: &str,
    _: Option<&str>,
) -> Result<Vec<PendingReport>, String> {
    Err(UNAVAILABLE.to_owned())
}

pub(super) async fn retry(_: &WeakNode, _: &str, _: u64) -> Result<u64, String> {
    Err(UNAVAILABLE.to_owned())
}

pub(super) async fn discard(_: &WeakNode, _: &str, _: u64) -> Result<u64, String> {
    Err(UNAVAILABLE.to_owned())
}

const UNAVAILABLE: &str =
    "stored messages are unavailable: the node was built without the `entities` or `store` feature";
