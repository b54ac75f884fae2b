//! Fault injection for one direction of a simulated link: delays, drops and corrupts frames
//! according to the link's conditions.
//!
//! ```text
//!   writer ─► pipe ─► cut into frames ─► lose, corrupt, break ─► queue (due times) ─► pipe ─► reader
//! ```
//!
//! A cut holds back all data, including the end of the stream. This models a network that drops
//! packets, which TCP then retransmits: no data is lost if the cut ends before the nodes close the
//! link.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::checker::Checker;
use super::conditions::Way;
use super::fabric::LinkGuard;
use super::frame_splitter::FrameCutter;
use super::shared_rules::SharedRules;
use super::trace::{Digest, NetworkTrace};
use crate::testkit::pace::{InFlight, Pace};
use crate::wire::FrameKind;

/// The state needed to forward one direction of a link.
#[derive(Debug)]
pub(super) struct HalfLink {
    pub(super) way: Way,
    /// The link's ID, shared by both directions.
    pub(super) link: u64,
    pub(super) rules: Arc<SharedRules>,
    pub(super) trace: Arc<NetworkTrace>,
    pub(super) checker: Arc<Checker>,
    pub(super) rng: fastrand::Rng,
    /// Cancelled to break the link, in both directions at once.
    pub(super) broken: CancellationToken,
    /// Keeps the link in the network's list of open links until both directions have ended.
    pub(super) _guard: Arc<LinkGuard>,
}

/// Forwards data in one direction until the stream ends or the link breaks.
pub(super) async fn carry(half: HalfLink, mut input: DuplexStream, mut output: DuplexStream) {
    let broken = half.broken.clone();
    let (rules, checker) = (Arc::clone(&half.rules), Arc::clone(&half.checker));
    let way = half.way;
    let (mut faults, mut queue) = (FaultInjector::new(half), VecDeque::new());
    let mut chunk = vec![0; CHUNK];
    let (mut under_way, mut has_ended) = (0, false);
    loop {
        // Biased, so that no data passes a broken link and due bytes are written before more are
        // read.
        tokio::select! { biased;
            () = broken.cancelled() => return,
            step = deliver(&rules, way, queue.front_mut(), &mut output) => match step {
                Ok(Some(sent)) => {
                    under_way -= sent;
                    if queue.front().is_some_and(|first: &InFlight| first.rest().is_empty()) {
                        queue.pop_front();
                    }
                    checker.carried(way);
                }
                // The stream ended or the reader is gone. Returning closes the pipe, which notifies
                // the writer.
                Ok(None) | Err(_) => return,
            },
            read = input.read(&mut chunk), if !has_ended && under_way < IN_FLIGHT => {
                let bytes = chunk.get(..read.unwrap_or(0)).unwrap_or_default();
                has_ended = bytes.is_empty();
                let Ok(passed) = faults.take(bytes) else { return broken.cancel() };
                under_way += passed.iter().map(|passed| passed.bytes.len()).sum::<usize>();
                queue.extend(passed);
            }
        }
    }
}

/// Waits until the direction is open and the next bytes are due, then writes the bytes. Returns the
/// number of bytes written, or `None` at the end of the stream.
///
/// Cancel safe: written bytes are recorded immediately.
async fn deliver(
    rules: &SharedRules,
    way: Way,
    in_flight: Option<&mut InFlight>,
    output: &mut DuplexStream,
) -> io::Result<Option<usize>> {
    let Some(in_flight) = in_flight else { return std::future::pending().await };
    loop {
        rules.opens(way).await;
        if in_flight.due <= Instant::now() {
            break;
        }
        // The direction may be cut during this sleep, so the loop checks again.
        tokio::time::sleep_until(in_flight.due).await;
    }
    if in_flight.bytes.is_empty() {
        output.shutdown().await?;
        return Ok(None);
    }
    let sent = output.write(in_flight.rest()).await?;
    in_flight.sent += sent;
    Ok(Some(sent))
}

/// Decides which frames of a direction are lost or corrupted, and when the delivered frames arrive.
#[derive(Debug)]
struct FaultInjector {
    half: HalfLink,
    cutter: FrameCutter,
    frame: Option<Frame>,
    pace: Pace,
}

/// The frame currently being forwarded.
#[derive(Debug)]
struct Frame {
    kind: FrameKind,
    size: usize,
    passed: usize,
    digest: Digest,
    fate: Fate,
}

