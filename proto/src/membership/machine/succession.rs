//! Succession: with a lease backend, nodes that find no cluster form one as soon as the lease of
//! the previous cluster has expired, however few they are.
//!
//! The previous cluster may still be running behind a partition. Its members therefore need the
//! cluster's lease for their singletons and entities while they miss a member that could succeed
//! them. At all other times, a cluster does not depend on the backend.

use std::time::{Duration, Instant};

use litemap::LiteMap;

use super::rejoin::MAX_LOST_ADDRESSES;
use super::{Membership, Phase};
use crate::address::{Address, UniqueAddress};
use crate::membership::event::StopCause;
use crate::membership::member::MemberStatus;
use crate::membership::profile::Profile;

/// What a node knows about possible successors of its cluster, and about its right to be one.
#[derive(Debug, Default)]
pub(super) struct Succession {
    /// The addresses of the lost members and of the joiners that are not members now, with the time
    /// of the loss or of the latest request.
    losses: LiteMap<Address, Instant>,
    /// Whether a member of the former cluster would keep running without the cluster's lease.
    is_forbidden: bool,
}

#[doc(hidden)]
impl Membership {
    /// Returns whether the pending formation rests on the expiry of the lease alone.
    #[must_use]
    pub fn is_succeeding(&self) -> bool {
        self.pending_formation.as_ref().is_some_and(|pending| pending.is_succession)
    }

    /// Returns whether a missing member may form another cluster if this member's lease, which was
    /// last renewed at `renewed_at`, expires.
    #[must_use]
    pub fn may_be_succeeded(&self, renewed_at: Instant) -> bool {
        let is_recent = |lost_at: &Instant| renewed_at < *lost_at + LOSS_MEMORY;
        // A member that has just been downed still relays, until its next incarnation begins.
        self.cluster.is_some()
            && self.profile.supports_succession()
            && (!self.reported.unreachable.is_empty()
                || self.gossip.members().any(|member| member.status() == MemberStatus::Down)
                || self.succession.losses.values().any(is_recent))
    }

    /// Returns the time at which this node became a member.
    #[must_use]
    pub fn joined_at(&self) -> Option<Instant> {
        self.joined_at
    }

    /// Returns whether this member will down itself unless something changes. Such a member must
    /// not keep the cluster's lease from expiring.
    #[must_use]
    pub fn is_losing(&self) -> bool {
        self.downing.gives_way_at().is_some()
    }

    /// Returns whether this member has recently met another cluster.
    #[must_use]
    pub fn has_met_other_cluster(&self, now: Instant) -> bool {
        !self.other_clusters(now).is_empty()
    }

    /// Downs this member, because its cluster has a successor. Its suspended work is outdated, and
    /// must never resume.
    pub fn handle_succeeded(&mut self, now: Instant) {
        if self.may_decide() {
            self.down_self(
                "another cluster has formed while this cluster could not renew its lease",
            );
            self.settle(now);
        }
    }

    /// Returns whether this node has left as the last member that could run any work.
    #[must_use]
    pub fn has_left_last(&self) -> bool {
        let is_done = |node: &UniqueAddress| {
            *node == self.own
                || self.finished_members.contains(node)
                || self.exiting_confirmed.contains(node)
        };
        self.phase == Phase::Stopped(StopCause::Left)
            && self.gossip.members().all(|member| is_done(member.node()))
    }

    /// Adds the identity of the backend's instance to the settings that all members must share.
    pub fn set_lease_instance(&mut self, id: &str) {
        self.shared_settings.insert("lease.store+instance", id);
    }

    /// Asks for the cluster's lease while this node finds no cluster, and stops asking otherwise.
    pub(super) fn contend_for_lease(&mut self, now: Instant) {
        if !self.may_succeed() || !self.joiner.finds_no_cluster(now) {
            self.pending_formation.take_if(|pending| pending.is_succession);
        } else if self.pending_formation.is_none() {
            self.form(now);
            if let Some(pending) = &mut self.pending_formation {
                pending.is_succession = true;
            }
        }
    }

    /// Returns whether this node may rely on the lease alone. A data centre keeps running when it
    /// is cut off, so no cluster with several of them is succeeded.
    fn may_succeed(&self) -> bool {
        let has_one_centre = match self.joiner.former_cluster() {
            Some(_) => self.former_centres.is_empty(),
            None => self.profile.data_centre() == Profile::default().data_centre(),
        };
        self.downing.has_lease()
            && self.profile.supports_succession()
            && !self.succession.is_forbidden
            && has_one_centre
    }

    /// Returns the state with which the next incarnation starts.
    pub(super) fn next_succession(&self) -> Succession {
        let is_forbidden = match self.cluster {
            Some(_) => self.gossip.members().any(|member| !member.profile().supports_succession()),
            None => self.succession.is_forbidden,
        };
        Succession { is_forbidden, ..Succession::default() }
    }

    /// Records the former members as lost, if this node has just entered another cluster.
    pub(super) fn record_former_members(&mut self, now: Instant) {
        let former =
            self.joiner.rejoin_state().filter(|former| Some(former.cluster()) != self.cluster);
        for address in former.into_iter().flat_map(|former| former.former()) {
            self.succession.record_loss(now, address);
        }
    }

    /// Records a member that was removed without having left.
    pub(super) fn record_loss(&mut self, now: Instant, address: &Address) {
        self.succession.record_loss(now, address);
    }

    /// Records a node that is looking for a cluster. Until it has joined, it can form one just as a
    /// lost member can.
    pub(super) fn record_joiner(&mut self, now: Instant, joiner: &UniqueAddress) {
        if !self.gossip.contains(joiner) && !self.gossip.has_tombstone(joiner) {
            self.succession.record_loss(now, joiner.address());
        }
    }

    /// Forgets the losses of the addresses at which a member runs again.
    pub(super) fn forget_returned_members(&mut self) {
        let gossip = &self.gossip;
        self.succession.losses.retain(|address, _| {
            gossip.members_at(address).all(|member| member.status() == MemberStatus::Down)
        });
    }
}

impl Succession {
    fn record_loss(&mut self, now: Instant, address: &Address) {
        if self.losses.len() >= MAX_LOST_ADDRESSES {
            let oldest = self.losses.iter().min_by_key(|(_, lost_at)| **lost_at);
            if let Some(oldest) = oldest.map(|(address, _)| address.clone()) {
                self.losses.remove(&oldest);
            }
        }
        self.losses.insert(address.clone(), now);
    }
}

/// For how long a lost member counts as a possible successor. An address that never returns, such
/// as that of a replaced pod, would otherwise make the cluster depend on the backend for good.
const LOSS_MEMORY: Duration = Duration::from_secs(60 * 60);
