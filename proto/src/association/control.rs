//! Handshake and control messages (protocol data units, or PDUs) of an association.
//!
//! The PDUs are serde types, encoded in bincode's standard configuration. This module is in layer 2
//! and performs no I/O. The order of variants and fields is part of the wire format and is pinned
//! by golden-byte tests, so new variants must be appended.
//!
//! ```text
//! dialler                     acceptor
//!    |--- HELLO ----------------->|   dialler's identity, dialled address, latest activation
//!    |<-- Welcome ----------------|   or Refuse(reason), and the link closes
//!    |--- Activate -------------->|   sent first by the node with the lower address
//!    |<-- Activate (echo) --------|   each Activate carries its sender's receive count
//!    |<-- Codecs ---------------->|   if the registries differ: the names that each side accepts
//!    |<== tells, asks, replies ==>|
//!    |--- Goodbye --------------->|
//!    |<-- Goodbye ----------------|
//! ```
//!
//! `Hello` and `Welcome` carry a checksum of the sender's identity; see `checksummed`. If the
//! acceptor has the lower address, the acceptor sends `Activate` in the same write as `Welcome`. If
//! the acceptor knows a different incarnation of the dialler, the acceptor sends a `Ping` after
//! `Welcome`. The dialler's `Pong` or `Activate` then proves that the dialler is alive.

use std::fmt;

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::address::{Address, Uid, UniqueAddress};
use crate::diagnostic::Code;
use crate::event::Reason;
use crate::link_error::{LinkError, LinkErrorKind};

/// The dialler's first frame on a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The identity of the dialling node.
    #[serde(with = "super::checksummed")]
    pub from: UniqueAddress,
    /// The dialled address. The acceptor refuses a `Hello` that is meant for another node.
    pub to: Address,
    /// The dialler's limits for incoming messages.
    pub limits: Limits,
    /// The fingerprint of the dialler's codec registry. If the two fingerprints differ, each side
    /// sends its list of accepted names after its `Activate`. The value 0 means that the dialler
    /// provides no fingerprint and wants no list.
    pub registry: u64,
    /// The latest activation that the dialler has seen with the acceptor's incarnation.
    pub seen: Option<SeenActivation>,
}

/// The acceptor's positive response to a `Hello`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The negotiated protocol version.
    pub version: u8,
    /// The identity of the accepting node.
    #[serde(with = "super::checksummed")]
    pub from: UniqueAddress,
    /// The acceptor's limits for incoming messages.
    pub limits: Limits,
    /// The fingerprint of the acceptor's codec registry.
    pub registry: u64,
}

/// The limits that a node imposes on messages from its peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The maximum size of an encoded message in bytes.
    pub max_message: u32,
}

/// Identifies a link activation by the peer's incarnation and the generation number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenActivation {
    /// The acceptor's UID, as known to the dialler.
    pub uid: Uid,
    /// The generation of the latest activation between the two incarnations.
    pub generation: u64,
}

