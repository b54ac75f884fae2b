//! Finds the fields that a codec with names drops, because this build does not know them.

use std::collections::BTreeSet;

use super::{Decoded, LocalTypes, Usage, decode_for, descriptor};
use crate::codec::guard::watch_ignored;
use crate::codec::{CodecRegistry, DecodeError, RemoteMessage, decode_stored, encode_stored};

/// Like [`decode_for`], but also returns the paths of the dropped fields that `ignore` does not
/// list.
pub(crate) fn decode_watching<M: RemoteMessage>(
    usage: Usage,
    registry: &CodecRegistry,
    format: &str,
    bytes: &[u8],
) -> Result<(Decoded<M>, BTreeSet<String>), DecodeError> {
    let (decoded, mut dropped) = watch_ignored(|| decode_for::<M>(usage, registry, format, bytes));
    let decoded = decoded?;
    if !dropped.is_empty() {
        let local = LocalTypes { registry, own: &[descriptor::<M>()] };
        remove_ignored(local, usage, format, &mut dropped);
    }
    if !dropped.is_empty() {
        dropped = &dropped - &written_but_not_read(&decoded.value);
    }
    Ok((decoded, dropped))
}

fn remove_ignored(
    local: LocalTypes<'_>,
    usage: Usage,
    format: &str,
    dropped: &mut BTreeSet<String>,
) {
    for descriptor in local.types_of(format) {
        let configured = local.registry.ignored_fields(descriptor.manifest);
        let configured = configured.filter(|_| usage == Usage::State);
        for path in descriptor.evolution.ignored.iter().copied().chain(configured) {
            dropped.remove(path.trim());
        }
    }
}

/// Returns the fields that the type drops from its own encoding, such as computed fields.
fn written_but_not_read<M: RemoteMessage>(value: &M) -> BTreeSet<String> {
    let mut bytes = Vec::new();
    let Ok(codec) = encode_stored(value, &mut bytes) else { return BTreeSet::new() };
    watch_ignored(|| decode_stored::<M>(codec, &bytes)).1
}
