//! Tests of members files that are invalid, or whose writes fail or hang.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tellwire::Node;
use tellwire::diagnostic::Code;
use tellwire::membership::failover::FailoverStatus;
use tellwire::node::{Context, NodeBuilder, StartError};
use tellwire::settings::Preset;
use tellwire::singleton::Singleton;
use tellwire::testkit::Network;
use tellwire::testkit::network::NetworkBuilder;
use tokio::time::{sleep, timeout};

use crate::diagnostics::{assert_mentions, expect_one, explained, has};

#[tokio::test]
async fn invalid_file_fails_start_and_is_preserved() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("members");
    let header = "# tellwire members 1 of 7";
    for text in ["milk".to_owned(), format!("{header}\nmilk"), format!("{header}\ntcp://Inn@a:1")] {
        fs::write(&file, &text).unwrap();
        assert_refused(&file).await;
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
    }
    assert_refused(folder.path()).await;
}

#[tokio::test]
async fn file_without_directory_fails_start() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("state");
    let file = directory.join("members");
    assert_refused(&file).await;
    fs::write(&directory, "no directory").unwrap();
    assert_refused(&file).await;
    assert_refused(Path::new("")).await;

    fs::remove_file(&directory).unwrap();
    fs::create_dir(&directory).unwrap();
    let _node = on_loopback().members_file(&file).start().await.unwrap();
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0, "the check leaves no file");
}

#[tokio::test]
async fn client_ignores_members_file() {
    let folder = tempfile::tempdir().unwrap();
    Node::builder("Shop").client().members_file(folder.path()).start().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn slow_write_is_reported_until_it_ends() {
    let network = lan(3).start().await.unwrap();
    network.members().all_up(3).await;
    let node = network.node(0).unwrap();
    network.delay_members_file(0, 60 * SECOND).unwrap();
    network.crash(2).await.unwrap();
    wait_for_report(&node).await;
    network.delay_members_file(0, Duration::ZERO).unwrap();
    sleep(50 * SECOND).await;
    assert!(is_reported(&node).await);
    sleep(10 * SECOND).await;
    assert!(!is_reported(&node).await);
}

#[cfg(unix)]
#[test]
fn hanging_write_is_reported_and_blocks_neither_shutdown_nor_exit() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("members");
    let run = async move {
        let node = on_loopback().single_node().members_file(&file).start().await.unwrap();
        while !file.exists() {
            sleep(SECOND / 100).await;
        }
        // The file can no longer be replaced, and opening a FIFO blocks until it has a peer.
        let temp = file.with_extension("new");
        while fs::create_dir(&temp).is_err() {
            sleep(SECOND / 100).await;
        }
        let fifo = file.with_extension("fifo");
        assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        fs::rename(&fifo, &file).unwrap();
        let _other = on_loopback().seeds([node.address()]).start().await.unwrap();
        wait_for_report(&node).await;
        node.shutdown(SECOND).await;
    };
    let (exit_tx, exit_rx) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(run);
        drop(runtime);
        exit_tx.send(()).unwrap();
    });
    exit_rx.recv_timeout(60 * SECOND).unwrap();
}

#[tokio::test(start_paused = true)]
async fn first_roster_waits_for_every_file_and_all_members_name_the_awaited_one() {
    // With three nodes, gossip does not converge, so no roster opens. With five, the roster does
    // not become active, and node 3 knows the reason only from the relays.
    for (size, slow) in [(3, 1), (5, 0)] {
        let network = lan(size).start().await.unwrap();
        network.members().all_up(size).await;
        network.delay_members_file(slow, 45 * SECOND).unwrap();
        network.crash(size - 1).await.unwrap();
        sleep(30 * SECOND).await;
        network.delay_members_file(slow, Duration::ZERO).unwrap();

        let (_singletons, runs) = start_singletons(&network);
        #[cfg(feature = "entities")]
        let _kinds = Vec::from_iter(network.nodes().iter().map(|node| {
            node.entities::<u64, _>("idle", |_| async |_: u64, _: &mut Context| {}).start().unwrap()
        }));
        sleep(10 * SECOND).await;
        assert_eq!(runs.load(Ordering::Relaxed), 0);
        assert_all_name(&network, slow).await;
        #[cfg(feature = "entities")]
        for node in network.nodes() {
            let all = explained(&node).await;
            let problem = expect_one(&all, Code::EntityShardsWaiting, "idle");
            assert_mentions(problem, network.address(slow).unwrap().as_str());
        }
        wait_for_run(&runs).await;
        assert!(!is_reported(&network.node(slow).unwrap()).await);
    }
}

