//! Deterministic tests of the coordinator and host state machines. Messages are lost only when a
//! test requests it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::address::UniqueAddress;
use crate::entity::pdu::{Body, Cargo, EntityAnswer, EntityPdu, Holdings, Order, Shards};
use crate::entity::{Ask, Coordinator, Duty, Host, HostStep, Offer, Standing, View};

/// A coordinator and its hosts, with immediate message delivery.
struct Cluster {
    now: Instant,
    coordinator: Coordinator,
    hosts: BTreeMap<UniqueAddress, Host>,
    view: View,
    /// The number of active entities in each shard.
    active: u32,
    /// The shards whose entities never finish.
    stuck: BTreeSet<u16>,
    /// The members that receive no messages.
    unresponsive: BTreeSet<UniqueAddress>,
    /// The time and shard of each accepted transfer, in chronological order.
    moved: Vec<(Duration, u16)>,
    /// The number of commands sent. `broadcasts` counts the ownership changes that a host would
    /// publish to all members.
    commands: usize,
    broadcasts: usize,
    started_at: Instant,
}

impl Cluster {
    fn new(hosts: u32) -> Self {
        Self::with_shards(hosts, 64)
    }

    fn with_shards(hosts: u32, shard_count: u16) -> Self {
        let now = Instant::now();
        let mut cluster = Self {
            now,
            coordinator: Coordinator::new(now, MARGIN),
            hosts: BTreeMap::new(),
            view: View::default(),
            active: 0,
            stuck: BTreeSet::new(),
            unresponsive: BTreeSet::new(),
            moved: Vec::new(),
            commands: 0,
            broadcasts: 0,
            started_at: now,
        };
        for host in 0..hosts {
            cluster.join(host, "1", Some(shard_count));
        }
        cluster
    }

    fn join(&mut self, member: u32, version: &str, shard_count: Option<u16>) {
        let mut host = Host::new(name(member));
        let duty = shard_count.map_or(Duty::None, |_| Duty::Host);
        if let Some(shard_count) = shard_count {
            host.offer(Offer { of: shard_count, store: 0 });
        }
        let version = version.into();
        let info = Standing { age: member, is_reachable: true, duty, version };
        self.view.members.insert(name(member), info);
        self.hosts.insert(name(member), host);
    }

    fn leave(&mut self, member: u32) {
        self.hosts.get_mut(&name(member)).unwrap().leave();
        self.view.members.get_mut(&name(member)).unwrap().duty = Duty::Leaving;
    }

    fn remove(&mut self, member: u32) {
        self.hosts.remove(&name(member));
        self.view.members.remove(&name(member));
        self.view.removed_at = Some(self.now);
    }

    fn run_for(&mut self, ms: u64) {
        let end = self.now + Duration::from_millis(ms);
        while self.now < end {
            self.now += Duration::from_millis(100);
            let mut asks = Vec::new();
            self.coordinator.look(self.now, 0, self.view.clone(), &mut asks);
            for ask in asks {
                self.send_command(ask);
            }
            for host in self.hosts.keys().cloned().collect::<Vec<_>>() {
                let view = self.view.clone();
                self.act(&host, |host, now, steps| host.look(now, view, steps));
            }
        }
    }

    fn send_command(&mut self, Ask { to, order }: Ask) {
        self.commands += 1;
        let from = self.view.members.keys().next().unwrap().clone();
        let answer = self.act(&to, |host, now, steps| host.ordered(now, (&from, 1), &order, steps));
        let Some(mut answer) = answer.flatten() else { return };
        if let EntityAnswer::Has(report) = &mut answer {
            report.active = report.shards.iter().map(|(shard, _)| (*shard, self.active)).collect();
        }
        self.coordinator.answered(self.now, (&to, &order), answer);
    }

    /// Runs `act` on a host, and performs the resulting steps.
    fn act<T>(
        &mut self,
        name: &UniqueAddress,
        act: impl FnOnce(&mut Host, Instant, &mut Vec<HostStep>) -> T,
    ) -> Option<T> {
        let now = self.now;
        let mut steps = Vec::new();
        let host = self.hosts.get_mut(name).filter(|_| !self.unresponsive.contains(name))?;
        let result = act(host, now, &mut steps);
        let pausing = host.take_pause_requests();
        if !pausing.is_empty() {
            host.paused(now, &pausing, &mut steps);
        }
        for step in steps {
            self.perform(name, step);
        }
        Some(result)
    }

