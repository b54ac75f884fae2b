//! Parsing and printing the words of a format.

use std::borrow::Cow;
use std::fmt;

use crate::codec::accepted::parse_schema;

/// What a format says about one type.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Written<'a> {
    /// The name of the codec.
    pub codec: &'a str,
    /// The manifest of the version.
    pub manifest: &'a str,
    /// The writer's schema hash.
    pub schema: Option<u64>,
    /// The hash of the writer's layout.
    pub layout_hash: Option<u64>,
    /// The writer's layout. It is missing in a store, and where a message has no room for it.
    pub layout_text: Option<&'a str>,
    /// Whether the writer has declared `evolve`.
    pub is_marked: bool,
    /// Whether a reader must never match a name by its position.
    pub is_exact: bool,
    /// The hash and the text of the basic layout, which this build prints but never reads.
    pub(super) basic_layout: Option<(u64, &'a str)>,
}

/// Returns the types that a format names: first the value's own, then those of its parts.
pub fn parse(format: &str) -> impl Iterator<Item = Written<'_>> {
    let mut words = format.split(' ').peekable();
    std::iter::from_fn(move || {
        let wire_name = words.next()?;
        let (codec, manifest) = wire_name.split_once(':').unwrap_or((wire_name, ""));
        let schema = words.peek().and_then(|word| u64::from_str_radix(word, 16).ok());
        let mut written = Written { codec, manifest, schema, ..Written::default() };
        while let Some(word) = words.next_if(|word| !is_wire_name(word)) {
            written.is_marked |= word == EVOLVE;
            written.is_exact |= word == EXACT;
            // A second layout is the basic layout.
            if let (None, Some((hash, text))) = (written.layout_hash, parse_layout(word)) {
                (written.layout_hash, written.layout_text) = (Some(hash), text);
            }
        }
        Some(written)
    })
}

/// Returns the wire names that `is_wanted` selects, each followed by its other words.
pub(in crate::codec) fn words_about(format: &str, is_wanted: impl Fn(&str) -> bool) -> Vec<&str> {
    let mut is_selected = false;
    let select = |word: &&str| {
        if is_wire_name(word) {
            is_selected = is_wanted(word);
        }
        is_selected
    };
    format.split(' ').filter(select).collect()
}

/// Returns the hash and the text of each layout that a format spells out, including basic layouts.
pub fn layout_texts(format: &str) -> impl Iterator<Item = (u64, &str)> {
    format.split(' ').filter_map(parse_layout).filter_map(|(hash, text)| Some((hash, text?)))
}

/// Reduces each layout in a format to its hash, if `is_kept_elsewhere` returns `true` for the hash
/// and the text.
pub fn remove_layout_texts(
    format: &str,
    mut is_kept_elsewhere: impl FnMut(u64, &str) -> bool,
) -> Cow<'_, str> {
    replace_layouts(format, |hash, text| {
        is_kept_elsewhere(hash, text?).then(|| format!("~{hash:016x}"))
    })
}

/// Empties the texts of the layouts in a format that is longer than `max_bytes`. A reader with the
/// same layouts still reads the value, and any other reader refuses it.
#[must_use]
pub fn fit_format(format: &str, max_bytes: usize) -> Cow<'_, str> {
    if format.len() <= max_bytes {
        return format.into();
    }
    replace_layouts(format, |hash, text| text.map(|_| format!("~{hash:016x}=")))
}

/// Reverses [`remove_layout_texts`] for the hashes whose text `find` returns.
pub fn add_layout_texts<T: fmt::Display>(
    format: &str,
    mut find: impl FnMut(u64) -> Option<T>,
) -> Cow<'_, str> {
    replace_layouts(format, |hash, text| match text {
        Some(_) => None,
        None => find(hash).map(|text| format!("~{hash:016x}={text}")),
    })
}

/// Returns the format without the word `!exact`, which some stored values lack.
#[must_use]
pub fn without_exact(format: &str) -> Cow<'_, str> {
    if !format.contains(EXACT) {
        return format.into();
    }
    Vec::from_iter(format.split(' ').filter(|word| *word != EXACT)).join(" ").into()
}

