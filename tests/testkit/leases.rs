//! Tests of leases: breaking the tie of an even partition, guarding cluster formation, and running
//! leased singletons.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::Node;
use tellwire::address::UniqueAddress;
use tellwire::diagnostic::{Code, Diagnostic};
use tellwire::lease::{Lease, LeaseError, Taken};
use tellwire::node::{Context, NodeBuilder};
use tellwire::settings::Preset;
use tellwire::singleton::{Singleton, SingletonError};
use tellwire::testkit::{Leases, Network};
use tokio::time::{Instant, sleep};

use crate::diagnostics::{assert_mentions, expect_one, explained, has};

/// A cluster in which each member has its own connection to a shared lease backend.
struct LeasedCluster {
    network: Network,
    connections: Vec<Leases>,
    /// The initial incarnations. A downed member rejoins as a new incarnation.
    members: Vec<UniqueAddress>,
}

impl LeasedCluster {
    async fn start(size: usize, seed: u64) -> Self {
        Self::start_with(size, seed, |builder| builder).await
    }

    async fn start_with(size: usize, seed: u64, configure: fn(NodeBuilder) -> NodeBuilder) -> Self {
        let leases = Leases::new();
        let connections: Vec<_> = (0..size).map(|_| leases.another_way()).collect();
        let node_connections = connections.clone();
        let each = move |node: usize, builder: NodeBuilder| {
            configure(builder.preset(Preset::Lan).lease(node_connections[node].clone()))
        };
        let network = Network::builder(size).seed(seed).seeds([0]).each(each).start();
        let network = network.await.unwrap();
        network.members().all_up(size).await;
        let members = network.nodes().iter().map(Node::unique_address).collect();
        // Wait until every member knows that all members are `Up`. Otherwise the newest member does
        // not count in a downing decision.
        sleep(Duration::from_secs(5)).await;
        Self { network, connections, members }
    }

    fn survives(&self, node: usize, members: usize) -> bool {
        let current = self.network.node(node).unwrap();
        let is_same = current.unique_address() == self.members[node];
        is_same && current.cluster().members().len() == members
    }

    fn was_downed(&self, node: usize) -> bool {
        self.network.node(node).unwrap().unique_address() != self.members[node]
    }
}

async fn until(description: &str, condition: impl Fn() -> bool) -> Duration {
    let started_at = Instant::now();
    while !condition() {
        assert!(started_at.elapsed() < Duration::from_secs(600), "{description}");
        sleep(Duration::from_millis(20)).await;
    }
    started_at.elapsed()
}

/// Guarantee: even-split.
#[tokio::test(start_paused = true)]
async fn exactly_one_half_survives_even_split() {
    for seed in 0..10 {
        let cluster = LeasedCluster::start(4, seed).await;
        cluster.network.split(&[&[0, 1], &[2, 3]]).unwrap();
        let side_survives = |side: [usize; 2]| side.iter().all(|node| cluster.survives(*node, 2));
        let side_is_downed = |side: [usize; 2]| side.iter().all(|node| cluster.was_downed(*node));
        let is_decided = || {
            assert!(
                !(side_survives([0, 1]) && side_survives([2, 3])),
                "both halves survive with seed {seed}"
            );
            side_survives([0, 1]) && side_is_downed([2, 3])
                || side_survives([2, 3]) && side_is_downed([0, 1])
        };
        until("one half to survive", is_decided).await;
        cluster.network.recover();
        cluster.network.members().all_up(4).await;
    }
}

#[tokio::test(start_paused = true)]
async fn half_is_downed_when_lease_is_eventually_refused() {
    let cluster = LeasedCluster::start(4, 1).await;
    cluster.network.split(&[&[0, 1], &[2, 3]]).unwrap();
    for connection in &cluster.connections[..2] {
        connection.set_away(true);
    }
    until("the other half to survive", || cluster.survives(2, 2) && cluster.survives(3, 2)).await;
    sleep(Duration::from_secs(120)).await;
    assert!(cluster.survives(0, 4), "the half must wait for the lease backend");
    for connection in &cluster.connections[..2] {
        connection.set_away(false);
    }
    until("the waiting half to be downed", || cluster.was_downed(0) && cluster.was_downed(1)).await;
}

