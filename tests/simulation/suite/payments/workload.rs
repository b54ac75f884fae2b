//! The idempotent asks of the client and the hosts.

use std::time::Duration;

use fastrand::Rng;
use tellwire::Node;
use tellwire::entity::AskOnceError;
use tellwire::testkit::World;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::application::{
    Action, CHARGE_TIME, Ending, Message, Operation, Provider, Reply, TURN_TIME, Wallet,
};
use super::{Call, WALLETS};
use crate::suite::ledger::Ledger;
use crate::suite::probes;
use crate::suite::properties::Property;
use crate::suite::workload::WAIT;

/// The calls that are made with one ID.
#[derive(Clone, Copy)]
enum Calls {
    /// One call, from the client or a host.
    Single,
    /// Concurrent calls from the client and two hosts, and a later repeat.
    Duplicates,
    /// A call with this timeout, and an early repeat.
    Retry(Duration),
}

/// Sends each of the [`CASES`] with each pattern of calls, in random order. A third of the IDs
/// begin with a call whose timeout is `first_wait`.
pub(in crate::suite) async fn run(world: World, mut rng: Rng, first_wait: Duration) {
    let patterns = [Calls::Single, Calls::Duplicates, Calls::Retry(first_wait)];
    let mut plan = patterns.map(|calls| CASES.map(|case| (case, calls))).concat();
    rng.shuffle(&mut plan);
    let mut operations = JoinSet::new();
    for (((action, ending), calls), id) in plan.into_iter().zip((0..).step_by(2)) {
        sleep(INTERVAL).await;
        let wallet = rng.usize(..WALLETS);
        let peer = rng.usize(..WALLETS);
        let operation = Operation { id, wallet, peer, action, ending };
        operations.spawn(calls.send(world.clone(), operation, rng.fork()));
        if action == Action::Transfer(Ending::Succeeds) {
            let ending = Ending::Succeeds;
            let opposite = Operation { id: id + 1, wallet: peer, peer: wallet, action, ending };
            operations.spawn(Calls::Single.send(world.clone(), opposite, rng.fork()));
        }
    }
    operations.join_all().await;
}

/// Makes calls in the process of a host, so that the calls pause and crash with the host.
pub(super) async fn call_from_host(world: World, node: Node) {
    let (sender, mut operations) = mpsc::channel(4);
    world.shared::<Ledger>().entries().payments.callers.insert(world.host().unwrap(), sender);
    while let Some(operation) = operations.recv().await {
        if !probes::is_shutting_down(&node) {
            let host = world.clone();
            let node = node.clone();
            world.spawn(async move { drop(call(&host, &node, operation, WAIT).await) });
        }
    }
}

/// Calls `ask_once`, and records the call.
pub(super) async fn call(
    world: &World,
    node: &Node,
    operation: Operation,
    wait: Duration,
) -> Result<Reply, AskOnceError> {
    let ledger = world.shared::<Ledger>();
    let index = ledger.entries().payments.calls.len();
    ledger.entries().payments.calls.push(Call { operation, host: world.host(), result: None });
    let wallet = node.entity_of::<Wallet>(&operation.wallet.to_string());
    let id = operation.id.to_string();
    let message = Message::Apply(operation);
    let result = match fingerprint_of(operation) {
        Some(fingerprint) => {
            wallet.ask_once_with_fingerprint(&id, &fingerprint, &message, wait).await
        }
        None => wallet.ask_once(&id, &message, wait).await,
    };
    ledger.entries().payments.calls[index].result = Some(result.clone());
    result
}

/// Reuses the ID of an answered operation for another operation, which must be refused.
async fn reuse_id(world: &World, answered: Operation) {
    let other = Operation { peer: (answered.peer + 1) % WALLETS, ..answered };
    let Some(fingerprint) = fingerprint_of(other) else { return };
    let wallet = world.client().entity_of::<Wallet>(&other.wallet.to_string());
    let id = other.id.to_string();
    let ledger = world.shared::<Ledger>();
    match wallet.ask_once_with_fingerprint(&id, &fingerprint, &Message::Apply(other), WAIT).await {
        Err(AskOnceError::FingerprintMismatch) => ledger.entries().payments.mismatches += 1,
        Err(error @ (AskOnceError::Unknown(_) | AskOnceError::NotHandled(_))) => {
            ledger.add_cost(Property::GracefulIsFree, format!("{other:?} failed: {error}"));
        }
        result => {
            let text = format!("the reused ID of {answered:?} got {result:?}");
            ledger.violate(Property::Idempotency, text);
        }
    }
}

