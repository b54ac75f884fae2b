//! Sends what was recorded to a node again.

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tellwire::admin::{MessageKind, RecordedMessage, RecordingHead, Way};
use tellwire::node::{AskError, Encoded, TellError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::comparison::{Answered, Comparison, target, wire_name};
use crate::connection::Connection;
use crate::recorded::Recorded;
use crate::trouble::Trouble;

/// How to replay.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Manner {
    /// What the node had sent, and not what it had received.
    pub(crate) sent: bool,
    /// Without the pauses.
    pub(crate) fast: bool,
    /// Even to the node that was recorded.
    pub(crate) again: bool,
}

/// What is sent again, and what came of it before.
struct Script<'a> {
    messages: Vec<(&'a RecordedMessage, Vec<u8>)>,
    /// By the number of the ask.
    replies: HashMap<&'a str, &'a RecordedMessage>,
    /// Messages that the file lacks, or has without what they say.
    left_out: u64,
}

/// Sends the messages of a file to the same paths on the node at hand, in their order and at their
/// pace.
pub(crate) async fn replay(
    connection: &Connection,
    recorded: &Recorded,
    manner: Manner,
    as_json: bool,
) -> Result<(), Trouble> {
    let way = if manner.sent { Way::Sent } else { Way::Received };
    let script = Script::read(recorded, way)?;
    connection.greet().await?;
    if !manner.again && is_at_work(connection, &recorded.head).await {
        return Err(Trouble::Refused(format!(
            "{} is the node that was recorded, or works in a cluster: start another one alone, or say --again",
            connection.address
        )));
    }
    let mut comparison = Comparison::new(script.left_out, as_json);
    send_all(connection, &script, manner.fast, &mut comparison).await?;
    comparison.is_cut_short |= !connection.all_sent().await;
    comparison.refused += refused(connection).await;
    comparison.report()
}

/// Sends all, and compares how the asks end, unless the node is gone before.
async fn send_all(
    connection: &Connection,
    script: &Script<'_>,
    is_fast: bool,
    comparison: &mut Comparison,
) -> Result<(), Trouble> {
    let activations = || connection.link().map(|link| link.activations);
    let first_link = activations();
    let most_asks = if is_fast { MOST_FAST_ASKS } else { MOST_ASKS };
    let (begin, mut asks) = (Instant::now(), JoinSet::new());
    for (message, payload) in &script.messages {
        if !is_fast {
            sleep_until(begin + script.since_first(message)).await;
        }
        // A node that was restarted has not had what came before.
        if !connection.is_up() || activations() != first_link {
            comparison.is_cut_short = true;
            break;
        }
        if let Some(ask) = &message.ask {
            let before = script.replies.get(ask.as_str()).map(|reply| (*reply).clone());
            let (asked, begin) = ((*message).clone(), Instant::now());
            let asking = begin_ask(connection, message, payload).await?;
            asks.spawn(async move {
                let now = asking.await;
                Answered { asked, before, now, took: begin.elapsed() }
            });
        } else {
            let told = tell(connection, message, payload).await?;
            comparison.note_tell(message, told.err())?;
        }
        while let Some(answered) = next(&mut asks, most_asks).await {
            comparison.note_ask(&answered)?;
        }
    }
    while let Some(answered) = asks.join_next().await {
        comparison.note_ask(&answered.map_err(Trouble::usage)?)?;
    }
    Ok(())
}

impl<'a> Script<'a> {
    /// Takes what has gone one way, and the replies that have come the other way.
    fn read(recorded: &'a Recorded, way: Way) -> Result<Self, Trouble> {
        let wanted = recorded.messages.iter().filter(|it| it.way == way && is_for_actor(it));
        let messages: Vec<_> = wanted.clone().filter_map(|it| Some((it, it.payload()?))).collect();
        if messages.is_empty() {
            return Err(nothing_to_send(recorded, way));
        }
        let is_reply = |it: &&RecordedMessage| it.way != way && it.target.is_none();
        let replies = recorded.messages.iter().filter(is_reply);
        let replies = replies.filter_map(|it| Some((it.ask.as_deref()?, it))).collect();
        let left_out = (wanted.count() - messages.len()) as u64 + recorded.gaps();
        Ok(Self { messages, replies, left_out })
    }

