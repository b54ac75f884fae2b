//! Tests of death watch: a watcher is notified exactly once, after the actor's last message,
//! regardless of the cause of termination.

use std::time::Duration;

use crate::common::{
    Collected, LONG, Net, Note, Text, WrappedTransport, collector, encode_terminated, event,
    next_dead_letter, on_each_transport, until, within,
};
use tellwire::event::{NodeEvent, Reason};
use tellwire::node::{Actor, Context, LocalActor, Peers};
use tellwire::settings::WhenDowned;
use tellwire::watch::{Cause, WatchError};
use tellwire::{Node, RemoteRef, Settings, Terminated};
use tokio::runtime::Runtime;

/// The messages that a watcher accepts: small notes, large texts and termination notices.
#[derive(Debug, PartialEq)]
enum WatcherMessage {
    Note(u64),
    Text(usize),
    Terminated(Cause),
}

impl From<Note> for WatcherMessage {
    fn from(note: Note) -> Self {
        Self::Note(note.seq)
    }
}

impl From<Text> for WatcherMessage {
    fn from(Text(text): Text) -> Self {
        Self::Text(text.len())
    }
}

impl From<Terminated> for WatcherMessage {
    fn from(terminated: Terminated) -> Self {
        assert!(terminated.path.address().is_some());
        Self::Terminated(terminated.cause)
    }
}

/// An actor that starts watching `watched` on receiving note 0, and reports every message to a
/// callback.
struct Watcher {
    watched: RemoteRef,
    callback: Box<dyn Fn(WatcherMessage) + Send>,
}

impl Actor<WatcherMessage> for Watcher {
    async fn receive(&mut self, message: WatcherMessage, cx: &mut Context) {
        if message == WatcherMessage::Note(0) {
            cx.watch(&self.watched).unwrap();
            cx.watch(&self.watched).unwrap();
        }
        if let WatcherMessage::Terminated(_) = message {
            assert_eq!(cx.sender(), Some(self.watched.path()));
        }
        (self.callback)(message);
    }
}

/// Starts a watcher of `watched`, and returns once the watcher has called `watch`.
async fn watcher(
    node: &Node,
    name: &str,
    watched: RemoteRef,
) -> (RemoteRef, Collected<WatcherMessage>) {
    let (callback, mut inbox) = collector::<WatcherMessage>();
    let path = &*format!("/user/{name}");
    let actor =
        node.actor::<WatcherMessage, _>(path, Watcher { watched, callback: Box::new(callback) });
    actor.accept::<Note>().accept::<Text>().accept::<Terminated>().spawn().unwrap();
    let watcher = node.resolve(path).unwrap();
    watcher.tell(&Note { from: 0, seq: 0 }).unwrap();
    assert_eq!(inbox.next().await, WatcherMessage::Note(0));
    (watcher, inbox)
}

/// Starts an idle actor on `node`, and returns the actor and a reference from the node `from`.
fn idle(node: &Node, from: &Node, path: &str) -> (LocalActor, RemoteRef) {
    let actor = node.spawn(path, async |_: Note, _: &mut Context| {}).unwrap();
    (actor, from.resolve(node.path(path).unwrap()).unwrap())
}

/// Waits until the node `watched` has confirmed all earlier watch requests from the node `watcher`.
async fn wait_for_watches(watcher: &Node, watched: &Node) {
    // A new watch request is sent and answered after all earlier requests.
    let unknown = watcher.resolve(watched.path("/user/nobody").unwrap()).unwrap();
    let termination = unknown.watch().unreachable_after(LONG).into_future();
    assert_eq!(
        within("the watches to be confirmed", termination).await.unwrap().cause,
        Cause::Unknown
    );
}

