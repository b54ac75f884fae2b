//! The delays that attempts choose, as the provider that has asked for them sees them.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tellwire::entity::{EntityId, GaveUp, Limit, Task};
use tellwire::prelude::*;
use tellwire::testkit::cluster::Seeds;
use tellwire::testkit::{Network, TestClock};
use tokio::time::sleep;

use super::{Command, Job, SECOND, Site, Step};
use crate::fixtures::WAIT;

#[tokio::test(start_paused = true)]
async fn chosen_delays_are_kept_pause_their_key_and_use_no_attempts_for_a_day() {
    for seed in Seeds::from_environment(4).range() {
        let mut rng = fastrand::Rng::with_seed(seed);
        let scripts = Vec::from_iter((0..12).map(|number| Script::random(number, &mut rng)));
        let (calls, outcomes) = play(&scripts).await;
        for script in &scripts {
            let runs = calls.iter().filter(|call| call.number == script.number).count();
            let outcome = outcomes.iter().find(|(number, _)| *number == script.number).unwrap();
            let error = outcome.1.as_ref().map(|gave_up| gave_up.error.as_str());
            assert_eq!((runs, error), script.expected(), "seed {seed}: {script:?}");
        }
        for refused in &calls {
            let Some(until) = refused.refused_until else { continue };
            let is_affected = |call: &&Call| {
                call.number == refused.number || call.key.is_some() && call.key == refused.key
            };
            let is_early = |call: &&Call| refused.ended < call.began && call.began < until;
            let early = calls.iter().filter(is_affected).find(is_early);
            assert!(early.is_none(), "seed {seed}: {early:?} after {refused:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_chosen_delay_holds_back_other_tasks_and_only_those_of_its_key() {
    let script = |number, key, answers| Script { number, key: Some(key), answers };
    let (calls, _) = play(&[
        script(0, 0, vec![Answer::Wait(3_600_000)]),
        script(1, 1, vec![Answer::Fail]),
        script(2, 0, Vec::new()),
        script(3, 1, Vec::new()),
    ])
    .await;
    let first = |number| calls.iter().find(|call| call.number == number).unwrap().began;
    assert!(first(2) >= first(0) + 3_600 * SECOND);
    assert!(first(3) < first(1) + 30 * SECOND);
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_task_ends_the_pause_that_it_has_chosen() {
    let (site, _network) = Site::in_virtual_time(256).await;
    site.start("a", 1, &Job::new(Step::RetryAfter(86_400))).await;
    site.start("b", 1, &Job::new(Step::Succeed)).await;
    sleep(60 * SECOND).await;
    assert_eq!(site.starts(), 1);
    let pending = site.tasks.pending("limit/t").await.unwrap();
    assert!(pending.iter().any(|row| row.error.as_deref() == Some("declined")), "{pending:?}");

    site.send("a", &Command::Cancel(0)).await;
    let gave_up = site.outcomes("a", 1).await.remove(&0).flatten().unwrap();
    assert!(gave_up.error.ends_with("declined"), "{gave_up}");
    assert_eq!(site.outcomes("b", 1).await[&0], None);
}

/// What the provider answers to the attempts of one task, before it accepts the task.
#[derive(Debug, Clone, Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "delays.v1.Script")]
struct Script {
    number: u32,
    key: Option<u8>,
    answers: Vec<Answer>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Answer {
    Fail,
    /// Asks for a delay of this many milliseconds.
    Wait(u64),
}

impl Script {
    fn random(number: u32, rng: &mut fastrand::Rng) -> Self {
        let count = rng.usize(..9);
        let answer = |_| match rng.u8(..6) {
            0 => Answer::Fail,
            1 => Answer::Wait(rng.u64(..15 * 3_600_000)),
            _ => Answer::Wait(rng.u64(100..90_000)),
        };
        let answers = (0..count).map(answer).collect();
        Self { number, key: rng.u8(..3).checked_sub(1), answers }
    }

    /// Returns the number of runs, and the error with which the task gives up.
    fn expected(&self) -> (usize, Option<&'static str>) {
        let (mut used, mut waited) = (0, 0);
        for (index, answer) in self.answers.iter().enumerate() {
            if let Answer::Wait(ms) = answer {
                waited += ms;
            }
            used += u32::from(matches!(answer, Answer::Fail) || waited > 86_400_000);
            if used == MAX_ATTEMPTS {
                return (index + 1, Some(ERROR));
            }
        }
        (self.answers.len() + 1, None)
    }
}

#[derive(Debug)]
struct Call {
    number: u32,
    key: Option<u8>,
    began: SystemTime,
    ended: SystemTime,
    refused_until: Option<SystemTime>,
}

struct Provider(Arc<Mutex<Vec<Call>>>);

impl Task for Provider {
    const KIND: &'static str = "call";
    type Input = Script;
    type Output = ();
    type Error = &'static str;

    fn limit(script: &Script, _: &EntityId) -> Option<Limit> {
        let key = script.key?;
        Some(Limit::per(key.to_string()).concurrency(1 + u32::from(key)))
    }

    async fn run(&self, script: Script, _: u128, cx: &mut Context) -> Result<(), &'static str> {
        let Script { number, key, answers } = script;
        let began = cx.now();
        sleep(Duration::from_millis(10 + u64::from(number))).await;
        let ended = cx.now();
        let answer = answers.get(cx.stored().unwrap().attempt as usize - 1);
        let mut refused_until = None;
        if let Some(Answer::Wait(ms)) = answer {
            cx.retry_after(Duration::from_millis(*ms));
            refused_until = Some(ended + Duration::from_millis(*ms));
        }
        self.0.lock().push(Call { number, key, began, ended, refused_until });
        answer.map_or(Ok(()), |_| Err(ERROR))
    }
}

#[derive(Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "delays.v1.Order")]
enum Order {
    Start(Vec<Script>),
    Ended(u32),
}

/// Runs the scripts to their ends, and returns the provider's calls and the outcomes.
async fn play(scripts: &[Script]) -> (Vec<Call>, Outcomes) {
    let clock = TestClock::new(SystemTime::now());
    let shared = clock.clone();
    let network = Network::builder(1).seeds([0]).invariants(Vec::new());
    let network = network.each(move |_, node| node.wall_clock(&shared)).start().await.unwrap();
    let (node, store) = (network.node(0).unwrap(), Store::in_memory());
    let calls = Arc::<Mutex<Vec<Call>>>::default();
    let tasks = node.tasks_of(Provider(Arc::clone(&calls))).shards(16).max_attempts(MAX_ATTEMPTS);
    tasks.retry_delay(120 * SECOND, 120 * SECOND).persist_in(&store).start().unwrap();
    let outcomes = Arc::<Mutex<Vec<_>>>::default();
    let ended = Arc::clone(&outcomes);
    let senders = node.entities_of(move |_| Client(Arc::clone(&ended)));
    senders.shards(16).persist_in(&store).start().unwrap();
    node.entity_of::<Client>("a").ask(&Order::Start(scripts.to_vec()), WAIT).await.unwrap();
    clock.advance(60 * 86_400 * SECOND).await.unwrap();
    let calls = std::mem::take(&mut *calls.lock());
    (calls, std::mem::take(&mut *outcomes.lock()))
}

/// The number of each task that has ended, with `None` for an output.
type Outcomes = Vec<(u32, Option<GaveUp>)>;

struct Client(Arc<Mutex<Outcomes>>);

impl PersistentEntity for Client {
    const KIND: &'static str = "client";
    type State = ();
    type Message = Order;
    type Reply = ();
    type Error = BoxError;

    async fn handle(&mut self, _: &mut (), order: Order, cx: &mut Context) -> Result<(), BoxError> {
        match order {
            Order::Start(scripts) => {
                for script in scripts {
                    cx.start_task::<Provider>(&script, &Order::Ended(script.number))?;
                }
            }
            Order::Ended(number) => self.0.lock().push((number, cx.outcome::<()>()?.err())),
        }
        Ok(())
    }
}

const MAX_ATTEMPTS: u32 = 3;
/// The end resembles what a store appends to an error.
const ERROR: &str = "too many requests @delays=9,9";
