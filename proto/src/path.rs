//! Actor paths: an [`ActorPath`] is an optional [`Address`] followed by segments.
//!
//! A path identifies where an actor is registered, such as `tcp://Chat@10.0.0.1:2551/user/echo`. A
//! path without an address, such as `/user/echo`, is local to the node that uses the path. This
//! module is in the lowest layer, together with addresses, and does not know whether an actor
//! exists at a path.
//!
//! ```text
//! path      = [address] local                      ; at most 512 bytes
//! local     = 1*32("/" segment)
//! segment   = 1*128(ALPHA / DIGIT / "-" / "_" / "." / "*" / "$" / "+" / ":"
//!             / "@" / "&" / "=" / "," / "!" / "~" / "'")
//!                                                  ; neither "." nor ".."
//! ```
//!
//! Percent decoding, empty segments, trailing slashes and parent references are not supported. Each
//! actor therefore has a single path, and a string from a peer cannot denote a different path than
//! it appears to.

mod recent;

use std::fmt;
use std::str::{self, FromStr, Utf8Error};
use std::sync::Arc;

use serde::ser::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use self::recent::parse_address;
use crate::address::scan::{Alphabet, length_before, split_once};
use crate::address::{Address, AddressError, Excerpt, deserialize_text};

/// The path of an actor, either with a node address (`tcp://Chat@10.0.0.1:2551/user/echo`) or local
/// to this node (`/user/echo`).
///
/// A path is only a name: creating a path contacts no node, and does not check that an actor is
/// registered there. Cloning is cheap. Local paths sort before paths with an address.
///
/// # Examples
///
/// ```
/// use tellwire::path::{ActorPath, PathError};
///
/// let echo: ActorPath = "tcp://Chat@10.0.0.1:2551/user/echo".parse()?;
/// assert_eq!(echo.local(), "/user/echo");
/// assert_eq!(echo.child("worker-1")?.name(), "worker-1");
/// assert_eq!(echo.without_address(), "/user/echo".parse()?);
///
/// assert!(matches!("user/echo".parse::<ActorPath>(), Err(PathError::NotRooted(_))));
/// # Ok::<(), PathError>(())
/// ```
///
/// # Errors
///
/// Parsing returns a [`PathError`] if the text violates the [grammar](crate::path). A path has at
/// most 512 bytes including the address, and 1 to 32 segments of at most 128 bytes each. Empty
/// segments, `.` and `..` are rejected.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ActorPath {
    /// The node's address, or `None` for a local path.
    address: Option<Address>,
    /// The validated segments, including their slashes.
    local: Arc<str>,
}

impl ActorPath {
    /// Validates a local path such as `/user/echo`. Never allocates, even if the path is invalid.
    ///
    /// # Errors
    /// Returns a [`PathError`] if `text` violates the path grammar.
    pub fn check_local(text: &str) -> Result<(), PathError> {
        check_length(text.len())?;
        if text.is_empty() {
            return Err(PathError::NoSegments(Excerpt::of(text)));
        }
        let segments = text.strip_prefix('/');
        let segments = segments.ok_or_else(|| PathError::NotRooted(Excerpt::of(text)))?;
        check_segments(segments, text).map_err(|error| {
            // An excess of segments takes precedence over an invalid segment.
            let count = segments.split('/').count();
            let invalid = error.filter(|_| count <= MAX_SEGMENTS);
            invalid.unwrap_or(PathError::TooManySegments { count })
        })
    }

    /// Returns the node's address, or `None` for a local path.
    #[inline]
    pub fn address(&self) -> Option<&Address> {
        self.address.as_ref()
    }

    /// Returns the part after the address, such as `/user/echo`.
    #[inline]
    pub fn local(&self) -> &str {
        &self.local
    }

    /// Returns the part after the address as a shared string.
    #[doc(hidden)]
    pub fn shared_local(&self) -> Arc<str> {
        Arc::clone(&self.local)
    }

    /// Returns whether the path has no address.
    pub fn is_local(&self) -> bool {
        self.address.is_none()
    }

    /// Returns an iterator over the segments, such as `user` and then `echo`.
    pub fn segments(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.local.trim_start_matches('/').split('/')
    }

    /// Returns the last segment.
    pub fn name(&self) -> &str {
        self.split_name().1
    }

    /// Returns the path without its last segment, or `None` if the path has only one segment.
    pub fn parent(&self) -> Option<Self> {
        let (parent, _name) = self.split_name();
        let local = if parent.is_empty() { None } else { Some(parent.into()) };
        local.map(|local| Self { address: self.address.clone(), local })
    }

