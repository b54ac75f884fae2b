//! Explanations for operators of why the cluster is as it is: [`Explanation`], as data and as text.
//!
//! Values that show one moment; nothing here decides anything.

mod compat;
mod diagnostics;
mod unreachable;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

#[doc(hidden)]
#[expect(deprecated, reason = "the released paths of these items")]
pub use self::compat::{LONGEST_LINE, Met, Wrong, left_out, out_of_reach};
use super::cluster_id::ClusterId;
use super::downing::{Cause, Decision};
use super::event::JoinRefusal;
use super::gossip::Tombstones;
use super::machine::Phase;
use super::member::MemberStatus;
use super::profile::Label;
pub use super::reachability::ReachabilityStatus;
pub use super::refusals::{Refusals, RefusedPdu};
use crate::address::{Address, UniqueAddress};
use crate::compat::phrase;
use crate::diagnostic::{Code, Diagnostic, lines};
use crate::event::{NodeEvent, OneLine};
use crate::link_error::LinkError;

/// Why the cluster is as it is, as one node sees it at one moment.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Explanation {
    /// Which node.
    pub own: UniqueAddress,
    /// How far it has come.
    pub phase: Phase,
    /// Its cluster; none before it is a member.
    pub cluster: Option<ClusterId>,
    /// Who leads its data centre.
    pub leader: Option<UniqueAddress>,
    /// Members it knows, of whatever status.
    pub members: usize,
    /// What it does to get in; none unless it is joining.
    pub joining: Option<JoinProgress>,
    /// Nodes whose answer would help it to form a cluster anew.
    pub(super) wanted: Vec<Address>,
    /// Nodes that it asks in vain, and what went wrong with each.
    pub silent: Vec<SilentSeed>,
    /// Seeds that do not answer, and were never members with it: there may be another cluster. Of
    /// one that is a member alone, also those that were, unless it has seen them leave.
    pub unheard: Vec<SilentSeed>,
    /// Handshakes that fail because one of the nodes cannot prove who it is: a change of
    /// certificates or of the shared secret may have left a node out. One for each cause, and none
    /// with a node that is let in since.
    pub unproven: Vec<NodeEvent>,
    /// Who does not let it in, and why; none unless it is joining.
    pub refused: Option<(UniqueAddress, JoinRefusal)>,
    /// Other clusters of its system that it has heard of lately, and why they are not one with its
    /// own.
    pub islands: Vec<Island>,
    /// Members that must have seen the present state and have not: one thing that blocks
    /// convergence.
    pub not_seen: Vec<UniqueAddress>,
    /// Other data centres that cannot be reached, and who says so. They block nothing, and nobody
    /// there is downed for it.
    pub unreachable_data_centres: Vec<LostDataCentre>,
    /// Members that somebody cannot reach, and who cannot: the other thing that may block
    /// convergence.
    pub accusations: Vec<Accusation>,
    /// What comes of those accusations that have to do with several data centres, and that no
    /// lost one accounts for.
    pub(super) across_centres: Vec<(UniqueAddress, Outcome)>,
    /// Nodes that ask this one to let them in, and have other settings.
    pub turned_away: Vec<(Address, JoinRefusal)>,
    /// Which values such nodes have in place of the cluster's, in words.
    pub(super) contrasts: Vec<(Address, String)>,
    /// How far the members are from the minimum, in words.
    pub(super) lack: Option<String>,
    /// Members that have said that they have left, which their data centre has not told.
    pub(super) leavers: BTreeSet<UniqueAddress>,
    /// Who was removed from the cluster, and when.
    pub(super) removed: Arc<Tombstones>,
    /// Nodes that were members with this one before its cluster was formed anew, and are not back.
    pub missing: Vec<Missing>,
    /// Members that are not Up yet, and why.
    pub waiting: Vec<Waiting>,
    /// What downing will decide, if nothing changes.
    pub downing: Option<Forecast>,
    /// Membership messages (PDUs) that it has refused.
    pub refusals: Refusals,
    /// The problems that the node's components report, as text: for example, why a singleton is not
    /// running. [`diagnostics`](Self::diagnostics) returns them with their codes.
    pub remarks: Vec<String>,
    /// The typed form of `remarks` and `unproven`.
    pub(super) reported: Vec<Diagnostic>,
    /// The reason why there is no link, for the nodes that this explanation mentions.
    pub link_errors: BTreeMap<Address, LinkError>,
    /// Expected time from a crash to the accusation.
    pub detection_time: Duration,
}

/// A node that is asked for its cluster and cannot be talked to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SilentSeed {
    /// Which node.
    pub address: Address,
    /// What went wrong last.
    pub why: String,
}

