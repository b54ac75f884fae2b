//! Admin request handlers: execute an operator's queries and commands on the local node.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::capture::Recorder;
use super::diagnostics::{self, diagnostics};
use super::history::History;
use super::query::{Cursor, Query, VERSION};
use super::recording::Recording;
use super::report::{
    Counts, DowningReport, GroupReport, LinkReport, MemberReport, NodeReport, Recent, label,
};
use super::{entities, ignored_keys, join, journals, states, stored_messages};
use crate::address::Excerpt;
use crate::address::{Address, UniqueAddress};
use crate::association::AssociationState;
use crate::diagnostic::lines;
use crate::event::{OneLine, Reason};
use crate::lane::Lane;
use crate::membership::event::StopCause;
use crate::membership::explain::{Explanation, Island};
use crate::membership::machine::Phase;
use crate::membership::{Member, MemberStatus};
use crate::node::clock::now;
use crate::node::{AssociationSnapshot, Node, UnansweredAsks, WeakNode};
use crate::path::ActorPath;
use crate::settings::WhenDowned;

/// Executes a query or command, and returns the JSON response or an error message. Commands are
/// logged together with the caller `caller`.
pub(super) async fn handle_query(
    node: &WeakNode,
    query: Query,
    caller: &str,
) -> Result<String, String> {
    let history = node.upgrade().map(|node| History::of(&node));
    let (Some(history), Some(command)) = (history, describe_command("this node", &query)) else {
        return execute(node, query, caller).await;
    };
    let mut is_logged = log_command(&history, caller, &command);
    if !is_logged && matches!(query, Query::Leave) {
        // Log before executing, because leaving may end the process.
        is_logged = log_effective_command(&history, caller, &command);
    }
    let has_state = query.has_state();
    let response = execute(node, query, caller).await;
    match &response {
        // A count of 0 means that nothing was retried or discarded, so the command had no effect.
        Ok(count) if !is_logged && count != "0" => {
            _ = log_effective_command(&history, caller, &command)
        }
        Ok(_) => {}
        Err(_) if has_state => log_command_failure(is_logged, caller, WITHHELD),
        Err(error) => log_command_failure(is_logged, caller, error),
    }
    response
}

/// Logs that a command was refused or has failed, provided that the command itself was logged.
pub(super) fn log_command_failure(is_logged: bool, caller: &str, error: &str) {
    if is_logged {
        // Do not repeat the command, so that a search of the log finds each command exactly once.
        tracing::info!(caller, error = truncate(error), "admin command was refused or failed");
    }
}

