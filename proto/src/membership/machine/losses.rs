//! Losses: the nodes that a cluster misses, and that could therefore form its successor.
//!
//! Every member sees the removals during its own membership. A new member asks the others for the
//! earlier losses, and assumes that there are some until it has an answer. A loss that only some
//! members can have seen, such as a joiner that has not arrived, is reported to all.
//!
//! The cluster also misses its [absent seeds](super::absent_seeds).

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use litemap::LiteMap;

use super::Membership;
use super::absent_seeds::MAX_EXCUSED;
use crate::address::{Address, UniqueAddress};
use crate::membership::gossip::MAX_MEMBERS;
use crate::membership::member::{Member, MemberStatus};
use crate::membership::pdu::{Admission, SharedSettings};
use crate::membership::rejoin_state::RejoinState;
use crate::membership::succession_pdu::LossPdu;

/// What a member knows about the nodes that its cluster misses.
#[derive(Debug, Default)]
pub(super) struct Losses {
    by_address: LiteMap<Address, Loss>,
    /// The time until which losses count that did not fit into the table or into a report.
    unlisted_until: Option<Instant>,
    /// The time until which losses from before this node's admission may count, while no member has
    /// reported them.
    unknown_until: Option<Instant>,
    /// The earliest time of the next request or unrequested report.
    next_exchange: Option<Instant>,
    outgoing: VecDeque<(Address, LossPdu)>,
}

#[derive(Debug, Clone, Copy)]
struct Loss {
    counts_until: Instant,
    /// The time at which to tell the other members, unless they know.
    report_at: Option<Instant>,
}

#[doc(hidden)]
impl Membership {
    /// Processes a message from another member.
    pub fn handle_loss_pdu(&mut self, now: Instant, from: &UniqueAddress, pdu: LossPdu) {
        if !self.is_member() || !self.gossip.contains(from) {
            return;
        }
        match pdu {
            LossPdu::Request => {
                let excused: Vec<_> = self.absent_seeds.excused().cloned().collect();
                if !excused.is_empty() {
                    self.losses.send(from.address(), LossPdu::Excused(excused));
                }
                let report = self.losses.report(now);
                self.losses.send(from.address(), report);
            }
            LossPdu::Report { listed, unlisted, is_complete } => {
                let until = |remaining: Duration| now + remaining.min(LOSS_MEMORY);
                for (address, remaining) in listed.iter().take(MAX_REPORTED) {
                    self.miss(address, until(*remaining), None);
                }
                if !unlisted.is_zero() {
                    self.losses.record_unlisted(until(unlisted));
                }
                self.losses.unknown_until.take_if(|_| is_complete);
                self.forget_returned_members();
            }
            LossPdu::Dismiss(address) => self.dismiss(&address),
            LossPdu::Excused(addresses) => {
                for address in addresses.iter().take(MAX_EXCUSED) {
                    // The sender may not know yet that the seed has returned.
                    if !self.losses.by_address.contains_key(address) {
                        self.excuse_seed(address);
                    }
                }
                self.update_absent_seeds();
            }
        }
    }

    /// Makes all members forget a missed address. Returns whether the address was missed.
    pub fn handle_dismiss(&mut self, address: &Address) -> bool {
        let is_absent = self.is_member() && self.gossip.members_at(address).next().is_none();
        let is_missed_seed = self.absent_seeds.missed().any(|seed| seed.address == *address);
        let was_missed =
            is_absent && (is_missed_seed || self.losses.by_address.contains_key(address));
        if was_missed {
            self.dismiss(address);
            self.send_to_all_members(&LossPdu::Dismiss(address.clone()));
        }
        was_missed
    }

    /// Returns the next message about losses, with its receiver.
    pub fn poll_loss_pdu(&mut self) -> Option<(Address, LossPdu)> {
        self.losses.outgoing.pop_front()
    }

    /// Asks for the earlier losses, after `admitted_by` has admitted this node.
    pub(super) fn request_losses(&mut self, now: Instant, admitted_by: &UniqueAddress) {
        if self.tracks_losses() {
            self.losses.unknown_until = Some(now + LOSS_MEMORY);
            if self.sharing_members().any(|node| node == admitted_by) {
                self.losses.send(admitted_by.address(), LossPdu::Request);
            }
        }
    }

    /// Repeats an unanswered request, and reports the losses that other members may not know.
    pub(super) fn exchange_losses_if_due(&mut self, now: Instant) {
        if !self.tracks_losses() || self.losses.next_exchange.is_some_and(|due| now < due) {
            return;
        }
        self.losses.next_exchange = Some(now + self.settings.gossip_interval);
        self.review_absent_seeds(now);
        if self.losses.has_unknown(now) {
            let members: Vec<_> = self.sharing_members().cloned().collect();
            if let Some(member) = self.rng.choice(members) {
                self.losses.send(member.address(), LossPdu::Request);
            }
        }
        let mut is_due = false;
        for (_, loss) in self.losses.by_address.iter_mut() {
            is_due |= loss.report_at.take_if(|at| *at <= now).is_some();
        }
        if is_due {
            self.send_to_all_members(&self.losses.report(now));
        }
    }

    /// Records the former members as lost, if this node has just entered another cluster.
    pub(super) fn record_former_members(&mut self, now: Instant) {
        let former =
            self.joiner.rejoin_state().filter(|former| Some(former.cluster()) != self.cluster);
        let former: Vec<_> = former.into_iter().flat_map(RejoinState::former).cloned().collect();
        for address in &former {
            self.miss(address, now + LOSS_MEMORY, Some(now + REPORT_DELAY));
        }
    }

