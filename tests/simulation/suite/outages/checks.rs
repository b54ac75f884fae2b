//! The workload and the checks of one run.

use std::sync::Arc;
use std::time::Duration;

use tellwire::membership::Phase;
use tellwire::testkit::{Faults, World};
use tellwire::{BoxError, Node};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Settings;
use crate::suite::application::{Account, Command, Handler};
use crate::suite::ledger::Ledger;
use crate::suite::probes::{self, KEYS, Target};
use crate::suite::properties::Property;
use crate::suite::workload::WAIT;
use crate::suite::{HEALING_TIME, is_selected, logs};

/// Runs the workload and the checks.
pub(super) async fn run(world: &World) -> Result<(), BoxError> {
    let _logs = logs::capture(world);
    let ledger = world.shared::<Ledger>();
    let mut tasks = JoinSet::new();
    tasks.spawn(watch_outsiders(world.clone()));
    for target in [Target::Counter(0), Target::QuickSingleton] {
        tasks.spawn(probes::measure_gaps(world.client().clone(), target, Arc::clone(&ledger)));
    }
    for id in 0..TRANSFERS {
        let world = world.clone();
        tasks.spawn(async move { drop(transfer(world.client(), id).await) });
        sleep(Duration::from_secs(1)).await;
    }
    check_independence(world, &ledger);
    let faults = world.scenario().faults();
    let is_lasting = faults.contains(Faults::LASTING_FAULTS);
    let lasting_time = if is_lasting { LASTING_TIME } else { Duration::ZERO };
    if Settings::of(world.seed()) == Settings::Database {
        world.endure(Duration::ZERO).await;
        check_recovery(world, &ledger, lasting_time).await;
    } else {
        world.endure(lasting_time).await;
        check_liveness(world, &ledger, HEALING_TIME).await;
    }
    if ledger.violations().is_empty() {
        tasks.shutdown().await;
        world.settle().await;
        check_new_work(world, &ledger).await;
    }
    let mut violations = ledger.violations();
    violations.retain(|property, _| applies(*property, world) && is_selected(*property));
    let Some((property, text)) = violations.pop_first() else { return Ok(()) };
    Err(format!("{property:?} is violated: {text}").into())
}

/// Returns whether tellwire promises a property under the settings and the faults of a run.
fn applies(property: Property, world: &World) -> bool {
    let has_roster = Settings::of(world.seed()) != Settings::OneWithoutFailover;
    match property {
        // Disabled failover also prevents succession.
        Property::Exclusivity | Property::OneCluster | Property::Liveness => has_roster,
        Property::Durability => !crate::suite::loses_commits(world),
        _ => true,
    }
}

async fn transfer(node: &Node, id: u64) -> Result<(), BoxError> {
    let key = |id: u64| (id % KEYS as u64).to_string();
    let command = Command::Transfer { id, to: key(id + 1), handler: Handler::Fast };
    node.entity_of::<Account>(&key(id)).ask(&command, WAIT).await?;
    Ok(())
}

/// Checks that an outsider takes over only after the cluster has been absent from the database.
async fn watch_outsiders(world: World) {
    let ledger = world.shared::<Ledger>();
    let is_member = |host: &usize| {
        world.node(*host).is_some_and(|node| node.cluster().phase() == Phase::Member)
    };
    let mut unopposed_since = None;
    loop {
        sleep(SAMPLE_INTERVAL).await;
        let reaches = |host: &usize| world.reaches_database(*host);
        let is_opposed = world.hosts().iter().filter(|host| is_member(host)).any(reaches);
        let is_unopposed = !is_opposed && world.outsiders().iter().any(reaches);
        unopposed_since = is_unopposed.then(|| unopposed_since.unwrap_or_else(Instant::now));
        if unopposed_since.is_some_and(|since| since.elapsed() > RECONNECT_TIME) {
            ledger.entries().may_be_displaced = true;
            return;
        }
        // A takeover is wrong only if a member has come back in time.
        for host in world.outsiders().into_iter().filter(|_| is_opposed) {
            // A second deployment has no lease backend, so it needs no lease to form a cluster.
            let runs_application = ledger.entries().hosts.contains(&host);
            let has_taken_over = match world.node(host).filter(|_| runs_application) {
                Some(node) => Target::Account(0).ask(&node, SAMPLE_INTERVAL).await.is_ok(),
                None => is_member(&host) && !runs_application,
            };
            if has_taken_over {
                let text = format!("outsider {host} has taken a lease of the running cluster");
                return ledger.violate(Property::Precedence, text);
            }
        }
    }
}

