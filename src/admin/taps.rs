//! Records what associations carry, for as long as somebody asks.
//!
//! ```text
//!   link ── frames ─▶ Tap ─▶ Recorder ── messages ─▶ Record ◀── questions
//! ```

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::question::PATH;
use super::record::Record;
use super::recording::{MessageKind, RecordedMessage, Way};
use crate::address::Address;
use crate::association::control::ControlPdu;
use crate::frame::ClusterFrame;
use crate::node::clock::WallClock;
use crate::node::peer::tap::{Heard, Listener};
use crate::node::{HEADER_ROOM, Node, Reassembly};
use crate::wire::{RawFrame, TextId, TextRef};

/// The associations of a node that are recorded.
#[derive(Default)]
pub(super) struct Recorders(Mutex<HashMap<Address, Weak<Recorder>>>);

/// Records what one association carries.
pub(super) struct Recorder {
    pub(super) messages: Record<RecordedMessage>,
    state: Mutex<State>,
    /// The largest frame.
    limit: usize,
    clock: WallClock,
}

struct State {
    asked: Instant,
    /// When somebody last asked for payloads.
    wanted: Option<Instant>,
    /// Who asks, and when each has last asked for messages with payloads, and for any.
    askers: HashMap<String, [Option<Instant>; 2]>,
    /// Large messages whose last chunk is still to come.
    received: Reassembly,
    sent: Reassembly,
    /// The latest questions to an operator's service, whose answers would record themselves.
    questions: VecDeque<u64>,
    /// The last ask that has failed in words: a reason for peers that know no words follows.
    explained: Option<u64>,
}

/// What a frame says to an actor, or to who has asked one.
struct Said<'a> {
    message: RecordedMessage,
    /// The ask that it is, or answers.
    ask: Option<u64>,
    payload: &'a [u8],
}

impl Recorders {
    /// Returns the recorder of an association, which begins with the first call, and whether this
    /// one is an order: whoever asks gets something that he did not before.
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
        // Each time: the node may have forgotten an idle peer, and know it anew.
        peer.tap.open(Arc::clone(&recorder) as _);
        Ok((recorder, is_new))
    }
}

impl State {
    /// Notes who asks; returns whether he has not asked for as much lately.
    fn note(&mut self, by: &str, has_payloads: bool, now: Instant) -> bool {
        let is_recent = |at: &Option<Instant>| at.is_some_and(|at| now - at <= PATIENCE);
        self.askers.retain(|_, asked| asked.iter().any(is_recent));
        if self.askers.len() >= MOST_ASKERS && !self.askers.contains_key(by) {
            // Rather a line too many than one too few.
            return true;
        }
        let [with_payloads, any] = self.askers.entry(by.to_owned()).or_default();
        let before = any.replace(now);
        let before = if has_payloads { with_payloads.replace(now) } else { before };
        !is_recent(&before)
    }

    /// Returns whether a frame gives the reason of an ask whose failure was told in words just
    /// before.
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

    /// Returns whether an ask is a question to an operator's service, and its answer an answer.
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

    /// Records what a whole frame says to an actor, or to who has asked one.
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
            // After a link that broke in the middle of one.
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
    /// Reads a frame; returns none if the nodes themselves say something by it.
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

/// How long a recorder goes on after the last question.
const PATIENCE: Duration = Duration::from_secs(60);
/// Associations that are recorded at the same time.
const MOST_RECORDED: usize = 8;
/// Those who record one association that are told apart.
const MOST_ASKERS: usize = 64;
/// Messages of one association that wait for the next question.
const MOST_MESSAGES: usize = 20_000;
/// Questions of operators whose answers are still to come.
const MOST_QUESTIONS: usize = 1_000;
/// The largest message, in bytes, that is recorded with its payload. An answer has room for twice
/// that, which it takes in hexadecimal digits.
const LARGEST: usize = 4 * 1024 * 1024;
/// Bytes of a message besides its payload, roughly.
const MESSAGE: usize = 300;
