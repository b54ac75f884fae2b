//! Membership protocol messages (PDUs) and their wire format.
//!
//! PDUs are serde types encoded with bincode's standard configuration, one PDU per gossip frame.
//! The order of variants and fields defines the wire format and is pinned by golden bytes, so new
//! variants must be appended. A PDU travels over an association between two nodes of the same
//! system, and the receiver checks `from` against the peer's handshake identity before trusting the
//! contents.

use serde::{Deserialize, Serialize};

use super::cluster_id::ClusterId;
use super::exchange::{Envelope, Status};
use super::gossip::{GossipForm, MAX_TOMBSTONES, RemovalTime};
use super::profile::Profile;
use super::shared_settings::MAX_SETTINGS;
pub use super::shared_settings::{Admission, SharedSettings, TooManySettings};
use super::summary::{ClusterSummary, MAX_CONTACTS};
use super::voters::{MAX_VOTER_SETS, VoterSet};
use crate::address::UniqueAddress;
use crate::codec::{Bincode, Codec, CodecFault};

/// A message of the membership protocol.
///
/// ```text
///   joining    node                               seed
///              |--- InitJoin --------------------->|  asks for admission
///              |<-- InitJoinAck or InitJoinNack ---|  the node joins through the first Ack
///              |--- Join ------------------------->|  the seed adds the node as Joining
///              |<-- Welcome -----------------------|  the state, including the new member
///
///   gossip     A                                   B
///              |--- Status or Gossip ------------->|  to one member per round
///              |<-- Status or Gossip --------------|  if either node lacks information
///
///   liveness   |--- Heartbeat -------------------->|
///              |<-- HeartbeatReply ----------------|
///
///   leaving    node awaiting its Welcome          seed
///              |--- Leave ------------------------>|  the seed downs the node
///              exiting node                       next leaders
///              |--- ExitingConfirmed ------------->|  handoff done; the node may be removed
///
///   merging    speaker of the smaller cluster     speaker of the larger cluster
///              |<-- Card --------------------------|  may also be forwarded by a local member
///              |--- Offer ------------------------>|
///              |<-- Promise -----------------------|  the larger cluster will not dissolve soon
///              |=== Move ===> members of the smaller cluster, which join the larger cluster
/// ```
///
/// `machine/authorization.rs` defines the accepted senders of every PDU.
///
/// No PDU downs another node. Each node makes downing decisions locally, and the result spreads by
/// gossip.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipPdu {
    /// Asks a seed whether the sender can be admitted.
    InitJoin {
        /// The sender.
        from: UniqueAddress,
        /// The sender's cluster if the sender is only probing for other clusters, or `None` if the
        /// sender wants to join.
        cluster: Option<ClusterId>,
        /// The sender's values for the settings that all members must share.
        settings: SharedSettings,
    },
    /// The reply of a seed that is a member, with its cluster and its admission decision.
    ///
    /// This PDU also tells a node that considers itself a member, of this or another cluster, that
    /// the sender does not know the node as a member.
    InitJoinAck {
        /// The seed.
        from: UniqueAddress,
        /// The seed's cluster.
        cluster: ClusterId,
        /// Whether the node may join.
        admission: Admission,
    },
    /// The reply of a seed that is not a member, or whose membership is about to end.
    InitJoinNack {
        /// The seed.
        from: UniqueAddress,
    },
    /// Asks a member to add the sender. The request is repeated until a `Welcome` arrives.
    Join {
        /// The joining node.
        from: UniqueAddress,
        /// The cluster to join.
        cluster: ClusterId,
        /// The profile of the joining node.
        profile: Profile,
    },
    /// Confirms that the receiver is a member, and carries the cluster state.
    Welcome {
        /// The member that added the receiver.
        from: UniqueAddress,
        /// The sender's cluster.
        cluster: ClusterId,
        /// The cluster state, including the new member. The state has not been validated.
        gossip: Box<GossipForm>,
    },
    /// The version of the sender's state.
    Status(Status),
    /// The sender's state.
    Gossip(Envelope),
    /// A heartbeat request.
    Heartbeat(Beat),
    /// A heartbeat reply: the request's `Beat`, with the replying node as its sender.
    HeartbeatReply(Beat),
    /// Withdraws a `Join`, because the node stopped joining before receiving a `Welcome`.
    Leave {
        /// The incarnation that withdraws.
        node: UniqueAddress,
    },
    /// Confirms that an `Exiting` member has finished its handoff and may be removed immediately.
    ExitingConfirmed {
        /// The exiting incarnation.
        node: UniqueAddress,
    },
    /// A cluster summary, sent to a node of another cluster or to a non-member.
    ///
    /// A member also forwards the summary of another cluster to its own cluster's speaker. A
    /// non-member that reaches a member forwards the summary to other non-members.
    Card {
        /// The sender.
        from: UniqueAddress,
        /// The cluster summary.
        card: ClusterSummary,
    },
    /// The reply of a former member that is currently in no cluster and is trying to rejoin.
    Returning {
        /// The rejoining node.
        from: UniqueAddress,
        /// The sender's former cluster.
        ///
        /// If the receiver was not a member of the former cluster, all bits are set. If the sender
        /// knows this only from before its restart, all bits but the lowest are set.
        cluster: ClusterId,
    },
    /// Offers to dissolve the sender's cluster and merge into the receiver's cluster.
    Offer {
        /// The speaker of the offering cluster.
        from: UniqueAddress,
        /// The receiver's cluster.
        to: ClusterId,
        /// The summary of the offering cluster.
        card: ClusterSummary,
        /// The tombstones of the offering cluster: the removed members and their removal times.
        removed: Vec<(UniqueAddress, RemovalTime)>,
    },
    /// Accepts an `Offer`, and promises that the sender's cluster will not dissolve in the next few
    /// seconds.
    Promise {
        /// The speaker of the promising cluster.
        from: UniqueAddress,
        /// The cluster that offered to dissolve.
        to: ClusterId,
        /// The summary of the promising cluster.
        card: ClusterSummary,
    },
    /// Tells the members of a cluster that the cluster is dissolving.
    Move {
        /// The sender.
        from: UniqueAddress,
        /// The dissolving cluster.
        cluster: ClusterId,
        /// The summary of the cluster to join.
        into: ClusterSummary,
    },
    /// Precedes `Returning`, and limits the groups in which the sender counts toward a new cluster.
    ///
    /// Nodes of version 06f4296f discard this PDU.
    Voters {
        /// The rejoining node.
        from: UniqueAddress,
        /// The sets of voters that may still be running the sender's former cluster.
        sets: Vec<VoterSet>,
    },
}

