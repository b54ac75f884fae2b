//! Shared state simulator: measures in virtual time how fast writes spread and how much traffic
//! they cause.
//!
//! Each simulated member runs the same state machine as a real node. The network is modeled as a
//! random delay.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::anti_entropy::{Replicator, Step, sample};
use super::pdu::{Content, StatePdu, SyncStatus};
use super::{StateError, pdu};
use crate::address::Address;
use crate::codec::encode;
use crate::node::clock::Moment;
use crate::settings::{PushTo, StateSettings};

/// A simulated cluster that replicates shared state in virtual time, without a network.
///
/// ```
/// use std::time::Duration;
/// use tellwire::testkit::Spread;
///
/// let mut members = Spread::new(50, 7);
/// members.write(3, "stock", "tea", b"250")?;
/// members.run_for(Duration::from_secs(10));
/// assert!(members.agree());
/// assert_eq!(members.read(49, "stock", "tea"), Some(b"250".to_vec()));
/// # Ok::<(), tellwire::state::StateError>(())
/// ```
pub struct Spread {
    start: Instant,
    now: Instant,
    rng: fastrand::Rng,
    settings: StateSettings,
    members: Vec<SimMember>,
    /// The scheduled events, in chronological order.
    schedule: BTreeMap<(Instant, u64), Event>,
    event_count: u64,
    bytes: u64,
}

struct SimMember {
    address: Address,
    replicator: Replicator,
    is_partitioned: bool,
    /// The offset of the member's wall clock from the true time.
    clock: Skew,
}

#[derive(Debug, Clone, Copy)]
enum Skew {
    Ahead(Duration),
    Behind(Duration),
}

enum Event {
    Round(usize),
    Delivery { from: usize, to: usize, pdu: StatePdu },
}

impl Spread {
    /// Creates a simulation whose members have empty tables. The same `seed` produces the same run.
    ///
    /// # Panics
    /// Panics if `members` exceeds 65,535.
    #[must_use]
    pub fn new(members: usize, seed: u64) -> Self {
        Self::with_settings(members, seed, StateSettings::default())
    }

    /// Creates a simulation with custom settings.
    ///
    /// # Panics
    /// Panics under the same condition as [`new`](Self::new).
    #[must_use]
    pub fn with_settings(members: usize, seed: u64, settings: StateSettings) -> Self {
        let start = Instant::now();
        let mut rng = fastrand::Rng::with_seed(seed);
        let member = |index: usize| SimMember {
            address: Address::new("mem", "Spread", "member", u16::try_from(index + 1).unwrap_or(0))
                .unwrap_or_else(|error| panic!("too many members ({members}): {error}")),
            replicator: Replicator::new(settings.clone()),
            is_partitioned: false,
            clock: Skew::Ahead(Duration::ZERO),
        };
        let members: Vec<_> = (0..members).map(member).collect();
        let interval = settings.gossip_interval.as_secs_f64();
        let first_round = |_: &SimMember| start + Duration::from_secs_f64(interval * rng.f64());
        let first_rounds: Vec<_> = members.iter().map(first_round).collect();
        let schedule = BTreeMap::new();
        let now = start;
        let mut spread =
            Self { start, now, rng, settings, members, schedule, event_count: 0, bytes: 0 };
        for (index, at) in first_rounds.into_iter().enumerate() {
            spread.schedule_event(at, Event::Round(index));
        }
        spread
    }

    /// Writes a value on the given member.
    ///
    /// # Errors
    /// Returns [`StateError`] in the same cases as a write on a real node.
    pub fn write(
        &mut self,
        member: usize,
        state: &str,
        key: &str,
        value: &[u8],
    ) -> Result<(), StateError> {
        let content = Content::Value { wire_name: "sim:bytes".to_owned(), bytes: value.to_vec() };
        self.put(member, state, key, content)
    }

    /// Removes a key on the given member.
    ///
    /// # Errors
    /// Returns [`StateError`] in the same cases as a removal on a real node.
    pub fn remove(&mut self, member: usize, state: &str, key: &str) -> Result<(), StateError> {
        self.put(member, state, key, Content::TOMBSTONE)
    }

    fn put(
        &mut self,
        member: usize,
        state: &str,
        key: &str,
        value: Content,
    ) -> Result<(), StateError> {
        let now = self.moment(member);
        self.members[member].replicator.write(now, state, key, value, None)?;
        let pushes = self.members[member].replicator.take_pushes();
        let to = self.choose(member, self.settings.push_to);
        for (to, pdu) in to.iter().flat_map(|to| pushes.iter().map(move |pdu| (*to, pdu))) {
            self.send(member, to, pdu.clone());
        }
        Ok(())
    }

    /// Copies the entry that `member` has for a key directly to `others`, as waiting for
    /// replication does on a real node.
    ///
    /// Returns the number of members that acknowledged the entry, including `member`, or 0 if
    /// `member` has no such entry.
    pub fn reach(&mut self, member: usize, state: &str, key: &str, others: &[usize]) -> usize {
        let entry = self.members[member].replicator.table().get(state, key).cloned();
        let Some(entry) = entry else { return 0 };
        let from = self.members[member].address.clone();
        let mut count = 1;
        for other in others {
            if self.members[*other].is_partitioned {
                continue;
            }
            let now = self.moment(*other);
            let mut steps = Vec::new();
            let pdu = StatePdu::Store(pdu::SharedEntry(entry.clone()));
            self.members[*other].replicator.handle(now, &from, pdu, usize::MAX, &mut steps);
            let is_stored =
                |step: &Step| matches!(step, Step::Reply(SyncStatus { remote_has_all: true, .. }));
            count += usize::from(steps.iter().any(is_stored));
        }
        count
    }

