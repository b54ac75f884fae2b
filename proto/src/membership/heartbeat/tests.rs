use super::*;
use crate::membership::detector::{Deadline, PhiAccrual, PhiSettings};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn each_round_sends_heartbeats_even_without_replies() {
    let mut fixture = Fixture::new(3);
    for sequence in 1..=3 {
        let sent: Vec<_> = fixture.round().into_iter().map(|(_, sequence)| sequence).collect();
        assert_eq!(sent, [sequence; 2]);
    }
}

#[test]
fn silent_peer_is_reported_once_and_cleared_once() {
    let mut fixture = Fixture::new(3);
    fixture.run(20, |_| true);
    assert_eq!(fixture.findings(), []);
    fixture.run(8, |peer| *peer != node(2));
    assert_eq!(fixture.findings(), [Finding::Unreachable(node(2))]);
    fixture.run(8, |_| true);
    assert_eq!(fixture.findings(), [Finding::Reachable(node(2))]);
}

#[test]
fn reply_clears_unreachable_peer_immediately() {
    let mut fixture = Fixture::new(2);
    fixture.run(20, |_| true);
    fixture.run(8, |_| false);
    assert_eq!(fixture.findings(), [Finding::Unreachable(node(2))]);
    let beats = fixture.round();
    let [(peer, sequence)] = &beats[..] else { panic!("{beats:?}") };
    fixture.machine.handle_traffic(fixture.now, peer);
    assert_eq!(fixture.findings(), [], "other traffic is evaluated only in the next round");
    fixture.machine.handle_answer(fixture.now, peer, *sequence);
    assert_eq!(fixture.findings(), [Finding::Reachable(node(2))]);
    fixture.run(1, |_| true);
    assert_eq!(fixture.findings(), []);
}

#[test]
fn failure_is_reported_within_detection_time_plus_one_round() {
    let mut fixture = Fixture::new(2);
    fixture.run(20, |_| true);
    let silent_from = fixture.now;
    while fixture.findings().is_empty() {
        fixture.run(1, |_| false);
    }
    let elapsed = fixture.now - silent_from;
    let predicted = PhiSettings::default().detection_time();
    assert!(elapsed >= predicted && elapsed <= predicted + 2 * SECOND, "{elapsed:?}");
}

#[test]
fn peer_that_never_replies_becomes_unreachable() {
    let mut fixture = Fixture::new(2);
    fixture.run(6, |_| false);
    assert_eq!(fixture.findings(), []);
    fixture.run(3, |_| false);
    assert_eq!(fixture.findings(), [Finding::Unreachable(node(2))]);
}

#[test]
fn peer_is_responsive_from_first_reply_until_silent() {
    let mut fixture = Fixture::new(3);
    let responsive =
        |fixture: &Fixture| fixture.machine.heard(fixture.now).cloned().collect::<Vec<_>>();
    fixture.run(4, |_| false);
    assert_eq!(responsive(&fixture), []);
    fixture.run(10, |peer| *peer == node(2));
    assert_eq!(responsive(&fixture), [node(2)]);
    fixture.run(8, |_| false);
    assert_eq!(responsive(&fixture), []);
}

#[test]
fn any_traffic_postpones_unreachability() {
    let mut fixture = Fixture::new(2);
    fixture.run(10, |_| true);
    for _ in 0..30 {
        fixture.run(1, |_| false);
        let now = fixture.now;
        fixture.machine.handle_traffic(now, &node(2));
    }
    assert_eq!(fixture.findings(), []);
    fixture.run(8, |_| false);
    assert_eq!(fixture.findings(), [Finding::Unreachable(node(2))]);
}

#[test]
fn duplicate_and_unsolicited_replies_are_ignored() {
    let second = Duration::from_secs(1);
    let mut machine = with_detector(Box::new(Deadline::new(second, second)), 2);
    let start = Instant::now();
    machine.handle_members(start, &nodes(2), &BTreeSet::new());
    machine.handle_timeout(start);
    for sequence in [0, 2, u64::MAX] {
        machine.handle_answer(start, &node(2), sequence);
        assert!(!machine.peers[&node(2)].detector.is_monitoring(), "{sequence}");
    }
    machine.handle_answer(start, &node(2), 1);
    assert!(machine.peers[&node(2)].detector.is_monitoring());
    assert!(!machine.peers.get_mut(&node(2)).unwrap().record_reply(1));
}

#[test]
fn late_round_reports_pause_instead_of_unreachable_peers() {
    let mut fixture = Fixture::new(3);
    fixture.run(20, |_| true);
    fixture.now += Duration::from_secs(120);
    fixture.run(1, |_| true);
    let silent_for = Duration::from_secs(121);
    assert_eq!(fixture.findings(), [Finding::Starved { silent_for }]);
    fixture.run(5, |_| true);
    assert_eq!(fixture.findings(), []);
}

