//! The messages that a kind accepts besides those of its application.

mod oversized;
pub(crate) mod query;
pub(crate) mod rows;
pub(crate) mod states;

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use crate::codec::{Bincode, Bytes, DecodeError, Encoding, RemoteMessage};
use crate::format::{self, Usage};
use crate::node::Encoded;
use crate::node::core::Core;

/// The first 128 bits of the SHA-256 hash of a caller's fingerprint.
pub(crate) type Fingerprint = u128;

/// An ask whose reply is stored under an ID.
///
/// The owner does not compare the message of a repeat with the original message, because encodings
/// vary between builds, and with the order of map entries. A caller can supply a fingerprint
/// instead.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AskOnce {
    pub(crate) id: String,
    /// The wire names of the replies that the caller accepts.
    pub(crate) accepted: Vec<String>,
    /// The message in each of its versions and encodings, in order of preference. A client does not
    /// know which of them the owner accepts.
    pub(crate) forms: Vec<Payload>,
}

/// An [`AskOnce`] with a fingerprint.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FingerprintedAsk {
    pub(crate) fingerprint: Fingerprint,
    pub(crate) ask: AskOnce,
}

/// An [`AskOnce`], with or without a fingerprint.
pub(crate) trait IdempotentAsk: RemoteMessage + Sync {
    fn ask(&self) -> &AskOnce;
    fn into_parts(self) -> (AskOnce, Option<Fingerprint>);
}

/// The final answer to an [`AskOnce`]. After a failure that a retry may overcome, the ask itself
/// fails instead.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// The reply is stored.
    Reply(Payload),
    /// The ID has no receipt, and the turn has stored nothing.
    Failed(String),
    /// The kind has no store.
    Unsupported,
    /// The ID has a receipt with another fingerprint. Only a [`FingerprintedAsk`] gets this answer.
    Mismatch,
}

/// A message inside another message.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Payload {
    /// The [format](crate::format) of the bytes.
    pub(crate) format: String,
    pub(crate) bytes: Bytes,
}

impl RemoteMessage for AskOnce {
    const MANIFEST: &'static str = "tellwire.v1.AskOnce";
    type Codec = Bincode;
}

impl RemoteMessage for FingerprintedAsk {
    const MANIFEST: &'static str = "tellwire.v1.FingerprintedAsk";
    type Codec = Bincode;
}

impl RemoteMessage for Answer {
    const MANIFEST: &'static str = "tellwire.v1.Answer";
    type Codec = Bincode;
}

impl AskOnce {
    pub(crate) fn has_valid_id(&self) -> bool {
        (1..=MAX_ID_BYTES).contains(&self.id.len())
    }
}

impl IdempotentAsk for AskOnce {
    fn ask(&self) -> &AskOnce {
        self
    }

    fn into_parts(self) -> (AskOnce, Option<Fingerprint>) {
        (self, None)
    }
}

impl IdempotentAsk for FingerprintedAsk {
    fn ask(&self) -> &AskOnce {
        &self.ask
    }

    fn into_parts(self) -> (AskOnce, Option<Fingerprint>) {
        (self.ask, Some(self.fingerprint))
    }
}

impl Payload {
    pub(crate) fn decode<M: RemoteMessage>(&self, core: &Core) -> Result<M, DecodeError> {
        self.check_included()?;
        format::decode(&core.registry, &self.format, &self.bytes.0)
    }

    /// Like [`decode`](Self::decode), for a reply, whose writer may have had another refusal.
    pub(crate) fn decode_reply<R: RemoteMessage>(&self, core: &Core) -> Result<R, DecodeError> {
        self.check_included()?;
        let (registry, bytes) = (&core.registry, &self.bytes.0);
        format::decode(registry, &self.format, bytes).or_else(|error| {
            format::decode_success(error, Usage::Stored, Some(registry), &self.format, bytes)
        })
    }

    /// Shortens a format that would take too much of a message of `max_message` bytes.
    pub(crate) fn fit_format(&mut self, max_message: usize) {
        if let Cow::Owned(fitted) = format::fit(&self.format, max_message) {
            self.format = fitted;
        }
    }

    /// Returns the message for a reader without Rust types.
    pub(crate) fn to_encoded(&self, core: &Core) -> Result<Encoded, DecodeError> {
        self.check_included()?;
        to_untyped(Usage::Stored, core, &self.format, &self.bytes.0)
    }
}

impl From<(String, Vec<u8>)> for Payload {
    fn from((format, bytes): (String, Vec<u8>)) -> Self {
        Self { format, bytes: Bytes(bytes) }
    }
}

impl From<Encoded> for Payload {
    fn from(Encoded { wire_name, payload }: Encoded) -> Self {
        (wire_name, payload).into()
    }
}

impl From<Payload> for Encoded {
    fn from(Payload { format, bytes }: Payload) -> Self {
        Self { wire_name: format, payload: bytes.0 }
    }
}

/// Reduces a value that typed code may have written to a wire name and bytes in this node's layout.
pub(crate) fn to_untyped(
    usage: Usage,
    core: &Core,
    format: &str,
    bytes: &[u8],
) -> Result<Encoded, DecodeError> {
    let payload = format::to_local(usage, &core.registry, format, bytes)?.into_owned();
    Ok(Encoded { wire_name: format::wire_name(format).to_owned(), payload })
}

/// Returns the versions and encodings of a type, in order of preference.
pub(crate) fn encodings<M: RemoteMessage>() -> impl Iterator<Item = &'static Encoding<M>> {
    M::ENCODINGS.iter().copied().flatten().take(MAX_FORMS)
}

/// Returns the wire names of the [`encodings`] of a type.
pub(crate) fn wire_names<M: RemoteMessage>() -> Vec<String> {
    encodings::<M>().map(wire_name).collect()
}

pub(crate) fn wire_name<M: 'static>(encoding: &Encoding<M>) -> String {
    [encoding.codec(), ":", encoding.manifest()].concat()
}

/// The maximum length of an ID in bytes.
pub(crate) const MAX_ID_BYTES: usize = 255;
/// The maximum number of forms of a message, and of accepted replies.
pub(crate) const MAX_FORMS: usize = 32;
