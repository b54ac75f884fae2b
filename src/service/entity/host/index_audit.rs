//! Detects and repairs an index whose function has changed without a new name.
//!
//! A host compares the stored entries with its own function when it starts, after each build, and
//! after another host has left. It answers no query before it has compared a sample, and then
//! compares all other states at a bounded rate. The sweep then continues at a lower rate, because
//! another function, or one that is not pure, may write further states. It is slowest on a host
//! that writes nothing, but never stops, because a host does not see the writes of other hosts.
//!
//! A host that finds a mismatch keeps the state as a *witness*, and
//! [marks](crate::store::indexes::stale_cursor) the index in the store, which fails the queries on
//! all hosts. It restarts the build as soon as all hosts compute its values for the witness. If the
//! witness has left with its host, as in a rollback, any other host restarts the build.
//!
//! A host that has seen a rebuild starts no further rebuild until another host joins, so a function
//! that is not pure cannot keep the store busy.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::sleep;

use super::index_probe::{IndexProbe, Witness};
use super::states::States;
use crate::address::UniqueAddress;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::event::OneLine;
use crate::node::clock::now;
use crate::service::entity::runtime::turns::indexes::Index;
use crate::service::entity::storage::persistence::EntityStore;
use crate::service::entity::storage::upkeep;
use crate::store::indexes::{
    Fill, IndexChange, IndexRange, IndexStatus, PLACEHOLDER, Scope, first_slot, stale_cursor,
};
use crate::store::{StoreError, Version, slot_of};

/// The results of a host's audit, for its queries and for other hosts.
pub(crate) struct Verdicts {
    by_index: Mutex<BTreeMap<Arc<str>, Verdict>>,
    /// Notified when a query is waiting for a verdict, or a build has finished.
    pub(super) wanted: Notify,
    /// Limits the probes of other hosts that are evaluated at the same time.
    pub(super) probes: Arc<Semaphore>,
}

/// What a host knows about the entries of an index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The host has not compared a sample of the current build.
    #[default]
    Unknown,
    /// No mismatch is known, so the host answers queries.
    Current,
    /// Only another host has found a mismatch.
    Marked,
    /// This host has a witness.
    Stale,
}

/// The comparisons of a host. Resolves its diagnostic when dropped.
struct Audit<'a> {
    states: &'a States,
    verdicts: &'a Verdicts,
    /// The hosts that write to the store, as of the current round.
    hosts: Vec<UniqueAddress>,
    builds: BTreeMap<Arc<str>, Build>,
}

/// The comparison of one build of an index.
struct Build {
    number: u64,
    verdict: Verdict,
    needs_sample: bool,
    sweep: Sweep,
    witness: Option<Witness>,
    /// The time since which the index has been marked, and no host has joined.
    marked_since: Option<Instant>,
    may_rebuild: bool,
    next_page: Instant,
    next_probe: Instant,
}

/// An endless pass over all states, which wraps around after the last slot.
#[derive(Default)]
struct Sweep {
    after: String,
    /// The slots that have not been compared since the last sample.
    slots_left: u32,
    /// The slots that have not been compared since this host last wrote a state.
    slots_since_write: u32,
}

/// Audits the indexes of a kind. Never returns.
pub(super) async fn run(states: &States, verdicts: &Verdicts) {
    if states.runtime.factory.indexes.is_empty() {
        return pending().await;
    }
    let mut audit = Audit { states, verdicts, hosts: Vec::new(), builds: BTreeMap::new() };
    let mut routes = states.kind.router.changes.subscribe();
    loop {
        // Boxed, so that a kind without indexes does not pay for the size of this future.
        if let Err(error) = Box::pin(audit.check_all()).await {
            let message = "indexes cannot be compared with their functions";
            upkeep::report_failure(&states.core, &states.store, message, &error);
        }
        sleep(MIN_INTERVAL).await;
        let has_work = audit.builds.values().any(Build::has_work);
        tokio::select! { biased;
            () = verdicts.wanted.notified() => {}
            _ = routes.changed() => {}
            () = sleep(if has_work { STEP_INTERVAL } else { POLL_INTERVAL }) => {}
        }
    }
}

