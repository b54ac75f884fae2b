//! Items: published messages in all their forms, so that a relay needs no codec.
//!
//! For each format of its type, an item has a big-endian `u32` length and the payload. The length
//! `u32::MAX` marks a form in which the message could not be encoded.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use super::pdu::{Batch, Content, Numbers, Record, is_valid_name};
use crate::codec::{RemoteMessage, is_wire_name, spelled};
use crate::event::{DeadLetter, OneLine, Reason};
use crate::format;
use crate::node::TellError;
use crate::node::core::Core;

/// The formats of a type's forms, in the publisher's order of preference.
#[derive(Debug, Clone)]
pub(in crate::service::group) struct Formats(Arc<[String]>);

/// Consecutive messages of a type to a group.
#[derive(Clone, Copy)]
pub(super) struct Messages<'a> {
    pub(super) group: &'a str,
    pub(super) formats: &'a Formats,
    pub(super) numbers: Numbers,
    pub(super) items: &'a [u8],
}

/// A batch from a peer, whose names, formats and items are well formed.
pub(super) struct CheckedBatch {
    formats: Vec<Formats>,
    pub(super) records: Vec<Record>,
}

/// Encodes a message into the empty buffer `item`. Fails only if no form can be encoded.
pub(super) fn encode<M: RemoteMessage>(
    message: &M,
    item: &mut Vec<u8>,
) -> Result<&'static Formats, TellError> {
    let mut failure = None;
    let mut has_form = false;
    for encoding in M::ENCODINGS.iter().copied().flatten() {
        // The first form is encoded in place, so a type with a single form needs no allocation.
        let mut payload = if item.is_empty() { std::mem::take(item) } else { Vec::new() };
        match encoding.encode_sent(message, &mut payload) {
            Ok(()) if item.is_empty() => {
                payload.splice(..0, length_of(&payload));
                *item = payload;
            }
            Ok(()) => push_form(item, &payload),
            Err(error) => {
                failure.get_or_insert(error);
                item.extend(MISSING.to_be_bytes());
                continue;
            }
        }
        has_form = true;
    }
    match failure.filter(|_| !has_form) {
        Some(error) => Err(error.into()),
        None => Ok(Formats::of::<M>()),
    }
}

/// Writes a message that is already encoded into the empty buffer `item`.
pub(in crate::service::group) fn wrap(
    wire_name: &str,
    payload: &[u8],
    item: &mut Vec<u8>,
) -> Result<Formats, TellError> {
    let name =
        if is_wire_name(wire_name) { Some(wire_name.to_owned()) } else { spelled(wire_name) };
    let invalid = || TellError::WireName { wire_name: wire_name.chars().take(80).collect() };
    push_form(item, payload);
    Ok(Formats([name.ok_or_else(invalid)?].into()))
}

impl Formats {
    /// Returns `None` if the formats cannot be those of a type.
    pub(super) fn from_peer(formats: Vec<String>) -> Option<Self> {
        (1..=MAX_FORMS).contains(&formats.len()).then(|| Self(formats.into()))
    }

    fn of<M: RemoteMessage>() -> &'static Self {
        // The leak is bounded: there is a single entry for each type that the program publishes.
        static CACHE: RwLock<BTreeMap<TypeId, &'static Formats>> = RwLock::new(BTreeMap::new());
        if let Some(cached) = CACHE.read().get(&TypeId::of::<M>()) {
            return cached;
        }
        // Tracing runs the type's code, so it must not hold the lock.
        format::descriptor::<M>();
        let encodings = M::ENCODINGS.iter().copied().flatten();
        let formats = Self(encodings.map(|encoding| encoding.descriptor().sent_format()).collect());
        CACHE.write().entry(TypeId::of::<M>()).or_insert_with(|| Box::leak(Box::new(formats)))
    }

    pub(super) fn list(&self) -> &[String] {
        &self.0
    }

    /// Returns an upper bound for the size on the wire.
    pub(super) fn size(&self) -> usize {
        self.0.iter().map(|format| format.len() + 8).sum()
    }

    /// Splits `items` into the first item and the rest. Returns `None` if there is no whole item.
    pub(super) fn split_item<'a>(&self, items: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
        let rest = self.0.iter().try_fold(items, |rest, _| Some(split_form(rest)?.1))?;
        items.split_at_checked(items.len() - rest.len())
    }

    pub(super) fn items<'a>(&self, mut items: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        std::iter::from_fn(move || {
            let (item, rest) = self.split_item(items)?;
            items = rest;
            Some(item)
        })
    }

    /// Reports `count` messages with these formats as dead letters.
    pub(super) fn report(&self, core: &Core, group: &str, reason: Reason, count: usize, why: &str) {
        core.observers.dead_letter(reason, count as u64, || {
            let mut letter = DeadLetter::new(reason);
            letter.manifest = self.0.first().map(|format| format::wire_name(format).to_owned());
            letter.detail = Some(format!("published to `{}`: {why}", OneLine(group)));
            letter.count = count as u64;
            letter
        });
    }
}

