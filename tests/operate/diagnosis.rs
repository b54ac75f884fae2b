//! A person who knows nothing of the project finds out why a cluster of five does not become whole:
//! by the command line, and by the page.

use tellwire::node::{Context, NodeBuilder};
use tellwire::service::journal::Store;

use crate::browser::{self, Browser};
use crate::common::{Net, until, within};
use crate::{Shop, tellwire, text};

/// Runs `tellwire explain` until it names the cause.
async fn explains(arguments: &[&str], words: &[&str]) {
    let explaining = async {
        loop {
            let output = tellwire(arguments).await;
            let said = text(&output.stdout);
            if words.iter().all(|words| said.contains(words)) {
                assert_eq!(output.status.code(), Some(1), "something is wrong");
                return;
            }
            eprintln!("{said}{}", text(&output.stderr));
        }
    };
    crate::common::within("an explanation", explaining).await;
}

async fn page_says(shop: &Shop, node: usize, words: &[&str]) {
    if !browser::is_there() {
        return;
    }
    let browser = Browser::open(shop.nodes[node].page_address().unwrap()).await;
    browser.sees(words).await;
}

fn last(change: impl Fn(NodeBuilder) -> NodeBuilder) -> impl Fn(usize, NodeBuilder) -> NodeBuilder {
    move |number, builder| if number == 4 { change(builder) } else { builder }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_seed() {
    let nobody = Net::Tcp.nobody();
    let wrong = format!("127.0.0.1:{}", nobody.address.port());
    let shop = Shop::start(5, last(|builder| builder.seeds([&wrong]))).await;
    shop.when_up(4).await;
    // The four know nothing of the fifth, unless somebody tells them that there is one.
    let first = shop.address(0);
    let hint = "on that machine: tellwire --node HOST:PORT explain";
    let output = text(&tellwire(&["-n", &first, "explain"]).await.stdout);
    assert!(output.contains("4 of 4") && !output.contains(hint), "{output}");
    let missing = shop.address(4);
    let words =
        [&*missing, "is in no cluster yet", &wrong, "refused", "`join` with its own address"];
    explains(&["-n", missing.rsplit('@').next().unwrap(), "explain"], &words).await;
    explains(&["-n", &first, "explain", &missing], &words).await;
    let words = ["5 members are expected", "and 4 are", hint];
    explains(&["-n", &first, "explain", "--expect", "5"], &words).await;
    page_says(&shop, 4, &["in no cluster", &wrong]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_setting_that_differs() {
    let differs = |builder: NodeBuilder| {
        let mut settings = tellwire::membership::ClusterSettings::local();
        settings.downing.unstable = tellwire::membership::downing::Unstable::Wait;
        builder.cluster_settings(settings)
    };
    let shop = Shop::start(5, last(differs)).await;
    shop.when_up(4).await;
    let (first, missing) = (shop.address(0), shop.address(4));
    explains(&["-n", &first, "explain"], &[&missing, "it has downing.unstable wait, not down-all"])
        .await;
    page_says(&shop, 0, &["What is wrong", &missing, "differs in downing"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_one_way_partition() {
    let shop = Shop::start(5, |_, builder| {
        // So that nothing is decided while somebody looks.
        let mut settings = tellwire::membership::ClusterSettings::local();
        let long = std::time::Duration::from_secs(600);
        settings.downing.stable_after = tellwire::membership::downing::StableAfter::Fixed(long);
        builder.cluster_settings(settings)
    })
    .await;
    shop.when_up(5).await;
    shop.mesh.deafen(3, 1);
    let cluster = shop.nodes[0].cluster();
    until("somebody to be missed", || !cluster.state().unreachable().is_empty()).await;
    let (first, one, other) = (shop.address(0), shop.address(1), shop.address(3));
    explains(&["-n", &first, "explain"], &["according to", &one, &other, "blocks convergence"])
        .await;
    page_says(&shop, 0, &["What is wrong", "according to", &one, &other]).await;
    shop.mesh.heal();
    shop.when_up(5).await;
    page_says(&shop, 0, &["Nothing is wrong", "5 of 5 members"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_actor_that_panicked() {
    let shop = Shop::start(1, |_, builder| builder).await;
    let (node, at) = (&shop.nodes[0], shop.address(0));
    let spawn = || {
        let cart = async |count: u32, _: &mut Context| assert_ne!(count, 0, "as the test wants it");
        node.spawn("/user/cart", cart).unwrap()
    };
    let cart = spawn();
    node.resolve(cart.path()).unwrap().tell(&0_u32).unwrap();
    let panicked = "/user/cart panicked, and";
    explains(&["-n", &at, "explain"], &[panicked, "no other actor has taken its place"]).await;
    let events = text(&tellwire(&["-n", &at, "events"]).await.stdout);
    assert!(events.contains(panicked), "{events}");
    let letters = text(&tellwire(&["-n", &at, "dead-letters"]).await.stdout);
    assert!(letters.contains("/user/cart"), "{letters}");

    spawn();
    let output = tellwire(&["-n", &at, "explain"]).await;
    assert!(text(&output.stdout).contains("nothing is wrong"), "{}", text(&output.stdout));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_is_over_when_the_next_actor_has_stopped_in_order() {
    let shop = Shop::start(1, |_, builder| builder).await;
    let (node, at) = (&shop.nodes[0], shop.address(0));
    let spawn = || {
        let cart = async |count: u32, _: &mut Context| assert_ne!(count, 0, "as the test wants it");
        node.spawn("/user/cart", cart).unwrap()
    };
    node.resolve(spawn().path()).unwrap().tell(&0_u32).unwrap();
    explains(&["-n", &at, "explain"], &["/user/cart panicked"]).await;
    let next = spawn();
    next.stop();
    next.stopped().await;
    let output = tellwire(&["-n", &at, "explain"]).await;
    assert!(text(&output.stdout).contains("nothing is wrong"), "{}", text(&output.stdout));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_journal_that_stands_still() {
    let shop = Shop::start(1, |_, builder| builder).await;
    let (node, at) = (&shop.nodes[0], shop.address(0));
    // It takes other messages than the journal has.
    node.spawn("/user/till", async |_: u32, _: &mut Context| {}).unwrap();
    node.group("tills").join("/user/till").unwrap();
    let orders = node.journal::<String>("orders", &Store::in_memory()).unwrap();
    orders.append_all(&["tea".to_owned(), "milk".to_owned()]).await.unwrap();
    let shared = orders.share(&node.group("tills")).start().unwrap();
    let why = "not accepted by the actor";
    explains(&["-n", &at, "explain"], &["`orders`", "group tills", why, "2 records wait"]).await;
    page_says(&shop, 0, &["What is wrong", "`orders`", "group tills", why]).await;
    shared.stop();
    let followed = orders.follow(&node.resolve("/user/till").unwrap()).start().unwrap();
    explains(&["-n", &at, "explain"], &["`orders`", "/user/till", why, "2 records wait"]).await;
    followed.stop();
    let nobody = Net::Tcp.nobody();
    orders.sync(&nobody.address).await.unwrap_err();
    let words = ["`orders`", "sync with", &nobody.address.to_string(), "2 records wait"];
    explains(&["-n", &at, "explain"], &words).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_fails_with_all_records_while_another_handles_them() {
    let shop = Shop::start(1, |_, builder| builder).await;
    let (node, at) = (&shop.nodes[0], shop.address(0));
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
    let words =
        ["/user/sick of", "/user/sick-too of", "fails with all records", "`orders`", "no paper"];
    explains(&["-n", &at, "explain"], &words).await;
    let names = async |words| text(&tellwire(&["-n", &at, "explain"]).await.stdout).contains(words);
    tills.leave("/user/sick-too").unwrap();
    within("who has left not to be named", async { while names("/user/sick-too").await {} }).await;
    while names("/user/sick").await {
        orders.append(&100).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_has_left_behind_a_cut_counts_nobody_as_unreachable() {
    let shop = Shop::start(2, |number, builder| builder.data_centre(format!("c{number}"))).await;
    shop.when_up(2).await;
    shop.mesh.deafen(0, 1);
    shop.mesh.deafen(1, 0);
    let (cluster, page) = (shop.nodes[1].cluster(), shop.nodes[1].page_address().unwrap());
    until("the other to be missed", || !cluster.state().unreachable().is_empty()).await;
    let figures = async || crate::page::get(page, "/metrics", "x").await;
    assert!(figures().await.contains("tellwire_unreachable_members 1"));
    cluster.leave().await.unwrap();
    assert!(figures().await.contains("tellwire_unreachable_members 0"));
}
