//! A *stray* is a process that has the URL of a cluster but cannot reach its members, such as a
//! laptop with the production URL. A stray must not take the lease during a short outage or a
//! restart of that cluster.

use std::time::{Duration, Instant};

use crate::lease::watch::Patience;

/// The evidence that this process is a stray.
#[derive(Debug)]
pub(super) struct Stray {
    /// The setting `failover.stray_wait`.
    wait: Duration,
    pub(super) has_been_member: bool,
    pub(super) has_reached_member: bool,
    /// The holder of the cluster's lease, and the time at which this process first saw it.
    holder: Option<(String, Instant)>,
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
            renewed_for: Duration::ZERO,
        }
    }

    /// Records a change of the cluster's lease.
    pub(super) fn record_change(&mut self, now: Instant, holder: Option<&String>) {
        match &self.holder {
            Some((known, since)) if Some(known) == holder => {
                self.renewed_for = self.renewed_for.max(now - *since);
            }
            _ => self.holder = holder.map(|holder| (holder.clone(), now)),
        }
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
