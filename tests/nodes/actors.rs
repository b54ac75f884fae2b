//! Tests of actors and of every kind of mailbox.

use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Wake, Waker};
use std::time::Duration;

use crate::common::{
    Double, Doubled, LONG, Net, Note, Text, collector, next_dead_letter, on_each_transport, until,
    until_accounted, within,
};
use serde::{Deserialize, Serialize};
use tellwire::codec::RemoteMessage;
use tellwire::event::{NodeEvent, Reason};
use tellwire::node::{
    Actor, AskError, Context, Delivery, Observed, Peers, RegisterError, WhenFull, bounded,
};
use tellwire::transport::InProcessNetwork;
use tellwire::{ActorPath, Node};

/// An actor that adds up numbers, and replies with the sum.
#[derive(Default)]
struct Tally {
    sum: u64,
}

enum Command {
    Add(u64),
    Report,
}

impl From<Double> for Command {
    fn from(Double(number): Double) -> Self {
        Self::Add(number)
    }
}

impl From<Text> for Command {
    fn from(_: Text) -> Self {
        Self::Report
    }
}

impl Actor<Command> for Tally {
    async fn receive(&mut self, command: Command, cx: &mut Context) {
        match command {
            Command::Add(number) => self.sum += number,
            Command::Report => cx.reply(&Doubled(self.sum)).unwrap(),
        }
    }
}

#[tokio::test]
async fn stateful_actor_accepts_two_message_types() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let tally = ada.actor("/user/tally", Tally::default()).accept::<Double>().accept::<Text>();
        let target = bob.resolve(tally.spawn().unwrap().path()).unwrap();
        for number in 1..=10 {
            target.tell(&Double(number)).unwrap();
        }
        let report: Result<Doubled, _> = target.ask(&Text("?".into()), LONG).await;
        assert_eq!(report, Ok(Doubled(55)));
    })
    .await;
}

#[tokio::test]
async fn actor_accepting_no_messages_is_refused_with_hint() {
    let node = crate::common::Net::Tcp.builder().start().await.unwrap();
    let tally = node.actor::<Command, _>("/user/tally", Tally::default()).only_from(Peers::Members);
    let error = tally.spawn().unwrap_err();
    assert_eq!(error, RegisterError::AcceptsNothing);
    assert!(error.to_string().contains("`accept`"), "{error}");
    let error = node.registration("/user/tally").register().unwrap_err();
    assert_eq!(error, RegisterError::AcceptsNothing);
}

#[tokio::test]
async fn path_can_be_registered_only_once() {
    on_each_transport(async |net| {
        let ada = net.node().await;
        let path = ada.register("/user/one", |_: Note| {}).unwrap();
        let taken = Err(RegisterError::Taken { path: path.clone() });
        assert_eq!(ada.register("/user/one", |_: Note| {}), taken);
        let spawned = ada.spawn("/user/one", async |_: Note, _: &mut Context| {});
        assert_eq!(spawned.unwrap_err(), RegisterError::Taken { path: path.clone() });
        assert_eq!(ada.unregister(&path), Ok(true));
        assert_eq!(ada.register("/user/one", |_: Note| {}), Ok(path));
        let remote = ada.register("tcp://Test@127.0.0.1:1/user/one", |_: Note| {});
        assert!(matches!(remote, Err(RegisterError::NotLocal { .. })), "{remote:?}");
        ada.shutdown(LONG).await;
        assert_eq!(ada.register("/user/two", |_: Note| {}), Err(RegisterError::Stopped));
    })
    .await;
}

