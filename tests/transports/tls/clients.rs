//! Tests that clients cannot act as members, regardless of their messages or the names in their
//! certificates.

use std::time::Duration;

use async_trait::async_trait;
use rcgen::ExtendedKeyUsagePurpose;
use tellwire::diagnostic::{Code, Subject, SubjectKind};
use tellwire::event::{NodeEvent, Reason};
use tellwire::membership::ClusterSettings;
use tellwire::membership::cluster_id::ClusterId;
use tellwire::membership::gossip::{Gossip, OwnMark};
use tellwire::membership::member::{Member, MemberStatus};
use tellwire::membership::pdu::encode;
use tellwire::membership::profile::Profile;
use tellwire::membership::summary::{ClusterSummary, Stance};
use tellwire::node::{AskError, Context, Observed, Peers};
use tellwire::transport::{
    Identity, Link, Listener, Privacy, TcpTransport, Tls, Transport, TransportError,
};
use tellwire::{Address, Endpoint, Node, Settings, UniqueAddress};
use tokio::time::timeout;

use super::{ask, builder, double, node};
use crate::common::diagnostics::{explained, not_joined, single, wait_for};
use crate::common::pki::Authority;
use crate::common::sample_pdus::SamplePdus;
use crate::common::{Double, Doubled, LONG, Net, SYSTEM, event, long_link_timeouts, until, within};

#[tokio::test]
async fn forged_gossip_from_client_does_not_affect_membership() {
    let authority = Authority::new("the shop");
    let ada = member(&authority, &[]).await;
    let seeds = [&ada];
    let bob = member(&authority, &seeds).await;
    let cyd = member(&authority, &seeds).await;
    let members = [&ada, &bob, &cyd];
    until("all nodes to see three members", || {
        members.iter().all(|peer| peer.cluster().members().len() == 3)
    })
    .await;
    let incarnations = members.map(Node::unique_address);
    let pay = async |Double(number): Double, cx: &mut Context| cx.reply(&Doubled(2 * number));
    let pay = ada.actor::<Double, _>("/user/pay", pay).accept::<Double>();
    pay.only_from(Peers::Members).spawn().unwrap();

    let laptop = Tls::new(authority.identity(&["a-laptop"]));
    let laptop = Node::builder(SYSTEM).client().settings(Settings::local()).transport(laptop);
    let laptop = laptop.start().await.unwrap();
    for node in members {
        send_forged_gossip(&laptop, node, &incarnations);
        // The reply to a later ask proves that the node has read the forged messages.
        assert_eq!(ask(&laptop, &double(node)).await, Ok(Doubled(8)));
    }

    // A new node can still join after the forged messages, and all members see the new node.
    let dan = member(&authority, &seeds).await;
    let all = [&ada, &bob, &cyd, &dan];
    until("all nodes to see four members", || {
        all.iter().all(|peer| peer.cluster().members().len() == 4)
    })
    .await;
    assert_eq!(members.map(Node::unique_address), incarnations);
    let paid = ask(&laptop, &ada.path("/user/pay").unwrap().to_string()).await;
    assert_eq!(paid, Err(AskError::Failed(Reason::NotAccepted)));
}

#[tokio::test]
async fn client_certificate_that_names_the_host_cannot_join() {
    let authority = Authority::new("the shop");
    let ada = member(&authority, &[]).await;
    let issued = client_certificate(&authority);
    let mut events = ada.events();
    let bob = builder(authority.identity_of(&issued)).seeds([ada.address()]);
    let bob = bob.start().await.unwrap();
    let reason = event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { peer, why: reason, .. } if peer == Some(bob.address()) => {
            Some(reason)
        }
        _ => None,
    });
    let reason = reason.await;
    assert!(reason.contains("asks to join") && reason.contains("serverAuth"), "{reason}");
    assert!(ada.cluster().members().is_empty(), "a refused join request should not form a cluster");
    let problem = not_joined(&bob).await;
    assert_eq!(problem.cause, Some(Code::NodeCertificate), "{problem}");
    assert!(problem.message.contains("serverAuth"), "{problem}");
}

