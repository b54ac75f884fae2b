//! Tests of journal delivery to followers and worker groups, on local and remote nodes.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::diagnostic::Code;
use tellwire::event::Reason;
use tellwire::journal::{
    Committed, FollowError, Follower, Journal, JournalError, ParkedRecord, Retention, Store,
    StoreError,
};
use tellwire::node::{Context, Delivery, Observed, Peers, ReplyTo};
use tellwire::testkit::reserve_port;
use tellwire::{Node, RemoteRef, Terminated};
use tokio::sync::mpsc;

use crate::common::log::Log;
use crate::common::members::{cluster, join};
use crate::common::{LONG, Net, encode_terminated, until, within};
use crate::store;
use crate::store_fixtures::on_each_store;

type RecordSender = mpsc::UnboundedSender<u64>;

async fn node() -> Node {
    Net::Tcp.builder().start().await.unwrap()
}

/// Starts an actor that forwards each received number to the returned channel.
fn listener(node: &Node) -> (RemoteRef, mpsc::UnboundedReceiver<u64>) {
    let (sender, inbox) = mpsc::unbounded_channel();
    let forward =
        async |sender: &mut RecordSender, number: u64, _: &mut Context| sender.send(number);
    let actor = node.spawn_with("/user/listener", sender, forward).unwrap();
    (node.resolve(actor.path().clone()).unwrap(), inbox)
}

async fn expect_records(
    inbox: &mut mpsc::UnboundedReceiver<u64>,
    numbers: std::ops::RangeInclusive<u64>,
) {
    for number in numbers {
        assert_eq!(within("a record", inbox.recv()).await, Some(number));
    }
}

#[tokio::test]
async fn journal_supports_composite_messages() {
    on_each_store(async |store| {
        let here = node().await;
        let there = node().await;
        here.journal::<Option<u64>>("sums", &store).unwrap().append(&Some(7)).await.unwrap();
        let sums = here.journal::<Option<u64>>("sums", &store).unwrap();
        let (sender, mut inbox) = mpsc::unbounded_channel();
        let forward = async |sender: &mut RecordSender, sum: Option<u64>, _: &mut Context| {
            sender.send(sum.unwrap_or_default())
        };
        let listener = there.spawn_with("/user/listener", sender, forward).unwrap();
        let listener = here.resolve(listener.path().clone()).unwrap();
        let _follower = sums.follow(&listener).start().unwrap();
        expect_records(&mut inbox, 7..=7).await;
    })
    .await;
}

/// Guarantee: record-delivery.
#[tokio::test]
async fn remote_follower_receives_each_record_once_in_order() {
    on_each_store(async |store| {
        let here = node().await;
        let there = node().await;
        let numbers = here.journal::<u64>("numbers", &store).unwrap();
        let all: Vec<u64> = (1..=5_000).collect();
        assert_eq!(numbers.append_all(&all).await, Ok(5_000));
        let (listener, mut inbox) = listener(&there);
        let listener = here.resolve(listener.path().clone()).unwrap();
        let follower = numbers.follow(&listener).start().unwrap();
        expect_records(&mut inbox, 1..=5_000).await;
        for number in 5_001..=5_100 {
            assert_eq!(numbers.append(&number).await, Ok(number));
        }
        expect_records(&mut inbox, 5_001..=5_100).await;
        assert!(within("the last confirmation", follower.when_confirmed(5_100)).await);
        // A stopped follower resumes from its offset.
        follower.stop();
        numbers.append(&5_101).await.unwrap();
        let resumed = numbers.follow(&listener).start().unwrap();
        expect_records(&mut inbox, 5_101..=5_101).await;
        assert!(within("the confirmation", resumed.when_confirmed(5_101)).await);
        assert!(inbox.try_recv().is_err());
        assert_eq!((follower.last_error(), resumed.last_error()), (None, None));
    })
    .await;
}

