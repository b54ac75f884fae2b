//! The old release of the ledger: hand-written messages, and plain tasks.

use std::error::Error;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tellwire::codec::Bincode;
use tellwire::entity::{Entities, PersistentEntity, Task};
use tellwire::node::Context;
use tellwire::{BoxError, Node, NodeBuilder};

use super::{
    Change, Declined, Deposit, ENTRIES, Entry, Feed, GROUP, Gate, KIND, Receipt, SHARDS, Settled,
    Settlement,
};

pub(super) const NAME: &str = "old";

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Account {
    pub(super) length: u64,
    pub(super) deposited: u64,
    pub(super) settled: u64,
}

pub(super) struct Settle(Arc<Gate>);

struct Handler;

/// Callers and continuations send the contents of the variants, and never this enum.
#[derive(Serialize, Deserialize)]
enum Command {
    Deposit(Deposit),
    Settled(Settled),
}

tellwire::remote_messages! {
    table COMMANDS, codec = Bincode;
    "mixed.v1.Command" => Command,
}

pub(super) fn configure_host(builder: NodeBuilder) -> NodeBuilder {
    builder
}

pub(super) fn host_accounts(node: &Node) -> Result<Entities, Box<dyn Error>> {
    let accounts = node.entities_of(|_| Handler).accept::<Deposit>().accept::<Settled>().editable();
    Ok(accounts.shards(SHARDS).persist_in(&node.store()?).collection(ENTRIES).readable().start()?)
}

pub(super) fn host_tasks(node: &Node) -> Result<Entities, Box<dyn Error>> {
    let tasks = node.tasks_of(Settle(node.service(|_| Gate::default())));
    Ok(tasks.shards(SHARDS).persist_in(&node.store()?).start()?)
}

/// This release cannot subscribe, but an actor that has joined the group gets the changes as tells.
pub(super) async fn follow_changes(node: &Node) -> Result<(), Box<dyn Error>> {
    let record = async |feed: &mut Arc<Feed>, change: Change, _: &mut Context| {
        feed.push(Some(change)).await;
    };
    let actor = node.spawn_with("/user/feed", node.service(|_| Feed::default()), record)?;
    node.group(GROUP).join(actor.path())?;
    Ok(())
}

impl Account {
    pub(super) fn append(&mut self, entry: Entry, cx: &mut Context) -> Result<(), BoxError> {
        cx.rows(ENTRIES).put(self.length, &entry)?;
        self.length += 1;
        Ok(())
    }
}

impl PersistentEntity for Handler {
    const KIND: &'static str = KIND;
    type State = Account;
    type Message = Command;
    type Reply = Result<Receipt, Declined>;
    type Error = BoxError;

    async fn handle(
        &mut self,
        account: &mut Account,
        command: Command,
        cx: &mut Context,
    ) -> Result<Self::Reply, BoxError> {
        match command {
            Command::Deposit(deposit) => account.apply_deposit(deposit, cx).await.map(Ok),
            Command::Settled(settled) => {
                let receipt = Receipt { position: account.length, host: NAME.to_owned() };
                account.apply_outcome(settled, cx)?;
                Ok(Ok(receipt))
            }
        }
    }

    fn refusal(error: BoxError) -> Result<Self::Reply, BoxError> {
        error.downcast().map(|declined| Err(*declined))
    }
}

impl Task for Settle {
    const KIND: &'static str = "settle";
    type Input = Deposit;
    type Output = Settlement;
    type Error = BoxError;

    async fn run(
        &self,
        deposit: Deposit,
        _: u128,
        _: &mut Context,
    ) -> Result<Settlement, BoxError> {
        self.0.pass(deposit.gate).await?;
        Ok(Settlement { amount: deposit.amount, worker: NAME.to_owned() })
    }
}

impl From<Deposit> for Command {
    fn from(deposit: Deposit) -> Self {
        Self::Deposit(deposit)
    }
}

impl From<Settled> for Command {
    fn from(settled: Settled) -> Self {
        Self::Settled(settled)
    }
}
