//! Diagnostics registry: stores a node's active problems, logs them, expires them and limits their
//! number.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::HandshakeFailure;
use crate::deterministic::HashMap;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::logging::{Condition, Throttle};
use crate::node::clock::{now, sleep_until};

/// The active problems of a node, identified by code, subject and message.
///
/// If a component knows when its problem ends, the component calls [`raise`](Self::raise) and
/// [`clear`](Self::clear). A failure without a definite end is [reported](Self::report), and
/// expires unless the failure recurs.
#[derive(Debug)]
pub(crate) struct Registry {
    entries: Mutex<Vec<Entry>>,
    throttle: Throttle,
    added: Notify,
}

#[derive(Debug)]
struct Entry {
    condition: Condition,
    expires: bool,
    handshake: Option<HandshakeFailure>,
}

impl Registry {
    pub(crate) fn new(lines_per_second: u32) -> Self {
        let throttle = Throttle::new(lines_per_second);
        Self { entries: Mutex::default(), throttle, added: Notify::new() }
    }

    /// Raises a problem, replacing any other problem with the same code and subject.
    pub(crate) fn raise(&self, diagnostic: Diagnostic) {
        self.set(diagnostic.code, &diagnostic.subject.clone(), [diagnostic]);
    }

    /// Resolves the problems with this code and subject.
    pub(crate) fn clear(&self, code: Code, subject: impl Into<Subject>) {
        self.set(code, &subject.into(), []);
    }

    /// Replaces the problems with this code and subject, and returns the problems that are new or
    /// due for a reminder.
    pub(crate) fn set(
        &self,
        code: Code,
        subject: &Subject,
        current: impl IntoIterator<Item = Diagnostic>,
    ) -> Vec<Diagnostic> {
        let mut current = Vec::from_iter(current);
        let mut entries = self.entries();
        entries.retain(|entry| {
            let known = entry.diagnostic();
            let is_replaced = (known.code, &known.subject) == (code, subject)
                && current.iter().all(|diagnostic| diagnostic.message != known.message);
            if is_replaced && current.is_empty() {
                entry.condition.log_end();
            }
            !is_replaced
        });
        current.retain(|diagnostic| self.insert(&mut entries, diagnostic.clone(), false, None));
        current
    }

    /// Reports a failure, which stays active for a minute after its last occurrence.
    pub(crate) fn report(&self, diagnostic: Diagnostic) {
        self.insert(&mut self.entries(), diagnostic, true, None);
    }

    /// Reports a failed handshake, which stays active for a minute after its last occurrence.
    pub(crate) fn report_handshake(&self, failure: HandshakeFailure) {
        self.insert(&mut self.entries(), failure.diagnostic(), true, Some(failure));
    }

    /// Returns the active problems, except failed handshakes.
    pub(crate) fn active(&self) -> Vec<Diagnostic> {
        let entries = self.entries();
        let others = entries.iter().filter(|entry| entry.handshake.is_none());
        others.map(|entry| entry.diagnostic().clone()).collect()
    }

    /// Returns the active failed handshakes, each with the time of its last occurrence.
    pub(crate) fn handshakes(&self) -> Vec<(Instant, HandshakeFailure)> {
        let failure = |entry: &Entry| Some((entry.last_raised(), entry.handshake.clone()?));
        self.entries().iter().filter_map(failure).collect()
    }

    /// Resolves a failed handshake, unless it has recurred since `at`.
    pub(crate) fn clear_handshake(&self, at: Instant, failure: &HandshakeFailure) {
        let mut entries = self.entries();
        let is_same =
            |entry: &Entry| entry.last_raised() == at && entry.handshake.as_ref() == Some(failure);
        if let Some(index) = entries.iter().position(is_same) {
            entries.remove(index).condition.log_end();
        }
    }

    /// Removes problems as they expire, so that their resolution is logged on time. Never returns.
    pub(crate) async fn run(&self) {
        loop {
            let next = self.entries().iter().filter_map(Entry::expiry).min();
            tokio::select! { biased;
                () = sleep_until(next) => {}
                () = self.added.notified(), if next.is_none() => {}
            }
        }
    }

    /// Adds or updates an entry, and returns whether the entry is new or was logged again.
    fn insert(
        &self,
        entries: &mut Vec<Entry>,
        diagnostic: Diagnostic,
        expires: bool,
        handshake: Option<HandshakeFailure>,
    ) -> bool {
        let is_same = |entry: &&mut Entry| {
            let known = entry.diagnostic();
            (known.code, &known.subject) == (diagnostic.code, &diagnostic.subject)
                && known.message == diagnostic.message
        };
        if let Some(entry) = entries.iter_mut().find(is_same) {
            entry.handshake = handshake;
            return entry.condition.repeat(diagnostic, &self.throttle);
        }
        let origin = handshake.as_ref().and_then(HandshakeFailure::origin);
        if !reserve_capacity(entries, diagnostic.code, origin) {
            self.throttle.hold_back(1);
            return false;
        }
        let condition = Condition::start(diagnostic, &self.throttle);
        entries.push(Entry { condition, expires, handshake });
        self.added.notify_one();
        true
    }

    fn entries(&self) -> MutexGuard<'_, Vec<Entry>> {
        let mut entries = self.entries.lock();
        let now = now();
        entries.retain(|entry| {
            let has_expired = entry.expiry().is_some_and(|expiry| now >= expiry);
            if has_expired {
                entry.condition.log_end();
            }
            !has_expired
        });
        entries
    }
}