impl Default for Verdicts {
    fn default() -> Self {
        let probes = Arc::new(Semaphore::new(MAX_PROBES));
        Self { by_index: Mutex::default(), wanted: Notify::new(), probes }
    }
}

impl Verdicts {
    pub(super) fn get(&self, index: &str) -> Verdict {
        self.by_index.lock().get(index).copied().unwrap_or_default()
    }
}

impl Audit<'_> {
    async fn check_all(&mut self) -> Result<(), StoreError> {
        let states = self.states;
        self.update_hosts();
        if states.runtime.store().is_some_and(EntityStore::take_has_written_state) {
            for build in self.builds.values_mut() {
                build.sweep.slots_since_write = FULL_SWEEP;
            }
        }
        // The indexer makes the same read, and reports its failure.
        for status in states.registered().await.unwrap_or_default() {
            let mut declared = states.runtime.factory.indexes.iter();
            let Some(index) = declared.find(|index| index.name == status.name) else { continue };
            let build = self.builds.entry(Arc::clone(&index.name));
            let build = build.or_insert_with(|| Build::new(status.build));
            if build.number != status.build {
                *build = Build { may_rebuild: false, ..Build::new(status.build) };
            }
            let compared = build.compare(states, index, &status).await;
            build.update_verdict(&status);
            self.publish();
            compared?;
            if let Some(build) = self.builds.get_mut(&index.name) {
                build.repair(states, &self.hosts, &status).await?;
            }
        }
        Ok(())
    }

    /// Repeats the comparisons if a host has left, because its function may have been another.
    fn update_hosts(&mut self) {
        let States { core, kind, store, .. } = self.states;
        let hosts = Vec::from_iter(kind.router.routes.read().hosts_with(store.id()).cloned());
        let has_left = self.hosts.iter().any(|host| !hosts.contains(host));
        let has_joined = hosts.iter().any(|host| !self.hosts.contains(host));
        // Before this node became a member, it could not see hosts leave.
        let local = core.local();
        let is_new_member = hosts.contains(&local) && !self.hosts.contains(&local);
        for build in self.builds.values_mut() {
            build.needs_sample |= has_left || is_new_member;
            if has_joined {
                build.may_rebuild = true;
                build.marked_since = build.marked_since.map(|_| now());
            }
        }
        self.hosts = hosts;
    }

    fn publish(&self) {
        let States { core, kind, .. } = self.states;
        let verdicts = self.builds.iter().map(|(name, build)| (Arc::clone(name), build.verdict));
        *self.verdicts.by_index.lock() = verdicts.collect();
        let subject = Subject::entities(&kind.name);
        let stale = self.builds.iter().filter(|(_, build)| build.is_stale());
        let problems = stale.map(|(name, build)| {
            let remedy = if build.may_rebuild {
                "the hosts rebuild it once they all have the same function".to_owned()
            } else {
                format!(
                    "it was rebuilt before, so give all hosts the same pure function, and run \
                     `tellwire reindex {}`",
                    kind.name
                )
            };
            let message = format!(
                "queries on the index `{name}` fail, because its function has changed; {remedy}"
            );
            let detail = match &build.witness {
                Some(witness) => format!("`{}` has other values", OneLine(&witness.key)),
                None => "found by another host".to_owned(),
            };
            let problem = Diagnostic::new(Code::EntityIndexStale, subject.clone(), message);
            problem.on_node(core.address()).with_detail(detail)
        });
        core.diagnostics().set(Code::EntityIndexStale, &subject, problems);
    }
}

impl Drop for Audit<'_> {
    fn drop(&mut self) {
        self.builds.clear();
        self.publish();
    }
}

impl Build {
    fn new(number: u64) -> Self {
        Self {
            number,
            verdict: Verdict::Unknown,
            needs_sample: true,
            sweep: Sweep::default(),
            witness: None,
            marked_since: None,
            may_rebuild: true,
            next_page: now(),
            next_probe: now(),
        }
    }

