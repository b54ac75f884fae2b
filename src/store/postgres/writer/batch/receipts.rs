//! The part of a batch that adds receipts: `receipts_5` in `receipts.sql`.

use super::escape;
use crate::store::postgres::connection::link::Arg;
use crate::store::receipts::Receipt;

#[derive(Default)]
pub(super) struct Receipts {
    writes: Vec<i32>,
    kinds: Vec<String>,
    keys: Vec<String>,
    ids: Vec<String>,
    expiries: Vec<u64>,
    formats: Vec<String>,
    replies: Vec<Vec<u8>>,
}

impl Receipts {
    /// Adds a receipt. No other write of the batch has the same receipt, because each such write
    /// also checks its entity, and an entity occurs at most once in a batch.
    pub(super) fn push(&mut self, write: i32, kind: &str, key: &str, receipt: Receipt) {
        self.writes.push(write);
        self.kinds.push(escape(kind));
        self.keys.push(escape(key));
        self.ids.push(escape(&receipt.id));
        self.expiries.push(receipt.expires);
        self.formats.push(escape(&receipt.format));
        self.replies.push(receipt.reply);
    }

    pub(super) fn into_args(self) -> Vec<Arg> {
        if self.writes.is_empty() {
            return Vec::new();
        }
        vec![
            Arg::indexes(self.writes),
            Arg::texts(self.kinds),
            Arg::texts(self.keys),
            Arg::texts(self.ids),
            Arg::numbers(self.expiries),
            Arg::texts(self.formats),
            Arg::messages(self.replies),
        ]
    }
}
