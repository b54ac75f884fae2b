//! Typed access to [formats](crate::codec::format), which say how a value was written.
//!
//! Every value that another build may have written is decoded through this module. Outside a store,
//! a format contains the texts of its layouts, and therefore means the same on every node. Stores
//! keep the wire name apart from the rest of the format.

mod decoder;
mod description;
mod dropped;
mod interned;
mod reply;
#[cfg(feature = "entities")]
mod state;

use std::any::TypeId;
use std::borrow::Cow;
use std::collections::BTreeMap;

use parking_lot::RwLock;

use self::decoder::Decoder;
#[cfg(feature = "entities")]
pub(crate) use self::decoder::SeriesDecoder;
pub(crate) use self::description::{Described, Description};
#[cfg(any(feature = "entities", feature = "store"))]
pub(crate) use self::dropped::decode_watching;
pub(crate) use self::dropped::{MessageCheck, check_decoding, decode_message};
pub(crate) use self::interned::{Interned, Supplier};
pub(crate) use self::reply::decode_success;
#[cfg(feature = "entities")]
pub(crate) use self::state::{State, StateWriter, check_encoded, decode_state, encode_state};
pub(crate) use crate::codec::format::{Conversion, Descriptor, KeptFields, LocalTypes, Usage};
use crate::codec::{CodecRegistry, DecodeError, RemoteMessage, stored_format};

/// A decoded value, with what its conversion has found.
#[cfg_attr(not(feature = "entities"), allow(dead_code))]
pub(crate) struct Decoded<M> {
    pub(crate) value: M,
    pub(crate) kept: Option<KeptFields>,
    /// Whether the value had a field or variant that this build neither has nor ignores.
    pub(crate) has_dropped: bool,
}

/// Returns the format of an `M` that is encoded with the type's own codec.
#[cfg(any(feature = "admin", feature = "entities", feature = "store"))]
pub(crate) fn of<M: RemoteMessage>() -> &'static str {
    spellings::<M>()[0]
}

/// Returns this build's format of an `M`, the same format without the word `!exact`, which some
/// stored values lack, and the format that other nodes are sent.
fn spellings<M: RemoteMessage>() -> [&'static str; 3] {
    // The leak is bounded: there is a single entry for each type that the program stores.
    static CACHE: RwLock<BTreeMap<TypeId, [&'static str; 3]>> = RwLock::new(BTreeMap::new());
    if let Some(cached) = CACHE.read().get(&TypeId::of::<M>()) {
        return *cached;
    }
    // Tracing runs the type's code, so it must not hold the lock.
    let descriptor = const { Descriptor::of::<M>() };
    // A composite may prefer another encoding than bincode.
    let preferred = M::MADE.and_then(|_| M::ENCODINGS.first()?.first());
    let sent = preferred.map_or(&descriptor, |encoding| encoding.descriptor()).sent_format();
    let formats = [descriptor.format(), stored_format::<M>(), sent];
    *CACHE.write().entry(TypeId::of::<M>()).or_insert_with(|| formats.map(|it| &*it.leak()))
}

/// Returns the format of an `M` that is encoded with `codec`.
#[cfg(any(feature = "entities", feature = "store"))]
pub(crate) fn with_codec<M: RemoteMessage>(codec: &str) -> String {
    [codec, ":", without_codec::<M>()].concat()
}

/// Like [`with_codec`], but for a value that goes to other nodes instead of a store.
pub(crate) fn sent_with_codec<M: RemoteMessage>(codec: &str) -> Cow<'static, str> {
    let [.., sent] = spellings::<M>();
    if sent.strip_prefix(codec).is_some_and(|rest| rest.starts_with(':')) {
        return sent.into();
    }
    [codec, ":", sent.split_once(':').unwrap_or_default().1].concat().into()
}

/// Returns the format of `M` without the codec and its colon.
#[cfg(any(feature = "entities", feature = "store"))]
pub(crate) fn without_codec<M: RemoteMessage>() -> &'static str {
    of::<M>().split_once(':').unwrap_or_default().1
}