/// A control message: any frame other than `Hello`, gossip and user messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlPdu {
    /// Accepts a `Hello` and completes the handshake.
    Welcome(Welcome),
    /// Refuses a `Hello`. The link is then closed.
    Refuse(Refusal),
    /// Selects this link for user frames, or acknowledges the peer's selection.
    Activate {
        /// The sequence number of the activation between the two incarnations, starting at 1.
        generation: u64,
        /// The number of tells and replies that the sender has received from the peer's
        /// incarnation, across all links.
        received: u64,
    },
    /// A liveness probe.
    Ping {
        /// A number that the peer echoes in the `Pong`.
        nonce: u64,
        /// The sender's receive count, as in `Activate`.
        received: u64,
    },
    /// The response to a `Ping`.
    Pong {
        /// The nonce of the `Ping`.
        nonce: u64,
        /// The sender's receive count, as in `Activate`.
        received: u64,
    },
    /// Acknowledges received messages, so that the peer can account for losses if the link breaks
    /// later.
    Received {
        /// The sender's receive count, as in `Activate`.
        received: u64,
    },
    /// Ends the association gracefully. The sender transmits no further frames.
    Goodbye,
    /// Ends an ask without a reply.
    AskFailed {
        /// The correlation id of the ask.
        correlation: u64,
        /// The reason for the failure.
        reason: Reason,
    },
    /// A summary of tells that the receiver could not deliver. Each summary is sent at most ten
    /// times per second.
    Refused {
        /// The reason why the tells were refused.
        reason: Reason,
        /// The number of refused tells.
        count: u64,
        /// The local path of the target. Empty if the summary covers several targets.
        target: String,
        /// The wire name (`codec:manifest`) of the tells. Empty in the same case as `target`.
        manifest: String,
    },
    /// A part of the list of names that the sender's registry accepts.
    ///
    /// The list is sent once per link, after `Activate` and before any user frame, so that the peer
    /// knows which schemas differ.
    Codecs {
        /// Sorted wire names with optional schema hashes, each on its own line: `codec:manifest` or
        /// `codec:manifest 0123456789abcdef`. A line `evolve:manifest` marks an evolving type.
        lines: String,
        /// Whether more parts follow, and whether the list is exhaustive.
        rest: Rest,
    },
    /// Grants flow control credit for some of the sender's targets.
    Credit {
        /// At most 128 grants. Each grant is a cumulative total, not an increment, so duplicate or
        /// late grants are harmless. An empty list announces that the sender obeys `Stalled`.
        grants: Vec<Grant>,
    },
    /// Reports the per-target receive counts after a reconnection, that is, for every activation
    /// between two incarnations except the first. The peer uses the counts to recover the credit of
    /// frames lost on a broken link.
    Standing {
        /// At most 128 accounts. An account that appears in none of the link's `Standing` PDUs has
        /// received no messages.
        accounts: Vec<Standing>,
        /// Whether this is the last `Standing` PDU on this link.
        is_last: bool,
    },
    /// Names the targets that may not use the credit of a shared account. Sent only to a peer that
    /// has announced support with an empty `Credit`.
    Stalled(Stalled),
}

/// The continuation marker of a part of the list of accepted names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rest {
    /// Another part follows.
    More,
    /// The list is complete. Unlisted names are not accepted.
    Nothing,
    /// The list ends here, but unlisted names may also be accepted, because the node has a sink or
    /// the list was truncated at its size limit.
    Unlisted,
}

/// The parameters that a peer announced in the handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Terms {
    /// The peer's limits for incoming messages.
    pub limits: Limits,
    /// The fingerprint of the peer's codec registry.
    pub registry: u64,
}

impl Hello {
    /// Returns the dialler's parameters, which the acceptor must respect.
    pub fn terms(&self) -> Terms {
        Terms { limits: self.limits, registry: self.registry }
    }
}

impl Welcome {
    /// Returns the acceptor's parameters, which the dialler must respect.
    pub fn terms(&self) -> Terms {
        Terms { limits: self.limits, registry: self.registry }
    }
}

/// A flow control quantity: the number and size of the tells sent to a target, or allowed for a
/// target.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amount {
    /// The number of tells.
    pub messages: u64,
    /// The total payload size in bytes.
    pub bytes: u64,
}

/// The cumulative credit for a target since the two incarnations first connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The target's account number, which is the dictionary id minus 1. Targets sent as literals
    /// are hashed onto shared accounts, numbered from 1024.
    pub account: u16,
    /// The limit for the total of all tells sent to the account.
    pub granted: Amount,
}

/// The receiver's flow control state for a single account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// The total received on all earlier links.
    pub received: Amount,
    /// The current grant, as in `Credit`.
    pub grant: Grant,
}

/// The targets of a shared account to which the peer must hold its tells.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stalled {
    /// The account number, as in [`Grant`].
    pub account: u16,
    /// At most [`MAX_STALLED`] paths, which replace the account's previous list.
    pub paths: Vec<String>,
}

