//! Compares the time for a page of states in a large and a small kind, and times an index build.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tellwire::entity::{Cursor, Query, ReadError};
use tellwire::testkit::Postgres;
use tellwire::{Node, Store};
use tellwire_proto::hash::{fnv1a, spread};
use tokio_postgres::Client;

use crate::common::{BoxError, median, per_second};
use crate::counter::{self, Command, Counter, key};
use crate::database::connect;
use crate::{TIMEOUT, check, millis, node, print_header, print_row};

/// A host of counters whose states are the numbers from 1 to [`VALUES`] in turn.
struct Host {
    node: Node,
    states: u64,
    build_time: Duration,
}

#[derive(Clone, Copy)]
enum Order {
    Hash,
    Ascending,
    Descending,
}

/// Alternates between pages from `states` states and from [`FEW_STATES`] states.
pub(crate) async fn run(server: &Postgres, states: u64) -> Result<(), BoxError> {
    let states = states.max(MIN_STATES);
    let small = Host::start(server, states.min(FEW_STATES)).await?;
    let large = Host::start(server, states).await?;
    let [many, few] = [&large, &small].map(|host| format!("{} states", host.states));
    let title = format!("pages: a page of {PAGE} states on PostgreSQL");
    print_header(&title, &["Query", &many, &few, "Ratio", "Target"]);
    let one_value = Query::index(INDEX).equals(&VALUE.to_string());
    for (name, query, order) in [
        ("Without an index", Query::all(), Order::Hash),
        ("Deep inside the index", Query::index(INDEX), Order::Ascending),
        ("Deep inside the index, in reverse", Query::index(INDEX).reverse(), Order::Descending),
        ("Deep inside one value", one_value.clone(), Order::Ascending),
        ("Deep inside one value, in reverse", one_value.reverse(), Order::Descending),
    ] {
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..ROUNDS {
            for (host, times) in [&large, &small].into_iter().zip(&mut times) {
                times.push(millis(host.time_page(query.clone(), order).await?));
            }
        }
        let [many, few] = times.map(median);
        let ratio = format!("{:.2}", many / few);
        print_row(&[name, &format!("{many:.2} ms"), &format!("{few:.2} ms"), &ratio, "at most 2"]);
    }
    let [many, few] = [&large, &small].map(|Host { states, build_time, .. }| {
        format!("{:.1} s, {:.0}/s", build_time.as_secs_f64(), per_second(*states, *build_time))
    });
    print_row(&["Building the index, once", &many, &few, "", "none"]);
    for host in [large, small] {
        host.node.shutdown(TIMEOUT).await;
    }
    Ok(())
}

/// Waits until an index of the counters is complete.
pub(crate) async fn wait_for_index(node: &Node, name: &str) -> Result<(), BoxError> {
    let started = Instant::now();
    loop {
        // Each call waits for the index for a while.
        match node.find::<Counter>(Query::index(name).limit(1), TIMEOUT).await {
            Err(ReadError::IndexBuilding(_)) if started.elapsed() < BUILD_TIMEOUT => {}
            result => return Ok(result.map(drop)?),
        }
    }
}

impl Host {
    /// Fills a new database, and then starts a host that declares the index.
    async fn start(server: &Postgres, states: u64) -> Result<Self, BoxError> {
        let url = server.database()?;
        create_templates(&url).await?;
        let client = connect(&url).await?;
        fill(&client, states).await?;
        let store = Store::connect(&url).await?;
        let node = node(None).await?;
        let deliveries = Arc::default();
        let counters = node.entities_of(move |_| Counter::new(&deliveries)).persist_in(&store);
        let started = Instant::now();
        counters.readable().index(INDEX, |count: &u64| [count.to_string()]).start()?;
        wait_for_index(&node, INDEX).await?;
        let build_time = started.elapsed();
        finish_maintenance(&client).await?;
        let entries: i64 = client.query_one(COUNT_ENTRIES, &[]).await?.get(0);
        check("the number of index entries", u64::try_from(entries)?, states)?;
        let last = node.entity_of::<Counter>(&key(states - 1)).read(TIMEOUT).await?;
        check("the last state", last, Some(state_of(states - 1)))?;
        Ok(Self { node, states, build_time })
    }

