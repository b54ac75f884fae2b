//! Transfers between accounts by post. Under any fault, money is conserved, and the journal has
//! exactly one event for each change of a balance.
//!
//! `TELLWIRE_SEEDS` and `TELLWIRE_SEED` select the seeds of the simulation.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::collections::HashSet;
use std::error::Error;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::Store;
use tellwire::entity::{Entities, PersistentEntity, TypedEntityRef};
use tellwire::node::Context;
use tellwire::testkit::cluster::Seeds;
use tellwire::testkit::{DatabaseConnection, Network, SimulatedDatabase};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::deployments::simulated_cluster;
use crate::fixtures::{Backend, WAIT, eventually, single_node};

const ACCOUNTS: usize = 1_000;
const HOSTS: usize = 3;

/// An amount that passes through several accounts. Each account in between keeps a fee of 1.
#[derive(Clone, Serialize, Deserialize)]
struct Transfer {
    id: u64,
    amount: i64,
    /// The remaining accounts, with the next one last.
    route: Vec<usize>,
}

#[derive(Serialize, Deserialize)]
enum Operation {
    Send(Transfer),
    Receive(Transfer),
    Balance,
}

/// A change of a balance. `remaining` identifies the step of the transfer.
#[derive(Debug, Serialize, Deserialize)]
struct Booking {
    id: u64,
    remaining: usize,
    account: usize,
    change: i64,
}

tellwire::remote_messages! {
    table TRANSFERS, codec = tellwire::codec::Bincode;
    "transfers.v1.Operation" => Operation,
    "transfers.v1.Booking" => Booking,
}

/// The number of accounts that a transfer reaches after its first one.
const STEPS: usize = 3;

struct Account;

impl PersistentEntity for Account {
    const KIND: &'static str = "account";
    type State = i64;
    type Message = Operation;
    type Reply = i64;
    type Error = Box<dyn Error + Send + Sync>;

    async fn handle(
        &mut self,
        balance: &mut i64,
        operation: Operation,
        cx: &mut Context,
    ) -> Result<i64, Self::Error> {
        let (change, mut transfer) = match operation {
            Operation::Balance => return Ok(*balance),
            Operation::Send(transfer) => (-transfer.amount, transfer),
            Operation::Receive(transfer) if transfer.route.is_empty() => {
                (transfer.amount, transfer)
            }
            Operation::Receive(transfer) => {
                (1, Transfer { amount: transfer.amount - 1, ..transfer })
            }
        };
        *balance += change;
        let account = cx.entity().unwrap().key.parse()?;
        cx.emit(&Booking { id: transfer.id, remaining: transfer.route.len(), account, change })?;
        if let Some(next) = transfer.route.pop() {
            cx.post(&cx.entity_of::<Self>(&next.to_string()), &Operation::Receive(transfer))?;
        }
        // Keeps the turn open, so that faults interrupt it.
        sleep(Duration::from_millis(20)).await;
        Ok(*balance)
    }
}

fn host(node: &Node, store: &Store, takeover: Option<Duration>) -> Entities {
    let bookings = node.journal::<Booking>("bookings", store).unwrap();
    let kind = node.entities_of(|_| Account).shards(16).persist_in(store).emits(&bookings);
    takeover.into_iter().fold(kind, |kind, time| kind.takes_over_after(time)).start().unwrap()
}

fn account(node: &Node, index: usize) -> TypedEntityRef<Account> {
    node.entity_of(&index.to_string())
}

/// The clients of the bank. Each task returns the ID of its transfer, if it was acknowledged.
struct Clients {
    random: fastrand::Rng,
    tasks: JoinSet<Option<u64>>,
}

impl Clients {
    fn new(seed: u64) -> Self {
        Self { random: fastrand::Rng::with_seed(seed), tasks: JoinSet::new() }
    }

    fn send(&mut self, node: &Node, count: usize) {
        for _ in 0..count {
            let id = self.random.u64(..);
            // Some accounts are busy, so that their turns are committed in groups.
            let mut pick = || {
                let limit = if self.random.u8(..4) == 0 { 4 } else { ACCOUNTS };
                self.random.usize(..limit)
            };
            let sender = account(node, pick());
            let route = (0..STEPS).map(|_| pick()).collect();
            let send = Operation::Send(Transfer { id, amount: self.random.i64(10..100), route });
            self.tasks.spawn(async move { sender.ask(&send, WAIT / 4).await.ok().map(|_| id) });
        }
    }

