//! Composite messages: a `Result`, `Option` or `Vec` of other messages.
//!
//! Composites are not in any registry, because the caller of an ask knows the reply type, and an
//! actor declares the types that it accepts. A composite's manifest contains a hash of its
//! container type and its parts' manifests.
//!
//! Each part may be sent in an older version, so a composite has a version for each combination of
//! part versions. The sender uses the first version whose parts the peer accepts. The receiver can
//! decode every version whose parts the program can convert.

use std::any::{Any, TypeId, type_name};
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::bincode::{ReadError, Values};
use super::encoding::Accepts;
use super::macros::Linked;
use super::part::Write;
use super::{
    Bincode, Codec, CodecEntry, CodecError, CodecFault, Encoding, Origin, RemoteMessage,
    catch_panic, decode_reply,
};
use crate::hash;

/// A composite message type with one or two part types.
trait Composite: RemoteMessage + Serialize + DeserializeOwned {
    /// The number of versions in which each part can be sent; 1 for an absent second part.
    const PART_VERSIONS: [usize; 2];
    /// The manifests of the versions that can be sent, newest first. Unused slots are zeroed.
    const NAMES: [Name; MAX_VERSIONS];

    /// Builds the composite from a reply that has the type of a part.
    const FROM_PART: FromPart<Self>;

    /// Appends the message to `out`, with the parts encoded in the given versions.
    fn write(&self, versions: [usize; 2], out: &mut Vec<u8>) -> Result<(), CodecFault>;