impl MembershipPdu {
    /// Returns the claimed sender of this PDU.
    #[must_use]
    pub fn sender(&self) -> &UniqueAddress {
        match self {
            Self::InitJoin { from, .. }
            | Self::InitJoinAck { from, .. }
            | Self::InitJoinNack { from }
            | Self::Join { from, .. }
            | Self::Welcome { from, .. }
            | Self::Card { from, .. }
            | Self::Returning { from, .. }
            | Self::Offer { from, .. }
            | Self::Promise { from, .. }
            | Self::Move { from, .. }
            | Self::Voters { from, .. } => from,
            Self::Status(status) => &status.from,
            Self::Gossip(envelope) => &envelope.from,
            Self::Heartbeat(beat) | Self::HeartbeatReply(beat) => &beat.from,
            Self::Leave { node } | Self::ExitingConfirmed { node } => node,
        }
    }

    /// Returns the cluster that the receiver must belong to for this PDU to apply, if any.
    #[must_use]
    pub fn fence(&self) -> Option<ClusterId> {
        match self {
            Self::Join { cluster, .. } | Self::Move { cluster, .. } => Some(*cluster),
            Self::Status(status) => Some(status.cluster),
            Self::Gossip(envelope) => Some(envelope.cluster),
            Self::HeartbeatReply(beat) if beat.is_proof() => None,
            Self::Heartbeat(beat) | Self::HeartbeatReply(beat) => Some(beat.cluster),
            Self::InitJoin { .. }
            | Self::InitJoinAck { .. }
            | Self::InitJoinNack { .. }
            | Self::Welcome { .. }
            | Self::Leave { .. }
            | Self::ExitingConfirmed { .. }
            | Self::Card { .. }
            | Self::Returning { .. }
            | Self::Offer { .. }
            | Self::Promise { .. }
            | Self::Voters { .. } => None,
        }
    }

