//! The properties of the suite, and the checks at the end of a run.

use std::collections::BTreeSet;
use std::time::Duration;

use tellwire::testkit::{Faults, World};
use tokio::time::{Instant, sleep};

use super::application::{self, Account, Book, Command, Counter, Job, Order, OrderStep};
use super::ledger::Ledger;
use super::probes::{KEYS, Target};
use super::workload::{MAX_REMINDER_DELAY_MS, WAIT};
use super::{billing, payments, statements, tickets};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Property {
    /// No earlier instance is polled after a later one has started, and tokens rise.
    Exclusivity,
    /// With a lease backend, two clusters never run a singleton at the same time, or for more than
    /// 10 s after the database has lost commits.
    OneCluster,
    /// Each acknowledged change is present. Each stored message takes effect once, with one token.
    Durability,
    /// A state that cannot be decoded is neither acknowledged nor stored.
    Readability,
    /// A recurring reminder skips no occurrence while its entity cannot start.
    NeverSkipped,
    /// No reminder fires before its delay has passed.
    NeverEarly,
    /// The stored messages of an entity are first attempted in the order of their times.
    Order,
    /// A forgotten entity stays gone, unless another party sends to it.
    Deletion,
    /// An ID of `ask_once` takes effect at most once: exactly once if a call was answered, and
    /// never if all calls ended with `Failed` or `NotHandled`. All calls get the same reply,
    /// except that a call with another fingerprint is refused.
    Idempotency,
    /// A turn that refuses, fails or is not committed changes no state, and starts no request or
    /// task.
    Rollback,
    /// Transfers by request, with refusals and refunds, neither create nor destroy money.
    Conservation,
    /// A request or task has no second outcome, and its outcome matches what its handler did.
    OneOutcome,
    /// No attempt of a task runs after the outcome has arrived, even if the task was cancelled.
    Finality,
    /// `read` and `find` return committed states that include every acknowledged commit.
    Reading,
    /// A query returns matching states in order, and omits no entity that has matched throughout.
    /// In the end, each declared index is complete, and equals a recomputation.
    Indexing,
    /// An observer sees no uncommitted, older or repeated state, and reaches the final state. After
    /// the faults, a commit arrives within 4 s.
    Observation,
    /// A purged entity has no state, stored message or stored reply, and no query returns it. No
    /// outcome brings an erased entity back.
    Erasure,
    /// The rows of a collection add up to the state, in each turn and in the store.
    RowsMatchState,
    /// Within 60 s of `settle`, every entity and singleton answers. Without a lease backend, this
    /// needs all hosts to return.
    Healing,
    /// While a fault lasts, a host that reaches the database serves every entity and singleton.
    Liveness,
    /// An outsider takes no lease of the cluster, if a member reconnects within 6 s of it.
    Precedence,
    /// Without a roster, a database outage interrupts no singleton or in-memory entity.
    Independence,
    /// While a single host of three or more keeps crashing, the others take over its work.
    Takeover,
    /// A healthy stored message is handled soon after it is due. Each committed request or task
    /// gets an outcome.
    Progress,
    /// A healthy stored message is never parked, and a healthy request or task never gives up.
    NeverParked,
    /// Ordinary operations lose no tell and no in-memory state, and fail no request.
    GracefulIsFree,
    /// Ordinary operations pause no key for more than 2 s.
    GracefulIsFast,
    /// Ordinary operations log no warning.
    GracefulIsQuiet,
    /// Under degradation, the longest gap is at most 5 s longer than without a roster.
    SlowIsNotDown,
    /// While a key is unavailable for more than 5 s, `explain` names a problem.
    Honesty,
}

/// The operations that must cost nothing.
pub(super) const GRACEFUL: Faults = Faults::ORDINARY.without(Faults::EXPIRED_GRACE_PERIODS);

