//! Tests that a stored message is consumed only when an adapted actor is known to have handled it.

use std::time::Duration;

use kameo::actor::Spawn;
use tellwire::adapter::ractor::Spawned;
use tellwire::adapter::{self, Passed, Resident};
use tellwire::entity::EntitiesBuilder;
use tellwire::node::Context;
use tellwire::{BoxError, Node, Store};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::kameo_actors::KameoTill;
use crate::ractor_actors::{RactorTill, TillMsg};
use crate::{Add, Count, TIMEOUT, Till, start_alone, wait_until};

fn ractor_till() -> Spawned<TillMsg> {
    let till = RactorTill(mpsc::unbounded_channel().0);
    adapter::ractor::spawn(None, till, Till::default(), TillMsg::Placeholder).unwrap()
}

/// Posts a message to a till whose sum is 1, and returns whether the post is still stored later.
async fn is_post_kept(
    tills: impl FnOnce(&Node) -> EntitiesBuilder<Passed, Resident>,
    at_most: Option<u32>,
) -> bool {
    let node = start_alone().await;
    let store = Store::in_memory();
    let tills = tills(&node).shards(16).persist_keys_in(&store).start().unwrap();
    node.entity("till", "a").send(&Add(1)).await.unwrap();
    let post =
        async |(): &mut (), at_most: Option<u32>, cx: &mut Context| -> Result<(), BoxError> {
            let till = cx.resolve_entity("till", "a");
            match at_most {
                Some(at_most) => cx.post(&till, &Count { at_most })?,
                None => cx.post(&till, &Add(2))?,
            }
            Ok(cx.reply(&())?)
        };
    node.entities_with("clerk", (), post).shards(16).persist_in(&store).start().unwrap();
    sleep(Duration::from_secs(5)).await;
    node.entity("clerk", "a").ask::<_, ()>(&at_most, TIMEOUT).await.unwrap();
    sleep(Duration::from_millis(50)).await;
    !tills.pending("a").await.unwrap().is_empty()
}

#[tokio::test(start_paused = true)]
async fn ractor_actor_refuses_a_record_that_it_cannot_confirm() {
    let node = start_alone().await;
    let till =
        adapter::ractor(ractor_till().actor_ref()).accept(TillMsg::Add).answer(TillMsg::Count);
    let till = node.resolve(till.register(&node, "/user/till").unwrap()).unwrap();
    let journal = node.journal::<Add>("sales", &Store::in_memory()).unwrap();
    journal.append(&Add(1)).await.unwrap();
    let follower = journal.follow(&till).named("till").start().unwrap();
    wait_until(|| follower.last_error().is_some_and(|error| error.contains("`answer`"))).await;
    assert_eq!(follower.confirmed(), 0);
    let sum = till.ask::<_, Result<u32, String>>(&Count { at_most: 1 }, TIMEOUT).await;
    assert_eq!(sum, Ok(Ok(0)));
}

#[tokio::test(start_paused = true)]
async fn ractor_entity_consumes_a_post_only_with_a_successful_reply() {
    let tills = |node: &Node| {
        let tills = adapter::entities(|_| ractor_till());
        tills.accept(TillMsg::Add).answer(TillMsg::Count).on(node, "till")
    };
    assert!(!is_post_kept(tills, Some(1)).await);
    assert!(is_post_kept(tills, Some(0)).await);
    assert!(is_post_kept(tills, None).await);
}

#[tokio::test(start_paused = true)]
async fn kameo_entity_keeps_a_post_whose_handler_fails() {
    let tills = |node: &Node| {
        let tills = adapter::entities(|_| {
            KameoTill::spawn(KameoTill {
                till: Till::default(),
                links: mpsc::unbounded_channel().0,
            })
        });
        tills.accept::<Add>().accept::<Count>().on(node, "till")
    };
    assert!(!is_post_kept(tills, None).await);
    assert!(!is_post_kept(tills, Some(1)).await);
    assert!(is_post_kept(tills, Some(0)).await);
}