    /// Returns whether a peer accepts the parts in the given versions.
    fn parts_accepted(versions: [usize; 2], accepts: Accepts<'_>) -> bool;

    /// Returns the versions that can be decoded.
    fn decodable_versions() -> Vec<DecodableVersion<Self>>;
}

macro_rules! composite {
    (
        $($part:ident $index:tt),* => $message:ty,
        $kind:literal, $is_failure:expr, $error_text:expr, $write:expr, $decodable:expr,
        $from_part:expr
    ) => {
        impl<$($part),*> RemoteMessage for $message
        where
            $($part: RemoteMessage + Serialize + DeserializeOwned),*
        {
            const MANIFEST: &'static str = SendableVersion::<Self, 0>::NAME;
            type Codec = Bincode;
            const ENCODINGS: &'static [&'static [Encoding<Self>]] = encodings::<Self>();
            const IS_FAILURE: fn(&Self) -> bool = $is_failure;
            const WORDS: fn(&Self) -> Option<String> = $error_text;
            const MADE: Option<MadeOf<Self>> = Some(composite_support());
            const ENTRY: fn(&str) -> Option<&'static CodecEntry> = entry::<Self>;
        }

        impl<$($part),*> Composite for $message
        where
            $($part: RemoteMessage + Serialize + DeserializeOwned),*
        {
            const PART_VERSIONS: [usize; 2] = {
                let mut counts = [1; 2];
                $(counts[$index] = sendable_versions::<$part>();)*
                counts
            };
            const NAMES: [Name; MAX_VERSIONS] = {
                let mut names = [[0; NAME_BYTES]; MAX_VERSIONS];
                let mut slot = 0;
                while slot < version_count(Self::PART_VERSIONS) {
                    let versions = part_versions(slot, Self::PART_VERSIONS);
                    names[slot] =
                        composite_name($kind, &[$(manifest::<$part>(versions[$index])),*]);
                    slot += 1;
                }
                names
            };

            const FROM_PART: FromPart<Self> = $from_part;

            fn write(&self, versions: [usize; 2], out: &mut Vec<u8>) -> Result<(), CodecFault> {
                let write: fn(&Self, [usize; 2], &mut Vec<u8>) -> Result<(), CodecFault> = $write;
                write(self, versions, out)
            }

            fn parts_accepted(versions: [usize; 2], accepts: Accepts<'_>) -> bool {
                $(is_accepted::<$part>(versions[$index], accepts))&&*
            }

            fn decodable_versions() -> Vec<DecodableVersion<Self>> {
                let decodable: fn(&'static str) -> Vec<DecodableVersion<Self>> = $decodable;
                decodable($kind)
            }
        }
    };
}

composite!(
    T 0, E 1 => Result<T, E>,
    "Result",
    Result::is_err,
    |result| result.as_ref().err().and_then(E::WORDS),
    |result, [ok_version, err_version], out| {
        out.push(u8::from(result.is_err()));
        match result {
            Ok(part) => write(part, ok_version, out),
            Err(part) => write(part, err_version, out),
        }
    },
    |kind| {
        let errors = decodable_part_versions::<E>();
        let with_each = |ok: DecodableVersion<T>| {
            let with = move |err: &DecodableVersion<E>| {
                let names = [&*ok.name, &*err.name];
                let ok = ok.clone();
                let err = err.clone();
                DecodableVersion::new(kind, &names, move |values| {
                    if values.read()? {
                        (err.read)(values).map(Err)
                    } else {
                        (ok.read)(values).map(Ok)
                    }
                })
            };
            errors.iter().map(with).collect::<Vec<_>>()
        };
        decodable_part_versions::<T>().into_iter().flat_map(with_each).collect()
    },
    |_, _, _| None
);

composite!(
    T 0 => Option<T>,
    "Option",
    |_| false,
    |_| None,
    |option, [version, _], out| {
        out.push(u8::from(option.is_some()));
        option.iter().try_for_each(|part| write(part, version, out))
    },
    |kind| {
        let with = |part: DecodableVersion<T>| {
            DecodableVersion::new(kind, &[&*part.name.clone()], move |values| {
                if values.read()? { (part.read)(values).map(Some) } else { Ok(None) }
            })
        };
        decodable_part_versions::<T>().into_iter().map(with).collect()
    },
    |found, wire_name, bytes| {
        let is_unit = || decode_reply::<()>(found, wire_name, bytes).is_ok();
        let part = decode_reply::<T>(found, wire_name, bytes).ok();
        (part.is_some() || is_unit()).then_some(part)
    }
);

composite!(
    T 0 => Vec<T>,
    "Vec",
    |_| false,
    |_| None,
    |list, [version, _], out| {
        write(&(list.len() as u64), 0, out)?;
        list.iter().try_for_each(|part| write(part, version, out))
    },
    |kind| {
        let with = |part: DecodableVersion<T>| {
            DecodableVersion::new(kind, &[&*part.name.clone()], move |values| {
                values.list(&*part.read)
            })
        };
        decodable_part_versions::<T>().into_iter().map(with).collect()
    },
    |_, _, _| None
);

/// A function that decodes a message by wire name, or returns `None` if the name is not a version
/// of `M`.
type DecodeNamed<M> = fn(&str, &[u8]) -> Option<Result<M, CodecError>>;

/// A function that converts a reply of another type into an `M`, given its registry entry, wire
/// name and bytes. An `Option<T>` accepts a `T` and `()`, which is how other languages reply.
type FromPart<M> = fn(Option<&'static CodecEntry>, &str, &[u8]) -> Option<M>;

/// The additional encoding and decoding support of a composite message type.
pub struct MadeOf<M: 'static> {
    decodable_versions: fn() -> Vec<DecodableVersion<M>>,
    decode: DecodeNamed<M>,
    pub(super) from_part: FromPart<M>,
    /// The JSON encoding for untyped callers, if the `json` feature is enabled.
    #[doc(hidden)]
    pub in_json: Option<&'static Encoding<M>>,
}

const fn composite_support<M: Composite>() -> MadeOf<M> {
    #[cfg(feature = "json")]
    let in_json = Some(AllVersions::<M>::IN_JSON);
    #[cfg(not(feature = "json"))]
    let in_json = None;
    MadeOf {
        decodable_versions: M::decodable_versions,
        decode: decode_named,
        from_part: M::FROM_PART,
        in_json,
    }
}

impl<M: 'static> fmt::Debug for MadeOf<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MadeOf({})", type_name::<M>())
    }
}

