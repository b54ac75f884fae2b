//! What a store knows about the nodes that host kinds of entities in it.
//!
//! A store is *superseded* for a kind once one of its hosts has found the kind running in another
//! store. Each change of that status adds a numbered record, and no record is ever removed, so the
//! store is superseded while the number of records is odd. Concurrent hosts write the same record.
//!
//! A store also records whether a kind has run or written in it, and which stores it has met.

use std::sync::Arc;

use super::layouts::StoredLayout;
use super::{Store, StoreError, WriteOp};
use crate::address::Address;
use crate::codec::format::layout_hash;

impl Store {
    /// Lets nodes host a kind in this store again, after they have been refused with
    /// [`SecondHost`](crate::entity::EntitiesError::SecondHost). Returns `false` if the kind was
    /// not refused. No state changes, in this store or in the other one.
    ///
    /// Stop the hosts of the other store first, and start the hosts of this store afterwards. Do
    /// not call this method at every start, because the first host to start would then select the
    /// store. `tellwire store reclaim` does the same from the command line.
    ///
    /// # Errors
    ///
    /// Returns an error if the store cannot be read or written.
    pub async fn reclaim_kind(&self, kind: &str) -> Result<bool, StoreError> {
        self.set_superseded(kind, false).await
    }

    /// Returns whether the data outlives this process, but no other process can use it meanwhile.
    pub(crate) fn is_file(&self) -> bool {
        self.backend().is_file()
    }

    /// Records that a node of this process hosts a kind in this store.
    pub(crate) fn add_host(&self, node: &Address) {
        self.backend().identity().add_host(node);
    }

    /// Returns whether another node of this process has hosted a kind in this store, as in a test.
    pub(crate) fn has_other_host(&self, node: &Address) -> bool {
        self.backend().identity().has_other_host(node)
    }

    /// Returns whether the store has states or stored messages of a kind.
    pub(crate) async fn has_data(&self, kind: &Arc<str>) -> Result<bool, StoreError> {
        let keys = self.session().keys(Arc::clone(kind), 0..=u16::MAX, "".into(), 1).await?;
        Ok(!keys.is_empty() || self.session().pending_kinds().await?.contains(kind))
    }

    /// Queues the record that a kind has run in this file. Returns `false` if the queue is full.
    pub(crate) fn try_record_run(&self, kind: &str) -> bool {
        self.try_record(run_record(kind))
    }

    /// Returns whether a kind is recorded to have run in this file. Blocks briefly.
    pub(crate) fn has_recorded_run(&self, kind: &str) -> Result<bool, StoreError> {
        self.has_record(&run_record(kind))
    }

    /// Queues the record that a kind has data here. Returns `false` if the queue is full.
    pub(crate) fn try_record_data(&self, kind: &str) -> bool {
        self.try_record(data_record(kind))
    }

    /// Returns whether a kind is recorded to have written to this store. Blocks briefly.
    pub(crate) fn has_recorded_data(&self, kind: &str) -> Result<bool, StoreError> {
        self.has_record(&data_record(kind))
    }

    /// Queues the record that this store has met the store `other` while it was superseded. Returns
    /// `false` if the queue is full.
    pub(crate) fn try_record_meeting(&self, kind: &str, other: u128, generation: u64) -> bool {
        self.try_record(meeting_record(kind, other, generation))
    }

    /// Returns whether this store has met the store `other` while it was superseded.
    pub(crate) async fn has_met(
        &self,
        kind: &str,
        other: u128,
        generation: u64,
    ) -> Result<bool, StoreError> {
        let name = StoredLayout::name(meeting_record(kind, other, generation).hash);
        Ok(self.session().layout(name).await?.is_some())
    }

    /// Like [`has_met`](Self::has_met), but blocks briefly.
    pub(crate) fn has_met_now(
        &self,
        kind: &str,
        other: u128,
        generation: u64,
    ) -> Result<bool, StoreError> {
        self.has_record(&meeting_record(kind, other, generation))
    }

