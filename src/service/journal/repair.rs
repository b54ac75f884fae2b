//! Entity state repair: lets operators inspect, replace and delete the stored state of an entity.

use std::sync::Arc;

use super::JournalError;
use crate::codec::{RemoteMessage, encode_stored};
use crate::format;
use crate::node::diagnostics::check_round_trip;
use crate::store::{EncodedState, Store, StoreError, Version};

/// The stored state of one entity, as read by [`Store::entity_state`].
///
/// Use this type to repair a state that the program cannot read, such as a state that a faulty
/// build wrote with another schema hash.
///
/// Repairs are safe while nodes run. A change is a compare-and-set operation, which succeeds only
/// if the state is unchanged since the read. An entity that failed to start reads the store again
/// at its next message. An active entity keeps the old state in memory until passivation or its
/// next write. That write is refused, the message fails, and the entity restarts from the store.
///
/// If you edit the column `state` of `tellwire.entities` with SQL instead, set the column `hashes`
/// to `NULL`, which also removes the state's layout.
///
/// ```no_run
/// # use tellwire::Store;
/// # async fn repair(store: Store) -> Result<(), Box<dyn std::error::Error>> {
/// if let Some(stored) = store.entity_state("account", "ada").await? {
///     println!("{}: {:02x?}", stored.wire_name(), stored.bytes());
///     if !stored.replace(&12_u64).await? {
///         println!("the state changed since it was read");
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
    /// Reads the stored state of an entity without decoding it. Returns `None` if the entity has no
    /// stored state.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError`] if the store cannot be read.
    pub async fn entity_state(
        &self,
        kind: &str,
        key: &str,
    ) -> Result<Option<StoredState>, StoreError> {
        let kind: Arc<str> = kind.into();
        let key: Arc<str> = key.into();
        let state = self.session().entity(Arc::clone(&kind), Arc::clone(&key)).await?;
        Ok(state.map(|(format, bytes)| StoredState {
            store: self.clone(),
            kind,
            key,
            format,
            bytes,
        }))
    }
}

impl StoredState {
    /// Returns the type of the state as `codec:manifest`, or an empty string if only the key is
    /// stored.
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
    ///
    /// Returns [`JournalError::OtherState`] unless `S` is a version of the stored type; see
    /// [`replace_type`](Self::replace_type).
    /// Returns [`JournalError::Message`] if `state` cannot be encoded and decoded again. Returns
    /// [`JournalError::Store`] if the store fails, in which case the state may still have been
    /// replaced.
    pub async fn replace<S: RemoteMessage>(self, state: &S) -> Result<bool, JournalError> {
        let stored = self.wire_name();
        let manifest = stored.split_once(':').map_or(stored, |(_, manifest)| manifest);
        if S::ENTRY(stored).is_none() && !without_version(manifest).eq(without_version(S::MANIFEST))
        {
            return Err(JournalError::OtherState { stored: stored.to_owned(), given: S::MANIFEST });
        }
        self.replace_type(state).await
    }

    /// Like [`replace`](Self::replace), but accepts any type, as is needed after a rename.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`replace`](Self::replace), except for [`JournalError::OtherState`].
    pub async fn replace_type<S: RemoteMessage>(self, state: &S) -> Result<bool, JournalError> {
        let mut bytes = Vec::new();
        let codec = encode_stored(state, &mut bytes)?;
        check_round_trip(state, codec, S::MANIFEST, &bytes)?;
        Ok(self.write(Some((format::with_codec::<S>(codec), bytes))).await?)
    }

    /// Deletes the state, so that the entity starts from its initial state and is not remembered.
    /// The entity's reminders and its posts to itself are deleted too.
    ///
    /// Returns `false` and deletes nothing if the stored state has changed since it was read.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError`] if the store fails, in which case the state may still have been
    /// deleted.
    pub async fn delete(self) -> Result<bool, StoreError> {
        self.write(None).await
    }

    async fn write(self, state: Option<EncodedState>) -> Result<bool, StoreError> {
        let base = Version::of(&self.format, &self.bytes);
        let written =
            self.store.write_entity(&self.kind, UNFENCED_SHARD, 0, &self.key, base, state).await?;
        Ok(written.is_some())
    }
}

debug_by!(StoredState, |state| kind: state.kind, key: state.key, format: state.format);

/// Returns the segments of a manifest, except for a version such as `v2`.
fn without_version(manifest: &str) -> impl Iterator<Item = &str> {
    let is_version = |part: &str| part.strip_prefix('v').is_some_and(|n| n.parse::<u32>().is_ok());
    manifest.split('.').filter(move |part| !is_version(part))
}

/// A shard that no host can own, and whose epoch is therefore always 0. A repair neither
/// needs nor disturbs the owner's epoch. The version check alone orders the repair relative to the
/// owner's writes.
const UNFENCED_SHARD: u16 = u16::MAX;
