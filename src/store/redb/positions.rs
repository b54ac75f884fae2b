//! Which positions a store forgets. Whoever may send to an actor can make up journals for it to
//! follow, and each leaves a position.
//!
//! The bound is one for each actor: who fills it could send that actor any record twice anyhow, and
//! takes nothing from actors that are closed to it. What an actor has noted in a transaction stays,
//! as what it has written with that does.

use std::cmp::Reverse;
use std::collections::HashMap;

use redb::ReadableTable;

use super::schema::Failure;
use super::writer::{Open, Writer};
use crate::store::clock::present;
use crate::store::position::{BESIDE_KEY, ROOM_OF_ACTOR, warn_of_forgotten};

impl Writer {
    /// Forgets the positions for which their actors have no room.
    pub(super) fn trim_positions(&mut self, open: &mut Open<'_>) -> Result<(), Failure> {
        let mut all = Vec::new();
        for position in open.handled.iter()? {
            let (key, last) = position?;
            all.push((key.value().to_owned(), last.value().0));
        }
        // Or times far ahead would hold their places for ever.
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

    /// How many positions [`too_many`] has beyond the room of their actor.
    const BEYOND: usize = 3;

    /// Returns positions, and the keys of those that are to be forgotten. `end` follows each path.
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
        // Older than all: one of another actor, and one of a transaction.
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
