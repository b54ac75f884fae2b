//! Deploys that change the function of an index, but not its name.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fastrand::Rng;
use tellwire::diagnostic::Code;
use tellwire::entity::{Entities, Query, ReadError};
use tellwire::prelude::*;
use tellwire::settings::Preset;
use tellwire::testkit::{Network, SimulatedDatabase};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::diagnostics::assert_mentions;
use crate::fixtures::{WAIT, eventually, problem};

const SECOND: Duration = Duration::from_secs(1);

/// Hosts of the kind `counter`, each with its own function for the index `tag`.
struct Hosts {
    network: Network,
    database: SimulatedDatabase,
    kinds: BTreeMap<usize, Entities>,
}

impl Hosts {
    async fn new(size: usize, seed: u64) -> Self {
        let network = Network::builder(size).seed(seed).seeds(0..size).invariants(Vec::new());
        let network = network.each(|_, node| node.preset(Preset::Lan)).start().await.unwrap();
        network.members().within(WAIT).all_up(size).await;
        Self { network, database: SimulatedDatabase::new(), kinds: BTreeMap::new() }
    }

    /// Replaces the build of a host.
    async fn deploy(&mut self, host: usize, tag: impl Fn(u64) -> String + Send + Sync + 'static) {
        if self.kinds.remove(&host).is_some() {
            self.node(host).shutdown(10 * SECOND).await;
            self.network.restart(host).await.unwrap();
        }
        let set = async |count: &mut u64, new: u64, cx: &mut Context| {
            *count = new;
            cx.reply(&())
        };
        let counters = self.node(host).entities_with("counter", 0_u64, set).shards(16).readable();
        let counters = counters.index("tag", move |count: &u64| [tag(*count)]);
        let store = self.database.connect().store();
        self.kinds.insert(host, counters.persist_in(&store).start().unwrap());
        self.network.members().within(WAIT).all_up(self.network.size()).await;
    }

    fn node(&self, host: usize) -> Node {
        self.network.node(host).unwrap()
    }

    async fn set(&self, counts: impl IntoIterator<Item = (String, u64)>) {
        let set = async |node: Node, key: String, count| {
            let counter = node.entity("counter", &key).repeat_lost_asks();
            counter.ask::<u64, ()>(&count, WAIT).await.unwrap();
        };
        let asks = counts.into_iter().map(|(key, count)| set(self.node(0), key, count));
        JoinSet::from_iter(asks).join_all().await;
    }

    /// Returns the keys with a tag, or `None` if the index is refused.
    async fn find(&self, host: usize, tag: &str) -> Option<Vec<String>> {
        match self.node(host).find_in::<u64>("counter", Query::index("tag").equals(tag), WAIT).await
        {
            Ok(page) => Some(page.entries.into_iter().map(|found| found.key).collect()),
            Err(ReadError::IndexBuilding(_)) => None,
            Err(error) => panic!("{error}"),
        }
    }
}

