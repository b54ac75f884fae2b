//! Links between processes of one machine, over Unix domain sockets: scheme `unix`.
//!
//! The system keeps other users out, and nothing of it is on any network. Each node has a file in a
//! folder that they share: `unix://web:1` is `web-1.sock` there.
//!
//! Where everybody may make files, as in `/tmp`, another user could be there first under the name
//! of a node. So whoever dials looks whose the socket is before it sends anything.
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

/// The transport over Unix domain sockets.
#[derive(Debug, Clone)]
pub struct UnixSockets {
    folder: PathBuf,
    mode: u32,
}

impl UnixSockets {
    /// Creates the transport of the nodes with their sockets in this folder. Only processes of the
    /// same user can dial them.
    ///
    /// A folder in which everybody may make files, or that is in such a one, leads to nodes of the
    /// same user only.
    pub fn new(folder: impl Into<PathBuf>) -> Self {
        Self { folder: folder.into(), mode: 0o600 }
    }

    /// Sets the rights of this node's socket: `0o660` lets the group dial it too, `0o666`
    /// everybody. This node then dials the same, wherever the folder is.
    #[must_use]
    pub fn mode(self, mode: u32) -> Self {
        Self { mode, ..self }
    }

    fn path(&self, host: &str, port: u16) -> PathBuf {
        self.folder.join(format!("{host}-{port}.sock"))
    }

    /// Listens at the port, or at the first free one for port 0.
    fn bind(&self, at: &Endpoint) -> io::Result<Acceptor> {
        let ports = if at.port() == 0 { 1..=u16::MAX } else { at.port()..=at.port() };
        let mut taken = ErrorKind::AddrInUse.into();
        for port in ports {
            let path = self.path(at.host(), port);
            match bind(&path, self.mode) {
                Ok(listener) => {
                    // Made first, so that the file goes if its rights cannot be set.
                    let acceptor = Acceptor { endpoint: at.with_port(port), listener, path };
                    fs::set_permissions(&acceptor.path, Permissions::from_mode(self.mode))?;
                    return Ok(acceptor);
                }
                Err(error) if error.kind() == ErrorKind::AddrInUse => {
                    // Programs go by the kind of the error, which has no room for that.
                    if let Some(why) = (at.port() != 0).then(|| in_the_way(&path)).flatten() {
                        tracing::warn!("{why}");
                    }
                    taken = error;
                }
                Err(error) => {
                    return Err(io::Error::new(
                        error.kind(),
                        format!("{}: {error}", path.display()),
                    ));
                }
            }
        }
        Err(taken)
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

    async fn listen(&self, at: &Endpoint) -> Result<Box<dyn Listener>, TransportError> {
        TransportError::check_scheme(SCHEME, at.scheme())?;
        let acceptor = self.bind(at).map_err(|source| match source.kind() {
            ErrorKind::AddrInUse => TransportError::AddressInUse { endpoint: at.clone() },
            _ => TransportError::Bind { endpoint: at.clone(), source },
        })?;
        Ok(Box::new(acceptor))
    }

    async fn dial(&self, to: &Address) -> Result<Link, TransportError> {
        TransportError::check_scheme(SCHEME, to.scheme())?;
        let path = self.path(to.host(), to.port());
        let dialled = UnixStream::connect(&path).await.map_err(|error| match error.kind() {
            ErrorKind::NotFound => {
                let why = format!("there is no {}", path.display());
                io::Error::new(ErrorKind::ConnectionRefused, why)
            }
            kind => io::Error::new(kind, format!("{}: {error}", path.display())),
        });
        let checked = dialled.and_then(|dialled| {
            self.check(&path, dialled.peer_cred()?.into(), own()?)?;
            Ok(dialled)
        });
        let unreachable = |source| TransportError::Unreachable { endpoint: to.endpoint(), source };
        Ok(link(checked.map_err(unreachable)?))
    }
}

impl UnixSockets {
    /// Refuses a listener that may have taken the name of a node.
    fn check(&self, path: &Path, listener: Owner, own: Owner) -> io::Result<()> {
        let is_own = [ROOT, own.user].contains(&listener.user);
        let is_of_group = self.mode & GROUP != 0 && listener.group == own.group;
        if is_own || is_of_group || self.mode & OTHERS != 0 || !is_open(&self.folder)? {
            return Ok(());
        }
        let (path, user) = (path.display(), listener.user);
        let why = format!(
            "{path} is of user {user}, and everybody may make files in its folder, or in one above it"
        );
        Err(io::Error::new(ErrorKind::PermissionDenied, why))
    }
}

/// Whose a process is.
#[derive(Debug, Clone, Copy)]
struct Owner {
    user: u32,
    group: u32,
}

impl From<UCred> for Owner {
    fn from(process: UCred) -> Self {
        Self { user: process.uid(), group: process.gid() }
    }
}

/// Returns whose this process is, which the system tells it only as it tells others.
fn own() -> io::Result<Owner> {
    Ok(UnixStream::pair()?.0.peer_cred()?.into())
}

/// Returns whether everybody may make files in a folder, or in one above it, and so put another in
/// its place.
fn is_open(folder: &Path) -> io::Result<bool> {
    for folder in folder.canonicalize()?.ancestors() {
        if folder.metadata()?.permissions().mode() & OTHERS_WRITE != 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A listener, whose file goes with it.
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
        // It still listens, so nobody has taken the file for an abandoned one.
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::debug!(path = %self.path.display(), %error, "a socket's file stays");
        }
    }
}

