//! Frame headers: the fields of each frame kind that precede the payload or opaque bytes.
//!
//! Each header type has two methods. `encode` appends the header to a buffer, so that a codec can
//! write the payload directly after the header. `parse` returns the header and the rest of the
//! body. Neither method makes an owned copy of a string.

use std::iter;

use super::{
    BodyReader, EXTENSIONS_LIMIT, FAILURE_TEXT_LIMIT, FrameError, FrameKind, MAGIC, PREFIX_BYTES,
    TextId, TextRef,
};

/// The start of a `HELLO` body: the range of protocol versions that the sender supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HelloPrefix {
    /// The lowest protocol version that the sender supports; at least 1.
    pub min_version: u8,
    /// The highest protocol version that the sender supports.
    pub max_version: u8,
}

impl HelloPrefix {
    /// Appends the magic bytes and the versions to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&[self.min_version, self.max_version]);
    }

    /// Parses the magic bytes and the versions, and returns the prefix and the opaque rest of
    /// `body`.
    ///
    /// # Errors
    /// Returns [`FrameError::BadMagic`] if the magic bytes are wrong, [`FrameError::VersionRange`]
    /// if the range is empty or includes 0, and [`FrameError::Truncated`] if `body` is too short.
    pub fn parse(body: &[u8]) -> Result<(Self, &[u8]), FrameError> {
        let mut input = BodyReader(body);
        let found = input.array("magic")?;
        if found != MAGIC {
            return Err(FrameError::BadMagic { found });
        }
        let [min, max] = input.array("versions")?;
        if min == 0 || min > max {
            return Err(FrameError::VersionRange { min, max });
        }
        Ok((Self { min_version: min, max_version: max }, input.0))
    }
}

/// The header of a `TELL` frame: the message's target, its type, and where to send a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TellHeader<'a> {
    /// The path of the target actor.
    pub target: TextRef<'a>,
    /// The codec and manifest of the payload.
    pub manifest: TextRef<'a>,
    /// The path of the sender, to which the target may respond with a tell.
    pub sender: Option<TextRef<'a>>,
    /// The correlation id that the reply to an ask must carry, or `None` for a tell.
    pub correlation: Option<u64>,
    /// Optional fields, such as a trace context.
    pub extensions: Extensions<'a>,
}

impl<'a> TellHeader<'a> {
    /// Creates the header of a plain tell: no sender, no correlation, no extensions.
    #[must_use]
    pub fn new(target: TextRef<'a>, manifest: TextRef<'a>) -> Self {
        Self { target, manifest, sender: None, correlation: None, extensions: Extensions::NONE }
    }

