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

fn seeds(ports: &[u16]) -> Vec<Address> {
    ports.iter().map(|n| address(*n)).collect()
}

fn settings() -> ClusterSettings {
    ClusterSettings::default()
}

/// A simulated network: the machines by port, their emitted events, and the injected faults.
struct Simulation {
    now: Instant,
    start: Instant,
    nodes: BTreeMap<u16, Membership>,
    events: BTreeMap<u16, Vec<ClusterEvent>>,
    /// The directed links, as (sender, receiver), that drop all PDUs.
    cut_links: BTreeSet<(u16, u16)>,
    /// The machines that are paused and receive no input.
    paused: BTreeSet<u16>,
    /// The PDUs queued for paused machines.
    queued: Vec<(u16, UniqueAddress, MembershipPdu)>,
    incarnations: u64,
    /// A predicate that selects the next PDU to drop.
    drop_next: Option<fn(&MembershipPdu) -> bool>,
    /// A pair of nodes between which gossip is dropped, while all other PDUs arrive.
    gossip_blocked: Option<[u16; 2]>,
}

impl Simulation {
    fn new() -> Self {
        let now = Instant::now();
        Self {
            now,
            start: now,
            nodes: BTreeMap::new(),
            events: BTreeMap::new(),
            cut_links: BTreeSet::new(),
            paused: BTreeSet::new(),
            queued: Vec::new(),
            incarnations: 0,
            drop_next: None,
            gossip_blocked: None,
        }
    }

    /// Starts nodes with the same seeds, and waits until all are `Up`.
    fn formed(nodes: &[u16]) -> Self {
        let mut sim = Self::new();
        for &n in nodes {
            sim.start(n, &nodes[..nodes.len().min(2)]);
        }
        sim.run(20);
        sim.assert_converged(nodes);
        sim
    }

    fn start(&mut self, n: u16, seed_ports: &[u16]) {
        self.start_with(n, seed_ports, settings(), Profile::default());
    }

    fn start_with(
        &mut self,
        n: u16,
        seed_ports: &[u16],
        settings: ClusterSettings,
        profile: Profile,
    ) {
        self.launch(n, settings, profile, Box::new(KeepMajority::default()));
        self.join(n, seed_ports).unwrap();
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

    fn join(&mut self, n: u16, seed_ports: &[u16]) -> Result<(), JoinError> {
        let now = self.now;
        let joined = self.node(n).handle_join(now, seeds(seed_ports));
        self.deliver_all();
        joined
    }

    fn node(&mut self, n: u16) -> &mut Membership {
        self.nodes.get_mut(&n).unwrap()
    }

    /// Calls `action` on node `n`, and then delivers all resulting PDUs.
    fn with<T>(&mut self, n: u16, action: impl FnOnce(&mut Membership, Instant) -> T) -> T {
        let now = self.now;
        let result = action(self.node(n), now);
        self.deliver_all();
        result
    }

    fn crash(&mut self, n: u16) {
        self.nodes.remove(&n).unwrap();
    }

    fn partition(&mut self, left: &[u16], right: &[u16]) {
        for (a, b) in left.iter().flat_map(|a| right.iter().map(move |b| (*a, *b))) {
            self.cut_links.extend([(a, b), (b, a)]);
        }
    }

    fn heal(&mut self) {
        self.cut_links.clear();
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
        panic!("virtual time is stuck at {:?}", self.now - self.start);
    }

    fn tick(&mut self) {
        let now = self.now;
        for (n, node) in &mut self.nodes {
            if !self.paused.contains(n) && node.poll_timeout().is_some_and(|due| due <= now) {
                node.handle_timeout(now);
            }
        }
        self.deliver_all();
    }

    /// Resumes a paused machine, delivering its queued PDUs before running its timers.
    fn resume(&mut self, n: u16) {
        self.paused.remove(&n);
        if let Some(node) = self.nodes.get_mut(&n) {
            node.handle_wake(self.now);
        }
        for (to, from, pdu) in std::mem::take(&mut self.queued) {
            self.deliver(to, &from, pdu);
        }
        let now = self.now;
        if let Some(node) = self.nodes.get_mut(&n) {
            node.handle_timeout(now);
        }
        self.deliver_all();
    }

    /// Completes the handoff of all `Exiting` nodes.
    fn finish_handoffs(&mut self) {
        let now = self.now;
        for node in self.nodes.values_mut() {
            node.handle_exit_done(now);
        }
        self.deliver_all();
    }

    /// Delivers PDUs until no machine has any left to send.
    fn deliver_all(&mut self) {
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
            for (from, sender, transmit) in &sent {
                let to = transmit.to.port();
                if !self.cut_links.contains(&(*from, to)) {
                    self.deliver(to, sender, transmit.pdu.clone());
                }
            }
            self.collect_events();
            if sent.is_empty() {
                return;
            }
        }
    }

