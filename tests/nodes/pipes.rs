//! Tests of pipes, and of timers with a local message.

use std::future::{pending, ready};
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use tellwire::event::Reason;
use tellwire::node::{EffectError, Reply, TypedActor};
use tellwire::prelude::*;
use tellwire::transport::InProcessNetwork;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::common::{Collected, LONG, Net, collector};

const SECOND: Duration = Duration::from_secs(1);
const CAPACITY: usize = 8;

/// Code that the actor runs as a handler.
struct Run(Box<dyn FnOnce(&mut Context) + Send>);
/// Blocks the handler until the sender is used or dropped.
struct Block(oneshot::Receiver<()>);
#[derive(Clone)]
struct Output(u32);
/// Panics when it is dropped. Its handler never returns.
struct Fragile;

impl Drop for Fragile {
    fn drop(&mut self) {
        resume_unwind(Box::new("planned"));
    }
}

tellwire::protocol! {
    Piping, trait PipingActor {
        run(local): Run,
        block(local): Block,
        output(local): Output,
        fragile(local): Fragile,
        never(later): () => (),
        early(later): bool => (),
    }
}

struct Piper(Arc<dyn Fn(u32) + Send + Sync>);

impl PipingActor for Piper {
    async fn run(&mut self, Run(run): Run, cx: &mut Context) -> Result<(), BoxError> {
        run(cx);
        Ok(())
    }

    async fn block(&mut self, Block(until): Block, _: &mut Context) -> Result<(), BoxError> {
        Ok(until.await?)
    }

    async fn output(&mut self, Output(number): Output, _: &mut Context) -> Result<(), BoxError> {
        (self.0)(number);
        Ok(())
    }

    async fn fragile(&mut self, _held: Fragile, _: &mut Context) -> Result<(), BoxError> {
        pending().await
    }

    async fn never(&mut self, (): (), _held: Reply<()>, _: &mut Context) -> Result<(), BoxError> {
        pending().await
    }

    async fn early(
        &mut self,
        fails: bool,
        reply: Reply<()>,
        _: &mut Context,
    ) -> Result<(), BoxError> {
        reply.send(&())?;
        if fails { resume_unwind(Box::new("planned")) } else { pending().await }
    }