#[tokio::test]
async fn client_link_does_not_resolve_a_refusal_of_its_host() {
    let authority = Authority::new("the shop");
    let other = Authority::new("another shop");
    let ada = member(&authority, &[]).await;
    let mut events = ada.events();
    let untrusted = builder(authority.identity_of(&other.issue(&["127.0.0.1"])));
    let untrusted = untrusted.seeds([ada.address()]).start().await.unwrap();
    event(&mut events, |event| matches!(event, NodeEvent::HandshakeRefused { .. }).then_some(()))
        .await;
    untrusted.shutdown(Duration::ZERO).await;
    let issued = client_certificate(&authority);
    let laptop = builder(authority.identity_of(&issued)).standalone().start().await.unwrap();
    assert_eq!(ask(&laptop, &double(&ada)).await, Ok(Doubled(8)));
    let host = Subject::new(SubjectKind::Host, "127.0.0.1");
    let refusal = single(&explained(&ada).await, Code::HandshakeRefused, host);
    assert_eq!(refusal.cause, Some(Code::TlsPeerCertificate), "{refusal}");
}

#[tokio::test]
async fn client_certificate_cannot_replace_unreachable_member() {
    let authority = Authority::new("the shop");
    let ada = member(&authority, &[]).await;
    let bob = member(&authority, &[&ada]).await;
    let issued = client_certificate(&authority);
    let laptop = builder(authority.identity_of(&issued)).advertise(bob.listens_on().to_string());
    let laptop = laptop.standalone().start().await.unwrap();
    assert_eq!(laptop.address(), bob.address());
    // With a zero deadline the node does not leave, and so remains a member for a few seconds.
    bob.shutdown(Duration::ZERO).await;
    let mut events = ada.events();
    laptop.resolve(double(&ada)).unwrap().tell(&Double(4)).unwrap();
    let is_admitted = event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { uid, why: reason, .. }
            if uid == Some(laptop.unique_address().uid()) =>
        {
            assert!(reason.contains("client-only certificate"), "{reason}");
            Some(false)
        }
        NodeEvent::AssociationUp { peer, .. } if peer == laptop.unique_address() => Some(true),
        _ => None,
    });
    assert!(!is_admitted.await);
}

#[tokio::test]
async fn refusal_of_client_with_other_address_names_its_source_ip() {
    let authority = Authority::new("the shop");
    let ada = member(&authority, &[]).await;
    let issued = authority.issue_with(&["127.0.0.2"], |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    });
    let mut events = ada.events();
    let laptop = builder(authority.identity_of(&issued)).advertise("tls://127.0.0.2:1");
    let _laptop = laptop.seeds([ada.address()]).start().await.unwrap();
    let reason = event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { why: reason, .. } => Some(reason),
        _ => None,
    });
    let reason = reason.await;
    assert!(reason.ends_with("connection from 127.0.0.1"), "{reason}");
}

#[cfg(feature = "admin")]
#[tokio::test]
async fn downed_member_is_reported_although_a_client_uses_its_address() {
    let authority = Authority::new("the shop");
    let ada = builder(authority.identity(&["127.0.0.1"])).admin(Peers::Any).start().await.unwrap();
    ada.cluster().join([ada.address()]).await.unwrap();
    let bob = member(&authority, &[&ada]).await;
    let issued = client_certificate(&authority);
    let laptop = builder(authority.identity_of(&issued)).advertise(bob.listens_on().to_string());
    let laptop = laptop.standalone().start().await.unwrap();
    ada.cluster().down(&bob.address()).await.unwrap();
    bob.shutdown(Duration::ZERO).await;
    until("bob's removal", || ada.cluster().members().len() == 1).await;
    assert_eq!(ask(&laptop, &double(&ada)).await, Ok(Doubled(8)));
    // A member probes the addresses of lost members, and the client answers these probes.
    let before = ada.stats().gossip_received;
    until("the client's probe replies", || ada.stats().gossip_received > before + 1).await;
    let admin = tellwire::admin::Admin::new(&ada, &ada.address()).unwrap();
    let all = admin.diagnostics().await.unwrap();
    let downed = single(&all, Code::MemberDowned, &bob.address());
    assert_eq!(downed.cause, Some(Code::AuthFailed), "{downed}");
    assert!(all.iter().all(|problem| problem.code != Code::HandshakeRefused), "{all:?}");
}

