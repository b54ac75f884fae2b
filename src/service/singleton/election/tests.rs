//! Tests of the singleton election, including a cluster simulation in virtual time which checks
//! that runs never overlap.

use super::*;
use crate::codec::encode;

/// A membership event. All nodes see the events in the same order, but at different times.
#[derive(Debug, Clone, Copy)]
enum Event {
    Joined(usize),
    Up(usize),
    /// The node registers or removes its factory, which can happen at any time.
    Standby(usize, bool),
    Leaves(usize),
    Removed {
        node: usize,
        is_downed: bool,
    },
}

struct Node {
    candidate: Candidate,
    /// The number of log events that the node has seen.
    seen: usize,
    /// The time at which the local run finishes stopping, or `None` if no stop was requested.
    stops_at: Option<Instant>,
    is_running: bool,
    is_standby: bool,
    is_alive: bool,
    is_partitioned: bool,
    /// How far the node's clock is ahead, in milliseconds.
    skew: u64,
    /// The time at which the node last learned that another node was downed.
    last_downed_at: Option<Instant>,
    /// The time at which the node notices that it was downed.
    notices_at: Option<Instant>,
    claimants: Vec<(usize, u64)>,
}

enum Message {
    Claim { round: u64, number: u64, age: Age },
    Answer { round: u64, answer: Answer },
}

struct World {
    now: Instant,
    started_at: Instant,
    random: fastrand::Rng,
    log: Vec<Event>,
    nodes: Vec<Node>,
    messages: Vec<(Instant, usize, usize, Message)>,
    /// The scheduled removals of crashed or partitioned nodes.
    removals: Vec<(Instant, usize)>,
    last_number: u64,
    run_count: usize,
}

const MARGIN: Duration = Duration::from_secs(2);

