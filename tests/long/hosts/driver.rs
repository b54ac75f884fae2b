//! Test driver for the hosts: starts nodes, injects faults, and waits for the nodes to form a
//! single cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use tellwire::testkit::{Postgres, Process};
use tokio::time::Instant;

use crate::namespaces::this_test;
use crate::network::{Cable, Network, address};
use crate::node::{self, timestamp};
use crate::view::{self, Incarnation, NodeProcess, View};

/// A set of hosts on a shared network, with the node processes that run on them.
#[derive(Debug)]
pub(crate) struct Hosts {
    network: Network,
    /// The hosts whose nodes are started without seeds.
    seedless: Vec<usize>,
    /// The data centre of each host that is assigned to a data centre.
    centres: BTreeMap<usize, &'static str>,
    /// Whether the nodes run singletons and entities.
    has_workload: bool,
    /// The server and the URL through which the nodes find each other, instead of seeds.
    database: Option<(Postgres, String)>,
    running: BTreeMap<usize, NodeProcess>,
}

impl Hosts {
    /// Creates `hosts` hosts, without starting any nodes.
    pub(crate) fn new(hosts: usize) -> Self {
        Self {
            network: Network::new(hosts),
            seedless: Vec::new(),
            centres: BTreeMap::new(),
            has_workload: false,
            database: None,
            running: BTreeMap::new(),
        }
    }

    /// Configures the node of `host` to always start without seeds.
    pub(crate) fn seedless(mut self, host: usize) -> Self {
        self.seedless.push(host);
        self
    }

    /// Configures the nodes of `hosts` to always start in the named data centre.
    pub(crate) fn data_centre(mut self, name: &'static str, hosts: &[usize]) -> Self {
        self.centres.extend(hosts.iter().map(|host| (*host, name)));
        self
    }

    /// Configures all nodes to run the [workload](crate::workload).
    pub(crate) fn with_workload(self) -> Self {
        Self { has_workload: true, ..self }
    }

    /// Configures all nodes to have only the URL of a database, which they reach through a Unix
    /// socket. Returns `None` if PostgreSQL cannot run in these namespaces.
    pub(crate) fn with_database(self) -> Option<Self> {
        let skip =
            |error: &_| tellwire::testkit::report_skipped(&format!("no PostgreSQL: {error}"));
        let server = Postgres::start().inspect_err(skip).ok()??;
        let url = server.database().unwrap();
        self.network.add_default_routes();
        Some(Self { database: Some((server, url)), ..self })
    }

    /// Calls [recover](Self::recover), which also starts the nodes initially, and returns how long
    /// the hosts take to form a single cluster. Panics after [`CONVERGE_TIMEOUT`].
    pub(crate) async fn recover_and_converge(&mut self) -> Duration {
        self.recover().await;
        let elapsed = self.wait_single_cluster(&self.all(), CONVERGE_TIMEOUT).await;
        elapsed.unwrap_or_else(|| {
            panic!("the hosts did not form a single cluster within {CONVERGE_TIMEOUT:?}")
        })
    }

    /// Starts the node of a host, with the same command line on every start.
    pub(crate) fn start(&mut self, host: usize) {
        log_action(&format!("start {host}"));
        let seeds: Vec<String> = self.network.hosts().take(3).map(endpoint).collect();
        let mut builder = Process::program("nsenter", format!("host{host}"))
            .arg(format!("--net=/run/netns/host{host}"))
            .args(this_test("node_main"))
            .env(node::ENDPOINT, endpoint(host))
            .max_output(MAX_OUTPUT_BYTES);
        if let Some((_, url)) = &self.database {
            builder = builder.env(node::DATABASE, url);
        } else if !self.seedless.contains(&host) {
            builder = builder.env(node::SEEDS, seeds.join(" "));
        }
        if let Some(name) = self.centres.get(&host) {
            builder = builder.env(node::DATA_CENTRE, *name);
        }
        if self.has_workload {
            builder = builder.env(node::WORKLOAD, "1");
            if self.database.is_none() {
                builder = builder.env(node::MEMBERS_FILE, format!("/run/members{host}"));
            }
        }
        let running = NodeProcess::new(builder.start().unwrap());
        assert!(self.running.insert(host, running).is_none(), "host {host} already runs a node");
    }

