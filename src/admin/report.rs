//! What a node says of itself, in Rust and in JSON.
//!
//! Each field has a default: a node of another version may say more or less.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::diagnostic::{Code, Diagnostic};

/// A node, and its cluster as it sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeReport {
    /// The node, with its incarnation.
    pub node: String,
    /// The version of tellwire that it has.
    pub tellwire: String,
    /// How far it is as a member, in words.
    pub phase: String,
    /// Whether it takes part: it is Up in a cluster, or alone by choice, and does not stop.
    pub is_ready: bool,
    /// Its cluster; none if it is in none.
    pub cluster: Option<String>,
    /// Who leads its data centre.
    pub leader: Option<String>,
    /// All members that it knows, itself included.
    pub members: Vec<MemberReport>,
    /// The [`diagnostics`](Self::diagnostics) as text, with one line for each cause.
    pub problems: Vec<String>,
    /// The node's active problems.
    pub diagnostics: Vec<Diagnostic>,
    /// The pending decision about unreachable members, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub downing: Option<DowningReport>,
}

/// What downing will decide, unless reachability changes first.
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
    /// Why the store cannot be written.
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
    /// Returns the address of the node, without its incarnation.
    #[must_use]
    pub fn address(&self) -> &str {
        address_of(&self.node)
    }

    /// Counts the members that are up and reachable. A member counts as reachable if only one other
    /// member reports it as unreachable, unless that member is this node or reaches no member.
    #[must_use]
    pub fn members_up(&self) -> usize {
        let reaches_some = |by: &String| {
            // Newcomers say nothing yet.
            let is_new = |it: &MemberReport| matches!(&*it.status, "Joining" | "WeaklyUp");
            let reached = self.members.iter().filter(|it| !it.unreachable_by.contains(by));
            reached.filter(|it| !is_new(it)).count() > 1
        };
        let is_reached = |it: &&MemberReport| {
            it.is_reachable
                || matches!(&it.unreachable_by[..], [by] if *by != self.node && reaches_some(by))
        };
        self.members.iter().filter(|it| it.status == "Up").filter(is_reached).count()
    }
}

/// A member, as another one sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MemberReport {
    /// The member, with its incarnation.
    pub node: String,
    /// Its status: `Up`, say.
    pub status: String,
    /// Whether nobody says that it cannot be reached.
    pub is_reachable: bool,
    /// Who says so.
    pub unreachable_by: Vec<String>,
    /// Whether it has come up before all others.
    pub is_oldest: bool,
    /// Its roles.
    pub roles: Vec<String>,
    /// The version of the application on it.
    pub app_version: String,
    /// Its data centre.
    pub data_centre: String,
}

impl MemberReport {
    /// Returns the address of the member, without its incarnation.
    #[must_use]
    pub fn address(&self) -> &str {
        address_of(&self.node)
    }

    /// Returns whether the member can be asked what it knows. One that is not up yet, or was
    /// declared dead, does not take the others for members, and would refuse.
    #[must_use]
    pub fn takes_questions(&self) -> bool {
        self.is_reachable && matches!(&*self.status, "WeaklyUp" | "Up" | "Leaving")
    }
}

/// The association of a node with another one.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LinkReport {
    /// The address of the other one.
    pub peer: String,
    /// The state: `up`, say.
    pub state: String,
    /// The latest round trip, in milliseconds.
    pub round_trip_ms: Option<f64>,
    /// Tells and replies to the peer since it is known.
    pub sent: u64,
    /// Tells and replies from its present incarnation.
    pub received: u64,
    /// Tells that the peer has refused.
    pub refused: u64,
    /// Tells and replies that broken links may have swallowed.
    pub lost: u64,
    /// Tells and replies that wait here.
    pub queued: u64,
    /// Their size in bytes.
    pub queued_bytes: u64,
    /// Asks that wait for a reply.
    pub waiting_asks: u64,
    /// What went wrong last, in words.
    pub last_failure: Option<String>,
}

