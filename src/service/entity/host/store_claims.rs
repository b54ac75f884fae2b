//! Store claims: how the files and databases that have held a kind learn of each other.
//!
//! The hosts of a store publish a [`Claim`] in the kind's shared state, once the kind has run in
//! that store. Every member copies the claims of stores with data into its members file, and
//! publishes them again after a restart. Each host then follows three rules:
//!
//! - If another store has data, the host stops, and its store is superseded. Two stores with data
//!   therefore stop each other, whichever was selected.
//! - If the kind has never run in the host's store and another store is selected, the same happens.
//! - If the selected store has no data and its hosts have stopped, the host selects its own store.
//!
//! The [first commit](super::first_commit) in a store waits until the members have the claim with
//! data, and a claim without data never overwrites it.
//!
//! A superseded store records the claims that it has met. After an operator has reclaimed the
//! store, its hosts ignore those claims, unless their hosts run again or were reclaimed too.
//!
//! A file is read on demand. A database is read in the background, because it may be unreachable,
//! and its host neither takes shards nor follows the rules before the answer.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::kind::Kind;
use crate::deterministic::HashMap;
use crate::event::brief;
use crate::node::cluster::Cluster;
use crate::node::cluster::members_file::KindFile;
use crate::node::core::Core;
use crate::service::entity::ids::PREFIX;
use crate::service::state::pdu::{Content, Entry};
use crate::service::state::service::StateService;
use crate::sharding::View;
use crate::store::{Store, StoreError};

/// The start of the key of each claim. The ID of the store follows.
pub(super) const CLAIM_PREFIX: &str = "store/";

/// The store in which this node hosts a kind.
pub(super) struct Claimant {
    kind: Arc<str>,
    store: Store,
    name: String,
    /// Set once the store has been read.
    generation: OnceLock<u64>,
    has_run: Fact,
    has_data: Fact,
    /// Whether the facts are recorded even if the store is not superseded.
    records_facts: bool,
    /// Whether the store has a record of another store, by that store's ID and generation.
    meetings: Mutex<HashMap<(u128, u64), bool>>,
}

/// The activity of a store's hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Activity {
    /// The host with this UID runs entities, or may begin to.
    Running(u64),
    /// The host with this UID is refused, and its last commit has ended.
    Refused(u64),
    Stopped,
}

/// What the cluster knows about a store in which the kind has run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Claim {
    store: u128,
    /// The path or the server of the store, for people. Empty if no host has published the claim.
    name: String,
    /// How often an operator has reclaimed the store.
    generation: u64,
    has_data: bool,
    activity: Activity,
}

/// A fact about a store that stays true, and that the store can record.
#[derive(Default)]
struct Fact {
    is_true: AtomicBool,
    is_recorded: AtomicBool,
}

/// Publishes the claims in this node's members file, and adds each later claim with data to it.
pub(super) fn remember(core: &Arc<Core>, cluster: &Cluster, states: &Arc<StateService>) {
    for (KindFile { kind, store }, generation) in cluster.kind_files() {
        let claim = Claim::without_host(store, generation);
        let state = format!("{PREFIX}{kind}");
        let version = Some(REMEMBERED_VERSION.saturating_add(generation));
        drop(states.write(core, &state, &key_of(store), claim.content(), version));
        states.ensure_started(core);
    }
    let recorder = cluster.clone();
    states.listen(move |entry| {
        if let Some((file, generation)) = file_with_data(entry) {
            recorder.remember_kind_file(file, generation);
        }
    });
    let cluster = cluster.clone();
    states.withhold_acks_while(move |entry| {
        file_with_data(entry).is_some_and(|(file, _)| cluster.is_recording(&file))
    });
}

/// Returns the entry of a store's claim, if the claim says that the store has data.
pub(super) fn entry_with_data(kind: &Kind, store: u128) -> Option<Arc<Entry>> {
    entry_of(kind, store).filter(|entry| file_with_data(entry).is_some())
}

