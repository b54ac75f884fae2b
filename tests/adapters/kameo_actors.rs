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
use tellwire::event::Reason;
use tellwire::node::{AskError, RegisterError, ShutdownReport};
use tellwire::service::journal::Store;
use tellwire::service::watch::Cause;
use tellwire::transport::InProcessNetwork;
use tellwire::{Node, adapter};
use tokio::sync::mpsc;

use crate::log::Log;
use crate::{
    Add, Close, Count, LONG, Rest, Till, leave_work_behind, shut_down_at_work, start, until,
    use_till, when_watched, within,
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

impl Message<Rest> for KameoTill {
    type Reply = ();

    async fn handle(&mut self, rest: Rest, _: &mut Context<Self, ()>) {
        rest.take(&mut self.till).await;
    }
}

impl Message<Close> for KameoTill {
    type Reply = ();

    async fn handle(&mut self, close: Close, cx: &mut Context<Self, ()>) {
        assert!(!close.in_panic, "as told");
        cx.stop();
    }
}

fn spawn() -> (ActorRef<KameoTill>, mpsc::UnboundedReceiver<(ActorId, bool)>) {
    let (links, died) = mpsc::unbounded_channel();
    (KameoTill::spawn(KameoTill { till: Till::default(), links }), died)
}

#[tokio::test]
async fn a_kameo_actor_is_an_actor_of_its_node() {
    let (ada, (till, _died)) = (start().await, spawn());
    let till = adapter::kameo(&till).accept::<Add>().accept::<Count>().accept::<Close>();
    let path = till.register(&ada, "/user/till").unwrap();
    use_till(&ada, path).await;
}

#[tokio::test]
async fn a_node_that_shuts_down_waits_for_its_kameo_actors() {
    for mailbox in [|| mailbox::bounded(64), mailbox::unbounded] {
        let (ada, till, (links, _died)) =
            (start().await, Till::default(), mpsc::unbounded_channel());
        let rests = Arc::clone(&till.rests);
        let till = KameoTill::spawn_with_mailbox(KameoTill { till, links }, mailbox());
        let path = adapter::kameo(&till).accept::<Rest>().register(&ada, "/user/till").unwrap();
        shut_down_at_work(&ada, path, &rests).await;
    }
}

/// An actor that shuts down its own node, and forwards the shutdown report.
struct Porter(Node, mpsc::UnboundedSender<ShutdownReport>);

impl Actor for Porter {
    type Args = Self;
    type Error = Infallible;

    async fn on_start(own: Self, _: ActorRef<Self>) -> Result<Self, Infallible> {
        Ok(own)
    }
}

impl Message<Add> for Porter {
    type Reply = ();

    async fn handle(&mut self, _: Add, _: &mut Context<Self, ()>) {
        self.1.send(self.0.shutdown(Duration::from_secs(3600)).await).unwrap();
    }
}

#[tokio::test]
async fn a_kameo_actor_that_shuts_its_node_down_is_not_waited_for() {
    for mailbox in [|| mailbox::bounded(64), mailbox::unbounded] {
        let (ada, bob, (report, mut reports)) =
            (start().await, start().await, mpsc::unbounded_channel());
        let porter = Porter::spawn_with_mailbox(Porter(ada.clone(), report), mailbox());
        let path = adapter::kameo(&porter).accept::<Add>().register(&ada, "/user/porter").unwrap();
        bob.resolve(path).unwrap().tell(&Add(1)).unwrap();
        let report = within(reports.recv()).await.unwrap();
        assert!(report.in_time && report.unhandled == 0, "{report}");
    }
}

#[tokio::test]
async fn what_a_kameo_actor_leaves_undone_is_counted() {
    for mailbox in [|| mailbox::bounded(64), mailbox::unbounded] {
        let (ada, till, (links, _died)) =
            (start().await, Till::default(), mpsc::unbounded_channel());
        let till = KameoTill::spawn_with_mailbox(KameoTill { till, links }, mailbox());
        let path = adapter::kameo(&till).accept::<Rest>().register(&ada, "/user/till").unwrap();
        leave_work_behind(&ada, path).await;
    }
}

#[tokio::test]
async fn what_it_has_done_is_not_counted_with_that_though_its_mailbox_has_no_bound() {
    let (ada, till, (links, _died)) = (start().await, Till::default(), mpsc::unbounded_channel());
    let rests = Arc::clone(&till.rests);
    let till = KameoTill::spawn_with_mailbox(KameoTill { till, links }, mailbox::unbounded());
    let path = adapter::kameo(&till).accept::<Rest>().register(&ada, "/user/till").unwrap();
    let there = ada.resolve(path).unwrap();
    for millis in [[20; 32], [3_600_000; 32]].concat() {
        there.tell(&Rest(millis)).unwrap();
    }
    until(|| rests.load(std::sync::atomic::Ordering::SeqCst) == 32).await;
    assert_eq!(ada.shutdown(Duration::from_millis(400)).await.unhandled, 32);
}

#[tokio::test]
async fn a_kameo_actor_that_is_restarted_keeps_its_path() {
    let (ada, bob, (supervisor, _died)) = (start().await, start().await, spawn());
    let (links, _died) = mpsc::unbounded_channel();
    let start_again = move || KameoTill { till: Till::default(), links: links.clone() };
    let till = KameoTill::supervise_with(&supervisor, start_again).spawn().await;
    let till = adapter::kameo(&till).accept::<Count>().accept::<Close>();
    let there = bob.resolve(till.register(&ada, "/user/till").unwrap()).unwrap();
    for _ in 0..3 {
        let end = within(there.ask::<_, ()>(&Close { in_panic: true }, LONG)).await;
        assert_eq!(end, Err(AskError::Failed(Reason::NoReply)));
        let count = there.ask::<_, Result<u32, String>>(&Count { at_most: 1 }, LONG);
        assert_eq!(within(count).await, Ok(Ok(0)));
    }
    supervisor.stop_gracefully().await.unwrap();
    until(|| !ada.directory().contains("/user/till")).await;
}

/// kameo restarts such an actor, but no longer delivers messages to it.
#[tokio::test]
async fn a_supervised_kameo_actor_that_was_stopped_gracefully_leaves_its_group() {
    let (ada, (supervisor, _died), till) = (start().await, spawn(), Till::default());
    let ((links, _died), rests) = (mpsc::unbounded_channel(), Arc::clone(&till.rests));
    let start_again = move || KameoTill {
        till: Till { rests: Arc::clone(&till.rests), ..Till::default() },
        links: links.clone(),
    };
    let till = KameoTill::supervise_with(&supervisor, start_again).spawn().await;
    let path = adapter::kameo(&till).accept::<Rest>().register(&ada, "/user/till").unwrap();
    ada.group("tills").join(&path).unwrap();
    till.tell(Rest(600)).await.unwrap();
    till.stop_gracefully().await.unwrap();
    until(|| ada.group("tills").members().is_empty()).await;
    assert!(!ada.directory().contains("/user/till"));
    assert_eq!(rests.load(Ordering::SeqCst), 1, "its run is over by then");
}

#[tokio::test(start_paused = true)]
async fn a_kameo_actor_that_ends_with_its_supervisor_has_not_panicked_as_it_did_long_ago() {
    let builder = Node::builder("Tills").transport(InProcessNetwork::new());
    let (ada, (supervisor, _died)) =
        (builder.listen("mem://ada:1").start().await.unwrap(), spawn());
    let (links, _died) = mpsc::unbounded_channel();
    let start_again = move || KameoTill { till: Till::default(), links: links.clone() };
    let till = KameoTill::supervise_with(&supervisor, start_again).spawn().await;
    let path = adapter::kameo(&till).accept::<Close>().register(&ada, "/user/till").unwrap();
    let there = ada.resolve(path).unwrap();
    let end = tokio::spawn(there.watch().into_future());
    there.tell(&Close { in_panic: true }).unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    supervisor.stop_gracefully().await.unwrap();
    assert_eq!(within(end).await.unwrap().unwrap().cause, Cause::Stopped);
}

/// The cause must be correct even if the last run handled only a single message.
#[tokio::test]
async fn who_watches_a_kameo_actor_hears_how_its_last_run_has_ended() {
    let (ada, bob, (supervisor, _died)) = (start().await, start().await, spawn());
    let (links, _died) = mpsc::unbounded_channel();
    for ends in [[true, false], [false, true]] {
        for _ in 0..150 {
            let links = links.clone();
            let start_again = move || KameoTill { till: Till::default(), links: links.clone() };
            let till = KameoTill::supervise_with(&supervisor, start_again).restart_limit(1, LONG);
            let till = adapter::kameo(&till.spawn().await).accept::<Close>();
            let there = bob.resolve(till.register(&ada, "/user/till").unwrap()).unwrap();
            let end = tokio::spawn(there.watch().into_future());
            when_watched(&there).await;
            for in_panic in ends {
                drop(within(there.ask::<_, ()>(&Close { in_panic }, LONG)).await);
            }
            let cause = if ends[1] { Cause::Panicked } else { Cause::Stopped };
            assert_eq!(within(end).await.unwrap().unwrap().cause, cause);
            until(|| !ada.directory().contains("/user/till")).await;
        }
    }
}

#[tokio::test]
async fn a_record_that_makes_a_kameo_actor_panic_is_set_aside_with_these_words() {
    let (ada, (supervisor, _died)) = (start().await, spawn());
    let (links, _died) = mpsc::unbounded_channel();
    let start_again = move || KameoTill { till: Till::default(), links: links.clone() };
    let till = KameoTill::supervise_with(&supervisor, start_again).spawn().await;
    let path = adapter::kameo(&till).accept::<Close>().register(&ada, "/user/till").unwrap();
    let closes = ada.journal::<Close>("closes", &Store::in_memory()).unwrap();
    closes.append(&Close { in_panic: true }).await.unwrap();
    let follower = closes.follow(&ada.resolve(path).unwrap()).tries(2).start().unwrap();
    assert!(within(follower.when_confirmed(1)).await);
    assert_eq!(closes.set_aside().await.unwrap()[0].why, "the actor panicked");
}

#[tokio::test]
async fn a_kameo_handler_that_panics_answers_at_once() {
    let (ada, bob, (till, _died)) = (start().await, start().await, spawn());
    let path = adapter::kameo(&till).accept::<Close>().register(&ada, "/user/till").unwrap();
    let there = bob.resolve(path).unwrap();
    let answer = within(there.ask::<_, ()>(&Close { in_panic: true }, LONG)).await;
    assert_eq!(answer, Err(AskError::Failed(Reason::NoReply)));
}

#[tokio::test]
async fn an_error_for_nobody_does_not_stop_a_kameo_actor() {
    let (ada, bob, (till, _died)) = (start().await, start().await, spawn());
    let actor = adapter::kameo(&till).accept::<Add>().accept::<Count>();
    let there = bob.resolve(actor.register(&ada, "/user/till").unwrap()).unwrap();
    there.tell(&Add(1)).unwrap();
    there.tell(&Count { at_most: 0 }).unwrap();
    let count = there.ask::<_, Result<u32, String>>(&Count { at_most: 1 }, LONG);
    assert_eq!(within(count).await, Ok(Ok(1)));
    let other = within(there.ask::<_, Result<u32, u32>>(&Count { at_most: 1 }, LONG)).await;
    assert!(matches!(other, Err(AskError::Reply(_))), "{other:?}");
}

/// A withdrawal request, which always fails with `Overdrawn`.
#[derive(Debug, Serialize, Deserialize)]
struct Draw(u32);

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
    "purse.v1.Draw" => Draw,
    "purse.v1.Overdrawn" => Overdrawn,
    "purse.v1.Pin" => Pin,
}

