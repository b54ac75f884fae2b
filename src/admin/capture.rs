//! Message capture: records the traffic of an association for as long as a client keeps polling.
//!
//! ```text
//!   link ── frames ─▶ Tap ─▶ Recorder ── messages ─▶ EntryBuffer ◀── queries
//! ```

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::buffer::EntryBuffer;
use super::query::PATH;
use super::recording::{Direction, MessageKind, RecordedMessage};
use crate::address::Address;
use crate::association::control::ControlPdu;
use crate::deterministic::HashMap;
use crate::frame::ClusterFrame;
use crate::node::clock::WallClock;
use crate::node::peer::tap::{CapturedFrame, Listener};
use crate::node::{MAX_FRAME_OVERHEAD, Node, Reassembly};
use crate::wire::{RawFrame, TextId, TextRef};

/// The active recorders of a node, by peer address.
#[derive(Default)]
pub(super) struct Recorders(Mutex<HashMap<Address, Weak<Recorder>>>);

/// Records the messages of a single association.
pub(super) struct Recorder {
    pub(super) messages: EntryBuffer<RecordedMessage>,
    state: Mutex<State>,
    /// The maximum size of a reassembled frame, in bytes.
    limit: usize,
    clock: WallClock,
}

struct State {
    last_query: Instant,
    /// The time of the latest query that requested payloads.
    last_payload_query: Option<Instant>,
    callers: HashMap<String, CallerActivity>,
    /// Chunked messages whose last chunk has not arrived yet.
    received: Reassembly,
    sent: Reassembly,
    /// The correlation numbers of recent admin queries. Their responses are skipped, because a
    /// recording would otherwise record itself.
    admin_queries: VecDeque<u64>,
    /// The latest ask that failed with an error text. A frame with a reason code follows, for peers
    /// that do not support error texts.
    last_failure_with_text: Option<u64>,
}

/// The times of a caller's latest queries.
#[derive(Default)]
struct CallerActivity {
    last_query: Option<Instant>,
    last_payload_query: Option<Instant>,
}

/// The content of a frame addressed to an actor or to the sender of an ask.
struct FrameContent<'a> {
    message: RecordedMessage,
    /// The correlation number, if the frame is an ask or the response to an ask.
    ask: Option<u64>,
    /// The wire name as the header has it.
    name: Option<TextRef<'a>>,
    payload: &'a [u8],
}

impl Recorders {
    /// Returns the recorder of an association. The first call starts the recording.
    ///
    /// The returned flag is true if the caller gains access to data that the caller was not already
    /// receiving. Such a query is logged like a command.
    pub(super) fn get_or_start(
        &self,
        node: &Node,
        peer_address: &Address,
        has_payloads: bool,
        caller: &str,
    ) -> Result<(Arc<Recorder>, bool), String> {
        let peer = node.core().peers.get(peer_address);
        let peer = peer.ok_or_else(|| format!("there is no association with {peer_address}"))?;
        let mut recorders = self.0.lock();
        recorders.retain(|_, recorder| recorder.strong_count() > 0);
        let existing = recorders.get(peer_address).and_then(Weak::upgrade);
        let recorder = match existing {
            Some(recorder) => recorder,
            None if recorders.len() >= MAX_RECORDINGS => {
                return Err(format!(
                    "too many associations are being recorded (limit {MAX_RECORDINGS})"
                ));
            }
            None => {
                let recorder = Arc::new(Recorder::new(
                    node.core().settings.inbound.max_message,
                    node.core().clock.clone(),
                ));
                recorders.insert(peer_address.clone(), Arc::downgrade(&recorder));
                recorder
            }
        };
        let now = Instant::now();
        let mut state = recorder.state.lock();
        state.last_query = now;
        if has_payloads {
            state.last_payload_query = Some(now);
        }
        let is_new = state.record_query(caller, has_payloads, now);
        drop(state);
        // The tap is attached on every query, because the node may have evicted an idle peer and
        // created the peer again.
        peer.tap.attach(Arc::clone(&recorder) as _);
        Ok((recorder, is_new))
    }
}

