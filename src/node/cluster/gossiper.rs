//! Keeps this node's membership: feeds the machine, sends what it says, publishes what it knows.
//!
//! One task per node. It never waits for a peer: what has no room in an outbox is dropped, and the
//! next round of gossip or heartbeats makes up for it. Whom the cluster has removed it has
//! quarantined, and a member that says that it has quarantined this node is believed.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use tokio::sync::oneshot;

use crate::address::{Address, UniqueAddress};
use crate::event::NodeEvent;
use crate::membership::event::{ClusterEvent, StopCause};
use crate::membership::explain::{Explanation, JoinProgress};
use crate::membership::machine::{JoinError, Membership, Phase, RequestError, Transmit};
use crate::membership::member::{Member, MemberStatus};
use crate::membership::pdu::{self, MembershipPdu};
use crate::node::clock::{now, sleep_until};
use crate::node::cluster::halves::HalvesAsker;
use crate::node::cluster::leaving::Duties;
use crate::node::cluster::lost::Lost;
use crate::node::cluster::newcomers::{Newcomers, advice};
use crate::node::cluster::one_cluster::OneCluster;
use crate::node::cluster::one_way::OneWay;
use crate::node::cluster::redial::Redial;
use crate::node::cluster::removed::PendingQuarantines;
use crate::node::cluster::search::{
    SearchWatch, UNPROVEN, by_weight, concerns, explain_silence, has_no_voice, hopeless,
    is_unproven, unheard, unproven, unsaid,
};
use crate::node::cluster::view::{EventSummary, OwnMembership, loss};
use crate::node::cluster::{ClusterCommand, HandleEnds};
use crate::node::core::Core;
use crate::node::observers::{EventStream, Observed, log_error, log_over};
use crate::node::peer::Peer;
use crate::node::shutdown;
use crate::settings::WhenDowned;

/// Keeps the membership of one node until the node ends.
pub(crate) struct Gossiper {
    core: Arc<Core>,
    machine: Membership,
    ends: HandleEnds,
    /// Tells of incarnations that are gone.
    associations: EventStream,
    founding: Founding,
    /// Who has told this node of a cluster when it had not heard of any.
    told_by: Option<Address>,
    /// Who was removed and is to be quarantined.
    quarantines: PendingQuarantines,
    /// When each peer was last heard, as far as the machine was told.
    heard: HashMap<Address, Instant>,
    lost: Lost,
    redial: Redial,
    search: SearchWatch,
    newcomers: Newcomers,
    one_way: OneWay,
    duties: Duties,
    halves: HalvesAsker,
    one_cluster: OneCluster,
    /// Whether this node was asked to leave, or shuts down: it begins no other membership.
    stays_out: bool,
    /// Whether nothing but [its own set-up](has_no_voice) keeps it from forming a cluster.
    waits_for_voice: bool,
    /// Whether its cluster has removed this node before it heard of that.
    is_given_up: bool,
    /// The PDU that is being sent.
    buffer: Vec<u8>,
}

/// What a gossiper is made from.
pub(crate) struct GossiperParts {
    pub(crate) machine: Membership,
    pub(crate) ends: HandleEnds,
    pub(crate) founding: Founding,
}

/// When a node forms a cluster that it was not told to form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Founding {
    /// When somebody asks to be let in: nobody has told this node of any seeds.
    WhenAsked,
    /// Never.
    Never,
}

impl Gossiper {
    pub(crate) fn new(core: Arc<Core>, parts: GossiperParts) -> Self {
        let GossiperParts { machine, ends, founding } = parts;
        let associations = core.observers.events();
        let quarantines = PendingQuarantines::new(core.settings.cluster.quarantine_left_after);
        let (halves, one_cluster) = (HalvesAsker::new(&core), OneCluster::new(&core, &machine));
        Self {
            core,
            machine,
            ends,
            associations,
            founding,
            told_by: None,
            quarantines,
            heard: HashMap::new(),
            lost: Lost::default(),
            redial: Redial::default(),
            search: SearchWatch::default(),
            newcomers: Newcomers::default(),
            one_way: OneWay::default(),
            duties: Duties::None,
            halves,
            one_cluster,
            stays_out: false,
            waits_for_voice: false,
            is_given_up: false,
            buffer: Vec::new(),
        }
    }

