//! Classifies failed asks, to decide whether they may be retried with another receiver.

use super::AskAnyError;
use crate::event::Reason;
use crate::node::AskError;

/// Why a try of an ask has failed that may have been done all the same, if one has.
#[derive(Default)]
pub(in crate::service) struct LostAsk(Option<AskError>);

impl LostAsk {
    pub(in crate::service) fn note(&mut self, why: &AskError) {
        if why.may_have_run() {
            self.0 = Some(why.clone());
        }
    }

    /// Returns why the last try has failed, unless that would say that none was done.
    pub(in crate::service) fn or(&mut self, last: AskAnyError) -> AskAnyError {
        self.0.take().filter(|_| !last.may_have_run()).map_or(last, AskAnyError::Ask)
    }
}

/// Returns whether an ask has failed because the member is not there any more.
pub(in crate::service) fn is_of_the_gone(why: &AskError) -> bool {
    match why {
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

/// Returns whether the member may have handled an ask that has failed so.
pub(in crate::service) fn may_have_begun(why: &AskError) -> bool {
    use Reason::{LinkLost, NewIncarnation, NoReply};
    matches!(
        why,
        AskError::Unreached { .. } | AskError::Failed(LinkLost | NewIncarnation | NoReply)
    )
}