fn candidate(numbers: RunNumbers) -> Candidate {
    Candidate::new(MARGIN, numbers)
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn node_address(node: usize) -> UniqueAddress {
    format!("mem://Test@n:{}#{:016x}", node + 1, node + 1).parse().unwrap()
}

impl World {
    fn new(seed: u64) -> Self {
        let now = Instant::now();
        let random = fastrand::Rng::with_seed(seed);
        let log = Vec::new();
        let nodes = Vec::new();
        let messages = Vec::new();
        let removals = Vec::new();
        let last_number = 0;
        let run_count = 0;
        Self {
            now,
            started_at: now,
            random,
            log,
            nodes,
            messages,
            removals,
            last_number,
            run_count,
        }
    }

    fn add(&mut self) {
        let node = self.nodes.len();
        self.log.push(Event::Joined(node));
        self.nodes.push(Node {
            candidate: candidate(RunNumbers::default()),
            seen: self.log.len(),
            stops_at: None,
            is_running: false,
            is_standby: false,
            is_alive: true,
            is_partitioned: false,
            notices_at: None,
            last_downed_at: None,
            skew: self.random.u64(..5_000),
            claimants: Vec::new(),
        });
    }

    fn enter_standby(&mut self, node: usize) {
        if !std::mem::replace(&mut self.nodes[node].is_standby, true) {
            self.log.push(Event::Standby(node, true));
        }
    }

    /// Removes a node's factory, unless the node is running the singleton.
    fn leave_standby(&mut self, node: usize) {
        let state = &mut self.nodes[node];
        if !state.is_running && std::mem::take(&mut state.is_standby) {
            let before = std::mem::replace(&mut state.candidate, candidate(RunNumbers::default()));
            state.candidate = candidate(before.into_numbers());
            self.log.push(Event::Standby(node, false));
        }
    }

    /// Moves each joining node to Up once all nodes have seen its join, as a leader does.
    fn promote(&mut self) {
        for index in 0..self.log.len() {
            let Event::Joined(node) = self.log[index] else { continue };
            let is_up = self.log.iter().any(|event| matches!(event, Event::Up(up) if *up == node));
            let removed = self.removed_by(self.log.len());
            let mut others =
                self.nodes.iter().enumerate().filter(|(other, _)| !removed.contains(other));
            if !is_up && !removed.contains(&node) && others.all(|(_, other)| other.seen > index) {
                self.log.push(Event::Up(node));
            }
        }
    }

    fn removed_by(&self, seen: usize) -> BTreeSet<usize> {
        let removed = self.log[..seen].iter().filter_map(|event| match event {
            Event::Removed { node, .. } => Some(*node),
            _ => None,
        });
        removed.collect()
    }

    /// Returns the Up nodes, oldest first, according to the first `seen` events. Leaving and
    /// removed nodes are excluded.
    fn nodes_by_age(&self, seen: usize) -> Vec<usize> {
        let removed = self.removed_by(seen);
        let mut ages = Vec::new();
        for event in &self.log[..seen] {
            match event {
                Event::Up(node) => ages.push(*node),
                Event::Leaves(node) => ages.retain(|other| other != node),
                _ => {}
            }
        }
        ages.retain(|node| !removed.contains(node));
        ages
    }

    fn age(&self, node: usize) -> Age {
        let is_up_event = |event: &Event| matches!(event, Event::Up(up) if *up == node);
        let up_number = self.log.iter().position(is_up_event).unwrap();
        Age {
            up_number: u32::try_from(up_number).unwrap(),
            address: node_address(node).address().clone(),
        }
    }

    fn facts(&self, node: usize) -> ClusterFacts {
        let removed = self.removed_by(self.nodes[node].seen);
        let ages = self.nodes_by_age(self.nodes[node].seen);
        let is_out = self.nodes[node].notices_at.is_some_and(|at| at <= self.now);
        let others = self.log[..self.nodes[node].seen].iter().filter_map(|event| match event {
            Event::Joined(other) if *other != node && !removed.contains(other) => {
                Some(node_address(*other))
            }
            _ => None,
        });
        let is_on_standby = |other: &&usize| {
            let events = self.log[..self.nodes[node].seen].iter().rev();
            let mut standby_changes = events.filter_map(|event| match event {
                Event::Standby(subject, is_standby) if subject == *other => Some(*is_standby),
                _ => None,
            });
            **other == node || standby_changes.next() == Some(true)
        };
        let mut standbys = ages.iter().filter(is_on_standby);
        ClusterFacts {
            local_age: ages.contains(&node).then(|| self.age(node)).filter(|_| !is_out),
            incarnation: Some(1).filter(|_| !is_out),
            is_oldest: standbys.next() == Some(&node),
            others: others.collect(),
            last_downed_at: self.nodes[node].last_downed_at,
            number: 0,
            ..ClusterFacts::default()
        }
    }

    fn send(&mut self, from: usize, to: usize, message: Message) {
        let is_dropped = self.random.u8(..10) == 0;
        if !is_dropped && !self.nodes[from].is_partitioned && !self.nodes[to].is_partitioned {
            self.messages.push((self.now + ms(self.random.u64(1..600)), from, to, message));
        }
    }

    fn execute(&mut self, node: usize, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::SendClaims { members, round, number } => {
                    let age = self.age(node);
                    for member in members {
                        let to = usize::try_from(member.uid().get()).unwrap() - 1;
                        let claim = Message::Claim { round, number, age: age.clone() };
                        self.send(node, to, claim);
                    }
                }
                Action::Start { number } => {
                    assert!(number > self.last_number, "run numbers must increase");
                    self.last_number = number;
                    self.run_count += 1;
                    self.nodes[node].is_running = true;
                    let running: Vec<_> = (0..self.nodes.len())
                        .filter(|other| self.nodes[*other].is_running)
                        .collect();
                    assert_eq!(running, [node], "two nodes are running the singleton at once");
                }
                Action::Stop { immediate, .. } => {
                    let time = if immediate { 1 } else { self.random.u64(1..1_500) };
                    self.nodes[node].stops_at = Some(self.now + ms(time));
                }
            }
        }
    }

    fn deliver(&mut self) {
        let now = self.now;
        let all = std::mem::take(&mut self.messages).into_iter();
        let (due, later): (Vec<_>, _) = all.partition(|message| message.0 <= now);
        self.messages = later;
        for (_, from, to, message) in due {
            if !self.nodes[to].is_alive {
                continue;
            }
            let mut actions = Vec::new();
            match message {
                Message::Claim { round, number, age } => {
                    if !self.facts(to).others.contains(&node_address(from)) {
                        continue;
                    }
                    let claim = Claim { name: String::new(), number, age };
                    if !self.nodes[to].is_standby {
                        let last_downed_at = self.nodes[to].last_downed_at;
                        let numbers = &mut self.nodes[to].candidate.numbers;
                        let answer =
                            numbers.decide(&claim, is_within_margin(now, last_downed_at, MARGIN));
                        self.send(to, from, Message::Answer { round, answer });
                        continue;
                    }
                    match self.nodes[to].candidate.on_claim(now, &claim, &mut actions) {
                        Verdict::Now(answer) => {
                            self.send(to, from, Message::Answer { round, answer })
                        }
                        Verdict::WhenStopped => self.nodes[to].claimants.push((from, round)),
                    }
                }
                Message::Answer { round, answer } => {
                    let from = node_address(from);
                    self.nodes[to].candidate.on_answer(now, &from, round, answer, &mut actions);
                }
            }
            self.execute(to, actions);
        }
    }

    fn step(&mut self) {
        self.now += ms(20);
        self.promote();
        self.deliver();
        let due = self.removals.iter().filter(|(at, _)| *at <= self.now).map(|(_, node)| *node);
        for node in due.collect::<Vec<_>>() {
            self.log.push(Event::Removed { node, is_downed: true });
        }
        let now = self.now;
        self.removals.retain(|(at, _)| *at > now);
        let clock = u64::try_from((now - self.started_at).as_millis()).unwrap();
        for node in 0..self.nodes.len() {
            if !self.nodes[node].is_alive {
                continue;
            }
            if self.nodes[node].stops_at.is_some_and(|at| at <= now) {
                (self.nodes[node].stops_at, self.nodes[node].is_running) = (None, false);
                let answer = self.nodes[node].candidate.on_stopped(now);
                for (from, round) in std::mem::take(&mut self.nodes[node].claimants) {
                    self.send(node, from, Message::Answer { round, answer });
                }
            }
            let before = self.nodes[node].seen;
            if !self.nodes[node].is_partitioned && self.random.u8(..4) == 0 {
                self.nodes[node].seen = self.random.usize(before..=self.log.len());
            }
            let new_events = &self.log[before..self.nodes[node].seen];
            if new_events
                .iter()
                .any(|event| matches!(event, Event::Removed { is_downed: true, .. }))
            {
                self.nodes[node].last_downed_at = Some(now);
            }
            if !self.nodes[node].is_standby {
                continue;
            }
            let facts = self.facts(node);
            let mut actions = Vec::new();
            let clock = clock + self.nodes[node].skew;
            self.nodes[node].candidate.update(now, clock, facts, &mut actions);
            self.execute(node, actions);
        }
    }

    /// Returns the Up nodes that are neither crashed nor partitioned, oldest first.
    fn healthy_nodes(&self) -> Vec<usize> {
        let mut ages = self.nodes_by_age(self.log.len());
        ages.retain(|node| self.nodes[*node].is_alive && !self.nodes[*node].is_partitioned);
        ages
    }

    /// Injects a random event: a join, a leave, a crash, a partition or a new factory.
    fn inject_event(&mut self) {
        let healthy = self.healthy_nodes();
        let Some(node) = self.random.choice(healthy.iter().copied()) else { return };
        match self.random.u8(..8) {
            5..=7 => self.enter_standby(node),
            0 | 1 if self.nodes.len() < 12 => self.add(),
            2 if healthy.len() > 2 => self.log.push(Event::Leaves(node)),
            3 if healthy.len() > 2 => {
                (self.nodes[node].is_alive, self.nodes[node].is_running) = (false, false);
                self.removals.push((self.now + ms(self.random.u64(500..3_000)), node));
            }
            4 if healthy.len() > 2 => {
                let at = self.now + ms(self.random.u64(2_500..4_000));
                self.nodes[node].is_partitioned = true;
                // The partitioned node may notice before or after the other nodes remove it.
                self.nodes[node].notices_at = Some(at + ms(self.random.u64(..1_500)) - ms(500));
                self.removals.push((at, node));
            }
            _ => {}
        }
    }
}

