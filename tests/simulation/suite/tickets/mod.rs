//! The part of the suite that reads, observes, finds, edits and purges stored states.
//!
//! The state of a ticket is the list of its writes, and each run of a handler or an update adds a
//! unique write. Until a purge, each committed state is therefore a prefix of all later states.
//!
//! An edit must take effect at most once, and never after an error other than `Unknown`. A turn
//! that exceeds `max_state_bytes` must change nothing.

pub(super) mod application;
pub(super) mod properties;
mod queries;
mod reads;
pub(super) mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tellwire::Node;
use tellwire::codec::{Bincode, Codec};
use tellwire::entity::PersistentEntity;
use tellwire::testkit::World;
use tokio::sync::mpsc;

use self::application::{Index, Log, Ticket, Write};
use self::workload::HostCall;
use super::ledger::Ledger;

/// What the writers and the readers have seen. It is part of the ledger.
#[derive(Default, Clone)]
pub(super) struct History {
    /// The number of writes so far, including those that were rolled back.
    runs: u64,
    known: Known,
    /// The operations whose error has promised that nothing was changed.
    rejected: BTreeSet<u64>,
    /// The tickets whose purge has begun.
    purging: BTreeSet<String>,
    /// The number of host processes so far.
    starts: u64,
    /// The latest process of each host.
    hosts: BTreeMap<usize, Incarnation>,
    /// The latest state of each lasting observer, by host and key. The client has no host.
    observed: BTreeMap<(Option<usize>, String), Option<Log>>,
    coverage: BTreeMap<Case, u64>,
}

/// The commits that each read from now on must include.
#[derive(Default, Clone)]
struct Known {
    states: BTreeMap<String, Log>,
    purged: BTreeSet<String>,
}

#[derive(Clone)]
struct Incarnation {
    indexes: Vec<Index>,
    calls: mpsc::Sender<HostCall>,
}

/// The client or a host, as the origin of calls.
#[derive(Clone)]
struct Caller {
    world: World,
    node: Node,
    ledger: Arc<Ledger>,
}

/// Something that must occur for the checks to be meaningful.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Case {
    Rollback,
    /// A turn has grown its state beyond `max_state_bytes`.
    Overflow,
    Update,
    /// An update has lost a race with a turn, and has run again.
    RepeatedUpdate,
    Replace,
    Purge,
    Erase,
    Reindex,
    /// A host has declared an index that no other host has, while states were stored.
    IndexAdded,
    /// A turn has run on a host that lacks an index of another host.
    WriteWithoutIndex,
    Read,
    Query,
    LaterPage,
    IndexBuilding,
    UnknownIndex,
    ChangeAtClient,
    ChangeAtHost,
    ObservedPurge,
}

impl History {
    fn next_write(&mut self, operation: u64) -> Write {
        self.runs += 1;
        Write { operation, run: self.runs }
    }

    fn is_declared(&self, index: Index, hosts: &[usize]) -> bool {
        let mut hosts = hosts.iter().filter_map(|host| self.hosts.get(host));
        hosts.any(|host| host.indexes.contains(&index))
    }

    fn count(&mut self, case: Case) {
        *self.coverage.entry(case).or_default() += 1;
    }
}

impl Case {
    const COUNT: usize = Self::ObservedPurge as usize + 1;
}

impl Caller {
    fn new(world: &World, node: &Node) -> Self {
        Self { world: world.clone(), node: node.clone(), ledger: world.shared() }
    }

    fn known(&self) -> Known {
        self.ledger.entries().tickets.known.clone()
    }

    fn is_purging(&self, key: &str) -> bool {
        self.ledger.entries().tickets.purging.contains(key)
    }

    fn count(&self, case: Case) {
        self.ledger.entries().tickets.count(case);
    }

    /// Reads a state directly from the database.
    async fn stored(&self, key: &str) -> Option<Log> {
        let stored = self.world.store().entity_state(Ticket::KIND, key).await.unwrap();
        stored.map(|state| Bincode::decode(state.bytes()).unwrap())
    }
}

/// The tickets that keep changing, and are never purged.
const BUSY_KEYS: [&str; 3] = ["busy-0", "busy-1", "busy-2"];
