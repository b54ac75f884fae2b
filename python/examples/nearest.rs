//! Semantic search: finds the paragraphs in the given files that are closest in meaning to a
//! question.
//!
//! Python workers run the embedding model. Start `embed.py` first, and then run this command in the
//! `python` directory:
//!
//! ```text
//! cargo run -p peer --bin nearest -- "what if the disk is full?" ../docs/*/*.md
//! ```

use std::time::Duration;

use tellwire::Node;
use tellwire::group::Group;
use tellwire_json::Json;
use tellwire_messagepack::MessagePack;
use tokio::task::JoinSet;

#[derive(serde::Serialize, serde::Deserialize)]
struct Text {
    body: String,
}

#[derive(serde::Serialize, serde::Deserialize)]
struct Vector {
    values: Vec<f32>,
}

tellwire::remote_messages! {
    table SEARCH, codecs = [MessagePack, Json];
    "embed.v1.Text" => Text,
    "embed.v1.Vector" => Vector,
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let mut arguments = std::env::args().skip(1);
    let question = arguments.next().ok_or("usage: nearest QUESTION FILE...")?;
    let mut paragraphs = Vec::new();
    for file in arguments {
        let text = std::fs::read_to_string(&file).map_err(|error| format!("{file}: {error}"))?;
        paragraphs.extend(paragraphs_of(&text));
    }

    let node = Node::builder("Search").listen("tcp://127.0.0.1:0").seeds(["tcp://127.0.0.1:2551"]);
    let node = node.from_env("SEARCH")?.start().await?;
    // Embedding is idempotent, so lost asks can be retried and a worker may be killed at any time.
    let embedders = node.group("embedders").repeat_lost_asks();
    let found = tokio::time::timeout(TIMEOUT, embedders.when_members(1)).await;
    found.map_err(|_| "the group `embedders` is empty; is `embed.py` running?")??;

    let (_, query) = embed(embedders.clone(), question).await?;
    // Send all asks concurrently, so that each worker can batch up to 32 texts per model call.
    let mut asks: JoinSet<_> =
        paragraphs.into_iter().map(|paragraph| embed(embedders.clone(), paragraph)).collect();
    let mut scored = Vec::new();
    while let Some(embedded) = asks.join_next().await {
        let (paragraph, vector) = embedded??;
        scored.push((query.iter().zip(vector).map(|(a, b)| a * b).sum::<f32>(), paragraph));
    }
    scored.sort_by(|a, b| b.0.total_cmp(&a.0));
    println!("the nearest of {} texts:", scored.len());
    for (similarity, paragraph) in scored.iter().take(3) {
        println!("{similarity:.2}  {paragraph:.200}");
    }
    node.shutdown(Duration::from_secs(5)).await;
    Ok(())
}

/// Returns the text together with its embedding, which is a unit vector.
async fn embed(embedders: Group, body: String) -> Result<(String, Vec<f32>), Failure> {
    let text = Text { body };
    let Vector { values } = embedders.ask_any(&text, TIMEOUT).await?;
    Ok((text.body, values))
}

/// Splits a text at blank lines, and before each list item and table row.
fn paragraphs_of(text: &str) -> Vec<String> {
    let text = text.replace('\r', "").replace("\n- ", "\n\n").replace("\n|", "\n\n|");
    let words =
        text.split("\n\n").map(|paragraph| paragraph.split_whitespace().collect::<Vec<_>>());
    words.filter(|words| words.len() >= MIN_WORDS).map(|words| words.join(" ")).collect()
}

/// The minimum number of words in a paragraph. Filters out headings and similar fragments.
const MIN_WORDS: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(120);