    /// Returns how long after the first message another one has come.
    fn since_first(&self, message: &RecordedMessage) -> Duration {
        let first = self.messages.first().map_or(0, |(first, _)| first.time_ms);
        Duration::from_millis(message.time_ms.saturating_sub(first))
    }
}

/// Returns why there is nothing to send.
fn nothing_to_send(recorded: &Recorded, way: Way) -> Trouble {
    let (way, other) = match way {
        Way::Sent => ("sent", "without --sent, it sends what that node had received"),
        Way::Received => ("received", "with --sent, it sends what that node had sent"),
    };
    Trouble::usage(match recorded.messages.iter().any(is_for_actor) {
        true => format!(
            "nothing that {} has {way} can be sent again: record with --payloads; {other}",
            recorded.head.address()
        ),
        false => "there are no messages to actors in the file".to_owned(),
    })
}

/// Returns how many tells the node has refused, once it has had time to do so: an actor finds out
/// late that it cannot read one.
async fn refused(connection: &Connection) -> u64 {
    let mut known = None;
    loop {
        // Whether it answers or not, the count is what is known.
        let is_there = connection.greet().await.is_ok();
        let now = connection.link().map_or(0, |link| link.refused);
        if known == Some(now) || !is_there {
            return now;
        }
        known = Some(now);
        sleep(Duration::from_millis(200)).await;
    }
}

/// Tells an actor something, and waits for room.
async fn tell(
    connection: &Connection,
    message: &RecordedMessage,
    payload: &[u8],
) -> Result<Result<(), TellError>, Trouble> {
    let actor = connection.actor(target(message), message.entity.as_deref())?;
    loop {
        match actor.tell_encoded(wire_name(message), payload) {
            // Without a link there will be no room either.
            Err(TellError::Full) if connection.is_up() => sleep(Duration::from_millis(1)).await,
            told => return Ok(told),
        }
    }
}

type Asking = Pin<Box<dyn Future<Output = Result<Encoded, AskError>> + Send>>;

/// Sends an ask, so that what follows comes after it, and returns what waits for the reply.
async fn begin_ask(
    connection: &Connection,
    message: &RecordedMessage,
    payload: &[u8],
) -> Result<Asking, Trouble> {
    let actor = connection.actor(target(message), message.entity.as_deref())?;
    let (name, payload, wait) = (wire_name(message).to_owned(), payload.to_vec(), connection.wait);
    let mut asking: Asking =
        Box::pin(async move { actor.ask_encoded(&name, &payload, wait).await });
    match poll_fn(|cx| Poll::Ready(asking.as_mut().poll(cx))).await {
        Poll::Ready(answered) => Ok(Box::pin(async { answered })),
        Poll::Pending => Ok(asking),
    }
}

/// Returns an ask that has ended; waits for one only if there are too many.
async fn next(asks: &mut JoinSet<Answered>, most: usize) -> Option<Answered> {
    let next = if asks.len() < most { asks.try_join_next() } else { asks.join_next().await };
    next?.ok()
}

/// Returns whether the node at hand is the very process that was recorded, or a member beside
/// others. One that does not say who it is is taken for neither.
async fn is_at_work(connection: &Connection, head: &RecordingHead) -> bool {
    let report = connection.admin.node().await;
    report.is_ok_and(|report| report.node == head.node || report.members.len() > 1)
}

/// Returns whether a message can be sent again; what the nodes themselves exchange cannot.
fn is_for_actor(message: &RecordedMessage) -> bool {
    matches!(message.kind, MessageKind::Tell | MessageKind::Ask)
        && !target(message).starts_with("/system/")
}

/// Asks that wait for a reply at the same time.
const MOST_ASKS: usize = 1_000;
/// The same without pauses: more would wait for each other, and not for what they ask.
const MOST_FAST_ASKS: usize = 8;
