//! Conformance tests for custom transports.
//!
//! ```
//! use std::sync::Arc;
//! use tellwire::testkit::transport::{Subject, conforms};
//! use tellwire::transport::InProcessNetwork;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! conforms(Subject {
//!     transport: Arc::new(InProcessNetwork::new()),
//!     anywhere: "mem://node:0".parse()?,
//!     nobody: "mem://Test@node:1".parse()?,
//! })
//! .await;
//! # Ok(())
//! # }
//! ```
#![expect(
    clippy::unwrap_used,
    reason = "a transport that fails a check fails the test by panicking"
)]

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::JoinSet;

use crate::address::{Address, Endpoint};
use crate::transport::{Link, Listener, Transport, TransportError};

/// The transport under test, and the addresses that the checks need.
#[derive(Debug, Clone)]
pub struct Subject {
    /// The transport.
    pub transport: Arc<dyn Transport>,
    /// An endpoint with port 0 on which the transport can listen.
    pub anywhere: Endpoint,
    /// An address that has no listener during the checks.
    pub nobody: Address,
}

/// Runs all conformance checks, with a timeout of 60 s per check.
///
/// # Panics
/// Panics if a check fails or times out. The message of a timeout names the check.
pub async fn conforms(subject: Subject) {
    let subject = &subject;
    with_timeout("bytes", transfers_bytes_in_order_in_both_directions(subject)).await;
    with_timeout("end", dropped_link_delivers_all_bytes_before_eof(subject)).await;
    with_timeout("half", half_close_leaves_other_direction_open(subject)).await;
    with_timeout("write", write_to_dropped_link_fails(subject)).await;
    with_timeout("slow", slow_reader_applies_backpressure(subject)).await;
    with_timeout("port 0", port_zero_binds_distinct_ports(subject)).await;
    with_timeout("in use", bound_address_reports_address_in_use(subject)).await;
    with_timeout("no listener", dial_without_listener_is_unreachable(subject)).await;
    with_timeout("scheme", wrong_scheme_is_rejected(subject)).await;
    with_timeout("disconnect", accept_survives_immediate_disconnects(subject)).await;
    with_timeout("cancel", accept_is_cancel_safe(subject)).await;
    with_timeout("rebind", dropped_listener_releases_address(subject)).await;
    with_timeout("many", supports_fifty_concurrent_links(subject)).await;
}

async fn transfers_bytes_in_order_in_both_directions(subject: &Subject) {
    let (near, far) = pair(subject).await;
    let (mut near_in, mut near_out) = near.split();
    let (mut far_in, mut far_out) = far.split();
    let up = random_bytes(1 << 20, 1);
    let down = random_bytes(1 << 20, 2);
    tokio::join!(
        write_in_odd_chunks(&mut near_out, &up),
        write_in_odd_chunks(&mut far_out, &down),
        expect_bytes(&mut near_in, &down),
        expect_bytes(&mut far_in, &up),
    );
}

async fn dropped_link_delivers_all_bytes_before_eof(subject: &Subject) {
    let ((near_in, mut near_out), (mut far_in, _far_out)) = open(subject).await;
    let sent = random_bytes(10_000, 3);
    near_out.write_all(&sent).await.unwrap();
    near_out.flush().await.unwrap();
    drop((near_in, near_out));
    let mut received = Vec::new();
    far_in.read_to_end(&mut received).await.unwrap();
    assert!(received == sent, "received {} of {} bytes", received.len(), sent.len());
}

async fn half_close_leaves_other_direction_open(subject: &Subject) {
    let ((mut near_in, mut near_out), (mut far_in, mut far_out)) = open(subject).await;
    near_out.write_all(b"last words").await.unwrap();
    near_out.shutdown().await.unwrap();
    let mut received = Vec::new();
    far_in.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, b"last words");
    far_out.write_all(b"understood").await.unwrap();
    expect_bytes(&mut near_in, b"understood").await;
}

async fn write_to_dropped_link_fails(subject: &Subject) {
    let (near, far) = pair(subject).await;
    drop(far);
    let (_near_in, mut near_out) = near.split();
    let chunk = random_bytes(64 * 1024, 4);
    // A write to a full pipe must also fail. If the write hangs, the check's timeout fails the
    // test.
    while near_out.write_all(&chunk).await.is_ok() {}
}

async fn slow_reader_applies_backpressure(subject: &Subject) {
    let ((_near_in, mut near_out), (mut far_in, _far_out)) = open(subject).await;
    let chunk = random_bytes(64 * 1024, 5);
    let mut accepted = 0;
    while let Some(written) = try_write(&mut near_out, &chunk).await {
        accepted += written;
        assert!(accepted < 64 << 20, "the transport buffers written data without bound");
    }
    // A transport with its own buffer, such as TLS, can only flush while the peer reads.
    let write_more = async {
        near_out.write_all(b"room again").await?;
        near_out.flush().await
    };
    let mut drained = vec![0; accepted];
    let read_all = async {
        far_in.read_exact(&mut drained).await.unwrap();
        expect_bytes(&mut far_in, b"room again").await;
    };
    let ((), written) = tokio::join!(read_all, write_more);
    written.unwrap();
}

