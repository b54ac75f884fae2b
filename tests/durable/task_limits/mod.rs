//! The limits of tasks, the retries that an attempt chooses, and the wait of a stop.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod cancellations;
mod delays;
mod stored;
mod undeclared;
mod workshop;

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tellwire::entity::{Entities, EntityId, GaveUp, Limit, Task, TaskId};
use tellwire::prelude::*;
use tellwire::testkit::{Faults, Network, SimulatedDatabase, Simulation, TestClock, World};
use tokio::time::{Instant, sleep};

use crate::fixtures::{Backend, WAIT, eventually, single_node};

#[tokio::test]
async fn concurrency_exceeds_one_read_of_rows_and_cancellations_pass_the_backlog() {
    for backend in Backend::all() {
        let site = Site::new(single_node().await, &backend.open().await, 256);
        // The first attempts fail, so the running attempts are retries, which have large inputs.
        let job =
            Job { concurrency: 40, padding: "x".repeat(20_000), ..Job::new(Step::FailThenHang) };
        site.start("big", 45, &job).await;
        site.until_running(40).await;
        let job = Job { concurrency: 40, ..Job::new(Step::Succeed) };
        site.start("deep", 600, &job).await;
        site.start("deep", 600, &job).await;

        site.send("deep", &Command::Cancel(1_199)).await;
        let outcomes = site.outcomes("deep", 1).await;
        assert!(outcomes[&1_199].as_ref().is_some_and(|gave_up| gave_up.is_cancelled));
        assert_eq!(site.running(), 40);

        site.senders.erase("big", WAIT).await.unwrap();
        let outcomes = site.outcomes("deep", 1_200).await;
        assert_eq!(outcomes.values().flatten().count(), 1, "only one task was cancelled");
        assert_eq!((site.running(), site.log.lock().most_running), (0, 40));
        assert!(site.node.entity_of::<Sender>("big").read(WAIT).await.unwrap().is_none());
        let is_empty =
            async || site.tasks.pending("limit/t").await.unwrap().is_empty().then_some(());
        eventually(is_empty).await;
    }
}

#[tokio::test(start_paused = true)]
async fn keys_take_turns_at_the_places_of_a_host() {
    let (site, _network) = Site::in_virtual_time(4).await;
    for key in ["a", "b", "c"] {
        let job = Job { key: Some(key.to_owned()), concurrency: 8, ..Job::new(Step::Sleep(10)) };
        site.start(key, 100, &job).await;
    }
    sleep(15 * SECOND).await;
    let began = Instant::now();
    site.start("modest", 1, &Job { key: None, ..Job::new(Step::Succeed) }).await;
    site.outcomes("modest", 1).await;
    // The backlog lasts 750 s. Places become free every 10 s, and each key may get them first.
    assert!(began.elapsed() < 31 * SECOND, "{:?}", began.elapsed());
    sleep(60 * SECOND).await;
    for key in ["a", "b", "c"] {
        site.outcomes(key, 5).await;
    }
    assert_eq!(site.log.lock().most_running, 4);
}

#[tokio::test(start_paused = true)]
async fn rate_alone_is_used_up_and_not_exceeded() {
    for (starts, period, expected) in [(1, 1, 19..=21), (50, 1, 1_000..=1_050), (1, 86_400, 1..=1)]
    {
        let (site, _network) = Site::in_virtual_time(256).await;
        sleep(70 * SECOND).await;
        let job = Job { concurrency: 0, rate: Some((starts, period)), ..Job::new(Step::Succeed) };
        site.start("a", 600, &job).await;
        site.start("a", 600, &job).await;
        sleep(20 * SECOND).await;
        let begun = site.log.lock().starts.len();
        assert!(expected.contains(&begun), "{begun} starts at {starts} per {period} s");
    }
}

#[tokio::test(start_paused = true)]
async fn raised_rate_applies_to_the_tasks_that_start_afterwards() {
    let (site, _network) = Site::in_virtual_time(256).await;
    sleep(70 * SECOND).await;
    for (period, starts) in [(86_400, 1), (1, 2)] {
        let job = Job { concurrency: 8, rate: Some((100, period)), ..Job::new(Step::Succeed) };
        site.start("a", 1, &job).await;
        sleep(SECOND).await;
        assert_eq!(site.starts(), starts);
    }
}

#[tokio::test(start_paused = true)]
async fn advance_runs_the_tasks_that_the_rate_allows_in_the_skipped_time() {
    let (site, clock, _network) = Site::with_test_clock().await;
    site.start("a", 10, &Job { rate: Some((1, 3_600)), ..Job::new(Step::Succeed) }).await;
    clock.advance(9_000 * SECOND).await.unwrap();
    assert_eq!(site.starts(), 3);
    clock.advance(86_400 * SECOND).await.unwrap();
    assert_eq!(site.starts(), 10);
}

