//! Log sanitization: escapes and truncates untrusted text so that the text fits on a single line.

use std::fmt::{self, Write};

/// Displays untrusted text on a single line. Use this wrapper for names, reasons and errors that
/// come from peers, users or files.
///
/// Line breaks, terminal control characters, invisible characters and bidirectional overrides are
/// escaped. Text beyond 1 KiB is truncated, unless the alternate format `{:#}` is used. Escaping is
/// idempotent, so the wrapper can be nested.
///
/// ```
/// use tellwire::event::OneLine;
///
/// assert_eq!(OneLine("till\n\u{1b}[2J").to_string(), r"till\n\u{1b}[2J");
/// ```
#[derive(Debug, Clone, Copy)]
pub struct OneLine<T>(pub T);

impl<T: fmt::Display> fmt::Display for OneLine<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limit = if f.alternate() { usize::MAX } else { MAX_LINE_BYTES };
        write_line(f, &self.0, limit)
    }
}

/// Implements `Display` by calling a closure.
pub(super) struct Words<F: Fn(&mut fmt::Formatter<'_>) -> fmt::Result>(pub(super) F);

impl<F: Fn(&mut fmt::Formatter<'_>) -> fmt::Result> fmt::Display for Words<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0(f)
    }
}

/// Escapes `text` to a single line, and truncates the line to `max_bytes` bytes. A truncated line
/// is followed by an ellipsis.
pub fn brief(text: impl fmt::Display, max_bytes: usize) -> String {
    let mut line = String::new();
    if write_line(&mut line, text, max_bytes).is_err() {
        line.push('…');
    }
    line
}

fn write_line(out: &mut dyn Write, text: impl fmt::Display, limit: usize) -> fmt::Result {
    match write!(EscapingWriter { out, remaining: limit }, "{text}") {
        Ok(()) => Ok(()),
        // The size limit was reached, or the text's own `Display` implementation failed.
        Err(fmt::Error) => out.write_char('…'),
    }
}

/// A writer that escapes its input. The writer fails after `remaining` bytes, so that formatting
/// stops early.
struct EscapingWriter<'a> {
    out: &'a mut dyn Write,
    remaining: usize,
}

impl Write for EscapingWriter<'_> {
    fn write_str(&mut self, piece: &str) -> fmt::Result {
        for character in piece.chars() {
            let escaped = (!is_printable(character)).then(|| character.escape_default());
            let length = escaped.as_ref().map_or(character.len_utf8(), ExactSizeIterator::len);
            self.remaining = self.remaining.checked_sub(length).ok_or(fmt::Error)?;
            match escaped {
                Some(escaped) => write!(self.out, "{escaped}")?,
                None => self.out.write_char(character)?,
            }
        }
        Ok(())
    }
}

/// Returns whether a character is safe to print unescaped, because it does not affect the display
/// of other text.
fn is_printable(character: char) -> bool {
    let is_hidden = matches!(
        character,
        '\u{61c}'
            | '\u{200b}'
            | '\u{200e}'..='\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}'
            | '\u{feff}'
            | '\u{fff9}'..='\u{fffb}'
            | '\u{e0000}'..='\u{e007f}'
    );
    !character.is_control() && !is_hidden
}

/// The maximum number of bytes of text to display.
const MAX_LINE_BYTES: usize = 1024;

#[cfg(test)]
mod tests {
    use super::{MAX_LINE_BYTES, OneLine, brief};

    #[test]
    fn line_breaks_and_control_characters_are_escaped() {
        let hostile = "a\nb\r\t\u{1b}[1A\u{85}\u{2028}\u{202e}c\u{feff}\u{e0041}";
        let shown = OneLine(hostile).to_string();
        assert_eq!(shown, r"a\nb\r\t\u{1b}[1A\u{85}\u{2028}\u{202e}c\u{feff}\u{e0041}");
        assert_eq!(OneLine(&shown).to_string(), shown, "escaping must be idempotent");
    }

    #[test]
    fn printable_unicode_is_not_escaped() {
        for text in ["Größe `x` \"y\" C:\\z", "नमस्ते", "می\u{200c}خواهم", "e\u{301}", "👩\u{200d}🌾"]
        {
            assert_eq!(OneLine(text).to_string(), text);
        }
    }

    #[test]
    fn long_text_is_truncated_at_character_boundary() {
        let shown = OneLine("ü".repeat(10_000)).to_string();
        assert_eq!(shown, "ü".repeat(MAX_LINE_BYTES / 2) + "…");
        assert_eq!(format!("{:#}", OneLine("ü".repeat(10_000))).len(), 20_000);
        assert_eq!(brief("ab\n", 3), "ab…");
        assert_eq!(brief("ab\n", 4), "ab\\n");
    }
}
