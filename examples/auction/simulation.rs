//! Tests the auction under crashes, partitions, database faults and deploys, in virtual time.
//!
//! ```text
//! cargo test -p tellwire-examples --features simulation --test example_simulations auctions::
//! ```

mod auction;

use std::num::NonZeroU32;
use std::time::Duration;

use tellwire::entity::{Query, Span};
use tellwire::prelude::*;
use tellwire::testkit::{Faults, Simulation, World};
use tokio::time::sleep;

use self::auction::{
    Auction, BIDS, Bid, Charge, Command, Event, PaymentClient, Reply, by_deadline,
};

const DAY: u32 = 86_400;

fn start(node: &Node, store: &Store, _: &World) -> Result<(), BoxError> {
    let events = node.journal::<Event>("auction-events", store)?;
    let auctions = node.entities_of(|entity| Auction { item: entity.key });
    let auctions = auctions.collection(BIDS).readable().index("deadline", by_deadline);
    auctions.shards(16).persist_in(store).emits(&events).start()?;
    node.tasks_of(Charge { payments: PaymentClient }).shards(16).persist_in(store).start()?;
    Ok(())
}

/// Repeats a command until the auction replies, as an HTTP client would after a 503.
async fn send(world: &World, command: Command) -> Reply {
    let lamp = world.client().entity_of::<Auction>("lamp");
    loop {
        match lamp.ask(&command, Duration::from_secs(10)).await {
            Ok(reply) => return reply,
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}

async fn open(world: &World, seconds: u32) -> Result<(), BoxError> {
    send(world, Command::Open { seconds: NonZeroU32::try_from(seconds)? }).await;
    Ok(())
}

async fn bid(world: &World, amount: u64) -> Reply {
    send(world, Command::Bid(Bid { bidder: format!("bidder {amount}"), amount })).await
}

async fn count_open(world: &World) -> Result<usize, BoxError> {
    let open = Query::index("deadline");
    Ok(world.client().find::<Auction>(open, Duration::from_secs(10)).await?.entries.len())
}

/// Counts the events with the given kind of change.
async fn count_events(world: &World, change: &str) -> Result<usize, BoxError> {
    let journal = world.client().journal::<Event>("auction-events", world.store())?;
    let mut records = journal.records(1);
    let mut count = 0;
    while let Some(record) = records.next().await? {
        count +=
            usize::from(serde_json::to_value(&record.message)?["change"].get(change).is_some());
    }
    Ok(count)
}

#[test]
fn accepted_bids_are_kept_and_the_winner_is_invoiced_once() {
    Simulation::new(3, start).run(0..10, async |world| {
        open(&world, DAY).await?;
        for amount in 1..=10 {
            assert!(matches!(bid(&world, amount).await, Reply::Lot(_)));
        }
        world.advance(Duration::from_secs(DAY.into())).await;
        world.settle().await;

        let Reply::Lot(lot) = send(&world, Command::Get).await else { panic!("the lot is gone") };
        assert!(lot.closed && lot.best.is_some_and(|bid| bid.amount == 10));
        let lamp = world.client().entity_of::<Auction>("lamp");
        let bids = lamp.read_rows(BIDS, Span::all(), Duration::from_secs(10)).await?;
        assert!(bids.entries.iter().map(|row| row.id).eq(1..=10));
        assert_eq!(count_events(&world, "bid").await?, 10);
        assert_eq!(count_events(&world, "invoiced").await?, 1);
        assert_eq!(count_open(&world).await?, 0);
        Ok(())
    });
}

#[test]
fn auction_of_30_days_rejects_a_late_bid() {
    Simulation::new(1, start).faults(Faults::NONE).run(0..1, async |world| {
        open(&world, 30 * DAY).await?;
        world.advance(Duration::from_secs((29 * DAY).into())).await;
        assert!(matches!(bid(&world, 100).await, Reply::Lot(_)));
        assert_eq!(count_open(&world).await?, 1);
        world.advance(Duration::from_secs(DAY.into())).await;
        assert!(matches!(bid(&world, 200).await, Reply::Rejected(_)));
        Ok(())
    });
}
