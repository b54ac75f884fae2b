//! Seed discovery task: resolves seeds to nodes, and reports the nodes to the membership. See
//! [`SeedDiscovery`].
//!
//! Each node runs this task separately from the gossiper, because DNS lookups and file reads can be
//! slow. The task is idle unless a seed has turned out to be an alias for another address, or the
//! seeds come from a file or another dynamic source.
//!
//! ```text
//!   gossiper ─ contacts `tcp://shop:2551` ─▶ a node reports its address, tcp://web-1:2551
//!      ▲                                             │ NodeEvent::Introduced
//!      └─ ClusterCommand::Seeds ─ SeedDiscovery ◀────┘
//!                                   ├─ Transport::places   each round: the other nodes of `shop`
//!                                   └─ SeedsFile::read     each round
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::address::Address;
use crate::deterministic::watch;
use crate::diagnostic::{Code, Diagnostic};
use crate::event::NodeEvent;
use crate::membership::machine::Phase;
use crate::membership::seed_list::SeedList;
use crate::membership::settings::JoinSettings;
use crate::node::clock::{now, sleep_until};
use crate::node::cluster::seed_resolver::{ResolvedSeeds, SeedResolver};
use crate::node::cluster::seeds::{SeedError, add_seed};
use crate::node::cluster::seeds_file::SeedsFile;
use crate::node::cluster::seeds_source::SeedsSource;
use crate::node::cluster::{ClusterCommand, ClusterView};
use crate::node::core::Core;
use crate::node::observers::log_error;
use crate::node::observers::{EventStream, Observed};
use crate::node::schedule::panics::unless_it_panics;

/// The task that tracks which nodes a node's seeds resolve to.
pub(crate) struct SeedDiscovery {
    core: Arc<Core>,
    parts: DiscoveryParts,
    events: EventStream,
    resolver: SeedResolver,
    /// The seeds last reported to the membership.
    reported: ResolvedSeeds,
    lookups: JoinSet<LookupResult>,
    /// The names with a lookup in progress.
    resolving: BTreeSet<Address>,
    is_reading_file: bool,
    is_querying_source: bool,
    /// The time at which the last discovery round started.
    round_started: Instant,
}

/// The inputs of a `SeedDiscovery`.
#[derive(Debug)]
pub(crate) struct DiscoveryParts {
    pub(crate) commands: mpsc::Sender<ClusterCommand>,
    pub(crate) view: watch::Receiver<ClusterView>,
    /// The seeds that this node was given to join through.
    pub(crate) given_seeds: watch::Receiver<SeedList>,
    pub(crate) file: Option<SeedsFile>,
    /// The seeds from the last successful read of the file.
    pub(crate) file_seeds: Vec<Address>,
    /// The dynamic seed source, if any. `found` holds the source's last successful result.
    pub(crate) source: Option<SeedsSource>,
    pub(crate) source_seeds: Vec<Address>,
    /// The description of the seed source, if its last lookup returned no seeds.
    pub(crate) empty_source: watch::Sender<Option<String>>,
    pub(crate) settings: JoinSettings,
}

/// The result of a background lookup or file read.
enum LookupResult {
    Addresses(Address, Vec<Address>),
    File(Result<Vec<Address>, SeedError>),
    Source(Result<Vec<Address>, SeedError>),
}

impl SeedDiscovery {
    pub(crate) fn new(core: Arc<Core>, parts: DiscoveryParts) -> Self {
        let mut discovery = Self {
            events: core.observers.events(),
            reported: ResolvedSeeds::default(),
            resolver: SeedResolver::new(core.address().clone()),
            lookups: JoinSet::new(),
            resolving: BTreeSet::new(),
            is_reading_file: false,
            is_querying_source: false,
            round_started: now(),
            core,
            parts,
        };
        discovery.query_source();
        // The membership has started with this list, so there is no need to report the list,
        // except to show that it may change.
        discovery.rebuild_list();
        if discovery.parts.file.is_none() {
            discovery.reported = discovery.resolver.resolved();
        }
        discovery
    }

    /// Tracks the seeds until the node stops or can no longer join a cluster.
    pub(crate) async fn run(mut self) {
        while let Some(interval) = self.interval() {
            let timer = self.needs_polling().then(|| self.round_started + interval);
            // Biased: a new seed list determines how later events are interpreted, and the timer
            // comes last.
            tokio::select! { biased;
                changed = self.parts.given_seeds.changed() => match changed {
                    Ok(()) => {
                        self.rebuild_list();
                        // The membership now has the unresolved seeds, so report the resolved seeds
                        // again.
                        self.reported = ResolvedSeeds::default();
                    }
                    Err(_) => return,
                },
                event = self.events.next() => match event {
                    Some(event) => self.handle_event(event),
                    None => return,
                },
                Some(lookup) = self.lookups.join_next() => match lookup {
                    Ok(LookupResult::Addresses(name, addresses)) => {
                        self.handle_addresses(name, addresses);
                    }
                    Ok(LookupResult::File(result)) => {
                        self.is_reading_file = false;
                        let code = Code::SeedFileFailed;
                        self.store_seeds(result, code, |parts| &mut parts.file_seeds);
                    }
                    Ok(LookupResult::Source(result)) => {
                        self.is_querying_source = false;
                        self.report_empty_source(result.as_ref().is_ok_and(Vec::is_empty));
                        let code = Code::SeedLookupFailed;
                        self.store_seeds(result, code, |parts| &mut parts.source_seeds);
                    }
                    Err(error) => log_error(&error, "seed lookup task failed"),
                },
                () = sleep_until(timer) => self.begin_round(),
            }
            self.report().await;
        }
    }

