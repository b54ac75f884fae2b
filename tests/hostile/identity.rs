//! Spoofed identities and quarantined nodes.

use std::time::Duration;

use tellwire::event::{NodeEvent, Reason};
use tellwire::{AssociationState, Settings, Uid, UniqueAddress};
use tokio::task::JoinSet;

use crate::raw::{self, Control, RawLink, Refusal, Unique, chooser, non_chooser, with_timeout};
use crate::{HealthyPeer, Note, Target, note};

fn unique_address(identity: &Unique) -> UniqueAddress {
    UniqueAddress::new(identity.address.parse().expect("an address"), Uid::new(identity.uid))
}

/// Guarantee: peer-identity.
#[tokio::test]
async fn uid_of_live_peer_is_refused_from_second_address() {
    let mut target = Target::start().await;
    let mut honest = RawLink::join(&target.node, chooser(7)).await;
    let mut impostor = RawLink::connect(&target.node, non_chooser(7)).await;
    impostor.send(&impostor.hello().frame()).await;
    assert_eq!(impostor.read_refusal().await, Refusal::UidTaken);
    let event = target.event(|event| matches!(event, NodeEvent::HandshakeRefused { .. })).await;
    let NodeEvent::HandshakeRefused { why: reason, .. } = event else { panic!("{event:?}") };
    assert!(reason.contains("same UID"), "{reason}");
    honest.send(&note("still here")).await;
    target.expect_note("still here").await;
}

#[tokio::test]
async fn only_active_link_receives_acknowledgement_count() {
    let mut target = Target::start().await;
    let mut honest = RawLink::join(&target.node, chooser(7)).await;
    honest.send(&note("one")).await;
    target.expect_note("one").await;
    let mut inactive = RawLink::connect(&target.node, chooser(7)).await;
    inactive.send(&inactive.hello().frame()).await;
    inactive.read_welcome().await;
    for (link, received) in [(&mut inactive, 0), (&mut honest, 1)] {
        link.send(&Control::Ping { nonce: 3, received: 0 }.frame()).await;
        assert_eq!(link.control().await, Some(Control::Pong { nonce: 3, received }));
    }
}

#[tokio::test]
async fn uid_of_disconnected_peer_can_be_reused() {
    let target = Target::start().await;
    let honest = RawLink::join(&target.node, chooser(7)).await;
    drop(honest);
    let is_up = || {
        target
            .node
            .associations()
            .iter()
            .any(|association| association.state == AssociationState::Up)
    };
    raw::with_timeout(async {
        while is_up() {
            tokio::task::yield_now().await;
        }
    })
    .await;
    RawLink::join(&target.node, non_chooser(7)).await;
}

#[tokio::test]
async fn node_refuses_peer_with_its_own_uid() {
    let target = Target::start().await;
    let uid = target.node.unique_address().uid().get();
    let mut twin = RawLink::connect(&target.node, chooser(uid)).await;
    twin.send(&twin.hello().frame()).await;
    assert_eq!(twin.read_refusal().await, Refusal::UidTaken);
}

#[tokio::test]
async fn dialled_node_with_uid_of_live_peer_is_refused() {
    let mut target = Target::start().await;
    let _honest = RawLink::join(&target.node, chooser(7)).await;
    let mut listener = raw::listener().await;
    let path = format!("{}/user/x", raw::address_of(&*listener));
    let remote = target.node.resolve(path).expect("a path");
    remote.tell(&Note { text: "lost".to_owned() }).expect("the outbox has capacity");
    let mut impostor = RawLink::accept(&mut *listener, &target.node, 7).await;
    impostor.read_hello().await;
    impostor.send(&Control::Welcome(impostor.welcome()).frame()).await;
    impostor.wait_closed().await;
    assert_eq!(target.dead_letter().await.reason, Reason::HandshakeRefused);
}

