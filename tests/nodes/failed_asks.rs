//! Tests of failed asks: the errors that a caller receives instead of a reply.

use std::time::Duration;

use crate::common::{Double, Doubled, LONG, Text, on_each, within};
use tellwire::event::Reason;
use tellwire::node::{AskError, Context};
use tellwire::{Node, RemoteRef};

async fn fails(target: &RemoteRef) -> AskError {
    let asked = within("the answer", target.ask::<_, Text>(&Double(4), LONG)).await;
    asked.unwrap_err()
}

fn resolve(from: &Node, to: &Node, path: &str) -> RemoteRef {
    from.resolve(to.path(path).unwrap()).unwrap()
}

#[tokio::test]
async fn an_actor_says_in_words_why_it_does_not_reply_also_through_others() {
    on_each(async |net| {
        let (ada, bob) = net.pair().await;
        let full = async |_: Double, cx: &mut Context| cx.fail("disk is full");
        ada.spawn("/user/disk", full).unwrap();
        ada.spawn("/user/desk", async |message: Double, cx: &mut Context| {
            let disk = cx.resolve("/user/disk").unwrap();
            cx.forward(&disk, &message)
        })
        .unwrap();
        let words = AskError::ActorFailed("disk is full".to_owned());
        assert_eq!(words.to_string(), "the actor has failed: disk is full");
        for (asker, path) in [(&bob, "/user/disk"), (&bob, "/user/desk"), (&ada, "/user/disk")] {
            assert_eq!(fails(&resolve(asker, &ada, path)).await, words);
        }
    })
    .await;
}

#[tokio::test]
async fn the_asker_learns_that_the_reply_was_too_large() {
    on_each(async |net| {
        let ada = net.node().await;
        let bob = net.node_with(|settings| settings.inbound.max_message = 64 * 1024).await;
        let long = async |_: Double, cx: &mut Context| cx.reply(&Text("x".repeat(100_000)));
        ada.spawn("/user/long", long).unwrap();
        let long = resolve(&bob, &ada, "/user/long");
        assert_eq!(fails(&long).await, AskError::Failed(Reason::TooLarge));
    })
    .await;
}

#[tokio::test]
async fn an_asker_who_does_not_want_to_wait_for_a_node_that_is_away_need_not() {
    on_each(async |net| {
        let (ada, nobody) = (net.node().await, net.nobody());
        let away = ada.resolve(nobody.path("/user/away")).unwrap();
        for _ in 0..3 {
            let asked = within("the answer", away.ask_if_up::<_, Doubled>(&Double(1), LONG)).await;
            assert!(matches!(asked, Err(AskError::Unreached { .. })), "{asked:?}");
        }
        let late = away.ask::<_, Doubled>(&Double(1), Duration::from_millis(50)).await;
        assert!(matches!(late, Err(AskError::Unreached { .. })), "{late:?}");
        ada.spawn("/user/silent", async |_: Double, cx: &mut Context| {
            let held = cx.take_reply();
            tokio::time::sleep(LONG).await;
            drop(held);
        })
        .unwrap();
        let bob = net.node().await;
        let silent = resolve(&bob, &ada, "/user/silent");
        // This ask establishes the link, so the next ask fails with `Timeout`, not `Unreached`.
        let unknown = fails(&resolve(&bob, &ada, "/user/nobody")).await;
        assert_eq!(unknown, AskError::Failed(Reason::UnknownPath));
        let wait = Duration::from_millis(50);
        let late = silent.ask_if_up::<_, Doubled>(&Double(1), wait).await;
        assert_eq!(late, Err(AskError::Timeout(wait)));
    })
    .await;
}
