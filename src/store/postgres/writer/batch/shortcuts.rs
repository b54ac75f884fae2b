//! The calls for the two simplest batches: see `writes/shortcuts.sql`.

use super::{Batch, escape};
use crate::format;
use crate::store::postgres::connection::link::Arg;
use crate::store::{Version, WriteOp, slot_of};

impl Batch {
    /// Returns the statement of a shortcut that can commit the batch, and its parameters after the
    /// first three.
    pub(super) fn take_shortcut(&mut self) -> Option<(&'static str, Vec<Arg>)> {
        if self.writes.iter().all(|(ops, _)| matches!(**ops, [WriteOp::Append { .. }])) {
            return Some((WRITE_RECORDS, self.appends.take_uniform_args()?));
        }
        let [(ops, _)] = &*self.writes else { return None };
        let mut args = state_args(ops)?;
        let entries = self.entities.entry_args();
        let sql = if entries.is_empty() { WRITE_STATE } else { WRITE_INDEXED_STATE };
        args.extend(entries);
        Some((sql, args))
    }
}

fn state_args(ops: &[WriteOp]) -> Option<Vec<Arg>> {
    let [WriteOp::WriteEntity { kind, shard, epoch, key, base, state, .. }] = ops else {
        return None;
    };
    let (format, state) = state.as_ref().filter(|_| *base != Version::NONE)?;
    let (wire_name, hashes) = format::split(format);
    Some(vec![
        Arg::text(escape(kind)),
        Arg::number((*shard).into()),
        Arg::number(*epoch),
        Arg::number(slot_of(key).into()),
        Arg::text(escape(key)),
        Arg::number(base.0),
        Arg::text(escape(wire_name)),
        Arg::maybe_text(hashes.map(escape).as_deref()),
        Arg::message(state.clone()),
    ])
}

const WRITE_STATE: &str =
    "SELECT tellwire.write_state_7($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, NULL)";
const WRITE_INDEXED_STATE: &str = "SELECT tellwire.write_state_7($1, $2, $3, $4, $5, $6, $7, $8, \
    $9, $10, $11, $12, ROW($13, $14, $15)::tellwire.entries_6)";
const WRITE_RECORDS: &str = "SELECT tellwire.write_records_6($1, $2, $3, $4, $5, $6, $7)";
