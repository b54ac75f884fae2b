//! Two hosts with their own stores start, stop and restart in any order. No read may lack an
//! acknowledged write that any node can know of.

use std::time::Duration;

use tellwire::entity::{Entities, EntitiesError};
use tellwire::node::Context;
use tellwire::testkit::{Network, SimulatedDatabase};
use tellwire::{Node, Store};
use tempfile::TempDir;
use tokio::time::sleep;

use self::Backend::{Database, File};
use self::Step::{Crash, Deposit, Restart, RestartAnew, Start, Stop};

const WAIT: Duration = Duration::from_secs(8);

/// The node that only sends. Nodes 0 and 1 host the kind in the store with their number.
const SENDER: usize = 2;

const BACKENDS: [[Backend; 2]; 4] =
    [[File, File], [Database, Database], [File, Database], [Database, File]];

#[derive(Debug, Clone, Copy)]
enum Backend {
    File,
    Database,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Start(usize),
    Stop(usize),
    Crash(usize),
    /// Makes a deposit, if a host answers.
    Deposit,
    /// Restarts all nodes with their members files.
    Restart,
    /// Restarts all nodes without their members files.
    RestartAnew,
}

/// A cluster, and a model of its knowledge. Each deposit is one bit of the balance.
struct Bank {
    network: Network,
    backends: [Backend; 2],
    stores: [Store; 2],
    hosts: [Option<Entities>; 2],
    /// The acknowledged deposits in each store.
    deposits: [u64; 2],
    /// The deposits that each store has, or whose store it has met.
    known_to_store: [u64; 2],
    known_to_cluster: u64,
    steps: Vec<Step>,
    folder: TempDir,
}

impl Bank {
    async fn after(backends: [Backend; 2], steps: &[Step]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let open = |host: usize| match backends[host] {
            File => Store::open(folder.path().join(host.to_string())).unwrap(),
            Database => SimulatedDatabase::new().connect().store(),
        };
        let mut bank = Self {
            network: new_cluster().await,
            backends,
            stores: [0, 1].map(open),
            hosts: [None, None],
            deposits: [0; 2],
            known_to_store: [0; 2],
            known_to_cluster: 0,
            steps: Vec::new(),
            folder,
        };
        bank.run(steps).await;
        bank
    }

    async fn run(&mut self, steps: &[Step]) {
        for step in steps {
            self.steps.push(*step);
            self.apply(*step).await;
            self.settle().await;
            self.check().await;
        }
    }

    async fn apply(&mut self, step: Step) {
        match step {
            Start(host) if self.hosts[host].is_none() => {
                self.hosts[host] = start(&self.node(host), &self.stores[host]).ok();
                self.known_to_cluster |= self.deposits[host];
                self.known_to_store[host] |= self.known_to_cluster;
            }
            Start(_) => {}
            Stop(host) | Crash(host) => {
                if matches!(step, Stop(_)) {
                    self.node(host).shutdown(WAIT).await;
                }
                self.hosts[host] = None;
                self.network.restart(host).await.unwrap();
            }
            Deposit => self.deposit().await,
            Restart => {
                self.crash_all().await;
                for node in 0..3 {
                    self.network.restart(node).await.unwrap();
                }
            }
            RestartAnew => {
                self.crash_all().await;
                self.network = new_cluster().await;
                self.known_to_cluster = 0;
            }
        }
    }

    async fn crash_all(&mut self) {
        self.hosts = [None, None];
        for node in 0..3 {
            self.network.crash(node).await.unwrap();
        }
    }

    async fn deposit(&mut self) {
        let Some(host) = self.owner() else { return };
        let bit = 1 << self.steps.len();
        self.add(bit).await.unwrap();
        self.deposits[host] |= bit;
        self.known_to_cluster |= bit;
        for host in (0..2).filter(|host| self.hosts[*host].is_some()) {
            self.known_to_store[host] |= bit;
        }
    }

