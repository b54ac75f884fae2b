//! Message serialization: codecs, and the registry of the message types that a node accepts.
//!
//! A message type implements [`RemoteMessage`], which defines the type's manifest and codecs on
//! the wire. Both are declared once, in [`remote_messages!`](crate::remote_messages). [`encode`]
//! serializes outgoing messages, and a [`CodecRegistry`] of [`CodecEntry`] values decodes incoming
//! messages.
//!
//! A *format* is not a codec, but the text that tells a reader how one value was written; see
//! [`stored_format`].
//!
//! This module is below all I/O, and depends only on the crate's plain value types.
//!
//! All input is treated as untrusted. Any bytes from a peer must produce either a value or a
//! [`CodecError`], and never a panic, a stack overflow, or an allocation out of proportion to the
//! input. Codecs based on serde decode through [`guard`]. [`encode`] and [`CodecEntry::decode`]
//! catch panics, provided that the program is built with unwinding panics.

use std::panic::{AssertUnwindSafe, catch_unwind};

#[doc(hidden)]
pub use self::accepted::{Accepted, ListFault};
#[doc(hidden)]
pub use self::bincode::{note_omitted, note_tuple};
#[doc(hidden)]
pub use self::builtin::PLAIN;
#[doc(hidden)]
pub use self::bytes::Bytes;
pub use self::composite::{MADE, spelled};
#[doc(hidden)]
pub use self::composite::{MadeOf, Success, decode_stored, encode_stored};
pub use self::default_codec::Bincode;
#[doc(hidden)]
pub use self::encoding::AreTaken;
pub use self::encoding::Encoding;
#[doc(hidden)]
pub use self::entry::Decode;
pub use self::entry::{CodecEntry, Origin};
#[doc(hidden)]
pub use self::error::describe_parts;
use self::error::shorten;
pub use self::error::{CodecError, CodecFault};
pub use self::format::stored_format;
use self::format::{Descriptor, Evolution};
#[doc(hidden)]
pub use self::framed::FRAMED;
use self::layout::{Check, Traceable, Traced};
#[doc(hidden)]
pub use self::markers::{MARKERS, is_outdated_fingerprint, is_outdated_list};
pub use self::part::Part;
#[doc(hidden)]
pub use self::reading::ReadOptions;
pub use self::registry::{CodecRegistry, DecodeError, RegistryError};
#[doc(hidden)]
pub use self::registry::{Mismatch, decode_reply};
#[cfg(feature = "kameo")]
#[doc(hidden)]
pub use self::reply::RemoteReply;
#[doc(hidden)]
pub use self::wildcard::{ANY_FORMAT, ANY_JSON, ANY_REPLY, ANYTHING, MADE_IN_JSON};

pub mod guard;
pub mod schema;

#[doc(hidden)]
pub mod format;
#[cfg(feature = "json")]
#[doc(hidden)]
pub mod json;
#[doc(hidden)]
pub mod macros;
#[doc(hidden)]
pub mod numbers;

mod accepted;
mod bincode;
mod builtin;
mod bytes;
mod composite;
mod default_codec;
mod encoding;
mod entry;
mod error;
mod fields;
mod framed;
mod grammar;
mod layout;
mod markers;
mod part;
mod reading;
mod registry;
#[cfg(feature = "kameo")]
mod reply;
mod shape;
mod untyped;
mod verdicts;
mod wildcard;

/// Returns whether `text` is a valid wire name, which is a codec and a manifest, such as
/// `json:shop.v1.AddItem`.
#[doc(hidden)]
pub fn is_wire_name(text: &str) -> bool {
    let is_name =
        |(codec, manifest)| grammar::is_codec_name(codec) && grammar::is_manifest(manifest);
    text.split_once(':').is_some_and(is_name)
}