    fn perform(&mut self, from: &UniqueAddress, step: HostStep) {
        match step {
            HostStep::Finish(mut shards) => {
                shards.retain(|shard| !self.stuck.contains(shard));
                self.act(from, |host, now, steps| host.finished(now, &shards, steps));
            }
            HostStep::Carry { to, shards } => {
                let answer =
                    self.act(&to, |host, _, steps| host.receive(Some(from), &shards, steps));
                let Some(answer) = answer else { return };
                if answer == EntityAnswer::Done {
                    let time = self.now - self.started_at;
                    self.moved.extend(shards.iter().map(|(shard, _)| (time, *shard)));
                }
                self.act(from, |host, _, steps| host.carried(&to, &shards, &answer, steps));
            }
            HostStep::Hold { mut to, shards } => {
                to.retain(|member| !self.unresponsive.contains(member));
                for member in to {
                    self.act(from, |host, now, steps| host.last(now, &member, &shards, steps));
                }
            }
            HostStep::Open(_) | HostStep::End(_) => self.broadcasts += 1,
        }
    }

    fn counts(&self) -> Vec<usize> {
        self.hosts.values().map(|host| host.stays().len()).collect()
    }

    /// Returns the number of shards moved since the last call, and asserts that no shard moved
    /// twice.
    fn moved_once(&mut self) -> usize {
        let moved = std::mem::take(&mut self.moved);
        let shards: BTreeSet<u16> = moved.iter().map(|(_, shard)| *shard).collect();
        assert_eq!(shards.len(), moved.len(), "a shard moved twice");
        moved.len()
    }
}

#[test]
fn initial_and_new_hosts_get_even_shares() {
    let mut cluster = Cluster::new(3);
    cluster.run_for(2_000);
    assert_eq!(cluster.counts(), [22, 21, 21]);
    cluster.join(3, "1", Some(64));
    cluster.run_for(2_000);
    assert_eq!((cluster.counts(), cluster.moved_once()), (vec![16; 4], 16));
}

#[test]
fn rebalancing_pairs_each_host_with_few_others() {
    let mut cluster = Cluster::with_shards(10, 1_024);
    cluster.run_for(2_000);
    for host in 10..31 {
        cluster.join(host, "1", Some(1_024));
    }
    let before = cluster.commands;
    cluster.run_for(5_000);
    assert!(cluster.counts().iter().all(|count| (33..=34).contains(count)));
    // Each member gets a few queries. A handoff for each pair would add up to 210 commands.
    assert!(cluster.commands - before < 5 * 31, "{} commands", cluster.commands - before);
}

#[test]
fn rebalancing_moves_one_tenth_of_active_shards_per_round() {
    let mut cluster = Cluster::new(3);
    cluster.active = 100;
    cluster.run_for(2_000);
    cluster.join(3, "1", Some(64));
    cluster.run_for(10_000);
    let mut rounds = BTreeMap::<Duration, usize>::new();
    for &(time, _) in &cluster.moved {
        *rounds.entry(time).or_default() += 1;
    }
    assert!(rounds.into_values().eq([6, 6, 4]));
    assert_eq!((cluster.counts(), cluster.moved_once()), (vec![16; 4], 16));
}

#[test]
fn non_host_or_host_with_other_shard_count_gets_no_shards() {
    for shard_count in [None, Some(128)] {
        let mut cluster = Cluster::new(2);
        cluster.join(2, "1", shard_count);
        cluster.run_for(3_000);
        assert_eq!(cluster.counts(), [32, 32, 0]);
    }
}

#[test]
fn leaving_host_drains_while_another_host_is_unreachable() {
    let mut cluster = Cluster::new(4);
    cluster.run_for(2_000);
    cluster.unresponsive.insert(name(2));
    cluster.view.members.get_mut(&name(2)).unwrap().is_reachable = false;
    cluster.leave(3);
    cluster.run_for(3_000);
    assert_eq!((cluster.counts(), cluster.moved_once()), (vec![24, 24, 16, 0], 16));
}