/// Guarantee: watch-once.
#[tokio::test]
async fn terminated_arrives_once_after_last_message() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let path = ada.path("/user/speaker").unwrap();
        let (listener, mut inbox) = watcher(&bob, "listener", bob.resolve(&path).unwrap()).await;
        // The actor sends the watcher small and large messages, and then stops.
        let speak = async |Text(to): Text, cx: &mut Context| {
            let to = cx.resolve(to.as_str()).unwrap();
            for seq in 1..=50 {
                cx.tell(&to, &Note { from: 0, seq }).unwrap();
            }
            cx.tell(&to, &Text("x".repeat(300_000))).unwrap();
            cx.tell(&to, &Note { from: 0, seq: 51 }).unwrap();
            cx.stop();
        };
        // No actor is registered at the path yet.
        assert_eq!(inbox.next().await, WatcherMessage::Terminated(Cause::Unknown));
        ada.spawn("/user/speaker", speak).unwrap();
        listener.tell(&Note { from: 0, seq: 0 }).unwrap();
        assert_eq!(inbox.next().await, WatcherMessage::Note(0));
        wait_for_watches(&bob, &ada).await;
        let speaker = bob.resolve(&path).unwrap();
        speaker.tell(&Text(listener.path().to_string())).unwrap();
        for seq in 1..=50 {
            assert_eq!(inbox.next().await, WatcherMessage::Note(seq));
        }
        assert_eq!(inbox.next().await, WatcherMessage::Text(300_000));
        assert_eq!(inbox.next().await, WatcherMessage::Note(51));
        assert_eq!(inbox.next().await, WatcherMessage::Terminated(Cause::Stopped));
        // No second `Terminated` arrives before this note.
        listener.tell(&Note { from: 0, seq: 9 }).unwrap();
        assert_eq!(inbox.next().await, WatcherMessage::Note(9));
        assert_eq!(ada.stats().dead_letters_total() + bob.stats().dead_letters_total(), 0);
    })
    .await;
}

#[tokio::test]
async fn task_can_await_local_or_remote_termination() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        for (name, from) in [("here", &ada), ("elsewhere", &bob)] {
            let path = &*format!("/user/{name}");
            let (actor, target) = idle(&ada, from, path);
            let termination = tokio::spawn(target.watch().into_future());
            wait_for_watches(from, &ada).await;
            assert!(!termination.is_finished());
            actor.stop();
            let termination = within("the termination", termination).await.unwrap().unwrap();
            assert_eq!(
                (termination.path, termination.cause),
                (ada.path(path).unwrap(), Cause::Stopped)
            );
            assert_eq!(target.watch().await.unwrap().cause, Cause::Unknown);
        }
    })
    .await;
}

/// Guarantee: watch-survival.
#[tokio::test]
async fn termination_is_reported_although_path_was_reused() {
    let net = Net::Tcp;
    let ada = net.node().await;
    let (breaking, wires) = WrappedTransport::breaking(&net);
    let bob = net.builder_over(breaking).start().await.unwrap();
    let (actor, target) = idle(&ada, &bob, "/user/one");
    let (_, mut inbox) = watcher(&bob, "watcher", target.clone()).await;
    wait_for_watches(&bob, &ada).await;
    // Replace the actor while the link is down.
    wires.break_links();
    actor.stop();
    actor.stopped().await;
    ada.unregister("/user/one").unwrap();
    let (_second, _) = idle(&ada, &bob, "/user/one");
    assert_eq!(inbox.next().await, WatcherMessage::Terminated(Cause::Stopped));
    let termination = target.watch().into_future();
    assert!(tokio::time::timeout(Duration::from_millis(100), termination).await.is_err());
    assert_eq!(inbox.try_next(), None);
}

/// Guarantee: watch-survival.
#[tokio::test]
async fn watches_survive_broken_links() {
    let net = Net::Tcp;
    let ada = net.node().await;
    let (breaking, wires) = WrappedTransport::breaking(&net);
    let bob = net.builder_over(breaking).start().await.unwrap();
    let mut terminations = Vec::new();
    let mut actors = Vec::new();
    for number in 0..300 {
        let (actor, target) = idle(&ada, &bob, &format!("/user/a{number}"));
        actors.push(actor);
        terminations.push(tokio::spawn(target.watch().into_future()));
    }
    wait_for_watches(&bob, &ada).await;
    for (number, actor) in actors.iter().enumerate() {
        actor.stop();
        if number % 50 == 0 {
            wires.break_links();
            tokio::task::yield_now().await;
        }
    }
    for termination in terminations {
        assert_eq!(
            within("a termination", termination).await.unwrap().unwrap().cause,
            Cause::Stopped
        );
    }
}

