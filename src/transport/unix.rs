//! Unix domain socket transport, for links between processes on the same machine (scheme `unix`).
//!
//! File permissions keep other users out, and no traffic reaches the network. Each node has a
//! socket file in a shared directory: the file for `unix://web:1` is `web-1.sock`.
//!
//! In a world-writable directory such as `/tmp`, another user could create a socket under a node's
//! name first. The dialing node therefore checks the owner of the listening process before sending
//! any data.
//!
//! ```no_run
//! # async fn start() -> Result<(), Box<dyn std::error::Error>> {
//! use tellwire::Node;
//! use tellwire::transport::UnixSockets;
//!
//! let node = Node::builder("Shop")
//!     .listen("unix://web:1")
//!     .transport(UnixSockets::new("/run/shop"))
//!     .start()
//!     .await?;
//! # Ok(()) }
//! ```

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::UnixStream as Blocking;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use tokio::net::unix::UCred;
use tokio::net::{UnixListener, UnixSocket, UnixStream};

use super::{Link, Listener, Privacy, Transport, TransportError};
use crate::address::{Address, Endpoint};

/// A transport over Unix domain sockets.
///
/// Only the socket's file [mode](Self::mode) restricts callers. A warning names any conflicting
/// socket of another user.
///
/// A stale socket from a killed node is replaced. A socket that the node lacks permission to dial
/// counts as in use. Root can dial every socket, and so also replaces other users' stale sockets.
#[derive(Debug, Clone)]
pub struct UnixSockets {
    directory: PathBuf,
    mode: u32,
}

impl UnixSockets {
    /// Creates a transport for nodes whose sockets are in `directory`. By default, only
    /// processes of the same user can connect.
    ///
    /// If the directory or any of its ancestors is world-writable, the transport rejects outgoing
    /// links unless the listening process belongs to the same user or to root.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self { directory: directory.into(), mode: 0o600 }
    }

    /// Sets the permissions of this node's socket file. The default is `0o600`; `0o660` also lets
    /// the group connect, and `0o666` lets all users connect.
    ///
    /// The mode also applies to outgoing links: this node dials listeners of the permitted users
    /// even in a world-writable directory.
    #[must_use]
    pub fn mode(self, mode: u32) -> Self {
        Self { mode, ..self }
    }

    fn path(&self, host: &str, port: u16) -> PathBuf {
        self.directory.join(format!("{host}-{port}.sock"))
    }

    /// Binds the socket for the endpoint's port, or for the first free port if the port is 0.
    fn bind(&self, endpoint: &Endpoint) -> io::Result<Acceptor> {
        let ports =
            if endpoint.port() == 0 { 1..=u16::MAX } else { endpoint.port()..=endpoint.port() };
        let mut last_error = ErrorKind::AddrInUse.into();
        for port in ports {
            let path = self.path(endpoint.host(), port);
            match bind(&path, self.mode) {
                Ok(listener) => {
                    // Create the acceptor first, so that its `Drop` removes the file if setting the
                    // permissions fails.
                    let acceptor = Acceptor { endpoint: endpoint.with_port(port), listener, path };
                    fs::set_permissions(&acceptor.path, Permissions::from_mode(self.mode))?;
                    return Ok(acceptor);
                }
                Err(error) if error.kind() == ErrorKind::AddrInUse => {
                    // Log the details, because callers match on the error kind and `AddressInUse`
                    // has no field for a reason.
                    if let Some(reason) =
                        (endpoint.port() != 0).then(|| describe_occupant(&path)).flatten()
                    {
                        tracing::warn!(%reason, "socket path is occupied");
                    }
                    last_error = error;
                }
                Err(error) => {
                    return Err(io::Error::new(
                        error.kind(),
                        format!("{}: {error}", path.display()),
                    ));
                }
            }
        }
        Err(last_error)
    }
}

#[async_trait]
impl Transport for UnixSockets {
    fn scheme(&self) -> &'static str {
        SCHEME
    }

    fn privacy(&self) -> Privacy {
        Privacy::Local
    }

    async fn listen(&self, endpoint: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        TransportError::check_scheme(SCHEME, endpoint.scheme())?;
        let acceptor = self.bind(endpoint).map_err(|source| match source.kind() {
            ErrorKind::AddrInUse => TransportError::AddressInUse { endpoint: endpoint.clone() },
            _ => TransportError::Bind { endpoint: endpoint.clone(), source },
        })?;
        Ok(Box::new(acceptor))
    }

    async fn dial(&self, address: &Address) -> Result<Link, TransportError> {
        TransportError::check_scheme(SCHEME, address.scheme())?;
        let path = self.path(address.host(), address.port());
        let connected = UnixStream::connect(&path).await.map_err(|error| match error.kind() {
            ErrorKind::NotFound => {
                let reason = format!("socket {} does not exist", path.display());
                io::Error::new(ErrorKind::ConnectionRefused, reason)
            }
            kind => io::Error::new(kind, format!("{}: {error}", path.display())),
        });
        let checked = connected.and_then(|stream| {
            self.check_owner(&path, stream.peer_cred()?.into(), current_owner()?)?;
            Ok(stream)
        });
        let unreachable =
            |source| TransportError::Unreachable { endpoint: address.endpoint(), source };
        Ok(link(checked.map_err(unreachable)?))
    }
}

