//! The part of a batch that concerns followers, parked records and snapshots: `steps_3` in
//! `writes.sql`.

use std::ops::RangeInclusive;
use std::sync::Arc;

use super::escape;
use crate::codec::Bytes;
use crate::store::postgres::connection::link::Arg;
use crate::store::receipts::MAX_EXPIRED;
use crate::store::{Progress, Record, WriteOp};

#[derive(Default)]
pub(super) struct Steps {
    writes: Vec<i32>,
    op_names: Vec<&'static str>,
    journals: Vec<String>,
    subjects: Vec<String>,
    numbers: Vec<u64>,
    lasts: Vec<Option<u64>>,
    times: Vec<Option<u64>>,
    formats: Vec<Option<u64>>,
    texts: Vec<Option<String>>,
    messages: Vec<Option<Vec<u8>>>,
}

/// An operation in the form that the server expects.
struct ServerOp {
    /// The name of the operation in `write_steps_3`.
    name: &'static str,
    journal: Arc<str>,
    /// The follower, receiver or snapshot name, if any.
    subject: Arc<str>,
    params: OpParams,
}

#[derive(Default)]
struct OpParams {
    number: u64,
    last: Option<u64>,
    time: Option<u64>,
    format: Option<u64>,
    text: Option<String>,
    message: Option<Vec<u8>>,
}

impl Steps {
    pub(super) fn push(&mut self, write: i32, op: WriteOp) {
        let Some(ServerOp { name, journal, subject, params }) = to_server_op(op) else { return };
        self.writes.push(write);
        self.op_names.push(name);
        self.journals.push(escape(&journal));
        self.subjects.push(escape(&subject));
        self.numbers.push(params.number);
        self.lasts.push(params.last);
        self.times.push(params.time);
        self.formats.push(params.format);
        self.texts.push(params.text);
        self.messages.push(params.message);
    }

    pub(super) fn into_args(self) -> Vec<Arg> {
        if self.writes.is_empty() {
            return Vec::new();
        }
        vec![
            Arg::indexes(self.writes),
            Arg::maybe_texts(self.op_names.into_iter().map(Some)),
            Arg::texts(self.journals),
            Arg::texts(self.subjects),
            Arg::numbers(self.numbers),
            Arg::maybe_numbers(self.lasts),
            Arg::maybe_numbers(self.times),
            Arg::maybe_numbers(self.formats),
            Arg::maybe_texts(self.texts),
            Arg::maybe_messages(self.messages),
        ]
    }
}

/// Converts an operation for the server. Returns `None` for operations that belong to another
/// part.
fn to_server_op(op: WriteOp) -> Option<ServerOp> {
    let numbered = |number: u64| OpParams { number, ..OpParams::default() };
    let range = |numbers: &RangeInclusive<u64>| OpParams {
        last: Some(*numbers.end()),
        ..numbered(*numbers.start())
    };
    let (name, journal, subject, params) = match op {
        WriteOp::Confirm { journal, follower, number, time } => {
            ("confirm", journal, follower, OpParams { time: Some(time), ..numbered(number) })
        }
        WriteOp::Rewind { journal, follower, number } => {
            ("go back", journal, follower, numbered(number))
        }
        WriteOp::Forget { journal, follower } => ("forget", journal, follower, numbered(0)),
        WriteOp::Park { journal, follower, record, reason, after } => {
            ("set aside", journal, follower, OpParams::parked(record, &reason, after))
        }
        WriteOp::Retry { journal, follower, numbers } => {
            ("try again", journal, follower, range(&numbers))
        }
        WriteOp::Discard { journal, follower, numbers } => {
            ("discard", journal, follower, range(&numbers))
        }
        WriteOp::SaveProgress { journal, receiver, progress: Some(progress), time } => {
            let Progress { last, unhandled } = progress;
            let missing: Vec<_> = unhandled.iter().map(ToString::to_string).collect();
            let text = Some(format!("{{{}}}", missing.join(",")));
            ("done", journal, receiver, OpParams { text, time: Some(time), ..numbered(last) })
        }
        WriteOp::SaveProgress { journal, receiver, progress: None, .. } => {
            ("done all", journal, receiver, numbered(0))
        }
        WriteOp::DeleteReceipts { kind, key } => {
            ("delete receipts", kind, key, numbered(MAX_EXPIRED as u64))
        }
        WriteOp::Probe => ("probe", "".into(), "".into(), numbered(0)),
        WriteOp::Snapshot { journal, name, number, format, state } => {
            let text = Some(escape(&format));
            ("snapshot", journal, name, OpParams { text, message: Some(state), ..numbered(number) })
        }
        _ => return None,
    };
    Some(ServerOp { name, journal, subject, params })
}

impl OpParams {
    fn parked(record: Record, reason: &str, last: Option<u64>) -> Self {
        let Record { number, time, format, message: Bytes(message) } = record;
        let text = Some(escape(reason));
        let message = Some(message);
        let format = Some(format.into());
        Self { number, last, time: Some(time), format, text, message }
    }
}
