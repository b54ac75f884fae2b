//! Scatter-gather: an ask to every member of a group, with one result for each member.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::time::timeout_at;

use super::topic::GroupMember;
use super::view::View;
use super::{Group, RouteAskError, balance};
use crate::codec::RemoteMessage;
use crate::node::AskError;
use crate::node::clock::{deadline_after, now};
use crate::path::ActorPath;
use crate::service::first_contact::FirstContact;

/// The path of each member of a group, in sorted order, with the member's reply or the reason why
/// there is none. [`Group::ask_all`] returns this list.
pub type Replies<R> = Vec<(ActorPath, Result<R, AskError>)>;

impl Group {
    /// Sends a message to all [members](Self::members) concurrently, and returns one result for
    /// each member. An empty group yields an empty list.
    ///
    /// The timeout `wait` applies to the whole call. A member that fails or is late gets an error
    /// in the list, and does not affect the other members. No ask is retried. Each member costs one
    /// ask, which counts against the limits of the outbox for the member's node.
    ///
    /// # Examples
    ///
    /// ```standalone_crate
    /// # use std::time::Duration;
    /// # use tellwire::{Node, node::Context};
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder("Photos").listen("tcp://127.0.0.1:0").start().await?;
    /// let workers = node.group("thumbnailers");
    /// for path in ["/user/a", "/user/b"] {
    ///     node.spawn(path, async |size: u32, cx: &mut Context| cx.reply(&(size / 10)))?;
    ///     workers.join(path)?;
    /// }
    /// let replies = workers.ask_all::<u32, u32>(&1_000, Duration::from_secs(1)).await?;
    /// assert_eq!(replies.len(), 2);
    /// for (_member, reply) in replies {
    ///     assert_eq!(reply?, 100);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future cancels the asks, but members may still
    /// process the message.
    ///
    /// # Errors
    ///
    /// Returns [`RouteAskError`] if the members are unknown, because this node has not reached its
    /// cluster before the timeout or has stopped first. Nothing was sent.
    pub async fn ask_all<M, R>(
        &self,
        message: &M,
        wait: Duration,
    ) -> Result<Replies<R>, RouteAskError>
    where
        M: RemoteMessage,
        R: RemoteMessage,
    {
        let deadline = deadline_after(wait);
        let view = self.complete_view(deadline).await?;
        let remaining = deadline.saturating_duration_since(now());
        let mut asks = Vec::with_capacity(view.members.len());
        for member in view.members.iter() {
            asks.push(self.ask_member(Arc::clone(member), message, remaining, wait));
        }
        Ok(join_all(asks).await)
    }

    /// Returns the members, once they are known and earlier tells to them have been sent.
    pub(super) async fn complete_view(
        &self,
        deadline: Instant,
    ) -> Result<Arc<View>, RouteAskError> {
        if self.is_starting() {
            balance::wait_for_contact(self, deadline).await?;
        }
        if self.view().members.is_empty() {
            balance::wait_for_sync(self, deadline).await;
        }
        drop(timeout_at(deadline.into(), self.topic.pending.wait_until_empty()).await);
        let view = self.view();
        match FirstContact::missing(&self.core) {
            Some(why) if view.members.is_empty() => Err(RouteAskError::NoContact { why }),
            _ => Ok(view),
        }
    }

    async fn ask_member<M: RemoteMessage, R: RemoteMessage>(
        &self,
        member: Arc<GroupMember>,
        message: &M,
        remaining: Duration,
        wait: Duration,
    ) -> (ActorPath, Result<R, AskError>) {
        let asking = member.track_ask();
        let result = match balance::ask_one(self, asking.member(), message, remaining).await {
            // Report the caller's full timeout.
            Err(AskError::Timeout(_)) => Err(AskError::Timeout(wait)),
            result => result,
        };
        (asking.member().path.clone(), result)
    }
}
