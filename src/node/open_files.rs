//! The files that this process may open, of which each link takes one. Only Linux tells.
//!
//! Without them a node neither accepts nor dials, and its members give up on each other. So neither
//! strangers nor clients get all of them.

use std::fs;

/// Lowers a number of seats, with what it is called, to a quarter of the files: they would run out
/// before anybody gives way.
pub(crate) fn within_open_files(limit: (usize, &'static str)) -> (usize, &'static str) {
    match most().map(|files| files.div_ceil(4)) {
        Some(most) if most < limit.0 => (most, "a quarter of the open files (`ulimit -n`)"),
        _ => limit,
    }
}

/// Returns whether a node with so many peers keeps the files that are left from one more client. It
/// has half of them for those on its own machine, where an operator asks.
pub(crate) fn are_kept_from_client(peers: usize, is_local: bool) -> bool {
    // A program that has taken them all by itself is to be asked why.
    if peers <= FEW_PEERS {
        return false;
    }
    let open = open();
    let Some(most) = most() else { return open == usize::MAX };
    let kept = (most / 8).min(MOST_KEPT);
    peers > kept / 2 && open > most - if is_local { kept / 2 } else { kept }
}

/// Returns how many may be open at a time.
fn most() -> Option<usize> {
    let limits = fs::read_to_string("/proc/self/limits").ok()?;
    limits.split_once("Max open files")?.1.trim_start().split_once(' ')?.0.parse().ok()
}

/// Returns how many are open at least, without listing them.
#[cfg(target_os = "linux")]
fn open() -> usize {
    use std::os::fd::AsRawFd;
    /// `EMFILE`.
    const TOO_MANY: i32 = 24;
    match fs::File::open("/proc/self/fd") {
        // Its size is their number since Linux 6.2. Else all below the newest one are in use.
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

/// Peers that are not why files are short, whatever the limit.
const FEW_PEERS: usize = 4;
/// Files that are kept from clients at most: enough for the links of a large cluster.
const MOST_KEPT: usize = 4_096;
