//! Succession: with a lease backend, nodes that find no cluster form one as soon as the lease of
//! the previous cluster has expired, however few they are.
//!
//! The new cluster is the *successor* of the previous cluster, which may still be running behind a
//! partition. Four rules keep the previous cluster from running work at the same time, or from
//! losing its lease needlessly:
//!
//! | Rule | Reason |
//! |---|---|
//! | Work needs the cluster's lease, even if no member is missing | A node of which no member has heard may take the lease |
//! | A member whose renewal is overdue downs itself when it finds that another cluster has formed | Its suspended work is outdated |
//! | A node takes over the expired lease only after the backend has been answering it for 7 s | After an outage of the backend, the running cluster has time to renew its lease first |
//! | A member on a losing side stops renewing, and the last member to leave releases the lease | The next cluster waits less |
//!
//! Members that follow the first rule have the role `tellwire.5`. A node does not form a successor
//! if it has seen a member without that role in its former cluster, or if that cluster had several
//! data centres. One gap remains: in the default data centre, a restarted node does not know the
//! roles of its former cluster's members.
//!
//! Among nodes that find each other through a database, the lease alone decides who forms the
//! cluster; see `lease_alone`.

use std::time::Instant;

use super::{Membership, Phase};
use crate::address::UniqueAddress;
use crate::membership::event::StopCause;
use crate::membership::profile::Profile;

/// What a node knows about its right to form a successor.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Succession {
    /// Whether the lease alone decides who forms a cluster.
    pub(super) is_decisive: bool,
    /// Whether the backend records that the latest cluster had only this node's data centre.
    is_sole_centre: bool,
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

    /// Records whether the backend names this node's data centre as the only one.
    pub fn handle_sole_centre(&mut self, is_sole: bool) {
        self.succession.is_sole_centre = is_sole;
    }

    /// Describes why a cluster with a lease backend could not be succeeded.
    pub(super) fn describe_succession_obstacle(&self) -> Option<String> {
        if !self.is_member() || !self.downing.has_lease() {
            return None;
        }
        let mut members = self.gossip.members();
        match members.find(|member| !member.profile().supports_succession()) {
            Some(member) => Some(format!(
                "{} has `failover.enabled` turned off, or does not use `KeepMajority`",
                member.node().address()
            )),
            None => self.has_other_centres().then(|| "it spans several data centres".to_owned()),
        }
    }

    /// Asks for the cluster's lease while this node finds no cluster, and stops asking otherwise.
    pub(super) fn contend_for_lease(&mut self, now: Instant) {
        if self.succession.is_decisive {
            if self.pending_formation.is_none() {
                self.form(now);
            }
        } else if !self.may_succeed() || !self.joiner.finds_no_cluster(now) {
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
            None => {
                self.succession.is_sole_centre
                    || self.profile.data_centre() == Profile::default().data_centre()
            }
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
        Succession { is_forbidden, ..self.succession }
    }
}
