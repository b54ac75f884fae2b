//! Admin request handlers: execute an operator's queries and commands on the local node.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::capture::Recorder;
use super::diagnostics::{self, diagnostics};
use super::history::Records;
use super::query::{Question, Since, VERSION};
use super::recording::{RecordedMessage, Recording};
use super::report::{
    Counts, DowningReport, GroupReport, LinkReport, MemberReport, NodeReport, Recent, label,
};
use super::{entities, join, journals};
use crate::address::Excerpt;
use crate::address::{Address, UniqueAddress};
use crate::association::AssociationState;
use crate::compat::phrase::STAYS_OUT;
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
/// logged together with the caller `by`.
pub(super) async fn answer(
    node: &WeakNode,
    question: Question,
    by: &str,
) -> Result<String, String> {
    let records = node.upgrade().map(|node| Records::of(&node));
    let (Some(records), Some(order)) = (records, order_to("this node", &question)) else {
        return carry_out(node, question, by).await;
    };
    let mut is_logged = log_order(&records, by, &order);
    if !is_logged && matches!(question, Question::Leave) {
        // Log before executing, because leaving may end the process.
        is_logged = log_deed(&records, by, &order);
    }
    let answer = carry_out(node, question, by).await;
    match &answer {
        // A count of 0 means that no record was retried, so the command had no effect.
        Ok(count) if !is_logged && count != "0" => _ = log_deed(&records, by, &order),
        Ok(_) => {}
        Err(why) => log_refusal(is_logged, by, why),
    }
    answer
}

/// Logs that a command was refused or has failed, provided that the command itself was logged.
pub(super) fn log_refusal(is_logged: bool, by: &str, why: &str) {
    if is_logged {
        // Do not repeat the command, so that a search of the log finds each command exactly once.
        tracing::info!(by, why = cut(why), "an operator's order was refused, or has failed");
    }
}

async fn carry_out(node: &WeakNode, question: Question, by: &str) -> Result<String, String> {
    // Upgrade on demand and never hold the node across a wait, because the node stops when its last
    // handle is dropped.
    let here = || node.upgrade().ok_or(STOPPED);
    let cluster = || here().map(|node| node.cluster());
    let records = || here().map(|node| Records::of(&node));
    match question {
        Question::Ping => json(&()),
        Question::Node => {
            let explanation = cluster()?.explain().await.ok();
            json(&report(&here()?, explanation.as_ref()).await)
        }
        Question::Problems => json(&lines(&diagnostics::current(node).await.ok_or(STOPPED)?)),
        Question::Diagnostics => json(&diagnostics::current(node).await.ok_or(STOPPED)?),
        Question::OtherClusters => {
            let islands = cluster()?.explain().await.map(|known| known.islands).unwrap_or_default();
            json(&Vec::from_iter(islands.iter().map(Island::diagnostic)))
        }
        Question::Stores => json(&journals::stores(&here()?)),
        Question::Explain => json_or_why(cluster()?.explain().await.map(|it| it.to_string())),
        Question::Links => json(&links(&here()?)),
        Question::Groups => json(&groups(&here()?)),
        Question::Entities => json(&entities::list(&here()?)),
        Question::Home { kind, key } => json(&entities::home(&here()?, &kind, &key)?),
        Question::Counts => json(&counts(&here()?)),
        Question::Events(since) => json(&Recent::from(records()?.events.after(since).await)),
        Question::DeadLetters(since) => {
            json(&Recent::from(records()?.dead_letters.after(since).await))
        }
        Question::Messages { with, payloads, since } => {
            let recorder = record(&here()?, &with, payloads, by)?;
            json(&recording(&recorder, payloads, since).await)
        }
        Question::SetAside => json(&journals::set_aside(&here()?).await?),
        Question::TryAgain { journal, number } => {
            json(&journals::try_again(&here()?, &journal, number).await?)
        }
        Question::Forget { journal, follower } => {
            let forgotten = journals::forget(&here()?, &journal, &follower).await;
            json_or_why(forgotten.map_err(|why| why.replace(&follower, shown_follower(&follower))))
        }
        Question::Join { seeds } => json(&join::join(node, seeds).await?),
        Question::Leave => {
            let cluster = cluster()?;
            let was_outside = cluster.phase() == Phase::Joining;
            json_or_why(cluster.leave().await.map(|cause| match cause {
                _ if was_outside => format!("this node was in no cluster; {STAYS_OUT}"),
                StopCause::Left if cluster.view().borrow().is_left() => cause.to_string(),
                StopCause::Left => format!(
                    "{cause}, but no member that stays is known to have heard of it: if they go on \
                     to list it, `tellwire down` it there"
                ),
                _ => format!("{cause}; {STAYS_OUT}"),
            }))
        }
        Question::Down { node, warn } => {
            let address = node.parse().map_err(|error| format!("`{}`: {error}", shown(&node)))?;
            let warnings = cluster()?.down_with_warnings(&address).await;
            json_or_why(warnings.map(|warnings| warn.then_some(warnings)))
        }
    }
}

