//! Tests of backup and restore for the stores of followers and journals, including cases that only
//! resemble a restore.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use tellwire::address::Address;
use tellwire::journal::{Follower, Journal, Retention, Store};
use tellwire::node::{Context, NodeBuilder};
use tellwire::{Node, RemoteRef};
use tokio::sync::mpsc;

use crate::common::log::Log;
use crate::common::{Net, until, within};
use crate::store;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// How the actor writes the bill for a visit.
#[derive(Debug, Clone, Copy, PartialEq)]
enum OffsetMode {
    /// The bill and the offset are written in the same transaction.
    Transactional,
    /// The bill is written first, and the offset some time later.
    Deferred,
}

/// An actor that appends a bill for each visit to its own journal, except for the visits that are
/// set to fail.
#[derive(Clone)]
struct Billing {
    mode: OffsetMode,
    /// The lowest visit number for which the handler fails.
    fails_from: u64,
    delivered: mpsc::UnboundedSender<u64>,
    /// The address of the actor's node, or `None` before the first start.
    address: Option<Address>,
}

/// The state of a running actor.
struct BillingState {
    billing: Billing,
    store: Store,
    bills: Journal<u64>,
}

/// A running instance of the actor's node.
struct BillingNode {
    node: Node,
    store: Store,
    bills: Journal<u64>,
}

/// A fixture with a journal of visits, its follower, and the store files of both sides.
struct Fixture {
    folder: tempfile::TempDir,
    node: Node,
    store: Store,
    visits: Journal<u64>,
    follower: Follower,
    billing: Billing,
    delivered: mpsc::UnboundedReceiver<u64>,
}

impl Billing {
    async fn start(&self, file: PathBuf) -> BillingNode {
        let store = store::open(file).await;
        let configure = |builder: NodeBuilder| builder.offset_store(&store).closed();
        let node = match &self.address {
            Some(address) => Net::Tcp.restart_with(address, configure).await,
            None => configure(Net::Tcp.builder()).start().await.unwrap(),
        };
        let bills = node.journal::<u64>("bills", &store).unwrap();
        let state =
            BillingState { billing: self.clone(), store: store.clone(), bills: bills.clone() };
        node.spawn_with("/user/billing", state, bill).unwrap();
        node.open();
        BillingNode { node, store, bills }
    }
}

async fn bill(state: &mut BillingState, visit: u64, cx: &mut Context) -> Result<(), Failure> {
    let BillingState { billing, store, bills } = state;
    billing.delivered.send(visit)?;
    if visit >= billing.fails_from {
        return Err("too much".into());
    }
    if billing.mode == OffsetMode::Transactional {
        store.transaction().append(bills, &visit)?.handled(cx).commit().await?;
    } else {
        bills.append(&visit).await?;
    }
    Ok(())
}

impl Fixture {
    /// Starts both nodes, and waits until the actor has handled visits 1 to 3.
    async fn start(mode: OffsetMode) -> (Self, BillingNode) {
        let folder = tempfile::tempdir().unwrap();
        let (sender, delivered) = mpsc::unbounded_channel();
        let mut billing =
            Billing { mode, fails_from: FAILING_VISIT, delivered: sender, address: None };
        let run = billing.start(folder.path().join("bills")).await;
        billing.address = Some(run.node.address());
        let fixture = Self::follow(folder, billing, delivered).await;
        fixture.visit(&[1, 2, 3]).await;
        // This write also flushes the pending offset.
        run.bills.set_retention(Retention::All).await.unwrap();
        (fixture, run)
    }

    async fn follow(
        folder: tempfile::TempDir,
        billing: Billing,
        delivered: mpsc::UnboundedReceiver<u64>,
    ) -> Self {
        let node = Net::Tcp.node().await;
        let store = store::open(folder.path().join("visits")).await;
        let visits = node.journal::<u64>("visits", &store).unwrap();
        let actor = format!("{}/user/billing", billing.address.as_ref().unwrap());
        let follower =
            visits.follow(&node.resolve(actor).unwrap()).max_attempts(1).start().unwrap();
        Self { folder, node, store, visits, follower, billing, delivered }
    }