    /// Waits for the cluster, and for the writes that the hosts have queued.
    async fn settle(&self) {
        self.network.members().all_up(3).await;
        sleep(WAIT).await;
        for store in &self.stores {
            self.node(SENDER).journal::<u64>("barrier", store).unwrap().append(&0).await.unwrap();
        }
    }

    async fn check(&self) {
        let steps = &self.steps;
        let backends = self.backends;
        let Some(owner) = self.owner() else {
            // Without a conflict, the store with the deposits never needs an operator.
            let has_all = |host: usize| self.deposits[host] != 0 && self.deposits[1 - host] == 0;
            let was_started = |host: usize| {
                self.hosts[host].is_some() || matches!(steps.last(), Some(Start(n)) if *n == host)
            };
            assert!(
                !(0..2).any(|host| has_all(host) && was_started(host)),
                "no host: {backends:?}, {steps:?}"
            );
            return;
        };
        let known = self.known_to_cluster | self.known_to_store[owner];
        // A new network has turned back the clock, so the store may reject the first epoch.
        let balance = match self.add(0).await {
            None => self.add(0).await,
            balance => balance,
        };
        assert_eq!(balance, Some(known), "{backends:?}, {steps:?}");
    }

    /// Stops both hosts, and lets an operator choose a store.
    async fn choose(&mut self, host: usize) {
        self.run(&[Stop(0), Stop(1)]).await;
        assert!(self.stores[host].reclaim_kind("account").await.unwrap());
        self.deposits[1 - host] = 0;
        self.known_to_store[host] = self.deposits[host];
        self.known_to_cluster = self.deposits[host];
    }

    fn owner(&self) -> Option<usize> {
        let has_shards = |host: &Entities| !host.shards().is_empty();
        self.hosts.iter().position(|host| host.as_ref().is_some_and(has_shards))
    }

    fn node(&self, node: usize) -> Node {
        self.network.node(node).unwrap()
    }

    async fn add(&self, number: u64) -> Option<u64> {
        self.node(SENDER).entity("account", "ada").ask(&number, WAIT).await.ok()
    }
}

async fn new_cluster() -> Network {
    Network::builder(3).seeds(0..3).invariants(Vec::new()).start().await.unwrap()
}

fn start(node: &Node, store: &Store) -> Result<Entities, EntitiesError> {
    let add = async |sum: &mut u64, number: u64, cx: &mut Context| {
        *sum += number;
        cx.reply(sum)
    };
    node.entities_with("account", 0_u64, add).shards(16).persist_in(store).only_host().start()
}

/// Guarantee: one-store-history.
#[tokio::test(start_paused = true)]
async fn no_order_of_starts_hides_a_known_deposit() {
    let variable = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let first = variable("TELLWIRE_SEED").unwrap_or(0);
    for seed in first..first + variable("TELLWIRE_SEEDS").unwrap_or(4) {
        let backends = BACKENDS[usize::try_from(seed).unwrap() % BACKENDS.len()];
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut step = |_| match (rng.u8(..12), rng.usize(..2)) {
            (0..5, host) => Start(host),
            (5..8, _) => Deposit,
            (8, 0) => Stop(rng.usize(..2)),
            (8, _) => Crash(rng.usize(..2)),
            (9, _) => Restart,
            _ => RestartAnew,
        };
        Bank::after(backends, &Vec::from_iter((0..14).map(&mut step))).await;
    }
}

async fn check_stores_with_deposits_are_refused_until_one_is_chosen(backends: [Backend; 2]) {
    let conflict = [Start(0), Deposit, RestartAnew, Start(1), Deposit, Start(0)];
    for chosen in 0..2 {
        let mut bank = Bank::after(backends, &conflict).await;
        assert_eq!(bank.add(0).await, None);
        if chosen == 1 {
            bank.run(&[RestartAnew, Start(1), RestartAnew, Start(0)]).await;
        }
        bank.choose(chosen).await;
        bank.run(&[Start(chosen), Deposit, Start(1 - chosen)]).await;
        bank.run(&[Restart, Start(1 - chosen), Start(chosen)]).await;
        assert_eq!(bank.owner(), Some(chosen));
    }
}

