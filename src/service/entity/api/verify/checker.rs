//! Finds the values of a kind in the scanned rows, and counts the results of their checks.

use std::collections::BTreeSet;

use super::report::{StoredRole, TypeCount, VerifyFailure, VerifyFault, VerifyReport};
use super::types::{Problem, Remarks, Types};
use crate::codec::CodecRegistry;
use crate::format;
use crate::service::entity::pdu::Payload;
use crate::service::entity::pdu::rows::id_text;
use crate::service::entity::storage::request::{
    self, CANCEL, CANCEL_ONE, OUTCOME, Outcome, Request,
};
use crate::store::transfer::scan::{MAX_OTHER_KINDS, ScannedMessage, ScannedRow, Visitor};
use crate::time::Recurrence;

pub(super) struct Checker {
    types: Types,
    registry: CodecRegistry,
    report: VerifyReport,
    /// Whether the kind has a row, which may hold nothing to decode.
    has_rows: bool,
    other_kinds: BTreeSet<String>,
}

/// The place of a stored value.
#[derive(Clone, Copy)]
struct Place<'a> {
    role: StoredRole,
    key: &'a str,
    message_id: Option<u64>,
    /// The collection and the encoded ID of a row.
    row: Option<(&'a str, &'a [u8])>,
}

impl Visitor for Checker {
    fn state(&mut self, key: &str, format: &str, bytes: &[u8]) {
        self.has_rows = true;
        // A remembered entity without a state stores only its key.
        if !format.is_empty() {
            self.check(
                Place { role: StoredRole::State, key, message_id: None, row: None },
                format,
                bytes,
            );
        }
    }

    fn row(&mut self, row: &ScannedRow<'_>) {
        let id = Some((row.collection, row.id));
        let place = Place { role: StoredRole::Row, key: row.key, message_id: None, row: id };
        self.record(place, row.format, self.types.check_row(&self.registry, row));
    }

    fn message(&mut self, row: &ScannedMessage<'_>) {
        let place =
            Place { role: StoredRole::Message, key: row.key, message_id: Some(row.id), row: None };
        let is_own = row.kind == self.report.kind;
        if is_own {
            self.has_rows = true;
        } else {
            self.other_kind(row.kind);
        }
        let has_invalid_schedule =
            || row.recurrence.is_some_and(|schedule| Recurrence::parse(schedule).is_err());
        match row.format {
            format if request::is_request(format) => self.check_request(place, row),
            _ if !is_own => {}
            CANCEL | CANCEL_ONE => {}
            OUTCOME => self.check_outcome(place, row),
            format if has_invalid_schedule() => self.fail(place, format, VerifyFault::Schedule),
            format => self.check(place, format, row.bytes),
        }
    }

    fn other_kind(&mut self, kind: &str) {
        if self.other_kinds.len() < MAX_OTHER_KINDS && !self.other_kinds.contains(kind) {
            self.other_kinds.insert(kind.to_owned());
        }
    }
}

impl Checker {
    pub(super) fn new(kind: String, types: Types, registry: CodecRegistry) -> Self {
        let report =
            VerifyReport { kind, types: Vec::new(), failures: Vec::new(), other_kinds: None };
        Self { types, registry, report, has_rows: false, other_kinds: BTreeSet::new() }
    }

    pub(super) fn into_report(self) -> VerifyReport {
        let has_data = self.has_rows || !self.report.types.is_empty();
        let other_kinds = (!has_data).then(|| Vec::from_iter(self.other_kinds));
        VerifyReport { other_kinds, ..self.report }
    }

    /// Checks the parts of a request that belong to the kind, as its receiver or as its sender.
    fn check_request(&mut self, place: Place<'_>, row: &ScannedMessage<'_>) {
        let is_receiver = row.kind == self.report.kind;
        let Ok(Request { requester, message, .. }) = request::decode(row.bytes) else {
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
        self.record(place, format, self.types.check(&self.registry, place.role, format, bytes));
    }

    fn record(&mut self, place: Place<'_>, format: &str, result: Option<Result<Remarks, Problem>>) {
        match result {
            Some(Ok(Remarks { undescribed })) => {
                let count = self.count(place.role, format);
                count.decoded += 1;
                count.without_layout += u64::from(!undescribed.is_empty());
                count.earlier.extend(undescribed);
            }
            Some(Err(problem)) => self.fail(place, format, problem),
            None => self.count(place.role, format).unchecked += 1,
        }
    }

    fn fail(&mut self, place: Place<'_>, format: &str, problem: impl Into<Problem>) {
        let Problem { fault, cause } = problem.into();
        let Place { role, key, message_id, row } = place;
        let count = self.count(role, format);
        count.failed += 1;
        if count.failed <= MAX_FAILURES_PER_TYPE {
            let wire_name = count.wire_name.clone();
            let key = key.to_owned();
            let row = row.map(|(collection, id)| (collection.to_owned(), id_text(id)));
            let failure = VerifyFailure { key, message_id, row, role, wire_name, fault, cause };
            self.report.failures.push(failure);
        }
    }

    fn count(&mut self, role: StoredRole, format: &str) -> &mut TypeCount {
        let wire_name = format::wire_name(format);
        let types = &mut self.report.types;
        let found =
            types.binary_search_by(|count| (count.role, &*count.wire_name).cmp(&(role, wire_name)));
        let index = found.unwrap_or_else(|index| {
            let wire_name = wire_name.to_owned();
            types.insert(
                index,
                TypeCount {
                    role,
                    wire_name,
                    decoded: 0,
                    failed: 0,
                    unchecked: 0,
                    without_layout: 0,
                    earlier: BTreeSet::new(),
                },
            );
            index
        });
        &mut types[index]
    }
}

/// The limit applies per type, so that one broken type does not hide the keys of another.
const MAX_FAILURES_PER_TYPE: u64 = 10;