impl Claimant {
    pub(super) fn new(kind: &Arc<str>, store: &Store, is_only_host: bool) -> Self {
        Self {
            kind: Arc::clone(kind),
            store: store.clone(),
            name: brief(store.backend(), MAX_NAME_BYTES),
            generation: OnceLock::new(),
            has_run: Fact::default(),
            has_data: Fact::default(),
            // Any other host of a file is usually alone.
            records_facts: is_only_host && store.is_file(),
            meetings: Mutex::default(),
        }
    }

    /// Reads a file, or the records of a superseded database. Blocks briefly.
    pub(super) fn read_now(&self) {
        let Self { kind, store, .. } = self;
        // A store that cannot be read also fails every activation.
        let has_states = store.backend().has_local_states(kind);
        self.has_run.learn(store.has_recorded_run(kind).unwrap_or(false), has_states);
        self.has_data.learn(store.has_recorded_data(kind).unwrap_or(false), has_states);
        self.generation.get_or_init(|| store.generation_now(kind).unwrap_or(0));
    }

    /// Reads a database.
    pub(super) async fn read(&self) -> Result<(), StoreError> {
        let generation = self.store.generation(&self.kind).await?;
        if self.store.has_data(&self.kind).await? {
            self.has_data.set();
        }
        self.generation.get_or_init(|| generation);
        Ok(())
    }

    /// Reads whether a reclaimed database has met the other stores that the cluster knows.
    pub(super) async fn read_meetings(&self, kind: &Kind) -> Result<(), StoreError> {
        while let Some((store, generation)) = self.unread_meeting(kind) {
            let has_met = self.store.has_met(&self.kind, store, generation).await?;
            self.meetings.lock().entry((store, generation)).or_insert(has_met);
        }
        Ok(())
    }

    /// Returns the ID and the generation of a store that [`Self::read_meetings`] has to look up.
    pub(super) fn unread_meeting(&self, kind: &Kind) -> Option<(u128, u64)> {
        if !self.is_reclaimed() {
            return None;
        }
        let claim = self.known_claims(kind).find(|claim| self.has_met(claim).is_none())?;
        Some((claim.store, claim.generation))
    }

    pub(super) fn is_read(&self) -> bool {
        self.generation.get().is_some()
    }

    pub(super) fn has_run(&self) -> bool {
        self.has_run.get() || self.has_data()
    }

    pub(super) fn has_data(&self) -> bool {
        self.has_data.get()
    }

    /// Notes that the kind runs in this store.
    pub(super) fn notice_shards(&self) {
        self.has_run.set();
        if self.records_facts {
            self.has_run.record(|| self.store.try_record_run(&self.kind));
        }
    }

    /// Notes that an entity has begun a commit.
    pub(super) fn notice_commit(&self) {
        self.has_data.set();
        if self.records_facts {
            self.has_data.record(|| self.store.try_record_data(&self.kind));
        }
    }

    /// Returns whether the host must stop because of another store.
    pub(super) fn must_stop(&self, kind: &Kind, view: &View) -> bool {
        let is_rival = |claim: &Claim| self.overrules(claim, view) == Some(false);
        self.other_claims(kind).any(|claim| claim.has_data && is_rival(&claim))
            || !self.has_run() && self.selected_claim(kind).as_ref().is_some_and(is_rival)
    }

    /// Returns the ID of the selected store, if this store may take its place. Locks the routes.
    pub(super) fn replaceable_store(&self, kind: &Kind, view: &View) -> Option<u128> {
        let claim = self.selected_claim(kind).filter(|_| self.is_read())?;
        let is_unused = !claim.has_data && !claim.is_running(view);
        let has_host = kind.router.routes.read().hosts_with(claim.store).next().is_some();
        let is_overruled = self.overrules(&claim, view) == Some(true);
        (!has_host && (is_unused || is_overruled)).then_some(claim.store)
    }