async fn port_zero_binds_distinct_ports(subject: &Subject) {
    let first = listen(subject).await;
    let second = listen(subject).await;
    assert_ne!(first.endpoint().port(), 0);
    assert_ne!(second.endpoint().port(), 0);
    assert_ne!(first.endpoint(), second.endpoint());
    assert_eq!(first.endpoint().with_port(0), subject.anywhere);
}

async fn bound_address_reports_address_in_use(subject: &Subject) {
    let mut first = listen(subject).await;
    let taken = first.endpoint().clone();
    match subject.transport.listen(&taken).await {
        Err(TransportError::AddressInUse { endpoint }) => assert_eq!(endpoint, taken),
        other => panic!("expected `AddressInUse`, got {other:?}"),
    }
    let (dialled, accepted) = tokio::join!(dial(subject, &taken), first.accept());
    drop((dialled, accepted.unwrap()));
}

/// A transport that cannot detect the missing listener immediately may time out, or fail at the
/// first read.
async fn dial_without_listener_is_unreachable(subject: &Subject) {
    match subject.transport.dial(&subject.nobody).await {
        Err(TransportError::Unreachable { endpoint, source }) => {
            assert_eq!(endpoint, subject.nobody.endpoint());
            let is_expected =
                |kind| matches!(kind, io::ErrorKind::ConnectionRefused | io::ErrorKind::TimedOut);
            assert!(is_expected(source.kind()), "{source:?}");
        }
        Ok(link) => {
            let (mut reader, _writer) = link.split();
            let read = reader.read_u8().await;
            assert!(
                read.is_err(),
                "expected a read error on a link to an address without a listener, got {read:?}"
            );
        }
        other => panic!("expected `Unreachable`, got {other:?}"),
    }
}

async fn wrong_scheme_is_rejected(subject: &Subject) {
    let scheme = subject.transport.scheme();
    assert_eq!(scheme, subject.anywhere.scheme());
    let listened = subject.transport.listen(&endpoint("pigeon://node:7")).await;
    let dialled = subject.transport.dial(&address("pigeon://Test@node:7")).await;
    for error in [listened.unwrap_err(), dialled.unwrap_err()] {
        match error {
            TransportError::WrongScheme { expected, found } => {
                assert_eq!((expected, found.as_str()), (scheme, "pigeon"));
            }
            other => panic!("expected `WrongScheme`, got {other:?}"),
        }
    }
}

async fn accept_survives_immediate_disconnects(subject: &Subject) {
    let mut listener = listen(subject).await;
    let bound = listener.endpoint().clone();
    for _ in 0..3 {
        drop(dial(subject, &bound).await);
    }
    let mut client = dial(subject, &bound).await.split();
    let accepting = async {
        loop {
            let (mut reader, _writer) = listener.accept().await.unwrap().split();
            if let Ok(byte) = reader.read_u8().await {
                return byte;
            }
        }
    };
    let (written, byte) = tokio::join!(client.1.write_all(b"!"), accepting);
    written.unwrap();
    assert_eq!(byte, b'!');
}

async fn accept_is_cancel_safe(subject: &Subject) {
    let mut listener = listen(subject).await;
    let bound = listener.endpoint().clone();
    tokio::select! {
        biased; // poll the accept future before dropping the future
        // An unrelated client may still be dialing the previous owner of the port.
        unrelated = listener.accept() => drop(unrelated),
        () = std::future::ready(()) => {}
    }
    let (_reader, mut writer) = dial(subject, &bound).await.split();
    let accepting = async {
        let (mut reader, _writer) = listener.accept().await.unwrap().split();
        expect_bytes(&mut reader, b"still here").await;
    };
    let (written, ()) = tokio::join!(writer.write_all(b"still here"), accepting);
    written.unwrap();
}

async fn dropped_listener_releases_address(subject: &Subject) {
    // Another process may bind the released port, so a single success in several rounds suffices.
    for _ in 0..5 {
        let mut listener = listen(subject).await;
        let bound = listener.endpoint().clone();
        let _dialled = dial(subject, &bound).await;
        // The acceptor closes first, so with TCP the listener's port remains in `TIME_WAIT`.
        drop(listener.accept().await.unwrap());
        drop(listener);
        match subject.transport.listen(&bound).await {
            Ok(mut rebound) => {
                assert_eq!(rebound.endpoint(), &bound);
                let (_dialled, accepted) = tokio::join!(dial(subject, &bound), rebound.accept());
                accepted.unwrap();
                return;
            }
            Err(TransportError::AddressInUse { .. }) => {}
            Err(other) => panic!("failed to listen on the released address: {other:?}"),
        }
    }
    panic!("the dropped listener did not release its address");
}

