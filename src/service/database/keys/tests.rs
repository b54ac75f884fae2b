//! Keys during outages and after the deletion of rows.

#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod joins;
mod random;

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::JoinSet;

use super::table::MAX_REVOKED;
use super::vouching::{KeyQuery, SERVICE_PATH};
use super::*;
use crate::codec::encode;
use crate::node::RemoteRef;
use crate::store::directory::STALE_AFTER;
use crate::testkit::{DatabaseConnection, SimulatedDatabase};

const SECOND: Duration = Duration::from_secs(1);

/// A process without links, which stops when it is dropped.
struct Process {
    keys: Arc<KnownKeys>,
    connection: DatabaseConnection,
    entry: Entry,
    neighbor: Arc<Neighbor>,
    is_renewing: Arc<AtomicBool>,
    tasks: JoinSet<()>,
}

/// At most one member, which answers without a link.
#[derive(Default)]
struct Neighbor(Mutex<Option<Arc<KnownKeys>>>);

#[async_trait]
impl Members for Neighbor {
    async fn ask(&self, keys: &[Key]) -> KeyVerdicts {
        let member = self.0.lock().clone();
        match member {
            Some(member) => member.judge(keys).await,
            None => KeyVerdicts::unknown(keys),
        }
    }
}

impl Process {
    /// Starts a process, which is a client if its name begins with `client`.
    async fn start(database: &SimulatedDatabase, name: &str, neighbor: Option<&Self>) -> Self {
        let connection = database.connect();
        let directory = connection.store().session().directory().unwrap();
        let entry = Entry {
            key: name.into(),
            system: "Shop".to_owned(),
            address: format!("tls://Shop@{name}:1"),
            cluster: None,
            is_client: name.starts_with("client"),
            is_recent: true,
        };
        let keys = Arc::new(KnownKeys::new(directory, "Shop"));
        let (is_renewing, tasks) = (Arc::default(), JoinSet::new());
        let mut process =
            Self { keys, connection, entry, neighbor: Arc::default(), is_renewing, tasks };
        process.set_neighbor(neighbor);
        process.renew().await;
        let keys = Arc::clone(&process.keys);
        let own = process.entry.clone();
        let neighbor = Arc::clone(&process.neighbor);
        let is_renewing = Arc::clone(&process.is_renewing);
        process.tasks.spawn(async move {
            let renewals = async {
                loop {
                    sleep(RENEW_INTERVAL).await;
                    if is_renewing.load(Ordering::Relaxed) {
                        drop(timeout(REQUEST_TIMEOUT, keys.directory.renew(own.clone())).await);
                    }
                }
            };
            tokio::join!(biased; renewals, keys.run(&own, &*neighbor));
        });
        process
    }

    /// Starts a process that writes its row only once, as if it had then lost the database.
    async fn silent(database: &SimulatedDatabase, name: &str) -> Self {
        let process = Self::start(database, name, None).await;
        process.stop_renewing();
        process
    }

    fn set_neighbor(&self, neighbor: Option<&Self>) {
        *self.neighbor.0.lock() = neighbor.map(|member| Arc::clone(&member.keys));
    }

    /// Writes the row now, and periodically from now on.
    async fn renew(&self) {
        self.keys.directory.renew(self.entry.clone()).await.unwrap();
        self.is_renewing.store(true, Ordering::Relaxed);
    }

    fn stop_renewing(&self) {
        self.is_renewing.store(false, Ordering::Relaxed);
    }

    async fn delete_row(&self) {
        self.stop_renewing();
        self.keys.directory.remove(self.entry.key.clone()).await.unwrap();
    }

    async fn identify(&self, peer: &Self) -> Result<PeerCertificate, LinkErrorKind> {
        Arc::clone(&self.keys).identify(peer.entry.key.clone()).await.map_err(|error| error.kind())
    }
}

/// Checks a key every second, as an open link does, and returns whether it stays valid.
async fn stays_valid(link: &PeerCertificate, seconds: u64) -> bool {
    for _ in 0..seconds {
        sleep(SECOND).await;
        if (link.revalidate)().is_some() {
            return false;
        }
    }
    true
}

#[tokio::test(start_paused = true)]
async fn members_and_clients_know_each_other_before_an_outage() {
    let database = SimulatedDatabase::new();
    let early = Process::start(&database, "client-1", None).await;
    sleep(SECOND).await;
    let member = Process::start(&database, "ada", None).await;
    sleep(SECOND).await;
    let late = Process::start(&database, "client-2", None).await;
    sleep(RENEW_INTERVAL).await;
    for process in [&early, &member, &late] {
        process.connection.cut();
    }
    sleep(600 * SECOND).await;
    assert_eq!(early.identify(&member).await.unwrap().names, ["ada"]);
    assert!(member.identify(&late).await.unwrap().is_client_only);
}

