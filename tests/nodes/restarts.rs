//! Tests of actors that restart after a failure.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tellwire::diagnostic::Code;
use tellwire::event::{NodeEvent, Reason};
use tellwire::node::{ActorBuilder, Fallible, Restarting, TryActor};
use tellwire::prelude::*;
use tellwire::transport::InProcessNetwork;
use tellwire::watch::Cause;
use tokio::time::{Instant, sleep};

use crate::common::{Collected, LONG, Net, collector, event, next_dead_letter, within};

const PANIC: u64 = 1_000_001;
const ERROR: u64 = 1_000_002;
const START_TIMER: u64 = 1_000_003;
const TICK: u64 = 1_000_004;
const PATH: &str = "/user/clumsy";

/// Records each number, and replies with the count of numbers that this state has seen.
#[derive(Clone)]
struct Clumsy {
    record: Arc<dyn Fn(u64) + Send + Sync>,
    starts: Arc<AtomicU32>,
    /// The number of starts that fail, by turns with a panic and with an error.
    failing_starts: u32,
    count: u64,
}

impl TryActor<u64> for Clumsy {
    type Error = BoxError;

    async fn try_receive(&mut self, number: u64, cx: &mut Context) -> Result<(), BoxError> {
        match number {
            PANIC => resume_unwind(Box::new("planned")),
            ERROR => return Err("planned".into()),
            START_TIMER => cx.start_timer("tick", Schedule::after(LONG / 9), &TICK)?,
            _ => (self.record)(number),
        }
        self.count += 1;
        if cx.is_ask() {
            cx.reply(&self.count)?;
        }
        Ok(())
    }

    async fn on_start(&mut self, _: &mut Context) -> Result<(), BoxError> {
        match self.starts.fetch_add(1, Ordering::Relaxed) {
            start if start >= self.failing_starts => Ok(()),
            start if start % 2 == 0 => Err("planned".into()),
            _ => resume_unwind(Box::new("planned")),
        }
    }
}

/// Guarantee: restart-scope.
#[tokio::test(start_paused = true)]
async fn panic_loses_one_tell_and_changes_neither_groups_nor_watches() {
    let (ada, bob) = pair().await;
    let (clumsy, mut seen) = clumsy(0);
    restarting(&ada, &clumsy).spawn().unwrap();
    ada.group("all").join(PATH).unwrap();
    let (mut events, mut letters) = (ada.events(), ada.dead_letters());
    let remote = bob.resolve(ada.path(PATH)).unwrap();
    let watch = tokio::spawn(remote.watch().into_future());

    for number in 0..1_000 {
        remote.tell(&if number == 500 { PANIC } else { number }).unwrap();
    }
    assert!(seen.take(999).await.into_iter().eq((0..1_000).filter(|number| *number != 500)));
    assert_eq!(remote.ask(&0_u64, LONG).await, Ok(500_u64));
    assert_eq!(next_dead_letter(&mut letters).await.reason, Reason::Panicked);
    let restarted = |event| matches!(event, NodeEvent::ActorRestarted { failures: 1, .. });
    event(&mut events, |event| restarted(event).then_some(())).await;

    sleep(LONG).await;
    assert!(!watch.is_finished());
    assert_eq!(ada.group("all").members().len(), 1);
    assert_eq!((ada.stats().dead_letters_total(), ada.stats().actor_restarts), (1, 1));
}

/// Guarantee: restart-limit.
#[tokio::test(start_paused = true)]
async fn failures_in_messages_of_others_are_not_delayed() {
    let (ada, _) = pair().await;
    restarting(&ada, &clumsy(0).0).spawn().unwrap();
    let actor = ada.resolve(PATH).unwrap();
    let start = Instant::now();
    for _ in 0..100 {
        actor.tell(&PANIC).unwrap();
    }
    assert_eq!(actor.ask(&0_u64, LONG).await, Ok(1_u64));
    assert!(start.elapsed() < Duration::from_millis(10));
    let problems = ada.cluster().explain().await.unwrap().diagnostics();
    assert!(problems.iter().any(|problem| problem.code == Code::ActorRestarting));
}

