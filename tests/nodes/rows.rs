//! Tests of the `later`, `stream` and `local` rows of a `protocol!`.

use std::panic::resume_unwind;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tellwire::event::Reason;
use tellwire::node::TypedActor;
use tellwire::prelude::*;
use tellwire::stream::{ReplyStream, StreamError};
use tellwire::transport::InProcessNetwork;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::Instant;

use crate::common::{LONG, Net};

/// What the handler of the `later` row does.
#[derive(Serialize, Deserialize)]
enum Command {
    Answer,
    Refuse,
    Fail,
    Panic,
    Ignore,
    AnswerAndFail,
    /// Passes the handle to the test.
    Keep,
    KeepAndRefuse,
}

/// Asks for a number of items, and says how the stream ends.
#[derive(Serialize, Deserialize)]
struct History(u32, Ending);

#[derive(Serialize, Deserialize)]
enum Ending {
    Finish,
    Fail,
    Panic,
    Ignore,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("offline")]
struct Offline;

remote_messages! {
    table ROWS, codec = Bincode;
    "rows.v1.Command" => Command,
    "rows.v1.History" => History,
    "rows.v1.Offline" => Offline,
}

tellwire::protocol! {
    Device, trait DeviceActor {
        /// A row of any kind can have documentation.
        command(later): Command => u32 | Offline,
        flush(later): (),
        /// Counts from 0.
        history(stream): History => u32,
    }
}

type Handle = Reply<Result<u32, Offline>>;

struct Sensor(UnboundedSender<Handle>);

impl DeviceActor for Sensor {
    async fn command(
        &mut self,
        command: Command,
        reply: Handle,
        _: &mut Context,
    ) -> Result<(), BoxError> {
        match command {
            Command::Answer => reply.send(&Ok(7))?,
            Command::Refuse => return Err(Offline.into()),
            Command::Fail => return Err("broken".into()),
            Command::Panic => resume_unwind(Box::new(())),
            Command::Ignore => {}
            Command::AnswerAndFail => {
                reply.send(&Ok(8))?;
                return Err("too late".into());
            }
            Command::Keep => self.0.send(reply)?,
            Command::KeepAndRefuse => {
                self.0.send(reply)?;
                return Err(Offline.into());
            }
        }
        Ok(())
    }

    async fn flush(&mut self, (): (), reply: Reply<()>, _: &mut Context) -> Result<(), BoxError> {
        tokio::spawn(async move { reply.send(&()) });
        Ok(())
    }

    async fn history(
        &mut self,
        history: History,
        items: StreamSender<u32>,
        _: &mut Context,
    ) -> Result<(), BoxError> {
        produce(history, items).await
    }
}

async fn produce(
    History(count, end): History,
    mut items: StreamSender<u32>,
) -> Result<(), BoxError> {
    for number in 0..count {
        items.send(&number).await?;
    }
    match end {
        Ending::Finish => items.finish(),
        Ending::Fail => {
            drop(items);
            // The consumer pulls while the handler has no sender.
            tokio::time::sleep(SECOND).await;
            return Err("broken".into());
        }
        Ending::Panic => resume_unwind(Box::new(())),
        Ending::Ignore => {}
    }
    Ok(())
}

/// A sensor on one node, and a reference to it on another node.
struct Fixture {
    host: Node,
    caller: Node,
    actor: TypedActor<Device>,
    device: TypedRef<Device>,
    handles: UnboundedReceiver<Handle>,
}

impl Fixture {
    async fn start() -> Self {
        let (host, caller) = Net::Mem(InProcessNetwork::new()).pair().await;
        let (kept, handles) = unbounded_channel();
        let builder = host.serve(Device, "/user/device", move || Sensor(kept.clone()));
        let actor = builder.restart_on_error().spawn().unwrap();
        let device = caller.resolve_typed(actor.path()).unwrap();
        Self { host, caller, actor, device, handles }
    }

