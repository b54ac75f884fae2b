//! String dictionary of a link: replaces long strings with small ids, separately for each
//! direction.
//!
//! Paths and manifests repeat in every tell. The sender interns each string once in its
//! [`Definitions`], announces the string in-band with a [`Define`] frame, and from then on writes
//! only the id. The receiver mirrors the table in a [`Dictionary`]. Both tables are bounded,
//! because a peer controls their contents.

use std::str;
use std::sync::Arc;

use super::text_ids::TextIds;
use super::{BodyReader, DICTIONARY_BYTES, DICTIONARY_ENTRIES, FrameError, TEXT_LIMIT};

/// The id of a string in the dictionary, from 1 to [`DICTIONARY_ENTRIES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TextId(u16);

impl TextId {
    /// Creates an id, or returns `None` if `id` is out of range.
    #[inline]
    #[must_use]
    pub const fn new(id: u16) -> Option<Self> {
        if id >= 1 && id <= DICTIONARY_ENTRIES { Some(Self(id)) } else { None }
    }

    /// Returns the id as an integer.
    #[inline]
    #[must_use]
    pub const fn get(self) -> u16 {
        self.0
    }

    /// Returns the id minus 1, for indexing tables.
    #[inline]
    #[must_use]
    pub fn index(self) -> usize {
        usize::from(self.0) - 1
    }

    #[inline]
    fn parse(id: u16) -> Result<Self, FrameError> {
        Self::new(id).ok_or(FrameError::IdOutOfRange { id })
    }
}

/// A reference to a path or manifest: either a dictionary id or a literal string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum TextRef<'a> {
    /// A literal string of 1 to [`TEXT_LIMIT`] bytes.
    Literal(&'a str),
    /// An id in the link's dictionary.
    Id(TextId),
}

impl<'a> TextRef<'a> {
    /// Appends the encoded reference to `out`.
    ///
    /// # Errors
    /// Returns [`FrameError::TextLength`] if a literal is empty or too long. `out` is then
    /// unchanged.
    #[inline]
    pub fn encode(self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Self::Id(id) => out.extend_from_slice(&id.0.to_be_bytes()),
            Self::Literal(text) => encode_literal(text, out)?,
        }
        Ok(())
    }

    #[inline]
    pub(super) fn parse(
        input: &mut BodyReader<'a>,
        field: &'static str,
    ) -> Result<Self, FrameError> {
        match input.u16(field)? {
            0 => parse_literal(input, field).map(Self::Literal),
            id => TextId::parse(id).map(Self::Id),
        }
    }
}

/// The body of a `DEFINE` frame, which binds `id` to `text` for all later frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Define<'a> {
    /// The id chosen by the sender.
    pub id: TextId,
    /// The string that the id represents.
    pub text: &'a str,
}

impl<'a> Define<'a> {
    /// Parses the complete body of a `DEFINE` frame.
    ///
    /// # Errors
    /// Returns a [`FrameError`] if the body violates the field layout.
    pub fn parse(body: &'a [u8]) -> Result<Self, FrameError> {
        let mut input = BodyReader(body);
        let id = TextId::parse(input.u16("text id")?)?;
        let text = utf8(checked_text(input.0)?, "definition")?;
        Ok(Self { id, text })
    }

    /// Appends the encoded body to `out`.
    ///
    /// # Errors
    /// Returns [`FrameError::TextLength`] if the string is empty or too long. `out` is then
    /// unchanged.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        let text = checked_text(self.text.as_bytes())?;
        out.extend_from_slice(&self.id.0.to_be_bytes());
        out.extend_from_slice(text);
        Ok(())
    }
}

/// The sender's dictionary, which assigns ids to strings.
///
/// Ids are assigned sequentially and stay valid until [`clear`](Self::clear), even across links. A
/// writer tracks how many definitions its link has sent, starting at 0 on a new link. Before any
/// frame that may use newer definitions, the writer passes this count to [`since`](Self::since) and
/// sends the result.
#[derive(Debug, Default)]
pub struct Definitions {
    ids: TextIds,
    texts: Vec<Arc<str>>,
    bytes: usize,
}

