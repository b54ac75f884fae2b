//! The requests of one holder: acquiring, renewing and releasing a lease.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::{
    Attempt, LeaseClient, LeaseError, RENEW_INTERVAL, REQUEST_TIMEOUT, STOP_AFTER, TRIAL_HOLDER,
    TTL, Taken, trial_name,
};
use crate::deterministic::random_u64;

/// A holder of a lease, or a candidate. Each holder gets a unique name, so that a former holder
/// cannot extend its successor's lease.
#[derive(Debug, Clone)]
pub(crate) struct Holder {
    client: LeaseClient,
    name: Arc<str>,
    holder: Arc<str>,
}

/// An acquired lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) token: u64,
    /// The time at which the latest successful request was sent.
    requested_at: Instant,
}

impl Holder {
    /// Creates a holder with a unique name. `label` is the human-readable part of the name.
    pub(crate) fn new(client: LeaseClient, name: impl Into<Arc<str>>, label: &str) -> Self {
        let holder = format!("{label}#{:016x}", random_u64()).into();
        Self { client, name: name.into(), holder }
    }

    /// Creates a holder that several nodes share by using the same name.
    pub(crate) fn shared(client: &LeaseClient, name: &str, holder: &str) -> Self {
        Self { client: client.clone(), name: name.into(), holder: holder.into() }
    }

    /// Creates a holder whose requests only test the backend.
    pub(crate) fn trial(client: &LeaseClient, system: &str) -> Self {
        Self::shared(client, &trial_name(system), TRIAL_HOLDER)
    }

    /// Acquires or renews the lease for `ttl`, with a timeout of `REQUEST_TIMEOUT`.
    pub(crate) async fn acquire_for(&self, ttl: Duration) -> Result<Taken, LeaseError> {
        self.acquire_for_until(ttl, Instant::now() + REQUEST_TIMEOUT).await
    }

    /// Like [`acquire_for`](Self::acquire_for), with a deadline.
    pub(crate) async fn acquire_for_until(
        &self,
        ttl: Duration,
        deadline: Instant,
    ) -> Result<Taken, LeaseError> {
        let attempt = self.client.backend.take_unless_expired(&self.name, &self.holder, ttl);
        self.acquire_with(attempt, ttl, deadline).await
    }

    /// Like [`acquire_for_until`](Self::acquire_for_until), but sends `attempt` in place of
    /// `take_unless_expired`.
    pub(crate) async fn acquire_with(
        &self,
        attempt: impl Future<Output = Result<Attempt, LeaseError>>,
        ttl: Duration,
        deadline: Instant,
    ) -> Result<Taken, LeaseError> {
        match self.request(deadline, attempt).await? {
            Attempt::Expired { .. } if self.client.has_steady_contact() => {
                let takeover = self.client.backend.take(&self.name, &self.holder, ttl);
                self.request(deadline, takeover).await
            }
            attempt => Ok(attempt.into()),
        }
    }

    /// Requests a tie-break lease, and returns whether this holder has won. Nobody renews such a
    /// lease, so there is no holder to wait for.
    pub(crate) async fn break_tie(&self) -> Result<bool, LeaseError> {
        let request = self.client.backend.take(&self.name, &self.holder, TIE_TTL);
        let taken = self.request(Instant::now() + REQUEST_TIMEOUT, request).await?;
        Ok(matches!(taken, Taken::Yours { .. }))
    }

    async fn request<T>(
        &self,
        deadline: Instant,
        request: impl Future<Output = Result<T, LeaseError>>,
    ) -> Result<T, LeaseError> {
        let timed_out = LeaseError::timed_out(deadline - Instant::now());
        let result = timeout_at(deadline, request).await.unwrap_or(Err(timed_out));
        self.client.record_result(result.is_ok());
        result
    }

    /// Makes a single attempt to acquire the lease. Returns `None` if another holder has the lease.
    pub(crate) async fn try_acquire(&self) -> Result<Option<Held>, LeaseError> {
        self.try_acquire_until(Instant::now() + REQUEST_TIMEOUT).await
    }

    async fn try_acquire_until(&self, deadline: Instant) -> Result<Option<Held>, LeaseError> {
        // The time is taken before the request is sent, so that the lease expires locally before it
        // expires in the backend.
        let requested_at = Instant::now();
        Ok(match self.acquire_for_until(TTL, deadline).await? {
            Taken::Yours { number: token } => Some(Held { token, requested_at }),
            Taken::Others { .. } => None,
        })
    }

    /// Waits until the lease is acquired. Calls `on_failure` after each failed attempt, with the
    /// error, or with `None` if another holder has the lease.
    #[cfg(any(feature = "entities", feature = "store"))]
    pub(crate) async fn acquire(&self, mut on_failure: impl FnMut(Option<LeaseError>)) -> Held {
        loop {
            let next = Instant::now() + super::RETRY_INTERVAL;
            match self.try_acquire().await {
                Ok(Some(held)) => return held,
                Ok(None) => on_failure(None),
                Err(error) => on_failure(Some(error)),
            }
            sleep_until(next).await;
        }
    }

