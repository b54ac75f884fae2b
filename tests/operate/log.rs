//! Tests of log output: each event is logged once, with its cause.

use std::time::Duration;

use tellwire::Node;
use tellwire::Store;
use tellwire::admin::Admin;
use tellwire::diagnostic::Code;
use tellwire::node::{Context, Peers};
use tellwire::testkit::Network;
use tellwire::transport::{Identity, Tls};

use crate::common::pki::Authority;
use crate::common::{Net, until};
use crate::diagnostics::{problem, resolutions, warnings};
use crate::root_causes::{Log, write_certificate};

fn count(log: &Log, needle: &str) -> usize {
    log.lines().iter().filter(|line| !line.starts_with("DEBUG") && line.contains(needle)).count()
}

#[tokio::test(start_paused = true)]
async fn downing_is_logged_with_its_reason_and_source() {
    let (log, _guard) = Log::start();
    let network = Network::builder(5).seeds([0]).start().await.unwrap();
    network.members().all_up(5).await;
    network.split(&[&[0, 1], &[2, 3, 4]]).unwrap();
    tokio::time::sleep(Duration::from_secs(30)).await;
    for needle in [
        "2 of 5 counted members",
        "3 of 5 counted members",
        "learned that its membership has ended",
    ] {
        assert_eq!(count(&log, needle), 1, "{needle}");
    }
    assert_eq!(count(&log, "KeepMajority"), 2);
}

#[tokio::test]
async fn repeated_unauthorized_queries_are_logged_once() {
    let (log, _guard) = Log::start();
    let node = || Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Members).start();
    let host = node().await.unwrap();
    let guest = node().await.unwrap();
    for _ in 0..3 {
        Admin::new(&guest, &host.address()).unwrap().ping().await.unwrap_err();
    }
    assert_eq!(count(&log, "denied a query"), 1);
}

#[test]
fn certificate_reloaded_together_with_new_ca_logs_warning() {
    let (log, _guard) = Log::start();
    let folder = tempfile::tempdir().unwrap();
    let old = Authority::new("the shop");
    let path = |name| folder.path().join(name);
    let write = |authority: &Authority| {
        write_certificate(folder.path(), authority, 90);
        std::fs::write(path("ca.pem"), authority.pem()).unwrap();
    };
    write(&old);
    let identity =
        Identity::from_pem_files(path("cert.pem"), path("key.pem"), path("ca.pem")).unwrap();
    for (authority, warnings) in [(old, 0), (Authority::new("the new shop"), 1)] {
        write(&authority);
        identity.reload().unwrap();
        assert_eq!(count(&log, "did not trust before"), warnings);
    }
}

#[tokio::test]
async fn tls_only_node_skips_plaintext_addresses_in_members_file() {
    let (log, _guard) = Log::start();
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new("the shop");
    let file = folder.path().join("members");
    let head = include_str!("../golden/members-1.txt").lines().next().unwrap();
    std::fs::write(&file, format!("{head}\ntcp://Shop@127.0.0.1:2551\n")).unwrap();
    let node = || {
        let tls = Tls::new(authority.identity(&["127.0.0.1"]));
        Node::builder("Shop").listen("tls://127.0.0.1:0").transport(tls)
    };
    let seed = node().start().await.unwrap();
    let moved = node().seeds([seed.address()]).members_file(file).start().await.unwrap();
    moved.cluster().when_up().await.unwrap();
    assert_eq!(count(&log, "is not encrypted"), 0);
}

