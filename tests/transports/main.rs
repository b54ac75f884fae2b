//! Transport tests: the conformance suite for every transport, followed by transport-specific
//! tests. The modules test whole nodes with the optional features for links and discovery.
//!
//! A new transport needs one test that calls [`conforms`].
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

#[cfg(all(feature = "page", feature = "store", feature = "tls"))]
mod access_table;
#[cfg(all(feature = "quic", feature = "tls"))]
mod client_certificates;
#[cfg(any(feature = "dns", feature = "lz4", feature = "tls"))]
#[path = "../common/mod.rs"]
mod common;
#[cfg(feature = "dns")]
mod dns;
#[cfg(feature = "lz4")]
mod lz4;
#[cfg(feature = "quic")]
mod quic;
#[cfg(all(feature = "quic", feature = "tls"))]
mod renewal;
#[cfg(feature = "tls")]
mod tls;

#[cfg(feature = "tls")]
use crate::common::pki;
use std::{future::Future, io, sync::Arc, time::Duration};

use tellwire::{
    address::{Address, Endpoint},
    testkit::transport::{Subject, conforms},
    transport::{InProcessNetwork, InProcessSettings, Privacy, Transport, TransportError},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[tokio::test]
async fn in_process_conforms() {
    conforms(Subject {
        transport: Arc::new(InProcessNetwork::new()),
        anywhere: endpoint("mem://node:0"),
        nobody: address("mem://Test@node:1"),
    })
    .await;
}

#[tokio::test]
async fn separate_in_process_networks_are_isolated() {
    let one = InProcessNetwork::new();
    let other = InProcessNetwork::new();
    let listen_endpoint = endpoint("mem://node:7");
    let _listener = one.listen(&listen_endpoint).await.unwrap();
    let to = address("mem://Test@node:7");
    assert!(matches!(other.dial(&to).await, Err(TransportError::Unreachable { .. })));
    assert!(other.listen(&listen_endpoint).await.is_ok());
    assert!(one.clone().dial(&to).await.is_ok());
    assert_eq!(one.privacy(), Privacy::Local);
}

#[tokio::test]
async fn in_process_refuses_dials_when_accept_queue_is_full() {
    let mut settings = InProcessSettings::default();
    settings.accept_backlog = 2.try_into().unwrap();
    let network = InProcessNetwork::with_settings(settings);
    let mut listener = network.listen(&endpoint("mem://node:7")).await.unwrap();
    let to = address("mem://Test@node:7");
    let _waiting = [network.dial(&to).await.unwrap(), network.dial(&to).await.unwrap()];
    match network.dial(&to).await {
        Err(TransportError::Unreachable { source, .. }) => {
            assert_eq!(source.kind(), io::ErrorKind::ConnectionRefused);
        }
        other => panic!("expected a refusal, got {other:?}"),
    }
    let _accepted = listener.accept().await.unwrap();
    assert!(network.dial(&to).await.is_ok());
}

#[tokio::test]
async fn in_process_unaccepted_links_close_with_their_listener() {
    let network = InProcessNetwork::new();
    let listener = network.listen(&endpoint("mem://node:7")).await.unwrap();
    let link = network.dial(&address("mem://Test@node:7")).await.unwrap();
    drop(listener);
    let (mut reader, mut writer) = link.split();
    let read = within("end of file", reader.read_u8()).await;
    assert_eq!(read.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    assert!(writer.write_all(b"anyone?").await.is_err());
}

#[tokio::test]
async fn in_process_holds_no_more_than_its_pipe_capacity() {
    let mut settings = InProcessSettings::default();
    settings.pipe_capacity = 1000.try_into().unwrap();
    let network = InProcessNetwork::with_settings(settings);
    let _listener = network.listen(&endpoint("mem://node:7")).await.unwrap();
    let link = network.dial(&address("mem://Test@node:7")).await.unwrap();
    let (_reader, mut writer) = link.split();
    let first = tokio::time::timeout(Duration::ZERO, writer.write(&[7; 2000])).await;
    assert_eq!(first.unwrap().unwrap(), 1000);
    let second = tokio::time::timeout(Duration::ZERO, writer.write(&[7; 2000])).await;
    assert!(second.is_err(), "the pipe should be full");
}

#[cfg(feature = "tcp")]
mod tcp {
    use std::sync::Arc;

    use tellwire::transport::{Privacy, TcpTransport, Transport, TransportError};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpSocket,
    };

    use super::{Subject, address, conforms, endpoint, within};

    #[tokio::test]
    async fn tcp_conforms() {
        let (_held, unused) = non_listening_socket("127.0.0.1:0").unwrap();
        conforms(subject("tcp://127.0.0.1:0", &unused)).await;
    }

    #[tokio::test]
    async fn tcp_conforms_over_ipv6() {
        // Not every machine has IPv6, and binding a socket is the only reliable check.
        let Ok((_held, unused)) = non_listening_socket("[::1]:0") else { return };
        conforms(subject("tcp://[::1]:0", &unused)).await;
    }

    #[tokio::test]
    async fn tcp_resolves_host_names_for_listening_and_dialling() {
        let transport = TcpTransport::new();
        let mut listener = transport.listen(&endpoint("tcp://localhost:0")).await.unwrap();
        let bound = listener.endpoint().clone();
        assert_eq!((bound.host(), bound.port() == 0), ("localhost", false));
        let to = bound.with_system("Test").unwrap();
        let dialled = within("dial", transport.dial(&to)).await.unwrap();
        let (_reader, mut writer) = dialled.split();
        writer.write_all(b"by name").await.unwrap();
        let (mut reader, _writer) = listener.accept().await.unwrap().split();
        let mut received = [0; 7];
        reader.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"by name");
    }

    #[tokio::test]
    async fn tcp_error_names_unresolvable_host() {
        let transport = TcpTransport::new();
        let to = address("tcp://Test@no-such-host.invalid:7");
        let dialled = within("dial", transport.dial(&to)).await.map(drop);
        let listened = within("listen", transport.listen(&to.endpoint())).await.map(drop);
        for result in [dialled, listened] {
            match result {
                Err(TransportError::Unresolvable { host, .. }) => {
                    assert_eq!(host, "no-such-host.invalid");
                }
                other => panic!("expected an unresolvable host, got {other:?}"),
            }
        }
    }

    #[tokio::test]
    async fn tcp_cannot_listen_on_an_address_of_another_machine() {
        // 203.0.113.0/24 is reserved for documentation (RFC 5737), so no machine has this address.
        let listen_endpoint = endpoint("tcp://203.0.113.1:0");
        match TcpTransport::new().listen(&listen_endpoint).await {
            Err(TransportError::Bind { endpoint, .. }) => assert_eq!(endpoint, listen_endpoint),
            other => panic!("expected a failed bind, got {other:?}"),
        }
    }

    #[test]
    fn tcp_reports_plaintext_privacy() {
        assert_eq!(TcpTransport::new().privacy(), Privacy::Plaintext);
    }

    fn subject(anywhere: &str, unused: &str) -> Subject {
        Subject {
            transport: Arc::new(TcpTransport::new()),
            anywhere: endpoint(anywhere),
            nobody: address(unused),
        }
    }

    /// Binds a port without listening, so that connections are refused and no other socket can take
    /// the port.
    fn non_listening_socket(bind_address: &str) -> std::io::Result<(TcpSocket, String)> {
        let bind_address: std::net::SocketAddr = bind_address.parse().unwrap();
        let socket =
            if bind_address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.bind(bind_address)?;
        let address = format!("tcp://Test@{}", socket.local_addr()?);
        Ok((socket, address))
    }
}

