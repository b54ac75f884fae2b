//! Tests of refused TLS handshakes: both sides report the cause, and which node needs to be fixed.

use std::io::Write;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::ExtendedKeyUsagePurpose;
use rustls::pki_types::ServerName;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, ClientConnection, RootCertStore};
use tellwire::event::NodeEvent;
use tellwire::node::{Context, Peers};
use tellwire::transport::{Identity, Tls};
use tellwire::{ActorPath, Address, Node};
use tokio::io::AsyncReadExt;

use super::{DAY_SECS, ask, builder, double, node};
use crate::common::pki::{Authority, Issued};
use crate::common::{Double, Doubled, LONG, Note, SYSTEM, association, event, until};

/// The errors reported by each side when `guest` dials `host`.
struct RefusalReasons {
    by_guest: String,
    by_host: String,
}

async fn refusal_reasons(host: &Node, guest: &Node, target: &str) -> RefusalReasons {
    let mut events = host.events();
    let by_guest = guest_refusal(guest, target).await;
    let by_host = event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { why: reason, .. } => Some(reason),
        _ => None,
    });
    RefusalReasons { by_guest, by_host: by_host.await }
}

/// Sends an ask that must fail in the handshake, and returns the reason reported by `guest`.
async fn guest_refusal(guest: &Node, target: &str) -> String {
    let path: ActorPath = target.parse().unwrap();
    let target = guest.resolve(&path).unwrap();
    target.ask_if_up::<_, Doubled>(&Double(4), LONG).await.unwrap_err();
    association(guest, path.address().unwrap()).last_failure.unwrap()
}

fn valid_between(authority: &Authority, from: i64, until: i64) -> Issued {
    let days_from_now = |days: i64| {
        let distance = Duration::from_secs(days.unsigned_abs() * DAY_SECS);
        let now = SystemTime::now();
        if days < 0 { now - distance } else { now + distance }
    };
    authority.issue_with(&["127.0.0.1"], |params| {
        params.not_before = days_from_now(from).into();
        params.not_after = days_from_now(until).into();
    })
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
    let twin = Authority::new("the shop");
    let issued = twin.issue_with(&["127.0.0.1"], |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    });
    let client = Identity::from_pem(
        &issued.certificate,
        &issued.key,
        format!("{}{}", twin.pem(), ours.pem()),
    )
    .unwrap();
    let recreated_ca = Authority::new("the shop").issue(&["127.0.0.1"]);
    let recreated_ca =
        Identity::from_pem(&recreated_ca.certificate, &recreated_ca.key, ours.pem()).unwrap();
    let server = ours.issue_with(&["127.0.0.1"], |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    });
    for (identity, by_guest, by_host) in [
        (untrusted, "does not trust the CA", "is not signed by a CA that this node trusts"),
        (client, "a different CA with the same name", "is signed by a different CA"),
        (recreated_ca, "a different CA with the same name", "is signed by a different CA"),
        (ours.identity(&["10.0.0.7"]), "names 10.0.0.7", "names 10.0.0.7"),
        (
            ours.identity_of(&valid_between(&ours, -9, -2)),
            "the certificate of this node has expired: it was valid until",
            "has expired: it was valid until",
        ),
        (
            ours.identity_of(&valid_between(&ours, 2, 9)),
            "the certificate of this node is not valid yet: it becomes valid at",
            "is not valid yet: it becomes valid at",
        ),
        (ours.identity_of(&server), "rejected the handshake", "needs serverAuth and clientAuth"),
    ] {
        let guest = node(identity).await;
        let reasons = refusal_reasons(&host, &guest, &path).await;
        assert!(reasons.by_guest.contains(by_guest), "{by_guest}: {}", reasons.by_guest);
        assert!(reasons.by_host.contains(by_host), "{by_host}: {}", reasons.by_host);
    }
    assert_eq!(host.stats().tells_received, 0);
}

