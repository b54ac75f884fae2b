//! Tests of the kameo adapter.

use kameo::Actor;
use kameo::actor::{ActorId, ActorRef, Spawn, WeakActorRef};
use kameo::error::{ActorStopReason, Infallible};
use kameo::mailbox;
use kameo::message::{Context, Message};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::future::IntoFuture;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tellwire::Store;
use tellwire::event::Reason;
use tellwire::node::{AskError, RegisterError, ShutdownReport};
use tellwire::transport::InProcessNetwork;
use tellwire::watch::Cause;
use tellwire::{Node, adapter};
use tokio::sync::mpsc;

use crate::log::Log;
use crate::{
    Add, Close, Count, Sleep, TIMEOUT, Till, check_shutdown_counts_unhandled,
    check_shutdown_drains, exercise_actor, start, wait_until, wait_until_watched, with_timeout,
};

pub(crate) struct KameoTill {
    pub(crate) till: Till,
    /// Reports each `on_link_died` call: the linked actor's ID, and whether the actor stopped
    /// normally.
    pub(crate) links: mpsc::UnboundedSender<(ActorId, bool)>,
}

impl Actor for KameoTill {
    type Args = Self;
    type Error = Infallible;

    async fn on_start(till: Self, _: ActorRef<Self>) -> Result<Self, Infallible> {
        Ok(till)
    }

    async fn on_link_died(
        &mut self,
        _: WeakActorRef<Self>,
        id: ActorId,
        reason: ActorStopReason,
    ) -> Result<ControlFlow<ActorStopReason>, Infallible> {
        self.links.send((id, matches!(reason, ActorStopReason::Normal))).unwrap();
        Ok(ControlFlow::Continue(()))
    }
}

impl Message<Add> for KameoTill {
    type Reply = ();

    async fn handle(&mut self, Add(number): Add, _: &mut Context<Self, ()>) {
        self.till.add(number);
    }
}

impl Message<Count> for KameoTill {
    type Reply = Result<u32, String>;

    async fn handle(
        &mut self,
        count: Count,
        _: &mut Context<Self, Self::Reply>,
    ) -> Result<u32, String> {
        self.till.count(count.at_most)
    }
}

impl Message<Sleep> for KameoTill {
    type Reply = ();

    async fn handle(&mut self, sleep: Sleep, _: &mut Context<Self, ()>) {
        sleep.run(&mut self.till).await;
    }
}

impl Message<Close> for KameoTill {
    type Reply = ();

    async fn handle(&mut self, close: Close, cx: &mut Context<Self, ()>) {
        assert!(!close.in_panic, "panic requested by the test");
        cx.stop();
    }
}

fn spawn() -> (ActorRef<KameoTill>, mpsc::UnboundedReceiver<(ActorId, bool)>) {
    let (links, died) = mpsc::unbounded_channel();
    (KameoTill::spawn(KameoTill { till: Till::default(), links }), died)
}

/// Guarantee: adapted-actors.
#[tokio::test]
async fn registered_kameo_actor_handles_remote_messages() {
    let ada = start().await;
    let (till, _died) = spawn();
    let till = adapter::kameo(&till).accept::<Add>().accept::<Count>().accept::<Close>();
    let path = till.register(&ada, "/user/till").unwrap();
    exercise_actor(&ada, path).await;
}

#[tokio::test]
async fn shutdown_waits_for_kameo_actors() {
    for mailbox in [|| mailbox::bounded(64), mailbox::unbounded] {
        let ada = start().await;
        let till = Till::default();
        let (links, _died) = mpsc::unbounded_channel();
        let sleeps = Arc::clone(&till.sleeps);
        let till = KameoTill::spawn_with_mailbox(KameoTill { till, links }, mailbox());
        let path = adapter::kameo(&till).accept::<Sleep>().register(&ada, "/user/till").unwrap();
        check_shutdown_drains(&ada, path, &sleeps).await;
    }
}

/// An actor that shuts down its own node, and forwards the shutdown report.
struct ShutdownActor(Node, mpsc::UnboundedSender<ShutdownReport>);

impl Actor for ShutdownActor {
    type Args = Self;
    type Error = Infallible;

    async fn on_start(actor: Self, _: ActorRef<Self>) -> Result<Self, Infallible> {
        Ok(actor)
    }
}

impl Message<Add> for ShutdownActor {
    type Reply = ();

    async fn handle(&mut self, _: Add, _: &mut Context<Self, ()>) {
        self.1.send(self.0.shutdown(Duration::from_secs(3600)).await).unwrap();
    }
}

