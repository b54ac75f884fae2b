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
use tellwire::transport::{Identity, InProcessNetwork, Tls};
use tellwire::{Node, Settings};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStderr, Command};

use crate::command_line::{fails, prints};
use crate::common::pki::Authority;
use crate::common::{LONG, Net, until, within};
use crate::diagnostics::{Source, problem, warnings};
use crate::root_causes::{Log, undecided};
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
fn by_members_but_the_first(number: usize) -> Peers {
    if number == 0 { Peers::Trusted } else { Peers::Members }
}

/// Returns the log lines about operator commands that contain `words`.
fn orders(log: &Log, words: &str) -> Vec<String> {
    let lines = log.lines();
    let orders = lines.iter().filter(|it| it.contains("an operator's order") && it.contains(words));
    orders.cloned().collect()
}

#[tokio::test]
async fn each_order_is_logged_however_much_else_is() {
    let (log, _guard) = Log::start();
    let (node, operator) = (node().await, client().await);
    let admin = Admin::new(&operator, &node.address()).unwrap();
    for port in 1..=14 {
        let nobody = format!("tcp://Shop@127.0.0.1:{port}").parse().unwrap();
        admin.down(&nobody).await.unwrap_err();
    }
    assert_eq!(orders(&log, "dead").len(), 14);
}

#[tokio::test(start_paused = true)]
async fn no_flood_of_idle_orders_hides_one_that_has_an_effect() {
    let (log, _guard) = Log::start();
    let net = InProcessNetwork::new();
    let start = |at| {
        let builder = Node::builder("Shop").listen(at).seeds(["mem://ada:1"]);
        builder.transport(net.clone()).admin(Peers::Any).start()
    };
    let (ada, bob) = (start("mem://ada:1").await.unwrap(), start("mem://bob:1").await.unwrap());
    bob.cluster().when_up().await.unwrap();
    let admin = Admin::new(&bob, &ada.address()).unwrap();
    for number in 0..300 {
        admin.try_again(&format!("journal-{number}"), None).await.unwrap();
    }
    for _ in 0..2 {
        admin.messages(&bob.address(), true, None, Duration::ZERO).await.unwrap();
    }
    admin.down(&bob.address()).await.unwrap();
    let lines = ["tries records", "this node records", "declares"].map(|it| orders(&log, it).len());
    assert_eq!(lines, [100, 1, 1]);
}

#[tokio::test]
async fn an_order_that_is_passed_on_is_logged_with_who_has_given_it() {
    let (log, _guard) = Log::start();
    let (shop, operator) = (Shop::start(2, |_, builder| builder).await, client().await);
    shop.when_up(2).await;
    let admin = Admin::new(&operator, &shop.nodes[0].address()).unwrap();
    let nobody = "tcp://Shop@127.0.0.1:1".parse().unwrap();
    admin.of(&shop.nodes[1].address()).down(&nobody).await.unwrap_err();
    let logged = orders(&log, "this node declares");
    let names = [shop.nodes[0].address(), operator.address()];
    let names_both = |line: &String| names.iter().all(|it| line.contains(it.as_str()));
    assert!(matches!(&logged[..], [line] if names_both(line)), "{logged:?}");
}

