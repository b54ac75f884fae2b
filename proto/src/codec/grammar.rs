//! Validation of wire names, which consist of a codec name and a manifest.
//!
//! The functions are `const`, so an invalid name in the program is a compile error. The same
//! functions validate names received from peers.

/// Panics if `manifest` is invalid, which is a compile error in a constant context.
pub const fn assert_manifest(manifest: &str) {
    if let Some(message) = manifest_error(manifest) {
        panic!("{}", message);
    }
}

/// Panics if `name` is not a valid codec name, which is a compile error in a constant context.
pub(super) const fn assert_codec_name(name: &str) {
    assert!(is_codec_name(name), "a codec name has 1 to 32 bytes of a-z, 0-9 and `-`");
}

/// Returns whether `name` is a valid codec name, the part before the colon of a wire name.
pub(super) const fn is_codec_name(name: &str) -> bool {
    let bytes = name.as_bytes();
    let mut index = 0;
    while index < bytes.len() {
        if !matches!(bytes[index], b'a'..=b'z' | b'0'..=b'9' | b'-') {
            return false;
        }
        index += 1;
    }
    !bytes.is_empty() && bytes.len() <= MAX_CODEC_NAME_BYTES
}

/// Returns whether `manifest` is a valid manifest.
pub(super) const fn is_manifest(manifest: &str) -> bool {
    manifest_error(manifest).is_none()
}

/// Returns an error message for the author of the message type if the manifest is invalid.
const fn manifest_error(manifest: &str) -> Option<&'static str> {
    let bytes = manifest.as_bytes();
    if bytes.is_empty() {
        return Some("a manifest must not be empty; write one like `shop.v1.AddItem`");
    }
    if bytes.len() > MAX_MANIFEST_BYTES {
        return Some("a manifest has at most 200 bytes");
    }
    if !has_only_manifest_bytes(bytes) {
        return Some("a manifest consists of A-Z, a-z, 0-9, `.`, `_` and `-`");
    }
    if !has_version_segment(bytes) {
        return Some(
            "a manifest needs a version segment: `.v1.` inside it, `v1.` in front or `.v1` \
             at its end, as in `shop.v1.AddItem`",
        );
    }
    None
}

const fn has_only_manifest_bytes(bytes: &[u8]) -> bool {
    let mut index = 0;
    while index < bytes.len() {
        if !matches!(bytes[index], b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-') {
            return false;
        }
        index += 1;
    }
    true
}

const fn has_version_segment(bytes: &[u8]) -> bool {
    let mut start = 0;
    while start < bytes.len() {
        let end = segment_end(bytes, start);
        // A version alone does not name a message, so at least one other segment is required.
        if (start > 0 || end < bytes.len()) && is_version(bytes, start, end) {
            return true;
        }
        start = end + 1;
    }
    false
}

const fn segment_end(bytes: &[u8], start: usize) -> usize {
    let mut end = start;
    while end < bytes.len() && bytes[end] != b'.' {
        end += 1;
    }
    end
}

const fn is_version(bytes: &[u8], start: usize, end: usize) -> bool {
    if end - start < 2 || bytes[start] != b'v' {
        return false;
    }
    let mut index = start + 1;
    while index < end {
        if !bytes[index].is_ascii_digit() {
            return false;
        }
        index += 1;
    }
    true
}

/// The maximum length of a manifest in bytes. Together with the codec name, a manifest stays below
/// the 512-byte limit of a dictionary entry.
const MAX_MANIFEST_BYTES: usize = 200;

/// The maximum length of a codec name in bytes.
const MAX_CODEC_NAME_BYTES: usize = 32;

#[cfg(test)]
mod tests {
    use super::{MAX_MANIFEST_BYTES, manifest_error};

    #[test]
    fn manifests_with_a_version_segment_are_accepted() {
        for manifest in ["shop.v1.AddItem", "v2.AddItem", "AddItem.v10", "a-b.c_d.v0.E", ".v1"] {
            assert_eq!(manifest_error(manifest), None, "{manifest}");
        }
    }

    #[test]
    fn manifests_without_a_version_segment_are_refused() {
        for manifest in
            ["AddItem", "v1", "shop.v.AddItem", "shop.v1x.A", "shop.1.A", "shopv1.A", "V1.A"]
        {
            let message = manifest_error(manifest).unwrap_or_default();
            assert!(message.contains("version segment"), "{manifest}: {message}");
        }
    }

    #[test]
    fn manifests_with_invalid_bytes_or_length_are_rejected() {
        for manifest in ["", "shop.v1.Add Item", "shop:v1.Add", "shop.v1.Größe", "shop.v1.A\n"] {
            assert!(manifest_error(manifest).is_some(), "{manifest}");
        }
        let longest = format!("v1.{}", "a".repeat(MAX_MANIFEST_BYTES - 3));
        assert_eq!(manifest_error(&longest), None);
        assert!(manifest_error(&format!("{longest}a")).is_some());
    }
}
