//! Node addresses: [`Endpoint`], [`Address`], [`Uid`] and [`UniqueAddress`].
//!
//! These types are plain values in the lowest layer, independent of sockets, clocks and messages.
//! Every value is valid and canonical. Different spellings of the same node, such as an upper-case
//! host or a long IPv6 form, parse to equal values. A value always prints in its canonical form,
//! which parses back to the same value.
//!
//! ```text
//! endpoint  = scheme "://" host ":" port0
//! address   = scheme "://" system "@" host ":" port
//! unique    = address "#" uid
//!
//! scheme    = [a-z] [a-z0-9+-]{0,15}
//! system    = [A-Za-z0-9] [A-Za-z0-9_-]{0,63}
//! host      = ipv4 / "[" ipv6 "]" / name           ; ipv6 without a zone id
//! ipv4      = four decimal octets, no leading zeros
//! name      = label *("." label)                   ; at most 253 bytes, A-Z lowered to a-z
//! label     = [a-z0-9_-]{1,63}                     ; no "-" at either end
//! port      = 1..65535                             ; decimal, no sign, no leading zeros
//! port0     = port / "0"
//! uid       = [0-9a-f]{16}
//! ```
//!
//! Addresses are ASCII. The grammar has no percent-encoding, whitespace, password or path.
//!
//! A host name whose last label is a number (`7`, `0x7f`) is rejected unless the whole name is an
//! `ipv4`. System resolvers interpret such names as IP addresses, so a single node would have many
//! names. For the same reason, this module does not resolve host names; the transports do.

mod error;
mod grammar;
mod host;
mod normalize;
pub(crate) mod scan;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::marker::PhantomData;
use std::str::FromStr;
use std::sync::Arc;

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use self::error::{AddressError, Excerpt};
use self::grammar::{
    MAX_TEXT_BYTES, check_length, check_scheme, check_system, parse_endpoint, split_scheme,
};
use self::host::{canonical_host, without_brackets};
#[doc(hidden)]
pub use self::normalize::{tidy, with_scheme};

/// A location at which a node listens, or which a node advertises, such as `tcp://0.0.0.0:0`.
///
/// Port 0 means "any free port", and is valid in an endpoint but not in an address. Cloning is
/// cheap.
///
/// ```
/// use tellwire::address::Endpoint;
///
/// let endpoint: Endpoint = "tcp://127.0.0.1:0".parse()?;
/// let address = endpoint.with_port(2551).with_system("Chat")?;
/// assert_eq!(address.as_str(), "tcp://Chat@127.0.0.1:2551");
/// # Ok::<(), tellwire::address::AddressError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Endpoint(Arc<CanonicalText>);

impl Endpoint {
    /// Creates an endpoint from its parts. Brackets around an IPv6 host are optional.
    ///
    /// # Errors
    /// Returns [`AddressError`] if the scheme or the host is invalid.
    pub fn new(scheme: &str, host: &str, port: u16) -> Result<Self, AddressError> {
        check_scheme(scheme)?;
        Ok(Self(CanonicalText::join(scheme, None, &canonical_host(host)?, port)))
    }

    /// Returns a copy of this endpoint with a different port, such as the port assigned to a
    /// listener.
    #[must_use]
    pub fn with_port(&self, port: u16) -> Self {
        Self(CanonicalText::join(self.scheme(), None, self.0.bracketed_host(), port))
    }

    /// Returns the address of `system` at this endpoint.
    ///
    /// # Errors
    /// Returns [`AddressError::PortZero`] if the port is 0, or [`AddressError::SystemInvalid`] if
    /// the system name is invalid.
    pub fn with_system(&self, system: &str) -> Result<Address, AddressError> {
        check_system(system)?;
        if self.port() == 0 {
            return Err(AddressError::PortZero(Excerpt::of(self.as_str())));
        }
        let host = self.0.bracketed_host();
        Ok(Address(CanonicalText::join(self.scheme(), Some(system), host, self.port())))
    }
}

