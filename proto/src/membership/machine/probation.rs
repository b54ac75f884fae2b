//! Probation: nodes of a host where newcomers die have to run for a while before they are let in.
//!
//! Each loss puts the decision of downing off. So a program that crashes again and again, at
//! another port each time, would keep it from coming for ever: nobody would be removed, could
//! leave, or take a singleton over. At one address that cannot be, since the next incarnation is
//! let in only when the last one was removed.

use std::time::{Duration, Instant};

use litemap::LiteMap;

use super::Membership;
use crate::address::UniqueAddress;
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind, deduplicate};
use crate::membership::downing::StableAfter;
use crate::membership::explain::seconds;

/// Who is on probation, as far as this member has been asked.
#[derive(Debug, Default)]
pub(super) struct Probation {
    /// When each has first asked. As long as there is one, the next of its host has to wait too.
    since: LiteMap<UniqueAddress, Instant>,
}

impl Membership {
    /// Notes that a node wants in; returns whether it has to wait.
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

    /// Forgets those that have asked long ago, and the hosts of those that were let in.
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

    /// Reports the hosts whose nodes are on probation.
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

    /// Returns whether several members of a host cannot be reached, and one has never come Up.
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

    /// Returns the time in which a loss is noticed, decided about, and made up for. A cluster that
    /// is set to wait for its operator keeps nobody out for as long.
    fn probation_time(&self) -> Duration {
        let usual = StableAfter::Scaled.for_members(self.gossip.member_count());
        2 * self.detection_time().min(LONGEST_DETECTION) + self.stable_after().min(usual)
    }
}

/// What counts of the time to notice a loss, which may be set to for ever.
const LONGEST_DETECTION: Duration = Duration::from_secs(60);
/// Nodes whose time is kept; that of further ones begins when there is room.
const MOST_HELD: usize = 256;
