//! Tests of the TLS transport, whose nodes authenticate each other with certificates.

mod certificate_selection;
mod clients;
pub(crate) mod files;
mod plaintext;
mod refusals;

use std::time::Duration;

use crate::common::diagnostics::not_joined;
use crate::common::log::Log;
use crate::common::pki::{Authority, Issued};
use crate::common::{
    Double, Doubled, LONG, Note, SYSTEM, association, collector, event, long_link_timeouts, until,
    within,
};
use tellwire::Node;
use tellwire::diagnostic::Code;
use tellwire::event::{NodeEvent, Reason};
use tellwire::node::{AskError, Context, InboundTell, NodeBuilder, RemoteMessageSink};
use tellwire::settings::Preset;
use tellwire::testkit::reserve_endpoint;
use tellwire::transport::{Identity, Tls};
use tokio::sync::mpsc;

/// Returns a builder for a node on the loopback interface, with timeouts long enough for a busy
/// machine.
fn builder(identity: Identity) -> NodeBuilder {
    let builder =
        Node::builder(SYSTEM).listen(reserve_endpoint("tls")).settings(long_link_timeouts());
    builder.transport(Tls::new(identity))
}

async fn node(identity: Identity) -> Node {
    builder(identity).start().await.unwrap()
}

/// Starts an actor that doubles numbers, and returns its path.
fn double(node: &Node) -> String {
    let actor = async |Double(number): Double, cx: &mut Context| cx.reply(&Doubled(2 * number));
    node.spawn("/user/double", actor).unwrap();
    node.path("/user/double").unwrap().to_string()
}

async fn ask(node: &Node, path: &str) -> Result<Doubled, AskError> {
    node.resolve(path).unwrap().ask(&Double(4), LONG).await
}

#[tokio::test]
async fn nodes_join_communicate_and_see_peer_certificate_names() {
    let authority = Authority::new("the shop");
    let ada = node(authority.identity(&["ada.shop", "127.0.0.1"])).await;
    let bob = authority.identity(&["127.0.0.1", "spiffe://shop/bob"]);
    let bob = builder(bob).seeds([ada.address()]).start().await.unwrap();
    within("bob to be up", bob.cluster().when_up()).await.unwrap();
    assert_eq!(ask(&bob, &double(&ada)).await, Ok(Doubled(8)));
    assert_eq!(ask(&ada, &double(&bob)).await, Ok(Doubled(8)));
    assert_eq!(association(&bob, &ada.address()).peer_names, ["ada.shop", "127.0.0.1"]);
    assert_eq!(association(&ada, &bob.address()).peer_names, ["127.0.0.1", "spiffe://shop/bob"]);
}

/// A sink that reports the names in each sender's certificate.
struct PeerNamesSink(mpsc::UnboundedSender<Vec<String>>);

impl RemoteMessageSink for PeerNamesSink {
    fn deliver(&self, tell: InboundTell<'_>) -> Result<(), tellwire::node::DeliverError> {
        self.0.send(tell.peer_names.to_vec()).map_err(|_| Reason::SinkRefused.into())
    }
}

#[tokio::test]
async fn sink_sees_sender_certificate_names() {
    let authority = Authority::new("the shop");
    let (names, mut seen) = mpsc::unbounded_channel();
    let ada = builder(authority.identity(&["127.0.0.1"]))
        .sink(PeerNamesSink(names))
        .start()
        .await
        .unwrap();
    let bob = node(authority.identity(&["127.0.0.1", "bob.shop"])).await;
    let path = ada.path("/user/anybody").unwrap();
    bob.resolve(path).unwrap().tell(&Note { from: 0, seq: 0 }).unwrap();
    assert_eq!(within("the tell", seen.recv()).await.unwrap(), ["127.0.0.1", "bob.shop"]);
}

#[tokio::test]
async fn seed_can_be_dialled_by_name_missing_from_its_certificate() {
    let authority = Authority::new("the shop");
    let ada = node(authority.identity(&["127.0.0.1"])).await;
    let seed = format!("tls://localhost:{}", ada.address().port());
    let bob = builder(authority.identity(&["127.0.0.1"])).seeds([seed]).start().await.unwrap();
    within("bob to be up", bob.cluster().when_up()).await.unwrap();
    assert_eq!(ada.cluster().members().len(), 2);
}

