//! Tests of diagnostics: each cause is reported as a single line, for as long as the cause lasts.

use std::fmt::Debug;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use tellwire::Store;
use tellwire::admin::Admin;
use tellwire::diagnostic::{Code, Diagnostic, SubjectKind};
use tellwire::event::NodeEvent;
use tellwire::membership::downing::StableAfter;
use tellwire::membership::{ClusterSettings, Member, MemberStatus};
use tellwire::node::{AskError, Context, NodeBuilder, Observed, Peers};
use tellwire::settings::{Preset, WhenDowned};
use tellwire::testkit::raw::RawPeer;
use tellwire::testkit::{FaultProxy, reserve_endpoint, reserve_port};
use tellwire::transport::{Identity, Link, Listener, TcpTransport, Tls, Transport, TransportError};
use tellwire::wire::FrameKind;
use tellwire::{Address, Endpoint, Node, SharedSecret, Uid, UniqueAddress};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tracing::field::Field;
use tracing::subscriber::DefaultGuard;
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::{Context as LayerContext, SubscriberExt};

use crate::command_line::run_ok;
use crate::common::log::set_thread_subscriber;
use crate::common::pki::Authority;
use crate::common::{LONG, Net, WrappedTransport, until, within};
use crate::diagnostics::{Expected, Source, problem, resolutions, wait_for, warnings};
use crate::{Shop, tellwire, text};

/// Captures the log of the current thread, with a line per event.
#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    pub(crate) fn start() -> (Self, DefaultGuard) {
        let log = Self::default();
        let guard = set_thread_subscriber(tracing_subscriber::registry().with(log.clone()));
        (log, guard)
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }
}

impl<S: Subscriber> Layer<S> for Log {
    fn on_event(&self, event: &Event<'_>, _: LayerContext<'_, S>) {
        let mut line = event.metadata().level().to_string();
        event
            .record(&mut |field: &Field, value: &dyn Debug| line += &format!(" {field}={value:?}"));
        self.0.lock().unwrap().push(line);
    }
}

/// Starts a node that accepts admin queries and serves the dashboard.
async fn node() -> Node {
    let builder = Node::builder("Shop").listen(reserve_endpoint("tcp")).admin(Peers::Trusted);
    builder.dashboard("127.0.0.1:0").start().await.unwrap()
}

/// Returns settings that delay automatic downing for ten minutes, so that members are only downed
/// manually.
pub(crate) fn manual_downing() -> ClusterSettings {
    let mut settings = ClusterSettings::local();
    settings.downing.stable_after = StableAfter::Fixed(Duration::from_secs(600));
    settings
}

pub(crate) async fn client() -> Node {
    Node::builder("Shop").client().start().await.unwrap()
}

/// Returns the lines of `tellwire explain` output that report causes.
pub(crate) fn causes(stdout: &[u8]) -> Vec<String> {
    text(stdout).lines().filter(|line| line.starts_with("- ")).map(str::to_owned).collect()
}

/// Writes a key and a certificate that expires `days` days from now. A negative value yields an
/// expired certificate.
pub(crate) fn write_certificate(folder: &Path, authority: &Authority, days: i64) {
    let issued = authority.issue_with(&["127.0.0.1"], |params| {
        let distance = Duration::from_secs(days.unsigned_abs() * 24 * 60 * 60);
        let now = SystemTime::now();
        params.not_before = (now - 10 * distance).into();
        let end = if days < 0 { now - distance } else { now + distance };
        params.not_after = end.into();
    });
    std::fs::write(folder.join("cert.pem"), issued.certificate).unwrap();
    std::fs::write(folder.join("key.pem"), issued.key).unwrap();
}

#[tokio::test]
async fn refusals_of_other_system_do_not_hide_other_errors_from_host() {
    let node = node().await;
    let endpoint = node.address().endpoint().to_string();
    let mut others = Vec::new();
    for _ in 0..10 {
        let other = Node::builder("Other").listen(reserve_endpoint("tcp")).seeds([&endpoint]);
        others.push(other.start().await.unwrap());
    }
    until("the other nodes to be refused", || {
        others.iter().all(|other| other.stats().handshakes_refused > 0)
    })
    .await;
    let mut link = TcpStream::connect(("127.0.0.1", node.address().port())).await.unwrap();
    link.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    drop(link.read_to_end(&mut Vec::new()).await);
    for command in ["explain", "events"] {
        let output = text(&tellwire(&["-n", &endpoint, command]).await.stdout);
        assert!(output.contains("HTTP"), "{output}");
    }
}

