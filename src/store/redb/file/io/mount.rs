//! Mount identity: detects whether a file system has been remounted.
//!
//! After a failed write, the page cache can return data that never reached the disk. Only after the
//! next remount or reboot do reads reflect the contents of the disk.

use std::io;
#[cfg(target_os = "linux")]
use std::{fs, os::unix::fs::MetadataExt, path::Path};

use redb::StorageBackend;

use super::disk::{PAGE_SIZE, read_with_retry};
#[cfg(target_os = "linux")]
use super::unmounted::unescape;
#[cfg(target_os = "linux")]
use crate::store::clock;

/// Identifies a file system mount. A field is 0 if the operating system does not provide the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Mount {
    /// The boot ID of the machine.
    pub(crate) boot: u128,
    /// The number of the mount, unique within a boot.
    pub(crate) number: u64,
}

impl Mount {
    /// Returns the mount that contains `path`.
    #[cfg(target_os = "linux")]
    pub(crate) fn of(path: &Path) -> Self {
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let path = fs::canonicalize(path).unwrap_or_default();
        let Some((device, fs_type)) = find_mount(&mounts, &path) else { return Self::default() };
        // A network file system has a cache on the server, which survives a local remount or
        // reboot.
        if !LOCAL_FS_TYPES.contains(&fs_type) {
            return Self::default();
        }
        Self { boot: boot_id().unwrap_or(0), number: mount_number(device, fs_type).unwrap_or(0) }
    }

    /// Returns whether `current` is certainly a different mount, so that the page cache of this
    /// mount has been discarded.
    pub(crate) fn was_remounted(self, current: Self) -> bool {
        let differ = |one: u128, other: u128| one != 0 && other != 0 && one != other;
        differ(self.boot, current.boot) || differ(self.number.into(), current.number.into())
    }

    pub(crate) fn is_known(self) -> bool {
        self != Self::default()
    }

    /// Returns the remedy to suggest when the disk has no space for a copy of the file.
    pub(crate) fn remedy(self) -> &'static str {
        match self {
            Self { number: 1.., .. } => "remount the disk, for example by rebooting the machine",
            Self { boot: 1.., .. } => "reboot the machine",
            Self { .. } => "stop the program and copy the file to a larger disk",
        }
    }

    /// Reads the unsynced marker, and returns the mount during which a write failed to reach the
    /// disk.
    pub(crate) fn read_unsynced(file: &dyn StorageBackend) -> io::Result<Option<Self>> {
        if file.len()? < PAGE_SIZE as u64 {
            return Ok(None);
        }
        let marker = read_with_retry(file, MARKER_OFFSET, MARKER_BYTES)?;
        let bytes_from = |offset: usize| marker.get(offset..).unwrap_or_default();
        let boot = bytes_from(0).first_chunk().map_or(0, |boot| u128::from_le_bytes(*boot));
        let number = bytes_from(16).first_chunk().map_or(0, |number| u64::from_le_bytes(*number));
        Ok(marker.ends_with(UNSYNCED).then_some(Self { boot, number }))
    }

    /// Writes the unsynced marker, which tells later processes that a write during this mount may
    /// not have reached the disk.
    pub(crate) fn mark_unsynced(self, file: &dyn StorageBackend) -> io::Result<()> {
        if file.len()? < PAGE_SIZE as u64 || read_with_retry(file, 0, 4)? != b"redb" {
            return Ok(());
        }
        write_marker(file, self, UNSYNCED)
    }

    /// Removes the unsynced marker.
    pub(crate) fn clear_unsynced(file: &dyn StorageBackend) -> io::Result<()> {
        if Self::read_unsynced(file)?.is_some() {
            write_marker(file, Self::default(), &[0; 8])
        } else {
            Ok(())
        }
    }
}

/// Writes the mount and the marker in a single write. An old mount next to a new marker would
/// wrongly suggest that the file system has been remounted since the failure.
fn write_marker(file: &dyn StorageBackend, mount: Mount, tag: &[u8]) -> io::Result<()> {
    let first_write_marker = read_with_retry(file, MARKER_OFFSET + 24, 8)?;
    let boot = mount.boot.to_le_bytes();
    let number = mount.number.to_le_bytes();
    let marker = [&boot[..], &number[..], &first_write_marker[..], tag].concat();
    file.write(MARKER_OFFSET, &marker).or_else(|_| file.write(MARKER_OFFSET, &marker))
}

/// Returns the device and file system type of `path`, given the contents of `mountinfo`.
#[cfg(target_os = "linux")]
fn find_mount<'a>(mounts: &'a str, path: &Path) -> Option<(&'a str, &'a str)> {
    let mounts = mounts.lines().filter_map(|line| {
        let (fields, fs_type) = line.split_once(" - ")?;
        let mut fields = fields.split(' ').skip(2);
        let device = fields.next()?;
        let mount_point = unescape(fields.nth(1)?);
        path.starts_with(&mount_point)
            .then_some((mount_point.len(), (device, fs_type.split(' ').next()?)))
    });
    // Of two mounts at the same mount point, the later mount hides the earlier.
    mounts.max_by_key(|(length, _)| *length).map(|(_, found)| found)
}

