//! Tests of journals shared by a group of competing consumers, with records that fail or are slow.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::Node;
use tellwire::node::Context;
use tellwire::service::journal::{Follower, Journal, Store};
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
    assert!(job < POISON, "it is poison");
    if job >= BAD {
        return Err("it is a bad one");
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
async fn records_that_end_a_singleton_hold_up_neither_good_ones_nor_each_other() {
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
        let error = follower.trouble().unwrap();
        assert!(error.contains("panicked"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_record_is_tried_again_while_many_untried_ones_wait() {
    let (_network, node, jobs) = start().await;
    let attempts = worker(&node, "/user/a");
    append(&jobs, (0..2_000).map(|job| if job % 2 == 0 { BAD + job } else { SLOW + job })).await;
    let _follower = share(&node, &jobs);
    sleep(Duration::from_secs(20)).await;
    assert!(attempts.count(|job| job == BAD + 2) > 3);
}

#[tokio::test(start_paused = true)]
async fn what_was_set_aside_is_tried_again_between_the_next_records() {
    let (_network, node, jobs) = start().await;
    let attempts = worker(&node, "/user/a");
    let follower = jobs.share(&node.group("workers")).tries(1).start().unwrap();
    assert!(follower.when_confirmed(append(&jobs, BAD..BAD + 100).await).await);
    assert!(follower.when_confirmed(append(&jobs, [0]).await).await);
    append(&jobs, SLOW..SLOW + 2).await;
    jobs.try_again(follower.name(), ..).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    assert_eq!(attempts.count(|job| job == SLOW + 1), 1);
    assert_eq!(attempts.count(|job| job >= BAD), 200);
}

#[tokio::test(start_paused = true)]
async fn a_member_rests_only_if_it_fails_with_all() {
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
async fn a_member_that_has_become_slow_says_how_far_it_is_and_gives_the_rest_back() {
    let (_network, node, jobs) = start().await;
    let first = worker(&node, "/user/a");
    let follower = share(&node, &jobs);
    assert!(follower.when_confirmed(append(&jobs, 0..600).await).await);
    let last = append(&jobs, SLOW..SLOW + 100).await;
    sleep(Duration::from_secs(15)).await;
    assert!(follower.confirmed() > 620, "{follower:?}");
    assert_eq!(follower.trouble(), None);
    let second = worker(&node, "/user/b");
    assert!(follower.when_confirmed(last).await);
    assert!(second.count(|_| true) > 20);
    let all = [first, second].map(|attempts| attempts.0.lock().unwrap().clone()).concat();
    assert_eq!((all.len(), BTreeSet::from_iter(&all).len()), (700, 700));
}

#[tokio::test(start_paused = true)]
async fn good_records_do_not_wait_behind_a_long_row_of_bad_ones() {
    let (_network, node, jobs) = start().await;
    let attempts = worker(&node, "/user/a");
    append(&jobs, (BAD..BAD + 300).chain(0..10)).await;
    let _follower = share(&node, &jobs);
    sleep(Duration::from_secs(3)).await;
    assert_eq!(attempts.count(|job| job < SLOW), 10);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_fails_with_all_does_not_use_up_the_tries_of_good_records() {
    let (_network, node, jobs) = start().await;
    worker(&node, "/user/slow");
    node.spawn("/user/sick", async |_: u64, _: &mut Context| Err::<(), _>("no paper")).unwrap();
    node.group("workers").join("/user/sick").unwrap();
    let follower = jobs.share(&node.group("workers")).tries(2).start().unwrap();
    assert!(follower.when_confirmed(append(&jobs, SLOW..SLOW + 200).await).await);
    assert_eq!(jobs.set_aside().await.unwrap().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_hangs_keeps_no_failed_record_from_the_others_for_long() {
    let (_network, node, jobs) = start().await;
    let hangs = async |_: u64, _: &mut Context| std::future::pending::<()>().await;
    node.spawn("/user/stuck", hangs).unwrap();
    node.group("workers").join("/user/stuck").unwrap();
    let _follower = jobs.share(&node.group("workers")).tries(3).start().unwrap();
    append(&jobs, [0]).await;
    sleep(Duration::from_secs(1)).await;
    worker(&node, "/user/a");
    append(&jobs, [BAD]).await;
    sleep(Duration::from_secs(90)).await;
    assert_eq!(jobs.set_aside().await.unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn of_records_that_fail_the_first_is_named() {
    let (_network, node, jobs) = start().await;
    worker(&node, "/user/a");
    let follower = share(&node, &jobs);
    append(&jobs, [0, BAD, 2, BAD + 1, BAD + 2]).await;
    for _ in 0..20 {
        sleep(Duration::from_millis(700)).await;
        let error = follower.trouble().unwrap();
        assert!(error.starts_with("record 2: it is a bad one"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_that_gets_on_is_not_said_to_be_stuck_at_a_later_record() {
    let (_network, node, jobs) = start().await;
    worker(&node, "/user/a");
    worker(&node, "/user/b");
    let follower = share(&node, &jobs);
    append(&jobs, (SLOW..SLOW + 100).chain([BAD])).await;
    node.spawn("/user/sick", async |_: u64, _: &mut Context| Err::<(), _>("no paper")).unwrap();
    node.group("workers").join("/user/sick").unwrap();
    while follower.confirmed() < 100 {
        let next = format!("record {}:", follower.confirmed() + 1);
        assert!(follower.trouble().is_none_or(|error| error.starts_with(&next)), "{follower:?}");
        sleep(Duration::from_millis(130)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn of_a_member_that_hangs_with_one_of_many_records_the_first_is_not_blamed() {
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
    let error = follower.trouble().unwrap();
    assert!(error.contains("10 s, and may hang with it, or with any of the"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn what_a_member_has_failed_with_for_a_while_does_not_wait_for_a_slow_one() {
    let (_network, node, jobs) = start().await;
    let slow = async |_: u64, _: &mut Context| sleep(Duration::from_secs(30)).await;
    let recovers_at = Instant::now() + Duration::from_secs(5);
    let flaky = async |recovers_at: &mut Instant, _: u64, _: &mut Context| match Instant::now()
        < *recovers_at
    {
        true => Err("no database"),
        false => Ok(()),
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
