//! Loopback ports that belong to a single test, even while nothing listens on them.
//!
//! When a listener on port 0 closes, the operating system may give its port to any other socket. A
//! restart at the same address then fails, or a dial of the stopped node reaches another test.
//!
//! Reserved ports lie below the ephemeral range, so the operating system never assigns them. Tests
//! exclude each other with a lock per port, which is a UDP socket on a second port. The lock works
//! across processes, and is released even if its process is killed. Nothing is bound to the
//! reserved port itself, so the port suits any server, over TCP or UDP.

use std::cell::RefCell;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::ops::Range;

use tokio::net::TcpSocket;

/// Reserves a TCP and UDP port on `127.0.0.1` until the calling thread ends. The test harness runs
/// each test on a thread of its own.
///
/// # Panics
/// Panics if no port is available.
#[must_use]
pub fn reserve_port() -> u16 {
    // A random start makes it unlikely that a port is reused right after its release.
    let first = fastrand::u16(PORTS);
    for port in (first..PORTS.end).chain(PORTS.start..first) {
        if let Ok(lock) = try_lock(port) {
            LOCKS.with_borrow_mut(|locks| locks.push(lock));
            return port;
        }
    }
    panic!("failed to reserve a port in {PORTS:?}; check the limit on open files");
}

/// Reserves a port like [`reserve_port`], and returns the endpoint `scheme://127.0.0.1:port`.
///
/// # Panics
/// Panics if no port is available.
#[must_use]
pub fn reserve_endpoint(scheme: &str) -> String {
    format!("{scheme}://127.0.0.1:{}", reserve_port())
}

/// Returns the lock of a port. Fails if the port is reserved or in use.
fn try_lock(port: u16) -> io::Result<UdpSocket> {
    let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, port - LOCK_OFFSET))?;
    // Other programs do not take the lock, so check that the port can be bound.
    UdpSocket::bind((Ipv4Addr::LOCALHOST, port))?;
    let probe = TcpSocket::new_v4()?;
    // As for a node's listener, connections in `TIME_WAIT` are no obstacle.
    #[cfg(unix)]
    probe.set_reuseaddr(true)?;
    probe.bind((Ipv4Addr::LOCALHOST, port).into())?;
    Ok(lock)
}

thread_local! {
    /// The locks of the ports that this thread has reserved.
    static LOCKS: RefCell<Vec<UdpSocket>> = const { RefCell::new(Vec::new()) };
}

/// The ports to reserve. By default, ephemeral ports start at 32768 on Linux, and at 49152 on macOS
/// and Windows. `python/tests/conftest.py` uses the same ports and locks.
const PORTS: Range<u16> = 26_000..32_000;
/// The distance from a port down to its lock, which keeps the locks outside [`PORTS`].
const LOCK_OFFSET: u16 = PORTS.end - PORTS.start;

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn reserved_port_stays_locked_while_nothing_listens() {
        let port = reserve_port();
        let refused = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        assert_eq!(try_lock(port).unwrap_err().kind(), io::ErrorKind::AddrInUse);

        drop(TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap());
        assert_eq!(try_lock(port).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn port_with_listener_is_not_reserved() {
        let port = reserve_port();
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        LOCKS.with_borrow_mut(Vec::clear);
        assert_eq!(try_lock(port).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
