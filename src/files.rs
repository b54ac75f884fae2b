//! File permissions, and safe display of user-supplied paths.
//!
//! Files that the library creates may contain user data, so only their owner can read them,
//! regardless of the umask.
//!
//! Layer 0.

#[cfg(test)]
#[path = "../tests/common/saved_forms.rs"]
pub(crate) mod saved_forms;

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

/// Fsyncs the parent directory, so that the file's name survives a machine crash.
pub(crate) fn fsync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    // Only Unix can open a directory like a file.
    if cfg!(unix) { File::open(parent.unwrap_or(Path::new(".")))?.sync_all() } else { Ok(()) }
}

/// Returns options for writing a file that, if newly created, only its owner can access.
///
/// An existing file keeps its mode. On platforms without file modes, a new file inherits the
/// permissions of its directory.
pub(crate) fn private_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Copies the owner, group and permissions of `from` to the file that will replace `from`. Returns
/// whether the process was allowed to set both the owner and the group.
///
/// If the group cannot be copied, the file's group gets none of the old group's permissions.
pub(crate) fn copy_ownership(file: &File, from: &Path) -> io::Result<bool> {
    let old = from.metadata()?;
    #[cfg(unix)]
    {
        use std::os::unix::fs::{MetadataExt, fchown};

        let new = file.metadata()?;
        let has_group = new.gid() == old.gid() || fchown(file, None, Some(old.gid())).is_ok();
        // The permissions are set first, while this process still owns the file.
        copy_permissions(file, from, old.mode(), has_group)?;
        let has_owner = new.uid() == old.uid() || fchown(file, Some(old.uid()), None).is_ok();
        Ok(has_group && has_owner)
    }
    #[cfg(not(unix))]
    file.set_permissions(old.permissions()).map(|()| true)
}

/// Copies the permissions of `from`, whose mode is `mode`. The group's permissions are copied only
/// if `has_group` is set.
#[cfg(unix)]
fn copy_permissions(file: &File, from: &Path, mode: u32, has_group: bool) -> io::Result<()> {
    // With an ACL, the group bits hold the ACL mask, which limits all named users and groups.
    let has_acl = copy_acl(file, from, has_group)?;
    let mode = if has_group || has_acl { mode } else { mode & !0o070 };
    file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(mode))
}

#[cfg(all(unix, not(target_os = "linux")))]
fn copy_acl(_: &File, _: &Path, _: bool) -> io::Result<bool> {
    Ok(false)
}

