//! A cluster that hosts accounts and jobs, on a simulated or a real store.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tellwire::entity::{AskOnceError, Entities, GaveUp, TypedEntityRef};
use tellwire::prelude::*;
use tellwire::settings::Preset;
use tellwire::testkit::{DatabaseConnection, Network, SimulatedDatabase, TestClock};

use super::account::{Account, Job, Ledger, Probe, Reply, Run, Step, Steps};
use super::indexes::{digits, padded_balance};
use crate::deployments::clock_ahead_by;
use crate::fixtures::{Backend, WAIT, eventually};
use crate::postgres::relay::Relay;

pub(super) const SECOND: Duration = Duration::from_secs(1);
/// The one-way latency of the simulated database.
pub(super) const LATENCY: Duration = Duration::from_millis(4);

/// The place of a store.
pub(super) enum Site {
    Simulated(SimulatedDatabase, Vec<DatabaseConnection>),
    Real(Backend),
}

#[derive(Clone, Copy)]
pub(super) struct Options {
    pub(super) keep_replies: Duration,
    pub(super) turn_timeout: Duration,
    pub(super) retry_delay: Duration,
    pub(super) max_attempts: u32,
    /// The `max_in_flight` of the jobs, or 0 to host no jobs.
    pub(super) max_jobs: usize,
    /// Whether the accounts have the indexes `balance` and `digit`.
    pub(super) is_indexed: bool,
}

pub(super) struct Bank {
    pub(super) network: Network,
    pub(super) probe: Arc<Probe>,
    pub(super) options: Options,
    /// The handles of the accounts and the jobs on the host that has started last.
    pub(super) kinds: Vec<Entities>,
    pub(super) clock: TestClock,
    file: Option<Store>,
    /// Cuts a host's connection to the database, which a crash on the network leaves intact.
    disconnect: HashMap<usize, Box<dyn FnOnce()>>,
    pub(super) site: Site,
}

impl Site {
    pub(super) fn simulated() -> Self {
        Self::Simulated(SimulatedDatabase::new().latency(LATENCY), Vec::new())
    }

    pub(super) fn is_simulated(&self) -> bool {
        matches!(self, Self::Simulated(..))
    }

    pub(super) fn sql(&self, sql: &str) -> Option<String> {
        if let Self::Real(backend) = self { backend.sql(sql) } else { None }
    }

    pub(super) fn begin_outage(&self) {
        match self {
            Self::Simulated(_, connections) => {
                for connection in connections {
                    connection.cut();
                }
            }
            Self::Real(Backend::Database { server, .. }) => server.crash().unwrap(),
            Self::Real(Backend::File(_)) => unreachable!(),
        }
    }

    pub(super) fn end_outage(&self) {
        match self {
            Self::Simulated(_, connections) => {
                for connection in connections {
                    connection.restore();
                }
            }
            Self::Real(Backend::Database { server, .. }) => server.start_again().unwrap(),
            Self::Real(Backend::File(_)) => unreachable!(),
        }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            keep_replies: Duration::MAX,
            turn_timeout: Duration::MAX,
            retry_delay: Duration::from_millis(10),
            max_attempts: 3,
            max_jobs: 256,
            is_indexed: false,
        }
    }
}

impl Bank {
    /// Starts one host.
    pub(super) async fn single(site: Site, options: Options) -> Self {
        Self::start(site, 1, options).await
    }

    /// Starts three hosts.
    pub(super) async fn cluster(site: Site, options: Options) -> Self {
        Self::start(site, 3, options).await
    }

    /// Starts three hosts, or one host for a file.
    pub(super) async fn widest(site: Site, options: Options) -> Self {
        let size = if matches!(site, Site::Real(Backend::File(_))) { 1 } else { 3 };
        Self::start(site, size, options).await
    }

    async fn start(site: Site, size: usize, options: Options) -> Self {
        let clock = clock_ahead_by(0);
        let network = start_network(size, &clock).await;
        let mut bank = Self {
            network,
            probe: Probe::new(),
            options,
            kinds: Vec::new(),
            clock,
            file: None,
            disconnect: HashMap::new(),
            site,
        };
        for host in 0..size {
            bank.host(host).await;
        }
        bank
    }

    async fn host(&mut self, host: usize) {
        let store = match &mut self.site {
            Site::Simulated(database, connections) => {
                let connection = database.connect();
                connections.push(connection.clone());
                self.disconnect.insert(host, Box::new(move || connection.cut()));
                connections.last().unwrap().store()
            }
            Site::Real(backend @ Backend::File(_)) => match &self.file {
                Some(store) => store.clone(),
                None => self.file.insert(backend.open().await).clone(),
            },
            Site::Real(Backend::Database { server, url }) if self.network.size() > 1 => {
                let relay = Relay::start(server.socket(), url).await;
                let store = Store::connect(relay.url()).await.unwrap();
                self.disconnect.insert(host, Box::new(move || relay.set_closed(true)));
                store
            }
            Site::Real(backend) => backend.open().await,
        };
        self.kinds =
            start_kinds(&self.network.node(host).unwrap(), &store, &self.probe, self.options);
    }

