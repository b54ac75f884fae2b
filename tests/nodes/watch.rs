//! Tests of death watch: a watcher is notified exactly once, after the actor's last message,
//! regardless of the cause of termination.

use std::time::Duration;

use crate::common::{
    Collected, LONG, Net, Note, Text, Wrapped, collector, event, letter, on_each, until, within,
};
use tellwire::event::{NodeEvent, Reason};
use tellwire::node::{Actor, Context, LocalActor, Peers};
use tellwire::service::watch::{Cause, WatchError};
use tellwire::settings::WhenDowned;
use tellwire::{Node, RemoteRef, Settings, Terminated};
use tokio::runtime::Runtime;

/// The messages that a watcher accepts: small notes, large texts and termination notices.
#[derive(Debug, PartialEq)]
enum Heard {
    Note(u64),
    Text(usize),
    End(Cause),
}

impl From<Note> for Heard {
    fn from(note: Note) -> Self {
        Self::Note(note.seq)
    }
}

impl From<Text> for Heard {
    fn from(Text(text): Text) -> Self {
        Self::Text(text.len())
    }
}

impl From<Terminated> for Heard {
    fn from(end: Terminated) -> Self {
        assert!(end.path.address().is_some());
        Self::End(end.cause)
    }
}

/// An actor that starts watching `watched` on receiving note 0, and reports every message to a
/// callback.
struct Watcher {
    watched: RemoteRef,
    heard: Box<dyn Fn(Heard) + Send>,
}

impl Actor<Heard> for Watcher {
    async fn receive(&mut self, heard: Heard, cx: &mut Context) {
        if heard == Heard::Note(0) {
            cx.watch(&self.watched).unwrap();
            cx.watch(&self.watched).unwrap();
        }
        if let Heard::End(_) = heard {
            assert_eq!(cx.sender(), Some(self.watched.path()));
        }
        (self.heard)(heard);
    }
}

/// Starts a watcher of `watched`, and returns once the watcher has called `watch`.
async fn watcher(node: &Node, name: &str, watched: RemoteRef) -> (RemoteRef, Collected<Heard>) {
    let (take, mut heard) = collector::<Heard>();
    let path = &*format!("/user/{name}");
    let actor = node.actor::<Heard, _>(path, Watcher { watched, heard: Box::new(take) });
    actor.accept::<Note>().accept::<Text>().accept::<Terminated>().spawn().unwrap();
    let watcher = node.resolve(path).unwrap();
    watcher.tell(&Note { from: 0, seq: 0 }).unwrap();
    assert_eq!(heard.next().await, Heard::Note(0));
    (watcher, heard)
}

/// Starts an idle actor on `node`, and returns the actor and a reference from the node `from`.
fn idle(node: &Node, from: &Node, path: &str) -> (LocalActor, RemoteRef) {
    let actor = node.spawn(path, async |_: Note, _: &mut Context| {}).unwrap();
    (actor, from.resolve(node.path(path).unwrap()).unwrap())
}

/// Waits until the node `watched` has confirmed all earlier watch requests from the node `watcher`.
async fn settled(watcher: &Node, watched: &Node) {
    // A new watch request is sent and answered after all earlier requests.
    let nobody = watcher.resolve(watched.path("/user/nobody").unwrap()).unwrap();
    let end = nobody.watch().unreachable_after(LONG).into_future();
    assert_eq!(within("the watches to stand", end).await.unwrap().cause, Cause::Unknown);
}

