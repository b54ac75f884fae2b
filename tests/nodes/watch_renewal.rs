//! Tests of repeated watches on a path, and of notices to a full mailbox.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use tellwire::node::{Context, LocalActor, TypedActor, WhenFull};
use tellwire::testkit::Network;
use tellwire::transport::InProcessNetwork;
use tellwire::{BoxError, Node, Settings, Terminated};
use tokio::time::{sleep, timeout};

const WAIT: Duration = Duration::from_secs(60);
const SECOND: Duration = Duration::from_secs(1);

tellwire::protocol! {
    Registry, trait RegistryActor {
        /// Watches a path, or unwatches the path that follows a `-`.
        claim: String,
        /// Keeps the registry busy for a number of milliseconds.
        stall: u64,
        ended(local): Terminated,
        /// Returns the claimed paths.
        list: () => String,
        /// Returns and forgets the notices so far.
        notices: bool => String,
    }
}

/// A registry that knows its sessions only by path.
#[derive(Default)]
struct Sessions {
    paths: BTreeSet<String>,
    notices: Vec<String>,
}

impl RegistryActor for Sessions {
    async fn claim(&mut self, path: String, cx: &mut Context) -> Result<(), BoxError> {
        if let Some(path) = path.strip_prefix('-') {
            cx.unwatch(&cx.resolve(path)?);
            self.paths.remove(path);
        } else {
            cx.watch(&cx.resolve(&path)?)?;
            self.paths.insert(path);
        }
        Ok(())
    }

    async fn stall(&mut self, millis: u64, _: &mut Context) -> Result<(), BoxError> {
        sleep(Duration::from_millis(millis)).await;
        Ok(())
    }

    async fn ended(&mut self, ended: Terminated, _: &mut Context) -> Result<(), BoxError> {
        let remark = if self.paths.remove(&ended.path.to_string()) { "" } else { "(unwatched)" };
        self.notices.push(format!("{:?}{remark}", ended.cause));
        Ok(())
    }

    async fn list(&mut self, (): (), _: &mut Context) -> Result<String, BoxError> {
        Ok(Vec::from_iter(self.paths.clone()).join(" "))
    }

    async fn notices(&mut self, _: bool, _: &mut Context) -> Result<String, BoxError> {
        Ok(std::mem::take(&mut self.notices).join(" "))
    }
}

fn registry(node: &Node, when_full: WhenFull) -> TypedActor<Registry> {
    node.serve(Registry, "/user/registry", Sessions::default).when_full(when_full).spawn().unwrap()
}

fn session(node: &Node, device: usize) -> LocalActor {
    node.spawn(&*format!("/user/device{device}"), async |_: u32, _: &mut Context| {}).unwrap()
}

async fn stop(session: &LocalActor) {
    session.stop();
    session.stopped().await;
}

fn paths<'a>(sessions: impl IntoIterator<Item = &'a LocalActor>) -> String {
    let paths = BTreeSet::from_iter(sessions.into_iter().map(|session| session.path().to_string()));
    Vec::from_iter(paths).join(" ")
}

