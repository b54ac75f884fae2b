//! Position eviction: bounds the storage used by follower positions.
//!
//! Any peer allowed to send to an actor can invent journals for the actor to follow, and each
//! journal leaves a position.
//!
//! The limit applies per actor. A peer that exhausts the limit could send the actor duplicate
//! records anyway, and cannot affect actors that are closed to the peer. Positions written by
//! transactions are never evicted, just like the data committed with them.

use std::cmp::Reverse;

use redb::ReadableTable;

use crate::deterministic::HashMap;
use crate::store::clock::wall_micros;
use crate::store::position::{MAX_POSITION_BYTES_PER_ACTOR, POSITION_OVERHEAD_BYTES, warn_evicted};
use crate::store::redb::schema::DbError;
use crate::store::redb::writer::{WriteTables, Writer};

impl Writer {
    /// Evicts the oldest positions of each actor that exceeds its limit.
    pub(crate) fn trim_positions(&mut self, tables: &mut WriteTables<'_>) -> Result<(), DbError> {
        let mut positions = Vec::new();
        for position in tables.handled.iter()? {
            let (key, last) = position?;
            positions.push((key.value().to_owned(), last.value().0));
        }
        // Evict future timestamps first, or such positions would never be evicted.
        let now = wall_micros();
        positions.sort_by_key(|(_, time)| (*time > now, Reverse(*time)));
        let mut used_bytes = HashMap::<_, usize>::default();
        let mut count = 0;
        for (key, _) in &positions {
            if tables.exact_table()?.get(&**key)?.is_some() {
                continue;
            }
            let used_bytes = used_bytes.entry(key.rsplit('\0').next()).or_default();
            *used_bytes += key.len() + POSITION_OVERHEAD_BYTES;
            if *used_bytes > MAX_POSITION_BYTES_PER_ACTOR {
                self.evict_position(tables, key)?;
                count += 1;
            }
        }
        warn_evicted(count);
        Ok(())
    }

    pub(crate) fn evict_position(
        &mut self,
        tables: &mut WriteTables<'_>,
        key: &str,
    ) -> Result<(), DbError> {
        tables.handled.remove(key)?;
        tables.exact_table()?.remove(key)?;
        tables.gaps_table()?.remove(key)?;
        self.evicted_positions.insert(key.to_owned());
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::store::backend::OffsetStorage;
    use crate::store::redb::cache::Metadata;
    use crate::store::redb::schema::RedbBackend;
    use crate::store::{Write, WriteOp};

    /// The number of positions by which [`excess_positions`] exceeds the actor's limit.
    const EXCESS: usize = 3;

    /// Returns operations that write too many positions, and the keys expected to be evicted.
    /// `suffix` is appended to each actor path.
    pub(crate) fn excess_positions(suffix: &str) -> (Vec<WriteOp>, Vec<Arc<str>>) {
        let key = |number: usize, actor: &str| -> Arc<str> {
            format!("{number:016x}{:016x}\0{number:01000}\0/user/{actor}{suffix}", 0).into()
        };
        let set_position = |key: &Arc<str>, time: u64, is_first: bool| {
            let key = Arc::clone(key);
            let gaps = Vec::new();
            WriteOp::SetPosition { key, time, number: 1, gaps, is_first, previous_committed: 0 }
        };
        let capacity =
            MAX_POSITION_BYTES_PER_ACTOR / (key(0, "open").len() + POSITION_OVERHEAD_BYTES);
        let keys = Vec::from_iter((0..capacity + EXCESS).map(|number| key(number, "open")));
        let mut ops = vec![set_position(&keys[0], wall_micros() + 3_600_000_000, false)];
        ops.extend(keys.iter().zip(10..).skip(1).map(|(key, time)| set_position(key, time, false)));
        // The two oldest positions must survive: the first belongs to another actor, and the second
        // to a transaction.
        ops.push(set_position(&key(0, "closed"), 1, false));
        ops.push(set_position(&key(keys.len(), "open"), 1, true));
        (ops, keys[..EXCESS].to_vec())
    }

    #[test]
    fn trim_evicts_oldest_positions_only_of_actor_over_limit() {
        let backend = RedbBackend::in_memory();
        let mut writer = Writer::default();
        let (ops, surplus) = excess_positions("");
        let count = ops.len();
        for ops in [ops, vec![WriteOp::Trim]] {
            writer.write_all(&backend, &mut vec![Write { ops, done: None }]);
        }
        let in_file =
            backend.with_database(|database| Metadata::read(&database.begin_read()?)).unwrap();
        for retained in [in_file.positions, backend.positions()] {
            assert_eq!(retained.len(), count - EXCESS);
            assert!(!surplus.iter().any(|key| retained.contains_key(key)));
        }
    }
}
