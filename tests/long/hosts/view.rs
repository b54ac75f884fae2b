//! A node's view of its cluster, which the node prints as a line and the test parses.

use std::fmt;

use tellwire::membership::Member;
use tellwire::{Node, UniqueAddress};

/// A snapshot of a node's view of its cluster.
///
/// ```text
///   Member 5f3a90b2c6d1e487 2#91c0 !south 1#b8a2=Up 2#91c0=Up 3#04fe=Up?
///   phase  cluster          node   │      members; `?` marks an unreachable member
///                                  unreachable data centres
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct View {
    phase: String,
    cluster: String,
    identity: String,
    members: Vec<String>,
}

impl View {
    /// Returns the current view of `node`.
    pub(crate) fn of(node: &Node) -> Self {
        let cluster = node.cluster();
        let state = cluster.state();
        let row = |member: &Member| {
            let marker = if state.unreachable().contains(member.node()) { "?" } else { "" };
            format!("{}={}{marker}", format_node(member.node()), member.status())
        };
        let mut members: Vec<String> = state.members().iter().map(row).collect();
        members.extend(state.unreachable_data_centres().iter().map(|name| format!("!{name}")));
        members.sort();
        Self {
            phase: format!("{:?}", cluster.phase()),
            cluster: state.cluster().map_or_else(|| "-".to_owned(), |id| id.to_string()),
            identity: format_node(state.own()),
            members,
        }
    }

    /// Parses the output of `Display`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace().map(str::to_owned);
        let phase = words.next()?;
        let cluster = words.next()?;
        let identity = words.next()?;
        Some(Self { phase, cluster, identity, members: words.collect() })
    }

    /// Returns whether these nodes form a single cluster with no other members, in which all are
    /// `Up` and reachable.
    pub(crate) fn are_one_cluster(views: &[&Self]) -> bool {
        let mut all: Vec<String> =
            views.iter().map(|view| format!("{}=Up", view.identity)).collect();
        all.sort();
        let agree = |view: &&Self| {
            view.phase == "Member" && view.cluster == views[0].cluster && view.members == all
        };
        views.iter().all(agree)
    }

    /// Returns the node's incarnation, if the node is a member.
    pub(crate) fn incarnation(&self) -> Option<&str> {
        (self.phase == "Member").then_some(&self.identity)
    }

    /// Returns whether this node sees a member on `host` as unreachable.
    pub(crate) fn sees_unreachable(&self, host: usize) -> bool {
        let is_on_host = |member: &&String| member.starts_with(&format!("{host}#"));
        self.members.iter().filter(is_on_host).any(|member| member.ends_with('?'))
    }

    /// Returns whether this node sees the named data centre as unreachable.
    pub(crate) fn sees_centre_unreachable(&self, name: &str) -> bool {
        self.members.iter().any(|word| word.strip_prefix('!') == Some(name))
    }
}

impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} {}", self.phase, self.cluster, self.identity, self.members.join(" "))
    }
}

/// Formats the node's host number, and a UID prefix long enough to distinguish incarnations.
pub(crate) fn format_node(node: &UniqueAddress) -> String {
    let address = node.address().to_string();
    let host = address.rsplit(['.', ':']).nth(1).unwrap_or(&address);
    format!("{host}#{:.6}", node.uid().to_string())
}
