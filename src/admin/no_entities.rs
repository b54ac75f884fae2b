//! Stub for [`entities`](super::entities) in builds without the `entities` feature. Reports no
//! entities.

use super::report::EntitiesReport;
use crate::node::Node;

pub(super) fn list(_: &Node) -> Vec<EntitiesReport> {
    Vec::new()
}

pub(super) fn location(_: &Node, _: &str, _: &str) -> Result<Option<String>, String> {
    Err("entities are unavailable: the node was built without the `entities` feature".to_owned())
}
