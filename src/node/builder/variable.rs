//! One variable of the environment, and whether it has what it should.
//!
//! `SHOP_SECRET` has a text itself, and `SHOP_SECRET_FILE` the path of the file with it. Each
//! refuses what the other one takes, and names that one. No refusal shows the value, which may be
//! the secret.

use std::io::ErrorKind;
use std::path::Path;

use crate::files::SHORTEST_SECRET;

/// A variable that is set.
#[derive(Clone, Copy)]
pub(super) struct Variable<'a> {
    /// What its name begins with: `SHOP_`.
    pub(super) prefix: &'a str,
    /// The rest of its name.
    pub(super) name: &'a str,
    pub(super) value: &'a str,
}

impl<'a> Variable<'a> {
    /// Returns the value, unless it is the path of a file.
    pub(super) fn itself(self) -> Result<&'a str, String> {
        let Self { prefix, name, value } = self;
        match is_path(Path::new(value)) {
            true => Err(format!("it has the path of a file, which {prefix}{name}_FILE takes")),
            false => Ok(value),
        }
    }

    /// Returns the secret that the value is, and warns if it only holds the place of one. That is
    /// no error: all nodes agree on it, so a cluster may run with it.
    pub(super) fn secret(self) -> Result<&'a str, String> {
        let Self { prefix, name, value } = self;
        if is_placeholder(value) {
            tracing::warn!(
                "{prefix}{name} has the name of a variable, which nothing has replaced: anybody \
                 can guess that secret"
            );
        }
        self.itself()
    }

    /// Returns the addresses that the value is, unless it reads like a secret: an error about an
    /// address would show it.
    pub(super) fn addresses(self) -> Result<&'a str, String> {
        let Self { prefix, value, .. } = self;
        match value.len() >= SHORTEST_SECRET && !value.contains([':', '.', ',', ' ']) {
            true => Err(format!(
                "it has no address, such as `tcp://host:2551`; {prefix}SECRET takes a secret"
            )),
            false => Ok(value),
        }
    }

    /// Returns what is in the file that the value names.
    pub(super) fn contents(self) -> Result<Vec<u8>, String> {
        let (prefix, itself) = (self.prefix, self.name.trim_end_matches("_FILE"));
        std::fs::read(self.value).map_err(|error| match error.kind() {
            ErrorKind::PermissionDenied => format!("its file cannot be read: {error}"),
            _ => format!(
                "it has the path of no file ({error}); {prefix}{itself} takes the text itself"
            ),
        })
    }

    /// Returns the path that the value is, unless it is an address.
    pub(super) fn path(self) -> Result<&'a str, String> {
        let port = self.value.rsplit(':').next().filter(|port| port.len() < self.value.len());
        let is_address = port.is_some_and(|port| port.parse::<u16>().is_ok());
        match is_address && !Path::new(self.value).exists() {
            true => {
                Err(format!("it has an address, and no path; {}SEEDS takes those", self.prefix))
            }
            false => Ok(self.value),
        }
    }

    /// Returns whether the value goes on with `NAME=`, as when two variables stand in one line.
    #[inline]
    pub(super) fn has_further(self) -> bool {
        let is_capital = |it: char| it.is_ascii_uppercase() || it.is_ascii_digit() || it == '_';
        let Self { prefix, name, value } = self;
        // A line of base64 may end so, and a file may be named after a subject: `O=Shop, CN=web`.
        let is_free = matches!(name, "SECRET" | "SECRET_FORMER") || Path::new(value).exists();
        value.match_indices(|it: char| it.is_whitespace() || it == ';' || it == ',').any(|found| {
            let (at, gap) = found;
            let name = value[at + gap.len()..].split_once('=').map_or("", |(name, _)| name);
            let is_name = name.starts_with(char::is_uppercase) && name.chars().all(is_capital);
            name.starts_with(prefix) || is_name && !is_free && gap.trim().is_empty()
        })
    }

    /// Returns whether the value says yes.
    pub(super) fn is_true(self) -> Result<bool, String> {
        match self.value.to_ascii_lowercase().as_str() {
            "true" | "1" | "yes" | "on" => Ok(true),
            "false" | "0" | "no" | "off" => Ok(false),
            _ => Err("it is neither true nor false".to_owned()),
        }
    }
}

/// Returns whether a text is all that a shell, Kubernetes or a template should have replaced.
pub(super) fn is_placeholder(text: &str) -> bool {
    let is_name = |name: &str| name.bytes().all(|it| it.is_ascii_uppercase() || it == b'_');
    let is_between = |[open, close]: [&str; 2]| text.starts_with(open) && text.ends_with(close);
    [["${", "}"], ["$(", ")"], ["{{", "}}"]].into_iter().any(is_between)
        || text.strip_prefix('$').is_some_and(is_name)
}

/// Returns whether there is a file, or at least the folder for it: the file may be missing.
fn is_path(path: &Path) -> bool {
    // The root is the folder of any text that begins with a slash, as secrets may.
    let folder = path.parent().filter(|folder| folder.parent().is_some());
    path.exists() || folder.is_some_and(Path::is_dir) || reads_as_path(path)
}

/// Returns whether a text is the path of a file that somebody has forgotten to bring: words in
/// small letters behind slashes, as no secret has them.
fn reads_as_path(path: &Path) -> bool {
    let text = path.to_str().unwrap_or_default();
    let is_word = |word: &str| {
        let letters =
            |letter: char| letter.is_ascii_lowercase() || matches!(letter, '-' | '_' | '.');
        !word.is_empty() && word.chars().all(letters)
    };
    text.strip_prefix('/').is_some_and(|rest| rest.contains('/') && rest.split('/').all(is_word))
}
