//! The ledger: an application that uses many features together. `ledger.py` deploys a new release
//! of the application with the current version of tellwire, and rolls both back.
//!
//! An account adds a row to its collection for each deposit, and starts a limited task that settles
//! the deposit. The task's outcome adds a second row. Each row is also published. This module has
//! what both releases share.

pub(super) mod client;
pub(super) mod host;
mod load;
#[cfg_attr(released, path = "old.rs")]
#[cfg_attr(not(released), path = "new.rs")]
mod release;
mod settle;

use std::error::Error;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::codec::Bincode;
use tellwire::entity::Collection;
use tellwire::group::Published;
use tellwire::node::Context;
use tellwire::{BoxError, Node};
use tokio::sync::Mutex;

use self::release::Account;
use self::settle::Settle;

const KIND: &str = "account";
const GROUP: &str = "changes";
const ENTRIES: Collection<u64, Entry> = Collection::new("entries");
const SHARDS: u16 = 16;

/// The amount is unique, and so identifies the deposit.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Deposit {
    amount: u64,
    /// The key of the task's limit.
    tenant: String,
    /// How long the turn takes, which sets the capacity of the account.
    work: Duration,
    /// The task waits until the script has opened this gate on its host. Gate 0 is always open.
    gate: u8,
    /// Whether the account refuses the deposit, after the turn has staged all its effects.
    is_invalid: bool,
}

#[derive(Serialize, Deserialize)]
struct Receipt {
    position: u64,
    host: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct Declined;

/// The output of a task.
#[derive(Clone, Serialize, Deserialize)]
struct Settlement {
    amount: u64,
    worker: String,
}

/// The continuation of a task.
#[derive(Serialize, Deserialize)]
struct Settled {
    amount: u64,
}

/// A row, whose ID is its position. `host` is the release that has written the row.
#[derive(Clone, Serialize, Deserialize)]
struct Entry {
    amount: u64,
    host: String,
    event: Event,
}

#[derive(Clone, Serialize, Deserialize)]
enum Event {
    Deposited { task: String },
    Settled(Settlement),
    GaveUp { error: String },
}

/// The message that is published for each row.
#[derive(Serialize, Deserialize)]
struct Change {
    key: String,
    position: u64,
    entry: Entry,
}

/// The changes that this node has received and not yet reported. `None` is a gap.
#[derive(Default)]
struct Feed(Mutex<Vec<Option<Change>>>);

tellwire::remote_messages! {
    table LEDGER, codec = Bincode;
    "mixed.v1.Account" => Account { evolve },
    "mixed.v1.Deposit" => Deposit,
    "mixed.v1.Receipt" => Receipt,
    "mixed.v1.Declined" => Declined,
    "mixed.v1.Settlement" => Settlement,
    "mixed.v1.Settled" => Settled,
    "mixed.v1.Entry" => Entry,
    "mixed.v1.Change" => Change,
}

impl Account {
    async fn apply_deposit(
        &mut self,
        deposit: Deposit,
        cx: &mut Context,
    ) -> Result<Receipt, BoxError> {
        tokio::time::sleep(deposit.work).await;
        let amount = deposit.amount;
        let task = cx.start_task::<Settle>(&deposit, &Settled { amount })?.to_string();
        let receipt = Receipt { position: self.length, host: release::NAME.to_owned() };
        self.deposited += amount;
        self.append(Entry::new(amount, Event::Deposited { task }), cx)?;
        if deposit.is_invalid { Err(Declined.into()) } else { Ok(receipt) }
    }

    fn apply_outcome(&mut self, settled: Settled, cx: &mut Context) -> Result<(), BoxError> {
        let event = match cx.outcome::<Settlement>()? {
            Ok(settlement) => Event::Settled(settlement),
            Err(gave_up) => Event::GaveUp { error: gave_up.error },
        };
        self.settled += settled.amount;
        self.append(Entry::new(settled.amount, event), cx)
    }

    fn append(&mut self, entry: Entry, cx: &mut Context) -> Result<(), BoxError> {
        cx.rows(ENTRIES).put(self.length, &entry)?;
        let key = cx.entity().ok_or("an account must be an entity")?.key.to_string();
        cx.publish(GROUP, &Change { key, position: self.length, entry })?;
        self.count_row();
        Ok(())
    }
}

impl Entry {
    fn new(amount: u64, event: Event) -> Self {
        Self { amount, host: release::NAME.to_owned(), event }
    }
}

impl Feed {
    async fn push(&self, change: Option<Change>) {
        self.0.lock().await.push(change);
    }

    /// Empties the feed, and returns its contents as JSON.
    async fn take(&self) -> serde_json::Value {
        serde_json::json!(std::mem::take(&mut *self.0.lock().await))
    }
}

impl fmt::Display for Declined {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the deposit is invalid")
    }
}

impl Error for Declined {}

/// Subscribes, and fills the node's feed until the node stops.
async fn follow_changes(node: &Node) -> Result<(), Box<dyn Error>> {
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