    /// Waits for all transfers to complete, and compares the balances with the journal.
    async fn audit(&mut self, node: &Node, store: &Store) -> usize {
        let tasks = std::mem::take(&mut self.tasks);
        let acknowledged: Vec<_> = tasks.join_all().await.into_iter().flatten().collect();
        let mut records = node.journal::<Booking>("bookings", store).unwrap().records(1);
        let mut steps = HashSet::new();
        let mut balances = vec![0; ACCOUNTS];
        eventually(async || {
            while let Some(record) = records.next().await.unwrap() {
                let booking = record.message;
                assert!(steps.insert((booking.id, booking.remaining)), "twice: {booking:?}");
                balances[booking.account] += booking.change;
            }
            steps.iter().all(|(id, _)| steps.contains(&(*id, 0))).then_some(())
        })
        .await;
        assert!(steps.iter().all(|(id, _)| (0..=STEPS).all(|step| steps.contains(&(*id, step)))));
        assert!(acknowledged.iter().all(|id| steps.contains(&(*id, STEPS))));
        assert_eq!(balances.iter().sum::<i64>(), 0);
        let mut reads = JoinSet::new();
        for (index, expected) in balances.into_iter().enumerate() {
            let account = account(node, index).repeat_lost_asks();
            reads.spawn(async move {
                let balance = account.ask(&Operation::Balance, WAIT).await.unwrap();
                assert_eq!(balance, expected, "account {index}");
            });
        }
        reads.join_all().await;
        assert!(records.next().await.unwrap().is_none(), "a step was applied again");
        acknowledged.len()
    }
}

struct Simulation {
    network: Network,
    database: SimulatedDatabase,
    connections: Vec<DatabaseConnection>,
    takeover: Option<Duration>,
    clients: Clients,
}

impl Simulation {
    async fn run(seed: u64) {
        let mut clients = Clients::new(seed);
        let latency = Duration::from_millis(clients.random.u64(1..10));
        let database = SimulatedDatabase::new().latency(latency);
        let mut simulation = Self {
            network: simulated_cluster(HOSTS, seed).await,
            connections: (0..HOSTS).map(|_| database.connect()).collect(),
            database,
            takeover: (seed % 2 != 1).then_some(Duration::from_secs(2)),
            clients,
        };
        for index in 0..HOSTS {
            simulation.boot(index);
        }
        let mut faults = [Fault::Crash, Fault::Partition, Fault::Outage, Fault::Shutdown];
        simulation.clients.random.shuffle(&mut faults);
        for fault in faults {
            simulation.round(fault).await;
        }
        let node = simulation.network.node(0).unwrap();
        let store = simulation.database.connect().store();
        assert!(simulation.clients.audit(&node, &store).await > 0);
    }

    fn boot(&mut self, index: usize) {
        self.connections[index] = self.database.connect();
        host(&self.network.node(index).unwrap(), &self.connections[index].store(), self.takeover);
    }

    async fn round(&mut self, fault: Fault) {
        let node = self.network.node(0).unwrap();
        for index in 0..16 {
            let account = account(&node, index).repeat_lost_asks();
            account.ask(&Operation::Balance, WAIT).await.unwrap();
        }
        for node in &self.network.nodes() {
            self.clients.send(node, 20);
        }
        sleep(Duration::from_millis(self.clients.random.u64(..200))).await;
        let victim = self.clients.random.usize(..HOSTS);
        let duration = Duration::from_millis(self.clients.random.u64(4_000..35_000));
        eprintln!("  {fault:?} of node {victim} for {duration:?}");
        match fault {
            Fault::Crash => {
                self.connections[victim].cut();
                self.network.crash(victim).await.unwrap();
            }
            Fault::Partition => self.network.isolate(victim).unwrap(),
            Fault::Outage => self.connections[victim].cut(),
            Fault::Shutdown => {
                self.network.node(victim).unwrap().shutdown(Duration::from_secs(1)).await;
                self.network.crash(victim).await.unwrap();
            }
        }
        // An isolated node keeps sending, so both the old and the new owner have work.
        for _ in 0..5 {
            for node in &self.network.nodes() {
                self.clients.send(node, 2);
            }
            sleep(duration / 5).await;
        }
        self.network.recover();
        if self.network.is_live(victim) {
            self.connections[victim].restore();
        } else {
            self.network.restart(victim).await.unwrap();
            self.boot(victim);
        }
        self.network.members().within(2 * WAIT).all_up(HOSTS).await;
    }
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Crash,
    /// The node is cut off from its peers, but still reaches the database.
    Partition,
    /// The node is cut off from the database.
    Outage,
    Shutdown,
}

/// Guarantee: post-once.
#[test]
fn money_is_conserved_under_crashes_partitions_and_takeovers() {
    Seeds::from_environment(1).run("money_is_conserved", |seed| {
        eprintln!("seed {seed}");
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().start_paused(true).build().unwrap().block_on(Simulation::run(seed));
        Ok(())
    });
}

#[tokio::test]
async fn money_is_conserved_in_real_stores_when_host_is_killed() {
    for backend in Backend::all() {
        let mut clients = Clients::new(0);
        for is_killed in [true, false] {
            let store = backend.open().await;
            let node = single_node().await;
            host(&node, &store, None);
            account(&node, 0).ask(&Operation::Balance, WAIT).await.unwrap();
            let bookings = node.journal::<Booking>("bookings", &store).unwrap();
            let before = bookings.newest().await.unwrap();
            clients.send(&node, 50);
            if is_killed {
                eventually(async || {
                    bookings.newest().await.ok().filter(|last| *last > before + 60)
                })
                .await;
                node.shutdown(Duration::ZERO).await;
            } else {
                assert!(clients.audit(&node, &store).await > 0);
            }
        }
        let rows = backend.sql("SELECT count(*) FROM tellwire.pending");
        assert!(rows.is_none_or(|rows| rows == "0"));
    }
}
