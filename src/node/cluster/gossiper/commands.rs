//! Cluster commands from applications and operators: join, leave and down.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::{Founding, Gossiper, warn};
use crate::address::Address;
use crate::membership::event::StopCause;
use crate::membership::machine::{JoinError, Phase, RequestError};
use crate::node::clock::now;
use crate::node::cluster::ClusterCommand;
use crate::node::cluster::leaving::PendingWork;

impl Gossiper {
    pub(super) fn handle_command(&mut self, command: ClusterCommand) {
        // The caller may have stopped waiting, so a failure to send the result is ignored.
        match command {
            // Dropping `done` tells the caller that the node has stopped.
            ClusterCommand::Join { done, .. } if self.is_stopping_unjoined() => drop(done),
            ClusterCommand::Join { seeds, is_one_time, done } => {
                if is_one_time {
                    self.machine.handle_await_seeds(now());
                }
                let outcome = self.join(seeds);
                self.flush_output();
                drop(done.send(outcome));
            }
            ClusterCommand::Seeds(found) => {
                let now = self.wake();
                self.machine.handle_seeds(now, found.nodes, found.aliases);
                // The resolved seeds may be nodes that this node cannot dial.
                self.handle_refused_handshake();
            }
            ClusterCommand::SoleCentre(is_sole) => self.machine.handle_sole_centre(is_sole),
            ClusterCommand::Leave { duties: pending_work, done } => {
                let outcome = self.leave(pending_work);
                self.flush_output();
                drop(done.send(outcome));
            }
            ClusterCommand::Down { node, done } => {
                let outcome = self.down(&node);
                if let Some(warnings) =
                    outcome.as_ref().ok().filter(|warnings| !warnings.is_empty())
                {
                    warn(&format!("member downed manually: {}", warnings.join("; ")));
                }
                self.flush_output();
                drop(done.send(outcome));
            }
            ClusterCommand::Explain { done } => {
                self.report_dial_results();
                drop(done.send(self.explain()));
            }
        }
    }

    /// Downs a member, and returns warnings about the consequences if it is still running.
    fn down(&mut self, node: &Address) -> Result<Vec<String>, RequestError> {
        let warnings = self.machine.handle_down(now(), node)?;
        if !self.failover.standing().is_active() {
            return Ok(warnings);
        }
        let warning = format!(
            "the singletons and entities of {node} move only if a majority of the members agrees; \
             otherwise the members on this side leave the cluster, and wait for the others or for \
             a `join` command"
        );
        Ok(Vec::from_iter((!warnings.is_empty()).then_some(warning)))
    }

    fn join(&mut self, seeds: Vec<Address>) -> Result<(), JoinError> {
        if self.has_ended() {
            let cause = match self.machine.phase() {
                Phase::Stopped(cause) => cause,
                _ => StopCause::Downed,
            };
            return Err(if self.rejoins_after(cause) {
                JoinError::BeginsAnew(cause)
            } else {
                JoinError::Stopped(cause)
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
        self.formation_guard.reset_command_timeout();
        self.channels.view.send_modify(|view| view.refused = None);
        Ok(())
    }

    /// Starts leaving the cluster, and prevents a rejoin regardless of how the membership ends.
    /// Also cancels the pending rejoin of a node whose membership has already ended.
    fn leave(&mut self, pending_work: PendingWork) -> Result<(), RequestError> {
        let would_rejoin = self.rejoin_at().is_some();
        // A node that is shutting down keeps its pending work, even if another caller also asks the
        // node to leave.
        if !matches!(self.pending_work, PendingWork::ShuttingDown(_)) {
            self.pending_work = pending_work;
        }
        let local = self.core.address().clone();
        let outcome = self.machine.handle_leave(now(), &local);
        if outcome.is_ok() && matches!(self.pending_work, PendingWork::None) {
            self.pending_work = PendingWork::HandingOver(self.hand_over());
        }
        self.stays_out |= would_rejoin
            || outcome.is_ok()
            || matches!(self.pending_work, PendingWork::ShuttingDown(_));
        if would_rejoin { Ok(()) } else { outcome }
    }

    /// Runs the services' handoff and leave hooks in a task. The returned receiver completes when
    /// the hooks have finished.
    fn hand_over(&self) -> oneshot::Receiver<()> {
        let (done_tx, done_rx) = oneshot::channel();
        let core = Arc::clone(&self.core);
        self.core.tasks.spawn(async move {
            let timeout = core.settings.cluster.leave_timeout / 4;
            core.directory.services().run_handoff_hooks(2 * timeout).await;
            core.directory.services().run_leave_hooks(timeout, None).await;
            drop(done_tx);
        });
        done_rx
    }
}
