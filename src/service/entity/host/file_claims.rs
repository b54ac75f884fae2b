//! File claims: how the files that have held a kind learn of each other.
//!
//! The host of a file publishes a [`Claim`] in the kind's shared state, once the kind has run in
//! that file. Every member copies the claims of files with data into its members file, and
//! publishes them again after a restart. The host of a file then follows three rules:
//!
//! - If another file has data, the host stops, and its file is superseded. Two files with data
//!   therefore stop each other, whichever was selected.
//! - If the kind has never run in the host's file and another file is selected, the same happens.
//! - If the selected file has no data and its host has stopped, the host selects its own file.
//!
//! A superseded file records the claims that it has met. After an operator has reclaimed the file,
//! its host ignores those claims, unless their hosts run again or were reclaimed too.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::kind::Kind;
use crate::deterministic::HashMap;
use crate::node::cluster::Cluster;
use crate::node::cluster::members_file::KindFile;
use crate::node::core::Core;
use crate::service::entity::ids::PREFIX;
use crate::service::entity::routing::routing_table::FileStore;
use crate::service::state::pdu::{Content, Entry};
use crate::service::state::service::StateService;
use crate::sharding::View;
use crate::store::Store;

/// The start of the key of each claim. The ID of the file follows.
pub(super) const CLAIM_PREFIX: &str = "file/";

/// The file in which this node hosts a kind.
pub(super) struct Claimant {
    kind: Arc<str>,
    store: Store,
    generation: u64,
    has_run: Fact,
    has_data: Fact,
    /// Whether the file has a record of another file, by that file's ID and generation.
    meetings: Mutex<HashMap<(u128, u64), bool>>,
}

/// The activity of a file's host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Activity {
    /// The host with this UID runs entities, or may begin to.
    Running(u64),
    /// The host with this UID is refused, and its last commit has ended.
    Refused(u64),
    Stopped,
}

/// What the cluster knows about a file in which the kind has run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Claim {
    store: u128,
    /// How often an operator has reclaimed the file.
    generation: u64,
    has_data: bool,
    activity: Activity,
}

/// A fact about a file that stays true, and that the file records.
struct Fact {
    is_true: AtomicBool,
    needs_record: AtomicBool,
}

/// Publishes the claims in this node's members file, and adds each later claim with data to it.
pub(super) fn remember(core: &Arc<Core>, cluster: &Cluster, states: &Arc<StateService>) {
    for (KindFile { kind, store }, generation) in cluster.kind_files() {
        let claim = Claim { store, generation, has_data: true, activity: Activity::Stopped };
        let state = format!("{PREFIX}{kind}");
        // Any claim that the file's host has published has a higher version.
        let version = Some(generation.saturating_add(1));
        drop(states.write(core, &state, &key_of(store), claim.content(), version));
        states.ensure_started(core);
    }
    let cluster = cluster.clone();
    states.listen(move |entry| {
        let Some(kind) = entry.state.strip_prefix(PREFIX) else { return };
        if let Some(claim) = Claim::read(entry).filter(|claim| claim.has_data) {
            let file = KindFile { kind: kind.to_owned(), store: claim.store };
            cluster.remember_kind_file(file, claim.generation);
        }
    });
}

impl Claimant {
    /// Reads the file's records. Blocks briefly.
    ///
    /// A host that is not declared the only host is usually alone, and then adds no records.
    pub(super) fn new(kind: &Arc<str>, store: &Store, is_only_host: bool) -> Self {
        let fact = |is_recorded: bool, is_evident: bool| Fact {
            is_true: AtomicBool::new(is_recorded || is_evident),
            needs_record: AtomicBool::new(is_only_host && !is_recorded),
        };
        // A file that cannot be read also fails every activation.
        let has_states = store.backend().has_local_states(kind);
        Self {
            kind: Arc::clone(kind),
            store: store.clone(),
            generation: store.generation(kind).unwrap_or(0),
            has_run: fact(store.has_recorded_run(kind).unwrap_or(false), has_states),
            has_data: fact(store.has_recorded_data(kind).unwrap_or(false), has_states),
            meetings: Mutex::default(),
        }
    }

    pub(super) fn has_run(&self) -> bool {
        self.has_run.get() || self.has_data()
    }

    pub(super) fn has_data(&self) -> bool {
        self.has_data.get()
    }

    /// Records that the kind runs in this file.
    pub(super) fn notice_shards(&self) {
        self.has_run.set(|| self.store.try_record_run(&self.kind));
    }

    /// Records that an entity has begun a commit.
    pub(super) fn notice_commit(&self) {
        self.has_data.set(|| self.store.try_record_data(&self.kind));
    }

