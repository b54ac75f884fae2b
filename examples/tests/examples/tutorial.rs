//! End-to-end test of the program in `docs/tutorial.md`. As in the tutorial, three processes are
//! driven over HTTP, and a process is killed.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use tellwire::testkit::Postgres;
use tokio::net::TcpSocket;

use crate::{TIMEOUT, kill, program};

#[test]
fn file_backed_auctions_are_unavailable_until_node_restarts() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("auctions.db");
    let store = file.to_str();
    let mut cluster = Cluster::new();
    cluster.start(0, store);
    cluster.wait_for_members(0, 1);
    assert_eq!(cluster.bid_until_answered(0, "lamp", "ada", 100)["winner"], "ada");
    assert_eq!(cluster.bid_until_answered(0, "lamp", "bob", 90)["winner"], "ada");

    cluster.start(1, None);
    cluster.start(2, None);
    cluster.wait_for_members(1, 3);
    cluster.wait_for_members(2, 3);
    let lamp = cluster.bid_until_answered(1, "lamp", "bob", 120);
    assert_eq!(lamp["host"], cluster.address(0));

    cluster.kill(0);
    let response = cluster.request(2, "/auctions/lamp", None).unwrap();
    assert!([503, 504].contains(&response.status), "{response:?}");

    cluster.start(0, store);
    let lamp = cluster.get(2, "lamp");
    assert_eq!(lamp["winner"], "bob");
    assert_eq!(lamp["price"], 120);
}

#[test]
fn postgres_backed_auctions_fail_over_when_node_is_killed() {
    let Some(server) = Postgres::start().unwrap() else {
        return eprintln!("skipped: PostgreSQL is not installed");
    };
    let url = server.database().unwrap();
    let mut cluster = Cluster::new();
    for node in 0..NODES {
        cluster.start(node, Some(&url));
    }
    cluster.wait_for_members(0, NODES);
    let items: Vec<_> = (0..30).map(|number| format!("item-{number}")).collect();
    for item in &items {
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
    cluster.signal(host, "-STOP");
    let interrupted = thread::scope(|scope| {
        let bid = scope.spawn(|| cluster.bid(survivor, item, "bob", 200).unwrap());
        thread::sleep(Duration::from_secs(1));
        cluster.kill(host);
        bid.join().unwrap()
    });

    // On a slow machine, the bid can wait at the sender and reach the next host instead.
    assert!([200, 503, 504].contains(&interrupted.status), "{interrupted:?}");
    let auction = cluster.get(survivor, item);
    assert_eq!(auction["price"], if interrupted.status == 200 { 200 } else { 100 });
    assert_ne!(auction["host"], cluster.address(host));
    for item in &items[1..] {
        assert_eq!(cluster.get(survivor, item)["price"], 100, "{item}");
    }
    assert_eq!(cluster.bid_until_answered(survivor, item, "bob", 200)["winner"], "bob");

    cluster.wait_for_members(survivor, NODES - 1);
    cluster.start(host, Some(&url));
    cluster.wait_for_members(survivor, NODES);
    assert_eq!(cluster.get(host, item)["winner"], "bob");
}

/// The three nodes of the tutorial. Running processes are killed on drop.
struct Cluster {
    nodes: [Node; NODES],
}

struct Node {
    cluster_port: ReservedPort,
    http_port: ReservedPort,
    process: Option<Process>,
}

struct Process(Child);

/// A bound socket that never listens. The socket keeps the port from being assigned to another test
/// while the node is down, and `SO_REUSEADDR` lets the node listen on the same port.
struct ReservedPort(TcpSocket);

#[derive(Debug)]
struct Response {
    status: u16,
    body: String,
}

impl Cluster {
    fn new() -> Self {
        let node = |_| Node {
            cluster_port: ReservedPort::new(),
            http_port: ReservedPort::new(),
            process: None,
        };
        Self { nodes: std::array::from_fn(node) }
    }

    fn start(&mut self, node: usize, store: Option<&str>) {
        let seeds: Vec<_> = self.nodes.iter().map(Node::endpoint).collect();
        let node = &mut self.nodes[node];
        let child = Command::new(program("auction"))
            .arg(node.http_port.address().to_string())
            .args(store)
            .env("AUCTION_LISTEN", node.endpoint())
            .env("AUCTION_SEEDS", seeds.join(","))
            .env("AUCTION_PRESET", "local")
            .stdout(std::process::Stdio::null())
            .spawn();
        node.process = Some(Process(child.expect("run `cargo build --examples` first")));
    }

    fn signal(&self, node: usize, signal: &str) {
        let status = Command::new("kill").args([signal, &self.process_id(node)]).status();
        assert!(status.unwrap().success());
    }

    fn kill(&self, node: usize) {
        kill(&self.process_id(node));
        // The ports are free for a restart once the process has exited.
        let address = self.nodes[node].http_port.address();
        wait_for("the process to exit", || TcpStream::connect(address).err());
    }

    fn process_id(&self, node: usize) -> String {
        self.nodes[node].process.as_ref().unwrap().0.id().to_string()
    }

    fn address(&self, node: usize) -> String {
        format!("tcp://Auction@{}", self.nodes[node].cluster_port.address())
    }

    /// Returns the node that hosts an item, unless the item is moving.
    fn host(&self, item: &str) -> Option<usize> {
        let auction = self.get(0, item);
        (0..NODES).find(|node| auction["host"] == self.address(*node))
    }

    fn wait_for_members(&self, node: usize, count: usize) {
        wait_for(&format!("{count} members that are Up"), || {
            let members = self.request(node, "/members", None).ok()?.body;
            let all_up = members.lines().all(|member| member.ends_with(" Up"));
            (all_up && members.lines().count() == count).then_some(())
        });
    }

    fn get(&self, node: usize, item: &str) -> Value {
        wait_for(item, || self.request(node, &format!("/auctions/{item}"), None).ok()?.auction())
    }

    /// Retries a bid, which is safe because bids are idempotent.
    fn bid_until_answered(&self, node: usize, item: &str, bidder: &str, amount: u64) -> Value {
        wait_for(item, || self.bid(node, item, bidder, amount).ok()?.auction())
    }

    fn bid(&self, node: usize, item: &str, bidder: &str, amount: u64) -> io::Result<Response> {
        let form = format!("bidder={bidder}&amount={amount}");
        self.request(node, &format!("/auctions/{item}"), Some(&form))
    }

    /// Sends a GET request, or a POST request if there is a form.
    fn request(&self, node: usize, path: &str, form: Option<&str>) -> io::Result<Response> {
        let method = if form.is_some() { "POST" } else { "GET" };
        let form = form.unwrap_or_default();
        let request = format!(
            "{method} {path} HTTP/1.0\r\nContent-Type: application/x-www-form-urlencoded\r\n\
             Content-Length: {}\r\n\r\n{form}",
            form.len()
        );
        let mut stream = TcpStream::connect(self.nodes[node].http_port.address())?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Ok(Response { status, body: body.to_owned() })
    }
}

impl Node {
    fn endpoint(&self) -> String {
        format!("tcp://{}", self.cluster_port.address())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl ReservedPort {
    fn new() -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        Self(socket)
    }

    fn address(&self) -> SocketAddr {
        self.0.local_addr().unwrap()
    }
}

impl Response {
    fn auction(self) -> Option<Value> {
        (self.status == 200).then(|| serde_json::from_str(&self.body).unwrap())
    }
}

fn wait_for<T>(description: &str, mut poll: impl FnMut() -> Option<T>) -> T {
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
