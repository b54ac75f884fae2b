//! Shard routing table: this node's view of which host owns each shard of a kind.
//!
//! Each host publishes its own shards in the shared state table, and is the authority only for that
//! entry. If two hosts claim a shard, the host with the higher epoch is the owner.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::shard_of;
use crate::address::{Address, UniqueAddress};
use crate::entity::{Duty, Offer};
use crate::node::RemoteRef;
use crate::node::core::Core;
use crate::service::state::pdu::{Content, Entry};

/// The shard owners of one kind.
#[derive(Debug, Default)]
pub(super) struct Homes {
    /// One row per shard. Empty until some host owns a shard.
    rows: Vec<Row>,
    hosts: HashMap<Address, Host>,
    /// The file store that holds the kind's states, if any. Only the node with the file can run
    /// entities, even while that node is down.
    pub(super) file: Option<OwnFile>,
    /// The database that holds the kind's states, if any. A node without this database runs no
    /// entities.
    pub(super) database: Option<Database>,
    /// The last epoch of each shard in the clusters that this node belonged to earlier.
    former: Vec<u64>,
}

/// The highest epoch of a cluster that merged into this cluster and had later epochs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct FormerHighest(pub(super) u64);

/// The id of the database that holds the states of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Database(pub(super) u128);

/// The file store that holds the states of a kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OwnFile {
    pub(super) store: u128,
    /// The node that has the file.
    pub(super) node: Address,
}

#[derive(Debug, Clone, Default)]
struct Row {
    /// The latest known epoch of the shard.
    number: u64,
    /// The owner, or `None` while the shard is moving.
    home: Option<Arc<Home>>,
}

/// The route from this node to a host.
#[derive(Debug)]
pub(super) struct Home {
    pub(super) node: UniqueAddress,
    /// The reference to the kind's path on the host, which serves all entities there.
    pub(super) way: RemoteRef,
    /// Whether the host is considered unreachable, even if a link still exists.
    is_lost: AtomicBool,
}

impl Home {
    /// Returns whether messages should be buffered until the host is reachable or its shards have a
    /// new owner.
    pub(super) fn is_away(&self) -> bool {
        self.way.is_away() || self.is_lost()
    }

    fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Relaxed)
    }
}

#[derive(Debug)]
struct Host {
    home: Arc<Home>,
    said: Said,
    /// The version of the shared state entry that `said` was read from.
    version: u64,
}

/// The status that a host publishes in the shared state table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Said {
    /// The incarnation of the host's node.
    pub(super) uid: u64,
    /// The kind's total number of shards, as configured on the host.
    pub(super) of: u16,
    /// The id of the store that holds the persistent states.
    pub(super) store: u128,
    pub(super) is_leaving: bool,
    /// The shards that are open on the host, grouped by epoch.
    pub(super) shards: Vec<(u64, Vec<u16>)>,
    /// The shards that the host has lost to later epochs that no member has announced, with those
    /// epochs.
    ///
    /// The list is almost always empty and unknown to earlier releases, so the list is encoded
    /// separately from the other fields.
    #[serde(skip)]
    overtaken: Vec<(u16, u64)>,
}

impl Homes {
    /// Returns the current owner of a key's shard, if any.
    pub(super) fn home(&self, key: &str) -> Option<&Arc<Home>> {
        let of = u16::try_from(self.rows.len()).ok().filter(|of| *of > 0)?;
        self.rows.get(usize::from(shard_of(key, of)))?.home.as_ref()
    }

    /// Returns the host at an address.
    pub(super) fn host(&self, node: &Address) -> Option<&Arc<Home>> {
        self.hosts.get(node).map(|host| &host.home)
    }

    /// Returns whether any host can own shards, now or soon.
    pub(super) fn has_hosts(&self) -> bool {
        !self.hosts.is_empty() || self.file.is_some()
    }

    /// Records which hosts are unreachable from this node.
    pub(super) fn note_lost(&self, is_lost: impl Fn(&UniqueAddress) -> bool) {
        let homes = self.hosts.values().map(|host| &host.home);
        homes.for_each(|home| home.is_lost.store(is_lost(&home.node), Ordering::Relaxed));
    }

