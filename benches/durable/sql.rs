//! Compares persistent entities with one SQL statement per request on a pool of connections. Both
//! implement durable counters in the same database, and take turns.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tellwire::Node;
use tellwire::Store;
use tellwire::testkit::Postgres;
use tokio_postgres::{Client, Statement};

use crate::common::{BoxError, median, per_second};
use crate::counter::{self, Command, key};
use crate::database::connect;
use crate::load::{self, CALLERS};
use crate::relay::Relay;
use crate::{TIMEOUT, check, millis, node, print_header, print_row};

/// How the clients reach the server.
#[derive(PartialEq)]
pub(crate) enum Route {
    Direct,
    Relay,
}

#[derive(Clone)]
pub(crate) enum Counters {
    Entities(Node),
    /// Entities that receive each request through `ask_once`.
    Idempotent(Node),
    /// The callers share the connections, and their statements are pipelined.
    Sql(Arc<[Connection]>),
}

pub(crate) struct Connection {
    client: Client,
    add: Statement,
}

pub(crate) struct Workload {
    pub(crate) name: &'static str,
    pub(crate) callers: u64,
    pub(crate) keys: u64,
    /// The minimum ratio of the rates on a direct connection.
    pub(crate) target: f64,
}

/// The requests per second in each round.
#[derive(Default)]
pub(crate) struct Rates {
    pub(crate) measured: Vec<f64>,
    pub(crate) baseline: Vec<f64>,
}

/// Runs each workload in rounds of the given duration, which also scales the number of cold keys.
pub(crate) async fn run(server: &Postgres, round: Duration, route: Route) -> Result<(), BoxError> {
    let relay = (route == Route::Relay).then(|| Relay::start(server)).transpose()?;
    let mut url = server.database()?;
    if let Some(relay) = &relay {
        url = relay.url(&url)?;
    }
    let title =
        format!("sql: entities and plain SQL, round trip {:.2} ms", round_trip(&url).await?);
    print_header(&title, &["Load", "Entities", "Plain SQL", "Ratio", "Target"]);
    let target = |ratio| (route == Route::Direct).then_some(ratio);
    let entities = Counters::entities(&url).await?;
    let sql = Counters::sql(&url).await?;
    // Each round has its own keys.
    let mut first_key = 0;
    for workload in WORKLOADS {
        let mut rates = Rates::default();
        for _ in 0..ROUNDS {
            rates.measured.push(entities.measure(&workload, first_key, round).await?);
            rates.baseline.push(sql.measure(&workload, first_key, round).await?);
            first_key += workload.keys;
        }
        rates.print(workload.name, target(workload.target));
    }

    let keys = COLD_KEYS_PER_MS * u64::try_from(round.as_millis())?;
    entities.touch(first_key, keys, 1).await?;
    sql.touch(first_key, keys, 1).await?;
    entities.stop().await;
    let mut rates = Rates::default();
    for expected in 2..2 + COLD_ROUNDS {
        // A new node has no entity in memory.
        let entities = Counters::entities(&url).await?;
        rates.measured.push(entities.touch(first_key, keys, expected).await?);
        entities.stop().await;
        rates.baseline.push(sql.touch(first_key, keys, expected).await?);
    }
    rates.print(&format!("{keys} keys that are not in memory"), target(1.2));
    Ok(())
}

impl Counters {
    async fn entities(url: &str) -> Result<Self, BoxError> {
        let node = node(None).await?;
        counter::host(&node, &Store::connect(url).await?, &Arc::default())?;
        counter::ask(&node, "ready", Command::Add).await?;
        Ok(Self::Entities(node))
    }

    pub(crate) async fn sql(url: &str) -> Result<Self, BoxError> {
        connect(url).await?.batch_execute(CREATE_TABLE).await?;
        let mut pool = Vec::new();
        for _ in 0..POOL_SIZE {
            let client = connect(url).await?;
            pool.push(Connection { add: client.prepare(ADD).await?, client });
        }
        Ok(Self::Sql(pool.into()))
    }