/// Returns the machine's boot ID. Returns `None` in a container with a boot ID of its own, which
/// changes without a reboot of the machine.
#[cfg(target_os = "linux")]
fn boot_id() -> Option<u128> {
    let device = |path| fs::metadata(path).ok().map(|file| file.dev());
    let is_host_id = device("/proc/sys/kernel/random/boot_id")? == device("/proc/self")?;
    clock::boot_id().filter(|_| is_host_id)
}

/// Returns a number that the kernel assigns to a file system at mount time and does not reuse until
/// the next reboot. Additional mount points, as in containers, do not change the number.
#[cfg(target_os = "linux")]
fn mount_number(device: &str, fs_type: &str) -> Option<u64> {
    let link = fs::read_link(format!("/sys/dev/block/{device}")).ok()?;
    // A loop device is backed by a file, whose page cache can outlive the mount.
    let name = link.file_name()?.to_str().filter(|name| !name.starts_with("loop"))?;
    let mounted = fs::metadata(format!("/sys/fs/{fs_type}/{name}")).ok()?;
    (mounted.dev() == fs::metadata("/sys").ok()?.dev()).then(|| mounted.ino())
}

/// The file system types that are backed by local disks.
#[cfg(target_os = "linux")]
const LOCAL_FS_TYPES: &[&str] = &[
    "bcachefs", "btrfs", "exfat", "ext2", "ext3", "ext4", "f2fs", "jfs", "ntfs3", "overlay",
    "vfat", "xfs", "zfs",
];
/// The offset of the unsynced marker, at the end of the first page. `FIRST_WRITE_MARKER` lies
/// between the mount and `UNSYNCED`.
const MARKER_OFFSET: u64 = (PAGE_SIZE - MARKER_BYTES) as u64;
const MARKER_BYTES: usize = 40;
/// Marks that the disk may lack data present in the page cache. An old file may have only
/// these bytes, without the mount.
const UNSYNCED: &[u8] = b"unsynced";

#[cfg(test)]
mod tests {
    use redb::backends::InMemoryBackend;

    use super::*;
    use crate::store::redb::file::io::disk::FIRST_WRITE_MARKER;

    #[test]
    fn remount_is_reported_only_if_known_ids_differ() {
        let mount = |boot, number| Mount { boot, number };
        let cases = [
            (mount(1, 1), mount(1, 1), false),
            (mount(1, 1), mount(2, 1), true),
            (mount(1, 1), mount(1, 2), true),
            (mount(1, 1), mount(1, 0), false),
            (mount(0, 0), mount(1, 1), false),
            (mount(1, 1), mount(0, 0), false),
            (mount(0, 1), mount(1, 2), true),
        ];
        for (previous, current, expected) in cases {
            assert_eq!(previous.was_remounted(current), expected, "{previous:?}, {current:?}");
        }
    }

    #[test]
    fn unsynced_marker_records_mount_and_preserves_first_write_marker() {
        let file = InMemoryBackend::new();
        file.set_len(PAGE_SIZE as u64).unwrap();
        file.write(0, b"redb").unwrap();
        FIRST_WRITE_MARKER.set(&file).unwrap();
        let mount = Mount { boot: 5, number: 7 };
        for _ in 0..2 {
            assert_eq!(Mount::read_unsynced(&file).unwrap(), None);
            mount.mark_unsynced(&file).unwrap();
            assert_eq!(Mount::read_unsynced(&file).unwrap(), Some(mount));
            Mount::clear_unsynced(&file).unwrap();
        }
        // An old file may have the marker without a mount.
        file.write(PAGE_SIZE as u64 - 8, UNSYNCED).unwrap();
        assert_eq!(Mount::read_unsynced(&file).unwrap(), Some(Mount::default()));
        assert!(FIRST_WRITE_MARKER.is_set(&file).unwrap());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn path_resolves_to_innermost_and_latest_mount() {
        let mounts = "28 1 254:0 / / rw,relatime - ext4 /dev/vda rw\n\
            30 28 0:50 / /data rw shared:1 master:2 - nfs4 host:/data rw\n\
            31 28 8:1 / /data rw - xfs /dev/sda1 rw\n\
            32 28 8:2 / /my\\040data rw - btrfs /dev/sda2 rw";
        for (path, expected) in [
            ("/database/a", ("254:0", "ext4")),
            ("/data/a", ("8:1", "xfs")),
            ("/my data/a", ("8:2", "btrfs")),
        ] {
            assert_eq!(find_mount(mounts, Path::new(path)), Some(expected), "{path}");
        }
    }
}
