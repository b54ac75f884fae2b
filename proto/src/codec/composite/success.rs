//! Replies from a build in which the row of a protocol has another refusal, or none.
//!
//! A row replies with an `R`, or with a `Result<R, E>` if it has the refusal `E`. A caller that
//! expects either form finds the success in the other form too, whatever `E` is.
//!
//! The alternative is a new wire form, in which a success is sent bare to peers that announce
//! support. That form would not suffice: stored replies and the replies of earlier nodes are
//! `Result`s, and a forwarded reply is encoded before its reader is known. Callers need this module
//! in any case, and with it, senders and the path of a matching reply stay as they are.
//!
//! The manifest of a `Result` is a hash, and its bytes alone do not show that they contain an `R`.
//! The caller therefore looks for the `E` that yields the hash: among the parts that the format
//! lists, and then among its own types. A framed `Result` needs no search if its part is named.
//! If neither proves the type, the reply is refused.

use std::sync::Arc;

use super::name::{MADE, composite_name, name_as_str};
use super::{BINCODE, FRAMED};
use crate::codec::format::{Descriptor, parse, words_about};
use crate::codec::framed::{self, LINKED};
use crate::codec::shape::Shape;
use crate::codec::{CodecEntry, DecodeError, PLAIN, RemoteMessage, decode_reply, shorten};
#[cfg(feature = "json")]
use crate::codec::{builtin, json};

/// The success in a reply, as if the actor had sent it alone.
#[derive(Debug)]
pub struct Success<R> {
    /// The format of the bytes.
    pub format: String,
    /// The encoded success.
    pub bytes: Vec<u8>,
    /// Decodes the bytes, once they are in this program's layouts, into the caller's reply type.
    pub decode: DecodeSuccess<R>,
}

/// A function that decodes a value, given its wire name and its bytes.
pub(super) type DecodeSuccess<R> = fn(&str, &[u8]) -> Result<R, DecodeError>;

/// The format and the bytes of a value.
type Value = (String, Vec<u8>);

/// The content of an encoded `Result`.
struct Content<'a> {
    is_refusal: bool,
    codec: &'a str,
    /// The manifest of the part, if the bytes name it.
    manifest: Option<&'a str>,
    bytes: &'a [u8],
}

impl<R: RemoteMessage> Success<R> {
    /// Finds the success in a reply that differs from an `R` only in its refusal. Returns `None`
    /// for any other reply, including an `R` itself.
    ///
    /// # Errors
    /// Returns [`DecodeError::UnknownRefusal`] if the reply is a refusal that `R` does not have.
    pub fn find(format: &str, bytes: &[u8]) -> Result<Option<Self>, DecodeError> {
        let Some((place, (format, bytes))) = find(&versions::<R>(), format, bytes)? else {
            return Ok(None);
        };
        let in_ok = R::MADE.and_then(|composite| composite.from_success);
        let decode = in_ok.filter(|_| place == Expected::InOk).unwrap_or(decode_linked::<R>);
        Ok(Some(Self { format, bytes, decode }))
    }

    /// Adds the refusal of `R` to the format of a stored reply, unless the format lists it already.
    #[must_use]
    pub fn name_refusal(format: String) -> String {
        let is_result = R::MADE.is_some_and(|composite| composite.from_success.is_some());
        let last_part = const { Descriptor::of::<R>() }.part_descriptors().pop();
        let is_known = |part: &Descriptor| {
            PLAIN.iter().any(|entry| entry.manifest() == part.manifest)
                || parse(&format).any(|written| written.manifest == part.manifest)
        };
        match last_part.filter(|part| is_result && !is_known(part)) {
            Some(Descriptor { codec, manifest, .. }) => format!("{format} {codec}:{manifest}"),
            None => format,
        }
    }
}

/// Where a success belongs in the caller's reply type.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    Whole,
    InOk,
}

/// Returns the versions from which an `R` can be decoded, starting with the current version.
pub(in crate::codec) fn versions<R: RemoteMessage>() -> Vec<Arc<Shape>> {
    if let Some(composite) = R::MADE {
        return (composite.decodable_versions)().into_iter().map(|it| it.shape).collect();
    }
    let older = LINKED.iter().filter(|(manifest, entries)| {
        **manifest != R::MANIFEST && entries.iter().any(|entry| entry.decodes::<R>())
    });
    let manifests = [R::MANIFEST].into_iter().chain(older.map(|(manifest, _)| *manifest));
    manifests.map(|manifest| Arc::new(Shape::Plain(manifest))).collect()
}

/// Decodes any version of `T` that the program has.
pub(super) fn decode_linked<T: RemoteMessage>(
    wire_name: &str,
    bytes: &[u8],
) -> Result<T, DecodeError> {
    let (codec, manifest) = wire_name.split_once(':').unwrap_or_default();
    let mut entries = LINKED.get(manifest).into_iter().flatten().copied();
    let found = entries.find(|entry| entry.codec() == codec && entry.decodes::<T>());
    decode_reply(found, wire_name, bytes)
}

