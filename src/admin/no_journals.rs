//! Stub for [`journals`](super::journals) in builds without the `store` feature. Reports no
//! journals.

use super::report::{ParkedReport, StoreReport};
use crate::diagnostic::Diagnostic;
use crate::node::Node;

pub(super) async fn diagnostics(_: &Node) -> Vec<Diagnostic> {
    Vec::new()
}

pub(super) fn stores(_: &Node) -> Vec<StoreReport> {
    Vec::new()
}

#[cfg(any(feature = "metrics", feature = "page"))]
pub(super) fn pending_records(_: &Node) -> Vec<(String, u64)> {
    ["follow", "share", "sync"].map(|consumer| (consumer.to_owned(), 0)).into()
}

pub(super) async fn parked(_: &Node) -> Result<Vec<ParkedReport>, String> {
    Ok(Vec::new())
}

pub(super) async fn retry(_: &Node, _: &str, _: Option<u64>) -> Result<u64, String> {
    Ok(0)
}

pub(super) async fn forget(_: &Node, _: &str, _: &str) -> Result<(), String> {
    Err("journals are unavailable: the node was built without the `store` feature".to_owned())
}