impl Message<Draw> for KameoTill {
    type Reply = Result<(), Overdrawn>;

    async fn handle(&mut self, Draw(sum): Draw, _: &mut Context<Self, Self::Reply>) -> Self::Reply {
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
async fn the_log_has_the_words_of_an_error_and_never_its_content() {
    let (ada, bob, (till, _died)) = (start().await, start().await, spawn());
    let actor = adapter::kameo(&till).accept::<Draw>().accept::<Pin>();
    let there = bob.resolve(actor.register(&ada, "/user/purse").unwrap()).unwrap();
    let log = Log::start();
    there.tell(&Pin(471_108_150)).unwrap();
    there.tell(&Draw(250)).unwrap();
    until(|| log.text().contains("250 are missing")).await;
    let text = log.text();
    assert!(text.contains("manifest=\"purse.v1.Pin\"") && !text.contains("471108150"), "{text}");
}

#[tokio::test]
async fn a_kameo_actor_killed_at_work_fails_every_ask_and_frees_its_path() {
    let (ada, bob) = (start().await, start().await);
    for _ in 0..20 {
        let (till, _died) = spawn();
        let path = adapter::kameo(&till).accept::<Rest>().register(&ada, "/user/till").unwrap();
        let there = bob.resolve(path).unwrap();
        let asks = (0..200).map(|_| {
            let there = there.clone();
            tokio::spawn(async move { there.ask::<_, ()>(&Rest(1000), LONG).await })
        });
        let asks: Vec<_> = asks.collect();
        until(|| till.mailbox_sender().capacity() == Some(0)).await;
        till.kill();
        for ask in asks {
            let answer = within(ask).await.unwrap();
            let reasons = [Reason::NoReply, Reason::ActorStopped, Reason::UnknownPath];
            assert!(matches!(answer, Err(AskError::Failed(why)) if reasons.contains(&why)));
        }
        let again = adapter::kameo(&till).accept::<Rest>().register(&ada, "/user/again");
        assert!(matches!(again, Err(RegisterError::Ended)), "{again:?}");
        until(|| !ada.directory().contains("/user/till")).await;
    }
}

#[tokio::test]
async fn the_end_of_a_linked_actor_elsewhere_is_a_dead_link() {
    let (ada, bob) = (start().await, start().await);
    let (till, mut died) = spawn();
    for (end, is_normal) in [("stop", true), ("panic", false), ("loss", false)] {
        let path = format!("/user/{end}");
        let actor = ada.spawn(&path, async |Add(number): Add, _: &mut tellwire::node::Context| {
            assert_eq!(number, 0, "as told");
        });
        let (actor, there) = (actor.unwrap(), bob.resolve(ada.path(&path)).unwrap());
        let id = adapter::kameo::link(&till, &there).await;
        when_watched(&there).await;
        match end {
            "stop" => actor.stop(),
            "panic" => there.tell(&Add(1)).unwrap(),
            _ => bob.quarantine(&ada.unique_address()).await.unwrap(),
        }
        assert_eq!(within(died.recv()).await, Some((id, is_normal)), "{end}");
    }
}

#[tokio::test]
async fn the_end_of_its_own_node_kills_no_link() {
    let (ada, bob) = (start().await, start().await);
    let (till, mut died) = spawn();
    let actor = ada.spawn("/user/one", async |_: Add, _: &mut tellwire::node::Context| {}).unwrap();
    let there = bob.resolve(ada.path("/user/one")).unwrap();
    adapter::kameo::link(&till, &there).await;
    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    bob.shutdown(std::time::Duration::from_secs(10)).await;
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    assert!(died.try_recv().is_err(), "{actor:?} lives");
    assert!(till.is_alive());
}