#[test]
fn standby_host_gets_shards_after_new_offer_without_status_change() {
    let mut cluster = Cluster::new(2);
    cluster.hosts.get_mut(&name(1)).unwrap().leave();
    cluster.run_for(2_000);
    assert_eq!(cluster.counts(), [64, 0]);
    cluster.hosts.get_mut(&name(1)).unwrap().offer(Offer { of: 64, store: 0 });
    cluster.run_for(5_000);
    assert_eq!(cluster.counts(), [32, 32]);
}

#[test]
fn only_host_keeps_its_shards_when_leaving() {
    let mut cluster = Cluster::new(1);
    cluster.run_for(2_000);
    cluster.leave(0);
    cluster.run_for(2_000);
    assert_eq!(cluster.counts(), [64]);
}

#[test]
fn stuck_entity_blocks_only_its_own_shard() {
    let mut cluster = Cluster::new(1);
    cluster.run_for(2_000);
    cluster.stuck.insert(0);
    cluster.join(1, "1", Some(64));
    cluster.run_for(2_000);
    assert_eq!(cluster.moved_once(), 31);
    // The stuck shard stays on its host, and another shard moves instead.
    cluster.run_for(15_000);
    assert_eq!((cluster.counts(), cluster.moved_once()), (vec![32, 32], 1));
    assert!(cluster.hosts[&name(0)].stays().contains_key(&0));
}

#[test]
fn aborted_handoff_reopens_and_pins_shard() {
    let (mut host, now) = host();
    let mut steps = Vec::new();
    host.receive(Some(&name(1)), &[(1, 5), (2, 5)], &mut steps);
    host.ordered(now, (&name(1), 1), &Order::Report { number: 6 }, &mut steps);
    let give = Order::Give { shards: vec![(1, 7), (2, 7)], to: name(1) };
    assert_eq!(host.ordered(now, (&name(1), 1), &give, &mut steps), None);
    host.paused(now, &[1, 2], &mut steps);
    host.cannot_go(now, &[1], &mut steps);
    assert_eq!(steps.last(), Some(&HostStep::Open(vec![(1, 7)])));
    assert_eq!(host.open_shards().collect::<Vec<_>>(), [(1, 7)]);
    let query = Order::Report { number: 8 };
    let Some(EntityAnswer::Has(report)) = host.ordered(now, (&name(1), 1), &query, &mut steps)
    else {
        panic!("refused")
    };
    assert_eq!((report.staying, report.giving), (vec![1], vec![(2, 7, name(1))]));
}

#[test]
fn shards_of_removed_host_are_reassigned_after_margin() {
    let mut cluster = Cluster::new(3);
    cluster.run_for(2_000);
    cluster.remove(2);
    cluster.run_for(5_000);
    assert_eq!(cluster.counts(), [22, 21]);
    cluster.run_for(1_000);
    assert_eq!(cluster.counts(), [32, 32]);
}

#[test]
fn only_majority_takes_over_shards_of_unreachable_hosts() {
    for (lost, has_taken_over) in [(1, true), (2, false)] {
        let mut cluster = Cluster::new(4);
        let coordinator = Coordinator::new(cluster.now, MARGIN);
        cluster.coordinator = coordinator.taking_over_after(Duration::from_secs(5));
        cluster.run_for(2_000);
        for member in (0..lost).map(|member| name(3 - member)) {
            cluster.view.members.get_mut(&member).unwrap().is_reachable = false;
            cluster.unresponsive.insert(member);
        }
        cluster.run_for(4_900);
        assert_eq!(cluster.counts(), [16; 4]);
        cluster.run_for(300);
        let others = cluster.counts()[..4 - lost as usize].iter().sum::<usize>();
        assert_eq!(others == 64, has_taken_over, "{others}");
    }
}