    /// Takes inputs, sends, publishes and keeps the timer.
    pub(crate) async fn run(mut self) {
        let (core, inbox) = (Arc::clone(&self.core), Arc::clone(&self.ends.inbox));
        let (phase, detection_time) = (self.machine.phase(), self.machine.detection_time());
        tracing::info!(local = %self.machine.own(), ?phase, ?detection_time, "membership started");
        loop {
            self.carry_out();
            self.halves.look(&core, &mut self.machine);
            self.one_cluster.look(&core, &mut self.machine);
            self.one_way.look(&core, &self.machine);
            let timer = self.timer();
            // Biased: the node's end goes first; that an incarnation is gone comes before the
            // gossip of the next one; commands are few. Time comes last, since what waits may
            // answer what it would ask about, but after each turn it has its own.
            tokio::select! { biased;
                () = core.tasks.cancel.cancelled() => break,
                Some(event) = self.associations.next() => self.association(event),
                Some(command) = self.ends.commands.recv() => self.command(command),
                () = self.duties.done() => {}
                (node, pdus) = self.newcomers.met(&core) => {
                    let now = self.wake();
                    pdus.into_iter().for_each(|pdu| self.machine.handle_pdu(now, &node, pdu));
                }
                answer = self.halves.answered() => answer.into_iter().for_each(|(halves, is_won)| {
                    self.machine.handle_halves(now(), halves, is_won);
                }),
                may_form = self.one_cluster.answered() => may_form.into_iter().for_each(|id| {
                    self.machine.handle_may_form(now(), id);
                }),
                () = self.one_way.dialled(&core) => {}
                () = inbox.arrived() => self.read(),
                () = sleep_until(timer) => {}
            }
            self.keep_time();
            if self.renewal().is_some_and(|due| due <= now()) {
                self.renew().await;
            }
        }
    }

    /// Returns the time, once the machine knows whether this process has stood still until then.
    fn wake(&mut self) -> Instant {
        let now = now();
        self.machine.handle_wake(now);
        now
    }

    fn timer(&self) -> Option<Instant> {
        let timers = [
            self.machine.poll_timeout(),
            self.quarantines.poll_timeout(),
            self.renewal(),
            self.halves.poll_timeout(&self.machine),
            self.one_cluster.poll_timeout(&self.machine),
            self.one_way.poll_timeout(),
        ];
        timers.into_iter().flatten().min()
    }

    /// Returns when this node begins anew, if its membership has ended and it is to have another.
    fn renewal(&self) -> Option<Instant> {
        let Phase::Stopped(cause) = self.machine.phase() else { return None };
        self.machine.poll_renewal().filter(|_| self.returns_after(cause))
    }

    /// Returns whether this node is to have another membership when one ends so.
    fn returns_after(&self, cause: StopCause) -> bool {
        let core = &self.core;
        let rejoins =
            cause != StopCause::Left && core.settings.cluster.when_downed == WhenDowned::Rejoin;
        let is_open = !core.directory.is_closing() && !core.tasks.closing.is_cancelled();
        (cause == StopCause::Merged || rejoins) && !self.stays_out && is_open
    }

    /// Begins anew as another incarnation: first all links, then the membership.
    async fn renew(&mut self) {
        self.quarantines =
            PendingQuarantines::new(self.core.settings.cluster.quarantine_left_after);
        self.heard.clear();
        self.is_given_up = false;
        let own = self.core.renew().await;
        tracing::info!(%own, "beginning anew");
        self.machine.handle_renewal(now(), own);
    }

    /// Forgets the refusals that are over, while that shows: it does not once their nodes are gone.
    fn forget_mended(&self) {
        unproven(&self.core, &self.machine.state());
    }

