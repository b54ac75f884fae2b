//! Sessions that start children, pipe futures and fail at random, and the registry that watches
//! them all.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use serde::{Deserialize, Serialize};
use tellwire::node::{RegisterError, TypedActor};
use tellwire::prelude::*;
use tokio::time::sleep;

use super::ledger::{Ledger, Life};

tellwire::protocol! {
    pub(super) Session, trait SessionActor {
        poke: Poke,
        tick(local): Tick,
        piped(local): Piped,
        register(local): Register,
        claimed(local): Claimed,
        ended(local): Terminated,
    }
}

tellwire::protocol! {
    pub(super) Registry, trait RegistryActor {
        claim: Claim => TypedPath<Registry>,
        list: List => Known,
        ended(local): Terminated,
    }
}

/// A message from another actor, which has the same effects as the session's own [`Tick`].
#[derive(Serialize, Deserialize)]
pub(super) struct Poke;

#[derive(Clone)]
pub(super) struct Tick;

pub(super) struct Piped(usize);

#[derive(Clone)]
pub(super) struct Register;

pub(super) struct Claimed(Option<TypedPath<Registry>>);

#[derive(Serialize, Deserialize)]
pub(super) struct Claim {
    actor: usize,
    session: TypedPath<Session>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct List;

#[derive(Serialize, Deserialize)]
pub(super) struct Known(pub(super) Vec<usize>);

remote_messages! {
    table LIFETIMES, codec = Bincode;
    "lifetimes.v1.Poke" => Poke,
    "lifetimes.v1.Claim" => Claim,
    "lifetimes.v1.List" => List,
    "lifetimes.v1.Known" => Known,
}

/// The behavior of all sessions in a scenario.
#[derive(Debug, Clone, Copy)]
pub(super) struct Load {
    /// The number of generations below a root.
    depth: u32,
    /// The number of children of each parent.
    children: usize,
    tick: Duration,
    /// The upper bound for the duration of a slow handler or hook.
    handler_ms: u64,
    /// The upper bound for the duration of a piped future.
    pipe_ms: u64,
    /// The probability of a failure at each opportunity.
    failures: f64,
    pub(super) max_restarts: u32,
}

impl Load {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        Self {
            depth: rng.u32(1..=2),
            children: rng.usize(1..=2),
            tick: Duration::from_millis(rng.u64(200..3_000)),
            handler_ms: rng.choice([0, 20, 500, 3_000]).unwrap(),
            pipe_ms: rng.choice([0, 20, 2_000, 15_000]).unwrap(),
            failures: rng.choice([0.0, 0.01, 0.03, 0.1]).unwrap(),
            max_restarts: rng.choice([0, 1, 3, u32::MAX]).unwrap(),
        }
    }

    /// Returns the number of sessions in the tree of one root.
    pub(super) fn family_size(&self) -> usize {
        (0..=self.depth).map(|generation| self.children.pow(generation)).sum()
    }
}

pub(super) struct Worker {
    life: Life,
    load: Load,
    /// For each name, the child's number in the ledger and its handle.
    children: BTreeMap<usize, (usize, TypedActor<Session>)>,
    registry: Option<TypedPath<Registry>>,
}

impl Worker {
    pub(super) fn factory(ledger: &Ledger, actor: usize, load: Load) -> impl Fn() -> Self + use<> {
        let ledger = ledger.clone();
        move || Self { life: ledger.start(actor), load, children: BTreeMap::new(), registry: None }
    }

    async fn act(&mut self, cx: &mut Context) -> Result<(), BoxError> {
        self.life.step();
        if self.is_calm() {
            return Ok(());
        }
        fail_if(self.draw_failure());
        let action = self.draw(..20);
        let name = usize::try_from(self.draw(..2))?;
        match (action, self.children.get(&name)) {
            (0, _) if self.draw_failure() => cx.stop(),
            (1, Some((_, child))) => child.stop(),
            (2, Some((actor, child))) => {
                child.stop();
                child.stopped().await;
                self.life.ledger.lock().stopped(*actor, "was stopped by its parent");
                self.spawn_child(name, cx)?;
            }
            (3, Some((actor, _))) => {
                self.life.ledger.lock().replaced(*actor);
                self.spawn_child(name, cx)?;
            }
            (4 | 5, Some((_, child))) => child.tell(&Poke)?,
            (6..=8, _) => self.work().await,
            _ => (0..=self.draw(..3)).try_for_each(|_| self.pipe(cx))?,
        }
        Ok(())
    }

    fn pipe(&self, cx: &mut Context) -> Result<(), BoxError> {
        let pipe = self.life.add_pipe();
        let duration = Duration::from_millis(self.draw(..=self.load.pipe_ms));
        let fails = self.draw_failure();
        Session::pipe(cx, async move {
            pipe.step();
            if !duration.is_zero() {
                sleep(duration).await;
                pipe.step();
            }
            fail_if(fails);
            Piped(pipe.number)
        })?;
        Ok(())
    }