#[test]
fn shard_taken_by_other_cluster_is_reopened_with_growing_backoff() {
    let mut cluster = Cluster::new(2);
    cluster.run_for(2_000);
    for seconds in [10, 20, 40] {
        let owns_shard = |entry: &(&UniqueAddress, &Host)| entry.1.stays().contains_key(&7);
        let (owner, host) = cluster.hosts.iter().find(owns_shard).unwrap();
        let owner = owner.clone();
        let later = (7, host.stays()[&7] + 100);
        cluster.act(&owner, |host, _, steps| host.refused(&[later], steps));
        cluster.view.overtaken = [later].into();
        cluster.run_for(seconds * 1_000 - 100);
        assert_eq!(cluster.counts().iter().sum::<usize>(), 63);
        cluster.run_for(300);
        assert_eq!(cluster.counts().iter().sum::<usize>(), 64);
        cluster.view.overtaken.clear();
    }
}

/// Crashes one of `hosts` hosts, and asserts that recovery uses only the necessary messages: a
/// query to each host and a command to each new owner, their answers, and a broadcast from each new
/// owner.
fn assert_crash_recovery_cost(hosts: u32, shard_count: u16) {
    let mut cluster = Cluster::with_shards(hosts, shard_count);
    // Initially, no host knows the other hosts.
    cluster.run_for(100);
    cluster.now += Duration::from_secs(1);
    cluster.run_for(200);
    let share = usize::from(shard_count) / hosts as usize;
    let others = hosts as usize - 1;
    assert!(cluster.counts().iter().all(|count| [share, share + 1].contains(count)));
    cluster.remove(hosts - 1);
    cluster.now += MARGIN;
    (cluster.commands, cluster.broadcasts) = (0, 0);
    cluster.run_for(200);
    assert_eq!(cluster.counts().iter().sum::<usize>(), usize::from(shard_count));
    let commands = cluster.commands;
    let broadcasts = cluster.broadcasts;
    assert!(broadcasts <= share + 1, "{broadcasts} hosts broadcast ownership changes");
    assert!(commands <= others + share + 1, "{commands} commands");
    eprintln!("{hosts} hosts: {} messages", 2 * commands + broadcasts * (others - 1));
}

#[test]
fn crash_costs_one_query_per_host_and_one_command_per_new_owner() {
    assert_crash_recovery_cost(10, 1_024);
    assert_crash_recovery_cost(200, 4_096);
}

#[test]
#[ignore = "takes a minute"]
fn crash_recovery_cost_holds_for_thousand_hosts() {
    assert_crash_recovery_cost(1_000, 16_384);
}

#[test]
fn handoff_to_crashed_host_returns_shards_to_old_owner() {
    let mut cluster = Cluster::new(1);
    cluster.run_for(2_000);
    cluster.join(1, "1", Some(64));
    cluster.run_for(100);
    let before = cluster.hosts[&name(0)].stays().clone();
    cluster.unresponsive.insert(name(1));
    cluster.run_for(12_000);
    assert_eq!(cluster.moved_once(), 0);
    cluster.remove(1);
    cluster.run_for(8_000);
    let after = cluster.hosts[&name(0)].stays();
    assert_eq!(after.len(), 64);
    assert!(after.iter().all(|(shard, epoch)| *epoch >= before[shard]));
}

#[test]
fn each_shard_moves_once_during_rolling_update() {
    let mut cluster = Cluster::new(5);
    cluster.run_for(2_000);
    for old in 0..5 {
        cluster.join(old + 5, "2", Some(64));
        cluster.run_for(3_000);
        cluster.leave(old);
        cluster.run_for(3_000);
        cluster.remove(old);
        cluster.run_for(1_000);
    }
    assert_eq!(cluster.moved_once(), 64);
}

/// Returns a host of a kind with 64 shards, in a cluster of two members.
fn host() -> (Host, Instant) {
    let now = Instant::now();
    let mut cluster = Cluster::new(2);
    let mut host = cluster.hosts.remove(&name(0)).unwrap();
    host.look(now, cluster.view, &mut Vec::new());
    (host, now)
}

/// Returns a host that has been ordered to hand off shard 1 to member 1.
fn pausing_host() -> (Host, Instant) {
    let (mut host, now) = host();
    let steps = &mut Vec::new();
    host.receive(Some(&name(1)), &[(1, 5)], steps);
    host.ordered(now, (&name(1), 1), &Order::Give { shards: vec![(1, 7)], to: name(1) }, steps);
    assert_eq!(host.take_pause_requests(), [1]);
    assert_eq!(host.served_shards().collect::<Vec<_>>(), [(1, 5)]);
    (host, now)
}

