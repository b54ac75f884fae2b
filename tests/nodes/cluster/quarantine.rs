//! Tests of quarantine. A removed node can no longer exchange messages with the members, and is
//! notified of the quarantine.

use tellwire::node::EventStream;

use super::*;
use crate::common::log::Log;
use crate::common::next_dead_letter;
use tellwire::event::Reason;
use tellwire::transport::InProcessNetwork;

pub(crate) async fn removed_incarnation_can_no_longer_deliver(net: Net) {
    let mut settings = Settings::local();
    settings.cluster.when_downed = WhenDowned::GoOn;
    let ada = fast_builder(&net).start().await.unwrap();
    let bob = fast_builder(&net).settings(settings).seeds([ada.address()]).start().await.unwrap();
    wait_all_up(&[&ada, &bob]).await;
    let (mailbox, mut received) = collector::<Text>();
    ada.register("/user/ear", mailbox).unwrap();
    let mut ada_events = ada.events();
    let mut bob_events = bob.events();
    let mut letters = bob.dead_letters();
    ada.cluster().down(&bob.address()).await.unwrap();
    expect_quarantined(&mut ada_events, &bob).await;
    let is_down = |event| matches!(event, NodeEvent::AssociationDown { .. }).then_some(());
    event(&mut bob_events, is_down).await;
    bob.resolve(ada.path("/user/ear")).unwrap().tell(&Text("late".into())).unwrap();
    // The reason is `LinkLost` if a handshake was accepted just before the quarantine.
    let reason = next_dead_letter(&mut letters).await.reason;
    assert!(matches!(reason, Reason::HandshakeRefused | Reason::LinkLost), "{reason}");
    assert_eq!(quarantined_by(&mut bob_events).await, ada.address());
    assert_eq!(received.try_next(), None);
}

pub(crate) async fn member_quarantined_by_peer_downs_itself(net: Net) {
    // Prevent the quarantined node from rejoining the other two members.
    let mut settings = Settings::local();
    settings.cluster.when_downed = WhenDowned::GoOn;
    let mut nodes = cluster(&net, 2).await;
    let seed = nodes[0].address();
    nodes.push(fast_builder(&net).settings(settings).seeds([seed]).start().await.unwrap());
    wait_all_up(&nodes.iter().collect::<Vec<_>>()).await;
    let mut events = nodes[2].events();
    nodes[0].quarantine(&nodes[2].unique_address()).await.unwrap();
    assert_eq!(quarantined_by(&mut events).await, nodes[0].address());
    assert_eq!(nodes[2].cluster().when_stopped().await, Ok(StopCause::Downed));
    let ended = |event| matches!(event, NodeEvent::MembershipEnded { .. }).then_some(());
    event(&mut events, ended).await;
    wait_all_up(&[&nodes[0], &nodes[1]]).await;
}

pub(crate) async fn member_that_left_is_quarantined_after_grace_period(net: Net) {
    let mut settings = Settings::local();
    settings.cluster.quarantine_left_after = Duration::from_millis(200);
    let ada = fast_builder(&net).settings(settings).start().await.unwrap();
    let bob = fast_builder(&net).seeds([ada.address()]).start().await.unwrap();
    wait_all_up(&[&ada, &bob]).await;
    let mut events = ada.events();
    assert_eq!(bob.cluster().leave().await, Ok(StopCause::Left));
    expect_quarantined(&mut events, &bob).await;
    // A new incarnation at the same address is admitted.
    let address = bob.address();
    drop(bob);
    let bob = restart(&net, &address, &[ada.address()]).await;
    bob.cluster().when_up().await.unwrap();
    wait_all_up(&[&ada, &bob]).await;
}

/// The remaining members keep dialling the seed, because a new incarnation may appear at its
/// address.
#[tokio::test(start_paused = true)]
async fn running_seed_that_has_left_causes_no_log_spam() {
    let net = Net::Mem(InProcessNetwork::new());
    let nodes = idle_nodes(&net, 3).await;
    for node in &nodes {
        node.cluster().join([nodes[0].address(), nodes[1].address()]).await.unwrap();
    }
    wait_all_up(&nodes.iter().collect::<Vec<_>>()).await;
    assert_eq!(nodes[0].cluster().leave().await, Ok(StopCause::Left));
    tokio::time::sleep(Duration::from_secs(60)).await;
    let log = Log::with_level(tracing::Level::INFO);
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert!(!log.text().contains("the association"), "{}", log.text());
}

/// Waits for the next `Quarantined` event, and asserts that the event names `node`.
async fn expect_quarantined(events: &mut EventStream, node: &Node) {
    let quarantined = |event| match event {
        NodeEvent::Quarantined { peer } => Some(peer),
        _ => None,
    };
    assert_eq!(event(events, quarantined).await, node.unique_address());
}

/// Waits until a peer reports that it has quarantined this node, and returns the peer's address.
async fn quarantined_by(events: &mut EventStream) -> Address {
    let quarantining_peer = |event| match event {
        NodeEvent::QuarantinedBy { peer } => Some(peer),
        _ => None,
    };
    event(events, quarantining_peer).await
}
