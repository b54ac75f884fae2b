use std::num::NonZeroU32;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::{self, KeepAlive, Sse};
use axum::response::{Html, IntoResponse, Response};
use axum::{Form, Json, Router, routing};
use futures_util::TryStreamExt;
use serde::Deserialize;
use serde_json::json;
use tellwire::entity::{AskOnceError, Query, ReadError, Span};
use tellwire::prelude::*;

use crate::auction::{Auction, BIDS, Bid, Command, Event, Reply};

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
struct Terms {
    seconds: NonZeroU32,
}

#[derive(Deserialize)]
struct Paging<T> {
    after: Option<T>,
}

pub(crate) fn router(node: Node, journal: Journal<Event>) -> Router {
    Router::new()
        .route("/auctions", routing::get(list))
        .route("/auctions/{item}", routing::get(get).put(open).post(bid))
        .route("/auctions/{item}/bids", routing::get(bids))
        .route("/auctions/{item}/live", routing::get(live))
        .route("/events", routing::get(events).with_state(journal))
        .route("/members", routing::get(members))
        .with_state(node)
}

async fn get(node: State<Node>, item: Path<String>) -> Response {
    ask(&node, &item, Command::Get).await
}

async fn open(node: State<Node>, item: Path<String>, terms: Form<Terms>) -> Response {
    ask(&node, &item, Command::Open { seconds: terms.seconds }).await
}

async fn bid(
    node: State<Node>,
    item: Path<String>,
    headers: HeaderMap,
    Form(bid): Form<Bid>,
) -> Response {
    if bid.bidder.trim().is_empty() || bid.bidder.len() > 64 {
        return error(
            StatusCode::UNPROCESSABLE_ENTITY,
            "the bidder must be a name of 1 to 64 bytes",
        );
    }
    let command = Command::Bid(bid);
    let Some(key) = headers.get("idempotency-key") else { return ask(&node, &item, command).await };
    let key = key.to_str().unwrap_or_default();
    match node.entity_of::<Auction>(&item).ask_once(key, &command, TIMEOUT).await {
        Ok(reply) => respond(&node, &item, Ok(reply)),
        Err(AskOnceError::NotHandled(failure)) => respond(&node, &item, Err(failure)),
        Err(AskOnceError::InvalidId) => error(StatusCode::BAD_REQUEST, "invalid Idempotency-Key"),
        Err(_) => error(StatusCode::GATEWAY_TIMEOUT, "outcome unknown"),
    }
}

async fn ask(node: &Node, item: &str, command: Command) -> Response {
    respond(node, item, node.entity_of::<Auction>(item).ask(&command, TIMEOUT).await)
}

fn respond(node: &Node, item: &str, result: Result<Reply, RouteAskError>) -> Response {
    match result {
        Ok(Reply::Lot(lot)) => {
            let host = node.entity_of::<Auction>(item).location().map(|host| host.to_string());
            Json(json!({ "host": host, "lot": lot })).into_response()
        }
        Ok(Reply::NotFound) => error(StatusCode::NOT_FOUND, "no such auction"),
        Ok(Reply::Rejected(reason)) => error(StatusCode::CONFLICT, &reason),
        Err(RouteAskError::Key { .. }) => {
            error(StatusCode::BAD_REQUEST, "the item must be a name of 1 to 512 bytes")
        }
        Err(failure) => {
            tracing::warn!(item, %failure, "ask failed");
            if failure.may_have_run() {
                error(StatusCode::GATEWAY_TIMEOUT, "outcome unknown")
            } else {
                error(StatusCode::SERVICE_UNAVAILABLE, "not processed")
            }
        }
    }
}

async fn list(node: State<Node>, paging: Form<Paging<String>>) -> Response {
    let Ok(cursor) = paging.after.as_deref().map(str::parse).transpose() else {
        return error(StatusCode::BAD_REQUEST, "invalid cursor");
    };
    let query = Query::index("deadline").limit(20).after(cursor);
    let page = match node.find::<Auction>(query, TIMEOUT).await {
        Ok(page) => page,
        Err(failure) => return read_error(failure),
    };
    let mut html = String::from("<!doctype html><title>Auctions</title><h1>Ending soon</h1>\n");
    for found in page.entries {
        let item = found.key.replace('&', "&amp;").replace('<', "&lt;");
        html += &match found.state {
            Ok(lot) => format!("<p>{item}: {}\n", lot.best.map_or(0, |bid| bid.amount)),
            Err(_) => format!("<p>{item}: unreadable\n"),
        };
    }
    html.extend(page.next.map(|cursor| format!("<p><a href='?after={cursor}'>Next</a>\n")));
    Html(html).into_response()
}

async fn bids(node: State<Node>, item: Path<String>, paging: Form<Paging<u64>>) -> Response {
    let highest = Span::all().reverse().after(paging.after);
    let page = match node.entity_of::<Auction>(&item).read_rows(BIDS, highest, TIMEOUT).await {
        Ok(page) => page,
        Err(failure) => return read_error(failure),
    };
    let bids = Vec::from_iter(page.entries.into_iter().map(|row| row.value.ok()));
    Json(json!({ "bids": bids, "next": page.next })).into_response()
}

async fn live(node: State<Node>, item: Path<String>) -> Response {
    let lots = match node.entity_of::<Auction>(&item).observe(TIMEOUT).await {
        Ok(lots) => lots,
        Err(failure) => return read_error(failure),
    };
    let events = lots.map_ok(|lot| sse::Event::default().data(json!(lot).to_string()));
    Sse::new(events).keep_alive(KeepAlive::default()).into_response()
}

/// Streams the past and future events of all auctions.
async fn events(State(journal): State<Journal<Event>>, headers: HeaderMap) -> Response {
    let last = headers.get("last-event-id").map_or(Some(0), |id| id.to_str().ok()?.parse().ok());
    let Some(from) = last.and_then(|last: u64| last.checked_add(1)) else {
        return error(StatusCode::BAD_REQUEST, "Last-Event-ID must be the number of an event");
    };
    let records = journal.tail(from).err_into::<BoxError>();
    let events = records.and_then(|record| async move {
        Ok(sse::Event::default().id(record.number.to_string()).json_data(record.message)?)
    });
    Sse::new(events).keep_alive(KeepAlive::default()).into_response()
}

async fn members(node: State<Node>) -> String {
    let members = node.cluster().members();
    members
        .iter()
        .map(|member| format!("{} {}\n", member.node().address(), member.status()))
        .collect()
}

fn read_error(failure: ReadError) -> Response {
    if let ReadError::Route(RouteAskError::Key { .. }) = failure {
        return error(StatusCode::BAD_REQUEST, "invalid item");
    }
    tracing::warn!(%failure, "read failed");
    error(StatusCode::SERVICE_UNAVAILABLE, "unavailable")
}

fn error(status: StatusCode, reason: &str) -> Response {
    (status, Json(json!({ "error": reason }))).into_response()
}