#[tokio::test]
async fn the_end_comes_behind_the_last_message_and_once() {
    on_each(async |net| {
        let (ada, bob) = net.pair().await;
        let path = ada.path("/user/speaker").unwrap();
        let (listener, mut heard) = watcher(&bob, "listener", bob.resolve(&path).unwrap()).await;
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
        assert_eq!(heard.next().await, Heard::End(Cause::Unknown));
        ada.spawn("/user/speaker", speak).unwrap();
        listener.tell(&Note { from: 0, seq: 0 }).unwrap();
        assert_eq!(heard.next().await, Heard::Note(0));
        settled(&bob, &ada).await;
        let speaker = bob.resolve(&path).unwrap();
        speaker.tell(&Text(listener.path().to_string())).unwrap();
        for seq in 1..=50 {
            assert_eq!(heard.next().await, Heard::Note(seq));
        }
        assert_eq!(heard.next().await, Heard::Text(300_000));
        assert_eq!(heard.next().await, Heard::Note(51));
        assert_eq!(heard.next().await, Heard::End(Cause::Stopped));
        // No second `Terminated` arrives before this note.
        listener.tell(&Note { from: 0, seq: 9 }).unwrap();
        assert_eq!(heard.next().await, Heard::Note(9));
        assert_eq!(ada.stats().dead_letters_total() + bob.stats().dead_letters_total(), 0);
    })
    .await;
}

#[tokio::test]
async fn a_task_waits_for_the_end_of_an_actor_here_or_elsewhere() {
    on_each(async |net| {
        let (ada, bob) = net.pair().await;
        for (name, from) in [("here", &ada), ("elsewhere", &bob)] {
            let path = &*format!("/user/{name}");
            let (actor, there) = idle(&ada, from, path);
            let end = tokio::spawn(there.watch().into_future());
            settled(from, &ada).await;
            assert!(!end.is_finished());
            actor.stop();
            let end = within("the end", end).await.unwrap().unwrap();
            assert_eq!((end.path, end.cause), (ada.path(path).unwrap(), Cause::Stopped));
            assert_eq!(there.watch().await.unwrap().cause, Cause::Unknown);
        }
    })
    .await;
}

#[tokio::test]
async fn the_end_of_a_former_actor_is_told_although_another_one_is_there() {
    let net = Net::Tcp;
    let ada = net.node().await;
    let (breaking, wires) = Wrapped::breaking(&net);
    let bob = net.builder_over(breaking).start().await.unwrap();
    let (actor, there) = idle(&ada, &bob, "/user/one");
    let (_, mut heard) = watcher(&bob, "watcher", there.clone()).await;
    settled(&bob, &ada).await;
    // Replace the actor while the link is down.
    wires.break_links();
    actor.stop();
    actor.stopped().await;
    ada.unregister("/user/one").unwrap();
    let (_second, _) = idle(&ada, &bob, "/user/one");
    assert_eq!(heard.next().await, Heard::End(Cause::Stopped));
    let end = there.watch().into_future();
    assert!(tokio::time::timeout(Duration::from_millis(100), end).await.is_err());
    assert_eq!(heard.try_next(), None);
}

#[tokio::test]
async fn a_broken_link_neither_ends_a_watch_nor_loses_an_end() {
    let net = Net::Tcp;
    let ada = net.node().await;
    let (breaking, wires) = Wrapped::breaking(&net);
    let bob = net.builder_over(breaking).start().await.unwrap();
    let mut ends = Vec::new();
    let mut actors = Vec::new();
    for number in 0..300 {
        let (actor, there) = idle(&ada, &bob, &format!("/user/a{number}"));
        actors.push(actor);
        ends.push(tokio::spawn(there.watch().into_future()));
    }
    settled(&bob, &ada).await;
    for (number, actor) in actors.iter().enumerate() {
        actor.stop();
        if number % 50 == 0 {
            wires.break_links();
            tokio::task::yield_now().await;
        }
    }
    for end in ends {
        assert_eq!(within("an end", end).await.unwrap().unwrap().cause, Cause::Stopped);
    }
}

