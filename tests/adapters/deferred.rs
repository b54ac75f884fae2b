//! Tests of actors that keep an ask, and answer it while they handle a later message.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use actix::{Arbiter, Handler, ResponseFuture};
use ractor::{Actor, ActorProcessingErr, ActorRef, ActorRuntime, RpcReplyPort};
use serde::{Deserialize, Serialize};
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
    Ignore(adapter::ractor::Received<String>),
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
        _: ActorRef<Command>,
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
            Command::Ignore(text) => drop(text),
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

fn spawn() -> ActorRef<Command> {
    ActorRuntime::spawn_instant(None, RactorGate, ()).unwrap().0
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
    let gates = adapter::entities(|_| spawn()).answer(Command::Wait).answer(Command::Open);
    gates.on(&node, "gate").shards(16).start().unwrap();
    check_gate(&node).await;

    let gate = node.entity("gate", "a");
    let started = Instant::now();
    for _ in 0..100 {
        gate.tell(&Wait).unwrap();
    }
    assert_eq!(gate.ask::<_, u64>(&Open, TIMEOUT).await, Ok(100));
    assert!(started.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn tells_behind_a_slow_failing_ractor_handler_become_dead_letters() {
    let node = start_alone().await;
    let gates = adapter::entities(|_| spawn()).answer(Command::FailAfter).answer(Command::Sleep);
    gates.accept(Command::Ignore).on(&node, "gate").shards(16).start().unwrap();
    let gate = node.entity("gate", "a");
    // A slow handler that succeeds causes no dead letter.
    for (is_failing, lost) in [(false, 0), (true, 4)] {
        gate.ask::<_, ()>(&Sleep(1), TIMEOUT).await.unwrap();
        if is_failing { gate.tell(&200_u64) } else { gate.tell(&Sleep(200)) }.unwrap();
        for _ in 0..3 {
            gate.tell(&Sleep(1)).unwrap();
        }
        gate.tell(&String::new()).unwrap();
        sleep(Duration::from_secs(1)).await;
        assert_eq!(node.stats().dead_letters_total(), lost);
    }
}

#[tokio::test]
async fn actix_entity_answers_while_it_handles_a_later_message() {
    let node = start_alone().await;
    let arbiter = run_in_system(Arbiter::current).await;
    let spawn = move |_| actix::Actor::start_in_arbiter(&arbiter, |_| ActixGate::default());
    let gates = adapter::entities(spawn).accept::<Wait>().accept::<Open>();
    gates.on(&node, "gate").shards(16).start().unwrap();
    check_gate(&node).await;
}

#[tokio::test(start_paused = true)]
async fn kept_reply_ports_do_not_use_up_the_capacity_of_a_ractor_actor() {
    let node = start_alone().await;
    let gate = adapter::ractor(&spawn()).answer(Command::Wait).answer(Command::Sleep);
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
    gate.send(&Wait).await.unwrap();
    sleep(timeout * 10).await;
    assert_eq!(gate.ask::<_, u64>(&Open, TIMEOUT).await, Ok(1));

    gate.tell(&Sleep(3_600_000)).unwrap();
    sleep(timeout * 2).await;
    gate.ask::<_, u64>(&Open, TIMEOUT).await.unwrap_err();
    assert_eq!(gate.ask::<_, u64>(&Open, TIMEOUT).await, Ok(0));
    assert_eq!(spawned.load(Ordering::SeqCst), 2);
}
