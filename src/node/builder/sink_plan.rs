//! The choice of the sink that receives a node's tells.

use std::sync::Arc;

use super::{NodeBuilder, StartError};
use crate::node::core::CustomSink;
use crate::node::mailbox::directory::Directory;
use crate::node::mailbox::sink::RemoteMessageSink;

/// The custom sinks that a builder has been given.
#[derive(Default)]
pub(super) struct SinkPlan {
    replacement: Option<Arc<dyn RemoteMessageSink>>,
    wrappers: Vec<Wrap>,
}

type Wrap = Box<dyn FnOnce(Arc<Directory>) -> Arc<dyn RemoteMessageSink> + Send>;

impl NodeBuilder {
    /// Delivers incoming tells to a custom sink instead of the actor directory. No actors can be
    /// registered on such a node; to keep them, use [`wrap_sink`](Self::wrap_sink).
    pub fn sink(mut self, sink: impl RemoteMessageSink) -> Self {
        self.sinks.replacement = Some(Arc::new(sink));
        self
    }

    /// Puts a sink in front of the actor directory, for example to audit, filter or redirect
    /// messages. `wrap` receives the directory, to which the sink passes the tells that it accepts.
    ///
    /// The sink may change the target, the wire name, the payload, the key and the sender. Access
    /// rules and backpressure still apply to the peer that has sent the tell. Once the directory
    /// has accepted a tell, the result of the sink has no effect.
    ///
    /// A node with a wrapper delivers tells one by one instead of in batches, and decodes large
    /// messages on the task that reads the link. A node has one custom sink, so
    /// [`start`](Self::start) fails if another was set.
    ///
    /// # What the sink does not see
    ///
    /// The sink sees the tells and asks to actors and entities, also from its own node. It does not
    /// see timers, notices of a death watch, journal records, stored messages such as posts and
    /// reminders, or the traffic of services, which includes all paths under `/system/`.
    /// Tells that move with their entity's queue have passed only the sink of the earlier host.
    ///
    /// An `ask_once`, a read and an edit of an entity arrive in an envelope with a manifest that
    /// starts with `tellwire.`, which hides the message inside. A message that another host
    /// forwards has that host as its peer. To authorize messages, therefore, allow known wire names
    /// instead of denying some, and restrict the peers with `only_from`.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use tellwire::event::Reason;
    /// use tellwire::node::{DeliverError, InboundTell, RemoteMessageSink};
    /// use tellwire::prelude::*;
    ///
    /// /// Refuses large amounts.
    /// struct Limit<S>(S);
    ///
    /// impl<S: RemoteMessageSink> RemoteMessageSink for Limit<S> {
    ///     fn deliver(&self, tell: InboundTell<'_>) -> Result<(), DeliverError> {
    ///         if tell.decode::<u64>()? > 100 {
    ///             return Err(Reason::SinkRefused.into());
    ///         }
    ///         self.0.deliver(tell)
    ///     }
    /// }
    ///
    /// # #[tokio::main] async fn main() -> Result<(), BoxError> {
    /// let node = Node::builder("Bank").listen("127.0.0.1:0").wrap_sink(Limit).start().await?;
    /// node.spawn("/user/pay", async |cents: u64, cx: &mut Context| cx.reply(&cents))?;
    ///
    /// let pay = node.resolve("/user/pay")?;
    /// let timeout = Duration::from_secs(30);
    /// assert_eq!(pay.ask::<u64, u64>(&70, timeout).await?, 70);
    /// assert!(pay.ask::<u64, u64>(&700, timeout).await.is_err());
    /// # Ok(()) }
    /// ```
    pub fn wrap_sink<S: RemoteMessageSink>(
        mut self,
        wrap: impl FnOnce(Arc<Directory>) -> S + Send + 'static,
    ) -> Self {
        self.sinks.wrappers.push(Box::new(|directory| Arc::new(wrap(directory))));
        self
    }
}

impl SinkPlan {
    /// Creates the custom sink, if any. Ignoring one of two sinks could skip an authorization.
    pub(super) fn build(
        mut self,
        directory: &Arc<Directory>,
    ) -> Result<Option<CustomSink>, StartError> {
        let wrap = self.wrappers.pop();
        if !self.wrappers.is_empty() || wrap.is_some() && self.replacement.is_some() {
            return Err(StartError::SeveralSinks);
        }
        if let Some(sink) = self.replacement {
            return Ok(Some(CustomSink { sink, wraps_directory: false }));
        }
        let wrapper = wrap.map(|wrap| wrap(Arc::clone(directory)));
        #[cfg(tellwire_ci)]
        let wrapper = wrapper.or_else(|| identity_for_tests(directory));
        Ok(wrapper.map(|sink| CustomSink { sink, wraps_directory: true }))
    }
}

/// Lets any test run with a wrapper that changes nothing, which must not change its result.
///
/// Only `.ci/rustc` sets `tellwire_ci`, so no application reads the variable.
#[cfg(tellwire_ci)]
fn identity_for_tests(directory: &Arc<Directory>) -> Option<Arc<dyn RemoteMessageSink>> {
    std::env::var_os("TELLWIRE_TEST_WRAP_SINK")?;
    Some(Arc::<Directory>::clone(directory))
}
