//! What is written to a store, and what becomes of it.

use std::ops::RangeInclusive;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::Gaps;
use super::Keep;
use super::Passed;
use super::Record;
use super::StoreError;
use super::{KeptState, Version};

/// Steps of which all are done, or none.
pub(crate) struct Write {
    pub(crate) steps: Vec<Step>,
    /// Who waits for it; none if nobody does.
    pub(crate) done: Option<oneshot::Sender<Result<Outcome, StoreError>>>,
}

/// A part of a write.
#[cfg_attr(
    not(all(feature = "entities", feature = "postgres")),
    allow(dead_code, reason = "only entities have states, and only a shared store compares times")
)]
pub(crate) enum Step {
    /// Appends a message in a [format](crate::format), which is split at its first colon.
    Append { journal: Arc<str>, format: (&'static str, &'static str), message: Vec<u8> },
    /// Has nothing of the write done unless the next record has this number.
    Expect { journal: Arc<str>, number: u64 },
    /// Notes that a follower has handled a record, and all before it. Where nodes share the store,
    /// nothing is noted if the record has another `time` by now: a failover has lost the one that
    /// was handled. 0 is any.
    Confirm { journal: Arc<str>, follower: Arc<str>, number: u64, time: u64 },
    /// Notes that a follower has lost what it has handled behind a record, and gets that again.
    GoBack { journal: Arc<str>, follower: Arc<str>, number: u64 },
    /// Forgets a follower.
    Forget { journal: Arc<str>, follower: Arc<str> },
    /// Notes what an actor here has handled; with `is_first`, nothing of the write is done if that
    /// was noted before. Nor is it in a shared store that has lost that the record `behind` was.
    Handled {
        key: Arc<str>,
        time: u64,
        number: u64,
        /// Records that it is not known to have handled. A shared store does not keep these.
        gaps: Gaps,
        is_first: bool,
        #[cfg_attr(not(feature = "postgres"), expect(dead_code, reason = "a file loses nothing"))]
        behind: u64,
    },
    /// Forgets the [positions](super::position) for which their actors have no room.
    Trim,
    /// Sets which records are kept from now on.
    Keep { journal: Arc<str>, keep: Keep },
    /// Appends records of other stores, which refer to the formats by their place here. Not to be
    /// written together with other steps.
    Merge { journal: Arc<str>, formats: Vec<String>, passed: Vec<Passed> },
    /// Gives the records of a part behind one to another part, if the id of that follows from the
    /// first.
    Split { journal: Arc<str>, part: u128, after: u64, new: u128 },
    /// Keeps a record that a follower has failed with too often. With `after`, it goes on with the
    /// next one, and this is how far it was.
    SetAside {
        journal: Arc<str>,
        follower: Arc<str>,
        record: Record,
        why: String,
        after: Option<u64>,
    },
    /// Has a follower get records again that were set aside.
    TryAgain { journal: Arc<str>, follower: Arc<str>, numbers: RangeInclusive<u64> },
    /// Removes records that were set aside.
    Discard { journal: Arc<str>, follower: Arc<str>, numbers: RangeInclusive<u64> },
    /// Notes the record up to which somebody has all, and those that it lacks all the same; none if
    /// how far it has come says that too. The time is as in `Confirm`.
    Done { journal: Arc<str>, receiver: Arc<str>, done: Option<(u64, Vec<u64>)>, time: u64 },
    /// Keeps a state that was folded from the records up to one.
    Snapshot { journal: Arc<str>, name: Arc<str>, number: u64, format: String, state: Vec<u8> },
    /// Notes that a shard of entities has begun another stay; refused if it has begun a later one.
    Stay { kind: Arc<str>, shard: u16, number: u64 },
    /// Writes or removes the state of an entity. Nothing of the write is applied unless `number` is
    /// the shard's current epoch and the stored state is at the version `base`.
    Entity {
        kind: Arc<str>,
        shard: u16,
        number: u64,
        key: Arc<str>,
        base: Version,
        state: Option<KeptState>,
    },
    /// Tests whether a commit succeeds. Yields the number of privileges that are missing to write
    /// entity states.
    Probe,
}