#[tokio::test]
async fn client_certificate_needs_no_host_name() {
    let authority = Authority::new("the shop");
    let ada = node(authority.identity(&["127.0.0.1"])).await;
    let client = Node::builder(SYSTEM).client();
    let client = client.transport(Tls::new(authority.identity(&["a-laptop"])));
    assert_eq!(ask(&client.start().await.unwrap(), &double(&ada)).await, Ok(Doubled(8)));
}

#[tokio::test]
async fn anonymous_clients_are_served_when_allowed() {
    let authority = Authority::new("the shop");
    let tls = Tls::new(authority.identity(&["127.0.0.1"])).allow_anonymous_clients();
    let ada =
        Node::builder(SYSTEM).listen("tls://127.0.0.1:0").transport(tls).start().await.unwrap();
    let file = files::TempDir::new();
    let ca_file = file.write("ca.pem", authority.pem());
    let client = Node::builder(SYSTEM).client();
    let client = client.transport(Tls::new(Identity::anonymous(ca_file).unwrap()));
    assert_eq!(ask(&client.start().await.unwrap(), &double(&ada)).await, Ok(Doubled(8)));
}

#[tokio::test]
async fn new_and_existing_links_use_reloaded_certificate() {
    let authority = Authority::new("the shop");
    let folder = files::TempDir::new();
    let write = |issued: &Issued| {
        folder.write("node.pem", &issued.certificate);
        folder.write("node.key", &issued.key);
    };
    write(&authority.issue(&["127.0.0.1", "old.shop"]));
    folder.write("ca.pem", authority.pem());
    let identity = folder.identity().unwrap();
    let ada = node(identity.clone()).await;
    let bob = authority.identity(&["127.0.0.1"]);
    let eve = authority.identity(&["127.0.0.1"]);
    let bob = node(bob).await;
    let eve = node(eve).await;
    let double = double(&ada);
    assert_eq!(ask(&bob, &double).await, Ok(Doubled(8)));

    write(&authority.issue(&["127.0.0.1", "new.shop"]));
    identity.reload().unwrap();
    assert_eq!(ask(&eve, &double).await, Ok(Doubled(8)));
    assert_eq!(association(&eve, &ada.address()).peer_names, ["127.0.0.1", "new.shop"]);
    let is_renewed = || association(&bob, &ada.address()).peer_names == ["127.0.0.1", "new.shop"];
    until("the existing link to be replaced", is_renewed).await;
    assert_eq!(ask(&bob, &double).await, Ok(Doubled(8)));

    // Simulate a partial update: the certificate is new, but the key has not been written yet.
    folder.write("node.pem", &authority.issue(&["127.0.0.1", "later.shop"]).certificate);
    assert!(identity.reload().unwrap_err().to_string().contains("does not match any certificate"));
    let dan = node(authority.identity(&["127.0.0.1"])).await;
    assert_eq!(ask(&dan, &double).await, Ok(Doubled(8)));
    assert_eq!(association(&dan, &ada.address()).peer_names, ["127.0.0.1", "new.shop"]);
}

#[tokio::test]
async fn expiring_or_misnamed_certificate_raises_event() {
    let authority = Authority::new("the shop");
    let issued = authority.issue_with(&["web-1.shop"], |params| {
        params.not_after =
            (std::time::SystemTime::now() + Duration::from_secs(13 * DAY_SECS)).into();
    });
    let ada = node(authority.identity_of(&issued)).await;
    let mut events = ada.events();
    let certificate_warning = |event| match event {
        NodeEvent::Certificate { why: reason } => Some(reason),
        _ => None,
    };
    let soon = event(&mut events, certificate_warning).await;
    assert!(soon.contains("expires soon: it is valid from 1975-01-01T00:00:00Z until "), "{soon}");
    let misnamed = event(&mut events, certificate_warning).await;
    assert!(misnamed.contains("is valid for web-1.shop but not for 127.0.0.1"), "{misnamed}");
}

