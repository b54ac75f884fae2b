//! Tests of watches on typed paths, which are watches on one incarnation of an actor.

use std::collections::HashSet;
use std::time::Duration;

use fastrand::Rng;
use tellwire::codec::encode;
use tellwire::event::Reason;
use tellwire::node::{Context, TypedActor, TypedPath};
use tellwire::testkit::Network;
use tellwire::watch::Cause;
use tellwire::{BoxError, Node, Terminated};
use tokio::time::{sleep, timeout};

const WAIT: Duration = Duration::from_secs(60);
const SECOND: Duration = Duration::from_secs(1);

tellwire::protocol! { Session, trait SessionActor { ping: u8 } }

tellwire::protocol! {
    Registry, trait RegistryActor {
        register: TypedPath<Session>,
        unwatch_all: u8,
        ended(local): Terminated,
        /// Returns the registered incarnations.
        list: () => String,
    }
}

struct Idle;

impl SessionActor for Idle {
    async fn ping(&mut self, _: u8, _: &mut Context) -> Result<(), BoxError> {
        Ok(())
    }
}

#[derive(Default)]
struct Sessions(HashSet<TypedPath<Session>>);

impl RegistryActor for Sessions {
    async fn register(
        &mut self,
        session: TypedPath<Session>,
        cx: &mut Context,
    ) -> Result<(), BoxError> {
        cx.watch(&session)?;
        self.0.insert(session);
        Ok(())
    }

    async fn unwatch_all(&mut self, _: u8, cx: &mut Context) -> Result<(), BoxError> {
        for session in &self.0 {
            cx.unwatch(session);
        }
        Ok(())
    }

    async fn ended(&mut self, ended: Terminated, _: &mut Context) -> Result<(), BoxError> {
        let before = self.0.len();
        self.0.retain(|session| !ended.is(session));
        assert_eq!(self.0.len() + 1, before, "{ended:?} must be about exactly one session");
        Ok(())
    }

    async fn list(&mut self, (): (), _: &mut Context) -> Result<String, BoxError> {
        Ok(describe(self.0.iter().cloned()))
    }
}

fn describe(sessions: impl IntoIterator<Item = TypedPath<Session>>) -> String {
    let mut sessions = Vec::from_iter(sessions);
    sessions.sort();
    format!("{sessions:?}")
}

fn session(node: &Node, device: usize) -> TypedActor<Session> {
    node.serve(Session, &*format!("/user/device{device}"), || Idle).spawn().unwrap()
}

async fn stop(session: &TypedActor<Session>) {
    session.stop();
    session.stopped().await;
}

/// Registrations arrive late and in any order, and links break.
#[tokio::test(start_paused = true)]
async fn registry_of_typed_paths_equals_the_live_sessions_in_any_order() {
    for seed in 0..20 {
        let mut rng = Rng::with_seed(seed);
        let network = Network::builder(2).latency(Duration::from_millis(1)).start().await.unwrap();
        let nodes = network.nodes();
        let registry = nodes[0].serve(Registry, "/user/registry", Sessions::default);
        let registry = registry.spawn().unwrap();
        let mut live: [Option<TypedActor<Session>>; 4] = Default::default();
        let mut unregistered = Vec::new();
        for _ in 0..60 {
            let device = rng.usize(..live.len());
            if let Some(session) = live[device].take() {
                stop(&session).await;
            }
            if rng.u8(..4) > 0 {
                let started = live[device].insert(session(&nodes[device % 2], device));
                unregistered.push(started.typed_path());
            }
            match rng.u8(..8) {
                0 => network.reset(0, 1).unwrap(),
                1 | 2 => sleep(Duration::from_millis(rng.u64(..200))).await,
                _ if unregistered.is_empty() => {}
                _ => {
                    let session = unregistered.swap_remove(rng.usize(..unregistered.len()));
                    registry.tell(&session).unwrap();
                }
            }
        }
        for session in unregistered {
            registry.tell(&session).unwrap();
        }
        sleep(WAIT).await;
        let expected = describe(live.iter().flatten().map(TypedActor::typed_path));
        assert_eq!(registry.ask(&(), WAIT).await.unwrap(), expected, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn watch_on_earlier_incarnation_ends_at_once() {
    let network = Network::pair().await.unwrap();
    let host = network.node(1).unwrap();
    for (device, watcher) in network.nodes().iter().enumerate() {
        let first = session(&host, device);
        stop(&first).await;
        let second = session(&host, device);
        let (earlier, current) = (first.typed_path(), second.typed_path());
        let by_path = watcher.reach(&earlier).unwrap().watch().into_future();
        let watch = watcher.watch(&earlier).unwrap();
        let ended = timeout(SECOND, watch.into_future()).await.unwrap().unwrap();
        assert_eq!((ended.cause, ended.incarnation), (Cause::Stopped, Some(earlier.incarnation())));
        assert!(ended.is(&earlier) && !ended.is(&current));
        second.stop();
        let ended = by_path.await.unwrap();
        assert!(ended.is(&current) && !ended.is(&earlier));
    }
}

#[tokio::test(start_paused = true)]
async fn watch_on_incarnation_of_restarted_node_ends_at_once() {
    let network = Network::pair().await.unwrap();
    let earlier = session(&network.node(1).unwrap(), 0).typed_path();
    network.crash(1).await.unwrap();
    let _successor = session(&network.restart(1).await.unwrap(), 0);
    let watch = network.node(0).unwrap().watch(&earlier).unwrap();
    assert!(timeout(WAIT, watch.into_future()).await.unwrap().unwrap().is(&earlier));
}

#[tokio::test(start_paused = true)]
async fn unwatched_incarnation_is_not_reported() {
    let network = Network::pair().await.unwrap();
    let hub = network.node(0).unwrap();
    let registry = hub.serve(Registry, "/user/registry", Sessions::default).spawn().unwrap();
    let session = session(&network.node(1).unwrap(), 0);
    registry.ask(&session.typed_path(), WAIT).await.unwrap();
    registry.ask(&0_u8, WAIT).await.unwrap();
    stop(&session).await;
    sleep(WAIT).await;
    assert_eq!(registry.ask(&(), WAIT).await.unwrap(), describe([session.typed_path()]));
}

#[tokio::test(start_paused = true)]
async fn peer_cannot_send_terminated_to_local_row() {
    let network = Network::pair().await.unwrap();
    let (hub, edge) = (network.node(0).unwrap(), network.node(1).unwrap());
    let registry = hub.serve(Registry, "/user/registry", Sessions::default).spawn().unwrap();
    let first = session(&edge, 0);
    stop(&first).await;
    let mut bytes = Vec::new();
    encode(&edge.watch(&first.typed_path()).unwrap().await.unwrap(), &mut bytes).unwrap();
    let second = session(&edge, 0);
    registry.ask(&second.typed_path(), WAIT).await.unwrap();

    let target = edge.resolve(registry.path()).unwrap();
    target.tell_encoded("bincode:tellwire.v1.Terminated", &bytes).unwrap();
    let listed: String = target.ask(&(), WAIT).await.unwrap();
    assert_eq!(listed, describe([second.typed_path()]));
    assert_eq!(hub.stats().dead_letters_for(Reason::NotAccepted), 1);
}
