//! Cluster commands from applications and operators: join, leave and down.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::{Founding, Gossiper, warn};
use crate::address::Address;
use crate::membership::event::StopCause;
use crate::membership::machine::{JoinError, Phase, RequestError};
use crate::node::clock::now;
use crate::node::cluster::ClusterCommand;
use crate::node::cluster::leaving::Duties;

impl Gossiper {
    pub(super) fn command(&mut self, command: ClusterCommand) {
        // The caller may have stopped waiting, so a failure to send the result is ignored.
        match command {
            // Dropping `done` tells the caller that the node has stopped.
            ClusterCommand::Join { done, .. } if self.is_ending() => drop(done),
            ClusterCommand::Join { seeds, is_for_once, done } => {
                if is_for_once {
                    self.machine.handle_await_seeds(now());
                }
                let outcome = self.join(seeds);
                self.carry_out();
                drop(done.send(outcome));
            }
            ClusterCommand::Seeds(found) => {
                let now = self.wake();
                self.machine.handle_seeds(now, found.nodes, found.names);
                // The resolved seeds may be nodes that this node cannot dial.
                self.refused();
            }
            ClusterCommand::Leave { duties, done } => {
                let outcome = self.leave(duties);
                self.carry_out();
                drop(done.send(outcome));
            }
            ClusterCommand::Down { node, done } => {
                let outcome = self.machine.handle_down_with_warnings(now(), &node);
                if let Some(warnings) = outcome.as_ref().ok().filter(|it| !it.is_empty()) {
                    warn(&format!("declared dead by hand: {}", warnings.join("; ")));
                }
                self.carry_out();
                drop(done.send(outcome));
            }
            ClusterCommand::Explain { done } => drop(done.send(self.explain())),
        }
    }

    fn join(&mut self, seeds: Vec<Address>) -> Result<(), JoinError> {
        if self.is_over() {
            let cause = match self.machine.phase() {
                Phase::Stopped(cause) => cause,
                _ => StopCause::Downed,
            };
            return Err(match self.returns_after(cause) {
                true => JoinError::BeginsAnew(cause),
                false => JoinError::Stopped(cause),
            });
        }
        let is_member = |seed| self.machine.gossip().members_at(seed).next().is_some();
        if self.machine.phase() == Phase::Member && !seeds.iter().all(is_member) {
            // The seeds may lead to another cluster, which then merges with this cluster.
            self.machine.handle_join_as_member(now(), seeds)?;
        } else {
            self.machine.handle_join_by_order(now(), seeds)?;
        }
        self.founding = Founding::Never;
        self.one_cluster.note_order();
        self.ends.view.send_modify(|view| view.refused = None);
        Ok(())
    }

    /// Starts leaving the cluster, and prevents a rejoin regardless of how the membership ends.
    /// Also cancels the pending rejoin of a node whose membership has already ended.
    fn leave(&mut self, duties: Duties) -> Result<(), RequestError> {
        let would_return = self.renewal().is_some();
        // A node that is shutting down keeps its pending work, even if another caller also asks the
        // node to leave.
        if !matches!(self.duties, Duties::Open(_)) {
            self.duties = duties;
        }
        let own = self.core.address().clone();
        let outcome = self.machine.handle_leave(now(), &own);
        if outcome.is_ok() && matches!(self.duties, Duties::None) {
            self.duties = Duties::HandingOver(self.hand_over());
        }
        self.stays_out |= would_return || outcome.is_ok() || matches!(self.duties, Duties::Open(_));
        if would_return { Ok(()) } else { outcome }
    }

    /// Runs the services' handoff and leave hooks in a task. The returned receiver completes when
    /// the hooks have finished.
    fn hand_over(&self) -> oneshot::Receiver<()> {
        let (working, ended) = oneshot::channel();
        let core = Arc::clone(&self.core);
        self.core.tasks.spawn(async move {
            let time = core.settings.cluster.leave_timeout / 4;
            core.directory.services().hand_over(2 * time).await;
            core.directory.services().take_leave(time, None).await;
            drop(working);
        });
        ended
    }
}