#[tokio::test(start_paused = true)]
async fn advance_waits_for_a_key_that_is_busy_for_longer_than_a_task_may_hang() {
    let (site, clock, _network) = Site::with_test_clock().await;
    site.start("a", 7, &Job::new(Step::Sleep(90))).await;
    clock.advance(SECOND).await.unwrap();
    assert_eq!((site.starts(), site.running()), (7, 0));
}

#[test]
fn suspects_of_a_key_wait_no_longer_than_other_suspects() {
    fn start(node: &Node, store: &Store, _: &World) -> Result<(), BoxError> {
        node.tasks_of(Jobs(Arc::default())).shards(16).persist_in(store).start()?;
        node.entities_of(|_| Sender).shards(16).editable().persist_in(store).start()?;
        Ok(())
    }
    for key in [None, Some("t".to_owned())] {
        let simulation = Simulation::new(1, start).hosts(1..=1).faults(Faults::NONE);
        let simulation = simulation.settle_timeout(3_600 * SECOND).time_limit(7_200 * SECOND);
        simulation.run(0..1, async |world| {
            let sender = world.client().entity_of::<Sender>("a");
            let job = Job { key: key.clone(), concurrency: 8, ..Job::new(Step::Sleep(200)) };
            sender.ask(&Command::Start(8, job), 60 * SECOND).await?;
            for _ in 0..3 {
                sleep(60 * SECOND).await;
                world.crash(1);
                world.restart(1).await;
            }
            let began = Instant::now();
            world.settle().await;
            let took = began.elapsed();
            let outcomes = sender.read(60 * SECOND).await?.unwrap().outcomes;
            assert_eq!(Vec::from_iter(outcomes.into_values()), [const { None }; 8]);
            assert!(took < 600 * SECOND, "key {key:?}: {took:?}");
            Ok(())
        });
    }
}

#[tokio::test(start_paused = true)]
async fn attempt_names_its_delay_or_gives_up() {
    for key in [None, Some("t".to_owned())] {
        let (site, _network) = Site::in_virtual_time(256).await;
        let job = |step| Job { key: key.clone(), ..Job::new(step) };
        site.start("a", 1, &job(Step::GiveUp)).await;
        let gave_up = site.outcomes("a", 1).await.remove(&0).flatten().unwrap();
        assert_eq!((gave_up.attempts, gave_up.error.as_str()), (1, "declined"));

        site.start("b", 1, &job(Step::RetryAfter(600))).await;
        sleep(595 * SECOND).await;
        assert_eq!(site.log.lock().starts.len(), 2);
        assert_eq!(site.outcomes("b", 1).await[&0], None);
    }
}

#[tokio::test]
async fn named_delay_survives_the_restart_of_a_host_with_a_file() {
    let backend = Backend::file();
    let mut dues = Vec::new();
    for is_first in [true, false] {
        let site = Site::new(single_node().await, &backend.open().await, 256);
        if is_first {
            site.start("a", 1, &Job::new(Step::RetryAfter(86_400))).await;
        }
        // The host corrects the due times at its start, and so before this round trip.
        let marker = format!("marker {is_first}");
        site.start(&marker, 1, &Job { key: None, ..Job::new(Step::Succeed) }).await;
        site.outcomes(&marker, 1).await;
        let retry = async || {
            site.tasks.pending("limit/t").await.unwrap().pop().filter(|row| row.attempts > 0)
        };
        dues.push(eventually(retry).await.due);
        site.node.shutdown(WAIT).await;
    }
    assert_eq!(dues[0], dues[1]);
}

