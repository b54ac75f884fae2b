//! Decodes scanned rows as a host would, and counts the results.

use std::slice;

use super::report::{StoredRole, TypeCount, VerifyFailure, VerifyFault, VerifyReport};
use crate::codec::{CodecRegistry, DecodeError, RemoteMessage};
use crate::format;
use crate::service::entity::pdu::Payload;
use crate::service::entity::storage::request::{self, CANCEL, OUTCOME, Outcome, Request};
use crate::store::transfer::scan::{ScannedMessage, Visitor};
use crate::time::Recurrence;

/// The types that a kind can decode.
pub(super) struct Types {
    pub(super) state: Decode,
    pub(super) messages: Vec<Decode>,
    pub(super) outcomes: Vec<Decode>,
    /// Replaces the other fields, for a kind without Rust types.
    pub(super) untyped: Option<Box<DecodeUntyped>>,
}

type DecodeUntyped =
    dyn Fn(StoredRole, &str, &[u8]) -> Option<Result<(), VerifyFault>> + Send + Sync;

type Decode = fn(&CodecRegistry, StoredRole, &str, &[u8]) -> Result<(), VerifyFault>;

pub(super) struct Checker {
    types: Types,
    registry: CodecRegistry,
    report: VerifyReport,
}

/// The place of a stored value.
#[derive(Clone, Copy)]
struct Place<'a> {
    role: StoredRole,
    key: &'a str,
    message_id: Option<u64>,
}

/// Decodes an `M`. The error of the codec is dropped, because it may quote the value.
pub(super) fn decode<M: RemoteMessage>(
    registry: &CodecRegistry,
    role: StoredRole,
    format: &str,
    bytes: &[u8],
) -> Result<(), VerifyFault> {
    let entry = registry.find(format::wire_name(format));
    let is_other_type = entry.is_some_and(|entry| !entry.decodes::<M>());
    // A state or a reply of type `T` also decodes as an `Option<T>`, but a message does not.
    if is_other_type && matches!(role, StoredRole::Message | StoredRole::Continuation) {
        return Err(VerifyFault::UnknownType);
    }
    format::decode::<M>(registry, format, bytes).map(drop).map_err(|error| match error {
        DecodeError::SchemaMismatch { .. } => VerifyFault::SchemaMismatch,
        DecodeError::Codec(_) if !is_other_type => VerifyFault::Undecodable,
        _ => VerifyFault::UnknownType,
    })
}

impl Visitor for Checker {
    fn state(&mut self, key: &str, format: &str, bytes: &[u8]) {
        // A remembered entity without a state stores only its key.
        if !format.is_empty() {
            self.check(Place { role: StoredRole::State, key, message_id: None }, format, bytes);
        }
    }

    fn message(&mut self, row: &ScannedMessage<'_>) {
        let place = Place { role: StoredRole::Message, key: row.key, message_id: Some(row.id) };
        let is_own = row.kind == self.report.kind;
        let has_invalid_schedule =
            || row.recurrence.is_some_and(|schedule| Recurrence::parse(schedule).is_err());
        match row.format {
            format if request::is_request(format) => self.check_request(place, row),
            _ if !is_own => {}
            CANCEL => {}
            OUTCOME => self.check_outcome(place, row),
            format if has_invalid_schedule() => self.fail(place, format, VerifyFault::Schedule),
            format => self.check(place, format, row.bytes),
        }
    }
}

impl Checker {
    pub(super) fn new(kind: String, types: Types, registry: CodecRegistry) -> Self {
        let report = VerifyReport { kind, types: Vec::new(), failures: Vec::new() };
        Self { types, registry, report }
    }

    pub(super) fn into_report(self) -> VerifyReport {
        self.report
    }

