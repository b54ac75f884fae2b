//! The part of a batch that concerns entity states and shard epochs: `entities_3` in `writes.sql`.
//!
//! All states in a call share one statement that locks and checks them, and one statement each for
//! inserts, updates and deletions.

use std::sync::Arc;

use crate::deterministic::HashSet;
use crate::format;
use crate::store::indexes::Entries;
use crate::store::postgres::connection::link::Arg;
use crate::store::postgres::entities::indexes::entry_list;
use crate::store::{EncodedState, Version, WriteOp, slot_of};

#[derive(Default)]
pub(super) struct Entities {
    rows: Vec<Row>,
    /// The kinds and keys in `rows`. The server checks all versions before it changes any state, so
    /// an entity may occur only once.
    keys: HashSet<(Arc<str>, Arc<str>)>,
}

struct Row {
    write: i32,
    /// The index of the operation in its write, which keeps the state.
    place: usize,
    step: &'static str,
    kind: Arc<str>,
    shard: u16,
    epoch: u64,
    /// `None` if the stored state does not matter.
    key: Option<Arc<str>>,
    base: Option<Version>,
    entries: Option<Entries>,
}

impl Entities {
    pub(super) fn reserve(&mut self, count: usize) {
        self.rows.reserve(count);
        self.keys.reserve(count);
    }

    /// Returns whether `op` concerns an entity that is already in the batch.
    pub(super) fn conflicts_with(&self, op: &WriteOp) -> bool {
        entity_of(op).is_some_and(|entity| self.keys.contains(&entity))
    }

    /// Adds an operation on an entity or a shard. Returns `false` for other operations.
    pub(super) fn push(&mut self, write: i32, place: usize, op: &WriteOp) -> bool {
        let (WriteOp::BeginEpoch { kind, shard, epoch, .. }
        | WriteOp::CheckEntity { kind, shard, epoch, .. }
        | WriteOp::WriteEntity { kind, shard, epoch, .. }) = op
        else {
            return false;
        };
        let (step, key, base, entries) = match op {
            WriteOp::BeginEpoch { key, .. } => ("claim", key.clone(), None, None),
            WriteOp::CheckEntity { key, base, .. } => {
                ("check", base.map(|_| Arc::clone(key)), *base, None)
            }
            WriteOp::WriteEntity { key, base, state, entries, .. } => {
                let step = match (*base, state) {
                    (Version::NONE, None) => "check",
                    (Version::NONE, Some(_)) => "insert",
                    (_, None) => "delete",
                    (_, Some(_)) => "update",
                };
                (step, Some(Arc::clone(key)), Some(*base), entries.clone())
            }
            _ => return false,
        };
        self.keys.extend(entity_of(op));
        let kind = Arc::clone(kind);
        let (shard, epoch) = (*shard, *epoch);
        self.rows.push(Row { write, place, step, kind, shard, epoch, key, base, entries });
        true
    }

    /// Sorts the rows, so that all nodes lock shards in the same order and cannot deadlock.
    pub(super) fn sort(&mut self) {
        self.rows.sort_unstable_by(|a, b| (&a.kind, a.shard).cmp(&(&b.kind, b.shard)));
    }

    /// Returns the fields of `entries_6` in `indexes.sql`.
    pub(super) fn entry_args(&self) -> Vec<Arg> {
        if self.rows.iter().all(|row| row.entries.is_none()) {
            return Vec::new();
        }
        let mut known = Vec::new();
        let mut lists = Vec::new();
        let mut unchanged = Vec::new();
        for Row { step, entries, .. } in &self.rows {
            let indexes = || entries.iter().flat_map(|entries| &*entries.values);
            known.push(Vec::from_iter(indexes().map(|(name, _)| &**name)).join(" "));
            lists.push(entry_list(indexes().map(|(name, values)| (&**name, &**values))));
            unchanged.push(
                *step == "update" && entries.as_ref().is_some_and(|entries| entries.is_unchanged),
            );
        }
        vec![Arg::texts(known), Arg::texts(lists), Arg::flags(unchanged)]
    }

    /// Returns the fields of `entities_3`. `writes` are those of the batch.
    pub(super) fn into_args(self, writes: &[(Vec<WriteOp>, bool)]) -> Vec<Arg> {
        if self.rows.is_empty() {
            return Vec::new();
        }
        let rows = || self.rows.iter();
        let keys = || rows().map(|row| row.key.as_deref());
        let states = || rows().map(|row| row.state(writes));
        let formats = states().map(|state| Some(format::split(&state?.0)));
        let formats: Vec<_> = formats.collect();
        vec![
            Arg::indexes(rows().map(|row| row.write).collect()),
            Arg::maybe_texts(rows().map(|row| Some(row.step))),
            Arg::escaped(rows().map(|row| Some(&*row.kind))),
            Arg::maybe_numbers(rows().map(|row| Some(row.shard.into()))),
            Arg::maybe_numbers(rows().map(|row| Some(row.epoch))),
            Arg::maybe_numbers(keys().map(|key| Some(key.map_or(0, slot_of).into()))),
            Arg::escaped(keys()),
            Arg::maybe_numbers(rows().map(|row| Some(row.base?.0))),
            Arg::escaped(formats.iter().map(|format| format.map(|(wire_name, _)| wire_name))),
            Arg::escaped(formats.iter().map(|format| format.and_then(|(_, hashes)| hashes))),
            Arg::maybe_messages(states().map(|state| Some(&state?.1))),
        ]
    }
}

impl Row {
    fn state<'a>(&self, writes: &'a [(Vec<WriteOp>, bool)]) -> Option<&'a EncodedState> {
        // SQL counts the writes from 1.
        let (ops, _) = writes.get(usize::try_from(self.write - 1).ok()?)?;
        let WriteOp::WriteEntity { state, .. } = ops.get(self.place)? else { return None };
        state.as_ref()
    }
}

/// Returns the kind and the key of the entity whose state `op` reads or writes.
fn entity_of(op: &WriteOp) -> Option<(Arc<str>, Arc<str>)> {
    let (WriteOp::BeginEpoch { kind, key: Some(key), .. }
    | WriteOp::WriteEntity { kind, key, .. }
    | WriteOp::CheckEntity { kind, key, .. }) = op
    else {
        return None;
    };
    Some((Arc::clone(kind), Arc::clone(key)))
}
