//! End-to-end test of the program in `docs/tutorial.md`. As in the tutorial, three processes are
//! driven over HTTP, and a process is killed.

#[path = "tutorial/client.rs"]
mod client;
#[path = "tutorial/crashes.rs"]
mod crashes;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use serde_json::{Value, json};
use tellwire::testkit::{Postgres, reserve_port};
use tempfile::{NamedTempFile, TempDir};

use self::client::{EventStream, Response, exchange, request};
use crate::{TIMEOUT, kill, program};

#[test]
fn file_backed_auctions_survive_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    let url = file_url(&directory);
    let mut cluster = Cluster::new();
    cluster.start(0, &url);
    cluster.open(0, "lamp", 3_600);
    assert_eq!(best_bid(&cluster.bid_until_answered(0, "lamp", "ada", 100)), ("ada", 100));
    assert_eq!(cluster.bid(0, "lamp", "bob", 90).unwrap().status, 409);

    let mut live = cluster.stream(0, "/auctions/lamp/live");
    live.until(|lot| lot["best"]["amount"] == 100);
    cluster.bid_until_answered(0, "lamp", "bob", 120);
    live.until(|lot| lot["best"]["amount"] == 120);
    assert!(cluster.page(0, "/auctions").contains("<p>lamp: 120\n"));

    cluster.kill(0);
    cluster.start(0, &url);
    assert_eq!(best_bid(&cluster.bid_until_answered(0, "lamp", "ada", 100)), ("bob", 120));
    let bid = |bidder, amount| json!({ "bidder": bidder, "amount": amount });
    assert_eq!(cluster.bids(0, "lamp"), [bid("ada", 100), bid("bob", 120)]);
}

#[test]
fn late_bid_extends_auction_which_closes_after_restart() {
    let directory = tempfile::tempdir().unwrap();
    let url = file_url(&directory);
    let mut cluster = Cluster::new();
    cluster.start(0, &url);
    cluster.open(0, "other", 3_600);
    // On a slow machine, an auction can end before the bid arrives.
    let mut items = (0..).map(|number| format!("vase-{number}"));
    let (item, auction) = wait_for("an accepted bid", || {
        let item = items.next()?;
        cluster.open(0, &item, 3);
        let auction = cluster.bid(0, &item, "ada", 100).ok()?.auction()?;
        Some((item, auction))
    });
    let deadline = auction["lot"]["deadline"].as_u64().unwrap();

    cluster.kill(0);
    wait_for("the deadline", || (now() >= deadline).then_some(()));
    cluster.start(0, &url);
    cluster.wait_for_members(0, 1);

    cluster.stream(0, &format!("/auctions/{item}/live")).until(|lot| lot["closed"] == true);
    assert!(!cluster.page(0, "/auctions").contains(&item));

    let watch = |last: &str| EventStream::open(cluster.http_address(0), "/events", last).unwrap();
    let mut stream = watch("0");
    let next = |stream: &mut EventStream| {
        wait_for("an event", || stream.poll().unwrap().filter(|event| event.data["item"] == item))
    };
    let events = [(); 5].map(|()| next(&mut stream));
    let [opened, bid, extended, closed, invoiced] =
        events.each_ref().map(|event| &event.data["change"]);
    assert!(opened["deadline"].as_u64().unwrap() < deadline);
    assert_eq!(bid["bid"]["amount"], 100);
    assert_eq!(extended["deadline"], deadline);
    assert!(closed["closed"].as_u64().unwrap() >= deadline);
    assert!(invoiced["invoiced"].is_string());

    let mut resumed = watch(&events[2].id.to_string());
    assert_eq!(next(&mut resumed).id, events[3].id);
    assert_eq!(cluster.bid(0, &item, "bob", 200).unwrap().status, 409);
    let retried = cluster.bid_until_answered(0, &item, "ada", 100);
    assert_eq!(retried["lot"]["best"], auction["lot"]["best"]);
}

#[test]
fn bid_with_repeated_idempotency_key_gets_first_reply() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new();
    cluster.start(0, &file_url(&directory));
    cluster.open(0, "lamp", 3_600);
    let bid = |key, form| cluster.post_with_key("/auctions/lamp", key, form);
    assert_eq!(best_bid(&bid("a", "bidder=ada&amount=100").1), ("ada", 100));
    assert_eq!(best_bid(&bid("b", "bidder=bob&amount=120").1), ("bob", 120));
    assert_eq!(best_bid(&bid("a", "bidder=ada&amount=100").1), ("ada", 100));
    assert_eq!(bid("", "bidder=eve&amount=200").0, 400);
    assert_eq!(best_bid(&cluster.get(0, "lamp")), ("bob", 120));
}

