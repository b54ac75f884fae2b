//! Shard coordinator task: drives the `Coordinator` state machine and sends its queries and
//! commands to the members. The task runs while the kind's coordinator singleton is on this node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::kind::{Kind, OrphanEntries};
use super::paging::{QueryId, fetch_report, shards_per_message};
use super::service::KindRegistry;
use crate::address::{Address, UniqueAddress};
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::event::Reason;
use crate::membership::explain::list;
use crate::membership::state::ClusterState;
use crate::node::clock::{now, sleep_until};
use crate::node::core::Core;
use crate::node::{Actor, AskError, Context, Node, RemoteRef, TellError};
use crate::service::entity::ids::SERVICE_PATH;
use crate::service::entity::routing::members::{UID_BITS, allowed_queries, token_for_query};
use crate::service::group::service::INTERNAL_SINGLETON_PREFIX;
use crate::service::group::topic::Selector;
use crate::service::oversized;
use crate::service::singleton::{Run, Singleton, SingletonError};
use crate::sharding::pdu::{Body, EntityAnswer, EntityPdu, Holdings, Order};
use crate::sharding::{Ask, Coordinator, Duty, View};

/// The actor of the coordinator singleton. The actor receives no messages, and the coordinator runs
/// for as long as the actor exists.
struct CoordinatorActor(
    #[expect(dead_code, reason = "dropping the guard stops the coordinator")] DropGuard,
);

impl Actor<()> for CoordinatorActor {
    async fn receive(&mut self, (): (), _: &mut Context) {}
}

/// Registers this node as a candidate for the coordinator singleton of a kind.
pub(crate) fn register_singleton(
    node: &Node,
    kinds: &Arc<KindRegistry>,
    kind: &Arc<Kind>,
    selector: Selector,
    takes_over_after: Option<Duration>,
) -> Result<Singleton, SingletonError> {
    let kinds = Arc::clone(kinds);
    let kind = Arc::clone(kind);
    let name = format!("{INTERNAL_SINGLETON_PREFIX}{}", kind.name);
    let centre = selector.data_centre.clone();
    let start = move |node: &Node, run: Run| {
        let stopped = CancellationToken::new();
        let actor = node.spawn(run.path, CoordinatorActor(stopped.clone().drop_guard()))?;
        let core = Arc::clone(node.core());
        let kinds = Arc::clone(&kinds);
        let kind = Arc::clone(&kind);
        let centre = centre.clone();
        node.core().tasks.spawn(async move {
            let coordinator = Coordinator::new(now(), kinds.cluster.detection_time());
            let coordinator = match takes_over_after {
                Some(time) => coordinator.taking_over_after(time),
                None => coordinator,
            };
            let coordinating = coordinate(
                Arc::clone(&core),
                kinds,
                Arc::clone(&kind),
                run.number,
                centre,
                coordinator,
            );
            stopped.run_until_cancelled(coordinating).await;
            kind.missing.lock().clear();
            report_delay(&core, &kind.name, &BTreeSet::new());
        });
        Ok(actor)
    };
    node.singleton_with(&name, start).restrict_to(selector).takes_over_immediately().start()
}

async fn coordinate(
    core: Arc<Core>,
    kinds: Arc<KindRegistry>,
    kind: Arc<Kind>,
    run: u64,
    centre: Option<String>,
    mut coordinator: Coordinator,
) {
    let mut answers = JoinSet::new();
    let mut changes = kind.router.changes.subscribe();
    let mut tick = core.tasks.ticks(TICK_INTERVAL);
    let mut orphans = OrphanEntries::default();
    let mut delayed_by = BTreeSet::new();
    let mut snapshots = kinds.members.subscribe();
    loop {
        let mut asks = Vec::new();
        let members = Arc::clone(&snapshots.borrow_and_update());
        let hold_until = kind.takeover.lock().hold_until(&members.standing);
        let hold_until = hold_until.filter(|until| now() < *until);
        coordinator.restrict(hold_until, allowed_queries(&members.standing));
        let mut view = kind.view(&core.local(), &members);
        if let Some(centre) = &centre {
            exclude_remote_unreachable(&mut view, &kinds.cluster.state(), centre);
        }
        coordinator.note_homeless(now(), kind.router.routes.read().has_unassigned());
        coordinator.look(now(), initial_epoch(&core), view, &mut asks);
        kinds.cluster.failover().request_token(token_for_query(coordinator.query_number()));
        for ask in asks {
            tracing::trace!(kind = %kind.name, ?ask, "sending shard coordinator request");
            let request = send(Arc::clone(&core), kind.name.to_string(), run, ask);
            core.tasks.spawn_in(&mut answers, request);
        }
        *kind.missing.lock() = coordinator.waits_for().cloned().collect();
        let previous = std::mem::replace(&mut delayed_by, coordinator.delayed_by(now()));
        if previous != delayed_by {
            report_delay(&core, &kind.name, &delayed_by);
        }
        tokio::select! { biased;
            _ = tick.tick() => kind.remove_orphans(&core, &members.view, &mut orphans),
            Some(Ok((to, order, answer))) = answers.join_next() => {
                let answer: Option<EntityAnswer> = answer;
                if let Some(answer) = answer {
                    coordinator.answered(now(), (&to, &order), answer);
                }
            }
            _ = changes.changed() => {}
            _ = snapshots.changed() => {}
            () = sleep_until(coordinator.next_release(now())) => {}
        }
    }
}

