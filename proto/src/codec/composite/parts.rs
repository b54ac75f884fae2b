//! The versions in which a part of a composite can be sent, and the encoding of parts in bincode.

use super::BINCODE;
use super::container::{Codecs, Part};
use crate::codec::encoding::{Accepts, WriteChecked};
use crate::codec::format::Descriptor;
use crate::codec::framed::in_part;
use crate::codec::layout::{Check, Traceable, Traced};
use crate::codec::part::Write;
use crate::codec::{Bincode, Codec, CodecFault, Encoding, RemoteMessage};

/// Returns the number of versions in which a type can be sent as a part.
pub(super) const fn sendable_versions<T: RemoteMessage>() -> usize {
    let mut count = 1;
    while count < T::ENCODINGS.len() && part_encoder(T::ENCODINGS[count]).is_some() {
        count += 1;
    }
    count
}

/// Returns the first part encoder among the codecs of a version.
const fn part_encoder<T: 'static>(mut encodings: &[Encoding<T>]) -> Option<Write<T>> {
    while let Some((encoding, others)) = encodings.split_first() {
        if encoding.part().is_some() {
            return encoding.part();
        }
        encodings = others;
    }
    None
}

/// Appends parts in bincode, one after the other.
pub(super) fn write<T: Part>(
    parts: &[T],
    version: usize,
    out: &mut Vec<u8>,
    check: Option<Check>,
) -> Result<(), CodecFault> {
    if let Some((check, write)) = check.and_then(|it| Some((it, checked_writer::<T>(version)?))) {
        let traced = layout::<T>(version)?;
        for (index, part) in parts.iter().enumerate() {
            write(part, out, traced, check.for_part(index + 1 == parts.len()))?;
        }
        return Ok(());
    }
    let write = match T::ENCODINGS.get(version).and_then(|encodings| part_encoder(encodings)) {
        Some(write) if version > 0 => write,
        _ => Bincode::encode,
    };
    parts.iter().try_for_each(|part| write(part, out))
}

/// Returns the checked writer for a version of a part in bincode, unless the part is built in.
fn checked_writer<T: Part>(version: usize) -> Option<WriteChecked<T>> {
    let encodings = T::ENCODINGS.get(version)?;
    if let Some(encoding) = in_bincode(encodings) {
        return encoding.checked;
    }
    // A part that has only other codecs is still written in bincode for a composite's fallback.
    if const { Codecs::of::<T>().is_framed() } && version == 0 {
        return Some(Bincode::encode_with_check);
    }
    encodings.iter().find_map(|encoding| encoding.checked_part)
}

/// Returns the layout with which a part is written in bincode, or the reason to refuse its type.
fn layout<T: Part>(version: usize) -> Result<Option<&'static Traced>, CodecFault> {
    if let Some(encoding) = T::ENCODINGS.get(version).and_then(|it| in_bincode(it)) {
        return Ok(encoding.descriptor().layout_to_write()?);
    }
    let Some(part) = descriptor::<T>(version) else { return Ok(None) };
    part.layout_as_part().map_err(|gap| in_part(gap.into(), part.codec, part.manifest))
}

fn in_bincode<T: 'static>(encodings: &[Encoding<T>]) -> Option<&Encoding<T>> {
    encodings.iter().find(|encoding| encoding.codec() == BINCODE)
}

/// Returns the descriptor of a version of a part in its preferred codec.
pub(super) fn descriptor<T: Part>(version: usize) -> Option<Descriptor> {
    // Every part is a serde type, even if its codec does not use serde.
    let own = const {
        let is_needed = T::MADE.is_none() && Codecs::of::<T>().is_framed();
        if is_needed { Some(Traceable::of::<T>()) } else { None }
    };
    Descriptor::of_part(T::ENCODINGS.get(version)?, own.filter(|_| version == 0))
}

pub(super) fn is_accepted<T: RemoteMessage>(version: usize, accepts: Accepts<'_>) -> bool {
    let encodings = T::ENCODINGS.get(version).copied().unwrap_or_default();
    encodings.iter().any(|encoding| encoding.is_accepted(accepts))
}

pub(super) fn is_preferred_accepted<T: RemoteMessage>(
    version: usize,
    accepts: Accepts<'_>,
) -> bool {
    let preferred = T::ENCODINGS.get(version).and_then(|encodings| encodings.first());
    preferred.is_some_and(|encoding| encoding.is_accepted(accepts))
}

pub(super) const fn manifest<T: RemoteMessage>(version: usize) -> &'static str {
    if version == 0 { T::MANIFEST } else { T::ENCODINGS[version][0].manifest() }
}
