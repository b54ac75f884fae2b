use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use tellwire::entity::{Collection, Task};
use tellwire::prelude::*;

/// After a bid, the auction stays open for at least this many seconds.
const EXTENSION: u64 = 5;

/// The accepted bids of an auction, by amount.
pub(crate) const BIDS: Collection<u64, Bid> = Collection::new("bids");

pub(crate) struct Auction {
    pub(crate) item: Arc<str>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Lot {
    /// The Unix time in seconds at which bidding ends, or `None` until the auction is opened.
    pub(crate) deadline: Option<u64>,
    pub(crate) best: Option<Bid>,
    pub(crate) closed: bool,
}

/// Indexes the open auctions. The padding makes the text sort like the number.
pub(crate) fn by_deadline(lot: &Lot) -> Option<String> {
    lot.deadline.filter(|_| !lot.closed).map(|deadline| format!("{deadline:020}"))
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Bid {
    pub(crate) bidder: String,
    pub(crate) amount: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Open { seconds: NonZeroU32 },
    Bid(Bid),
    Get,
    Close,
    Charged,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Reply {
    Lot(Lot),
    NotFound,
    Rejected(String),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Event {
    item: String,
    change: Change,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Change {
    Deadline(u64),
    Bid(Bid),
    Closed(u64),
    Invoiced(String),
    Unpaid,
}

remote_messages! {
    table MESSAGES, codec = tellwire_json::Json;
    "auction.v3.Lot" => Lot { evolve },
    "auction.v3.Bid" => Bid,
    "auction.v3.Command" => Command,
    "auction.v3.Reply" => Reply,
    "auction.v3.Event" => Event,
}

impl PersistentEntity for Auction {
    const KIND: &'static str = "auction";
    type State = Lot;
    type Message = Command;
    type Reply = Reply;
    type Error = BoxError;

    async fn handle(
        &mut self,
        lot: &mut Lot,
        command: Command,
        cx: &mut Context,
    ) -> Result<Reply, BoxError> {
        let now = cx.now().duration_since(UNIX_EPOCH)?.as_secs();
        let price = lot.best.as_ref().map_or(0, |bid| bid.amount);
        let reject = |reason: &str| Ok(Reply::Rejected(reason.to_owned()));
        match (command, lot.deadline) {
            (Command::Open { seconds }, None) => {
                self.set_deadline(lot, now + u64::from(seconds.get()), cx)?;
            }
            (_, None) => return Ok(Reply::NotFound),
            (Command::Open { .. }, _) => return reject("the auction already exists"),
            (Command::Get, _) => {}
            // The retry of an accepted bid succeeds and changes nothing.
            (Command::Bid(bid), _)
                if cx.rows(BIDS).get(bid.amount).await?.as_ref() == Some(&bid) => {}
            (Command::Bid(bid), Some(deadline)) => {
                if lot.closed || now >= deadline {
                    return reject("the auction has ended");
                } else if bid.amount <= price {
                    return reject(&format!("the amount must exceed {price}"));
                }
                cx.rows(BIDS).put(bid.amount, &bid)?;
                lot.best = Some(bid.clone());
                cx.emit(&self.event(Change::Bid(bid)))?;
                if now + EXTENSION > deadline {
                    self.set_deadline(lot, now + EXTENSION, cx)?;
                }
            }
            (Command::Close, _) => {
                lot.closed = true;
                cx.emit(&self.event(Change::Closed(now)))?;
                if let Some(winning_bid) = &lot.best {
                    cx.start_task::<Charge>(winning_bid, &Command::Charged)?;
                }
            }
            (Command::Charged, _) => {
                let change = cx.outcome()?.map_or(Change::Unpaid, Change::Invoiced);
                cx.emit(&self.event(change))?;
            }
        }
        Ok(Reply::Lot(lot.clone()))
    }
}

impl Auction {
    fn set_deadline(&self, lot: &mut Lot, deadline: u64, cx: &mut Context) -> Result<(), BoxError> {
        lot.deadline = Some(deadline);
        let schedule = Schedule::at(UNIX_EPOCH + Duration::from_secs(deadline));
        cx.set_reminder("close", schedule, &Command::Close)?;
        Ok(cx.emit(&self.event(Change::Deadline(deadline)))?)
    }

    fn event(&self, change: Change) -> Event {
        Event { item: self.item.to_string(), change }
    }
}

pub(crate) struct Charge {
    pub(crate) payments: PaymentClient,
}

impl Task for Charge {
    const KIND: &'static str = "charge";
    type Input = Bid;
    type Output = String;
    type Error = BoxError;

    async fn run(&self, bid: Bid, token: u128, _: &mut Context) -> Result<String, BoxError> {
        self.payments.charge(&bid, token).await
    }
}

/// A stand-in for the client of a payment provider, which charges once per idempotency key.
pub(crate) struct PaymentClient;

impl PaymentClient {
    async fn charge(&self, bid: &Bid, idempotency_key: u128) -> Result<String, BoxError> {
        let receipt = format!("{idempotency_key:032x}");
        tracing::info!(bid.bidder, bid.amount, receipt, "charged the winner");
        Ok(receipt)
    }
}