#[tokio::test]
async fn a_node_that_stops_ends_its_actors() {
    on_each(async |net| {
        let (ada, bob) = net.pair().await;
        let (_actor, there) = idle(&ada, &bob, "/user/one");
        let end = tokio::spawn(there.watch().into_future());
        settled(&bob, &ada).await;
        ada.shutdown(LONG).await;
        assert_eq!(within("the end", end).await.unwrap().unwrap().cause, Cause::NodeLeft);
        // A watch does not keep waiting after the watcher's own node has stopped.
        let (_actor, here) = idle(&bob, &bob, "/user/two");
        let end = tokio::spawn(here.watch().into_future());
        bob.shutdown(LONG).await;
        let end = within("the end", end).await.unwrap();
        assert!(
            matches!(
                &end,
                Ok(Terminated { cause: Cause::NodeLeft, .. }) | Err(WatchError::Stopped)
            ),
            "{end:?}"
        );
    })
    .await;
}

/// Starts a node with an idle actor in a dedicated runtime. Shutting down the runtime kills the
/// node.
fn mortal(endpoint: &str) -> (Runtime, Node) {
    let runtime = Runtime::new().unwrap();
    let node = runtime.block_on(async {
        let node = Net::Tcp.builder_at(endpoint).start().await.unwrap();
        node.spawn("/user/one", async |_: Note, _: &mut Context| {}).unwrap();
        node
    });
    (runtime, node)
}

#[test]
fn a_killed_node_is_gone_when_it_is_back_or_after_a_time() {
    let survivor = Runtime::new().unwrap();
    let bob = survivor.block_on(Net::Tcp.node());
    let watch = |node: &Node, patience| {
        let there = bob.resolve(node.path("/user/one").unwrap()).unwrap();
        let _inside = survivor.enter();
        let end = survivor.spawn(there.watch().unreachable_after(patience).into_future());
        survivor.block_on(settled(&bob, node));
        end
    };
    let (life, ada) = mortal("tcp://127.0.0.1:0");
    let address = ada.address();
    let (patient, hasty) = (watch(&ada, LONG), watch(&ada, Duration::from_millis(10)));
    // Simulate a crash: the runtime drops all tasks and sockets without notifying peers.
    life.shutdown_background();
    std::mem::forget(ada);
    let hasty = survivor.block_on(within("a time", hasty)).unwrap().unwrap();
    assert_eq!(hasty.cause, Cause::Unreachable);
    assert!(!patient.is_finished());
    let again = survivor.block_on(Net::Tcp.restart(&address));
    let patient = survivor.block_on(within("the next life", patient)).unwrap().unwrap();
    assert_eq!(patient.cause, Cause::NodeRestarted);
    drop(again);
}

#[tokio::test]
async fn a_cluster_decides_about_its_members() {
    let (ada, bob) = (Net::Tcp.node().await, Net::Tcp.node().await);
    // A node that rejoined immediately would be reported as restarted instead of downed.
    let mut settings = Settings::local();
    settings.cluster.when_downed = WhenDowned::GoOn;
    let cleo = Net::Tcp.builder().settings(settings).seeds([ada.address()]).start().await.unwrap();
    bob.cluster().join([ada.address()]).await.unwrap();
    for node in [&bob, &cleo] {
        within("a member", node.cluster().when_up()).await.unwrap();
    }
    let (_actor, there) = idle(&cleo, &bob, "/user/one");
    let end = there.watch().unreachable_after(Duration::ZERO).into_future();
    settled(&bob, &cleo).await;
    ada.cluster().down(&cleo.address()).await.unwrap();
    assert_eq!(within("the end", end).await.unwrap().cause, Cause::NodeDowned);
}

#[tokio::test]
async fn ten_thousand_watches_end_and_leave_nothing() {
    let (ada, bob) = Net::Tcp.pair().await;
    let (actor, there) = idle(&ada, &bob, "/user/one");
    let ends: Vec<_> = (0..10_000).map(|_| tokio::spawn(there.watch().into_future())).collect();
    until("all to stand", || bob.stats().tells_received >= 10_000).await;
    // Cancelled watches are removed on both nodes.
    let (given_up, waiting) = ends.split_at(5_000);
    let before = ada.stats().tells_received;
    given_up.iter().for_each(tokio::task::JoinHandle::abort);
    until("half to be forgotten", || ada.stats().tells_received >= before + 5_000).await;
    let before = ada.stats().tells_sent;
    actor.stop();
    until("the others to be told", || waiting.iter().all(tokio::task::JoinHandle::is_finished))
        .await;
    assert_eq!(ada.stats().tells_sent, before + 5_000);
}

