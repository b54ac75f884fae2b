//! Followers that a store knows, and that nobody gives the records.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use tellwire::Node;
use tellwire::admin::Admin;
use tellwire::node::{Context, Peers};
use tellwire::service::journal::{Follower, Journal, Store};
use tellwire::testkit::Network;
use tokio::time::sleep;

/// A node whose printer has had the first order, and refused it if it is 0. It follows no more.
struct Shop {
    _network: Network,
    node: Node,
    admin: Admin,
    orders: Journal<u64>,
    printer: String,
}

impl Shop {
    async fn after(first: u64) -> Self {
        let network = Network::builder(1).seeds([0]).each(|_, it| it.admin(Peers::Any));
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
        self.orders.follow(&self.node.resolve("/user/printer").unwrap()).tries(1).start().unwrap()
    }

    async fn problems_after(&self, seconds: u64) -> Vec<String> {
        sleep(Duration::from_secs(seconds)).await;
        self.admin.problems().await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn one_for_which_records_wait_is_named_until_it_is_fed_or_forgotten() {
    for is_forgotten in [false, true] {
        let shop = Shop::after(1).await;
        let mut total = shop.orders.fold(0_u64, |total, order| *total += order.message);
        assert_eq!(*total.state().await.unwrap(), 1);
        assert_eq!(shop.problems_after(60).await, [""; 0], "nothing waits");
        shop.orders.append_all(&[2, 3]).await.unwrap();
        assert_eq!(shop.problems_after(9).await, [""; 0], "its program may be about to start");
        let said = format!(
            "{} does not get past record 2 of the journal `orders`: no running node has called \
             `follow` or `share` for it; if it is gone for good, see `tellwire forget` (2 records wait)",
            shop.printer
        );
        assert_eq!(shop.problems_after(16).await, [said]);
        match is_forgotten {
            true => shop.admin.forget("orders", &shop.printer).await.unwrap(),
            false => assert!(shop.follow().when_confirmed(3).await),
        }
        assert_eq!(shop.problems_after(0).await, [""; 0]);
        assert_eq!(shop.problems_after(60).await, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn what_was_set_aside_for_one_is_shown_and_tried_again() {
    let shop = Shop::after(0).await;
    let problems = shop.problems_after(1).await;
    assert!(matches!(&problems[..], [it] if it.contains("are set aside")), "{problems:?}");
    let aside = shop.admin.set_aside().await.unwrap();
    assert!(matches!(&aside[..], [it] if it.follower == shop.printer), "{aside:?}");
    assert_eq!(shop.admin.try_again("orders", None).await.unwrap(), 1);
}
