use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::{Form, Json, Router, routing};
use serde_json::{Value, json};
use tellwire::Node;

use crate::auction::{Auction, Bid, Command};

type Response = (StatusCode, Json<Value>);

pub(crate) fn router(node: Node) -> Router {
    Router::new()
        .route("/auctions/{item}", routing::get(get).post(bid))
        .route("/members", routing::get(members))
        .with_state(node)
}

async fn get(State(node): State<Node>, Path(item): Path<String>) -> Response {
    ask(&node, &item, Command::Get).await
}

async fn bid(State(node): State<Node>, Path(item): Path<String>, Form(bid): Form<Bid>) -> Response {
    ask(&node, &item, Command::Bid(bid)).await
}

async fn ask(node: &Node, item: &str, command: Command) -> Response {
    let entity = node.entity("auction", item);
    match entity.ask(&command, Duration::from_secs(10)).await {
        Ok(Auction { winner, price }) => {
            let host = entity.location().map(|address| address.to_string());
            (StatusCode::OK, Json(json!({ "host": host, "price": price, "winner": winner })))
        }
        Err(error) => {
            tracing::warn!(item, %error, "ask failed");
            if error.may_have_run() {
                (StatusCode::GATEWAY_TIMEOUT, Json(json!({ "error": "outcome unknown" })))
            } else {
                (StatusCode::SERVICE_UNAVAILABLE, Json(json!({ "error": "not processed" })))
            }
        }
    }
}

async fn members(State(node): State<Node>) -> String {
    let members = node.cluster().members();
    members
        .iter()
        .map(|member| format!("{} {}\n", member.node().address(), member.status()))
        .collect()
}
