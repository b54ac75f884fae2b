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
    StandsBy(usize, bool),
    Leaves(usize),
    Removed {
        node: usize,
        is_lost: bool,
    },
}

struct Node {
    candidate: Candidate,
    /// The number of log events that the node has seen.
    seen: usize,
    /// The time at which the local run finishes stopping, or `None` if no stop was requested.
    stops_at: Option<Instant>,
    runs: bool,
    stands_by: bool,
    is_alive: bool,
    is_cut_off: bool,
    /// How far the node's clock is ahead, in milliseconds.
    skew: u64,
    /// The time at which the node last learned that another node was downed.
    lost_at: Option<Instant>,
    /// The time at which the node notices that it was downed.
    notices_at: Option<Instant>,
    askers: Vec<(usize, u64)>,
}

enum Message {
    Claim { round: u64, number: u64, age: Age },
    Answer { round: u64, answer: Answer },
}

struct World {
    now: Instant,
    begun: Instant,
    random: fastrand::Rng,
    log: Vec<Event>,
    nodes: Vec<Node>,
    messages: Vec<(Instant, usize, usize, Message)>,
    /// The scheduled removals of crashed or partitioned nodes.
    removals: Vec<(Instant, usize)>,
    last_number: u64,
    runs: usize,
}

const MARGIN: Duration = Duration::from_secs(2);