#[tokio::test(start_paused = true)]
async fn two_files_with_deposits_are_refused_until_one_is_chosen() {
    check_stores_with_deposits_are_refused_until_one_is_chosen([File, File]).await;
}

#[tokio::test(start_paused = true)]
async fn two_databases_with_deposits_are_refused_until_one_is_chosen() {
    check_stores_with_deposits_are_refused_until_one_is_chosen([Database, Database]).await;
}

#[tokio::test(start_paused = true)]
async fn file_and_database_with_deposits_are_refused_until_one_is_chosen() {
    check_stores_with_deposits_are_refused_until_one_is_chosen([File, Database]).await;
}

#[tokio::test(start_paused = true)]
async fn second_host_without_deposits_gives_way() {
    for backends in BACKENDS {
        for end in [Start(1), Stop(1), Crash(1)] {
            let steps = [Start(0), Deposit, RestartAnew, Start(1), end, Start(0)];
            assert_eq!(Bank::after(backends, &steps).await.owner(), Some(0));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn store_that_was_started_while_the_host_was_down_stays_refused() {
    for backends in BACKENDS {
        let steps = [Start(0), Deposit, Crash(0), Start(1), RestartAnew, Start(1)];
        assert!(Bank::after(backends, &steps).await.hosts[1].is_none());
    }
}

#[tokio::test(start_paused = true)]
async fn members_files_of_other_nodes_refuse_a_new_store_until_it_is_reclaimed() {
    for backends in BACKENDS {
        let mut bank = Bank::after(backends, &[Start(0), Deposit]).await;
        bank.crash_all().await;
        bank.network.delete_members_file(1).unwrap();
        bank.run(&[Restart, Start(1)]).await;
        assert_eq!(bank.add(0).await, None);
        bank.choose(1).await;
        bank.run(&[Start(1), Deposit, Restart, Start(1)]).await;
        assert_eq!(bank.owner(), Some(1));
    }
}

#[tokio::test(start_paused = true)]
async fn file_moves_to_a_database_while_the_cluster_runs() {
    let mut bank = Bank::after([File, Database], &[Start(0), Deposit, Stop(0)]).await;
    let database = SimulatedDatabase::new();
    let destination = database.connect().store();
    // The sender still has the original open.
    let backup = bank.folder.path().join("backup");
    bank.stores[0].back_up(&backup).await.unwrap();
    Store::open(backup).unwrap().copy_to(&destination).await.unwrap();
    bank.stores[1] = database.connect().store();
    bank.deposits.swap(0, 1);
    bank.run(&[Start(1), Deposit, Restart, Start(1)]).await;
    assert_eq!(bank.owner(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn restored_file_is_hosted_at_another_address() {
    let mut bank = Bank::after([File, File], &[Start(0), Deposit]).await;
    let backup = bank.folder.path().join("backup");
    bank.stores[0].back_up(&backup).await.unwrap();
    bank.run(&[Crash(0)]).await;
    bank.stores[1] = Store::open(backup).unwrap();
    bank.deposits.swap(0, 1);
    bank.run(&[Start(1), Deposit, Restart, Start(1)]).await;
    assert_eq!(bank.owner(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn copy_of_a_file_is_refused_beside_the_original() {
    let mut bank = Bank::after([File, File], &[Start(1), Deposit]).await;
    let backup = bank.folder.path().join("backup");
    bank.stores[1].back_up(&backup).await.unwrap();
    bank.stores[0] = Store::open(backup).unwrap();
    bank.run(&[Deposit, Start(0), Deposit, Deposit, Stop(1)]).await;
    assert_eq!(bank.owner(), None);
    bank.run(&[Restart, Start(0), Start(1)]).await;
    assert_eq!(bank.owner(), Some(1));
}
