//! The steps of a copy, which are the same for all pairs of backends.
//!
//! 1. Check that both stores are unused, and that the destination is empty or unfinished.
//! 2. Set the destination's format version to `UNFINISHED_VERSION`, which every release refuses,
//!    and discard the rows of an earlier attempt.
//! 3. Copy a snapshot of the source in batches. A database receives all rows in one transaction,
//!    and a file commits every 128 MiB. Secondary tables are derived from the rows.
//! 4. Read the destination back, and compare each table's row count and sum of row hashes.
//! 5. Check that the source is still unused and unchanged.
//! 6. In one commit, set the store ID, the last ID of a stored message, and the real format
//!    version. Idempotency tokens depend on both IDs, so the copy must keep them.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::{CopyError, CopyPhase, CopyProgress, CopyReport, Exporter, Orphans, Row, Scope, Table};
use crate::event::OneLine;
use crate::store::identity::CopyLock;
use crate::store::{Backend, StoreError};

pub(super) type OnProgress = dyn FnMut(CopyProgress) + Send;

/// Reads tables in batches, and reports the progress.
struct Reader<'a> {
    destination: &'a dyn Backend,
    progress: CopyProgress,
    on_progress: &'a mut OnProgress,
    is_wanted: &'a dyn Fn() -> bool,
}

/// A summary of a table that does not depend on the order of its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Digest {
    table: Table,
    rows: u64,
    hash_sum: u64,
}

/// Copies and verifies a store. Aborts once `is_wanted` returns false.
pub(super) fn copy(
    source: &dyn Backend,
    destination: &dyn Backend,
    on_progress: &mut OnProgress,
    is_wanted: &dyn Fn() -> bool,
) -> Result<CopyReport, CopyError> {
    let mut warnings = Vec::new();
    check_unused(source, &mut warnings)?;
    check_unused(destination, &mut warnings)?;
    let _locks = [lock(source)?, lock(destination)?];
    check_empty(destination)?;
    let is_native = source.engine() == destination.engine();
    let exporter = source.export(if is_native { Scope::Native } else { Scope::Portable })?;
    let tables = Table::ALL.iter().copied().filter(|table| is_native || table.is_portable());
    let total = tables.clone().map(|table| exporter.count(table)).sum::<Result<_, _>>()?;
    warnings.extend(orphan_warning(source, &*exporter)?);

    let mut importer = destination.import()?;
    // A node may have connected before the destination was marked.
    check_unused(destination, &mut warnings)?;
    let progress = CopyProgress { phase: CopyPhase::Copying, rows: 0, total };
    let mut reader = Reader { destination, progress, on_progress, is_wanted };
    reader.advance(0)?;
    let copy_table = |table| reader.read(&*exporter, table, |rows| importer.write(table, rows));
    let digests: Vec<_> = tables.map(copy_table).collect::<Result<_, _>>()?;
    let layouts = exporter.layouts()?;
    importer.write_layouts(&layouts)?;
    let copy = importer.read_back()?;
    reader.verify(copy, &digests)?;
    if !BTreeSet::from_iter(copy.layouts()?).is_superset(&BTreeSet::from_iter(layouts)) {
        return Err(CopyError::Mismatch { store: destination.to_string(), data: "layouts" });
    }

    let last_message_id = exporter.last_message_id()?;
    check_unused(source, &mut warnings)?;
    exporter.finish()?;
    importer.finish(source.id(), last_message_id)?;
    destination.identity().finish_copy(source.id());
    let counts = digests.iter().map(|digest| (digest.table.name(), digest.rows));
    Ok(CopyReport { counts: counts.collect(), warnings })
}

/// Fails if another process uses the store. Logs and collects each new warning.
fn check_unused(store: &dyn Backend, warnings: &mut Vec<String>) -> Result<(), CopyError> {
    let Some(reason) = store.check_unused()? else { return Ok(()) };
    let warning = format!("{store} may be in use: {reason}");
    if !warnings.contains(&warning) {
        tracing::warn!(%store, reason, "a store may be in use during a copy");
        warnings.push(warning);
    }
    Ok(())
}

/// Logs and returns a warning if the copy skips rows that belong to no state.
fn orphan_warning(store: &dyn Backend, data: &dyn Exporter) -> Result<Option<String>, StoreError> {
    let Orphans { count, first } = data.orphans(MAX_NAMED_ORPHANS)?;
    if count == 0 {
        return Ok(None);
    }
    let first = OneLine(&first.join(", ")).to_string();
    tracing::warn!(%store, entities = count, first, "the copy skips rows that have no state");
    Ok(Some(format!(
        "rows without a state were not copied; they belong to {count} entities, including {first}"
    )))
}

fn lock(store: &dyn Backend) -> Result<CopyLock<'_>, CopyError> {
    store.identity().lock().ok_or_else(|| CopyError::in_use(store, "it is already part of a copy"))
}

fn check_empty(destination: &dyn Backend) -> Result<(), CopyError> {
    if destination.identity().is_unfinished() {
        return Ok(());
    }
    let contents = destination.export(Scope::Native)?;
    for table in Table::ALL {
        if contents.count(*table)? > 0 {
            return Err(CopyError::NotEmpty { store: destination.to_string() });
        }
    }
    Ok(())
}

impl Reader<'_> {
    fn read(
        &mut self,
        exporter: &dyn Exporter,
        table: Table,
        mut consume: impl FnMut(&[Row]) -> Result<(), StoreError>,
    ) -> Result<Digest, StoreError> {
        let mut digest = Digest { table, rows: 0, hash_sum: 0 };
        let mut flush = |batch: &mut Vec<Row>| {
            consume(batch)?;
            self.advance(batch.len() as u64)?;
            for row in batch.drain(..) {
                digest.add(&row);
            }
            Ok(())
        };
        let mut batch = Vec::new();
        let mut bytes = 0;
        exporter.read(table, &mut |row| {
            bytes += row.size();
            batch.push(row);
            if bytes < BATCH_BYTES {
                return Ok(());
            }
            bytes = 0;
            flush(&mut batch)
        })?;
        if !batch.is_empty() {
            flush(&mut batch)?;
        }
        Ok(digest)
    }

    fn verify(&mut self, copy: &dyn Exporter, digests: &[Digest]) -> Result<(), CopyError> {
        let total = self.progress.rows;
        self.progress = CopyProgress { phase: CopyPhase::Verifying, rows: 0, total };
        self.advance(0)?;
        for digest in digests {
            if self.read(copy, digest.table, |_| Ok(()))? != *digest {
                let store = self.destination.to_string();
                return Err(CopyError::Mismatch { store, data: digest.table.name() });
            }
        }
        Ok(())
    }

    fn advance(&mut self, rows: u64) -> Result<(), StoreError> {
        self.progress.rows += rows;
        (self.on_progress)(self.progress);
        let cancelled = || self.destination.store_error("the copy was cancelled");
        (self.is_wanted)().then_some(()).ok_or_else(cancelled)
    }
}

impl Digest {
    fn add(&mut self, row: &Row) {
        let mut hasher = DefaultHasher::new();
        row.hash(&mut hasher);
        self.hash_sum = self.hash_sum.wrapping_add(hasher.finish());
        self.rows += 1;
    }
}

/// The number of entities that a warning names.
const MAX_NAMED_ORPHANS: usize = 10;
/// The size at which a batch ends, in bytes: about 4,000 small rows, which amortize a round trip.
const BATCH_BYTES: usize = 1 << 20;
