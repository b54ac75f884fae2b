//! The cancellation of limited tasks under load, and after the loss of its notice.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tellwire::diagnostic::Code;
use tellwire::entity::Entities;
use tellwire::prelude::*;
use tellwire::testkit::{Network, SimulatedDatabase};
use tokio::time::{Instant, sleep};

use super::{Command, Job, Jobs, Log, SECOND, Sender, Site, Step, network_of_one};
use crate::fixtures::{Backend, WAIT, problem, single_node};

#[tokio::test(start_paused = true)]
async fn steady_cancellations_do_not_stop_the_attempts_of_a_key() {
    let network = network_of_one().await;
    let connection = SimulatedDatabase::new().latency(Duration::from_millis(5)).connect();
    let site = Site::new(network.node(0).unwrap(), &connection.store(), 256);
    let job = Job { concurrency: 8, ..Job::new(Step::Sleep(1)) };
    site.start("done", 1, &job).await;
    for sender in 0..10 {
        site.start(&sender.to_string(), 500, &job).await;
    }
    site.outcomes("done", 1).await;
    let (before, began) = (site.starts(), Instant::now());
    while began.elapsed() < 4 * SECOND {
        // The task has ended, so each cancellation searches the whole backlog.
        site.send("done", &Command::Cancel(0)).await;
        sleep(Duration::from_millis(40)).await;
    }
    let starts = site.starts() - before;
    assert!(starts >= 16, "{starts} of at most 32 attempts have started");
}

