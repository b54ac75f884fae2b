//! The limits of tasks: how they are declared and stored, and the keys that their tasks share.

use std::num::NonZeroU32;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::persistence::token_of;
use crate::wire::TEXT_LIMIT;

/// A limit on the tasks of one kind that have the same key, such as a tenant. The limit holds
/// across the cluster.
///
/// Return a limit from [`Task::limit`](crate::entity::Task::limit). The tasks of a key wait in the
/// store, in order, and do not delay the tasks of other keys.
///
/// Each kind has its own limits. The tasks of a limit are stored under the key `limit/KEY`, and
/// start in the order of their commits. The command `tellwire pending KIND limit/KEY` lists them. A
/// key of more than 506 bytes is replaced by its hash.
///
/// Each task keeps the numbers with which it was started. Tasks with different rates together stay
/// within the highest rate. A key that waits for its rate holds no slot of `max_in_flight`, but
/// costs its host CPU time while it waits.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tellwire::entity::Limit;
///
/// let limit = Limit::per("tenant-7").concurrency(8).rate(100, Duration::from_secs(60));
/// ```
///
/// # Moves and failures
///
/// All tasks of a key run on the owner of the key's shard, which enforces the limit in memory.
///
/// - When the shard moves or starts, the key begins without an allowance. Its first attempt waits
///   for one interval of the rate, but at most a minute. A rate below one per minute can thus be
///   exceeded by one start per move.
/// - If more than 250,000 keys of a host have used their allowance, all keys start over, as after a
///   move.
/// - A [delay that an attempt has chosen](crate::node::Context::retry_after) pauses the key until
///   the delay has passed, or that task is cancelled. After a move of the shard, only the task
///   itself still waits, until another attempt chooses a delay.
/// - With an active roster, the attempts of a host that is cut off or paused are suspended before
///   the next owner starts any.
///
/// # Cancellation
///
/// To find a cancelled task, the host searches the key's tasks, 1,000 per query, once for up to 256
/// cancellations. The key starts no attempts while 256 or more cancellations are waiting. If the
/// host misses the notice of a cancellation, it finds the cancellation by a scan every 5 s, even if
/// no slot is free.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Limit {
    /// The key under which the tasks are stored.
    pub(crate) shared_key: String,
    pub(crate) quota: Quota,
}

/// The numbers of a limit, which are stored with each task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Quota {
    pub(crate) concurrency: Option<NonZeroU32>,
    /// The number of starts, and the period in microseconds.
    rate: Option<(NonZeroU32, u64)>,
}

/// A token bucket for the starts of attempts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rate {
    /// The time in which the allowance grows by one start.
    pub(crate) interval: Duration,
    /// The largest allowance, which is at least 1.
    pub(crate) burst: u32,
}

impl Limit {
    /// Creates a limit for the tasks with this key, which can be any text. A constant key limits
    /// all tasks of the kind, and the sender's key gives each sender a fair share.
    pub fn per(key: impl AsRef<str>) -> Self {
        let key = key.as_ref();
        let shared_key = if PREFIX.len() + key.len() <= TEXT_LIMIT {
            format!("{PREFIX}{key}")
        } else {
            format!("{PREFIX}{:032x}", token_of(Sha256::new_with_prefix(key)))
        };
        Self { shared_key, quota: Quota::default() }
    }

    /// Sets how many attempts may run at once. The minimum is 1. A task that waits for a retry
    /// does not count, although a [delay that it has chosen](crate::node::Context::retry_after)
    /// pauses the key.
    pub fn concurrency(mut self, attempts: u32) -> Self {
        self.quota.concurrency = Some(at_least_one(attempts));
        self
    }

    /// Sets how many attempts may start in a period, including retries. The minimum is 1, and the
    /// period is at most a year.
    ///
    /// The starts are spaced evenly. After a pause, up to `concurrency` attempts start at once, or
    /// without a `concurrency`, those of one second. A period can thus have that many more starts,
    /// but never more than twice `starts`.
    pub fn rate(mut self, starts: u32, period: Duration) -> Self {
        let micros = u64::try_from(period.as_micros()).unwrap_or(u64::MAX);
        self.quota.rate = Some((at_least_one(starts), micros));
        self
    }
}

impl Quota {
    pub(crate) fn rate(self) -> Option<Rate> {
        let (starts, micros) = self.rate?;
        let interval = Duration::from_micros(micros).min(MAX_PERIOD) / starts.get();
        let per_second = Duration::from_secs(1).as_nanos().div_ceil(interval.as_nanos().max(1));
        let per_second = u32::try_from(per_second).unwrap_or(u32::MAX);
        let burst = self.concurrency.map_or(per_second, NonZeroU32::get).min(starts.get());
        Some(Rate { interval, burst })
    }
}

/// Returns whether the key of a task's row is shared by the tasks of a limit. Any other task has
/// its token as its key.
pub(crate) fn is_shared_key(key: &str) -> bool {
    key.starts_with(PREFIX)
}

fn at_least_one(count: u32) -> NonZeroU32 {
    NonZeroU32::new(count).unwrap_or(NonZeroU32::MIN)
}

/// The beginning of each shared key.
pub(crate) const PREFIX: &str = "limit/";
const MAX_PERIOD: Duration = Duration::from_secs(365 * 24 * 3_600);
