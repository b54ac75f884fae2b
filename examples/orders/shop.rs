//! The order saga, and the entity and tasks that carry out its steps.
//!
//! ```text
//! Reserving ──▶ Charging ──▶ Paid
//!     │            ├───────▶ Declined                releases the stock
//!     ▼            └───────▶ Voiding ──▶ TimedOut    releases the stock, and voids the charge
//!  SoldOut
//! ```

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use std::{fmt, io};

use serde::{Deserialize, Serialize};
use tellwire::entity::{Query, Task, TaskId};
use tellwire::prelude::*;

use super::provider::{Card, Payment, Provider};

const PAYMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Enough shards for six hosts.
const SHARDS: u16 = 64;

pub(crate) fn start(node: &Node, store: &Store, provider: Arc<Provider>) -> Result<(), BoxError> {
    node.entities_of(|_| Order)
        .shards(SHARDS)
        .persist_in(store)
        .readable()
        .index("placed", |order: &OrderState| [format!("{:020}", order.placed)])
        .index("status", |order: &OrderState| {
            [format!("{}/{:020}", order.status.name(), order.placed)]
        })
        .start()?;
    node.entities_of(|_| Stock).shards(SHARDS).persist_in(store).readable().start()?;
    node.tasks_of(Charge(Arc::clone(&provider))).shards(SHARDS).persist_in(store).start()?;
    node.tasks_of(Void(provider)).shards(SHARDS).persist_in(store).start()?;
    Ok(())
}

/// Selects the orders with a status, or all orders, newest first.
pub(crate) fn newest_orders(status: Option<Status>) -> Query {
    match status {
        Some(status) => Query::index("status").prefix(&format!("{}/", status.name())).reverse(),
        None => Query::index("placed").reverse(),
    }
}

pub(crate) struct Order;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct OrderState {
    pub(crate) cart: Option<Cart>,
    pub(crate) status: Status,
    /// The Unix time of the order, in milliseconds.
    #[serde(default)]
    placed: u64,
    charge: Option<TaskId>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Cart {
    pub(crate) item: String,
    pub(crate) quantity: NonZeroU32,
    pub(crate) card: Card,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(tag = "status", rename_all = "snake_case")]
pub(crate) enum Status {
    #[default]
    Reserving,
    Charging,
    Voiding,
    Paid,
    Declined,
    SoldOut,
    TimedOut,
    /// The reservation or the void has used up its attempts, so a person must take over.
    NeedsReview,
}

impl Status {
    pub(crate) const ALL: [Self; 8] = [
        Self::Reserving,
        Self::Charging,
        Self::Voiding,
        Self::Paid,
        Self::Declined,
        Self::SoldOut,
        Self::TimedOut,
        Self::NeedsReview,
    ];

    /// Returns the name in URLs and in the index `status`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Reserving => "reserving",
            Self::Charging => "charging",
            Self::Voiding => "voiding",
            Self::Paid => "paid",
            Self::Declined => "declined",
            Self::SoldOut => "sold_out",
            Self::TimedOut => "timed_out",
            Self::NeedsReview => "needs_review",
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum OrderCommand {
    Place(Cart),
    Reserved,
    Charged,
    TimeOut(TaskId),
    Voided,
}

impl PersistentEntity for Order {
    const KIND: &'static str = "order";
    type State = OrderState;
    type Message = OrderCommand;
    type Reply = Result<Status, Refusal>;
    type Error = BoxError;

    async fn handle(
        &mut self,
        order: &mut OrderState,
        command: OrderCommand,
        cx: &mut Context,
    ) -> Result<Self::Reply, BoxError> {
        order.status = match command {
            OrderCommand::Place(cart) => order.place(cart, cx)?,
            OrderCommand::Reserved => order.on_reserved(cx)?,
            OrderCommand::Charged => order.on_charged(cx)?,
            // The charge may still finish first, so only its outcome decides the status.
            OrderCommand::TimeOut(charge) => {
                cx.cancel_task(charge)?;
                order.status
            }
            OrderCommand::Voided => match cx.outcome()? {
                Ok(()) => Status::TimedOut,
                Err(_gave_up) => Status::NeedsReview,
            },
        };
        Ok(Ok(order.status))
    }

    fn refusal(error: BoxError) -> Result<Self::Reply, BoxError> {
        error.downcast().map(|refusal| Err(*refusal))
    }
}

impl OrderState {
    fn place(&mut self, cart: Cart, cx: &mut Context) -> Result<Status, BoxError> {
        if self.cart.is_some() {
            return Err(Refusal::AlreadyPlaced.into());
        } else if !(1..=512).contains(&cart.item.len()) {
            return Err(Refusal::InvalidItem.into());
        }
        let stock = cx.entity_of::<Stock>(&cart.item);
        cx.request(&stock, &StockCommand::Reserve(cart.quantity), &OrderCommand::Reserved)?;
        self.cart = Some(cart);
        self.placed = cx.now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?;
        Ok(Status::Reserving)
    }

