//! UDP forwarding for the fault proxy, used with transports such as QUIC.
//!
//! Like a NAT router, the proxy opens a separate socket to the target for each client. As on a real
//! network, datagrams blocked by a fault are lost, and a reset notifies neither side.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::link::StopSignals;
use super::{Direction, ProxyRules, ProxyState};
use crate::testkit::pace::{InFlight, Pacer};

/// Forwards the datagrams of all clients until the proxy is dropped.
pub(super) async fn forward(
    socket: UdpSocket,
    shared: Arc<ProxyState>,
    shutdown: CancellationToken,
) {
    let socket = Arc::new(socket);
    let mut sessions: HashMap<SocketAddr, mpsc::Sender<Vec<u8>>> = HashMap::new();
    let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
    loop {
        // Biased, so that a dropped proxy forwards no more datagrams.
        let received = tokio::select! { biased;
            () = shutdown.cancelled() => return,
            received = socket.recv_from(&mut buffer) => received,
        };
        // A receive error refers to an earlier datagram that could not be delivered.
        let Ok((length, from)) = received else { continue };
        if sessions.get(&from).is_none_or(mpsc::Sender::is_closed) {
            sessions.retain(|_, session| !session.is_closed());
            let permit = Arc::clone(&shared.link_slots).try_acquire_owned();
            let (Some(target), Ok(permit)) = (shared.target(), permit) else { continue };
            let signals =
                StopSignals { reset: shared.reset.lock().clone(), shutdown: shutdown.clone() };
            let (sender, datagrams) = mpsc::channel(MAX_IN_FLIGHT);
            let session = Session {
                socket: Arc::clone(&socket),
                from,
                up: DatagramQueue::new(Direction::ToTarget, &shared),
                down: DatagramQueue::new(Direction::FromTarget, &shared),
            };
            tokio::spawn(async move {
                if let Err(error) = session.serve(target, datagrams, signals).await {
                    tracing::debug!(%error, "proxy UDP session failed");
                }
                drop(permit);
            });
            sessions.insert(from, sender);
        }
        if let Some(session) = sessions.get(&from) {
            // The datagram is dropped if the client's queue is full.
            drop(session.try_send(buffer.get(..length).unwrap_or_default().to_vec()));
        }
    }
}

/// The forwarding state of a client of the proxy.
struct Session {
    socket: Arc<UdpSocket>,
    from: SocketAddr,
    up: DatagramQueue,
    down: DatagramQueue,
}

/// One direction of a client's traffic, with its in-flight datagrams.
struct DatagramQueue {
    direction: Direction,
    rules: watch::Receiver<ProxyRules>,
    rng: fastrand::Rng,
    pacer: Pacer,
    queue: VecDeque<InFlight>,
}

impl Session {
    /// Forwards both directions until the idle timeout expires or a stop signal arrives.
    async fn serve(
        mut self,
        target: SocketAddr,
        mut datagrams: mpsc::Receiver<Vec<u8>>,
        signals: StopSignals,
    ) -> io::Result<()> {
        let wildcard = if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let upstream = UdpSocket::bind(wildcard).await?;
        upstream.connect(target).await?;
        let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
        loop {
            while let Some(datagram) = self.up.pop_due() {
                drop(upstream.send(&datagram).await);
            }
            while let Some(datagram) = self.down.pop_due() {
                drop(self.socket.send_to(&datagram, self.from).await);
            }
            let next = self.up.next_due().into_iter().chain(self.down.next_due()).min();
            // Biased, so that no datagram is forwarded after a stop signal.
            tokio::select! { biased;
                () = signals.shutdown.cancelled() => return Ok(()),
                () = signals.reset.cancelled() => return Ok(()),
                () = wait_until(next) => {}
                datagram = datagrams.recv() => match datagram {
                    Some(datagram) => self.up.enqueue(datagram),
                    None => return Ok(()),
                },
                // An error means that the target is currently not listening.
                received = upstream.recv(&mut buffer) => if let Ok(length) = received {
                    self.down.enqueue(buffer.get(..length).unwrap_or_default().to_vec());
                },
                () = sleep(IDLE_TIMEOUT) => return Ok(()),
            }
        }
    }
}

impl DatagramQueue {
    fn new(direction: Direction, shared: &ProxyState) -> Self {
        let rules = shared.rules.subscribe();
        let rng = shared.rng.lock().fork();
        Self { direction, rules, rng, pacer: Pacer::new(), queue: VecDeque::new() }
    }

    /// Queues a datagram for delivery. Drops the datagram if the direction is stalled or the queue
    /// is full.
    fn enqueue(&mut self, mut datagram: Vec<u8>) {
        let rules = self.rules.borrow();
        let faults = rules.faults(self.direction);
        if faults.is_stalled || self.queue.len() >= MAX_IN_FLIGHT {
            return;
        }
        faults.flow.corrupt(&mut datagram, &mut self.rng);
        let delay = faults.flow.delay(&mut self.rng);
        let due = self.pacer.due(datagram.len(), delay, faults.flow.bandwidth);
        self.queue.push_back(InFlight::new(due, datagram));
    }

    /// Removes and returns the next datagram if its delivery time has come.
    fn pop_due(&mut self) -> Option<Vec<u8>> {
        self.next_due().filter(|due| *due <= Instant::now())?;
        self.queue.pop_front().map(|datagram| datagram.bytes)
    }

    /// Returns the delivery time of the next datagram.
    fn next_due(&self) -> Option<Instant> {
        self.queue.front().map(|datagram| datagram.due)
    }
}

async fn wait_until(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => std::future::pending().await,
    }
}

/// The maximum datagram size, in bytes.
const MAX_DATAGRAM_BYTES: usize = 64 * 1024;
/// The maximum number of in-flight datagrams per direction. Further datagrams are dropped.
const MAX_IN_FLIGHT: usize = 4 * 1024;
/// The idle timeout after which the proxy discards a client's forwarding state.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
