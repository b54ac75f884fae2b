//! Checksummed serialization of a node's address and UID in the handshake.
//!
//! A single flipped bit in a UID would look like a newer incarnation, and the real incarnation
//! would be quarantined permanently. A transport may have no checksum, and TCP's checksum is weak.
//! A checksum mismatch therefore makes the PDU malformed: the link closes, and the handshake is
//! retried on the next link. The checksum does not protect against an attacker.
//!
//! The checksum is 32-bit FNV-1a over the text of the address, followed by the UID in big-endian
//! order.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::address::{Address, Uid, UniqueAddress};
use crate::hash::fnv1a_32;

/// Serializes a unique address followed by its checksum, for use with `#[serde(with)]`.
pub(super) fn serialize<S: Serializer>(
    node: &UniqueAddress,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    (node.address(), node.uid(), checksum(node)).serialize(serializer)
}

/// Deserializes a unique address, and fails if the checksum does not match.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<UniqueAddress, D::Error> {
    let (address, uid, expected) = <(Address, Uid, u32)>::deserialize(deserializer)?;
    let node = UniqueAddress::new(address, uid);
    if checksum(&node) == expected {
        Ok(node)
    } else {
        Err(de::Error::custom("checksum mismatch in the node's address and UID"))
    }
}

fn checksum(node: &UniqueAddress) -> u32 {
    let address = node.address().to_string();
    fnv1a_32(address.bytes().chain(node.uid().get().to_be_bytes()))
}

#[cfg(test)]
mod tests {
    use crate::address::{Uid, UniqueAddress};
    use crate::association::control::{ControlPdu, Limits, Welcome, decode_pdu, encode_pdu};

    #[test]
    fn flipped_bit_never_yields_different_identity() {
        let from = UniqueAddress::new("mem://A@h.test:10".parse().unwrap(), Uid::new(u64::MAX));
        let limits = Limits { max_message: 7 };
        let welcome = Welcome { version: 1, from: from.clone(), limits, registry: 0 };
        let mut bytes = Vec::new();
        encode_pdu(&ControlPdu::Welcome(welcome), &mut bytes).unwrap();
        let mut rejected = 0;
        for bit in 0..8 * bytes.len() {
            let mut corrupted = bytes.clone();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            match decode_pdu::<ControlPdu>(&corrupted) {
                Ok(ControlPdu::Welcome(welcome)) => assert_eq!(welcome.from, from, "bit {bit}"),
                Ok(_) | Err(_) => rejected += 1,
            }
        }
        assert!(rejected > 8 * 30, "{rejected}");
    }
}