    /// Returns whether the node on `host` accepts admin queries from a program on the host
    /// `operator_host`, which may be the same host.
    pub(crate) async fn accepts_admin(&self, host: usize, operator_host: usize) -> bool {
        let mut operator = Process::program("nsenter", format!("operator{operator_host}"))
            .arg(format!("--net=/run/netns/host{operator_host}"))
            .args(this_test("operator_main"))
            .env(node::ADMIN_TARGET, format!("tcp://Ops@{}:2551", address(host)))
            .start()
            .unwrap();
        let line = operator
            .line(|line| line.contains(node::ALLOWED_PREFIX), CONVERGE_TIMEOUT)
            .await
            .unwrap();
        line.ends_with("true")
    }

    /// Kills the node of a host, if the node is running. The operating system closes the node's
    /// connections.
    pub(crate) async fn kill(&mut self, host: usize) {
        if let Some(mut running) = self.running.remove(&host) {
            log_action(&format!("kill {host}"));
            running.process.kill().await.unwrap();
        }
    }

    /// Simulates a power failure, in which peers are not notified that the host's connections have
    /// closed. A node started on the host has no network until the host is [plugged](Self::plug) in
    /// again.
    pub(crate) async fn crash(&mut self, host: usize) {
        log_action(&format!("unplug {host}"));
        self.network.set_cable(host, Cable::Unplugged);
        self.kill(host).await;
    }

    /// Reconnects a host to the network.
    pub(crate) fn plug(&self, host: usize) {
        log_action(&format!("plug {host}"));
        self.network.set_cable(host, Cable::Plugged);
    }

    /// Pauses the process of a host, if the process is running, until the next call to
    /// [recover](Self::recover).
    pub(crate) async fn pause(&mut self, host: usize) {
        if let Some(running) = self.running.get_mut(&host) {
            log_action(&format!("pause {host}"));
            running.process.pause().await.unwrap();
        }
    }

    /// Resumes the paused process of a host.
    pub(crate) async fn resume(&mut self, host: usize) {
        if let Some(running) = self.running.get_mut(&host) {
            running.process.resume().await.unwrap();
        }
    }

    /// Adds a firewall rule to a host, until the next [heal](Self::heal). `hook` is `input` or
    /// `output`, and `rule` is in the syntax of nftables.
    pub(crate) fn filter(&self, host: usize, hook: &str, rule: &str) {
        log_action(&format!("filter the {hook} of {host}: {rule}"));
        self.network.filter(host, hook, rule);
    }

    /// Drops all packets between two groups of hosts.
    pub(crate) fn partition(&self, left: &[usize], right: &[usize]) {
        self.partition_one_way(left, right);
        self.partition_one_way(right, left);
    }

    /// Drops all packets from the hosts in `from` to the hosts in `to`.
    pub(crate) fn partition_one_way(&self, from: &[usize], to: &[usize]) {
        log_action(&format!("drop packets from {from:?} to {to:?}"));
        for sender in from {
            for receiver in to {
                self.network.drop_packets(*sender, *receiver);
            }
        }
    }

    /// Heals all partitions, and reconnects every host to the network.
    pub(crate) fn heal(&self) {
        log_action("heal");
        self.network.heal();
    }

    /// Ends all faults: heals the network, resumes paused processes, and starts a node on each host
    /// without a running node.
    pub(crate) async fn recover(&mut self) {
        self.heal();
        for host in self.all() {
            match self.running.get_mut(&host) {
                Some(running) => running.process.resume().await.unwrap(),
                None => self.start(host),
            }
        }
    }