    fn on_reserved(&mut self, cx: &mut Context) -> Result<Status, BoxError> {
        let shelf = match cx.outcome::<Result<Shelf, Refusal>>()? {
            Ok(Ok(shelf)) => shelf,
            Ok(Err(_sold_out)) => return Ok(Status::SoldOut),
            Err(_gave_up) => return Ok(Status::NeedsReview),
        };
        let cart = self.cart()?;
        let cents = u64::from(shelf.cents) * u64::from(cart.quantity.get());
        let payment = Payment { card: cart.card, cents };
        let charge = cx.start_task::<Charge>(&payment, &OrderCommand::Charged)?;
        let time_out = OrderCommand::TimeOut(charge.clone());
        cx.set_reminder("timeout", Schedule::after(PAYMENT_TIMEOUT), &time_out)?;
        self.charge = Some(charge);
        Ok(Status::Charging)
    }

    fn on_charged(&self, cx: &mut Context) -> Result<Status, BoxError> {
        cx.cancel_reminder("timeout")?;
        let status = match cx.outcome()? {
            Ok(true) => return Ok(Status::Paid),
            Ok(false) => Status::Declined,
            // The provider may have charged the card without responding.
            Err(_gave_up) => {
                let charge = self.charge.clone().ok_or("the order has no charge")?;
                cx.start_task::<Void>(&Reversal { charge }, &OrderCommand::Voided)?;
                Status::Voiding
            }
        };
        let cart = self.cart()?;
        cx.post(&cx.entity_of::<Stock>(&cart.item), &StockCommand::Release(cart.quantity))?;
        Ok(status)
    }

    fn cart(&self) -> Result<&Cart, Refusal> {
        self.cart.as_ref().ok_or(Refusal::NoSuchOrder)
    }
}

/// The stock of one item. Each command takes effect once, so the entity only needs a counter.
pub(crate) struct Stock;

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Shelf {
    pub(crate) available: u64,
    /// The unit price, which the latest delivery sets.
    cents: u32,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Delivery {
    pub(crate) quantity: u32,
    pub(crate) cents: u32,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum StockCommand {
    Restock(Delivery),
    Reserve(NonZeroU32),
    Release(NonZeroU32),
}

impl PersistentEntity for Stock {
    const KIND: &'static str = "stock";
    type State = Shelf;
    type Message = StockCommand;
    type Reply = Result<Shelf, Refusal>;
    type Error = Refusal;

    async fn handle(
        &mut self,
        shelf: &mut Shelf,
        command: StockCommand,
        _: &mut Context,
    ) -> Result<Self::Reply, Refusal> {
        match command {
            StockCommand::Restock(delivery) => {
                shelf.available += u64::from(delivery.quantity);
                shelf.cents = delivery.cents;
            }
            StockCommand::Reserve(quantity) => {
                let rest = shelf.available.checked_sub(quantity.get().into());
                shelf.available = rest.ok_or(Refusal::SoldOut)?;
            }
            StockCommand::Release(quantity) => shelf.available += u64::from(quantity.get()),
        }
        Ok(Ok(*shelf))
    }

    fn refusal(refusal: Refusal) -> Result<Self::Reply, Refusal> {
        Ok(Err(refusal))
    }
}

struct Charge(Arc<Provider>);

impl Task for Charge {
    const KIND: &'static str = "charge";
    type Input = Payment;
    type Output = bool;
    type Error = io::Error;

    async fn run(&self, payment: Payment, token: u128, _: &mut Context) -> io::Result<bool> {
        self.0.charge(payment, token).await
    }
}

struct Void(Arc<Provider>);

#[derive(Serialize, Deserialize)]
struct Reversal {
    charge: TaskId,
}

impl Task for Void {
    const KIND: &'static str = "void";
    type Input = Reversal;
    type Output = ();
    type Error = io::Error;

    async fn run(&self, reversal: Reversal, _: u128, _: &mut Context) -> io::Result<()> {
        self.0.void(reversal.charge.token()).await
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Refusal {
    NoSuchOrder,
    AlreadyPlaced,
    InvalidItem,
    SoldOut,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoSuchOrder => "no such order",
            Self::AlreadyPlaced => "the order already exists",
            Self::InvalidItem => "the item must be a name of 1 to 512 bytes",
            Self::SoldOut => "the item is sold out",
        })
    }
}

impl std::error::Error for Refusal {}

remote_messages! {
    table MESSAGES, codec = tellwire_json::Json;
    "orders.v1.OrderState" => OrderState,
    "orders.v1.OrderCommand" => OrderCommand,
    "orders.v1.Status" => Status,
    "orders.v1.Shelf" => Shelf,
    "orders.v1.StockCommand" => StockCommand,
    "orders.v1.Payment" => Payment,
    "orders.v1.Reversal" => Reversal,
    "orders.v1.Refusal" => Refusal,
}
