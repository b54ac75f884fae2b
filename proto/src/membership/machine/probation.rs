//! Crash loop protection: new nodes on a host whose recent joiners have failed must run for a
//! probation period before admission.
//!
//! Each failure postpones the downing decision. A program that keeps crashing and restarting on a
//! different port would postpone the decision forever, so that no member could be removed, leave,
//! or take over a singleton. A crash loop at a fixed address is harmless, because a new incarnation
//! is admitted only after the previous incarnation has been removed.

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
    pub(super) fn holds_back(&mut self, now: Instant, node: &UniqueAddress) -> bool {
        let (time, host) = (self.probation_time(), node.address().host());
        if self.gossip.members_at(node.address()).next().is_some() {
            return false;
        }
        self.end_probations(now);
        if let Some(since) = self.probation.since.get(node) {
            return now < *since + time;
        }
        let mut is_held = self.loses_newcomers_of(host);
        for (other, _) in &self.probation.since {
            is_held |= other.address().host() == host;
        }
        if is_held && self.probation.since.len() < MOST_HELD {
            self.probation.since.insert(node.clone(), now);
        }
        is_held
    }

    /// Removes expired entries, and all entries of a host once one of its nodes has been admitted.
    pub(super) fn end_probations(&mut self, now: Instant) {
        if self.probation.since.is_empty() {
            return;
        }
        let (kept_for, mut passed) = (2 * self.probation_time(), Vec::new());
        for (node, _) in &self.probation.since {
            if self.gossip.contains(node) {
                passed.push(node.address().host().to_owned());
            }
        }
        self.probation.since.retain(|node, since| {
            now < *since + kept_for && !passed.contains(&node.address().host().to_owned())
        });
    }

    /// Returns a diagnostic for each host with nodes on probation.
    pub(super) fn probations(&self, now: Instant) -> Vec<Diagnostic> {
        let time = self.probation_time();
        let message = format!(
            "its nodes are lost soon after joining, as in a crash loop; the next node is admitted \
             once it has run for {}",
            seconds(time)
        );
        let current = self.probation.since.iter().filter(|(_, since)| now < **since + time);
        deduplicate(current.map(|(node, _)| {
            let host = Subject::new(SubjectKind::Host, node.address().host());
            Diagnostic::new(Code::MemberProbation, host, &message)
        }))
    }

    /// Returns whether several members on `host` are unreachable, including a member that never
    /// became `Up`.
    fn loses_newcomers_of(&self, host: &str) -> bool {
        let (mut lost, mut has_newcomer) = (0, false);
        for node in &self.reported.unreachable {
            if let Some(member) = self.gossip.member(node).filter(|_| node.address().host() == host)
            {
                lost += 1;
                has_newcomer |= member.up_number().is_none();
            }
        }
        lost > 1 && has_newcomer
    }

    /// Returns the probation period: the time to detect a failure, decide on downing and recover.
    /// The period is capped, so that a cluster configured to wait for its operator does not block
    /// admission for as long.
    fn probation_time(&self) -> Duration {
        let usual = StableAfter::Scaled.for_members(self.gossip.member_count());
        2 * self.detection_time().min(LONGEST_DETECTION) + self.stable_after().min(usual)
    }
}

/// The cap on the detection time in the probation period. The configured time may be unbounded.
const LONGEST_DETECTION: Duration = Duration::from_secs(60);
/// The maximum number of tracked nodes. The probation of further nodes starts once there is
/// capacity.
const MOST_HELD: usize = 256;
