//! Reports that a node returns for admin queries, as Rust types and as JSON.
//!
//! Every field has a default, because a node of another version may report more or fewer fields.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::diagnostic::{Code, Diagnostic};

/// The status of a node, and the node's view of its cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeReport {
    /// The node's address and incarnation.
    pub node: String,
    /// The tellwire version that the node runs.
    pub tellwire: String,
    /// The node's membership phase, as text.
    pub phase: String,
    /// Whether the node is ready: either `Up` in a cluster or deliberately standalone, and not
    /// shutting down.
    pub is_ready: bool,
    /// The node's cluster, or `None` if the node is not in a cluster.
    pub cluster: Option<String>,
    /// The leader of the node's data centre.
    pub leader: Option<String>,
    /// All members that the node knows, including the node itself.
    pub members: Vec<MemberReport>,
    /// The [`diagnostics`](Self::diagnostics) as text, with one line for each cause.
    pub problems: Vec<String>,
    /// The node's active problems.
    pub diagnostics: Vec<Diagnostic>,
    /// The pending downing decision about unreachable members, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub downing: Option<DowningReport>,
}

/// The expected outcome of downing, unless reachability changes first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DowningReport {
    /// The time until the decision, in milliseconds.
    pub due_in_ms: u64,
    /// The addresses of the members that will be downed.
    pub nodes: Vec<String>,
}

/// A store that a node uses.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct StoreReport {
    pub(super) name: String,
    /// The reason why the store cannot be written, if any.
    pub(super) error: Option<String>,
    /// The number of open journals, which may exceed the length of `journals`.
    pub(super) all_journals: usize,
    pub(super) journals: Vec<JournalReport>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct JournalReport {
    pub(super) name: String,
    /// The number of the last record.
    pub(super) last: u64,
    pub(super) consumers: Vec<ConsumerReport>,
}

/// A follower of a journal, or a node that the journal is synced with.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ConsumerReport {
    pub(super) name: String,
    /// The number of records that the consumer has not handled yet.
    pub(super) lag: u64,
    pub(super) is_stalled: bool,
}

impl NodeReport {
    /// Returns the address of the node, without the incarnation.
    #[must_use]
    pub fn address(&self) -> &str {
        address_of(&self.node)
    }

    /// Counts the members that are `Up` and reachable.
    ///
    /// A member that only a single observer reports as unreachable still counts as reachable,
    /// unless the observer is this node or reaches no other member.
    #[must_use]
    pub fn members_up(&self) -> usize {
        let reaches_others = |observer: &String| {
            // New members do not report on reachability yet.
            let is_new = |member: &MemberReport| matches!(&*member.status, "Joining" | "WeaklyUp");
            let reached =
                self.members.iter().filter(|member| !member.unreachable_by.contains(observer));
            reached.filter(|member| !is_new(member)).count() > 1
        };
        let is_reached = |member: &&MemberReport| {
            member.is_reachable
                || matches!(&member.unreachable_by[..], [observer] if *observer != self.node && reaches_others(observer))
        };
        self.members.iter().filter(|member| member.status == "Up").filter(is_reached).count()
    }
}

/// A cluster member, as seen by the reporting node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MemberReport {
    /// The member's address and incarnation.
    pub node: String,
    /// The member's status, such as `Up`.
    pub status: String,
    /// Whether no member reports this member as unreachable.
    pub is_reachable: bool,
    /// The members that report this member as unreachable.
    pub unreachable_by: Vec<String>,
    /// Whether the member became `Up` before all other members.
    pub is_oldest: bool,
    /// The member's roles.
    pub roles: Vec<String>,
    /// The version of the application that the member runs.
    pub app_version: String,
    /// The member's data centre.
    pub data_centre: String,
}

impl MemberReport {
    /// Returns the address of the member, without the incarnation.
    #[must_use]
    pub fn address(&self) -> &str {
        address_of(&self.node)
    }

