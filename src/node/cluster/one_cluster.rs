//! One cluster of a system: where its nodes have a lease, only one that has got it forms a cluster,
//! whose members all renew it, as any of them may be cut off from the engine.
//!
//! So two first seeds that are cut off from each other do not form two. A cluster that runs does
//! not need the engine.
//!
//! A node that was given the address of the first seed, as by a copied file, takes itself for that.
//! So one that was told what to advertise forms no cluster while another node answers there.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::diagnostic::{Code, Diagnostic};
use crate::lease::{ASK_EVERY, FOR, Holder, Lease, LeaseError, OfNode, RENEW_EVERY, Taken};
use crate::membership::cluster_id::ClusterId;
use crate::membership::machine::{Membership, Phase};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::observers::log_trouble;

/// What a node asks before it forms a cluster, and while it is in one.
#[derive(Default)]
pub(crate) struct OneCluster {
    lease: Option<Arc<dyn Lease>>,
    name: String,
    /// Whether the node was told what to advertise.
    advertises: bool,
    asked: JoinSet<Answer>,
    /// When it has asked last.
    last: Option<Instant>,
    /// Says who else answers at the address of this node.
    other: Option<String>,
    /// Why it has no lease.
    obstacle: Option<String>,
    /// Since when it hears, as a member, that another cluster has the lease.
    refused_since: Option<Instant>,
    /// Since when an order to form a cluster is held up.
    held_up_since: Option<Instant>,
    /// Whether the last answer has raised a problem with the lease of this node's cluster.
    has_lease_problem: bool,
}

struct Answer {
    id: ClusterId,
    is_member: bool,
    other: Option<String>,
    /// None if there is no lease, or it was not asked for.
    taken: Option<Result<Taken, LeaseError>>,
}

impl OneCluster {
    pub(crate) fn new(core: &Core, machine: &Membership) -> Self {
        let lease = core.slots.get::<OfNode>().map(|of_node| Arc::clone(&of_node.0));
        let name = format!("cluster/{}", core.address().system());
        Self { lease, name, advertises: machine.asks_first(), ..Self::default() }
    }

    /// Returns when there is something to ask.
    pub(crate) fn poll_timeout(&self, machine: &Membership) -> Option<Instant> {
        let pause = match machine.phase() {
            _ if !self.asked.is_empty() => return None,
            Phase::Member if self.lease.is_some() || self.doubts(machine) => renew_every(machine),
            _ => machine.poll_forming().map(|_| ASK_EVERY)?,
        };
        Some(self.last.map_or_else(now, |last| last + pause))
    }

    /// Returns whether the address of this node may be another one's. Of a member that is not
    /// alone, the others would know.
    fn doubts(&self, machine: &Membership) -> bool {
        let is_alone = machine.phase() == Phase::Member && machine.gossip().member_count() == 1;
        machine.asks_first() || self.advertises && is_alone
    }

    /// Asks, if it is time: for the cluster that this node would form, or that it is in.
    pub(crate) fn look(&mut self, core: &Arc<Core>, machine: &mut Membership) {
        self.look_at_order(machine);
        if self.has_lease_problem && machine.phase() != Phase::Member {
            self.note_renewal(core, None);
        }
        if self.other.is_some() && !self.doubts(machine) {
            self.note_other(core, None);
        }
        if self.poll_timeout(machine).is_none_or(|at| at > now()) {
            return;
        }
        self.last = Some(now());
        let is_member = machine.phase() == Phase::Member;
        let id = match is_member {
            true => machine.cluster(),
            false => machine.poll_forming(),
        };
        let Some(id) = id else { return };
        let (lease, name) = (self.lease.clone(), self.name.clone());
        let doubter = self.doubts(machine).then(|| Arc::clone(core));
        let ask = async move {
            let other = match doubter {
                Some(core) => core.other_at_own_address().await.map(|it| words(&core, &it)),
                None => None,
            };
            let taken = match lease.filter(|_| is_member || other.is_none()) {
                Some(lease) => Some(Holder::shared(&lease, &name, &id.to_string()).take(FOR).await),
                None => None,
            };
            Answer { id, is_member, other, taken }
        };
        self.asked.spawn_on(ask, &core.tasks.runtime);
    }

    /// Notes an order to join, which has its own time also if it repeats the one before.
    pub(crate) fn note_order(&mut self) {
        self.held_up_since = None;
    }

