//! Campaigns, which record donations, publish their totals, and send receipts through a provider.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::entity::{EntityId, Limit, Task, TypedEntityRef};
use tellwire::prelude::*;
use tellwire::testkit::World;
use tokio::time::{Instant, sleep, sleep_until};

use super::history::{Attempt, Run, Shared};
use super::releases::Release;
use super::releases::second::{Entry, Totals, Update};
use super::{SECOND, workload};

tellwire::protocol! {
    pub(super) Campaign, trait CampaignActor {
        /// Returns the number of the handler's run.
        donate: Donate => u64 | Declined,
        receipt_sent: ReceiptSent,
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Donate {
    pub(super) id: usize,
    /// A campaign declines a donation of zero, after it has staged all effects.
    pub(super) cents: u64,
}

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("the donation is empty")]
pub(super) struct Declined;

#[derive(Serialize, Deserialize)]
pub(super) struct ReceiptSent {
    position: u64,
}

#[derive(Serialize, Deserialize)]
struct Receipt {
    run: usize,
    charity: String,
}

remote_messages! {
    pub(super) table MESSAGES, codec = Bincode;
    "campaigns.v1.Donate" => Donate,
    "campaigns.v1.Declined" => Declined,
    "campaigns.v1.ReceiptSent" => ReceiptSent,
    "campaigns.v1.Receipt" => Receipt,
}

/// The dependencies of the handlers on one host.
struct Process {
    number: usize,
    history: Arc<Shared>,
}

struct SendReceipt(Arc<Shared>);

pub(super) fn start<R: Release>(node: &Node, _: &Store, world: &World) -> Result<(), BoxError> {
    let store = node.store()?;
    let number = workload::start_callers::<R>(node, world);
    node.service(|_| Process { number, history: world.shared() });
    node.tasks_of(SendReceipt(world.shared())).shards(16).persist_in(&store).start()?;
    let campaigns = node.serve_entities(Campaign, KIND, R::default()).shards(16);
    campaigns.persist_in(&store).collection(R::ENTRIES).readable().start()?;
    Ok(())
}

pub(super) fn campaign(node: &Node, key: &str) -> TypedEntityRef<Campaign> {
    node.entity(KIND, key).typed()
}

/// Returns the amount that the second release adds to a donation.
pub(super) fn bonus(cents: u64) -> u64 {
    cents / 2 + 1
}

impl<R: Release> CampaignActor for R {
    async fn donate(&mut self, donate: Donate, cx: &mut Context) -> Result<u64, BoxError> {
        let end = Instant::now() + TURN_TIME;
        let Donate { id, cents } = donate;
        let process = cx.service::<Process>().unwrap();
        let record = Run { donation: id, release: R::NUMBER, process: process.number };
        let run = process.history.lock().add_run(record);
        let bonus = bonus(cents);

        let mut totals: Totals = self.clone().into();
        if totals.count > 0 {
            change_entry::<R>(totals.count, cx, |entry| entry.successors += 1).await?;
        }
        totals.count += 1;
        totals.raised += cents;
        totals.matched += bonus;
        *self = R::from(totals);

        let entry = Entry { run, cents, bonus, receipts: 0, successors: 0 };
        cx.rows(R::ENTRIES).put(totals.count, &R::Entry::from(entry))?;
        cx.publish(UPDATES, &R::Update::from(Update { run, raised: totals.raised, bonus }))?;
        let receipt = Receipt { run, charity: charity(cx.entity().unwrap()).to_owned() };
        cx.start_task::<SendReceipt>(&receipt, &ReceiptSent { position: totals.count })?;
        sleep_until(end).await;
        if cents == 0 { Err(Declined.into()) } else { Ok(run.try_into()?) }
    }

    async fn receipt_sent(&mut self, sent: ReceiptSent, cx: &mut Context) -> Result<(), BoxError> {
        let outcome = cx.outcome::<u64>()?.map(|run| usize::try_from(run).unwrap());
        let count_receipt = |entry: &mut Entry| {
            assert_eq!(outcome.ok(), Some(entry.run), "a task has the wrong outcome");
            entry.receipts += 1;
        };
        change_entry::<R>(sent.position, cx, count_receipt).await?;
        let mut totals: Totals = self.clone().into();
        totals.receipts += 1;
        *self = R::from(totals);
        Ok(())
    }
}

impl Task for SendReceipt {
    const KIND: &'static str = "receipt";
    type Input = Receipt;
    type Output = u64;
    type Error = BoxError;

    fn limit(receipt: &Receipt, _: &EntityId) -> Option<Limit> {
        Some(Limit::per(&receipt.charity).concurrency(CONCURRENCY).rate(RATE, RATE_PERIOD))
    }

    async fn run(&self, receipt: Receipt, token: u128, cx: &mut Context) -> Result<u64, BoxError> {
        let Receipt { run, charity } = receipt;
        let began = Instant::now();
        let attempt = Attempt { run, token, charity, began, stepped: began };
        let index = self.0.lock().add_attempt(attempt);
        // Series of short and of long attempts alternate, so that both parts of the limit apply.
        let steps = if run / 40 % 2 == 0 { 1 } else { 4 };
        for _ in 0..steps {
            sleep(SECOND / 5).await;
            self.0.lock().attempts[index].stepped = Instant::now();
        }
        if run % 10 == 0 && cx.stored().unwrap().attempt == 1 {
            return Err("the provider is busy".into());
        }
        Ok(run.try_into()?)
    }
}

async fn change_entry<R: Release>(
    position: u64,
    cx: &mut Context,
    change: impl FnOnce(&mut Entry),
) -> Result<(), BoxError> {
    let entry = cx.rows(R::ENTRIES).get(position).await?;
    let mut entry: Entry = entry.expect("the row of a donation is missing").into();
    change(&mut entry);
    Ok(cx.rows(R::ENTRIES).put(position, &R::Entry::from(entry))?)
}

fn charity(campaign: &EntityId) -> &str {
    campaign.key.split_once('-').unwrap().0
}

const KIND: &str = "campaign";
/// The group to which all campaigns publish.
pub(super) const UPDATES: &str = "updates";
/// The duration of a donation's turn, which gives a campaign a capacity of 5 donations per second.
pub(super) const TURN_TIME: Duration = Duration::from_millis(200);
pub(super) const CONCURRENCY: u32 = 2;
pub(super) const RATE: u32 = 16;
pub(super) const RATE_PERIOD: Duration = Duration::from_secs(4);
