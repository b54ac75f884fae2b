//! Gossip exchange: validates and applies a state received from another member, and chooses the
//! response.
//!
//! All functions are pure. The membership state machine sends the responses, and stores the
//! resulting state.
//!
//! ```text
//!   a round:   A                              B
//!              |--- Status(clock, digest) --->|   B replies with nothing, a Status or its state
//!              |<-- Status or Envelope -------|
//!              |--- Envelope(full state) ---->|   B compares: same, older, newer or concurrent
//!              |<-- Envelope -----------------|   only if B has information that A lacks
//! ```
//!
//! # Trust model
//!
//! A member is trusted about other members, and about the statuses that the cluster may assign to
//! this node: `Up`, `Leaving`, `Exiting` and `Down`. For all other facts about this node, only this
//! node is authoritative. Gossip is therefore refused if it contains a tombstone for this node, or
//! attributes changes or reachability reports to this node that this node never made.
//!
//! If a state has a newer clock but moves a member's status backwards, the state is merged instead
//! of adopted, which corrects the error.

use serde::{Deserialize, Serialize};

use super::cluster_id::ClusterId;
use super::gossip::{FormError, Gossip, GossipForm, MAX_KNOWN_MEMBERS, OwnMark, SeenDigest};
use super::member::Member;
use super::vector_clock::{ClockOrder, NodeKey, VectorClock};
use crate::address::UniqueAddress;

/// The version of a cluster state, without its contents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The vector clock, which counts the changes that the state includes.
    pub clock: VectorClock,
    /// The digest of the set of members that have seen this version.
    pub seen: SeenDigest,
}

impl Version {
    /// Returns the version of a state.
    #[must_use]
    pub fn of(state: &Gossip) -> Self {
        Self { clock: state.clock().clone(), seen: state.seen_digest() }
    }
}

/// A message that announces the sender's version, and requests any newer state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The sender.
    pub from: UniqueAddress,
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The version of the sender's state.
    pub version: Version,
}

/// A message that carries a full state to a specific incarnation of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender.
    pub from: UniqueAddress,
    /// The intended recipient.
    pub to: UniqueAddress,
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The state, which has not been validated yet.
    pub gossip: Box<GossipForm>,
}

/// The next message to send to the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[must_use]
pub enum Exchange {
    /// Send nothing, because the exchange is complete.
    Nothing,
    /// Send this node's [`Status`]: the peer has a newer state, and will send that state in
    /// response.
    SendStatus,
    /// Send this node's state in an [`Envelope`].
    SendState,
}

/// Chooses the response to a peer's version.
///
/// | Clocks | Seen sets | Response |
/// |---|---|---|
/// | Equal | Equal | `Nothing` |
/// | Equal | Different | `SendState`; the peer merges the seen sets |
/// | The peer's is newer | Any | `SendStatus` |
/// | This node's is newer, or the clocks are concurrent | Any | `SendState` |
pub fn decide(local: &Version, remote: &Version) -> Exchange {
    match local.clock.compare(&remote.clock) {
        ClockOrder::Same if local.seen == remote.seen => Exchange::Nothing,
        ClockOrder::Before => Exchange::SendStatus,
        ClockOrder::Same | ClockOrder::After | ClockOrder::Concurrent => Exchange::SendState,
    }
}

/// The local context in which received gossip is processed.
#[derive(Debug, Clone, Copy)]
pub struct Receiver<'a> {
    /// This node.
    pub own: &'a UniqueAddress,
    /// This node's current state.
    pub local: &'a Gossip,
    /// Whether this node marks the resulting state as seen.
    pub mark: OwnMark,
}

/// The result of processing a received state.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Received {
    /// This node's new state.
    pub gossip: Gossip,
    /// How the new state was obtained.
    pub outcome: Outcome,
    /// The response to send: `Nothing` or `SendState`.
    pub reply: Exchange,
}

/// How a received state was combined with the local state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The versions were equal, and the seen sets were merged.
    Same,
    /// The peer's state was older, and the local state was kept.
    Kept,
    /// The peer's state was newer, and was adopted.
    Taken,
    /// The states were concurrent, and were merged.
    Merged,
    /// The peer's state had a newer clock but reverted known changes, so the states were merged
    /// into a new version.
    ///
    /// This outcome deserves a warning: the peer is faulty, or was absent for longer than the
    /// retention period of tombstones.
    Corrected,
}