    fn association(&mut self, event: Observed<NodeEvent>) {
        match event {
            Observed::Item(NodeEvent::NewIncarnation { previous, .. }) => {
                let now = self.wake();
                self.machine.handle_replaced(now, &previous);
            }
            Observed::Item(NodeEvent::Quarantined { peer }) => {
                self.machine.handle_fenced(now(), &peer);
            }
            Observed::Item(NodeEvent::QuarantinedBy { peer }) => self.quarantined_by(&peer),
            Observed::Item(NodeEvent::HandshakeRefused { uid: None, .. }) => self.refused(),
            Observed::Item(NodeEvent::AssociationUp { peer }) => {
                self.redial.found(&self.core, &self.ends.view.borrow().state, &peer);
                if !peer.address().is_nowhere() {
                    self.forget_mended();
                }
            }
            Observed::Item(NodeEvent::AssociationDown { peer, .. }) => self.parted(&peer),
            Observed::Item(_) => {}
            // A missed end of an incarnation is noticed by its silence; who has quarantined this
            // node says so again.
            Observed::Missed(missed) => tracing::debug!(missed, "events of associations"),
        }
    }

    /// Notes that a peer is gone, if it said goodbye before its link ended.
    fn parted(&mut self, address: &Address) {
        let gone = self.core.peers.view(address, |peer| {
            let view = peer.view();
            view.peer.clone().filter(|_| view.has_said_goodbye)
        });
        if let Some(node) = gone.flatten() {
            self.machine.handle_goodbye(now(), &node);
        } else if self.stays_out && self.ends.view.borrow().is_missed {
            // A member ends the link when it has removed this node, and says so at the next one.
            if let Some(peer) = self.core.peers.get(address).filter(|_| !address.is_nowhere()) {
                peer.call();
            }
        }
    }

    /// Gives this node up if a member, or one that was removed here, or that should let it in,
    /// never talks to it again.
    fn quarantined_by(&mut self, address: &Address) {
        let was_over = self.is_over();
        let is_member = self.machine.gossip().members_at(address).next().is_some();
        self.machine.handle_shut_out(now(), address);
        let gossip = self.machine.gossip();
        let members = gossip.members_at(address).map(Member::node);
        let removed = gossip.tombstones().map(|(node, _)| node);
        let removed = removed.filter(|node| node.address() == address);
        for by in members.chain(removed).cloned().collect::<Vec<_>>() {
            self.machine.handle_quarantined_by(now(), &by);
        }
        // All of them say so, again and again; the first one ends the membership.
        if !was_over && self.is_over() {
            self.is_given_up = is_member;
            tracing::warn!(by = %address, "a member, or one that was removed, has quarantined this node");
        } else if was_over {
            // They know of the end that this node has only concluded from their silence.
            self.is_given_up |= is_member;
        }
    }

    /// Returns whether the membership of this node has ended, or is about to without its doing.
    fn is_over(&self) -> bool {
        let own = self.machine.gossip().member(self.machine.own());
        matches!(self.machine.phase(), Phase::Stopped(_))
            || own.is_some_and(|own| own.status() == MemberStatus::Down)
    }

    fn command(&mut self, command: ClusterCommand) {
        // Whoever asked may have given up waiting: an answer that nobody takes is dropped.
        match command {
            // To whoever asks, the node has stopped.
            ClusterCommand::Join { done, .. } if self.is_ending() => drop(done),
            ClusterCommand::Join { seeds, is_for_once, done } => {
                if is_for_once {
                    self.machine.handle_await_seeds(now());
                }
                let outcome = self.join(seeds);
                self.carry_out();
                drop(done.send(outcome));
            }
            ClusterCommand::Seeds(found) => {
                let now = self.wake();
                self.machine.handle_seeds(now, found.nodes, found.names);
                // They may have turned out to be nodes that this one cannot dial.
                self.refused();
            }
            ClusterCommand::Leave { duties, done } => {
                let outcome = self.leave(duties);
                self.carry_out();
                drop(done.send(outcome));
            }
            ClusterCommand::Down { node, done } => {
                let outcome = self.machine.handle_down_with_warnings(now(), &node);
                if let Some(warnings) = outcome.as_ref().ok().filter(|it| !it.is_empty()) {
                    warn(&format!("declared dead by hand: {}", warnings.join("; ")));
                }
                self.carry_out();
                drop(done.send(outcome));
            }
            ClusterCommand::Explain { done } => drop(done.send(self.explain())),
        }
    }

