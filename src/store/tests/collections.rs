//! The random operations on the rows of collections.

use std::sync::Arc;

use super::{KEYS, Subject};
use crate::store::collections::{Revision, RowChange, RowQuery, StoredRows};
use crate::store::{Outcome, WriteOp};

impl Subject {
    /// Returns the operations on rows in a commit. Sometimes the expected revision is outdated.
    pub(super) async fn change_rows(&mut self, key: &str) -> Vec<WriteOp> {
        let stored = self.store.entity_with_revision(&self.name, &key.into()).await.unwrap().1;
        let base = self.pick([stored, stored, stored, stored, stored, Revision::NONE]);
        let count = self.pick([0, 0, 1, 3, 6]);
        let new = if count == 0 { base } else { Revision::from_random(self.rng.u64(..)) };
        let mut changes = vec![RowChange::Revise { base, new }];
        for _ in 0..count {
            let bytes = vec![self.rng.u8(..); self.rng.usize(..3)];
            let value = (self.rng.u8(..4) > 0).then(|| (self.format(), bytes));
            changes.push(RowChange::Set {
                collection: self.pick(NAMES).into(),
                id: self.id(),
                value,
            });
        }
        let op = |change| WriteOp::Rows { kind: Arc::clone(&self.name), key: key.into(), change };
        changes.into_iter().map(op).collect()
    }

    /// Reads a random range, and whether the entity has dropped rows.
    pub(super) async fn collection(&mut self, key: &str) -> (StoredRows, bool) {
        let bounds = [self.id(), self.id()];
        let [start, end] = self.pick([bounds, [Vec::new(), vec![0xff]]]);
        let query = RowQuery {
            kind: Arc::clone(&self.name),
            key: key.into(),
            collection: self.pick(NAMES).into(),
            start,
            end,
            is_reversed: self.rng.bool(),
            limit: self.pick([1, 2, 100]),
        };
        let scope = Some((Arc::clone(&self.name), key.into()));
        let has_dropped = self.store.session().has_dropped_rows(scope).await.unwrap();
        (self.store.rows(query).await.unwrap(), has_dropped)
    }

    pub(super) async fn sweep(&mut self) -> Option<Outcome> {
        let entity = (Arc::clone(&self.name), Arc::from(self.pick(KEYS)));
        let scope = self.rng.bool().then_some(entity);
        let sweep = (self.rng.u8(..4) == 0).then(|| self.write(vec![WriteOp::SweepRows { scope }]));
        Some(sweep?.await.unwrap())
    }

    fn id(&mut self) -> Vec<u8> {
        self.pick([&[0, 0][..], &[0, 0, 0], &[0, 0xfe], &[1], &[1, b'\\'], &[1, b'a']]).to_vec()
    }
}

const NAMES: [&str; 2] = ["lines", "o'neil\\ü"];