impl Entry {
    fn diagnostic(&self) -> &Diagnostic {
        self.condition.diagnostic()
    }

    fn last_raised(&self) -> Instant {
        self.condition.last_raised().into_std()
    }

    fn expiry(&self) -> Option<Instant> {
        self.expires.then(|| self.last_raised() + EXPIRY)
    }

    fn origin(&self) -> Option<&str> {
        self.handshake.as_ref()?.origin()
    }
}

/// Returns whether there is capacity for a new entry, evicting an entry if necessary.
///
/// Problems that other hosts provoke have a separate capacity. When that capacity is exhausted, the
/// oldest entry with the most common message is evicted, because such an entry is the least
/// informative.
fn reserve_capacity(entries: &mut Vec<Entry>, code: Code, origin: Option<&str>) -> bool {
    let shares_limit = |entry: &Entry| {
        entry.diagnostic().code == code && entry.origin().is_some() == origin.is_some()
    };
    let competitors = || entries.iter().enumerate().filter(|(_, entry)| shares_limit(entry));
    if origin.is_none() {
        return competitors().count() < MAX_PER_CODE;
    }
    if competitors().filter(|(_, entry)| entry.origin() == origin).count() >= MAX_PER_ORIGIN {
        return false;
    }
    if competitors().count() >= MAX_PER_CODE {
        let mut counts = HashMap::<&str, usize>::default();
        for (_, entry) in competitors() {
            *counts.entry(&entry.diagnostic().message).or_default() += 1;
        }
        let evicted = competitors().max_by_key(|(_, entry)| {
            (counts[&*entry.diagnostic().message], Reverse(entry.last_raised()))
        });
        if let Some((index, _)) = evicted {
            entries.remove(index);
        }
    }
    true
}

/// How long a failure stays active after its last occurrence. The value is twice the maximum
/// backoff between dials, so that the entry for a peer that keeps failing does not expire.
const EXPIRY: Duration = Duration::from_secs(60);
const MAX_PER_CODE: usize = 256;
/// The maximum number of active handshake failures per peer or host.
pub(crate) const MAX_PER_ORIGIN: usize = 8;

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::address::Address;
    use crate::transport::{LinkError, LinkErrorKind};

    fn error(message: &str) -> LinkError {
        LinkError::new(LinkErrorKind::PeerCertificate, message)
    }

    fn is_active(registry: &Registry, failure: &HandshakeFailure) -> bool {
        registry.handshakes().iter().any(|(_, active)| active == failure)
    }

    #[tokio::test(start_paused = true)]
    async fn one_host_cannot_displace_other_failures() {
        let registry = Registry::new(100);
        for number in 0..1_000 {
            let error = error(&format!("reason {number}"));
            registry.report_handshake(HandshakeFailure::of_host("10.0.0.4", error));
        }
        assert_eq!(registry.handshakes().len(), MAX_PER_ORIGIN);
    }

    #[tokio::test(start_paused = true)]
    async fn scan_from_many_hosts_displaces_neither_rare_failures_nor_own_dials() {
        let registry = Registry::new(100);
        let scan = |hosts: std::ops::Range<u32>| {
            for host in hosts {
                let failure = HandshakeFailure::of_host(&format!("host-{host}"), error("plain"));
                registry.report_handshake(failure);
            }
        };
        let seed: Address = "mem://Test@seed:1".parse().unwrap();
        let dialled = HandshakeFailure::of_peer(&seed, None, error("plain"));
        let expired = HandshakeFailure::of_host("10.0.0.2", error("expired"));
        scan(0..300);
        registry.report_handshake(dialled.clone());
        registry.report_handshake(expired.clone());
        scan(300..900);
        assert!(is_active(&registry, &dialled) && is_active(&registry, &expired));
        assert_eq!(registry.handshakes().len(), MAX_PER_CODE + 1);
    }

    #[tokio::test(start_paused = true)]
    async fn failure_is_active_until_a_minute_after_its_last_occurrence() {
        let registry = Registry::new(100);
        for time in 0..12 {
            let error = error("expired").with_summary("expired", Some(format!("at {time}")));
            registry.report_handshake(HandshakeFailure::of_host("10.0.0.7", error));
            advance(EXPIRY - Duration::from_secs(1)).await;
            assert_eq!(registry.handshakes().len(), 1);
        }
        advance(Duration::from_secs(1)).await;
        assert_eq!(registry.handshakes(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn reminders_back_off_and_new_message_is_logged_immediately() {
        let registry = Registry::new(100);
        let is_logged = |message: &str| {
            let problem = Diagnostic::new(Code::NodeCertificate, Subject::cluster(), message);
            !registry.set(Code::NodeCertificate, &Subject::cluster(), [problem]).is_empty()
        };
        let mut logged = Vec::new();
        for minute in 0..20 {
            logged.extend(is_logged("expires soon").then_some(minute));
            advance(Duration::from_secs(60)).await;
        }
        assert_eq!(logged, [0, 1, 2, 4, 8, 16]);
        assert!(is_logged("has expired"));
        assert_eq!(registry.active().len(), 1);
        registry.clear(Code::NodeCertificate, Subject::cluster());
        assert_eq!(registry.active(), []);
    }
}