#[test]
fn list_pages_through_auctions_by_deadline_and_escapes_items() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new();
    cluster.start(0, &file_url(&directory));
    cluster.open(0, "%3Cb%3E%26", u32::MAX);
    for hours in 1..=20 {
        cluster.open(0, &hours.to_string(), hours * 3_600);
    }
    let first = cluster.page(0, "/auctions");
    let rows = Vec::from_iter((1..=20).map(|hours| format!("<p>{hours}: 0\n")));
    assert!(first.contains(&rows.concat()), "{first}");
    let second = cluster.page(0, &format!("/auctions{}", attributes(&first, "href")[0]));
    assert!(second.ends_with("</h1>\n<p>&lt;b>&amp;: 0\n"), "{second}");
    assert_eq!(cluster.request(0, "GET", "/auctions?after=x", "").unwrap().status, 400);
}

#[test]
fn invalid_requests_are_client_errors() {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new();
    cluster.start(0, &file_url(&directory));
    cluster.open(0, "lamp", u32::MAX);
    let long_item = "x".repeat(513);
    let long_bidder = format!("bidder={}&amount=1", "x".repeat(65));
    for (method, item, form, status) in [
        ("GET", "vase", "", 404),
        ("POST", "vase", "bidder=ada&amount=1", 404),
        ("GET", long_item.as_str(), "", 400),
        ("GET", format!("{long_item}/live").as_str(), "", 400),
        ("PUT", "lamp", "seconds=1", 409),
        ("PUT", "vase", "", 422),
        ("PUT", "vase", "seconds=0", 422),
        ("PUT", "vase", "seconds=18446744073709551615", 422),
        ("POST", "lamp", "bidder=ada", 422),
        ("POST", "lamp", "bidder=ada&amount=-1", 422),
        ("POST", "lamp", "bidder=ada&amount=0", 409),
        ("POST", "lamp", "bidder=+&amount=1", 422),
        ("POST", "lamp", long_bidder.as_str(), 422),
    ] {
        let response = cluster.request(0, method, &format!("/auctions/{item}"), form).unwrap();
        assert_eq!(response.status, status, "{method} {item} {form}: {response:?}");
    }
    for last in ["lamp", "-1", "18446744073709551615"] {
        let head = format!("GET /events HTTP/1.0\r\nLast-Event-ID: {last}\r\n\r\n");
        assert_eq!(
            exchange(cluster.http_address(0), &head, TIMEOUT).unwrap().status,
            400,
            "{last}"
        );
    }
    assert_eq!(cluster.bids(0, "lamp").len(), 0);
}

#[test]
fn postgres_backed_auctions_fail_over_when_node_is_killed() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let mut cluster = Cluster::new();
    for node in 0..NODES {
        cluster.start(node, &url);
    }
    cluster.wait_for_members(0, NODES);
    let items: Vec<_> = (0..30).map(|number| format!("item-{number}")).collect();
    for item in &items {
        cluster.open(0, item, 3_600);
        cluster.bid_until_answered(0, item, "ada", 100);
    }
    wait_for("auctions on every node", || {
        let hosts: BTreeSet<_> = items.iter().filter_map(|item| cluster.host(item)).collect();
        (hosts.len() == NODES).then_some(())
    });

    // The host is paused, so the next bid cannot be processed before the kill.
    let item = &items[0];
    let host = wait_for("the host", || cluster.host(item));
    let survivor = (host + 1) % NODES;
    cluster.wait_for_members(survivor, NODES);
    cluster.pause(host);
    let (interrupted, killed_at) = thread::scope(|scope| {
        let bid = scope.spawn(|| cluster.bid(survivor, item, "bob", 200).unwrap());
        thread::sleep(Duration::from_secs(1));
        let killed_at = Instant::now();
        cluster.kill(host);
        (bid.join().unwrap(), killed_at)
    });

    // On a slow machine, the bid can wait at the sender and reach the next host instead.
    assert!([200, 503, 504].contains(&interrupted.status), "{interrupted:?}");
    let auction = cluster.get(survivor, item);
    eprintln!("the auction was unavailable for {:.2?} after the kill", killed_at.elapsed());
    assert_eq!(best_bid(&auction).1, if interrupted.status == 200 { 200 } else { 100 });
    assert_ne!(auction["host"], cluster.address(host));
    for item in &items[1..] {
        assert_eq!(best_bid(&cluster.get(survivor, item)), ("ada", 100), "{item}");
    }
    assert_eq!(best_bid(&cluster.bid_until_answered(survivor, item, "bob", 200)), ("bob", 200));

    cluster.wait_for_members(survivor, NODES - 1);
    cluster.start(host, &url);
    cluster.wait_for_members(survivor, NODES);
    assert_eq!(best_bid(&cluster.get(host, item)), ("bob", 200));
}

