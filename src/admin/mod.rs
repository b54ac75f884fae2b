//! Admin service: lets operators inspect a running node's members, problems and lost messages, and
//! send commands.
//!
//! This module belongs to layer 6. A node serves requests at `/system/admin` if the service is
//! enabled on its [builder](crate::node::NodeBuilder::admin). The `tellwire` command-line tool, the
//! dashboard and applications all use the service through [`Admin`].
//!
//! ```text
//! tellwire members ─▶ /system/admin ── forwarded query ─▶ /system/admin of another member
//!                                                               ▲
//! browser ─▶ a node's dashboard ────────────────────────────────┘
//! ```
//!
//! Requests and responses are JSON in messages of type `String`, so that nodes of different
//! versions can exchange the fields that both versions know.

mod buffer;
mod capture;
mod client;
mod diagnostics;
#[cfg(feature = "entities")]
mod entities;
#[cfg(not(feature = "entities"))]
#[path = "no_entities.rs"]
mod entities;
mod error;
mod forward;
mod handlers;
mod history;
mod ignored_keys;
mod join;
#[cfg(feature = "store")]
mod journals;
#[cfg(not(feature = "store"))]
#[path = "no_journals.rs"]
mod journals;
#[cfg(any(feature = "metrics", feature = "page"))]
mod metrics;
#[cfg(feature = "metrics")]
mod metrics_export;
#[cfg(feature = "page")]
mod page;
mod primitive_json;
mod query;
mod quota;
mod recording;
mod report;
mod states;
#[cfg(feature = "entities")]
mod stored_messages;
#[cfg(not(feature = "entities"))]
#[path = "no_stored_messages.rs"]
mod stored_messages;
mod unresponsive;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

#[doc(hidden)]
pub use self::client::probe_system;
pub use self::client::{Admin, FindError, find_system};
#[doc(hidden)]
#[cfg(feature = "entities")]
pub use self::entities::entity_at;
#[doc(hidden)]
pub use self::error::lacks_entity_key;
pub use self::error::{AdminError, AdminErrorKind};
pub use self::recording::{Direction, MessageKind, RecordedMessage, Recording, RecordingHead};
pub use self::report::{
    BusyKeyReport, Counts, DowningReport, EntitiesReport, GroupReport, LinkReport, MemberReport,
    NodeReport, ParkedReport, PendingReport, Recent, RecentEntry, StoredCounts,
};
pub use self::states::{
    ListedRow, ListedState, RowFilter, RowListing, StateFilter, StateListing, StateReport,
    StateText,
};

use self::forward::forward_query;
use self::handlers::handle_query;
use self::history::History;
use self::query::{MAX_QUERY_BYTES, PATH, Query, QueryRequest};
use self::quota::{Permit, RequestQuota};
use crate::address::Address;
use crate::event::Reason;
use crate::node::{
    Delivery, Mailbox, Node, NodeBuilder, Peers, Refused, RegisterError, ReplyTo, WeakNode,
};

impl NodeBuilder {
    /// Enables the admin service, which answers operators' queries and accepts a few commands, such
    /// as leaving the cluster.
    ///
    /// `from` selects the allowed callers. [`Peers::Trusted`] allows members, authenticated nodes,
    /// and programs on this machine.
    ///
    /// A caller that may query one member can also query every other member through it, provided
    /// that the other member accepts requests from members.
    ///
    /// ```no_run
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// use tellwire::{Node, node::Peers};
    ///
    /// let builder = Node::builder("Shop").listen("tcp://127.0.0.1:2551");
    /// let shop = builder.admin(Peers::Trusted).start().await?;
    /// # Ok(()) }
    /// ```
    pub fn admin(self, from: Peers) -> Self {
        self.before_opening(|node| Ok(serve(node, from)?))
    }
}

fn serve(node: &Node, from: Peers) -> Result<(), RegisterError> {
    History::of(node);
    let [immediate, long_running] = [(); 2].map(|()| RequestQuota::new(MAX_CONCURRENT_REQUESTS));
    let mailbox = AdminMailbox { node: node.downgrade(), immediate, long_running };
    node.registration(PATH).accept::<String, _>(mailbox).only_from(from).register().map(drop)
}

/// The mailbox of the admin service, which spawns a task for each request.
struct AdminMailbox {
    node: WeakNode,
    immediate: Arc<RequestQuota>,
    /// The quota for long-running requests, kept separate so that they cannot exhaust the quota of
    /// immediate requests.
    long_running: Arc<RequestQuota>,
}

/// A parsed request for which quota has been reserved.
struct AdmittedRequest {
    /// The member to which the request is forwarded, or `None` if this node executes the request.
    target: Option<Address>,
    request: QueryRequest,
    permit: Permit,
}

impl Mailbox<String> for AdminMailbox {
    fn try_deliver(&self, delivery: Delivery<String>) -> Result<(), Refused<String>> {
        let (Some(asker), Some(node)) = (delivery.envelope.reply, self.node.upgrade()) else {
            // Ignore a tell, because there is no caller to answer.
            return Ok(());
        };
        match self.admit(&delivery.message, &node, &asker.describe_caller()) {
            Ok(admitted) => {
                node.core().tasks.spawn(handle_request(self.node.clone(), admitted, asker))
            }
            Err(error) => asker.fail_with(error),
        }
        Ok(())
    }
}

