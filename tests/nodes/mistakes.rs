//! Tests of the log lines that name the cause of a common mistake.

use std::time::Duration;

use tellwire::event::Reason;
use tellwire::node::{AskError, Context, NodeBuilder};
use tellwire::transport::InProcessNetwork;
use tellwire::{Node, RemoteMessage};

use crate::common::log::Log;
use crate::common::{Double, LONG, Net, Text, next_dead_letter, until};

/// Returns the lines that contain all `parts`.
fn lines_with(log: &Log, parts: &[&str]) -> Vec<String> {
    let text = log.text();
    let lines = text.lines().filter(|line| parts.iter().all(|part| line.contains(part)));
    lines.map(str::to_owned).collect()
}

async fn pair_with_doubler() -> (Node, Node) {
    let (server, client) = Net::Tcp.pair().await;
    let double = async |Double(number): Double, cx: &mut Context| cx.reply(&(2 * number));
    server.spawn("/user/double", double).unwrap();
    (server, client)
}

#[tokio::test]
async fn caller_logs_path_and_node_of_misspelled_path_once() {
    let log = Log::start();
    let (server, client) = pair_with_doubler().await;
    let misspelled = client.resolve(server.path("/user/duble").unwrap()).unwrap();
    for _ in 0..20 {
        let error = misspelled.ask::<_, u64>(&Double(1), LONG).await.unwrap_err();
        assert_eq!(error, AskError::Failed(Reason::UnknownPath));
    }
    let lines = lines_with(&log, &["ask refused", &misspelled.path().to_string(), "remedy="]);
    assert_eq!(lines.len(), 1, "{}", log.text());
}

#[tokio::test]
async fn caller_logs_type_path_and_remedy_of_type_that_is_not_accepted() {
    let log = Log::start();
    let (server, client) = pair_with_doubler().await;
    let double = client.resolve(server.path("/user/double").unwrap()).unwrap();
    let error = double.ask::<_, u64>(&Text("two".into()), LONG).await.unwrap_err();
    assert_eq!(error, AskError::Failed(Reason::NotAccepted));
    assert!(error.to_string().contains("`accept`"), "{error}");
    let parts = ["ask refused", Text::MANIFEST, &double.path().to_string(), "`accept`"];
    assert_eq!(lines_with(&log, &parts).len(), 1, "{}", log.text());
}

#[tokio::test]
async fn caller_logs_type_of_payload_with_missing_field() {
    let log = Log::start();
    let (server, client) = pair_with_doubler().await;
    let double = client.resolve(server.path("/user/double").unwrap()).unwrap();
    let wire_name = format!("bincode:{}", Double::MANIFEST);
    let error = double.ask_encoded(&wire_name, &[], LONG).await.unwrap_err();
    assert_eq!(error, AskError::Failed(Reason::Undecodable));
    let lines = lines_with(&log, &["ask refused", Double::MANIFEST, "remedy="]);
    assert_eq!(lines.len(), 1, "{}", log.text());
}

#[tokio::test]
async fn dead_letter_of_mistaken_tell_is_logged_with_remedy() {
    let log = Log::start();
    let (server, client) = pair_with_doubler().await;
    let mut letters = client.dead_letters();
    let double = client.resolve(server.path("/user/double").unwrap()).unwrap();
    double.tell(&Text("two".into())).unwrap();
    assert_eq!(next_dead_letter(&mut letters).await.reason, Reason::NotAccepted);
    let lines = lines_with(&log, &["dead letter", Text::MANIFEST, "`accept`"]);
    assert_eq!(lines.len(), 2, "each node logs one line: {}", log.text());
}

#[tokio::test]
async fn tell_that_is_unsent_at_shutdown_names_dial_error() {
    let node = Net::Tcp.node().await;
    let absent = Net::Tcp.unused_address();
    let actor = node.resolve(absent.path("/user/double")).unwrap();
    let Err(AskError::Unreached { why }) = actor.ask_if_up::<_, u64>(&Double(1), LONG).await else {
        panic!("nothing listens at the address");
    };
    let mut letters = node.dead_letters();
    actor.tell(&Double(1)).unwrap();
    node.shutdown(Duration::from_millis(100)).await;
    let letter = next_dead_letter(&mut letters).await;
    assert_eq!((letter.reason, letter.detail), (Reason::NodeStopped, Some(why)));
}

fn in_process(network: &InProcessNetwork, host: &str) -> NodeBuilder {
    Node::builder("Test").transport(network.clone()).listen(format!("mem://{host}:1"))
}

const NO_SEED: &str = "no seed can be reached";

#[tokio::test(start_paused = true)]
async fn unreachable_seed_is_logged_once_within_three_seconds() {
    let log = Log::start();
    let network = InProcessNetwork::new();
    let _node = in_process(&network, "bob").seeds(["mem://ada:2"]).start().await.unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(lines_with(&log, &[NO_SEED, "ada:2"]).len(), 1, "{}", log.text());
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(lines_with(&log, &[NO_SEED]).len(), 1, "{}", log.text());
}

#[tokio::test(start_paused = true)]
async fn unreachable_seeds_are_not_logged_by_nodes_that_can_form_or_join() {
    let log = Log::start();
    let network = InProcessNetwork::new();
    let seeds = ["mem://ada:1", "mem://absent:1"];
    let ada = in_process(&network, "ada").seeds(seeds).start().await.unwrap();
    let bob = in_process(&network, "bob").seeds(seeds).start().await.unwrap();
    until("a cluster of two", || [&ada, &bob].map(|n| n.cluster().members().len()) == [2, 2]).await;
    assert_eq!(lines_with(&log, &[NO_SEED]), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn single_node_together_with_seeds_warns_which_one_applies() {
    type Configure = fn(NodeBuilder) -> NodeBuilder;
    const SEEDS: [&str; 1] = ["mem://ada:1"];
    let cases: [(Configure, Option<&str>); 6] = [
        (|node| node.seeds(SEEDS).single_node(), Some("seeds are ignored")),
        (|node| node.seeds(SEEDS).standalone(), Some("seeds are ignored")),
        (|node| node.single_node().seeds(SEEDS), Some("`single_node()` is ignored")),
        (|node| node.single_node().seeds([""; 0]), None),
        (|node| node.seeds([" "]).single_node(), None),
        (NodeBuilder::single_node, None),
    ];
    for (number, (configure, expected)) in cases.into_iter().enumerate() {
        let log = Log::start();
        let _node = configure(in_process(&InProcessNetwork::new(), "bob")).start().await.unwrap();
        let lines = lines_with(&log, &[expected.unwrap_or("ignored")]);
        assert_eq!(lines.len(), usize::from(expected.is_some()), "case {number}: {}", log.text());
    }
}
