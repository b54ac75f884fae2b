//! Checks that errors and panics in a type's own serde code become codec faults.

use std::marker::PhantomData;

use super::SerdeCodec;
use super::odd::{Panics, Refuses};
use crate::codec::{self, Codec, CodecEntry, CodecFault, Origin};

/// Checks that a type's errors and panics become faults, and that a panic leaves the output buffer
/// unchanged.
pub(super) fn check_fault_containment<C: SerdeCodec + 'static>() {
    check_errors_become_faults::<C>();
    check_panics_become_faults::<C>();
}

fn check_errors_become_faults<C: SerdeCodec>() {
    let mut out = Vec::new();
    let encoded = <C as Codec<Refuses>>::encode(&Refuses, &mut out);
    assert!(
        matches!(encoded, Err(CodecFault::Encode(_))),
        "expected an encoding fault, got {encoded:?}"
    );
    let decoded = <C as Codec<Refuses>>::decode(b"0");
    assert!(
        matches!(decoded, Err(CodecFault::Decode(_))),
        "expected a decoding fault, got {decoded:?}"
    );
}

fn check_panics_become_faults<C: SerdeCodec + 'static>() {
    let mut out = b"before".to_vec();
    let encoded = codec::encode(&Panics::<C>(PhantomData), &mut out);
    let fault = encoded.err().map(|error| error.fault().clone());
    assert_eq!(fault, Some(CodecFault::Panicked), "a panic while encoding must become a fault");
    assert_eq!(out, b"before", "a panic left a partial message in the buffer");

    let origin = Origin::new(file!(), line!(), module_path!());
    let decoded = CodecEntry::new::<Panics<C>>(origin).decode::<Panics<C>>(b"0");
    let fault = decoded.err().map(|error| error.fault().clone());
    assert_eq!(fault, Some(CodecFault::Panicked), "a panic while decoding must become a fault");
}