#[tokio::test(start_paused = true)]
async fn majority_survives_without_lease() {
    let cluster = LeasedCluster::start(5, 1).await;
    cluster.network.split(&[&[0, 1], &[2, 3, 4]]).unwrap();
    for connection in &cluster.connections[2..] {
        connection.set_away(true);
    }
    let is_decided = || {
        (2..5).all(|node| cluster.survives(node, 3)) && (0..2).all(|node| cluster.was_downed(node))
    };
    until("the majority to survive", is_decided).await;
}

#[tokio::test(start_paused = true)]
async fn younger_of_two_survives_crash_of_older_once_the_lease_answers() {
    for is_unavailable in [false, true] {
        let cluster = LeasedCluster::start(2, 1).await;
        cluster.connections[1].set_away(is_unavailable);
        cluster.network.crash(0).await.unwrap();
        if is_unavailable {
            sleep(Duration::from_secs(60)).await;
            assert!(cluster.survives(1, 2), "nothing is decided");
            let explanation = cluster.network.node(1).unwrap().cluster().explain().await.unwrap();
            let all = explanation.diagnostics();
            assert_mentions(expect_one(&all, Code::ClusterTieUnresolved, ""), "simulated outage");
            assert_eq!(explanation.downing, None, "the downing outcome is unknown");
            cluster.connections[1].set_away(false);
        }
        let elapsed = until("the younger member to survive", || cluster.survives(1, 1)).await;
        assert!(!is_unavailable || elapsed < Duration::from_secs(5), "{elapsed:?}");
    }
}

fn start_leased(node: &Node) -> Singleton {
    let echo = |_| async |number: u32, cx: &mut Context| cx.reply(&number);
    node.singleton::<u32, _>("only", echo).leased().start().unwrap()
}

#[tokio::test(start_paused = true)]
async fn leased_singleton_moves_when_lease_cannot_be_renewed() {
    let cluster = LeasedCluster::start(3, 1).await;
    let singletons: Vec<_> = cluster.network.nodes().iter().map(start_leased).collect();
    let runs = |node: usize| singletons[node].local_run();
    until("the singleton to start", || (0..3).any(|node| runs(node).is_some())).await;
    let first = (0..3).find(|node| runs(*node).is_some()).unwrap();
    let token = runs(first);
    cluster.connections[first].set_away(true);
    sleep(Duration::from_secs(4)).await;
    cluster.connections[first].set_away(false);
    sleep(Duration::from_secs(20)).await;
    assert_eq!(runs(first), token, "a short outage has no effect");

    cluster.connections[first].set_away(true);
    let stop_delay = until("the singleton to stop", || runs(first).is_none()).await;
    assert!((5..=11).contains(&stop_delay.as_secs()), "{stop_delay:?}");
    assert!((0..3).all(|node| runs(node).is_none()));
    let start_delay =
        until("the singleton to start on another node", || (0..3).any(|node| runs(node).is_some()))
            .await;
    assert!(stop_delay + start_delay < Duration::from_secs(18), "{start_delay:?}");
    let next = (0..3).find_map(runs);
    assert!(next > token && runs(first).is_none());
    sleep(Duration::from_secs(60)).await;
    assert_eq!((0..3).find_map(runs), next, "a node without access to the lease cannot take over");
    cluster.connections[first].set_away(false);
    until("the singleton to return to the oldest member", || runs(first) > next).await;
}

