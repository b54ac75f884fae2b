//! Singleton support for groups: standby nodes, handover markers, and tells that are buffered until
//! the singleton runs.

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{sleep, sleep_until};

use super::Groups;
use super::entry::{Seated, state_of};
use crate::address::{Uid, UniqueAddress};
use crate::event::Reason;
use crate::membership::{MemberStatus, Phase};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::service::group::topic::{Selector, Topic};
use crate::service::state::pdu::Entry;

impl Groups {
    /// Returns whether any node is on standby for the singleton `name`.
    ///
    /// Only the entries of nodes are looked up, because a group may have far more members than the
    /// cluster has nodes.
    pub(super) fn is_of_singleton(&self, name: &str) -> bool {
        let present = Arc::clone(&self.present.read());
        let state = state_of(name);
        present.0.iter().any(|(address, node)| {
            let entry = self.states.get(&state, &address.to_string());
            let seated = entry.and_then(|entry| Seated::read(&entry));
            seated.is_some_and(|(path, seated)| path.is_none() && seated.uid == node.uid.get())
        })
    }

    /// Announces that this node is on standby for the singleton `name`. If `selector` excludes this
    /// node, the entry marks the node as unable to run the singleton.
    pub(crate) fn stand_by(&self, core: &Arc<Core>, name: &str, selector: &Selector) {
        let registration = (!selector.includes(self.cluster.profile())).then_some(0);
        let place = (state_of(name), core.address().to_string());
        let stands_by = self.own.lock().joined.contains_key(&place);
        if !stands_by {
            if let Err(error) = self.put(core, (name, place.1), registration) {
                tracing::debug!(singleton = name, %error, "not said that this node stands by");
            }
        }
    }

    /// Withdraws this node's standby entry for the singleton `name`.
    pub(crate) fn stand_down(&self, core: &Arc<Core>, name: &str) {
        self.take_away(core, &(state_of(name), core.address().to_string()));
    }

    /// Announces that the singleton `name` is draining its mailbox on this node and accepts no new
    /// messages.
    pub(crate) fn begin_hand_over(&self, core: &Arc<Core>, name: &str) {
        self.stand_by(core, &format!("{HANDED_OVER}{name}"), &Selector::default());
    }

    /// Withdraws the announcement made by `begin_hand_over`.
    pub(crate) fn end_hand_over(&self, core: &Arc<Core>, name: &str) {
        self.stand_down(core, &format!("{HANDED_OVER}{name}"));
    }

    /// Returns the member that is handing over the singleton `name`, provided that the member is
    /// this node or has a link to this node.
    pub(crate) fn handing_over(&self, core: &Core, name: &str) -> Option<UniqueAddress> {
        let present = Arc::clone(&self.present.read());
        self.standing_by(&format!("{HANDED_OVER}{name}")).into_iter().find(|node| {
            let at = node.address();
            present.0.get(at).is_some_and(|it| it.uid == node.uid())
                && (at == core.address() || core.live_incarnation(at).as_ref() == Some(node))
        })
    }

    /// Returns the standby nodes that can run the singleton `name`.
    pub(crate) fn standing_by(&self, name: &str) -> HashSet<UniqueAddress> {
        let node = |entry: &Arc<Entry>| {
            let (path, seated) = Seated::read(entry)?;
            let can_run = path.is_none() && seated.registration.is_none();
            let address = entry.key.parse().ok().filter(|_| can_run)?;
            Some(UniqueAddress::new(address, Uid::new(seated.uid)))
        };
        self.states.of_state(&state_of(name)).iter().filter_map(node).collect()
    }

