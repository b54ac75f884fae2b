//! Wallets, which transfer money with requests and charge cards with tasks.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::codec::Bincode;
use tellwire::entity::{GaveUp, PersistentEntity, Task, TaskId};
use tellwire::node::{Context, EffectError};
use tellwire::time::Schedule;
use tellwire::{BoxError, Node, Store};
use tokio::time::sleep;

use super::{Turn, workload};
use crate::suite::application::{Host, PLANNED_ERROR};
use crate::suite::properties::Property;

/// The content of an idempotent ask. The handler itself does not detect duplicates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Operation {
    pub(super) id: u64,
    pub(super) wallet: usize,
    /// The receiver of a transfer.
    pub(super) peer: usize,
    pub(super) action: Action,
    pub(super) ending: Ending,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Action {
    /// Withdraws money, and requests a deposit whose handler ends in this way.
    Transfer(Ending),
    /// Starts a task.
    Charge(Provider),
    /// Starts a task, and cancels it after a delay. Without a delay, the same turn cancels it.
    ChargeAndCancel(Provider, Duration),
}

/// How a handler ends, after it has changed the state and staged its effects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Ending {
    Succeeds,
    Refuses,
    FailsOnce,
    Fails,
}

/// How the attempts of a task behave.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Provider {
    Answers,
    FailsOnce,
    Fails,
    Hangs,
    /// Returns an output that cannot be stored.
    Overflows,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Message {
    Get,
    Apply(Operation),
    Deposit {
        turn: Turn,
        amount: i64,
        ending: Ending,
    },
    /// The continuation of a deposit, which refunds the amount unless the deposit was made.
    Transferred {
        turn: Turn,
        amount: i64,
    },
    /// The continuation of a task.
    Charged(Turn),
    Cancel(TaskId),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Reply {
    Done(Turn),
    Refused(Turn),
    Statement(Statement),
    #[serde(skip)]
    Unencodable,
}

/// The state of a wallet.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Statement {
    pub(super) balance: i64,
    pub(super) applied: Vec<(Turn, Operation)>,
    pub(super) deposits: Vec<Turn>,
    pub(super) tasks: Vec<(Turn, TaskId)>,
    pub(super) outcomes: Vec<(Turn, Result<Reply, GaveUp>)>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Payment {
    turn: Turn,
    provider: Provider,
}

tellwire::remote_messages! {
    table PAYMENTS, codec = Bincode;
    "suite.v1.WalletMessage" => Message { schema = 1 },
    "suite.v1.WalletReply" => Reply { schema = 1 },
    "suite.v1.Statement" => Statement { schema = 1 },
    "suite.v1.Payment" => Payment { schema = 1 },
}

#[derive(Debug, thiserror::Error)]
pub(super) enum WalletError {
    #[error("the wallet refused {0:?}")]
    Refused(Turn),
    #[error("{PLANNED_ERROR}")]
    Planned,
    #[error(transparent)]
    Effect(#[from] EffectError),
}

pub(super) struct Wallet(Host);

struct Charge(Host);

pub(in crate::suite) fn start(node: &Node, store: &Store, host: &Host) -> Result<(), BoxError> {
    let wallets = node.entities_of(host.factory(Wallet)).shards(16).persist_in(store);
    let wallets = if host.world.seed() % 3 == 1 { wallets.commit_each_turn() } else { wallets };
    wallets.max_attempts(MAX_ATTEMPTS).start()?;
    let charges = node.tasks_of(Charge(host.clone())).shards(16).persist_in(store);
    charges.max_attempts(MAX_ATTEMPTS).start()?;
    host.world.spawn(workload::call_from_host(host.world.clone(), node.clone()));
    Ok(())
}

impl PersistentEntity for Wallet {
    const KIND: &'static str = "wallet";
    type State = Statement;
    type Message = Message;
    type Reply = Reply;
    type Error = WalletError;

    async fn handle(
        &mut self,
        state: &mut Statement,
        message: Message,
        cx: &mut Context,
    ) -> Result<Reply, WalletError> {
        self.0.report_turn(cx);
        match message {
            Message::Get => {}
            Message::Apply(operation) => return self.apply(state, operation, cx).await,
            Message::Deposit { turn, amount, ending } => {
                state.balance += amount;
                state.deposits.push(turn);
                return ending.result(turn, cx.stored().unwrap().attempt == 1);
            }
            Message::Transferred { turn, amount } => {
                let outcome = cx.outcome()?;
                if !matches!(outcome, Ok(Reply::Done(_))) {
                    state.balance += amount;
                }
                state.outcomes.push((turn, outcome));
            }
            Message::Charged(turn) => {
                self.0.ledger.entries().payments.ended.insert(turn, self.0.cluster());
                state.outcomes.push((turn, cx.outcome()?));
            }
            Message::Cancel(task) => cx.cancel_task(task)?,
        }
        Ok(Reply::Statement(state.clone()))
    }

    fn refusal(error: WalletError) -> Result<Reply, WalletError> {
        match error {
            WalletError::Refused(turn) => Ok(Reply::Refused(turn)),
            error => Err(error),
        }
    }
}

impl Wallet {
    async fn apply(
        &self,
        state: &mut Statement,
        operation: Operation,
        cx: &mut Context,
    ) -> Result<Reply, WalletError> {
        let is_first = !self.0.ledger.entries().payments.turns.contains(&operation.id);
        let turn = self.next_turn(operation.id);
        state.applied.push((turn, operation));
        match operation.action {
            Action::Transfer(ending) => {
                // The amounts differ, so that two errors are unlikely to cancel out.
                let amount = 1 + i64::try_from(operation.id).unwrap();
                state.balance -= amount;
                let peer = cx.entity_of::<Self>(&operation.peer.to_string());
                let deposit = Message::Deposit { turn, amount, ending };
                cx.request(&peer, &deposit, &Message::Transferred { turn, amount })?;
            }
            Action::Charge(provider) => drop(Payment { turn, provider }.start(state, cx)?),
            Action::ChargeAndCancel(provider, delay) => {
                let task = Payment { turn, provider }.start(state, cx)?;
                if delay.is_zero() {
                    cx.cancel_task(task)?;
                } else {
                    let name = turn.0.to_string();
                    cx.set_reminder(&name, Schedule::after(delay), &Message::Cancel(task))?;
                }
            }
        }
        sleep(TURN_TIME).await;
        operation.ending.result(turn, is_first)
    }

    fn next_turn(&self, id: u64) -> Turn {
        let turns = &mut self.0.ledger.entries().payments.turns;
        turns.push(id);
        Turn(turns.len() - 1)
    }
}

impl Ending {
    pub(super) fn may_fail(self) -> bool {
        matches!(self, Self::Fails | Self::FailsOnce)
    }

    fn result(self, turn: Turn, is_first: bool) -> Result<Reply, WalletError> {
        match self {
            Self::Refuses => Err(WalletError::Refused(turn)),
            Self::Fails => Err(WalletError::Planned),
            Self::FailsOnce if is_first => Err(WalletError::Planned),
            Self::Succeeds | Self::FailsOnce => Ok(Reply::Done(turn)),
        }
    }
}

impl Payment {
    fn start(self, state: &mut Statement, cx: &mut Context) -> Result<TaskId, EffectError> {
        let task = cx.start_task::<Charge>(&self, &Message::Charged(self.turn))?;
        state.tasks.push((self.turn, task.clone()));
        Ok(task)
    }
}

impl Task for Charge {
    const KIND: &'static str = "charge";
    type Input = Payment;
    type Output = Reply;
    type Error = &'static str;

    async fn run(
        &self,
        Payment { turn, provider }: Payment,
        token: u128,
        cx: &mut Context,
    ) -> Result<Reply, &'static str> {
        self.report_start(turn, token);
        let is_first = cx.stored().unwrap().attempt == 1;
        if provider == Provider::Fails || provider == Provider::FailsOnce && is_first {
            return Err(PLANNED_ERROR);
        } else if provider == Provider::Overflows {
            return Ok(Reply::Unencodable);
        }
        loop {
            sleep(CHARGE_TIME).await;
            self.report_poll(turn);
            if provider != Provider::Hangs {
                return Ok(Reply::Done(turn));
            }
        }
    }
}

impl Charge {
    fn report_start(&self, turn: Turn, token: u128) {
        let ledger = &self.0.ledger;
        ledger.entries().payments.tokens.entry(turn).or_default().insert(token);
        if ledger.entries().payments.ended.contains_key(&turn) {
            let text = format!("the task of {turn:?} started after its outcome");
            ledger.violate(Property::Finality, text);
        }
    }

    /// Like exclusivity, the end of a running attempt is guaranteed within a cluster.
    fn report_poll(&self, turn: Turn) {
        let ledger = &self.0.ledger;
        if ledger.entries().payments.ended.get(&turn) == Some(&self.0.cluster()) {
            let text = format!("the task of {turn:?} was polled after its outcome");
            ledger.violate(Property::Finality, text);
        }
    }
}

pub(super) const MAX_ATTEMPTS: u32 = 4;
/// Long enough for duplicates to arrive during a turn.
pub(super) const TURN_TIME: Duration = Duration::from_millis(100);
pub(super) const CHARGE_TIME: Duration = Duration::from_secs(1);