#[tokio::test]
async fn client_claiming_seed_address_does_not_block_join() {
    let authority = Authority::new("the shop");
    let seed = member(&authority, &[]).await;
    let issued = client_certificate(&authority);
    let laptop = builder(authority.identity_of(&issued)).advertise(seed.listens_on().to_string());
    let laptop = laptop.standalone().start().await.unwrap();
    // The client connects before the seed does, and keeps reconnecting.
    let ada = member(&authority, &[]).await;
    let path = double(&ada);
    let mut events = ada.events();
    assert_eq!(ask(&laptop, &path).await, Ok(Doubled(8)));
    let target = laptop.resolve(path).unwrap();
    let sending = tokio::spawn(async move {
        loop {
            drop(target.tell(&Double(4)));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    ada.cluster().join([seed.address()]).await.unwrap();
    within("ada to be up", ada.cluster().when_up()).await.unwrap();
    let match_reason =
        |reason: String| reason.contains("but is a client-only certificate").then_some(());
    event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { why: reason, .. } => match_reason(reason),
        _ => None,
    })
    .await;
    sending.abort();
}

#[tokio::test]
async fn joining_node_refuses_client_that_claims_seed_address() {
    let authority = Authority::new("the shop");
    let gone = member(&authority, &[]).await;
    let seed = gone.listens_on().to_string();
    gone.shutdown(Duration::ZERO).await;
    let ada = builder(authority.identity(&["127.0.0.1"])).seeds([&seed]).start().await.unwrap();
    let issued = client_certificate(&authority);
    let mut events = ada.events();
    let laptop = builder(authority.identity_of(&issued)).advertise(seed).seeds([ada.address()]);
    let _laptop = laptop.start().await.unwrap();
    let match_reason =
        |reason: String| reason.contains("a member or seed has that address").then_some(());
    event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { why: reason, .. } => match_reason(reason),
        _ => None,
    })
    .await;
}

#[tokio::test]
async fn anonymous_peer_cannot_replace_unreachable_or_removed_member() {
    // With a zero deadline the node does not leave, and so remains a member for a few seconds.
    for deadline in [Duration::ZERO, LONG] {
        assert!(!is_admitted_in_place_of_stopped_member(deadline).await, "{deadline:?}");
    }
}

async fn is_admitted_in_place_of_stopped_member(deadline: Duration) -> bool {
    let authority = Authority::new("the shop");
    let open = Tls::new(authority.identity(&["127.0.0.1"])).allow_anonymous_clients();
    let ada = Node::builder(SYSTEM)
        .listen("tls://127.0.0.1:0")
        .settings(long_link_timeouts())
        .transport(open);
    let ada = ada.start().await.unwrap();
    let bob = member(&authority, &[&ada]).await;
    let untrusted = authority.identity_of(&Authority::new("another").issue(&["127.0.0.1"]));
    let untrusted = builder(untrusted).advertise(bob.listens_on().to_string());
    let untrusted = untrusted.standalone().start().await.unwrap();
    bob.shutdown(deadline).await;
    until("bob's removal", || deadline.is_zero() || ada.cluster().members().len() == 1).await;
    let mut events = ada.events();
    untrusted.resolve(double(&ada)).unwrap().tell(&Double(4)).unwrap();
    let is_admitted = event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { why: reason, .. }
            if reason.contains("does not answer at that address") =>
        {
            Some(false)
        }
        NodeEvent::AssociationUp { peer, .. } if peer == untrusted.unique_address() => Some(true),
        _ => None,
    });
    is_admitted.await
}

