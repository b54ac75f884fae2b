//! Graceful leave: the work that a node finishes before leaving its cluster, and whether the
//! members know of the departure.

use std::future::Future;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::membership::event::StopCause;
use crate::membership::machine::Phase;
use crate::membership::member::{Member, MemberStatus};
use crate::membership::state::ClusterState;
use crate::node::cluster::{Cluster, ClusterView};

/// The work that a leaving node must finish. The node stays `Exiting` until the work is done.
#[derive(Debug)]
pub(crate) enum PendingWork {
    /// No work is registered with the membership.
    None,
    /// The services are handing off data that other members may lack. The node keeps running
    /// afterwards.
    HandingOver(oneshot::Receiver<()>),
    /// The node is shutting down, and its actors are finishing their work. The work is done when
    /// the sender is dropped.
    ShuttingDown(oneshot::Receiver<()>),
    Done,
}

impl PendingWork {
    /// Returns whether the node still has work to finish as a member.
    pub(crate) fn is_pending(&self) -> bool {
        matches!(self, Self::ShuttingDown(_) | Self::HandingOver(_))
    }

    /// Waits until the pending work is done. Never completes if no work is pending.
    pub(crate) async fn done(&mut self) {
        match self {
            Self::ShuttingDown(done_rx) | Self::HandingOver(done_rx) => drop(done_rx.await),
            Self::None | Self::Done => std::future::pending().await,
        }
        *self = Self::Done;
    }
}

impl Cluster {
    /// Leaves the cluster permanently, and runs `work` once the members know that this node is
    /// leaving. Returns whether no cluster counts this node as a member any more.
    ///
    /// After the work, the method waits for the members to agree on the removal, until
    /// `leave_timeout` has passed since the call. If the work takes long, the wait is extended, but
    /// never beyond `hard_deadline`.
    pub(crate) async fn leave_after(
        &self,
        work: impl Future<Output = ()>,
        leave_timeout: Duration,
        hard_deadline: Instant,
    ) -> bool {
        if leave_timeout.is_zero() {
            work.await;
            return self.shared.view.borrow().has_left();
        }
        let deadline = Instant::now() + leave_timeout;
        let was_in_cluster = !self.shared.view.borrow().is_outside();
        let (done_tx, done_rx) = oneshot::channel();
        let announcement = async {
            // The request is refused if the node is in no cluster. The node then stays outside any
            // cluster.
            drop(self.begin_leave(PendingWork::ShuttingDown(done_rx)).await);
            self.wait_for_view(|view| view.is_leave_announced().then_some(())).await
        };
        // The announcement may take half of the time; the other half is reserved for the work.
        if timeout(leave_timeout / 2, announcement).await.is_err() {
            tracing::debug!("the members do not know yet that this node is leaving");
        }
        work.await;
        drop(done_tx);
        // An unreachable member blocks the removal, but may be downed in the meantime.
        let deadline = deadline.max(Instant::now() + leave_timeout / 8).min(hard_deadline);
        drop(
            timeout_at(deadline, self.wait_for_view(|view| view.is_outside().then_some(()))).await,
        );
        let deadline = deadline.min(Instant::now() + self.detection_time().min(leave_timeout));
        while was_in_cluster
            && Instant::now() < deadline
            && self.shared.view.borrow().expects_removal_notice()
        {
            sleep(POLL_INTERVAL).await;
        }
        self.shared.view.borrow().has_left()
    }

    /// Runs work that concerns the other members. Skips or cancels the work if this node is not, or
    /// is no longer, in a cluster.
    pub(crate) async fn while_in_cluster(&self, work: impl Future<Output = ()>) {
        tokio::select! { biased;
            _ = self.wait_for_view(|view| view.is_outside().then_some(())) => {}
            () = work => {}
        }
    }
}

impl ClusterView {
    /// Returns whether the members know that this node is leaving. While a member is unreachable,
    /// the node stays `Leaving`, so it is enough that all reachable members have seen this status.
    fn is_leave_announced(&self) -> bool {
        let state = &self.state;
        let unreachable = self.state.unreachable();
        let is_leaving = |member: &Member| member.status() == MemberStatus::Leaving;
        let is_reachable =
            |member: &&Member| member.status().takes_part() && !unreachable.contains(member.node());
        let has_seen = |member: &Member| state.seen().contains(member.node());
        match self.phase {
            Phase::Joining => false,
            Phase::Member => {
                !unreachable.is_empty()
                    && state.self_member().is_some_and(is_leaving)
                    && state.members().iter().filter(is_reachable).all(has_seen)
            }
            _ => true,
        }
    }

    /// Returns whether this node is outside any cluster.
    pub(crate) fn is_outside(&self) -> bool {
        matches!(self.phase, Phase::Idle | Phase::Stopped(_))
    }

    /// Returns whether this node has downed itself, but still reaches a member that will report the
    /// node's removal.
    fn expects_removal_notice(&self) -> bool {
        let mut reaches_member = false;
        for member in self.state.members() {
            reaches_member |=
                member.status() == MemberStatus::Up && !self.state.has_lost(member.node());
        }
        self.may_still_be_listed
            && self.phase == Phase::Stopped(StopCause::Downed)
            && reaches_member
    }

    /// Returns whether no cluster counts on this node any more.
    pub(crate) fn has_left(&self) -> bool {
        self.is_exit_known || self.is_outside() && !self.may_still_be_listed
    }
}

/// Returns whether the remaining members know that this node's membership has ended.
pub(crate) fn is_end_known(cause: StopCause, state: &ClusterState) -> bool {
    let stays = |member: &&Member| member.node() != state.own() && !member.status().is_ending();
    let mut staying = state.members().iter().filter(stays).peekable();
    cause == StopCause::Removed
        || staying.peek().is_none()
        || staying.any(|member| state.seen().contains(member.node()))
}

/// How often a downed node checks whether the members know of its end. The view does not signal a
/// change of `may_still_be_listed` alone.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
