//! Cluster diagnostics: an [`Explanation`] describes the cluster's condition and its causes to
//! operators, as data and as text.
//!
//! All types in this module are read-only snapshots, and do not influence the protocol.

mod diagnostics;
mod unreachable;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::cluster_id::ClusterId;
use super::downing::{Cause, Decision};
use super::event::JoinRefusal;
use super::failover::FailoverStatus;
use super::gossip::Tombstones;
use super::machine::Phase;
use super::member::MemberStatus;
use super::profile::Label;
pub use super::reachability::ReachabilityStatus;
pub use super::refusals::{Refusals, RefusedPdu};
use crate::address::{Address, UniqueAddress};
use crate::diagnostic::{Code, Diagnostic, lines};
use crate::event::{NodeEvent, OneLine};
use crate::link_error::LinkError;

/// A snapshot of the cluster's condition and its causes, as seen by one node.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Explanation {
    /// The node that produced this explanation.
    pub own: UniqueAddress,
    /// The node's membership phase.
    pub phase: Phase,
    /// The node's cluster, or `None` before the node is a member.
    pub cluster: Option<ClusterId>,
    /// The leader of the node's data centre.
    pub leader: Option<UniqueAddress>,
    /// The number of known members, in any status.
    pub members: usize,
    /// The progress of joining, or `None` if the node is not joining.
    pub joining: Option<JoinProgress>,
    /// The nodes whose answers would help this node to form a cluster again.
    pub(super) awaited_nodes: Vec<Address>,
    /// The nodes that do not answer this node's join requests, each with its error.
    pub silent: Vec<SilentSeed>,
    /// The seeds that do not answer and have never been fellow members, and so may be in another
    /// cluster.
    ///
    /// If this node is the only member, the list also includes former fellow members, unless this
    /// node saw them leave.
    pub unheard: Vec<SilentSeed>,
    /// The handshakes that failed authentication, for example because a certificate or secret
    /// rotation missed a node. There is one entry per cause, and none for a node that has since
    /// been admitted.
    pub unproven: Vec<NodeEvent>,
    /// The member that refuses to admit this node, and the reason. The value is `None` if the node
    /// is not joining.
    pub refused: Option<(UniqueAddress, JoinRefusal)>,
    /// The other clusters of the same system that this node has recently discovered, each with the
    /// reason why the clusters have not merged.
    pub islands: Vec<Island>,
    /// The members that must see the current state, and have not seen it yet. These members block
    /// convergence.
    pub not_seen: Vec<UniqueAddress>,
    /// Whether a member may be in `not_seen` because it has yet to write its members file.
    pub(super) is_recording_change: bool,
    /// The unreachable data centres, with their observers. An unreachable data centre does not
    /// block convergence, and its members are not downed automatically.
    pub unreachable_data_centres: Vec<LostDataCentre>,
    /// The members reported as unreachable, with their observers. These members may block
    /// convergence.
    pub accusations: Vec<Accusation>,
    /// The outcomes of the accusations that involve several data centres, and that are not
    /// explained by an unreachable data centre.
    pub(super) cross_centre_outcomes: Vec<(UniqueAddress, Outcome)>,
    /// The nodes whose join requests this node refuses because their settings differ.
    pub turned_away: Vec<(Address, JoinRefusal)>,
    /// For each refused node, a description of the values that differ from the cluster's.
    pub(super) setting_differences: Vec<(Address, String)>,
    /// A description of how far the cluster is below its minimum size.
    pub(super) shortfall: Option<String>,
    /// The members that have announced their departure, which their data centre has not confirmed
    /// yet.
    pub(super) departed: BTreeSet<UniqueAddress>,
    /// The removed members, with their removal times.
    pub(super) removed: Arc<Tombstones>,
    /// The former fellow members that have not returned since this node's cluster was formed again.
    pub missing: Vec<Missing>,
    /// The members that are not `Up` yet, each with the reason.
    pub waiting: Vec<Waiting>,
    /// The expected downing decision, if the situation does not change.
    pub downing: Option<Forecast>,
    /// The counts of membership messages (PDUs) that this node has refused.
    pub refusals: Refusals,
    /// The problems that the node's components report, as text: for example, why a singleton is not
    /// running. [`diagnostics`](Self::diagnostics) returns them with their codes.
    pub remarks: Vec<String>,
    /// The typed form of `remarks` and `unproven`.
    pub(super) reported: Vec<Diagnostic>,
    /// The link errors of the nodes that this explanation mentions.
    pub link_errors: BTreeMap<Address, LinkError>,
    /// The expected time from a member's crash until the member is reported as unreachable.
    pub detection_time: Duration,
    /// Whether singletons and entities fail over quickly, and if not, why.
    pub failover: FailoverStatus,
    /// The reason why the cluster would not heal after the loss of its majority, although it has a
    /// lease backend.
    pub cannot_heal: Option<String>,
}

