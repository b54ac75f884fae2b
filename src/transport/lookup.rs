//! Host name resolution through the system resolver.
//!
//! Each lookup runs on a dedicated thread. tokio would use its blocking pool, which the runtime
//! waits for at shutdown, so an unresponsive DNS server could delay the program's exit by half a
//! minute.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::thread;

use tokio::sync::{Semaphore, oneshot};

/// Resolves `host` to socket addresses with the given port.
pub(crate) async fn lookup_host(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let host = host.to_owned();
    run_detached(move || Ok((host.as_str(), port).to_socket_addrs()?.collect())).await
}

/// Runs a blocking function on a detached thread, which does not delay runtime shutdown.
async fn run_detached<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    static PERMITS: Semaphore = Semaphore::const_new(MAX_CONCURRENT_LOOKUPS);
    let permit = PERMITS.acquire().await.map_err(io::Error::other)?;
    let (sender, receiver) = oneshot::channel();
    thread::Builder::new().name("tellwire-names".to_owned()).spawn(move || {
        // Sending fails only if the caller is no longer waiting.
        drop(sender.send(work()));
        drop(permit);
    })?;
    receiver.await.map_err(io::Error::other)?
}

/// The maximum number of concurrent lookups. Further lookups wait.
const MAX_CONCURRENT_LOOKUPS: usize = 64;

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn pending_lookup_does_not_block_runtime_shutdown() {
        let (started_tx, started_rx) = mpsc::channel();
        let (response_tx, response_rx) = mpsc::channel::<()>();
        let runtime = tokio::runtime::Builder::new_multi_thread().build().unwrap();
        runtime.spawn(run_detached(move || {
            started_tx.send(()).unwrap();
            response_rx.recv().map_err(io::Error::other)
        }));
        started_rx.recv().unwrap();
        drop(runtime);
        // The lookup thread is still waiting after the runtime has shut down.
        response_tx.send(()).unwrap();
    }

    #[tokio::test]
    async fn resolves_host_names_and_ip_literals() {
        let addresses = lookup_host("localhost", 7).await.unwrap();
        assert!(
            addresses.iter().all(|address| address.ip().is_loopback() && address.port() == 7)
                && !addresses.is_empty()
        );
        assert_eq!(lookup_host("::1", 7).await.unwrap(), ["[::1]:7".parse().unwrap()]);
    }
}