/// Half of the operations have a fingerprint.
fn fingerprint_of(operation: Operation) -> Option<Vec<u8>> {
    (operation.id % 4 < 2).then(|| format!("{operation:?}").into_bytes())
}

impl Calls {
    async fn send(self, world: World, operation: Operation, mut rng: Rng) {
        match self {
            Self::Single if rng.bool() => return send_from_host(&world, operation, &mut rng),
            Self::Single => {}
            Self::Duplicates => {
                send_from_host(&world, operation, &mut rng);
                send_from_host(&world, operation, &mut rng);
                send_from_client(&world, operation).await;
                sleep(MAX_REPEAT_DELAY.mul_f64(rng.f64())).await;
            }
            Self::Retry(wait) => {
                drop(call(&world, world.client(), operation, wait).await);
                // After a timeout, the repeat arrives before, during or after the commit.
                sleep(TURN_TIME.mul_f64(rng.f64())).await;
            }
        }
        send_from_client(&world, operation).await;
    }
}

async fn send_from_client(world: &World, operation: Operation) {
    match call(world, world.client(), operation, WAIT).await {
        Ok(_) => reuse_id(world, operation).await,
        Err(AskOnceError::Failed(_)) if operation.ending.may_fail() => {}
        Err(error) => {
            let text = format!("{operation:?} failed: {error}");
            world.shared::<Ledger>().add_cost(Property::GracefulIsFree, text);
        }
    }
}

fn send_from_host(world: &World, operation: Operation, rng: &mut Rng) {
    let ledger = world.shared::<Ledger>();
    let callers = &mut ledger.entries().payments.callers;
    callers.retain(|_, caller| !caller.is_closed());
    if let Some(caller) = rng.choice(callers.values()) {
        // The channel of a paused host may be full.
        caller.try_send(operation).ok();
    }
}

/// A timeout that ends during the turn, and thus leaves the outcome unknown.
pub(in crate::suite) const SHORT_WAIT: Duration = TURN_TIME.checked_div(2).unwrap();
/// The action of an operation, and the ending of its turn.
const CASES: [(Action, Ending); 15] = [
    (Action::Transfer(Ending::Succeeds), Ending::Succeeds),
    (Action::Transfer(Ending::Succeeds), Ending::Refuses),
    (Action::Transfer(Ending::Refuses), Ending::Succeeds),
    (Action::Transfer(Ending::FailsOnce), Ending::FailsOnce),
    (Action::Transfer(Ending::Fails), Ending::Succeeds),
    (Action::Charge(Provider::Answers), Ending::FailsOnce),
    (Action::Charge(Provider::Answers), Ending::Refuses),
    (Action::Charge(Provider::Answers), Ending::Fails),
    (Action::Charge(Provider::FailsOnce), Ending::Succeeds),
    (Action::Charge(Provider::Fails), Ending::Succeeds),
    (Action::Charge(Provider::Overflows), Ending::Succeeds),
    (Action::ChargeAndCancel(Provider::Hangs, Duration::ZERO), Ending::Succeeds),
    (Action::ChargeAndCancel(Provider::Hangs, Duration::from_secs(3)), Ending::Succeeds),
    // These cancellations race with the output and with a retry.
    (
        Action::ChargeAndCancel(Provider::Answers, CHARGE_TIME.saturating_add(TURN_TIME)),
        Ending::Succeeds,
    ),
    (Action::ChargeAndCancel(Provider::Fails, Duration::from_millis(300)), Ending::Succeeds),
];
/// The operations and their repeats last a minute, like the rest of the workload.
const INTERVAL: Duration = Duration::from_millis(1_200);
const MAX_REPEAT_DELAY: Duration = Duration::from_secs(5);
