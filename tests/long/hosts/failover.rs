//! Failover of real processes: crashes, firewall rules and pauses.
//!
//! These tests check outcomes. The simulations assert the times, and `failover_figures` measures
//! them.

use std::time::Duration;

use tokio::time::sleep;

use crate::driver::Hosts;
use crate::driver::isolated_hosts;
use crate::network::address;
use crate::workload::{OBSERVER, Records, SINGLETON};

/// Starts `size` nodes with the workload, if the named test is running in its own namespaces.
pub(crate) async fn start(test: &str, size: usize) -> Option<(Hosts, Records)> {
    start_on(isolated_hosts(test, size).await?).await
}

/// Like [`start`], but the nodes have only the URL of a database.
pub(crate) async fn start_with_database(test: &str, size: usize) -> Option<(Hosts, Records)> {
    start_on(isolated_hosts(test, size).await?.with_database()?).await
}

async fn start_on(hosts: Hosts) -> Option<(Hosts, Records)> {
    let mut hosts = hosts.with_workload();
    let mut records = Records::open();
    // The observer joins last, so that it never has the singleton.
    let others = Vec::from_iter(hosts.all().into_iter().filter(|host| *host != OBSERVER));
    for host in &others {
        hosts.start(*host);
    }
    assert!(hosts.wait_single_cluster(&others, secs(120)).await.is_some());
    recover(&mut hosts, &mut records).await;
    Some((hosts, records))
}

/// Ends all faults, and waits until all nodes have their share of the work.
pub(crate) async fn recover(hosts: &mut Hosts, records: &mut Records) {
    hosts.recover().await;
    assert!(hosts.wait_single_cluster(&hosts.all(), secs(90)).await.is_some());
    records.wait_until_steady(&hosts.all()).await;
}

#[tokio::test]
async fn killed_process_is_evicted_and_its_work_moves() {
    let name = "failover::killed_process_is_evicted_and_its_work_moves";
    let Some((mut hosts, mut records)) = start(name, 5).await else { return };
    let before = records.activations();
    let host = before[SINGLETON].host;
    hosts.kill(host).await;
    let moved = records.wait_until_moved(&before, host).await;
    sleep(secs(2)).await;
    let mut expected = before;
    expected.extend(moved);
    assert_eq!(records.activations(), expected, "all other work stays");
    assert_eq!(records.status("evictions", OBSERVER), 1);
    recover(&mut hosts, &mut records).await;
    assert_eq!(records.late_polls(), 0);
}

#[cfg(feature = "database")]
#[tokio::test]
async fn hosts_with_only_a_database_form_a_cluster_and_fail_over() {
    let name = "failover::hosts_with_only_a_database_form_a_cluster_and_fail_over";
    let Some((mut hosts, mut records)) = start_with_database(name, 5).await else { return };
    let before = records.activations();
    let host = before[SINGLETON].host;
    hosts.kill(host).await;
    records.wait_until_moved(&before, host).await;
    recover(&mut hosts, &mut records).await;
    assert_eq!(records.late_polls(), 0);
}

#[tokio::test]
async fn node_behind_a_rejecting_firewall_is_evicted_and_never_polled_again() {
    let name = "failover::node_behind_a_rejecting_firewall_is_evicted_and_never_polled_again";
    let Some((mut hosts, mut records)) = start(name, 5).await else { return };
    let rules: [&[_]; 3] =
        [&[("input", RESET)], &[("input", RESET), ("output", RESET)], &[("input", ICMP)]];
    for (rules, evictions) in rules.into_iter().zip(1..) {
        let before = records.activations();
        let host = before[SINGLETON].host;
        for (hook, rule) in rules {
            hosts.filter(host, hook, rule);
        }
        records.wait_until_moved(&before, host).await;
        recover(&mut hosts, &mut records).await;
        assert_eq!(records.status("evictions", OBSERVER), evictions);
    }
    assert_eq!(records.late_polls(), 0);
}

#[tokio::test]
async fn one_rejected_link_or_a_closed_port_evicts_no_member() {
    let name = "failover::one_rejected_link_or_a_closed_port_evicts_no_member";
    let Some((mut hosts, mut records)) = start(name, 5).await else { return };
    let before = records.activations();
    // Host 3 keeps its links but refuses new ones, as without a listener or free descriptors.
    hosts.filter(3, "input", "tcp flags == syn reject with tcp reset");
    hosts.filter(4, "input", &format!("ip saddr {} {RESET}", address(1)));
    sleep(secs(5)).await;
    recover(&mut hosts, &mut records).await;
    assert_eq!(records.activations(), before);
}

/// Guarantee: process-pause.
#[tokio::test]
async fn pauses_of_up_to_eight_seconds_lose_no_state() {
    let name = "failover::pauses_of_up_to_eight_seconds_lose_no_state";
    let Some((mut hosts, mut records)) = start(name, 5).await else { return };
    let before = records.activations();
    for paused in [&[before[SINGLETON].host][..], &[1, 2, 3], &[1, 2, 3, 4, 5]] {
        for seconds in [1, 3, 8] {
            for host in paused {
                hosts.pause(*host).await;
            }
            sleep(secs(seconds)).await;
            recover(&mut hosts, &mut records).await;
            assert_eq!(records.activations(), before, "{paused:?} for {seconds} s");
        }
    }
}

/// Guarantee: single-instance.
#[tokio::test]
async fn process_that_resumes_after_its_eviction_handles_no_queued_message() {
    let name = "failover::process_that_resumes_after_its_eviction_handles_no_queued_message";
    let Some((mut hosts, mut records)) = start(name, 5).await else { return };
    let before = records.activations();
    let host = before[SINGLETON].host;
    hosts.pause(host).await;
    records.wait_until_moved(&before, host).await;
    recover(&mut hosts, &mut records).await;
    // The pause may have interrupted a poll that had already passed the gate.
    assert!(records.late_polls() <= 1, "{}", records.late_polls());
}

pub(crate) fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const RESET: &str = "meta l4proto tcp tcp flags & rst == 0 reject with tcp reset";
const ICMP: &str = "meta l4proto tcp reject with icmp port-unreachable";