#[tokio::test]
async fn stopped_actor_finishes_current_message_and_dead_letters_rest() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (gate_in, mut gate) = bounded::<Double>(8);
        ada.register("/user/gate", gate_in).unwrap();
        let handler = async |note: Note, cx: &mut Context| {
            let gate = cx.resolve("/user/gate").unwrap();
            gate.ask::<_, Doubled>(&Double(note.seq), LONG).await.unwrap();
        };
        let actor = ada.spawn("/user/slow", handler).unwrap();
        let target = bob.resolve(actor.path()).unwrap();
        for seq in 0..3 {
            target.tell(&note(seq)).unwrap();
        }
        let held = within("the first message", gate.recv()).await.unwrap();
        until("the other messages to be queued", || ada.stats().delivered == 4).await;
        let mut letters = ada.dead_letters();
        actor.stop();
        held.envelope.reply.unwrap().reply(&Doubled(0)).unwrap();
        within("the actor to stop", actor.stopped()).await;
        for _ in 1..3 {
            let letter = next_dead_letter(&mut letters).await;
            assert_eq!(letter.reason, Reason::ActorStopped);
            assert_eq!(letter.target.as_ref(), Some(actor.path()));
            // The message was never decoded, but the dead letter still has its manifest and its
            // sender's address.
            assert!(letter.manifest.is_some_and(|name| name.ends_with(Note::MANIFEST)));
            assert_eq!(letter.peer.as_ref(), Some(&bob.address()));
        }
        // The path is free again, and a newly registered mailbox receives subsequent tells.
        let (mailbox, mut notes) = collector::<Note>();
        ada.register("/user/slow", mailbox).unwrap();
        target.tell(&note(9)).unwrap();
        assert_eq!(notes.next().await, note(9));
    })
    .await;
}

#[tokio::test]
async fn actor_can_stop_itself() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let actor = ada.spawn("/user/brief", async |_: Note, cx: &mut Context| cx.stop()).unwrap();
        let target = bob.resolve(actor.path()).unwrap();
        target.tell(&note(0)).unwrap();
        within("the actor to stop", actor.stopped()).await;
        assert!(!ada.directory().contains("/user/brief"));
        target.tell(&note(1)).unwrap();
        until("the dead letter", || ada.stats().dead_letters_for(Reason::UnknownPath) == 1).await;
    })
    .await;
}

#[tokio::test]
async fn path_is_released_before_panic_is_announced() {
    /// Records whether the path is registered at the moment of the wakeup.
    struct Probe(Node, OnceLock<bool>);

    impl Wake for Probe {
        fn wake(self: Arc<Self>) {
            self.1.get_or_init(|| self.0.directory().contains("/user/clumsy"));
        }
    }

    let network = InProcessNetwork::new();
    let node = Node::builder("Shop").transport(network).listen("ada:1").start().await.unwrap();
    let panicking = async |count: u32, _: &mut Context| assert_ne!(count, 0, "intentional panic");
    let actor = node.spawn("/user/clumsy", panicking).unwrap();
    let probe = Arc::new(Probe(node.clone(), OnceLock::new()));
    let waker = Waker::from(Arc::clone(&probe));
    let mut events = node.events();
    let mut event = pin!(events.next());
    assert!(event.as_mut().poll(&mut std::task::Context::from_waker(&waker)).is_pending());

    node.resolve(actor.path()).unwrap().tell(&0_u32).unwrap();
    actor.stopped().await;
    assert_eq!(probe.1.get(), Some(&false));
    assert!(matches!(event.await, Some(Observed::Item(NodeEvent::ActorPanicked { .. }))));
}

#[tokio::test]
async fn panic_stops_only_panicking_actor() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let panicking =
            async |note: Note, _: &mut Context| assert_ne!(note.seq, 0, "intentional panic");
        let panicking = ada.spawn("/user/clumsy", panicking).unwrap();
        let echo = async |note: Note, cx: &mut Context| cx.reply(&note);
        let echo = ada.spawn("/user/echo", echo).unwrap();
        let mut letters = ada.dead_letters();
        let target = bob.resolve(panicking.path()).unwrap();
        // The runtime is single-threaded, so all three messages are in the mailbox before the actor
        // runs.
        for seq in 0..3 {
            target.tell(&note(seq)).unwrap();
        }
        within("the actor to stop", panicking.stopped()).await;
        for reason in [Reason::Panicked, Reason::ActorStopped, Reason::ActorStopped] {
            assert_eq!(next_dead_letter(&mut letters).await.reason, reason);
        }
        let echo = bob.resolve(echo.path()).unwrap();
        assert_eq!(echo.ask(&note(5), LONG).await, Ok(note(5)));
    })
    .await;
}

