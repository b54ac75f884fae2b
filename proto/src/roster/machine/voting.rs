//! Voting: proposing a change, deciding it, and noticing that no decision is possible any more.
//!
//! A change may affect any number of seats. To save a round trip, the oldest seat skips the first
//! phase of Paxos for its first proposal, unless the proposal removes a seat.
//!
//! A node downs itself when it learns of its eviction, or when so many voters are gone that no
//! quorum is possible.
//!
//! # Records
//!
//! A restarted node must know to which voters it may have handed the cluster. A voter therefore
//! accepts a change only once the driver has recorded the resulting voters, and a roster becomes
//! active only once every seat has recorded its voters. To the protocol, the wait is a delayed
//! message: the voter keeps confirming pulses meanwhile.
//!
//! # Ties
//!
//! Without a lease backend, exactly half of the voters are a quorum if they include the oldest.
//! With a backend, the backend breaks ties instead of age, and granting a lease needs more than
//! half of the voters. After an even split, the half that wins the backend's lease `tie/ID/EPOCH`
//! may decide the next epoch.
//!
//! A seat that has requested the tie lease always ends the epoch, with an empty change if the split
//! has healed, because the same tie lease would otherwise decide the next split too.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Failover;
use super::planning::SurvivalCheck;
use crate::address::{Uid, UniqueAddress};
use crate::roster::contact::Contact;
use crate::roster::interface::{End, Output, TieRequest};
use crate::roster::paxos::{Acceptor, Proposal};
use crate::roster::pdu::{Ballot, Body};
use crate::roster::value::{Change, Mode, Roster, Seat};

/// The state of the vote on the next epoch.
#[derive(Debug, Default)]
pub(super) struct Vote {
    pub(super) acceptor: Acceptor,
    /// The time since which this relay has known that the epoch must end, if necessary with an
    /// empty change. A voter that has accepted a proposal confirms no more pulses, and a tie lease
    /// that was requested would decide the next split too.
    pub(super) unfinished_since: Option<Instant>,
    proposal: Option<Proposal>,
    /// The highest ballot number seen.
    highest: u64,
    /// The number of proposals by this node.
    attempts: u32,
    /// The time before which this node makes no proposal, because a proposal is in progress.
    backoff_until: Option<Instant>,
    /// The time since which this relay has seen the need for a change.
    needed_since: Option<Instant>,
    tie: Tie,
    /// The number of consecutive ticks at which no quorum was possible.
    hopeless_ticks: u32,
    /// The latest request to accept a change, while it waits for the record.
    unrecorded: Option<(UniqueAddress, Ballot, Change)>,
}

/// The state of the driver's record of the [possible rosters](Failover::possible_rosters).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Record {
    Current,
    Outdated,
    /// The driver has been told to update the record.
    Requested,
}

/// The state of the external lease that decides between two halves.
#[derive(Debug, Default)]
enum Tie {
    #[default]
    Open,
    Requested(Instant),
    /// The half that may decide the next epoch.
    Won(BTreeSet<Uid>),
    Lost,
}

impl Failover {
    /// Records whether the half in an [`Output::RequestTie`] holds the lease.
    pub fn handle_tie(&mut self, request: TieRequest, is_won: bool) {
        let current = self.roster.as_ref().map(|roster| (roster.id(), roster.epoch()));
        if current == Some((request.roster, request.epoch)) && !matches!(self.vote.tie, Tie::Won(_))
        {
            self.vote.tie = if is_won { Tie::Won(request.half) } else { Tie::Lost };
            self.needs_review = true;
        }
    }

    /// Returns whether this relay reaches half of the voters, which may still win the tie lease.
    #[must_use]
    pub fn may_win_tie(&self) -> bool {
        let Some((roster, relay)) = self.roster.as_ref().zip(self.relay.as_ref()) else {
            return false;
        };
        !matches!(self.vote.tie, Tie::Lost) && roster.is_half(&relay.responsive_voters(roster))
    }

    /// Returns the current roster, and the rosters that may follow with this node's vote.
    #[must_use]
    pub fn possible_rosters(&self) -> Vec<Roster> {
        let Some(roster) = self.roster.as_deref() else { return Vec::new() };
        let unrecorded = self.vote.unrecorded.as_ref().map(|(_, _, change)| change);
        let changes = self.vote.acceptor.accepted().into_iter().chain(unrecorded);
        std::iter::once(roster.clone()).chain(changes.map(|change| roster.apply(change))).collect()
    }

    /// Returns `true` once after the possible rosters have changed. The driver must then record
    /// their voters, and call [`handle_recorded`](Self::handle_recorded).
    pub fn poll_record(&mut self) -> bool {
        let is_outdated = self.record == Record::Outdated;
        if is_outdated {
            self.record = Record::Requested;
        }
        is_outdated
    }

    /// Returns whether the driver has yet to report the record that it was told to update.
    #[must_use]
    pub fn awaits_record(&self) -> bool {
        self.record == Record::Requested
    }

