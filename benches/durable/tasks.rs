//! Compares empty tasks with single posts, and measures the round trip of a task.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tellwire::entity::{PersistentEntity, Task};
use tellwire::node::Context;
use tellwire::testkit::Postgres;
use tellwire::{Node, Store};

use crate::common::{BoxError, per_second, percentile};
use crate::counter::{key, wait_for_shards};
use crate::database::Database;
use crate::load::{self, CALLERS};
use crate::sql::Rates;
use crate::{POLL_INTERVAL, TIMEOUT, check, millis, node, print_header, print_row, wait_until};

/// An entity that counts its messages. It sends and receives posts, and starts tasks.
struct Worker(Latencies);

struct Empty;

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Step {
    Post { receiver: u64 },
    Posted { since: SystemTime },
    StartTask,
    TaskEnded { since: SystemTime },
}

tellwire::remote_messages! {
    table TASKS, codec = tellwire::codec::Bincode;
    "bench.v1.Step" => Step,
}

/// A node that hosts the workers, in a new database.
struct Workers {
    node: Node,
    database: Database,
    store: Store,
    latencies: Latencies,
}

/// For each handled post or outcome, the time since the handler that caused it.
type Latencies = Arc<Mutex<Vec<Duration>>>;

/// Runs rounds of `count` tasks or posts, and then half as many tasks at a fixed rate.
pub(crate) async fn run(server: &Postgres, count: u64) -> Result<(), BoxError> {
    throughput(server, count).await?;
    round_trip(server, count.div_ceil(2)).await
}

async fn throughput(server: &Postgres, count: u64) -> Result<(), BoxError> {
    let workers = Workers::start(server).await?;
    host_tasks(&workers.node, &workers.store).await?;
    let title = format!("tasks: rounds of {count} on PostgreSQL");
    print_header(&title, &["Load", "Empty tasks", "Single posts", "Ratio", "Target"]);
    let mut rates = Rates::default();
    for round in 0..ROUNDS {
        rates.measured.push(workers.measure(count, |_| Step::StartTask).await?);
        // Like a task, each post has a new receiver, so no delivery handles several posts.
        let post = move |number| Step::Post { receiver: CALLERS + round * count + number };
        rates.baseline.push(workers.measure(count, post).await?);
    }
    rates.print("256 senders", Some(0.4));
    workers.node.shutdown(TIMEOUT).await;
    Ok(())
}

async fn round_trip(server: &Postgres, count: u64) -> Result<(), BoxError> {
    let workers = Workers::start(server).await?;
    let runner = node(Some(&workers.node)).await?;
    host_tasks(&runner, &workers.database.store().await?).await?;
    // The warm-up activates the senders.
    workers.measure(count, |_| Step::StartTask).await?;
    load::pace(count, INTERVAL, |number| request(&workers.node, number, Step::StartTask)).await?;
    let mut times = workers.finish(count).await?;
    tokio::join!(workers.node.shutdown(TIMEOUT), runner.shutdown(TIMEOUT));

    times.sort_unstable();
    let cell = |percent| format!("{:.1} ms", millis(percentile(&times, percent)));
    let title = format!("tasks: {count} round trips at 200/s");
    print_header(&title, &["Task", "p50", "p99", "Maximum", "Target"]);
    print_row(&["On another node", &cell(50), &cell(99), &cell(100), "p99 below 100 ms"]);
    Ok(())
}

async fn host_tasks(node: &Node, store: &Store) -> Result<(), BoxError> {
    wait_for_shards(&node.tasks_of(Empty).persist_in(store).start()?).await
}

/// Sends `step` to one of the senders.
fn request(
    node: &Node,
    number: u64,
    step: Step,
) -> impl Future<Output = Result<u64, BoxError>> + use<> {
    let sender = node.entity_of::<Worker>(&key(number % CALLERS));
    async move { Ok(sender.ask(&step, TIMEOUT).await?) }
}

impl Workers {
    async fn start(server: &Postgres) -> Result<Self, BoxError> {
        let database = Database::create(server).await?;
        let store = database.store().await?;
        let node = node(None).await?;
        let latencies = Latencies::default();
        let shared = Arc::clone(&latencies);
        let workers = node.entities_of(move |_| Worker(Arc::clone(&shared)));
        wait_for_shards(&workers.persist_in(&store).start()?).await?;
        Ok(Self { node, database, store, latencies })
    }

    /// Returns the rate at which steps are completed, including their posts or outcomes.
    async fn measure(
        &self,
        count: u64,
        step: impl Fn(u64) -> Step + Clone + Send + 'static,
    ) -> Result<f64, BoxError> {
        let started = Instant::now();
        let node = self.node.clone();
        load::sweep(count, move |number| request(&node, number, step(number))).await?;
        self.finish(count).await?;
        Ok(per_second(count, started.elapsed()))
    }

    /// Waits until `count` posts or outcomes are handled and committed, and takes their latencies.
    async fn finish(&self, count: u64) -> Result<Vec<Duration>, BoxError> {
        let handled = || self.latencies.lock().len() as u64;
        wait_until("the posts or outcomes", || handled() >= count).await?;
        let started = Instant::now();
        while self.database.pending_rows().await? > 0 {
            if started.elapsed() > TIMEOUT {
                return Err("timed out waiting for the last commits".into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        check("the number of handled posts or outcomes", handled(), count)?;
        Ok(std::mem::take(&mut *self.latencies.lock()))
    }
}

impl PersistentEntity for Worker {
    const KIND: &'static str = "worker";
    type State = u64;
    type Message = Step;
    type Reply = u64;
    type Error = BoxError;

    async fn handle(
        &mut self,
        count: &mut u64,
        step: Step,
        cx: &mut Context,
    ) -> Result<u64, BoxError> {
        let since = SystemTime::now();
        match step {
            Step::Post { receiver } => {
                cx.post(&cx.entity_of::<Self>(&key(receiver)), &Step::Posted { since })?;
            }
            Step::Posted { since } => self.0.lock().push(since.elapsed().unwrap_or_default()),
            Step::StartTask => drop(cx.start_task::<Empty>(&(), &Step::TaskEnded { since })?),
            Step::TaskEnded { since } => {
                cx.outcome::<()>()??;
                self.0.lock().push(since.elapsed().unwrap_or_default());
            }
        }
        *count += 1;
        Ok(*count)
    }
}

impl Task for Empty {
    const KIND: &'static str = "empty";
    type Input = ();
    type Output = ();
    type Error = Infallible;

    async fn run(&self, (): (), _: u128, _: &mut Context) -> Result<(), Infallible> {
        Ok(())
    }
}

const ROUNDS: u64 = 5;
const INTERVAL: Duration = Duration::from_millis(5);
