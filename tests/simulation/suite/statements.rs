//! Account statements, whose rows must always add up to the balance in their state.

use std::time::Duration;

use fastrand::Rng;
use serde::{Deserialize, Serialize};
use tellwire::codec::Bincode;
use tellwire::entity::{Collection, PersistentEntity, Span};
use tellwire::node::Context;
use tellwire::testkit::World;
use tellwire::{BoxError, Node, Store};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::application::{Host, PLANNED_ERROR};
use super::ledger::Ledger;
use super::properties::Property;
use super::workload::WAIT;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Command {
    Credit(u64),
    /// Adds the oldest row to the newest, which leaves the state unchanged.
    Merge,
    /// Posts `Merge` to the statement itself.
    MergeLater,
    /// Writes a row, and then fails.
    Fail,
    Forget,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
struct Balance {
    amount: u64,
    next_id: u64,
}

tellwire::remote_messages! {
    table STATEMENTS, codec = Bincode;
    "suite.v1.StatementCommand" => Command { schema = 1 },
    "suite.v1.Balance" => Balance { schema = 1 },
}

struct Statement(Host);

pub(super) fn start(node: &Node, store: &Store, host: &Host) -> Result<(), BoxError> {
    let statements = node.entities_of(host.factory(Statement)).shards(16).persist_in(store);
    // With a single attempt, a failed read that counted would park its post.
    statements.collection(CREDITS).readable().max_attempts(1).start()?;
    Ok(())
}

/// Sends bursts, so that turns read while earlier turns are being committed.
pub(super) async fn run(world: World, mut rng: Rng) {
    let ledger = world.shared::<Ledger>();
    let mut asks = JoinSet::new();
    while ledger.is_working() {
        let statement = world.client().entity_of::<Statement>(rng.choice(KEYS).unwrap());
        for _ in 0..3 {
            let command = match rng.u8(..20) {
                0 => Command::Forget,
                1..3 => Command::Fail,
                3..6 => Command::MergeLater,
                6..10 => Command::Merge,
                _ => Command::Credit(rng.u64(1..100)),
            };
            let statement = statement.clone();
            asks.spawn(async move { drop(statement.ask(&command, WAIT).await) });
        }
        sleep(INTERVAL).await;
    }
    asks.join_all().await;
}

/// Checks a run after `settle`. Returns an error if a statement cannot be read.
pub(super) async fn check_end(world: &World) -> Result<(), BoxError> {
    let ledger = world.shared::<Ledger>();
    for key in KEYS {
        let statement = world.client().entity_of::<Statement>(key);
        let balance = statement.read(WAIT).await?.unwrap_or_default().amount;
        let rows = statement.read_rows(CREDITS, Span::all().limit(1_000), WAIT).await?.entries;
        let sum = rows.into_iter().map(|row| row.value).sum::<Result<u64, _>>()?;
        if sum != balance {
            let text = format!("`{key}` has stored a balance of {balance} and rows of {sum}");
            ledger.violate(Property::RowsMatchState, text);
        }
    }
    Ok(())
}

impl PersistentEntity for Statement {
    const KIND: &'static str = "statement";
    type State = Balance;
    type Message = Command;
    type Reply = ();
    type Error = BoxError;

    async fn handle(
        &mut self,
        balance: &mut Balance,
        command: Command,
        cx: &mut Context,
    ) -> Result<(), BoxError> {
        self.0.report_turn(cx);
        // A failed read must end the turn, although this handler goes on with no rows.
        let page = cx.rows(CREDITS).list(Span::all().limit(1_000)).await;
        let has_read = page.is_ok();
        let rows = page.map(|page| page.entries).unwrap_or_default();
        let sum: u64 = rows.iter().map(|row| row.value.clone().unwrap()).sum();
        if has_read && sum != balance.amount {
            let text = format!("a turn has seen a balance of {} and rows of {sum}", balance.amount);
            self.0.ledger.violate(Property::RowsMatchState, text);
        }
        match (command, &rows[..]) {
            (Command::Credit(amount), _) => {
                cx.rows(CREDITS).put(balance.next_id, &amount)?;
                *balance = Balance { amount: sum + amount, next_id: balance.next_id + 1 };
            }
            (Command::Merge, [oldest, .., newest]) => {
                cx.rows(CREDITS).remove(oldest.id)?;
                cx.rows(CREDITS)
                    .put(newest.id, &(oldest.value.clone()? + newest.value.clone()?))?;
            }
            (Command::Merge, _) => {}
            (Command::MergeLater, _) => {
                let itself = cx.entity_of::<Self>(&cx.entity().unwrap().key.clone());
                cx.post(&itself, &Command::Merge)?;
            }
            (Command::Fail, _) => {
                cx.rows(CREDITS).put(0, &1_000)?;
                return Err(PLANNED_ERROR.into());
            }
            (Command::Forget, _) => cx.forget(balance),
        }
        Ok(())
    }
}

const CREDITS: Collection<u64, u64> = Collection::new("credits");
const KEYS: [&str; 3] = ["ada", "bob", "eve"];
const INTERVAL: Duration = Duration::from_millis(700);
