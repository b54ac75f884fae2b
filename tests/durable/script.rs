//! A scripted handler that runs as a plain actor, as a closure entity or as a typed entity. Each
//! message is a list of steps, and a [`Trace`] records what the handlers and hooks have done.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::collections::VecDeque;
use std::error::Error;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::entity::{EntitiesBuilder, PersistentEntity};
use tellwire::group::RouteAskError;
use tellwire::journal::{Journal, Store};
use tellwire::node::{Actor, Context, LocalActor, NodeBuilder};
use tellwire::settings::Preset;
use tellwire::testkit::Network;
use tellwire::time::Schedule;
use tellwire::{Node, RemoteRef};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::fixtures::{WAIT, eventually};

/// The key of the entity under test.
pub(crate) const KEY: &str = "subject";
/// The key of the entity that receives the posts of [`Step::Apply`].
pub(crate) const SINK: &str = "sink";
pub(crate) const SECOND: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Script(pub(crate) Vec<Step>);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Appends the number to the state.
    Push(u64),
    /// Appends the number to the state, emits it, posts it to [`SINK`], and tells it to a listener
    /// after the commit.
    Apply(u64),
    /// Records the number in the trace, even if the turn is rolled back.
    Note(u64),
    Sleep(Duration),
    /// Waits for [`Trace::open_gate`].
    Gate,
    /// Calls [`spin`].
    Spin,
    /// Runs a function that was registered with [`Rig::step`].
    Call(usize),
    /// Does nothing, but makes the message larger.
    Padding(String),
    /// Ends the script successfully, unless this is the first attempt at a stored message.
    EndIfRetried,
    /// Returns [`ERROR`].
    Error,
    /// Calls `Context::fail`.
    Fail,
    Panic,
    Stop,
    Forget,
}

/// The text of the error that [`Step::Error`] returns.
pub(crate) const ERROR: &str = "intentional error";

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Numbers(Vec<u64>);

tellwire::remote_messages! {
    table SCRIPT, codec = tellwire::codec::Bincode;
    "script.v1.Script" => Script { schema = 1 },
    "script.v1.Numbers" => Numbers { schema = 1 },
}

/// A lifecycle hook that has run, with the state that it saw.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Hook {
    Activate(Vec<u64>),
    Deactivate(Vec<u64>),
}

pub(crate) type Reply = Result<Vec<u64>, RouteAskError>;
type BoxError = Box<dyn Error + Send + Sync>;
type Function = Arc<dyn Fn(&mut Context) + Send + Sync>;

/// The observations of a test, shared by all of its nodes.
pub(crate) struct Trace {
    started_at: Mutex<Instant>,
    gate: Semaphore,
    functions: Mutex<Vec<Function>>,
    /// The scripts for the next calls of `on_activate`.
    activations: Mutex<VecDeque<Script>>,
    notes: Mutex<Vec<(u64, Duration)>>,
    told: Mutex<Vec<u64>>,
    hooks: Mutex<Vec<Hook>>,
}

impl Trace {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            started_at: Mutex::new(Instant::now()),
            gate: Semaphore::new(0),
            functions: Mutex::default(),
            activations: Mutex::default(),
            notes: Mutex::default(),
            told: Mutex::default(),
            hooks: Mutex::default(),
        })
    }

    /// Lets all present and future handlers pass [`Step::Gate`].
    pub(crate) fn open_gate(&self) {
        self.gate.close();
    }

    pub(crate) fn on_next_activation(&self, steps: &[Step]) {
        self.activations.lock().unwrap().push_back(script(steps));
    }

    /// Makes the current time the second 0 of the trace.
    pub(crate) fn restart_clock(&self) {
        *self.started_at.lock().unwrap() = Instant::now();
    }

    pub(crate) fn notes(&self) -> Vec<u64> {
        self.notes.lock().unwrap().iter().map(|(note, _)| *note).collect()
    }

    /// Returns the times at which `note` was recorded, in whole seconds.
    pub(crate) fn seconds_of(&self, note: u64) -> Vec<u64> {
        let notes = self.notes.lock().unwrap();
        notes.iter().filter(|(other, _)| *other == note).map(|(_, time)| time.as_secs()).collect()
    }

    pub(crate) async fn wait_for(&self, note: u64) {
        eventually(async || self.notes().contains(&note).then_some(())).await;
    }

    /// Sleeps until the given second of the trace is half over.
    pub(crate) async fn run_through(&self, second: u32) {
        sleep((second * SECOND + SECOND / 2).saturating_sub(self.elapsed())).await;
    }

    /// Returns the numbers that [`Step::Apply`] has told to the listener.
    pub(crate) fn told(&self) -> Vec<u64> {
        self.told.lock().unwrap().clone()
    }

    /// Removes and returns the hooks that have run for the entity [`KEY`].
    pub(crate) fn take_hooks(&self) -> Vec<Hook> {
        std::mem::take(&mut self.hooks.lock().unwrap())
    }

    fn elapsed(&self) -> Duration {
        self.started_at.lock().unwrap().elapsed()
    }
}

