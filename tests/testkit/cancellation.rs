//! Tests of asks whose callers stop waiting.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use tellwire::event::Reason;
use tellwire::node::{AskError, Context};
use tellwire::testkit::Network;
use tellwire::wire::FrameKind;
use tellwire::{Node, RemoteRef, Settings};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const WAIT: Duration = Duration::from_secs(3_600);
const SECOND: Duration = Duration::from_secs(1);

async fn start(nodes: usize) -> Network {
    let network = Network::builder(nodes).each(|_, builder| {
        let mut settings = Settings::local();
        settings.inbound.mailbox_capacity = 64;
        builder.settings(settings)
    });
    network.start().await.unwrap()
}

fn actor(network: &Network, from: usize, on: usize, path: &str) -> RemoteRef {
    let path = format!("{}{path}", network.address(on).unwrap());
    network.node(from).unwrap().resolve(path).unwrap()
}

/// Spawns an actor that takes 10 s per job, and returns the jobs that it has started.
fn spawn_slow(node: &Node) -> UnboundedReceiver<u64> {
    let (started, jobs) = mpsc::unbounded_channel();
    let work = async |started: &mut UnboundedSender<u64>, job: u64, cx: &mut Context| {
        started.send(job).unwrap();
        sleep(10 * SECOND).await;
        drop(cx.reply(&job));
    };
    node.spawn_with("/user/slow", started, work).unwrap();
    jobs
}

/// Spawns an actor that waits for each ask's cancellation, and returns the times of the
/// cancellations.
fn spawn_waiter(node: &Node) -> UnboundedReceiver<Instant> {
    let (cancelled, times) = mpsc::unbounded_channel();
    let wait = async |cancelled: &mut UnboundedSender<Instant>, (): (), cx: &mut Context| {
        assert!(!cx.is_cancelled());
        cx.cancelled().await;
        assert!(cx.is_cancelled());
        cancelled.send(Instant::now()).unwrap();
    };
    node.spawn_with("/user/waiter", cancelled, wait).unwrap();
    times
}

/// Sends `count` asks, drops them while the first is being handled, and then asks once more.
async fn abandon_asks(slow: &RemoteRef, count: u64) {
    let ask = |job| {
        let slow = slow.clone();
        async move { slow.ask::<u64, u64>(&job, WAIT).await }
    };
    let mut asks: JoinSet<_> = (0..count).map(ask).collect();
    sleep(SECOND).await;
    asks.shutdown().await;
    assert_eq!(ask(count).await, Ok(count));
}

/// Guarantee: ask-cancellation.
#[tokio::test(start_paused = true)]
async fn dropped_asks_are_skipped_in_the_mailbox_and_in_the_senders_queue() {
    // Most of 2,000 asks wait for credit on the sending node.
    for (caller, count) in [(0, 30), (1, 30), (1, 2_000)] {
        let network = start(2).await;
        let server = network.node(0).unwrap();
        let mut started = spawn_slow(&server);
        abandon_asks(&actor(&network, caller, 0, "/user/slow"), count).await;
        let started: Vec<_> = std::iter::from_fn(|| started.try_recv().ok()).collect();
        // An ask that was released to an idle actor may start before its cancellation arrives.
        assert!(started.len() as u64 <= 2 + count / 50, "{started:?}");
        let skipped = count + 1 - started.len() as u64;
        assert_eq!(server.stats().dead_letters, [(Reason::Cancelled, skipped)]);
    }
}

#[tokio::test(start_paused = true)]
async fn asks_still_run_at_a_peer_that_skips_the_cancel_frame() {
    let network = start(2).await;
    network.ignore(FrameKind::CANCEL);
    let started = spawn_slow(&network.node(0).unwrap());
    abandon_asks(&actor(&network, 1, 0, "/user/slow"), 5).await;
    assert_eq!(started.len(), 6);
}

/// Guarantee: ask-cancellation.
#[tokio::test(start_paused = true)]
async fn running_handler_learns_of_a_drop_even_through_a_forwarder() {
    let network = start(3).await;
    let mut cancelled = spawn_waiter(&network.node(0).unwrap());
    let forward = async |to: &mut RemoteRef, (): (), cx: &mut Context| cx.forward(to, &());
    let waiter = actor(&network, 1, 0, "/user/waiter");
    network.node(1).unwrap().spawn_with("/user/forward", waiter.clone(), forward).unwrap();
    for target in [waiter, actor(&network, 2, 1, "/user/forward")] {
        timeout(SECOND, target.ask::<(), ()>(&(), WAIT)).await.unwrap_err();
        let dropped_at = Instant::now();
        assert!(cancelled.recv().await.unwrap() - dropped_at < Duration::from_millis(10));
    }
}

#[tokio::test(start_paused = true)]
async fn running_handler_learns_of_a_timeout() {
    let network = start(2).await;
    let mut cancelled = spawn_waiter(&network.node(0).unwrap());
    let asked_at = Instant::now();
    let reply = actor(&network, 1, 0, "/user/waiter").ask::<(), ()>(&(), SECOND).await;
    assert_eq!(reply, Err(AskError::Timeout(SECOND)));
    assert!((SECOND..2 * SECOND).contains(&(cancelled.recv().await.unwrap() - asked_at)));
}
