//! Ask retries: classifies failed asks, to decide whether they may be retried with another
//! receiver.

use super::RouteAskError;
use crate::event::Reason;
use crate::node::AskError;

/// The error of the latest failed attempt that may nevertheless have been processed, if any.
#[derive(Default)]
pub(in crate::service) struct IndeterminateAsk(Option<AskError>);

impl IndeterminateAsk {
    pub(in crate::service) fn record(&mut self, error: &AskError) {
        if error.may_have_run() {
            self.0 = Some(error.clone());
        }
    }

    /// Returns `last`, unless `last` would wrongly imply that no attempt was processed. In that
    /// case, returns the error of the earlier attempt.
    pub(in crate::service) fn or(&mut self, last: RouteAskError) -> RouteAskError {
        self.0.take().filter(|_| !last.may_have_run()).map_or(last, RouteAskError::Ask)
    }
}

/// Returns whether an ask failed because the member has stopped or is unreachable.
pub(in crate::service) fn is_receiver_gone(error: &AskError) -> bool {
    match error {
        AskError::Unreached { .. } => true,
        AskError::Failed(reason) => matches!(
            reason,
            Reason::UnknownPath
                | Reason::MailboxGone
                | Reason::ActorStopped
                | Reason::NoReply
                | Reason::Unreachable
                | Reason::LinkLost
                | Reason::NewIncarnation
                | Reason::PeerStopped
                | Reason::NodeStopped
                | Reason::Quarantined
        ),
        _ => false,
    }
}

/// Returns whether the member may have started to process an ask that failed with `error`.
pub(in crate::service) fn may_have_started(error: &AskError) -> bool {
    use Reason::{LinkLost, NewIncarnation, NoReply};
    matches!(
        error,
        AskError::Unreached { .. } | AskError::Failed(LinkLost | NewIncarnation | NoReply)
    )
}