/// The typed form of the scripted entity.
pub(crate) struct Scripted {
    /// `None` for entities other than [`KEY`].
    trace: Option<Arc<Trace>>,
}

impl PersistentEntity for Scripted {
    const KIND: &'static str = "scripted";
    type State = Numbers;
    type Message = Script;
    type Reply = Numbers;
    type Error = BoxError;

    async fn handle(
        &mut self,
        state: &mut Numbers,
        script: Script,
        cx: &mut Context,
    ) -> Result<Numbers, BoxError> {
        run(state, script, cx).await?;
        Ok(state.clone())
    }

    async fn on_activate(&mut self, state: &mut Numbers, cx: &mut Context) -> Result<(), BoxError> {
        let Some(trace) = &self.trace else { return Ok(()) };
        trace.hooks.lock().unwrap().push(Hook::Activate(state.0.clone()));
        let next = trace.activations.lock().unwrap().pop_front();
        run(state, next.unwrap_or(script(&[])), cx).await
    }

    async fn on_deactivate(&mut self, state: &Numbers) {
        if let Some(trace) = &self.trace {
            trace.hooks.lock().unwrap().push(Hook::Deactivate(state.0.clone()));
        }
    }
}

/// A node that runs scripts.
pub(crate) struct Rig {
    pub(crate) node: Node,
    pub(crate) trace: Arc<Trace>,
    /// The key of the entity that receives the scripts. Initially [`KEY`].
    pub(crate) key: String,
    events: OnceLock<Journal<u64>>,
    /// The plain actor that receives the scripts instead of the entity.
    actor: OnceLock<RemoteRef>,
}

impl Rig {
    pub(crate) fn new(node: Node, trace: &Arc<Trace>) -> Self {
        node.service(|_| Arc::clone(trace));
        let listen = async |number: u64, cx: &mut Context| {
            trace_of(cx).told.lock().unwrap().push(number);
        };
        node.spawn(LISTENER, listen).unwrap();
        Self {
            node,
            trace: Arc::clone(trace),
            key: KEY.to_owned(),
            events: OnceLock::new(),
            actor: OnceLock::new(),
        }
    }

    /// Starts a simulated cluster whose nodes share a trace.
    pub(crate) async fn cluster<const NODES: usize>() -> (Network, [Self; NODES]) {
        Self::cluster_with(|node| node).await
    }

    pub(crate) async fn cluster_with<const NODES: usize>(
        configure: fn(NodeBuilder) -> NodeBuilder,
    ) -> (Network, [Self; NODES]) {
        let lan = move |_, node: NodeBuilder| configure(node.preset(Preset::Lan));
        let network = Network::builder(NODES).seed(7).seeds([0]).each(lan).trace_lines(0);
        let network = network.start().await.unwrap();
        network.members().all_up(NODES).await;
        let trace = Trace::new();
        let rigs = std::array::from_fn(|node| Self::new(network.node(node).unwrap(), &trace));
        (network, rigs)
    }

    pub(crate) fn typed(&self) -> EntitiesBuilder<Script, impl Actor<Script> + use<>> {
        let trace = Arc::clone(&self.trace);
        let builder = self.node.entities_of(move |entity| Scripted {
            trace: (&*entity.key == KEY).then(|| Arc::clone(&trace)),
        });
        builder.shards(16)
    }

    pub(crate) fn closure(&self) -> EntitiesBuilder<Script, impl Actor<Script> + use<>> {
        self.node.entities_with(Scripted::KIND, Numbers::default(), run_and_reply).shards(16)
    }

    /// Spawns a plain actor, and sends all further scripts to it.
    pub(crate) fn spawn_actor(&self) -> LocalActor {
        let actor = self.node.spawn_with("/user/subject", Numbers::default(), run_and_reply);
        self.actor.get_or_init(|| self.node.resolve("/user/subject").unwrap());
        actor.unwrap()
    }

    /// Gives a kind a store, and a journal for its events.
    pub(crate) fn persist<A: Actor<Script>>(
        &self,
        builder: EntitiesBuilder<Script, A>,
        store: &Store,
    ) -> EntitiesBuilder<Script, A> {
        let events = self.events.get_or_init(|| self.node.journal("events", store).unwrap());
        builder.persist_in(store).emits(events)
    }

    pub(crate) async fn ask(&self, steps: &[Step]) -> Reply {
        self.start_ask(steps).await.unwrap()
    }

    /// Sends an ask from another task. Asks are sent in the order of the calls.
    pub(crate) fn start_ask(&self, steps: &[Step]) -> JoinHandle<Reply> {
        let script = script(steps);
        let actor = self.actor.get().cloned();
        let entity = self.node.entity_of::<Scripted>(&self.key);
        tokio::spawn(async move {
            let numbers = match actor {
                Some(actor) => actor.ask(&script, WAIT).await?,
                None => entity.ask(&script, WAIT).await?,
            };
            Ok(numbers.0)
        })
    }

    /// Returns a step that calls `function`.
    pub(crate) fn step(&self, function: impl Fn(&mut Context) + Send + Sync + 'static) -> Step {
        let mut functions = self.trace.functions.lock().unwrap();
        functions.push(Arc::new(function));
        Step::Call(functions.len() - 1)
    }