pub(crate) fn file_url(directory: &TempDir) -> String {
    format!("file:{}", directory.path().join("store.db").display())
}

/// Returns the bidder and the amount of the highest bid.
fn best_bid(auction: &Value) -> (&str, u64) {
    let bid = &auction["lot"]["best"];
    (bid["bidder"].as_str().unwrap(), bid["amount"].as_u64().unwrap())
}

/// The three nodes of an example. Running processes are killed on drop.
pub(crate) struct Cluster {
    example: &'static str,
    nodes: [Node; NODES],
    /// Additional environment variables of the nodes.
    settings: &'static [(&'static str, &'static str)],
    /// The output of all nodes, which is printed if the test fails.
    log: NamedTempFile,
}

struct Node {
    cluster_address: SocketAddr,
    http_address: SocketAddr,
    process: Option<Process>,
}

struct Process(Child);

impl Cluster {
    fn new() -> Self {
        Self::of("auction")
    }

    pub(crate) fn of(example: &'static str) -> Self {
        let reserve = || SocketAddr::from(([127, 0, 0, 1], reserve_port()));
        let node = |_| Node { cluster_address: reserve(), http_address: reserve(), process: None };
        Self {
            example,
            nodes: std::array::from_fn(node),
            settings: &[],
            log: NamedTempFile::new().unwrap(),
        }
    }

    pub(crate) fn start(&mut self, node: usize, url: &str) {
        let node = &mut self.nodes[node];
        let prefix = self.example.to_uppercase();
        let child = Command::new(program(self.example))
            .arg(node.http_address.to_string())
            .arg(url)
            // A known port lets the test tell which process hosts an entity.
            .env(format!("{prefix}_LISTEN"), node.cluster_address.to_string())
            .env(format!("{prefix}_PRESET"), "local")
            .envs(self.settings.iter().copied())
            .stdout(File::options().append(true).open(&self.log).unwrap())
            .spawn();
        node.process = Some(Process(child.expect("run `cargo build --examples` first")));
    }

    fn signal(&self, node: usize, signal: &str) {
        let status = Command::new("kill").args([signal, &self.process_id(node)]).status();
        assert!(status.unwrap().success());
    }

    /// Pauses a node's process, which keeps running until one of its threads handles the signal.
    fn pause(&self, node: usize) {
        self.signal(node, "-STOP");
        let arguments = ["-L", "-o", "stat=", "-p", &self.process_id(node)];
        wait_for("all threads to stop", || {
            let states = Command::new("ps").args(arguments).output().unwrap().stdout;
            let states = String::from_utf8(states).unwrap();
            states.lines().all(|state| state.starts_with('T')).then_some(())
        });
    }

    pub(crate) fn kill(&self, node: usize) {
        kill(&self.process_id(node));
        // The ports are free for a restart once the process has exited.
        let address = self.http_address(node);
        wait_for("the process to exit", || TcpStream::connect(address).err());
    }

    /// Shuts a node down gracefully, and returns whether it has left no work unfinished.
    pub(crate) fn terminate(&mut self, node: usize) -> bool {
        self.signal(node, "-TERM");
        let mut process = self.nodes[node].process.take().unwrap();
        wait_for("the process to exit", || process.0.try_wait().unwrap()).success()
    }

    pub(crate) fn stream(&self, node: usize, path: &str) -> EventStream {
        EventStream::open(self.http_address(node), path, "0").unwrap()
    }

