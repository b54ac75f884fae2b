//! Join commands: the initial seeds, their resolved addresses, and seeds given later by an operator
//! or by the application.

use std::time::Instant;

use super::{JoinError, MAX_SEEDS, Membership, Phase};
use crate::address::Address;

impl Membership {
    /// Adds seeds to a node that is already a member, and immediately probes the seeds for other
    /// clusters.
    ///
    /// # Errors
    /// Returns [`JoinError`] if the list is empty or too long, or contains a seed of another
    /// system.
    pub fn handle_join_as_member(
        &mut self,
        now: Instant,
        seeds: Vec<Address>,
    ) -> Result<(), JoinError> {
        self.check_seeds(&seeds)?;
        self.joiner.add_seeds(seeds);
        self.rounds.probe = self.rounds.probe.map(|_| now);
        Ok(())
    }

    /// Starts joining through these seeds. Only the first seed in the list may form a cluster.
    ///
    /// If the node is already joining, different seeds are treated as a join command: the node
    /// contacts them as well, in place of the seeds of any earlier command. If the command lists
    /// this node first, the node stops waiting for other nodes and forms a cluster. An offer of
    /// admission from a member cancels the formation.
    ///
    /// # Errors
    /// Returns [`JoinError`] if the seeds are invalid, if the node is already joining through the
    /// same seeds, or if the node is or was a member.
    pub fn handle_join(&mut self, now: Instant, seeds: Vec<Address>) -> Result<(), JoinError> {
        match self.phase {
            Phase::Idle => {
                self.check_seeds(&seeds)?;
                self.phase = Phase::Joining;
                self.joiner.handle_start(now, seeds);
            }
            Phase::Joining if self.is_redundant_command(&seeds) => {
                return Err(JoinError::AlreadyJoining);
            }
            Phase::Joining => {
                self.check_seeds(&seeds)?;
                self.refused.clear();
                self.joiner.handle_join_command(now, seeds);
            }
            Phase::Member | Phase::Exiting => return Err(JoinError::AlreadyMember),
            Phase::Stopped(cause) => return Err(JoinError::Stopped(cause)),
        }
        self.settle(now);
        Ok(())
    }

    /// Joins like `handle_join`, but with manually entered seeds. Such seeds may be mistyped, so
    /// they are not reported if they never answer.
    ///
    /// # Errors
    /// Returns [`JoinError`] in the same cases as `handle_join`.
    #[doc(hidden)]
    pub fn handle_join_by_order(
        &mut self,
        now: Instant,
        seeds: Vec<Address>,
    ) -> Result<(), JoinError> {
        let is_first = self.phase == Phase::Idle;
        self.handle_join(now, seeds)?;
        self.joiner.is_started_by_command |= is_first;
        Ok(())
    }

    /// Starts joining with seeds that are [supplied later](Self::handle_seeds). Until then, the
    /// node forms a cluster only on a formation command.
    pub fn handle_await_seeds(&mut self, now: Instant) {
        if self.phase == Phase::Idle {
            self.phase = Phase::Joining;
            self.joiner.handle_start(now, Vec::new());
            self.settle(now);
        }
    }

    /// Replaces the seeds that this node joined with by their resolved addresses.
    ///
    /// `nodes` contains addresses as the nodes advertise them. This node's own address counts like
    /// any other seed and may come first. In this case, a cluster is formed only after
    /// `seed_timeout`, because more nodes may be discovered until then.
    ///
    /// `names` are contacted too, but do not affect which seed is first, because a name may resolve
    /// to a different node each time. Seeds of other systems, and any seeds beyond the first 64,
    /// are ignored.
    pub fn handle_seeds(&mut self, now: Instant, nodes: Vec<Address>, names: Vec<Address>) {
        let system = self.own.address().system();
        let valid_seeds = |seeds: Vec<Address>| {
            seeds.into_iter().filter(|seed| seed.system() == system).take(MAX_SEEDS).collect()
        };
        let nodes = valid_seeds(nodes);
        let names = valid_seeds(names);
        self.joiner.handle_resolved_seeds(now, nodes, names);
        self.settle(now);
    }

    /// Starts joining through these seeds, for a node whose port has changed since it was last in a
    /// cluster with `members`.
    ///
    /// The former members are contacted too, because the cluster survives among them when nodes
    /// move one at a time.
    ///
    /// # Errors
    /// Returns [`JoinError`] if the seed list is empty or too long, or contains a seed of another
    /// system.
    pub fn handle_moved(
        &mut self,
        now: Instant,
        seeds: Vec<Address>,
        members: Vec<Address>,
    ) -> Result<(), JoinError> {
        self.check_seeds(&seeds)?;
        for member in &members {
            self.record_lost_address(member);
        }
        self.phase = Phase::Joining;
        self.joiner.handle_moved(now, seeds, members);
        self.settle(now);
        Ok(())
    }

    /// Returns whether a formation command is waiting for a lease or for the driver's permission.
    #[doc(hidden)]
    #[must_use]
    pub fn is_order_held_up(&self) -> bool {
        self.joiner.has_formation_command && self.poll_forming().is_some()
    }

    /// Cancels an expired formation command. The node resumes waiting as before the command.
    #[doc(hidden)]
    pub fn handle_order_lapsed(&mut self, now: Instant) {
        self.joiner.consume_formation_command();
        self.settle(now);
    }

    /// Returns whether a join command with these seeds would be redundant.
    ///
    /// A repeated command is not redundant while the node is waiting for former members, for a
    /// cluster that refuses the node, or for its lease. The repetition is then taken as deliberate.
    fn is_redundant_command(&self, seeds: &[Address]) -> bool {
        let is_waiting = self.joiner.waits_for_former_members() || self.is_refused();
        !is_waiting && !self.is_order_held_up() && self.joiner.is_latest(seeds)
    }

    /// Records that the node has opened for connections. A joining node restarts its search,
    /// because earlier silence proves nothing.
    pub fn handle_open(&mut self, now: Instant) {
        self.joiner.handle_open(now);
        self.restart_first_work_delay(now);
        self.settle(now);
    }

    /// Records whether authentication fails between this node and the running seeds. The seeds may
    /// be in a cluster, so the node then forms a cluster only on a formation command.
    pub fn handle_unproven(&mut self, now: Instant, has_auth_failure: bool) {
        self.joiner.handle_auth_failure(now, has_auth_failure);
    }

    /// Returns whether an authentication failure prevents this node from forming a cluster.
    #[must_use]
    pub fn waits_for_proof(&self) -> bool {
        self.phase == Phase::Joining && self.joiner.is_blocked_by_auth_failure()
    }

    pub(super) fn check_seeds(&self, seeds: &[Address]) -> Result<(), JoinError> {
        if !(1..=MAX_SEEDS).contains(&seeds.len()) {
            return Err(JoinError::SeedCount { count: seeds.len() });
        }
        let system = self.own.address().system();
        match seeds.iter().find(|seed| seed.system() != system) {
            Some(seed) => Err(JoinError::OtherSystem { seed: seed.clone() }),
            None => Ok(()),
        }
    }

    /// Returns whether a cluster has refused this node since the join started.
    fn is_refused(&self) -> bool {
        self.refused.contains_key(&self.own)
    }
}
