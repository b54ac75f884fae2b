//! The part of a batch that adds receipts: `receipts_5` in `receipts.sql`.

use std::sync::Arc;

use crate::store::postgres::connection::link::Arg;
use crate::store::receipts::Receipt;

#[derive(Default)]
pub(super) struct Receipts(Vec<Row>);

struct Row {
    write: i32,
    kind: Arc<str>,
    key: Arc<str>,
    receipt: Receipt,
}

impl Receipts {
    /// Adds a receipt. No other write of the batch has the same receipt, because each such write
    /// also checks its entity, and an entity occurs at most once in a batch.
    pub(super) fn push(&mut self, write: i32, kind: Arc<str>, key: Arc<str>, receipt: Receipt) {
        self.0.push(Row { write, kind, key, receipt });
    }

    pub(super) fn into_args(self) -> Vec<Arg> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let rows = || self.0.iter();
        vec![
            Arg::indexes(rows().map(|row| row.write).collect()),
            Arg::escaped(rows().map(|row| Some(&*row.kind))),
            Arg::escaped(rows().map(|row| Some(&*row.key))),
            Arg::escaped(rows().map(|row| Some(&*row.receipt.id))),
            Arg::maybe_numbers(rows().map(|row| Some(row.receipt.expires))),
            Arg::escaped(rows().map(|row| Some(&*row.receipt.format))),
            Arg::maybe_messages(rows().map(|row| Some(&row.receipt.reply))),
        ]
    }
}