#[tokio::test]
async fn each_who_records_a_link_is_logged_once_for_messages_and_once_for_what_they_say() {
    let (log, _guard) = Log::start();
    let (node, operators) = (node().await, [client().await, client().await]);
    let with = operators[0].address();
    for _ in 0..2 {
        for operator in &operators {
            let admin = Admin::new(operator, &node.address()).unwrap();
            for payloads in [false, true] {
                admin.messages(&with, payloads, None, Duration::ZERO).await.unwrap();
            }
        }
    }
    for operator in operators {
        let by = operator.address().to_string();
        let logged = orders(&log, &format!("by=\"{by}"));
        assert!(
            matches!(&logged[..], [kinds, all] if kinds.contains("kind and size") && !all.contains("kind")),
            "{logged:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_order_whose_outcome_is_not_known_says_so() {
    let shop = Shop::start(3, |_, builder| builder.cluster_settings(undecided())).await;
    shop.when_up(3).await;
    // No member can finish leaving while another member is unreachable.
    shop.mesh.split(&[2], Cut::Silent);
    let cluster = shop.nodes[0].cluster();
    until("the silence to be noticed", || !cluster.state().unreachable().is_empty()).await;
    let (first, second) = (shop.address(0), shop.address(1));
    let ordered = tokio::spawn(async move { fails(&["-n", &first, "leave", &second]).await });
    let leaving = shop.nodes[1].cluster();
    let is_leaving =
        || leaving.self_member().is_some_and(|it| it.status() == MemberStatus::Leaving);
    until("the order to arrive", is_leaving).await;
    shop.mesh.cut(0, 1, Cut::Reset);
    let (code, why) = within("the answer", ordered).await.unwrap();
    assert_eq!(code, 5, "{why}");
    assert!(why.contains("the order may have been taken; look at `tellwire members`"), "{why}");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_waits_for_a_member_to_leave_hears_what_holds_it_up() {
    let shop = Shop::start(3, |_, builder| builder.cluster_settings(undecided())).await;
    shop.when_up(3).await;
    shop.mesh.split(&[2], Cut::Silent);
    let cluster = shop.nodes[0].cluster();
    until("the silence to be noticed", || !cluster.state().unreachable().is_empty()).await;
    let (mut order, mut said) = order_to_leave(&shop, 1);
    for words in ["waiting for".to_owned(), format!("declared dead: {}", shop.address(2))] {
        let line = within("a line", said.next_line()).await.unwrap().unwrap();
        assert!(line.contains(&words), "{line}");
    }
    order.kill().await.unwrap();
    cluster.down(&shop.nodes[2].address()).await.unwrap();
    let ended = within("its end", shop.nodes[1].cluster().when_stopped()).await;
    assert_eq!(ended, Ok(StopCause::Left), "the order outlasts the command");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_waits_for_a_member_that_was_let_go_hears_what_that_still_does() {
    let patient = |_, it: NodeBuilder| it.setting("cluster.leave_timeout", "600s").unwrap();
    // With these timeouts, the command notices a silent node long before the failure detector does,
    // and the link never times out.
    let mut settings = ClusterSettings::local();
    settings.detector = DetectorSettings::Deadline { acceptable_pause: Duration::from_secs(15) };
    let shop = Shop::start(2, |number, builder| {
        let builder = builder.cluster_settings(settings.clone());
        patient(number, builder.setting("association.liveness_timeout", "600s").unwrap())
    })
    .await;
    shop.when_up(2).await;
    let stuck = |_| async |_: u64, _: &mut Context| std::future::pending::<()>().await;
    let _stuck = shop.nodes[1].singleton::<u64, _>("stuck", stuck).start().unwrap();
    let group = shop.nodes[1].group("stuck");
    within("its start", group.when_members(1)).await.unwrap();
    group.tell_any(&1_u64).unwrap();
    let (_order, mut said) = order_to_leave(&shop, 1);
    hear(&mut said, "hands over").await;
    shop.mesh.split(&[1], Cut::Silent);
    hear(&mut said, "it may have left already").await;
    until("its removal", || shop.nodes[0].cluster().members().len() == 1).await;
    shop.mesh.split(&[1], Cut::Reset);
    hear(&mut said, "is no member any more").await;
}

async fn hear(said: &mut Lines<BufReader<ChildStderr>>, words: &str) {
    let mut heard = Vec::new();
    while let Some(line) = within(words, said.next_line()).await.unwrap() {
        if line.contains(words) {
            return;
        }
        heard.push(line);
    }
    panic!("no `{words}` in {heard:#?}");
}

/// Runs `tellwire leave` for `node` through the first node. Returns the process and its standard
/// error, which shows the progress.
fn order_to_leave(shop: &Shop, node: usize) -> (Child, Lines<BufReader<ChildStderr>>) {
    let mut order = Command::new(env!("CARGO_BIN_EXE_tellwire"));
    order.args(["-n", &shop.address(0), "leave", &shop.address(node)]).kill_on_drop(true);
    let mut order = order.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let said = BufReader::new(order.stderr.take().unwrap()).lines();
    (order, said)
}

#[tokio::test(flavor = "multi_thread")]
async fn former_member_cannot_be_queried_or_told_to_leave() {
    let shop = Shop::start_asked_by(by_members_but_the_first, 2, |_, builder| builder).await;
    shop.when_up(2).await;
    let (first, second) = (shop.address(0), shop.address(1));
    assert!(tellwire(&["-n", &first, "leave", &second]).await.status.success());
    until("its removal", || shop.nodes[0].cluster().members().len() == 1).await;
    let (code, why) = fails(&["-n", &first, "leave", &second]).await;
    assert!(code == 4 && why.contains("is no member"), "{code}: {why}");
    let outside = format!("{second}: not a member, as {first} sees it");
    let (code, why) = fails(&["-n", &first, "ping", &second]).await;
    assert!(code == 4 && why.contains(&outside), "{code}: {why}");
    let all = ["-n", &first, "explain", &second].current().await;
    problem(Code::NodeQueryRefused).about(&second).mentioning(&first).assert_among(&all);
    assert!(all.iter().all(|next| !next.message.contains(".admin(")), "{all:#?}");
}

#[tokio::test]
async fn an_order_to_join_that_one_to_leave_overtakes_is_refused() {
    let (log, _guard) = Log::start();
    let gone = Net::Tcp.nobody();
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted);
    let node = builder
        .seeds([gone.address.endpoint().to_string()])
        .page("127.0.0.1:0")
        .start()
        .await
        .unwrap();
    let ready = crate::dashboard::get(node.page_address().unwrap(), "/readyz", "x").await;
    assert!(ready.contains("it is joining; `tellwire explain`"), "{ready}");
    let at = node.address().to_string();
    let leave = async {
        until("the order", || !orders(&log, "join").is_empty()).await;
        node.cluster().leave().await.unwrap();
    };
    let order = ["-n", &at, "join", &at];
    let ((code, why), ()) = tokio::join!(fails(&order), leave);
    assert!(code == 4 && !why.contains("goes on trying"), "{code}: {why}");
}

#[tokio::test]
async fn so_is_the_order_to_a_member_that_leaves_before_two_clusters_are_one() {
    let (log, _guard) = Log::start();
    let start = async || {
        let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted);
        let node = builder.preset(Preset::Local).start().await.unwrap();
        node.cluster().join([node.address()]).await.unwrap();
        node.cluster().when_up().await.unwrap();
        node
    };
    let (node, other) = (start().await, start().await);
    let leave = async {
        until("the order", || !orders(&log, "join").is_empty()).await;
        node.cluster().leave().await.unwrap();
    };
    let order = ["-n", &node.address().to_string(), "join", &other.address().to_string()];
    let (output, ()) = tokio::join!(tellwire(&order), leave);
    let said = text(&output.stdout) + &text(&output.stderr);
    // The node may have joined before the leave took effect.
    assert!(said.contains("it stays out") || said.starts_with("it joins"), "{said}");
}

#[tokio::test]
async fn nobody_is_said_to_join_who_has_ended_since_the_order() {
    let ((log, _guard), gone) = (Log::start(), Net::Tcp.nobody());
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted);
    let node = node.start().await.unwrap();
    let end = async {
        until("the order", || !orders(&log, "join").is_empty()).await;
        until("the search", || node.cluster().phase() == Phase::Joining).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        node.shutdown(Duration::ZERO).await;
    };
    let order = ["-n", &node.address().to_string(), "join", &gone.address.endpoint().to_string()];
    let ((code, why), ()) = tokio::join!(fails(&order), end);
    // The command may see the node abandon the join before the node stops.
    let is_unseen = code == 5 && why.contains("the order");
    assert!(is_unseen || code == 4 && why.contains("stays out"), "{code}: {why}");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_waits_for_a_seed_that_is_gone_takes_one_order_after_the_other() {
    let [gone, mistyped] = [(); 2].map(|()| Net::Tcp.nobody());
    let seed = gone.address.endpoint().to_string();
    let start = async || {
        let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted);
        builder.preset(Preset::Local).seeds([&seed]).start().await.unwrap()
    };
    let (first, second) = (start().await, start().await);
    let [at, other] = [&first, &second].map(|node| node.address().to_string());
    let mistyped = mistyped.address.endpoint().to_string();
    for node in [&at, &other] {
        prints(&["-n", node, "join", &mistyped]).await;
    }
    prints(&["-n", &at, "join", &at]).await;
    within("the cluster", first.cluster().when_up()).await.unwrap();
    prints(&["-n", &other, "join", &at]).await;
    within("the second", second.cluster().when_up()).await.unwrap();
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
        builder.admin(Peers::Trusted).start().await.unwrap()
    };
    let first = start("tls://127.0.0.1:0", authority.identity(&["127.0.0.1"])).await;
    first.cluster().join([first.address()]).await.unwrap();
    let seed = first.address().to_string();
    for endpoint in ["tcp://127.0.0.1:0", "tls://127.0.0.1:0"] {
        let till = start(endpoint, authority.identity_of(&issued)).await;
        let at = till.also_listens_on()[0].to_string();
        let is_said = |said: &str| {
            said.contains("may not become a member") && said.contains("serverAuth and clientAuth")
        };
        let (code, why) = fails(&["-n", &at, "join", &seed]).await;
        assert!(code == 4 && is_said(&why), "{code}: {why}");
        assert_eq!(till.cluster().phase(), Phase::Idle);
        // A join through the API is refused for the same reason, but the node keeps retrying.
        till.cluster().join([&seed]).await.unwrap();
        let all = ["-n", &at, "explain"].current().await;
        let outside = problem(Code::NodeNotJoined).mentioning("serverAuth and clientAuth");
        outside.assert_only(&all);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_removed_before_it_ends_is_missed_by_nobody() {
    let shop = Shop::start(2, |_, builder| {
        let mut settings = Settings::local();
        settings.cluster.when_downed = WhenDowned::GoOn;
        builder.cluster_settings(undecided()).settings(settings)
    })
    .await;
    shop.when_up(2).await;
    shop.mesh.split(&[1], Cut::Silent);
    let me = client().await;
    let admin = Admin::new(&me, &shop.nodes[0].address()).unwrap();
    admin.down(&shop.nodes[1].address()).await.unwrap();
    shop.when_up(1).await;
    until("its removal", || shop.nodes[0].cluster().members().len() == 1).await;
    shop.mesh.heal();
    within("the news", shop.nodes[1].cluster().when_stopped()).await.unwrap();
    let report = shop.nodes[1].shutdown(LONG).await;
    assert!(report.has_left, "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn downed_member_is_one_line_and_is_not_queried() {
    let builder = |_, builder: NodeBuilder| builder.cluster_settings(undecided());
    let shop = Shop::start_asked_by(by_members_but_the_first, 4, builder).await;
    shop.when_up(4).await;
    // No member is removed while another member is unreachable.
    shop.mesh.split(&[3], Cut::Silent);
    let cluster = shop.nodes[0].cluster();
    until("the silence to be noticed", || !cluster.state().unreachable().is_empty()).await;
    let (first, dead) = (shop.address(0), shop.address(2));
    let (order, ending) = (["-n", &first, "down", &dead], shop.nodes[2].cluster());
    // Start waiting before the command runs, because the node rejoins soon after being downed.
    let ended = async { tokio::join!(biased; ending.when_stopped(), tellwire(&order)) };
    let (ended, ordered) = within("its end", ended).await;
    assert!(ended.is_ok() && ordered.status.success());
    let said = text(&tellwire(&["-n", &first, "explain"]).await.stdout);
    let is_subject = |line: &&String| line.split(": ").next().unwrap().contains(&dead);
    let lines = crate::root_causes::causes(said.as_bytes());
    let about = lines.iter().filter(is_subject);
    assert!(about.count() == 1 && !said.contains(" no questions"), "{said}");
    let refused = shop.nodes[2].stats().dead_letters;
    let is_question = |(reason, _): &(Reason, u64)| *reason == Reason::NotAccepted;
    assert!(!refused.iter().any(is_question), "it was asked in vain: {refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_left_reports_that_first() {
    let shop = Shop::start(3, |_, builder| builder.cluster_settings(undecided())).await;
    shop.when_up(3).await;
    let me = client().await;
    let admin = Admin::new(&me, &shop.nodes[1].address()).unwrap();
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
    let shop = Shop::start(2, |_, builder| builder.cluster_settings(undecided())).await;
    shop.when_up(2).await;
    shop.mesh.split(&[1], Cut::Silent);
    let [first, second] = [0, 1].map(|node| shop.nodes[node].unique_address());
    let message = format!("WARN message={second}");
    let lines = || warnings(&log, Code::MemberUnreachable);
    let line = || lines().into_iter().find(|line| line.starts_with(&message));
    until("the line", || line().is_some()).await;
    assert!(line().unwrap().contains(&format!("according_to=\"{first}\"")), "{:?}", line());
}

#[tokio::test]
async fn a_member_that_was_told_to_end_is_no_warning() {
    let (log, _guard) = Log::start();
    let mut shop = Shop::start(3, |_, builder| builder.cluster_settings(undecided())).await;
    shop.when_up(3).await;
    // No member can finish leaving while another member is unreachable.
    shop.mesh.split(&[2], Cut::Silent);
    let cluster = shop.nodes[0].cluster();
    let silent = shop.nodes[2].cluster();
    until("the silence to be noticed on both sides", || {
        cluster.state().unreachable().len() == 1 && silent.state().unreachable().len() == 2
    })
    .await;
    let before = log.lines().len();
    let leaving = shop.nodes.remove(1);
    let told = leaving.clone();
    tokio::spawn(async move { told.shutdown(LONG).await });
    let is_known = || {
        let state = cluster.state();
        let member = state.member(&leaving.unique_address());
        member.is_some_and(|it| it.status() == MemberStatus::Leaving)
    };
    until("the first to know that it leaves", is_known).await;
    leaving.shutdown(Duration::ZERO).await;
    until("its end to be noticed", || cluster.state().unreachable().len() == 2).await;
    let said = format!("{} cannot be reached", leaving.unique_address());
    let lines = || log.lines().into_iter().skip(before).filter(|line| line.contains(&said));
    until("the line", || lines().next().is_some()).await;
    assert!(lines().all(|line| line.starts_with("INFO")), "{:#?}", Vec::from_iter(lines()));
}

#[tokio::test]
async fn a_refused_command_is_one_line() {
    let (log, _guard) = Log::start();
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Members);
    let node = builder.start().await.unwrap();
    let at = node.address().to_string();
    for count in 1..=2 {
        assert!(!tellwire(&["--node", &at, "leave", &at]).await.status.success());
        let lines = log.lines();
        let said = lines.iter().filter(|line| line.contains("may not ask"));
        assert_eq!(said.count(), count, "{lines:#?}");
    }
}
