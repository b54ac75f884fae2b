//! Protocol versions of journal delivery and sync. In version 2, formats include schema hashes.
//!
//! Both versions have the same layout. A peer that does not list version 2 gets version 1, without
//! the hashes, because the peer would mistake the hashes for a part of the wire name.

use crate::codec::{Bincode, Codec, CodecEntry, CodecFault, Origin};
use crate::format;

/// A message that can hold formats.
pub(super) trait Versioned: Clone + 'static {
    /// The manifest of version 1.
    const V1: &'static str;

    fn remove_hashes(&mut self) -> Result<(), CodecFault>;
}

/// The codec of version 1.
pub(super) struct V1;

impl<M: Versioned> Codec<M> for V1
where
    Bincode: Codec<M>,
{
    const NAME: &'static str = <Bincode as Codec<M>>::NAME;

    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        let mut message = message.clone();
        message.remove_hashes()?;
        <Bincode as Codec<M>>::encode(&message, out)
    }

    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        <Bincode as Codec<M>>::decode(bytes)
    }
}

/// Returns the registry entry that accepts version 1.
pub(super) const fn v1_entry<M: Versioned>(origin: Origin) -> CodecEntry
where
    V1: Codec<M>,
{
    CodecEntry::reading::<M, V1, ()>(M::V1, origin)
}

/// Reduces formats to their wire names. Returns whether any format had hashes.
pub(super) fn remove_hashes(formats: &mut [String]) -> bool {
    let mut had_hashes = false;
    for format in formats {
        let length = format::wire_name(format).len();
        had_hashes |= length < format.len();
        format.truncate(length);
    }
    had_hashes
}

/// Returns the message as decoded by a released node that knows only `manifest`.
#[cfg(test)]
pub(super) fn sent_as_v1<M: crate::codec::RemoteMessage>(message: &M, manifest: &str) -> M {
    let v1 =
        M::ENCODINGS.iter().copied().flatten().find(|encoding| encoding.manifest() == manifest);
    let mut bytes = Vec::new();
    v1.unwrap().encode(message, &mut bytes).unwrap();
    <M::Codec as Codec<M>>::decode(&bytes).unwrap()
}
