//! The error type of the examples: a line for stderr, and an exit code.

use std::fmt;
use std::process::ExitCode;

/// A fatal error of an example.
#[derive(Debug)]
pub(crate) struct Failure {
    code: u8,
    message: String,
}

impl Failure {
    /// Creates an error for invalid arguments, with exit code 2.
    pub(crate) fn usage(message: impl fmt::Display) -> Self {
        Self { code: 2, message: message.to_string() }
    }

    /// Creates a runtime error, with exit code 1.
    pub(crate) fn run(message: impl fmt::Display) -> Self {
        Self { code: 1, message: message.to_string() }
    }

    /// Prints the error to stderr and returns the exit code.
    pub(crate) fn report(&self, program: &str) -> ExitCode {
        eprintln!("{program}: {}", self.message);
        ExitCode::from(self.code)
    }
}

/// Lets `?` convert any standard error.
impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::run(error)
    }
}
