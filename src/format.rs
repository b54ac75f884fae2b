//! Stored formats: the wire name of stored data, followed by the schema hashes of its writer.
//!
//! ```text
//! bincode:bank.v1.Account                                   no hash, so never rejected
//! bincode:bank.v1.Account 0000000000001111                  a type with a hash
//! bincode:<name of the Vec> bincode:bank.v1.Account 0000…   a Vec, Option or Result of that type
//! ```
//!
//! Fields are separated by spaces, and a hash belongs to the wire name before it. A hash describes
//! one value, never a type or a journal as a whole, so a wrong program can mark only what it wrote.
//!
//! Stores keep the hashes apart from the wire name, where earlier releases do not read them.

use std::any::TypeId;
use std::cell::RefCell;
use std::collections::BTreeMap;

use parking_lot::RwLock;

use crate::codec::{Codec, CodecRegistry, DecodeError, Encoding, RemoteMessage, decode_reply};

/// Returns the format of an `M` that is encoded with the type's own codec.
pub(crate) fn of<M: RemoteMessage>() -> String {
    with_codec::<M>(M::Codec::NAME)
}

/// Returns the format of an `M` that is encoded with `codec`.
pub(crate) fn with_codec<M: RemoteMessage>(codec: &str) -> String {
    [codec, ":", manifest_with_hashes::<M>()].concat()
}

/// Returns the format of one of a type's versions and encodings.
#[cfg(feature = "entities")]
pub(crate) fn of_encoding<M: 'static>(encoding: &Encoding<M>) -> String {
    [encoding.codec(), ":", &describe(encoding.manifest(), encoding.schema(), Some(encoding))]
        .concat()
}

/// The reason why a change of a type in a positional format would go unnoticed.
#[cfg(feature = "store")]
pub(crate) enum Unguarded {
    NoHash,
    /// The hash does not cover the types of the fields.
    NestedTypes,
}

/// Returns the wire names of `M` or its parts whose stored values would be misread after a change
/// of the type: their format does not name its fields, and no schema hash covers them.
#[cfg(feature = "store")]
pub(crate) fn unguarded<M: RemoteMessage>() -> Vec<(String, Unguarded)> {
    use crate::__private::{PartlyHashed, inventory};

    let names = RefCell::new(Vec::new());
    let visit = |codec: &str, manifest: &str, hash: Option<u64>| {
        let is_builtin = manifest.starts_with("tellwire.v");
        if matches!(codec, "bincode" | "postcard") && hash.is_none() && !is_builtin {
            names.borrow_mut().push((format!("{codec}:{manifest}"), Unguarded::NoHash));
        } else if inventory::iter::<PartlyHashed>().any(|marker| marker.0 == manifest) {
            names.borrow_mut().push((format!("{codec}:{manifest}"), Unguarded::NestedTypes));
        }
        true
    };
    visit(M::Codec::NAME, M::MANIFEST, M::SCHEMA);
    visit_parts(newest::<M>(), &visit);
    names.into_inner()
}

/// Returns the format of `M` without the codec and its colon.
pub(crate) fn manifest_with_hashes<M: RemoteMessage>() -> &'static str {
    // The leak is bounded: there is a single entry for each type that the program stores.
    static CACHE: RwLock<BTreeMap<TypeId, &'static str>> = RwLock::new(BTreeMap::new());
    if let Some(cached) = CACHE.read().get(&TypeId::of::<M>()) {
        return cached;
    }
    let new = || &*describe(M::MANIFEST, M::SCHEMA, newest::<M>()).leak();
    CACHE.write().entry(TypeId::of::<M>()).or_insert_with(new)
}

/// Splits a format into its wire name and its hashes, if any.
pub(crate) fn split(format: &str) -> (&str, Option<&str>) {
    format.split_once(' ').map_or((format, None), |(name, hashes)| (name, Some(hashes)))
}

/// Reverses [`split`].
#[cfg(feature = "store")]
pub(crate) fn join(wire_name: &str, hashes: Option<&str>) -> String {
    hashes.map_or_else(|| wire_name.to_owned(), |hashes| format!("{wire_name} {hashes}"))
}

/// Returns a format without its hashes.
#[cfg(feature = "store")]
pub(crate) fn wire_name(format: &str) -> &str {
    split(format).0
}

/// Returns whether a reader's list of wire names includes an encoding. An entry without a manifest,
/// such as `json:`, includes all types in its format.
#[cfg(all(feature = "entities", feature = "store"))]
pub(crate) fn is_listed(accepted: &[String], codec: &str, manifest: &str) -> bool {
    let mut names = accepted.iter().filter_map(|name| name.split_once(':'));
    names.any(|name| name == (codec, manifest) || name == (codec, ""))
}

/// Decodes stored bytes. Fails if the bytes were written with another schema.
pub(crate) fn decode<M: RemoteMessage>(
    registry: &CodecRegistry,
    format: &str,
    bytes: &[u8],
) -> Result<M, DecodeError> {
    let (wire_name, hashes) = split(format);
    let local = (M::Codec::NAME, manifest_with_hashes::<M>());
    if hashes.is_some() && format.split_once(':') != Some(local) {
        check(registry, &of::<M>(), format)?;
    }
    decode_reply(registry.find(wire_name), wire_name, bytes)
}

/// Fails if this program has a different hash for a type named in `stored`. The program's hashes
/// come from the format `local_format`, whose types need not be registered, and otherwise from the
/// registry.
pub(crate) fn check(
    registry: &CodecRegistry,
    local_format: &str,
    stored: &str,
) -> Result<(), DecodeError> {
    for (wire_name, stored) in hashes(stored) {
        let declared =
            hashes(local_format).find(|(name, _)| *name == wire_name).map(|(_, hash)| hash);
        let local_hash = declared.or_else(|| registry.find(wire_name)?.schema());
        if let Some(local_hash) = local_hash.filter(|local_hash| *local_hash != stored) {
            let wire_name = wire_name.to_owned();
            return Err(DecodeError::SchemaMismatch { wire_name, stored, here: local_hash });
        }
    }
    Ok(())
}

/// Returns each wire name in a format that has a hash, together with the hash.
fn hashes(format: &str) -> impl Iterator<Item = (&str, u64)> {
    let pairs = format.split(' ').zip(format.split(' ').skip(1));
    pairs.filter_map(|(name, hash)| Some((name, u64::from_str_radix(hash, 16).ok()?)))
}

fn describe<M: 'static>(
    manifest: &str,
    schema: Option<u64>,
    encoding: Option<&Encoding<M>>,
) -> String {
    let type_hash = schema.map(|hash| format!("{hash:016x}"));
    let words = RefCell::new(Vec::from_iter([manifest.to_owned()].into_iter().chain(type_hash)));
    visit_parts(encoding, &|codec, manifest, hash| {
        words.borrow_mut().extend(hash.map(|hash| format!("{codec}:{manifest} {hash:016x}")));
        true
    });
    words.into_inner().join(" ")
}

fn newest<M: RemoteMessage>() -> Option<&'static Encoding<M>> {
    M::ENCODINGS.first()?.first()
}

/// Calls `visit` with the codec, the manifest and the schema hash of each part of a composite.
fn visit_parts<M: 'static>(
    encoding: Option<&Encoding<M>>,
    visit: &dyn Fn(&str, &str, Option<u64>) -> bool,
) {
    if let Some(visit_parts) = encoding.and_then(Encoding::are_taken) {
        visit_parts(visit);
    }
}