/// Guarantee: restart-limit.
#[tokio::test(start_paused = true)]
async fn failures_in_own_messages_are_delayed_although_others_succeed() {
    /// Sends itself a good and a bad message at each start.
    struct Looping(Arc<AtomicU32>, fn(&mut Context, u64));

    impl Actor<u64> for Looping {
        async fn on_start(&mut self, cx: &mut Context) {
            assert!(self.0.fetch_add(1, Ordering::Relaxed) < 100);
            (self.1)(cx, 0);
        }

        async fn receive(&mut self, number: u64, cx: &mut Context) {
            if number == PANIC {
                resume_unwind(Box::new("planned"));
            }
            (self.1)(cx, PANIC);
        }
    }

    let senders: [fn(&mut Context, u64); 2] = [
        |cx, number| cx.start_timer("own", Schedule::after(Duration::ZERO), &number).unwrap(),
        |cx, number| cx.tell(&cx.resolve(PATH).unwrap(), &number).unwrap(),
    ];
    for send in senders {
        let (ada, _) = pair().await;
        let starts = Arc::new(AtomicU32::new(0));
        let counter = Arc::clone(&starts);
        let builder = ada.restarting(PATH, move || Looping(Arc::clone(&counter), send));
        builder.accept::<u64>().spawn().unwrap();
        sleep(Duration::from_secs(10)).await;
        assert!((15..=20).contains(&starts.load(Ordering::Relaxed)));
    }
}

