//! Generates the tables of diagnostic codes in `docs/operations/troubleshooting.md` from the doc
//! comments of `Code`.

use std::fs;

use tellwire::diagnostic::Code;

use crate::generated;

#[test]
fn code_reference_is_current() {
    let source = fs::read_to_string(crate::repository().join("proto/src/diagnostic/code.rs"));
    let tables = tables(&source.unwrap().replace("\r\n", "\n"));
    for code in Code::ALL {
        assert!(tables.contains(&format!("\n| `{code}` |")), "{code} has no row");
    }
    let path = crate::repository().join("docs/operations/troubleshooting.md");
    generated::check_or_update(&path, &tables);
}

#[test]
fn references_to_pages_become_links() {
    let text = r#"Not "this". See "A node's key" in `docs/a.md`, and "B" in `docs/guides/b.md`."#;
    let links =
        r#"Not "this". See [A node's key](../a.md#a-nodes-key), and [B](../guides/b.md#b)."#;
    assert_eq!(link_pages(text), links);
}

/// Renders a table for each section of the list of codes.
fn tables(source: &str) -> String {
    let (definition, rest) = source.split_once("\ncodes! {\n").unwrap();
    let (list, _) = rest.split_once("\n}\n").unwrap();
    let sections: Vec<_> = list.split("    // Section: ").skip(1).map(section).collect();
    // The macro itself defines `Unknown`, which ends the last table.
    let (before, _) = definition.split_once("#[default]").unwrap();
    let (_, docs) = before.split_once("pub enum Code {").unwrap();
    let (_title, docs) = docs.split_once("///\n").unwrap();
    sections.join("\n") + &row(Code::Unknown.as_str(), docs)
}

/// Renders a heading, an optional introduction and a table. Empty lines separate the codes.
fn section(source: &str) -> String {
    let mut blocks = source.trim_end().split("\n\n");
    let header = blocks.next().unwrap();
    let (heading, introduction) = header.split_once('\n').unwrap_or((header, ""));
    let mut text = format!("### {heading}\n\n");
    if !introduction.is_empty() {
        text += &format!("{}\n\n", generated::wrap(&paragraph(introduction)));
    }
    text += "| Code | Cause | Remedy |\n|---|---|---|\n";
    for block in blocks {
        let (docs, declaration) = block.rsplit_once('\n').unwrap();
        text += &row(declaration.split('"').nth(1).unwrap(), docs);
    }
    text
}

fn row(name: &str, docs: &str) -> String {
    let text = link_pages(&paragraph(docs));
    let (cause, remedy) =
        text.split_once(" Remedy: ").unwrap_or_else(|| panic!("{name} needs a cause and a remedy"));
    format!("| `{name}` | {cause} | {remedy} |\n")
}

/// Joins the lines of a comment.
fn paragraph(comment: &str) -> String {
    let lines = comment.lines().map(|line| line.trim_start().trim_start_matches('/'));
    lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

/// Turns each quoted heading that is followed by its page into a link. The doc comments have no
/// such links themselves, because rustdoc cannot reach the manual.
fn link_pages(text: &str) -> String {
    let Some((before, after)) = text.split_once("\" in `docs/") else { return text.to_owned() };
    let (before, heading) = before.rsplit_once('"').unwrap();
    let (page, after) = after.split_once('`').unwrap();
    let mut anchor = heading.to_lowercase().replace(' ', "-");
    anchor.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
    format!("{before}[{heading}](../{page}#{anchor}){}", link_pages(after))
}
