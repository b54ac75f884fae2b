//! Tests of actors that keep an ask, and answer it while they handle a later message.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use actix::{
    ActorContext, ActorFutureExt, Arbiter, AtomicResponse, Handler, ResponseFuture, WrapFuture,
};
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use serde::{Deserialize, Serialize};
use tellwire::adapter::ractor::{Placeholder, Received, Spawned};
use tellwire::{Node, adapter};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::actix_actors::run_in_system;
use crate::{Sleep, TIMEOUT, start_alone};

/// Is answered when the gate opens.
#[derive(Serialize, Deserialize, actix::Message)]
#[rtype(result = "()")]
struct Wait;

/// Answers all waiting asks. The reply is their number.
#[derive(Serialize, Deserialize, actix::Message)]
#[rtype(result = "u64")]
struct Open;

tellwire::remote_messages! {
    table GATE, codec = tellwire::codec::Bincode;
    "gate.v1.Wait" => Wait,
    "gate.v1.Open" => Open,
}

enum Command {
    Wait(Wait, RpcReplyPort<()>),
    Open(Open, RpcReplyPort<u64>),
    Sleep(Sleep, RpcReplyPort<()>),
    FailAfter(u64, RpcReplyPort<()>),
    PanicAfter(Received<u32>),
    /// Makes the actor send itself a `Tick`.
    Schedule(Received<u8>),
    /// Takes the given milliseconds, and fails if they are the maximum.
    Tick(u8),
    /// Makes the actor send itself two `Sleep` messages.
    ScheduleSleep(Received<u16>),
    Placeholder(Placeholder),
}

struct RactorGate;

impl Actor for RactorGate {
    type Msg = Command;
    type State = Vec<RpcReplyPort<()>>;
    type Arguments = ();

    async fn pre_start(
        &self,
        _: ActorRef<Command>,
        (): (),
    ) -> Result<Self::State, ActorProcessingErr> {
        Ok(Vec::new())
    }

    async fn handle(
        &self,
        myself: ActorRef<Command>,
        command: Command,
        waiting: &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        match command {
            Command::Wait(Wait, port) => waiting.push(port),
            Command::Open(Open, port) => {
                port.send(waiting.len() as u64)?;
                waiting.drain(..).try_for_each(|port| port.send(()))?;
            }
            Command::Sleep(Sleep(millis), port) => {
                sleep(Duration::from_millis(millis)).await;
                port.send(())?;
            }
            Command::FailAfter(millis, _port) => {
                sleep(Duration::from_millis(millis)).await;
                return Err("the database is down".into());
            }
            Command::PanicAfter(millis) => {
                sleep(Duration::from_millis(millis.into_inner().into())).await;
                panic!("the database is down");
            }
            Command::Schedule(millis) => myself.send_message(Command::Tick(*millis)).unwrap(),
            Command::Tick(millis) => {
                sleep(Duration::from_millis(millis.into())).await;
                if millis == u8::MAX {
                    return Err("the database is down".into());
                }
            }
            Command::ScheduleSleep(millis) => {
                for _ in 0..2 {
                    let (port, slept) = oneshot::channel();
                    let command = Command::Sleep(Sleep((*millis).into()), port.into());
                    myself.send_message(command).unwrap();
                    tokio::spawn(slept);
                }
            }
            Command::Placeholder(_) => unreachable!("the adapter replaces each placeholder"),
        }
        Ok(())
    }
}

#[derive(Default)]
struct ActixGate(Vec<oneshot::Sender<()>>);

impl actix::Actor for ActixGate {
    type Context = actix::Context<Self>;
}

impl Handler<Wait> for ActixGate {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _: Wait, _: &mut Self::Context) -> Self::Result {
        let (sender, opened) = oneshot::channel();
        self.0.push(sender);
        Box::pin(async { drop(opened.await) })
    }
}

impl Handler<Open> for ActixGate {
    type Result = u64;

    fn handle(&mut self, _: Open, _: &mut Self::Context) -> u64 {
        self.0.drain(..).count() as u64
    }
}

/// Blocks the actor for the given milliseconds, and then stops the actor.
impl Handler<Sleep> for ActixGate {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, Sleep(millis): Sleep, _: &mut Self::Context) -> Self::Result {
        let slept = sleep(Duration::from_millis(millis)).into_actor(self);
        AtomicResponse::new(Box::pin(slept.map(|(), _, cx: &mut Self::Context| cx.stop())))
    }
}

