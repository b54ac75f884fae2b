//! `tellwire replay`: sends recorded messages to a node again.

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tellwire::admin::{Direction, MessageKind, RecordedMessage, RecordingHead};
use tellwire::bindings::RemoteRefExt;
use tellwire::codec::MADE;
use tellwire::node::{AskError, Encoded, TellError};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::comparison::{Comparison, CompletedAsk, target, wire_name};
use crate::connection::Connection;
use crate::error::CliError;
use crate::output::notice;
use crate::recording_file::RecordingFile;

/// The options of a replay.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplayOptions {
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
    omitted: u64,
}

/// Sends the recorded messages to the same paths on the connected node, in their original order
/// and, unless `options.fast` is set, with their original timing.
pub(crate) async fn replay(
    connection: &Connection,
    recording: &RecordingFile,
    options: ReplayOptions,
    as_json: bool,
) -> Result<(), CliError> {
    let direction = if options.sent { Direction::Sent } else { Direction::Received };
    let script = Script::from_recording(recording, direction)?;
    connection.wait_for_link().await?;
    if !options.again && is_live_node(connection, &recording.header).await {
        return Err(CliError::Refused(format!(
            "{} is the recorded node, or a member of a cluster with other members; start a \
             standalone node, or pass --again",
            connection.address
        )));
    }
    let positional = script.messages.iter().filter(|(message, _)| lacks_layout(message)).count();
    if positional > 0 {
        notice(&format!(
            "messages recorded without a layout: {positional}; the node reads their fields by \
             position, and may misread a type that has changed"
        ));
    }
    let mut comparison = Comparison::new(script.omitted, as_json);
    send_all(connection, &script, options.fast, &mut comparison).await?;
    comparison.is_cut_short |= !connection.flush().await;
    comparison.refused += settled_refusal_count(connection).await;
    comparison.report()
}

/// Sends all messages and compares the outcomes of the asks. Stops early if the link to the node
/// breaks.
async fn send_all(
    connection: &Connection,
    script: &Script<'_>,
    is_fast: bool,
    comparison: &mut Comparison,
) -> Result<(), CliError> {
    let activations = || connection.link().map(|link| link.activations);
    let first_link = activations();
    let max_asks = if is_fast { MAX_FAST_ASKS } else { MAX_ASKS };
    let start = Instant::now();
    let mut asks = JoinSet::new();
    for (message, payload) in &script.messages {
        if !is_fast {
            sleep_until(start + script.since_first(message)).await;
        }
        // A new link may mean that the node has restarted, and so has lost the earlier messages.
        if !connection.is_up() || activations() != first_link {
            comparison.is_cut_short = true;
            break;
        }
        if let Some(ask) = &message.ask {
            let recorded = script.replies.get(ask.as_str()).map(|reply| (*reply).clone());
            let request = (*message).clone();
            let sent_at = Instant::now();
            let pending_ask = start_ask(connection, message, payload).await?;
            asks.spawn(async move {
                let result = pending_ask.await;
                CompletedAsk { request, recorded, result, latency: sent_at.elapsed() }
            });
        } else {
            let result = tell(connection, message, payload).await?;
            comparison.record_tell(message, result.err())?;
        }
        while let Some(completed) = next_completed(&mut asks, max_asks).await {
            comparison.record_ask(&completed)?;
        }
    }
    while let Some(completed) = asks.join_next().await {
        comparison.record_ask(&completed.map_err(CliError::usage)?)?;
    }
    Ok(())
}

impl<'a> Script<'a> {
    /// Selects the messages in the direction `direction`, and the replies in the opposite
    /// direction.
    fn from_recording(
        recording: &'a RecordingFile,
        direction: Direction,
    ) -> Result<Self, CliError> {
        let selected = recording
            .messages
            .iter()
            .filter(|message| message.way == direction && is_for_actor(message));
        let messages: Vec<_> =
            selected.clone().filter_map(|message| Some((message, message.payload()?))).collect();
        if messages.is_empty() {
            return Err(nothing_to_send(recording, direction));
        }
        let is_reply =
            |message: &&RecordedMessage| message.way != direction && message.target.is_none();
        let replies = recording.messages.iter().filter(is_reply);
        let replies =
            replies.filter_map(|message| Some((message.ask.as_deref()?, message))).collect();
        let omitted = (selected.count() - messages.len()) as u64 + recording.gaps();
        Ok(Self { messages, replies, omitted })
    }

    /// Returns the time between the first message and `message` in the recording.
    fn since_first(&self, message: &RecordedMessage) -> Duration {
        let first = self.messages.first().map_or(0, |(first, _)| first.time_ms);
        Duration::from_millis(message.time_ms.saturating_sub(first))
    }
}

