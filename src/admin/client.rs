//! Admin client: sends queries and commands to a node's admin service.

use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;

use super::error::AdminError;
use super::query::{Cursor, Query, QueryRequest, admin_path, describe_json_error};
use super::recording::Recording;
use super::report::{
    Counts, EntitiesReport, GroupReport, LinkReport, NodeReport, ParkedReport, PendingReport,
    Recent,
};
use super::states::CHANGE_WAIT;
use crate::address::{Address, AddressError, Endpoint};
use crate::association::AssociationState;
use crate::association::control::ASKING;
use crate::diagnostic::Diagnostic;
use crate::event::Reason;
use crate::node::{AskError, Node, NodeBuilder, RemoteRef, ResolveError, StartError};
use crate::transport::LinkError;

/// A client for a node's admin service, which reports on the node and its cluster and accepts
/// operator commands.
///
/// The queried node must have enabled the service with [`NodeBuilder::admin`]. Requests are sent
/// over the local node's association with that node. Use [`of`](Self::of) to reach other members
/// through the same node.
///
/// # Examples
///
/// ```standalone_crate
/// use tellwire::admin::Admin;
/// use tellwire::{Node, node::Peers};
///
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0");
/// let shop = builder.admin(Peers::Trusted).start().await?;
/// let client = Node::builder("Shop").client().start().await?;
/// let report = Admin::new(&client, &shop.address())?.node().await?;
/// assert!(report.is_ready && report.problems.is_empty());
/// # Ok(()) }
/// ```
///
/// # Failure behavior
///
/// A request times out after 6 s. Forwarded requests, long polls, [`join`](Self::join) and
/// [`leave`](Self::leave) get additional time. Failed requests are not retried. A query can safely
/// be repeated, but a command that fails with [`AdminError::Unknown`] may have run.
///
/// # Cancel safety
///
/// The query methods are cancel safe. Dropping the future of a command, such as
/// [`leave`](Self::leave) or [`down`](Self::down), does not withdraw the command, which the node
/// may still execute.
#[derive(Debug, Clone)]
pub struct Admin {
    service: RemoteRef,
    target: Option<Address>,
}

impl Admin {
    /// Creates an admin client for the node at the address `node`. Requests are sent from the local
    /// node `local`, which may be a [client](NodeBuilder::client).
    ///
    /// # Errors
    /// Returns a [`ResolveError`] if there is no route to the address.
    pub fn new(local: &Node, node: &Address) -> Result<Self, ResolveError> {
        Ok(Self { service: local.resolve(admin_path(node)?)?, target: None })
    }

    /// Creates a client that targets a path without a service, for probing a node.
    ///
    /// The refusal proves that the node is running. A node that restricts its admin service to
    /// operators does not treat the probe as an access attempt.
    #[doc(hidden)]
    pub fn of_no_service(local: &Node, node: &Address) -> Result<Self, ResolveError> {
        Ok(Self { service: local.resolve(format!("{node}/system/nobody"))?, target: None })
    }

    /// Returns a client that queries `node` through the current node, for members that the caller
    /// cannot reach directly.
    ///
    /// A node forwards requests only to members of its own cluster.
    #[must_use]
    pub fn of(&self, node: &Address) -> Self {
        Self { service: self.service.clone(), target: Some(node.clone()) }
    }

    /// Returns the address of the queried node.
    #[must_use]
    pub fn address(&self) -> String {
        self.target.as_ref().map_or_else(|| node_name(&self.service), Address::to_string)
    }

    /// Returns a report on the node's identity and the state of its cluster.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the query fails.
    pub async fn node(&self) -> Result<NodeReport, AdminError> {
        self.ask(&Query::Node).await
    }

    /// Returns the node's active problems.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the query fails.
    pub async fn diagnostics(&self) -> Result<Vec<Diagnostic>, AdminError> {
        self.ask(&Query::Diagnostics).await
    }

    /// Returns the other clusters known to the node, including clusters that are about to merge.
    #[doc(hidden)]
    pub async fn other_clusters(&self) -> Result<Vec<Diagnostic>, AdminError> {
        self.ask(&Query::OtherClusters).await
    }

    /// Returns the last link error, if the node is queried directly and no link to the node is up.
    #[must_use]
    pub fn link_error(&self) -> Option<LinkError> {
        let view = self.service.peer().view();
        view.failure
            .last_error
            .clone()
            .filter(|_| self.target.is_none() && view.state != AssociationState::Up)
    }

    /// Returns the [diagnostics](Self::diagnostics) as text, with one line for each cause.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the query fails.
    pub async fn problems(&self) -> Result<Vec<String>, AdminError> {
        self.ask(&Query::Problems).await
    }