    /// Returns whether the member is expected to answer forwarded queries.
    ///
    /// A node that is still joining, or that was downed, does not regard the other nodes as
    /// members, and would refuse their queries.
    #[must_use]
    pub fn takes_questions(&self) -> bool {
        self.is_reachable && matches!(&*self.status, "WeaklyUp" | "Up" | "Leaving")
    }
}

/// The status and counters of the association with a peer.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LinkReport {
    /// The peer's address.
    pub peer: String,
    /// The state of the association, such as `up`.
    pub state: String,
    /// The latest round-trip time, in milliseconds.
    pub round_trip_ms: Option<f64>,
    /// The number of tells and replies sent to the peer since the peer became known.
    pub sent: u64,
    /// The number of tells and replies received from the peer's current incarnation.
    pub received: u64,
    /// The number of tells that the peer has refused.
    pub refused: u64,
    /// The number of tells and replies that may have been lost on broken links.
    pub lost: u64,
    /// The number of tells and replies queued for the peer.
    pub queued: u64,
    /// The size of the queued messages, in bytes.
    pub queued_bytes: u64,
    /// The number of asks that are waiting for a reply from the peer.
    pub waiting_asks: u64,
    /// The most recent failure, as text.
    pub last_failure: Option<String>,
}

/// A group and its members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupReport {
    /// The group's name.
    pub name: String,
    /// The number of actors in the group.
    pub size: usize,
    /// The first 100 actors in the group.
    pub members: Vec<String>,
}

/// A node's metrics for an entity kind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct EntitiesReport {
    /// The name of the kind.
    pub kind: String,
    /// The number of entities of the kind on the node.
    pub here: u64,
    /// The number of the kind's shards on the node.
    pub shards: u64,
    /// The total number of shards of the kind, or 0 if the node knows no host for the kind.
    pub all_shards: u64,
    /// The number of shards that the node is handing off to another node.
    pub moving: u64,
    /// The number of tells buffered on the node until the host of their entity is reachable.
    pub waiting: u64,
    /// The number of the node's calls of `ask_once` that have ended with an unknown outcome.
    #[serde(skip_serializing_if = "is_zero")]
    pub unknown_outcomes: u64,
    /// The number of the kind's keys that the node observes.
    #[serde(skip_serializing_if = "is_zero")]
    pub observed_keys: u64,
    /// The metrics of the kind's reminders and posts. `None` unless the node hosts the kind with a
    /// store or has found parked messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stored: Option<StoredCounts>,
    /// Up to five entities on the node that have long queues or have recently refused messages,
    /// starting with the longest queue.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub busiest_keys: Vec<BusyKeyReport>,
}

/// An entity that has a long queue, or has recently refused messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BusyKeyReport {
    /// The key of the entity.
    pub key: String,
    /// The number of messages in the entity's queue.
    pub queued: u64,
    /// The number of messages that the entity has refused since it became overloaded.
    pub refused: u64,
}

/// A node's metrics for the stored messages of an entity kind: its reminders and posts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StoredCounts {
    /// The number of messages that the node has handled and committed.
    pub delivered: u64,
    /// The sum of the times from when each delivered message was due until its turn began, in
    /// milliseconds.
    pub lateness_ms: u64,
    /// The number of failed attempts after which the node has scheduled another attempt.
    pub retried: u64,
    /// The number of messages that the node has parked, and of occurrences that it has given up.
    pub exhausted: u64,
    /// The number of parked messages in the whole store at the node's latest poll, up to 100,000.
    pub parked: u64,
    /// The number of requests and tasks that have used up their attempts on the node.
    pub given_up: u64,
    /// The number of idempotent asks that the node has answered with a stored reply.
    pub repeated: u64,
    /// The number of tasks that are running on the node.
    pub running_tasks: u64,
}

