//! The canonical form of a host: a name, an IPv4 address or an IPv6 address.

use std::borrow::Cow;
use std::fmt::Write;
use std::net::Ipv6Addr;

use super::scan::{Alphabet, split_decimal, split_once};
use super::{AddressError, Excerpt};

/// Returns the canonical form of a host, with brackets around an IPv6 address. The result is
/// borrowed if and only if `host` is already canonical.
#[inline]
pub(super) fn canonical_host(host: &str) -> Result<Cow<'_, str>, AddressError> {
    if is_canonical(host) {
        return Ok(Cow::Borrowed(host));
    }
    normalize(host).map(Cow::Owned).ok_or_else(|| AddressError::HostInvalid(Excerpt::of(host)))
}

#[inline]
pub(super) fn without_brackets(host: &str) -> &str {
    inside_brackets(host).unwrap_or(host)
}

#[inline]
fn inside_brackets(host: &str) -> Option<&str> {
    host.strip_prefix('[')?.strip_suffix(']')
}

#[cold]
fn normalize(host: &str) -> Option<String> {
    let mut text = String::with_capacity(host.len().max(MAX_IPV6_BYTES));
    text.push_str(host);
    text.make_ascii_lowercase();
    if !is_canonical(&text) {
        let ip = without_brackets(host).parse::<Ipv6Addr>().ok()?;
        text.clear();
        write!(text, "[{ip}]").ok()?;
    }
    Some(text)
}

#[inline]
fn is_canonical(host: &str) -> bool {
    inside_brackets(host).map_or_else(|| is_canonical_name(host), is_canonical_ipv6)
}

fn is_canonical_name(name: &str) -> bool {
    let name = name.as_bytes();
    is_ipv4(name) || name.len() <= MAX_NAME_BYTES && is_domain(name)
}

fn is_ipv4(mut text: &[u8]) -> bool {
    for _ in 0..3 {
        let Some((0..=255, [b'.', rest @ ..])) = split_decimal(text) else { return false };
        text = rest;
    }
    matches!(split_decimal(text), Some((0..=255, [])))
}

/// Returns whether `text` consists of labels, of which the last is not a number.
fn is_domain(mut text: &[u8]) -> bool {
    loop {
        let (label, rest) = text.split_at(LABEL.span(text));
        if label.len() > MAX_LABEL_BYTES || matches!(label, [] | [b'-', ..] | [.., b'-']) {
            return false;
        }
        match rest {
            [] => return !is_number(label),
            [b'.', rest @ ..] => text = rest,
            _ => return false,
        }
    }
}

/// Returns whether resolvers would interpret a name that ends in this label as an IPv4 address,
/// like `10.1` or `0x7f000001`.
fn is_number(label: &[u8]) -> bool {
    match label {
        [b'0', b'x', hex @ ..] => hex.iter().all(u8::is_ascii_hexdigit),
        _ => label.iter().all(u8::is_ascii_digit),
    }
}

/// Returns whether `text` is an IPv6 address as [`Ipv6Addr`] prints it (RFC 5952): `::` replaces
/// the first of the longest runs of two or more zero groups, and a mapped IPv4 address is dotted.
fn is_canonical_ipv6(text: &str) -> bool {
    let Some((head, tail)) = split_once(text, b"::") else {
        return Groups::of(text).is_some_and(|all| all.count == 8 && all.longest_zeros < 2);
    };
    let mapped = tail.strip_prefix("ffff:").filter(|_| head.is_empty());
    if mapped.is_some_and(|ip| is_ipv4(ip.as_bytes())) {
        return true;
    }
    let (Some(before), Some(after)) = (Groups::of(head), Groups::of(tail)) else { return false };
    let omitted = 8_usize.saturating_sub(before.count + after.count);
    let is_whole_run = before.last_zeros == 0 && !tail.starts_with('0');
    let is_first_longest = before.longest_zeros < omitted && after.longest_zeros <= omitted;
    let needs_dots = mapped.is_some() && after.count == 3;
    omitted >= 2 && is_whole_run && is_first_longest && !needs_dots
}

/// A summary of consecutive groups of an IPv6 address.
#[derive(Default)]
struct Groups {
    count: usize,
    /// The length of the longest run of zero groups.
    longest_zeros: usize,
    /// The number of zero groups at the end.
    last_zeros: usize,
}

