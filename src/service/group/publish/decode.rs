//! Decoding of published messages, through the first form that the subscriber can read.

use std::borrow::Cow;

use super::item::{Formats, form_of};
use crate::codec::{CodecEntry, CodecRegistry, DecodeError, RemoteMessage};
use crate::format::{self, Conversion, LocalTypes, Usage};
use crate::node::Encoded;

pub(in crate::service::group) struct Decoder<T> {
    /// The codec whose forms are tried first.
    preferred: Option<Box<str>>,
    plan: fn(&CodecRegistry, &str) -> Plan,
    decode: fn(&Form, Cow<'_, [u8]>) -> Result<T, DecodeError>,
    /// Combines the forms of an item. Without this function, the first readable form is used.
    merge: Option<fn(&mut T, T)>,
    /// The forms of the most recent types, with the current type first.
    recent: Vec<(Formats, Vec<Form>)>,
}

type Plan = Result<Option<Conversion>, DecodeError>;

struct Form {
    index: usize,
    wire_name: Box<str>,
    codec: Option<&'static CodecEntry>,
    plan: Plan,
}

impl<M: RemoteMessage> Decoder<M> {
    pub(super) fn typed() -> Self {
        Self {
            preferred: None,
            merge: None,
            plan: |registry, format| format::plan::<M>(Usage::Message, registry, format),
            decode: |form, payload| format::decode_message(form.codec, &form.wire_name, &payload),
            recent: Vec::new(),
        }
    }
}

impl Decoder<Vec<Encoded>> {
    pub(in crate::service::group) fn encoded(preferred: &str) -> Self {
        Self {
            preferred: Some(preferred.into()),
            plan: |registry, format| LocalTypes::registered(registry).plan(format, Usage::Message),
            decode: |form, payload| {
                let wire_name = form.wire_name.to_string();
                Ok(vec![Encoded { wire_name, payload: payload.into_owned() }])
            },
            merge: Some(|forms, more| forms.extend(more)),
            recent: Vec::new(),
        }
    }
}

impl<T> Decoder<T> {
    /// Makes the following calls of `decode` read items with these formats.
    pub(super) fn select(&mut self, registry: &CodecRegistry, formats: &Formats) {
        match self.recent.iter().position(|(known, _)| known == formats) {
            Some(index) => self.recent.swap(0, index),
            None => {
                self.recent.truncate(MAX_RECENT - 1);
                self.recent.insert(0, (formats.clone(), self.forms(registry, formats)));
            }
        }
    }

    /// Decodes an item. The error is that of the first form, or `None` if the item has no form.
    pub(super) fn decode(&self, item: &[u8]) -> Result<T, Option<DecodeError>> {
        let mut failure = None;
        let mut merged = None;
        for form in self.recent.first().into_iter().flat_map(|(_, forms)| forms) {
            let Some(payload) = form_of(item, form.index) else { continue };
            let plan = form.plan.as_ref().map_err(Clone::clone);
            let payload = plan.and_then(|conversion| format::convert(conversion.as_ref(), payload));
            match payload.and_then(|payload| (self.decode)(form, payload)) {
                Ok(message) => match (self.merge, &mut merged) {
                    (None, _) => return Ok(message),
                    (Some(merge), Some(merged)) => merge(merged, message),
                    (Some(_), None) => merged = Some(message),
                },
                Err(error) => _ = failure.get_or_insert(error),
            }
        }
        merged.ok_or(failure)
    }

    fn forms(&self, registry: &CodecRegistry, formats: &Formats) -> Vec<Form> {
        let form = |(index, format): (usize, &String)| {
            let wire_name = format::wire_name(format);
            // The lookup precedes the plan, because it publishes the shape of a composite.
            let codec = registry.find(wire_name);
            Form { index, wire_name: wire_name.into(), codec, plan: (self.plan)(registry, format) }
        };
        let mut forms = Vec::from_iter(formats.list().iter().enumerate().map(form));
        forms.sort_by_key(|form| form.wire_name.split(':').next() != self.preferred.as_deref());
        forms
    }
}

/// The number of types whose forms a subscription remembers, such as two builds during a deploy.
const MAX_RECENT: usize = 4;