impl FromStr for Endpoint {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let (scheme, authority) = split_scheme(text)?;
        if authority.contains('@') {
            return Err(AddressError::SystemUnexpected(Excerpt::of(text)));
        }
        let (host, port) = parse_endpoint(scheme, authority)?;
        Ok(Self(CanonicalText::join(scheme, None, &host, port)))
    }
}

/// The address of a node, such as `tcp://Chat@10.0.0.1:2551`.
///
/// An address has the form `scheme://system@host:port`. The scheme selects the transport, and the
/// system is the name of the node's actor system. A node that restarts at the same host and port
/// keeps its address; a [`UniqueAddress`] identifies a single incarnation.
///
/// The port is never 0, because other nodes must be able to dial the address. Addresses are ordered
/// by host, numeric port, system and scheme. Cloning is cheap.
///
/// # Examples
///
/// ```
/// use tellwire::address::{Address, AddressError};
///
/// let address: Address = "tcp://Chat@Web-1.example:2551".parse()?;
/// assert_eq!(address.system(), "Chat");
/// assert_eq!(address.host(), "web-1.example");
/// assert_eq!(address.port(), 2551);
///
/// let invalid = "tcp://Chat@web-1.example:0".parse::<Address>();
/// assert!(matches!(invalid, Err(AddressError::PortZero(_))));
/// # Ok::<(), AddressError>(())
/// ```
///
/// # Errors
///
/// Parsing and deserialization fail if the text violates the [grammar](crate::address); the
/// [`AddressError`] names the invalid part. Only the syntax is checked. Host names are not
/// resolved, so a valid address may be unreachable, and two names of the same machine give
/// different addresses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address(Arc<CanonicalText>);

impl Address {
    /// Creates an address from its parts. Brackets around an IPv6 host are optional.
    ///
    /// # Errors
    /// Returns [`AddressError`] if a part is invalid or the port is 0.
    pub fn new(scheme: &str, system: &str, host: &str, port: u16) -> Result<Self, AddressError> {
        Endpoint::new(scheme, host, port)?.with_system(system)
    }

    /// Returns the name of the node's actor system.
    pub fn system(&self) -> &str {
        self.0.system()
    }

    /// Returns whether this is the address of a client, which cannot be dialled. A client's host
    /// name ends in `.invalid`, a suffix that no real host has.
    #[doc(hidden)]
    pub fn is_nowhere(&self) -> bool {
        self.host().ends_with(NOWHERE)
    }

    /// Returns the endpoint to dial, which is the address without the system name.
    pub fn endpoint(&self) -> Endpoint {
        let host = self.0.bracketed_host();
        Endpoint(CanonicalText::join(self.scheme(), None, host, self.port()))
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let (scheme, authority) = split_scheme(text)?;
        let (system, host_port) = scan::split_once(authority, b"@")
            .ok_or_else(|| AddressError::SystemMissing(Excerpt::of(text)))?;
        let is_valid_system = check_system(system).is_ok();
        if !is_valid_system && system.contains(':') {
            // The colon indicates a password, which `Excerpt` omits. Pass the whole authority,
            // because the password may continue after the first `@`.
            return Err(AddressError::SystemInvalid(Excerpt::of(authority)));
        }
        match parse_endpoint(scheme, host_port)? {
            // Only the host has several spellings, so the whole text is canonical.
            (Cow::Borrowed(host), port @ 1..) if is_valid_system => {
                let host_start = text.len() - host_port.len();
                Ok(Self(CanonicalText::new(text.into(), scheme, host_start, host, port)))
            }
            (host, port @ 1..) if is_valid_system => {
                Ok(Self(CanonicalText::join(scheme, Some(system), &host, port)))
            }
            // The port or the system is invalid.
            (host, port) => {
                Endpoint(CanonicalText::join(scheme, None, &host, port)).with_system(system)
            }
        }
    }
}

/// A unique identifier that distinguishes the incarnations of a node at the same address.
///
/// A node chooses its UID at random when it starts. A UID prints as exactly 16 lower-case
/// hexadecimal digits, so each value has a single textual form.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Uid(u64);

