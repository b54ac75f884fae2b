//! One order from start to end, which uses every kind of effect.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::error::Error;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::entity::PersistentEntity;
use tellwire::journal::{Journal, Store};
use tellwire::node::{Context, EffectError};
use tellwire::time::Schedule;

use crate::fixtures::{Backend, WAIT, eventually, single_node};

#[derive(Serialize, Deserialize)]
enum Command {
    Place { deadline_ms: u64 },
    Pay,
    Expire,
    Get,
}

tellwire::remote_messages! {
    table BASICS, codec = tellwire::codec::Bincode;
    "basics.v1.Command" => Command,
}

struct Order;

impl PersistentEntity for Order {
    const KIND: &'static str = "order";
    type State = String;
    type Message = Command;
    type Reply = String;
    type Error = Box<dyn Error + Send + Sync>;

    async fn handle(
        &mut self,
        status: &mut String,
        command: Command,
        cx: &mut Context,
    ) -> Result<String, Self::Error> {
        match command {
            Command::Place { deadline_ms } => {
                "unpaid".clone_into(status);
                let deadline = Schedule::after(Duration::from_millis(deadline_ms));
                cx.set_reminder("deadline", deadline, &Command::Expire)?;
            }
            Command::Pay => {
                let was_unpaid = std::mem::replace(status, "paid".to_owned()) == "unpaid";
                cx.cancel_reminder("deadline")?;
                cx.post(&cx.entity_of::<Stock>("lamp"), &1)?;
                cx.emit(&cx.entity().unwrap().key.to_string())?;
                was_unpaid.then_some(()).ok_or("nothing to pay")?;
            }
            Command::Expire => "expired".clone_into(status),
            Command::Get => {}
        }
        Ok(status.clone())
    }
}

struct Stock;

impl PersistentEntity for Stock {
    const KIND: &'static str = "stock";
    type State = u64;
    type Message = u64;
    type Reply = u64;
    type Error = String;

    async fn handle(&mut self, sold: &mut u64, count: u64, _: &mut Context) -> Result<u64, String> {
        *sold += count;
        Ok(*sold)
    }
}

async fn shop(store: &Store) -> (Node, Journal<String>) {
    let node = single_node().await;
    let sales = node.journal("sales", store).unwrap();
    node.entities_of(|_| Order).persist_in(store).emits(&sales).start().unwrap();
    node.entities_of(|_| Stock).persist_in(store).start().unwrap();
    (node, sales)
}

async fn ask(node: &Node, key: &str, command: Command) -> Result<String, String> {
    node.entity_of::<Order>(key).ask(&command, WAIT).await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn payment_commits_state_event_and_post_and_second_payment_is_rolled_back() {
    for backend in Backend::all() {
        let (node, sales) = shop(&backend.open().await).await;
        ask(&node, "ada", Command::Place { deadline_ms: 3_600_000 }).await.unwrap();
        assert_eq!(ask(&node, "ada", Command::Pay).await.unwrap(), "paid");
        for key in ["ada", "bob"] {
            assert!(ask(&node, key, Command::Pay).await.unwrap_err().contains("nothing to pay"));
        }
        assert_eq!(ask(&node, "bob", Command::Get).await.unwrap(), "");
        let stock = node.entity_of::<Stock>("lamp");
        let sold =
            eventually(async || stock.ask(&0, WAIT).await.ok().filter(|sold| *sold > 0)).await;
        assert_eq!((sold, sales.newest().await.unwrap()), (1, 1));
        assert!(
            backend.sql("SELECT count(*) FROM tellwire.pending").is_none_or(|rows| rows == "0")
        );
    }
}

/// Guarantee: durable-reminders.
#[tokio::test]
async fn reminder_fires_after_full_restart() {
    for backend in Backend::all() {
        {
            let (node, _) = shop(&backend.open().await).await;
            ask(&node, "ada", Command::Place { deadline_ms: 1_500 }).await.unwrap();
            assert!(node.shutdown(WAIT).await.is_clean());
        }
        let (node, _) = shop(&backend.open().await).await;
        eventually(async || ask(&node, "ada", Command::Get).await.ok().filter(|s| s == "expired"))
            .await;
    }
}

#[tokio::test]
async fn event_for_deleted_journal_fails_in_the_handler() {
    let store = Store::in_memory();
    let node = single_node().await;
    let sales = node.journal::<u64>("sales", &store).unwrap();
    let sell = async |_: &mut u64, sale: u64, cx: &mut Context| {
        let is_deleted = matches!(cx.emit(&sale), Err(EffectError::JournalDeleted { .. }));
        cx.reply(&is_deleted)
    };
    node.entities_with("till", 0_u64, sell).persist_in(&store).emits(&sales).start().unwrap();
    let till = node.entity("till", "a");
    assert_eq!(till.ask(&1_u64, WAIT).await, Ok(false));
    sales.delete().await.unwrap();
    assert_eq!(till.ask(&2_u64, WAIT).await, Ok(true));
}
