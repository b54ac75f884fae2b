//! The structure of JSON, MessagePack and CBOR: where each value ends, and what it contains.
//!
//! Scalars stay in their encoded form, so that a probe changes nothing but the field in question.
//! The codec has already accepted the bytes. Malformed input only ends an iteration early.

/// A codec that writes the names of fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    Json,
    MessagePack,
    Cbor,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Null,
    /// A text or a byte string.
    Text,
    List,
    Map,
    Other,
}

/// An encoded value within a document.
#[derive(Debug, Clone, Copy)]
pub(super) struct Value<'a> {
    pub(super) syntax: Syntax,
    /// The offset in the document.
    pub(super) start: usize,
    pub(super) bytes: &'a [u8],
}

/// A field of a struct, or an entry of a map.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) key: Value<'a>,
    pub(super) value: Value<'a>,
}

/// The first bytes of a value in a binary syntax.
struct Head {
    kind: Kind,
    length: usize,
    /// The number of bytes that follow the head.
    payload: usize,
    /// The number of values that follow the head, or `None` if a break ends them.
    items: Option<usize>,
}

impl Syntax {
    pub(super) const ALL: [(&'static str, Self); 3] =
        [("json", Self::Json), ("messagepack", Self::MessagePack), ("cbor", Self::Cbor)];

    /// Returns the first value of a document.
    pub(super) fn parse(self, document: &[u8]) -> Option<Value<'_>> {
        self.value_at(document, 0)
    }

    /// Encodes a text of fewer than 24 ASCII letters.
    pub(super) fn text(self, text: &str) -> Vec<u8> {
        let length = u8::try_from(text.len()).unwrap_or_default();
        match self {
            Self::Json => [b"\"", text.as_bytes(), b"\""].concat(),
            Self::MessagePack => [&[0xa0 | length], text.as_bytes()].concat(),
            Self::Cbor => [&[0x60 | length], text.as_bytes()].concat(),
        }
    }

    /// Encodes the value that serde buffers as `()`, which CBOR lacks.
    pub(super) fn unit(self) -> Option<&'static [u8]> {
        match self {
            Self::Json => Some(b"null"),
            Self::MessagePack => Some(&[0xc0]),
            Self::Cbor => None,
        }
    }

    /// Encodes an index that no variant has. serde reads a buffered index only as a `u8` or `u64`.
    pub(super) fn large_index(self) -> &'static [u8] {
        match self {
            Self::Json => b"4294967296",
            Self::MessagePack => &[0xcf, 0, 0, 0, 1, 0, 0, 0, 0],
            Self::Cbor => &[0x1b, 0, 0, 0, 1, 0, 0, 0, 0],
        }
    }

    /// Encodes a list with a single element.
    pub(super) fn list(self, element: &[u8]) -> Vec<u8> {
        match self {
            Self::Json => [b"[", element, b"]"].concat(),
            Self::MessagePack => [&[0x91], element].concat(),
            Self::Cbor => [&[0x81], element].concat(),
        }
    }

    /// Encodes a map from encoded keys and values.
    pub(super) fn map<'a>(self, entries: impl Iterator<Item = [&'a [u8]; 2]>) -> Vec<u8> {
        let entries = Vec::from_iter(entries);
        let mut map = self.open(Kind::Map, entries.len());
        for (index, [key, value]) in entries.into_iter().enumerate() {
            for part in [self.separator(index), key, self.colon(), value] {
                map.extend_from_slice(part);
            }
        }
        map.extend_from_slice(self.close(Kind::Map));
        map
    }

    /// Encodes the start of a list or a map with `count` elements or entries.
    pub(super) fn open(self, kind: Kind, count: usize) -> Vec<u8> {
        let [list, map] = match self {
            Self::Json => *b"[{",
            Self::MessagePack => [0xdd, 0xdf],
            Self::Cbor => [0x9a, 0xba],
        };
        let mut head = vec![if kind == Kind::List { list } else { map }];
        if self != Self::Json {
            head.extend(u32::try_from(count).unwrap_or(u32::MAX).to_be_bytes());
        }
        head
    }

    /// Returns what precedes the element or entry at `index`.
    pub(super) fn separator(self, index: usize) -> &'static [u8] {
        if self == Self::Json && index > 0 { b"," } else { b"" }
    }

    /// Returns what follows a key.
    pub(super) fn colon(self) -> &'static [u8] {
        if self == Self::Json { b":" } else { b"" }
    }

    /// Returns the end of a list or a map.
    pub(super) fn close(self, kind: Kind) -> &'static [u8] {
        match (self, kind) {
            (Self::Json, Kind::List) => b"]",
            (Self::Json, _) => b"}",
            (Self::MessagePack | Self::Cbor, _) => b"",
        }
    }

    /// Returns the next value at or after `start`, or `None` at the end of a container.
    fn value_at(self, bytes: &[u8], mut start: usize) -> Option<Value<'_>> {
        if self == Self::Json {
            let is_content = |byte: &u8| !byte.is_ascii_whitespace() && !b",:".contains(byte);
            start += bytes.get(start..)?.iter().position(is_content)?;
        }
        let rest = bytes.get(start..)?;
        let length = if self == Self::Json { json_length(rest) } else { self.binary_length(rest) }?;
        Some(Value { syntax: self, start, bytes: rest.get(..length)? })
    }

    fn binary_length(self, bytes: &[u8]) -> Option<usize> {
        // The values that are still expected outside of each container that ends with a break.
        let mut outer = Vec::new();
        let mut expected = 1_usize;
        let mut length = 0_usize;
        while expected > 0 || !outer.is_empty() {
            if expected == 0 && *bytes.get(length)? == CBOR_BREAK {
                length += 1;
                expected = outer.pop()?;
                continue;
            }
            expected = expected.saturating_sub(1);
            let head = self.head(bytes.get(length..)?)?;
            length = (length + head.length).checked_add(head.payload)?;
            match head.items {
                Some(items) => expected = expected.checked_add(items)?,
                None => outer.push(std::mem::take(&mut expected)),
            }
        }
        Some(length)
    }

    fn head(self, bytes: &[u8]) -> Option<Head> {
        match self {
            Self::Json => None,
            Self::MessagePack => message_pack_head(bytes),
            Self::Cbor => cbor_head(bytes),
        }
    }
}