impl Uid {
    /// Creates a UID from a number chosen by the caller.
    pub const fn new(value: u64) -> Self {
        Self(value)
    }

    /// Returns the UID as a number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl FromStr for Uid {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let invalid = || AddressError::UidInvalid(Excerpt::of(text));
        let is_canonical =
            text.len() == 16 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
        if !is_canonical {
            return Err(invalid());
        }
        u64::from_str_radix(text, 16).map(Self).map_err(|_| invalid())
    }
}

/// The identity of a single incarnation of a node, such as
/// `tcp://Chat@10.0.0.1:2551#00000000deadbeef`.
///
/// Unique addresses are ordered by address, then by UID.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct UniqueAddress {
    /// The node's address.
    address: Address,
    /// The incarnation's UID.
    uid: Uid,
}

impl UniqueAddress {
    /// Creates a unique address from a node's address and UID.
    pub const fn new(address: Address, uid: Uid) -> Self {
        Self { address, uid }
    }

    /// Returns the node's address.
    pub const fn address(&self) -> &Address {
        &self.address
    }

    /// Returns the UID of this incarnation.
    pub const fn uid(&self) -> Uid {
        self.uid
    }
}

impl FromStr for UniqueAddress {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        check_length(text, MAX_TEXT_BYTES + "#0123456789abcdef".len())?;
        let (address, uid) =
            text.split_once('#').ok_or_else(|| AddressError::UidMissing(Excerpt::of(text)))?;
        Ok(Self::new(address.parse()?, uid.parse()?))
    }
}

/// The canonical text of an endpoint or address, with the offsets of its parts. Only an address has
/// a system name.
///
/// Maps and sorted lists compare addresses frequently. To make comparisons fast, the offsets are
/// cached, and the first bytes of the host are compared as a single integer.
struct CanonicalText {
    /// `scheme "://" [system "@"] host ":" port`, with every part validated and canonical.
    text: Box<str>,
    /// The end offset of the scheme.
    scheme_end: usize,
    /// The start offset of the host, including any opening bracket.
    host_start: usize,
    /// The end offset of the host, including any closing bracket.
    host_end: usize,
    /// The first 16 bytes of the host, without brackets, as an integer that sorts like the text.
    host_prefix: u128,
    /// The port as a number.
    port: u16,
}

impl CanonicalText {
    /// Joins validated parts. `host` must be canonical, including the brackets of an IPv6 address.
    fn join(scheme: &str, system: Option<&str>, host: &str, port: u16) -> Arc<Self> {
        let (system, at) = system.map_or(("", ""), |system| (system, "@"));
        let host_start = scheme.len() + "://".len() + system.len() + at.len();
        let digits = port.checked_ilog10().unwrap_or(0) + 1;
        let mut text = String::with_capacity(host_start + host.len() + 1 + digits as usize);
        text.extend([scheme, "://", system, at, host, ":"]);
        for place in (0..digits).rev() {
            text.extend(char::from_digit(u32::from(port) / 10_u32.pow(place) % 10, 10));
        }
        Self::new(text.into(), scheme, host_start, host, port)
    }

    /// Wraps a canonical text, which must consist of the given parts.
    #[inline]
    fn new(text: Box<str>, scheme: &str, host_start: usize, host: &str, port: u16) -> Arc<Self> {
        Arc::new(Self {
            text,
            scheme_end: scheme.len(),
            host_start,
            host_end: host_start + host.len(),
            host_prefix: prefix(without_brackets(host)),
            port,
        })
    }

    fn scheme(&self) -> &str {
        &self.text[..self.scheme_end]
    }

    fn system(&self) -> &str {
        let between = &self.text[self.scheme_end..self.host_start];
        let name = between.strip_prefix("://").and_then(|rest| rest.strip_suffix('@'));
        name.unwrap_or_default()
    }

    fn bracketed_host(&self) -> &str {
        &self.text[self.host_start..self.host_end]
    }

    fn host(&self) -> &str {
        without_brackets(self.bracketed_host())
    }
}

