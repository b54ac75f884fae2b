//! Tests of operator commands and their audit log, which names the issuer of each command
//! regardless of other log traffic.

use std::process::Stdio;
use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose;
use tellwire::admin::{Admin, AdminError};
use tellwire::diagnostic::Code;
use tellwire::event::Reason;
use tellwire::membership::settings::DetectorSettings;
use tellwire::membership::{ClusterSettings, MemberStatus, Phase, StopCause};
use tellwire::node::{Context, NodeBuilder, Peers};
use tellwire::settings::{Preset, WhenDowned};
use tellwire::testkit::proxy::Cut;
use tellwire::testkit::reserve_endpoint;
use tellwire::transport::{Identity, InProcessNetwork, Tls};
use tellwire::{Node, Settings};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStderr, Command};

use crate::command_line::{run_err, run_ok};
use crate::common::pki::Authority;
use crate::common::{LONG, Net, until, within};
use crate::diagnostics::{Source, problem, warnings};
use crate::root_causes::{Log, manual_downing};
use crate::{Shop, tellwire, text};

/// Starts a node whose rate limit allows no log lines for events that peers cause.
async fn node() -> Node {
    let mut settings = Settings::default();
    settings.observe.log_lines_per_second = 0;
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").settings(settings);
    builder.admin(Peers::Trusted).start().await.unwrap()
}

async fn client() -> Node {
    Node::builder("Shop").client().start().await.unwrap()
}

/// Lets the command line query only the first node, which forwards queries to the other members.
fn members_only_except_first(number: usize) -> Peers {
    if number == 0 { Peers::Trusted } else { Peers::Members }
}

/// Returns the log lines about operator commands that contain `needle`.
fn logged_commands(log: &Log, needle: &str) -> Vec<String> {
    let lines = log.lines();
    let commands =
        lines.iter().filter(|line| line.contains("admin command") && line.contains(needle));
    commands.cloned().collect()
}

#[tokio::test]
async fn every_command_is_logged_despite_log_rate_limit() {
    let (log, _guard) = Log::start();
    let node = node().await;
    let operator = client().await;
    let admin = Admin::new(&operator, &node.address()).unwrap();
    for port in 1..=14 {
        let unknown = format!("tcp://Shop@127.0.0.1:{port}").parse().unwrap();
        admin.down(&unknown).await.unwrap_err();
    }
    assert_eq!(logged_commands(&log, "downs").len(), 14);
}

#[tokio::test(start_paused = true)]
async fn flood_of_no_op_commands_does_not_hide_effective_command() {
    let (log, _guard) = Log::start();
    let net = InProcessNetwork::new();
    let start = |endpoint| {
        let builder = Node::builder("Shop").listen(endpoint).seeds(["mem://ada:1"]);
        builder.transport(net.clone()).admin(Peers::Any).start()
    };
    let ada = start("mem://ada:1").await.unwrap();
    let bob = start("mem://bob:1").await.unwrap();
    bob.cluster().when_up().await.unwrap();
    let admin = Admin::new(&bob, &ada.address()).unwrap();
    for number in 0..300 {
        admin.retry(&format!("journal-{number}"), None).await.unwrap();
    }
    for _ in 0..2 {
        admin.messages(&bob.address(), true, None, Duration::ZERO).await.unwrap();
    }
    admin.down(&bob.address()).await.unwrap();
    let lines = ["retries parked records", "this node records", "downs"]
        .map(|needle| logged_commands(&log, needle).len());
    assert_eq!(lines, [100, 1, 1]);
}

/// The released `Admin::down` sends this command, and accepts no other response.
#[tokio::test(start_paused = true)]
async fn down_command_that_wants_no_warnings_returns_null() {
    let net = InProcessNetwork::new();
    let start = |endpoint| {
        let builder = Node::builder("Shop").listen(endpoint).seeds(["mem://ada:1"]);
        builder.transport(net.clone()).admin(Peers::Any).start()
    };
    let ada = start("mem://ada:1").await.unwrap();
    let bob = start("mem://bob:1").await.unwrap();
    bob.cluster().when_up().await.unwrap();
    let down = serde_json::json!({ "node": bob.address().to_string(), "warn": false });
    let command = serde_json::json!({ "question": { "down": down } }).to_string();
    let service = ada.resolve("/system/admin").unwrap();
    assert_eq!(service.ask::<String, String>(&command, LONG).await.unwrap(), "null");
}

