//! Tests of retrying parked records: the effect on other records, and the resulting diagnostics.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use tellwire::diagnostic::{Code, Diagnostic};
use tellwire::journal::{Follower, FollowerBuilder, Journal, Store};
use tellwire::node::{Context, LocalActor, Peers};
use tellwire::testkit::Network;
use tellwire::{Node, NodeBuilder};
use tokio::time::{sleep, timeout};

use crate::diagnostics::{assert_mentions, reported};

struct Shop {
    _network: Network,
    node: Node,
    orders: Journal<u64>,
}

/// The outcome of printing an order. `None` means that the printer hangs.
type Work = fn(u64) -> Option<Result<(), &'static str>>;

const FAILS: Work = |_| Some(Err("no paper"));

impl Shop {
    async fn open() -> Self {
        let with_admin = |_, builder: NodeBuilder| builder.admin(Peers::Any);
        let network = Network::builder(1).seeds([0]).each(with_admin).start().await.unwrap();
        network.members().all_up(1).await;
        let node = network.node(0).unwrap();
        let orders = node.journal("orders", &Store::in_memory()).unwrap();
        Self { _network: network, node, orders }
    }

    /// Spawns a printer that takes 100 ms per order, and hangs if `work` returns `None`.
    fn printer(&self, path: &str, work: Work) -> LocalActor {
        let print = async |work: &mut Work, order: u64, _: &mut Context| {
            sleep(Duration::from_millis(100)).await;
            let Some(outcome) = work(order) else { return std::future::pending().await };
            outcome
        };
        let printer = self.node.spawn_with(path, work, print).unwrap();
        self.node.group("printers").join(printer.path().clone()).unwrap();
        printer
    }

    fn follow(&self, is_shared: bool) -> FollowerBuilder {
        if is_shared {
            self.orders.share(&self.node.group("printers"))
        } else {
            self.orders.follow(&self.node.resolve("/user/printer").unwrap())
        }
    }

    /// Parks `count` orders by delivering them to a failing printer, and then stops the printer.
    async fn park(&self, count: u64, is_shared: bool) -> Follower {
        let printer = self.printer("/user/printer", FAILS);
        self.orders.append_all(&(1..=count).collect::<Vec<_>>()).await.unwrap();
        let follower = self.follow(is_shared).max_attempts(1).start().unwrap();
        assert!(follower.when_confirmed(count).await);
        printer.stop();
        printer.stopped().await;
        follower
    }

    /// Waits for `seconds`, and returns the diagnostic about the stalled follower, if any.
    async fn stall_after(&self, seconds: u64) -> Option<Diagnostic> {
        sleep(Duration::from_secs(seconds)).await;
        let mut all = reported(&self.node).await;
        all.retain(|problem| problem.code == Code::JournalFollowerStalled);
        assert!(all.len() <= 1, "{all:#?}");
        all.pop()
    }
}

#[tokio::test(start_paused = true)]
async fn newly_failed_record_does_not_wait_behind_retried_records() {
    let shop = Shop::open().await;
    shop.park(300, true).await.stop();
    let printer = shop.printer("/user/printer", FAILS);
    let follower = shop.follow(true).start();
    let follower = follower.unwrap();
    let last = shop.orders.append(&0).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    printer.stop();
    printer.stopped().await;
    assert_eq!(shop.orders.retry(follower.name(), ..).await, Ok(300));
    shop.printer("/user/printer", |_| Some(Ok(())));
    assert_eq!(timeout(Duration::from_secs(5), follower.when_confirmed(last)).await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn retried_records_count_as_waiting_and_stall_reason_is_reported() {
    for (is_shared, reason) in
        [(true, "the group has no members"), (false, "no actor at this path")]
    {
        let shop = Shop::open().await;
        let follower = shop.park(10, is_shared).await;
        shop.orders.retry(follower.name(), ..).await.unwrap();
        let stall = shop.stall_after(25).await.unwrap();
        assert_mentions(&stall, reason);
        assert_mentions(&stall, "10 records");
        shop.printer("/user/printer", |order| (order != 4).then_some(Ok(())));
        let stall = shop.stall_after(if is_shared { 65 } else { 25 }).await.unwrap();
        assert_mentions(&stall, "record 4:");
        assert_mentions(&stall, "7 records");
        assert!(!stall.to_string().contains(reason), "{stall}");
    }
}

#[tokio::test(start_paused = true)]
async fn working_group_is_not_reported_and_handled_records_do_not_wait() {
    let shop = Shop::open().await;
    shop.orders.append_all(&(1..=30).collect::<Vec<_>>()).await.unwrap();
    let follower = shop.follow(true).start().unwrap();
    assert_mentions(&shop.stall_after(5).await.unwrap(), "the group has no members");
    for path in ["/user/one", "/user/other"] {
        shop.printer(path, |order| (order != 1).then_some(Ok(())));
    }
    assert_eq!(shop.stall_after(20).await, None);
    follower.stop();
    for path in ["/user/one", "/user/other"] {
        shop.node.group("printers").leave(path).unwrap();
    }
    let _restarted = shop.follow(true).start().unwrap();
    let stall = shop.stall_after(5).await.unwrap();
    assert_mentions(&stall, "the group has no members");
    assert_mentions(&stall, " 1 record ");
}