impl PartialEq for Formats {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0 == other.0
    }
}

impl CheckedBatch {
    /// Returns `None` if the batch is malformed.
    pub(super) fn new(Batch { formats, records }: Batch) -> Option<Self> {
        let formats = formats.into_iter().map(Formats::from_peer).collect::<Option<_>>()?;
        let batch = Self { formats, records };
        let is_whole = |Messages { formats, items, .. }: Messages<'_>| {
            formats.items(items).map(<[u8]>::len).sum::<usize>() == items.len()
        };
        let is_valid = |record: &Record| {
            let has_messages = matches!(record.content, Content::Messages { .. });
            is_valid_name(&record.group)
                && (!has_messages || batch.messages(record).is_some_and(is_whole))
        };
        batch.records.iter().all(is_valid).then_some(batch)
    }

    /// Returns the messages in one of the batch's records, or `None` for other content.
    pub(super) fn messages<'a>(&'a self, record: &'a Record) -> Option<Messages<'a>> {
        let Content::Messages { formats, numbers, items } = &record.content else { return None };
        let formats = self.formats.get(*formats)?;
        Some(Messages { group: &record.group, formats, numbers: *numbers, items: &items.0 })
    }

    /// Reports all messages as dead letters, and returns their number.
    pub(super) fn report(&self, core: &Core, reason: Reason, why: &str) -> usize {
        let mut total = 0;
        for messages in self.records.iter().filter_map(|record| self.messages(record)) {
            let count = messages.formats.items(messages.items).count();
            messages.formats.report(core, messages.group, reason, count, why);
            total += count;
        }
        total
    }
}

/// Returns the payload of an item in the form with this index, if the item has that form.
pub(super) fn form_of(item: &[u8], index: usize) -> Option<&[u8]> {
    let rest = (0..index).try_fold(item, |rest, _| Some(split_form(rest)?.1))?;
    split_form(rest)?.0
}

fn split_form(bytes: &[u8]) -> Option<(Option<&[u8]>, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    match u32::from_be_bytes(*length) {
        MISSING => Some((None, rest)),
        length => {
            let (payload, rest) = rest.split_at_checked(length.try_into().ok()?)?;
            Some((Some(payload), rest))
        }
    }
}

fn push_form(item: &mut Vec<u8>, payload: &[u8]) {
    item.extend(length_of(payload));
    item.extend_from_slice(payload);
}

/// An item of 4 GiB exceeds `inbound.max_message`, and is never sent.
fn length_of(payload: &[u8]) -> [u8; 4] {
    u32::try_from(payload.len()).unwrap_or(MISSING).to_be_bytes()
}

const MISSING: u32 = u32::MAX;
/// The most forms that a type can have.
const MAX_FORMS: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Bytes;

    fn batch(formats: &[&str], index: usize, items: &[u8]) -> Option<CheckedBatch> {
        let (numbers, items) = (Numbers::default(), Bytes(items.to_vec()));
        let content = Content::Messages { formats: index, numbers, items };
        let formats = vec![formats.iter().map(ToString::to_string).collect()];
        CheckedBatch::new(Batch { formats, records: vec![Record { group: "g".into(), content }] })
    }

    #[test]
    fn malformed_batch_is_refused() {
        let item = [255, 255, 255, 255, 0, 0, 0, 1, 7];
        assert!(batch(&["a:b", "c:b"], 0, &item).is_some());
        assert_eq!((form_of(&item, 0), form_of(&item, 1)), (None, Some(&[7][..])));
        assert!(batch(&["a:b", "c:b"], 0, &item[..8]).is_none());
        assert!(batch(&["a:b", "c:b"], 1, &item).is_none());
        assert!(batch(&[], 0, &item).is_none());
    }
}