impl Property {
    const ALL: [Self; 30] = [
        Self::Exclusivity,
        Self::OneCluster,
        Self::Durability,
        Self::Readability,
        Self::NeverSkipped,
        Self::NeverEarly,
        Self::Order,
        Self::Deletion,
        Self::Idempotency,
        Self::Rollback,
        Self::Conservation,
        Self::OneOutcome,
        Self::Finality,
        Self::Reading,
        Self::Indexing,
        Self::Observation,
        Self::Erasure,
        Self::RowsMatchState,
        Self::Healing,
        Self::Liveness,
        Self::Precedence,
        Self::Independence,
        Self::Takeover,
        Self::Progress,
        Self::NeverParked,
        Self::GracefulIsFree,
        Self::GracefulIsFast,
        Self::GracefulIsQuiet,
        Self::SlowIsNotDown,
        Self::Honesty,
    ];

    /// Parses a name in any case, with or without separators.
    pub(super) fn named(name: &str) -> Self {
        let letters: String = name.chars().filter(char::is_ascii_alphabetic).collect();
        let is_named = |property: &Self| format!("{property:?}").eq_ignore_ascii_case(&letters);
        let found = Self::ALL.into_iter().find(is_named);
        found
            .unwrap_or_else(|| panic!("unknown property {name:?}; expected one of {:?}", Self::ALL))
    }
}

/// Checks the gaps that the client has seen while the events happened.
pub(super) fn check_gaps(world: &World, gap_without_roster: impl FnOnce() -> Duration) {
    let ledger = world.shared::<Ledger>();
    let faults = world.scenario().faults();
    let (target, gap) = ledger.longest_gap();
    let text = format!("{target:?} did not answer for {gap:?}");
    if gap > GRACEFUL_GAP {
        ledger.add_cost(Property::GracefulIsFast, text.clone());
    }
    if faults == Faults::CRASH_LOOPS && world.scenario().hosts() >= 3 && gap > TAKEOVER_GAP {
        ledger.violate(Property::Takeover, text);
    }
    let (target, gap) = ledger.longest_gap_without_backlog();
    if Faults::DEGRADATION.contains(faults) && gap > ROSTER_GAP {
        let baseline = gap_without_roster();
        if gap > baseline + ROSTER_GAP {
            let text = format!(
                "{target:?} did not answer for {gap:?}; without a roster, the longest gap is {baseline:?}"
            );
            ledger.violate(Property::SlowIsNotDown, text);
        }
    }
}

/// Checks a run after `settle`, which has already waited for the membership and the backlog.
pub(super) async fn check_end(world: &World) {
    let ledger = world.shared::<Ledger>();
    let deadline = Instant::now() + ANSWER_TIME;
    for target in Target::all() {
        let limit = deadline.saturating_duration_since(Instant::now());
        if let Err(error) = target.wait_for_answer(world.client(), limit).await {
            return ledger.violate(Property::Healing, error);
        }
    }
    let checks = async {
        check_schedule(world, &ledger).await?;
        check_accounts(world, &ledger).await?;
        check_orders(world, &ledger).await?;
        check_counters(world, &ledger).await?;
        billing::check_end(world).await?;
        statements::check_end(world).await?;
        payments::properties::check_end(world).await?;
        tickets::properties::check_end(world).await
    };
    if let Err(error) = checks.await {
        ledger.violate(Property::Healing, format!("a request failed after `settle`: {error}"));
    }
    if is_graceful(world) {
        let costs = ledger.entries().costs.clone();
        for (property, text) in costs {
            ledger.violate(property, text);
        }
    }
}

/// Returns whether nothing in the run excuses a failed request or a warning.
fn is_graceful(world: &World) -> bool {
    let has_had_one_host = world.shared::<Ledger>().entries().has_had_one_host;
    may_be_graceful(world) && !has_had_one_host && world.hosts().len() > 1
}

/// The part of [`is_graceful`] that is known at the start of a run.
pub(super) fn may_be_graceful(world: &World) -> bool {
    GRACEFUL.contains(world.scenario().faults()) && !application::has_long_work(world)
}

/// Checks that a schedule still recurs. Meanwhile, the last reminders come due.
async fn check_schedule(world: &World, ledger: &Ledger) -> Checked {
    let job = world.client().entity_of::<Job>("short");
    let before = job.ask(&0, WAIT).await?;
    sleep(Duration::from_millis(MAX_REMINDER_DELAY_MS) + application::SHORT_JOB_PERIOD).await;
    if job.ask(&0, WAIT).await? == before {
        ledger.violate(Property::Progress, "a declared schedule no longer fires".to_owned());
    }
    let lateness = ledger.entries().lateness;
    if lateness > GRACEFUL_LATENESS && is_graceful(world) {
        ledger.violate(Property::Progress, format!("a stored message was {lateness:?} late"));
    }
    Ok(())
}