/// What a node does to get in.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum JoinProgress {
    /// It asks the seeds for a member that lets it in.
    Asking {
        /// Seeds it asks.
        seeds: Vec<Address>,
        /// Seeds that have said that they are no members.
        refused: usize,
        /// Attempts so far, this one included.
        attempt: u32,
        /// Time until it forms a cluster itself; none if it must not.
        forms_in: Option<Duration>,
    },
    /// It was a member before, and looks for its former members, or for another cluster.
    Returning {
        /// Nodes it asks: seeds, former members, and members of clusters it has heard of.
        asked: Vec<Address>,
        /// Those that are in no cluster either. It forms one with them as soon as they are enough
        /// of the former members.
        free: Vec<Address>,
        /// Members of clusters it has heard of that it cannot reach, and so does not join.
        out_of_reach: Vec<Address>,
    },
    /// A member would let it in, but it does not reach all of them, and would be downed.
    Barred {
        /// Members that it cannot reach.
        out_of_reach: Vec<Address>,
    },
    /// It waits for this member's Welcome.
    Requested {
        /// Which member.
        of: UniqueAddress,
        /// Time until it asks the seeds once more.
        gives_up_in: Duration,
    },
}

/// Another cluster of the same system.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Island {
    /// Which cluster.
    pub cluster: ClusterId,
    /// A member of it.
    pub member: UniqueAddress,
    /// How many members it has, if it has said so.
    pub members: Option<u32>,
    /// What comes of it.
    pub outlook: IslandOutlook,
    /// Time between the first and the last that was heard of it.
    pub known_for: Duration,
    /// The members that it has named, or else others of them that were heard lately.
    pub contacts: Vec<Address>,
    /// Whether this node has a seed or a lost member in it.
    pub is_sought: bool,
    /// Who makes one of the two: a member of this cluster, and one of the other.
    pub speakers: Option<(UniqueAddress, UniqueAddress)>,
}

/// Whether two clusters become one, and what keeps them apart.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum IslandOutlook {
    /// They are about to become one.
    Reuniting,
    /// They wait until the members of this node's cluster agree and reach each other.
    Unsettled,
    /// They wait until the members of the other cluster agree and reach each other.
    OtherUnsettled,
    /// Their members must have the same settings, and have not.
    Settings {
        /// Names of those that differ.
        names: Vec<Label>,
    },
    /// One of them is set to [stay apart](super::settings::Islands::KeepApart).
    KeptApart,
    /// Both have members of the first version, which do not know how.
    FirstVersion,
    /// Neither looks for the other: their nodes only talk.
    Unsought,
}

/// A data centre of which no watched member answers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostDataCentre {
    /// Its name.
    pub name: Label,
    /// Members that it has, of whatever status.
    pub members: usize,
    /// Members of the own data centre that watch it and hear nobody there.
    pub observers: Vec<UniqueAddress>,
    /// Where those of them are that were not declared dead.
    pub addresses: Vec<Address>,
}

/// Who cannot reach a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Accusation {
    /// The member.
    pub subject: UniqueAddress,
    /// The most severe statement about it.
    pub status: ReachabilityStatus,
    /// Who says so.
    pub observers: Vec<UniqueAddress>,
    /// What comes of it.
    pub effect: AccusationEffect,
}

/// What comes of an accusation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AccusationEffect {
    /// It blocks convergence until the member is back or downed.
    Blocks,
    /// It does not: the member is Down or Exiting, or elsewhere, or is this node, or its accusers
    /// are Down.
    Harmless,
}

/// What comes of it that a member cannot be reached, for the cluster as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Its data centre waits for it, and will decide.
    Blocks,
    /// Its own data centre reaches it.
    Harmless,
    /// Its data centre has no full member within reach.
    Undecided,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blocks => AccusationEffect::Blocks.fmt(f),
            Self::Harmless => f.write_str("between data centres nobody is downed for that"),
            Self::Undecided => f.write_str(
                "no full member of that data centre is reached from here, so nobody decides on \
                 this side; down by hand only who is gone for good",
            ),
        }
    }
}

/// A node that was in the former cluster, and has not come back to the one that was formed in its
/// place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Missing {
    /// Where it was.
    pub node: Address,
    /// Time until it counts as gone for good.
    pub over_in: Duration,
}

/// Why a member is not Up yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    /// Which member.
    pub node: UniqueAddress,
    /// Joining or WeaklyUp.
    pub status: MemberStatus,
    /// Why.
    pub reason: WaitReason,
}