#[tokio::test]
async fn shutdown_does_not_wait_for_kameo_actor_that_called_it() {
    for mailbox in [|| mailbox::bounded(64), mailbox::unbounded] {
        let ada = start().await;
        let bob = start().await;
        let (report, mut reports) = mpsc::unbounded_channel();
        let actor =
            ShutdownActor::spawn_with_mailbox(ShutdownActor(ada.clone(), report), mailbox());
        let path = adapter::kameo(&actor).accept::<Add>().register(&ada, "/user/porter").unwrap();
        bob.resolve(path).unwrap().tell(&Add(1)).unwrap();
        let report = with_timeout(reports.recv()).await.unwrap();
        assert!(report.in_time && report.unhandled == 0, "{report}");
    }
}

#[tokio::test]
async fn shutdown_counts_unhandled_kameo_messages() {
    for mailbox in [|| mailbox::bounded(64), mailbox::unbounded] {
        let ada = start().await;
        let till = Till::default();
        let (links, _died) = mpsc::unbounded_channel();
        let till = KameoTill::spawn_with_mailbox(KameoTill { till, links }, mailbox());
        let path = adapter::kameo(&till).accept::<Sleep>().register(&ada, "/user/till").unwrap();
        check_shutdown_counts_unhandled(&ada, path).await;
    }
}

#[tokio::test]
async fn unhandled_count_excludes_handled_messages_with_unbounded_mailbox() {
    let ada = start().await;
    let till = Till::default();
    let (links, _died) = mpsc::unbounded_channel();
    let sleeps = Arc::clone(&till.sleeps);
    let till = KameoTill::spawn_with_mailbox(KameoTill { till, links }, mailbox::unbounded());
    let path = adapter::kameo(&till).accept::<Sleep>().register(&ada, "/user/till").unwrap();
    let remote = ada.resolve(path).unwrap();
    for millis in [[20; 32], [3_600_000; 32]].concat() {
        remote.tell(&Sleep(millis)).unwrap();
    }
    wait_until(|| sleeps.load(std::sync::atomic::Ordering::SeqCst) == 32).await;
    assert_eq!(ada.shutdown(Duration::from_millis(400)).await.unhandled, 32);
}

#[tokio::test]
async fn restarted_kameo_actor_keeps_its_path() {
    let ada = start().await;
    let bob = start().await;
    let (supervisor, _died) = spawn();
    let (links, _died) = mpsc::unbounded_channel();
    let factory = move || KameoTill { till: Till::default(), links: links.clone() };
    let till = KameoTill::supervise_with(&supervisor, factory).spawn().await;
    let till = adapter::kameo(&till).accept::<Count>().accept::<Close>();
    let remote = bob.resolve(till.register(&ada, "/user/till").unwrap()).unwrap();
    for _ in 0..3 {
        let result = with_timeout(remote.ask::<_, ()>(&Close { in_panic: true }, TIMEOUT)).await;
        assert_eq!(result, Err(AskError::Failed(Reason::NoReply)));
        let count = remote.ask::<_, Result<u32, String>>(&Count { at_most: 1 }, TIMEOUT);
        assert_eq!(with_timeout(count).await, Ok(Ok(0)));
    }
    supervisor.stop_gracefully().await.unwrap();
    wait_until(|| !ada.directory().contains("/user/till")).await;
}

/// kameo restarts such an actor, but no longer delivers messages to it.
#[tokio::test]
async fn gracefully_stopped_supervised_actor_leaves_its_group() {
    let ada = start().await;
    let (supervisor, _died) = spawn();
    let till = Till::default();
    let (links, _died) = mpsc::unbounded_channel();
    let sleeps = Arc::clone(&till.sleeps);
    let factory = move || KameoTill {
        till: Till { sleeps: Arc::clone(&till.sleeps), ..Till::default() },
        links: links.clone(),
    };
    let till = KameoTill::supervise_with(&supervisor, factory).spawn().await;
    let path = adapter::kameo(&till).accept::<Sleep>().register(&ada, "/user/till").unwrap();
    ada.group("tills").join(&path).unwrap();
    till.tell(Sleep(600)).await.unwrap();
    till.stop_gracefully().await.unwrap();
    wait_until(|| ada.group("tills").members().is_empty()).await;
    assert!(!ada.directory().contains("/user/till"));
    assert_eq!(sleeps.load(Ordering::SeqCst), 1, "the actor should have finished its work by then");
}

