//! The dashboard's read-only view of stored states, which is off by default.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use serde::Deserialize;
use tokio::time::timeout;

use super::overview::OverviewCache;
use super::{IDLE_TIMEOUT, MAX_HEAD_BYTES, static_file};
use crate::admin::forward::forward_query;
use crate::admin::query::Query;
use crate::admin::states::{Operation, Read, StateRequest, execute};
use crate::node::{Node, NodeBuilder, WeakNode};

impl NodeBuilder {
    /// Adds a read-only view of the keys, states, rows and pending messages of entities to the
    /// [dashboard](Self::dashboard).
    ///
    /// Anyone on this machine who has the dashboard's link can then read all states. For a kind
    /// that this node does not host, the hosts' [`admin`](Self::admin) must accept this node.
    pub fn dashboard_states(self) -> Self {
        self.before_opening(|node| {
            node.core().slots.insert(Arc::new(Enabled));
            Ok(())
        })
    }
}

/// Marks a node whose dashboard shows states.
struct Enabled;

/// The body of a request. Unlike a URL, a body stays out of the logs of proxies.
#[derive(Deserialize)]
struct PageRequest {
    kind: String,
    read: Read,
}

pub(super) fn is_enabled(node: &Node) -> bool {
    node.core().slots.get::<Enabled>().is_some()
}

pub(super) fn routes(node: &Node) -> Router<Arc<OverviewCache>> {
    Router::new()
        .route(
            "/{token}/states",
            get(static_file("text/html; charset=utf-8", include_str!("states.html"))),
        )
        .route("/{token}/states.js", get(static_file("text/javascript", include_str!("states.js"))))
        .route("/{token}/states/read", post(read))
        .route_layer(from_fn_with_state(node.downgrade(), require_enabled))
        .with_state(node.downgrade())
}

async fn require_enabled(State(node): State<WeakNode>, request: Request, next: Next) -> Response {
    if !node.upgrade().is_some_and(|node| is_enabled(&node)) {
        return (StatusCode::NOT_FOUND, DISABLED).into_response();
    }
    ([(X_CONTENT_TYPE_OPTIONS, "nosniff")], next.run(request).await).into_response()
}

async fn read(State(node): State<WeakNode>, body: Body) -> Response {
    let Some(mut request) = parse(body).await else {
        return (StatusCode::BAD_REQUEST, "invalid request").into_response();
    };
    let host = node.upgrade().and_then(|node| request.route(&node));
    let answer = match host {
        Some(host) => forward_query(&node, &host, &Query::States(request), "the dashboard").await,
        None => execute(&node, request).await,
    };
    match answer {
        Ok(json) => ([(CONTENT_TYPE, "application/json")], json).into_response(),
        Err(error) => (StatusCode::UNPROCESSABLE_ENTITY, error).into_response(),
    }
}

async fn parse(body: Body) -> Option<StateRequest> {
    let body = timeout(IDLE_TIMEOUT, to_bytes(body, MAX_HEAD_BYTES)).await.ok()?.ok()?;
    let PageRequest { kind, read } = serde_json::from_slice(&body).ok()?;
    Some(StateRequest::new(&kind, Operation::Read(read)))
}

const DISABLED: &str =
    "This dashboard shows no states; call `.dashboard_states()` on the node builder.\n";