/// Returns the words of a format that the option `earlier` needs: all but `!exact` and basic
/// layouts.
#[must_use]
pub fn for_earlier(format: &str) -> String {
    let mut words = Vec::from_iter(format.split(' ').filter(|word| *word != EXACT));
    words.dedup_by(|word, previous| parse_layout(word).and(parse_layout(previous)).is_some());
    words.join(" ")
}

/// Reverses [`without_exact`], by adding the word to each layout.
#[must_use]
pub fn with_exact(format: &str) -> String {
    let mut exact = Vec::new();
    for word in format.split(' ').filter(|word| *word != EXACT) {
        exact.push(word);
        exact.extend(parse_layout(word).map(|_| EXACT));
    }
    exact.join(" ")
}

/// Returns the format that the same value has if it is stored without layouts.
#[must_use]
pub fn without_layouts(format: &str) -> Cow<'_, str> {
    if !format.contains(['~', '!']) {
        return format.into();
    }
    let types = parse(format).enumerate().filter(|(index, it)| *index == 0 || it.schema.is_some());
    let words = types.map(|(_, Written { codec, manifest, schema, .. })| {
        Written { codec, manifest, schema, ..Written::default() }.to_string()
    });
    Vec::from_iter(words).join(" ").into()
}

impl<'a> Written<'a> {
    /// Parses the `earlier` option, which is a format or some of its words.
    pub(super) fn from_earlier(earlier: &'a str) -> Self {
        let mut written = Self::default();
        for word in earlier.split_whitespace() {
            written.schema = written.schema.or(parse_schema(word));
            match parse_layout(word) {
                Some((_, text)) => written.layout_text = written.layout_text.or(text),
                None if word.contains('(') => written.layout_text = Some(word),
                None => {}
            }
        }
        written
    }

    /// Returns whether the `earlier` option lists a schema hash.
    pub(super) fn is_listed_in(&self, earlier: &str) -> bool {
        earlier.split_whitespace().filter_map(parse_schema).any(|hash| Some(hash) == self.schema)
    }

    pub(super) fn has_words(&self) -> bool {
        self.schema.is_some() || self.layout_hash.is_some() || self.is_marked
    }
}

impl fmt::Display for Written<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.codec, self.manifest)?;
        if let Some(schema) = self.schema {
            write!(f, " {schema:016x}")?;
        }
        // This build reads the first layout of a type, and the released version reads the last.
        let layouts = [self.layout_hash.zip(self.layout_text), self.basic_layout];
        for (hash, text) in layouts.into_iter().flatten() {
            write!(f, " ~{hash:016x}={text}")?;
            if self.is_exact {
                write!(f, " {EXACT}")?;
            }
        }
        if self.is_marked {
            write!(f, " {EVOLVE}")?;
        }
        Ok(())
    }
}

/// Replaces each layout word for which `replace` returns a new word.
fn replace_layouts(
    format: &str,
    mut replace: impl FnMut(u64, Option<&str>) -> Option<String>,
) -> Cow<'_, str> {
    if !format.contains('~') {
        return format.into();
    }
    let mut replaced = String::new();
    for (index, word) in format.split(' ').enumerate() {
        let new_word = parse_layout(word).and_then(|(hash, text)| replace(hash, text));
        replaced.extend((index > 0).then_some(' '));
        replaced.push_str(new_word.as_deref().unwrap_or(word));
    }
    replaced.into()
}

fn parse_layout(word: &str) -> Option<(u64, Option<&str>)> {
    let word = word.strip_prefix('~')?;
    let (digits, text) =
        word.split_once('=').map_or((word, None), |(hash, text)| (hash, Some(text)));
    Some((parse_schema(digits)?, text))
}

fn is_wire_name(word: &str) -> bool {
    word.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '-')
        && word.contains(':')
}

const EVOLVE: &str = "!evolve";
const EXACT: &str = "!exact";
