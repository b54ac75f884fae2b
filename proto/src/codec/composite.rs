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

use super::bincode::{Unread, Values};
use super::encoding::Takes;
use super::macros::Linked;
use super::part::Write;
use super::{
    Bincode, Codec, CodecEntry, CodecError, CodecFault, Encoding, Origin, RemoteMessage,
    catch_panic,
};
use crate::hash;

/// A composite message type with one or two part types.
trait Made: RemoteMessage + Serialize + DeserializeOwned {
    /// The number of versions in which each part can be sent; 1 for an absent second part.
    const SENT: [usize; 2];
    /// The manifests of the versions that can be sent, newest first. Unused slots are zeroed.
    const NAMES: [Name; MOST];

    /// Appends the message to `out`, with the parts encoded in the given versions.
    fn write(&self, versions: [usize; 2], out: &mut Vec<u8>) -> Result<(), CodecFault>;

    /// Returns whether a peer accepts the parts in the given versions.
    fn are_taken(versions: [usize; 2], takes: Takes<'_>) -> bool;

    /// Returns the versions that can be decoded.
    fn readable() -> Vec<Readable<Self>>;
}

macro_rules! made {
    ($($of:ident $at:tt),* => $message:ty, $kind:literal, $is_failure:expr, $words:expr, $write:expr, $readable:expr) => {
        impl<$($of),*> RemoteMessage for $message
        where
            $($of: RemoteMessage + Serialize + DeserializeOwned),*
        {
            const MANIFEST: &'static str = Sent::<Self, 0>::NAME;
            type Codec = Bincode;
            const ENCODINGS: &'static [&'static [Encoding<Self>]] = encodings::<Self>();
            const IS_FAILURE: fn(&Self) -> bool = $is_failure;
            const WORDS: fn(&Self) -> Option<String> = $words;
            const MADE: Option<MadeOf<Self>> = Some(made_of());
            const ENTRY: fn(&str) -> Option<&'static CodecEntry> = entry::<Self>;
        }

        impl<$($of),*> Made for $message
        where
            $($of: RemoteMessage + Serialize + DeserializeOwned),*
        {
            const SENT: [usize; 2] = {
                let mut sent = [1; 2];
                $(sent[$at] = sent_versions::<$of>();)*
                sent
            };
            const NAMES: [Name; MOST] = {
                let (mut names, mut at) = ([[0; NAME]; MOST], 0);
                while at < count(Self::SENT) {
                    let versions = split(at, Self::SENT);
                    names[at] = name($kind, &[$(manifest::<$of>(versions[$at])),*]);
                    at += 1;
                }
                names
            };

            fn write(&self, versions: [usize; 2], out: &mut Vec<u8>) -> Result<(), CodecFault> {
                let write: fn(&Self, [usize; 2], &mut Vec<u8>) -> Result<(), CodecFault> = $write;
                write(self, versions, out)
            }

            fn are_taken(versions: [usize; 2], takes: Takes<'_>) -> bool {
                $(is_taken::<$of>(versions[$at], takes))&&*
            }

            fn readable() -> Vec<Readable<Self>> {
                let readable: fn(&'static str) -> Vec<Readable<Self>> = $readable;
                readable($kind)
            }
        }
    };
}

made!(
    T 0, E 1 => Result<T, E>,
    "Result",
    Result::is_err,
    |result| result.as_ref().err().and_then(E::WORDS),
    |result, [good, bad], out| {
        out.push(u8::from(result.is_err()));
        match result {
            Ok(part) => write(part, good, out),
            Err(part) => write(part, bad, out),
        }
    },
    |kind| {
        let errors = readable::<E>();
        let with_each = |good: Readable<T>| {
            let with = move |bad: &Readable<E>| {
                let (names, good, bad) = ([&*good.name, &*bad.name], good.clone(), bad.clone());
                Readable::new(kind, &names, move |values| match values.read()? {
                    false => (good.read)(values).map(Ok),
                    true => (bad.read)(values).map(Err),
                })
            };
            errors.iter().map(with).collect::<Vec<_>>()
        };
        readable::<T>().into_iter().flat_map(with_each).collect()
    }
);

made!(
    T 0 => Option<T>,
    "Option",
    |_| false,
    |_| None,
    |option, [version, _], out| {
        out.push(u8::from(option.is_some()));
        option.iter().try_for_each(|part| write(part, version, out))
    },
    |kind| {
        let with = |part: Readable<T>| {
            Readable::new(kind, &[&*part.name.clone()], move |values| match values.read()? {
                false => Ok(None),
                true => (part.read)(values).map(Some),
            })
        };
        readable::<T>().into_iter().map(with).collect()
    }
);

made!(
    T 0 => Vec<T>,
    "Vec",
    |_| false,
    |_| None,
    |list, [version, _], out| {
        write(&(list.len() as u64), 0, out)?;
        list.iter().try_for_each(|part| write(part, version, out))
    },
    |kind| {
        let with = |part: Readable<T>| {
            Readable::new(kind, &[&*part.name.clone()], move |values| values.list(&*part.read))
        };
        readable::<T>().into_iter().map(with).collect()
    }
);

/// A function that decodes a message by wire name, or returns `None` if the name is not a version
/// of `M`.
type DecodeNamed<M> = fn(&str, &[u8]) -> Option<Result<M, CodecError>>;

/// The additional encoding and decoding support of a composite message type.
pub struct MadeOf<M: 'static> {
    readable: fn() -> Vec<Readable<M>>,
    decode: DecodeNamed<M>,
    /// The JSON encoding for untyped callers, if the `admin` feature is enabled.
    #[doc(hidden)]
    pub in_json: Option<&'static Encoding<M>>,
}