    /// Queues the records of a superseded store: all other stores that the cluster knows, and its
    /// own data, which a refused start can then announce.
    pub(super) fn record_meetings(&self, kind: &Kind) {
        self.has_data.record(|| self.store.try_record_data(&self.kind));
        for claim in self.known_claims(kind).filter(|claim| self.has_met(claim) != Some(true)) {
            let Claim { store, generation, .. } = claim;
            if self.store.try_record_meeting(&self.kind, store, generation) {
                self.meetings.lock().insert((store, generation), true);
            }
        }
    }

    /// Publishes the claim of this store, if the claim has changed.
    pub(super) fn publish(&self, core: &Arc<Core>, kind: &Kind, view: &View, activity: Activity) {
        let Some(claim) = self.claim(activity).filter(|_| self.has_run()) else { return };
        let entry = entry_of(kind, claim.store);
        let known = entry.as_deref().and_then(Claim::read);
        let has_data = claim.has_data || known.as_ref().is_some_and(|known| known.has_data);
        let claim = Claim { has_data, ..claim };
        // The hosts of a store share its claim, and must not overwrite each other forever. A node
        // that is not a member cannot tell whether the other host has gone.
        let local = core.local().uid().get();
        let is_other = |uid| uid != local && (is_member(view, uid) || !is_member(view, local));
        let is_current = |known: Claim| {
            known == claim || known.host().is_some_and(is_other) && known.rank() >= claim.rank()
        };
        if !known.is_some_and(is_current) {
            let router = &kind.router;
            let key = key_of(claim.store);
            let next_version = entry.map_or(0, |entry| entry.version).saturating_add(1);
            let version = (!has_data).then_some(next_version);
            // A failed write is retried at the next poll.
            drop(router.states.write(core, &router.state, &key, claim.content(), version));
        }
    }

    /// Names this store and the stores that it competes with.
    pub(super) fn describe(&self, kind: &Kind) -> Option<String> {
        let mut text = format!("this node has {}", self.claim(Activity::Stopped)?);
        let with_data = self.other_claims(kind).filter(|claim| claim.has_data);
        let others = Vec::from_iter(with_data.take(MAX_NAMED_STORES));
        let selected = self.selected_claim(kind).filter(|_| others.is_empty());
        for claim in others.into_iter().chain(selected) {
            text.push_str(&format!("; the cluster knows {claim}"));
        }
        Some(text)
    }

    fn claim(&self, activity: Activity) -> Option<Claim> {
        Some(Claim {
            store: self.store.id(),
            name: self.name.clone(),
            generation: *self.generation.get()?,
            has_data: self.has_data(),
            activity,
        })
    }

    fn known_claims(&self, kind: &Kind) -> impl Iterator<Item = Claim> {
        self.other_claims(kind).chain(self.selected_claim(kind))
    }

    fn other_claims(&self, kind: &Kind) -> impl Iterator<Item = Claim> {
        let own = self.store.id();
        let entries = kind.router.states.entries(&kind.router.state).into_iter();
        entries.filter_map(|entry| Claim::read(&entry)).filter(move |claim| claim.store != own)
    }

    /// Returns the claim of the selected store, unless that is this store. A store without a claim,
    /// such as that of an older node, may have data.
    fn selected_claim(&self, kind: &Kind) -> Option<Claim> {
        let store = kind.selected_store().filter(|store| *store != self.store.id())?;
        Some(claim_of(kind, store).unwrap_or_else(|| Claim::without_host(store, 0)))
    }

    /// Returns whether an operator has chosen this store instead of the store of `claim`, or `None`
    /// if the database has not answered yet.
    fn overrules(&self, claim: &Claim, view: &View) -> Option<bool> {
        if *self.generation.get()? == 0 || claim.is_running(view) {
            return Some(false);
        }
        self.has_met(claim)
    }

    fn is_reclaimed(&self) -> bool {
        self.generation.get().is_some_and(|generation| *generation > 0)
    }