#[tokio::test]
async fn reply_to_tell_goes_to_named_sender() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let double = async |Double(n): Double, cx: &mut Context| cx.reply(&Doubled(2 * n));
        let doubler = ada.spawn("/user/doubler", double).unwrap();
        let (mailbox, mut inbox) = bounded::<Doubled>(8);
        let guest = bob.register("/user/guest", mailbox).unwrap();
        let target = bob.resolve(doubler.path()).unwrap();
        target.tell_from(&guest, &Double(4)).unwrap();
        let reply = within("the reply", inbox.recv()).await.unwrap();
        assert_eq!(reply.message, Doubled(8));
        assert_eq!(reply.envelope.sender.as_deref(), Some(doubler.path()));
        assert!(reply.envelope.reply.is_none());
        // The sender can also be on the same node as the actor.
        let local = ada.register("/user/local", collector::<Doubled>().0).unwrap();
        ada.resolve(doubler.path()).unwrap().tell_from(&local, &Double(1)).unwrap();
        until("the local reply", || ada.stats().delivered == 3).await;
    })
    .await;
}

/// A message that passes an actor's path to another node.
#[derive(Debug, Serialize, Deserialize)]
struct Introduce {
    guest: ActorPath,
}

tellwire::remote_messages! {
    table PATHS, codec = tellwire::codec::Bincode;
    "test.v1.Introduce" => Introduce,
}

#[tokio::test]
async fn path_in_message_resolves_to_actor_on_third_node() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let eve = net.node().await;
        let (mailbox, mut texts) = collector::<Text>();
        let guest = eve.register("/user/guest", mailbox).unwrap();
        let host = async |introduce: Introduce, cx: &mut Context| {
            let guest = cx.resolve(introduce.guest).unwrap();
            cx.tell(&guest, &Text("welcome".into()))
        };
        let host = ada.spawn("/user/host", host).unwrap();
        bob.resolve(host.path()).unwrap().tell(&Introduce { guest }).unwrap();
        assert_eq!(texts.next().await, Text("welcome".into()));
    })
    .await;
}

#[tokio::test]
async fn tokio_channel_serves_as_mailbox_for_messages_or_deliveries() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (sender, mut bare) = tokio::sync::mpsc::channel::<Note>(8);
        let path = ada.register::<Note, _>("/user/bare", sender).unwrap();
        let bare_target = bob.resolve(path).unwrap();
        bare_target.tell(&note(1)).unwrap();
        assert_eq!(within("the message", bare.recv()).await, Some(note(1)));
        // A channel of bare messages has no envelope, so the receiver cannot reply.
        let result: Result<Note, _> = bare_target.ask(&note(2), LONG).await;
        assert_eq!(result, Err(AskError::Failed(Reason::NoReply)));
        let (sender, mut full) = tokio::sync::mpsc::channel::<Delivery<Note>>(8);
        let path = ada.register::<Note, _>("/user/full", sender).unwrap();
        let full_target = bob.resolve(path).unwrap();
        let message = note(3);
        let (result, ()) = tokio::join!(full_target.ask::<_, Note>(&message, LONG), async {
            let delivery = full.recv().await.unwrap();
            assert!(delivery.envelope.reply.as_ref().unwrap().wait().unwrap() <= LONG);
            delivery.envelope.reply.unwrap().reply(&delivery.message).unwrap();
        });
        assert_eq!(result, Ok(note(3)));
    })
    .await;
}

#[tokio::test]
async fn unregister_drops_mailbox() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (mailbox, mut notes) = collector::<Note>();
        let path = ada.register("/user/notes", mailbox).unwrap();
        bob.resolve(&path).unwrap().tell(&note(0)).unwrap();
        assert_eq!(notes.next().await, note(0));
        ada.unregister(&path).unwrap();
        assert!(notes.remaining().await.is_empty());
    })
    .await;
}

