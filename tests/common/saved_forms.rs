//! The forms in which editors and shells save a text file.

/// Returns `text` in UTF-8 with and without a byte order mark and in both kinds of UTF-16, each
/// with Unix and Windows line ends.
pub(crate) fn saved_forms(text: &str) -> Vec<Vec<u8>> {
    let mut forms = Vec::new();
    for text in [text.to_owned(), text.replace('\n', "\r\n")] {
        let marked = format!("\u{feff}{text}");
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            forms.push(marked.encode_utf16().flat_map(to_bytes).collect());
        }
        forms.extend([text.into_bytes(), marked.into_bytes()]);
    }
    forms
}
