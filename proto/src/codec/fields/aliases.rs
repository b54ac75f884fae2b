//! Aliases: which name this build writes for a name of the input.
//!
//! An alias tells where the output has the content of a field. It also lets one probe cover any
//! number of records: if all of them read the alias, writing the new name instead has no effect.

use std::collections::BTreeMap;

use super::diff::{Place, Record, Stop, Visitor, hash};
use super::probe::Probes;
use super::shapes::Marks;
use super::syntax::Value;

/// For each probed pair of a dropped and an added key, whether both name the same field.
#[derive(Default)]
pub(super) struct Aliases(BTreeMap<Vec<u8>, BTreeMap<Vec<u8>, bool>>);

impl Aliases {
    /// Returns `None` if the pair has not been probed.
    pub(super) fn get(&self, dropped: Value<'_>, added: Value<'_>) -> Option<bool> {
        self.0.get(dropped.content())?.get(added.content()).copied()
    }

    pub(super) fn extend(&mut self, other: Self) {
        for (dropped, added) in other.0 {
            self.0.entry(dropped).or_default().extend(added);
        }
    }

    fn insert(&mut self, dropped: Value<'_>, added: Value<'_>, is_alias: bool) {
        let known = self.0.entry(dropped.content().to_vec()).or_default();
        known.insert(added.content().to_vec(), is_alias);
    }
}

/// Probes which added entry each marked key is an alias of.
pub(super) struct Learner<'a> {
    pub(super) probes: Probes<'a>,
    pub(super) marks: &'a Marks,
    pub(super) learned: Aliases,
}

impl<'a> Visitor<'a> for Learner<'a> {
    fn dropped(
        &mut self,
        record: &Record<'a>,
        place: Place<'a>,
        _: &[Place<'a>],
    ) -> Result<bool, Stop> {
        let entry = place.entry;
        if !self.marks.contains(&entry.key.start) {
            return Ok(true);
        }
        let mut candidates = record.added.clone();
        candidates.retain(|added| added.value.is_container() == entry.value.is_container());
        // A value that another key has supplied is the least likely match.
        candidates.sort_by_key(|added| record.dropped_by_value.contains_key(added.value.bytes));
        for added in candidates {
            let is_alias = match self.learned.get(entry.key, added.key) {
                Some(is_alias) => is_alias,
                None => self.probes.is_alias(place, added)?,
            };
            self.learned.insert(entry.key, added.key, is_alias);
            if is_alias {
                break;
            }
        }
        Ok(true)
    }
}

/// The dropped keys that may be aliases, and whose values the output spells differently or lacks.
#[derive(Default)]
pub(super) struct Suspects<'a> {
    groups: BTreeMap<u64, Group<'a>>,
}

/// The records with the same written, dropped and added names.
struct Group<'a> {
    added: Vec<Value<'a>>,
    /// The keys by their names.
    dropped: BTreeMap<&'a [u8], Vec<Value<'a>>>,
}

/// A key of the input, and the key that this build writes instead.
#[derive(Clone, Copy)]
pub(super) struct Rename<'a> {
    pub(super) old: Value<'a>,
    pub(super) new: Value<'a>,
}

impl<'a> Suspects<'a> {
    pub(super) fn insert(&mut self, record: &Record<'a>, key: Value<'a>) {
        let group =
            self.groups.entry(hash((record.names, record.differences))).or_insert_with(|| {
                let added = record.added.iter().map(|entry| entry.key).collect();
                Group { added, dropped: BTreeMap::new() }
            });
        group.dropped.entry(key.content()).or_default().push(key);
    }

    /// Returns the first key of each combination of a dropped name with added names. The alias is
    /// learned from that key.
    pub(super) fn examples(&self) -> Marks {
        let mut firsts = BTreeMap::new();
        for group in self.groups.values() {
            let added = hash(Vec::from_iter(group.added.iter().map(|key| key.bytes)));
            // Probing a few keys one by one is cheaper.
            for (name, keys) in &group.dropped {
                let [first, _, _, _, ..] = keys.as_slice() else { continue };
                firsts.entry((*name, added)).or_insert(first.start);
            }
        }
        firsts.into_values().collect()
    }

    /// Returns the keys that are aliases in some record, in the order of the input.
    pub(super) fn renames(&self, aliases: &Aliases) -> Vec<Rename<'a>> {
        let mut renames = Vec::new();
        for Group { added, dropped } in self.groups.values() {
            for keys in dropped.values() {
                let Some(&first) = keys.first() else { continue };
                let is_alias = |new: &&Value<'_>| aliases.get(first, **new) == Some(true);
                if let Some(&new) = added.iter().find(is_alias) {
                    renames.extend(keys.iter().map(|&old| Rename { old, new }));
                }
            }
        }
        renames.sort_unstable_by_key(|rename| rename.old.start);
        renames
    }
}
