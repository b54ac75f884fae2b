//! Groups, singletons, publications and presence.

use tellwire::group::{Group, Published};
use tellwire::prelude::*;

use crate::bench::{Bench, Case, Outcome, WAIT, arrive, expect};
use crate::messages::{Clerk, Desk, Query, Small, small, text};
use crate::nodes::{Pair, Setup, client, cluster};
use crate::tells::Sample;

#[rustfmt::skip]
pub const CASES: &[Case] = &[
    ("group_send_any", |bench| send_any(bench, cluster, 8)),
    ("group_send_any_of_1k", |bench| send_any(bench, cluster, 1_000)),
    ("group_send_any_from_client", |bench| send_any(bench, client, 8)),
    ("group_by_name_send_any", send_any_by_name),
    ("group_ask_any", |bench| ask_any(bench, cluster)),
    ("group_ask_any_from_client", |bench| ask_any(bench, client)),
    ("group_ask_all_8", |bench| ask_all(bench, 8)),
    ("group_ask_all_1k", |bench| ask_all(bench, 1_000)),
    ("singleton_tell", singleton_tells),
    ("singleton_ask", |bench| singleton_asks(bench, 5_000, 100)),
    ("singleton_ask_32k", |bench| singleton_asks(bench, 200, 32_000)),
    ("publish_to_1", |bench| publish(bench, 1, 1, 20_000, small())),
    ("publish_to_50", |bench| publish(bench, 1, 50, 20_000, small())),
    ("publish_to_1k_groups", |bench| publish(bench, 1_000, 1, 20_000, small())),
    ("publish_32k_to_1", |bench| publish(bench, 1, 1, 10, text(32_000))),
    ("subscribe_and_drop_alone", subscribe_and_drop),
    ("presence_enter_and_leave_alone", |bench| enter_and_leave(bench, 10)),
    ("presence_enter_and_leave_among_1k_alone", |bench| enter_and_leave(bench, 1_000)),
    ("presence_list_10_alone", |bench| list_present(bench, 200, 10)),
    ("presence_list_1k_alone", |bench| list_present(bench, 20, 1_000)),
];

fn send_any(bench: &Bench, setup: Setup, members: usize) -> Outcome {
    let pair = setup(bench)?;
    let workers = workers(bench, &pair, members)?;
    let message = small();
    bench.flow(20_000, async |_| Ok(workers.send_any(&message).await?))
}

fn send_any_by_name(bench: &Bench) -> Outcome {
    let pair = cluster(bench)?;
    let _workers = workers(bench, &pair, 8)?;
    let message = small();
    bench.flow(20_000, async |_| Ok(pair.caller.group("workers").send_any(&message).await?))
}

fn ask_any(bench: &Bench, setup: Setup) -> Outcome {
    let pair = setup(bench)?;
    let workers = workers(bench, &pair, 8)?;
    bench.concurrent(10_000, move |_| {
        let workers = workers.clone();
        async move {
            assert_eq!(workers.ask_any::<_, u64>(&Query(1), WAIT).await?, 1);
            Ok(())
        }
    })
}

/// The figure is for one member's reply.
fn ask_all(bench: &Bench, members: usize) -> Outcome {
    let pair = cluster(bench)?;
    let workers = workers(bench, &pair, members)?.typed::<Desk>();
    bench.rounds(4_000, async |count| {
        for _ in 0..count.div_ceil(members as u64) {
            let replies = workers.ask_all(&Query(1), WAIT).await?;
            let correct = replies.into_iter().filter(|(_, reply)| matches!(reply, Ok(1)));
            assert_eq!(correct.count(), members);
        }
        Ok(())
    })
}

fn singleton_tells(bench: &Bench) -> Outcome {
    let pair = cluster(bench)?;
    let desk = singleton(bench, &pair)?;
    let message = small();
    bench.flow(10_000, async |_| Ok(desk.send_any(&message).await?))
}