impl Receiver<'_> {
    /// Chooses the response to a peer's status.
    ///
    /// # Errors
    /// Returns [`Refusal::UnknownSender`] if the sender is not a member, and
    /// [`Refusal::UnreachableSender`] if this node considers the sender unreachable. The caller
    /// must not respond.
    pub fn compare(&self, status: &Status) -> Result<Exchange, Refusal> {
        self.check_sender(&status.from)?;
        Ok(decide(&Version::of(self.local), &status.version))
    }

    /// Validates a peer's state, and computes this node's new state.
    ///
    /// # Errors
    /// Returns a [`Refusal`] if the state must not be used. The local state is unchanged, and the
    /// caller must not respond.
    pub fn receive(&self, envelope: Envelope) -> Result<Received, Refusal> {
        if envelope.to != *self.own {
            return Err(Refusal::NotForMe { to: envelope.to });
        }
        self.check_sender(&envelope.from)?;
        let remote = Gossip::try_from(*envelope.gossip)?;
        self.check_claims(&remote)?;
        let (mut gossip, outcome) = self.combine(&remote);
        if gossip.member_count() > MAX_KNOWN_MEMBERS {
            return Err(Refusal::TooManyMembers { count: gossip.member_count() });
        }
        gossip.mark_seen(self.own, self.mark);
        Ok(Received { gossip, outcome, reply: self.reply(outcome, &remote) })
    }

    fn check_sender(&self, from: &UniqueAddress) -> Result<(), Refusal> {
        if !self.local.contains(from) {
            return Err(Refusal::UnknownSender { from: from.clone() });
        }
        if !self.local.reachability().is_reachable_from(self.own, from) {
            return Err(Refusal::UnreachableSender { from: from.clone() });
        }
        Ok(())
    }

    /// Validates the claims that the peer's state makes about this node.
    fn check_claims(&self, remote: &Gossip) -> Result<(), Refusal> {
        if remote.has_tombstone(self.own) {
            return Err(Refusal::BuriesMe);
        }
        if !remote.contains(self.own) {
            return Err(Refusal::WithoutMe);
        }
        let key = NodeKey::of(self.own);
        let claimed = remote.clock().count(key);
        let made = self.local.clock().count(key);
        if claimed > made {
            return Err(Refusal::ForgedChanges { claimed, made });
        }
        let claimed = remote.reachability().version_of(self.own);
        let made = self.local.reachability().version_of(self.own);
        if claimed > made {
            return Err(Refusal::ForgedStatements { claimed, made });
        }
        Ok(())
    }

    fn combine(&self, remote: &Gossip) -> (Gossip, Outcome) {
        match self.local.clock().compare(remote.clock()) {
            ClockOrder::Same => {
                let mut same = self.local.clone();
                same.merge_seen(remote);
                (same, Outcome::Same)
            }
            ClockOrder::After => (self.local.clone(), Outcome::Kept),
            ClockOrder::Before if self.is_monotonic(remote) => (remote.clone(), Outcome::Taken),
            ClockOrder::Before => (self.merge(remote), Outcome::Corrected),
            ClockOrder::Concurrent => (self.merge(remote), Outcome::Merged),
        }
    }

    /// Returns whether a state with a newer clock preserves all locally known changes.
    ///
    /// A member that is simply absent from `remote` is acceptable: the member was removed so long
    /// ago that its tombstone has expired.
    fn is_monotonic(&self, remote: &Gossip) -> bool {
        let is_not_behind = |ours: &Member| {
            remote.member(ours.node()).is_none_or(|theirs| theirs.status() >= ours.status())
        };
        let version = |state: &Gossip| state.reachability().version_of(self.own);
        self.local.members().all(is_not_behind)
            && !remote.members().any(|theirs| self.local.has_tombstone(theirs.node()))
            && version(remote) >= version(self.local)
    }

    /// Merges the states, and stamps a new version if the merged clock would not identify the
    /// result.
    ///
    /// The merge prunes the clock entries of removed members, and with the entries, the evidence of
    /// changes that only those members made. Two merges could then produce equal clocks for
    /// different states. A merge is therefore stamped if it prunes entries, or if its clock equals
    /// the clock of an input, unless one input already equals the result.
    fn merge(&self, remote: &Gossip) -> Gossip {
        let mut merged = self.local.merge(remote);
        let sides = [self.local, remote];
        let equals_result =
            |side: &Gossip| side.clock() == merged.clock() && side.agrees_with(&merged);
        let has_pruned = *merged.clock() != self.local.clock().merge(remote.clock());
        let is_known_clock = sides.iter().any(|side| side.clock() == merged.clock());
        if (has_pruned || is_known_clock) && !sides.into_iter().any(equals_result) {
            merged.stamp(self.own, self.mark);
        }
        merged
    }

    fn reply(&self, outcome: Outcome, remote: &Gossip) -> Exchange {
        match outcome {
            Outcome::Same | Outcome::Taken => match self.mark {
                OwnMark::Give if !remote.has_seen(self.own) => Exchange::SendState,
                OwnMark::Give | OwnMark::Withhold => Exchange::Nothing,
            },
            Outcome::Kept | Outcome::Merged | Outcome::Corrected => Exchange::SendState,
        }
    }
}