    /// Ends an order to form a cluster that is held up for longer than the lease of a dead one
    /// lasts. It must not make a second one when the members lose the engine some day.
    fn look_at_order(&mut self, machine: &mut Membership) {
        let since = self.held_up_since.take();
        if !machine.is_order_held_up() {
            return;
        }
        let since = since.unwrap_or_else(now);
        if now() <= since + ORDER_HOLDS {
            self.held_up_since = Some(since);
        } else if let Some(why) = self.other.as_ref().or(self.obstacle.as_ref()) {
            log_trouble(&format!("the order to form a cluster has ended in vain: {why}"));
            machine.handle_order_lapsed(now());
        }
    }

    /// Waits for the next answer; returns the cluster that may be formed. Cancel safe.
    pub(crate) async fn answered(&mut self, core: &Core) -> Option<ClusterId> {
        let Answer { id, is_member, other, taken } = match self.asked.join_next().await {
            Some(answer) => answer.ok()?,
            None => std::future::pending().await,
        };
        self.note_other(core, other);
        self.note_renewal(core, taken.as_ref().filter(|_| is_member));
        self.obstacle = match taken {
            None | Some(Ok(Taken::Yours { .. })) => None,
            Some(Ok(Taken::Others { holder })) => {
                Some(format!("the lease is with the cluster {holder}, or was just now"))
            }
            Some(Err(error)) => Some(format!("the lease cannot be asked for: {error}")),
        };
        (self.other.is_none() && self.obstacle.is_none()).then_some(id)
    }

    /// Records whether another node answers at the address of this node.
    fn note_other(&mut self, core: &Core, other: Option<String>) {
        let code = Code::NodeAddressConflict;
        let problem = other.iter().map(|text| Diagnostic::new(code, core.address(), text));
        core.diagnostics().set(code, &core.address().into(), problem);
        self.other = other;
    }

    /// Records the result of a member's renewal of the lease.
    fn note_renewal(&mut self, core: &Core, taken: Option<&Result<Taken, LeaseError>>) {
        let own = core.address();
        let since = self.refused_since.take().unwrap_or_else(now);
        let problem = match taken {
            None | Some(Ok(Taken::Yours { .. })) => None,
            Some(Ok(Taken::Others { holder })) => {
                self.refused_since = Some(since);
                let message = format!(
                    "another cluster, {holder}, has the lease: there are two, or were until \
                     {:?} ago",
                    FOR + RENEW_EVERY
                );
                // Until the lease expires, its holder may be a cluster that merged into this one.
                (now() > since + FOR)
                    .then(|| Diagnostic::new(Code::ClusterLeaseConflict, own, message))
            }
            Some(Err(error)) => {
                let message = format!("the lease is out of reach for this node: {error}");
                Some(Diagnostic::new(Code::ClusterLeaseUnavailable, own, message))
            }
        };
        self.has_lease_problem = problem.is_some();
        for code in [Code::ClusterLeaseConflict, Code::ClusterLeaseUnavailable] {
            let current = problem.clone().filter(|problem| problem.code == code);
            core.diagnostics().set(code, &own.into(), current);
        }
    }

    /// Returns why this node does not form a cluster, although it is its turn.
    pub(crate) fn obstacle(&self, machine: &Membership) -> Option<String> {
        machine.poll_forming()?;
        let other = self.other.as_ref().map(|_| "another node answers at its address");
        let reason = other.or(self.obstacle.as_deref())?;
        if machine.is_order_held_up() {
            return Some(format!("{reason}; its order ends within {ORDER_HOLDS:?}"));
        }
        Some(reason.to_owned())
    }
}

/// Returns the pause of a member. Of many only the leader keeps the pace, so that the engine has no
/// more to do for a large cluster.
fn renew_every(machine: &Membership) -> Duration {
    let turns = machine.gossip().member_count().div_ceil(MOST_RENEWALS);
    if turns <= 1 || machine.state().leader() == Some(machine.own()) {
        return RENEW_EVERY;
    }
    RENEW_EVERY.saturating_mul(u32::try_from(turns).unwrap_or(u32::MAX))
}

fn words(core: &Core, other: &str) -> String {
    let (bound, own) = (core.bound.first(), core.address().endpoint());
    let node = bound.map_or_else(String::new, |bound| format!(" that listens on {bound}"));
    format!("the node{node} advertises {own}, where {other} answers")
}

/// How long an order to form a cluster waits for the lease.
const ORDER_HOLDS: Duration = FOR.saturating_add(RENEW_EVERY);
/// Renewals of all members within that time.
const MOST_RENEWALS: usize = 64;
