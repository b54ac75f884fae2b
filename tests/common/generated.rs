//! Keeps the generated part of a page under `docs/` equal to the code it is generated from.

use std::path::Path;
use std::{env, fs};

/// Fails if the text between the page's markers differs from `generated`. With the environment
/// variable `TELLWIRE_UPDATE_DOCS` set, rewrites that text instead.
pub(crate) fn check_or_update(path: &Path, generated: &str) {
    let current = fs::read_to_string(path).expect("the page exists").replace("\r\n", "\n");
    let (before, rest) = current.split_once(BEGIN).expect("the page has a begin marker");
    let (_, after) = rest.split_once(END).expect("the page has an end marker");
    let expected = format!("{before}{BEGIN}\n\n{}\n\n{END}{after}", generated.trim());
    if env::var_os("TELLWIRE_UPDATE_DOCS").is_some() {
        fs::write(path, expected).expect("the page is writable");
    } else {
        assert!(
            current == expected,
            "{} is stale; rerun this test with TELLWIRE_UPDATE_DOCS=1",
            path.display()
        );
    }
}

/// Wraps a paragraph at 100 columns.
pub(crate) fn wrap(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < 100 => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

const BEGIN: &str =
    "<!-- BEGIN GENERATED: edit the source, not this text. See CONTRIBUTING.md. -->";
const END: &str = "<!-- END GENERATED -->";
