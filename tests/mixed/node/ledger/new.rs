//! The new release of the ledger: a protocol, a further field, publishing, and limited tasks.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::entity::{Entities, EntityId, Limit, Task};
use tellwire::group::Published;
use tellwire::node::{Context, Peers};
use tellwire::{BoxError, Node, NodeBuilder};

use super::{
    Change, Declined, Deposit, ENTRIES, Entry, Feed, GROUP, Gate, KIND, Receipt, SHARDS, Settled,
    Settlement,
};

pub(super) const NAME: &str = "new";
/// Short, because a shutdown would wait in vain for the tasks at a closed gate.
const STOP_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Account {
    pub(super) length: u64,
    /// The number of rows that this release has written. The old release must keep the field.
    #[serde(default)]
    published: u64,
    pub(super) deposited: u64,
    pub(super) settled: u64,
}

pub(super) struct Settle(Arc<Gate>);

tellwire::protocol! {
    Accounts, trait AccountActor {
        deposit: Deposit => Receipt | Declined,
        settled: Settled,
    }
}

pub(super) fn configure_host(builder: NodeBuilder) -> NodeBuilder {
    builder.allow_subscribers(Peers::Trusted)
}

pub(super) fn host_accounts(node: &Node) -> Result<Entities, Box<dyn Error>> {
    let accounts = node.serve_entities(Accounts, KIND, Account::default()).editable();
    Ok(accounts.shards(SHARDS).persist_in(&node.store()?).collection(ENTRIES).readable().start()?)
}

pub(super) fn host_tasks(node: &Node) -> Result<Entities, Box<dyn Error>> {
    let tasks = node.tasks_of(Settle(node.service(|_| Gate::default())));
    Ok(tasks.shards(SHARDS).persist_in(&node.store()?).stop_timeout(STOP_TIMEOUT).start()?)
}

/// Subscribes, and fills the node's feed until the node stops.
pub(super) async fn follow_changes(node: &Node) -> Result<(), Box<dyn Error>> {
    let feed = node.service(|_| Feed::default());
    let mut subscription = node.group(GROUP).subscribe::<Change>().await?;
    tokio::spawn(async move {
        while let Some(published) = subscription.next().await {
            match published {
                Published::Message(change) => feed.push(Some(change)).await,
                _gap => feed.push(None).await,
            }
        }
    });
    Ok(())
}

impl Account {
    pub(super) fn append(&mut self, entry: Entry, cx: &mut Context) -> Result<(), BoxError> {
        cx.rows(ENTRIES).put(self.length, &entry)?;
        let key = cx.entity().ok_or("an account must be an entity")?.key.to_string();
        cx.publish(GROUP, &Change { key, position: self.length, entry })?;
        self.length += 1;
        self.published += 1;
        Ok(())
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

impl Task for Settle {
    const KIND: &'static str = "settle";
    type Input = Deposit;
    type Output = Settlement;
    type Error = BoxError;

    fn limit(_: &Deposit, account: &EntityId) -> Option<Limit> {
        // Accounts whose keys differ only after a `+` share a limit.
        let tenant = account.key.split('+').next()?;
        Some(Limit::per(tenant).concurrency(2).rate(100, Duration::from_secs(1)))
    }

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
