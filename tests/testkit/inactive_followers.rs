//! Tests of inactive followers, which have an offset in the store but no running delivery.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use tellwire::Node;
use tellwire::admin::Admin;
use tellwire::diagnostic::{Code, Diagnostic};
use tellwire::journal::{Follower, Journal, Store};
use tellwire::node::{Context, Peers};
use tellwire::testkit::Network;
use tokio::time::sleep;

use crate::diagnostics::{assert_mentions, summary};

/// A node whose printer has received the first order, and whose follower has since stopped. The
/// printer rejects the order if the order is 0.
struct Shop {
    _network: Network,
    node: Node,
    admin: Admin,
    orders: Journal<u64>,
    printer: String,
}

impl Shop {
    async fn after_first_order(first: u64) -> Self {
        let network = Network::builder(1).seeds([0]).each(|_, builder| builder.admin(Peers::Any));
        let network = network.start().await.unwrap();
        network.members().all_up(1).await;
        let node = network.node(0).unwrap();
        let print =
            async |order: u64, _: &mut Context| order.checked_sub(1).ok_or("no paper").map(drop);
        node.spawn("/user/printer", print).unwrap();
        let orders = node.journal::<u64>("orders", &Store::in_memory()).unwrap();
        let admin = Admin::new(&node, &node.address()).unwrap();
        let mut shop = Self { _network: network, node, admin, orders, printer: String::new() };
        let follower = shop.follow();
        assert!(follower.when_confirmed(shop.orders.append(&first).await.unwrap()).await);
        follower.stop();
        assert!(!follower.when_confirmed(2).await);
        shop.printer = follower.name().to_owned();
        shop
    }

    fn follow(&self) -> Follower {
        self.orders
            .follow(&self.node.resolve("/user/printer").unwrap())
            .max_attempts(1)
            .start()
            .unwrap()
    }

    async fn problems_after(&self, seconds: u64) -> Vec<Diagnostic> {
        sleep(Duration::from_secs(seconds)).await;
        self.admin.diagnostics().await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn inactive_follower_is_reported_until_resumed_or_forgotten() {
    for is_forgotten in [false, true] {
        let shop = Shop::after_first_order(1).await;
        let mut total = shop.orders.fold("total", 0_u64, |total, order| *total += order.message);
        assert_eq!(*total.state().await.unwrap(), 1);
        assert_eq!(shop.problems_after(60).await, [], "no records are waiting");
        shop.orders.append_all(&[2, 3]).await.unwrap();
        assert_eq!(shop.problems_after(9).await, [], "the follower may be about to start");
        let all = shop.problems_after(16).await;
        assert_eq!(summary(&all), [(Code::JournalFollowerStalled, "orders")]);
        for value in [shop.printer.as_str(), "record 2:", "2 records", "`tellwire forget`"] {
            assert_mentions(&all[0], value);
        }
        if is_forgotten {
            shop.admin.forget("orders", &shop.printer).await.unwrap()
        } else {
            assert!(shop.follow().when_confirmed(3).await)
        }
        assert_eq!(shop.problems_after(0).await, []);
        assert_eq!(shop.problems_after(60).await, []);
    }
}

#[tokio::test(start_paused = true)]
async fn parked_records_of_inactive_follower_are_listed_and_retried() {
    let shop = Shop::after_first_order(0).await;
    let problems = shop.problems_after(1).await;
    assert_eq!(summary(&problems), [(Code::JournalRecordsParked, "orders")]);
    let parked = shop.admin.parked().await.unwrap();
    assert!(matches!(&parked[..], [record] if record.follower == shop.printer), "{parked:?}");
    assert_eq!(shop.admin.retry("orders", None).await.unwrap(), 1);
}