#[test]
fn detection_takes_same_number_of_rounds_when_rounds_are_late() {
    let rounds = |late_by: Duration| {
        let mut fixture = Fixture::new(3);
        fixture.run(20, |_| true);
        let mut rounds = 0;
        while !fixture.findings().contains(&Finding::Unreachable(node(3))) {
            fixture.now += late_by;
            fixture.run(1, |peer| *peer != node(3));
            rounds += 1;
        }
        rounds
    };
    let on_time = rounds(Duration::ZERO);
    assert!((4..=6).contains(&on_time), "{on_time}");
    assert_eq!(rounds(SECOND * 9 / 10), on_time);
}

#[test]
fn slightly_late_round_still_detects_failure() {
    let mut fixture = Fixture::new(2);
    fixture.run(20, |_| true);
    fixture.run(4, |_| false);
    fixture.now += SECOND;
    fixture.run(1, |_| false);
    assert_eq!(fixture.findings(), [Finding::Unreachable(node(2))]);
}

#[test]
fn removed_member_is_forgotten_without_finding() {
    let mut fixture = Fixture::new(3);
    fixture.run(10, |_| true);
    fixture.run(8, |peer| *peer != node(3));
    fixture.set_members(&nodes(2), &BTreeSet::new());
    assert_eq!(fixture.findings(), []);
    assert_eq!(fixture.round().len(), 1);
}

#[test]
fn unassigned_available_peer_is_forgotten() {
    let mut fixture = Fixture::monitoring(4, 1);
    let [first] = &fixture.monitored()[..] else { panic!("one peer is monitored") };
    let first = first.clone();
    fixture.run(10, |_| true);
    fixture.set_members(&members_displacing(&first), &BTreeSet::new());
    assert!(!fixture.monitored().contains(&first));
}

#[test]
fn unassigned_silent_peer_is_monitored_until_it_replies() {
    let mut fixture = Fixture::monitoring(4, 1);
    let [first] = &fixture.monitored()[..] else { panic!("one peer is monitored") };
    let first = first.clone();
    fixture.run(10, |_| true);
    fixture.run(8, |_| false);
    assert_eq!(fixture.findings(), [Finding::Unreachable(first.clone())]);
    fixture.set_members(&members_displacing(&first), &BTreeSet::new());
    fixture.run(5, |peer| *peer != first);
    assert!(fixture.monitored().contains(&first));
    assert_eq!(fixture.findings(), []);
    fixture.run(1, |_| true);
    assert!(!fixture.monitored().contains(&first));
    assert_eq!(fixture.findings(), [Finding::Reachable(first)]);
}

#[test]
fn silent_peer_in_other_centre_is_monitored_until_it_replies() {
    let mut fixture = Fixture::new(2);
    let monitor_remote = |fixture: &mut Fixture, monitored: &[u16]| {
        let monitored = monitored.iter().map(|n| node(*n)).collect();
        let remote = Elsewhere { members: [node(7), node(8)].into(), monitored };
        let none = BTreeSet::new();
        fixture.machine.handle_data_centres(fixture.now, &nodes(2), &none, remote);
    };
    monitor_remote(&mut fixture, &[7]);
    assert_eq!(fixture.monitored(), [node(2), node(7)]);
    fixture.run(10, |_| true);
    fixture.run(8, |peer| *peer != node(7));
    assert_eq!(fixture.findings(), [Finding::Unreachable(node(7))]);
    monitor_remote(&mut fixture, &[8]);
    assert_eq!(fixture.monitored(), [node(2), node(7), node(8)]);
    fixture.run(1, |_| true);
    assert_eq!(fixture.findings(), [Finding::Reachable(node(7))]);
    assert_eq!(fixture.monitored(), [node(2), node(8)]);
}

#[test]
fn heartbeats_from_unmonitored_nodes_are_answered() {
    let mut machine = Fixture::new(1).machine;
    machine.handle_beat(Instant::now(), &node(7), 5);
    machine.handle_beat(Instant::now(), &node(7), 6);
    assert_eq!(machine.poll_signal(), Some(Signal::Answer { to: node(7), sequence: 6 }));
    assert_eq!(machine.poll_signal(), None);
}

#[test]
fn pending_replies_are_bounded_under_heartbeat_flood() {
    let mut machine = Fixture::new(1).machine;
    let now = Instant::now();
    for uid in 0..3 * MAX_PENDING_REPLIES as u64 {
        machine.handle_beat(now, &incarnation(1, uid), 1);
    }
    let answers = std::iter::from_fn(|| machine.poll_signal()).count();
    assert_eq!(answers, MAX_PENDING_REPLIES);
}

