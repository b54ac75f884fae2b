//! Tasks whose sender does not declare the limit of their host.

use tokio::time::sleep;

use super::{Command, Job, SECOND, Site, Step};
use crate::fixtures::{Backend, WAIT, eventually, single_node};

#[tokio::test(start_paused = true)]
async fn host_applies_its_limit_to_tasks_that_have_none() {
    let (site, _network) = Site::in_virtual_time(256).await;
    let job = Job { concurrency: 2, ..Job::new(Step::Sleep(1)) };
    site.start("a", 3, &job).await;
    for _ in 0..9 {
        site.send("a", &Command::StartUnaware(job.clone())).await;
    }
    assert!(site.outcomes("a", 12).await.values().all(Option::is_none));
    assert_eq!((site.starts(), site.log.lock().most_running), (12, 2));
}

#[tokio::test]
async fn task_under_the_limit_of_its_host_can_be_cancelled_and_erased() {
    for backend in Backend::all() {
        let site = Site::new(single_node().await, &backend.open().await, 256);
        let waiting = async |count| {
            let rows = async || site.tasks.pending("limit/t").await.unwrap().len();
            eventually(async || (rows().await == count).then_some(())).await;
        };
        for count in 1..=4 {
            site.send("a", &Command::StartUnaware(Job::new(Step::Hang))).await;
            waiting(count).await;
        }
        site.until_running(1).await;
        // The last task is waiting, and the first is running.
        for (count, index) in [(1, 3), (2, 0)] {
            site.send("a", &Command::Cancel(index)).await;
            let outcomes = site.outcomes("a", count).await;
            assert!(outcomes[&index].as_ref().is_some_and(|gave_up| gave_up.is_cancelled));
        }
        site.senders.erase("a", WAIT).await.unwrap();
        waiting(0).await;
        site.until_running(0).await;
        assert_eq!(site.log.lock().most_running, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn cancellation_at_any_moment_reaches_a_task_that_moves_under_a_limit() {
    let network = super::network_of_one().await;
    let database = tellwire::testkit::SimulatedDatabase::new().latency(SECOND / 200);
    let site = Site::new(network.node(0).unwrap(), &database.connect().store(), 256);
    for index in 0..30 {
        site.send("a", &Command::StartUnaware(Job::new(Step::Hang))).await;
        sleep(SECOND / 500 * u32::try_from(index).unwrap()).await;
        site.send("a", &Command::Cancel(index)).await;
        assert!(site.outcomes("a", index + 1).await[&index].is_some());
        assert_eq!(site.running(), 0);
    }
}
