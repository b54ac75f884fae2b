//! Tests of death watch with entities as watchers and as targets.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::entity::Entities;
use tellwire::node::{Context, TypedPath};
use tellwire::watch::WatchError;
use tellwire::{BoxError, Node, Terminated};
use tokio::time::sleep;

use super::{WAIT, settle, start};

/// A message to a watcher, the entity used in these tests.
#[derive(Debug, Serialize, Deserialize)]
enum WatcherMessage {
    /// Watches the actor at this path.
    WatchActor(String),
    /// Watches the entity with this key.
    WatchEntity(String),
    /// Stops watching the actor at this path.
    Unwatch(String),
    Stop,
    /// As a tell, records a word. As an ask, only returns the words and terminations recorded so
    /// far.
    Record(String),
    Terminated(Terminated),
    WatchIncarnation(TypedPath<Session>),
    UnwatchIncarnation(TypedPath<Session>),
    /// Keeps the watcher busy for a second.
    Stall,
}

tellwire::protocol! { Session, trait SessionActor { ping: u8 } }

impl SessionActor for () {
    async fn ping(&mut self, _: u8, _: &mut Context) -> Result<(), BoxError> {
        Ok(())
    }
}

tellwire::remote_messages! {
    table WATCHERS, codec = tellwire::codec::Bincode;
    "entities.v1.WatcherMessage" => WatcherMessage,
}

impl From<Terminated> for WatcherMessage {
    fn from(terminated: Terminated) -> Self {
        Self::Terminated(terminated)
    }
}

fn describe(terminated: &Terminated) -> String {
    let key = terminated.key.as_deref().map_or_else(String::new, |key| format!(" {key}"));
    format!("{}{key}: {:?}", terminated.path.local(), terminated.cause)
}

async fn record_and_watch(entries: &mut Vec<String>, message: WatcherMessage, cx: &mut Context) {
    match message {
        WatcherMessage::WatchActor(path) => cx.watch(&cx.resolve(path).unwrap()).unwrap(),
        WatcherMessage::WatchEntity(key) => cx.watch(&cx.resolve_entity("g", &key)).unwrap(),
        WatcherMessage::Unwatch(path) => cx.unwatch(&cx.resolve(path).unwrap()),
        WatcherMessage::WatchIncarnation(session) => cx.watch(&session).unwrap(),
        WatcherMessage::UnwatchIncarnation(session) => cx.unwatch(&session),
        WatcherMessage::Stop => cx.stop(),
        WatcherMessage::Stall => sleep(Duration::from_secs(1)).await,
        WatcherMessage::Record(word) if !cx.is_ask() => entries.push(word),
        WatcherMessage::Record(_) => {}
        WatcherMessage::Terminated(terminated) => entries.push(describe(&terminated)),
    }
    if cx.is_ask() {
        cx.reply(entries).unwrap();
    }
}

fn host(node: &Node) -> Entities {
    let builder =
        node.entities_with("g", Vec::<String>::new(), record_and_watch).in_memory().shards(16);
    builder.accept::<Terminated>().start().unwrap()
}

async fn ask(node: &Node, key: &str, message: WatcherMessage) -> Vec<String> {
    node.entity("g", key).ask(&message, 10 * WAIT).await.unwrap()
}

/// Waits until a watcher has recorded at least one entry, and returns the entries.
async fn wait_for_entries(node: &Node, key: &str) -> Vec<String> {
    for _ in 0..6000 {
        let entries = ask(node, key, WatcherMessage::Record(String::new())).await;
        if !entries.is_empty() {
            return entries;
        }
        sleep(Duration::from_millis(10)).await;
    }
    panic!("`{key}` has recorded nothing")
}

async fn idle((): &mut (), _: u64, _: &mut Context) {}

