//! File descriptor limits: reserves descriptors for links between members.
//!
//! Each link uses a file descriptor. A node that runs out can neither accept nor dial, and members
//! then give up on each other. Unauthenticated connections and clients are therefore never allowed
//! to use all descriptors. The limit and the current usage are available only on Linux.

use std::fs;

/// Caps a connection limit at a quarter of the file descriptor limit.
///
/// The argument and the result are a limit and its display name. Without the cap, descriptors would
/// run out before any connection is evicted.
pub(crate) fn cap_to_fd_limit(limit: (usize, &'static str)) -> (usize, &'static str) {
    match soft_limit().map(|files| files.div_ceil(4)) {
        Some(cap) if cap < limit.0 => (cap, "a quarter of the file descriptor limit (`ulimit -n`)"),
        _ => limit,
    }
}

/// Returns whether a node with `peers` peers must refuse another client to protect its reserve of
/// file descriptors.
///
/// Local clients may use half of the reserve, so that an operator on the same machine can still
/// query the node.
pub(crate) fn must_refuse_client(peers: usize, is_local: bool) -> bool {
    // With so few peers, the application itself has used up the descriptors. Admit the client, so
    // that an operator can investigate.
    if peers <= FEW_PEERS {
        return false;
    }
    let open_fds = open_fd_count();
    let Some(limit) = soft_limit() else { return open_fds == usize::MAX };
    let reserved = (limit / 8).min(MAX_RESERVED_FDS);
    peers > reserved / 2 && open_fds > limit - if is_local { reserved / 2 } else { reserved }
}

/// Returns the process's soft limit on open file descriptors.
fn soft_limit() -> Option<usize> {
    let limits = fs::read_to_string("/proc/self/limits").ok()?;
    limits.split_once("Max open files")?.1.trim_start().split_once(' ')?.0.parse().ok()
}

/// Returns a lower bound on the number of open file descriptors, without listing the descriptors.
/// Returns `usize::MAX` if the limit has been reached.
#[cfg(target_os = "linux")]
fn open_fd_count() -> usize {
    use std::os::fd::AsRawFd;
    /// `EMFILE`.
    const EMFILE: i32 = 24;
    match fs::File::open("/proc/self/fd") {
        // Since Linux 6.2, the directory's size is the number of open descriptors. On older
        // kernels, rely on all descriptors below the newly opened descriptor being in use.
        Ok(dir) => {
            let size = dir.metadata().map_or(0, |metadata| metadata.len());
            usize::try_from(size.max(dir.as_raw_fd().unsigned_abs().into())).unwrap_or(0)
        }
        Err(error) if error.raw_os_error() == Some(EMFILE) => usize::MAX,
        Err(_) => 0,
    }
}

#[cfg(not(target_os = "linux"))]
fn open_fd_count() -> usize {
    0
}

/// The number of peers that is too small to cause a shortage of descriptors, whatever the limit.
const FEW_PEERS: usize = 4;
/// The maximum number of descriptors that are unavailable to clients: enough for the links of a
/// large cluster.
const MAX_RESERVED_FDS: usize = 4_096;
