//! Reminders while the clock of the host or of the database server is wrong.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::{Duration, SystemTime};

use tellwire::time::Schedule;
use tokio::time::sleep;

use crate::deployments::{Deployment, set_server_offset, signed};
use crate::fixtures::Backend;
use crate::recorder::Signal::Note;
use crate::recorder::{
    HOUR, Observer, Options, SECOND, When, YEAR, assert_consecutive, committed, drained, remind,
    signals, stage, unix_ms,
};
use crate::script::{Rig, Step};

const SMALL_STEP: Duration = Duration::from_secs(30);
const LARGE_STEP: Duration = Duration::from_millis(YEAR);

#[tokio::test(start_paused = true)]
async fn file_follows_small_and_lasting_steps_without_repeating_occurrences() {
    const PERIOD: u64 = 10 * SECOND;
    let app = Deployment::start(Backend::file(), Options::default()).await;
    stage(&app.node, "ticks", [remind("tick", When::Every(PERIOD), Note(0))]).await;
    stage(&app.node, "once", [remind("once", When::After(HOUR), Note(0))]).await;
    // Returns the total number of occurrences after the given time.
    let run_for = async |seconds| {
        sleep(Duration::from_secs(seconds)).await;
        let ticks = drained(&app.node, "ticks").await;
        assert_consecutive(&ticks, PERIOD);
        ticks.iter().map(|tick| tick.missed + 1).sum::<u64>()
    };
    assert_eq!(run_for(25).await, 2);
    app.clock.step_ahead(SMALL_STEP);
    assert_eq!(run_for(10).await, 6);
    app.clock.step_back(SMALL_STEP);
    assert_eq!(run_for(30).await, 6);
    assert_eq!(run_for(10).await, 7);

    // A large step is ignored during its first minute.
    app.clock.step_ahead(LARGE_STEP);
    assert_eq!(run_for(50).await, 12);
    app.clock.step_back(LARGE_STEP);
    assert_eq!(run_for(10).await, 13);
    assert_eq!(drained(&app.node, "once").await, []);

    app.clock.step_ahead(LARGE_STEP);
    assert_eq!(run_for(80).await, 21 + YEAR / PERIOD);
    assert_eq!(drained(&app.node, "once").await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn recurring_reminder_resumes_after_the_clock_is_corrected() {
    const PERIOD: u64 = 10 * SECOND;
    for restarts in [false, true] {
        let mut app = Deployment::start(Backend::file(), Options::default()).await;
        stage(&app.node, "ticks", [remind("tick", When::Every(PERIOD), Note(0))]).await;
        app.clock.step_ahead(LARGE_STEP);
        sleep(Duration::from_secs(90)).await;
        if restarts {
            app = app.restart_after(0).await;
        } else {
            app.clock.step_back(LARGE_STEP);
        }
        sleep(Duration::from_secs(90)).await;
        let before = drained(&app.node, "ticks").await.len();
        sleep(Duration::from_secs(60)).await;
        let ticks = drained(&app.node, "ticks").await;
        assert_eq!(ticks.len() - before, 6);
        assert_consecutive(&ticks[before..], PERIOD);
    }
}

#[tokio::test(start_paused = true)]
async fn timer_at_a_time_follows_the_wall_clock_and_a_delay_does_not() {
    const STEP: Duration = Duration::from_secs(600);
    for is_entity in [false, true] {
        let (network, [rig]) = Rig::cluster().await;
        let _actor = (!is_entity).then(|| rig.spawn_actor());
        rig.typed().in_memory().start().unwrap();
        let clock = network.clock(0).unwrap();
        let at = |steps| Schedule::at(clock.time() + STEP * steps);
        let timers = [
            rig.timer("at", at(1), &[Step::Note(1)]),
            rig.timer("later", at(2), &[Step::Note(2)]),
            rig.timer("after", Schedule::after(STEP), &[Step::Note(3)]),
        ];
        rig.ask(&timers).await.unwrap();
        // A machine that resumes from a suspend sees this step.
        clock.step_ahead(STEP);
        sleep(Duration::from_secs(200)).await;
        assert_eq!(rig.trace.notes(), [1]);
        clock.step_back(STEP);
        sleep(STEP + STEP / 2).await;
        assert_eq!(rig.trace.notes(), [1, 3]);
        sleep(STEP / 2).await;
        assert_eq!(rig.trace.notes(), [1, 3, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn cron_timer_is_not_late_after_a_suspend() {
    const DAY: Duration = Duration::from_secs(24 * 60 * 60);
    for is_entity in [false, true] {
        let (network, [rig]) = Rig::cluster().await;
        let _actor = (!is_entity).then(|| rig.spawn_actor());
        rig.typed().in_memory().start().unwrap();
        let clock = network.clock(0).unwrap();
        let hour = clock.time().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs() / 3_600;
        let daily = Schedule::cron(&format!("0 {} * * *", (hour + 12) % 24), "UTC").unwrap();
        rig.ask(&[rig.timer("daily", daily, &[Step::Note(1)])]).await.unwrap();
        clock.step_ahead(DAY * 3 / 4);
        sleep(Duration::from_secs(200)).await;
        assert_eq!(rig.trace.notes(), [1]);
    }
}

#[tokio::test]
async fn database_uses_server_clock_and_suspends_reminders_while_clocks_disagree() {
    const PERIOD: u64 = 200;
    let Some(backend) = Backend::database() else { return };
    let app = Deployment::start(backend, Options::default()).await;
    stage(&app.node, "ticks", [remind("tick", When::Every(PERIOD), Note(0))]).await;
    stage(&app.node, "once", [remind("once", When::After(HOUR), Note(0))]).await;
    committed(&app.node, "ticks", 1).await;

    app.clock.step_ahead(SMALL_STEP);
    assert_time_is_ahead_by(&app, 0).await;
    app.clock.step_back(2 * SMALL_STEP);
    assert_time_is_ahead_by(&app, 0).await;
    app.clock.step_ahead(SMALL_STEP);
    for offset in [30_000, -30_000, 0] {
        set_server_offset(&app.backend, offset);
        assert_time_is_ahead_by(&app, offset).await;
        drained(&app.node, "ticks").await;
    }

    for (key, offset) in [("ahead", signed(YEAR)), ("behind", -signed(YEAR))] {
        set_server_offset(&app.backend, offset);
        assert_time_is_ahead_by(&app, 0).await;
        stage(&app.node, key, [remind("overdue", When::At(1), Note(1))]).await;
        assert_eq!(drained(&app.node, key).await, []);
        assert_eq!(drained(&app.node, "once").await, []);
        // The later time lets the recurring reminder continue.
        set_server_offset(&app.backend, 40_000);
        assert_eq!(signals(&committed(&app.node, key, 2).await)[1], Note(1));
        set_server_offset(&app.backend, 0);
        assert_time_is_ahead_by(&app, 0).await;
    }
    let ticks = drained(&app.node, "ticks").await;
    assert_consecutive(&ticks, PERIOD);
    assert!(ticks.iter().map(|tick| tick.missed + 1).sum::<u64>() >= 30 * SECOND / PERIOD);

    // A host that starts a year ahead of the server, and then a year behind it.
    let mut backend = app.stop().await;
    for (host, server) in [(YEAR, 0), (0, signed(YEAR))] {
        set_server_offset(&backend, server);
        let app = Deployment::boot(backend, Options::default(), Observer::new(), host).await;
        assert_eq!(drained(&app.node, "once").await, []);
        backend = app.stop().await;
    }
    let app = Deployment::boot(backend, Options::default(), Observer::new(), YEAR).await;
    assert_eq!(drained(&app.node, "once").await.len(), 1);
}

/// Asserts how far `Context::now` is ahead of the system's clock, in milliseconds.
async fn assert_time_is_ahead_by(app: &Deployment, offset: i64) {
    /// Covers the uncertainty of an estimate from a slow query, and is well below `SMALL_STEP`.
    const TOLERANCE: u64 = 10 * SECOND;
    let expected = || unix_ms(SystemTime::now()).saturating_add_signed(offset);
    let earliest = expected() - TOLERANCE;
    // The host learns the server's time when it reads the post.
    drained(&app.node, "time").await;
    let now = app.observer.attempts("time").pop().unwrap().now;
    assert!((earliest..expected() + TOLERANCE).contains(&now), "{now} instead of {}", expected());
}