/// Starts two nodes with small outboxes, whose mailboxes hold `capacity` messages.
async fn pair(capacity: usize) -> Network {
    let network = Network::builder(2).latency(Duration::from_millis(2));
    let network = network.each(move |_, builder| {
        let mut settings = Settings::local();
        settings.inbound.mailbox_capacity = capacity;
        settings.outbox.max_bytes = 1024;
        builder.settings(settings)
    });
    network.start().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn full_mailbox_receives_every_notice() {
    for when_full in [WhenFull::HoldBack, WhenFull::Refuse] {
        let network = pair(1).await;
        let nodes = network.nodes();
        let registry = registry(&nodes[0], when_full);
        let sessions = Vec::from_iter((0..8).map(|device| session(&nodes[device % 2], device)));
        for session in &sessions {
            registry.ask(&session.path().to_string(), WAIT).await.unwrap();
        }
        sleep(SECOND).await;
        registry.tell(&1_000_u64).unwrap();
        for session in &sessions {
            stop(session).await;
        }
        sleep(2 * SECOND).await;
        assert_eq!(registry.ask(&true, WAIT).await.unwrap(), ["Stopped"; 8].join(" "));
        assert_eq!(nodes[0].stats().dead_letters_total(), 0);
    }
}

/// Claims take another route than notices, links break, outboxes fill, and paths are unregistered.
#[tokio::test(start_paused = true)]
async fn registry_of_paths_equals_the_live_sessions_after_random_faults() {
    for seed in 0..20 {
        let mut rng = Rng::with_seed(seed);
        let network = pair([1, 16, 1024][rng.usize(..3)]).await;
        let nodes = network.nodes();
        let registry = registry(&nodes[0], WhenFull::HoldBack);
        let from_edge = nodes[1].resolve(registry.path()).unwrap();
        let mut live: [Option<LocalActor>; 4] = Default::default();
        for round in 0..5 {
            for _ in 0..rng.u8(1..20) {
                match rng.u8(..8) {
                    0 => network.reset(0, 1).unwrap(),
                    1 => while from_edge.tell(&0_u64).is_ok() {},
                    2 => drop(registry.tell(&rng.u64(..20))),
                    3 | 4 => sleep(Duration::from_millis(rng.u64(..50))).await,
                    _ => {}
                }
                let device = rng.usize(..live.len());
                let node = &nodes[device % 2];
                match live[device].take() {
                    Some(session) if rng.bool() => stop(&session).await,
                    Some(session) => drop(node.unregister(session.path().local()).unwrap()),
                    None => {}
                }
                if rng.u8(..4) > 0 {
                    let claim = live[device].insert(session(node, device)).path().to_string();
                    registry.send(&claim).await.unwrap();
                }
            }
            sleep(10 * SECOND).await;
            let listed = registry.ask(&(), WAIT).await.unwrap();
            assert_eq!(listed, paths(live.iter().flatten()), "seed {seed}, round {round}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn queued_notice_follows_the_latest_call() {
    let network = pair(1024).await;
    let nodes = network.nodes();
    let registry = registry(&nodes[0], WhenFull::HoldBack);
    let cases = [("", false, "Stopped"), ("", true, ""), ("-", false, "")];
    for (device, (prefix, has_successor, expected)) in cases.into_iter().enumerate() {
        let first = session(&nodes[1], device);
        registry.tell(&first.path().to_string()).unwrap();
        sleep(SECOND).await;
        registry.tell(&1_000_u64).unwrap();
        registry.tell(&format!("{prefix}{}", first.path())).unwrap();
        stop(&first).await;
        let _successor = has_successor.then(|| session(&nodes[1], device));
        sleep(2 * SECOND).await;
        assert_eq!(registry.ask(&true, WAIT).await.unwrap(), expected, "case {device}");
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_watch_reports_an_actor_that_is_replaced_later() {
    let network = pair(1024).await;
    let nodes = network.nodes();
    let registry = registry(&nodes[0], WhenFull::HoldBack);
    let first = session(&nodes[1], 0);
    for _ in 0..5 {
        registry.tell(&first.path().to_string()).unwrap();
    }
    sleep(SECOND).await;
    stop(&first).await;
    let _successor = session(&nodes[1], 0);
    sleep(SECOND).await;
    assert_eq!(registry.ask(&true, WAIT).await.unwrap(), "Stopped");
}

#[tokio::test(start_paused = true)]
async fn constant_watching_does_not_starve_the_notice() {
    let network = pair(1024).await;
    let nodes = network.nodes();
    let registry = registry(&nodes[0], WhenFull::HoldBack);
    let session = session(&nodes[1], 0);
    for millis in 0..400 {
        registry.tell(&session.path().to_string()).unwrap();
        sleep(Duration::from_millis(1)).await;
        if millis == 200 {
            session.stop();
        }
    }
    let notices = registry.ask(&true, WAIT).await.unwrap();
    assert!(notices.starts_with("Stopped"), "{notices}");
}

/// The registry marks a notice for which it has no watch, such as a duplicate.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn racing_watches_end_with_exactly_one_notice() {
    let transport = InProcessNetwork::new();
    let start =
        |address| Node::builder("Race").transport(transport.clone()).listen(address).start();
    let hub = start("mem://hub:1").await.unwrap();
    let edge = start("mem://edge:1").await.unwrap();
    let _registry = registry(&hub, WhenFull::HoldBack);
    let registry = hub.resolve_typed::<Registry>("/user/registry").unwrap();
    let churn = |device: usize| {
        let node = [&hub, &edge][device % 2].clone();
        let registry = registry.clone();
        tokio::spawn(async move {
            let mut rng = Rng::with_seed(device as u64);
            let mut current = session(&node, device);
            let path = current.path().to_string();
            for _ in 0..200 {
                match rng.u8(..4) {
                    0 => registry.send(&format!("-{path}")).await.unwrap(),
                    1 => registry.send(&path).await.unwrap(),
                    _ => {
                        stop(&current).await;
                        current = session(&node, device);
                    }
                }
            }
            registry.ask(&path, WAIT).await.unwrap();
            current
        })
    };
    let mut sessions = Vec::new();
    for task in Vec::from_iter((0..8).map(churn)) {
        sessions.push(task.await.unwrap());
    }
    assert!(!registry.ask(&true, WAIT).await.unwrap().contains("unwatched"));
    for session in &sessions {
        stop(session).await;
    }
    let emptied = async { while !registry.ask(&(), WAIT).await.unwrap().is_empty() {} };
    timeout(WAIT, emptied).await.unwrap();
    let notices = registry.ask(&true, WAIT).await.unwrap();
    assert!(!notices.contains("unwatched"), "{notices}");
}