    /// Returns the shards whose owner is unreachable, each with its owner.
    pub(super) fn lost_shards(&self) -> impl Iterator<Item = (usize, &UniqueAddress)> {
        let has_lost_host = self.hosts.values().any(|host| host.home.is_lost());
        let rows = if has_lost_host { &self.rows[..] } else { &[] };
        rows.iter().enumerate().filter_map(|(shard, row)| {
            row.home.as_ref().filter(|home| home.is_lost()).map(|home| (shard, &home.node))
        })
    }

    /// Returns the owner of a shard, if the shard has a reachable owner.
    pub(super) fn reachable_owner(&self, shard: usize) -> Option<&UniqueAddress> {
        let home = self.rows.get(shard)?.home.as_ref()?;
        (!home.is_lost()).then_some(&home.node)
    }

    /// Returns the hosts that can take over this node's shards: hosts that are not leaving and have
    /// the same shard count and store.
    pub(super) fn heirs(&self, own: &Address) -> impl Iterator<Item = &UniqueAddress> {
        let own_offer = self.hosts.get(own).map(|it| it.said.offer());
        self.others(own)
            .filter(move |it| Some(it.said.offer()) == own_offer)
            .map(|it| &it.home.node)
    }

    /// Returns whether another host continues to run the kind, even if that host cannot take over
    /// this node's shards.
    pub(super) fn goes_on_without(&self, own: &Address) -> bool {
        self.others(own).next().is_some()
    }

    fn others(&self, own: &Address) -> impl Iterator<Item = &Host> {
        self.hosts.values().filter(move |it| it.home.node.address() != own && !it.said.is_leaving)
    }

    /// Returns the number of unassigned shards and the total number of shards.
    pub(super) fn homeless(&self) -> (usize, usize) {
        (self.rows.iter().filter(|row| row.home.is_none()).count(), self.rows.len())
    }

    /// Returns whether any shards are unassigned, not counting the shards that another cluster
    /// owns.
    pub(super) fn has_homeless(&self) -> bool {
        self.rows.is_empty() || self.homeless().0 > self.overtaken().len()
    }

    /// Returns the shards that another cluster has claimed in this cluster's store, with the other
    /// cluster's epochs.
    pub(super) fn overtaken(&self) -> BTreeMap<u16, u64> {
        let last = |shard: u16| self.rows.get(usize::from(shard)).map_or(0, |row| row.number);
        let lost = self.hosts.values().flat_map(|it| &it.said.overtaken).copied();
        lost.filter(|(shard, number)| last(*shard) < *number).collect()
    }

    /// Returns the number of shards on unreachable hosts, and the addresses of those hosts.
    pub(super) fn out_of_reach(&self) -> (usize, BTreeSet<&Address>) {
        let homes = self.rows.iter().filter_map(|row| row.home.as_ref());
        let away: Vec<_> = homes.filter(|home| home.is_away()).collect();
        (away.len(), away.iter().map(|home| home.node.address()).collect())
    }

    pub(super) fn duty(&self, node: &UniqueAddress) -> Duty {
        match self.hosts.get(node.address()).filter(|it| it.home.node == *node) {
            None => Duty::None,
            Some(host) if host.said.is_leaving => Duty::Leaving,
            Some(_) => Duty::Host,
        }
    }

    /// Returns the configuration (shard count and store) that all hosts with shards have in common.
    pub(super) fn offer(&self) -> Option<Offer> {
        let mut hosts = self.hosts.values().filter(|it| !it.said.shards.is_empty());
        hosts.next().map(|it| it.said.offer())
    }

    /// Returns the hosts whose configuration differs from `offer`.
    pub(super) fn misfits(&self, offer: Offer) -> impl Iterator<Item = (&Address, Offer)> {
        let offers = self.hosts.iter().map(|(node, it)| (node, it.said.offer()));
        offers.filter(move |(_, other)| *other != offer)
    }

