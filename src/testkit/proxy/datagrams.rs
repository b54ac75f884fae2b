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
use crate::testkit::pace::{InFlight, Pace};

/// Forwards the datagrams of all clients until the proxy is dropped.
pub(super) async fn carry(near: UdpSocket, shared: Arc<ProxyState>, end: CancellationToken) {
    let near = Arc::new(near);
    let mut guests: HashMap<SocketAddr, mpsc::Sender<Vec<u8>>> = HashMap::new();
    let mut buffer = vec![0; LONGEST];
    loop {
        // Biased, so that a dropped proxy forwards no more datagrams.
        let received = tokio::select! { biased;
            () = end.cancelled() => return,
            received = near.recv_from(&mut buffer) => received,
        };
        // A receive error refers to an earlier datagram that could not be delivered.
        let Ok((length, from)) = received else { continue };
        if guests.get(&from).is_none_or(mpsc::Sender::is_closed) {
            guests.retain(|_, guest| !guest.is_closed());
            let place = Arc::clone(&shared.places).try_acquire_owned();
            let (Some(target), Ok(place)) = (shared.target(), place) else { continue };
            let signals = StopSignals { reset: shared.reset.lock().clone(), end: end.clone() };
            let (sender, datagrams) = mpsc::channel(MOST_UNDER_WAY);
            let guest = Guest {
                near: Arc::clone(&near),
                from,
                up: Way::new(Direction::ToTarget, &shared),
                down: Way::new(Direction::FromTarget, &shared),
            };
            tokio::spawn(async move {
                if let Err(error) = guest.serve(target, datagrams, signals).await {
                    tracing::debug!(%error, "a way through the proxy ends");
                }
                drop(place);
            });
            guests.insert(from, sender);
        }
        if let Some(guest) = guests.get(&from) {
            // The datagram is dropped if the client's queue is full.
            drop(guest.try_send(buffer.get(..length).unwrap_or_default().to_vec()));
        }
    }
}

/// The forwarding state of a client of the proxy.
struct Guest {
    near: Arc<UdpSocket>,
    from: SocketAddr,
    up: Way,
    down: Way,
}

/// One direction of a client's traffic, with its in-flight datagrams.
struct Way {
    direction: Direction,
    rules: watch::Receiver<ProxyRules>,
    rng: fastrand::Rng,
    pace: Pace,
    queue: VecDeque<InFlight>,
}

impl Guest {
    /// Forwards both directions until the idle timeout expires or a stop signal arrives.
    async fn serve(
        mut self,
        target: SocketAddr,
        mut datagrams: mpsc::Receiver<Vec<u8>>,
        signals: StopSignals,
    ) -> io::Result<()> {
        let anywhere = if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let far = UdpSocket::bind(anywhere).await?;
        far.connect(target).await?;
        let mut buffer = vec![0; LONGEST];
        loop {
            while let Some(datagram) = self.up.due() {
                drop(far.send(&datagram).await);
            }
            while let Some(datagram) = self.down.due() {
                drop(self.near.send_to(&datagram, self.from).await);
            }
            let next = self.up.next().into_iter().chain(self.down.next()).min();
            // Biased, so that no datagram is forwarded after a stop signal.
            tokio::select! { biased;
                () = signals.end.cancelled() => return Ok(()),
                () = signals.reset.cancelled() => return Ok(()),
                () = wait_until(next) => {}
                datagram = datagrams.recv() => match datagram {
                    Some(datagram) => self.up.take(datagram),
                    None => return Ok(()),
                },
                // An error means that the target is currently not listening.
                received = far.recv(&mut buffer) => if let Ok(length) = received {
                    self.down.take(buffer.get(..length).unwrap_or_default().to_vec());
                },
                () = sleep(SILENCE) => return Ok(()),
            }
        }
    }
}

impl Way {
    fn new(direction: Direction, shared: &ProxyState) -> Self {
        let (rules, rng) = (shared.rules.subscribe(), shared.rng.lock().fork());
        Self { direction, rules, rng, pace: Pace::new(), queue: VecDeque::new() }
    }

    /// Queues a datagram for delivery. Drops the datagram if the direction is stalled or the queue
    /// is full.
    fn take(&mut self, mut datagram: Vec<u8>) {
        let rules = self.rules.borrow();
        let way = rules.way(self.direction);
        if way.is_stalled || self.queue.len() >= MOST_UNDER_WAY {
            return;
        }
        way.flow.corrupt(&mut datagram, &mut self.rng);
        let delay = way.flow.delay(&mut self.rng);
        let due = self.pace.due(datagram.len(), delay, way.flow.bandwidth);
        self.queue.push_back(InFlight::new(due, datagram));
    }

    /// Removes and returns the next datagram if its delivery time has come.
    fn due(&mut self) -> Option<Vec<u8>> {
        self.next().filter(|due| *due <= Instant::now())?;
        self.queue.pop_front().map(|datagram| datagram.bytes)
    }

    /// Returns the delivery time of the next datagram.
    fn next(&self) -> Option<Instant> {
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
const LONGEST: usize = 64 * 1024;
/// The maximum number of in-flight datagrams per direction. Further datagrams are dropped.
const MOST_UNDER_WAY: usize = 4 * 1024;
/// The idle timeout after which the proxy discards a client's forwarding state.
const SILENCE: Duration = Duration::from_secs(60);
