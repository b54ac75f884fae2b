//! Compares the declared type of a collection's IDs with the [stored](crate::store::id_types) rows
//! at the start of a kind.
//!
//! The check only makes a mistaken deploy fail early, and gives up if the store is large or slow.
//! Reads do not depend on it, because they look for rows of the other type in their own entity.
//!
//! The rows decide, and not a recorded type, because existing data has no such record, and because
//! the type of an empty collection may change.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::node::clock::now;
use crate::service::entity::error::EntitiesError;
use crate::service::entity::storage::collections::DeclaredCollection;
use crate::store::id_types::{IdCursor, IdQuery};
use crate::store::{Store, StoreError};

/// Fails if all rows of a collection have another type of ID. Blocks while it reads the store.
///
/// Only rows cause a refusal, so the type of an empty collection can change.
pub(crate) fn check(
    store: &Store,
    kind: &str,
    collections: &[DeclaredCollection],
) -> Result<(), EntitiesError> {
    let deadline = now() + CHECK_TIMEOUT;
    for collection in collections {
        match has_only_other_type(store, kind, collection, deadline) {
            Ok(false) => {}
            Ok(true) => {
                let reason = format!(
                    "its stored rows have {} as IDs, not {}; declare the stored type, or use a \
                     collection with a new name",
                    collection.id_type.other(),
                    collection.id_type
                );
                let name = collection.name.to_string();
                return Err(EntitiesError::Collection { kind: kind.to_owned(), name, reason });
            }
            Err(error) => {
                tracing::warn!(kind, %error, "failed to check the ID types of collections");
                break;
            }
        }
    }
    Ok(())
}

/// Returns whether a scan of all entities ends in time, and finds rows of only the other type.
fn has_only_other_type(
    store: &Store,
    kind: &str,
    collection: &DeclaredCollection,
    deadline: Instant,
) -> Result<bool, StoreError> {
    let name = Arc::clone(&collection.name);
    let mut query = IdQuery { kind: kind.into(), collection: name, after: IdCursor::default() };
    let mut has_other = false;
    let mut steps = 0;
    loop {
        let page = store.backend().id_types(&query)?;
        if page.types.contains(&(collection.id_type as u8)) {
            return Ok(false);
        }
        has_other |= page.types.contains(&(collection.id_type.other() as u8));
        let Some(next) = page.next else { return Ok(has_other) };
        steps += 1;
        if now() >= deadline || !has_other && steps >= MAX_STEPS {
            return Ok(false);
        }
        query.after = next;
    }
}

/// The steps after which the check gives up, unless the rows show that the type has changed. A new
/// collection of a large kind must not delay the start.
const MAX_STEPS: usize = 20;

/// The time after which the start of a kind takes only the first step for each collection.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
