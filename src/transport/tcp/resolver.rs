//! DNS resolution with resumable lookups: [`Names`], backed by the system resolver or a test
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
    fn ask(&self, host: &str) -> Answer;
}

/// The future result of a lookup.
pub(super) type Answer = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

/// The resolver of the operating system.
#[derive(Debug)]
struct System;

impl Lookup for System {
    fn ask(&self, host: &str) -> Answer {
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
pub(super) struct Names {
    lookup: Arc<dyn Lookup>,
    open: Arc<Mutex<Vec<Question>>>,
}

struct Question {
    host: String,
    since: Instant,
    answer: Answer,
}

impl Names {
    pub(super) fn new(lookup: impl Lookup) -> Self {
        Self { lookup: Arc::new(lookup), open: Arc::default() }
    }

    /// Resolves a host name. A successful result contains at least one address. Cancel safe.
    pub(super) async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let mut asking = Asking { names: self, question: Some(self.question(host)) };
        let mut addresses = poll_fn(|cx| asking.poll(cx)).await?;
        if addresses.is_empty() {
            return Err(no_addresses());
        }
        addresses.iter_mut().for_each(|address| address.set_port(port));
        Ok(addresses)
    }

    /// Resumes a pending lookup for `host`, or starts a new lookup.
    fn question(&self, host: &str) -> Question {
        let mut open = self.open.lock();
        // The result of an old lookup may contain an address that the host no longer has.
        open.retain(|question| question.since.elapsed() < LONGEST_OPEN);
        let at = open.iter().position(|question| question.host == host);
        let begin = || Question {
            host: host.to_owned(),
            since: Instant::now(),
            answer: self.lookup.ask(host),
        };
        at.map_or_else(begin, |at| open.remove(at))
    }

    fn leave_open(&self, question: Question) {
        let mut open = self.open.lock();
        if open.len() < MOST_OPEN {
            open.push(question);
        }
    }
}

impl Default for Names {
    fn default() -> Self {
        Self::new(System)
    }
}

debug_by!(Names, |it| lookup: it.lookup);

/// A wait for a lookup's result. If dropped early, saves the lookup for the next caller.
struct Asking<'names> {
    names: &'names Names,
    question: Option<Question>,
}

impl Asking<'_> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Vec<SocketAddr>>> {
        let Some(question) = &mut self.question else { return Poll::Pending };
        let answer = ready!(question.answer.as_mut().poll(cx));
        self.question = None;
        Poll::Ready(answer)
    }
}

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        if let Some(question) = self.question.take() {
            self.names.leave_open(question);
        }
    }
}

/// The age at which a pending lookup is discarded.
const LONGEST_OPEN: Duration = Duration::from_secs(30);
/// The maximum number of saved pending lookups. Further abandoned lookups are discarded.
const MOST_OPEN: usize = 256;

#[cfg(test)]
pub(super) mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// A mock resolver that returns fixed addresses after a delay, and counts the lookups.
    #[derive(Debug, Clone, Default)]
    pub(crate) struct Scripted {
        pub(crate) addresses: Vec<SocketAddr>,
        pub(crate) delay: Duration,
        pub(crate) asked: Arc<AtomicU64>,
    }

    impl Lookup for Scripted {
        fn ask(&self, _: &str) -> Answer {
            self.asked.fetch_add(1, Ordering::Relaxed);
            let Self { addresses, delay, .. } = self.clone();
            // Fix the completion time now, because a system lookup continues even without a waiting
            // caller.
            let answered = Instant::now() + delay;
            Box::pin(async move {
                tokio::time::sleep_until(answered).await;
                Ok(addresses)
            })
        }
    }

    fn slow() -> (Names, Arc<AtomicU64>) {
        let addresses = vec!["127.0.0.1:0".parse().unwrap()];
        let server = Scripted { addresses, delay: Duration::from_secs(6), ..Scripted::default() };
        let asked = Arc::clone(&server.asked);
        (Names::new(server), asked)
    }

    #[tokio::test(start_paused = true)]
    async fn a_question_stays_open_for_the_next_who_asks() {
        let (names, asked) = slow();
        let patience = Duration::from_secs(5);
        assert!(tokio::time::timeout(patience, names.resolve("web", 7)).await.is_err());
        let begun = Instant::now();
        let found = names.resolve("web", 7).await.unwrap();
        assert_eq!(found, ["127.0.0.1:7".parse().unwrap()]);
        assert_eq!(begun.elapsed(), Duration::from_secs(1));
        assert_eq!(asked.load(Ordering::Relaxed), 1);
        names.resolve("web", 7).await.unwrap();
        assert_eq!(asked.load(Ordering::Relaxed), 2, "an answer is used once");
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_question_and_that_of_another_host_are_of_no_use() {
        let (names, asked) = slow();
        let patience = Duration::from_secs(1);
        assert!(tokio::time::timeout(patience, names.resolve("web", 7)).await.is_err());
        assert!(tokio::time::timeout(patience, names.resolve("db", 7)).await.is_err());
        assert_eq!(asked.load(Ordering::Relaxed), 2);
        tokio::time::advance(LONGEST_OPEN).await;
        names.resolve("web", 7).await.unwrap();
        assert_eq!(asked.load(Ordering::Relaxed), 3);
    }

    #[tokio::test]
    async fn a_name_without_addresses_is_an_error() {
        let names = Names::new(Scripted::default());
        assert_eq!(names.resolve("web", 7).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