/// Decodes a composite by wire name. Returns `None` if `M` is not a composite or the name is not a
/// version of `M`.
pub(super) fn decode<M: RemoteMessage>(
    wire_name: &str,
    bytes: &[u8],
) -> Option<Result<M, CodecError>> {
    (M::MADE?.decode)(wire_name, bytes)
}

fn decode_named<M: Composite>(wire_name: &str, bytes: &[u8]) -> Option<Result<M, CodecError>> {
    let (codec, manifest) = wire_name.split_once(':')?;
    #[cfg(feature = "json")]
    if (codec, manifest) == (<CompositeJson as Codec<M>>::NAME, M::MANIFEST) {
        let decoded = catch_panic(|| CompositeJson::decode(bytes));
        let to_error = |fault| CodecError { manifest: M::MANIFEST, codec: "json", fault };
        return Some(decoded.map_err(to_error));
    }
    let codec = Some(<Bincode as Codec<M>>::NAME).filter(|bincode| *bincode == codec)?;
    let version =
        version_cache::<M>()?.versions.iter().find(|version| *version.name == *manifest)?;
    let decoded = catch_panic(|| Values::decode(bytes, &*version.read));
    Some(decoded.map_err(|fault| CodecError { manifest: &version.name, codec, fault }))
}

/// A decodable version of a message: the manifest and the decoder.
struct DecodableVersion<M> {
    name: Arc<str>,
    read: Arc<ReadPart<M>>,
}

type ReadPart<M> = dyn Fn(&mut Values<'_>) -> Result<M, ReadError> + Send + Sync;

impl<M> DecodableVersion<M> {
    fn new(
        kind: &str,
        parts: &[&str],
        read: impl Fn(&mut Values<'_>) -> Result<M, ReadError> + Send + Sync + 'static,
    ) -> Self {
        Self { name: name_as_str(&composite_name(kind, parts)).into(), read: Arc::new(read) }
    }
}

impl<M> Clone for DecodableVersion<M> {
    fn clone(&self) -> Self {
        Self { name: Arc::clone(&self.name), read: Arc::clone(&self.read) }
    }
}

/// Returns the versions from which a part can be decoded, starting with the part's current version.
fn decodable_part_versions<T: RemoteMessage + DeserializeOwned>() -> Vec<DecodableVersion<T>> {
    if let Some(composite) = T::MADE {
        return (composite.decodable_versions)();
    }
    let mut versions: Vec<DecodableVersion<T>> =
        vec![DecodableVersion { name: T::MANIFEST.into(), read: Arc::new(|values| values.read()) }];
    for entry in inventory::iter::<Linked>().flat_map(|table| (table.0)()) {
        let is_new = versions.iter().all(|version| *version.name != *entry.manifest());
        if let Some(read) = entry.part().filter(|_| is_new) {
            versions.push(DecodableVersion { name: entry.manifest().into(), read: Arc::new(read) });
        }
    }
    versions
}

/// The decodable versions and codec entries of a composite type, computed once per process.
struct VersionCache<M: 'static> {
    versions: Vec<DecodableVersion<M>>,
    entries: OnceLock<Vec<CodecEntry>>,
}

fn version_cache<M: Composite>() -> Option<&'static VersionCache<M>> {
    static CACHES: RwLock<BTreeMap<TypeId, &'static (dyn Any + Send + Sync)>> =
        RwLock::new(BTreeMap::new());
    let type_id = TypeId::of::<M>();
    let found = CACHES.read().unwrap_or_else(PoisonError::into_inner).get(&type_id).copied();
    let cache = found.unwrap_or_else(|| {
        let cache = Box::new(VersionCache::<M> {
            versions: M::decodable_versions(),
            entries: OnceLock::new(),
        });
        // The leak is bounded, because there is a single value per composite type in the program.
        let mut caches = CACHES.write().unwrap_or_else(PoisonError::into_inner);
        *caches.entry(type_id).or_insert_with(|| Box::leak(cache))
    });
    cache.downcast_ref()
}

