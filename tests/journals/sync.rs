//! Tests of journal sync, which exchanges records between the stores of several nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tellwire::journal::{Journal, Retention, Store, SyncError, SyncReport};
use tellwire::node::{Context, Peers};
use tellwire::{Node, Settings};

use crate::common::log::Log;
use crate::common::{LONG, Net, long_link_timeouts, within};
use crate::store::open;
use crate::store_fixtures::on_each_store;

/// The number of order records that the hub answers while other sites sync.
const ORDERS: usize = 100;

/// Maps each record to the records that were in its writer's journal at the time of the write.
type Predecessors = BTreeMap<String, Vec<String>>;

/// A node with a journal that is open to sync.
struct Site {
    node: Node,
    visits: Journal<String>,
}

impl Site {
    async fn new(store: &Store) -> Self {
        Self::on(Net::Tcp.builder().start().await.unwrap(), store)
    }

    /// Starts a site that sends no pings, so that its counters show only the traffic of a test.
    async fn without_pings(store: &Store) -> Self {
        let mut settings = long_link_timeouts();
        settings.association.ping_interval = Duration::from_secs(600);
        settings.association.liveness_timeout = Duration::from_secs(3_000);
        Self::on(Net::Tcp.builder().settings(settings).start().await.unwrap(), store)
    }

    fn on(node: Node, store: &Store) -> Self {
        let visits = node.journal::<String>("visits", store).unwrap();
        visits.open_to(Peers::Any).unwrap();
        Self { node, visits }
    }

    async fn in_memory() -> Self {
        Self::new(&Store::in_memory()).await
    }

    async fn from_file(path: &Path) -> Self {
        Self::new(&open(path).await).await
    }

    async fn write(&self, texts: &[&str]) {
        let texts: Vec<String> = texts.iter().map(|text| (*text).to_owned()).collect();
        self.visits.append_all(&texts).await.unwrap();
    }

    /// Appends a text, and stores its causal predecessors in `seen`.
    async fn write_tracked(&self, text: String, seen: &mut Predecessors) {
        let before = self.read_all().await;
        self.write(&[&text]).await;
        seen.insert(text, before);
    }

    /// Asserts causal order: every record follows all records that its writer had seen.
    async fn check_order(&self, seen: &Predecessors, label: &str) {
        let all = self.read_all().await;
        for (index, text) in all.iter().enumerate() {
            for before in seen.get(text).into_iter().flatten() {
                assert!(
                    all[..index].contains(before),
                    "{label}: {text:?} is before {before:?} in {all:?}"
                );
            }
        }
    }

    async fn sync(&self, peer: &Self) -> SyncReport {
        self.visits.sync(&peer.node.address()).await.unwrap()
    }

    /// Returns all records of the site, in journal order.
    async fn read_all(&self) -> Vec<String> {
        let mut records = self.visits.records(1);
        let mut all = Vec::new();
        while let Some(record) = records.next().await.unwrap() {
            assert_eq!(record.number, all.len() as u64 + 1);
            all.push(record.message);
        }
        all
    }

    /// Deletes all records except the last, using a retention policy.
    async fn keep_last(&self) {
        self.visits.set_retention(Retention::Bytes(0)).await.unwrap();
        let last = self.visits.newest().await.unwrap();
        let first = async || self.visits.records(1).next().await.unwrap().unwrap().number;
        within("the older records to be deleted", async { while first().await < last {} }).await;
    }

    async fn sorted(&self) -> Vec<String> {
        let mut all = self.read_all().await;
        all.sort();
        all
    }
}

#[tokio::test]
async fn sync_exchanges_missing_records_without_duplicates() {
    on_each_store(async |store| {
        let here = Site::in_memory().await;
        let there = Site::new(&store).await;
        here.write(&["a1", "a2"]).await;
        there.write(&["b1"]).await;
        let first = here.sync(&there).await;
        assert_eq!((first.sent, first.received, first.is_exhausted), (2, 1, false));
        assert_eq!(here.read_all().await, ["a1", "a2", "b1"]);
        assert_eq!(there.read_all().await, ["b1", "a1", "a2"]);
        here.write(&["a3"]).await;
        there.write(&["b2"]).await;
        here.write(&["a4"]).await;
        let second = there.sync(&here).await;
        assert_eq!((second.sent, second.received), (1, 2));
        let idle = here.sync(&there).await;
        assert_eq!((idle.sent, idle.received), (0, 0));
        assert!(idle.bytes_sent + idle.bytes_received < 1_000, "{idle:?}");
        assert_eq!(here.sorted().await, ["a1", "a2", "a3", "a4", "b1", "b2"]);
        assert_eq!(there.sorted().await, here.sorted().await);
    })
    .await;
}

