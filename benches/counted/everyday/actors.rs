//! An actor's life, as seen from outside: starting, watching and stopping.

use tokio::sync::mpsc;

use crate::bench::{Bench, Case, Outcome, WAIT};
use crate::messages::{Clerk, Desk, Query, Small, small};
use crate::nodes::{Pair, cluster};

pub const CASES: &[Case] = &[
    ("spawn_and_stop", spawn_and_stop),
    ("baseline_tokio_task", tokio_task),
    ("tell_own_handle", own_handle),
    ("spawn_ask_and_stop_alone", |bench| visit(bench, 0)),
    ("spawn_ask_and_stop_watched_alone", |bench| visit(bench, 1)),
];

fn spawn_and_stop(bench: &Bench) -> Outcome {
    let pair = cluster(bench)?;
    let mut serial = 0;
    bench.calls(5_000, async |_| {
        serial += 1;
        let actor = pair.host.serve(Desk, format!("/user/session/{serial}"), || Clerk).spawn()?;
        actor.stop();
        actor.stopped().await;
        Ok(())
    })
}

fn tokio_task(bench: &Bench) -> Outcome {
    bench.calls(5_000, async |_| {
        let (mailbox, mut inbox) = mpsc::channel::<Small>(1024);
        let task = tokio::spawn(async move { while inbox.recv().await.is_some() {} });
        drop(mailbox);
        Ok(task.await?)
    })
}

fn own_handle(bench: &Bench) -> Outcome {
    let pair = cluster(bench)?;
    let desk = pair.host.serve(Desk, "/user/desk", || Clerk).spawn()?;
    let message = small();
    bench.flow(10_000, async |_| Ok(desk.send(&message).await?))
}

/// Starts an actor, asks it from the other node, and stops it while that node watches it.
fn visit(bench: &Bench, watchers: usize) -> Outcome {
    let Pair { caller, host } = cluster(bench)?;
    let mut serial = 0;
    bench.calls(300, async |_| {
        serial += 1;
        let actor = host.serve(Desk, format!("/user/session/{serial}"), || Clerk).spawn()?;
        let desk = caller.reach(&actor.typed_path())?;
        let watch = |_| tokio::spawn(desk.watch().into_future());
        let watches = Vec::from_iter((0..watchers).map(watch));
        assert_eq!(desk.ask(&Query(1), WAIT).await?, 1);
        actor.stop();
        actor.stopped().await;
        for watch in watches {
            watch.await??;
        }
        Ok(())
    })
}
