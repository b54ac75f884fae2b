//! DNS resolution with resumable lookups: [`Resolver`], backed by the system resolver or a test
//! double.

use std::fmt;
use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::happy_eyeballs::no_addresses;
use crate::transport::lookup::lookup_host;

/// A host name resolver.
pub(super) trait Lookup: fmt::Debug + Send + Sync + 'static {
    /// Starts resolving `host`. The resulting addresses have port 0.
    fn start(&self, host: &str) -> LookupFuture;
}

/// The future result of a lookup.
pub(super) type LookupFuture = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

/// The resolver of the operating system.
#[derive(Debug)]
struct SystemLookup;

impl Lookup for SystemLookup {
    fn start(&self, host: &str) -> LookupFuture {
        let host = host.to_owned();
        Box::pin(async move { lookup_host(&host, 0).await })
    }
}

/// A resolver without a cache. Pending lookups are shared by all clones.
///
/// A dial may time out before a slow DNS server responds. The lookup then stays pending, and the
/// next dial resumes the lookup. Otherwise, every dial would spend its entire timeout on name
/// resolution.
#[derive(Clone)]
pub(super) struct Resolver {
    lookup: Arc<dyn Lookup>,
    pending: Arc<Mutex<Vec<PendingLookup>>>,
}

struct PendingLookup {
    host: String,
    started_at: Instant,
    future: LookupFuture,
}

impl Resolver {
    pub(super) fn new(lookup: impl Lookup) -> Self {
        Self { lookup: Arc::new(lookup), pending: Arc::default() }
    }

    /// Resolves a host name. A successful result contains at least one address. Cancel safe.
    pub(super) async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let mut guard = LookupGuard { resolver: self, lookup: Some(self.resume_or_start(host)) };
        let mut addresses = poll_fn(|cx| guard.poll(cx)).await?;
        if addresses.is_empty() {
            return Err(no_addresses());
        }
        for address in &mut addresses {
            address.set_port(port);
        }
        Ok(addresses)
    }

    /// Resumes a pending lookup for `host`, or starts a new lookup.
    fn resume_or_start(&self, host: &str) -> PendingLookup {
        let mut pending = self.pending.lock();
        // The result of an old lookup may contain an address that the host no longer has.
        pending.retain(|lookup| lookup.started_at.elapsed() < MAX_PENDING_AGE);
        let position = pending.iter().position(|lookup| lookup.host == host);
        let start = || PendingLookup {
            host: host.to_owned(),
            started_at: Instant::now(),
            future: self.lookup.start(host),
        };
        position.map_or_else(start, |index| pending.remove(index))
    }

    fn save_pending(&self, lookup: PendingLookup) {
        let mut pending = self.pending.lock();
        if pending.len() < MAX_PENDING {
            pending.push(lookup);
        }
    }
}

impl Default for Resolver {
    fn default() -> Self {
        Self::new(SystemLookup)
    }
}

debug_by!(Resolver, |resolver| lookup: resolver.lookup);

/// A wait for a lookup's result. If dropped early, saves the lookup for the next caller.
struct LookupGuard<'a> {
    resolver: &'a Resolver,
    lookup: Option<PendingLookup>,
}

impl LookupGuard<'_> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Vec<SocketAddr>>> {
        let Some(lookup) = &mut self.lookup else { return Poll::Pending };
        let result = ready!(lookup.future.as_mut().poll(cx));
        self.lookup = None;
        Poll::Ready(result)
    }
}

impl Drop for LookupGuard<'_> {
    fn drop(&mut self) {
        if let Some(lookup) = self.lookup.take() {
            self.resolver.save_pending(lookup);
        }
    }
}

/// The age at which a pending lookup is discarded.
const MAX_PENDING_AGE: Duration = Duration::from_secs(30);
/// The maximum number of saved pending lookups. Further abandoned lookups are discarded.
const MAX_PENDING: usize = 256;

#[cfg(test)]
pub(super) mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// A mock resolver that returns fixed addresses after a delay, and counts the lookups.
    #[derive(Debug, Clone, Default)]
    pub(crate) struct MockLookup {
        pub(crate) addresses: Vec<SocketAddr>,
        pub(crate) delay: Duration,
        pub(crate) lookups: Arc<AtomicU64>,
    }

    impl Lookup for MockLookup {
        fn start(&self, _: &str) -> LookupFuture {
            self.lookups.fetch_add(1, Ordering::Relaxed);
            let Self { addresses, delay, .. } = self.clone();
            // Fix the completion time now, because a system lookup continues even without a waiting
            // caller.
            let ready_at = Instant::now() + delay;
            Box::pin(async move {
                tokio::time::sleep_until(ready_at).await;
                Ok(addresses)
            })
        }
    }

    fn slow_resolver() -> (Resolver, Arc<AtomicU64>) {
        let addresses = vec!["127.0.0.1:0".parse().unwrap()];
        let server =
            MockLookup { addresses, delay: Duration::from_secs(6), ..MockLookup::default() };
        let lookups = Arc::clone(&server.lookups);
        (Resolver::new(server), lookups)
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_lookup_is_resumed_by_next_caller() {
        let (resolver, lookups) = slow_resolver();
        let timeout = Duration::from_secs(5);
        assert!(tokio::time::timeout(timeout, resolver.resolve("web", 7)).await.is_err());
        let start = Instant::now();
        let found = resolver.resolve("web", 7).await.unwrap();
        assert_eq!(found, ["127.0.0.1:7".parse().unwrap()]);
        assert_eq!(start.elapsed(), Duration::from_secs(1));
        assert_eq!(lookups.load(Ordering::Relaxed), 1);
        resolver.resolve("web", 7).await.unwrap();
        assert_eq!(lookups.load(Ordering::Relaxed), 2, "a result must not be cached");
    }

    #[tokio::test(start_paused = true)]
    async fn stale_lookup_or_lookup_of_other_host_is_not_resumed() {
        let (resolver, lookups) = slow_resolver();
        let timeout = Duration::from_secs(1);
        assert!(tokio::time::timeout(timeout, resolver.resolve("web", 7)).await.is_err());
        assert!(tokio::time::timeout(timeout, resolver.resolve("db", 7)).await.is_err());
        assert_eq!(lookups.load(Ordering::Relaxed), 2);
        tokio::time::advance(MAX_PENDING_AGE).await;
        resolver.resolve("web", 7).await.unwrap();
        assert_eq!(lookups.load(Ordering::Relaxed), 3);
    }

    #[tokio::test]
    async fn name_without_addresses_is_error() {
        let resolver = Resolver::new(MockLookup::default());
        assert_eq!(resolver.resolve("web", 7).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
