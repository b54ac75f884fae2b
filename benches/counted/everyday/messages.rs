//! The messages of the cases, and the actor that most cases call.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use tellwire::prelude::*;

use crate::bench::{Outcome, arrive};

/// A message of 100 bytes.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Small {
    pub id: u64,
    pub text: String,
}

pub fn small() -> Small {
    Small { id: 1 << 40, text: "x".repeat(90) }
}

/// The same message in JSON.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Json<M>(pub M);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Sparse {
    id: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
}

pub fn sparse() -> Sparse {
    let Small { id, text } = small();
    Sparse { id, text: Some(text) }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Text {
    pub data: String,
}

pub fn text(size: usize) -> Text {
    Text { data: "x".repeat(size) }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Blob {
    data: Vec<u8>,
}

pub fn bytes(size: usize) -> Blob {
    Blob { data: vec![200; size] }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Floats {
    data: Vec<f32>,
}

pub fn floats(size: usize) -> Floats {
    Floats { data: vec![0.5; size / 4] }
}

/// Four attachments, each inside a list, an enum and an option.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Mail<T> {
    parts: Vec<Part<T>>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Part<T> {
    Subject(String),
    Attachment { name: String, content: Option<T> },
}

pub fn mail<T: Clone>(content: T) -> Mail<T> {
    let mut parts = vec![Part::Attachment { name: "scan".into(), content: Some(content) }; 4];
    parts.push(Part::Subject("Scans".into()));
    Mail { parts }
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Tags {
    tags: HashMap<String, String>,
}

pub fn tags(count: usize) -> Tags {
    Tags { tags: (0..count).map(|number| (format!("key-{number}"), "value".into())).collect() }
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Order {
    pub id: u64,
    pub lines: Vec<Line>,
}

/// Returns an order with about 15 bytes per line.
pub fn order(lines: u32) -> Order {
    let line = |count| Line { sku: "sku-12345".into(), count, cents: 1999 };
    Order { id: 7, lines: (0..lines).map(line).collect() }
}

/// [`Order`] in the next build.
#[derive(Serialize, Deserialize)]
pub struct NewOrder {
    #[serde(default)]
    gift: bool,
    id: u64,
    pub lines: Vec<Line>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Line {
    sku: String,
    count: u32,
    cents: i64,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Returnable {
    pub id: u64,
    pub reply_to: ActorPath,
}

#[derive(Serialize, Deserialize)]
pub struct Query(pub u64);

remote_messages! {
    pub table COMMON, codec = Bincode;
    "b.v1.Small" => Small,
    "b.v1.SmallJson" => Json<Small> { codec = tellwire_json::Json },
    "b.v1.TextJson" => Json<Text> { codec = tellwire_json::Json },
    "b.v1.OrderJson" => Json<Order> { codec = tellwire_json::Json },
    "b.v1.Blob" => Blob,
    "b.v1.Floats" => Floats,
    "b.v1.Text" => Text,
    "b.v1.TextMail" => Mail<String>,
    "b.v1.ByteMail" => Mail<Vec<u8>>,
    "b.v1.DoubleMail" => Mail<Vec<f64>>,
    "b.v1.Tags" => Tags,
    "b.v1.Sparse" => Sparse,
    "b.v1.Returnable" => Returnable,
    "b.v1.Query" => Query,
}
remote_messages! { pub table OLD, codec = Bincode; "b.v1.Order" => Order { evolve } }
remote_messages! { pub table NEW, codec = Bincode; "b.v1.Order" => NewOrder { evolve } }

protocol! {
    pub Desk, trait DeskActor {
        note: Small,
        query: Query => u64,
        echo: Text => Text,
    }
}

pub struct Clerk;

impl DeskActor for Clerk {
    async fn note(&mut self, _: Small, _: &mut Context) -> Outcome {
        arrive();
        Ok(())
    }

    async fn query(&mut self, query: Query, _: &mut Context) -> Outcome<u64> {
        Ok(query.0)
    }

    async fn echo(&mut self, text: Text, _: &mut Context) -> Outcome<Text> {
        Ok(text)
    }
}
