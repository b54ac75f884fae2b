//! Codec registry entries: type-erased descriptions of registered message types.
//!
//! Registries and tables consist of [`CodecEntry`] values. An entry contains a manifest, a codec,
//! the source location of the registration, and a type-erased decoder. Entries are built in
//! constant expressions, so their construction cannot allocate.

use std::any::{Any, TypeId, type_name};
use std::fmt;
use std::marker::PhantomData;

use super::bincode::ReadError;
use super::format::{Descriptor, Evolution};
use super::grammar::{assert_codec_name, assert_manifest};
use super::macros::Upgrade;
use super::part::Read;
use super::{Codec, CodecError, CodecFault, RemoteMessage, catch_panic};

/// The source location at which a message type was registered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin {
    module: &'static str,
    file: &'static str,
    line: u32,
}

impl Origin {
    /// Creates an origin from `file!()`, `line!()` and `module_path!()`.
    #[must_use]
    pub const fn new(file: &'static str, line: u32, module: &'static str) -> Self {
        Self { module, file, line }
    }

    /// Returns the source file, as reported by `file!()`.
    #[must_use]
    pub const fn file(&self) -> &'static str {
        self.file
    }

    /// Returns the line number, starting at 1.
    #[must_use]
    pub const fn line(&self) -> u32 {
        self.line
    }

    /// Returns the module path, starting with the crate name.
    #[must_use]
    pub const fn module(&self) -> &'static str {
        self.module
    }

    /// Returns the crate name, as written in Rust paths.
    #[must_use]
    pub fn crate_name(&self) -> &'static str {
        self.module.split("::").next().unwrap_or(self.module)
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}:{})", self.module, self.file, self.line)
    }
}

/// A registry entry for a manifest in a single codec, with the decoder for the corresponding Rust
/// type.
#[derive(Clone, Copy)]
pub struct CodecEntry {
    descriptor: Descriptor,
    /// The position of the codec in the manifest's list of codecs.
    rank: u8,
    origin: Origin,
    type_id: fn() -> TypeId,
    type_name: fn() -> &'static str,
    /// A type-erased [`Decode`] for the registered type. Erasing the function's type costs a single
    /// downcast when the decoder is fetched, whereas erasing the decoded value would cost a
    /// downcast per message.
    decode: &'static (dyn Any + Send + Sync),
    /// A type-erased `Option<Read<_>>`, which decodes the registered type as a part of a composite.
    part: &'static (dyn Any + Send + Sync),
    /// `None` for other codecs than JSON, so that no code is compiled for them.
    reencode_json: Option<Reencode>,
}

impl CodecEntry {
    /// Creates the entry for a message type in its preferred codec.
    ///
    /// An invalid manifest or codec name causes a compile error.
    #[must_use]
    pub const fn new<M: RemoteMessage>(origin: Origin) -> Self {
        const { assert_manifest(M::MANIFEST) };
        Self::reading::<M, M::Codec, ()>(M::MANIFEST, origin)
            .with_schema(M::SCHEMA)
            .evolving(M::EVOLUTION)
    }

    /// Creates an entry that decodes an `O` in the codec `C`, and converts the value through the
    /// upgrade chain `V`.
    #[doc(hidden)]
    #[must_use]
    pub const fn reading<O, C, V>(manifest: &'static str, origin: Origin) -> Self
    where
        O: 'static,
        C: Codec<O>,
        V: Upgrade<O>,
    {
        const { assert_codec_name(C::NAME) };
        Self {
            descriptor: Descriptor::new::<O, C>(manifest),
            rank: 0,
            origin,
            type_id: TypeId::of::<V::Last>,
            type_name: type_name::<V::Last>,
            decode: &VersionDecoder::<O, C, V>::DECODE,
            part: &VersionDecoder::<O, C, V>::PART,
            reencode_json: VersionDecoder::<O, C, V>::REENCODE_JSON,
        }
    }

    /// Sets the schema hash. `None` disables the schema comparison.
    #[must_use]
    pub const fn with_schema(mut self, schema: Option<u64>) -> Self {
        self.descriptor.schema = schema;
        self
    }

    /// Sets the declarations about changes of the type.
    #[doc(hidden)]
    #[must_use]
    pub const fn evolving(mut self, evolution: Evolution) -> Self {
        self.descriptor.evolution = evolution;
        self
    }

    /// Replaces the manifest.
    pub(super) const fn renamed(mut self, manifest: &'static str) -> Self {
        self.descriptor.manifest = manifest;
        self
    }

    /// Lets the entry of a composite list its parts, which a registry need not contain.
    pub(super) const fn with_parts_of(mut self, composite: &Descriptor) -> Self {
        self.descriptor.parts = composite.parts;
        self
    }

    /// Returns the properties that two builds compare.
    #[doc(hidden)]
    pub const fn descriptor(&self) -> &Descriptor {
        &self.descriptor
    }

    /// Sets the position of the codec in the manifest's list of codecs. Rank 0 is preferred for
    /// sending.
    #[must_use]
    pub const fn with_rank(mut self, rank: u8) -> Self {
        self.rank = rank;
        self
    }

    /// An empty entry without a decoder, which [`concat`](super::macros::concat) uses to initialize
    /// its array.
    pub(super) const PLACEHOLDER: Self = Self {
        descriptor: Descriptor::untyped("", ""),
        rank: 0,
        origin: Origin::new("", 0, ""),
        type_id: TypeId::of::<()>,
        type_name: type_name::<()>,
        decode: &(),
        part: &(),
        reencode_json: None,
    };

    /// Creates an entry for a message type that has a name but no Rust type. The application
    /// decodes such messages itself.
    pub(super) const fn untyped(
        codec: &'static str,
        manifest: &'static str,
        origin: Origin,
    ) -> Self {
        Self {
            descriptor: Descriptor::untyped(codec, manifest),
            origin,
            type_id: TypeId::of::<Untyped>,
            type_name: type_name::<Untyped>,
            ..Self::PLACEHOLDER
        }
    }

    /// Returns the manifest.
    #[must_use]
    pub const fn manifest(&self) -> &'static str {
        self.descriptor.manifest
    }

