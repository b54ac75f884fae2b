//! Single-decree Paxos, with which the voters of an epoch choose the next epoch.
//!
//! Ballots are not stored on disk. A restarted node is a new incarnation without a seat, so it
//! cannot contradict the votes of its predecessor.

use std::collections::BTreeSet;

use super::pdu::Ballot;
use super::value::Change;
use crate::address::Uid;

/// A voter's state within one epoch.
#[derive(Debug, Default)]
pub(super) struct Acceptor {
    promised: Option<Ballot>,
    accepted: Option<(Ballot, Change)>,
}

/// A proposer's attempt with a single ballot.
#[derive(Debug)]
pub(super) struct Proposal {
    ballot: Ballot,
    change: Change,
    phase: Phase,
    /// The voters that have answered in the current phase.
    voters: BTreeSet<Uid>,
}

#[derive(Debug)]
enum Phase {
    /// Collecting promises. `adopted` is the ballot from which the change was taken over.
    Preparing {
        adopted: Option<Ballot>,
    },
    Accepting,
}

impl Acceptor {
    /// Promises to ignore ballots below `ballot`. Returns the highest ballot seen, and the latest
    /// accepted proposal.
    pub(super) fn prepare(&mut self, ballot: Ballot) -> (Ballot, Option<(Ballot, Change)>) {
        let promised = self.promised.map_or(ballot, |promised| promised.max(ballot));
        self.promised = Some(promised);
        (promised, self.accepted.clone())
    }

    /// Accepts a change, unless a higher ballot was promised. Returns whether it was accepted.
    pub(super) fn accept(&mut self, ballot: Ballot, change: Change) -> bool {
        if !self.may_accept(ballot) {
            return false;
        }
        self.promised = Some(ballot);
        self.accepted = Some((ballot, change));
        true
    }

    /// Returns whether no higher ballot was promised.
    pub(super) fn may_accept(&self, ballot: Ballot) -> bool {
        self.promised <= Some(ballot)
    }

    /// Returns the latest accepted change.
    pub(super) fn accepted(&self) -> Option<&Change> {
        self.accepted.as_ref().map(|(_, change)| change)
    }

    /// Returns whether the next epoch may have been decided with this voter's help.
    pub(super) fn has_accepted(&self) -> bool {
        self.accepted.is_some()
    }
}

impl Proposal {
    pub(super) fn new(ballot: Ballot, change: Change) -> Self {
        Self { ballot, change, phase: Phase::Preparing { adopted: None }, voters: BTreeSet::new() }
    }

    /// Begins with phase 2, which is safe only for the lowest ballot of an epoch.
    pub(super) fn without_promises(ballot: Ballot, change: Change) -> Self {
        Self { phase: Phase::Accepting, ..Self::new(ballot, change) }
    }

    /// Records a voter's promise. Returns the change to send in phase 2 once a quorum has promised.
    pub(super) fn handle_promise(
        &mut self,
        voter: Uid,
        ballot: Ballot,
        accepted: Option<(Ballot, Change)>,
        is_quorum: impl Fn(&BTreeSet<Uid>) -> bool,
    ) -> Option<Change> {
        let Phase::Preparing { adopted } = &mut self.phase else { return None };
        if ballot != self.ballot {
            return None;
        }
        if let Some((earlier, change)) = accepted.filter(|(earlier, _)| Some(*earlier) > *adopted) {
            *adopted = Some(earlier);
            self.change = change;
        }
        self.voters.insert(voter);
        if !is_quorum(&self.voters) {
            return None;
        }
        self.phase = Phase::Accepting;
        self.voters.clear();
        Some(self.change.clone())
    }

    /// Records a voter's acceptance. Returns the decided change once a quorum has accepted.
    pub(super) fn handle_accepted(
        &mut self,
        voter: Uid,
        ballot: Ballot,
        is_quorum: impl Fn(&BTreeSet<Uid>) -> bool,
    ) -> Option<Change> {
        if ballot != self.ballot || !matches!(self.phase, Phase::Accepting) {
            return None;
        }
        self.voters.insert(voter);
        is_quorum(&self.voters).then(|| self.change.clone())
    }
}
