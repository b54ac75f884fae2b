//! The diagnostic for an internal message that exceeds a peer's limit and cannot be divided.
//!
//! Between two nodes, the smaller `inbound.max_message` applies, also to the messages of services.
//!
//! | Message | How it fits | What cannot be divided |
//! |---|---|---|
//! | Shared state, which also carries groups, singletons and the shards of hosts | Lists of entries and hashes are halved until they fit. Below about 2.3 KiB, placeholders replace some bucket checksums, and those buckets are compared by their hashes. | An entry is skipped, and `when_ready` does not wait for it. A host's entry takes up to 3 bytes per shard and 11 per epoch. |
//! | Catalog | Pages take half of the limit. | An entry is skipped. |
//! | Shard commands, and requests to hold shards | The shards are divided among several messages. | |
//! | A member's report of its shards | The coordinator fetches a large report in pages. | The whole report, if either node's release lacks these pages. |
//! | Handoff | The list of shards takes an eighth of the limit, and the states of a part take half. | A state keeps its shard on the old host. |
//! | Journal batches and syncs | A batch is halved, and an exchange is sized for the limit. | A record stalls its follower or fails the sync, with an error. |
//! | Streams | Batches are sized for the limit. | An item fails its `send`. |
//! | Watches, claims of singletons, hints | Each has one name, path or key. | |
//! | Gossip and the roster | These frames may exceed the limit by 64 KiB. | |
//! | Admin queries | A page of states omits large states. | Any other response fails its query. |
//!
//! The sender reports a skipped entry, an undeliverable report or a state that cannot move as
//! `message.internal_too_large`. The diagnostic ends a minute after the last attempt.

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