    fn join(&mut self, seeds: Vec<Address>) -> Result<(), JoinError> {
        if self.is_over() {
            let cause = match self.machine.phase() {
                Phase::Stopped(cause) => cause,
                _ => StopCause::Downed,
            };
            return Err(match self.returns_after(cause) {
                true => JoinError::BeginsAnew(cause),
                false => JoinError::Stopped(cause),
            });
        }
        let is_member = |seed| self.machine.gossip().members_at(seed).next().is_some();
        if self.machine.phase() == Phase::Member && !seeds.iter().all(is_member) {
            // They may lead to another cluster, with which this one becomes one.
            self.machine.handle_join_as_member(now(), seeds)?;
        } else {
            self.machine.handle_join_by_order(now(), seeds)?;
        }
        self.founding = Founding::Never;
        self.one_cluster.note_order();
        self.ends.view.send_modify(|view| view.refused = None);
        Ok(())
    }

    /// Has this node leave, and stay out however its membership ends; also if it has ended already,
    /// and the node is about to begin another one.
    fn leave(&mut self, duties: Duties) -> Result<(), RequestError> {
        let would_return = self.renewal().is_some();
        // A node that shuts down still has its work to do, whoever else asks it to leave.
        if !matches!(self.duties, Duties::Open(_)) {
            self.duties = duties;
        }
        let own = self.core.address().clone();
        let outcome = self.machine.handle_leave(now(), &own);
        if outcome.is_ok() && matches!(self.duties, Duties::None) {
            self.duties = Duties::HandingOver(self.hand_over());
        }
        self.stays_out |= would_return || outcome.is_ok() || matches!(self.duties, Duties::Open(_));
        if would_return { Ok(()) } else { outcome }
    }

    /// Has the services do what they do before the node leaves; tells when they have.
    fn hand_over(&self) -> oneshot::Receiver<()> {
        let (working, ended) = oneshot::channel();
        let core = Arc::clone(&self.core);
        self.core.tasks.spawn(async move {
            let time = core.settings.cluster.leave_timeout / 4;
            core.directory.services().hand_over(2 * time).await;
            core.directory.services().take_leave(time, None).await;
            drop(working);
        });
        ended
    }

    /// Tells the membership whether its seeds would let this node talk.
    fn note_proof(&mut self, now: Instant) {
        let found = is_unproven(&self.core, &self.machine);
        let is_voiceless = found.is_none() && has_no_voice(&self.core, &self.machine);
        let was_voiceless = self.waits_for_voice;
        self.waits_for_voice = is_voiceless && (was_voiceless || !self.machine.waits_for_proof());
        if found.is_some() || is_voiceless || was_voiceless {
            self.machine.handle_unproven(now, found.unwrap_or(is_voiceless));
        }
    }

    /// Returns whether this node shuts down without having been in a cluster.
    fn is_ending(&self) -> bool {
        self.stays_out && self.machine.phase() == Phase::Idle
    }

    fn explain(&self) -> Explanation {
        let mut explanation = self.machine.explain(now());
        explain_silence(&self.core, &self.machine, &mut explanation);
        // Who has ended asks no more.
        explanation.turned_away.retain(|(who, _)| self.core.live_incarnation(who).is_some());
        explanation.unheard = unheard(&self.core, &self.machine);
        explanation
            .remarks
            .extend(self.halves.remark().or(self.one_cluster.trouble(&self.machine)));
        let obstacle = self.one_cluster.remark(&self.machine);
        if let Some(JoinProgress::Asking { forms_in, .. }) = &mut explanation.joining {
            forms_in.take_if(|_| obstacle.is_some());
        }
        explanation.remarks.extend(obstacle);
        explanation.remarks.extend(self.one_way.remark(&self.core));
        explanation.remarks.extend(advice(&self.core, explanation.joining.as_ref()));
        explanation.remarks.extend(concerns(&self.core, &explanation));
        explanation.remarks.extend(self.machine.waits_for_proof().then(|| UNPROVEN.to_owned()));
        let state = self.machine.state();
        let members = state.members().iter().map(|member| member.node().address());
        let known: Vec<_> = members.chain(self.machine.known_elsewhere()).collect();
        explanation.unproven =
            by_weight(unsaid(&explanation, unproven(&self.core, &state)), &known);
        explanation
    }