    /// Returns the full explanation of the cluster's state, as produced by
    /// [`Cluster::explain`](crate::node::Cluster::explain).
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the query fails.
    pub async fn explain(&self) -> Result<String, AdminError> {
        self.ask(&Query::Explain).await
    }

    /// Returns the associations of the node.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the query fails.
    pub async fn associations(&self) -> Result<Vec<LinkReport>, AdminError> {
        self.ask(&Query::Links).await
    }

    /// Returns the groups and their members.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the query fails.
    pub async fn groups(&self) -> Result<Vec<GroupReport>, AdminError> {
        self.ask(&Query::Groups).await
    }

    /// Returns statistics for each entity kind that the node hosts or sends to.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the query fails.
    pub async fn entities(&self) -> Result<Vec<EntitiesReport>, AdminError> {
        self.ask(&Query::Entities).await
    }

    /// Returns the address of the node that hosts an entity, or that would start the entity on its
    /// first message. Returns `None` during a handoff.
    ///
    /// # Errors
    /// Returns [`AdminError::Refused`] if no node hosts entities of this kind, or another
    /// `AdminError` if the query fails.
    pub async fn location(&self, kind: &str, key: &str) -> Result<Option<String>, AdminError> {
        self.ask(&Query::Home { kind: kind.to_owned(), key: key.to_owned() }).await
    }

    /// Returns the node's counters.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the query fails.
    pub async fn counts(&self) -> Result<Counts, AdminError> {
        self.ask(&Query::Counts).await
    }

    /// Returns the link and cluster events that follow the entry `after`, or all retained events if
    /// `after` is `None`.
    ///
    /// If there are no such events, the node waits up to `wait` for a new event. The wait is capped
    /// at 30 s.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the query fails.
    pub async fn events(&self, after: Option<u64>, wait: Duration) -> Result<Recent, AdminError> {
        self.ask(&Query::Events(cursor(after, wait))).await
    }

    /// Returns the dead letters that follow the entry `after`. The arguments work as in `events`.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the query fails.
    pub async fn dead_letters(
        &self,
        after: Option<u64>,
        wait: Duration,
    ) -> Result<Recent, AdminError> {
        self.ask(&Query::DeadLetters(cursor(after, wait))).await
    }

    /// Returns the messages exchanged between the node and the peer `with` after the message
    /// `after`, waiting for new messages like [`events`](Self::events).
    ///
    /// The first query starts the recording, which stops after a minute without queries.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the query fails.
    pub async fn messages(
        &self,
        with: &Address,
        payloads: bool,
        after: Option<u64>,
        wait: Duration,
    ) -> Result<Recording, AdminError> {
        let with = with.to_string();
        let since = cursor(after, wait);
        self.ask(&Query::Messages { with, payloads, since }).await
    }

    /// Returns the parked records of the node's journals, up to the first 1,000. A record is parked
    /// when a follower has failed on the record too often.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the query fails.
    pub async fn parked(&self) -> Result<Vec<ParkedReport>, AdminError> {
        self.ask(&Query::SetAside).await
    }

    /// Redelivers a journal's parked records to their followers, or only the record `number` if
    /// given. Returns the number of records to be redelivered.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the command fails.
    pub async fn retry(&self, journal: &str, number: Option<u64>) -> Result<u64, AdminError> {
        self.ask(&Query::TryAgain { journal: journal.to_owned(), number }).await
    }

    /// Removes a permanently retired follower, identified by its full name, from a journal. The
    /// journal then retains no records for the follower, including parked records.
    ///
    /// # Errors
    /// Returns [`AdminError::Refused`], with a list of the known followers, if the journal has no
    /// such follower. Returns another `AdminError` if the command fails.
    pub async fn forget(&self, journal: &str, follower: &str) -> Result<(), AdminError> {
        let journal = journal.to_owned();
        let follower = follower.to_owned();
        self.ask(&Query::Forget { journal, follower }).await
    }

    /// Returns the reminders and posts that wait for an entity, up to 1,000 messages or 512 KiB.
    ///
    /// # Errors
    /// Returns [`AdminError::Refused`] if neither the node nor a host has the store of such a kind,
    /// or another `AdminError` if the query fails.
    pub async fn pending_messages(
        &self,
        kind: &str,
        key: &str,
    ) -> Result<Vec<PendingReport>, AdminError> {
        // A node that has the store answers this query itself, even while no host is reachable.
        let query = Query::StoredMessages { kind: kind.to_owned(), key: Some(key.to_owned()) };
        match self.ask(&query).await {
            Err(error @ AdminError::Refused { .. }) => {
                self.pending_at_host(kind, Some(key)).await.map_err(|_| error)
            }
            result => result,
        }
    }