    /// Crashes a host, and starts it again.
    pub(super) async fn crash(&mut self, host: &Address) {
        let host = self.network.number_of(host).unwrap();
        self.disconnect.remove(&host).unwrap()();
        self.network.crash(host).await.unwrap();
        self.boot(host).await;
    }

    /// Shuts a host down gracefully, and starts it again.
    pub(super) async fn restart(&mut self, host: &Address) {
        let host = self.network.number_of(host).unwrap();
        self.network.node(host).unwrap().shutdown(3 * SECOND).await;
        self.boot(host).await;
    }

    async fn boot(&mut self, host: usize) {
        self.network.restart(host).await.unwrap();
        self.host(host).await;
        self.network.members().within(WAIT).all_up(self.network.size()).await;
    }

    /// Stops all hosts, and starts a new cluster with the current options.
    pub(super) async fn restart_all(&mut self) {
        for node in self.network.nodes() {
            node.shutdown(10 * SECOND).await;
        }
        self.network = start_network(self.network.size(), &self.clock).await;
        for host in 0..self.network.size() {
            self.host(host).await;
        }
    }

    pub(super) async fn store(&self) -> Store {
        match (&self.site, &self.file) {
            (_, Some(file)) => file.clone(),
            (Site::Simulated(database, _), None) => database.connect().store(),
            (Site::Real(backend), None) => backend.open().await,
        }
    }

    pub(super) fn node(&self) -> Node {
        self.network.nodes().remove(0)
    }

    /// Returns a running node other than `host`.
    pub(super) fn other_than(&self, host: &Address) -> Node {
        self.network.nodes().into_iter().find(|node| node.address() != *host).unwrap()
    }

    pub(super) fn account(&self, key: &str) -> TypedEntityRef<Account> {
        self.node().entity_of(key)
    }

    pub(super) async fn owner(&self, key: &str) -> Address {
        self.account(key).untyped().wait_for_location().await.unwrap()
    }

    pub(super) async fn once(
        &self,
        key: &str,
        id: &str,
        steps: &[Step],
    ) -> Result<Reply, AskOnceError> {
        self.account(key).ask_once(id, &Steps(steps.to_vec()), WAIT).await
    }

    /// Runs steps that must succeed.
    pub(super) async fn run(&self, key: &str, steps: &[Step]) -> Ledger {
        self.once(key, &fastrand::u64(..).to_string(), steps).await.unwrap().unwrap()
    }

    /// Waits until no stored message is left for an account and its tasks, and returns its state.
    pub(super) async fn settled(&self, key: &str) -> Ledger {
        let is_idle = async |kind: &Entities, key: &str| {
            kind.pending(key).await.ok()?.is_empty().then_some(())
        };
        for task in self.run(key, &[]).await.tasks {
            eventually(async || is_idle(&self.kinds[1], &format!("{:032x}", task.token())).await)
                .await;
        }
        eventually(async || is_idle(&self.kinds[0], key).await).await;
        self.run(key, &[]).await
    }

    /// Waits for `count` outcomes, and asserts that no further outcome is on its way.
    pub(super) async fn outcomes(
        &self,
        key: &str,
        count: usize,
    ) -> Vec<Result<Option<i64>, GaveUp>> {
        let ledger = async || self.account(key).ask(&Steps(Vec::new()), WAIT).await.ok()?.ok();
        eventually(async || ledger().await.filter(|ledger| ledger.outcomes.len() >= count)).await;
        let outcomes = self.settled(key).await.outcomes;
        assert_eq!(outcomes.len(), count, "{outcomes:?}");
        outcomes
    }

    /// Waits for the run with this index.
    pub(super) async fn nth_run(&self, index: usize) -> Run {
        eventually(async || self.probe.runs().get(index).cloned()).await
    }
}

pub(super) fn start_kinds(
    node: &Node,
    store: &Store,
    probe: &Arc<Probe>,
    options: Options,
) -> Vec<Entities> {
    macro_rules! start {
        ($builder:expr) => {
            $builder
                .persist_in(store)
                .shards(16)
                .keep_replies(options.keep_replies)
                .turn_timeout(options.turn_timeout)
                .retry_delay(options.retry_delay, options.retry_delay)
                .max_attempts(options.max_attempts)
                .start()
                .unwrap()
        };
    }
    let jobs = node.tasks_of(Job(Arc::clone(probe))).max_in_flight(options.max_jobs);
    let jobs = if options.max_jobs == 0 { jobs.role("absent") } else { jobs };
    let probe = Arc::clone(probe);
    let accounts = node.entities_of(move |_| Account(Arc::clone(&probe))).idle_after(SECOND);
    let accounts = if options.is_indexed {
        accounts.index("balance", padded_balance).index("digit", digits)
    } else {
        accounts
    };
    vec![start!(accounts.readable()), start!(jobs)]
}

async fn start_network(size: usize, clock: &TestClock) -> Network {
    let clock = clock.clone();
    let network =
        Network::builder(size).seed(7).seeds(0..size).trace_lines(0).invariants(Vec::new());
    let network = network.each(move |_, node| node.preset(Preset::Lan).wall_clock(&clock));
    let network = network.latency(Duration::from_millis(1)).start().await.unwrap();
    network.members().within(WAIT).all_up(size).await;
    network
}