#[tokio::test]
async fn unauthenticated_first_seed_forms_no_second_cluster() {
    let authority = Authority::new("the shop");
    let ada = member(&authority, &[]).await;
    let _bob = member(&authority, &[&ada]).await;
    let issued = client_certificate(&authority);
    let misconfigured = [
        builder(authority.identity_of(&issued)),
        builder(authority.identity(&["elsewhere"])),
        builder(Authority::new("another shop").identity(&["127.0.0.1"])),
        builder(authority.identity(&["127.0.0.1"]))
            .shared_secret("6f1ed002ab5595859014ebf0951522d9"),
    ];
    let mut nodes = Vec::new();
    for first in misconfigured {
        let first = first.cluster_settings(ClusterSettings::local()).start().await.unwrap();
        first.cluster().join([first.address(), ada.address()]).await.unwrap();
        nodes.push(first);
    }
    tokio::time::sleep(3 * ClusterSettings::local().join.seed_timeout).await;
    for first in &nodes {
        let problem = not_joined(first).await;
        assert_eq!(problem.cause, Some(Code::ClusterFormationBlocked), "{problem}");
        assert!(first.cluster().members().is_empty(), "{problem}");
    }
    // The operator can still force the node to form a cluster.
    nodes[3].cluster().join([nodes[3].address()]).await.unwrap();
    within("a cluster", nodes[3].cluster().when_up()).await.unwrap();
}

#[tokio::test]
async fn first_seed_forms_no_cluster_until_client_certificate_is_replaced() {
    let authority = Authority::new("the shop");
    let folder = tempfile::tempdir().unwrap();
    let [certificate, key, ca] = ["pem", "key", "ca"].map(|name| folder.path().join(name));
    let write = |usages| {
        let issued =
            authority.issue_with(&["127.0.0.1"], |params| params.extended_key_usages = usages);
        std::fs::write(&certificate, issued.certificate).unwrap();
        std::fs::write(&key, issued.key).unwrap();
    };
    write(vec![ExtendedKeyUsagePurpose::ClientAuth]);
    std::fs::write(&ca, authority.pem()).unwrap();
    let identity = Identity::from_pem_files(&certificate, &key, ca).unwrap();
    let first = builder(identity.clone()).cluster_settings(ClusterSettings::local());
    let first = first.start().await.unwrap();
    let absent = Net::Tcp.unused_address();
    let seeds = [first.address().to_string(), format!("tls://127.0.0.1:{}", absent.address.port())];
    first.cluster().join(seeds).await.unwrap();
    tokio::time::sleep(3 * ClusterSettings::local().join.seed_timeout).await;
    assert!(first.cluster().members().is_empty());
    write(Vec::new());
    identity.reload().unwrap();
    within("a cluster", first.cluster().when_up()).await.unwrap();
}

#[tokio::test]
async fn first_seed_with_a_different_scheme_forms_no_second_cluster() {
    let identity = Authority::new("the shop").identity(&["127.0.0.1"]);
    let start = async |scheme: &str| {
        let node = builder(identity.clone()).listen(format!("{scheme}://127.0.0.1:0"));
        node.allow_plaintext().cluster_settings(ClusterSettings::local()).start().await.unwrap()
    };
    let endpoint = |scheme, node: &Node| format!("{scheme}://127.0.0.1:{}", node.address().port());
    let mut nodes = Vec::new();
    for [own_scheme, other_scheme] in [["tls", "tcp"], ["tcp", "tls"]] {
        let first = start(own_scheme).await;
        let seed = start(other_scheme).await;
        let alone = start(own_scheme).await;
        first
            .cluster()
            .join([endpoint(own_scheme, &first), endpoint(own_scheme, &seed)])
            .await
            .unwrap();
        alone
            .cluster()
            .join([endpoint(own_scheme, &alone), endpoint(other_scheme, &alone)])
            .await
            .unwrap();
        nodes.push((first, alone, seed));
    }
    tokio::time::sleep(3 * ClusterSettings::local().join.seed_timeout).await;
    for (first, alone, _) in &nodes {
        let problem = not_joined(first).await;
        assert_eq!(problem.cause, Some(Code::ClusterFormationBlocked), "{problem}");
        assert!(first.cluster().members().is_empty(), "{problem}");
        within("the lone seed to form a cluster", alone.cluster().when_up()).await.unwrap();
    }
}

#[tokio::test]
async fn node_unreachable_at_its_advertised_address_cannot_join() {
    let authority = Authority::new("the shop");
    let ada = member(&authority, &[]).await;
    let elsewhere = builder(authority.identity(&["127.0.0.1"])).start().await.unwrap();
    let bob = builder(authority.identity(&["localhost"])).seeds([ada.address()]);
    let bob = bob.advertise(format!("tls://localhost:{}", elsewhere.address().port()));
    assert_not_admitted(&ada, &bob.start().await.unwrap()).await;
}