    /// Returns the oldest parked messages of an entity kind, up to 1,000 messages or 512 KiB.
    ///
    /// # Errors
    /// Returns [`AdminError::Refused`] if the node does not use the store of such a kind, or
    /// another `AdminError` if the query fails.
    pub async fn parked_messages(&self, kind: &str) -> Result<Vec<PendingReport>, AdminError> {
        self.ask(&Query::StoredMessages { kind: kind.to_owned(), key: None }).await
    }

    /// Makes a parked message of an entity kind due again. Returns `false` if the kind has no
    /// parked message with this ID.
    ///
    /// # Errors
    /// Returns [`AdminError::Refused`] if the node does not use the store of such a kind, or
    /// another `AdminError` if the command fails.
    pub async fn retry_message(&self, kind: &str, id: u64) -> Result<bool, AdminError> {
        Ok(self.ask::<u64>(&Query::RetryMessage { kind: kind.to_owned(), id }).await? > 0)
    }

    /// Deletes a parked message of an entity kind permanently. Returns `false` if the kind has no
    /// parked message with this ID.
    ///
    /// # Errors
    /// Returns [`AdminError::Refused`] if the node does not use the store of such a kind, or
    /// another `AdminError` if the command fails.
    pub async fn discard_message(&self, kind: &str, id: u64) -> Result<bool, AdminError> {
        Ok(self.ask::<u64>(&Query::DiscardMessage { kind: kind.to_owned(), id }).await? > 0)
    }

    /// Returns the link to the node's dashboard, or `None` if the node serves no dashboard. The
    /// link contains a secret token, and works on the node's machine.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the query fails.
    pub async fn dashboard_url(&self) -> Result<Option<String>, AdminError> {
        self.ask(&Query::Dashboard).await
    }

    /// Measures the round-trip time of a query.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the query fails.
    pub async fn ping(&self) -> Result<Duration, AdminError> {
        let start = Instant::now();
        self.ask::<()>(&Query::Ping).await?;
        Ok(start.elapsed())
    }

    /// Tells the node to join a cluster through `seeds`, like
    /// [`Cluster::join`](crate::node::Cluster::join).
    ///
    /// The node may form a cluster if its own address comes first. Joining continues in the
    /// background after this method returns.
    ///
    /// # Errors
    /// Returns an `AdminError` if the command fails. After [`AdminError::Unknown`], the node may
    /// still join.
    pub async fn join<S: ToString>(
        &self,
        seeds: impl IntoIterator<Item = S>,
    ) -> Result<(), AdminError> {
        let seeds = seeds.into_iter().map(|seed| seed.to_string()).collect();
        self.ask(&Query::Join { seeds }).await
    }

    /// Tells the node to leave its cluster gracefully, and returns the node's description of the
    /// outcome once the node has left. The node keeps running.
    ///
    /// # Errors
    /// Returns an `AdminError` if the command fails. After [`AdminError::Unknown`], the node may
    /// still leave.
    pub async fn leave(&self) -> Result<String, AdminError> {
        self.ask(&Query::Leave).await
    }

    /// Tells the node to down `member`. Downing cannot be undone, so first make sure that the
    /// member has stopped.
    ///
    /// Like [`Cluster::down`](crate::node::Cluster::down), this method returns warnings about the
    /// consequences if the member is still running.
    ///
    /// # Errors
    /// Returns an `AdminError` if the command fails. After [`AdminError::Unknown`], the member may
    /// have been downed.
    pub async fn down(&self, member: &Address) -> Result<Vec<String>, AdminError> {
        self.ask(&Query::Down { node: member.to_string(), warn: true }).await
    }

    pub(super) async fn ask<A: DeserializeOwned>(&self, query: &Query) -> Result<A, AdminError> {
        let response = ask_admin(&self.service, self.target.as_ref(), None, query).await?;
        serde_json::from_str(&response).map_err(|error| {
            let node = node_name(&self.service);
            AdminError::Unreadable { node, why: describe_json_error(&error) }
        })
    }
}

/// Sends a request to the admin service `service`, and returns the unparsed response.
pub(super) async fn ask_admin(
    service: &RemoteRef,
    target: Option<&Address>,
    caller: Option<&str>,
    query: &Query,
) -> Result<String, AdminError> {
    let request = QueryRequest {
        of: target.map(ToString::to_string),
        question: query.clone(),
        by: caller.map(str::to_owned),
    };
    let text = serde_json::to_string(&request).map_err(|error| AdminError::Unreadable {
        node: node_name(service),
        why: error.to_string(),
    })?;
    // During backoff, the request is not sent at all.
    let is_in_backoff = service.peer().view().state == AssociationState::Backoff;
    let response =
        service.ask_if_up::<String, String>(&text, request_timeout(query, target.is_some())).await;
    response.map_err(|error| {
        if query.is_command() && may_have_run(&error, is_in_backoff) {
            let is_queued = matches!(error, AskError::Unreached { .. });
            let note = if is_queued {
                "; the command is still sent if the same process becomes reachable soon"
            } else {
                ""
            };
            AdminError::Unknown { node: node_name(service), why: format!("{error}{note}") }
        } else {
            to_admin_error(service, error)
        }
    })
}