    /// Returns the rate of acknowledged increments, after checking that the counters agree.
    pub(crate) async fn measure(
        &self,
        workload: &Workload,
        first_key: u64,
        round: Duration,
    ) -> Result<f64, BoxError> {
        let keys = workload.keys;
        self.touch(first_key, keys, 1).await?;
        let counters = self.clone();
        let increment = move |caller| counters.clone().increment(caller, first_key + caller % keys);
        let completed = load::repeat(workload.callers, round, increment).await?;
        let total = self.increment_each(first_key, keys).await?;
        check("the sum of the counters", total, completed.requests + 2 * keys)?;
        Ok(completed.rate())
    }

    /// Increments each counter to `expected`, and returns the rate.
    async fn touch(&self, first_key: u64, keys: u64, expected: u64) -> Result<f64, BoxError> {
        let started = Instant::now();
        let total = self.increment_each(first_key, keys).await?;
        let rate = per_second(keys, started.elapsed());
        check("the sum of the counters", total, keys * expected)?;
        Ok(rate)
    }

    /// Increments each counter once, and returns the sum of the new values.
    async fn increment_each(&self, first_key: u64, keys: u64) -> Result<u64, BoxError> {
        let counters = self.clone();
        load::sweep(keys, move |number| counters.clone().increment(number, first_key + number))
            .await
    }

    async fn increment(self, caller: u64, number: u64) -> Result<u64, BoxError> {
        match self {
            Self::Entities(node) => counter::request(&node, number, Command::Add).await,
            Self::Idempotent(node) => counter::add_once(&node, number).await,
            Self::Sql(pool) => {
                let Connection { client, add } = &pool[usize::try_from(caller)? % POOL_SIZE];
                Ok(client.query_one(add, &[&key(number)]).await?.get::<_, i64>(0).try_into()?)
            }
        }
    }

    async fn stop(self) {
        if let Self::Entities(node) | Self::Idempotent(node) = self {
            node.shutdown(TIMEOUT).await;
        }
    }
}

impl Rates {
    pub(crate) fn print(self, load: &str, target: Option<f64>) {
        let measured = median(self.measured);
        let baseline = median(self.baseline);
        print_row(&[
            load,
            &format!("{measured:.0}/s"),
            &format!("{baseline:.0}/s"),
            &format!("{:.2}", measured / baseline),
            &target.map_or("none".to_owned(), |ratio| format!("at least {ratio}")),
        ]);
    }
}

/// Returns the median time of an empty query, in milliseconds.
async fn round_trip(url: &str) -> Result<f64, BoxError> {
    let client = connect(url).await?;
    let mut times = Vec::new();
    for _ in 0..101 {
        let started = Instant::now();
        client.batch_execute("").await?;
        times.push(millis(started.elapsed()));
    }
    Ok(median(times))
}

const WORKLOADS: [Workload; 3] = [
    Workload { name: "One caller", callers: 1, keys: 1, target: 0.5 },
    Workload { name: "256 callers, 256 keys", callers: CALLERS, keys: CALLERS, target: 2.5 },
    Workload { name: "256 callers, one key", callers: CALLERS, keys: 1, target: 10.0 },
];
const POOL_SIZE: usize = 16;
const ROUNDS: usize = 5;
const COLD_ROUNDS: u64 = 3;
/// The number of cold keys for each millisecond of a round.
const COLD_KEYS_PER_MS: u64 = 20;
const CREATE_TABLE: &str = "CREATE TABLE counters (key text PRIMARY KEY, total bigint)";
/// Like an entity, a counter is created by its first request.
const ADD: &str = "INSERT INTO counters VALUES ($1, 1) \
    ON CONFLICT (key) DO UPDATE SET total = counters.total + 1 RETURNING total";
