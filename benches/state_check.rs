//! Measures the cost of decoding each changed state before it is stored.
//!
//! `cargo bench --profile release --features entities --bench state_check`
//!
//! A single caller changes one entity, whose state is a list of order lines. The output compares
//! the median time to decode the state with the median time of the whole ask, which includes that
//! decoding. The store in memory has no fsync, and thus shows the largest possible share.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

#[path = "common/mod.rs"]
mod common;

use std::hint::black_box;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tellwire::codec::{Codec, encode};
use tellwire::prelude::*;

use crate::common::{Arguments, median};

#[derive(Clone, Serialize, Deserialize)]
struct Line {
    sku: String,
    pieces: u32,
}

#[derive(Clone, Serialize, Deserialize)]
struct Order<const IS_JSON: bool> {
    revision: u64,
    lines: Vec<Line>,
}

type BincodeOrder = Order<false>;
type JsonOrder = Order<true>;

tellwire::remote_messages! {
    table BINCODE, codec = tellwire::codec::Bincode;
    "bench.v1.BincodeOrder" => BincodeOrder { schema = 1 },
}

tellwire::remote_messages! {
    table JSON, codec = tellwire_json::Json;
    "bench.v1.JsonOrder" => JsonOrder,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let turns = Arguments::read().workload_size(1_000, 3);
    println!("| Codec | State | Store | Decoding | Ask | Share |\n|---|---:|---|---:|---:|---:|");
    for size in [100, 100_000] {
        let folder = tempfile::tempdir()?;
        let file = Store::open(folder.path().join("store"))?;
        for (name, store) in [("memory", Store::in_memory()), ("file", file)] {
            measure::<false>(name, &store, size, turns).await?;
            measure::<true>(name, &store, size, turns).await?;
        }
    }
    Ok(())
}

async fn measure<const IS_JSON: bool>(
    store_name: &str,
    store: &Store,
    size: usize,
    turns: u64,
) -> Result<(), BoxError>
where
    Order<IS_JSON>: RemoteMessage,
{
    let codec = <Order<IS_JSON> as RemoteMessage>::Codec::NAME;
    let (order, bytes) = order_of::<IS_JSON>(size)?;
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0").single_node().start().await?;
    let revise = async |order: &mut Order<IS_JSON>, (): (), cx: &mut Context| {
        order.revision += 1;
        cx.reply(&())
    };
    node.entities_with(codec, order, revise).persist_in(store).start()?;
    let entity = node.entity(codec, "ada");
    let mut asks = Vec::new();
    let mut decodings = Vec::new();
    for _ in 0..turns {
        let began = Instant::now();
        entity.ask::<(), ()>(&(), TIMEOUT).await?;
        asks.push(began.elapsed().as_secs_f64() * 1e6);

        let began = Instant::now();
        black_box(<Order<IS_JSON> as RemoteMessage>::Codec::decode(black_box(&bytes))?);
        decodings.push(began.elapsed().as_secs_f64() * 1e6);
    }
    node.shutdown(TIMEOUT).await;
    let ask = median(asks);
    let decoding = median(decodings);
    let share = 100.0 * decoding / ask;
    let size = bytes.len();
    println!(
        "| {codec} | {size} B | {store_name} | {decoding:.2} µs | {ask:.0} µs | {share:.1}% |"
    );
    Ok(())
}

/// Returns the smallest order whose encoding has at least `size` bytes, and that encoding.
fn order_of<const IS_JSON: bool>(size: usize) -> Result<(Order<IS_JSON>, Vec<u8>), BoxError>
where
    Order<IS_JSON>: RemoteMessage,
{
    let mut order = Order { revision: 0, lines: Vec::new() };
    let mut bytes = Vec::new();
    while bytes.len() < size {
        order.lines.push(Line { sku: format!("article-{:08}", order.lines.len()), pieces: 3 });
        bytes.clear();
        encode(&order, &mut bytes)?;
    }
    Ok((order, bytes))
}

const TIMEOUT: Duration = Duration::from_secs(60);
