//! The diagnostic for an internal message that exceeds a peer's limit and cannot be divided.

use std::fmt::Display;

use crate::address::Address;
use crate::diagnostic::{Code, Diagnostic};
use crate::event::Reason;
use crate::node::core::Core;
use crate::node::peer::Peer;
use crate::node::{AskError, TellError};

/// Returns the size of the largest message for `peer`. Until a link is up, the result is this
/// node's own limit.
pub(super) fn limit_for(core: &Core, peer: &Address) -> usize {
    core.peers.view(peer, Peer::max_message).unwrap_or(core.settings.inbound.max_message)
}

/// Returns whether an ask failed because the request or the reply was too large.
pub(super) fn is_too_large(error: &AskError) -> bool {
    matches!(error, AskError::Tell(TellError::TooLarge { .. }) | AskError::Failed(Reason::TooLarge))
}

/// Reports that `what` cannot be sent to `peer`.
pub(super) fn report(core: &Core, peer: &Address, what: impl Display) {
    let limit = limit_for(core, peer);
    let message = format!(
        "does not receive data that exceeds {limit} bytes; raise `inbound.max_message` on that \
         node and on {}",
        core.address()
    );
    let problem = Diagnostic::new(Code::MessageInternalTooLarge, peer, message);
    core.diagnostics().report(problem.with_detail(what));
}

/// Reports an entry of the shared state table. The names of internal states start with a null
/// character.
pub(super) fn report_entry(core: &Core, peer: &Address, state: &str, key: &str) {
    let what = match state.strip_prefix('\0') {
        Some(internal) => format!("the entry `{key}` of `{internal}`"),
        None => format!("an entry of the shared state `{state}`"),
    };
    report(core, peer, what);
}