/// Returns the timeout for a request. `is_forwarded` is set if the request is forwarded to another
/// member.
fn request_timeout(query: &Query, is_forwarded: bool) -> Duration {
    // Allow extra time, so that the forwarding node times out first and reports which member failed
    // to answer.
    let forwarding = if is_forwarded { FORWARD_TIMEOUT } else { Duration::ZERO };
    let extra = match query {
        Query::Events(since) | Query::DeadLetters(since) | Query::Messages { since, .. } => {
            since.wait()
        }
        Query::Leave => LEAVE_TIMEOUT,
        Query::States(request) => {
            let routing = if request.is_routed { Duration::ZERO } else { FORWARD_TIMEOUT };
            routing + if request.is_long_poll() { CHANGE_WAIT } else { Duration::ZERO }
        }
        // A member probes the seeds before answering.
        Query::Join { .. } => FORWARD_TIMEOUT,
        _ => Duration::ZERO,
    };
    REQUEST_TIMEOUT + forwarding + extra
}

/// Returns whether the node may have executed a command despite the error.
fn may_have_run(error: &AskError, is_in_backoff: bool) -> bool {
    match error {
        // The node answered with an error, so the outcome is known.
        AskError::ActorFailed(_) => false,
        AskError::Unreached { .. } if is_in_backoff => false,
        error => error.may_have_run(),
    }
}

/// Converts the failure of an ask to an `AdminError`.
fn to_admin_error(service: &RemoteRef, error: AskError) -> AdminError {
    let node = node_name(service);
    match error {
        AskError::Failed(Reason::UnknownPath | Reason::UnknownManifest) => AdminError::Off { node },
        AskError::Failed(Reason::NotAccepted) => AdminError::NotAllowed { node },
        AskError::ActorFailed(text) => AdminError::from_reply(node, text),
        AskError::Failed(reason) => {
            let last = service.peer().view().last_error_message();
            let last = last.map_or_else(String::new, |message| format!(": {message}"));
            AdminError::Ask { node, why: AskError::Unreached { why: format!("{reason}{last}") } }
        }
        error => AdminError::Ask { node, why: error },
    }
}

/// Discovers the system name of the node at an endpoint such as `tcp://10.0.0.7:2551`.
///
/// `client` configures the temporary client node that connects to the endpoint.
///
/// # Errors
/// Returns a [`FindError`] if the client cannot start, or if the node cannot be reached.
pub async fn find_system(
    endpoint: &Endpoint,
    client: impl FnOnce(NodeBuilder) -> NodeBuilder,
) -> Result<String, FindError> {
    probe_system(endpoint, client, &mut None).await
}

/// Works like [`find_system`], and also stores any link error in `link_error`.
#[doc(hidden)]
pub async fn probe_system(
    endpoint: &Endpoint,
    client: impl FnOnce(NodeBuilder) -> NodeBuilder,
    link_error: &mut Option<LinkError>,
) -> Result<String, FindError> {
    let node = client(Node::builder(ASKING).client()).start().await?;
    let address = endpoint.with_system(ASKING)?;
    let admin = Admin::new(&node, &address)?;
    let result = admin.ping().await;
    *link_error = admin.link_error();
    let found = node.core().peers.view(&address, |peer| peer.view().failure.other_system.clone());
    node.shutdown(Duration::ZERO).await;
    match (found.flatten(), result) {
        (Some(system), _) => Ok(system),
        (None, Ok(_)) => Ok(ASKING.to_owned()),
        (None, Err(error)) => Err(error.into()),
    }
}

/// The error returned when a node's system name cannot be discovered.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum FindError {
    /// The temporary client node failed to start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The endpoint does not form a valid address.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// There is no route to the endpoint.
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    /// The node did not answer.
    #[error(transparent)]
    Ask(#[from] AdminError),
}

debug_in_words!(FindError);

fn cursor(after: Option<u64>, wait: Duration) -> Cursor {
    Cursor { after, wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX) }
}

/// Formats the node's address as the caller specified the address: only the endpoint, if the system
/// name is not yet known.
fn node_name(service: &RemoteRef) -> String {
    let name = |address: &Address| match address.system() {
        ASKING => address.endpoint().to_string(),
        _ => address.to_string(),
    };
    service.path().address().map(name).unwrap_or_default()
}

/// The base timeout of a request. A failing dial or handshake ends sooner, so the caller gets the
/// specific error instead of a timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(6);
/// The additional timeout for a request that involves another node.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);
/// The additional timeout for a `Leave` command.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);