impl Groups {
    /// Returns `None` unless all groups are in lower case and have no leading zeros.
    fn of(text: &str) -> Option<Self> {
        let mut groups = Self::default();
        let mut text = text.as_bytes();
        while !text.is_empty() {
            let (group, rest) = text.split_at(HEX.span(text));
            groups.last_zeros = match group {
                [b'0'] => groups.last_zeros + 1,
                [b'1'..=b'f', others @ ..] if others.len() < 4 => 0,
                _ => return None,
            };
            groups.longest_zeros = groups.longest_zeros.max(groups.last_zeros);
            groups.count += 1;
            text = match rest {
                [] => rest,
                [b':', next @ ..] if !next.is_empty() => next,
                _ => return None,
            };
        }
        Some(groups)
    }
}

/// The maximum length of a host name in bytes, excluding the root label (RFC 1035, section 2.3.4).
const MAX_NAME_BYTES: usize = 253;
/// The maximum length of a label in a host name, in bytes (RFC 1035, section 2.3.4).
const MAX_LABEL_BYTES: usize = 63;
/// The maximum length of a canonical IPv6 address with its brackets, in bytes.
const MAX_IPV6_BYTES: usize = 41;
static LABEL: Alphabet = Alphabet::lower_case_and("_-");
static HEX: Alphabet = Alphabet::of("0123456789abcdef");

#[cfg(test)]
mod tests {
    use std::borrow::Cow;
    use std::net::{Ipv4Addr, Ipv6Addr};

    use proptest::proptest;
    use proptest::test_runner::Config;

    use super::{canonical_host, inside_brackets, is_canonical_name, is_ipv4, without_brackets};

    /// Returns the canonical form without the check for IPv6 addresses that is under test.
    fn normalize(host: &str) -> Option<String> {
        if inside_brackets(host).is_some() || host.contains(':') {
            return Some(format!("[{}]", without_brackets(host).parse::<Ipv6Addr>().ok()?));
        }
        Some(host.to_ascii_lowercase()).filter(|name| is_canonical_name(name))
    }

    fn assert_check_agrees_with_normalizer(host: &str) {
        let canonical = canonical_host(host).ok();
        let normalized = normalize(host);
        assert_eq!(canonical.as_deref(), normalized.as_deref(), "{host}");
        let is_borrowed = matches!(canonical, Some(Cow::Borrowed(_)));
        assert_eq!(is_borrowed, normalized.as_deref() == Some(host), "{host}");
    }

    #[test]
    fn ipv6_check_agrees_with_normalizer_for_every_pattern_of_zeros() {
        for pattern in 0..=u8::MAX {
            for value in [1_u16, 0xa0, 0xffff] {
                let groups: [u16; 8] = std::array::from_fn(|n| value * u16::from(pattern >> n & 1));
                assert_check_agrees_with_normalizer(&format!("[{}]", Ipv6Addr::from(groups)));
                let groups = groups.map(|group| format!("{group:x}"));
                assert_check_agrees_with_normalizer(&format!("[{}]", groups.join(":")));
                for (start, end) in (0..=8).flat_map(|end| (0..=end).map(move |n| (n, end))) {
                    let [head, tail] = [&groups[..start], &groups[end..]].map(|it| it.join(":"));
                    assert_check_agrees_with_normalizer(&format!("[{head}::{tail}]"));
                }
            }
        }
    }

    proptest! {
        #![proptest_config(Config { failure_persistence: None, ..Config::default() })]

        #[test]
        fn check_agrees_with_normalizer(
            ipv6 in r"\[(::|::ffff:|:)?([01fF]{1,5}::?){0,7}([01fg]{0,4}|[01]{1,2}(\.1){2,4})\]",
            name in r"[aAx01_.:\[\]-]{0,8}",
        ) {
            assert_check_agrees_with_normalizer(&ipv6);
            assert_check_agrees_with_normalizer(&name);
        }

        #[test]
        fn ipv4_check_agrees_with_std(text in r"((0?[0-9]|25[4-6]|1000|)\.){2,4}(0?[0-9]|25[56])") {
            assert_eq!(is_ipv4(text.as_bytes()), text.parse::<Ipv4Addr>().is_ok());
        }
    }
}