impl Definitions {
    /// Creates an empty table without allocating.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the id of `text`, assigning a new id if necessary.
    ///
    /// Returns `None` if the string must be sent as a literal, because the table is full or the
    /// string is longer than [`TEXT_LIMIT`].
    #[inline]
    pub fn intern(&mut self, text: &str) -> Option<TextId> {
        self.find(text).or_else(|| self.define(text))
    }

    /// Like [`intern`](Self::intern), but leaves the end of the table to manifests, of which a
    /// program has few. A path that has found no room never gets an id.
    #[doc(hidden)]
    #[inline]
    pub fn intern_path(&mut self, path: &str) -> Option<TextId> {
        let has_room = self.texts.len() + MANIFEST_ENTRIES < usize::from(DICTIONARY_ENTRIES)
            && self.bytes + path.len() + MANIFEST_BYTES <= DICTIONARY_BYTES;
        if has_room { self.intern(path) } else { self.find(path) }
    }

    /// Assigns another id to `text`, which neither `intern` nor `find` returns. Returns `None` in
    /// the same cases as `intern`.
    #[doc(hidden)]
    pub fn define_separately(&mut self, text: &str) -> Option<TextId> {
        checked_text(text.as_bytes()).ok()?;
        let id = u16::try_from(self.texts.len() + 1).ok().and_then(TextId::new)?;
        self.bytes = Some(self.bytes + text.len()).filter(|bytes| *bytes <= DICTIONARY_BYTES)?;
        self.texts.push(text.into());
        Some(id)
    }

    /// Removes all strings, which invalidates all assigned ids.
    pub fn clear(&mut self) {
        self.ids.clear();
        self.texts.clear();
        self.bytes = 0;
    }

    /// Returns the id of `text`, or `None` if the string has not been interned.
    #[inline]
    #[must_use]
    pub fn find(&self, text: &str) -> Option<TextId> {
        self.ids.get(text, &self.texts)
    }

    /// Returns the definitions in id order, skipping the first `n`.
    pub fn since(&self, n: usize) -> impl Iterator<Item = (TextId, &str)> {
        (1..).map(TextId).zip(self.texts.iter().map(|text| &**text)).skip(n)
    }

    /// Returns the number of definitions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.texts.len()
    }

    /// Returns whether the table has no definitions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.texts.is_empty()
    }

    fn define(&mut self, text: &str) -> Option<TextId> {
        let id = self.define_separately(text)?;
        self.ids.insert(Arc::clone(self.texts.last()?), id);
        Some(id)
    }
}

/// The receiver's dictionary, which holds the strings that the peer has defined on this link.
#[derive(Debug, Default)]
pub struct Dictionary {
    texts: Vec<Option<Box<str>>>,
    bytes: usize,
}

impl Dictionary {
    /// Creates an empty table without allocating.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Records the peer's definition of `id`. Repeating an identical definition is allowed.
    ///
    /// # Errors
    /// Returns [`FrameError::Redefined`] if `id` is bound to another string,
    /// [`FrameError::TextLength`] if `text` is empty or too long, and
    /// [`FrameError::DictionaryFull`] if the table would exceed its size limit. The table is
    /// unchanged after an error.
    pub fn define(&mut self, id: TextId, text: &str) -> Result<(), FrameError> {
        match self.slot(id) {
            Some(known) if known == text => Ok(()),
            Some(_) => Err(FrameError::Redefined { id: id.0 }),
            None => self.insert(id, text),
        }
    }

    /// Removes all strings, in preparation for a new link or a new incarnation.
    pub fn clear(&mut self) {
        self.texts.clear();
        self.bytes = 0;
    }

    /// Returns the string bound to `id`.
    ///
    /// # Errors
    /// Returns [`FrameError::UnknownId`] if `id` was never defined.
    #[inline]
    pub fn get(&self, id: TextId) -> Result<&str, FrameError> {
        self.slot(id).ok_or(FrameError::UnknownId { id: id.0 })
    }

    /// Resolves a reference to its string.
    ///
    /// # Errors
    /// Returns [`FrameError::UnknownId`] if the reference is an id that was never defined.
    #[inline]
    pub fn resolve<'a>(&'a self, text: TextRef<'a>) -> Result<&'a str, FrameError> {
        match text {
            TextRef::Literal(text) => Ok(text),
            TextRef::Id(id) => self.get(id),
        }
    }

