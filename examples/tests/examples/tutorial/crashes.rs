//! Kills nodes at random while clients bid and watch the events, and then checks every auction.
//!
//! `TELLWIRE_KILLS` sets the number of kills. Every fifth kill, starting with the second, takes all
//! nodes down across a deadline.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use tellwire::testkit::Postgres;

use super::client::{Event, EventStream, request};
use super::{Cluster, NODES, now, wait_for};

#[test]
fn auctions_close_once_and_are_invoiced_once_despite_random_kills() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let kills = std::env::var("TELLWIRE_KILLS").map_or(3, |kills| kills.parse().unwrap());
    let url = server.database().unwrap();
    let mut cluster = Cluster::new();
    cluster.settings = FAST_FAILURE_DETECTION;
    restart(&mut cluster, &url);
    let clients = &Clients {
        addresses: std::array::from_fn(|node| cluster.http_address(node)),
        items: Mutex::default(),
        acknowledged: Mutex::default(),
        seen: Default::default(),
    };
    let is_bidding = &AtomicBool::new(true);
    let is_watching = &AtomicBool::new(true);

    thread::scope(|scope| {
        let _watching = ClearOnDrop(is_watching);
        let bidding = ClearOnDrop(is_bidding);
        for node in 0..NODES {
            scope.spawn(move || clients.watch(node, is_watching));
        }
        let bidders = ["ada", "bob", "eve", "joe"]
            .map(|bidder| scope.spawn(move || clients.keep_bidding(bidder, is_bidding)));
        for round in 0..kills {
            sleep_up_to(1_500);
            if round % 5 == 1 {
                kill_all_across_deadline(&mut cluster, clients, &url, round);
            } else {
                cluster.nodes[fastrand::usize(..NODES)].process = None;
                // The node returns either before or after the others have removed it.
                sleep_up_to(4_000);
                restart(&mut cluster, &url);
            }
        }
        drop(bidding);
        for bidder in bidders {
            bidder.join().unwrap();
        }
        check(&cluster, clients);
    });
}

/// What the clients have done and seen.
struct Clients {
    addresses: [SocketAddr; NODES],
    /// The auctions that the bidders have tried to open.
    items: Mutex<Vec<String>>,
    acknowledged: Mutex<Vec<AcknowledgedBid>>,
    /// The events that each node has streamed.
    seen: [Mutex<Vec<Event>>; NODES],
}

struct AcknowledgedBid {
    item: String,
    bid: Value,
    deadline: u64,
}

/// Stops client threads, even if the test panics.
struct ClearOnDrop<'a>(&'a AtomicBool);