/// A node that this node asks about its cluster, but cannot communicate with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SilentSeed {
    /// The node's address.
    pub address: Address,
    /// A description of the most recent error.
    pub why: String,
}

/// The current step of a node's attempt to join a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum JoinProgress {
    /// The node is asking the seeds for a member that will admit it.
    Asking {
        /// The seeds being asked.
        seeds: Vec<Address>,
        /// The number of seeds that have answered that they are not members.
        refused: usize,
        /// The number of attempts so far, including the current attempt.
        attempt: u32,
        /// The time until the node forms a cluster itself, or `None` if the node is not allowed to
        /// form a cluster.
        forms_in: Option<Duration>,
    },
    /// The node was previously a member, and is looking for its former cluster or another cluster.
    Returning {
        /// The nodes being asked: seeds, former members, and members of discovered clusters.
        asked: Vec<Address>,
        /// The asked nodes that are in no cluster either. This node forms a cluster with these
        /// nodes once they include enough of the former members.
        free: Vec<Address>,
        /// The unreachable members of discovered clusters, which prevent this node from joining.
        out_of_reach: Vec<Address>,
    },
    /// A member has offered admission, but this node cannot reach all required members, and would
    /// be downed after joining.
    Barred {
        /// The members that this node cannot reach.
        out_of_reach: Vec<Address>,
    },
    /// The node has sent a join request, and is waiting for the member's `Welcome`.
    Requested {
        /// The member that was asked.
        of: UniqueAddress,
        /// The time until the request times out and the node asks the seeds again.
        gives_up_in: Duration,
    },
}

/// Another cluster of the same system.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Island {
    /// The id of the other cluster.
    pub cluster: ClusterId,
    /// A member of the other cluster.
    pub member: UniqueAddress,
    /// The size of the other cluster, if reported.
    pub members: Option<u32>,
    /// Whether the two clusters will merge.
    pub outlook: IslandOutlook,
    /// The time between the first and the latest contact with the other cluster.
    pub known_for: Duration,
    /// The contacts named by the other cluster or, if there are none, other members of that cluster
    /// that were heard from recently.
    pub contacts: Vec<Address>,
    /// Whether the other cluster contains one of this node's seeds or lost members.
    pub is_sought: bool,
    /// The members that negotiate the merge: a member of this cluster, and a member of the other
    /// cluster.
    pub speakers: Option<(UniqueAddress, UniqueAddress)>,
}

/// Whether two clusters will merge, or the reason why they stay separate.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum IslandOutlook {
    /// The clusters are about to merge.
    Reuniting,
    /// The merge waits until this node's cluster has converged and all of its members are
    /// reachable.
    Unsettled,
    /// The merge waits until the other cluster has converged and all of its members are reachable.
    OtherUnsettled,
    /// The clusters differ in settings that all members must share.
    Settings {
        /// The names of the differing settings.
        names: Vec<Label>,
    },
    /// At least one of the clusters is configured to [stay
    /// separate](super::settings::Islands::KeepApart).
    KeptApart,
    /// Neither cluster is looking for the other; their nodes only exchange messages.
    Unsought,
}

/// An unreachable data centre: none of its monitored members answers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostDataCentre {
    /// The name of the data centre.
    pub name: Label,
    /// The number of members in the data centre, in any status.
    pub members: usize,
    /// The members of the local data centre that monitor the data centre and receive no answer.
    pub observers: Vec<UniqueAddress>,
    /// The addresses of the data centre's members that have not been downed.
    pub addresses: Vec<Address>,
}

/// A report that a member is unreachable, with the reporting observers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Accusation {
    /// The unreachable member.
    pub subject: UniqueAddress,
    /// The most severe status that any observer reports.
    pub status: ReachabilityStatus,
    /// The members that report the subject as unreachable.
    pub observers: Vec<UniqueAddress>,
    /// The effect on convergence.
    pub effect: AccusationEffect,
}

/// The effect of an unreachable member on convergence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AccusationEffect {
    /// The member blocks convergence until the member is reachable again or downed.
    Blocks,
    /// The member does not block convergence. The member is `Down` or `Exiting`, belongs to another
    /// data centre, or is this node, or its observers are `Down`.
    Harmless,
}

