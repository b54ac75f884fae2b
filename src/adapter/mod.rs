//! Framework adapters, which register actors of other frameworks on a node. Each adapter has its
//! own Cargo feature and module.
//!
//! # Errors
//!
//! When a handler returns `Err` for a tell, the adapter logs a warning, with the error's text if
//! the type implements `Display`. A failing journal follower is reported with the same text. A
//! caller is notified immediately if the handler panics or drops the reply.
//!
//! # Starting
//!
//! A kameo or ractor actor receives no message before it has started. If the first `on_start` of a
//! kameo actor fails and ends the actor, the error is logged. For a supervised restart, kameo
//! reveals the error only when the supervisor gives up, and the adapter can miss the error if the
//! start took less than a second, so log errors in `on_start` itself. ractor returns a `pre_start`
//! error only to the spawner, so the adapter logs that error only for `adapter::ractor::spawn`.
//! actix has no start errors.
//!
//! # Stopping and supervision
//!
//! When an adapted actor terminates, its path is released, its [watchers](crate::RemoteRef::watch)
//! are notified, and the messages that tellwire still holds become dead letters. Messages in the
//! framework's mailbox are lost silently: up to `capacity` for ractor and actix, and up to the
//! mailbox size for kameo (64 by default, unlimited if unbounded).
//!
//! An actor that a kameo or actix supervisor restarts keeps its path, and watchers learn how its
//! last run ended.
//!
//! # Shutdown
//!
//! `Node::shutdown` waits for adapted actors, and its report counts unhandled messages. The
//! remainder of a framework's mailbox becomes a single local dead letter with a count; the senders
//! are not notified. For an unbounded kameo mailbox, the count may include up to 15 handled
//! messages, or more after a restart. A tell counts as handled when its handler returns, so tasks
//! that the handler starts, such as with kameo's `ctx.spawn`, are neither awaited nor counted.
//!
//! # Singletons
//!
//! The node stops the actor at the end of a run, after the actor has drained its mailbox. Do not
//! supervise the actor, because the node restarts singletons itself.
//!
//! - An actix actor cannot be stopped from outside, and lives as long as it has intervals or any
//!   address to the actor exists.
//! - A kameo or ractor actor joins the singleton's group only after starting. Tells wait for up to
//!   30 s.
//! - Messages in the framework's mailbox at a panic are lost without a dead letter.
//! - If `on_start` of a kameo actor fails, the log and `explain` give the error. For ractor and
//!   actix, they can only report that the run ended within a second.

#[cfg(feature = "actix")]
pub mod actix;
mod bridge;
#[cfg(feature = "entities")]
mod entities;
#[cfg(any(feature = "actix", feature = "ractor", feature = "tower"))]
mod in_flight;
#[cfg(feature = "kameo")]
pub mod kameo;
#[cfg(feature = "ractor")]
pub mod ractor;
#[cfg(any(feature = "actix", feature = "kameo", feature = "ractor"))]
mod reply_target;
#[cfg(feature = "tower")]
pub mod tower;

#[cfg(feature = "actix")]
pub use self::actix::actix;
#[cfg(feature = "entities")]
pub use self::entities::{EntitiesOf, EntityActor, Passed, Resident, entities};
#[cfg(feature = "kameo")]
pub use self::kameo::kameo;
#[cfg(feature = "ractor")]
pub use self::ractor::ractor;
#[cfg(feature = "tower")]
pub use self::tower::tower;

#[cfg(any(feature = "actix", feature = "kameo", feature = "ractor"))]
use self::reply_target::ReplyTarget;
use crate::codec::RemoteMessage;
use crate::node::ReplyTo;

/// Sends `reply` to the caller of an ask, and logs a failure at debug level.
fn send_reply<R: RemoteMessage>(asker: ReplyTo, reply: &R) {
    if let Err(error) = asker.reply(reply) {
        // Omit the error's text, which may quote the reply.
        tracing::debug!(manifest = R::MANIFEST, reason = %error.reason(), "failed to send reply");
    }
}

/// Returns whether a turn must include the reply, because the commit of the turn consumes a stored
/// message or contains a stored reply.
#[cfg(any(feature = "entities", feature = "ractor"))]
fn is_stored(asker: &ReplyTo) -> bool {
    #[cfg(feature = "entities")]
    if asker.is_recording() {
        return true;
    }
    asker.is_journal_delivery()
}
