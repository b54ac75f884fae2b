//! Inspecting, replacing and deleting the stored state of an entity, for operators.

use std::sync::Arc;

use super::JournalError;
use crate::codec::{RemoteMessage, encode};
use crate::format;
use crate::store::{KeptState, Store, StoreError, Version};

/// The stored state of one entity, as [`Store::entity_state`] read it.
///
/// Use it to repair a state that the program cannot read, for example one that a faulty build wrote
/// with another schema hash.
///
/// Repairs are safe while nodes run. A change succeeds only if the stored state is still the one
/// that was read. An entity that failed to start reads the store again at its next message. An
/// entity that is active keeps the old state in memory until it is passivated or tries to write;
/// that write is refused, its message fails, and the entity restarts from the store.
///
/// ```no_run
/// # use tellwire::service::journal::Store;
/// # async fn repair(store: Store) -> Result<(), Box<dyn std::error::Error>> {
/// if let Some(stored) = store.entity_state("account", "ada").await? {
///     println!("{}: {:02x?}", stored.wire_name(), stored.bytes());
///     if !stored.replace(&12_u64).await? {
///         println!("the state has changed meanwhile");
///     }
/// }
/// # Ok(()) }
/// ```
pub struct StoredState {
    store: Store,
    kind: Arc<str>,
    key: Arc<str>,
    format: String,
    bytes: Vec<u8>,
}

impl Store {
    /// Reads the stored state of an entity without decoding it. Returns `None` if there is none.
    ///
    /// # Errors
    /// [`StoreError`] if the store cannot be read.
    pub async fn entity_state(
        &self,
        kind: &str,
        key: &str,
    ) -> Result<Option<StoredState>, StoreError> {
        let kind: Arc<str> = kind.into();
        let key: Arc<str> = key.into();
        let state = match self.tables().shared() {
            Some(shared) => shared.entity(Arc::clone(&kind), Arc::clone(&key)).await?,
            None => self.read_file(Arc::clone(&kind), Arc::clone(&key)).await?,
        };
        Ok(state.map(|(format, bytes)| StoredState {
            store: self.clone(),
            kind,
            key,
            format,
            bytes,
        }))
    }

    /// Reads on a thread of its own, because a repair tool need not run a node.
    async fn read_file(
        &self,
        kind: Arc<str>,
        key: Arc<str>,
    ) -> Result<Option<KeptState>, StoreError> {
        let read = self.on_own_thread("tellwire-read", move |store, _| {
            store.tables().local().map_or(Ok(None), |tables| tables.entity(&kind, &key))
        });
        let failed = |reason: &str| self.tables().error_of(reason);
        let state = read.await.map_err(|error| failed(&error.to_string()))?;
        state.unwrap_or_else(|| Err(failed("the read was interrupted")))
    }
}

impl StoredState {
    /// Returns the type of the state as `codec:manifest`. It is empty if only the key is stored.
    #[must_use]
    pub fn wire_name(&self) -> &str {
        format::wire_name(&self.format)
    }

    /// Returns the encoded state.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Replaces the state, together with its wire name and schema hash. Returns `false` and writes
    /// nothing if the stored state has changed since it was read.
    ///
    /// # Errors
    /// [`JournalError::Message`] if `state` cannot be encoded. After [`JournalError::Store`] the
    /// state may have been replaced anyway.
    pub async fn replace<S: RemoteMessage>(self, state: &S) -> Result<bool, JournalError> {
        let mut bytes = Vec::new();
        encode(state, &mut bytes)?;
        Ok(self.write(Some((format::of::<S>(), bytes))).await?)
    }

    /// Deletes the state, so that the entity starts from its initial state and is not remembered.
    /// Returns `false` and deletes nothing if the stored state has changed since it was read.
    ///
    /// # Errors
    /// [`StoreError`]; the state may have been deleted anyway.
    pub async fn delete(self) -> Result<bool, StoreError> {
        self.write(None).await
    }

    async fn write(self, state: Option<KeptState>) -> Result<bool, StoreError> {
        let base = Version::of(&self.format, &self.bytes);
        let written = self.store.keep_entity(&self.kind, UNFENCED, &self.key, base, state).await?;
        Ok(written.is_some())
    }
}

debug_by!(StoredState, |state| kind: state.kind, key: state.key, format: state.format);

/// A shard that no host can own, and the epoch in which it therefore stays. A repair neither needs
/// nor disturbs the owner's epoch; the version check alone orders it with the owner's writes.
const UNFENCED: (u16, u64) = (u16::MAX, 0);
