//! The rules for a collection whose [type of IDs](crate::store::id_types) is not yet verified.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::DeclaredCollection;
use crate::node::EntityId;
use crate::node::core::Core;
use crate::service::entity::pdu::rows::{IdType, RowRange};
use crate::store::collections::{Revision, RowQuery, StoredRows};
use crate::store::id_types::IdRecord;
use crate::store::{Store, StoreError};

/// Whether the stored rows are known to permit the declared type of IDs. Until then, each read also
/// looks for rows of the other type.
#[derive(Default)]
pub(crate) struct Verification {
    has_passed: AtomicBool,
    are_numbers_recorded: AtomicBool,
    are_texts_recorded: AtomicBool,
}

impl Verification {
    pub(crate) fn has_passed(&self) -> bool {
        self.has_passed.load(Ordering::Relaxed)
    }

    pub(crate) fn pass(&self) {
        self.has_passed.store(true, Ordering::Relaxed);
    }

    fn is_recorded(&self, id_type: IdType) -> &AtomicBool {
        match id_type {
            IdType::Number => &self.are_numbers_recorded,
            IdType::Text => &self.are_texts_recorded,
        }
    }
}

impl DeclaredCollection {
    /// Returns whether an entity has rows of the other type, unless it already had both types.
    pub(crate) async fn hides_rows<E, F: Future<Output = Result<StoredRows, E>>>(
        &self,
        kind: &Arc<str>,
        key: &Arc<str>,
        read: impl Fn(RowQuery) -> F,
    ) -> Result<bool, E> {
        if read(self.first_of(kind, key, self.id_type.other())).await?.rows.is_empty() {
            return Ok(false);
        }
        if proves_type(&read(self.first_of(kind, key, self.id_type)).await?) {
            self.verification.pass();
        }
        Ok(!self.verification.has_passed())
    }

    fn first_of(&self, kind: &Arc<str>, key: &Arc<str>, id_type: IdType) -> RowQuery {
        self.query(kind, key, RowRange { limit: 1, ..RowRange::all() }.of_type(id_type))
    }
}

pub(super) fn are_verified(collections: &[DeclaredCollection]) -> bool {
    collections.iter().all(|collection| collection.verification.has_passed())
}

/// Returns whether a commit could give an entity with rows its first unverified revision.
pub(crate) fn endangers_proof(collections: &[DeclaredCollection], stored: Revision) -> bool {
    stored != Revision::NONE && !stored.is_unverified() && !are_verified(collections)
}

/// Verifies the collections in which an entity has rows of the declared type.
///
/// If a collection stays unverified, the entity's next commit devalues its rows as proof of their
/// types, and they may be the only proof. The store then keeps a record of these types.
pub(crate) async fn keep_proof(
    core: &Core,
    store: &Store,
    EntityId { kind, key, .. }: &EntityId,
    collections: &[DeclaredCollection],
) -> Result<(), StoreError> {
    let mut proven = Vec::new();
    for collection in collections {
        for id_type in [collection.id_type, collection.id_type.other()] {
            if !collection.verification.is_recorded(id_type).load(Ordering::Relaxed)
                && proves_type(&store.rows(collection.first_of(kind, key, id_type)).await?)
            {
                if id_type == collection.id_type {
                    collection.verification.pass();
                }
                proven.push((collection, id_type));
            }
        }
    }
    if !are_verified(collections) {
        for (collection, id_type) in proven {
            set_record(core, store, IdRecord::new(kind, &collection.name, id_type), true).await?;
            collection.verification.is_recorded(id_type).store(true, Ordering::Relaxed);
        }
    }
    Ok(())
}

/// Sets or clears a record. A database receives the change before the next write of this process.
pub(crate) async fn set_record(
    core: &Core,
    store: &Store,
    record: IdRecord,
    to: bool,
) -> Result<(), StoreError> {
    let reader = store.clone();
    let change = store.run_blocking(core, move || record.change(&reader, to)).await;
    let interrupted = || store.backend().store_error("the read was interrupted");
    if let Some(change) = change.ok_or_else(interrupted)?? {
        store.write(vec![change]).await?;
    }
    Ok(())
}

fn proves_type(first: &StoredRows) -> bool {
    !first.rows.is_empty() && !first.revision.is_unverified()
}