/// What has become of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// It is durable; with the number of the last record that it appended, 0 if none, or the number
    /// of those that were set aside and which it is about.
    Written(u64),
    /// Nothing was written, since the record at hand was handled before.
    WasHandled,
    /// Nothing was written, since the next record would have had another number than it should.
    Refused { highest: u64 },
    /// Nothing was written, because the state of an entity changed since it was read.
    Stale,
    /// So many records of other stores are new here. Some were left out, if they differ from what
    /// is here.
    Merged { new: u64, differs: bool },
}

impl Write {
    /// Returns whether it adds to what the file has.
    pub(super) fn grows(&self) -> bool {
        self.steps.iter().any(|step| match step {
            Step::Append { .. }
            | Step::Merge { .. }
            | Step::Split { .. }
            | Step::SetAside { .. }
            | Step::Snapshot { .. }
            | Step::Stay { .. }
            | Step::Entity { state: Some(_), .. } => true,
            Step::Expect { .. }
            | Step::Confirm { .. }
            | Step::GoBack { .. }
            | Step::Forget { .. }
            | Step::TryAgain { .. }
            | Step::Discard { .. }
            | Step::Done { .. }
            | Step::Handled { .. }
            | Step::Entity { state: None, .. }
            | Step::Probe
            | Step::Trim
            | Step::Keep { .. } => false,
        })
    }

    /// Returns whether it changes what has to last, and is no record: nothing but a
    /// count of changes shows that a copy of the file lacks that.
    pub(super) fn is_counted(&self) -> bool {
        self.steps.iter().any(|step| match step {
            Step::SetAside { .. }
            | Step::TryAgain { .. }
            | Step::Discard { .. }
            | Step::GoBack { .. }
            | Step::Forget { .. }
            | Step::Stay { .. }
            | Step::Entity { .. } => true,
            // These are records, or are written again.
            Step::Append { .. }
            | Step::Expect { .. }
            | Step::Merge { .. }
            | Step::Split { .. }
            | Step::Snapshot { .. }
            | Step::Confirm { .. }
            | Step::Done { .. }
            | Step::Handled { .. }
            | Step::Probe
            | Step::Trim
            | Step::Keep { .. } => false,
        })
    }

    /// Returns whether a sync writes it, which does so alone.
    #[cfg(feature = "postgres")]
    pub(super) fn is_sync(&self) -> bool {
        let is_sync = |step: &Step| matches!(step, Step::Merge { .. } | Step::Split { .. });
        self.steps.iter().any(is_sync)
    }

    /// Returns whether it keeps records that followers have failed with, and appends nothing.
    /// Without room for these, followers would be held up.
    pub(super) fn sets_aside(&self) -> bool {
        let is_aside = |step: &Step| matches!(step, Step::SetAside { .. });
        !self.steps.is_empty() && self.steps.iter().all(is_aside)
    }

    /// Returns whether it says only what is to be kept, which is not written.
    pub(super) fn is_to_keep(&self) -> bool {
        self.steps.iter().all(|step| matches!(step, Step::Keep { .. }))
    }
}

impl Step {
    /// Returns the bytes that it brings, roughly.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Append { message, .. } => message.len(),
            Self::Merge { passed, .. } => {
                let records = passed.iter().flat_map(|passed| &passed.records);
                records.map(|record| record.message.0.len()).sum()
            }
            Self::Snapshot { state, .. } | Self::Entity { state: Some((_, state)), .. } => {
                state.len()
            }
            Self::SetAside { record, .. } => record.message.0.len(),
            _ => 0,
        }
    }

    /// Returns what it says something about, where only the last word counts.
    pub(super) fn about(&self) -> Option<(Arc<str>, Option<Arc<str>>)> {
        match self {
            Self::Confirm { journal, follower, .. } => {
                Some((Arc::clone(journal), Some(Arc::clone(follower))))
            }
            Self::Handled { key, .. } => Some((Arc::clone(key), None)),
            _ => None,
        }
    }
}

/// Returns the [`Step::Done`] marker of a new follower whose node has not yet reset its position.
/// The marker lists only record 0, which never exists.
pub(crate) fn done_by_new() -> (u64, Vec<u64>) {
    (0, vec![0])
}

/// Returns the follower by whose name a state is known that was folded from the records.
pub(crate) fn snapshot_follower(name: &str) -> String {
    format!("fold {name}")
}

/// Returns whether a name is such a one.
pub(crate) fn is_snapshot_follower(follower: &str) -> bool {
    follower.starts_with("fold ")
}
