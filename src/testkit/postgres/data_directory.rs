//! The data directory of a temporary server, which comes from `initdb` or from a cache.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::{ServerUser, as_user, run};

/// Creates the data directory `data` in `dir`, owned by `user`.
///
/// Processes can share `cache`, because an entry appears atomically and never changes.
pub(super) fn create(
    bin_dir: &Path,
    dir: &Path,
    user: Option<ServerUser>,
    cache: Option<&Path>,
) -> io::Result<()> {
    let data = dir.join("data");
    let entry = cache.map(|cache| cache_entry(cache, bin_dir, dir)).transpose()?;
    if let Some(entry) = entry.as_deref().filter(|entry| entry.is_dir()) {
        return copy(entry, &data, user);
    }
    run(as_user(&bin_dir.join("initdb"), user).current_dir(dir).args(INITDB_ARGUMENTS))?;
    if let Some(entry) = entry {
        keep(&data, &entry);
    }
    Ok(())
}

/// Returns the path of the entry for an installation and for the owner of `dir`, because only its
/// creator can read an entry. An upgraded installation gets a new entry.
fn cache_entry(cache: &Path, bin_dir: &Path, dir: &Path) -> io::Result<PathBuf> {
    let server = fs::metadata(bin_dir.join("postgres"))?;
    let owner = fs::metadata(dir)?.uid();
    let mut hasher = DefaultHasher::new();
    (bin_dir, server.len(), server.modified()?, owner, INITDB_ARGUMENTS).hash(&mut hasher);
    Ok(cache.join(format!("{:016x}", hasher.finish())))
}

/// Copies a new data directory into the cache. A failure only costs time: either another process
/// has been faster, or the next server runs `initdb` too.
fn keep(data: &Path, entry: &Path) {
    let incomplete = entry.with_extension(format!("{:08x}", fastrand::u32(..)));
    let kept = entry
        .parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| copy(data, &incomplete, None))
        .and_then(|()| fs::rename(&incomplete, entry));
    if kept.is_err() {
        drop(fs::remove_dir_all(&incomplete));
    }
}

fn copy(from: &Path, to: &Path, owner: Option<ServerUser>) -> io::Result<()> {
    if from.is_dir() {
        // The server refuses a data directory that other users can access.
        fs::DirBuilder::new().mode(0o700).create(to)?;
        for child in fs::read_dir(from)? {
            let name = child?.file_name();
            copy(&from.join(&name), &to.join(&name), owner)?;
        }
    } else {
        fs::copy(from, to)?;
    }
    owner.map_or(Ok(()), |ServerUser { uid, gid }| chown(to, Some(uid), Some(gid)))
}

const INITDB_ARGUMENTS: [&str; 10] =
    ["-D", "data", "-U", "postgres", "-E", "UTF8", "--locale=C", "-A", "trust", "-N"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_directory_is_copied_until_the_server_is_upgraded() {
        let root = tempfile::tempdir().unwrap();
        let [bin_dir, cache] = ["bin", "cache"].map(|name| root.path().join(name));
        // The installation has no `initdb`, so only a copy can succeed.
        fs::create_dir(&bin_dir).unwrap();
        fs::write(bin_dir.join("postgres"), "15.1").unwrap();
        let create_in = |name| {
            let dir = root.path().join(name);
            fs::create_dir(&dir).unwrap();
            create(&bin_dir, &dir, None, Some(&cache))
        };

        let entry = cache_entry(&cache, &bin_dir, root.path()).unwrap();
        for version in ["first", "second"] {
            let data = root.path().join(version);
            fs::create_dir_all(data.join("base")).unwrap();
            fs::write(data.join("base/PG_VERSION"), version).unwrap();
            keep(&data, &entry);
        }
        assert_eq!(fs::read_dir(&cache).unwrap().count(), 1, "the loser removes its copy");
        create_in("copy").unwrap();
        assert_eq!(fs::read(root.path().join("copy/data/base/PG_VERSION")).unwrap(), b"first");

        fs::write(bin_dir.join("postgres"), "15.10").unwrap();
        assert_eq!(create_in("upgraded").unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
