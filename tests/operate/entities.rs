//! Tests of entity administration: per-kind statistics, entity location and entity diagnostics.

use serde_json::{Value, json};
use tellwire::Node;
use tellwire::admin::{Admin, EntitiesReport};
use tellwire::diagnostic::{Code, Subject};
use tellwire::entity::Entities;
use tellwire::node::Context;
use tokio::sync::Semaphore;

use crate::command_line::{run_err, run_ok};
use crate::common::{LONG, until, within};
use crate::dashboard::get;
use crate::diagnostics::{problem, wait_for};
use crate::{AddItem, Added, Shop};

const TEA: &str = r#"{"sku":"tea","count":3}"#;
/// Blocks the handler of each `slow` item until the test adds a permit.
static GATE: Semaphore = Semaphore::const_new(0);

fn host(node: &Node, shards: u16) -> Entities {
    let add = async |count: &mut u32, item: AddItem, cx: &mut Context| {
        if item.sku == "slow" {
            GATE.acquire().await.unwrap().forget();
        }
        *count += item.count;
        if cx.is_ask() { cx.reply(&Added { lines: *count as usize }) } else { Ok(()) }
    };
    node.entities_with("cart", 0, add).in_memory().shards(shards).start().unwrap()
}

/// Starts two nodes that share 16 shards.
async fn start() -> (Shop, Vec<Entities>) {
    let shop = Shop::start(2, |_, builder| builder).await;
    shop.when_up(2).await;
    let hosts: Vec<_> = shop.nodes.iter().map(|node| host(node, 16)).collect();
    until("the shards to be balanced", || hosts.iter().all(|host| host.shards().len() == 8)).await;
    (shop, hosts)
}

/// Returns the key of a cart that `observer` locates on `host`.
pub(crate) async fn key_on(observer: &Node, host: &Node) -> String {
    let is_on_host = |key: &String| observer.entity("cart", key).location() == Some(host.address());
    let find = || (0..100).map(|key| key.to_string()).find(is_on_host);
    until("a key on the host", || find().is_some()).await;
    find().unwrap()
}

