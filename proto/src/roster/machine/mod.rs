//! The failover state machine of a single incarnation.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `learning` | Opening a roster, and spreading its epochs |
//! | `seat` | Answering pulses, and holding a lease |
//! | `relaying` | Sending pulses, and granting leases |
//! | `planning` | Choosing the next change |
//! | `voting` | Deciding a change |

mod learning;
mod planning;
mod relaying;
mod seat;
mod voting;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::planning::SurvivalCheck;
pub use self::relaying::{ANCHOR_TTL, WATCHED_ANCHOR_RELIED_ON};
use self::relaying::{Anchor, AnchorTiming};
use self::seat::HeardRelay;
use self::voting::{Record, Vote};
use super::holds::Holds;
use super::interface::{Config, End, Members, Output, Refused, Standing};
use super::pdu::{Body, Pdu};
use super::relay::Relay;
use super::value::{Change, Mode, Roster};
use crate::address::{Uid, UniqueAddress};

/// The failover state machine of a single incarnation.
///
/// The driver passes in messages and other inputs, calls [`advance`](Self::advance), and then
/// carries out the outputs and applies the [lease](Self::lease_until).
#[derive(Debug)]
pub struct Failover {
    own: UniqueAddress,
    config: Config,
    rng: fastrand::Rng,
    /// The origin of the clock readings in echoes.
    origin: Instant,
    members: Members,
    /// The roster that this node follows, with or without a seat.
    roster: Option<Arc<Roster>>,
    /// The change that has led to the current epoch, unless this node has skipped it.
    last_change: Option<Change>,
    /// The last epochs of recent rosters, for members that have missed the end.
    closed: VecDeque<Arc<Roster>>,
    /// Whether a member needs a roster, because it runs singletons or entities.
    is_wanted: bool,
    /// Whether this node works with the seats instead of the members. In shadow mode, this begins
    /// only once all members are seated, because any member may own work from before the roster.
    is_settled: bool,
    /// The seats that follow another roster, which was opened at the same time.
    rivals: BTreeSet<Uid>,
    /// The highest fencing token that this node has used or wants to use.
    token: u64,
    departure: Option<Departure>,
    lease_until: Instant,
    /// Clock readings before this time predate a suspend of the machine, and are worthless.
    readings_valid_from: Instant,
    /// The time at which this node first resumed from a pause since its lease expired.
    resumed_at: Option<Instant>,
    /// Whether the cluster has been unable to have a roster, and no roster has been active since.
    /// Work then runs without the anchor.
    is_exempt: bool,
    /// The time until which this node relies on the cluster's lease in the backend. `None` without
    /// a backend, and if each renewal of the anchor also renews the cluster's lease.
    cluster_lease: Option<Instant>,
    /// This seat's latest result of renewing the roster's lease in the backend.
    anchor: Option<Anchor>,
    anchor_timing: AnchorTiming,
    /// The earliest time of the next request for the external lease.
    renew_anchor_at: Instant,
    /// The holds that the next epoch must carry.
    carried_holds: Holds,
    /// The holds for which work without an owner waits.
    holds: Holds,
    heard_relays: BTreeMap<Uid, HeardRelay>,
    /// The time since which this seat has heard too few older relays.
    needs_relay_since: Option<Instant>,
    relay: Option<Relay>,
    round: u64,
    vote: Vote,
    record: Record,
    /// The members that have been sent a roster or a `Fetch` since the last tick.
    recently_synced: BTreeSet<Uid>,
    next_tick: Option<Instant>,
    /// Whether an input may have made a change of the roster necessary.
    needs_review: bool,
    /// The messages from this node to itself.
    loopback: VecDeque<Pdu>,
    outputs: VecDeque<Output>,
}

/// The reason why an incarnation takes no more leases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Departure {
    /// The node has finished its work, and asks to give up its seat.
    Resigning,
    /// The node was evicted or downed, or has lost its quorum.
    Ended,
}

impl Failover {
    /// Creates the state machine of an incarnation that has no roster yet.
    #[must_use]
    pub fn new(now: Instant, own: UniqueAddress, config: Config, seed: u64) -> Self {
        Self {
            own,
            config,
            rng: fastrand::Rng::with_seed(seed),
            origin: now,
            members: Members::default(),
            roster: None,
            last_change: None,
            closed: VecDeque::new(),
            is_wanted: false,
            is_settled: false,
            rivals: BTreeSet::new(),
            token: 0,
            departure: None,
            lease_until: now,
            readings_valid_from: now,
            resumed_at: None,
            is_exempt: false,
            cluster_lease: None,
            anchor: None,
            anchor_timing: AnchorTiming::ANY_BACKEND,
            renew_anchor_at: now,
            carried_holds: Holds::default(),
            holds: Holds::default(),
            heard_relays: BTreeMap::new(),
            needs_relay_since: None,
            relay: None,
            round: 0,
            vote: Vote::default(),
            record: Record::Current,
            recently_synced: BTreeSet::new(),
            next_tick: None,
            needs_review: false,
            loopback: VecDeque::new(),
            outputs: VecDeque::new(),
        }
    }

