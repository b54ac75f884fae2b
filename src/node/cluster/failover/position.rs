//! What the requests for the backend's leases need to know about the roster.

use std::time::{Duration, Instant};

use super::FailoverDriver;
use crate::node::clock::now;
use crate::roster::Mode;

/// Whether a member can serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Position {
    /// The member follows no active roster.
    WithoutRoster,
    /// The member has a lease for its work.
    Granted,
    /// The member reaches half of the voters, and the tie is not yet decided against it.
    InHalf,
    /// The member has no lease, because it lacks a seat, a quorum or the database.
    Waiting,
    /// The incarnation takes no more leases.
    Departed,
}

impl FailoverDriver {
    pub(crate) fn position(&self) -> Position {
        if self.machine.has_departed() {
            Position::Departed
        } else if !self.standing.is_active() {
            Position::WithoutRoster
        } else if self.machine.lease_until().is_some_and(|until| now() < until) {
            Position::Granted
        } else if self.machine.may_win_tie() {
            Position::InHalf
        } else {
            Position::Waiting
        }
    }

    /// Returns whether this node grants leases, and so relies on its own renewals.
    pub(crate) fn is_relay(&self) -> bool {
        self.machine.is_relay()
    }

    /// Returns whether the cluster can have a roster, so that its work needs the backend's leases.
    pub(crate) fn can_have_roster(&self) -> bool {
        self.machine.roster().is_some() || self.members.obstacle().is_none()
    }

    /// Returns the roster whose lease this node, which has a quorum, has to renew now.
    pub(crate) fn take_anchor_request(&mut self) -> Option<u64> {
        self.anchor_request.take()
    }

    /// Returns the roster that this node follows, if that roster has had its lease.
    pub(crate) fn anchored_roster(&self) -> Option<u64> {
        let roster = self.machine.roster().filter(|roster| roster.terms().mode == Mode::Active)?;
        roster.terms().anchor.map(|_| roster.id())
    }

    /// Records a successful request for a roster's lease.
    pub(crate) fn handle_anchor(&mut self, requested_at: Instant, roster: u64, token: u64) {
        self.machine.handle_anchor(requested_at, roster, token);
    }

    /// Returns a roster that has closed, once, with the time after which no seat can have a lease.
    /// With a database URL, the release ends the cluster, so the roster must have lost all voters.
    pub(crate) fn take_closed(&mut self) -> Option<(u64, Duration)> {
        let closed = self.machine.last_closed()?;
        if self.has_database && !closed.voters().is_empty() {
            return None;
        }
        if self.reported_closed.replace(closed.id()) == Some(closed.id()) {
            return None;
        }
        // The roster's hold covers the evicted seats, and the remaining seats need one too.
        let terms = closed.terms();
        let remaining =
            if closed.seats().is_empty() { Duration::ZERO } else { terms.lease * 8 / 7 };
        Some((closed.id(), terms.hold.max(remaining)))
    }
}
