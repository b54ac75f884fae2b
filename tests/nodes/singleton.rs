//! Tests of cluster singletons: each singleton runs on a single member at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tellwire::diagnostic::{Code, Subject};
use tellwire::event::Reason;
use tellwire::group::{GroupError, RouteAskError};
use tellwire::membership::{ClusterSettings, Member, MemberStatus};
use tellwire::node::{Actor, AskError, Context, Peers};
use tellwire::singleton::{Run, Singleton, SingletonError};
use tellwire::{Node, Settings};
use tokio::sync::mpsc;

use crate::common::diagnostics::wait_for;
use crate::common::{LONG, Net, SYSTEM, ask_service, until, within};

/// The state shared by all runs of a singleton in a test.
#[derive(Debug, Default)]
struct RunTracker {
    is_running: AtomicBool,
    last: AtomicU64,
}

/// A singleton actor that panics if another run is active, or if an earlier run had an equal or
/// higher number.
struct Billing {
    tracker: Arc<RunTracker>,
    sender: mpsc::UnboundedSender<u32>,
}

impl Billing {
    fn new(run: &Run, tracker: &Arc<RunTracker>, sender: &mpsc::UnboundedSender<u32>) -> Self {
        assert!(!tracker.is_running.swap(true, Ordering::SeqCst), "two runs are active at once");
        assert!(
            tracker.last.swap(run.number, Ordering::SeqCst) < run.number,
            "run numbers must increase"
        );
        Self { tracker: Arc::clone(tracker), sender: sender.clone() }
    }
}

impl Drop for Billing {
    fn drop(&mut self) {
        self.tracker.is_running.store(false, Ordering::SeqCst);
    }
}

impl Actor<u32> for Billing {
    async fn receive(&mut self, number: u32, cx: &mut Context) {
        if number == u32::MAX {
            panic!("intentional panic");
        }
        self.sender.send(number).unwrap();
        if cx.is_ask() {
            cx.reply(&number).unwrap();
        }
    }
}

#[tokio::test]
async fn singleton_can_be_restricted_to_members() {
    let ada = Net::Tcp.builder().start().await.unwrap();
    ada.cluster().join([ada.address()]).await.unwrap();
    let echo = |_| async |number: u32, cx: &mut Context| cx.reply(&number);
    ada.singleton::<u32, _>("open", echo).start().unwrap();
    ada.singleton::<u32, _>("till", echo).only_from(Peers::Members).start().unwrap();
    let start = move |node: &Node, run: Run| node.spawn::<u32, _>(run.path.clone(), echo(run));
    ada.singleton_with("vault", start).only_from(Peers::Members).start().unwrap();
    let client = Net::Tcp.add_transport(Node::builder(SYSTEM).client()).start().await.unwrap();
    for (name, expected) in [
        ("open", Ok(4)),
        ("till", Err(AskError::Failed(Reason::NotAccepted))),
        ("vault", Err(AskError::Failed(Reason::NotAccepted))),
    ] {
        assert_eq!(ada.group(name).ask_any::<_, u32>(&4_u32, LONG).await.unwrap(), 4, "{name}");
        let path = ada.path(format!("/singleton/{name}").as_str()).unwrap();
        let result = client.resolve(path).unwrap().ask::<_, u32>(&4_u32, LONG).await;
        assert_eq!(result, expected, "{name}");
    }
}

struct Fleet {
    tracker: Arc<RunTracker>,
    sender: mpsc::UnboundedSender<u32>,
    nodes: Vec<Host>,
}

/// A node, and its handle to the singleton `billing`.
struct Host {
    node: Node,
    billing: Singleton,
}

impl Fleet {
    async fn start(size: usize) -> (Self, mpsc::UnboundedReceiver<u32>) {
        let (sender, inbox) = mpsc::unbounded_channel();
        let mut fleet = Self { tracker: Arc::default(), sender, nodes: Vec::new() };
        for _ in 0..size {
            fleet.add().await;
        }
        (fleet, inbox)
    }

    async fn add(&mut self) {
        let builder = Net::Tcp.builder().cluster_settings(ClusterSettings::local());
        let seed = self.nodes.first().map(|host| host.node.address());
        let node = builder.seeds(seed).start().await.unwrap();
        if self.nodes.is_empty() {
            node.cluster().join([node.address()]).await.unwrap();
        }
        within("a member", node.cluster().when_up()).await.unwrap();
        let tracker = Arc::clone(&self.tracker);
        let sender = self.sender.clone();
        let billing = node.singleton("billing", move |run| Billing::new(&run, &tracker, &sender));
        self.nodes.push(Host { node: node.clone(), billing: billing.start().unwrap() });
    }