#[tokio::test]
async fn cluster_migrates_from_tcp_to_tls_node_by_node() {
    let authority = Authority::new("the shop");
    let tls = || Tls::new(authority.identity(&["127.0.0.1"]));
    let start = async |scheme: &str, seeds: &[&Node]| {
        let builder = Node::builder(SYSTEM).listen(reserve_endpoint(scheme));
        let builder = builder.preset(Preset::Local).transport(tls()).allow_plaintext();
        let node = builder.seeds(seeds.iter().map(|seed| seed.address())).start().await.unwrap();
        within("the node to be up", node.cluster().when_up()).await.unwrap();
        node
    };
    let first = Node::builder(SYSTEM).listen(reserve_endpoint("tcp")).preset(Preset::Local);
    let mut nodes = vec![first.transport(tls()).allow_plaintext().start().await.unwrap()];
    for _ in 0..2 {
        let node = start("tcp", &[&nodes[0]]).await;
        nodes.push(node);
    }
    for _ in 0..3 {
        let report = nodes.remove(0).shutdown(LONG).await;
        assert!(report.in_time, "{report:?}");
        let node = start("tls", &[&nodes[0], &nodes[1]]).await;
        assert_eq!(ask(&node, &double(&nodes[0])).await, Ok(Doubled(8)));
        nodes[0].unregister("/user/double").unwrap();
        nodes.push(node);
    }
    let is_migrated = |node: &Node| {
        let members = node.cluster().members();
        members.len() == 3 && members.iter().all(|member| member.node().address().scheme() == "tls")
    };
    until("all members to use TLS", || nodes.iter().all(is_migrated)).await;
}

#[tokio::test]
async fn node_joins_through_additional_endpoint() {
    let authority = Authority::new("the shop");
    let ada = builder(authority.identity(&["127.0.0.1"])).also_listen("tcp://127.0.0.1:0");
    let ada = ada.start().await.unwrap();
    let seeds = ada.also_listens_on();
    assert_eq!((seeds.len(), seeds[0].scheme()), (1, "tcp"));
    let bob = builder(authority.identity(&["127.0.0.1"])).allow_plaintext();
    let bob = bob.seeds(seeds).start().await.unwrap();
    within("bob to be up", bob.cluster().when_up()).await.unwrap();
    assert_eq!(bob.cluster().members().len(), 2);
}

#[tokio::test]
async fn endpoints_without_client_authentication_are_logged() {
    let authority = Authority::new("the shop");
    let log = Log::with_level(tracing::Level::INFO);
    let ada = builder(authority.identity(&["127.0.0.1"])).start().await.unwrap();
    assert!(!log.text().contains("certificate"), "{}", log.text());
    let tls = Tls::new(authority.identity(&["127.0.0.1"])).allow_anonymous_clients();
    let bob = Node::builder(SYSTEM).listen("tls://127.0.0.1:0").transport(tls);
    let bob = bob.also_listen("tcp://127.0.0.1:0").start().await.unwrap();
    let tls = bob.listens_on().to_string();
    let tcp = bob.also_listens_on()[0].to_string();
    for (endpoint, expected) in
        [(tls, "anonymous TLS clients"), (tcp, "without encryption or certificates")]
    {
        let is_match = |line: &str| line.contains(&endpoint) && line.contains(expected);
        assert_eq!(log.text().lines().filter(|line| is_match(line)).count(), 1, "{}", log.text());
    }
    drop(ada);
}

#[tokio::test]
async fn node_without_a_transport_for_its_seed_reports_the_cause() {
    let authority = Authority::new("the shop");
    let ada = builder(authority.identity(&["127.0.0.1"])).also_listen("tcp://127.0.0.1:0");
    let ada = ada.start().await.unwrap();
    let bob = Node::builder(SYSTEM).listen("tcp://127.0.0.1:0").preset(Preset::Local);
    let bob = bob.seeds(ada.also_listens_on()).start().await.unwrap();
    let refused = within("an error", bob.cluster().when_up()).await.unwrap_err().to_string();
    assert!(refused.contains("no transport for scheme `tls`"), "{refused}");
    let problem = not_joined(&bob).await;
    assert_eq!(problem.cause, Some(Code::LinkNoTransport), "{problem}");
}

#[tokio::test]
async fn long_stream_of_sends_arrives_in_order() {
    let authority = Authority::new("the shop");
    let ada = node(authority.identity(&["127.0.0.1"])).await;
    let bob = node(authority.identity(&["127.0.0.1"])).await;
    let (notes, mut seen) = collector::<Note>();
    let notes = bob.resolve(ada.register("/user/notes", notes).unwrap()).unwrap();
    for seq in 0..50_000 {
        notes.send(&Note { from: 0, seq }).await.unwrap();
    }
    for seq in 0..50_000 {
        assert_eq!(seen.next().await.seq, seq);
    }
    until("all deliveries to be counted", || ada.stats().delivered == 50_000).await;
}

const DAY_SECS: u64 = 24 * 60 * 60;