fn check_independence(world: &World, ledger: &Ledger) {
    let harmless = Faults::GROUP_OUTAGES | Faults::OUTSIDERS;
    let (target, gap) = ledger.longest_gap();
    if harmless.contains(world.scenario().faults())
        && Settings::of(world.seed()) == Settings::OneWithoutFailover
        && gap > RECONNECT_TIME
    {
        ledger.violate(Property::Independence, format!("{target:?} did not answer for {gap:?}"));
    }
}

/// Checks that no interruption exceeds the recovery time, for as long as the faults last.
async fn check_recovery(world: &World, ledger: &Ledger, lasting_time: Duration) {
    let end = Instant::now() + lasting_time;
    let waits_as_stray = |explanation: String| explanation.contains("failover.stray_wait");
    loop {
        let mut limit = RECOVERY_TIME;
        for node in world.hosts().into_iter().filter_map(|host| world.node(host)) {
            if node.cluster().explain().await.is_ok_and(|it| waits_as_stray(it.to_string())) {
                limit = RECOVERY_TIME + STRAY_WAIT;
            }
        }
        check_liveness(world, ledger, limit).await;
        if Instant::now() >= end || !ledger.violations().is_empty() {
            return;
        }
        sleep(Duration::from_secs(10)).await;
    }
}

/// Checks that all targets answer within `limit` on some host that reaches the database.
async fn check_liveness(world: &World, ledger: &Ledger, limit: Duration) {
    let deadline = Instant::now() + limit;
    let mut errors = Vec::new();
    while Instant::now() < deadline {
        sleep(Duration::from_secs(1)).await;
        let mut hosts = world.hosts();
        hosts.retain(|host| world.reaches_database(*host));
        let is_displaced = ledger.entries().may_be_displaced;
        if hosts.is_empty()
            || is_displaced
            || ledger.violations().contains_key(&Property::Precedence)
        {
            return;
        }
        errors.clear();
        for (host, node) in hosts.into_iter().filter_map(|host| Some((host, world.node(host)?))) {
            let Err(error) = ask_all(&node).await else { return };
            let explanation = node.cluster().explain().await;
            let problems = explanation.map(|found| found.problems()).unwrap_or_default();
            errors.push(format!("\n  - host {host}: {error}; {problems:?}"));
        }
    }
    ledger.violate(Property::Liveness, format!("no host serves:{}", errors.concat()));
}

async fn ask_all(node: &Node) -> Result<(), String> {
    for target in Target::all() {
        target.ask(node, Duration::from_secs(2)).await?;
    }
    Ok(())
}

/// Checks that a transfer after `settle` is committed, and reaches the follower.
async fn check_new_work(world: &World, ledger: &Ledger) {
    let deadline = Instant::now() + HEALING_TIME;
    let mut result = Ok(());
    while Instant::now() < deadline {
        result = transfer(world.client(), TRANSFERS).await;
        sleep(Duration::from_secs(1)).await;
        if ledger.entries().events.contains(&TRANSFERS) {
            return;
        }
    }
    let text = format!("a new transfer has not reached the follower; its result is {result:?}");
    ledger.violate(Property::Progress, text);
}

const TRANSFERS: u64 = 60;
const LASTING_TIME: Duration = Duration::from_secs(120);
/// With a database URL, service resumes within this time on a host that reaches the database.
const RECOVERY_TIME: Duration = Duration::from_secs(25);
/// The additional wait of a process that has never reached the cluster.
const STRAY_WAIT: Duration = Duration::from_secs(60);
/// Members that reconnect within this time of an outsider keep their leases.
const RECONNECT_TIME: Duration = Duration::from_secs(6);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
