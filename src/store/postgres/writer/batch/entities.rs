//! The part of a batch that concerns entity states and shard epochs: `entities_3` in `writes.sql`.

use std::sync::Arc;

use super::escape;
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
    step: &'static str,
    kind: Arc<str>,
    shard: u16,
    epoch: u64,
    /// `None` if the stored state does not matter.
    key: Option<Arc<str>>,
    base: Option<Version>,
    state: Option<EncodedState>,
    entries: Option<Entries>,
}

impl Entities {
    /// Returns whether `op` concerns an entity that is already in the batch.
    pub(super) fn conflicts_with(&self, op: &WriteOp) -> bool {
        entity_of(op).is_some_and(|entity| self.keys.contains(&entity))
    }

    /// Adds an operation on an entity or a shard, and ignores other operations.
    pub(super) fn push(&mut self, write: i32, op: WriteOp) {
        self.keys.extend(entity_of(&op));
        let row = match op {
            WriteOp::BeginEpoch { kind, shard, epoch, key } => Row {
                write,
                step: "claim",
                kind,
                shard,
                epoch,
                key,
                base: None,
                state: None,
                entries: None,
            },
            WriteOp::CheckEntity { kind, shard, epoch, key, base } => {
                let key = base.map(|_| key);
                Row {
                    write,
                    step: "check",
                    kind,
                    shard,
                    epoch,
                    key,
                    base,
                    state: None,
                    entries: None,
                }
            }
            WriteOp::WriteEntity { kind, shard, epoch, key, base, state, entries } => {
                let step = match (base, &state) {
                    (Version::NONE, None) => "check",
                    (Version::NONE, Some(_)) => "insert",
                    (_, None) => "delete",
                    (_, Some(_)) => "update",
                };
                Row {
                    write,
                    step,
                    kind,
                    shard,
                    epoch,
                    key: Some(key),
                    base: Some(base),
                    state,
                    entries,
                }
            }
            _ => return,
        };
        self.rows.push(row);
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

    pub(super) fn into_args(mut self) -> Vec<Arg> {
        if self.rows.is_empty() {
            return Vec::new();
        }

        let states = self.rows.iter_mut().map(|row| row.state.take().unzip());
        let (formats, states): (Vec<_>, Vec<_>) = states.unzip();
        let formats = formats.iter().map(|format| format.as_deref().map(format::split).unzip());
        let (wire_names, hashes) = formats
            .map(|(wire_name, hashes)| (wire_name.map(escape), hashes.flatten().map(escape)))
            .unzip();
        let rows = || self.rows.iter();
        let keys = || rows().map(|row| row.key.as_deref());
        vec![
            Arg::indexes(rows().map(|row| row.write).collect()),
            Arg::keywords(rows().map(|row| row.step).collect()),
            Arg::texts(rows().map(|row| escape(&row.kind)).collect()),
            Arg::numbers(rows().map(|row| row.shard.into()).collect()),
            Arg::numbers(rows().map(|row| row.epoch).collect()),
            Arg::numbers(keys().map(|key| key.map_or(0, slot_of).into()).collect()),
            Arg::maybe_texts(keys().map(|key| key.map(escape)).collect()),
            Arg::maybe_numbers(rows().map(|row| row.base.map(|base| base.0)).collect()),
            Arg::maybe_texts(wire_names),
            Arg::maybe_texts(hashes),
            Arg::maybe_messages(states),
        ]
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
