//! What went wrong lately, until it is mended: members that were declared dead, and actors that
//! panicked.

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::address::Address;
use crate::association::AssociationState;
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};
use crate::membership::cluster_id::ClusterId;
use crate::membership::event::ClusterEvent;
use crate::membership::explain::Explanation;
use crate::membership::{Member, MemberStatus};
use crate::node::clock::now;
use crate::node::cluster::link_error;
use crate::node::{Node, WeakNode};
use crate::path::ActorPath;
use crate::transport::LinkErrorKind;

/// What an operator has to know until it is mended, or long ago.
#[derive(Default)]
pub(in crate::admin) struct Troubles {
    /// Each with its time.
    lately: Mutex<VecDeque<(Instant, Trouble)>>,
    /// When members have joined, as far as this node has seen it.
    joined: Mutex<HashMap<Address, Instant>>,
    /// Members that were told to leave: nobody misses them, however they go.
    leaving: Mutex<HashSet<Address>>,
    /// When this node last began anew. It has not seen who came and went while it was out.
    renewed: Mutex<Option<Instant>>,
}

#[derive(Clone, PartialEq)]
enum Trouble {
    /// A member was declared dead, which was last heard then. The others of its host are none that
    /// have taken its place.
    Lost {
        member: Member,
        heard: Option<Instant>,
        others: HashSet<Address>,
        /// The cluster, until that has removed it: so far it may be the word of one side alone.
        open_in: Option<ClusterId>,
    },
    /// An actor panicked.
    Panicked(ActorPath),
}

impl Troubles {
    pub(super) fn changed(&self, event: &ClusterEvent, node: &WeakNode) {
        match event {
            ClusterEvent::Joined(member)
            | ClusterEvent::WeaklyUp(member)
            | ClusterEvent::Up(member) => {
                self.joined.lock().entry(member.node().address().clone()).or_insert_with(now);
                self.leaving.lock().remove(member.node().address());
            }
            ClusterEvent::Leaving(member) | ClusterEvent::Exited(member) => {
                self.leaving.lock().insert(member.node().address().clone());
            }
            ClusterEvent::Renewed { .. } => *self.renewed.lock() = Some(now()),
            ClusterEvent::Removed { member, .. } => {
                self.joined.lock().remove(member.node().address());
                self.leaving.lock().remove(member.node().address());
                self.confirm(member);
            }
            _ => {}
        }
        match event {
            ClusterEvent::Downed(member)
                if !self.leaving.lock().contains(member.node().address()) =>
            {
                let node = node.upgrade();
                let heard = node.as_ref().and_then(|node| last_heard(node, member));
                let open_in = node.as_ref().and_then(|node| node.cluster().state().cluster());
                let others = node.map(|node| self.neighbours(&node, heard)).unwrap_or_default();
                self.lose((member, open_in), heard, others);
            }
            // Also the one that was declared dead, in another cluster than that which had lost it.
            // At once: when somebody asks, it may have left in order.
            ClusterEvent::Joined(member)
            | ClusterEvent::WeaklyUp(member)
            | ClusterEvent::Up(member)
            | ClusterEvent::Leaving(member)
            | ClusterEvent::Exited(member)
            | ClusterEvent::Removed { member, previous: MemberStatus::Exiting } => {
                self.mend(std::slice::from_ref(member));
            }
            _ => {}
        }
    }

    /// Returns the members that were there beside a lost one. Who has joined since that was last
    /// heard may have taken its place; and so may all, if this node has never heard it.
    fn neighbours(&self, node: &Node, heard: Option<Instant>) -> HashSet<Address> {
        let members = node.cluster().members();
        let addresses = members.iter().map(|it| it.node().address());
        addresses.filter(|it| self.was_there(it, heard)).cloned().collect()
    }

    /// Returns whether a member was there already when another one was last heard.
    fn was_there(&self, member: &Address, heard: Option<Instant>) -> bool {
        let joined = self.joined.lock();
        heard.is_some_and(|heard| joined.get(member).is_none_or(|joined| *joined <= heard))
    }

    /// Returns whether a member has answered in place of a lost node: it has another address, and
    /// was not there beside that one, as where a name leads to the wrong host.
    fn is_back_elsewhere(&self, node: &Node, lost: &Address, heard: Option<Instant>) -> bool {
        let answered = node.core().peers.view(lost, |peer| peer.view().replaced_by.clone());
        let members = node.cluster().members();
        answered.flatten().is_some_and(|it| {
            members.iter().any(|member| lives_at(member, &it)) && !self.was_there(&it, heard)
        })
    }

