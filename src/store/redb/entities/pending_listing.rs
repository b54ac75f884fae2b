//! [Listings and summaries](crate::store::pending_listing) of the stored messages in a file.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use redb::ReadOnlyTable;

use super::pending::{BY_BUCKET, BucketKey, PENDING, RowKey, RowValue};
use crate::store::StoreError;
use crate::store::pending::{Attributes, IMMEDIATE, PARKED, RowStatus, URGENT};
use crate::store::pending_listing::{
    Backlog, ListedRow, MAX_COUNTED, MAX_KINDS, MAX_LISTED, MAX_OLDEST, MAX_SEARCHED, Selection,
};
use crate::store::redb::offsets::parked::open_optional;
use crate::store::redb::schema::{DbError, RedbBackend, corrupted};

/// The tables of stored messages in a read transaction.
struct Tables {
    rows: ReadOnlyTable<RowKey<'static>, RowValue<'static>>,
    by_bucket: ReadOnlyTable<BucketKey<'static>, &'static str>,
}

impl RedbBackend {
    /// Returns the kinds that have stored messages.
    pub(crate) fn pending_kinds(&self) -> Result<Vec<Arc<str>>, StoreError> {
        self.read_pending(Tables::kinds)
    }

    pub(crate) fn list_pending(
        &self,
        kind: &str,
        selection: &Selection,
    ) -> Result<Vec<ListedRow>, StoreError> {
        self.read_pending(|tables| match selection {
            Selection::Entity(key) => tables.of_entity(kind, key),
            Selection::Oldest => tables.oldest(kind),
            Selection::Parked => tables.parked(kind, 0..=u64::MAX),
            Selection::ParkedWithId(id) => tables.parked(kind, *id..=*id),
            Selection::After(key, due, id) => {
                let next_kind = format!("{kind}\0");
                tables.rows((kind, key, *due, id.saturating_add(1))..(&next_kind, "", 0, 0))
            }
            Selection::Search { after: (key, due, id), prefix } => {
                let next_kind = format!("{kind}\0");
                let range = (kind, &**key, *due, id.saturating_add(1))..(&*next_kind, "", 0, 0);
                tables.search(range, prefix)
            }
        })
    }

    pub(crate) fn pending_payload(
        &self,
        kind: &str,
        row: &ListedRow,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        self.read_pending(|tables| {
            let stored = tables.rows.get((kind, &*row.key, row.status.due, row.id))?;
            Ok(stored.map(|stored| {
                let (.., payload) = stored.value();
                payload.to_vec()
            }))
        })
    }

    pub(crate) fn backlog(&self, kind: &str) -> Result<Backlog, StoreError> {
        self.read_pending(|tables| tables.backlog(kind))
    }

    /// Returns every stored message, with its kind.
    #[cfg(feature = "simulation")]
    pub(crate) fn all_pending(&self) -> Result<Vec<(String, ListedRow)>, StoreError> {
        self.read_pending(|tables| {
            let rows = tables.rows.range::<RowKey<'_>>(..)?.map(|entry| {
                let (row_key, value) = entry?;
                Ok((row_key.value().0.to_owned(), listed(row_key.value(), value.value())))
            });
            rows.collect()
        })
    }

    /// Runs `read`, or returns the default if the file has never held a stored message.
    fn read_pending<T: Default>(
        &self,
        read: impl Fn(&Tables) -> Result<T, DbError>,
    ) -> Result<T, StoreError> {
        self.with_database(|database| {
            let transaction = database.begin_read()?;
            let rows = open_optional(&transaction, PENDING)?;
            match rows.zip(open_optional(&transaction, BY_BUCKET)?) {
                Some((rows, by_bucket)) => read(&Tables { rows, by_bucket }),
                None => Ok(T::default()),
            }
        })
    }
}

impl Tables {
    fn kinds(&self) -> Result<Vec<Arc<str>>, DbError> {
        let mut kinds = Vec::<Arc<str>>::new();
        while kinds.len() < MAX_KINDS {
            // No bucket has the largest number, so this key lies behind all rows of the last kind.
            let start = (kinds.last().map_or("", |kind| kind), u16::MAX, 0, 0);
            let Some(entry) = self.by_bucket.range(start..)?.next() else { break };
            kinds.push(entry?.0.value().0.into());
        }
        Ok(kinds)
    }

    /// Returns the buckets in which a kind has rows.
    fn buckets(&self, kind: &str) -> Result<Vec<u16>, DbError> {
        let mut buckets = Vec::<u16>::new();
        loop {
            let next = buckets.last().map_or(0, |bucket| bucket + 1);
            let mut rest = self.by_bucket.range((kind, next, 0, 0)..(kind, u16::MAX, 0, 0))?;
            let Some(entry) = rest.next() else { return Ok(buckets) };
            buckets.push(entry?.0.value().1);
        }
    }

