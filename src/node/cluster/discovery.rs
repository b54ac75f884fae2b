//! Seed discovery task: resolves seeds to nodes, and reports the nodes to the membership. See
//! [`Seeker`].
//!
//! Each node runs this task separately from the gossiper, because DNS lookups and file reads can be
//! slow. The task is idle unless a seed has turned out to be an alias for another address, or the
//! seeds come from a file or another dynamic source.
//!
//! ```text
//!   gossiper ─ asks `tcp://shop:2551` ─▶ some node: "I am tcp://web-1:2551"
//!      ▲                                      │ NodeEvent::Introduced
//!      └─ ClusterCommand::Seeds ─ Seeker ◀────┘
//!                                   ├─ Transport::places   each round: the other nodes of `shop`
//!                                   └─ SeedsFile::read     each round
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::address::Address;
use crate::diagnostic::{Code, Diagnostic};
use crate::event::NodeEvent;
use crate::membership::machine::Phase;
use crate::membership::seed_list::SeedList;
use crate::membership::settings::JoinSettings;
use crate::node::clock::{now, sleep_until};
use crate::node::cluster::seed_resolver::{FoundSeeds, Spellings};
use crate::node::cluster::seeds::{SeedError, add};
use crate::node::cluster::seeds_file::SeedsFile;
use crate::node::cluster::seeds_source::SeedsSource;
use crate::node::cluster::{ClusterCommand, ClusterView};
use crate::node::core::Core;
use crate::node::observers::log_error;
use crate::node::observers::{EventStream, Observed};

/// The task that tracks which nodes a node's seeds resolve to.
pub(crate) struct Seeker {
    core: Arc<Core>,
    parts: SeekerParts,
    events: EventStream,
    spellings: Spellings,
    /// The seeds last reported to the membership.
    told: FoundSeeds,
    errands: JoinSet<Errand>,
    /// The names with a lookup in progress.
    asked: BTreeSet<Address>,
    is_reading: bool,
    is_asking: bool,
    /// The time at which the last discovery round started.
    round: Instant,
}

/// The inputs of a `Seeker`.
#[derive(Debug)]
pub(crate) struct SeekerParts {
    pub(crate) commands: mpsc::Sender<ClusterCommand>,
    pub(crate) view: watch::Receiver<ClusterView>,
    /// The seeds that this node was given to join through.
    pub(crate) given: watch::Receiver<SeedList>,
    pub(crate) file: Option<SeedsFile>,
    /// The seeds from the last successful read of the file.
    pub(crate) filed: Vec<Address>,
    /// The dynamic seed source, if any. `found` holds the source's last successful result.
    pub(crate) source: Option<SeedsSource>,
    pub(crate) found: Vec<Address>,
    /// The description of the seed source, if its last lookup returned no seeds.
    pub(crate) empty_source: watch::Sender<Option<String>>,
    pub(crate) settings: JoinSettings,
}

/// The result of a background lookup or file read.
enum Errand {
    Places(Address, Vec<Address>),
    File(Result<Vec<Address>, SeedError>),
    Found(Result<Vec<Address>, SeedError>),
}

impl Seeker {
    pub(crate) fn new(core: Arc<Core>, parts: SeekerParts) -> Self {
        let mut seeker = Self {
            events: core.observers.events(),
            told: FoundSeeds::default(),
            spellings: Spellings::new(core.address().clone()),
            errands: JoinSet::new(),
            asked: BTreeSet::new(),
            is_reading: false,
            is_asking: false,
            round: now(),
            core,
            parts,
        };
        seeker.ask_source();
        // The membership has started with this list, so there is no need to report the list.
        seeker.rewrite();
        seeker.told = seeker.spellings.found();
        seeker
    }

    /// Tracks the seeds until the node stops or can no longer join a cluster.
    pub(crate) async fn run(mut self) {
        while let Some(interval) = self.interval() {
            let timer = self.has_rounds().then(|| self.round + interval);
            // Biased: a new seed list determines how later events are interpreted, and the timer
            // comes last.
            tokio::select! { biased;
                given = self.parts.given.changed() => match given {
                    Ok(()) => {
                        self.rewrite();
                        // The membership now has the unresolved seeds, so report the resolved seeds
                        // again.
                        self.told = FoundSeeds::default();
                    }
                    Err(_) => return,
                },
                event = self.events.next() => match event {
                    Some(event) => self.event(event),
                    None => return,
                },
                Some(errand) = self.errands.join_next() => match errand {
                    Ok(Errand::Places(name, places)) => self.place(name, places),
                    Ok(Errand::File(read)) => {
                        self.is_reading = false;
                        self.read(read, Code::SeedFileFailed, |parts| &mut parts.filed);
                    }
                    Ok(Errand::Found(found)) => {
                        self.is_asking = false;
                        self.note_empty_source(found.as_ref().is_ok_and(Vec::is_empty));
                        self.read(found, Code::SeedLookupFailed, |parts| &mut parts.found);
                    }
                    Err(error) => log_error(&error, "looking for seeds"),
                },
                () = sleep_until(timer) => self.begin_round(),
            }
            self.tell().await;
        }
    }