/// What a joining member waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaitReason {
    /// There is no convergence: see what is not seen and who is accused.
    NotConverged,
    /// There are not enough members, or not enough with a role.
    TooFewMembers,
    /// Another data centre's leader decides.
    OtherDataCentre,
    /// Nothing but the leader's next look.
    Leader(Option<UniqueAddress>),
}

/// What downing will decide, if nothing changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forecast {
    /// Time until then.
    pub due_in: Duration,
    /// What it will be.
    pub decision: Decision,
    /// What leads to it.
    pub cause: Cause,
    /// Whom it will mean.
    pub nodes: Vec<UniqueAddress>,
    /// Who will decide it; none if every node does.
    pub by: Option<UniqueAddress>,
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} is {}", self.own, self.phase)?;
        match self.cluster {
            None if self.phase == Phase::Idle => writeln!(
                f,
                "cluster: none; without seeds it waits until a node that names it as a seed asks, or \
                 until it is told to join"
            )?,
            None => writeln!(f, "cluster: none")?,
            Some(id) => writeln!(f, "cluster: {id}, members: {}", self.members)?,
        }
        if let Some(progress) = self.progress() {
            writeln!(f, "{progress}")?;
        }
        if let Some((by, why)) = &self.refused {
            writeln!(f, "{by} does not let it in: {why}")?;
        }
        for SilentSeed { address, why } in self.silent.iter().take(MOST_LISTED) {
            writeln!(f, "  {address}: {}", OneLine(why))?;
        }
        if self.cluster.is_some() {
            self.write_cluster(f)?;
        }
        for event in self.unproven.iter().take(MOST_LISTED) {
            writeln!(f, "{event}")?;
        }
        for remark in self.remarks.iter().take(MOST_REMARKS) {
            writeln!(f, "{}", OneLine(remark))?;
        }
        let Self { silent, unproven, islands, missing, turned_away, remarks, .. } = self;
        let mut more = remarks.len().saturating_sub(MOST_REMARKS);
        for lines in
            &[silent.len(), unproven.len(), islands.len(), missing.len(), turned_away.len()]
        {
            more += lines.saturating_sub(MOST_LISTED);
        }
        if more > 0 {
            writeln!(f, "{more} more lines like these are not shown")?;
        }
        for (why, count) in self.refusals.iter() {
            writeln!(f, "refused messages about the cluster: {count} {why}")?;
        }
        let detection = seconds(self.detection_time);
        write!(f, "a crash is found within {detection}")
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

    /// Says what this node does to get in, and who is missing while others wait with it.
    fn progress(&self) -> Option<String> {
        let progress = self.joining.as_ref()?;
        let has_company = matches!(progress, JoinProgress::Returning { free, out_of_reach, .. }
            if !free.is_empty() && out_of_reach.is_empty());
        Some(match self.wanted.len() {
            count @ 1.. if has_company => {
                format!("{progress}; missing: {count} ({}); {WAY_OUT}", list(&self.wanted))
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
        }
        for accusation in &self.accusations {
            let (subject, status) = (&accusation.subject, accusation.status);
            write!(f, "  {subject} is {status} according to {}: ", list(&accusation.observers))?;
            match self.outcome(accusation) {
                Some(outcome) => writeln!(f, "{outcome}")?,
                None => writeln!(f, "{}", accusation.effect)?,
            }
        }
        for lost in &self.unreachable_data_centres {
            writeln!(f, "{lost}")?;
        }
        for island in self.islands.iter().take(MOST_LISTED) {
            writeln!(f, "{island}")?;
        }
        for missing in self.missing.iter().take(MOST_LISTED) {
            writeln!(f, "{missing}")?;
        }
        for line in lines(&self.unreachable_seeds()) {
            writeln!(f, "{line}")?;
        }
        for (joiner, why) in self.turned_away.iter().take(MOST_LISTED) {
            writeln!(f, "{}", self.join_refused(joiner, why))?;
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
                "has no seeds to ask, unless a seeds file, `seeds_from` or `join` names some later",
            ),
            Self::Asking { seeds, refused, attempt, forms_in } => {
                write!(f, "asks the seeds {} (attempt {attempt}); ", list(seeds))?;
                if *refused > 0 {
                    let are = if *refused == 1 { "is" } else { "are" };
                    write!(f, "{refused} of them {are} in no cluster; ")?;
                }
                match forms_in {
                    Some(time) => {
                        write!(f, "forms a cluster in {} unless a member answers", seconds(*time))
                    }
                    None => write!(
                        f,
                        "waits for one that is a member; the first seed forms a cluster once it \
                         knows that no other seed is in one; {WAY_OUT}",
                    ),
                }
            }
            Self::Returning { asked, free, out_of_reach } => {
                write!(f, "was a member before, and asks {}; ", list(asked))?;
                match (free.as_slice(), out_of_reach.as_slice()) {
                    (_, [_, ..]) => {
                        write!(f, "joins once it reaches {} too", list(out_of_reach))
                    }
                    ([], _) => {
                        write!(
                            f,
                            "none of them lets it in, or says that it is in no cluster; {WAY_OUT}"
                        )
                    }
                    (free, _) => write!(
                        f,
                        "{} {} in no cluster either; forms one with them once they are enough, and \
                         all others are in none, or have had their time to answer",
                        list(free),
                        if free.len() == 1 { "is" } else { "are" }
                    ),
                }
            }
            Self::Barred { out_of_reach } => {
                write!(f, "reaches a member, and joins once it reaches {} too", list(out_of_reach))
            }
            Self::Requested { of, gives_up_in } => {
                write!(
                    f,
                    "waits for {of} to let it in, and asks the seeds anew in {}; if it ran before, \
                     the members first remove that run, for which they have to reach each other, and \
                     after a crash loop it has to run for a while",
                    seconds(*gives_up_in)
                )
            }
        }
    }
}

