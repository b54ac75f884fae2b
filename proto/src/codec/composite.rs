//! Composite messages: a `Result`, `Option` or `Vec` of other messages.
//!
//! Composites are not in any registry, because the caller of an ask knows the reply type, and an
//! actor declares the types that it accepts. A composite's manifest contains a hash of its
//! container type and its parts' manifests.
//!
//! Each part may be sent in an older version, so a composite has a version for each combination of
//! part versions. The sender uses the first version whose parts the peer accepts. The receiver can
//! decode every version whose parts the program can convert.
//!
//! A composite whose parts all prefer bincode is plain bincode. Any other composite is
//! [framed](super::framed), except for a peer that is not known to accept the preferred codecs of
//! its parts.

mod codecs;
mod container;
mod decodable;
mod name;
mod parts;
mod stored;
mod success;
#[cfg(test)]
mod tests;

use std::any::{TypeId, type_name};
use std::fmt;
use std::marker::PhantomData;
use std::slice;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use self::codecs::{Framed, Version, decode_version};
#[cfg(feature = "json")]
use self::codecs::{JsonVersion, decode_json_version};
use self::container::{Codecs, Container, Part};
use self::decodable::{DecodableVersion, decodable_part_versions, version_cache};
pub use self::name::{MADE, spelled};
use self::name::{NAME_BYTES, Name, composite_name, name_as_str};
use self::parts::{is_accepted, is_preferred_accepted, manifest, sendable_versions, write};
pub use self::stored::{decode_stored, encode_stored};
use self::success::DecodeSuccess;
pub use self::success::Success;
pub(super) use self::success::versions;
use super::bincode::bulk::element_width;
use super::encoding::Accepts;
use super::format::{Descriptor, Parts};
use super::framed::{FRAMED, Reader, Writer};
#[cfg(feature = "json")]
use super::json::{self, CompositeJson};
use super::layout::Check;
use super::shape::Shape;
use super::{
    Bincode, Codec, CodecEntry, CodecError, CodecFault, Encoding, Origin, RemoteMessage,
    catch_panic, decode_reply,
};

/// A composite message type with one or two part types.
trait Composite: Part + Container {
    /// The number of versions in which each part can be sent; 1 for an absent second part.
    const PART_VERSIONS: [usize; 2];
    /// The manifests of the versions that can be sent, newest first. Unused slots are zeroed.
    const NAMES: [Name; MAX_VERSIONS];

    /// Builds the composite from a reply that has the type of a part.
    const FROM_PART: FromPart<Self>;
    const CODECS: Codecs;

    /// Appends the message to `out`, with the parts encoded in the given versions.
    fn write(
        &self,
        versions: [usize; 2],
        out: &mut Vec<u8>,
        check: Option<Check>,
    ) -> Result<(), CodecFault>;