fn singleton_asks(bench: &Bench, count: u64, size: usize) -> Outcome {
    let pair = cluster(bench)?;
    let desk = &*Box::leak(Box::new(singleton(bench, &pair)?.typed::<Desk>()));
    let message = &*Box::leak(Box::new(text(size)));
    bench.concurrent(count, move |_| async move {
        assert_eq!(desk.ask_any(message, WAIT).await?.data.len(), size);
        Ok(())
    })
}

/// The figure is for one delivery.
fn publish<M: Sample>(
    bench: &Bench,
    groups: usize,
    subscribers: u64,
    count: u64,
    message: M,
) -> Outcome {
    let Pair { caller, host } = cluster(bench)?;
    let names = Vec::from_iter((0..groups).map(|number| format!("{}-{number}", bench.name)));
    for name in names.iter().cycle().take(groups * subscribers as usize) {
        bench.block_on(subscribe::<M>(&host, name))?;
    }
    let groups = Vec::from_iter(names.iter().map(|name| caller.group(name)));
    let mut groups = groups.iter().cycle();
    // A longer burst could overflow a subscription.
    let burst = count.min(500);
    bench.rounds(count, async |count| {
        for _ in 0..count.div_ceil(burst) {
            let arrived = expect(burst);
            for group in groups.by_ref().take((burst / subscribers) as usize) {
                group.publish(&message)?;
            }
            arrived.await;
        }
        Ok(())
    })
}

fn subscribe_and_drop(bench: &Bench) -> Outcome {
    let pair = cluster(bench)?;
    let mut serial = 0;
    bench.calls(200, async |_| {
        serial += 1;
        drop(pair.host.group(&format!("room-{serial}")).subscribe::<Small>().await?);
        Ok(())
    })
}

fn enter_and_leave(bench: &Bench, others: usize) -> Outcome {
    let pair = cluster(bench)?;
    let _guests = bench.block_on(fill_room(&pair.host, others))?;
    let room = pair.host.group("room");
    bench.calls(200, async |_| {
        drop(room.subscribe::<Small>().present_as("ada").await?);
        Ok(())
    })
}

fn list_present(bench: &Bench, count: u64, guests: usize) -> Outcome {
    let pair = cluster(bench)?;
    let _guests = bench.block_on(fill_room(&pair.host, guests))?;
    let room = pair.caller.group("room");
    bench.calls(count, async |_| {
        assert_eq!(room.present().await?.len(), guests);
        Ok(())
    })
}

/// Starts workers on the host, and returns their group on the caller.
fn workers(bench: &Bench, pair: &Pair, count: usize) -> Outcome<Group> {
    for number in 0..count {
        let worker = pair.host.serve(Desk, format!("/user/worker/{number}"), || Clerk).spawn()?;
        pair.host.group("workers").join(worker.path())?;
    }
    let workers = pair.caller.group("workers");
    bench.block_on(workers.when_members(count))?;
    Ok(workers)
}

/// Starts a singleton on the host, and returns its group on the caller.
fn singleton(bench: &Bench, pair: &Pair) -> Outcome<Group> {
    let singleton =
        pair.host.singleton_with("desk", |node, run| node.serve(Desk, run.path, || Clerk).spawn());
    singleton.start()?;
    let desk = pair.caller.group("desk");
    bench.block_on(desk.when_members(1))?;
    Ok(desk)
}

/// Starts a task that counts the publications of a group.
async fn subscribe<M: Sample>(node: &Node, group: &str) -> Outcome {
    let mut feed = node.group(group).subscribe::<M>().await?;
    tokio::spawn(async move {
        while let Some(item) = feed.next().await {
            // A node that has just joined can report a gap although no message is lost.
            if let Published::Message(_) = item {
                arrive();
            }
        }
    });
    Ok(())
}

/// Returns subscriptions, each of which is present in the room under its own label.
async fn fill_room(node: &Node, guests: usize) -> Outcome<Vec<impl Sized + use<>>> {
    let room = node.group("room");
    let mut feeds = Vec::new();
    for number in 0..guests {
        feeds.push(room.subscribe::<Small>().present_as(format!("guest-{number}")).await?);
    }
    Ok(feeds)
}
