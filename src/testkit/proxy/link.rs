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
use crate::testkit::pace::{InFlight, Pacer};

/// The cancellation tokens that terminate a link from outside.
#[derive(Debug)]
pub(super) struct StopSignals {
    pub(super) reset: CancellationToken,
    /// Cancelled when the proxy is dropped.
    pub(super) shutdown: CancellationToken,
}

/// Forwards both directions until both have ended, an I/O error occurs or a stop signal arrives.
pub(super) async fn run(
    mut client: TcpStream,
    mut upstream: TcpStream,
    signals: StopSignals,
    rules: watch::Receiver<ProxyRules>,
    mut rng: fastrand::Rng,
) {
    let is_graceful = {
        let (client_in, client_out) = client.split();
        let (upstream_in, upstream_out) = upstream.split();
        let up = Forwarder::new(Direction::ToTarget, rules.clone(), rng.fork());
        let down = Forwarder::new(Direction::FromTarget, rules, rng);
        // Biased, so that no data is forwarded after a stop signal.
        tokio::select! { biased;
            () = signals.shutdown.cancelled() => false,
            () = signals.reset.cancelled() => false,
            ended = async { tokio::try_join!(up.forward(client_in, upstream_out), down.forward(upstream_in, client_out)) } => {
                ended.is_ok()
            }
        }
    };
    if !is_graceful {
        reset(&client);
        reset(&upstream);
    }
}

/// Configures the socket to send a TCP reset when dropped.
pub(super) fn reset(stream: &TcpStream) {
    if let Err(error) = socket2::SockRef::from(stream).set_linger(Some(Duration::ZERO)) {
        tracing::debug!(%error, "failed to set SO_LINGER; the proxied link will close \
             gracefully instead of being reset");
    }
}

/// Forwards one direction of a link.
struct Forwarder {
    direction: Direction,
    rules: watch::Receiver<ProxyRules>,
    rng: fastrand::Rng,
    pacer: Pacer,
    queue: VecDeque<InFlight>,
    bytes_in_flight: usize,
    /// The direction's half-close count at the time the link was opened.
    half_closes: u64,
}

impl Forwarder {
    fn new(direction: Direction, rules: watch::Receiver<ProxyRules>, rng: fastrand::Rng) -> Self {
        let half_closes = rules.borrow().faults(direction).half_closes;
        let pacer = Pacer::new();
        let queue = VecDeque::new();
        Self { direction, rules, rng, pacer, queue, bytes_in_flight: 0, half_closes }
    }

    async fn forward(
        mut self,
        mut input: ReadHalf<'_>,
        mut output: WriteHalf<'_>,
    ) -> io::Result<()> {
        let mut closing = self.rules.clone();
        let direction = self.direction;
        let half_closes = self.half_closes;
        let mut chunk = vec![0; READ_BUFFER_BYTES];
        let mut has_ended = false;
        loop {
            // Biased, so that a closed direction forwards no more data and due bytes are written
            // before more are read.
            tokio::select! { biased;
                closed = closed_after(&mut closing, direction, half_closes) => {
                    closed?;
                    output.shutdown().await?;
                    return discard(input, chunk).await;
                }
                step = deliver(&mut self.rules, direction, self.queue.front_mut(), &mut output) => {
                    let Some(sent) = step? else { return Ok(()) };
                    self.bytes_in_flight -= sent;
                    if self.queue.front().is_some_and(|first| first.remaining().is_empty()) {
                        self.queue.pop_front();
                    }
                }
                read = input.read(&mut chunk), if !has_ended && self.bytes_in_flight < MAX_IN_FLIGHT_BYTES => {
                    let bytes = chunk.get(..read?).unwrap_or_default();
                    has_ended = bytes.is_empty();
                    self.enqueue(bytes.to_vec());
                }
            }
        }
    }

    fn enqueue(&mut self, mut bytes: Vec<u8>) {
        let rules = self.rules.borrow();
        let flow = &rules.faults(self.direction).flow;
        flow.corrupt(&mut bytes, &mut self.rng);
        let delay = flow.delay(&mut self.rng);
        let due = self.pacer.due(bytes.len(), delay, flow.bandwidth);
        self.bytes_in_flight += bytes.len();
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
        let open = rules.wait_for(|rules| !rules.faults(direction).is_stalled).await;
        let drip = open.map_err(|_| aborted())?.faults(direction).flow.drip;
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
    let rest = in_flight.remaining();
    let limit = drip.map_or(rest.len(), |drip| drip.bytes.get().min(rest.len()));
    let sent = output.write(rest.get(..limit).unwrap_or_default()).await?;
    in_flight.sent += sent;
    if let Some(drip) = drip {
        in_flight.due = Instant::now() + drip.every;
    }
    Ok(Some(sent))
}

/// Waits until the direction's half-close count exceeds `half_closes`.
async fn closed_after(
    rules: &mut watch::Receiver<ProxyRules>,
    direction: Direction,
    half_closes: u64,
) -> io::Result<()> {
    let closed = rules.wait_for(|rules| rules.faults(direction).half_closes > half_closes).await;
    closed.map(drop).map_err(|_| aborted())
}

/// Reads and discards input until the end of the stream.
async fn discard(mut input: ReadHalf<'_>, mut chunk: Vec<u8>) -> io::Result<()> {
    while input.read(&mut chunk).await? > 0 {}
    Ok(())
}

fn aborted() -> io::Error {
    io::ErrorKind::ConnectionAborted.into()
}

/// The size of the read buffer, in bytes.
const READ_BUFFER_BYTES: usize = 16 * 1024;
/// The number of in-flight bytes per direction at which the writer has to wait.
const MAX_IN_FLIGHT_BYTES: usize = 256 * 1024;