#[tokio::test]
async fn forwarded_command_is_logged_with_its_issuer() {
    let (log, _guard) = Log::start();
    let shop = Shop::start(2, |_, builder| builder).await;
    let operator = client().await;
    shop.when_up(2).await;
    let admin = Admin::new(&operator, &shop.nodes[0].address()).unwrap();
    let unknown = "tcp://Shop@127.0.0.1:1".parse().unwrap();
    admin.of(&shop.nodes[1].address()).down(&unknown).await.unwrap_err();
    let logged = logged_commands(&log, "this node downs");
    let names = [shop.nodes[0].address(), operator.address()];
    let names_both = |line: &String| names.iter().all(|address| line.contains(address.as_str()));
    assert!(matches!(&logged[..], [line] if names_both(line)), "{logged:?}");
}

#[tokio::test]
async fn recording_is_logged_once_per_operator_and_payload_mode() {
    let (log, _guard) = Log::start();
    let node = node().await;
    let operators = [client().await, client().await];
    let peer = operators[0].address();
    for _ in 0..2 {
        for operator in &operators {
            let admin = Admin::new(operator, &node.address()).unwrap();
            for payloads in [false, true] {
                admin.messages(&peer, payloads, None, Duration::ZERO).await.unwrap();
            }
        }
    }
    for operator in operators {
        let issuer = operator.address().to_string();
        let logged = logged_commands(&log, &format!("caller=\"{issuer}"));
        let [kinds, all] = &logged[..] else { panic!("{logged:?}") };
        assert!(kinds.contains("kind and size") && !all.contains("kind"), "{logged:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn command_with_unknown_outcome_reports_uncertainty() {
    let shop = Shop::start(3, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(3).await;
    // No member can finish leaving while another member is unreachable.
    shop.mesh.split(&[2], Cut::Silent);
    let cluster = shop.nodes[0].cluster();
    until("a member to become unreachable", || !cluster.state().unreachable().is_empty()).await;
    let first = shop.address(0);
    let second = shop.address(1);
    let command = tokio::spawn(async move { run_err(&["-n", &first, "leave", &second]).await });
    let leaving = shop.nodes[1].cluster();
    let is_leaving =
        || leaving.self_member().is_some_and(|member| member.status() == MemberStatus::Leaving);
    until("the leave command to arrive", is_leaving).await;
    shop.mesh.cut(0, 1, Cut::Reset);
    let (code, stderr) = within("the command to finish", command).await.unwrap();
    assert_eq!(code, 5, "{stderr}");
    assert!(
        stderr.contains("the order may have been taken; look at `tellwire members`"),
        "{stderr}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn leave_command_reports_blocking_member() {
    let shop = Shop::start(3, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(3).await;
    shop.mesh.split(&[2], Cut::Silent);
    let cluster = shop.nodes[0].cluster();
    until("a member to become unreachable", || !cluster.state().unreachable().is_empty()).await;
    let (mut command, mut stderr) = spawn_leave_command(&shop, 1);
    for needle in ["waiting for".to_owned(), format!("or downed: {}", shop.address(2))] {
        let line = within("a line", stderr.next_line()).await.unwrap().unwrap();
        assert!(line.contains(&needle), "{line}");
    }
    command.kill().await.unwrap();
    cluster.down(&shop.nodes[2].address()).await.unwrap();
    let cause = within("the member to stop", shop.nodes[1].cluster().when_stopped()).await;
    assert_eq!(cause, Ok(StopCause::Left), "the member keeps leaving after the command is killed");
}

#[tokio::test(flavor = "multi_thread")]
async fn leave_command_reports_progress_of_exiting_member() {
    let with_long_timeout =
        |_, builder: NodeBuilder| builder.setting("cluster.leave_timeout", "600s").unwrap();
    // With these timeouts, the command notices a silent node long before the failure detector does,
    // and the link never times out.
    let mut settings = ClusterSettings::local();
    settings.detector = DetectorSettings::Deadline { acceptable_pause: Duration::from_secs(15) };
    let shop = Shop::start(2, |number, builder| {
        let builder = builder.cluster_settings(settings.clone());
        with_long_timeout(number, builder.setting("association.liveness_timeout", "600s").unwrap())
    })
    .await;
    shop.when_up(2).await;
    let stuck = |_| async |_: u64, _: &mut Context| std::future::pending::<()>().await;
    let _stuck = shop.nodes[1].singleton::<u64, _>("stuck", stuck).start().unwrap();
    let group = shop.nodes[1].group("stuck");
    within("the singleton to start", group.when_members(1)).await.unwrap();
    group.tell_any(&1_u64).unwrap();
    let (_command, mut stderr) = spawn_leave_command(&shop, 1);
    wait_for_line(&mut stderr, "handing off").await;
    shop.mesh.split(&[1], Cut::Silent);
    wait_for_line(&mut stderr, "it may have left already").await;
    until("the member to be removed", || shop.nodes[0].cluster().members().len() == 1).await;
    shop.mesh.split(&[1], Cut::Reset);
    wait_for_line(&mut stderr, "is no longer a member").await;
}

async fn wait_for_line(stderr: &mut Lines<BufReader<ChildStderr>>, needle: &str) {
    let mut lines = Vec::new();
    while let Some(line) = within(needle, stderr.next_line()).await.unwrap() {
        if line.contains(needle) {
            return;
        }
        lines.push(line);
    }
    panic!("no `{needle}` in {lines:#?}");
}

/// Runs `tellwire leave` for `node` through the first node. Returns the process and its standard
/// error, which shows the progress.
fn spawn_leave_command(shop: &Shop, node: usize) -> (Child, Lines<BufReader<ChildStderr>>) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tellwire"));
    command.args(["-n", &shop.address(0), "leave", &shop.address(node)]).kill_on_drop(true);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let stderr = BufReader::new(child.stderr.take().unwrap()).lines();
    (child, stderr)
}

#[tokio::test(flavor = "multi_thread")]
async fn former_member_cannot_be_queried_or_told_to_leave() {
    let shop =
        Shop::start_with_admin_peers(members_only_except_first, 2, |_, builder| builder).await;
    shop.when_up(2).await;
    let first = shop.address(0);
    let second = shop.address(1);
    assert!(tellwire(&["-n", &first, "leave", &second]).await.status.success());
    until("the member to be removed", || shop.nodes[0].cluster().members().len() == 1).await;
    let (code, stderr) = run_err(&["-n", &first, "leave", &second]).await;
    assert!(code == 4 && stderr.contains("is not a member"), "{code}: {stderr}");
    let not_member = format!("{second}: not a member, as seen by {first}");
    let (code, stderr) = run_err(&["-n", &first, "ping", &second]).await;
    assert!(code == 4 && stderr.contains(&not_member), "{code}: {stderr}");
    let all = ["-n", &first, "explain", &second].current().await;
    problem(Code::NodeQueryRefused).about(&second).mentioning(&first).assert_among(&all);
    assert!(all.iter().all(|diagnostic| !diagnostic.message.contains(".admin(")), "{all:#?}");
}

#[tokio::test]
async fn join_command_overtaken_by_leave_is_refused() {
    let (log, _guard) = Log::start();
    let dead_seed = Net::Tcp.unused_address();
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted);
    let node = builder
        .seeds([dead_seed.address.endpoint().to_string()])
        .dashboard("127.0.0.1:0")
        .start()
        .await
        .unwrap();
    let ready = crate::dashboard::get(node.page_address().unwrap(), "/readyz", "x").await;
    assert!(ready.contains("the node is joining; run `tellwire explain`"), "{ready}");
    let address = node.address().to_string();
    let leave = async {
        until("the join command", || !logged_commands(&log, "join").is_empty()).await;
        node.cluster().leave().await.unwrap();
    };
    let args = ["-n", &address, "join", &address];
    let ((code, stderr), ()) = tokio::join!(run_err(&args), leave);
    assert!(code == 4 && !stderr.contains("keeps trying"), "{code}: {stderr}");
}

#[tokio::test]
async fn join_command_is_refused_if_member_leaves_before_merge() {
    let (log, _guard) = Log::start();
    let start = async || {
        let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted);
        let node = builder.preset(Preset::Local).start().await.unwrap();
        node.cluster().join([node.address()]).await.unwrap();
        node.cluster().when_up().await.unwrap();
        node
    };
    let node = start().await;
    let other = start().await;
    let leave = async {
        until("the join command", || !logged_commands(&log, "join").is_empty()).await;
        node.cluster().leave().await.unwrap();
    };
    let args = ["-n", &node.address().to_string(), "join", &other.address().to_string()];
    let (output, ()) = tokio::join!(tellwire(&args), leave);
    let printed = text(&output.stdout) + &text(&output.stderr);
    // The leave may take effect before the command starts, or only after the node has joined.
    let is_refused = printed.contains("it stays out") || printed.contains("has left the cluster");
    assert!(is_refused || printed.starts_with("the node is joining"), "{printed}");
}

#[tokio::test]
async fn join_command_fails_if_node_shuts_down_meanwhile() {
    let (log, _guard) = Log::start();
    let dead_seed = Net::Tcp.unused_address();
    let node = Node::builder("Shop").listen(reserve_endpoint("tcp")).admin(Peers::Trusted);
    let node = node.start().await.unwrap();
    let shutdown = async {
        until("the join command", || !logged_commands(&log, "join").is_empty()).await;
        until("the node to start joining", || node.cluster().phase() == Phase::Joining).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        node.shutdown(Duration::ZERO).await;
    };
    let args =
        ["-n", &node.address().to_string(), "join", &dead_seed.address.endpoint().to_string()];
    let ((code, stderr), ()) = tokio::join!(run_err(&args), shutdown);
    // The command may see the node abandon the join before the node stops.
    let may_have_run =
        stderr.contains("the order may have been taken") || stderr.contains("accepted the command");
    let is_outcome_unknown = code == 5 && may_have_run;
    assert!(is_outcome_unknown || code == 4 && stderr.contains("stays out"), "{code}: {stderr}");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_waiting_for_dead_seed_accepts_successive_join_commands() {
    let [dead_seed, mistyped] = [(); 2].map(|()| Net::Tcp.unused_address());
    let seed = dead_seed.address.endpoint().to_string();
    let start = async || {
        let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted);
        builder.preset(Preset::Local).seeds([&seed]).start().await.unwrap()
    };
    let first = start().await;
    let second = start().await;
    let [address, other] = [&first, &second].map(|node| node.address().to_string());
    let mistyped = mistyped.address.endpoint().to_string();
    for node in [&address, &other] {
        run_ok(&["-n", node, "join", &mistyped]).await;
    }
    run_ok(&["-n", &address, "join", &address]).await;
    within("the cluster to form", first.cluster().when_up()).await.unwrap();
    run_ok(&["-n", &other, "join", &address]).await;
    within("the second node to join", second.cluster().when_up()).await.unwrap();
    assert_eq!(second.cluster().members().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn client_certificate_prevents_joining_and_is_reported() {
    let authority = Authority::new("the shop");
    let issued = authority.issue_with(&["127.0.0.1"], |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    });
    let start = async |endpoint: &str, identity: Identity| {
        let builder = Node::builder("Shop").listen(endpoint).preset(Preset::Local);
        let builder = builder.also_listen("tcp://127.0.0.1:0").transport(Tls::new(identity));
        builder.allow_plaintext().admin(Peers::Trusted).start().await.unwrap()
    };
    let first = start("tls://127.0.0.1:0", authority.identity(&["127.0.0.1"])).await;
    first.cluster().join([first.address()]).await.unwrap();
    let seed = first.address().to_string();
    for endpoint in ["tcp://127.0.0.1:0", "tls://127.0.0.1:0"] {
        let till = start(endpoint, authority.identity_of(&issued)).await;
        let address = till.also_listens_on()[0].to_string();
        let has_explanation = |stderr: &str| {
            stderr.contains("cannot become a member")
                && stderr.contains("serverAuth and clientAuth")
        };
        let (code, stderr) = run_err(&["-n", &address, "join", &seed]).await;
        assert!(code == 4 && has_explanation(&stderr), "{code}: {stderr}");
        assert_eq!(till.cluster().phase(), Phase::Idle);
        // A join through the API is refused for the same reason, but the node keeps retrying.
        till.cluster().join([&seed]).await.unwrap();
        let all = ["-n", &address, "explain"].current().await;
        let not_joined = problem(Code::NodeNotJoined).mentioning("serverAuth and clientAuth");
        not_joined.assert_only(&all);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_removed_before_shutdown_reports_that_it_left() {
    let shop = Shop::start(2, |_, builder| {
        let mut settings = Settings::local();
        settings.cluster.when_downed = WhenDowned::GoOn;
        builder.cluster_settings(manual_downing()).settings(settings)
    })
    .await;
    shop.when_up(2).await;
    shop.mesh.split(&[1], Cut::Silent);
    let client_node = client().await;
    let admin = Admin::new(&client_node, &shop.nodes[0].address()).unwrap();
    admin.down(&shop.nodes[1].address()).await.unwrap();
    shop.when_up(1).await;
    until("the member to be removed", || shop.nodes[0].cluster().members().len() == 1).await;
    shop.mesh.heal();
    within("the node to learn of its removal", shop.nodes[1].cluster().when_stopped())
        .await
        .unwrap();
    let report = shop.nodes[1].shutdown(LONG).await;
    assert!(report.has_left, "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn downed_member_is_one_line_and_is_not_queried() {
    let builder = |_, builder: NodeBuilder| builder.cluster_settings(manual_downing());
    let shop = Shop::start_with_admin_peers(members_only_except_first, 4, builder).await;
    shop.when_up(4).await;
    // No member is removed while another member is unreachable.
    shop.mesh.split(&[3], Cut::Silent);
    let cluster = shop.nodes[0].cluster();
    until("a member to become unreachable", || !cluster.state().unreachable().is_empty()).await;
    let first = shop.address(0);
    let dead = shop.address(2);
    let args = ["-n", &first, "down", &dead];
    let downed_cluster = shop.nodes[2].cluster();
    // Start waiting before the command runs, because the node rejoins soon after being downed.
    let stopped = async { tokio::join!(biased; downed_cluster.when_stopped(), tellwire(&args)) };
    let (cause, output) = within("the downed member to stop", stopped).await;
    assert!(cause.is_ok() && output.status.success());
    let stdout = text(&tellwire(&["-n", &first, "explain"]).await.stdout);
    let is_subject = |line: &&String| line.split(": ").next().unwrap().contains(&dead);
    let lines = crate::root_causes::causes(stdout.as_bytes());
    let about = lines.iter().filter(is_subject);
    assert!(about.count() == 1 && !stdout.contains("forwarded queries"), "{stdout}");
    let refused = shop.nodes[2].stats().dead_letters;
    let is_refused_query = |(reason, _): &(Reason, u64)| *reason == Reason::NotAccepted;
    assert!(!refused.iter().any(is_refused_query), "the downed member was queried: {refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_left_reports_that_first() {
    let shop = Shop::start(3, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(3).await;
    let client_node = client().await;
    let admin = Admin::new(&client_node, &shop.nodes[1].address()).unwrap();
    shop.mesh.split(&[2], Cut::Silent);
    admin.down(&shop.nodes[2].address()).await.unwrap();
    admin.leave().await.unwrap();
    let all = admin.current().await;
    problem(Code::NodeStaysOut).about(shop.address(1)).assert_only(&all[..1]);
    assert!(matches!(admin.leave().await, Err(AdminError::Refused { .. })));
}

#[tokio::test]
async fn unreachable_member_is_logged_with_its_observers() {
    let (log, _guard) = Log::start();
    let shop = Shop::start(2, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(2).await;
    shop.mesh.split(&[1], Cut::Silent);
    let [first, second] = [0, 1].map(|node| shop.nodes[node].unique_address());
    let message = format!("WARN message={second}");
    let lines = || warnings(&log, Code::MemberUnreachable);
    let line = || lines().into_iter().find(|line| line.starts_with(&message));
    until("the log line", || line().is_some()).await;
    assert!(line().unwrap().contains(&format!("according_to=\"{first}\"")), "{:?}", line());
}

#[tokio::test]
async fn unreachable_leaving_member_is_not_logged_as_warning() {
    let (log, _guard) = Log::start();
    let mut shop = Shop::start(3, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(3).await;
    // No member can finish leaving while another member is unreachable.
    shop.mesh.split(&[2], Cut::Silent);
    let cluster = shop.nodes[0].cluster();
    let silent = shop.nodes[2].cluster();
    until("both sides to detect the partition", || {
        cluster.state().unreachable().len() == 1 && silent.state().unreachable().len() == 2
    })
    .await;
    let before = log.lines().len();
    let leaving = shop.nodes.remove(1);
    let handle = leaving.clone();
    tokio::spawn(async move { handle.shutdown(LONG).await });
    let is_known = || {
        let state = cluster.state();
        let member = state.member(&leaving.unique_address());
        member.is_some_and(|member| member.status() == MemberStatus::Leaving)
    };
    until("the first node to see the member leaving", is_known).await;
    leaving.shutdown(Duration::ZERO).await;
    until("the stopped member to become unreachable", || cluster.state().unreachable().len() == 2)
        .await;
    let message = format!("{} is unreachable", leaving.unique_address());
    let lines = || log.lines().into_iter().skip(before).filter(|line| line.contains(&message));
    until("the log line", || lines().next().is_some()).await;
    assert!(lines().all(|line| line.starts_with("INFO")), "{:#?}", Vec::from_iter(lines()));
}

#[tokio::test]
async fn refused_command_is_logged_once() {
    let (log, _guard) = Log::start();
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Members);
    let node = builder.start().await.unwrap();
    let address = node.address().to_string();
    for count in 1..=2 {
        assert!(!tellwire(&["--node", &address, "leave", &address]).await.status.success());
        let lines = log.lines();
        let refusals = lines.iter().filter(|line| line.contains("denied a query"));
        assert_eq!(refusals.count(), count, "{lines:#?}");
    }
}
