//! Compares the final states of the wallets with what the callers and the tasks have seen.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use tellwire::BoxError;
use tellwire::entity::{AskOnceError, GaveUp};
use tellwire::testkit::{Faults, Simulation, World};
use tokio::time::{Instant, sleep};

use super::application::{
    Action, Ending, MAX_ATTEMPTS, Message, Operation, Provider, Reply, Statement, Wallet,
};
use super::{Call, History, Turn, WALLETS, workload};
use crate::suite::ledger::Ledger;
use crate::suite::properties::Property;
use crate::suite::workload::WAIT;

/// Checks a run after `settle`. Returns an error if a wallet does not answer.
pub(in crate::suite) async fn check_end(world: &World) -> Result<(), BoxError> {
    let ledger = world.shared::<Ledger>();
    repeat_calls(world).await?;
    let all = wait_for_outcomes(world).await?;
    let mut history = ledger.entries().payments.clone();
    history.calls.sort_by_key(|call| call.operation.id);
    for calls in history.calls.chunk_by(|first, second| first.operation == second.operation) {
        check_calls(&ledger, &all, calls);
    }
    for (turn, operation) in &all.applied {
        check_outcome(&ledger, &all, *turn, operation);
    }
    check_effects(&ledger, &all, &history);
    if all.balance != 0 && all.outcomes.len() >= all.applied.len() {
        ledger.violate(Property::Conservation, format!("the balances add up to {}", all.balance));
    }
    Ok(())
}

/// Repeats each ID that may have been committed. After `settle`, no outcome may remain unknown.
async fn repeat_calls(world: &World) -> Result<(), BoxError> {
    let ledger = world.shared::<Ledger>();
    let calls = ledger.entries().payments.calls.clone().into_iter();
    let calls = calls.filter(Call::may_have_committed);
    let operations = BTreeMap::from_iter(calls.map(|call| (call.operation.id, call.operation)));
    for operation in operations.into_values() {
        match workload::call(world, world.client(), operation, WAIT).await {
            Ok(_) => {}
            Err(AskOnceError::Failed(_)) if operation.ending.may_fail() => {}
            Err(error) => return Err(format!("the repeat of {operation:?}: {error}").into()),
        }
    }
    Ok(())
}

/// Returns the sum of the wallets. A call after `settle` may still have started a request or task.
async fn wait_for_outcomes(world: &World) -> Result<Statement, BoxError> {
    let deadline = Instant::now() + OUTCOME_TIME;
    loop {
        let all = read_wallets(world).await?;
        if all.outcomes.len() >= all.applied.len() || Instant::now() >= deadline {
            // The wallets are read in turn, so the first pass may have missed a deposit.
            return read_wallets(world).await;
        }
        sleep(Duration::from_secs(1)).await;
    }
}

async fn read_wallets(world: &World) -> Result<Statement, BoxError> {
    let mut all = Statement::default();
    for key in 0..WALLETS {
        let wallet = world.client().entity_of::<Wallet>(&key.to_string());
        let reply = wallet.ask(&Message::Get, WAIT).await?;
        let Reply::Statement(state) = reply else { panic!("unexpected reply {reply:?}") };
        all.balance += state.balance;
        all.applied.extend(state.applied);
        all.deposits.extend(state.deposits);
        all.tasks.extend(state.tasks);
        all.outcomes.extend(state.outcomes);
    }
    Ok(all)
}

/// Checks the calls with one ID.
fn check_calls(ledger: &Ledger, all: &Statement, calls: &[Call]) {
    let operation = calls[0].operation;
    let applied = all.applied.iter().filter(|(_, applied)| *applied == operation);
    let turns: Vec<_> = applied.map(|(turn, _)| *turn).collect();
    let mut replies: Vec<_> = calls.iter().filter_map(Call::reply).collect();
    replies.dedup();
    // `repeat_calls` has obtained a reply for each ID that was committed.
    let is_consistent = match replies[..] {
        [Reply::Done(turn)] => turns == [*turn],
        [] | [Reply::Refused(_)] => turns.is_empty(),
        _ => false,
    };
    let has_wrong_error = calls.iter().any(|call| {
        use AskOnceError::{FingerprintMismatch, InvalidId, Reply, Unsupported};
        matches!(call.result, Some(Err(FingerprintMismatch | InvalidId | Reply(_) | Unsupported)))
    });
    let results: Vec<_> = calls.iter().map(|call| (call.host, &call.result)).collect();
    let text = || format!("{operation:?} was applied in {turns:?}, and its calls got {results:?}");
    if matches!(operation.ending, Ending::Refuses | Ending::Fails) && !turns.is_empty() {
        ledger.violate(Property::Rollback, text());
    } else if !is_consistent || has_wrong_error {
        ledger.violate(Property::Idempotency, text());
    }
}