#[cfg(feature = "tls")]
mod tls_transport {
    use std::sync::Arc;

    use tellwire::transport::{Privacy, Tls, Transport};
    use tokio::net::TcpSocket;

    use super::{Subject, address, conforms, endpoint, pki::Authority};

    #[tokio::test]
    async fn tls_conforms() {
        let unused = TcpSocket::new_v4().unwrap();
        unused.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let transport = Tls::new(Authority::new("the shop").identity(&["127.0.0.1"]));
        assert_eq!(transport.privacy(), Privacy::Encrypted);
        conforms(Subject {
            transport: Arc::new(transport),
            anywhere: endpoint("tls://127.0.0.1:0"),
            nobody: address(&format!("tls://Test@{}", unused.local_addr().unwrap())),
        })
        .await;
    }
}

#[cfg(all(unix, feature = "unix"))]
mod unix {
    use std::fs::Permissions;
    use std::io::{BufRead, BufReader, Read};
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::net::UnixListener;
    use std::os::unix::process::CommandExt;
    use std::process::{Command, Stdio};
    use std::sync::Arc;

    use tellwire::transport::{Transport, TransportError, UnixSockets};

    use super::{Subject, address, conforms, endpoint};

    #[tokio::test]
    async fn unix_sockets_conform() {
        let folder = tempfile::tempdir().unwrap();
        conforms(Subject {
            transport: Arc::new(UnixSockets::new(folder.path())),
            anywhere: endpoint("unix://node:0"),
            nobody: address("unix://Test@nobody:1"),
        })
        .await;
        assert_eq!(folder.path().read_dir().unwrap().count(), 0, "socket files were left behind");
    }