/// Guarantee: leased-singleton.
#[tokio::test(start_paused = true)]
async fn clusters_sharing_lease_backend_run_one_leased_singleton() {
    let leases = Leases::new();
    let mut nodes = Vec::new();
    let mut singletons = Vec::new();
    for _ in 0..2 {
        // Release the cluster lease, as if the backend had lost the lease. Otherwise the second
        // cluster could not form.
        for name in leases.names().iter().filter(|name| name.starts_with("cluster/")) {
            leases.give_back(name, &leases.holder(name).unwrap()).await.unwrap();
        }
        let connection = leases.clone();
        // With a roster, the cluster's own leases would already keep the clusters apart.
        let each = move |_, builder: NodeBuilder| {
            let builder = builder.preset(Preset::Lan).lease(connection.clone());
            builder.setting("failover.enabled", "false").unwrap()
        };
        let network = Network::builder(1).seeds([0]).each(each).start().await.unwrap();
        network.members().all_up(1).await;
        singletons.push(start_leased(&network.node(0).unwrap()));
        nodes.push(network);
    }
    let running = || singletons.iter().filter(|singleton| singleton.local_run().is_some()).count();
    until("the singleton to start", || running() == 1).await;
    for _ in 0..600 {
        sleep(Duration::from_millis(100)).await;
        assert_eq!(running(), 1);
    }
    let first = singletons.iter().position(|singleton| singleton.local_run().is_some()).unwrap();
    let token = singletons[first].local_run();
    singletons[first].stop();
    until("the other cluster to start the singleton", || singletons[1 - first].local_run() > token)
        .await;
}

/// Guarantee: even-split.
#[tokio::test(start_paused = true)]
async fn only_one_of_two_partitioned_first_seeds_forms_a_cluster() {
    for seed in 0..5 {
        let leases = Leases::new();
        let each = move |_, builder: NodeBuilder| builder.preset(Preset::Lan).lease(leases.clone());
        let network = Network::builder(2).seed(seed).each(each).start().await.unwrap();
        network.cut(0, 1).unwrap();
        for node in network.nodes() {
            node.cluster().join([node.address()]).await.unwrap();
        }
        let members = |node: usize| network.node(node).unwrap().cluster().members().len();
        until("one node to form a cluster", || members(0) + members(1) == 1).await;
        sleep(Duration::from_secs(60)).await;
        assert_eq!(members(0) + members(1), 1, "seed {seed}");
        let waiting = network.node(usize::from(members(0) == 1)).unwrap();
        let all = explained(&waiting).await;
        let not_joined = expect_one(&all, Code::NodeNotJoined, waiting.address().as_str());
        assert_eq!(not_joined.cause, Some(Code::ClusterFormationBlocked), "{not_joined}");
        assert!(!not_joined.message.contains("first seed"), "{not_joined}");
        network.recover();
        let other = network.node(usize::from(members(0) == 0)).unwrap();
        waiting.cluster().join([other.address()]).await.unwrap();
        network.members().all_up(2).await;
    }
}

async fn problems(cluster: &LeasedCluster, node: usize) -> Vec<Diagnostic> {
    explained(&cluster.network.node(node).unwrap()).await
}

/// Lets node 0 form a second cluster, while the other three cannot renew the lease of the first.
async fn form_second_cluster(cluster: &LeasedCluster) {
    let long = Duration::from_secs(60);
    cluster.network.isolate(0).unwrap();
    let first = cluster.network.restart(0).await.unwrap();
    sleep(long).await;
    for connection in &cluster.connections[1..3] {
        connection.set_away(true);
    }
    sleep(long).await;
    assert_eq!(first.cluster().members(), []);
    for node in 1..4 {
        let all = problems(cluster, node).await;
        assert_eq!(has(&all, Code::ClusterLeaseUnavailable), node < 3, "{all:#?}");
    }
    // A cluster in which no member reaches the backend is indistinguishable from a cluster that has
    // stopped.
    cluster.connections[3].set_away(true);
    sleep(long).await;
    for connection in &cluster.connections {
        connection.set_away(false);
    }
    sleep(long).await;
}

#[tokio::test(start_paused = true)]
async fn cluster_ends_when_it_finds_its_lease_taken() {
    let cluster = LeasedCluster::start(4, 1).await;
    form_second_cluster(&cluster).await;
    for node in 1..4 {
        assert!(cluster.was_downed(node));
        let all = problems(&cluster, node).await;
        assert_eq!(all[0].cause, Some(Code::ClusterFormationBlocked), "{all:#?}");
    }
    cluster.network.recover();
    cluster.network.members().all_up(4).await;
}