/// The reason why a peer's status or state was rejected. The local state is unchanged, and no
/// response is sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The gossip is addressed to another incarnation. This is harmless: the peer has not learned
    /// of this incarnation yet.
    #[error("the gossip is addressed to {to}")]
    NotForMe {
        /// The intended recipient.
        to: UniqueAddress,
    },
    /// The sender is not a member in the local state: the sender was removed, or is known only to
    /// other members so far. In the latter case, the sender's gossip is accepted once this node has
    /// learned of the sender from other members.
    #[error("{from} is not a member")]
    UnknownSender {
        /// The sender.
        from: UniqueAddress,
    },
    /// This node considers the sender unreachable. This is harmless: the sender's gossip is
    /// accepted again once its heartbeats resume.
    #[error("{from} is unreachable from this node")]
    UnreachableSender {
        /// The sender.
        from: UniqueAddress,
    },
    /// The state does not contain this node. This is harmless: the peer has not learned of the join
    /// yet.
    #[error("the received state does not contain this node")]
    WithoutMe,
    /// The state contains a tombstone for this node. Either the cluster has removed this
    /// incarnation, or the peer is lying. This node accepts the removal once two members, or all
    /// reachable members, have reported it.
    #[error("the received state lists this node as removed")]
    BuriesMe,
    /// The state is malformed, which indicates a faulty peer.
    #[error(transparent)]
    Form(#[from] FormError),
    /// The clock counts more changes by this node than this node has made, which indicates a faulty
    /// peer.
    #[error(
        "the received state attributes {claimed} changes to this node, which has made only {made}"
    )]
    ForgedChanges {
        /// The number of changes according to the peer's clock.
        claimed: u64,
        /// The number of changes that this node has made.
        made: u64,
    },
    /// The state contains reachability reports that this node has not made, which indicates a
    /// faulty peer.
    #[error(
        "the received state attributes {claimed} reachability reports to this node, which has \
         made only {made}"
    )]
    ForgedStatements {
        /// The number of reports according to the peer's state.
        claimed: u64,
        /// The number of reports that this node has made.
        made: u64,
    },
    /// The merged state would exceed the limit on known members. This can happen without a faulty
    /// peer, after a partition of an oversized cluster. Retry after members have left.
    #[error("too many members ({count}, limit {MAX_KNOWN_MEMBERS})")]
    TooManyMembers {
        /// The number of members in the merged state.
        count: usize,
    },
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{
        Envelope, Exchange, Outcome, Received, Receiver, Refusal, Status, Version, decide,
    };
    use crate::membership::cluster_id::ClusterId;
    use crate::membership::gossip::{Gossip, GossipForm, OwnMark, RemovalTime};
    use crate::membership::member::MemberStatus;
    use crate::membership::reachability::ReachabilityStatus;
    use crate::membership::tests::{advance_to, gossip, unique};

    const NOW: RemovalTime = RemovalTime::since_1970(Duration::from_secs(1));

    /// Builds a state with three members, stamped and seen by node 1.
    fn base() -> Gossip {
        let mut state = gossip(&[1, 2, 3]);
        state.stamp(&unique(1), OwnMark::Give);
        state
    }

    /// Builds the base state with a change that is made and stamped by node `by`.
    fn changed(by: u16, change: impl FnOnce(&mut Gossip)) -> Gossip {
        let mut state = base();
        change(&mut state);
        state.stamp(&unique(by), OwnMark::Give);
        state
    }

    fn envelope(from: u16, to: u16, state: &Gossip) -> Envelope {
        let gossip = Box::new(GossipForm::from(state));
        Envelope { from: unique(from), to: unique(to), cluster: ClusterId::new(7), gossip }
    }

    /// Delivers a state from node 2 to node 1.
    fn receive(local: &Gossip, remote: &Gossip) -> Result<Received, Refusal> {
        let receiver = Receiver { own: &unique(1), local, mark: OwnMark::Give };
        receiver.receive(envelope(2, 1, remote))
    }

    #[test]
    fn response_depends_on_clocks_and_seen_sets() {
        let version = |state: &Gossip| Version::of(state);
        let old = base();
        let new = changed(1, |state| advance_to(state, 3, MemberStatus::Leaving));
        let other = {
            let mut state = changed(2, |state| advance_to(state, 2, MemberStatus::Leaving));
            state.merge_seen(&old);
            state
        };
        let mut marked = old.clone();
        marked.mark_seen(&unique(2), OwnMark::Give);
        assert_eq!(decide(&version(&old), &version(&old)), Exchange::Nothing);
        assert_eq!(decide(&version(&old), &version(&new)), Exchange::SendStatus);
        assert_eq!(decide(&version(&new), &version(&old)), Exchange::SendState);
        assert_eq!(decide(&version(&old), &version(&marked)), Exchange::SendState);
        let mut local = new.clone();
        local.mark_seen(&unique(2), OwnMark::Give);
        assert_eq!(decide(&version(&local), &version(&other)), Exchange::SendState);
    }

    #[test]
    fn status_is_accepted_only_from_reachable_members() {
        let mut local = base();
        let compare = |local: &Gossip, from| {
            let receiver = Receiver { own: &unique(1), local, mark: OwnMark::Give };
            receiver.compare(&Status {
                from: unique(from),
                cluster: ClusterId::new(7),
                version: Version::of(&base()),
            })
        };
        assert_eq!(compare(&local, 2), Ok(Exchange::Nothing));
        assert_eq!(compare(&local, 9), Err(Refusal::UnknownSender { from: unique(9) }));
        local.observe(&unique(1), &unique(2), ReachabilityStatus::Unreachable).unwrap();
        assert_eq!(compare(&local, 2), Err(Refusal::UnreachableSender { from: unique(2) }));
    }

    #[test]
    fn equal_version_merges_seen_marks() {
        let mut remote = base();
        remote.mark_seen(&unique(2), OwnMark::Give);
        let received = receive(&base(), &remote).unwrap();
        assert_eq!((received.outcome, received.reply), (Outcome::Same, Exchange::Nothing));
        assert!(received.gossip.has_seen(&unique(1)) && received.gossip.has_seen(&unique(2)));
    }

    #[test]
    fn older_version_is_answered_with_local_state() {
        let local = changed(1, |state| advance_to(state, 3, MemberStatus::Leaving));
        let received = receive(&local, &base()).unwrap();
        assert_eq!((received.outcome, received.reply), (Outcome::Kept, Exchange::SendState));
        assert_eq!(received.gossip, local);
    }

    #[test]
    fn newer_version_is_adopted_and_seen_mark_is_sent_back() {
        let remote = changed(2, |state| advance_to(state, 3, MemberStatus::Leaving));
        let received = receive(&base(), &remote).unwrap();
        assert_eq!((received.outcome, received.reply), (Outcome::Taken, Exchange::SendState));
        assert!(received.gossip.agrees_with(&remote) && received.gossip.has_seen(&unique(1)));
    }

    #[test]
    fn node_running_exit_tasks_neither_marks_nor_replies() {
        let remote = changed(2, |state| advance_to(state, 1, MemberStatus::Exiting));
        let receiver = Receiver { own: &unique(1), local: &base(), mark: OwnMark::Withhold };
        let received = receiver.receive(envelope(2, 1, &remote)).unwrap();
        assert_eq!((received.outcome, received.reply), (Outcome::Taken, Exchange::Nothing));
        assert!(!received.gossip.has_seen(&unique(1)));
    }

    #[test]
    fn concurrent_versions_are_merged() {
        let local = changed(1, |state| advance_to(state, 3, MemberStatus::Leaving));
        let remote = changed(2, |state| advance_to(state, 2, MemberStatus::Leaving));
        let received = receive(&local, &remote).unwrap();
        assert_eq!((received.outcome, received.reply), (Outcome::Merged, Exchange::SendState));
        assert_eq!(received.gossip.clock(), &local.clock().merge(remote.clock()));
        assert_eq!(received.gossip.seen().collect::<Vec<_>>(), [&unique(1)]);
    }

    #[test]
    fn merging_removal_creates_no_new_version() {
        let local = changed(3, |_| {});
        let mut remote = changed(2, |state| advance_to(state, 3, MemberStatus::Down));
        remote.remove(&unique(3), NOW).unwrap();
        remote.stamp(&unique(2), OwnMark::Give);
        let received = receive(&local, &remote).unwrap();
        assert_eq!(received.outcome, Outcome::Merged);
        assert_eq!(received.gossip.clock(), remote.clock());
        assert!(received.gossip.agrees_with(&remote));
    }

    #[test]
    fn merging_missed_change_of_removed_member_creates_new_version() {
        let local = changed(3, |state| advance_to(state, 2, MemberStatus::Leaving));
        let mut remote = base();
        remote.remove(&unique(3), NOW).unwrap();
        remote.stamp(&unique(2), OwnMark::Give);
        let received = receive(&local, &remote).unwrap();
        assert!(
            received.gossip.clock() > remote.clock(),
            "two different states must not share a version"
        );
    }

    #[test]
    fn newer_version_that_reverts_status_is_corrected() {
        let local = changed(1, |state| advance_to(state, 3, MemberStatus::Leaving));
        let mut remote = gossip(&[1, 2, 3]);
        for _ in 0..2 {
            remote.stamp(&unique(1), OwnMark::Give);
        }
        remote.stamp(&unique(2), OwnMark::Give);
        let received = receive(&local, &remote).unwrap();
        assert_eq!((received.outcome, received.reply), (Outcome::Corrected, Exchange::SendState));
        let status = received.gossip.member(&unique(3)).map(|member| member.status());
        assert_eq!(status, Some(MemberStatus::Leaving));
        assert!(received.gossip.clock() > remote.clock());
    }

    #[test]
    fn newer_version_that_restores_removed_member_is_corrected() {
        let local = changed(1, |state| state.remove(&unique(3), NOW).unwrap());
        let mut remote = gossip(&[1, 2, 3]);
        for _ in 0..2 {
            remote.stamp(&unique(1), OwnMark::Give);
        }
        remote.stamp(&unique(2), OwnMark::Give);
        let received = receive(&local, &remote).unwrap();
        assert_eq!(received.outcome, Outcome::Corrected);
        assert!(!received.gossip.contains(&unique(3)));
    }

    #[test]
    fn gossip_for_another_incarnation_is_refused() {
        let receiver = Receiver { own: &unique(1), local: &base(), mark: OwnMark::Give };
        let refused = receiver.receive(envelope(2, 3, &base()));
        assert_eq!(refused, Err(Refusal::NotForMe { to: unique(3) }));
    }

    #[test]
    fn gossip_from_unknown_or_unreachable_sender_is_refused() {
        let receiver = Receiver { own: &unique(1), local: &base(), mark: OwnMark::Give };
        let refused = receiver.receive(envelope(9, 1, &base()));
        assert_eq!(refused, Err(Refusal::UnknownSender { from: unique(9) }));
        let mut local = base();
        local.observe(&unique(1), &unique(2), ReachabilityStatus::Unreachable).unwrap();
        let refused = receive(&local, &base());
        assert_eq!(refused, Err(Refusal::UnreachableSender { from: unique(2) }));
    }

    #[test]
    fn gossip_can_down_but_not_remove_local_node() {
        assert_eq!(receive(&base(), &gossip(&[2, 3])), Err(Refusal::WithoutMe));
        let removed = changed(2, |state| state.remove(&unique(1), NOW).unwrap());
        assert_eq!(receive(&base(), &removed), Err(Refusal::BuriesMe));
        let downed = changed(2, |state| advance_to(state, 1, MemberStatus::Down));
        assert_eq!(receive(&base(), &downed).unwrap().outcome, Outcome::Taken);
    }

    #[test]
    fn forged_changes_and_reports_of_local_node_are_refused() {
        let forged = changed(1, |_| {});
        let refused = Refusal::ForgedChanges { claimed: 2, made: 1 };
        assert_eq!(receive(&base(), &forged), Err(refused));
        let forged = changed(2, |state| {
            state.observe(&unique(1), &unique(3), ReachabilityStatus::Unreachable).unwrap();
        });
        let refused = Refusal::ForgedStatements { claimed: 1, made: 0 };
        assert_eq!(receive(&base(), &forged), Err(refused));
    }

    #[test]
    fn gossip_cannot_revert_reports_of_local_node() {
        let local = changed(1, |state| {
            state.observe(&unique(1), &unique(3), ReachabilityStatus::Unreachable).unwrap();
        });
        let mut remote = gossip(&[1, 2, 3]);
        for _ in 0..2 {
            remote.stamp(&unique(1), OwnMark::Give);
        }
        remote.stamp(&unique(2), OwnMark::Give);
        let received = receive(&local, &remote).unwrap();
        assert_eq!(received.outcome, Outcome::Corrected);
        assert!(!received.gossip.reachability().is_reachable_from(&unique(1), &unique(3)));
    }
}
