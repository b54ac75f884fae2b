//! Crash loop protection: new nodes on a host whose recent joiners have failed must run for a
//! probation period before admission.
//!
//! Each failure postpones the downing decision. A program that keeps crashing and restarting on a
//! different port would postpone the decision forever, so that no member could be removed, leave,
//! or take over a singleton. A crash loop at a fixed address is harmless, because a new incarnation
//! is admitted only after the previous incarnation has been removed.
//!
//! The probation begins once several members on a host are unreachable, including a member that
//! never became `Up`. New nodes on the host must then run for about 20 s, until one of them
//! succeeds. The first decision can still take 40 s with five members. There is no such guard
//! against a crash loop across changing hosts.

use std::time::{Duration, Instant};

use litemap::LiteMap;

use super::Membership;
use crate::address::UniqueAddress;
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind, deduplicate};
use crate::membership::downing::StableAfter;
use crate::membership::explain::seconds;

/// The nodes on probation, among the nodes that have asked this member for admission.
#[derive(Debug, Default)]
pub(super) struct Probation {
    /// The time of each node's first request. While a host has an entry, further nodes on the host
    /// must wait too.
    since: LiteMap<UniqueAddress, Instant>,
}

impl Membership {
    /// Records a request for admission, and returns whether the node must wait.
    pub(super) fn check_probation(&mut self, now: Instant, node: &UniqueAddress) -> bool {
        let period = self.probation_period();
        let host = node.address().host();
        if self.gossip.members_at(node.address()).next().is_some() {
            return false;
        }
        self.end_probations(now);
        if let Some(since) = self.probation.since.get(node) {
            return now < *since + period;
        }
        let mut must_wait = self.is_crash_looping(host);
        for (other, _) in &self.probation.since {
            must_wait |= other.address().host() == host;
        }
        if must_wait && self.probation.since.len() < MAX_PROBATION_ENTRIES {
            self.probation.since.insert(node.clone(), now);
        }
        must_wait
    }

    /// Removes expired entries, and all entries of a host once one of its nodes has been admitted.
    pub(super) fn end_probations(&mut self, now: Instant) {
        if self.probation.since.is_empty() {
            return;
        }
        let retention = 2 * self.probation_period();
        let mut admitted_hosts = Vec::new();
        for (node, _) in &self.probation.since {
            if self.gossip.contains(node) {
                admitted_hosts.push(node.address().host().to_owned());
            }
        }
        self.probation.since.retain(|node, since| {
            now < *since + retention && !admitted_hosts.contains(&node.address().host().to_owned())
        });
    }

    /// Returns a diagnostic for each host with nodes on probation.
    pub(super) fn probation_diagnostics(&self, now: Instant) -> Vec<Diagnostic> {
        let period = self.probation_period();
        let message = format!(
            "its nodes are lost soon after joining, as in a crash loop; the next node is admitted \
             once it has run for {}",
            seconds(period)
        );
        let current = self.probation.since.iter().filter(|(_, since)| now < **since + period);
        deduplicate(current.map(|(node, _)| {
            let host = Subject::new(SubjectKind::Host, node.address().host());
            Diagnostic::new(Code::MemberProbation, host, &message)
        }))
    }

    /// Returns whether several members on `host` are unreachable, including a member that never
    /// became `Up`.
    fn is_crash_looping(&self, host: &str) -> bool {
        let mut unreachable = 0;
        let mut has_newcomer = false;
        for node in &self.reported.unreachable {
            if let Some(member) = self.gossip.member(node).filter(|_| node.address().host() == host)
            {
                unreachable += 1;
                has_newcomer |= member.up_number().is_none();
            }
        }
        unreachable > 1 && has_newcomer
    }

    /// Returns the probation period: the time to detect a failure, decide on downing and recover.
    /// The period is capped, so that a cluster configured to wait for its operator does not block
    /// admission for as long.
    fn probation_period(&self) -> Duration {
        let default_stable_after = StableAfter::Scaled.for_members(self.gossip.member_count());
        2 * self.detection_time().min(MAX_DETECTION_TIME)
            + self.stable_after().min(default_stable_after)
    }
}

/// The cap on the detection time in the probation period. The configured time may be unbounded.
const MAX_DETECTION_TIME: Duration = Duration::from_secs(60);
/// The maximum number of tracked nodes. The probation of further nodes starts once there is
/// capacity.
const MAX_PROBATION_ENTRIES: usize = 256;
