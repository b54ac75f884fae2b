//! Nodes that have only their database, in virtual time. `postgres/directory.rs` has the tests that
//! need a real server and real links.

use std::time::Duration;

use tellwire::journal::FollowError;
use tellwire::membership::downing::DownAll;
use tellwire::membership::{ClusterSettings, MemberStatus, Phase};
use tellwire::node::{Context, StartError};
use tellwire::testkit::{DatabaseConnection, Leases, SimulatedDatabase};
use tellwire::transport::{InProcessNetwork, TcpTransport};
use tellwire::{Node, NodeBuilder};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Site {
    database: SimulatedDatabase,
    network: InProcessNetwork,
}

struct Host {
    node: Node,
    connection: DatabaseConnection,
}

impl Site {
    /// Starts a host at a new address.
    async fn start(&self) -> Host {
        self.start_with(|builder| builder.transport(self.network.clone())).await
    }

    async fn start_with(&self, configure: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Host {
        let connection = self.database.connect();
        let endpoint = format!("mem://host-{}:1", fastrand::u64(..));
        let builder = configure(Node::builder("Shop").listen(endpoint));
        let node = builder.start_in(connection.store()).await.unwrap();
        host_counters(&node);
        Host { node, connection }
    }

    async fn cluster(&self, size: usize) -> Vec<Host> {
        let mut hosts = Vec::new();
        for _ in 0..size {
            hosts.push(self.start().await);
        }
        sleep(10 * SECOND).await;
        for host in &hosts {
            let members = host.node.cluster().members();
            let up = members.iter().filter(|member| member.status() == MemberStatus::Up);
            assert_eq!(up.count(), size);
        }
        hosts
    }
}

impl Host {
    /// Ends the process without leaving the cluster or releasing anything.
    async fn kill(self) {
        self.connection.cut();
        self.node.shutdown(Duration::ZERO).await;
    }

    async fn time_to_serve(&self) -> Duration {
        let began = Instant::now();
        while self.node.entity("counter", "a").ask::<u64, u64>(&0, SECOND / 10).await.is_err() {
            let explanation = self.node.cluster().explain().await.unwrap();
            assert!(began.elapsed() < 120 * SECOND, "{explanation}");
            sleep(SECOND / 20).await;
        }
        began.elapsed()
    }
}

pub(crate) fn host_counters(node: &Node) {
    let add = async |sum: &mut u64, amount: u64, cx: &mut Context| {
        *sum += amount;
        cx.reply(sum)
    };
    let counters = node.entities_with("counter", 0_u64, add).shards(16);
    counters.persist_in(&node.store().unwrap()).start().unwrap();
}

/// Guarantee: database-failover.
#[tokio::test(start_paused = true)]
async fn single_node_waits_only_for_the_leases_of_a_crashed_predecessor() {
    let site = Site::default();
    let mut host = site.start().await;
    assert!(host.time_to_serve().await < 2 * SECOND);
    for (downtime, limit) in [(None, 1_000), (Some(0), 11_500), (Some(3_600), 7_500)] {
        sleep(10 * SECOND).await;
        if let Some(downtime) = downtime {
            host.kill().await;
            sleep(downtime * SECOND).await;
        } else {
            assert!(host.node.shutdown(20 * SECOND).await.is_clean());
        }
        host = site.start().await;
        let time = host.time_to_serve().await;
        assert!(time.as_millis() < limit, "{time:?} after a downtime of {downtime:?}");
    }
}

/// Guarantee: database-failover.
#[tokio::test(start_paused = true)]
async fn service_resumes_after_any_subset_is_replaced_at_new_addresses() {
    let formation = Duration::from_millis(11_500);
    // A host may ask just before the cluster forms, and then waits for its promotion.
    let settings = ClusterSettings::default();
    let join = settings.join.ask_interval + settings.gossip_interval;
    for subset in 1..8 {
        let site = Site::default();
        let mut survivors = Vec::new();
        for (number, host) in site.cluster(3).await.into_iter().enumerate() {
            if subset >> number & 1 == 1 {
                host.kill().await;
            } else {
                survivors.push(host);
            }
        }
        while survivors.len() < 3 {
            survivors.push(site.start().await);
        }
        // The roster's last grant would otherwise let a host answer at once.
        sleep(SECOND).await;
        let time = async |host: usize| SECOND + survivors[host].time_to_serve().await;
        let mut times: [Duration; 3] = tokio::join!(time(0), time(1), time(2)).into();
        times.sort();
        let is_in_time = times[0] < formation && times[2] < formation + join;
        assert!(is_in_time, "{times:?} for the subset {subset:03b}");
    }
}

#[tokio::test(start_paused = true)]
async fn stray_changes_nothing_during_an_outage_or_a_restart_but_serves_in_the_end() {
    let site = Site::default();
    let hosts = site.cluster(3).await;
    let stray = site.start_with(|builder| builder.transport(InProcessNetwork::new())).await;
    sleep(35 * SECOND).await;
    let explanation = stray.node.cluster().explain().await.unwrap().to_string();
    for part in
        [&stray.node.address().to_string(), &hosts[0].node.address().to_string(), "advertise"]
    {
        assert!(explanation.contains(part), "{explanation}");
    }

    let cluster = hosts[0].node.cluster().state().cluster();
    for host in hosts.iter().chain([&stray]) {
        host.connection.cut();
    }
    sleep(100 * SECOND).await;
    stray.connection.restore();
    sleep(20 * SECOND).await;
    for host in &hosts {
        assert_eq!(host.node.cluster().phase(), Phase::Member);
        host.connection.restore();
    }
    assert!(hosts[0].time_to_serve().await < 3 * SECOND);
    assert_eq!(hosts[0].node.cluster().state().cluster(), cluster);

    for host in hosts {
        host.node.shutdown(20 * SECOND).await;
    }
    sleep(30 * SECOND).await;
    let next = site.start().await;
    assert!(next.time_to_serve().await < 2 * SECOND);
    assert_eq!(stray.node.cluster().phase(), Phase::Joining);

    sleep(5 * SECOND).await;
    next.node.shutdown(20 * SECOND).await;
    let time = stray.time_to_serve().await;
    assert!((58 * SECOND..65 * SECOND).contains(&time), "{time:?}");
}

#[tokio::test(start_paused = true)]
async fn cluster_that_has_lost_its_lease_ends() {
    let site = Site::default();
    let hosts = site.cluster(2).await;
    hosts[0].time_to_serve().await;
    let cluster = hosts[0].node.cluster().state().cluster();
    for host in &hosts {
        host.connection.cut();
    }
    let other = site.start_with(|builder| builder.transport(InProcessNetwork::new())).await;
    assert!(other.time_to_serve().await > 9 * SECOND);
    for host in &hosts {
        host.connection.restore();
    }
    sleep(10 * SECOND).await;
    for host in &hosts {
        assert_eq!(host.node.cluster().phase(), Phase::Joining);
    }
    other.node.shutdown(20 * SECOND).await;
    hosts[0].time_to_serve().await;
    assert_ne!(hosts[0].node.cluster().state().cluster(), cluster);
}

#[tokio::test(start_paused = true)]
async fn joiner_from_another_data_centre_is_refused() {
    let site = Site::default();
    let _hosts = site.cluster(1).await;
    let network = site.network.clone();
    let joiner = site.start_with(|builder| builder.transport(network).data_centre("north")).await;
    let error = joiner.node.cluster().when_up().await.unwrap_err();
    assert!(error.to_string().contains("data_centre"), "{error}");
}

#[tokio::test]
async fn options_that_a_database_replaces_are_refused_before_it_is_opened() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("shop.db");
    let builder = || Node::builder("Shop").database(format!("file:{}", file.display()));
    for (builder, cause) in [
        (builder().seeds(["tcp://127.0.0.1:1"]), "seeds"),
        (builder().single_node(), "single_node"),
        (builder().members_file("members"), "members file"),
        (builder().lease(Leases::new()), "lease backend"),
        (builder().setting("failover.enabled", "false").unwrap(), "failover.enabled"),
        (builder().downing(DownAll), "downing strategy"),
        (builder().client(), "PostgreSQL"),
        (builder().database(file.display().to_string()), "file:PATH"),
    ] {
        let error = builder.start().await.unwrap_err();
        assert!(matches!(&error, StartError::Database { why } if why.contains(cause)), "{error}");
    }
    assert!(!file.exists());
}

