//! Parse errors for endpoints, addresses and UIDs.

use std::fmt;

/// An error returned when a string is not a valid endpoint, address or UID.
///
/// The error has no side effects, and is always caused by the input: either a configuration value
/// or text received from a peer. Retrying does not help until the reported part is corrected.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AddressError {
    /// The input exceeds the length limit and was not parsed.
    #[error("input is too long: {length} bytes, at most {limit} are allowed")]
    TooLong {
        /// The length of the input in bytes.
        length: usize,
        /// The maximum length in bytes.
        limit: usize,
    },
    /// The `scheme://` prefix is missing.
    #[error("{0} has no `scheme://`")]
    SchemeMissing(Excerpt),
    /// The scheme is invalid. A scheme consists of lower-case letters, digits, `+` and `-`.
    #[error("scheme {0} is not `[a-z][a-z0-9+-]{{0,15}}`")]
    SchemeInvalid(Excerpt),
    /// The `system@` part is missing: the input is an endpoint, but an address is required.
    #[error("{0} has no `system@` before the host")]
    SystemMissing(Excerpt),
    /// The input contains `@`: the input is an address, but an endpoint is required.
    #[error("{0} names a system where only `scheme://host:port` is allowed")]
    SystemUnexpected(Excerpt),
    /// The system name is invalid. A system name consists of letters, digits, `_` and `-`.
    #[error("system {0} is not `[A-Za-z0-9][A-Za-z0-9_-]{{0,63}}`")]
    SystemInvalid(Excerpt),
    /// The host is not an IPv4 address, an IPv6 address in brackets, or a host name.
    #[error("host {0} is not an IPv4 address, `[IPv6]` address or host name")]
    HostInvalid(Excerpt),
    /// The `:port` suffix is missing. There is no default port.
    #[error("{0} has no `:port`")]
    PortMissing(Excerpt),
    /// The port is not a plain decimal number up to 65535.
    #[error("port {0} is not a plain decimal number up to 65535")]
    PortInvalid(Excerpt),
    /// An address has port 0. Use the port that was assigned to the listener.
    #[error("{0} has port 0, which cannot be dialled")]
    PortZero(Excerpt),
    /// The `#uid` suffix is missing: the input is an address, but a unique address is required.
    #[error("{0} has no `#uid`")]
    UidMissing(Excerpt),
    /// The UID is not exactly 16 lower-case hexadecimal digits.
    #[error("uid {0} is not 16 lower-case hex digits")]
    UidInvalid(Excerpt),
}

debug_in_words!(AddressError);

/// The first bytes of an invalid input, safe to print.
///
/// Errors carry text from peers into logs. An excerpt is therefore limited to 40 bytes, does not
/// allocate, and prints quoted and escaped, so control characters and bidirectional overrides never
/// reach the output.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Excerpt {
    /// The retained bytes, which end at a character boundary.
    bytes: [u8; MAX_EXCERPT_BYTES],
    /// The number of valid bytes in `bytes`.
    len: usize,
    /// The length of the original input in bytes.
    input_len: usize,
}

impl Excerpt {
    /// Creates an excerpt from as many whole characters of `text` as fit, stopping before any
    /// password or URL query.
    #[doc(hidden)]
    #[cold]
    pub fn of(text: &str) -> Self {
        let max_len = Self::before_secrets(text).len().min(MAX_EXCERPT_BYTES);
        let len = (0..=max_len).rev().find(|&end| text.is_char_boundary(end)).unwrap_or(0);
        let mut bytes = [0; MAX_EXCERPT_BYTES];
        for (slot, byte) in bytes.iter_mut().zip(text.bytes().take(len)) {
            *slot = byte;
        }
        Self { bytes, len, input_len: text.len() }
    }

    /// Returns the prefix of `text` before any password or URL query, because both may contain
    /// secrets.
    #[doc(hidden)]
    #[must_use]
    pub fn before_secrets(text: &str) -> &str {
        let text = password_offset(text).map_or(text, |offset| &text[..offset]);
        text.split_once('?').map_or(text, |(front, _)| &text[..=front.len()])
    }

    /// Returns the retained text, without escaping.
    pub fn as_str(&self) -> &str {
        let bytes = self.bytes.get(..self.len).unwrap_or_default();
        std::str::from_utf8(bytes).unwrap_or_default()
    }
}

impl fmt::Display for Excerpt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ellipsis = if self.len < self.input_len { "..." } else { "" };
        write!(f, "{:?}{ellipsis}", self.as_str())
    }
}

impl fmt::Debug for Excerpt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Returns the offset of the password if `text` contains URL credentials of the form
/// `user:password@`, or the option `password` of a connection string.
fn password_offset(text: &str) -> Option<usize> {
    let option = text.match_indices("password").find_map(|(start, name)| {
        let value = text.get(start + name.len()..)?.trim_start().strip_prefix('=')?;
        Some(text.len() - value.len())
    });
    option.into_iter().chain(url_password_offset(text)).min()
}

fn url_password_offset(text: &str) -> Option<usize> {
    let (front, _) = text.rsplit_once('@')?;
    let user = front.split_once("://").map_or(front, |(_, user)| user);
    let (_, password) = user.split_once(':')?;
    Some(front.len() - password.len())
}

/// The maximum length of an excerpt in bytes.
const MAX_EXCERPT_BYTES: usize = 40;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excerpt_omits_the_password_of_a_connection_string() {
        for text in ["host=db password=secret", "password = 'a:secret@b'", "user:secret@db"] {
            assert!(!Excerpt::before_secrets(text).contains("secret"), "{text}");
        }
        assert_eq!(Excerpt::before_secrets("/user/password"), "/user/password");
    }
}
