//! Tests of the QUIC transport, whose nodes authenticate each other with certificates.

use std::net::UdpSocket;
use std::time::{Duration, SystemTime};

use crate::common::pki::{Authority, Issued};
use crate::common::{
    Double, Doubled, LONG, Net, SYSTEM, Text, WrappedTransport, association, collector, event,
    long_link_timeouts, within,
};
use rcgen::ExtendedKeyUsagePurpose;
use tellwire::event::NodeEvent;
use tellwire::node::{AskError, Context, GossipSink, NodeBuilder};
use tellwire::testkit::reserve_endpoint;
use tellwire::transport::{Identity, Link, Quic};
use tellwire::{ActorPath, Address, Node, UniqueAddress};
use tokio::io::{copy_bidirectional, join, split};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};

/// Returns a builder for a node on the loopback interface, with timeouts long enough for a busy
/// machine.
fn builder(identity: Identity) -> NodeBuilder {
    builder_at("quic://127.0.0.1:0", identity)
}

fn builder_at(endpoint: impl ToString, identity: Identity) -> NodeBuilder {
    let builder = Node::builder(SYSTEM).listen(endpoint).settings(long_link_timeouts());
    builder.transport(Quic::new(identity))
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

/// Sends an ask that must fail in the handshake, and returns the reasons reported by `guest` and by
/// `host`.
async fn refusal_reasons(guest: &Node, host: &Node, target: &str) -> [String; 2] {
    let mut events = host.events();
    let path: ActorPath = target.parse().unwrap();
    let target = guest.resolve(&path).unwrap();
    target.ask_if_up::<_, Doubled>(&Double(4), LONG).await.unwrap_err();
    let guest_reason = association(guest, path.address().unwrap()).last_failure.unwrap();
    let host_reason = event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { why: reason, .. } => Some(reason),
        _ => None,
    });
    [guest_reason, host_reason.await]
}

#[tokio::test]
async fn nodes_join_communicate_and_see_peer_certificate_names() {
    let authority = Authority::new("the shop");
    let ada = node(authority.identity(&["ada.shop", "127.0.0.1"])).await;
    let seed = format!("quic://localhost:{}", ada.address().port());
    let bob = authority.identity(&["127.0.0.1", "spiffe://shop/bob"]);
    let bob = builder(bob).seeds([seed]).start().await.unwrap();
    within("bob to be up", bob.cluster().when_up()).await.unwrap();
    assert_eq!(ask(&bob, &double(&ada)).await, Ok(Doubled(8)));
    assert_eq!(ask(&ada, &double(&bob)).await, Ok(Doubled(8)));
    assert_eq!(association(&bob, &ada.address()).peer_names, ["ada.shop", "127.0.0.1"]);
    assert_eq!(association(&ada, &bob.address()).peer_names, ["127.0.0.1", "spiffe://shop/bob"]);
}

#[tokio::test]
async fn invalid_certificate_is_refused_and_both_sides_report_reason() {
    let ours = Authority::new("the shop");
    let theirs = Authority::new("another shop");
    let host = node(ours.identity(&["127.0.0.1"])).await;
    let path = double(&host);
    let untrusted = theirs.issue(&["127.0.0.1"]);
    // This identity trusts our CA, but its certificate was issued by another CA.
    let untrusted = Identity::from_pem(&untrusted.certificate, &untrusted.key, ours.pem()).unwrap();
    // The CA was recreated with the same name and a new key.
    let recreated_ca = Authority::new("the shop").issue(&["127.0.0.1"]);
    let recreated_ca =
        Identity::from_pem(&recreated_ca.certificate, &recreated_ca.key, ours.pem()).unwrap();
    let day = Duration::from_secs(24 * 60 * 60);
    let expired = ours.issue_with(&["127.0.0.1"], |params| {
        params.not_after = (SystemTime::now() - day).into();
    });
    let early = ours.issue_with(&["127.0.0.1"], |params| {
        params.not_before = (SystemTime::now() + day).into();
    });
    let server = ours.issue_with(&["127.0.0.1"], |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    });
    for (identity, [guest_reason, host_reason]) in [
        (untrusted, ["does not trust the CA", "is not signed by a CA that this node trusts"]),
        (recreated_ca, ["a different CA with the same name", "is signed by a different CA"]),
        (theirs.identity(&["127.0.0.1"]), ["is not signed by a CA", "does not trust the CA"]),
        (ours.identity_of(&expired), ["this node has expired: it was", "peer has expired: it was"]),
        (ours.identity_of(&early), ["this node is not valid yet: it", "peer is not valid yet: it"]),
        (ours.identity_of(&server), ["rejected the handshake", "needs serverAuth and clientAuth"]),
        (ours.identity(&["10.0.0.7"]), ["names 10.0.0.7", "names 10.0.0.7"]),
    ] {
        let reasons = refusal_reasons(&node(identity).await, &host, &path).await;
        assert!(reasons[0].contains(guest_reason), "{guest_reason}: {}", reasons[0]);
        assert!(reasons[1].contains(host_reason), "{host_reason}: {}", reasons[1]);
    }
    assert_eq!(host.stats().tells_received, 0);
}

