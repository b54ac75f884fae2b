//! Tests of asks. Each ask either gets its reply or fails promptly with a reason, and leaves no
//! state behind.

use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::common::{
    Double, Doubled, LONG, Note, Text, association, event, on_each_transport, until,
    until_accounted, within,
};
use tellwire::event::{NodeEvent, Reason};
use tellwire::node::{
    Actor, AskError, Context, Delivery, Inbox, ReplyTo, TellError, WhenFull, bounded,
};
use tellwire::{ActorPath, Node, RemoteRef};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

#[tokio::test]
async fn ask_receives_reply() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let doubler = spawn_doubler(&ada, &bob);
        assert_eq!(doubler.ask(&Double(21), LONG).await, Ok(Doubled(42)));
        assert_no_pending_asks(&bob, &ada).await;
    })
    .await;
}

/// Guarantee: ask-outcome.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_asks_each_receive_their_own_reply() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let doubler = spawn_doubler(&ada, &bob);
        let mut asks = JoinSet::new();
        for number in 0..5000 {
            let doubler = doubler.clone();
            asks.spawn(async move { (number, doubler.ask(&Double(number), LONG).await) });
        }
        while let Some(result) = asks.join_next().await {
            let (number, reply) = result.unwrap();
            assert_eq!(reply, Ok(Doubled(2 * number)));
        }
        assert_no_pending_asks(&bob, &ada).await;
    })
    .await;
}

#[tokio::test]
async fn task_with_many_ready_asks_yields_to_other_tasks() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let doubler = spawn_doubler(&ada, &bob);
        let double = Double(1);
        let ask = |_| Box::pin(doubler.ask::<_, Doubled>(&double, LONG));
        let mut asks: Vec<_> = (0..500).map(ask).collect();
        let mut count_ready = async || {
            poll_fn(|cx| {
                let ready = asks.iter_mut().map(|ask| ask.as_mut().poll(cx).is_ready());
                Poll::Ready(ready.filter(|is_ready| *is_ready).count())
            })
            .await
        };
        assert_eq!(count_ready().await, 0);
        let waiting = || association(&bob, &ada.address()).waiting_asks;
        until("all asks to be answered", || waiting() == 0).await;
        let ready = count_ready().await;
        assert!((1..500).contains(&ready), "{ready} asks completed without yielding");
    })
    .await;
}

#[tokio::test]
async fn local_ask_receives_reply() {
    on_each_transport(async |net| {
        let ada = net.node().await;
        let doubler = spawn_doubler(&ada, &ada);
        assert_eq!(doubler.ask(&Double(4), LONG).await, Ok(Doubled(8)));
        let missing = ada.resolve("/user/nobody").unwrap();
        assert_eq!(ask_error(&missing).await, AskError::Failed(Reason::UnknownPath));
    })
    .await;
}

/// Guarantee: ask-outcome.
#[tokio::test]
async fn ask_to_unreachable_peer_fails_at_deadline() {
    on_each_transport(async |net| {
        let bob = net.node().await;
        let unused = net.unused_address();
        let target = bob.resolve(unused.path("/user/doubler")).unwrap();
        let timeout = Duration::from_millis(200);
        let started = Instant::now();
        let result: Result<Doubled, _> = target.ask(&Double(1), timeout).await;
        assert!(matches!(result, Err(AskError::Unreached { .. })), "{result:?}");
        assert!(started.elapsed() >= timeout);
        assert_eq!(association(&bob, &unused.address).waiting_asks, 0);
    })
    .await;
}

#[tokio::test]
async fn ask_to_unreachable_peer_fails_when_node_gives_up() {
    on_each_transport(async |net| {
        let bob = net
            .node_with(|settings| settings.association.give_up_after = Duration::from_millis(50))
            .await;
        let unused = net.unused_address();
        let target = bob.resolve(unused.path("/user/doubler")).unwrap();
        assert_eq!(ask_error(&target).await, AskError::Failed(Reason::Unreachable));
        assert_eq!(association(&bob, &unused.address).waiting_asks, 0);
    })
    .await;
}

