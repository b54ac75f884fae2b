//! Tests of acknowledgements and round-trip time measurement.

use std::time::Duration;

use crate::common::{Net, Note, association, until, within};
use tellwire::transport::InProcessNetwork;

#[tokio::test(start_paused = true)]
async fn peer_crash_reports_few_delivered_messages_as_dead_letters() {
    let net = Net::Mem(InProcessNetwork::new());
    let (ada, bob) = net.pair().await;
    let notes = ada.register("/user/notes", |_: Note| {}).unwrap();
    let notes = bob.resolve(notes).unwrap();
    for seq in 0..3_000 {
        notes.send(&Note { from: 0, seq }).await.unwrap();
    }
    until("all messages to arrive", || ada.stats().delivered == 3_000).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    let address = ada.address();
    drop(ada);
    until("the link to close", || association(&bob, &address).up_since.is_none()).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(bob.stats().dead_letters_total() < 64, "{:?}", bob.stats());
}

#[tokio::test(start_paused = true)]
async fn round_trip_is_measured_on_links_that_are_never_idle() {
    let net = Net::Mem(InProcessNetwork::new());
    let ada = net.node().await;
    let bob = net.builder().seeds([ada.address()]).start().await.unwrap();
    within("the cluster", bob.cluster().when_up()).await.unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await;
    for (node, other) in [(&ada, &bob), (&bob, &ada)] {
        assert!(association(node, &other.address()).round_trip.is_some(), "{node:?}");
    }
}