/// The reason why a handshake was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The two nodes have no protocol version in common.
    #[error("no common protocol version: this node supports {min} to {max}")]
    Version {
        /// The lowest version that the refusing node supports.
        min: u8,
        /// The highest version that the refusing node supports.
        max: u8,
    },
    /// The dialler belongs to another actor system.
    #[error("system name mismatch: this node belongs to `{system}`")]
    System {
        /// The refusing node's system name.
        system: String,
    },
    /// The dialled address is not the address of the node that answered.
    #[error("wrong target: this node is {address}")]
    WrongTarget {
        /// The refusing node's address.
        address: Address,
    },
    /// The dialler claims the refusing node's own address.
    #[error("the dialling node claims this node's own address")]
    OwnAddress,
    /// Another incarnation holds the dialler's address. The other incarnation is newer, or still
    /// answers at the address.
    #[error(
        "another node has this address, or had it last: the dialling node is older, or does not \
         answer at the address"
    )]
    StaleIncarnation,
    /// The dialler's incarnation is quarantined.
    #[error("the dialling node is quarantined until it rejoins or is restarted")]
    Quarantined,
    /// The refusing node is shutting down.
    #[error("the node is shutting down")]
    Stopping,
    /// The refusing node has reached its limit of peers.
    #[error("the node has reached its peer limit (`inbound.max_peers`, or `ulimit -n`)")]
    TooManyPeers,
    /// A live node at another address has the same UID.
    #[error("a live node at another address has the same UID")]
    UidTaken,
    /// A node claims an address that its certificate does not cover.
    #[error("a node claims the address {claimed}, but its certificate names {names}")]
    Certificate {
        /// The address that the node claims.
        claimed: Address,
        /// The names in the node's certificate.
        names: String,
    },
    /// One node requires proof of the shared secret, and the other node provides none.
    ///
    /// Like `OtherSecret`, this variant is sent only to nodes that support shared secrets.
    #[error("one node requires a shared secret or its user's secret, and the other has none")]
    NoSecret,
    /// The nodes have different shared secrets.
    #[error("the two nodes have different shared secrets")]
    OtherSecret,
}

/// A placeholder system name for probing. A dialler that uses this name only wants to learn the
/// acceptor's system name from the refusal.
pub const ASKING: &str = "tellwire-asks";

impl Refusal {
    /// Describes the refusal from the perspective of the dialler `local`, which was refused by
    /// `peer`.
    pub fn of_peer(&self, peer: &Address, local: &Address) -> String {
        match self {
            // A node also sends `TooManyPeers` if it has no transport for dialling the caller's
            // address.
            Self::TooManyPeers if peer.scheme() != local.scheme() => format!(
                "the node either has no transport for the dialling node's scheme `{}`, or has \
                 reached its peer limit (`inbound.max_peers`, `ulimit -n`); see its log for the \
                 cause",
                local.scheme()
            ),
            Self::OwnAddress => format!(
                "the address of {peer} leads back to this node, or to another node that also uses \
                 {local}"
            ),
            // The `Display` texts say "this node", which would be read as the dialler here.
            Self::Version { min, max } => {
                format!("no common protocol version: the peer supports {min} to {max}")
            }
            Self::System { system } => {
                format!("system name mismatch: the peer belongs to `{system}`")
            }
            Self::WrongTarget { address } => format!(
                "wrong target: the peer advertises {address}, and actor paths must use that address"
            ),
            _ => self.to_string(),
        }
    }

    /// Describes the refusal like `of_peer`, and also states which side refused the other.
    #[doc(hidden)]
    pub fn as_answer(&self, peer: &Address, local: &Address) -> String {
        let reason = self.of_peer(peer, local);
        match self {
            Self::Certificate { claimed, .. } if claimed != local => {
                format!("this side refused the peer: {reason:?}, which is not listed in `allow`")
            }
            _ => format!("the peer refused the handshake: {reason:?}"),
        }
    }

    /// Returns the link error for the dialler `local`, which received this refusal from `peer`.
    pub fn to_error(&self, peer: &Address, local: &Address) -> LinkError {
        self.error(self.of_peer(peer, local)).with_message(self.as_answer(peer, local))
    }