/// Copies the POSIX access control list (ACL) of `from`, or removes the file's ACL if `from` has
/// none. Returns whether the file has an ACL.
#[cfg(target_os = "linux")]
fn copy_acl(file: &File, from: &Path, has_group: bool) -> io::Result<bool> {
    use rustix::fs::{XattrFlags, fremovexattr, fsetxattr, getxattr};
    use rustix::io::Errno;

    let mut acl = vec![0; MAX_ACL_BYTES];
    match getxattr(from, ACL, &mut acl[..]) {
        Ok(length) => {
            // A 4-byte version precedes the entries. Each entry has a 2-byte tag, 2 bytes of
            // permissions and a 4-byte id.
            for entry in (4..length).step_by(8) {
                if !has_group && acl[entry] == ACL_GROUP_OBJ {
                    acl[entry + 2] = 0;
                }
            }
            fsetxattr(file, ACL, &acl[..length], XattrFlags::empty())?;
            Ok(true)
        }
        Err(Errno::NODATA) => match fremovexattr(file, ACL) {
            Ok(()) | Err(Errno::NODATA | Errno::NOTSUP) => Ok(false),
            Err(error) => Err(error.into()),
        },
        Err(Errno::NOTSUP) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Formats a path for errors and logs. A nonexistent path that looks like a secret is redacted,
/// because the user may have passed the secret instead of its path.
pub(crate) fn display_path(path: &Path) -> String {
    if may_be_secret(path) {
        "<redacted text in place of a path>".to_owned()
    } else {
        path.display().to_string()
    }
}

/// Returns whether a supposed path is probably the text of a key or a secret.
///
/// Such a text contains a PEM header, or has a long component, no dot, and a first component that
/// does not exist. A slash alone proves nothing, because base64 contains slashes too.
fn may_be_secret(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let is_long = || path.iter().any(|part| part.len() >= MIN_SECRET_BYTES);
    let first = || path.ancestors().filter(|ancestor| ancestor.file_name().is_some()).last();
    text.contains("-----BEGIN")
        || (!text.contains('.') && is_long() && !first().is_some_and(Path::exists))
}

/// The extended attribute in which Linux stores a file's ACL.
#[cfg(target_os = "linux")]
const ACL: &str = "system.posix_acl_access";
/// The tag of the ACL entry for the file's owning group.
#[cfg(target_os = "linux")]
const ACL_GROUP_OBJ: u8 = 4;
/// The maximum size of the ACL attribute, in bytes.
#[cfg(target_os = "linux")]
const MAX_ACL_BYTES: usize = 64 * 1024;
/// The minimum length, in bytes, at which a path component may be a secret.
const MIN_SECRET_BYTES: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn replacement_file_gets_acl_of_original() {
        use rustix::fs::{XattrFlags, getxattr, setxattr};

        // The owner and user 1000 may read and write, and the owning group has the permissions
        // `group`. Each entry is (tag, permissions, id).
        let with_group = |group| {
            let entries =
                [(1, 6, u32::MAX), (2, 6, 1_000), (4, group, u32::MAX), (16, 6, u32::MAX)];
            let mut acl = 2_u32.to_le_bytes().to_vec();
            for (tag, permissions, id) in entries.into_iter().chain([(32_u8, 0_u8, u32::MAX)]) {
                acl.extend([tag, 0, permissions, 0].into_iter().chain(id.to_le_bytes()));
            }
            acl
        };
        let acl = with_group(4);
        let folder = tempfile::tempdir().unwrap();
        let make =
            |name: &str| private_options().create(true).open(folder.path().join(name)).unwrap();
        let acl_of = |name: &str| {
            let mut read = [0; 64];
            let length = getxattr(folder.path().join(name), ACL, &mut read).ok()?;
            Some(read[..length].to_vec())
        };
        let set = |path: &Path, name| setxattr(path, name, &acl, XattrFlags::empty());
        drop((make("plain"), make("listed")));
        if set(&folder.path().join("listed"), ACL).is_err() {
            // The file system does not support ACLs.
            return;
        }
        // New files inherit the default ACL of their directory.
        set(folder.path(), "system.posix_acl_default").unwrap();
        for old in ["plain", "listed"] {
            assert!(copy_ownership(&make("new"), &folder.path().join(old)).unwrap());
            assert_eq!(acl_of("new"), acl_of(old), "{old}");
        }
        copy_permissions(&make("new"), &folder.path().join("listed"), 0o660, false).unwrap();
        assert_eq!(acl_of("new"), Some(with_group(0)), "a different group gets no permissions");
    }

    #[test]
    fn secret_given_as_path_is_redacted_but_missing_file_is_not() {
        for secret in [
            "6f1ed002ab5595859014ebf0951522d9",
            "MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQg/k3+yRZzQv1c0bX8m2Jt5w==",
            "/k3+yRZzQv1c0bX8m2Jt5w==",
            "Subject: web-1.shop -----BEGIN PRIVATE KEY-----",
        ] {
            assert_eq!(display_path(Path::new(secret)), "<redacted text in place of a path>");
        }
        let folder = std::env::temp_dir().join("6f1ed002ab5595859014ebf0951522d9");
        for missing in ["node.key", "key", "/nowhere/at/all", folder.to_str().unwrap()] {
            assert_eq!(display_path(Path::new(missing)), missing);
        }
    }
}