    fn spawn_child(&mut self, name: usize, cx: &mut Context) -> Result<(), BoxError> {
        let ledger = &self.life.ledger;
        let actor = ledger.lock().add_actor(format!("{}/{name}", cx.path()), Some(self.life.start));
        let load = Load { depth: self.load.depth - 1, ..self.load };
        let child = cx.serve(Session, &name.to_string(), Self::factory(ledger, actor, load));
        let child = child.max_restarts(load.max_restarts).spawn().inspect_err(|error| {
            if matches!(error, RegisterError::Taken { .. }) {
                ledger.lock().violate(error.to_string());
            }
        })?;
        cx.watch(&child)?;
        self.children.insert(name, (actor, child));
        Ok(())
    }

    async fn work(&self) {
        sleep(Duration::from_millis(self.draw(..=self.load.handler_ms))).await;
        self.life.step();
    }

    fn draw(&self, range: impl std::ops::RangeBounds<u64>) -> u64 {
        self.life.ledger.lock().rng.u64(range)
    }

    fn draw_failure(&self) -> bool {
        !self.is_calm() && self.life.ledger.lock().rng.f64() < self.load.failures
    }

    fn is_calm(&self) -> bool {
        self.life.ledger.lock().is_calm
    }
}

impl SessionActor for Worker {
    async fn on_start(&mut self, cx: &mut Context) -> Result<(), BoxError> {
        self.life.step();
        if self.load.depth > 0 {
            (0..self.load.children).try_for_each(|name| self.spawn_child(name, cx))?;
        }
        self.pipe(cx)?;
        if self.draw_failure() {
            return Err("the start has failed".into());
        }
        Session::start_timer(cx, "tick", Schedule::every(self.load.tick), Tick)?;
        self.register(Register, cx).await
    }

    async fn on_stop(&mut self, _: &mut Context) {
        self.work().await;
        fail_if(self.draw_failure());
    }

    async fn poke(&mut self, _: Poke, cx: &mut Context) -> Result<(), BoxError> {
        self.act(cx).await
    }

    async fn tick(&mut self, _: Tick, cx: &mut Context) -> Result<(), BoxError> {
        self.act(cx).await
    }

    async fn piped(&mut self, Piped(pipe): Piped, _: &mut Context) -> Result<(), BoxError> {
        self.life.step();
        self.life.deliver(pipe);
        fail_if(self.draw_failure());
        Ok(())
    }

    /// A session claims again only when its registry has ended. Periodic claims would hide an entry
    /// that was removed by mistake.
    async fn register(&mut self, _: Register, cx: &mut Context) -> Result<(), BoxError> {
        let claim = Claim { actor: self.life.actor, session: Session::me(cx)? };
        let registry = cx.group("registry").typed::<Registry>();
        Session::pipe(cx, async move { Claimed(registry.ask_any(&claim, TIMEOUT).await.ok()) })?;
        Ok(())
    }

    async fn claimed(&mut self, claimed: Claimed, cx: &mut Context) -> Result<(), BoxError> {
        let Claimed(Some(registry)) = claimed else {
            return Ok(Session::start_timer(cx, "register", Schedule::after(RETRY), Register)?);
        };
        if self.registry.as_ref() == Some(&registry) {
            return Ok(());
        }
        // Only a claim that follows the watch counts, because this node may have been downed since.
        cx.watch(&registry)?;
        self.registry = Some(registry);
        self.register(Register, cx).await
    }

    async fn ended(&mut self, ended: Terminated, cx: &mut Context) -> Result<(), BoxError> {
        self.life.step();
        if self.registry.take_if(|registry| ended.is(registry)).is_some() {
            return self.claimed(Claimed(None), cx).await;
        }
        let child = self.children.iter().find(|(_, (_, child))| ended.is(&child.typed_path()));
        let Some((&name, &(actor, _))) = child else { return Ok(()) };
        self.life.ledger.lock().terminated(actor, ended.cause);
        // Some parents escalate.
        fail_if(self.draw_failure());
        self.spawn_child(name, cx)
    }
}

pub(super) struct Sessions {
    ledger: Ledger,
    known: BTreeMap<usize, TypedPath<Session>>,
}

impl Sessions {
    pub(super) fn factory(ledger: &Ledger) -> impl Fn() -> Self + use<> {
        let ledger = ledger.clone();
        move || Self { ledger: ledger.clone(), known: BTreeMap::new() }
    }
}

impl RegistryActor for Sessions {
    async fn claim(
        &mut self,
        claim: Claim,
        cx: &mut Context,
    ) -> Result<TypedPath<Registry>, BoxError> {
        cx.watch(&claim.session)?;
        self.known.insert(claim.actor, claim.session);
        Ok(Registry::me(cx)?)
    }

    async fn list(&mut self, _: List, _: &mut Context) -> Result<Known, BoxError> {
        Ok(Known(self.known.keys().copied().collect()))
    }

    async fn ended(&mut self, ended: Terminated, _: &mut Context) -> Result<(), BoxError> {
        self.known.retain(|&actor, session| {
            if ended.is(session) {
                self.ledger.lock().terminated(actor, ended.cause);
            }
            !ended.is(session)
        });
        Ok(())
    }
}

/// Panics without the panic hook, whose output would bury the report of a failed seed.
fn fail_if(condition: bool) {
    if condition {
        std::panic::resume_unwind(Box::new("an injected panic"));
    }
}

pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(1);
