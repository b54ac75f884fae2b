//! Values that serde can encode but not decode. Such a value is never stored.

use serde::{Deserialize, Serialize};
use tellwire::diagnostic::Code;
use tellwire::entity::{EntitiesBuilder, EntitiesError, Task};
use tellwire::journal::JournalError;
use tellwire::node::{Actor, EffectError};
use tellwire::prelude::*;
use tokio::time::sleep;

use crate::fixtures::{Backend, WAIT, eventually, problem, single_node};

/// Encodes any number, but does not decode a negative one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "round_trips.v1.Average", codec = tellwire_json::Json)]
#[serde(try_from = "f64")]
struct Average(f64);

impl TryFrom<f64> for Average {
    type Error = &'static str;

    fn try_from(value: f64) -> Result<Self, Self::Error> {
        if value < 0.0 { Err("an average is not negative") } else { Ok(Self(value)) }
    }
}

const INVALID: Average = Average(-1.0);
/// The state after a task has given up.
const GAVE_UP: Average = Average(9.0);

/// Bincode cannot tell that the first field was skipped.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "round_trips.v1.Cart")]
struct Cart {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    coupon: Option<String>,
    cents: u64,
}

/// A message that is harmless unless it holds [`INVALID`].
#[derive(Debug, Clone, Serialize, Deserialize, RemoteMessage)]
#[remote(manifest = "round_trips.v1.Command", codec = tellwire_json::Json)]
enum Command {
    Get,
    Set(Average),
    Stop,
    Store(Place),
    Outcome,
}

/// The ways in which a turn stores a value.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Place {
    State,
    Reminder,
    RequestContinuation,
    TaskContinuation,
    Post,
    DelayedPost,
    Request,
    TaskInput,
    TaskOutput,
    Event,
    Reply,
}

struct Mean;

impl Task for Mean {
    const KIND: &'static str = "mean";
    type Input = Average;
    type Output = Average;
    type Error = BoxError;

    async fn run(&self, _: Average, _: u128, _: &mut Context) -> Result<Average, BoxError> {
        Ok(INVALID)
    }
}

async fn handle(state: &mut Average, command: Command, cx: &mut Context) -> Result<(), BoxError> {
    match command {
        Command::Get => {}
        Command::Set(average) => *state = average,
        Command::Stop => cx.stop(),
        Command::Outcome => *state = cx.outcome()?.unwrap_or(GAVE_UP),
        Command::Store(Place::State) => *state = INVALID,
        Command::Store(Place::Reply) => return Ok(cx.reply(&INVALID)?),
        Command::Store(place) => store(place, cx)?,
    }
    Ok(cx.reply(state)?)
}

fn store(place: Place, cx: &mut Context) -> Result<(), EffectError> {
    let other = cx.resolve_entity("other", "ada");
    let bad = Command::Set(INVALID);
    match place {
        Place::Reminder => cx.set_reminder("later", Schedule::after(WAIT), &bad),
        Place::RequestContinuation => cx.request(&other, &Command::Get, &bad),
        Place::TaskContinuation => cx.start_task::<Mean>(&Average(1.0), &bad).map(drop),
        Place::Post => cx.post(&other, &bad),
        Place::DelayedPost => cx.post_at(&other, cx.now() + WAIT, &bad),
        Place::Request => cx.request(&other, &bad, &Command::Get),
        Place::TaskInput => cx.start_task::<Mean>(&INVALID, &Command::Get).map(drop),
        Place::TaskOutput => cx.start_task::<Mean>(&Average(1.0), &Command::Outcome).map(drop),
        Place::Event => cx.emit(&INVALID),
        Place::State | Place::Reply => unreachable!(),
    }
}

fn ratings(node: &Node, store: &Store) -> EntitiesBuilder<Command, impl Actor<Command> + use<>> {
    let ratings = node.entities_with("rating", Average::default(), handle);
    ratings.shards(16).persist_in(store)
}

async fn ask(node: &Node, command: Command) -> Result<Average, String> {
    node.entity("rating", "ada").ask(&command, WAIT).await.map_err(|error| error.to_string())
}

/// Guarantee: decodable-state.
#[tokio::test]
async fn undecodable_state_fails_its_turn_and_keeps_the_last_state() {
    for backend in Backend::all() {
        let node = single_node().await;
        ratings(&node, &backend.open().await).start().unwrap();
        ask(&node, Command::Set(Average(4.5))).await.unwrap();
        let error = ask(&node, Command::Store(Place::State)).await.unwrap_err();
        assert!(error.contains("round_trips.v1.Average"), "{error}");
        assert!(problem(&node, Code::EntityStateFailed).await.is_some());
        ask(&node, Command::Stop).await.unwrap();
        assert_eq!(ask(&node, Command::Get).await, Ok(Average(4.5)));
    }
}