#[tokio::test]
async fn node_shutdown_terminates_watched_actors() {
    on_each_transport(async |net| {
        let (ada, bob) = net.pair().await;
        let (_actor, target) = idle(&ada, &bob, "/user/one");
        let termination = tokio::spawn(target.watch().into_future());
        wait_for_watches(&bob, &ada).await;
        ada.shutdown(LONG).await;
        assert_eq!(
            within("the termination", termination).await.unwrap().unwrap().cause,
            Cause::NodeLeft
        );
        // A watch does not keep waiting after the watcher's own node has stopped.
        let (_actor, local) = idle(&bob, &bob, "/user/two");
        let termination = tokio::spawn(local.watch().into_future());
        bob.shutdown(LONG).await;
        let termination = within("the termination", termination).await.unwrap();
        assert!(
            matches!(
                &termination,
                Ok(Terminated { cause: Cause::NodeLeft, .. }) | Err(WatchError::Stopped)
            ),
            "{termination:?}"
        );
    })
    .await;
}

/// Starts a node with an idle actor in a dedicated runtime. Shutting down the runtime kills the
/// node.
fn killable_node() -> (Runtime, Node) {
    let runtime = Runtime::new().unwrap();
    let node = runtime.block_on(async {
        let node = Net::Tcp.node().await;
        node.spawn("/user/one", async |_: Note, _: &mut Context| {}).unwrap();
        node
    });
    (runtime, node)
}

#[test]
fn watch_on_killed_node_ends_on_restart_or_timeout() {
    let survivor = Runtime::new().unwrap();
    let bob = survivor.block_on(Net::Tcp.node());
    let watch = |node: &Node, timeout| {
        let target = bob.resolve(node.path("/user/one").unwrap()).unwrap();
        let _inside = survivor.enter();
        let termination = survivor.spawn(target.watch().unreachable_after(timeout).into_future());
        survivor.block_on(wait_for_watches(&bob, node));
        termination
    };
    let (runtime, ada) = killable_node();
    let address = ada.address();
    let long_watch = watch(&ada, LONG);
    let short_watch = watch(&ada, Duration::from_millis(10));
    // Simulate a crash: the runtime drops all tasks and sockets without notifying peers.
    runtime.shutdown_background();
    std::mem::forget(ada);
    let short_watch =
        survivor.block_on(within("the watch to time out", short_watch)).unwrap().unwrap();
    assert_eq!(short_watch.cause, Cause::Unreachable);
    assert!(!long_watch.is_finished());
    let restarted = survivor.block_on(Net::Tcp.restart(&address));
    let long_watch =
        survivor.block_on(within("the restart to be detected", long_watch)).unwrap().unwrap();
    assert_eq!(long_watch.cause, Cause::NodeRestarted);
    drop(restarted);
}

#[tokio::test]
async fn watch_on_member_ends_with_downing_decision() {
    let ada = Net::Tcp.node().await;
    let bob = Net::Tcp.node().await;
    // A node that rejoined immediately would be reported as restarted instead of downed.
    let mut settings = Settings::local();
    settings.cluster.when_downed = WhenDowned::GoOn;
    let cleo = Net::Tcp.builder().settings(settings).seeds([ada.address()]).start().await.unwrap();
    bob.cluster().join([ada.address()]).await.unwrap();
    for node in [&bob, &cleo] {
        within("a member", node.cluster().when_up()).await.unwrap();
    }
    let (_actor, target) = idle(&cleo, &bob, "/user/one");
    let termination = target.watch().unreachable_after(Duration::ZERO).into_future();
    wait_for_watches(&bob, &cleo).await;
    ada.cluster().down(&cleo.address()).await.unwrap();
    assert_eq!(within("the termination", termination).await.unwrap().cause, Cause::NodeDowned);
}

