//! Tests of kinds in a file, which have a single host, and of hosts with different stores.

use std::path::Path;
use std::time::Duration;

use tellwire::diagnostic::Code;
use tellwire::entity::{Entities, EntitiesError};
use tellwire::node::{Context, NodeBuilder};
use tellwire::settings::Preset;
use tellwire::testkit::{Network, SimulatedDatabase};
use tellwire::{Node, Store};
use tokio::time::sleep;

use crate::diagnostics::{assert_mentions, expect_one, explained};

const WAIT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy)]
enum Role {
    Undeclared,
    OnlyHost,
}

fn host(node: &Node, store: &Store, role: Role) -> Result<Entities, EntitiesError> {
    let add = async |sum: &mut u64, number: u64, cx: &mut Context| {
        *sum += number;
        cx.reply(sum)
    };
    let accounts = node.entities_with("account", 0_u64, add).shards(16).persist_in(store);
    match role {
        Role::Undeclared => accounts.start(),
        Role::OnlyHost => accounts.only_host().start(),
    }
}

async fn add(node: &Node, number: u64) -> Option<u64> {
    node.entity("account", "ada").ask(&number, WAIT).await.ok()
}

fn files(folder: &Path) -> [Store; 3] {
    ["0", "1", "2"].map(|name| Store::open(folder.join(name)).unwrap())
}

async fn seeded(size: usize) -> Network {
    Network::builder(size).seeds(0..size).invariants(Vec::new()).start().await.unwrap()
}

fn on_loopback() -> NodeBuilder {
    Node::builder("Bank").preset(Preset::Local).listen("tcp://127.0.0.1:0")
}

#[tokio::test]
async fn node_with_seeds_must_declare_itself_the_only_host() {
    let folder = tempfile::tempdir().unwrap();
    let [store, ..] = files(folder.path());
    let seed = on_loopback().single_node().start().await.unwrap();
    let joined = on_loopback().standalone().start().await.unwrap();
    joined.cluster().join([seed.address()]).await.unwrap();
    let remembering = on_loopback().members_file(folder.path().join("members"));
    let node = on_loopback().seeds([seed.address()]).start().await.unwrap();
    for node in [&joined, &remembering.start().await.unwrap(), &node] {
        let error = host(node, &store, Role::Undeclared).unwrap_err();
        assert_eq!(error, EntitiesError::NotOnlyHost { kind: "account".to_owned() });
    }
    host(&node, &store, Role::OnlyHost).unwrap();
    assert_eq!(add(&seed, 500).await, Some(500));
}

#[tokio::test]
async fn members_file_refuses_a_start_without_the_disk() {
    let folder = tempfile::tempdir().unwrap();
    let [mounted, unmounted, _] = files(folder.path());
    let builder = || on_loopback().single_node().members_file(folder.path().join("members"));
    let refusal = Err(EntitiesError::SecondHost { kind: "account".to_owned() });
    for (store, expected) in [(&mounted, Ok(500)), (&unmounted, refusal), (&mounted, Ok(1000))] {
        let node = builder().start().await.unwrap();
        let balance = match host(&node, store, Role::OnlyHost) {
            Ok(_accounts) => Ok(add(&node, 500).await.unwrap()),
            Err(error) => Err(error),
        };
        assert_eq!(balance, expected);
        node.shutdown(WAIT).await;
    }
}

#[tokio::test]
async fn single_node_serves_its_file_to_clients_and_members() {
    let folder = tempfile::tempdir().unwrap();
    let [store, ..] = files(folder.path());
    let node = on_loopback().single_node().start().await.unwrap();
    host(&node, &store, Role::Undeclared).unwrap();
    let member = on_loopback().seeds([node.address()]).start().await.unwrap();
    let client = Node::builder("Bank").client().seeds([node.address()]).start().await.unwrap();
    member.cluster().when_up().await.unwrap();
    assert_eq!((add(&member, 1).await, add(&client, 1).await), (Some(1), Some(2)));
}