/// Signals that an injected fault has broken the link.
#[derive(Debug)]
struct LinkBreaks;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Passes,
    IsLost,
    /// The bit `bit` of the byte at offset `at` is flipped.
    IsCorrupted {
        at: usize,
        bit: u8,
    },
    BreaksTheLink,
}

impl FaultInjector {
    fn new(half: HalfLink) -> Self {
        Self { half, cutter: FrameCutter::default(), frame: None, pace: Pace::new() }
    }

    /// Applies faults to the written bytes and returns the data to deliver. An empty `bytes` marks
    /// the end of the stream.
    fn take(&mut self, mut bytes: &[u8]) -> Result<Vec<InFlight>, LinkBreaks> {
        if bytes.is_empty() {
            return Ok(self.end());
        }
        let mut out = Vec::with_capacity(bytes.len());
        while let Some(piece) = self.cutter.cut(&mut bytes) {
            if let Some((kind, size)) = piece.opens {
                self.frame = Some(self.judge(kind, size));
            }
            match &mut self.frame {
                Some(frame) => frame.pass(&piece.bytes, &mut out),
                None => out.extend_from_slice(&piece.bytes),
            }
            if let Some(frame) = self.frame.take_if(|_| piece.closes) {
                self.note(&frame);
                if frame.fate == Fate::BreaksTheLink {
                    return Err(LinkBreaks);
                }
            }
        }
        Ok(if out.is_empty() { Vec::new() } else { vec![self.delayed(out)] })
    }

    /// Returns any buffered bytes of an incomplete frame, followed by the end-of-stream marker.
    fn end(&mut self) -> Vec<InFlight> {
        self.half.trace.note(format_args!("{} #{} end", self.half.way, self.half.link));
        let rest = self.cutter.rest();
        let rest = (!rest.is_empty()).then(|| self.delayed(rest));
        rest.into_iter().chain([self.delayed(Vec::new())]).collect()
    }

    fn judge(&mut self, kind: FrameKind, size: usize) -> Frame {
        let rules = self.half.rules.read();
        let conditions = rules.conditions(self.half.way);
        let rng = &mut self.half.rng;
        // Always draw every random number, so that changing one probability does not affect the
        // outcome of the other faults.
        let (breaks, loses, corrupts) = (rng.f64(), rng.f64(), rng.f64());
        let (at, bit) = (rng.usize(..size), rng.u8(..8));
        let fate = if breaks < conditions.link_loss {
            Fate::BreaksTheLink
        } else if loses < rules.frame_loss(self.half.way, kind) {
            Fate::IsLost
        } else if corrupts < conditions.corruption {
            Fate::IsCorrupted { at, bit }
        } else {
            Fate::Passes
        };
        Frame { kind, size, passed: 0, digest: Digest::new(), fate }
    }

    fn note(&self, frame: &Frame) {
        let Frame { kind, size, digest, fate, .. } = frame;
        let (way, link, kind) = (self.half.way, self.half.link, kind.0);
        self.half
            .trace
            .note(format_args!("{way} #{link} kind {kind}, {size} bytes {digest} {fate:?}"));
    }

    /// Assigns an arrival time to `bytes`. An empty `bytes` marks the end of the stream.
    fn delayed(&mut self, bytes: Vec<u8>) -> InFlight {
        let rules = self.half.rules.read();
        let conditions = rules.conditions(self.half.way);
        let jitter = conditions.jitter.mul_f64(self.half.rng.f64());
        let due = self.pace.due(bytes.len(), conditions.latency + jitter, conditions.bandwidth);
        InFlight::new(due, bytes)
    }
}

impl Frame {
    /// Appends the next bytes of the frame to `out`, unless the frame is lost.
    fn pass(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        let (from, start) = (self.passed, out.len());
        self.passed += bytes.len();
        match self.fate {
            Fate::Passes | Fate::IsCorrupted { .. } => out.extend_from_slice(bytes),
            Fate::IsLost | Fate::BreaksTheLink => return self.digest.add(bytes),
        }
        let passed = out.get_mut(start..).unwrap_or_default();
        if let Fate::IsCorrupted { at, bit } = self.fate {
            if let Some(byte) = at.checked_sub(from).and_then(|at| passed.get_mut(at)) {
                *byte ^= 1 << bit;
            }
        }
        self.digest.add(passed);
    }
}

/// The size of the read buffer, in bytes.
const CHUNK: usize = 16 * 1024;
/// The number of in-flight bytes per direction at which the writer has to wait, excluding the bytes
/// in the two pipes.
const IN_FLIGHT: usize = 256 * 1024;