impl State {
    /// Records a caller's query. Returns `true` unless the caller has recently requested at least
    /// the same level of detail.
    fn record_query(&mut self, caller: &str, has_payloads: bool, now: Instant) -> bool {
        let is_recent =
            |time: &Option<Instant>| time.is_some_and(|time| now - time <= IDLE_TIMEOUT);
        self.callers.retain(|_, activity| {
            is_recent(&activity.last_query) || is_recent(&activity.last_payload_query)
        });
        if self.callers.len() >= MAX_CALLERS && !self.callers.contains_key(caller) {
            // An extra log line is better than a missing line.
            return true;
        }
        let activity = self.callers.entry(caller.to_owned()).or_default();
        let previous = activity.last_query.replace(now);
        let previous =
            if has_payloads { activity.last_payload_query.replace(now) } else { previous };
        !is_recent(&previous)
    }

    /// Returns whether a frame carries the reason code for an ask whose error text was just
    /// recorded.
    fn is_duplicate_failure(&mut self, frame: &ClusterFrame<'_>) -> bool {
        match frame {
            ClusterFrame::Failure(failure) => {
                self.last_failure_with_text = Some(failure.correlation);
                false
            }
            ClusterFrame::Control(ControlPdu::AskFailed { correlation, .. }) => {
                self.last_failure_with_text == Some(*correlation)
            }
            _ => false,
        }
    }
}

impl Recorder {
    fn new(max_message: usize, clock: WallClock) -> Self {
        let limit = max_message + MAX_FRAME_OVERHEAD;
        let received = Reassembly::new(limit);
        let sent = Reassembly::new(limit);
        let admin_queries = VecDeque::new();
        let state = State {
            last_query: Instant::now(),
            last_payload_query: None,
            callers: HashMap::default(),
            received,
            sent,
            admin_queries,
            last_failure_with_text: None,
        };
        Self { messages: EntryBuffer::new(MAX_MESSAGES), state: Mutex::new(state), limit, clock }
    }

    /// Returns whether a correlation number belongs to an admin query or to its response.
    fn is_admin_query(&self, ask: u64, target: Option<&str>) -> bool {
        let admin_queries = &mut self.state.lock().admin_queries;
        match target {
            Some(PATH) => {
                admin_queries.push_back(ask);
                if admin_queries.len() > MAX_TRACKED_QUERIES {
                    admin_queries.pop_front();
                }
                true
            }
            Some(_) => false,
            None => admin_queries.contains(&ask),
        }
    }

    /// Records a complete frame, if the frame is addressed to an actor or to the sender of an ask.
    fn record(&self, tapped: CapturedFrame<'_>, has_payload: bool) {
        let Ok(frame) = ClusterFrame::parse(tapped.frame) else { return };
        if self.state.lock().is_duplicate_failure(&frame) {
            return;
        }
        let Some(FrameContent { mut message, ask, name, payload }) =
            FrameContent::from_frame(frame, tapped.resolve_text)
        else {
            return;
        };
        if ask.is_some_and(|ask| self.is_admin_query(ask, message.target.as_deref())) {
            return;
        }
        message.way = if tapped.is_outbound { Direction::Sent } else { Direction::Received };
        let has_payload = has_payload && message.kind != MessageKind::Failure;
        message.format = name.filter(|_| has_payload).and_then(tapped.resolve_format);
        self.add(message, payload, has_payload);
    }

