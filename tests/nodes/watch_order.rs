//! Tests of when `Terminated` arrives: before the next actor at the same path can send a message,
//! and soon after a downing.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use tellwire::node::{Context, LocalActor};
use tellwire::testkit::Network;
use tellwire::watch::Cause;
use tellwire::{ActorPath, BoxError, Node, Settings, Terminated};
use tokio::time::{sleep, timeout};

const WAIT: Duration = Duration::from_secs(60);

tellwire::protocol! {
    Registry, trait RegistryActor {
        register: String,
        /// Keeps the registry busy for a number of milliseconds.
        stall: u64,
        ended: Terminated,
        /// Returns the registered paths, separated by spaces.
        list: () => String,
    }
}

/// A registry that knows its sessions only by path.
#[derive(Default)]
struct Sessions(BTreeSet<ActorPath>);

impl RegistryActor for Sessions {
    async fn register(&mut self, path: String, cx: &mut Context) -> Result<(), BoxError> {
        cx.watch(&cx.resolve(&path)?)?;
        self.0.insert(path.parse()?);
        Ok(())
    }

    async fn stall(&mut self, millis: u64, _: &mut Context) -> Result<(), BoxError> {
        sleep(Duration::from_millis(millis)).await;
        Ok(())
    }

    async fn ended(&mut self, ended: Terminated, _: &mut Context) -> Result<(), BoxError> {
        self.0.remove(&ended.path);
        Ok(())
    }

    async fn list(&mut self, (): (), _: &mut Context) -> Result<String, BoxError> {
        Ok(join(&self.0))
    }
}

fn join<'a>(paths: impl IntoIterator<Item = &'a ActorPath>) -> String {
    let paths: BTreeSet<_> = paths.into_iter().map(ToString::to_string).collect();
    Vec::from_iter(paths).join(" ")
}

/// Starts a session, and registers the session with the registry on `hub`.
fn connect(node: &Node, hub: &Node, device: usize) -> LocalActor {
    let path = format!("/user/device{device}");
    let session = node.spawn(&*path, async |_: u32, _: &mut Context| {}).unwrap();
    let registry = node.resolve(hub.path("/user/registry").unwrap()).unwrap();
    registry.tell(&session.path().to_string()).unwrap();
    session
}

async fn list(hub: &Node) -> String {
    hub.resolve_typed::<Registry>("/user/registry").unwrap().ask(&(), WAIT).await.unwrap()
}