/// A custom transport that claims the `tls` scheme, but dials a node's plaintext port.
#[derive(Debug)]
struct FakeTls {
    tcp: TcpTransport,
    port: u16,
}

#[async_trait]
impl Transport for FakeTls {
    fn scheme(&self) -> &'static str {
        "tls"
    }

    fn privacy(&self) -> Privacy {
        Privacy::Encrypted
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        let endpoint = Endpoint::new("tcp", endpoint.host(), endpoint.port()).unwrap();
        self.tcp.listen(&endpoint).await
    }

    async fn dial(&self, _: &Address) -> Result<Link, TransportError> {
        self.tcp.dial(&format!("tcp://{SYSTEM}@127.0.0.1:{}", self.port).parse().unwrap()).await
    }
}

#[tokio::test]
async fn node_without_certificate_cannot_join_through_plaintext_port() {
    let authority = Authority::new("the shop");
    let ada = builder(authority.identity(&["127.0.0.1"])).also_listen("tcp://127.0.0.1:0");
    let ada = ada.start().await.unwrap();
    ada.cluster().join([ada.address()]).await.unwrap();
    within("ada to be up", ada.cluster().when_up()).await.unwrap();
    let fake_tls = FakeTls { tcp: TcpTransport::new(), port: ada.also_listens_on()[0].port() };
    let elsewhere = node(authority.identity(&["127.0.0.1"])).await;
    let bob = Node::builder(SYSTEM).listen("tls://127.0.0.1:0").settings(Settings::local());
    let bob = bob.advertise(format!("tls://localhost:{}", elsewhere.address().port()));
    let bob = bob.transport(fake_tls).seeds([ada.address()]).start().await.unwrap();
    assert_not_admitted(&ada, &bob).await;
}

/// Waits until the member `ada` has refused `bob`, which can connect to `ada` but cannot be dialled
/// back. Checks that both nodes report the problem.
async fn assert_not_admitted(ada: &Node, bob: &Node) {
    let mut events = ada.events();
    let reason = event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { peer, why: reason, .. } if peer == Some(bob.address()) => {
            Some(reason)
        }
        _ => None,
    });
    let reason = reason.await;
    assert!(
        reason.contains("does not answer at its address") && reason.contains("advertise"),
        "{reason}"
    );
    assert_eq!(ada.cluster().members().len(), 1);
    let refusal = single(&explained(ada).await, Code::HandshakeRefused, &bob.address());
    // No diagnostic code identifies this refusal or its advice, so check the text.
    assert!(refusal.message.contains("advertise"), "{refusal}");
    let advice = format!("after connecting to it at {}", bob.address());
    wait_for(bob, Code::NodeNotJoined, |problem| problem.message.contains(&advice)).await;
}

#[tokio::test]
async fn address_verification_dial_raises_no_extra_events() {
    let authority = Authority::new("the shop");
    let node = || {
        let builder = builder(authority.identity(&["127.0.0.1"]));
        builder.shared_secret("a secret of the shop, and a long one")
    };
    let ada = node().start().await.unwrap();
    let bob = node().start().await.unwrap();
    let mut events = [ada.events(), bob.events()];
    within("the join request", bob.cluster().join([ada.address()])).await.unwrap();
    within("bob to be up", bob.cluster().when_up()).await.unwrap();
    assert_eq!(ask(&bob, &double(&ada)).await, Ok(Doubled(8)));
    for events in &mut events {
        let mut seen = Vec::new();
        while let Ok(Some(Observed::Item(event))) = timeout(Duration::ZERO, events.next()).await {
            seen.push(event);
        }
        assert!(matches!(&seen[..], [NodeEvent::AssociationUp { .. }]), "{seen:?}");
    }
}

/// Issues a client-only certificate that names the host of the nodes.
fn client_certificate(authority: &Authority) -> crate::common::pki::Issued {
    authority.issue_with(&["127.0.0.1"], |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    })
}

async fn member(authority: &Authority, seeds: &[&Node]) -> Node {
    let builder = builder(authority.identity(&["127.0.0.1"]));
    let node = builder.seeds(seeds.iter().map(|seed| seed.address())).start().await.unwrap();
    if !seeds.is_empty() {
        within("the node to be up", node.cluster().when_up()).await.unwrap();
    }
    node
}

