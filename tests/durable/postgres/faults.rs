//! Fault injection tests of the PostgreSQL store: the guarantees must hold when connections or the
//! server fail.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

#[cfg(feature = "admin")]
use tellwire::diagnostic::Code;
use tellwire::journal::{Journal, JournalError, Store, StoreError};
use tellwire::lease::{Lease, Taken};
use tellwire::node::Context;
use tellwire::testkit::Postgres;
use tokio::sync::mpsc;

use super::relay::{Fault, Relay};
use super::{OpenTransaction, node, numbers, rounds};
#[cfg(feature = "admin")]
use crate::common::diagnostics::single;
use crate::common::{LONG, until, within};
use crate::store_fixtures::server;

async fn read_all(journal: &Journal<u64>) -> Vec<u64> {
    let mut messages = Vec::new();
    let mut records = journal.records(1);
    while let Some(record) = records.next().await.unwrap() {
        messages.push(record.message);
        assert_eq!(record.number, messages.len() as u64, "record numbers should have no gap");
    }
    messages
}

/// Locks the row of the journal `numbers` in a transaction of another client.
async fn lock(url: &str) -> OpenTransaction {
    OpenTransaction::begin(
        url,
        "BEGIN; SELECT FROM tellwire.journals WHERE name = 'numbers' FOR UPDATE",
    )
    .await
}

/// Waits until a query is blocked on a lock.
async fn wait_for_blocked_query(url: &str) {
    let sql = "SELECT count(*) > 0 FROM pg_stat_activity \
        WHERE datname = current_database() AND wait_event_type = 'Lock'";
    until("a query to block", || server().unwrap().run(url, sql).unwrap() == "t").await;
}

#[tokio::test]
async fn crash_of_the_test_server_ends_every_session() {
    let Some(server) = Postgres::start().unwrap().map(Arc::new) else { return };
    let url = server.database().unwrap();
    // A second start must not make the test lose track of the running server.
    server.start_again().unwrap();
    let busy = tokio::task::spawn_blocking({
        let server = Arc::clone(&server);
        let url = url.clone();
        move || server.run(&url, "SET statement_timeout = '60s'; DO 'BEGIN LOOP END LOOP; END'")
    });
    let sql = "SELECT pid FROM pg_stat_activity WHERE query LIKE 'SET%'";
    until("the session to start", || !server.run(&url, sql).unwrap().is_empty()).await;
    let session = server.run(&url, sql).unwrap();
    server.crash().unwrap();
    let probe =
        std::process::Command::new("sh").args(["-c", &format!("kill -0 {session}")]).output();
    assert!(!probe.unwrap().status.success(), "the session outlived the crash");
    assert!(busy.await.unwrap().is_err());
}

/// Guarantee: gapless-records.
#[tokio::test]
async fn append_with_lost_response_commits_once_and_returns_number() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let relay = Relay::start(server.socket(), &url).await;
    let (_node, journal) = numbers(relay.url()).await;
    journal.append(&1).await.unwrap();
    let last = 1 + u64::from(rounds(60));
    for number in 2..=last {
        let is_broken = number % 2 == 1;
        let locked = if number % 3 == 0 { Some(lock(&url).await) } else { None };
        let calls = relay.calls();
        relay.inject(if is_broken { Fault::BrokenDuringCall } else { Fault::LostResponse });
        let unlock = async {
            let Some(locked) = locked else { return };
            // The retry arrives while the first call is still blocked on the server.
            until("the calls", || relay.calls() > calls + usize::from(is_broken)).await;
            wait_for_blocked_query(&url).await;
            locked.end().await;
        };
        let (appended, ()) = tokio::join!(within("the append", journal.append(&number)), unlock);
        assert_eq!(appended, Ok(number));
    }
    assert_eq!(read_all(&journal).await, (1..=last).collect::<Vec<_>>());
}