    /// Returns how long these hosts take to form a cluster with no other members, in which all are
    /// `Up` and reachable. The cluster must stay in this state for [`STABLE_PERIOD`]. Returns
    /// `None` if forming takes longer than `timeout`.
    pub(crate) async fn wait_single_cluster(
        &mut self,
        hosts: &[usize],
        timeout: Duration,
    ) -> Option<Duration> {
        let started = Instant::now();
        let mut since = None;
        loop {
            let is_one = view::is_one_cluster(&self.views(hosts).await);
            let now = started.elapsed();
            since = is_one.then(|| since.unwrap_or(now));
            match since {
                Some(since) if now - since >= STABLE_PERIOD => {
                    log_action(&format!("{hosts:?} converged after {since:.1?}"));
                    return Some(since);
                }
                None if now > timeout => {
                    log_action(&format!("{hosts:?} NOT converged after {timeout:?}"));
                    return None;
                }
                Some(_) | None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Waits until every host in each group sees every host in the other group as unreachable.
    pub(crate) async fn wait_unreachable(
        &mut self,
        left: &[usize],
        right: &[usize],
        timeout: Duration,
    ) {
        let started = Instant::now();
        for (observers, targets) in [(left, right), (right, left)] {
            let sees_all = |view: &View| targets.iter().all(|host| sees_unreachable(view, *host));
            let is_seen = self.wait_for_views(observers, started + timeout, sees_all).await;
            assert!(is_seen, "some of {observers:?} can still reach some of {targets:?}");
        }
        log_action(&format!(
            "{left:?} and {right:?} mutually unreachable after {:.1?}",
            started.elapsed()
        ));
    }

    /// Waits until all hosts in `observers` see the named data centre as unreachable.
    pub(crate) async fn wait_centre_unreachable(
        &mut self,
        observers: &[usize],
        name: &str,
        timeout: Duration,
    ) {
        let started = Instant::now();
        let sees_centre = |view: &View| view.unreachable_centres.contains(name);
        let is_seen = self.wait_for_views(observers, started + timeout, sees_centre).await;
        assert!(is_seen, "some of {observers:?} do not see {name} as unreachable");
        log_action(&format!(
            "{observers:?} see {name} as unreachable after {:.1?}",
            started.elapsed()
        ));
    }

    /// Returns the incarnations of the nodes on `hosts` that are members. A node keeps its
    /// incarnation until it restarts or rejoins.
    pub(crate) async fn incarnations(&mut self, hosts: &[usize]) -> Vec<Incarnation> {
        let views = self.views(hosts).await;
        views.iter().flatten().filter(|view| view.is_member()).map(|view| view.own).collect()
    }

    /// Returns the numbers of all hosts.
    pub(crate) fn all(&self) -> Vec<usize> {
        self.network.hosts().collect()
    }

    /// Waits until the views of all `hosts` satisfy `predicate`. Returns `false` at the deadline.
    async fn wait_for_views(
        &mut self,
        hosts: &[usize],
        deadline: Instant,
        predicate: impl Fn(&View) -> bool,
    ) -> bool {
        while Instant::now() < deadline {
            if self.views(hosts).await.iter().all(|view| view.as_ref().is_some_and(&predicate)) {
                return true;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        false
    }

    /// Returns the latest view of each host, or `None` for a host without a node or a view.
    async fn views(&mut self, hosts: &[usize]) -> Vec<Option<View>> {
        let mut views = Vec::new();
        for host in hosts {
            views.push(match self.running.get_mut(host) {
                Some(running) => running.view().await,
                None => None,
            });
        }
        views
    }
}

/// Returns whether the view has an unreachable member on `host`.
fn sees_unreachable(view: &View, host: usize) -> bool {
    view.members.iter().any(|(member, state)| member.node == host && !state.is_reachable)
}

/// Prints a timestamped test action, to be read alongside the output of the nodes.
#[expect(clippy::print_stdout, reason = "shown with a failure")]
pub(crate) fn log_action(action: &str) {
    println!("{} ===== {action}", timestamp());
}

fn endpoint(host: usize) -> String {
    format!("tcp://{}:2551", address(host))
}

/// The interval at which the nodes' views are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a cluster must remain intact, so that delayed effects are detected.
const STABLE_PERIOD: Duration = Duration::from_secs(2);
/// The timeout for the hosts to form a single cluster after all faults have ended.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of bytes shown from a node's output.
const MAX_OUTPUT_BYTES: usize = 8_000;

/// Returns `hosts` new hosts if the named test is running in its own namespaces; see
/// [`isolate`](crate::namespaces::isolate).
pub(crate) async fn isolated_hosts(test: &str, hosts: usize) -> Option<Hosts> {
    crate::namespaces::isolate(test).await.map(|()| Hosts::new(hosts))
}
