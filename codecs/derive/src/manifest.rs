//! Manifest validation during macro expansion, so that a compile error points at the string
//! literal.
//!
//! tellwire defines the grammar and checks the manifest again in the generated code. An invalid
//! manifest that passes this check therefore still fails to compile.

/// Returns an error message if the manifest is invalid. The messages match tellwire's own.
pub(crate) fn validation_error(manifest: &str) -> Option<&'static str> {
    if manifest.is_empty() {
        return Some("a manifest must not be empty; write one like `shop.v1.AddItem`");
    }
    if manifest.len() > MAX_MANIFEST_BYTES {
        return Some("a manifest has at most 200 bytes");
    }
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if !manifest.bytes().all(is_allowed) {
        return Some("a manifest consists of A-Z, a-z, 0-9, `.`, `_` and `-`");
    }
    if !manifest.contains('.') || !manifest.split('.').any(is_version) {
        return Some(
            "a manifest needs a version segment: `.v1.` inside it, `v1.` in front or `.v1` \
             at its end, as in `shop.v1.AddItem`",
        );
    }
    None
}

fn is_version(segment: &str) -> bool {
    let digits = segment.strip_prefix('v').unwrap_or_default();
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

/// The maximum length of a manifest in bytes.
const MAX_MANIFEST_BYTES: usize = 200;

#[cfg(test)]
mod tests {
    use super::{MAX_MANIFEST_BYTES, validation_error};

    #[test]
    fn manifests_with_a_version_segment_are_accepted() {
        for manifest in ["shop.v1.AddItem", "v2.AddItem", "AddItem.v10", "a-b.c_d.v0.E", ".v1"] {
            assert_eq!(validation_error(manifest), None, "{manifest}");
        }
    }

    #[test]
    fn invalid_manifests_are_rejected() {
        for manifest in
            ["", "AddItem", "v1", "shop.v.A", "shop.v1x.A", "V1.A", "shop.v1.Größe", "shop.v1.A B"]
        {
            assert!(validation_error(manifest).is_some(), "{manifest}");
        }
        let longest = format!("v1.{}", "a".repeat(MAX_MANIFEST_BYTES - 3));
        assert_eq!(validation_error(&longest), None);
        assert!(validation_error(&format!("{longest}a")).is_some());
    }
}
