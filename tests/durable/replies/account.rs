//! An entity and a task that do what their messages say, and record their runs.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::entity::{GaveUp, Task, TaskId};
use tellwire::node::EffectError;
use tellwire::prelude::*;
use tokio::sync::Semaphore;
use tokio::time::sleep;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "replies.v1.Ledger", codec = tellwire_json::Json, schema = none)]
pub(super) struct Ledger {
    pub(super) balance: i64,
    pub(super) tasks: Vec<TaskId>,
    /// The balance of the receiver, `None` for a refusal, or the output of a task.
    pub(super) outcomes: Vec<Result<Option<i64>, GaveUp>>,
}

#[derive(Debug, Clone, Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "replies.v1.Steps", codec = tellwire_json::Json, schema = none)]
pub(super) struct Steps(pub(super) Vec<Step>);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Step {
    Add(i64),
    /// Adds a [`Run`] to the probe, even if the turn is rolled back.
    Note,
    /// Waits until the probe's gate is opened.
    Gate,
    Sleep(Duration),
    /// Runs forever without waiting.
    Spin,
    /// Fails unless the ledger has this balance.
    Expect(i64),
    Fail,
    Panic,
    Refuse,
    Forget,
    Padding(String),
    Post(String, Vec<Step>),
    Remind(Duration, Vec<Step>),
    Timer(Vec<Step>),
    /// Sends the second list as a request, and runs the third list unless it succeeds.
    Request(String, Vec<Step>, Vec<Step>),
    Replied(Vec<Step>),
    Start(Vec<Step>),
    Finished,
    CancelAll,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, RemoteMessage, thiserror::Error)]
#[remote(manifest = "replies.v1.Refusal", codec = tellwire_json::Json, schema = none)]
#[error("refused")]
pub(super) enum Refusal {
    Requested,
    TooLarge,
    NoOutcome,
}

pub(super) type Reply = Result<Ledger, Refusal>;

/// What the handlers of all nodes have done.
pub(super) struct Probe {
    runs: Mutex<Vec<Run>>,
    gate: Semaphore,
    /// Has one more reference for each handler that waits for the gate.
    waiting: Arc<()>,
}

#[derive(Debug, Clone)]
pub(super) struct Run {
    pub(super) host: Address,
    pub(super) token: Option<u128>,
    pub(super) attempt: u32,
    /// The time from the due time of a stored message to the run.
    pub(super) lateness: Duration,
}

pub(super) struct Account(pub(super) Arc<Probe>);
pub(super) struct Job(pub(super) Arc<Probe>);

impl PersistentEntity for Account {
    const KIND: &'static str = "account";
    type State = Ledger;
    type Message = Steps;
    type Reply = Reply;
    type Error = BoxError;

    async fn handle(
        &mut self,
        ledger: &mut Ledger,
        steps: Steps,
        cx: &mut Context,
    ) -> Result<Reply, BoxError> {
        self.0.run(ledger, steps, cx).await?;
        Ok(Ok(ledger.clone()))
    }

    fn refusal(error: BoxError) -> Result<Reply, BoxError> {
        match error.downcast_ref() {
            Some(EffectError::TooLarge { .. }) => Ok(Err(Refusal::TooLarge)),
            Some(EffectError::NoOutcome) => Ok(Err(Refusal::NoOutcome)),
            _ => error.downcast().map(|refusal| Err(*refusal)),
        }
    }
}

impl Task for Job {
    const KIND: &'static str = "job";
    type Input = Steps;
    type Output = i64;
    type Error = BoxError;

    async fn run(&self, steps: Steps, token: u128, cx: &mut Context) -> Result<i64, BoxError> {
        assert_eq!(cx.stored().unwrap().token, token);
        let mut scratch = Ledger::default();
        self.0.run(&mut scratch, steps, cx).await?;
        Ok(scratch.balance)
    }
}

impl Probe {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self { runs: Mutex::default(), gate: Semaphore::new(0), waiting: Arc::default() })
    }

    pub(super) fn runs(&self) -> Vec<Run> {
        self.runs.lock().unwrap().clone()
    }

    pub(super) fn waiting(&self) -> usize {
        Arc::strong_count(&self.waiting) - 1
    }

    pub(super) fn open_gate(&self) {
        self.gate.close();
    }

    async fn run(
        &self,
        ledger: &mut Ledger,
        steps: Steps,
        cx: &mut Context,
    ) -> Result<(), BoxError> {
        for step in steps.0 {
            match step {
                Step::Gate => {
                    let _waiting = Arc::clone(&self.waiting);
                    drop(self.gate.acquire().await);
                }
                Step::Sleep(time) => sleep(time).await,
                Step::Spin => crate::script::spin().await,
                step => self.apply(ledger, step, cx)?,
            }
        }
        Ok(())
    }

    fn apply(&self, ledger: &mut Ledger, step: Step, cx: &mut Context) -> Result<(), BoxError> {
        match step {
            Step::Add(amount) => ledger.balance += amount,
            Step::Note => self.note(cx),
            Step::Gate | Step::Sleep(_) | Step::Spin | Step::Padding(_) => {}
            Step::Expect(balance) if balance == ledger.balance => {}
            Step::Expect(_) | Step::Fail => return Err(ERROR.into()),
            Step::Panic => panic!("intentional panic"),
            Step::Refuse => return Err(Refusal::Requested.into()),
            Step::Forget => cx.forget(ledger),
            Step::Post(key, steps) => cx.post(&cx.entity_of::<Account>(&key), &Steps(steps))?,
            Step::Remind(delay, steps) => {
                cx.set_reminder("reminder", Schedule::after(delay), &Steps(steps))?
            }
            Step::Timer(steps) => {
                cx.start_timer("timer", Schedule::after(Duration::ZERO), &Steps(steps))?
            }
            Step::Request(key, steps, undo) => {
                let then = Steps(vec![Step::Replied(undo)]);
                cx.request(&cx.entity_of::<Account>(&key), &Steps(steps), &then)?;
            }
            Step::Replied(undo) => {
                let outcome = cx.outcome::<Reply>()?.map(|reply| Some(reply.ok()?.balance));
                if !matches!(outcome, Ok(Some(_))) {
                    undo.into_iter().try_for_each(|step| self.apply(ledger, step, cx))?;
                }
                ledger.outcomes.push(outcome);
            }
            Step::Start(steps) => ledger
                .tasks
                .push(cx.start_task::<Job>(&Steps(steps), &Steps(vec![Step::Finished]))?),
            Step::Finished => ledger.outcomes.push(cx.outcome()?.map(Some)),
            Step::CancelAll => {
                ledger.tasks.iter().try_for_each(|task| cx.cancel_task(task.clone()))?
            }
        }
        Ok(())
    }

    fn note(&self, cx: &Context) {
        let stored = cx.stored();
        let lateness = stored.and_then(|stored| cx.now().duration_since(stored.scheduled).ok());
        self.runs.lock().unwrap().push(Run {
            host: cx.path().address().unwrap().clone(),
            token: stored.map(|stored| stored.token),
            attempt: stored.map_or(0, |stored| stored.attempt),
            lateness: lateness.unwrap_or_default(),
        });
    }
}

pub(super) const ERROR: &str = "intentional error";
