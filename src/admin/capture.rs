//! Message capture: records the traffic of an association for as long as a client keeps polling.
//!
//! ```text
//!   link ── frames ─▶ Tap ─▶ Recorder ── messages ─▶ Record ◀── questions
//! ```

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::buffer::Record;
use super::query::PATH;
use super::recording::{MessageKind, RecordedMessage, Way};
use crate::address::Address;
use crate::association::control::ControlPdu;
use crate::frame::ClusterFrame;
use crate::node::clock::WallClock;
use crate::node::peer::tap::{Heard, Listener};
use crate::node::{HEADER_ROOM, Node, Reassembly};
use crate::wire::{RawFrame, TextId, TextRef};

/// The active recorders of a node, by peer address.
#[derive(Default)]
pub(super) struct Recorders(Mutex<HashMap<Address, Weak<Recorder>>>);

/// Records the messages of a single association.
pub(super) struct Recorder {
    pub(super) messages: Record<RecordedMessage>,
    state: Mutex<State>,
    /// The maximum size of a reassembled frame, in bytes.
    limit: usize,
    clock: WallClock,
}

struct State {
    asked: Instant,
    /// The time of the latest query that requested payloads.
    wanted: Option<Instant>,
    /// For each caller, the time of the latest query with payloads, and the time of the latest
    /// query of any kind.
    askers: HashMap<String, [Option<Instant>; 2]>,
    /// Chunked messages whose last chunk has not arrived yet.
    received: Reassembly,
    sent: Reassembly,
    /// The correlation numbers of recent admin queries. Their responses are skipped, because a
    /// recording would otherwise record itself.
    questions: VecDeque<u64>,
    /// The latest ask that failed with an error text. A frame with a reason code follows, for peers
    /// that do not support error texts.
    explained: Option<u64>,
}

/// The content of a frame addressed to an actor or to the sender of an ask.
struct Said<'a> {
    message: RecordedMessage,
    /// The correlation number, if the frame is an ask or the response to an ask.
    ask: Option<u64>,
    payload: &'a [u8],
}

impl Recorders {
    /// Returns the recorder of an association. The first call starts the recording.
    ///
    /// The returned flag is true if the caller gains access to data that the caller was not already
    /// receiving. Such a query is logged like a command.
    pub(super) fn of(
        &self,
        node: &Node,
        with: &Address,
        has_payloads: bool,
        by: &str,
    ) -> Result<(Arc<Recorder>, bool), String> {
        let peer = node.core().peers.get(with);
        let peer = peer.ok_or_else(|| format!("there is no association with {with}"))?;
        let mut recorders = self.0.lock();
        recorders.retain(|_, recorder| recorder.strong_count() > 0);
        let known = recorders.get(with).and_then(Weak::upgrade);
        let recorder = match known {
            Some(recorder) => recorder,
            None if recorders.len() >= MOST_RECORDED => {
                return Err(format!("{MOST_RECORDED} associations are recorded already"));
            }
            None => {
                let recorder = Arc::new(Recorder::new(
                    node.core().settings.inbound.max_message,
                    node.core().clock.clone(),
                ));
                recorders.insert(with.clone(), Arc::downgrade(&recorder));
                recorder
            }
        };
        let now = Instant::now();
        let mut state = recorder.state.lock();
        state.asked = now;
        if has_payloads {
            state.wanted = Some(now);
        }
        let is_new = state.note(by, has_payloads, now);
        drop(state);
        // The tap is opened on every query, because the node may have evicted an idle peer and
        // created the peer again.
        peer.tap.open(Arc::clone(&recorder) as _);
        Ok((recorder, is_new))
    }
}

impl State {
    /// Records a caller's query. Returns `true` unless the caller has recently requested at least
    /// the same level of detail.
    fn note(&mut self, by: &str, has_payloads: bool, now: Instant) -> bool {
        let is_recent = |at: &Option<Instant>| at.is_some_and(|at| now - at <= PATIENCE);
        self.askers.retain(|_, asked| asked.iter().any(is_recent));
        if self.askers.len() >= MOST_ASKERS && !self.askers.contains_key(by) {
            // An extra log line is better than a missing line.
            return true;
        }
        let [with_payloads, any] = self.askers.entry(by.to_owned()).or_default();
        let before = any.replace(now);
        let before = if has_payloads { with_payloads.replace(now) } else { before };
        !is_recent(&before)
    }

    /// Returns whether a frame carries the reason code for an ask whose error text was just
    /// recorded.
    fn is_explained(&mut self, frame: &ClusterFrame<'_>) -> bool {
        match frame {
            ClusterFrame::Failure(failure) => {
                self.explained = Some(failure.correlation);
                false
            }
            ClusterFrame::Control(ControlPdu::AskFailed { correlation, .. }) => {
                self.explained == Some(*correlation)
            }
            _ => false,
        }
    }
}

impl Recorder {
    fn new(largest: usize, clock: WallClock) -> Self {
        let limit = largest + HEADER_ROOM;
        let (received, sent) = (Reassembly::new(limit), Reassembly::new(limit));
        let questions = VecDeque::new();
        let state = State {
            asked: Instant::now(),
            wanted: None,
            askers: HashMap::new(),
            received,
            sent,
            questions,
            explained: None,
        };
        Self { messages: Record::new(MOST_MESSAGES), state: Mutex::new(state), limit, clock }
    }