/// Returns the recorded messages after `since`, waiting for new messages if there are none.
async fn recording(recorder: &Recorder, payloads: bool, since: Since) -> Recording {
    let mut recording = Recording::from(recorder.messages.after(since).await);
    if !payloads {
        // The recorder may be capturing payloads for another caller.
        recording.messages.iter_mut().for_each(RecordedMessage::strip);
    }
    recording
}

/// Returns the recorder for the traffic with the peer `with`. If a new recording starts, logs the
/// caller.
fn record(node: &Node, with: &str, payloads: bool, by: &str) -> Result<Arc<Recorder>, String> {
    let with: Address = with.parse().map_err(|error| format!("`{}`: {error}", shown(with)))?;
    let records = Records::of(node);
    let (recorder, is_new) = records.recorders.of(node, &with, payloads, by)?;
    if is_new {
        let what =
            if payloads { "messages and their payloads" } else { "kind and size of messages" };
        let order = format!("this node records {what} to and from {with}");
        if !log_order(&records, by, &order) {
            log_deed(&records, by, &order);
        }
    }
    Ok(recorder)
}

/// Describes a command for the log, or returns `None` for a query. `at` names the node that
/// executes the command.
pub(super) fn order_to(at: &str, question: &Question) -> Option<String> {
    Some(match question {
        Question::Join { seeds } => format!("{at} joins {}", shown(&seeds.join(", "))),
        Question::Leave => format!("{at} leaves its cluster"),
        Question::Down { node: dead, .. } => format!("{at} declares {} dead", shown(dead)),
        Question::TryAgain { journal, .. } => format!("{at} tries records of {journal} again"),
        Question::Forget { journal, follower } => {
            format!("{at} keeps nothing of {journal} for {}", shown_follower(follower))
        }
        _ => return None,
    })
}

/// Formats a user-supplied list of addresses, redacting any parts that may contain secrets.
fn shown(addresses: &str) -> String {
    let all = addresses.split([',', ';', ' ']).filter(|it| !it.is_empty());
    Vec::from_iter(all.map(Excerpt::before_secrets)).join(", ")
}

/// Redacts possible secrets from a follower's name, which may be a malformed actor path.
fn shown_follower(name: &str) -> &str {
    let is_no_path = name.contains("://") && name.parse::<ActorPath>().is_err();
    if is_no_path { Excerpt::before_secrets(name) } else { name }
}

/// Logs a command and its caller, using a throttle separate from other log messages. Returns
/// `false` if the entry was throttled.
pub(super) fn log_order(records: &Records, by: &str, order: &str) -> bool {
    log(records.orders.admit(), by, order)
}

/// Logs a command that has an effect. A separate throttle ensures that a flood of other commands
/// cannot hide the entry.
fn log_deed(records: &Records, by: &str, order: &str) -> bool {
    log(records.deeds.admit_once(format!("{by} {order}")), by, order)
}

