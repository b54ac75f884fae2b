//! A *stray* is a process that has the URL of a cluster but cannot reach its members, such as a
//! laptop with the production URL. A stray must not take the lease during a short outage or a
//! restart of that cluster.

use std::time::{Duration, Instant};

use crate::lease::watch::{MAX_SILENCE, Patience};

/// The evidence that this process is a stray.
#[derive(Debug)]
pub(super) struct Stray {
    /// The setting `failover.stray_wait`.
    wait: Duration,
    pub(super) has_been_member: bool,
    pub(super) has_reached_member: bool,
    /// The holder of the cluster's lease at the latest answer, and the time of that answer.
    holder: Option<(String, Instant)>,
    /// The time for which the database has answered with that holder. An outage does not count,
    /// because the holder may have crashed at its beginning.
    held_for: Duration,
    /// The longest time for which this process has seen one cluster renew its lease.
    renewed_for: Duration,
}

impl Stray {
    pub(super) fn new(wait: Duration) -> Self {
        let (has_been_member, has_reached_member) = (false, false);
        Self {
            wait,
            has_been_member,
            has_reached_member,
            holder: None,
            held_for: Duration::ZERO,
            renewed_for: Duration::ZERO,
        }
    }

    /// Records an answer that names the holder of the cluster's lease.
    pub(super) fn record_holder(&mut self, now: Instant, holder: Option<&String>) {
        self.held_for = match &self.holder {
            Some((known, at)) if Some(known) == holder => {
                self.held_for + (now - *at).min(MAX_SILENCE)
            }
            _ => Duration::ZERO,
        };
        self.holder = holder.map(|holder| (holder.clone(), now));
    }

    /// Records that the latest answer has a new version of the lease.
    pub(super) fn record_change(&mut self) {
        self.renewed_for = self.renewed_for.max(self.held_for);
    }

    /// Returns for how long this process watches the cluster's lease.
    pub(super) fn patience(&self) -> Patience {
        let is_lasting = self.renewed_for >= LASTING_AFTER;
        let is_stray = is_lasting || self.renewed_for >= STRAY_AFTER && !self.has_reached_member;
        let wait = |applies: bool| {
            if applies && !self.has_been_member { self.wait } else { Duration::ZERO }
        };
        Patience { expired: wait(is_stray), released: wait(is_lasting) }
    }
}

/// How long a process sees renewals without an answer from a member, before it is a stray.
const STRAY_AFTER: Duration = Duration::from_secs(5);
/// How long a process stays outside a running cluster before it also waits for a released lease,
/// even if members answer it. A deploy that stops the old instance sooner has no delay.
const LASTING_AFTER: Duration = Duration::from_secs(30);
