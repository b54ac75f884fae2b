//! Tests of the ractor adapter.

use std::sync::Arc;

use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort, SupervisionEvent};
use tellwire::adapter;
use tellwire::adapter::ractor::{Placeholder, Received};
use tellwire::event::Reason;
use tellwire::node::{AskError, RegisterError};
use tokio::sync::mpsc;

use crate::{
    Add, Close, Count, Sleep, TIMEOUT, Till, check_shutdown_counts_unhandled,
    check_shutdown_drains, exercise_actor, start, wait_until_watched, with_timeout,
};

pub(crate) enum TillMsg {
    Add(Received<Add>),
    Sleep(Received<Sleep>),
    Count(Count, RpcReplyPort<Result<u32, String>>),
    Close(Close, RpcReplyPort<()>),
    Placeholder(Placeholder),
}

pub(crate) struct RactorTill(pub(crate) mpsc::UnboundedSender<String>);

impl Actor for RactorTill {
    type Msg = TillMsg;
    type State = Till;
    type Arguments = Till;

    async fn pre_start(
        &self,
        _: ActorRef<TillMsg>,
        till: Till,
    ) -> Result<Till, ActorProcessingErr> {
        Ok(till)
    }

    async fn handle(
        &self,
        myself: ActorRef<TillMsg>,
        message: TillMsg,
        till: &mut Till,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            TillMsg::Add(add) => till.add(add.0),
            TillMsg::Sleep(sleep) => sleep.run(till).await,
            TillMsg::Count(Count { at_most }, reply) => reply.send(till.count(at_most))?,
            TillMsg::Close(Close { in_panic: true }, _) => panic!("panic requested by the test"),
            TillMsg::Close(_, reply) => {
                reply.send(())?;
                myself.stop(None);
            }
            TillMsg::Placeholder(_) => unreachable!("the adapter replaces each placeholder"),
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<TillMsg>,
        event: SupervisionEvent,
        _: &mut Till,
    ) -> Result<(), ActorProcessingErr> {
        if let SupervisionEvent::ActorTerminated(_, _, Some(reason)) = event {
            self.0.send(reason)?;
        }
        Ok(())
    }
}

async fn spawn() -> (ActorRef<TillMsg>, mpsc::UnboundedReceiver<String>) {
    let (sender, terminations) = mpsc::unbounded_channel();
    (Actor::spawn(None, RactorTill(sender), Till::default()).await.unwrap().0, terminations)
}

/// Guarantee: adapted-actors.
#[tokio::test]
async fn registered_ractor_actor_handles_remote_messages() {
    let ada = start().await;
    let (till, _terminations) = spawn().await;
    let till = adapter::ractor(&till).accept(TillMsg::Add).answer(TillMsg::Count).capacity(10);
    let path = till.answer(TillMsg::Close).register(&ada, "/user/till").unwrap();
    exercise_actor(&ada, path).await;
}

#[tokio::test]
async fn ractor_handler_panic_fails_ask_immediately() {
    let ada = start().await;
    let bob = start().await;
    let (till, _terminations) = spawn().await;
    let path = adapter::ractor(&till).answer(TillMsg::Close).register(&ada, "/user/till").unwrap();
    let remote = bob.resolve(path).unwrap();
    let answer = with_timeout(remote.ask::<_, ()>(&Close { in_panic: true }, TIMEOUT)).await;
    assert_eq!(answer, Err(AskError::Failed(Reason::NoReply)));
}

#[tokio::test]
async fn shutdown_waits_for_ractor_actors() {
    let ada = start().await;
    let till = Till::default();
    let (sender, _terminations) = mpsc::unbounded_channel();
    let sleeps = Arc::clone(&till.sleeps);
    let (till, _) = Actor::spawn(None, RactorTill(sender), till).await.unwrap();
    let path = adapter::ractor(&till).accept(TillMsg::Sleep).register(&ada, "/user/till").unwrap();
    check_shutdown_drains(&ada, path, &sleeps).await;
}