    /// Returns `None` if the database has not answered yet. For a file, blocks briefly at the first
    /// call for a claim.
    fn has_met(&self, claim: &Claim) -> Option<bool> {
        let Claim { store, generation, .. } = *claim;
        let mut meetings = self.meetings.lock();
        if !self.store.is_file() {
            return meetings.get(&(store, generation)).copied();
        }
        let read = || self.store.has_met_now(&self.kind, store, generation).unwrap_or(false);
        Some(*meetings.entry((store, generation)).or_insert_with(read))
    }
}

/// Returns whether a host of a store has published a claim.
pub(super) fn is_claimed(kind: &Kind, store: u128) -> bool {
    claim_of(kind, store).is_some()
}

impl Claim {
    fn without_host(store: u128, generation: u64) -> Self {
        Self { store, name: String::new(), generation, has_data: true, activity: Activity::Stopped }
    }

    fn read(entry: &Entry) -> Option<Self> {
        entry.content.decode(CLAIM)
    }

    fn content(&self) -> Content {
        Content::encode(CLAIM, self)
    }

    fn host(&self) -> Option<u64> {
        match self.activity {
            Activity::Running(uid) | Activity::Refused(uid) => Some(uid),
            Activity::Stopped => None,
        }
    }

    fn is_running(&self, view: &View) -> bool {
        matches!(self.activity, Activity::Running(uid) if is_member(view, uid))
    }

    /// Orders the claims of a store's hosts, so that the cluster keeps the strongest claim.
    fn rank(&self) -> (u64, bool, bool) {
        (self.generation, self.has_data, matches!(self.activity, Activity::Running(_)))
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the store {:032x}", self.store)?;
        if self.name.is_empty() {
            return Ok(());
        }
        let content = if self.has_data { "with" } else { "without" };
        write!(f, " ({}, {content} data)", brief(&self.name, MAX_NAME_BYTES))
    }
}

impl Fact {
    fn get(&self) -> bool {
        self.is_true.load(Ordering::Relaxed)
    }

    fn set(&self) {
        self.is_true.store(true, Ordering::Relaxed);
    }

    fn learn(&self, is_recorded: bool, is_evident: bool) {
        self.is_true.fetch_or(is_recorded || is_evident, Ordering::Relaxed);
        self.is_recorded.fetch_or(is_recorded, Ordering::Relaxed);
    }

    /// Records a true fact once. `record` queues the record, and returns whether that has worked.
    fn record(&self, record: impl FnOnce() -> bool) {
        if self.get() && !self.is_recorded.load(Ordering::Relaxed) && record() {
            self.is_recorded.store(true, Ordering::Relaxed);
        }
    }
}

fn claim_of(kind: &Kind, store: u128) -> Option<Claim> {
    entry_of(kind, store).as_deref().and_then(Claim::read)
}

fn entry_of(kind: &Kind, store: u128) -> Option<Arc<Entry>> {
    kind.router.states.get(&kind.router.state, &key_of(store))
}

/// Returns the store and its generation, if the entry is a claim with data.
fn file_with_data(entry: &Entry) -> Option<(KindFile, u64)> {
    let kind = entry.state.strip_prefix(PREFIX)?;
    let claim = Claim::read(entry).filter(|claim| claim.has_data)?;
    Some((KindFile { kind: kind.to_owned(), store: claim.store }, claim.generation))
}

pub(super) fn key_of(store: u128) -> String {
    format!("{CLAIM_PREFIX}{store:032x}")
}

fn is_member(view: &View, uid: u64) -> bool {
    view.members.keys().any(|node| node.uid().get() == uid)
}

/// The wire name of [`Claim`].
const CLAIM: &str = "bincode:tellwire.v1.StoreClaim";

/// The lowest version of a claim from a members file. The versions of claims without data count up
/// from 1, and a host's claim with data has the much higher version of the clock.
const REMEMBERED_VERSION: u64 = 1 << 32;

/// With [`MAX_NAMED_STORES`], keeps a diagnostic within its line.
const MAX_NAME_BYTES: usize = 256;
const MAX_NAMED_STORES: usize = 4;
