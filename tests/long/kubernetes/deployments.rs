//! Tests of the example's Deployment: formation, ties, outages, rollouts and permissions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use serde_json::{Value, json};
use tellwire::Node;
use tokio::time::sleep;

use crate::control_plane::{AUDIT_LOG, PODS, ROLE};
use crate::kubelet::name_of;
use crate::leases::create_unused_lease;
use crate::shop::Shop;
use crate::{SECOND, until};

/// Guarantee: kubernetes-cluster.
#[tokio::test]
#[expect(clippy::print_stdout, reason = "prints the measured time")]
async fn five_pods_that_start_at_once_form_one_cluster() {
    let name = "deployments::five_pods_that_start_at_once_form_one_cluster";
    let Some(mut shop) = Shop::start(name).await else { return };
    let mut times = Vec::new();
    for round in 0..20 {
        shop.scale(5).await;
        let list = async || shop.kubelet.list().await.unwrap();
        let first = name_of(&until("five pods", list, |pods| pods.len() == 5).await[0]).to_owned();
        let started = Instant::now();
        if round % 5 == 0 {
            // The others form a cluster before they learn of the first pod, which cannot reach
            // them.
            shop.kubelet.withheld = Some(first.clone());
            shop.kubelet.sync().await;
            shop.cut_off(&first);
            shop.until_members(4).await;
            shop.kubelet.withheld = None;
            let log = async || {
                assert!(!shop.views().await.contains_key(&first));
                shop.kubelet.pods[&first].process.output()
            };
            until("the refusal of the lease", log, |log| log.contains("the lease is held")).await;
            shop.plane.network.heal();
            shop.until_members(5).await;
        } else {
            shop.until_members(5).await;
            times.push(started.elapsed());
        }
        shop.reset().await;
    }
    times.sort();
    println!("five pods were up after {times:.1?}");
}

#[tokio::test]
async fn exactly_one_of_two_pods_continues_after_a_crash_or_a_partition() {
    let name = "deployments::exactly_one_of_two_pods_continues_after_a_crash_or_a_partition";
    let Some(mut shop) = Shop::start(name).await else { return };
    for (fault, cost) in [("kill", "3"), ("kill", "2"), ("cut", "3")] {
        shop.scale(2).await;
        let before = shop.until_settled(2).await;
        let run = until("the singleton", async || shop.run_of("singleton").await, Option::is_some);
        let first_run = run.await;
        let victim = shop.pod_with_cost(cost).await;
        match fault {
            "cut" => shop.cut_off(&victim),
            _ => shop.kubelet.pods.get_mut(&victim).unwrap().process.kill().await.unwrap(),
        }
        let after = shop.until_members(1).await;
        assert_eq!(after.values().next().unwrap().cluster, before[&victim].cluster);
        let has_moved = cost == "3" && !after.contains_key(&victim);
        let is_expected = |run: &Option<u64>| run.is_some() && (*run > first_run) == has_moved;
        until("the singleton", async || shop.run_of("singleton").await, is_expected).await;
        if fault == "cut" {
            assert_eq!(shop.observe_for(20).await.len(), 1, "the loser must not form a cluster");
            shop.plane.network.heal();
            shop.until_members(2).await;
        }
        shop.reset().await;
    }
}

/// Guarantee: healing.
#[tokio::test]
#[expect(clippy::print_stdout, reason = "prints the measured time")]
async fn replacements_for_two_of_three_pods_serve_without_an_operator() {
    let name = "deployments::replacements_for_two_of_three_pods_serve_without_an_operator";
    let Some(mut shop) = Shop::start(name).await else { return };
    shop.scale(3).await;
    shop.until_settled(3).await;
    let run = until("the singleton", async || shop.run_of("singleton").await, Option::is_some);
    let first_run = run.await;
    // The machine of the two oldest pods dies, and Kubernetes deletes them.
    for pod in [shop.pod_with_cost("3").await, shop.pod_with_cost("2").await] {
        shop.cut_off(&pod);
        shop.kubelet.pods.get_mut(&pod).unwrap().process.kill().await.unwrap();
        shop.plane.admin.send("DELETE", &format!("{PODS}/{pod}"), &Value::Null).await;
    }
    let started = Instant::now();
    let next_run = async || {
        shop.kubelet.sync().await;
        shop.run_of("singleton").await
    };
    until("the next run", next_run, |run| *run > first_run).await;
    println!("the singleton answered after {:.1?}", started.elapsed());
    shop.until_settled(3).await;
}

#[tokio::test]
async fn budget_allows_the_eviction_of_pods_that_are_not_ready() {
    let name = "deployments::budget_allows_the_eviction_of_pods_that_are_not_ready";
    let Some(mut shop) = Shop::start(name).await else { return };
    shop.set_variable("SHOP_MINIMUM_MEMBERS", "9").await;
    shop.scale(3).await;
    let running = async || {
        shop.kubelet.sync().await;
        let pods = shop.kubelet.list().await.unwrap();
        Vec::from_iter(pods.into_iter().filter(|pod| pod["status"]["phase"] == "Running"))
    };
    let pods = until("three pods", running, |pods| pods.len() == 3).await;
    let name = name_of(&pods[0]);
    let eviction =
        json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": name } });
    shop.plane.admin.send("POST", &format!("{PODS}/{name}/eviction"), &eviction).await;
}

