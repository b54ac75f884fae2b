//! Validation of a single environment variable.
//!
//! `SHOP_SECRET` holds a value directly, and `SHOP_SECRET_FILE` holds the path of a file with the
//! value. Each variable rejects a value meant for the other, and the error names the right
//! variable. Errors never include the value, which may be a secret.

use std::io::ErrorKind;
use std::path::Path;

use crate::files::MIN_SECRET_BYTES;

/// An environment variable with a value.
#[derive(Clone, Copy)]
pub(super) struct Variable<'a> {
    /// The prefix of the name, such as `SHOP_`.
    pub(super) prefix: &'a str,
    /// The name without the prefix.
    pub(super) name: &'a str,
    pub(super) value: &'a str,
}

impl<'a> Variable<'a> {
    /// Returns the value, or an error if the value looks like a file path.
    pub(super) fn literal(self) -> Result<&'a str, String> {
        let Self { prefix, name, value } = self;
        if is_path(Path::new(value)) {
            Err(format!("the value looks like a file path; use {prefix}{name}_FILE for a path"))
        } else {
            Ok(value)
        }
    }

    /// Returns the value as a secret, and warns if the value is an unexpanded placeholder. A
    /// placeholder is not an error, because all nodes agree on the value, so a cluster may be
    /// running with it.
    pub(super) fn secret(self) -> Result<&'a str, String> {
        let Self { prefix, name, value } = self;
        if is_placeholder(value) {
            tracing::warn!(
                "{prefix}{name} contains an unexpanded variable name; anyone can guess this secret"
            );
        }
        self.literal()
    }

    /// Returns the value as addresses. A value that looks like a secret is rejected here, because
    /// an address parse error would reveal the value.
    pub(super) fn addresses(self) -> Result<&'a str, String> {
        let Self { prefix, value, .. } = self;
        if value.len() >= MIN_SECRET_BYTES && !value.contains([':', '.', ',', ' ']) {
            Err(format!(
                "the value is not an address such as `tcp://host:2551`; use {prefix}SECRET for a \
                 secret"
            ))
        } else {
            Ok(value)
        }
    }

    /// Returns the contents of the file that the value names.
    pub(super) fn contents(self) -> Result<Vec<u8>, String> {
        let prefix = self.prefix;
        let literal_name = self.name.trim_end_matches("_FILE");
        std::fs::read(self.value).map_err(|error| match error.kind() {
            ErrorKind::PermissionDenied => format!("cannot read the file: {error}"),
            _ => format!(
                "the value is not the path of a file ({error}); use {prefix}{literal_name} to \
                 give the text directly"
            ),
        })
    }

    /// Returns the value as a path, or an error if the value looks like a network address.
    pub(super) fn path(self) -> Result<&'a str, String> {
        let port = self.value.rsplit(':').next().filter(|port| port.len() < self.value.len());
        let is_address = port.is_some_and(|port| port.parse::<u16>().is_ok());
        if is_address && !Path::new(self.value).exists() {
            Err(format!(
                "the value is an address, not a path; use {}SEEDS for addresses",
                self.prefix
            ))
        } else {
            Ok(self.value)
        }
    }

    /// Returns whether the value contains a further `NAME=`, as when two variables are written on
    /// the same line.
    #[inline]
    pub(super) fn contains_assignment(self) -> bool {
        let is_name_char =
            |letter: char| letter.is_ascii_uppercase() || letter.is_ascii_digit() || letter == '_';
        let Self { prefix, name, value } = self;
        // A line of base64 can end with `=`, and a file can be named after a certificate subject
        // such as `O=Shop, CN=web`.
        let is_free_form = matches!(name, "SECRET" | "SECRET_FORMER") || Path::new(value).exists();
        value
            .match_indices(|letter: char| letter.is_whitespace() || letter == ';' || letter == ',')
            .any(|found| {
                let (index, separator) = found;
                let name =
                    value[index + separator.len()..].split_once('=').map_or("", |(name, _)| name);
                let is_name =
                    name.starts_with(char::is_uppercase) && name.chars().all(is_name_char);
                name.starts_with(prefix) || is_name && !is_free_form && separator.trim().is_empty()
            })
    }

    /// Parses the value as a boolean.
    pub(super) fn is_true(self) -> Result<bool, String> {
        match self.value.to_ascii_lowercase().as_str() {
            "true" | "1" | "yes" | "on" => Ok(true),
            "false" | "0" | "no" | "off" => Ok(false),
            _ => Err("the value is neither true nor false".to_owned()),
        }
    }
}

/// Returns whether the whole text is a placeholder that a shell, Kubernetes or a template engine
/// should have expanded.
pub(super) fn is_placeholder(text: &str) -> bool {
    let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
    let is_enclosed = |[open, close]: [&str; 2]| text.starts_with(open) && text.ends_with(close);
    [["${", "}"], ["$(", ")"], ["{{", "}}"]].into_iter().any(is_enclosed)
        || text.strip_prefix('$').is_some_and(is_name)
}

/// Returns whether a value is probably a path. The file itself may be missing, so an existing
/// parent directory is enough.
fn is_path(path: &Path) -> bool {
    // The root directory does not count, because a secret may start with a slash.
    let folder = path.parent().filter(|folder| folder.parent().is_some());
    path.exists() || folder.is_some_and(Path::is_dir) || looks_like_path(path)
}

/// Returns whether a text looks like the absolute path of a missing file: lowercase words separated
/// by slashes, which is unlikely for a secret.
fn looks_like_path(path: &Path) -> bool {
    let text = path.to_str().unwrap_or_default();
    let is_word = |word: &str| {
        let letters =
            |letter: char| letter.is_ascii_lowercase() || matches!(letter, '-' | '_' | '.');
        !word.is_empty() && word.chars().all(letters)
    };
    text.strip_prefix('/').is_some_and(|rest| rest.contains('/') && rest.split('/').all(is_word))
}