impl UnixSockets {
    /// Rejects a listener that may be impersonating a node: a process of an untrusted user, with a
    /// socket in or below a world-writable directory.
    fn check_owner(&self, path: &Path, listener: Owner, current: Owner) -> io::Result<()> {
        let is_trusted_user = [ROOT_UID, current.user].contains(&listener.user);
        let is_trusted_group = self.mode & GROUP_BITS != 0 && listener.group == current.group;
        if is_trusted_user
            || is_trusted_group
            || self.mode & OTHERS_BITS != 0
            || !is_world_writable(&self.directory)?
        {
            return Ok(());
        }
        let path = path.display();
        let user = listener.user;
        let reason = format!(
            "refusing to connect to {path}: its listener belongs to user {user}, and its \
             directory or an ancestor is world-writable"
        );
        Err(io::Error::new(ErrorKind::PermissionDenied, reason))
    }
}

/// The user and group IDs of a process.
#[derive(Debug, Clone, Copy)]
struct Owner {
    user: u32,
    group: u32,
}

impl From<UCred> for Owner {
    fn from(credentials: UCred) -> Self {
        Self { user: credentials.uid(), group: credentials.gid() }
    }
}

/// Returns the user and group of this process, read from the peer credentials of a socket pair.
fn current_owner() -> io::Result<Owner> {
    Ok(UnixStream::pair()?.0.peer_cred()?.into())
}