#[test]
fn singleton_wire_format_is_stable() {
    let age = Age { up_number: 2, address: "mem://T@n:1".parse().unwrap() };
    let mut bytes = Vec::new();
    encode(&Claim { name: "a".to_owned(), number: 5, age }, &mut bytes).unwrap();
    assert_eq!(bytes, b"\x01a\x05\x02\x0bmem://T@n:1");
    for (answer, expected) in
        [(Answer::Free { number: 3 }, [0, 3]), (Answer::Taken { number: 4 }, [1, 4])]
    {
        let mut bytes = Vec::new();
        encode(&answer, &mut bytes).unwrap();
        assert_eq!(bytes, expected);
    }
}

#[test]
fn claim_from_older_node_invalidates_received_grants() {
    let now = Instant::now();
    let age = |up_number| Age { up_number, address: node_address(0).address().clone() };
    let others = [node_address(1), node_address(2)].into();
    let local_age = Some(age(2));
    let facts = ClusterFacts {
        local_age,
        incarnation: Some(1),
        is_oldest: true,
        others,
        ..ClusterFacts::default()
    };
    let mut younger = candidate(RunNumbers::default());
    let mut actions = Vec::new();
    let free = Answer::Free { number: 0 };
    younger.update(now, 9, facts.clone(), &mut actions);
    younger.update(now, 9, facts.clone(), &mut actions);
    younger.on_answer(now, &node_address(1), 1, free, &mut actions);
    // An older node has just registered a factory. Its run number is lower because its clock is
    // behind.
    let claim = Claim { name: String::new(), number: 5, age: age(1) };
    assert_eq!(younger.on_claim(now, &claim, &mut actions), Verdict::Now(free));
    younger.on_answer(now, &node_address(2), 1, free, &mut actions);
    younger.update(now + CLAIM_RETRY_DELAY, 9, facts, &mut actions);
    for late in [1, 2] {
        younger.on_answer(now, &node_address(late), 1, free, &mut actions);
    }
    let rounds = actions.iter().map(|action| match action {
        Action::SendClaims { round, .. } => *round,
        other => panic!("{other:?}"),
    });
    let rounds: Vec<_> = rounds.collect();
    assert_eq!(rounds, [1, 2]);
    for member in [1, 2] {
        younger.on_answer(now, &node_address(member), 2, free, &mut actions);
    }
    assert_eq!(actions.last(), Some(&Action::Start { number: 9 }));
}

