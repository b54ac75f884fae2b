//! Entity persistence: a state is read from the store on activation, and written after each message
//! that changes the state.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Entity;
use crate::node::Encoded;
use crate::node::core::Core;
pub(super) use crate::service::journal::Version;
use crate::service::journal::{Store, StoreError};

/// The store of a kind on this node.
pub(super) struct EntityStore {
    kind: Arc<str>,
    store: Store,
    /// The epoch that this node has claimed in the store, by shard.
    claims: Mutex<HashMap<u16, u64>>,
}

/// The result of reading an entity.
pub(super) struct Stored {
    /// `None` if the entity has no stored state.
    pub(super) state: Option<Encoded>,
    /// The base for the entity's next write.
    pub(super) version: Version,
}

/// The reason why a state could not be read or written.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PersistError {
    /// The store failed, with a message for the caller of the ask. A write may have been committed
    /// anyway.
    Failed(String),
    /// The shard has been claimed with this later epoch.
    Fenced(u64),
    /// The stored state has changed since the last read. Nothing was written.
    Stale,
}

impl EntityStore {
    pub(super) fn new(kind: Arc<str>, store: Store) -> Self {
        Self { kind, store, claims: Mutex::default() }
    }

    /// Claims the shard's epoch, so that no earlier owner can write any more, and then reads the
    /// entity. Concurrent calls share round trips.
    pub(super) async fn read(
        &self,
        core: &Core,
        (shard, entity): (u16, &Entity),
    ) -> Result<Stored, PersistError> {
        self.claim(shard, entity.number).await?;
        let state = self
            .store
            .entity(core, &self.kind, &entity.key)
            .await
            .map_err(PersistError::from_store)?;
        let version =
            state.as_ref().map_or(Version::NONE, |(format, state)| Version::of(format, state));
        let state = state.map(|(wire_name, payload)| Encoded { wire_name, payload });
        Ok(Stored { state, version })
    }

    /// Lists a page of the keys of stored entities in a range of slots, starting after the key
    /// `after` in the first slot. Concurrent calls share round trips.
    pub(super) async fn keys(
        &self,
        core: &Core,
        slots: RangeInclusive<u16>,
        after: Arc<str>,
    ) -> Result<Vec<Arc<str>>, PersistError> {
        self.store
            .keys(core, &self.kind, slots, after, KEYS_PER_PAGE)
            .await
            .map_err(PersistError::from_store)
    }

    /// Writes or removes the state of an entity if the stored state is still at the version `base`.
    /// Returns the new version once the write is durable. After an error, read the entity again.
    pub(super) async fn write(
        &self,
        (shard, entity): (u16, &Entity),
        base: Version,
        state: Option<&Encoded>,
    ) -> Result<Version, PersistError> {
        let epoch = entity.number;
        for _ in 0..2 {
            let state = state.map(|state| (state.wire_name.clone(), state.payload.clone()));
            let written =
                self.store.write_entity(&self.kind, shard, epoch, &entity.key, base, state).await;
            let error = match written {
                Ok(version) => return version.ok_or(PersistError::Stale),
                Err(error) => error,
            };
            // The write may still be in transit to the database. The next read has to claim the
            // epoch again, and the store commits that claim only after this write has arrived or
            // can no longer arrive.
            self.claims.lock().remove(&shard);
            match error {
                // A database failover has lost the claim, and may have lost a later owner's claim
                // too. Only the version check makes the second attempt safe.
                StoreError::Refused { highest } if highest < entity.number => {
                    self.claim(shard, entity.number).await?;
                }
                error => return Err(PersistError::from_store(error)),
            }
        }
        Err(PersistError::Failed(
            "the store keeps losing the epoch of the entity's shard".to_owned(),
        ))
    }

    /// Checks whether this node can currently read and write entity states. Times out after 3 s.
    pub(super) async fn probe(&self) -> Result<(), PersistError> {
        self.store.probe_entities().await.map_err(PersistError::from_store)
    }

    async fn claim(&self, shard: u16, epoch: u64) -> Result<(), PersistError> {
        if self.claims.lock().get(&shard) != Some(&epoch) {
            self.store
                .begin_epoch(&self.kind, shard, epoch)
                .await
                .map_err(PersistError::from_store)?;
            self.claims.lock().insert(shard, epoch);
        }
        Ok(())
    }
}

impl PersistError {
    fn from_store(error: StoreError) -> Self {
        match error {
            StoreError::Refused { highest } => Self::Fenced(highest),
            error => Self::Failed(error.to_string()),
        }
    }
}

/// The number of keys per page of a listing.
const KEYS_PER_PAGE: usize = 1_000;

#[cfg(all(test, feature = "testkit", feature = "tcp"))]
mod tests;