#[test]
fn ignored_content_in_ca_bundle_logs_warning() {
    let (log, _guard) = Log::start();
    let authority = Authority::new("the shop");
    let issued = authority.issue(&["127.0.0.1"]);
    let pem = authority.pem();
    let trusted = pem.replace("CERTIFICATE", "TRUSTED CERTIFICATE");
    let suffixes = [&b"# caf\xe9\n"[..], trusted.as_bytes()];
    for (warnings, suffix) in suffixes.into_iter().enumerate() {
        let both = [pem.as_bytes(), suffix].concat();
        Identity::from_pem(&issued.certificate, &issued.key, both).unwrap();
        assert_eq!(count(&log, "ignoring "), warnings);
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_dead_letters_are_throttled_and_counted_in_next_line() {
    let (log, _guard) = Log::start();
    let network = Network::builder(1).start().await.unwrap();
    let node = network.node(0).unwrap();
    for _ in 0..12 {
        for path in ["/user/till", "/user/post"] {
            node.resolve(path).unwrap().tell(&1_u32).unwrap();
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let lines = ["/user/till", "/user/post", "held_back=9"].map(|needle| count(&log, needle));
    assert_eq!(lines, [2, 2, 2], "{:#?}", log.lines());

    // No later line carries the count of suppressed dead letters at the end of a burst or at
    // shutdown, so the count gets a separate line.
    tokio::time::sleep(Duration::from_secs(25)).await;
    for _ in 0..6 {
        node.resolve("/user/till").unwrap().tell(&1_u32).unwrap();
    }
    node.shutdown(Duration::from_secs(5)).await;
    let summaries =
        ["2 more dead letters", "5 more dead letters"].map(|needle| count(&log, needle));
    assert_eq!(summaries, [1, 1], "{:#?}", log.lines());
}

#[tokio::test]
async fn refused_join_command_leaves_no_association_or_problem() {
    let (log, _guard) = Log::start();
    let node = || Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted);
    let secret = "6f1ed002ab5595859014ebf0951522d9";
    let member = node().shared_secret(secret).start().await.unwrap();
    member.cluster().join([member.address()]).await.unwrap();
    let admin = Admin::new(&member, &member.address()).unwrap();
    let other = node().shared_secret("1d3e7d2c6ab14f51b0a0fb2ad06ad1f5").start().await.unwrap();
    let open = node().start().await.unwrap();
    let unused = Net::Tcp.unused_address();
    for (seed, expected) in [
        (unused.address.clone(), "refused"),
        (other.address(), "different shared secrets"),
        (open.address(), "shared secret"),
    ] {
        let error = admin.join([seed.endpoint().to_string()]).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(
            admin.associations().await.unwrap().len(),
            0,
            "the node is still dialling {seed}"
        );
    }
    assert_eq!((member.stats().dead_letters, member.stats().handshakes_refused), (vec![], 2));
    until("the peer to record the refused handshake", || open.stats().handshakes_refused == 1)
        .await;
    assert_eq!(count(&log, "admin command was refused"), 3);
    assert_eq!(admin.problems().await.unwrap(), [""; 0]);
    let itself = format!("localhost:{}", member.address().port());
    assert!(admin.join([itself]).await.unwrap_err().to_string().contains("leads back"));
    let compatible = node().shared_secret(secret).start().await.unwrap();
    admin.join([compatible.address().to_string()]).await.unwrap();
}

#[tokio::test]
async fn startup_line_shows_listen_address_when_advertising_hostname() {
    let (log, _guard) = Log::start();
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0");
    let _node = builder.advertise("tcp://localhost:2551").start().await.unwrap();
    assert_eq!(count(&log, "listens=tcp://127.0.0.1:"), 1, "{:#?}", log.lines());
}

#[tokio::test]
async fn forwarding_node_logs_refusal_of_command() {
    let (log, _guard) = Log::start();
    let node = || Node::builder("Shop").listen("tcp://127.0.0.1:0");
    let forwarder = node().admin(Peers::Members).start().await.unwrap();
    forwarder.cluster().join([forwarder.address()]).await.unwrap();
    let without_admin = node().seeds([forwarder.address()]).start().await.unwrap();
    without_admin.cluster().when_up().await.unwrap();
    let admin = Admin::new(&forwarder, &forwarder.address()).unwrap();
    admin.of(&without_admin.address()).leave().await.unwrap_err();
    let lines =
        ["admin command received", "admin command was refused"].map(|needle| count(&log, needle));
    assert_eq!(lines, [1, 1], "{:#?}", log.lines());
}

#[tokio::test]
async fn long_command_and_refusal_are_truncated_in_log() {
    let (log, _guard) = Log::start();
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted);
    let node = node.start().await.unwrap();
    let admin = Admin::new(&node, &node.address()).unwrap();
    admin.forget(&"é".repeat(5_000), "group tills").await.unwrap_err();
    let lines =
        Vec::from_iter(log.lines().into_iter().filter(|line| line.contains("admin command")));
    let is_truncated = |line: &String| line.contains("é…") && line.chars().count() < 1_000;
    assert!(lines.len() == 2 && lines.iter().all(is_truncated), "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn certificate_file_problem_is_resolved_when_files_are_restored() {
    let (log, _guard) = Log::start();
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new("the shop");
    let path = |name| folder.path().join(name);
    write_certificate(folder.path(), &authority, 90);
    std::fs::write(path("ca.pem"), authority.pem()).unwrap();
    let identity =
        Identity::from_pem_files(path("cert.pem"), path("key.pem"), path("ca.pem")).unwrap();
    let node = Node::builder("Shop").listen("tls://127.0.0.1:0");
    let _node = node.transport(Tls::new(identity.clone())).start().await.unwrap();
    let key = std::fs::read_to_string(path("key.pem")).unwrap();
    for (resolved, text) in ["no key", &key].into_iter().enumerate() {
        std::fs::write(path("key.pem"), text).unwrap();
        assert_eq!(identity.reload().is_ok(), resolved == 1);
        tokio::time::sleep(Duration::from_secs(30)).await;
        let code = Code::NodeCertificate;
        let lines = [warnings(&log, code).len(), resolutions(&log, code).len()];
        assert_eq!(lines, [1, resolved], "{:#?}", log.lines());
    }
}

#[tokio::test(start_paused = true)]
async fn failing_seed_and_member_files_are_reported_until_restored() {
    let (log, _guard) = Log::start();
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().join("here");
    let moved = folder.path().join("away");
    let seeds = directory.join("seeds");
    let members = directory.join("members");
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(&seeds, "").unwrap();
    let network = Network::builder(2).seeds([0]).each(move |number, node| match number {
        0 => node.seeds_file(&seeds).members_file(&members),
        _ => node,
    });
    let network = network.start().await.unwrap();
    network.members().all_up(2).await;
    let diagnostics = async || {
        tokio::time::sleep(Duration::from_secs(60)).await;
        network.node(0).unwrap().cluster().explain().await.unwrap().diagnostics()
    };
    assert_eq!(diagnostics().await, []);
    std::fs::rename(&directory, &moved).unwrap();
    std::fs::write(&directory, "no folder").unwrap();
    network.node(1).unwrap().cluster().leave().await.unwrap();
    let codes = [Code::NodeMembersFileFailed, Code::SeedFileFailed];
    let all = diagnostics().await;
    for code in codes {
        problem(code).assert_among(&all);
    }
    std::fs::remove_file(&directory).unwrap();
    std::fs::rename(&moved, &directory).unwrap();
    assert_eq!(diagnostics().await, []);
    for code in codes {
        let lines = [warnings(&log, code).len(), resolutions(&log, code).len()];
        assert_eq!(lines, [1, 1], "{code}: {:#?}", log.lines());
    }
}

#[tokio::test(start_paused = true)]
async fn node_with_empty_seeds_file_forms_no_cluster() {
    let (log, _guard) = Log::start();
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_owned();
    let network = Network::builder(2).each(move |_, node| node.seeds_file(&path).admin(Peers::Any));
    let network = network.start().await.unwrap();
    let [first, second] = [0, 1].map(|node| network.node(node).unwrap());
    second.cluster().join([first.address()]).await.unwrap();
    tokio::time::sleep(Duration::from_secs(15)).await;
    let report = Admin::new(&first, &first.address()).unwrap().node().await.unwrap();
    assert!(report.members.is_empty() && !report.is_ready, "{report:?}");
    problem(Code::NodeNotJoined).mentioning("seeds file").assert_only(&report.diagnostics);
    let lines = warnings(&log, Code::NodeNotJoined);
    assert_eq!(lines.iter().filter(|line| line.contains("seeds file")).count(), 1, "{lines:#?}");
    std::fs::write(file.path(), format!("{} {}", first.address(), second.address())).unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(
        first.cluster().self_member().is_some(),
        "the node should join without waiting for the seed timeout"
    );
    network.members().all_up(2).await;
}

#[tokio::test(start_paused = true)]
async fn member_missing_after_power_cut_is_reported_with_a_cause() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_owned();
    let network = Network::builder(3).seeds([0]).each(move |number, node| {
        node.members_file(path.join(number.to_string())).admin(Peers::Any)
    });
    let network = network.start().await.unwrap();
    tokio::time::sleep(Duration::from_secs(20)).await;
    for node in 0..3 {
        network.crash(node).await.unwrap();
    }
    network.restart(0).await.unwrap();
    let node = network.restart(1).await.unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await;
    let all = Admin::new(&node, &node.address()).unwrap().diagnostics().await.unwrap();
    problem(Code::MemberMissing).assert_only(&all);
    assert!(all[0].cause.is_some(), "{all:?}");
}

#[tokio::test]
async fn password_in_address_is_redacted() {
    let (log, _guard) = Log::start();
    let node = || Node::builder("Shop").listen("tcp://127.0.0.1:0");
    let target = Node::builder("Shop").listen(tellwire::testkit::reserve_endpoint("tcp"));
    let target = target.admin(Peers::Trusted).start().await.unwrap();
    let admin = Admin::new(&target, &target.address()).unwrap();
    let orders = target.journal::<u64>("orders", &Store::in_memory()).unwrap();
    let _follower = orders.follow(&target.resolve("/user/till").unwrap()).start().unwrap();
    for text in [
        "tcp://me:sesame@web:1",
        "me:sesame@web:1",
        "tcp://web:1?secret=sesame",
        "tcp://me:sesame@web",
        "x://me:a@sesame@web/db",
    ] {
        admin.join([text]).await.unwrap_err();
        if text.contains("://") {
            let error = admin.forget("orders", &format!("{text}/user/till")).await.unwrap_err();
            assert!(!error.to_string().contains("sesame"), "{error}");
        }
        assert_eq!(count(&log, "sesame"), 0, "{:#?}", log.lines());
        for node in [node().seeds([text]), node().listen(text), node().advertise(text)] {
            let error = node.start().await.unwrap_err();
            assert!(!format!("{error} {error:?}").contains("sesame"), "{text}: {error:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_follower_logs_resolution_when_it_resumes() {
    let (log, _guard) = Log::start();
    let network = Network::builder(1).start().await.unwrap();
    let node = network.node(0).unwrap();
    let orders = node.journal::<u64>("orders", &Store::in_memory()).unwrap();
    orders.append_all(&[1, 2, 3]).await.unwrap();
    let follower = orders.follow(&node.resolve("/user/till").unwrap()).start().unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    let code = Code::JournalFollowerStalled;
    let lines = || [warnings(&log, code).len(), resolutions(&log, code).len()];
    assert_eq!(lines(), [1, 0]);
    let _till =
        node.spawn_with("/user/till", (), async |(): &mut (), _: u64, _: &mut Context| {}).unwrap();
    assert!(follower.when_confirmed(3).await);
    assert_eq!(lines(), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn unresolved_tie_is_logged_once() {
    let (log, _guard) = Log::start();
    let leases = tellwire::testkit::Leases::new();
    let node_leases = leases.clone();
    let minute = Duration::from_secs(60);
    let network = tellwire::testkit::Network::builder(2).seeds([0]);
    let network =
        network.each(move |_, node| node.lease(node_leases.clone())).start().await.unwrap();
    tokio::time::sleep(minute).await;
    leases.set_away(true);
    network.crash(0).await.unwrap();
    tokio::time::sleep(minute).await;
    assert_eq!(warnings(&log, Code::ClusterTieUnresolved).len(), 1, "{:#?}", log.lines());
}

#[tokio::test]
async fn advertising_tls_on_plaintext_listener_is_logged() {
    let (log, _guard) = Log::start();
    for (scheme, lines) in [("tcp", 0), ("tls", 1)] {
        let node = Node::builder("Shop").listen("tcp://127.0.0.1:0");
        node.advertise(format!("{scheme}://127.0.0.1:0")).start().await.unwrap();
        assert_eq!(count(&log, "listens in plaintext"), lines);
    }
}

#[tokio::test]
async fn node_that_never_joined_does_not_log_leaving() {
    let (log, _guard) = Log::start();
    let node = || Node::builder("Shop").listen("tcp://127.0.0.1:0");
    let alone = node().standalone().start().await.unwrap();
    let outside = node().seeds([alone.address()]).start().await.unwrap();
    outside.cluster().leave().await.unwrap();
    assert_eq!(
        ["has left", "stopped looking for a cluster"].map(|needle| count(&log, needle)),
        [0, 1]
    );
}
