//! Tests of kinds in a file, which have a single host.

use std::path::Path;
use std::time::Duration;

use tellwire::diagnostic::Code;
use tellwire::entity::{Entities, EntitiesError};
use tellwire::node::{Context, NodeBuilder};
use tellwire::settings::Preset;
use tellwire::testkit::Network;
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

/// Starts `store` as a second host beside another host, and then stops both.
async fn meet_another_host(store: &Store) {
    let network = seeded(2).await;
    let nodes = network.nodes();
    super::settle(&[host(&nodes[0], &Store::in_memory(), Role::OnlyHost).unwrap()], &[16]).await;
    assert_eq!(add(&nodes[1], 1).await, Some(1));
    host(&nodes[1], store, Role::OnlyHost).unwrap_err();
    stop(&network, store).await;
}

/// Stops all nodes, and waits for the writes that they have queued in a store.
async fn stop(network: &Network, store: &Store) {
    for node in network.nodes() {
        node.shutdown(WAIT).await;
    }
    let node = crate::fixtures::single_node().await;
    node.journal::<u64>("barrier", store).unwrap().append(&0).await.unwrap();
}

/// Runs the kind in a cluster of `size` nodes, without storing a state.
async fn run_without_states(size: usize, store: &Store) -> Result<(), EntitiesError> {
    let network = seeded(size).await;
    super::settle(&[host(&network.node(0).unwrap(), store, Role::OnlyHost)?], &[16]).await;
    sleep(WAIT).await;
    stop(&network, store).await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn second_host_becomes_the_host_by_running_alone_once() {
    let folder = tempfile::tempdir().unwrap();
    let [store, ..] = files(folder.path());
    meet_another_host(&store).await;
    assert!(matches!(run_without_states(2, &store).await, Err(EntitiesError::SecondHost { .. })));
    run_without_states(1, &store).await.unwrap();
    run_without_states(2, &store).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn host_without_states_is_refused_only_while_another_host_runs() {
    let folder = tempfile::tempdir().unwrap();
    let [store, ..] = files(folder.path());
    run_without_states(2, &store).await.unwrap();
    meet_another_host(&store).await;
    run_without_states(2, &store).await.unwrap();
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
