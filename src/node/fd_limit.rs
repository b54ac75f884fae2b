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
pub(crate) fn within_open_files(limit: (usize, &'static str)) -> (usize, &'static str) {
    match most().map(|files| files.div_ceil(4)) {
        Some(most) if most < limit.0 => (most, "a quarter of the open files (`ulimit -n`)"),
        _ => limit,
    }
}

/// Returns whether a node with `peers` peers must refuse another client to protect its reserve of
/// file descriptors.
///
/// Local clients may use half of the reserve, so that an operator on the same machine can still
/// query the node.
pub(crate) fn are_kept_from_client(peers: usize, is_local: bool) -> bool {
    // With so few peers, the application itself has used up the descriptors. Admit the client, so
    // that an operator can investigate.
    if peers <= FEW_PEERS {
        return false;
    }
    let open = open();
    let Some(most) = most() else { return open == usize::MAX };
    let kept = (most / 8).min(MOST_KEPT);
    peers > kept / 2 && open > most - if is_local { kept / 2 } else { kept }
}

/// Returns the process's soft limit on open file descriptors.
fn most() -> Option<usize> {
    let limits = fs::read_to_string("/proc/self/limits").ok()?;
    limits.split_once("Max open files")?.1.trim_start().split_once(' ')?.0.parse().ok()
}

/// Returns a lower bound on the number of open file descriptors, without listing the descriptors.
/// Returns `usize::MAX` if the limit has been reached.
#[cfg(target_os = "linux")]
fn open() -> usize {
    use std::os::fd::AsRawFd;
    /// `EMFILE`.
    const TOO_MANY: i32 = 24;
    match fs::File::open("/proc/self/fd") {
        // Since Linux 6.2, the directory's size is the number of open descriptors. On older
        // kernels, rely on all descriptors below the newly opened descriptor being in use.
        Ok(folder) => {
            let size = folder.metadata().map_or(0, |it| it.len());
            usize::try_from(size.max(folder.as_raw_fd().unsigned_abs().into())).unwrap_or(0)
        }
        Err(error) if error.raw_os_error() == Some(TOO_MANY) => usize::MAX,
        Err(_) => 0,
    }
}

#[cfg(not(target_os = "linux"))]
fn open() -> usize {
    0
}

/// The number of peers that is too small to cause a shortage of descriptors, whatever the limit.
const FEW_PEERS: usize = 4;
/// The maximum number of descriptors that are unavailable to clients: enough for the links of a
/// large cluster.
const MOST_KEPT: usize = 4_096;
