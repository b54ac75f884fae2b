//! Stall reports: records why a follower makes no progress.

use std::sync::Arc;
use std::time::Duration;

use super::{Source, slow_receiver_message};
use crate::membership::Phase;
use crate::node::peer::Peer;
use crate::service::journal::link::is_silent;
use crate::service::journal::receive::JournalReceiver;
use crate::service::journal::status::{MIN_STALL_DURATION, StallKind};

impl Source {
    /// Notes why the follower is stalled at the record `number`, and logs the stall if it persists.
    /// The stall clears when the follower passes the record.
    pub(in crate::service::journal) fn record_stall(&self, number: u64, reason: String) {
        self.record_stall_with(number, StallKind::Other, &reason, MIN_STALL_DURATION);
    }

    /// Reports that the group has no known member. A joining node cannot know any members yet, so
    /// its log message is delayed for longer.
    pub(in crate::service::journal) fn record_empty_group(&self, number: u64) {
        let receiver: Option<Arc<JournalReceiver>> = self.core.slots.get();
        if receiver.is_some_and(|receiver| receiver.cluster.phase() == Phase::Joining) {
            return self.record_stall_with(
                number,
                StallKind::NotJoined,
                NOT_JOINED,
                SLOW_STALL_LOG_DELAY,
            );
        }
        self.status.clear_stall_of_kind(StallKind::NotJoined);
        self.record_stall_with(number, StallKind::NoMember, GROUP_EMPTY, MIN_STALL_DURATION);
    }

    /// Notes that the group has no member left, after a record has failed for the reason `reason`.
    pub(in crate::service::journal) fn record_empty_group_after(&self, number: u64, reason: &str) {
        self.record_stall_with(
            number,
            StallKind::NoMember,
            &format!("{reason}, and {GROUP_EMPTY}"),
            MIN_STALL_DURATION,
        );
    }

    /// Clears any stall that was caused by an empty group.
    pub(in crate::service::journal) fn clear_empty_group(&self) {
        self.status.clear_stall_of_kind(StallKind::NoMember);
        self.status.clear_stall_of_kind(StallKind::NotJoined);
    }

    /// Returns whether more than one record waits.
    pub(in crate::service::journal) fn has_others_waiting(&self) -> bool {
        self.status.waiting() > 1
    }

    /// Reports a stall if the receiver's node is silent, or if the receiver has had the record
    /// `number` for too long.
    ///
    /// The limit is `threshold` while other records are waiting, and `IDLE_STALL_THRESHOLD`
    /// otherwise. A slow receiver may be healthy, so the log reports the stall later than the
    /// diagnostics do. `describe_others` describes which other records or members may be hanging.
    pub(in crate::service::journal) fn check_stall(
        &self,
        number: u64,
        receiver: &str,
        peer: &Peer,
        elapsed: Duration,
        threshold: Duration,
        describe_others: impl FnOnce() -> String,
    ) {
        if is_silent(&self.core, peer) {
            return self.record_stall_with(
                number,
                StallKind::SilentNode,
                NODE_SILENT,
                MIN_STALL_DURATION,
            );
        }
        self.status.clear_stall_of_kind(StallKind::SilentNode);
        let threshold = if self.has_others_waiting() { threshold } else { IDLE_STALL_THRESHOLD };
        if elapsed >= threshold {
            let reason = slow_receiver_message(receiver, threshold) + &describe_others();
            self.record_stall_with(number, StallKind::Other, &reason, SLOW_STALL_LOG_DELAY);
        }
    }

    fn record_stall_with(
        &self,
        number: u64,
        kind: StallKind,
        reason: &str,
        min_duration: Duration,
    ) {
        // A failure to read beyond the last record is reported as a store problem. The follower is
        // not stalled, because no record is waiting.
        if number <= self.store.backend().last(&self.journal) {
            self.status.record_stall(&self.core, number, kind, reason, min_duration);
        }
    }
}

/// The stall reason for a node that may be paused or partitioned.
const NODE_SILENT: &str = "the follower's node is not responding";
/// The stall reason for an empty group.
const GROUP_EMPTY: &str = "the group has no members";
const NOT_JOINED: &str =
    "this node has not joined a cluster yet, so it knows no members of the group";
/// The time that a receiver may spend on the only waiting record before a stall is reported. Long
/// jobs are common, but in a quiet journal nothing else would reveal a hanging actor.
const IDLE_STALL_THRESHOLD: Duration = Duration::from_secs(300);
/// How long a slow receiver appears in the diagnostics before the stall is also logged.
const SLOW_STALL_LOG_DELAY: Duration = Duration::from_secs(20);