/// Guarantee: peer-identity.
#[tokio::test]
async fn quarantine_blocks_incarnation_but_not_its_successor() {
    let mut target = Target::start().await;
    let mut raw = RawLink::join(&target.node, chooser(1)).await;
    let quarantined = unique_address(&raw.identity);
    target.node.quarantine(&quarantined).await.expect("a peer");
    assert!(!raw.try_send(&note("too late")).await || raw.control().await.is_none());
    target.event(|event| *event == NodeEvent::Quarantined { peer: quarantined.clone() }).await;
    let state = target.node.associations().first().map(|association| association.state);
    assert_eq!(state, Some(AssociationState::Quarantined));

    let mut again = RawLink::connect(&target.node, chooser(1)).await;
    again.send(&again.hello().frame()).await;
    assert_eq!(again.read_refusal().await, Refusal::Quarantined);

    let mut later = RawLink::connect(&target.node, chooser(2)).await;
    later.send(&later.hello().frame()).await;
    later.read_welcome().await;
    later.activate(1).await;
    later.send(&note("of another kind")).await;
    target.expect_note("of another kind").await;
}

#[tokio::test]
async fn messages_queued_for_quarantined_node_become_dead_letters() {
    let mut target = Target::start().await;
    let mut listener = raw::listener().await;
    let peer = raw::address_of(&*listener);
    let remote = target.node.resolve(format!("{peer}/user/x")).expect("a path");
    let identity = Unique { address: peer, uid: 5 };
    target.node.quarantine(&unique_address(&identity)).await.expect("a peer");
    remote.tell(&Note { text: "unwanted".to_owned() }).expect("the outbox has capacity");
    let mut raw = RawLink::accept(&mut *listener, &target.node, 5).await;
    raw.read_hello().await;
    raw.send(&Control::Welcome(raw.welcome()).frame()).await;
    raw.wait_closed().await;
    assert_eq!(target.dead_letter().await.reason, Reason::Quarantined);
}

