//! Compares the declared type of a collection's IDs with the [stored](crate::store::id_types) rows.
//!
//! | Stored rows | Result |
//! |---|---|
//! | None, or only of the declared type | The kind starts. |
//! | Only of the other type | The kind does not start, because its rows would look missing. |
//! | Of both types | The kind starts, and reports the rows that it cannot see. |
//!
//! Only rows cause a refusal, so the type of an empty collection can change.
//!
//! A refusal needs a complete scan. If the start cannot decide in time, the collection is
//! *unverified*: the kind starts, and a turn cannot read it in an entity that has rows of the other
//! type. The [`audit`] ends this state, unless the store had only such rows.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::states::States;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::event::OneLine;
use crate::node::clock::now;
use crate::service::entity::error::EntitiesError;
use crate::service::entity::pdu::rows::IdType;
use crate::service::entity::storage::collections::{DeclaredCollection, set_record};
use crate::service::entity::storage::store_clock::StoreClock;
use crate::service::entity::storage::upkeep;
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
    /// The types in the entities that no host has changed with an unverified collection.
    established: Types,
    /// Whether the [`IdRecord`] of the declared type is set.
    is_recorded: bool,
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
/// A kind also starts while its store is slow or unavailable, with unverified collections.
pub(crate) fn check(
    store: &Store,
    kind: &str,
    collections: &[DeclaredCollection],
) -> Result<(), EntitiesError> {
    let deadline = now() + CHECK_TIMEOUT;
    for collection in collections {
        let mut scan = Scan::new(store, kind.into(), collection);
        match scan.run_until(deadline) {
            Ok(()) if scan.next.is_none() && scan.found.has_only_other() => {
                let reason = format!(
                    "its stored rows have {} as IDs, not {}; declare the stored type, or use a \
                     collection with a new name",
                    collection.id_type.other(),
                    collection.id_type
                );
                let name = collection.name.to_string();
                return Err(EntitiesError::Collection { kind: kind.to_owned(), name, reason });
            }
            Ok(()) if scan.permits_declared() => collection.verification.pass(),
            Ok(()) => {}
            Err(error) => {
                tracing::warn!(kind, %error, "failed to check the ID types of collections");
                break;
            }
        }
    }
    Ok(())
}

/// Verifies the types of the collections, and reports the rows of another type. Never returns.
pub(crate) async fn audit(states: &States, collections: &[DeclaredCollection], clock: &StoreClock) {
    let findings = Findings(states);
    loop {
        let delay = match find_mixed(states, collections, clock).await {
            Ok(mixed) => {
                findings.publish(&mixed);
                if mixed.is_empty() {
                    return pending().await;
                }
                RESCAN_INTERVAL
            }
            Err(error) => {
                let message = "the types of IDs in collections cannot be checked";
                upkeep::report_failure(&states.core, &states.store, message, &error);
                RETRY_INTERVAL
            }
        };
        clock.ticker().sleep(delay).await;
    }
}

/// Returns the collections that have rows of another type. Any entity may have such rows, because
/// a host with the other type may have run since the last scan.
async fn find_mixed<'a>(
    states: &States,
    collections: &'a [DeclaredCollection],
    clock: &StoreClock,
) -> Result<Vec<&'a DeclaredCollection>, StoreError> {
    let mut mixed = Vec::new();
    for collection in collections {
        let mut scan = Scan::new(&states.store, Arc::clone(&states.kind.name), collection);
        loop {
            scan.advance_in_background(states).await?;
            if scan.permits_declared() {
                collection.verification.pass();
            }
            let has_passed = collection.verification.has_passed();
            if scan.next.is_none() || has_passed && scan.found.has_other {
                break;
            } else if collections.iter().all(|collection| collection.verification.has_passed()) {
                clock.ticker().sleep(STEP_INTERVAL).await;
            }
        }
        if scan.found.has_other {
            mixed.push(collection);
        } else {
            // A type without rows must not count as proven after a later, mistaken deploy.
            let record = IdRecord::new(&scan.kind, &scan.collection, scan.declared.other());
            set_record(&states.core, &states.store, record, false).await?;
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
            established: Types::default(),
            is_recorded: false,
        }
    }

    /// Scans until the answer is known, or until the deadline. Blocks.
    fn run_until(&mut self, deadline: Instant) -> Result<(), StoreError> {
        self.advance()?;
        let mut steps = 1;
        while self.next.is_some() && !self.permits_declared() && now() < deadline {
            if !self.found.has_other && steps >= MAX_STEPS {
                break;
            }
            self.advance()?;
            steps += 1;
        }
        Ok(())
    }

    /// Returns whether the collection is known to have had the declared type, or to have no other.
    fn permits_declared(&self) -> bool {
        self.established.has_declared
            || self.is_recorded && self.found.has_declared
            || self.next.is_none() && !self.found.has_other
    }

    /// Visits the next entities. Blocks.
    fn advance(&mut self) -> Result<(), StoreError> {
        let Some(after) = self.next.clone() else { return Ok(()) };
        let kind = Arc::clone(&self.kind);
        let query = IdQuery { kind, collection: Arc::clone(&self.collection), after };
        let page = self.store.backend().id_types(&query)?;
        self.found.add(&page.types, self.declared);
        self.established.add(&page.established, self.declared);
        self.next = page.next;
        if self.found.has_declared && !self.permits_declared() {
            let record = IdRecord::new(&self.kind, &self.collection, self.declared);
            self.is_recorded = record.is_set(&self.store)?;
        }
        Ok(())
    }

    /// Visits the next entities on one of the store's threads.
    async fn advance_in_background(&mut self, states: &States) -> Result<(), StoreError> {
        let mut scan = self.clone();
        let read = move || scan.advance().map(|()| scan);
        let result = states.store.run_blocking(&states.core, read).await;
        let interrupted = || states.store.backend().store_error("the read was interrupted");
        *self = result.ok_or_else(interrupted)??;
        Ok(())
    }
}

impl Types {
    fn add(&mut self, first_bytes: &BTreeSet<u8>, declared: IdType) {
        self.has_declared |= first_bytes.contains(&(declared as u8));
        self.has_other |= first_bytes.contains(&(declared.other() as u8));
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
            let consequence = if collection.verification.has_passed() {
                ""
            } else {
                "; the entities that have such rows cannot read the collection"
            };
            let message = format!(
                "the collection `{}` has rows with {} as IDs, which this build does not see \
                 because it declares {}{consequence}",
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

/// The steps after which a kind starts unverified, unless the rows show that the type has
/// changed. A new collection of a large kind must not delay the start.
const MAX_STEPS: usize = 20;

/// The time after which the start of a kind takes only the first step for each collection.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause between the steps of a scan that no collection is waiting for.
const STEP_INTERVAL: Duration = Duration::from_millis(200);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The interval at which a host checks whether the rows of another type still exist.
const RESCAN_INTERVAL: Duration = Duration::from_secs(3_600);
