//! The routes. Every `POST` needs an `Idempotency-Key`, and a repeated key gets the first reply.
//! A key that is reused with other fields gets the status 422.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{Html, IntoResponse, Response};
use axum::{Form, Json, Router, routing};
use futures_util::{TryStreamExt, future, stream};
use serde::Deserialize;
use serde_json::json;
use tellwire::entity::{AskOnceError, ParseCursorError, ReadError};
use tellwire::prelude::*;

use crate::page;
use crate::shop::{
    self, Cart, Delivery, Order, OrderCommand, Refusal, Shelf, Status, Stock, StockCommand,
};

const TIMEOUT: Duration = Duration::from_secs(10);
/// The most orders on a page, and in an event stream.
const PAGE_SIZE: usize = 20;

pub(crate) fn router(node: Node) -> Router {
    Router::new()
        .route("/orders", routing::get(list))
        .route("/orders/{id}", routing::get(order).post(place))
        .route("/live", routing::get(live))
        .route("/stock/{item}", routing::get(stock).post(restock))
        .with_state(node)
}

#[derive(Deserialize)]
struct Filter {
    #[serde(default)]
    status: String,
    after: Option<String>,
}

async fn list(node: State<Node>, filter: Form<Filter>) -> Result<Html<String>, Error> {
    let status = Status::ALL.into_iter().find(|status| status.name() == filter.status);
    if status.is_none() && !filter.status.is_empty() {
        return Err(Error(StatusCode::BAD_REQUEST, "no such status".into()));
    }
    let cursor = filter.after.as_deref().map(str::parse).transpose()?;
    let query = shop::newest_orders(status).limit(PAGE_SIZE).after(cursor);
    Ok(Html(page::render(&filter.status, &node.find::<Order>(query, TIMEOUT).await?)))
}

/// Streams the statuses for `?order=1&order=2`, with `null` for an order that does not exist.
/// A stream begins with the current statuses, so a client that reconnects needs no event ID.
async fn live(
    node: State<Node>,
    Form(mut orders): Form<Vec<(String, String)>>,
) -> Result<Response, Error> {
    orders.retain(|(parameter, _)| parameter == "order");
    if !(1..=PAGE_SIZE).contains(&orders.len()) {
        return Err(Error(StatusCode::BAD_REQUEST, format!("name 1 to {PAGE_SIZE} orders")));
    }
    let node = &node;
    let streams = orders.into_iter().map(|(_, id)| async move {
        let states = node.entity_of::<Order>(&id).observe(TIMEOUT).await?;
        Ok::<_, ReadError>(states.map_ok(move |order| {
            let status = order.map(|order| order.status.name());
            Event::default().data(json!({ "order": id, "status": status }).to_string())
        }))
    });
    let events = stream::select_all(future::try_join_all(streams).await?);
    Ok(Sse::new(events).keep_alive(KeepAlive::default()).into_response())
}

async fn order(node: State<Node>, id: Path<String>) -> Result<Json<Status>, Error> {
    let order = node.entity_of::<Order>(&id).read(TIMEOUT).await?;
    Ok(Json(order.ok_or(Refusal::NoSuchOrder)?.status))
}

async fn place(
    node: State<Node>,
    id: Path<String>,
    headers: HeaderMap,
    Form(cart): Form<Cart>,
) -> Result<(StatusCode, Json<Status>), Error> {
    // HTML cannot represent NUL, so the list page would observe another ID.
    if id.contains('\0') {
        return Err(Error(StatusCode::BAD_REQUEST, "the ID must not contain NUL".into()));
    }
    let order = node.entity_of::<Order>(&id);
    let key = key(&headers)?;
    let fields = json!([cart.item, cart.quantity, cart.card]).to_string();
    let command = OrderCommand::Place(cart);
    let status =
        order.ask_once_with_fingerprint(&key, fields.as_bytes(), &command, TIMEOUT).await??;
    Ok((StatusCode::ACCEPTED, Json(status)))
}

async fn stock(node: State<Node>, item: Path<String>) -> Result<Json<Shelf>, Error> {
    Ok(Json(node.entity_of::<Stock>(&item).read(TIMEOUT).await?.unwrap_or_default()))
}

async fn restock(
    node: State<Node>,
    item: Path<String>,
    headers: HeaderMap,
    Form(delivery): Form<Delivery>,
) -> Result<Json<Shelf>, Error> {
    let stock = node.entity_of::<Stock>(&item);
    let key = key(&headers)?;
    let fields = json!([delivery.quantity, delivery.cents]).to_string();
    let command = StockCommand::Restock(delivery);
    Ok(Json(stock.ask_once_with_fingerprint(&key, fields.as_bytes(), &command, TIMEOUT).await??))
}

/// Reads the key, which is bare, or a quoted string with the escapes `\"` and `\\`.
fn key(headers: &HeaderMap) -> Result<String, AskOnceError> {
    let value = headers.get("idempotency-key").and_then(|value| value.to_str().ok());
    let value = value.ok_or(AskOnceError::InvalidId)?;
    if value.starts_with('"') {
        // Such a string is also a JSON string.
        serde_json::from_str(value).map_err(|_| AskOnceError::InvalidId)
    } else {
        Ok(value.to_owned())
    }
}

struct Error(StatusCode, String);

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        let status = match refusal {
            Refusal::NoSuchOrder => StatusCode::NOT_FOUND,
            Refusal::AlreadyPlaced | Refusal::SoldOut => StatusCode::CONFLICT,
            Refusal::InvalidItem => StatusCode::UNPROCESSABLE_ENTITY,
        };
        Self(status, refusal.to_string())
    }
}

impl From<AskOnceError> for Error {
    fn from(error: AskOnceError) -> Self {
        match error {
            AskOnceError::InvalidId => {
                Self(StatusCode::BAD_REQUEST, "send an Idempotency-Key of 1 to 255 bytes".into())
            }
            AskOnceError::FingerprintMismatch => Self(
                StatusCode::UNPROCESSABLE_ENTITY,
                "the Idempotency-Key was already used for another request".into(),
            ),
            // During a rollout, the owner may run a release without fingerprints.
            AskOnceError::Unsupported => {
                Self(StatusCode::SERVICE_UNAVAILABLE, "unavailable; retry later".into())
            }
            AskOnceError::NotHandled(error) => error.into(),
            AskOnceError::Unknown(_) => {
                Self(StatusCode::GATEWAY_TIMEOUT, "outcome unknown; retry with the same key".into())
            }
            error => {
                tracing::error!(%error, "ask failed");
                Self(StatusCode::INTERNAL_SERVER_ERROR, "internal error".into())
            }
        }
    }
}

impl From<ParseCursorError> for Error {
    fn from(error: ParseCursorError) -> Self {
        Self(StatusCode::BAD_REQUEST, error.to_string())
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        if let ReadError::Route(error) = error {
            return error.into();
        }
        if error == ReadError::CursorMismatch {
            return Self(StatusCode::BAD_REQUEST, error.to_string());
        }
        tracing::warn!(%error, "read failed");
        Self(StatusCode::SERVICE_UNAVAILABLE, "unavailable; retry later".into())
    }
}

impl From<RouteAskError> for Error {
    fn from(error: RouteAskError) -> Self {
        if let RouteAskError::Key { .. } = error {
            return Self(StatusCode::BAD_REQUEST, "the name must have 1 to 512 bytes".into());
        }
        tracing::warn!(%error, "ask failed");
        Self(StatusCode::SERVICE_UNAVAILABLE, "unavailable; retry later".into())
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        (self.0, Json(json!({ "error": self.1 }))).into_response()
    }
}