#[tokio::test]
async fn ask_to_unknown_path_fails_immediately() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let target = bob.resolve(ada.path("/user/nobody")).unwrap();
        assert_eq!(ask_error(&target).await, AskError::Failed(Reason::UnknownPath));
        assert_eq!(ada.stats().dead_letters_for(Reason::UnknownPath), 1);
        assert_no_pending_asks(&bob, &ada).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_ask_in_failing_burst_receives_its_error() {
    on_each_transport(async |net| {
        let ada = net.node_with(|settings| settings.outbox.max_control_bytes = 4 * 1024).await;
        let bob = net.node().await;
        let target = bob.resolve(ada.path("/user/nobody")).unwrap();
        let mut asks = JoinSet::new();
        for _ in 0..30_000 {
            let target = target.clone();
            asks.spawn(async move { ask_error(&target).await });
        }
        while let Some(failed) = asks.join_next().await {
            assert_eq!(failed.unwrap(), AskError::Failed(Reason::UnknownPath));
        }
        assert_no_pending_asks(&bob, &ada).await;
    })
    .await;
}

#[tokio::test]
async fn ask_with_unknown_manifest_fails_immediately() {
    on_each_transport(async |net| {
        let ada = net.builder().codecs(&[]).start().await.unwrap();
        let bob = net.node().await;
        let target = spawn_doubler(&ada, &bob);
        assert_eq!(ask_error(&target).await, AskError::Failed(Reason::UnknownManifest));
    })
    .await;
}

#[tokio::test]
async fn ask_with_unaccepted_type_fails_immediately() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let path = ada.register("/user/notes", |_: Note| {}).unwrap();
        let target = bob.resolve(path).unwrap();
        assert_eq!(ask_error(&target).await, AskError::Failed(Reason::NotAccepted));
    })
    .await;
}

#[tokio::test]
async fn ask_refused_by_full_mailbox_fails_immediately() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (mailbox, mut inbox) = bounded::<Double>(1);
        let registration = ada.registration("/user/slow").accept::<Double, _>(mailbox);
        let path = registration.when_full(WhenFull::Refuse).register().unwrap();
        let target = bob.resolve(path).unwrap();
        target.tell(&Double(0)).unwrap();
        assert_eq!(ask_error(&target).await, AskError::Failed(Reason::MailboxFull));
        assert_eq!(within("the tell", inbox.recv()).await.unwrap().message, Double(0));
    })
    .await;
}

#[tokio::test]
async fn ask_to_closed_mailbox_fails_immediately() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (mailbox, inbox) = bounded::<Double>(1);
        let target = bob.resolve(ada.register("/user/gone", mailbox).unwrap()).unwrap();
        drop(inbox);
        assert_eq!(ask_error(&target).await, AskError::Failed(Reason::MailboxGone));
        let (sender, receiver) = tokio::sync::mpsc::channel::<Delivery<Double>>(1);
        let target =
            bob.resolve(ada.register::<Double, _>("/user/gone2", sender).unwrap()).unwrap();
        drop(receiver);
        assert_eq!(ask_error(&target).await, AskError::Failed(Reason::MailboxGone));
    })
    .await;
}

#[tokio::test]
async fn ask_dropped_by_actor_fails_immediately() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let actor = ada.spawn("/user/silent", async |_: Double, _: &mut Context| {}).unwrap();
        let target = bob.resolve(actor.path()).unwrap();
        assert_eq!(ask_error(&target).await, AskError::Failed(Reason::NoReply));
        assert_no_pending_asks(&bob, &ada).await;
    })
    .await;
}

#[tokio::test]
async fn ask_fails_immediately_when_actor_panics() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let actor = ada.spawn("/user/clumsy", async |_: Double, _: &mut Context| panics());
        let target = bob.resolve(actor.unwrap().path()).unwrap();
        assert_eq!(ask_error(&target).await, AskError::Failed(Reason::Panicked));
        assert_no_pending_asks(&bob, &ada).await;
    })
    .await;
}