/// A message type that can be sent to other nodes, with a manifest and one or more codecs.
///
/// Implement this trait with [`remote_messages!`](crate::remote_messages), which also registers the
/// type, or with `#[derive(RemoteMessage)]` if the `derive` feature is enabled. The *manifest* is
/// the name of the type on the wire. Nodes match types by manifest, so renaming or moving the Rust
/// type does not change its wire name.
///
/// # Examples
///
/// ```
/// use tellwire::codec::{self, Bincode, RemoteMessage};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct AddItem {
///     sku: String,
/// }
///
/// tellwire::remote_messages! {
///     table SHOP, codec = Bincode;
///     "doc.message.v1.AddItem" => AddItem,
/// }
///
/// assert_eq!(AddItem::MANIFEST, "doc.message.v1.AddItem");
/// let mut bytes = Vec::new();
/// codec::encode(&AddItem { sku: "tea".into() }, &mut bytes)?;
/// assert_eq!(bytes, b"\x03tea");
/// # Ok::<(), tellwire::codec::CodecError>(())
/// ```
///
/// # Errors
///
/// An invalid manifest is a compile error. Two types with the same wire name are detected when the
/// registry is built, as [`RegistryError::Duplicate`]. If a value cannot be encoded, [`encode`]
/// returns a [`CodecError`]. A node can decode a message only if the wire name is in the node's
/// [`CodecRegistry`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a registered message type",
    note = "register the type in `tellwire::remote_messages!`, or derive `RemoteMessage`"
)]
pub trait RemoteMessage: Sized + Send + 'static {
    /// The name of the type on the wire: 1 to 200 bytes of `[A-Za-z0-9._-]` with a version segment,
    /// such as `shop.v1.AddItem`.
    const MANIFEST: &'static str;
    /// The preferred codec, used for every peer that accepts the codec.
    ///
    /// A `Result`, `Option` or `Vec` names bincode here. Nodes and stores nevertheless encode each
    /// of its parts in that part's own codec.
    type Codec: Codec<Self>;
    /// The schema hash, which lets two nodes detect that they have different types under the same
    /// manifest. `None` disables the comparison, and so does `evolve` in the type's registration.
    const SCHEMA: Option<u64> = None;
    /// All encodings of the type: a list of versions, newest first, each with its codecs in order
    /// of preference.
    ///
    /// A peer is sent the first encoding that the peer accepts. A peer that never announces its
    /// accepted names is sent the oldest version in its first codec.
    const ENCODINGS: &'static [&'static [Encoding<Self>]] =
        &[&[Encoding::new::<Self::Codec>(Self::MANIFEST, Self::SCHEMA).evolving(Self::EVOLUTION)]];
    /// The declarations about changes of the type.
    #[doc(hidden)]
    const EVOLUTION: Evolution = Evolution::NONE;
    /// Returns whether a reply indicates that the message was not processed, as an `Err` does. A
    /// journal record that is answered with such a reply is delivered again.
    const IS_FAILURE: fn(&Self) -> bool = |_| false;
    /// Returns the `Display` text of an error reply, if available, for the log of the node whose
    /// actor returned the error.
    #[doc(hidden)]
    const WORDS: fn(&Self) -> Option<String> = |_| None;
    /// The additional support for a composite type, or `None` for other types.
    #[doc(hidden)]
    const MADE: Option<MadeOf<Self>> = None;
    /// Looks up the codec entry of a composite for a receiving actor, because composites are not in
    /// any registry.
    #[doc(hidden)]
    const ENTRY: fn(&str) -> Option<&'static CodecEntry> = |_| None;
    /// The entry of a generic type whose instances share a wire name and an encoding. A registry
    /// has the entry of only one instance; see [`CodecEntry::for_type`].
    #[doc(hidden)]
    const GENERIC_ENTRY: Option<&'static CodecEntry> = None;
}

/// A codec: a way to serialize messages of type `M`.
///
/// Implementations are zero-sized marker types. An implementation does not need to catch panics,
/// because its callers do. However, an implementation must limit nesting depth, element counts and
/// allocations itself. For a serde codec, [`guard::deserialize`] enforces these limits.
///
/// The `testkit` feature provides a conformance suite, `testkit::codec`. The suite checks these
/// requirements, and also that no small input takes more than 50 ms to decode.
///
/// # Examples
///
/// A codec that sends a string as plain UTF-8:
///
/// ```
/// use tellwire::codec::{Codec, CodecFault};
///
/// struct Utf8;
///
/// impl Codec<String> for Utf8 {
///     const NAME: &'static str = "utf8";
///
///     fn encode(message: &String, out: &mut Vec<u8>) -> Result<(), CodecFault> {
///         out.extend_from_slice(message.as_bytes());
///         Ok(())
///     }
///
///     fn decode(bytes: &[u8]) -> Result<String, CodecFault> {
///         std::str::from_utf8(bytes).map(str::to_owned).map_err(CodecFault::decode)
///     }
/// }
///
/// let mut bytes = Vec::new();
/// Utf8::encode(&"tea".to_owned(), &mut bytes)?;
/// assert_eq!(Utf8::decode(&bytes)?, "tea");
/// assert!(matches!(Utf8::decode(b"\xff"), Err(CodecFault::Decode(_))));
/// # Ok::<(), CodecFault>(())
/// ```
///
/// # Errors
///
/// Both methods report failures as a [`CodecFault`]. Faults are logged and reported to peers, so a
/// fault must not contain message content.
pub trait Codec<M>: 'static {
    /// The name of the codec on the wire: 1 to 32 bytes of `[a-z0-9-]`.
    const NAME: &'static str;
    /// The encoding of the message inside a `Result`, `Option` or `Vec`. A codec for serde types
    /// should set `Some(Part::of_serde())`. With the default of `None`, messages inside such
    /// composites are not converted between versions.
    const PART: Option<Part<M>> = None;
    /// The access to the type's layout, which only bincode and Postcard have.
    #[doc(hidden)]
    const LAYOUT: Option<Traceable> = None;

    /// Appends the encoded message to `out`.
    ///
    /// # Errors
    /// Returns `CodecFault` if the codec cannot represent the message. The bytes appended before
    /// the error are unspecified.
    fn encode(message: &M, out: &mut Vec<u8>) -> Result<(), CodecFault>;

    /// Decodes exactly one message, which must span all of `bytes`.
    ///
    /// # Errors
    /// Returns `CodecFault` if the bytes are not exactly one message of this type, or if decoding
    /// would use resources out of proportion to the input length.
    fn decode(bytes: &[u8]) -> Result<M, CodecFault>;

    /// Like `encode`, but refuses a value that its own type would misread.
    #[doc(hidden)]
    fn encode_checked(message: &M, out: &mut Vec<u8>, _: &Traced) -> Result<(), CodecFault> {
        Self::encode(message, out)
    }

    /// Like `encode_checked`, but also for a link, for a part, and for a type without a layout.
    #[doc(hidden)]
    fn encode_with_check(
        message: &M,
        out: &mut Vec<u8>,
        traced: Option<&Traced>,
        _: Check,
    ) -> Result<(), CodecFault> {
        match traced {
            Some(traced) => Self::encode_checked(message, out, traced),
            None => Self::encode(message, out),
        }
    }
}