    /// Returns the interval between discovery rounds, or `None` once the node will never join a
    /// cluster again.
    fn interval(&self) -> Option<Duration> {
        let view = self.parts.view.borrow();
        match view.phase {
            Phase::Idle | Phase::Joining => Some(self.parts.settings.ask_interval),
            Phase::Stopped(_) if view.will_rejoin => Some(self.parts.settings.ask_interval),
            Phase::Stopped(_) => None,
            _ => Some(self.parts.settings.probe_interval),
        }
    }

    fn needs_polling(&self) -> bool {
        self.parts.file.is_some()
            || self.parts.source.is_some()
            || self.resolver.aliases().next().is_some()
    }

    fn begin_round(&mut self) {
        self.round_started = now();
        let names: Vec<_> = self.resolver.aliases().cloned().collect();
        for name in names {
            self.look_up(name);
        }
        if let Some(file) = self.parts.file.clone().filter(|_| !self.is_reading_file) {
            self.is_reading_file = true;
            self.lookups.spawn_blocking_on(
                move || LookupResult::File(file.read()),
                &self.core.tasks.runtime,
            );
        }
        self.query_source();
    }

    fn query_source(&mut self) {
        if let Some(source) = self.parts.source.clone().filter(|_| !self.is_querying_source) {
            self.is_querying_source = true;
            let lookup = async move { LookupResult::Source(source.look_up().await) };
            self.core.tasks.spawn_in(&mut self.lookups, lookup);
        }
    }

    fn report_empty_source(&self, is_empty: bool) {
        let source = self.parts.source.as_ref().filter(|_| is_empty);
        let source = source.map(|source| source.seeds.describe());
        if self.parts.empty_source.send_replace(source.clone()).is_none() && is_empty {
            tracing::info!(source, "found no seeds; the lookup will be repeated");
        }
    }

    fn handle_event(&mut self, observed: Observed<NodeEvent>) {
        // Missed events are harmless, because the next round introduces the same nodes again.
        let Observed::Item(NodeEvent::Introduced { asked, answered }) = observed else { return };
        if !self.needs_polling() {
            self.round_started = now();
        }
        if self.resolver.record_answer(&asked, answered)
            && self.resolver.configured().contains(&asked)
        {
            self.look_up(asked);
        }
    }

    /// Starts resolving a name to its addresses, unless a lookup is already in progress.
    fn look_up(&mut self, name: Address) {
        let Some(transport) = self.core.transports.get(name.scheme()).cloned() else { return };
        if !self.resolving.insert(name.clone()) {
            return;
        }
        let lookup = async move {
            let places = unless_it_panics(async { transport.places(&name).await });
            let addresses = tokio::time::timeout(LOOKUP_TIMEOUT, places).await.ok().flatten();
            LookupResult::Addresses(name, addresses.unwrap_or_default())
        };
        self.core.tasks.spawn_in(&mut self.lookups, lookup);
    }

    fn handle_addresses(&mut self, name: Address, addresses: Vec<Address>) {
        self.resolving.remove(&name);
        self.resolver.set_addresses(name, addresses);
    }

    /// Stores the seeds from the file or the dynamic source, or raises the problem `code` on
    /// failure.
    fn store_seeds(
        &mut self,
        result: Result<Vec<Address>, SeedError>,
        code: Code,
        field: impl FnOnce(&mut DiscoveryParts) -> &mut Vec<Address>,
    ) {
        match result {
            Ok(seeds) => {
                self.core.diagnostics().clear(code, self.core.address());
                *field(&mut self.parts) = seeds;
                self.rebuild_list();
            }
            Err(error) => {
                let message = format!("{error}; keeping the previous seeds");
                self.core.diagnostics().raise(Diagnostic::new(code, self.core.address(), message));
            }
        }
    }

    /// Rebuilds the seed list from the given seeds, the seeds file and the dynamic source.
    fn rebuild_list(&mut self) {
        let mut list = self.parts.given_seeds.borrow_and_update().clone();
        for seed in self.parts.file_seeds.iter().chain(&self.parts.source_seeds) {
            if let Err(error) = add_seed(&mut list.begun, seed.clone()) {
                tracing::warn!(%error, "ignoring some of the discovered seeds");
                list.begun.pop();
                break;
            }
        }
        self.resolver.set_configured(list.all(self.core.address()));
    }

    /// Sends the resolved seeds to the membership if they have changed.
    async fn report(&mut self) {
        let resolved = self.resolver.resolved();
        if resolved == self.reported {
            return;
        }
        self.reported = resolved.clone();
        if self.parts.commands.send(ClusterCommand::Seeds(resolved)).await.is_err() {
            tracing::trace!("the membership has ended");
        }
    }
}

/// The timeout for a DNS lookup. The next discovery round retries the lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