#[tokio::test]
async fn append_is_retried_when_the_session_ends_with_an_error_after_the_commit() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let relay = Relay::start(server.socket(), &url).await;
    let (_node, journal) = numbers(relay.url()).await;
    journal.append(&1).await.unwrap();
    let errors = [
        "SFATAL\0VFATAL\0CXX000\0Mhandler exited\0\0",
        // Some poolers omit the untranslated severity.
        "SFATAL\0C28000\0Mlogin failed\0\0",
        "SPANIK\0VPANIC\0C58030\0Mcould not write\0\0",
    ];
    for (number, fields) in (2..).zip(errors) {
        relay.inject(Fault::SessionError(fields));
        assert_eq!(journal.append(&number).await, Ok(number));
    }
    assert_eq!(read_all(&journal).await, [1, 2, 3, 4]);
}

/// An operating system may transmit the buffered data of a closed connection once the network
/// recovers. Such a late write of an entity state would overwrite a newer state.
#[tokio::test]
async fn abandoned_write_never_commits_after_later_write() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let relay = Relay::start(server.socket(), &url).await;
    let (_node, journal) = numbers(relay.url()).await;
    journal.append(&1).await.unwrap();
    relay.set_closed(true);
    relay.inject(Fault::Delayed);
    tokio::time::timeout(LONG, journal.append(&2)).await.unwrap().unwrap_err();
    relay.set_closed(false);
    assert_eq!(within("the next append", journal.append(&3)).await, Ok(2));
    relay.deliver_delayed().await;
    assert_eq!(read_all(&journal).await, [1, 3]);
}

#[tokio::test]
async fn silently_disconnected_writer_does_not_block_others() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let relay = Relay::start(server.socket(), &url).await;
    let other = numbers(&url).await.1;
    for number in 1..=u64::from(rounds(4)) {
        let (_node, journal) = numbers(relay.url()).await;
        relay.inject(Fault::Silence);
        let silent = tokio::spawn(async move { journal.append(&0).await });
        until("the record to be written", || {
            server.run(&url, "SELECT count(*) FROM tellwire.records").unwrap()
                == (2 * number - 1).to_string()
        })
        .await;
        // The server never learns that the first client is gone.
        other.append(&number).await.unwrap();
        silent.abort();
    }
}

#[tokio::test]
async fn lease_requests_do_not_wait_for_a_hanging_connection() {
    let Some(server) = server() else { return };
    let relay = Relay::start(server.socket(), &server.database().unwrap()).await;
    let store = Store::connect(relay.url()).await.unwrap();
    let renew = async move || store.leases().take("a", "b", LONG).await;
    renew().await.unwrap();
    relay.hang_open_connections();
    let later = async {
        let second = Duration::from_secs(1);
        while !matches!(tokio::time::timeout(second, renew()).await, Ok(Ok(_))) {}
    };
    tokio::select! { biased;
        first = renew() => panic!("no later request has overtaken the first: {first:?}"),
        () = later => {}
    }
}

#[tokio::test]
async fn locked_journal_does_not_block_other_journals() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let (_first_node, journal) = numbers(&url).await;
    let (second_node, _second_journal) = numbers(&url).await;
    let other = second_node.journal::<u64>("others", &Store::connect(&url).await.unwrap()).unwrap();
    journal.append(&1).await.unwrap();
    other.append(&1).await.unwrap();
    let locked = lock(&url).await;
    let blocked = tokio::spawn(async move { journal.append(&2).await });
    wait_for_blocked_query(&url).await;
    for number in 2..=20 {
        assert_eq!(other.append(&number).await, Ok(number));
    }
    assert!(!blocked.is_finished());
    locked.end().await;
    assert_eq!(blocked.await.unwrap(), Ok(2));
}

#[tokio::test]
async fn transactions_in_opposite_journal_order_do_not_deadlock() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let mut writers = tokio::task::JoinSet::new();
    for is_reversed in [false, true] {
        let node = node().await;
        let store = Store::connect(&url).await.unwrap();
        let [a, b] = ["a", "b"].map(|name| node.journal::<u64>(name, &store).unwrap());
        writers.spawn(async move {
            let (first, last) = if is_reversed { (&b, &a) } else { (&a, &b) };
            for number in 0..300 {
                let both = store.transaction().append(first, &number).unwrap();
                both.append(last, &number).unwrap().commit().await.unwrap();
            }
            node
        });
    }
    writers.join_all().await;
    let sql = "SELECT deadlocks FROM pg_stat_database WHERE datname = current_database()";
    assert_eq!(server.run(&url, sql).unwrap(), "0");
    assert_eq!(server.run(&url, "SELECT count(*) FROM tellwire.records").unwrap(), "1200");
}

