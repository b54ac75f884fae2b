//! Test harness: runs several membership machines in virtual time. Each PDU arrives either
//! immediately or never.

mod authorization;
mod cluster_merge;
mod data_centres;
mod diagnostics;
mod failure_detection;
mod joining;
mod random_faults;
mod restarting;
mod robustness;
mod termination;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::{JoinError, Membership, Phase, RequestError, Setup};
use crate::address::{Address, Uid, UniqueAddress};
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};
use crate::membership::cluster_id::ClusterId;
use crate::membership::detector::PhiSettings;
use crate::membership::downing::{DowningStrategy, KeepMajority, KeepOldest};
use crate::membership::event::{ClusterEvent, JoinRefusal, StopCause};
use crate::membership::gossip::RemovalTime;
use crate::membership::leader::Minimum;
use crate::membership::member::{Member, MemberStatus};
use crate::membership::pdu::{Beat, MembershipPdu, decode, encode};
use crate::membership::profile::Profile;
use crate::membership::refusals::RefusedPdu;
use crate::membership::settings::{ClusterSettings, DetectorSettings};
use crate::membership::state::Convergence;
use crate::membership::tests::{label, unique};

const SECOND: Duration = Duration::from_secs(1);

fn address(n: u16) -> Address {
    unique(n).address().clone()
}

fn subject(n: u16) -> Subject {
    Subject::from(&address(n))
}

/// Returns the diagnostic of a singleton whose host is unreachable.
fn singleton_on(host: u16) -> Diagnostic {
    Diagnostic::new(Code::SingletonHostUnreachable, Subject::singleton("till"), "unreachable")
        .caused_by(Code::MemberUnreachable)
        .on_node(&address(host))
}

fn seeds(of: &[u16]) -> Vec<Address> {
    of.iter().map(|n| address(*n)).collect()
}

fn settings() -> ClusterSettings {
    ClusterSettings::default()
}

/// A simulated network: the machines by port, their emitted events, and the injected faults.
struct World {
    now: Instant,
    start: Instant,
    nodes: BTreeMap<u16, Membership>,
    events: BTreeMap<u16, Vec<ClusterEvent>>,
    /// The directed links, as (sender, receiver), that drop all PDUs.
    cut: BTreeSet<(u16, u16)>,
    /// The machines that are paused and receive no input.
    paused: BTreeSet<u16>,
    /// The PDUs queued for paused machines.
    waiting: Vec<(u16, UniqueAddress, MembershipPdu)>,
    incarnations: u64,
    /// A predicate that selects the next PDU to drop.
    drop_next: Option<fn(&MembershipPdu) -> bool>,
    /// A pair of nodes between which gossip is dropped, while all other PDUs arrive.
    gossipless: Option<[u16; 2]>,
}

impl World {
    fn new() -> Self {
        let now = Instant::now();
        Self {
            now,
            start: now,
            nodes: BTreeMap::new(),
            events: BTreeMap::new(),
            cut: BTreeSet::new(),
            paused: BTreeSet::new(),
            waiting: Vec::new(),
            incarnations: 0,
            drop_next: None,
            gossipless: None,
        }
    }

    /// Starts nodes with the same seeds, and waits until all are `Up`.
    fn formed(nodes: &[u16]) -> Self {
        let mut world = Self::new();
        nodes.iter().for_each(|n| world.start(*n, &nodes[..nodes.len().min(2)]));
        world.run(20);
        world.assert_agreed(nodes);
        world
    }

    fn start(&mut self, n: u16, seed: &[u16]) {
        self.start_with(n, seed, settings(), Profile::default());
    }

    fn start_with(&mut self, n: u16, seed: &[u16], settings: ClusterSettings, profile: Profile) {
        self.launch(n, settings, profile, Box::new(KeepMajority::default()));
        self.join(n, seed).unwrap();
    }

    fn launch(
        &mut self,
        n: u16,
        settings: ClusterSettings,
        profile: Profile,
        strategy: Box<dyn DowningStrategy>,
    ) {
        self.incarnations += 1;
        let own = UniqueAddress::new(address(n), Uid::new(self.incarnations));
        let started = (self.start, RemovalTime::since_1970(Duration::from_secs(1_000)));
        let seed = self.incarnations;
        let setup = Setup { own, profile, settings, strategy, seed, started };
        self.nodes.insert(n, Membership::new(setup).unwrap());
        self.events.insert(n, Vec::new());
    }

    fn join(&mut self, n: u16, seed: &[u16]) -> Result<(), JoinError> {
        let now = self.now;
        let joined = self.node(n).handle_join(now, seeds(seed));
        self.pump();
        joined
    }

