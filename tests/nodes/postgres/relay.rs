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
pub(super) enum Fault {
    /// The server executes the call, but the connection closes and the response is lost.
    LostAnswer,
    /// The connection breaks while the server is executing the call.
    BrokenSoon,
    /// The server executes the call, and the connection then stays open but silent.
    Silence,
    /// The store's connection breaks, and the call is delayed until [`Relay::let_arrive`].
    Late,
    /// The call commits, and a pooler then ends the session with these error fields.
    Ended(&'static str),
}

/// A proxy that forwards traffic between a store and its server.
pub(super) struct Relay {
    url: String,
    fault: Arc<Mutex<Option<Fault>>>,
    passed: Arc<Passed>,
}

/// The traffic counters and settings shared by all connections of a relay.
#[derive(Default)]
struct Passed {
    /// The number of write calls.
    calls: AtomicUsize,
    /// The number of bytes forwarded from the server.
    said: AtomicUsize,
    is_closed: AtomicBool,
    /// Whether throughput is limited to 200 kB/s in both directions.
    is_slow: AtomicBool,
    /// The call delayed by `Fault::Late`, and its server connection.
    late: Mutex<Option<(Vec<u8>, UnixStream)>>,
}

impl Passed {
    async fn take_time(&self, bytes: usize) {
        if self.is_slow.load(Ordering::Relaxed) {
            tokio::time::sleep(Duration::from_micros(5 * bytes as u64)).await;
        }
    }
}

impl Relay {
    /// Starts a relay to the server's Unix `socket`. The database name is taken from `url`.
    pub(super) async fn start(socket: PathBuf, url: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let fault = Arc::<Mutex<Option<Fault>>>::default();
        let passed = Arc::<Passed>::default();
        let of_all = (Arc::clone(&fault), Arc::clone(&passed));
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                if of_all.1.is_closed.load(Ordering::Relaxed) {
                    continue;
                }
                let Ok(server) = UnixStream::connect(&socket).await else { continue };
                tokio::spawn(pass(client, server, of_all.clone()));
            }
        });
        let database = url.rsplit('/').next().unwrap();
        Self { url: format!("postgres://postgres@{at}/{database}"), fault, passed }
    }

    pub(super) fn url(&self) -> &str {
        &self.url
    }

    pub(super) fn calls(&self) -> usize {
        self.passed.calls.load(Ordering::Relaxed)
    }

    pub(super) fn said(&self) -> usize {
        self.passed.said.load(Ordering::Relaxed)
    }

    /// Delivers the delayed call, and waits until the server has processed the call.
    pub(super) async fn let_arrive(&self) {
        let (call, mut server) = self.passed.late.lock().unwrap().take().unwrap();
        server.write_all(&call).await.unwrap();
        server.shutdown().await.unwrap();
        server.read_to_end(&mut Vec::new()).await.unwrap();
    }

    /// Closes or reopens the relay. A closed relay refuses new connections, and ends each open
    /// connection at its next call.
    pub(super) fn set_closed(&self, is_closed: bool) {
        self.passed.is_closed.store(is_closed, Ordering::Relaxed);
    }

    pub(super) fn slow_down(&self) {
        self.passed.is_slow.store(true, Ordering::Relaxed);
    }

    pub(super) fn next(&self, fault: Fault) {
        *self.fault.lock().unwrap() = Some(fault);
    }
}

async fn pass(
    mut client: TcpStream,
    mut server: UnixStream,
    (next, passed): (Arc<Mutex<Option<Fault>>>, Arc<Passed>),
) {
    let (mut asked, mut said) = (vec![0; 1 << 16], vec![0; 1 << 16]);
    let mut fault = None;
    loop {
        tokio::select! {
            read = client.read(&mut asked) => {
                let Ok(count @ 1..) = read else { return };
                let asked = &asked[..count];
                if asked.windows(8).any(|part| part == b"write_2(") {
                    fault = next.lock().unwrap().take();
                    passed.calls.fetch_add(1, Ordering::Relaxed);
                }
                if fault == Some(Fault::Late) {
                    *passed.late.lock().unwrap() = Some((asked.to_vec(), server));
                    return;
                }
                if passed.is_closed.load(Ordering::Relaxed) {
                    return;
                }
                passed.take_time(count).await;
                if server.write_all(asked).await.is_err() {
                    return;
                }
                if fault == Some(Fault::BrokenSoon) {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    return;
                }
            }
            read = server.read(&mut said) => {
                let Ok(count @ 1..) = read else { return };
                match fault {
                    Some(Fault::Silence) => std::future::pending().await,
                    Some(Fault::Ended(fields)) => {
                        let length = u32::try_from(fields.len() + 4).unwrap().to_be_bytes();
                        let error = [b"E", &length[..], fields.as_bytes()].concat();
                        return drop(client.write_all(&error).await);
                    }
                    Some(_) => return,
                    None => {}
                }
                passed.take_time(count).await;
                passed.said.fetch_add(count, Ordering::Relaxed);
                if client.write_all(&said[..count]).await.is_err() {
                    return;
                }
            }
        }
    }
}