#[tokio::test]
async fn concurrent_schema_creation_succeeds() {
    let Some(server) = server() else { return };
    for _ in 0..rounds(10) {
        let url = server.database().unwrap();
        let (one, other) = tokio::join!(Store::connect(&url), Store::connect(&url));
        let node = node().await;
        for (number, store) in (1..).zip([one, other]) {
            let journal = node.journal::<u64>("numbers", &store.unwrap()).unwrap();
            assert_eq!(journal.append(&0).await, Ok(number));
        }
    }
}

#[tokio::test]
async fn follower_registers_during_concurrent_journal_creation() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let (node, journal) = numbers(&url).await;
    let wait = "SELECT pg_sleep(0.01) WHERE NOT EXISTS \
        (SELECT FROM pg_locks WHERE NOT granted \
        AND pg_backend_pid() = ANY (pg_blocking_pids(pid)))";
    let create = format!(
        "DO $$ BEGIN INSERT INTO tellwire.journals (name) VALUES ('numbers'); \
         LOOP PERFORM FROM ({wait}) it; EXIT WHEN NOT FOUND; END LOOP; END $$"
    );
    let task_url = url.clone();
    let creating = tokio::task::spawn_blocking(move || server.run(&task_url, &create));
    let sleeps = "SELECT count(*) FROM pg_stat_activity \
        WHERE datname = current_database() AND query LIKE 'DO %' AND backend_xid IS NOT NULL";
    until("the other transaction", || server.run(&url, sleeps).unwrap() == "1").await;
    let _follower = journal.follow(&node.resolve("/user/absent").unwrap()).start().unwrap();
    creating.await.unwrap().unwrap();
    let registered = "SELECT count(*) FROM tellwire.confirmed";
    until("the follower to be registered", || server.run(&url, registered).unwrap() == "1").await;
}

#[tokio::test]
async fn contended_lease_has_one_holder_and_increasing_tokens() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let mut leases = Vec::new();
    for _ in 0..3 {
        leases.push(Store::connect(&url).await.unwrap().leases());
    }
    let ttl = Duration::from_secs(15);
    let mut last = 0;
    for _ in 0..rounds(100) {
        let take = |index: usize| leases[index].take("it", ["a", "b", "c"][index], ttl);
        let taken = tokio::join!(take(0), take(1), take(2));
        let taken = [taken.0.unwrap(), taken.1.unwrap(), taken.2.unwrap()];
        let mut holders = (0..3).filter_map(|index| match taken[index] {
            Taken::Yours { number } => Some((index, number)),
            Taken::Others { .. } => None,
        });
        let (holder, number) = holders.next().unwrap();
        assert!(holders.next().is_none() && number > last, "{taken:?} after {last}");
        last = number;
        assert_eq!(
            take(holder).await,
            Ok(Taken::Yours { number }),
            "the holder should renew its lease"
        );
        leases[holder].give_back("it", ["a", "b", "c"][holder]).await.unwrap();
    }
}

