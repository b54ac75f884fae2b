//! The routes. Every `POST` needs an `Idempotency-Key`, and a repeated key gets the first reply.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Form, Json, Router, routing};
use serde_json::json;
use tellwire::entity::AskOnceError;
use tellwire::prelude::*;

use crate::shop::{
    Cart, Delivery, Order, OrderCommand, Refusal, Shelf, Status, Stock, StockCommand,
};

const TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn router(node: Node) -> Router {
    Router::new()
        .route("/orders/{id}", routing::get(order).post(place))
        .route("/stock/{item}", routing::get(stock).post(restock))
        .with_state(node)
}

async fn order(node: State<Node>, id: Path<String>) -> Result<Json<Status>, Error> {
    Ok(Json(node.entity_of::<Order>(&id).ask(&OrderCommand::Get, TIMEOUT).await??))
}

async fn place(
    node: State<Node>,
    id: Path<String>,
    headers: HeaderMap,
    Form(cart): Form<Cart>,
) -> Result<(StatusCode, Json<Status>), Error> {
    let order = node.entity_of::<Order>(&id);
    let status = order.ask_once(key(&headers)?, &OrderCommand::Place(cart), TIMEOUT).await??;
    Ok((StatusCode::ACCEPTED, Json(status)))
}

async fn stock(node: State<Node>, item: Path<String>) -> Result<Json<Shelf>, Error> {
    Ok(Json(node.entity_of::<Stock>(&item).ask(&StockCommand::Get, TIMEOUT).await??))
}

async fn restock(
    node: State<Node>,
    item: Path<String>,
    headers: HeaderMap,
    Form(delivery): Form<Delivery>,
) -> Result<Json<Shelf>, Error> {
    let stock = node.entity_of::<Stock>(&item);
    Ok(Json(stock.ask_once(key(&headers)?, &StockCommand::Restock(delivery), TIMEOUT).await??))
}

fn key(headers: &HeaderMap) -> Result<&str, AskOnceError> {
    headers.get("idempotency-key").and_then(|key| key.to_str().ok()).ok_or(AskOnceError::InvalidId)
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
