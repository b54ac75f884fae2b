//! The first commit in a store waits until no member can take the store for an unused one.

use std::time::Duration;

use tellwire::diagnostic::Code;
use tellwire::entity::{Entities, EntitiesError};
use tellwire::node::Context;
use tellwire::testkit::{Network, SimulatedDatabase};
use tellwire::{Node, Store};
use tokio::time::sleep;

use crate::diagnostics::{assert_mentions, expect_one, explained, has};

const WAIT: Duration = Duration::from_secs(8);
/// Enough for a commit, but not for any failure detection.
const MOMENT: Duration = Duration::from_millis(100);

const FAULTS: [Fault; 3] = [Fault::PowerFailure, Fault::None, Fault::Isolation];

/// What happens around the first commit, apart from the crash of the host.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    None,
    /// The host is cut off just before the commit.
    Isolation,
    /// All nodes have slow disks, and crash together with the host.
    PowerFailure,
}

/// Guarantee: one-store-history.
#[tokio::test(start_paused = true)]
async fn crash_after_the_first_commit_in_a_file_hides_no_deposit() {
    let folder = tempfile::tempdir().unwrap();
    let mut names = 0_u32..;
    check_crashes(|| Store::open(folder.path().join(names.next().unwrap().to_string())).unwrap())
        .await;
}

#[tokio::test(start_paused = true)]
async fn crash_after_the_first_commit_in_a_database_hides_no_deposit() {
    check_crashes(|| SimulatedDatabase::new().connect().store()).await;
}

#[tokio::test(start_paused = true)]
async fn first_commit_names_the_member_that_it_waits_for() {
    let network = cluster(3, 0).await;
    let node = network.node(0).unwrap();
    super::settle(&[host(&node, &SimulatedDatabase::new().connect().store()).unwrap()], &[16])
        .await;
    network.delay_members_file(2, WAIT).unwrap();
    assert_eq!(add(&node, "ada", 500, WAIT / 2).await, None);
    let problems = explained(&node).await;
    let problem = expect_one(&problems, Code::EntityCommitDelayed, "account");
    assert_mentions(problem, network.address(2).unwrap().as_str());
    assert_eq!(add(&node, "ada", 0, WAIT).await, Some(500));
    assert!(!has(&explained(&node).await, Code::EntityCommitDelayed));
}

#[tokio::test(start_paused = true)]
async fn first_commit_of_a_single_node_waits_only_for_its_members_file() {
    let network = cluster(1, 0).await;
    let node = network.node(0).unwrap();
    super::settle(&[host(&node, &SimulatedDatabase::new().connect().store()).unwrap()], &[16])
        .await;
    network.delay_members_file(0, WAIT).unwrap();
    assert_eq!(add(&node, "ada", 500, WAIT / 2).await, None);
    assert_eq!(add(&node, "ada", 0, WAIT / 2 + MOMENT).await, Some(500));
}

#[tokio::test(start_paused = true)]
async fn only_the_first_host_of_a_database_waits_for_the_members() {
    let network = cluster(3, 0).await;
    let nodes = network.nodes();
    let database = SimulatedDatabase::new();
    let hosts = [0, 1].map(|node| host(&nodes[node], &database.connect().store()).unwrap());
    super::settle(&hosts, &[8, 8]).await;
    sleep(WAIT).await;
    let key_on = |node: &Node| {
        let is_local =
            |key: &String| node.entity("account", key).location() == Some(node.address());
        (0..100).map(|key| key.to_string()).find(is_local).unwrap()
    };
    assert_eq!(add(&nodes[0], &key_on(&nodes[0]), 1, WAIT).await, Some(1));
    sleep(MOMENT).await;
    network.crash(2).await.unwrap();
    assert_eq!(add(&nodes[1], &key_on(&nodes[1]), 1, MOMENT).await, Some(1));
}

async fn check_crashes(mut new_store: impl FnMut() -> Store) {
    let variable = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let first = variable("TELLWIRE_SEED").unwrap_or(0);
    let mut losses = Vec::new();
    for seed in first..first + variable("TELLWIRE_SEEDS").unwrap_or(4) {
        let fault = FAULTS[usize::try_from(seed).unwrap() % FAULTS.len()];
        let drawn = fastrand::Rng::with_seed(seed).u64(..300);
        let delay = Duration::from_millis(if seed % 6 < 3 { 0 } else { drawn });
        if hides_deposit(seed, [new_store(), new_store()], fault, delay).await {
            losses.push((seed, fault, delay));
        }
    }
    assert_eq!(losses, []);
}

/// Crashes a host `delay` after its first deposit, and returns whether a host of the other store
/// then serves the account. Otherwise, checks that the first store returns without an operator.
async fn hides_deposit(seed: u64, stores: [Store; 2], fault: Fault, delay: Duration) -> bool {
    let [used, empty] = &stores;
    run_without_commits(empty).await;
    let network = cluster(3, seed).await;
    let node = |index| network.node(index).unwrap();
    super::settle(&[host(&node(0), used).unwrap()], &[16]).await;
    sleep(WAIT / 4).await;
    let affected = if fault == Fault::PowerFailure { 0..3 } else { 0..1 };
    match fault {
        Fault::None => {}
        Fault::Isolation => network.isolate(0).unwrap(),
        Fault::PowerFailure => {
            for index in affected.clone() {
                network.delay_members_file(index, 5 * MOMENT).unwrap();
            }
        }
    }
    if add(&node(0), "ada", 500, WAIT).await.is_none() {
        assert_eq!(fault, Fault::Isolation);
        return false;
    }
    if !delay.is_zero() {
        sleep(delay).await;
    }
    for index in affected.clone() {
        network.crash(index).await.unwrap();
    }
    network.recover();
    for index in affected.skip(1) {
        network.restart(index).await.unwrap();
    }
    network.members().all_up(2).await;
    let _refused = host(&node(1), empty);
    if add(&node(2), "ada", 0, 2 * WAIT).await.is_some() {
        return true;
    }
    network.restart(0).await.unwrap();
    super::settle(&[host(&node(0), used).unwrap()], &[16]).await;
    assert_eq!(add(&node(2), "ada", 0, WAIT).await, Some(500), "{seed}, {fault:?}");
    false
}

/// Lets the kind run in a store. A store in which it has never run replaces no other store.
async fn run_without_commits(store: &Store) {
    let network = cluster(1, 0).await;
    let node = network.node(0).unwrap();
    super::settle(&[host(&node, store).unwrap()], &[16]).await;
    sleep(WAIT / 8).await;
    node.journal::<u64>("barrier", store).unwrap().append(&0).await.unwrap();
    node.shutdown(WAIT).await;
}

async fn cluster(size: usize, seed: u64) -> Network {
    let network =
        Network::builder(size).seed(seed).seeds(0..size).trace_lines(0).invariants(Vec::new());
    let network = network.latency(Duration::from_millis(1)).start().await.unwrap();
    network.members().all_up(size).await;
    network
}

fn host(node: &Node, store: &Store) -> Result<Entities, EntitiesError> {
    let add = async |sum: &mut u64, number: u64, cx: &mut Context| {
        *sum += number;
        cx.reply(sum)
    };
    node.entities_with("account", 0_u64, add).shards(16).persist_in(store).only_host().start()
}

async fn add(node: &Node, key: &str, number: u64, wait: Duration) -> Option<u64> {
    node.entity("account", key).ask(&number, wait).await.ok()
}
