//! Load shedding for custom mailboxes.

use std::sync::{Arc, Weak};

use super::core::Core;
use super::diagnostics::OverloadReports;
use super::peer::reply_to::shedding::{Shedding, Verdict};
use super::{Node, ReplyTo};
use crate::event::Reason;
use crate::path::ActorPath;

/// Decides which asks an overloaded actor with a custom [`Mailbox`](super::Mailbox) refuses, by the
/// rule of the built-in actors and entities.
///
/// Once most asks have missed their timeouts for a whole timeout, and for at least a second, each
/// ask that has waited for a quarter of its timeout is refused. The setting
/// [`shed_asks`](crate::settings::InboundSettings::shed_asks) applies.
///
/// # Examples
///
/// ```
/// use tellwire::node::{Delivery, LoadShedder};
/// use tokio::sync::mpsc::Receiver;
///
/// async fn serve(mut mailbox: Receiver<Delivery<u64>>, mut shedder: LoadShedder) {
///     while let Some(Delivery { message, envelope, .. }) = mailbox.recv().await {
///         if let Some(mut ask) = envelope.reply {
///             match shedder.check(&mut ask, mailbox.len()) {
///                 Ok(()) => drop(ask.reply(&(message + 1))),
///                 Err(reason) => ask.fail(reason),
///             }
///         }
///         if mailbox.is_empty() {
///             shedder.reset();
///         }
///     }
/// }
/// ```
pub struct LoadShedder {
    core: Weak<Core>,
    path: ActorPath,
    is_enabled: bool,
    shedding: Shedding,
    reports: OverloadReports,
}

debug_by!(LoadShedder, |shedder| path: shedder.path);

impl LoadShedder {
    /// Creates the shedder for one queue. The diagnostic `actor.overloaded` names `path`.
    #[must_use]
    pub fn new(node: &Node, path: ActorPath) -> Self {
        Self {
            core: Arc::downgrade(node.core()),
            path,
            is_enabled: node.core().settings.inbound.shed_asks,
            shedding: Shedding::default(),
            reports: OverloadReports::default(),
        }
    }

    /// Checks an ask immediately before its handler starts. `queued` is the length of the queue.
    ///
    /// # Errors
    ///
    /// Returns the reason with which to fail the ask: [`Reason::MailboxFull`] if the ask is shed,
    /// and [`Reason::Expired`] or [`Reason::Cancelled`] if its caller has stopped waiting.
    pub fn check(&mut self, ask: &mut ReplyTo, queued: usize) -> Result<(), Reason> {
        if self.shedding.is_clear_for(ask) {
            return Ok(());
        }
        match self.shedding.judge(ask, self.is_enabled) {
            Verdict::Run => Ok(()),
            Verdict::Skip => Err(ask.skip_reason().unwrap_or(Reason::Cancelled)),
            Verdict::Shed => {
                if let Some(core) = self.core.upgrade() {
                    self.reports.report(core.diagnostics(), &self.path, || queued);
                }
                Err(Reason::MailboxFull)
            }
        }
    }

    /// Records that the queue is empty, which ends the shedding.
    pub fn reset(&mut self) {
        self.shedding.reset();
    }
}
