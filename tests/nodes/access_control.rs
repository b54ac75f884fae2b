//! Tests of access control: authentication by shared secret, and per-actor sender restrictions.

use crate::common::diagnostics::{explained, single};
use crate::common::{
    Double, Doubled, LONG, Net, association, event, next_dead_letter, on_each_transport, until,
    within,
};
use tellwire::diagnostic::Code;
use tellwire::event::{NodeEvent, Reason};
use tellwire::node::{AskError, Context, NodeBuilder, Peers, StartError};
use tellwire::watch::Cause;
use tellwire::{ActorPath, AssociationState, Node, SharedSecret};

const SECRET: &str = "6f1ed002ab5595859014ebf0951522d9";
const OTHER_SECRET: &str = "1d3e7d2c6ab14f51b0a0fb2ad06ad1f5";

async fn double(
    Double(number): Double,
    cx: &mut Context,
) -> Result<(), tellwire::node::ReplyError> {
    cx.reply(&Doubled(2 * number))
}

/// Starts a node with an actor that doubles numbers.
async fn start(builder: NodeBuilder) -> Node {
    builder.spawn("/user/double", double).start().await.unwrap()
}

async fn ask(from: &Node, to: &Node) -> Result<Doubled, AskError> {
    let path = to.path("/user/double").unwrap();
    from.resolve(path).unwrap().ask_if_up(&Double(4), LONG).await
}

#[tokio::test]
async fn nodes_with_same_secret_accept_each_other() {
    on_each_transport(async |net| {
        let ada = start(net.builder().shared_secret(SECRET)).await;
        // PowerShell saves a file in UTF-16, with a byte order mark and a trailing newline.
        let saved = format!("\u{feff}{SECRET}\r\n");
        let saved: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let bob = net.builder().shared_secret(saved);
        let bob = start(bob.seeds([ada.address()])).await;
        within("bob to be up", bob.cluster().when_up()).await.unwrap();
        assert_eq!(ask(&bob, &ada).await, Ok(Doubled(8)));
        assert_eq!(ask(&ada, &bob).await, Ok(Doubled(8)));
    })
    .await;
}

#[tokio::test]
async fn secret_mismatch_is_refused_and_both_sides_report_reason() {
    let net = Net::Tcp;
    let with_secret = |secret: Option<&str>| match secret {
        Some(secret) => net.builder().shared_secret(secret),
        None => net.builder(),
    };
    for (host, guest, expected) in [
        (Some(SECRET), None, "a shared secret or its user's secret, and the other has none"),
        (None, Some(SECRET), "a shared secret or its user's secret, and the other has none"),
        (Some(SECRET), Some(OTHER_SECRET), "the two nodes have different shared secrets"),
    ] {
        let host = start(with_secret(host)).await;
        let guest = start(with_secret(guest)).await;
        let mut host_events = host.events();
        let mut guest_events = guest.events();
        ask(&guest, &host).await.unwrap_err();
        let failure = association(&guest, &host.address()).last_failure.unwrap();
        assert!(failure.contains(expected), "{failure}");
        let refused = |event| match event {
            NodeEvent::HandshakeRefused { why: reason, .. } => Some(reason),
            _ => None,
        };
        assert!(event(&mut guest_events, refused).await.contains(expected));
        assert!(event(&mut host_events, refused).await.contains(expected));
        assert_eq!(host.stats().tells_received, 0);
    }
}

#[tokio::test]
async fn different_secrets_are_refused_even_if_one_is_optional() {
    let ada = start(Net::Tcp.builder().shared_secret(SharedSecret::new(SECRET).optional())).await;
    let bob = start(Net::Tcp.builder().shared_secret(OTHER_SECRET)).await;
    let mut ada_events = ada.events();
    let mut bob_events = bob.events();
    ask(&bob, &ada).await.unwrap_err();
    let failure = association(&bob, &ada.address()).last_failure.unwrap();
    assert!(failure.contains("different shared secrets"), "{failure}");
    for events in [&mut ada_events, &mut bob_events] {
        let refused = |event| match event {
            NodeEvent::HandshakeRefused { why: reason, .. } => Some(reason),
            _ => None,
        };
        let reason = event(events, refused).await;
        assert!(reason.contains("different shared secrets"), "{reason}");
    }
}