impl Clients {
    /// Opens auctions, and bids on the most recent auctions of all bidders.
    fn keep_bidding(&self, bidder: &str, is_running: &AtomicBool) {
        for step in (0..).take_while(|_| is_running.load(Ordering::Relaxed)) {
            if step % 8 == 0 {
                let item = format!("{bidder}-{step}");
                self.send("PUT", &item, &format!("seconds={}", fastrand::u32(1..8)));
                self.items.lock().unwrap().push(item);
            }
            let item = fastrand::choice(self.items.lock().unwrap().iter().rev().take(6)).cloned();
            let amount = u64::try_from(UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
            self.bid(&item.unwrap(), bidder, amount);
            sleep_up_to(200);
        }
    }

    /// Returns the auction's deadline if the bid is acknowledged.
    fn bid(&self, item: &str, bidder: &str, amount: u64) -> Option<u64> {
        let auction = self.send("POST", item, &format!("bidder={bidder}&amount={amount}"))?;
        let deadline = auction["lot"]["deadline"].as_u64().unwrap();
        let bid = json!({ "bidder": bidder, "amount": amount });
        let acknowledged = AcknowledgedBid { item: item.to_owned(), bid, deadline };
        self.acknowledged.lock().unwrap().push(acknowledged);
        Some(deadline)
    }

    fn send(&self, method: &str, item: &str, form: &str) -> Option<Value> {
        let address = self.addresses[fastrand::usize(..NODES)];
        // Clients give up early, so that bidding continues while some auctions are unavailable.
        let timeout = Duration::from_secs(1);
        request(address, method, &format!("/auctions/{item}"), form, timeout).ok()?.auction()
    }

    /// Follows the events of one node, and resumes after each disconnection as a browser does.
    fn watch(&self, node: usize, is_running: &AtomicBool) {
        let seen = &self.seen[node];
        while is_running.load(Ordering::Relaxed) {
            let last = seen.lock().unwrap().last().map_or(0, |event| event.id);
            let stream = EventStream::open(self.addresses[node], "/events", &last.to_string());
            if let Ok(mut stream) = stream {
                while is_running.load(Ordering::Relaxed) {
                    let Ok(event) = stream.poll() else { break };
                    seen.lock().unwrap().extend(event);
                }
            }
            sleep_up_to(200);
        }
    }

    /// Returns the auctions that have events, except for the markers.
    fn opened(&self) -> BTreeSet<String> {
        let seen = self.seen[0].lock().unwrap();
        let items = seen.iter().map(|event| event.data["item"].as_str().unwrap());
        items.filter(|item| !item.starts_with("marker-")).map(str::to_owned).collect()
    }

    fn changes(&self, node: usize, item: &str, kind: &str) -> Vec<Value> {
        let seen = self.seen[node].lock().unwrap();
        let events = seen.iter().filter(|event| event.data["item"] == item);
        events.filter_map(|event| event.data["change"].get(kind).cloned()).collect()
    }
}

impl Drop for ClearOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

fn kill_all_across_deadline(cluster: &mut Cluster, clients: &Clients, url: &str, round: u32) {
    let mut attempt = 0;
    let (item, deadline) = wait_for("an auction with a bid", || {
        attempt += 1;
        let item = format!("outage-{round}-{attempt}");
        clients.send("PUT", &item, "seconds=3");
        let deadline = clients.bid(&item, "ada", 1)?;
        (deadline > now() + 2).then_some((item, deadline))
    });
    for node in &mut cluster.nodes {
        node.process.as_mut().unwrap().0.kill().unwrap();
    }
    for node in &mut cluster.nodes {
        node.process = None;
    }
    wait_for("the deadline", || (now() >= deadline).then_some(()));
    restart(cluster, url);
    // The bidders do not know this auction, so only its reminder can activate it.
    wait_for("the invoice", || clients.changes(0, &item, "invoiced").pop());
}

/// Starts the nodes that are down, and waits until the cluster is complete.
fn restart(cluster: &mut Cluster, url: &str) {
    for node in 0..NODES {
        if cluster.nodes[node].process.is_none() {
            cluster.start(node, url);
        }
    }
    for node in 0..NODES {
        cluster.wait_for_members(node, NODES);
    }
}

fn check(cluster: &Cluster, clients: &Clients) {
    // A request would activate the auction, so the reminders get their chance first.
    catch_up(cluster, clients, "bidding-ended");
    let opened = clients.opened();
    for item in &opened {
        wait_for(&format!("{item} to be closed and invoiced"), || {
            let has = |kind| !clients.changes(0, item, kind).is_empty();
            (has("closed") && has("invoiced") == has("bid")).then_some(())
        });
    }
    catch_up(cluster, clients, "all-closed");
    let streams = clients.seen.each_ref().map(|seen| {
        let seen = seen.lock().unwrap();
        assert!(seen.iter().zip(1..).all(|(event, id)| event.id == id), "a gap or a duplicate");
        let events = seen.iter().map(|event| event.data.clone());
        Vec::from_iter(events.take_while(|data| data["item"] != "marker-all-closed"))
    });
    assert!(streams.iter().all(|stream| *stream == streams[0]), "the nodes' streams differ");

    let acknowledged = clients.acknowledged.lock().unwrap();
    assert!(!acknowledged.is_empty());
    assert!(acknowledged.iter().all(|bid| opened.contains(&bid.item)));
    let mut receipts = BTreeSet::new();
    for item in &opened {
        let lot = check_auction(cluster, clients, item);
        let bids = cluster.bids(0, item);
        for bid in acknowledged.iter().filter(|bid| bid.item == *item) {
            assert!(bids.contains(&bid.bid), "{item}: {}", bid.bid);
            assert!(lot["deadline"].as_u64().unwrap() >= bid.deadline, "{item}");
        }
        for receipt in clients.changes(0, item, "invoiced") {
            assert!(receipts.insert(receipt.to_string()), "{item} reuses an idempotency key");
        }
    }
    eprintln!(
        "{} auctions, {} invoices, {} acknowledged bids, {} events",
        opened.len(),
        receipts.len(),
        acknowledged.len(),
        streams[0].len()
    );
}

/// Opens an auction as a marker, and waits until every node has streamed its event.
fn catch_up(cluster: &Cluster, clients: &Clients, name: &str) {
    let marker = format!("marker-{name}");
    cluster.open(0, &marker, 3_600);
    for node in 0..NODES {
        wait_for(&marker, || clients.changes(node, &marker, "deadline").pop());
    }
}

/// Compares the state of an auction with its events, and returns the state.
fn check_auction(cluster: &Cluster, clients: &Clients, item: &str) -> Value {
    let changes = |kind| clients.changes(0, item, kind);
    let lot = cluster.get(fastrand::usize(..NODES), item)["lot"].take();
    let deadline = lot["deadline"].as_u64().unwrap();
    assert_eq!(lot["closed"], true, "{item}");
    assert_eq!(cluster.bids(0, item), changes("bid"), "{item}");
    assert_eq!(lot["best"], json!(changes("bid").last()), "{item}");
    assert_eq!(changes("deadline").last(), Some(&lot["deadline"]), "{item}");
    assert_eq!(changes("closed").len(), 1, "{item}");
    assert_eq!(changes("invoiced").len(), changes("bid").len().min(1), "{item}");
    assert!(changes("closed")[0].as_u64().unwrap() >= deadline, "{item} closed early");

    let seen = clients.seen[0].lock().unwrap();
    let events = seen.iter().filter(|event| event.data["item"] == item);
    let mut rest = events.skip_while(|event| event.data["change"].get("closed").is_none());
    assert!(rest.next().unwrap().received >= deadline, "{item} closed early by the test's clock");
    assert!(rest.all(|event| event.data["change"].get("invoiced").is_some()), "{item} reopened");
    lot
}

fn sleep_up_to(milliseconds: u64) {
    thread::sleep(Duration::from_millis(fastrand::u64(..milliseconds)));
}

const FAST_FAILURE_DETECTION: &[(&str, &str)] = &[
    ("AUCTION_DETECTOR_PHI_ACCEPTABLE_PAUSE", "1s"),
    ("AUCTION_DOWNING_STABLE_AFTER", "fixed=1s"),
];
