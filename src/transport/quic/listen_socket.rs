//! QUIC listening sockets.
//!
//! Accepted links share their listener's socket, so the socket stays open until the listener and
//! all its links have closed.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quinn::{Connecting, Incoming};
use tokio::sync::mpsc;

use super::config;
use crate::transport::tcp::happy_eyeballs::no_addresses;
use crate::transport::tls::Identity;

/// The listening sockets of a transport, shared by all clones.
#[derive(Clone, Default)]
pub(super) struct ListenSockets(Arc<Mutex<Vec<Weak<ListenSocket>>>>);

/// A listening socket and its listener's accept queue.
struct ListenSocket {
    endpoint: quinn::Endpoint,
    /// The accept queue. The channel closes when the listener is dropped, and the value becomes
    /// `None` when the socket is permanently closed.
    incoming: Mutex<Option<mpsc::Sender<Connecting>>>,
}

impl ListenSockets {
    /// Listens on the first address that can be bound, and returns the port and the accept queue.
    ///
    /// An address that is already in use ends the search, because binding another address of the
    /// same host name would give two nodes the same name.
    pub(super) fn open_first(
        &self,
        addresses: &[SocketAddr],
        identity: &Identity,
    ) -> io::Result<(u16, mpsc::Receiver<Connecting>)> {
        let mut last_error = no_addresses();
        for address in addresses {
            match self.open(*address, identity) {
                Ok(opened) => return Ok(opened),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    fn open(
        &self,
        address: SocketAddr,
        identity: &Identity,
    ) -> io::Result<(u16, mpsc::Receiver<Connecting>)> {
        let mut sockets = self.0.lock();
        sockets.retain(|socket| socket.strong_count() > 0);
        let is_bound_to_address = |socket: &Arc<ListenSocket>| {
            socket.endpoint.local_addr().is_ok_and(|local| local == address)
        };
        let existing = sockets.iter().filter_map(Weak::upgrade).find(is_bound_to_address);
        if let Some(incoming) = existing.and_then(|socket| socket.reopen()) {
            return Ok((address.port(), incoming));
        }
        let endpoint = config::bind(address, Some(config::server(identity)?))?;
        let port = endpoint.local_addr()?.port();
        let (queue, incoming) = mpsc::channel(BACKLOG);
        let socket = Arc::new(ListenSocket { endpoint, incoming: Mutex::new(Some(queue)) });
        sockets.push(Arc::downgrade(&socket));
        tokio::spawn(socket.accept_loop(identity.clone()));
        Ok((port, incoming))
    }
}

impl ListenSocket {
    /// Attaches a new listener to a socket that stayed open for a previous listener's links.
    /// Returns `None` if the socket still has a listener or is closed.
    fn reopen(&self) -> Option<mpsc::Receiver<Connecting>> {
        let mut incoming = self.incoming.lock();
        let closed = incoming.as_mut().filter(|queue| queue.is_closed())?;
        let (queue, receiver) = mpsc::channel(BACKLOG);
        *closed = queue;
        Some(receiver)
    }

    /// Handles incoming connections until the listener and all its links are gone.
    async fn accept_loop(self: Arc<Self>, identity: Identity) {
        loop {
            // Biased, so that every pending connection gets a response, even if only a refusal.
            let attempt = tokio::select! { biased;
                attempt = self.endpoint.accept() => attempt,
                () = self.wait_until_unused() => return,
            };
            match attempt {
                Some(attempt) => self.admit(attempt, &identity),
                None => {
                    *self.incoming.lock() = None;
                    return;
                }
            }
        }
    }

    /// Starts the handshake of an incoming connection, or refuses the connection if the accept
    /// queue is full or closed.
    fn admit(&self, attempt: Incoming, identity: &Identity) {
        let incoming = self.incoming.lock();
        let Some(permit) = incoming.as_ref().and_then(|queue| queue.try_reserve().ok()) else {
            tracing::debug!(
                from = %attempt.remote_address(),
                limit = BACKLOG,
                "QUIC accept queue is full or closed; refusing connection"
            );
            return attempt.refuse();
        };
        let config = match config::server(identity) {
            Ok(config) => config,
            Err(error) => {
                tracing::error!(
                    %error,
                    "failed to build the QUIC server configuration; refusing connection"
                );
                return attempt.refuse();
            }
        };
        match attempt.accept_with(Arc::new(config)) {
            Ok(connecting) => permit.send(connecting),
            Err(error) => {
                tracing::debug!(%error, "failed to accept QUIC connection: invalid initial packet")
            }
        }
    }

    /// Waits until the listener and all links are gone, then marks the socket as closed.
    async fn wait_until_unused(&self) {
        loop {
            let Some(queue) = self.incoming.lock().clone() else { return };
            queue.closed().await;
            self.endpoint.wait_idle().await;
            let mut incoming = self.incoming.lock();
            if incoming.as_ref().is_none_or(mpsc::Sender::is_closed) {
                *incoming = None;
                return;
            }
        }
    }
}

/// The capacity of the accept queue.
const BACKLOG: usize = 1024;