#[test]
fn lone_node_runs_no_rounds_and_first_round_is_never_late() {
    let mut fixture = Fixture::new(1);
    assert_eq!(fixture.machine.poll_timeout(), None);
    fixture.now += Duration::from_secs(3_600);
    fixture.set_members(&nodes(2), &BTreeSet::new());
    fixture.run(3, |_| true);
    fixture.set_members(&nodes(1), &BTreeSet::new());
    assert_eq!(fixture.machine.poll_timeout(), None);
    fixture.now += Duration::from_secs(3_600);
    fixture.set_members(&nodes(2), &BTreeSet::new());
    fixture.run(3, |_| true);
    assert_eq!(fixture.findings(), []);
}

#[test]
fn many_silent_peers_receive_heartbeats_in_rotation() {
    let all = nodes(60);
    let mut unreachable = BTreeSet::new();
    let mut fixture = Fixture::monitoring(60, 2);
    // Each unreachable peer causes the next peer on the ring to be monitored.
    while unreachable.len() < 59 {
        fixture.run(1, |_| false);
        for finding in fixture.findings() {
            let Finding::Unreachable(peer) = finding else { panic!("{finding:?}") };
            unreachable.insert(peer);
        }
        fixture.set_members(&all, &unreachable);
    }
    let rounds: Vec<_> = (0..15).map(|_| fixture.round()).collect();
    assert!(rounds.iter().all(|beats| beats.len() <= 4), "{rounds:?}");
    let contacted: BTreeSet<_> = rounds.into_iter().flatten().map(|(peer, _)| peer).collect();
    assert_eq!(contacted, unreachable, "every silent peer is contacted within one rotation");
}

/// Simulates node 1 of a cluster whose peers answer either immediately or never.
struct Fixture {
    machine: Heartbeats,
    now: Instant,
}

impl Fixture {
    fn new(size: u16) -> Self {
        Self::monitoring(size, 9)
    }

    fn monitoring(size: u16, monitored: usize) -> Self {
        let detector = PhiAccrual::new(PhiSettings::default());
        let machine = with_detector(Box::new(detector), monitored);
        let mut fixture = Self { machine, now: Instant::now() };
        fixture.set_members(&nodes(size), &BTreeSet::new());
        fixture
    }

    fn set_members(
        &mut self,
        members: &BTreeSet<UniqueAddress>,
        unreachable: &BTreeSet<UniqueAddress>,
    ) {
        self.machine.handle_members(self.now, members, unreachable);
    }

    /// Runs a heartbeat round, advances time by one interval, and returns the heartbeats sent.
    fn round(&mut self) -> Vec<(UniqueAddress, u64)> {
        self.machine.handle_timeout(self.now);
        let mut beats = Vec::new();
        while let Some(signal) = self.machine.poll_signal() {
            let Signal::Beat { to, sequence } = signal else {
                panic!("unexpected heartbeat reply")
            };
            beats.push((to, sequence));
        }
        self.now += SECOND;
        beats
    }

    fn run(&mut self, rounds: u32, replies: impl Fn(&UniqueAddress) -> bool) {
        for _ in 0..rounds {
            let sent_at = self.now;
            for (peer, sequence) in self.round().iter().filter(|(peer, _)| replies(peer)) {
                self.machine.handle_answer(sent_at, peer, *sequence);
            }
        }
    }

    fn findings(&mut self) -> Vec<Finding> {
        std::iter::from_fn(|| self.machine.poll_finding()).collect()
    }

    fn monitored(&self) -> Vec<UniqueAddress> {
        self.machine.suspicions(self.now).map(|(peer, _)| peer.clone()).collect()
    }
}

fn with_detector(detector: Box<dyn FailureDetector>, monitored: usize) -> Heartbeats {
    let monitored = NonZeroUsize::new(monitored).unwrap();
    let settings = HeartbeatSettings { monitored, ..HeartbeatSettings::default() };
    Heartbeats::new(node(1), settings, detector)
}

/// Returns a member set in which node 1, monitoring a single peer, no longer monitors `first`.
fn members_displacing(first: &UniqueAddress) -> BTreeSet<UniqueAddress> {
    let one = NonZeroUsize::MIN;
    let assigned = |size| monitored_by(&node(1), &nodes(size), &BTreeSet::new(), one);
    let size = (5..1_000).find(|size| !assigned(*size).contains(first)).unwrap();
    nodes(size)
}

fn nodes(size: u16) -> BTreeSet<UniqueAddress> {
    (1..=size).map(node).collect()
}

fn node(port: u16) -> UniqueAddress {
    incarnation(port, u64::from(port))
}

fn incarnation(port: u16, uid: u64) -> UniqueAddress {
    format!("tcp://Ring@10.0.0.1:{port}#{uid:016x}").parse().unwrap()
}
