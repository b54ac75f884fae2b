//! Failure reasons that become known only after the reply handle has been dropped.

use std::sync::Arc;

use parking_lot::Mutex;

use super::{ReplyTo, fail_ask};
use crate::event::Reason;
use crate::node::peer::Peer;

/// A handle for supplying a failure reason after a [`ReplyTo`] has been dropped.
///
/// Used by code that passes the reply handle on, and learns the reason for a failure only
/// afterwards.
#[derive(Debug)]
pub(crate) struct LateReason {
    peer: Arc<Peer>,
    correlation: u64,
    phase: Arc<Mutex<LateReasonPhase>>,
}

/// The state of a [`LateReason`], which determines the handle that notifies the caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LateReasonPhase {
    Pending,
    /// The [`ReplyTo`] was dropped before the reason was known, so the [`LateReason`] notifies the
    /// caller.
    Dropped,
    Given,
}

impl ReplyTo {
    /// Defers the failure that dropping this handle would send until the returned [`LateReason`]
    /// supplies a reason.
    pub(crate) fn await_late_reason(&mut self) -> LateReason {
        let phase = Arc::new(Mutex::new(LateReasonPhase::Pending));
        self.0.late_reason = Some(Arc::clone(&phase));
        LateReason {
            peer: Arc::clone(&self.0.caller.peer),
            correlation: self.0.caller.correlation,
            phase,
        }
    }

    /// Makes this handle report its own failure again, as before `await_late_reason`.
    pub(crate) fn forget_late_reason(&mut self) {
        self.0.late_reason = None;
    }

    /// Delegates notifying the caller to a pending [`LateReason`]. Returns `false` if no late
    /// reason is pending.
    pub(super) fn defer_to_late_reason(&self) -> bool {
        let Some(phase) = &self.0.late_reason else { return false };
        let mut phase = phase.lock();
        let is_pending = *phase == LateReasonPhase::Pending;
        if is_pending {
            *phase = LateReasonPhase::Dropped;
        }
        is_pending
    }
}

impl LateReason {
    /// Fails the ask with `reason` if the reply handle was dropped unanswered. Has no effect if the
    /// handle was used or is still alive.
    pub(crate) fn give(self, reason: Reason) {
        let mut phase = self.phase.lock();
        if std::mem::replace(&mut *phase, LateReasonPhase::Given) == LateReasonPhase::Dropped {
            fail_ask(&self.peer, self.correlation, reason);
        }
    }
}