/// The effect of an unreachable member on the cluster as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The member's data centre waits for the member, and will make a downing decision.
    Blocks,
    /// The member is reachable within its own data centre.
    Harmless,
    /// No full member of the member's data centre is reachable.
    Undecided,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blocks => AccusationEffect::Blocks.fmt(f),
            Self::Harmless => {
                f.write_str("members are not downed for unreachability between data centres")
            }
            Self::Undecided => f.write_str(
                "no full member of that data centre is reachable from here, so this side makes no \
                 downing decision; manually down only members that are permanently gone",
            ),
        }
    }
}

/// A member of the former cluster that has not joined the cluster formed in its place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Missing {
    /// The node's last known address.
    pub node: Address,
    /// The time until the node is considered permanently gone, and is no longer reported.
    pub over_in: Duration,
}

/// A member that is not `Up` yet, with the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    /// The waiting member.
    pub node: UniqueAddress,
    /// The member's status: `Joining` or `WeaklyUp`.
    pub status: MemberStatus,
    /// The reason for the wait.
    pub reason: WaitReason,
}

/// The reason why a joining member has not been promoted.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaitReason {
    /// The cluster has not converged. The fields `not_seen` and `accusations` of the `Explanation`
    /// name the blocking members.
    NotConverged,
    /// The cluster has too few members, or too few members with a required role.
    TooFewMembers,
    /// The promotion is the responsibility of another data centre's leader.
    OtherDataCentre,
    /// The promotion only awaits the leader's next periodic check.
    Leader(Option<UniqueAddress>),
}

/// The expected downing decision, if the situation does not change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forecast {
    /// The time until the decision.
    pub due_in: Duration,
    /// The expected decision.
    pub decision: Decision,
    /// The condition that will trigger the decision.
    pub cause: Cause,
    /// The members that will be downed.
    pub nodes: Vec<UniqueAddress>,
    /// The member that will make the decision, or `None` if every node decides for itself.
    pub by: Option<UniqueAddress>,
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} is {}", self.own, self.phase)?;
        match self.cluster {
            None if self.phase == Phase::Idle => writeln!(
                f,
                "cluster: none; this node has no seeds, and waits to be contacted by a node that \
                 lists it as a seed, or for a `join` command"
            )?,
            None => writeln!(f, "cluster: none")?,
            Some(id) => writeln!(f, "cluster: {id}, members: {}", self.members)?,
        }
        if let Some(progress) = self.progress() {
            writeln!(f, "{progress}")?;
        }
        if let Some((by, reason)) = &self.refused {
            writeln!(f, "{by} refused the join request: {reason}")?;
        }
        for SilentSeed { address, why: reason } in self.silent.iter().take(MAX_LISTED) {
            writeln!(f, "  {address}: {}", OneLine(reason))?;
        }
        if self.cluster.is_some() {
            self.write_cluster(f)?;
        }
        for event in self.unproven.iter().take(MAX_LISTED) {
            writeln!(f, "{event}")?;
        }
        for message in self.remarks.iter().take(MAX_MESSAGES) {
            writeln!(f, "{}", OneLine(message))?;
        }
        let Self { silent, unproven, islands, missing, turned_away, remarks, .. } = self;
        let mut more = remarks.len().saturating_sub(MAX_MESSAGES);
        for lines in
            &[silent.len(), unproven.len(), islands.len(), missing.len(), turned_away.len()]
        {
            more += lines.saturating_sub(MAX_LISTED);
        }
        if more > 0 {
            writeln!(f, "{more} similar lines omitted")?;
        }
        for (reason, count) in self.refusals.iter() {
            writeln!(f, "refused membership messages: {count} {reason}")?;
        }
        if self.failover != FailoverStatus::Unused {
            writeln!(f, "failover: {}", self.failover)?;
        }
        if let Some(reason) = &self.cannot_heal {
            writeln!(f, "healing: the cluster cannot replace a lost majority, because {reason}")?;
        }
        let detection = seconds(self.detection_time);
        // A roster detects crashes sooner.
        let failure = if self.failover.is_active() { "a hung process" } else { "a crash" };
        write!(f, "{failure} is detected within {detection}")
    }
}

impl Explanation {
    /// Adds a problem that a component of the node reports.
    #[doc(hidden)]
    pub fn report(&mut self, diagnostic: Diagnostic) {
        // Refused handshakes are displayed from `unproven`.
        if diagnostic.code != Code::HandshakeRefused {
            self.remarks.push(diagnostic.to_string());
        }
        self.reported.push(diagnostic);
    }