    /// Tells whoever waits if no seed will ever let this node in.
    fn refused(&self) {
        if self.machine.phase() != Phase::Joining {
            return;
        }
        let progress = self.machine.explain(now()).joining;
        let hopeless = hopeless(&self.core, progress.as_ref());
        self.ends.view.send_if_modified(|view| {
            let is_new = hopeless != view.hopeless;
            view.hopeless = hopeless;
            is_new
        });
    }

    /// Reads some of the gossip that waits.
    fn read(&mut self) {
        for _ in 0..READ_AT_ONCE {
            let Some((from, bytes)) = self.ends.inbox.take() else { return };
            match pdu::decode(&bytes) {
                Ok(pdu) => {
                    self.found(&from, &pdu);
                    let is_member = self.machine.gossip().contains(&from);
                    let pdu = match is_member {
                        true => Some(pdu),
                        false => self.newcomers.receive(&self.core, &from, (pdu, bytes.len())),
                    };
                    if let Some(pdu) = pdu {
                        self.hear(&from, pdu);
                    }
                }
                Err(error) => {
                    if let Some(held_back) = self.core.log.admit() {
                        tracing::warn!(peer = %from, %error, held_back, "gossip that cannot be read");
                    }
                }
            }
        }
    }

    /// Takes what a node says. One that stays, and from which this node hears of its own end, knows
    /// of it.
    fn hear(&mut self, from: &UniqueAddress, pdu: MembershipPdu) {
        let was_over = self.is_over();
        let now = self.wake();
        self.machine.handle_pdu(now, from, pdu);
        if was_over || !self.is_over() {
            return;
        }
        let stays = |node: &Member| !node.status().is_ending();
        self.is_given_up |= self.machine.gossip().member(from).is_some_and(stays);
        if !matches!(self.machine.phase(), Phase::Stopped(StopCause::Left | StopCause::Merged)) {
            tracing::info!(%from, "this node has heard of its end; the node that decided logs why");
        }
    }

    /// Forms a cluster for the first node that asks for one, if nobody has told this node of
    /// another; joins that of a member that looks for others, unless nobody answers there.
    fn found(&mut self, peer: &UniqueAddress, pdu: &MembershipPdu) {
        let MembershipPdu::InitJoin { from, cluster, .. } = pdu else { return };
        if from != peer || self.founding == Founding::Never || self.is_ending() {
            return;
        }
        let own = self.core.address();
        let joined = match (self.machine.phase(), cluster) {
            (Phase::Idle, None) => self.machine.handle_join(now(), vec![own.clone()]),
            (Phase::Idle, Some(_)) => {
                self.told_by = Some(from.address().clone());
                self.machine.handle_join(now(), vec![from.address().clone()])
            }
            (Phase::Joining, None) => {
                if let Some(told_by) = self.told_by.take() {
                    self.machine.handle_seeds(now(), vec![own.clone(), told_by], Vec::new());
                }
                Ok(())
            }
            _ => Ok(()),
        };
        if let Err(error) = joined {
            log_error(&error, "not taking part in a cluster");
        }
    }

    /// Calls the machine when its time has come, with what was heard of the peers meanwhile.
    fn keep_time(&mut self) {
        let now = self.wake();
        // First: an attempt that is about to be given up says more than the next one.
        if self.search.is_due(now, self.machine.phase() == Phase::Joining) {
            let explanation = self.explain().to_string().replace('\n', "; ");
            tracing::warn!(%explanation, "this node has not found its cluster yet");
        }
        if self.machine.poll_timeout().is_some_and(|due| due <= now) {
            self.note_traffic();
            if self.machine.phase() == Phase::Joining {
                self.note_proof(now);
            }
            self.machine.handle_timeout(now);
        }
        let core = &self.core;
        let is_awaited = |node: &UniqueAddress| {
            let is_awaited = |peer: &Peer| peer.view().up_since.is_some() && peer.asks.len() > 0;
            core.peers.get(node.address()).is_some_and(|peer| is_awaited(&peer))
        };
        while let Some(removed) = self.quarantines.poll(now, is_awaited) {
            self.quarantine(&removed);
        }
    }