/// Returns the codec entry with which an actor decodes a composite with this wire name.
fn entry<M: Composite>(wire_name: &str) -> Option<&'static CodecEntry> {
    let cache = version_cache::<M>()?;
    let entries = cache.entries.get_or_init(|| {
        let to_entry = |(entry, version): (fn(&'static str) -> _, &'static DecodableVersion<M>)| {
            entry(&version.name)
        };
        let entries = AllVersions::<M>::ENTRIES.into_iter().zip(&cache.versions).map(to_entry);
        #[cfg(feature = "json")]
        let entries =
            entries.chain([CodecEntry::reading::<M, CompositeJson, ()>(M::MANIFEST, ORIGIN)]);
        entries.collect()
    });
    let name = wire_name.split_once(':')?;
    entries.iter().find(|entry| entry.key() == name)
}

/// The codec for a single version of a composite. `AT` indexes the sendable versions when encoding,
/// and the decodable versions when decoding.
struct Version<const AT: usize>;

impl<M: Composite, const AT: usize> Codec<M> for Version<AT> {
    const NAME: &'static str = <Bincode as Codec<M>>::NAME;

    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        encode(message, AT, out)
    }

    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        decode_version(AT, bytes)
    }
}

fn encode<M: Composite>(message: &M, index: usize, out: &mut Vec<u8>) -> Result<(), CodecFault> {
    let start = out.len();
    message.write(part_versions(index, M::PART_VERSIONS), out)?;
    let limit = Bincode::MAX_BYTES;
    if out.len() - start > limit { Err(CodecFault::TooLarge { limit }) } else { Ok(()) }
}

fn decode_version<M: Composite>(index: usize, bytes: &[u8]) -> Result<M, CodecFault> {
    let version = version_cache::<M>().and_then(|cache| cache.versions.get(index));
    let version =
        version.ok_or_else(|| CodecFault::decode("unknown version of the composite message"))?;
    Values::decode(bytes, &*version.read)
}

/// The codec for composites in serde's standard JSON representation, for untyped callers.
#[cfg(feature = "json")]
struct CompositeJson;

#[cfg(feature = "json")]
impl<M: Serialize + DeserializeOwned> Codec<M> for CompositeJson {
    const NAME: &'static str = "json";

    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        serde_json::to_writer(out, message).map_err(CodecFault::encode)
    }

    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        let mut json = serde_json::Deserializer::from_slice(bytes);
        let message = super::guard::deserialize(&mut json, bytes.len())?;
        json.end().map_err(CodecFault::decode)?;
        Ok(message)
    }
}

/// The constants of the composite version at index `AT` among the sendable versions.
struct SendableVersion<M, const AT: usize>(PhantomData<M>);

impl<M: Composite, const AT: usize> SendableVersion<M, AT> {
    const BYTES: Name = M::NAMES[AT];
    const NAME: &'static str = name_as_str(&Self::BYTES);
    const ENCODING: Encoding<M> = {
        let encoding = if AT > 0 && AT < version_count(M::PART_VERSIONS) {
            Encoding::new::<Version<AT>>(Self::NAME, None)
        } else {
            Encoding::new::<Bincode>(Self::NAME, None)
        };
        encoding.into_composite(|accepts| {
            M::parts_accepted(part_versions(AT, M::PART_VERSIONS), accepts)
        })
    };
    const ENTRY: fn(&'static str) -> CodecEntry = |name| match AT {
        0 => CodecEntry::reading::<M, Bincode, ()>(name, ORIGIN),
        _ => CodecEntry::reading::<M, Version<AT>, ()>(name, ORIGIN),
    };
}

