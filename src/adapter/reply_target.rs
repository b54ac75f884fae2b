//! Reply target: the destination of the value returned by a framework actor's handler.

use std::sync::Arc;

use super::send_reply;
use crate::codec::RemoteMessage;
use crate::event::OneLine;
use crate::node::core::Core;
use crate::node::{Context, ReplyTo};
use crate::path::ActorPath;

/// The destination of the reply to a message.
pub(super) enum ReplyTarget {
    /// The caller of an ask, or the journal that delivered the record.
    Asker(ReplyTo),
    /// The message was a tell, so the reply is discarded and an error is logged.
    Log { node: Arc<Core>, path: ActorPath, manifest: &'static str },
}

impl ReplyTarget {
    /// Returns the reply target for a message of type `M`.
    pub(super) fn new<M: RemoteMessage>(asker: Option<ReplyTo>, cx: &Context) -> Self {
        let log = || Self::Log {
            node: Arc::clone(cx.core()),
            path: cx.path().clone(),
            manifest: M::MANIFEST,
        };
        asker.map_or_else(log, Self::Asker)
    }

    /// Sends the reply to the caller. For a tell, logs the reply if the reply is an error.
    pub(super) fn reply<R: RemoteMessage>(self, reply: &R) {
        match self {
            Self::Asker(asker) => send_reply(asker, reply),
            Self::Log { node, path, manifest } if R::IS_FAILURE(reply) => {
                if let Some(held_back) = node.log.admit() {
                    // Avoid `Debug`, which could expose the message's contents.
                    let error = R::WORDS(reply).map(|text| tracing::field::display(OneLine(text)));
                    tracing::warn!(
                        %path, manifest, error, held_back,
                        "actor returned an error for a tell"
                    );
                }
            }
            Self::Log { .. } => {}
        }
    }

    /// Returns whether the message is a record delivered by a journal.
    #[cfg(feature = "kameo")]
    pub(super) fn is_journal(&self) -> bool {
        matches!(self, Self::Asker(asker) if asker.callback().is_some())
    }

    /// Fails the ask with `reason`. Does nothing for a tell.
    #[cfg(any(feature = "actix", feature = "kameo"))]
    pub(super) fn fail(self, reason: crate::event::Reason) {
        if let Self::Asker(asker) = self {
            asker.fail(reason);
        }
    }
}
