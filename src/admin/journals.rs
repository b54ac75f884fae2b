//! Admin queries and commands for journals and stores: problems, consumer lag and parked records.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use super::report::{AsideReport, ConsumerReport, JournalReport, StoreReport};
use crate::diagnostic::{Code, Diagnostic};
use crate::node::Node;
#[cfg(any(feature = "metrics", feature = "page"))]
use crate::service::journal::Passing;
use crate::service::journal::{Outflows, Shelf, slow_actors, unfed};

/// Reports the stores that cannot be written, stalled followers, and parked records.
pub(super) async fn diagnostics(node: &Node) -> Vec<Diagnostic> {
    let core = node.core();
    let outflows = Outflows::of(core);
    let store_errors = outflows.troubles();
    let unwritable = |error| {
        let message = format!("a store cannot be written: {error}");
        Diagnostic::new(Code::StoreWriteFailed, core.address(), message)
    };
    let mut all = Vec::from_iter(store_errors.iter().map(unwritable));
    let outflows = outflows.list().into_iter().chain(unfed(core));
    all.extend(outflows.flat_map(|outflow| outflow.diagnostics(&store_errors)));
    all.extend(slow_actors(core));
    let parked = async {
        for shelf in Shelf::all(core) {
            all.extend(shelf.problem(core).await);
        }
    };
    // Ignore a timeout, because an unresponsive store is already reported above.
    drop(timeout(FOR_STORES, parked).await);
    all
}

/// Returns the stores of a node, with their journals and the lag of each consumer.
pub(super) fn stores(node: &Node) -> Vec<StoreReport> {
    let outflows = Outflows::of(node.core());
    let consumers = [outflows.list(), unfed(node.core())].concat();
    let report = |store: crate::store::Store| {
        let journal = |name: std::sync::Arc<str>| {
            let own = consumers.iter().filter(|next| next.journal == name && next.is_of(&store));
            let own = own.map(|outflow| ConsumerReport {
                name: outflow.to.to_string(),
                lag: outflow.waiting(),
                is_stalled: !outflow.diagnostics(&[]).is_empty(),
            });
            JournalReport {
                name: name.to_string(),
                last: store.tables().last(&name),
                consumers: own.collect(),
            }
        };
        let mut journals = Vec::from_iter(store.journals().opened().into_iter().map(journal));
        let lag = |journal: &JournalReport| journal.consumers.iter().map(|next| next.lag).max();
        journals.sort_by(|one, other| lag(other).cmp(&lag(one)).then(one.name.cmp(&other.name)));
        let all_journals = journals.len();
        journals.truncate(MAX_JOURNALS);
        let error = store.tables().health().trouble().map(|error| error.to_string());
        StoreReport { name: store.tables().to_string(), error, all_journals, journals }
    };
    outflows.open_stores().into_iter().map(report).collect()
}

/// Returns the number of pending records for each delivery mode: follow, share and sync.
#[cfg(any(feature = "metrics", feature = "page"))]
pub(super) fn waiting(node: &Node) -> Vec<(String, u64)> {
    let all = [Outflows::of(node.core()).list(), unfed(node.core())].concat();
    let count = |(label, by): (&str, Passing)| {
        let waiting = all.iter().filter(|outflow| outflow.by == by).map(|it| it.waiting());
        (label.to_owned(), waiting.sum())
    };
    let ways = [("follow", Passing::Follow), ("share", Passing::Share), ("sync", Passing::Sync)];
    ways.map(count).into()
}

/// Returns the parked records of the followers of this node's journals.
pub(super) async fn set_aside(node: &Node) -> Result<Vec<AsideReport>, String> {
    let mut reports = Vec::new();
    for shelf in Shelf::all(node.core()) {
        let aside = in_time(node, shelf.records(node.core()), "").await?;
        reports.extend(aside.into_iter().map(|record| AsideReport {
            journal: shelf.journal.to_string(),
            follower: shelf.follower.to_string(),
            number: record.number,
            time_ms: record.at / 1_000,
            why: record.why,
        }));
        reports.truncate(MOST_ASIDE);
    }
    Ok(reports)
}

/// Retries the parked records of `journal`, or only the record `number` if given. Returns the
/// number of retried records.
pub(super) async fn try_again(
    node: &Node,
    journal: &str,
    number: Option<u64>,
) -> Result<u64, String> {
    let mut count = 0;
    for shelf in Shelf::all(node.core()) {
        if *shelf.journal == *journal {
            count += in_time(node, shelf.try_again(number), ALL_THE_SAME).await?;
        }
    }
    Ok(count)
}

/// Removes a follower from a journal.
pub(super) async fn forget(node: &Node, journal: &str, follower: &str) -> Result<(), String> {
    in_time(node, Outflows::of(node.core()).forget(journal, follower), ALL_THE_SAME).await
}

/// Awaits a store operation. If the operation takes longer than `FOR_ANSWER` and a store has a
/// known error, returns the error followed by `besides`, so that the caller learns the cause before
/// its request times out.
async fn in_time<T>(
    node: &Node,
    work: impl Future<Output = Result<T, impl ToString>>,
    besides: &str,
) -> Result<T, String> {
    let mut work = pin!(work);
    let done = match timeout(FOR_ANSWER, &mut work).await {
        Ok(done) => done,
        Err(_) => match Outflows::of(node.core()).troubles().pop() {
            Some(why) => return Err(why + besides),
            None => work.await,
        },
    };
    done.map_err(|error| error.to_string())
}

const ALL_THE_SAME: &str = "; the change may be made all the same";
/// The timeout for reading parked records while collecting diagnostics.
const FOR_STORES: Duration = Duration::from_secs(1);
/// How long an operator's request waits for a store before a known store error is reported instead.
const FOR_ANSWER: Duration = Duration::from_secs(4);
/// The maximum number of journals reported per store, starting with the largest lag.
const MAX_JOURNALS: usize = 50;
/// The maximum number of parked records in a response.
const MOST_ASIDE: usize = 1_000;
