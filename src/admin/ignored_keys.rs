//! Finds the keys of a JSON document that a type's decoder ignores, such as a misspelled field.
//!
//! A key that is missing once the document has been decoded and encoded again may still have been
//! read: it may be an alias, or a field that is skipped when empty. Such a key gets a marker as its
//! value, and is ignored if the document still decodes and the marker is gone. Unlike a wrapper of
//! the deserializer, this also covers flattened structs and tagged enums, which serde buffers.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::query::Query;
use super::{Admin, AdminError};
use crate::node::Node;

impl Admin {
    /// Returns the paths of up to 20 keys in a JSON message that the node's type for `wire_name`
    /// ignores. The result is empty if the node has no such Rust type, or cannot decode the
    /// message.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the query fails or exceeds 64 KiB.
    pub async fn ignored_keys(
        &self,
        wire_name: &str,
        message: &str,
    ) -> Result<Vec<String>, AdminError> {
        let wire_name = wire_name.to_owned();
        self.ask(&Query::IgnoredKeys { wire_name, message: message.to_owned() }).await
    }
}

/// Returns the paths of the ignored keys of a message.
pub(super) fn in_message(node: &Node, wire_name: &str, message: &str) -> Vec<String> {
    let entry = node.core().registry.find(wire_name);
    find(message, &|json| entry?.reencode_json(json))
}

/// Returns the paths of the ignored keys, outermost first. `reencode` decodes a document and
/// encodes it again. The result is empty if that fails for `document`.
pub(super) fn find(document: &str, reencode: Reencode<'_>) -> Vec<String> {
    let Some(reencoded) = reencode(document.as_bytes()) else { return Vec::new() };
    let Ok(input) = serde_json::from_str(document) else { return Vec::new() };
    let output = serde_json::from_slice(&reencoded).ok();
    let mut prober = Prober { document, reencode, remaining_bytes: MAX_PROBED_BYTES };
    let mut level = vec![Element { path: String::new(), input, output }];
    let mut ignored = Vec::new();
    for _ in 0..MAX_DEPTH {
        let mut children = Children::default();
        for element in &level {
            children.add(element);
        }
        level = children.read;
        for elements in children.missing.into_values() {
            if prober.is_read(&elements) {
                level.extend(elements);
            } else {
                ignored.extend(elements.into_iter().map(|element| element.path));
            }
        }
    }
    ignored.truncate(MAX_REPORTED);
    ignored
}

type Reencode<'a> = &'a dyn Fn(&[u8]) -> Option<Vec<u8>>;

/// A value of the document, and the value at the same path after decoding and encoding.
struct Element<'a> {
    path: String,
    input: &'a RawValue,
    output: Option<&'a RawValue>,
}

/// The values at one depth of the document.
#[derive(Default)]
struct Children<'a> {
    /// The objects and arrays that the decoder has read.
    read: Vec<Element<'a>>,
    /// The values whose keys the output lacks, by key, so that a long list needs a single probe.
    missing: BTreeMap<String, Vec<Element<'a>>>,
}

impl<'a> Children<'a> {
    fn add(&mut self, parent: &Element<'a>) {
        let outputs: BTreeMap<String, &RawValue> = parse(parent.output);
        for (key, input) in parse::<BTreeMap<String, &RawValue>>(Some(parent.input)) {
            let separator = if parent.path.is_empty() { "" } else { "." };
            let name: String = key.chars().take(MAX_KEY_CHARS).collect();
            let path = format!("{}{separator}{name}", parent.path);
            let element = Element { path, input, output: outputs.get(&key).copied() };
            if element.output.is_none() {
                self.missing.entry(key).or_default().push(element);
            } else if is_container(input) {
                self.read.push(element);
            }
        }
        let outputs: Vec<&RawValue> = parse(parent.output);
        for (index, input) in parse::<Vec<&RawValue>>(Some(parent.input)).into_iter().enumerate() {
            if is_container(input) {
                let path = format!("{}[{index}]", parent.path);
                self.read.push(Element { path, input, output: outputs.get(index).copied() });
            }
        }
    }
}

/// Tests whether the decoder reads a key.
struct Prober<'a> {
    document: &'a str,
    reencode: Reencode<'a>,
    remaining_bytes: usize,
}

impl Prober<'_> {
    /// Returns whether the decoder reads any of the values. Once the budget is spent, every value
    /// counts as ignored, which is the answer that loses no data.
    fn is_read(&mut self, elements: &[Element<'_>]) -> bool {
        let Some(remaining) = self.remaining_bytes.checked_sub(self.document.len()) else {
            return false;
        };
        self.remaining_bytes = remaining;
        (self.reencode)(self.with_markers(elements).as_bytes())
            .is_none_or(|output| String::from_utf8_lossy(&output).contains(MARKER))
    }

    /// Edits the text, because parsing would round large numbers.
    fn with_markers(&self, elements: &[Element<'_>]) -> String {
        // The values are disjoint slices of the document.
        let mut values = Vec::from_iter(elements.iter().map(|element| element.input.get()));
        values.sort_by_key(|value| value.as_ptr());
        let mut marked = String::new();
        let mut copied = 0;
        for value in values {
            let start = value.as_ptr().addr() - self.document.as_ptr().addr();
            marked += &self.document[copied..start];
            marked += MARKER;
            copied = start + value.len();
        }
        marked + &self.document[copied..]
    }
}

/// Parses an object or an array, and returns an empty collection for any other value.
fn parse<'a, T: Default + serde::Deserialize<'a>>(value: Option<&'a RawValue>) -> T {
    value.and_then(|value| serde_json::from_str(value.get()).ok()).unwrap_or_default()
}

fn is_container(value: &RawValue) -> bool {
    value.get().starts_with(['{', '['])
}

const MARKER: &str = r#""tellwire-probe-5d1c""#;
/// The total size of the probes of a document, which is eight probes of the largest state.
const MAX_PROBED_BYTES: usize = 64 << 20;
/// The depth beyond which no decoder reads.
const MAX_DEPTH: usize = 128;
const MAX_REPORTED: usize = 20;
/// The length at which a key is cut off in a path.
const MAX_KEY_CHARS: usize = 64;