    /// Processes a message from a member or a seat.
    ///
    /// # Errors
    /// Returns [`Refused`] if the message belongs to another incarnation of either node.
    pub fn handle_pdu(
        &mut self,
        now: Instant,
        from: &UniqueAddress,
        pdu: Pdu,
    ) -> Result<(), Refused> {
        if (pdu.from, pdu.to) != (from.uid(), self.own.uid()) {
            return Err(Refused::Misaddressed);
        }
        self.process(now, from, pdu);
        Ok(())
    }

    /// Updates this node's view of the cluster.
    pub fn handle_members(&mut self, now: Instant, members: Members) {
        if members == self.members {
            return;
        }
        self.members = members;
        self.needs_review = true;
        self.settle();
        self.update_exemption();
        self.open_if_wanted(now);
    }

    /// Records that this node runs singletons or entities, and therefore needs a roster.
    pub fn handle_demand(&mut self, now: Instant) {
        if !std::mem::replace(&mut self.is_wanted, true) {
            self.open_if_wanted(now);
        }
    }

    /// Asks for a roster whose range of fencing tokens includes `token`.
    pub fn handle_token(&mut self, now: Instant, token: u64) {
        if token > self.token {
            self.token = token;
            if self.roster.as_ref().is_some_and(|roster| token >= roster.terms().token_limit) {
                self.report_status(now);
            }
        }
    }

    /// Updates the cluster's lease, which limits the leases that this node grants as a relay.
    pub fn handle_cluster_lease(&mut self, until: Option<Instant>) {
        self.cluster_lease = until;
    }

    /// Gives up this node's seat. All work of the node must have ended, because no hold follows.
    pub fn handle_resign(&mut self, now: Instant) {
        if self.departure.is_none() && self.roster.is_some() {
            self.departure = Some(Departure::Resigning);
            self.report_status(now);
        }
    }

    /// Records that this node's membership has ended. The node keeps voting, which can spare the
    /// remaining seats the loss of their quorum.
    pub fn handle_membership_end(&mut self) {
        self.is_wanted = false;
        if self.roster.is_some() {
            self.departure.get_or_insert(Departure::Ended);
        }
    }

    /// Discards all leases, because the clock has stood still while the machine was suspended.
    pub fn handle_suspend(&mut self, now: Instant) {
        self.lease_until = self.lease_until.min(now);
        self.readings_valid_from = now;
        self.anchor = None;
        self.renew_anchor_at = now;
        if let Some(relay) = &mut self.relay {
            relay.forget_leases(now);
        }
        self.outputs.retain(|output| {
            !matches!(output, Output::Send(_, Pdu { body: Body::Pulse(_) | Body::Grant(_), .. }))
        });
    }

    /// Runs the timers that are due, and proposes a change of the roster if one is needed.
    ///
    /// `survives` returns whether downing would keep the given members and down all others. An
    /// eviction must never contradict downing, or both sides of a partition would continue.
    pub fn advance(&mut self, now: Instant, survives: SurvivalCheck<'_>) {
        if let Some(due) = self.next_tick.take_if(|due| *due <= now) {
            self.tick(now, due);
        }
        loop {
            while let Some(pdu) = self.loopback.pop_front() {
                self.process(now, &self.own.clone(), pdu);
            }
            if !std::mem::take(&mut self.needs_review) {
                return;
            }
            self.review(now, survives);
        }
    }

