//! A fault-injecting proxy between a store and the PostgreSQL server.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixStream};

/// A fault to inject into the next write call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The server executes the call, but the connection closes and the response is lost.
    LostResponse,
    /// The connection breaks while the server is executing the call.
    BrokenDuringCall,
    /// The server executes the call, and the connection then stays open but silent.
    Silence,
    /// The store's connection breaks, and the call is delayed until [`Relay::deliver_delayed`].
    Delayed,
    /// The call commits, and a pooler then ends the session with these error fields.
    SessionError(&'static str),
}

/// A proxy that forwards traffic between a store and its server.
pub(crate) struct Relay {
    url: String,
    shared: Arc<Shared>,
}

/// The traffic counters and settings shared by all connections of a relay.
#[derive(Default)]
struct Shared {
    /// The fault to inject into the next write call.
    next_fault: Mutex<Option<Fault>>,
    /// The number of write calls.
    calls: AtomicUsize,
    /// The number of bytes forwarded from the server.
    bytes_from_server: AtomicUsize,
    is_closed: AtomicBool,
    /// The number of calls of [`Relay::hang_open_connections`].
    hangs: AtomicUsize,
    /// Whether throughput is limited to 200 kB/s in both directions.
    is_slow: AtomicBool,
    /// The call delayed by `Fault::Delayed`, and its server connection.
    delayed: Mutex<Option<(Vec<u8>, UnixStream)>>,
}

impl Shared {
    async fn throttle(&self, bytes: usize) {
        if self.is_slow.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_micros(5 * bytes as u64)).await;
        }
    }
}

impl Relay {
    /// Starts a relay to the server's Unix `socket`. The database name is taken from `url`.
    pub(crate) async fn start(socket: PathBuf, url: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Arc::<Shared>::default();
        let state = Arc::clone(&shared);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                if state.is_closed.load(Ordering::Relaxed) {
                    continue;
                }
                let Ok(server) = UnixStream::connect(&socket).await else { continue };
                tokio::spawn(forward(client, server, Arc::clone(&state)));
            }
        });
        let database = url.rsplit('/').next().unwrap();
        Self { url: format!("postgres://postgres@{address}/{database}"), shared }
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn calls(&self) -> usize {
        self.shared.calls.load(Ordering::Relaxed)
    }

    pub(crate) fn bytes_from_server(&self) -> usize {
        self.shared.bytes_from_server.load(Ordering::Relaxed)
    }

    /// Delivers the delayed call, and waits until the server has processed the call.
    pub(crate) async fn deliver_delayed(&self) {
        let (call, mut server) = self.shared.delayed.lock().unwrap().take().unwrap();
        server.write_all(&call).await.unwrap();
        server.shutdown().await.unwrap();
        server.read_to_end(&mut Vec::new()).await.unwrap();
    }

    /// Closes or reopens the relay. A closed relay refuses new connections, and ends each open
    /// connection at its next call.
    pub(crate) fn set_closed(&self, is_closed: bool) {
        self.shared.is_closed.store(is_closed, Ordering::Relaxed);
    }

    /// Makes the open connections ignore all further requests. New connections work.
    pub(crate) fn hang_open_connections(&self) {
        self.shared.hangs.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn slow_down(&self) {
        self.shared.is_slow.store(true, Ordering::Relaxed);
    }

    pub(crate) fn inject(&self, fault: Fault) {
        *self.shared.next_fault.lock().unwrap() = Some(fault);
    }
}

async fn forward(mut client: TcpStream, mut server: UnixStream, shared: Arc<Shared>) {
    let mut request = vec![0; 1 << 16];
    let mut response = vec![0; 1 << 16];
    let mut fault = None;
    let hangs = shared.hangs.load(Ordering::Relaxed);
    loop {
        tokio::select! {
            read = client.read(&mut request) => {
                let Ok(count @ 1..) = read else { return };
                if shared.hangs.load(Ordering::Relaxed) != hangs {
                    continue;
                }
                let request = &request[..count];
                if request.windows(22).any(|part| part == b"SELECT tellwire.write_") {
                    fault = shared.next_fault.lock().unwrap().take();
                    shared.calls.fetch_add(1, Ordering::Relaxed);
                }
                if fault == Some(Fault::Delayed) {
                    *shared.delayed.lock().unwrap() = Some((request.to_vec(), server));
                    return;
                }
                if shared.is_closed.load(Ordering::Relaxed) {
                    return;
                }
                shared.throttle(count).await;
                if server.write_all(request).await.is_err() {
                    return;
                }
                if fault == Some(Fault::BrokenDuringCall) {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    return;
                }
            }
            read = server.read(&mut response) => {
                let Ok(count @ 1..) = read else { return };
                match fault {
                    Some(Fault::Silence) => std::future::pending().await,
                    Some(Fault::SessionError(fields)) => {
                        let length = u32::try_from(fields.len() + 4).unwrap().to_be_bytes();
                        let error = [b"E", &length[..], fields.as_bytes()].concat();
                        return drop(client.write_all(&error).await);
                    }
                    Some(_) => return,
                    None => {}
                }
                shared.throttle(count).await;
                shared.bytes_from_server.fetch_add(count, Ordering::Relaxed);
                if client.write_all(&response[..count]).await.is_err() {
                    return;
                }
            }
        }
    }
}