#[cfg(feature = "quic")]
#[tokio::test]
async fn weak_signature_is_reported_by_both_sides() {
    let tls = |identity| builder(identity);
    let quic = |identity| {
        let builder = Node::builder(SYSTEM).listen("quic://127.0.0.1:0");
        builder
            .settings(tellwire::Settings::local())
            .transport(tellwire::transport::Quic::new(identity))
    };
    for (authority, signing, expected) in [
        ("rsa:1024", "-sha256", "whose RSA key is shorter than 2048 bits"),
        ("rsa:2048", "-sha1", "is signed with SHA-1"),
    ] {
        let (folder, weak) = super::files::openssl_identity(authority, signing);
        // The host trusts the weak CA, but has a valid certificate from another CA.
        let good = Authority::new("the shop");
        let issued = good.issue(&["127.0.0.1"]);
        let both = std::fs::read_to_string(folder.as_ref().join("ca.pem")).unwrap() + &good.pem();
        let host = || Identity::from_pem(&issued.certificate, &issued.key, &both).unwrap();
        folder.write("ca.pem", &both);
        weak.reload().unwrap();
        for (host, guest) in [(tls(host()), tls(weak.clone())), (quic(host()), quic(weak.clone()))]
        {
            let host = host.start().await.unwrap();
            let guest = guest.start().await.unwrap();
            let reasons = refusal_reasons(&host, &guest, &double(&host)).await;
            assert!(reasons.by_host.contains(expected), "{}", reasons.by_host);
            assert!(reasons.by_guest.contains(expected), "{}", reasons.by_guest);
        }
    }
}

#[tokio::test]
async fn certificate_without_names_counts_as_authenticated() {
    let authority = Authority::new("the shop");
    let host = node(authority.identity(&["127.0.0.1"])).await;
    let actor = async |Double(number): Double, cx: &mut Context| cx.reply(&Doubled(2 * number));
    let actor = host.actor::<Double, _>("/user/double", actor).accept::<Double>();
    actor.only_from(Peers::Authenticated).spawn().unwrap();
    let client = Node::builder(SYSTEM).client().transport(Tls::new(authority.identity(&[])));
    let client = client.start().await.unwrap();
    let path = host.path("/user/double").unwrap().to_string();
    assert_eq!(ask(&client, &path).await, Ok(Doubled(8)));
}

#[tokio::test]
async fn server_with_wrong_certificate_name_receives_no_messages() {
    let authority = Authority::new("the shop");
    let impostor = node(authority.identity(&["db.shop"])).await;
    let path = double(&impostor);
    let guest = node(authority.identity(&["127.0.0.1"])).await;
    let reason = guest_refusal(&guest, &path).await;
    assert!(reason.contains("names db.shop"), "{reason}");
    assert_eq!(impostor.stats().tells_received, 0);

    let trusting = authority.identity(&["127.0.0.1"]).allow(["db.*"]);
    assert_eq!(ask(&node(trusting).await, &path).await, Ok(Doubled(8)));
}

#[tokio::test]
async fn peer_without_certificate_is_refused() {
    let authority = Authority::new("the shop");
    let host = node(authority.identity(&["127.0.0.1"])).await;
    let path = double(&host);
    let folder = super::files::TempDir::new();
    let anonymous = Identity::anonymous(folder.write("ca.pem", authority.pem())).unwrap();
    let guest =
        Node::builder(SYSTEM).client().transport(Tls::new(anonymous)).start().await.unwrap();
    let reasons = refusal_reasons(&host, &guest, &path).await;
    assert!(reasons.by_guest.contains("this node has none"), "{}", reasons.by_guest);
    assert!(reasons.by_host.contains("presented no certificate"), "{}", reasons.by_host);
}