    /// Returns the path with the segment `name` appended.
    ///
    /// # Errors
    /// Returns a [`PathError`] if `name` is not a valid segment, or if the path would become too
    /// long or too deep.
    pub fn child(&self, name: &str) -> Result<Self, PathError> {
        check_segment(name, SEGMENT.span(name.as_bytes()), name)?;
        Self::join(self.address.clone(), &format!("{}/{name}", self.local))
    }

    /// Returns the same path on the node at `address`.
    ///
    /// # Errors
    /// Returns [`PathError::TooLong`] if the address and the segments together exceed 512 bytes.
    pub fn at(&self, address: &Address) -> Result<Self, PathError> {
        check_length(address.as_str().len() + self.local.len())?;
        Ok(Self { address: Some(address.clone()), local: self.local.clone() })
    }

    /// Returns the local form of the path, without the address.
    #[must_use]
    pub fn without_address(&self) -> Self {
        Self { address: None, local: self.local.clone() }
    }

    /// Serializes the path as a string, followed by `#` and `number` if there is a number.
    ///
    /// # Errors
    /// Returns the error of `serializer`.
    #[doc(hidden)]
    pub fn serialize_numbered<S: Serializer>(
        &self,
        number: Option<u64>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let mut buffer = [0; MAX_NUMBERED_BYTES];
        serializer.serialize_str(self.write_to(&mut buffer, number).map_err(S::Error::custom)?)
    }

    /// Writes the text to the end of `buffer`, because digits are computed from last to first.
    fn write_to<'a>(
        &self,
        buffer: &'a mut [u8; MAX_NUMBERED_BYTES],
        number: Option<u64>,
    ) -> Result<&'a str, Utf8Error> {
        let mut start = buffer.len();
        let mut prepend = |part: &[u8]| {
            start -= part.len();
            buffer[start..][..part.len()].copy_from_slice(part);
        };
        if let Some(mut number) = number {
            loop {
                prepend(&[b'0' + (number % 10) as u8]);
                number /= 10;
                if number == 0 {
                    break;
                }
            }
            prepend(b"#");
        }
        prepend(self.local.as_bytes());
        prepend(self.address_text().as_bytes());
        str::from_utf8(&buffer[start..])
    }

    fn address_text(&self) -> &str {
        self.address.as_ref().map_or("", Address::as_str)
    }

    #[inline]
    fn join(address: Option<Address>, local: &str) -> Result<Self, PathError> {
        Self::check_local(local)?;
        check_length(address.as_ref().map_or(0, |address| address.as_str().len()) + local.len())?;
        Ok(Self { address, local: local.into() })
    }

    fn split_name(&self) -> (&str, &str) {
        self.local.rsplit_once('/').unwrap_or(("", &self.local))
    }
}

impl FromStr for ActorPath {
    type Err = PathError;

    fn from_str(text: &str) -> Result<Self, PathError> {
        check_length(text.len())?;
        let (address, local) = text.split_at(address_length(text)?);
        let address = if address.is_empty() { None } else { Some(parse_address(address)?) };
        Self::join(address, local)
    }
}

/// Conversion into an actor path, so that functions can accept both strings and paths.
///
/// The trait is also implemented for the `Result` of an earlier parse, whose error is propagated.
pub trait IntoActorPath {
    /// Converts the value into a path.
    ///
    /// # Errors
    /// Returns a [`PathError`] if a string violates the path grammar.
    fn into_actor_path(self) -> Result<ActorPath, PathError>;
}

impl IntoActorPath for ActorPath {
    fn into_actor_path(self) -> Result<ActorPath, PathError> {
        Ok(self)
    }
}

impl IntoActorPath for &ActorPath {
    fn into_actor_path(self) -> Result<ActorPath, PathError> {
        Ok(self.clone())
    }
}

impl IntoActorPath for Arc<ActorPath> {
    fn into_actor_path(self) -> Result<ActorPath, PathError> {
        Ok(Self::unwrap_or_clone(self))
    }
}

impl IntoActorPath for &str {
    fn into_actor_path(self) -> Result<ActorPath, PathError> {
        self.parse()
    }
}

impl IntoActorPath for String {
    fn into_actor_path(self) -> Result<ActorPath, PathError> {
        self.parse()
    }
}

impl IntoActorPath for &String {
    fn into_actor_path(self) -> Result<ActorPath, PathError> {
        self.parse()
    }
}