#[tokio::test]
async fn ask_fails_immediately_when_mailbox_panics() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let path = ada.register("/user/clumsy", |_: Double| panics()).unwrap();
        let target = bob.resolve(path).unwrap();
        assert_eq!(ask_error(&target).await, AskError::Failed(Reason::Panicked));
        until_accounted(&bob, &ada).await;
        assert_eq!(ada.stats().dead_letters_for(Reason::Panicked), 1);
    })
    .await;
}

#[tokio::test]
async fn queued_ask_fails_immediately_when_actor_stops() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let actor = async |_: Double, cx: &mut Context| {
            cx.stop();
            // Wait at the gate, so that the second ask arrives before the handler of the first ask
            // returns.
            while cx.resolve("/user/gate").unwrap().ask::<_, Doubled>(&Double(0), LONG).await
                != Ok(Doubled(1))
            {}
        };
        let actor = ada.spawn("/user/stopper", actor).unwrap();
        let (mailbox, mut gate) = bounded::<Double>(8);
        ada.register("/user/gate", mailbox).unwrap();
        let target = bob.resolve(actor.path()).unwrap();
        let second = target.clone();
        let (first, second, ()) = tokio::join!(ask_error(&target), ask_error(&second), async {
            until("both asks to arrive", || ada.stats().delivered >= 3).await;
            let held = gate.recv().await.unwrap();
            held.envelope.reply.unwrap().reply(&Doubled(1)).unwrap();
        });
        assert_eq!(first, AskError::Failed(Reason::NoReply));
        assert_eq!(second, AskError::Failed(Reason::ActorStopped));
    })
    .await;
}

#[tokio::test]
async fn reply_of_unexpected_type_is_reply_error() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let doubler = spawn_doubler(&ada, &bob);
        let result: Result<Text, _> = doubler.ask(&Double(1), LONG).await;
        assert!(matches!(result, Err(AskError::Reply(_))), "{result:?}");
    })
    .await;
}

#[tokio::test]
async fn cancelled_ask_leaves_no_pending_state() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (target, mut inbox) = silent_actor(&ada, &bob);
        let asking = {
            let target = target.clone();
            tokio::spawn(async move { target.ask::<_, Doubled>(&Double(1), LONG).await })
        };
        let held = within("the ask", inbox.recv()).await.unwrap();
        assert_eq!(association(&bob, &ada.address()).waiting_asks, 1);
        asking.abort();
        assert!(asking.await.unwrap_err().is_cancelled());
        assert_eq!(association(&bob, &ada.address()).waiting_asks, 0);
        // The late reply has no waiting ask, and is discarded without an error.
        held.envelope.reply.unwrap().reply(&Doubled(2)).unwrap();
        until("the late reply", || bob.stats().replies_received == 1).await;
        let timed_out: Result<Doubled, _> = target.ask(&Double(1), Duration::from_millis(20)).await;
        assert_eq!(timed_out, Err(AskError::Timeout(Duration::from_millis(20))));
        assert_eq!(association(&bob, &ada.address()).waiting_asks, 0);
    })
    .await;
}

#[tokio::test]
async fn asks_over_limit_are_refused_without_sending() {
    on_each_transport(async |net| {
        let ada = net.node().await;
        let bob = net.node_with(|settings| settings.outbox.max_asks = 1).await;
        let (target, mut inbox) = silent_actor(&ada, &bob);
        let first = target.clone();
        let first = tokio::spawn(async move { first.ask::<_, Doubled>(&Double(1), LONG).await });
        let held = within("the ask", inbox.recv()).await.unwrap();
        assert_eq!(ask_error(&target).await, AskError::TooManyAsks { limit: 1 });
        held.envelope.reply.unwrap().reply(&Doubled(2)).unwrap();
        assert_eq!(first.await.unwrap(), Ok(Doubled(2)));
        assert_eq!(bob.stats().tells_sent, 1);
    })
    .await;
}