    /// Applies the status that a member has published. Returns the member's shards if the status is
    /// new.
    pub(super) fn learn(
        &mut self,
        core: &Arc<Core>,
        path: &str,
        node: &UniqueAddress,
        entry: &Entry,
    ) -> Option<Vec<(u16, u64)>> {
        let known = self.hosts.get(node.address());
        if known.is_some_and(|it| it.home.node == *node && it.version >= entry.version) {
            return None;
        }
        let Some(said) = Said::read(entry).filter(|said| said.uid == node.uid().get()) else {
            self.forget(node.address());
            return None;
        };
        let home = match known.filter(|it| it.home.node == *node) {
            Some(known) => Arc::clone(&known.home),
            None => {
                let way = RemoteRef::to_service(core, path, node.address())?;
                Arc::new(Home { node: node.clone(), way, is_lost: AtomicBool::new(false) })
            }
        };
        let shards = said.shards();
        self.note(&home, said.of, &shards);
        let host = Host { home, said, version: entry.version };
        self.hosts.insert(node.address().clone(), host);
        Some(shards)
    }

    fn note(&mut self, home: &Arc<Home>, of: u16, shards: &[(u16, u64)]) {
        // A host with a different shard count gets shards only if no other host has any.
        if !shards.is_empty() && self.rows.len() != usize::from(of) {
            self.rows = vec![Row::default(); of.into()];
        }
        // A host that was removed from the table may return with the same epochs as before.
        let is_new = !self.hosts.contains_key(home.node.address());
        let mut listed = vec![false; self.rows.len()];
        for (shard, number) in shards {
            let place = usize::from(*shard);
            if let Some((row, listed)) = self.rows.get_mut(place).zip(listed.get_mut(place)) {
                *listed = true;
                if *number > row.number || is_new && *number == row.number {
                    *row = Row { number: *number, home: Some(Arc::clone(home)) };
                }
            }
        }
        let gone = self.rows.iter_mut().zip(listed).filter(|(_, listed)| !listed);
        gone.for_each(|(row, _)| row.leave(home.node.address()));
    }

    /// Clears the owner of shards that are about to leave a host, so that their messages are
    /// buffered until the shards reopen.
    pub(super) fn hold(&mut self, from: &Address, shards: &[(u16, u64)]) {
        for (shard, next) in shards {
            if let Some(row) = self.rows.get_mut(usize::from(*shard)) {
                if row.number < *next {
                    row.leave(from);
                }
            }
        }
    }

    /// Removes the hosts that are no longer members. Returns whether any host was removed.
    pub(super) fn retain(&mut self, is_member: impl Fn(&UniqueAddress) -> bool) -> bool {
        let gone: Vec<_> = self.hosts.values().filter(|it| !is_member(&it.home.node)).collect();
        let gone: Vec<_> = gone.iter().map(|it| it.home.node.address().clone()).collect();
        gone.iter().for_each(|node| self.forget(node));
        !gone.is_empty()
    }

    /// Resets the table after a rejoin, because the epochs of the former cluster do not determine
    /// ownership in another cluster. The last epochs are saved in `former`.
    pub(super) fn clear(&mut self) {
        let last = |(shard, row): (usize, &Row)| {
            row.number.max(self.former.get(shard).copied().unwrap_or_default())
        };
        let former = match self.rows.is_empty() {
            true => std::mem::take(&mut self.former),
            false => self.rows.iter().enumerate().map(last).collect(),
        };
        *self = Self { former, ..Self::default() };
    }

    /// Returns the highest former epoch among the shards that are now open with a lower epoch.
    pub(super) fn former_highest(&self) -> Option<FormerHighest> {
        let open = self.rows.iter().zip(&self.former).filter(|(row, _)| row.home.is_some());
        open.filter(|(row, former)| row.number < **former).map(|(_, it)| FormerHighest(*it)).max()
    }

    fn forget(&mut self, host: &Address) {
        self.hosts.remove(host);
        self.rows.iter_mut().for_each(|row| row.leave(host));
    }
}

impl Row {
    fn leave(&mut self, host: &Address) {
        self.home.take_if(|home| home.node.address() == host);
    }
}