#[tokio::test(start_paused = true)]
async fn entity_is_notified_of_termination_once_after_last_message() {
    let (network, _hosts) = start(2).await;
    let nodes = network.nodes();
    let _host = host(&nodes[0]);
    for (index, node) in nodes.iter().enumerate() {
        let key = index.to_string();
        // The actor sends 100 words to the watcher, and then stops.
        let talk = async |(): &mut (), key: String, cx: &mut Context| {
            let watcher = cx.resolve_entity("g", &key);
            for word in 0..100 {
                watcher.send(&WatcherMessage::Record(word.to_string())).await.unwrap();
            }
            cx.stop();
        };
        let talker = node.spawn_with("/user/talker", (), talk).unwrap().path().clone();
        for _ in 0..2 {
            ask(&nodes[1], &key, WatcherMessage::WatchActor(talker.to_string())).await;
        }
        node.resolve(talker).unwrap().tell(&key).unwrap();
        while ask(&nodes[1], &key, WatcherMessage::Record(String::new())).await.len() < 101 {
            sleep(Duration::from_millis(10)).await;
        }
        sleep(Duration::from_secs(5)).await;
        let entries = ask(&nodes[1], &key, WatcherMessage::Record(String::new())).await;
        assert_eq!((entries.len(), &*entries[100]), (101, "/user/talker: Stopped"), "{entries:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn entity_that_watches_a_successor_gets_no_notice_of_the_predecessor() {
    let (network, _hosts) = start(1).await;
    let node = network.node(0).unwrap();
    let _host = host(&node);
    let record = || WatcherMessage::Record(String::new());
    let first = node.spawn_with("/user/a", (), idle).unwrap();
    let watch_actor = || WatcherMessage::WatchActor(first.path().to_string());
    let watch_entity = || WatcherMessage::WatchEntity("ada".to_owned());
    ask(&node, "ada", record()).await;
    ask(&node, "bob", watch_actor()).await;
    ask(&node, "bob", watch_entity()).await;
    for message in [WatcherMessage::Stall, watch_actor(), watch_entity()] {
        node.entity("g", "bob").tell(&message).unwrap();
    }
    sleep(Duration::from_millis(100)).await;
    first.stop();
    ask(&node, "ada", WatcherMessage::Stop).await;
    sleep(Duration::from_millis(100)).await;
    let second = node.spawn_with("/user/a", (), idle).unwrap();
    ask(&node, "ada", record()).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(ask(&node, "bob", record()).await, [""; 0]);

    second.stop();
    sleep(Duration::from_secs(1)).await;
    ask(&node, "ada", WatcherMessage::Stop).await;
    sleep(Duration::from_secs(5)).await;
    let notices = ask(&node, "bob", record()).await;
    assert_eq!(notices, ["/user/a: Stopped", "/entity/g ada: Stopped"]);
}

/// Guarantee: watch-handoff.
#[tokio::test(start_paused = true)]
async fn entity_keeps_its_watches_after_handoff() {
    let (network, _hosts) = start(3).await;
    let nodes = network.nodes();
    let first = host(&nodes[0]);
    settle(std::slice::from_ref(&first), &[16]).await;
    let actor = nodes[2].spawn_with("/user/a", (), idle).unwrap();
    let other = nodes[2].spawn_with("/user/b", (), idle).unwrap();
    for key in 0..50 {
        let key = key.to_string();
        ask(&nodes[2], &key, WatcherMessage::WatchActor(other.path().to_string())).await;
        ask(&nodes[2], &key, WatcherMessage::WatchActor(actor.path().to_string())).await;
        ask(&nodes[2], &key, WatcherMessage::Unwatch(other.path().to_string())).await;
    }
    let second = host(&nodes[1]);
    first.stop(WAIT).await;
    settle(&[second], &[16]).await;
    sleep(Duration::from_secs(1)).await;
    other.stop();
    other.stopped().await;
    actor.stop();
    for key in 0..50 {
        assert_eq!(
            wait_for_entries(&nodes[2], &key.to_string()).await,
            ["/user/a: Stopped"],
            "{key}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn entity_with_a_queued_notice_is_notified_once_after_handoff() {
    let (network, _hosts) = start(3).await;
    let nodes = network.nodes();
    let first = host(&nodes[0]);
    settle(std::slice::from_ref(&first), &[16]).await;
    let actor = nodes[2].spawn_with("/user/a", (), idle).unwrap();
    ask(&nodes[2], "ada", WatcherMessage::WatchActor(actor.path().to_string())).await;
    for _ in 0..3 {
        nodes[2].entity("g", "ada").tell(&WatcherMessage::Stall).unwrap();
    }
    sleep(Duration::from_millis(100)).await;
    actor.stop();
    sleep(Duration::from_millis(100)).await;
    let second = host(&nodes[1]);
    first.stop(WAIT).await;
    settle(&[second], &[16]).await;
    sleep(Duration::from_secs(10)).await;
    let notices = wait_for_entries(&nodes[2], "ada").await;
    assert!(matches!(&notices[..], [notice] if notice.starts_with("/user/a: ")), "{notices:?}");
}

#[tokio::test(start_paused = true)]
async fn entity_keeps_the_incarnations_of_its_watches_after_handoff() {
    let (network, _hosts) = start(3).await;
    let nodes = network.nodes();
    let node = &nodes[2];
    let first = host(&nodes[0]);
    settle(std::slice::from_ref(&first), &[16]).await;
    let sessions = ["/user/a", "/user/b"].map(|path| node.serve(Session, path, || ()).spawn());
    let [a, b] = sessions.map(Result::unwrap);
    ask(node, "ada", WatcherMessage::WatchIncarnation(a.typed_path())).await;
    ask(node, "ada", WatcherMessage::WatchIncarnation(b.typed_path())).await;
    ask(node, "ada", WatcherMessage::WatchActor(b.path().to_string())).await;
    let second = host(&nodes[1]);
    first.stop(WAIT).await;
    settle(&[second], &[16]).await;
    sleep(Duration::from_secs(1)).await;
    ask(node, "ada", WatcherMessage::UnwatchIncarnation(a.typed_path())).await;
    a.stop();
    b.stop();
    sleep(Duration::from_secs(1)).await;
    assert_eq!(wait_for_entries(node, "ada").await, ["/user/b: Stopped"; 2]);
}

#[tokio::test(start_paused = true)]
async fn entities_and_actors_are_notified_when_watched_entity_stops() {
    static NOTIFICATIONS: Mutex<Vec<String>> = Mutex::new(Vec::new());
    let (network, _hosts) = start(2).await;
    let nodes = network.nodes();
    let _host = host(&nodes[0]);
    ask(&nodes[1], "ada", WatcherMessage::Record(String::new())).await;
    ask(&nodes[1], "bob", WatcherMessage::WatchEntity("ada".to_owned())).await;
    let watch = async |message: WatcherMessage, cx: &mut Context| match message {
        WatcherMessage::WatchEntity(key) => {
            for _ in 0..2 {
                cx.watch(&cx.resolve_entity("g", &key)).unwrap();
            }
        }
        WatcherMessage::Terminated(terminated) => {
            NOTIFICATIONS.lock().unwrap().push(describe(&terminated))
        }
        _ => {}
    };
    let watcher = nodes[1].actor::<WatcherMessage, _>("/user/watcher", watch);
    let watcher = watcher.accept::<WatcherMessage>().accept::<Terminated>().spawn().unwrap();
    let watcher = nodes[1].resolve(watcher.path()).unwrap();
    watcher.tell(&WatcherMessage::WatchEntity("ada".to_owned())).unwrap();
    watcher.tell(&WatcherMessage::WatchEntity("nobody".to_owned())).unwrap();
    sleep(Duration::from_secs(50)).await;
    assert_eq!(*NOTIFICATIONS.lock().unwrap(), ["/entity/g nobody: Unknown"]);
    ask(&nodes[1], "ada", WatcherMessage::Stop).await;
    assert_eq!(wait_for_entries(&nodes[1], "bob").await, ["/entity/g ada: Stopped"]);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(NOTIFICATIONS.lock().unwrap()[1..], ["/entity/g ada: Stopped"]);
}

#[tokio::test(start_paused = true)]
async fn entity_that_does_not_accept_terminated_cannot_watch() {
    let (network, _hosts) = start(1).await;
    let node = network.node(0).unwrap();
    let refused = Arc::<Mutex<Option<WatchError>>>::default();
    let refusal = Arc::clone(&refused);
    struct WithoutTerminated(Arc<Mutex<Option<WatchError>>>);
    impl tellwire::node::Actor<u64> for WithoutTerminated {
        async fn receive(&mut self, _: u64, cx: &mut Context) {
            let target = cx.resolve("/user/a").unwrap();
            *self.0.lock().unwrap() = cx.watch(&target).err();
            drop(cx.reply(&0_u64));
        }
    }
    let _host = node
        .entities::<u64, _>("d", move |_| WithoutTerminated(Arc::clone(&refusal)))
        .shards(16)
        .start()
        .unwrap();
    assert_eq!(node.entity("d", "a").ask::<u64, u64>(&0, WAIT).await, Ok(0));
    assert!(matches!(*refused.lock().unwrap(), Some(WatchError::NotAccepted { .. })));
}

#[tokio::test(start_paused = true)]
async fn passivation_of_persistent_entity_does_not_notify_watchers() {
    use tellwire::Store;

    let (network, _hosts) = start(1).await;
    let node = network.node(0).unwrap();
    let store = Store::in_memory();
    let builder = node
        .entities_with("g", Vec::<String>::new(), record_and_watch)
        .shards(16)
        .persist_in(&store);
    let host = builder.accept::<Terminated>().start().unwrap();
    ask(&node, "bob", WatcherMessage::WatchEntity("ada".to_owned())).await;
    ask(&node, "ada", WatcherMessage::Record(String::new())).await;
    sleep(Duration::from_secs(300)).await;
    assert_eq!(host.local_count(), 0);
    assert_eq!(ask(&node, "bob", WatcherMessage::Record(String::new())).await, [""; 0]);
    ask(&node, "ada", WatcherMessage::Stop).await;
    assert_eq!(wait_for_entries(&node, "bob").await, ["/entity/g ada: Stopped"]);
}

#[tokio::test(start_paused = true)]
async fn passivated_persistent_watcher_is_still_notified() {
    use tellwire::Store;

    let (network, _hosts) = start(1).await;
    let node = network.node(0).unwrap();
    let store = Store::in_memory();
    let builder = node
        .entities_with("g", Vec::<String>::new(), record_and_watch)
        .shards(16)
        .persist_in(&store);
    let host = builder.accept::<Terminated>().start().unwrap();
    let actor = node.spawn_with("/user/a", (), idle).unwrap();
    ask(&node, "ada", WatcherMessage::WatchActor(actor.path().to_string())).await;
    sleep(Duration::from_secs(200)).await;
    assert_eq!(host.local_count(), 0);
    actor.stop();
    assert_eq!(wait_for_entries(&node, "ada").await, ["/user/a: Stopped"]);
}
