//! Tests of the dashboard in a real browser, and of the liveness and readiness endpoints.

use std::net::SocketAddr;

use tellwire::Node;
use tellwire::node::{Context, Peers};
use tellwire::settings::Preset;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::Shop;
use crate::browser::{self, Browser};
use crate::common::{LONG, within};
use crate::root_causes::{Log, manual_downing};

/// Sends a plain HTTP `GET` request, and returns the whole response, including the headers.
pub(crate) async fn get(page: SocketAddr, path: &str, host: &str) -> String {
    let mut stream = TcpStream::connect(page).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

/// Returns the path of a page of a node's dashboard, which starts with the token.
pub(crate) fn with_token(node: &Node, page: &str) -> String {
    let origin = format!("http://{}", node.page_address().unwrap());
    node.dashboard_url().unwrap().strip_prefix(&origin).unwrap().to_owned() + page
}

fn live_request(node: &Node) -> String {
    format!("GET {} HTTP/1.1\r\nHost: localhost\r\n\r\n", with_token(node, "live"))
}

#[tokio::test]
async fn only_probes_and_metrics_are_served_without_the_token() {
    let start = || {
        let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").dashboard("127.0.0.1:0");
        node.dashboard_states().start()
    };
    let node = start().await.unwrap();
    let page = node.page_address().unwrap();
    let own = with_token(&node, "");
    let other = with_token(&start().await.unwrap(), "");
    let truncated = format!("{}/", &own[..own.len() - 2]);
    for prefix in ["/", "//", "/healthz/", "/{token}/", &other, &truncated] {
        for name in ["", "page.js", "states", "states.js", "states/read", "live"] {
            let path = format!("{prefix}{name}");
            let response = within("a refusal", get(page, &path, "localhost")).await;
            assert!(response.starts_with("HTTP/1.1 403"), "{path}: {response}");
            assert!(!response.contains(own.trim_matches('/')), "{response}");
        }
    }
    for path in ["/healthz", "/readyz", "/metrics", &own, &with_token(&node, "states")] {
        let response = get(page, path, "localhost").await;
        assert!(response.starts_with("HTTP/1.1 200"), "{path}: {response}");
        assert!(!response.contains(own.trim_matches('/')), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn command_prints_the_link_of_any_member() {
    let shop = Shop::start(2, |_, builder| builder).await;
    shop.when_up(2).await;
    let printed = async |arguments: &[&str]| {
        crate::tellwire(&[&["-n", &shop.address(0), "dashboard"], arguments].concat()).await.stdout
    };
    let url = |number: usize| shop.nodes[number].dashboard_url().unwrap();
    assert_eq!(crate::text(&printed(&[]).await), url(0) + "\n");
    let json = printed(&[&shop.address(1), "--json"]).await;
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&json).unwrap()["url"], url(1));

    let without = Node::builder("Shop").listen("tcp://127.0.0.1:0").admin(Peers::Trusted);
    let without = without.start().await.unwrap();
    assert_eq!(without.dashboard_url(), None);
    let output = crate::tellwire(&["-n", &without.address().to_string(), "dashboard"]).await;
    assert_eq!((output.status.code(), output.stdout.len()), (Some(4), 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn browser_needs_the_current_link() {
    use tellwire::testkit::proxy::FaultProxy;
    if !browser::is_installed() {
        return;
    }
    let start =
        || Node::builder("Shop").listen("tcp://127.0.0.1:0").dashboard("127.0.0.1:0").start();
    let node = start().await.unwrap();
    let tunnel = FaultProxy::to(node.page_address().unwrap()).await.unwrap();
    let browser = Browser::start(&format!("http://{}/", tunnel.address())).await;
    browser.wait_for_text(&["tellwire dashboard"]).await;
    browser.navigate(&format!("http://{}{}", tunnel.address(), with_token(&node, ""))).await;
    browser.wait_for_text(&["Healthy"]).await;
    assert_eq!(browser.evaluate("document.cookie").await, "");

    let restarted = start().await.unwrap();
    tunnel.handle().set_target(restarted.page_address().unwrap());
    node.shutdown(LONG).await;
    browser.wait_for_text(&["This link has expired"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dashboard_follows_membership_changes() {
    if !browser::is_installed() {
        return;
    }
    let mut shop = Shop::start(3, |_, builder| builder).await;
    let browser = Browser::open(&shop.nodes[0]).await;
    browser.wait_for_text(&["Healthy: 3 of 3 members are up", "till-2"]).await;
    let drawn = browser.evaluate("document.querySelectorAll('#map g.on').length").await;
    assert_eq!(drawn, 3);

    // Simulate a crash: the member becomes unreachable, and is then removed.
    let crashed = shop.address(2);
    shop.mesh.split(&[2], tellwire::testkit::proxy::Cut::Silent);
    browser.wait_for_text(&["Degraded", "member.unreachable", &crashed]).await;
    drop(shop.nodes.pop());
    browser.wait_for_text(&["Degraded: 1 problem", "member.downed", &crashed, "till-2"]).await;
    assert_eq!(browser.rows("members").await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn dashboard_is_neutral_while_loading() {
    if !browser::is_installed() {
        return;
    }
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").dashboard("127.0.0.1:0");
    let node = node.start().await.unwrap();
    let browser = Browser::open_paused(&node, "*/live").await;
    browser.wait_for_text(&["Loading…"]).await;
    let is_loaded = async || browser.evaluate("document.readyState").await == "complete";
    within("the script", async { while !is_loaded().await {} }).await;
    assert_eq!(browser.evaluate("document.body.innerText.trim()").await, "Loading…");
    assert_eq!(browser.evaluate(HEALTH).await, "");
    browser.resume().await;
    browser.wait_for_text(&["Healthy"]).await;
    assert_eq!(browser.evaluate(HEALTH).await, "good");
}

#[tokio::test(flavor = "multi_thread")]
async fn dashboard_shows_unreachable_member_with_downing_countdown() {
    if !browser::is_installed() {
        return;
    }
    let shop = Shop::start(3, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(3).await;
    let browser = Browser::open(&shop.nodes[0]).await;
    shop.mesh.split(&[2], tellwire::testkit::proxy::Cut::Silent);
    let victim = format!("would down {}.", host_and_port(&shop.nodes[2]));
    browser
        .wait_for_text(&["Degraded: 1 of 3 members is unreachable", "Downing decides in", &victim])
        .await;
    assert_eq!(browser.evaluate(HEALTH).await, "bad");
    let seconds = async || {
        let seconds = r"Number(document.getElementById('downing').innerText.match(/\d+/)[0])";
        browser.evaluate(seconds).await.as_u64().unwrap()
    };
    let first = seconds().await;
    assert!((500..=600).contains(&first), "{first}");
    within("the countdown", async { while seconds().await >= first {} }).await;
    shop.mesh.heal();
    browser.wait_for_text(&["Healthy: 3 of 3 members are up"]).await;
    assert_eq!(browser.evaluate("document.getElementById('downing').innerText").await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn dashboard_shows_shards_per_node() {
    if !browser::is_installed() {
        return;
    }
    let shop = Shop::start(2, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(2).await;
    let idle = async |_: &mut u32, _: u32, _: &mut Context| {};
    let host =
        |node: &Node| node.entities_with("cart", 0, idle).in_memory().shards(16).start().unwrap();
    let _hosts = Vec::from_iter(shop.nodes.iter().map(host));
    let browser = Browser::open(&shop.nodes[0]).await;
    for node in &shop.nodes {
        browser.wait_for_text(&[&format!("cart\t{}\t8 of 16", host_and_port(node))]).await;
    }
    shop.mesh.split(&[1], tellwire::testkit::proxy::Cut::Silent);
    browser.wait_for_text(&["cart\tunavailable\t8 of 16"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dashboard_shows_journal_lag_and_store_status() {
    if !browser::is_installed() {
        return;
    }
    let shop = Shop::start(2, |_, builder| builder.cluster_settings(manual_downing())).await;
    shop.when_up(2).await;
    // The store and the dashboard are on different members.
    let node = &shop.nodes[1];
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    let store = tellwire::journal::Store::open(&path).unwrap();
    let orders = node.journal::<u64>("orders", &store).unwrap();
    orders.append_all(&[1, 2, 3]).await.unwrap();
    let _follower = orders.follow(&node.resolve("/user/till").unwrap()).start().unwrap();
    let browser = Browser::open(&shop.nodes[0]).await;
    let row = |lag: u64| format!("orders\t{}\t3\t{lag}\t", host_and_port(node));
    browser.wait_for_text(&[&row(3), "/user/till (stalled)", "✓ writable"]).await;
    node.spawn("/user/till", async |_: u64, _: &mut Context| {}).unwrap();
    browser.wait_for_text(&[&row(0), "Healthy"]).await;

    let moved = folder.path().join("moved");
    std::fs::rename(&path, &moved).unwrap();
    within("a failed write", async { while orders.append(&1).await.is_ok() {} }).await;
    browser.wait_for_text(&["store.write_failed", &format!("✕ {}", path.display())]).await;
    std::fs::rename(&moved, &path).unwrap();
    browser.wait_for_text(&["✓ writable", "Healthy"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dashboard_groups_equal_dead_letters() {
    if !browser::is_installed() {
        return;
    }
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").dashboard("127.0.0.1:0");
    let node = node.start().await.unwrap();
    for path in ["/user/till", "/user/post", "/user/till", "/user/till"] {
        node.resolve(path).unwrap().tell(&1_u32).unwrap();
    }
    let browser = Browser::open(&node).await;
    browser.wait_for_text(&["4 unknown path", "3\tunknown path", "1\tunknown path"]).await;
    let rows = browser.rows("letters").await;
    let [till, post] = &rows[..] else { panic!("{rows:#?}") };
    assert!(till.starts_with("3\t") && till.contains("/user/till"), "{till}");
    assert!(post.starts_with("1\t") && post.contains("/user/post"), "{post}");
}

/// Returns a node's host and port, as the dashboard's tables show them.
fn host_and_port(node: &Node) -> String {
    format!("{}:{}", node.address().host(), node.address().port())
}

/// The JavaScript expression for the health class, which determines the colour of the headline.
const HEALTH: &str = "document.getElementById('health').className";

#[tokio::test(flavor = "multi_thread")]
async fn dashboard_escapes_user_supplied_names() {
    if !browser::is_installed() {
        return;
    }
    let node = Node::builder("Shop")
        .listen("tcp://127.0.0.1:0")
        .dashboard("127.0.0.1:0")
        .start()
        .await
        .unwrap();
    let name = "<img src=x onerror=\"document.title='owned'\">";
    let actor = node.spawn("/user/a", async |_: u32, _: &mut Context| {}).unwrap();
    node.group(name).join(actor.path()).unwrap();
    let kind = format!("{name} of entities");
    node.entity(&kind, "ada").tell(&1_u32).unwrap_err();
    let browser = Browser::open(&node).await;
    browser.wait_for_text(&[name, &kind]).await;
    assert_eq!(browser.evaluate("document.querySelectorAll('img').length").await, 0);
    assert_ne!(browser.evaluate("document.title").await, "owned");
    // On a phone-sized screen, only tables may be wider than the viewport.
    let fits = "document.documentElement.scrollWidth <= window.innerWidth";
    assert_eq!(browser.evaluate(fits).await, true);
}

#[tokio::test(flavor = "multi_thread")]
async fn readiness_probe_fails_while_joining_or_shutting_down() {
    let builder = |port| {
        Node::builder("Shop")
            .listen(format!("tcp://127.0.0.1:{port}"))
            .preset(Preset::Local)
            .dashboard(" http://127.0.0.1:0/ ")
    };
    let alone = builder(0).start().await.unwrap();
    let page = alone.page_address().unwrap();
    assert!(get(page, "/healthz", "x").await.contains("200 OK"));
    assert!(
        get(page, "/readyz", "10.0.0.1").await.contains("200 OK"),
        "a node without seeds is ready"
    );

    let unused = crate::common::Net::Tcp.unused_address();
    let joining = builder(0).seeds([unused.address.endpoint()]).start().await.unwrap();
    let response = get(joining.page_address().unwrap(), "/readyz", "x").await;
    assert!(response.contains("503") && response.contains("joining"), "{response}");

    // The node is not ready from the start of the shutdown, while an actor is still working.
    let actor = async |_: u32, _: &mut Context| std::future::pending::<()>().await;
    alone.spawn("/user/slow", actor).unwrap();
    alone.resolve("/user/slow").unwrap().tell(&1_u32).unwrap();
    let shutdown = tokio::spawn({
        let node = alone.clone();
        async move { node.shutdown(LONG).await }
    });
    let unready = async { while !get(page, "/readyz", "x").await.contains("503") {} };
    within("the node to be unready", unready).await;
    assert!(!shutdown.is_finished(), "the actor should still be working");
    assert!(get(page, "/healthz", "x").await.contains("200 OK"));
    shutdown.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn ready_node_has_received_shared_state() {
    // With the `Local` preset, a busy machine makes the nodes suspect each other during the
    // transfer, and a node without a reachable member has nothing to wait for.
    let builder = || Node::builder("Shop").listen("tcp://127.0.0.1:0");
    let first = builder().start().await.unwrap();
    first.cluster().join([first.address()]).await.unwrap();
    let stock = first.state::<u64>("stock");
    for number in 0..50_000 {
        stock.set(&format!("item {number}"), &number).unwrap();
    }
    let late = builder().seeds([first.address()]).dashboard("127.0.0.1:0").start().await.unwrap();
    let page = late.page_address().unwrap();
    let ready = async { while !get(page, "/readyz", "x").await.contains("200 OK") {} };
    within("the node to be ready", ready).await;
    assert_eq!(late.state::<u64>("stock").entries().count(), 50_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_connections_do_not_block_probes_or_open_dashboard() {
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").dashboard("127.0.0.1:0");
    let node = node.start().await.unwrap();
    let page = node.page_address().unwrap();
    let mut open = TcpStream::connect(page).await.unwrap();
    open.write_all(live_request(&node).as_bytes()).await.unwrap();
    let mut first_byte = [0; 1];
    open.read_exact(&mut first_byte).await.unwrap();
    let mut idle = Vec::new();
    for number in 0..600 {
        let mut stream = TcpStream::connect(page).await.unwrap();
        if number % 2 == 0 {
            // A connection can also go idle after a first request.
            stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        }
        idle.push(stream);
    }
    assert!(get(page, "/healthz", "x").await.contains("200 OK"));
    let updates = async {
        let mut bytes = vec![0; 1 << 16];
        // Read several times, because data sent before a close could still be buffered.
        for _ in 0..3 {
            assert_ne!(
                open.read(&mut bytes).await.unwrap(),
                0,
                "the dashboard connection was closed"
            );
        }
    };
    within("dashboard updates", updates).await;
}

#[tokio::test]
async fn oldest_dashboard_connection_is_evicted_to_admit_probes() {
    let (log, _guard) = Log::start();
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").dashboard("127.0.0.1:0");
    let node = node.start().await.unwrap();
    let page = node.page_address().unwrap();
    let mut open = Vec::new();
    for _ in 0..300 {
        let mut stream = TcpStream::connect(page).await.unwrap();
        stream.write_all(live_request(&node).as_bytes()).await.unwrap();
        // A refused connection receives no data, so ignore the result.
        drop(stream.read(&mut [0; 1]).await);
        open.push(stream);
    }
    assert!(get(page, "/healthz", "x").await.contains("200 OK"));

    let mut bytes = vec![0; 1 << 16];
    let closed = async { while open[0].read(&mut bytes).await.is_ok_and(|read| read > 0) {} };
    within("the oldest connection to close", closed).await;
    let newest = open.last_mut().unwrap();
    for _ in 0..3 {
        let read = within("dashboard updates", newest.read(&mut bytes)).await.unwrap();
        assert_ne!(read, 0, "the newest connection was closed");
    }
    let lines = log.lines();
    let lines = lines.iter().filter(|line| line.contains("connection limit reached"));
    assert_eq!(lines.count(), 1, "the message is throttled to once a minute");
}

#[tokio::test(flavor = "multi_thread")]
async fn dashboard_rejects_cross_site_requests() {
    let node = Node::builder("Shop")
        .listen("tcp://127.0.0.1:0")
        .admin(Peers::Trusted)
        .dashboard("127.0.0.1:0")
        .start()
        .await
        .unwrap();
    let page = node.page_address().unwrap();
    for name in ["", "live", "page.js"] {
        assert!(
            get(page, &with_token(&node, name), "evil.example").await.contains("403"),
            "{name}"
        );
    }
    let cross_site = "localhost\r\nSec-Fetch-Site: cross-site";
    assert!(get(page, &with_token(&node, "page.js"), cross_site).await.contains(" 403 "));
    let index = get(page, &with_token(&node, ""), cross_site).await;
    assert!(index.contains("200 OK") && index.contains("default-src 'self'"), "{index}");
}

#[tokio::test(flavor = "multi_thread")]
async fn dashboard_names_members_that_refuse_queries() {
    if !browser::is_installed() {
        return;
    }
    let shop = Shop::start_with_admin_peers(|_| Peers::Nobody, 3, |_, builder| builder).await;
    let browser = Browser::open(&shop.nodes[0]).await;
    browser.wait_for_text(&["Healthy", "accept no queries", &host_and_port(&shop.nodes[1])]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dashboard_reports_silent_node() {
    use tellwire::testkit::proxy::{Direction, FaultProxy};
    if !browser::is_installed() {
        return;
    }
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").dashboard("127.0.0.1:0");
    let node = node.start().await.unwrap();
    let tunnel = FaultProxy::to(node.page_address().unwrap()).await.unwrap();
    let browser =
        Browser::start(&format!("http://{}{}", tunnel.address(), with_token(&node, ""))).await;
    browser.wait_for_text(&["Healthy"]).await;
    let watch = "new MutationObserver(() => window.sawOutage ||= document.title === 'no answer')\
        .observe(document.head, { childList: true, subtree: true }); \
        live.onopen = () => document.body.append('reconnected'); 0";
    browser.evaluate(watch).await;
    tunnel.handle().reset();
    browser.wait_for_text(&["reconnected"]).await;
    assert_ne!(
        browser.evaluate("window.sawOutage").await,
        true,
        "a brief reconnect must not be shown as an outage"
    );
    tunnel.handle().stall(Direction::FromTarget);
    browser.wait_for_text(&["The node does not answer"]).await;
    tunnel.handle().pass();
    browser.wait_for_text(&["Healthy"]).await;
}

#[tokio::test]
async fn server_yields_between_pipelined_requests() {
    let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").dashboard("127.0.0.1:0");
    let node = node.start().await.unwrap();
    let mut stream = TcpStream::connect(node.page_address().unwrap()).await.unwrap();
    let requests = "GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n".repeat(100);
    stream.write_all(requests.as_bytes()).await.unwrap();
    let mut responses = Vec::with_capacity(1 << 16);
    let mut reads = 0;
    while crate::text(&responses).matches("200 OK").count() < 100 {
        tokio::task::yield_now().await;
        reads += usize::from(stream.try_read_buf(&mut responses).is_ok());
    }
    assert!(reads >= 50, "{reads}");
}