    /// Returns the link error for this refusal, described by `reason`.
    pub fn error(&self, reason: String) -> LinkError {
        let error = LinkError::new(self.error_kind(), &reason);
        match self {
            Self::Certificate { .. } => error
                .with_code(Code::TlsNameMismatch)
                .with_summary("a node's certificate is not valid for its address", Some(reason)),
            _ => error,
        }
    }

    /// Returns the kind of link error that this refusal causes.
    pub fn error_kind(&self) -> LinkErrorKind {
        if self.is_about_proof() { LinkErrorKind::Authentication } else { LinkErrorKind::Refused }
    }

    /// Returns whether the refusal is an authentication failure, which only an operator can
    /// resolve.
    pub fn is_about_proof(&self) -> bool {
        matches!(self, Self::Certificate { .. } | Self::NoSecret | Self::OtherSecret)
    }
}

/// The identity and parameters that this node announces in each handshake.
#[derive(Debug, Clone)]
pub struct Identity {
    /// This node's address and UID.
    pub local: UniqueAddress,
    /// This node's limits for incoming messages.
    pub limits: Limits,
    /// The fingerprint of this node's codec registry.
    pub registry: u64,
}

impl Identity {
    /// Validates a `Hello` against this node's identity. Performs only the checks that need no
    /// state about the peer.
    pub fn check(&self, hello: &Hello) -> Result<(), Refusal> {
        let local = self.local.address();
        if hello.from.address() == local {
            return Err(Refusal::OwnAddress);
        }
        if hello.from.address().system() != local.system() {
            return Err(Refusal::System { system: local.system().to_owned() });
        }
        if &hello.to != local {
            return Err(Refusal::WrongTarget { address: local.clone() });
        }
        Ok(())
    }

    /// Returns the `Hello` for a new link to the address `to`.
    pub fn hello(&self, to: Address, seen: Option<SeenActivation>) -> Hello {
        Hello { from: self.local.clone(), to, limits: self.limits, registry: self.registry, seen }
    }

    /// Returns this node's `Welcome`.
    pub fn welcome(&self) -> Welcome {
        Welcome {
            version: VERSION,
            from: self.local.clone(),
            limits: self.limits,
            registry: self.registry,
        }
    }
}

/// Encodes `pdu` and appends the bytes to `out`.
pub fn encode_pdu<T: Serialize>(pdu: &T, out: &mut Vec<u8>) -> Result<(), ControlPduError> {
    let config = bincode::config::standard();
    bincode::serde::encode_into_std_write(pdu, out, config).map_err(|_| ControlPduError::Encode)?;
    Ok(())
}

/// Decodes a single PDU, which must span all of `bytes`.
pub fn decode_pdu<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ControlPduError> {
    if bytes.len() > MAX_PDU {
        return Err(ControlPduError::TooLarge { length: bytes.len() });
    }
    let config = bincode::config::standard().with_limit::<MAX_PDU>();
    let (pdu, consumed) =
        bincode::serde::decode_from_slice(bytes, config).map_err(|_| ControlPduError::Malformed)?;
    if consumed == bytes.len() {
        Ok(pdu)
    } else {
        Err(ControlPduError::Trailing { extra: bytes.len() - consumed })
    }
}

/// An error encoding or decoding a PDU. Every variant except `Encode` is caused by the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ControlPduError {
    /// The PDU could not be encoded, and was not sent.
    #[error("failed to encode a control message")]
    Encode,
    /// The PDU exceeds `MAX_PDU`.
    #[error("control message is too large: {length} bytes (limit {MAX_PDU})")]
    TooLarge {
        /// The length of the PDU in bytes.
        length: usize,
    },
    /// The bytes are not a valid PDU in this protocol version.
    #[error("malformed control message")]
    Malformed,
    /// The PDU is followed by trailing bytes.
    #[error("{extra} trailing bytes after the control message")]
    Trailing {
        /// The number of trailing bytes.
        extra: usize,
    },
}

