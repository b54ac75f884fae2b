//! The messages and actors of the cases.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use tellwire::node::{DeliverError, InboundTell, RemoteMessageSink};
use tellwire::prelude::*;

use crate::arrive;

/// A message of 100 bytes.
#[derive(Clone, Serialize, Deserialize)]
pub struct Small {
    pub id: u64,
    pub text: String,
}

pub fn small() -> Small {
    Small { id: 1 << 40, text: "x".repeat(90) }
}

#[derive(Serialize, Deserialize)]
pub struct SmallJson {
    pub id: u64,
    pub text: String,
}

#[derive(Serialize, Deserialize)]
pub struct Sparse {
    pub id: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub struct Text {
    pub data: String,
}

#[derive(Serialize, Deserialize)]
pub struct Blob {
    pub data: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
pub struct Floats {
    pub data: Vec<f32>,
}

#[derive(Serialize, Deserialize)]
pub struct Tags {
    pub tags: HashMap<String, String>,
}

#[derive(Serialize, Deserialize)]
pub struct Order {
    id: u64,
    lines: Vec<Line>,
}

pub fn order() -> Order {
    let line = |count| Line { sku: "sku-12345".into(), count, cents: 1999 };
    Order { id: 7, lines: (0..20).map(line).collect() }
}

/// [`Order`] in the next build.
#[derive(Serialize, Deserialize)]
pub struct NewOrder {
    #[serde(default)]
    gift: bool,
    id: u64,
    lines: Vec<Line>,
}

#[derive(Serialize, Deserialize)]
struct Line {
    sku: String,
    count: u32,
    cents: i64,
}

#[derive(Serialize, Deserialize)]
pub struct Returnable {
    pub id: u64,
    pub reply_to: ActorPath,
}

#[derive(Serialize, Deserialize)]
pub struct Query(pub u64);

remote_messages! {
    pub table COMMON, codec = Bincode;
    "b.v1.Small" => Small,
    "b.v1.SmallJson" => SmallJson { codec = tellwire_json::Json },
    "b.v1.Blob" => Blob,
    "b.v1.Floats" => Floats,
    "b.v1.Text" => Text,
    "b.v1.Tags" => Tags,
    "b.v1.Sparse" => Sparse,
    "b.v1.Returnable" => Returnable,
    "b.v1.Query" => Query,
}
remote_messages! { pub table OLD, codec = Bincode; "b.v1.Order" => Order { evolve } }
remote_messages! { pub table NEW, codec = Bincode; "b.v1.Order" => NewOrder { evolve } }

protocol! { pub Desk, trait DeskActor { note: Small, query: Query => u64 } }

pub struct Clerk;

impl DeskActor for Clerk {
    async fn note(&mut self, _: Small, _: &mut Context) -> Result<(), BoxError> {
        arrive();
        Ok(())
    }

    async fn query(&mut self, query: Query, _: &mut Context) -> Result<u64, BoxError> {
        Ok(query.0)
    }
}

impl PersistentEntity for Clerk {
    const KIND: &'static str = "clerk";
    type State = u64;
    type Message = Small;
    type Reply = u64;
    type Error = BoxError;

    async fn handle(
        &mut self,
        count: &mut u64,
        _: Small,
        _: &mut Context,
    ) -> Result<u64, BoxError> {
        arrive();
        *count += 1;
        Ok(*count)
    }
}

/// A sink that passes each tell on unchanged.
pub struct Pass<S>(pub S);

impl<S: RemoteMessageSink> RemoteMessageSink for Pass<S> {
    fn deliver(&self, tell: InboundTell<'_>) -> Result<(), DeliverError> {
        self.0.deliver(tell)
    }
}