impl IntoActorPath for Result<ActorPath, PathError> {
    fn into_actor_path(self) -> Result<ActorPath, PathError> {
        self
    }
}

/// The reason why a string is not a valid actor path.
///
/// Nothing was created or sent. The error is always in the string, which came either from the
/// calling program or from a peer. Retrying is pointless until the reported part is corrected.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PathError {
    /// The path is longer than 512 bytes. Shorten the path.
    #[error("path of {length} bytes is too long, at most {MAX_PATH_BYTES} are allowed")]
    TooLong {
        /// The length of the rejected path in bytes, including the address.
        length: usize,
    },
    /// The path has more than 32 segments. Use fewer levels of nesting.
    #[error("path has {count} segments, at most {MAX_SEGMENTS} are allowed")]
    TooManySegments {
        /// The number of segments in the rejected path.
        count: usize,
    },
    /// A segment is longer than 128 bytes. Shorten the segment.
    #[error("path segment of {length} bytes is too long, at most {MAX_SEGMENT_BYTES} are allowed")]
    SegmentTooLong {
        /// The length of the rejected segment, in bytes.
        length: usize,
    },
    /// The path has no segments: the string is empty or contains only an address.
    #[error("{0} has no path segments")]
    NoSegments(Excerpt),
    /// The path starts with neither `/` nor an address. Add either prefix.
    #[error("path {0} begins neither with `/` nor with an address")]
    NotRooted(Excerpt),
    /// The path has an empty segment, caused by `//` or a trailing slash. Remove the extra slash.
    #[error("path {0} has an empty segment")]
    SegmentEmpty(Excerpt),
    /// The path has a `.` or `..` segment. Specify the target path directly.
    #[error("path {0} has a `.` or `..` segment")]
    SegmentDots(Excerpt),
    /// A segment contains a forbidden character. There is no escaping, so choose another name.
    #[error(
        "path segment {segment} has the character '{}', which is not allowed",
        found.escape_debug()
    )]
    SegmentCharacter {
        /// The first forbidden character.
        found: char,
        /// The segment containing the character.
        segment: Excerpt,
    },
    /// The address at the start of the path is invalid.
    #[error(transparent)]
    Address(#[from] AddressError),
}

debug_in_words!(PathError);

impl fmt::Display for ActorPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.address_text())?;
        f.write_str(&self.local)
    }
}

impl fmt::Debug for ActorPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ActorPath({self})")
    }
}

impl Serialize for ActorPath {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.address {
            Some(_) => self.serialize_numbered(None, serializer),
            None => serializer.serialize_str(&self.local),
        }
    }
}

impl<'de> Deserialize<'de> for ActorPath {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize_text(deserializer)
    }
}

/// Returns the length in bytes of the address prefix, or 0 for a local path.
fn address_length(text: &str) -> Result<usize, PathError> {
    if text.is_empty() || text.starts_with('/') {
        return Ok(0);
    }
    let (scheme, rest) =
        split_once(text, b"://").ok_or_else(|| PathError::NotRooted(Excerpt::of(text)))?;
    let authority_len = length_before(rest.as_bytes(), b'/');
    Ok(scheme.len() + "://".len() + authority_len)
}

fn check_length(length: usize) -> Result<(), PathError> {
    if length <= MAX_PATH_BYTES { Ok(()) } else { Err(PathError::TooLong { length }) }
}

/// Validates the segments of `path`, which are separated by slashes. Fails with `None` if there
/// are too many.
#[inline]
fn check_segments(mut segments: &str, path: &str) -> Result<(), Option<PathError>> {
    for _ in 0..MAX_SEGMENTS {
        let bytes = segments.as_bytes();
        let allowed = SEGMENT.span(bytes);
        let length = match &bytes[allowed..] {
            [] | [b'/', ..] => allowed,
            forbidden => allowed + length_before(forbidden, b'/'),
        };
        check_segment(&segments[..length], allowed, path)?;
        let Some(rest) = segments.get(length + 1..) else { return Ok(()) };
        segments = rest;
    }
    Err(None)
}

/// Validates a segment of `path`, whose first forbidden character, if any, is at offset `allowed`.
/// The error quotes `path` if the segment alone would be uninformative.
#[inline]
fn check_segment(segment: &str, allowed: usize, path: &str) -> Result<(), PathError> {
    let length = segment.len();
    if length > MAX_SEGMENT_BYTES {
        return Err(PathError::SegmentTooLong { length });
    }
    if let Some(found) = segment[allowed..].chars().next() {
        return Err(PathError::SegmentCharacter { found, segment: Excerpt::of(segment) });
    }
    match segment.as_bytes() {
        b"" => Err(PathError::SegmentEmpty(Excerpt::of(path))),
        b"." | b".." => Err(PathError::SegmentDots(Excerpt::of(path))),
        _ => Ok(()),
    }
}