#[tokio::test]
async fn slow_follower_confirms_progress_within_batch() {
    // Batch sizes double, so this record falls in the middle of a batch.
    const FAST: u64 = 2_500;
    on_each_store(async |store| {
        let node = node().await;
        let (sender, mut inbox) = mpsc::unbounded_channel();
        let actor = async |sender: &mut RecordSender, number: u64, _: &mut Context| {
            if number > FAST {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            sender.send(number)
        };
        let actor = node.spawn_with("/user/slow", sender, actor).unwrap();
        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        numbers.append_all(&(1..=5_000).collect::<Vec<_>>()).await.unwrap();
        let follower =
            numbers.follow(&node.resolve(actor.path().clone()).unwrap()).start().unwrap();
        assert!(within("the fast records to be confirmed", follower.when_confirmed(FAST)).await);
        let mut handled = 0;
        while inbox.try_recv().is_ok() {
            handled += 1;
        }
        assert!(handled < FAST + 300, "the confirmation came only after {handled} records");
    })
    .await;
}

/// Guarantee: record-parking.
#[tokio::test]
async fn failing_record_is_retried_then_parked() {
    on_each_store(async |store| {
        let node = node().await;
        let (sender, mut inbox) = mpsc::unbounded_channel();
        let actor = async |sender: &mut RecordSender, number: u64, _: &mut Context| {
            sender.send(number).unwrap();
            if number == 2 { Err("two is too much") } else { Ok(()) }
        };
        let actor = node.spawn_with("/user/picky", sender, actor).unwrap();
        let actor = node.resolve(actor.path().clone()).unwrap();
        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        numbers.append_all(&[1, 2, 3]).await.unwrap();
        let mut letters = node.dead_letters();
        let follower = numbers.follow(&actor).max_attempts(3).start().unwrap();
        for expected in [1, 2, 2, 2, 3] {
            assert_eq!(within("a record", inbox.recv()).await, Some(expected));
        }
        assert!(within("the last confirmation", follower.when_confirmed(3)).await);
        let letter = within("a dead letter", letters.next()).await;
        let Some(Observed::Item(letter)) = letter else { panic!("{letter:?}") };
        let detail = "record 2 was parked after 3 attempts: two is too much";
        assert_eq!((letter.reason, letter.detail.as_deref()), (Reason::NoReply, Some(detail)));
    })
    .await;
}

#[tokio::test]
async fn next_record_waits_for_manual_confirmation() {
    on_each_store(async |store| {
        let node = node().await;
        let pending = Arc::new(Mutex::new(VecDeque::<(u64, ReplyTo)>::new()));
        let take = async |pending: &mut Arc<Mutex<VecDeque<_>>>, number: u64, cx: &mut Context| {
            assert!(!cx.is_ask());
            pending.lock().unwrap().push_back((number, cx.take_reply().unwrap()));
        };
        let actor = node.spawn_with("/user/slow", Arc::clone(&pending), take).unwrap();
        let actor = node.resolve(actor.path().clone()).unwrap();
        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        numbers.append_all(&[1, 2]).await.unwrap();
        let follower = numbers.follow(&actor).start().unwrap();
        for expected in 1..=2 {
            until("a record", || !pending.lock().unwrap().is_empty()).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
            let (number, record) = pending.lock().unwrap().pop_front().unwrap();
            assert_eq!((number, pending.lock().unwrap().len()), (expected, 0));
            record.confirm();
        }
        assert!(within("all confirmations", follower.when_confirmed(2)).await);
    })
    .await;
}

/// An actor that appends each record to its own journal, in the same transaction as its offset.
struct Ledger {
    store: Store,
    entries: Journal<u64>,
    /// Reports each received record, and whether the transaction was committed now or earlier.
    sender: mpsc::UnboundedSender<(u64, Committed)>,
}

/// A fixture for a journal's node and its follower's node, with the store files of both.
struct LedgerFixture {
    folder: tempfile::TempDir,
    sender: mpsc::UnboundedSender<(u64, Committed)>,
    port: u16,
}

impl LedgerFixture {
    async fn open(&self, name: &str) -> Store {
        store::open(self.folder.path().join(name)).await
    }

    /// Starts the ledger's node. If `positions` is true, the node loads the ledger's offsets from
    /// the store.
    async fn ledger(&self, positions: bool) -> (Node, Journal<u64>) {
        let store = self.open("ledger").await;
        let mut builder = Net::Tcp.builder_at(format!("tcp://127.0.0.1:{}", self.port)).closed();
        if positions {
            builder = builder.offset_store(&store);
        }
        let node = builder.start().await.unwrap();
        let entries = node.journal("entries", &store).unwrap();
        let ledger = Ledger { store, entries: entries.clone(), sender: self.sender.clone() };
        let enter = async |ledger: &mut Ledger, number: u64, cx: &mut Context| {
            let entry = ledger.store.transaction().append(&ledger.entries, &number)?.handled(cx);
            let committed = entry.commit().await?;
            ledger.sender.send((number, committed)).unwrap();
            if (number, committed) == (3, Committed::Now) {
                // Hang, so that the crash happens after the commit but before the confirmation.
                std::future::pending::<()>().await;
            }
            Ok::<_, JournalError>(())
        };
        node.spawn_with("/user/ledger", ledger, enter).unwrap();
        node.open();
        (node, entries)
    }

    /// Starts the journal's node, appends a record, and makes the ledger follow the journal.
    async fn write(&self, number: u64) -> (Node, Follower) {
        let here = node().await;
        let numbers = here.journal::<u64>("numbers", &self.open("numbers").await).unwrap();
        assert_eq!(numbers.append(&number).await, Ok(number));
        let ledger =
            format!("tcp://{}@127.0.0.1:{}/user/ledger", here.address().system(), self.port);
        let follower = numbers.follow(&here.resolve(ledger).unwrap()).start().unwrap();
        (here, follower)
    }
}

/// Guarantee: record-delivery.
/// Guarantee: record-effect-once.
#[tokio::test]
async fn transaction_is_not_repeated_after_both_nodes_crash() {
    for positions in [false, true] {
        let (sender, mut inbox) = mpsc::unbounded_channel();
        let fixture =
            LedgerFixture { folder: tempfile::tempdir().unwrap(), sender, port: reserve_port() };
        let ledger = fixture.ledger(positions).await;
        for number in 1..=3 {
            let _here = fixture.write(number).await;
            while within("a record", inbox.recv()).await != Some((number, Committed::Now)) {}
        }
        drop(ledger);
        let (_there, entries) = fixture.ledger(positions).await;
        let (_here, follower) = fixture.write(4).await;
        assert!(within("all confirmations", follower.when_confirmed(4)).await);
        let mut deliveries = Vec::new();
        while let Ok(next) = inbox.try_recv() {
            deliveries.push(next);
        }
        assert_eq!(deliveries.pop(), Some((4, Committed::Now)));
        assert_eq!(deliveries.last(), if positions { None } else { Some(&(3, Committed::Before)) });
        let mut records = entries.records(1);
        for expected in 1..=4 {
            assert_eq!(records.next().await.unwrap().map(|record| record.message), Some(expected));
        }
        assert_eq!(records.next().await, Ok(None));
    }
}

#[tokio::test]
async fn journal_continues_after_restore_from_backup() {
    let (sender, mut inbox) = mpsc::unbounded_channel();
    let fixture =
        LedgerFixture { folder: tempfile::tempdir().unwrap(), sender, port: reserve_port() };
    let _ledger = fixture.ledger(true).await;
    let file = fixture.folder.path().join("numbers");
    let backup = fixture.folder.path().join("backup");
    for (number, from, to) in [(1, &file, &backup), (2, &backup, &file), (2, &file, &backup)] {
        let (here, follower) = fixture.write(number).await;
        assert!(within("the record", follower.when_confirmed(number)).await);
        assert_eq!(inbox.recv().await, Some((number, Committed::Now)));
        drop((here, follower));
        // Wait until the store is closed before copying its file.
        drop(fixture.open("numbers").await);
        std::fs::copy(from, to).unwrap();
    }
}

#[tokio::test]
async fn forgotten_follower_receives_only_records_missing_from_its_store() {
    let (sender, mut inbox) = mpsc::unbounded_channel();
    let fixture =
        LedgerFixture { folder: tempfile::tempdir().unwrap(), sender, port: reserve_port() };
    let file = fixture.folder.path().join("ledger");
    let backup = fixture.folder.path().join("backup");
    for (number, from, to) in [(1, &file, &backup), (2, &backup, &file)] {
        let ledger = fixture.ledger(true).await;
        let (here, follower) = fixture.write(number).await;
        assert!(within("the record", follower.when_confirmed(number)).await);
        assert_eq!(inbox.recv().await, Some((number, Committed::Now)));
        let name = follower.name().to_owned();
        drop((ledger, here, follower));
        drop(fixture.open("ledger").await);
        std::fs::copy(from, to).unwrap();
        if number == 2 {
            let here = node().await;
            let numbers = here.journal::<u64>("numbers", &fixture.open("numbers").await).unwrap();
            numbers.remove_follower(&name).await.unwrap();
        }
    }
    let _ledger = fixture.ledger(true).await;
    let _here = fixture.write(3).await;
    for number in 2..=3 {
        assert_eq!(within("a record", inbox.recv()).await, Some((number, Committed::Now)));
    }
}

#[tokio::test]
async fn running_actor_receives_all_records_again_after_forget() {
    on_each_store(async |store| {
        let here = node().await;
        let there = node().await;
        let numbers = here.journal::<u64>("numbers", &store).unwrap();
        numbers.append_all(&[1, 2, 3]).await.unwrap();
        let (listener, mut inbox) = listener(&there);
        let listener = here.resolve(listener.path().clone()).unwrap();
        let mut follower = numbers.follow(&listener).start().unwrap();
        for _ in 0..2 {
            expect_records(&mut inbox, 1..=3).await;
            assert!(within("the last confirmation", follower.when_confirmed(3)).await);
            assert_eq!(numbers.remove_follower(follower.name()).await, Ok(true));
            follower = numbers.follow(&listener).start().unwrap();
        }
        expect_records(&mut inbox, 1..=3).await;
        assert!(within("the last confirmation", follower.when_confirmed(3)).await);
        // Without `forget`, the follower resumes from its offset.
        follower.stop();
        let follower = numbers.follow(&listener).start().unwrap();
        numbers.append(&4).await.unwrap();
        assert!(within("the next confirmation", follower.when_confirmed(4)).await);
        expect_records(&mut inbox, 4..=4).await;
    })
    .await;
}

#[tokio::test]
async fn records_are_retained_for_follower_without_confirmations() {
    on_each_store(async |store| {
        let node = node().await;
        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        let (listener, _inbox) = listener(&node);
        // The follower protects records from the first record on, even though the follower starts
        // while the journal is empty.
        let absent = numbers.follow(&node.resolve("/user/absent").unwrap()).start().unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
        numbers.append(&0).await.unwrap();
        until("the first delivery attempt", || absent.last_error().is_some()).await;
        let follower = numbers.follow(&listener).start().unwrap();
        numbers.set_retention(Retention::UntilConfirmed).await.unwrap();
        for _ in 0..3 {
            let last = numbers.append_all(&[0; 3_000]).await.unwrap();
            assert!(within("all confirmations", follower.when_confirmed(last)).await);
            // Offsets are persisted once per second.
            tokio::time::sleep(Duration::from_millis(1_100)).await;
        }
        let first = async || numbers.records(1).next().await.unwrap().map(|record| record.number);
        assert_eq!(first().await, Some(1));
        assert!(!numbers.remove_follower("nobody").await.unwrap());
        assert!(numbers.remove_follower(absent.name()).await.unwrap());
        assert!(!absent.when_confirmed(1).await, "the forgotten follower is still running");
        numbers.append_all(&[0; 3_000]).await.unwrap();
        until_async(async || first().await > Some(1)).await;
    })
    .await;
}

#[tokio::test]
async fn group_shares_records_and_takes_over_from_dead_member() {
    on_each_store(async |store| {
        let node = node().await;
        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        let (sender, mut inbox) = mpsc::unbounded_channel();
        let workers = node.group("workers");
        for worker in 0..2_u64 {
            let work =
                async |(worker, sender): &mut (u64, mpsc::UnboundedSender<_>),
                       number: u64,
                       _: &mut Context| { sender.send((*worker, number)) };
            let actor = node.spawn_with(format!("/user/{worker}"), (worker, sender.clone()), work);
            workers.join(actor.unwrap().path().clone()).unwrap();
        }
        let (mailbox, mut dying) = mpsc::channel::<Delivery<u64>>(8);
        workers.join(node.register::<u64, _>("/user/dying", mailbox).unwrap()).unwrap();
        numbers.append_all(&(1..=1_000).collect::<Vec<_>>()).await.unwrap();
        let follower = numbers.share(&workers).start().unwrap();
        assert_eq!(follower.name(), "group workers");

        let held = within("a record", dying.recv()).await.unwrap();
        let mut by_worker = [0, 0];
        let mut handled = BTreeSet::new();
        while handled.len() < 999 {
            let (worker, number) = within("a record", inbox.recv()).await.unwrap();
            by_worker[usize::try_from(worker).unwrap()] += 1;
            assert!(handled.insert(number) && number != held.message);
        }
        assert!(by_worker.iter().all(|count| *count > 100), "{by_worker:?}");
        assert!(follower.confirmed() < held.message);
        let lost = held.message;
        drop((held, dying));
        assert_eq!(
            within("the lost record", inbox.recv()).await.map(|(_, number)| number),
            Some(lost)
        );
        assert!(within("all confirmations", follower.when_confirmed(1_000)).await);
    })
    .await;
}

#[tokio::test]
async fn group_handles_other_records_while_some_keep_failing() {
    on_each_store(async |store| {
        let node = node().await;
        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        let (sender, mut inbox) = mpsc::unbounded_channel();
        let workers = node.group("workers");
        for worker in 0..2 {
            let work = async |sender: &mut RecordSender, number: u64, _: &mut Context| {
                if number <= 4 {
                    Err("it is a bad one")
                } else {
                    sender.send(number).unwrap();
                    Ok(())
                }
            };
            let actor = node.spawn_with(format!("/user/{worker}"), sender.clone(), work).unwrap();
            workers.join(actor.path().clone()).unwrap();
        }
        numbers.append_all(&(1..=100).collect::<Vec<_>>()).await.unwrap();
        let follower = numbers.share(&workers).max_attempts(u32::MAX).start().unwrap();
        let mut handled = BTreeSet::new();
        while handled.len() < 96 {
            assert!(handled.insert(within("a valid record", inbox.recv()).await.unwrap()));
        }
        let error = follower.last_error().unwrap();
        assert!(error.contains(": it is a bad one ("), "{error}");
        assert_eq!(follower.confirmed(), 0);
    })
    .await;
}

#[tokio::test]
async fn single_records_reach_healthy_member_despite_failing_members() {
    on_each_store(async |store| {
        let node = node().await;
        let workers = node.group("workers");
        let (sender, mut inbox) = mpsc::unbounded_channel();
        // Failing workers sort before and after the healthy worker, so the test does not depend on
        // which worker is offered records first.
        for path in ["/user/a", "/user/c"] {
            node.spawn(path, async |_: u64, _: &mut Context| Err::<(), _>("sick")).unwrap();
            workers.join(path).unwrap();
        }
        slow_worker(&node, "/user/b", &sender);
        workers.join("/user/b").unwrap();
        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        let follower = numbers.share(&workers).max_attempts(3).start().unwrap();
        for number in 1..=4 {
            numbers.append(&number).await.unwrap();
            assert!(within("the confirmation", follower.when_confirmed(number)).await);
            assert_eq!(inbox.try_recv(), Ok(number));
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn last_attempt_goes_to_healthy_member_when_several_fail() {
    for (failing, attempts) in [(2, 2), (3, 3), (4, 10)] {
        let node = node().await;
        let workers = node.group("workers");
        for path in (0..failing).map(|number| format!("/user/sick{number}")) {
            node.spawn(&*path, async |_: u64, _: &mut Context| Err::<(), _>("sick")).unwrap();
            workers.join(&*path).unwrap();
        }
        let work =
            async |_: u64, _: &mut Context| tokio::time::sleep(Duration::from_millis(100)).await;
        workers.join(node.spawn("/user/sound", work).unwrap().path().clone()).unwrap();
        let numbers = node.journal::<u64>("numbers", &Store::in_memory()).unwrap();
        let follower = numbers.share(&workers).max_attempts(attempts).start().unwrap();
        for number in 1..=100 {
            numbers.append(&number).await.unwrap();
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        assert!(follower.when_confirmed(100).await);
        // A worker is known to be failing only after its first failure, so the first few records
        // may be parked.
        let parked = numbers.parked().await.unwrap();
        assert!(
            parked.iter().all(|record| record.number < failing),
            "{failing} failing workers: {parked:?}"
        );
    }
}

#[tokio::test]
async fn parked_records_survive_restart_and_are_retried_on_request() {
    let folder = tempfile::tempdir().unwrap();
    let (sender, mut inbox) = mpsc::unbounded_channel();
    let is_fixed = Arc::new(AtomicBool::new(false));
    let start = async || {
        let node = node().await;
        let store = store::open(folder.path().join("store")).await;
        let work = async |(sender, is_fixed): &mut (RecordSender, Arc<AtomicBool>),
                          number: u64,
                          _: &mut Context| {
            if number % 2 == 0 && !is_fixed.load(Ordering::Relaxed) {
                Err("even")
            } else {
                sender.send(number).unwrap();
                Ok(())
            }
        };
        let worker = (sender.clone(), Arc::clone(&is_fixed));
        node.spawn_with("/user/worker", worker, work).unwrap();
        node.group("workers").join("/user/worker").unwrap();
        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        // Use a group, whose follower name stays the same after a restart.
        let follower = numbers.share(&node.group("workers")).max_attempts(2).start().unwrap();
        (node, numbers, follower)
    };
    let (node, numbers, follower) = start().await;
    numbers.append_all(&[1, 2, 3, 4]).await.unwrap();
    assert!(within("all confirmations", follower.when_confirmed(4)).await);
    assert_eq!((inbox.recv().await, inbox.recv().await), (Some(1), Some(3)));
    drop((node, numbers, follower));

    let (_node, numbers, follower) = start().await;
    let parked = numbers.parked().await.unwrap();
    let summary = |record: &ParkedRecord<u64>| {
        (record.follower.clone(), record.number, record.message, record.why.clone())
    };
    let expected = |number| ("group workers".to_owned(), number, Some(number), "even".to_owned());
    assert_eq!(parked.iter().map(summary).collect::<Vec<_>>(), [expected(2), expected(4)]);
    assert_eq!(numbers.retry("nobody", ..).await, Ok(0));
    // The retry fails, and the record is parked again.
    assert_eq!(numbers.retry(follower.name(), 3..).await, Ok(1));
    let time = parked[1].time;
    until_async(async || numbers.parked().await.unwrap()[1].time > time).await;
    is_fixed.store(true, Ordering::Relaxed);
    assert_eq!(numbers.retry(follower.name(), ..).await, Ok(2));
    assert_eq!(within("the first retried record", inbox.recv()).await, Some(2));
    assert_eq!(within("the second retried record", inbox.recv()).await, Some(4));
    until_async(async || numbers.parked().await.unwrap().is_empty()).await;
    assert_eq!(numbers.append(&5).await, Ok(5));
    assert_eq!(within("the next record", inbox.recv()).await, Some(5));
    assert!(within("the confirmation", follower.when_confirmed(5)).await);
}

/// Polls an asynchronous condition until the condition is true.
async fn until_async(condition: impl AsyncFn() -> bool) {
    let polling = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    within("the condition to hold", polling).await;
}

#[tokio::test]
async fn single_follower_can_retry_and_discard_parked_record() {
    on_each_store(async |store| {
        let node = node().await;
        let (sender, mut inbox) = mpsc::unbounded_channel();
        let work = async |sender: &mut RecordSender, number: u64, _: &mut Context| {
            sender.send(number).unwrap();
            if number == 1 { Err("one") } else { Ok(()) }
        };
        node.spawn_with("/user/worker", sender, work).unwrap();
        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        numbers.append_all(&[1, 2]).await.unwrap();
        let worker = node.resolve("/user/worker").unwrap();
        let follower = numbers.follow(&worker).max_attempts(1).start().unwrap();
        assert!(within("all confirmations", follower.when_confirmed(2)).await);
        expect_records(&mut inbox, 1..=2).await;
        let time = numbers.parked().await.unwrap()[0].time;
        assert_eq!(numbers.retry(follower.name(), 1..=1).await, Ok(1));
        expect_records(&mut inbox, 1..=1).await;
        // The retry has failed, so the record is parked again.
        until_async(async || numbers.parked().await.unwrap()[0].time > time).await;
        assert_eq!(numbers.discard(follower.name(), ..).await, Ok(1));
        assert_eq!(numbers.parked().await, Ok(Vec::new()));
    })
    .await;
}

#[tokio::test]
async fn records_after_failing_record_are_not_redelivered_on_restart() {
    on_each_store(async |store| {
        let node = node().await;
        let (sender, mut inbox) = mpsc::unbounded_channel();
        let work = async |sender: &mut RecordSender, number: u64, _: &mut Context| {
            if number == 1 {
                Err("one")
            } else {
                sender.send(number).unwrap();
                Ok(())
            }
        };
        node.spawn_with("/user/worker", sender, work).unwrap();
        let workers = node.group("workers");
        workers.join("/user/worker").unwrap();
        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        let mut expected = 2;
        for last in [100, 200] {
            let all: Vec<_> = (numbers.last().unwrap() + 1..=last).collect();
            numbers.append_all(&all).await.unwrap();
            let follower = numbers.share(&workers).start().unwrap();
            expect_records(&mut inbox, expected..=last).await;
            expected = last + 1;
            // Wait until the follower has processed the last confirmation before stopping the
            // follower.
            until("the follower to process the last confirmation", || {
                format!("{follower:?}").ends_with("waiting: 1 }")
            })
            .await;
            follower.stop();
        }
        assert!(inbox.try_recv().is_err());
    })
    .await;
}

/// Appends the next `count` consecutive numbers to a journal.
async fn append_next(numbers: &Journal<u64>, count: u64) -> Result<u64, JournalError> {
    let last = numbers.last()?;
    numbers.append_all(&(last + 1..=last + count).collect::<Vec<_>>()).await
}

/// Shuts a node down while records of its journal are being handled and new records are being
/// appended.
async fn shut_down_under_load(node: Node, numbers: Journal<u64>) {
    let appending = tokio::spawn(async move {
        while append_next(&numbers, 1).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    });
    let report = within("the shutdown", node.shutdown(LONG)).await;
    assert!(report.is_clean(), "{report}");
    appending.abort();
    assert!(appending.await.is_err());
}

/// Starts an actor that takes 15 ms per record.
fn slow_worker(node: &Node, path: &str, sender: &RecordSender) {
    let work = async |sender: &mut RecordSender, number: u64, _: &mut Context| {
        tokio::time::sleep(Duration::from_millis(15)).await;
        sender.send(number)
    };
    node.spawn_with(path, sender.clone(), work).unwrap();
}

#[tokio::test]
async fn group_repeats_no_record_after_graceful_shutdown() {
    on_each_store(async |store| {
        let there = cluster(1).await.remove(0);
        let (sender, mut inbox) = mpsc::unbounded_channel();
        for path in ["/user/a", "/user/b", "/user/c"] {
            slow_worker(&there, path, &sender);
            there.group("workers").join(path).unwrap();
        }
        let mut handled = Vec::new();
        let start = async || {
            let here = join(&there).await;
            within("the group", here.group("workers").when_members(3)).await.unwrap();
            let numbers = here.journal::<u64>("numbers", &store).unwrap();
            let follower = numbers.share(&here.group("workers")).start().unwrap();
            (here, numbers, follower)
        };
        for _ in 0..2 {
            let (here, numbers, _follower) = start().await;
            append_next(&numbers, 40).await.unwrap();
            for _ in 0..20 {
                handled.push(within("a record", inbox.recv()).await.unwrap());
            }
            shut_down_under_load(here, numbers).await;
        }
        let (_here, numbers, follower) = start().await;
        let last = numbers.last().unwrap();
        assert!(within("all confirmations", follower.when_confirmed(last)).await);
        while let Ok(number) = inbox.try_recv() {
            handled.push(number);
        }
        handled.sort_unstable();
        let duplicates: Vec<_> = handled.windows(2).filter(|pair| pair[0] == pair[1]).collect();
        assert!(duplicates.is_empty(), "{duplicates:?}");
        assert_eq!(handled, (1..=last).collect::<Vec<_>>());
    })
    .await;
}

#[tokio::test]
async fn only_records_in_flight_at_shutdown_deadline_are_redelivered() {
    on_each_store(async |store| {
        let there = cluster(1).await.remove(0);
        let (sender, mut inbox) = mpsc::unbounded_channel();
        let (mailbox, mut stuck) = mpsc::channel::<Delivery<u64>>(8);
        there.register::<u64, _>("/user/stuck", mailbox).unwrap();
        let forward =
            async |sender: &mut RecordSender, number: u64, _: &mut Context| sender.send(number);
        there.spawn_with("/user/listener", sender, forward).unwrap();
        let workers = there.group("workers");
        workers.join("/user/stuck").unwrap();
        workers.join("/user/listener").unwrap();
        let start = async |members| {
            let here = join(&there).await;
            within("the group", here.group("workers").when_members(members)).await.unwrap();
            let numbers = here.journal::<u64>("numbers", &store).unwrap();
            let follower = numbers.share(&here.group("workers")).start().unwrap();
            (here, numbers, follower)
        };
        let (here, numbers, _follower) = start(2).await;
        append_next(&numbers, 100).await.unwrap();
        let held = within("a record", stuck.recv()).await.unwrap();
        for _ in 0..99 {
            assert_ne!(within("another record", inbox.recv()).await, Some(held.message));
        }
        within("the shutdown", here.shutdown(Duration::from_secs(2))).await;
        workers.leave("/user/stuck").unwrap();
        let (_here, _numbers, follower) = start(1).await;
        assert!(within("all confirmations", follower.when_confirmed(100)).await);
        assert_eq!(inbox.try_recv(), Ok(held.message));
        assert!(inbox.try_recv().is_err());
    })
    .await;
}

#[tokio::test]
async fn graceful_shutdown_persists_follower_offset() {
    const FAST: u64 = 4_000;
    on_each_store(async |store| {
        let there = node().await;
        let (sender, mut inbox) = mpsc::unbounded_channel();
        let work = async |sender: &mut RecordSender, number: u64, _: &mut Context| {
            if number > FAST {
                tokio::time::sleep(Duration::from_millis(15)).await;
            }
            sender.send(number)
        };
        there.spawn_with("/user/slow", sender, work).unwrap();
        let path = there.path("/user/slow").unwrap();
        let here = node().await;
        let numbers = here.journal::<u64>("numbers", &store).unwrap();
        append_next(&numbers, 20_000).await.unwrap();
        let _follower = numbers.follow(&here.resolve(path.clone()).unwrap()).start().unwrap();
        expect_records(&mut inbox, 1..=FAST + 3).await;
        shut_down_under_load(here, numbers).await;
        let mut last = FAST + 3;
        while let Ok(number) = inbox.try_recv() {
            last = number;
        }
        assert!(
            last < FAST + 300,
            "the follower should stop after its current record, not finish the batch: {last}"
        );
        // Stop the follower's node, so that the offset can only come from the store.
        there.shutdown(LONG).await;
        let here = node().await;
        let numbers = here.journal::<u64>("numbers", &store).unwrap();
        let follower = numbers.follow(&here.resolve(path).unwrap()).start().unwrap();
        // With PostgreSQL, the follower's task loads the offset asynchronously. Until then,
        // `confirmed` returns the last cached value.
        until("the offset to be loaded", || follower.confirmed() >= last).await;
        assert_eq!(follower.confirmed(), last);
    })
    .await;
}

#[tokio::test]
async fn unreachable_follower_does_not_delay_shutdown() {
    on_each_store(async |store| {
        let here = node().await;
        let there = node().await;
        let numbers = here.journal::<u64>("numbers", &store).unwrap();
        let path = there.path("/user/gone").unwrap();
        there.shutdown(LONG).await;
        numbers.append(&0).await.unwrap();
        let _follower = numbers.follow(&here.resolve(path).unwrap()).start().unwrap();
        within("the shutdown", here.shutdown(Duration::from_secs(3_600))).await;
    })
    .await;
}

/// Also covers a member that has left the cluster, which is never contacted again except as a new
/// incarnation.
#[tokio::test]
async fn follower_on_stopped_node_reports_os_error() {
    for is_member in [false, true] {
        let (here, there) = if is_member {
            let mut nodes = cluster(2).await;
            (nodes.remove(0), nodes.remove(0))
        } else {
            (node().await, node().await)
        };
        let (listener, mut inbox) = listener(&there);
        let listener = here.resolve(listener.path().clone()).unwrap();
        let numbers = here.journal::<u64>("numbers", &Store::in_memory()).unwrap();
        let follower = numbers.follow(&listener).start().unwrap();
        numbers.append(&1).await.unwrap();
        expect_records(&mut inbox, 1..=1).await;
        there.shutdown(LONG).await;
        numbers.append(&2).await.unwrap();
        let last_error = || follower.last_error().unwrap_or_default();
        until("the follower's error", || last_error().to_lowercase().contains("refused")).await;
        assert!(last_error().starts_with("record 2: cannot reach tcp://"), "{}", last_error());
    }
}

#[tokio::test(start_paused = true)]
async fn journals_work_in_paused_time() {
    const ONE_HOUR: Duration = Duration::from_secs(3_600);
    let node = node().await;
    let folder = tempfile::tempdir().unwrap();
    let stores = [Store::in_memory(), Store::open(folder.path().join("store")).unwrap()];
    let (listener, mut inbox) = listener(&node);
    for store in stores {
        let numbers = node.journal::<u64>("numbers", &store).unwrap();
        let follower = numbers.follow(&listener).start().unwrap();
        for number in 1..=100 {
            let appended = tokio::time::timeout(ONE_HOUR, numbers.append(&number)).await;
            assert_eq!(appended, Ok(Ok(number)));
            assert_eq!(tokio::time::timeout(ONE_HOUR, inbox.recv()).await, Ok(Some(number)));
            let confirmed = tokio::time::timeout(ONE_HOUR, follower.when_confirmed(number)).await;
            assert_eq!(confirmed, Ok(true));
        }
    }
}

/// An actor may take minutes for a record, as long as no other records are waiting.
#[tokio::test(start_paused = true)]
async fn follower_that_blocks_later_records_is_reported_within_half_a_minute() {
    let log = Log::start();
    let node = node().await;
    let hang = async |number: u64, _: &mut Context| {
        if number == 100 {
            std::future::pending::<()>().await;
        }
    };
    node.spawn("/user/printer", hang).unwrap();
    let numbers = node.journal::<u64>("numbers", &Store::in_memory()).unwrap();
    numbers.append_all(&(1..=100).collect::<Vec<_>>()).await.unwrap();
    let follower = numbers.follow(&node.resolve("/user/printer").unwrap()).start().unwrap();
    tokio::time::sleep(Duration::from_secs(240)).await;
    assert_eq!(follower.last_error(), None);
    numbers.append(&101).await.unwrap();
    tokio::time::sleep(Duration::from_secs(30)).await;
    let reason = "the actor has been processing the record for more than 10 s";
    assert_eq!(follower.last_error(), Some(format!("record 100: {reason}")));
    tokio::time::sleep(Duration::from_secs(30)).await;
    let lines = log.lines_with(Code::JournalFollowerStalled);
    let [line] = &lines[..] else { panic!("{}", log.text()) };
    assert!(
        ["subject=numbers ", "/user/printer", reason].iter().all(|part| line.contains(part)),
        "{line}"
    );
}

#[tokio::test(start_paused = true)]
async fn actor_stuck_on_only_record_is_reported_after_minutes() {
    let node = node().await;
    let hang = async |_: u64, _: &mut Context| std::future::pending::<()>().await;
    let printer = node.spawn("/user/printer", hang);
    let worker = node.spawn("/user/worker", hang);
    node.group("workers").join(worker.unwrap().path().clone()).unwrap();
    let numbers = node.journal::<u64>("numbers", &Store::in_memory()).unwrap();
    numbers.append(&1).await.unwrap();
    let followers = [
        numbers.follow(&node.resolve(printer.unwrap().path().clone()).unwrap()).start().unwrap(),
        numbers.share(&node.group("workers")).start().unwrap(),
    ];
    tokio::time::sleep(Duration::from_secs(240)).await;
    assert!(followers.iter().all(|follower| follower.last_error().is_none()));
    tokio::time::sleep(Duration::from_secs(120)).await;
    // The error also remains after the journal has repeated its ask.
    for minute in 6..30 {
        for follower in &followers {
            let error = follower.last_error().unwrap_or_default();
            assert!(error.starts_with("record 1: "), "minute {minute}: {error}");
        }
        tokio::time::sleep(Duration::from_secs(60)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn half_hour_database_outage_loses_no_record() {
    let node = node().await;
    let start = tokio::time::Instant::now();
    let (sender, mut inbox) = mpsc::unbounded_channel();
    let work = async |(sender, start): &mut (RecordSender, tokio::time::Instant),
                      number: u64,
                      _: &mut Context| {
        if start.elapsed() < Duration::from_secs(1_800) {
            Err("no database")
        } else {
            sender.send(number).unwrap();
            Ok(())
        }
    };
    let actor = node.spawn_with("/user/worker", (sender, start), work).unwrap();
    node.group("workers").join(actor.path().clone()).unwrap();
    let numbers = node.journal::<u64>("numbers", &Store::in_memory()).unwrap();
    numbers.append_all(&(1..=10).collect::<Vec<_>>()).await.unwrap();
    let followers = [
        numbers.follow(&node.resolve("/user/worker").unwrap()).start().unwrap(),
        numbers.share(&node.group("workers")).start().unwrap(),
    ];
    for follower in followers {
        assert!(follower.when_confirmed(10).await);
    }
    let mut handled = Vec::new();
    while let Ok(number) = inbox.try_recv() {
        handled.push(number);
    }
    handled.sort_unstable();
    assert_eq!(handled, (1..=10).flat_map(|number| [number, number]).collect::<Vec<_>>());
}

#[tokio::test]
async fn misuse_returns_specific_errors() {
    let node = node().await;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("store");
    let store = Store::open(&path).unwrap();
    assert_eq!(Store::open(&path).err(), Some(StoreError::InUse { path: path.clone() }));
    let numbers = node.journal::<u64>("numbers", &store).unwrap();
    let other = node.journal::<String>("numbers", &store).err().unwrap();
    let expected = "journal `numbers` contains messages of a type other than `tellwire.v1.String`";
    assert_eq!(other.to_string(), expected);
    assert_eq!(node.journal::<u64>("", &store).err(), Some(JournalError::Name { length: 0 }));

    numbers.append(&1).await.unwrap();
    node.spawn("/user/reader", async |_: String, _: &mut Context| {}).unwrap();
    let reader = node.resolve("/user/reader").unwrap();
    let follower = numbers.follow(&reader).start().unwrap();
    let twice = numbers.follow(&reader).start().err();
    assert_eq!(twice, Some(FollowError::Twice { follower: reader.path().to_string() }));
    until("the follower's error", || follower.last_error().is_some()).await;
    assert_eq!(follower.last_error().unwrap(), "record 1: not accepted by the actor");

    let elsewhere = node.journal::<u64>("numbers", &Store::in_memory()).unwrap();
    let mixed = store.transaction().append(&elsewhere, &1).err().unwrap();
    assert_eq!(mixed, JournalError::OtherStore { name: "numbers".to_owned() });
    numbers.set_retention(Retention::UntilConfirmed).await.unwrap();
    assert_eq!(numbers.last(), Ok(1));
}

#[tokio::test]
async fn members_only_actor_refuses_records_from_former_member() {
    on_each_store(async |store| {
        let node = || Net::Tcp.node_with(|settings| settings.cluster.quarantine_left_after = LONG);
        let here = node().await;
        let there = node().await;
        here.cluster().join([there.address()]).await.unwrap();
        within("a member", here.cluster().when_up()).await.unwrap();
        let (mailbox, mut inbox) = mpsc::channel::<Delivery<u64>>(8);
        let actor = there.registration("/user/members").accept::<u64, _>(mailbox);
        let path = actor.only_from(Peers::Members).register().unwrap();
        let numbers = here.journal::<u64>("numbers", &store).unwrap();
        numbers.append_all(&[1, 2]).await.unwrap();
        let follower = numbers.follow(&here.resolve(path).unwrap()).start().unwrap();
        let first = within("a record", inbox.recv()).await.unwrap();
        within("the node to leave", here.cluster().leave()).await.unwrap();
        until("the other node to remove the member", || there.cluster().members().len() == 1).await;
        // The second record arrived in the same batch as the first, before the node left.
        first.envelope.reply.unwrap().confirm();
        until("the follower's error", || follower.last_error().is_some()).await;
        let reason = "record 2: the actor accepts messages only from members";
        assert_eq!((follower.last_error().as_deref(), follower.confirmed()), (Some(reason), 1));
        assert!(inbox.try_recv().is_err());
    })
    .await;
}

#[tokio::test]
async fn remote_journal_cannot_deliver_terminated() {
    on_each_store(async |store| {
        let here = node().await;
        let there = node().await;
        let (mailbox, mut inbox) = mpsc::channel::<Delivery<Terminated>>(8);
        let path = there.register::<Terminated, _>("/user/watcher", mailbox).unwrap();
        let terminated: Terminated = bincode::serde::decode_from_slice(
            &encode_terminated(&there.path("/user/alive").unwrap().to_string()),
            bincode::config::standard(),
        )
        .unwrap()
        .0;
        let terminations = here.journal::<Terminated>("ends", &store).unwrap();
        terminations.append(&terminated).await.unwrap();
        let follower = terminations.follow(&here.resolve(path).unwrap()).start().unwrap();
        until("the follower's error", || follower.last_error().is_some()).await;
        let reason = "record 1: the actor accepts this message type only from its own node";
        assert_eq!(follower.last_error().as_deref(), Some(reason));
        assert!(inbox.try_recv().is_err());
    })
    .await;
}
