//! Tables for people, JSON for scripts.

use std::io::{self, Write};

use serde::Serialize;
use tellwire::event::OneLine;

use crate::trouble::Trouble;

/// Prints a line. What users wrote may neither begin another one nor steer the terminal.
pub(crate) fn line(text: &str) -> Result<(), Trouble> {
    Ok(writeln!(io::stdout(), "{}", clean(text))?)
}

/// Prints a text of several lines, in which what users wrote is on one already.
pub(crate) fn lines(text: &str) -> Result<(), Trouble> {
    text.split('\n').try_for_each(line)
}

/// Says something beside the output, to whoever waits for that.
pub(crate) fn notice(text: &str) {
    // The output counts, whether or not somebody reads this.
    drop(writeln!(io::stderr(), "tellwire: {}", clean(text)));
}

/// Prints one document on one line.
pub(crate) fn json(document: &impl Serialize) -> Result<(), Trouble> {
    let text = serde_json::to_string(document).map_err(Trouble::usage)?;
    // Some letters that steer a terminal may stand in JSON as they are.
    let mut line = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter.is_control() {
            true => line += &format!("\\u{:04x}", u32::from(letter)),
            false => line.push(letter),
        }
    }
    Ok(writeln!(io::stdout(), "{line}")?)
}

/// Prints rows below their headings. A heading that begins with `>` is of a column of numbers.
pub(crate) fn table(headings: &[&str], rows: &[Vec<String>]) -> Result<(), Trouble> {
    let rows: Vec<Vec<String>> =
        rows.iter().map(|row| row.iter().map(|cell| clean(cell)).collect()).collect();
    let title = |heading: &&str| heading.trim_start_matches('>').to_owned();
    let titles: Vec<String> = headings.iter().map(title).collect();
    let width = |column: usize| {
        let cells = rows.iter().chain([&titles]).filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..headings.len()).map(width).collect();
    for row in [&titles].into_iter().chain(&rows) {
        let mut text = String::new();
        for ((cell, width), heading) in row.iter().zip(&widths).zip(headings) {
            let width = *width;
            text += &match heading.starts_with('>') {
                true => format!("{cell:>width$}  "),
                false => format!("{cell:<width$}  "),
            };
        }
        writeln!(io::stdout(), "{}", text.trim_end())?;
    }
    Ok(())
}

/// Returns a text on one line, as text.
pub(crate) fn clean(text: &str) -> String {
    format!("{:#}", OneLine(text))
}

/// Returns the time of day.
pub(crate) fn time(time_ms: u64) -> String {
    let (seconds, ms) = (time_ms / 1_000 % 86_400, time_ms % 1_000);
    let (hours, minutes, seconds) = (seconds / 3_600, seconds / 60 % 60, seconds % 60);
    format!("{hours:02}:{minutes:02}:{seconds:02}.{ms:03}Z")
}
