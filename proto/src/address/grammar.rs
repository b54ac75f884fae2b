//! Validation of the parts of an address.

use std::borrow::Cow;

use super::host::canonical_host;
use super::scan::{Alphabet, length_before, split_decimal, split_once};
use super::{AddressError, Excerpt};

#[inline]
pub(super) fn split_scheme(text: &str) -> Result<(&str, &str), AddressError> {
    check_length(text, MAX_TEXT_BYTES)?;
    split_once(text, b"://").ok_or_else(|| AddressError::SchemeMissing(Excerpt::of(text)))
}

/// Validates the parts of an endpoint, and returns the [canonical host](canonical_host) and the
/// port.
#[inline]
pub(super) fn parse_endpoint<'a>(
    scheme: &str,
    host_port: &'a str,
) -> Result<(Cow<'a, str>, u16), AddressError> {
    check_scheme(scheme)?;
    let (host, port) = split_port(host_port)?;
    Ok((canonical_host(host)?, parse_port(port)?))
}

/// Splits `host:port`. The host may contain colons only inside brackets.
#[inline]
fn split_port(host_port: &str) -> Result<(&str, &str), AddressError> {
    let host_end = if host_port.starts_with('[') {
        let invalid = || AddressError::HostInvalid(Excerpt::of(host_port));
        split_once(host_port, b"]").ok_or_else(invalid)?.0.len() + 1
    } else {
        length_before(host_port.as_bytes(), b':')
    };
    let (host, rest) = host_port.split_at(host_end);
    let port = rest.strip_prefix(':');
    port.map(|port| (host, port)).ok_or_else(|| AddressError::PortMissing(Excerpt::of(host_port)))
}

#[inline]
fn parse_port(text: &str) -> Result<u16, AddressError> {
    let number = split_decimal(text.as_bytes()).filter(|(_, rest)| rest.is_empty());
    let port = number.and_then(|(number, _)| u16::try_from(number).ok());
    port.ok_or_else(|| AddressError::PortInvalid(Excerpt::of(text)))
}

#[inline]
pub(super) fn check_length(text: &str, limit: usize) -> Result<(), AddressError> {
    let length = text.len();
    if length <= limit { Ok(()) } else { Err(AddressError::TooLong { length, limit }) }
}

#[inline]
pub(super) fn check_scheme(scheme: &str) -> Result<(), AddressError> {
    let valid = scheme.len() <= MAX_SCHEME_BYTES
        && scheme.as_bytes().first().is_some_and(u8::is_ascii_lowercase)
        && SCHEME.covers(scheme);
    if valid { Ok(()) } else { Err(AddressError::SchemeInvalid(Excerpt::of(scheme))) }
}

#[inline]
pub(super) fn check_system(system: &str) -> Result<(), AddressError> {
    let valid = system.len() <= MAX_SYSTEM_BYTES
        && system.as_bytes().first().is_some_and(u8::is_ascii_alphanumeric)
        && SYSTEM.covers(system);
    if valid { Ok(()) } else { Err(AddressError::SystemInvalid(Excerpt::of(system))) }
}

/// The input limit for an endpoint or address, in bytes. The longest valid address has 343 bytes.
pub(super) const MAX_TEXT_BYTES: usize = 384;
/// The maximum length of a scheme in bytes.
const MAX_SCHEME_BYTES: usize = 16;
/// The maximum length of a system name in bytes.
const MAX_SYSTEM_BYTES: usize = 64;
static SCHEME: Alphabet = Alphabet::lower_case_and("+-");
static SYSTEM: Alphabet = Alphabet::alphanumeric_and("_-");