/// Returns the error for a recording without any message to replay.
fn nothing_to_send(recording: &RecordingFile, direction: Direction) -> CliError {
    let (direction, hint) = match direction {
        Direction::Sent => ("sent", "omit --sent to replay the messages that the node received"),
        Direction::Received => {
            ("received", "pass --sent to replay the messages that the node sent")
        }
    };
    CliError::usage(if recording.messages.iter().any(is_for_actor) {
        format!(
            "none of the messages that {} has {direction} can be replayed; record with \
             --payloads, or {hint}",
            recording.header.address()
        )
    } else {
        "the file contains no messages to actors".to_owned()
    })
}

/// Returns the number of tells that the node has refused, once the count is stable. Refusals can be
/// delayed, because an actor detects an undecodable tell only when taking the tell from its
/// mailbox.
async fn settled_refusal_count(connection: &Connection) -> u64 {
    let mut previous = None;
    loop {
        // If the node does not answer, the current count is the best available.
        let is_reachable = connection.wait_for_link().await.is_ok();
        let current = connection.link().map_or(0, |link| link.refused);
        if previous == Some(current) || !is_reachable {
            return current;
        }
        previous = Some(current);
        sleep(Duration::from_millis(200)).await;
    }
}

/// Sends a tell, and waits for capacity if the outbox is full.
async fn tell(
    connection: &Connection,
    message: &RecordedMessage,
    payload: &[u8],
) -> Result<Result<(), TellError>, CliError> {
    let actor = connection.actor(target(message), message.entity.as_deref())?;
    loop {
        match actor.tell_in_format(format_of(message), payload) {
            // Without a link, the outbox would never drain.
            Err(TellError::Full) if connection.is_up() => sleep(Duration::from_millis(1)).await,
            result => return Ok(result),
        }
    }
}

type PendingAsk = Pin<Box<dyn Future<Output = Result<Encoded, AskError>> + Send>>;

/// Queues an ask immediately, so that later messages are ordered after the ask. Returns a future
/// for the reply.
async fn start_ask(
    connection: &Connection,
    message: &RecordedMessage,
    payload: &[u8],
) -> Result<PendingAsk, CliError> {
    let actor = connection.actor(target(message), message.entity.as_deref())?;
    let format = format_of(message).to_owned();
    let payload = payload.to_vec();
    let wait = connection.wait;
    let mut pending_ask: PendingAsk =
        Box::pin(async move { actor.ask_in_format(&format, &payload, wait).await });
    match poll_fn(|cx| Poll::Ready(pending_ask.as_mut().poll(cx))).await {
        Poll::Ready(result) => Ok(Box::pin(async { result })),
        Poll::Pending => Ok(pending_ask),
    }
}

/// Returns a completed ask, if any. Waits only if at least `limit` asks are pending.
async fn next_completed(asks: &mut JoinSet<CompletedAsk>, limit: usize) -> Option<CompletedAsk> {
    let next = if asks.len() < limit { asks.try_join_next() } else { asks.join_next().await };
    next?.ok()
}

/// Returns whether the connected node is the recorded process itself, or a member of a cluster with
/// other members. Returns `false` if the query fails.
async fn is_live_node(connection: &Connection, header: &RecordingHead) -> bool {
    let report = connection.admin.node().await;
    report.is_ok_and(|report| report.node == header.node || report.members.len() > 1)
}

/// Returns the format of a message, or only its wire name if no format of that name was recorded.
fn format_of(message: &RecordedMessage) -> &str {
    let name = wire_name(message);
    let format = message.format.as_deref();
    format.filter(|format| format.split(' ').next() == Some(name)).unwrap_or(name)
}

/// Returns whether a message has neither field names nor a layout. Built-in types never change.
fn lacks_layout(message: &RecordedMessage) -> bool {
    let can_change = |name: &str| name.starts_with(MADE) || !name.starts_with("tellwire.v");
    wire_name(message).strip_prefix("bincode:").is_some_and(can_change)
        && !format_of(message).contains('~')
}

/// Returns whether a message can be replayed. Messages between the nodes' built-in services cannot.
fn is_for_actor(message: &RecordedMessage) -> bool {
    matches!(message.kind, MessageKind::Tell | MessageKind::Ask)
        && !target(message).starts_with("/system/")
}

/// The maximum number of concurrent asks.
const MAX_ASKS: usize = 1_000;
/// The maximum number of concurrent asks with `--fast`. With more asks, the latency would measure
/// queueing instead of handling.
const MAX_FAST_ASKS: usize = 8;