    /// Checks the parts of a request that belong to the kind, as its receiver or as its sender.
    fn check_request(&mut self, place: Place<'_>, row: &ScannedMessage<'_>) {
        let is_receiver = row.kind == self.report.kind;
        let Ok(Request { requester, message }) = request::decode(row.bytes) else {
            if is_receiver {
                self.fail(place, row.format, VerifyFault::Undecodable);
            }
            return;
        };
        if is_receiver {
            self.check_payload(place, &message);
        }
        if requester.kind == self.report.kind {
            let place = Place { role: StoredRole::Continuation, key: &requester.key, ..place };
            self.check_payload(place, &requester.then);
        }
    }

    fn check_outcome(&mut self, place: Place<'_>, row: &ScannedMessage<'_>) {
        let Ok(Outcome { then, result }) = request::decode(row.bytes) else {
            return self.fail(place, row.format, VerifyFault::Undecodable);
        };
        self.check_payload(Place { role: StoredRole::Continuation, ..place }, &then);
        if let Ok(reply) = result {
            self.check_payload(Place { role: StoredRole::Outcome, ..place }, &reply);
        }
    }

    fn check_payload(&mut self, place: Place<'_>, payload: &Payload) {
        self.check(place, &payload.format, &payload.bytes.0);
    }

    fn check(&mut self, place: Place<'_>, format: &str, bytes: &[u8]) {
        match self.try_decode(place.role, format, bytes) {
            Some(Ok(())) => self.count(place.role, format).decoded += 1,
            Some(Err(fault)) => self.fail(place, format, fault),
            None => self.count(place.role, format).unchecked += 1,
        }
    }

    /// Returns `None` if the type of the value is known only to a handler.
    fn try_decode(
        &self,
        role: StoredRole,
        format: &str,
        bytes: &[u8],
    ) -> Option<Result<(), VerifyFault>> {
        match &self.types.untyped {
            Some(_) if format::check(&self.registry, "", format).is_err() => {
                Some(Err(VerifyFault::SchemaMismatch))
            }
            Some(decode) => decode(role, format::wire_name(format), bytes),
            None if role == StoredRole::Outcome && self.types.outcomes.is_empty() => None,
            None => Some(self.find_fault(role, format, bytes).map_or(Ok(()), Err)),
        }
    }

    fn find_fault(&self, role: StoredRole, format: &str, bytes: &[u8]) -> Option<VerifyFault> {
        let decoders = match role {
            StoredRole::State => slice::from_ref(&self.types.state),
            StoredRole::Message | StoredRole::Continuation => &self.types.messages,
            StoredRole::Outcome => &self.types.outcomes,
        };
        let mut most_specific = VerifyFault::UnknownType;
        for decode in decoders {
            let fault = decode(&self.registry, role, format, bytes).err()?;
            if fault != VerifyFault::UnknownType {
                most_specific = fault;
            }
        }
        Some(most_specific)
    }

    fn fail(&mut self, place: Place<'_>, format: &str, fault: VerifyFault) {
        let Place { role, key, message_id } = place;
        let count = self.count(role, format);
        count.failed += 1;
        if count.failed <= MAX_FAILURES_PER_TYPE {
            let wire_name = count.wire_name.clone();
            let key = key.to_owned();
            self.report.failures.push(VerifyFailure { key, message_id, role, wire_name, fault });
        }
    }

    fn count(&mut self, role: StoredRole, format: &str) -> &mut TypeCount {
        let wire_name = format::wire_name(format);
        let types = &mut self.report.types;
        let found =
            types.binary_search_by(|count| (count.role, &*count.wire_name).cmp(&(role, wire_name)));
        let index = found.unwrap_or_else(|index| {
            let wire_name = wire_name.to_owned();
            types.insert(index, TypeCount { role, wire_name, decoded: 0, failed: 0, unchecked: 0 });
            index
        });
        &mut types[index]
    }
}

/// The limit applies per type, so that one broken type does not hide the keys of another.
const MAX_FAILURES_PER_TYPE: u64 = 10;