    /// Casts the vote that has waited for the record. Has no effect if the possible rosters have
    /// changed since [`poll_record`](Self::poll_record).
    pub fn handle_recorded(&mut self, now: Instant) {
        if !self.awaits_record() {
            return;
        }
        self.record = Record::Current;
        if let Some((proposer, ballot, change)) = self.vote.unrecorded.take() {
            if self.vote.acceptor.accept(ballot, change) {
                self.send(&proposer, Body::Accepted(ballot));
            }
        } else if self.roster.iter().any(|roster| roster.terms().mode == Mode::Shadow) {
            self.report_status(now);
        }
    }

    /// Proposes a change if this node is a relay, a change is needed, and it is this relay's turn.
    pub(super) fn review(&mut self, now: Instant, survives: SurvivalCheck<'_>) {
        let Some((roster, relay)) = self.roster.clone().zip(self.relay.as_ref()) else { return };
        if self.vote.backoff_until.is_some_and(|until| now < until) {
            return;
        }
        let change = self.plan(now, (&roster, relay), survives);
        let period = roster.period();
        let is_unfinished = self.vote.unfinished_since.is_some_and(|since| now >= since + period);
        if !change.is_needed(&roster) && !is_unfinished {
            self.vote.needed_since = None;
            return;
        }
        let voters = relay.responsive_voters(&roster);
        // The oldest relay goes first, so that proposals rarely compete. A change of the votes does
        // not wait, because gossip can take seconds to tell that relay of the new status.
        let changes_vote = |seat: &Seat| seat.vote.is_some() != roster.is_voter(seat.node.uid());
        let rank = roster.rank(self.own.uid());
        let goes_first = |uid: &Uid| {
            roster.rank(*uid) < rank && relay.contacts.get(uid).is_some_and(Contact::is_linked)
        };
        let since = *self.vote.needed_since.get_or_insert(now);
        let is_early = now < since + self.pace(now, &roster) * 3 / 7;
        if is_early && voters.iter().any(goes_first) && !change.seated.iter().any(changes_vote) {
            return;
        }
        if self.may_decide(&roster)(&voters) {
            self.propose(now, &roster, change);
        } else if self.config.has_backend && roster.is_half(&voters) {
            self.request_tie(now, &roster, &change, voters);
        }
    }

    /// Returns the duration that scales the waits of a vote: the lease that the current round trips
    /// need. On the scale of a lease that is too short, proposals would keep interrupting each
    /// other.
    fn pace(&self, now: Instant, roster: &Roster) -> Duration {
        let lease = roster.terms().lease;
        self.relay
            .as_ref()
            .map_or(lease, |relay| relay.tuner.next(now, lease, &self.config).max(lease))
    }