    /// Describes the progress of joining. If other nodes are waiting with this node, also names the
    /// missing nodes.
    fn progress(&self) -> Option<String> {
        let progress = self.joining.as_ref()?;
        let has_unjoined_peers = matches!(
            progress,
            JoinProgress::Returning { free, out_of_reach, .. }
                if !free.is_empty() && out_of_reach.is_empty()
        );
        Some(match self.awaited_nodes.len() {
            count @ 1.. if has_unjoined_peers => {
                format!(
                    "{progress}; missing: {count} ({}); {JOIN_REMEDY}",
                    list(&self.awaited_nodes)
                )
            }
            _ => progress.to_string(),
        })
    }

    fn write_cluster(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.leader {
            Some(leader) => writeln!(f, "leader: {leader}")?,
            None => writeln!(f, "leader: none, because all members are Down")?,
        }
        let blocks = |accusation: &&Accusation| accusation.effect == AccusationEffect::Blocks;
        if self.not_seen.is_empty() && !self.accusations.iter().any(|a| blocks(&a)) {
            writeln!(f, "converged")?;
        } else {
            writeln!(f, "not converged:")?;
        }
        if !self.not_seen.is_empty() {
            writeln!(f, "  has not seen this version: {}", list(&self.not_seen))?;
            if self.is_recording_change {
                writeln!(
                    f,
                    "  a member must first write this change to its members file; if the wait \
                     lasts, check the member's disk, or down the member"
                )?;
            }
        }
        for accusation in &self.accusations {
            let subject = &accusation.subject;
            let status = accusation.status;
            write!(f, "  {subject} is {status} according to {}: ", list(&accusation.observers))?;
            match self.outcome(accusation) {
                Some(outcome) => writeln!(f, "{outcome}")?,
                None => writeln!(f, "{}", accusation.effect)?,
            }
        }
        for lost in &self.unreachable_data_centres {
            writeln!(f, "{lost}")?;
        }
        for island in self.islands.iter().take(MAX_LISTED) {
            writeln!(f, "{island}")?;
        }
        for missing in self.missing.iter().take(MAX_LISTED) {
            writeln!(f, "{missing}")?;
        }
        for line in lines(&self.unreachable_seeds()) {
            writeln!(f, "{line}")?;
        }
        for (joiner, reason) in self.turned_away.iter().take(MAX_LISTED) {
            writeln!(f, "{}", self.join_refused(joiner, reason))?;
        }
        for waiting in &self.waiting {
            writeln!(f, "{waiting}")?;
        }
        self.downing.iter().try_for_each(|forecast| writeln!(f, "{forecast}"))
    }
}

impl fmt::Display for JoinProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Asking { seeds, forms_in: None, .. } if seeds.is_empty() => f.write_str(
                "has no seeds; a seeds file, `seeds_from` or `join` may supply seeds later",
            ),
            Self::Asking { seeds, refused, attempt, forms_in } => {
                write!(f, "is contacting the seeds {} (attempt {attempt}); ", list(seeds))?;
                if *refused > 0 {
                    let are = if *refused == 1 { "is" } else { "are" };
                    write!(f, "{refused} of them {are} not in a cluster; ")?;
                }
                match forms_in {
                    Some(time) => {
                        write!(
                            f,
                            "this node forms a cluster in {} unless a member answers",
                            seconds(*time)
                        )
                    }
                    None => write!(
                        f,
                        "waiting for a seed that is a member; the first seed forms a cluster once \
                         it has confirmed that no other seed is in a cluster; {JOIN_REMEDY}",
                    ),
                }
            }
            Self::Returning { asked, free, out_of_reach } => {
                write!(f, "was previously a member, and is contacting {}; ", list(asked))?;
                match (free.as_slice(), out_of_reach.as_slice()) {
                    (_, [_, ..]) => {
                        write!(f, "this node joins once it also reaches {}", list(out_of_reach))
                    }
                    ([], _) => {
                        write!(
                            f,
                            "none of them has offered admission or reported that it is not in a \
                             cluster; {JOIN_REMEDY}"
                        )
                    }
                    (free, _) => write!(
                        f,
                        "{} {} not in a cluster either; this node forms a cluster with them once \
                         there are enough of them, and every other node is outside a cluster or \
                         has timed out",
                        list(free),
                        if free.len() == 1 { "is" } else { "are" }
                    ),
                }
            }
            Self::Barred { out_of_reach } => {
                write!(
                    f,
                    "has reached a member, and joins once it also reaches {}",
                    list(out_of_reach)
                )
            }
            Self::Requested { of: member, gives_up_in } => {
                write!(
                    f,
                    "is waiting for {member} to accept the join request, and retries the seeds in \
                     {}; after a restart, the members must first remove this node's previous UID, \
                     which requires them to reach each other, and after a crash loop this node \
                     must stay up for a while",
                    seconds(*gives_up_in)
                )
            }
        }
    }
}

