//! The manifests of composites.

use crate::codec::PLAIN;
use crate::hash;

/// Builds a composite's manifest: the `MADE` prefix, followed by a hash of the container kind and
/// the parts' manifests.
pub(super) const fn composite_name(kind: &str, parts: &[&str]) -> Name {
    let mut hash = hash::add(hash::EMPTY, kind.as_bytes());
    let mut index = 0;
    while index < parts.len() {
        hash = hash::add(hash::add(hash, b":"), parts[index].as_bytes());
        index += 1;
    }
    let mut name = [0; NAME_BYTES];
    let mut index = 0;
    while index < name.len() {
        name[index] = if index < MADE.len() {
            MADE.as_bytes()[index]
        } else {
            let shift = 4 * (name.len() - 1 - index);
            b"0123456789abcdef"[((hash >> shift) & 0xf) as usize]
        };
        index += 1;
    }
    name
}

pub(super) const fn name_as_str(name: &Name) -> &str {
    match std::str::from_utf8(name) {
        Ok(name) => name,
        Err(_) => panic!("composite manifests are ASCII"),
    }
}

/// Converts a composite written in Rust-like syntax, such as `json:Option<shop.v1.AddItem>`, into
/// its wire name. Returns `None` if the input is not a valid composite.
#[doc(hidden)]
pub fn spelled(wire_name: &str) -> Option<String> {
    let (codec, expression) =
        wire_name.split_once(':').filter(|_| wire_name.len() <= MAX_TYPE_EXPRESSION_BYTES)?;
    let (manifest, rest) = parse_type(expression)?;
    (rest.is_empty() && manifest.starts_with(MADE)).then(|| format!("{codec}:{manifest}"))
}

/// Parses the first type in `expression`, and returns the type's manifest and the remaining text.
fn parse_type(expression: &str) -> Option<(String, &str)> {
    let end = expression.find(['<', ',', '>']).unwrap_or(expression.len());
    let word = expression[..end].trim();
    let mut rest = &expression[end..];
    if !rest.starts_with('<') {
        let builtin = format!("tellwire.v1.{}", if word == "()" { "unit" } else { word });
        let is_builtin = PLAIN.iter().any(|entry| entry.manifest() == builtin);
        return Some((if is_builtin { builtin } else { word.to_owned() }, rest));
    }
    let mut manifests = Vec::new();
    while let Some(next) = rest.strip_prefix(if manifests.is_empty() { '<' } else { ',' }) {
        let (part, after) = parse_type(next)?;
        manifests.push(part);
        rest = after;
    }
    let parts: Vec<&str> = manifests.iter().map(String::as_str).collect();
    let is_composite = matches!((word, parts.len()), ("Result", 2) | ("Option" | "Vec", 1));
    let rest = rest.strip_prefix('>').filter(|_| is_composite)?.trim_start();
    Some((name_as_str(&composite_name(word, &parts)).to_owned(), rest))
}

pub(super) type Name = [u8; NAME_BYTES];

/// The prefix of all composite manifests.
#[doc(hidden)]
pub const MADE: &str = "tellwire.v1.made.";
pub(super) const NAME_BYTES: usize = MADE.len() + 16;
/// The maximum input length of `spelled` in bytes, which also bounds the recursion depth.
const MAX_TYPE_EXPRESSION_BYTES: usize = 1024;
