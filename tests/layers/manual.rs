//! Checks the structure of the manual: links, source paths, the table of contents, and that every
//! example is compiled.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag, TagEnd};

#[test]
fn links_and_anchors_resolve() {
    let mut broken = Vec::new();
    for path in markdown_files(&root()) {
        for link in Page::read(&path).links {
            if let Err(reason) = check_link(&path, &link) {
                broken.push(format!("{}: {link}: {reason}", relative(&path)));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

/// A path that starts with one of the repository's own directories must exist as written. The pages
/// of the internals also name files relative to a module, so such a name must end an existing path.
#[test]
fn source_paths_that_pages_name_exist() {
    let files = files(&root());
    let mut missing = Vec::new();
    for page in pages() {
        for code in Page::read(&root().join(&page)).inline_code {
            let is_path = code.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
            if !is_path || code.starts_with('/') || READERS_FILES.contains(&code.as_str()) {
                continue;
            }
            let is_relative_directory = code.ends_with('/') && page.starts_with(INTERNALS);
            let exists = if SOURCE_DIRECTORIES.iter().any(|name| code.starts_with(name)) {
                root().join(&code).exists()
            } else if code.ends_with(".rs") || is_relative_directory {
                files.iter().flat_map(|file| file.ancestors()).any(|path| path.ends_with(&code))
            } else {
                continue;
            };
            if !exists {
                missing.push(format!("{page}: {code}"));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn summary_lists_the_pages_of_the_book() {
    let summary = Page::read(&root().join("docs/SUMMARY.md"));
    let listed: BTreeSet<_> = summary.links.iter().map(|link| format!("docs/{link}")).collect();
    assert_eq!(listed, book_pages());
}

/// The internals have a single link in the README, and their first page lists the others.
#[test]
fn every_page_is_linked_from_the_readme_or_the_architecture() {
    let readme = Page::read(&root().join("README.md")).links;
    let architecture = Page::read(&root().join("docs/internals/architecture.md")).links;
    let mut missing = pages();
    missing.retain(|page| !readme.contains(page));
    missing
        .retain(|page| !architecture.iter().any(|link| *page == format!("docs/internals/{link}")));
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn every_page_is_included_in_the_doctests() {
    let library = read(&root().join("src/lib.rs"));
    let mut missing = book_pages();
    missing.insert("README.md".to_owned());
    missing.retain(|page| !library.contains(&format!("#[doc = include_str!(\"../{page}\")]")));
    assert!(missing.is_empty(), "src/lib.rs does not include {missing:?}");
}

/// The tutorial's listings span several modules, so they are compiled as an example and not as
/// doctests.
#[test]
fn tutorial_listings_equal_the_example() {
    let listings = Page::read(&root().join("docs/tutorial.md")).ignored_examples;
    let files = ["auction.rs", "http.rs", "main.rs"];
    assert_eq!(listings.len(), files.len());
    for (listing, file) in listings.iter().zip(files) {
        assert_listing_equals_example(listing, &format!("auction/{file}"));
    }
}

/// The tests of the examples run these programs as processes.
#[test]
fn first_programs_equal_their_examples() {
    let counter = ["counter/server.rs", "counter/client.rs", "counter/stock.rs"];
    for (page, files) in [("README.md", &["greeter.rs"][..]), ("docs/quickstart.md", &counter)] {
        let listings = Page::read(&root().join(page)).compiled_examples;
        assert_eq!(listings.len(), files.len(), "{page}");
        for (listing, file) in listings.iter().zip(files) {
            assert_listing_equals_example(listing, file);
        }
    }
}

/// The other listings of the guide are only doctests.
#[test]
fn counters_in_the_actors_guide_equal_their_examples() {
    let mut listings = Page::read(&root().join("docs/guides/actors.md")).compiled_examples;
    listings.retain(|listing| listing.contains("counter.v1.Add"));
    let files = ["counter/sink.rs", "counter/kameo.rs"];
    assert_eq!(listings.len(), files.len());
    for (listing, file) in listings.iter().zip(files) {
        assert_listing_equals_example(listing, file);
    }
}

/// Compares a listing with a file in `examples`, apart from the file's header.
fn assert_listing_equals_example(listing: &str, file: &str) {
    let source = read(&root().join("examples").join(file));
    let is_header =
        |line: &&str| line.is_empty() || line.starts_with("//!") || line.starts_with("#![expect");
    let code = source.lines().skip_while(is_header);
    assert_eq!(listing.lines().collect::<Vec<_>>(), code.collect::<Vec<_>>(), "{file}");
}

#[test]
fn only_the_tutorial_has_ignored_examples() {
    for page in pages().iter().filter(|page| *page != "docs/tutorial.md") {
        assert!(Page::read(&root().join(page)).ignored_examples.is_empty(), "{page}");
    }
}

#[derive(Default)]
struct Page {
    links: Vec<String>,
    anchors: BTreeSet<String>,
    inline_code: Vec<String>,
    /// The code blocks that rustdoc skips.
    ignored_examples: Vec<String>,
    /// The Rust code blocks that rustdoc compiles.
    compiled_examples: Vec<String>,
}

impl Page {
    fn read(path: &Path) -> Self {
        let markdown = read(path);
        let mut page = Self::default();
        // The text since the start of the latest heading or code block.
        let mut text = String::new();
        // The info string of the latest code block, such as `rust,ignore`.
        let mut info = String::new();
        for event in Parser::new_ext(&markdown, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push(dest_url.into_string());
                }
                Event::Start(Tag::Heading { .. }) => text.clear(),
                Event::Start(Tag::CodeBlock(kind)) => {
                    text.clear();
                    info = match kind {
                        CodeBlockKind::Fenced(info) => info.into_string(),
                        CodeBlockKind::Indented => String::new(),
                    };
                }
                Event::Text(part) => text += &part,
                Event::Code(part) => {
                    text += &part;
                    page.inline_code.push(part.into_string());
                }
                Event::End(TagEnd::Heading(_)) => page.add_anchor(&text),
                Event::End(TagEnd::CodeBlock) if info.contains("ignore") => {
                    page.ignored_examples.push(text.clone());
                }
                Event::End(TagEnd::CodeBlock) if info.starts_with("rust") => {
                    page.compiled_examples.push(text.clone());
                }
                _ => {}
            }
        }
        page
    }

    /// Derives an anchor from a heading, as GitHub and mdBook do.
    fn add_anchor(&mut self, heading: &str) {
        let mut base = heading.to_lowercase().replace(' ', "-");
        base.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
        let mut anchor = base.clone();
        let mut repeats = 0;
        while !self.anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{base}-{repeats}");
        }
    }
}

fn check_link(page: &Path, link: &str) -> Result<(), &'static str> {
    if link.contains("://") {
        return Ok(());
    }
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { page.to_owned() } else { page.parent().unwrap().join(file) };
    let target = target.canonicalize().map_err(|_| "no such file")?;
    let book = root().join("docs");
    if page.starts_with(&book) && !target.starts_with(&book) {
        return Err("the book contains only files under docs/");
    }
    let internals = root().join(INTERNALS);
    if page.starts_with(&book) && !page.starts_with(&internals) && target.starts_with(&internals) {
        return Err("the internals are not in the book");
    }
    if !anchor.is_empty() && !Page::read(&target).anchors.contains(anchor) {
        return Err("no such heading");
    }
    Ok(())
}

/// Returns the chapters of the book, relative to the repository.
fn book_pages() -> BTreeSet<String> {
    pages().into_iter().filter(|page| !page.starts_with(INTERNALS)).collect()
}

/// Returns the chapters of the book and the internals, relative to the repository.
fn pages() -> BTreeSet<String> {
    let files = markdown_files(&root().join("docs"));
    files.iter().map(|path| relative(path)).filter(|page| page != "docs/SUMMARY.md").collect()
}

fn markdown_files(directory: &Path) -> Vec<PathBuf> {
    let mut found = files(directory);
    found.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    found
}

/// Returns the files in a directory tree, except in hidden and build directories.
pub(crate) fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let entry = entry.unwrap();
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_generated = name == "target"
            || ["CACHEDIR.TAG", "pyvenv.cfg"].iter().any(|marker| path.join(marker).exists());
        if name.starts_with('.') || is_generated {
            continue;
        }
        if entry.file_type().unwrap().is_dir() {
            found.extend(files(&path));
        } else {
            found.push(path);
        }
    }
    found
}

fn root() -> PathBuf {
    crate::repository()
}

fn relative(path: &Path) -> String {
    path.strip_prefix(root()).unwrap().to_string_lossy().replace('\\', "/")
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The pages for contributors, which are not in the book.
const INTERNALS: &str = "docs/internals/";
const SOURCE_DIRECTORIES: [&str; 7] =
    ["benches/", "codecs/", "examples/", "proto/", "python/", "src/", "tests/"];
/// The files that the quickstart and the tutorial create in the reader's own project.
const READERS_FILES: [&str; 6] = [
    "src/auction.rs",
    "src/bin/client.rs",
    "src/bin/server.rs",
    "src/bin/stock.rs",
    "src/http.rs",
    "src/main.rs",
];
