//! Announcements: a message that an actor keeps delivered to each member of a group.
//!
//! A member forgets an announcer when its watch on the announcer ends. For a live announcer, that
//! happens only if a node is downed or stays unreachable, and either case ends the link between
//! the two nodes. The message is therefore repeated on each new link, as a watch itself is.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use super::{Group, GroupChange, TypedGroup};
use crate::backoff::Backoff;
use crate::codec::RemoteMessage;
use crate::node::actor::attachments::Background;
use crate::node::actor::effect_error::encode_payload;
use crate::node::{AskError, Context, EffectError, Handles, RemoteRef};
use crate::path::ActorPath;

/// The attachment of an announcing actor.
struct Announcement {
    _running: Background,
}

impl Context {
    /// Delivers `message` to each current and future member of `group`, until this actor stops or
    /// restarts. Use this method to stay registered with a [singleton](crate::singleton), whose
    /// state is lost in a failover.
    ///
    /// The message is sent as an ask with this actor as the sender, and is retried with a backoff
    /// of up to 5 s until the member replies. A refusal is a reply too, and replies are discarded.
    /// The message is sent again after a broken link, because a member that [watches](Self::watch)
    /// this actor may have been told of its termination. **The member's handler must therefore be
    /// idempotent.** Nothing is sent while the members and the links stay the same.
    ///
    /// Each run of a singleton is a new member, whereas an actor that
    /// [restarts](crate::Node::restarting) in place remains the same member.
    ///
    /// A later announcement to the same group replaces this one, and [`withdraw`](Self::withdraw)
    /// ends it. An announcement does not delay a shutdown.
    ///
    /// # Examples
    ///
    /// ```
    /// use tellwire::prelude::*;
    ///
    /// protocol! { Worker, trait WorkerActor { job: u64 } }
    /// protocol! { Manager, trait ManagerActor { enlist: TypedPath<Worker> } }
    ///
    /// fn on_start(cx: &mut Context) -> Result<(), BoxError> {
    ///     let manager = cx.group("manager").typed::<Manager>();
    ///     Ok(cx.announce(&manager, Worker::me(cx)?)?)
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`EffectError`] if the message cannot be encoded or exceeds 1 MiB, if this actor
    /// already announces to 1,024 other groups, or if this actor is an entity.
    pub fn announce<A: Handles<M>, M: RemoteMessage + Sync>(
        &mut self,
        group: &TypedGroup<A>,
        message: M,
    ) -> Result<(), EffectError> {
        encode_payload(self.core(), &message)?;
        // An actor at the limit had room for the announcement that it replaces.
        self.detach::<Announcement>(group.name());
        if self.count_attached::<Announcement>() >= MAX_ANNOUNCEMENTS {
            return Err(EffectError::TooMany { limit: MAX_ANNOUNCEMENTS });
        }
        let announcing =
            follow_members::<M, A::Reply>(group.untyped().clone(), self.path().clone(), message);
        let _running = self.run_in_background(announcing)?;
        self.attach(group.name(), Announcement { _running });
        Ok(())
    }

    /// Ends this actor's [announcement](Self::announce) to the group `name`, and its
    /// [presence](Self::present_as) in that group. The members are not notified.
    pub fn withdraw(&mut self, name: &str) {
        self.detach::<Announcement>(name);
        self.end_presence(name);
    }
}

/// Keeps the message delivered to each member, until the node stops.
async fn follow_members<M, R>(group: Group, sender: ActorPath, message: M)
where
    M: RemoteMessage + Sync,
    R: RemoteMessage,
{
    let core = &group.core;
    let mut changes = group.changes();
    let mut members = BTreeMap::<ActorPath, AbortHandle>::new();
    let mut deliveries = FuturesUnordered::new();
    loop {
        let change = tokio::select! { biased;
            Some(_aborted) = deliveries.next() => continue,
            change = changes.next() => change,
        };
        match change {
            Some(GroupChange::Joined(path)) => {
                let Ok((path, peer)) = core.locate(path) else { continue };
                let member = RemoteRef::new(Arc::clone(core), peer, path.clone()).sent_by(&sender);
                let (delivery, handle) = abortable(keep_delivered::<M, R>(member, &message));
                deliveries.push(delivery);
                members.insert(path, handle);
            }
            Some(GroupChange::Left(path)) => {
                if let Some(handle) = members.remove(&path) {
                    handle.abort();
                }
            }
            None => return,
        }
    }
}

/// Delivers the message to one member, once for each link to its node. Never returns.
async fn keep_delivered<M: RemoteMessage + Sync, R: RemoteMessage>(member: RemoteRef, message: &M) {
    let peer = member.peer();
    let mut rng = fastrand::Rng::with_seed(member.core().entropy.next_u64());
    let mut backoff = Backoff::new(FIRST_DELAY, MAX_DELAY);
    loop {
        if timeout(ASK_TIMEOUT, peer.connect()).await == Ok(true) {
            let linked = peer.linked.notified();
            let unlinked = peer.unlinked.notified();
            let delivery = async {
                // Boxed, so that an announcement at rest stays small.
                match Box::pin(member.ask::<M, R>(message, ASK_TIMEOUT)).await {
                    Ok(_) => backoff.reset(),
                    Err(error) => return report(&member, &error),
                }
                pending().await
            };
            tokio::select! { biased;
                () = linked => {}
                () = unlinked => {}
                () = delivery => {}
            }
        }
        sleep(backoff.next_jittered(&mut rng)).await;
    }
}

fn report(member: &RemoteRef, error: &AskError) {
    if let Some(held_back) = member.core().log.admit() {
        tracing::warn!(%member, %error, held_back, "announcement failed and will be retried");
    }
}

/// The maximum number of groups to which one actor announces.
const MAX_ANNOUNCEMENTS: usize = 1_024;
/// The timeout of one attempt. A broken link ends an attempt earlier.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before the first retry, which also keeps a flapping link from causing a flood.
const FIRST_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(5);
