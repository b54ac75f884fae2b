//! Tests of actors of other frameworks as singletons. A new instance starts only after the previous
//! instance has handled its messages and stopped.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use actix::Arbiter;
use ractor::ActorRuntime;
use tellwire::Node;
use tellwire::adapter;
use tellwire::service::singleton::{Singleton, SingletonError};
use tokio::sync::mpsc;

use crate::actix_actors::{ActixTill, in_a_system};
use crate::kameo_actors::KameoTill;
use crate::ractor_actors::{RactorTill, TillMsg};
use crate::{Count, LONG, Rest, Till, start, until, within};

/// The counters shared by all instances of a test's actor: handled `Rest` messages, running
/// instances, and the peak of running instances.
#[derive(Debug, Default, Clone)]
pub(crate) struct Books {
    pub(crate) rests: Arc<AtomicU32>,
    pub(crate) running: Arc<AtomicU32>,
    pub(crate) most: Arc<AtomicU32>,
}

/// A guard that counts an instance as running until dropped.
#[derive(Debug)]
pub(crate) struct Running(Arc<AtomicU32>);

impl Books {
    pub(crate) fn till(&self) -> Till {
        self.most.fetch_max(self.running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
        let _running = Some(Arc::new(Running(Arc::clone(&self.running))));
        Till { rests: Arc::clone(&self.rests), _running, ..Till::default() }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Stops a singleton with queued messages, and checks that the next instance starts only after all
/// are handled.
async fn run_twice(begin: impl Fn(&Node) -> Result<Singleton, SingletonError>, books: &Books) {
    let node = start().await;
    node.cluster().join([node.address()]).await.unwrap();
    let (till, first) = (node.group("till"), begin(&node).unwrap());
    let count = async || {
        within(till.ask_any::<_, Result<u32, String>>(&Count { at_most: 100 }, LONG)).await.unwrap()
    };
    assert_eq!(count().await, Ok(0));
    for _ in 0..20 {
        till.tell_any(&Rest(5)).unwrap();
    }
    until(|| books.rests.load(Ordering::SeqCst) > 0).await;
    first.stop();
    let second = async {
        loop {
            match begin(&node) {
                Err(SingletonError::Taken { .. }) => {}
                second => return second.unwrap(),
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let second = within(second).await;
    assert_eq!(books.rests.load(Ordering::SeqCst), 20);
    assert_eq!(count().await, Ok(0), "another one");
    second.stop();
    until(|| books.running.load(Ordering::SeqCst) == 0).await;
    assert_eq!(node.stats().dead_letters_total(), 0);
}

/// Shuts down the singleton's node before the queued messages are handled, because the timeout
/// expires or the node is downed. The actor must stop, and the report must count the remaining
/// messages.
async fn cut_short(begin: impl Fn(&Node) -> Result<Singleton, SingletonError>, books: &Books) {
    for is_downed in [false, true] {
        let node = start().await;
        node.cluster().join([node.address()]).await.unwrap();
        let (till, _singleton) = (node.group("till"), begin(&node).unwrap());
        let before = books.rests.load(Ordering::SeqCst);
        let rests = || u64::from(books.rests.load(Ordering::SeqCst) - before);
        for _ in 0..100 {
            till.send_any(&Rest(200)).await.unwrap();
        }
        until(|| rests() > 0).await;
        let down = async {
            if is_downed {
                until(|| rests() > 1).await;
                // On a slow machine, the node may already have shut down.
                drop(node.cluster().down(&node.address()).await);
            }
        };
        let deadline = Duration::from_millis(if is_downed { 3_000 } else { 200 });
        let (report, ()) = tokio::join!(node.shutdown(deadline), down);
        let handled = rests();
        until(|| books.running.load(Ordering::SeqCst) == 0).await;
        assert!(rests() < 100, "it has gone on");
        // A message in progress at the time of the report may count as both handled and unhandled.
        assert!(rests() + report.unhandled >= 100, "{handled}: {report}");
        assert!(handled + report.unhandled < 110, "{handled}: {report}");
    }
}

/// Makes the singleton's node leave the cluster or be downed. Each message must be handled or
/// become a dead letter.
async fn goes(begin: impl Fn(&Node) -> Result<Singleton, SingletonError>, books: &Books) {
    for is_downed in [false, true] {
        let node = start().await;
        node.cluster().join([node.address()]).await.unwrap();
        let (till, singleton) = (node.group("till"), begin(&node).unwrap());
        let before = books.rests.load(Ordering::SeqCst);
        let rests = || u64::from(books.rests.load(Ordering::SeqCst) - before);
        for _ in 0..20 {
            till.send_any(&Rest(if is_downed { 1_000 } else { 150 })).await.unwrap();
        }
        until(|| rests() > 0).await;
        if is_downed {
            node.cluster().down(&node.address()).await.unwrap();
            until(|| books.running.load(Ordering::SeqCst) == 0).await;
            until(|| rests() + node.stats().dead_letters_total() >= 20).await;
        } else {
            within(node.cluster().leave()).await.unwrap();
            assert_eq!((rests(), node.stats().dead_letters_total()), (20, 0));
        }
        singleton.stop();
        node.shutdown(Duration::ZERO).await;
        until(|| books.running.load(Ordering::SeqCst) == 0).await;
    }
}

#[tokio::test]
async fn a_kameo_actor_runs_once_in_the_cluster() {
    let books = Books::default();
    let begin = |node: &Node| {
        let books = books.clone();
        let singleton = node.singleton_with("till", move |node, run| {
            let (links, _) = mpsc::unbounded_channel();
            let till = kameo::actor::Spawn::spawn(KameoTill { till: books.till(), links });
            let till = adapter::kameo::<KameoTill>(&till).accept::<Rest>().accept::<Count>();
            till.register(node, run.path)
        });
        singleton.start()
    };
    run_twice(&begin, &books).await;
    cut_short(&begin, &books).await;
    goes(&begin, &books).await;
    assert_eq!(books.most.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_ractor_actor_runs_once_in_the_cluster() {
    let books = Books::default();
    let begin = |node: &Node| {
        let books = books.clone();
        let singleton = node.singleton_with("till", move |node, run| {
            let (ends, _) = mpsc::unbounded_channel();
            let till = ActorRuntime::spawn_instant(None, RactorTill(ends), books.till());
            let till = adapter::ractor(&till.unwrap().0);
            till.accept(TillMsg::Rest).answer(TillMsg::Count).register(node, run.path)
        });
        singleton.start()
    };
    run_twice(&begin, &books).await;
    cut_short(&begin, &books).await;
    goes(&begin, &books).await;
    assert_eq!(books.most.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn an_actix_actor_runs_once_in_the_cluster() {
    let (books, arbiter) = (Books::default(), in_a_system(Arbiter::current).await);
    let begin = |node: &Node| {
        let (books, arbiter) = (books.clone(), arbiter.clone());
        let singleton = node.singleton_with("till", move |node, run| {
            let ((ends, _), till) = (mpsc::unbounded_channel(), books.till());
            let till = actix::Actor::start_in_arbiter(&arbiter, |_| ActixTill(till, ends));
            let till = adapter::actix::<ActixTill>(&till).accept::<Rest>().accept::<Count>();
            till.register(node, run.path)
        });
        singleton.start()
    };
    run_twice(begin, &books).await;
}