/// Listens at a path; a file that a killed process has left there is replaced.
fn bind(path: &Path, mode: u32) -> io::Result<UnixListener> {
    match listen(path, mode) {
        Err(error) if error.kind() == ErrorKind::AddrInUse && is_abandoned(path) => {
            clear(path)?;
            listen(path, mode)
        }
        bound => bound,
    }
}

/// Makes the file with no more than its rights, whatever the process gives to files that it makes.
fn listen(path: &Path, mode: u32) -> io::Result<UnixListener> {
    let socket = UnixSocket::new_stream()?;
    // Linux makes the file with the rights of the socket. Elsewhere they are set once it is there.
    let handle = File::from(socket.as_fd().try_clone_to_owned()?);
    if let Err(error) = handle.set_permissions(Permissions::from_mode(mode)) {
        tracing::trace!(%error, "a socket has no rights of its own here");
    }
    socket.bind(path)?;
    socket.listen(BACKLOG)
}

/// Removes an abandoned file. Of two nodes that start at once, one may have replaced it already:
/// what is there is put aside, looked at again, and put back if somebody listens.
fn clear(path: &Path) -> io::Result<()> {
    let aside = path.with_extension(format!("{:x}", std::process::id()));
    fs::rename(path, &aside)?;
    let is_abandoned = is_abandoned(&aside);
    if !is_abandoned {
        fs::hard_link(&aside, path)?;
    }
    fs::remove_file(&aside)?;
    if is_abandoned { Ok(()) } else { Err(ErrorKind::AddrInUse.into()) }
}

fn is_abandoned(path: &Path) -> bool {
    let is_socket = path.symlink_metadata().is_ok_and(|file| file.file_type().is_socket());
    let is_refused = |error: io::Error| error.kind() == ErrorKind::ConnectionRefused;
    is_socket && Blocking::connect(path).is_err_and(is_refused)
}

/// Says what has taken the path of a socket, unless a process of this user listens there.
fn in_the_way(path: &Path) -> Option<String> {
    let file = path.symlink_metadata().ok()?;
    let what = match file.file_type().is_socket().then(|| Blocking::connect(path)) {
        Some(Err(error)) => format!("a socket that cannot be dialled: {error}"),
        Some(Ok(_)) if file.uid() == own().ok()?.user => return None,
        Some(Ok(_)) => "a socket at which a process listens".to_owned(),
        None => "no socket".to_owned(),
    };
    let (path, user) = (path.display(), file.uid());
    Some(format!("{path} is there, of user {user}, and is {what}; remove it if nobody uses it"))
}

