//! Tasks: their retries, timeouts, failover and cancellation.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tellwire::Store;
use tellwire::diagnostic::Code;
use tellwire::entity::{EntitiesError, GaveUp, MessageOrigin, Task};
use tellwire::node::{Actor, Context};
use tellwire::prelude::BoxError;
use tokio::time::{Instant, sleep};

use super::account::Step::{
    Add, CancelAll, Fail, Gate, Note, Padding, Panic, Post, Remind, Request, Spin, Start,
};
use super::account::{ERROR, Job, Probe, Steps};
use super::bank::{Bank, Options, SECOND, Site};
use crate::fixtures::{WAIT, eventually, problem, single_node};

on_stores!(senders_keep_working_during_slow_tasks: simulated, postgres);
async fn senders_keep_working_during_slow_tasks(site: Site) {
    let mut bank = Bank::cluster(site, Options::default()).await;
    let senders = Vec::from_iter((0..16).map(|index| index.to_string()));
    for sender in &senders {
        bank.run(sender, &vec![Start(vec![Gate, Add(1)]); 16]).await;
    }
    eventually(async || (bank.probe.waiting() == 256).then_some(())).await;
    for sender in &senders {
        bank.run(sender, &[Remind(SECOND, vec![Note])]).await;
    }
    bank.nth_run(15).await;
    if bank.site.is_simulated() {
        assert!(bank.probe.runs().iter().all(|run| run.lateness < SECOND / 2));
        sleep(60 * SECOND).await;
        assert_eq!(problem(&bank.node(), Code::EntityMessagesOverdue).await, None);
    }
    bank.restart(&bank.owner("0").await).await;
    assert_eq!(bank.run("0", &[]).await.outcomes, []);
    bank.probe.open_gate();
    for sender in &senders {
        assert_eq!(bank.outcomes(sender, 16).await, vec![Ok(Some(1)); 16]);
    }
    assert!(
        bank.site
            .sql("SELECT key FROM tellwire.entities WHERE kind = 'job'")
            .is_none_or(|keys| keys.is_empty())
    );
}

on_stores!(task_keeps_its_token_until_repeated_crashes_end_it: simulated, postgres);
async fn task_keeps_its_token_until_repeated_crashes_end_it(site: Site) {
    let mut bank = Bank::cluster(site, Options::default()).await;
    assert!(bank.once("ada", "id", &[Start(vec![Note]), Fail]).await.is_err());
    let task = bank.run("ada", &[Start(vec![Note, Gate])]).await.tasks.remove(0);
    for crashes in 0.. {
        let next = async || {
            let has_ended = !bank.run("ada", &[]).await.outcomes.is_empty();
            bank.probe.runs().get(crashes).cloned().map(Some).or(has_ended.then_some(None))
        };
        let Some(run) = eventually(next).await else { break };
        assert_eq!((run.token, run.attempt), (Some(task.token()), 1));
        assert!(crashes < 4);
        bank.crash(&run.host).await;
    }
    assert!(bank.probe.runs().len() >= 3);
    assert!(!bank.outcomes("ada", 1).await.remove(0).unwrap_err().is_cancelled);
}

on_stores!(errors_panics_and_timeouts_give_up_once: simulated, file, postgres);
/// Guarantee: single-outcome.
async fn errors_panics_and_timeouts_give_up_once(site: Site) {
    let bank = Bank::single(site, Options { turn_timeout: SECOND / 5, ..Options::default() }).await;
    let ledger = bank.run("ada", &[Fail, Panic, Gate].map(|end| Start(vec![Note, end]))).await;
    for outcome in bank.outcomes("ada", 3).await {
        assert_eq!(outcome.unwrap_err().attempts, 3);
    }
    for task in ledger.tasks {
        let runs = bank.probe.runs().into_iter().filter(|run| run.token == Some(task.token()));
        assert_eq!(Vec::from_iter(runs.map(|run| run.attempt)), [1, 2, 3]);
    }
    assert_eq!(bank.probe.waiting(), 0);
    eventually(async || (bank.kinds[1].local_count() == 0).then_some(())).await;
}