async fn supports_fifty_concurrent_links(subject: &Subject) {
    let mut listener = listen(subject).await;
    let bound = listener.endpoint().clone();
    let mut clients = JoinSet::new();
    for number in 0..50 {
        let dialling = dial_from(Arc::clone(&subject.transport), bound.clone());
        clients.spawn(async move { expect_echo(dialling.await, number).await });
    }
    // Keep all links open until the last link is accepted.
    let mut links = Vec::new();
    while links.len() < 50 {
        links.push(listener.accept().await.unwrap());
    }
    let mut servers = JoinSet::new();
    for link in links {
        servers.spawn(echo(link));
    }
    while let Some(client) = clients.join_next().await {
        client.unwrap();
    }
    while let Some(server) = servers.join_next().await {
        server.unwrap();
    }
}

async fn with_timeout<T>(check: &str, work: impl Future<Output = T>) -> T {
    match tokio::time::timeout(CHECK_TIMEOUT, work).await {
        Ok(value) => value,
        Err(_) => panic!("check `{check}` timed out after {CHECK_TIMEOUT:?}"),
    }
}

async fn listen(subject: &Subject) -> Box<dyn Listener> {
    subject.transport.listen(&subject.anywhere).await.unwrap()
}

async fn dial(subject: &Subject, to: &Endpoint) -> Link {
    dial_from(Arc::clone(&subject.transport), to.clone()).await
}

async fn dial_from(transport: Arc<dyn Transport>, to: Endpoint) -> Link {
    transport.dial(&to.with_system("Test").unwrap()).await.unwrap()
}

/// Returns both ends of a new link: the dialer's end, then the acceptor's end.
async fn pair(subject: &Subject) -> (Link, Link) {
    let mut listener = listen(subject).await;
    let bound = listener.endpoint().clone();
    let (near, far) = tokio::join!(dial(subject, &bound), listener.accept());
    (near, far.unwrap())
}

/// Returns both ends of a link that has already carried data. A transport may defer its handshake
/// until first use, and does not behave like a pipe before then.
async fn open(subject: &Subject) -> (Halves, Halves) {
    let (near, far) = pair(subject).await;
    let mut near = near.split();
    let mut far = far.split();
    let (written, ()) = tokio::join!(near.1.write_all(b"open"), expect_bytes(&mut far.0, b"open"));
    written.unwrap();
    (near, far)
}

type Halves = (Box<dyn AsyncRead + Send + Unpin>, Box<dyn AsyncWrite + Send + Unpin>);

async fn expect_echo(link: Link, number: u8) {
    let (mut reader, mut writer) = link.split();
    let sent = random_bytes(1000, number);
    writer.write_all(&sent).await.unwrap();
    writer.shutdown().await.unwrap();
    expect_bytes(&mut reader, &sent).await;
}

async fn echo(link: Link) {
    let (mut reader, mut writer) = link.split();
    tokio::io::copy(&mut reader, &mut writer).await.unwrap();
}

async fn write_in_odd_chunks(writer: &mut (impl AsyncWrite + Unpin), mut bytes: &[u8]) {
    for size in [1, 7, 1021, 4093, 65_537].into_iter().cycle() {
        let (chunk, rest) = bytes.split_at(size.min(bytes.len()));
        writer.write_all(chunk).await.unwrap();
        bytes = rest;
        if bytes.is_empty() {
            break;
        }
    }
    writer.flush().await.unwrap();
}

async fn expect_bytes(reader: &mut (impl AsyncRead + Unpin), expected: &[u8]) {
    let mut received = vec![0; expected.len()];
    reader.read_exact(&mut received).await.unwrap();
    let mismatch = received.iter().zip(expected).position(|(got, want)| got != want);
    assert_eq!(mismatch, None, "offset of the first mismatched byte");
}

/// Writes as many bytes as possible without waiting. Returns `None` if the write would block.
async fn try_write(writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Option<usize> {
    // Unconstrained, because an exhausted cooperative scheduling budget is indistinguishable from a
    // full pipe.
    let attempt = std::future::poll_fn(|cx| {
        std::task::Poll::Ready(match Pin::new(&mut *writer).poll_write(cx, bytes) {
            std::task::Poll::Ready(written) => Some(written.unwrap()),
            std::task::Poll::Pending => None,
        })
    });
    tokio::task::unconstrained(attempt).await
}

/// Returns pseudorandom bytes with a long period, so that a lost or repeated chunk is detected.
fn random_bytes(len: usize, seed: u8) -> Vec<u8> {
    let mut generator = byte_generator(u64::from(seed));
    (0..len).map(|_| generator()).collect()
}

/// Returns a 64-bit linear congruential generator (Knuth's MMIX constants) that yields its top
/// byte.
fn byte_generator(mut state: u64) -> impl FnMut() -> u8 {
    move || {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        state.to_be_bytes()[0]
    }
}

fn endpoint(text: &str) -> Endpoint {
    text.parse().unwrap()
}

fn address(text: &str) -> Address {
    text.parse().unwrap()
}

/// The timeout of each check. Generous, because the machine may be busy.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