/// Describes why other nodes that are in no cluster do not count toward forming a cluster with this
/// node.
pub(super) fn describe_uncounted(nodes: &[&Address], reason: &str) -> String {
    format!("this node does not count {} toward forming a cluster: {reason}", list(nodes))
}

/// The remedy for a node that is waiting for other nodes.
const JOIN_REMEDY: &str =
    "only if the missing nodes are permanently gone, tell one node to `join` with its own address";

impl fmt::Display for Island {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} belongs to another cluster, {}", self.member, self.cluster)?;
        if let Some(members) = self.members {
            write!(f, ", members: {members}")?;
        }
        write!(f, ": {}", self.describe_outlook())
    }
}

impl fmt::Display for IslandOutlook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reuniting => f.write_str("the two are about to become one"),
            Self::Unsettled => f.write_str(
                "the clusters merge once this cluster has converged and all of its members are \
                 reachable",
            ),
            Self::OtherUnsettled => f.write_str(
                "the clusters merge once the other cluster has converged and all of its members \
                 are reachable",
            ),
            Self::Settings { names } => write!(
                f,
                "the clusters stay separate because these settings differ: {}; restart the nodes \
                 of one cluster with the settings of the other",
                list(names)
            ),
            Self::KeptApart => f.write_str(
                "the clusters stay separate because one of them is set to `Islands::KeepApart`",
            ),
            Self::Unsought => f.write_str(
                "the clusters have exchanged messages, but neither is looking for the other; run \
                 `tellwire join` to merge them if their settings match, or set `islands` to keep \
                 them separate",
            ),
        }
    }
}

impl fmt::Display for LostDataCentre {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, observers, .. } = self;
        let members = self.addresses.len();
        write!(f, "data centre {name} is unreachable from {}: ", list(observers))?;
        write!(f, "its members ({members}) remain until they answer or are downed manually")
    }
}

impl fmt::Display for Accusation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { subject, status, observers, effect } = self;
        write!(f, "{subject} is {status} according to {}: {effect}", list(observers))
    }
}

impl fmt::Display for AccusationEffect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Blocks => "blocks convergence",
            Self::Harmless => "does not block convergence",
        })
    }
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.diagnostic().fmt(f)
    }
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is {}: {}", self.node, self.status, self.reason)
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotConverged => f.write_str("waiting for convergence"),
            Self::TooFewMembers => {
                f.write_str("there are too few members for the setting `minimum`")
            }
            Self::OtherDataCentre => f.write_str(
                "the leader of its data centre is responsible for the promotion; manually down \
                 the members of that data centre if they are gone",
            ),
            Self::Leader(Some(leader)) => write!(f, "{leader} is about to promote it to Up"),
            Self::Leader(None) => f.write_str("there is no leader"),
        }
    }
}

impl fmt::Display for Forecast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "downing decision in {}: ", seconds(self.due_in))?;
        match &self.by {
            Some(leader) => write!(f, "{leader} will ")?,
            None if self.decision == Decision::DownSelf => {
                return write!(
                    f,
                    "this node will down itself once {}; every other node will do the same, \
                     unless enough of them stayed reachable throughout",
                    self.cause
                );
            }
            None => write!(f, "every node will ")?,
        }
        write!(f, "{} ({}) once {}", self.decision, list(&self.nodes), self.cause)
    }
}

/// Formats a comma-separated list, truncated so that a text about a thousand members stays
/// readable.
#[doc(hidden)]
pub fn list<T: fmt::Display>(items: &[T]) -> String {
    let shown: Vec<_> = items.iter().take(MAX_LISTED).map(T::to_string).collect();
    match items.len().saturating_sub(MAX_LISTED) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

pub(super) fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

/// The maximum number of items displayed per list.
const MAX_LISTED: usize = 8;
/// The maximum number of displayed `remarks`.
const MAX_MESSAGES: usize = 256;