    /// Returns a function that tests whether a set of voters can decide the next epoch.
    fn may_decide<'a>(&self, roster: &'a Roster) -> impl Fn(&BTreeSet<Uid>) -> bool + use<'a> {
        let has_backend = self.config.has_backend;
        let winners = match &self.vote.tie {
            Tie::Won(half) => Some(half.clone()),
            Tie::Open | Tie::Requested(_) | Tie::Lost => None,
        };
        move |voters| {
            if has_backend {
                roster.is_majority(voters)
                    || winners.as_ref().is_some_and(|half| half.is_subset(voters))
            } else {
                roster.is_quorum(voters)
            }
        }
    }

    /// Requests the tie lease for `half`, if the change removes the whole other half.
    fn request_tie(&mut self, now: Instant, roster: &Roster, change: &Change, half: BTreeSet<Uid>) {
        let removed: BTreeSet<_> = change.removed.iter().map(|(uid, _)| *uid).collect();
        let mut voters = roster.voters().iter().map(|seat| seat.node.uid());
        let is_due = match self.vote.tie {
            Tie::Open => true,
            Tie::Requested(at) => now >= at + TIE_RETRY_INTERVAL,
            Tie::Won(_) | Tie::Lost => false,
        };
        if is_due && voters.all(|uid| half.contains(&uid) || removed.contains(&uid)) {
            self.vote.tie = Tie::Requested(now);
            self.vote.unfinished_since.get_or_insert(now);
            let request = TieRequest { roster: roster.id(), epoch: roster.epoch(), half };
            self.outputs.push_back(Output::RequestTie(request));
        }
    }

    fn propose(&mut self, now: Instant, roster: &Roster, change: Change) {
        // Only the oldest seat uses the ballot 0, once, and so saves a round trip. A removal still
        // asks for promises, or a relay that is being cut off would leave an accepted eviction
        // behind.
        let is_first = (self.vote.attempts, self.vote.highest) == (0, 0)
            && roster.rank(self.own.uid()) == Some(0)
            && change.removed.is_empty();
        self.vote.highest = self.vote.highest.saturating_add(u64::from(!is_first));
        let ballot = Ballot { number: self.vote.highest, proposer: self.own.uid() };
        // The backoff grows, because the round trips may be longer than the lease.
        let backoff = self.jitter(self.pace(now, roster) * (1 << self.vote.attempts.min(4)));
        self.vote.backoff_until = Some(now + backoff);
        self.vote.attempts = self.vote.attempts.saturating_add(1);
        let (body, proposal) = if is_first {
            (Body::Accept(ballot, change.clone()), Proposal::without_promises(ballot, change))
        } else {
            (Body::Prepare(ballot), Proposal::new(ballot, change))
        };
        self.vote.proposal = Some(proposal);
        for seat in roster.voters() {
            self.send(&seat.node, body.clone());
        }
    }

    /// Processes a Paxos message of the current epoch.
    pub(super) fn process_vote(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        roster: &Roster,
        body: Body,
    ) {
        let is_proposer = roster.contains(from) && roster.is_voter(self.own.uid());
        let is_voter = roster.contains(from) && roster.is_voter(from.uid());
        match body {
            Body::Prepare(ballot) if is_proposer => {
                self.yield_to(now, ballot, self.pace(now, roster));
                let (ballot, accepted) = self.vote.acceptor.prepare(ballot);
                self.send(from, Body::Promise { ballot, accepted });
            }
            Body::Accept(ballot, change) if is_proposer => {
                self.yield_to(now, ballot, self.pace(now, roster).max(change.terms.lease));
                let is_latest = self.vote.unrecorded.iter().all(|(_, other, _)| *other <= ballot);
                if is_latest && self.vote.acceptor.may_accept(ballot) {
                    self.vote.unrecorded = Some((from.clone(), ballot, change));
                    self.record = Record::Outdated;
                }
            }
            Body::Promise { ballot, accepted } if is_voter => {
                self.vote.highest = self.vote.highest.max(ballot.number);
                let is_quorum = self.may_decide(roster);
                let Some(proposal) = &mut self.vote.proposal else { return };
                if let Some(change) =
                    proposal.handle_promise(from.uid(), ballot, accepted, is_quorum)
                {
                    for seat in roster.voters() {
                        self.send(&seat.node, Body::Accept(ballot, change.clone()));
                    }
                }
            }
            Body::Accepted(ballot) if is_voter => {
                let is_quorum = self.may_decide(roster);
                let Some(proposal) = &mut self.vote.proposal else { return };
                if let Some(change) = proposal.handle_accepted(from.uid(), ballot, is_quorum) {
                    self.announce(now, roster, change);
                }
            }
            _ => {}
        }
    }

    /// Gives another proposer time to finish.
    fn yield_to(&mut self, now: Instant, ballot: Ballot, pace: Duration) {
        self.vote.highest = self.vote.highest.max(ballot.number);
        if ballot.proposer != self.own.uid() {
            let backoff = self.jitter(pace * (1 << ballot.number.clamp(1, 4)) / 2);
            self.vote.backoff_until = self.vote.backoff_until.max(Some(now + backoff));
        }
    }

    fn announce(&mut self, now: Instant, roster: &Roster, change: Change) {
        let next = roster.apply(&change);
        let seats = roster.seats().iter().chain(&change.seated).map(|seat| &seat.node);
        let contacts = self.relay.iter().flat_map(|relay| relay.contacts.values());
        let members = seats.chain(contacts.map(|contact| &contact.node));
        let others: BTreeSet<_> = members.filter(|node| **node != self.own).cloned().collect();
        for node in &others {
            self.send_in((next.id(), next.epoch()), node, Body::Decided(change.clone()));
        }
        self.learn(now, next, Some(change));
    }

    /// Ends this incarnation if the remaining voters can never decide another epoch.
    ///
    /// The node waits for some ticks first, because a downed voter that is still running takes part
    /// in its own eviction.
    pub(super) fn check_quorum(&mut self, roster: &Arc<Roster>) {
        let is_shadow = roster.terms().mode == Mode::Shadow;
        let is_lost =
            |uid: &Uid| self.members.gone.contains(uid) || is_shadow && self.rivals.contains(uid);
        let is_hopeless = if matches!(self.vote.tie, Tie::Lost) {
            let responsive = self.relay.as_ref().map(|relay| relay.responsive_voters(roster));
            responsive.is_some_and(|voters| !roster.is_majority(&voters))
        } else if self.members.gone.is_empty() && self.rivals.is_empty() {
            false
        } else {
            let voters = roster.voters().iter().map(|seat| seat.node.uid());
            let voters: BTreeSet<_> = voters.filter(|uid| !is_lost(uid)).collect();
            !(roster.is_quorum(&voters) || self.config.has_backend && roster.is_half(&voters))
        };
        let ticks = &mut self.vote.hopeless_ticks;
        *ticks = if is_hopeless { ticks.saturating_add(1) } else { 0 };
        if *ticks > MAX_HOPELESS_TICKS {
            self.end(End::NoQuorum(Arc::clone(roster)));
        }
    }
}

/// The time after which an unanswered request for the tie lease is repeated.
const TIE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The number of ticks, about two leases, for which a node tolerates that no quorum is possible.
const MAX_HOPELESS_TICKS: u32 = 9;
