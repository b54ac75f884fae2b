//! TCP forwarding for a single proxied link, with a queue of in-flight bytes per direction.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{Direction, ProxyRules};
use crate::testkit::pace::{InFlight, Pace};

/// The cancellation tokens that terminate a link from outside.
#[derive(Debug)]
pub(super) struct StopSignals {
    pub(super) reset: CancellationToken,
    /// Cancelled when the proxy is dropped.
    pub(super) end: CancellationToken,
}

/// Forwards both directions until both have ended, an I/O error occurs or a stop signal arrives.
pub(super) async fn run(
    mut near: TcpStream,
    mut far: TcpStream,
    signals: StopSignals,
    rules: watch::Receiver<ProxyRules>,
    mut rng: fastrand::Rng,
) {
    let is_orderly = {
        let ((near_in, near_out), (far_in, far_out)) = (near.split(), far.split());
        let up = Carrier::new(Direction::ToTarget, rules.clone(), rng.fork());
        let down = Carrier::new(Direction::FromTarget, rules, rng);
        // Biased, so that no data is forwarded after a stop signal.
        tokio::select! { biased;
            () = signals.end.cancelled() => false,
            () = signals.reset.cancelled() => false,
            ended = async { tokio::try_join!(up.carry(near_in, far_out), down.carry(far_in, near_out)) } => {
                ended.is_ok()
            }
        }
    };
    if !is_orderly {
        reset(&near);
        reset(&far);
    }
}

/// Configures the socket to send a TCP reset when dropped.
pub(super) fn reset(stream: &TcpStream) {
    if let Err(error) = socket2::SockRef::from(stream).set_linger(Some(Duration::ZERO)) {
        tracing::debug!(%error, "a link of the proxy ends in order instead of by reset");
    }
}

/// Forwards one direction of a link.
struct Carrier {
    direction: Direction,
    rules: watch::Receiver<ProxyRules>,
    rng: fastrand::Rng,
    pace: Pace,
    queue: VecDeque<InFlight>,
    under_way: usize,
    /// The direction's half-close count at the time the link was opened.
    closes: u64,
}

impl Carrier {
    fn new(direction: Direction, rules: watch::Receiver<ProxyRules>, rng: fastrand::Rng) -> Self {
        let closes = rules.borrow().way(direction).closes;
        let (pace, queue) = (Pace::new(), VecDeque::new());
        Self { direction, rules, rng, pace, queue, under_way: 0, closes }
    }

    async fn carry(mut self, mut input: ReadHalf<'_>, mut output: WriteHalf<'_>) -> io::Result<()> {
        let mut closing = self.rules.clone();
        let (direction, closes) = (self.direction, self.closes);
        let mut chunk = vec![0; CHUNK];
        let mut has_ended = false;
        loop {
            // Biased, so that a closed direction forwards no more data and due bytes are written
            // before more are read.
            tokio::select! { biased;
                closed = closed_after(&mut closing, direction, closes) => {
                    closed?;
                    output.shutdown().await?;
                    return discard(input, chunk).await;
                }
                step = deliver(&mut self.rules, direction, self.queue.front_mut(), &mut output) => {
                    let Some(sent) = step? else { return Ok(()) };
                    self.under_way -= sent;
                    if self.queue.front().is_some_and(|first| first.rest().is_empty()) {
                        self.queue.pop_front();
                    }
                }
                read = input.read(&mut chunk), if !has_ended && self.under_way < IN_FLIGHT => {
                    let bytes = chunk.get(..read?).unwrap_or_default();
                    has_ended = bytes.is_empty();
                    self.take(bytes.to_vec());
                }
            }
        }
    }

    fn take(&mut self, mut bytes: Vec<u8>) {
        let rules = self.rules.borrow();
        let flow = &rules.way(self.direction).flow;
        flow.corrupt(&mut bytes, &mut self.rng);
        let delay = flow.delay(&mut self.rng);
        let due = self.pace.due(bytes.len(), delay, flow.bandwidth);
        self.under_way += bytes.len();
        self.queue.push_back(InFlight::new(due, bytes));
    }
}

/// Waits until the direction is not stalled and the next bytes are due, then writes the bytes.
/// Returns the number of bytes written, or `None` at the end of the stream.
///
/// Cancel safe: written bytes are recorded immediately.
async fn deliver(
    rules: &mut watch::Receiver<ProxyRules>,
    direction: Direction,
    in_flight: Option<&mut InFlight>,
    output: &mut WriteHalf<'_>,
) -> io::Result<Option<usize>> {
    let Some(in_flight) = in_flight else { return std::future::pending().await };
    let drip = loop {
        let open = rules.wait_for(|rules| !rules.way(direction).is_stalled).await;
        let drip = open.map_err(|_| gone())?.way(direction).flow.drip;
        if in_flight.due <= Instant::now() {
            break drip;
        }
        // The direction may be stalled during this sleep, so the loop checks again.
        tokio::time::sleep_until(in_flight.due).await;
    };
    if in_flight.bytes.is_empty() {
        output.shutdown().await?;
        return Ok(None);
    }
    let rest = in_flight.rest();
    let most = drip.map_or(rest.len(), |drip| drip.bytes.get().min(rest.len()));
    let sent = output.write(rest.get(..most).unwrap_or_default()).await?;
    in_flight.sent += sent;
    if let Some(drip) = drip {
        in_flight.due = Instant::now() + drip.every;
    }
    Ok(Some(sent))
}

/// Waits until the direction's half-close count exceeds `closes`.
async fn closed_after(
    rules: &mut watch::Receiver<ProxyRules>,
    direction: Direction,
    closes: u64,
) -> io::Result<()> {
    let closed = rules.wait_for(|rules| rules.way(direction).closes > closes).await;
    closed.map(drop).map_err(|_| gone())
}

/// Reads and discards input until the end of the stream.
async fn discard(mut input: ReadHalf<'_>, mut chunk: Vec<u8>) -> io::Result<()> {
    while input.read(&mut chunk).await? > 0 {}
    Ok(())
}

fn gone() -> io::Error {
    io::ErrorKind::ConnectionAborted.into()
}

/// The size of the read buffer, in bytes.
const CHUNK: usize = 16 * 1024;
/// The number of in-flight bytes per direction at which the writer has to wait.
const IN_FLIGHT: usize = 256 * 1024;
