//! Load generators. Each takes a function that sends one request and waits for the response.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::common::BoxError;

/// The number of requests that succeeded, and the time that they took.
pub(crate) struct Completed {
    pub(crate) requests: u64,
    pub(crate) elapsed: Duration,
}

impl Completed {
    pub(crate) fn rate(&self) -> f64 {
        crate::common::per_second(self.requests, self.elapsed)
    }
}

/// Makes each caller repeat its request for `time`. `request` receives the caller's number.
pub(crate) async fn repeat<F>(
    callers: u64,
    time: Duration,
    request: impl Fn(u64) -> F + Clone + Send + 'static,
) -> Result<Completed, BoxError>
where
    F: Future<Output = Result<u64, BoxError>> + Send,
{
    let started = Instant::now();
    let mut tasks = JoinSet::new();
    for caller in 0..callers {
        let request = request.clone();
        tasks.spawn(async move {
            let mut requests = 0;
            while requests == 0 || started.elapsed() < time {
                request(caller).await?;
                requests += 1;
            }
            Ok(requests)
        });
    }
    Ok(Completed { requests: sum(tasks).await?, elapsed: started.elapsed() })
}

/// Sends one request for each number below `count` from [`CALLERS`] callers, and returns the sum of
/// the responses.
pub(crate) async fn sweep<F>(
    count: u64,
    request: impl Fn(u64) -> F + Clone + Send + 'static,
) -> Result<u64, BoxError>
where
    F: Future<Output = Result<u64, BoxError>> + Send,
{
    let next = Arc::new(AtomicU64::new(0));
    let mut tasks = JoinSet::new();
    for _ in 0..CALLERS {
        let request = request.clone();
        let next = Arc::clone(&next);
        tasks.spawn(async move {
            let mut total = 0;
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= count {
                    return Ok(total);
                }
                total += request(number).await?;
            }
        });
    }
    sum(tasks).await
}

/// Sends one request for each number below `count` at a fixed interval, without waiting for earlier
/// responses.
pub(crate) async fn pace<F>(
    count: u64,
    interval: Duration,
    request: impl Fn(u64) -> F,
) -> Result<(), BoxError>
where
    F: Future<Output = Result<u64, BoxError>> + Send + 'static,
{
    let mut ticks = tokio::time::interval(interval);
    let mut tasks = JoinSet::new();
    for number in 0..count {
        ticks.tick().await;
        tasks.spawn(request(number));
    }
    sum(tasks).await.map(drop)
}

async fn sum(tasks: JoinSet<Result<u64, BoxError>>) -> Result<u64, BoxError> {
    tasks.join_all().await.into_iter().sum()
}

/// The number of concurrent callers in a sweep.
pub(crate) const CALLERS: u64 = 256;
