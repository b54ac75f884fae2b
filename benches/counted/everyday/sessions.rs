//! The calls that a handler makes: pipes, children, watches, timers and announcements.
//!
//! Each operation includes the message of a local row, which `local_row` measures alone.

use std::time::Duration;

use tellwire::node::TypedActor;
use tellwire::prelude::*;

use crate::bench::{Bench, Case, Outcome, WAIT, arrive, expect};
use crate::messages::{Clerk, Desk, Query, Text, text};
use crate::nodes::{Pair, cluster};

#[rustfmt::skip]
pub const CASES: &[Case] = &[
    ("local_row", |bench| steps(bench, 10_000, Step::Done(text(100)))),
    ("local_row_32k", |bench| steps(bench, 1_000, Step::Done(text(32_000)))),
    ("pipe", |bench| pipes(bench, 1)),
    ("pipe_100_at_once", |bench| pipes(bench, 100)),
    ("child_spawn_and_stop", |bench| children(bench, 0)),
    ("child_spawn_and_stop_among_1k", |bench| children(bench, 1_000)),
    ("watch_and_unwatch", |bench| watches(bench, 0)),
    ("watch_and_unwatch_among_1k", |bench| watches(bench, 1_000)),
    ("timer_restart", |bench| timers(bench, 0)),
    ("timer_restart_among_1k", |bench| timers(bench, 1_000)),
    ("timer_fire", timer_fire),
    ("announce_alone", |bench| announcements(bench, 500, 100)),
    ("announce_32k_alone", |bench| announcements(bench, 100, 32_000)),
];

protocol! { Session, trait SessionActor { step(local): Step, ended(local): Terminated } }
protocol! { Registry, trait RegistryActor { enlist: Text } }

/// What a session does next. Each step leads to one call of [`arrive`].
#[derive(Clone)]
enum Step {
    Done(Text),
    Pipe,
    StartChild(String),
    StartAndStopChild,
    Watch(TypedPath<Desk>),
    WatchAndUnwatch(TypedPath<Desk>),
    StartTimer(String),
    FireTimer(String),
    Announce(Text),
}

struct Connected;

impl SessionActor for Connected {
    async fn step(&mut self, step: Step, cx: &mut Context) -> Outcome {
        let done = || Step::Done(text(0));
        match step {
            Step::Done(text) => drop(text),
            Step::Pipe => return Ok(Session::pipe(cx, async move { done() })?),
            Step::StartChild(name) => drop(cx.serve(Desk, &name, || Clerk).spawn()?),
            Step::StartAndStopChild => {
                let child = cx.serve(Desk, "upload", || Clerk).spawn()?;
                child.stop();
                child.stopped().await;
            }
            Step::Watch(desk) => cx.watch(&desk)?,
            Step::WatchAndUnwatch(desk) => {
                cx.watch(&desk)?;
                assert_eq!(cx.reach(&desk)?.ask(&Query(1), WAIT).await?, 1);
                cx.unwatch(&desk);
            }
            Step::StartTimer(name) => {
                Session::start_timer(cx, &name, Schedule::after(WAIT), done())?
            }
            Step::FireTimer(name) => {
                let now = Schedule::after(Duration::ZERO);
                return Ok(Session::start_timer(cx, &name, now, done())?);
            }
            Step::Announce(text) => {
                return Ok(cx.announce(&cx.group("registry").typed::<Registry>(), text)?);
            }
        }
        arrive();
        Ok(())
    }

    async fn ended(&mut self, ended: Terminated, _: &mut Context) -> Outcome {
        panic!("a watched actor has ended: {ended:?}");
    }
}

struct Registrar;

impl RegistryActor for Registrar {
    async fn enlist(&mut self, _: Text, _: &mut Context) -> Outcome {
        arrive();
        Ok(())
    }
}

fn steps(bench: &Bench, count: u64, step: Step) -> Outcome {
    let pair = cluster(bench)?;
    repeat(bench, &session(&pair)?, count, &step)
}

fn pipes(bench: &Bench, at_once: u64) -> Outcome {
    let pair = cluster(bench)?;
    let session = session(&pair)?;
    bench.rounds(5_000, async |count| {
        for _ in 0..count.div_ceil(at_once) {
            take(&session, (0..at_once).map(|_| Step::Pipe)).await?;
        }
        Ok(())
    })
}

fn children(bench: &Bench, siblings: u64) -> Outcome {
    let pair = cluster(bench)?;
    let session = session(&pair)?;
    bench.block_on(take(&session, names(siblings).map(Step::StartChild)))?;
    repeat(bench, &session, 1_000, &Step::StartAndStopChild)
}

/// The session asks the watched actor once, so that the watch reaches the other node.
fn watches(bench: &Bench, others: u64) -> Outcome {
    let pair = cluster(bench)?;
    let session = session(&pair)?;
    let desk = |name: &str| {
        Outcome::Ok(pair.host.serve(Desk, format!("/user/{name}"), || Clerk).spawn()?.typed_path())
    };
    let others = names(others).map(|name| desk(&name)).collect::<Outcome<Vec<_>>>()?;
    bench.block_on(take(&session, others.into_iter().map(Step::Watch)))?;
    repeat(bench, &session, 500, &Step::WatchAndUnwatch(desk("desk")?))
}

fn timers(bench: &Bench, others: u64) -> Outcome {
    let pair = cluster(bench)?;
    let session = session(&pair)?;
    bench.block_on(take(&session, names(others).map(Step::StartTimer)))?;
    repeat(bench, &session, 5_000, &Step::StartTimer("idle".into()))
}

fn timer_fire(bench: &Bench) -> Outcome {
    bench.needs_timers();
    let pair = cluster(bench)?;
    let session = session(&pair)?;
    bench.rounds(1_000, async |count| take(&session, names(count).map(Step::FireTimer)).await)
}

fn announcements(bench: &Bench, count: u64, size: usize) -> Outcome {
    let pair = cluster(bench)?;
    let registry = pair.host.serve(Registry, "/user/registry", || Registrar).spawn()?;
    pair.host.group("registry").join(registry.path())?;
    bench.block_on(pair.caller.group("registry").when_members(1))?;
    let session = session(&pair)?;
    bench.calls(count, async |_| take(&session, [Step::Announce(text(size))]).await)
}

fn session(pair: &Pair) -> Outcome<TypedActor<Session>> {
    Ok(pair.caller.serve(Session, "/user/session", || Connected).spawn()?)
}

fn repeat(bench: &Bench, session: &TypedActor<Session>, count: u64, step: &Step) -> Outcome {
    bench.flow(count, async |_| Ok(session.send_local(step.clone()).await?))
}

/// Makes the session take some steps, and waits for them.
async fn take(session: &TypedActor<Session>, steps: impl IntoIterator<Item = Step>) -> Outcome {
    let steps = Vec::from_iter(steps);
    if steps.is_empty() {
        return Ok(());
    }
    let arrived = expect(steps.len() as u64);
    for step in steps {
        session.send_local(step).await?;
    }
    arrived.await;
    Ok(())
}

fn names(count: u64) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("other-{number}"))
}
