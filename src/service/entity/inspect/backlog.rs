//! The backlog monitor: reports parked and overdue stored messages, and clock skew.
//!
//! The monitor polls every store that the node uses, and covers all kinds that have rows there. A
//! kind without hosts has no dispatcher, so nothing else would notice its messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use crate::deterministic::HashMap;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::service::entity::host::kind::Kind;
use crate::service::entity::host::service::KindRegistry;
use crate::service::entity::host::stored::PendingMessages;
use crate::service::entity::storage::parked::ParkedCounts;
use crate::service::entity::storage::{request, upkeep};
use crate::service::journal::{DeliveryRegistry, Store, StoreError};
use crate::store::pending_listing::{MAX_COUNTED, Selection};

#[derive(Default)]
struct Monitor {
    shared: Arc<ParkedCounts>,
    /// The findings of the latest successful poll of each store, by store ID.
    findings: HashMap<u128, Vec<Finding>>,
    /// The time of the first of the consecutive polls that have found a kind overdue.
    overdue_since: HashMap<Arc<str>, Instant>,
    /// The problems that the monitor has raised.
    raised: BTreeSet<(Code, Arc<str>)>,
}

/// A kind that has parked or overdue messages in a store.
struct Finding {
    kind: Arc<str>,
    parked: u64,
    /// The time since the earliest message became due.
    delay: Duration,
    /// Whether the overdue messages are tasks, which stay due for as long as they run.
    has_tasks: bool,
}

/// Starts the monitor of a node.
pub(crate) fn start(core: &Arc<Core>) {
    let monitor = Monitor::default();
    core.slots.insert(Arc::clone(&monitor.shared));
    let polling = monitor.run(Arc::downgrade(core));
    let interrupted = core.tasks.interrupted.clone();
    core.tasks.spawn(async move { _ = interrupted.run_until_cancelled(polling).await });
}

impl Monitor {
    async fn run(mut self, core: Weak<Core>) {
        loop {
            let is_confirming = self.overdue_since.values().any(|since| !is_confirmed(*since));
            if !is_confirming {
                drop(timeout(POLL_INTERVAL - MIN_INTERVAL, self.shared.requested.notified()).await);
            }
            sleep(MIN_INTERVAL).await;
            let Some(core) = core.upgrade().filter(|core| !core.is_finishing()) else { return };
            let Some(kinds) = core.slots.get::<KindRegistry>() else { return };
            self.poll(&core).await;
            let mut problems = self.backlog_problems(&core, &kinds);
            problems.extend(kinds.all().iter().filter_map(|kind| skew_problem(&core, kind)));
            self.publish(&core, problems);
        }
    }

    async fn poll(&mut self, core: &Arc<Core>) {
        let stores = DeliveryRegistry::of(core).open_stores();
        self.findings.retain(|id, _| stores.iter().any(|store| store.id() == *id));
        for store in stores {
            match inspect(core, &store).await {
                Ok(findings) => drop(self.findings.insert(store.id(), findings)),
                Err(error) => {
                    let message = "stored messages cannot be inspected";
                    upkeep::report_failure(core, &store, message, &error);
                }
            }
        }
    }

    /// Updates the parked counts from the findings, and returns the problems by kind.
    fn backlog_problems(
        &mut self,
        core: &Arc<Core>,
        kinds: &Arc<KindRegistry>,
    ) -> Vec<(Arc<str>, Diagnostic)> {
        let mut parked = BTreeMap::<Arc<str>, u64>::new();
        let mut overdue_since = HashMap::default();
        let mut problems = Vec::new();
        for finding in self.findings.values().flatten() {
            // The lookup also adds a kind that this node has never used to the node's metrics.
            let Some(kind) = kinds.kind(core, &finding.kind) else { continue };
            if finding.parked > 0 {
                *parked.entry(Arc::clone(&kind.name)).or_default() += finding.parked;
            }
            if finding.has_tasks && kind.router.routes.read().has_hosts() {
                problems.extend(saturation_problem(core, &kind, finding.delay));
            } else if finding.delay > MAX_DELAY {
                let since = self.overdue_since.get(&kind.name).copied().unwrap_or_else(now);
                overdue_since.insert(Arc::clone(&kind.name), since);
                problems.extend(is_confirmed(since).then(|| overdue_problem(&kind, finding.delay)));
            }
        }
        self.overdue_since = overdue_since;
        problems.extend(parked.iter().map(|(kind, count)| parked_problem(kind, *count)));
        let mut counts = self.shared.parked.lock();
        for count in counts.values_mut() {
            *count = 0;
        }
        counts.extend(parked);
        problems
    }

