//! Tests of journals and followers when a node or an actor hangs or crashes.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tellwire::Node;
use tellwire::journal::{Follower, Journal, Store};
use tellwire::node::Context;
use tellwire::testkit::Network;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

/// Creates the journal `orders` on `local`, with the printer on `remote` as its follower.
fn follow(local: &Node, remote: &Node) -> (Journal<u64>, Follower) {
    let orders = local.journal::<u64>("orders", &Store::in_memory()).unwrap();
    let printer = local.resolve(format!("{}/user/printer", remote.address())).unwrap();
    let follower = orders.follow(&printer).start().unwrap();
    (orders, follower)
}

fn spawn_printer(node: &Node) {
    node.spawn("/user/printer", async |_: u64, _: &mut Context| {}).unwrap();
}

#[tokio::test(start_paused = true)]
async fn follower_reports_silent_node_before_link_times_out() {
    let network = Network::pair().await.unwrap();
    let local = network.node(0).unwrap();
    let remote = network.node(1).unwrap();
    spawn_printer(&remote);
    let (orders, follower) = follow(&local, &remote);
    let first = orders.append(&1).await.unwrap();
    assert!(follower.when_confirmed(first).await);
    network.cut(0, 1).unwrap();
    orders.append(&2).await.unwrap();
    let started_at = Instant::now();
    let mut errors = Vec::new();
    while started_at.elapsed() < Duration::from_secs(60) {
        errors.extend(follower.last_error());
        sleep(Duration::from_millis(50)).await;
    }
    errors.dedup();
    assert_eq!(errors[0], "record 2: the follower's node is not responding", "{errors:?}");
    assert!(
        !errors.iter().any(|error| error.contains("ask")),
        "the errors must not mention an ask: {errors:?}"
    );
    network.recover();
    assert!(follower.when_confirmed(2).await);
    assert_eq!(follower.last_error(), None);
}

/// Guarantee: record-parking.
#[tokio::test(start_paused = true)]
async fn only_record_that_crashes_its_consumer_is_parked() {
    assert_only_fatal_record_is_parked(Consumer::Actor).await;
}

#[tokio::test(start_paused = true)]
async fn only_record_that_crashes_a_group_member_is_parked() {
    assert_only_fatal_record_is_parked(Consumer::Group).await;
}

/// The recipient of a journal's records.
enum Consumer {
    Actor,
    Group,
}