/// The model is the table of handles: a session is live from its spawn until its stop.
#[tokio::test(start_paused = true)]
async fn registry_that_watches_its_sessions_equals_the_live_sessions() {
    for seed in 0..40 {
        let mut rng = Rng::with_seed(seed);
        let capacity = [1, 3, 1024][rng.usize(..3)];
        let network = Network::builder(3).latency(Duration::from_millis(rng.u64(..3)));
        let network = network.each(move |_, builder| {
            let mut settings = Settings::local();
            settings.inbound.mailbox_capacity = capacity;
            builder.settings(settings)
        });
        let network = network.start().await.unwrap();
        let nodes = network.nodes();
        let hub = &nodes[0];
        hub.serve(Registry, "/user/registry", Sessions::default).spawn().unwrap();
        let registry = hub.resolve_typed::<Registry>("/user/registry").unwrap();
        let mut live: [Option<LocalActor>; 9] = Default::default();
        for round in 0..10 {
            for _ in 0..rng.u8(1..20) {
                let device = rng.usize(..live.len());
                if let Some(session) = live[device].take() {
                    session.stop();
                    session.stopped().await;
                }
                if rng.u8(..4) > 0 {
                    live[device] = Some(connect(&nodes[device % nodes.len()], hub, device));
                }
                match rng.u8(..6) {
                    0 => registry.tell(&rng.u64(..20)).unwrap(),
                    1 => sleep(Duration::from_millis(rng.u64(..5))).await,
                    2 => tokio::task::yield_now().await,
                    _ => {}
                }
            }
            sleep(Duration::from_secs(1)).await;
            let expected = join(live.iter().flatten().map(LocalActor::path));
            assert_eq!(list(hub).await, expected, "seed {seed}, round {round}");
        }
        network.verify().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn actor_of_restarted_node_does_not_overtake_terminated() {
    let network = Network::builder(2).start().await.unwrap();
    let hub = network.node(0).unwrap();
    hub.serve(Registry, "/user/registry", Sessions::default).spawn().unwrap();
    connect(&network.node(1).unwrap(), &hub, 0);
    connect(&network.node(1).unwrap(), &hub, 1);
    sleep(Duration::from_secs(1)).await;
    network.crash(1).await.unwrap();
    let session = connect(&network.restart(1).await.unwrap(), &hub, 0);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(list(&hub).await, session.path().to_string());
}

/// A successor on another thread takes the path while its predecessor's state is being dropped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn successor_on_another_thread_does_not_overtake_terminated() {
    struct Respawn(Node, Option<tokio::sync::oneshot::Sender<LocalActor>>);

    impl tellwire::node::Actor<u32> for Respawn {
        async fn receive(&mut self, _: u32, _: &mut Context) {}
    }

    impl Drop for Respawn {
        fn drop(&mut self) {
            let node = &self.0;
            let successor = std::thread::scope(|scope| {
                let runtime = tokio::runtime::Handle::current();
                let spawn = move || {
                    let _inside = runtime.enter();
                    connect(node, node, 0)
                };
                scope.spawn(spawn).join().unwrap()
            });
            self.1.take().unwrap().send(successor).unwrap();
        }
    }

    let builder = Node::builder("Order").transport(tellwire::transport::InProcessNetwork::new());
    let node = builder.listen("mem://hub:1").start().await.unwrap();
    node.serve(Registry, "/user/registry", Sessions::default).spawn().unwrap();
    let (sender, successor) = tokio::sync::oneshot::channel();
    let first = node.spawn("/user/device0", Respawn(node.clone(), Some(sender))).unwrap();
    let registry = node.resolve_typed::<Registry>("/user/registry").unwrap();
    registry.ask(&first.path().to_string(), WAIT).await.unwrap();
    // Watches are answered in order, so the registry's watch is then in effect.
    node.resolve("/user/nobody").unwrap().watch().await.unwrap();
    let ended = node.resolve(first.path()).unwrap().watch().into_future();
    node.resolve("/user/nobody").unwrap().watch().await.unwrap();
    first.stop();
    let successor = successor.await.unwrap();
    ended.await.unwrap();
    assert_eq!(list(&node).await, successor.path().to_string());
}

#[tokio::test(start_paused = true)]
async fn watches_in_both_directions_end_when_downed_node_rejoins() {
    let network = Network::builder(3).seeds([0]).start().await.unwrap();
    let nodes = network.nodes();
    for node in &nodes {
        node.cluster().when_up().await.unwrap();
        node.spawn("/user/idle", async |_: u32, _: &mut Context| {}).unwrap();
    }
    let watch = |from: usize, to: usize| {
        nodes[from].resolve(nodes[to].path("/user/idle").unwrap()).unwrap().watch().into_future()
    };
    let (inward, outward, local) = (watch(0, 2), watch(2, 0), watch(2, 2));
    sleep(Duration::from_secs(1)).await;
    nodes[0].cluster().down(&nodes[2].address()).await.unwrap();
    assert_eq!(timeout(WAIT, inward).await.unwrap().unwrap().cause, Cause::NodeDowned);
    assert_eq!(timeout(WAIT, outward).await.unwrap().unwrap().cause, Cause::NodeDowned);
    assert!(timeout(WAIT, local).await.is_err(), "a local watch continues");
    assert!(timeout(WAIT, watch(2, 0)).await.is_err(), "a new watch continues");
}