#[tokio::test]
async fn who_cannot_be_told_cannot_watch() {
    let mut settings = Settings::local();
    settings.outbox.max_watches = 1;
    let ada = Net::Tcp.node().await;
    let bob = Net::Tcp.builder().settings(settings).start().await.unwrap();
    let (_actor, there) = idle(&ada, &bob, "/user/one");
    let (tell, mut told) = collector::<String>();
    let watch = async |Text(path): Text, cx: &mut Context| {
        let refused = cx.watch(&cx.resolve(path.as_str()).unwrap());
        cx.reply(&Text(refused.unwrap_err().to_string()))
    };
    bob.spawn("/user/deaf", watch).unwrap();
    let deaf = bob.resolve("/user/deaf").unwrap();
    let Text(why) = deaf.ask(&Text(there.path().to_string()), LONG).await.unwrap();
    tell(why);
    assert!(told.next().await.contains("/user/deaf does not accept `Terminated`"));
    let _first = there.watch().into_future();
    assert_eq!(there.watch().await, Err(WatchError::TooMany { limit: 1 }));
}

#[tokio::test]
async fn an_actor_that_is_not_for_everybody_is_unknown_to_the_others() {
    let (ada, bob) = Net::Tcp.pair().await;
    let hidden = ada.actor::<Note, _>("/user/hidden", async |_: Note, _: &mut Context| {});
    hidden.accept::<Note>().only_from(Peers::Members).spawn().unwrap();
    let there = bob.resolve(ada.path("/user/hidden").unwrap()).unwrap();
    assert_eq!(there.watch().await.unwrap().cause, Cause::Unknown);
}

#[tokio::test]
async fn an_end_in_quarantine_is_told() {
    let (ada, bob) = Net::Tcp.pair().await;
    let (_actor, there) = idle(&ada, &bob, "/user/one");
    let end = there.watch().into_future();
    settled(&bob, &ada).await;
    let mut events = bob.events();
    bob.quarantine(&ada.unique_address()).await.unwrap();
    event(&mut events, |event| matches!(event, NodeEvent::Quarantined { .. }).then_some(())).await;
    assert_eq!(within("the end", end).await.unwrap().cause, Cause::NodeDowned);
    assert_eq!(
        within("at once", there.watch().into_future()).await.unwrap().cause,
        Cause::NodeDowned
    );
}

#[tokio::test]
async fn a_panic_and_a_dropped_receiver_end_an_actor_too() {
    let (ada, bob) = Net::Tcp.pair().await;
    let fall = async |Note { seq, .. }: Note, _: &mut Context| assert_eq!(seq, 0, "as told");
    ada.spawn("/user/falls", fall).unwrap();
    let there = bob.resolve(ada.path("/user/falls").unwrap()).unwrap();
    let end = there.watch().into_future();
    settled(&bob, &ada).await;
    there.tell(&Note { from: 0, seq: 1 }).unwrap();
    assert_eq!(within("the end", end).await.unwrap().cause, Cause::Panicked);

    for _ in 0..3 {
        let (tell, told) = tokio::sync::mpsc::channel::<Note>(10);
        let path = ada.register("/user/channel", tell).unwrap();
        let there = bob.resolve(path).unwrap();
        let end = tokio::spawn(there.watch().into_future());
        settled(&bob, &ada).await;
        drop(told);
        // The node detects a dropped receiver only when the mailbox is next used.
        drop(there.tell(&Note { from: 0, seq: 1 }));
        assert_eq!(within("the end", end).await.unwrap().unwrap().cause, Cause::Stopped);
        assert_eq!(there.watch().await.unwrap().cause, Cause::Unknown);
    }
}