/// While the hosts differ, all queries fail. Otherwise the first answer is exact, and comes without
/// an operator.
#[tokio::test(start_paused = true)]
async fn random_deploys_never_give_a_wrong_result_and_end_with_a_usable_index() {
    let tagger = |version: u8| move |count: u64| format!("{version}/{}", count % 2);
    for seed in 0..2 {
        let mut rng = Rng::with_seed(seed);
        let mut hosts = Hosts::new(3, seed).await;
        let mut versions = [0; 3];
        for host in 0..3 {
            hosts.deploy(host, tagger(0)).await;
        }
        let mut model = BTreeMap::new();
        let mut target = 1;
        for step in 0..10 {
            let writes = (0..6).map(|_| (rng.u8(..20).to_string(), rng.u64(1..100)));
            let writes = BTreeMap::from_iter(writes);
            hosts.set(writes.clone()).await;
            model.extend(writes);
            // A rollout may be replaced by another, or rolled back.
            if versions == [target; 3] || rng.u8(..5) == 0 {
                target = rng.u8(..3);
            }
            let host = versions.iter().position(|version| *version != target);
            let host = host.unwrap_or_else(|| rng.usize(..3));
            versions[host] = target;
            hosts.deploy(host, tagger(target)).await;
            let (tag, context) = (format!("{target}/1"), format!("{seed}/{step}: {versions:?}"));
            if versions == [target; 3] {
                let odd = model.iter().filter(|(_, count)| **count % 2 == 1);
                let expected = Vec::from_iter(odd.map(|(key, _)| key.clone()));
                for host in 0..3 {
                    let found = eventually(async || hosts.find(host, &tag).await).await;
                    assert_eq!(found, expected, "{context}");
                }
            } else {
                sleep(rng.u32(1..30) * SECOND).await;
                for host in 0..3 {
                    assert_eq!(hosts.find(host, &tag).await, None, "{context}");
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn rollback_of_a_host_that_wrote_nothing_frees_the_index() {
    let mut hosts = Hosts::new(3, 0).await;
    for host in 0..2 {
        hosts.deploy(host, |_| "old".to_owned()).await;
    }
    hosts.set([("a".to_owned(), 1)]).await;
    assert_eq!(hosts.find(0, "old").await.unwrap(), ["a"]);
    hosts.deploy(2, |_| "new".to_owned()).await;
    sleep(WAIT).await;
    assert_eq!(hosts.find(0, "old").await, None);
    assert!(problem(&hosts.node(0), Code::EntityIndexStale).await.is_some());
    hosts.node(2).shutdown(10 * SECOND).await;
    assert_eq!(eventually(async || hosts.find(0, "old").await).await, ["a"]);
}

#[tokio::test(start_paused = true)]
async fn further_mismatch_waits_for_a_reindex() {
    let mut hosts = Hosts::new(1, 0).await;
    hosts.deploy(0, |_| "old".to_owned()).await;
    hosts.set([("a".to_owned(), 1)]).await;
    assert_eq!(hosts.find(0, "old").await.unwrap(), ["a"]);
    // The function has another result for each call, until `calls` is set to the maximum.
    let calls = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&calls);
    let count = move || counted.fetch_update(ORDER, ORDER, |calls| calls.checked_add(1));
    hosts.deploy(0, move |_| count().map_or("pure".to_owned(), |calls| calls.to_string())).await;
    sleep(2 * WAIT).await;
    // The audit, the rebuild, and the audit of the rebuilt index.
    assert_eq!(calls.swap(u64::MAX, ORDER), 3);
    sleep(WAIT).await;
    assert_eq!(hosts.find(0, "pure").await, None);
    let stale = problem(&hosts.node(0), Code::EntityIndexStale).await.unwrap();
    assert_mentions(&stale, "tellwire reindex counter");
    hosts.kinds[&0].reindex().await.unwrap();
    assert_eq!(hosts.find(0, "pure").await.unwrap(), ["a"]);
    assert_eq!(problem(&hosts.node(0), Code::EntityIndexStale).await, None);
}

#[tokio::test(start_paused = true)]
async fn audit_reaches_every_state_at_a_bounded_rate() {
    const STATES: usize = 2_000;
    let mut hosts = Hosts::new(1, 0).await;
    hosts.deploy(0, |_| "any".to_owned()).await;
    hosts.set((0..STATES).map(|key| (key.to_string(), 1))).await;
    // The state is neither among the first states nor among the first entries.
    let first = hosts.node(0).find_in::<u64>("counter", Query::all().limit(500), WAIT).await;
    let first = first.unwrap().entries;
    let mut keys = (900..1_000).map(|key| key.to_string());
    let key = keys.find(|key| first.iter().all(|found| found.key != *key)).unwrap();
    hosts.set([(key.clone(), 2)]).await;

    let calls = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&calls);
    let unchanged = move |_| {
        counted.fetch_add(1, ORDER);
        "any".to_owned()
    };
    hosts.deploy(0, unchanged).await;
    calls.store(0, ORDER);
    // Queries must not speed up the audit.
    for _ in 0..10 {
        assert!(hosts.find(0, "any").await.is_some());
        sleep(SECOND / 10).await;
    }
    assert!(calls.load(ORDER) < STATES as u64, "{calls:?}");
    sleep(WAIT).await;
    assert!(calls.swap(0, ORDER) >= 1_000);
    // An idle host compares at most one page per minute.
    sleep(599 * SECOND).await;
    assert!((2_000..=5_000).contains(&calls.load(ORDER)), "{calls:?}");

    hosts.deploy(0, |count| if count == 2 { "rare" } else { "any" }.to_owned()).await;
    sleep(WAIT).await;
    assert_eq!(hosts.find(0, "rare").await.unwrap(), [key]);
}

#[tokio::test(start_paused = true)]
async fn state_that_an_old_host_writes_after_the_audit_is_found() {
    let mut hosts = Hosts::new(2, 0).await;
    hosts.deploy(1, |_| "any".to_owned()).await;
    hosts.deploy(0, |count| if count == 2 { "rare" } else { "any" }.to_owned()).await;
    sleep(WAIT).await;
    let keys = Vec::from_iter((10..30).map(|key| key.to_string()));
    hosts.set(keys.iter().map(|key| (key.clone(), 2))).await;
    hosts.node(1).shutdown(10 * SECOND).await;
    sleep(10 * SECOND).await;
    assert_eq!(hosts.find(0, "rare").await.unwrap(), keys);
}

#[tokio::test(start_paused = true)]
async fn idle_host_finds_a_state_that_another_function_writes_after_the_audit() {
    let mut hosts = Hosts::new(2, 0).await;
    hosts.deploy(1, |_| "any".to_owned()).await;
    hosts.deploy(0, |count| if count == 2 { "rare" } else { "any" }.to_owned()).await;
    sleep(WAIT).await;
    let owner = hosts.node(1).address();
    let is_owned =
        |key: &String| hosts.node(0).entity("counter", key).location() == Some(owner.clone());
    let key = (0..100).map(|key| key.to_string()).find(is_owned).unwrap();
    hosts.set([(key, 2)]).await;
    sleep(80 * SECOND).await;
    assert_eq!((hosts.find(0, "rare").await, hosts.find(1, "rare").await), (None, None));
}

#[tokio::test(start_paused = true)]
async fn writing_host_finds_a_mismatch_after_the_audit_sooner() {
    let mut hosts = Hosts::new(1, 0).await;
    let tag = Arc::new(AtomicU64::new(0));
    let current = Arc::clone(&tag);
    hosts.deploy(0, move |_| current.load(ORDER).to_string()).await;
    hosts.set([("a".to_owned(), 1)]).await;
    assert_eq!(hosts.find(0, "0").await.unwrap(), ["a"]);
    tag.store(1, ORDER);
    hosts.set([("b".to_owned(), 1)]).await;
    sleep(30 * SECOND).await;
    assert_eq!(hosts.find(0, "1").await.unwrap(), ["a", "b"]);
}

const ORDER: Ordering = Ordering::Relaxed;
