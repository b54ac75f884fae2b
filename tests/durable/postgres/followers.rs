//! Tests of followers of journals in a shared PostgreSQL store.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tellwire::Node;
#[cfg(feature = "admin")]
use tellwire::diagnostic::{Code, Diagnostic, Subject};
use tellwire::journal::{Committed, Follower, Journal, JournalError, Store};
use tellwire::lease::{Lease, Taken};
use tellwire::node::Context;
use tellwire::testkit::{Postgres, reserve_port};
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};
use tokio_util::sync::CancellationToken;

use super::{node, numbers, rounds};
use crate::common::{Net, until, within};
use crate::store_fixtures::{database, server};

/// An actor that appends each record to the journal `entries`, in the same transaction as its
/// offset.
struct Ledger {
    store: Store,
    entries: Journal<u64>,
    /// The node's port. Each entry is `port * 1_000` plus the received number.
    port: u64,
    sender: mpsc::UnboundedSender<Committed>,
}

/// Starts a node with a `Ledger` actor.
async fn ledger(url: &str, port: u16, sender: &mpsc::UnboundedSender<Committed>) -> Node {
    let store = Store::connect(url).await.unwrap();
    // Retry, because the previous node on this port may not have closed its socket yet.
    let start = async {
        loop {
            let builder = Net::Tcp.builder_at(format!("tcp://127.0.0.1:{port}"));
            if let Ok(node) = builder.closed().offset_store(&store).start().await {
                return node;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let node = within("the port", start).await;
    let entries = node.journal("entries", &store).unwrap();
    let port = node.listens_on().port().into();
    let ledger = Ledger { store, entries, port, sender: sender.clone() };
    let enter = async |ledger: &mut Ledger, number: u64, cx: &mut Context| {
        let entry =
            ledger.store.transaction().append(&ledger.entries, &(ledger.port * 1_000 + number))?;
        let committed = entry.handled(cx).commit().await?;
        ledger.sender.send(committed).ok();
        Ok::<_, JournalError>(())
    };
    node.spawn_with("/user/ledger", ledger, enter).unwrap();
    node.open();
    node
}

/// Guarantee: postgres-effect-once.
#[tokio::test]
async fn effects_happen_once_per_node_despite_repeated_crashes() {
    let Some(url) = database() else { return };
    let rounds = rounds(6);
    let last = 70 * u64::from(rounds);
    let (sender, mut inbox) = mpsc::unbounded_channel();
    let mut ledgers =
        [ledger(&url, reserve_port(), &sender).await, ledger(&url, reserve_port(), &sender).await];
    let ports = ledgers.each_ref().map(|node| node.listens_on().port());
    let (mut here, mut journal) = numbers(&url).await;
    let follow = |here: &Node, journal: &Journal<u64>| {
        let path = |port| format!("tcp://{}@127.0.0.1:{port}/user/ledger", here.address().system());
        ports.map(|port| journal.follow(&here.resolve(path(port)).unwrap()).start().unwrap())
    };
    let mut followers = follow(&here, &journal);
    journal.append_all(&(1..=last).collect::<Vec<_>>()).await.unwrap();
    for round in 0..rounds {
        for _ in 0..40 {
            within("a ledger commit", inbox.recv()).await.unwrap();
        }
        match round % 3 {
            2 => {
                here.shutdown(Duration::ZERO).await;
                (here, journal) = numbers(&url).await;
                followers = follow(&here, &journal);
            }
            index => {
                let index = usize::from(index > 0);
                ledgers[index].shutdown(Duration::ZERO).await;
                ledgers[index] = ledger(&url, ports[index], &sender).await;
            }
        }
    }
    for follower in &followers {
        assert!(within("all confirmations", follower.when_confirmed(last)).await);
    }
    let entries = ledgers[0].journal::<u64>("entries", &Store::connect(&url).await.unwrap());
    let mut records = entries.unwrap().records(1);
    let mut entered = BTreeSet::new();
    while let Some(record) = records.next().await.unwrap() {
        assert!(entered.insert(record.message), "{:?} twice", record.message);
    }
    assert_eq!(entered.len() as u64, 2 * last);
}

/// Set `TELLWIRE_ROUNDS=100` to kill the server 100 times.
///
/// Guarantee: postgres-effect-once.
#[tokio::test(flavor = "multi_thread")]
async fn repeated_server_crashes_lose_no_record_and_duplicate_no_effect() {
    let Some(server) = Postgres::start_with(&["fsync=on"]).unwrap() else { return };
    let server = Arc::new(server);
    let (sender, mut inbox) = mpsc::unbounded_channel();
    let url = server.database().unwrap();
    let there = ledger(&url, reserve_port(), &sender).await;
    let (here, journal) = numbers(&url).await;
    let ledger = here.resolve(there.path("/user/ledger").unwrap()).unwrap();
    let follower = journal.follow(&ledger).start().unwrap();
    let stop = CancellationToken::new();
    let mut writers = JoinSet::new();
    for writer in 0..4 {
        let journal = journal.clone();
        let stop = stop.clone();
        writers.spawn(async move {
            let mut acknowledged = Vec::new();
            for message in (writer..).step_by(4).take_while(|_| !stop.is_cancelled()) {
                acknowledged.push((journal.append(&message).await.unwrap(), message));
                // Throttle the writers so that the ledger, which commits once per record, can keep
                // up.
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            acknowledged
        });
    }
    for _ in 0..rounds(3) {
        while inbox.try_recv().is_ok() {}
        for _ in 0..fastrand::u32(20..100) {
            within("a ledger commit", inbox.recv()).await.unwrap();
        }
        let server = Arc::clone(&server);
        spawn_blocking(move || server.crash().and(server.start_again())).await.unwrap().unwrap();
    }
    stop.cancel();
    let mut acknowledged = writers.join_all().await.concat();
    acknowledged.sort_unstable();
    while follower.confirmed() < acknowledged.len() as u64 {
        let next = follower.confirmed() + 1;
        assert!(within("the next confirmation", follower.when_confirmed(next)).await);
    }
    let entries = there.journal::<u64>("entries", &Store::connect(&url).await.unwrap()).unwrap();
    let mut records = journal.records(1);
    let mut entries = entries.records(1);
    let port = u64::from(there.listens_on().port());
    for (number, message) in acknowledged {
        let record = records.next().await.unwrap().unwrap();
        assert_eq!((record.number, record.message), (number, message));
        assert_eq!(entries.next().await.unwrap().unwrap().message, port * 1_000 + message);
    }
    assert_eq!((records.next().await, entries.next().await), (Ok(None), Ok(None)));
}

/// The failover preserves the records, but loses the ledger's transactions for the latest records.
#[tokio::test]
async fn transactions_lost_in_failover_are_redone_with_or_without_restart() {
    for (surviving, is_restarted) in [(15, false), (15, true), (0, false)] {
        let Some(url) = database() else { return };
        let (sender, _inbox) = mpsc::unbounded_channel();
        let ledger_url = format!("{url}?application_name=ledger");
        let mut there = ledger(&ledger_url, reserve_port(), &sender).await;
        let port = there.listens_on().port();
        let (here, journal) = numbers(&url).await;
        let path = format!("tcp://{}@127.0.0.1:{port}/user/ledger", here.address().system());
        let follower = journal.follow(&here.resolve(path).unwrap()).start().unwrap();
        journal.append_all(&(1..=20).collect::<Vec<_>>()).await.unwrap();
        assert!(within("all confirmations", follower.when_confirmed(20)).await);
        let run = |sql: &str| server().unwrap().run(&url, sql).unwrap();
        let ledger_sessions = "FROM pg_stat_activity \
            WHERE datname = current_database() AND application_name = 'ledger'";
        if is_restarted {
            there.shutdown(Duration::ZERO).await;
            there = node().await;
            until("the ledger's connections to close", || {
                run(&format!("SELECT count(*) {ledger_sessions}")) == "0"
            })
            .await;
        }
        run(&format!(
            "DELETE FROM tellwire.records it USING tellwire.journals journal WHERE it.journal = \
             journal.id AND journal.name = 'entries' AND it.number > {surviving}; UPDATE \
             tellwire.handled it SET time = record.time, number = record.number FROM \
             tellwire.records record JOIN tellwire.journals journal ON record.journal = \
             journal.id WHERE journal.name = 'numbers' AND record.number = {surviving}; DELETE \
             FROM tellwire.handled WHERE {surviving} = 0"
        ));
        if is_restarted {
            there = ledger(&ledger_url, port, &sender).await;
        }
        journal.append(&21).await.unwrap();
        assert!(within("all confirmations", follower.when_confirmed(21)).await);
        let entries =
            there.journal::<u64>("entries", &Store::connect(&url).await.unwrap()).unwrap();
        let mut records = entries.records(1);
        for number in 1..=21 {
            let record = records.next().await.unwrap().unwrap();
            assert_eq!(
                record.message,
                u64::from(port) * 1_000 + number,
                "{surviving} {is_restarted}"
            );
        }
        assert_eq!(records.next().await, Ok(None));
    }
}

#[tokio::test]
async fn group_receives_records_that_replace_those_lost_in_failover() {
    let Some(url) = database() else { return };
    let (node, journal) = numbers(&url).await;
    let (sender, mut inbox) = mpsc::unbounded_channel();
    let forward = async |sender: &mut mpsc::UnboundedSender<u64>, number: u64, _: &mut Context| {
        sender.send(number)
    };
    node.spawn_with("/user/worker", sender, forward).unwrap();
    node.group("workers").join("/user/worker").unwrap();
    let follower = journal.share(&node.group("workers")).start().unwrap();
    journal.append_all(&(1..=20).collect::<Vec<_>>()).await.unwrap();
    assert!(within("all confirmations", follower.when_confirmed(20)).await);
    let run = |sql| server().unwrap().run(&url, sql).unwrap();
    until("the offset to be persisted", || run("SELECT number FROM tellwire.confirmed") == "20")
        .await;
    run(
        "DELETE FROM tellwire.records WHERE number > 10; UPDATE tellwire.confirmed SET number = 10",
    );
    journal.append_all(&(101..=115).collect::<Vec<_>>()).await.unwrap();
    for expected in (1..=20).chain(101..=115) {
        assert_eq!(within("a record", inbox.recv()).await, Some(expected));
    }
}

#[tokio::test]
async fn standby_node_tracks_offset_and_reports_no_backlog() {
    let Some(url) = database() else { return };
    let (first_node, first) = numbers(&url).await;
    let (second_node, second) = numbers(&url).await;
    let actor = first_node.spawn("/user/reader", async |_: u64, _: &mut Context| {}).unwrap();
    let follow = |node: &Node, journal: &Journal<u64>| {
        journal.follow(&node.resolve(actor.path().clone()).unwrap()).start().unwrap()
    };
    let active = follow(&first_node, &first);
    first.append(&1).await.unwrap();
    assert!(within("the first confirmation", active.when_confirmed(1)).await);
    let standby = follow(&second_node, &second);
    second.append_all(&[2, 3]).await.unwrap();
    assert!(within("the remaining confirmations", standby.when_confirmed(3)).await);
    assert!(format!("{standby:?}").ends_with("waiting: 0 }"), "{standby:?}");
    assert_eq!(standby.last_error(), None);
}

#[cfg(feature = "admin")]
#[tokio::test(flavor = "multi_thread")]
async fn node_with_followers_reports_a_database_outage_immediately() {
    let Some(server) = Postgres::start().unwrap() else { return };
    let node = Net::Tcp.builder().admin(tellwire::node::Peers::Trusted).start().await.unwrap();
    let store = Store::connect(&server.database().unwrap()).await.unwrap();
    let journal = node.journal::<u64>("numbers", &store).unwrap();
    let _follower = journal.share(&node.group("workers")).start().unwrap();
    server.crash().unwrap();
    let admin = tellwire::admin::Admin::new(&node, &node.address()).unwrap();
    let is_outage = |problem: &Diagnostic| {
        problem.code == Code::StoreWriteFailed && problem.message.contains("postgres:")
    };
    let reported = async {
        // Every admin query must be answered within its timeout, which is shorter than the timeout
        // of a store read.
        while !admin.diagnostics().await.unwrap().iter().any(is_outage) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        () = reported => {}
        appended = journal.append(&1) => {
            panic!("the outage was not reported before the append returned {appended:?}")
        }
    }
    let error = admin.parked().await.unwrap_err().to_string();
    assert!(error.contains("store postgres:"), "{error}");
}

#[tokio::test]
async fn fold_and_forget_work_across_nodes() {
    let Some(url) = database() else { return };
    let (first_node, first) = numbers(&url).await;
    let (_second_node, second) = numbers(&url).await;
    first.append_all(&(1..=1_000).collect::<Vec<_>>()).await.unwrap();
    for journal in [&first, &second] {
        let mut sum = journal.fold("sum", 0_u64, |sum, record| *sum += record.message);
        assert_eq!(sum.state().await, Ok(&500_500));
    }
    let follower = first.follow(&first_node.resolve("/user/absent").unwrap()).start().unwrap();
    until("the follower to start", || follower.last_error().is_some()).await;
    assert_eq!(second.remove_follower(follower.name()).await, Ok(true));
    assert!(!within("the follower to stop", follower.when_confirmed(1)).await);
}

/// Counts the registrations of followers that the server is executing.
const REGISTERING: &str = "SELECT count(*) FROM pg_stat_activity \
    WHERE datname = current_database() AND state = 'active' \
    AND query LIKE '%tellwire.follow_%' AND pid <> pg_backend_pid()";

/// Starts a follower, and returns while its registration is still uncommitted.
async fn follow_slowly(url: &str, node: &Node, journal: &Journal<u64>) -> Follower {
    let run = |sql: &str| server().unwrap().run(url, sql).unwrap();
    journal.append(&1).await.unwrap();
    run("CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS \
        'BEGIN PERFORM pg_sleep(2); RETURN NULL; END'; \
        CREATE TRIGGER slow AFTER INSERT ON tellwire.confirmed \
        FOR EACH ROW EXECUTE FUNCTION slow()");
    let follower = journal.follow(&node.resolve("/user/absent").unwrap()).start().unwrap();
    until("the registration to begin", || {
        run(&format!("{REGISTERING} AND wait_event = 'PgSleep'")) != "0"
            || run("SELECT count(*) FROM tellwire.confirmed") != "0"
    })
    .await;
    follower
}

/// A follower that came back would keep `Retention::UntilConfirmed` from deleting any record.
#[tokio::test]
async fn follower_removed_during_its_registration_stays_removed() {
    let (Some(server), Some(url)) = (server(), database()) else { return };
    let run = |sql: &str| server.run(&url, sql).unwrap();
    let (node, journal) = numbers(&url).await;
    let follower = follow_slowly(&url, &node, &journal).await;
    assert_eq!(journal.remove_follower(follower.name()).await, Ok(true));
    until("the registration to end", || run(REGISTERING) == "0").await;
    assert_eq!(run("SELECT count(*) FROM tellwire.confirmed"), "0");
}

#[tokio::test]
async fn follower_removed_by_another_node_during_its_registration_stays_removed() {
    let (Some(server), Some(url)) = (server(), database()) else { return };
    let run = |sql: &str| server.run(&url, sql).unwrap();
    let (node, journal) = numbers(&url).await;
    let (_other_node, other) = numbers(&url).await;
    let follower = follow_slowly(&url, &node, &journal).await;
    follower.stop();
    let removed = other.remove_follower(follower.name()).await;
    until("the registration to end", || run(REGISTERING) == "0").await;
    assert_eq!(run("SELECT count(*) FROM tellwire.confirmed"), "0");
    assert_eq!(removed, Ok(true));
}

/// Starts the follower `reader` of an actor that does not exist.
fn absent_reader(node: &Node, journal: &Journal<u64>) -> Follower {
    journal.follow(&node.resolve("/user/absent").unwrap()).named("reader").start().unwrap()
}

#[tokio::test]
async fn standby_does_not_register_a_removed_follower_again() {
    let (Some(server), Some(url)) = (server(), database()) else { return };
    let run = |sql: &str| server.run(&url, sql).unwrap();
    let followers = || run("SELECT count(*) FROM tellwire.confirmed");
    let (first_node, first) = numbers(&url).await;
    let (second_node, second) = numbers(&format!("{url}?application_name=standby")).await;
    first.append(&1).await.unwrap();
    let _active = absent_reader(&first_node, &first);
    until("the registration", || followers() == "1").await;
    let standby = absent_reader(&second_node, &second);
    let asking = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() \
        AND application_name = 'standby' AND query LIKE '%tellwire.take_%'";
    until("the standby to ask for the lease", || run(asking) != "0").await;

    assert_eq!(first.remove_follower("reader").await, Ok(true));
    assert!(!within("the standby to stop", standby.when_confirmed(1)).await);
    assert_eq!(followers(), "0");

    let _restarted = absent_reader(&second_node, &second);
    until("the new registration", || followers() == "1").await;
}

/// Guarantee: follower-takeover.
#[tokio::test]
async fn standby_takes_over_follower_when_active_node_dies() {
    let Some(url) = database() else { return };
    let there = node().await;
    let (sender, mut inbox) = mpsc::unbounded_channel();
    let forward = async |sender: &mut mpsc::UnboundedSender<u64>, number: u64, _: &mut Context| {
        sender.send(number)
    };
    there.spawn_with("/user/listener", sender, forward).unwrap();
    let path = there.path("/user/listener").unwrap();
    // Shutting down this runtime kills the node's tasks without notifying any peer.
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let first_url = url.clone();
    let target = path.clone();
    let first = runtime.spawn(async move {
        let (node, journal) = numbers(&first_url).await;
        let follower = journal.follow(&node.resolve(target).unwrap()).start().unwrap();
        journal.append(&1).await.unwrap();
        (node, journal, follower)
    });
    let first = first.await.unwrap();
    assert_eq!(within("the first record", inbox.recv()).await, Some(1));
    let (node, journal) = numbers(&url).await;
    let _follower = journal.follow(&node.resolve(path).unwrap()).start().unwrap();
    runtime.shutdown_background();
    std::mem::forget(first);
    journal.append_all(&[2, 3]).await.unwrap();
    let mut received = BTreeSet::new();
    while received.len() < 2 {
        received
            .extend(within("the next records", inbox.recv()).await.filter(|number| *number > 1));
    }
}

#[tokio::test]
async fn follower_continues_after_the_database_has_lost_its_registration() {
    let Some(url) = database() else { return };
    let (node, journal) = numbers(&url).await;
    node.spawn("/user/listener", async |_: u64, _: &mut Context| {}).unwrap();
    let follower = journal.follow(&node.resolve("/user/listener").unwrap()).start().unwrap();
    assert!(follower.when_confirmed(journal.append(&1).await.unwrap()).await);
    // The trigger delays the renewal of the lease, so that the follower first misses its offset.
    let sql = |statement| server().unwrap().run(&url, statement).unwrap();
    until("the offset", || sql("SELECT max(number) FROM tellwire.confirmed") == "1").await;
    sql("CREATE FUNCTION public.delay() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
         PERFORM pg_sleep(1); RETURN NEW; END $$; CREATE TRIGGER delay BEFORE INSERT \
         ON tellwire.leases FOR EACH ROW EXECUTE FUNCTION public.delay()");
    sql("DELETE FROM tellwire.confirmed; DELETE FROM tellwire.leases");
    until("the registration", || sql("SELECT count(*) FROM tellwire.confirmed") == "1").await;
    assert!(follower.when_confirmed(journal.append(&2).await.unwrap()).await);
}

#[tokio::test]
async fn idle_follower_writes_its_offset_again_after_the_database_has_lost_it() {
    let Some(url) = database() else { return };
    let (node, journal) = numbers(&url).await;
    node.spawn("/user/listener", async |_: u64, _: &mut Context| {}).unwrap();
    let follower = journal.follow(&node.resolve("/user/listener").unwrap()).start().unwrap();
    journal.append_all(&[1, 2, 3]).await.unwrap();
    assert!(follower.when_confirmed(3).await);
    let sql = |statement| server().unwrap().run(&url, statement).unwrap();
    let is_stored = || sql("SELECT max(number) FROM tellwire.confirmed") == "3";
    until("the offset", is_stored).await;
    sql("UPDATE tellwire.confirmed SET number = 1");
    until("the repeated write", is_stored).await;
}

#[tokio::test]
async fn idle_node_releases_follower_lease_on_shutdown() {
    let Some(url) = database() else { return };
    let (node, journal) = numbers(&url).await;
    node.spawn("/user/listener", async |_: u64, _: &mut Context| {}).unwrap();
    let follower = journal.follow(&node.resolve("/user/listener").unwrap()).start().unwrap();
    assert!(follower.when_confirmed(journal.append(&1).await.unwrap()).await);
    let leases = Store::connect(&url).await.unwrap().leases();
    node.shutdown(Duration::from_secs(10)).await;
    let name = format!("follow/numbers/{}", follower.name());
    let taken = leases.take(&name, "the next one", Duration::from_secs(1)).await;
    assert!(matches!(taken, Ok(Taken::Yours { .. })), "{taken:?}");
}

#[tokio::test]
async fn standby_takes_over_group_when_active_node_leaves_cluster() {
    let Some(url) = database() else { return };
    let (first, journal) = numbers(&url).await;
    let (second, second_journal) = numbers(&url).await;
    for node in [&first, &second] {
        node.cluster().join([second.address()]).await.unwrap();
    }
    let worker = second.spawn("/user/worker", async |_: u64, _: &mut Context| {}).unwrap();
    second.group("workers").join(worker.path().clone()).unwrap();
    let active = journal.share(&first.group("workers")).start().unwrap();
    assert!(
        within("the first confirmation", active.when_confirmed(journal.append(&1).await.unwrap()))
            .await
    );
    let follower = second_journal.share(&second.group("workers")).start().unwrap();
    first.cluster().leave().await.unwrap();
    second.quarantine(&first.unique_address()).await.unwrap();
    let last = second_journal.append(&2).await.unwrap();
    assert!(within("the next confirmation", follower.when_confirmed(last)).await);
}

#[cfg(feature = "admin")]
#[tokio::test]
async fn append_only_node_reports_only_the_followers_that_no_node_runs() {
    use tellwire::{admin::Admin, node::Peers};

    let Some(url) = database() else { return };
    let (writer, journal) = numbers(&url).await;
    let refuse = async |_: u64, _: &mut Context| Err::<(), _>("no paper");
    writer.spawn("/user/printer", refuse).unwrap();
    let printer =
        journal.follow(&writer.resolve("/user/printer").unwrap()).max_attempts(1).start().unwrap();
    // The group has no members, so records wait for this follower too.
    let _tills = journal.share(&writer.group("tills")).start().unwrap();
    assert!(
        within("the confirmation", printer.when_confirmed(journal.append(&1).await.unwrap())).await
    );
    printer.stop();
    assert!(!within("the follower to stop", printer.when_confirmed(2)).await);

    let here = Net::Tcp.builder().admin(Peers::Any).start().await.unwrap();
    let _journal = here.journal::<u64>("numbers", &Store::connect(&url).await.unwrap()).unwrap();
    journal.append_all(&[2, 3]).await.unwrap();
    let admin = Admin::new(&here, &here.address()).unwrap();
    let reported = async {
        loop {
            let mut problems = admin.diagnostics().await.unwrap();
            problems.retain(|problem| problem.code == Code::JournalFollowerStalled);
            if !problems.is_empty() {
                return problems;
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    };
    let reported = tokio::time::timeout(Duration::from_secs(90), reported).await.unwrap();
    let [problem] = &reported[..] else { panic!("{reported:?}") };
    assert_eq!(problem.subject, Subject::journal("numbers"));
    assert!(problem.message.starts_with(printer.name()), "{problem}");
    // No diagnostic code distinguishes a stopped follower from a failing follower, so check the
    // text.
    let detail = problem.detail.as_deref().unwrap();
    assert!(detail.contains("no running node") && detail.contains("2 records"), "{problem}");
    assert_eq!(admin.parked().await.unwrap().len(), 1);
}
