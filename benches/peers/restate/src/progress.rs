//! Reports the number of fired timers on a separate port, so that polling invokes no handler.

use std::io::Write;
use std::net::TcpListener;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::Result;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

static FIRED: AtomicUsize = AtomicUsize::new(0);

/// Counts one fired timer.
pub fn record() {
    FIRED.fetch_add(1, Ordering::Relaxed);
}

/// Writes the count to every connection to `address`, until the process exits.
pub fn serve(address: &str) -> Result<()> {
    let listener = TcpListener::bind(address)?;
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            if let Err(error) = write!(stream, "{}", FIRED.load(Ordering::Relaxed)) {
                eprintln!("cannot report the progress: {error}");
            }
        }
    });
    Ok(())
}

/// Returns the count of the process that serves `address`.
pub async fn fetch(address: &str) -> Result<usize> {
    let mut text = String::new();
    TcpStream::connect(address).await?.read_to_string(&mut text).await?;
    Ok(text.parse()?)
}
