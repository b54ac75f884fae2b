//! Tests of failed asks: the errors that a caller receives instead of a reply.

use std::time::Duration;

use crate::common::{Double, Doubled, LONG, Text, on_each_transport, within};
use tellwire::event::Reason;
use tellwire::node::{AskError, Context};
use tellwire::{Node, RemoteRef};

async fn ask_error(target: &RemoteRef) -> AskError {
    let result = within("the answer", target.ask::<_, Text>(&Double(4), LONG)).await;
    result.unwrap_err()
}

fn resolve(from: &Node, to: &Node, path: &str) -> RemoteRef {
    from.resolve(to.path(path).unwrap()).unwrap()
}

#[tokio::test]
async fn actor_failure_reason_reaches_caller_even_when_forwarded() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let full = async |_: Double, cx: &mut Context| cx.fail("disk is full");
        ada.spawn("/user/disk", full).unwrap();
        ada.spawn("/user/desk", async |message: Double, cx: &mut Context| {
            let disk = cx.resolve("/user/disk").unwrap();
            cx.forward(&disk, &message)
        })
        .unwrap();
        let expected = AskError::ActorFailed("disk is full".to_owned());
        assert_eq!(expected.to_string(), "the actor failed: disk is full");
        for (caller, path) in [(&bob, "/user/disk"), (&bob, "/user/desk"), (&ada, "/user/disk")] {
            assert_eq!(ask_error(&resolve(caller, &ada, path)).await, expected);
        }
    })
    .await;
}

#[tokio::test]
async fn oversized_reply_fails_ask_with_too_large() {
    on_each_transport(async |net| {
        let ada = net.node().await;
        let bob = net.node_with(|settings| settings.inbound.max_message = 64 * 1024).await;
        let long = async |_: Double, cx: &mut Context| cx.reply(&Text("x".repeat(100_000)));
        ada.spawn("/user/long", long).unwrap();
        let long = resolve(&bob, &ada, "/user/long");
        assert_eq!(ask_error(&long).await, AskError::Failed(Reason::TooLarge));
    })
    .await;
}

#[tokio::test]
async fn ask_if_up_fails_fast_when_peer_is_unreachable() {
    on_each_transport(async |net| {
        let ada = net.node().await;
        let absent = net.unused_address();
        let target = ada.resolve(absent.path("/user/away")).unwrap();
        for _ in 0..3 {
            let result =
                within("the answer", target.ask_if_up::<_, Doubled>(&Double(1), LONG)).await;
            assert!(matches!(result, Err(AskError::Unreached { .. })), "{result:?}");
        }
        let late = target.ask::<_, Doubled>(&Double(1), Duration::from_millis(50)).await;
        assert!(matches!(late, Err(AskError::Unreached { .. })), "{late:?}");
        ada.spawn("/user/silent", async |_: Double, cx: &mut Context| {
            let reply = cx.take_reply();
            tokio::time::sleep(LONG).await;
            drop(reply);
        })
        .unwrap();
        let bob = net.node().await;
        let silent = resolve(&bob, &ada, "/user/silent");
        // This ask establishes the link, so the next ask fails with `Timeout`, not `Unreached`.
        let unknown = ask_error(&resolve(&bob, &ada, "/user/nobody")).await;
        assert_eq!(unknown, AskError::Failed(Reason::UnknownPath));
        let timeout = Duration::from_millis(50);
        let late = silent.ask_if_up::<_, Doubled>(&Double(1), timeout).await;
        assert_eq!(late, Err(AskError::Timeout(timeout)));
    })
    .await;
}
