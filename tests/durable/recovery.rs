//! How soon a cluster with a database URL serves again, in virtual time and with default settings.
//!
//! `cargo test --all-features --test durable recovery:: -- --nocapture` prints the times for the
//! table in `docs/reference/performance.md`.

use std::time::Duration;

use tellwire::membership::Phase;
use tellwire::node::Context;
use tellwire::settings::WhenDowned;
use tellwire::testkit::{DatabaseConnection, Network, SimulatedDatabase};
use tellwire::{Node, NodeBuilder, Settings};
use tokio::time::{Instant, sleep};

use crate::directory::host_counters;

#[tokio::test(start_paused = true)]
async fn graceful_replacement_of_all_hosts_is_quick_at_any_timing() {
    let mut rng = fastrand::Rng::with_seed(1);
    let mut longest = Duration::ZERO;
    for round in 0..30 {
        let site = Site::new(20).await;
        let [first, second] = site.cluster().await;
        // The newcomers must also go on if they are told to shut down after a failure.
        let mut settings = Settings::default();
        settings.cluster.when_downed = WhenDowned::ShutDown;
        let start = |index| site.start_with(index, |node| node.settings(settings.clone()));
        let mut pause = |most| sleep(Duration::from_millis(rng.u64(..most)));
        let first = tokio::spawn(first.stop());
        pause(300).await;
        let third = start(2).await;
        pause(500).await;
        let second = tokio::spawn(second.stop());
        pause(300).await;
        let fourth = start(3).await;
        assert!(first.await.unwrap() && second.await.unwrap(), "round {round}");
        longest = longest.max(third.time_to_serve().await.max(fourth.time_to_serve().await));
    }
    check("all hosts stop while their replacements start", longest, 2.0);
}

