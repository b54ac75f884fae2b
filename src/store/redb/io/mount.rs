//! Mount identity: detects whether a file system has been remounted.
//!
//! After a failed write, the page cache can return data that never reached the disk. Only after the
//! next remount or reboot do reads reflect the contents of the disk.

use std::io;
#[cfg(target_os = "linux")]
use std::{fs, os::unix::fs::MetadataExt, path::Path};

use redb::StorageBackend;

use super::disk::{PAGE, read};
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
        let Some((device, kind)) = find(&mounts, &path) else { return Self::default() };
        // A network file system has a cache on the server, which survives a local remount or
        // reboot.
        if !LOCAL.contains(&kind) {
            return Self::default();
        }
        Self { boot: boot().unwrap_or(0), number: number(device, kind).unwrap_or(0) }
    }

    /// Returns whether `present` is certainly a different mount, so that the page cache of this
    /// mount has been discarded.
    pub(crate) fn is_over(self, present: Self) -> bool {
        let is_other = |one: u128, other: u128| one != 0 && other != 0 && one != other;
        is_other(self.boot, present.boot) || is_other(self.number.into(), present.number.into())
    }

    pub(crate) fn is_known(self) -> bool {
        self != Self::default()
    }

    /// Returns the remedy to suggest when the disk has no space for a copy of the file.
    pub(crate) fn way_out(self) -> &'static str {
        match self {
            Self { number: 1.., .. } => "mount the disk anew, as a restart of the machine does",
            Self { boot: 1.., .. } => "restart the machine",
            Self { .. } => "end the program, and copy the file to a larger disk",
        }
    }

    /// Reads the unsynced marker, and returns the mount during which a write failed to reach the
    /// disk.
    pub(crate) fn unsynced(file: &dyn StorageBackend) -> io::Result<Option<Self>> {
        if file.len()? < PAGE as u64 {
            return Ok(None);
        }
        let note = read(file, NOTE, LENGTH)?;
        let part = |at: usize| note.get(at..).unwrap_or_default();
        let boot = part(0).first_chunk().map_or(0, |boot| u128::from_le_bytes(*boot));
        let number = part(16).first_chunk().map_or(0, |number| u64::from_le_bytes(*number));
        Ok(note.ends_with(UNSYNCED).then_some(Self { boot, number }))
    }

    /// Writes the unsynced marker, which tells later processes that a write during this mount may
    /// not have reached the disk.
    pub(crate) fn note(self, file: &dyn StorageBackend) -> io::Result<()> {
        if file.len()? < PAGE as u64 || read(file, 0, 4)? != b"redb" {
            return Ok(());
        }
        write(file, self, UNSYNCED)
    }

    /// Removes the unsynced marker.
    pub(crate) fn clear_note(file: &dyn StorageBackend) -> io::Result<()> {
        if Self::unsynced(file)?.is_some() { write(file, Self::default(), &[0; 8]) } else { Ok(()) }
    }
}

/// Writes the mount and the marker in a single write. An old mount next to a new marker would
/// wrongly suggest that the file system has been remounted since the failure.
fn write(file: &dyn StorageBackend, mount: Mount, mark: &[u8]) -> io::Result<()> {
    let between = read(file, NOTE + 24, 8)?;
    let (boot, number) = (mount.boot.to_le_bytes(), mount.number.to_le_bytes());
    let note = [&boot[..], &number[..], &between[..], mark].concat();
    file.write(NOTE, &note).or_else(|_| file.write(NOTE, &note))
}

/// Returns the device and file system type of `path`, given the contents of `mountinfo`.
#[cfg(target_os = "linux")]
fn find<'a>(mounts: &'a str, path: &Path) -> Option<(&'a str, &'a str)> {
    let mounts = mounts.lines().filter_map(|line| {
        let (place, kind) = line.split_once(" - ")?;
        let mut place = place.split(' ').skip(2);
        let (device, at) = (place.next()?, place.nth(1)?);
        let at = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")]
            .iter()
            .fold(at.to_owned(), |at, (code, letter)| at.replace(code, letter));
        path.starts_with(&at).then_some((at.len(), (device, kind.split(' ').next()?)))
    });
    // Of two mounts at the same mount point, the later mount hides the earlier.
    mounts.max_by_key(|(length, _)| *length).map(|(_, found)| found)
}