    #[inline]
    fn slot(&self, id: TextId) -> Option<&str> {
        self.texts.get(id.index())?.as_deref()
    }

    fn insert(&mut self, id: TextId, text: &str) -> Result<(), FrameError> {
        checked_text(text.as_bytes())?;
        let bytes = self.bytes + text.len();
        if bytes > DICTIONARY_BYTES {
            return Err(FrameError::DictionaryFull);
        }
        if self.texts.len() <= id.index() {
            self.texts.resize(id.index() + 1, None);
        }
        if let Some(slot) = self.texts.get_mut(id.index()) {
            *slot = Some(text.into());
            self.bytes = bytes;
        }
        Ok(())
    }
}

fn encode_literal(text: &str, out: &mut Vec<u8>) -> Result<(), FrameError> {
    let text = checked_text(text.as_bytes())?;
    let len = u16::try_from(text.len()).map_err(|_| FrameError::TextLength { len: text.len() })?;
    out.extend_from_slice(&[0, 0]);
    out.extend_from_slice(&len.to_be_bytes());
    out.extend_from_slice(text);
    Ok(())
}

fn parse_literal<'a>(
    input: &mut BodyReader<'a>,
    field: &'static str,
) -> Result<&'a str, FrameError> {
    let len = usize::from(input.u16(field)?);
    // Check the length before taking the bytes: a length above the limit is invalid regardless of
    // the body's size.
    checked_len(len)?;
    utf8(input.bytes(len, field)?, field)
}

fn checked_text(text: &[u8]) -> Result<&[u8], FrameError> {
    checked_len(text.len()).map(|()| text)
}

fn checked_len(len: usize) -> Result<(), FrameError> {
    if len == 0 || len > TEXT_LIMIT { Err(FrameError::TextLength { len }) } else { Ok(()) }
}

fn utf8<'a>(text: &'a [u8], field: &'static str) -> Result<&'a str, FrameError> {
    str::from_utf8(text).map_err(|_| FrameError::NotUtf8 { what: field })
}

/// The number of a sender's last ids that no path gets.
const MANIFEST_ENTRIES: usize = 64;
/// The last bytes of a sender's dictionary, which no path gets.
const MANIFEST_BYTES: usize = 4 * 1024;

#[cfg(test)]
mod tests {
    use super::{
        DICTIONARY_BYTES, DICTIONARY_ENTRIES, Definitions, Dictionary, FrameError, TEXT_LIMIT,
        TextId, TextRef,
    };

    fn id(number: u16) -> TextId {
        TextId::new(number).unwrap()
    }

    #[test]
    fn ids_are_1_to_1024() {
        assert_eq!(TextId::new(0), None);
        assert_eq!(TextId::new(1).map(TextId::index), Some(0));
        assert_eq!(TextId::new(1024).map(TextId::get), Some(1024));
        assert_eq!(TextId::new(1025), None);
    }

    #[test]
    fn same_text_is_interned_once() {
        let mut definitions = Definitions::new();
        assert_eq!(definitions.find("/user/a"), None);
        assert_eq!(definitions.intern("/user/a"), Some(id(1)));
        assert_eq!(definitions.intern("/user/b"), Some(id(2)));
        assert_eq!(definitions.intern("/user/a"), Some(id(1)));
        assert_eq!(definitions.find("/user/b"), Some(id(2)));
        assert_eq!(definitions.len(), 2);
    }

    #[test]
    fn texts_beyond_entry_limit_stay_literal() {
        let mut definitions = Definitions::new();
        for n in 1..=DICTIONARY_ENTRIES {
            assert_eq!(definitions.intern(&n.to_string()), Some(id(n)));
        }
        assert_eq!(definitions.intern("one more"), None);
        for n in 1..=DICTIONARY_ENTRIES {
            assert_eq!(definitions.intern(&n.to_string()), Some(id(n)));
            assert_eq!(definitions.find(&format!("/user/session/{n}")), None);
        }
        assert_eq!(definitions.len(), usize::from(DICTIONARY_ENTRIES));
    }