    async fn on_stop(&mut self, cx: &mut Context) {
        if cx.path().name() == "bystander" {
            sleep(SECOND / 100).await;
            (self.0)(0);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn outputs_arrive_in_the_order_of_completion() {
    let (_node, actor, mut outputs) = piper().await;
    for seconds in [3, 1, 2] {
        pipe(&actor, after(seconds));
    }
    actor.tell_local(Output(0)).unwrap();
    assert_eq!(outputs.take(4).await, [0, 1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn future_runs_while_a_handler_waits_for_it() {
    let (_node, actor, mut outputs) = piper().await;
    let (unblock, until) = oneshot::channel();
    pipe(&actor, async {
        let output = after(1).await;
        unblock.send(()).unwrap();
        output
    });
    actor.tell_local(Block(until)).unwrap();
    assert_eq!(outputs.next().await, 1);
}

#[tokio::test(start_paused = true)]
async fn panic_of_a_future_restarts_the_actor_and_drops_the_others() {
    let (node, actor, mut outputs) = piper().await;
    pipe(&actor, after(2));
    pipe(&actor, async { resume_unwind(Box::new(after(1).await)) });
    sleep(LONG).await;
    assert!(outputs.drain().is_empty());
    assert_eq!((node.stats().actor_restarts, node.stats().dead_letters_total()), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn future_is_dropped_before_the_actor_has_stopped() {
    let (_node, actor, _) = piper().await;
    let (held, mut released) = oneshot::channel::<()>();
    pipe(&actor, async move {
        let _held = held;
        pending().await
    });
    run(&actor, Context::stop);
    actor.stopped().await;
    assert_eq!(released.try_recv(), Err(oneshot::error::TryRecvError::Closed));
    assert_eq!(actor.tell_local(Output(0)), Err(TellError::Stopped));
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_futures_and_reports_the_rest() {
    for (seconds, unhandled) in [(2, 0), (100, 1)] {
        let (node, actor, mut outputs) = piper().await;
        pipe(&actor, after(1));
        pipe(&actor, after(seconds));
        assert_eq!(node.shutdown(10 * SECOND).await.unhandled, unhandled);
        assert_eq!(outputs.drain().len() as u64, 2 - unhandled);
    }
}

#[tokio::test(start_paused = true)]
async fn pending_futures_are_bounded() {
    let (_node, actor, mut outputs) = piper().await;
    let (record, mut results) = collector();
    for _ in 0..2 {
        let record = record.clone();
        run(&actor, move |cx| {
            record((0..=CAPACITY).map(|_| Piping::pipe(cx, ready(Output(0)))).collect::<Vec<_>>());
        });
        let mut results = results.next().await;
        assert_eq!(results.pop(), Some(Err(EffectError::TooManyPipes { limit: CAPACITY })));
        assert!(results.iter().all(Result::is_ok));
        outputs.take(CAPACITY).await;
    }
}

#[tokio::test(start_paused = true)]
async fn timer_with_a_local_message_repeats_and_can_be_replaced() {
    let (_node, actor, mut outputs) = piper().await;
    run(&actor, |cx| Piping::start_timer(cx, "t", Schedule::every(SECOND), Output(1)).unwrap());
    assert_eq!(outputs.take(3).await, [1, 1, 1]);
    run(&actor, |cx| Piping::start_timer(cx, "t", Schedule::after(SECOND), Output(2)).unwrap());
    sleep(LONG).await;
    assert_eq!(outputs.drain(), [2]);
}

#[tokio::test(start_paused = true)]
async fn local_messages_wait_for_capacity_and_are_accounted_for() {
    let (node, actor, _) = piper().await;
    let (unblock, until) = oneshot::channel();
    actor.tell_local(Block(until)).unwrap();
    sleep(SECOND).await;
    for _ in 0..CAPACITY {
        actor.tell_local(Output(0)).unwrap();
    }
    assert_eq!(actor.tell_local(Output(0)), Err(TellError::Full));
    let (sent, ()) = tokio::join!(actor.send_local(Output(0)), async {
        sleep(SECOND).await;
        actor.stop();
        unblock.send(()).unwrap();
    });
    assert_eq!(sent, Err(TellError::Stopped));
    assert_eq!(node.stats().dead_letters_for(Reason::ActorStopped), CAPACITY as u64);
}

#[tokio::test(start_paused = true)]
async fn endless_future_leaves_time_for_the_stop_hooks() {
    let (node, actor, _) = piper().await;
    let (record, mut stops) = collector();
    let factory = move || Piper(Arc::new(record.clone()));
    node.serve(Piping, "/user/bystander", factory).spawn().unwrap();
    pipe(&actor, pending());
    assert_eq!(node.shutdown(10 * SECOND).await.unhandled, 1);
    assert_eq!(stops.drain(), [0]);
}

#[tokio::test(start_paused = true)]
async fn outputs_whose_destructors_panic_do_not_abort_the_stop() {
    let (node, actor, _) = piper().await;
    let (unblock, until) = oneshot::channel();
    run(&actor, |cx| {
        cx.spawn("child", async |(): (), _: &mut Context| {}).unwrap();
        for _ in 0..4 {
            Piping::pipe(cx, ready(Fragile)).unwrap();
        }
    });
    actor.tell_local(Block(until)).unwrap();
    sleep(SECOND).await;
    actor.stop();
    unblock.send(()).unwrap();
    actor.stopped().await;
    assert!(!node.directory().contains("/user/piper/child"));
    assert!(!node.directory().contains("/user/piper"));
}

#[tokio::test(start_paused = true)]
async fn interrupted_and_queued_local_messages_are_reported_although_destructors_panic() {
    let (node, actor, _) = piper().await;
    for _ in 0..3 {
        actor.tell_local(Fragile).unwrap();
    }
    actor.tell_local(Output(0)).unwrap();
    assert_eq!(node.shutdown(SECOND).await.unhandled, 4);
}

#[tokio::test(start_paused = true)]
async fn local_message_whose_handler_panics_is_one_dead_letter() {
    let (node, actor, mut outputs) = piper().await;
    run(&actor, |_| resume_unwind(Box::new("planned")));
    actor.tell_local(Output(0)).unwrap();
    outputs.next().await;
    assert_eq!(node.stats().dead_letters_for(Reason::Panicked), 1);
    assert_eq!(node.stats().dead_letters_total(), 1);
}

#[tokio::test(start_paused = true)]
async fn interrupted_later_ask_is_reported() {
    let (node, actor, _) = piper().await;
    let (answer, report) = tokio::join!(actor.ask(&(), LONG), async {
        sleep(SECOND).await;
        node.shutdown(4 * SECOND).await
    });
    assert!(answer.is_err());
    assert_eq!(report.unhandled, 1);
}

#[tokio::test(start_paused = true)]
async fn answered_later_ask_is_no_dead_letter_after_a_panic_or_an_interruption() {
    let (node, actor, _) = piper().await;
    for fails in [true, false] {
        assert_eq!(actor.ask(&fails, LONG).await, Ok(()));
    }
    node.shutdown(SECOND).await;
    assert_eq!(node.stats().dead_letters_total(), 0);
}

#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn entity_has_neither_pipes_nor_children() {
    let node = Net::Mem(InProcessNetwork::new()).builder().single_node().start().await.unwrap();
    let handler = async |_: &mut u32, (): (), cx: &mut Context| {
        let piped = Piping::pipe(cx, after(1));
        let child = cx.spawn("child", async |(): (), _: &mut Context| {});
        let has_no_child = matches!(child, Err(tellwire::node::RegisterError::InEntity));
        cx.reply(&(piped == Err(EffectError::InEntity) && has_no_child))
    };
    node.entities_with("piper", 0, handler).in_memory().start().unwrap();
    assert_eq!(node.entity("piper", "ada").ask(&(), LONG).await, Ok(true));
}

async fn piper() -> (Node, TypedActor<Piping>, Collected<u32>) {
    let net = Net::Mem(InProcessNetwork::new());
    let node = net.node_with(|settings| settings.inbound.mailbox_capacity = CAPACITY).await;
    let (record, outputs) = collector();
    let factory = move || Piper(Arc::new(record.clone()));
    let actor = node.serve(Piping, "/user/piper", factory).spawn().unwrap();
    (node, actor, outputs)
}

fn run(actor: &TypedActor<Piping>, handler: impl FnOnce(&mut Context) + Send + 'static) {
    actor.tell_local(Run(Box::new(handler))).unwrap();
}

fn pipe(actor: &TypedActor<Piping>, future: impl Future<Output = Output> + Send + 'static) {
    run(actor, |cx| Piping::pipe(cx, future).unwrap());
}

async fn after(seconds: u32) -> Output {
    sleep(seconds * SECOND).await;
    Output(seconds)
}
