//! Tests of node startup with actors registered before any peer is admitted, and of actors spawned
//! with state.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::common::{
    Double, Doubled, LONG, Net, Note, association, on_each_transport, until, within,
};
use tellwire::membership::machine::Phase;
use tellwire::node::{Context, RegisterError, StartError};

/// Guarantee: startup-delivery.
#[tokio::test]
async fn messages_sent_during_restart_reach_actors_from_builder() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let address = ada.address();
        let notes = bob.resolve(ada.path("/user/notes").unwrap()).unwrap();
        within("the shutdown", ada.shutdown(LONG)).await;
        drop(ada);
        for seq in 0..100 {
            notes.tell(&Note { from: 0, seq }).unwrap();
        }
        let arrived = Arc::<AtomicU64>::default();
        let ada = net
            .restart_with(&address, |builder| {
                let arrived = Arc::clone(&arrived);
                builder.spawn("/user/notes", move |_: Note, _: &mut Context| {
                    arrived.fetch_add(1, Ordering::Relaxed);
                    std::future::ready(())
                })
            })
            .await;
        until("all tells to arrive", || arrived.load(Ordering::Relaxed) == 100).await;
        assert!(bob.stats().refused_by_peers.is_empty());
        drop(ada);
    })
    .await;
}

/// Guarantee: startup-delivery.
#[tokio::test]
async fn closed_node_neither_accepts_peers_nor_joins_until_opened() {
    on_each_transport(async |net| {
        let seed = net.node().await;
        let late = net.builder().seeds([seed.address()]).closed().start().await.unwrap();
        let double = seed.resolve(late.path("/user/double").unwrap()).unwrap();
        let pending_ask =
            tokio::spawn(async move { double.ask::<_, Doubled>(&Double(4), LONG).await });
        let is_queued = || association(&seed, &late.address()).queued_frames > 0;
        until("the ask to wait", is_queued).await;
        assert!(seed.cluster().members().is_empty());
        late.spawn("/user/double", async |Double(number): Double, cx: &mut Context| {
            cx.reply(&Doubled(2 * number))
        })
        .unwrap();
        late.open();
        late.open();
        assert_eq!(within("the reply", pending_ask).await.unwrap(), Ok(Doubled(8)));
        within("the cluster", late.cluster().when_up()).await.unwrap();
        let closed = net.builder().closed().start().await.unwrap();
        assert!(within("the shutdown", closed.shutdown(LONG)).await.in_time);
        assert_eq!(closed.cluster().phase(), Phase::Idle);
    })
    .await;
}

#[tokio::test]
async fn actor_keeps_state_from_spawn_with() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let sum = async |sum: &mut u64, Double(number): Double, cx: &mut Context| {
            *sum += number;
            cx.reply(&Doubled(*sum))
        };
        ada.spawn_with("/user/sum", 10, sum).unwrap();
        let sum = bob.resolve(ada.path("/user/sum").unwrap()).unwrap();
        for expected in [11, 12] {
            assert_eq!(sum.ask(&Double(1), LONG).await, Ok(Doubled(expected)));
        }
    })
    .await;
}

#[tokio::test]
async fn start_fails_on_duplicate_actor_path() {
    let greet = async |_: Note, _: &mut Context| {};
    let builder = Net::Tcp.builder().spawn("/user/one", greet).spawn("/user/one", greet);
    let refused = builder.start().await;
    assert!(matches!(refused, Err(StartError::Register(RegisterError::Taken { .. }))));
}
