//! The options with which one node reads the values of other builds.

use std::fmt;
use std::panic::RefUnwindSafe;

use super::grammar::is_manifest;

/// A node's settings for conversions, and its observer of guesses.
#[doc(hidden)]
pub struct ReadOptions {
    /// The value of the setting `entity.ignore`.
    pub ignore: String,
    /// Receives a manifest, and what the reader of its values assumes without knowing it.
    pub on_guess: Box<OnGuess>,
}

type OnGuess = dyn Fn(&str, &str) + Send + Sync + RefUnwindSafe;

impl fmt::Debug for ReadOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadOptions").field("ignore", &self.ignore).finish_non_exhaustive()
    }
}

/// Splits the setting `entity.ignore` into manifests and paths. A malformed entry is an `Err`.
///
/// An entry may have the quotes of the error message that it was copied from.
pub(crate) fn parse_ignored(setting: &str) -> impl Iterator<Item = Result<(&str, &str), &str>> {
    let entries = setting.split([',', '\n']).map(|entry| entry.trim().trim_matches(['`', '"']));
    entries.filter(|entry| !entry.is_empty()).map(|entry| {
        let (manifest, path) = entry.split_once(':').ok_or(entry)?;
        let (manifest, path) = (manifest.trim(), path.trim());
        (is_manifest(manifest) && !path.is_empty()).then_some((manifest, path)).ok_or(entry)
    })
}