/// Returns a node's report on the entity kind `cart`.
async fn carts(node: &Node) -> EntitiesReport {
    let all = Admin::new(node, &node.address()).unwrap().entities().await.unwrap();
    all.into_iter().find(|report| report.kind == "cart").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn entity_is_reachable_through_any_host_and_counted_by_its_owner() {
    let (shop, hosts) = start().await;
    let addresses = [shop.address(0), shop.address(1)];
    let mut counts = [0, 0];
    for key in ["ada", "bob", "-x", "/a \"b\"\n", "ключ", "5", "6", "7"] {
        // The first host may not know yet that the second host has opened the shards that were
        // handed off.
        let admin = Admin::new(&shop.nodes[0], &shop.nodes[0].address()).unwrap();
        let known = async { while admin.location("cart", key).await.unwrap().is_none() {} };
        crate::common::within("the entity's location", known).await;
        let location = run_ok(&["-n", &addresses[0], "where", "cart", "--", key]).await;
        counts[addresses.iter().position(|node| location == format!("{node}\n")).unwrap()] += 1;
        let entity = format!("--entity={key}");
        for (via, sum) in addresses.iter().zip([3, 6]) {
            let ask = ["-n", via, "ask", "/entity/cart", "operate.v1.AddItem", TEA, &entity];
            let reply: Value = serde_json::from_str(&run_ok(&ask).await).unwrap();
            assert_eq!(reply, json!({ "lines": sum }), "{key}");
        }
    }
    for (node, host) in hosts.iter().enumerate() {
        let count = counts[node];
        assert!(count > 0 && host.local_count() == count, "{counts:?}");
        let output = run_ok(&["-n", &addresses[0], "entities", &addresses[node], "--json"]).await;
        let expected = json!([{
            "kind": "cart", "here": count, "shards": 8, "all_shards": 16, "moving": 0, "waiting": 0
        }]);
        assert_eq!(serde_json::from_str::<Value>(&output).unwrap(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn entities_command_shows_every_host() {
    let (shop, _hosts) = start().await;
    let [idle, busy] = [shop.address(0), shop.address(1)];
    let key = key_on(&shop.nodes[0], &shop.nodes[1]).await;
    let tea = AddItem { sku: "tea".to_owned(), count: 1 };
    shop.nodes[0].entity("cart", &key).ask::<_, Added>(&tea, LONG).await.unwrap();

    let table = run_ok(&["-n", &idle, "entities"]).await;
    let output = run_ok(&["-n", &idle, "entities", "--json"]).await;
    let kinds: Value = serde_json::from_str(&output).unwrap();
    for (node, count) in [(&idle, 0), (&busy, 1)] {
        let row = table.lines().find(|row| row.ends_with(node.as_str())).unwrap();
        assert_eq!(row.split_whitespace().nth(1), Some(&*count.to_string()), "{table}");
        let hosts = kinds[0]["hosts"].as_array().unwrap();
        assert_eq!(hosts.iter().find(|host| host["node"] == **node).unwrap()["here"], count);
    }
    // Scripts rely on a single object per kind, with the numbers of the connected node.
    assert_eq!(kinds.as_array().unwrap().len(), 1);
    assert_eq!((&kinds[0]["node"], &kinds[0]["here"]), (&json!(idle), &json!(0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn misdirected_entity_request_is_redirected_or_explained() {
    let shop = Shop::start(2, |_, builder| builder).await;
    shop.when_up(2).await;
    let first = host(&shop.nodes[0], 16);
    until("all shards", || first.shards().len() == 16).await;
    let [owner, other] = [shop.address(0), shop.address(1)];
    // The second node soon learns the entity's location, although its program never uses the kind.
    let admin = Admin::new(&shop.nodes[1], &shop.nodes[1].address()).unwrap();
    let located = async { while admin.location("cart", "ada").await != Ok(Some(owner.clone())) {} };
    within("the entity's location", located).await;
    assert_eq!(run_ok(&["-n", &other, "entities"]).await.lines().count(), 2);

    let ask = ["ask", "/entity/cart", "operate.v1.AddItem", TEA];
    // The second node returns the entity's location, and the command sends the ask to the owner.
    let through_other = [&["-n", &*other], &ask[..], &["--entity=ada"]].concat();
    assert!(run_ok(&through_other).await.contains("\"lines\": 3"));
    for (node, args, code, expected) in [
        (&owner, &ask[..], 4, "--entity KEY"),
        (&owner, &[&ask[..], &["--entity="]].concat(), 2, "1 to 512"),
        (&owner, &["where", "cart", ""], 4, "1 to 512"),
        (&owner, &["where", "a\nb", "ada"], 4, "no node is known to host entities of kind `a\\nb`"),
    ] {
        let (exit_code, stderr) = run_err(&[&["-n", node], args].concat()).await;
        assert!(exit_code == code && stderr.contains(expected), "{args:?}: {exit_code}: {stderr}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn moving_shards_and_buffered_tells_are_counted() {
    let (shop, mut hosts) = start().await;
    let [old, new] = [&shop.nodes[0], &shop.nodes[1]];
    let is_on_old = |key: &String| old.entity("cart", key).location() == Some(old.address());
    let key = (0..).map(|key| key.to_string()).find(is_on_old).unwrap();
    let entity = new.entity("cart", &key);
    entity.tell(&AddItem { sku: "slow".to_owned(), count: 1 }).unwrap();
    until("the entity to start", || hosts[0].local_count() == 1).await;

    let leaving = tokio::spawn(hosts.remove(0).stop(LONG));
    let moving = async { while carts(old).await.moving != 1 {} };
    within("the other shards to move", moving).await;
    let has_metric = async |line: &str| {
        let metrics = get(new.page_address().unwrap(), "/metrics", "x").await;
        metrics.lines().any(|found| found == line)
    };
    let arrived = async { while !has_metric("tellwire_entity_shards{kind=\"cart\"} 15").await {} };
    within("the other shards to arrive", arrived).await;
    assert!(has_metric("tellwire_all_entity_shards{kind=\"cart\"} 16").await);
    GATE.add_permits(1);
    within("the last shard to move", leaving).await.unwrap();
    until("the entity to reach the new host", || entity.location() == Some(new.address())).await;

    // Senders buffer their tells while the last host works through its queues.
    entity.tell(&AddItem { sku: "slow".to_owned(), count: 1 }).unwrap();
    let other = (0..).map(|key| key.to_string()).find(|other| *other != key).unwrap();
    let tea = AddItem { sku: "tea".to_owned(), count: 1 };
    // This reply shows that the slow tell has arrived.
    new.entity("cart", &other).ask::<_, Added>(&tea, LONG).await.unwrap();
    let leaving = tokio::spawn(hosts.remove(0).stop(LONG));
    until("the shards to close", || entity.location().is_none()).await;
    entity.tell(&tea).unwrap();
    assert_eq!(carts(new).await.waiting, 1);
    assert!(has_metric("tellwire_waiting_entity_tells{kind=\"cart\"} 1").await);
    GATE.add_permits(1);
    within("the last host to stop", leaving).await.unwrap();
    let _next = host(old, 16);
    within("the buffered tell to be sent", async { while carts(new).await.waiting != 0 {} }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn host_with_different_shard_count_is_reported() {
    let shop = Shop::start(2, |_, builder| builder).await;
    shop.when_up(2).await;
    let first = host(&shop.nodes[0], 16);
    until("all shards", || first.shards().len() == 16).await;
    let second = host(&shop.nodes[1], 32);
    let mismatch = problem(Code::EntityHostMismatch).about("cart").mentioning(shop.address(1));
    let mismatch = mismatch.mentioning("shards(32)").mentioning("shards(16)");
    mismatch.wait_only(["-n", &shop.address(0), "explain"]).await;
    assert!(second.shards().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn entity_kinds_with_one_cause_share_a_line() {
    let undecided = |_, builder: tellwire::node::NodeBuilder| {
        builder.cluster_settings(crate::root_causes::manual_downing())
    };
    let shop = Shop::start(2, undecided).await;
    shop.when_up(2).await;
    let mut hosts = Vec::new();
    for (node, kind) in shop.nodes.iter().flat_map(|node| ('a'..='l').map(move |kind| (node, kind)))
    {
        let idle = async |_: &mut u32, _: AddItem, _: &mut Context| {};
        hosts.push(
            node.entities_with(&kind.to_string(), 0, idle).in_memory().shards(16).start().unwrap(),
        );
    }
    until("the shards to be balanced", || hosts.iter().all(|host| host.shards().len() == 8)).await;
    shop.mesh.deafen(0, 1);
    shop.mesh.deafen(1, 0);
    let admin = Admin::new(&shop.nodes[0], &shop.nodes[0].address()).unwrap();
    // The kinds notice the partition one after the other.
    wait_for(&admin, |all| {
        let is_named = |kind: char| {
            all.iter().any(|next| next.subject == Subject::entities(&kind.to_string()))
        };
        ('a'..='l').all(is_named) && tellwire::diagnostic::group(all).len() <= 3
    })
    .await;
}