// All other fields are derived from the text.
impl PartialEq for CanonicalText {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for CanonicalText {}

impl Hash for CanonicalText {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

impl Ord for CanonicalText {
    // Host, port, system and scheme determine the text, so this ordering is consistent with `Eq`.
    fn cmp(&self, other: &Self) -> Ordering {
        let by_prefix = self.host_prefix.cmp(&other.host_prefix);
        let is_short = |text: &Self| text.host_end - text.host_start <= size_of::<u128>();
        let by_rest = || {
            if is_short(self) && is_short(other) {
                Ordering::Equal
            } else {
                self.host().cmp(other.host())
            }
        };
        let by_host = by_prefix.then_with(by_rest).then(self.port.cmp(&other.port));
        let by_names = || {
            if self.text == other.text {
                Ordering::Equal
            } else {
                (self.system(), self.scheme()).cmp(&(other.system(), other.scheme()))
            }
        };
        by_host.then_with(by_names)
    }
}

impl PartialOrd for CanonicalText {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Returns the first 16 bytes of a host as a big-endian integer. Padding with zeros preserves the
/// order, because a host contains no zero byte.
fn prefix(host: &str) -> u128 {
    let mut bytes = [0; size_of::<u128>()];
    let length = host.len().min(bytes.len());
    bytes[..length].copy_from_slice(&host.as_bytes()[..length]);
    u128::from_be_bytes(bytes)
}

/// Implements the accessors and text conversions shared by `Endpoint` and `Address`.
macro_rules! text_conversions {
    ($name:ident) => {
        impl $name {
            /// Returns the scheme, which names the transport.
            pub fn scheme(&self) -> &str {
                self.0.scheme()
            }

            /// Returns the host, without the brackets of an IPv6 address.
            pub fn host(&self) -> &str {
                self.0.host()
            }

            /// Returns the port.
            pub fn port(&self) -> u16 {
                self.0.port
            }

            /// Returns the canonical text.
            #[inline]
            pub fn as_str(&self) -> &str {
                &self.0.text
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl TryFrom<&str> for $name {
            type Error = AddressError;

            fn try_from(text: &str) -> Result<Self, AddressError> {
                text.parse()
            }
        }

        impl TryFrom<String> for $name {
            type Error = AddressError;

            fn try_from(text: String) -> Result<Self, AddressError> {
                text.parse()
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserialize_text(deserializer)
            }
        }
    };
}

text_conversions!(Endpoint);
text_conversions!(Address);

impl fmt::Debug for CanonicalText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, f)
    }
}

impl fmt::Display for Uid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for Uid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Uid({self})")
    }
}

impl fmt::Display for UniqueAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.address, self.uid)
    }
}

/// Deserializes a value by parsing a string, without copying the string.
#[doc(hidden)]
pub fn deserialize_text<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr<Err: fmt::Display>,
{
    struct Text<T>(PhantomData<T>);

    impl<T: FromStr<Err: fmt::Display>> Visitor<'_> for Text<T> {
        type Value = T;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an endpoint, address or path as a string")
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
            text.parse().map_err(E::custom)
        }
    }

    deserializer.deserialize_str(Text(PhantomData))
}

/// The host name suffix of client addresses. RFC 6761 reserves the suffix, so no real host has such
/// a name.
#[doc(hidden)]
pub const NOWHERE: &str = ".invalid";

#[cfg(test)]
mod tests {
    use super::{Address, AddressError, Endpoint, Excerpt, Uid, UniqueAddress};

    fn address(text: &str) -> Address {
        text.parse().unwrap()
    }

    #[test]
    fn address_exposes_its_parts() {
        let address = address("tcp://Chat@10.0.0.1:2551");
        assert_eq!(address.scheme(), "tcp");
        assert_eq!(address.system(), "Chat");
        assert_eq!(address.host(), "10.0.0.1");
        assert_eq!(address.port(), 2551);
        assert_eq!(address.to_string(), "tcp://Chat@10.0.0.1:2551");
        assert_eq!(address.endpoint().as_str(), "tcp://10.0.0.1:2551");
    }

