//! Files that the library makes, and the names of those that it is given.
//!
//! What it makes may hold what users have said, so nobody but the owner reads it, whatever the
//! umask.
//!
//! Floor 0.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

/// Returns options to write a file, which is its owner's alone if that makes it; one that is there
/// keeps its mode. Where there are no modes, a file has the rights of its folder.
pub(crate) fn private() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Gives a file the owner, the group and the rights of the one whose place it is to take; returns
/// whether this process may do all that. Another group gets none of the rights of the old one.
pub(crate) fn inherit(file: &File, from: &Path) -> io::Result<bool> {
    let old = from.metadata()?;
    #[cfg(unix)]
    {
        use std::os::unix::fs::{MetadataExt, fchown};

        let new = file.metadata()?;
        let has_group = new.gid() == old.gid() || fchown(file, None, Some(old.gid())).is_ok();
        // While it is still this process's own.
        inherit_rights(file, from, old.mode(), has_group)?;
        let has_owner = new.uid() == old.uid() || fchown(file, Some(old.uid()), None).is_ok();
        Ok(has_group && has_owner)
    }
    #[cfg(not(unix))]
    file.set_permissions(old.permissions()).map(|()| true)
}

/// Gives a file the rights of another, which has this mode; those of the group if it is the same.
#[cfg(unix)]
fn inherit_rights(file: &File, from: &Path, mode: u32, has_group: bool) -> io::Result<()> {
    // Beside a list, the bits of the group are the most that it allows to anybody.
    let has_list = inherit_acl(file, from, has_group)?;
    let mode = if has_group || has_list { mode } else { mode & !0o070 };
    file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(mode))
}

#[cfg(all(unix, not(target_os = "linux")))]
fn inherit_acl(_: &File, _: &Path, _: bool) -> io::Result<bool> {
    Ok(false)
}

/// Gives a file the access control list of another, or none; returns whether there is one.
#[cfg(target_os = "linux")]
fn inherit_acl(file: &File, from: &Path, has_group: bool) -> io::Result<bool> {
    use rustix::fs::{XattrFlags, fremovexattr, fsetxattr, getxattr};
    use rustix::io::Errno;

    let mut list = vec![0; LONGEST_ACL];
    match getxattr(from, ACL, &mut list[..]) {
        Ok(length) => {
            // A version, and then rules: for whom in two bytes, the rights in two, an id in four.
            for rule in (4..length).step_by(8) {
                if !has_group && list[rule] == OF_OWN_GROUP {
                    list[rule + 2] = 0;
                }
            }
            fsetxattr(file, ACL, &list[..length], XattrFlags::empty())?;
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

/// Names a file in errors and in the log. What leads nowhere and looks like a secret may be one
/// that was given in place of its path, so that is not shown.
pub(crate) fn shown(path: &Path) -> String {
    match may_be_secret(path) {
        true => "a text in place of a path".to_owned(),
        false => path.display().to_string(),
    }
}

/// Returns whether a path is none, but the text of a key or a secret: long, without a dot, and with
/// a first folder that is not there either, since base64 has slashes too.
fn may_be_secret(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let is_long = || path.iter().any(|part| part.len() >= SHORTEST_SECRET);
    let first = || path.ancestors().filter(|it| it.file_name().is_some()).last();
    text.contains("-----BEGIN")
        || (!text.contains('.') && is_long() && !first().is_some_and(Path::exists))
}

/// Where Linux keeps the access control list of a file.
#[cfg(target_os = "linux")]
const ACL: &str = "system.posix_acl_access";
/// How a rule in there says that it is for the group of the file.
#[cfg(target_os = "linux")]
const OF_OWN_GROUP: u8 = 4;
/// The most bytes that it keeps there.
#[cfg(target_os = "linux")]
const LONGEST_ACL: usize = 64 * 1024;
/// Bytes between two slashes from which on a text is taken for a secret.
pub(crate) const SHORTEST_SECRET: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn a_file_that_takes_the_place_of_another_is_open_to_the_same_users() {
        use rustix::fs::{XattrFlags, getxattr, setxattr};

        // Its owner and user 1000 may read and write, and its group so much: tag, rights and id.
        let with_group = |group| {
            let rules = [(1, 6, u32::MAX), (2, 6, 1_000), (4, group, u32::MAX), (16, 6, u32::MAX)];
            let mut list = 2_u32.to_le_bytes().to_vec();
            for (tag, rights, id) in rules.into_iter().chain([(32_u8, 0_u8, u32::MAX)]) {
                list.extend([tag, 0, rights, 0].into_iter().chain(id.to_le_bytes()));
            }
            list
        };
        let list = with_group(4);
        let folder = tempfile::tempdir().unwrap();
        let make = |name: &str| private().create(true).open(folder.path().join(name)).unwrap();
        let list_of = |name: &str| {
            let mut read = [0; 64];
            let length = getxattr(folder.path().join(name), ACL, &mut read).ok()?;
            Some(read[..length].to_vec())
        };
        let set = |path: &Path, name| setxattr(path, name, &list, XattrFlags::empty());
        drop((make("plain"), make("listed")));
        if set(&folder.path().join("listed"), ACL).is_err() {
            // This file system has none.
            return;
        }
        // New files begin with that of their folder.
        set(folder.path(), "system.posix_acl_default").unwrap();
        for old in ["plain", "listed"] {
            assert!(inherit(&make("new"), &folder.path().join(old)).unwrap());
            assert_eq!(list_of("new"), list_of(old), "{old}");
        }
        inherit_rights(&make("new"), &folder.path().join("listed"), 0o660, false).unwrap();
        assert_eq!(list_of("new"), Some(with_group(0)), "another group gets nothing");
    }

    #[test]
    fn a_secret_in_place_of_a_path_is_not_shown_and_a_missing_file_is() {
        for secret in [
            "6f1ed002ab5595859014ebf0951522d9",
            "MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQg/k3+yRZzQv1c0bX8m2Jt5w==",
            "/k3+yRZzQv1c0bX8m2Jt5w==",
            "Subject: web-1.shop -----BEGIN PRIVATE KEY-----",
        ] {
            assert_eq!(shown(Path::new(secret)), "a text in place of a path");
        }
        let folder = std::env::temp_dir().join("6f1ed002ab5595859014ebf0951522d9");
        for missing in ["node.key", "key", "/nowhere/at/all", folder.to_str().unwrap()] {
            assert_eq!(shown(Path::new(missing)), missing);
        }
    }
}
