//! Recording: without a roster, the voters change only after members files hold the change.
//!
//! The leader acts on convergence, and a downing decision counts as agreed on convergence. A node
//! with a members file therefore withholds its seen mark until the file holds the
//! [voter sets](super::votes) that may follow the state. Each new version starts without the node's
//! mark, because the sets are derived later, in `settle`.
//!
//! A node gives its mark without the write in two cases, so that a bad disk blocks little:
//!
//! - A quorum of the current voters has marked the version. The first such quorum has written its
//!   files, and any group that could form a second cluster includes one of those voters.
//! - The next voters have no quorum without the node, so they do not outlive its restart.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use super::Membership;
use crate::address::UniqueAddress;
use crate::membership::gossip::OwnMark;
use crate::membership::send_queue::PendingSend;
use crate::membership::voters::VoterSet;

/// What the members file holds, and which members wait for the next write.
#[derive(Debug, Default)]
pub(super) struct Recording {
    /// The voter sets of the latest completed write.
    recorded: Option<Arc<[VoterSet]>>,
    /// The members that have exchanged a state with this node while its mark was missing.
    awaiting_mark: BTreeSet<UniqueAddress>,
    /// The newcomers whose `Welcome` is deferred.
    awaiting_welcome: BTreeSet<UniqueAddress>,
}

#[doc(hidden)]
impl Membership {
    /// Records that the members file holds `sets`, a former result of
    /// [`voter_sets`](Self::voter_sets).
    pub fn handle_recorded(&mut self, now: Instant, sets: Arc<[VoterSet]>) {
        self.recording.recorded = Some(sets);
        for newcomer in std::mem::take(&mut self.recording.awaiting_welcome) {
            self.send_queue.push(PendingSend::Welcome(newcomer));
        }
        if self.keeps_votes_in_file() && self.is_member() && !self.gossip.has_seen(&self.own) {
            self.is_changed = true;
            self.settle(now);
        }
    }

    /// Returns whether this node marks a new version only in `mark_if_recorded`.
    pub(super) fn defers_marks(&self) -> bool {
        self.records_without_roster() && self.gossip.member_count() > 1
    }

    /// Gives a deferred mark if the members file allows it, and sends the mark to the members that
    /// wait for it. The voter sets must be up to date.
    pub(super) fn mark_if_recorded(&mut self) {
        let Self { gossip, recording, .. } = self;
        recording.awaiting_mark.retain(|node| gossip.contains(node));
        recording.awaiting_welcome.retain(|node| gossip.contains(node));
        let is_missing = self.is_member() && !self.gossip.has_seen(&self.own);
        if !is_missing || !self.keeps_votes_in_file() || self.undeferred_mark() != OwnMark::Give {
            return;
        }
        if self.is_recorded() || !self.needs_own_record() {
            self.gossip.mark_seen(&self.own, OwnMark::Give);
            self.is_changed |= self.gossip.has_seen(&self.own);
            for member in std::mem::take(&mut self.recording.awaiting_mark) {
                self.send_queue.push(PendingSend::State(member));
            }
        }
    }

    /// Notes that `member` has this node's state, possibly without the deferred mark.
    pub(super) fn owe_mark(&mut self, member: &UniqueAddress) {
        if self.defers_marks() && !self.gossip.has_seen(&self.own) && self.gossip.contains(member) {
            self.recording.awaiting_mark.insert(member.clone());
        }
    }

    /// Returns whether the `Welcome` for `newcomer` must wait for a write. Once all full members
    /// are exiting, a newcomer promotes itself without their marks.
    pub(super) fn defer_welcome(&mut self, newcomer: &UniqueAddress) -> bool {
        let must_wait =
            self.keeps_votes_in_file() && self.has_been_handed_over() && !self.is_recorded();
        if must_wait {
            self.recording.awaiting_welcome.insert(newcomer.clone());
        }
        must_wait
    }

    fn is_recorded(&self) -> bool {
        let sets = self.voter_sets();
        // Equal contents prove nothing, because a write of other sets may be in progress.
        sets.is_empty()
            || self.recording.recorded.as_ref().is_some_and(|recorded| Arc::ptr_eq(recorded, sets))
    }
}