    /// Returns the next action for the driver, if any.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns when to call [`advance`](Self::advance), unless other input arrives first.
    #[must_use]
    pub fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        let overdue_at = self.overdue_at().filter(|at| now < *at);
        self.next_tick.into_iter().chain(overdue_at).min()
    }

    /// Returns the time until which singletons and entities may be polled, or `None` if they need
    /// no lease.
    #[must_use]
    pub fn lease_until(&self) -> Option<Instant> {
        if self.is_barred() {
            return Some(self.origin);
        }
        self.roster.as_ref().map(|_| self.lease_until)
    }

    /// Returns what the roster means for the singletons and entities of this node.
    #[must_use]
    pub fn standing(&self, now: Instant) -> Standing {
        Standing {
            roster: self.roster.clone().filter(|_| self.is_settled),
            is_barred: self.is_barred(),
            is_overdue: self.overdue_at().is_some_and(|at| at <= now),
            hold_until: self.holds.short,
            long_hold_until: self.holds.long,
        }
    }

    /// Returns the roster that this node follows, with or without a seat.
    #[must_use]
    pub fn roster(&self) -> Option<&Arc<Roster>> {
        self.roster.as_ref()
    }

    /// Returns the last epoch of the latest roster that has closed while this node followed it.
    #[must_use]
    pub fn last_closed(&self) -> Option<&Roster> {
        self.closed.back().map(Arc::as_ref)
    }

    /// Returns the other seats that do not answer this node's pulses. Only a relay sends pulses.
    pub fn silent_seats(&self) -> impl Iterator<Item = &UniqueAddress> {
        let contacts = self.relay.iter().flat_map(|relay| relay.contacts.values());
        let silent = contacts.filter(|contact| !contact.is_responsive());
        let is_seat =
            |node: &&UniqueAddress| self.roster.iter().any(|roster| roster.contains(node));
        silent.map(|contact| &contact.node).filter(is_seat)
    }

    /// Returns the seats for which a roster in shadow mode waits, as far as this node knows.
    ///
    /// The list is empty during a safety margin, for which all seats wait.
    #[must_use]
    pub fn awaited_seats(&self, now: Instant) -> Vec<&UniqueAddress> {
        let Some(roster) = &self.roster else { return Vec::new() };
        let margin_until = self.members.margin_until.max(self.carried_holds.long);
        if roster.terms().mode != Mode::Shadow || margin_until.is_some_and(|until| now < until) {
            return Vec::new();
        }
        let awaited: BTreeSet<_> = match &self.relay {
            Some(relay) => relay.unready_seats(roster).collect(),
            None => self.heard_relays.values().flat_map(|relay| &relay.missed).copied().collect(),
        };
        let seats = roster.seats().iter().map(|seat| &seat.node);
        seats.filter(|node| awaited.contains(&node.uid())).collect()
    }

    /// Returns whether this node has a seat.
    #[must_use]
    pub fn is_seated(&self) -> bool {
        self.roster.as_ref().is_some_and(|roster| roster.contains(&self.own))
    }

    /// Returns whether this incarnation takes no more leases.
    #[must_use]
    pub fn has_departed(&self) -> bool {
        self.departure.is_some()
    }

    /// Returns whether this node must not run singletons and entities, even with a lease.
    #[must_use]
    pub fn is_barred(&self) -> bool {
        let mode = self.roster.as_ref().map(|roster| roster.terms().mode);
        self.departure.is_some()
            || self.is_settled && !self.is_seated()
            || self.needs_anchor() && mode != Some(Mode::Active)
    }

    /// Returns whether this seat grants leases.
    #[must_use]
    pub fn is_relay(&self) -> bool {
        self.relay.is_some()
    }

    fn needs_anchor(&self) -> bool {
        self.config.has_backend && !self.is_exempt
    }

    fn process(&mut self, now: Instant, from: &UniqueAddress, pdu: Pdu) {
        let Some(roster) = self.roster.clone().filter(|roster| roster.id() == pdu.roster) else {
            return self.process_foreign(now, from, pdu);
        };
        // Grants and signs of life stay valid in other epochs.
        match &pdu.body {
            Body::Grant(grant) => return self.take_grant(now, *grant),
            Body::Pulse(pulse) => self.record_pulse(now, from.uid(), pulse),
            Body::Echo(echo) => self.record_echo(now, from.uid(), &roster, echo),
            _ => {}
        }
        if pdu.epoch != roster.epoch() {
            return self.process_other_epoch(now, from, &roster, pdu);
        }
        match pdu.body {
            Body::Pulse(pulse) => self.send_echo(now, from, Some(pulse.round)),
            Body::Echo(echo) => self.process_echo(now, from.uid(), &roster, echo),
            body => self.process_vote(now, from, &roster, body),
        }
    }

    /// Runs a periodic round that was due at `due`.
    fn tick(&mut self, now: Instant, due: Instant) {
        self.recently_synced.clear();
        let Some(roster) = self.roster.clone() else { return self.open_if_wanted(now) };
        let period = roster.period();
        self.next_tick = Some(now + period);
        if now > due + period && now >= self.lease_until {
            self.resumed_at.get_or_insert(now);
        }
        self.heard_relays.retain(|_, relay| now < relay.heard_at + 2 * period);
        self.check_quorum(&roster);
        if !self.is_seated() {
            return self.fetch_if_unheard(&roster);
        }
        self.update_role(now, &roster);
        self.run_relay_round(now, &roster);
    }

    fn end(&mut self, end: End) {
        if self.departure.is_none() {
            self.departure = Some(Departure::Ended);
            self.outputs.push_back(Output::Ended(end));
        }
    }

    fn send(&mut self, to: &UniqueAddress, body: Body) {
        let sent_in = self.roster.as_ref().map_or((0, 0), |roster| (roster.id(), roster.epoch()));
        self.send_in(sent_in, to, body);
    }

    fn send_in(&mut self, (roster, epoch): (u64, u64), to: &UniqueAddress, body: Body) {
        let pdu = Pdu { from: self.own.uid(), to: to.uid(), roster, epoch, body };
        if *to == self.own {
            self.loopback.push_back(pdu);
        } else {
            self.outputs.push_back(Output::Send(to.clone(), pdu));
        }
    }

    /// Returns a random duration between 30% and 60% of `duration`.
    fn jitter(&mut self, duration: Duration) -> Duration {
        duration.mul_f64(0.3 + 0.3 * self.rng.f64())
    }
}