on_stores!(ten_graceful_restarts_use_no_attempt: simulated, postgres);
async fn ten_graceful_restarts_use_no_attempt(site: Site) {
    let mut bank = Bank::cluster(site, Options { max_attempts: 1, ..Options::default() }).await;
    let slow = || vec![Note, Gate, Add(1)];
    let ledger = bank.run("ada", &[Start(slow()), Post("bob".into(), slow())]).await;
    let token = Some(ledger.tasks[0].token());
    for round in 0..10 {
        eventually(async || (bank.probe.waiting() == 2).then_some(())).await;
        // The hosts of the task and of the post take turns.
        let run =
            bank.probe.runs().into_iter().rfind(|run| (run.token == token) == (round % 2 == 0));
        bank.restart(&run.unwrap().host).await;
    }
    bank.probe.open_gate();
    assert_eq!(bank.outcomes("ada", 1).await, [Ok(Some(1))]);
    assert_eq!(bank.settled("bob").await.balance, 1);
    assert!(bank.probe.runs().len() >= 12);
}

on_stores!(cancellation_ends_a_task_in_any_phase: simulated, file, postgres);
/// Guarantee: no-late-attempt.
async fn cancellation_ends_a_task_in_any_phase(site: Site) {
    let bank =
        Bank::single(site, Options { retry_delay: 3_600 * SECOND, ..Options::default() }).await;
    // A large input fills a read of the task's rows.
    for padding in [0, 100_000] {
        let start = |last| Start(vec![Padding("x".repeat(padding)), Note, last]);
        let key = &padding.to_string();
        let runs = bank.probe.runs().len();
        bank.run(key, &[start(Add(1))]).await;
        bank.outcomes(key, 1).await;
        bank.run(key, &[start(Gate), start(Fail)]).await;
        bank.nth_run(runs + 2).await;
        let began = Instant::now();
        bank.run(key, &[start(Gate), CancelAll, CancelAll]).await;
        let mut outcomes = bank.outcomes(key, 4).await;
        assert!(!bank.site.is_simulated() || began.elapsed() < SECOND);
        assert_eq!(outcomes.remove(0), Ok(Some(1)));
        assert!(outcomes.into_iter().all(|outcome| outcome.unwrap_err().is_cancelled));
        assert_eq!((bank.probe.runs().len(), bank.probe.waiting()), (runs + 3, 0));
    }
}

on_stores!(cancellation_survives_crashes_and_moves: simulated, postgres);
/// Guarantee: no-late-attempt.
async fn cancellation_survives_crashes_and_moves(site: Site) {
    let mut bank = Bank::cluster(site, Options::default()).await;
    for fault in ["crash", "restart"] {
        bank.run(fault, &vec![Start(vec![Note, Gate]); 20]).await;
        eventually(async || (bank.probe.waiting() == 20).then_some(())).await;
        let runs = bank.probe.runs();
        bank.run(fault, &[CancelAll]).await;
        let host = &runs.last().unwrap().host;
        if fault == "crash" {
            bank.crash(host).await
        } else {
            bank.restart(host).await
        }
        let outcomes = bank.outcomes(fault, 20).await;
        assert!(outcomes.into_iter().all(|outcome| outcome.unwrap_err().is_cancelled));
        assert_eq!((bank.probe.runs().len(), bank.probe.waiting()), (runs.len(), 0));
    }
}

#[tokio::test(start_paused = true)]
async fn tasks_wait_for_a_host_and_for_capacity_and_are_reported() {
    let mut bank =
        Bank::single(Site::simulated(), Options { max_jobs: 0, ..Options::default() }).await;
    bank.run("ada", &vec![Start(vec![Gate]); 5]).await;
    sleep(90 * SECOND).await;
    assert!(problem(&bank.node(), Code::EntityMessagesOverdue).await.is_some());
    bank.options.max_jobs = 2;
    bank.restart_all().await;
    sleep(90 * SECOND).await;
    assert_eq!(bank.probe.waiting(), 2);
    assert!(problem(&bank.node(), Code::EntityTasksSaturated).await.is_some());
    bank.probe.open_gate();
    bank.outcomes("ada", 5).await;
    sleep(30 * SECOND).await;
    assert_eq!(problem(&bank.node(), Code::EntityTasksSaturated).await, None);
}

#[tokio::test(start_paused = true)]
async fn cancelled_task_does_not_wait_for_capacity() {
    let bank =
        Bank::cluster(Site::simulated(), Options { max_jobs: 1, ..Options::default() }).await;
    sleep(WAIT).await;
    bank.run("busy", &vec![Start(vec![Gate]); 50]).await;
    eventually(async || (bank.probe.waiting() == 3).then_some(())).await;
    bank.run("ada", &vec![Start(vec![Note]); 50]).await;
    bank.run("ada", &[CancelAll]).await;
    assert!(bank.outcomes("ada", 50).await.iter().all(Result::is_err));
    assert_eq!((bank.probe.runs().len(), bank.probe.waiting()), (0, 3));
    bank.probe.open_gate();
    bank.outcomes("busy", 50).await;
}

