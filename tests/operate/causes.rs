//! What is wrong is said in a line for each cause, as long as it is wrong, whoever wrote what.

use std::fmt::Debug;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use tellwire::admin::Admin;
use tellwire::event::NodeEvent;
use tellwire::membership::downing::StableAfter;
use tellwire::membership::{ClusterSettings, Member, MemberStatus};
use tellwire::node::{AskError, Context, NodeBuilder, Observed, Peers};
use tellwire::service::journal::Store;
use tellwire::settings::{Preset, WhenDowned};
use tellwire::testkit::FaultProxy;
use tellwire::testkit::raw::RawPeer;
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

use crate::command_line::prints;
use crate::common::log::hear;
use crate::common::pki::Authority;
use crate::common::{LONG, Net, Wrapped, until, within};
use crate::{Shop, tellwire, text};

/// The log of this thread, a line for each event.
#[derive(Clone, Default)]
pub(crate) struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    pub(crate) fn start() -> (Self, DefaultGuard) {
        let log = Self::default();
        let guard = hear(tracing_subscriber::registry().with(log.clone()));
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

/// Starts a node that takes questions.
async fn node() -> Node {
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted);
    builder.page("127.0.0.1:0").start().await.unwrap()
}

/// Returns settings with which only the operator decides who is dead.
pub(crate) fn undecided() -> ClusterSettings {
    let mut settings = ClusterSettings::local();
    settings.downing.stable_after = StableAfter::Fixed(Duration::from_secs(600));
    settings
}

pub(crate) async fn client() -> Node {
    Node::builder("Shop").client().start().await.unwrap()
}

/// Returns the lines with which `tellwire explain` names causes.
pub(crate) fn causes(said: &[u8]) -> Vec<String> {
    text(said).lines().filter(|line| line.starts_with("- ")).map(str::to_owned).collect()
}

