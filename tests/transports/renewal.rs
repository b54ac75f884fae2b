//! Tests of open links whose certificates are renewed or become invalid, over TLS and QUIC.

use tellwire::{AssociationState, Node};

use tellwire::node::{Context, NodeBuilder};
use tellwire::transport::{Identity, Quic, Tls};
use tempfile::TempDir;

use crate::common::pki::Authority;
use crate::common::{LONG, SYSTEM, association, long_link_timeouts, until};

/// An identity whose files can be replaced.
struct Files {
    folder: TempDir,
    identity: Identity,
}

impl Files {
    fn new(issuer: &Authority, trusted: &[&Authority]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        write_certificate(&folder, issuer);
        write_authorities(&folder, trusted);
        let file = |name| folder.path().join(name);
        let identity = Identity::from_pem_files(file("node.pem"), file("node.key"), file("ca.pem"));
        Self { identity: identity.unwrap(), folder }
    }

    async fn start(&self, scheme: &str, builder: NodeBuilder) -> Node {
        let identity = self.identity.clone();
        let builder = match scheme {
            "tls" => builder.transport(Tls::new(identity)),
            _ => builder.transport(Quic::new(identity)),
        };
        builder.settings(long_link_timeouts()).start().await.unwrap()
    }
}

#[tokio::test]
async fn tls_links_survive_renewal_and_end_with_their_authority() {
    links_survive_renewal_and_end_with_their_authority("tls").await;
}

#[tokio::test]
async fn quic_links_survive_renewal_and_end_with_their_authority() {
    links_survive_renewal_and_end_with_their_authority("quic").await;
}

async fn links_survive_renewal_and_end_with_their_authority(scheme: &str) {
    let old = Authority::new("the old shop");
    let new = Authority::new("the new shop");
    let listening = || Node::builder(SYSTEM).listen(format!("{scheme}://127.0.0.1:0"));
    let server_files = Files::new(&new, &[&old, &new]);
    let server = server_files.start(scheme, listening()).await;
    server.spawn("/user/echo", async |(): (), cx: &mut Context| cx.reply(&())).unwrap();
    let ask = async |node: &Node| {
        let echo = node.resolve(server.path("/user/echo").unwrap()).unwrap();
        echo.ask::<(), ()>(&(), LONG).await.unwrap();
    };
    let mut renewed = Vec::new();
    let mut outdated = Vec::new();
    for peers in [&mut renewed, &mut outdated] {
        for builder in [listening(), Node::builder(SYSTEM).client()] {
            let files = Files::new(&old, &[&old, &new]);
            let node = files.start(scheme, builder).await;
            ask(&node).await;
            peers.push((node, files));
        }
    }
    let link = |node: &Node| association(&server, &node.address());

    for (_, files) in &renewed {
        write_certificate(&files.folder, &new);
    }
    for (node, _) in &renewed {
        until("a link with the renewed certificate", || link(node).activations > 1).await;
    }

    write_authorities(&server_files.folder, &[&new]);
    for (node, _) in &outdated {
        until("the link to end", || link(node).state != AssociationState::Up).await;
    }
    for (node, _) in &renewed {
        assert_eq!(link(node).state, AssociationState::Up);
        ask(node).await;
    }
}

fn write_certificate(folder: &TempDir, issuer: &Authority) {
    let issued = issuer.issue(&["127.0.0.1"]);
    std::fs::write(folder.path().join("node.pem"), issued.certificate).unwrap();
    std::fs::write(folder.path().join("node.key"), issued.key).unwrap();
}

fn write_authorities(folder: &TempDir, trusted: &[&Authority]) {
    let bundle: String = trusted.iter().map(|authority| authority.pem()).collect();
    std::fs::write(folder.path().join("ca.pem"), bundle).unwrap();
}