    /// Asks the sensor, and passes the reply handle to `answer`.
    async fn ask(&mut self, answer: impl FnOnce(Handle)) -> Result<Result<u32, Offline>, AskError> {
        let answering = async { answer(self.handles.recv().await.unwrap()) };
        tokio::join!(self.device.ask(&Command::Keep, LONG), answering).0
    }
}

fn failed(text: &str) -> AskError {
    AskError::ActorFailed(text.to_owned())
}

async fn collect(mut stream: ReplyStream<u32>) -> Vec<Result<u32, StreamError>> {
    let mut items = Vec::new();
    while let Some(item) = stream.next().await {
        items.push(item);
    }
    items
}

#[tokio::test(start_paused = true)]
async fn later_handle_replies_refuses_and_fails_after_the_handler() {
    let mut fixture = Fixture::start().await;
    let start = Instant::now();
    assert_eq!(fixture.ask(|reply| reply.send(&Ok(1)).unwrap()).await, Ok(Ok(1)));
    assert_eq!(fixture.ask(|reply| reply.send(&Err(Offline)).unwrap()).await, Ok(Err(Offline)));
    assert_eq!(fixture.ask(|reply| reply.fail("gave up")).await, Err(failed("gave up")));
    assert_eq!(fixture.ask(drop).await, Err(AskError::Failed(Reason::NoReply)));
    assert_eq!(fixture.device.ask(&(), LONG).await, Ok(()));
    assert!(start.elapsed() < SECOND);
}