impl<'a> Value<'a> {
    pub(super) fn kind(self) -> Kind {
        match (self.syntax, self.bytes.first()) {
            (Syntax::Json, Some(b'n')) => Kind::Null,
            (Syntax::Json, Some(b'"')) => Kind::Text,
            (Syntax::Json, Some(b'[')) => Kind::List,
            (Syntax::Json, Some(b'{')) => Kind::Map,
            _ => self.syntax.head(self.bytes).map_or(Kind::Other, |head| head.kind),
        }
    }

    pub(super) fn is_container(self) -> bool {
        matches!(self.kind(), Kind::List | Kind::Map)
    }

    /// Returns whether the value is zero, false, or an empty text, list or map.
    pub(super) fn is_empty(self) -> bool {
        match self.syntax {
            Syntax::Json => matches!(self.bytes, b"0" | b"false" | b"\"\"" | b"[]" | b"{}"),
            Syntax::MessagePack => matches!(self.bytes, [0x00 | 0xc2 | 0xa0 | 0x90 | 0x80]),
            Syntax::Cbor => matches!(self.bytes, [0x00 | 0xf4 | 0x60 | 0x80 | 0xa0]),
        }
    }

    /// Returns the elements of a list, and nothing for another value.
    pub(super) fn elements(self) -> impl Iterator<Item = Self> {
        self.items(Kind::List)
    }

    /// Returns the entries of a map, and nothing for another value.
    pub(super) fn entries(self) -> impl Iterator<Item = Entry<'a>> {
        let mut items = self.items(Kind::Map);
        std::iter::from_fn(move || Some(Entry { key: items.next()?, value: items.next()? }))
    }

    /// Returns the content of a text without resolving escapes, or all bytes of another value.
    pub(super) fn content(self) -> &'a [u8] {
        let content = match (self.syntax, self.bytes) {
            (Syntax::Json, [b'"', content @ .., b'"']) => Some(content),
            _ if self.kind() == Kind::Text => self.bytes.get(self.head_length()..),
            _ => None,
        };
        content.unwrap_or(self.bytes)
    }

    fn items(self, kind: Kind) -> impl Iterator<Item = Self> {
        let mut next = (self.kind() == kind).then(|| self.head_length());
        std::iter::from_fn(move || {
            let item = self.syntax.value_at(self.bytes, next?)?;
            next = Some(item.start + item.bytes.len());
            Some(Self { start: self.start + item.start, ..item })
        })
    }

    fn head_length(self) -> usize {
        self.syntax.head(self.bytes).map_or(1, |head| head.length)
    }
}