fn log(admitted: Option<Option<u64>>, by: &str, order: &str) -> bool {
    let Some(held_back) = admitted else { return false };
    let order = cut(order);
    tracing::info!(by, order, held_back, "an operator's order has come; it may be refused");
    true
}

/// Truncates a command, or an error that may quote the command, to the maximum length for the log.
fn cut(text: &str) -> String {
    match text.char_indices().nth(LONGEST_ORDER) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

fn json(answer: &impl Serialize) -> Result<String, String> {
    serde_json::to_string(answer).map_err(|error| error.to_string())
}

fn json_or_why<T: Serialize, E: ToString>(answer: Result<T, E>) -> Result<String, String> {
    json(&answer.map_err(|error| error.to_string())?)
}

/// Returns whether the node is ready: open, not stopping, and either `Up` or `WeaklyUp` in a
/// cluster or deliberately standalone.
pub(super) fn is_ready(node: &Node) -> bool {
    let cluster = node.cluster();
    let is_up = |status| matches!(status, MemberStatus::Up | MemberStatus::WeaklyUp);
    let takes_part = match cluster.phase() {
        Phase::Idle => true,
        Phase::Member => cluster.self_member().is_some_and(|member| is_up(member.status())),
        _ => false,
    };
    takes_part && node.is_open() && !node.core().is_stopping()
}

/// Builds the report on a node's identity and the state of its cluster.
pub(super) async fn report(node: &Node, explanation: Option<&Explanation>) -> NodeReport {
    let diagnostics = diagnostics(node, explanation).await;
    let downing = explanation.and_then(|known| known.downing.as_ref()).map(|next| DowningReport {
        due_in_ms: u64::try_from(next.due_in.as_millis()).unwrap_or(u64::MAX),
        nodes: next.nodes.iter().map(|node| node.address().to_string()).collect(),
    });
    let state = node.cluster().state();
    let known = members(node);
    let accusers = |member: &UniqueAddress| {
        let accusations = explanation.into_iter().flat_map(|it| &it.accusations);
        let of_member = accusations.filter(|it| it.subject == *member);
        of_member.flat_map(|it| &it.observers).map(ToString::to_string).collect()
    };
    let up = known.iter().filter(|member| member.up_number().is_some());
    let oldest = up.min_by(|one, other| one.age_order(other)).map(Member::node);
    let members = known.iter().map(|member| MemberReport {
        node: member.node().to_string(),
        status: member.status().to_string(),
        is_reachable: !state.unreachable().contains(member.node()),
        is_oldest: oldest == Some(member.node()),
        unreachable_by: accusers(member.node()),
        roles: member.profile().roles().map(ToString::to_string).collect(),
        app_version: member.profile().app_version().to_string(),
        data_centre: member.profile().data_centre().to_string(),
    });
    NodeReport {
        node: node.unique_address().to_string(),
        tellwire: VERSION.to_owned(),
        phase: match explanation {
            Some(it) if it.phase == Phase::Stopped(StopCause::Left) && it.cluster.is_none() => {
                "told to leave while it looked for one".to_owned()
            }
            Some(explanation) => explanation.phase.to_string(),
            None => "in no cluster".to_owned(),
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
pub(super) fn why_not_ready(node: &Node) -> String {
    let core = node.core();
    match core.is_stopping() {
        true => "it is about to stop".to_owned(),
        false if !node.is_open() => "it is not open yet".to_owned(),
        false => match node.cluster().self_member() {
            Some(member) if node.cluster().phase() == Phase::Member => {
                format!("it is {} in its cluster", member.status())
            }
            _ if node.cluster().stays_out() => {
                let phase = node.cluster().phase();
                let would_return = core.settings.cluster.when_downed == WhenDowned::Rejoin;
                let why = match would_return || phase == Phase::Stopped(StopCause::Left) {
                    true => "as it was told to leave",
                    false => "by `cluster.when_downed`",
                };
                let phase = match node.cluster().state().cluster() {
                    Some(_) => phase.to_string(),
                    None => "in no cluster".to_owned(),
                };
                format!("it is {phase}; {STAYS_OUT}, {why}")
            }
            _ => format!("it is {}", node.cluster().phase()),
        },
    }
}

/// Returns a report for each of the node's associations, sorted by peer address.
pub(super) fn links(node: &Node) -> Vec<LinkReport> {
    // Omit disconnected clients, whose associations are retained for a while.
    let counts =
        |it: &&AssociationSnapshot| !it.address.is_nowhere() || it.state == AssociationState::Up;
    let mut links: Vec<_> = node.associations().iter().filter(counts).map(link).collect();
    links.sort_by(|one, other| one.peer.cmp(&other.peer));
    links
}

fn link(association: &AssociationSnapshot) -> LinkReport {
    LinkReport {
        peer: association.address.to_string(),
        state: association.state.to_string(),
        round_trip_ms: association.round_trip.map(milliseconds),
        sent: association.sent,
        received: association.received,
        refused: association.refused,
        lost: association.lost,
        queued: association.queued_frames as u64,
        queued_bytes: waiting_bytes(association) as u64,
        waiting_asks: association.waiting_asks as u64,
        last_failure: association.last_failure.clone(),
    }
}

/// Returns the size in bytes of the queued tells and replies.
///
/// The control lane is excluded: control messages are also queued for a peer that is gone, and do
/// not indicate a backlog for the peer's actors.
pub(super) fn waiting_bytes(association: &AssociationSnapshot) -> usize {
    association.queued_bytes.saturating_sub(association.queued(Lane::Control).bytes)
}

/// Returns a report for each group known to the node.
pub(super) fn groups(node: &Node) -> Vec<GroupReport> {
    let report = |name: String| {
        let members = node.group(&name).members();
        let first = members.iter().take(MOST_OF_GROUP).map(ToString::to_string).collect();
        GroupReport { name: OneLine(name).to_string(), size: members.len(), members: first }
    };
    node.groups().into_iter().take(MOST_GROUPS).map(report).collect()
}

/// Returns the node's counters.
pub(super) fn counts(node: &Node) -> Counts {
    let (stats, links) = (node.stats(), node.associations());
    let there = |counted: Vec<(String, u64)>| counted.into_iter().filter(|(_, count)| *count > 0);
    Counts {
        running_for: now().saturating_duration_since(Records::of(node).since).as_secs(),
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
        dead_letters: there(by_reason(&stats.dead_letters)).collect(),
        unanswered_asks: there(unanswered(&stats.unanswered_asks)).collect(),
        handshakes_refused: stats.handshakes_refused,
    }
}

/// Returns the number of asks that ended without a reply, by reason.
pub(super) fn unanswered(asks: &UnansweredAsks) -> Vec<(String, u64)> {
    let others =
        [("late", asks.late), ("given_up", asks.given_up), ("actor_failed", asks.actor_failed)];
    let others = others.into_iter().map(|(reason, count)| (reason.to_owned(), count));
    others.chain(by_reason(&asks.failed)).collect()
}

/// Returns the count for every reason, including zero counts.
pub(super) fn by_reason(counted: &[(Reason, u64)]) -> Vec<(String, u64)> {
    let count =
        |reason| counted.iter().find(|(it, _)| *it == reason).map_or(0, |(_, count)| *count);
    Reason::ALL.into_iter().map(|it| (label(&format!("{it:?}")), count(it))).collect()
}

fn milliseconds(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e6).round() / 1e3
}

/// The maximum number of groups in a response.
const MOST_GROUPS: usize = 1_000;
/// The maximum number of members listed per group.
const MOST_OF_GROUP: usize = 100;
/// The maximum length of a command in the log, in characters.
const LONGEST_ORDER: usize = 300;
const STOPPED: &str = "the node has stopped";