const fn made_of<M: Made>() -> MadeOf<M> {
    #[cfg(feature = "admin")]
    let in_json = Some(EachVersion::<M>::IN_JSON);
    #[cfg(not(feature = "admin"))]
    let in_json = None;
    MadeOf { readable: M::readable, decode: decode_named, in_json }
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

fn decode_named<M: Made>(wire_name: &str, bytes: &[u8]) -> Option<Result<M, CodecError>> {
    let (codec, manifest) = wire_name.split_once(':')?;
    #[cfg(feature = "admin")]
    if (codec, manifest) == (<InJson as Codec<M>>::NAME, M::MANIFEST) {
        let decoded = catch_panic(|| InJson::decode(bytes));
        let of_json = |fault| CodecError { manifest: M::MANIFEST, codec: "json", fault };
        return Some(decoded.map_err(of_json));
    }
    let codec = Some(<Bincode as Codec<M>>::NAME).filter(|bincode| *bincode == codec)?;
    let version = known::<M>()?.versions.iter().find(|version| *version.name == *manifest)?;
    let decoded = catch_panic(|| Values::decode(bytes, &*version.read));
    Some(decoded.map_err(|fault| CodecError { manifest: &version.name, codec, fault }))
}

/// A decodable version of a message: the manifest and the decoder.
struct Readable<M> {
    name: Arc<str>,
    read: Arc<ReadPart<M>>,
}

type ReadPart<M> = dyn Fn(&mut Values<'_>) -> Result<M, Unread> + Send + Sync;

impl<M> Readable<M> {
    fn new(
        kind: &str,
        of: &[&str],
        read: impl Fn(&mut Values<'_>) -> Result<M, Unread> + Send + Sync + 'static,
    ) -> Self {
        Self { name: text(&name(kind, of)).into(), read: Arc::new(read) }
    }
}

impl<M> Clone for Readable<M> {
    fn clone(&self) -> Self {
        Self { name: Arc::clone(&self.name), read: Arc::clone(&self.read) }
    }
}

/// Returns the versions from which a part can be decoded, starting with the part's current version.
fn readable<T: RemoteMessage + DeserializeOwned>() -> Vec<Readable<T>> {
    if let Some(made) = T::MADE {
        return (made.readable)();
    }
    let mut versions: Vec<Readable<T>> =
        vec![Readable { name: T::MANIFEST.into(), read: Arc::new(|values| values.read()) }];
    for entry in inventory::iter::<Linked>().flat_map(|table| (table.0)()) {
        let is_new = versions.iter().all(|version| *version.name != *entry.manifest());
        if let Some(read) = entry.part().filter(|_| is_new) {
            versions.push(Readable { name: entry.manifest().into(), read: Arc::new(read) });
        }
    }
    versions
}

/// The decodable versions and codec entries of a composite type, computed once per process.
struct Known<M: 'static> {
    versions: Vec<Readable<M>>,
    entries: OnceLock<Vec<CodecEntry>>,
}

fn known<M: Made>() -> Option<&'static Known<M>> {
    static KNOWN: RwLock<BTreeMap<TypeId, &'static (dyn Any + Send + Sync)>> =
        RwLock::new(BTreeMap::new());
    let of = TypeId::of::<M>();
    let found = KNOWN.read().unwrap_or_else(PoisonError::into_inner).get(&of).copied();
    let known = found.unwrap_or_else(|| {
        let known = Box::new(Known::<M> { versions: M::readable(), entries: OnceLock::new() });
        // The leak is bounded, because there is a single value per composite type in the program.
        let mut all = KNOWN.write().unwrap_or_else(PoisonError::into_inner);
        *all.entry(of).or_insert_with(|| Box::leak(known))
    });
    known.downcast_ref()
}

/// Returns the codec entry with which an actor decodes a composite with this wire name.
fn entry<M: Made>(wire_name: &str) -> Option<&'static CodecEntry> {
    let known = known::<M>()?;
    let entries = known.entries.get_or_init(|| {
        let of_version =
            |(entry, version): (fn(&'static str) -> _, &'static Readable<M>)| entry(&version.name);
        let entries = EachVersion::<M>::ENTRIES.into_iter().zip(&known.versions).map(of_version);
        #[cfg(feature = "admin")]
        let entries = entries.chain([CodecEntry::reading::<M, InJson, ()>(M::MANIFEST, ORIGIN)]);
        entries.collect()
    });
    let name = wire_name.split_once(':')?;
    entries.iter().find(|entry| entry.key() == name)
}

/// The codec for a single version of a composite. `AT` indexes the sendable versions when encoding,
/// and the decodable versions when decoding.
struct Version<const AT: usize>;

impl<M: Made, const AT: usize> Codec<M> for Version<AT> {
    const NAME: &'static str = <Bincode as Codec<M>>::NAME;

    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault> {
        encode(message, AT, out)
    }

    fn decode(bytes: &[u8]) -> Result<M, CodecFault> {
        decode_version(AT, bytes)
    }
}

fn encode<M: Made>(message: &M, at: usize, out: &mut Vec<u8>) -> Result<(), CodecFault> {
    let start = out.len();
    message.write(split(at, M::SENT), out)?;
    let limit = Bincode::MAX_BYTES;
    if out.len() - start > limit { Err(CodecFault::TooLarge { limit }) } else { Ok(()) }
}

fn decode_version<M: Made>(at: usize, bytes: &[u8]) -> Result<M, CodecFault> {
    let version = known::<M>().and_then(|known| known.versions.get(at));
    let version = version.ok_or_else(|| CodecFault::decode("there is no such version"))?;
    Values::decode(bytes, &*version.read)
}

/// The codec for composites in serde's standard JSON representation, for untyped callers.
#[cfg(feature = "admin")]
struct InJson;

#[cfg(feature = "admin")]
impl<M: Serialize + DeserializeOwned> Codec<M> for InJson {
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
struct Sent<M, const AT: usize>(PhantomData<M>);

impl<M: Made, const AT: usize> Sent<M, AT> {
    const BYTES: Name = M::NAMES[AT];
    const NAME: &'static str = text(&Self::BYTES);
    const ENCODING: Encoding<M> = {
        let encoding = match AT > 0 && AT < count(M::SENT) {
            true => Encoding::new::<Version<AT>>(Self::NAME, None),
            false => Encoding::new::<Bincode>(Self::NAME, None),
        };
        encoding.made(|takes| M::are_taken(split(AT, M::SENT), takes))
    };
    const ENTRY: fn(&'static str) -> CodecEntry = |name| match AT {
        0 => CodecEntry::reading::<M, Bincode, ()>(name, ORIGIN),
        _ => CodecEntry::reading::<M, Version<AT>, ()>(name, ORIGIN),
    };
}

macro_rules! each_version {
    ($what:ident: $($at:literal)*) => { [$(Sent::<M, $at>::$what),*] };
    ($what:ident) => { each_version!($what: 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15) };
}

struct EachVersion<M>(PhantomData<M>);

impl<M: Made> EachVersion<M> {
    const ENTRIES: [fn(&'static str) -> CodecEntry; MOST] = each_version!(ENTRY);
    const ENCODINGS: [Encoding<M>; MOST] = each_version!(ENCODING);
    const LISTS: [&'static [Encoding<M>]; MOST] = {
        let mut rest: &'static [Encoding<M>] = &Self::ENCODINGS;
        let (mut lists, mut at): ([&'static [Encoding<M>]; MOST], _) = ([&[]; MOST], 0);
        while at < MOST {
            (lists[at], rest) = rest.split_at(1);
            at += 1;
        }
        lists
    };
    const ALL: &'static [&'static [Encoding<M>]] = &Self::LISTS;
    #[cfg(feature = "admin")]
    const IN_JSON: &'static Encoding<M> = &Encoding::new::<InJson>(M::MANIFEST, None);
    /// The encodings of a type without older versions. Most types have none, and this constant
    /// avoids compiling code for the unused versions.
    const ONLY: &'static [&'static [Encoding<M>]] = &[&[Sent::<M, 0>::ENCODING]];
}

const fn encodings<M: Made>() -> &'static [&'static [Encoding<M>]] {
    match count(M::SENT) {
        1 => EachVersion::<M>::ONLY,
        count => EachVersion::<M>::ALL.split_at(count).0,
    }
}

/// Returns the number of versions in which a type can be sent as a part.
const fn sent_versions<T: RemoteMessage>() -> usize {
    let mut count = 1;
    while count < T::ENCODINGS.len() && part_of(T::ENCODINGS[count]).is_some() {
        count += 1;
    }
    count
}

/// Returns the first part encoder among the formats of a version.
const fn part_of<T: 'static>(mut formats: &[Encoding<T>]) -> Option<Write<T>> {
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
    match T::ENCODINGS.get(version).and_then(|formats| part_of(formats)) {
        Some(write) if version > 0 => write(part, out),
        _ => Bincode::encode(part, out),
    }
}

fn is_taken<T: RemoteMessage>(version: usize, takes: Takes<'_>) -> bool {
    let formats = T::ENCODINGS.get(version).copied().unwrap_or_default();
    formats.iter().any(|format| format.is_taken(takes))
}

const fn manifest<T: RemoteMessage>(version: usize) -> &'static str {
    if version == 0 { T::MANIFEST } else { T::ENCODINGS[version][0].manifest() }
}

/// Returns the number of versions of a composite, given the version counts of its parts.
const fn count([first, second]: [usize; 2]) -> usize {
    let count = first * second;
    if count < MOST { count } else { MOST }
}

/// Returns the version of each part for the composite version at index `at`.
const fn split(at: usize, sent: [usize; 2]) -> [usize; 2] {
    [at / sent[1], at % sent[1]]
}

/// Builds a composite's manifest: the `MADE` prefix, followed by a hash of the container kind and
/// the parts' manifests.
const fn name(kind: &str, of: &[&str]) -> Name {
    let mut hash = hash::add(hash::EMPTY, kind.as_bytes());
    let mut at = 0;
    while at < of.len() {
        hash = hash::add(hash::add(hash, b":"), of[at].as_bytes());
        at += 1;
    }
    let mut name = [0; NAME];
    let mut at = 0;
    while at < name.len() {
        name[at] = if at < MADE.len() {
            MADE.as_bytes()[at]
        } else {
            let shift = 4 * (name.len() - 1 - at);
            b"0123456789abcdef"[((hash >> shift) & 0xf) as usize]
        };
        at += 1;
    }
    name
}

const fn text(name: &Name) -> &str {
    match std::str::from_utf8(name) {
        Ok(name) => name,
        Err(_) => panic!("digits are text"),
    }
}

/// Converts a composite written in Rust-like syntax, such as `json:Option<shop.v1.AddItem>`, into
/// its wire name. Returns `None` if the input is not a valid composite.
#[doc(hidden)]
pub fn spelled(wire_name: &str) -> Option<String> {
    let (codec, made) = wire_name.split_once(':').filter(|_| wire_name.len() <= LONGEST_SPELLED)?;
    let (manifest, rest) = spelled_part(made)?;
    (rest.is_empty() && manifest.starts_with(MADE)).then(|| format!("{codec}:{manifest}"))
}

/// Parses the first type in `spelled`, and returns the type's manifest and the remaining text.
fn spelled_part(spelled: &str) -> Option<(String, &str)> {
    let end = spelled.find(['<', ',', '>']).unwrap_or(spelled.len());
    let (word, mut rest) = (spelled[..end].trim(), &spelled[end..]);
    if !rest.starts_with('<') {
        let plain = format!("tellwire.v1.{}", if word == "()" { "unit" } else { word });
        let is_plain = super::PLAIN.iter().any(|entry| entry.manifest() == plain);
        return Some((if is_plain { plain } else { word.to_owned() }, rest));
    }
    let mut of = Vec::new();
    while let Some(next) = rest.strip_prefix(if of.is_empty() { '<' } else { ',' }) {
        let (part, after) = spelled_part(next)?;
        of.push(part);
        rest = after;
    }
    let parts: Vec<&str> = of.iter().map(String::as_str).collect();
    let is_made = matches!((word, parts.len()), ("Result", 2) | ("Option" | "Vec", 1));
    let rest = rest.strip_prefix('>').filter(|_| is_made)?.trim_start();
    Some((text(&name(word, &parts)).to_owned(), rest))
}

type Name = [u8; NAME];

/// The prefix of all composite manifests.
#[doc(hidden)]
pub const MADE: &str = "tellwire.v1.made.";
const NAME: usize = MADE.len() + 16;
/// The maximum number of versions of a composite. Older versions beyond this limit are not sent.
const MOST: usize = 16;
/// The maximum input length of `spelled` in bytes, which also bounds the recursion depth.
const LONGEST_SPELLED: usize = 1024;
const ORIGIN: Origin = Origin::new(file!(), line!(), module_path!());

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::decode_reply;

    #[test]
    fn made_types_have_different_names() {
        let names = [
            <Result<(), ()>>::MANIFEST,
            <Result<u8, String>>::MANIFEST,
            <Result<String, u8>>::MANIFEST,
            <Result<Result<u8, u8>, u8>>::MANIFEST,
            <Option<u8>>::MANIFEST,
            <Vec<u8>>::MANIFEST,
        ];
        assert_eq!(names[0], "tellwire.v1.made.0d537324c82037b6", "goes over the wire");
        for (at, name) in names.iter().enumerate() {
            assert!(name.starts_with(MADE) && !names[..at].contains(name), "{name}");
        }
    }

    #[test]
    fn a_made_type_can_be_spelled_as_in_rust() {
        let spelled = |text: &str| spelled(&format!("json:{text}"));
        let named = |manifest: &str| Some(format!("json:{manifest}"));
        assert_eq!(spelled("Result<(), ()>"), named(<Result<(), ()>>::MANIFEST));
        assert_eq!(spelled("Option< Vec<u8> >"), named(<Option<Vec<u8>>>::MANIFEST));
        assert_eq!(spelled("Vec<made.v2.Price>"), named(<Vec<Price>>::MANIFEST));
        let nested = "Vec<".repeat(100_000);
        for text in
            ["made.v2.Price", "", "Vec", "Vec<u8", "Vec<u8>>", "Vec<u8,u8>", "Box<u8>", &nested]
        {
            assert_eq!(spelled(text), None);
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
    fn a_made_type_has_a_version_for_each_choice_of_its_parts() {
        let name = |kind, of: &[&str]| text(&name(kind, of)).to_owned();
        let list = |of| name("Vec", &[&name("Option", &[of])]);
        let (new, old) = ("made.v2.Price", "made.v1.Price");
        let versions = [(new, new), (new, old), (old, new), (old, old)];
        let expected = versions.map(|(good, bad)| name("Result", &[&list(good), bad]));
        assert_eq!(
            Prices::ENCODINGS.iter().map(|it| it[0].manifest()).collect::<Vec<_>>(),
            expected
        );
        assert_eq!(<Result<u8, String>>::ENCODINGS.len(), 1);
        assert_eq!(PRICES.len(), 2);
    }

    #[test]
    fn each_version_is_the_one_of_types_without_newer_ones() {
        let prices = || -> Prices { Ok(vec![None, Some(Price(300))]) };
        let euros: Result<Vec<Option<Euros>>, Euros> = Ok(vec![None, Some(Euros(3))]);
        let (mut written, mut expected) = (Vec::new(), Vec::new());
        Prices::ENCODINGS[3][0].encode(&prices(), &mut written).unwrap();
        Bincode::encode(&euros, &mut expected).unwrap();
        assert_eq!(written, expected);
        for version in Prices::ENCODINGS {
            let (encoding, mut bytes) = (&version[0], Vec::new());
            encoding.encode(&prices(), &mut bytes).unwrap();
            let name = format!("bincode:{}", encoding.manifest());
            assert_eq!(decode_reply(None, &name, &bytes), Ok(prices()), "{name}");
            let entry = Prices::ENTRY(&name).unwrap();
            assert_eq!(entry.decode(&bytes), Ok(prices()), "{name}");
        }
    }

    #[test]
    fn a_list_of_an_old_version_costs_no_more_than_its_bytes_justify() {
        let name = format!("bincode:{}", <Vec<Price>>::ENCODINGS[1][0].manifest());
        let decode = |bytes: &[u8]| {
            decode_reply::<Vec<Price>>(None, &name, bytes).map_err(|it| it.to_string())
        };
        assert_eq!(decode(&[2, 1, 2]), Ok(vec![Price(100), Price(200)]));
        assert!(decode(&[2, 1]).unwrap_err().contains("1 more bytes"));
        assert!(decode(&[1, 1, 1]).unwrap_err().contains("1 bytes follow"));
        assert!(decode(&[253, 255, 255, 255, 255, 255, 255, 255, 255]).is_err());
    }
}
