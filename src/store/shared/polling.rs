//! Change polling: detects writes by other nodes to the journals that are in use on this node.

use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::{Instant, sleep};

use super::MetadataCache;
use crate::deterministic::{HashMap, watch};
use crate::store::Journals;
use crate::store::backend::JournalCache;

/// The queries of the polling. Each returns `None` after an error, which reads and writes report.
#[async_trait]
pub(crate) trait SharedServer: JournalCache + Send + Sync {
    fn cache(&self) -> &MetadataCache;
    /// Reads `last` and `retry_request` of each journal that exists.
    async fn read_ends(&self, journals: &[Arc<str>]) -> Option<Vec<JournalRange>>;
    /// Reads `first` of each journal that exists.
    async fn read_starts(&self, journals: &[Arc<str>]) -> Option<Vec<JournalRange>>;
    async fn read_offsets(&self, journals: &[Arc<str>]) -> Option<Vec<FollowerOffset>>;
}

/// The records of a journal on the server.
#[derive(Default)]
pub(crate) struct JournalRange {
    pub(crate) journal: String,
    pub(crate) first: u64,
    pub(crate) last: u64,
    /// A number that rises with each request to retry parked records.
    pub(crate) retry_request: u64,
    pub(crate) is_deleted: bool,
}

pub(crate) struct FollowerOffset {
    pub(crate) journal: String,
    pub(crate) follower: Arc<str>,
    pub(crate) confirmed: u64,
}

/// Polls the server and wakes local followers and tails after writes by other nodes, until the
/// store is closed.
pub(crate) async fn poll(
    server: Arc<impl SharedServer>,
    journals: Weak<Journals>,
    commits: watch::Sender<u64>,
) {
    let mut last_poll = None::<Instant>;
    let mut last_eviction = Instant::now();
    let mut lasts = HashMap::default();
    while let Some(registry) = journals.upgrade() {
        let followed = registry.followed();
        if !followed.is_empty() && poll_records(&*server, &followed, &registry, &mut lasts).await {
            commits.send_modify(|count| *count += 1);
        }
        if last_eviction.elapsed() >= METADATA_POLL_INTERVAL {
            server.cache().evict_closed(|journal| registry.is_open(journal));
            last_eviction = Instant::now();
        }
        if last_poll.is_none_or(|at| at.elapsed() >= METADATA_POLL_INTERVAL) {
            let opened = registry.opened();
            if !opened.is_empty() {
                poll_followers(&*server, &opened).await;
                last_poll = Some(Instant::now());
            }
        }
        drop(registry);
        sleep(POLL_INTERVAL).await;
    }
}

/// Polls the given journals, and returns whether their followers should wake up.
///
/// Followers wake up for new records, for retries of parked records, and after a failover that has
/// lost records, because new records may have reused the lost numbers.
///
/// `lasts` holds the results of the previous poll. The cache cannot show which records are new,
/// because reads advance the cache without waking followers.
async fn poll_records(
    server: &impl SharedServer,
    journals: &[Arc<str>],
    registry: &Journals,
    lasts: &mut HashMap<String, u64>,
) -> bool {
    let cache = server.cache();
    let previous = std::mem::take(lasts);
    let before: HashMap<_, _> =
        journals.iter().map(|journal| (&**journal, server.last(journal))).collect();
    let mut is_new = false;
    for range in server.read_ends(journals).await.unwrap_or_default() {
        let JournalRange { journal, last, .. } = range;
        if range.is_deleted {
            cache.set_deleted(&journal);
            registry.announce_deletion(&journal);
            continue;
        }
        // The result includes all records that were known before the query, unless a failover has
        // lost them.
        if before.get(&*journal).is_some_and(|before| last < *before) {
            cache.rewind(&journal, last);
            is_new = true;
        }
        is_new |= cache.advance_last(&journal, last);
        is_new |= cache.record_retry_request(range.retry_request);
        is_new |= previous.get(&journal) != Some(&last);
        registry.announce(&journal, server.last(&journal));
        lasts.insert(journal, last);
    }
    is_new
}

/// Refreshes the cached followers and the first retained record of each given journal.
async fn poll_followers(server: &impl SharedServer, journals: &[Arc<str>]) {
    let Some(ranges) = server.read_starts(journals).await else { return };
    for range in &ranges {
        if range.is_deleted {
            server.cache().set_deleted(&range.journal);
        } else {
            server.cache().set_first(&range.journal, range.first);
        }
    }
    let Some(offsets) = server.read_offsets(journals).await else { return };
    let mut confirmed: HashMap<String, HashMap<Arc<str>, u64>> =
        ranges.into_iter().map(|range| (range.journal, HashMap::default())).collect();
    for offset in offsets {
        confirmed.entry(offset.journal).or_default().insert(offset.follower, offset.confirmed);
    }
    for (journal, confirmed) in confirmed {
        server.cache().set_confirmed(&journal, confirmed);
    }
}

/// The polling interval for records, which bounds the delay until a follower learns of a record
/// appended by another node.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The polling interval for metadata that only operators need.
const METADATA_POLL_INTERVAL: Duration = Duration::from_secs(5);
