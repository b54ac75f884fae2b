//! A scan of entity states, rows and stored messages that needs no node.

use super::{InvalidColumn, Row, Scope, Table};
use crate::format;
use crate::store::layouts::Layouts;
use crate::store::pending::Attributes;
use crate::store::{Store, StoreError};

/// The parts of a stored message that a host must be able to decode.
pub(crate) struct ScannedMessage<'a> {
    pub(crate) kind: &'a str,
    pub(crate) key: &'a str,
    pub(crate) id: u64,
    pub(crate) recurrence: Option<&'a str>,
    pub(crate) format: &'a str,
    pub(crate) bytes: &'a [u8],
}

/// A row of a collection.
pub(crate) struct ScannedRow<'a> {
    pub(crate) key: &'a str,
    pub(crate) collection: &'a str,
    pub(crate) id: &'a [u8],
    pub(crate) format: &'a str,
    pub(crate) bytes: &'a [u8],
}

pub(crate) trait Visitor: Send + 'static {
    fn state(&mut self, key: &str, format: &str, bytes: &[u8]);
    fn row(&mut self, row: &ScannedRow<'_>);
    fn message(&mut self, message: &ScannedMessage<'_>);
    /// Receives a kind that has states, if the scanned kind has none.
    fn other_kind(&mut self, kind: &str);
}

impl Store {
    /// Visits one kind's states and rows, and the stored messages of all kinds, in one snapshot.
    pub(crate) async fn scan<V: Visitor>(
        &self,
        kind: String,
        mut visitor: V,
    ) -> Result<V, StoreError> {
        self.check_finished()?;
        let scanned = self.run_transfer(move |store, is_wanted| {
            let failed = |reason: &str| store.backend().store_error(reason);
            let proceed = |visited: Result<(), InvalidColumn>| {
                visited.map_err(|error| failed(&error.to_string()))?;
                is_wanted().then_some(()).ok_or_else(|| failed("the scan was cancelled"))
            };
            let snapshot = store.backend().export(Scope::Native)?;
            let layouts = Layouts::from_iter(snapshot.layouts()?);
            let mut has_states = false;
            snapshot.read_states(&kind, &mut |row| {
                has_states = true;
                proceed(visit_state(&mut visitor, &layouts, &row))
            })?;
            snapshot
                .read_rows(&kind, &mut |row| proceed(visit_row(&mut visitor, &layouts, &row)))?;
            if !has_states {
                for other in snapshot.kinds_with_states(MAX_OTHER_KINDS)? {
                    visitor.other_kind(&other);
                }
            }
            snapshot.read(Table::Messages, &mut |row| {
                proceed(visit_message(&mut visitor, &layouts, &row))
            })?;
            Ok(visitor)
        });
        scanned.await?
    }
}

fn visit_state(
    visitor: &mut impl Visitor,
    layouts: &Layouts,
    row: &Row,
) -> Result<(), InvalidColumn> {
    let format = layouts.with_known(format::join(row.get(3)?, row.get(4)?));
    visitor.state(row.get(2)?, &format, row.get(5)?);
    Ok(())
}

fn visit_row(
    visitor: &mut impl Visitor,
    layouts: &Layouts,
    row: &Row,
) -> Result<(), InvalidColumn> {
    visitor.row(&ScannedRow {
        key: row.get(1)?,
        collection: row.get(3)?,
        id: row.get(4)?,
        format: &layouts.with_known(row.get::<&str>(5)?.to_owned()),
        bytes: row.get(6)?,
    });
    Ok(())
}

fn visit_message(
    visitor: &mut impl Visitor,
    layouts: &Layouts,
    row: &Row,
) -> Result<(), InvalidColumn> {
    visitor.message(&ScannedMessage {
        kind: row.get(0)?,
        key: row.get(2)?,
        id: row.get(4)?,
        recurrence: row.get(7)?,
        format: &layouts.with_known(Attributes::split(row.get(11)?).0),
        bytes: row.get(12)?,
    });
    Ok(())
}

/// The maximum number of kinds that a scan names in place of a kind without data.
pub(crate) const MAX_OTHER_KINDS: usize = 100;
