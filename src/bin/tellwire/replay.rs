//! `tellwire replay`: sends recorded messages to a node again.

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
use crate::error::Trouble;
use crate::recording_file::Recorded;

/// The options of a replay.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Manner {
    /// Whether to replay the messages that the recorded node sent, instead of the messages that it
    /// received.
    pub(crate) sent: bool,
    /// Whether to omit the pauses between messages.
    pub(crate) fast: bool,
    /// Whether to allow a replay to the recorded node itself, or to a member of a larger cluster.
    pub(crate) again: bool,
}

/// The messages to replay, and their recorded outcomes.
struct Script<'a> {
    messages: Vec<(&'a RecordedMessage, Vec<u8>)>,
    /// The recorded replies and failures, by correlation number.
    replies: HashMap<&'a str, &'a RecordedMessage>,
    /// The number of messages that are missing from the file or were recorded without a payload.
    left_out: u64,
}

/// Sends the recorded messages to the same paths on the connected node, in their original order
/// and, unless `manner.fast` is set, with their original timing.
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

/// Sends all messages and compares the outcomes of the asks. Stops early if the link to the node
/// breaks.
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
        // A new link may mean that the node has restarted, and so has lost the earlier messages.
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
    /// Selects the messages in the direction `way`, and the replies in the opposite direction.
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

    /// Returns the time between the first message and `message` in the recording.
    fn since_first(&self, message: &RecordedMessage) -> Duration {
        let first = self.messages.first().map_or(0, |(first, _)| first.time_ms);
        Duration::from_millis(message.time_ms.saturating_sub(first))
    }
}

/// Returns the error for a recording without any message to replay.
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

/// Returns the number of tells that the node has refused, once the count is stable. Refusals can be
/// delayed, because an actor detects an undecodable tell only when taking the tell from its
/// mailbox.
async fn refused(connection: &Connection) -> u64 {
    let mut known = None;
    loop {
        // If the node does not answer, the current count is the best available.
        let is_there = connection.greet().await.is_ok();
        let now = connection.link().map_or(0, |link| link.refused);
        if known == Some(now) || !is_there {
            return now;
        }
        known = Some(now);
        sleep(Duration::from_millis(200)).await;
    }
}

/// Sends a tell, and waits for capacity if the outbox is full.
async fn tell(
    connection: &Connection,
    message: &RecordedMessage,
    payload: &[u8],
) -> Result<Result<(), TellError>, Trouble> {
    let actor = connection.actor(target(message), message.entity.as_deref())?;
    loop {
        match actor.tell_encoded(wire_name(message), payload) {
            // Without a link, the outbox would never drain.
            Err(TellError::Full) if connection.is_up() => sleep(Duration::from_millis(1)).await,
            told => return Ok(told),
        }
    }
}

type Asking = Pin<Box<dyn Future<Output = Result<Encoded, AskError>> + Send>>;

/// Queues an ask immediately, so that later messages are ordered after the ask. Returns a future
/// for the reply.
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

/// Returns a completed ask, if any. Waits only if at least `most` asks are pending.
async fn next(asks: &mut JoinSet<Answered>, most: usize) -> Option<Answered> {
    let next = if asks.len() < most { asks.try_join_next() } else { asks.join_next().await };
    next?.ok()
}

/// Returns whether the connected node is the recorded process itself, or a member of a cluster with
/// other members. Returns `false` if the query fails.
async fn is_at_work(connection: &Connection, head: &RecordingHead) -> bool {
    let report = connection.admin.node().await;
    report.is_ok_and(|report| report.node == head.node || report.members.len() > 1)
}

/// Returns whether a message can be replayed. Messages between the nodes' built-in services cannot.
fn is_for_actor(message: &RecordedMessage) -> bool {
    matches!(message.kind, MessageKind::Tell | MessageKind::Ask)
        && !target(message).starts_with("/system/")
}

/// The maximum number of concurrent asks.
const MOST_ASKS: usize = 1_000;
/// The maximum number of concurrent asks with `--fast`. With more asks, the latency would measure
/// queueing instead of handling.
const MOST_FAST_ASKS: usize = 8;
