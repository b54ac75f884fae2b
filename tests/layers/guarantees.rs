//! Checks that the guarantees in `docs/reference/guarantees.md` and the tests agree.
//!
//! The last column of the page's tables names each guarantee. A test names a guarantee that it
//! shows in a comment above its function: `/// Guarantee: NAME.` in Rust, or `# Guarantee: NAME.`
//! in Python. A test that shows several guarantees has a line for each.

use std::collections::BTreeSet;
use std::fs;

#[test]
fn every_guarantee_has_a_test() {
    let mut untested = guarantees();
    for claim in claims() {
        untested.remove(&claim.guarantee);
    }
    assert!(untested.is_empty(), "no test names {untested:?}");
}

#[test]
fn every_guarantee_that_a_test_names_exists() {
    let guarantees = guarantees();
    let mut unknown = Vec::new();
    for Claim { guarantee, location } in claims() {
        if !guarantees.contains(&guarantee) {
            unknown.push(format!("{location}: {guarantee}"));
        }
    }
    assert!(unknown.is_empty(), "{PAGE} does not have these guarantees: {unknown:#?}");
}

/// A comment by which a test names a guarantee.
struct Claim {
    guarantee: String,
    /// The file and the line of the comment.
    location: String,
}

/// Returns the names of the guarantees. Fails if a guarantee has no name of its own.
fn guarantees() -> BTreeSet<String> {
    let page = fs::read_to_string(crate::repository().join(PAGE)).unwrap();
    let mut names = BTreeSet::new();
    for table in page.split("\n| Guarantee |").skip(1) {
        // The first two lines are the rest of the header, and the rule below the header.
        for row in table.lines().skip(2).take_while(|line| line.starts_with('|')) {
            let name = row.strip_suffix("` |").and_then(|row| row.rsplit_once(" | `"));
            let (_, name) = name.unwrap_or_else(|| panic!("a guarantee has no name: {row}"));
            assert!(names.insert(name.to_owned()), "two guarantees are named {name}");
        }
    }
    assert!(!names.is_empty(), "{PAGE} has no table of guarantees");
    names
}

/// Returns the claims of all Rust and Python files. Fails if a claim is not above a function, as
/// happens when a test is deleted without its comment.
fn claims() -> Vec<Claim> {
    let mut claims = Vec::new();
    for file in crate::manual::files(&crate::repository()) {
        let prefix = match file.extension().and_then(|extension| extension.to_str()) {
            Some("rs") => "/// Guarantee: ",
            Some("py") => "# Guarantee: ",
            _ => continue,
        };
        let source = fs::read_to_string(&file).unwrap();
        for (index, line) in source.lines().enumerate() {
            let Some(name) = line.trim().strip_prefix(prefix) else { continue };
            let location = format!("{}:{}", file.display(), index + 1);
            let mut item = source.lines().skip(index).take_while(|line| !line.is_empty());
            assert!(item.any(starts_function), "{location} is not above a test");
            claims.push(Claim { guarantee: name.trim_end_matches('.').to_owned(), location });
        }
    }
    claims
}

fn starts_function(line: &str) -> bool {
    let line = line.trim_start().trim_start_matches("async ");
    line.starts_with("fn ") || line.starts_with("def test_")
}

const PAGE: &str = "docs/reference/guarantees.md";
