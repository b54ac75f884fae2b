//! Shared state simulator: measures in virtual time how fast writes spread and how much traffic
//! they cause.
//!
//! Each simulated member runs the same state machine as a real node. The network is modeled as a
//! random delay.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::anti_entropy::{Exchange, Step, choose};
use super::pdu::{Content, StatePdu, Stored};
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
/// # Ok::<(), tellwire::service::state::StateError>(())
/// ```
pub struct Spread {
    begun: Instant,
    now: Instant,
    random: fastrand::Rng,
    settings: StateSettings,
    members: Vec<SimMember>,
    /// The scheduled events, in chronological order.
    due: BTreeMap<(Instant, u64), Due>,
    events: u64,
    bytes: u64,
}

struct SimMember {
    address: Address,
    exchange: Exchange,
    is_cut_off: bool,
    /// The offset of the member's wall clock from the true time.
    clock: Skew,
}

#[derive(Debug, Clone, Copy)]
enum Skew {
    Ahead(Duration),
    Behind(Duration),
}

enum Due {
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
        let begun = Instant::now();
        let mut random = fastrand::Rng::with_seed(seed);
        let member = |place: usize| SimMember {
            address: Address::new("mem", "Spread", "member", u16::try_from(place + 1).unwrap_or(0))
                .unwrap_or_else(|error| panic!("{members} members are too many: {error}")),
            exchange: Exchange::new(settings.clone()),
            is_cut_off: false,
            clock: Skew::Ahead(Duration::ZERO),
        };
        let members: Vec<_> = (0..members).map(member).collect();
        let interval = settings.gossip_interval.as_secs_f64();
        let first = |_: &SimMember| begun + Duration::from_secs_f64(interval * random.f64());
        let firsts: Vec<_> = members.iter().map(first).collect();
        let (due, now) = (BTreeMap::new(), begun);
        let mut spread = Self { begun, now, random, settings, members, due, events: 0, bytes: 0 };
        for (place, at) in firsts.into_iter().enumerate() {
            spread.plan(at, Due::Round(place));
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
        let content = Content::Value { by: "sim:bytes".to_owned(), bytes: value.to_vec() };
        self.put(member, (state, key), content)
    }

    /// Removes a key on the given member.
    ///
    /// # Errors
    /// Returns [`StateError`] in the same cases as a removal on a real node.
    pub fn remove(&mut self, member: usize, state: &str, key: &str) -> Result<(), StateError> {
        self.put(member, (state, key), Content::NOTHING)
    }

    fn put(
        &mut self,
        member: usize,
        place: (&str, &str),
        value: Content,
    ) -> Result<(), StateError> {
        let now = self.moment(member);
        self.members[member].exchange.write(now, place, value, None)?;
        let news = self.members[member].exchange.news();
        let to = self.choose(member, self.settings.push_to);
        for (to, pdu) in to.iter().flat_map(|to| news.iter().map(move |pdu| (*to, pdu))) {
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
        let entry = self.members[member].exchange.table().get(state, key).cloned();
        let Some(entry) = entry else { return 0 };
        let from = self.members[member].address.clone();
        let mut count = 1;
        for other in others {
            if self.members[*other].is_cut_off {
                continue;
            }
            let (now, mut steps) = (self.moment(*other), Vec::new());
            let pdu = StatePdu::Store(pdu::Shared(entry.clone()));
            self.members[*other].exchange.take(now, &from, pdu, &mut steps);
            let is_kept = |step: &Step| matches!(step, Step::Answer(Stored { is_there: true, .. }));
            count += usize::from(steps.iter().any(is_kept));
        }
        count
    }

    /// Returns the value of a key on the given member.
    #[must_use]
    pub fn read(&self, member: usize, state: &str, key: &str) -> Option<Vec<u8>> {
        match &self.members[member].exchange.table().get(state, key)?.content {
            Content::Value { bytes, .. } => Some(bytes.clone()),
            Content::Removed { .. } => None,
        }
    }

    /// Returns the version of a key on the given member, or 0 if the member does not know the key.
    #[must_use]
    pub fn version(&self, member: usize, state: &str, key: &str) -> u64 {
        self.members[member].exchange.table().get(state, key).map_or(0, |entry| entry.version)
    }

    /// Partitions a member from all other members, or heals the partition.
    pub fn cut(&mut self, member: usize, is_cut_off: bool) {
        self.members[member].is_cut_off = is_cut_off;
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
        self.members[member].exchange.table().len()
    }

    /// Returns whether all members that are not partitioned have identical tables.
    #[must_use]
    pub fn agree(&self) -> bool {
        let mut sums =
            self.members.iter().filter(|it| !it.is_cut_off).map(|it| it.exchange.table().sum());
        let first = sums.next();
        sums.all(|sum| Some(sum) == first)
    }

    /// Returns the virtual time since the start of the simulation.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.now - self.begun
    }

    /// Returns the total size of all messages sent so far, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Advances the virtual time, and processes the events that become due.
    pub fn run_for(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some(entry) = self.due.first_entry().filter(|next| next.key().0 <= until) {
            let ((at, _), due) = entry.remove_entry();
            self.now = at;
            match due {
                Due::Round(member) => self.round(member),
                Due::Delivery { from, to, pdu } => self.deliver(from, to, pdu),
            }
        }
        self.now = until;
    }

    fn round(&mut self, member: usize) {
        self.plan(self.now + self.settings.gossip_interval, Due::Round(member));
        let now = self.moment(member);
        if let Some(pdu) = self.members[member].exchange.compare(now) {
            let to = self.choose(member, PushTo::Members(1));
            to.into_iter().for_each(|to| self.send(member, to, pdu.clone()));
        }
    }

    fn deliver(&mut self, from: usize, to: usize, pdu: StatePdu) {
        if self.members[from].is_cut_off || self.members[to].is_cut_off {
            return;
        }
        let (now, mut steps) = (self.moment(to), Vec::new());
        let sender = self.members[from].address.clone();
        self.members[to].exchange.take(now, &sender, pdu, &mut steps);
        for step in steps {
            match step {
                Step::Tell(pdu) => self.send(to, from, pdu),
                Step::SendOwed => {
                    while let Some(pdu) = self.members[to].exchange.owed(&sender) {
                        self.send(to, from, pdu);
                    }
                }
                Step::New(_) | Step::Refused(_) | Step::Answer(_) => {}
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, pdu: StatePdu) {
        let mut bytes = Vec::new();
        // Encoding cannot fail for the messages that the state machine produces.
        drop(encode(&pdu, &mut bytes));
        self.bytes += bytes.len() as u64;
        let delay = Duration::from_micros(self.random.u64(200..2_000));
        self.plan(self.now + delay, Due::Delivery { from, to, pdu });
    }

    fn choose(&mut self, member: usize, push_to: PushTo) -> Vec<usize> {
        let mut others: Vec<_> = (0..self.members.len()).filter(|it| *it != member).collect();
        choose(&mut others, push_to, &mut self.random);
        others
    }

    fn plan(&mut self, at: Instant, due: Due) {
        self.events += 1;
        self.due.insert((at, self.events), due);
    }

    fn moment(&self, member: usize) -> Moment {
        let right = SINCE_1970 + (self.now - self.begun);
        let since_1970 = match self.members[member].clock {
            Skew::Ahead(by) => right + by,
            Skew::Behind(by) => right.saturating_sub(by),
        };
        Moment { instant: self.now, since_1970 }
    }
}

debug_by!(Spread, |it| members: it.members.len(), elapsed: it.elapsed());

/// The wall clock time at the start of the simulation.
const SINCE_1970: Duration = Duration::from_secs(1_700_000_000);