#[test]
fn shard_is_not_sent_to_host_that_became_unreachable_during_pause() {
    let (mut host, now) = pausing_host();
    let mut view = Cluster::new(2).view;
    view.members.get_mut(&name(1)).unwrap().is_reachable = false;
    let mut steps = Vec::new();
    host.look(now, view, &mut steps);
    host.paused(now, &[1], &mut steps);
    assert_eq!(steps, [HostStep::Open(vec![(1, 7)])]);
}

#[test]
fn take_command_waits_for_cargo_answer_until_timeout() {
    let (mut host, now) = pausing_host();
    let steps = &mut Vec::new();
    host.paused(now, &[1], steps);
    for member in 0..2 {
        host.last(now, &name(member), &[(1, 7)], steps);
    }
    host.finished(now, &[1], steps);
    steps.clear();
    let take = Order::Take { shards: vec![(1, 9)] };
    assert_eq!(host.ordered(now, (&name(1), 1), &take, steps), None);
    assert_eq!(*steps, []);
    let later = now + Duration::from_secs(5);
    assert_eq!(host.ordered(later, (&name(1), 1), &take, steps), Some(EntityAnswer::Done));
    assert_eq!(*steps, [HostStep::Open(vec![(1, 9)])]);
}

#[test]
fn stale_commands_and_commands_from_non_members_are_refused() {
    let take = |number| Order::Take { shards: vec![(1, number)] };
    let report = |number| Order::Report { number };
    // Each row has the sender, the coordinator's fencing token, the command, and whether the host
    // obeys. The host has already answered query 10 from the coordinator with token 2.
    for (from, token, command, is_obeyed) in [
        (1, 2, take(11), true),
        (1, 3, take(11), true),
        (1, 1, take(11), false),
        (1, 2, take(10), false),
        (7, 2, take(11), false),
        (1, 1, report(20), false),
        (1, 2, report(9), false),
        (1, 2, report(10), true),
    ] {
        let (mut host, now) = host();
        let mut steps = Vec::new();
        host.ordered(now, (&name(1), 2), &report(10), &mut steps);
        let answer = host.ordered(now, (&name(from), token), &command, &mut steps).unwrap();
        let is_refused = matches!(answer, EntityAnswer::Refused { .. });
        assert_eq!(is_refused, !is_obeyed, "{from} {token} {command:?}");
    }
}

#[test]
fn duplicate_cargo_opens_once_and_refused_cargo_stays_refused() {
    let (mut host, now) = host();
    let mut steps = Vec::new();
    let opened = |steps: &[HostStep]| steps.iter().any(|step| matches!(step, HostStep::Open(_)));
    assert_eq!(host.receive(Some(&name(1)), &[(1, 5)], &mut steps), EntityAnswer::Done);
    assert!(opened(&std::mem::take(&mut steps)));
    assert_eq!(host.receive(Some(&name(1)), &[(1, 5)], &mut steps), EntityAnswer::Done);
    host.ordered(now, (&name(1), 1), &Order::Report { number: 10 }, &mut steps);
    let refused = EntityAnswer::Refused { highest: 10, shards: vec![2] };
    assert_eq!(host.receive(Some(&name(1)), &[(1, 5), (2, 9)], &mut steps), refused);
    host.leave();
    host.receive(Some(&name(1)), &[(3, 12)], &mut steps);
    host.offer(Offer { of: 64, store: 0 });
    let refused = EntityAnswer::Refused { highest: 12, shards: vec![3] };
    assert_eq!(host.receive(Some(&name(1)), &[(3, 12)], &mut steps), refused);
    assert!(!opened(&steps));
}

#[test]
fn host_closes_shards_on_removal_or_higher_epoch() {
    let (mut host, now) = host();
    let mut steps = Vec::new();
    host.receive(Some(&name(1)), &[(1, 5), (2, 5)], &mut steps);
    steps.clear();
    host.heard_from(&name(7), &[(1, 6)], &mut steps);
    host.heard_from(&name(1), &[(1, 5), (2, 6)], &mut steps);
    host.look(now, View::default(), &mut steps);
    assert_eq!(steps, [HostStep::End(vec![2]), HostStep::End(vec![1])]);
}