    /// Waits until no tells are buffered for any singleton that another member can run. Members
    /// that are leaving too are ignored, because they will not run the singleton.
    pub(super) async fn when_told(&self) {
        let runs_elsewhere = |name: &str| {
            let (state, standing) = (self.cluster.state(), self.standing_by(name));
            state.members().iter().any(|it| {
                let stays = it.status() != MemberStatus::Leaving && !it.status().is_ending();
                stays && it.node() != state.own() && standing.contains(it.node())
            })
        };
        let is_awaited = || {
            let topics: Vec<_> = self.topics.lock().values().filter_map(Weak::upgrade).collect();
            topics.iter().any(|topic| !topic.pending.is_empty() && runs_elsewhere(&topic.name))
        };
        while is_awaited() {
            sleep(AGAIN_AFTER).await;
        }
    }

    /// Spawns a task that waits for the group's first member and then flushes the buffered tells.
    /// Tells that wait for too long become dead letters.
    pub(in crate::service::group) fn serve_waiting(
        self: &Arc<Self>,
        core: &Arc<Core>,
        topic: Arc<Topic>,
    ) {
        let (groups, core_of_task) = (Arc::clone(self), Arc::clone(core));
        let serving = Serving { core: core_of_task, topic };
        core.tasks.spawn(async move {
            let Serving { core, topic } = &serving;
            let patience = core.settings.association.give_up_after;
            let mut changes = topic.changes.subscribe();
            let mut handed_over = None;
            while let Some(since) = topic.pending.oldest() {
                changes.borrow_and_update();
                let view = groups.view(topic, &Selector::default());
                let first = view.members.first().and_then(|member| member.actor(core).ok());
                let first = first.filter(|actor| !actor.is_away());
                if let Some(first) = first {
                    if topic.pending.flush(|()| Some(first)) {
                        return;
                    }
                    sleep(AGAIN_AFTER).await;
                    continue;
                }
                // This node will not rejoin, so expire the tells now instead of letting them delay
                // later tells. A shutdown accounts for its own undelivered tells.
                if groups.cluster.stays_out() && !core.is_stopping() {
                    let why = format!("`{}` {OUT_OF_REACH}", topic.name);
                    topic.pending.expire(core, None, Reason::Unreachable, &why);
                    return;
                }
                // The timeout is suspended during a handover, because the next run is certain to
                // start.
                let is_handed_over = groups.handing_over(core, &topic.name).is_some();
                handed_over = is_handed_over.then(now).or(handed_over);
                let since = handed_over.map_or(since, |until| since.max(until));
                tokio::select! {
                    _ = changes.changed() => {}
                    // The link to the member may have been restored.
                    () = sleep(LINK_POLL_INTERVAL) => {}
                    () = sleep_until((since + patience).into()), if !is_handed_over => {
                        let until = now().checked_sub(patience);
                        let why = match groups.cluster.phase() {
                            Phase::Joining | Phase::Stopped(_) => OUT_OF_REACH,
                            _ => "runs nowhere",
                        };
                        let why = format!("`{}` {why}", topic.name);
                        if topic.pending.expire(core, until, Reason::Unreachable, &why) {
                            return;
                        }
                    }
                }
            }
        });
    }
}

/// A guard that turns the buffered tells into dead letters if the node stops first.
struct Serving {
    core: Arc<Core>,
    topic: Arc<Topic>,
}

impl Drop for Serving {
    fn drop(&mut self) {
        if self.core.tasks.cancel.is_cancelled() {
            let why = format!("this node has stopped while it waited for `{}`", self.topic.name);
            self.topic.pending.expire(&self.core, None, Reason::NodeStopped, &why);
        }
    }
}

/// The name prefix of the marker group for which a node is on standby during a handover. The rest
/// of the name is the singleton's name. A marker group has no members, so it is never listed.
const HANDED_OVER: &str = "\0handed-over/";
const OUT_OF_REACH: &str = "is out of reach: this node is in no cluster";
/// How often a broken link to the singleton is checked while tells are pending.
const LINK_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The delay before retrying a member that has no capacity, and the poll interval of `when_told`.
const AGAIN_AFTER: Duration = Duration::from_millis(5);