/// Returns whether `directory` or any of its ancestors is world-writable. A writable ancestor would
/// let any user replace the directory.
fn is_world_writable(directory: &Path) -> io::Result<bool> {
    for directory in directory.canonicalize()?.ancestors() {
        if directory.metadata()?.permissions().mode() & OTHERS_WRITE_BIT != 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A listener that removes its socket file when dropped.
#[derive(Debug)]
struct Acceptor {
    endpoint: Endpoint,
    listener: UnixListener,
    path: PathBuf,
}

#[async_trait]
impl Listener for Acceptor {
    fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    async fn accept(&mut self) -> Result<Link, TransportError> {
        match self.listener.accept().await {
            Ok((stream, _)) => Ok(link(stream)),
            Err(source) => Err(TransportError::Accept { source }),
        }
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        // The socket is still listening, so no other node can have replaced the file as stale.
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::debug!(path = %self.path.display(), %error, "failed to remove socket file");
        }
    }
}

/// Binds a listener to `path`, replacing a stale socket file left by a killed process.
fn bind(path: &Path, mode: u32) -> io::Result<UnixListener> {
    match listen(path, mode) {
        Err(error) if error.kind() == ErrorKind::AddrInUse && is_stale(path) => {
            remove_stale(path)?;
            listen(path, mode)
        }
        bound => bound,
    }
}

/// Creates a listening socket. On Linux, the file never has wider permissions than `mode`,
/// regardless of the umask.
fn listen(path: &Path, mode: u32) -> io::Result<UnixListener> {
    let socket = UnixSocket::new_stream()?;
    // Linux creates the file with the permissions of the socket. On other systems, the permissions
    // take effect only when `UnixSockets::bind` sets them on the file.
    let handle = File::from(socket.as_fd().try_clone_to_owned()?);
    if let Err(error) = handle.set_permissions(Permissions::from_mode(mode)) {
        tracing::trace!(%error, "cannot set socket permissions before binding on this platform");
    }
    socket.bind(path)?;
    socket.listen(BACKLOG)
}

/// Removes a stale socket file.
///
/// If two nodes start simultaneously, the other node may already have replaced the file. The file
/// is therefore renamed, checked again, and restored if a process is listening.
fn remove_stale(path: &Path) -> io::Result<()> {
    let renamed = path.with_extension(format!("{:x}", std::process::id()));
    fs::rename(path, &renamed)?;
    let is_stale = is_stale(&renamed);
    if !is_stale {
        fs::hard_link(&renamed, path)?;
    }
    fs::remove_file(&renamed)?;
    if is_stale { Ok(()) } else { Err(ErrorKind::AddrInUse.into()) }
}

fn is_stale(path: &Path) -> bool {
    let is_socket = path.symlink_metadata().is_ok_and(|file| file.file_type().is_socket());
    let is_refused = |error: io::Error| error.kind() == ErrorKind::ConnectionRefused;
    is_socket && Blocking::connect(path).is_err_and(is_refused)
}

/// Describes the file that occupies a socket path. Returns `None` if a process of the current user
/// is listening there.
fn describe_occupant(path: &Path) -> Option<String> {
    let file = path.symlink_metadata().ok()?;
    let description = match file.file_type().is_socket().then(|| Blocking::connect(path)) {
        Some(Err(error)) => format!("a socket that cannot be connected to: {error}"),
        Some(Ok(_)) if file.uid() == current_owner().ok()?.user => return None,
        Some(Ok(_)) => "a socket on which a process is listening".to_owned(),
        None => "not a socket".to_owned(),
    };
    let path = path.display();
    let user = file.uid();
    Some(format!(
        "{path} already exists, belongs to user {user}, and is {description}; remove it if it is \
         unused"
    ))
}

fn link(stream: UnixStream) -> Link {
    let process = stream.peer_cred().ok().and_then(|peer| peer.pid());
    let remote = process.map_or_else(|| "a process".to_owned(), |pid| format!("process {pid}"));
    let (reader, writer) = stream.into_split();
    Link::new(reader, writer, remote).at_host(Ipv4Addr::LOCALHOST.into())
}

const SCHEME: &str = "unix";
/// The listen backlog: the maximum number of connections waiting to be accepted. The operating
/// system may impose a lower limit.
const BACKLOG: u32 = 1024;
/// The permission bits for the group (`GROUP_BITS`) and for all other users (`OTHERS_BITS`).
const GROUP_BITS: u32 = 0o070;
const OTHERS_BITS: u32 = 0o007;
/// The permission bit that makes a directory world-writable.
const OTHERS_WRITE_BIT: u32 = 0o002;
const ROOT_UID: u32 = 0;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn live_socket_is_reported_only_if_owned_by_another_user() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("web-1.sock");
        let _listener = listen(&path, 0o600).unwrap();
        assert_eq!(describe_occupant(&path), None);
        // Only root can change the owner of the file.
        if std::os::unix::fs::chown(&path, Some(65534), None).is_ok() {
            assert!(describe_occupant(&path).unwrap().contains("belongs to user 65534"));
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn socket_is_created_with_restricted_permissions() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("web-1.sock");
        let _listener = listen(&path, 0o600).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[tokio::test]
    async fn occupied_socket_path_is_described_unless_in_use() {
        let directory = tempfile::tempdir().unwrap();
        let sockets = UnixSockets::new(directory.path());
        let bind = |port| sockets.bind(&format!("unix://web:{port}").parse().unwrap());
        let _running = bind(1).unwrap();
        assert_eq!(bind(1).unwrap_err().kind(), ErrorKind::AddrInUse);
        assert_eq!(describe_occupant(&sockets.path("web", 1)), None);
        fs::write(sockets.path("web", 2), "").unwrap();
        // Connecting to a datagram socket fails, which simulates another user's socket.
        let _other = std::os::unix::net::UnixDatagram::bind(sockets.path("web", 3)).unwrap();
        for (port, expected) in [(2, "is not a socket"), (3, "cannot be connected to: ")] {
            assert_eq!(bind(port).unwrap_err().kind(), ErrorKind::AddrInUse);
            let reason = describe_occupant(&sockets.path("web", port)).unwrap();
            assert!(
                reason.contains(&format!("web-{port}.sock")) && reason.contains(expected),
                "{reason}"
            );
        }
        assert_eq!(bind(0).unwrap().endpoint.port(), 4);
    }

    #[test]
    fn world_writable_directory_allows_only_trusted_listeners() {
        let world_writable = tempfile::tempdir().unwrap();
        fs::set_permissions(&world_writable, Permissions::from_mode(0o1777)).unwrap();
        let nested = world_writable.path().join("shop");
        fs::create_dir(&nested).unwrap();
        let current = Owner { user: 1000, group: 100 };
        let is_allowed = |directory: &Path, mode: u32, user: u32, group: u32| {
            let sockets = UnixSockets::new(directory).mode(mode);
            sockets.check_owner(&sockets.path("web", 1), Owner { user, group }, current).is_ok()
        };
        for directory in [world_writable.path(), &nested] {
            assert!(is_allowed(directory, 0o600, 1000, 7));
            assert!(is_allowed(directory, 0o600, ROOT_UID, 0));
            assert!(!is_allowed(directory, 0o600, 1001, 100));
            assert!(is_allowed(directory, 0o660, 1001, 100));
            assert!(!is_allowed(directory, 0o660, 1001, 101));
            assert!(is_allowed(directory, 0o666, 1001, 101));
        }
        // The directory is not world-writable, so its owner must have authorized every socket
        // there.
        assert!(is_allowed(Path::new("/usr"), 0o600, 1001, 101));
    }
}