    /// Truncates lists that are longer than a correct node would send, because the receiver retains
    /// parts of a PDU in memory.
    #[must_use]
    pub(super) fn truncate_lists(mut self) -> Self {
        match &mut self {
            Self::Card { card: summary, .. }
            | Self::Promise { card: summary, .. }
            | Self::Move { into: summary, .. } => {
                summary.contacts.truncate(MAX_CONTACTS);
            }
            Self::Offer { card: summary, removed, .. } => {
                summary.contacts.truncate(MAX_CONTACTS);
                removed.truncate(MAX_TOMBSTONES);
            }
            Self::InitJoinAck { admission: Admission::Incompatible { names }, .. } => {
                names.truncate(MAX_SETTINGS);
            }
            Self::Voters { sets, .. } => {
                sets.retain(VoterSet::is_valid);
                sets.truncate(MAX_VOTER_SETS);
                sets.shrink_to_fit();
            }
            _ => {}
        }
        self
    }
}

/// The payload of a heartbeat request or reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beat {
    /// The sender.
    pub from: UniqueAddress,
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The requester's heartbeat round number. Values from 2^63 upward are random challenges, which
    /// ask a node to prove its membership in `cluster`.
    pub sequence: u64,
}

impl Beat {
    /// Returns whether this heartbeat is a membership challenge or the response to a challenge.
    #[doc(hidden)]
    pub fn is_proof(&self) -> bool {
        self.sequence >= MIN_CHALLENGE
    }
}

/// Encodes a PDU and appends the bytes to `out`.
///
/// # Errors
/// Returns [`PduError::Unsendable`] if serialization fails, or `PduError::TooLong` if the encoding
/// exceeds `MAX_PDU`. In both cases, `out` is left unchanged.
pub fn encode(pdu: &MembershipPdu, out: &mut Vec<u8>) -> Result<(), PduError> {
    let start = out.len();
    let encoded = Bincode::encode(pdu, out).map_err(PduError::Unsendable);
    let length = out.len() - start;
    let checked = match encoded {
        Ok(()) if length > MAX_PDU => Err(PduError::TooLong { length }),
        other => other,
    };
    checked.inspect_err(|_| out.truncate(start))
}

/// Decodes a single PDU, which must occupy all of `bytes`.
///
/// # Errors
/// Returns [`PduError`] if the input is too long or malformed.
pub fn decode(bytes: &[u8]) -> Result<MembershipPdu, PduError> {
    if bytes.len() > MAX_PDU {
        return Err(PduError::TooLong { length: bytes.len() });
    }
    Bincode::decode(bytes).map_err(PduError::Malformed)
}

/// Returns whether `bytes` is the reply of a non-member to an `InitJoin` or to a heartbeat. Returns
/// `false` without decoding if the input is longer than 1,024 bytes.
#[doc(hidden)]
#[must_use]
pub fn says_no_member(bytes: &[u8]) -> bool {
    use MembershipPdu::{InitJoinNack, Leave};
    bytes.len() <= 1_024 && matches!(decode(bytes), Ok(InitJoinNack { .. } | Leave { .. }))
}

