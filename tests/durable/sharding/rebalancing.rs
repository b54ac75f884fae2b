//! Tests of shard rebalancing and shutdown handoff with slow handlers, large states and node
//! failures.

use std::sync::Arc;
use std::time::Duration;

use tellwire::event::Reason;
use tellwire::node::{AskError, Context};
use tellwire::testkit::Network;
use tokio::time::{Instant, sleep};

use super::{
    DELAY_UNIT, WAIT, add, add_to, dead_letters, host, reset_checker, settle, shard_counts, start,
};

/// Guarantee: state-handoff.
#[tokio::test(start_paused = true)]
async fn shutdown_hands_off_all_shards_promptly() {
    let (network, hosts) = start(3).await;
    settle(&hosts, &[21, 21, 22]).await;
    let nodes = network.nodes();
    assert!(add_to(&nodes[0], 6_400, 1).await.iter().all(|sum| *sum == 1));
    for leaving in [0, 1] {
        let started_at = Instant::now();
        let report = nodes[leaving].shutdown(Duration::from_secs(30)).await;
        assert!(report.in_time && report.has_left, "{report}");
        assert!(started_at.elapsed() < Duration::from_secs(10), "{:?}", started_at.elapsed());
        assert!(add_to(&nodes[2], 6_400, 0).await.iter().all(|sum| *sum == 1), "{leaving}");
    }
    assert_eq!(shard_counts(&hosts), [0, 0, 64]);
    assert_eq!(dead_letters(&network), 0);
}

