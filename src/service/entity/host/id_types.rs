//! Compares the declared type of a collection's IDs with the [stored](crate::store::id_types) rows.
//!
//! | Stored rows | Result |
//! |---|---|
//! | None, or only of the declared type | The kind starts, and the store records the type. |
//! | Only of the other type | The kind does not start, because its rows would look missing. |
//! | Of both types | The kind starts, and reports the rows that it cannot see. |
//!
//! Only rows cause a refusal, so the type of an empty collection can change. The records decide how
//! many entities a host has to visit.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::states::States;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::event::OneLine;
use crate::node::clock::now;
use crate::service::entity::error::EntitiesError;
use crate::service::entity::pdu::rows::IdType;
use crate::service::entity::storage::collections::DeclaredCollection;
use crate::service::entity::storage::store_clock::StoreClock;
use crate::store::id_types::{IdCursor, IdQuery, IdRecord};
use crate::store::{Store, StoreError};

/// A scan of one collection in all entities of a kind.
#[derive(Clone)]
struct Scan {
    store: Store,
    kind: Arc<str>,
    collection: Arc<str>,
    declared: IdType,
    /// `None` once the scan is complete.
    next: Option<IdCursor>,
    found: Types,
}

/// A set of the two types of IDs.
#[derive(Clone, Copy, Default)]
struct Types {
    has_declared: bool,
    has_other: bool,
}

/// The diagnostics of a kind, which end with its audit.
struct Findings<'a>(&'a States);

