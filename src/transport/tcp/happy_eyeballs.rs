//! Happy Eyeballs (RFC 8305): staggered connection attempts to the addresses of a host name. See
//! [`race`], [`Failures`] and [`UnresponsiveAddresses`].
//!
//! IPv4 and IPv6 addresses alternate. The next attempt starts when an attempt fails or has been
//! pending for 250 ms, and pending attempts continue. The first established connection wins.

use std::collections::HashMap;
use std::future::{Future, poll_fn};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::transport::classify::classify_dial;

/// Returns a connection to the first address that responds, or all failures if every attempt fails.
///
/// Cancel safe: dropping the future aborts all pending attempts.
pub(crate) async fn race<T, F>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> Result<T, Failures>
where
    F: Future<Output = io::Result<T>>,
{
    let mut remaining = addresses.into_iter();
    let mut attempts = Vec::new();
    let mut failures = Failures(Vec::new());
    let attempt = |address| {
        let connecting = connect(address);
        async move { connecting.await.map_err(|error| (address, error)) }
    };
    loop {
        match remaining.next() {
            Some(address) => attempts.push(Box::pin(attempt(address))),
            None if attempts.is_empty() => return Err(failures),
            None => {}
        }
        let has_next = remaining.len() > 0;
        // Biased, so that a completed attempt takes priority over starting the next attempt.
        tokio::select! { biased;
            outcome = first_finished(&mut attempts) => match outcome {
                Ok(connected) => return Ok(connected),
                Err(failure) => failures.0.push(failure),
            },
            () = attempt_delay(), if has_next => {}
        }
    }
}

/// Waits for any attempt to finish, removes the attempt and returns its result.
async fn first_finished<F: Future>(attempts: &mut Vec<Pin<Box<F>>>) -> F::Output {
    poll_fn(|cx| {
        for index in 0..attempts.len() {
            if let Some(Poll::Ready(outcome)) =
                attempts.get_mut(index).map(|attempt| attempt.as_mut().poll(cx))
            {
                drop(attempts.swap_remove(index));
                return Poll::Ready(outcome);
            }
        }
        Poll::Pending
    })
    .await
}

/// The errors of all failed connection attempts, in order of failure.
#[derive(Debug)]
pub(crate) struct Failures(Vec<(SocketAddr, io::Error)>);

impl Failures {
    /// Combines the failures into a single error. If `host` is an IP address, returns the last
    /// error unchanged. Otherwise, the message lists each resolved address with its error.
    pub(crate) fn into_error(mut self, host: &str) -> io::Error {
        let Some((address, last)) = self.0.pop() else { return no_addresses() };
        if host.parse::<IpAddr>().is_ok() {
            return last;
        }
        let kind = last.kind();
        let mut error = classify_dial(&last);
        self.0.push((address, last));
        let omitted = self.0.len().saturating_sub(MAX_LISTED_FAILURES);
        let listed =
            self.0.iter().skip(omitted).map(|(address, error)| format!("{address}: {error}"));
        let listed = listed.collect::<Vec<_>>().join("; ");
        let suffix = if omitted > 0 { format!("; {omitted} more") } else { String::new() };
        let message = listed + &suffix;
        if self.0.iter().any(|(_, other)| classify_dial(other).summary() != error.summary()) {
            error = error.with_summary(&message, None);
        }
        io::Error::new(kind, error.with_message(message))
    }
}

async fn attempt_delay() {
    tokio::time::sleep(ATTEMPT_DELAY).await;
}

/// The addresses whose latest dial got no response, shared by all clones.
///
/// A redial tries the other addresses first, so that a dead address does not cause another delay.
#[derive(Debug, Clone, Default)]
pub(super) struct UnresponsiveAddresses(Arc<Mutex<HashMap<SocketAddr, Instant>>>);

impl UnresponsiveAddresses {
    /// Returns the addresses in dialing order. Address families alternate, and unresponsive
    /// addresses come last, with the most recently tried address at the end.
    pub(super) fn order(&self, addresses: &[SocketAddr]) -> Vec<SocketAddr> {
        let unresponsive = self.0.lock();
        let mut ordered = interleave_families(addresses);
        ordered.sort_by_key(|address| unresponsive.get(address));
        ordered
    }

    /// Records the start of a dial. The address counts as unresponsive until the dial succeeds,
    /// even if the dial is cancelled.
    pub(super) fn record_attempt(&self, address: SocketAddr) {
        let mut unresponsive = self.0.lock();
        if unresponsive.len() >= MAX_UNRESPONSIVE {
            let oldest =
                unresponsive.iter().min_by_key(|(_, time)| **time).map(|(address, _)| *address);
            if let Some(oldest) = oldest {
                unresponsive.remove(&oldest);
            }
        }
        unresponsive.insert(address, Instant::now());
    }