    /// Returns the name of the codec.
    #[must_use]
    pub const fn codec(&self) -> &'static str {
        self.descriptor.codec
    }

    /// Returns the wire name, `codec:manifest`, by which peers refer to this entry.
    #[must_use]
    pub fn wire_name(&self) -> String {
        format!("{}:{}", self.codec(), self.manifest())
    }

    /// Returns the schema hash of the manifest, or `None` if schemas are not compared.
    #[must_use]
    pub const fn schema(&self) -> Option<u64> {
        self.descriptor.schema
    }

    /// Returns the position of the codec in the manifest's list of codecs. Rank 0 is preferred
    /// for sending.
    #[must_use]
    pub const fn rank(&self) -> u8 {
        self.rank
    }

    /// Returns the source location of the registration.
    #[must_use]
    pub const fn origin(&self) -> Origin {
        self.origin
    }

    /// Returns the name of the Rust type, for diagnostics only.
    #[must_use]
    pub fn type_name(&self) -> &'static str {
        (self.type_name)()
    }

    /// Returns whether this entry decodes into `M`.
    #[must_use]
    pub fn decodes<M: 'static>(&self) -> bool {
        (self.type_id)() == TypeId::of::<M>()
    }

    /// Returns the entry that decodes this wire name into `M`. That is this entry, unless `M` is a
    /// generic type whose instances share the wire name.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn for_type<M: RemoteMessage>(&'static self) -> &'static Self {
        M::GENERIC_ENTRY.filter(|own| own.key() == self.key()).unwrap_or(self)
    }

    /// Returns whether this is the entry for the current manifest and preferred codec of `M`. If
    /// so, the entry's decoder is equivalent to the codec's [`Codec::decode`].
    #[doc(hidden)]
    #[must_use]
    pub fn is_own_of<M: RemoteMessage>(&self) -> bool {
        self.decodes::<M>() && self.key() == (<M::Codec as Codec<M>>::NAME, M::MANIFEST)
    }

    /// Returns whether both entries decode into the same type, regardless of codec.
    #[doc(hidden)]
    pub fn is_alike(&self, other: &Self) -> bool {
        (self.type_id)() == (other.type_id)()
    }

    /// Decodes a message that spans all of `bytes`. Catches panics in the type's deserialization
    /// and conversion code.
    ///
    /// # Errors
    /// Returns `CodecError` if the bytes are not exactly one message of this type, if decoding
    /// exceeds the resource budget for the input length, if the type's code panics, or if `M` is
    /// not the registered type.
    pub fn decode<M: 'static>(&self, bytes: &[u8]) -> Result<M, CodecError> {
        match self.decoder::<M>() {
            Some(decode) => catch_panic(|| decode(bytes).map_err(|fault| *fault)),
            None => Err(self.wrong_type::<M>()),
        }
        .map_err(|fault| self.error(fault))
    }

    /// Returns the raw decoder if `M` is the registered type. The caller must catch panics in the
    /// type's code.
    #[must_use]
    #[doc(hidden)]
    pub fn decoder<M: 'static>(&self) -> Option<Decode<M>> {
        self.decode.downcast_ref().copied()
    }

    /// Decodes a JSON message and encodes it again, in the same version. Returns `None` if either
    /// step fails, or if the entry has another codec or no Rust type.
    #[must_use]
    #[doc(hidden)]
    pub fn reencode_json(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let reencode = self.reencode_json?;
        catch_panic(|| reencode(bytes)).ok()
    }

    /// Returns the decoder for an `M` as a part of a composite, if this entry has such a decoder.
    pub(super) fn part<M: 'static>(&self) -> Option<Read<M>> {
        self.part.downcast_ref().copied().flatten()
    }

    /// Wraps a decoder's fault in an error that names this entry's manifest and codec.
    #[must_use]
    #[doc(hidden)]
    pub fn error(&self, fault: CodecFault) -> CodecError {
        CodecError { manifest: self.manifest(), codec: self.codec(), fault }
    }

    /// Returns the entry's line in the list of accepted names, which is also the input of the
    /// fingerprint. The `accepted` module documents the syntax.
    pub(super) fn line(&self) -> String {
        match self.schema() {
            Some(schema) => format!("{} {schema:016x}\n", self.wire_name()),
            None => format!("{}\n", self.wire_name()),
        }
    }

    /// Returns the codec name and the manifest, which form the registry's sort and lookup key.
    pub(super) fn key(&self) -> (&'static str, &'static str) {
        (self.codec(), self.manifest())
    }

    /// Returns whether both entries come from the same registration, collected twice.
    pub(super) fn is_same_registration(&self, other: &Self) -> bool {
        self.key() == other.key()
            && self.origin == other.origin
            && (self.type_id)() == (other.type_id)()
    }

    fn wrong_type<M: 'static>(&self) -> CodecFault {
        CodecFault::WrongType { registered: self.type_name(), asked: type_name::<M>() }
    }
}

