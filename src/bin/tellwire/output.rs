//! Output formatting: tables for people and JSON for scripts.

use std::io::{self, Write};

use serde::Serialize;
use tellwire::event::OneLine;

use crate::error::CliError;
use crate::json_text::compact;

/// Prints a line, escaped so that untrusted text can neither start another line nor control the
/// terminal.
pub(crate) fn line(text: &str) -> Result<(), CliError> {
    Ok(writeln!(io::stdout(), "{}", escape(text))?)
}

/// Prints multi-line text. Newlines in any untrusted parts must already be escaped.
pub(crate) fn lines(text: &str) -> Result<(), CliError> {
    text.split('\n').try_for_each(line)
}

/// Prints a progress notice to stderr.
pub(crate) fn notice(text: &str) {
    // A failure to write to stderr must not affect the main output.
    drop(writeln!(io::stderr(), "tellwire: {}", escape(text)));
}

/// Prints a JSON document on a single line.
pub(crate) fn json(document: &impl Serialize) -> Result<(), CliError> {
    let text = serde_json::to_string(document).map_err(CliError::usage)?;
    Ok(writeln!(io::stdout(), "{}", compact(&text))?)
}

/// Prints a table. A heading that starts with `>` marks a numeric column, which is right-aligned.
///
/// A very long cell is printed whole, but does not widen its column.
pub(crate) fn table(headings: &[&str], rows: &[Vec<String>]) -> Result<(), CliError> {
    let rows: Vec<Vec<String>> =
        rows.iter().map(|row| row.iter().map(|cell| escape(cell)).collect()).collect();
    let title = |heading: &&str| heading.trim_start_matches('>').to_owned();
    let titles: Vec<String> = headings.iter().map(title).collect();
    let width = |column: usize| {
        let cells = rows.iter().chain([&titles]).filter_map(|row| row.get(column));
        let lengths = cells.map(|cell| cell.chars().count());
        lengths.filter(|length| *length <= MAX_COLUMN_WIDTH).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..headings.len()).map(width).collect();
    for row in [&titles].into_iter().chain(&rows) {
        let mut text = String::new();
        for ((cell, width), heading) in row.iter().zip(&widths).zip(headings) {
            let width = *width;
            text += &if heading.starts_with('>') {
                format!("{cell:>width$}  ")
            } else {
                format!("{cell:<width$}  ")
            };
        }
        writeln!(io::stdout(), "{}", text.trim_end())?;
    }
    Ok(())
}

/// Escapes newlines and other control characters, so that the text prints on a single line.
pub(crate) fn escape(text: &str) -> String {
    format!("{:#}", OneLine(text))
}

/// Formats a timestamp as the time of day in UTC.
pub(crate) fn format_time(time_ms: u64) -> String {
    let seconds = time_ms / 1_000 % 86_400;
    let ms = time_ms % 1_000;
    let hours = seconds / 3_600;
    let minutes = seconds / 60 % 60;
    let seconds = seconds % 60;
    format!("{hours:02}:{minutes:02}:{seconds:02}.{ms:03}Z")
}

/// The width in characters up to which cells are aligned. A width in a format string panics above
/// 65,535.
const MAX_COLUMN_WIDTH: usize = 200;