    #[test]
    fn text_beyond_byte_limit_stays_literal_but_shorter_text_fits() {
        let mut definitions = Definitions::new();
        let texts = DICTIONARY_BYTES / TEXT_LIMIT - 1;
        for n in 0..texts {
            assert!(definitions.intern(&format!("{n:0>512}")).is_some());
        }
        assert!(definitions.intern(&"x".repeat(510)).is_some());
        assert_eq!(definitions.intern("abc"), None);
        assert!(definitions.intern("ab").is_some());
        assert_eq!(definitions.intern("a"), None);
    }

    #[test]
    fn empty_and_overlong_texts_are_never_interned() {
        let mut definitions = Definitions::new();
        assert_eq!(definitions.intern(""), None);
        assert_eq!(definitions.intern(&"x".repeat(TEXT_LIMIT + 1)), None);
        assert_eq!(definitions.intern(&"x".repeat(TEXT_LIMIT)), Some(id(1)));
    }

    #[test]
    fn since_returns_unsent_definitions() {
        let mut definitions = Definitions::new();
        definitions.intern("a");
        definitions.intern("b");
        let replay: Vec<_> = definitions.since(0).collect();
        assert_eq!(replay, [(id(1), "a"), (id(2), "b")]);
        definitions.intern("c");
        assert_eq!(definitions.since(2).collect::<Vec<_>>(), [(id(3), "c")]);
        assert_eq!(definitions.since(3).next(), None);
        assert_eq!(definitions.since(99).next(), None);
    }

    #[test]
    fn clear_restarts_ids_at_one() {
        let mut definitions = Definitions::new();
        for n in 0..DICTIONARY_BYTES / TEXT_LIMIT {
            assert!(definitions.intern(&format!("{n:0>512}")).is_some());
        }
        definitions.clear();
        assert!(definitions.is_empty());
        assert_eq!(definitions.find(&format!("{:0>512}", 0)), None);
        assert_eq!(definitions.intern("a"), Some(id(1)));
    }

    #[test]
    fn defined_texts_resolve_and_others_do_not() {
        let mut dictionary = Dictionary::new();
        dictionary.define(id(1024), "last").unwrap();
        dictionary.define(id(3), "third").unwrap();
        assert_eq!(dictionary.get(id(3)), Ok("third"));
        assert_eq!(dictionary.resolve(TextRef::Id(id(1024))), Ok("last"));
        assert_eq!(dictionary.resolve(TextRef::Literal("itself")), Ok("itself"));
        assert_eq!(dictionary.get(id(4)), Err(FrameError::UnknownId { id: 4 }));
        dictionary.clear();
        assert_eq!(dictionary.get(id(3)), Err(FrameError::UnknownId { id: 3 }));
    }

    #[test]
    fn redefining_id_is_allowed_only_with_same_text() {
        let mut dictionary = Dictionary::new();
        dictionary.define(id(1), "a").unwrap();
        assert_eq!(dictionary.define(id(1), "a"), Ok(()));
        assert_eq!(dictionary.define(id(1), "b"), Err(FrameError::Redefined { id: 1 }));
        assert_eq!(dictionary.get(id(1)), Ok("a"));
    }

    #[test]
    fn dictionary_enforces_byte_limit() {
        let mut dictionary = Dictionary::new();
        let text = "x".repeat(TEXT_LIMIT);
        let fitting = u16::try_from(DICTIONARY_BYTES / TEXT_LIMIT).unwrap();
        for n in 1..=fitting {
            dictionary.define(id(n), &text).unwrap();
        }
        assert_eq!(dictionary.define(id(1000), "y"), Err(FrameError::DictionaryFull));
        assert_eq!(dictionary.get(id(1000)), Err(FrameError::UnknownId { id: 1000 }));
        assert_eq!(dictionary.define(id(1), &text), Ok(()));
        dictionary.clear();
        assert_eq!(dictionary.define(id(1000), "y"), Ok(()));
    }

    #[test]
    fn dictionary_rejects_empty_and_overlong_texts() {
        let mut dictionary = Dictionary::new();
        let long = "x".repeat(TEXT_LIMIT + 1);
        assert_eq!(dictionary.define(id(1), ""), Err(FrameError::TextLength { len: 0 }));
        assert_eq!(dictionary.define(id(1), &long), Err(FrameError::TextLength { len: 513 }));
    }
}