/// Delivers 100 records, one of which crashes the consumer's node on every attempt.
async fn assert_only_fatal_record_is_parked(consumer: Consumer) {
    // Use three nodes, so that the cluster survives the crash of a single node.
    let network = Network::builder(3).seed(1).seeds([0]).start().await.unwrap();
    network.members().all_up(3).await;
    let local = network.node(0).unwrap();
    let (fatal, mut crashes) = mpsc::unbounded_channel();
    let spawn_printers = |node: &Node| {
        let work = async |fatal: &mut mpsc::UnboundedSender<()>, order: u64, _: &mut Context| {
            if order == 50 {
                fatal.send(()).unwrap();
                std::future::pending::<()>().await;
            }
            sleep(Duration::from_millis(100)).await;
        };
        for path in ["/user/printer", "/user/second", "/user/third", "/user/fourth"] {
            let printer = node.spawn_with(path, fatal.clone(), work).unwrap();
            node.group("printers").join(printer.path().clone()).unwrap();
        }
    };
    spawn_printers(&network.node(2).unwrap());
    let orders = local.journal::<u64>("orders", &Store::in_memory()).unwrap();
    orders.append_all(&(1..=100).collect::<Vec<_>>()).await.unwrap();
    let printer = format!("{}/user/printer", network.address(2).unwrap());
    let follow = match consumer {
        Consumer::Actor => orders.follow(&local.resolve(printer).unwrap()),
        Consumer::Group => orders.share(&local.group("printers")),
    };
    let follower = follow.max_attempts(2).start().unwrap();
    // The last crash is caused by retrying the parked record.
    for crash in 1..=5 {
        timeout(Duration::from_secs(600), crashes.recv()).await.unwrap();
        network.crash(2).await.unwrap();
        spawn_printers(&network.restart(2).await.unwrap());
        if crash >= 4 {
            sleep(Duration::from_secs(120)).await;
            let parked = orders.parked().await.unwrap();
            let parked: Vec<_> = parked.iter().map(|record| record.number).collect();
            assert_eq!((follower.confirmed(), parked, crashes.len()), (100, vec![50], 0));
            orders.retry(follower.name(), ..).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn hanging_retry_is_reported_and_blocks_no_other_record() {
    let network = Network::pair().await.unwrap();
    let node = network.node(0).unwrap();
    let is_fixed = Arc::new(AtomicBool::new(false));
    for worker in ["/user/a", "/user/b"] {
        let work = async |is_fixed: &mut Arc<AtomicBool>, order: u64, _: &mut Context| {
            if order <= 6 && !is_fixed.load(Ordering::SeqCst) {
                return Err("no paper");
            }
            if order == 1 {
                std::future::pending::<()>().await;
            }
            Ok(())
        };
        let worker = node.spawn_with(worker, Arc::clone(&is_fixed), work).unwrap();
        node.group("printers").join(worker.path().clone()).unwrap();
    }
    let orders = node.journal::<u64>("orders", &Store::in_memory()).unwrap();
    orders.append_all(&[1, 2, 3, 4, 5, 6]).await.unwrap();
    let follower = orders.share(&node.group("printers")).max_attempts(1).start().unwrap();
    assert!(follower.when_confirmed(6).await);
    is_fixed.store(true, Ordering::SeqCst);
    orders.retry(follower.name(), ..).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert_eq!(orders.parked().await.unwrap().len(), 1);
    sleep(Duration::from_secs(330)).await;
    assert!(follower.when_confirmed(orders.append(&7).await.unwrap()).await);
    let error = follower.last_error().unwrap_or_default();
    assert!(
        error.starts_with("record 1: ") && error.contains("has been processing the record"),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn retried_record_waits_for_consumer_and_is_reported_if_it_hangs() {
    for is_shared in [true, false] {
        let network = Network::pair().await.unwrap();
        let node = network.node(0).unwrap();
        let start = |is_fixed: bool| {
            let work = async |is_fixed: &mut bool, _: u64, _: &mut Context| {
                if *is_fixed { std::future::pending().await } else { Err("no paper") }
            };
            let printer = node.spawn_with("/user/printer", is_fixed, work).unwrap();
            node.group("printers").join(printer.path().clone()).unwrap();
            printer
        };
        let printer = start(false);
        let orders = node.journal::<u64>("orders", &Store::in_memory());
        let orders = orders.unwrap();
        let follow = if is_shared {
            orders.share(&node.group("printers"))
        } else {
            orders.follow(&node.resolve("/user/printer").unwrap())
        };
        let follower = follow.max_attempts(1).start().unwrap();
        assert!(follower.when_confirmed(orders.append(&1).await.unwrap()).await);
        printer.stop();
        sleep(Duration::from_secs(1)).await;
        orders.retry(follower.name(), ..).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        start(true);
        sleep(Duration::from_secs(330)).await;
        for _ in 0..if is_shared { 1 } else { 20 } {
            let error = follower.last_error().unwrap_or_default();
            assert!(error.starts_with("record 1: "), "{is_shared}: {error}");
            orders.append(&2).await.unwrap();
            sleep(Duration::from_secs(60)).await;
        }
    }
}

/// The acknowledgement of the last records is lost in the crash, but is no longer needed.
#[tokio::test(start_paused = true)]
async fn journal_crash_causes_no_dead_letters_at_followers() {
    for seed in 1..=20 {
        let network = Network::builder(2).seed(seed).start().await.unwrap();
        let local = network.node(0).unwrap();
        let remote = network.node(1).unwrap();
        spawn_printer(&remote);
        let (orders, _follower) = follow(&local, &remote);
        for _ in 0..20 + seed {
            orders.append(&0).await.unwrap();
            sleep(Duration::from_millis(5)).await;
        }
        network.crash(0).await.unwrap();
        let local = network.restart(0).await.unwrap();
        let (orders, follower) = follow(&local, &remote);
        let last = orders.append(&0).await.unwrap();
        let confirmed = timeout(Duration::from_secs(600), follower.when_confirmed(last)).await;
        assert_eq!(confirmed, Ok(true), "{:?}", follower.last_error());
        assert_eq!(remote.stats().dead_letters_total(), 0, "with seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn follower_error_names_unregistered_message_type() {
    /// A message type that is not registered in any table.
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Refund;
    impl tellwire::codec::RemoteMessage for Refund {
        const MANIFEST: &'static str = "shop.v1.Refund";
        type Codec = tellwire::codec::Bincode;
    }
    let network = Network::builder(2).seeds([0]).start().await.unwrap();
    network.members().all_up(2).await;
    let local = network.node(0).unwrap();
    let remote = network.node(1).unwrap();
    spawn_printer(&remote);
    let printer = remote.path("/user/printer").unwrap();
    remote.group("printers").join(printer.clone()).unwrap();
    let refunds = local.journal::<Refund>("refunds", &Store::in_memory()).unwrap();
    refunds.append(&Refund).await.unwrap();
    let builders =
        [refunds.follow(&local.resolve(printer).unwrap()), refunds.share(&local.group("printers"))];
    for follower in builders.map(|builder| builder.start().unwrap()) {
        sleep(Duration::from_secs(5)).await;
        let error = follower.last_error().unwrap();
        assert!(error.contains("this type or version: `bincode:shop.v1.Refund`"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn follower_error_names_all_hanging_members() {
    let network = Network::pair().await.unwrap();
    let node = network.node(0).unwrap();
    for name in ["a", "b", "c", "sound"] {
        let work = async |hangs: &mut bool, _: u64, _: &mut Context| {
            if *hangs {
                std::future::pending::<()>().await;
            }
        };
        let printer = node.spawn_with(format!("/user/{name}"), name != "sound", work).unwrap();
        node.group("printers").join(printer.path().clone()).unwrap();
    }
    let orders = node.journal::<u64>("orders", &Store::in_memory()).unwrap();
    orders.append_all(&[0; 100]).await.unwrap();
    let follower = orders.share(&node.group("printers")).start().unwrap();
    sleep(Duration::from_secs(65)).await;
    let error = follower.last_error().unwrap();
    let is_named = ["a", "b", "c", "sound"].map(|name| error.contains(&format!("/user/{name}")));
    assert_eq!(is_named, [true, true, true, false], "{error}");
}

#[cfg(feature = "admin")]
#[tokio::test(start_paused = true)]
async fn member_that_rejects_all_records_is_reported_while_others_handle_them() {
    use tellwire::diagnostic::Code;

    use crate::diagnostics::{assert_mentions, reported, summary};

    let with_admin = |_, builder: tellwire::NodeBuilder| builder.admin(tellwire::node::Peers::Any);
    let network = Network::builder(1).seeds([0]).each(with_admin).start().await.unwrap();
    let node = network.node(0).unwrap();
    spawn_printer(&node);
    node.spawn("/user/reader", async |_: String, _: &mut Context| {}).unwrap();
    for member in ["/user/printer", "/user/reader"] {
        node.group("printers").join(member).unwrap();
    }
    let orders = node.journal::<u64>("orders", &Store::in_memory()).unwrap();
    let _follower = orders.share(&node.group("printers")).start().unwrap();
    for order in 0..10 {
        orders.append(&order).await.unwrap();
        sleep(Duration::from_secs(1)).await;
    }
    let all = reported(&node).await;
    assert_eq!(summary(&all), [(Code::JournalMemberFailing, "orders")]);
    for value in ["/user/reader", "printers", "not accepted"] {
        assert_mentions(&all[0], value);
    }
}

#[tokio::test(start_paused = true)]
async fn joining_node_does_not_report_group_as_empty() {
    let network = Network::pair().await.unwrap();
    let local = network.node(0).unwrap();
    let remote = network.node(1).unwrap();
    local.cluster().join([remote.address()]).await.unwrap();
    network.cut(0, 1).unwrap();
    let orders = local.journal::<u64>("orders", &Store::in_memory()).unwrap();
    orders.append(&1).await.unwrap();
    let follower = orders.share(&local.group("printers")).start().unwrap();
    sleep(Duration::from_secs(5)).await;
    assert!(follower.last_error().unwrap().contains("this node has not joined a cluster yet"));
    network.recover();
    sleep(Duration::from_secs(60)).await;
    assert_eq!(follower.last_error().unwrap(), "record 1: the group has no members");
}
