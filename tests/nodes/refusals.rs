//! Tests of refusal reports, which tell a sender about messages that the receiving node could not
//! deliver.

use std::sync::atomic::{AtomicU32, Ordering};

use tellwire::event::Reason;
use tellwire::node::{Delivery, Mailbox, Refused};

use crate::common::{LONG, Text, association, next_dead_letter, on_each_transport, until};

/// Guarantee: refusal-reports.
#[tokio::test]
async fn sender_sees_refused_message_with_reason() {
    on_each_transport(async |net| {
        let ada = net.node().await;
        let bob = net.node().await;
        let mut letters = bob.dead_letters();
        let unknown = bob.resolve(ada.path("/user/nobody")).unwrap();
        unknown.tell(&Text("lost".into())).unwrap();
        let letter = next_dead_letter(&mut letters).await;
        assert_eq!(letter.reason, Reason::UnknownPath);
        assert_eq!(letter.refused_by, Some(ada.address()));
        assert_eq!(letter.target, Some(ada.path("/user/nobody").unwrap()));
        assert!(letter.manifest.is_some_and(|name| name.starts_with("bincode:")));
        assert_eq!(bob.stats().dead_letters, [], "only the receiving node counts the dead letter");
    })
    .await;
}

#[tokio::test]
async fn many_refusals_are_aggregated_and_link_stays_up() {
    on_each_transport(async |net| {
        let ada = net.node().await;
        let bob = net.node().await;
        let unknown = bob.resolve(ada.path("/user/nobody")).unwrap();
        for _ in 0..1000 {
            unknown.send(&Text("lost".into())).await.unwrap();
        }
        let refused = || bob.stats().refused_by_peers.first().map_or(0, |(_, count)| *count);
        until("the peer's refusal counts", || refused() == 1000).await;
        assert_eq!(ada.stats().dead_letters, [(Reason::UnknownPath, 1000)]);
        assert_eq!(association(&bob, &ada.address()).activations, 1);
    })
    .await;
}

#[tokio::test]
async fn refused_ask_is_not_also_reported_as_refused_tell() {
    on_each_transport(async |net| {
        let ada = net.node().await;
        let bob = net.node().await;
        let unknown = bob.resolve(ada.path("/user/nobody")).unwrap();
        let answer = unknown.ask::<_, Text>(&Text("?".into()), LONG).await;
        assert!(answer.is_err());
        unknown.tell(&Text("!".into())).unwrap();
        until("the tell's refusal", || !bob.stats().refused_by_peers.is_empty()).await;
        assert_eq!(bob.stats().refused_by_peers, [(Reason::UnknownPath, 1)]);
        let snapshot = association(&bob, &ada.address());
        assert_eq!((snapshot.sent, snapshot.refused, snapshot.lost), (2, 1, 0));
        assert_eq!(association(&ada, &bob.address()).received, 2);
    })
    .await;
}

/// A mailbox that returns `Full` for the first five attempts, and `Overflow` afterwards.
struct FullThenOverflow(AtomicU32);

impl Mailbox<Text> for FullThenOverflow {
    fn try_deliver(&self, delivery: Delivery<Text>) -> Result<(), Refused<Text>> {
        match self.0.fetch_add(1, Ordering::Relaxed) {
            ..5 => Err(Refused::Full(delivery)),
            _ => Err(Refused::Overflow(delivery)),
        }
    }
}

#[tokio::test]
async fn sender_sees_refusal_of_message_that_waited_in_backlog() {
    on_each_transport(async |net| {
        let ada = net.node().await;
        let bob = net.node().await;
        let mut letters = bob.dead_letters();
        let path = ada.register("/user/undecided", FullThenOverflow(AtomicU32::new(0))).unwrap();
        bob.resolve(path).unwrap().tell(&Text("late".into())).unwrap();
        let letter = next_dead_letter(&mut letters).await;
        assert_eq!((letter.reason, letter.refused_by), (Reason::MailboxFull, Some(ada.address())));
    })
    .await;
}
