//! Golden file tests: stores written by a released version must open with all their contents.
//!
//! If `WRITE_GOLDEN` is set, each test writes its golden file first. Never replace the file of a
//! released format; add a new file instead.

use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use tellwire::Node;
use tellwire::Store;
use tellwire::entity::Entities;
use tellwire::node::Context;

use crate::common::{LONG, Net, within};

/// The keys of the stored entities, each with its state.
const SUMS: [(&str, u64); 4] = [("ada", 1), ("Łukasz", 20), ("back\\slash", 300), ("nul\0", 4_000)];

async fn host(store: &Store) -> (Node, Entities) {
    let node = Net::Tcp.builder().start().await.unwrap();
    node.cluster().join([node.address()]).await.unwrap();
    let add = async |sum: &mut u64, number: u64, cx: &mut Context| {
        *sum += number;
        cx.reply(sum)
    };
    let entities = node.entities_with("sum", 0_u64, add).shards(16).persist_in(store).remembered();
    let entities = entities.start().unwrap();
    (node, entities)
}

async fn add(node: &Node, key: &str, number: u64) -> u64 {
    node.entity("sum", key).ask::<u64, u64>(&number, LONG).await.unwrap()
}

async fn write_states(store: &Store) {
    let (node, _entities) = host(store).await;
    for (key, sum) in SUMS {
        add(&node, key, sum).await;
    }
    node.shutdown(LONG).await;
}

/// Checks that every stored entity is listed, has its state, and can be written.
async fn check_states(store: &Store) {
    let (node, entities) = host(store).await;
    let all_active = async {
        while entities.local_count() < SUMS.len() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    within("the remembered entities", all_active).await;
    for (key, sum) in SUMS {
        // The stored epochs may be ahead of this machine's clock. The host then learns them from a
        // refusal and reopens its shards.
        let entity = node.entity("sum", key);
        within("a read", async { while entity.ask::<u64, u64>(&0, LONG).await.is_err() {} }).await;
        assert_eq!(add(&node, key, 1).await, sum + 1, "{key:?}");
    }
    node.shutdown(LONG).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn golden_file_with_entity_states_opens_intact() {
    let golden = Path::new("tests/golden/store-2-entities.lz4");
    let folder = tempfile::tempdir().unwrap();
    if env::var_os("WRITE_GOLDEN").is_some() {
        let path = folder.path().join("new");
        write_states(&Store::open(&path).unwrap()).await;
        drop(crate::store::open(&path).await);
        fs::write(golden, lz4_flex::compress_prepend_size(&fs::read(path).unwrap())).unwrap();
    }
    let path = folder.path().join("store");
    let packed = fs::read(golden).unwrap();
    fs::write(&path, lz4_flex::decompress_size_prepended(&packed).unwrap()).unwrap();
    check_states(&Store::open(&path).unwrap()).await;
}

#[cfg(all(feature = "postgres", unix))]
mod postgres {
    use std::process::Command;

    use tellwire::lease::{Lease, Taken};
    use tellwire::testkit::Postgres;
    use tokio::sync::mpsc;

    use super::*;
    use crate::store_fixtures::server;

    const GOLDEN: &str = "tests/golden/postgres-2.sql";
    const CENTURY: Duration = Duration::from_secs(100 * 365 * 86_400);

    /// Writes five records, a snapshot, a follower with record 3 parked, a lease, and the entity
    /// states.
    async fn fill(url: &str) {
        let store = Store::connect(url).await.unwrap();
        let node = Net::Tcp.builder().start().await.unwrap();
        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        numbers.append_all(&[10, 20, 30, 40, 50]).await.unwrap();
        numbers
            .fold("bincode:tellwire.v1.u64", 0_u64, |sum, record| *sum += record.message)
            .state()
            .await
            .unwrap();
        let read = async |number: u64, _: &mut Context| {
            if number == 30 { Err("unknown") } else { Ok(()) }
        };
        node.spawn("/user/reader", read).unwrap();
        node.group("readers").join("/user/reader").unwrap();
        let follower = numbers.share(&node.group("readers")).max_attempts(1).start().unwrap();
        assert!(within("the follower", follower.when_confirmed(5)).await);
        store.leases().take("leader", "ada", CENTURY).await.unwrap();
        node.shutdown(LONG).await;
        write_states(&store).await;
    }

    /// Returns a dump of the database as plain SQL, without comments and `psql` commands.
    fn dump(server: &Postgres, url: &str) -> String {
        let programs = server.run(url, "SELECT setting FROM pg_config WHERE name = 'BINDIR'");
        let mut pg_dump = Command::new(Path::new(&programs.unwrap()).join("pg_dump"));
        let output = pg_dump.args(["--no-owner", "--inserts", url]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let sql = String::from_utf8(output.stdout).unwrap();
        let is_sql = |line: &&str| !(line.is_empty() || line.starts_with(['\\', '-']));
        sql.lines().filter(is_sql).flat_map(|line| [line, "\n"]).collect()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn golden_database_of_version_2_opens_intact() {
        let Some(server) = server() else { return };
        if env::var_os("WRITE_GOLDEN").is_some() {
            let url = server.database().unwrap();
            fill(&url).await;
            fs::write(GOLDEN, dump(server, &url)).unwrap();
        }
        let url = server.database().unwrap();
        server.run(&url, &fs::read_to_string(GOLDEN).unwrap()).unwrap();
        let store = Store::connect(&url).await.unwrap();
        let node = Net::Tcp.builder().start().await.unwrap();

        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        let mut records = numbers.records(1);
        for number in 1..=5 {
            let record = records.next().await.unwrap().unwrap();
            assert_eq!((record.number, record.message), (number, 10 * number));
        }
        assert_eq!(numbers.append(&60).await, Ok(6));

        // Only the record after the snapshot is folded with the new function.
        let mut fold =
            numbers.fold("sum", 0_u64, |sum, _| *sum += 1).adopt("bincode:tellwire.v1.u64");
        assert_eq!(fold.state().await, Ok(&151));

        let parked = numbers.parked().await.unwrap();
        let parked: Vec<_> =
            parked.iter().map(|record| (&*record.follower, record.message, &*record.why)).collect();
        assert_eq!(parked, [("group readers", Some(30), "unknown")]);

        let (sender, mut received) = mpsc::unbounded_channel();
        let forward = async |sender: &mut mpsc::UnboundedSender<u64>,
                             number: u64,
                             _: &mut Context| { sender.send(number) };
        node.spawn_with("/user/reader", sender, forward).unwrap();
        node.group("readers").join("/user/reader").unwrap();
        // The expiry time of the follower's stored lease may be ahead of this machine's clock.
        let expire = "UPDATE tellwire.leases SET until = '-infinity' WHERE name LIKE 'follow/%'";
        server.run(&url, expire).unwrap();
        let _follower = numbers.share(&node.group("readers")).start().unwrap();
        assert_eq!(within("the first unconfirmed record", received.recv()).await, Some(60));

        let stored = server.run(&url, "SELECT number FROM tellwire.leases WHERE name = 'leader'");
        let number = stored.unwrap().parse().unwrap();
        let leases = store.leases();
        let held = Taken::Others { holder: "ada".to_owned() };
        assert_eq!(leases.take("leader", "bob", CENTURY).await, Ok(held));
        assert_eq!(leases.take("leader", "ada", CENTURY).await, Ok(Taken::Yours { number }));

        check_states(&store).await;
        // Released versions refuse to start on a higher schema version.
        let version = server.run(&url, "SELECT value FROM tellwire.about WHERE name = 'version'");
        assert_eq!(version.unwrap(), "2");
    }
}