fn find(
    versions: &[Arc<Shape>],
    format: &str,
    bytes: &[u8],
) -> Result<Option<(Expected, Value)>, DecodeError> {
    let Some(reply) = parse(format).next() else { return Ok(None) };
    let in_ok = versions.iter().filter_map(|version| match &**version {
        Shape::Result(ok, _) => Some((Expected::InOk, ok)),
        Shape::Plain(_) | Shape::Option(_) | Shape::Vec(_) => None,
    });
    let all = in_ok.chain(versions.iter().map(|version| (Expected::Whole, version)));
    let expected: Vec<_> = all.map(|(place, shape)| (place, shape, manifest(shape))).collect();
    let named = |name: &str| expected.iter().find(|(.., manifest)| manifest == name);
    if let Some((place, shape, manifest)) = named(reply.manifest) {
        publish(shape, manifest);
        return Ok((*place == Expected::InOk).then(|| (*place, (format.into(), bytes.into()))));
    }
    let content = reply.manifest.starts_with(MADE).then(|| Content::of(reply.codec, bytes));
    let Some(content) = content.flatten() else { return Ok(None) };

    let listed = parse(format).skip(1).map(|part| part.manifest).chain(content.manifest);
    let own = LINKED.keys().copied().chain(PLAIN.iter().map(CodecEntry::manifest));
    let mut refusals = listed.chain(own.map(|manifest| -> &str { manifest }));
    let proven = refusals.find_map(|refusal| {
        let has_hash = |ok: &str| composite("Result", &[ok, refusal]) == reply.manifest;
        Some((refusal, expected.iter().find(|(.., ok)| has_hash(ok))?))
    });
    let found = match (proven, content.manifest) {
        (Some((refusal, _)), _) if content.is_refusal => {
            return Err(DecodeError::UnknownRefusal { manifest: shorten(refusal) });
        }
        (None, _) if content.is_refusal || reply.codec != FRAMED => None,
        (_, Some(manifest)) => named(manifest),
        // A nested composite has no name, and different composites can have the same bytes.
        (proven, None) => proven.map(|(_, found)| found),
    };
    Ok(found.map(|(place, shape, manifest)| {
        publish(shape, manifest);
        (*place, content.into_value(format, shape, manifest))
    }))
}

impl<'a> Content<'a> {
    fn of(codec: &'a str, bytes: &'a [u8]) -> Option<Self> {
        let (is_refusal, wire_name, bytes) = match (codec, bytes) {
            (BINCODE, [flag @ (0 | 1), rest @ ..]) => (*flag == 1, None, rest),
            (FRAMED, _) => framed::split_result(bytes)?,
            #[cfg(feature = "json")]
            (json::NAME, _) => json::split_result(bytes).map(|(flag, part)| (flag, None, part))?,
            _ => return None,
        };
        let name = wire_name.map(|name| name.split_once(':').unwrap_or_default());
        let codec = name.map_or(codec, |(codec, _)| codec);
        Some(Self { is_refusal, codec, manifest: name.map(|(_, manifest)| manifest), bytes })
    }

    /// Returns the part, with the words that the format of the `Result` has about it.
    fn into_value(self, format: &str, shape: &Shape, manifest: &str) -> Value {
        #[cfg(feature = "json")]
        if self.codec == json::NAME {
            if let Some(bytes) = builtin::from_json(manifest, self.bytes) {
                return (format!("{BINCODE}:{manifest}"), bytes);
            }
        }
        let wire_name = format!("{}:{manifest}", self.codec);
        let parts = shape.manifests();
        let format = if let Shape::Plain(_) = shape {
            let words = words_about(format, |name| name == wire_name);
            if words.is_empty() { wire_name } else { words.join(" ") }
        } else {
            let is_part = |name: &str| name.split_once(':').is_some_and(|it| parts.contains(&it.1));
            [vec![wire_name.as_str()], words_about(format, is_part)].concat().join(" ")
        };
        (format, self.bytes.to_vec())
    }
}

/// Lets conversions find the parts of a composite that the program uses only inside another.
fn publish(shape: &Arc<Shape>, manifest: &str) {
    if manifest.starts_with(MADE) {
        shape.publish(&manifest.into());
    }
}

fn manifest(shape: &Shape) -> String {
    match shape {
        Shape::Plain(manifest) => (*manifest).to_owned(),
        Shape::Result(ok, err) => composite("Result", &[&manifest(ok), &manifest(err)]),
        Shape::Option(part) => composite("Option", &[&manifest(part)]),
        Shape::Vec(part) => composite("Vec", &[&manifest(part)]),
    }
}

fn composite(kind: &str, parts: &[&str]) -> String {
    name_as_str(&composite_name(kind, parts)).to_owned()
}
