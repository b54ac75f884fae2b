//! Singleton support for groups: standby nodes, handover markers, and tells that are buffered until
//! the singleton runs.

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{sleep, sleep_until};

use super::Groups;
use super::entry::{EntryId, GroupEntry, state_of};
use crate::address::{Uid, UniqueAddress};
use crate::deterministic::HashSet;
use crate::event::Reason;
use crate::membership::{MemberStatus, Phase};
use crate::node::clock::now;
use crate::node::core::Core;
use crate::service::first_contact::FirstContact;
use crate::service::group::topic::{Choice, GroupMember, Selector, SingletonAsk, Target, Topic};
use crate::service::routing::message::BufferedTell;
use crate::service::routing::pending::Receivers;
use crate::service::state::pdu::Entry;

impl Groups {
    /// Returns whether any node is on standby for the singleton `name`.
    ///
    /// Only the entries of nodes are looked up, because a group may have far more members than the
    /// cluster has nodes.
    pub(super) fn is_singleton_group(&self, name: &str) -> bool {
        let live_nodes = Arc::clone(&self.live_nodes.read());
        let state = state_of(name);
        live_nodes.0.iter().any(|(address, node)| {
            let entry = self.states.get(&state, &address.to_string());
            let value = entry.and_then(|entry| GroupEntry::read(&entry));
            value.is_some_and(|(path, value)| path.is_none() && value.uid == node.uid.get())
        })
    }

    /// Announces that this node is on standby for the singleton `name`. If `selector` excludes this
    /// node, the entry marks the node as unable to run the singleton.
    pub(crate) fn announce_standby(&self, core: &Arc<Core>, name: &str, selector: &Selector) {
        let registration = (!selector.includes(self.cluster.profile())).then_some(0);
        let entry_id = EntryId::in_group(name, core.address().to_string());
        let is_announced = self.local.lock().joined.contains_key(&entry_id);
        if !is_announced {
            if let Err(error) = self.put(core, name, entry_id.key, registration) {
                tracing::debug!(
                    singleton = name,
                    %error,
                    "failed to announce this node as a standby"
                );
            }
        }
    }

    /// Withdraws this node's standby entry for the singleton `name`.
    pub(crate) fn withdraw_standby(&self, core: &Arc<Core>, name: &str) {
        self.remove_entry(core, &EntryId::in_group(name, core.address().to_string()));
    }

    /// Announces that the singleton `name` is draining its mailbox on this node and accepts no new
    /// messages.
    pub(crate) fn begin_handover(&self, core: &Arc<Core>, name: &str) {
        self.announce_standby(core, &format!("{HANDOVER_PREFIX}{name}"), &Selector::default());
    }

    /// Withdraws the announcement made by `begin_handover`.
    pub(crate) fn end_handover(&self, core: &Arc<Core>, name: &str) {
        self.withdraw_standby(core, &format!("{HANDOVER_PREFIX}{name}"));
    }

    /// Returns the member that is handing over the singleton `name`, provided that the member is
    /// this node or has a link to this node.
    pub(crate) fn handover_source(&self, core: &Core, name: &str) -> Option<UniqueAddress> {
        let live_nodes = Arc::clone(&self.live_nodes.read());
        self.standby_nodes(&format!("{HANDOVER_PREFIX}{name}")).into_iter().find(|node| {
            let address = node.address();
            live_nodes.0.get(address).is_some_and(|member| member.uid == node.uid())
                && (address == core.address()
                    || core.live_incarnation(address).as_ref() == Some(node))
        })
    }

    /// Returns the standby nodes that can run the singleton `name`.
    pub(crate) fn standby_nodes(&self, name: &str) -> HashSet<UniqueAddress> {
        let node = |entry: &Arc<Entry>| {
            let (path, value) = GroupEntry::read(entry)?;
            let can_run = path.is_none() && value.registration.is_none();
            let address = entry.key.parse().ok().filter(|_| can_run)?;
            Some(UniqueAddress::new(address, Uid::new(value.uid)))
        };
        self.entries(name).iter().filter_map(node).collect()
    }

