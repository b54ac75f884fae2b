//! Tests of diagnostic deduplication: each cause produces a single line, regardless of how many
//! nodes are affected or report the cause.

use std::time::Duration;

use tellwire::Node;
use tellwire::admin::Admin;
use tellwire::diagnostic::Code;
use tellwire::membership::ClusterSettings;
use tellwire::membership::downing::Unstable;
use tellwire::node::{NodeBuilder, Peers};
use tellwire::settings::Preset;
use tellwire::testkit::proxy::{Cut, Mesh};
use tellwire::transport::{Identity, Tls};

use crate::common::pki::Authority;
use crate::common::{until, within};
use crate::diagnostics::{Expected, Source, problem};
use crate::root_causes::{client, manual_downing, write_certificate};
use crate::{Shop, tellwire};

/// Simulates a crash: resets the node's links first, so that no peer is notified of the shutdown.
async fn kill(shop: &Shop, number: usize) {
    shop.mesh.split(&[number], Cut::Reset);
    shop.nodes[number].clone().shutdown(Duration::ZERO).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_restarted_on_new_port_before_detection_is_not_missing() {
    let mesh = Mesh::start(4).await.unwrap();
    let seeds = (0..2).map(|node| mesh.endpoint(node)).collect();
    let mut shop = Shop { mesh, seeds, nodes: Vec::new(), admin_peers: |_| Peers::Trusted };
    let till = |builder: NodeBuilder| builder.roles(["till"]);
    for _ in 0..3 {
        shop.add(till).await;
    }
    shop.when_up(3).await;
    kill(&shop, 2).await;
    shop.add(till).await;

    let client_node = client().await;
    let killed = shop.address(2);
    let admin = Admin::new(&client_node, &shop.nodes[0].address()).unwrap();
    let is_downed = async || {
        let events = admin.events(None, Duration::ZERO).await.unwrap().entries;
        events.iter().any(|event| event.kind == "downed" && event.text.contains(&killed))
    };
    within("the killed member to be downed", async { while !is_downed().await {} }).await;
    shop.when_up(3).await;
    let is_healthy =
        async || tellwire(&["-n", &shop.address(0), "explain"]).await.status.code() == Some(0);
    within("all problems to be resolved", async { while !is_healthy().await {} }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_returns_with_other_settings_is_one_line() {
    let mut shop = Shop::start(3, |_, builder| builder).await;
    shop.when_up(3).await;
    kill(&shop, 2).await;
    drop(shop.nodes.pop());
    until("the killed member to be removed", || shop.nodes[0].cluster().members().len() == 2).await;
    shop.mesh.heal();
    let mut settings = ClusterSettings::local();
    settings.downing.unstable = Unstable::Wait;
    shop.add(|builder| builder.cluster_settings(settings)).await;

    let client_node = client().await;
    let admin = Admin::new(&client_node, &shop.nodes[0].address()).unwrap();
    let refused = problem(Code::MemberJoinRefused).about(shop.address(2));
    refused.wait_among(&admin).await;
    refused.assert_only(&["-n", &shop.address(0), "explain"].current().await);
}

/// Waits until `explain` on `node` has a single line, which has this code and names `others`.
async fn reports_once(shop: &Shop, node: usize, others: &[usize], code: Code) {
    let subjects = others.iter().map(|other| shop.address(*other));
    let expected = subjects.fold(problem(code), Expected::about);
    expected.wait_only(["-n", &shop.address(node), "explain"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_is_one_line_with_all_unreachable_members() {
    let shop = Shop::start(5, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(5).await;
    shop.mesh.split(&[0, 1], Cut::Silent);
    reports_once(&shop, 0, &[2, 3, 4], Code::MemberUnreachable).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_downed_together_are_one_line() {
    let shop = Shop::start(5, |_, builder| builder).await;
    shop.when_up(5).await;
    shop.mesh.split(&[0, 1], Cut::Silent);
    reports_once(&shop, 2, &[0, 1], Code::MemberDowned).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_refused_for_its_certificate_reports_it_once() {
    let authority = Authority::new("the shop");
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    std::fs::write(file("ca.pem"), authority.pem()).unwrap();
    write_certificate(folder.path(), &authority, -1);
    let start = async |identity: Identity| {
        let builder = Node::builder("Shop").listen("tls://127.0.0.1:0").preset(Preset::Local);
        let builder = builder.transport(Tls::new(identity)).admin(Peers::Trusted);
        builder.start().await.unwrap()
    };
    let first = start(authority.identity(&["127.0.0.1"])).await;
    let expired = Identity::from_pem_files(file("cert.pem"), file("key.pem"), file("ca.pem"));
    let second = start(expired.unwrap()).await;
    Admin::new(&second, &first.address()).unwrap().ping().await.unwrap_err();
    let expired = problem(Code::NodeCertificate).about(second.address());
    expired.caused_by(Code::TlsCertificateExpired).assert_only(&second.current().await);
}
