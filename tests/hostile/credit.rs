//! Flow control violations. Messages beyond a peer's credit are refused, and the number of held
//! messages is bounded.

use tellwire::event::Reason;
use tellwire::node::bounded;

use crate::raw::{self, Control, RawLink, chooser};
use crate::{NOTE, Note, Target, payload};

#[tokio::test]
async fn messages_beyond_granted_credit_are_refused() {
    let target = Target::start_with(|settings| settings.inbound.mailbox_capacity = 100).await;
    let (mailbox, mut inbox) = bounded::<Note>(1);
    target.node.register("/user/slow", mailbox).expect("a free path");
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let tell = raw::tell("/user/slow", NOTE, &payload("x"));
    for _ in 0..100 {
        raw.send(&tell.repeat(100)).await;
    }
    let refused = || target.dead_letter_count(Reason::MailboxFull);
    raw::with_timeout(async {
        while target.node.stats().tells_received < 10_000 || refused() < 9_000 {
            tokio::task::yield_now().await;
        }
    })
    .await;
    // One message is in the mailbox. The node may also hold the initial window (256) and the
    // target's budget (100).
    let held = 10_000 - refused();
    assert!((1 + 256..=1 + 256 + 100).contains(&held), "{held} messages are held");
    for _ in 0..held {
        raw::with_timeout(inbox.recv()).await.expect("held messages are delivered");
    }
    target.assert_serves_healthy_peer().await;
}

#[tokio::test]
async fn large_messages_beyond_granted_bytes_are_refused() {
    let target = Target::start_with(|settings| settings.inbound.mailbox_bytes = 1 << 20).await;
    let (mailbox, _inbox) = bounded::<Note>(1);
    target.node.register("/user/slow", mailbox).expect("a free path");
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let tell = raw::tell("/user/slow", NOTE, &payload(&"x".repeat(1 << 18)));
    for _ in 0..40 {
        raw.send(&tell).await;
    }
    raw::with_timeout(async {
        while target.node.stats().tells_received < 40
            || target.dead_letter_count(Reason::MailboxFull) < 30
        {
            tokio::task::yield_now().await;
        }
    })
    .await;
    target.assert_serves_healthy_peer().await;
}

#[tokio::test]
async fn held_messages_stay_bounded_across_peer_restarts() {
    let target = Target::start_with(|settings| settings.inbound.max_held_bytes = 64 * 1024).await;
    let (mailbox, _inbox) = bounded::<Note>(1);
    target.node.register("/user/slow", mailbox).expect("a free path");
    let tell = raw::tell("/user/slow", NOTE, &payload("x"));
    for uid in 1..=20 {
        let mut raw = RawLink::join(&target.node, chooser(uid)).await;
        raw.send(&tell.repeat(100)).await;
        raw::with_timeout(async {
            while target.node.stats().tells_received < uid * 100 {
                tokio::task::yield_now().await;
            }
        })
        .await;
    }
    // At 131 bytes per message, the node can hold 500 of the 2,000 messages.
    let refused = target.dead_letter_count(Reason::MailboxFull);
    assert!((1490..=1500).contains(&refused), "{refused} were refused");
}

#[tokio::test]
async fn invalid_credit_grants_are_harmless() {
    let mut target = Target::start().await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let max_grant = (u16::MAX, (u64::MAX, u64::MAX));
    for grant in [max_grant, (0, (u64::MAX, u64::MAX)), (2047, (0, 0)), (2048, (1, 1))] {
        raw.send(&Control::Credit { grants: vec![grant] }.frame()).await;
        let accounts = vec![((u64::MAX, u64::MAX), grant)];
        raw.send(&Control::Standing { accounts, is_last: true }.frame()).await;
        // The second list is the largest that a node sends.
        for paths in [vec![String::new(); 500], vec!["/".repeat(512); 15]] {
            raw.send(&Control::Stalled { account: grant.0, paths }.frame()).await;
        }
    }
    raw.send(&crate::note("still here")).await;
    target.expect_note("still here").await;
}
