//! Simulation workload, and the history against which the stored states are checked.
//!
//! The state of an entity is the list of the unique ids of all messages that the entity has
//! handled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::Store;
use tellwire::address::Address;
use tellwire::entity::Entities;
use tellwire::node::{Context, Observed};
use tokio::time::sleep;

pub(super) const KIND: &str = "ledger";
pub(super) const KEYS: usize = 8;

/// Appends `id` after working for `millis`. An ask with the id 0 only reads.
#[derive(Serialize, Deserialize)]
struct Append {
    id: u64,
    millis: u64,
}

/// An `Append` sent as a tell. The separate type distinguishes the dead letters of tells from the
/// dead letters of asks.
#[derive(Serialize, Deserialize)]
struct Tell(Append);

impl From<Tell> for Append {
    fn from(tell: Tell) -> Self {
        tell.0
    }
}

tellwire::remote_messages! {
    table LEDGER, codec = tellwire::codec::Bincode;
    "ledger.v1.Append" => Append,
    "ledger.v1.Tell" => Tell,
}

pub(super) fn host(node: &Node, store: &Store, groups_commits: bool) -> Entities {
    let append = async |ids: &mut Vec<u64>, append: Append, cx: &mut Context| {
        sleep(Duration::from_millis(append.millis)).await;
        ids.extend(Some(append.id).filter(|id| *id != 0));
        drop(cx.reply(ids));
    };
    let builder = node.entities_with(KIND, Vec::new(), append).accept::<Tell>();
    let builder = if groups_commits { builder.group_commit() } else { builder };
    builder.shards(16).persist_in(store).start().unwrap()
}

/// The node on which a lost tell is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Losses {
    AtSender,
    AtHost,
}

#[derive(Default)]
pub(super) struct Ledger(Mutex<Records>);

#[derive(Default)]
struct Records {
    last_id: u64,
    tells: BTreeMap<u64, Sent>,
    /// For each key, the longest list that a reply has contained.
    acknowledged: [Vec<u64>; KEYS],
    /// The tells that a crashed node may have held.
    exempt: BTreeSet<u64>,
    dead_letters: BTreeMap<Losses, u64>,
    violations: Vec<String>,
}

struct Sent {
    key: usize,
    /// The owner of the key when the tell was sent.
    owner: Option<Address>,
}

impl Ledger {
    /// Sends bursts of tells to two random entities. Some of the backlogs outlast the timeouts of a
    /// handoff.
    pub(super) async fn tell_backlogs(&self, sender: &Node, random: &mut fastrand::Rng) {
        for _ in 0..2 {
            let key = random.usize(..KEYS);
            let entity = sender.entity(KIND, &key.to_string());
            let millis = [0, 20, 200, 1_500][random.usize(..4)];
            for _ in 0..random.usize(1..12) {
                let id = self.records().next_id();
                let owner = entity.location();
                if entity.tell(&Tell(Append { id, millis })).is_ok() {
                    self.records().tells.insert(id, Sent { key, owner });
                }
            }
        }
    }

    /// Keeps reading and writing from `node`, and checks each reply against the earlier replies.
    pub(super) async fn keep_asking(self: Arc<Self>, node: Node, mut random: fastrand::Rng) {
        loop {
            sleep(Duration::from_millis(random.u64(..1_500))).await;
            let entities = (0..KEYS).map(|key| node.entity(KIND, &key.to_string()));
            let is_local = |key: &usize| {
                entities.clone().nth(*key).unwrap().location() == Some(node.address())
            };
            // A node that is partitioned from its peers can still write its own entities.
            let local: Vec<_> = (0..KEYS).filter(is_local).collect();
            let key = random.choice(local).filter(|_| random.bool());
            let key = key.unwrap_or_else(|| random.usize(..KEYS));
            let id = if random.u8(..4) == 0 { 0 } else { self.records().next_id() };
            self.ask(&node, key, id, Duration::from_secs(2)).await;
        }
    }

