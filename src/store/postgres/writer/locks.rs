//! The rows that the writes of many entities lock, and the search for one that stays locked.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::event::OneLine;
use crate::store::WriteOp;
use crate::store::postgres::connection::link::{Arg, Failure, Link, escaped};
use crate::store::postgres::connection::settings::{QUERY_TIMEOUT, Target};

/// A row that the writes of several lanes need.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SharedRow {
    Journal(Arc<str>),
    Shard { kind: Arc<str>, shard: u16 },
}

impl SharedRow {
    /// Returns the shared row that an operation locks.
    pub(crate) fn of(op: &WriteOp) -> Option<Self> {
        match op {
            WriteOp::Append { journal, .. }
            | WriteOp::Expect { journal, .. }
            | WriteOp::Merge { journal, .. } => Some(Self::Journal(Arc::clone(journal))),
            WriteOp::BeginEpoch { kind, shard, .. }
            | WriteOp::WriteEntity { kind, shard, .. }
            | WriteOp::CheckEntity { kind, shard, .. } => {
                Some(Self::Shard { kind: Arc::clone(kind), shard: *shard })
            }
            _ => None,
        }
    }

    /// Returns whether another session holds the row's lock for at least `patience`.
    pub(crate) async fn is_locked(
        &self,
        target: &Target,
        link: &Link,
        patience: Duration,
    ) -> Result<bool, Failure> {
        let (journal, kind, shard) = match self {
            Self::Journal(journal) => (Some(escaped(journal)), None, 0),
            Self::Shard { kind, shard } => (None, Some(escaped(kind)), *shard),
        };
        let args = [
            Arg::text(patience.as_millis().to_string()),
            Arg::maybe_text(journal.as_deref()),
            Arg::maybe_text(kind.as_deref()),
            Arg::number(shard.into()),
        ];
        let rows = link.commit_within(target, QUERY_TIMEOUT + patience, IS_LOCKED, &args).await?;
        Ok(rows.first().is_some_and(|row| row.get(0)))
    }
}

impl fmt::Display for SharedRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Journal(journal) => write!(f, "journal `{}`", OneLine(journal)),
            Self::Shard { kind, shard } => write!(f, "shard {shard} of `{}`", OneLine(kind)),
        }
    }
}

const IS_LOCKED: &str = "SELECT tellwire.is_locked_8($1, $2, $3, $4)";