fn spawn() -> Spawned<Command> {
    adapter::ractor::spawn(None, RactorGate, (), Command::Placeholder).unwrap()
}

fn host_ractor_gates(node: &Node) {
    let gates = adapter::entities(|_| spawn()).answer(Command::Wait).answer(Command::Open);
    let gates = gates.answer(Command::FailAfter).accept(Command::PanicAfter);
    gates.accept(Command::Schedule).on(node, "gate").shards(16).start().unwrap();
}

async fn host_actix_gates(node: &Node) {
    let arbiter = run_in_system(Arbiter::current).await;
    let start = move |_| adapter::actix::start(&arbiter, |_| ActixGate::default());
    let gates = adapter::entities(start).accept::<Wait>().accept::<Open>().accept::<Sleep>();
    gates.on(node, "gate").shards(16).start().unwrap();
}

/// Sends `count` tells and an ask, and checks that one actor gets all of them.
async fn check_all_arrive(node: &Node, count: u64) {
    let gate = node.entity("gate", "a");
    for _ in 0..count {
        gate.send(&Wait).await.unwrap();
    }
    assert_eq!(gate.ask::<_, u64>(&Open, TIMEOUT).await, Ok(count));
}

async fn check_gate(node: &Node) {
    let gate = node.entity("gate", "a");
    assert_eq!(gate.ask::<_, u64>(&Open, TIMEOUT).await, Ok(0));
    let mut waits = JoinSet::new();
    for _ in 0..100 {
        let gate = gate.clone();
        waits.spawn(async move { gate.ask::<_, ()>(&Wait, TIMEOUT).await });
    }
    let mut opened = 0;
    while opened < 100 {
        tokio::task::yield_now().await;
        opened += gate.ask::<_, u64>(&Open, TIMEOUT).await.unwrap();
    }
    assert_eq!(waits.join_all().await, vec![Ok(()); 100]);
}

