//! The options with which one node reads the values of other builds.

use std::fmt;
use std::panic::RefUnwindSafe;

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
