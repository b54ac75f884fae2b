//! The messages of the failover protocol, which travel in `ROSTER` frames.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::value::{Change, Roster};
use crate::address::Uid;

/// A message between two members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pdu {
    /// The sending incarnation.
    pub from: Uid,
    /// The receiving incarnation. A frame can reach a later incarnation at the same address, whose
    /// clock readings and votes are unrelated.
    pub to: Uid,
    /// The id of the sender's roster, or 0 if the sender has no roster.
    pub roster: u64,
    /// The sender's epoch.
    pub epoch: u64,
    /// The content of the message.
    pub body: Body,
}

/// The content of a [`Pdu`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// A relay asks a member to confirm the epoch.
    Pulse(Pulse),
    /// A member answers a pulse, or reports a change of its status to a relay.
    Echo(Echo),
    /// A relay passes its lease on to a seat that cannot wait for the next pulse.
    Grant(Grant),
    /// Paxos phase 1: a proposer asks the voters to ignore lower ballots.
    Prepare(Ballot),
    /// A voter answers `Prepare`.
    Promise {
        /// The highest ballot that the voter has seen.
        ballot: Ballot,
        /// The latest proposal that the voter has accepted.
        accepted: Option<(Ballot, Change)>,
    },
    /// Paxos phase 2: a proposer asks the voters to accept a change.
    Accept(Ballot, Change),
    /// A voter has accepted the change with this ballot.
    Accepted(Ballot),
    /// The change that has led to the sender's epoch.
    Decided(Change),
    /// Asks for the receiver's roster, if that is newer than the sender's roster.
    Fetch,
    /// The sender's roster, for a member that has none or is more than one epoch behind.
    Snapshot(Roster),
    /// Asks the oldest member to open a roster.
    Open,
}

/// A relay's periodic request for confirmation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pulse {
    /// The relay's round number.
    pub round: u64,
    /// The lease for the receiver, based on its previous echo.
    pub grant: Option<Grant>,
    /// Whether a quorum has recently confirmed the relay.
    pub has_quorum: bool,
    /// The seats that the relay misses. Sent only to other relays.
    ///
    /// A roster in shadow mode evicts no seat. Every member is then told some of the seats that are
    /// not ready, so that it can report them.
    pub missed: Vec<Uid>,
}

/// A member's status, as reported to a relay.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Echo {
    /// The round of the pulse that is answered, if any.
    pub round: Option<u64>,
    /// A reading of the member's clock, in nanoseconds since an arbitrary origin.
    pub clock: u64,
    /// Whether the member has accepted no proposal for the next epoch.
    pub confirms: bool,
    /// Whether the member's lease is about to expire, or has expired.
    pub needs_lease: bool,
    /// Whether the member agrees that the roster becomes active.
    pub is_ready: bool,
    /// Whether the member asks to give up its seat.
    pub is_resigning: bool,
    /// The highest fencing token that the member has used or wants to use.
    pub token: u64,
    /// The relays with a quorum that the member hears.
    pub hears: Vec<Uid>,
}

/// A lease for a seat, which lasts until `duration` after the seat's clock read `since`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The [`Echo::clock`] of the seat's latest echo.
    pub since: u64,
    /// What remained of the relay's lease when that echo arrived.
    pub duration: Duration,
}

/// The number of a Paxos proposal. The UID makes the ballots of different proposers distinct.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// The attempt, which exceeds all attempts known to the proposer.
    pub number: u64,
    /// The proposer.
    pub proposer: Uid,
}

/// The error for bytes that are not a valid message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed or oversized roster message")]
pub struct Malformed;

impl Pdu {
    /// Appends the encoded message to `out`.
    ///
    /// # Errors
    /// Returns [`Malformed`] if the message cannot be encoded.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), Malformed> {
        let written = bincode::serde::encode_into_std_write(self, out, bincode::config::standard());
        written.map(drop).map_err(|_| Malformed)
    }

    /// Decodes a message, which must span all of `bytes`.
    ///
    /// # Errors
    /// Returns [`Malformed`] if the bytes are not a message, or a value is out of range.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        if bytes.len() > MAX_PDU_BYTES {
            return Err(Malformed);
        }
        let config = bincode::config::standard().with_limit::<MAX_PDU_BYTES>();
        match bincode::serde::decode_from_slice::<Self, _>(bytes, config) {
            Ok((pdu, consumed)) if consumed == bytes.len() && pdu.is_valid() => Ok(pdu),
            _ => Err(Malformed),
        }
    }

    fn is_valid(&self) -> bool {
        let is_valid_change = |change: &Change| {
            change.terms.is_valid() && change.removed.len().max(change.seated.len()) <= MAX_SEATS
        };
        match &self.body {
            Body::Pulse(pulse) => pulse.missed.len() <= MAX_SEATS,
            Body::Echo(echo) => echo.hears.len() <= MAX_VOUCHED_RELAYS,
            Body::Promise { accepted: Some((_, change)), .. }
            | Body::Accept(_, change)
            | Body::Decided(change) => is_valid_change(change),
            Body::Snapshot(roster) => {
                (roster.id(), roster.epoch()) == (self.roster, self.epoch)
                    && roster.terms().is_valid()
                    && roster.seats().len() <= MAX_SEATS
            }
            Body::Grant(_)
            | Body::Prepare(_)
            | Body::Promise { accepted: None, .. }
            | Body::Accepted(_)
            | Body::Fetch
            | Body::Open => true,
        }
    }
}

/// The maximum size of a message: enough for a roster of the largest cluster, with long host names.
pub const MAX_PDU_BYTES: usize = 2 << 20;
/// The maximum number of seats. Twice the limit on members, because a seat can briefly outlast its
/// membership.
const MAX_SEATS: usize = 8_192;
/// The maximum length of [`Echo::hears`].
pub(super) const MAX_VOUCHED_RELAYS: usize = 8;
