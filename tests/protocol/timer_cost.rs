//! Tests of an actor with many timers: their order, their limit, and the cost of a change.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::{Duration, UNIX_EPOCH};

use allocation_counter::measure;
use tellwire::Node;
use tellwire::node::{Actor, Context, EffectError};
use tellwire::testkit::TestClock;
use tellwire::time::Schedule;
use tellwire::transport::InProcessNetwork;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::timeout;

/// Starts its timers with a function, and reports their messages.
struct Sleeper {
    start_timers: fn(&mut Context),
    ticks: UnboundedSender<u64>,
}

impl Actor<u64> for Sleeper {
    async fn on_start(&mut self, cx: &mut Context) {
        (self.start_timers)(cx);
    }

    async fn receive(&mut self, number: u64, _: &mut Context) {
        self.ticks.send(number).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn timers_fire_by_due_time_and_then_by_latest_start() {
    let fired = run(|cx| {
        for number in (0..300).chain((0..300).step_by(3)) {
            start(cx, number, after(1 + number % 7)).unwrap();
        }
        for number in (0..300).step_by(5) {
            cx.cancel_timer(&number.to_string());
        }
    });
    let mut expected: Vec<u64> = (0..300).filter(|number| number % 5 != 0).collect();
    expected.sort_by_key(|number| (number % 7, number % 3 == 0));
    assert_eq!(fired.await, expected);
}

#[tokio::test(start_paused = true)]
async fn recurring_and_wall_clock_timers_keep_their_turn_among_many() {
    let fired = run(|cx| {
        start(cx, 0, Schedule::every(Duration::from_secs(400))).unwrap();
        start(cx, 1, Schedule::at(cx.now() + Duration::from_secs(500))).unwrap();
        for number in 2..100 {
            start(cx, number, after(900)).unwrap();
        }
    });
    assert_eq!(fired.await, Vec::from_iter([0, 1, 0].into_iter().chain(2..100)));
}

#[tokio::test(start_paused = true)]
async fn actor_at_the_limit_can_replace_a_timer_without_copying_the_others() {
    let fired = run(|cx| {
        for number in 0..1_024 {
            start(cx, number, after(5_000)).unwrap();
        }
        assert!(matches!(start(cx, 1_024, after(1)), Err(EffectError::TooMany { .. })));
        start(cx, 7, after(1)).unwrap();
        let used = measure(|| {
            cx.cancel_timer("8");
            start(cx, 1_024, after(2)).unwrap();
        });
        assert!(used.bytes_total < 10_000, "{used:?}");
    });
    assert_eq!(fired.await, [7, 1_024]);
}

/// Returns the messages of the timers that fire in the first 1,000 seconds of an actor.
async fn run(start_timers: fn(&mut Context)) -> Vec<u64> {
    let builder = Node::builder("Test").transport(InProcessNetwork::new());
    let builder = builder.wall_clock(&TestClock::new(UNIX_EPOCH));
    let node = builder.listen("mem://node:1").start().await.unwrap();
    let (ticks, mut received) = unbounded_channel();
    let _actor = node.spawn("/user/sleeper", Sleeper { start_timers, ticks }).unwrap();
    let mut fired = Vec::new();
    let collect = async {
        while let Some(number) = received.recv().await {
            fired.push(number);
        }
    };
    timeout(Duration::from_secs(1_000), collect).await.unwrap_err();
    fired
}

fn start(cx: &mut Context, number: u64, schedule: Schedule) -> Result<(), EffectError> {
    cx.start_timer(&number.to_string(), schedule, &number)
}

fn after(seconds: u64) -> Schedule {
    Schedule::after(Duration::from_secs(seconds))
}