#[tokio::test]
async fn records_relayed_through_hub_keep_order_and_timestamp() {
    on_each_store(async |store| {
        let a = Site::in_memory().await;
        let hub = Site::new(&store).await;
        let b = Site::in_memory().await;
        a.write(&["question"]).await;
        a.sync(&hub).await;
        b.sync(&hub).await;
        b.write(&["answer"]).await;
        b.sync(&hub).await;
        let late = Site::in_memory().await;
        late.write(&["late"]).await;
        assert_eq!(late.sync(&hub).await.received, 2);
        assert_eq!(late.read_all().await, ["late", "question", "answer"]);
        let written = a.visits.records(1).next().await.unwrap().unwrap().time;
        assert_eq!(late.visits.records(2).next().await.unwrap().unwrap().time, written);
        // A site is not sent records that were already received by another route.
        let synced = a.sync(&late).await;
        assert_eq!((synced.sent, synced.received), (0, 2));
        assert_eq!(a.sync(&b).await.sent, 1);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_sync_preserves_causal_order() {
    let hub = Site::in_memory().await;
    let shop = Site::in_memory().await;
    let other = Site::in_memory().await;
    hub.write(&["hub"]).await;
    shop.write(&["shop"]).await;
    let ordering = async {
        for number in 0..ORDERS {
            shop.write(&[&format!("order {number}")]).await;
            shop.sync(&hub).await;
        }
    };
    let answering = async {
        let mut records = hub.visits.records(1);
        let mut answered = 0;
        while answered < ORDERS {
            match records.next().await.unwrap() {
                Some(record) if record.message.starts_with("order") => {
                    hub.write(&[&record.message.replace("order", "answer")]).await;
                    answered += 1;
                }
                Some(_) => {}
                None => tokio::task::yield_now().await,
            }
        }
    };
    let reading = async {
        let mut answers = 0;
        while answers < ORDERS {
            other.sync(&hub).await;
            let all = other.read_all().await;
            let answered = all.iter().enumerate().filter(|(_, text)| text.starts_with("answer"));
            answers = answered.clone().count();
            for (index, answer) in answered {
                let order = answer.replace("answer", "order");
                assert!(all[..index].contains(&order), "{answer} without its order");
            }
        }
    };
    tokio::join!(ordering, answering, reading);
}

#[tokio::test]
async fn sync_stops_at_byte_limit_and_next_sync_resumes() {
    on_each_store(async |store| {
        let site = Site::without_pings(&Store::in_memory()).await;
        let hub = Site::without_pings(&store).await;
        // The handshake of the link is not part of a sync, so it must precede the measurements.
        let echo = async |number: u64, cx: &mut Context| cx.reply(&number);
        hub.node.spawn("/user/echo", echo).unwrap();
        let echo = site.node.resolve(hub.node.path("/user/echo").unwrap()).unwrap();
        echo.ask::<u64, u64>(&0, LONG).await.unwrap();
        let text = |from: &str, number| format!("{from} {number} {}", fastrand::u64(..));
        let texts = |from| (0..500).map(|number| text(from, number)).collect::<Vec<_>>();
        site.visits.append_all(&texts("site")).await.unwrap();
        hub.visits.append_all(&texts("hub")).await.unwrap();
        let mut sessions = 0;
        let mut sent = 0;
        let mut received = 0;
        loop {
            let before = site.node.stats();
            let synced = site.visits.sync(&hub.node.address()).max_bytes(4_096).await.unwrap();
            let after = site.node.stats();
            let transferred =
                after.bytes_sent + after.bytes_received - before.bytes_sent - before.bytes_received;
            let counted = synced.bytes_sent + synced.bytes_received;
            assert!(transferred <= counted && counted <= 4_096, "{transferred} {synced:?}");
            (sessions, sent, received) =
                (sessions + 1, sent + synced.sent, received + synced.received);
            if !synced.is_exhausted {
                break;
            }
            assert!(
                synced.sent > 0 && synced.received > 0,
                "both directions should make progress: {synced:?}"
            );
        }
        assert_eq!((sent, received), (500, 500));
        assert!((5..40).contains(&sessions), "{sessions}");
        assert_eq!(site.sorted().await, hub.sorted().await);

        site.write(&[&"x".repeat(100_000)]).await;
        let error = site.visits.sync(&hub.node.address()).max_bytes(600).await.unwrap_err();
        let SyncError::Budget { max: 600, needed } = error else { panic!("{error}") };
        let synced = site.visits.sync(&hub.node.address()).max_bytes(needed).await.unwrap();
        assert_eq!((synced.sent, synced.is_exhausted), (1, false), "{needed}");
    })
    .await;
}

/// The range of limits includes cases in which the records fill the budget to the last byte.
#[tokio::test]
async fn sync_never_exceeds_byte_limit() {
    let site = Site::in_memory().await;
    let hub = Site::in_memory().await;
    for max in 1_500..1_900 {
        for writer in [&site, &hub] {
            let text = |_| (0..300).map(|_| fastrand::alphanumeric()).collect::<String>();
            writer.visits.append_all(&(0..3).map(text).collect::<Vec<_>>()).await.unwrap();
        }
        let synced = site.visits.sync(&hub.node.address()).max_bytes(max).await.unwrap();
        assert!(synced.bytes_sent + synced.bytes_received <= max, "{max}: {synced:?}");
    }
}

#[tokio::test]
async fn diverging_copies_of_one_store_lose_no_records() {
    on_each_store(async |store| {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let hub = Site::new(&store).await;
        let third = Site::in_memory().await;
        let site = Site::from_file(&path("site")).await;
        site.write(&["1", "2", "3"]).await;
        site.sync(&hub).await;
        drop(site);
        drop(open(&path("site")).await);
        fs::copy(path("site"), path("backup")).unwrap();
        let site = Site::from_file(&path("site")).await;
        site.write(&["4", "5", "6"]).await;
        site.sync(&hub).await;
        drop(site);

        // The restored store lacks the latest records, and syncs its new records with a third node
        // first.
        let restored = Site::from_file(&path("backup")).await;
        restored.write(&["4 again", "5 again"]).await;
        restored.sync(&third).await;
        restored.write(&["6 again"]).await;
        restored.sync(&hub).await;
        let all = ["1", "2", "3", "4", "4 again", "5", "5 again", "6", "6 again"];
        assert_eq!(restored.sorted().await, all);
        assert_eq!(hub.sorted().await, all);
        third.sync(&hub).await;
        assert_eq!(third.sorted().await, all);
        // The original store is still in use as well.
        let site = Site::from_file(&path("site")).await;
        site.write(&["7"]).await;
        for (initiator, other) in
            [(&site, &third), (&third, &restored), (&restored, &hub), (&hub, &site)]
        {
            initiator.sync(other).await;
        }
        for site in [&site, &restored, &third, &hub] {
            assert_eq!(site.sorted().await.len(), 10);
            let more = site.sync(&hub).await;
            assert_eq!((more.sent, more.received), (0, 0));
        }
    })
    .await;
}

/// Covers a race: a sync detects that the store was restored, after a concurrent sync has already
/// read the store's position.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_store_supports_concurrent_syncs_and_writes() {
    for _ in 0..6 {
        on_each_store(async |store| {
            let folder = tempfile::tempdir().unwrap();
            let path = |name: &str| folder.path().join(name);
            let hub = Site::in_memory().await;
            let other = Site::new(&store).await;
            let mut seen = Predecessors::new();
            let mut seen_there = Predecessors::new();
            let site = Site::from_file(&path("site")).await;
            site.write(&["first", "second"]).await;
            drop(site);
            drop(open(&path("site")).await);
            fs::copy(path("site"), path("backup")).unwrap();
            let site = Site::from_file(&path("site")).await;
            for number in 0..20 {
                site.write_tracked(format!("lost {number}"), &mut seen).await;
            }
            site.sync(&hub).await;
            other.sync(&hub).await;

            let site = Site::from_file(&path("backup")).await;
            let writing = async {
                for number in 0..60 {
                    site.write_tracked(format!("new {number}"), &mut seen).await;
                }
            };
            let syncing = async |initiator: &Site, peer: &Site| {
                for _ in 0..10 {
                    drop(initiator.visits.sync(&peer.node.address()).await);
                }
            };
            let answering = async {
                for number in 0..20 {
                    other.write_tracked(format!("other {number}"), &mut seen_there).await;
                }
            };
            let syncs = (syncing(&site, &hub), syncing(&other, &site), syncing(&other, &hub));
            tokio::join!(writing, answering, syncs.0, syncs.1, syncs.2);
            seen.extend(seen_there);
            for _ in 0..2 {
                site.sync(&hub).await;
                other.sync(&site).await;
            }
            let all = site.sorted().await;
            assert_eq!(all.len(), 102, "{all:?}");
            for site in [&site, &other, &hub] {
                site.check_order(&seen, "concurrent syncs").await;
            }
            assert!(all == other.sorted().await && all == hub.sorted().await);
        })
        .await;
    }
}

#[tokio::test]
async fn hub_serves_many_concurrent_syncs() {
    on_each_store(async |store| {
        let hub = Site::new(&store).await;
        let mut sites = Vec::new();
        for number in 0..20 {
            let site = Site::in_memory().await;
            site.write(&[&format!("first of {number}"), &format!("second of {number}")]).await;
            sites.push(site);
        }
        for _ in 0..2 {
            let address = hub.node.address();
            let syncs = sites.iter().map(|site| {
                let visits = site.visits.clone();
                let address = address.clone();
                tokio::spawn(async move { visits.sync(&address).await.unwrap() })
            });
            for sync in syncs.collect::<Vec<_>>() {
                sync.await.unwrap();
            }
        }
        let all = hub.sorted().await;
        assert_eq!(all.len(), 40);
        for site in &sites {
            assert_eq!(site.sorted().await, all);
        }
    })
    .await;
}

#[tokio::test]
async fn sync_reports_closed_journal_and_type_mismatch() {
    let here = Site::in_memory().await;
    let there = Site::in_memory().await;
    let store = Store::in_memory();
    let peer = there.node.address();
    let journal = "closed".to_owned();
    let closed = here.node.journal::<String>("closed", &store).unwrap();
    let refused = SyncError::Closed { peer: peer.clone(), journal };
    assert_eq!(closed.sync(&peer).await, Err(refused.clone()));
    let remote = there.node.journal::<String>("closed", &store).unwrap();
    remote.open_to(Peers::Members).unwrap();
    let log = Log::start();
    for _ in 0..3 {
        assert_eq!(closed.sync(&peer).await, Err(refused.clone()));
    }
    let text = log.text();
    let initiator = here.node.address().to_string();
    assert_eq!(text.matches("refused a sync request").count(), 1, "{text}");
    let unknown = here.node.journal::<String>("made-up", &store).unwrap();
    unknown.sync(&peer).await.unwrap_err();
    assert_eq!(
        log.text().matches("refused a sync request").count(),
        1,
        "the refusal should be logged only once"
    );
    assert!(
        ["refused a sync request", "journal=\"closed\"", &initiator]
            .iter()
            .all(|part| text.contains(part)),
        "{text}"
    );

    let local_store = Store::in_memory();
    let remote_store = Store::in_memory();
    let numbers = here.node.journal::<u64>("numbers", &local_store).unwrap();
    let texts = there.node.journal::<String>("numbers", &remote_store).unwrap();
    texts.open_to(Peers::Any).unwrap();
    numbers.append(&1).await.unwrap();
    let journal = "numbers".to_owned();
    let message = "bincode:tellwire.v1.u64".to_owned();
    let other = SyncError::OtherType { peer: peer.clone(), journal, message };
    assert_eq!(numbers.sync(&peer).await, Err(other));
    assert!(log.text().contains("messages of different types"), "{}", log.text());
    assert_eq!((numbers.last(), texts.last()), (Ok(1), Ok(0)));
    there.node.journal::<u64>("counts", &remote_store).unwrap().open_to(Peers::Any).unwrap();
    there.node.journal::<u64>("counts", &remote_store).unwrap().append(&1).await.unwrap();
    here.node.journal::<String>("counts", &local_store).unwrap().sync(&peer).await.unwrap_err();
    assert!(
        log.text().contains("`counts` has different message types on this node"),
        "{}",
        log.text()
    );

    let misspelt = peer.to_string().replace("tcp://Test@", "tcp://Tset@").parse().unwrap();
    let refused = numbers.sync(&misspelt).await.unwrap_err().to_string();
    assert!(refused.contains("Tset") && refused.contains("Test"), "{refused}");
}

/// With a shared store, the journal's type is checked during the sync.
#[cfg(all(feature = "postgres", unix))]
#[tokio::test]
async fn sync_refuses_shared_journal_of_other_type() {
    let Some(url) = crate::store_fixtures::database() else { return };
    let here = Site::in_memory().await;
    let there = Site::in_memory().await;
    let numbers = Store::connect(&url).await.unwrap();
    here.node.journal::<u64>("counts", &numbers).unwrap().append(&1).await.unwrap();
    let wrong = Store::connect(&url).await.unwrap();
    let wrong = here.node.journal::<String>("counts", &wrong).unwrap();
    wrong.open_to(Peers::Any).unwrap();
    let local_store = Store::in_memory();
    let texts = there.node.journal::<String>("counts", &local_store).unwrap();
    texts.append(&"one".to_owned()).await.unwrap();
    texts.open_to(Peers::Any).unwrap();
    for (initiator, other) in [(&wrong, &there), (&texts, &here)] {
        let refused = initiator.sync(&other.node.address()).await.unwrap_err();
        assert!(matches!(refused, SyncError::OtherType { .. }), "{refused}");
    }
    assert_eq!(wrong.newest().await, Ok(1));
}

/// The table also holds many short journals, which the query planner takes as typical. The query
/// takes a fraction of a second with a good plan, and minutes with a bad plan.
#[cfg(all(feature = "postgres", unix))]
#[tokio::test]
async fn database_syncs_long_history_of_alternating_writers() {
    const TURNS: u64 = 20_000;
    let Some(url) = crate::store_fixtures::database() else { return };
    let hub = Site::new(&Store::connect(&url).await.unwrap()).await;
    let site = Site::in_memory().await;
    hub.write(&["first"]).await;
    let sql = format!(
        "INSERT INTO tellwire.records SELECT journal, 1 + n, time + n, \
            upto + n * octet_length(message), written + n, format, message \
            FROM tellwire.records, generate_series(1, {TURNS}) n; \
        INSERT INTO tellwire.runs SELECT journal, repeat((n % 2)::text, 32), nth, nth, 1 + n - nth \
            FROM tellwire.parts, generate_series(1, {TURNS}) n, \
            LATERAL (SELECT (n + 1) / 2 AS nth) it; \
        INSERT INTO tellwire.runs SELECT journal, id, 1, 1, 0 FROM tellwire.parts; \
        UPDATE tellwire.parts it SET last = 1, time = record.written, covered = 1 + {TURNS} \
            FROM tellwire.records record WHERE record.number = 1; \
        INSERT INTO tellwire.parts SELECT journal, repeat(((1 + number) % 2)::text, 32), \
            {TURNS} / 2, written \
            FROM tellwire.records WHERE number >= {TURNS}; \
        INSERT INTO tellwire.records SELECT -other, n, n, n, n, 1, '' \
            FROM generate_series(1, 1000) other, generate_series(1, 20) n; ANALYZE"
    );
    crate::store_fixtures::server().unwrap().run(&url, &sql).unwrap();
    assert_eq!(site.sync(&hub).await.received, 1 + TURNS);
    assert_eq!(site.sync(&hub).await.received, 0);
}

/// A randomized test in which sites write, sync with random peers, are copied or restored, and have
/// syncs interrupted. In the end, all sites must have the same records, in causal order.
#[tokio::test]
async fn random_scenarios_converge() {
    for seed in 0..SEEDS {
        let mut simulation = Simulation::new(seed);
        simulation.run().await;
        simulation.check(&format!("seed {seed}")).await;
    }
}

/// Every second site uses a database instead of a file.
#[cfg(all(feature = "postgres", unix))]
#[tokio::test]
async fn random_scenarios_with_files_and_databases_converge() {
    if crate::store_fixtures::server().is_none() {
        return;
    }
    let env_or =
        |name, default| std::env::var(name).map_or(default, |value| value.parse().unwrap());
    let first = env_or("TELLWIRE_SEED", 100);
    for seed in first..first + env_or("TELLWIRE_ROUNDS", 1) {
        let mut simulation = Simulation::new(seed);
        simulation.databases.extend([1, 3].map(|site| site.to_string()));
        simulation.run().await;
        simulation.check(&format!("seed {seed}")).await;
    }
}

/// A set of simulated sites. Each site has a file or database named after its index, and possibly a
/// backup.
struct Simulation {
    random: fastrand::Rng,
    folder: tempfile::TempDir,
    /// The names of the sites and backups stored in a database.
    databases: BTreeSet<String>,
    sites: Vec<Site>,
    seen: Predecessors,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let random = fastrand::Rng::with_seed(seed);
        let folder = tempfile::tempdir().unwrap();
        Self {
            random,
            folder,
            databases: BTreeSet::new(),
            sites: Vec::new(),
            seen: Predecessors::new(),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    async fn open(&self, name: &str) -> Site {
        #[cfg(all(feature = "postgres", unix))]
        if self.databases.contains(name) {
            return Site::new(&Store::connect(&self.database(name)).await.unwrap()).await;
        }
        Site::from_file(&self.path(name)).await
    }

    /// Returns the URL of a database, creating the database if necessary.
    #[cfg(all(feature = "postgres", unix))]
    fn database(&self, name: &str) -> String {
        let server = crate::store_fixtures::server().unwrap();
        let name = self.database_name(name);
        let admin_url = server.url("postgres", "postgres");
        let known = format!("SELECT count(*) FROM pg_database WHERE datname = '{name}'");
        if server.run(&admin_url, &known).unwrap() == "0" {
            server.run(&admin_url, &format!("CREATE DATABASE \"{name}\"")).unwrap();
        }
        server.url("postgres", &name)
    }

    /// Returns a database name unique to this simulation, because all simulations share the server.
    #[cfg(all(feature = "postgres", unix))]
    fn database_name(&self, name: &str) -> String {
        let folder = self.folder.path().file_name().unwrap().to_str().unwrap();
        format!("{folder}-{}", name.replace(' ', "-"))
    }

    async fn run(&mut self) {
        for index in 0..4 {
            self.sites.push(self.open(&index.to_string()).await);
        }
        for number in 0..60 {
            let index = self.random.usize(..self.sites.len());
            let other = self.random.usize(..self.sites.len());
            let text = format!("{number} of {index}");
            let max_bytes = self.random.u64(700..3_000);
            let site = &self.sites[index];
            let peer = self.sites[other].node.address();
            let sync = || site.visits.sync(&peer);
            match self.random.u8(..20) {
                0..8 => site.write_tracked(text, &mut self.seen).await,
                8..12 => drop(sync().max_bytes(max_bytes).await),
                // Write during a sync, at either side of the sync or at a third site.
                12..16 => {
                    let writer = &self.sites[self.random.usize(..self.sites.len())];
                    let write = writer.write_tracked(text, &mut self.seen);
                    drop(tokio::join!(sync().into_future(), write).0);
                }
                16 => {
                    let timeout = Duration::from_micros(self.random.u64(..5_000));
                    drop(tokio::time::timeout(timeout, sync()).await);
                }
                17 => self.copy(index, &format!("backup of {index}")).await,
                18 => self.restore(index).await,
                _ if self.sites.len() < 7 => {
                    let new = self.sites.len();
                    self.copy(index, &new.to_string()).await;
                    self.sites.push(self.open(&new.to_string()).await);
                }
                _ => {}
            }
        }
    }

    /// Closes a site, copies its store to `to`, and reopens the site.
    async fn copy(&mut self, index: usize, to: &str) {
        self.close(index).await;
        self.copy_store(&index.to_string(), to).await;
        self.sites.insert(index, self.open(&index.to_string()).await);
    }

    /// Restores the backup of a site, if a backup exists. Records that no other site has are lost,
    /// along with their causal dependencies.
    async fn restore(&mut self, index: usize) {
        let backup = format!("backup of {index}");
        if self.path(&backup).exists() || self.databases.contains(&backup) {
            self.close(index).await;
            self.copy_store(&backup, &index.to_string()).await;
            self.sites.insert(index, self.open(&index.to_string()).await);
        }
    }

    /// Replaces the file or database `to` with a copy of `from`.
    async fn copy_store(&mut self, from: &str, to: &str) {
        if !self.databases.contains(from) {
            fs::copy(self.path(from), self.path(to)).unwrap();
            return;
        }
        self.databases.insert(to.to_owned());
        #[cfg(all(feature = "postgres", unix))]
        {
            let server = crate::store_fixtures::server().unwrap();
            let from = self.database_name(from);
            let to = self.database_name(to);
            let run = |sql: String| server.run(&server.url("postgres", "postgres"), &sql);
            // The server refuses these statements while either database has connections.
            crate::common::until("the connections to end", || {
                run(format!("DROP DATABASE IF EXISTS \"{to}\"")).is_ok()
                    && run(format!("CREATE DATABASE \"{to}\" TEMPLATE \"{from}\"")).is_ok()
            })
            .await;
        }
    }

    async fn close(&mut self, index: usize) {
        drop(self.sites.remove(index));
        let name = index.to_string();
        if !self.databases.contains(&name) {
            drop(open(&self.path(&name)).await);
        }
    }

    async fn check(&self, label: &str) {
        for _ in 0..2 {
            for site in &self.sites[1..] {
                site.sync(&self.sites[0]).await;
            }
        }
        let all = self.sites[0].sorted().await;
        for site in &self.sites {
            assert_eq!(site.sorted().await, all, "{label}");
            site.check_order(&self.seen, label).await;
        }
    }
}

#[tokio::test]
async fn fold_resumes_from_snapshot() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    let node = Net::Tcp.builder().settings(Settings::local()).start().await.unwrap();
    for round in 1..=3_u64 {
        let store = open(&path).await;
        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        numbers.append_all(&vec![u64::MAX; 10_000]).await.unwrap();
        let mut steps = 0;
        let mut count = numbers.fold("count", 0_u64, |count, _| {
            *count += 1;
            steps += 1;
        });
        assert_eq!(count.state().await, Ok(&(10_000 * round)));
        assert_eq!(count.state().await, Ok(&(10_000 * round)));
        drop(count);
        assert_eq!(steps, 10_000, "in round {round}");
    }
}

/// The number of random scenarios to run.
const SEEDS: u64 = 8;

#[tokio::test]
async fn both_nodes_log_records_deleted_before_sync() {
    for hub_initiates in [false, true] {
        on_each_store(async |store| {
            let site = Site::new(&store).await;
            let hub = Site::in_memory().await;
            let log = Log::start();
            let (initiator, other) = if hub_initiates { (&hub, &site) } else { (&site, &hub) };
            site.write(&["a1", "a2"]).await;
            initiator.sync(other).await;
            site.write(&["a3", "a4", "a5", "a6"]).await;
            site.keep_last().await;
            for _ in 0..2 {
                initiator.sync(other).await;
            }
            let text = log.text();
            for fields in ["missed_by_peer=3 missed_locally=0", "missed_by_peer=0 missed_locally=3"]
            {
                assert_eq!(text.matches(fields).count(), 1, "{text}");
            }
        })
        .await;
    }
}

#[tokio::test]
async fn deleted_last_records_of_writer_are_logged_once() {
    for hub_initiates in [false, true] {
        let site = Site::in_memory().await;
        let hub = Site::in_memory().await;
        let third = Site::in_memory().await;
        let log = Log::start();
        site.write(&["a1", "a2"]).await;
        third.write(&["b1"]).await;
        site.sync(&third).await;
        site.keep_last().await;
        let (initiator, other) = if hub_initiates { (&hub, &site) } else { (&site, &hub) };
        for _ in 0..2 {
            initiator.sync(other).await;
        }
        let fields = if hub_initiates { "missed_locally=2" } else { "missed_by_peer=2" };
        assert_eq!(log.text().matches(fields).count(), 1, "{}", log.text());
    }
}