    fn is_stale(&self) -> bool {
        matches!(self.verdict, Verdict::Marked | Verdict::Stale)
    }

    fn has_work(&self) -> bool {
        self.is_stale() && self.may_rebuild || self.witness.is_none() && self.sweep.slots_left > 0
    }

    /// Looks for a witness in the sample, or in the next page of the sweep if that is due.
    async fn compare(
        &mut self,
        states: &States,
        index: &Index,
        status: &IndexStatus,
    ) -> Result<(), StoreError> {
        if status.is_building() {
            self.needs_sample = true;
        } else if self.witness.is_none() && self.needs_sample {
            self.sample(states, index).await?;
            self.needs_sample = false;
            self.next_page = self.next_page.max(now());
        } else if self.witness.is_none() && self.next_page + self.sweep.pause() <= now() {
            let began = now();
            let scope = Scope::After(self.sweep.after.clone());
            let last = self.search(states, index, scope, SWEEP_STATES).await?;
            self.sweep.advance(last);
            self.next_page = now() + STEP_INTERVAL.max(9 * (now() - began));
        }
        Ok(())
    }

    /// Samples both the states and the entries, because an index may leave out most states. Starts
    /// a sweep if further states exist.
    async fn sample(&mut self, states: &States, index: &Index) -> Result<(), StoreError> {
        let last = self.search(states, index, Scope::After(String::new()), SAMPLE_STATES).await?;
        if last.is_none() {
            self.sweep = Sweep::default();
        } else if self.witness.is_none() {
            let entries = Scope::Index(IndexRange::values(&index.name));
            self.search(states, index, entries, SAMPLE_STATES).await?;
            if self.sweep.slots_left == 0 {
                // Hosts that never run for a whole sweep still reach every state together.
                self.sweep.after = states.core.entropy.next_u64().to_string();
            }
            self.sweep.slots_left = FULL_SWEEP;
        }
        Ok(())
    }

    /// Looks for a witness in a page of states. Returns the last key, if more states follow.
    async fn search(
        &mut self,
        states: &States,
        index: &Index,
        scope: Scope,
        limit: usize,
    ) -> Result<Option<String>, StoreError> {
        let (rows, last) = states.read_page(scope, limit).await?;
        let encoded = rows.iter().map(|(_, state)| state.clone()).collect();
        let values = states.values_of(index, encoded).await;
        let keys = rows.iter().map(|(key, _)| key.clone()).collect();
        let (kind, name) = (Arc::clone(&states.kind.name), Arc::clone(&index.name));
        let stored = states.store.session().index_entries(kind, name, keys).await?;
        let stored = BTreeMap::from_iter(stored.iter().map(|stored| (&stored.key, stored)));
        let witnesses = rows.into_iter().zip(values).filter_map(|((key, state), values)| {
            let (stored, values) = (stored.get(&key)?, values.ok()?);
            // A state that has changed since the first read proves nothing.
            let is_witness = stored.values != values
                && stored.values != [PLACEHOLDER]
                && stored.version == Version::of(&state.wire_name, &state.payload);
            is_witness.then(|| Witness { key, state: state.into(), values })
        });
        // The witness must fit into a message.
        self.witness = witnesses.min_by_key(|witness| witness.state.bytes.0.len());
        Ok(last)
    }

    fn update_verdict(&mut self, status: &IndexStatus) {
        self.marked_since = status.is_marked().then(|| self.marked_since.unwrap_or_else(now));
        self.verdict = if self.witness.is_some() {
            Verdict::Stale
        } else if status.is_building() || self.verdict == Verdict::Unknown && self.needs_sample {
            Verdict::Unknown
        } else if status.is_marked() {
            Verdict::Marked
        } else {
            Verdict::Current
        };
    }