#[tokio::test(start_paused = true)]
async fn stop_with_supervisor_does_not_report_earlier_panic() {
    let builder = Node::builder("Tills").transport(InProcessNetwork::new());
    let ada = builder.listen("mem://ada:1").start().await.unwrap();
    let (supervisor, _died) = spawn();
    let (links, _died) = mpsc::unbounded_channel();
    let factory = move || KameoTill { till: Till::default(), links: links.clone() };
    let till = KameoTill::supervise_with(&supervisor, factory).spawn().await;
    let path = adapter::kameo(&till).accept::<Close>().register(&ada, "/user/till").unwrap();
    let remote = ada.resolve(path).unwrap();
    let watch = tokio::spawn(remote.watch().into_future());
    remote.tell(&Close { in_panic: true }).unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    supervisor.stop_gracefully().await.unwrap();
    assert_eq!(with_timeout(watch).await.unwrap().unwrap().cause, Cause::Stopped);
}

/// The cause must be correct even if the last run handled only a single message.
#[tokio::test]
async fn watcher_receives_stop_cause_of_last_run() {
    let ada = start().await;
    let bob = start().await;
    let (supervisor, _died) = spawn();
    let (links, _died) = mpsc::unbounded_channel();
    for panics in [[true, false], [false, true]] {
        for _ in 0..150 {
            let links = links.clone();
            let factory = move || KameoTill { till: Till::default(), links: links.clone() };
            let till = KameoTill::supervise_with(&supervisor, factory).restart_limit(1, TIMEOUT);
            let till = adapter::kameo(&till.spawn().await).accept::<Close>();
            let remote = bob.resolve(till.register(&ada, "/user/till").unwrap()).unwrap();
            let watch = tokio::spawn(remote.watch().into_future());
            wait_until_watched(&remote).await;
            for in_panic in panics {
                drop(with_timeout(remote.ask::<_, ()>(&Close { in_panic }, TIMEOUT)).await);
            }
            let cause = if panics[1] { Cause::Panicked } else { Cause::Stopped };
            assert_eq!(with_timeout(watch).await.unwrap().unwrap().cause, cause);
            wait_until(|| !ada.directory().contains("/user/till")).await;
        }
    }
}

#[tokio::test]
async fn record_that_panics_kameo_actor_is_parked_with_reason() {
    let ada = start().await;
    let (supervisor, _died) = spawn();
    let (links, _died) = mpsc::unbounded_channel();
    let factory = move || KameoTill { till: Till::default(), links: links.clone() };
    let till = KameoTill::supervise_with(&supervisor, factory).spawn().await;
    let path = adapter::kameo(&till).accept::<Close>().register(&ada, "/user/till").unwrap();
    let closes = ada.journal::<Close>("closes", &Store::in_memory()).unwrap();
    closes.append(&Close { in_panic: true }).await.unwrap();
    let follower = closes.follow(&ada.resolve(path).unwrap()).max_attempts(2).start().unwrap();
    assert!(with_timeout(follower.when_confirmed(1)).await);
    assert_eq!(closes.parked().await.unwrap()[0].why, "the actor panicked");
}

#[tokio::test]
async fn kameo_handler_panic_fails_ask_immediately() {
    let ada = start().await;
    let bob = start().await;
    let (till, _died) = spawn();
    let path = adapter::kameo(&till).accept::<Close>().register(&ada, "/user/till").unwrap();
    let remote = bob.resolve(path).unwrap();
    let answer = with_timeout(remote.ask::<_, ()>(&Close { in_panic: true }, TIMEOUT)).await;
    assert_eq!(answer, Err(AskError::Failed(Reason::NoReply)));
}

#[tokio::test]
async fn handler_error_on_tell_does_not_stop_kameo_actor() {
    let ada = start().await;
    let bob = start().await;
    let (till, _died) = spawn();
    let actor = adapter::kameo(&till).accept::<Add>().accept::<Count>();
    let remote = bob.resolve(actor.register(&ada, "/user/till").unwrap()).unwrap();
    remote.tell(&Add(1)).unwrap();
    remote.tell(&Count { at_most: 0 }).unwrap();
    let count = remote.ask::<_, Result<u32, String>>(&Count { at_most: 1 }, TIMEOUT);
    assert_eq!(with_timeout(count).await, Ok(Ok(1)));
    let other =
        with_timeout(remote.ask::<_, Result<i32, u32>>(&Count { at_most: 1 }, TIMEOUT)).await;
    assert!(matches!(other, Err(AskError::Reply(_))), "{other:?}");
}

/// A withdrawal request, which always fails with `Overdrawn`.
#[derive(Debug, Serialize, Deserialize)]
struct Withdraw(u32);

/// An error that implements `Display`.
#[derive(Debug, Serialize, Deserialize)]
struct Overdrawn(u32);

impl fmt::Display for Overdrawn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} are missing", self.0)
    }
}