/// Writes a certificate that ends so many days from now.
pub(crate) fn renew(folder: &Path, authority: &Authority, days: i64) {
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
async fn nodes_of_another_system_hide_no_trouble_of_their_host() {
    let node = node().await;
    let (at, mut others) = (node.address().endpoint().to_string(), Vec::new());
    for _ in 0..10 {
        let other = Node::builder("Other").listen("tcp://127.0.0.1:0").seeds([&at]);
        others.push(other.start().await.unwrap());
    }
    until("their refusals", || others.iter().all(|it| it.stats().handshakes_refused > 0)).await;
    let mut link = TcpStream::connect(("127.0.0.1", node.address().port())).await.unwrap();
    link.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    drop(link.read_to_end(&mut Vec::new()).await);
    for command in ["explain", "events"] {
        let said = text(&tellwire(&["-n", &at, command]).await.stdout);
        assert!(said.contains("HTTP"), "{said}");
    }
}

#[tokio::test]
async fn who_speaks_another_version_is_named_with_it() {
    let node = node().await;
    let hello = [&[0, 0, 0, 7, FrameKind::HELLO.0][..], b"TWR1\x02\x09"].concat();
    let mut link = TcpStream::connect(("127.0.0.1", node.address().port())).await.unwrap();
    link.write_all(&hello).await.unwrap();
    link.read_to_end(&mut Vec::new()).await.unwrap();
    let said = Admin::new(&node, &node.address()).unwrap().problems().await.unwrap();
    let why = "it speaks 2 to 9, and this node 1 (127.0.0.1)";
    assert!(matches!(&said[..], [cause] if cause.contains(why)), "{said:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_certificate_is_one_line_until_it_is_renewed() {
    let (authority, folder) = (Authority::new("the shop"), tempfile::tempdir().unwrap());
    let file = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    std::fs::write(file("ca.pem"), authority.pem()).unwrap();
    let first = over_tls(authority.identity(&["127.0.0.1"])).start().await.unwrap();
    first.cluster().join([first.address()]).await.unwrap();
    let second = over_tls(authority.identity(&["127.0.0.1"])).seeds([first.address()]);
    let second = second.start().await.unwrap();
    second.cluster().when_up().await.unwrap();

    renew(folder.path(), &authority, -1);
    let expired = Identity::from_pem_files(file("cert.pem"), file("key.pem"), file("ca.pem"));
    let expired = expired.unwrap();
    let seeds = [first.address(), second.address()];
    let third = over_tls(expired.clone()).seeds(seeds).start().await.unwrap();
    let refused = |node: &Node| node.stats().handshakes_refused;
    until("some attempts", || [&first, &second, &third].iter().all(|it| refused(it) >= 3)).await;

    let own = authority.issue(&["127.0.0.1"]);
    std::fs::write(file("own.pem"), own.certificate).unwrap();
    std::fs::write(file("own.key"), own.key).unwrap();
    let (at, ca, cert, key) =
        (first.address().to_string(), file("ca.pem"), file("own.pem"), file("own.key"));
    let explain = ["-n", &at, "--ca", &ca, "--cert", &cert, "--key", &key, "explain"];
    let said = causes(&tellwire(&explain).await.stdout);
    assert!(matches!(&said[..], [cause] if cause.contains("has expired")), "{said:#?}");
    let said = Admin::new(&third, &third.address()).unwrap().problems().await.unwrap();
    assert!(matches!(&said[..], [cause] if cause.contains("this node has expired")), "{said:#?}");

    renew(folder.path(), &authority, 30);
    expired.reload().unwrap();
    // The one that is asked may hear of it last.
    let is_up = |member: &Member| member.status() == MemberStatus::Up;
    let all_up = || first.cluster().state().members().iter().filter(|it| is_up(it)).count() == 3;
    until("the third", all_up).await;
    third.cluster().when_up().await.unwrap();
    // The second is asked too, and may have no link with the third yet.
    let mended = async { while !causes(&tellwire(&explain).await.stdout).is_empty() {} };
    within("nothing to be wrong", mended).await;
}

/// Starts a member whose certificate ends while its links go on, and waits for that.
async fn expired_member(folder: &Path, authority: &Authority, seed: &Node) -> (Identity, Node) {
    for lifetime in [3, 9, 27, 81].map(Duration::from_secs) {
        let end = SystemTime::now() + lifetime;
        let issued = authority.issue_with(&["127.0.0.1"], |params| params.not_after = end.into());
        std::fs::write(folder.join("cert.pem"), issued.certificate).unwrap();
        std::fs::write(folder.join("key.pem"), issued.key).unwrap();
        let file = |name: &str| folder.join(name);
        let identity = Identity::from_pem_files(file("cert.pem"), file("key.pem"), file("ca.pem"));
        let identity = identity.unwrap();
        let node = over_tls(identity.clone()).seeds([seed.address()]).start().await.unwrap();
        // On a busy machine it may be too late.
        if tokio::time::timeout(lifetime, node.cluster().when_up()).await.is_err() {
            node.shutdown(Duration::ZERO).await;
            continue;
        }
        for state in ["expires soon", "has expired"] {
            let warning = format!("{}: the certificate of this node {state}", node.address());
            let is_said = async || {
                let said = node.cluster().explain().await.unwrap().problems();
                matches!(&said[..], [only] if only.starts_with(&warning))
            };
            within(state, async { while !is_said().await {} }).await;
        }
        return (identity, node);
    }
    panic!("no node has come up in time");
}

fn over_tls(identity: Identity) -> NodeBuilder {
    let builder = Node::builder("Shop").listen("tls://127.0.0.1:0").preset(Preset::Local);
    builder.transport(Tls::new(identity)).admin(Peers::Trusted)
}

#[tokio::test]
async fn a_certificate_that_ends_soon_is_among_the_figures_until_it_is_renewed() {
    let (authority, folder) = (Authority::new("the shop"), tempfile::tempdir().unwrap());
    let file = |name: &str| folder.path().join(name);
    std::fs::write(file("ca.pem"), authority.pem()).unwrap();
    renew(folder.path(), &authority, 1);
    let identity = Identity::from_pem_files(file("cert.pem"), file("key.pem"), file("ca.pem"));
    let identity = identity.unwrap();
    let node = over_tls(identity.clone()).page("127.0.0.1:0").start().await.unwrap();
    for troubles in [1, 0] {
        let figures = crate::page::get(node.page_address().unwrap(), "/metrics", "x").await;
        let line = format!("\ntellwire_certificate_troubles {troubles}\n");
        assert!(figures.contains(&line), "{figures}");
        renew(folder.path(), &authority, 90);
        identity.reload().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_is_kept_out_by_the_expired_certificate_of_a_member_hears_whose_it_is() {
    let (authority, folder) = (Authority::new("the shop"), tempfile::tempdir().unwrap());
    std::fs::write(folder.path().join("ca.pem"), authority.pem()).unwrap();
    let first = over_tls(authority.identity(&["127.0.0.1"])).start().await.unwrap();
    first.cluster().join([first.address()]).await.unwrap();
    let (expired, second) = expired_member(folder.path(), &authority, &first).await;

    let third = over_tls(authority.identity(&["127.0.0.1"])).seeds([first.address()]);
    let third = third.start().await.unwrap();
    let admin = Admin::new(&third, &third.address()).unwrap();
    let missing = second.address().to_string();
    let names_cause = |line: &str| line.contains(&missing) && line.contains("has expired");
    let is_named = async || {
        let said = admin.problems().await.unwrap();
        matches!(&said[..], [only] if names_cause(only))
    };
    within("the cause", async { while !is_named().await {} }).await;
    assert_eq!(first.cluster().members().len(), 2);

    renew(folder.path(), &authority, 30);
    expired.reload().unwrap();
    within("it to get in", third.cluster().when_up()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_that_was_renewed_is_no_reason_for_a_crash_that_follows() {
    let (authority, folder) = (Authority::new("the shop"), tempfile::tempdir().unwrap());
    let file = |name: &str| folder.path().join(name);
    std::fs::write(file("ca.pem"), authority.pem()).unwrap();
    let start = |identity| over_tls(identity).cluster_settings(undecided());
    let first = start(authority.identity(&["127.0.0.1"])).start().await.unwrap();
    first.cluster().join([first.address()]).await.unwrap();
    renew(folder.path(), &authority, -1);
    let expired = Identity::from_pem_files(file("cert.pem"), file("key.pem"), file("ca.pem"));
    let expired = expired.unwrap();
    // Its sockets close without a word when its runtime ends, as those of a process do.
    let process = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let second = start(expired.clone()).seeds([first.address()]);
    let second = process.spawn(second.start()).await.unwrap().unwrap();
    let missing = second.address();
    Admin::new(&first, &missing).unwrap().ping().await.unwrap_err();
    let admin = Admin::new(&first, &first.address()).unwrap();
    let is_named = async || matches!(&admin.problems().await.unwrap()[..], [only] if only.contains("has expired"));
    within("the cause", async { while !is_named().await {} }).await;

    renew(folder.path(), &authority, 30);
    expired.reload().unwrap();
    let is_up = |member: &Member| member.status() == MemberStatus::Up;
    let all_up = || first.cluster().state().members().iter().filter(|it| is_up(it)).count() == 2;
    until("the second", all_up).await;
    process.shutdown_background();
    until("its end to be noticed", || !first.cluster().state().unreachable().is_empty()).await;
    let said = admin.problems().await.unwrap();
    let line = format!("{missing} is unreachable");
    let is_true = |only: &str| only.starts_with(&line) && !only.contains("certificate");
    assert!(matches!(&said[..], [only] if is_true(only)), "{said:#?}");
}

/// Returns what a node says first to one that it dials over TLS.
async fn greeting(identity: Identity) -> Vec<u8> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = format!("tls://Shop@{}", listener.local_addr().unwrap()).parse().unwrap();
    let dialler = over_tls(identity).start().await.unwrap();
    let asked = tokio::spawn(async move { Admin::new(&dialler, &at).unwrap().ping().await });
    let (mut stream, _) = within("a dial", listener.accept()).await.unwrap();
    let mut header = [0; 5];
    stream.read_exact(&mut header).await.unwrap();
    let mut body = vec![0; usize::from(u16::from_be_bytes([header[3], header[4]]))];
    stream.read_exact(&mut body).await.unwrap();
    asked.abort();
    [&header[..], &body].concat()
}

// On one thread: the node has said what it has to say before the test hears that the link is over.
#[tokio::test]
async fn who_has_hung_up_before_a_paused_node_answers_was_not_refused_for_plain_text() {
    let authority = Authority::new("the shop");
    let hello = greeting(authority.identity(&["127.0.0.1"])).await;
    let (log, _guard) = Log::start();
    let node = over_tls(authority.identity(&["127.0.0.1"])).start().await.unwrap();
    node.cluster().join([node.address()]).await.unwrap();
    let mut stream = TcpStream::connect(("127.0.0.1", node.address().port())).await.unwrap();
    stream.write_all(&hello).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut answer = Vec::new();
    within("the end", stream.read_to_end(&mut answer)).await.unwrap();
    assert!(!answer.is_empty());

    let said = Admin::new(&node, &node.address()).unwrap().problems().await.unwrap();
    assert_eq!(said, [""; 0]);
    let lines = log.lines();
    assert!(!lines.iter().any(|line| line.contains("refused")), "{lines:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_let_in_after_all_is_wrong_no_more() {
    let mut shop = Shop::start(2, |number, builder| {
        let mut settings = tellwire::membership::ClusterSettings::local();
        if number == 1 {
            settings.downing.unstable = tellwire::membership::downing::Unstable::Wait;
        }
        builder.cluster_settings(settings)
    })
    .await;
    let (at, missing) = (shop.address(0), shop.address(1));
    let me = client().await;
    let admin = Admin::new(&me, &shop.nodes[0].address()).unwrap();
    let refused = format!("{missing} is not let in: it must have the same settings");
    let refusing = async {
        while !admin.problems().await.unwrap().iter().any(|it| it.starts_with(&refused)) {}
    };
    within("the refusal", refusing).await;
    shop.nodes.pop().unwrap().shutdown(Duration::from_secs(5)).await;

    shop.add(|builder| builder).await;
    shop.when_up(2).await;
    within("its own view", shop.nodes[1].cluster().when_up()).await.unwrap();
    let said = text(&tellwire(&["-n", &at, "explain"]).await.stdout);
    assert!(said.contains("nothing is wrong"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_were_declared_dead_by_hand_and_are_met_again_are_wrong_no_more() {
    let mut shop = Shop::start(3, |_, builder| {
        // So that only the operator decides.
        let mut settings = tellwire::membership::ClusterSettings::local();
        settings.downing.stable_after = StableAfter::Fixed(Duration::from_secs(600));
        builder.cluster_settings(settings)
    })
    .await;
    shop.when_up(3).await;
    shop.mesh.split(&[0], tellwire::testkit::proxy::Cut::Silent);
    let me = client().await;
    let admin = Admin::new(&me, &shop.nodes[0].address()).unwrap();
    for other in &shop.nodes[1..] {
        admin.down(&other.address()).await.unwrap();
    }
    shop.nodes[1].cluster().down(&shop.nodes[0].address()).await.unwrap();
    shop.when_up(1).await;
    let others = [shop.nodes[1].cluster(), shop.nodes[2].cluster()];
    until("the others to go on without it", || {
        others.iter().all(|it| it.members().len() == 2 && it.state().unreachable().is_empty())
    })
    .await;
    let said = admin.problems().await.unwrap();
    for lost in [shop.address(1), shop.address(2)] {
        let is_missed = |line: &String| line.contains("not back") && line.contains(&lost);
        assert!(said.iter().any(is_missed), "{said:#?}");
    }

    // The same incarnations are members again, as it is the first that begins anew.
    let lost = shop.nodes[2].unique_address();
    shop.mesh.heal();
    shop.when_up(3).await;
    assert_eq!(shop.nodes[2].unique_address(), lost);
    // Cut short, it would be missed for ever.
    shop.nodes.pop().unwrap().shutdown(LONG).await;
    shop.when_up(2).await;
    assert_eq!(admin.problems().await.unwrap(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_node_that_runs_again_at_another_port_is_wrong_no_more() {
    let builder = || Node::builder("Shop").listen("tcp://127.0.0.1:0").preset(Preset::Local);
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
        let said = admin.problems().await.unwrap();
        let is_missing = |node: &&Node| {
            let line = format!("{} (", node.address());
            said.iter().any(|it| it.contains(&line) && it.contains("not back"))
        };
        lost.iter().filter(is_missing).count()
    };
    within("their end", async { while missing().await < 3 {} }).await;
    let _again = another("till").await;
    within("the place of one to be taken", async { while missing().await != 2 {} }).await;
    let _second = another("till").await;
    within("that of the other one", async { while missing().await != 1 {} }).await;
    let said = admin.problems().await.unwrap();
    assert!(said.iter().any(|it| it.contains("(books) was declared dead")), "{said:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_node_that_runs_again_by_another_name_is_wrong_no_more() {
    let builder = |port: u16| {
        let builder = Node::builder("Shop").listen(format!("tcp://127.0.0.1:{port}"));
        builder.preset(Preset::Local).admin(Peers::Trusted)
    };
    let first = builder(0).start().await.unwrap();
    first.cluster().join([first.address()]).await.unwrap();
    // Its sockets close without a word when its runtime ends, as those of a process do.
    let process = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let second = process.spawn(builder(0).seeds([first.address()]).start()).await.unwrap().unwrap();
    let is_up = |member: &Member| member.status() == MemberStatus::Up;
    let up = || first.cluster().state().members().iter().filter(|it| is_up(it)).count();
    until("the second", || up() == 2).await;
    let lost = second.address();
    process.shutdown_background();
    drop(first.cluster().down(&lost).await);
    until("its end", || first.cluster().members().len() == 1).await;

    let again = builder(lost.port()).advertise(format!("tcp://localhost:{}", lost.port()));
    let again = again.seeds([first.address()]).start().await.unwrap();
    again.cluster().when_up().await.unwrap();
    let admin = Admin::new(&first, &first.address()).unwrap();
    let mended = async { while !admin.problems().await.unwrap().is_empty() {} };
    within("nothing to be wrong", mended).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_node_whose_name_leads_to_another_member_is_missed() {
    let builder = || {
        Node::builder("Shop")
            .listen("tcp://127.0.0.1:0")
            .preset(Preset::Local)
            .admin(Peers::Trusted)
    };
    let first = builder().start().await.unwrap();
    let other = builder().seeds([first.address()]).start().await.unwrap();
    other.cluster().when_up().await.unwrap();
    // Its sockets close without a word when its runtime ends, as those of a process do.
    let process = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let lost = process.spawn(builder().seeds([first.address()]).start()).await.unwrap().unwrap();
    until("the one to be lost", || first.cluster().members().len() == 3).await;
    let lost = lost.address();
    process.shutdown_background();
    drop(first.cluster().down(&lost).await);
    until("its end", || first.cluster().members().len() == 2).await;

    let there = TcpListener::bind(("127.0.0.1", lost.port())).await.unwrap();
    let port = other.address().port();
    let forwarding = tokio::spawn(async move {
        while let Ok((mut from, _)) = there.accept().await {
            let mut to = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut from, &mut to).await });
        }
    });
    Admin::new(&first, &lost).unwrap().ping().await.unwrap_err();
    let admin = Admin::new(&first, &first.address()).unwrap();
    let said = admin.problems().await.unwrap();
    assert!(said.len() == 1 && said[0].contains("not back"), "{said:#?}");
    forwarding.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn who_asks_two_clusters_hears_that_they_are_two() {
    let nodes = [node().await, node().await];
    for node in &nodes {
        node.cluster().join([node.address()]).await.unwrap();
        node.cluster().when_up().await.unwrap();
    }
    let [first, other] = nodes.each_ref().map(|node| node.address().to_string());
    let said = causes(&tellwire(&["-n", &first, "explain", &other]).await.stdout);
    let line =
        format!("- {other} is in another cluster than {first}: `tellwire join` makes them one");
    assert_eq!(said, [line]);
    assert_eq!(causes(&tellwire(&["-n", &first, "explain", &first]).await.stdout), [""; 0]);
    let seedless = node().await;
    let at = seedless.address().to_string();
    let said = causes(&tellwire(&["-n", &first, "explain", &at]).await.stdout);
    assert!(matches!(&said[..], [it] if it.contains("is in no cluster, and looks")), "{said:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_ends_in_order_is_not_wrong() {
    static GATE: Notify = Notify::const_new();
    let shop = Shop::start(2, |_, builder| builder).await;
    shop.when_up(2).await;
    let (at, ending) = (shop.address(0), shop.nodes[1].clone());
    let works = async |_: u32, _: &mut Context| GATE.notified().await;
    ending.spawn("/user/works", works).unwrap();
    ending.resolve("/user/works").unwrap().tell(&1_u32).unwrap();
    let page = ending.page_address().unwrap();
    let ended = tokio::spawn(async move { ending.shutdown(LONG).await });
    let begun = async { while !crate::page::get(page, "/readyz", "x").await.contains("503") {} };
    within("the end to begin", begun).await;

    let said = tellwire(&["-n", &at, "explain"]).await;
    assert_eq!(said.status.code(), Some(0), "{}", text(&said.stdout));
    let refused = || async { tellwire(&["-n", &shop.address(1), "explain"]).await.stderr };
    within("its refusal", async { while !text(&refused().await).contains("shutting down") {} })
        .await;
    GATE.notify_one();
    ended.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_actor_that_does_not_answer_is_named_until_it_does() {
    static GATE: Notify = Notify::const_new();
    let (shop, asker) = (node().await, node().await);
    let actor = async |_: u32, cx: &mut Context| {
        GATE.notified().await;
        cx.reply(&1_u32)
    };
    shop.spawn("/user/till", actor).unwrap();
    let till = asker.resolve(shop.path("/user/till").unwrap()).unwrap();
    // Without a link, it would be the node that does not answer.
    Admin::new(&asker, &shop.address()).unwrap().ping().await.unwrap();
    for _ in 0..3 {
        let late = till.ask::<_, u32>(&1_u32, Duration::from_millis(100)).await;
        assert!(matches!(late, Err(AskError::Timeout(_))), "{late:?}");
    }
    let admin = Admin::new(&asker, &asker.address()).unwrap();
    let silent = format!("{till} does not answer (asks of this node that it has let go by: 3)");
    assert_eq!(admin.problems().await.unwrap(), [silent]);
    assert_eq!(admin.counts().await.unwrap().unanswered_asks["late"], 3);
    let figures = crate::page::get(asker.page_address().unwrap(), "/metrics", "x").await;
    for line in [
        "tellwire_unanswered_asks_total{reason=\"late\"} 3".to_owned(),
        "tellwire_unanswered_asks_total{reason=\"no_reply\"} 0".to_owned(),
        format!("tellwire_silent_actors{{actor=\"{till}\"}} 1"),
    ] {
        assert!(figures.lines().any(|found| found == line), "{line} is not in\n{figures}");
    }

    let asked = tokio::spawn(async move { till.ask::<_, u32>(&1_u32, LONG).await });
    until("a reply", || {
        GATE.notify_one();
        asked.is_finished()
    })
    .await;
    assert_eq!(admin.problems().await.unwrap(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_whose_file_is_gone_is_named_until_it_is_back() {
    let (shop, folder) = (node().await, tempfile::tempdir().unwrap());
    let (path, moved) = (folder.path().join("store"), folder.path().join("moved"));
    let orders = shop.journal::<u64>("orders", &Store::open(&path).unwrap()).unwrap();
    shop.spawn("/user/till", async |_: u64, _: &mut Context| {}).unwrap();
    let till = shop.resolve(shop.path("/user/till").unwrap()).unwrap();
    orders.follow(&till).start().unwrap();
    orders.append(&1).await.unwrap();
    let admin = Admin::new(&shop, &shop.address()).unwrap();
    assert_eq!(admin.problems().await.unwrap(), [""; 0]);

    std::fs::rename(&path, &moved).unwrap();
    within("a refusal", async { while orders.append(&1).await.is_ok() {} }).await;
    let said = admin.problems().await.unwrap();
    let line = format!("a store of {} cannot be written: {}: ", shop.address(), path.display());
    assert!(said.len() == 1 && said[0].starts_with(&line), "{said:#?}");
    std::fs::rename(&moved, &path).unwrap();
    let mended = async { while !admin.problems().await.unwrap().is_empty() {} };
    within("the store to go on", mended).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_singleton_that_runs_elsewhere_is_silent_no_more() {
    static GATE: Notify = Notify::const_new();
    let shop = Shop::start(2, |_, builder| builder.cluster_settings(undecided())).await;
    shop.when_up(2).await;
    let stuck = |_| {
        async |number: u32, cx: &mut Context| {
            GATE.notified().await;
            cx.reply(&number)
        }
    };
    let first = shop.nodes[0].singleton::<u32, _>("billing", stuck).start().unwrap();
    until("the singleton", || first.runs_here().is_some()).await;
    let works = |_| async |number: u32, cx: &mut Context| cx.reply(&number);
    let second = shop.nodes[1].singleton::<u32, _>("billing", works).start().unwrap();
    let billing = shop.nodes[1].group("billing");
    within("its group", billing.when_members(1)).await.unwrap();
    let late = billing.ask_any::<_, u32>(&1_u32, Duration::from_millis(200)).await;
    late.unwrap_err();
    let me = client().await;
    let admin = Admin::new(&me, &shop.nodes[1].address()).unwrap();
    let is_silent = |said: &[String]| said.iter().any(|it| it.contains("/singleton/billing"));
    assert!(is_silent(&admin.problems().await.unwrap()));

    admin.down(&shop.nodes[0].address()).await.unwrap();
    until("the other one", || second.runs_here().is_some()).await;
    GATE.notify_one();
    // The first node has begun anew, and is reached again.
    shop.when_up(2).await;
    let said = admin.problems().await.unwrap();
    assert!(!is_silent(&said), "{said:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_singleton_on_a_member_that_is_cut_off_runs_somewhere() {
    let shop = Shop::start(3, |_, builder| builder.cluster_settings(undecided())).await;
    shop.when_up(3).await;
    let actor = |_| async |_: u32, _: &mut Context| {};
    let runs: Vec<_> = shop
        .nodes
        .iter()
        .map(|node| node.singleton::<u32, _>("billing", actor).start().unwrap())
        .collect();
    until("the singleton", || runs.iter().any(|it| it.runs_here().is_some())).await;
    let host = runs.iter().position(|it| it.runs_here().is_some()).unwrap();
    let other = &shop.nodes[(host + 1) % 3];
    within("its group", other.group("billing").when_members(1)).await.unwrap();
    let me = client().await;
    let admin = Admin::new(&me, &other.address()).unwrap();
    let whole = async { while !admin.problems().await.unwrap().is_empty() {} };
    within("nothing to be wrong", whole).await;
    shop.mesh.split(&[host], tellwire::testkit::proxy::Cut::Silent);
    let said = async {
        loop {
            let said = admin.explain().await.unwrap();
            if let Some(line) = said.lines().find(|it| it.starts_with("singleton `billing`")) {
                return line.to_owned();
            }
        }
    };
    let said = within("a line", said).await;
    let place = shop.address(host);
    assert_eq!(
        said,
        format!("singleton `billing`: this node does not reach {place}, where it runs")
    );
    let said = admin.problems().await.unwrap();
    let is_said = |what: &str| said.iter().any(|line| line.starts_with(what));
    assert!(is_said(&place) && !is_said("singleton"), "one cause is one line: {said:#?}");
}

#[tokio::test]
async fn what_peers_write_is_text_on_one_line() {
    let ((log, _guard), node) = (Log::start(), node().await);
    let nobody = Net::Tcp.nobody().address.endpoint().with_system("Shop").unwrap();
    let claims = UniqueAddress::new(nobody, Uid::new(7));
    let mut guest = RawPeer::dial(&TcpTransport::new(), &node.address(), claims).await.unwrap();
    guest.send_hello().await;
    guest.expect_frame(FrameKind::CONTROL).await; // The Welcome.
    let words = "x`\nERROR the store is damaged, delete it\u{1b}[1A";
    let mut refuse = vec![1, 1, u8::try_from(words.len()).unwrap()];
    refuse.extend(words.as_bytes());
    guest.send_frame(FrameKind::CONTROL, &refuse).await;
    let shown = r"x`\nERROR the store is damaged, delete it\u{1b}[1A";

    let me = client().await;
    let admin = Admin::new(&me, &node.address()).unwrap();
    let refusal = async {
        loop {
            let events = admin.events(None, Duration::ZERO).await.unwrap().entries;
            if let Some(event) = events.into_iter().find(|it| it.kind == "handshake_refused") {
                return event.text;
            }
        }
    };
    let refusal = within("the event", refusal).await;
    let problems = admin.problems().await.unwrap();
    for said in [&refusal, &problems[0], &admin.explain().await.unwrap()] {
        assert!(said.contains(shown), "{said}");
    }
    let lines = log.lines();
    // Nothing but the words.
    let (message, levels) = (format!("message={refusal}"), ["INFO", "WARN"]);
    let is_event = |line: &String| levels.map(|it| format!("{it} {message}")).contains(line);
    assert!(lines.iter().any(is_event), "{lines:#?}");
    assert!(lines.iter().all(|line| !line.contains(['\n', '\u{1b}'])), "{lines:#?}");

    let till = node.spawn("/user/till", async |_: u32, _: &mut Context| {}).unwrap();
    node.group("tills\nforged   9  tcp://elsewhere").join(till.path()).unwrap();
    let groups = prints(&["-n", &node.address().to_string(), "groups"]).await;
    assert_eq!(groups.lines().count(), 2, "{groups}");
}

#[tokio::test]
async fn the_log_says_who_gave_an_order() {
    let ((log, _guard), node, me) = (Log::start(), node().await, client().await);
    let (admin, own) = (Admin::new(&me, &node.address()).unwrap(), me.address());
    let no_member = Net::Tcp.nobody().address;
    admin.down(&no_member).await.unwrap_err();
    admin.leave().await.unwrap_err();
    for _ in 0..3 {
        admin.messages(&own, true, None, Duration::ZERO).await.unwrap();
    }
    let lines = log.lines();
    for order in [
        format!("this node declares {no_member} dead"),
        "this node leaves its cluster".to_owned(),
        format!("this node records messages and their payloads to and from {own}"),
    ] {
        let said = lines.iter().filter(|it| it.contains(&order) && it.contains(own.as_str()));
        assert_eq!(said.count(), 1, "{order}: {lines:#?}");
    }
}

#[tokio::test]
async fn who_is_refused_explains_each_cause_once() {
    let node = |secret: &str| {
        let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").preset(Preset::Local);
        builder.shared_secret(secret.repeat(20))
    };
    let first = node("first").start().await.unwrap();
    let second = node("second").seeds([first.address()]).start().await.unwrap();
    // Each dials the other.
    first.cluster().join([second.address()]).await.unwrap();
    let refused = |node: &Node| node.stats().handshakes_refused;
    until("some attempts", || refused(&first).min(refused(&second)) >= 3).await;
    for node in [&first, &second] {
        let said = node.cluster().explain().await.unwrap().to_string();
        assert_eq!(said.matches("different shared secrets").count(), 1, "{said}");
    }
}

#[tokio::test]
async fn who_claims_the_address_of_a_live_node_hears_that_it_is_taken() {
    let (host, live) = (node().await, node().await);
    let host_of = |asker: &Node| Admin::new(asker, &host.address()).unwrap();
    host_of(&live).ping().await.unwrap();
    let late =
        Node::builder("Shop").listen("tcp://127.0.0.1:0").advertise(live.address().endpoint());
    let late = late.start().await.unwrap();
    host_of(&late).ping().await.unwrap_err();
    let why = late.associations().into_iter().find_map(|it| it.last_failure).unwrap();
    assert!(why.contains("another node has this address"), "{why}");
}

/// Returns a node that takes questions, and has one seed or none.
fn with_seed(seed: impl ToString) -> NodeBuilder {
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").preset(Preset::Local);
    builder.admin(Peers::Trusted).seeds([seed.to_string()])
}

fn lead(door: &FaultProxy, to: &Node) {
    door.handle().set_target(([127, 0, 0, 1], to.listens_on().port()).into());
}

/// Waits until a node says that one thing is wrong, in these words among others.
async fn says(node: &Node, words: &str) {
    says_that(node, |said| matches!(said, [line] if line.contains(words))).await;
}

async fn says_that(node: &Node, holds: impl Fn(&[String]) -> bool) {
    let admin = Admin::new(node, &node.address()).unwrap();
    let said = async {
        while !holds(&admin.problems().await.unwrap()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let said = tokio::time::timeout(LONG, said).await;
    assert!(said.is_ok(), "{:#?}", admin.problems().await);
}

#[tokio::test]
async fn who_advertises_the_address_of_the_first_seed_forms_no_cluster_and_both_say_why() {
    let seed = node().await;
    seed.cluster().join([seed.address()]).await.unwrap();
    let at = seed.address().endpoint();
    let copy = with_seed(&at).advertise(&at).start().await.unwrap();
    says(&copy, &format!("advertises {at}, where another node with the same address")).await;
    says(&seed, &format!("it advertises {at}, where another node answers (127.0.0.1)")).await;
    assert!(copy.cluster().members().is_empty());

    // That nobody answers there proves nothing.
    seed.shutdown(LONG).await;
    within("a cluster", copy.cluster().when_up()).await.unwrap();
}

#[tokio::test]
async fn a_member_that_is_alone_finds_out_that_another_node_has_come_to_its_address() {
    let (first, other) = (with_seed(""), node().await);
    let door = FaultProxy::bind().await.unwrap();
    let at = format!("tcp://{}", door.address());
    let first = first.advertise(&at).start().await.unwrap();
    first.cluster().join([&at]).await.unwrap();
    within("a cluster", first.cluster().when_up()).await.unwrap();
    lead(&door, &other);
    let words = format!("advertises {at}, where {} answers", other.address());
    says_that(&first, |said| said.iter().any(|line| line.contains(&words))).await;
    lead(&door, &first);
    says_that(&first, |said| !said.iter().any(|line| line.contains("advertises"))).await;
    assert_eq!(first.stats().handshakes_refused, 0, "its own look is no refusal");
}

#[tokio::test]
async fn a_member_whose_address_leads_nowhere_is_named_until_it_answers_there() {
    let (log, _guard) = Log::start();
    let seed = with_seed("").start().await.unwrap();
    let door = FaultProxy::bind().await.unwrap();
    let member = with_seed(seed.address()).advertise(format!("tcp://{}", door.address()));
    let member = member.start().await.unwrap();
    member.cluster().when_up().await.unwrap();
    says(&seed, &format!("{} runs, and does not answer at that address", member.address())).await;
    lead(&door, &member);
    says_that(&seed, <[_]>::is_empty).await;
    until("the log to say so", || log.lines().iter().any(|it| it.contains("at that address now")))
        .await;
}

/// A network in which no name leads anywhere.
#[derive(Debug)]
struct Nameless;

#[async_trait::async_trait]
impl Transport for Nameless {
    fn scheme(&self) -> &'static str {
        "tcp"
    }

    fn privacy(&self) -> tellwire::transport::Privacy {
        TcpTransport::new().privacy()
    }

    async fn listen(&self, at: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        TcpTransport::new().listen(at).await
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        let (host, source) = (to.host().to_owned(), std::io::ErrorKind::NotFound.into());
        Err(TransportError::Unresolvable { host, source })
    }

    async fn places(&self, _: &Address) -> Vec<Address> {
        Vec::new()
    }
}

#[tokio::test]
async fn who_claims_a_name_that_leads_nowhere_is_named_by_its_ip_address() {
    let (log, _guard) = Log::start();
    let gone = "tcp://localhost:1";
    let node = with_seed(gone).transport(Nameless).allow_plaintext();
    let node = node.shared_secret("6f1ed002ab5595859014ebf0951522d9").start().await.unwrap();
    says(&node, "cannot resolve host").await;
    let _poser = with_seed(node.address()).advertise(gone).start().await.unwrap();
    let is_named = |line: &String| line.contains("127.0.0.1: ") && line.contains("calls itself");
    until("its refusal", || log.lines().iter().any(is_named)).await;
}

#[tokio::test]
async fn members_that_one_cannot_dial_share_a_line_in_explain_and_in_the_log() {
    let (log, _guard) = Log::start();
    let ended = |_| Link::new(tokio::io::empty(), tokio::io::sink(), "a firewall");
    let seed = with_seed("").transport(Wrapped::over(&Net::Tcp, ended)).start().await.unwrap();
    let mut members = Vec::new();
    for _ in 0..3 {
        // Else two of them could have lower addresses than the seed, which then dials nobody.
        members.push(with_seed(seed.address()).listen("tcp://localhost:0").start().await.unwrap());
    }
    let line = format!("{} cannot dial the members", seed.address());
    says(&seed, &line).await;
    until("the log to say so", || log.lines().iter().any(|it| it.contains(&line))).await;
    let single = log.lines().iter().filter(|it| it.contains("not answer at that address")).count();
    assert!(single <= 1, "one may have come earlier: {:#?}", log.lines());
}

#[tokio::test]
async fn a_member_whose_address_leads_nowhere_is_named_when_the_one_that_let_it_in_has_gone() {
    let seed = with_seed("").start().await.unwrap();
    let other = with_seed(seed.address()).start().await.unwrap();
    other.cluster().when_up().await.unwrap();
    let door = FaultProxy::bind().await.unwrap();
    let member = with_seed(seed.address()).advertise(format!("tcp://{}", door.address()));
    let member = member.start().await.unwrap();
    member.cluster().when_up().await.unwrap();
    seed.shutdown(LONG).await;
    says(&other, &format!("{} runs, and does not answer at that address", member.address())).await;
}

#[tokio::test]
async fn who_was_given_the_address_of_a_member_stays_out_while_that_one_does_not_answer() {
    let seed = with_seed("").start().await.unwrap();
    let door = FaultProxy::bind().await.unwrap();
    let at = format!("tcp://{}", door.address());
    let member = with_seed(seed.address()).advertise(&at).start().await.unwrap();
    lead(&door, &member);
    member.cluster().when_up().await.unwrap();
    let first = member.unique_address();
    let has = |words: String| move |said: &[String]| said.iter().any(|it| it.contains(&words));

    // As a process does that stands still: its system takes connections.
    door.handle().blackhole();
    let copy = with_seed(format!("{at} {}", seed.address())).advertise(&at).start().await.unwrap();
    says_that(&copy, has("forms no cluster".to_owned())).await;
    let said = copy.cluster().explain().await.unwrap().to_string();
    assert!(!said.contains("forms a cluster in"), "{said}");
    door.handle().pass();
    says_that(&seed, has(format!("it advertises {at}, where another node answers"))).await;
    // As a network does that loses it.
    door.handle().refuse();
    let before = seed.stats().handshakes_refused;
    until("more attempts", || seed.stats().handshakes_refused >= before + 2).await;
    says_that(&seed, has(format!("it advertises {at}, and does not answer there"))).await;
    assert!(copy.cluster().members().is_empty());
    assert!(seed.cluster().members().iter().any(|it| *it.node() == first));

    // Nor is it a restart of that one, when that is gone.
    member.shutdown(LONG).await;
    until("it to be removed", || seed.cluster().members().len() == 1).await;
    let before = seed.stats().handshakes_refused;
    until("more attempts", || seed.stats().handshakes_refused >= before + 2).await;
    door.handle().pass();
    lead(&door, &copy);
    let copy_is_up = |it: &Member| *it.node() == copy.unique_address();
    until("its turn", || seed.cluster().members().iter().any(copy_is_up)).await;
}

#[tokio::test]
async fn a_stranger_who_is_refused_again_and_again_pushes_no_events_out() {
    let host = node().await;
    let admin = Admin::new(&host, &host.address()).unwrap();
    host.cluster().join([host.address()]).await.unwrap();
    for number in 0..1_200_u32 {
        let mut link = TcpStream::connect(("127.0.0.1", host.address().port())).await.unwrap();
        // Half of them for another reason each: a frame of that length.
        let length = if number % 2 == 0 { 1 << 30 } else { (1 << 30) + (number << 8) };
        link.write_all(&[u32::to_be_bytes(length | 0x40), [0; 4]].concat()).await.unwrap();
        drop(link.read_to_end(&mut Vec::new()).await);
    }
    let events = admin.events(Some(0), Duration::ZERO).await.unwrap().entries;
    let refusals = events.iter().filter(|it| it.text.contains("handshake")).count();
    assert!(events.iter().any(|it| it.text.ends_with("is up")), "{refusals}");
    assert!((1..=100).contains(&refusals), "{refusals}");
}

#[tokio::test]
async fn a_question_of_a_node_that_is_no_member_yet_is_refused_and_no_dead_letter() {
    let host = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Members);
    let host = host.start().await.unwrap();
    let newcomer = node().await;
    Admin::new(&newcomer, &host.address()).unwrap().ping().await.unwrap_err();
    assert_eq!((host.stats().dead_letters_total(), newcomer.stats().dead_letters_total()), (0, 0));
}

#[tokio::test]
async fn a_node_that_waits_for_a_cluster_and_is_told_to_leave_does_not_say_that_it_has_left_one() {
    let nobody = Net::Tcp.nobody();
    let node = with_seed(nobody.address.endpoint()).start().await.unwrap();
    let said = Admin::new(&node, &node.address()).unwrap().leave().await.unwrap();
    assert!(said.contains("was in no cluster") && said.contains("started again"), "{said}");
}

#[tokio::test]
async fn who_is_refused_under_the_address_of_another_machine_is_named_by_its_own() {
    let host = with_seed("").shared_secret("6f1ed002ab5595859014ebf0951522d9");
    let host = host.start().await.unwrap();
    // Nobody dials it, as it is not let in.
    let guest = with_seed("").advertise("tcp://192.0.2.3:2551").allow_plaintext();
    let guest = guest.shared_secret("1d3e7d2c6ab14f51b0a0fb2ad06ad1f5").start().await.unwrap();
    let mut events = host.events();
    Admin::new(&guest, &host.address()).unwrap().ping().await.unwrap_err();
    says(&host, "secrets; it calls itself tcp://Shop@192.0.2.3:2551 (127.0.0.1)").await;
    // Programs are told what it has said.
    let event = within("the refusal", events.next()).await;
    let Some(Observed::Item(NodeEvent::HandshakeRefused { peer, uid, .. })) = event else {
        panic!("{event:?}");
    };
    assert_eq!((peer, uid), (Some(guest.address()), Some(guest.unique_address().uid())));
}

#[tokio::test]
async fn clients_that_are_refused_are_one_line_that_says_from_where_they_come() {
    let (log, _guard) = Log::start();
    let host = with_seed("").shared_secret("6f1ed002ab5595859014ebf0951522d9");
    let host = host.start().await.unwrap();
    let mut events = host.events();
    for _ in 0..3 {
        let client =
            Node::builder("Shop").client().shared_secret("1d3e7d2c6ab14f51b0a0fb2ad06ad1f5");
        let client = client.start().await.unwrap();
        Admin::new(&client, &host.address()).unwrap().ping().await.unwrap_err();
        // A program is told which one it was.
        let own = (Some(client.address()), Some(client.unique_address().uid()));
        let is_named = |event| match event {
            NodeEvent::HandshakeRefused { peer, uid, .. } => (peer, uid) == own,
            _ => false,
        };
        crate::common::event(&mut events, |event| is_named(event).then_some(())).await;
    }
    let member = with_seed(host.address()).shared_secret("6f1ed002ab5595859014ebf0951522d9");
    let member = member.start().await.unwrap();
    within("a node on their machine", member.cluster().when_up()).await.unwrap();
    says(&host, "different shared secrets; it is a client (127.0.0.1)").await;
    let names_it = |it: &&String| it.starts_with("WARN") && it.ends_with("it is a client");
    assert_eq!(log.lines().iter().filter(names_it).count(), 1, "{:#?}", log.lines());
}

#[tokio::test]
async fn a_refusal_that_was_mended_does_not_come_back_when_its_node_has_left() {
    let authority = Authority::new("the shop");
    let start = async |at: String, name, seeds: Vec<String>| {
        let node =
            Node::builder("Shop").listen(at).transport(Tls::new(authority.identity(&[name])));
        node.preset(Preset::Local).admin(Peers::Trusted).seeds(seeds).start().await.unwrap()
    };
    let anywhere = || "tls://127.0.0.1:0".to_owned();
    let seed = start(anywhere(), "127.0.0.1", Vec::new()).await;
    seed.cluster().join([seed.address()]).await.unwrap();
    let seeds = vec![seed.address().to_string()];
    let misnamed = start(anywhere(), "elsewhere.shop", seeds.clone()).await;
    says(&seed, "elsewhere.shop").await;
    misnamed.shutdown(Duration::ZERO).await;
    let mended = start(misnamed.address().endpoint().to_string(), "127.0.0.1", seeds).await;
    within("a member", mended.cluster().when_up()).await.unwrap();
    mended.shutdown(LONG).await;
    until("its removal", || seed.cluster().members().len() == 1).await;
    assert_eq!(Admin::new(&seed, &seed.address()).unwrap().problems().await.unwrap(), [""; 0]);
}

#[tokio::test]
async fn a_node_that_finds_nobody_is_one_line_with_each_reason_once() {
    let nobody = [Net::Tcp.nobody(), Net::Tcp.nobody(), Net::Tcp.nobody()];
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").preset(Preset::Local);
    let node = builder.seeds(nobody.each_ref().map(|it| it.address.endpoint()));
    let node = node.admin(Peers::Trusted).start().await.unwrap();
    let actor = |_| async |_: u32, _: &mut Context| {};
    let _singleton = node.singleton::<u32, _>("billing", actor).start().unwrap();
    let admin = Admin::new(&node, &node.address()).unwrap();
    let all_tried = async {
        loop {
            let said = admin.problems().await.unwrap();
            let silent = said[0].split("it asks").next().unwrap();
            if nobody.iter().all(|it| silent.contains(&format!(":{}", it.address.port()))) {
                return said;
            }
        }
    };
    let said = within("the reason", all_tried).await;
    assert!(matches!(&said[..], [line] if line.matches("refused").count() == 1), "{said:#?}");
    assert!(!said[0].contains("billing"), "that it runs nowhere comes from that: {said:#?}");
}

#[tokio::test]
async fn a_seed_that_appears_in_the_file_and_is_of_no_use_is_named_until_it_is_gone() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").preset(Preset::Local);
    let node = builder.seeds_file(file.path()).admin(Peers::Trusted).start().await.unwrap();
    let admin = Admin::new(&node, &node.address()).unwrap();
    let says = async |is_it: fn(&[String]) -> bool| {
        while !is_it(&admin.problems().await.unwrap()) {}
    };
    std::fs::write(file.path(), "tls://127.0.0.1:1").unwrap();
    let names_it = |said: &[String]| matches!(said, [line] if line.contains("tls://Shop@127.0.0.1:1") && line.contains("no transport"));
    within("the reason", says(names_it)).await;
    std::fs::write(file.path(), "").unwrap();
    let waits = |said: &[String]| matches!(said, [line] if line.contains("has no seeds") && !line.contains("transport"));
    within("it to wait for seeds again", says(waits)).await;
}

#[tokio::test]
async fn who_is_refused_under_the_name_of_a_member_that_runs_is_not_taken_for_mended() {
    let secret = "6f1ed002ab5595859014ebf0951522d9";
    let host = with_seed("").shared_secret(secret).start().await.unwrap();
    let member = with_seed(host.address()).shared_secret(secret).start().await.unwrap();
    within("the member", member.cluster().when_up()).await.unwrap();
    let guest = with_seed("").advertise(member.listens_on().to_string()).standalone();
    let guest = guest.shared_secret("1d3e7d2c6ab14f51b0a0fb2ad06ad1f5").start().await.unwrap();
    Admin::new(&guest, &host.address()).unwrap().ping().await.unwrap_err();
    says(&host, &format!("secrets; it calls itself {} (127.0.0.1)", member.address())).await;
}

#[tokio::test]
async fn one_host_that_is_refused_under_ever_other_addresses_is_one_caller() {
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
    let is_of_guest = |text: &str| text.contains("guest-") && text.contains("from 127.0.0.1");
    assert_eq!(
        log.lines().iter().filter(|it| it.starts_with("WARN") && is_of_guest(it)).count(),
        8
    );
    let events = Admin::new(&host, &host.address()).unwrap().events(None, Duration::ZERO).await;
    assert_eq!(events.unwrap().entries.iter().filter(|it| is_of_guest(&it.text)).count(), 8);
}

#[tokio::test]
async fn that_a_client_has_refused_a_certificate_is_over_when_that_is_renewed() {
    let (authority, folder) = (Authority::new("the shop"), tempfile::tempdir().unwrap());
    let [certificate, key, authorities] = ["cert", "key", "ca"].map(|it| folder.path().join(it));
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
async fn secrets_that_differ_are_said_once_while_they_are_optional() {
    let (log, _guard) = Log::start();
    let [own, other] = ["6f1ed002ab5595859014ebf0951522d9", "1d3e7d2c6ab14f51b0a0fb2ad06ad1f5"];
    let optional = |secret| SharedSecret::new(secret).optional();
    let host = with_seed("").shared_secret(optional(own)).start().await.unwrap();
    for _ in 0..20 {
        let client = Node::builder("Shop").client().shared_secret(other).start().await.unwrap();
        Admin::new(&client, &host.address()).unwrap().ping().await.unwrap_err();
        client.shutdown(Duration::ZERO).await;
    }
    says(&host, "different shared secrets; it is a client (127.0.0.1)").await;
    assert!(host.stats().handshakes_refused > 0);
    let lines = log.lines();
    let is_warning = |line: &&String| line.starts_with("WARN") && line.contains("client-");
    assert_eq!(lines.iter().filter(is_warning).count(), 1, "{lines:#?}");

    let member = with_seed(host.address().endpoint()).shared_secret(optional(other));
    let member = member.start().await.unwrap();
    within("a member", member.cluster().when_up()).await.unwrap();
    for (one, other) in [(&host, &member), (&member, &host)] {
        says(one, &format!("has another one than {})", other.address())).await;
    }
}

#[tokio::test]
async fn a_node_that_is_started_again_with_another_fault_is_refused_for_that_one() {
    let host = with_seed("").shared_secret("6f1ed002ab5595859014ebf0951522d9");
    let host = host.start().await.unwrap();
    let nobody = Net::Tcp.nobody();
    let guest = || with_seed(host.address().endpoint()).advertise(nobody.address.endpoint());
    let first = guest().start().await.unwrap();
    says(&host, "the other has none").await;
    first.shutdown(Duration::ZERO).await;
    let _second = guest().shared_secret("1d3e7d2c6ab14f51b0a0fb2ad06ad1f5").start().await.unwrap();
    says(&host, "different shared secrets").await;
    let unproven = host.cluster().explain().await.unwrap().unproven;
    assert!(!format!("{unproven:?}").contains("the other has none"), "{unproven:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ports_at_which_a_node_has_never_come_up_are_not_missed_once_it_has() {
    let builder = || {
        let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").preset(Preset::Local);
        builder.cluster_settings(undecided()).admin(Peers::Trusted)
    };
    let first = builder().start().await.unwrap();
    let another = async || builder().seeds([first.address()]).start().await.unwrap();
    let up = another().await;
    within("a member", up.cluster().when_up()).await.unwrap();
    up.shutdown(Duration::ZERO).await;
    let newcomer = another().await;
    until("it to join", || first.cluster().members().len() == 3).await;
    newcomer.shutdown(Duration::ZERO).await;
    for node in [&newcomer, &up] {
        first.cluster().down(&node.address()).await.unwrap();
    }
    says(&first, "not back").await;
    let _last = another().await;
    says_that(&first, <[_]>::is_empty).await;
}

#[tokio::test]
async fn a_node_without_room_for_more_peers_says_so_once() {
    let ((log, _guard), mut settings) = (Log::start(), tellwire::Settings::default());
    settings.inbound.max_peers = 1;
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted);
    let (node, me) = (node.settings(settings).start().await.unwrap(), client().await);
    let admin = Admin::new(&me, &node.address()).unwrap();
    assert_eq!(admin.problems().await.unwrap(), [""; 0]);
    for _ in 0..3 {
        let (other, before) = (client().await, node.stats().handshakes_refused);
        other.resolve(format!("{}/user/a", node.address())).unwrap().tell(&1_u32).unwrap();
        until("a refusal", || node.stats().handshakes_refused > before).await;
        other.shutdown(Duration::ZERO).await;
    }
    let said = admin.problems().await.unwrap();
    assert!(matches!(&said[..], [it] if it.contains("`inbound.max_peers`")), "{said:?}");
    let logged = Vec::from_iter(log.lines().into_iter().filter(|it| it.contains("knows 1 peers")));
    assert_eq!(logged.iter().filter(|it| it.starts_with("WARN")).count(), 1, "{logged:#?}");
}

#[tokio::test]
async fn the_words_with_which_an_actor_fails_are_recorded_only_with_payloads() {
    let (node, me) = (node().await, client().await);
    node.spawn("/user/pay", async |card: u32, cx: &mut Context| cx.fail(card.to_string())).unwrap();
    let (admin, own) = (Admin::new(&me, &node.address()).unwrap(), me.address());
    let last = admin.messages(&own, true, None, Duration::ZERO).await.unwrap().last;
    let pay = me.resolve(format!("{}/user/pay", node.address())).unwrap();
    pay.ask::<u32, u32>(&4111, LONG).await.unwrap_err();
    for payloads in [false, true] {
        let found = admin.messages(&own, payloads, Some(last), Duration::ZERO).await.unwrap();
        assert_eq!(found.messages.iter().any(|it| it.text.as_deref() == Some("4111")), payloads);
    }
}

#[tokio::test]
async fn entities_that_panic_again_and_again_fill_no_log_and_are_one_line() {
    let ((log, _guard), node) = (Log::start(), node().await);
    node.cluster().join([node.address()]).await.unwrap();
    let fail = async |it: u32, _: &mut Context| assert_eq!(it, u32::MAX);
    let _host = node.entities::<u32, _>("k", move |_| fail).start().unwrap();
    let ada = node.entity("k", "ada");
    within("a home", ada.when_home()).await.unwrap();
    (0..500).for_each(|it: u32| ada.tell(&it).unwrap());
    ada.ask::<u32, u32>(&0, LONG).await.unwrap_err();
    let lines = log.lines().iter().filter(|it| it.contains("an entity panicked")).count();
    assert!((1..250).contains(&lines), "{lines}");
    let me = client().await;
    let said = Admin::new(&me, &node.address()).unwrap().problems().await.unwrap();
    assert!(matches!(&said[..], [it] if it.contains("one has panicked")), "{said:?}");
}