/// Guarantee: restart-limit.
#[tokio::test(start_paused = true)]
async fn success_or_a_minute_without_a_failure_resets_the_count() {
    let (ada, _) = pair().await;
    restarting(&ada, &clumsy(0).0).max_restarts(1).spawn().unwrap();
    let actor = ada.resolve(PATH).unwrap();
    actor.tell(&PANIC).unwrap();
    sleep(Duration::from_secs(61)).await;
    for _ in 0..3 {
        actor.tell(&PANIC).unwrap();
        assert_eq!(actor.ask(&0_u64, LONG).await, Ok(1_u64));
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_drains_the_queue_through_restarts() {
    /// Fails twice in its own timer, which causes a delay.
    struct Late(Arc<AtomicU32>);

    impl Actor<()> for Late {
        async fn on_start(&mut self, cx: &mut Context) {
            cx.start_timer("own", Schedule::after(Duration::ZERO), &()).unwrap();
        }

        async fn receive(&mut self, (): (), _: &mut Context) {
            if self.0.fetch_add(1, Ordering::Relaxed) < 2 {
                resume_unwind(Box::new("planned"));
            }
        }
    }

    let (ada, _) = pair().await;
    let calls = Arc::default();
    let builder = ada.restarting(PATH, move || Late(Arc::clone(&calls))).accept::<()>();
    builder.restart_delay(Duration::MAX, Duration::MAX).spawn().unwrap();
    sleep(Duration::from_secs(1)).await;
    ada.resolve(PATH).unwrap().tell(&()).unwrap();
    assert_eq!(ada.shutdown(LONG).await.unhandled, 0);
}

/// Guarantee: restart-limit.
#[tokio::test(start_paused = true)]
async fn failing_start_is_retried_slowly_and_keeps_the_queue() {
    let (ada, _) = pair().await;
    let (clumsy, _) = clumsy(80);
    restarting(&ada, &clumsy).spawn().unwrap();
    let actor = ada.resolve(PATH).unwrap();
    actor.tell(&0_u64).unwrap();
    sleep(Duration::from_secs(60)).await;
    assert!((60..=70).contains(&clumsy.starts.load(Ordering::Relaxed)));
    assert_eq!(actor.ask(&0_u64, LONG).await, Ok(2_u64));
    assert_eq!(ada.stats().dead_letters_total(), 0);
}

#[tokio::test(start_paused = true)]
async fn panicking_factory_is_retried_without_blaming_the_last_tell() {
    let (ada, _) = pair().await;
    let (clumsy, _) = clumsy(0);
    let mut calls = 0;
    let factory = move || {
        calls += 1;
        if calls == 2 { resume_unwind(Box::new("planned")) } else { Fallible(clumsy.clone()) }
    };
    ada.restarting(PATH, factory).accept::<u64>().spawn().unwrap();
    let actor = ada.resolve(PATH).unwrap();
    actor.tell(&PANIC).unwrap();
    assert_eq!(actor.ask(&0_u64, LONG).await, Ok(1_u64));
    assert_eq!((ada.stats().dead_letters_total(), ada.stats().actor_restarts), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn handler_that_panics_before_it_returns_its_future_restarts_too() {
    struct Eager;

    impl Actor<u64> for Eager {
        fn receive(&mut self, number: u64, cx: &mut Context) -> impl Future<Output = ()> + Send {
            if number == PANIC {
                resume_unwind(Box::new("planned"));
            }
            cx.reply(&number).unwrap();
            std::future::ready(())
        }
    }

    let (ada, _) = pair().await;
    ada.restarting(PATH, || Eager).accept::<u64>().spawn().unwrap();
    let actor = ada.resolve(PATH).unwrap();
    assert_eq!(actor.ask::<_, u64>(&PANIC, LONG).await, Err(AskError::Failed(Reason::Panicked)));
    assert_eq!(actor.ask(&7_u64, LONG).await, Ok(7_u64));

    // An actor without restarts stops, and accounts for its queue.
    let plain = ada.spawn("/user/plain", Eager).unwrap();
    for number in [PANIC, 7] {
        ada.resolve(plain.path()).unwrap().tell(&number).unwrap();
    }
    plain.stopped().await;
    assert!(!ada.directory().contains("/user/plain"));
    assert_eq!(ada.stats().dead_letters_for(Reason::ActorStopped), 1);
}

#[cfg(feature = "store")]
#[tokio::test]
async fn journal_repeats_its_record_after_a_restart_and_keeps_the_order() {
    struct Reader(Arc<AtomicU32>, Box<dyn Fn(u64) + Send>);

    impl Actor<u64> for Reader {
        async fn receive(&mut self, number: u64, _: &mut Context) {
            if self.0.fetch_add(1, Ordering::Relaxed) == 2 {
                resume_unwind(Box::new("planned"));
            }
            (self.1)(number);
        }
    }

    let node = Net::Mem(InProcessNetwork::new()).node().await;
    let ((record, mut seen), calls) = (collector(), Arc::default());
    let factory = move || Reader(Arc::clone(&calls), Box::new(record.clone()));
    node.restarting(PATH, factory).accept::<u64>().spawn().unwrap();
    let journal = node.journal::<u64>("numbers", &Store::in_memory()).unwrap();
    journal.append_all(&[1, 2, 3, 4, 5]).await.unwrap();
    let _follower = journal.follow(&node.resolve(PATH).unwrap()).named("reader").start().unwrap();
    assert_eq!(seen.take(5).await, [1, 2, 3, 4, 5]);
}

/// Guarantee: restart-limit.
#[tokio::test(start_paused = true)]
async fn actor_stops_at_its_limit() {
    for (limit, failure) in [(0, PANIC), (2, PANIC), (2, ERROR)] {
        let (ada, bob) = pair().await;
        let builder = restarting(&ada, &clumsy(0).0).restart_on_error();
        builder.max_restarts(limit).spawn().unwrap();
        let remote = bob.resolve(ada.path(PATH)).unwrap();
        let watch = tokio::spawn(remote.watch().into_future());
        sleep(Duration::from_secs(1)).await;
        for _ in 0..=limit {
            remote.tell(&failure).unwrap();
        }
        assert_eq!(within("the end", watch).await.unwrap().unwrap().cause, Cause::Panicked);
        assert_eq!(ada.stats().actor_restarts, u64::from(limit));
    }
}

#[tokio::test(start_paused = true)]
async fn error_restarts_only_on_request_and_a_restart_ends_the_timers() {
    for restarts in [false, true] {
        let (ada, _) = pair().await;
        let (clumsy, mut seen) = clumsy(0);
        let builder = restarting(&ada, &clumsy);
        if restarts { builder.restart_on_error() } else { builder }.spawn().unwrap();
        let actor = ada.resolve(PATH).unwrap();
        actor.tell(&START_TIMER).unwrap();
        actor.tell(&ERROR).unwrap();
        assert_eq!(actor.ask(&0_u64, LONG).await, Ok(if restarts { 1_u64 } else { 2 }));
        sleep(LONG).await;
        assert_eq!(seen.drain().contains(&TICK), !restarts);
    }
}

#[tokio::test(start_paused = true)]
async fn stop_and_shutdown_interrupt_the_delay() {
    for is_shutdown in [false, true] {
        let (ada, _) = pair().await;
        let builder = restarting(&ada, &clumsy(u32::MAX).0);
        let actor = builder.restart_delay(Duration::MAX, Duration::MAX).spawn().unwrap();
        ada.resolve(PATH).unwrap().tell(&0_u64).unwrap();
        sleep(Duration::from_secs(1)).await;
        let start = Instant::now();
        if is_shutdown {
            assert_eq!(ada.shutdown(LONG).await.unhandled, 1);
        } else {
            actor.stop();
        }
        within("the stop", actor.stopped()).await;
        assert!(start.elapsed() < Duration::from_secs(5));
        assert_eq!(ada.stats().dead_letters_for(Reason::ActorStopped), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn unregistered_actor_stops_retrying_its_start() {
    let (ada, _) = pair().await;
    let actor = restarting(&ada, &clumsy(u32::MAX).0).spawn().unwrap();
    sleep(Duration::from_secs(5)).await;
    ada.unregister(PATH).unwrap();
    within("the stop", actor.stopped()).await;
}

/// Guarantee: singleton-panic.
#[tokio::test(start_paused = true)]
async fn singleton_gets_a_new_run_instead_of_a_restart() {
    let (ada, _) = pair().await;
    let (record, mut runs) = collector();
    let (clumsy, _) = clumsy(0);
    let singleton = ada.singleton_with("clumsy", move |node, run| {
        record(run.number);
        let clumsy = clumsy.clone();
        node.restarting(run.path, move || Fallible(clumsy.clone())).accept::<u64>().spawn()
    });
    singleton.start().unwrap();
    assert!(ada.group("clumsy").ask_any::<_, u64>(&PANIC, LONG).await.is_err());
    assert!(runs.next().await < runs.next().await);
    assert_eq!(ada.stats().actor_restarts, 0);
}

fn clumsy(failing_starts: u32) -> (Clumsy, Collected<u64>) {
    let (record, seen) = collector();
    (Clumsy { record: Arc::new(record), starts: Arc::default(), failing_starts, count: 0 }, seen)
}

fn restarting(node: &Node, clumsy: &Clumsy) -> ActorBuilder<u64, Restarting<Fallible<Clumsy>>> {
    let clumsy = clumsy.clone();
    node.restarting(PATH, move || Fallible(clumsy.clone())).accept::<u64>()
}

/// Starts a cluster of one node, and a second node.
async fn pair() -> (Node, Node) {
    let net = Net::Mem(InProcessNetwork::new());
    let ada = net.builder().single_node().start().await.unwrap();
    ada.cluster().when_up().await.unwrap();
    (ada, net.node().await)
}
