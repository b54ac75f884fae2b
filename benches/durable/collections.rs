//! Compares a large collection with a small one, and appends with plain commits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::entity::{Collection, PersistentEntity, Span};
use tellwire::node::Context;
use tellwire::testkit::Postgres;

use crate::common::BoxError;
use crate::counter::{self, Command, key};
use crate::database::Database;
use crate::load::{self, CALLERS};
use crate::sql::Rates;
use crate::{TIMEOUT, check, millis, node, print_header, print_row};

/// An entity whose state is the number of its lines.
struct Chat;

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Request {
    Append {
        lines: u64,
    },
    /// Reads a random line.
    Get,
    /// Reads the last 50 lines.
    Page,
    /// Ends the activation, so that the next request loads the state.
    Stop,
    Forget,
}

tellwire::remote_messages! {
    table COLLECTIONS, codec = tellwire::codec::Bincode;
    "bench.v1.ChatRequest" => Request,
}

impl PersistentEntity for Chat {
    const KIND: &'static str = "chat";
    type State = u64;
    type Message = Request;
    type Reply = u64;
    type Error = BoxError;

    async fn handle(
        &mut self,
        count: &mut u64,
        request: Request,
        cx: &mut Context,
    ) -> Result<u64, BoxError> {
        match request {
            Request::Append { lines } => {
                for _ in 0..lines {
                    cx.rows(LINES).put(*count, &"x".repeat(LINE_BYTES))?;
                    *count += 1;
                }
            }
            Request::Get => {
                let line = cx.rows(LINES).get(fastrand::u64(..*count)).await?;
                check("the length of a line", line.map(|line| line.len()), Some(LINE_BYTES))?;
            }
            Request::Page => {
                let page = cx.rows(LINES).list(Span::all().reverse().limit(50)).await?;
                check("the next ID", page.next, Some(*count - 50))?;
            }
            Request::Stop => cx.stop(),
            Request::Forget => cx.forget(count),
        }
        Ok(*count)
    }
}

pub(crate) async fn run(server: &Postgres, lines: u64, round: Duration) -> Result<(), BoxError> {
    let database = Database::create(server).await?;
    let store = database.store().await?;
    let node = node(None).await?;
    let chats = node.entities_of(|_| Chat).persist_in(&store).collection(LINES).start()?;
    counter::wait_for_shards(&chats).await?;
    counter::wait_for_shards(&counter::host(&node, &store, &Arc::default())?).await?;
    while ask(&node, LARGE, Request::Append { lines: 1_000 }).await? < lines {}
    database.execute("VACUUM ANALYZE").await?;
    database.execute("CHECKPOINT").await?;

    let title = format!("collections: rows of {LINE_BYTES} bytes on PostgreSQL");
    print_header(&title, &["Load", "Measured", "Baseline", "Ratio", "Target"]);
    compare_sizes(&node, lines, round).await?;
    compare_with_commits(&node, round).await?;

    print_header("collections: log and deletion", &["Measure", "Result", "Target"]);
    // The rounds have already logged the full images of the pages that appends change.
    let before = database.log_bytes().await?;
    for _ in 0..APPENDS {
        ask(&node, LARGE, APPEND).await?;
    }
    let per_append = (database.log_bytes().await? - before) / APPENDS;
    print_row(&["Log per append with its state", &format!("{per_append} B"), "at most 1200 B"]);
    // The first deletion logs full page images.
    ask(&node, SMALL, Request::Forget).await?;
    let before = database.log_bytes().await?;
    let count = ask(&node, LARGE, Request::Forget).await?;
    let logged = database.log_bytes().await? - before;
    print_row(&[
        &format!("Log of `forget` with {count} rows"),
        &format!("{logged} B"),
        "at most 2000 B",
    ]);
    let started = Instant::now();
    chats.purge(&key(LARGE), 10 * TIMEOUT).await?;
    print_row(&["Deleting those rows", &format!("{:.0} ms", millis(started.elapsed())), "none"]);
    let remaining = format!("SELECT count(*) FROM tellwire.rows WHERE key = '{}'", key(LARGE));
    check("the number of remaining rows", database.number(&remaining).await?, 0)?;
    node.shutdown(TIMEOUT).await;
    Ok(())
}

/// Alternates between the large collection and new collections of 100 rows.
async fn compare_sizes(node: &Node, lines: u64, round: Duration) -> Result<(), BoxError> {
    let mut small = SMALL;
    for (name, request) in [
        ("`get`", Request::Get),
        ("The last 50 rows", Request::Page),
        ("Activation", Request::Stop),
        ("Append", APPEND),
    ] {
        let mut rates = Rates::default();
        for _ in 0..ROUNDS {
            ask(node, small, Request::Append { lines: 100 }).await?;
            rates.measured.push(rate(node, LARGE..LARGE + 1, request, round).await?);
            rates.baseline.push(rate(node, small..small + 1, request, round).await?);
            small += 1;
        }
        rates.print(&format!("{name} among {lines} rows, against 100"), Some(0.8));
    }
    Ok(())
}

async fn compare_with_commits(node: &Node, round: Duration) -> Result<(), BoxError> {
    for (name, callers, target) in [("One caller", 1, 0.5), ("256 callers, 256 keys", CALLERS, 0.4)]
    {
        let mut rates = Rates::default();
        for _ in 0..ROUNDS {
            rates.measured.push(rate(node, 0..callers, APPEND, round).await?);
            let node = node.clone();
            let add = move |caller| counter::request(&node, caller, Command::Add);
            rates.baseline.push(load::repeat(callers, round, add).await?.rate());
        }
        rates.print(&format!("{name}: appends against plain commits"), Some(target));
    }
    Ok(())
}

/// Repeats a request with one caller for each of the entities.
async fn rate(
    node: &Node,
    numbers: std::ops::Range<u64>,
    request: Request,
    time: Duration,
) -> Result<f64, BoxError> {
    let node = node.clone();
    let first = numbers.start;
    let call = move |caller| ask(&node, first + caller, request);
    Ok(load::repeat(numbers.end - first, time, call).await?.rate())
}

fn ask(
    node: &Node,
    number: u64,
    request: Request,
) -> impl Future<Output = Result<u64, BoxError>> + use<> {
    let chat = node.entity_of::<Chat>(&key(number));
    async move { Ok(chat.ask(&request, TIMEOUT).await?) }
}

const LINES: Collection<u64, String> = Collection::new("lines");
const APPEND: Request = Request::Append { lines: 1 };
/// The number of the entity with the large collection, and of the first with a small collection.
const LARGE: u64 = 1_000;
const SMALL: u64 = 2_000;
const LINE_BYTES: usize = 200;
const APPENDS: u64 = 200;
const ROUNDS: usize = 5;