    /// Appends the header to `out`. The caller then appends the payload.
    ///
    /// # Errors
    /// Returns [`FrameError::TextLength`] if a literal is empty or too long. `out` then contains a
    /// partial header, so the caller must [`abandon`](super::abandon) the frame.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        out.push(self.flags());
        self.target.encode(out)?;
        self.manifest.encode(out)?;
        if let Some(sender) = self.sender {
            sender.encode(out)?;
        }
        if let Some(correlation) = self.correlation {
            out.extend_from_slice(&correlation.to_be_bytes());
        }
        self.extensions.encode(out);
        Ok(())
    }

    /// Appends a complete frame with the most common header, which has only a target id and a
    /// manifest id.
    ///
    /// This fast path produces the same bytes as calling [`encode`](Self::encode) between
    /// [`begin`](super::begin) and [`finish`](super::finish).
    ///
    /// # Errors
    /// Returns [`FrameError::TooLarge`] if the length does not fit in a `u32`. `out` is then
    /// unchanged.
    #[inline]
    pub fn encode_plain(
        target: TextId,
        manifest: TextId,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), FrameError> {
        let [t0, t1] = target.get().to_be_bytes();
        let [m0, m1] = manifest.get().to_be_bytes();
        let header = [0, 0, 0, 0, FrameKind::TELL.0, 0, t0, t1, m0, m1];
        append_frame(header, &[], payload, out)
    }

    /// Appends a complete frame with the most common header of an ask: a target id, a manifest id,
    /// the correlation id and extensions.
    ///
    /// This is the counterpart of [`encode_plain`](Self::encode_plain) for asks.
    ///
    /// # Errors
    /// Returns [`FrameError::TooLarge`] if the length does not fit in a `u32`. `out` is then
    /// unchanged.
    #[inline]
    pub fn encode_plain_ask(
        target: TextId,
        manifest: TextId,
        correlation: u64,
        Extensions(records): Extensions<'_>,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), FrameError> {
        let [t0, t1] = target.get().to_be_bytes();
        let [m0, m1] = manifest.get().to_be_bytes();
        let [c0, c1, c2, c3, c4, c5, c6, c7] = correlation.to_be_bytes();
        // The length was validated when the extensions were created, so the conversion cannot fail.
        let [e0, e1] = u16::try_from(records.len()).unwrap_or(0).to_be_bytes();
        #[rustfmt::skip]
        let header = [
            0, 0, 0, 0, FrameKind::TELL.0, ASK | EXT, t0, t1, m0, m1,
            c0, c1, c2, c3, c4, c5, c6, c7, e0, e1,
        ];
        append_frame(header, records, payload, out)
    }

    /// Parses the most common header, and returns the target id, the manifest id and the payload.
    ///
    /// Returns `None` for any other header, which [`parse`](Self::parse) must then accept or
    /// reject.
    #[must_use]
    #[inline]
    pub fn parse_plain(body: &[u8]) -> Option<(TextId, TextId, &[u8])> {
        let ([0, t0, t1, m0, m1], payload) = body.split_first_chunk()? else { return None };
        let target = TextId::new(u16::from_be_bytes([*t0, *t1]))?;
        let manifest = TextId::new(u16::from_be_bytes([*m0, *m1]))?;
        Some((target, manifest, payload))
    }

    /// Parses a `TELL` body into the header and the payload.
    ///
    /// # Errors
    /// Returns a [`FrameError`] if the body violates the field layout.
    #[inline(always)]
    pub fn parse(body: &'a [u8]) -> Result<(Self, &'a [u8]), FrameError> {
        let mut input = BodyReader(body);
        let flags = Flags::parse(&mut input, SENDER | ASK | EXT)?;
        let header = Self {
            target: TextRef::parse(&mut input, "target")?,
            manifest: TextRef::parse(&mut input, "manifest")?,
            sender: flags.then(SENDER, || TextRef::parse(&mut input, "sender"))?,
            correlation: flags.then(ASK, || input.u64("correlation"))?,
            extensions: Extensions::parse_if(flags, &mut input)?,
        };
        Ok((header, input.0))
    }

    #[inline]
    fn flags(&self) -> u8 {
        let sender = if self.sender.is_some() { SENDER } else { 0 };
        let ask = if self.correlation.is_some() { ASK } else { 0 };
        sender | ask | self.extensions.flag()
    }
}

/// The header of a `REPLY` frame, which identifies the ask and the type of the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyHeader<'a> {
    /// The correlation id of the ask.
    pub correlation: u64,
    /// The codec and manifest of the payload.
    pub manifest: TextRef<'a>,
    /// Optional fields, such as a trace context.
    pub extensions: Extensions<'a>,
}

impl<'a> ReplyHeader<'a> {
    /// Creates a header without extensions.
    #[must_use]
    pub fn new(correlation: u64, manifest: TextRef<'a>) -> Self {
        Self { correlation, manifest, extensions: Extensions::NONE }
    }

    /// Appends the header to `out`. The caller then appends the payload.
    ///
    /// # Errors
    /// Returns [`FrameError::TextLength`] if a literal is empty or too long. `out` then contains a
    /// partial header, so the caller must [`abandon`](super::abandon) the frame.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        out.push(self.extensions.flag());
        out.extend_from_slice(&self.correlation.to_be_bytes());
        self.manifest.encode(out)?;
        self.extensions.encode(out);
        Ok(())
    }

    /// Appends a complete frame with the most common header, which has only the correlation id and
    /// a manifest id.
    ///
    /// This fast path produces the same bytes as calling [`encode`](Self::encode) between
    /// [`begin`](super::begin) and [`finish`](super::finish).
    ///
    /// # Errors
    /// Returns [`FrameError::TooLarge`] if the length does not fit in a `u32`. `out` is then
    /// unchanged.
    #[inline]
    pub fn encode_plain(
        correlation: u64,
        manifest: TextId,
        payload: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), FrameError> {
        let [c0, c1, c2, c3, c4, c5, c6, c7] = correlation.to_be_bytes();
        let [m0, m1] = manifest.get().to_be_bytes();
        let kind = FrameKind::REPLY.0;
        let header = [0, 0, 0, 0, kind, 0, c0, c1, c2, c3, c4, c5, c6, c7, m0, m1];
        append_frame(header, &[], payload, out)
    }

    /// Parses a `REPLY` body into the header and the payload.
    ///
    /// # Errors
    /// Returns a [`FrameError`] if the body violates the field layout.
    #[inline(always)]
    pub fn parse(body: &'a [u8]) -> Result<(Self, &'a [u8]), FrameError> {
        let mut input = BodyReader(body);
        let flags = Flags::parse(&mut input, EXT)?;
        let header = Self {
            correlation: input.u64("correlation")?,
            manifest: TextRef::parse(&mut input, "manifest")?,
            extensions: Extensions::parse_if(flags, &mut input)?,
        };
        Ok((header, input.0))
    }
}