    /// Returns whether a peer accepts the parts in the given versions.
    fn parts_accepted(versions: [usize; 2], accepts: Accepts<'_>) -> bool;

    /// Returns whether a peer accepts the parts in their preferred codecs.
    fn framed_parts_accepted(versions: [usize; 2], accepts: Accepts<'_>) -> bool;

    /// Appends the descriptors of the parts in the given versions and their preferred codecs.
    fn list_parts(versions: [usize; 2], out: &mut Vec<Descriptor>);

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
            const CODECS: Codecs = Codecs::Builtin$(.and(Codecs::of::<$part>()))*;

            fn write(
                &self,
                versions: [usize; 2],
                out: &mut Vec<u8>,
                check: Option<Check>,
            ) -> Result<(), CodecFault> {
                let write: WriteParts<Self> = $write;
                write(self, versions, out, check)
            }

            fn parts_accepted(versions: [usize; 2], accepts: Accepts<'_>) -> bool {
                $(is_accepted::<$part>(versions[$index], accepts))&&*
            }

            fn framed_parts_accepted(versions: [usize; 2], accepts: Accepts<'_>) -> bool {
                $(is_preferred_accepted::<$part>(versions[$index], accepts))&&*
            }

            fn list_parts(versions: [usize; 2], out: &mut Vec<Descriptor>) {
                $(if let Some(preferred) = parts::descriptor::<$part>(versions[$index]) {
                    preferred.list_as_part(out);
                })*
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
    |result, [ok_version, err_version], out, check| {
        out.push(u8::from(result.is_err()));
        match result {
            Ok(part) => write(slice::from_ref(part), ok_version, out, check),
            Err(part) => write(slice::from_ref(part), err_version, out, check),
        }
    },
    |kind| {
        let errors = decodable_part_versions::<E>();
        let with_each = |ok: DecodableVersion<T>| {
            let with = move |err: &DecodableVersion<E>| {
                let names = [&*ok.name, &*err.name];
                let shape = Shape::Result(Arc::clone(&ok.shape), Arc::clone(&err.shape));
                let ok = ok.clone();
                let err = err.clone();
                DecodableVersion::new(kind, &names, shape, move |values| {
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
    |option, [version, _], out, check| {
        out.push(u8::from(option.is_some()));
        write(option.as_slice(), version, out, check)
    },
    |kind| {
        let with = |part: DecodableVersion<T>| {
            let shape = Shape::Option(Arc::clone(&part.shape));
            DecodableVersion::new(kind, &[&*part.name.clone()], shape, move |values| {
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
    |list, [version, _], out, check| {
        if has_bulk_copy::<T>() {
            return Bincode::encode(list, out);
        }
        Bincode::encode(&list.len(), out)?;
        write(list, version, out, check)
    },
    |kind| {
        let with = |part: DecodableVersion<T>| {
            let shape = Shape::Vec(Arc::clone(&part.shape));
            let is_bulk = has_bulk_copy::<T>() && *part.name == *T::MANIFEST;
            DecodableVersion::new(kind, &[&*part.name.clone()], shape, move |values| {
                if is_bulk { values.read() } else { values.list(&*part.read) }
            })
        };
        decodable_part_versions::<T>().into_iter().map(with).collect()
    },
    |_, _, _| None
);

/// Returns whether bincode copies a `Vec<T>` in bulk. Such a `T` is built in, and needs no check.
fn has_bulk_copy<T: 'static>() -> bool {
    element_width(TypeId::of::<Vec<T>>()).is_some()
}

/// A function like [`Composite::write`].
type WriteParts<M> = fn(&M, [usize; 2], &mut Vec<u8>, Option<Check>) -> Result<(), CodecFault>;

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
    from_success: Option<DecodeSuccess<M>>,
    codecs: Codecs,
    /// Appends the framed content of the version with the given index.
    pub(super) write_framed: fn(&M, usize, &mut Writer<'_>) -> Result<(), CodecFault>,
    pub(super) read_framed: fn(&mut Reader<'_>) -> Result<M, CodecFault>,
    #[cfg(feature = "json")]
    fits_json: fn(&M) -> bool,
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
        from_success: M::FROM_SUCCESS,
        codecs: M::CODECS,
        write_framed: |message, index, out| {
            message.write_framed(part_versions(index, M::PART_VERSIONS), out)
        },
        read_framed: M::read_framed,
        #[cfg(feature = "json")]
        fits_json: M::fits_json,
        in_json,
    }
}

impl<M: RemoteMessage> MadeOf<M> {
    /// Returns whether any part prefers a codec other than bincode.
    pub(super) fn is_framed(&self) -> bool {
        self.codecs.is_framed()
    }

    /// Makes errors show the parts of this type.
    #[cold]
    pub(super) fn publish_shapes(&self) {
        // The first lookup builds the type's cache, which publishes the shapes.
        M::ENTRY("");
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
    let versions = &version_cache::<M>()?.versions;
    let (index, version) =
        versions.iter().enumerate().find(|(_, version)| *version.name == *manifest)?;
    let (codec, decoded) = match codec {
        BINCODE => (BINCODE, catch_panic(|| decode_version(index, bytes))),
        FRAMED => (FRAMED, catch_panic(|| Framed::<0>::decode(bytes))),
        #[cfg(feature = "json")]
        json::NAME => (json::NAME, catch_panic(|| decode_json_version(index, bytes))),
        _ => return None,
    };
    Some(decoded.map_err(|fault| CodecError { manifest: &version.name, codec, fault }))
}

/// Returns the codec entry with which an actor decodes a composite with this wire name.
fn entry<M: Composite>(wire_name: &str) -> Option<&'static CodecEntry> {
    let cache = version_cache::<M>()?;
    let entries = cache.entries.get_or_init(|| {
        let mut entries = Vec::new();
        for (index, version) in cache.versions.iter().enumerate() {
            entries.push(CodecEntry::reading::<M, Framed<0>, ()>(&version.name, ORIGIN));
            entries.extend(AllVersions::<M>::ENTRIES.get(index).map(|new| new(&version.name)));
            #[cfg(feature = "json")]
            entries.extend(AllVersions::<M>::JSON_ENTRIES.get(index).map(|new| new(&version.name)));
        }
        let own = const { Descriptor::of::<M>() };
        entries.into_iter().map(|entry| entry.with_parts_of(&own)).collect()
    });
    let name = wire_name.split_once(':')?;
    entries.iter().find(|entry| entry.key() == name)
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
        let parts = Parts {
            accepted: |accepts| M::parts_accepted(part_versions(AT, M::PART_VERSIONS), accepts),
            list: Self::LIST_PARTS,
        };
        encoding.into_composite(parts, Version::<AT>::encode_with_check)
    };
    const LIST_PARTS: fn(&mut Vec<Descriptor>) =
        |out| M::list_parts(part_versions(AT, M::PART_VERSIONS), out);
    const FRAMED: Encoding<M> = {
        let parts = Parts {
            accepted: |accepts| {
                M::framed_parts_accepted(part_versions(AT, M::PART_VERSIONS), accepts)
            },
            list: Self::LIST_PARTS,
        };
        Encoding::new::<Framed<AT>>(Self::NAME, None)
            .into_framed(parts, Framed::<AT>::encode_with_check)
    };
    /// The encodings of the version in order of preference. The last one is in bincode.
    const ENCODINGS: &'static [Encoding<M>] =
        if M::CODECS.is_framed() { &[Self::FRAMED, Self::ENCODING] } else { &[Self::ENCODING] };
    #[cfg(feature = "json")]
    const JSON_ENTRY: fn(&'static str) -> CodecEntry =
        |name| CodecEntry::reading::<M, JsonVersion<AT>, ()>(name, ORIGIN);
    const ENTRY: fn(&'static str) -> CodecEntry = |name| match AT {
        0 => const { CodecEntry::reading::<M, Bincode, ()>(MADE, ORIGIN) }.renamed(name),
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
    #[cfg(feature = "json")]
    const JSON_ENTRIES: [fn(&'static str) -> CodecEntry; MAX_VERSIONS] = each_version!(JSON_ENTRY);
    const LISTS: [&'static [Encoding<M>]; MAX_VERSIONS] = each_version!(ENCODINGS);
    const ALL: &'static [&'static [Encoding<M>]] = &Self::LISTS;
    #[cfg(feature = "json")]
    const IN_JSON: &'static Encoding<M> = &Encoding::new::<CompositeJson>(M::MANIFEST, None);
    /// The encodings of a type without older versions. Most types have none, and this constant
    /// avoids compiling code for the unused versions.
    const SINGLE_VERSION: &'static [&'static [Encoding<M>]] = &[SendableVersion::<M, 0>::ENCODINGS];
}

const fn encodings<M: Composite>() -> &'static [&'static [Encoding<M>]] {
    match version_count(M::PART_VERSIONS) {
        1 => AllVersions::<M>::SINGLE_VERSION,
        count => AllVersions::<M>::ALL.split_at(count).0,
    }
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

const BINCODE: &str = <Bincode as Codec<()>>::NAME;
/// The maximum number of versions of a composite. Older versions beyond this limit are not sent.
const MAX_VERSIONS: usize = 16;
const ORIGIN: Origin = Origin::new(file!(), line!(), module_path!());