    pub(super) fn count_dead_letters(self: &Arc<Self>, node: &Node, place: Losses) {
        let ledger = Arc::clone(self);
        let mut letters = node.dead_letters();
        tokio::spawn(async move {
            while let Some(letter) = letters.next().await {
                let Observed::Item(letter) = letter else { panic!("dead letters were skipped") };
                if letter.manifest.as_ref().is_none_or(|manifest| manifest.ends_with("Tell")) {
                    *ledger.records().dead_letters.entry(place).or_default() += letter.count;
                }
            }
        });
    }

    /// Exempts the tells that `host` may have queued from the loss check, because the host is about
    /// to crash.
    pub(super) fn exempt_tells_on(&self, host: &Node, sender: &Node) {
        let address = Some(host.address());
        let may_own = |key: usize| {
            let owners = [host, sender].map(|node| node.entity(KIND, &key.to_string()).location());
            owners.contains(&address) || owners.contains(&None)
        };
        let records = &mut *self.records();
        let held =
            records.tells.iter().filter(|(_, sent)| sent.owner == address || may_own(sent.key));
        records.exempt.extend(held.map(|(id, _)| *id));
    }

    /// Checks the final states. A tell may be missing only if the loss was reported at an `allowed`
    /// place.
    pub(super) async fn verify(&self, sender: &Node, allowed: &[Losses]) {
        let mut stored = BTreeSet::new();
        for key in 0..KEYS {
            let ids = self.read(sender, key).await;
            for id in &ids {
                assert!(stored.insert(*id), "message {id} was handled twice");
            }
            let records = self.records();
            let tells = ids.iter().filter(|id| records.tells.contains_key(id));
            let is_ordered = allowed.contains(&Losses::AtHost) || tells.is_sorted();
            assert!(is_ordered, "tells to {key} were reordered: {ids:?}");
        }
        // Reports are batched, and a link to a lost node is abandoned only after a timeout.
        for _ in 0..120 {
            if self.records().unreported(&stored, allowed).is_none() {
                break;
            }
            sleep(Duration::from_secs(1)).await;
        }
        let records = self.records();
        assert_eq!(records.violations, [""; 0]);
        assert_eq!(records.unreported(&stored, allowed), None);
    }

    async fn read(&self, node: &Node, key: usize) -> Vec<u64> {
        for _ in 0..5 {
            if let Some(ids) = self.ask(node, key, 0, Duration::from_secs(100)).await {
                return ids;
            }
        }
        panic!("entity {key} does not answer");
    }

    async fn ask(&self, node: &Node, key: usize, id: u64, timeout: Duration) -> Option<Vec<u64>> {
        let before = self.records().acknowledged[key].clone();
        let entity = node.entity(KIND, &key.to_string());
        let ids: Vec<u64> = entity.ask(&Append { id, millis: 0 }, timeout).await.ok()?;
        let mut records = self.records();
        let latest = &records.acknowledged[key];
        if !ids.starts_with(&before) || !ids.starts_with(latest) && !latest.starts_with(&ids) {
            let violation = format!("entity {key} answered {ids:?} after {latest:?}");
            records.violations.push(violation);
        } else if ids.len() > latest.len() {
            records.acknowledged[key].clone_from(&ids);
        }
        Some(ids)
    }

    fn records(&self) -> MutexGuard<'_, Records> {
        self.0.lock().unwrap()
    }
}

impl Records {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Describes the missing tells if they outnumber the dead letters.
    fn unreported(&self, stored: &BTreeSet<u64>, allowed: &[Losses]) -> Option<String> {
        let is_missing = |id: &&u64| !stored.contains(id) && !self.exempt.contains(id);
        let missing: Vec<_> = self.tells.keys().filter(is_missing).collect();
        let reported: u64 = allowed.iter().filter_map(|place| self.dead_letters.get(place)).sum();
        (missing.len() as u64 > reported)
            .then(|| format!("missing: {missing:?}; dead letters: {:?}", self.dead_letters))
    }
}