#[test]
fn run_restarts_with_higher_number_after_later_run_elsewhere() {
    let now = Instant::now();
    let age = Age { up_number: 1, address: node_address(0).address().clone() };
    let mut facts = ClusterFacts {
        local_age: Some(age),
        incarnation: Some(1),
        is_oldest: true,
        ..ClusterFacts::default()
    };
    let mut oldest = candidate(RunNumbers::default());
    let mut actions = Vec::new();
    oldest.update(now, 5, facts.clone(), &mut actions);
    oldest.update(now, 5, facts.clone(), &mut actions);
    facts.number = 8;
    oldest.update(now, 6, facts.clone(), &mut actions);
    oldest.on_stopped(now);
    oldest.update(now, 6, facts, &mut actions);
    let stop = Action::Stop { immediate: false, reason: super::SUPERSEDED };
    let start = |number| Action::Start { number };
    assert_eq!(actions, [start(5), stop, start(9)]);
}

#[test]
fn runs_never_overlap_and_oldest_node_eventually_runs() {
    let seeds = std::env::var("TELLWIRE_SEEDS").ok().and_then(|seeds| seeds.parse().ok());
    for seed in 0..seeds.unwrap_or(6) {
        eprintln!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..4 {
            world.add();
        }
        for step in 0..1_500 {
            // In the first phase, nodes register and remove their factories at random.
            if step < 800 && step % 10 == 0 {
                let node = world.random.usize(..world.nodes.len());
                match world.random.u8(..3) {
                    0 => world.leave_standby(node),
                    _ => world.enter_standby(node),
                }
            } else if step % 50 == 49 && world.random.bool() {
                world.inject_event();
            }
            world.step();
        }
        for node in 0..world.nodes.len() {
            world.enter_standby(node);
        }
        let mut steps_left = 3_000;
        while !world.healthy_nodes().first().is_some_and(|oldest| world.nodes[*oldest].is_running) {
            world.step();
            steps_left -= 1;
            assert!(
                steps_left > 0,
                "the singleton is not running on the oldest node: {:?}",
                world.healthy_nodes()
            );
        }
        assert!(world.run_count >= 1);
    }
}

#[test]
fn claim_restarts_when_member_is_removed_without_answering() {
    let mut candidate = candidate(RunNumbers::default());
    let now = Instant::now();
    let mut actions = Vec::new();
    let facts = |others: &[usize]| ClusterFacts {
        local_age: Some(Age { up_number: 3, address: node_address(2).address().clone() }),
        incarnation: Some(3),
        is_oldest: true,
        others: others.iter().copied().map(node_address).collect(),
        ..ClusterFacts::default()
    };
    candidate.update(now, 1, facts(&[0, 1]), &mut actions);
    candidate.on_answer(now, &node_address(1), 1, Answer::Free { number: 0 }, &mut actions);
    actions.clear();
    for _ in 0..2 {
        candidate.update(now, 1, facts(&[1]), &mut actions);
    }
    assert_eq!(
        actions,
        [Action::SendClaims { members: vec![node_address(1)], round: 2, number: 1 }]
    );
}

#[test]
fn aborted_claim_is_repeated_only_after_a_backoff() {
    let facts = || ClusterFacts {
        local_age: Some(Age { up_number: 1, address: node_address(0).address().clone() }),
        incarnation: Some(1),
        is_oldest: true,
        others: [node_address(1)].into(),
        ..ClusterFacts::default()
    };
    let mut candidate = candidate(RunNumbers::default());
    let start = Instant::now();
    let mut claims = Vec::new();
    for now in [start, start + ms(1), start + ms(2), start + RESTART_DELAY] {
        let mut actions = Vec::new();
        candidate.update(now, 1, facts(), &mut actions);
        claims.push(actions.len());
        candidate.on_stopped(now);
    }
    assert_eq!(claims, [1, 0, 0, 1]);
}