#[tokio::test]
async fn ten_thousand_watches_end_without_leaks() {
    let (ada, bob) = Net::Tcp.pair().await;
    let (actor, target) = idle(&ada, &bob, "/user/one");
    let terminations: Vec<_> =
        (0..10_000).map(|_| tokio::spawn(target.watch().into_future())).collect();
    until("all watches to be confirmed", || bob.stats().tells_received >= 10_000).await;
    // Cancelled watches are removed on both nodes.
    let (cancelled, waiting) = terminations.split_at(5_000);
    let before = ada.stats().tells_received;
    for task in cancelled {
        task.abort();
    }
    until("the cancelled watches to be removed", || ada.stats().tells_received >= before + 5_000)
        .await;
    let before = ada.stats().tells_sent;
    actor.stop();
    until("the remaining watchers to be notified", || {
        waiting.iter().all(tokio::task::JoinHandle::is_finished)
    })
    .await;
    assert_eq!(ada.stats().tells_sent, before + 5_000);
}

#[tokio::test]
async fn watch_fails_without_terminated_handler_or_over_limit() {
    let mut settings = Settings::local();
    settings.outbox.max_watches = 1;
    let ada = Net::Tcp.node().await;
    let bob = Net::Tcp.builder().settings(settings).start().await.unwrap();
    let (_actor, target) = idle(&ada, &bob, "/user/one");
    let (record, mut errors) = collector::<String>();
    let watch = async |Text(path): Text, cx: &mut Context| {
        let refused = cx.watch(&cx.resolve(path.as_str()).unwrap());
        cx.reply(&Text(refused.unwrap_err().to_string()))
    };
    bob.spawn("/user/deaf", watch).unwrap();
    let deaf = bob.resolve("/user/deaf").unwrap();
    let Text(error) = deaf.ask(&Text(target.path().to_string()), LONG).await.unwrap();
    record(error);
    let expected = "/user/deaf cannot watch actors because it does not accept `Terminated`";
    assert!(errors.next().await.contains(expected));
    let _first = target.watch().into_future();
    assert_eq!(target.watch().await, Err(WatchError::TooMany { limit: 1 }));
}

#[tokio::test]
async fn restricted_actor_appears_unknown_to_unauthorized_watcher() {
    let (ada, bob) = Net::Tcp.pair().await;
    let hidden = ada.actor::<Note, _>("/user/hidden", async |_: Note, _: &mut Context| {});
    hidden.accept::<Note>().only_from(Peers::Members).spawn().unwrap();
    let target = bob.resolve(ada.path("/user/hidden").unwrap()).unwrap();
    assert_eq!(target.watch().await.unwrap().cause, Cause::Unknown);
}

#[tokio::test]
async fn quarantine_ends_watch_as_node_downed() {
    let (ada, bob) = Net::Tcp.pair().await;
    let (_actor, target) = idle(&ada, &bob, "/user/one");
    let termination = target.watch().into_future();
    wait_for_watches(&bob, &ada).await;
    let mut events = bob.events();
    bob.quarantine(&ada.unique_address()).await.unwrap();
    event(&mut events, |event| matches!(event, NodeEvent::Quarantined { .. }).then_some(())).await;
    assert_eq!(within("the termination", termination).await.unwrap().cause, Cause::NodeDowned);
    assert_eq!(
        within("an immediate termination", target.watch().into_future()).await.unwrap().cause,
        Cause::NodeDowned
    );
}

#[tokio::test]
async fn panic_and_dropped_receiver_terminate_actor() {
    let (ada, bob) = Net::Tcp.pair().await;
    let panicking =
        async |Note { seq, .. }: Note, _: &mut Context| assert_eq!(seq, 0, "intentional panic");
    ada.spawn("/user/falls", panicking).unwrap();
    let target = bob.resolve(ada.path("/user/falls").unwrap()).unwrap();
    let termination = target.watch().into_future();
    wait_for_watches(&bob, &ada).await;
    target.tell(&Note { from: 0, seq: 1 }).unwrap();
    assert_eq!(within("the termination", termination).await.unwrap().cause, Cause::Panicked);

    for _ in 0..3 {
        let (sender, receiver) = tokio::sync::mpsc::channel::<Note>(10);
        let path = ada.register("/user/channel", sender).unwrap();
        let target = bob.resolve(path).unwrap();
        let termination = tokio::spawn(target.watch().into_future());
        wait_for_watches(&bob, &ada).await;
        drop(receiver);
        // The node detects a dropped receiver only when the mailbox is next used.
        drop(target.tell(&Note { from: 0, seq: 1 }));
        assert_eq!(
            within("the termination", termination).await.unwrap().unwrap().cause,
            Cause::Stopped
        );
        assert_eq!(target.watch().await.unwrap().cause, Cause::Unknown);
    }
}