macro_rules! each_version {
    ($item:ident: $($index:literal)*) => { [$(SendableVersion::<M, $index>::$item),*] };
    ($item:ident) => { each_version!($item: 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15) };
}

struct AllVersions<M>(PhantomData<M>);

impl<M: Composite> AllVersions<M> {
    const ENTRIES: [fn(&'static str) -> CodecEntry; MAX_VERSIONS] = each_version!(ENTRY);
    const ENCODINGS: [Encoding<M>; MAX_VERSIONS] = each_version!(ENCODING);
    const LISTS: [&'static [Encoding<M>]; MAX_VERSIONS] = {
        let mut rest: &'static [Encoding<M>] = &Self::ENCODINGS;
        let mut lists: [&'static [Encoding<M>]; MAX_VERSIONS] = [&[]; MAX_VERSIONS];
        let mut index = 0;
        while index < MAX_VERSIONS {
            (lists[index], rest) = rest.split_at(1);
            index += 1;
        }
        lists
    };
    const ALL: &'static [&'static [Encoding<M>]] = &Self::LISTS;
    #[cfg(feature = "json")]
    const IN_JSON: &'static Encoding<M> = &Encoding::new::<CompositeJson>(M::MANIFEST, None);
    /// The encodings of a type without older versions. Most types have none, and this constant
    /// avoids compiling code for the unused versions.
    const SINGLE_VERSION: &'static [&'static [Encoding<M>]] =
        &[&[SendableVersion::<M, 0>::ENCODING]];
}

const fn encodings<M: Composite>() -> &'static [&'static [Encoding<M>]] {
    match version_count(M::PART_VERSIONS) {
        1 => AllVersions::<M>::SINGLE_VERSION,
        count => AllVersions::<M>::ALL.split_at(count).0,
    }
}

/// Returns the number of versions in which a type can be sent as a part.
const fn sendable_versions<T: RemoteMessage>() -> usize {
    let mut count = 1;
    while count < T::ENCODINGS.len() && part_encoder(T::ENCODINGS[count]).is_some() {
        count += 1;
    }
    count
}

/// Returns the first part encoder among the formats of a version.
const fn part_encoder<T: 'static>(mut formats: &[Encoding<T>]) -> Option<Write<T>> {
    while let Some((format, others)) = formats.split_first() {
        if format.part().is_some() {
            return format.part();
        }
        formats = others;
    }
    None
}

fn write<T>(part: &T, version: usize, out: &mut Vec<u8>) -> Result<(), CodecFault>
where
    T: RemoteMessage + Serialize + DeserializeOwned,
{
    match T::ENCODINGS.get(version).and_then(|formats| part_encoder(formats)) {
        Some(write) if version > 0 => write(part, out),
        _ => Bincode::encode(part, out),
    }
}

fn is_accepted<T: RemoteMessage>(version: usize, accepts: Accepts<'_>) -> bool {
    let formats = T::ENCODINGS.get(version).copied().unwrap_or_default();
    formats.iter().any(|format| format.is_accepted(accepts))
}

const fn manifest<T: RemoteMessage>(version: usize) -> &'static str {
    if version == 0 { T::MANIFEST } else { T::ENCODINGS[version][0].manifest() }
}

/// Returns the number of versions of a composite, given the version counts of its parts.
const fn version_count([first, second]: [usize; 2]) -> usize {
    let count = first * second;
    if count < MAX_VERSIONS { count } else { MAX_VERSIONS }
}

/// Returns the version of each part for the composite version at index `index`.
const fn part_versions(index: usize, counts: [usize; 2]) -> [usize; 2] {
    [index / counts[1], index % counts[1]]
}

