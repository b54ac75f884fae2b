//! The old release of the ledger, which dispatches its messages by hand.

use std::error::Error;

use serde::{Deserialize, Serialize};
use tellwire::codec::Bincode;
use tellwire::entity::{Entities, PersistentEntity};
use tellwire::node::Context;
use tellwire::{BoxError, Node};

use super::{Declined, Deposit, ENTRIES, KIND, Receipt, SHARDS, Settled};

pub(super) const NAME: &str = "old";

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Account {
    pub(super) length: u64,
    pub(super) deposited: u64,
    pub(super) settled: u64,
}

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

pub(super) fn host_accounts(node: &Node) -> Result<Entities, Box<dyn Error>> {
    let accounts = node.entities_of(|_| Handler).accept::<Deposit>().accept::<Settled>().editable();
    Ok(accounts.shards(SHARDS).persist_in(&node.store()?).collection(ENTRIES).readable().start()?)
}

impl Account {
    pub(super) fn count_row(&mut self) {
        self.length += 1;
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