#[tokio::test(start_paused = true)]
async fn error_of_a_later_handler_answers_unless_the_handle_was_used() {
    let Fixture { device, mut handles, host: _host, caller: _caller, .. } = Fixture::start().await;
    let ask = async |command| device.ask::<Command>(&command, LONG).await;
    assert_eq!(ask(Command::Answer).await, Ok(Ok(7)));
    assert_eq!(ask(Command::Refuse).await, Ok(Err(Offline)));
    assert_eq!(ask(Command::Fail).await, Err(failed("broken")));
    assert_eq!(ask(Command::Panic).await, Err(AskError::Failed(Reason::Panicked)));
    assert_eq!(ask(Command::Ignore).await, Err(AskError::Failed(Reason::NoReply)));
    assert_eq!(ask(Command::AnswerAndFail).await, Ok(Ok(8)));

    assert_eq!(ask(Command::KeepAndRefuse).await, Ok(Err(Offline)));
    let spent = handles.recv().await.unwrap();
    assert!(spent.is_cancelled() && !spent.is_ask());
    spent.cancelled().await;
    assert_eq!(spent.send(&Ok(1)), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn later_handle_reports_cancellation() {
    let mut fixture = Fixture::start().await;
    let start = Instant::now();
    let (reply, cancelled) = tokio::select! {
        answer = fixture.device.ask(&Command::Keep, LONG) => panic!("{answer:?}"),
        Some(reply) = fixture.handles.recv() => {
            let cancelled = reply.cancelled();
            (reply, cancelled)
        }
    };
    cancelled.await;
    assert!(reply.is_cancelled());
    assert!(start.elapsed() < SECOND);
}

#[tokio::test(start_paused = true)]
async fn later_handle_forwards_asks_and_tells() {
    let mut fixture = Fixture::start().await;
    let (kept, mut forwarded) = unbounded_channel();
    let other = fixture.caller.serve(Device, "/user/other", move || Sensor(kept.clone()));
    let other = fixture.host.reach(&other.spawn().unwrap().typed_path()).unwrap();
    for (command, expected) in [
        (Command::Answer, Ok(Ok(7))),
        (Command::Refuse, Ok(Err(Offline))),
        (Command::Fail, Err(failed("broken"))),
    ] {
        assert_eq!(fixture.ask(|reply| reply.forward(&other, &command).unwrap()).await, expected);
    }

    fixture.device.tell(&Command::Keep).unwrap();
    fixture.handles.recv().await.unwrap().forward(&other, &Command::Keep).unwrap();
    let told = forwarded.recv().await.unwrap();
    assert!(!told.is_ask() && !told.is_cancelled());
    assert_eq!(told.send(&Ok(1)), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn stream_row_ends_as_its_handler_does() {
    let fixture = Fixture::start().await;
    for (ending, error) in [
        (Ending::Finish, None),
        (Ending::Fail, Some(StreamError::Failed("broken".to_owned()))),
        (Ending::Panic, Some(StreamError::Aborted)),
        (Ending::Ignore, Some(StreamError::Aborted)),
    ] {
        let stream = fixture.device.ask_stream(&History(2_000, ending), LONG).await.unwrap();
        let expected = Vec::from_iter((0..2_000).map(Ok).chain(error.map(Err)));
        assert_eq!(collect(stream).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn stream_row_serves_a_handle_and_a_group() {
    let Fixture { host, actor, .. } = Fixture::start().await;
    let history = History(1, Ending::Finish);
    assert_eq!(collect(actor.ask_stream(&history, LONG).await.unwrap()).await, [Ok(0)]);
    host.group("devices").join(actor.path()).unwrap();
    let devices = host.group("devices").typed::<Device>();
    assert_eq!(collect(devices.ask_stream(&history, LONG).await.unwrap()).await, [Ok(0)]);
}

#[tokio::test(start_paused = true)]
async fn dropped_stream_is_no_failure_but_a_tell_is() {
    let Fixture { host, device, caller: _caller, .. } = Fixture::start().await;
    let endless = History(u32::MAX, Ending::Finish);
    drop(device.ask_stream(&endless, LONG).await.unwrap());
    assert_eq!(device.ask(&(), LONG).await, Ok(()));
    assert_eq!(host.stats().actor_restarts, 0);

    device.untyped().tell(&endless).unwrap();
    assert_eq!(device.ask(&(), LONG).await, Ok(()));
    assert_eq!(host.stats().actor_restarts, 1);
}

#[cfg(all(feature = "entities", feature = "store"))]
#[tokio::test(start_paused = true)]
async fn stream_row_of_an_entity_commits_or_rolls_back() {
    tellwire::protocol! {
        Meter, trait MeterActor {
            history(stream): History => u32,
            total: () => u32,
        }
    }

    impl MeterActor for u32 {
        async fn history(
            &mut self,
            history: History,
            items: StreamSender<u32>,
            _: &mut Context,
        ) -> Result<(), BoxError> {
            *self += history.0;
            produce(history, items).await
        }

        async fn total(&mut self, (): (), _: &mut Context) -> Result<u32, BoxError> {
            Ok(*self)
        }
    }

    let node = Net::Mem(InProcessNetwork::new()).builder().single_node().start().await.unwrap();
    node.serve_entities(Meter, "meter", 0_u32).persist_in(&Store::in_memory()).start().unwrap();
    let meter = node.entity("meter", "ada").typed::<Meter>();
    let stream = meter.ask_stream(&History(2, Ending::Finish), LONG).await.unwrap();
    assert_eq!(collect(stream).await, [Ok(0), Ok(1)]);
    let refused = meter.ask_stream(&History(3, Ending::Fail), LONG).await;
    assert_eq!(refused.map(drop), Err(failed("broken").into()));
    assert_eq!(meter.ask(&(), LONG).await, Ok(2));
}

#[cfg(feature = "store")]
#[tokio::test(start_paused = true)]
async fn later_handle_decides_whether_a_record_is_delivered_again() {
    let Fixture { host, actor, mut handles, .. } = Fixture::start().await;
    let journal = host.journal::<Command>("commands", &Store::in_memory()).unwrap();
    journal.append(&Command::Keep).await.unwrap();
    journal.append(&Command::KeepAndRefuse).await.unwrap();
    let _follower = journal.follow(actor.typed_ref().untyped()).named("device").start().unwrap();

    drop(handles.recv().await.unwrap());
    let again = handles.recv().await.unwrap();
    assert!(!again.is_cancelled() && !again.is_ask());
    again.send(&Err(Offline)).unwrap();
    assert!(handles.recv().await.unwrap().is_cancelled(), "the second record follows");
}

/// A public protocol with private messages must compile without warnings.
#[deny(warnings)]
mod local {
    use tellwire::event::Reason;
    use tellwire::node::TypedActor;
    use tellwire::prelude::*;
    use tellwire::transport::InProcessNetwork;
    use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
    use tokio::sync::oneshot;

    use super::{Device, SECOND};
    use crate::common::{LONG, Net};

    tellwire::protocol! {
        /// Has only local rows.
        pub Worker, trait WorkerActor {
            run(local): Job,
            note(local): String,
            ended(local): Terminated,
        }
    }

    /// Neither public, nor `Clone`, nor serializable.
    enum Job {
        Pipe(oneshot::Receiver<&'static str>),
        Tick(Schedule),
        Watch(RemoteRef),
        Identify(oneshot::Sender<TypedPath<Worker>>),
    }

    struct Notes(UnboundedSender<String>);

    impl WorkerActor for Notes {
        async fn run(&mut self, job: Job, cx: &mut Context) -> Result<(), BoxError> {
            match job {
                Job::Pipe(text) => Worker::pipe(cx, async { text.await.unwrap().to_owned() })?,
                Job::Tick(schedule) => {
                    Worker::start_timer(cx, "tick", schedule, "tick".to_owned())?
                }
                Job::Watch(actor) => {
                    cx.watch(&actor)?;
                    self.0.send("watching".to_owned())?;
                }
                Job::Identify(asker) => {
                    assert!(Device::me(cx).is_err());
                    asker.send(Worker::me(cx)?).unwrap();
                }
            }
            Ok(())
        }

        async fn note(&mut self, note: String, _: &mut Context) -> Result<(), BoxError> {
            Ok(self.0.send(note)?)
        }

        async fn ended(&mut self, ended: Terminated, _: &mut Context) -> Result<(), BoxError> {
            Ok(self.0.send(ended.path.local().to_owned())?)
        }
    }

    fn spawn(node: &Node) -> (TypedActor<Worker>, UnboundedReceiver<String>) {
        let (noted, notes) = unbounded_channel();
        (node.serve(Worker, "/user/worker", move || Notes(noted.clone())).spawn().unwrap(), notes)
    }

    #[tokio::test(start_paused = true)]
    async fn local_rows_receive_from_the_handle_pipes_and_timers() {
        let node = Net::Mem(InProcessNetwork::new()).node().await;
        let (worker, mut notes) = spawn(&node);
        let (output, future) = oneshot::channel();
        worker.tell_local(Job::Pipe(future)).unwrap();
        let (asker, identity) = oneshot::channel();
        worker.send_local(Job::Identify(asker)).await.unwrap();
        assert_eq!(identity.await.unwrap(), worker.typed_path());
        output.send("piped").unwrap();
        worker.tell_local(Job::Tick(Schedule::every(SECOND))).unwrap();
        for expected in ["piped", "tick", "tick"] {
            assert_eq!(notes.recv().await.unwrap(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn local_row_receives_watches_but_nothing_from_a_peer() {
        let (ada, bob) = Net::Mem(InProcessNetwork::new()).pair().await;
        let (worker, mut notes) = spawn(&ada);
        let watched = bob.spawn("/user/watched", async |(): (), _: &mut Context| {}).unwrap();
        worker.tell_local(Job::Watch(ada.resolve(watched.path()).unwrap())).unwrap();
        assert_eq!(notes.recv().await.unwrap(), "watching");
        watched.stop();
        assert_eq!(notes.recv().await.unwrap(), "/user/watched");

        let ended = bob.resolve(watched.path()).unwrap().watch().await.unwrap();
        let remote = bob.resolve(worker.path()).unwrap();
        let refused = Err(AskError::Failed(Reason::NotAccepted));
        assert_eq!(remote.ask::<Terminated, ()>(&ended, LONG).await, refused);
        assert_eq!(remote.ask::<String, ()>(&"forged".to_owned(), LONG).await, refused);
        assert!(notes.is_empty());
    }
}

const SECOND: Duration = Duration::from_secs(1);
