//! Admin queries and commands for journals and stores: problems, consumer lag and parked records.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use super::report::{ConsumerReport, JournalReport, ParkedReport, StoreReport};
use crate::diagnostic::{Code, Diagnostic};
use crate::node::Node;
#[cfg(any(feature = "metrics", feature = "page"))]
use crate::service::journal::DeliveryMode;
use crate::service::journal::{DeliveryRegistry, ParkedRecords, abandoned_followers, slow_actors};

/// Reports the stores that cannot be written, stalled followers, and parked records.
pub(super) async fn diagnostics(node: &Node) -> Vec<Diagnostic> {
    let core = node.core();
    let registry = DeliveryRegistry::of(core);
    let store_errors = registry.store_errors();
    let unwritable = |error| {
        let message = format!("cannot write to a store: {error}");
        Diagnostic::new(Code::StoreWriteFailed, core.address(), message)
    };
    let mut all = Vec::from_iter(store_errors.iter().map(unwritable));
    let statuses = registry.list().into_iter().chain(abandoned_followers(core));
    all.extend(statuses.flat_map(|status| status.diagnostics(&store_errors)));
    all.extend(slow_actors(core));
    let report_parked = async {
        for parked in ParkedRecords::all(core) {
            all.extend(parked.diagnostic(core).await);
        }
    };
    // Ignore a timeout, because an unresponsive store is already reported above.
    drop(timeout(DIAGNOSTICS_TIMEOUT, report_parked).await);
    all
}

/// Returns the stores of a node, with their journals and the lag of each consumer.
pub(super) fn stores(node: &Node) -> Vec<StoreReport> {
    let registry = DeliveryRegistry::of(node.core());
    let consumers = [registry.list(), abandoned_followers(node.core())].concat();
    let report = |store: crate::store::Store| {
        let journal = |name: std::sync::Arc<str>| {
            let own_consumers = consumers
                .iter()
                .filter(|status| status.journal == name && status.reads_from(&store));
            let reports = own_consumers.map(|status| ConsumerReport {
                name: status.receiver.to_string(),
                lag: status.waiting(),
                is_stalled: !status.diagnostics(&[]).is_empty(),
            });
            JournalReport {
                name: name.to_string(),
                last: store.backend().last(&name),
                consumers: reports.collect(),
            }
        };
        let mut journals = Vec::from_iter(store.journals().opened().into_iter().map(journal));
        let lag =
            |journal: &JournalReport| journal.consumers.iter().map(|consumer| consumer.lag).max();
        journals.sort_by(|one, other| lag(other).cmp(&lag(one)).then(one.name.cmp(&other.name)));
        let all_journals = journals.len();
        journals.truncate(MAX_JOURNALS);
        let error = store.backend().health().error().map(|error| error.to_string());
        StoreReport { name: store.backend().to_string(), error, all_journals, journals }
    };
    registry.open_stores().into_iter().map(report).collect()
}

/// Returns the number of pending records for each delivery mode: follow, share and sync.
#[cfg(any(feature = "metrics", feature = "page"))]
pub(super) fn pending_records(node: &Node) -> Vec<(String, u64)> {
    let all = [DeliveryRegistry::of(node.core()).list(), abandoned_followers(node.core())].concat();
    let count = |(label, mode): (&str, DeliveryMode)| {
        let pending =
            all.iter().filter(|status| status.mode == mode).map(|status| status.waiting());
        (label.to_owned(), pending.sum())
    };
    let modes = [
        ("follow", DeliveryMode::Follow),
        ("share", DeliveryMode::Share),
        ("sync", DeliveryMode::Sync),
    ];
    modes.map(count).into()
}

/// Returns the parked records of the followers of this node's journals.
pub(super) async fn parked(node: &Node) -> Result<Vec<ParkedReport>, String> {
    let mut reports = Vec::new();
    for parked in ParkedRecords::all(node.core()) {
        let records = await_store(node, parked.records(node.core()), "").await?;
        reports.extend(records.into_iter().map(|record| ParkedReport {
            journal: parked.journal.to_string(),
            follower: parked.follower.to_string(),
            number: record.number,
            time_ms: record.parked_at / 1_000,
            why: record.reason,
        }));
        reports.truncate(MAX_PARKED);
    }
    Ok(reports)
}

/// Retries the parked records of `journal`, or only the record `number` if given. Returns the
/// number of retried records.
pub(super) async fn retry(node: &Node, journal: &str, number: Option<u64>) -> Result<u64, String> {
    let mut count = 0;
    for parked in ParkedRecords::all(node.core()) {
        if *parked.journal == *journal {
            count += await_store(node, parked.retry(number), MAY_STILL_APPLY).await?;
        }
    }
    Ok(count)
}

/// Removes a follower from a journal.
pub(super) async fn forget(node: &Node, journal: &str, follower: &str) -> Result<(), String> {
    await_store(node, DeliveryRegistry::of(node.core()).forget(journal, follower), MAY_STILL_APPLY)
        .await
}

/// Awaits a store operation. If the operation takes longer than `STORE_ERROR_AFTER` and a store has
/// a known error, returns the error followed by `suffix`, so that the caller learns the cause
/// before its request times out.
async fn await_store<T>(
    node: &Node,
    operation: impl Future<Output = Result<T, impl ToString>>,
    suffix: &str,
) -> Result<T, String> {
    let mut operation = pin!(operation);
    let result = match timeout(STORE_ERROR_AFTER, &mut operation).await {
        Ok(result) => result,
        Err(_) => match DeliveryRegistry::of(node.core()).store_errors().pop() {
            Some(error) => return Err(error + suffix),
            None => operation.await,
        },
    };
    result.map_err(|error| error.to_string())
}

const MAY_STILL_APPLY: &str = "; the change may still be applied";
/// The timeout for reading parked records while collecting diagnostics.
const DIAGNOSTICS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an operator's request waits for a store before a known store error is reported instead.
const STORE_ERROR_AFTER: Duration = Duration::from_secs(4);
/// The maximum number of journals reported per store, starting with the largest lag.
const MAX_JOURNALS: usize = 50;
/// The maximum number of parked records in a response.
const MAX_PARKED: usize = 1_000;
