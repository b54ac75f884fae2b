//! Change polling: detects writes by other nodes to the journals that are in use on this node.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::PostgresBackend;
use super::batch::escape;
use super::link::{Arg, number};
use super::reads::unescape;
use super::target::QUERY_TIMEOUT;
use crate::deterministic::{HashMap, watch};
use crate::store::Journals;
use crate::store::backend::{DELETED_FORMAT, JournalCache};

/// Polls the server and wakes local followers and tails after writes by other nodes, until the
/// store is closed.
pub(super) async fn run(
    backend: Arc<PostgresBackend>,
    journals: Weak<Journals>,
    commits: watch::Sender<u64>,
) {
    let mut last_poll = None::<Instant>;
    let mut last_eviction = Instant::now();
    let mut lasts = HashMap::default();
    while let Some(registry) = journals.upgrade() {
        let followed = registry.followed();
        if !followed.is_empty() && backend.poll_records(&followed, &registry, &mut lasts).await {
            commits.send_modify(|count| *count += 1);
        }
        if last_eviction.elapsed() >= METADATA_POLL_INTERVAL {
            backend.cache.evict_closed(|journal| registry.is_open(journal));
            last_eviction = Instant::now();
        }
        if last_poll.is_none_or(|at| at.elapsed() >= METADATA_POLL_INTERVAL) {
            let opened = registry.opened();
            if !opened.is_empty() {
                backend.poll_followers(&opened).await;
                last_poll = Some(Instant::now());
            }
        }
        drop(registry);
        sleep(POLL_INTERVAL).await;
    }
}

impl PostgresBackend {
    /// Polls the given journals, and returns whether their followers should wake up.
    ///
    /// Followers wake up for new records, for retries of parked records, and after a failover that
    /// has lost records, because new records may have reused the lost numbers.
    ///
    /// `lasts` holds the results of the previous poll. The cache cannot show which records are new,
    /// because reads advance the cache without waking followers.
    async fn poll_records(
        &self,
        journals: &[Arc<str>],
        registry: &Journals,
        lasts: &mut HashMap<String, u64>,
    ) -> bool {
        let previous = std::mem::take(lasts);
        let before: HashMap<_, _> =
            journals.iter().map(|journal| (&**journal, self.last(journal))).collect();
        // Ignore errors here, because reads and writes report them.
        let rows = self.rows(LASTS, vec![names_arg(journals)]).await.unwrap_or_default();
        let mut is_new = false;
        for row in &rows {
            let journal = unescape(row.get(0));
            if self.update_deleted(&journal, row.get(3)) {
                registry.announce_deletion(&journal);
                continue;
            }
            let last = number(row, 1);
            // The result includes all records that were known before the query, unless a failover
            // has lost them.
            if before.get(&*journal).is_some_and(|before| last < *before) {
                self.cache.rewind(&journal, last);
                is_new = true;
            }
            is_new |= self.cache.advance_last(&journal, last);
            is_new |= self.cache.record_retry_request(number(row, 2));
            is_new |= previous.get(&journal) != Some(&last);
            registry.announce(&journal, self.last(&journal));
            lasts.insert(journal, last);
        }
        is_new
    }

    /// Caches which of the given journals are deleted, because a deletion may be the reason why the
    /// server has refused a write.
    pub(super) async fn find_deleted(&self, journals: &[Arc<str>]) {
        if journals.is_empty() {
            return;
        }
        let _permit = self.read_permits.acquire().await;
        let rows = self.rows_once(QUERY_TIMEOUT, FIRSTS, &[names_arg(journals)]).await;
        for row in rows.unwrap_or_default() {
            self.update_deleted(&unescape(row.get(0)), row.get(2));
        }
    }

    /// Caches the deletion of a journal, and returns whether `format` marks a deletion.
    fn update_deleted(&self, journal: &str, format: Option<&str>) -> bool {
        let is_deleted = format == Some(DELETED_FORMAT);
        if is_deleted {
            self.cache.set_deleted(journal);
        }
        is_deleted
    }

    /// Refreshes the cached followers and the first retained record of each given journal.
    async fn poll_followers(&self, journals: &[Arc<str>]) {
        let Ok(firsts) = self.rows(FIRSTS, vec![names_arg(journals)]).await else { return };
        for row in &firsts {
            let journal = unescape(row.get(0));
            if !self.update_deleted(&journal, row.get(2)) {
                self.cache.set_first(&journal, number(row, 1));
            }
        }
        let Ok(rows) = self.rows(FOLLOWERS, vec![names_arg(journals)]).await else { return };
        let mut confirmed: HashMap<String, HashMap<Arc<str>, u64>> =
            firsts.iter().map(|row| (unescape(row.get(0)), HashMap::default())).collect();
        for row in &rows {
            let followers = confirmed.entry(unescape(row.get(0))).or_default();
            followers.insert(unescape(row.get(1)).into(), number(row, 2));
        }
        for (journal, confirmed) in confirmed {
            self.cache.set_confirmed(&journal, confirmed);
        }
    }
}

pub(super) fn names_arg(journals: &[Arc<str>]) -> Arg {
    Arg::texts(journals.iter().map(|name| escape(name)).collect())
}

pub(super) const LASTS: &str = "SELECT j.name, (SELECT r.number FROM tellwire.records r \
    WHERE r.journal = j.id ORDER BY r.number DESC LIMIT 1), \
    (SELECT max(a.asked) FROM tellwire.aside a WHERE a.journal = j.id AND a.asked IS NOT NULL), \
    j.format FROM tellwire.journals j WHERE j.name = ANY ($1)";
const FIRSTS: &str = "SELECT j.name, (SELECT r.number FROM tellwire.records r \
    WHERE r.journal = j.id ORDER BY r.number LIMIT 1), j.format \
    FROM tellwire.journals j WHERE j.name = ANY ($1)";
const FOLLOWERS: &str = "SELECT j.name, c.follower, c.number FROM tellwire.journals j \
    JOIN tellwire.confirmed c ON c.journal = j.id WHERE j.name = ANY ($1) LIMIT 10000";
/// The polling interval for records, which bounds the delay until a follower learns of a record
/// appended by another node.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The polling interval for metadata that only operators need.
const METADATA_POLL_INTERVAL: Duration = Duration::from_secs(5);