#[tokio::test]
async fn node_unreachable_at_its_advertised_address_cannot_join() {
    let authority = Authority::new("the shop");
    let [ada, elsewhere] = [
        node(authority.identity(&["127.0.0.1"])).await,
        node(authority.identity(&["127.0.0.1"])).await,
    ];
    let bob = builder(authority.identity(&["localhost"])).seeds([ada.address()]);
    let bob = bob.advertise(format!("quic://localhost:{}", elsewhere.address().port()));
    let mut events = ada.events();
    let bob = bob.start().await.unwrap();
    let reason = event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { peer, why: reason, .. } if peer == Some(bob.address()) => {
            Some(reason)
        }
        _ => None,
    });
    let reason = reason.await;
    assert!(reason.contains("does not answer at its address"), "{reason}");
    assert_eq!(ada.cluster().members().len(), 1);
}

#[tokio::test]
async fn server_with_wrong_certificate_name_receives_no_messages() {
    let authority = Authority::new("the shop");
    let impostor = node(authority.identity(&["db.shop"])).await;
    let path = double(&impostor);
    let guest = node(authority.identity(&["127.0.0.1"])).await;
    let [guest_reason, _] = refusal_reasons(&guest, &guest, &path).await;
    assert!(guest_reason.contains("names db.shop"), "{guest_reason}");
    assert_eq!(impostor.stats().tells_received, 0);
}

#[tokio::test]
async fn new_links_use_reloaded_certificate_files() {
    let authority = Authority::new("the shop");
    let folder = std::env::temp_dir().join(format!("tellwire-quic-{}", std::process::id()));
    std::fs::create_dir_all(&folder).unwrap();
    let [certificate, key, ca] = ["node.pem", "node.key", "ca.pem"].map(|name| folder.join(name));
    let write = |issued: &Issued| {
        std::fs::write(&certificate, &issued.certificate).unwrap();
        std::fs::write(&key, &issued.key).unwrap();
    };
    write(&authority.issue(&["127.0.0.1", "old.shop"]));
    std::fs::write(&ca, authority.pem()).unwrap();
    let identity = Identity::from_pem_files(&certificate, &key, &ca).unwrap();
    let ada = node(identity.clone()).await;
    let path = double(&ada);
    for name in ["old.shop", "new.shop"] {
        write(&authority.issue(&["127.0.0.1", name]));
        identity.reload().unwrap();
        let bob = node(authority.identity(&["127.0.0.1"])).await;
        assert_eq!(ask(&bob, &path).await, Ok(Doubled(8)));
        assert_eq!(association(&bob, &ada.address()).peer_names, ["127.0.0.1", name]);
    }
    std::fs::remove_dir_all(&folder).unwrap();
}

