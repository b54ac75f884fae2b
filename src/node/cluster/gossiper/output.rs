//! Output of the membership state machine: messages to peers, events for the application, and log
//! lines.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Gossiper, warn};
use crate::diagnostic::Code;
use crate::event::NodeEvent;
use crate::membership::event::{ClusterEvent, StopCause};
use crate::membership::explain::list;
use crate::membership::gossip::Gossip;
use crate::membership::machine::{Phase, Transmit};
use crate::membership::member::MemberStatus;
use crate::membership::pdu::{self, MembershipPdu};
use crate::node::clock::now;
use crate::node::cluster::redial::Redial;
use crate::node::cluster::view::{EventSummary, OwnMembership, downed_member};
use crate::node::observers::log_error;
use crate::node::shutdown;
use crate::settings::WhenDowned;

impl Gossiper {
    /// Sends and publishes all pending output of the state machine.
    pub(super) fn flush_output(&mut self) {
        let may_exit = self.machine.phase() == Phase::Exiting && !self.pending_work.is_pending();
        if may_exit {
            self.failover.resign();
        }
        if may_exit && self.failover.stays_until().is_none() {
            self.machine.handle_exit_done(now());
        }
        while let Some(transmit) = self.machine.poll_transmit() {
            self.transmit(&transmit);
        }
        if self.machine.poll_futile_order()
            && self
                .channels
                .given_seeds
                .send_if_modified(|list| !std::mem::take(&mut list.told).is_empty())
        {
            warn(&"join command refused and discarded: the clusters are configured not to merge");
        }
        if let Some(decided) = self.machine.poll_decided() {
            warn(&decided);
        }
        // The release must start before the end of the membership is published, because a shutdown
        // then continues, and waits only for the writes that have started.
        if let Some(leases) = &mut self.database_leases {
            leases.release_if_last(&self.machine);
        } else {
            self.formation_guard.release_if_last(&self.core, &self.machine);
        }
        let events: Vec<ClusterEvent> = std::iter::from_fn(|| self.machine.poll_event()).collect();
        self.publish(&events);
        let is_change = |event: &ClusterEvent| {
            use ClusterEvent::{Joined, Removed, Up, WeaklyUp};
            matches!(event, Joined(_) | WeaklyUp(_) | Up(_) | Removed { .. })
        };
        if events.iter().any(is_change) {
            self.dial_back.update_members(&self.core, &self.machine);
            self.clear_resolved_handshakes();
        }
        for event in events {
            self.handle_cluster_event(&event);
        }
    }

    fn transmit(&mut self, Transmit { to, pdu }: &Transmit) {
        self.buffer.clear();
        if let Err(error) = pdu::encode(pdu, &mut self.buffer) {
            log_error(&error, "cannot encode gossip");
            return;
        }
        if to == self.core.address() {
            return;
        }
        match pdu {
            MembershipPdu::Heartbeat(beat) if !beat.is_proof() => {
                self.redial.handle_heartbeat(
                    &self.core,
                    &self.channels.view.borrow().state,
                    beat.sequence,
                );
            }
            _ => {}
        }
        match self.core.peer(to) {
            Ok(peer) => {
                if self.machine.phase() == Phase::Joining {
                    peer.mark_discovery_target();
                }
                if peer.outbox.offer_gossip(&self.buffer).is_err() {
                    tracing::debug!(
                        peer = %to,
                        "outbox is full; gossip is deferred to the next round"
                    );
                }
                // After a process pause, the accumulated link failures would cause a long backoff
                // before the next dial.
                let is_query = matches!(pdu, MembershipPdu::InitJoin { .. });
                let is_status = matches!(pdu, MembershipPdu::Status(_));
                if (is_query || is_status) && self.machine.watched_seed() == Some(to) {
                    Redial::handle_seed_query(&peer);
                } else if is_query || self.machine.may_be_removed() {
                    self.redial.handle_query(now(), &peer);
                }
            }
            Err(error) => tracing::debug!(peer = %to, %error, "cannot send gossip to the peer"),
        }
    }