/// Sends forged membership messages of every kind, claiming for example that another cluster
/// exists, that all members are down, and that the client is joining.
fn send_forged_gossip(laptop: &Node, to: &Node, members: &[UniqueAddress]) {
    let from = laptop.unique_address();
    let contacts = vec![from.address().clone()];
    let stance = Stance::Fixed;
    let summary = ClusterSummary {
        cluster: ClusterId::new(1),
        speaker: from.clone(),
        size: 9,
        contacts,
        stance,
    };
    let mut state = Gossip::default();
    for member in members.iter().chain([&from]) {
        state.add(Member::joining(member.clone(), Profile::default())).unwrap();
    }
    for node in members {
        state.advance(node, MemberStatus::Down).unwrap();
    }
    state.stamp(&from, OwnMark::Give);
    let cluster = to.cluster().state().cluster().unwrap();
    let forged = SamplePdus { from, to: to.unique_address(), cluster, summary, state, number: 1 };
    for pdu in forged.into_pdus() {
        let mut bytes = Vec::new();
        encode(&pdu, &mut bytes).unwrap();
        laptop.gossip(&to.address(), &bytes).unwrap();
    }
}

#[tokio::test]
async fn peer_cannot_take_over_client_address() {
    let authority = Authority::new("the shop");
    let ada = node(authority.identity(&["127.0.0.1"])).await;
    let path = double(&ada);
    let admin = Tls::new(authority.identity(&["spiffe://shop/admin"]));
    let admin = Node::builder(SYSTEM).client().transport(admin).start().await.unwrap();
    assert_eq!(ask(&admin, &path).await, Ok(Doubled(8)));
    let client_actor = ada.resolve(double(&admin)).unwrap();
    let is_admitted = async |name: &str| {
        let impostor = builder(authority.identity(&[name]));
        let impostor =
            impostor.advertise(admin.address().endpoint().to_string()).start().await.unwrap();
        let uid = impostor.unique_address().uid();
        let mut events = ada.events();
        impostor.resolve(&path).unwrap().tell(&Double(4)).unwrap();
        let is_admitted = event(&mut events, |event| match event {
            NodeEvent::HandshakeRefused { uid: refused_uid, .. } if refused_uid == Some(uid) => {
                Some(false)
            }
            NodeEvent::AssociationUp { peer, .. } if peer.uid() == uid => Some(true),
            _ => None,
        });
        let is_admitted = is_admitted.await;
        impostor.shutdown(Duration::ZERO).await;
        is_admitted
    };
    assert!(!is_admitted("spiffe://shop/guest").await);
    assert!(
        !is_admitted("spiffe://shop/admin").await,
        "the same name must also be refused while the client is connected"
    );
    assert_eq!(client_actor.ask(&Double(4), Duration::from_secs(30)).await, Ok(Doubled(8)));
    admin.shutdown(Duration::from_secs(5)).await;
    assert!(
        !is_admitted("spiffe://shop/guest").await,
        "the node may still send to the stopped client's address"
    );
}

#[tokio::test]
async fn client_only_ca_with_the_name_of_the_root_admits_no_member() {
    let authority = Authority::new("the shop");
    let ada = member(&authority, &[]).await;
    let client_ca = authority.intermediate_with("the shop", |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    });
    let mut issued = client_ca.issue(&["127.0.0.1"]);
    issued.certificate += &client_ca.pem();
    let tls = Tls::new(authority.identity_of(&issued));
    let mut events = ada.events();
    let bob = Node::builder(SYSTEM).listen("tcp://127.0.0.1:0").transport(tls).allow_plaintext();
    let bob = bob.seeds([ada.address()]).start().await.unwrap();
    let reason = event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { why: reason, .. } => Some(reason),
        _ => None,
    });
    let reason = reason.await;
    assert!(reason.contains("client-only certificate"), "{reason}");
    assert!(bob.cluster().members().is_empty());
    let problem = not_joined(&bob).await;
    assert!(problem.cause.is_some_and(Code::is_authentication), "{problem:?}");
    assert!(problem.message.contains("cannot become a member"), "{problem}");
}