    fn node(&mut self, n: u16) -> &mut Membership {
        self.nodes.get_mut(&n).unwrap()
    }

    /// Calls `act` on node `n`, and then delivers all resulting PDUs.
    fn with<T>(&mut self, n: u16, act: impl FnOnce(&mut Membership, Instant) -> T) -> T {
        let now = self.now;
        let result = act(self.node(n), now);
        self.pump();
        result
    }

    fn crash(&mut self, n: u16) {
        self.nodes.remove(&n).unwrap();
    }

    fn cut_off(&mut self, left: &[u16], right: &[u16]) {
        for (a, b) in left.iter().flat_map(|a| right.iter().map(move |b| (*a, *b))) {
            self.cut.extend([(a, b), (b, a)]);
        }
    }

    fn heal(&mut self) {
        self.cut.clear();
    }

    fn run(&mut self, seconds: u64) {
        self.run_for(SECOND * u32::try_from(seconds).unwrap());
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        for _ in 0..1_000_000 {
            let active = self.nodes.iter().filter(|(n, _)| !self.paused.contains(n));
            let due = active.filter_map(|(_, node)| node.poll_timeout()).min();
            let Some(due) = due.filter(|due| *due <= end) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(due);
            self.tick();
        }
        panic!("time stands still at {:?}", self.now - self.start);
    }

    fn tick(&mut self) {
        let now = self.now;
        for (n, node) in &mut self.nodes {
            if !self.paused.contains(n) && node.poll_timeout().is_some_and(|due| due <= now) {
                node.handle_timeout(now);
            }
        }
        self.pump();
    }

    /// Resumes a paused machine, delivering its queued PDUs before running its timers.
    fn resume(&mut self, n: u16) {
        self.paused.remove(&n);
        if let Some(node) = self.nodes.get_mut(&n) {
            node.handle_wake(self.now);
        }
        for (to, from, pdu) in std::mem::take(&mut self.waiting) {
            self.deliver(to, &from, pdu);
        }
        let now = self.now;
        if let Some(node) = self.nodes.get_mut(&n) {
            node.handle_timeout(now);
        }
        self.pump();
    }

    /// Completes the handoff of all `Exiting` nodes.
    fn end_duties(&mut self) {
        let now = self.now;
        self.nodes.values_mut().for_each(|node| node.handle_exit_done(now));
        self.pump();
    }

    /// Delivers PDUs until no machine has any left to send.
    fn pump(&mut self) {
        loop {
            let mut sent = Vec::new();
            for (n, node) in &mut self.nodes {
                if self.paused.contains(n) {
                    continue;
                }
                while let Some(transmit) = node.poll_transmit() {
                    sent.push((*n, node.own().clone(), transmit));
                }
            }
            for (from, unique, transmit) in sent.iter() {
                let to = transmit.to.port();
                if !self.cut.contains(&(*from, to)) {
                    self.deliver(to, unique, transmit.pdu.clone());
                }
            }
            self.collect();
            if sent.is_empty() {
                return;
            }
        }
    }

    /// Simulates non-membership traffic from one node to another.
    fn chatter(&mut self, from: u16, to: u16) {
        let from = self.nodes[&from].own().clone();
        self.with(to, |node, now| node.handle_traffic(now, &from));
    }

    fn deliver(&mut self, to: u16, from: &UniqueAddress, pdu: MembershipPdu) {
        if self.drop_next.is_some_and(|is_lost| is_lost(&pdu)) {
            self.drop_next = None;
            return;
        }
        let is_gossip = matches!(pdu, MembershipPdu::Status(_) | MembershipPdu::Gossip(_));
        let ends = [to, from.address().port()];
        if is_gossip && self.gossipless.is_some_and(|pair| ends.iter().all(|n| pair.contains(n))) {
            return;
        }
        if self.paused.contains(&to) {
            self.waiting.push((to, from.clone(), pdu));
        } else if let Some(node) = self.nodes.get_mut(&to) {
            let mut bytes = Vec::new();
            encode(&pdu, &mut bytes).unwrap();
            node.handle_traffic(self.now, from);
            node.handle_pdu(self.now, from, decode(&bytes).unwrap());
        }
    }

    /// Delivers a PDU to a node, answers any membership challenge on the sender's behalf, and
    /// returns the other PDUs that the node sends.
    fn say(&mut self, to: u16, pdu: &MembershipPdu) -> Vec<MembershipPdu> {
        let (now, from) = (self.now, pdu.sender().clone());
        let node = self.node(to);
        node.handle_pdu(now, &from, pdu.clone());
        let mut answers = Vec::new();
        while let Some(transmit) = node.poll_transmit() {
            match transmit.pdu {
                MembershipPdu::Heartbeat(beat) if beat.is_proof() => {
                    let beat = Beat { from: from.clone(), ..beat };
                    node.handle_pdu(now, &from, MembershipPdu::HeartbeatReply(beat));
                }
                answer => answers.push(answer),
            }
        }
        answers
    }

