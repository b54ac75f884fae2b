//! Tests of cluster singletons under partitions and crashes: at most one instance runs at a time.
//!
//! The tests with faults disable the roster, and cover the rules that then apply. With a roster, an
//! old instance still exists while suspended; `failover` has those tests.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::diagnostic::Code;
use tellwire::event::Reason;
use tellwire::membership::Phase;
use tellwire::node::{Actor, Context, NodeBuilder};
use tellwire::settings::Preset;
use tellwire::singleton::{Run, Singleton};
use tellwire::testkit::Network;
use tellwire::{Node, Settings};
use tokio::time::{Instant, sleep};

use crate::diagnostics::{assert_mentions, expect_one, explained, has};
use crate::simulated::during_crash_loop;
use crate::simulated::without_roster;

/// The state shared by all instances of a singleton, used to detect overlapping instances and
/// fencing tokens that do not increase.
#[derive(Debug, Default)]
pub(crate) struct InstanceChecker {
    is_running: AtomicBool,
    last_token: AtomicU64,
    pub(crate) violations: Mutex<Vec<String>>,
}

pub(crate) struct CheckedSingleton(Arc<InstanceChecker>);

impl CheckedSingleton {
    pub(crate) fn start(run: &Run, checker: &Arc<InstanceChecker>) -> Self {
        let record_violation = |description: &str| {
            checker.violations.lock().unwrap().push(format!("{description}: {run:?}"))
        };
        if checker.is_running.swap(true, Ordering::SeqCst) {
            record_violation("two instances are running at once");
        }
        if checker.last_token.swap(run.number, Ordering::SeqCst) >= run.number {
            record_violation("the fencing token has not increased");
        }
        Self(Arc::clone(checker))
    }
}

impl Drop for CheckedSingleton {
    fn drop(&mut self) {
        self.0.is_running.store(false, Ordering::SeqCst);
    }
}

impl Actor<u32> for CheckedSingleton {
    async fn receive(&mut self, number: u32, cx: &mut Context) {
        if number == SLOW {
            sleep(Duration::from_secs(1)).await;
        }
        drop(cx.reply(&number));
    }
}

/// Registers `node` as a candidate for running the singleton `only`.
fn register_singleton(node: &Node, checker: &Arc<InstanceChecker>) -> Singleton {
    let checker = Arc::clone(checker);
    node.singleton::<u32, _>("only", move |run| CheckedSingleton::start(&run, &checker))
        .start()
        .unwrap()
}

/// A message that takes one second to handle.
pub(crate) const SLOW: u32 = u32::MAX;