#[tokio::test(start_paused = true)]
async fn stop_waits_for_running_attempts_as_long_as_the_kind_says() {
    for hosts in [1, 2] {
        let network =
            Network::builder(hosts).seeds([0]).invariants(Vec::new()).start().await.unwrap();
        network.members().all_up(hosts).await;
        let database = SimulatedDatabase::new();
        let site = |node| Site::new(node, &database.connect().store(), 256);
        let sites = Vec::from_iter(network.nodes().into_iter().map(site));
        sleep(20 * SECOND).await;
        for index in 0..20 {
            let key = (index % 2 == 0).then(|| index.to_string());
            sites[0].start("a", 1, &Job { key, ..Job::new(Step::Sleep(1_000)) }).await;
        }
        sleep(SECOND).await;
        let (began, starts) = (Instant::now(), sites[0].log.lock().starts.len());
        assert!(sites[0].node.shutdown(60 * SECOND).await.is_clean());
        assert!(
            (STOP_TIMEOUT..STOP_TIMEOUT + 3 * SECOND).contains(&began.elapsed()),
            "{:?}",
            began.elapsed()
        );
        assert_eq!(sites[0].log.lock().starts.len(), starts);
        if let Some(other) = sites.get(1) {
            other.until_running(20).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stop_timeout_does_not_interrupt_an_ordinary_entity() {
    let network = Network::builder(1).seeds([0]).invariants(Vec::new()).start().await.unwrap();
    network.members().all_up(1).await;
    let node = network.node(0).unwrap();
    let slow = async |_: &mut u32, seconds: u32, cx: &mut Context| {
        sleep(seconds * SECOND).await;
        cx.reply(&seconds)
    };
    let kind = node.entities_with("slow", 0, slow).persist_in(&Store::in_memory());
    kind.stop_timeout(Duration::ZERO).start().unwrap();
    let entity = node.entity("slow", "a");
    assert_eq!(entity.ask(&0_u32, 60 * SECOND).await, Ok(0_u32));
    let stop = async {
        sleep(SECOND).await;
        node.shutdown(60 * SECOND).await
    };
    assert_eq!(tokio::join!(entity.ask(&5_u32, 60 * SECOND), stop).0, Ok(5_u32));
}

#[tokio::test(start_paused = true)]
async fn any_text_is_a_key_and_its_id_round_trips() {
    let (site, _network) = Site::in_virtual_time(256).await;
    let keys = ["", "/", "limit/a/limit/", "\0 @token=1", &"é".repeat(300)];
    for (index, key) in (0..).zip(keys) {
        site.start("a", 1, &Job { key: Some(key.to_owned()), ..Job::new(Step::Sleep(1_000)) })
            .await;
        site.until_running(1).await;
        site.send("a", &Command::Cancel(index)).await;
        assert!(site.outcomes("a", index + 1).await[&index].is_some());
        assert_eq!(site.running(), 0);
    }
}

struct Site {
    node: Node,
    senders: Entities,
    tasks: Entities,
    log: Arc<Mutex<Log>>,
}

#[derive(Default)]
struct Log {
    starts: Vec<Instant>,
    running: usize,
    most_running: usize,
}

impl Site {
    fn new(node: Node, store: &Store, max_in_flight: usize) -> Self {
        let log = Arc::<Mutex<Log>>::default();
        let tasks = node.tasks_of(Jobs(Arc::clone(&log))).shards(16).max_in_flight(max_in_flight);
        let tasks = tasks.stop_timeout(STOP_TIMEOUT).persist_in(store).start().unwrap();
        let senders = node.entities_of(|_| Sender).shards(16).group_commit().editable();
        let senders = senders.persist_in(store).start().unwrap();
        Self { node, senders, tasks, log }
    }

    async fn in_virtual_time(max_in_flight: usize) -> (Self, Network) {
        let network = network_of_one().await;
        (Self::new(network.node(0).unwrap(), &Store::in_memory(), max_in_flight), network)
    }

    async fn with_test_clock() -> (Self, TestClock, Network) {
        let clock = TestClock::new(SystemTime::now());
        let shared = clock.clone();
        let network = Network::builder(1).seeds([0]).invariants(Vec::new());
        let network = network.each(move |_, node| node.wall_clock(&shared)).start().await.unwrap();
        (Self::new(network.node(0).unwrap(), &Store::in_memory(), 256), clock, network)
    }

    async fn send(&self, sender: &str, command: &Command) {
        self.node.entity_of::<Sender>(sender).ask(command, WAIT).await.unwrap();
    }

    async fn start(&self, sender: &str, count: usize, job: &Job) {
        self.send(sender, &Command::Start(count, job.clone())).await;
    }

    /// Waits until a sender has at least `count` outcomes.
    async fn outcomes(&self, sender: &str, count: usize) -> BTreeMap<usize, Option<GaveUp>> {
        let states = self.node.entity_of::<Sender>(sender).observe(WAIT).await;
        let mut states = states.unwrap();
        let state = states.until(|state| state.outcomes.len() >= count);
        tokio::time::timeout(2 * WAIT, state).await.unwrap().unwrap().outcomes
    }

    fn starts(&self) -> usize {
        self.log.lock().starts.len()
    }

    fn running(&self) -> usize {
        self.log.lock().running
    }

    async fn until_running(&self, count: usize) {
        eventually(async || (self.running() == count).then_some(())).await;
    }
}

async fn network_of_one() -> Network {
    Network::builder(1).seeds([0]).invariants(Vec::new()).start().await.unwrap()
}

#[derive(Clone, Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "task-limits.v1.Job")]
struct Job {
    key: Option<String>,
    /// Zero for none.
    concurrency: u32,
    /// The starts, and the period in seconds.
    rate: Option<(u32, u32)>,
    step: Step,
    padding: String,
}

/// What an attempt does. The numbers are seconds.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Step {
    Succeed,
    Sleep(u32),
    Hang,
    FailThenHang,
    RetryAfter(u32),
    GiveUp,
}

impl Job {
    fn new(step: Step) -> Self {
        Self { key: Some("t".to_owned()), concurrency: 1, rate: None, step, padding: String::new() }
    }
}

struct Jobs(Arc<Mutex<Log>>);

/// Counts as a running attempt.
struct Running<'a>(&'a Mutex<Log>);

impl<'a> Running<'a> {
    fn new(log: &'a Mutex<Log>) -> Self {
        let mut counts = log.lock();
        counts.running += 1;
        counts.most_running = counts.most_running.max(counts.running);
        Self(log)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.lock().running -= 1;
    }
}

impl Task for Jobs {
    const KIND: &'static str = "job";
    type Input = Job;
    type Output = ();
    type Error = &'static str;

    fn limit(job: &Job, _: &EntityId) -> Option<Limit> {
        let limit = Limit::per(job.key.as_ref()?);
        let limit = if job.concurrency > 0 { limit.concurrency(job.concurrency) } else { limit };
        Some(
            job.rate
                .iter()
                .fold(limit, |limit, (starts, time)| limit.rate(*starts, *time * SECOND)),
        )
    }

    async fn run(&self, job: Job, _: u128, cx: &mut Context) -> Result<(), &'static str> {
        self.0.lock().starts.push(Instant::now());
        let is_first = cx.stored().unwrap().attempt == 1;
        match job.step {
            Step::FailThenHang if is_first => return Err("not yet"),
            Step::RetryAfter(seconds) if is_first => cx.retry_after(seconds * SECOND),
            Step::GiveUp => cx.give_up(),
            step => {
                let _running = Running::new(&self.0);
                match step {
                    Step::Sleep(seconds) => sleep(seconds * SECOND).await,
                    Step::Hang | Step::FailThenHang => pending().await,
                    _ => {}
                }
                return Ok(());
            }
        }
        Err("declined")
    }
}