#[tokio::test(start_paused = true)]
async fn undeclared_hosts_with_their_own_files_run_no_entities() {
    let folder = tempfile::tempdir().unwrap();
    let network = seeded(3).await;
    for (node, store) in network.nodes().iter().zip(files(folder.path())) {
        host(node, &store, Role::Undeclared).unwrap();
    }
    sleep(WAIT).await;
    for node in network.nodes() {
        assert_eq!(add(&node, 500).await, None);
        let problems = explained(&node).await;
        assert_mentions(expect_one(&problems, Code::EntityHostMismatch, "account"), "only_host");
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_of_one_process_share_a_file_without_a_declaration() {
    let folder = tempfile::tempdir().unwrap();
    let [store, ..] = files(folder.path());
    let network = seeded(3).await;
    let start = |node: &Node| host(node, &store, Role::Undeclared).unwrap();
    let hosts = Vec::from_iter(network.nodes().iter().map(start));
    super::settle(&hosts, &[5, 5, 6]).await;
    assert_eq!(add(&network.node(2).unwrap(), 500).await, Some(500));
}

/// Lets a host of `winner` add 1, starts a host of `loser` beside it, and stops both.
async fn meet(winner: &Store, loser: &Store) {
    let network = seeded(2).await;
    let nodes = network.nodes();
    super::settle(&[host(&nodes[0], winner, Role::OnlyHost).unwrap()], &[16]).await;
    add(&nodes[1], 1).await.unwrap();
    let second = host(&nodes[1], loser, Role::OnlyHost);
    sleep(WAIT).await;
    // The host of a database is refused only after its start.
    if let Ok(second) = second {
        assert_eq!(second.shards(), []);
        let problems = explained(&nodes[1]).await;
        assert!(problems.iter().any(|problem| problem.code == Code::EntityHostMismatch));
    }
    stop(&network, loser).await;
}

/// Stops all nodes, and waits for the writes that they have queued in a store.
async fn stop(network: &Network, store: &Store) {
    for node in network.nodes() {
        node.shutdown(WAIT).await;
    }
    let node = crate::fixtures::single_node().await;
    node.journal::<u64>("barrier", store).unwrap().append(&0).await.unwrap();
}

/// Adds a number in a new cluster of `size` nodes, of which one hosts the kind.
async fn run(size: usize, store: &Store, number: u64) -> Result<u64, EntitiesError> {
    let network = seeded(size).await;
    let node = network.node(0).unwrap();
    super::settle(&[host(&node, store, Role::OnlyHost)?], &[16]).await;
    let sum = add(&node, number).await.unwrap();
    stop(&network, store).await;
    Ok(sum)
}

#[tokio::test(start_paused = true)]
async fn databases_with_states_are_refused_until_they_are_reclaimed() {
    let stores = [(); 2].map(|()| SimulatedDatabase::new().connect().store());
    let [first, second] = &stores;
    assert_eq!((run(2, first, 500).await, run(2, second, 20).await), (Ok(500), Ok(20)));
    meet(first, second).await;
    for (store, sum) in stores.iter().zip([501, 20]) {
        for size in [2, 1] {
            assert!(matches!(run(size, store, 0).await, Err(EntitiesError::SecondHost { .. })));
        }
        assert!(store.reclaim_kind("account").await.unwrap());
        assert!(!store.reclaim_kind("account").await.unwrap());
        assert_eq!(run(2, store, 0).await, Ok(sum));
    }
    meet(first, second).await;
    assert!(matches!(run(2, second, 0).await, Err(EntitiesError::SecondHost { .. })));
}

#[tokio::test(start_paused = true)]
async fn write_on_any_host_of_a_database_counts_as_its_data() {
    for writer in 0..2 {
        let [rightful, mistaken] = [(); 2].map(|()| SimulatedDatabase::new());
        assert_eq!(run(1, &rightful.connect().store(), 500).await, Ok(500));
        let network = seeded(3).await;
        let nodes = network.nodes();
        let start = |node: usize, database: &SimulatedDatabase| {
            host(&nodes[node], &database.connect().store(), Role::Undeclared).unwrap()
        };
        let hosts = [start(0, &mistaken), start(1, &mistaken)];
        super::settle(&hosts, &[8, 8]).await;
        sleep(WAIT).await;
        let mut accounts = (0..100).map(|key| nodes[2].entity("account", &key.to_string()));
        let account = accounts.find(|account| account.location() == Some(nodes[writer].address()));
        assert_eq!(account.unwrap().ask::<u64, u64>(&1, WAIT).await, Ok(1));
        sleep(WAIT).await;
        let _rightful = start(2, &rightful);
        super::settle(&hosts, &[0, 0]).await;
        assert_eq!(add(&nodes[2], 0).await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn second_host_becomes_the_host_once_it_is_reclaimed() {
    let folder = tempfile::tempdir().unwrap();
    let [store, ..] = files(folder.path());
    meet(&Store::in_memory(), &store).await;
    assert!(matches!(run(2, &store, 0).await, Err(EntitiesError::SecondHost { .. })));
    assert!(store.reclaim_kind("account").await.unwrap());
    run(2, &store, 0).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn host_without_states_is_refused_only_while_another_host_runs() {
    let folder = tempfile::tempdir().unwrap();
    let [store, ..] = files(folder.path());
    run(2, &store, 0).await.unwrap();
    meet(&Store::in_memory(), &store).await;
    run(2, &store, 0).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn refused_database_runs_no_entities_after_a_start_during_an_outage() {
    let [winner, loser] = [(); 2].map(|()| SimulatedDatabase::new().connect());
    meet(&winner.store(), &loser.store()).await;
    let network = seeded(1).await;
    let node = network.node(0).unwrap();
    loser.cut();
    let accounts = host(&node, &loser.store(), Role::Undeclared).unwrap();
    sleep(WAIT).await;
    loser.restore();
    assert_eq!((add(&node, 1).await, accounts.shards()), (None, Vec::new()));
    assert_mentions(
        expect_one(&explained(&node).await, Code::EntityHostMismatch, "account"),
        "tellwire store reclaim",
    );
}

#[tokio::test(start_paused = true)]
async fn host_with_the_database_of_another_running_cluster_does_not_supersede_it() {
    let database = SimulatedDatabase::new();
    let store = database.connect().store();
    // With the same seed, both clusters would have the same ID.
    let production = Network::builder(1).seed(7).seeds(0..1).start().await.unwrap();
    let node = production.node(0).unwrap();
    host(&node, &store, Role::Undeclared).unwrap();
    assert_eq!(add(&node, 500).await, Some(500));
    let staging = SimulatedDatabase::new().connect().store();
    assert_eq!(run(1, &staging, 20).await, Ok(20));
    meet(&staging, &database.connect().store()).await;
    stop(&production, &store).await;
    assert_eq!(run(1, &store, 0).await, Ok(500));
}

#[tokio::test(start_paused = true)]
async fn second_host_is_refused_also_after_a_restart_in_another_order() {
    let folder = tempfile::tempdir().unwrap();
    let stores = files(folder.path());
    let refusal = EntitiesError::SecondHost { kind: "account".to_owned() };
    let network = seeded(3).await;
    let nodes = network.nodes();
    let early = [0, 1].map(|node| host(&nodes[node], &stores[node], Role::OnlyHost).unwrap());
    sleep(WAIT).await;
    assert_eq!(add(&nodes[2], 500).await, Some(500));
    let owner = early.iter().position(|host| !host.shards().is_empty()).unwrap();
    assert_eq!(host(&nodes[2], &stores[2], Role::OnlyHost).unwrap_err(), refusal);
    for store in &stores {
        stop(&network, store).await;
    }

    let network = seeded(3).await;
    let nodes = network.nodes();
    for second in [2, 1 - owner] {
        assert_eq!(host(&nodes[second], &stores[second], Role::OnlyHost).unwrap_err(), refusal);
    }
    host(&nodes[owner], &stores[owner], Role::OnlyHost).unwrap();
    assert_eq!(add(&nodes[2], 0).await, Some(500));
}
