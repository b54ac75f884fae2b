//! Fuzzing entry points for the private wire decoders.
//!
//! This hidden module is in layer 6 and requires the feature `testkit`. It is intended only for
//! `tests/fuzz` and `tests/protocol/corpora.rs`. Frames are decoded as on a link, with additional
//! assertions that must hold for every input.

use std::error::Error;
use std::fmt::Debug;

use serde::{Serialize, de::DeserializeOwned};

use crate::association::control::{Hello, decode_pdu, encode_pdu};
use crate::frame::{ClusterFrame, FrameFault};
use crate::wire::RawFrame;

/// Decodes a frame: a `Hello` or a control PDU completely, and any other frame up to its payload.
///
/// # Errors
/// Returns an error if the frame violates the wire format.
///
/// # Panics
/// Panics if a decoded PDU changes when encoded and decoded again.
pub fn read(raw: RawFrame<'_>) -> Result<(), impl Error + use<>> {
    match ClusterFrame::parse(raw)? {
        ClusterFrame::Hello(_, body) => check_round_trip(&decode_pdu::<Hello>(body)?)?,
        ClusterFrame::Control(pdu) => check_round_trip(&pdu)?,
        ClusterFrame::Proof(pdu) => check_round_trip(&pdu)?,
        #[cfg(feature = "lz4")]
        ClusterFrame::Packed(body) => drop(crate::pack::unpack(body)?),
        _ => {}
    }
    Ok::<_, FrameFault>(())
}

/// Asserts that a PDU is unchanged after encoding and decoding.
fn check_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(
    pdu: &T,
) -> Result<(), FrameFault> {
    let mut bytes = Vec::new();
    encode_pdu(pdu, &mut bytes)?;
    assert_eq!(decode_pdu::<T>(&bytes).as_ref(), Ok(pdu), "encoded as {bytes:x?}");
    Ok(())
}