#[tokio::test(start_paused = true)]
async fn key_is_revoked_once_its_row_stays_absent() {
    let database = SimulatedDatabase::new();
    let member = Process::start(&database, "ada", None).await;
    for name in ["bob", "client"] {
        let evicted = Process::start(&database, name, None).await;
        let link = member.identify(&evicted).await.unwrap();
        evicted.delete_row().await;
        assert!(stays_valid(&link, 29).await);
        assert!(!stays_valid(&link, 7).await);
        assert_eq!(member.identify(&evicted).await.err(), Some(LinkErrorKind::Authentication));
        evicted.renew().await;
        assert!(member.identify(&evicted).await.is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn old_row_admits_only_a_key_for_which_a_member_vouches() {
    for name in ["bob", "client"] {
        let database = SimulatedDatabase::new();
        let silent = Process::silent(&database, name).await;
        let witness = Process::start(&database, "ada", None).await;
        sleep(30 * SECOND).await;

        // After a restore, no process knows the key.
        let first = Process::start(&database, "cy", None).await;
        let second = Process::start(&database, "dee", Some(&first)).await;
        for process in [&first, &second] {
            assert_eq!(process.identify(&silent).await.err(), Some(LinkErrorKind::Other));
        }

        let newcomer = Process::start(&database, "eve", Some(&witness)).await;
        assert!(stays_valid(&newcomer.identify(&silent).await.unwrap(), 600).await);

        silent.renew().await;
        sleep(RENEW_INTERVAL + SECOND).await;
        first.connection.cut();
        assert!(first.identify(&silent).await.is_ok(), "the listing has introduced the key");
    }
}

#[tokio::test(start_paused = true)]
async fn outages_and_wiped_tables_revoke_nothing() {
    let database = SimulatedDatabase::new();
    let member = Process::start(&database, "ada", None).await;
    let peer = Process::start(&database, "bob", None).await;
    let link = member.identify(&peer).await.unwrap();
    peer.delete_row().await;
    assert!(stays_valid(&link, 25).await);
    member.connection.cut();
    assert!(stays_valid(&link, 600).await);
    member.connection.restore();
    assert!(stays_valid(&link, 25).await, "an outage restarts the count");
    member.delete_row().await;
    assert!(stays_valid(&link, 600).await, "nobody can write to the table");
    member.renew().await;
    assert!(stays_valid(&link, 25).await);
    peer.renew().await;
    assert!(stays_valid(&link, 600).await);
}

#[tokio::test(start_paused = true)]
async fn vouched_key_is_revoked_without_the_database() {
    let database = SimulatedDatabase::new();
    let voucher = Process::start(&database, "ada", None).await;
    let member = Process::start(&database, "bob", Some(&voucher)).await;
    member.connection.cut();
    let client = Process::silent(&database, "client").await;
    let link = member.identify(&client).await.unwrap();
    assert!(link.is_client_only && link.names.is_empty());
    assert!(stays_valid(&link, 600).await);
    client.delete_row().await;
    assert!(!stays_valid(&link, 42).await);
    assert_eq!(member.identify(&client).await.err(), Some(LinkErrorKind::Authentication));
    voucher.connection.cut();
    assert_eq!(member.identify(&client).await.err(), Some(LinkErrorKind::Other));
}

#[tokio::test(start_paused = true)]
async fn key_without_a_link_is_revoked_without_the_database() {
    let database = SimulatedDatabase::new();
    let witness = Process::start(&database, "ada", None).await;
    let member = Process::start(&database, "bob", Some(&witness)).await;
    let client = Process::start(&database, "client", None).await;
    sleep(RENEW_INTERVAL + SECOND).await;
    member.connection.cut();
    client.delete_row().await;
    sleep(60 * SECOND).await;
    assert_eq!(member.identify(&client).await.err(), Some(LinkErrorKind::Authentication));
}

/// One member sees a revocation, while the other is isolated until a backup has been restored.
#[tokio::test(start_paused = true)]
async fn member_that_missed_a_revocation_neither_spreads_nor_keeps_the_key() {
    for (name, is_linked) in [("cy", false), ("cy", true), ("client", false), ("client", true)] {
        let database = SimulatedDatabase::new();
        let revoked = Process::start(&database, name, None).await;
        let silent = Process::silent(&database, "dee").await;
        let isolated = Process::start(&database, "bob", None).await;
        let witness = Process::start(&database, "ada", Some(&isolated)).await;
        sleep(RENEW_INTERVAL + SECOND).await;
        let backup = database.server.checkpoint().unwrap();
        if is_linked {
            let link = isolated.identify(&revoked).await.unwrap();
            tokio::spawn(async move { stays_valid(&link, u64::MAX).await });
        }
        isolated.connection.cut();
        revoked.delete_row().await;
        sleep(60 * SECOND).await;
        database.server.revert_to(backup).unwrap();

        assert!(witness.identify(&revoked).await.is_err(), "{name}, before the reconnection");
        isolated.connection.restore();
        for _ in 0..90 {
            sleep(SECOND).await;
            assert!(witness.identify(&revoked).await.is_err(), "{name}, after the reconnection");
        }
        isolated.set_neighbor(Some(&witness));
        sleep(45 * SECOND).await;
        for member in [&witness, &isolated] {
            assert!(member.identify(&revoked).await.is_err(), "{name}, after the partition");
            assert!(member.identify(&silent).await.is_ok(), "only the deleted key is revoked");
        }
        revoked.renew().await;
        for member in [&witness, &isolated] {
            assert!(member.identify(&revoked).await.is_ok(), "a renewal ends the revocation");
        }
    }
}

/// After the restore, neither the database nor any running process knows of the revocation.
#[tokio::test(start_paused = true)]
async fn restored_key_expires_although_every_witness_has_stopped() {
    for (name, has_database) in [("cy", true), ("cy", false), ("client", true), ("client", false)] {
        let database = SimulatedDatabase::new();
        let revoked = Process::start(&database, name, None).await;
        let isolated = Process::start(&database, "bob", None).await;
        let witness = Process::start(&database, "ada", None).await;
        let link = isolated.identify(&revoked).await.unwrap();
        let backup = database.server.checkpoint().unwrap();
        isolated.connection.cut();
        revoked.delete_row().await;
        sleep(60 * SECOND).await;
        assert!(witness.identify(&revoked).await.is_err());
        drop(witness);
        database.server.revert_to(backup).unwrap();

        if has_database {
            isolated.connection.restore();
        }
        let successor = Process::start(&database, "dee", Some(&isolated)).await;
        isolated.set_neighbor(Some(&successor));
        assert!(!stays_valid(&link, 620).await, "{name}, database: {has_database}");
        for member in [&isolated, &successor] {
            assert!(member.identify(&revoked).await.is_err(), "{name}, database: {has_database}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn key_without_a_row_expires_although_short_outages_restart_the_count() {
    let database = SimulatedDatabase::new();
    let member = Process::start(&database, "ada", None).await;
    let revoked = Process::start(&database, "bob", None).await;
    member.identify(&revoked).await.unwrap();
    revoked.delete_row().await;
    for _ in 0..40 {
        sleep(20 * SECOND).await;
        member.connection.cut();
        sleep(12 * SECOND).await;
        member.connection.restore();
    }
    assert!(member.identify(&revoked).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn key_does_not_expire_while_nobody_can_renew_a_row() {
    let database = SimulatedDatabase::new();
    let member = Process::silent(&database, "ada").await;
    let peer = Process::silent(&database, "bob").await;
    let link = member.identify(&peer).await.unwrap();
    member.connection.cut();
    assert!(stays_valid(&link, 60).await);
    member.connection.restore();
    assert!(stays_valid(&link, 1_200).await);
}

#[tokio::test(start_paused = true)]
async fn process_that_still_lacks_the_database_after_an_outage_has_ten_minutes() {
    for name in ["cy", "client"] {
        let database = SimulatedDatabase::new();
        let silent = Process::silent(&database, name).await;
        let first = Process::start(&database, "ada", None).await;
        let second = Process::start(&database, "bob", Some(&first)).await;
        first.set_neighbor(Some(&second));
        let link = first.identify(&silent).await.unwrap();
        sleep(SECOND).await;
        first.connection.cut();
        second.connection.cut();
        assert!(stays_valid(&link, 1_200).await);
        first.connection.restore();
        second.connection.restore();
        assert!(first.keys.table.lock().expiring().is_empty());
        assert!(stays_valid(&link, 120).await);
        assert_eq!(first.keys.table.lock().expiring(), [silent.entry.address.as_str()]);
        let newcomer = Process::start(&database, "eve", Some(&second)).await;
        let later_link = newcomer.identify(&silent).await.unwrap();
        assert!(stays_valid(&later_link, 470).await);
        assert!(!stays_valid(&later_link, 30).await, "a newcomer does not extend the time");
        silent.renew().await;
        for member in [&first, &second, &newcomer] {
            assert!(member.identify(&silent).await.is_ok(), "a renewal brings the key back");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn linked_client_keeps_its_row_without_the_database() {
    let database = SimulatedDatabase::new();
    let member = Process::start(&database, "ada", None).await;
    let linked = Process::silent(&database, "client-1").await;
    let dead = Process::silent(&database, "client-2").await;
    let link = member.identify(&linked).await.unwrap();
    assert!(stays_valid(&link, 2 * STALE_AFTER.as_secs()).await);
    member.keys.directory.remove_stale("Shop", Vec::new()).await.unwrap();
    assert!(stays_valid(&link, 60).await);
    assert_eq!(member.identify(&dead).await.err(), Some(LinkErrorKind::Authentication));
}

#[tokio::test(start_paused = true)]
async fn only_a_recent_row_of_a_node_makes_it_a_voucher_for_a_joining_node() {
    let database = SimulatedDatabase::new();
    let silent = Process::silent(&database, "bob").await;
    let witness = Process::start(&database, "ada", None).await;
    let revoked = Process::start(&database, "cy", None).await;
    let _client = Process::start(&database, "client", None).await;
    sleep(30 * SECOND).await;
    let joiner = Process::start(&database, "dee", Some(&witness)).await;
    joiner.identify(&silent).await.unwrap();
    let hosts = || {
        let nodes = joiner.keys.table.lock().recent_nodes();
        let mut hosts = Vec::from_iter(nodes.iter().map(|node| node.host().to_owned()));
        hosts.sort();
        hosts
    };
    sleep(SECOND).await;
    assert_eq!(hosts(), ["ada", "cy", "dee"]);

    let backup = database.server.checkpoint().unwrap();
    revoked.delete_row().await;
    sleep(RENEW_INTERVAL + SECOND).await;
    assert_eq!(hosts(), ["ada", "dee"]);
    sleep(30 * SECOND).await;
    database.server.revert_to(backup).unwrap();
    sleep(3 * RENEW_INTERVAL).await;
    assert_eq!(hosts(), ["ada", "dee"]);

    joiner.connection.cut();
    sleep(16 * SECOND).await;
    assert!(hosts().is_empty());
}

#[tokio::test]
async fn only_members_vouch_and_oversized_queries_are_refused() {
    let database = SimulatedDatabase::new();
    let connection = database.connect();
    let member = Node::builder("Shop").listen("127.0.0.1:0").start_in(connection.store());
    let member = member.await.unwrap();
    member.cluster().when_up().await.unwrap();
    let client = Node::builder("Shop").client().start_in(connection.store()).await.unwrap();
    while LinkedMembers::new(&client).vouchers() != [member.unique_address()] {
        sleep(SECOND / 100).await;
    }
    assert!(LinkedMembers::new(&member).vouchers().is_empty());
    let service = RemoteRef::to_service(client.core(), SERVICE_PATH, &member.address()).unwrap();
    for (count, bytes, expected) in [(64, 44, 64), (65, 44, 0), (1, 65, 0)] {
        let query = KeyQuery(vec![vec![0; bytes]; count]);
        let answer = service.ask::<_, KeyVerdicts>(&query, 60 * SECOND).await.unwrap();
        assert_eq!(answer.verdicts.len(), expected);
    }
}

#[test]
fn wire_format_is_stable() {
    let owner = Owner { address: "a".to_owned(), is_client: true };
    let remembered = Verdict::Remembered { owner: owner.clone(), doubts: 9 };
    let verdicts = vec![Verdict::Unknown, remembered, Verdict::Listed(owner), Verdict::Absent];
    let mut bytes = Vec::new();
    encode(&KeyQuery(vec![vec![7]]), &mut bytes).unwrap();
    encode(&KeyVerdicts { verdicts, has_database: true }, &mut bytes).unwrap();
    assert_eq!(bytes, b"\x01\x01\x07\x04\0\x01\x01a\x01\x09\x02\x01a\x01\x03\x01");
}

#[test]
fn only_the_latest_revocations_are_remembered() {
    let mut table = KeyTable::default();
    let key = |number: u64| number.to_be_bytes();
    for numbers in [0..1, 1..MAX_REVOKED + 1] {
        for number in numbers {
            let owner = Owner { address: "tls://Shop@ada:1".to_owned(), is_client: false };
            table.insert(&key(number), owner, 0);
        }
        for _ in 0..7 {
            table.count_absences(|_| true);
        }
    }
    assert!(!table.is_revoked(&key(0)));
    assert!((1..=MAX_REVOKED).all(|number| table.is_revoked(&key(number))));
}