/// Starts a node with a doubling actor in a dedicated runtime. Dropping the runtime kills the node
/// without notifying its peers.
fn killable_node(endpoint: String, identity: Identity) -> (Runtime, Address) {
    let runtime = Runtime::new().unwrap();
    let started = runtime.block_on(async {
        // Retry, because the previous node on this port may not have closed its socket yet.
        let start = async {
            loop {
                if let Ok(node) = builder_at(endpoint.clone(), identity.clone()).start().await {
                    return node;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let node = within("the port", start).await;
        double(&node);
        let address = node.address();
        // Keep the node alive as long as the runtime.
        tokio::spawn(async move {
            let _node = node;
            std::future::pending::<()>().await;
        });
        address
    });
    (runtime, started)
}

#[test]
fn killed_node_is_reachable_again_after_restart() {
    let authority = Authority::new("the shop");
    let identity = || authority.identity(&["127.0.0.1"]);
    let (runtime, ada) = killable_node(reserve_endpoint("quic"), identity());
    let path = format!("{ada}/user/double");
    let survivor = Runtime::new().unwrap();
    let bob = survivor.block_on(node(identity()));
    assert_eq!(survivor.block_on(ask(&bob, &path)), Ok(Doubled(8)));
    drop(runtime);
    let (_runtime, restarted) = killable_node(ada.endpoint().to_string(), identity());
    assert_eq!(restarted, ada);
    survivor.block_on(within("a reply from the restarted node", async {
        while ask(&bob, &path).await != Ok(Doubled(8)) {}
    }));
}

/// A gossip sink that forwards each PDU to a channel.
struct GossipChannel(mpsc::UnboundedSender<Vec<u8>>);

impl GossipSink for GossipChannel {
    fn receive(&self, _: &UniqueAddress, pdu: &[u8]) {
        self.0.send(pdu.to_vec()).unwrap();
    }
}

/// Wraps `link` so that its bulk stream is blocked until `gate` opens.
fn gate_bulk_stream(mut gate: watch::Receiver<bool>, mut link: Link) -> Link {
    let (near, mut far) = tokio::io::duplex(4096);
    let (reader, writer) = link.take_bulk_stream().unwrap();
    tokio::spawn(async move {
        gate.wait_for(|is_open| *is_open).await.unwrap();
        copy_bidirectional(&mut far, &mut join(reader, writer)).await
    });
    let (reader, writer) = split(near);
    link.with_bulk_stream(reader, writer)
}

#[tokio::test]
async fn stalled_bulk_stream_blocks_same_target_but_not_gossip() {
    let net = Net::quic();
    let (gate, closed) = watch::channel(false);
    let gated = WrappedTransport::over(&net, move |link| gate_bulk_stream(closed.clone(), link));
    let (ada_gossip, mut at_ada) = mpsc::unbounded_channel();
    let (bob_gossip, mut at_bob) = mpsc::unbounded_channel();
    let mut settings = long_link_timeouts();
    // A message that stalls for the liveness timeout would close the link.
    settings.association.liveness_timeout = LONG;
    let ada = net.builder_over(gated).settings(settings.clone()).gossip(GossipChannel(ada_gossip));
    let bob = net.builder().settings(settings).gossip(GossipChannel(bob_gossip));
    let ada = ada.start().await.unwrap();
    let bob = bob.start().await.unwrap();
    assert_eq!(ask(&ada, &double(&bob)).await, Ok(Doubled(8)));
    assert_eq!(ask(&bob, &double(&ada)).await, Ok(Doubled(8)));

    let mut inboxes = Vec::new();
    for (from, to, gossip) in [(&ada, &bob, &mut at_bob), (&bob, &ada, &mut at_ada)] {
        let (mailbox, mut texts) = collector::<Text>();
        let target = from.resolve(to.register("/user/texts", mailbox).unwrap()).unwrap();
        for size in [3_000_000, 1, 200_000, 2] {
            target.tell(&Text("x".repeat(size))).unwrap();
        }
        for pdu in [b"one", b"two"] {
            from.gossip(&to.address(), pdu).unwrap();
            assert_eq!(within("gossip", gossip.recv()).await.unwrap(), pdu);
        }
        assert_eq!(texts.try_next(), None);
        inboxes.push(texts);
    }
    gate.send(true).unwrap();
    for mut texts in inboxes {
        for size in [3_000_000, 1, 200_000, 2] {
            assert_eq!(texts.next().await.0.len(), size);
        }
    }
    assert_eq!(association(&ada, &bob.address()).activations, 1);
}

#[tokio::test]
async fn random_datagrams_do_not_disrupt_links() {
    let authority = Authority::new("the shop");
    let ada = node(authority.identity(&["127.0.0.1"])).await;
    let path = double(&ada);
    let bob = node(authority.identity(&["127.0.0.1"])).await;
    assert_eq!(ask(&bob, &path).await, Ok(Doubled(8)));
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.connect(("127.0.0.1", ada.address().port())).unwrap();
    let mut random = fastrand::Rng::with_seed(7);
    for number in 0..10_000 {
        let bytes: Vec<u8> = std::iter::repeat_with(|| random.u8(..)).take(number % 1400).collect();
        // This datagram starts like a QUIC Initial packet (RFC 9000, section 17.2.2).
        let initial = [&[0xc0 | random.u8(..0x40), 0, 0, 0, 1, 8][..], &bytes].concat();
        for datagram in [bytes, initial] {
            // Ignore send errors, because the kernel's buffer may be full.
            drop(socket.send(&datagram));
        }
        if number % 1000 == 0 {
            assert_eq!(ask(&bob, &path).await, Ok(Doubled(8)));
        }
    }
    let dan = node(authority.identity(&["127.0.0.1"])).await;
    assert_eq!(ask(&dan, &path).await, Ok(Doubled(8)));
    assert_eq!(association(&bob, &ada.address()).activations, 1);
}