    /// Waits until every node sees all members as `Up` and the cluster has converged. A member that
    /// has only just become `Up` does not count in the downing decision.
    async fn wait_for_convergence(&self) {
        let is_up = |member: &Member| member.status() == MemberStatus::Up;
        let converging = async {
            for cluster in self.nodes.iter().map(|host| host.node.cluster()) {
                while cluster.members().iter().filter(|member| is_up(member)).count()
                    < self.nodes.len()
                    || !cluster.explain().await.unwrap().not_seen.is_empty()
                {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            }
        };
        within("the cluster to converge", converging).await;
    }

    /// Waits until the singleton runs on the node with index `index`.
    async fn wait_for_run_on(&self, index: usize) {
        let runs = || self.nodes[index].billing.local_run().is_some();
        until("the singleton to run on the node", runs).await;
    }
}

/// Guarantee: rosterless-singleton.
#[tokio::test]
async fn singleton_runs_on_oldest_member_and_hands_over_without_loss() {
    let (mut fleet, mut inbox) = Fleet::start(4).await;
    fleet.wait_for_run_on(0).await;
    let caller = fleet.nodes.pop().unwrap();
    let group = caller.node.group("billing");
    caller.billing.stop();
    within("the singleton", group.when_members(1)).await.unwrap();
    let mut sent = 0_u32;
    while fleet.nodes.len() > 1 {
        let leaving = fleet.nodes.remove(0).node;
        let leaving = tokio::spawn(async move { leaving.shutdown(LONG).await });
        while fleet.nodes[0].billing.local_run().is_none() {
            group.tell_any(&sent).unwrap();
            sent += 1;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(leaving.await.unwrap().has_left);
    }
    for expected in 0..sent {
        assert_eq!(within("a tell", inbox.recv()).await, Some(expected));
    }
    assert_eq!(caller.node.stats().dead_letters_total(), 0);
}

#[tokio::test]
async fn slow_singleton_drains_backlog_before_node_leaves() {
    const TELLS: u32 = 1_000;
    let mut settings = Settings::local();
    (settings.inbound.mailbox_capacity, settings.inbound.max_window) = (4, 4);
    let (sender, mut done) = mpsc::unbounded_channel();
    let mut nodes = Vec::<Node>::new();
    for _ in 0..2 {
        let builder = Net::Tcp.builder().settings(settings.clone());
        let builder = builder.cluster_settings(ClusterSettings::local());
        let node = builder.seeds(nodes.first().map(Node::address)).start().await.unwrap();
        if nodes.is_empty() {
            node.cluster().join([node.address()]).await.unwrap();
        }
        within("a member", node.cluster().when_up()).await.unwrap();
        let sender = sender.clone();
        let slow = async |sender: &mut mpsc::UnboundedSender<u32>, number, _: &mut Context| {
            tokio::time::sleep(Duration::from_millis(1)).await;
            sender.send(number).unwrap();
        };
        let start = move |node: &Node, run: Run| node.spawn_with(run.path, sender.clone(), slow);
        node.singleton_with("slow", start).start().unwrap();
        nodes.push(node);
    }
    let groups = [nodes[0].group("slow"), nodes[1].group("slow")];
    for group in &groups {
        within("the singleton", group.when_members(1)).await.unwrap();
    }
    for number in 0..TELLS {
        groups[0].tell_any(&number).unwrap();
        groups[1].tell_any(&(TELLS + number)).unwrap();
    }
    // Use the long shutdown deadline as the only timeout, because 2,000 sleeps are slow on a busy
    // machine.
    let report = nodes.remove(0).shutdown(LONG).await;
    assert!(report.is_clean(), "{report}");
    let mut local = Vec::new();
    let mut remote = Vec::new();
    for _ in 0..2 * TELLS {
        let number = within("a tell", done.recv()).await.unwrap();
        if number < TELLS { local.push(number) } else { remote.push(number) }
    }
    assert!(local.into_iter().eq(0..TELLS) && remote.into_iter().eq(TELLS..2 * TELLS));
    assert_eq!(nodes[0].stats().dead_letters_total(), 0);
}

#[tokio::test]
async fn leaving_node_waits_to_deliver_tells_to_starting_singleton() {
    let nodes = crate::common::members::cluster(2).await;
    let (sender, mut inbox) = mpsc::unbounded_channel::<u32>();
    let may_run = Arc::new(AtomicBool::new(false));
    let may_start = Arc::clone(&may_run);
    let start = move |node: &Node, run: Run| {
        let forward = async |sender: &mut mpsc::UnboundedSender<u32>, number, _: &mut Context| {
            sender.send(number).unwrap();
        };
        // Until `may_start` is set, the empty path makes the spawn fail.
        let path =
            if may_start.load(Ordering::SeqCst) { run.path.to_string() } else { String::new() };
        node.spawn_with(path, sender.clone(), forward)
    };
    nodes[0].singleton_with("late", start).start().unwrap();
    // A tell from before the first contact would keep the node from starting to leave.
    within("the first contact", nodes[1].state::<u64>("any").when_ready()).await;
    let group = nodes[1].group("late");
    until("the node to stand by", || group.tell_any(&7_u32).is_ok()).await;
    let leaving = tokio::spawn({
        let node = nodes[1].clone();
        async move { node.shutdown(LONG).await }
    });
    let is_leaving = |member: &Member| member.status() != MemberStatus::Up;
    until("the node to start leaving", || nodes[0].cluster().members().iter().any(is_leaving))
        .await;
    may_run.store(true, Ordering::SeqCst);
    assert_eq!(within("the tell", inbox.recv()).await, Some(7));
    assert!(within("the shutdown", leaving).await.unwrap().is_clean());
}

#[tokio::test]
async fn singleton_fails_over_and_receives_buffered_tells() {
    let (mut fleet, mut inbox) = Fleet::start(3).await;
    fleet.wait_for_run_on(0).await;
    fleet.wait_for_convergence().await;
    let crashed = fleet.nodes.remove(0);
    let address = crashed.node.address();
    let group = fleet.nodes[1].node.group("billing");
    // The node must see the singleton first, in order to notice its loss.
    within("the singleton", group.when_members(1)).await.unwrap();
    drop(crashed);
    until("the other nodes to lose the singleton", || group.members().is_empty()).await;
    for number in 0..10_u32 {
        group.tell_any(&number).unwrap();
    }
    let reply = within("a reply", group.ask_any::<_, u32>(&10_u32, LONG)).await;
    assert_eq!(reply, Ok(10));
    fleet.wait_for_run_on(0).await;
    for expected in 0..=10 {
        assert_eq!(within("a tell", inbox.recv()).await, Some(expected), "{address} has crashed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn singleton_handles_local_tells_before_stopping() {
    let (fleet, mut inbox) = Fleet::start(1).await;
    fleet.wait_for_run_on(0).await;
    let Host { node, billing } = &fleet.nodes[0];
    let group = node.group("billing");
    within("the singleton", group.when_members(1)).await.unwrap();
    for number in 0..100_u32 {
        group.tell_any(&number).unwrap();
    }
    billing.stop();
    for expected in 0..100 {
        assert_eq!(within("a tell", inbox.recv()).await, Some(expected));
    }
    assert_eq!(node.stats().dead_letters_total(), 0);
}

#[tokio::test]
async fn singleton_restarts_after_panic() {
    let (fleet, _inbox) = Fleet::start(2).await;
    fleet.wait_for_run_on(0).await;
    let first = fleet.nodes[0].billing.local_run().unwrap();
    let group = fleet.nodes[1].node.group("billing");
    within("the singleton", group.when_members(1)).await.unwrap();
    group.tell_any(&u32::MAX).unwrap();
    // An ask queued behind the panicking message is retried on the next run.
    assert_eq!(within("a reply", group.ask_any::<_, u32>(&7_u32, LONG)).await, Ok(7));
    let runs_again = || fleet.nodes[0].billing.local_run().is_some_and(|number| number > first);
    until("the next run", runs_again).await;
    // Stopping the singleton on its node moves the singleton to another node.
    fleet.nodes[0].billing.stop();
    fleet.wait_for_run_on(1).await;
    assert_eq!(fleet.nodes[0].billing.local_run(), None);
}

#[tokio::test]
async fn misuse_returns_specific_errors_and_a_missing_role_is_reported() {
    let (fleet, _inbox) = Fleet::start(1).await;
    let node = &fleet.nodes[0].node;
    let start = |name: &str| {
        node.singleton::<u32, _>(name, |_| async |_: u32, _: &mut Context| {}).start().map(drop)
    };
    assert_eq!(start("billing"), Err(SingletonError::Taken { name: "billing".into() }));
    assert!(matches!(start("a/b"), Err(SingletonError::Name(_))));
    assert!(matches!(start(""), Err(SingletonError::Name(_))));
    let reports =
        node.singleton::<u32, _>("reports", |_| async |_: u32, _: &mut Context| {}).role("backend");
    let reports = reports.start().unwrap();
    let problem = wait_for(node, Code::SingletonNoHost, |problem| {
        problem.subject == Subject::singleton("reports")
    })
    .await;
    assert!(problem.message.contains("backend"), "{problem}");
    assert_eq!(reports.local_run(), None);
    let result = node.group("reports").ask_any::<_, u32>(&1_u32, Duration::from_millis(50)).await;
    assert_eq!(result, Err(RouteAskError::RunsNowhere { name: "reports".into() }));
    node.spawn("/user/outsider", async |_: u32, _: &mut Context| {}).unwrap();
    let joined = node.group("billing").join("/user/outsider").map(drop);
    assert_eq!(joined, Err(GroupError::Singleton { name: "billing".into() }));
    node.shutdown(LONG).await;
    assert_eq!(start("late"), Err(SingletonError::Stopped));
}

#[tokio::test]
async fn claim_with_overlong_name_is_rejected() {
    let nodes = crate::common::members::cluster(2).await;
    let age = (1_u32, nodes[1].address().to_string());
    let claim = async |length| {
        let claim = ("x".repeat(length), 1_u64, age.clone());
        ask_service((&nodes[1], &nodes[0]), ("singleton", "Claim"), &claim, LONG).await
    };
    assert_eq!(claim(128).await.unwrap().wire_name, "bincode:tellwire.v1.Claimed");
    assert_eq!(claim(129).await, Err(AskError::Failed(Reason::Malformed)));
}
