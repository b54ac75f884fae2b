//! Framework adapters, which register actors of other frameworks on a node. Each adapter has its
//! own Cargo feature and module.
//!
//! This module belongs to layer 6. When an adapted actor terminates, its path is released and its
//! [watchers](crate::RemoteRef::watch) are notified.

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