    #[test]
    fn ipv6_host_is_canonical_and_unbracketed() {
        let long = address("tcp://Chat@[2001:DB8:0:0:0:0:0:1]:2551");
        assert_eq!(long.host(), "2001:db8::1");
        assert_eq!(long.as_str(), "tcp://Chat@[2001:db8::1]:2551");
        assert_eq!(long.endpoint().host(), "2001:db8::1");
        assert_eq!(Address::new("tcp", "Chat", long.host(), 2551).as_ref(), Ok(&long));
        assert_eq!(Address::new("tcp", "Chat", "[2001:db8::1]", 2551), Ok(long));
    }

    #[test]
    fn host_name_is_lowercased_but_system_is_not() {
        assert_eq!(address("tls://Chat@Node-1.LAN:1").as_str(), "tls://Chat@node-1.lan:1");
        assert_ne!(address("tls://chat@node-1.lan:1"), address("tls://Chat@node-1.lan:1"));
    }

    #[test]
    fn port_zero_is_valid_only_in_endpoints() {
        let endpoint: Endpoint = "tcp://[::]:0".parse().unwrap();
        assert!(matches!(endpoint.with_system("Chat"), Err(AddressError::PortZero(_))));
        assert!(matches!("tcp://Chat@[::]:0".parse::<Address>(), Err(AddressError::PortZero(_))));
        let bound = endpoint.with_port(2551);
        assert_eq!(bound.with_system("Chat"), Ok(address("tcp://Chat@[::]:2551")));
    }

    #[test]
    fn addresses_are_ordered_by_host_port_system_and_scheme() {
        let ordered = [
            "tcp://Z@a:9",
            "tcp://Z@a:80",
            "tcp://A@a:443",
            "tls://A@a:443",
            "tcp://B@a:443",
            "tcp://A@b:1",
        ]
        .map(address);
        assert!(ordered.is_sorted());
        assert!(ordered.windows(2).all(|pair| pair[0] != pair[1]));
    }

    #[test]
    fn ordering_matches_comparison_of_parts() {
        let hosts = [
            "a",
            "a.b",
            "aaaaaaaaaaaaaaaa",
            "aaaaaaaaaaaaaaaab",
            "aaaaaaaaaaaaaaaac",
            "a-b",
            "10.0.0.1",
            "10.0.0.10",
            "::1",
            "::1:2",
            "2001:db8:1:2:3:4:5:6",
            "2001:db8:1:2:3:4:5:7",
        ];
        let addresses_on =
            |host| [80, 9].map(|port| Address::new("tcp", "Chat", host, port).unwrap());
        let all: Vec<_> = hosts.into_iter().flat_map(addresses_on).collect();
        let parts = |address: &Address| (address.host().to_owned(), address.port());
        for (one, other) in all.iter().flat_map(|one| all.iter().map(move |other| (one, other))) {
            assert_eq!(one.cmp(other), parts(one).cmp(&parts(other)), "{one} {other}");
        }
    }

    #[test]
    fn unique_address_prints_sixteen_hex_digits() {
        let unique = UniqueAddress::new(address("tcp://Chat@10.0.0.1:2551"), Uid::new(0xdead_beef));
        assert_eq!(unique.to_string(), "tcp://Chat@10.0.0.1:2551#00000000deadbeef");
        assert_eq!(unique.to_string().parse(), Ok(unique));
    }

    #[test]
    fn unique_addresses_are_ordered_by_address_first() {
        let unique = |text, uid| UniqueAddress::new(address(text), Uid::new(uid));
        assert!(unique("tcp://A@a:1", 9) < unique("tcp://A@b:1", 1));
        assert!(unique("tcp://A@a:1", 1) < unique("tcp://A@a:1", 9));
    }

    #[test]
    fn excerpt_is_escaped_and_truncated_at_char_boundary() {
        assert_eq!(Excerpt::of("a\n\u{202e}b").to_string(), r#""a\n\u{202e}b""#);
        let truncated = Excerpt::of(&"\u{20ac}".repeat(100));
        assert_eq!(truncated.as_str(), "\u{20ac}".repeat(13));
        assert!(truncated.to_string().ends_with("\"..."));
    }
}