    /// Never talks again to an incarnation that the cluster has removed.
    fn quarantine(&self, removed: &UniqueAddress) {
        if removed.address() == self.core.address() {
            return;
        }
        match self.core.peer(removed.address()) {
            Ok(peer) => peer.quarantine_removed(removed.uid()),
            Err(error) => tracing::debug!(peer = %removed, %error, "no quarantine"),
        }
    }

    /// Tells the machine of every peer that was heard since the last time, but for those that are
    /// kept out, and strangers with which no message has passed; and notes those that were removed.
    fn note_traffic(&mut self) {
        let before = std::mem::take(&mut self.heard);
        for peer in self.core.peers.remote() {
            let node = {
                let view = peer.view();
                view.peer.clone().filter(|_| view.up_since.is_some() && !view.is_outsider())
            };
            let (Some(node), heard) = (node, peer.heard_at()) else { continue };
            if self.machine.phase() == Phase::Member && self.machine.gossip().has_tombstone(&node) {
                self.quarantines.handle_met(now(), &node);
            }
            // A link outlasts what it was made for, such as a mistaken order to join.
            let matters = self.machine.gossip().members_at(&peer.address).next().is_some()
                || peer.received() > 0
                || peer.outbox.counts().tells > 0;
            if matters && before.get(&peer.address) != Some(&heard) {
                self.machine.handle_traffic(heard, &node);
            }
            self.heard.insert(peer.address.clone(), heard);
        }
    }

    /// Sends and publishes until the machine has nothing more to say.
    fn carry_out(&mut self) {
        if self.machine.phase() == Phase::Exiting && !self.duties.are_open() {
            self.machine.handle_exit_done(now());
        }
        while let Some(transmit) = self.machine.poll_transmit() {
            self.transmit(&transmit);
        }
        if self.machine.poll_futile_order()
            && self.ends.given.send_if_modified(|list| !std::mem::take(&mut list.told).is_empty())
        {
            warn(&"an order to join was refused, and is forgotten: the clusters are kept apart");
        }
        if let Some(decided) = self.machine.poll_decided() {
            warn(&decided);
        }
        let events: Vec<ClusterEvent> = std::iter::from_fn(|| self.machine.poll_event()).collect();
        self.publish(&events);
        let is_change = |it: &ClusterEvent| {
            use ClusterEvent::{Joined, Removed, Up, WeaklyUp};
            matches!(it, Joined(_) | WeaklyUp(_) | Up(_) | Removed { .. })
        };
        if events.iter().any(is_change) {
            self.one_way.note_members(&self.core, &self.machine);
            self.forget_mended();
        }
        for event in events {
            self.act_on(&event);
        }
    }

    fn transmit(&mut self, Transmit { to, pdu }: &Transmit) {
        self.buffer.clear();
        if let Err(error) = pdu::encode(pdu, &mut self.buffer) {
            log_error(&error, "gossip that cannot be written");
            return;
        }
        if to == self.core.address() {
            return;
        }
        match pdu {
            MembershipPdu::Heartbeat(beat) if !beat.is_proof() => {
                self.redial.beat(&self.core, &self.ends.view.borrow().state, beat.sequence);
            }
            _ => {}
        }
        match self.core.peer(to) {
            Ok(peer) => {
                if peer.outbox.offer_gossip(&self.buffer).is_err() {
                    tracing::debug!(peer = %to, "no room for gossip; the next round will do");
                }
                // After a standstill, the dead links that have piled up put the next dial far off.
                if matches!(pdu, MembershipPdu::InitJoin { .. }) || self.machine.may_be_removed() {
                    self.redial.ask(now(), &peer);
                }
            }
            Err(error) => tracing::debug!(peer = %to, %error, "gossip to nobody"),
        }
    }

