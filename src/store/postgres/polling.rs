//! Change polling: detects writes by other nodes to the journals that are in use on this node.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::sleep;

use super::Shared;
use super::batch::text;
use super::link::{Arg, number};
use super::reads::plain;
use crate::store::Journals;
use crate::store::backend::JournalCache;

/// Polls the server and wakes local followers after writes by other nodes, until the store is
/// closed.
pub(super) async fn run(
    shared: Arc<Shared>,
    journals: Weak<Journals>,
    commits: watch::Sender<u64>,
) {
    let mut looked = None::<Instant>;
    let mut evicted = Instant::now();
    while let Some(used) = journals.upgrade() {
        let followed = used.followed();
        if !followed.is_empty() && shared.look_for_records(&followed).await {
            commits.send_modify(|count| *count += 1);
        }
        if evicted.elapsed() >= LOOK_WHOLE_EVERY {
            shared.known.evict_closed(|journal| used.is_open(journal));
            evicted = Instant::now();
        }
        if looked.is_none_or(|at| at.elapsed() >= LOOK_WHOLE_EVERY) {
            let opened = used.opened();
            if !opened.is_empty() {
                shared.look_at_followers(&opened).await;
                looked = Some(Instant::now());
            }
        }
        drop(used);
        sleep(LOOK_EVERY).await;
    }
}

impl Shared {
    /// Polls the given journals, and returns whether their followers should wake up.
    ///
    /// Followers wake up for new records, for retries of parked records, and after a failover that
    /// has lost records, because new records may have reused the lost numbers.
    async fn look_for_records(&self, journals: &[Arc<str>]) -> bool {
        let before: HashMap<_, _> =
            journals.iter().map(|journal| (&**journal, self.last(journal))).collect();
        // Ignore errors here, because reads and writes report them.
        let rows = self.rows(LASTS, vec![names(journals)]).await.unwrap_or_default();
        let mut is_new = false;
        for row in &rows {
            let (journal, last) = (plain(row.get(0)), number(row, 1));
            // The result includes all records that were known before the query, unless a failover
            // has lost them.
            if before.get(&*journal).is_some_and(|before| last < *before) {
                self.known.go_back(&journal, last);
                is_new = true;
            }
            is_new |= self.known.note_last(&journal, last);
            is_new |= self.known.note_asked(number(row, 2));
        }
        is_new
    }

    /// Refreshes the cached followers and the first retained record of each given journal.
    async fn look_at_followers(&self, journals: &[Arc<str>]) {
        let Ok(firsts) = self.rows(FIRSTS, vec![names(journals)]).await else { return };
        for row in &firsts {
            self.known.note_first(&plain(row.get(0)), number(row, 1));
        }
        let Ok(rows) = self.rows(FOLLOWERS, vec![names(journals)]).await else { return };
        let mut confirmed: HashMap<String, HashMap<Arc<str>, u64>> =
            firsts.iter().map(|row| (plain(row.get(0)), HashMap::new())).collect();
        for row in &rows {
            let of_journal = confirmed.entry(plain(row.get(0))).or_default();
            of_journal.insert(plain(row.get(1)).into(), number(row, 2));
        }
        for (journal, confirmed) in confirmed {
            self.known.note_confirmed(&journal, confirmed);
        }
    }
}

pub(super) fn names(journals: &[Arc<str>]) -> Arg {
    Arg::texts(journals.iter().map(|name| text(name)).collect())
}

pub(super) const LASTS: &str = "SELECT j.name, (SELECT r.number FROM tellwire.records r \
    WHERE r.journal = j.id ORDER BY r.number DESC LIMIT 1), \
    (SELECT max(a.asked) FROM tellwire.aside a WHERE a.journal = j.id AND a.asked IS NOT NULL) \
    FROM tellwire.journals j WHERE j.name = ANY ($1)";
const FIRSTS: &str = "SELECT j.name, (SELECT r.number FROM tellwire.records r \
    WHERE r.journal = j.id ORDER BY r.number LIMIT 1) \
    FROM tellwire.journals j WHERE j.name = ANY ($1)";
const FOLLOWERS: &str = "SELECT j.name, c.follower, c.number FROM tellwire.journals j \
    JOIN tellwire.confirmed c ON c.journal = j.id WHERE j.name = ANY ($1) LIMIT 10000";
/// The polling interval for records, which bounds the delay until a follower learns of a record
/// appended by another node.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The polling interval for metadata that only operators need.
const LOOK_WHOLE_EVERY: Duration = Duration::from_secs(5);
