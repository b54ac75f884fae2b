//! Validation and canonicalization of the parts of an address.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::{AddressError, CanonicalText, Endpoint, Excerpt};

pub(super) fn split_scheme(text: &str) -> Result<(&str, &str), AddressError> {
    check_length(text, MAX_TEXT_BYTES)?;
    text.split_once("://").ok_or_else(|| AddressError::SchemeMissing(Excerpt::of(text)))
}

pub(super) fn parse_endpoint(scheme: &str, host_port: &str) -> Result<Endpoint, AddressError> {
    check_scheme(scheme)?;
    let (host, port) = split_port(host_port)?;
    let host = canonical_host(host)?;
    Ok(Endpoint(CanonicalText::join(scheme, None, &host, parse_port(port)?)))
}

/// Splits `host:port`. The host may contain colons only inside brackets.
pub(super) fn split_port(host_port: &str) -> Result<(&str, &str), AddressError> {
    let host_end = if host_port.starts_with('[') {
        let bracket = host_port.find(']');
        bracket.ok_or_else(|| AddressError::HostInvalid(Excerpt::of(host_port)))? + 1
    } else {
        host_port.find(':').unwrap_or(host_port.len())
    };
    let (host, rest) = host_port.split_at(host_end);
    let port = rest.strip_prefix(':');
    port.map(|port| (host, port)).ok_or_else(|| AddressError::PortMissing(Excerpt::of(host_port)))
}

pub(super) fn parse_port(text: &str) -> Result<u16, AddressError> {
    let port = text.parse::<u16>().ok();
    // The standard parser also accepts `+80` and `0080`, but only the canonical form is valid here.
    port.filter(|port| port.to_string() == text)
        .ok_or_else(|| AddressError::PortInvalid(Excerpt::of(text)))
}

pub(super) fn check_length(text: &str, limit: usize) -> Result<(), AddressError> {
    let length = text.len();
    if length <= limit { Ok(()) } else { Err(AddressError::TooLong { length, limit }) }
}

pub(super) fn check_scheme(scheme: &str) -> Result<(), AddressError> {
    let valid = scheme.len() <= MAX_SCHEME_BYTES
        && scheme.starts_with(|c: char| c.is_ascii_lowercase())
        && scheme.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'+' | b'-'));
    if valid { Ok(()) } else { Err(AddressError::SchemeInvalid(Excerpt::of(scheme))) }
}

pub(super) fn check_system(system: &str) -> Result<(), AddressError> {
    let valid = system.len() <= MAX_SYSTEM_BYTES
        && system.starts_with(|c: char| c.is_ascii_alphanumeric())
        && system.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-'));
    if valid { Ok(()) } else { Err(AddressError::SystemInvalid(Excerpt::of(system))) }
}

/// Returns the canonical form of a host, with brackets around an IPv6 address.
pub(super) fn canonical_host(host: &str) -> Result<String, AddressError> {
    let bracketed = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let canonical = if bracketed.is_some() || host.contains(':') {
        let ip = bracketed.unwrap_or(host).parse::<Ipv6Addr>().ok();
        ip.map(|ip| format!("[{ip}]"))
    } else {
        canonical_name(host)
    };
    canonical.ok_or_else(|| AddressError::HostInvalid(Excerpt::of(host)))
}

pub(super) fn canonical_name(host: &str) -> Option<String> {
    if host.len() > MAX_NAME_BYTES {
        return None;
    }
    let name = host.to_ascii_lowercase();
    let valid = if ends_in_a_number(&name) {
        name.parse::<Ipv4Addr>().is_ok()
    } else {
        name.split('.').all(is_label)
    };
    valid.then_some(name)
}

/// Returns whether resolvers would interpret the name as an IPv4 address, like `10.1` or
/// `0x7f000001`.
pub(super) fn ends_in_a_number(name: &str) -> bool {
    let last = name.rsplit('.').next().unwrap_or(name);
    match last.strip_prefix("0x") {
        Some(hex) => hex.bytes().all(|b| b.is_ascii_hexdigit()),
        None => !last.is_empty() && last.bytes().all(|b| b.is_ascii_digit()),
    }
}

pub(super) fn is_label(label: &str) -> bool {
    (1..=MAX_LABEL_BYTES).contains(&label.len())
        && !label.starts_with('-')
        && !label.ends_with('-')
        && label.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-'))
}

/// The input limit for an endpoint or address, in bytes. The longest valid address has 343 bytes.
pub(super) const MAX_TEXT_BYTES: usize = 384;
/// The maximum length of a scheme in bytes.
pub(super) const MAX_SCHEME_BYTES: usize = 16;
/// The maximum length of a system name in bytes.
pub(super) const MAX_SYSTEM_BYTES: usize = 64;
/// The maximum length of a host name in bytes, excluding the root label (RFC 1035, section 2.3.4).
pub(super) const MAX_NAME_BYTES: usize = 253;
/// The maximum length of a label in a host name, in bytes (RFC 1035, section 2.3.4).
pub(super) const MAX_LABEL_BYTES: usize = 63;