    /// Publishes the new state, followed by the events that led to the state. The events are
    /// numbered, so that a subscriber that starts in between can skip them.
    fn publish(&mut self, events: &[ClusterEvent]) {
        for event in events {
            if let Some(member) = downed_member(event) {
                self.recently_removed.record(member.node());
            }
            if let ClusterEvent::Downed(member) | ClusterEvent::Removed { member, .. } = event {
                if let Some(peer) = self.core.peers.get(member.node().address()) {
                    peer.view().identity.has_had_member = true;
                }
            }
        }
        let state = self.machine.state();
        let lost = self
            .recently_removed
            .latest_within(&self.core, &state, self.machine.detection_time())
            .cloned();
        let membership = OwnMembership {
            phase: self.machine.phase(),
            state,
            will_rejoin: self.rejoin_at().is_some(),
            assume_downed_at: self.machine.gives_way_at(),
            silent_since: self.machine.missed_since(),
            other_cluster_formed_at: self.machine.last_stray_formed(now()),
            lost: lost.max(self.machine.last_unwarned()),
            standing: self.failover.standing().clone(),
            awaits_roster: self.failover.awaits_roster(&self.machine),
            voters: Arc::clone(self.machine.voter_sets()),
            is_exit_known: self.machine.is_exit_known(),
            was_removed_first: self.is_end_confirmed,
        };
        let summary = EventSummary::new(events, self.machine.own());
        let generation = &self.channels.generation;
        let first = self.channels.view.borrow().last_sequence + 1;
        self.channels.view.send_if_modified(|view| {
            if membership.phase != view.phase || membership.state.members() != view.state.members()
            {
                // The view is locked here, so a reader that sees the new generation waits for the
                // updated view.
                generation.fetch_add(1, Ordering::Release);
            }
            view.update(membership, summary)
        });
        for (number, event) in (first..).zip(events) {
            match (event, self.machine.cluster()) {
                (ClusterEvent::Stopped(StopCause::Left), None) => {
                    tracing::info!("this node has stopped looking for a cluster");
                }
                _ => log_event(event, self.machine.gossip()),
            }
            // A send fails only if there are no subscribers.
            drop(self.channels.events.send((number, event.clone())));
        }
    }

    fn handle_cluster_event(&mut self, event: &ClusterEvent) {
        if let ClusterEvent::Removed { member, previous } = event {
            self.quarantines.handle_removed(now(), member.node(), *previous);
            // The actors of a removed member are no longer expected to answer.
            if let Some(peer) = self.core.peers.get(member.node().address()) {
                peer.asks.clear_unresponsive();
            }
        }
        let ClusterEvent::Stopped(cause) = event else { return };
        // Applications match on the variant's name. The cluster event has already been logged.
        let reason = format!("{cause:?}");
        self.core.observers.publish_event(NodeEvent::MembershipEnded { why: reason });
        if self.rejoin_at().is_some() {
            // Unacknowledged messages would count as lost once the links are closed, even if they
            // were received.
            for peer in &self.core.peers.remote() {
                peer.request_ack_exchange();
            }
        }
        let is_evicted = matches!(cause, StopCause::Downed | StopCause::Removed);
        if is_evicted && self.core.settings.cluster.when_downed == WhenDowned::ShutDown {
            tracing::error!(
                %cause,
                "this node was downed or removed by the cluster; shutting down"
            );
            shutdown::begin(&self.core, self.channels.view.borrow().has_left());
        }
    }
}

/// Logs a cluster event. The lines are not throttled, because their number is bounded by the number
/// of cluster changes.
fn log_event(event: &ClusterEvent, gossip: &Gossip) {
    let warn_with = |code: Code| tracing::warn!(%code, "{event}");
    match event {
        // A member that leaves gracefully may stop before all other members know, so no warning is
        // needed.
        ClusterEvent::Unreachable(member)
            if matches!(member.status(), MemberStatus::Leaving | MemberStatus::Exiting) =>
        {
            tracing::info!("{event}");
        }
        // The downing of the member has its own, more informative line.
        ClusterEvent::Unreachable(member) if member.status() == MemberStatus::Down => {
            tracing::debug!("{event}");
        }
        ClusterEvent::Unreachable(member) => {
            let observers = Vec::from_iter(gossip.reachability().observers_of(member.node()));
            let according_to = (!observers.is_empty()).then(|| list(&observers));
            tracing::warn!(code = %Code::MemberUnreachable, according_to, "{event}");
        }
        ClusterEvent::Downed(_) => warn_with(Code::MemberDowned),
        ClusterEvent::Island { .. } => warn_with(Code::ClusterSeparate),
        ClusterEvent::JoinRefused { .. } => warn_with(Code::MemberJoinRefused),
        ClusterEvent::DataCentreUnreachable(_) => warn_with(Code::DataCentreUnreachable),
        ClusterEvent::Starved { .. }
        | ClusterEvent::Stopped(StopCause::Downed | StopCause::Removed | StopCause::Merged) => {
            warn(&event);
        }
        _ => tracing::info!("{event}"),
    }
}