    /// Returns how often a kind has been reclaimed.
    pub(crate) async fn generation(&self, kind: &str) -> Result<u64, StoreError> {
        Ok(self.count_records(kind).await? / 2)
    }

    /// Like [`generation`](Self::generation), but blocks briefly.
    pub(crate) fn generation_now(&self, kind: &str) -> Result<u64, StoreError> {
        Ok(self.count_records_now(kind)? / 2)
    }

    pub(crate) async fn is_superseded(&self, kind: &str) -> Result<bool, StoreError> {
        Ok(self.count_records(kind).await? % 2 == 1)
    }

    /// Like [`is_superseded`](Self::is_superseded), but blocks, and does not wait out an outage.
    pub(crate) fn is_superseded_now(&self, kind: &str) -> Result<bool, StoreError> {
        Ok(self.count_records_now(kind)? % 2 == 1)
    }

    /// Records that the store is superseded.
    pub(crate) async fn supersede(&self, kind: &str) -> Result<(), StoreError> {
        self.set_superseded(kind, true).await.map(drop)
    }

    /// Queues the record that a file is superseded, and returns whether that has succeeded. Blocks
    /// briefly.
    pub(crate) fn try_supersede(&self, kind: &str) -> bool {
        self.count_records_now(kind).is_ok_and(|count| {
            count % 2 == 1 || self.try_write(WriteOp::AddLayout(record(kind, count)))
        })
    }

    /// Returns whether the status has changed.
    async fn set_superseded(&self, kind: &str, is_superseded: bool) -> Result<bool, StoreError> {
        let count = self.count_records(kind).await?;
        if (count % 2 == 1) == is_superseded {
            return Ok(false);
        }
        self.write(vec![WriteOp::AddLayout(record(kind, count))]).await?;
        // A database receives layouts only with the next write, and may refuse them silently.
        self.write(vec![WriteOp::Probe]).await?;
        if self.count_records(kind).await? == count {
            let reason = "failed to record which store holds a kind; the database user needs \
                          `GRANT INSERT ON tellwire.about`";
            return Err(self.backend().store_error(reason));
        }
        Ok(true)
    }

    async fn count_records(&self, kind: &str) -> Result<u64, StoreError> {
        let mut count = 0;
        while self.session().layout(record_name(kind, count)).await?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    fn try_record(&self, record: StoredLayout) -> bool {
        // A database receives layouts only with the next write.
        self.try_write(WriteOp::AddLayout(record))
            && (self.is_file() || self.try_write(WriteOp::Probe))
    }

    fn has_record(&self, record: &StoredLayout) -> Result<bool, StoreError> {
        Ok(self.backend().about_once(&StoredLayout::name(record.hash))?.is_some())
    }

    fn count_records_now(&self, kind: &str) -> Result<u64, StoreError> {
        let mut count = 0;
        while self.backend().about_once(&record_name(kind, count))?.is_some() {
            count += 1;
        }
        Ok(count)
    }
}

fn run_record(kind: &str) -> StoredLayout {
    as_layout(format!("hosted here {kind}"))
}

fn data_record(kind: &str) -> StoredLayout {
    as_layout(format!("written here {kind}"))
}

fn meeting_record(kind: &str, other: u128, generation: u64) -> StoredLayout {
    as_layout(format!("met file {other:032x} {generation} {kind}"))
}

fn record(kind: &str, number: u64) -> StoredLayout {
    as_layout(format!("hosting change {number} {kind}"))
}

/// Returns a record as a layout that no value uses, which every release keeps and ignores. The text
/// must therefore never change.
fn as_layout(text: String) -> StoredLayout {
    StoredLayout { hash: layout_hash(&text), text: text.into() }
}

fn record_name(kind: &str, number: u64) -> String {
    StoredLayout::name(record(kind, number).hash)
}