#[tokio::test(start_paused = true)]
async fn first_singleton_starts_once_failed_writes_recover() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("state");
    let moved = folder.path().join("away");
    let file = directory.join("members");
    fs::create_dir(&directory).unwrap();
    let network = lan(4).each(move |index, node| match index {
        1 => node.preset(Preset::Lan).members_file(&file),
        _ => node.preset(Preset::Lan),
    });
    let network = network.start().await.unwrap();
    network.members().all_up(4).await;
    let node = network.node(1).unwrap();
    sleep(5 * SECOND).await;
    fs::rename(&directory, &moved).unwrap();
    network.crash(3).await.unwrap();
    wait_for_report(&node).await;

    let (_singletons, runs) = start_singletons(&network);
    sleep(30 * SECOND).await;
    assert_eq!(runs.load(Ordering::Relaxed), 0);
    assert_all_name(&network, 1).await;
    fs::rename(&moved, &directory).unwrap();
    wait_for_run(&runs).await;
    assert!(!is_reported(&node).await);
}

fn on_loopback() -> NodeBuilder {
    Node::builder("Shop").listen("tcp://127.0.0.1:0")
}

fn lan(size: usize) -> NetworkBuilder {
    Network::builder(size).trace_lines(0).seeds([0]).each(|_, node| node.preset(Preset::Lan))
}

/// Puts every node on standby for a singleton, and returns the counter of its runs.
fn start_singletons(network: &Network) -> (Vec<Singleton>, Arc<AtomicU32>) {
    let runs = Arc::new(AtomicU32::new(0));
    let start = |node: &Node| {
        let runs = Arc::clone(&runs);
        let singleton = node.singleton::<u64, _>("one", move |_| {
            runs.fetch_add(1, Ordering::Relaxed);
            async |_: u64, _: &mut Context| {}
        });
        singleton.start().unwrap()
    };
    (network.nodes().iter().map(start).collect(), runs)
}

async fn assert_refused(file: &Path) {
    let error = on_loopback().members_file(file).start().await.unwrap_err();
    assert!(matches!(&error, StartError::MembersFile { path, .. } if path == file), "{error}");
}

/// Asserts that every node blames the file of the member `awaited`, and no other member.
async fn assert_all_name(network: &Network, awaited: usize) {
    let awaited = network.address(awaited).unwrap();
    for node in network.nodes() {
        let explanation = node.cluster().explain().await.unwrap();
        let all = explanation.diagnostics();
        let problem = expect_one(&all, Code::SingletonWaiting, "one");
        assert_mentions(problem, awaited.as_str());
        assert_mentions(problem, Code::NodeMembersFileFailed.as_str());
        let status = explanation.failover;
        let names_only_awaited = matches!(
            &status,
            FailoverStatus::Waiting { members, .. } if *members == std::slice::from_ref(&awaited)
        );
        assert!(names_only_awaited, "{}: {status}", node.address());
    }
}

async fn is_reported(node: &Node) -> bool {
    has(&explained(node).await, Code::NodeMembersFileFailed)
}

async fn wait_for_report(node: &Node) {
    let reported = async {
        while !is_reported(node).await {
            sleep(SECOND / 10).await;
        }
    };
    timeout(30 * SECOND, reported).await.unwrap();
}

async fn wait_for_run(runs: &AtomicU32) {
    let started = async {
        while runs.load(Ordering::Relaxed) == 0 {
            sleep(SECOND / 10).await;
        }
    };
    timeout(60 * SECOND, started).await.unwrap();
}

const SECOND: Duration = Duration::from_secs(1);