async fn check_accounts(world: &World, ledger: &Ledger) -> Checked {
    let mut all = Book::default();
    for key in 0..KEYS {
        let account = world.client().entity_of::<Account>(&key.to_string());
        let Book { appended, requested, credited } = account.ask(&Command::Get, WAIT).await?;
        all.appended.extend(appended);
        all.requested.extend(requested);
        all.credited.extend(credited);
    }
    let distinct = |name: &str, ids: Vec<u64>| {
        let set = BTreeSet::from_iter(ids.iter().copied());
        if set.len() < ids.len() {
            ledger.violate(Property::Durability, format!("an ID was {name} twice: {ids:?}"));
        }
        set
    };
    let appended = distinct("appended", all.appended);
    let requested = distinct("requested", all.requested);
    let credited = distinct("credited", all.credited);
    let promises = ledger.entries().promises.clone();
    let events = ledger.entries().events.clone();
    let require = |property, name: &str, needed: &BTreeSet<u64>, present: &BTreeSet<u64>| {
        if !needed.is_subset(present) {
            ledger.violate(property, format!("{name}: {:?}", needed - present));
        }
    };
    require(Property::Durability, "lost appends", &promises.appends, &appended);
    require(Property::Durability, "lost transfers", &promises.transfers, &requested);
    require(Property::Durability, "lost reminders", &promises.reminders, &requested);
    require(Property::Durability, "credits without a request", &credited, &requested);
    require(Property::Durability, "events without a transfer", &events, &requested);
    require(Property::Progress, "requests without a credit", &requested, &credited);
    require(Property::Progress, "transfers without an event", &promises.transfers, &events);
    if is_graceful(world) {
        require(Property::GracefulIsFree, "lost tells", &promises.told_appends, &appended);
    }
    Ok(())
}

async fn check_orders(world: &World, ledger: &Ledger) -> Checked {
    let promises = ledger.entries().promises.clone();
    for key in promises.paid_orders {
        let steps = world.client().entity_of::<Order>(&key).ask(&OrderStep::Get, WAIT).await?;
        let text = format!("order {key} was paid in time, and handled {steps:?}");
        match steps[..] {
            [OrderStep::Place, OrderStep::Pay, OrderStep::Expire] => {}
            [OrderStep::Place, OrderStep::Expire, OrderStep::Pay] => {
                ledger.violate(Property::Order, text);
            }
            [OrderStep::Place, _] => ledger.violate(Property::Progress, text),
            _ => ledger.violate(Property::Durability, text),
        }
    }
    for key in promises.forgotten_orders {
        if world.store().entity_state("purchase", &key).await?.is_some() {
            ledger.violate(Property::Deletion, format!("order {key} was forgotten, and is back"));
        }
    }
    Ok(())
}

async fn check_counters(world: &World, ledger: &Ledger) -> Checked {
    let mut sum = 0;
    for key in 0..KEYS {
        sum += world.client().entity_of::<Counter>(&key.to_string()).ask(&0, WAIT).await?;
    }
    let sent = ledger.entries().promises.increments;
    let text = format!("{sent} increments were sent, and the counters add up to {sum}");
    if sum > sent {
        ledger.violate(Property::Durability, text);
    } else if sum < sent {
        ledger.add_cost(Property::GracefulIsFree, text);
    }
    Ok(())
}

type Checked = Result<(), tellwire::BoxError>;

/// How long after the membership has healed a target may still fail, for example because a new
/// cluster waits for the lease of the old.
const ANSWER_TIME: Duration = Duration::from_secs(20);
const GRACEFUL_GAP: Duration = Duration::from_secs(2);
/// The interval at which a host looks for messages whose hint was lost, plus a graceful gap.
const GRACEFUL_LATENESS: Duration = Duration::from_secs(7);
/// The time of two slow takeovers, because the successor may be the next host to crash.
const TAKEOVER_GAP: Duration = Duration::from_secs(20);
/// How much longer a gap may be with a roster than without.
const ROSTER_GAP: Duration = Duration::from_secs(5);
