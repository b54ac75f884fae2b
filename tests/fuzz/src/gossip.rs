//! Fuzz target for membership PDUs. Any gossip state in a PDU is also merged into a valid state.

use std::num::NonZeroU32;
use std::sync::LazyLock;

use tellwire::membership::exchange::{Envelope, Outcome, Receiver};
use tellwire::membership::gossip::{Gossip, GossipForm, OwnMark};
use tellwire::membership::member::{Member, MemberStatus, UpNumber};
use tellwire::membership::pdu::{self, MembershipPdu};
use tellwire::membership::profile::Profile;
use tellwire::membership::reachability::ReachabilityStatus;
use tellwire::{Address, Uid, UniqueAddress};

use super::{Verdict, check_display};

/// Decodes a membership PDU, and processes any gossip state in the PDU as a node would.
pub fn gossip(bytes: &[u8]) -> Verdict {
    let pdu = match pdu::decode(bytes) {
        Ok(pdu) => pdu,
        Err(error) => {
            check_display(&error);
            return Verdict::Refused;
        }
    };
    let mut encoded = Vec::with_capacity(bytes.len());
    pdu::encode(&pdu, &mut encoded).expect("a decoded PDU can be encoded");
    assert_eq!(pdu::decode(&encoded).as_ref(), Ok(&pdu), "encoded as {encoded:x?}");
    let form = match pdu {
        MembershipPdu::Welcome { gossip, .. } => gossip,
        MembershipPdu::Gossip(envelope) => {
            check_receive(envelope.clone());
            envelope.gossip
        }
        _ => return Verdict::Accepted,
    };
    match Gossip::try_from(*form) {
        Ok(state) => check_merge_laws(&state),
        Err(error) => {
            check_display(&error);
            return Verdict::Refused;
        }
    }
    Verdict::Accepted
}

/// Merges a peer's state with a valid state, and asserts that the merge is commutative, idempotent
/// and monotonic.
fn check_merge_laws(theirs: &Gossip) {
    let round_tripped = Gossip::try_from(GossipForm::from(theirs));
    assert_eq!(round_tripped.as_ref(), Ok(theirs), "the state changed in a round trip");
    let ours = &*STATE;
    let merged = ours.merge(theirs);
    assert_eq!(merged, theirs.merge(ours), "the merge is not commutative");
    assert_eq!(merged.merge(theirs), merged, "the merge is not idempotent");
    assert_no_member_lost(ours, &merged);
    assert_no_member_lost(theirs, &merged);
    let validated = Gossip::try_from(GossipForm::from(&merged));
    assert_eq!(validated.as_ref(), Ok(&merged), "the merged state fails validation");
}

/// Asserts that no member disappears without a tombstone, in addition to the checks of
/// `assert_monotonic`.
fn assert_no_member_lost(before: &Gossip, after: &Gossip) {
    for member in before.members() {
        let is_known = after.contains(member.node()) || after.has_tombstone(member.node());
        assert!(is_known, "{member:?} was lost");
    }
    assert_monotonic(before, after);
}

/// Asserts that no removed member returns, and that no member's status moves backward.
fn assert_monotonic(before: &Gossip, after: &Gossip) {
    for member in after.members() {
        let previous = before.member(member.node()).map_or(member.status(), Member::status);
        assert!(member.status() >= previous, "{previous} became {member:?}");
    }
    for (node, _) in before.tombstones() {
        assert!(!after.contains(node), "removed member {node} returned");
    }
}

/// Delivers an envelope to a member of the valid state. The member may refuse the envelope, but
/// must not drop itself from the state.
fn check_receive(envelope: Envelope) {
    let local_node = node(1);
    let receiver = Receiver { own: &local_node, local: &STATE, mark: OwnMark::Give };
    match receiver.receive(envelope) {
        Ok(received) => {
            assert!(received.gossip.contains(&local_node), "{received:?}");
            assert_monotonic(&STATE, &received.gossip);
            // A newer state may omit a member that was removed so long ago that the tombstone has
            // expired.
            if received.outcome != Outcome::Taken {
                assert_no_member_lost(&STATE, &received.gossip);
            }
        }
        Err(refusal) => check_display(&refusal),
    }
}

/// Returns the identity of the node with the given port.
pub(super) fn node(port: u16) -> UniqueAddress {
    let address = Address::new("mem", "Test", "node", port).expect("an address");
    UniqueAddress::new(address, Uid::new(u64::from(port) << 32))
}

/// Builds a state with three members, of which one is leaving and another is reported unreachable.
pub(super) fn state() -> Gossip {
    let mut state = Gossip::default();
    for port in [1, 2, 3] {
        let up_number = UpNumber::new(NonZeroU32::new(u32::from(port)).expect("not zero"));
        state.add(Member::joining(node(port), Profile::default())).expect("a new member");
        state.promote(&node(port), up_number).expect("a joining member");
    }
    state.advance(&node(2), MemberStatus::Leaving).expect("a valid status transition");
    state.observe(&node(1), &node(3), ReachabilityStatus::Unreachable).expect("two members");
    state.stamp(&node(1), OwnMark::Give);
    state
}

static STATE: LazyLock<Gossip> = LazyLock::new(state);