    /// Marks a stale index, and restarts its build if all hosts consent.
    async fn repair(
        &mut self,
        states: &States,
        hosts: &[UniqueAddress],
        status: &IndexStatus,
    ) -> Result<(), StoreError> {
        let States { core, kind, .. } = states;
        // The other hosts could not consult a node that is outside their cluster.
        if !self.is_stale() || status.is_building() || !hosts.contains(&core.local()) {
            return Ok(());
        }
        let move_cursor = |from, to| {
            let fill = Fill { build: status.build, from, to: Some(to), states: Vec::new() };
            states.change_index(&status.name, IndexChange::Fill(fill))
        };
        if !status.is_marked() && !move_cursor(None, stale_cursor()).await? {
            return Ok(());
        }
        if self.may_probe() && self.has_consent(states, hosts, &status.name).await {
            // Of several hosts, only the first can take the mark away.
            if move_cursor(Some(stale_cursor()), String::new()).await? {
                tracing::info!(kind = %kind.name, index = %status.name, "rebuilding a stale index");
                states.change_index(&status.name, IndexChange::Rebuild).await?;
            }
            states.wake_indexer();
        }
        Ok(())
    }

    fn may_probe(&self) -> bool {
        let has_waited = self.marked_since.is_some_and(|since| since + WITNESS_TIMEOUT <= now());
        self.may_rebuild && (self.witness.is_some() || has_waited)
    }

    async fn has_consent(&mut self, states: &States, hosts: &[UniqueAddress], index: &str) -> bool {
        let States { core, kind, store, .. } = states;
        // While shards have no known owner, the list of hosts may be incomplete.
        let knows_all_hosts = || {
            let routes = kind.router.routes.read();
            !routes.has_unassigned()
                && routes.hosts_with(store.id()).all(|host| hosts.contains(host))
        };
        if now() < self.next_probe || !knows_all_hosts() {
            return false;
        }
        self.next_probe = now() + STEP_INTERVAL;
        let witness = self.witness.clone();
        let probe = IndexProbe { kind: kind.name.to_string(), index: index.to_owned(), witness };
        probe.is_unanimous(core, hosts).await && knows_all_hosts()
    }
}

impl Sweep {
    /// Returns the additional time before the next page.
    fn pause(&self) -> Duration {
        if self.slots_left > 0 {
            Duration::ZERO
        } else if self.slots_since_write > 0 {
            PAUSE_AFTER_WRITES
        } else {
            IDLE_PAUSE
        }
    }

    /// Moves past a page whose last key is `last`, or `None` if no states follow.
    fn advance(&mut self, last: Option<String>) {
        let end = last.as_deref().map_or(SLOTS, |key| slot_of(key).into());
        let passed = end.saturating_sub(first_slot(&self.after).into());
        self.slots_left = self.slots_left.saturating_sub(passed);
        self.slots_since_write = self.slots_since_write.saturating_sub(passed);
        self.after = last.unwrap_or_default();
    }
}

const SLOTS: u32 = 1 << u16::BITS;

/// A sweep begins within a slot, and so must visit that slot twice.
const FULL_SWEEP: u32 = SLOTS + 1;

/// The size of each of the two samples. States are in the order of their hashes, so the first
/// states are a random choice.
const SAMPLE_STATES: usize = 200;

/// The states in a page of a sweep. A host reads at most one page per index and [`STEP_INTERVAL`],
/// and spends at most a tenth of its time on each index.
const SWEEP_STATES: usize = 500;

/// The shortest time between two pages of a sweep, and between two probes.
const STEP_INTERVAL: Duration = Duration::from_secs(1);

/// The pause between two pages until a host has compared all states since its last write.
const PAUSE_AFTER_WRITES: Duration = Duration::from_secs(10);

/// The pause between two pages on a host that writes nothing. The two reads of a page are few
/// beside the polls of the index list.
const IDLE_PAUSE: Duration = Duration::from_secs(60);

/// The shortest time between two rounds.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// The time between two rounds while there is nothing to compare or repair.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How long a host without a witness leaves a marked index to the others. Within this time, the
/// host that has set the mark is known, or has come back from a restart.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(15);

const MAX_PROBES: usize = 16;
