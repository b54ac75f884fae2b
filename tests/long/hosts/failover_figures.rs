//! Failover benchmark with real processes and default settings. Run it with `benches/failover`.
//!
//! The measurements are ignored tests, because they share the hosts of the other tests.
#![expect(clippy::print_stdout, reason = "the benchmark prints its figures")]

use std::env;
use std::time::Duration;

use tellwire::Node;
use tellwire::node::Context;
use tokio::time::{Instant, sleep};

use crate::driver::Hosts;
use crate::failover::{recover, secs, start, start_with_database};
use crate::workload::{OBSERVER, OVERLOAD, Records, SINGLETON, has_roster, now};

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    PowerOff,
    Partition,
}

#[tokio::test]
#[ignore = "a benchmark"]
async fn time_to_first_answer() {
    let size = usize::try_from(setting("TELLWIRE_NODES", 5)).unwrap();
    let name = "failover_figures::time_to_first_answer";
    let started = if env::var_os("TELLWIRE_THROUGH_DATABASE").is_some() {
        start_with_database(name, size).await
    } else {
        start(name, size).await
    };
    let Some((mut hosts, mut records)) = started else { return };
    for fault in [Fault::Kill, Fault::PowerOff, Fault::Partition] {
        let mut singleton = Vec::new();
        let mut entities = Vec::new();
        for _ in 0..setting("TELLWIRE_ROUNDS", 5) {
            let times = fail_oldest(&mut hosts, &mut records, fault).await;
            singleton.push(times[0]);
            entities.push(times[1]);
        }
        for (name, mut times) in [("singleton", singleton), ("slowest entity", entities)] {
            times.sort();
            let (median, longest) = (times[times.len() / 2], times[times.len() - 1]);
            println!(
                "figure: {size} nodes, {fault:?}, {name}: median {median:.2?}, longest {longest:.2?}"
            );
        }
    }
    assert_eq!(records.late_polls(), 0);
}

/// Applies a fault to the oldest member, which has the singleton and the shard coordinator. Returns
/// how long the singleton and the slowest entity take to answer again.
async fn fail_oldest(hosts: &mut Hosts, records: &mut Records, fault: Fault) -> [Duration; 2] {
    if records.activations()[SINGLETON].host == OBSERVER {
        hosts.kill(OBSERVER).await;
        recover(hosts, records).await;
        sleep(secs(5)).await;
    }
    // Vary the phase of the fault relative to the pulses and the asks.
    sleep(Duration::from_millis(fastrand::u64(..300))).await;
    let before = records.activations();
    let host = before[SINGLETON].host;
    let began = now();
    match fault {
        Fault::Kill => hosts.kill(host).await,
        Fault::PowerOff => hosts.crash(host).await,
        Fault::Partition => {
            hosts.filter(host, "input", "drop");
            hosts.filter(host, "output", "drop");
        }
    }
    let mut moved = records.wait_until_moved(&before, host).await;
    let singleton = moved.remove(SINGLETON).unwrap().since;
    let entities = moved.values().map(|activation| activation.since).max().unwrap_or(singleton);
    recover(hosts, records).await;
    [singleton - began, entities - began]
}

#[tokio::test]
#[ignore = "a benchmark"]
async fn gap_under_overload() {
    let name = "failover_figures::gap_under_overload";
    let Some((_hosts, mut records)) = start(name, 5).await else { return };
    let before = records.activations();
    records.take_longest_gap();
    std::fs::write(OVERLOAD, "").unwrap();
    sleep(secs(30)).await;
    let gap = records.take_longest_gap();
    let after = records.activations();
    let moved = before.iter().filter(|(name, activation)| after[*name] != **activation).count();
    let roster = if has_roster() { "with" } else { "without" };
    println!("figure: overload, {roster} a roster: longest gap {gap:.1?}, {moved} restarts");
    assert_eq!(records.late_polls(), 0);
}

