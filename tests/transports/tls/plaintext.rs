//! Tests of the plaintext policy: a node with an encrypted transport never dials in plaintext,
//! unless plaintext is explicitly allowed.
//!
//! The mock plaintext transport only records the dialled endpoints, so no traffic leaves this
//! process.

use std::sync::{Arc, Mutex};

use tellwire::diagnostic::Code;
use tellwire::event::{NodeEvent, Reason};
use tellwire::membership::ClusterSettings;
use tellwire::node::{AskError, Context, NodeBuilder, Peers, StartError};
use tellwire::testkit::raw::RawPeer;
use tellwire::transport::{
    InProcessNetwork, Link, Listener, Privacy, Tls, Transport, TransportError,
};
use tellwire::{Address, Endpoint, Node, UniqueAddress};

use super::{ask, builder, double};
use crate::common::diagnostics::{explained, not_joined, single, wait_for};
use crate::common::pki::Authority;
use crate::common::{Double, Doubled, LONG, Net, Note, SYSTEM, Text, event, until, within};

#[derive(Debug, Clone, Default)]
struct DialRecorder(Arc<Mutex<Vec<String>>>);

#[async_trait::async_trait]
impl Transport for DialRecorder {
    fn scheme(&self) -> &'static str {
        "tcp"
    }

    fn privacy(&self) -> Privacy {
        Privacy::Plaintext
    }

    async fn listen(&self, _: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        Err(TransportError::Closed)
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        self.0.lock().unwrap().push(to.endpoint().to_string());
        Err(TransportError::Closed)
    }
}

impl DialRecorder {
    fn contains(&self, endpoint: &str) -> bool {
        self.0.lock().unwrap().iter().any(|dialled| dialled == endpoint)
    }
}

fn tls(authority: &Authority) -> (NodeBuilder, DialRecorder) {
    let dials = DialRecorder::default();
    (builder(authority.identity(&["127.0.0.1"])).transport(dials.clone()), dials)
}

const REMOTE_ACTOR: &str = "tcp://Test@till.shop:2551/user/till";

#[tokio::test]
async fn plaintext_dial_to_remote_host_is_refused_and_names_setting() {
    let (ada, dials) = tls(&Authority::new("the shop"));
    let ada = ada.start().await.unwrap();
    let mut events = ada.events();
    let till = ada.resolve(REMOTE_ACTOR).unwrap();
    till.tell(&Note { from: 0, seq: 0 }).unwrap();
    let refused = event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { why: reason, .. } => Some(reason),
        _ => None,
    });
    let reason = refused.await;
    assert!(reason.contains("till.shop") && reason.contains("allow_plaintext"), "{reason}");
    // Every further dial fails with the same error.
    for _ in 0..2 {
        let error = till.ask_if_up::<_, Doubled>(&Double(4), LONG).await.unwrap_err();
        assert!(error.to_string().contains("allow_plaintext"), "{error}");
    }
    assert!(!dials.contains("tcp://till.shop:2551"));
}

#[tokio::test]
async fn encrypted_transport_forbids_plaintext_even_on_loopback() {
    let authority = Authority::new("the shop");
    let (ada, _) = tls(&authority);
    let refused = ada.listen("tcp://127.0.0.1:0").start().await.unwrap_err();
    assert!(matches!(refused, StartError::Unencrypted { .. }), "{refused}");
    let (ada, _) = tls(&authority);
    let refused = ada.advertise("tcp://localhost:2551").start().await.unwrap_err();
    assert!(matches!(refused, StartError::Unencrypted { .. }), "{refused}");

    let (ada, dials) = tls(&authority);
    let ada = ada.start().await.unwrap();
    ada.cluster().join([ada.address()]).await.unwrap();
    let loopback = ada.resolve("tcp://Test@127.0.0.1:7/user/till").unwrap();
    let error = loopback.ask_if_up::<_, Doubled>(&Double(4), LONG).await.unwrap_err();
    assert!(error.to_string().contains("allow_plaintext"), "{error}");
    assert!(!dials.contains("tcp://127.0.0.1:7"));

    // A node with a plaintext address cannot become a member, even with a valid certificate.
    let mut events = ada.events();
    let bob = builder(authority.identity(&["127.0.0.1"])).listen("tcp://127.0.0.1:0");
    let bob = bob.allow_plaintext().seeds([ada.address()]).start().await.unwrap();
    let refused = event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { why: reason, .. } => Some(reason),
        _ => None,
    });
    let reason = refused.await;
    assert!(reason.contains("allow_plaintext") && !reason.contains("firewall"), "{reason}");
    assert_eq!(ada.cluster().members().len(), 1);
    wait_for(&bob, Code::NodeNotJoined, |problem| problem.message.contains("`allow_plaintext`"))
        .await;

    // After the peer has stopped, forbidden dials of its address cause no further refusal event.
    let gone = ada.resolve(bob.path("/user/till").unwrap()).unwrap();
    bob.shutdown(std::time::Duration::ZERO).await;
    while !gone
        .ask_if_up::<_, Doubled>(&Double(4), LONG)
        .await
        .unwrap_err()
        .to_string()
        .contains("allow_plaintext")
    {}
    ada.shutdown(LONG).await;
    while let Some(event) = events.next().await {
        if let tellwire::node::Observed::Item(NodeEvent::HandshakeRefused {
            peer,
            uid: None,
            why: reason,
        }) = event
        {
            assert_ne!(peer, Some(bob.address()), "{reason}");
        }
    }
}

