//! Schedules that a kind declares: restarts, changes and removal.

use std::time::Duration;

use tellwire::testkit::SimulatedDatabase;
use tokio::time::sleep;

use crate::deployments::{Deployment, simulated_cluster};
use crate::fixtures::{Backend, WAIT};
use crate::recorder::Signal::Note;
use crate::recorder::{
    Effect, HOUR, JOB, Observer, Options, SECOND, assert_consecutive, committed, drained, host,
    signals, stage,
};

fn declaring(schedule: Option<(u64, u64)>) -> Options {
    Options { schedule, ..Options::default() }
}

/// Guarantee: schedule-once.
#[tokio::test(start_paused = true)]
async fn five_hosts_run_each_occurrence_once_through_rolling_updates() {
    const HOSTS: usize = 5;
    const OLD: u64 = 2 * SECOND;
    const NEW: u64 = 3 * SECOND;
    let network = simulated_cluster(HOSTS, 0).await;
    let database = SimulatedDatabase::new().latency(Duration::from_millis(2));
    let observer = Observer::new();
    for node in network.nodes() {
        host(&node, &database.connect().store(), &observer, declaring(Some((OLD, 1))));
    }
    // Restarts all hosts in turn, and returns the committed occurrences.
    let roll_out = async |schedule| {
        for index in 0..HOSTS {
            network.node(index).unwrap().shutdown(WAIT).await;
            let node = network.restart(index).await.unwrap();
            host(&node, &database.connect().store(), &observer, declaring(schedule));
            network.members().all_up(HOSTS).await;
            sleep(Duration::from_secs(1)).await;
        }
        sleep(Duration::from_secs(10)).await;
        drained(&network.node(0).unwrap(), JOB).await
    };

    let unchanged = roll_out(Some((OLD, 1))).await;
    assert!(unchanged.len() >= 5, "{unchanged:?}");
    assert_consecutive(&unchanged, OLD);

    let changed = roll_out(Some((NEW, 2))).await;
    let new: Vec<_> = changed.rsplit(|run| run.signal == Note(1)).next().unwrap().to_vec();
    assert!(new.len() >= 3, "{changed:?}");
    assert_consecutive(&new, NEW);

    let removed = roll_out(None).await;
    assert!(removed.is_sorted_by(|earlier, later| earlier.scheduled < later.scheduled));
    sleep(Duration::from_secs(10)).await;
    assert_eq!(drained(&network.node(0).unwrap(), JOB).await, removed);
    let mut attempts = observer.attempts(JOB);
    attempts.retain(|run| [Note(1), Note(2)].contains(&run.signal));
    assert_eq!(attempts, removed, "a graceful handoff does not repeat a handler");
}

#[tokio::test]
async fn schedule_survives_restart_and_forget_until_it_is_changed_or_removed() {
    for backend in Backend::all() {
        let app = Deployment::start(backend, declaring(Some((HOUR, 1)))).await;
        assert_eq!(drained(&app.node, JOB).await, []);
        stage(&app.node, JOB, [Effect::Forget]).await;
        let app = app.restart_after(3 * HOUR / 4).await;
        assert_eq!(drained(&app.node, JOB).await, []);

        // A new message with the same recurrence keeps the due time.
        let mut app = app.restart_after(HOUR / 2).await;
        let [first] = committed(&app.node, JOB, 2).await[1..].to_vec().try_into().unwrap();
        assert_eq!((first.signal, first.name, first.missed), (Note(1), None, 0));
        app.options = declaring(Some((HOUR, 2)));
        let mut app = app.restart_after(3 * HOUR).await;
        let runs = drained(&app.node, JOB).await;
        assert_eq!((signals(&runs), runs[1].missed), (vec![Note(1), Note(2)], 2));
        assert_consecutive(&runs, HOUR);

        // A new recurrence replaces the overdue row before that row can be delivered.
        app.options = declaring(Some((5 * HOUR, 3)));
        let app = app.restart_after(2 * HOUR).await;
        assert_eq!(drained(&app.node, JOB).await, runs);
        let mut app = app.restart_after(6 * HOUR).await;
        let runs = drained(&app.node, JOB).await;
        assert_eq!((signals(&runs), runs[2].missed), (vec![Note(1), Note(2), Note(3)], 0));

        app.options = declaring(None);
        let mut app = app.restart_after(6 * HOUR).await;
        assert_eq!(drained(&app.node, JOB).await, runs);
        app.assert_rows("true", 0);
        // The row is gone, so the same declaration starts a new period.
        app.options = declaring(Some((5 * HOUR, 3)));
        let app = app.restart_after(0).await;
        assert_eq!(drained(&app.node, JOB).await, runs);
    }
}
