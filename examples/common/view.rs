//! A node's view of its cluster: a child process prints each view as a line, and the parent process
//! reads the latest view.
//!
//! The `chaos` example and the `hosts` test share this module. Both identify nodes by number.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt;
use std::time::Duration;

use tellwire::membership::MemberStatus;
use tellwire::testkit::Process;
use tellwire::{Address, Node, UniqueAddress};

/// A snapshot of a node's view of its cluster.
///
/// ```text
///   Member 5f3a… 2#91c0… 1#b8a2…=Up 2#91c0…=Up 3#04fe…=Up? !south
///   phase  │     node    members; `?` means unreachable    unreachable data centres
///          cluster
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct View {
    phase: String,
    cluster: String,
    pub(crate) own: Incarnation,
    pub(crate) members: BTreeMap<Incarnation, MemberState>,
    pub(crate) unreachable_centres: BTreeSet<String>,
}

/// A node's number, and the UID that changes when the node restarts or rejoins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Incarnation {
    pub(crate) node: usize,
    pub(crate) uid: u64,
}

/// The state of a member in a view.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemberState {
    pub(crate) status: MemberStatus,
    pub(crate) is_reachable: bool,
}

/// A child process that prints its views, each after [`MARKER`].
#[derive(Debug)]
pub(crate) struct NodeProcess {
    pub(crate) process: Process,
    view: Option<View>,
}

/// Calls `report` with the node's view, and again whenever the view changes. `number_of` maps an
/// address to a node number.
///
/// The function polls the state, because a node may rejoin after the event stream of its previous
/// membership has ended.
pub(crate) async fn report_changes(
    node: &Node,
    number_of: impl Fn(&Address) -> usize,
    report: impl Fn(&View),
) -> Infallible {
    let mut last_view = None;
    loop {
        let view = View::of(node, &number_of);
        if last_view.as_ref() != Some(&view) {
            report(&view);
            last_view = Some(view);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether the nodes with these views form a single cluster with no other members, in which
/// all are `Up` and reachable. Returns `false` if a view is missing.
pub(crate) fn is_one_cluster(views: &[Option<View>]) -> bool {
    let Some(Some(first)) = views.first() else { return false };
    let healthy = MemberState { status: MemberStatus::Up, is_reachable: true };
    let expected: BTreeMap<_, _> = views.iter().flatten().map(|view| (view.own, healthy)).collect();
    let agrees = |view: &View| {
        view.is_member()
            && view.cluster == first.cluster
            && view.members == expected
            && view.unreachable_centres.is_empty()
    };
    views.iter().all(|view| view.as_ref().is_some_and(agrees))
}

impl NodeProcess {
    pub(crate) fn new(process: Process) -> Self {
        Self { process, view: None }
    }

    /// Reads the pending output of the process, and returns the last view that it has printed.
    pub(crate) async fn view(&mut self) -> Option<View> {
        while let Ok(line) = self.process.line(|line| line.contains(MARKER), Duration::ZERO).await {
            self.view = line.split_once(MARKER).and_then(|(_, text)| View::parse(text));
        }
        self.view.clone()
    }
}

impl View {
    /// Returns whether the node is a member of a cluster.
    pub(crate) fn is_member(&self) -> bool {
        self.phase == "Member"
    }

    /// Parses the output of `Display`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut words = text.split_whitespace();
        let phase = words.next()?.to_owned();
        let cluster = words.next()?.to_owned();
        let own = Incarnation::parse(words.next()?)?;
        let mut members = BTreeMap::new();
        let mut unreachable_centres = BTreeSet::new();
        for word in words {
            if let Some(name) = word.strip_prefix('!') {
                unreachable_centres.insert(name.to_owned());
            } else {
                let (member, state) = word.split_once('=')?;
                members.insert(Incarnation::parse(member)?, MemberState::parse(state)?);
            }
        }
        Some(Self { phase, cluster, own, members, unreachable_centres })
    }

    fn of(node: &Node, number_of: impl Fn(&Address) -> usize) -> Self {
        let cluster = node.cluster();
        let state = cluster.state();
        let mut members = BTreeMap::new();
        for member in state.members() {
            let is_reachable = !state.unreachable().contains(member.node());
            let member_state = MemberState { status: member.status(), is_reachable };
            members.insert(Incarnation::of(member.node(), &number_of), member_state);
        }
        let centres = state.unreachable_data_centres();
        Self {
            phase: format!("{:?}", cluster.phase()),
            cluster: state.cluster().map_or_else(|| "-".to_owned(), |id| id.to_string()),
            own: Incarnation::of(state.own(), &number_of),
            members,
            unreachable_centres: centres.iter().map(ToString::to_string).collect(),
        }
    }
}

impl Incarnation {
    pub(crate) fn of(node: &UniqueAddress, number_of: impl Fn(&Address) -> usize) -> Self {
        Self { node: number_of(node.address()), uid: node.uid().get() }
    }

    fn parse(text: &str) -> Option<Self> {
        let (node, uid) = text.split_once('#')?;
        Some(Self { node: node.parse().ok()?, uid: u64::from_str_radix(uid, 16).ok()? })
    }
}

impl MemberState {
    fn parse(text: &str) -> Option<Self> {
        let name = text.trim_end_matches('?');
        let status = MemberStatus::ALL.into_iter().find(|status| status.to_string() == name)?;
        Some(Self { status, is_reachable: !text.ends_with('?') })
    }
}

impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.phase, self.cluster, self.own)?;
        for (member, state) in &self.members {
            let marker = if state.is_reachable { "" } else { "?" };
            write!(f, " {member}={}{marker}", state.status)?;
        }
        for name in &self.unreachable_centres {
            write!(f, " !{name}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{:x}", self.node, self.uid)
    }
}

/// The text that precedes a view in a node's output.
pub(crate) const MARKER: &str = "sees ";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_cluster_requires_identical_views() {
        let is_one_with = |second: Option<&str>| {
            let views = [Some("Member c 0#7 0#7=Up 1#8=Up"), second];
            is_one_cluster(&views.map(|text| text.map(|text| View::parse(text).expect(text))))
        };
        assert!(is_one_with(Some("Member c 1#8 1#8=Up 0#7=Up")));
        assert!(!is_one_with(None));
        for second in [
            "Member d 1#8 0#7=Up 1#8=Up",
            "Member c 1#8 0#7=Up 1#8=Up?",
            "Member c 1#8 0#7=Up 1#8=Joining",
            "Member c 1#8 0#7=Up 1#8=Up !south",
            "Member c 1#8 1#8=Up",
            "Member c 1#9 0#7=Up 1#8=Up",
            "Joining - 1#8",
        ] {
            assert!(!is_one_with(Some(second)), "{second}");
        }
    }
}