/// Fails if all rows of a collection have another type of ID. Blocks while it reads the store.
///
/// A kind also starts while its store is unavailable. The [`audit`] then reports such rows.
pub(crate) fn check(
    store: &Store,
    kind: &str,
    collections: &[DeclaredCollection],
) -> Result<(), EntitiesError> {
    let deadline = now() + CHECK_TIMEOUT;
    for collection in collections {
        match Scan::new(store, kind.into(), collection).finds_only_other_type(deadline) {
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

/// Records the types of the collections, and reports the rows of another type. Never returns.
pub(crate) async fn audit(states: &States, collections: &[DeclaredCollection], clock: &StoreClock) {
    let findings = Findings(states);
    loop {
        let delay = match find_mixed(states, collections).await {
            Ok(mixed) => {
                findings.publish(&mixed);
                if mixed.is_empty() {
                    return pending().await;
                }
                RESCAN_INTERVAL
            }
            Err(error) => {
                // The store reports its own problems.
                tracing::debug!(%error, "failed to scan the ID types of collections");
                RETRY_INTERVAL
            }
        };
        clock.ticker().sleep(delay).await;
    }
}

/// Returns the collections that have rows of another type, and records the types of all.
async fn find_mixed<'a>(
    states: &States,
    collections: &'a [DeclaredCollection],
) -> Result<Vec<&'a DeclaredCollection>, StoreError> {
    let mut mixed = Vec::new();
    for collection in collections {
        let mut scan = Scan::new(&states.store, Arc::clone(&states.kind.name), collection);
        let recorded = scan.in_background(states, |scan| scan.recorded()).await?;
        scan.in_background(states, Scan::advance).await?;
        // With one recorded type, an earlier scan has covered the remaining entities.
        while scan.next.is_some() && !scan.found.has_other && !recorded.has_only_declared() {
            scan.in_background(states, Scan::advance).await?;
        }
        if scan.found.has_other {
            mixed.push(collection);
            if !recorded.has_other {
                scan.record(scan.declared.other()).save(&states.store).await?;
            }
        }
        if !recorded.has_declared {
            scan.record(scan.declared).save(&states.store).await?;
        }
    }
    Ok(mixed)
}

impl Scan {
    fn new(store: &Store, kind: Arc<str>, collection: &DeclaredCollection) -> Self {
        Self {
            store: store.clone(),
            kind,
            collection: Arc::clone(&collection.name),
            declared: collection.id_type,
            next: Some(IdCursor::default()),
            found: Types::default(),
        }
    }

    /// Scans until the answer is known, or until the deadline. Only a changed type can need all
    /// entities, because an earlier release adds rows without recording their type.
    fn finds_only_other_type(mut self, deadline: Instant) -> Result<bool, StoreError> {
        self.advance()?;
        let recorded = if self.is_undecided() { self.recorded()? } else { Types::default() };
        let mut steps = 1;
        while self.is_undecided() && now() < deadline {
            let has_changed = self.found.has_other || recorded.has_only_other();
            if !has_changed && (recorded.has_only_declared() || steps >= MAX_STEPS) {
                break;
            }
            self.advance()?;
            steps += 1;
        }
        // The entities that the scan has not reached may have rows of the declared type.
        let may_be_mixed = self.next.is_some() && recorded.has_declared;
        Ok(self.found.has_only_other() && !may_be_mixed)
    }

    fn is_undecided(&self) -> bool {
        self.next.is_some() && !self.found.has_declared
    }

    /// Visits the next entities. Blocks.
    fn advance(&mut self) -> Result<(), StoreError> {
        let Some(after) = self.next.clone() else { return Ok(()) };
        let kind = Arc::clone(&self.kind);
        let query = IdQuery { kind, collection: Arc::clone(&self.collection), after };
        let page = self.store.backend().id_types(&query)?;
        self.found.has_declared |= page.types.contains(&(self.declared as u8));
        self.found.has_other |= page.types.contains(&(self.declared.other() as u8));
        self.next = page.next;
        Ok(())
    }

    /// Reads the recorded types. Blocks.
    fn recorded(&self) -> Result<Types, StoreError> {
        Ok(Types {
            has_declared: self.record(self.declared).exists(&self.store)?,
            has_other: self.record(self.declared.other()).exists(&self.store)?,
        })
    }

    fn record(&self, id_type: IdType) -> IdRecord {
        IdRecord::new(&self.kind, &self.collection, id_type)
    }

    /// Runs a blocking step on one of the store's threads.
    async fn in_background<T: Send + 'static>(
        &mut self,
        states: &States,
        step: fn(&mut Self) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut scan = self.clone();
        let read = move || step(&mut scan).map(|output| (scan, output));
        let result = states.store.run_blocking(&states.core, read).await;
        let interrupted = || states.store.backend().store_error("the read was interrupted");
        let (scan, output) = result.ok_or_else(interrupted)??;
        *self = scan;
        Ok(output)
    }
}

impl Types {
    fn has_only_declared(self) -> bool {
        self.has_declared && !self.has_other
    }

    fn has_only_other(self) -> bool {
        self.has_other && !self.has_declared
    }
}

impl Findings<'_> {
    fn publish(&self, mixed: &[&DeclaredCollection]) {
        let States { core, kind, .. } = self.0;
        let subject = Subject::entities(&kind.name);
        let problems = mixed.iter().map(|collection| {
            let message = format!(
                "the collection `{}` has rows with {} as IDs, which this build does not see \
                 because it declares {}",
                OneLine(&collection.name),
                collection.id_type.other(),
                collection.id_type
            );
            Diagnostic::new(Code::EntityRowIdsMixed, subject.clone(), message)
                .on_node(core.address())
        });
        core.diagnostics().set(Code::EntityRowIdsMixed, &subject, problems);
    }
}

impl Drop for Findings<'_> {
    fn drop(&mut self) {
        self.publish(&[]);
    }
}

/// The steps after which a kind starts without having found a row, unless the records show that
/// the type has changed. A new collection of a large kind must not delay the start.
const MAX_STEPS: usize = 20;

/// The time after which the start of a kind takes only the first step for each collection.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The interval at which a host checks whether the rows of another type still exist.
const RESCAN_INTERVAL: Duration = Duration::from_secs(3_600);
