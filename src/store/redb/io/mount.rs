//! Since when a system remembers what was written to a disk.
//!
//! After a failed write, it shows what the disk does not have, until the file system is mounted
//! anew. From then on, it shows what the disk has.

use std::io;
#[cfg(target_os = "linux")]
use std::{fs, os::unix::fs::MetadataExt, path::Path};

use redb::StorageBackend;

use super::disk::{PAGE, read};
#[cfg(target_os = "linux")]
use crate::store::clock;

/// One mount of a file system. What the system does not say is 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Mount {
    /// The run of the machine.
    pub(crate) boot: u128,
    /// Which mount it is in that run.
    pub(crate) number: u64,
}

impl Mount {
    /// Returns the mount that a file is reached through.
    #[cfg(target_os = "linux")]
    pub(crate) fn of(path: &Path) -> Self {
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let path = fs::canonicalize(path).unwrap_or_default();
        let Some((device, kind)) = find(&mounts, &path) else { return Self::default() };
        // Another machine remembers what is written to its disk, whatever this one does.
        if !LOCAL.contains(&kind) {
            return Self::default();
        }
        Self { boot: boot().unwrap_or(0), number: number(device, kind).unwrap_or(0) }
    }

    /// Returns whether all that the system remembered in this mount is surely forgotten.
    pub(crate) fn is_over(self, present: Self) -> bool {
        let is_other = |one: u128, other: u128| one != 0 && other != 0 && one != other;
        is_other(self.boot, present.boot) || is_other(self.number.into(), present.number.into())
    }

    pub(crate) fn is_known(self) -> bool {
        self != Self::default()
    }

    /// Says what a store can do that has no room to move.
    pub(crate) fn way_out(self) -> &'static str {
        match self {
            Self { number: 1.., .. } => "mount the disk anew, as a restart of the machine does",
            Self { boot: 1.., .. } => "restart the machine",
            Self { .. } => "end the program, and copy the file to a larger disk",
        }
    }

    /// Returns the mount in which the disk has missed some of a file, if that is noted there.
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

    /// Notes in the file of a database that the disk may lack some of it since this mount, for the
    /// processes after this one.
    pub(crate) fn note(self, file: &dyn StorageBackend) -> io::Result<()> {
        if file.len()? < PAGE as u64 || read(file, 0, 4)? != b"redb" {
            return Ok(());
        }
        write(file, self, UNSYNCED)
    }

    /// Takes that note away.
    pub(crate) fn clear_note(file: &dyn StorageBackend) -> io::Result<()> {
        if Self::unsynced(file)?.is_some() { write(file, Self::default(), &[0; 8]) } else { Ok(()) }
    }
}

/// Writes all of the note at once: an old mount beside a new mark would say that all is well.
fn write(file: &dyn StorageBackend, mount: Mount, mark: &[u8]) -> io::Result<()> {
    let between = read(file, NOTE + 24, 8)?;
    let (boot, number) = (mount.boot.to_le_bytes(), mount.number.to_le_bytes());
    let note = [&boot[..], &number[..], &between[..], mark].concat();
    file.write(NOTE, &note).or_else(|_| file.write(NOTE, &note))
}

/// Finds the device and the type of the file system that a path is on.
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
    // Of two at one place, the later one hides the other.
    mounts.max_by_key(|(length, _)| *length).map(|(_, found)| found)
}

/// Returns the run of the machine. Containers that make up one of their own come and go while it
/// goes on.
#[cfg(target_os = "linux")]
fn boot() -> Option<u128> {
    let device = |path| fs::metadata(path).ok().map(|file| file.dev());
    let is_own = device("/proc/sys/kernel/random/boot_id")? == device("/proc/self")?;
    clock::boot().filter(|_| is_own)
}

/// Returns the number that the kernel has given to a file system when it was mounted, and gives to
/// no other one until the machine is started again. Further places for it, as in containers, change
/// nothing.
#[cfg(target_os = "linux")]
fn number(device: &str, kind: &str) -> Option<u64> {
    let link = fs::read_link(format!("/sys/dev/block/{device}")).ok()?;
    // The disk of a loop device is a file, of which the system may remember more.
    let name = link.file_name()?.to_str().filter(|name| !name.starts_with("loop"))?;
    let mounted = fs::metadata(format!("/sys/fs/{kind}/{name}")).ok()?;
    (mounted.dev() == fs::metadata("/sys").ok()?.dev()).then(|| mounted.ino())
}

/// File systems whose disks belong to this machine.
#[cfg(target_os = "linux")]
const LOCAL: &[&str] = &[
    "bcachefs", "btrfs", "exfat", "ext2", "ext3", "ext4", "f2fs", "jfs", "ntfs3", "overlay",
    "vfat", "xfs", "zfs",
];
/// Where the note is: at the end of the first page, around the mark of a write that is tried.
const NOTE: u64 = (PAGE - LENGTH) as u64;
const LENGTH: usize = 40;
/// The disk may lack some of what the file seems to have. Earlier versions note only that.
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
        // As an earlier version does.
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
