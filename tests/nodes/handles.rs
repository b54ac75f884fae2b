//! Tests of the standard traits of a node's handles: references as map keys, subscriptions as
//! `Stream`s, and errors returned from `main`.
#![expect(clippy::mutable_key_type, reason = "a reference is hashed by its path")]

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::Pin;

use futures_core::Stream;
use tellwire::event::Reason;
use tellwire::node::cluster::ClusterUpdate;
use tellwire::node::{Observed, StartError};
use tellwire::transport::InProcessNetwork;
use tellwire::{Node, RemoteMessage};

#[derive(serde::Serialize, serde::Deserialize)]
struct Ping;

impl RemoteMessage for Ping {
    const MANIFEST: &'static str = "handles.v1.Ping";
    type Codec = tellwire::codec::Bincode;
}

async fn node() -> Node {
    let builder = Node::builder("Handles").transport(InProcessNetwork::new());
    builder.listen("mem://here:1").start().await.unwrap()
}

/// Returns the next item using only the `Stream` trait, as combinators do.
async fn next<S: Stream + Unpin>(stream: &mut S) -> Option<S::Item> {
    poll_fn(|cx| Pin::new(&mut *stream).poll_next(cx)).await
}

#[tokio::test]
async fn refs_to_same_actor_are_equal_map_keys() {
    let node = node().await;
    let ada = node.resolve("/user/ada").unwrap();
    assert_eq!(ada.to_string(), "mem://Handles@here:1/user/ada");
    let mut seen = HashMap::from([(ada, 1)]);
    *seen.entry(node.resolve("/user/ada").unwrap()).or_default() += 1;
    seen.insert(node.resolve("/user/bob").unwrap(), 7);
    assert_eq!(seen.len(), 2);
    assert_eq!(seen[&node.resolve("/user/ada").unwrap()], 2);
}

#[tokio::test]
async fn subscriptions_implement_stream() {
    let node = node().await;
    let mut updates = node.cluster().subscribe();
    let first = next(&mut updates).await;
    assert!(matches!(first, Some(ClusterUpdate::Snapshot { missed: 0, .. })), "{first:?}");
    let mut letters = node.dead_letters();
    node.resolve("/user/nobody").unwrap().tell(&Ping).unwrap();
    let Some(Observed::Item(letter)) = next(&mut letters).await else { panic!("no dead letter") };
    assert_eq!(letter.reason, Reason::UnknownPath);
    // `next` is cancel safe: dropping the pending future loses no item.
    assert!(tokio::time::timeout(std::time::Duration::ZERO, letters.next()).await.is_err());
    node.resolve("/user/nobody").unwrap().tell(&Ping).unwrap();
    assert!(matches!(letters.next().await, Some(Observed::Item(_))));
    let mut events = node.events();
    drop(node);
    assert_eq!(next(&mut letters).await, None);
    assert_eq!(next(&mut events).await, None);
}

#[tokio::test]
async fn streams_end_on_shutdown_while_node_handle_exists() {
    let node = node().await;
    let mut letters = node.dead_letters();
    let mut events = node.events();
    node.resolve("/user/nobody").unwrap().tell(&Ping).unwrap();
    node.shutdown(std::time::Duration::from_secs(5)).await;
    let Some(Observed::Item(letter)) = letters.next().await else { panic!("no dead letter") };
    assert_eq!(
        letter.to_string(),
        "1 bincode:handles.v1.Ping for mem://Handles@here:1/user/nobody: unknown path"
    );
    let ended = async {
        assert_eq!(letters.next().await, None);
        while events.next().await.is_some() {}
        assert_eq!(node.dead_letters().next().await, None);
    };
    tokio::time::timeout(std::time::Duration::from_secs(10), ended).await.unwrap();
}

#[tokio::test]
async fn node_with_unlimited_handshakes_accepts_peers() {
    let net = InProcessNetwork::new();
    let mut settings = tellwire::Settings::default();
    settings.inbound.max_handshakes = usize::MAX;
    let ada = Node::builder("Handles").transport(net.clone()).settings(settings);
    let ada = ada.listen("mem://ada:1").start().await.unwrap();
    let bob = Node::builder("Handles").transport(net).listen("mem://bob:1").start().await.unwrap();
    let mut letters = ada.dead_letters();
    bob.resolve(ada.path("/user/nobody").unwrap()).unwrap().tell(&Ping).unwrap();
    let received = tokio::time::timeout(std::time::Duration::from_secs(10), letters.next()).await;
    assert!(matches!(received, Ok(Some(Observed::Item(_)))), "{received:?}");
}

#[tokio::test]
async fn start_error_debug_output_includes_remedy() {
    let start = Node::builder("Handles").listen("tcp://0.0.0.0:0").start();
    let Err(error) = start.await else { panic!("plain TCP was allowed on a non-loopback address") };
    assert!(matches!(error, StartError::Plaintext { .. }));
    assert!(format!("{error:?}").contains("call `allow_plaintext`"), "{error:?}");
}