/// Says why nodes that are in no cluster either are no company for one that waits.
pub(super) fn not_counted(nodes: &[&Address], why: &str) -> String {
    format!("it does not count {}: {why}", list(nodes))
}

/// What helps a node that waits for others.
const WAY_OUT: &str =
    "only if these are gone for good, tell one node to `join` with its own address";

impl fmt::Display for Island {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}, {}", self.member, phrase::OTHER_CLUSTER, self.cluster)?;
        if let Some(members) = self.members {
            write!(f, ", members: {members}")?;
        }
        write!(f, ": {}", self.prospect())
    }
}

impl fmt::Display for IslandOutlook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reuniting => f.write_str(phrase::ABOUT_TO_MERGE),
            Self::Unsettled => f.write_str(
                "they become one once the members of this one agree and reach each other",
            ),
            Self::OtherUnsettled => f.write_str(
                "they become one once the members of that one agree and reach each other",
            ),
            Self::Settings { names } => write!(
                f,
                "they stay apart, because these settings differ: {}; restart the nodes of one with \
                 the settings of the other",
                list(names)
            ),
            Self::KeptApart => {
                write!(f, "they stay apart, as one of them is set to {}", phrase::KEPT_APART)
            }
            Self::FirstVersion => f.write_str(
                "they stay apart, because both have members of the first version; restart one of \
                 them as a newer one",
            ),
            Self::Unsought => f.write_str(
                "their nodes have talked, and neither looks for the other; `tellwire join` makes \
                 them one if their settings are alike, and if they are meant to be two, set \
                 `islands` to keep them apart",
            ),
        }
    }
}

impl fmt::Display for LostDataCentre {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { name, observers, .. }, members) = (self, self.addresses.len());
        write!(f, "data centre {name} cannot be reached by {}: ", list(observers))?;
        write!(f, "its members ({members}) stay until they answer or are downed by hand")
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
            Self::Harmless => "blocks nothing",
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
            Self::NotConverged => f.write_str("it waits for convergence"),
            Self::TooFewMembers => f.write_str("there are too few members for the setting `minimum`"),
            Self::OtherDataCentre => f.write_str(
                "the leader of its data centre decides; down the members there by hand if they are gone",
            ),
            Self::Leader(Some(leader)) => write!(f, "{leader} is about to move it to Up"),
            Self::Leader(None) => f.write_str("nobody leads"),
        }
    }
}

impl fmt::Display for Forecast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "downing decides in {}: ", seconds(self.due_in))?;
        match &self.by {
            Some(leader) => write!(f, "{leader} will ")?,
            None if self.decision == Decision::DownSelf => {
                return write!(
                    f,
                    "this node will down itself, because by then {}; so will each other one, \
                     unless enough of them could be reached all the time",
                    self.cause
                );
            }
            None => write!(f, "every node will ")?,
        }
        write!(f, "{} ({}), because by then {}", self.decision, list(&self.nodes), self.cause)
    }
}

/// Writes a few of many, so that a text about a thousand members stays readable.
#[doc(hidden)]
pub fn list<T: fmt::Display>(items: &[T]) -> String {
    let shown: Vec<_> = items.iter().take(MOST_LISTED).map(T::to_string).collect();
    match items.len().saturating_sub(MOST_LISTED) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

pub(super) fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

/// Items of a list that are written out.
const MOST_LISTED: usize = 8;
/// Remarks of services that are passed on.
const MOST_REMARKS: usize = 256;
