//! Peers that are older than the oldest supported release. The node refuses them whichever side
//! dials, and announces everything that a node of that release looks for.

use std::collections::BTreeMap;
use std::time::Duration;

use tellwire::diagnostic::Code;
use tellwire::event::{NodeEvent, Reason};
use tellwire::membership::ClusterSettings;
use tellwire::membership::downing::KeepMajority;
use tellwire::membership::profile::Label;
use tellwire::node::{Directory, NodeBuilder};
use tellwire::transport::Listener;

use crate::log::Log;
use crate::raw::{
    self, Control, Hello, RawLink, Refusal, Rest, Unique, Welcome, chooser, non_chooser,
    with_timeout,
};
use crate::{Note, Target, note};

#[tokio::test]
async fn dialler_without_fingerprint_prefix_is_refused_until_upgraded() {
    let log = Log::start();
    let mut target = Target::start().await;
    for _ in 0..5 {
        let mut raw = greet(&target, chooser(1), UNMARKED).await;
        assert_eq!(raw.read_refusal().await, REFUSAL);
    }
    assert_reported_once(&log);
    assert!(target.node.associations().is_empty());

    let mut raw = join(&target, chooser(2), CURRENT_LIST, Rest::Nothing).await;
    raw.send(&note("upgraded")).await;
    target.expect_note("upgraded").await;
}

#[tokio::test]
async fn dialler_with_outdated_list_is_refused_until_upgraded() {
    // An outdated node with a sink accepts unlisted names.
    for (identity, rest) in [(chooser(1), Rest::Nothing), (non_chooser(1), Rest::Unlisted)] {
        let log = Log::start();
        let mut target = Target::start().await;
        let mut raw = greet(&target, identity.clone(), MARKED).await;
        raw.read_welcome().await;
        raw.activate(1).await;
        raw.send(&[list(OUTDATED_LIST, rest), note("outdated")].concat()).await;
        raw.wait_closed().await;
        for _ in 0..5 {
            let mut raw = greet(&target, identity.clone(), MARKED).await;
            assert_eq!(raw.read_refusal().await, REFUSAL);
        }
        assert_reported_once(&log);

        let mut raw = join(&target, Unique { uid: 2, ..identity }, CURRENT_LIST, rest).await;
        raw.send(&note("upgraded")).await;
        target.expect_note("upgraded").await;
    }
}

#[tokio::test]
async fn acceptor_without_fingerprint_prefix_is_refused_until_upgraded() {
    let log = Log::start();
    let mut target = Target::start().await;
    let mut listener = raw::listener().await;
    for _ in 0..2 {
        let mut raw = welcome(&target, &mut *listener, 1, UNMARKED).await;
        assert_eq!(raw.control().await, Some(Control::Refuse(REFUSAL)));
        assert_eq!(target.dead_letter().await.reason, Reason::HandshakeRefused);
    }
    assert_reported_once(&log);
    assert_no_dial(&mut *listener).await;
    assert_upgraded_acceptor_works(&target, &mut *listener).await;
}

#[tokio::test]
async fn acceptor_with_outdated_list_is_refused_until_upgraded() {
    let log = Log::start();
    let mut target = Target::start().await;
    let mut listener = raw::listener().await;
    let mut raw = welcome(&target, &mut *listener, 1, MARKED).await;
    raw.activate(1).await;
    raw.send(&[list(OUTDATED_LIST, Rest::Nothing), note("outdated")].concat()).await;
    target.event(|event| matches!(event, NodeEvent::GaveUp { .. })).await;
    assert_no_dial(&mut *listener).await;

    let mut raw = welcome(&target, &mut *listener, 1, MARKED).await;
    assert_eq!(raw.control().await, Some(Control::Refuse(REFUSAL)));
    target.event(|event| matches!(event, NodeEvent::GaveUp { .. })).await;
    assert_reported_once(&log);
    assert_eq!(target.node.stats().delivered, 0);
    assert_upgraded_acceptor_works(&target, &mut *listener).await;
}

/// The outdated seed may run a cluster, even if an upgraded seed answers that it is in none.
#[tokio::test]
async fn first_seed_forms_no_cluster_beside_outdated_seed() {
    let mut listener = raw::listener().await;
    let start = || raw::builder().cluster_settings(ClusterSettings::local()).start();
    let node = start().await.expect("a node on loopback");
    let upgraded = start().await.expect("a node on loopback");
    let first = node.address().to_string();
    upgraded.cluster().join([first.clone()]).await.expect("a valid seed");
    let seeds = [first, upgraded.address().to_string(), raw::address_of(&*listener)];
    node.cluster().join(seeds).await.expect("valid seeds");
    let answer = async {
        loop {
            let mut raw = RawLink::accept(&mut *listener, &node, 1).await;
            raw.read_hello().await;
            let welcome = Welcome { registry: UNMARKED, ..raw.welcome() };
            raw.send(&Control::Welcome(welcome).frame()).await;
            raw.wait_closed().await;
        }
    };
    let blocked = async {
        // The node must stay blocked for twice the time after which it would form a cluster.
        let mut ticker = tokio::time::interval(ClusterSettings::local().join.seed_timeout / 10);
        let mut blocked_ticks = 0;
        while blocked_ticks < 20 {
            ticker.tick().await;
            assert!(node.cluster().members().is_empty());
            let problems = node.cluster().explain().await.expect("a running node").diagnostics();
            if problems.iter().any(|found| found.cause == Some(Code::ClusterFormationBlocked)) {
                blocked_ticks += 1;
            }
        }
    };
    tokio::select! { biased;
        () = with_timeout(blocked) => {}
        () = answer => {}
    }
}