/// Checks the request or the task of a committed turn.
fn check_outcome(ledger: &Ledger, all: &Statement, turn: Turn, operation: &Operation) {
    let outcomes = all.outcomes.iter().filter(|(other, _)| *other == turn);
    let outcomes: Vec<_> = outcomes.map(|(_, outcome)| outcome).collect();
    let deposits = all.deposits.iter().filter(|other| **other == turn).count();
    let action = operation.action;
    let is_paid = matches!((action, &outcomes[..]), (Action::Transfer(_), [Ok(Reply::Done(_))]));
    let violated = match outcomes[..] {
        [] => Property::Progress,
        [_] if deposits != usize::from(is_paid) => Property::Conservation,
        [outcome] if is_expected(action, turn, outcome) => return,
        // A request gives up where a post would be parked.
        [Err(GaveUp { is_cancelled: false, .. })] => Property::NeverParked,
        _ => Property::OneOutcome,
    };
    let text = format!("{operation:?} has {deposits} deposits, and the outcomes {outcomes:?}");
    ledger.violate(violated, text);
}

fn is_expected(action: Action, turn: Turn, outcome: &Result<Reply, GaveUp>) -> bool {
    match (action, outcome) {
        (Action::ChargeAndCancel(..), Err(GaveUp { is_cancelled: true, .. })) => true,
        (Action::ChargeAndCancel(provider, _), _) => {
            is_expected(Action::Charge(provider), turn, outcome)
        }
        (Action::Transfer(Ending::Fails) | Action::Charge(Provider::Fails), _) => {
            matches!(outcome, Err(GaveUp { attempts: MAX_ATTEMPTS, is_cancelled: false, .. }))
        }
        (Action::Charge(Provider::Overflows), _) => {
            matches!(outcome, Err(GaveUp { attempts: 1, is_cancelled: false, .. }))
        }
        (Action::Charge(Provider::Hangs), _) => false,
        (Action::Transfer(Ending::Refuses), _) => *outcome == Ok(Reply::Refused(turn)),
        _ => *outcome == Ok(Reply::Done(turn)),
    }
}

/// Checks that only committed turns have had effects, and that each task has kept its token.
fn check_effects(ledger: &Ledger, all: &Statement, history: &History) {
    let outcomes = all.outcomes.iter().map(|(turn, _)| turn);
    for turn in history.tokens.keys().chain(&all.deposits).chain(outcomes) {
        if all.applied.iter().all(|(committed, _)| committed != turn) {
            let id = history.turns[turn.0];
            let text = format!("{turn:?} of operation {id} was rolled back, but had an effect");
            ledger.violate(Property::Rollback, text);
        }
    }
    for (turn, task) in &all.tasks {
        let mut tokens = history.tokens.get(turn).into_iter().flatten();
        if let Some(token) = tokens.find(|token| **token != task.token()) {
            ledger.violate(Property::Durability, format!("task {task} got the token {token:032x}"));
        }
    }
}

/// Guards against checks that pass because their case never occurs.
#[test]
fn workload_produces_each_result() {
    let simulation = Simulation::new(3, crate::suite::application::start).faults(Faults::NONE);
    simulation.run(0..1, async |world| {
        workload::run(world.clone(), Rng::with_seed(0), workload::SHORT_WAIT).await;
        let Statement { outcomes, deposits, .. } = wait_for_outcomes(&world).await?;
        let History { calls, tokens, mismatches, .. } =
            world.shared::<Ledger>().entries().payments.clone();
        assert!(mismatches > 0);
        let has_call = |is_match: fn(&Call) -> bool| calls.iter().any(is_match);
        assert!(has_call(|call| call.host.is_some() && call.reply().is_some()));
        assert!(has_call(|call| call.host.is_none() && call.reply().is_some()));
        assert!(has_call(|call| matches!(call.reply(), Some(Reply::Refused(_)))));
        assert!(has_call(|call| matches!(call.result, Some(Err(AskOnceError::Failed(_))))));
        assert!(has_call(|call| matches!(call.result, Some(Err(AskOnceError::Unknown(_))))));

        let (attempted, others): (Vec<_>, Vec<_>) =
            outcomes.iter().partition(|(turn, _)| tokens.contains_key(turn));
        assert!(others.iter().any(|(turn, _)| deposits.contains(turn)));
        assert!(others.iter().any(|(_, outcome)| matches!(outcome, Ok(Reply::Refused(_)))));
        assert!(attempted.iter().any(|(_, outcome)| outcome.is_ok()));
        for outcomes in [attempted, others] {
            let gave_up = || outcomes.iter().filter_map(|(_, outcome)| outcome.as_ref().err());
            assert!(gave_up().any(|gave_up| gave_up.is_cancelled));
            assert!(gave_up().any(|gave_up| !gave_up.is_cancelled));
        }
        Ok(())
    });
}

/// How long a request or a task may take in a healthy cluster, including its cancellation.
const OUTCOME_TIME: Duration = Duration::from_secs(20);
