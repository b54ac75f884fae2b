//! The Rust twin of the entity in `tests/test_collections.py`, which numbers and keeps its lines.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::entity::{Collection, Span};
use tellwire::prelude::*;
use tellwire_messagepack::MessagePack;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Count {
    lines: u64,
}

#[derive(Serialize, Deserialize)]
struct Line {
    text: String,
}

remote_messages! {
    table MESSAGES, codec = MessagePack;
    "rows.v1.Count" => Count,
    "rows.v1.Line" => Line,
}

const LINES: Collection<u64, Line> = Collection::new("lines");

/// Appends a line, and replies with all lines.
async fn append(count: &mut Count, line: Line, cx: &mut Context) -> Result<(), BoxError> {
    cx.rows(LINES).put(count.lines, &line)?;
    count.lines += 1;
    let mut texts = Vec::new();
    for row in cx.rows(LINES).list(Span::all()).await?.entries {
        texts.push(row.value?.text);
    }
    Ok(cx.reply(&texts.join(" "))?)
}

/// Hosts the kind for one line, and prints the reply.
pub(crate) async fn run(path: &str, text: &str) -> Result<(), super::Error> {
    let builder = Node::builder("Rows").codecs(MESSAGES).listen("tcp://127.0.0.1:0");
    let node = builder.single_node().start().await?;
    let chats = node.entities_with("chat", Count::default(), append);
    chats.persist_in(&Store::open(path)?).collection(LINES).start()?;
    let line = Line { text: text.to_owned() };
    println!("{}", node.entity("chat", "ada").ask::<_, String>(&line, WAIT).await?);
    node.shutdown(WAIT).await;
    Ok(())
}

const WAIT: Duration = Duration::from_secs(60);