    /// Shows the state, then the events that led to it, numbered: whoever subscribes in between
    /// skips them.
    fn publish(&mut self, events: &[ClusterEvent]) {
        for event in events {
            if let Some(member) = loss(event) {
                self.lost.note(member.node());
            }
            if let ClusterEvent::Downed(member) | ClusterEvent::Removed { member, .. } = event {
                if let Some(peer) = self.core.peers.get(member.node().address()) {
                    peer.view().has_had_member = true;
                }
            }
        }
        let state = self.machine.state();
        let lost = self.lost.last(&self.core, &state, self.machine.detection_time()).cloned();
        let own = OwnMembership {
            phase: self.machine.phase(),
            state,
            begins_anew: self.renewal().is_some(),
            gives_way_at: self.machine.gives_way_at(),
            lost: lost.max(self.machine.last_unwarned()),
            is_given_up: self.is_given_up,
        };
        let summary = EventSummary::new(events, self.machine.own());
        let (generation, first) = (&self.ends.generation, self.ends.view.borrow().last + 1);
        self.ends.view.send_if_modified(|view| {
            if own.phase != view.phase || own.state.members() != view.state.members() {
                // Who sees the number waits for the view, which is locked.
                generation.fetch_add(1, Ordering::Release);
            }
            view.update(own, summary)
        });
        for (number, event) in (first..).zip(events) {
            match (event, self.machine.cluster()) {
                (ClusterEvent::Stopped(StopCause::Left), None) => {
                    log_over("this node looks for no cluster any more");
                }
                _ => log(event),
            }
            // A send fails only when nobody listens.
            drop(self.ends.events.send((number, event.clone())));
        }
    }

    fn act_on(&mut self, event: &ClusterEvent) {
        if let ClusterEvent::Removed { member, previous } = event {
            self.quarantines.handle_removed(now(), member.node(), *previous);
            // Nobody counts on its actors any more.
            if let Some(peer) = self.core.peers.get(member.node().address()) {
                peer.asks.forget_silence();
            }
        }
        let ClusterEvent::Stopped(cause) = event else { return };
        // The name of the variant: programs match on it.
        self.core.observers.event(NodeEvent::MembershipEnded { why: format!("{cause:?}") });
        if self.renewal().is_some() {
            // What the peers have received would count as lost once the links are closed.
            self.core.peers.remote().iter().for_each(|peer| peer.settle_soon());
        }
        let is_given_up = matches!(cause, StopCause::Downed | StopCause::Removed);
        if is_given_up && self.core.settings.cluster.when_downed == WhenDowned::ShutDown {
            tracing::error!(%cause, "the cluster has given this node up; shutting down");
            shutdown::begin(&self.core, self.ends.view.borrow().is_left());
        }
    }
}

/// Writes a line for each event, whatever else is logged: there are no more of them than changes of
/// the cluster.
fn log(event: &ClusterEvent) {
    match event {
        // Who leaves in order ends before all others have heard of it.
        ClusterEvent::Unreachable(member)
            if matches!(member.status(), MemberStatus::Leaving | MemberStatus::Exiting) =>
        {
            tracing::info!("{event}");
        }
        // That one was declared dead says more.
        ClusterEvent::Unreachable(member) if member.status() == MemberStatus::Down => {
            tracing::debug!("{event}");
        }
        ClusterEvent::Downed(_)
        | ClusterEvent::Island { .. }
        | ClusterEvent::JoinRefused { .. }
        | ClusterEvent::Unreachable(_)
        | ClusterEvent::DataCentreUnreachable(_)
        | ClusterEvent::Starved { .. }
        | ClusterEvent::Stopped(StopCause::Downed | StopCause::Removed | StopCause::Merged) => {
            warn(&event);
        }
        _ => tracing::info!("{event}"),
    }
}

fn warn(words: &dyn std::fmt::Display) {
    tracing::warn!("{words}");
}

/// PDUs that are read before time has its turn.
const READ_AT_ONCE: usize = 64;
