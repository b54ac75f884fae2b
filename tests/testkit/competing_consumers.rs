//! Tests of journals shared by a group of competing consumers, with records that fail or are slow.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::Node;
use tellwire::journal::{Follower, Journal, Store};
use tellwire::node::Context;
use tellwire::testkit::Network;
use tokio::time::{Instant, sleep};

/// The first job number that takes half a second. Jobs from `BAD` upward fail, and jobs from
/// `POISON` upward panic.
const SLOW: u64 = 1_000_000;
const BAD: u64 = 2_000_000;
const POISON: u64 = 3_000_000;

/// The records that the workers have started to handle.
#[derive(Clone, Default)]
struct Attempts(Arc<Mutex<Vec<u64>>>);

impl Attempts {
    fn count(&self, predicate: impl Fn(u64) -> bool) -> usize {
        self.0.lock().unwrap().iter().filter(|job| predicate(**job)).count()
    }
}

async fn work(attempts: &mut Attempts, job: u64, _: &mut Context) -> Result<(), &'static str> {
    attempts.0.lock().unwrap().push(job);
    assert!(job < POISON, "poison job");
    if job >= BAD {
        return Err("invalid job");
    }
    if job >= SLOW {
        sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}

fn worker(node: &Node, path: &str) -> Attempts {
    let attempts = Attempts::default();
    node.spawn_with(path, attempts.clone(), work).unwrap();
    node.group("workers").join(path).unwrap();
    attempts
}

async fn start() -> (Network, Node, Journal<u64>) {
    let network = Network::builder(1).start().await.unwrap();
    let node = network.node(0).unwrap();
    let jobs = node.journal("jobs", &Store::in_memory()).unwrap();
    (network, node, jobs)
}

fn share(node: &Node, jobs: &Journal<u64>) -> Follower {
    jobs.share(&node.group("workers")).start().unwrap()
}

async fn append(jobs: &Journal<u64>, all: impl IntoIterator<Item = u64>) -> u64 {
    jobs.append_all(&all.into_iter().collect::<Vec<_>>()).await.unwrap();
    jobs.last().unwrap()
}