#[tokio::test]
async fn protocol_version_mismatch_reports_host_and_versions() {
    let node = node().await;
    let hello = [&[0, 0, 0, 7, FrameKind::HELLO.0][..], b"TWR1\x02\x09"].concat();
    let mut link = TcpStream::connect(("127.0.0.1", node.address().port())).await.unwrap();
    link.write_all(&hello).await.unwrap();
    link.read_to_end(&mut Vec::new()).await.unwrap();
    let refused = problem(Code::HandshakeRefused).about("127.0.0.1").mentioning("2 to 9");
    refused.assert_only(&node.current().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_certificate_is_one_line_until_renewed() {
    let authority = Authority::new("the shop");
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    std::fs::write(file("ca.pem"), authority.pem()).unwrap();
    let first = over_tls(authority.identity(&["127.0.0.1"])).start().await.unwrap();
    first.cluster().join([first.address()]).await.unwrap();
    let second = over_tls(authority.identity(&["127.0.0.1"])).seeds([first.address()]);
    let second = second.start().await.unwrap();
    second.cluster().when_up().await.unwrap();

    write_certificate(folder.path(), &authority, -1);
    let expired = Identity::from_pem_files(file("cert.pem"), file("key.pem"), file("ca.pem"));
    let expired = expired.unwrap();
    let seeds = [first.address(), second.address()];
    let third = over_tls(expired.clone()).seeds(seeds).start().await.unwrap();
    let refused = |node: &Node| node.stats().handshakes_refused;
    until("some attempts", || [&first, &second, &third].iter().all(|node| refused(node) >= 3))
        .await;

    let issued = authority.issue(&["127.0.0.1"]);
    std::fs::write(file("own.pem"), issued.certificate).unwrap();
    std::fs::write(file("own.key"), issued.key).unwrap();
    let address = first.address().to_string();
    let ca = file("ca.pem");
    let cert = file("own.pem");
    let key = file("own.key");
    let explain = ["-n", &address, "--ca", &ca, "--cert", &cert, "--key", &key, "explain"];
    let refused = problem(Code::HandshakeRefused).caused_by(Code::TlsCertificateExpired);
    refused.assert_only(&explain.current().await);
    let not_joined = problem(Code::NodeNotJoined).about(third.address());
    not_joined.caused_by(Code::NodeCertificate).assert_only(&third.current().await);

    write_certificate(folder.path(), &authority, 30);
    expired.reload().unwrap();
    // The queried node may be the last to see the new member as `Up`.
    let is_up = |member: &Member| member.status() == MemberStatus::Up;
    let all_up =
        || first.cluster().state().members().iter().filter(|member| is_up(member)).count() == 3;
    until("the third node to be up", all_up).await;
    third.cluster().when_up().await.unwrap();
    // `explain` also queries the second node, which may have no link to the third node yet.
    let resolved = async { while !causes(&tellwire(&explain).await.stdout).is_empty() {} };
    within("all problems to be resolved", resolved).await;
}

/// Starts a member with a short-lived certificate, and waits until the certificate expires.
async fn expired_member(folder: &Path, authority: &Authority, seed: &Node) -> (Identity, Node) {
    for lifetime in [3, 9, 27, 81].map(Duration::from_secs) {
        let end = SystemTime::now() + lifetime;
        let issued = authority.issue_with(&["127.0.0.1"], |params| params.not_after = end.into());
        std::fs::write(folder.join("cert.pem"), issued.certificate).unwrap();
        std::fs::write(folder.join("key.pem"), issued.key).unwrap();
        let file = |name: &str| folder.join(name);
        let identity = Identity::from_pem_files(file("cert.pem"), file("key.pem"), file("ca.pem"));
        let identity = identity.unwrap();
        let node = over_tls(identity.clone()).cluster_settings(manual_downing());
        let node = node.seeds([seed.address()]).start().await.unwrap();
        // On a busy machine, the certificate may expire before the node has joined. Retry with a
        // longer lifetime.
        if tokio::time::timeout(lifetime, node.cluster().when_up()).await.is_err() {
            node.shutdown(Duration::ZERO).await;
            continue;
        }
        let is_expiry = |found: &Diagnostic| {
            found.code == Code::NodeCertificate && found.cause == Some(Code::TlsCertificateExpired)
        };
        let is_reported =
            async || node.cluster().explain().await.unwrap().diagnostics().iter().any(is_expiry);
        within("the certificate warning", async { while !is_reported().await {} }).await;
        return (identity, node);
    }
    panic!("no node joined before its certificate expired");
}

fn over_tls(identity: Identity) -> NodeBuilder {
    let builder = Node::builder("Shop").listen(reserve_endpoint("tls")).preset(Preset::Local);
    builder.transport(Tls::new(identity)).admin(Peers::Trusted)
}

#[tokio::test]
async fn expiring_certificate_appears_in_metrics_until_renewed() {
    let authority = Authority::new("the shop");
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name);
    std::fs::write(file("ca.pem"), authority.pem()).unwrap();
    write_certificate(folder.path(), &authority, 1);
    let identity = Identity::from_pem_files(file("cert.pem"), file("key.pem"), file("ca.pem"));
    let identity = identity.unwrap();
    let node = over_tls(identity.clone()).dashboard("127.0.0.1:0").start().await.unwrap();
    for count in [1, 0] {
        let metrics = crate::dashboard::get(node.page_address().unwrap(), "/metrics", "x").await;
        let line = format!("\ntellwire_certificate_troubles {count}\n");
        assert!(metrics.contains(&line), "{metrics}");
        write_certificate(folder.path(), &authority, 90);
        identity.reload().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_expired_certificate_is_unreachable_until_renewed() {
    let authority = Authority::new("the shop");
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("ca.pem"), authority.pem()).unwrap();
    let first = over_tls(authority.identity(&["127.0.0.1"])).cluster_settings(manual_downing());
    let first = first.start().await.unwrap();
    first.cluster().join([first.address()]).await.unwrap();
    let (expired, second) = expired_member(folder.path(), &authority, &first).await;

    let unreachable = problem(Code::MemberUnreachable).about(second.address());
    unreachable.caused_by(Code::TlsCertificateExpired).wait_only(&first).await;

    write_certificate(folder.path(), &authority, 30);
    expired.reload().unwrap();
    until("the member to be reachable", || first.cluster().state().unreachable().is_empty()).await;
    assert_eq!(first.cluster().members().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn renewed_certificate_is_not_blamed_for_later_crash() {
    let authority = Authority::new("the shop");
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(name);
    std::fs::write(file("ca.pem"), authority.pem()).unwrap();
    let start = |identity| over_tls(identity).cluster_settings(manual_downing());
    let first = start(authority.identity(&["127.0.0.1"])).start().await.unwrap();
    first.cluster().join([first.address()]).await.unwrap();
    write_certificate(folder.path(), &authority, -1);
    let expired = Identity::from_pem_files(file("cert.pem"), file("key.pem"), file("ca.pem"));
    let expired = expired.unwrap();
    // Shutting down this runtime closes the node's sockets abruptly, as in a process crash.
    let process = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let second = start(expired.clone()).seeds([first.address()]);
    let second = process.spawn(second.start()).await.unwrap().unwrap();
    let missing = second.address();
    Admin::new(&first, &missing).unwrap().ping().await.unwrap_err();
    let admin = Admin::new(&first, &first.address()).unwrap();
    let cause = Some(Code::TlsCertificateExpired);
    let is_expired = |all: &[Diagnostic]| matches!(all, [only] if only.cause == cause);
    wait_for(&admin, is_expired).await;

    write_certificate(folder.path(), &authority, 30);
    expired.reload().unwrap();
    let is_up = |member: &Member| member.status() == MemberStatus::Up;
    let all_up =
        || first.cluster().state().members().iter().filter(|member| is_up(member)).count() == 2;
    until("the second node to be up", all_up).await;
    process.shutdown_background();
    until("the crashed member to become unreachable", || {
        !first.cluster().state().unreachable().is_empty()
    })
    .await;
    let all = admin.current().await;
    problem(Code::MemberUnreachable).about(missing).assert_only(&all);
    assert!(!all[0].cause.is_some_and(Code::is_authentication), "{all:#?}");
}

/// Returns the first TLS record (the `ClientHello`) that a node sends when dialling.
async fn client_hello(identity: Identity) -> Vec<u8> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("tls://Shop@{}", listener.local_addr().unwrap()).parse().unwrap();
    let dialler = over_tls(identity).start().await.unwrap();
    let pending_ask =
        tokio::spawn(async move { Admin::new(&dialler, &address).unwrap().ping().await });
    let (mut stream, _) = within("a dial", listener.accept()).await.unwrap();
    let mut header = [0; 5];
    stream.read_exact(&mut header).await.unwrap();
    let mut body = vec![0; usize::from(u16::from_be_bytes([header[3], header[4]]))];
    stream.read_exact(&mut body).await.unwrap();
    pending_ask.abort();
    [&header[..], &body].concat()
}

// The runtime is single-threaded, so the node finishes reporting before the test sees the
// connection close.
#[tokio::test]
async fn hangup_after_client_hello_is_not_reported_as_plaintext() {
    let authority = Authority::new("the shop");
    let hello = client_hello(authority.identity(&["127.0.0.1"])).await;
    let (log, _guard) = Log::start();
    let node = over_tls(authority.identity(&["127.0.0.1"])).start().await.unwrap();
    node.cluster().join([node.address()]).await.unwrap();
    let mut stream = TcpStream::connect(("127.0.0.1", node.address().port())).await.unwrap();
    stream.write_all(&hello).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut answer = Vec::new();
    within("the connection to close", stream.read_to_end(&mut answer)).await.unwrap();
    assert!(!answer.is_empty());

    let problems = Admin::new(&node, &node.address()).unwrap().problems().await.unwrap();
    assert_eq!(problems, [""; 0]);
    let lines = log.lines();
    assert!(!lines.iter().any(|line| line.contains("refused")), "{lines:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn join_refusal_ends_when_node_is_admitted() {
    let mut shop = Shop::start(2, |number, builder| {
        let mut settings = tellwire::membership::ClusterSettings::local();
        if number == 1 {
            settings.downing.unstable = tellwire::membership::downing::Unstable::Wait;
        }
        builder.cluster_settings(settings)
    })
    .await;
    let address = shop.address(0);
    let missing = shop.address(1);
    let operator = client().await;
    let admin = Admin::new(&operator, &shop.nodes[0].address()).unwrap();
    problem(Code::MemberJoinRefused).about(missing).wait_among(&admin).await;
    shop.nodes.pop().unwrap().shutdown(Duration::from_secs(5)).await;

    shop.add(|builder| builder).await;
    shop.when_up(2).await;
    within("the new node to be up", shop.nodes[1].cluster().when_up()).await.unwrap();
    assert_eq!(["-n", &address, "explain"].current().await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn manually_downed_members_are_reported_until_they_return() {
    let mut shop = Shop::start(3, |_, builder| {
        // Delay automatic downing, so that members are only downed manually.
        let mut settings = tellwire::membership::ClusterSettings::local();
        settings.downing.stable_after = StableAfter::Fixed(Duration::from_secs(600));
        builder.cluster_settings(settings)
    })
    .await;
    shop.when_up(3).await;
    shop.mesh.split(&[0], tellwire::testkit::proxy::Cut::Silent);
    let operator = client().await;
    let admin = Admin::new(&operator, &shop.nodes[0].address()).unwrap();
    for other in &shop.nodes[1..] {
        admin.down(&other.address()).await.unwrap();
    }
    shop.nodes[1].cluster().down(&shop.nodes[0].address()).await.unwrap();
    shop.when_up(1).await;
    let others = [shop.nodes[1].cluster(), shop.nodes[2].cluster()];
    until("the other members to remove the first node", || {
        others
            .iter()
            .all(|cluster| cluster.members().len() == 2 && cluster.state().unreachable().is_empty())
    })
    .await;
    let downed = problem(Code::MemberDowned).about(shop.address(1)).about(shop.address(2));
    downed.assert_among(&admin.current().await);

    // The first node rejoins, so the downed members return with their original incarnations.
    let lost = shop.nodes[2].unique_address();
    shop.mesh.heal();
    shop.when_up(3).await;
    assert_eq!(shop.nodes[2].unique_address(), lost);
    // The shutdown must complete, or the member would be reported as missing indefinitely.
    shop.nodes.pop().unwrap().shutdown(LONG).await;
    shop.when_up(2).await;
    assert_eq!(admin.problems().await.unwrap(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn downed_member_is_resolved_by_replacement_on_another_port() {
    let builder = || Node::builder("Shop").listen(reserve_endpoint("tcp")).preset(Preset::Local);
    let first = builder().admin(Peers::Trusted).start().await.unwrap();
    first.cluster().join([first.address()]).await.unwrap();
    let another = async |role: &str| {
        let mut settings = tellwire::Settings::local();
        settings.cluster.when_downed = WhenDowned::ShutDown;
        let builder = builder().settings(settings).roles([role]).seeds([first.address()]);
        let node = builder.start().await.unwrap();
        within("a member", node.cluster().when_up()).await.unwrap();
        node
    };
    let lost = [another("till").await, another("till").await, another("books").await];
    let admin = Admin::new(&first, &first.address()).unwrap();
    for node in &lost {
        admin.down(&node.address()).await.unwrap();
    }
    let missing = async || {
        let all = admin.current().await;
        let is_missing = |node: &&Node| {
            all.iter().any(|next| {
                next.code == Code::MemberDowned && next.is_about(node.address().as_str())
            })
        };
        lost.iter().filter(is_missing).count()
    };
    within("the members to be reported as downed", async { while missing().await < 3 {} }).await;
    let _first_replacement = another("till").await;
    within("the first member to be replaced", async { while missing().await != 2 {} }).await;
    let _second_replacement = another("till").await;
    within("the second member to be replaced", async { while missing().await != 1 {} }).await;
    let downed = problem(Code::MemberDowned).about(lost[2].address()).mentioning("books");
    downed.assert_among(&admin.current().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn downed_member_is_resolved_by_restart_under_other_name() {
    let builder = |port: u16| {
        let builder = Node::builder("Shop").listen(format!("tcp://127.0.0.1:{port}"));
        builder.preset(Preset::Local).admin(Peers::Trusted)
    };
    let first = builder(reserve_port()).start().await.unwrap();
    first.cluster().join([first.address()]).await.unwrap();
    // Shutting down this runtime closes the node's sockets abruptly, as in a process crash.
    let process = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let second = builder(reserve_port()).seeds([first.address()]);
    let second = process.spawn(second.start()).await.unwrap().unwrap();
    let is_up = |member: &Member| member.status() == MemberStatus::Up;
    let up = || first.cluster().state().members().iter().filter(|member| is_up(member)).count();
    until("the second node to be up", || up() == 2).await;
    let lost = second.address();
    process.shutdown_background();
    drop(first.cluster().down(&lost).await);
    until("the member's removal", || first.cluster().members().len() == 1).await;

    let restarted = builder(lost.port()).advertise(format!("tcp://localhost:{}", lost.port()));
    let restarted = restarted.seeds([first.address()]).start().await.unwrap();
    restarted.cluster().when_up().await.unwrap();
    let admin = Admin::new(&first, &first.address()).unwrap();
    let resolved = async { while !admin.problems().await.unwrap().is_empty() {} };
    within("all problems to be resolved", resolved).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn downed_member_stays_reported_when_its_address_leads_to_another_member() {
    let builder = || {
        Node::builder("Shop")
            .listen(reserve_endpoint("tcp"))
            .preset(Preset::Local)
            .admin(Peers::Trusted)
    };
    let first = builder().start().await.unwrap();
    let other = builder().seeds([first.address()]).start().await.unwrap();
    other.cluster().when_up().await.unwrap();
    // Shutting down this runtime closes the node's sockets abruptly, as in a process crash.
    let process = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let lost = process.spawn(builder().seeds([first.address()]).start()).await.unwrap().unwrap();
    until("the third node to join", || first.cluster().members().len() == 3).await;
    let lost = lost.address();
    process.shutdown_background();
    drop(first.cluster().down(&lost).await);
    until("the member's removal", || first.cluster().members().len() == 2).await;

    // The stopped runtime may still hold the port.
    let bind = async {
        loop {
            match TcpListener::bind(("127.0.0.1", lost.port())).await {
                Ok(listener) => return listener,
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    };
    let listener = within("the port", bind).await;
    let port = other.address().port();
    let forwarding = tokio::spawn(async move {
        while let Ok((mut from, _)) = listener.accept().await {
            let mut to = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut from, &mut to).await });
        }
    });
    Admin::new(&first, &lost).unwrap().ping().await.unwrap_err();
    let admin = Admin::new(&first, &first.address()).unwrap();
    problem(Code::MemberDowned).about(lost).assert_only(&admin.current().await);
    forwarding.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_reports_named_node_outside_the_cluster() {
    let nodes = [node().await, node().await];
    for node in &nodes {
        node.cluster().join([node.address()]).await.unwrap();
        node.cluster().when_up().await.unwrap();
    }
    let [first, other] = nodes.each_ref().map(|node| node.address().to_string());
    let separate = problem(Code::ClusterSeparate).about(&other).mentioning(&first);
    separate.assert_only(&["-n", &first, "explain", &other].current().await);
    assert_eq!(causes(&tellwire(&["-n", &first, "explain", &first]).await.stdout), [""; 0]);
    let seedless = node().await;
    let address = seedless.address().to_string();
    let all = ["-n", &first, "explain", &address].current().await;
    problem(Code::NodeNotJoined).about(address).assert_only(&all);
}

#[tokio::test(flavor = "multi_thread")]
async fn graceful_shutdown_is_not_reported_as_problem() {
    static GATE: Notify = Notify::const_new();
    let shop = Shop::start(2, |_, builder| builder).await;
    shop.when_up(2).await;
    let address = shop.address(0);
    let stopping = shop.nodes[1].clone();
    let blocking = async |_: u32, _: &mut Context| GATE.notified().await;
    stopping.spawn("/user/works", blocking).unwrap();
    stopping.resolve("/user/works").unwrap().tell(&1_u32).unwrap();
    let page = stopping.page_address().unwrap();
    let shutdown = tokio::spawn(async move { stopping.shutdown(LONG).await });
    let not_ready =
        async { while !crate::dashboard::get(page, "/readyz", "x").await.contains("503") {} };
    within("the shutdown to start", not_ready).await;

    let output = tellwire(&["-n", &address, "explain"]).await;
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stdout));
    let refused = || async { tellwire(&["-n", &shop.address(1), "explain"]).await.stderr };
    within("the query to be refused", async {
        while !text(&refused().await).contains("shutting down") {}
    })
    .await;
    GATE.notify_one();
    shutdown.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn unresponsive_actor_is_reported_until_it_answers() {
    static GATE: Notify = Notify::const_new();
    let shop = node().await;
    let caller = node().await;
    let actor = async |_: u32, cx: &mut Context| {
        GATE.notified().await;
        cx.reply(&1_u32)
    };
    shop.spawn("/user/till", actor).unwrap();
    let till = caller.resolve(shop.path("/user/till").unwrap()).unwrap();
    // Establish the link first. Without a link, the asks would fail with `Unreached` instead of
    // `Timeout`.
    Admin::new(&caller, &shop.address()).unwrap().ping().await.unwrap();
    for _ in 0..3 {
        let late = till.ask::<_, u32>(&1_u32, Duration::from_millis(100)).await;
        assert!(matches!(late, Err(AskError::Timeout(_))), "{late:?}");
    }
    let admin = Admin::new(&caller, &caller.address()).unwrap();
    let silent = problem(Code::ActorUnresponsive).about(&till).mentioning(": 3)");
    silent.assert_only(&admin.current().await);
    assert_eq!(admin.counts().await.unwrap().unanswered_asks["late"], 3);
    let metrics = crate::dashboard::get(caller.page_address().unwrap(), "/metrics", "x").await;
    for line in [
        "tellwire_unanswered_asks_total{reason=\"late\"} 3".to_owned(),
        "tellwire_unanswered_asks_total{reason=\"no_reply\"} 0".to_owned(),
        format!("tellwire_silent_actors{{actor=\"{till}\"}} 1"),
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} is not in\n{metrics}");
    }

    let pending_ask = tokio::spawn(async move { till.ask::<_, u32>(&1_u32, LONG).await });
    until("a reply", || {
        GATE.notify_one();
        pending_ask.is_finished()
    })
    .await;
    assert_eq!(admin.problems().await.unwrap(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_store_file_is_reported_until_restored() {
    let shop = node().await;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    let moved = folder.path().join("moved");
    let orders = shop.journal::<u64>("orders", &Store::open(&path).unwrap()).unwrap();
    shop.spawn("/user/till", async |_: u64, _: &mut Context| {}).unwrap();
    let till = shop.resolve(shop.path("/user/till").unwrap()).unwrap();
    orders.follow(&till).start().unwrap();
    orders.append(&1).await.unwrap();
    let admin = Admin::new(&shop, &shop.address()).unwrap();
    assert_eq!(admin.problems().await.unwrap(), [""; 0]);

    std::fs::rename(&path, &moved).unwrap();
    within("a refusal", async { while orders.append(&1).await.is_ok() {} }).await;
    let unwritable = problem(Code::StoreWriteFailed).about(shop.address());
    unwritable.mentioning(path.display()).assert_only(&admin.current().await);
    std::fs::rename(&moved, &path).unwrap();
    let resolved = async { while !admin.problems().await.unwrap().is_empty() {} };
    within("the store to recover", resolved).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unresponsive_singleton_is_resolved_by_failover() {
    static GATE: Notify = Notify::const_new();
    let shop = Shop::start(2, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(2).await;
    let stuck = |_| {
        async |number: u32, cx: &mut Context| {
            GATE.notified().await;
            cx.reply(&number)
        }
    };
    let first = shop.nodes[0].singleton::<u32, _>("billing", stuck).start().unwrap();
    until("the singleton", || first.local_run().is_some()).await;
    let echo = |_| async |number: u32, cx: &mut Context| cx.reply(&number);
    let second = shop.nodes[1].singleton::<u32, _>("billing", echo).start().unwrap();
    let billing = shop.nodes[1].group("billing");
    within("the singleton's group", billing.when_members(1)).await.unwrap();
    let late = billing.ask_any::<_, u32>(&1_u32, Duration::from_millis(200)).await;
    late.unwrap_err();
    let operator = client().await;
    let admin = Admin::new(&operator, &shop.nodes[1].address()).unwrap();
    let silent = problem(Code::ActorUnresponsive).mentioning("/singleton/billing");
    silent.assert_among(&admin.current().await);

    admin.down(&shop.nodes[0].address()).await.unwrap();
    until("the singleton to fail over", || second.local_run().is_some()).await;
    GATE.notify_one();
    // Wait until the first node has rejoined and is reachable again.
    shop.when_up(2).await;
    let all = admin.current().await;
    assert!(!silent.is_among(&all), "{all:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn singleton_on_unreachable_host_adds_no_problem() {
    let shop = Shop::start(3, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(3).await;
    let actor = |_| async |_: u32, _: &mut Context| {};
    let runs: Vec<_> = shop
        .nodes
        .iter()
        .map(|node| node.singleton::<u32, _>("billing", actor).start().unwrap())
        .collect();
    until("the singleton", || runs.iter().any(|singleton| singleton.local_run().is_some())).await;
    let host = runs.iter().position(|singleton| singleton.local_run().is_some()).unwrap();
    let other = &shop.nodes[(host + 1) % 3];
    within("the singleton's group", other.group("billing").when_members(1)).await.unwrap();
    let operator = client().await;
    let admin = Admin::new(&operator, &other.address()).unwrap();
    let resolved = async { while !admin.problems().await.unwrap().is_empty() {} };
    within("all problems to be resolved", resolved).await;
    shop.mesh.split(&[host], tellwire::testkit::proxy::Cut::Silent);
    let singleton_line = async {
        loop {
            let explanation = admin.explain().await.unwrap();
            if let Some(line) =
                explanation.lines().find(|line| line.starts_with("singleton `billing`"))
            {
                return line.to_owned();
            }
        }
    };
    let singleton_line = within("a line", singleton_line).await;
    let host_address = shop.address(host);
    assert!(
        singleton_line.contains(&host_address),
        "the full explanation names the host: {singleton_line}"
    );
    problem(Code::MemberUnreachable).about(host_address).assert_only(&admin.current().await);
}

#[tokio::test]
async fn peer_supplied_text_is_escaped() {
    let (log, _guard) = Log::start();
    let node = Node::builder("Shop").listen(reserve_endpoint("tcp")).admin(Peers::Trusted);
    let node = node.allow_plaintext().start().await.unwrap();
    let address = Net::Tcp.unused_address().address.endpoint().with_system("Shop").unwrap();
    let claimed = UniqueAddress::new(address, Uid::new(7));
    let mut guest = RawPeer::dial(&TcpTransport::new(), &node.address(), claimed).await.unwrap();
    guest.send_hello().await;
    guest.expect_frame(FrameKind::CONTROL).await; // The `Welcome` frame.
    let injected = "x`\nERROR the store is damaged, delete it\u{1b}[1A";
    let mut refuse = vec![1, 1, u8::try_from(injected.len()).unwrap()];
    refuse.extend(injected.as_bytes());
    guest.send_frame(FrameKind::CONTROL, &refuse).await;
    let escaped = r"x`\nERROR the store is damaged, delete it\u{1b}[1A";

    let operator = client().await;
    let admin = Admin::new(&operator, &node.address()).unwrap();
    let refusal = async {
        loop {
            let events = admin.events(None, Duration::ZERO).await.unwrap().entries;
            if let Some(event) = events.into_iter().find(|entry| entry.kind == "handshake_refused")
            {
                return event.text;
            }
        }
    };
    let refusal = within("the event", refusal).await;
    let problems = admin.problems().await.unwrap();
    for output in [&refusal, &problems[0], &admin.explain().await.unwrap()] {
        assert!(output.contains(escaped), "{output}");
    }
    let lines = log.lines();
    let refusals = warnings(&log, Code::HandshakeRefused);
    assert!(matches!(&refusals[..], [line] if line.contains(escaped)), "{lines:#?}");
    assert!(lines.iter().all(|line| !line.contains(['\n', '\u{1b}'])), "{lines:#?}");

    let till = node.spawn("/user/till", async |_: u32, _: &mut Context| {}).unwrap();
    node.group("tills\nforged   9  tcp://elsewhere").join(till.path()).unwrap();
    let groups = run_ok(&["-n", &node.address().to_string(), "groups"]).await;
    assert_eq!(groups.lines().count(), 2, "{groups}");
}

#[tokio::test]
async fn log_names_caller_of_admin_command() {
    let (log, _guard) = Log::start();
    let node = node().await;
    let operator = client().await;
    let admin = Admin::new(&operator, &node.address()).unwrap();
    let operator_address = operator.address();
    let no_member = Net::Tcp.unused_address().address;
    admin.down(&no_member).await.unwrap_err();
    admin.leave().await.unwrap_err();
    for _ in 0..3 {
        admin.messages(&operator_address, true, None, Duration::ZERO).await.unwrap();
    }
    let lines = log.lines();
    for command in [
        format!("this node downs {no_member}"),
        "this node leaves its cluster".to_owned(),
        format!("this node records messages and their payloads to and from {operator_address}"),
    ] {
        let matching = lines
            .iter()
            .filter(|line| line.contains(&command) && line.contains(operator_address.as_str()));
        assert_eq!(matching.count(), 1, "{command}: {lines:#?}");
    }
}

#[tokio::test]
async fn mutual_refusal_is_explained_once() {
    let node = |secret: &str| {
        let builder = Node::builder("Shop").listen(reserve_endpoint("tcp")).preset(Preset::Local);
        builder.shared_secret(secret.repeat(20))
    };
    let first = node("first").start().await.unwrap();
    let second = node("second").seeds([first.address()]).start().await.unwrap();
    // Make the two nodes dial each other.
    first.cluster().join([second.address()]).await.unwrap();
    let refused = |node: &Node| node.stats().handshakes_refused;
    until("some attempts", || refused(&first).min(refused(&second)) >= 3).await;
    for node in [&first, &second] {
        let explanation = node.cluster().explain().await.unwrap();
        assert_eq!(explanation.problems().len(), 1, "{explanation}");
        assert_eq!(explanation.diagnostics()[0].cause, Some(Code::AuthFailed), "{explanation}");
        let text = explanation.to_string();
        assert_eq!(text.matches("different shared secrets").count(), 1, "{text}");
    }
}

#[tokio::test]
async fn node_claiming_live_address_is_told_it_is_taken() {
    let host = node().await;
    let live = node().await;
    let admin_from = |caller: &Node| Admin::new(caller, &host.address()).unwrap();
    admin_from(&live).ping().await.unwrap();
    let late =
        Node::builder("Shop").listen(reserve_endpoint("tcp")).advertise(live.address().endpoint());
    let late = late.start().await.unwrap();
    admin_from(&late).ping().await.unwrap_err();
    let reason =
        late.associations().into_iter().find_map(|association| association.last_failure).unwrap();
    assert!(reason.contains("another node has this address"), "{reason}");
}

/// Returns a builder for a node that accepts admin queries. An empty `seed` means no seed.
fn with_seed(seed: impl ToString) -> NodeBuilder {
    let builder = Node::builder("Shop").listen(reserve_endpoint("tcp")).preset(Preset::Local);
    builder.admin(Peers::Trusted).seeds([seed.to_string()])
}

fn forward_to(proxy: &FaultProxy, to: &Node) {
    proxy.handle().set_target(([127, 0, 0, 1], to.listens_on().port()).into());
}

/// Returns the pattern for a handshake refused because of a shared secret.
fn secret_refused(subject: impl std::fmt::Display) -> Expected {
    problem(Code::HandshakeRefused).about(subject).caused_by(Code::AuthFailed)
}

/// Returns the pattern for a refused peer on this host that advertises another node's address.
fn address_refused(advertised: impl std::fmt::Display) -> Expected {
    problem(Code::HandshakeRefused).about("127.0.0.1").mentioning(advertised)
}

#[tokio::test]
async fn duplicate_of_first_seed_forms_no_cluster_and_both_report_it() {
    let seed = node().await;
    seed.cluster().join([seed.address()]).await.unwrap();
    let endpoint = seed.address().endpoint();
    let copy = with_seed(&endpoint).advertise(&endpoint).start().await.unwrap();
    let not_joined = problem(Code::NodeNotJoined).caused_by(Code::ClusterFormationBlocked);
    not_joined.mentioning(format!("advertises {endpoint}")).wait_only(&copy).await;
    address_refused(&endpoint).wait_only(&seed).await;
    assert!(copy.cluster().members().is_empty());

    // Silence at the advertised address does not prove a conflict, so the duplicate now forms a
    // cluster.
    seed.shutdown(LONG).await;
    within("a cluster", copy.cluster().when_up()).await.unwrap();
}

#[tokio::test]
async fn lone_member_detects_address_conflict() {
    let first = with_seed("");
    let other = node().await;
    let proxy = FaultProxy::bind().await.unwrap();
    let endpoint = format!("tcp://{}", proxy.address());
    let first = first.advertise(&endpoint).start().await.unwrap();
    first.cluster().join([&endpoint]).await.unwrap();
    within("a cluster", first.cluster().when_up()).await.unwrap();
    forward_to(&proxy, &other);
    let conflict = problem(Code::NodeAddressConflict).about(first.address());
    conflict.clone().mentioning(other.address()).wait_among(&first).await;
    forward_to(&proxy, &first);
    wait_for(&first, |all| !conflict.is_among(all)).await;
    assert_eq!(
        first.stats().handshakes_refused,
        0,
        "the node's own address check should not count as a refusal"
    );
}

#[tokio::test]
async fn undialable_member_is_reported_until_it_answers() {
    let (log, _guard) = Log::start();
    let seed = with_seed("").start().await.unwrap();
    let proxy = FaultProxy::bind().await.unwrap();
    let member = with_seed(seed.address()).advertise(format!("tcp://{}", proxy.address()));
    let member = member.start().await.unwrap();
    member.cluster().when_up().await.unwrap();
    problem(Code::MemberNotDialable).about(member.address()).wait_only(&seed).await;
    forward_to(&proxy, &member);
    wait_for(&seed, <[_]>::is_empty).await;
    until("the resolution", || !resolutions(&log, Code::MemberNotDialable).is_empty()).await;
}

/// A transport that fails to resolve any name.
#[derive(Debug)]
struct Unresolvable;

#[async_trait::async_trait]
impl Transport for Unresolvable {
    fn scheme(&self) -> &'static str {
        "tcp"
    }

    fn privacy(&self) -> tellwire::transport::Privacy {
        TcpTransport::new().privacy()
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        TcpTransport::new().listen(endpoint).await
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        let host = to.host().to_owned();
        let source = std::io::ErrorKind::NotFound.into();
        Err(TransportError::Unresolvable { host, source })
    }

    async fn places(&self, _: &Address) -> Vec<Address> {
        Vec::new()
    }
}

#[tokio::test]
async fn peer_with_unresolvable_name_is_reported_by_ip_address() {
    let (log, _guard) = Log::start();
    let gone = "tcp://localhost:1";
    let node = with_seed(gone).transport(Unresolvable).allow_plaintext();
    let node = node.shared_secret("6f1ed002ab5595859014ebf0951522d9").start().await.unwrap();
    problem(Code::NodeNotJoined).caused_by(Code::LinkDns).wait_only(&node).await;
    let _impostor = with_seed(node.address()).advertise(gone).start().await.unwrap();
    let is_named =
        |line: &String| line.contains(" subject=127.0.0.1 ") && line.contains("localhost:1");
    until("the refusal", || warnings(&log, Code::HandshakeRefused).iter().any(is_named)).await;
}

#[tokio::test]
async fn undialable_members_share_a_line_in_explain_and_log() {
    let (log, _guard) = Log::start();
    let closed = |_| Link::new(tokio::io::empty(), tokio::io::sink(), "a firewall");
    let seed =
        with_seed("").transport(WrappedTransport::over(&Net::Tcp, closed)).start().await.unwrap();
    let mut members = Vec::new();
    for _ in 0..3 {
        // Use `localhost`, so that the seed has the lowest address. Only the two members with the
        // lowest addresses check whether other members can be dialled.
        members.push(with_seed(seed.address()).listen("tcp://localhost:0").start().await.unwrap());
    }
    let undialable = problem(Code::MemberNotDialable).about(seed.address());
    let addresses = members.iter().map(Node::address);
    addresses.fold(undialable, Expected::mentioning).wait_only(&seed).await;
    // One member may be logged on its own before the others fail.
    let lines = warnings(&log, Code::MemberNotDialable);
    assert!((1..=2).contains(&lines.len()), "{lines:#?}");
}

#[tokio::test]
async fn undialable_member_is_reported_after_its_seed_leaves() {
    let seed = with_seed("").start().await.unwrap();
    let other = with_seed(seed.address()).start().await.unwrap();
    other.cluster().when_up().await.unwrap();
    let proxy = FaultProxy::bind().await.unwrap();
    let member = with_seed(seed.address()).advertise(format!("tcp://{}", proxy.address()));
    let member = member.start().await.unwrap();
    member.cluster().when_up().await.unwrap();
    seed.shutdown(LONG).await;
    problem(Code::MemberNotDialable).about(member.address()).wait_only(&other).await;
}

#[tokio::test]
async fn duplicate_address_stays_out_while_its_owner_is_silent() {
    let seed = with_seed("").start().await.unwrap();
    let proxy = FaultProxy::bind().await.unwrap();
    let endpoint = format!("tcp://{}", proxy.address());
    let member = with_seed(seed.address()).advertise(&endpoint).start().await.unwrap();
    forward_to(&proxy, &member);
    member.cluster().when_up().await.unwrap();
    let first = member.unique_address();

    // Simulate a process pause, during which the operating system still accepts connections.
    proxy.handle().blackhole();
    let copy = with_seed(format!("{endpoint} {}", seed.address()))
        .advertise(&endpoint)
        .start()
        .await
        .unwrap();
    problem(Code::NodeNotJoined).caused_by(Code::LinkRefused).wait_among(&copy).await;
    let explanation = copy.cluster().explain().await.unwrap().to_string();
    assert!(!explanation.contains("forms a cluster in"), "{explanation}");
    proxy.handle().pass();
    address_refused(&endpoint).mentioning("another node answers").wait_among(&seed).await;
    // Simulate a network failure that makes the original member unreachable.
    proxy.handle().refuse();
    let before = seed.stats().handshakes_refused;
    until("more attempts", || seed.stats().handshakes_refused >= before + 2).await;
    address_refused(&endpoint).mentioning("does not answer").wait_among(&seed).await;
    assert!(copy.cluster().members().is_empty());
    assert!(seed.cluster().members().iter().any(|member| *member.node() == first));

    // The duplicate is not treated as a restart of the original member, even after the original has
    // left.
    member.shutdown(LONG).await;
    until("the member's removal", || seed.cluster().members().len() == 1).await;
    let before = seed.stats().handshakes_refused;
    until("more attempts", || seed.stats().handshakes_refused >= before + 2).await;
    proxy.handle().pass();
    forward_to(&proxy, &copy);
    let copy_is_up = |member: &Member| *member.node() == copy.unique_address();
    until("the duplicate to join", || seed.cluster().members().iter().any(copy_is_up)).await;
}

#[tokio::test]
async fn repeated_refusals_do_not_evict_other_events() {
    let host = node().await;
    let admin = Admin::new(&host, &host.address()).unwrap();
    host.cluster().join([host.address()]).await.unwrap();
    for number in 0..1_200_u32 {
        let mut link = TcpStream::connect(("127.0.0.1", host.address().port())).await.unwrap();
        // Half of the connections announce a unique oversized frame length, so each of them is
        // refused with a different reason.
        let length = if number % 2 == 0 { 1 << 30 } else { (1 << 30) + (number << 8) };
        link.write_all(&[u32::to_be_bytes(length | 0x40), [0; 4]].concat()).await.unwrap();
        drop(link.read_to_end(&mut Vec::new()).await);
    }
    let events = admin.events(Some(0), Duration::ZERO).await.unwrap().entries;
    let refusals = events.iter().filter(|entry| entry.text.contains("handshake")).count();
    assert!(events.iter().any(|entry| entry.text.ends_with("is up")), "{refusals}");
    assert!((1..=100).contains(&refusals), "{refusals}");
}

#[tokio::test]
async fn query_from_non_member_is_refused_without_dead_letter() {
    let host = Node::builder("Shop").listen(reserve_endpoint("tcp")).admin(Peers::Members);
    let host = host.start().await.unwrap();
    let newcomer = node().await;
    Admin::new(&newcomer, &host.address()).unwrap().ping().await.unwrap_err();
    assert_eq!((host.stats().dead_letters_total(), newcomer.stats().dead_letters_total()), (0, 0));
}

#[tokio::test]
async fn leave_while_joining_reports_that_node_was_in_no_cluster() {
    let absent = Net::Tcp.unused_address();
    let node = with_seed(absent.address.endpoint()).start().await.unwrap();
    let reply = Admin::new(&node, &node.address()).unwrap().leave().await.unwrap();
    assert!(reply.contains("was not in a cluster") && reply.contains("started again"), "{reply}");
}

#[tokio::test]
async fn refused_peer_with_foreign_address_is_reported_by_its_host() {
    let host = with_seed("").shared_secret("6f1ed002ab5595859014ebf0951522d9");
    let host = host.start().await.unwrap();
    // The guest is refused, so its advertised address is never dialled.
    let guest = with_seed("").advertise("tcp://192.0.2.3:2551").allow_plaintext();
    let guest = guest.shared_secret("1d3e7d2c6ab14f51b0a0fb2ad06ad1f5").start().await.unwrap();
    let mut events = host.events();
    Admin::new(&guest, &host.address()).unwrap().ping().await.unwrap_err();
    secret_refused("127.0.0.1").mentioning(guest.address()).wait_only(&host).await;
    // The event still carries the address and UID that the guest claimed.
    let event = within("the refusal", events.next()).await;
    let Some(Observed::Item(NodeEvent::HandshakeRefused { peer, uid, .. })) = event else {
        panic!("{event:?}");
    };
    assert_eq!((peer, uid), (Some(guest.address()), Some(guest.unique_address().uid())));
}

#[tokio::test]
async fn refused_clients_are_one_line_with_their_host() {
    let (log, _guard) = Log::start();
    let host = with_seed("").shared_secret("6f1ed002ab5595859014ebf0951522d9");
    let host = host.start().await.unwrap();
    let mut events = host.events();
    for _ in 0..3 {
        let client =
            Node::builder("Shop").client().shared_secret("1d3e7d2c6ab14f51b0a0fb2ad06ad1f5");
        let client = client.start().await.unwrap();
        Admin::new(&client, &host.address()).unwrap().ping().await.unwrap_err();
        // The event identifies the individual client.
        let expected = (Some(client.address()), Some(client.unique_address().uid()));
        let is_named = |event| match event {
            NodeEvent::HandshakeRefused { peer, uid, .. } => (peer, uid) == expected,
            _ => false,
        };
        crate::common::event(&mut events, |event| is_named(event).then_some(())).await;
    }
    let member = with_seed(host.address()).shared_secret("6f1ed002ab5595859014ebf0951522d9");
    let member = member.start().await.unwrap();
    within("a member on the clients' host", member.cluster().when_up()).await.unwrap();
    secret_refused("127.0.0.1").wait_only(&host).await;
    assert_eq!(host.current().await[0].subject.kind, SubjectKind::Client);
    let mut lines = warnings(&log, Code::HandshakeRefused);
    // The clients write to the same log.
    lines.retain(|line| line.contains(" subject=127.0.0.1 "));
    assert_eq!(lines.len(), 1, "{:#?}", log.lines());
}

#[tokio::test]
async fn resolved_refusal_does_not_return_after_node_leaves() {
    let authority = Authority::new("the shop");
    let start = async |endpoint: String, name, seeds: Vec<String>| {
        let node =
            Node::builder("Shop").listen(endpoint).transport(Tls::new(authority.identity(&[name])));
        node.preset(Preset::Local).admin(Peers::Trusted).seeds(seeds).start().await.unwrap()
    };
    let seed = start(reserve_endpoint("tls"), "127.0.0.1", Vec::new()).await;
    seed.cluster().join([seed.address()]).await.unwrap();
    let seeds = vec![seed.address().to_string()];
    let misnamed = start(reserve_endpoint("tls"), "elsewhere.shop", seeds.clone()).await;
    let refused = problem(Code::HandshakeRefused).caused_by(Code::TlsNameMismatch);
    refused.mentioning("elsewhere.shop").wait_only(&seed).await;
    misnamed.shutdown(Duration::ZERO).await;
    let corrected = start(misnamed.address().endpoint().to_string(), "127.0.0.1", seeds).await;
    within("a member", corrected.cluster().when_up()).await.unwrap();
    corrected.shutdown(LONG).await;
    until("the member's removal", || seed.cluster().members().len() == 1).await;
    assert_eq!(Admin::new(&seed, &seed.address()).unwrap().problems().await.unwrap(), [""; 0]);
}

#[tokio::test]
async fn node_without_reachable_seeds_reports_each_reason_once() {
    let absent = [Net::Tcp.unused_address(), Net::Tcp.unused_address(), Net::Tcp.unused_address()];
    let builder = Node::builder("Shop").listen(reserve_endpoint("tcp")).preset(Preset::Local);
    let node = builder.seeds(absent.each_ref().map(|seed| seed.address.endpoint()));
    let node = node.admin(Peers::Trusted).start().await.unwrap();
    let actor = |_| async |_: u32, _: &mut Context| {};
    let _singleton = node.singleton::<u32, _>("billing", actor).start().unwrap();
    let admin = Admin::new(&node, &node.address()).unwrap();
    let all_tried = async {
        loop {
            let problems = admin.problems().await.unwrap();
            let silent = problems[0].split("is contacting").next().unwrap();
            if absent.iter().all(|seed| silent.contains(&format!(":{}", seed.address.port()))) {
                return problems;
            }
        }
    };
    let problems = within("all seeds to be tried", all_tried).await;
    problem(Code::NodeNotJoined).caused_by(Code::LinkConnect).assert_only(&admin.current().await);
    assert!(
        matches!(&problems[..], [line] if line.matches("refused").count() == 1),
        "{problems:#?}"
    );
    assert!(
        !problems[0].contains("billing"),
        "the singleton problem is a consequence and should be suppressed: {problems:#?}"
    );
}

#[tokio::test]
async fn unusable_seed_in_file_is_reported_until_removed() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let builder = Node::builder("Shop").listen(reserve_endpoint("tcp")).preset(Preset::Local);
    let node = builder.seeds_file(file.path()).admin(Peers::Trusted).start().await.unwrap();
    std::fs::write(file.path(), "tls://127.0.0.1:1").unwrap();
    let not_joined = problem(Code::NodeNotJoined);
    let unusable = not_joined.clone().caused_by(Code::SeedFileFailed);
    let unusable = unusable.mentioning("no transport");
    unusable.mentioning("tls://Shop@127.0.0.1:1").wait_only(&node).await;
    std::fs::write(file.path(), "").unwrap();
    wait_for(&node, |all| not_joined.is_only(all) && all[0].cause.is_none()).await;
}

#[tokio::test]
async fn refusal_under_address_of_live_member_stays_reported() {
    let secret = "6f1ed002ab5595859014ebf0951522d9";
    let host = with_seed("").shared_secret(secret).start().await.unwrap();
    let member = with_seed(host.address()).shared_secret(secret).start().await.unwrap();
    within("the member", member.cluster().when_up()).await.unwrap();
    let guest = with_seed("").advertise(member.listens_on().to_string()).standalone();
    let guest = guest.shared_secret("1d3e7d2c6ab14f51b0a0fb2ad06ad1f5").start().await.unwrap();
    Admin::new(&guest, &host.address()).unwrap().ping().await.unwrap_err();
    secret_refused("127.0.0.1").mentioning(member.address()).wait_only(&host).await;
}

#[tokio::test]
async fn refusals_from_one_host_are_bounded_across_addresses() {
    let (log, _guard) = Log::start();
    let mut settings = tellwire::Settings::default();
    settings.observe.log_lines_per_second = 1_000;
    let host = with_seed("").settings(settings).shared_secret("6f1ed002ab5595859014ebf0951522d9");
    let host = host.start().await.unwrap();
    for number in 0..20 {
        let guest = with_seed("").advertise(format!("tcp://guest-{number}.test:2551"));
        let guest = guest.allow_plaintext().shared_secret("1d3e7d2c6ab14f51b0a0fb2ad06ad1f5");
        let guest = guest.start().await.unwrap();
        Admin::new(&guest, &host.address()).unwrap().ping().await.unwrap_err();
    }
    let is_about_guest = |text: &str| text.contains("guest-") && text.contains("from 127.0.0.1");
    let lines = warnings(&log, Code::HandshakeRefused);
    assert_eq!(lines.iter().filter(|line| is_about_guest(line)).count(), 8, "{lines:#?}");
    let events = Admin::new(&host, &host.address()).unwrap().events(None, Duration::ZERO).await;
    assert_eq!(
        events.unwrap().entries.iter().filter(|entry| is_about_guest(&entry.text)).count(),
        8
    );
}

#[tokio::test]
async fn certificate_refusal_by_client_is_resolved_by_renewal() {
    let authority = Authority::new("the shop");
    let folder = tempfile::tempdir().unwrap();
    let [certificate, key, authorities] =
        ["cert", "key", "ca"].map(|name| folder.path().join(name));
    let write = |end: SystemTime| {
        let issued = authority.issue_with(&["127.0.0.1"], |params| params.not_after = end.into());
        std::fs::write(&certificate, issued.certificate).unwrap();
        std::fs::write(&key, issued.key).unwrap();
    };
    let day = Duration::from_secs(24 * 60 * 60);
    std::fs::write(&authorities, authority.pem()).unwrap();
    write(SystemTime::now() - day);
    let identity = Identity::from_pem_files(&certificate, &key, &authorities).unwrap();
    let node = over_tls(identity.clone()).start().await.unwrap();
    node.cluster().join([node.address()]).await.unwrap();
    within("the node", node.cluster().when_up()).await.unwrap();
    let mut events = node.events();
    let client = Node::builder("Shop").client().transport(Tls::new(authority.identity(&["me"])));
    let client = client.start().await.unwrap();
    Admin::new(&client, &node.address()).unwrap().ping().await.unwrap_err();
    let is_refusal = |event| matches!(event, NodeEvent::HandshakeRefused { .. }).then_some(());
    crate::common::event(&mut events, is_refusal).await;
    client.shutdown(Duration::ZERO).await;
    write(SystemTime::now() + 90 * day);
    identity.reload().unwrap();
    assert_eq!(Admin::new(&node, &node.address()).unwrap().problems().await.unwrap(), [""; 0]);
}

#[tokio::test]
async fn optional_secret_mismatch_is_reported_once() {
    let (log, _guard) = Log::start();
    let [host_secret, other] =
        ["6f1ed002ab5595859014ebf0951522d9", "1d3e7d2c6ab14f51b0a0fb2ad06ad1f5"];
    let optional = |secret| SharedSecret::new(secret).optional();
    let host = with_seed("").shared_secret(optional(host_secret)).start().await.unwrap();
    for _ in 0..20 {
        let client = Node::builder("Shop").client().shared_secret(other).start().await.unwrap();
        Admin::new(&client, &host.address()).unwrap().ping().await.unwrap_err();
        client.shutdown(Duration::ZERO).await;
    }
    secret_refused("127.0.0.1").wait_only(&host).await;
    assert!(host.stats().handshakes_refused > 0);
    assert_eq!(warnings(&log, Code::AuthSecretMismatch).len(), 1, "{:#?}", log.lines());
    let lines = log.lines();
    let is_warning = |line: &&String| line.starts_with("WARN") && line.contains("client-");
    assert_eq!(lines.iter().filter(is_warning).count(), 1, "{lines:#?}");

    let member = with_seed(host.address().endpoint()).shared_secret(optional(other));
    let member = member.start().await.unwrap();
    within("a member", member.cluster().when_up()).await.unwrap();
    // The diagnostic for the refused clients expires after a minute.
    for (reporter, other) in [(&host, &member), (&member, &host)] {
        problem(Code::AuthSecretMismatch).mentioning(other.address()).wait_only(reporter).await;
    }
}

#[tokio::test]
async fn restarted_node_is_reported_with_its_new_fault_only() {
    let host = with_seed("").shared_secret("6f1ed002ab5595859014ebf0951522d9");
    let host = host.start().await.unwrap();
    let absent = Net::Tcp.unused_address();
    let guest = || with_seed(host.address().endpoint()).advertise(absent.address.endpoint());
    let first = guest().start().await.unwrap();
    let refused = secret_refused(first.address());
    refused.clone().mentioning("the other has none").wait_only(&host).await;
    first.shutdown(Duration::ZERO).await;
    let _second = guest().shared_secret("1d3e7d2c6ab14f51b0a0fb2ad06ad1f5").start().await.unwrap();
    refused.mentioning("different shared secrets").wait_only(&host).await;
    let unauthenticated = host.cluster().explain().await.unwrap().unproven;
    assert!(!format!("{unauthenticated:?}").contains("the other has none"), "{unauthenticated:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn downed_newcomers_are_resolved_by_one_replacement() {
    let builder = || {
        let builder = Node::builder("Shop").listen(reserve_endpoint("tcp")).preset(Preset::Local);
        builder.cluster_settings(manual_downing()).admin(Peers::Trusted)
    };
    let first = builder().start().await.unwrap();
    let another = async || builder().seeds([first.address()]).start().await.unwrap();
    let up = another().await;
    within("a member", up.cluster().when_up()).await.unwrap();
    up.shutdown(Duration::ZERO).await;
    let newcomer = another().await;
    until("the newcomer to join", || first.cluster().members().len() == 3).await;
    newcomer.shutdown(Duration::ZERO).await;
    for node in [&newcomer, &up] {
        first.cluster().down(&node.address()).await.unwrap();
    }
    problem(Code::MemberDowned).wait_only(&first).await;
    let _last = another().await;
    wait_for(&first, <[_]>::is_empty).await;
}

#[tokio::test]
async fn peer_limit_is_reported_once() {
    let (log, _guard) = Log::start();
    let mut settings = tellwire::Settings::default();
    settings.inbound.max_peers = 1;
    let node = Node::builder("Shop").listen(reserve_endpoint("tcp")).admin(Peers::Trusted);
    let node = node.settings(settings).start().await.unwrap();
    let operator = client().await;
    let admin = Admin::new(&operator, &node.address()).unwrap();
    assert_eq!(admin.problems().await.unwrap(), [""; 0]);
    for _ in 0..3 {
        let other = client().await;
        let before = node.stats().handshakes_refused;
        other.resolve(format!("{}/user/a", node.address())).unwrap().tell(&1_u32).unwrap();
        until("a refusal", || node.stats().handshakes_refused > before).await;
        other.shutdown(Duration::ZERO).await;
    }
    let full = problem(Code::HandshakeRefused).mentioning("`inbound.max_peers`");
    full.assert_only(&admin.current().await);
    let mut lines = warnings(&log, Code::HandshakeRefused);
    // The clients write to the same log.
    lines.retain(|line| line.contains(" subject=127.0.0.1 "));
    assert_eq!(lines.len(), 1, "{:#?}", log.lines());
}

#[tokio::test]
async fn actor_failure_text_is_recorded_only_with_payloads() {
    let node = node().await;
    let operator = client().await;
    node.spawn("/user/pay", async |card_number: u32, cx: &mut Context| {
        cx.fail(card_number.to_string())
    })
    .unwrap();
    let admin = Admin::new(&operator, &node.address()).unwrap();
    let operator_address = operator.address();
    let last = admin.messages(&operator_address, true, None, Duration::ZERO).await.unwrap().last;
    let pay = operator.resolve(format!("{}/user/pay", node.address())).unwrap();
    pay.ask::<u32, u32>(&4111, LONG).await.unwrap_err();
    for payloads in [false, true] {
        let found =
            admin.messages(&operator_address, payloads, Some(last), Duration::ZERO).await.unwrap();
        assert_eq!(
            found.messages.iter().any(|message| message.text.as_deref() == Some("4111")),
            payloads
        );
    }
}

#[tokio::test]
async fn repeated_entity_panics_are_throttled_and_one_line() {
    let (log, _guard) = Log::start();
    let node = node().await;
    node.cluster().join([node.address()]).await.unwrap();
    let fail = async |number: u32, _: &mut Context| assert_eq!(number, u32::MAX);
    let _host = node.entities::<u32, _>("k", move |_| fail).start().unwrap();
    let ada = node.entity("k", "ada");
    within("a shard owner", ada.wait_for_location()).await.unwrap();
    for number in 0..500_u32 {
        ada.tell(&number).unwrap();
    }
    ada.ask::<u32, u32>(&0, LONG).await.unwrap_err();
    let lines = log.lines().iter().filter(|line| line.contains("message=entity panicked")).count();
    assert!((1..250).contains(&lines), "{lines}");
    let operator = client().await;
    assert_eq!(warnings(&log, Code::EntityPanicked).len(), 1);
    let all = Admin::new(&operator, &node.address()).unwrap().current().await;
    problem(Code::EntityPanicked).about("k").assert_only(&all);
}