#[tokio::test(start_paused = true)]
async fn remembered_entity_is_stored_with_its_first_decodable_state() {
    let (node, store) = (single_node().await, Store::in_memory());
    let redeem = async |cart: &mut Cart, coupon: Option<String>, cx: &mut Context| {
        cart.coupon = coupon;
        cx.reply(&())
    };
    let initial = Cart { coupon: None, cents: 250 };
    node.entities_with("cart", initial, redeem).persist_in(&store).remembered().start().unwrap();
    for coupon in [None, Some("spring".to_owned())] {
        node.entity("cart", "ada").ask::<_, ()>(&coupon, WAIT).await.unwrap();
        assert_eq!(store.entity_state("cart", "ada").await.unwrap().is_some(), coupon.is_some());
    }
    assert!(problem(&node, Code::EntityStateFailed).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn undecodable_replacement_is_refused() {
    let (node, store) = (single_node().await, Store::in_memory());
    let ratings = ratings(&node, &store).start().unwrap();
    ask(&node, Command::Set(Average(4.5))).await.unwrap();
    ratings.replace("ada", &INVALID, WAIT).await.unwrap_err();
    let stored = store.entity_state("rating", "ada").await.unwrap().unwrap();
    assert!(matches!(stored.replace(&INVALID).await, Err(JournalError::Message(_))));
    ask(&node, Command::Stop).await.unwrap();
    assert_eq!(ask(&node, Command::Get).await, Ok(Average(4.5)));
}

#[tokio::test(start_paused = true)]
async fn undecodable_message_to_the_entity_itself_fails_its_turn() {
    let (node, store) = (single_node().await, Store::in_memory());
    let daily = Schedule::every(WAIT);
    let started = ratings(&node, &store).schedule("job", daily, &Command::Set(INVALID)).start();
    assert!(matches!(started, Err(EntitiesError::Schedule { .. })), "{started:?}");

    let ratings = ratings(&node, &store).start().unwrap();
    for place in [Place::Reminder, Place::RequestContinuation, Place::TaskContinuation] {
        let error = ask(&node, Command::Store(place)).await.unwrap_err();
        assert!(error.contains("round_trips.v1.Command"), "{place:?}: {error}");
    }
    assert_eq!(ratings.pending("ada").await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn undecodable_effect_for_another_reader_fails_its_turn() {
    use Place::{DelayedPost, Event, Post, Request, TaskInput};
    for place in [Post, DelayedPost, Request, TaskInput, Event] {
        let (node, store) = (single_node().await, Store::in_memory());
        let events = node.journal::<Average>("events", &store).unwrap();
        ratings(&node, &store).emits(&events).start().unwrap();
        let error = ask(&node, Command::Store(place)).await.unwrap_err();
        assert!(error.contains("round_trips.v1."), "{place:?}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn undecodable_task_output_fails_its_task() {
    let (node, store) = (single_node().await, Store::in_memory());
    ratings(&node, &store).start().unwrap();
    node.tasks_of(Mean).shards(16).persist_in(&store).start().unwrap();
    ask(&node, Command::Store(Place::TaskOutput)).await.unwrap();
    sleep(WAIT).await;
    let outcome = node.entity("rating", "ada").ask::<_, Average>(&Command::Get, WAIT).await;
    assert_eq!(outcome, Ok(GAVE_UP));
}

#[tokio::test(start_paused = true)]
async fn undecodable_reply_is_not_stored() {
    let node = single_node().await;
    ratings(&node, &Store::in_memory()).start().unwrap();
    let entity = node.entity("rating", "ada");
    entity.ask_once::<_, Average>("id", &Command::Store(Place::Reply), WAIT).await.unwrap_err();
    assert_eq!(entity.ask_once("id", &Command::Get, WAIT).await, Ok(Average::default()));
}

#[tokio::test(start_paused = true)]
async fn undecodable_record_or_shared_value_is_refused() {
    let node = single_node().await;
    let journal = node.journal("events", &Store::in_memory()).unwrap();
    assert!(matches!(journal.append(&INVALID).await, Err(JournalError::Message(_))));
    node.state("averages").set("ada", &INVALID).unwrap_err();
}

#[tokio::test]
async fn undecodable_snapshot_does_not_replace_the_last_snapshot() {
    let node = single_node().await;
    let journal = node.journal::<String>("words", &Store::in_memory()).unwrap();
    let steps = std::cell::Cell::new(0);
    let fold = || {
        journal.fold("average", Average::default(), |average, record| {
            steps.set(steps.get() + 1);
            *average = if record.message.is_empty() { Average(1.0) } else { INVALID };
        })
    };
    journal.append(&String::new()).await.unwrap();
    fold().state().await.unwrap();
    journal.append(&"x".repeat(100_000)).await.unwrap();
    assert_eq!(*fold().state().await.unwrap(), INVALID);
    eventually(async || problem(&node, Code::MessageUnreadable).await).await;

    steps.set(0);
    assert_eq!(*fold().state().await.unwrap(), INVALID);
    assert_eq!(steps.get(), 1, "the fold resumes from the first snapshot");
}