/// An actor that forwards every request to another actor.
struct Forwarder(ActorPath);

impl Actor<Double> for Forwarder {
    async fn receive(&mut self, message: Double, cx: &mut Context) {
        let next = cx.resolve(&self.0).unwrap();
        cx.forward(&next, &message).unwrap();
    }
}

#[tokio::test]
async fn forwarded_ask_is_answered_on_same_node() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let doubler = spawn_doubler(&ada, &ada);
        let target = spawn_forwarder(&ada, doubler.path(), &bob);
        assert_eq!(target.ask(&Double(3), LONG).await, Ok(Doubled(6)));
    })
    .await;
}

#[tokio::test]
async fn forwarded_ask_is_answered_from_third_node() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let eve = net.node().await;
        let doubler = spawn_doubler(&eve, &ada);
        let target = spawn_forwarder(&ada, doubler.path(), &bob);
        assert_eq!(target.ask(&Double(3), LONG).await, Ok(Doubled(6)));
        assert_no_pending_asks(&bob, &ada).await;
        assert_no_pending_asks(&ada, &eve).await;
        assert_eq!(bob.associations().len(), 1);
    })
    .await;
}

#[tokio::test]
async fn forwarded_ask_leaks_no_task() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let doubler = spawn_doubler(&ada, &ada);
        let target = spawn_forwarder(&ada, doubler.path(), &bob);
        assert_eq!(target.ask(&Double(0), LONG).await, Ok(Doubled(0)));
        let tasks = || Handle::current().metrics().num_alive_tasks();
        let before = tasks();
        for number in 0..100 {
            assert_eq!(target.ask(&Double(number), LONG).await, Ok(Doubled(2 * number)));
        }
        until("the tasks to end", || tasks() <= before).await;
    })
    .await;
}

#[tokio::test]
async fn forwarded_ask_fails_immediately_with_reason_from_third_node() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let eve = net.node().await;
        let target = spawn_forwarder(&ada, &eve.path("/user/nobody").unwrap(), &bob);
        assert_eq!(ask_error(&target).await, AskError::Failed(Reason::UnknownPath));
    })
    .await;
}

/// Guarantee: ask-outcome.
#[tokio::test]
async fn ask_fails_immediately_when_peer_dies() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (target, mut inbox) = silent_actor(&ada, &bob);
        let asking = tokio::spawn(async move { ask_error(&target).await });
        let held = within("the ask", inbox.recv()).await;
        drop(ada);
        let failed = asking.await.unwrap();
        assert!(
            matches!(failed, AskError::Failed(Reason::LinkLost | Reason::NewIncarnation)),
            "{failed:?}"
        );
        drop(held);
    })
    .await;
}

#[tokio::test]
async fn reply_to_previous_incarnation_does_not_answer_new_ask() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (target, mut inbox) = silent_actor(&ada, &bob);
        let path = target.path().clone();
        let first = tokio::spawn(async move { target.ask::<_, Doubled>(&Double(1), LONG).await });
        let stale = take_reply(&mut inbox).await;
        let address = bob.address();
        drop(bob);
        first.abort();
        let bob = net.restart(&address).await;
        let target = bob.resolve(path).unwrap();
        let second = tokio::spawn(async move { target.ask::<_, Doubled>(&Double(2), LONG).await });
        let fresh = take_reply(&mut inbox).await;
        stale.reply(&Doubled(111)).unwrap();
        fresh.reply(&Doubled(222)).unwrap();
        assert_eq!(second.await.unwrap(), Ok(Doubled(222)));
    })
    .await;
}