/// Encodes `message` in the preferred codec of its type, and appends the bytes to `out`.
///
/// Unlike a node, this function does not check that the type reads the bytes back as the same
/// value.
///
/// # Errors
/// Returns `CodecError` if the codec cannot represent the message or the type's serialization code
/// panics. `out` is then left unchanged.
pub fn encode<M: RemoteMessage>(message: &M, out: &mut Vec<u8>) -> Result<(), CodecError> {
    const { Encoding::new::<M::Codec>(M::MANIFEST, M::SCHEMA) }.encode(message, out)
}

/// Like [`Encoding::encode`], but for a value that may be stored. Refuses a value that this build
/// would misread.
#[doc(hidden)]
pub fn encode_checked<M: RemoteMessage>(
    encoding: &Encoding<M>,
    message: &M,
    out: &mut Vec<u8>,
) -> Result<(), CodecError> {
    if encoding.codec() == M::Codec::NAME && const { Descriptor::of::<M>() }.is_marked_in_vain() {
        return Err(encoding
            .descriptor()
            .error(CodecFault::Encode(format::UNTRACEABLE.to_owned())));
    }
    encoding.encode_checked(message, out, Check::STORED)
}

/// Like [`encode_checked`], in the type's own codec and current version.
#[doc(hidden)]
pub fn encode_own<M: RemoteMessage>(message: &M, out: &mut Vec<u8>) -> Result<(), CodecError> {
    match M::ENCODINGS {
        [[.., unframed], ..] if M::MADE.is_some() => encode_checked(unframed, message, out),
        _ => {
            let own =
                const { Encoding::new::<M::Codec>(M::MANIFEST, M::SCHEMA).evolving(M::EVOLUTION) };
            encode_checked(&own, message, out)
        }
    }
}

/// Adds the responsible field to the error of decoding this build's own encoding of `value`.
#[doc(hidden)]
#[must_use]
pub fn name_unreadable_field<M: RemoteMessage>(mut error: CodecError, value: &M) -> CodecError {
    let is_failed =
        |it: &&Encoding<M>| (it.codec(), it.manifest()) == (error.codec, error.manifest);
    let encoding = M::ENCODINGS.iter().copied().flatten().find(is_failed);
    let refusal =
        encoding.and_then(|it| it.encode_checked(value, &mut Vec::new(), Check::SENT).err());
    if let Some(CodecFault::Encode(field)) = refusal.map(|refusal| refusal.fault) {
        error.fault = CodecFault::Decode(match error.fault {
            CodecFault::Decode(reason) => format!("{reason}; {field}"),
            fault => format!("{fault}; {field}"),
        });
    }
    error
}

/// Runs the serialization or conversion code of a user's type, and converts a panic into a fault.
///
/// # Errors
/// Returns the error of `convert`, or `CodecFault::Panicked` if `convert` panics.
#[inline]
pub fn catch_panic<T>(convert: impl FnOnce() -> Result<T, CodecFault>) -> Result<T, CodecFault> {
    // Unwinding is safe here: a panic can leave behind only a partial value that is never observed,
    // or bytes that `encode` truncates.
    catch_unwind(AssertUnwindSafe(convert)).unwrap_or(Err(CodecFault::Panicked))
}
