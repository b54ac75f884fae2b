//! The part of a batch that stores the positions of local actors: `positions_3` in `writes.sql`.

use std::sync::Arc;

use super::escape;
use crate::deterministic::HashSet;
use crate::store::WriteOp;
use crate::store::postgres::connection::link::Arg;

#[derive(Default)]
pub(super) struct Positions {
    writes: Vec<i32>,
    keys: Vec<String>,
    times: Vec<u64>,
    numbers: Vec<u64>,
    are_first: Vec<bool>,
    previous_committed: Vec<u64>,
    /// A write's condition may depend on a position, so only one write may change each key.
    written: HashSet<Arc<str>>,
}

impl Positions {
    pub(super) fn contains(&self, key: &str) -> bool {
        self.written.contains(key)
    }

    /// Adds a `SetPosition`, and ignores other operations.
    pub(super) fn push(&mut self, write: i32, op: WriteOp) {
        let WriteOp::SetPosition { key, time, number, is_first, previous_committed, .. } = op
        else {
            return;
        };
        self.writes.push(write);
        self.keys.push(escape(&key));
        self.times.push(time);
        self.numbers.push(number);
        self.are_first.push(is_first);
        self.previous_committed.push(previous_committed);
        self.written.insert(key);
    }

    pub(super) fn into_args(self) -> Vec<Arg> {
        if self.writes.is_empty() {
            return Vec::new();
        }
        vec![
            Arg::indexes(self.writes),
            Arg::texts(self.keys),
            Arg::numbers(self.times),
            Arg::numbers(self.numbers),
            Arg::flags(self.are_first),
            Arg::numbers(self.previous_committed),
        ]
    }
}