    /// Simulates non-membership traffic from one node to another.
    fn send_other_traffic(&mut self, from: u16, to: u16) {
        let from = self.nodes[&from].own().clone();
        self.with(to, |node, now| node.handle_traffic(now, &from));
    }

    fn deliver(&mut self, to: u16, from: &UniqueAddress, pdu: MembershipPdu) {
        if self.drop_next.is_some_and(|is_lost| is_lost(&pdu)) {
            self.drop_next = None;
            return;
        }
        let is_gossip = matches!(pdu, MembershipPdu::Status(_) | MembershipPdu::Gossip(_));
        let endpoints = [to, from.address().port()];
        if is_gossip
            && self.gossip_blocked.is_some_and(|pair| endpoints.iter().all(|n| pair.contains(n)))
        {
            return;
        }
        if self.paused.contains(&to) {
            self.queued.push((to, from.clone(), pdu));
        } else if let Some(node) = self.nodes.get_mut(&to) {
            let mut bytes = Vec::new();
            encode(&pdu, &mut bytes).unwrap();
            node.handle_traffic(self.now, from);
            node.handle_pdu(self.now, from, decode(&bytes).unwrap());
        }
    }

    /// Delivers a PDU to a node, answers any membership challenge on the sender's behalf, and
    /// returns the other PDUs that the node sends.
    fn inject(&mut self, to: u16, pdu: &MembershipPdu) -> Vec<MembershipPdu> {
        let now = self.now;
        let from = pdu.sender().clone();
        let node = self.node(to);
        node.handle_pdu(now, &from, pdu.clone());
        let mut replies = Vec::new();
        while let Some(transmit) = node.poll_transmit() {
            match transmit.pdu {
                MembershipPdu::Heartbeat(beat) if beat.is_proof() => {
                    let beat = Beat { from: from.clone(), ..beat };
                    node.handle_pdu(now, &from, MembershipPdu::HeartbeatReply(beat));
                }
                reply => replies.push(reply),
            }
        }
        replies
    }

    fn collect_events(&mut self) {
        for (n, node) in &mut self.nodes {
            if self.paused.contains(n) {
                continue;
            }
            let events = self.events.entry(*n).or_default();
            while let Some(event) = node.poll_event() {
                events.push(event);
            }
        }
    }

    fn phase(&self, n: u16) -> Phase {
        self.nodes[&n].phase()
    }

    /// Returns the port and status of each member, in order, as seen by node `n`.
    fn members(&self, n: u16) -> Vec<(u16, MemberStatus)> {
        let state = self.nodes[&n].state();
        state
            .members()
            .iter()
            .map(|member| (member.node().address().port(), member.status()))
            .collect()
    }

    fn status(&self, subject: u16, observer: u16) -> Option<MemberStatus> {
        self.members(observer).into_iter().find(|(n, _)| *n == subject).map(|(_, status)| status)
    }

    /// Asserts that exactly these nodes form a converged cluster of `Up` members.
    fn assert_converged(&self, nodes: &[u16]) {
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
    fn events_about(&self, n: u16, about: u16) -> Vec<String> {
        let names = self.events[&n].iter().filter_map(|event| {
            let (name, member) = match event {
                ClusterEvent::Joined(member) => ("joined".into(), member),
                ClusterEvent::WeaklyUp(member) => ("weakly up".into(), member),
                ClusterEvent::Up(member) => ("up".into(), member),
                ClusterEvent::Leaving(member) => ("leaving".into(), member),
                ClusterEvent::Exited(member) => ("exited".into(), member),
                ClusterEvent::Downed(member) => ("downed".into(), member),
                ClusterEvent::Removed { member, previous } => {
                    (format!("removed from {previous}"), member)
                }
                ClusterEvent::Unreachable(member) => ("unreachable".into(), member),
                ClusterEvent::Reachable(member) => ("reachable".into(), member),
                ClusterEvent::DataCentreUnreachable(_)
                | ClusterEvent::DataCentreReachable(_)
                | ClusterEvent::LeaderChanged(_)
                | ClusterEvent::JoinRefused { .. }
                | ClusterEvent::Island { .. }
                | ClusterEvent::Starved { .. }
                | ClusterEvent::Stopped(_)
                | ClusterEvent::Renewed { .. } => return None,
            };
            (member.node().address().port() == about).then_some(name)
        });
        names.collect()
    }

    /// Returns the port and up number of each member, as seen by node `n`.
    fn up_numbers(&self, n: u16) -> Vec<(u16, u32)> {
        let members = self.nodes[&n].gossip().members();
        let age =
            |member: &Member| Some((member.node().address().port(), member.up_number()?.get()));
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

    fn island_events(&self, n: u16) -> usize {
        let is_island = |event: &&ClusterEvent| matches!(event, ClusterEvent::Island { .. });
        self.events[&n].iter().filter(is_island).count()
    }
}