#[tokio::test(start_paused = true)]
async fn any_member_renews_the_cluster_lease_and_reports_failure() {
    let without_roster = |node: NodeBuilder| node.setting("failover.enabled", "false").unwrap();
    let cluster = LeasedCluster::start_with(4, 1, without_roster).await;
    form_second_cluster(&cluster).await;
    let all = problems(&cluster, 1).await;
    assert!(has(&all, Code::ClusterLeaseConflict), "{all:#?}");
    assert!(!has(&all, Code::ClusterLeaseUnavailable), "{all:#?}");
    cluster.network.recover();
    sleep(Duration::from_secs(60)).await;
    assert_eq!(problems(&cluster, 1).await, []);
}

/// A lease backend that grants every request, or fails with the configured error message.
#[derive(Debug, Clone, Default)]
struct FailingLease(Arc<Mutex<Option<&'static str>>>);

#[async_trait::async_trait]
impl Lease for FailingLease {
    async fn take(&self, name: &str, holder: &str, _: Duration) -> Result<Taken, LeaseError> {
        self.give_back(name, holder).await.map(|()| Taken::Yours { number: 1 })
    }

    async fn give_back(&self, _: &str, _: &str) -> Result<(), LeaseError> {
        self.0.lock().unwrap().map_or(Ok(()), |message| Err(LeaseError::new(message)))
    }
}

#[tokio::test(start_paused = true)]
async fn leased_singleton_reports_the_latest_lease_error() {
    let backend = FailingLease::default();
    let connection = backend.clone();
    let network =
        Network::builder(1).seeds([0]).each(move |_, node| node.lease(connection.clone()));
    let network = network.start().await.unwrap();
    let node = network.node(0).unwrap();
    let singleton = start_leased(&node);
    until("the singleton to start", || singleton.local_run().is_some()).await;
    for message in ["connection refused", "wrong password"] {
        *backend.0.lock().unwrap() = Some(message);
        sleep(Duration::from_secs(30)).await;
        assert_mentions(
            expect_one(&explained(&node).await, Code::SingletonLeaseFailed, "only"),
            message,
        );
    }
}

#[tokio::test(start_paused = true)]
async fn lease_error_is_cleared_on_node_that_yields_the_singleton() {
    // With a roster, the outage would keep the singleton from asking for its own lease.
    let without_roster = |node: NodeBuilder| node.setting("failover.enabled", "false").unwrap();
    let cluster = LeasedCluster::start_with(2, 1, without_roster).await;
    let _singletons = Vec::from_iter(cluster.network.nodes().iter().map(start_leased));
    for connection in &cluster.connections {
        connection.set_away(true);
    }
    let long = Duration::from_secs(60);
    sleep(long).await;
    expect_one(&problems(&cluster, 1).await, Code::SingletonLeaseFailed, "only");
    cluster.connections[0].set_away(false);
    cluster.connections[0].take("run/Test/only", "somebody", 10 * long).await.unwrap();
    sleep(long).await;
    cluster.connections[1].set_away(false);
    sleep(long).await;
    let all = problems(&cluster, 1).await;
    assert!(all.iter().any(|problem| problem.subject.name == "only"), "{all:#?}");
    assert!(
        !all.iter().any(|problem| problem.to_string().contains("simulated outage")),
        "{all:#?}"
    );
}

#[tokio::test(start_paused = true)]
async fn missing_or_unavailable_lease_fails_at_startup() {
    let network = Network::pair().await.unwrap();
    let node = network.node(0).unwrap();
    let echo = |_| async |_: u32, _: &mut Context| {};
    let refused = node.singleton::<u32, _>("only", echo).leased().start().unwrap_err();
    assert_eq!(refused, SingletonError::NoLease { name: "only".to_owned() });
    let unavailable = Leases::new();
    unavailable.set_away(true);
    let refused =
        Node::builder("Test").listen("tcp://127.0.0.1:0").lease(unavailable).start().await;
    assert!(refused.unwrap_err().to_string().contains("the test lease store is unavailable"));
}

#[tokio::test(start_paused = true)]
async fn fencing_token_grows_with_each_holder() {
    let leases = Leases::new();
    let ttl = Duration::from_secs(1);
    let mut last = 0;
    for holder in ["ada", "bob", "ada"] {
        let taken = leases.take("it", holder, ttl).await.unwrap();
        let Taken::Yours { number } = taken else { panic!("{taken:?}") };
        assert!(number > last);
        last = number;
        sleep(ttl).await;
    }
}

#[tokio::test(start_paused = true)]
async fn form_command_forms_no_cluster_while_the_lease_is_held() {
    for is_dead in [false, true] {
        let cluster = LeasedCluster::start(3, 1).await;
        cluster.network.isolate(2).unwrap();
        sleep(Duration::from_secs(60)).await;
        for node in (0..2).filter(|_| is_dead) {
            cluster.network.crash(node).await.unwrap();
        }
        let node = cluster.network.node(2).unwrap();
        node.cluster().join([node.address()]).await.unwrap();
        sleep(Duration::from_secs(60)).await;
        assert_eq!(node.cluster().members().len(), usize::from(is_dead));
    }
}

#[tokio::test(start_paused = true)]
async fn expired_form_command_forms_no_cluster_with_empty_seeds_file() {
    let leases = Leases::new();
    let file = tempfile::NamedTempFile::new().unwrap();
    leases.take("cluster/Test", "another", Duration::from_secs(60)).await.unwrap();
    let each = move |_, node: NodeBuilder| node.lease(leases.clone()).seeds_file(file.path());
    let network = Network::builder(1).each(each).start().await.unwrap();
    let node = network.node(0).unwrap();
    for members in [0, 1] {
        node.cluster().join([node.address()]).await.unwrap();
        sleep(Duration::from_secs(90)).await;
        assert_eq!(node.cluster().members().len(), members);
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_form_command_restarts_its_timeout() {
    let cluster = LeasedCluster::start(3, 1).await;
    cluster.network.isolate(2).unwrap();
    sleep(Duration::from_secs(60)).await;
    let node = cluster.network.node(2).unwrap();
    node.cluster().join([node.address()]).await.unwrap();
    sleep(Duration::from_secs(17)).await;
    for node in 0..2 {
        cluster.network.crash(node).await.unwrap();
    }
    node.cluster().join([node.address()]).await.unwrap();
    sleep(Duration::from_secs(60)).await;
    assert_eq!(node.cluster().members().len(), 1);
}

/// A backend that panics in the next call after `is_armed` has been set.
#[derive(Debug)]
struct PanickingLeases {
    leases: Leases,
    is_armed: Arc<Mutex<bool>>,
}

#[async_trait::async_trait]
impl Lease for PanickingLeases {
    async fn take(&self, name: &str, holder: &str, time: Duration) -> Result<Taken, LeaseError> {
        let is_armed = std::mem::take(&mut *self.is_armed.lock().unwrap());
        assert!(!is_armed, "intentional panic");
        self.leases.take(name, holder, time).await
    }

    async fn give_back(&self, name: &str, holder: &str) -> Result<(), LeaseError> {
        self.leases.give_back(name, holder).await
    }
}

#[tokio::test(start_paused = true)]
async fn panic_of_the_backend_is_a_failed_call() {
    let lease = PanickingLeases { leases: Leases::new(), is_armed: Arc::new(Mutex::new(true)) };
    let builder = Node::builder("Test").transport(tellwire::transport::InProcessNetwork::new());
    let error = builder.listen("mem://node:1").lease(lease).start().await.unwrap_err();
    assert!(error.to_string().contains("the lease backend panicked"), "{error}");
}

#[derive(Debug)]
struct PanickingStrategy;

impl tellwire::membership::downing::DowningStrategy for PanickingStrategy {
    fn decide(
        &self,
        _: &tellwire::membership::downing::View,
    ) -> tellwire::membership::downing::Decision {
        panic!("intentional panic")
    }
}

#[tokio::test(start_paused = true)]
async fn panic_of_the_downing_strategy_downs_the_node_which_then_rejoins() {
    let each = |_, builder: NodeBuilder| builder.preset(Preset::Lan).downing(PanickingStrategy);
    let network = Network::builder(3).seeds([0, 1, 2]).each(each).start().await.unwrap();
    network.members().all_up(3).await;
    let before = network.node(2).unwrap().unique_address();
    network.isolate(2).unwrap();
    until("the node is downed", || network.node(2).unwrap().unique_address() != before).await;
}