#[tokio::test]
async fn peer_with_truncated_list_is_accepted() {
    let mut target = Target::start().await;
    let mut raw = join(&target, chooser(1), "bincode:a.v1.A\n", Rest::Unlisted).await;
    raw.send(&note("truncated")).await;
    target.expect_note("truncated").await;
}

/// Without a marker, a node of release 06f4296f silently does without a capability.
#[tokio::test]
async fn every_kind_of_node_announces_all_markers() {
    let kinds: [fn(NodeBuilder) -> NodeBuilder; 4] = [
        |builder| builder,
        |builder| builder.codecs(&[]),
        |builder| builder.sink(Directory::default()),
        |builder| builder.replies_in_any_format(),
    ];
    for configure in kinds {
        let node = configure(raw::builder()).start().await.expect("a node on loopback");
        let mut raw = RawLink::connect(&node, chooser(1)).await;
        raw.send(&Hello { registry: MARKED, ..raw.hello() }.frame()).await;
        assert_eq!(raw.read_welcome().await.registry >> 48, 0x4c59);
        raw.activate(1).await;
        let listed = read_list(&mut raw).await;
        for marker in [
            "bincode:tellwire.v1.Publish",
            "bincode:tellwire.v1.State",
            "bincode:tellwire.v1.Stream",
            "bincode:tellwire.v1.TaskLimit",
            "bincode:tellwire.v1.u64",
            "bincode:tellwire.v1.unit",
            "layout:tellwire.v1.Layouts",
            "parts:tellwire.v1.Parts",
        ] {
            assert!(listed.lines().any(|line| line == marker), "{marker} is not in {listed}");
        }
    }

    let node = raw::builder().start().await.expect("a node on loopback");
    node.cluster().join([node.address()]).await.expect("a cluster of one");
    node.cluster().when_up().await.expect("a cluster of one");
    let state = node.cluster().state();
    let profile = state.self_member().expect("a member").profile();
    assert!(profile.has_role("tellwire.2") && profile.has_role("tellwire.3"));
    let shared = ClusterSettings::default().shared(&KeepMajority::default());
    assert!(BTreeMap::<Label, Label>::from(shared).contains_key("version"));
}

/// Dials the node, and sends a `Hello` with the given fingerprint.
async fn greet(target: &Target, identity: Unique, registry: u64) -> RawLink {
    let mut raw = RawLink::connect(&target.node, identity).await;
    raw.send(&Hello { registry, ..raw.hello() }.frame()).await;
    raw
}

/// Dials the node, completes the handshake, and sends a list of codecs.
async fn join(target: &Target, identity: Unique, lines: &str, rest: Rest) -> RawLink {
    let mut raw = greet(target, identity, MARKED).await;
    raw.read_welcome().await;
    raw.activate(1).await;
    raw.send(&list(lines, rest)).await;
    raw
}

/// Makes the node dial the listener with a tell, and answers with the given fingerprint.
async fn welcome(target: &Target, listener: &mut dyn Listener, uid: u64, registry: u64) -> RawLink {
    let path = format!("{}/user/notes", raw::address_of(listener));
    let actor = target.node.resolve(path).expect("a path");
    actor.tell(&Note { text: uid.to_string() }).expect("room in the outbox");
    let mut raw = RawLink::accept(listener, &target.node, uid).await;
    raw.read_hello().await;
    raw.send(&Control::Welcome(Welcome { registry, ..raw.welcome() }).frame()).await;
    raw
}

async fn read_list(raw: &mut RawLink) -> String {
    let mut listed = String::new();
    loop {
        let Some(Control::Codecs { lines, rest }) = raw.control().await else {
            panic!("expected a list of codecs")
        };
        listed += &lines;
        if rest != Rest::More {
            return listed;
        }
    }
}

async fn assert_upgraded_acceptor_works(target: &Target, listener: &mut dyn Listener) {
    let mut raw = welcome(target, listener, 2, MARKED).await;
    raw.activate(1).await;
    raw.send(&list(CURRENT_LIST, Rest::Nothing)).await;
    assert_eq!(raw.read_tell().await.payload, crate::payload("2"));
}

/// Asserts that the node does not redial while it has nothing to send.
async fn assert_no_dial(listener: &mut dyn Listener) {
    assert!(tokio::time::timeout(Duration::from_secs(1), listener.accept()).await.is_err());
}

fn assert_reported_once(log: &Log) {
    let lines = log.lines_with(Code::HandshakeRefused);
    let [line] = &lines[..] else { panic!("expected one report: {}", log.text()) };
    assert!(line.contains(Code::LinkOutdatedPeer.as_str()), "{line}");
}

fn list(lines: &str, rest: Rest) -> Vec<u8> {
    Control::Codecs { lines: lines.to_owned(), rest }.frame()
}

const REFUSAL: Refusal = Refusal::Version { min: 1, max: 1 };
const UNMARKED: u64 = 0x1234 << 48 | 7;
const MARKED: u64 = 0x4c59 << 48 | 7;
const OUTDATED_LIST: &str = "bincode:hostile.v1.Note\nlayout:tellwire.v1.Layouts\n";
const CURRENT_LIST: &str =
    "bincode:hostile.v1.Note\nbincode:tellwire.v1.Publish\nlayout:tellwire.v1.Layouts\n";