#[tokio::test]
async fn shutdown_counts_unhandled_ractor_messages() {
    let ada = start().await;
    let (till, _terminations) = spawn().await;
    let path = adapter::ractor(&till).accept(TillMsg::Sleep).register(&ada, "/user/till").unwrap();
    check_shutdown_counts_unhandled(&ada, path).await;
}

#[tokio::test]
async fn registration_rejects_missing_or_duplicate_message_types() {
    let ada = start().await;
    let (till, _terminations) = spawn().await;
    let nothing = adapter::ractor(&till).register(&ada, "/user/till");
    assert!(matches!(nothing, Err(RegisterError::AcceptsNothing)), "{nothing:?}");
    let twice = adapter::ractor(&till).accept(TillMsg::Add).accept(TillMsg::Add);
    let twice = twice.register(&ada, "/user/till");
    let manifest = "till.v1.Add";
    assert_eq!(twice, Err(RegisterError::AcceptedTwice { manifest }));
}

#[tokio::test]
async fn capacity_limits_messages_outstanding_at_ractor_actor() {
    let ada = start().await;
    let bob = start().await;
    let (sender, mut held) = mpsc::unbounded_channel();
    struct HoldingActor(mpsc::UnboundedSender<Received<Add>>);
    impl Actor for HoldingActor {
        type Msg = TillMsg;
        type State = ();
        type Arguments = ();
        async fn pre_start(&self, _: ActorRef<TillMsg>, (): ()) -> Result<(), ActorProcessingErr> {
            Ok(())
        }
        async fn handle(
            &self,
            _: ActorRef<TillMsg>,
            message: TillMsg,
            (): &mut (),
        ) -> Result<(), ActorProcessingErr> {
            let TillMsg::Add(add) = message else { return Ok(()) };
            Ok(self.0.send(add)?)
        }
    }
    let (actor, _) = Actor::spawn(None, HoldingActor(sender), ()).await.unwrap();
    let remote = adapter::ractor(&actor).accept(TillMsg::Add).capacity(7);
    let remote = bob.resolve(remote.register(&ada, "/user/hoarder").unwrap()).unwrap();
    for number in 0..100 {
        remote.tell(&Add(number)).unwrap();
    }
    let mut first = Vec::new();
    for _ in 0..7 {
        first.push(with_timeout(held.recv()).await.unwrap());
    }
    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    assert!(held.try_recv().is_err(), "at most seven messages should be outstanding");
    drop(first);
    assert_eq!(with_timeout(held.recv()).await.unwrap().0, 7);
}

#[tokio::test]
async fn termination_of_supervised_remote_actor_emits_event() {
    let ada = start().await;
    let bob = start().await;
    let (till, mut terminations) = spawn().await;
    let actor = ada.spawn("/user/one", async |_: Add, _: &mut tellwire::node::Context| {});
    let actor = actor.unwrap();
    let remote = bob.resolve(ada.path("/user/one")).unwrap();
    adapter::ractor::supervise(&till.get_cell(), &remote).await.unwrap();
    wait_until_watched(&remote).await;
    actor.stop();
    let reason = with_timeout(terminations.recv()).await.unwrap();
    assert_eq!(reason, format!("{}: the actor stopped", remote.path()));
}

#[tokio::test]
async fn local_node_shutdown_emits_no_supervision_event() {
    let ada = start().await;
    let bob = start().await;
    let (till, mut terminations) = spawn().await;
    let actor = ada.spawn("/user/one", async |_: Add, _: &mut tellwire::node::Context| {}).unwrap();
    let remote = bob.resolve(ada.path("/user/one")).unwrap();
    let proxy = adapter::ractor::supervise(&till.get_cell(), &remote).await.unwrap();
    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    bob.shutdown(std::time::Duration::from_secs(10)).await;
    with_timeout(proxy.wait(None)).await.unwrap();
    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    assert!(terminations.try_recv().is_err(), "{actor:?} is still running");
}