async fn execute(node: &WeakNode, query: Query, caller: &str) -> Result<String, String> {
    // Upgrade on demand and never hold the node across a wait, because the node stops when its last
    // handle is dropped.
    let local_node = || node.upgrade().ok_or(NODE_STOPPED);
    let cluster = || local_node().map(|node| node.cluster());
    let history = || local_node().map(|node| History::of(&node));
    match query {
        Query::Ping => json(&()),
        #[cfg(feature = "page")]
        Query::Dashboard => json(&local_node()?.dashboard_url()),
        #[cfg(not(feature = "page"))]
        Query::Dashboard => json(&None::<String>),
        Query::Node => {
            let explanation = cluster()?.explain().await.ok();
            json(&node_report(&local_node()?, explanation.as_ref()).await)
        }
        Query::Problems => json(&lines(&diagnostics::current(node).await.ok_or(NODE_STOPPED)?)),
        Query::Diagnostics => json(&diagnostics::current(node).await.ok_or(NODE_STOPPED)?),
        Query::OtherClusters => {
            let islands = cluster()?
                .explain()
                .await
                .map(|explanation| explanation.islands)
                .unwrap_or_default();
            json(&Vec::from_iter(islands.iter().map(Island::diagnostic)))
        }
        Query::Stores => json(&journals::stores(&local_node()?)),
        Query::Explain => {
            json_or_error(cluster()?.explain().await.map(|explanation| explanation.to_string()))
        }
        Query::Links => json(&links(&local_node()?)),
        Query::Groups => json(&groups(&local_node()?)),
        Query::Entities => json(&entities::list(&local_node()?)),
        Query::Home { kind, key } => json(&entities::location(&local_node()?, &kind, &key)?),
        Query::Counts => json(&counts(&local_node()?)),
        Query::Events(since) => json(&Recent::from(history()?.events.after(since).await)),
        Query::DeadLetters(since) => {
            json(&Recent::from(history()?.dead_letters.after(since).await))
        }
        Query::Messages { with, payloads, since } => {
            let recorder = start_recording(&local_node()?, &with, payloads, caller)?;
            json(&read_recording(&recorder, payloads, since).await)
        }
        Query::SetAside => json(&journals::parked(&local_node()?).await?),
        Query::TryAgain { journal, number } => {
            json(&journals::retry(&local_node()?, &journal, number).await?)
        }
        Query::Forget { journal, follower } => {
            let forgotten = journals::forget(&local_node()?, &journal, &follower).await;
            json_or_error(
                forgotten.map_err(|error| error.replace(&follower, redact_follower(&follower))),
            )
        }
        Query::StoredMessages { kind, key } => {
            json(&stored_messages::list(node, &kind, key.as_deref()).await?)
        }
        Query::RetryMessage { kind, id } => json(&stored_messages::retry(node, &kind, id).await?),
        Query::DiscardMessage { kind, id } => {
            json(&stored_messages::discard(node, &kind, id).await?)
        }
        Query::States(request) => states::execute(node, request).await,
        Query::IgnoredKeys { wire_name, message } => {
            json(&ignored_keys::in_message(&local_node()?, &wire_name, &message))
        }
        Query::Join { seeds } => json(&join::join(node, seeds).await?),
        Query::Leave => {
            let cluster = cluster()?;
            let was_outside = cluster.phase() == Phase::Joining;
            json_or_error(cluster.leave().await.map(|cause| match cause {
                _ if was_outside => format!("this node was not in a cluster; {STAYS_OUT}"),
                StopCause::Left if cluster.view().borrow().has_left() => cause.to_string(),
                StopCause::Left => format!(
                    "{cause}, but no remaining member is known to have received the notice; if \
                     the other members still list this node, run `tellwire down` for it on one of \
                     them"
                ),
                _ => format!("{cause}; {STAYS_OUT}"),
            }))
        }
        Query::Down { node, warn } => {
            let address =
                node.parse().map_err(|error| format!("`{}`: {error}", redact_addresses(&node)))?;
            let warnings = cluster()?.down(&address).await;
            json_or_error(warnings.map(|warnings| warn.then_some(warnings)))
        }
    }
}

/// Returns the recorded messages after `since`, waiting for new messages if there are none.
async fn read_recording(recorder: &Recorder, payloads: bool, since: Cursor) -> Recording {
    let mut recording = Recording::from(recorder.messages.after(since).await);
    if !payloads {
        // The recorder may be capturing payloads for another caller.
        for message in &mut recording.messages {
            message.strip_payload();
        }
    }
    recording
}

/// Returns the recorder for the traffic with the peer `peer`. If a new recording starts, logs the
/// caller.
fn start_recording(
    node: &Node,
    peer: &str,
    payloads: bool,
    caller: &str,
) -> Result<Arc<Recorder>, String> {
    let peer: Address =
        peer.parse().map_err(|error| format!("`{}`: {error}", redact_addresses(peer)))?;
    let history = History::of(node);
    let (recorder, is_new) = history.recorders.get_or_start(node, &peer, payloads, caller)?;
    if is_new {
        let content =
            if payloads { "messages and their payloads" } else { "kind and size of messages" };
        let command = format!("this node records {content} to and from {peer}");
        if !log_command(&history, caller, &command) {
            log_effective_command(&history, caller, &command);
        }
    }
    Ok(recorder)
}