impl fmt::Display for SeenActivation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.uid, self.generation)
    }
}

impl Amount {
    /// Returns the amount of a single tell with a payload of `bytes` bytes.
    #[inline]
    pub fn one(bytes: u64) -> Self {
        Self { messages: 1, bytes }
    }

    /// Returns the component-wise sum, saturating on overflow.
    #[inline]
    pub fn plus(self, other: Self) -> Self {
        Self {
            messages: self.messages.saturating_add(other.messages),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    /// Returns the component-wise difference, saturating at 0.
    #[inline]
    pub fn minus(self, other: Self) -> Self {
        Self {
            messages: self.messages.saturating_sub(other.messages),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }

    /// Returns the component-wise maximum.
    #[inline]
    pub fn max(self, other: Self) -> Self {
        let messages = self.messages.max(other.messages);
        let bytes = self.bytes.max(other.bytes);
        Self { messages, bytes }
    }

    /// Returns the component-wise minimum.
    #[inline]
    pub fn min(self, other: Self) -> Self {
        let messages = self.messages.min(other.messages);
        let bytes = self.bytes.min(other.bytes);
        Self { messages, bytes }
    }

    /// Divides both components by `parts`. A divisor of 0 is treated as 1.
    #[inline]
    pub fn over(self, parts: u64) -> Self {
        let parts = parts.max(1);
        Self { messages: self.messages / parts, bytes: self.bytes / parts }
    }

    /// Returns whether both components are strictly below their counterparts in `bound`.
    #[inline]
    pub fn is_below(self, bound: Self) -> bool {
        self.messages < bound.messages && self.bytes < bound.bytes
    }
}

/// The only wire protocol version that this build supports.
pub const VERSION: u8 = 1;
/// The maximum number of accounts in a `Credit` or `Standing` PDU. 128 entries take at most 5 KiB.
pub const MAX_ACCOUNTS_TOLD: usize = 128;
/// The maximum number of stalled targets per account. So many paths of any length fit into a PDU.
pub const MAX_STALLED: usize = 15;
/// The maximum size of a `Hello` or control PDU in bytes.
pub const MAX_PDU: usize = 8 * 1024;

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use proptest::prelude::any;
    use proptest::{collection, prop_assert_eq, proptest};

    use super::*;

    // An integer up to 250 takes one byte. The prefixes 251, 252 and 253 introduce little-endian
    // integers of two, four and eight bytes.
    const ADA: &[u8] = b"\x11mem://A@h.test:10";
    const BOB: &[u8] = b"\x11mem://B@h.test:20";
    /// The checksum of `ADA` with UID 7.
    const CHECKSUM: &[u8] = &[252, 0x39, 0xaf, 0x09, 0xb1];
    const LIMITS_AND_REGISTRY: &[u8] = &[251, 0x00, 0x04, 252, 0xef, 0xbe, 0xad, 0xde];

    #[test]
    fn only_refusals_of_credentials_are_authentication_failures() {
        let system = Refusal::System { system: "shared secret".to_owned() };
        let refusals = [Refusal::NoSecret, Refusal::OtherSecret, system];
        let found = refusals.map(|refusal| refusal.error_kind().is_authentication());
        assert_eq!(found, [true, true, false]);
    }

    #[test]
    fn hello_bytes_are_frozen() {
        let prefix = [ADA, &[7], CHECKSUM, BOB, LIMITS_AND_REGISTRY].concat();
        assert_golden(&identity().hello(bob(), None), &[&prefix[..], &[0]].concat());
        let seen = Some(SeenActivation { uid: Uid::new(3), generation: 300 });
        let tail = [1, 3, 251, 0x2c, 0x01];
        assert_golden(&identity().hello(bob(), seen), &[&prefix[..], &tail].concat());
    }

    #[test]
    fn welcome_bytes_are_frozen() {
        let welcome = ControlPdu::Welcome(identity().welcome());
        assert_golden(&welcome, &[&[0, 1], ADA, &[7], CHECKSUM, LIMITS_AND_REGISTRY].concat());
    }

    #[test]
    fn refusal_bytes_are_frozen() {
        let refuse = |refusal| ControlPdu::Refuse(refusal);
        assert_golden(&refuse(Refusal::Version { min: 2, max: 3 }), &[1, 0, 2, 3]);
        assert_golden(&refuse(Refusal::System { system: "A".to_owned() }), &[1, 1, 1, b'A']);
        let wrong_target = Refusal::WrongTarget { address: bob() };
        assert_golden(&refuse(wrong_target), &[&[1, 2], BOB].concat());
        assert_golden(&refuse(Refusal::OwnAddress), &[1, 3]);
        assert_golden(&refuse(Refusal::StaleIncarnation), &[1, 4]);
        assert_golden(&refuse(Refusal::Quarantined), &[1, 5]);
        assert_golden(&refuse(Refusal::Stopping), &[1, 6]);
        assert_golden(&refuse(Refusal::TooManyPeers), &[1, 7]);
        assert_golden(&refuse(Refusal::UidTaken), &[1, 8]);
    }

    #[test]
    fn other_pdu_bytes_are_frozen() {
        let activate = ControlPdu::Activate { generation: 1, received: 70_000 };
        assert_golden(&activate, &[2, 1, 252, 0x70, 0x11, 0x01, 0x00]);
        assert_golden(&ControlPdu::Ping { nonce: 250, received: 0 }, &[3, 250, 0]);
        let pong = ControlPdu::Pong { nonce: 251, received: u64::MAX };
        assert_golden(&pong, &[&[4, 251, 251, 0, 253][..], &[255; 8]].concat());
        assert_golden(&ControlPdu::Received { received: 5 }, &[5, 5]);
        assert_golden(&ControlPdu::Goodbye, &[6]);
        let failed = ControlPdu::AskFailed { correlation: 9, reason: Reason::NoReply };
        assert_golden(&failed, &[7, 9, 8]);
        let refused = ControlPdu::Refused {
            reason: Reason::MailboxFull,
            count: 3,
            target: "/a".to_owned(),
            manifest: "b:c".to_owned(),
        };
        assert_golden(&refused, b"\x08\x04\x03\x02/a\x03b:c");
        for (index, rest) in [(0, Rest::More), (1, Rest::Nothing), (2, Rest::Unlisted)] {
            let codecs = ControlPdu::Codecs { lines: "b:c\n".to_owned(), rest };
            assert_golden(&codecs, &[&b"\x09\x04b:c\n"[..], &[index]].concat());
        }
    }

    #[test]
    fn credit_bytes_are_frozen() {
        let amount = |messages, bytes| Amount { messages, bytes };
        let grant = Grant { account: 1025, granted: amount(300, 7) };
        let credit = ControlPdu::Credit { grants: vec![grant] };
        assert_golden(&credit, &[10, 1, 251, 0x01, 0x04, 251, 0x2c, 0x01, 7]);
        let standing = Standing { received: amount(4, 5), grant };
        let standing = ControlPdu::Standing { accounts: vec![standing], is_last: true };
        assert_golden(&standing, &[11, 1, 4, 5, 251, 0x01, 0x04, 251, 0x2c, 0x01, 7, 1]);
        let stalled = ControlPdu::Stalled(Stalled { account: 1025, paths: vec!["/a".to_owned()] });
        assert_golden(&stalled, &[12, 251, 0x01, 0x04, 1, 2, b'/', b'a']);
    }

    #[test]
    fn reason_wire_order_is_frozen() {
        for (index, reason) in (0..).zip(Reason::ALL) {
            assert_golden(&ControlPdu::AskFailed { correlation: 0, reason }, &[7, 0, index]);
        }
    }

    #[test]
    fn trailing_bytes_after_pdu_are_rejected() {
        let decoded = decode_pdu::<ControlPdu>(&[6, 0, 0]);
        assert_eq!(decoded, Err(ControlPduError::Trailing { extra: 2 }));
    }

    #[test]
    fn oversized_pdu_is_rejected_before_decoding() {
        let mut bytes = vec![6; MAX_PDU + 1];
        let too_large = Err(ControlPduError::TooLarge { length: MAX_PDU + 1 });
        assert_eq!(decode_pdu::<ControlPdu>(&bytes), too_large);
        bytes.truncate(MAX_PDU);
        let trailing = Err(ControlPduError::Trailing { extra: MAX_PDU - 1 });
        assert_eq!(decode_pdu::<ControlPdu>(&bytes), trailing);
    }

    #[test]
    fn truncated_or_unknown_pdu_is_rejected() {
        let text_of_2_exabytes = [1, 1, 253, 0, 0, 0, 0, 0, 0, 0, 0x1f];
        let cases: [&[u8]; 6] =
            [&[], &[250], &[1, 250], &[2, 1], &[7, 0, 250], &text_of_2_exabytes];
        for bytes in cases {
            assert_eq!(
                decode_pdu::<ControlPdu>(bytes),
                Err(ControlPduError::Malformed),
                "{bytes:?}"
            );
        }
        assert_eq!(decode_pdu::<Hello>(b"\x04http\x00"), Err(ControlPduError::Malformed));
    }

    #[test]
    fn hello_is_validated_against_local_identity() {
        let acceptor = identity();
        let parse = |text: &str| text.parse::<Address>().unwrap();
        let check = |from: Address, to: Address| {
            let local = UniqueAddress::new(from, Uid::new(1));
            acceptor.check(&Identity { local, ..identity() }.hello(to, None))
        };
        let ada = parse("mem://A@h.test:10");
        let eve = parse("mem://A@h.test:11");
        assert_eq!(check(eve.clone(), ada.clone()), Ok(()));
        assert_eq!(check(ada.clone(), ada.clone()), Err(Refusal::OwnAddress));
        let wrong = Refusal::WrongTarget { address: ada.clone() };
        assert_eq!(check(eve.clone(), eve), Err(wrong));
        let system = Refusal::System { system: "A".to_owned() };
        assert_eq!(check(bob(), ada), Err(system));
    }

    proptest! {
        #[test]
        fn decoder_does_not_panic_on_arbitrary_bytes(bytes in collection::vec(any::<u8>(), 0..64)) {
            if let Ok(pdu) = decode_pdu::<ControlPdu>(&bytes) {
                prop_assert_eq!(decode_pdu(&encode(&pdu)), Ok(pdu));
            }
            if let Ok(hello) = decode_pdu::<Hello>(&bytes) {
                prop_assert_eq!(decode_pdu(&encode(&hello)), Ok(hello));
            }
        }

        #[test]
        fn decoder_does_not_panic_on_corrupted_pdu(
            position in any::<proptest::sample::Index>(),
            byte in any::<u8>(),
        ) {
            let welcome = ControlPdu::Welcome(identity().welcome());
            let mut bytes = encode(&welcome);
            let position = position.index(bytes.len());
            bytes[position] = byte;
            if let Ok(pdu) = decode_pdu::<ControlPdu>(&bytes) {
                prop_assert_eq!(decode_pdu(&encode(&pdu)), Ok(pdu));
            }
        }
    }

    fn assert_golden<T>(pdu: &T, golden: &[u8])
    where
        T: Serialize + DeserializeOwned + PartialEq + Debug,
    {
        assert_eq!(encode(pdu), golden, "{pdu:?}");
        assert_eq!(decode_pdu::<T>(golden).as_ref(), Ok(pdu));
    }

    fn encode<T: Serialize>(pdu: &T) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_pdu(pdu, &mut bytes).unwrap();
        bytes
    }

    fn identity() -> Identity {
        let local = UniqueAddress::new("mem://A@h.test:10".parse().unwrap(), Uid::new(7));
        Identity { local, limits: Limits { max_message: 1024 }, registry: 0xdead_beef }
    }

    fn bob() -> Address {
        "mem://B@h.test:20".parse().unwrap()
    }
}
