//! The new release of the ledger, which has a protocol and a further field.

use std::error::Error;

use serde::{Deserialize, Serialize};
use tellwire::entity::Entities;
use tellwire::node::Context;
use tellwire::{BoxError, Node};

use super::{Declined, Deposit, ENTRIES, KIND, Receipt, SHARDS, Settled};

pub(super) const NAME: &str = "new";

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Account {
    pub(super) length: u64,
    /// The number of rows that this release has written. The old release must keep the field.
    #[serde(default)]
    new_rows: u64,
    pub(super) deposited: u64,
    pub(super) settled: u64,
}

tellwire::protocol! {
    Accounts, trait AccountActor {
        deposit: Deposit => Receipt | Declined,
        settled: Settled,
    }
}

pub(super) fn host_accounts(node: &Node) -> Result<Entities, Box<dyn Error>> {
    let accounts = node.serve_entities(Accounts, KIND, Account::default()).editable();
    Ok(accounts.shards(SHARDS).persist_in(&node.store()?).collection(ENTRIES).readable().start()?)
}

impl Account {
    pub(super) fn count_row(&mut self) {
        self.length += 1;
        self.new_rows += 1;
    }
}

impl AccountActor for Account {
    async fn deposit(&mut self, deposit: Deposit, cx: &mut Context) -> Result<Receipt, BoxError> {
        self.apply_deposit(deposit, cx).await
    }

    async fn settled(&mut self, settled: Settled, cx: &mut Context) -> Result<(), BoxError> {
        self.apply_outcome(settled, cx)
    }
}