#[tokio::test]
async fn watch_of_former_member_does_not_wait_for_downing_decision() {
    let ada = Net::Tcp.node().await;
    let bob = Net::Tcp.builder().seeds([ada.address()]).start().await.unwrap();
    within("a member", bob.cluster().when_up()).await.unwrap();
    let (_actor, target) = idle(&ada, &bob, "/user/one");
    let termination = target.watch().unreachable_after(Duration::from_secs(2)).into_future();
    wait_for_watches(&bob, &ada).await;
    bob.cluster().leave().await.unwrap();
    // The members no longer communicate with the node that has left.
    let termination = within("the termination", termination).await.unwrap();
    assert!(matches!(termination.cause, Cause::Unreachable | Cause::NodeDowned), "{termination:?}");
}

#[tokio::test]
async fn terminated_from_remote_sender_is_refused() {
    let (ada, bob) = Net::Tcp.pair().await;
    let (actor, target) = idle(&ada, &bob, "/user/alive");
    let path = target.path().to_string();
    let (listener, mut inbox) = watcher(&bob, "listener", target).await;
    wait_for_watches(&bob, &ada).await;
    let forger = ada.resolve(listener.path().clone()).unwrap();
    let mut letters = bob.dead_letters();
    forger.tell_encoded("bincode:tellwire.v1.Terminated", &encode_terminated(&path)).unwrap();
    let refused = next_dead_letter(&mut letters).await;
    let detail = "the actor accepts this message type only from its own node";
    assert_eq!((refused.reason, refused.detail.as_deref()), (Reason::NotAccepted, Some(detail)));
    forger.tell(&Note { from: 0, seq: 7 }).unwrap();
    assert_eq!(inbox.next().await, WatcherMessage::Note(7));
    actor.stop();
    assert_eq!(inbox.next().await, WatcherMessage::Terminated(Cause::Stopped));
}

#[tokio::test]
async fn watcher_that_lost_access_does_not_learn_termination_cause() {
    let node = || Net::Tcp.node_with(|settings| settings.cluster.quarantine_left_after = LONG);
    let ada = node().await;
    let bob = node().await;
    bob.cluster().join([ada.address()]).await.unwrap();
    within("a member", bob.cluster().when_up()).await.unwrap();
    let actor = ada.actor::<Note, _>("/user/hidden", async |_: Note, _: &mut Context| {});
    let actor = actor.accept::<Note>().only_from(Peers::Members).spawn().unwrap();
    let target = bob.resolve(ada.path("/user/hidden").unwrap()).unwrap();
    let termination = tokio::spawn(target.watch().into_future());
    wait_for_watches(&bob, &ada).await;
    assert!(!termination.is_finished());
    within("bob to leave", bob.cluster().leave()).await.unwrap();
    until("ada to remove the member", || ada.cluster().members().len() == 1).await;
    actor.stop();
    assert_eq!(
        within("the termination", termination).await.unwrap().unwrap().cause,
        Cause::Unknown
    );
}

#[tokio::test]
async fn watch_fails_when_watchers_own_node_stops() {
    on_each_transport(async |net| {
        for is_dropped in [false, true] {
            let (ada, bob) = net.pair().await;
            let (_idle, target) = idle(&ada, &bob, "/user/idle");
            let watching = tokio::spawn(target.watch().into_future());
            wait_for_watches(&bob, &ada).await;
            if !is_dropped {
                within("the shutdown", bob.shutdown(LONG)).await;
            }
            drop(bob);
            let result = within("the end of the watch", watching).await.unwrap();
            assert_eq!(result, Err(WatchError::Stopped));
            assert_eq!(
                within("an answer", target.watch().into_future()).await,
                Err(WatchError::Stopped)
            );
        }
    })
    .await;
}