    fn collect(&mut self) {
        for (n, node) in &mut self.nodes {
            if self.paused.contains(n) {
                continue;
            }
            let told = self.events.entry(*n).or_default();
            while let Some(event) = node.poll_event() {
                told.push(event);
            }
        }
    }

    fn phase(&self, n: u16) -> Phase {
        self.nodes[&n].phase()
    }

    /// Returns the port and status of each member, in order, as seen by node `n`.
    fn members(&self, n: u16) -> Vec<(u16, MemberStatus)> {
        let state = self.nodes[&n].state();
        state.members().iter().map(|m| (m.node().address().port(), m.status())).collect()
    }

    fn status(&self, of: u16, at: u16) -> Option<MemberStatus> {
        self.members(at).into_iter().find(|(n, _)| *n == of).map(|(_, status)| status)
    }

    /// Asserts that exactly these nodes form a converged cluster of `Up` members.
    fn assert_agreed(&self, nodes: &[u16]) {
        let first = self.nodes[&nodes[0]].state();
        for n in nodes {
            assert_eq!(self.phase(*n), Phase::Member, "node {n}");
            let state = self.nodes[n].state();
            let mut expected: Vec<_> = nodes.iter().map(|n| (*n, MemberStatus::Up)).collect();
            expected.sort_unstable();
            assert_eq!(self.members(*n), expected, "as node {n} sees it");
            assert_eq!(state.leader(), first.leader(), "as node {n} sees it");
            assert_eq!(state.cluster(), first.cluster(), "as node {n} sees it");
            assert_eq!(state.convergence(), Convergence::Reached, "as node {n} sees it");
            assert_eq!(state.unreachable().len(), 0, "as node {n} sees it");
            assert_eq!(self.nodes[n].dropped(), 0);
        }
    }

    /// Returns the names of the events that node `n` emitted about the node at port `about`.
    fn told(&self, n: u16, about: u16) -> Vec<String> {
        let words = self.events[&n].iter().filter_map(|event| {
            let (word, member) = match event {
                ClusterEvent::Joined(m) => ("joined".into(), m),
                ClusterEvent::WeaklyUp(m) => ("weakly up".into(), m),
                ClusterEvent::Up(m) => ("up".into(), m),
                ClusterEvent::Leaving(m) => ("leaving".into(), m),
                ClusterEvent::Exited(m) => ("exited".into(), m),
                ClusterEvent::Downed(m) => ("downed".into(), m),
                ClusterEvent::Removed { member, previous } => {
                    (format!("removed from {previous}"), member)
                }
                ClusterEvent::Unreachable(m) => ("unreachable".into(), m),
                ClusterEvent::Reachable(m) => ("reachable".into(), m),
                ClusterEvent::DataCentreUnreachable(_)
                | ClusterEvent::DataCentreReachable(_)
                | ClusterEvent::LeaderChanged(_)
                | ClusterEvent::JoinRefused { .. }
                | ClusterEvent::Island { .. }
                | ClusterEvent::Starved { .. }
                | ClusterEvent::Stopped(_)
                | ClusterEvent::Renewed { .. } => return None,
            };
            (member.node().address().port() == about).then_some(word)
        });
        words.collect()
    }

    /// Returns the port and up number of each member, as seen by node `n`.
    fn ages(&self, n: u16) -> Vec<(u16, u32)> {
        let members = self.nodes[&n].gossip().members();
        let age = |m: &Member| Some((m.node().address().port(), m.up_number()?.get()));
        members.filter_map(age).collect()
    }

    fn diagnostics(&self, n: u16) -> Vec<Diagnostic> {
        self.nodes[&n].explain(self.now).diagnostics()
    }

    /// Returns the code and the subject of each diagnostic of node `n`.
    fn problems(&self, n: u16) -> Vec<(Code, Subject)> {
        self.diagnostics(n).into_iter().map(|problem| (problem.code, problem.subject)).collect()
    }

    /// Returns the only diagnostic of node `n`, which must have this code.
    #[track_caller]
    fn only_problem(&self, n: u16, code: Code) -> Diagnostic {
        let mut all = self.diagnostics(n);
        assert!(all.len() == 1 && all[0].code == code, "expected `{code}` on node {n}: {all:#?}");
        all.remove(0)
    }

    fn islands(&self, n: u16) -> usize {
        let is_island = |event: &&ClusterEvent| matches!(event, ClusterEvent::Island { .. });
        self.events[&n].iter().filter(is_island).count()
    }
}