#[tokio::test]
#[ignore = "a benchmark"]
async fn evictions_under_loss_and_pauses() {
    let size = usize::try_from(setting("TELLWIRE_NODES", 5)).unwrap();
    let name = "failover_figures::evictions_under_loss_and_pauses";
    let Some((mut hosts, mut records)) = start(name, size).await else { return };
    let all = hosts.all();
    let incarnations = hosts.incarnations(&all).await;
    let total =
        |records: &Records, name| all.iter().map(|host| records.status(name, *host)).sum::<u64>();
    let suspended_before = total(&records, "suspended");
    for host in &all {
        hosts.filter(*host, "input", "numgen random mod 100 < 5 drop");
    }
    let duration = secs(60 * setting("TELLWIRE_MINUTES", 60));
    let began = Instant::now();
    let mut pauses = 0;
    while began.elapsed() < duration {
        sleep(secs(8)).await;
        let host = fastrand::usize(1..=size);
        hosts.pause(host).await;
        sleep(secs(2)).await;
        hosts.resume(host).await;
        pauses += 1;
        assert!(records.late_polls() <= 1);
    }
    recover(&mut hosts, &mut records).await;
    let after = hosts.incarnations(&all).await;
    let replaced = incarnations.iter().filter(|incarnation| !after.contains(incarnation)).count();
    let suspended = Duration::from_millis(total(&records, "suspended") - suspended_before);
    let share = 100.0 * suspended.div_duration_f64(duration) / size as f64;
    println!(
        "figure: {size} nodes, {duration:?}, {pauses} pauses: {} evictions, {replaced} members \
         replaced, no lease for {share:.2}% of the time (including the pauses)",
        records.status("evictions", OBSERVER)
    );
}

#[tokio::test]
#[ignore = "a benchmark"]
async fn cost_of_the_gate() {
    let nodes = [single_node("true").await, single_node("false").await];
    assert!(nodes[0].cluster().explain().await.unwrap().failover.is_active());
    for target in ["singleton", "entity"] {
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..2_001 {
            for (node, times) in nodes.iter().zip(&mut times) {
                times.push(time_per_tell(node, target).await);
            }
        }
        let [with, without] = times.map(|mut times| {
            times.sort();
            times[times.len() / 2]
        });
        println!("figure: a local tell, {target}: {with:?} with a roster, {without:?} without");
    }
}

/// Starts a cluster of one node, whose singleton and entities answer each 0 and ignore the rest.
async fn single_node(has_roster: &str) -> Node {
    let node = Node::builder("Bench").listen("tcp://127.0.0.1:0");
    let node = node.setting("failover.enabled", has_roster).unwrap().start().await.unwrap();
    node.cluster().join([node.address()]).await.unwrap();
    let handler = async |number: u64, cx: &mut Context| {
        if number == 0 {
            cx.reply(&number).unwrap();
        }
    };
    node.singleton::<u64, _>(SINGLETON, move |_| handler).start().unwrap();
    node.entities::<u64, _>("k", move |_| handler).start().unwrap();
    node.entity("k", "0").ask::<u64, u64>(&0, secs(30)).await.unwrap();
    sleep(secs(2)).await;
    node
}

async fn time_per_tell(node: &Node, target: &str) -> Duration {
    const TELLS: u32 = 200;
    let (singleton, entity) = (node.group(SINGLETON), node.entity("k", "0"));
    let began = Instant::now();
    if target == "singleton" {
        for _ in 0..TELLS {
            singleton.send_any(&1_u64).await.unwrap();
        }
        singleton.ask_any::<u64, u64>(&0, secs(30)).await.unwrap();
    } else {
        for _ in 0..TELLS {
            entity.send(&1_u64).await.unwrap();
        }
        entity.ask::<u64, u64>(&0, secs(30)).await.unwrap();
    }
    began.elapsed() / TELLS
}

fn setting(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |value| value.parse().unwrap())
}
