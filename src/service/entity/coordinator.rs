//! Shard coordinator task: drives the `Coordinator` state machine and sends its queries and
//! commands to the members. The task runs while the kind's coordinator singleton is on this node.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::kind::{Kind, Stray};
use super::service::{Kinds, SERVICE_PATH};
use crate::address::UniqueAddress;
use crate::entity::pdu::{Body, EntityAnswer, EntityPdu, Holdings, Order};
use crate::entity::{Ask, Coordinator, Duty, View};
use crate::event::Reason;
use crate::membership::state::ClusterState;
use crate::node::clock::now;
use crate::node::core::Core;
use crate::node::{Actor, AskError, Context, Node, RemoteRef, TellError};
use crate::service::group::service::OF_SERVICES;
use crate::service::group::topic::Selector;
use crate::service::singleton::{Run, Singleton, SingletonError};

/// The actor of the coordinator singleton. The actor receives no messages, and the coordinator runs
/// for as long as the actor exists.
struct Presence(#[expect(dead_code, reason = "it ends the run when it is dropped")] DropGuard);

impl Actor<()> for Presence {
    async fn receive(&mut self, (): (), _: &mut Context) {}
}

/// Registers this node as a candidate for the coordinator singleton of a kind.
pub(super) fn stand_by(
    node: &Node,
    kinds: &Arc<Kinds>,
    kind: &Arc<Kind>,
    (selector, takes_over_after): (Selector, Option<Duration>),
) -> Result<Singleton, SingletonError> {
    let (kinds, kind, name) =
        (Arc::clone(kinds), Arc::clone(kind), format!("{OF_SERVICES}{}", kind.name));
    let centre = selector.data_centre.clone();
    let start = move |node: &Node, run: Run| {
        let ended = CancellationToken::new();
        let actor = node.spawn(run.path, Presence(ended.clone().drop_guard()))?;
        let (core, kinds, kind) = (Arc::clone(node.core()), Arc::clone(&kinds), Arc::clone(&kind));
        let centre = centre.clone();
        node.core().tasks.spawn(async move {
            let coordinator = Coordinator::new(now(), kinds.cluster.detection_time());
            let coordinator = match takes_over_after {
                Some(time) => coordinator.taking_over_after(time),
                None => coordinator,
            };
            let coordinating =
                coordinate(core, (kinds, Arc::clone(&kind)), (run.number, centre), coordinator);
            ended.run_until_cancelled(coordinating).await;
            kind.missing.lock().clear();
        });
        Ok(actor)
    };
    node.singleton_with(&name, start).among(selector).start()
}

async fn coordinate(
    core: Arc<Core>,
    (kinds, kind): (Arc<Kinds>, Arc<Kind>),
    (run, centre): (u64, Option<String>),
    mut coordinator: Coordinator,
) {
    let mut answers = JoinSet::new();
    let (mut changes, mut tick) = (kind.changes.subscribe(), interval(TICK_INTERVAL));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut stray = Stray::default();
    loop {
        let mut asks = Vec::new();
        let mut view = kinds.view(&kind);
        if let Some(centre) = &centre {
            leave_out_far(&mut view, &kinds.cluster.state(), centre);
        }
        coordinator.note_homeless(now(), kind.homes.read().has_homeless());
        coordinator.look(now(), first_number(&core), view, &mut asks);
        for ask in asks {
            tracing::trace!(kind = %kind.name, ?ask, "entities are placed");
            let asking = send(Arc::clone(&core), kind.name.to_string(), run, ask);
            answers.spawn_on(asking, &core.tasks.runtime);
        }
        *kind.missing.lock() = coordinator.waits_for().cloned().collect();
        tokio::select! {
            Some(Ok((to, order, answer))) = answers.join_next() => {
                let answer: Option<EntityAnswer> = answer;
                if let Some(answer) = answer {
                    coordinator.answered(now(), (&to, &order), answer);
                }
            }
            _ = changes.changed() => {}
            _ = tick.tick() => kind.sweep(&core, &kinds.view(&kind), &mut stray),
        }
    }
}

/// Removes the unreachable members of other data centres from the view, unless they are hosts. Such
/// members might never be downed, so the coordinator must not wait for them.
fn leave_out_far(view: &mut View, state: &ClusterState, centre: &str) {
    view.members.retain(|node, standing| {
        let Some(place) = state.member(node).map(|it| it.profile().data_centre()) else {
            return true;
        };
        let is_there = standing.is_reachable && !state.unreachable_data_centres().contains(place);
        is_there || place.as_str() == centre || standing.duty != Duty::None
    });
}

/// Returns the epoch for shard assignments that begin now.
///
/// The time in the upper bits makes later epochs higher. The UID in the lower bits distinguishes
/// the epochs from those of another cluster that uses the same store by mistake.
fn first_number(core: &Core) -> u64 {
    const BITS: u32 = 16;
    core.clock.ms() << BITS | core.local().uid().get() & ((1 << BITS) - 1)
}

async fn send(
    core: Arc<Core>,
    kind: String,
    run: u64,
    Ask { to, order }: Ask,
) -> (UniqueAddress, Order, Option<EntityAnswer>) {
    let Some(service) = RemoteRef::to_service(&core, SERVICE_PATH, to.address()) else {
        return (to, order, None);
    };
    let pdu = EntityPdu { kind, body: Body::Order { run, order: order.clone() } };
    let answer = match service.ask(&pdu, ANSWER_WITHIN).await {
        Ok(answer) => Some(answer),
        // A node of an earlier release does not support entities, and therefore has no shards.
        Err(
            AskError::Tell(TellError::UnknownToPeer { .. })
            | AskError::Failed(Reason::UnknownManifest | Reason::UnknownPath),
        ) => Some(EntityAnswer::Has(Holdings::default())),
        Err(_) => None,
    };
    (to, order, answer)
}

/// The period of the tick that drives the timeouts of the coordinator and removes stale entries.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout for a member's answer. A handoff command is answered only when the handoff has
/// finished.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
