//! A relay that adds 1 ms to each round trip to PostgreSQL, without limiting the throughput.
//!
//! The relay uses threads, because tokio's timers would round the delay up to as much as 2 ms.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use tellwire::testkit::Postgres;
use tempfile::TempDir;
use tokio::net::UnixListener;
use tokio::task::JoinHandle;

use crate::common::BoxError;

/// A Unix socket that forwards to the server. The threads of a connection end when it closes.
pub(crate) struct Relay {
    directory: TempDir,
    acceptor: JoinHandle<io::Result<()>>,
}

/// Bytes from the client, and the time at which the server may receive them.
struct Chunk {
    due: Instant,
    bytes: Vec<u8>,
}

impl Relay {
    pub(crate) fn start(server: &Postgres) -> io::Result<Self> {
        let directory = tempfile::tempdir()?;
        let listener = UnixListener::bind(directory.path().join(".s.PGSQL.5432"))?;
        Ok(Self { directory, acceptor: tokio::spawn(accept(listener, server.socket())) })
    }

    /// Returns the URL that reaches the database at `url` through the relay.
    pub(crate) fn url(&self, url: &str) -> Result<String, BoxError> {
        let (_, database) = url.rsplit_once('/').ok_or("the URL has no database")?;
        let directory = self.directory.path().to_string_lossy().replace('/', "%2F");
        Ok(format!("postgres://postgres@{directory}:5432/{database}"))
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.acceptor.abort();
    }
}

async fn accept(listener: UnixListener, socket: PathBuf) -> io::Result<()> {
    loop {
        let client = listener.accept().await?.0.into_std()?;
        client.set_nonblocking(false)?;
        let server = UnixStream::connect(&socket)?;
        let mut from_server = server.try_clone()?;
        let mut to_client = client.try_clone()?;
        let (sender, receiver) = sync_channel(MAX_CHUNKS);
        thread::spawn(move || read_requests(client, &sender));
        thread::spawn(move || write_requests(server, receiver));
        thread::spawn(move || {
            io::copy(&mut from_server, &mut to_client)?;
            to_client.shutdown(Shutdown::Write)
        });
    }
}

fn read_requests(mut client: UnixStream, chunks: &SyncSender<Chunk>) -> Result<(), BoxError> {
    let mut buffer = vec![0; 64 << 10];
    while let length @ 1.. = client.read(&mut buffer)? {
        chunks.send(Chunk { due: Instant::now() + LATENCY, bytes: buffer[..length].to_vec() })?;
    }
    Ok(())
}

fn write_requests(mut server: UnixStream, chunks: Receiver<Chunk>) -> io::Result<()> {
    for Chunk { due, bytes } in chunks {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        server.write_all(&bytes)?;
    }
    server.shutdown(Shutdown::Write)
}

const LATENCY: Duration = Duration::from_millis(1);
/// The number of delayed chunks per connection.
const MAX_CHUNKS: usize = 1_024;