/// Builds a composite's manifest: the `MADE` prefix, followed by a hash of the container kind and
/// the parts' manifests.
const fn composite_name(kind: &str, parts: &[&str]) -> Name {
    let mut hash = hash::add(hash::EMPTY, kind.as_bytes());
    let mut index = 0;
    while index < parts.len() {
        hash = hash::add(hash::add(hash, b":"), parts[index].as_bytes());
        index += 1;
    }
    let mut name = [0; NAME_BYTES];
    let mut index = 0;
    while index < name.len() {
        name[index] = if index < MADE.len() {
            MADE.as_bytes()[index]
        } else {
            let shift = 4 * (name.len() - 1 - index);
            b"0123456789abcdef"[((hash >> shift) & 0xf) as usize]
        };
        index += 1;
    }
    name
}

const fn name_as_str(name: &Name) -> &str {
    match std::str::from_utf8(name) {
        Ok(name) => name,
        Err(_) => panic!("composite manifests are ASCII"),
    }
}

/// Converts a composite written in Rust-like syntax, such as `json:Option<shop.v1.AddItem>`, into
/// its wire name. Returns `None` if the input is not a valid composite.
#[doc(hidden)]
pub fn spelled(wire_name: &str) -> Option<String> {
    let (codec, expression) =
        wire_name.split_once(':').filter(|_| wire_name.len() <= MAX_TYPE_EXPRESSION_BYTES)?;
    let (manifest, rest) = parse_type(expression)?;
    (rest.is_empty() && manifest.starts_with(MADE)).then(|| format!("{codec}:{manifest}"))
}

/// Parses the first type in `expression`, and returns the type's manifest and the remaining text.
fn parse_type(expression: &str) -> Option<(String, &str)> {
    let end = expression.find(['<', ',', '>']).unwrap_or(expression.len());
    let word = expression[..end].trim();
    let mut rest = &expression[end..];
    if !rest.starts_with('<') {
        let builtin = format!("tellwire.v1.{}", if word == "()" { "unit" } else { word });
        let is_builtin = super::PLAIN.iter().any(|entry| entry.manifest() == builtin);
        return Some((if is_builtin { builtin } else { word.to_owned() }, rest));
    }
    let mut manifests = Vec::new();
    while let Some(next) = rest.strip_prefix(if manifests.is_empty() { '<' } else { ',' }) {
        let (part, after) = parse_type(next)?;
        manifests.push(part);
        rest = after;
    }
    let parts: Vec<&str> = manifests.iter().map(String::as_str).collect();
    let is_composite = matches!((word, parts.len()), ("Result", 2) | ("Option" | "Vec", 1));
    let rest = rest.strip_prefix('>').filter(|_| is_composite)?.trim_start();
    Some((name_as_str(&composite_name(word, &parts)).to_owned(), rest))
}

type Name = [u8; NAME_BYTES];

