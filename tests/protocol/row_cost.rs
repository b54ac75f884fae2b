//! Tests the cost of reading rows that another build has written, counted in allocations.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use allocation_counter::measure;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tellwire::codec::{Bincode, RemoteMessage};
use tellwire::entity::{Collection, Span};
use tellwire::node::Context;
use tellwire::transport::InProcessNetwork;
use tellwire::{BoxError, Node, Store};
use tokio::runtime::Builder;

const ROWS: u64 = 100;
const WAIT: Duration = Duration::from_secs(60);
const OLD: Collection<u64, Line<Old>> = Collection::new("lines");
const NEW: Collection<u64, Line<New>> = Collection::new("lines");

#[derive(Serialize, Deserialize)]
struct Old {
    id: u64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct New {
    #[serde(default)]
    is_gift: bool,
    id: u64,
}

#[derive(Serialize, Deserialize)]
struct Line<T>(T);

impl<T: Serialize + DeserializeOwned + Send + 'static> RemoteMessage for Line<T> {
    const MANIFEST: &'static str = "row_cost.v1.Line";
    type Codec = Bincode;
}

#[test]
fn page_plans_one_conversion_for_adjacent_rows_of_a_format() {
    let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
    let _context = runtime.enter();
    let store = Store::in_memory();
    let ask = |node: &Node| {
        runtime.block_on(node.entity("order", "ada").ask::<_, u64>(&0_u64, WAIT)).unwrap();
    };

    let old = runtime.block_on(start());
    old.entities_with("order", 0_u64, fill).persist_in(&store).collection(OLD).start().unwrap();
    ask(&old);
    runtime.block_on(old.shutdown(WAIT));

    let new = runtime.block_on(start());
    new.entities_with("order", 0_u64, list).persist_in(&store).collection(NEW).start().unwrap();
    ask(&new);
    let allocations = measure(|| ask(&new)).count_total / ROWS;
    assert!(allocations <= 22, "{allocations} allocations for each row");
}

async fn start() -> Node {
    let builder = Node::builder("Test").transport(InProcessNetwork::new());
    builder.listen("mem://node:1").single_node().start().await.unwrap()
}

async fn fill(_: &mut u64, _: u64, cx: &mut Context) -> Result<(), BoxError> {
    for id in 0..ROWS {
        cx.rows(OLD).put(id, &Line(Old { id }))?;
    }
    Ok(cx.reply(&ROWS)?)
}

/// Replaces one row, so that the page has both formats, and checks all rows.
async fn list(_: &mut u64, _: u64, cx: &mut Context) -> Result<(), BoxError> {
    cx.rows(NEW).put(50, &Line(New { is_gift: true, id: 50 }))?;
    let page = cx.rows(NEW).list(Span::all().limit(100)).await?;
    let lines = page.entries.into_iter().map(|row| row.value.unwrap().0);
    assert!(lines.eq((0..ROWS).map(|id| New { is_gift: id == 50, id })));
    Ok(cx.reply(&ROWS)?)
}