impl Said {
    pub(super) fn new(uid: u64, offer: Offer, is_leaving: bool) -> Self {
        let (Offer { of, store }, shards, overtaken) = (offer, Vec::new(), Vec::new());
        Self { uid, of, store, is_leaving, shards, overtaken }
    }

    pub(super) fn with_overtaken(mut self, shards: &BTreeMap<u16, u64>) -> Self {
        self.overtaken = shards.iter().map(|(shard, number)| (*shard, *number)).collect();
        self
    }

    pub(super) fn with_shards(mut self, shards: impl Iterator<Item = (u16, u64)>) -> Self {
        let mut by_number = HashMap::<u64, Vec<u16>>::new();
        shards.for_each(|(shard, number)| by_number.entry(number).or_default().push(shard));
        self.shards = by_number.into_iter().collect();
        self.shards.sort_unstable();
        self
    }

    pub(super) fn offer(&self) -> Offer {
        Offer { of: self.of, store: self.store }
    }

    fn shards(&self) -> Vec<(u16, u64)> {
        let of = |(number, shards): &(u64, Vec<u16>)| {
            let number = *number;
            shards.iter().map(move |shard| (*shard, number)).collect::<Vec<_>>()
        };
        self.shards.iter().flat_map(of).collect()
    }

    pub(super) fn read(entry: &Entry) -> Option<Self> {
        let said: Self = entry.content.decode(SAID).or_else(|| {
            let (said, overtaken): (Self, _) = entry.content.decode(SAID_OF_LOST)?;
            Some(Self { overtaken, ..said })
        })?;
        let is_sound = said.of.is_power_of_two() && said.of <= super::MOST_SHARDS;
        is_sound.then_some(said)
    }

    pub(super) fn content(&self) -> Content {
        if self.overtaken.is_empty() {
            Content::encode(SAID, self)
        } else {
            Content::encode(SAID_OF_LOST, &(self.clone(), self.overtaken.clone()))
        }
    }
}

/// A property of a whole kind, stored in the shared state table for the lifetime of the cluster.
pub(super) trait Fact: Serialize + DeserializeOwned + 'static {
    /// The key of the property's entry. All other entries of the kind are keyed by host address.
    const KEY: &'static str;
    const NAME: &'static str;

    fn read(entry: &Entry) -> Option<Self> {
        entry.content.decode(Self::NAME)
    }

    fn content(&self) -> Content {
        Content::encode(Self::NAME, self)
    }
}

impl Fact for OwnFile {
    const KEY: &'static str = "file";
    const NAME: &'static str = "bincode:tellwire.v1.HostFile";
}

impl Fact for Database {
    const KEY: &'static str = "database";
    const NAME: &'static str = "bincode:tellwire.v1.HostDatabase";
}

impl Fact for FormerHighest {
    const KEY: &'static str = "former";
    const NAME: &'static str = "bincode:tellwire.v1.FormerHighest";
}

/// The wire name of [`Said`].
const SAID: &str = "bincode:tellwire.v1.Host";
/// The wire name of a host status that includes the list of overtaken shards.
const SAID_OF_LOST: &str = "bincode:tellwire.v1.LosingHost";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Bincode, Codec};

    type Shards = Vec<(u64, Vec<u16>)>;

    #[test]
    fn what_hosts_say_is_known_to_earlier_versions_unless_another_cluster_has_their_store() {
        let said =
            Said::new(7, Offer { of: 16, store: 3 }, false).with_shards([(2, 9)].into_iter());
        let Content::Value { by, bytes } = said.content() else { panic!("nothing is said") };
        let former: (u64, u16, u128, bool, Shards) = Bincode::decode(&bytes).unwrap();
        assert_eq!((&*by, former), (SAID, (7, 16, 3, false, vec![(9, vec![2])])));
        let said = said.with_overtaken(&BTreeMap::from([(1, 5)]));
        for said in [said, Said::new(7, Offer { of: 16, store: 3 }, true)] {
            let (state, key, version) = ("s".into(), "k".into(), Default::default());
            let entry = Entry { state, key, version, content: said.content() };
            assert_eq!(Said::read(&entry), Some(said));
        }
    }
}
