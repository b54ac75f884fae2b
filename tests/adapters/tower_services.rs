//! Tests of the tower adapter, which exposes a service as an actor.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll};

use tellwire::adapter;
use tellwire::node::AskError;
use tower_service::Service;

use crate::{Count, TIMEOUT, start, with_timeout};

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

#[tokio::test]
async fn service_is_called_only_when_ready() {
    let ada = start().await;
    let bob = start().await;
    let service = SerialService::default();
    ada.spawn("/user/narrow", adapter::tower(service.clone())).unwrap();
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
