//! The versions in which a part of a composite can be sent, and the encoding of parts in bincode.

use super::BINCODE;
use super::container::{Codecs, Part};
use crate::codec::encoding::{Accepts, WriteChecked};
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
    if let Some((check, (write, layout))) = check.and_then(|it| Some((it, checked::<T>(version)?)))
    {
        let traced = layout?;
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

/// The layout with which a part is written, if it has one, or the reason to refuse its type.
type LayoutToWrite = Result<Option<&'static Traced>, CodecFault>;

/// Returns the checked writer and the layout for a version of a part in bincode.
fn checked<T: Part>(version: usize) -> Option<(WriteChecked<T>, LayoutToWrite)> {
    let mut encodings = T::ENCODINGS.get(version)?.iter();
    if let Some(encoding) = encodings.find(|encoding| encoding.codec() == BINCODE) {
        return Some((encoding.checked?, encoding.descriptor().layout_to_write()));
    }
    // A part that has only other codecs is still written in bincode for a composite's fallback.
    if const { cfg!(panic = "unwind") && Codecs::of::<T>().is_framed() } {
        let write: WriteChecked<T> = Bincode::encode_with_check;
        return (version == 0).then(|| (write, Ok(Traceable::of::<T>().trace())));
    }
    None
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