#[tokio::test(start_paused = true)]
async fn ractor_entity_answers_while_it_handles_a_later_message() {
    let node = start_alone().await;
    host_ractor_gates(&node);
    check_gate(&node).await;

    // The actor keeps more asks than may be in flight.
    let started = Instant::now();
    check_all_arrive(&node, 1_100).await;
    assert!(started.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn next_ractor_actor_gets_the_messages_behind_a_slow_failing_handler() {
    let node = start_alone().await;
    host_ractor_gates(&node);
    let gate = node.entity("gate", "a");
    gate.send(&200_u64).await.unwrap();
    check_all_arrive(&node, 5).await;
    gate.send(&200_u32).await.unwrap();
    check_all_arrive(&node, 5).await;
    assert_eq!(node.stats().dead_letters_total(), 0);
}

#[tokio::test(start_paused = true)]
async fn own_message_of_a_ractor_actor_does_not_end_a_turn() {
    let node = start_alone().await;
    host_ractor_gates(&node);
    let gate = node.entity("gate", "a");
    // The second `Schedule` waits behind the first `Tick`, and the failing message behind the next.
    gate.send(&100_u8).await.unwrap();
    gate.send(&100_u8).await.unwrap();
    gate.send(&200_u64).await.unwrap();
    check_all_arrive(&node, 5).await;
}

#[tokio::test(start_paused = true)]
async fn own_message_of_the_same_variant_does_not_end_a_turn() {
    let node = start_alone().await;
    let gates = adapter::entities(|_| spawn()).answer(Command::Wait).answer(Command::Open);
    // A forwarded `Sleep` fails, because its reply port is closed.
    let failing = |millis: u64, _: RpcReplyPort<()>| {
        Command::Sleep(Sleep(millis), oneshot::channel().0.into())
    };
    let gates = gates.accept(Command::ScheduleSleep).answer(failing);
    gates.on(&node, "gate").shards(16).start().unwrap();
    let gate = node.entity("gate", "a");
    // The failing message waits behind the actor's own messages.
    gate.send(&100_u16).await.unwrap();
    gate.send(&200_u64).await.unwrap();
    check_all_arrive(&node, 5).await;
}

#[tokio::test(start_paused = true)]
async fn direct_message_of_the_same_variant_does_not_end_a_permit() {
    let node = start_alone().await;
    let gate = spawn();
    let (port, slept) = oneshot::channel();
    gate.actor_ref().send_message(Command::Tick(100)).unwrap();
    gate.actor_ref().send_message(Command::Sleep(Sleep(1), port.into())).unwrap();
    let path = gate.into_builder().answer(Command::Sleep).register(&node, "/user/gate").unwrap();
    node.resolve(path).unwrap().tell(&Sleep(3_600_000)).unwrap();
    slept.await.unwrap();
    assert_eq!(node.shutdown(Duration::from_secs(1)).await.unhandled, 1);
}

#[tokio::test(start_paused = true)]
async fn ractor_actor_fails_if_other_messages_share_the_variant_of_the_placeholder() {
    let gate = adapter::ractor::spawn(None, RactorGate, (), |_| Command::Tick(0)).unwrap();
    gate.actor_ref().send_message(Command::Tick(1)).unwrap();
    gate.actor_ref().wait(Some(TIMEOUT)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn tell_behind_a_failing_own_message_of_a_ractor_actor_is_a_dead_letter() {
    let node = start_alone().await;
    host_ractor_gates(&node);
    let gate = node.entity("gate", "a");
    gate.send(&u8::MAX).await.unwrap();
    gate.send(&Wait).await.unwrap();
    check_all_arrive(&node, 5).await;
    assert_eq!(node.stats().dead_letters_total(), 1);
}

#[tokio::test]
async fn actix_entity_answers_while_it_handles_a_later_message() {
    let node = start_alone().await;
    host_actix_gates(&node).await;
    check_gate(&node).await;
    check_all_arrive(&node, 100).await;
}

#[tokio::test]
async fn next_actix_actor_gets_the_messages_behind_a_slow_stopping_handler() {
    let node = start_alone().await;
    host_actix_gates(&node).await;
    let gate = node.entity("gate", "a");
    assert_eq!(gate.ask::<_, u64>(&Open, TIMEOUT).await, Ok(0));
    let stopped = gate.ask::<_, ()>(&Sleep(200), TIMEOUT);
    let (stopped, ()) = tokio::join!(stopped, check_all_arrive(&node, 5));
    assert_eq!(stopped, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn spawned_ractor_actor_keeps_more_asks_than_its_capacity() {
    let node = start_alone().await;
    let gate = spawn().into_builder().answer(Command::Wait).answer(Command::Open);
    let gate = node.resolve(gate.capacity(2).register(&node, "/user/gate").unwrap()).unwrap();
    for _ in 0..10 {
        gate.tell(&Wait).unwrap();
    }
    assert_eq!(gate.ask::<_, u64>(&Open, TIMEOUT).await, Ok(10));
}

#[tokio::test(start_paused = true)]
async fn kept_reply_ports_do_not_use_up_the_capacity_of_a_ractor_actor() {
    let node = start_alone().await;
    let gate = adapter::ractor(spawn().actor_ref()).answer(Command::Wait).answer(Command::Sleep);
    let path = gate.answer(Command::Open).capacity(2).register(&node, "/user/gate").unwrap();
    let gate = node.resolve(path).unwrap();
    for _ in 0..10 {
        gate.tell(&Wait).unwrap();
        gate.ask::<_, ()>(&Sleep(1), TIMEOUT).await.unwrap();
    }
    assert_eq!(gate.ask::<_, u64>(&Open, TIMEOUT).await, Ok(10));
}

#[tokio::test(start_paused = true)]
async fn turn_timeout_ends_a_hanging_ractor_handler_but_not_a_kept_ask() {
    let node = start_alone().await;
    let spawned = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&spawned);
    let gates = adapter::entities(move |_| {
        counter.fetch_add(1, Ordering::SeqCst);
        spawn()
    });
    let gates = gates.answer(Command::Wait).answer(Command::Open).answer(Command::Sleep);
    let timeout = Duration::from_secs(1);
    gates.on(&node, "gate").shards(16).turn_timeout(timeout).start().unwrap();
    let gate = node.entity("gate", "a");
    for _ in 0..2 {
        gate.send(&Wait).await.unwrap();
        sleep(timeout * 10).await;
    }
    assert_eq!(gate.ask::<_, u64>(&Open, TIMEOUT).await, Ok(2));

    gate.tell(&Sleep(3_600_000)).unwrap();
    sleep(timeout * 2).await;
    assert_eq!(gate.ask::<_, u64>(&Open, TIMEOUT).await, Ok(0));
    assert_eq!(spawned.load(Ordering::SeqCst), 2);
}
