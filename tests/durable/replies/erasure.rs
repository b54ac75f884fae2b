//! Erasing an entity that waits for the outcomes of requests and tasks.

use std::time::Duration;

use tellwire::entity::TaskId;
use tokio::time::sleep;

use super::account::Step::{self, Add, Fail, Gate, Note, Padding, Post, Remind, Request, Start};
use super::bank::{Bank, LATENCY, Options, SECOND, Site};
use super::edits::dump_of;
use crate::fixtures::{WAIT, eventually};

const KEY: &str = "erased-customer";
const SECRET: &str = "private-detail";

fn secret() -> Vec<Step> {
    vec![Padding(SECRET.into())]
}

/// Waits until the tasks have ended, and asserts that nothing is left of the entity.
async fn assert_erased(bank: &Bank, tasks: &[TaskId]) {
    for task in tasks {
        let key = format!("{:032x}", task.token());
        eventually(async || bank.kinds[1].pending(&key).await.ok()?.is_empty().then_some(())).await;
    }
    assert_eq!(bank.kinds[0].pending(KEY).await.unwrap(), []);
    assert_eq!(bank.account(KEY).read(WAIT).await, Ok(None));
    if let Some(dump) = dump_of(bank).await {
        assert!(!dump.contains(KEY) && !dump.contains(SECRET));
    }
    let left = bank.site.sql("SELECT count(*) FROM tellwire.pending WHERE name IS NULL");
    assert!(left.is_none_or(|count| count == "0"));
}

on_stores!(running_work_does_not_revive_an_erased_entity: simulated, file, postgres);
/// Guarantee: final-erasure.
async fn running_work_does_not_revive_an_erased_entity(site: Site) {
    let bank = Bank::widest(site, Options::default()).await;
    let steps = [
        Add(1),
        Start([secret(), vec![Gate, Add(9)]].concat()),
        Request("bob".into(), vec![Note, Gate, Add(3)], secret()),
    ];
    let tasks = bank.run(KEY, &steps).await.tasks;
    // The key of this entity is a prefix of the erased key.
    bank.run("erased", &[Start(vec![Gate, Add(4)])]).await;
    eventually(async || (bank.probe.waiting() == 3).then_some(())).await;

    bank.kinds[0].erase(KEY, WAIT).await.unwrap();
    eventually(async || (bank.probe.waiting() == 2).then_some(())).await;
    bank.probe.open_gate();
    assert_eq!(bank.settled("bob").await.balance, 3);
    assert_eq!(bank.outcomes("erased", 1).await, [Ok(Some(4))]);
    let runs = bank.probe.runs();
    assert!(runs.iter().all(|run| run.token == runs[0].token), "{runs:?}");
    assert_erased(&bank, &tasks).await;

    bank.run(KEY, &[Start(vec![Add(2)])]).await;
    assert_eq!(bank.outcomes(KEY, 1).await, [Ok(Some(2))], "the key can be used again");
}

on_stores!(waiting_work_is_found_among_many_messages: simulated, file, postgres);
async fn waiting_work_is_found_among_many_messages(site: Site) {
    const LATER: Duration = Duration::from_secs(86_400);
    let options = Options { max_jobs: 0, retry_delay: LATER, ..Options::default() };
    let mut bank = Bank::single(site, options).await;
    // These posts precede the request in the search, and fill more than one of its pages.
    bank.run("early", &[Remind(LATER, vec![]), Post("early".into(), vec![Gate])]).await;
    for _ in 0..6 {
        bank.run("sender", &vec![Post("early".into(), vec![]); 1_000]).await;
    }
    let steps =
        [Start([secret(), vec![Note]].concat()), Request("late".into(), vec![Fail], secret())];
    let tasks = bank.run(KEY, &steps).await.tasks;
    let is_retried = async || bank.kinds[0].pending("late").await.unwrap()[0].attempts == 1;
    eventually(async || is_retried().await.then_some(())).await;

    bank.kinds[0].erase(KEY, WAIT).await.unwrap();
    assert_eq!(bank.kinds[0].pending("late").await.unwrap().len(), 1);
    // Purging a receiver ends its requests with `GaveUp`, which must be dropped too.
    bank.kinds[0].purge("late", WAIT).await.unwrap();
    bank.probe.open_gate();
    bank.kinds[0].purge("early", WAIT).await.unwrap();
    bank.options = Options::default();
    bank.restart_all().await;
    assert_erased(&bank, &tasks).await;
    assert!(bank.probe.runs().is_empty());
}

/// Guarantee: final-erasure.
#[tokio::test(start_paused = true)]
async fn erasure_that_races_with_outcomes_leaves_nothing() {
    let bank = Bank::cluster(Site::simulated(), Options::default()).await;
    for delay in 0..40 {
        let work = || vec![Step::Sleep(10 * LATENCY), Add(1)];
        let steps = [
            Start(work()),
            Request("bob".into(), work(), vec![]),
            Request("eve".into(), vec![Fail], vec![]),
            Request(KEY.into(), vec![Fail], vec![]),
        ];
        let tasks = bank.run(KEY, &steps).await.tasks;
        sleep(delay * LATENCY / 2).await;
        bank.kinds[0].erase(KEY, WAIT).await.unwrap();
        sleep(10 * SECOND).await;
        assert_erased(&bank, &tasks).await;
        assert_eq!(bank.settled("bob").await.balance, i64::from(delay) + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn erasure_keeps_the_order_of_requests_and_posts() {
    let bank = Bank::single(Site::simulated(), Options::default()).await;
    bank.run("sender", &[Post("bob".into(), vec![Gate])]).await;
    eventually(async || (bank.probe.waiting() == 1).then_some(())).await;
    // Each message doubles as a check, because it fails unless it follows its predecessor.
    let after = |balance| vec![Step::Expect(balance), Note, Add(1)];
    let post = |balance| Post("bob".into(), after(balance));
    let request = |balance| Request("bob".into(), after(balance), Vec::new());
    bank.run(KEY, &[post(0), request(1), post(2), request(3), request(4), post(5)]).await;
    bank.kinds[0].erase(KEY, WAIT).await.unwrap();
    bank.probe.open_gate();
    assert_eq!(bank.settled("bob").await.balance, 6);
    assert!(bank.probe.runs().iter().all(|run| run.attempt == 1), "{:?}", bank.probe.runs());
}