    /// Returns whether a correlation number belongs to an admin query or to its response.
    fn is_of_operator(&self, ask: u64, target: Option<&str>) -> bool {
        let questions = &mut self.state.lock().questions;
        match target {
            Some(PATH) => {
                questions.push_back(ask);
                if questions.len() > MOST_QUESTIONS {
                    questions.pop_front();
                }
                true
            }
            Some(_) => false,
            None => questions.contains(&ask),
        }
    }

    /// Records a complete frame, if the frame is addressed to an actor or to the sender of an ask.
    fn record(&self, heard: Heard<'_>, has_payload: bool) {
        let Ok(frame) = ClusterFrame::parse(heard.frame) else { return };
        if self.state.lock().is_explained(&frame) {
            return;
        }
        let Some(Said { mut message, ask, payload }) = Said::read(frame, heard.text) else {
            return;
        };
        if ask.is_some_and(|ask| self.is_of_operator(ask, message.target.as_deref())) {
            return;
        }
        message.way = if heard.is_sent { Way::Sent } else { Way::Received };
        let has_payload = has_payload && message.kind != MessageKind::Failure;
        self.add(message, payload, has_payload);
    }

    fn add(&self, mut message: RecordedMessage, payload: &[u8], has_payload: bool) {
        (message.time_ms, message.size) = (self.clock.ms(), payload.len() as u64);
        if has_payload && payload.len() <= LARGEST {
            message.put(payload);
        }
        let bytes = MESSAGE + message.text.as_ref().or(message.hex.as_ref()).map_or(0, String::len);
        let bytes = bytes + message.entity.as_ref().map_or(0, String::len);
        self.messages.add(bytes, |_| message);
    }
}

impl Listener for Recorder {
    fn hear(&self, heard: Heard<'_>) -> bool {
        let mut state = self.state.lock();
        if state.asked.elapsed() > PATIENCE {
            return false;
        }
        let has_payload = state.wanted.is_some_and(|wanted| wanted.elapsed() <= PATIENCE);
        let Ok(ClusterFrame::Chunk(header, bytes)) = ClusterFrame::parse(heard.frame) else {
            drop(state);
            self.record(heard, has_payload);
            return true;
        };
        let chunks = if heard.is_sent { &mut state.sent } else { &mut state.received };
        if header.start.is_some() {
            // Discards the partial message that a broken link may have left.
            *chunks = Reassembly::new(self.limit);
        }
        let whole = chunks.add(header, bytes);
        drop(state);
        if let Ok(Some((kind, body))) = whole {
            self.record(Heard { frame: RawFrame { kind, body: &body }, ..heard }, has_payload);
        }
        true
    }
}

impl<'a> Said<'a> {
    /// Extracts the message from a frame. Returns `None` for the nodes' own protocol frames.
    fn read(frame: ClusterFrame<'a>, text: &dyn Fn(TextId) -> Option<String>) -> Option<Self> {
        let text = |it: TextRef<'_>| match it {
            TextRef::Literal(text) => Some(text.to_owned()),
            TextRef::Id(id) => text(id),
        };
        let mut message = RecordedMessage::default();
        let (ask, payload) = match frame {
            ClusterFrame::Tell(header, payload) => {
                message.kind = header.correlation.map_or(MessageKind::Tell, |_| MessageKind::Ask);
                message.target = text(header.target);
                message.entity = crate::frame::key(header.extensions).map(str::to_owned);
                message.sender = header.sender.and_then(text);
                message.wire_name = text(header.manifest);
                (header.correlation, payload)
            }
            ClusterFrame::Reply(header, payload) => {
                message.kind = MessageKind::Reply;
                message.wire_name = text(header.manifest);
                (Some(header.correlation), payload)
            }
            ClusterFrame::Failure(failure) => {
                message.kind = MessageKind::Failure;
                message.text = Some(failure.text.to_owned());
                (Some(failure.correlation), failure.text.as_bytes())
            }
            ClusterFrame::Control(ControlPdu::AskFailed { correlation, reason }) => {
                message.kind = MessageKind::Failure;
                message.text = Some(reason.to_string());
                (Some(correlation), &[][..])
            }
            _ => return None,
        };
        message.ask = ask.map(|ask| format!("{ask:016x}"));
        Some(Self { message, ask, payload })
    }
}

/// How long a recording continues after the last query.
const PATIENCE: Duration = Duration::from_secs(60);
/// The maximum number of associations recorded concurrently.
const MOST_RECORDED: usize = 8;
/// The maximum number of callers tracked per recording.
const MOST_ASKERS: usize = 64;
/// The maximum number of messages buffered per association between queries.
const MOST_MESSAGES: usize = 20_000;
/// The maximum number of admin queries tracked in order to skip their responses.
const MOST_QUESTIONS: usize = 1_000;
/// The maximum size of a recorded payload, in bytes. A response can hold twice this size, which the
/// payload needs in hexadecimal.
const LARGEST: usize = 4 * 1024 * 1024;
/// The approximate size of a recorded message without its payload, in bytes.
const MESSAGE: usize = 300;