impl fmt::Debug for CodecEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CodecEntry")
            .field("wire_name", &self.wire_name())
            .field("type_name", &self.type_name())
            .field("origin", &self.origin)
            .finish()
    }
}

/// The uninhabited placeholder type of entries that have a name but no Rust type.
enum Untyped {}

/// A function that decodes a message from a whole byte slice. The fault is boxed, so that the
/// result is no larger than a typical message.
#[doc(hidden)]
pub type Decode<M> = fn(&[u8]) -> Result<M, Box<CodecFault>>;

type Reencode = fn(&[u8]) -> Result<Vec<u8>, CodecFault>;

/// The decoder for a message version: decodes an `O` in the codec `C`, and converts the value
/// through the upgrade chain `V`.
struct VersionDecoder<O, C, V>(PhantomData<(O, C, V)>);

impl<O, C: Codec<O>, V: Upgrade<O>> VersionDecoder<O, C, V> {
    const DECODE: Decode<V::Last> = |bytes| Ok(V::upgrade(C::decode(bytes)?));
    const PART: Option<Read<V::Last>> = match C::PART {
        Some(_) => Some(|values| match C::PART {
            Some(part) => (part.read)(values).map(V::upgrade),
            None => Err(ReadError),
        }),
        None => None,
    };
    const REENCODE_JSON: Option<Reencode> = match C::NAME.as_bytes() {
        b"json" => Some(|bytes| {
            let mut out = Vec::new();
            C::encode(&C::decode(bytes)?, &mut out).map(|()| out)
        }),
        _ => None,
    };
}

#[cfg(test)]
mod tests {
    use super::{CodecEntry, Origin};
    use crate::codec::{Bincode, CodecFault, RemoteMessage};

    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Number(u16);

    impl RemoteMessage for Number {
        const MANIFEST: &'static str = "entry.v1.Number";
        type Codec = Bincode;
    }

    static NUMBER: CodecEntry =
        CodecEntry::new::<Number>(Origin::new("src/number.rs", 7, "shop::number"));

    #[test]
    fn entry_reports_its_names_and_type() {
        assert_eq!(NUMBER.wire_name(), "bincode:entry.v1.Number");
        assert_eq!(NUMBER.origin().to_string(), "shop::number (src/number.rs:7)");
        assert_eq!(NUMBER.origin().crate_name(), "shop");
        assert!(NUMBER.decodes::<Number>() && !NUMBER.decodes::<i16>());
        assert!(NUMBER.type_name().ends_with("Number"));
    }

    #[test]
    fn entry_decodes_its_own_type_only() {
        assert_eq!(NUMBER.decode::<Number>(&[9]), Ok(Number(9)));
        let error = NUMBER.decode::<i16>(&[9]).unwrap_err();
        assert_eq!(
            *error.fault(),
            CodecFault::WrongType { registered: NUMBER.type_name(), asked: "i16" }
        );
    }
}