#[tokio::test]
async fn node_with_an_outdated_secret_reports_the_refused_peer() {
    let outdated = start(Net::Tcp.builder().shared_secret(SECRET)).await;
    let initial = outdated.cluster().explain().await.unwrap();
    assert_eq!(initial.unproven, []);
    let changed = Net::Tcp.builder().shared_secret(OTHER_SECRET).seeds([outdated.address()]);
    let changed = changed.start().await.unwrap();
    let mut events = outdated.events();
    event(&mut events, |event| matches!(event, NodeEvent::HandshakeRefused { .. }).then_some(()))
        .await;
    let refusal = single(&explained(&outdated).await, Code::HandshakeRefused, &changed.address());
    assert_eq!(refusal.cause, Some(Code::AuthFailed), "{refusal}");
    assert!(refusal.message.contains("different shared secrets"), "{refusal}");
}

#[tokio::test]
async fn running_cluster_can_introduce_and_rotate_secret() {
    let net = Net::Tcp;
    let first = SharedSecret::new(SECRET);
    let next = SharedSecret::new(OTHER_SECRET);
    let mut nodes = Vec::new();
    for _ in 0..3 {
        let seeds = nodes.iter().take(1).map(Node::address).collect::<Vec<_>>();
        let node = start(net.builder().seeds(seeds)).await;
        nodes.push(node);
    }
    for secret in [first.clone().optional(), first, next.clone().or(SECRET), next] {
        for _ in 0..nodes.len() {
            until("all nodes to be up", || {
                nodes.iter().all(|node| node.cluster().members().len() == 3)
            })
            .await;
            nodes.remove(0).shutdown(LONG).await;
            let seeds = nodes.iter().map(Node::address).collect::<Vec<_>>();
            let node = start(net.builder().shared_secret(secret.clone()).seeds(seeds)).await;
            within("the new node to be up", node.cluster().when_up()).await.unwrap();
            for other in &nodes {
                assert_eq!(ask(&node, other).await, Ok(Doubled(8)));
                assert_eq!(ask(other, &node).await, Ok(Doubled(8)));
            }
            nodes.push(node);
        }
    }
    let without_secret = start(net.builder()).await;
    ask(&without_secret, &nodes[0]).await.unwrap_err();
}

#[tokio::test]
async fn start_fails_on_short_secret() {
    let error = Net::Tcp.builder().shared_secret("hunter2").start().await.unwrap_err();
    assert!(matches!(error, StartError::Secret { .. }));
    assert!(
        error.to_string().contains("too short (7 bytes); expected at least 16 bytes"),
        "{error}"
    );
}

#[tokio::test]
async fn start_fails_on_unexpanded_variable_as_secret() {
    for text in [
        "${THE_SECRET_OF_THE_SHOP}",
        "\"${THE_SECRET_OF_THE_SHOP:-}\"\n",
        "$(THE_SECRET_OF_THE_SHOP)",
        "$THE_SECRET_OF_SHOP_2",
        "$the_secret_of_the_shop",
    ] {
        for secret in [SharedSecret::new(text), SharedSecret::new(SECRET).or(text)] {
            let error = Net::Tcp.builder().shared_secret(secret).start().await.unwrap_err();
            assert!(matches!(error, StartError::Secret { .. }), "{text}: {error}");
        }
    }
    for password in ["$kQ7vLx2RtZp9WmB4c", "$2b$12$n9qo8uloickgx2zmr", "${k7!vx2#tp9-mb4c+d"] {
        Net::Tcp.builder().shared_secret(password).start().await.unwrap();
    }
}

#[tokio::test]
async fn members_only_actor_refuses_peer_until_it_joins() {
    on_each_transport(async |net| {
        let ada = net.node().await;
        ada.actor::<Double, _>("/user/double", double)
            .accept::<Double>()
            .only_from(Peers::Members)
            .spawn()
            .unwrap();
        assert_eq!(ask(&ada, &ada).await, Ok(Doubled(8)), "local senders are always allowed");
        let bob = net.node().await;
        let mut letters = ada.dead_letters();
        let refused = ask(&bob, &ada).await;
        assert_eq!(refused, Err(AskError::Failed(Reason::NotAccepted)));
        let detail = next_dead_letter(&mut letters).await.detail.unwrap();
        assert_eq!(detail, "the actor accepts messages only from members");
        bob.cluster().join([ada.address()]).await.unwrap();
        within("bob to be up", bob.cluster().when_up()).await.unwrap();
        assert_eq!(ask(&bob, &ada).await, Ok(Doubled(8)));
    })
    .await;
}