    /// Makes this node wait for an ask to a singleton before it leaves. Once that wait has begun,
    /// new asks are not counted, because a busy caller would keep the node in its cluster.
    pub(in crate::service::group) fn count_ask<'a>(
        &self,
        topic: &'a Topic,
    ) -> Option<SingletonAsk<'a>> {
        (!self.is_leaving.load(Ordering::Relaxed)).then(|| SingletonAsk::new(topic))
    }

    /// Waits until no tells are buffered and no asks are pending for any singleton that another
    /// member can run. Members that are leaving too are ignored, because they will not run the
    /// singleton.
    pub(super) async fn wait_until_flushed(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
        let runs_elsewhere = |name: &str| {
            let state = self.cluster.state();
            let standbys = self.standby_nodes(name);
            state.members().iter().any(|member| {
                let stays =
                    member.status() != MemberStatus::Leaving && !member.status().is_ending();
                stays && member.node() != state.own() && standbys.contains(member.node())
            })
        };
        let has_pending = || {
            let topics: Vec<_> = self.topics.lock().values().filter_map(Weak::upgrade).collect();
            topics.iter().any(|topic| {
                let has_asks = topic.singleton_asks.load(Ordering::Relaxed) > 0;
                (has_asks || !topic.pending.is_empty()) && runs_elsewhere(&topic.name)
            })
        };
        while has_pending() {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the receivers of a buffered tell, or `None` if the tell has to wait.
    fn route(&self, core: &Arc<Core>, topic: &Topic, tell: &BufferedTell) -> Option<Receivers> {
        let is_starting = self.is_starting(core);
        // A shutdown ends the wait of a member that has never joined, and must count its tells.
        let is_member = self.catalog.is_none();
        let has_given_up =
            is_member && core.is_stopping() && self.cluster.view().borrow().is_outside();
        let is_known = FirstContact::missing(core).is_none() && !has_given_up;
        let actor = |member: &Arc<GroupMember>| member.actor(core).ok().cloned();
        let all = self.view(topic, &Selector::default());
        let choice = tell.choice.as_ref().and_then(|choice| choice.downcast_ref::<Choice>());
        let Some(Choice { selector, target }) = choice.filter(|_| !all.has_standby_nodes) else {
            let first = all.members.get(0).and_then(actor);
            return first.filter(|actor| !actor.is_unreachable()).map(Receivers::One);
        };
        let view = self.view(topic, selector);
        let needs_all = !matches!(target, Target::Any);
        if is_starting && needs_all || view.members.is_empty() && (is_starting || !is_known) {
            return None;
        }
        let member = match target {
            Target::All if view.members.is_empty() => None,
            Target::All => {
                return Some(Receivers::All(view.members.iter().filter_map(actor).collect()));
            }
            Target::OwnerOf(key) => view.by_key(key),
            Target::Any => {
                let turn = self.round_robin(&topic.name, selector).fetch_add(1, Ordering::Relaxed);
                view.next(turn).and_then(|index| view.members.get(index))
            }
        };
        let nobody = || Receivers::Nobody(format!("the group `{}` has no members", topic.name));
        Some(member.and_then(actor).map_or_else(nobody, Receivers::One))
    }

    /// Spawns a task that waits for the group's first member and then flushes the buffered tells.
    /// Tells that wait for too long become dead letters.
    pub(in crate::service::group) fn spawn_flush(
        self: &Arc<Self>,
        core: &Arc<Core>,
        topic: Arc<Topic>,
    ) {
        let groups = Arc::clone(self);
        let task_core = Arc::clone(core);
        let guard = FlushGuard { core: task_core, topic };
        let first_tells = FirstContact::delay_shutdown(core);
        core.tasks.spawn(async move {
            let _first_tells = first_tells;
            let FlushGuard { core, topic } = &guard;
            let timeout = core.settings.association.give_up_after;
            let mut changes = topic.changes.subscribe();
            let mut last_handover = None;
            while let Some(since) = topic.pending.oldest() {
                changes.mark_unchanged();
                let expects_contact = FirstContact::is_imminent(core);
                let has_receiver = Cell::new(false);
                let route = |tell: &BufferedTell| {
                    let route = groups.route(core, topic, tell);
                    has_receiver.set(route.is_some());
                    route
                };
                if topic.pending.flush_each(core, route) {
                    return;
                } else if has_receiver.into_inner() {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
                // This node will not rejoin, so expire the tells now instead of letting them delay
                // later tells. A shutdown accounts for its own undelivered tells.
                if groups.cluster.will_not_rejoin() && !core.is_stopping() {
                    let detail = format!("`{}` {NOT_IN_CLUSTER}", topic.name);
                    topic.pending.expire(core, None, Reason::Unreachable, &detail);
                    return;
                }
                // The timeout is suspended during a handover, because the next run is certain to
                // start.
                let in_handover = groups.handover_source(core, &topic.name).is_some();
                last_handover = in_handover.then(now).or(last_handover);
                let since = last_handover.map_or(since, |until| since.max(until));
                let is_closing = core.tasks.closing.is_cancelled();
                tokio::select! { biased;
                    _ = changes.changed() => {}
                    () = FirstContact::wait(core), if expects_contact && !is_closing => {}
                    // The link to the member may have been restored.
                    () = sleep(LINK_POLL_INTERVAL) => {}
                    () = sleep_until((since + timeout).into()), if !in_handover => {
                        let until = now().checked_sub(timeout);
                        let detail = match groups.cluster.phase() {
                            Phase::Joining | Phase::Stopped(_) => NOT_IN_CLUSTER,
                            _ => "is not running on any node",
                        };
                        let detail = format!("`{}` {detail}", topic.name);
                        let why = FirstContact::missing(core).map(|why| format!("{detail}: {why}"));
                        let detail = why.unwrap_or(detail);
                        if topic.pending.expire(core, until, Reason::Unreachable, &detail) {
                            return;
                        }
                    }
                }
            }
        });
    }
}

/// A guard that turns the buffered tells into dead letters if the node stops first.
struct FlushGuard {
    core: Arc<Core>,
    topic: Arc<Topic>,
}

impl Drop for FlushGuard {
    fn drop(&mut self) {
        if self.core.tasks.cancel.is_cancelled() {
            let detail = format!("this node stopped while waiting for `{}`", self.topic.name);
            self.topic.pending.expire(&self.core, None, Reason::NodeStopped, &detail);
        }
    }
}

/// The name prefix of the marker group for which a node is on standby during a handover. The rest
/// of the name is the singleton's name. A marker group has no members, so it is never listed.
const HANDOVER_PREFIX: &str = "\0handed-over/";
const NOT_IN_CLUSTER: &str = "is unreachable: this node is not in a cluster";
/// How often a broken link to the singleton is checked while tells are pending.
const LINK_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The delay before retrying a member that has no capacity, and the poll interval of
/// `wait_until_flushed`.
const RETRY_DELAY: Duration = Duration::from_millis(5);