    /// Returns the interval between discovery rounds, or `None` once the node will never join a
    /// cluster again.
    fn interval(&self) -> Option<Duration> {
        let view = self.parts.view.borrow();
        match view.phase {
            Phase::Idle | Phase::Joining => Some(self.parts.settings.ask_interval),
            Phase::Stopped(_) if view.begins_anew => Some(self.parts.settings.ask_interval),
            Phase::Stopped(_) => None,
            _ => Some(self.parts.settings.probe_interval),
        }
    }

    fn has_rounds(&self) -> bool {
        self.parts.file.is_some()
            || self.parts.source.is_some()
            || self.spellings.names().next().is_some()
    }

    fn begin_round(&mut self) {
        self.round = now();
        let names: Vec<_> = self.spellings.names().cloned().collect();
        names.into_iter().for_each(|name| self.look_up(name));
        if let Some(file) = self.parts.file.clone().filter(|_| !self.is_reading) {
            self.is_reading = true;
            self.errands
                .spawn_blocking_on(move || Errand::File(file.read()), &self.core.tasks.runtime);
        }
        self.ask_source();
    }

    fn ask_source(&mut self) {
        if let Some(source) = self.parts.source.clone().filter(|_| !self.is_asking) {
            self.is_asking = true;
            let finding = async move { Errand::Found(source.read().await) };
            self.errands.spawn_on(finding, &self.core.tasks.runtime);
        }
    }

    fn note_empty_source(&self, is_empty: bool) {
        let source = self.parts.source.as_ref().filter(|_| is_empty);
        let source = source.map(|source| source.seeds.describe());
        if self.parts.empty_source.send_replace(source.clone()).is_none() && is_empty {
            tracing::info!(source, "found no seeds; the lookup will be repeated");
        }
    }

    fn event(&mut self, event: Observed<NodeEvent>) {
        // Missed events are harmless, because the next round introduces the same nodes again.
        let Observed::Item(NodeEvent::Introduced { asked, answered }) = event else { return };
        if !self.has_rounds() {
            self.round = now();
        }
        if self.spellings.introduce(&asked, answered) && self.spellings.written().contains(&asked) {
            self.look_up(asked);
        }
    }

    /// Starts resolving a name to its addresses, unless a lookup is already in progress.
    fn look_up(&mut self, name: Address) {
        let Some(transport) = self.core.transports.get(name.scheme()).cloned() else { return };
        if !self.asked.insert(name.clone()) {
            return;
        }
        let looking = async move {
            let places = tokio::time::timeout(LONGEST_LOOKUP, transport.places(&name)).await;
            Errand::Places(name, places.unwrap_or_default())
        };
        self.errands.spawn_on(looking, &self.core.tasks.runtime);
    }

    fn place(&mut self, name: Address, places: Vec<Address>) {
        self.asked.remove(&name);
        self.spellings.place(name, places);
    }

    /// Stores the seeds from the file or the dynamic source, or raises the problem `code` on
    /// failure.
    fn read(
        &mut self,
        read: Result<Vec<Address>, SeedError>,
        code: Code,
        place: impl FnOnce(&mut SeekerParts) -> &mut Vec<Address>,
    ) {
        match read {
            Ok(seeds) => {
                self.core.diagnostics().clear(code, self.core.address());
                *place(&mut self.parts) = seeds;
                self.rewrite();
            }
            Err(error) => {
                let message = format!("{error}; the seeds stay as they were");
                self.core.diagnostics().raise(Diagnostic::new(code, self.core.address(), message));
            }
        }
    }

    /// Rebuilds the seed list from the given seeds, the seeds file and the dynamic source.
    fn rewrite(&mut self) {
        let mut list = self.parts.given.borrow_and_update().clone();
        for seed in self.parts.filed.iter().chain(&self.parts.found) {
            if let Err(error) = add(&mut list.begun, seed.clone()) {
                tracing::warn!(%error, "some seeds that were read are left out");
                list.begun.pop();
                break;
            }
        }
        self.spellings.write(list.all(self.core.address()));
    }

    /// Sends the resolved seeds to the membership if they have changed.
    async fn tell(&mut self) {
        let found = self.spellings.found();
        if found == self.told {
            return;
        }
        self.told = found.clone();
        if self.parts.commands.send(ClusterCommand::Seeds(found)).await.is_err() {
            tracing::trace!("the membership has ended");
        }
    }
}

/// The timeout for a DNS lookup. The next discovery round retries the lookup.
const LONGEST_LOOKUP: Duration = Duration::from_secs(10);