#[tokio::test]
async fn actor_can_require_authenticated_senders() {
    let net = Net::Tcp;
    let ada = net.builder().shared_secret(SharedSecret::new(SECRET).optional());
    let ada = ada.start().await.unwrap();
    let open_to = |path: &str, peers| {
        let path: ActorPath = path.parse().unwrap();
        ada.actor::<Double, _>(path, double).accept::<Double>().only_from(peers).spawn().unwrap();
    };
    open_to("/user/double", Peers::Authenticated);
    let authenticated = net.builder().shared_secret(SECRET).start().await.unwrap();
    assert_eq!(ask(&authenticated, &ada).await, Ok(Doubled(8)));
    let anonymous = net.node().await;
    assert_eq!(ask(&anonymous, &ada).await, Err(AskError::Failed(Reason::NotAccepted)));
}

#[tokio::test]
async fn secret_of_the_user_does_not_authenticate() {
    let (ada, bob) = Net::Tcp.pair().await;
    for node in [&ada, &bob] {
        let actor = node.actor::<Double, _>("/user/double", double).accept::<Double>();
        actor.only_from(Peers::Authenticated).spawn().unwrap();
    }
    assert_eq!(ask(&bob, &ada).await, Err(AskError::Failed(Reason::NotAccepted)));
    assert_eq!(ask(&ada, &bob).await, Err(AskError::Failed(Reason::NotAccepted)));
}

#[tokio::test]
async fn optional_secret_is_no_mismatch_for_nodes_without_a_secret() {
    let optional = SharedSecret::new(SECRET).optional();
    let ada = start(Net::Tcp.builder().shared_secret(optional)).await;
    let dialler = start(Net::Tcp.builder()).await;
    let dialled = start(Net::Tcp.builder()).await;
    assert_eq!(ask(&dialler, &ada).await, Ok(Doubled(8)));
    assert_eq!(ask(&ada, &dialled).await, Ok(Doubled(8)));
    for node in [&ada, &dialler, &dialled] {
        let problems = explained(node).await;
        assert!(problems.iter().all(|problem| problem.code != Code::AuthSecretMismatch));
    }
}

#[tokio::test]
async fn former_member_is_refused_although_link_stays_up() {
    let net = Net::Tcp;
    for leaver in 0..2 {
        let node = || net.node_with(|settings| settings.cluster.quarantine_left_after = LONG);
        let nodes = [node().await, node().await];
        let [ada, bob] = &nodes;
        let actor = ada.actor::<Double, _>("/user/double", double).accept::<Double>();
        actor.only_from(Peers::Members).spawn().unwrap();
        bob.cluster().join([ada.address()]).await.unwrap();
        within("bob to be up", bob.cluster().when_up()).await.unwrap();
        assert_eq!(ask(bob, ada).await, Ok(Doubled(8)));
        within("the node to leave", nodes[leaver].cluster().leave()).await.unwrap();
        until("the other node to remove the member", || {
            nodes[1 - leaver].cluster().members().len() == 1
        })
        .await;
        assert_eq!(ask(bob, ada).await, Err(AskError::Failed(Reason::NotAccepted)));
        let link = association(ada, &bob.address());
        assert_eq!((link.state, link.activations), (AssociationState::Up, 1));
    }
}

#[tokio::test]
async fn watch_of_members_only_actor_ends_when_watcher_leaves() {
    let node = || Net::Tcp.node_with(|settings| settings.cluster.quarantine_left_after = LONG);
    let ada = node().await;
    let bob = node().await;
    let actor = ada.actor::<Double, _>("/user/double", double).accept::<Double>();
    actor.only_from(Peers::Members).spawn().unwrap();
    bob.cluster().join([ada.address()]).await.unwrap();
    within("bob to be up", bob.cluster().when_up()).await.unwrap();
    let watch = bob.resolve(ada.path("/user/double").unwrap()).unwrap().watch();
    let watching = tokio::spawn(watch.into_future());
    // The second ask is ordered after both the watch request and its response.
    for _ in 0..2 {
        assert_eq!(ask(&bob, &ada).await, Ok(Doubled(8)));
    }
    assert!(!watching.is_finished(), "a member may watch the actor");
    within("bob to leave", bob.cluster().leave()).await.unwrap();
    let terminated = within("the end of the watch", watching).await.unwrap().unwrap();
    assert_eq!(terminated.cause, Cause::Unknown);
}

#[tokio::test]
async fn actor_can_be_restricted_to_local_senders() {
    let (ada, bob) = Net::Tcp.pair().await;
    let actor = ada.actor::<Double, _>("/user/double", double).accept::<Double>();
    actor.only_from(Peers::Nobody).spawn().unwrap();
    assert_eq!(ask(&ada, &ada).await, Ok(Doubled(8)));
    assert_eq!(ask(&bob, &ada).await, Err(AskError::Failed(Reason::NotAccepted)));
}