fn link(stream: UnixStream) -> Link {
    let process = stream.peer_cred().ok().and_then(|peer| peer.pid());
    let remote = process.map_or_else(|| "a process".to_owned(), |pid| format!("process {pid}"));
    let (reader, writer) = stream.into_split();
    Link::new(reader, writer, remote).at_host(Ipv4Addr::LOCALHOST.into())
}

const SCHEME: &str = "unix";
/// Links that may wait to be accepted; the system may cap it lower.
const BACKLOG: u32 = 1024;
/// The rights of the group, and those of all others.
const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;
/// The right of all others to make files in a folder.
const OTHERS_WRITE: u32 = 0o002;
const ROOT: u32 = 0;

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_socket_that_can_be_dialled_is_named_if_it_is_of_another_user() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("web-1.sock");
        let _listener = listen(&path, 0o600).unwrap();
        assert_eq!(in_the_way(&path), None);
        // Only root can give it away.
        if std::os::unix::fs::chown(&path, Some(65534), None).is_ok() {
            assert!(in_the_way(&path).unwrap().contains("of user 65534"));
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn nobody_else_can_dial_a_socket_in_its_first_moment() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("web-1.sock");
        let _listener = listen(&path, 0o600).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[tokio::test]
    async fn what_is_in_the_way_of_a_socket_is_named_unless_somebody_listens() {
        let folder = tempfile::tempdir().unwrap();
        let sockets = UnixSockets::new(folder.path());
        let bind = |port| sockets.bind(&format!("unix://web:{port}").parse().unwrap());
        let _running = bind(1).unwrap();
        assert_eq!(bind(1).unwrap_err().kind(), ErrorKind::AddrInUse);
        assert_eq!(in_the_way(&sockets.path("web", 1)), None);
        fs::write(sockets.path("web", 2), "").unwrap();
        // It cannot be dialled, as that of another user cannot.
        let _other = std::os::unix::net::UnixDatagram::bind(sockets.path("web", 3)).unwrap();
        for (port, words) in [(2, "is no socket"), (3, "cannot be dialled: ")] {
            assert_eq!(bind(port).unwrap_err().kind(), ErrorKind::AddrInUse);
            let why = in_the_way(&sockets.path("web", port)).unwrap();
            assert!(why.contains(&format!("web-{port}.sock")) && why.contains(words), "{why}");
        }
        assert_eq!(bind(0).unwrap().endpoint.port(), 4);
    }

    #[test]
    fn where_everybody_may_make_files_only_own_nodes_are_dialled() {
        let open = tempfile::tempdir().unwrap();
        fs::set_permissions(&open, Permissions::from_mode(0o1777)).unwrap();
        let within = open.path().join("shop");
        fs::create_dir(&within).unwrap();
        let own = Owner { user: 1000, group: 100 };
        let is_dialled = |folder: &Path, mode: u32, user: u32, group: u32| {
            let sockets = UnixSockets::new(folder).mode(mode);
            sockets.check(&sockets.path("web", 1), Owner { user, group }, own).is_ok()
        };
        for folder in [open.path(), &within] {
            assert!(is_dialled(folder, 0o600, 1000, 7));
            assert!(is_dialled(folder, 0o600, ROOT, 0));
            assert!(!is_dialled(folder, 0o600, 1001, 100));
            assert!(is_dialled(folder, 0o660, 1001, 100));
            assert!(!is_dialled(folder, 0o660, 1001, 101));
            assert!(is_dialled(folder, 0o666, 1001, 101));
        }
        // Whoever has a socket there was let in by the owner of the folder.
        assert!(is_dialled(Path::new("/usr"), 0o600, 1001, 101));
    }
}