    /// Times the page after a random counter, so that a large kind does not stay in the caches.
    async fn time_page(&self, query: Query, order: Order) -> Result<Duration, BoxError> {
        let number = self.random_inner_counter();
        let query = query.limit(PAGE).after(cursor_at(number)?);
        let started = Instant::now();
        let page = self.node.find::<Counter>(query, TIMEOUT).await?;
        let time = started.elapsed();
        check("the size of the page", page.entries.len(), PAGE)?;
        let first = &page.entries[0].key;
        let is_at_cursor = match order {
            Order::Hash => slot_of(first) >= slot_of(&key(number)),
            Order::Ascending => *first == key(number + VALUES),
            Order::Descending => *first == key(number - VALUES),
        };
        check("whether the page begins at its cursor", is_at_cursor, true)?;
        Ok(time)
    }

    /// Returns a counter with the state [`VALUE`], from the middle half of the keys and the slots.
    fn random_inner_counter(&self) -> u64 {
        loop {
            let number = fastrand::u64(self.states / 4..3 * self.states / 4);
            if state_of(number) == VALUE && (0x4000..0xc000).contains(&slot_of(&key(number))) {
                return number;
            }
        }
    }
}

/// Stores one counter with each state through the API.
async fn create_templates(url: &str) -> Result<(), BoxError> {
    let node = node(None).await?;
    counter::host(&node, &Store::connect(url).await?, &Arc::default())?;
    for number in 0..VALUES {
        for _ in 0..state_of(number) {
            counter::request(&node, number, Command::Add).await?;
        }
    }
    node.shutdown(TIMEOUT).await;
    Ok(())
}

/// Copies the templates. The rows are not sorted by slot, like the rows of a real kind.
async fn fill(client: &Client, states: u64) -> Result<(), BoxError> {
    client.batch_execute(BEGIN_FILL).await?;
    for first in (VALUES..states).step_by(usize::try_from(CHUNK)?) {
        let keys: Vec<_> = (first..states.min(first + CHUNK)).map(key).collect();
        let slots: Vec<_> = keys.iter().map(|key| slot_of(key)).collect();
        client.execute(COPY_TEMPLATES, &[&keys, &slots, &i64::try_from(VALUES)?]).await?;
    }
    finish_maintenance(client).await
}

/// Does the work that the server would otherwise do during a measurement.
async fn finish_maintenance(client: &Client) -> Result<(), BoxError> {
    client.batch_execute("VACUUM ANALYZE").await?;
    Ok(client.batch_execute("CHECKPOINT").await?)
}

/// Builds a cursor from its text form, which saves reading all earlier pages.
fn cursor_at(number: u64) -> Result<Cursor, BoxError> {
    let hex = |text: String| String::from_iter(text.bytes().map(|byte| format!("{byte:02x}")));
    Ok([key(number), state_of(number).to_string()].map(hex).join(".").parse()?)
}

fn state_of(number: u64) -> u64 {
    1 + number % VALUES
}

/// Returns the upper 16 bits of the key's hash, as the store computes them.
fn slot_of(key: &str) -> i64 {
    i64::try_from(spread(fnv1a(key.bytes())) >> 48).unwrap_or(0)
}

const INDEX: &str = "count";
/// The number of distinct values in the index.
const VALUES: u64 = 4;
/// The value inside which the pages begin.
const VALUE: u64 = 2;
const PAGE: usize = 100;
const FEW_STATES: u64 = 10_000;
/// Enough for a full page on either side of each cursor.
const MIN_STATES: u64 = 2_000;
const ROUNDS: usize = 101;
const BUILD_TIMEOUT: Duration = Duration::from_secs(600);
/// The number of keys per statement.
const CHUNK: u64 = 100_000;
/// No index exists yet, so the setting may skip the trigger that writes placeholders.
const BEGIN_FILL: &str = "SET tellwire.writes_entries = on; \
    CREATE TEMPORARY TABLE template AS SELECT * FROM tellwire.entities";
const COPY_TEMPLATES: &str = "INSERT INTO tellwire.entities \
    (kind, slot, key, format, hashes, state) \
    SELECT kind, keys.slot, keys.key, format, hashes, state \
    FROM unnest($1::text[], $2::bigint[]) keys (key, slot) \
    JOIN template ON template.key::bigint = keys.key::bigint % $3::bigint";
const COUNT_ENTRIES: &str = "SELECT count(*) FROM tellwire.index_entries";