#[tokio::test]
async fn node_with_remote_plaintext_address_cannot_join() {
    let authority = Authority::new("the shop");
    let (ada, dials) = tls(&authority);
    let ada = ada.start().await.unwrap();
    ada.cluster().join([ada.address()]).await.unwrap();
    within("ada to be up", ada.cluster().when_up()).await.unwrap();
    let mut events = ada.events();
    let bob = builder(authority.identity(&["127.0.0.1", "till.shop"])).seeds([ada.address()]);
    let bob = bob.listen("tcp://127.0.0.1:0").advertise("tcp://till.shop:2551");
    let bob = bob.allow_plaintext().start().await.unwrap();
    let refused = event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { peer, why: reason, .. } if peer == Some(bob.address()) => {
            Some(reason)
        }
        _ => None,
    });
    let cluster = bob.cluster();
    let reason = tokio::select! {
        reason = refused => reason,
        up = cluster.when_up() => panic!("{up:?}"),
    };
    assert!(
        reason.contains("may not be dialled") && reason.contains("allow_plaintext"),
        "{reason}"
    );
    assert_eq!(ada.cluster().members().len(), 1);
    assert!(!dials.contains("tcp://till.shop:2551"));
}

#[tokio::test]
async fn remote_seed_is_not_dialled_in_plaintext() {
    let (ada, dials) = tls(&Authority::new("the shop"));
    let ada = ada.seeds(["tcp://till.shop:2551"]).start().await.unwrap();
    let error = within("the join to fail", ada.cluster().when_up()).await.unwrap_err().to_string();
    assert!(error.contains("allow_plaintext"), "{error}");
    assert!(!dials.contains("tcp://till.shop:2551"));
}

#[tokio::test]
async fn first_seed_that_may_dial_no_other_seed_forms_a_cluster_only_on_request() {
    let authority = Authority::new("the shop");
    let start_first_seed = async |others: &[&str]| {
        let node = tls(&authority).0.cluster_settings(ClusterSettings::local());
        let node = node.start().await.unwrap();
        let endpoint = node.address().endpoint().to_string();
        node.cluster().join([&[&*endpoint], others].concat()).await.unwrap();
        node
    };
    let ada = start_first_seed(&["tcp://till.shop:2551"]).await;
    // Bob also has a seed that may be dialled but does not answer.
    let absent = Net::tls().unused_address().address.endpoint().to_string();
    let bob = start_first_seed(&["tcp://till.shop:2551", &absent]).await;
    within("a cluster", bob.cluster().when_up()).await.unwrap();
    tokio::time::sleep(2 * ClusterSettings::local().join.seed_timeout).await;
    let problem = not_joined(&ada).await;
    assert!(ada.cluster().members().is_empty(), "{problem}");
    assert_eq!(problem.cause, Some(Code::ClusterFormationBlocked), "{problem}");
    assert!(problem.message.contains("allow_plaintext"), "{problem}");
    ada.cluster().join([ada.address().to_string()]).await.unwrap();
    until("a cluster", || !ada.cluster().members().is_empty()).await;
}

#[tokio::test]
async fn path_supplied_by_peer_is_not_dialled_in_plaintext() {
    let authority = Authority::new("the shop");
    let (ada, dials) = tls(&authority);
    let ada = ada.start().await.unwrap();
    let forward = async |Text(to): Text, cx: &mut Context| {
        let target = cx.resolve(to).unwrap();
        cx.forward(&target, &Note { from: 0, seq: 0 }).unwrap();
    };
    ada.spawn("/user/relay", forward).unwrap();
    let bob = super::node(authority.identity(&["127.0.0.1"])).await;
    let relay = bob.resolve(ada.path("/user/relay").unwrap()).unwrap();
    relay.tell(&Text(REMOTE_ACTOR.to_owned())).unwrap();
    let till = "tcp://Test@till.shop:2551".parse().unwrap();
    let refused = || {
        let mut known = ada.associations().into_iter();
        known.any(|association| association.address == till && association.last_failure.is_some())
    };
    until("the refusal", refused).await;
    assert!(!dials.contains("tcp://till.shop:2551"));
}

