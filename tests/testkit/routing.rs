//! Tests of sending through groups and entity references, which choose the recipient themselves.

use std::time::Duration;

use tellwire::Settings;
use tellwire::node::{Context, NodeBuilder};
use tellwire::testkit::Network;
use tokio::task::JoinSet;

async fn echo(number: u64, cx: &mut Context) {
    if cx.is_ask() {
        assert_eq!(cx.reply(&number), Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn group_ask_accepts_unlimited_timeout() {
    let network = Network::builder(1).seeds(0..1).start().await.unwrap();
    let node = network.node(0).unwrap();
    node.spawn("/user/echo", echo).unwrap();
    node.group("echoes").join("/user/echo").unwrap();
    assert_eq!(node.group("echoes").ask_any::<u64, u64>(&4, Duration::MAX).await, Ok(4));
}

#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn entity_ask_accepts_unlimited_timeout() {
    let network = Network::builder(1).seeds(0..1).start().await.unwrap();
    let node = network.node(0).unwrap();
    let handler = async |(): &mut (), number: u64, cx: &mut Context| echo(number, cx).await;
    let _host = node.entities_with("echo", (), handler).start().unwrap();
    assert_eq!(node.entity("echo", "a").ask::<u64, u64>(&4, Duration::MAX).await, Ok(4));
}

#[tokio::test(start_paused = true)]
async fn group_send_waits_for_capacity_after_waiting_for_members() {
    let small_outbox = |_, node: NodeBuilder| {
        let mut settings = Settings::local();
        settings.outbox.max_frames = 4;
        node.settings(settings)
    };
    let network = Network::builder(2).seeds(0..1).each(small_outbox).start().await.unwrap();
    network.members().all_up(2).await;
    let host = network.node(0).unwrap();
    host.spawn("/user/echo", echo).unwrap();
    host.group("echoes").join("/user/echo").unwrap();
    network.node(1).unwrap().shutdown(Duration::from_secs(10)).await;

    // The restarted node knows no members yet, so all sends wait and then resume together.
    let group = network.restart(1).await.unwrap().group("echoes");
    assert!(group.members().is_empty());
    let mut sends = JoinSet::new();
    for number in 0..100_u64 {
        let group = group.clone();
        sends.spawn(async move { group.send_any(&number).await });
    }
    for result in sends.join_all().await {
        assert_eq!(result, Ok(()));
    }
}
