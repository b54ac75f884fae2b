//! Seeds that people and programs name: where this node begins to join, and later orders.

use std::time::Instant;

use super::{JoinError, MAX_SEEDS, Membership, Phase};
use crate::address::Address;

impl Membership {
    /// Takes further seeds for a member, which asks them at once whether they are in another
    /// cluster.
    ///
    /// # Errors
    /// [`JoinError`] says what is wrong with them.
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

    /// Begins to join through these seeds; only the first of the list may form a cluster.
    ///
    /// A node that is joining already takes other seeds than before as an order: it asks them too,
    /// in place of those of an earlier order. If it is the first of them itself, it waits for
    /// nobody any more, unless a member answers that would let it in: then the order is spent.
    ///
    /// # Errors
    /// [`JoinError`] says why not.
    pub fn handle_join(&mut self, now: Instant, seeds: Vec<Address>) -> Result<(), JoinError> {
        match self.phase {
            Phase::Idle => {
                self.check_seeds(&seeds)?;
                self.phase = Phase::Joining;
                self.joiner.handle_begin(now, seeds);
            }
            Phase::Joining if self.is_doing_so(&seeds) => return Err(JoinError::AlreadyJoining),
            Phase::Joining => {
                self.check_seeds(&seeds)?;
                self.refused.clear();
                self.joiner.handle_order(now, seeds);
            }
            Phase::Member | Phase::Exiting => return Err(JoinError::AlreadyMember),
            Phase::Stopped(cause) => return Err(JoinError::Stopped(cause)),
        }
        self.settle(now);
        Ok(())
    }

    /// The same with seeds that somebody has typed: none of them is missed if it never answers.
    ///
    /// # Errors
    /// [`JoinError`] says why not.
    #[doc(hidden)]
    pub fn handle_join_by_order(
        &mut self,
        now: Instant,
        seeds: Vec<Address>,
    ) -> Result<(), JoinError> {
        let is_first = self.phase == Phase::Idle;
        self.handle_join(now, seeds)?;
        self.joiner.is_begun_by_order |= is_first;
        Ok(())
    }

    /// Begins to join as a node whose seeds [come later](Self::handle_seeds). Until then it forms
    /// no cluster, unless it is told to.
    pub fn handle_await_seeds(&mut self, now: Instant) {
        if self.phase == Phase::Idle {
            self.phase = Phase::Joining;
            self.joiner.handle_begin(now, Vec::new());
            self.settle(now);
        }
    }

    /// Begins to join through these seeds as a node that has another port than when it was in a
    /// cluster last, with these members. They are asked too: where nodes move one after the other,
    /// the cluster goes on there.
    ///
    /// # Errors
    /// [`JoinError`] says what is wrong with the seeds.
    pub fn handle_moved(
        &mut self,
        now: Instant,
        seeds: Vec<Address>,
        members: Vec<Address>,
    ) -> Result<(), JoinError> {
        self.check_seeds(&seeds)?;
        members.iter().for_each(|member| self.note_lost(member));
        self.phase = Phase::Joining;
        self.joiner.handle_moved(now, seeds, members);
        self.settle(now);
        Ok(())
    }

    /// Returns whether this node would form a cluster because it was told to, and may not yet.
    #[doc(hidden)]
    #[must_use]
    pub fn is_order_held_up(&self) -> bool {
        self.joiner.goes_ahead && self.poll_forming().is_some()
    }

    /// Ends an order to form a cluster: this node waits for whom it did before.
    #[doc(hidden)]
    pub fn handle_order_lapsed(&mut self, now: Instant) {
        self.joiner.spend_order();
        self.settle(now);
    }

    /// Returns whether an order to join through these seeds would change nothing. Whoever repeats
    /// it to a node that waits for former members, for a cluster that refuses it, or for its lease,
    /// knows better.
    fn is_doing_so(&self, seeds: &[Address]) -> bool {
        let waits = self.joiner.waits_for_former_members() || self.is_refused();
        !waits && !self.is_order_held_up() && self.joiner.is_latest(seeds)
    }

    /// Notes that the node has opened: who looks for a member asks from now on, and what it has not
    /// heard before proves nothing.
    pub fn handle_open(&mut self, now: Instant) {
        self.joiner.handle_open(now);
        self.settle(now);
    }

    /// Notes whether the seeds that run, and this node, cannot prove to each other who they are.
    /// They may be in a cluster, so it forms none then, unless it is told to.
    pub fn handle_unproven(&mut self, now: Instant, is_unproven: bool) {
        self.joiner.handle_unproven(now, is_unproven);
    }

    /// Returns whether that keeps this node from forming a cluster.
    #[must_use]
    pub fn waits_for_proof(&self) -> bool {
        self.phase == Phase::Joining && self.joiner.waits_for_proof()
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

    /// Returns whether a cluster has refused this node since it began to join.
    fn is_refused(&self) -> bool {
        self.refused.contains_key(&self.own)
    }
}
