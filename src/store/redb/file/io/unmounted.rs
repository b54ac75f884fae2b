//! Detection of a disk that is configured in `/etc/fstab`, but is not mounted yet.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the mount point above `directory` at which a configured file system is missing. Returns
/// `None` on a system that lacks either table.
pub(crate) fn missing_mount(directory: &Path) -> Option<PathBuf> {
    let read = |path: &str| Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned());
    let mounted = read("/proc/self/mounts")?;
    find_missing(&read("/etc/fstab")?, &mounted, &fs::canonicalize(directory).ok()?)
}

/// Both tables have the format of `fstab`.
fn find_missing(configured: &str, mounted: &str, directory: &Path) -> Option<PathBuf> {
    let expected = mount_points(configured)
        // A file system in memory has no earlier store.
        .filter(|(_, fs_type)| *fs_type != "tmpfs")
        .map(|(point, _)| fs::canonicalize(&point).unwrap_or(point))
        .filter(|point| point.parent().is_some() && directory.starts_with(point))
        .max_by_key(|point| point.components().count())?;
    let is_mounted = mount_points(mounted)
        .any(|(point, _)| directory.starts_with(&point) && point.starts_with(&expected));
    (!is_mounted).then_some(expected)
}

/// Returns the mount points in a table, each with the type of its file system.
fn mount_points(table: &str) -> impl Iterator<Item = (PathBuf, &str)> {
    table.lines().filter_map(|line| {
        let mut fields = line.split_whitespace();
        fields.next().filter(|device| !device.starts_with('#'))?;
        let point = fields.next().filter(|point| point.starts_with('/'))?;
        Some((unescape(point).into(), fields.next()?))
    })
}

/// Decodes the octal escapes in a mount point.
pub(super) fn unescape(point: &str) -> String {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    escapes.iter().fold(point.to_owned(), |text, (escape, plain)| text.replace(escape, plain))
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn only_a_configured_disk_that_is_not_mounted_is_missing() {
        let configured = "UUID=1 / ext4 defaults 0 1\n\
                          # /dev/old /t/old ext4\n\
                          /dev/swap none swap sw\n\
                          tmpfs /t/memory tmpfs\n\
                          /dev/a\t/t/data/ xfs nofail\n\
                          /dev/b /t/data/my\\040shop ext4 noauto\n\
                          /dev/c /t/absent ext4 nofail\n";
        let mounted = "/dev/a /t/data xfs rw 0 0\n/dev/d /t/absent/volume ext4 rw 0 0\n";
        for (directory, missing) in [
            ("/t/absent", Some("/t/absent")),
            ("/t/absent/shop", Some("/t/absent")),
            ("/t/data/my shop", Some("/t/data/my shop")),
            ("/t/absent/volume/shop", None),
            ("/t/absentee", None),
            ("/t/data/shop", None),
            ("/t/memory", None),
            ("/t/old", None),
        ] {
            let found = find_missing(configured, mounted, Path::new(directory));
            assert_eq!(found, missing.map(PathBuf::from), "{directory}");
        }
    }
}