/// A group, and who is in it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupReport {
    /// Its name.
    pub name: String,
    /// How many members it has.
    pub size: usize,
    /// The first hundred of them.
    pub members: Vec<String>,
}

/// The entities of one kind, as a node has to do with them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct EntitiesReport {
    /// The kind.
    pub kind: String,
    /// How many of them are on the node.
    pub here: u64,
    /// How many of the kind's shards are on the node.
    pub shards: u64,
    /// How many shards the kind has; 0 if the node knows of nobody who runs it.
    pub all_shards: u64,
    /// How many shards are on their way from the node to another one.
    pub moving: u64,
    /// How many tells wait on the node until the home of their entity can be reached.
    pub waiting: u64,
}

/// A record that a follower has failed with too often.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct AsideReport {
    /// Its journal.
    pub journal: String,
    /// The name of the follower.
    pub follower: String,
    /// Its number in the journal.
    pub number: u64,
    /// When it was set aside, in milliseconds since 1970.
    pub time_ms: u64,
    /// What was wrong at last.
    pub why: String,
}

/// What a node has counted since its start.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Counts {
    /// Seconds since its start.
    pub running_for: u64,
    /// Tells and asks sent.
    pub tells_sent: u64,
    /// Tells and asks received.
    pub tells_received: u64,
    /// Those that a mailbox took.
    pub delivered: u64,
    /// Replies sent.
    pub replies_sent: u64,
    /// Replies received.
    pub replies_received: u64,
    /// Bytes written to links.
    pub bytes_sent: u64,
    /// Bytes read from links.
    pub bytes_received: u64,
    /// Tells and replies that wait to be sent.
    pub queued: u64,
    /// Asks that wait for a reply.
    pub waiting_asks: u64,
    /// The slowest of the latest round trips to peers, in milliseconds.
    pub slowest_round_trip_ms: Option<f64>,
    /// Dead letters, by reason.
    pub dead_letters: BTreeMap<String, u64>,
    /// Asks that have ended without a reply, by reason.
    pub unanswered_asks: BTreeMap<String, u64>,
    /// Handshakes that were refused.
    pub handshakes_refused: u64,
}

/// What has happened lately.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Recent {
    /// The entries, the oldest first.
    pub entries: Vec<RecentEntry>,
    /// How many have been forgotten since the one that was asked after.
    pub missed: u64,
    /// The number of the last entry; the next question asks after it.
    pub last: u64,
}

/// An event, or one or more dead letters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RecentEntry {
    /// Its number, which grows by one.
    pub number: u64,
    /// When it happened, in milliseconds since 1970.
    pub time_ms: u64,
    /// The kind of event, or the reason of the dead letter: `up`, `unknown_path`.
    pub kind: String,
    /// All of it, in words.
    pub text: String,
    /// How many tells a dead letter stands for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// Whom a dead letter was for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// What it was.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manifest: Option<String>,
    /// The node at the other end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// The cause of a refused handshake.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<Code>,
}

/// Returns the address of a node that is named with its incarnation.
pub(super) fn address_of(node: &str) -> &str {
    node.split('#').next().unwrap_or(node)
}

/// Returns the name of a variant as labels have it: `unknown_path` for `UnknownPath`.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::Reason;

    #[test]
    fn labels_are_the_names_of_variants() {
        assert_eq!(label(&format!("{:?}", Reason::UnknownPath)), "unknown_path");
        assert_eq!(label("HandshakeRefused { peer: None }"), "handshake_refused");
        assert_eq!(label("Up(Member)"), "up");
    }

    #[test]
    fn a_report_of_another_version_is_read() {
        let report: NodeReport =
            serde_json::from_str(r#"{"node":"tcp://A@a:1","weather":"fine"}"#).unwrap();
        assert_eq!((report.node.as_str(), report.members.len()), ("tcp://A@a:1", 0));
    }
}
