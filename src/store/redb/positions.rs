//! Position eviction: bounds the storage used by follower positions.
//!
//! Any peer allowed to send to an actor can invent journals for the actor to follow, and each
//! journal leaves a position.
//!
//! The limit applies per actor. A peer that exhausts the limit could send the actor duplicate
//! records anyway, and cannot affect actors that are closed to the peer. Positions written by
//! transactions are never evicted, just like the data committed with them.

use std::cmp::Reverse;
use std::collections::HashMap;

use redb::ReadableTable;

use super::schema::Failure;
use super::writer::{Open, Writer};
use crate::store::clock::present;
use crate::store::position::{BESIDE_KEY, ROOM_OF_ACTOR, warn_of_forgotten};

impl Writer {
    /// Evicts the oldest positions of each actor that exceeds its limit.
    pub(super) fn trim_positions(&mut self, open: &mut Open<'_>) -> Result<(), Failure> {
        let mut all = Vec::new();
        for position in open.handled.iter()? {
            let (key, last) = position?;
            all.push((key.value().to_owned(), last.value().0));
        }
        // Evict future timestamps first, or such positions would never be evicted.
        let present = present();
        all.sort_by_key(|(_, time)| (*time > present, Reverse(*time)));
        let (mut taken, mut count) = (HashMap::<_, usize>::new(), 0);
        for (key, _) in &all {
            if open.exact()?.get(&**key)?.is_some() {
                continue;
            }
            let taken = taken.entry(key.rsplit('\0').next()).or_default();
            *taken += key.len() + BESIDE_KEY;
            if *taken > ROOM_OF_ACTOR {
                self.forget_position(open, key)?;
                count += 1;
            }
        }
        warn_of_forgotten(count);
        Ok(())
    }

    pub(super) fn forget_position(
        &mut self,
        open: &mut Open<'_>,
        key: &str,
    ) -> Result<(), Failure> {
        open.handled.remove(key)?;
        open.exact()?.remove(key)?;
        open.gaps()?.remove(key)?;
        self.forgotten.insert(key.to_owned());
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use super::super::cache::Contents;
    use super::super::schema::Tables;
    use super::*;
    use crate::store::backend::OffsetStorage;
    use crate::store::{Step, Write};

    /// The number of positions by which [`too_many`] exceeds the actor's limit.
    const BEYOND: usize = 3;

    /// Returns steps that write too many positions, and the keys expected to be evicted. `end` is
    /// appended to each actor path.
    pub(crate) fn too_many(end: &str) -> (Vec<Step>, Vec<Arc<str>>) {
        let key = |number: usize, actor: &str| -> Arc<str> {
            format!("{number:016x}{:016x}\0{number:01000}\0/user/{actor}{end}", 0).into()
        };
        let note = |key: &Arc<str>, time: u64, is_first: bool| {
            let (key, gaps) = (Arc::clone(key), Vec::new());
            Step::Handled { key, time, number: 1, gaps, is_first, behind: 0 }
        };
        let fitting = ROOM_OF_ACTOR / (key(0, "open").len() + BESIDE_KEY);
        let keys = Vec::from_iter((0..fitting + BEYOND).map(|number| key(number, "open")));
        let mut steps = vec![note(&keys[0], present() + 3_600_000_000, false)];
        steps.extend(keys.iter().zip(10..).skip(1).map(|(key, time)| note(key, time, false)));
        // The two oldest positions must survive: the first belongs to another actor, and the second
        // to a transaction.
        steps.push(note(&key(0, "closed"), 1, false));
        steps.push(note(&key(keys.len(), "open"), 1, true));
        (steps, keys[..BEYOND].to_vec())
    }

    #[test]
    fn an_actor_with_too_many_positions_loses_the_oldest_and_others_lose_none() {
        let (tables, mut writer) = (Tables::in_memory(), Writer::default());
        let (steps, surplus) = too_many("");
        let count = steps.len();
        for steps in [steps, vec![Step::Trim]] {
            writer.write_all(&tables, &mut vec![Write { steps, done: None }]);
        }
        let in_file = tables.with(|database| Contents::read(&database.begin_read()?)).unwrap();
        for kept in [in_file.handled, tables.handled()] {
            assert_eq!(kept.len(), count - BEYOND);
            assert!(!surplus.iter().any(|key| kept.contains_key(key)));
        }
    }
}
