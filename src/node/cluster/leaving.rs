//! How a node leaves its cluster: what it does before it goes, and who knows of it.

use std::future::Future;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::membership::event::StopCause;
use crate::membership::machine::Phase;
use crate::membership::member::{Member, MemberStatus};
use crate::membership::state::ClusterState;
use crate::node::cluster::{Cluster, ClusterView};

/// What a leaving node does before it goes; until then it is Exiting.
#[derive(Debug)]
pub(crate) enum Duties {
    /// Nothing that its membership knows of.
    None,
    /// The services hand over what the others may lack; the node itself goes on.
    HandingOver(oneshot::Receiver<()>),
    /// The work of its actors, which ends when the sender is dropped; then the node stops.
    Open(oneshot::Receiver<()>),
    Done,
}

impl Duties {
    /// Returns whether the node is still needed where it is.
    pub(crate) fn are_open(&self) -> bool {
        matches!(self, Self::Open(_) | Self::HandingOver(_))
    }

    /// Waits until the work is done that was still open.
    pub(crate) async fn done(&mut self) {
        match self {
            Self::Open(working) | Self::HandingOver(working) => drop(working.await),
            Self::None | Self::Done => std::future::pending().await,
        }
        *self = Self::Done;
    }
}

impl Cluster {
    /// Leaves for good. `work` begins once the members know that this node goes, and it is gone
    /// after it, if they agree within `patience`, or after long work by `end`. Returns whether no
    /// cluster counts on this node any more.
    pub(crate) async fn leave_after(
        &self,
        work: impl Future<Output = ()>,
        patience: Duration,
        end: Instant,
    ) -> bool {
        if patience.is_zero() {
            work.await;
            return self.shared.view.borrow().is_left();
        }
        let until = Instant::now() + patience;
        let was_inside = !self.shared.view.borrow().is_out();
        let (working, ended) = oneshot::channel();
        let news = async {
            // Refused if this node is in no cluster: then it stays in none.
            drop(self.begin_leave(Duties::Open(ended)).await);
            self.when(|view| view.is_farewell_known().then_some(())).await
        };
        // The other half is left to the work.
        if timeout(patience / 2, news).await.is_err() {
            tracing::debug!("the members do not know yet that this node leaves");
        }
        work.await;
        drop(working);
        // Who cannot be reached holds that up, but may be declared dead meanwhile.
        let until = until.max(Instant::now() + patience / 8).min(end);
        drop(timeout_at(until, self.when(|view| view.is_out().then_some(()))).await);
        let until = until.min(Instant::now() + self.detection_time().min(patience));
        while was_inside && Instant::now() < until && self.shared.view.borrow().will_hear_of_end() {
            sleep(POLL_INTERVAL).await;
        }
        self.shared.view.borrow().is_left()
    }

    /// Does what concerns the other members, unless this node is in no cluster, or no more before
    /// it is done.
    pub(crate) async fn while_inside(&self, work: impl Future<Output = ()>) {
        tokio::select! { biased;
            _ = self.when(|view| view.is_out().then_some(())) => {}
            () = work => {}
        }
    }
}

impl ClusterView {
    /// Returns whether the members know that this node leaves. While one of them cannot be reached,
    /// the node stays Leaving, so it is enough that all others have seen that.
    fn is_farewell_known(&self) -> bool {
        let (state, unreachable) = (&self.state, self.state.unreachable());
        let is_leaving = |own: &Member| own.status() == MemberStatus::Leaving;
        let hears =
            |member: &&Member| member.status().takes_part() && !unreachable.contains(member.node());
        let has_heard = |member: &Member| state.seen().contains(member.node());
        match self.phase {
            Phase::Joining => false,
            Phase::Member => {
                !unreachable.is_empty()
                    && state.self_member().is_some_and(is_leaving)
                    && state.members().iter().filter(hears).all(has_heard)
            }
            _ => true,
        }
    }

    /// Returns whether this node is no member of any cluster.
    pub(crate) fn is_out(&self) -> bool {
        matches!(self.phase, Phase::Idle | Phase::Stopped(_))
    }

    /// Returns whether this node, which has given itself up, reaches a member that will say when
    /// it is removed.
    fn will_hear_of_end(&self) -> bool {
        let mut reaches_one = false;
        for member in self.state.members() {
            reaches_one |=
                member.status() == MemberStatus::Up && !self.state.has_lost(member.node());
        }
        self.is_missed && self.phase == Phase::Stopped(StopCause::Downed) && reaches_one
    }

    /// Returns whether no cluster counts on this node.
    pub(crate) fn is_left(&self) -> bool {
        self.is_out() && !self.is_missed
    }
}

/// Returns whether those who stay in the cluster know that the membership of this node has ended.
pub(crate) fn is_end_known(cause: StopCause, state: &ClusterState) -> bool {
    let stays = |member: &&Member| member.node() != state.own() && !member.status().is_ending();
    let mut staying = state.members().iter().filter(stays).peekable();
    cause == StopCause::Removed
        || staying.peek().is_none()
        || staying.any(|member| state.seen().contains(member.node()))
}

/// How often a downed node checks whether the members know of its end. The view does not signal a
/// change of `is_missed` alone.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
