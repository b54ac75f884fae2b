//! Service hooks: the interface through which a service integrates with its node.
//!
//! A service is a value that exists once per node (see [`Node::service`]). A service can receive
//! its own messages, be notified of each actor that stops, and run work before the node leaves its
//! cluster. Built-in services use the same hooks as user-defined services.

use std::future::Future;
use std::marker::PhantomData;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::codec::{CodecEntry, RemoteMessage};
use crate::node::Node;
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::mailbox::access::Peers;
use crate::node::mailbox::route::{Acceptor, acceptor};
use crate::node::mailbox::services::{LeaveFuture, LeaveHook, StartedService};
use crate::node::mailbox::{Delivery, Mailbox, Refused};
use crate::node::peer::reply_to::ReplyTo;
use crate::path::ActorPath;

/// The description of a built-in service that starts with the node.
pub(crate) struct ServicePlan {
    /// The path of the service on each node, if peers send it messages.
    pub(crate) path: Option<&'static str>,
    /// The service's own message types.
    pub(crate) codecs: &'static [CodecEntry],
    /// The peers that may send these message types, to any path.
    pub(crate) allowed_senders: Peers,
    /// Starts the service, and returns the acceptor for its messages, as created by
    /// [`service_acceptor`].
    pub(crate) start: StartFn,
}

type StartFn = fn(&Arc<Core>, &Cluster) -> Option<Box<dyn Acceptor>>;

/// A notification that a local actor has stopped and released its path.
#[derive(Debug)]
#[non_exhaustive]
pub struct ActorEnd<'a> {
    /// The actor's local path, such as `/user/cart`.
    pub path: &'a str,
    /// Whether the actor stopped because of a panic.
    pub has_panicked: bool,
}

impl Node {
    /// Registers a callback for each local actor that stops. The callback must not block.
    ///
    /// The callback stays registered for the lifetime of the node, so register it where the
    /// [service](Self::service) is created. If the callback needs the node, capture a
    /// [`WeakNode`](crate::node::WeakNode).
    ///
    /// # Examples
    ///
    /// ```standalone_crate
    /// use std::sync::atomic::{AtomicU64, Ordering};
    /// use tellwire::Node;
    ///
    /// static PANICS: AtomicU64 = AtomicU64::new(0);
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await?;
    /// node.on_actor_end(|end| {
    ///     PANICS.fetch_add(u64::from(end.has_panicked), Ordering::Relaxed);
    /// });
    /// # Ok(()) }
    /// ```
    pub fn on_actor_end(&self, callback: impl Fn(&ActorEnd<'_>) + Send + Sync + 'static) {
        self.core().directory.services().on_end(Arc::new(move |registered, has_panicked| {
            callback(&ActorEnd { path: registered.local(), has_panicked });
        }));
    }

    /// Registers work to run before this node leaves its cluster, including during a shutdown.
    ///
    /// Use this hook to hand over data that only this node has. All actors are still running at
    /// that point.
    ///
    /// All registered work shares a time limit: 5/8 of the shutdown deadline, or half of
    /// `cluster.leave_timeout`. Work that exceeds the limit or panics is logged, and `in_time` is
    /// `false` in the [shutdown report](crate::node::ShutdownReport).
    ///
    /// A node that is not in a cluster skips the work, because there is no member to hand anything
    /// to. The work runs again if a shutdown starts before the node has left. As with
    /// [`on_actor_end`](Self::on_actor_end), the hook stays registered for the lifetime of the
    /// node.
    ///
    /// # Examples
    ///
    /// ```standalone_crate
    /// use tellwire::Node;
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = Node::builder("Shop").listen("tcp://127.0.0.1:0").start().await?;
    /// node.before_leaving(|_time_limit| async { println!("handing off local data") });
    /// # Ok(()) }
    /// ```
    pub fn before_leaving<F>(&self, work: impl Fn(Duration) -> F + Send + Sync + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let work = move |time_limit| -> LeaveFuture { Box::pin(work(time_limit)) };
        self.core().directory.services().on_handoff(Arc::new(work));
    }
}

/// Starts the services of a node.
pub(super) fn start_services(core: &Arc<Core>, cluster: &Cluster, plans: &[ServicePlan]) {
    let start = |plan: &ServicePlan| StartedService {
        path: plan.path,
        codecs: plan.codecs,
        allowed_peers: plan.allowed_senders.clone(),
        acceptor: (plan.start)(core, cluster),
    };
    core.directory.services().init(plans.iter().map(start).collect());
}

/// Registers a service's handover of data that only this node has.
///
/// The handover starts as soon as the node begins to leave, while all actors are still running and
/// peers are still admitted.
#[cfg(feature = "entities")]
pub(crate) fn on_handover<S, F>(core: &Core, service: &Arc<S>, hand_over: fn(Arc<S>, Duration) -> F)
where
    S: Send + Sync + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    core.directory.services().on_handoff(weak_hook(service, hand_over));
}