    fn lose(
        &self,
        (member, open_in): (&Member, Option<ClusterId>),
        heard: Option<Instant>,
        mut others: HashSet<Address>,
    ) {
        others.extend(self.lately.lock().iter().filter_map(|(_, it)| it.of_node()).cloned());
        others.retain(|other| other.host() == member.node().address().host());
        self.note(Trouble::Lost { member: member.clone(), heard, others, open_in });
    }

    /// Notes that all members agree on the end of one.
    fn confirm(&self, removed: &Member) {
        for (_, trouble) in self.lately.lock().iter_mut() {
            match trouble {
                Trouble::Lost { member, open_in, .. } if member.node() == removed.node() => {
                    *open_in = None;
                }
                _ => {}
            }
        }
    }

    pub(super) fn panicked(&self, path: &ActorPath) {
        self.note(Trouble::Panicked(path.clone()));
    }

    /// Forgets the panic of an actor when one that has taken its place has stopped in order.
    pub(super) fn stopped(&self, local: &str) {
        let is_mended =
            |it: &Trouble| matches!(it, Trouble::Panicked(path) if path.local() == local);
        self.lately.lock().retain(|(_, trouble)| !is_mended(trouble));
    }

    fn note(&self, trouble: Trouble) {
        let mut lately = self.lately.lock();
        lately.retain(|(_, known)| !known.is_covered_by(&trouble));
        lately.push_back((now(), trouble));
        if lately.len() > MOST_TROUBLES {
            lately.pop_front();
        }
    }

    /// Forgets what was wrong with nodes that are members now, or that others have taken the place
    /// of.
    pub(super) fn mend(&self, members: &[Member]) {
        let mut lately = self.lately.lock();
        lately.retain(|(_, trouble)| {
            trouble.of_node().is_none_or(|node| !members.iter().any(|it| lives_at(it, node)))
        });
        for member in members {
            // It may have been started several times until it came up.
            lately.retain(|(_, it)| !(it.is_of_newcomer() && it.is_mended_by(member)));
            let replaced = lately.iter().position(|(_, trouble)| trouble.is_mended_by(member));
            if replaced.and_then(|place| lately.remove(place)).is_none() {
                continue;
            }
            // It takes the place of one alone.
            for (_, trouble) in lately.iter_mut() {
                if let Trouble::Lost { others, .. } = trouble {
                    others.insert(member.node().address().clone());
                }
            }
        }
    }

    /// Says what is not mended. A node that is in no cluster itself misses nobody, and who asks in
    /// vain to be let in is not missing.
    pub(in crate::admin) fn diagnostics(
        &self,
        node: &Node,
        explanation: Option<&Explanation>,
    ) -> Vec<Diagnostic> {
        // The latest events may not have been taken yet.
        self.mend(&node.cluster().members());
        // Not under the lock, which whoever ends an actor takes.
        let known = self.lately.lock().clone();
        let replaced = |(_, trouble): &(Instant, Trouble)| match trouble {
            Trouble::Panicked(path) => is_replaced(node, path),
            Trouble::Lost { .. } => false,
        };
        let replaced: Vec<_> = known.into_iter().filter(replaced).collect();
        let (now, renewed, state) = (now(), *self.renewed.lock(), node.cluster().state());
        let was_back_unseen = |lost: &Member, at: Instant| {
            Some(at) <= renewed
                && state.member(lost.node()).is_none()
                && explanation.is_some_and(|known| known.was_back(lost.node()))
        };
        let mut lately = self.lately.lock();
        lately.retain(|it| !replaced.contains(it));
        lately.retain(|(at, trouble)| {
            let is_recent = now.saturating_duration_since(*at) <= LATELY;
            is_recent
                && match trouble {
                    // A node that was declared dead itself knows what to do.
                    Trouble::Lost { member, heard, open_in, .. } => {
                        let lost = member.node().address();
                        let is_own = lost == node.core().address();
                        // The side that has gone on knows what has become of it.
                        let is_overruled = Some(*at) <= renewed
                            && open_in.is_some()
                            && *open_in == state.cluster();
                        !is_own
                            && !is_overruled
                            && !was_back_unseen(member, *at)
                            && !self.is_back_elsewhere(node, lost, *heard)
                    }
                    Trouble::Panicked(_) => true,
                }
        });
        let counts = |trouble: &Trouble| match (trouble.of_node(), explanation) {
            (Some(lost), Some(known)) => {
                !known.is_outside() && !known.is_turned_away(lost) && !known.is_elsewhere(lost)
            }
            (None, Some(known)) => !trouble.is_failed_start(known),
            (_, None) => true,
        };
        let lately = lately.iter().filter(|(_, trouble)| counts(trouble));
        lately.map(|(at, trouble)| trouble.diagnostic(*at, node)).collect()
    }
}