/// Guarantee: kubernetes-cluster.
#[tokio::test]
async fn outage_of_the_api_server_suspends_singletons_but_keeps_the_cluster() {
    let name = "deployments::outage_of_the_api_server_suspends_singletons_but_keeps_the_cluster";
    let Some(mut shop) = Shop::start(name).await else { return };
    shop.scale(3).await;
    let before = shop.until_settled(3).await;
    let leased =
        until("the singleton", async || shop.run_of("leased").await, Option::is_some).await;
    let first_seed = shop.pod_with_cost("3").await;
    let plain =
        until("the singleton", async || shop.run_of("singleton").await, Option::is_some).await;
    shop.plane.kill_api_server().await;
    let mut suspended = before.clone();
    for view in suspended.values_mut() {
        view.has_roster = false;
    }
    assert_eq!(shop.observe_for(20).await, suspended);
    assert_eq!(shop.run_of("leased").await, None);
    assert_eq!(shop.run_of("singleton").await, None);

    // When the server returns, the cluster's lease has expired, and the first seed is alone.
    shop.cut_off(&first_seed);
    assert_eq!(shop.observe_for(40).await.len(), 2);
    shop.plane.start_api_server().await;
    until("the next run", async || shop.run_of("leased").await, |run| *run > leased).await;
    until("the next run", async || shop.run_of("singleton").await, |run| *run > plain).await;
    assert_eq!(shop.observe_for(15).await.len(), 2);
    shop.plane.network.heal();
    assert_eq!(shop.until_settled(3).await, before);
}

/// Guarantee: kubernetes-cluster.
#[tokio::test]
async fn rollout_and_scale_down_fail_no_ask_and_move_the_singleton_once() {
    let name = "deployments::rollout_and_scale_down_fail_no_ask_and_move_the_singleton_once";
    let Some(mut shop) = Shop::start(name).await else { return };
    shop.scale(5).await;
    let old = shop.until_settled(5).await;
    shop.pod_with_cost("3").await;
    let load = Load::start(&shop.client);
    shop.set_variable("RELEASE", "2").await;
    let old_pods = async || {
        shop.views().await;
        old.keys().filter(|pod| shop.kubelet.pods.contains_key(*pod)).count()
    };
    until("the rollout", old_pods, |count| *count == 0).await;
    shop.until_settled(5).await;
    for cost in ["3", "2", "1"] {
        shop.pod_with_cost(cost).await;
    }
    shop.scale(2).await;
    let pods = async || (shop.views().await, shop.kubelet.pods.len()).1;
    until("the scale-down", pods, |count| *count == 2).await;
    let new = shop.until_settled(2).await;
    assert_eq!(load.stop().await.len(), 2, "the singleton has two runs");
    assert_eq!(old.values().next().unwrap().cluster, new.values().next().unwrap().cluster);
    assert!(shop.kubelet.have_exited_cleanly().await);
}

#[tokio::test]
async fn role_of_the_manifest_has_exactly_the_verbs_that_pods_use() {
    let name = "deployments::role_of_the_manifest_has_exactly_the_verbs_that_pods_use";
    let Some(mut shop) = Shop::start(name).await else { return };
    create_unused_lease(&shop.plane).await;
    shop.scale(3).await;
    shop.until_settled(3).await;
    shop.observe_for(6).await;
    let mut granted = BTreeSet::new();
    for rule in shop.plane.admin.get(ROLE).await["rules"].as_array().unwrap() {
        let verbs = rule["verbs"].as_array().unwrap().iter();
        granted.extend(verbs.map(|verb| format!("{verb} {}", rule["resources"][0])));
    }
    let log = std::fs::read_to_string(AUDIT_LOG).unwrap();
    let events = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let used = events.map(|event| format!("{} {}", event["verb"], event["objectRef"]["resource"]));
    assert_eq!(used.collect::<BTreeSet<_>>(), granted);
}

/// Keeps asking the singleton, the group and the entities. Every ask must succeed.
struct Load {
    should_stop: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<BTreeSet<u64>>,
}

impl Load {
    fn start(client: &Node) -> Self {
        let should_stop = Arc::new(AtomicBool::new(false));
        Self { task: tokio::spawn(Self::run(client.clone(), should_stop.clone())), should_stop }
    }

    async fn run(client: Node, should_stop: Arc<AtomicBool>) -> BTreeSet<u64> {
        let wait = 20 * SECOND;
        let (singleton, workers) = (client.group("singleton"), client.group("workers"));
        let mut runs = BTreeSet::new();
        for number in (0_u64..).take_while(|_| !should_stop.load(Ordering::Relaxed)) {
            let entity = client.entity("counter", &(number % 20).to_string());
            let (run, worker, count) = tokio::join!(
                singleton.ask_any::<(), u64>(&(), wait),
                workers.ask_any::<(), u64>(&(), wait),
                entity.ask::<(), u64>(&(), wait)
            );
            runs.insert(run.unwrap());
            worker.unwrap();
            assert_eq!(count.unwrap(), number / 20 + 1, "an entity has lost its state");
            sleep(SECOND / 100).await;
        }
        runs
    }

    /// Returns the run numbers of the singleton.
    async fn stop(self) -> BTreeSet<u64> {
        self.should_stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap()
    }
}