fn candidate(numbers: Numbers) -> Candidate {
    Candidate::new(MARGIN, numbers)
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn name(node: usize) -> UniqueAddress {
    format!("mem://Test@n:{}#{:016x}", node + 1, node + 1).parse().unwrap()
}

impl World {
    fn new(seed: u64) -> Self {
        let (now, random) = (Instant::now(), fastrand::Rng::with_seed(seed));
        let (log, nodes, messages) = (Vec::new(), Vec::new(), Vec::new());
        let (removals, last_number, runs) = (Vec::new(), 0, 0);
        Self { now, begun: now, random, log, nodes, messages, removals, last_number, runs }
    }

    fn add(&mut self) {
        let node = self.nodes.len();
        self.log.push(Event::Joined(node));
        self.nodes.push(Node {
            candidate: candidate(Numbers::default()),
            seen: self.log.len(),
            stops_at: None,
            runs: false,
            stands_by: false,
            is_alive: true,
            is_cut_off: false,
            notices_at: None,
            lost_at: None,
            skew: self.random.u64(..5_000),
            askers: Vec::new(),
        });
    }

    fn stand_by(&mut self, node: usize) {
        if !std::mem::replace(&mut self.nodes[node].stands_by, true) {
            self.log.push(Event::StandsBy(node, true));
        }
    }

    /// Removes a node's factory, unless the node is running the singleton.
    fn stand_down(&mut self, node: usize) {
        let node_there = &mut self.nodes[node];
        if !node_there.runs && std::mem::take(&mut node_there.stands_by) {
            let before =
                std::mem::replace(&mut node_there.candidate, candidate(Numbers::default()));
            node_there.candidate = candidate(before.into_numbers());
            self.log.push(Event::StandsBy(node, false));
        }
    }

    /// Moves each joining node to Up once all nodes have seen its join, as a leader does.
    fn promote(&mut self) {
        for place in 0..self.log.len() {
            let Event::Joined(node) = self.log[place] else { continue };
            let is_up = self.log.iter().any(|it| matches!(it, Event::Up(up) if *up == node));
            let removed = self.removed_by(self.log.len());
            let mut others = self.nodes.iter().enumerate().filter(|(it, _)| !removed.contains(it));
            if !is_up && !removed.contains(&node) && others.all(|(_, it)| it.seen > place) {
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
    fn ages(&self, seen: usize) -> Vec<usize> {
        let (removed, mut ages) = (self.removed_by(seen), Vec::new());
        for event in &self.log[..seen] {
            match event {
                Event::Up(node) => ages.push(*node),
                Event::Leaves(node) => ages.retain(|it| it != node),
                _ => {}
            }
        }
        ages.retain(|node| !removed.contains(node));
        ages
    }

    fn age(&self, node: usize) -> Age {
        let is_own = |event: &Event| matches!(event, Event::Up(up) if *up == node);
        let up_number = self.log.iter().position(is_own).unwrap();
        Age { up_number: u32::try_from(up_number).unwrap(), address: name(node).address().clone() }
    }

    fn facts(&self, node: usize) -> ClusterFacts {
        let (removed, ages) =
            (self.removed_by(self.nodes[node].seen), self.ages(self.nodes[node].seen));
        let is_out = self.nodes[node].notices_at.is_some_and(|at| at <= self.now);
        let others = self.log[..self.nodes[node].seen].iter().filter_map(|event| match event {
            Event::Joined(other) if *other != node && !removed.contains(other) => {
                Some(name(*other))
            }
            _ => None,
        });
        let stands_by = |other: &&usize| {
            let news = self.log[..self.nodes[node].seen].iter().rev();
            let mut stands = news.filter_map(|it| match it {
                Event::StandsBy(it, stands_by) if it == *other => Some(*stands_by),
                _ => None,
            });
            **other == node || stands.next() == Some(true)
        };
        let mut standing = ages.iter().filter(stands_by);
        ClusterFacts {
            own: ages.contains(&node).then(|| self.age(node)).filter(|_| !is_out),
            incarnation: Some(1).filter(|_| !is_out),
            is_oldest: standing.next() == Some(&node),
            others: others.collect(),
            lost_at: self.nodes[node].lost_at,
            number: 0,
        }
    }

    fn send(&mut self, from: usize, to: usize, message: Message) {
        let is_lost = self.random.u8(..10) == 0;
        if !is_lost && !self.nodes[from].is_cut_off && !self.nodes[to].is_cut_off {
            self.messages.push((self.now + ms(self.random.u64(1..600)), from, to, message));
        }
    }

    fn carry_out(&mut self, node: usize, steps: Vec<Step>) {
        for step in steps {
            match step {
                Step::Ask { of, round, number } => {
                    let age = self.age(node);
                    for member in of {
                        let to = usize::try_from(member.uid().get()).unwrap() - 1;
                        let claim = Message::Claim { round, number, age: age.clone() };
                        self.send(node, to, claim);
                    }
                }
                Step::Start { number } => {
                    assert!(number > self.last_number, "numbers rise");
                    self.last_number = number;
                    self.runs += 1;
                    self.nodes[node].runs = true;
                    let running: Vec<_> =
                        (0..self.nodes.len()).filter(|it| self.nodes[*it].runs).collect();
                    assert_eq!(running, [node], "two run at once");
                }
                Step::Stop { at_once, .. } => {
                    let time = if at_once { 1 } else { self.random.u64(1..1_500) };
                    self.nodes[node].stops_at = Some(self.now + ms(time));
                }
            }
        }
    }

    fn deliver(&mut self) {
        let now = self.now;
        let all = std::mem::take(&mut self.messages).into_iter();
        let (due, later): (Vec<_>, _) = all.partition(|it| it.0 <= now);
        self.messages = later;
        for (_, from, to, message) in due {
            if !self.nodes[to].is_alive {
                continue;
            }
            let mut steps = Vec::new();
            match message {
                Message::Claim { round, number, age } => {
                    if !self.facts(to).others.contains(&name(from)) {
                        continue;
                    }
                    let claim = Claim { name: String::new(), number, age };
                    if !self.nodes[to].stands_by {
                        let lost_at = self.nodes[to].lost_at;
                        let numbers = &mut self.nodes[to].candidate.numbers;
                        let answer = numbers.rule(&claim, is_early(now, lost_at, MARGIN));
                        self.send(to, from, Message::Answer { round, answer });
                        continue;
                    }
                    match self.nodes[to].candidate.claimed(now, &claim, &mut steps) {
                        Verdict::Now(answer) => {
                            self.send(to, from, Message::Answer { round, answer })
                        }
                        Verdict::WhenStopped => self.nodes[to].askers.push((from, round)),
                    }
                }
                Message::Answer { round, answer } => {
                    let from = (&name(from), round);
                    self.nodes[to].candidate.answered(now, from, answer, &mut steps);
                }
            }
            self.carry_out(to, steps);
        }
    }

    fn step(&mut self) {
        self.now += ms(20);
        self.promote();
        self.deliver();
        let due = self.removals.iter().filter(|(at, _)| *at <= self.now).map(|(_, node)| *node);
        for node in due.collect::<Vec<_>>() {
            self.log.push(Event::Removed { node, is_lost: true });
        }
        let now = self.now;
        self.removals.retain(|(at, _)| *at > now);
        let clock = u64::try_from((now - self.begun).as_millis()).unwrap();
        for node in 0..self.nodes.len() {
            if !self.nodes[node].is_alive {
                continue;
            }
            if self.nodes[node].stops_at.is_some_and(|at| at <= now) {
                (self.nodes[node].stops_at, self.nodes[node].runs) = (None, false);
                let answer = self.nodes[node].candidate.stopped(now);
                for (from, round) in std::mem::take(&mut self.nodes[node].askers) {
                    self.send(node, from, Message::Answer { round, answer });
                }
            }
            let before = self.nodes[node].seen;
            if !self.nodes[node].is_cut_off && self.random.u8(..4) == 0 {
                self.nodes[node].seen = self.random.usize(before..=self.log.len());
            }
            let news = &self.log[before..self.nodes[node].seen];
            if news.iter().any(|it| matches!(it, Event::Removed { is_lost: true, .. })) {
                self.nodes[node].lost_at = Some(now);
            }
            if !self.nodes[node].stands_by {
                continue;
            }
            let (facts, mut steps) = (self.facts(node), Vec::new());
            let clock = clock + self.nodes[node].skew;
            self.nodes[node].candidate.look(now, clock, facts, &mut steps);
            self.carry_out(node, steps);
        }
    }

    /// Returns the Up nodes that are neither crashed nor partitioned, oldest first.
    fn living(&self) -> Vec<usize> {
        let mut ages = self.ages(self.log.len());
        ages.retain(|node| self.nodes[*node].is_alive && !self.nodes[*node].is_cut_off);
        ages
    }

    /// Injects a random event: a join, a leave, a crash, a partition or a new factory.
    fn disturb(&mut self) {
        let living = self.living();
        let Some(node) = self.random.choice(living.iter().copied()) else { return };
        match self.random.u8(..8) {
            5..=7 => self.stand_by(node),
            0 | 1 if self.nodes.len() < 12 => self.add(),
            2 if living.len() > 2 => self.log.push(Event::Leaves(node)),
            3 if living.len() > 2 => {
                (self.nodes[node].is_alive, self.nodes[node].runs) = (false, false);
                self.removals.push((self.now + ms(self.random.u64(500..3_000)), node));
            }
            4 if living.len() > 2 => {
                let at = self.now + ms(self.random.u64(2_500..4_000));
                self.nodes[node].is_cut_off = true;
                // The partitioned node may notice before or after the other nodes remove it.
                self.nodes[node].notices_at = Some(at + ms(self.random.u64(..1_500)) - ms(500));
                self.removals.push((at, node));
            }
            _ => {}
        }
    }
}

#[test]
fn what_nodes_of_other_versions_say_about_singletons_stays_the_same() {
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
fn what_others_have_granted_is_void_once_an_older_one_claims() {
    let (now, age) =
        (Instant::now(), |up_number| Age { up_number, address: name(0).address().clone() });
    let others = [name(1), name(2)].into();
    let own = Some(age(2));
    let facts = ClusterFacts {
        own,
        incarnation: Some(1),
        is_oldest: true,
        others,
        ..ClusterFacts::default()
    };
    let (mut younger, mut steps) = (candidate(Numbers::default()), Vec::new());
    let free = Answer::Free { number: 0 };
    younger.look(now, 9, facts.clone(), &mut steps);
    younger.look(now, 9, facts.clone(), &mut steps);
    younger.answered(now, (&name(1), 1), free, &mut steps);
    // An older node has just registered a factory. Its run number is lower because its clock is
    // behind.
    let claim = Claim { name: String::new(), number: 5, age: age(1) };
    assert_eq!(younger.claimed(now, &claim, &mut steps), Verdict::Now(free));
    younger.answered(now, (&name(2), 1), free, &mut steps);
    younger.look(now + AGAIN_AFTER, 9, facts, &mut steps);
    for late in [1, 2] {
        younger.answered(now, (&name(late), 1), free, &mut steps);
    }
    let rounds = steps.iter().map(|step| match step {
        Step::Ask { round, .. } => *round,
        other => panic!("{other:?}"),
    });
    let rounds: Vec<_> = rounds.collect();
    assert_eq!(rounds, [1, 2]);
    for member in [1, 2] {
        younger.answered(now, (&name(member), 2), free, &mut steps);
    }
    assert_eq!(steps.last(), Some(&Step::Start { number: 9 }));
}

#[test]
fn a_run_gives_way_to_a_higher_one_when_another_cluster_had_a_later_one() {
    let (now, age) = (Instant::now(), Age { up_number: 1, address: name(0).address().clone() });
    let mut facts = ClusterFacts {
        own: Some(age),
        incarnation: Some(1),
        is_oldest: true,
        ..ClusterFacts::default()
    };
    let (mut oldest, mut steps) = (candidate(Numbers::default()), Vec::new());
    oldest.look(now, 5, facts.clone(), &mut steps);
    oldest.look(now, 5, facts.clone(), &mut steps);
    facts.number = 8;
    oldest.look(now, 6, facts.clone(), &mut steps);
    oldest.stopped(now);
    oldest.look(now, 6, facts, &mut steps);
    let (stop, start) =
        (Step::Stop { at_once: false, why: super::LATER_RUN }, |number| Step::Start { number });
    assert_eq!(steps, [start(5), stop, start(9)]);
}

#[test]
fn never_do_two_run_at_once_and_in_the_end_the_oldest_does() {
    let seeds = std::env::var("TELLWIRE_SEEDS").ok().and_then(|seeds| seeds.parse().ok());
    for seed in 0..seeds.unwrap_or(40) {
        eprintln!("seed {seed}");
        let mut world = World::new(seed);
        (0..4).for_each(|_| world.add());
        for step in 0..1_500 {
            // In the first phase, nodes register and remove their factories at random.
            if step < 800 && step % 10 == 0 {
                let node = world.random.usize(..world.nodes.len());
                match world.random.u8(..3) {
                    0 => world.stand_down(node),
                    _ => world.stand_by(node),
                }
            } else if step % 50 == 49 && world.random.bool() {
                world.disturb();
            }
            world.step();
        }
        (0..world.nodes.len()).for_each(|node| world.stand_by(node));
        let mut patience = 3_000;
        while !world.living().first().is_some_and(|oldest| world.nodes[*oldest].runs) {
            world.step();
            patience -= 1;
            assert!(patience > 0, "it runs nowhere, or not on the oldest: {:?}", world.living());
        }
        assert!(world.runs >= 1);
    }
}

#[test]
fn all_are_asked_anew_when_a_member_has_gone_without_an_answer() {
    let (mut candidate, now, mut steps) =
        (candidate(Numbers::default()), Instant::now(), Vec::new());
    let facts = |others: &[usize]| ClusterFacts {
        own: Some(Age { up_number: 3, address: name(2).address().clone() }),
        incarnation: Some(3),
        is_oldest: true,
        others: others.iter().copied().map(name).collect(),
        ..ClusterFacts::default()
    };
    candidate.look(now, 1, facts(&[0, 1]), &mut steps);
    candidate.answered(now, (&name(1), 1), Answer::Free { number: 0 }, &mut steps);
    steps.clear();
    (0..2).for_each(|_| candidate.look(now, 1, facts(&[1]), &mut steps));
    assert_eq!(steps, [Step::Ask { of: vec![name(1)], round: 2, number: 1 }]);
}