/// Records for the shutdown report that a service could not complete its handover.
#[cfg(feature = "entities")]
pub(crate) fn mark_handover_incomplete(core: &Core) {
    core.directory.services().mark_handoff_failed();
}

/// Passes each message of type `M` to a service, together with its sender.
///
/// The acceptor lives as long as the core, and services hold handles to the core. To avoid a cycle,
/// the acceptor refers to the service weakly; the node's type map must own the service.
pub(crate) fn service_acceptor<S, M>(
    service: &Arc<S>,
    handler: ServiceHandler<S, M>,
) -> Option<Box<dyn Acceptor>>
where
    S: Send + Sync + 'static,
    M: RemoteMessage,
{
    let service = Arc::downgrade(service);
    Some(acceptor::<M>(Arc::new(ServiceMailbox { service, handler, message: PhantomData })))
}

/// Registers a service callback for each actor registration that ends. The callback receives the
/// registration's number and whether the actor panicked.
pub(crate) fn on_end<S: Send + Sync + 'static>(
    core: &Core,
    service: &Arc<S>,
    callback: fn(&Arc<S>, u64, bool),
) {
    let service = Arc::downgrade(service);
    core.directory.services().on_end(Arc::new(move |registered, has_panicked| {
        if let Some(service) = service.upgrade() {
            callback(&service, registered.number, has_panicked);
        }
    }));
}

/// Registers work that a service runs before its node leaves the cluster.
pub(crate) fn before_leaving<S, F>(core: &Core, service: &Arc<S>, work: fn(Arc<S>, Duration) -> F)
where
    S: Send + Sync + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    core.directory.services().before_leaving(weak_hook(service, work));
}

fn weak_hook<S, F>(service: &Arc<S>, work: fn(Arc<S>, Duration) -> F) -> Arc<LeaveHook>
where
    S: Send + Sync + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let service = Arc::downgrade(service);
    Arc::new(move |time_limit| {
        let future = service.upgrade().map(|service| work(service, time_limit));
        Box::pin(async move {
            if let Some(future) = future {
                future.await;
            }
        })
    })
}

/// A service's message handler. The handler receives the message, the sender's path and, for an
/// ask, the reply handle.
type ServiceHandler<S, M> = fn(&Arc<S>, M, &ActorPath, Option<ReplyTo>);

struct ServiceMailbox<S, M> {
    service: Weak<S>,
    handler: ServiceHandler<S, M>,
    message: PhantomData<fn(M)>,
}

impl<S: Send + Sync + 'static, M: RemoteMessage> Mailbox<M> for ServiceMailbox<S, M> {
    fn try_deliver(&self, delivery: Delivery<M>) -> Result<(), Refused<M>> {
        let Delivery { message, envelope } = delivery;
        // Drop a message without a sender: it cannot be answered, and services always name their
        // sender.
        if let Some((service, from)) = self.service.upgrade().zip(envelope.sender.as_ref()) {
            (self.handler)(&service, message, from, envelope.reply);
        }
        Ok(())
    }
}