/// Returns whether `format` is this build's format of an `M`, in any of its spellings.
pub(crate) fn is_own<M: RemoteMessage>(format: &str) -> bool {
    let Some((_, rest)) = format.split_once(':') else { return false };
    spellings::<M>().iter().any(|own| own.split_once(':').is_some_and(|(_, own)| own == rest))
}

/// Returns a format that leaves room for its value in a message of at most `max_message` bytes.
pub(crate) fn fit(format: &str, max_message: usize) -> Cow<'_, str> {
    crate::codec::format::fit_format(format, max_message / 4)
}

/// Splits a format into its wire name and its other words, if any.
pub(crate) fn split(format: &str) -> (&str, Option<&str>) {
    format.split_once(' ').map_or((format, None), |(name, words)| (name, Some(words)))
}

/// Reverses [`split`].
#[cfg(any(feature = "entities", feature = "store"))]
pub(crate) fn join(wire_name: &str, words: Option<&str>) -> String {
    words.map_or_else(|| wire_name.to_owned(), |words| format!("{wire_name} {words}"))
}

/// Returns the first word of a format.
pub(crate) fn wire_name(format: &str) -> &str {
    split(format).0
}

/// Returns whether a reader's list of wire names includes an encoding. An entry without a manifest,
/// such as `json:`, includes all types in its format.
#[cfg(feature = "entities")]
pub(crate) fn is_listed(accepted: &[String], codec: &str, manifest: &str) -> bool {
    let mut names = accepted.iter().filter_map(|name| name.split_once(':'));
    names.any(|name| name == (codec, manifest) || name == (codec, ""))
}

/// Decodes a stored value that the caller does not write back.
#[cfg(any(feature = "entities", feature = "store"))]
pub(crate) fn decode<M: RemoteMessage>(
    registry: &CodecRegistry,
    format: &str,
    bytes: &[u8],
) -> Result<M, DecodeError> {
    decode_for(Usage::Stored, registry, format, bytes).map(|decoded| decoded.value)
}

/// Decodes a value through its writer's layout. Fails if the value would be misread.
pub(crate) fn decode_for<M: RemoteMessage>(
    usage: Usage,
    registry: &CodecRegistry,
    format: &str,
    bytes: &[u8],
) -> Result<Decoded<M>, DecodeError> {
    Decoder::new(usage, registry, format)?.decode(bytes)
}

/// Decides how the values of a format are read as an `M`.
pub(crate) fn plan<M: RemoteMessage>(
    usage: Usage,
    registry: &CodecRegistry,
    format: &str,
) -> Result<Option<Conversion>, DecodeError> {
    if is_own::<M>(format) {
        return Ok(None);
    }
    LocalTypes { registry, own: &[descriptor::<M>()] }.plan(format, usage)
}

/// Returns the descriptor of `M` for [`LocalTypes`].
pub(crate) fn descriptor<M: RemoteMessage>() -> Descriptor {
    // The first lookup publishes the shapes of a composite.
    M::ENTRY("");
    const { Descriptor::of::<M>() }
}

/// Fails if a later build could misread a stored `M` without an error.
///
/// Also publishes the shapes of a composite, without which its stored values have no field names.
#[cfg(any(feature = "entities", feature = "store"))]
pub(crate) fn check_storable<M: RemoteMessage>() -> Result<(), crate::codec::CodecError> {
    descriptor::<M>().check_storable()
}

/// Returns stored bytes as the registry's types would encode them, for a reader without Rust types.
#[cfg(feature = "entities")]
pub(crate) fn to_local<'a>(
    usage: Usage,
    registry: &CodecRegistry,
    format: &str,
    bytes: &'a [u8],
) -> Result<Cow<'a, [u8]>, DecodeError> {
    convert(LocalTypes::registered(registry).plan_layouts(format, usage)?.as_ref(), bytes)
}

/// Applies a conversion, if there is one.
pub(crate) fn convert<'a>(
    conversion: Option<&Conversion>,
    bytes: &'a [u8],
) -> Result<Cow<'a, [u8]>, DecodeError> {
    conversion.map_or(Ok(bytes.into()), |conversion| Ok(conversion.apply(bytes)?.bytes.into()))
}