/// The prefix of all composite manifests.
#[doc(hidden)]
pub const MADE: &str = "tellwire.v1.made.";
const NAME_BYTES: usize = MADE.len() + 16;
/// The maximum number of versions of a composite. Older versions beyond this limit are not sent.
const MAX_VERSIONS: usize = 16;
/// The maximum input length of `spelled` in bytes, which also bounds the recursion depth.
const MAX_TYPE_EXPRESSION_BYTES: usize = 1024;
const ORIGIN: Origin = Origin::new(file!(), line!(), module_path!());

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::decode_reply;

    #[test]
    fn composite_types_have_distinct_manifests() {
        let names = [
            <Result<(), ()>>::MANIFEST,
            <Result<u8, String>>::MANIFEST,
            <Result<String, u8>>::MANIFEST,
            <Result<Result<u8, u8>, u8>>::MANIFEST,
            <Option<u8>>::MANIFEST,
            <Vec<u8>>::MANIFEST,
        ];
        assert_eq!(
            names[0], "tellwire.v1.made.0d537324c82037b6",
            "the manifest is part of the wire format"
        );
        for (index, name) in names.iter().enumerate() {
            assert!(name.starts_with(MADE) && !names[..index].contains(name), "{name}");
        }
    }

    #[test]
    fn composite_name_is_parsed_from_rust_syntax() {
        let parse = |text: &str| spelled(&format!("json:{text}"));
        let wire_name = |manifest: &str| Some(format!("json:{manifest}"));
        assert_eq!(parse("Result<(), ()>"), wire_name(<Result<(), ()>>::MANIFEST));
        assert_eq!(parse("Option< Vec<u8> >"), wire_name(<Option<Vec<u8>>>::MANIFEST));
        assert_eq!(parse("Vec<made.v2.Price>"), wire_name(<Vec<Price>>::MANIFEST));
        let nested = "Vec<".repeat(100_000);
        for text in
            ["made.v2.Price", "", "Vec", "Vec<u8", "Vec<u8>>", "Vec<u8,u8>", "Box<u8>", &nested]
        {
            assert_eq!(parse(text), None);
        }
    }

    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Price(u64);

    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Euros(u8);

    impl From<Euros> for Price {
        fn from(old: Euros) -> Self {
            Self(100 * u64::from(old.0))
        }
    }

    impl From<&Price> for Euros {
        fn from(new: &Price) -> Self {
            Self(u8::try_from(new.0 / 100).unwrap())
        }
    }

    crate::remote_messages! {
        table PRICES, codec = Bincode;
        "made.v2.Price" => Price { until understood "made.v1.Price" => Euros },
        "made.v1.Price" => Euros as Price,
    }

    type Prices = Result<Vec<Option<Price>>, Price>;

    #[test]
    fn composite_has_version_for_each_combination_of_part_versions() {
        let name = |kind, parts: &[&str]| name_as_str(&composite_name(kind, parts)).to_owned();
        let list = |part| name("Vec", &[&name("Option", &[part])]);
        let new = "made.v2.Price";
        let old = "made.v1.Price";
        let versions = [(new, new), (new, old), (old, new), (old, old)];
        let expected = versions.map(|(ok, err)| name("Result", &[&list(ok), err]));
        assert_eq!(
            Prices::ENCODINGS.iter().map(|formats| formats[0].manifest()).collect::<Vec<_>>(),
            expected
        );
        assert_eq!(<Result<u8, String>>::ENCODINGS.len(), 1);
        assert_eq!(PRICES.len(), 2);
    }

    #[test]
    fn old_composite_version_encodes_like_old_types_and_round_trips() {
        let prices = || -> Prices { Ok(vec![None, Some(Price(300))]) };
        let euros: Result<Vec<Option<Euros>>, Euros> = Ok(vec![None, Some(Euros(3))]);
        let mut written = Vec::new();
        let mut expected = Vec::new();
        Prices::ENCODINGS[3][0].encode(&prices(), &mut written).unwrap();
        Bincode::encode(&euros, &mut expected).unwrap();
        assert_eq!(written, expected);
        for version in Prices::ENCODINGS {
            let encoding = &version[0];
            let mut bytes = Vec::new();
            encoding.encode(&prices(), &mut bytes).unwrap();
            let name = format!("bincode:{}", encoding.manifest());
            assert_eq!(decode_reply(None, &name, &bytes), Ok(prices()), "{name}");
            let entry = Prices::ENTRY(&name).unwrap();
            assert_eq!(entry.decode(&bytes), Ok(prices()), "{name}");
        }
    }

    #[test]
    fn old_version_list_rejects_length_that_does_not_match_input() {
        let name = format!("bincode:{}", <Vec<Price>>::ENCODINGS[1][0].manifest());
        let decode = |bytes: &[u8]| {
            decode_reply::<Vec<Price>>(None, &name, bytes).map_err(|error| error.to_string())
        };
        assert_eq!(decode(&[2, 1, 2]), Ok(vec![Price(100), Price(200)]));
        assert!(decode(&[2, 1]).unwrap_err().contains("1 more bytes"));
        assert!(decode(&[1, 1, 1]).unwrap_err().contains("1 bytes follow"));
        assert!(decode(&[253, 255, 255, 255, 255, 255, 255, 255, 255]).is_err());
    }
}