/// A secret PIN, which must never appear in the log.
#[derive(Debug, Serialize, Deserialize)]
struct Pin(u32);

tellwire::remote_messages! {
    table PURSE, codec = tellwire::codec::Bincode;
    "purse.v1.Withdraw" => Withdraw,
    "purse.v1.Overdrawn" => Overdrawn,
    "purse.v1.Pin" => Pin,
}

impl Message<Withdraw> for KameoTill {
    type Reply = Result<(), Overdrawn>;

    async fn handle(
        &mut self,
        Withdraw(sum): Withdraw,
        _: &mut Context<Self, Self::Reply>,
    ) -> Self::Reply {
        Err(Overdrawn(sum))
    }
}

impl Message<Pin> for KameoTill {
    /// The error type does not implement `Display`.
    type Reply = Result<(), Pin>;

    async fn handle(&mut self, pin: Pin, _: &mut Context<Self, Self::Reply>) -> Self::Reply {
        Err(pin)
    }
}

#[tokio::test]
async fn log_shows_error_message_but_never_error_payload() {
    let ada = start().await;
    let bob = start().await;
    let (till, _died) = spawn();
    let actor = adapter::kameo(&till).accept::<Withdraw>().accept::<Pin>();
    let remote = bob.resolve(actor.register(&ada, "/user/purse").unwrap()).unwrap();
    let log = Log::start();
    remote.tell(&Pin(471_108_150)).unwrap();
    remote.tell(&Withdraw(250)).unwrap();
    wait_until(|| log.text().contains("250 are missing")).await;
    let text = log.text();
    assert!(text.contains("manifest=\"purse.v1.Pin\"") && !text.contains("471108150"), "{text}");
}

#[tokio::test]
async fn killing_busy_kameo_actor_fails_all_asks_and_frees_path() {
    let ada = start().await;
    let bob = start().await;
    for _ in 0..20 {
        let (till, _died) = spawn();
        let path = adapter::kameo(&till).accept::<Sleep>().register(&ada, "/user/till").unwrap();
        let remote = bob.resolve(path).unwrap();
        let asks = (0..200).map(|_| {
            let remote = remote.clone();
            tokio::spawn(async move { remote.ask::<_, ()>(&Sleep(1000), TIMEOUT).await })
        });
        let asks: Vec<_> = asks.collect();
        wait_until(|| till.mailbox_sender().capacity() == Some(0)).await;
        till.kill();
        for ask in asks {
            let answer = with_timeout(ask).await.unwrap();
            let reasons = [Reason::NoReply, Reason::ActorStopped, Reason::UnknownPath];
            assert!(matches!(answer, Err(AskError::Failed(reason)) if reasons.contains(&reason)));
        }
        let again = adapter::kameo(&till).accept::<Sleep>().register(&ada, "/user/again");
        assert!(matches!(again, Err(RegisterError::Ended)), "{again:?}");
        wait_until(|| !ada.directory().contains("/user/till")).await;
    }
}

#[tokio::test]
async fn termination_of_linked_remote_actor_calls_on_link_died() {
    let ada = start().await;
    let bob = start().await;
    let (till, mut died) = spawn();
    for (scenario, is_normal) in [("stop", true), ("panic", false), ("loss", false)] {
        let path = format!("/user/{scenario}");
        let actor = ada.spawn(&path, async |Add(number): Add, _: &mut tellwire::node::Context| {
            assert_eq!(number, 0, "panic requested by the test");
        });
        let actor = actor.unwrap();
        let remote = bob.resolve(ada.path(&path)).unwrap();
        let id = adapter::kameo::link(&till, &remote).await;
        wait_until_watched(&remote).await;
        match scenario {
            "stop" => actor.stop(),
            "panic" => remote.tell(&Add(1)).unwrap(),
            _ => bob.quarantine(&ada.unique_address()).await.unwrap(),
        }
        assert_eq!(with_timeout(died.recv()).await, Some((id, is_normal)), "{scenario}");
    }
}

#[tokio::test]
async fn local_node_shutdown_does_not_call_on_link_died() {
    let ada = start().await;
    let bob = start().await;
    let (till, mut died) = spawn();
    let actor = ada.spawn("/user/one", async |_: Add, _: &mut tellwire::node::Context| {}).unwrap();
    let remote = bob.resolve(ada.path("/user/one")).unwrap();
    adapter::kameo::link(&till, &remote).await;
    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    bob.shutdown(std::time::Duration::from_secs(10)).await;
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    assert!(died.try_recv().is_err(), "{actor:?} is still running");
    assert!(till.is_alive());
}
