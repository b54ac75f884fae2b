//! Measures how long entities and singletons do not answer.

use std::sync::Arc;
use std::time::Duration;

use tellwire::Node;
use tellwire::diagnostic::{Code, Diagnostic};
use tellwire::membership::MemberStatus;
use tellwire::testkit::World;
use tokio::time::{Instant, sleep};

use super::application::{Account, Command, Counter};
use super::ledger::Ledger;
use super::properties::Property;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Account(usize),
    Counter(usize),
    QuickSingleton,
    SlowSingleton,
}

/// The number of accounts, and of counters.
pub(super) const KEYS: usize = 6;

impl Target {
    pub(super) fn all() -> impl Iterator<Item = Self> + Clone {
        let entities = (0..KEYS).flat_map(|key| [Self::Account(key), Self::Counter(key)]);
        entities.chain([Self::QuickSingleton, Self::SlowSingleton])
    }

    /// Returns the name of the singleton, or the kind of the entity.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Account(_) => "account",
            Self::Counter(_) => "counter",
            Self::QuickSingleton => "quick",
            Self::SlowSingleton => "slow",
        }
    }

    pub(super) async fn ask(self, node: &Node, wait: Duration) -> Result<(), String> {
        let result = match self {
            Self::Account(key) => {
                node.entity_of::<Account>(&key.to_string()).ask(&Command::Get, wait).await.map(drop)
            }
            Self::Counter(key) => {
                node.entity_of::<Counter>(&key.to_string()).ask(&0, wait).await.map(drop)
            }
            _ => node.group(self.name()).ask_any::<u64, u64>(&0, wait).await.map(drop),
        };
        result.map_err(|error| format!("an ask to {self:?} failed: {error}"))
    }

    /// Asks until the target answers, for about `limit`. Returns the last error otherwise.
    pub(super) async fn wait_for_answer(self, node: &Node, limit: Duration) -> Result<(), String> {
        let deadline = Instant::now() + limit;
        loop {
            match self.ask(node, PROBE_TIMEOUT).await {
                Err(_) if Instant::now() < deadline => sleep(INTERVAL).await,
                result => return result,
            }
        }
    }
}

/// Keeps asking a target from the client, and records each gap while it lasts.
pub(super) async fn measure_gaps(client: Node, target: Target, ledger: Arc<Ledger>) {
    // A singleton that takes over slowly may not have started yet.
    drop(target.wait_for_answer(&client, START_TIME).await);
    let mut since = Instant::now();
    loop {
        let result = target.ask(&client, PROBE_TIMEOUT).await;
        ledger.add_gap(target, since.elapsed());
        let has_answered = result.is_ok();
        result.unwrap_or_else(|error| ledger.add_cost(Property::GracefulIsFree, error));
        sleep(INTERVAL).await;
        if has_answered {
            since = Instant::now();
        }
    }
}

/// Keeps asking all targets from a host, and checks that the host can explain each long gap.
pub(super) async fn check_explanations(world: World, node: Node, ledger: Arc<Ledger>) {
    for target in Target::all().cycle() {
        sleep(4 * INTERVAL).await;
        if is_shutting_down(&node) {
            continue;
        }
        // A pause of this host can fail only one of the two waits.
        if target.wait_for_answer(&node, UNEXPLAINED_GAP).await.is_ok() {
            continue;
        }
        let Ok(before) = node.cluster().explain().await else { return };
        let Err(error) = target.wait_for_answer(&node, PROBE_TIMEOUT).await else { continue };
        let Ok(after) = node.cluster().explain().await else { return };
        let is_leaving = after.phase != tellwire::membership::Phase::Member
            || world.host().is_some_and(|host| world.is_stopping(host));
        // An incomplete index, an oversized ticket and a failing subscription are planned, and
        // explain no gap.
        let is_planned = |problem: Diagnostic| {
            problem.code == Code::EntityIndexIncomplete
                || problem.subject.name == "ticket" && problem.code == Code::EntityStateFailed
                || problem.subject.name == super::billing::KIND
                    && matches!(problem.code, Code::EntityStateFailed | Code::EntityMessagesFailing)
        };
        let mut problems = before.diagnostics().into_iter().chain(after.diagnostics());
        if problems.all(is_planned) && !is_leaving {
            let text = format!("{} names no problem, although {error}", node.address());
            ledger.violate(Property::Honesty, text);
        }
    }
}

/// Returns whether the shutdown of a host has begun. A service then sends no new requests.
pub(super) fn is_shutting_down(node: &Node) -> bool {
    node.cluster().self_member().is_some_and(|member| {
        member.status() == MemberStatus::Leaving || member.status().is_ending()
    })
}

const START_TIME: Duration = Duration::from_secs(10);
const INTERVAL: Duration = Duration::from_millis(250);
/// Long enough for an answer over the slowest links.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a target may be unavailable before `explain` must name a problem.
const UNEXPLAINED_GAP: Duration = Duration::from_secs(5);
