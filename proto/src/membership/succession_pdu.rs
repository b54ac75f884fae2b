//! The messages with which members agree on possible successors of their cluster, and use the lease
//! backend for each other. They travel in `SUCCESSION` frames.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::address::Address;
use crate::codec::{Bincode, Codec};

/// A message between two members. New variants must be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SuccessionPdu {
    /// A message about the nodes that the cluster misses.
    Losses(LossPdu),
    /// Asks the receiver to request a tie-break lease, because the sender lacks the backend.
    BreakTie {
        /// The number of the request.
        request: u64,
        /// The name of the lease.
        name: String,
        /// The half that wants the lease.
        holder: String,
    },
    /// Answers `BreakTie`.
    TieResult {
        /// The number of the request.
        request: u64,
        /// Whether the half holds the lease, or `None` if the sender lacks the backend too.
        is_won: Option<bool>,
    },
}

/// A message about the nodes that a cluster misses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LossPdu {
    /// A new member asks for the losses from before its admission.
    Request,
    /// The losses that the sender knows.
    Report {
        /// Each missed address, with the time for which it still counts.
        listed: Vec<(Address, Duration)>,
        /// The time for which further losses still count, whose addresses are not listed.
        unlisted: Duration,
        /// Whether the sender knows the losses from before its own admission.
        is_complete: bool,
    },
    /// An operator has declared that no process runs at this address.
    Dismiss(Address),
    /// The seeds that have left gracefully or were dismissed, in answer to `Request`.
    Excused(Vec<Address>),
}

impl SuccessionPdu {
    /// Returns the encoded message.
    #[must_use]
    pub fn encode(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        Bincode::encode(self, &mut bytes).ok().map(|()| bytes)
    }

    /// Returns `None` if the bytes are not exactly one message.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        (bytes.len() <= MAX_BYTES).then(|| Bincode::decode(bytes).ok()).flatten()
    }
}

/// The maximum size of a message, which suffices for a full report with the longest addresses.
pub const MAX_BYTES: usize = 128 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable() {
        let report = LossPdu::Report {
            listed: Vec::new(),
            unlisted: Duration::from_secs(9),
            is_complete: true,
        };
        let tie = SuccessionPdu::BreakTie { request: 7, name: "n".into(), holder: "h".into() };
        let cases: [(_, &[u8]); 5] = [
            (SuccessionPdu::Losses(LossPdu::Request), &[0, 0]),
            (SuccessionPdu::Losses(report), &[0, 1, 0, 9, 0, 1]),
            (SuccessionPdu::Losses(LossPdu::Excused(Vec::new())), &[0, 3, 0]),
            (tie, &[1, 7, 1, b'n', 1, b'h']),
            (SuccessionPdu::TieResult { request: 7, is_won: Some(true) }, &[2, 7, 1, 1]),
        ];
        for (pdu, bytes) in cases {
            assert_eq!(pdu.encode().as_deref(), Some(bytes));
            assert_eq!(SuccessionPdu::decode(bytes), Some(pdu));
        }
    }
}
