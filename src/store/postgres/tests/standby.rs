//! Tests that no write is acknowledged before the synchronous standby has the write.
#![expect(clippy::unwrap_used, reason = "a panic in a helper fails the test")]

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Command;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{append, merge};
use crate::lease::Lease;
use crate::store::{Outcome, Store, Version, WriteOp, fork_part_id};
use crate::testkit::Postgres;

/// A primary and its synchronous standby.
struct Pair {
    primary: Postgres,
    standby: Postgres,
}

impl Pair {
    fn start() -> Option<Self> {
        let pair =
            Self { primary: Postgres::start().unwrap()?, standby: Postgres::start().unwrap()? };
        let data = folder(&pair.standby).join("data");
        pair.standby.crash().unwrap();
        fs::rename(&data, folder(&pair.standby).join("unused")).unwrap();
        let rules = "local all all trust\nlocal replication all trust\n";
        fs::write(folder(&pair.primary).join("data/pg_hba.conf"), rules).unwrap();
        sql(&pair.primary, "SELECT pg_reload_conf()");
        let programs = sql(&pair.primary, "SELECT setting FROM pg_config WHERE name = 'BINDIR'");
        let owner = fs::metadata(folder(&pair.standby)).unwrap();
        let mut backup = Command::new(Path::new(&programs).join("pg_basebackup"));
        backup.uid(owner.uid()).gid(owner.gid()).current_dir(folder(&pair.standby));
        backup.args(["-R", "-N", "-c", "fast", "-d", &url(&pair.primary), "-D", "data"]);
        let output = backup.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        pair.standby.start_again().unwrap();
        sql(&pair.primary, "ALTER SYSTEM SET synchronous_standby_names = '*'");
        sql(&pair.primary, "SELECT pg_reload_conf()");
        Some(pair)
    }

    /// Runs `call` while the standby is down, and interrupts the wait of its commit with the SQL
    /// function `interrupt`. The call must not finish before the standby is back.
    async fn run_interrupted<T>(
        &self,
        name: &str,
        interrupt: &str,
        call: impl Future<Output = T>,
    ) -> T {
        let standbys = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'";
        self.poll_until(standbys, |count| count == "1").await;
        self.standby.crash().unwrap();
        self.poll_until(standbys, |count| count == "0").await;
        let retry_waits = async {
            let waiting = "SELECT backend_xid FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
            let first = self.poll_until(waiting, |xid| !xid.is_empty()).await;
            sql(&self.primary, &waiting.replace("backend_xid", &format!("{interrupt}(pid)")));
            self.poll_until(waiting, |xid| !xid.is_empty() && xid != first).await;
        };
        let mut call = pin!(call);
        tokio::select! { biased;
            _ = &mut call => panic!("{name} was acknowledged without the standby"),
            () = retry_waits => {}
        }
        self.standby.start_again().unwrap();
        call.await
    }

    async fn poll_until(&self, query: &str, is_done: impl Fn(&str) -> bool) -> String {
        let poll = async {
            loop {
                sleep(Duration::from_millis(20)).await;
                let result = sql(&self.primary, query);
                if is_done(&result) {
                    return result;
                }
            }
        };
        timeout(Duration::from_secs(60), poll).await.expect(query)
    }

    /// Replaces the primary with the standby, and returns the result of `query` there.
    fn promote(&self, query: &str) -> String {
        self.primary.crash().unwrap();
        assert_eq!(sql(&self.standby, "SELECT pg_promote()"), "t");
        sql(&self.standby, query)
    }
}

fn folder(server: &Postgres) -> PathBuf {
    server.socket().parent().unwrap().to_owned()
}

fn url(server: &Postgres) -> String {
    server.url("postgres", "postgres")
}

fn sql(server: &Postgres, sql: &str) -> String {
    server.run(&url(server), sql).unwrap()
}

async fn assert_calls_wait_for_standby(interrupt: &str) {
    let Some(pair) = Pair::start() else { return };
    // Without the store's override, no commit would wait at all.
    sql(&pair.primary, "ALTER ROLE postgres SET synchronous_commit = local");
    let store = Store::connect(&url(&pair.primary)).await.unwrap();
    store.write(vec![append("numbers")]).await.unwrap();

    let appended = pair.run_interrupted("append", interrupt, store.write(vec![append("numbers")]));
    assert_eq!(appended.await, Ok(Outcome::Written(2)));

    let kind = "carts".into();
    let key = "ada".into();
    pair.run_interrupted("claim", interrupt, store.begin_epoch(&kind, 3, 7)).await.unwrap();
    let state = Some(("bincode:cart".to_owned(), vec![9]));
    let write = store.write_entity(&kind, 3, 7, &key, Version::NONE, state);
    let version = Version::of("bincode:cart", &[9]);
    assert_eq!(pair.run_interrupted("state", interrupt, write).await, Ok(Some(version)));

    let state = Some(("bincode:cart".to_owned(), vec![8]));
    let write = store.write_entity(&kind, 3, 7, &key, version, state);
    let version = Version::of("bincode:cart", &[8]);
    assert_eq!(pair.run_interrupted("update", interrupt, write).await, Ok(Some(version)));

    let part = 7 << 100;
    let merged =
        pair.run_interrupted("merge", interrupt, merge(&store, part, &[(0, 0), (1, 10), (2, 20)]));
    assert_eq!(merged.await, Outcome::Merged { new: 2, has_conflict: false });
    let split =
        WriteOp::Split { journal: "numbers".into(), part, after: 1, new: fork_part_id(2, 20) };
    pair.run_interrupted("split", interrupt, store.write(vec![split])).await.unwrap();

    let follow = store.write_and_count(WriteOp::RegisterFollower {
        journal: "numbers".into(),
        follower: "ada".into(),
    });
    assert_eq!(pair.run_interrupted("follow", interrupt, follow).await, Ok(0));

    // Lease operations are retried by their callers, not by the store.
    let leases = store.leases();
    let hour = Duration::from_secs(3_600);
    leases.take("released", "ada", hour).await.unwrap();
    let take = async { while leases.take("held", "ada", hour).await.is_err() {} };
    pair.run_interrupted("take", interrupt, take).await;
    let release = async { while leases.give_back("released", "ada").await.is_err() {} };
    pair.run_interrupted("release", interrupt, release).await;

    let promoted = pair.promote(
        "SELECT (SELECT count(*) FROM tellwire.records), (SELECT number FROM tellwire.shards), \
         (SELECT encode(state, 'hex') FROM tellwire.entities), (SELECT count(*) FROM \
         tellwire.parts), (SELECT follower FROM tellwire.confirmed), \
         (SELECT string_agg(name, ',') FROM tellwire.leases WHERE holder = 'ada')",
    );
    assert_eq!(promoted, "4|7|08|3|ada|held");
}

/// Guarantee: synchronous-standby.
#[tokio::test]
async fn retry_of_terminated_commit_waits_for_standby() {
    assert_calls_wait_for_standby("pg_terminate_backend").await;
}

#[tokio::test]
async fn commit_with_cancelled_wait_is_retried_until_replicated() {
    assert_calls_wait_for_standby("pg_cancel_backend").await;
}