    /// Returns whether the host must stop because of another file.
    pub(super) fn must_stop(&self, kind: &Kind, view: &View) -> bool {
        let is_rival = |claim: &Claim| !self.overrules(claim, view);
        self.other_claims(kind).any(|claim| claim.has_data && is_rival(&claim))
            || !self.has_run() && self.selected_claim(kind).as_ref().is_some_and(is_rival)
    }

    /// Returns the ID of the selected file, if this file may take its place. Locks the routes.
    pub(super) fn replaceable_file(&self, kind: &Kind, view: &View) -> Option<u128> {
        let claim = self.selected_claim(kind)?;
        let is_unused = !claim.has_data && !claim.is_running(view);
        let has_host = kind.router.routes.read().hosts_with(claim.store).next().is_some();
        (!has_host && (is_unused || self.overrules(&claim, view))).then_some(claim.store)
    }

    /// Queues the records of all other files that the cluster knows.
    pub(super) fn record_meetings(&self, kind: &Kind) {
        for claim in self.other_claims(kind).chain(self.selected_claim(kind)) {
            let Claim { store, generation, .. } = claim;
            if !self.has_met(&claim) && self.store.try_record_meeting(&self.kind, store, generation)
            {
                self.meetings.lock().insert((store, generation), true);
            }
        }
    }

    /// Publishes the claim of this file, if the claim has changed.
    pub(super) fn publish(&self, core: &Arc<Core>, kind: &Kind, view: &View, activity: Activity) {
        let store = self.store.id();
        let claim =
            Claim { store, generation: self.generation, has_data: self.has_data(), activity };
        // The nodes of a test may share a file, and must not overwrite each other's claims forever.
        let local = core.local().uid().get();
        let is_current = |known: Claim| {
            known == claim || known.host().is_some_and(|uid| uid != local && is_member(view, uid))
        };
        if self.has_run() && !claim_of(kind, store).is_some_and(is_current) {
            let router = &kind.router;
            // A failed write is retried at the next poll.
            drop(router.states.write(core, &router.state, &key_of(store), claim.content(), None));
        }
    }

    fn other_claims(&self, kind: &Kind) -> impl Iterator<Item = Claim> {
        let own = self.store.id();
        let entries = kind.router.states.entries(&kind.router.state).into_iter();
        entries.filter_map(|entry| Claim::read(&entry)).filter(move |claim| claim.store != own)
    }

    /// Returns the claim of the selected file, unless that is this file. A file without a claim,
    /// such as that of an older node, may have data.
    fn selected_claim(&self, kind: &Kind) -> Option<Claim> {
        let FileStore { store, .. } = kind.property()?;
        let unknown = Claim { store, generation: 0, has_data: true, activity: Activity::Stopped };
        (store != self.store.id()).then(|| claim_of(kind, store).unwrap_or(unknown))
    }

    /// Returns whether an operator has chosen this file instead of the file of `claim`.
    fn overrules(&self, claim: &Claim, view: &View) -> bool {
        self.generation > 0 && !claim.is_running(view) && self.has_met(claim)
    }

    /// Blocks briefly at the first call for a claim.
    fn has_met(&self, claim: &Claim) -> bool {
        let Claim { store, generation, .. } = *claim;
        let read = || self.store.has_met(&self.kind, store, generation).unwrap_or(false);
        *self.meetings.lock().entry((store, generation)).or_insert_with(read)
    }
}

/// Returns whether the host of a store has published a claim.
pub(super) fn is_claimed(kind: &Kind, store: u128) -> bool {
    claim_of(kind, store).is_some()
}

impl Claim {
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
}

impl Fact {
    fn get(&self) -> bool {
        self.is_true.load(Ordering::Relaxed)
    }

    /// Makes the fact true. `record` queues the record, and returns whether that has succeeded.
    fn set(&self, record: impl FnOnce() -> bool) {
        self.is_true.store(true, Ordering::Relaxed);
        if self.needs_record.load(Ordering::Relaxed) && record() {
            self.needs_record.store(false, Ordering::Relaxed);
        }
    }
}

fn claim_of(kind: &Kind, store: u128) -> Option<Claim> {
    let entry = kind.router.states.get(&kind.router.state, &key_of(store))?;
    Claim::read(&entry)
}

fn key_of(store: u128) -> String {
    format!("{CLAIM_PREFIX}{store:032x}")
}

fn is_member(view: &View, uid: u64) -> bool {
    view.members.keys().any(|node| node.uid().get() == uid)
}

/// The wire name of [`Claim`].
const CLAIM: &str = "bincode:tellwire.v1.FileClaim";