/// Describes a command for the log, or returns `None` for a query. `executor` names the node that
/// executes the command.
pub(super) fn describe_command(executor: &str, query: &Query) -> Option<String> {
    Some(match query {
        Query::Join { seeds } => {
            format!("{executor} joins {}", redact_addresses(&seeds.join(", ")))
        }
        Query::Leave => format!("{executor} leaves its cluster"),
        Query::Down { node: member, .. } => {
            format!("{executor} downs {}", redact_addresses(member))
        }
        Query::TryAgain { journal, .. } => {
            format!("{executor} retries parked records of {journal}")
        }
        Query::Forget { journal, follower } => {
            format!(
                "{executor} stops retaining records of {journal} for {}",
                redact_follower(follower)
            )
        }
        Query::RetryMessage { kind, id } => {
            format!("{executor} retries parked message {id} of {kind}")
        }
        Query::DiscardMessage { kind, id } => {
            format!("{executor} discards parked message {id} of {kind}")
        }
        Query::States(request) => request.describe_command(executor)?,
        _ => return None,
    })
}

/// Formats a user-supplied list of addresses, redacting any parts that may contain secrets.
fn redact_addresses(addresses: &str) -> String {
    let parts = addresses.split([',', ';', ' ']).filter(|part| !part.is_empty());
    Vec::from_iter(parts.map(Excerpt::before_secrets)).join(", ")
}

/// Redacts possible secrets from a follower's name, which may be a malformed actor path.
fn redact_follower(name: &str) -> &str {
    let is_invalid_path = name.contains("://") && name.parse::<ActorPath>().is_err();
    if is_invalid_path { Excerpt::before_secrets(name) } else { name }
}

/// Logs a command and its caller, using a throttle separate from other log messages. Returns
/// `false` if the entry was throttled.
pub(super) fn log_command(history: &History, caller: &str, command: &str) -> bool {
    log(history.command_throttle.admit(), caller, command)
}

/// Logs a command that has an effect. A separate throttle ensures that a flood of other commands
/// cannot hide the entry.
fn log_effective_command(history: &History, caller: &str, command: &str) -> bool {
    log(
        history.effective_command_throttle.admit_once(format!("{caller} {command}")),
        caller,
        command,
    )
}

fn log(admitted: Option<Option<u64>>, caller: &str, command: &str) -> bool {
    let Some(held_back) = admitted else { return false };
    let command = truncate(command);
    tracing::info!(caller, command, held_back, "admin command received; it may still be refused");
    true
}