    /// Records a successful dial.
    pub(super) fn record_success(&self, address: SocketAddr) {
        self.0.lock().remove(&address);
    }
}

/// Interleaves IPv4 and IPv6 addresses, starting with the family of the first address, and removes
/// duplicates.
fn interleave_families(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let is_first_family = |address: &&SocketAddr| {
        addresses.first().map(SocketAddr::is_ipv4) == Some(address.is_ipv4())
    };
    let mut preferred = addresses.iter().filter(is_first_family);
    let mut others = addresses.iter().filter(|address| !is_first_family(address));
    let mut ordered = Vec::with_capacity(addresses.len());
    while ordered.len() < addresses.len() {
        ordered.extend(preferred.next().into_iter().chain(others.next()));
    }
    let mut seen = std::collections::HashSet::new();
    ordered.retain(|address| seen.insert(*address));
    ordered
}

pub(crate) fn no_addresses() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no addresses")
}

/// The delay before the next address is dialed in parallel ("Connection Attempt Delay", RFC 8305,
/// section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The maximum number of addresses listed in an error message.
const MAX_LISTED_FAILURES: usize = 4;
/// The maximum number of unresponsive addresses to remember, which take about 40 KiB.
const MAX_UNRESPONSIVE: usize = 1024;

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn families_alternate_and_duplicates_are_removed() {
        let found = addresses(&["[::1]:1", "[::2]:1", "[::1]:1", "[::3]:1", "10.0.0.1:1"]);
        let ordered = addresses(&["[::1]:1", "10.0.0.1:1", "[::2]:1", "[::3]:1"]);
        assert_eq!(UnresponsiveAddresses::default().order(&found), ordered);
        assert_eq!(UnresponsiveAddresses::default().order(&[]), []);
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_address_is_tried_last() {
        let unresponsive = UnresponsiveAddresses::default();
        let all = addresses(&["10.0.0.1:1", "10.0.0.2:1"]);
        unresponsive.record_attempt(all[0]);
        assert_eq!(unresponsive.order(&all), [all[1], all[0]]);
        tokio::time::advance(ATTEMPT_DELAY).await;
        unresponsive.record_attempt(all[1]);
        assert_eq!(unresponsive.order(&all), all);
        unresponsive.record_success(all[1]);
        assert_eq!(unresponsive.order(&all), [all[1], all[0]]);
    }

    #[test]
    fn unresponsive_address_set_is_bounded() {
        let unresponsive = UnresponsiveAddresses::default();
        for port in 0..=1024 {
            unresponsive.record_attempt(([10, 0, 0, 1], port).into());
        }
        assert_eq!(unresponsive.0.lock().len(), MAX_UNRESPONSIVE);
    }

    #[tokio::test(start_paused = true)]
    async fn next_attempt_is_delayed_by_silent_address_but_not_by_refusal() {
        let all = addresses(&["10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"]);
        let [silent, dead, alive] = all[..] else { panic!() };
        let connect = |address| async move {
            if address == silent {
                pending::<()>().await;
            }
            if address == dead { Err(io::ErrorKind::ConnectionRefused.into()) } else { Ok(address) }
        };
        let start = Instant::now();
        assert_eq!(race(all, connect).await.unwrap(), alive);
        assert_eq!(start.elapsed(), ATTEMPT_DELAY);
        let failed = async |addresses| race(addresses, connect).await.unwrap_err();
        let error = failed(vec![dead, dead]).await.into_error("10.0.0.2");
        assert_eq!(error.to_string(), "connection refused");
        let error = failed(vec![dead; 6]).await.into_error("web.shop");
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
        let each = ["10.0.0.2:1: connection refused"; 4].join("; ");
        assert_eq!(error.to_string(), format!("{each}; 2 more"));
        assert_eq!(failed(vec![]).await.into_error("web.shop").kind(), io::ErrorKind::NotFound);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_address_wins_when_others_fail() {
        let all = addresses(&["10.0.0.1:1", "10.0.0.2:1"]);
        let late = all[0];
        let connect = |address| async move {
            if address == late {
                tokio::time::sleep(ATTEMPT_DELAY * 4).await;
                return Ok(address);
            }
            Err(io::Error::from(io::ErrorKind::ConnectionRefused))
        };
        assert_eq!(race(all, connect).await.unwrap(), late);
    }
}
