//! Tests of the tower adapter, which exposes a service as an actor.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tellwire::node::AskError;
use tellwire::{Node, Store, adapter};
use tokio::time::sleep;
use tower_service::Service;

use crate::singletons::Counters;
use crate::{
    Count, Sleep, TIMEOUT, check_shutdown_counts_unhandled, queue_sleeps, start, start_alone,
    wait_until, with_timeout,
};

/// A service that is ready for only a single request at a time, and records its peak concurrency.
#[derive(Clone, Default)]
struct SerialService {
    running: Arc<AtomicU32>,
    peak: Arc<AtomicU32>,
}

impl Service<Count> for SerialService {
    type Response = u32;
    type Error = String;
    type Future = Pin<Box<dyn Future<Output = Result<u32, String>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), String>> {
        if self.running.load(Ordering::SeqCst) == 0 {
            return Poll::Ready(Ok(()));
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn call(&mut self, count: Count) -> Self::Future {
        let Self { running, peak } = self.clone();
        peak.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
        Box::pin(async move {
            tokio::task::yield_now().await;
            running.fetch_sub(1, Ordering::SeqCst);
            if count.at_most == 0 { Err("nothing to count".to_owned()) } else { Ok(count.at_most) }
        })
    }
}

/// A service that counts each `Sleep` request as a running instance.
struct Sleeper(Counters);

impl Service<Sleep> for Sleeper {
    type Response = ();
    type Error = String;
    type Future = Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), String>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Sleep) -> Self::Future {
        let mut till = self.0.till();
        Box::pin(async move {
            request.run(&mut till).await;
            Ok(())
        })
    }
}

/// A service that is never ready.
struct Broken;

impl Service<Count> for Broken {
    type Response = u32;
    type Error = &'static str;
    type Future = std::future::Ready<Result<u32, &'static str>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), &'static str>> {
        Poll::Ready(Err("broken"))
    }

    fn call(&mut self, _: Count) -> Self::Future {
        unreachable!("the service is not ready")
    }
}

fn register(node: &Node, counters: &Counters) -> tellwire::ActorPath {
    adapter::tower(Sleeper(counters.clone())).accept::<Sleep>().register(node, "/user/a").unwrap()
}

#[tokio::test]
async fn service_is_called_only_when_ready() {
    let ada = start().await;
    let bob = start().await;
    let service = SerialService::default();
    adapter::tower(service.clone()).accept::<Count>().register(&ada, "/user/narrow").unwrap();
    let remote = bob.resolve(ada.path("/user/narrow")).unwrap();
    let asks = (0..100).map(|at_most| {
        let remote = remote.clone();
        tokio::spawn(async move { remote.ask::<_, u32>(&Count { at_most }, TIMEOUT).await })
    });
    for (at_most, answer) in asks.collect::<Vec<_>>().into_iter().enumerate() {
        let expected = match u32::try_from(at_most).unwrap() {
            0 => Err(AskError::ActorFailed("nothing to count".to_owned())),
            counted => Ok(counted),
        };
        assert_eq!(with_timeout(answer).await.unwrap(), expected);
    }
    assert_eq!(service.peak.load(Ordering::SeqCst), 1);
}

/// Guarantee: tower-shutdown.
#[tokio::test]
async fn shutdown_waits_for_running_requests() {
    let ada = start().await;
    let counters = Counters::default();
    queue_sleeps(&ada, register(&ada, &counters), 10, 1_000).await;
    let report = ada.shutdown(TIMEOUT).await;
    assert_eq!((counters.sleeps.load(Ordering::SeqCst), report.unhandled), (10, 0));
}

#[tokio::test]
async fn shutdown_counts_unfinished_requests() {
    let ada = start().await;
    check_shutdown_counts_unhandled(&ada, register(&ada, &Counters::default())).await;
}

#[tokio::test(start_paused = true)]
async fn next_run_of_a_singleton_waits_for_running_requests() {
    let node = start_alone().await;
    let counters = Counters::default();
    let start_singleton = || {
        let counters = counters.clone();
        let singleton = node.singleton_with("till", move |node, run| {
            adapter::tower(Sleeper(counters.clone())).accept::<Sleep>().register(node, run.path)
        });
        singleton.start()
    };
    let till = node.group("till");
    let first = start_singleton().unwrap();
    till.send_any(&Sleep(2_000)).await.unwrap();
    wait_until(|| counters.running.load(Ordering::SeqCst) == 1).await;
    first.stop();
    let _second = loop {
        match start_singleton() {
            Ok(second) => break second,
            Err(_) => sleep(Duration::from_millis(5)).await,
        }
    };
    till.ask_any::<_, ()>(&Sleep(1), TIMEOUT).await.unwrap();
    assert_eq!(counters.sleeps.load(Ordering::SeqCst), 2);
    assert_eq!(counters.peak.load(Ordering::SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn record_is_confirmed_only_by_a_response() {
    let node = start_alone().await;
    let service = adapter::tower(SerialService::default()).accept::<Count>();
    let service = node.resolve(service.register(&node, "/user/a").unwrap()).unwrap();
    let journal = node.journal::<Count>("counts", &Store::in_memory()).unwrap();
    journal.append_all(&[Count { at_most: 1 }, Count { at_most: 0 }]).await.unwrap();
    let follower = journal.follow(&service).named("a").start().unwrap();
    wait_until(|| follower.last_error().is_some() && follower.confirmed() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn failed_service_releases_its_path() {
    let node = start_alone().await;
    let path = adapter::tower(Broken).accept::<Count>().register(&node, "/user/a").unwrap();
    let reply = node.resolve(path).unwrap().ask::<_, u32>(&Count { at_most: 1 }, TIMEOUT).await;
    assert_eq!(reply, Err(AskError::ActorFailed("broken".to_owned())));
    wait_until(|| !node.directory().contains("/user/a")).await;
}

#[cfg(feature = "entities")]
#[tokio::test(start_paused = true)]
async fn stopping_entity_waits_for_running_requests() {
    let node = start_alone().await;
    let counters = Counters::default();
    let shared = counters.clone();
    let tills = adapter::entities(move |_| adapter::tower(Sleeper(shared.clone())));
    let tills = tills.accept::<Sleep>().on(&node, "till").shards(16).start().unwrap();
    let till = node.entity("till", "a");
    let stop = async {
        wait_until(|| counters.running.load(Ordering::SeqCst) == 1).await;
        tills.stop(TIMEOUT).await;
        assert_eq!(counters.sleeps.load(Ordering::SeqCst), 1);
    };
    let (reply, ()) = tokio::join!(till.ask::<_, ()>(&Sleep(2_000), TIMEOUT), stop);
    assert_eq!(reply, Ok(()));
}