    fn of_entity(&self, kind: &str, key: &str) -> Result<Vec<ListedRow>, DbError> {
        self.rows((kind, key, IMMEDIATE, 0)..(kind, key, PARKED + 1, 0))
    }

    fn rows(&self, range: Range<RowKey<'_>>) -> Result<Vec<ListedRow>, DbError> {
        let rows = self.rows.range(range)?.take(MAX_LISTED).map(|entry| {
            let (row_key, value) = entry?;
            Ok(listed(row_key.value(), value.value()))
        });
        rows.collect()
    }

    fn search(&self, range: Range<RowKey<'_>>, prefix: &[u8]) -> Result<Vec<ListedRow>, DbError> {
        let mut found = Vec::new();
        let mut entries = self.rows.range(range)?.take(MAX_SEARCHED).peekable();
        while let Some(entry) = entries.next().filter(|_| found.len() < MAX_LISTED) {
            let (row_key, value) = entry?;
            let (.., message) = value.value();
            if message.starts_with(prefix) || entries.peek().is_none() {
                found.push(listed(row_key.value(), value.value()));
            }
        }
        Ok(found)
    }

    fn oldest(&self, kind: &str) -> Result<Vec<ListedRow>, DbError> {
        let mut keys = BTreeMap::new();
        for bucket in self.buckets(kind)? {
            for entry in self.by_bucket.range((kind, bucket, 0, 0)..(kind, bucket + 1, 0, 0))? {
                let (bucket_key, key) = entry?;
                let (_, _, due, id) = bucket_key.value();
                keys.insert((due, id), key.value().to_owned());
                let is_full = keys.len() > MAX_OLDEST;
                if is_full && keys.pop_last().is_some_and(|(last, _)| last == (due, id)) {
                    break;
                }
            }
        }
        keys.iter().map(|((due, id), key)| self.row((kind, key, *due, *id))).collect()
    }

    /// Returns the parked rows with the lowest IDs in a range.
    fn parked(&self, kind: &str, ids: RangeInclusive<u64>) -> Result<Vec<ListedRow>, DbError> {
        let mut keys = BTreeMap::new();
        for bucket in self.buckets(kind)? {
            let range = (kind, bucket, PARKED, *ids.start())..=(kind, bucket, PARKED, *ids.end());
            for entry in self.by_bucket.range(range)? {
                let (bucket_key, key) = entry?;
                let id = bucket_key.value().3;
                keys.insert(id, key.value().to_owned());
                if keys.len() > MAX_LISTED && keys.pop_last().is_some_and(|(last, _)| last == id) {
                    break;
                }
            }
        }
        keys.iter().map(|(id, key)| self.row((kind, key, PARKED, *id))).collect()
    }

    fn backlog(&self, kind: &str) -> Result<Backlog, DbError> {
        let mut parked = 0;
        let mut due_times = Vec::new();
        for bucket in self.buckets(kind)? {
            let rows = |first, last| {
                self.by_bucket.range((kind, bucket, first, 0)..=(kind, bucket, last, u64::MAX))
            };
            for due in [IMMEDIATE, URGENT] {
                if let Some((bucket_key, key)) = rows(due, due)?.next().transpose()? {
                    let post = self.row((kind, key.value(), due, bucket_key.value().3))?;
                    due_times.push(post.status.scheduled);
                }
            }
            if let Some((bucket_key, _)) = rows(URGENT + 1, PARKED - 1)?.next().transpose()? {
                due_times.push(bucket_key.value().2);
            }
            for (entry, _) in rows(PARKED, PARKED)?.zip(parked..MAX_COUNTED) {
                entry?;
                parked += 1;
            }
        }
        Ok(Backlog { parked, earliest_due: due_times.into_iter().min() })
    }

    fn row(&self, row_key: RowKey<'_>) -> Result<ListedRow, DbError> {
        let row = self.rows.get(row_key)?.map(|value| listed(row_key, value.value()));
        row.ok_or_else(|| corrupted(format!("the stored message {} is missing", row_key.3)))
    }
}

fn listed(row_key: RowKey<'_>, value: RowValue<'_>) -> ListedRow {
    let (_, key, due, id) = row_key;
    let (name, scheduled, recurrence, attempts, takeovers, error, format, _) = value;
    let (format, attributes) = Attributes::split(format);
    ListedRow {
        id,
        key: key.to_owned(),
        name: name.map(str::to_owned),
        status: RowStatus { due, scheduled, attempts, takeovers, error: error.map(str::to_owned) },
        recurrence: recurrence.map(str::to_owned),
        format,
        attributes,
    }
}