/// Guarantee: durable-postgres.
#[tokio::test]
async fn acknowledged_writes_survive_server_crashes() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let url = server.database().unwrap();
    let node = node().await;
    let store = Store::connect(&url).await.unwrap();
    let leases = store.leases();
    let ttl = Duration::from_millis(500);
    let Ok(Taken::Yours { number }) = leases.take("it", "ada", ttl).await else { panic!() };
    let should_stop = Arc::new(AtomicBool::new(false));
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..4_u64 {
        let journal = node.journal::<u64>("numbers", &store).unwrap();
        let should_stop = Arc::clone(&should_stop);
        writers.spawn(async move {
            let mut numbers = BTreeSet::new();
            while !should_stop.load(Ordering::Relaxed) {
                numbers.insert(within("the append", journal.append(&writer)).await.unwrap());
            }
            numbers
        });
    }
    let mut started = Instant::now();
    for _ in 0..rounds(3) {
        tokio::time::sleep(Duration::from_millis(300)).await;
        server.crash().unwrap();
        started = Instant::now();
        server.start_again().unwrap();
    }
    // The lease has expired, but its holder has priority for 15 s after the server starts.
    let is_held_by_other = matches!(leases.take("it", "bob", ttl).await, Ok(Taken::Others { .. }));
    let is_early = started.elapsed() < Duration::from_secs(15);
    assert!(is_held_by_other || !is_early);
    let again = leases.take("it", "ada", ttl).await;
    assert!(!is_held_by_other || again == Ok(Taken::Yours { number }), "{again:?}");
    should_stop.store(true, Ordering::Relaxed);
    let acknowledged: Vec<_> = writers.join_all().await.into_iter().flatten().collect();
    let stored = read_all(&node.journal("numbers", &store).unwrap()).await.len();
    assert_eq!(stored, acknowledged.len(), "each acknowledged record should be stored once");
}

#[tokio::test]
async fn follower_receives_records_that_replace_those_lost_in_failover() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let (node, journal) = numbers(&url).await;
    let (sender, mut inbox) = mpsc::unbounded_channel();
    let forward = async |sender: &mut mpsc::UnboundedSender<u64>, number: u64, _: &mut Context| {
        sender.send(number)
    };
    let actor = node.spawn_with("/user/listener", sender, forward).unwrap();
    let follower = journal.follow(&node.resolve(actor.path().clone()).unwrap()).start().unwrap();
    journal.append_all(&(1..=200).collect::<Vec<_>>()).await.unwrap();
    assert!(within("all confirmations", follower.when_confirmed(200)).await);
    // Simulate a failover to a standby that lacks the latest records.
    let lose = "BEGIN; DELETE FROM tellwire.records WHERE number > 100; \
        UPDATE tellwire.confirmed SET number = 100; COMMIT";
    server.run(&url, lose).unwrap();
    journal.append_all(&(1_001..=1_200).collect::<Vec<_>>()).await.unwrap();
    for expected in (1..=200).chain(1_001..=1_200) {
        assert_eq!(within("a record", inbox.recv()).await, Some(expected));
    }
    // In the second failover, another node appends fewer records than were lost.
    assert!(within("all confirmations", follower.when_confirmed(300)).await);
    let mut reader = journal.records(300);
    assert_eq!(reader.next().await.unwrap().unwrap().message, 1_200);
    // Once the offset is persisted, this node makes no further write that would wake its follower.
    let offset_query = "SELECT number FROM tellwire.confirmed";
    until("the offset to be persisted", || server.run(&url, offset_query).unwrap() == "300").await;
    server.run(&url, lose).unwrap();
    numbers(&url).await.1.append_all(&(2_001..=2_050).collect::<Vec<_>>()).await.unwrap();
    for expected in 2_001..=2_050 {
        assert_eq!(within("a record", inbox.recv()).await, Some(expected));
    }
    let lost = reader.next().await.unwrap_err().to_string();
    assert!(lost.contains("record 300 was lost"), "{lost}");
}

#[tokio::test]
async fn format_ids_reused_after_failover_are_not_confused() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let node = node().await;
    let store = Store::connect(&url).await.unwrap();
    let texts = node.journal::<String>("texts", &store).unwrap();
    texts.append(&"ada".to_owned()).await.unwrap();
    assert_eq!(texts.records(1).next().await.unwrap().unwrap().message, "ada");
    let lose = "TRUNCATE tellwire.formats, tellwire.journals, tellwire.records";
    server.run(&url, lose).unwrap();
    let other = Store::connect(&url).await.unwrap();
    node.journal::<u64>("numbers", &other).unwrap().append(&7).await.unwrap();
    let numbers = node.journal::<u64>("numbers", &store).unwrap();
    assert_eq!(numbers.records(1).next().await.unwrap().unwrap().message, 7);
}

