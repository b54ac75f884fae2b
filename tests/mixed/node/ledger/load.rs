//! The load on the ledger, and the record of what each call has told its caller.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::Serialize;
use tellwire::Node;
use tellwire::entity::{AskOnceError, RouteAskError};
use tellwire::event::Reason;
use tellwire::node::AskError;
use tokio::sync::{Mutex, oneshot};
use tokio::task::{JoinError, JoinHandle, JoinSet};

use super::{Declined, Deposit, KIND, Receipt};
use crate::storage::TIMEOUT;

/// The size of each client's range of amounts.
const AMOUNTS_PER_CLIENT: u64 = 1_000_000;
/// A burst offers up to 40 deposits per second to an account that can handle 10.
const BURST_INTERVAL: Duration = Duration::from_millis(25);
const BURST_WORK: Duration = Duration::from_millis(100);
const BURST_TIMEOUT: Duration = Duration::from_millis(600);
/// Limits the steady load, and thereby the size of the collections.
const STEADY_INTERVAL: Duration = Duration::from_millis(50);
const STEADY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct Caller {
    node: Node,
    next_amount: Arc<AtomicU64>,
    calls: Arc<Mutex<Vec<Call>>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pattern {
    /// Each call waits for the previous call.
    Steady,
    /// The calls start at a fixed rate, whether or not the account keeps up.
    Burst,
}

pub(super) struct Load {
    /// The load ends when this sender is dropped.
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

#[derive(Serialize)]
pub(super) struct Call {
    key: String,
    amount: u64,
    #[serde(flatten)]
    result: CallResult,
}

#[derive(Serialize)]
#[serde(tag = "result", rename_all = "snake_case")]
enum CallResult {
    Acknowledged(Receipt),
    Declined,
    Shed,
    NotRun { error: String },
    Unknown { error: String },
}

#[derive(Clone, Copy)]
enum Method {
    Ask,
    AskOnce,
}

impl Caller {
    pub(super) fn new(node: &Node, number: u64) -> Self {
        let next_amount = Arc::new(AtomicU64::new(number * AMOUNTS_PER_CLIENT));
        Self { node: node.clone(), next_amount, calls: Arc::default() }
    }

    /// Starts to deposit in each account in turn.
    pub(super) fn start(&self, pattern: Pattern, keys: &[&str]) -> Load {
        let keys = keys.iter().map(|&key| key.to_owned()).collect();
        let (stop, stopping) = oneshot::channel();
        Load { stop, task: tokio::spawn(self.clone().run(pattern, keys, stopping)) }
    }

    /// Returns the loads' calls that have ended since the previous use of this method.
    pub(super) async fn take_calls(&self) -> Vec<Call> {
        std::mem::take(&mut *self.calls.lock().await)
    }

    pub(super) async fn deposit_in_each(&self, keys: &[&str], gate: u8) -> Vec<Call> {
        let mut calls = JoinSet::new();
        for &key in keys {
            let deposit = Deposit { gate, ..self.new_deposit(key) };
            calls.spawn(self.clone().call(key.to_owned(), deposit, Method::AskOnce, TIMEOUT));
        }
        calls.join_all().await
    }

    async fn run(self, pattern: Pattern, keys: Vec<String>, mut stopping: oneshot::Receiver<()>) {
        let (interval, work, timeout) = match pattern {
            Pattern::Steady => (STEADY_INTERVAL, Duration::ZERO, STEADY_TIMEOUT),
            Pattern::Burst => (BURST_INTERVAL, BURST_WORK, BURST_TIMEOUT),
        };
        let mut running = JoinSet::new();
        for (number, key) in keys.iter().cycle().enumerate() {
            if tokio::time::timeout(interval, &mut stopping).await.is_ok() {
                break;
            }
            // The periods are coprime to the number of keys, so each account gets each combination.
            let deposit = Deposit { work, is_invalid: number % 5 == 0, ..self.new_deposit(key) };
            let method = if number % 3 == 0 { Method::AskOnce } else { Method::Ask };
            let call = self.clone().call(key.clone(), deposit, method, timeout);
            let calls = Arc::clone(&self.calls);
            let recorded = async move {
                let call = call.await;
                calls.lock().await.push(call);
            };
            if pattern == Pattern::Burst {
                running.spawn(recorded);
            } else {
                recorded.await;
            }
        }
        running.join_all().await;
    }

    fn new_deposit(&self, key: &str) -> Deposit {
        // Accounts whose keys differ only after a `+` share a limit.
        let tenant = key.split_once('+').map_or(key, |(tenant, _)| tenant).to_owned();
        let amount = self.next_amount.fetch_add(1, Ordering::Relaxed);
        Deposit { amount, tenant, ..Deposit::default() }
    }

    async fn call(self, key: String, deposit: Deposit, method: Method, timeout: Duration) -> Call {
        let account = self.node.entity(KIND, &key);
        let amount = deposit.amount;
        let reply: Result<Result<Receipt, Declined>, CallResult> = match method {
            Method::Ask => account.ask(&deposit, timeout).await.map_err(CallResult::from),
            Method::AskOnce => {
                let reply = account.ask_once(&amount.to_string(), &deposit, timeout).await;
                reply.map_err(CallResult::from)
            }
        };
        let result = match reply {
            Ok(Ok(receipt)) => CallResult::Acknowledged(receipt),
            Ok(Err(Declined)) => CallResult::Declined,
            Err(failure) => failure,
        };
        Call { key, amount, result }
    }
}

impl Load {
    /// Waits until all calls have ended.
    pub(super) async fn stop(self) -> Result<(), JoinError> {
        drop(self.stop);
        self.task.await
    }
}

impl From<RouteAskError> for CallResult {
    fn from(error: RouteAskError) -> Self {
        match error {
            RouteAskError::Ask(AskError::Failed(Reason::MailboxFull)) => Self::Shed,
            error if error.may_have_succeeded() => Self::Unknown { error: error.to_string() },
            error => Self::NotRun { error: error.to_string() },
        }
    }
}

impl From<AskOnceError> for CallResult {
    fn from(error: AskOnceError) -> Self {
        match error {
            AskOnceError::NotHandled(RouteAskError::Ask(AskError::Failed(Reason::MailboxFull))) => {
                Self::Shed
            }
            AskOnceError::Unknown(_) => Self::Unknown { error: error.to_string() },
            error => Self::NotRun { error: error.to_string() },
        }
    }
}