#[tokio::test(start_paused = true)]
async fn ask_latency_stays_low_while_shards_move() {
    let (network, mut hosts) = start(3).await;
    settle(&hosts, &[21, 21, 22]).await;
    let nodes = network.nodes();
    add_to(&nodes[0], 1_000, 1).await;
    let tasks = (0..100).map(|key: usize| {
        let entity = nodes[0].entity("k", &key.to_string());
        tokio::spawn(async move {
            let mut max_latency = Duration::ZERO;
            for _ in 0..1_000 {
                let started_at = Instant::now();
                assert_eq!(entity.ask::<u64, u64>(&0, WAIT).await, Ok(1));
                max_latency = max_latency.max(started_at.elapsed());
                sleep(Duration::from_millis(5)).await;
            }
            max_latency
        })
    });
    let tasks: Vec<_> = tasks.collect();
    sleep(Duration::from_millis(500)).await;
    hosts.pop().unwrap().stop(WAIT).await;
    sleep(Duration::from_millis(500)).await;
    hosts.push(host(&nodes[2]));
    for task in tasks {
        let max_latency = task.await.unwrap();
        assert!(max_latency < Duration::from_millis(100), "{max_latency:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_host_shuts_down_without_waiting() {
    let (network, _hosts) = start(1).await;
    let node = network.node(0).unwrap();
    add_to(&node, 100, 1).await;
    let started_at = Instant::now();
    assert!(node.shutdown(Duration::from_secs(30)).await.in_time);
    assert!(started_at.elapsed() < Duration::from_secs(2), "{:?}", started_at.elapsed());
}

#[tokio::test(start_paused = true)]
async fn slow_message_delays_only_its_own_shard() {
    let (network, mut hosts) = start(2).await;
    settle(&hosts, &[32, 32]).await;
    hosts.pop().unwrap().stop(WAIT).await;
    settle(&hosts, &[64]).await;
    let node = network.node(0).unwrap();
    let slow: Vec<_> = (0..64).map(|key| node.entity("k", &key.to_string())).collect();
    let tasks = slow.iter().map(|entity| {
        let entity = entity.clone();
        tokio::spawn(
            async move { entity.ask::<u64, u64>(&(20_000 * DELAY_UNIT + 1), 10 * WAIT).await },
        )
    });
    let tasks: Vec<_> = tasks.collect();
    hosts.push(host(&network.node(1).unwrap()));
    sleep(Duration::from_secs(2)).await;
    let early = shard_counts(&hosts)[1];
    // About a third of the 32 shards that must move have no entities.
    assert!(early > 7, "shards without entities have moved: {early}");
    for task in tasks {
        assert_eq!(task.await.unwrap(), Ok(1));
    }
    settle(&hosts, &[32, 32]).await;
    assert!(add_to(&node, 64, 0).await.iter().all(|sum| *sum == 1));
    assert_eq!(dead_letters(&network), 0);
}

#[tokio::test(start_paused = true)]
async fn stuck_handler_blocks_neither_shutdown_nor_other_shards() {
    let (network, hosts) = start(3).await;
    settle(&hosts, &[21, 21, 22]).await;
    let nodes = network.nodes();
    assert!(add_to(&nodes[0], 300, 1).await.iter().all(|sum| *sum == 1));
    let owner_of = |key: usize| nodes[0].entity("k", &key.to_string()).location();
    let stuck = (0..300).find(|key| owner_of(*key) == Some(nodes[2].address())).unwrap();
    nodes[0].entity("k", &stuck.to_string()).tell(&(3_600_000 * DELAY_UNIT)).unwrap();
    sleep(Duration::from_millis(100)).await;
    let started_at = Instant::now();
    nodes[2].shutdown(Duration::from_secs(4)).await;
    assert!(started_at.elapsed() < Duration::from_secs(5), "{:?}", started_at.elapsed());
    // The cancelled turn never recorded its end in `OwnershipChecker`.
    reset_checker();
    let sums = add_to(&nodes[0], 300, 0).await;
    let lost = sums.iter().filter(|sum| **sum != 1).count();
    assert!(
        sums[stuck] == 0 && lost < 20,
        "{lost} states were lost; only the stuck shard may lose any"
    );
}

#[tokio::test(start_paused = true)]
async fn ask_aborted_by_shutdown_counts_as_unhandled_and_is_not_retried() {
    for asks_entity in [true, false] {
        let (network, hosts) = start(3).await;
        settle(&hosts, &[21, 21, 22]).await;
        let nodes = network.nodes();
        let never = async |_: u64, _: &mut Context| std::future::pending::<()>().await;
        let actor = nodes[2].spawn("/user/never", never).unwrap();
        let entities = (0..300).map(|key| nodes[0].entity("k", &key.to_string()));
        let entity = entities
            .into_iter()
            .find(|entity| entity.location() == Some(nodes[2].address()))
            .unwrap();
        let request = async {
            if asks_entity {
                entity.ask::<u64, u64>(&(30_000 * DELAY_UNIT), 20 * WAIT).await
            } else {
                Ok(nodes[0].resolve(actor.path()).unwrap().ask(&0_u64, 20 * WAIT).await?)
            }
        };
        let shutdown = async {
            sleep(Duration::from_millis(100)).await;
            let report = nodes[2].shutdown(2 * WAIT).await;
            reset_checker();
            report
        };
        let (result, report) = tokio::join!(request, shutdown);
        assert_eq!((result, report.unhandled), (Err(AskError::Failed(Reason::NoReply).into()), 1));
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_large_shard_transfers_arrive_intact() {
    const KEYS: u64 = 96;
    const SIZE: u64 = 600_000;
    let (network, _hosts) = start(2).await;
    let nodes = network.nodes();
    let work = async |text: &mut String, millis: u64, cx: &mut Context| {
        drop(cx.reply(&(text.len() as u64)));
        text.extend((text.len() as u64..SIZE).map(|_| 'x'));
        sleep(Duration::from_millis(millis)).await;
    };
    let host = |node: usize| {
        nodes[node].entities_with("g", String::new(), work).in_memory().shards(16).start().unwrap()
    };
    let ask = async |key: u64, millis: u64| {
        nodes[1].entity("g", &key.to_string()).ask::<u64, u64>(&millis, 10 * WAIT).await
    };
    let leaving = host(0);
    let staying = host(1);
    sleep(WAIT).await;
    // Each shard finishes its turns at a different time, while parts of earlier transfers are still
    // in flight.
    for key in 0..KEYS {
        assert_eq!(ask(key, 0).await, Ok(0));
    }
    for key in 0..KEYS {
        nodes[1].entity("g", &key.to_string()).tell(&(1_000 - key)).unwrap();
    }
    sleep(Duration::from_millis(100)).await;
    leaving.stop(10 * WAIT).await;
    for key in 0..KEYS {
        assert_eq!(ask(key, 0).await, Ok(SIZE), "{key}");
    }
    assert_eq!(staying.local_count() as u64, KEYS);
}

#[tokio::test(start_paused = true)]
async fn shard_with_oversized_state_does_not_move() {
    let (network, _hosts) = start(2).await;
    let nodes = network.nodes();
    let grow = async |text: &mut String, size: u64, cx: &mut Context| {
        text.extend((0..size).map(|_| 'x'));
        cx.reply(&(text.len() as u64)).unwrap();
    };
    let host = |node: usize| {
        nodes[node].entities_with("g", String::new(), grow).in_memory().shards(16).start().unwrap()
    };
    let mut hosts = vec![host(0)];
    let ask = async |key: &str, size: u64| {
        nodes[0].entity("g", key).ask::<u64, u64>(&size, 10 * WAIT).await.unwrap()
    };
    ask("large", 20 << 20).await;
    for key in 0..100 {
        ask(&key.to_string(), 1_000).await;
    }
    let large = nodes[0].entity("g", "large");
    hosts.push(host(1));
    sleep(Duration::from_secs(30)).await;
    assert_eq!(shard_counts(&hosts), [8, 8]);
    assert_eq!(large.location(), Some(nodes[0].address()));
    assert_eq!(ask("large", 0).await, 20 << 20);
    for key in 0..100 {
        assert_eq!(ask(&key.to_string(), 0).await, 1_000);
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_hands_off_all_shards_just_after_coordinator_crash() {
    let (network, hosts) = start(5).await;
    settle(&hosts, &[12, 13, 13, 13, 13]).await;
    let nodes = network.nodes();
    add_to(&nodes[1], 500, 1).await;
    let owner_of = |key: usize| nodes[1].entity("k", &key.to_string()).location();
    let lost: Vec<_> = (0..500).filter(|key| owner_of(*key) == Some(nodes[0].address())).collect();
    network.crash(0).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let report = nodes[2].shutdown(Duration::from_secs(20)).await;
    assert_eq!(hosts[2].shards(), [], "{report}");
    for (key, sum) in add_to(&nodes[1], 500, 0).await.into_iter().enumerate() {
        assert_eq!(sum, u64::from(!lost.contains(&key)), "{key}");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_entities_on_leaving_node_use_deadline_without_blocking_others() {
    for (seconds, deadline) in [(7, 20), (25, 120)] {
        reset_checker();
        let (network, _hosts) = start(2).await;
        let nodes = network.nodes();
        let hosts = [0, 1]
            .map(|node| nodes[node].entities_with("w", 0_u64, add).in_memory().start().unwrap());
        settle(&hosts, &[512, 512]).await;
        let entity = |key: u64| nodes[0].entity("w", &key.to_string());
        for key in 0..400 {
            entity(key).tell(&1_u64).unwrap();
        }
        // Put some slow entities into each batch of shards.
        for key in 0..60 {
            entity(key).tell(&(seconds * 1_000 * DELAY_UNIT)).unwrap();
        }
        sleep(Duration::from_millis(100)).await;
        let leaving = nodes[1].shutdown(Duration::from_secs(deadline));
        let (report, ()) = tokio::join!(leaving, async {
            sleep(Duration::from_secs(6)).await;
            assert!(hosts[1].shards().len() <= 60, "{} are left", hosts[1].shards().len());
        });
        assert!(report.is_clean(), "{report}");
        for key in 0..400 {
            assert_eq!(entity(key).ask::<u64, u64>(&0, WAIT).await, Ok(1), "{key}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn partly_connected_node_hands_off_all_shards_or_reports_failure() {
    // Node 0 runs the coordinator. The other hosts still reach the coordinator and follow its
    // commands.
    for lost in [0, 1] {
        reset_checker();
        let (network, hosts) = start(4).await;
        settle(&hosts, &[16; 4]).await;
        let nodes = network.nodes();
        add_to(&nodes[3], 300, 1).await;
        let owner_of = |key: usize| nodes[3].entity("k", &key.to_string()).location();
        let owned_keys: Vec<_> =
            (0..300).filter(|key| owner_of(*key) == Some(nodes[2].address())).collect();
        network.cut(2, lost).unwrap();
        sleep(Duration::from_secs(1)).await;
        let report = nodes[2].shutdown(Duration::from_secs(30)).await;
        network.recover();
        let sums = add_to(&nodes[3], 300, 0).await;
        let has_all = owned_keys.iter().all(|key| sums[*key] == 1);
        assert!(has_all || lost == 0 && !report.in_time, "without {lost}: {report}");
    }
}

#[tokio::test(start_paused = true)]
async fn stateless_entity_is_dropped_before_its_successor_starts() {
    let network = Network::builder(2).seeds([0]).latency(Duration::from_millis(50));
    let network = network.start().await.unwrap();
    network.members().all_up(2).await;
    let nodes = network.nodes();
    let alive = Arc::new(());
    let host = |node: &tellwire::Node| {
        let alive = Arc::downgrade(&alive);
        let factory = move |_| {
            let alive = alive.upgrade();
            move |_: u32, _: &mut Context| {
                assert!(alive.is_some());
                std::future::ready(())
            }
        };
        node.entities::<u32, _>("k", factory).shards(16).start().unwrap()
    };
    let hosts = [host(&nodes[0])];
    settle(&hosts, &[16]).await;
    for key in 0..100 {
        nodes[0].entity("k", &key.to_string()).tell(&1_u32).unwrap();
    }
    sleep(WAIT).await;
    assert_eq!(Arc::strong_count(&alive), 101);
    let next = host(&nodes[1]);
    while next.shards().is_empty() {
        sleep(Duration::from_millis(1)).await;
    }
    assert!(Arc::strong_count(&alive) < 101);
}

#[tokio::test(start_paused = true)]
async fn dropped_nodes_release_their_entity_factories() {
    let network = Network::builder(2).seeds([0]).start().await.unwrap();
    network.members().all_up(2).await;
    let nodes = network.nodes();
    let dependency = Arc::new(());
    let host = |node: &tellwire::Node| {
        let dependency = Arc::clone(&dependency);
        let factory = move |_| {
            assert!(Arc::strong_count(&dependency) > 1);
            async |number: u32, cx: &mut Context| cx.reply(&number)
        };
        node.entities::<u32, _>("k", factory).shards(16).start().unwrap()
    };
    let hosts = [host(&nodes[0]), host(&nodes[1])];
    settle(&hosts, &[8, 8]).await;
    for (key, node) in (0..32).zip(nodes.iter().cycle()) {
        let entity = node.entity("k", &key.to_string());
        assert_eq!(entity.ask::<u32, u32>(&key, WAIT).await.unwrap(), key);
    }
    drop((hosts, nodes, network));
    sleep(WAIT).await;
    assert_eq!(Arc::strong_count(&dependency), 1);
}