#[tokio::test(start_paused = true)]
async fn running_task_does_not_hold_back_the_stop_hooks_of_other_kinds() {
    struct Hooked(Arc<AtomicUsize>);
    impl Actor<()> for Hooked {
        async fn receive(&mut self, (): (), cx: &mut Context) {
            cx.reply(&()).unwrap();
        }

        async fn on_stop(&mut self, _: &mut Context) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
    let bank = Bank::single(Site::simulated(), Options::default()).await;
    let stopped = Arc::new(AtomicUsize::new(0));
    // Kinds stop in no particular order, so some of these come after the tasks.
    for kind in (0..20).map(|index| format!("kind{index}")) {
        let stopped = Arc::clone(&stopped);
        bank.node()
            .entities(&kind, move |_| Hooked(Arc::clone(&stopped)))
            .shards(16)
            .start()
            .unwrap();
        bank.node().entity(&kind, "ada").ask::<(), ()>(&(), WAIT).await.unwrap();
    }
    bank.run("ada", &[Start(vec![Note, Gate])]).await;
    bank.nth_run(0).await;
    bank.node().shutdown(10 * SECOND).await;
    assert_eq!(stopped.load(Ordering::Relaxed), 20);
}

on_stores!(restart_keeps_a_long_retry_delay: file);
async fn restart_keeps_a_long_retry_delay(site: Site) {
    let mut bank =
        Bank::single(site, Options { retry_delay: 3_600 * SECOND, ..Options::default() }).await;
    let key = format!("{:032x}", bank.run("ada", &[Start(vec![Fail])]).await.tasks[0].token());
    let row = async |bank: &Bank| bank.kinds[1].pending(&key).await.unwrap().pop();
    let failed = eventually(async || row(&bank).await.filter(|row| row.attempts == 1)).await;
    assert!(failed.due.unwrap() > std::time::SystemTime::now() + 1_700 * SECOND);
    bank.restart_all().await;
    bank.run("bob", &[Start(vec![])]).await;
    bank.outcomes("bob", 1).await;
    assert_eq!(row(&bank).await, Some(failed));
}

on_stores!(restore_repeats_the_tokens_of_a_saga: postgres);
async fn restore_repeats_the_tokens_of_a_saga(site: Site) {
    let mut bank = Bank::single(site, Options::default()).await;
    bank.run("ada", &[Post("bob".into(), vec![Gate, Start(vec![]), Start(vec![])])]).await;
    bank.site.sql("CREATE TABLE backup AS TABLE tellwire.pending");
    bank.probe.open_gate();
    bank.outcomes("bob", 2).await;
    bank.site.sql("INSERT INTO tellwire.pending TABLE backup");
    bank.restart_all().await;
    bank.outcomes("bob", 4).await;
    let tasks = bank.settled("bob").await.tasks;
    assert_ne!(tasks[0], tasks[1]);
    assert_eq!(tasks[..2], tasks[2..]);
}

#[tokio::test(start_paused = true)]
async fn task_needs_a_store_and_a_durable_start() {
    let started = single_node().await.tasks_of(Job(Probe::new())).start();
    assert!(matches!(started, Err(EntitiesError::NotKept { .. })));
    let bank = Bank::single(Site::simulated(), Options::default()).await;
    let asked = bank.node().entity("job", "key").ask::<_, i64>(&Steps(vec![Note]), WAIT).await;
    assert!(!asked.unwrap_err().may_have_succeeded());
    assert!(bank.probe.runs().is_empty());
}

on_stores!(timeout_and_cancellation_end_a_busy_task: file);
async fn timeout_and_cancellation_end_a_busy_task(site: Site) {
    let mut bank = Bank::single(site, Options::default()).await;
    bank.run("ada", &[Start(vec![Note, Spin])]).await;
    bank.nth_run(0).await;
    bank.run("ada", &[CancelAll]).await;
    assert!(bank.outcomes("ada", 1).await.remove(0).unwrap_err().is_cancelled);

    bank.options.turn_timeout = SECOND / 5;
    bank.restart_all().await;
    bank.run("bob", &[Start(vec![Spin])]).await;
    assert_eq!(bank.outcomes("bob", 1).await.remove(0).unwrap_err().attempts, 3);
}

#[tokio::test(start_paused = true)]
async fn output_that_cannot_be_stored_gives_up_after_one_run() {
    /// JSON has no keys that are lists.
    #[derive(serde::Serialize, serde::Deserialize, tellwire::RemoteMessage)]
    #[remote(manifest = "replies.v1.Report", codec = tellwire_json::Json)]
    struct Report(std::collections::BTreeMap<Vec<u8>, u8>, String);

    struct Export(Arc<AtomicUsize>);
    impl Task for Export {
        const KIND: &'static str = "export";
        type Input = bool;
        type Output = Report;
        type Error = BoxError;

        async fn run(&self, is_large: bool, _: u128, _: &mut Context) -> Result<Report, BoxError> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Ok(if is_large {
                Report([].into(), "x".repeat(2 << 20))
            } else {
                Report([(vec![1], 1)].into(), String::new())
            })
        }
    }

    async fn order(error: &mut String, is_large: bool, cx: &mut Context) -> Result<(), BoxError> {
        if cx.is_ask() {
            cx.start_task::<Export>(&is_large, &is_large)?;
            cx.reply(&())?;
        } else if let Err(GaveUp { attempts: 1, error: cause, .. }) = cx.outcome::<Report>()? {
            *error = cause;
        }
        Ok(())
    }

    let (node, store) = (single_node().await, Store::in_memory());
    let runs = Arc::new(AtomicUsize::new(0));
    node.tasks_of(Export(Arc::clone(&runs))).shards(16).persist_in(&store).start().unwrap();
    let orders = node.entities_with("order", String::new(), order).shards(16);
    orders.persist_in(&store).readable().start().unwrap();
    for (is_large, cause) in [(true, "too large"), (false, "replies.v1.Report")] {
        let order = node.entity("order", cause);
        order.ask::<_, ()>(&is_large, WAIT).await.unwrap();
        let error: String = eventually(async || order.read(WAIT).await.unwrap()).await;
        assert!(error.contains(cause), "{error}");
        assert_eq!(runs.swap(0, Ordering::Relaxed), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn gave_up_has_the_text_of_a_panic_and_the_error_before_a_cancellation() {
    let mut bank = Bank::single(Site::simulated(), Options::default()).await;
    bank.run("ada", &[Start(vec![Panic])]).await;
    let gave_up = bank.outcomes("ada", 1).await.remove(0).unwrap_err();
    assert!(gave_up.error.contains("intentional panic"), "{gave_up}");

    bank.options.retry_delay = 3_600 * SECOND;
    bank.restart_all().await;
    bank.run("bob", &[Start(vec![Fail])]).await;
    sleep(5 * SECOND).await;
    bank.run("bob", &[CancelAll]).await;
    let gave_up = bank.outcomes("bob", 1).await.remove(0).unwrap_err();
    assert!(gave_up.is_cancelled && gave_up.error.contains(ERROR), "{gave_up}");
}

#[tokio::test(start_paused = true)]
async fn outcome_that_is_sent_to_a_task_is_parked() {
    struct Parent;

    impl Task for Parent {
        const KIND: &'static str = "parent";
        type Input = u64;
        type Output = u64;
        type Error = &'static str;

        async fn run(&self, input: u64, _: u128, _: &mut Context) -> Result<u64, Self::Error> {
            Ok(input)
        }
    }

    let node = single_node().await;
    let store = Store::in_memory();
    // An entity of the same kind stores the request that a task on an older node could store.
    let request = async |_: &mut u64, number: u64, cx: &mut Context| {
        cx.request(&cx.resolve_entity("child", "a"), &number, &number).unwrap();
        cx.reply(&())
    };
    let old = node.entities_with("parent", 0_u64, request).persist_in(&store).start().unwrap();
    node.entity("parent", "a").ask::<u64, ()>(&7, WAIT).await.unwrap();
    old.stop(WAIT).await;

    let tasks = node.tasks_of(Parent).persist_in(&store).start().unwrap();
    let echo = async |_: &mut u64, number: u64, cx: &mut Context| cx.reply(&number);
    node.entities_with("child", 0_u64, echo).persist_in(&store).start().unwrap();
    let parked = eventually(async || tasks.parked().await.unwrap().pop()).await;
    assert_eq!(parked.origin, MessageOrigin::Outcome);
    tasks.discard(parked.id).await.unwrap();
    assert!(tasks.pending("a").await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn task_that_starts_a_task_or_a_request_gives_up_at_once() {
    for child in [Start(vec![Note]), Request("bob".into(), vec![Note], Vec::new())] {
        let bank = Bank::single(Site::simulated(), Options::default()).await;
        bank.run("ada", &[Start(vec![Note, child])]).await;
        let gave_up = bank.outcomes("ada", 1).await.remove(0).unwrap_err();
        assert_eq!(gave_up.attempts, 1, "{gave_up}");
        sleep(5 * SECOND).await;
        assert_eq!(bank.probe.runs().len(), 1);
    }
}