impl<'a> Entry<'a> {
    pub(super) fn name(self) -> &'a [u8] {
        self.key.content()
    }

    pub(super) fn encoded(self) -> [&'a [u8]; 2] {
        [self.key.bytes, self.value.bytes]
    }
}

impl Head {
    /// Creates a head whose argument is a number of bytes, elements or entries.
    fn new(kind: Kind, length: usize, argument: usize) -> Option<Self> {
        let (payload, items) = match kind {
            Kind::List => (0, argument),
            Kind::Map => (0, argument.checked_mul(2)?),
            Kind::Null | Kind::Text | Kind::Other => (argument, 0),
        };
        Some(Self { kind, length, payload, items: Some(items) })
    }

    /// Reads a head whose argument takes `size` bytes after the first byte.
    fn read(kind: Kind, bytes: &[u8], size: usize) -> Option<Self> {
        let digits = bytes.get(1..=size)?.iter();
        let argument = digits.fold(0, |number, digit| number << 8 | u64::from(*digit));
        Self::new(kind, 1 + size, argument.try_into().ok()?)
    }
}

fn json_length(bytes: &[u8]) -> Option<usize> {
    let mut depth = 0_usize;
    let mut length = 0;
    loop {
        match *bytes.get(length)? {
            b'"' => {
                length += 1;
                while *bytes.get(length)? != b'"' {
                    length += if bytes.get(length) == Some(&b'\\') { 2 } else { 1 };
                }
            }
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.checked_sub(1)?,
            _ if depth == 0 => {
                let is_end = |byte: &u8| byte.is_ascii_whitespace() || b",]}".contains(byte);
                return Some(bytes.iter().position(is_end).unwrap_or(bytes.len()));
            }
            _ => {}
        }
        length += 1;
        if depth == 0 {
            return Some(length);
        }
    }
}

fn message_pack_head(bytes: &[u8]) -> Option<Head> {
    let first = *bytes.first()?;
    let size = |base: u8| 1_usize << (first - base);
    match first {
        0x00..=0x7f | 0xc1..=0xc3 | 0xe0..=0xff => Head::new(Kind::Other, 1, 0),
        0x80..=0x8f => Head::new(Kind::Map, 1, (first & 0x0f).into()),
        0x90..=0x9f => Head::new(Kind::List, 1, (first & 0x0f).into()),
        0xa0..=0xbf => Head::new(Kind::Text, 1, (first & 0x1f).into()),
        0xc0 => Head::new(Kind::Null, 1, 0),
        0xc4..=0xc6 => Head::read(Kind::Text, bytes, size(0xc4)),
        // An extension has its type between the length and the payload.
        0xc7..=0xc9 => Head::read(Kind::Other, bytes, size(0xc7))
            .map(|head| Head { length: head.length + 1, ..head }),
        0xca..=0xcb => Head::new(Kind::Other, 1, 4 * size(0xca)),
        0xcc..=0xcf => Head::new(Kind::Other, 1, size(0xcc)),
        0xd0..=0xd3 => Head::new(Kind::Other, 1, size(0xd0)),
        0xd4..=0xd8 => Head::new(Kind::Other, 2, size(0xd4)),
        0xd9..=0xdb => Head::read(Kind::Text, bytes, size(0xd9)),
        0xdc..=0xdd => Head::read(Kind::List, bytes, 2 * size(0xdc)),
        0xde..=0xdf => Head::read(Kind::Map, bytes, 2 * size(0xde)),
    }
}

/// Reads a head as RFC 8949, section 3 defines it.
fn cbor_head(bytes: &[u8]) -> Option<Head> {
    let first = *bytes.first()?;
    let (major, info) = (first >> 5, first & 0x1f);
    let kind = match major {
        2 | 3 => Kind::Text,
        4 => Kind::List,
        5 => Kind::Map,
        _ if matches!(first, 0xf6 | 0xf7) => Kind::Null,
        _ => Kind::Other,
    };
    let has_length = (2..=5).contains(&major);
    let size = match info {
        0..=23 => 0,
        24..=27 => 1 << (info - 24),
        31 if has_length => return Some(Head { kind, length: 1, payload: 0, items: None }),
        _ => return None,
    };
    match (has_length, size) {
        (true, 0) => Head::new(kind, 1, info.into()),
        (true, _) => Head::read(kind, bytes, size),
        // A tag precedes one value.
        (false, _) => {
            Some(Head { kind, length: 1, payload: size, items: Some((major == 6).into()) })
        }
    }
}

const CBOR_BREAK: u8 = 0xff;