#[tokio::test]
async fn shutdown_fails_pending_asks_and_refuses_new_ones() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (target, mut inbox) = silent_actor(&ada, &bob);
        let asking = {
            let target = target.clone();
            tokio::spawn(async move { ask_error(&target).await })
        };
        let held = within("the ask", inbox.recv()).await;
        let mut events = ada.events();
        bob.shutdown(LONG).await;
        // The ask has arrived, so the error must not imply that the ask was not processed.
        assert_eq!(asking.await.unwrap(), AskError::Failed(Reason::LinkLost));
        assert_eq!(ask_error(&target).await, AskError::Tell(TellError::Stopped));
        event(&mut events, |event| {
            matches!(event, NodeEvent::AssociationDown { .. }).then_some(())
        })
        .await;
        drop(held);
    })
    .await;
}

#[tokio::test]
async fn local_ask_pending_at_shutdown_fails_as_possibly_processed() {
    on_each_transport(async |net| {
        let node = net.node().await;
        let (target, mut inbox) = silent_actor(&node, &node);
        let asking = tokio::spawn(async move { ask_error(&target).await });
        let held = within("the ask", inbox.recv()).await;
        node.shutdown(Duration::from_millis(300)).await;
        assert_eq!(asking.await.unwrap(), AskError::Failed(Reason::LinkLost));
        drop(held);
    })
    .await;
}

#[tokio::test]
async fn relayed_reply_over_askers_limit_fails_as_too_large() {
    on_each_transport(async |net| {
        let (ada, eve) = net.pair().await;
        let bob = net.node_with(|settings| settings.inbound.max_message = 64 * 1024).await;
        let long = async |Double(_): Double, cx: &mut Context| cx.reply(&Text("x".repeat(100_000)));
        let actor = eve.spawn("/user/long", long).unwrap();
        let target = spawn_forwarder(&ada, actor.path(), &bob);
        assert_eq!(ask_error(&target).await, AskError::Failed(Reason::TooLarge));
    })
    .await;
}

async fn take_reply(inbox: &mut Inbox<Double>) -> ReplyTo {
    within("an ask", inbox.recv()).await.unwrap().envelope.reply.unwrap()
}

/// Registers a mailbox on `host` that never replies on its own. Returns a reference for sending
/// from `caller`, and the inbox.
fn silent_actor(host: &Node, caller: &Node) -> (RemoteRef, Inbox<Double>) {
    let (mailbox, inbox) = bounded::<Double>(8);
    let path = host.register("/user/slow", mailbox).unwrap();
    (caller.resolve(path).unwrap(), inbox)
}

/// Spawns an actor on `host` that forwards to `next`, and returns a reference for sending from
/// `caller`.
fn spawn_forwarder(host: &Node, next: &ActorPath, caller: &Node) -> RemoteRef {
    let forwarder = host.spawn("/user/forwarder", Forwarder(next.clone())).unwrap();
    caller.resolve(forwarder.path()).unwrap()
}

/// Spawns an actor on `host` that doubles numbers, and returns a reference for sending from
/// `caller`.
fn spawn_doubler(host: &Node, caller: &Node) -> RemoteRef {
    let doubler = async |Double(number): Double, cx: &mut Context| cx.reply(&Doubled(2 * number));
    let actor = host.spawn("/user/doubler", doubler).unwrap();
    caller.resolve(actor.path()).unwrap()
}

/// Sends an ask that must fail well before its timeout, and returns the error.
async fn ask_error(target: &RemoteRef) -> AskError {
    let result: Result<Doubled, _> = within("the ask to end", target.ask(&Double(1), LONG)).await;
    let error = result.unwrap_err();
    assert!(
        !matches!(error, AskError::Timeout(_)),
        "the ask timed out instead of failing with a reason"
    );
    error
}

/// Asserts that `from` has no pending asks to `to`, and waits until all messages are accounted for.
async fn assert_no_pending_asks(from: &Node, to: &Node) {
    assert_eq!(association(from, &to.address()).waiting_asks, 0);
    until_accounted(from, to).await;
}

fn panics() {
    panic!("intentional panic");
}