#[tokio::test]
async fn peer_with_duplicate_uid_is_not_dialled_back_in_plaintext() {
    let authority = Authority::new("the shop");
    let (ada, dials) = tls(&authority);
    let ada = ada.start().await.unwrap();
    let till = "tcp://Test@till.shop:2551".parse().unwrap();
    let claimed = UniqueAddress::new(till, ada.unique_address().uid());
    let till = Tls::new(authority.identity(&["till.shop"]));
    let mut till = RawPeer::dial(&till, &ada.address(), claimed).await.unwrap();
    let mut events = ada.events();
    till.send_hello().await;
    let refused = event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { why: reason, .. } => Some(reason),
        _ => None,
    });
    assert!(refused.await.contains("same UID"));
    assert!(!dials.contains("tcp://till.shop:2551"));
}

#[tokio::test]
async fn tls_mismatch_is_resolved_when_the_peer_answers_over_tls() {
    let authority = Authority::new("the shop");
    let ada = builder(authority.identity(&["127.0.0.1"])).allow_plaintext().start().await.unwrap();
    let bob = super::node(authority.identity(&["127.0.0.1"])).await;
    let as_tcp = Address::new("tcp", SYSTEM, "127.0.0.1", bob.address().port()).unwrap();
    let target = ada.resolve(format!("{as_tcp}/user/double")).unwrap();
    target.ask_if_up::<_, Doubled>(&Double(4), LONG).await.unwrap_err();
    let refusal = single(&explained(&ada).await, Code::HandshakeRefused, &as_tcp);
    assert_eq!(refusal.cause, Some(Code::TlsMismatch), "{refusal}");
    assert_eq!(ask(&ada, &double(&bob)).await, Ok(Doubled(8)));
    assert_eq!(explained(&ada).await, []);
}

#[tokio::test]
async fn plaintext_is_used_if_allowed_or_without_encrypted_transport() {
    let (ada, ada_dials) = tls(&Authority::new("the shop"));
    let ada = ada.allow_plaintext().start().await.unwrap();
    let client_dials = DialRecorder::default();
    let client =
        Node::builder(SYSTEM).client().transport(client_dials.clone()).start().await.unwrap();
    for (node, dials) in [(&ada, ada_dials), (&client, client_dials)] {
        node.resolve(REMOTE_ACTOR).unwrap().tell(&Note { from: 0, seq: 0 }).unwrap();
        until("the dial", || dials.contains("tcp://till.shop:2551")).await;
    }
    assert_eq!(ask(&ada, &double(&ada)).await, Ok(Doubled(8)));
}

#[tokio::test]
async fn local_peer_dialled_in_plaintext_is_not_trusted() {
    // Add an endpoint that is unencrypted, but not open to everyone.
    let ada = builder(Authority::new("the shop").identity(&["127.0.0.1"]));
    let ada = ada.transport(InProcessNetwork::new()).also_listen("mem://ada:1");
    let ada = ada.allow_plaintext().start().await.unwrap();
    let reply = async |number: u32, cx: &mut Context| cx.reply(&number);
    for (path, peers) in [("/user/trusted", Peers::Trusted), ("/user/local", Peers::Local)] {
        ada.actor::<u32, _>(path, reply).accept::<u32>().only_from(peers).spawn().unwrap();
    }
    let untrusted_tls = Tls::new(Authority::new("anybody").identity(&["127.0.0.1"]));
    let untrusted = Net::Tcp.builder().transport(untrusted_tls).allow_plaintext();
    let untrusted = untrusted.start().await.unwrap();
    let helper = untrusted.spawn("/user/helper", reply).unwrap();
    let ask = async |from: &Node, path: String| {
        from.resolve(path).unwrap().ask::<u32, u32>(&7, LONG).await
    };
    assert_eq!(ask(&ada, helper.path().to_string()).await, Ok(7));
    assert_eq!(ask(&untrusted, format!("{}/user/local", ada.address())).await, Ok(7));
    let mut letters = ada.dead_letters();
    let refused = ask(&untrusted, format!("{}/user/trusted", ada.address())).await;
    assert_eq!(refused, Err(AskError::Failed(Reason::NotAccepted)));
    let letter = format!("{:?}", letters.next().await);
    assert!(letter.contains("without encryption, because any user"), "{letter}");
}
