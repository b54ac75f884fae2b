//! The token in the dashboard's link.
//!
//! The token is the first segment of every path of the dashboard, whose pages use only relative
//! links. A cookie would not be private, because a browser sends the cookies of `localhost` to
//! every port, including the ports of other users.

use std::io;

use sha2::{Digest, Sha256};

use crate::deterministic::fill_from_system;

/// A random token, which is valid until the node stops.
pub(super) struct Token(String);

impl Token {
    pub(super) fn generate() -> io::Result<Self> {
        let mut bytes = [0; 16];
        fill_from_system(&mut bytes)?;
        Ok(Self(format!("{:032x}", u128::from_le_bytes(bytes))))
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the rest of `path` if the path starts with `/TOKEN/`.
    pub(super) fn strip_from<'a>(&self, path: &'a str) -> Option<&'a str> {
        let (offered, rest) = path.strip_prefix('/')?.split_once('/')?;
        // Compare digests, so that the duration of the comparison reveals nothing about the token.
        (Sha256::digest(offered) == Sha256::digest(&self.0)).then_some(rest)
    }
}