/// Returns the machine's boot ID. Returns `None` in a container with a boot ID of its own, which
/// changes without a reboot of the machine.
#[cfg(target_os = "linux")]
fn boot() -> Option<u128> {
    let device = |path| fs::metadata(path).ok().map(|file| file.dev());
    let is_own = device("/proc/sys/kernel/random/boot_id")? == device("/proc/self")?;
    clock::boot().filter(|_| is_own)
}

/// Returns a number that the kernel assigns to a file system at mount time and does not reuse until
/// the next reboot. Additional mount points, as in containers, do not change the number.
#[cfg(target_os = "linux")]
fn number(device: &str, kind: &str) -> Option<u64> {
    let link = fs::read_link(format!("/sys/dev/block/{device}")).ok()?;
    // A loop device is backed by a file, whose page cache can outlive the mount.
    let name = link.file_name()?.to_str().filter(|name| !name.starts_with("loop"))?;
    let mounted = fs::metadata(format!("/sys/fs/{kind}/{name}")).ok()?;
    (mounted.dev() == fs::metadata("/sys").ok()?.dev()).then(|| mounted.ino())
}

/// The file system types that are backed by local disks.
#[cfg(target_os = "linux")]
const LOCAL: &[&str] = &[
    "bcachefs", "btrfs", "exfat", "ext2", "ext3", "ext4", "f2fs", "jfs", "ntfs3", "overlay",
    "vfat", "xfs", "zfs",
];
/// The offset of the unsynced marker, at the end of the first page. The `TRIED` marker lies between
/// the mount and `UNSYNCED`.
const NOTE: u64 = (PAGE - LENGTH) as u64;
const LENGTH: usize = 40;
/// Marks that the disk may lack data present in the page cache. Earlier releases write only these
/// bytes, without the mount.
const UNSYNCED: &[u8] = b"unsynced";

#[cfg(test)]
mod tests {
    use redb::backends::InMemoryBackend;

    use super::super::disk::TRIED;
    use super::*;

    #[test]
    fn only_what_is_surely_another_mount_ends_one() {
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
        for (then, present, is_over) in cases {
            assert_eq!(then.is_over(present), is_over, "{then:?}, {present:?}");
        }
    }

    #[test]
    fn a_note_says_since_when_and_leaves_the_other_mark_alone() {
        let file = InMemoryBackend::new();
        file.set_len(PAGE as u64).unwrap();
        file.write(0, b"redb").unwrap();
        TRIED.put_on(&file).unwrap();
        let mount = Mount { boot: 5, number: 7 };
        for _ in 0..2 {
            assert_eq!(Mount::unsynced(&file).unwrap(), None);
            mount.note(&file).unwrap();
            assert_eq!(Mount::unsynced(&file).unwrap(), Some(mount));
            Mount::clear_note(&file).unwrap();
        }
        // Write the marker without a mount, as earlier releases do.
        file.write(PAGE as u64 - 8, UNSYNCED).unwrap();
        assert_eq!(Mount::unsynced(&file).unwrap(), Some(Mount::default()));
        assert!(TRIED.is_on(&file).unwrap());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_file_is_on_the_file_system_that_was_mounted_last_on_its_way() {
        let mounts = "28 1 254:0 / / rw,relatime - ext4 /dev/vda rw\n\
            30 28 0:50 / /data rw shared:1 master:2 - nfs4 host:/data rw\n\
            31 28 8:1 / /data rw - xfs /dev/sda1 rw\n\
            32 28 8:2 / /my\\040data rw - btrfs /dev/sda2 rw";
        for (path, found) in [
            ("/database/a", ("254:0", "ext4")),
            ("/data/a", ("8:1", "xfs")),
            ("/my data/a", ("8:2", "btrfs")),
        ] {
            assert_eq!(find(mounts, Path::new(path)), Some(found), "{path}");
        }
    }
}