    /// Raises the current problems, and resolves the others. The registry logs both.
    fn publish(&mut self, core: &Core, problems: Vec<(Arc<str>, Diagnostic)>) {
        let current = problems.iter().map(|(kind, problem)| (problem.code, Arc::clone(kind)));
        let previous = std::mem::replace(&mut self.raised, current.collect());
        for (code, kind) in previous.difference(&self.raised) {
            core.diagnostics().clear(*code, Subject::entities(kind));
        }
        for (_, problem) in problems {
            core.diagnostics().raise(problem);
        }
    }
}

async fn inspect(core: &Arc<Core>, store: &Store) -> Result<Vec<Finding>, StoreError> {
    let mut findings = Vec::new();
    for kind in store.session().pending_kinds().await? {
        let messages = PendingMessages { core: Arc::clone(core), store: store.clone(), kind };
        let backlog = messages.backlog().await?;
        let time = backlog.server_time.unwrap_or_else(|| core.clock.ms());
        let delay_ms = backlog.value.earliest_due.map_or(0, |due| time.saturating_sub(due));
        let delay = Duration::from_millis(delay_ms);
        let parked = backlog.value.parked;
        if parked > 0 || delay > MAX_DELAY {
            let has_tasks = delay > MAX_DELAY && has_tasks(&messages).await?;
            findings.push(Finding { kind: messages.kind, parked, delay, has_tasks });
        }
    }
    Ok(findings)
}

async fn has_tasks(messages: &PendingMessages) -> Result<bool, StoreError> {
    let first_rows = messages.list(Selection::After(Arc::default(), 0, 0)).await?;
    Ok(first_rows.iter().any(|row| row.format == request::TASK))
}

fn is_confirmed(overdue_since: Instant) -> bool {
    overdue_since + CONFIRMATION_TIME <= now()
}

fn parked_problem(kind: &Arc<str>, count: u64) -> (Arc<str>, Diagnostic) {
    let message = "stored messages are parked; list them with `tellwire parked --kind KIND`";
    let problem = Diagnostic::new(Code::EntityMessagesParked, Subject::entities(kind), message);
    let bound = if count >= MAX_COUNTED { "at least " } else { "" };
    (Arc::clone(kind), problem.with_detail(format!("{bound}{count} parked")))
}

fn overdue_problem(kind: &Kind, delay: Duration) -> (Arc<str>, Diagnostic) {
    let message = if kind.router.routes.read().has_hosts() {
        "stored messages are overdue"
    } else {
        "stored messages are overdue, and no member hosts this kind"
    };
    let subject = Subject::entities(&kind.name);
    let problem = Diagnostic::new(Code::EntityMessagesOverdue, subject, message);
    let detail = format!("the oldest was due {} s ago", delay.as_secs());
    (Arc::clone(&kind.name), problem.with_detail(detail))
}

fn saturation_problem(core: &Core, kind: &Kind, delay: Duration) -> Option<(Arc<str>, Diagnostic)> {
    if !kind.runtime()?.dispatcher()?.take_was_saturated() || delay <= MAX_TASK_DELAY {
        return None;
    }
    let message = "as many tasks are running as `max_in_flight` allows, so further tasks wait";
    let problem =
        Diagnostic::new(Code::EntityTasksSaturated, Subject::entities(&kind.name), message);
    let detail = format!("the oldest was due {} s ago", delay.as_secs());
    Some((Arc::clone(&kind.name), problem.on_node(core.address()).with_detail(detail)))
}

fn skew_problem(core: &Core, kind: &Kind) -> Option<(Arc<str>, Diagnostic)> {
    let skew_ms = kind.runtime()?.dispatcher()?.clock.skew()?;
    let address = core.address();
    let message = format!(
        "reminders, delayed posts and retries are suspended on {address}, because its clock \
         differs from the clock of the database server"
    );
    let direction = if skew_ms > 0 { "ahead" } else { "behind" };
    let detail = format!("the server is {} s {direction}", skew_ms.unsigned_abs() / 1_000);
    let problem = Diagnostic::new(Code::EntityClockSkew, Subject::entities(&kind.name), message);
    Some((Arc::clone(&kind.name), problem.on_node(address).with_detail(detail)))
}

/// The interval between polls. A poll takes one query per store, and one per kind that has rows.
const POLL_INTERVAL: Duration = Duration::from_secs(15);
/// The minimum interval between polls, so that a burst of parked messages causes few polls.
const MIN_INTERVAL: Duration = Duration::from_secs(2);
/// The delay beyond which a message is overdue.
const MAX_DELAY: Duration = Duration::from_secs(30);
/// The age of the oldest task beyond which a host without free capacity is reported.
const MAX_TASK_DELAY: Duration = Duration::from_secs(60);
/// How long a kind must stay overdue until it is reported. After a restart or a retry, old messages
/// are overdue for a moment although nothing is wrong.
const CONFIRMATION_TIME: Duration = Duration::from_secs(4);