impl AdminMailbox {
    /// Parses a request and reserves quota for the request, or returns an error message.
    fn admit(&self, json: &str, node: &Node, caller: &str) -> Result<AdmittedRequest, String> {
        let (target, mut request) = QueryRequest::parse(json, &node.address())?;
        let target = match (target, &mut request.question) {
            (None, Query::States(request)) => request.route(node),
            (target, _) => target,
        };
        let quota =
            if request.question.is_long_poll() { &self.long_running } else { &self.immediate };
        // A forwarded request counts double. The target member charges the request to this node's
        // quota, and a single caller must not be able to exhaust this quota.
        let count = if target.is_some() { 2 } else { 1 };
        // A large state counts as several requests, so that the quota also bounds memory.
        let count = count * json.len().div_ceil(MAX_QUERY_BYTES);
        let permit = quota
            .try_acquire(caller, count)
            .ok_or("too many pending admin requests; try again later");
        Ok(AdmittedRequest { target, request, permit: permit? })
    }
}

/// Executes or forwards a request, sends the response, and then releases the request's quota.
async fn handle_request(node: WeakNode, admitted: AdmittedRequest, asker: ReplyTo) {
    let AdmittedRequest { target, request, permit } = admitted;
    let caller = request.describe_caller(asker.describe_caller());
    let query = request.question;
    let is_leave = matches!(query, Query::Leave);
    let returns_state = matches!(&query, Query::States(request) if request.returns_state());
    let result = match target {
        // Keep waiting even if the caller has gone, because the target member still holds the
        // request.
        Some(member) => tokio::select! { biased;
            result = forward_query(&node, &member, &query, &caller) => result,
            () = wait_for_shutdown(&node), if query.is_long_poll() => {
                if !is_leave {
                    return asker.fail(Reason::NodeStopped);
                }
                Err(FORWARDER_SHUTTING_DOWN.to_owned())
            }
        },
        None if query.is_long_poll() => tokio::select! { biased;
            result = handle_query(&node, query, &caller) => result,
            () = wait_for_caller_gone(&asker) => return,
            () = wait_for_shutdown(&node) => {
                if !is_leave {
                    return asker.fail(Reason::NodeStopped);
                }
                Ok(serde_json::json!(LEAVING_BY_SHUTDOWN).to_string())
            }
        },
        None => handle_query(&node, query, &caller).await,
    };
    match result {
        // The caller has disconnected, for example after following events, and needs no response.
        Ok(_) if !asker.is_connected() => drop(asker),
        Ok(response) if returns_state => {
            let response = states::omit_oversized(response, asker.max_service_reply());
            asker.reply_from_service(&response);
        }
        Ok(response) => asker.reply_from_service(&response),
        Err(error) => asker.fail_with(error),
    }
    drop(permit);
}

/// Waits until the node starts to shut down. From then on, every pending request would delay the
/// node's departure from the cluster.
async fn wait_for_shutdown(node: &WeakNode) {
    while node.upgrade().is_some_and(|node| !node.core().directory.is_closing()) {
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the caller has disconnected or its timeout has passed.
async fn wait_for_caller_gone(asker: &ReplyTo) {
    let start = Instant::now();
    let timeout = asker.wait();
    let mut missed_polls = 0;
    while missed_polls < MAX_MISSED_POLLS
        && timeout.is_none_or(|timeout| start.elapsed() <= timeout)
    {
        sleep(POLL_INTERVAL).await;
        missed_polls = if asker.is_connected() { 0 } else { missed_polls + 1 };
    }
}

/// The response to a `Leave` command that was overtaken by a shutdown.
const LEAVING_BY_SHUTDOWN: &str = "\
    this node is shutting down and leaves the cluster as part of the shutdown; see its log for \
    the outcome";
/// The error for a forwarded `Leave` command if the forwarding node shuts down first.
const FORWARDER_SHUTTING_DOWN: &str = "\
    the node that forwarded the command is shutting down and cannot report the outcome; run \
    `tellwire members` on another node to check";
/// The maximum number of concurrent requests. The limit applies separately to immediate and
/// long-running requests.
const MAX_CONCURRENT_REQUESTS: usize = 1_024;
/// The interval for polling whether the caller is still connected and whether the node is shutting
/// down.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of consecutive polls without a link after which a caller counts as gone. Several
/// polls are required because a broken link is usually restored quickly.
const MAX_MISSED_POLLS: u32 = 3;

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;
    use crate::node::peer::Peer;
    use crate::transport::InProcessNetwork;

    #[tokio::test(start_paused = true)]
    async fn long_poll_ends_when_caller_disconnects() {
        let network = InProcessNetwork::new();
        let builder = || Node::builder("Shop").transport(network.clone());
        let node = builder().listen("mem://shop:1").admin(Peers::Trusted).start().await.unwrap();
        let client = builder().client().start().await.unwrap();
        let admin = Admin::new(&client, &node.address()).unwrap();
        let last = admin.events(None, Duration::ZERO).await.unwrap().last;
        let request = async move { admin.events(Some(last), Duration::from_secs(30)).await };
        let request = tokio::spawn(request);
        let is_pending = || {
            let unanswered = |peer: Arc<Peer>| peer.unanswered.load(Ordering::Relaxed) > 0;
            node.core().peers.remote().into_iter().any(unanswered)
        };
        while !is_pending() {
            sleep(Duration::from_millis(1)).await;
        }
        client.shutdown(Duration::ZERO).await;
        let disconnected_at = Instant::now();
        while is_pending() {
            sleep(Duration::from_millis(100)).await;
        }
        assert!(
            disconnected_at.elapsed() < Duration::from_secs(10),
            "{:?}",
            disconnected_at.elapsed()
        );
        request.await.unwrap().unwrap_err();
    }
}
