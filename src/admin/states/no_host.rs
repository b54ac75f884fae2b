//! Stub for builds without the `entities` or the `store` feature. Executes no request.

use std::sync::Arc;

use super::StateRequest;
use crate::address::Address;
use crate::node::WeakNode;
use crate::node::core::Core;

pub(in crate::admin) async fn execute(_: &WeakNode, _: StateRequest) -> Result<String, String> {
    Err(UNAVAILABLE.to_owned())
}

#[cfg(feature = "entities")]
pub(super) fn other_host(core: &Arc<Core>, kind: &str) -> Option<Address> {
    crate::service::entity::metrics::remote_reader(core, kind)
}

#[cfg(not(feature = "entities"))]
pub(super) fn other_host(_: &Arc<Core>, _: &str) -> Option<Address> {
    None
}

const UNAVAILABLE: &str = "stored states are unavailable: the node was built without the \
    `entities` or `store` feature; connect to a host of the kind";