#[tokio::test]
async fn plaintext_and_tls_mismatch_is_reported_by_both_sides() {
    let authority = Authority::new("the shop");
    let tls = node(authority.identity(&["127.0.0.1"])).await;
    let tcp = Node::builder(SYSTEM).listen("tcp://127.0.0.1:0").start().await.unwrap();
    let as_tcp = Address::new("tcp", SYSTEM, "127.0.0.1", tls.address().port()).unwrap();
    let plain = refusal_reasons(&tls, &tcp, &format!("{as_tcp}/user/double")).await;
    assert!(plain.by_guest.contains("speaks TLS"), "{}", plain.by_guest);
    assert!(plain.by_host.contains("plaintext"), "{}", plain.by_host);

    let as_tls = Address::new("tls", SYSTEM, "127.0.0.1", tcp.address().port()).unwrap();
    let encrypted = refusal_reasons(&tcp, &tls, &format!("{as_tls}/user/double")).await;
    assert!(encrypted.by_guest.contains("plaintext"), "{}", encrypted.by_guest);
    assert!(encrypted.by_host.contains("speaks TLS"), "{}", encrypted.by_host);
}

#[tokio::test]
async fn single_aborted_handshake_is_not_reported_as_refusal() {
    let guest = node(Authority::new("the shop").identity(&["127.0.0.1"])).await;
    let mut events = guest.events();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let address = Address::new("tls", SYSTEM, "127.0.0.1", port).unwrap();
    guest
        .resolve(format!("{address}/user/notes"))
        .unwrap()
        .tell(&Note { from: 0, seq: 0 })
        .unwrap();
    let aborted = std::cell::Cell::new(0);
    let aborting = async {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            // Read the whole `ClientHello`, because closing with unread data would reset the
            // connection.
            let mut header = [0; 5];
            stream.read_exact(&mut header).await.unwrap();
            let mut body = vec![0; usize::from(u16::from_be_bytes([header[3], header[4]]))];
            stream.read_exact(&mut body).await.unwrap();
            aborted.set(aborted.get() + 1);
        }
    };
    let refused = event(&mut events, |event| match event {
        NodeEvent::HandshakeRefused { why: reason, .. } => Some(reason),
        _ => None,
    });
    let reason = tokio::select! {
        reason = refused => reason,
        () = aborting => unreachable!(),
    };
    assert!(
        reason.contains("may be using plaintext") && aborted.get() > 1,
        "{reason}, {}",
        aborted.get()
    );
}

#[tokio::test]
async fn stalled_handshakes_do_not_block_other_peers() {
    let authority = Authority::new("the shop");
    let host = builder(authority.identity(&["127.0.0.1"])).settings(tellwire::Settings::local());
    let host = host.start().await.unwrap();
    let path = double(&host);
    let mut hello = Vec::new();
    client(&authority).write_tls(&mut hello).unwrap();
    let stuck: Vec<_> = (0..1000)
        .map(|_| {
            let mut stream = TcpStream::connect(("127.0.0.1", host.address().port())).unwrap();
            stream.write_all(&hello[..hello.len() / 2]).unwrap();
            stream
        })
        .collect();
    let guest = node(authority.identity(&["127.0.0.1"])).await;
    assert_eq!(ask(&guest, &path).await, Ok(Doubled(8)));
    until("the stalled handshakes to be dropped", || host.stats().handshakes_refused >= 1000).await;
    drop(stuck);
}

#[tokio::test]
async fn tls_1_2_is_refused_unless_allowed() {
    let authority = Authority::new("the shop");
    for is_allowed in [false, true] {
        let tls = Tls::new(authority.identity(&["127.0.0.1"])).allow_anonymous_clients();
        let tls = if is_allowed { tls.allow_tls_1_2() } else { tls };
        let host = Node::builder(SYSTEM).listen("tls://127.0.0.1:0").transport(tls);
        let host = host.start().await.unwrap();
        let port = host.address().port();
        let handshake = tokio::task::spawn_blocking({
            let mut client = client(&authority);
            move || {
                let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
                client.complete_io(&mut stream).is_ok()
            }
        });
        assert_eq!(handshake.await.unwrap(), is_allowed);
    }
}

/// Returns a client connection that supports only TLS 1.2.
fn client(authority: &Authority) -> ClientConnection {
    let mut roots = RootCertStore::empty();
    roots
        .add(rustls::pki_types::CertificateDer::from_pem_slice(authority.pem().as_bytes()).unwrap())
        .unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = ServerName::try_from("127.0.0.1").unwrap();
    ClientConnection::new(Arc::new(config), name).unwrap()
}
