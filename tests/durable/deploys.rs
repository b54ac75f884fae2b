//! Stored messages across deploys: graceful restarts, crash loops, and hosts that differ.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::sync::Arc;
use std::time::Duration;

use tellwire::Node;
use tellwire::Store;
use tellwire::diagnostic::Code;
use tellwire::node::Context;
use tellwire::settings::Preset;
use tellwire::testkit::{Network, SimulatedDatabase};
use tellwire::time::Schedule;
use tellwire::transport::InProcessNetwork;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::deployments::simulated_cluster;
use crate::fixtures::{Backend, WAIT, eventually, problem};
use crate::recorder::Signal::{Crash, Note, Wait};
use crate::recorder::{Observer, Options, When, committed, host, post, remind, signals, stage};
use crate::script::{Rig, SECOND, Step, script};

/// Guarantee: restart-parks-nothing.
#[tokio::test(start_paused = true)]
async fn graceful_restarts_neither_park_nor_isolate_slow_messages() {
    let network = simulated_cluster(1, 0).await;
    let (database, observer) = (SimulatedDatabase::new(), Observer::new());
    let mut node = network.node(0).unwrap();
    host(&node, &database.connect().store(), &observer, Options::default());
    let keys = ["a", "b", "c"];
    stage(&node, "sender", keys.map(|key| post(key, Wait))).await;
    for round in 1..=8 {
        // All messages run at the same time, so none is isolated.
        sleep(20 * SECOND).await;
        assert_eq!(observer.total_attempts(), round * keys.len());
        node.shutdown(5 * SECOND).await;
        node = network.restart(0).await.unwrap();
        host(&node, &database.connect().store(), &observer, Options::default());
    }
    observer.gate.close();
    for key in keys {
        assert_eq!(committed(&node, key, 1).await[0].attempt, 1);
    }
}

/// A single host whose handlers can crash it.
struct Crashing {
    network: Network,
    database: SimulatedDatabase,
    sender: mpsc::UnboundedSender<()>,
    crashes: mpsc::UnboundedReceiver<()>,
}

impl Crashing {
    async fn start() -> Self {
        let (sender, crashes) = mpsc::unbounded_channel();
        let network = simulated_cluster(1, 0).await;
        let app = Self { network, database: SimulatedDatabase::new(), sender, crashes };
        app.boot();
        app
    }

    fn node(&self) -> Node {
        self.network.node(0).unwrap()
    }

    fn boot(&self) -> Arc<Observer> {
        let (connection, sender) = (self.database.connect(), self.sender.clone());
        let store = connection.store();
        let observer = Observer::with_crash(move || {
            connection.cut();
            sender.send(()).unwrap();
        });
        host(&self.node(), &store, &observer, Options::default());
        observer
    }

    /// Restarts the host after each crash, until there is none for `quiet`. Returns their number.
    async fn restart_until_quiet(&mut self, quiet: Duration) -> usize {
        let mut count = 0;
        while timeout(quiet, self.crashes.recv()).await.is_ok() {
            count += 1;
            self.network.restart(0).await.unwrap();
            self.boot();
        }
        count
    }
}

#[tokio::test(start_paused = true)]
async fn recurring_reminder_that_crashes_gets_trials_and_is_revived_by_a_new_message() {
    let mut app = Crashing::start().await;
    stage(&app.node(), "job", [remind("r", When::Every(1_000), Crash)]).await;
    assert_eq!(app.restart_until_quiet(40 * SECOND).await, 4);
    assert!(problem(&app.node(), Code::EntityMessagesFailing).await.is_some());
    assert_eq!(app.restart_until_quiet(55 * SECOND).await, 1, "one trial");

    stage(&app.node(), "job", [remind("r", When::Every(1_000), Note(1))]).await;
    sleep(3 * SECOND).await;
    assert_eq!(signals(&stage(&app.node(), "job", []).await)[..2], [Note(1), Note(1)]);
}

#[tokio::test(start_paused = true)]
async fn suspect_that_waits_for_isolation_does_not_block_its_mailbox() {
    let app = Crashing::start().await;
    stage(&app.node(), "sender", ["a", "b"].map(|key| post(key, Wait))).await;
    let mut observer = Observer::new();
    // The host crashes three times for an unrelated reason.
    for _ in 0..3 {
        sleep(20 * SECOND).await;
        app.network.restart(0).await.unwrap();
        observer = app.boot();
    }
    eventually(async || (observer.total_attempts() == 1).then_some(())).await;
    sleep(SECOND).await;
    let waiting = if observer.attempts("a").is_empty() { "a" } else { "b" };
    timeout(SECOND, stage(&app.node(), waiting, [])).await.unwrap();
    assert_eq!(observer.total_attempts(), 1);
    observer.gate.close();
    committed(&app.node(), waiting, 1).await;
}

#[tokio::test(start_paused = true)]
async fn crash_loop_with_another_cause_parks_no_message() {
    let app = Crashing::start().await;
    let mut observer = Observer::new();
    stage(&app.node(), "a", [post("a", Wait)]).await;
    for _ in 0..8 {
        // The host runs its entities for a few seconds each time.
        stage(&app.node(), "probe", []).await;
        sleep(3 * SECOND).await;
        app.network.restart(0).await.unwrap();
        observer = app.boot();
    }
    observer.gate.close();
    committed(&app.node(), "a", 1).await;
}