/// The header of a `CHUNK` frame, which identifies the message that the chunk belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkHeader {
    /// The message number, shared by all chunks of a message on a link.
    pub message: u32,
    /// The description of the whole message. Present only in the first chunk.
    pub start: Option<ChunkStart>,
    /// Whether the chunk completes the message.
    pub is_last: bool,
}

/// The description of the reassembled frame, sent in the first chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkStart {
    /// The declared size of the reassembled body, in bytes. The value comes from the peer and must
    /// be validated before allocating memory.
    pub total: u32,
    /// The kind of the reassembled frame.
    pub kind: FrameKind,
}

impl ChunkHeader {
    /// Appends the header to `out`. The caller then appends the chunk's data.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let first = if self.start.is_some() { FIRST } else { 0 };
        let last = if self.is_last { LAST } else { 0 };
        out.extend_from_slice(&self.message.to_be_bytes());
        out.push(first | last);
        if let Some(start) = self.start {
            out.extend_from_slice(&start.total.to_be_bytes());
            out.push(start.kind.0);
        }
    }

    /// Parses a `CHUNK` body into the header and the chunk's data.
    ///
    /// # Errors
    /// Returns [`FrameError::Truncated`] if the header is incomplete, and
    /// [`FrameError::ReservedFlags`] if an unknown flag is set.
    pub fn parse(body: &[u8]) -> Result<(Self, &[u8]), FrameError> {
        let mut input = BodyReader(body);
        let message = input.u32("chunk message")?;
        let flags = Flags::parse(&mut input, FIRST | LAST)?;
        let start = flags.then(FIRST, || ChunkStart::parse(&mut input))?;
        Ok((Self { message, start, is_last: flags.has(LAST) }, input.0))
    }
}

impl ChunkStart {
    fn parse(input: &mut BodyReader<'_>) -> Result<Self, FrameError> {
        let total = input.u32("chunk total")?;
        Ok(Self { total, kind: FrameKind(input.u8("chunk kind")?) })
    }
}

/// The optional fields of a header, as a validated sequence of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extensions<'a>(&'a [u8]);

impl<'a> Extensions<'a> {
    /// The empty sequence, which occupies no bytes on the wire.
    pub const NONE: Self = Self(&[]);

    /// Appends a record to the buffer `records`. Pass the finished buffer to [`parse`](Self::parse)
    /// to use the records in a header.
    ///
    /// # Errors
    /// Returns [`FrameError::ExtensionsLength`] if the total size would exceed
    /// [`EXTENSIONS_LIMIT`]. `records` is then unchanged.
    pub fn append(records: &mut Vec<u8>, id: u8, value: &[u8]) -> Result<(), FrameError> {
        let len = records.len().saturating_add(RECORD_HEADER).saturating_add(value.len());
        checked_extensions(len)?;
        let value_len = checked_extensions(value.len())?;
        records.push(id);
        records.extend_from_slice(&value_len.to_be_bytes());
        records.extend_from_slice(value);
        Ok(())
    }

    /// Validates that `records` is a sequence of complete records.
    ///
    /// # Errors
    /// Returns [`FrameError::Truncated`] if a record is incomplete, and
    /// [`FrameError::ExtensionsLength`] if the size exceeds [`EXTENSIONS_LIMIT`].
    pub fn parse(records: &'a [u8]) -> Result<Self, FrameError> {
        checked_extensions(records.len())?;
        let mut input = BodyReader(records);
        while !input.0.is_empty() {
            read_record(&mut input)?;
        }
        Ok(Self(records))
    }

    /// Wraps records that the caller has already encoded. Only the size is checked, at compile
    /// time.
    #[inline]
    #[doc(hidden)]
    pub fn spelt<const BYTES: usize>(records: &'a [u8; BYTES]) -> Self {
        const { assert!(BYTES <= EXTENSIONS_LIMIT) };
        Self(records)
    }

    /// Returns the id and value of each record, in wire order.
    pub fn records(self) -> impl Iterator<Item = (u8, &'a [u8])> {
        let mut input = BodyReader(self.0);
        iter::from_fn(move || read_record(&mut input).ok())
    }

    /// Returns the value of the first record with the given id.
    #[must_use]
    pub fn get(self, id: u8) -> Option<&'a [u8]> {
        self.records().find(|record| record.0 == id).map(|record| record.1)
    }

    #[inline]
    fn flag(self) -> u8 {
        if self.0.is_empty() { 0 } else { EXT }
    }

    #[inline]
    fn encode(self, out: &mut Vec<u8>) {
        // The length was validated when the extensions were created, so the conversion cannot fail.
        if let (false, Ok(len)) = (self.0.is_empty(), u16::try_from(self.0.len())) {
            out.extend_from_slice(&len.to_be_bytes());
            out.extend_from_slice(self.0);
        }
    }

    #[inline]
    fn parse_if(flags: Flags, input: &mut BodyReader<'a>) -> Result<Self, FrameError> {
        if !flags.has(EXT) {
            return Ok(Self::NONE);
        }
        let len = usize::from(input.u16("extensions")?);
        Self::parse(input.bytes(len, "extensions")?)
    }
}

