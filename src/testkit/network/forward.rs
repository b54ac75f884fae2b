//! Fault injection for one direction of a simulated link: delays, drops and corrupts frames
//! according to the link's conditions.
//!
//! ```text
//!   writer ─► pipe ─► frame splitter ─► drop, corrupt, break ─► delay queue ─► pipe ─► reader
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
use super::conditions::Direction;
use super::fabric::LinkGuard;
use super::frame_splitter::FrameSplitter;
use super::shared_rules::SharedRules;
use super::trace::{Digest, NetworkTrace};
use crate::testkit::pace::{InFlight, Pacer};
use crate::wire::{FrameKind, split_frame};

/// The state needed to forward one direction of a link.
#[derive(Debug)]
pub(super) struct HalfLink {
    pub(super) direction: Direction,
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
pub(super) async fn forward(half: HalfLink, mut input: DuplexStream, mut output: DuplexStream) {
    let broken = half.broken.clone();
    let rules = Arc::clone(&half.rules);
    let checker = Arc::clone(&half.checker);
    let direction = half.direction;
    let mut faults = FaultInjector::new(half);
    let mut queue = VecDeque::new();
    let mut chunk = vec![0; READ_BUFFER_BYTES];
    let mut bytes_in_flight = 0;
    let mut has_ended = false;
    loop {
        // Biased, so that no data passes a broken link and due bytes are written before more are
        // read.
        tokio::select! { biased;
            () = broken.cancelled() => return,
            step = deliver(&rules, direction, queue.front_mut(), &mut output) => match step {
                Ok(Some(sent)) => {
                    bytes_in_flight -= sent;
                    if !queue.front().is_some_and(|first: &InFlight| is_only_roster(&first.bytes)) {
                        checker.after_transfer(direction);
                    }
                    if queue.front().is_some_and(|first| first.remaining().is_empty()) {
                        queue.pop_front();
                    }
                }
                // The stream ended or the reader is gone. Returning closes the pipe, which notifies
                // the writer.
                Ok(None) | Err(_) => return,
            },
            read = input.read(&mut chunk), if !has_ended && bytes_in_flight < MAX_IN_FLIGHT_BYTES => {
                let bytes = chunk.get(..read.unwrap_or(0)).unwrap_or_default();
                has_ended = bytes.is_empty();
                let Ok(chunks) = faults.apply(bytes) else { return broken.cancel() };
                bytes_in_flight += chunks.iter().map(|chunk| chunk.bytes.len()).sum::<usize>();
                queue.extend(chunks);
            }
        }
    }
}

/// Returns whether `bytes` are whole `ROSTER` frames. These make up most of the traffic of an idle
/// cluster, so checking the invariants after each would multiply the duration of a test.
fn is_only_roster(mut bytes: &[u8]) -> bool {
    while let Some((_, rest)) = split_frame(bytes).filter(|(raw, _)| raw.kind == FrameKind::ROSTER)
    {
        bytes = rest;
    }
    bytes.is_empty()
}

/// Waits until the direction is open and the next bytes are due, then writes the bytes. Returns the
/// number of bytes written, or `None` at the end of the stream.
///
/// Cancel safe: written bytes are recorded immediately.
async fn deliver(
    rules: &SharedRules,
    direction: Direction,
    in_flight: Option<&mut InFlight>,
    output: &mut DuplexStream,
) -> io::Result<Option<usize>> {
    let Some(in_flight) = in_flight else { return std::future::pending().await };
    loop {
        rules.wait_until_open(direction).await;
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
    let sent = output.write(in_flight.remaining()).await?;
    in_flight.sent += sent;
    Ok(Some(sent))
}

/// Decides which frames of a direction are lost or corrupted, and when the delivered frames arrive.
#[derive(Debug)]
struct FaultInjector {
    half: HalfLink,
    splitter: FrameSplitter,
    frame: Option<Frame>,
    pacer: Pacer,
}

/// The frame currently being forwarded.
#[derive(Debug)]
struct Frame {
    kind: FrameKind,
    size: usize,
    offset: usize,
    digest: Digest,
    outcome: FrameOutcome,
}

/// Signals that an injected fault has broken the link.
#[derive(Debug)]
struct LinkBroken;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FrameOutcome {
    Passes,
    IsLost,
    /// The bit `bit` of the byte at offset `offset` is flipped.
    IsCorrupted {
        offset: usize,
        bit: u8,
    },
    BreaksTheLink,
}

impl FaultInjector {
    fn new(half: HalfLink) -> Self {
        Self { half, splitter: FrameSplitter::default(), frame: None, pacer: Pacer::new() }
    }

    /// Applies faults to the written bytes and returns the data to deliver. An empty `bytes` marks
    /// the end of the stream.
    fn apply(&mut self, mut bytes: &[u8]) -> Result<Vec<InFlight>, LinkBroken> {
        if bytes.is_empty() {
            return Ok(self.end());
        }
        let mut out = Vec::with_capacity(bytes.len());
        while let Some(part) = self.splitter.next_part(&mut bytes) {
            if let Some((kind, size)) = part.opens {
                self.frame = Some(self.start_frame(kind, size));
            }
            match &mut self.frame {
                Some(frame) => frame.forward(&part.bytes, &mut out),
                None => out.extend_from_slice(&part.bytes),
            }
            if let Some(frame) = self.frame.take_if(|_| part.closes) {
                self.record(&frame);
                if frame.outcome == FrameOutcome::BreaksTheLink {
                    return Err(LinkBroken);
                }
            }
        }
        Ok(if out.is_empty() { Vec::new() } else { vec![self.delayed(out)] })
    }

    /// Returns any buffered bytes of an incomplete frame, followed by the end-of-stream marker.
    fn end(&mut self) -> Vec<InFlight> {
        self.half.trace.record(format_args!("{} #{} end", self.half.direction, self.half.link));
        let rest = self.splitter.take_buffered();
        let rest = (!rest.is_empty()).then(|| self.delayed(rest));
        rest.into_iter().chain([self.delayed(Vec::new())]).collect()
    }

    fn start_frame(&mut self, kind: FrameKind, size: usize) -> Frame {
        let rules = self.half.rules.read();
        let conditions = rules.conditions(self.half.direction);
        let rng = &mut self.half.rng;
        // Always draw every random number, so that changing one probability does not affect the
        // outcome of the other faults.
        let break_roll = rng.f64();
        let loss_roll = rng.f64();
        let corruption_roll = rng.f64();
        let offset = rng.usize(..size);
        let bit = rng.u8(..8);
        let outcome = if break_roll < conditions.link_loss {
            FrameOutcome::BreaksTheLink
        } else if loss_roll < rules.frame_loss(self.half.direction, kind) {
            FrameOutcome::IsLost
        } else if corruption_roll < conditions.corruption {
            FrameOutcome::IsCorrupted { offset, bit }
        } else {
            FrameOutcome::Passes
        };
        Frame { kind, size, offset: 0, digest: Digest::new(), outcome }
    }

    fn record(&self, frame: &Frame) {
        let Frame { kind, size, digest, outcome, .. } = frame;
        let direction = self.half.direction;
        let link = self.half.link;
        let kind = kind.0;
        self.half.trace.record(format_args!(
            "{direction} #{link} kind {kind}, {size} bytes {digest} {outcome:?}"
        ));
    }

    /// Assigns an arrival time to `bytes`. An empty `bytes` marks the end of the stream.
    fn delayed(&mut self, bytes: Vec<u8>) -> InFlight {
        let rules = self.half.rules.read();
        let conditions = rules.conditions(self.half.direction);
        let jitter = conditions.jitter.mul_f64(self.half.rng.f64());
        let due = self.pacer.due(bytes.len(), conditions.latency + jitter, conditions.bandwidth);
        InFlight::new(due, bytes)
    }
}

impl Frame {
    /// Appends the next bytes of the frame to `out`, unless the frame is lost.
    fn forward(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        let from = self.offset;
        let start = out.len();
        self.offset += bytes.len();
        match self.outcome {
            FrameOutcome::Passes | FrameOutcome::IsCorrupted { .. } => out.extend_from_slice(bytes),
            FrameOutcome::IsLost | FrameOutcome::BreaksTheLink => return self.digest.add(bytes),
        }
        let forwarded = out.get_mut(start..).unwrap_or_default();
        if let FrameOutcome::IsCorrupted { offset, bit } = self.outcome {
            if let Some(byte) = offset.checked_sub(from).and_then(|index| forwarded.get_mut(index))
            {
                *byte ^= 1 << bit;
            }
        }
        self.digest.add(forwarded);
    }
}

/// The size of the read buffer, in bytes.
const READ_BUFFER_BYTES: usize = 16 * 1024;
/// The number of in-flight bytes per direction at which the writer has to wait, excluding the bytes
/// in the two pipes.
const MAX_IN_FLIGHT_BYTES: usize = 256 * 1024;