/// The maximum length of a path in bytes, including the address.
const MAX_PATH_BYTES: usize = 512;
/// The maximum length of a path with `#` and a `u64`, in bytes.
const MAX_NUMBERED_BYTES: usize = MAX_PATH_BYTES + "#18446744073709551615".len();
/// The maximum number of segments in a path.
const MAX_SEGMENTS: usize = 32;
/// The maximum length of a segment, in bytes.
const MAX_SEGMENT_BYTES: usize = 128;
/// The characters allowed in a segment.
static SEGMENT: Alphabet = Alphabet::alphanumeric_and("-_.*$+:@&=,!~'");

#[cfg(test)]
mod tests {
    use super::{ActorPath, IntoActorPath, PathError};
    use crate::address::Address;

    fn path(text: &str) -> ActorPath {
        text.parse().unwrap()
    }

    fn node() -> Address {
        "tcp://Chat@10.0.0.1:2551".parse().unwrap()
    }

    #[test]
    fn accessors_return_path_components() {
        let echo = path("tcp://Chat@10.0.0.1:2551/user/echo");
        assert_eq!(echo.address(), Some(&node()));
        assert_eq!(echo.local(), "/user/echo");
        assert_eq!(echo.segments().collect::<Vec<_>>(), ["user", "echo"]);
        assert_eq!(echo.name(), "echo");
        assert!(!echo.is_local());
        assert_eq!(echo.to_string(), "tcp://Chat@10.0.0.1:2551/user/echo");
    }

    #[test]
    fn changing_address_keeps_local_part() {
        let echo = path("/user/echo");
        assert!(echo.is_local());
        let remote = echo.at(&node()).unwrap();
        assert_eq!(remote, path("tcp://Chat@10.0.0.1:2551/user/echo"));
        assert_ne!(remote, echo);
        assert_eq!(remote.without_address(), echo);
    }

    #[test]
    fn parent_reverses_child_and_is_none_at_top_level() {
        let user = path("/user").at(&node()).unwrap();
        let echo = user.child("echo").unwrap();
        assert_eq!(echo.parent(), Some(user.clone()));
        assert_eq!(user.parent(), None);
    }

    #[test]
    fn child_name_must_be_single_segment() {
        let user = path("/user");
        assert!(matches!(user.child("a/b"), Err(PathError::SegmentCharacter { found: '/', .. })));
        assert!(matches!(user.child(""), Err(PathError::SegmentEmpty(_))));
        assert!(matches!(user.child(".."), Err(PathError::SegmentDots(_))));
    }

    #[test]
    fn extending_path_enforces_limits() {
        let deep = path(&"/a".repeat(32));
        assert_eq!(deep.child("b"), Err(PathError::TooManySegments { count: 33 }));
        let full = path(&format!("/{}", vec!["a".repeat(127); 4].join("/")));
        assert_eq!(full.child("b"), Err(PathError::TooLong { length: 514 }));
        let length = 512 + node().as_str().len();
        assert_eq!(full.at(&node()), Err(PathError::TooLong { length }));
    }

    #[test]
    fn length_limit_includes_address() {
        let remaining = 512 - node().as_str().len() - 3 * 129;
        let wide = path(&format!("/{}", vec!["a".repeat(128); 3].join("/")));
        let wide = wide.at(&node()).unwrap();
        assert!(wide.child(&"b".repeat(remaining - 1)).is_ok());
        assert_eq!(wide.child(&"b".repeat(remaining)), Err(PathError::TooLong { length: 513 }));
    }

    #[test]
    fn all_conversions_yield_same_path() {
        let echo = path("/user/echo");
        assert_eq!("/user/echo".into_actor_path(), Ok(echo.clone()));
        assert_eq!(String::from("/user/echo").into_actor_path(), Ok(echo.clone()));
        assert_eq!((&echo).into_actor_path(), Ok(echo.clone()));
        assert_eq!(path("/user").child("echo").into_actor_path(), Ok(echo.clone()));
        assert_eq!(echo.clone().into_actor_path(), Ok(echo));
        assert!("user/echo".into_actor_path().is_err());
    }
}