    /// Returns a step that starts a timer.
    pub(crate) fn timer(&self, name: &'static str, schedule: Schedule, steps: &[Step]) -> Step {
        let script = script(steps);
        self.step(move |cx| cx.start_timer(name, schedule.clone(), &script).unwrap())
    }

    /// Returns a step that sets a reminder.
    pub(crate) fn reminder(&self, name: &'static str, schedule: Schedule, steps: &[Step]) -> Step {
        let script = script(steps);
        self.step(move |cx| cx.set_reminder(name, schedule.clone(), &script).unwrap())
    }

    /// Returns a step that posts to the entity `key`.
    pub(crate) fn post(&self, key: &str, steps: &[Step]) -> Step {
        let (key, script) = (key.to_owned(), script(steps));
        self.step(move |cx| cx.post(&cx.entity_of::<Scripted>(&key), &script).unwrap())
    }

    /// Runs steps that must succeed in the entity `key`.
    pub(crate) async fn run_in(&self, key: &str, steps: &[Step]) -> Vec<u64> {
        self.node.entity_of::<Scripted>(key).ask(&script(steps), WAIT).await.unwrap().0
    }

    /// Calls `function` in a turn that must succeed, and returns its result.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        function: impl Fn(&mut Context) -> T + Send + Sync + 'static,
    ) -> T {
        let (sender, mut results) = mpsc::channel(1);
        let step = self.step(move |cx| sender.try_send(function(cx)).unwrap());
        self.ask(&[step]).await.unwrap();
        results.try_recv().unwrap()
    }

    pub(crate) async fn events(&self) -> Vec<u64> {
        let mut records = self.events.get().unwrap().records(1);
        let mut events = Vec::new();
        while let Some(record) = records.next().await.unwrap() {
            events.push(record.message);
        }
        events
    }

    /// Waits until the entity [`SINK`] has received `last`, and returns its state.
    pub(crate) async fn posts_through(&self, last: u64) -> Vec<u64> {
        let sink = self.node.entity_of::<Scripted>(SINK);
        let state = async || sink.ask(&script(&[]), WAIT).await.ok().map(|numbers| numbers.0);
        eventually(async || state().await.filter(|numbers| numbers.contains(&last))).await
    }

    /// Asserts that the state, the journal and the receiver of the posts all hold `expected`.
    pub(crate) async fn assert_applied(&self, expected: &[u64]) {
        // Posts arrive in order, so no unexpected post can arrive after this marker.
        const MARKER: u64 = u64::MAX;
        let expected = [expected, &[MARKER]].concat();
        assert_eq!(self.ask(&[Step::Apply(MARKER)]).await.unwrap(), expected, "state");
        assert_eq!(self.events().await, expected, "events");
        assert_eq!(self.posts_through(MARKER).await, expected, "posts");
    }
}

pub(crate) fn script(steps: &[Step]) -> Script {
    Script(steps.to_vec())
}

/// Runs the steps of a script.
pub(crate) async fn run(
    state: &mut Numbers,
    script: Script,
    cx: &mut Context,
) -> Result<(), BoxError> {
    let trace = trace_of(cx);
    for step in script.0 {
        match step {
            Step::Push(number) => state.0.push(number),
            Step::Apply(number) => {
                state.0.push(number);
                cx.emit(&number)?;
                cx.post(&cx.entity_of::<Scripted>(SINK), &Script(vec![Step::Push(number)]))?;
                cx.tell(&cx.resolve(LISTENER)?, &number)?;
            }
            Step::Note(note) => {
                trace.notes.lock().unwrap().push((note, trace.elapsed()));
            }
            Step::Sleep(duration) => sleep(duration).await,
            Step::Gate => drop(trace.gate.acquire().await),
            Step::Spin => spin().await,
            Step::Call(index) => {
                let function = Arc::clone(&trace.functions.lock().unwrap()[index]);
                function(cx);
            }
            Step::EndIfRetried if cx.stored().is_some_and(|stored| stored.attempt > 1) => break,
            Step::EndIfRetried | Step::Padding(_) => {}
            Step::Error => return Err(ERROR.into()),
            Step::Fail => cx.fail(ERROR),
            Step::Panic => panic!("intentional panic"),
            Step::Stop => cx.stop(),
            Step::Forget => cx.forget(state),
        }
    }
    Ok(())
}

/// Runs forever, and yields only when tokio's cooperative budget is used up.
pub(crate) async fn spin() {
    loop {
        tokio::task::consume_budget().await;
    }
}

async fn run_and_reply(
    state: &mut Numbers,
    script: Script,
    cx: &mut Context,
) -> Result<(), BoxError> {
    run(state, script, cx).await?;
    if cx.is_ask() {
        cx.reply(state)?;
    }
    Ok(())
}

fn trace_of(cx: &Context) -> Arc<Trace> {
    Arc::clone(&cx.service::<Arc<Trace>>().unwrap())
}

/// The path of the actor whose messages [`Trace::told`] returns.
pub(crate) const LISTENER: &str = "/user/listener";
