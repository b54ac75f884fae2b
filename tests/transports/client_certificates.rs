//! Tests that a node with a client certificate cannot become a member, regardless of its listen
//! address.

use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose;
use tellwire::Node;
use tellwire::diagnostic::Code;
use tellwire::event::NodeEvent;
use tellwire::node::{Context, NodeBuilder};
use tellwire::transport::{Identity, Quic, Tls};

use crate::common::diagnostics::{explained, single};
use crate::common::pki::{Authority, Issued};
use crate::common::{
    Double, Doubled, LONG, Note, SYSTEM, association, collector, event, long_link_timeouts, until,
    within,
};
use crate::tls::files::TempDir;

/// A function that adds an encrypted transport to a node builder.
type Encrypt = fn(NodeBuilder, Identity) -> NodeBuilder;

const NETWORKS: [(&str, Encrypt); 2] = [
    ("tls://127.0.0.1:0", |node, identity| node.transport(Tls::new(identity))),
    ("quic://127.0.0.1:0", |node, identity| node.transport(Quic::new(identity))),
];

fn client_certificate(authority: &Authority, names: &[&str]) -> Issued {
    authority.issue_with(names, |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    })
}

async fn start(builder: NodeBuilder) -> Node {
    let node = builder.settings(long_link_timeouts()).start().await.unwrap();
    let double = async |Double(number): Double, cx: &mut Context| cx.reply(&Doubled(2 * number));
    node.spawn("/user/double", double).unwrap();
    node
}

fn builder(endpoint: &str) -> NodeBuilder {
    // Some tests mix `tcp://` nodes with encrypted nodes.
    Node::builder(SYSTEM).listen(endpoint).allow_plaintext()
}

#[tokio::test]
async fn plaintext_listener_with_a_client_certificate_cannot_join() {
    for (endpoint, encrypt) in NETWORKS {
        for names in [[].as_slice(), &["a-laptop"], &["127.0.0.1"]] {
            let authority = Authority::new("the shop");
            let node = || encrypt(builder(endpoint), authority.identity(&["127.0.0.1"]));
            let ada = start(node()).await;
            ada.cluster().join([ada.address()]).await.unwrap();
            within("ada to be up", ada.cluster().when_up()).await.unwrap();
            let mut events = ada.events();

            let issued = client_certificate(&authority, names);
            let bob = encrypt(builder("tcp://127.0.0.1:0"), authority.identity_of(&issued));
            let bob = start(bob.seeds([ada.address()])).await;
            let refused = event(&mut events, |event| match event {
                NodeEvent::HandshakeRefused { peer, why: reason, .. }
                    if peer == Some(bob.address()) =>
                {
                    Some(reason)
                }
                _ => None,
            });
            let cluster = bob.cluster();
            let reason = tokio::select! {
                reason = refused => reason,
                up = cluster.when_up() => panic!("{endpoint}, {names:?}: {up:?}"),
            };
            let expected = if names == ["127.0.0.1"] { "serverAuth" } else { " names " };
            assert!(reason.contains(expected), "{endpoint}, {names:?}: {reason}");
            if names == ["127.0.0.1"] {
                let refusal =
                    single(&explained(&ada).await, Code::HandshakeRefused, &bob.address());
                assert!(
                    refusal.cause.is_some_and(Code::is_authentication),
                    "{endpoint}: {refusal:?}"
                );
                assert!(refusal.to_string().contains(expected), "{endpoint}: {refusal}");
            }

            let path = ada.path("/user/double").unwrap();
            let doubled = bob.resolve(path).unwrap().ask_if_up(&Double(4), LONG).await;
            assert_eq!(doubled.ok(), (names == ["127.0.0.1"]).then_some(Doubled(8)));

            // A valid node can still join after the refused attempts.
            let cyd = start(node().seeds([ada.address()])).await;
            within("cyd to be up", cyd.cluster().when_up()).await.unwrap();
            until("both nodes to see two members", || {
                [&ada, &cyd].iter().all(|node| node.cluster().members().len() == 2)
            })
            .await;
            assert!(bob.cluster().self_member().is_none_or(|member| member.up_number().is_none()));
        }
    }
}

#[tokio::test]
async fn client_joins_without_loss_after_reloading_node_certificate() {
    for (endpoint, encrypt) in NETWORKS {
        for bob_endpoint in ["tcp://127.0.0.1:0", endpoint] {
            let authority = Authority::new("the shop");
            let folder = TempDir::new();
            let write = |issued: &Issued| {
                folder.write("node.pem", &issued.certificate);
                folder.write("node.key", &issued.key);
            };
            write(&client_certificate(&authority, &["127.0.0.1"]));
            folder.write("ca.pem", authority.pem());
            let ada = encrypt(builder(endpoint), authority.identity(&["127.0.0.1"]));
            let ada = start(ada).await;
            ada.cluster().join([ada.address()]).await.unwrap();
            let (notes, mut seen) = collector::<Note>();
            let notes = ada.register("/user/notes", notes).unwrap();

            let mut events = ada.events();
            let identity = folder.identity().unwrap();
            let bob = encrypt(builder(bob_endpoint), identity.clone()).seeds([ada.address()]);
            let bob = start(bob).await;
            let is_refused =
                |event| matches!(event, NodeEvent::HandshakeRefused { .. }).then_some(());
            event(&mut events, is_refused).await;
            write(&authority.issue(&["127.0.0.1"]));
            identity.reload().unwrap();

            let notes = bob.resolve(notes).unwrap();
            let cluster = bob.cluster();
            let mut sent = 0;
            let sending = async {
                loop {
                    notes.send(&Note { from: 0, seq: sent }).await.unwrap();
                    sent += 1;
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            };
            tokio::select! {
                up = within("bob to be up", cluster.when_up()) => drop(up.unwrap()),
                () = sending => {}
            }
            for seq in 0..sent {
                assert_eq!(seen.next().await, Note { from: 0, seq });
            }
            assert_eq!(bob.stats().possibly_lost, 0);
            assert!(
                association(&bob, &ada.address()).activations >= 2,
                "the link was not replaced"
            );
            until("ada to know bob", || ada.cluster().members().len() == 2).await;
        }
    }
}