#[test]
fn entity_wire_format_is_stable() {
    fn bytes<M: crate::codec::RemoteMessage>(message: &M) -> Vec<u8> {
        let mut bytes = Vec::new();
        crate::codec::encode(message, &mut bytes).unwrap();
        bytes
    }
    let shards: Shards = vec![(3, 7)];
    let pdu = |body| bytes(&EntityPdu { kind: "k".to_owned(), body });
    let order = |order| pdu(Body::Order { run: 5, order });
    assert_eq!(order(Order::Report { number: 9 }), b"\x01k\x00\x05\x00\x09");
    assert_eq!(order(Order::Take { shards: shards.clone() }), b"\x01k\x00\x05\x01\x01\x03\x07");
    let report = Holdings { shards: shards.clone(), of: 64, ..Holdings::default() };
    assert_eq!(bytes(&EntityAnswer::Has(report)), b"\x00\x01\x03\x07\x00\x00\x00\x00\x40\x00");
    assert_eq!(bytes(&EntityAnswer::Done), [1]);
    let refused = EntityAnswer::Refused { highest: 8, shards: vec![3] };
    assert_eq!(bytes(&refused), [2, 8, 1, 3]);
    assert_eq!(pdu(Body::Hold(shards.clone())), b"\x01k\x02\x01\x03\x07");
    assert_eq!(pdu(Body::Last(shards.clone())), b"\x01k\x03\x01\x03\x07");
    assert_eq!(pdu(Body::Watch("a".to_owned())), b"\x01k\x04\x01a");
    assert_eq!(pdu(Body::Member), b"\x01k\x05");
    let states = vec![("a".to_owned(), "b".to_owned(), crate::codec::Bytes(vec![4]))];
    let cargo = Cargo { shards, part: 0, parts: 1, states };
    assert_eq!(pdu(Body::Cargo(cargo)), b"\x01k\x01\x01\x03\x07\x00\x01\x01\x01a\x01b\x01\x04");
}

/// Asserts that four hosts share the shards after three minutes, although `disturb` runs every
/// 4 s. The fourth host joins after the first disturbance.
fn assert_balanced_despite(mut disturb: impl FnMut(&mut Cluster, u32)) {
    let mut cluster = Cluster::new(3);
    cluster.run_for(2_000);
    for round in 0..45 {
        disturb(&mut cluster, round);
        if round == 0 {
            cluster.join(3, "1", Some(64));
        }
        cluster.run_for(4_000);
    }
    let counts = &cluster.counts()[..4];
    assert!(counts.iter().all(|count| *count > 0 && count.abs_diff(counts[3]) <= 1), "{counts:?}");
}

#[test]
fn restless_host_of_another_version_does_not_prevent_rebalancing() {
    assert_balanced_despite(|cluster, round| {
        cluster.join(4, "2", (round % 2 == 0).then_some(64));
        cluster.join(5, "2", Some(64));
    });
}

#[test]
fn crash_loop_does_not_prevent_rebalancing() {
    assert_balanced_despite(|cluster, round| {
        cluster.remove(10 + round);
        cluster.join(11 + round, "1", Some(64));
    });
}

#[test]
fn unreachable_member_that_answers_does_not_prevent_rebalancing() {
    assert_balanced_despite(|cluster, _| {
        cluster.join(4, "1", None);
        cluster.view.members.get_mut(&name(4)).unwrap().is_reachable = false;
    });
}

#[test]
fn host_that_cannot_drain_does_not_prevent_rebalancing() {
    let mut cluster = Cluster::new(2);
    cluster.run_for(2_000);
    cluster.stuck.extend(cluster.hosts[&name(1)].stays().keys().take(1));
    cluster.leave(1);
    cluster.run_for(2_000);
    cluster.join(2, "1", Some(64));
    cluster.run_for(90_000);
    assert!(cluster.counts()[2] >= 31, "{:?}", cluster.counts());
}

fn name(member: u32) -> UniqueAddress {
    format!("mem://Test@n:{}#{:016x}", member + 1, member + 1).parse().unwrap()
}

const MARGIN: Duration = Duration::from_millis(5_500);