#[tokio::test(start_paused = true)]
async fn schedules_run_while_any_host_declares_them() {
    const JOBS: u64 = 10;
    for declaring_first in [true, false] {
        let (network, [declaring, other]) = Rig::cluster().await;
        let database = SimulatedDatabase::new();
        let start_declaring = || {
            let kind = declaring.persist(declaring.typed(), &database.connect().store());
            let declare = |kind: tellwire::entity::EntitiesBuilder<_, _>, job: u64| {
                let every = Schedule::every(5 * SECOND);
                kind.schedule(&job.to_string(), every, &script(&[Step::Note(job)]))
            };
            (0..JOBS).fold(kind, declare).start().unwrap()
        };
        let first = declaring_first.then(start_declaring);
        sleep(5 * SECOND).await;
        let kind = other.persist(other.typed(), &database.connect().store()).start().unwrap();
        sleep(5 * SECOND).await;
        first.unwrap_or_else(start_declaring);
        sleep(WAIT).await;
        assert!(!kind.shards().is_empty());
        let before = other.trace.notes().len();
        sleep(10 * SECOND).await;
        assert_eq!(other.trace.notes().len() - before, 2 * usize::try_from(JOBS).unwrap());
        for rig in [&declaring, &other] {
            assert!(problem(&rig.node, Code::EntitySchedulesDiffer).await.is_some());
        }

        network.node(0).unwrap().shutdown(WAIT).await;
        sleep(10 * SECOND).await;
        assert_eq!(problem(&other.node, Code::EntitySchedulesDiffer).await, None);
        assert_eq!(kind.pending("0").await.unwrap(), []);
    }
}

#[tokio::test(start_paused = true)]
async fn retired_version_of_a_schedule_is_replaced_in_the_shards_of_any_host() {
    let (network, rigs) = Rig::cluster::<3>().await;
    let database = SimulatedDatabase::new();
    for (rig, version) in rigs.iter().zip([Some(1), None, Some(2)]) {
        let mut kind = rig.persist(rig.typed(), &database.connect().store());
        for (version, job) in version.into_iter().flat_map(|v| (0..10).map(move |job| (v, job))) {
            let every = Schedule::every(Duration::from_secs(version));
            kind = kind.schedule(&format!("{job}"), every, &script(&[Step::Note(version)]));
        }
        kind.start().unwrap();
        sleep(10 * SECOND).await;
    }
    network.node(0).unwrap().shutdown(WAIT).await;
    sleep(20 * SECOND).await;
    let before = rigs[1].trace.notes().len();
    sleep(2 * SECOND).await;
    assert_eq!(rigs[1].trace.notes()[before..], [2; 10]);
}

#[tokio::test]
async fn kind_belongs_to_one_system_until_the_operator_renames_it() {
    let Some(backend) = Backend::database() else { return };
    let start = async |system: &str, store: Store| {
        let builder =
            Node::builder(system).preset(Preset::Local).transport(InProcessNetwork::new());
        let node = builder.listen("mem://node:1").start().await.unwrap();
        node.cluster().join([node.address()]).await.unwrap();
        let add = async |sum: &mut u64, number: u64, cx: &mut Context| {
            *sum += number;
            cx.reply(sum)
        };
        node.entities_with("sum", 0, add).persist_in(&store).start().unwrap();
        node
    };
    let shop = start("Shop", backend.open().await).await;
    assert_eq!(shop.entity("sum", "a").ask(&5_u64, WAIT).await, Ok(5_u64));
    shop.shutdown(WAIT).await;

    let other = start("Other", backend.open().await).await;
    let refusal = eventually(async || problem(&other, Code::EntityOtherSystem).await).await;
    other.entity("sum", "a").ask::<_, u64>(&1_u64, SECOND).await.unwrap_err();
    backend.sql(refusal.message.rsplit('`').nth(1).unwrap());
    assert_eq!(other.entity("sum", "a").ask(&1_u64, WAIT).await, Ok(6_u64));
    assert_eq!(problem(&other, Code::EntityOtherSystem).await, None);
}

#[tokio::test(start_paused = true)]
async fn cluster_keeps_its_kind_while_any_host_reaches_the_database() {
    const HOSTS: usize = 12;
    let database = SimulatedDatabase::new();
    let start = |node: Node| {
        let link = database.connect();
        let echo = async |_: &mut u64, (): (), cx: &mut Context| cx.reply(&());
        node.entities_with("echo", 0, echo).shards(16).persist_in(&link.store()).start().unwrap();
        link
    };
    let blue = simulated_cluster(HOSTS, 1).await;
    let green = simulated_cluster(1, 2).await;
    let links = Vec::from_iter((0..HOSTS).map(|index| start(blue.node(index).unwrap())));
    let last = blue.node(HOSTS - 1).unwrap();
    last.entity("echo", "a").ask::<_, ()>(&(), WAIT).await.unwrap();
    let _link = start(green.node(0).unwrap());
    sleep(10 * SECOND).await;

    for link in &links[..HOSTS - 1] {
        link.cut();
    }
    sleep(20 * SECOND).await;
    assert_eq!(problem(&last, Code::EntityStoreConflict).await, None);
    assert!(problem(&green.node(0).unwrap(), Code::EntityStoreConflict).await.is_some());
}