    /// Returns the body of the first successful response.
    pub(crate) fn page(&self, node: usize, path: &str) -> String {
        let get = || self.request(node, "GET", path, "").ok();
        wait_for(path, || get().filter(|response| response.status == 200)).body
    }

    fn process_id(&self, node: usize) -> String {
        self.nodes[node].process.as_ref().unwrap().0.id().to_string()
    }

    fn http_address(&self, node: usize) -> SocketAddr {
        self.nodes[node].http_address
    }

    fn address(&self, node: usize) -> String {
        format!("tls://Auction@{}", self.nodes[node].cluster_address)
    }

    /// Returns the node that hosts an item, unless the item is moving.
    fn host(&self, item: &str) -> Option<usize> {
        let auction = self.get(0, item);
        (0..NODES).find(|node| auction["host"] == self.address(*node))
    }

    fn wait_for_members(&self, node: usize, count: usize) {
        wait_for(&format!("{count} members that are Up"), || {
            let members = self.request(node, "GET", "/members", "").ok()?.body;
            let all_up = members.lines().all(|member| member.ends_with(" Up"));
            (all_up && members.lines().count() == count).then_some(())
        });
    }

    fn get(&self, node: usize, item: &str) -> Value {
        let path = format!("/auctions/{item}");
        wait_for(item, || self.request(node, "GET", &path, "").ok()?.auction())
    }

    /// Returns all bids of an auction, from the first to the last.
    fn bids(&self, node: usize, item: &str) -> Vec<Value> {
        let mut bids = Vec::new();
        let mut query = String::new();
        loop {
            let page = self.page(node, &format!("/auctions/{item}/bids{query}"));
            let page: Value = serde_json::from_str(&page).unwrap();
            bids.extend_from_slice(page["bids"].as_array().unwrap());
            let Some(next) = page["next"].as_u64() else { break };
            query = format!("?after={next}");
        }
        bids.reverse();
        bids
    }

    /// Opens an auction. A conflict means that an earlier attempt has succeeded.
    fn open(&self, node: usize, item: &str, seconds: u32) {
        let path = format!("/auctions/{item}");
        wait_for(item, || {
            let response = self.request(node, "PUT", &path, &format!("seconds={seconds}")).ok()?;
            [200, 409].contains(&response.status).then_some(())
        });
    }

    /// Retries a bid, which is safe because bids are idempotent.
    fn bid_until_answered(&self, node: usize, item: &str, bidder: &str, amount: u64) -> Value {
        wait_for(item, || self.bid(node, item, bidder, amount).ok()?.auction())
    }

    fn bid(&self, node: usize, item: &str, bidder: &str, amount: u64) -> io::Result<Response> {
        let form = format!("bidder={bidder}&amount={amount}");
        self.request(node, "POST", &format!("/auctions/{item}"), &form)
    }

    /// Posts a form with an `Idempotency-Key` to the first node, until the outcome is known.
    /// Returns the status and the body.
    pub(crate) fn post_with_key(&self, path: &str, key: &str, form: &str) -> (u16, Value) {
        let request = format!(
            "POST {path} HTTP/1.0\r\nContent-Type: application/x-www-form-urlencoded\r\n\
             Idempotency-Key: {key}\r\nContent-Length: {}\r\n\r\n{form}",
            form.len()
        );
        let response = wait_for(path, || {
            let response = exchange(self.http_address(0), &request, TIMEOUT).ok();
            response.filter(|response| ![503, 504].contains(&response.status))
        });
        (response.status, serde_json::from_str(&response.body).unwrap())
    }

    pub(crate) fn request(
        &self,
        node: usize,
        method: &str,
        path: &str,
        form: &str,
    ) -> io::Result<Response> {
        request(self.http_address(node), method, path, form, TIMEOUT)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            eprintln!("{}", lines[lines.len().saturating_sub(40)..].join("\n"));
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Returns the values of the HTML attributes with a name, which must be in single quotes.
pub(crate) fn attributes(html: &str, name: &str) -> Vec<String> {
    let value = |rest: &str| rest.split_once('\'').unwrap().0.replace("&amp;", "&");
    html.split(&format!("{name}='")).skip(1).map(value).collect()
}

/// Returns the Unix time in seconds.
fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

pub(crate) fn wait_for<T>(description: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {description}");
        thread::sleep(Duration::from_millis(50));
    }
}

const NODES: usize = 3;