#[tokio::test(start_paused = true)]
async fn poison_records_block_neither_good_records_nor_each_other() {
    let (_network, node, jobs) = start().await;
    node.cluster().join([node.address()]).await.unwrap();
    let attempts = Attempts::default();
    let singleton_attempts = attempts.clone();
    let builder = node.singleton_with("workers", move |node, run| {
        node.spawn_with(run.path, singleton_attempts.clone(), work)
    });
    let _singleton = builder.start().unwrap();
    let follower = share(&node, &jobs);
    append(&jobs, (POISON..POISON + 12).chain(0..20)).await;
    sleep(Duration::from_secs(60)).await;
    assert_eq!(attempts.count(|job| job < SLOW), 20);
    for poison in POISON..POISON + 12 {
        assert!(attempts.count(|job| job == poison) > 1, "{poison}");
    }
    for _ in 0..20 {
        sleep(Duration::from_millis(130)).await;
        let error = follower.last_error().unwrap();
        assert!(error.contains("panicked"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn failed_record_is_retried_despite_large_backlog() {
    let (_network, node, jobs) = start().await;
    let attempts = worker(&node, "/user/a");
    append(&jobs, (0..2_000).map(|job| if job % 2 == 0 { BAD + job } else { SLOW + job })).await;
    let _follower = share(&node, &jobs);
    sleep(Duration::from_secs(20)).await;
    assert!(attempts.count(|job| job == BAD + 2) > 3);
}

#[tokio::test(start_paused = true)]
async fn parked_records_are_retried_between_new_records() {
    let (_network, node, jobs) = start().await;
    let attempts = worker(&node, "/user/a");
    let follower = jobs.share(&node.group("workers")).max_attempts(1).start().unwrap();
    assert!(follower.when_confirmed(append(&jobs, BAD..BAD + 100).await).await);
    assert!(follower.when_confirmed(append(&jobs, [0]).await).await);
    append(&jobs, SLOW..SLOW + 2).await;
    jobs.retry(follower.name(), ..).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    assert_eq!(attempts.count(|job| job == SLOW + 1), 1);
    assert_eq!(attempts.count(|job| job >= BAD), 200);
}

#[tokio::test(start_paused = true)]
async fn member_backs_off_only_if_every_record_fails() {
    let (_network, node, jobs) = start().await;
    let attempts = worker(&node, "/user/a");
    let _follower = share(&node, &jobs);
    append(&jobs, (0..700).map(|job| if job % 7 == 0 { BAD + job } else { job })).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(attempts.count(|job| job < SLOW), 600);
    append(&jobs, BAD + 1_000..BAD + 2_000).await;
    sleep(Duration::from_secs(2)).await;
    assert!(attempts.count(|job| job >= BAD + 1_000) < 30);
}

#[tokio::test(start_paused = true)]
async fn slow_member_reports_progress_and_returns_remaining_records() {
    let (_network, node, jobs) = start().await;
    let first = worker(&node, "/user/a");
    let follower = share(&node, &jobs);
    assert!(follower.when_confirmed(append(&jobs, 0..600).await).await);
    let last = append(&jobs, SLOW..SLOW + 100).await;
    sleep(Duration::from_secs(15)).await;
    assert!(follower.confirmed() > 620, "{follower:?}");
    assert_eq!(follower.last_error(), None);
    let second = worker(&node, "/user/b");
    assert!(follower.when_confirmed(last).await);
    assert!(second.count(|_| true) > 20);
    let all = [first, second].map(|attempts| attempts.0.lock().unwrap().clone()).concat();
    assert_eq!((all.len(), BTreeSet::from_iter(&all).len()), (700, 700));
}

#[tokio::test(start_paused = true)]
async fn good_records_do_not_wait_behind_many_bad_records() {
    let (_network, node, jobs) = start().await;
    let attempts = worker(&node, "/user/a");
    append(&jobs, (BAD..BAD + 300).chain(0..10)).await;
    let _follower = share(&node, &jobs);
    sleep(Duration::from_secs(3)).await;
    assert_eq!(attempts.count(|job| job < SLOW), 10);
}

#[tokio::test(start_paused = true)]
async fn always_failing_member_does_not_exhaust_attempts_of_good_records() {
    let (_network, node, jobs) = start().await;
    worker(&node, "/user/slow");
    node.spawn("/user/sick", async |_: u64, _: &mut Context| Err::<(), _>("no paper")).unwrap();
    node.group("workers").join("/user/sick").unwrap();
    let follower = jobs.share(&node.group("workers")).max_attempts(2).start().unwrap();
    assert!(follower.when_confirmed(append(&jobs, SLOW..SLOW + 200).await).await);
    assert_eq!(jobs.parked().await.unwrap().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn hanging_member_does_not_block_retries_on_other_members() {
    let (_network, node, jobs) = start().await;
    let hangs = async |_: u64, _: &mut Context| std::future::pending::<()>().await;
    node.spawn("/user/stuck", hangs).unwrap();
    node.group("workers").join("/user/stuck").unwrap();
    let _follower = jobs.share(&node.group("workers")).max_attempts(3).start().unwrap();
    append(&jobs, [0]).await;
    sleep(Duration::from_secs(1)).await;
    worker(&node, "/user/a");
    append(&jobs, [BAD]).await;
    sleep(Duration::from_secs(90)).await;
    assert_eq!(jobs.parked().await.unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn follower_error_names_first_failing_record() {
    let (_network, node, jobs) = start().await;
    worker(&node, "/user/a");
    let follower = share(&node, &jobs);
    append(&jobs, [0, BAD, 2, BAD + 1, BAD + 2]).await;
    for _ in 0..20 {
        sleep(Duration::from_millis(700)).await;
        let error = follower.last_error().unwrap();
        assert!(error.starts_with("record 2: invalid job"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn progressing_group_is_not_reported_as_stuck_at_later_record() {
    let (_network, node, jobs) = start().await;
    worker(&node, "/user/a");
    worker(&node, "/user/b");
    let follower = share(&node, &jobs);
    append(&jobs, (SLOW..SLOW + 100).chain([BAD])).await;
    node.spawn("/user/sick", async |_: u64, _: &mut Context| Err::<(), _>("no paper")).unwrap();
    node.group("workers").join("/user/sick").unwrap();
    while follower.confirmed() < 100 {
        let next = format!("record {}:", follower.confirmed() + 1);
        assert!(follower.last_error().is_none_or(|error| error.starts_with(&next)), "{follower:?}");
        sleep(Duration::from_millis(130)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn hang_within_batch_is_not_blamed_on_first_record() {
    let (_network, node, jobs) = start().await;
    let hangs = async |job: u64, _: &mut Context| {
        if job == SLOW {
            std::future::pending::<()>().await;
        }
    };
    node.spawn("/user/stuck", hangs).unwrap();
    node.group("workers").join("/user/stuck").unwrap();
    append(&jobs, (0..100).chain([SLOW]).chain(0..100)).await;
    let follower = share(&node, &jobs);
    sleep(Duration::from_secs(15)).await;
    let error = follower.last_error().unwrap();
    assert!(error.contains("10 s, and may be stuck on it or on any of the"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn temporarily_failed_records_do_not_wait_for_slow_member() {
    let (_network, node, jobs) = start().await;
    let slow = async |_: u64, _: &mut Context| sleep(Duration::from_secs(30)).await;
    let recovers_at = Instant::now() + Duration::from_secs(5);
    let flaky = async |recovers_at: &mut Instant, _: u64, _: &mut Context| {
        if Instant::now() < *recovers_at { Err("no database") } else { Ok(()) }
    };
    node.spawn("/user/slow", slow).unwrap();
    node.spawn_with("/user/away", recovers_at, flaky).unwrap();
    for member in ["/user/slow", "/user/away"] {
        node.group("workers").join(member).unwrap();
    }
    let follower = share(&node, &jobs);
    append(&jobs, 0..20).await;
    sleep(Duration::from_secs(65)).await;
    assert_eq!(follower.confirmed(), 20);
}