/// Reports the members that delay rebalancing, or resolves the problem if there are none.
fn report_delay(core: &Core, kind: &str, members: &BTreeSet<Address>) {
    let subject = Subject::entities(kind);
    if members.is_empty() {
        return core.diagnostics().clear(Code::EntityRebalanceDelayed, subject);
    }
    let message = "rebalancing is delayed by members that keep changing, drain or do not answer";
    let problem = Diagnostic::new(Code::EntityRebalanceDelayed, subject, message);
    core.diagnostics().raise(problem.with_detail(list(&Vec::from_iter(members))));
}

/// Removes the unreachable members of other data centres from the view, unless they are hosts. Such
/// members might never be downed, so the coordinator must not wait for them.
fn exclude_remote_unreachable(view: &mut View, state: &ClusterState, centre: &str) {
    view.members.retain(|node, standing| {
        let Some(member_centre) = state.member(node).map(|member| member.profile().data_centre())
        else {
            return true;
        };
        let is_reachable =
            standing.is_reachable && !state.unreachable_data_centres().contains(member_centre);
        is_reachable || member_centre.as_str() == centre || standing.duty != Duty::None
    });
}

/// Returns the epoch for shard assignments that begin now.
///
/// The time in the upper bits makes later epochs higher. The UID in the lower bits distinguishes
/// the epochs from those of another cluster that uses the same store by mistake.
fn initial_epoch(core: &Core) -> u64 {
    core.clock.ms() << UID_BITS | core.local().uid().get() & ((1 << UID_BITS) - 1)
}

/// Sends a command, in several parts if its shards do not fit into a message.
async fn send(
    core: Arc<Core>,
    kind: String,
    run: u64,
    Ask { to, order }: Ask,
) -> (UniqueAddress, Order, Option<EntityAnswer>) {
    let parts = divide(&order, shards_per_message(&core, &kind, to.address()));
    let ask = |part| ask_member(Arc::clone(&core), kind.clone(), run, to.address().clone(), part);
    if parts.is_empty() {
        let answer = ask(order.clone()).await;
        return (to, order, answer);
    }
    // The parts run concurrently, so that a slow handoff does not delay the others.
    let mut asks = JoinSet::new();
    for part in parts {
        core.tasks.spawn_in(&mut asks, ask(part));
    }
    let mut total = Some(EntityAnswer::Done);
    while let Some(answer) = asks.join_next().await {
        total = total.zip(answer.ok().flatten()).map(|(total, answer)| combine(total, answer));
    }
    (to, order, total)
}

/// Returns the parts of a command with more than `max_shards` shards, and otherwise no parts.
fn divide(order: &Order, max_shards: usize) -> Vec<Order> {
    match order {
        Order::Take { shards } if shards.len() > max_shards => {
            shards.chunks(max_shards).map(|part| Order::Take { shards: part.to_vec() }).collect()
        }
        Order::Give { shards, to } if shards.len() > max_shards => {
            let give = |part: &[(u16, u64)]| Order::Give { shards: part.to_vec(), to: to.clone() };
            shards.chunks(max_shards).map(give).collect()
        }
        Order::Report { .. } | Order::Take { .. } | Order::Give { .. } => Vec::new(),
    }
}

/// Combines the answers to two parts. As for a whole command, a refusal is passed on only once no
/// handoff is in progress.
fn combine(one: EntityAnswer, other: EntityAnswer) -> EntityAnswer {
    match (one, other) {
        (EntityAnswer::Done, answer)
        | (answer, EntityAnswer::Done)
        | (answer @ EntityAnswer::Has(_), _)
        | (_, answer @ EntityAnswer::Has(_)) => answer,
        (
            EntityAnswer::Refused { highest, mut shards },
            EntityAnswer::Refused { highest: other, shards: more },
        ) => {
            shards.extend(more);
            EntityAnswer::Refused { highest: highest.max(other), shards }
        }
    }
}

async fn ask_member(
    core: Arc<Core>,
    kind: String,
    run: u64,
    member: Address,
    order: Order,
) -> Option<EntityAnswer> {
    let service = RemoteRef::to_service(&core, SERVICE_PATH, &member)?;
    let query = match order {
        Order::Report { number } => Some(QueryId { run, number }),
        Order::Take { .. } | Order::Give { .. } => None,
    };
    let pdu = EntityPdu { kind, body: Body::Order { run, order } };
    match service.ask(&pdu, COMMAND_TIMEOUT).await {
        Ok(answer) => Some(answer),
        // A member that was built without the `entities` feature has no shards.
        Err(
            AskError::Tell(TellError::UnknownToPeer { .. })
            | AskError::Failed(Reason::UnknownManifest | Reason::UnknownPath),
        ) => Some(EntityAnswer::Has(Holdings::default())),
        Err(AskError::Failed(Reason::NoReply)) => {
            fetch_report(&core, &pdu.kind, &member, query?).await
        }
        Err(error) => {
            // A command that was queued before the limit was known is divided when it is repeated.
            let is_early = query.is_none() && matches!(error, AskError::Failed(_));
            if oversized::is_too_large(&error) && !is_early {
                let what = format!("the list of shards of the entities `{}`", pdu.kind);
                oversized::report(&core, &member, what);
            }
            None
        }
    }
}

/// The period of the tick that drives the timeouts of the coordinator and removes stale entries.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout for a member's answer. A handoff command is answered only when the handoff has
/// finished.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