#[tokio::test]
async fn a_node_that_has_left_its_cluster_does_not_wait_for_it() {
    let ada = Net::Tcp.node().await;
    let bob = Net::Tcp.builder().seeds([ada.address()]).start().await.unwrap();
    within("a member", bob.cluster().when_up()).await.unwrap();
    let (_actor, there) = idle(&ada, &bob, "/user/one");
    let end = there.watch().unreachable_after(Duration::from_secs(2)).into_future();
    settled(&bob, &ada).await;
    bob.cluster().leave().await.unwrap();
    // The members no longer communicate with the node that has left.
    let end = within("the end", end).await.unwrap();
    assert!(matches!(end.cause, Cause::Unreachable | Cause::NodeDowned), "{end:?}");
}

/// Returns the encoded `Terminated` message for the actor at `path`.
pub(crate) fn spell_end(path: &str) -> Vec<u8> {
    let path = [&[u8::try_from(path.len()).unwrap()], path.as_bytes()].concat();
    [path, vec![2]].concat()
}

#[tokio::test]
async fn an_actor_learns_of_ends_from_its_own_node_alone() {
    let (ada, bob) = Net::Tcp.pair().await;
    let (actor, there) = idle(&ada, &bob, "/user/alive");
    let path = there.path().to_string();
    let (listener, mut heard) = watcher(&bob, "listener", there).await;
    settled(&bob, &ada).await;
    let forger = ada.resolve(listener.path().clone()).unwrap();
    let mut letters = bob.dead_letters();
    forger.tell_encoded("bincode:tellwire.v1.Terminated", &spell_end(&path)).unwrap();
    let refused = letter(&mut letters).await;
    let why = "it takes such messages of its own node only";
    assert_eq!((refused.reason, refused.detail.as_deref()), (Reason::NotAccepted, Some(why)));
    forger.tell(&Note { from: 0, seq: 7 }).unwrap();
    assert_eq!(heard.next().await, Heard::Note(7));
    actor.stop();
    assert_eq!(heard.next().await, Heard::End(Cause::Stopped));
}

#[tokio::test]
async fn who_may_not_send_to_an_actor_any_more_learns_nothing_of_its_end() {
    let node = || Net::Tcp.node_with(|settings| settings.cluster.quarantine_left_after = LONG);
    let (ada, bob) = (node().await, node().await);
    bob.cluster().join([ada.address()]).await.unwrap();
    within("a member", bob.cluster().when_up()).await.unwrap();
    let actor = ada.actor::<Note, _>("/user/hidden", async |_: Note, _: &mut Context| {});
    let actor = actor.accept::<Note>().only_from(Peers::Members).spawn().unwrap();
    let there = bob.resolve(ada.path("/user/hidden").unwrap()).unwrap();
    let end = tokio::spawn(there.watch().into_future());
    settled(&bob, &ada).await;
    assert!(!end.is_finished());
    within("it to be out", bob.cluster().leave()).await.unwrap();
    until("the other to know", || ada.cluster().members().len() == 1).await;
    actor.stop();
    assert_eq!(within("an end", end).await.unwrap().unwrap().cause, Cause::Unknown);
}

#[tokio::test]
async fn a_task_that_watches_hears_of_the_end_of_its_own_node() {
    on_each(async |net| {
        for is_dropped in [false, true] {
            let (ada, bob) = net.pair().await;
            let (_idle, there) = idle(&ada, &bob, "/user/idle");
            let watching = tokio::spawn(there.watch().into_future());
            settled(&bob, &ada).await;
            if !is_dropped {
                within("the end", bob.shutdown(LONG)).await;
            }
            drop(bob);
            let end = within("the end of the watch", watching).await.unwrap();
            assert_eq!(end, Err(WatchError::Stopped));
            assert_eq!(
                within("an answer", there.watch().into_future()).await,
                Err(WatchError::Stopped)
            );
        }
    })
    .await;
}