    #[tokio::test]
    async fn stale_socket_file_is_replaced_but_live_one_is_not() {
        let folder = tempfile::tempdir().unwrap();
        let sockets = UnixSockets::new(folder.path());
        let listen_endpoint = endpoint("unix://node:7");
        let file = folder.path().join("node-7.sock");
        // Dropping the listener leaves the socket file behind, as a killed process would.
        drop(UnixListener::bind(&file).unwrap());
        assert!(file.exists());
        let mut listener = sockets.listen(&listen_endpoint).await.unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let taken = sockets.listen(&listen_endpoint).await.unwrap_err();
        assert!(matches!(taken, TransportError::AddressInUse { .. }), "{taken}");
        let to = address("unix://Test@node:7");
        let (_accepted, dialled) = tokio::join!(listener.accept(), sockets.dial(&to));
        assert_eq!(dialled.unwrap().remote(), format!("process {}", std::process::id()));
        std::fs::write(folder.path().join("node-8.sock"), "no socket").unwrap();
        let taken = sockets.listen(&endpoint("unix://node:8")).await.unwrap_err();
        assert!(matches!(taken, TransportError::AddressInUse { .. }), "{taken}");
    }

    #[tokio::test]
    async fn socket_of_another_user_in_shared_directory_receives_nothing() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::set_permissions(&folder, Permissions::from_mode(0o1777)).unwrap();
        // Copy the test binary to a directory that the other user can access.
        let program = folder.path().join("program");
        std::fs::copy(std::env::current_exe().unwrap(), &program).unwrap();
        let mut command = Command::new(program);
        command.args(["--ignored", "--exact", "unix::other_user", "--nocapture"]);
        command
            .env(SOCKET_PATH_VAR, folder.path().join("node-7.sock"))
            .uid(NOBODY_UID)
            .gid(NOBODY_UID);
        // Only root can start a process as another user. Skip the test otherwise.
        let Ok(mut other) = command.stdout(Stdio::piped()).spawn() else { return };
        let mut lines = BufReader::new(other.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert!(lines.any(|line| line.ends_with("listening")));
        let dialled = UnixSockets::new(folder.path()).dial(&address("unix://Test@node:7")).await;
        let error = match dialled.unwrap_err() {
            TransportError::Unreachable { source, .. } => source.to_string(),
            other => panic!("{other}"),
        };
        assert!(error.contains("belongs to user 65534"), "{error}");
        assert!(lines.any(|line| line == "heard 0 bytes"));
        assert!(other.wait().unwrap().success());
    }

    /// Runs in a child process as another user. Binds the socket path of a node, and prints the
    /// number of bytes received.
    #[test]
    #[ignore = "runs in a child process started by another test"]
    #[expect(clippy::print_stdout, reason = "the parent test reads this output")]
    fn other_user() {
        let Some(path) = std::env::var_os(SOCKET_PATH_VAR) else { return };
        let listener = UnixListener::bind(&path).unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o777)).unwrap();
        println!("listening");
        let mut received = Vec::new();
        listener.accept().unwrap().0.read_to_end(&mut received).unwrap();
        println!("heard {} bytes", received.len());
    }

    /// The environment variable with the socket path that the other user binds.
    const SOCKET_PATH_VAR: &str = "TELLWIRE_TAKEN_SOCKET";
    const NOBODY_UID: u32 = 65534;
}

#[cfg(feature = "quic")]
mod quic_transport {
    use std::{net::UdpSocket, sync::Arc};

    use tellwire::transport::{Privacy, Quic, Transport};

    use super::{Subject, address, conforms, endpoint, pki::Authority};

    #[tokio::test]
    async fn quic_conforms() {
        // This socket receives datagrams and never answers.
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let transport = Quic::new(Authority::new("the shop").identity(&["127.0.0.1"]));
        assert_eq!(transport.privacy(), Privacy::Encrypted);
        conforms(Subject {
            transport: Arc::new(transport),
            anywhere: endpoint("quic://127.0.0.1:0"),
            nobody: address(&format!("quic://Test@{}", silent.local_addr().unwrap())),
        })
        .await;
    }
}

async fn within<T>(description: &str, work: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TIMEOUT, work).await {
        Ok(value) => value,
        Err(_) => panic!("{description}: took longer than {TIMEOUT:?}"),
    }
}

fn endpoint(text: &str) -> Endpoint {
    text.parse().unwrap()
}

fn address(text: &str) -> Address {
    text.parse().unwrap()
}

const TIMEOUT: Duration = Duration::from_secs(20);
