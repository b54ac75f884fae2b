//! Troubleshooting scenarios: the command line and the dashboard must tell an operator who does not
//! know tellwire why a cluster is unhealthy.

use tellwire::Store;
use tellwire::diagnostic::Code;
use tellwire::node::{Actor, Context, NodeBuilder};

use crate::browser::{self, Browser};
use crate::common::{Net, until, within};
use crate::diagnostics::{Source, problem};
use crate::{Shop, tellwire, text};

/// An actor that panics at 0.
struct Fragile;

impl Actor<u32> for Fragile {
    async fn receive(&mut self, count: u32, _: &mut Context) {
        assert_ne!(count, 0, "intentional panic");
    }
}

async fn assert_dashboard_shows(shop: &Shop, node: usize, texts: &[&str]) {
    if !browser::is_installed() {
        return;
    }
    let browser = Browser::open(&shop.nodes[node]).await;
    browser.wait_for_text(texts).await;
}

fn on_last_node(
    change: impl Fn(NodeBuilder) -> NodeBuilder,
) -> impl Fn(usize, NodeBuilder) -> NodeBuilder {
    move |number, builder| if number == 4 { change(builder) } else { builder }
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_seed_is_reported_by_the_joining_node() {
    let unused = Net::Tcp.unused_address();
    let wrong_seed = format!("127.0.0.1:{}", unused.address.port());
    let shop = Shop::start(5, on_last_node(|builder| builder.seeds([&wrong_seed]))).await;
    shop.when_up(4).await;
    // The four members are unaware of the fifth node, unless the operator names the node or gives
    // the expected cluster size.
    let first = shop.address(0);
    let hint = "on its machine: tellwire --node HOST:PORT explain";
    let output = text(&tellwire(&["-n", &first, "explain"]).await.stdout);
    assert!(output.contains("4 of 4") && !output.contains(hint), "{output}");
    let missing = shop.address(4);
    let not_joined = problem(Code::NodeNotJoined).about(&missing).caused_by(Code::LinkConnect);
    let not_joined = not_joined.mentioning(&wrong_seed).mentioning("`join`");
    not_joined.wait_among(["-n", missing.rsplit('@').next().unwrap(), "explain"]).await;
    not_joined.wait_among(["-n", &first, "explain", &missing]).await;
    let output = tellwire(&["-n", &first, "explain", "--expect", "5"]).await;
    assert_eq!(output.status.code(), Some(1));
    let output = text(&output.stdout);
    assert!(output.contains("[cluster.unexpected_size]") && output.contains(hint), "{output}");
    assert_dashboard_shows(&shop, 4, &["Not in a cluster", "node.not_joined", &wrong_seed]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn differing_setting_is_reported_with_both_values() {
    let change_setting = |builder: NodeBuilder| {
        let mut settings = tellwire::membership::ClusterSettings::local();
        settings.downing.unstable = tellwire::membership::downing::Unstable::Wait;
        builder.cluster_settings(settings)
    };
    let shop = Shop::start(5, on_last_node(change_setting)).await;
    shop.when_up(4).await;
    let first = shop.address(0);
    let missing = shop.address(4);
    let refused = problem(Code::MemberJoinRefused).about(&missing);
    let refused = refused.mentioning("downing.unstable wait").mentioning("down-all");
    refused.wait_among(["-n", &first, "explain"]).await;
    assert_dashboard_shows(&shop, 0, &["Degraded", "member.join_refused", &missing]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_way_partition_names_both_members() {
    let shop = Shop::start(5, |_, builder| {
        // Delay downing, so that no member is downed while the test inspects the cluster.
        let mut settings = tellwire::membership::ClusterSettings::local();
        let long = std::time::Duration::from_secs(600);
        settings.downing.stable_after = tellwire::membership::downing::StableAfter::Fixed(long);
        builder.cluster_settings(settings)
    })
    .await;
    shop.when_up(5).await;
    shop.mesh.deafen(3, 1);
    let cluster = shop.nodes[0].cluster();
    until("a member to become unreachable", || !cluster.state().unreachable().is_empty()).await;
    let first = shop.address(0);
    let one = shop.address(1);
    let other = shop.address(3);
    let unreachable = problem(Code::MemberUnreachable).mentioning(&one).mentioning(&other);
    unreachable.wait_among(["-n", &first, "explain"]).await;
    assert_dashboard_shows(&shop, 0, &["Degraded", "member.unreachable", &one, &other]).await;
    shop.mesh.heal();
    shop.when_up(5).await;
    assert_dashboard_shows(&shop, 0, &["Healthy: 5 of 5 members"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn panicked_actor_is_reported_until_replaced() {
    let shop = Shop::start(1, |_, builder| builder).await;
    let node = &shop.nodes[0];
    let address = shop.address(0);
    let spawn = || {
        let cart = async |count: u32, _: &mut Context| assert_ne!(count, 0, "intentional panic");
        node.spawn("/user/cart", cart).unwrap()
    };
    let cart = spawn();
    node.resolve(cart.path()).unwrap().tell(&0_u32).unwrap();
    problem(Code::ActorPanicked).about(cart.path()).wait_only(["-n", &address, "explain"]).await;
    let events = text(&tellwire(&["-n", &address, "events"]).await.stdout);
    assert!(events.contains("/user/cart panicked"), "{events}");
    let letters = text(&tellwire(&["-n", &address, "dead-letters"]).await.stdout);
    assert!(letters.contains("/user/cart"), "{letters}");

    spawn();
    assert_eq!(["-n", &address, "explain"].current().await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_is_resolved_after_replacement_stops_normally() {
    let shop = Shop::start(1, |_, builder| builder).await;
    let node = &shop.nodes[0];
    let address = shop.address(0);
    let spawn = || {
        let cart = async |count: u32, _: &mut Context| assert_ne!(count, 0, "intentional panic");
        node.spawn("/user/cart", cart).unwrap()
    };
    node.resolve(spawn().path()).unwrap().tell(&0_u32).unwrap();
    problem(Code::ActorPanicked)
        .mentioning("/user/cart")
        .wait_only(["-n", &address, "explain"])
        .await;
    let next = spawn();
    next.stop();
    next.stopped().await;
    assert_eq!(["-n", &address, "explain"].current().await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_restarts_are_reported() {
    let shop = Shop::start(1, |_, builder| builder).await;
    let node = &shop.nodes[0];
    let address = shop.address(0);
    let cart = node.restarting("/user/cart", || Fragile).accept::<u32>().spawn().unwrap();
    for _ in 0..2 {
        node.resolve(cart.path()).unwrap().tell(&0_u32).unwrap();
    }
    let restarting = problem(Code::ActorRestarting).about("/user/cart");
    restarting.wait_among(["-n", &address, "explain"]).await;
    let events = text(&tellwire(&["-n", &address, "events"]).await.stdout);
    assert!(events.contains("/user/cart failed and was restarted"), "{events}");
}

#[tokio::test(flavor = "multi_thread")]
async fn hot_key_is_named_by_explain_top_and_the_dashboard() {
    let shop = Shop::start(2, |_, builder| builder).await;
    shop.when_up(2).await;
    let stall = async |_: &mut u32, count: u32, cx: &mut Context| {
        drop(cx.reply(&count));
        if count > 0 {
            std::future::pending::<()>().await;
        }
    };
    shop.nodes[1].entities_with("room", 0, stall).in_memory().mailbox_capacity(12).start().unwrap();
    let key = "<b>lobby</b>";
    let room = shop.nodes[0].entity("room", key);
    within("the first reply", room.ask::<u32, u32>(&0, std::time::Duration::from_secs(60)))
        .await
        .unwrap();
    for _ in 0..20 {
        room.tell(&1_u32).unwrap();
    }
    let address = shop.address(0);
    let overloaded = problem(Code::EntityOverloaded).about("room").mentioning(key);
    overloaded.mentioning("queued messages: 12").wait_among(["-n", &address, "explain"]).await;
    assert_dashboard_shows(&shop, 0, &["Busiest entities", key]).await;
    let top = text(&tellwire(&["-n", &address, "top", "--rounds", "1"]).await.stdout);
    let row = Vec::from_iter(top.lines().last().unwrap().split_whitespace());
    assert_eq!(row[..4], ["room", key, &shop.address(1), "12"], "{top}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_journal_consumers_are_reported_with_their_backlog() {
    let shop = Shop::start(1, |_, builder| builder).await;
    let node = &shop.nodes[0];
    let address = shop.address(0);
    // The actor accepts `u32`, but the records of the journal are strings.
    node.spawn("/user/till", async |_: u32, _: &mut Context| {}).unwrap();
    node.group("tills").join("/user/till").unwrap();
    let orders = node.journal::<String>("orders", &Store::in_memory()).unwrap();
    orders.append_all(&["tea".to_owned(), "milk".to_owned()]).await.unwrap();
    let shared = orders.share(&node.group("tills")).start().unwrap();
    let reason = "not accepted by the actor";
    let explain = ["-n", &address, "explain"];
    let orders_problem = |code| problem(code).about("orders").mentioning("2 records");
    let stalled = || orders_problem(Code::JournalFollowerStalled).mentioning(reason);
    stalled().mentioning("group tills").wait_among(explain).await;
    assert_dashboard_shows(
        &shop,
        0,
        &["journal.follower_stalled", "`orders`", "group tills", reason],
    )
    .await;
    shared.stop();
    let followed = orders.follow(&node.resolve("/user/till").unwrap()).start().unwrap();
    stalled().mentioning("/user/till").wait_among(explain).await;
    followed.stop();
    let unused = Net::Tcp.unused_address();
    orders.sync(&unused.address).await.unwrap_err();
    orders_problem(Code::JournalSyncFailed).mentioning(&unused.address).wait_among(explain).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn group_member_that_fails_every_record_is_reported() {
    let shop = Shop::start(1, |_, builder| builder).await;
    let node = &shop.nodes[0];
    let address = shop.address(0);
    let fail =
        async |order: u32, _: &mut Context| if order < 100 { Err("no paper") } else { Ok(()) };
    node.spawn("/user/sick", fail).unwrap();
    node.spawn("/user/sick-too", fail).unwrap();
    node.spawn("/user/well", async |_: u32, _: &mut Context| {}).unwrap();
    let tills = node.group("tills");
    tills.join("/user/sick").unwrap();
    tills.join("/user/sick-too").unwrap();
    tills.join("/user/well").unwrap();
    let orders = node.journal::<u32>("orders", &Store::in_memory()).unwrap();
    let shared = orders.share(&tills).start().unwrap();
    for order in 0..60 {
        assert!(shared.when_confirmed(orders.append(&order).await.unwrap()).await);
    }
    for member in ["/user/sick ", "/user/sick-too "] {
        let failing = problem(Code::JournalMemberFailing).about("orders").mentioning("no paper");
        failing.mentioning(member).wait_among(["-n", &address, "explain"]).await;
    }
    let mentions =
        async |needle| text(&tellwire(&["-n", &address, "explain"]).await.stdout).contains(needle);
    tills.leave("/user/sick-too").unwrap();
    within("the departed member to disappear from the report", async {
        while mentions("/user/sick-too").await {}
    })
    .await;
    while mentions("/user/sick").await {
        orders.append(&100).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_left_during_partition_reports_no_unreachable_members() {
    let shop = Shop::start(2, |number, builder| builder.data_centre(format!("c{number}"))).await;
    shop.when_up(2).await;
    shop.mesh.deafen(0, 1);
    shop.mesh.deafen(1, 0);
    let cluster = shop.nodes[1].cluster();
    let page = shop.nodes[1].page_address().unwrap();
    until("the other node to become unreachable", || !cluster.state().unreachable().is_empty())
        .await;
    let metrics = async || crate::dashboard::get(page, "/metrics", "x").await;
    assert!(metrics().await.contains("tellwire_unreachable_members 1"));
    cluster.leave().await.unwrap();
    assert!(metrics().await.contains("tellwire_unreachable_members 0"));
}