#[tokio::test(start_paused = true)]
async fn entities_in_memory_move_to_a_host_that_has_only_just_joined() {
    for latency in [20, 100, 150] {
        for step in 0..12 {
            let site = Site::new(latency).await;
            let [first, last] = site.cluster().await;
            first.host_tallies();
            last.host_tallies();
            sleep(10 * SECOND).await;
            assert_eq!(first.add_to_tallies(1).await, TALLIES);

            let first = tokio::spawn(first.stop());
            sleep(step * SECOND / 6).await;
            let new = site.start(2).await;
            new.host_tallies();
            last.until_known(&new).await;
            let is_clean = last.stop().await && first.await.unwrap();
            new.time_to_serve().await;
            let sum = new.add_to_tallies(0).await;
            assert_eq!((is_clean, sum), (true, TALLIES), "{latency} ms, step {step}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_joining_member_leaves_time_to_drain_the_queues() {
    let site = Site::new(20).await;
    let [host] = site.cluster().await;
    let work = async |_: &mut u64, _: u64, _: &mut Context| sleep(SECOND / 10).await;
    let kind =
        host.node.entities_with("worker", 0_u64, work).in_memory().shards(16).start().unwrap();
    let worker = host.node.entity("worker", "a");
    sleep(SECOND).await;
    worker.tell(&0_u64).unwrap();
    let new = site.start(1).await;
    host.until_known(&new).await;

    // The queue grows for as long as the host waits.
    let began = Instant::now();
    let stop = tokio::spawn(kind.stop(4 * SECOND));
    while !stop.is_finished() && worker.tell(&0_u64).is_ok() {
        sleep(SECOND / 15).await;
    }
    stop.await.unwrap();
    assert!(began.elapsed() < 2 * SECOND, "the stop took {:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn newcomer_that_the_last_voter_leaves_behind_forms_the_next_cluster() {
    let (mut left_behind, mut longest) = (0, Duration::ZERO);
    for step in 8..16 {
        let site = Site::new(50).await;
        let [old] = site.cluster().await;
        let cluster = old.node.cluster().state().cluster();
        let stop = tokio::spawn(old.stop());
        sleep(step * SECOND / 20).await;
        let mut settings = Settings::default();
        settings.cluster.when_downed = WhenDowned::ShutDown;
        let new = site.start_with(1, |node| node.settings(settings)).await;
        let stop = async {
            assert!(stop.await.unwrap(), "step {step}");
            new.time_to_serve().await
        };
        let mut has_joined = false;
        let watch = async {
            loop {
                has_joined |= new.node.cluster().state().cluster() == cluster;
                sleep(SECOND / 100).await;
            }
        };
        tokio::select! {
            time = stop => longest = longest.max(time),
            () = watch => {}
        }
        left_behind += u32::from(has_joined && new.node.cluster().state().cluster() != cluster);
    }
    assert!(left_behind > 0, "no roster has closed beside a newcomer");
    check("the last host stops while a newcomer joins", longest, 2.0);
}

#[tokio::test(start_paused = true)]
async fn shutdown_retries_the_release_until_its_deadline() {
    for (outage, is_released) in [(5, true), (25, false)] {
        let site = Site::new(1).await;
        let [Host { node, connection, .. }] = site.cluster().await;
        let restore = async {
            while node.cluster().phase() == Phase::Member {
                sleep(SECOND / 1000).await;
            }
            connection.cut();
            sleep(outage * SECOND).await;
            connection.restore();
        };
        let (report, ()) = tokio::join!(node.shutdown(20 * SECOND), restore);
        assert_eq!(report.is_clean(), is_released, "{report}");
        assert_eq!(site.start(1).await.time_to_serve().await < 2 * SECOND, is_released);
    }
}

#[tokio::test(start_paused = true)]
async fn successor_of_a_crashed_host_waits_for_one_lease() {
    for (event, downtime, limit) in [("immediate start", 0, 11.5), ("reboot", 30, 7.5)] {
        let site = Site::new(1).await;
        let [host] = site.cluster().await;
        site.kill(host).await;
        sleep(downtime * SECOND).await;
        check(event, site.start(1).await.time_to_serve().await, limit);
    }
}

#[tokio::test(start_paused = true)]
async fn minority_forms_the_next_cluster_after_one_lease() {
    let site = Site::new(1).await;
    let [healthy, second, third] = site.cluster().await;
    tokio::join!(site.kill(second), site.kill(third));
    sleep(SECOND).await;
    check("the majority crashes", SECOND + healthy.time_to_serve().await, 12.5);
}

#[tokio::test(start_paused = true)]
async fn flapping_database_only_delays_the_takeover() {
    let site = Site::new(1).await;
    let [host] = site.cluster().await;
    site.kill(host).await;
    sleep(30 * SECOND).await;
    let next = site.start(1).await;
    let flap = async {
        loop {
            sleep(2 * SECOND).await;
            next.connection.cut();
            sleep(SECOND * 6 / 5).await;
            next.connection.restore();
        }
    };
    tokio::select! {
        time = next.time_to_serve() => check("the database flaps", time, 17.0),
        () = flap => {}
    }
}

#[tokio::test(start_paused = true)]
async fn work_survives_a_short_outage_and_a_slow_database() {
    for latency in [0, 1_400, 2_200] {
        let mut site = Site::new(1).await;
        site.database = SimulatedDatabase::new().latency(Duration::from_millis(latency));
        let hosts = [site.start(0).await, site.start(1).await];
        sleep(60 * SECOND).await;
        assert!(hosts[0].node.cluster().explain().await.unwrap().failover.is_active());
        let suspended = || hosts.each_ref().map(|host| host.node.stats().suspended);
        let before = suspended();
        for offset in 0..10 {
            sleep(10 * SECOND + offset * SECOND / 10).await;
            if latency == 0 {
                for host in &hosts {
                    host.connection.cut();
                }
                sleep(4 * SECOND).await;
                for host in &hosts {
                    host.connection.restore();
                }
            }
        }
        assert_eq!(suspended(), before, "{latency} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn long_roster_lease_suspends_nothing() {
    let site = Site::new(1).await;
    let mut hosts = Vec::new();
    for index in 0..4 {
        let patient = |node: NodeBuilder| {
            let node = node.setting("failover.silence", "90s").unwrap();
            node.setting("failover.lease", "40s").unwrap()
        };
        hosts.push(site.start_with(index, patient).await);
    }
    sleep(120 * SECOND).await;
    hosts[3].time_to_serve().await;
    let suspended = || Vec::from_iter(hosts.iter().map(|host| host.node.stats().suspended));
    let before = suspended();
    sleep(30 * SECOND).await;
    assert_eq!(suspended(), before);
}

#[tokio::test(start_paused = true)]
async fn member_keeps_its_cluster_while_the_tie_lease_can_decide() {
    let site = Site::new(1).await;
    // The silence is longer than the lease that it would otherwise outlast.
    let patient = |node: NodeBuilder| node.setting("failover.silence", "20s").unwrap();
    let hosts = [site.start_with(0, patient).await, site.start_with(1, patient).await];
    sleep(5 * SECOND).await;
    let cluster = hosts[0].node.cluster().state().cluster();
    hosts[1].connection.cut();
    site.network.isolate(1).unwrap();
    sleep(SECOND).await;
    hosts[0].time_to_serve().await;
    assert_eq!(hosts[0].node.cluster().state().cluster(), cluster);
}

#[tokio::test(start_paused = true)]
async fn young_stray_takes_nothing_during_an_outage() {
    let site = Site::new(1).await;
    site.network.cut(0, 1).unwrap();
    let [host] = site.cluster().await;
    let laptop = site.start(1).await;
    sleep(8 * SECOND).await;
    host.connection.cut();
    sleep(50 * SECOND).await;
    let explanation = laptop.node.cluster().explain().await.unwrap().to_string();
    assert!(explanation.contains("failover.stray_wait"), "{explanation}");
    host.connection.restore();
    check("the database returns", host.time_to_serve().await, 2.0);
    assert_eq!(laptop.node.cluster().phase(), Phase::Joining);
}

#[tokio::test(start_paused = true)]
async fn one_renewal_across_an_outage_does_not_make_a_stray() {
    let site = Site::new(1).await;
    site.network.cut(0, 1).unwrap();
    let [host] = site.cluster().await;
    let next = site.start(1).await;
    sleep(SECOND).await;
    next.connection.cut();
    sleep(2 * SECOND).await;
    site.kill(host).await;
    sleep(10 * SECOND).await;
    next.connection.restore();
    assert!(next.time_to_serve().await < 9 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn deploy_without_contact_waits_as_long_as_the_setting_says() {
    for (wait, limit) in [("0s", 1.0), ("60s", 62.5)] {
        let site = Site::new(1).await;
        site.network.cut(0, 1).unwrap();
        let [old] = site.cluster().await;
        let new = site.start_with(1, |node| node.setting("failover.stray_wait", wait).unwrap());
        let new = new.await;
        sleep(40 * SECOND).await;
        old.stop().await;
        let time = new.time_to_serve().await;
        check(&format!("instances cannot reach each other, with {wait}"), time, limit);
        assert!(time.as_secs_f64() > limit - 3.0);
    }
}

#[tokio::test(start_paused = true)]
async fn raised_silence_does_not_delay_the_successor_of_a_lone_host() {
    let site = Site::new(1).await;
    let patient = |node: NodeBuilder| node.setting("failover.silence", "90s").unwrap();
    let host = site.start_with(0, patient).await;
    host.time_to_serve().await;
    sleep(6 * SECOND).await;
    site.kill(host).await;
    assert!(site.start_with(1, patient).await.time_to_serve().await < 12 * SECOND);
}

struct Site {
    network: Network,
    database: SimulatedDatabase,
}

struct Host {
    index: usize,
    node: Node,
    connection: DatabaseConnection,
}

impl Site {
    /// Creates a network with four free addresses, and this latency in milliseconds.
    async fn new(latency: u64) -> Self {
        let builder = Network::builder(4).trace_lines(0).invariants(Vec::new());
        let builder = builder.latency(Duration::from_millis(latency));
        let network = builder.each(|_, node| node.standalone()).start().await.unwrap();
        for index in 0..4 {
            network.crash(index).await.unwrap();
        }
        Self { network, database: SimulatedDatabase::new().latency(Duration::from_millis(1)) }
    }

    async fn cluster<const N: usize>(&self) -> [Host; N] {
        let mut hosts = Vec::new();
        for index in 0..N {
            hosts.push(self.start(index).await);
        }
        hosts[0].time_to_serve().await;
        sleep(6 * SECOND).await;
        hosts.try_into().ok().unwrap()
    }

    async fn start(&self, index: usize) -> Host {
        self.start_with(index, |node| node).await
    }

    async fn start_with(
        &self,
        index: usize,
        configure: impl FnOnce(NodeBuilder) -> NodeBuilder,
    ) -> Host {
        let address = self.network.address(index).unwrap();
        let builder = configure(Node::builder(address.system()).listen(address.endpoint()));
        let builder = builder.wall_clock(self.network.clock(index).unwrap());
        let connection = self.database.connect();
        let builder = builder.transport(self.network.transport(index).unwrap());
        let node = builder.start_in(connection.store()).await.unwrap();
        host_counters(&node);
        Host { index, node, connection }
    }

    /// Ends a process without leaving the cluster or releasing anything.
    async fn kill(&self, host: Host) {
        host.connection.cut();
        self.network.isolate(host.index).unwrap();
        host.node.shutdown(Duration::ZERO).await;
    }
}

impl Host {
    /// Returns whether the shutdown was clean.
    async fn stop(self) -> bool {
        self.node.shutdown(20 * SECOND).await.is_clean()
    }

    async fn until_known(&self, other: &Self) {
        while self.node.cluster().state().member(&other.node.unique_address()).is_none() {
            sleep(SECOND / 100).await;
        }
    }

    /// Hosts counters that exist only in memory.
    fn host_tallies(&self) {
        let add = async |sum: &mut u64, amount: u64, cx: &mut Context| {
            *sum += amount;
            cx.reply(sum)
        };
        self.node.entities_with("tally", 0_u64, add).in_memory().shards(16).start().unwrap();
    }

    /// Adds `amount` to each tally, and returns the sum of the tallies.
    async fn add_to_tallies(&self, amount: u64) -> u64 {
        let mut sum = 0;
        for key in 0..TALLIES {
            let tally = self.node.entity("tally", &key.to_string());
            sum += tally.ask::<u64, u64>(&amount, 30 * SECOND).await.unwrap();
        }
        sum
    }

    async fn time_to_serve(&self) -> Duration {
        let began = Instant::now();
        let counter = self.node.entity("counter", "a");
        while counter.ask::<u64, u64>(&0, 30 * SECOND).await.is_err() {
            let explanation = self.node.cluster().explain().await.unwrap();
            assert!(began.elapsed() < 120 * SECOND, "{explanation}");
            sleep(SECOND / 20).await;
        }
        began.elapsed()
    }
}

#[expect(clippy::print_stdout, reason = "the manual quotes these times")]
#[track_caller]
fn check(event: &str, time: Duration, limit: f64) {
    println!("{event}: {:.1} s", time.as_secs_f64());
    assert!(time.as_secs_f64() <= limit, "{event}: {time:?}");
}

const TALLIES: u64 = 20;
const SECOND: Duration = Duration::from_secs(1);