/// A reminder or a post that waits in a store, without its payload.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PendingReport {
    /// The ID of the message in its store.
    pub id: u64,
    /// The key of the receiving entity.
    pub key: String,
    /// `reminder`, `post`, `request`, `task`, `cancellation`, `outcome`, or `schedule` for a
    /// declared schedule.
    pub origin: String,
    /// The name of a reminder.
    pub name: Option<String>,
    /// The time of the next attempt in milliseconds since the Unix epoch, or `None` if the message
    /// is parked.
    pub due_ms: Option<u64>,
    /// The number of failed attempts.
    pub attempts: u32,
    /// The error of the last failed attempt.
    pub error: Option<String>,
    /// The codec and the manifest of the message.
    pub wire_name: String,
    /// The entity that waits for the outcome of a request or a task, as `kind/key`. A listing
    /// spends at most 2 s on reading senders, and omits the rest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sender: Option<String>,
}

/// A parked journal record: a record on which a follower has failed too often.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ParkedReport {
    /// The name of the journal.
    pub journal: String,
    /// The name of the follower.
    pub follower: String,
    /// The record's number in the journal.
    pub number: u64,
    /// The time at which the record was parked, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The error of the last attempt.
    pub why: String,
}

/// A node's counters since startup, and its current queue lengths.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Counts {
    /// The node's uptime, in seconds.
    pub running_for: u64,
    /// The number of tells and asks sent.
    pub tells_sent: u64,
    /// The number of tells and asks received.
    pub tells_received: u64,
    /// The number of received tells and asks that a mailbox accepted.
    pub delivered: u64,
    /// The number of replies sent.
    pub replies_sent: u64,
    /// The number of replies received.
    pub replies_received: u64,
    /// The number of bytes written to links.
    pub bytes_sent: u64,
    /// The number of bytes read from links.
    pub bytes_received: u64,
    /// The number of tells and replies queued for sending.
    pub queued: u64,
    /// The number of asks that are waiting for a reply.
    pub waiting_asks: u64,
    /// The highest of the latest round-trip times to all peers, in milliseconds.
    pub slowest_round_trip_ms: Option<f64>,
    /// The number of dead letters, by reason.
    pub dead_letters: BTreeMap<String, u64>,
    /// The number of asks that ended without a reply, by reason.
    pub unanswered_asks: BTreeMap<String, u64>,
    /// The number of refused handshakes.
    pub handshakes_refused: u64,
}

/// A node's recent events or dead letters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Recent {
    /// The entries, oldest first.
    pub entries: Vec<RecentEntry>,
    /// The number of entries after the requested position that are no longer available.
    pub missed: u64,
    /// The sequence number of the last entry, from which the next query resumes.
    pub last: u64,
}

/// An event, or one or more dead letters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RecentEntry {
    /// The entry's sequence number, which increases by 1 per entry.
    pub number: u64,
    /// The time of the entry, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The kind of event or the reason for the dead letter, such as `up` or `unknown_path`.
    pub kind: String,
    /// The full description, as text.
    pub text: String,
    /// For a dead letter, the number of tells that the entry represents.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// For a dead letter, the intended recipient.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// For a dead letter, the manifest of the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manifest: Option<String>,
    /// The peer involved, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// The cause of a refused handshake.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<Code>,
}

/// Strips the incarnation from a node's name, and returns the address.
pub(super) fn address_of(node: &str) -> &str {
    node.split('#').next().unwrap_or(node)
}

/// Converts a variant's name to a snake-case label, such as `UnknownPath` to `unknown_path`.
pub(super) fn label(variant: &str) -> String {
    let name = variant.split([' ', '(', '{']).next().unwrap_or_default();
    let mut label = String::with_capacity(name.len() + 4);
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !label.is_empty() {
            label.push('_');
        }
        label.push(letter.to_ascii_lowercase());
    }
    label
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::Reason;

    #[test]
    fn labels_are_snake_case_variant_names() {
        assert_eq!(label(&format!("{:?}", Reason::UnknownPath)), "unknown_path");
        assert_eq!(label("HandshakeRefused { peer: None }"), "handshake_refused");
        assert_eq!(label("Up(Member)"), "up");
    }

    #[test]
    fn report_with_unknown_and_missing_fields_is_parsed() {
        let report: NodeReport =
            serde_json::from_str(r#"{"node":"tcp://A@a:1","weather":"fine"}"#).unwrap();
        assert_eq!((report.node.as_str(), report.members.len()), ("tcp://A@a:1", 0));
    }
}