#[tokio::test]
async fn plain_listener_that_bypasses_the_keys_is_refused_unless_it_is_intended() {
    let builder = || Node::builder("Shop").listen("127.0.0.1:0");
    let plain = || builder().transport(TcpTransport::new());
    let private = || builder().transport(InProcessNetwork::new()).listen("mem://host:1");
    for (case, builder, is_refused) in [
        ("plain", plain(), true),
        ("second listener", private().also_listen("tcp://127.0.0.1:0"), true),
        ("secret", plain().shared_secret("a secret that is long enough for a node"), false),
        ("allowed", plain().allow_plaintext(), false),
        ("private", private(), false),
        ("keys", builder(), false),
    ] {
        let database = SimulatedDatabase::default();
        let connection = database.connect();
        let started = builder.start_in(connection.store()).await;
        if is_refused {
            assert!(matches!(started, Err(StartError::Database { .. })), "{case}");
        } else {
            started.unwrap().cluster().when_up().await.unwrap();
        }
    }
}

#[tokio::test]
async fn file_url_gives_a_single_node_that_keeps_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("file:{}", directory.path().join("shop.db").display());
    for expected in [1, 2] {
        let node = Node::builder("Shop").database(&url).start().await.unwrap();
        host_counters(&node);
        let sum = node.entity("counter", "a").ask::<u64, u64>(&1, 60 * SECOND).await;
        assert_eq!(sum.unwrap(), expected);
        assert!(node.shutdown(20 * SECOND).await.is_clean());
        assert!(node.store().is_err());
    }
}

#[tokio::test]
async fn follower_needs_a_name_where_addresses_change() {
    let directory = tempfile::tempdir().unwrap();
    let url = format!("file:{}", directory.path().join("shop.db").display());
    let node = Node::builder("Shop").database(url).start().await.unwrap();
    let journal = node.journal::<u64>("numbers", &node.store().unwrap()).unwrap();
    let actor = node.resolve("/user/listener").unwrap();
    assert!(matches!(journal.follow(&actor).start(), Err(FollowError::Unnamed { .. })));
    assert!(journal.follow(&actor).named("listener").start().is_ok());
}