    fn add(&self, mut message: RecordedMessage, payload: &[u8], has_payload: bool) {
        (message.time_ms, message.size) = (self.clock.ms(), payload.len() as u64);
        if has_payload && payload.len() <= MAX_PAYLOAD_BYTES {
            message.set_payload(payload);
        }
        let bytes = MESSAGE_OVERHEAD_BYTES
            + message.text.as_ref().or(message.hex.as_ref()).map_or(0, String::len);
        let bytes = bytes + message.entity.as_ref().map_or(0, String::len);
        let bytes = bytes + message.format.as_ref().map_or(0, String::len);
        self.messages.add(bytes, |_| message);
    }
}

impl Listener for Recorder {
    fn on_frame(&self, tapped: CapturedFrame<'_>) -> bool {
        let mut state = self.state.lock();
        if state.last_query.elapsed() > IDLE_TIMEOUT {
            return false;
        }
        let has_payload =
            state.last_payload_query.is_some_and(|time| time.elapsed() <= IDLE_TIMEOUT);
        let Ok(ClusterFrame::Chunk(header, bytes)) = ClusterFrame::parse(tapped.frame) else {
            drop(state);
            self.record(tapped, has_payload);
            return true;
        };
        let chunks = if tapped.is_outbound { &mut state.sent } else { &mut state.received };
        if header.start.is_some() {
            // Discards the partial message that a broken link may have left.
            *chunks = Reassembly::new(self.limit);
        }
        let reassembled = chunks.add(header, bytes);
        drop(state);
        if let Ok(Some((kind, body))) = reassembled {
            self.record(
                CapturedFrame { frame: RawFrame { kind, body: &body }, ..tapped },
                has_payload,
            );
        }
        true
    }
}

impl<'a> FrameContent<'a> {
    /// Extracts the message from a frame. Returns `None` for the nodes' own protocol frames.
    fn from_frame(
        frame: ClusterFrame<'a>,
        text: &dyn Fn(TextId) -> Option<String>,
    ) -> Option<Self> {
        let text = |text_ref: TextRef<'_>| match text_ref {
            TextRef::Literal(text) => Some(text.to_owned()),
            TextRef::Id(id) => text(id),
        };
        let mut message = RecordedMessage::default();
        let (ask, name, payload) = match frame {
            ClusterFrame::Tell(header, payload) => {
                message.kind = header.correlation.map_or(MessageKind::Tell, |_| MessageKind::Ask);
                message.target = text(header.target);
                message.entity = crate::frame::key(header.extensions).map(str::to_owned);
                message.sender = header.sender.and_then(text);
                message.wire_name = text(header.manifest);
                (header.correlation, Some(header.manifest), payload)
            }
            ClusterFrame::Reply(header, payload) => {
                message.kind = MessageKind::Reply;
                message.wire_name = text(header.manifest);
                (Some(header.correlation), Some(header.manifest), payload)
            }
            ClusterFrame::Failure(failure) => {
                message.kind = MessageKind::Failure;
                message.text = Some(failure.text.to_owned());
                (Some(failure.correlation), None, failure.text.as_bytes())
            }
            ClusterFrame::Control(ControlPdu::AskFailed { correlation, reason }) => {
                message.kind = MessageKind::Failure;
                message.text = Some(reason.to_string());
                (Some(correlation), None, &[][..])
            }
            _ => return None,
        };
        message.ask = ask.map(|ask| format!("{ask:016x}"));
        Some(Self { message, ask, name, payload })
    }
}

/// How long a recording continues after the last query.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of associations recorded concurrently.
const MAX_RECORDINGS: usize = 8;
/// The maximum number of callers tracked per recording.
const MAX_CALLERS: usize = 64;
/// The maximum number of messages buffered per association between queries.
const MAX_MESSAGES: usize = 20_000;
/// The maximum number of admin queries tracked in order to skip their responses.
const MAX_TRACKED_QUERIES: usize = 1_000;
/// The maximum size of a recorded payload, in bytes. A response can hold twice this size, which the
/// payload needs in hexadecimal.
const MAX_PAYLOAD_BYTES: usize = 4 * 1024 * 1024;
/// The approximate size of a recorded message without its payload, in bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 300;