/// The body of a `FAILURE` frame, which ends an ask with an error message from the actor.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure<'a> {
    /// The correlation id of the ask.
    pub correlation: u64,
    /// The actor's error message, which may be empty.
    pub text: &'a str,
}

impl<'a> Failure<'a> {
    /// Appends the body to `out`. An overlong message is truncated at a character boundary.
    pub fn encode(self, out: &mut Vec<u8>) {
        let mut ends = (0..=self.text.len().min(FAILURE_TEXT_LIMIT)).rev();
        let end = ends.find(|index| self.text.is_char_boundary(*index)).unwrap_or_default();
        out.extend_from_slice(&self.correlation.to_be_bytes());
        out.extend_from_slice(self.text.get(..end).unwrap_or_default().as_bytes());
    }

    /// Parses the body of a `FAILURE` frame.
    ///
    /// # Errors
    /// Returns a [`FrameError`] if a field is truncated, or if the message is too long or not valid
    /// UTF-8.
    pub fn parse(body: &'a [u8]) -> Result<Self, FrameError> {
        let mut input = BodyReader(body);
        let correlation = input.u64("correlation")?;
        let text =
            std::str::from_utf8(input.0).map_err(|_| FrameError::NotUtf8 { what: "text" })?;
        if text.len() > FAILURE_TEXT_LIMIT {
            return Err(FrameError::TextLength { len: text.len() });
        }
        Ok(Self { correlation, text })
    }
}

/// A flags byte in which no reserved bit is set.
#[derive(Clone, Copy)]
struct Flags(u8);

impl Flags {
    #[inline]
    fn parse(input: &mut BodyReader<'_>, known: u8) -> Result<Self, FrameError> {
        let flags = input.u8("flags")?;
        if flags & !known != 0 {
            return Err(FrameError::ReservedFlags { flags: flags & !known });
        }
        Ok(Self(flags))
    }

    #[inline]
    fn has(self, flag: u8) -> bool {
        self.0 & flag != 0
    }

    /// Reads an optional field if `flag` is set.
    #[inline]
    fn then<T>(
        self,
        flag: u8,
        read: impl FnOnce() -> Result<T, FrameError>,
    ) -> Result<Option<T>, FrameError> {
        if self.has(flag) { read().map(Some) } else { Ok(None) }
    }
}

fn read_record<'a>(input: &mut BodyReader<'a>) -> Result<(u8, &'a [u8]), FrameError> {
    let id = input.u8("extension id")?;
    let len = usize::from(input.u16("extension length")?);
    Ok((id, input.bytes(len, "extension value")?))
}

fn checked_extensions(len: usize) -> Result<u16, FrameError> {
    u16::try_from(len).map_err(|_| FrameError::ExtensionsLength { len })
}

/// Appends a complete frame consisting of `header`, `records` and `payload`. `header` must start
/// with a placeholder for the length prefix.
#[inline]
fn append_frame<const FRONT: usize>(
    mut header: [u8; FRONT],
    records: &[u8],
    payload: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), FrameError> {
    let length = FRONT - PREFIX_BYTES + records.len() + payload.len();
    let too_large = FrameError::TooLarge { length, limit: usize::MAX };
    let prefix = u32::try_from(length).map_err(|_| too_large)?.to_be_bytes();
    if let Some(placeholder) = header.first_chunk_mut() {
        *placeholder = prefix;
    }
    out.reserve(PREFIX_BYTES + length);
    out.extend_from_slice(&header);
    out.extend_from_slice(records);
    out.extend_from_slice(payload);
    Ok(())
}

/// Flag: the `TELL` has a sender field.
const SENDER: u8 = 0b001;
/// Flag: the `TELL` is an ask, which has a correlation id and expects a reply.
const ASK: u8 = 0b010;
/// Flag: the `TELL` or `REPLY` has extensions.
const EXT: u8 = 0b100;
/// Flag: the `CHUNK` is the first of its message.
const FIRST: u8 = 0b01;
/// Flag: the `CHUNK` is the last of its message.
const LAST: u8 = 0b10;
/// The size in bytes of an extension record's id and length fields.
const RECORD_HEADER: usize = 3;

// The length field of the extensions is a `u16`, and the public limit must match.
const _: () = assert!(EXTENSIONS_LIMIT == u16::MAX as usize);
