//! Test driver for the hosts: starts nodes, injects faults, and waits for the nodes to form a
//! single cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use tellwire::testkit::Process;
use tokio::time::Instant;

use crate::namespaces::this_test;
use crate::network::{Network, Wire, address};
use crate::node::{self, clock};
use crate::view::View;

/// A set of hosts on a shared network, with the node processes that run on them.
#[derive(Debug)]
pub(crate) struct Hosts {
    network: Network,
    /// The hosts whose nodes are started without seeds.
    seedless: Vec<usize>,
    /// The data centre of each host that is assigned to a data centre.
    centres: BTreeMap<usize, &'static str>,
    running: BTreeMap<usize, Running>,
}

#[derive(Debug)]
struct Running {
    process: Process,
    /// The node's last reported view of the cluster.
    view: Option<View>,
}

impl Running {
    /// Reads the node's pending output, and records the latest view.
    async fn catch_up(&mut self) {
        let is_view = |line: &str| line.contains(SEES);
        while let Ok(line) = self.process.line(is_view, Duration::ZERO).await {
            self.view = line.split_once(SEES).and_then(|(_, view)| View::parse(view));
        }
    }
}

impl Hosts {
    /// Creates `hosts` hosts, without starting any nodes.
    pub(crate) fn new(hosts: usize) -> Self {
        Self {
            network: Network::new(hosts),
            seedless: Vec::new(),
            centres: BTreeMap::new(),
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

    /// Calls [recover](Self::recover), which also starts the nodes initially, and returns how long
    /// the hosts take to form a single cluster. Panics after [`LIMIT`].
    pub(crate) async fn gather(&mut self) -> Duration {
        self.recover().await;
        let took = self.together(&self.all(), LIMIT).await;
        took.unwrap_or_else(|| panic!("the hosts are not one cluster after {LIMIT:?}"))
    }

    /// Starts the node of a host, with the same command line on every start.
    pub(crate) fn start(&mut self, host: usize) {
        say(&format!("start {host}"));
        let seeds: Vec<String> = self.network.hosts().take(3).map(endpoint).collect();
        let mut builder = Process::program("nsenter", format!("host{host}"))
            .arg(format!("--net=/run/netns/host{host}"))
            .args(this_test("node_main"))
            .env(node::ENDPOINT, endpoint(host))
            .max_output(LAST_WORDS);
        if !self.seedless.contains(&host) {
            builder = builder.env(node::SEEDS, seeds.join(" "));
        }
        if let Some(name) = self.centres.get(&host) {
            builder = builder.env(node::DATA_CENTRE, *name);
        }
        let running = Running { process: builder.start().unwrap(), view: None };
        assert!(self.running.insert(host, running).is_none(), "host {host} runs a node");
    }

    /// Returns whether the node on `host` accepts admin queries from a program on the host `by`,
    /// which may be the same host.
    pub(crate) async fn answers(&self, host: usize, by: usize) -> bool {
        let mut operator = Process::program("nsenter", format!("operator{by}"))
            .arg(format!("--net=/run/netns/host{by}"))
            .args(this_test("operator_main"))
            .env(node::ASKED, format!("tcp://Ops@{}:2551", address(host)))
            .start()
            .unwrap();
        let said = operator.line(|line| line.contains(node::ALLOWED), LIMIT).await.unwrap();
        said.ends_with("true")
    }

    /// Kills the node of a host, if the node is running. The operating system closes the node's
    /// connections.
    pub(crate) async fn kill(&mut self, host: usize) {
        if let Some(mut running) = self.running.remove(&host) {
            say(&format!("kill {host}"));
            running.process.kill().await.unwrap();
        }
    }

    /// Simulates a power failure, in which peers are not notified that the host's connections have
    /// closed. A node started on the host has no network until the host is [plugged](Self::plug) in
    /// again.
    pub(crate) async fn crash(&mut self, host: usize) {
        say(&format!("unplug {host}"));
        self.network.wire(host, Wire::Unplugged);
        self.kill(host).await;
    }

    /// Reconnects a host to the network.
    pub(crate) fn plug(&self, host: usize) {
        say(&format!("plug {host}"));
        self.network.wire(host, Wire::Plugged);
    }

    /// Pauses the process of a host, if the process is running, until the next call to
    /// [recover](Self::recover).
    pub(crate) async fn pause(&mut self, host: usize) {
        if let Some(running) = self.running.get_mut(&host) {
            say(&format!("pause {host}"));
            running.process.pause().await.unwrap();
        }
    }

    /// Drops all packets between two groups of hosts.
    pub(crate) fn part(&self, some: &[usize], others: &[usize]) {
        self.part_one_way(some, others);
        self.part_one_way(others, some);
    }

    /// Drops all packets from the hosts in `from` to the hosts in `to`.
    pub(crate) fn part_one_way(&self, from: &[usize], to: &[usize]) {
        say(&format!("lose packets from {from:?} to {to:?}"));
        for from in from {
            to.iter().for_each(|to| self.network.lose(*from, *to));
        }
    }

    /// Heals all partitions, and reconnects every host to the network.
    pub(crate) fn heal(&self) {
        say("heal");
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
    /// `Up` and reachable. The cluster must stay in this state for [`STAY`]. Returns `None` if
    /// forming takes longer than `within`.
    pub(crate) async fn together(&mut self, hosts: &[usize], within: Duration) -> Option<Duration> {
        let began = Instant::now();
        let mut since = None;
        loop {
            let is_one = self.are_one_cluster(hosts).await;
            let now = began.elapsed();
            since = is_one.then(|| since.unwrap_or(now));
            match since {
                Some(since) if now - since >= STAY => {
                    say(&format!("{hosts:?} together after {since:.1?}"));
                    return Some(since);
                }
                None if now > within => {
                    say(&format!("{hosts:?} NOT together after {within:?}"));
                    return None;
                }
                Some(_) | None => tokio::time::sleep(LOOK).await,
            }
        }
    }

    /// Waits until every host in each group sees every host in the other group as unreachable.
    pub(crate) async fn lost(&mut self, some: &[usize], others: &[usize], within: Duration) {
        let began = Instant::now();
        for (by, lost) in [(some, others), (others, some)] {
            for host in by {
                while !lost.iter().all(|lost| self.has_lost(*host, *lost)) {
                    assert!(began.elapsed() < within, "host {host} sees some of {lost:?}");
                    tokio::time::sleep(LOOK).await;
                    self.catch_up().await;
                }
            }
        }
        say(&format!("{some:?} and {others:?} lost after {:.1?}", began.elapsed()));
    }

    /// Waits until all hosts in `by` see the named data centre as unreachable.
    pub(crate) async fn lost_centre(&mut self, by: &[usize], name: &str, within: Duration) {
        let began = Instant::now();
        let has_lost = |it: &Self, host| it.view(host).is_some_and(|it| it.has_lost_centre(name));
        while !by.iter().all(|host| has_lost(self, *host)) {
            assert!(began.elapsed() < within, "some of {by:?} do not miss {name}");
            tokio::time::sleep(LOOK).await;
            self.catch_up().await;
        }
        say(&format!("{by:?} miss {name} after {:.1?}", began.elapsed()));
    }

    /// Returns the incarnations of the nodes on `hosts` that are members. A node keeps its
    /// incarnation until it restarts or rejoins.
    pub(crate) async fn incarnations(&mut self, hosts: &[usize]) -> Vec<String> {
        self.catch_up().await;
        let members = hosts.iter().filter_map(|host| self.view(*host)?.incarnation());
        members.map(str::to_owned).collect()
    }

    /// Returns the numbers of all hosts.
    pub(crate) fn all(&self) -> Vec<usize> {
        self.network.hosts().collect()
    }

    async fn are_one_cluster(&mut self, hosts: &[usize]) -> bool {
        self.catch_up().await;
        let views: Option<Vec<&View>> = hosts.iter().map(|host| self.view(*host)).collect();
        views.is_some_and(|views| View::are_one_cluster(&views))
    }

    async fn catch_up(&mut self) {
        for running in self.running.values_mut() {
            running.catch_up().await;
        }
    }

    fn has_lost(&self, by: usize, host: usize) -> bool {
        self.view(by).is_some_and(|view| view.has_lost(host))
    }

    fn view(&self, host: usize) -> Option<&View> {
        self.running.get(&host)?.view.as_ref()
    }
}

/// Prints a timestamped test action, to be read alongside the output of the nodes.
#[expect(clippy::print_stdout, reason = "shown with a failure")]
pub(crate) fn say(what: &str) {
    println!("{} ===== {what}", clock());
}

fn endpoint(host: usize) -> String {
    format!("tcp://{}:2551", address(host))
}

/// The marker that precedes a view in a node's output.
const SEES: &str = " sees ";
/// The interval at which the nodes' views are polled.
const LOOK: Duration = Duration::from_millis(100);
/// How long a cluster must remain intact, so that delayed effects are detected.
const STAY: Duration = Duration::from_secs(2);
/// The timeout for the hosts to form a single cluster after all faults have ended.
const LIMIT: Duration = Duration::from_secs(30);
/// The maximum number of bytes shown from a node's output.
const LAST_WORDS: usize = 4_000;