/// The task of [`Jobs`], as a build without the limit declares it.
struct UnlimitedJobs;

impl Task for UnlimitedJobs {
    const KIND: &'static str = Jobs::KIND;
    type Input = Job;
    type Output = ();
    type Error = &'static str;

    async fn run(&self, _: Job, _: u128, _: &mut Context) -> Result<(), &'static str> {
        Err("this build hosts no tasks")
    }
}

#[derive(Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "task-limits.v1.Command")]
enum Command {
    Start(usize, Job),
    StartUnaware(Job),
    Cancel(usize),
    /// Starts tasks, and cancels all but the first in the same turn.
    StartAndCancel(usize, Job),
    Ended(usize),
}

#[derive(Default, Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "task-limits.v1.Started")]
struct Started {
    /// Only the last task of each batch has its ID, which keeps the state small.
    tasks: Vec<Option<TaskId>>,
    /// `None` for an output.
    outcomes: BTreeMap<usize, Option<GaveUp>>,
}

struct Sender;

impl PersistentEntity for Sender {
    const KIND: &'static str = "sender";
    type State = Started;
    type Message = Command;
    type Reply = ();
    type Error = BoxError;

    async fn handle(
        &mut self,
        state: &mut Started,
        command: Command,
        cx: &mut Context,
    ) -> Result<(), BoxError> {
        let Started { tasks, outcomes } = state;
        match command {
            Command::Start(count, job) => {
                for index in 1..=count {
                    let task = cx.start_task::<Jobs>(&job, &Command::Ended(tasks.len()))?;
                    tasks.push((index == count).then_some(task));
                }
            }
            Command::StartUnaware(job) => {
                tasks.push(Some(
                    cx.start_task::<UnlimitedJobs>(&job, &Command::Ended(tasks.len()))?,
                ));
            }
            Command::StartAndCancel(count, job) => {
                for index in 0..count {
                    let task = cx.start_task::<Jobs>(&job, &Command::Ended(tasks.len()))?;
                    tasks.push(None);
                    if index > 0 {
                        cx.cancel_task(task)?;
                    }
                }
            }
            Command::Cancel(index) => {
                let text = tasks[index].as_ref().unwrap().to_string();
                cx.cancel_task(TaskId::parse(&text).unwrap())?;
            }
            Command::Ended(index) => {
                assert!(outcomes.insert(index, cx.outcome::<()>()?.err()).is_none());
            }
        }
        Ok(())
    }
}

const SECOND: Duration = Duration::from_secs(1);
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