impl Trouble {
    /// Returns the node that is missing, if that is the trouble.
    fn of_node(&self) -> Option<&Address> {
        match self {
            Self::Lost { member, .. } => Some(member.node().address()),
            Self::Panicked(_) => None,
        }
    }

    fn is_of_newcomer(&self) -> bool {
        matches!(self, Self::Lost { member, .. } if member.up_number().is_none())
    }

    /// Returns whether it is the end of a singleton that does not start, which has a line that says
    /// why.
    fn is_failed_start(&self, known: &Explanation) -> bool {
        let Self::Panicked(path) = self else { return false };
        let Some(name) = path.local().strip_prefix("/singleton/") else { return false };
        let subject = Subject::singleton(name);
        let is_reported =
            |next: &Diagnostic| next.code == Code::SingletonStartFailed && next.subject == subject;
        known.diagnostics().iter().any(is_reported)
    }

    /// Returns whether a later one says the same.
    fn is_covered_by(&self, later: &Self) -> bool {
        match (self, later) {
            (Self::Lost { member, .. }, Self::Lost { member: again, .. }) => member == again,
            _ => self == later,
        }
    }

    /// Returns whether a member has taken the place of the one that was lost: the same program,
    /// started again on the same machine, at another port.
    fn is_mended_by(&self, newcomer: &Member) -> bool {
        let Self::Lost { member, others, .. } = self else { return false };
        let (node, (old, new)) = (newcomer.node(), (member.profile(), newcomer.profile()));
        matches!(newcomer.status(), MemberStatus::WeaklyUp | MemberStatus::Up)
            && node.address().host() == member.node().address().host()
            && !others.contains(node.address())
            && old.data_centre() == new.data_centre()
            && old.roles().eq(new.roles())
    }

    fn diagnostic(&self, since: Instant, node: &Node) -> Diagnostic {
        let member = match self {
            Self::Lost { member, .. } => member,
            Self::Panicked(path) => {
                let subject = Subject::new(SubjectKind::Actor, path);
                let message = "panicked, and no other actor has taken its place";
                return Diagnostic::new(Code::ActorPanicked, subject, message);
            }
        };
        let address = member.node().address();
        let mut downed = Diagnostic::new(Code::MemberDowned, address, "downed, and not back");
        let roles = Vec::from_iter(member.profile().roles().map(ToString::to_string));
        if !roles.is_empty() {
            downed = downed.with_detail(format_args!("roles: {}", roles.join(", ")));
        }
        let (runs_again, is_quarantined) = node
            .core()
            .peers
            .view(address, |peer| {
                let view = peer.view();
                // The link of the downed incarnation may outlast its membership.
                let is_new = |began| began > since || view.peer.as_ref() != Some(member.node());
                let runs_again = view.up_since.is_some_and(is_new) && !view.is_outsider();
                (runs_again, view.state == AssociationState::Quarantined)
            })
            .unwrap_or_default();
        // The quarantine follows from the downing, and is not why the node stays away.
        match link_error(node.core(), address) {
            Some(error) if error.code() == Code::LinkQuarantined => {
                downed.caused_by(error.code()).with_detail(RUNS)
            }
            Some(error) if is_quarantined && error.kind() == LinkErrorKind::Closed => {
                downed.with_detail(MAY_RUN)
            }
            None if runs_again => downed.with_detail(RUNS),
            error => downed.with_link_error(error.as_ref()),
        }
    }
}

/// Returns whether another actor has the place of one: at its path, or anywhere for a singleton.
fn is_replaced(node: &Node, path: &ActorPath) -> bool {
    let singleton = path.local().strip_prefix("/singleton/");
    node.core().directory.contains(path.local())
        || singleton.is_some_and(|name| !node.group(name).members().is_empty())
}

/// Returns when this node has last heard a member; none if it never has.
fn last_heard(node: &Node, member: &Member) -> Option<Instant> {
    let heard = node.core().peers.view(member.node().address(), |peer| {
        let view = peer.view();
        view.up_since.or(view.down_since).map(|_| peer.heard_at())
    });
    heard.flatten()
}

/// Returns whether a member is at an address, and not one of the dead, who stay among them for a
/// while.
fn lives_at(member: &Member, node: &Address) -> bool {
    member.status() != MemberStatus::Down && member.node().address() == node
}

/// What is said of a lost member whose process has been heard since.
const RUNS: &str = "the process runs; `explain` there says why it stays away";
/// What is said of one that has not been dialled since its link was closed.
const MAY_RUN: &str =
    "not heard since; if the process runs, `explain` there says why it stays away";
/// Troubles that are remembered.
const MOST_TROUBLES: usize = 32;
/// How long a trouble counts, if nobody mends it: somebody who is called has come by then.
pub(super) const LATELY: Duration = Duration::from_secs(15 * 60);