#[tokio::test(start_paused = true)]
async fn no_cancelled_task_starts_however_many_cancellations_are_stored() {
    for count in [2, 33, 34, 300] {
        let (site, _network) = Site::in_virtual_time(256).await;
        let job = Job { concurrency: 0, ..Job::new(Step::Succeed) };
        site.send("a", &Command::StartAndCancel(count, job)).await;
        let outcomes = site.outcomes("a", count).await;
        assert_eq!((site.starts(), outcomes.values().flatten().count()), (1, count - 1));
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_attempt_has_its_outcome_although_other_keys_wait_for_its_place() {
    for is_limited in [false, true] {
        let (site, _network) = Site::in_virtual_time(2).await;
        for (key, count) in [("a", 1), ("b", 3)] {
            let limit = is_limited.then(|| key.to_owned());
            site.start(key, count, &Job { key: limit, concurrency: 8, ..Job::new(Step::Hang) })
                .await;
            sleep(SECOND).await;
        }
        let began = Instant::now();
        site.send("a", &Command::Cancel(0)).await;
        site.outcomes("a", 1).await;
        assert!(began.elapsed() < SECOND, "limited: {is_limited}");
    }
}

#[tokio::test(start_paused = true)]
async fn cancellations_do_not_cost_a_key_its_turn_on_a_full_host() {
    let (site, _network) = Site::in_virtual_time(1).await;
    let job = |key: &str| Job { key: Some(key.to_owned()), ..Job::new(Step::Sleep(10)) };
    site.start("done", 1, &job("a")).await;
    site.outcomes("done", 1).await;
    for key in ["a", "b", "c"] {
        site.start(key, 20, &job(key)).await;
    }
    for _ in 0..100 {
        site.send("done", &Command::Cancel(0)).await;
        sleep(Duration::from_millis(1_003)).await;
    }
    for key in ["a", "b", "c"] {
        let state = site.node.entity_of::<Sender>(key).read(WAIT).await.unwrap().unwrap();
        assert!(state.outcomes.len() >= 2, "{key} has {} outcomes", state.outcomes.len());
    }
}

#[tokio::test(start_paused = true)]
async fn cancellation_without_a_notice_reaches_a_key_that_waits_for_its_rate() {
    let site = SplitSite::new(256).await;
    let daily = Job { rate: Some((1, 86_400)), ..Job::new(Step::Succeed) };
    assert_eq!(site.outcomes_after(&Command::Start(2, daily), 100 * SECOND).await, 1);
    assert_eq!(site.outcomes_after(&Command::Cancel(1), 20 * SECOND).await, 2);
}

#[tokio::test(start_paused = true)]
async fn cancellation_without_a_notice_drops_an_attempt_on_a_full_host() {
    for key in [None, Some("t".to_owned())] {
        let site = SplitSite::new(1).await;
        let job = Job { key: key.clone(), ..Job::new(Step::Hang) };
        site.outcomes_after(&Command::Start(1, job), 30 * SECOND).await;
        assert_eq!(site.log.lock().running, 1);
        assert_eq!(site.outcomes_after(&Command::Cancel(0), 20 * SECOND).await, 1, "{key:?}");
        assert_eq!(site.log.lock().running, 0, "{key:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn cancellation_does_not_hide_that_a_kind_has_no_host() {
    let network = network_of_one().await;
    let node = network.node(0).unwrap();
    let store = SimulatedDatabase::new().connect().store();
    let _senders = node.entities_of(|_| Sender).shards(16).persist_in(&store).start().unwrap();
    let command = Command::StartAndCancel(2, Job::new(Step::Succeed));
    node.entity_of::<Sender>("a").ask(&command, WAIT).await.unwrap();
    sleep(25 * SECOND).await;
    assert_eq!(problem(&node, Code::EntityMessagesOverdue).await, None);
    sleep(60 * SECOND).await;
    assert!(problem(&node, Code::EntityMessagesOverdue).await.is_some());
}

#[tokio::test]
async fn tasks_stored_as_requests_keep_their_limit_and_can_be_cancelled() {
    check_stored_tasks("tellwire.v1.Request").await;
    check_stored_tasks("tellwire.v1.Request @actual=bincode:tellwire.v1.Task").await;
}

/// Runs, cancels and erases limited tasks whose rows have another stored form.
async fn check_stored_tasks(manifest: &str) {
    let Some(database) = Backend::database() else { return };
    let front = single_node().await;
    let senders = front.entities_of(|_| Sender).shards(16);
    senders.persist_in(&database.open().await).start().unwrap();
    let command = Command::Start(10, Job::new(Step::Hang));
    front.entity_of::<Sender>("a").ask(&command, WAIT).await.unwrap();
    front.shutdown(WAIT).await;
    let rewrite = format!(
        "UPDATE tellwire.pending SET format = replace(format, 'tellwire.v1.Task', '{manifest}') \
         RETURNING format"
    );
    assert!(database.sql(&rewrite).unwrap().contains(manifest));

    let site = Site::new(single_node().await, &database.open().await, 256);
    site.until_running(1).await;
    site.send("a", &Command::Cancel(9)).await;
    let outcomes = site.outcomes("a", 1).await;
    assert!(outcomes[&9].as_ref().is_some_and(|gave_up| gave_up.is_cancelled));
    site.senders.erase("a", WAIT).await.unwrap();
    site.until_running(0).await;
    assert_eq!(site.log.lock().most_running, 1);
}

/// A host of tasks and a sender that share only their database. The host receives no notices, as
/// after a crash of the sender.
struct SplitSite {
    front: Node,
    log: Arc<Mutex<Log>>,
    _kinds: [Entities; 2],
    _networks: [Network; 2],
}

impl SplitSite {
    async fn new(max_in_flight: usize) -> Self {
        let (database, log) = (SimulatedDatabase::new(), Arc::default());
        let networks = [network_of_one().await, network_of_one().await];
        let [host, front] = networks.each_ref().map(|network| network.node(0).unwrap());
        let tasks = host.tasks_of(Jobs(Arc::clone(&log))).shards(16).max_in_flight(max_in_flight);
        let tasks = tasks.persist_in(&database.connect().store()).start().unwrap();
        let senders = front.entities_of(|_| Sender).shards(16).editable();
        let senders = senders.persist_in(&database.connect().store()).start().unwrap();
        Self { front, log, _kinds: [tasks, senders], _networks: networks }
    }

    /// Sends a command, and returns the number of outcomes after `time`.
    async fn outcomes_after(&self, command: &Command, time: Duration) -> usize {
        let sender = self.front.entity_of::<Sender>("a");
        sender.ask(command, WAIT).await.unwrap();
        sleep(time).await;
        sender.read(WAIT).await.unwrap().unwrap().outcomes.len()
    }
}