    /// Returns the value of a key on the given member.
    #[must_use]
    pub fn read(&self, member: usize, state: &str, key: &str) -> Option<Vec<u8>> {
        match &self.members[member].replicator.table().get(state, key)?.content {
            Content::Value { bytes, .. } => Some(bytes.clone()),
            Content::Removed { .. } => None,
        }
    }

    /// Returns the version of a key on the given member, or 0 if the member does not know the key.
    #[must_use]
    pub fn version(&self, member: usize, state: &str, key: &str) -> u64 {
        self.members[member].replicator.table().get(state, key).map_or(0, |entry| entry.version)
    }

    /// Partitions a member from all other members, or heals the partition.
    pub fn cut(&mut self, member: usize, is_partitioned: bool) {
        self.members[member].is_partitioned = is_partitioned;
    }

    /// Sets a member's wall clock ahead of the true time. A duration of zero corrects the clock.
    pub fn skew(&mut self, member: usize, ahead: Duration) {
        self.members[member].clock = Skew::Ahead(ahead);
    }

    /// Sets a member's wall clock behind the true time.
    pub fn skew_back(&mut self, member: usize, behind: Duration) {
        self.members[member].clock = Skew::Behind(behind);
    }

    /// Returns the number of keys in all states on the given member, including tombstones.
    #[must_use]
    pub fn kept(&self, member: usize) -> usize {
        self.members[member].replicator.table().len()
    }

    /// Returns whether all members that are not partitioned have identical tables.
    #[must_use]
    pub fn agree(&self) -> bool {
        let mut checksums = self
            .members
            .iter()
            .filter(|member| !member.is_partitioned)
            .map(|member| member.replicator.table().checksum());
        let first = checksums.next();
        checksums.all(|checksum| Some(checksum) == first)
    }

    /// Returns the virtual time since the start of the simulation.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.now - self.start
    }

    /// Returns the total size of all messages sent so far, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Advances the virtual time, and processes the events that become due.
    pub fn run_for(&mut self, time: Duration) {
        let deadline = self.now + time;
        while let Some(entry) = self.schedule.first_entry().filter(|next| next.key().0 <= deadline)
        {
            let ((at, _), event) = entry.remove_entry();
            self.now = at;
            match event {
                Event::Round(member) => self.round(member),
                Event::Delivery { from, to, pdu } => self.deliver(from, to, pdu),
            }
        }
        self.now = deadline;
    }

    fn round(&mut self, member: usize) {
        self.schedule_event(self.now + self.settings.gossip_interval, Event::Round(member));
        let now = self.moment(member);
        if let Some(pdu) = self.members[member].replicator.start_comparison(now) {
            for to in self.choose(member, PushTo::Members(1)) {
                self.send(member, to, pdu.clone());
            }
        }
    }

    fn deliver(&mut self, from: usize, to: usize, pdu: StatePdu) {
        if self.members[from].is_partitioned || self.members[to].is_partitioned {
            return;
        }
        let now = self.moment(to);
        let mut steps = Vec::new();
        let sender = self.members[from].address.clone();
        self.members[to].replicator.handle(now, &sender, pdu, usize::MAX, &mut steps);
        for step in steps {
            match step {
                Step::Tell(pdu) => self.send(to, from, pdu),
                Step::SendPending => {
                    while let Some(pdu) = self.members[to].replicator.next_pending(&sender) {
                        self.send(to, from, pdu);
                    }
                }
                Step::New(_) | Step::Rejected(_) | Step::Reply(_) => {}
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, pdu: StatePdu) {
        let mut bytes = Vec::new();
        // Encoding cannot fail for the messages that the state machine produces.
        drop(encode(&pdu, &mut bytes));
        self.bytes += bytes.len() as u64;
        let delay = Duration::from_micros(self.rng.u64(200..2_000));
        self.schedule_event(self.now + delay, Event::Delivery { from, to, pdu });
    }

    fn choose(&mut self, member: usize, push_to: PushTo) -> Vec<usize> {
        let mut others: Vec<_> = (0..self.members.len()).filter(|index| *index != member).collect();
        sample(&mut others, push_to, &mut self.rng);
        others
    }

    fn schedule_event(&mut self, at: Instant, event: Event) {
        self.event_count += 1;
        self.schedule.insert((at, self.event_count), event);
    }

    fn moment(&self, member: usize) -> Moment {
        let true_time = START_UNIX_TIME + (self.now - self.start);
        let since_1970 = match self.members[member].clock {
            Skew::Ahead(offset) => true_time + offset,
            Skew::Behind(offset) => true_time.saturating_sub(offset),
        };
        Moment { instant: self.now, since_1970 }
    }
}

debug_by!(Spread, |simulation| members: simulation.members.len(), elapsed: simulation.elapsed());

/// The wall clock time at the start of the simulation.
const START_UNIX_TIME: Duration = Duration::from_secs(1_700_000_000);
