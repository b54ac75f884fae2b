//! The messages with which members use the lease backend for each other. They travel in
//! `SUCCESSION` frames.

use serde::{Deserialize, Serialize};

use crate::codec::{Bincode, Codec};

/// A message between two members. New variants must be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SuccessionPdu {
    /// Reserved, because nodes of version 06f4296f send this variant. Its body is not decoded.
    Losses,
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

/// The maximum size of a message, which suffices for the longest name and holder.
pub const MAX_BYTES: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable() {
        let tie = SuccessionPdu::BreakTie { request: 7, name: "n".into(), holder: "h".into() };
        let cases: [(_, &[u8]); 2] = [
            (tie, &[1, 7, 1, b'n', 1, b'h']),
            (SuccessionPdu::TieResult { request: 7, is_won: Some(true) }, &[2, 7, 1, 1]),
        ];
        for (pdu, bytes) in cases {
            assert_eq!(pdu.encode().as_deref(), Some(bytes));
            assert_eq!(SuccessionPdu::decode(bytes), Some(pdu));
        }
    }
}