    /// Simulates a crash and restart of the journal's node, optionally restoring a backup.
    async fn restart_journal(self, backup: Option<&str>) -> Self {
        let Self { folder, node, store, visits, follower, billing, delivered } = self;
        drop((node, store, visits, follower));
        let file = folder.path().join("visits");
        drop(store::open(file.clone()).await);
        if let Some(backup) = backup {
            fs::copy(folder.path().join(backup), file).unwrap();
        }
        Self::follow(folder, billing, delivered).await
    }

    /// Stops the follower gracefully, so that the journal persists the offset.
    async fn stop_follower(self) -> Self {
        self.follower.stop();
        assert!(!self.follower.when_confirmed(u64::MAX).await);
        self
    }

    /// Returns a reference to the actor from the journal's node.
    fn actor(&self) -> RemoteRef {
        self.node.resolve(self.follower.name()).unwrap()
    }

    async fn back_up_visits(&self, name: &str) {
        self.store.back_up(self.file(name)).await.unwrap();
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Appends visits, and waits until the follower's offset has passed them.
    async fn visit(&self, visits: &[u64]) {
        let last = self.visits.append_all(visits).await.unwrap();
        assert!(within("the bills", self.follower.when_confirmed(last)).await);
    }

    /// Simulates a crash and restart of the actor's node, optionally restoring a backup.
    async fn restart_follower(&self, run: BillingNode, backup: Option<&str>) -> BillingNode {
        drop(run);
        drop(store::open(self.file("bills")).await);
        if let Some(backup) = backup {
            fs::copy(self.file(backup), self.file("bills")).unwrap();
        }
        self.billing.start(self.file("bills")).await
    }

    /// Returns the visits delivered to the actor since the last call.
    fn delivered(&mut self) -> Vec<u64> {
        std::iter::from_fn(|| self.delivered.try_recv().ok()).collect()
    }
}

impl BillingNode {
    async fn bills(&self) -> Vec<u64> {
        let mut records = self.bills.records(1);
        let mut all = Vec::new();
        while let Some(record) = records.next().await.unwrap() {
            all.push(record.message);
        }
        all
    }
}

/// Guarantee: restored-follower.
#[tokio::test]
async fn restored_follower_receives_lost_records_again() {
    for mode in [OffsetMode::Transactional, OffsetMode::Deferred] {
        let (fixture, run) = Fixture::start(mode).await;
        run.store.back_up(fixture.file("backup")).await.unwrap();
        fixture.visit(&[4, 5]).await;
        let fixture = fixture.restart_journal(None).await;
        fixture.visit(&[6]).await;
        let run = fixture.restart_follower(run, Some("backup")).await;
        fixture.visit(&[7]).await;
        assert_eq!(run.bills().await, [1, 2, 3, 4, 5, 6, 7], "{mode:?}");
        // Restore the same backup again, after the follower has advanced further.
        let run = fixture.restart_follower(run, Some("backup")).await;
        fixture.visit(&[8]).await;
        assert_eq!(run.bills().await, [1, 2, 3, 4, 5, 6, 7, 8], "{mode:?}");
    }
}

/// By the time the follower is restored, the record numbers in its backup refer to different
/// records.
#[tokio::test]
async fn follower_can_be_restored_after_its_journal() {
    for new_count in 1..=6 {
        let (fixture, run) = Fixture::start(OffsetMode::Transactional).await;
        fixture.back_up_visits("old visits").await;
        fixture.visit(&[4, 5, 6]).await;
        run.store.back_up(fixture.file("backup")).await.unwrap();
        let fixture = fixture.restart_journal(Some("old visits")).await;
        let new: Vec<_> = (10..10 + new_count).collect();
        fixture.visit(&new).await;
        let run = fixture.restart_follower(run, Some("backup")).await;
        fixture.visit(&[20]).await;
        let expected = [&[1, 2, 3, 4, 5, 6][..], &new, &[20]].concat();
        assert_eq!(run.bills().await, expected, "{new_count}");
    }
}

/// Each scenario is a sequence of steps:
///
/// - A number appends a visit.
/// - `J` backs up the journal, and `j` restores the backup.
/// - `F` backs up the follower's store, and `f` restores the backup.
/// - `r` restarts the journal's node.
/// - `L` saves a newer file of the journal, and `l` returns to the newer file.
#[tokio::test]
async fn restored_follower_catches_up_across_journal_restarts() {
    for scenario in [
        "J 4 5 F j 6 7 r 8 f",
        "J 4 5 j F 6 7 r 8 f",
        "J 4 5 F j 6 7 r f",
        "J r 4 5 j F 6 7 r 8 f",
        "J 4 5 6 7 F j 8 r 9 r 10 r 11 r 12 r 13 f",
        "J 4 5 j 6 F 7 r 8 f",
        "J F 4 5 r L j f 6 7 l",
        "J F 4 5 r L j f 6 7 8 r 9 l",
        "J F 4 5 r L j f l",
    ] {
        let (mut fixture, mut run) = Fixture::start(OffsetMode::Transactional).await;
        for step in scenario.split(' ') {
            match step {
                "J" => fixture.back_up_visits("old visits").await,
                "L" => fixture.back_up_visits("later visits").await,
                "l" => fixture = fixture.restart_journal(Some("later visits")).await,
                "F" => run.store.back_up(fixture.file("backup")).await.unwrap(),
                "j" => fixture = fixture.restart_journal(Some("old visits")).await,
                "f" => run = fixture.restart_follower(run, Some("backup")).await,
                "r" => fixture = fixture.stop_follower().await.restart_journal(None).await,
                visit => fixture.visit(&[visit.parse().unwrap()]).await,
            }
        }
        fixture.visit(&[20]).await;
        let bills = run.bills().await;
        let mut visits = fixture.visits.records(1);
        while let Some(visit) = visits.next().await.unwrap() {
            let times = bills.iter().filter(|bill| **bill == visit.message).count();
            assert_eq!(times, 1, "{scenario}: {} in {bills:?}", visit.message);
        }
    }
}

/// The journal's backup contains the records, but predates their parking.
///
/// Guarantee: parked-after-restore.
#[tokio::test]
async fn records_parked_after_journal_backup_are_redelivered() {
    for mode in [OffsetMode::Transactional, OffsetMode::Deferred] {
        for starts_new_term in [false, true] {
            let (mut fixture, run) = Fixture::start(mode).await;
            if starts_new_term {
                fixture = fixture.stop_follower().await.restart_journal(None).await;
            }
            let fixture = fixture.stop_follower().await;
            fixture.visits.append_all(&[FAILING_VISIT, 5, FAILING_VISIT + 1, 7]).await.unwrap();
            fixture.back_up_visits("old visits").await;
            let mut fixture = fixture.restart_journal(None).await;
            assert!(within("the bills", fixture.follower.when_confirmed(7)).await);
            assert_eq!(fixture.visits.parked().await.unwrap().len(), 2);
            // One of the two parked records fails again.
            fixture.billing.fails_from = FAILING_VISIT + 1;
            run.bills.set_retention(Retention::All).await.unwrap();
            let run = fixture.restart_follower(run, None).await;
            let fixture = fixture.restart_journal(Some("old visits")).await;
            fixture.visit(&[8]).await;
            let mut bills = run.bills().await;
            if mode == OffsetMode::Deferred {
                // The last offset may not have been persisted, so duplicates are possible.
                bills.sort_unstable();
                bills.dedup();
                assert_eq!(bills, [1, 2, 3, 5, 7, 8, FAILING_VISIT], "{starts_new_term}");
            } else {
                assert_eq!(bills, [1, 2, 3, 5, 7, FAILING_VISIT, 8], "{starts_new_term}");
            }
            let parked = fixture.visits.parked().await.unwrap();
            assert_eq!(parked.iter().map(|record| record.number).collect::<Vec<_>>(), [6]);
        }
    }
}

#[tokio::test]
async fn forgotten_follower_receives_unhandled_parked_records() {
    for restarts in [false, true] {
        let (mut fixture, run) = Fixture::start(OffsetMode::Transactional).await;
        fixture.visit(&[FAILING_VISIT, FAILING_VISIT + 1, 6]).await;
        fixture.billing.fails_from = u64::MAX;
        let mut run = fixture.restart_follower(run, None).await;
        assert_eq!(fixture.visits.retry(fixture.follower.name(), 4..=4).await, Ok(1));
        let handled = async {
            while fixture.visits.parked().await.unwrap().len() > 1 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        within("the retry", handled).await;
        for last in [7, 8] {
            if restarts {
                run.bills.set_retention(Retention::All).await.unwrap();
                run = fixture.restart_follower(run, None).await;
            }
            fixture.visits.remove_follower(fixture.follower.name()).await.unwrap();
            fixture.follower = fixture.visits.follow(&fixture.actor()).start().unwrap();
            fixture.visit(&[last]).await;
        }
        assert_eq!(
            run.bills().await,
            [1, 2, 3, 6, FAILING_VISIT, FAILING_VISIT + 1, 7, 8],
            "{restarts}"
        );
    }
}

/// The actor's node does not persist offsets, and keeps running throughout.
#[tokio::test]
async fn storeless_actor_receives_record_unparked_by_journal_restore() {
    let folder = tempfile::tempdir().unwrap();
    let node = Net::Tcp.node().await;
    let (sender, delivered) = mpsc::unbounded_channel();
    let handler = async |sender: &mut mpsc::UnboundedSender<u64>, visit: u64, _: &mut Context| {
        sender.send(visit).unwrap();
        if visit < FAILING_VISIT { Ok(()) } else { Err("too much") }
    };
    node.spawn_with("/user/billing", sender.clone(), handler).unwrap();
    let address = Some(node.address());
    let billing = Billing {
        mode: OffsetMode::Deferred,
        fails_from: FAILING_VISIT,
        delivered: sender,
        address,
    };
    let fixture = Fixture::follow(folder, billing, delivered).await;
    fixture.visit(&[1]).await;
    let fixture = fixture.stop_follower().await;
    fixture.visits.append_all(&[FAILING_VISIT, 3]).await.unwrap();
    fixture.back_up_visits("old visits").await;
    let fixture = fixture.restart_journal(None).await;
    assert!(within("the bills", fixture.follower.when_confirmed(3)).await);
    let mut fixture = fixture.restart_journal(Some("old visits")).await;
    fixture.visit(&[4]).await;
    assert_eq!(fixture.delivered(), [1, FAILING_VISIT, 3, FAILING_VISIT, 4]);
    assert_eq!(fixture.visits.parked().await.unwrap().len(), 1);
}

#[tokio::test]
async fn file_copy_works_as_backup_with_transactional_offsets() {
    let (fixture, run) = Fixture::start(OffsetMode::Transactional).await;
    drop(run);
    drop(store::open(fixture.file("bills")).await);
    fs::copy(fixture.file("bills"), fixture.file("copy")).unwrap();
    let run = fixture.billing.start(fixture.file("bills")).await;
    fixture.visit(&[4, 5]).await;
    let run = fixture.restart_follower(run, Some("copy")).await;
    fixture.visit(&[6]).await;
    assert_eq!(run.bills().await, [1, 2, 3, 4, 5, 6]);
}

#[tokio::test]
async fn follower_crash_causes_no_redelivery() {
    for mode in [OffsetMode::Transactional, OffsetMode::Deferred] {
        let (mut fixture, mut run) = Fixture::start(mode).await;
        for visit in [4, 6] {
            // Offsets are persisted only once per second, unless they are part of the transaction.
            fixture.visit(&[visit]).await;
            fixture.visit(&[visit + 1]).await;
            run = fixture.restart_follower(run, None).await;
        }
        fixture.visit(&[8]).await;
        assert_eq!(fixture.delivered(), [1, 2, 3, 4, 5, 6, 7, 8], "{mode:?}");
    }
}

#[tokio::test]
async fn trailing_parked_records_are_not_redelivered() {
    let (mut fixture, run) = Fixture::start(OffsetMode::Transactional).await;
    fixture.visit(&[FAILING_VISIT]).await;
    fixture.visit(&[FAILING_VISIT + 1, FAILING_VISIT + 2]).await;
    assert_eq!(fixture.visits.discard(fixture.follower.name(), ..).await, Ok(3));
    let run = fixture.restart_follower(run, None).await;
    fixture.visit(&[7]).await;
    assert_eq!(
        fixture.delivered(),
        [1, 2, 3, FAILING_VISIT, FAILING_VISIT + 1, FAILING_VISIT + 2, 7]
    );
    assert_eq!(run.bills().await, [1, 2, 3, 7]);
}

#[tokio::test]
async fn follower_with_new_store_receives_all_records_after_forget() {
    let (mut fixture, run) = Fixture::start(OffsetMode::Transactional).await;
    drop(run);
    drop(store::open(fixture.file("bills")).await);
    fixture.visits.append_all(&[4, 5]).await.unwrap();
    until("the follower's error", || fixture.follower.last_error().is_some()).await;
    fixture.visits.remove_follower(fixture.follower.name()).await.unwrap();
    fixture.follower = fixture.visits.follow(&fixture.actor()).start().unwrap();
    fs::remove_file(fixture.file("bills")).unwrap();
    let run = fixture.billing.start(fixture.file("bills")).await;
    fixture.visit(&[6]).await;
    assert_eq!(run.bills().await, [1, 2, 3, 4, 5, 6]);
}

#[tokio::test]
async fn follower_with_lost_store_continues_and_both_nodes_log_gap() {
    let log = Log::start();
    let (fixture, run) = Fixture::start(OffsetMode::Transactional).await;
    drop(run);
    drop(store::open(fixture.file("bills")).await);
    fs::remove_file(fixture.file("bills")).unwrap();
    let run = fixture.billing.start(fixture.file("bills")).await;
    fixture.visit(&[4]).await;
    assert_eq!(run.bills().await, [4]);
    let text = log.text();
    for fields in [
        format!("follower={:?} last=3", fixture.follower.name()),
        "actor=\"/user/billing\" last=3".to_owned(),
    ] {
        assert!(text.contains(&fields), "{fields} is not in {text}");
    }
}

/// Keeping the new store matters, because the store may already contain other data.
#[tokio::test]
async fn follower_with_lost_store_catches_up_and_keeps_new_store() {
    for mode in [OffsetMode::Transactional, OffsetMode::Deferred] {
        for restarts in [false, true] {
            let log = Log::start();
            let (mut fixture, run) = Fixture::start(mode).await;
            drop(run);
            drop(store::open(fixture.file("bills")).await);
            fs::remove_file(fixture.file("bills")).unwrap();
            let mut run = fixture.billing.start(fixture.file("bills")).await;
            fixture.visit(&[4]).await;
            let text = log.text();
            assert!(text.contains("tellwire forget"), "{text}");
            assert!(!text.contains("remove") && !text.contains("delete"), "{text}");
            if restarts {
                run.bills.set_retention(Retention::All).await.unwrap();
                run = fixture.restart_follower(run, None).await;
            }
            fixture.visits.remove_follower(fixture.follower.name()).await.unwrap();
            fixture.follower = fixture.visits.follow(&fixture.actor()).start().unwrap();
            fixture.visit(&[5]).await;
            let mut bills = run.bills().await;
            if mode == OffsetMode::Deferred {
                bills.retain(|bill| *bill != 4);
                bills.insert(0, 4);
            }
            assert_eq!(bills, [4, 1, 2, 3, 5], "{mode:?}, {restarts}");
        }
    }
}

#[tokio::test]
async fn follower_forgotten_while_offline_receives_no_more_records() {
    let (mut fixture, run) = Fixture::start(OffsetMode::Transactional).await;
    drop(run);
    drop(store::open(fixture.file("bills")).await);
    fixture.visits.append_all(&[4, 5]).await.unwrap();
    until("the follower's error", || fixture.follower.last_error().is_some()).await;
    fixture.visits.remove_follower(fixture.follower.name()).await.unwrap();
    let _run = fixture.billing.start(fixture.file("bills")).await;
    // This tell is ordered after any messages that are still queued for the actor's node.
    fixture.actor().tell(&7_u64).unwrap();
    until("the tell", || fixture.delivered.len() >= 4).await;
    assert_eq!(fixture.delivered(), [1, 2, 3, 7]);
    assert_eq!(fixture.follower.last_error(), None);
}

/// The file is moved away briefly. The store still writes to the moved file, although the commit
/// fails.
#[cfg(unix)]
#[tokio::test]
async fn store_failure_in_commit_uses_no_attempt_and_is_not_repeated() {
    let (fixture, run) = Fixture::start(OffsetMode::Transactional).await;
    fs::rename(fixture.file("bills"), fixture.file("away")).unwrap();
    fixture.visits.append(&4).await.unwrap();
    let is_done = || fixture.follower.last_error().is_some() || fixture.follower.confirmed() == 4;
    until("the commit to fail", is_done).await;
    fs::rename(fixture.file("away"), fixture.file("bills")).unwrap();
    fixture.visit(&[5]).await;
    assert_eq!(fixture.visits.parked().await, Ok(Vec::new()));
    assert_eq!(run.bills().await, [1, 2, 3, 4, 5]);
}

#[tokio::test]
async fn record_parked_after_follower_backup_is_redelivered_in_order() {
    let (mut fixture, run) = Fixture::start(OffsetMode::Transactional).await;
    run.store.back_up(fixture.file("backup")).await.unwrap();
    fixture.visit(&[4, FAILING_VISIT, 6]).await;
    assert_eq!(fixture.visits.parked().await.unwrap().len(), 1);
    fixture.billing.fails_from = u64::MAX;
    let run = fixture.restart_follower(run, Some("backup")).await;
    fixture.visit(&[7]).await;
    assert_eq!(run.bills().await, [1, 2, 3, 4, FAILING_VISIT, 6, 7]);
    assert_eq!(
        fixture.visits.parked().await,
        Ok(Vec::new()),
        "a retry would handle the record twice"
    );
}

#[tokio::test]
async fn restored_follower_skips_and_logs_expired_records() {
    let log = Log::start();
    let (fixture, run) = Fixture::start(OffsetMode::Transactional).await;
    run.store.back_up(fixture.file("backup")).await.unwrap();
    fixture.visit(&[4, 5, 6]).await;
    fixture.visits.set_retention(Retention::For(Duration::from_millis(1))).await.unwrap();
    let trimmed = async {
        while fixture.visits.records(1).next().await.unwrap().unwrap().number < 6 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    within("the old records to be deleted", trimmed).await;
    fixture.visits.set_retention(Retention::All).await.unwrap();
    let run = fixture.restart_follower(run, Some("backup")).await;
    fixture.visit(&[7]).await;
    assert_eq!(run.bills().await, [1, 2, 3, 6, 7]);
    let lost = r#"journal="visits" actor="/user/billing" first=4 last=5"#;
    assert!(log.text().contains(lost), "{}", log.text());
}

/// The lowest visit number for which the actor fails by default.
const FAILING_VISIT: u64 = 1_000;
