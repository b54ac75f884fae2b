//! Tests of clients: nodes that dial out, but never listen or join a cluster.

use std::time::Duration;

use crate::common::{
    Double, Doubled, LONG, Net, Note, SYSTEM, association, collector, on_each_transport, until,
    within,
};
use tellwire::event::Reason;
use tellwire::node::{Context, NodeBuilder, StartError};
use tellwire::{AssociationState, Node, Settings};

fn client(net: &Net) -> NodeBuilder {
    net.add_transport(Node::builder(SYSTEM).client().settings(Settings::local()))
}

#[tokio::test]
async fn client_receives_replies_and_tells_over_its_own_link() {
    on_each_transport(async |net| {
        let give_up_after = Duration::from_millis(100);
        let server =
            net.node_with(|settings| settings.association.give_up_after = give_up_after).await;
        server
            .spawn("/user/double", async |Double(number): Double, cx: &mut Context| {
                cx.reply(&Doubled(2 * number))
            })
            .unwrap();
        let other = client(&net).start().await.unwrap();
        let client = client(&net).start().await.unwrap();
        assert_ne!(client.address(), other.address());
        let double = client.resolve(server.path("/user/double").unwrap()).unwrap();
        assert_eq!(double.ask(&Double(4), LONG).await, Ok(Doubled(8)));

        let (notes, mut seen) = collector::<Note>();
        let notes = server.resolve(client.register("/user/notes", notes).unwrap()).unwrap();
        notes.tell(&Note { from: 0, seq: 1 }).unwrap();
        assert_eq!(seen.next().await.seq, 1);

        let address = client.address();
        drop((client, double));
        until("the association to become idle", || {
            association(&server, &address).state == AssociationState::Idle
        })
        .await;
        notes.tell(&Note { from: 0, seq: 2 }).unwrap();
        until("the dead letter", || server.stats().dead_letters_for(Reason::Unreachable) == 1)
            .await;
        drop(notes);
        until("the association to be removed", || server.associations().len() == 1).await;
    })
    .await;
}

#[tokio::test]
async fn client_neither_listens_nor_joins() {
    let listens = client(&Net::Tcp).listen("tcp://127.0.0.1:0").start().await;
    assert!(matches!(listens, Err(StartError::ClientListens)));
    let invalid = client(&Net::Tcp).seeds(["nonsense"]).start().await;
    assert!(matches!(invalid, Err(StartError::Seed(_))));
    let node = client(&Net::Tcp).start().await.unwrap();
    assert!(node.cluster().join(["tcp://127.0.0.1:1"]).await.is_err());
    assert!(within("the shutdown", node.shutdown(LONG)).await.in_time);
}

#[tokio::test]
async fn client_finds_a_group_through_an_alias_and_skips_a_dead_seed() {
    let server = Net::Tcp.node_with(|_| {}).await;
    let double = async |Double(number): Double, cx: &mut Context| cx.reply(&Doubled(2 * number));
    server.spawn("/user/double", double).unwrap();
    server.group("doublers").join("/user/double").unwrap();
    let stopped = Net::Tcp.node_with(|_| {}).await;
    stopped.shutdown(LONG).await;
    let seeds = [stopped.address().to_string(), format!("localhost:{}", server.address().port())];
    let client = client(&Net::Tcp).seeds(seeds).start().await.unwrap();
    assert_eq!(client.group("doublers").ask_any(&Double(4), LONG).await, Ok(Doubled(8)));
}