/// The error for a PDU that cannot be encoded or decoded. Retrying with the same input fails again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PduError {
    /// The PDU exceeds the maximum size. When decoding, the peer is at fault. When encoding, the
    /// cluster has grown too large, and nothing was sent.
    #[error("membership message of {length} bytes exceeds the limit of {MAX_PDU} bytes")]
    TooLong {
        /// The length of the PDU in bytes.
        length: usize,
    },
    /// The PDU could not be serialized because of a local error. Nothing was sent.
    #[error("failed to encode membership message: {0}")]
    Unsendable(#[source] CodecFault),
    /// The peer sent bytes that are not exactly one PDU of this protocol version.
    #[error("malformed membership message: {0}")]
    Malformed(#[source] CodecFault),
}

/// The smallest sequence number of a membership challenge. No node runs long enough for its
/// heartbeat rounds to reach this number.
pub(super) const MIN_CHALLENGE: u64 = 1 << 63;
/// The maximum size of a PDU in bytes (8 MiB).
///
/// The largest cluster with the longest addresses needs about 6 MiB. A typical cluster of 1,000
/// members needs about 50 KiB.
pub const MAX_PDU: usize = 8 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::collection::vec;
    use proptest::prelude::{any, prop_assert_eq, proptest};
    use proptest::test_runner::Config;

    use super::{
        Admission, Beat, Bincode, Codec, CodecFault, Envelope, MAX_PDU, MembershipPdu, PduError,
        SharedSettings, Status, VoterSet, decode, encode,
    };
    use crate::membership::cluster_id::ClusterId;
    use crate::membership::exchange::Version;
    use crate::membership::gossip::{Gossip, GossipForm, OwnMark, RemovalTime};
    use crate::membership::member::MemberStatus;
    use crate::membership::profile::Profile;
    use crate::membership::reachability::ReachabilityStatus;
    use crate::membership::summary::{ClusterSummary, Stance};
    use crate::membership::tests::{advance_to, any_gossip, gossip, label, unique};

    fn bytes(pdu: &MembershipPdu) -> Vec<u8> {
        let mut out = Vec::new();
        encode(pdu, &mut out).unwrap();
        out
    }

    fn settings(pairs: &[(&str, &str)]) -> SharedSettings {
        let pairs = pairs.iter().map(|(name, value)| (label(name), label(value)));
        pairs.collect::<std::collections::BTreeMap<_, _>>().try_into().unwrap()
    }

    /// Builds a small state in which every component is non-empty.
    fn state() -> Gossip {
        let mut state = gossip(&[1, 2, 3]);
        advance_to(&mut state, 2, MemberStatus::Leaving);
        state.observe(&unique(1), &unique(2), ReachabilityStatus::Unreachable).unwrap();
        let removed = RemovalTime::since_1970(Duration::from_secs(1_000));
        state.remove(&unique(3), removed).unwrap();
        state.stamp(&unique(1), OwnMark::Give);
        state
    }

    fn samples() -> Vec<MembershipPdu> {
        let [ada, bob] = [unique(1), unique(2)];
        let gossip = Box::new(GossipForm::from(&state()));
        let cluster = ClusterId::new(7);
        let beat = Beat { from: ada.clone(), cluster, sequence: 300 };
        let profile = Profile::default().with_roles([label("web")]).unwrap();
        let from = || ada.clone();
        vec![
            MembershipPdu::InitJoin {
                from: from(),
                cluster: None,
                settings: settings(&[("codec", "v1")]),
            },
            MembershipPdu::InitJoinAck {
                from: from(),
                cluster,
                admission: Admission::Incompatible { names: vec![label("codec")] },
            },
            MembershipPdu::InitJoinNack { from: from() },
            MembershipPdu::Join { from: from(), cluster, profile },
            MembershipPdu::Welcome { from: from(), cluster, gossip: gossip.clone() },
            MembershipPdu::Status(Status { from: from(), cluster, version: Version::of(&state()) }),
            MembershipPdu::Gossip(Envelope { from: from(), to: bob, cluster, gossip }),
            MembershipPdu::Heartbeat(beat.clone()),
            MembershipPdu::HeartbeatReply(beat),
            MembershipPdu::Leave { node: from() },
            MembershipPdu::ExitingConfirmed { node: from() },
            MembershipPdu::Card { from: from(), card: summary() },
            MembershipPdu::Returning { from: from(), cluster },
            MembershipPdu::Offer {
                from: from(),
                to: cluster,
                card: summary(),
                removed: vec![(unique(3), RemovalTime::since_1970(Duration::from_secs(1_000)))],
            },
            MembershipPdu::Promise { from: from(), to: cluster, card: summary() },
            MembershipPdu::Move { from: from(), cluster, into: summary() },
            MembershipPdu::Voters {
                from: from(),
                sets: Vec::from_iter(VoterSet::new(summary().contacts)),
            },
        ]
    }

    fn summary() -> ClusterSummary {
        let cluster = ClusterId::new(8);
        let speaker = unique(2);
        let contacts = vec![speaker.address().clone()];
        ClusterSummary { cluster, speaker, size: 1, contacts, stance: Stance::Fixed }
    }

    /// Formats bytes as text, escaping the bytes that are not printable ASCII.
    fn escape(bytes: &[u8]) -> String {
        bytes.escape_ascii().to_string()
    }

    #[test]
    fn encoding_matches_golden_bytes() {
        for (pdu, golden) in samples().iter().zip(GOLDEN) {
            let summary = r"\x08BOB\x01\x01\x11mem://Test@node:2\x02";
            let golden = golden.replace("CARD", summary);
            let names = [("ADA", ADA), ("BOB", BOB), ("CYD", CYD), ("KEY", KEY)];
            let golden = golden.replace("STATE", &STATE.concat());
            let golden =
                names.iter().fold(golden, |text, (name, encoding)| text.replace(name, encoding));
            assert_eq!(escape(&bytes(pdu)), golden, "{pdu:?}");
        }
        assert_eq!(samples().len(), GOLDEN.len());
    }

    #[test]
    fn every_pdu_round_trips() {
        for pdu in samples() {
            assert_eq!(decode(&bytes(&pdu)), Ok(pdu));
        }
    }

    #[test]
    fn trailing_bytes_are_rejected() {
        for pdu in samples() {
            let mut bytes = bytes(&pdu);
            bytes.push(0);
            let trailing = PduError::Malformed(CodecFault::Trailing { extra: 1 });
            assert_eq!(decode(&bytes), Err(trailing));
        }
    }

    #[test]
    fn truncated_pdu_is_rejected() {
        for pdu in samples() {
            let bytes = bytes(&pdu);
            for end in 0..bytes.len() {
                assert!(decode(&bytes[..end]).is_err(), "{end} bytes of {pdu:?}");
            }
        }
    }

    #[test]
    fn oversized_pdu_is_rejected_before_decoding() {
        let long = vec![0; MAX_PDU + 1];
        assert_eq!(decode(&long), Err(PduError::TooLong { length: MAX_PDU + 1 }));
    }

    #[test]
    fn failed_encode_leaves_buffer_unchanged() {
        let mut form = GossipForm::from(&state());
        form.seen = vec![0; MAX_PDU];
        let pdu = MembershipPdu::Welcome {
            from: unique(1),
            cluster: ClusterId::new(7),
            gossip: Box::new(form),
        };
        let mut out = vec![7];
        assert!(matches!(encode(&pdu, &mut out), Err(PduError::TooLong { .. })));
        assert_eq!(out, [7]);
    }

    #[test]
    fn forged_length_prefix_does_not_allocate() {
        // A Welcome whose list of profiles claims 2^32 - 1 elements.
        let mut hostile = bytes(&MembershipPdu::InitJoinNack { from: unique(1) });
        hostile[0] = 4;
        hostile.push(7);
        hostile.extend([0xfc, 0xff, 0xff, 0xff, 0xff]);
        assert!(matches!(decode(&hostile), Err(PduError::Malformed(_))));
    }

    proptest! {
        #![proptest_config(Config { failure_persistence: None, ..Config::default() })]

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(
            bytes in vec(any::<u8>(), 0..400),
            kind in 0..18u8,
        ) {
            decode_and_validate(&bytes);
            // A random first byte is rarely a valid variant tag, so also try a prefix that is
            // usually valid.
            decode_and_validate(&[&[kind], bytes.as_slice()].concat());
        }

        #[test]
        fn decoding_corrupted_pdu_does_not_panic(
            state in any_gossip(), index in any::<usize>(), byte in any::<u8>(),
        ) {
            let gossip = Box::new(GossipForm::from(&state));
            let mut bytes = bytes(&MembershipPdu::Welcome {
                from: unique(1),
                cluster: ClusterId::new(7),
                gossip,
            });
            let index = index % bytes.len();
            bytes[index] = byte;
            decode_and_validate(&bytes);
        }

        #[test]
        fn gossip_state_round_trips(state in any_gossip()) {
            let mut bytes = Vec::new();
            Bincode::encode(&GossipForm::from(&state), &mut bytes).unwrap();
            let form: GossipForm = Bincode::decode(&bytes).unwrap();
            prop_assert_eq!(Gossip::try_from(form), Ok(state));
        }
    }

    /// Decodes a PDU and validates the embedded state, if any. Any outcome except a panic is
    /// acceptable.
    fn decode_and_validate(bytes: &[u8]) {
        let gossip = match decode(bytes) {
            Ok(MembershipPdu::Welcome { gossip, .. }) => gossip,
            Ok(MembershipPdu::Gossip(envelope)) => envelope.gossip,
            Ok(_) | Err(_) => return,
        };
        if let Ok(state) = Gossip::try_from(*gossip) {
            assert!(state.seen().all(|node| state.contains(node)));
        }
    }

    /// The encoding of node 1. The byte 0xfd introduces the eight bytes of the UID.
    const ADA: &str = r"\x11mem://Test@node:1\xfd\x00\x00\x00\x00\x01\x00\x00\x00";
    /// The encoding of node 2.
    const BOB: &str = r"\x11mem://Test@node:2\xfd\x00\x00\x00\x00\x02\x00\x00\x00";
    /// The encoding of node 3.
    const CYD: &str = r"\x11mem://Test@node:3\xfd\x00\x00\x00\x00\x03\x00\x00\x00";
    /// The key of node 1: its hash, in little-endian order.
    const KEY: &str = r"\xfdK\xe23T4vO\xba";
    /// The encoding of `state()`, with one list per line: profiles, members, seen marks, observers,
    /// vector clock and tombstones.
    const STATE: [&str; 6] = [
        r"\x01\x00\x050.0.0\x07default",
        r"\x02ADA\x02\x01\x01\x00BOB\x03\x01\x02\x00",
        r"\x01\x00",
        r"\x01\x00\x01\x01\x01\x01\x01",
        r"\x01KEY\x01",
        r"\x01CYD\xfb\xe8\x03",
    ];
    /// The encoding of one PDU of each variant, in declaration order.
    const GOLDEN: [&str; 17] = [
        r"\x00ADA\x00\x01\x05codec\x02v1",
        r"\x01ADA\x07\x01\x01\x05codec",
        r"\x02ADA",
        r"\x03ADA\x07\x01\x03web\x050.0.0\x07default",
        r"\x04ADA\x07STATE",
        r"\x05ADA\x07\x01KEY\x01KEY",
        r"\x06ADABOB\x07STATE",
        r"\x07ADA\x07\xfb,\x01",
        r"\x08ADA\x07\xfb,\x01",
        r"\tADA",
        r"\nADA",
        r"\x0bADACARD",
        r"\x0cADA\x07",
        r"\rADA\x07CARD\x01CYD\xfb\xe8\x03",
        r"\x0eADA\x07CARD",
        r"\x0fADA\x07CARD",
        r"\x10ADA\x01\x01\x11mem://Test@node:2",
    ];
}