#[tokio::test]
async fn acknowledgement_for_previous_incarnation_is_ignored() {
    let mut target = Target::start().await;
    let mut listener = raw::listener().await;
    let remote = target.node.resolve(format!("{}/user/x", raw::address_of(&*listener)));
    let remote = remote.expect("a path");
    for _ in 0..3 {
        remote.tell(&Note { text: "lost".to_owned() }).expect("the outbox has capacity");
    }
    for generation in [1, 2] {
        let mut raw = RawLink::accept(&mut *listener, &target.node, 5).await;
        raw.read_hello().await;
        raw.send(&Control::Welcome(raw.welcome()).frame()).await;
        raw.activate(generation).await;
        if generation == 1 {
            for _ in 0..3 {
                raw.read_tell().await;
            }
            // Imitate the ping with which a node checks that a new incarnation is alive. The count
            // of three refers to tells from the previous incarnation.
            raw.send(&Control::Ping { nonce: 0, received: 3 }.frame()).await;
            assert!(matches!(raw.control().await, Some(Control::Pong { nonce: 0, .. })));
            // Close the link and queue another tell, so that the node dials again.
            drop(raw);
            target.event(|event| matches!(event, NodeEvent::AssociationDown { .. })).await;
            remote.tell(&Note { text: "the next".to_owned() }).expect("the outbox has capacity");
        } else {
            raw.send(&Control::Standing { accounts: Vec::new(), is_last: true }.frame()).await;
            assert_eq!(raw.read_tell().await.target, "/user/x");
            with_timeout(async {
                while target.node.stats().possibly_lost < 3 {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            })
            .await;
            assert_eq!(target.node.stats().possibly_lost, 3);
        }
    }
}

/// Returns an identity that claims the UID of `node` at another address.
fn with_uid_of(node: &HealthyPeer, address: &str) -> Unique {
    Unique { address: address.to_owned(), uid: node.0.unique_address().uid().get() }
}

#[tokio::test]
async fn client_cannot_block_node_by_claiming_its_uid() {
    let target = Target::start().await;
    let honest = HealthyPeer::start().await;
    let client = raw::address_at(1).replace("127.0.0.1", "client-7.invalid");
    let _impostor = RawLink::join(&target.node, with_uid_of(&honest, &client)).await;
    honest.ask_echo(&target.node, 1).await;
    assert_eq!(target.node.stats().handshakes_refused, 0);
}

#[tokio::test]
async fn uid_conflict_is_won_by_node_that_answers_at_its_address() {
    let target = Target::start().await;
    let honest = HealthyPeer::start().await;
    let _impostor = RawLink::join(&target.node, with_uid_of(&honest, &raw::address_at(1))).await;
    honest.ask_echo(&target.node, 1).await;
    let mut again =
        RawLink::connect(&target.node, with_uid_of(&honest, &raw::address_at(65_535))).await;
    again.send(&again.hello().frame()).await;
    assert_eq!(again.read_refusal().await, Refusal::UidTaken);
}

#[tokio::test]
async fn impostor_cannot_replace_node_that_answers_at_its_address() {
    // The node dials the claimed address once for each impostor, sequentially, and allows a quarter
    // of the handshake timeout for the check.
    let configure =
        |settings: &mut Settings| settings.association.handshake_timeout = 4 * raw::WAIT_TIMEOUT;
    let mut target = Target::start_with(configure).await;
    let honest = HealthyPeer::start().await;
    honest.ask_echo(&target.node, 1).await;
    let identity = Unique { address: honest.0.address().to_string(), uid: 7 };
    let mut impostor = RawLink::connect(&target.node, identity).await;
    impostor.send(&impostor.hello().frame()).await;
    assert_eq!(impostor.read_refusal().await, Refusal::StaleIncarnation);
    let refusal_event =
        target.event(|event| matches!(event, NodeEvent::HandshakeRefused { .. })).await;
    assert!(
        refusal_event.to_string().contains("127.0.0.1: the peer advertises"),
        "the first refusal is explained too: {refusal_event}"
    );
    // Many concurrent impostors are refused as well.
    let mut impostors = JoinSet::new();
    for uid in 8..40 {
        let node = target.node.clone();
        let identity = Unique { address: honest.0.address().to_string(), uid };
        impostors.spawn(async move {
            let mut impostor = RawLink::connect(&node, identity).await;
            impostor.send(&impostor.hello().frame()).await;
            impostor.read_refusal().await
        });
    }
    while let Some(refused) = impostors.join_next().await {
        assert_eq!(refused.unwrap(), Refusal::StaleIncarnation);
    }
    honest.ask_echo(&target.node, 1).await;
    assert_eq!(
        target.node.associations().first().map(|association| association.activations),
        Some(1)
    );
}

#[tokio::test]
async fn impostor_cannot_replace_node_during_its_handshake() {
    for is_concurrent in [false, true] {
        let configure = |settings: &mut Settings| {
            settings.association.handshake_timeout = 4 * raw::WAIT_TIMEOUT
        };
        // The lower address chooses the link. Give the honest node the lower address, so that the
        // handshake stays pending while `first` sends no `Activate`.
        let (target, honest) = loop {
            let target = Target::start_with(configure).await;
            let honest = HealthyPeer::start().await;
            if honest.0.address() < target.node.address() {
                break (target, honest);
            }
        };
        let identity = |uid| Unique { address: honest.0.address().to_string(), uid };
        let uid = honest.0.unique_address().uid().get();
        let mut first = RawLink::connect(&target.node, identity(uid)).await;
        let mut impostor = RawLink::connect(&target.node, identity(7)).await;
        first.send(&first.hello().frame()).await;
        if !is_concurrent {
            first.read_welcome().await;
        }
        impostor.send(&impostor.hello().frame()).await;
        if matches!(impostor.control().await, Some(Control::Welcome(_))) {
            impostor.try_send(&Control::Activate { generation: 1, received: 0 }.frame()).await;
            while !matches!(impostor.control().await, Some(Control::Activate { .. }) | None) {}
        }
        honest.ask_echo(&target.node, 1).await;
    }
}

#[tokio::test]
async fn stale_dials_from_restarted_process_are_not_counted_as_refusals() {
    let target = Target::start().await;
    let honest = HealthyPeer::start().await;
    honest.ask_echo(&target.node, 1).await;
    // A paused node finds dials in this state when it resumes: the previous incarnation sent a
    // `Hello` and then closed the link.
    for _ in 0..3 {
        let identity = Unique { address: honest.0.address().to_string(), uid: 7 };
        let mut former = RawLink::connect(&target.node, identity).await;
        former.send(&former.hello().frame()).await;
        former.finish().await;
        former.wait_closed().await;
    }
    assert_eq!(target.node.stats().handshakes_refused, 0);
}