    /// Records a member that was removed without having left.
    pub(super) fn record_loss(&mut self, now: Instant, address: &Address) {
        self.miss(address, now + LOSS_MEMORY, None);
    }

    /// Records a node that is looking for a cluster. Until it has joined, it can form one just as a
    /// lost member can. A node whose settings are refused forms none.
    pub(super) fn record_joiner(
        &mut self,
        now: Instant,
        joiner: &UniqueAddress,
        settings: &SharedSettings,
    ) {
        let is_new = !self.gossip.contains(joiner) && !self.gossip.has_tombstone(joiner);
        if is_new && settings.check(&self.shared_settings) == Admission::Granted {
            self.miss(joiner.address(), now + LOSS_MEMORY, Some(now + REPORT_DELAY));
        }
    }

    /// Forgets the losses of the addresses at which a member runs again.
    pub(super) fn forget_returned_members(&mut self) {
        let gossip = &self.gossip;
        self.losses.by_address.retain(|address, _| {
            gossip.members_at(address).all(|member| member.status() == MemberStatus::Down)
        });
        self.update_absent_seeds();
    }

    /// Returns the addresses whose loss makes the cluster's work depend on the backend.
    pub(super) fn missed_addresses(&self, now: Instant) -> Vec<Address> {
        let is_reported = self.is_member() && self.tracks_losses();
        if !is_reported || self.settings.failover.exclusive {
            return Vec::new();
        }
        let lost = self.losses.by_address.iter().filter(|(_, loss)| now < loss.counts_until);
        let mut missed: Vec<_> = lost.map(|(address, _)| address.clone()).collect();
        for seed in self.absent_seeds.missed() {
            if !seed.addresses().any(|address| missed.contains(address)) {
                missed.push(seed.address.clone());
            }
        }
        missed
    }

    /// A cluster that is formed by its lease alone always depends on that lease.
    pub(super) fn tracks_losses(&self) -> bool {
        self.downing.has_lease() && self.profile.shares_losses() && !self.succession.is_decisive
    }

    fn miss(&mut self, address: &Address, counts_until: Instant, report_at: Option<Instant>) {
        self.losses.record(address, counts_until, report_at);
        self.revoke_excuse(address);
    }

    fn dismiss(&mut self, address: &Address) {
        self.losses.by_address.remove(address);
        self.excuse_seed(address);
    }

    fn sharing_members(&self) -> impl Iterator<Item = &UniqueAddress> {
        let shares = |member: &&Member| {
            member.profile().shares_losses() && member.status() != MemberStatus::Down
        };
        self.gossip.members().filter(shares).map(Member::node).filter(|node| **node != self.own)
    }

    fn send_to_all_members(&mut self, pdu: &LossPdu) {
        for node in self.sharing_members().cloned().collect::<Vec<_>>() {
            self.losses.send(node.address(), pdu.clone());
        }
    }
}

impl Losses {
    /// Returns whether any loss counts at the time `at`.
    pub(super) fn count_at(&self, at: Instant) -> bool {
        let listed = self.by_address.values().map(|loss| loss.counts_until);
        listed.chain(self.unlisted_until).chain(self.unknown_until).any(|until| at < until)
    }

    pub(super) fn has_unknown(&self, now: Instant) -> bool {
        self.unknown_until.is_some_and(|until| now < until)
    }

    fn record(&mut self, address: &Address, counts_until: Instant, report_at: Option<Instant>) {
        if let Some(known) = self.by_address.get_mut(address) {
            known.counts_until = known.counts_until.max(counts_until);
            return;
        }
        if self.by_address.len() >= MAX_MEMBERS {
            let oldest = self.by_address.iter().min_by_key(|(_, loss)| loss.counts_until);
            let oldest = oldest.map(|(address, _)| address.clone());
            if let Some(loss) = oldest.and_then(|oldest| self.by_address.remove(&oldest)) {
                self.record_unlisted(loss.counts_until);
            }
        }
        self.by_address.insert(address.clone(), Loss { counts_until, report_at });
    }

    fn record_unlisted(&mut self, until: Instant) {
        self.unlisted_until = self.unlisted_until.max(Some(until));
    }

    fn report(&self, now: Instant) -> LossPdu {
        let remaining = |until: Instant| until.saturating_duration_since(now);
        let mut current = self.by_address.iter().filter(|(_, loss)| now < loss.counts_until);
        let listed = current.by_ref().take(MAX_REPORTED);
        let listed = listed.map(|(address, loss)| (address.clone(), remaining(loss.counts_until)));
        let listed = listed.collect();
        let rest = current.map(|(_, loss)| loss.counts_until).chain(self.unlisted_until);
        let unlisted = rest.max().map(remaining).unwrap_or_default();
        LossPdu::Report { listed, unlisted, is_complete: !self.has_unknown(now) }
    }

    fn send(&mut self, to: &Address, pdu: LossPdu) {
        if self.outgoing.len() < 2 * MAX_MEMBERS {
            self.outgoing.push_back((to.clone(), pdu));
        }
    }
}

/// For how long a lost member counts as a possible successor. An address that never returns, such
/// as that of a replaced pod, would otherwise make the cluster depend on the backend for good.
const LOSS_MEMORY: Duration = Duration::from_secs(60 * 60);
/// The time in which a node normally joins, so that the other members need not hear of it.
const REPORT_DELAY: Duration = Duration::from_secs(3);
/// The maximum number of addresses in a report.
const MAX_REPORTED: usize = 256;
