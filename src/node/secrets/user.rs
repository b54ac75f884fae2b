//! The user's secret, which the processes of one user share through a private file.
//!
//! The file is `TELLWIRE_SECRET_FILE` if that variable is set. Otherwise it is in the home
//! directory, or in the temporary directory if the home directory is missing or read-only.

use std::env;
use std::fs::{self, Metadata};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::deterministic::fill_from_system;
use crate::files::{display_path, private_options};
use crate::secret::SharedSecret;

/// The secret of the user who runs this process.
pub(super) struct UserSecret {
    pub(super) secret: SharedSecret,
    /// The file of the secret. `None` if the secret exists only in this process.
    file: Option<PathBuf>,
}

/// A place where the secret may be stored.
struct Place {
    path: PathBuf,
    /// The user who must own the file. `None` for a path that the user has chosen.
    owner: Option<u32>,
}

impl UserSecret {
    /// Returns the secret if a listener has created it.
    pub(super) fn find() -> Option<Self> {
        let stored = places().iter().find_map(|place| place.read().ok()?);
        stored.or_else(|| Some(Self { secret: PROCESS_SECRET.get()?.clone(), file: None }))
    }

    /// Returns the secret, and creates it if necessary. Fails if the file exists but is unsafe.
    pub(super) fn find_or_create() -> Result<Self, String> {
        for place in places() {
            if let Some(found) = place.read()? {
                return Ok(found);
            }
            if let Err(error) = create(&place.path) {
                let path = display_path(&place.path);
                tracing::debug!(path, %error, "did not create the user's secret file");
            }
            // Another process may have created the file in the meantime.
            if let Some(found) = place.read()? {
                return Ok(found);
            }
        }
        let text = random_text().map_err(|error| format!("no source of randomness: {error}"))?;
        Ok(Self { secret: PROCESS_SECRET.get_or_init(|| text.into()).clone(), file: None })
    }

    /// Returns whether other processes can read the secret.
    pub(super) fn is_stored(&self) -> bool {
        self.file.is_some()
    }

    /// Tells the reader of a refusal where this process takes the secret from.
    pub(super) fn describe(found: Option<&Self>) -> String {
        let source = match found.and_then(|found| found.file.as_deref()) {
            Some(file) => format!("uses {}", display_path(file)),
            None => {
                let paths = Vec::from_iter(places().iter().map(|place| display_path(&place.path)));
                format!("has no usable file at {}", paths.join(" or "))
            }
        };
        format!(
            "without a shared secret, processes on loopback connect only if they have the same \
             secret file (TELLWIRE_SECRET_FILE), and this process {source}; a connection through a \
             port forward also needs `allow_plaintext` (`--allow-plaintext` for the command)"
        )
    }
}

impl Place {
    /// Reads the secret. Returns `None` if the file is missing, unreadable or another user's.
    fn read(&self) -> Result<Option<UserSecret>, String> {
        // The owner of a symbolic link decides where it leads.
        let is_own = |owner| fs::symlink_metadata(&self.path).is_ok_and(|link| owns(owner, &link));
        if !self.owner.is_none_or(is_own) {
            return Ok(None);
        }
        let Some(metadata) = fs::metadata(&self.path).ok().filter(Metadata::is_file) else {
            return Ok(None);
        };
        let path = display_path(&self.path);
        if is_public(&metadata) {
            return Err(format!(
                "every user has access to {path}; delete the file, or restrict it with `chmod 600`"
            ));
        }
        let Ok(secret) = fs::read(&self.path).map(SharedSecret::new) else { return Ok(None) };
        match secret.fault() {
            Some(fault) => Err(format!("{path}: {fault}; delete the file to get a new secret")),
            None => Ok(Some(UserSecret { secret, file: Some(self.path.clone()) })),
        }
    }
}

/// Returns the places of the secret, in the order of preference.
fn places() -> Vec<Place> {
    let chosen = env::var_os("TELLWIRE_SECRET_FILE");
    if let Some(path) = chosen.filter(|path| !path.to_string_lossy().trim().is_empty()) {
        return vec![Place { path: path.into(), owner: None }];
    }
    let Ok(user) = current_user() else { return Vec::new() };
    let home = env::home_dir().filter(|home| home.is_absolute());
    let temporary = env::temp_dir().join(format!("tellwire-secret-{user}"));
    let paths = home.map(|home| home.join(".tellwire-secret")).into_iter().chain([temporary]);
    paths.map(|path| Place { path, owner: Some(user) }).collect()
}

/// Creates a file with a new secret, unless the path exists.
///
/// The file gets its name only when it is complete, and a link never replaces a file. Processes
/// that race therefore all read the secret of the first.
fn create(path: &Path) -> io::Result<()> {
    let mut draft = path.as_os_str().to_owned();
    draft.push(format!(".{:.16}", random_text()?));
    let mut file = private_options().create_new(true).open(&draft)?;
    let mut publish = || {
        if is_public(&file.metadata()?) {
            return Err(io::Error::other("the file system has no permissions"));
        }
        writeln!(file, "{}", random_text()?)?;
        file.sync_all()?;
        fs::hard_link(&draft, path)
    };
    let published = publish();
    published.and(fs::remove_file(&draft))
}

fn random_text() -> io::Result<String> {
    let mut bytes = [0; 32];
    fill_from_system(&mut bytes)?;
    Ok(hex::encode(bytes))
}

/// Returns the effective user ID, which the standard library reveals only as the owner of a new
/// descriptor.
#[cfg(unix)]
fn current_user() -> io::Result<u32> {
    use std::os::fd::OwnedFd;
    use std::os::unix::fs::MetadataExt;

    let socket = std::os::unix::net::UnixDatagram::unbound()?;
    Ok(fs::File::from(OwnedFd::from(socket)).metadata()?.uid())
}

#[cfg(unix)]
fn owns(user: u32, file: &Metadata) -> bool {
    std::os::unix::fs::MetadataExt::uid(file) == user
}

/// Returns whether all users have access. The owner may share the file with a group.
#[cfg(unix)]
fn is_public(file: &Metadata) -> bool {
    std::os::unix::fs::MetadataExt::mode(file) & 0o006 != 0
}

// On other platforms, both directories are private to the user.
#[cfg(not(unix))]
fn current_user() -> io::Result<u32> {
    Ok(0)
}

#[cfg(not(unix))]
fn owns(_: u32, _: &Metadata) -> bool {
    true
}

#[cfg(not(unix))]
fn is_public(_: &Metadata) -> bool {
    false
}

/// The secret of a process that cannot create a file.
static PROCESS_SECRET: OnceLock<SharedSecret> = OnceLock::new();