/// Guarantee: rosterless-singleton.
#[tokio::test(start_paused = true)]
async fn only_surviving_side_runs_singleton_when_partition_splits_further() {
    for (seed, delay) in [(1, 0), (2, 1_000), (3, 4_000), (4, 6_000), (5, 8_000)] {
        let network = Network::builder(6)
            .seed(seed)
            .seeds([0, 1])
            .each(without_roster)
            .start()
            .await
            .unwrap();
        network.members().all_up(6).await;
        let checker = Arc::<InstanceChecker>::default();
        let start = |node: Node| register_singleton(&node, &checker);
        let singletons: Vec<_> = network.nodes().into_iter().map(start).collect();
        let first = wait_for_host(&singletons, 0..6).await;
        let others: Vec<_> = (0..6).filter(|node| *node != first).collect();
        let (partner, rest) = others.split_first().unwrap();
        network.split(&[&[first, *partner], rest]).unwrap();
        sleep(Duration::from_millis(delay)).await;
        // The losing side splits again, without the winning side's knowledge.
        network.cut(first, *partner).unwrap();
        let next = wait_for_host(&singletons, rest.iter().copied()).await;
        assert!(singletons[next].local_run().is_some() && singletons[first].local_run().is_none());
        network.recover();
        network.members().all_up(6).await;
        assert_eq!(*checker.violations.lock().unwrap(), [""; 0], "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_can_receive_but_not_send_stops_singleton_in_time() {
    for seed in 0..8 {
        let size = 3 + 2 * usize::from(seed % 2 == 0);
        let network = Network::builder(size).seed(seed).seeds([0, 1]).each(without_roster);
        let network = network.start().await.unwrap();
        network.members().all_up(size).await;
        let checker = Arc::<InstanceChecker>::default();
        let singletons =
            Vec::from_iter(network.nodes().iter().map(|node| register_singleton(node, &checker)));
        let first = wait_for_host(&singletons, 0..size).await;
        sleep(Duration::from_millis(5_000 + 130 * seed)).await;
        let others = (0..size).filter(|node| *node != first);
        for other in others.clone() {
            network.cut_one_way(first, other).unwrap();
        }
        wait_for_host(&singletons, others).await;
        assert_eq!(*checker.violations.lock().unwrap(), [""; 0], "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn failover_waits_for_isolated_member_after_manual_down() {
    for (seed, delay, issuer) in [(1, 100, 0), (2, 100, 3), (3, 3_000, 1), (4, 6_500, 2)] {
        let network = Network::builder(5)
            .seed(seed)
            .seeds([0, 1])
            .each(without_roster)
            .start()
            .await
            .unwrap();
        network.members().all_up(5).await;
        let nodes = network.nodes();
        let checker = Arc::<InstanceChecker>::default();
        let start = |node: &Node| register_singleton(node, &checker);
        let singletons: Vec<_> = nodes.iter().map(start).collect();
        let first = wait_for_host(&singletons, 0..5).await;
        let others: Vec<_> = (0..5).filter(|node| *node != first).collect();
        network.isolate(first).unwrap();
        sleep(Duration::from_millis(delay)).await;
        nodes[others[issuer]].cluster().down(&nodes[first].address()).await.unwrap();
        wait_for_host(&singletons, others.iter().copied()).await;
        assert_eq!(*checker.violations.lock().unwrap(), [""; 0], "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_reaching_quorum_as_network_heals_join_existing_cluster() {
    for (seed, delay) in [(1, 500), (2, 2_500)] {
        let network = Network::builder(5)
            .seed(seed)
            .seeds([0, 1])
            .each(without_roster)
            .start()
            .await
            .unwrap();
        network.members().all_up(5).await;
        let checker = Arc::<InstanceChecker>::default();
        let start = |node: &Node| register_singleton(node, &checker);
        let singletons: Vec<_> = network.nodes().iter().map(start).collect();
        network.split(&[&[0, 1], &[2, 3, 4]]).unwrap();
        sleep(Duration::from_secs(30)).await;
        network.node(2).unwrap().shutdown(Duration::from_secs(30)).await;
        let host = wait_for_host(&singletons, 3..5).await;
        let run = singletons[host].local_run();
        // A new process dials immediately, while the other nodes wait for their packets to be
        // retransmitted.
        network.recover();
        network.split(&[&[0, 1, 2], &[3, 4]]).unwrap();
        network.restart(2).await.unwrap();
        sleep(Duration::from_millis(delay)).await;
        network.recover();
        network.members().all_up(5).await;
        assert_eq!(*checker.violations.lock().unwrap(), [""; 0], "seed {seed}");
        assert_eq!(singletons[host].local_run(), run, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn singleton_waits_for_last_old_member_during_full_restart() {
    for (seed, delay) in [(1, 0), (2, 500), (3, 2_000), (4, 5_000)] {
        let network = Network::builder(3).seed(seed).seeds([0, 1, 2]).each(without_roster);
        let network = network.start().await.unwrap();
        network.members().all_up(3).await;
        let checker = Arc::<InstanceChecker>::default();
        let start = |node: &Node| register_singleton(node, &checker);
        let last = network.node(2).unwrap();
        let mut singletons = vec![start(&last)];
        wait_for_host(&singletons, 0..1).await;
        for _ in 0..12 {
            last.group("only").send_any(&SLOW).await.unwrap();
        }
        let [first, second, last] = [0, 1, 2].map(|node| {
            let node = network.node(node).unwrap();
            tokio::spawn(async move { node.shutdown(Duration::from_secs(30)).await })
        });
        assert!(first.await.unwrap().has_left && second.await.unwrap().has_left);
        sleep(Duration::from_millis(delay)).await;
        for node in 0..2 {
            singletons.push(start(&network.restart(node).await.unwrap()));
        }
        wait_for_host(&singletons, 1..3).await;
        let report = last.await.unwrap();
        assert!(report.has_left && report.unhandled == 0, "{report:?}");
        assert_eq!(*checker.violations.lock().unwrap(), [""; 0], "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_restarting_in_turn_form_single_cluster() {
    for delay in (2_500..4_300).step_by(200) {
        let folder = tempfile::tempdir().unwrap();
        let files = folder.path().to_owned();
        let each = move |node: usize, builder: NodeBuilder| {
            without_roster(node, builder).members_file(files.join(node.to_string()))
        };
        let network = Network::builder(3).seed(delay).seeds([0, 1, 2]).each(each);
        let network = network.start().await.unwrap();
        network.members().all_up(3).await;
        sleep(Duration::from_secs(5)).await;
        network.crash(0).await.unwrap();
        network.crash(2).await.unwrap();
        while network.node(1).unwrap().cluster().phase() != Phase::Joining {
            sleep(Duration::from_millis(10)).await;
        }
        network.restart(2).await.unwrap();
        sleep(Duration::from_millis(delay)).await;
        network.restart(0).await.unwrap();
        let incarnations = || Vec::from_iter(network.nodes().iter().map(Node::unique_address));
        let before = incarnations();
        sleep(Duration::from_secs(20)).await;
        network.members().all_up(3).await;
        assert_eq!(
            incarnations(),
            before,
            "a second cluster formed and dissolved, with a delay of {delay} ms"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn singleton_stays_available_to_members_that_can_reach_it() {
    let network =
        Network::builder(5).seed(1).seeds([0]).each(without_roster).start().await.unwrap();
    network.members().all_up(5).await;
    let nodes = network.nodes();
    let checker = Arc::<InstanceChecker>::default();
    let start = |node: &Node| register_singleton(node, &checker);
    let singletons: Vec<_> = nodes.iter().map(start).collect();
    let first = wait_for_host(&singletons, 0..5).await;
    let others: Vec<_> = (0..5).filter(|node| *node != first).collect();
    let host = nodes[first].unique_address();
    let groups = others.iter().map(|node| nodes[*node].group("only"));
    let groups: Vec<_> = groups.collect();
    for group in &groups {
        group.when_members(1).await.unwrap();
        group.ask_any::<u32, u32>(&1, Duration::from_secs(5)).await.unwrap();
    }
    network.cut(first, others[0]).unwrap();
    let sees_host_unreachable =
        |node: &usize| nodes[*node].cluster().state().unreachable().contains(&host);
    while !others.iter().all(sees_host_unreachable) {
        sleep(Duration::from_millis(10)).await;
    }
    for _ in 0..20 {
        for group in &groups[1..] {
            let reply = group.ask_any::<u32, u32>(&1, Duration::from_millis(500)).await;
            assert_eq!(reply, Ok(1), "{:?}", singletons[first].local_run());
        }
        sleep(Duration::from_millis(100)).await;
    }
    assert!(singletons[first].local_run().is_some());
}

/// The network stalls, so that no message arrives for a few seconds.
#[tokio::test(start_paused = true)]
async fn stopping_singleton_handles_tells_buffered_by_stalled_sender() {
    const TELLS: u64 = 1_000;
    let small = |_, node: NodeBuilder| {
        let mut settings = Settings::lan();
        settings.inbound.mailbox_capacity = 4;
        settings.inbound.max_window = 4;
        node.preset(Preset::Lan).settings(settings)
    };
    let network = Network::builder(2).seed(1).seeds([0]).each(small).start().await.unwrap();
    network.members().all_up(2).await;
    let nodes = network.nodes();
    let done = Arc::<AtomicU64>::default();
    let handled = Arc::clone(&done);
    let start = move |node: &Node, run: Run| {
        let handle = async |handled: &mut Arc<AtomicU64>, _: u64, _: &mut Context| {
            sleep(Duration::from_millis(1)).await;
            handled.fetch_add(1, Ordering::SeqCst);
        };
        node.spawn_with(run.path, Arc::clone(&handled), handle)
    };
    let singleton = nodes[0].singleton_with("slow", start).start().unwrap();
    let group = nodes[1].group("slow");
    group.when_members(1).await.unwrap();
    for number in 0..TELLS {
        group.tell_any(&number).unwrap();
    }
    while done.load(Ordering::SeqCst) == 0 {
        sleep(Duration::from_millis(1)).await;
    }
    network.cut(0, 1).unwrap();
    singleton.stop();
    sleep(Duration::from_secs(3)).await;
    assert!(done.load(Ordering::SeqCst) < TELLS);
    network.recover();
    while singleton.local_run().is_some() || nodes[0].directory().contains("/singleton/slow") {
        sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(done.load(Ordering::SeqCst), TELLS);
    let lost: u64 = nodes.iter().map(|node| node.stats().dead_letters_total()).sum();
    assert_eq!(lost, 0);
}

/// The way in which the first instance of a singleton ends.
#[derive(Debug, Clone, Copy, PartialEq)]
enum StopMode {
    NodeLeaves,
    Stopped,
    /// The instance's node is lost during the handoff, and no other node is eligible to run the
    /// singleton.
    NodeLost,
}

/// The singleton has two minutes of work, whereas tells wait for only 30 s if no instance is
/// running.
#[tokio::test(start_paused = true)]
async fn tells_are_buffered_for_whole_handoff() {
    for mode in [StopMode::NodeLeaves, StopMode::Stopped, StopMode::NodeLost] {
        let network =
            Network::builder(3).seed(1).seeds([0]).each(without_roster).start().await.unwrap();
        network.members().all_up(3).await;
        let nodes = network.nodes();
        let done = Arc::<AtomicU64>::default();
        let start = |node: &Node| {
            let done = Arc::clone(&done);
            let work = async |done: &mut Arc<AtomicU64>, seconds: u64, _: &mut Context| {
                sleep(Duration::from_secs(seconds)).await;
                done.fetch_add(1, Ordering::SeqCst);
            };
            let start =
                move |node: &Node, run: Run| node.spawn_with(run.path, Arc::clone(&done), work);
            node.singleton_with("slow", start)
        };
        let first = start(&nodes[0]).start().unwrap();
        let group = nodes[2].group("slow");
        group.when_members(1).await.unwrap();
        let next = start(&nodes[1]);
        let next = if mode == StopMode::NodeLost { next.role("of nobody") } else { next };
        next.start().unwrap();
        for _ in 0..12 {
            group.tell_any(&10_u64).unwrap();
        }
        sleep(Duration::from_secs(2)).await;
        if mode == StopMode::Stopped {
            first.stop();
        } else {
            let node = nodes[0].clone();
            tokio::spawn(async move { node.shutdown(Duration::from_secs(300)).await });
        }
        sleep(Duration::from_secs(5)).await;
        for _ in 0..5 {
            group.tell_any(&0_u64).unwrap();
        }
        sleep(Duration::from_secs(60)).await;
        assert_eq!(nodes[2].stats().dead_letters_total(), 0, "{mode:?}");
        assert_eq!(nodes[2].groups(), [""; 0]);
        if mode == StopMode::NodeLost {
            network.split(&[&[0], &[1, 2]]).unwrap();
        }
        sleep(Duration::from_secs(90)).await;
        let lost = nodes[2].stats().dead_letters_total();
        match mode {
            StopMode::NodeLost => assert_eq!(lost, 5),
            _ => assert_eq!((done.load(Ordering::SeqCst), lost), (17, 0), "{mode:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn isolated_singleton_stops_immediately_after_long_process_pause() {
    let network =
        Network::builder(3).seed(1).seeds([0]).each(without_roster).start().await.unwrap();
    network.members().all_up(3).await;
    let node = network.node(0).unwrap();
    let checker = Arc::<InstanceChecker>::default();
    let singletons = [node
        .singleton::<u32, _>("only", move |run| CheckedSingleton::start(&run, &checker))
        .start()
        .unwrap()];
    wait_for_host(&singletons, 0..1).await;
    network.isolate(0).unwrap();
    for (seconds, runs) in [(4, true), (40, false)] {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        sleep(Duration::from_millis(10)).await;
        assert_eq!(singletons[0].local_run().is_some(), runs, "after {seconds} s");
    }
    network.recover();
    wait_for_host(&singletons, 0..1).await;
}

#[tokio::test(start_paused = true)]
async fn short_process_pauses_stop_singleton_only_if_isolated() {
    // Each pair gives the seconds for which the process runs, and the seconds for which the process
    // is then paused.
    let schedules: [&[(u64, u64)]; 3] = [&[(0, 8), (1, 8)], &[(0, 9), (4, 0)], &[(5, 8)]];
    for (schedule, is_cut) in
        schedules.into_iter().flat_map(|schedule| [(schedule, true), (schedule, false)])
    {
        let network =
            Network::builder(3).seed(1).seeds([0]).each(without_roster).start().await.unwrap();
        network.members().all_up(3).await;
        let singletons = [register_singleton(&network.nodes()[0], &Arc::default())];
        wait_for_host(&singletons, 0..1).await;
        let token = singletons[0].local_run();
        if is_cut {
            network.isolate(0).unwrap();
        }
        for (run_seconds, pause_seconds) in schedule {
            sleep(Duration::from_secs(*run_seconds)).await;
            tokio::time::advance(Duration::from_secs(*pause_seconds)).await;
        }
        sleep(Duration::from_millis(300)).await;
        assert_eq!(
            singletons[0].local_run(),
            token.filter(|_| !is_cut),
            "{schedule:?}, cut: {is_cut}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn singleton_does_not_start_on_replies_from_before_process_pause() {
    for delay in (0..16).map(|halves| Duration::from_millis(500 * halves)) {
        let network =
            Network::builder(3).seed(1).seeds([0]).each(without_roster).start().await.unwrap();
        network.members().all_up(3).await;
        let checker = Arc::<InstanceChecker>::default();
        let singletons =
            Vec::from_iter(network.nodes().iter().map(|node| register_singleton(node, &checker)));
        let first = wait_for_host(&singletons, 0..3).await;
        let rest = Vec::from_iter((0..3).filter(|node| *node != first));
        network.isolate(first).unwrap();
        while network.node(rest[0]).unwrap().cluster().members().len() > 2 {
            sleep(Duration::from_millis(100)).await;
        }
        // The successor waits for the downed node to stop, and receives the third member's answer
        // at some point during the wait.
        sleep(delay).await;
        network.cut(rest[0], rest[1]).unwrap();
        let last_token = checker.last_token.load(Ordering::SeqCst);
        tokio::time::advance(Duration::from_secs(40)).await;
        sleep(Duration::from_secs(3)).await;
        assert_eq!(
            checker.last_token.load(Ordering::SeqCst),
            last_token,
            "{delay:?} after the removal"
        );
    }
}

/// A singleton that sleeps for the number of seconds in each message, and counts the completed
/// messages.
struct SlowSingleton(CheckedSingleton, Arc<AtomicU64>);

impl Actor<u64> for SlowSingleton {
    async fn receive(&mut self, seconds: u64, _: &mut Context) {
        sleep(Duration::from_secs(seconds)).await;
        assert!(self.0.0.is_running.load(Ordering::SeqCst));
        self.1.fetch_add(1, Ordering::SeqCst);
    }
}

/// Registers `node` as a candidate for running a `SlowSingleton` singleton.
fn register_slow_singleton(
    node: &Node,
    checker: &Arc<InstanceChecker>,
    done: &Arc<AtomicU64>,
) -> Singleton {
    let checker = Arc::clone(checker);
    let done = Arc::clone(done);
    let factory =
        move |run| SlowSingleton(CheckedSingleton::start(&run, &checker), Arc::clone(&done));
    node.singleton::<u64, _>("only", factory).start().unwrap()
}

#[tokio::test(start_paused = true)]
async fn draining_singleton_without_a_roster_stops_immediately_after_long_process_pause() {
    for shuts_down in [false, true] {
        let with_long_timeout = |number, node: NodeBuilder| {
            without_roster(number, node).setting("cluster.leave_timeout", "600s").unwrap()
        };
        let network =
            Network::builder(3).seed(1).seeds([0]).each(with_long_timeout).start().await.unwrap();
        network.members().all_up(3).await;
        let node = network.node(0).unwrap();
        let checker = Arc::default();
        let done = Arc::default();
        wait_for_host(&[register_slow_singleton(&node, &checker, &done)], 0..1).await;
        for _ in 0..500 {
            node.group("only").tell_any(&1_u64).unwrap();
        }
        let leaver = node.clone();
        tokio::spawn(async move {
            if shuts_down {
                leaver.shutdown(Duration::from_secs(600)).await.has_left
            } else {
                leaver.cluster().leave().await.is_ok()
            }
        });
        sleep(Duration::from_secs(4)).await;
        network.isolate(0).unwrap();
        for (seconds, runs) in [(2, true), (40, false)] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            sleep(Duration::from_millis(50)).await;
            let is_running = checker.is_running.load(Ordering::SeqCst);
            assert_eq!(is_running, runs, "after {seconds} s, in a shutdown: {shuts_down}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn exiting_node_is_reported_only_once_it_is_isolated() {
    let network =
        Network::builder(3).seed(1).seeds([0]).each(without_roster).start().await.unwrap();
    network.members().all_up(3).await;
    let node = network.node(0).unwrap();
    let checker = Arc::default();
    let done = Arc::default();
    wait_for_host(&[register_slow_singleton(&node, &checker, &done)], 0..1).await;
    node.group("only").tell_any(&600_u64).unwrap();
    let leaver = node.cluster();
    let cluster = node.cluster();
    tokio::spawn(async move { leaver.leave().await });
    let is_reported = async || has(&explained(&node).await, Code::NodeExiting);
    while cluster.phase() != Phase::Exiting {
        sleep(Duration::from_millis(10)).await;
    }
    assert!(!is_reported().await, "exiting alone must not be reported");
    network.isolate(0).unwrap();
    while cluster.state().unreachable().is_empty() {
        sleep(Duration::from_millis(10)).await;
    }
    assert!(is_reported().await);
}

#[tokio::test(start_paused = true)]
async fn busy_singleton_stops_before_successor_starts() {
    struct Case {
        /// The durations of the jobs, in seconds.
        jobs: &'static [u64],
        /// Whether the singleton's node leaves.
        leaves: bool,
        /// The delay in seconds before the node is isolated.
        cut: Option<u64>,
        /// The expected number of completed jobs.
        expected: u64,
    }

    let mut cases = vec![
        Case { jobs: &[10, 1, 1], leaves: true, cut: None, expected: 3 },
        Case { jobs: &[10, 600, 1], leaves: true, cut: None, expected: 1 },
        Case { jobs: &[600, 1], leaves: false, cut: Some(0), expected: 0 },
    ];
    for seconds in 0..6 {
        cases.push(Case { jobs: &[600, 1], leaves: true, cut: Some(seconds), expected: 0 });
    }
    for Case { jobs, leaves, cut, expected } in cases {
        let network =
            Network::builder(3).seed(1).seeds([0]).each(without_roster).start().await.unwrap();
        network.members().all_up(3).await;
        let nodes = network.nodes();
        let checker = Arc::default();
        let done = Arc::<AtomicU64>::default();
        let singletons =
            Vec::from_iter(nodes.iter().map(|node| register_slow_singleton(node, &checker, &done)));
        let first = wait_for_host(&singletons, 0..3).await;
        if cut.is_some_and(|seconds| seconds % 2 == 0) {
            // In these cases, the singleton's successor is not the leader.
            singletons[1].stop();
        }
        let group = nodes[(first + 1) % 3].group("only");
        group.when_members(1).await.unwrap();
        for seconds in jobs {
            group.tell_any(seconds).unwrap();
        }
        sleep(Duration::from_secs(1)).await;
        if leaves {
            let cluster = nodes[first].cluster();
            tokio::spawn(async move { cluster.leave().await });
        }
        if let Some(seconds) = cut {
            sleep(Duration::from_secs(seconds)).await;
            network.isolate(first).unwrap();
        }
        wait_for_host(&singletons, (0..3).filter(|node| *node != first)).await;
        assert_eq!(*checker.violations.lock().unwrap(), [""; 0], "{jobs:?}, cut off after {cut:?}");
        let mut letters = nodes[first].stats().dead_letters;
        letters.retain(|(reason, _)| *reason == Reason::ActorStopped);
        let counts = (done.load(Ordering::SeqCst), letters.first().map_or(0, |entry| entry.1));
        assert_eq!(counts, (expected, jobs.len() as u64 - expected), "{jobs:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn draining_singleton_continues_if_lost_member_is_not_its_successor() {
    for (lost, seconds) in
        [1, 2].into_iter().flat_map(|lost| (0..6).map(move |seconds| (lost, seconds)))
    {
        let network = Network::builder(3)
            .seed(seconds)
            .seeds([0])
            .each(without_roster)
            .start()
            .await
            .unwrap();
        network.members().all_up(3).await;
        let nodes = network.nodes();
        let checker = Arc::default();
        let done = Arc::<AtomicU64>::default();
        let singletons =
            Vec::from_iter(nodes.iter().map(|node| register_slow_singleton(node, &checker, &done)));
        wait_for_host(&singletons, 0..1).await;
        let age = |node: usize| nodes[node].cluster().self_member().unwrap().up_number();
        let is_youngest = age(lost) > age(3 - lost);
        for _ in 0..18 {
            nodes[0].group("only").tell_any(&1_u64).unwrap();
        }
        let cluster = nodes[0].cluster();
        tokio::spawn(async move { cluster.leave().await });
        sleep(Duration::from_secs(seconds)).await;
        network.isolate(lost).unwrap();
        sleep(Duration::from_secs(60)).await;
        let case = format!("{lost} after {seconds} s");
        assert_eq!(*checker.violations.lock().unwrap(), [""; 0], "{case}");
        assert!(!is_youngest || done.load(Ordering::SeqCst) == 18, "{case}: {done:?}");
    }
}

/// Waits until the singleton runs on any of `nodes`, and returns the number of that node.
async fn wait_for_host(
    singletons: &[Singleton],
    nodes: impl Iterator<Item = usize> + Clone,
) -> usize {
    let started_at = Instant::now();
    loop {
        if let Some(node) = nodes.clone().find(|node| singletons[*node].local_run().is_some()) {
            return node;
        }
        assert!(
            started_at.elapsed() < Duration::from_secs(90),
            "the singleton is not running on any of the nodes"
        );
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_nodes_wait_for_isolated_host_to_stop_singleton() {
    let folder = tempfile::tempdir().unwrap();
    let files = folder.path().to_owned();
    let each = move |node: usize, builder: NodeBuilder| {
        without_roster(node, builder).members_file(files.join(node.to_string()))
    };
    let network = Network::builder(3).seeds([0, 1, 2]).each(each).start().await.unwrap();
    network.members().all_up(3).await;
    let checker = Arc::<InstanceChecker>::default();
    let mut singletons = vec![register_singleton(&network.node(0).unwrap(), &checker)];
    sleep(Duration::from_secs(5)).await;
    wait_for_host(&singletons, 0..1).await;
    network.isolate(0).unwrap();
    network.crash(2).await.unwrap();
    for node in [1, 2] {
        singletons.push(register_singleton(&network.restart(node).await.unwrap(), &checker));
    }
    wait_for_host(&singletons, 1..3).await;
    assert_eq!(*checker.violations.lock().unwrap(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn dead_letter_on_downed_node_blames_missing_membership() {
    let network = Network::builder(2).seeds([0]).start().await.unwrap();
    network.members().all_up(2).await;
    let nodes = network.nodes();
    let checker = Arc::<InstanceChecker>::default();
    let _singletons =
        [register_singleton(&nodes[0], &checker), register_singleton(&nodes[1], &checker)];
    network.isolate(1).unwrap();
    sleep(Duration::from_secs(90)).await;
    let mut letters = nodes[1].dead_letters();
    nodes[1].group("only").tell_any(&1_u32).unwrap();
    let letter = format!("{:?}", letters.next().await);
    assert!(letter.contains("this node is not in a cluster"), "{letter}");
}

#[tokio::test(start_paused = true)]
async fn crash_looping_node_does_not_block_singleton_failover() {
    for (uptime, crashes) in [(500, false), (2_000, false), (2_000, true)] {
        let network = Network::builder(5).seeds([0, 1]).each(without_roster).start().await.unwrap();
        network.members().all_up(5).await;
        let nodes = network.nodes();
        let checker = Arc::<InstanceChecker>::default();
        let singletons =
            [register_singleton(&nodes[0], &checker), register_singleton(&nodes[1], &checker)];
        wait_for_host(&singletons, 0..1).await;
        let moving = async {
            sleep(Duration::from_secs(10)).await;
            if crashes {
                network.crash(0).await.unwrap()
            } else {
                _ = nodes[0].shutdown(Duration::from_secs(30)).await
            }
            wait_for_host(&singletons, 1..2).await;
        };
        during_crash_loop(&network, 4, Duration::from_millis(uptime), moving).await;
        assert_eq!(*checker.violations.lock().unwrap(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn partition_that_moves_during_downing_creates_no_second_cluster() {
    // The partition moves before the downing decision, while the decision spreads, or when the
    // losers are removed.
    let times = [7_000, 12_600, 13_300, 14_000, 15_400, 16_100];
    for (size, delay) in [3, 5].into_iter().flat_map(|size| times.map(|delay| (size, delay))) {
        let network = Network::builder(size).seed(delay).seeds([0, 1]).each(without_roster);
        let network = network.latency(Duration::from_millis(20)).start().await.unwrap();
        network.members().all_up(size).await;
        let all = Vec::from_iter(0..size);
        let checker = Arc::<InstanceChecker>::default();
        let singletons =
            Vec::from_iter(network.nodes().iter().map(|node| register_singleton(node, &checker)));
        wait_for_host(&singletons, 0..size).await;
        for (boundary, time) in [(size / 2 + 1, delay), (size / 2, 60_000)] {
            network.recover();
            network.split(&[&all[..boundary], &all[boundary..]]).unwrap();
            sleep(Duration::from_millis(time)).await;
        }
        assert_eq!(*checker.violations.lock().unwrap(), [""; 0], "{size} nodes, after {delay} ms");
        network.recover();
        network.members().all_up(size).await;
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_left_does_not_buffer_singleton_tells() {
    let network = Network::builder(2).seeds([0]).start().await.unwrap();
    network.members().all_up(2).await;
    let nodes = network.nodes();
    let checker = Arc::default();
    let _all = [0, 1].map(|node| register_singleton(&nodes[node], &checker));
    let group = nodes[1].group("only");
    group.ask_any::<u32, u32>(&1, Duration::from_secs(30)).await.unwrap();
    nodes[1].cluster().leave().await.unwrap();
    sleep(Duration::from_secs(10)).await;
    let started_at = Instant::now();
    group.tell_any(&1_u32).unwrap_err();
    group.ask_any::<u32, u32>(&1, Duration::from_secs(30)).await.unwrap_err();
    assert!(started_at.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn buffered_tells_become_dead_letters_when_their_node_leaves() {
    let network = Network::builder(1).seeds([0]).start().await.unwrap();
    network.members().all_up(1).await;
    let node = network.node(0).unwrap();
    let singleton = register_singleton(&node, &Arc::default());
    wait_for_host(std::slice::from_ref(&singleton), 0..1).await;
    let group = node.group("only");
    let cluster = node.cluster();
    tokio::spawn(async move { cluster.leave().await });
    let started_at = Instant::now();
    while group.tell_any(&1_u32).is_ok() {
        assert!(started_at.elapsed() < Duration::from_secs(20), "the node still accepts tells");
        sleep(Duration::from_millis(20)).await;
    }
    assert!(node.stats().dead_letters_total() > 0, "the buffered tells should be dead letters");
}

#[tokio::test(start_paused = true)]
async fn leaving_sender_waits_for_long_handoff_if_successor_remains() {
    for (shuts_down, has_successor) in [(true, true), (false, true), (true, false)] {
        let network = Network::builder(3).seeds([0]).start().await.unwrap();
        network.members().all_up(3).await;
        let nodes = network.nodes();
        let checker = Arc::default();
        let all = [0, 1, 2].map(|node| register_singleton(&nodes[node], &checker));
        wait_for_host(&all, 0..1).await;
        let group = nodes[2].group("only");
        group.when_members(1).await.unwrap();
        for _ in 0..14 {
            group.tell_any(&SLOW).unwrap();
        }
        for number in 0..if has_successor { 1 } else { 2 } {
            let node = network.node(number).unwrap();
            tokio::spawn(async move { node.shutdown(Duration::from_secs(30)).await });
        }
        sleep(Duration::from_secs(3)).await;
        group.tell_any(&1_u32).unwrap();
        let started_at = Instant::now();
        if shuts_down {
            assert!(nodes[2].shutdown(Duration::from_secs(30)).await.has_left)
        } else {
            drop(nodes[2].cluster().leave().await)
        }
        let lost = nodes[2].stats().dead_letters_total();
        let waited = started_at.elapsed().as_secs();
        assert_eq!(
            (lost == 0, waited >= 10),
            (has_successor, has_successor),
            "{shuts_down}: {lost}, {waited}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn all_nodes_report_the_host_that_is_handing_over() {
    let network = Network::builder(3).seeds([0]).start().await.unwrap();
    network.members().all_up(3).await;
    let nodes = network.nodes();
    let checker = Arc::default();
    let _all = [0, 1, 2].map(|node| register_singleton(&nodes[node], &checker));
    let group = nodes[1].group("only");
    sleep(Duration::from_secs(10)).await;
    for _ in 0..10 {
        group.tell_any(&SLOW).unwrap();
    }
    let leaving = nodes[0].cluster();
    let host = nodes[0].clone();
    tokio::spawn(async move { leaving.leave().await });
    sleep(Duration::from_secs(2)).await;
    let shutdown = tokio::spawn(async move { host.shutdown(Duration::from_secs(30)).await });
    sleep(Duration::from_secs(3)).await;
    for node in nodes.iter().rev() {
        let all = explained(node).await;
        let waiting = expect_one(&all, Code::SingletonWaiting, "only");
        assert_mentions(waiting, &format!("draining pending messages on {}", nodes[0].address()));
    }
    sleep(Duration::from_secs(9)).await;
    assert!(shutdown.is_finished() && shutdown.await.unwrap().is_clean());
}