#[tokio::test]
async fn write_times_out_after_30_seconds() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let (_node, journal) = numbers(&url).await;
    journal.append(&1).await.unwrap();
    let locked = lock(&url).await;
    let started = Instant::now();
    let appended = async { tokio::join!(journal.append(&2), journal.append(&3)).1 };
    let appended = tokio::time::timeout(LONG, appended).await.unwrap();
    assert!(matches!(appended, Err(JournalError::Store(StoreError::Away { .. }))), "{appended:?}");
    assert!(started.elapsed() > Duration::from_secs(29), "{:?}", started.elapsed());
    let sql = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()";
    assert!(server.run(&url, sql).unwrap().parse::<u32>().unwrap() < 7);
    locked.end().await;
    assert!(within("the append", journal.append(&4)).await.is_ok());
}

#[tokio::test]
async fn abandoned_queries_are_cancelled_on_server() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let leases = Store::connect(&url).await.unwrap().leases();
    let locked = OpenTransaction::begin(&url, "BEGIN; LOCK TABLE tellwire.leases").await;
    assert!(leases.give_back("lease", "holder").await.is_err());
    let waiting = "SELECT count(*) FROM pg_stat_activity \
        WHERE datname = current_database() AND wait_event_type = 'Lock'";
    until("the query to end", || server.run(&url, waiting).unwrap() == "0").await;
    locked.end().await;
}

#[cfg(feature = "admin")]
#[tokio::test]
async fn store_failure_is_resolved_without_a_write_once_access_is_restored() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let run = |sql| server.run(&url, sql).unwrap();
    let (node, journal) = numbers_as_role(server, &url, "locked_out").await;
    // The first append to a journal starts with a read, so `login` is tested twice.
    let login = ("ALTER ROLE locked_out NOLOGIN", "ALTER ROLE locked_out LOGIN");
    let privileges = (
        "ALTER ROLE locked_out NOSUPERUSER; REVOKE INSERT ON tellwire.records FROM locked_out",
        "GRANT INSERT ON tellwire.records TO locked_out",
    );
    for (revoke, restore) in [login, login, privileges] {
        run(revoke);
        run("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity \
             WHERE usename = 'locked_out'");
        journal.append(&1).await.unwrap_err();
        let admin = tellwire::admin::Admin::new(&node, &node.address()).unwrap();
        single(&admin.diagnostics().await.unwrap(), Code::StoreWriteFailed, &node.address());
        run(restore);
        within("the problem to be resolved", async {
            while !admin.diagnostics().await.unwrap().is_empty() {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        })
        .await;
        journal.append(&1).await.unwrap();
    }
}

#[cfg(feature = "admin")]
#[tokio::test]
async fn missing_read_privilege_is_reported_although_writes_succeed() {
    let Some(server) = server() else { return };
    let url = server.database().unwrap();
    let run = |sql| server.run(&url, sql).unwrap();
    let (node, journal) = numbers_as_role(server, &url, "blind").await;
    journal.append(&1).await.unwrap();
    run("ALTER ROLE blind NOSUPERUSER; REVOKE SELECT ON tellwire.aside FROM blind");
    journal.parked().await.unwrap_err();
    journal.append(&2).await.unwrap();
    let admin = tellwire::admin::Admin::new(&node, &node.address()).unwrap();
    let problem =
        single(&admin.diagnostics().await.unwrap(), Code::StoreWriteFailed, &node.address());
    assert!(problem.message.contains("permission denied"), "{problem}");
}

/// Opens the journal `numbers` as a new database role, on a node that accepts admin queries.
#[cfg(feature = "admin")]
async fn numbers_as_role(
    server: &Postgres,
    url: &str,
    user: &str,
) -> (tellwire::Node, Journal<u64>) {
    server.run(url, &format!("CREATE ROLE {user} SUPERUSER LOGIN")).unwrap();
    let role_url = server.url(user, &server.run(url, "SELECT current_database()").unwrap());
    let node = crate::common::Net::Tcp.builder().admin(tellwire::node::Peers::Any);
    let node = node.start().await.unwrap();
    let store = Store::connect(&role_url).await.unwrap();
    let journal = node.journal("numbers", &store).unwrap();
    (node, journal)
}