    /// Keeps renewing a lease. Completes when the lease is lost, because another holder has
    /// acquired the lease or a renewal did not succeed in time.
    pub(crate) fn renew_until_lost(
        &self,
        mut held: Held,
    ) -> impl Future<Output = ()> + Send + 'static {
        let holder = self.clone();
        async move {
            loop {
                let first_at = held.requested_at + RENEW_INTERVAL;
                let stop_at = held.requested_at + STOP_AFTER;
                // A request may be slow, or may hang on a dead connection, so attempts overlap.
                let answer = tokio::select! { biased;
                    () = sleep_until(stop_at) => return,
                    answer = holder.retry_renewal(first_at, stop_at) => answer,
                    answer = holder.retry_renewal(first_at + RENEW_RETRY_INTERVAL, stop_at) => answer,
                };
                match answer {
                    Some(renewed) if renewed.token == held.token => held = renewed,
                    _ => return,
                }
            }
        }
    }

    /// Requests the lease from the time `next` on, until the backend answers.
    async fn retry_renewal(&self, mut next: Instant, deadline: Instant) -> Option<Held> {
        loop {
            sleep_until(next).await;
            next = Instant::now() + 2 * RENEW_RETRY_INTERVAL;
            if let Ok(answer) = self.try_acquire_until(deadline).await {
                return answer;
            }
        }
    }

    /// Releases the lease, so that the next holder can acquire it immediately. If the backend does
    /// not answer, the lease ends when it expires.
    pub(crate) async fn release(&self) -> Result<(), LeaseError> {
        let request = self.client.backend.give_back(&self.name, &self.holder);
        timeout(RELEASE_TIMEOUT, request)
            .await
            .unwrap_or_else(|_| Err(LeaseError::timed_out(RELEASE_TIMEOUT)))
    }
}

/// The duration of a tie-break lease. It is long so that the losing side is still refused when it
/// reaches the backend much later.
const TIE_TTL: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// The interval between the attempts of a renewal.
const RENEW_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of a release. A lease that is not released expires.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(all(feature = "store", feature = "testkit"))]
#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use async_trait::async_trait;
    use parking_lot::Mutex;
    use tokio::time::sleep;

    use super::*;
    use crate::lease::{Lease, LeaseClients};
    use crate::testkit::Leases;

    /// A backend that returns scripted responses, and then never responds.
    #[derive(Debug)]
    struct ScriptedLease(Mutex<VecDeque<Result<Taken, LeaseError>>>);

    #[async_trait]
    impl Lease for ScriptedLease {
        async fn take(&self, _: &str, _: &str, _: Duration) -> Result<Taken, LeaseError> {
            let next = self.0.lock().pop_front();
            match next {
                Some(answer) => answer,
                None => std::future::pending().await,
            }
        }

        async fn give_back(&self, _: &str, _: &str) -> Result<(), LeaseError> {
            Ok(())
        }
    }

    /// Returns how long a lease is held when the backend gives these responses.
    async fn held_for(answers: impl IntoIterator<Item = Result<Taken, LeaseError>>) -> Duration {
        let lease = Arc::new(ScriptedLease(Mutex::new(answers.into_iter().collect())));
        let holder = Holder::new(LeaseClients::default().get(lease), "name", "somebody");
        let held = holder.acquire(|_| {}).await;
        let requested_at = held.requested_at;
        holder.renew_until_lost(held).await;
        requested_at.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn lease_is_lost_ten_seconds_after_last_renewal_or_to_other_holder() {
        let yours = || Ok(Taken::Yours { number: 7 });
        let others = || Ok(Taken::Others { holder: "other".to_owned() });
        let error = || Err(LeaseError::new("away"));
        let seconds = Duration::from_secs;
        assert_eq!(held_for([yours()]).await, seconds(10), "the backend stops answering");
        assert_eq!(held_for([others(), error(), yours(), yours(), yours()]).await, seconds(20));
        assert_eq!(
            held_for([yours(), error(), yours()]).await,
            seconds(17),
            "a single failed renewal is retried"
        );
        assert_eq!(held_for([yours(), others()]).await, seconds(5));
        assert_eq!(held_for([yours(), Ok(Taken::Yours { number: 8 })]).await, seconds(5));
    }

    /// Returns a backend in which the leases `first` and `second` have expired, and its client.
    async fn expired_leases() -> (Leases, LeaseClient) {
        let leases = Leases::new();
        for name in ["first", "second"] {
            leases.take(name, "former", Duration::ZERO).await.unwrap();
        }
        (leases.clone(), LeaseClients::default().get(Arc::new(leases)))
    }

    async fn seconds_to_acquire(client: &LeaseClient, name: &str) -> u64 {
        let start = Instant::now();
        Holder::new(client.clone(), name, "next").acquire(|_| {}).await;
        start.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn expired_lease_waits_once_for_steady_contact_and_free_lease_does_not_wait() {
        let (leases, client) = expired_leases().await;
        leases.take("released", "former", TTL).await.unwrap();
        leases.give_back("released", "former").await.unwrap();
        for (name, seconds) in [("unused", 0), ("released", 0), ("first", 7), ("second", 0)] {
            assert_eq!(seconds_to_acquire(&client, name).await, seconds, "{name}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn error_or_silence_restarts_the_wait_for_an_expired_lease() {
        let (leases, client) = expired_leases().await;
        let outage = async {
            for (after_ms, is_away) in [(4_500, true), (1_000, false)] {
                sleep(Duration::from_millis(after_ms)).await;
                leases.set_away(is_away);
            }
        };
        assert_eq!(tokio::join!(seconds_to_acquire(&client, "first"), outage).0, 13);
        sleep(Duration::from_secs(5)).await;
        assert_eq!(seconds_to_acquire(&client, "second").await, 7);
    }
}
