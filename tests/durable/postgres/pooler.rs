//! Tests with PgBouncer in transaction pooling mode, where each transaction may use a different
//! server connection.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tellwire::journal::{Committed, JournalError, Store};
use tellwire::node::{Context, EffectError};
use tellwire::time::Schedule;
use tokio::sync::mpsc;

use super::{check_concurrent_writers, node, rounds};
use crate::common::within;
use crate::store_fixtures::server;

/// A PgBouncer process that is killed on drop. Its log is printed if the test fails.
pub(super) struct Pooler(Child, PathBuf);

impl Drop for Pooler {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(&self.1).unwrap_or_default());
        }
    }
}

/// Starts PgBouncer in front of a database, and returns the process and its URL. Returns `None` if
/// PgBouncer is not installed.
///
/// PgBouncer listens on a Unix socket in `folder`, because a free TCP port could be taken before
/// PgBouncer binds the port.
pub(super) async fn start(url: &str, folder: &Path) -> Option<(Pooler, String)> {
    let socket = server()?.socket();
    let config = format!(
        "[databases]\n* = host={} user=postgres\n[pgbouncer]\nlisten_port = 5432\n\
         unix_socket_dir = {}\nauth_type = any\npool_mode = transaction\ndefault_pool_size = 3\n",
        socket.parent().unwrap().display(),
        folder.display()
    );
    let file = folder.join("pgbouncer.ini");
    let log = folder.join("log");
    fs::write(&file, config).unwrap();
    // PgBouncer refuses to run as root, so the directory must be writable by another user.
    fs::set_permissions(folder, std::os::unix::fs::PermissionsExt::from_mode(0o1777)).unwrap();
    let is_root = std::os::unix::fs::MetadataExt::uid(&fs::metadata(&file).unwrap()) == 0;
    let program = ["/usr/sbin/pgbouncer", "/usr/bin/pgbouncer"];
    let Some(program) = program.into_iter().find(|program| fs::exists(program).unwrap_or(false))
    else {
        tellwire::testkit::report_skipped("PgBouncer is not installed");
        return None;
    };
    let mut pooler = Command::new(program);
    pooler.args(is_root.then_some(["-u", "postgres"]).into_iter().flatten()).arg(file);
    pooler.stdout(Stdio::null()).stderr(fs::File::create(&log).unwrap());
    let pooler = Pooler(pooler.spawn().unwrap(), log);
    let listening = async {
        while tokio::net::UnixStream::connect(folder.join(".s.PGSQL.5432")).await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    within("the pooler", listening).await;
    let host = folder.to_str()?.replace('/', "%2F");
    let database = url.rsplit('/').next()?;
    Some((pooler, format!("postgres://postgres@{host}/{database}")))
}

#[tokio::test]
async fn store_works_through_transaction_pooler() {
    for _ in 0..rounds(1) {
        check_through_pooler().await;
    }
}

#[tokio::test]
async fn entities_work_through_transaction_pooler() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let Some((_pooler, url)) = start(&url, folder.path()).await else { return };
    let store = Store::connect(&url).await.unwrap();
    let node = node().await;
    node.cluster().join([node.address()]).await.unwrap();
    let receiver = node.entity("sums", "receiver");
    let add = async |sum: &mut u64, amount: u64, cx: &mut Context| {
        *sum += amount;
        if amount == 100 {
            cx.set_reminder("later", Schedule::after(Duration::from_millis(1)), &10_u64)?;
        } else if amount == 10 {
            cx.post(&cx.resolve_entity("sums", "receiver"), &1_u64)?;
        }
        drop(cx.reply(sum));
        Ok::<_, EffectError>(())
    };
    node.entities_with("sums", 0_u64, add).persist_in(&store).start().unwrap();
    let timeout = Duration::from_secs(60);
    for key in 0..20 {
        let sender = node.entity("sums", &key.to_string());
        for (amount, expected) in [(1_u64, 1), (1, 2), (100, 102)] {
            let sum: u64 = sender.ask(&amount, timeout).await.unwrap();
            assert_eq!(sum, expected);
        }
    }
    let sum = async || -> u64 { receiver.ask(&0_u64, timeout).await.unwrap() };
    within("all posts", async { while sum().await < 20 {} }).await;
    assert_eq!(sum().await, 20);
}

async fn check_through_pooler() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let Some((_pooler, url)) = start(&url, folder.path()).await else { return };
    check_concurrent_writers(&url, 25).await;

    let node = node().await;
    let store = Store::connect(&url).await.unwrap();
    let numbers = node.journal::<u64>("numbers", &store).unwrap();
    let entries = node.journal::<u64>("entries", &store).unwrap();
    let (sender, mut inbox) = mpsc::unbounded_channel();
    let state = (store, entries.clone(), sender);
    type LedgerState = (Store, tellwire::journal::Journal<u64>, mpsc::UnboundedSender<Committed>);
    let enter =
        async |(store, entries, sender): &mut LedgerState, number: u64, cx: &mut Context| {
            let entry = store.transaction().append(entries, &number)?.handled(cx);
            sender.send(entry.commit().await?).ok();
            Ok::<_, JournalError>(())
        };
    let ledger = node.spawn_with("/user/ledger", state, enter).unwrap();
    let last = numbers.newest().await.unwrap();
    let follower = numbers.follow(&node.resolve(ledger.path().clone()).unwrap()).start().unwrap();
    assert!(within("all confirmations", follower.when_confirmed(last)).await);
    assert_eq!(entries.newest().await, Ok(last));
    assert_eq!(inbox.recv().await, Some(Committed::Now));
}