/// Truncates a command, or an error that may quote the command, to the maximum length for the log.
fn truncate(text: &str) -> String {
    match text.char_indices().nth(MAX_LOGGED_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

pub(super) fn json(response: &impl Serialize) -> Result<String, String> {
    serde_json::to_string(response).map_err(|error| error.to_string())
}

fn json_or_error<T: Serialize, E: ToString>(result: Result<T, E>) -> Result<String, String> {
    json(&result.map_err(|error| error.to_string())?)
}

/// Returns whether the node is ready: open, not stopping, and either `Up` or `WeaklyUp` in a
/// cluster or deliberately standalone.
pub(super) fn is_ready(node: &Node) -> bool {
    let cluster = node.cluster();
    let is_up = |status| matches!(status, MemberStatus::Up | MemberStatus::WeaklyUp);
    let is_participating = match cluster.phase() {
        Phase::Idle => true,
        Phase::Member => cluster.self_member().is_some_and(|member| is_up(member.status())),
        _ => false,
    };
    is_participating && node.is_open() && !node.core().is_stopping()
}

/// Builds the report on a node's identity and the state of its cluster.
pub(super) async fn node_report(node: &Node, explanation: Option<&Explanation>) -> NodeReport {
    let diagnostics = diagnostics(node, explanation).await;
    let downing = explanation.and_then(|explanation| explanation.downing.as_ref()).map(|downing| {
        DowningReport {
            due_in_ms: u64::try_from(downing.due_in.as_millis()).unwrap_or(u64::MAX),
            nodes: downing.nodes.iter().map(|node| node.address().to_string()).collect(),
        }
    });
    let state = node.cluster().state();
    let current_members = members(node);
    let observers = |member: &UniqueAddress| {
        let accusations = explanation.into_iter().flat_map(|explanation| &explanation.accusations);
        let of_member = accusations.filter(|accusation| accusation.subject == *member);
        of_member.flat_map(|accusation| &accusation.observers).map(ToString::to_string).collect()
    };
    let up = current_members.iter().filter(|member| member.up_number().is_some());
    let oldest = up.min_by(|one, other| one.age_order(other)).map(Member::node);
    let members = current_members.iter().map(|member| MemberReport {
        node: member.node().to_string(),
        status: member.status().to_string(),
        is_reachable: !state.unreachable().contains(member.node()),
        is_oldest: oldest == Some(member.node()),
        unreachable_by: observers(member.node()),
        roles: member.profile().roles().map(ToString::to_string).collect(),
        app_version: member.profile().app_version().to_string(),
        data_centre: member.profile().data_centre().to_string(),
    });
    NodeReport {
        node: node.unique_address().to_string(),
        tellwire: VERSION.to_owned(),
        phase: match explanation {
            Some(explanation)
                if explanation.phase == Phase::Stopped(StopCause::Left)
                    && explanation.cluster.is_none() =>
            {
                "told to leave before it had joined a cluster".to_owned()
            }
            Some(explanation) => explanation.phase.to_string(),
            None => "not in a cluster".to_owned(),
        },
        is_ready: is_ready(node),
        cluster: state.cluster().map(|id| id.to_string()),
        leader: state.leader().map(ToString::to_string),
        members: members.collect(),
        problems: lines(&diagnostics),
        diagnostics,
        downing,
    }
}

/// Returns the members of the node's cluster. The list is empty once the membership has ended,
/// because the node then knows only the former members.
pub(super) fn members(node: &Node) -> Vec<Member> {
    match node.cluster().phase() {
        Phase::Stopped(_) => Vec::new(),
        _ => node.cluster().members(),
    }
}

/// Returns a description of why the node is not ready.
pub(super) fn not_ready_reason(node: &Node) -> String {
    let core = node.core();
    if core.is_stopping() {
        return "the node is shutting down".to_owned();
    }
    if !node.is_open() {
        return "the node is not open yet".to_owned();
    }
    match node.cluster().self_member() {
        Some(member) if node.cluster().phase() == Phase::Member => {
            format!("the node is {} in its cluster", member.status())
        }
        _ if node.cluster().will_not_rejoin() => {
            let phase = node.cluster().phase();
            let would_rejoin = core.settings.cluster.when_downed == WhenDowned::Rejoin;
            let reason = if would_rejoin || phase == Phase::Stopped(StopCause::Left) {
                "because it was told to leave"
            } else {
                "as configured by `cluster.when_downed`"
            };
            let phase = match node.cluster().state().cluster() {
                Some(_) => phase.to_string(),
                None => "not in a cluster".to_owned(),
            };
            format!("the node is {phase}; {STAYS_OUT}, {reason}")
        }
        _ => format!("the node is {}", node.cluster().phase()),
    }
}

/// Returns a report for each of the node's associations, sorted by peer address.
pub(super) fn links(node: &Node) -> Vec<LinkReport> {
    // Omit disconnected clients, whose associations are retained for a while.
    let is_listed = |association: &&AssociationSnapshot| {
        !association.address.is_nowhere() || association.state == AssociationState::Up
    };
    let mut links: Vec<_> = node.associations().iter().filter(is_listed).map(link_report).collect();
    links.sort_by(|one, other| one.peer.cmp(&other.peer));
    links
}

fn link_report(association: &AssociationSnapshot) -> LinkReport {
    LinkReport {
        peer: association.address.to_string(),
        state: association.state.to_string(),
        round_trip_ms: association.round_trip.map(milliseconds),
        sent: association.sent,
        received: association.received,
        refused: association.refused,
        lost: association.lost,
        queued: association.queued_frames as u64,
        queued_bytes: queued_message_bytes(association) as u64,
        waiting_asks: association.waiting_asks as u64,
        last_failure: association.last_failure.clone(),
    }
}

/// Returns the size in bytes of the queued tells and replies.
///
/// The control lane is excluded: control messages are also queued for a peer that is gone, and do
/// not indicate a backlog for the peer's actors.
pub(super) fn queued_message_bytes(association: &AssociationSnapshot) -> usize {
    association.queued_bytes.saturating_sub(association.queued(Lane::Control).bytes)
}

/// Returns a report for each group known to the node.
pub(super) fn groups(node: &Node) -> Vec<GroupReport> {
    let report = |name: String| {
        let members = node.group(&name).members();
        let first = members.iter().take(MAX_GROUP_MEMBERS).map(ToString::to_string).collect();
        GroupReport { name: OneLine(name).to_string(), size: members.len(), members: first }
    };
    node.groups().into_iter().take(MAX_GROUPS).map(report).collect()
}

/// Returns the node's counters.
pub(super) fn counts(node: &Node) -> Counts {
    let stats = node.stats();
    let links = node.associations();
    let nonzero = |counts: Vec<(String, u64)>| counts.into_iter().filter(|(_, count)| *count > 0);
    Counts {
        running_for: now().saturating_duration_since(History::of(node).started_at).as_secs(),
        tells_sent: stats.tells_sent,
        tells_received: stats.tells_received,
        delivered: stats.delivered,
        replies_sent: stats.replies_sent,
        replies_received: stats.replies_received,
        bytes_sent: stats.bytes_sent,
        bytes_received: stats.bytes_received,
        queued: links.iter().map(|link| link.queued_frames as u64).sum(),
        waiting_asks: links.iter().map(|link| link.waiting_asks as u64).sum(),
        slowest_round_trip_ms: links
            .iter()
            .filter_map(|link| link.round_trip)
            .max()
            .map(milliseconds),
        dead_letters: nonzero(by_reason(&stats.dead_letters)).collect(),
        unanswered_asks: nonzero(unanswered_by_reason(&stats.unanswered_asks)).collect(),
        handshakes_refused: stats.handshakes_refused,
    }
}

/// Returns the number of asks that ended without a reply, by reason.
pub(super) fn unanswered_by_reason(asks: &UnansweredAsks) -> Vec<(String, u64)> {
    let others =
        [("late", asks.late), ("given_up", asks.given_up), ("actor_failed", asks.actor_failed)];
    let others = others.into_iter().map(|(reason, count)| (reason.to_owned(), count));
    others.chain(by_reason(&asks.failed)).collect()
}

/// Returns the count for every reason, including zero counts.
pub(super) fn by_reason(counts: &[(Reason, u64)]) -> Vec<(String, u64)> {
    let count = |reason| {
        counts.iter().find(|(candidate, _)| *candidate == reason).map_or(0, |(_, count)| *count)
    };
    Reason::ALL.into_iter().map(|reason| (label(&format!("{reason:?}")), count(reason))).collect()
}

fn milliseconds(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e6).round() / 1e3
}

/// The maximum number of groups in a response.
const MAX_GROUPS: usize = 1_000;
/// The maximum number of members listed per group.
const MAX_GROUP_MEMBERS: usize = 100;
/// The maximum length of a command in the log, in characters.
const MAX_LOGGED_CHARS: usize = 300;
/// Describes a node that will not join a cluster again.
const STAYS_OUT: &str = "it stays out until it is started again";
/// Stands in the log for an error that only the caller may see.
pub(super) const WITHHELD: &str = "not logged, because it may quote the state";
pub(super) const NODE_STOPPED: &str = "the node has stopped";
