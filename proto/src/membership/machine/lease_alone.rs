//! Clusters that a lease alone forms and ends, because their nodes find each other through the
//! database that has the lease. The driver decides when a lease has ended.

use std::time::{Duration, Instant};

use super::{Membership, Phase};
use crate::membership::cluster_id::ClusterId;
use crate::membership::event::StopCause;
use crate::membership::leader::Plan;
use crate::membership::member::MemberStatus;
use crate::membership::settings::ClusterSettings;

#[doc(hidden)]
impl Membership {
    /// Makes the lease alone decide who forms a cluster. Must be called before joining.
    ///
    /// All members must share a data centre, because a second one would close the roster.
    pub fn form_by_lease_alone(&mut self) {
        self.succession.is_decisive = true;
        self.shared_settings.insert("data_centre+name", self.profile.data_centre().as_str());
    }

    /// Returns the settings of this node.
    #[must_use]
    pub fn settings(&self) -> &ClusterSettings {
        &self.settings
    }

    /// Forms the cluster `id`, for which this node has taken the lease. Returns `false` if the node
    /// first has to become a new incarnation, which it then does without a backoff.
    pub fn handle_lease_won(&mut self, now: Instant, id: ClusterId) -> bool {
        if self.phase == Phase::Joining {
            self.pending_formation = None;
            self.form_as(now, id);
            self.settle(now);
            return true;
        }
        self.end_at_once(now, "its cluster could not serve, so this node forms the next one");
        self.rejoin_promptly(now);
        false
    }

    /// Ends this membership, because another cluster has the lease.
    pub fn handle_lease_lost(&mut self, now: Instant) {
        self.end_at_once(now, "another cluster has taken this cluster's lease");
        // A node that keeps joining a cluster that has ended backs off.
        if self.failed_rejoins <= 1 {
            self.rejoin_promptly(now);
        }
    }

    /// Ends this membership, because the last voters have left and have released the lease. This is
    /// no failure, so the node rejoins even if it would shut down after being downed.
    pub fn handle_lease_released(&mut self, now: Instant) {
        self.stop(now, StopCause::Merged);
        self.settle(now);
        self.rejoin_promptly(now);
    }

    /// Returns whether a member has answered this node's search for a cluster.
    #[must_use]
    pub fn reaches_member(&self, now: Instant) -> bool {
        self.joiner.reachable_summary(now).is_some() || self.joiner.pending_join().is_some()
    }

    /// Returns whether this member is not yet `Up`, in a cluster that has had full members.
    #[must_use]
    pub fn awaits_promotion(&self) -> bool {
        self.gossip.member(&self.own).is_some_and(|own| own.up_number().is_none())
            && self.gossip.members().any(|member| member.up_number().is_some())
    }

    /// Keeps the last voters while newcomers wait for their seats. Otherwise the roster would
    /// close, and the newcomers would have to form another cluster.
    pub(super) fn postpone_last_exits(&self, plan: &mut Plan) {
        let stays = self.gossip.members().any(|member| member.status() == MemberStatus::Up);
        if self.succession.is_decisive && !stays {
            plan.exit.clear();
        }
    }

    fn end_at_once(&mut self, now: Instant, reason: &str) {
        if self.is_member() {
            self.down_self(reason);
            self.settle(now);
            self.stop(now, StopCause::Downed);
            self.settle(now);
        }
    }

    fn rejoin_promptly(&mut self, now: Instant) {
        self.rejoin_at = self.rejoin_at.map(|due| due.min(now + PROMPT_REJOIN));
    }
}

/// The time in which the peers acknowledge the last messages of an incarnation.
const PROMPT_REJOIN: Duration = Duration::from_millis(50);
