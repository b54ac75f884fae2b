//! Tests of actors of other frameworks as singletons. A new instance starts only after the previous
//! instance has handled its messages and stopped.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use actix::Arbiter;
use ractor::ActorRuntime;
use tellwire::Node;
use tellwire::adapter;
use tellwire::settings::Preset;
use tellwire::singleton::{Singleton, SingletonError};
use tellwire::testkit::Network;
use tokio::sync::mpsc;

use crate::actix_actors::{ActixTill, run_in_system};
use crate::kameo_actors::KameoTill;
use crate::ractor_actors::{RactorTill, TillMsg};
use crate::{Count, Sleep, TIMEOUT, Till, start, wait_until, with_timeout};

/// The counters shared by all instances of a test's actor: handled `Sleep` messages, running
/// instances, and the peak of running instances.
#[derive(Debug, Default, Clone)]
pub(crate) struct Counters {
    pub(crate) sleeps: Arc<AtomicU32>,
    pub(crate) running: Arc<AtomicU32>,
    pub(crate) peak: Arc<AtomicU32>,
}

/// A guard that counts an instance as running until dropped.
#[derive(Debug)]
pub(crate) struct RunningGuard(Arc<AtomicU32>);

impl Counters {
    pub(crate) fn till(&self) -> Till {
        self.peak.fetch_max(self.running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
        let _running = Some(Arc::new(RunningGuard(Arc::clone(&self.running))));
        Till { sleeps: Arc::clone(&self.sleeps), _running, ..Till::default() }
    }
}

impl Drop for RunningGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Stops a singleton with queued messages, and checks that the next instance starts only after all
/// are handled.
async fn check_restart(
    start_singleton: impl Fn(&Node) -> Result<Singleton, SingletonError>,
    counters: &Counters,
) {
    let node = start().await;
    node.cluster().join([node.address()]).await.unwrap();
    let till = node.group("till");
    let first = start_singleton(&node).unwrap();
    let count = async || {
        with_timeout(till.ask_any::<_, Result<u32, String>>(&Count { at_most: 100 }, TIMEOUT))
            .await
            .unwrap()
    };
    assert_eq!(count().await, Ok(0));
    for _ in 0..20 {
        till.tell_any(&Sleep(5)).unwrap();
    }
    wait_until(|| counters.sleeps.load(Ordering::SeqCst) > 0).await;
    first.stop();
    let second = async {
        loop {
            match start_singleton(&node) {
                Err(SingletonError::Taken { .. }) => {}
                second => return second.unwrap(),
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let second = with_timeout(second).await;
    assert_eq!(counters.sleeps.load(Ordering::SeqCst), 20);
    assert_eq!(count().await, Ok(0), "a new instance should have started");
    second.stop();
    wait_until(|| counters.running.load(Ordering::SeqCst) == 0).await;
    assert_eq!(node.stats().dead_letters_total(), 0);
}

/// Shuts down the singleton's node before the queued messages are handled, because the timeout
/// expires or the node is downed. The actor must stop, and the report must count the remaining
/// messages.
async fn check_early_shutdown(
    start_singleton: impl Fn(&Node) -> Result<Singleton, SingletonError>,
    counters: &Counters,
) {
    for is_downed in [false, true] {
        let node = start().await;
        node.cluster().join([node.address()]).await.unwrap();
        let till = node.group("till");
        let _singleton = start_singleton(&node).unwrap();
        let before = counters.sleeps.load(Ordering::SeqCst);
        let sleeps = || u64::from(counters.sleeps.load(Ordering::SeqCst) - before);
        for _ in 0..100 {
            till.send_any(&Sleep(200)).await.unwrap();
        }
        wait_until(|| sleeps() > 0).await;
        let down = async {
            if is_downed {
                wait_until(|| sleeps() > 1).await;
                // On a slow machine, the node may already have shut down.
                drop(node.cluster().down(&node.address()).await);
            }
        };
        let deadline = Duration::from_millis(if is_downed { 3_000 } else { 200 });
        let (report, ()) = tokio::join!(node.shutdown(deadline), down);
        let handled = sleeps();
        wait_until(|| counters.running.load(Ordering::SeqCst) == 0).await;
        assert!(sleeps() < 100, "the actor should have stopped early");
        // A message in progress at the time of the report may count as both handled and unhandled.
        assert!(sleeps() + report.unhandled >= 100, "{handled}: {report}");
        assert!(handled + report.unhandled < 110, "{handled}: {report}");
    }
}

/// Makes the singleton's node leave the cluster or be downed. Each message must be handled or
/// become a dead letter.
async fn check_leave_and_down(
    start_singleton: impl Fn(&Node) -> Result<Singleton, SingletonError>,
    counters: &Counters,
) {
    for is_downed in [false, true] {
        let node = start().await;
        node.cluster().join([node.address()]).await.unwrap();
        let till = node.group("till");
        let singleton = start_singleton(&node).unwrap();
        let before = counters.sleeps.load(Ordering::SeqCst);
        let sleeps = || u64::from(counters.sleeps.load(Ordering::SeqCst) - before);
        for _ in 0..20 {
            till.send_any(&Sleep(if is_downed { 1_000 } else { 150 })).await.unwrap();
        }
        wait_until(|| sleeps() > 0).await;
        if is_downed {
            node.cluster().down(&node.address()).await.unwrap();
            wait_until(|| counters.running.load(Ordering::SeqCst) == 0).await;
            wait_until(|| sleeps() + node.stats().dead_letters_total() >= 20).await;
        } else {
            with_timeout(node.cluster().leave()).await.unwrap();
            assert_eq!((sleeps(), node.stats().dead_letters_total()), (20, 0));
        }
        singleton.stop();
        node.shutdown(Duration::ZERO).await;
        wait_until(|| counters.running.load(Ordering::SeqCst) == 0).await;
    }
}

#[tokio::test]
async fn kameo_actor_works_as_singleton() {
    let counters = Counters::default();
    let start_singleton = |node: &Node| {
        let counters = counters.clone();
        let singleton = node.singleton_with("till", move |node, run| {
            let (links, _) = mpsc::unbounded_channel();
            let till = kameo::actor::Spawn::spawn(KameoTill { till: counters.till(), links });
            let till = adapter::kameo::<KameoTill>(&till).accept::<Sleep>().accept::<Count>();
            till.register(node, run.path)
        });
        singleton.start()
    };
    check_restart(&start_singleton, &counters).await;
    check_early_shutdown(&start_singleton, &counters).await;
    check_leave_and_down(&start_singleton, &counters).await;
    assert_eq!(counters.peak.load(Ordering::SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn kameo_singleton_on_an_isolated_node_stops_before_its_successor_starts() {
    let network = Network::builder(3).seeds([0]).each(|_, node| node.preset(Preset::Lan));
    let network = network.invariants(Vec::new()).start().await.unwrap();
    network.members().all_up(3).await;
    let counters = Counters::default();
    let start_singleton = |node: &Node| {
        let counters = counters.clone();
        let singleton = node.singleton_with("till", move |node, run| {
            let (links, _) = mpsc::unbounded_channel();
            let till = kameo::actor::Spawn::spawn(KameoTill { till: counters.till(), links });
            adapter::kameo::<KameoTill>(&till).accept::<Sleep>().register(node, run.path)
        });
        singleton.start().unwrap()
    };
    let singletons: Vec<_> = network.nodes().iter().map(start_singleton).collect();
    tokio::time::sleep(Duration::from_secs(5)).await;
    // The actor is busy, so the node has to kill it.
    network.node(2).unwrap().group("till").tell_any(&Sleep(600_000)).unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    // The command evicts the node at once, as a rejecting firewall would.
    network.isolate(0).unwrap();
    network.node(2).unwrap().cluster().down(&network.address(0).unwrap()).await.unwrap();
    tokio::time::sleep(Duration::from_millis(7_500)).await;
    assert!(singletons[1].local_run().is_some());
    assert_eq!(counters.peak.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn ractor_actor_works_as_singleton() {
    let counters = Counters::default();
    let start_singleton = |node: &Node| {
        let counters = counters.clone();
        let singleton = node.singleton_with("till", move |node, run| {
            let (sender, _) = mpsc::unbounded_channel();
            let till = ActorRuntime::spawn_instant(None, RactorTill(sender), counters.till());
            let till = adapter::ractor(&till.unwrap().0);
            till.accept(TillMsg::Sleep).answer(TillMsg::Count).register(node, run.path)
        });
        singleton.start()
    };
    check_restart(&start_singleton, &counters).await;
    check_early_shutdown(&start_singleton, &counters).await;
    check_leave_and_down(&start_singleton, &counters).await;
    assert_eq!(counters.peak.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn actix_actor_works_as_singleton() {
    let counters = Counters::default();
    let arbiter = run_in_system(Arbiter::current).await;
    let start_singleton = |node: &Node| {
        let counters = counters.clone();
        let arbiter = arbiter.clone();
        let singleton = node.singleton_with("till", move |node, run| {
            let (sender, _) = mpsc::unbounded_channel();
            let till = counters.till();
            let till = actix::Actor::start_in_arbiter(&arbiter, |_| ActixTill(till, sender));
            let till = adapter::actix::<ActixTill>(&till).accept::<Sleep>().accept::<Count>();
            till.register(node, run.path)
        });
        singleton.start()
    };
    check_restart(start_singleton, &counters).await;
}