#[tokio::test]
async fn unregistered_actor_drains_mailbox_and_stops() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (mailbox, mut seen) = collector::<Note>();
        ada.register("/user/seen", mailbox).unwrap();
        let relay = async |note: Note, cx: &mut Context| {
            cx.resolve("/user/seen").unwrap().send(&note).await
        };
        let actor = ada.spawn("/user/relay", relay).unwrap();
        let target = bob.resolve(actor.path()).unwrap();
        for seq in 0..5 {
            target.tell(&note(seq)).unwrap();
        }
        // Do not use `delivered`, which also counts the messages that the actor relays.
        let arrived =
            || ada.associations().iter().map(|association| association.received).sum::<u64>();
        until("the tells to arrive", || arrived() == 5).await;
        ada.unregister(actor.path()).unwrap();
        within("the actor to stop", actor.stopped()).await;
        assert_eq!(seen.take(5).await.len(), 5);
        assert_eq!(ada.stats().dead_letters_total(), 0);
    })
    .await;
}

#[tokio::test]
async fn bounded_mailbox_preserves_order_and_capacity() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (mailbox, mut inbox) = bounded::<Note>(10);
        let registration = ada.registration("/user/slow").accept::<Note, _>(mailbox);
        let path = registration.when_full(WhenFull::Refuse).register().unwrap();
        let target = bob.resolve(path).unwrap();
        for seq in 0..25 {
            target.tell(&note(seq)).unwrap();
        }
        until_accounted(&bob, &ada).await;
        assert_eq!(ada.stats().dead_letters, [(Reason::MailboxFull, 15)]);
        ada.unregister("/user/slow").unwrap();
        for seq in 0..10 {
            assert_eq!(inbox.recv().await.unwrap().message, note(seq));
        }
        assert!(within("the mailbox to close", inbox.recv()).await.is_none());
    })
    .await;
}

#[tokio::test]
async fn actor_mailbox_is_bounded_by_mailbox_capacity() {
    on_each_transport(async |net| {
        let ada = net.node_with(|settings| settings.inbound.mailbox_capacity = 3).await;
        let bob = net.node().await;
        let stuck = async |_: Note, _: &mut Context| std::future::pending::<()>().await;
        let actor = ada.actor("/user/stuck", stuck).accept::<Note>();
        let actor = actor.when_full(WhenFull::Refuse).spawn().unwrap();
        let target = bob.resolve(actor.path()).unwrap();
        target.tell(&note(0)).unwrap();
        until("the actor to be stuck", || ada.stats().delivered == 1).await;
        for seq in 1..10 {
            target.tell(&note(seq)).unwrap();
        }
        until_accounted(&bob, &ada).await;
        assert!(ada.stats().dead_letters_for(Reason::MailboxFull) >= 5);
        // A handler that never returns is aborted when its node shuts down.
        ada.shutdown(Duration::from_millis(300)).await;
        within("the actor to stop", actor.stopped()).await;
    })
    .await;
}

/// Runs in virtual time, so that a busy machine cannot cause the shutdown to miss its deadline.
#[tokio::test(start_paused = true)]
async fn stuck_handler_does_not_delay_shutdown() {
    let (ada, bob) = Net::Mem(InProcessNetwork::new()).pair().await;
    let stuck = async |_: Note, _: &mut Context| std::future::pending::<()>().await;
    let actor = ada.spawn("/user/stuck", stuck).unwrap();
    bob.resolve(actor.path()).unwrap().tell(&note(0)).unwrap();
    until("the actor to be stuck", || ada.stats().delivered == 1).await;
    assert!(ada.shutdown(Duration::from_secs(1)).await.in_time);
    within("the actor to stop", actor.stopped()).await;
}

fn note(seq: u64) -> Note {
    Note { from: 0, seq }
}
