//! Fuzz targets for the frame decoder, the frame headers, and the handshake and control PDUs.

use std::fmt::Debug;

use tellwire::fuzzing;
use tellwire::wire::{
    ChunkHeader, Define, Dictionary, FrameDecoder, FrameError, FrameKind, HelloPrefix, RawFrame,
    ReplyHeader, TellHeader,
};
use tellwire_proto::frame::Describe;

use super::{Verdict, check_display, verdict};

/// Feeds a stream to the frame decoder in pieces, and compares the result with a simple reference
/// implementation.
///
/// The first byte sets the frame size limit, and the second byte seeds the piece lengths. The
/// remaining bytes are the stream.
pub fn frames(bytes: &[u8]) -> Verdict {
    let [limit, pieces, stream @ ..] = bytes else { return Verdict::Refused };
    let limit = 1 + usize::from(*limit) * 16;
    let mut decoder = FrameDecoder::new(limit);
    let mut rest = stream;
    let mut unread = stream;
    let mut pieces = PieceLengths(*pieces);
    while !unread.is_empty() {
        let space = decoder.space();
        let length = pieces.next().min(space.len()).min(unread.len());
        let (piece, later) = unread.split_at(length);
        space[..length].copy_from_slice(piece);
        decoder.filled(length);
        unread = later;
        let arrived = stream.len() - unread.len();
        assert!(decoder.capacity() <= MIN_BUFFER_BYTES.max(2 * arrived), "after {arrived} bytes");
        loop {
            let arrived =
                rest.get(..rest.len() - unread.len()).expect("consumed bytes have arrived");
            match (decoder.next_frame(), reference_next_frame(arrived, limit)) {
                (Ok(Some(frame)), Ok(Some((kind, body)))) => {
                    assert_eq!(frame, RawFrame { kind, body });
                    if kind == FrameKind::DESCRIBE {
                        check_description(body);
                    }
                    rest = &rest[PREFIX_BYTES + 1 + body.len()..];
                }
                (Ok(None), Ok(None)) => break,
                (Err(error), Err(expected)) => {
                    check_display(&error);
                    assert_eq!(error, expected);
                    assert_eq!(
                        decoder.next_frame(),
                        Err(error),
                        "the decoder must repeat the error"
                    );
                    return Verdict::Refused;
                }
                (found, expected) => panic!("expected {expected:?}, got {found:?}"),
            }
        }
    }
    assert_eq!(decoder.buffered(), rest.len());
    assert_eq!(decoder.is_mid_frame(), !rest.is_empty());
    Verdict::Accepted
}

/// Parses the header of a frame, or the entire body of a `HELLO` or `CONTROL` frame. The first byte
/// is the frame kind.
pub fn headers(bytes: &[u8]) -> Verdict {
    let Some((kind, body)) = bytes.split_first() else { return Verdict::Refused };
    let raw = RawFrame { kind: FrameKind(*kind), body };
    let read = fuzzing::read(raw);
    if let Err(error) = &read {
        check_display(error);
    }
    match raw.kind {
        FrameKind::HELLO => {
            let write = |prefix: &HelloPrefix, out: &mut Vec<u8>| {
                prefix.encode(out);
                Ok(())
            };
            // `read` also covers the rest of the `Hello`, which can be invalid despite a valid
            // prefix, so the two results are not compared.
            check_round_trip(body, HelloPrefix::parse, write);
        }
        FrameKind::TELL => {
            assert_eq!(check_round_trip(body, TellHeader::parse, TellHeader::encode), read.is_ok())
        }
        FrameKind::REPLY => {
            assert_eq!(
                check_round_trip(body, ReplyHeader::parse, ReplyHeader::encode),
                read.is_ok()
            );
        }
        FrameKind::CHUNK => {
            let write = |header: &ChunkHeader, out: &mut Vec<u8>| {
                header.encode(out);
                Ok(())
            };
            check_round_trip(body, ChunkHeader::parse, write);
        }
        FrameKind::DEFINE => check_definitions(body),
        FrameKind::DESCRIBE => return check_description(body),
        FrameKind(_) => {}
    }
    verdict(read)
}

/// Parses a header, and asserts that encoding the header reproduces the input bytes. Returns
/// whether parsing succeeded.
fn check_round_trip<'a, H: Debug>(
    body: &'a [u8],
    parse: impl Fn(&'a [u8]) -> Result<(H, &'a [u8]), FrameError>,
    write: impl Fn(&H, &mut Vec<u8>) -> Result<(), FrameError>,
) -> bool {
    let Ok((header, rest)) = parse(body) else { return false };
    let mut out = Vec::with_capacity(body.len());
    write(&header, &mut out).expect("a parsed header can be encoded");
    // The encoder may omit an empty list of extensions.
    let is_same = out == body[..body.len() - rest.len()];
    assert!(is_same || out.len() + 2 == body.len() - rest.len(), "{header:?} became {out:x?}");
    true
}

/// Parses the whole body, and then each 5-byte piece of the body, as a definition. All definitions
/// go into the same dictionary.
fn check_definitions(body: &[u8]) {
    let mut dictionary = Dictionary::new();
    for piece in std::iter::once(body).chain(body.chunks(5)) {
        let Ok(define) = Define::parse(piece) else { continue };
        let mut out = Vec::new();
        define.encode(&mut out).expect("a parsed definition can be encoded");
        assert_eq!(out, piece);
        match dictionary.define(define.id, define.text) {
            Ok(()) => assert_eq!(dictionary.get(define.id), Ok(define.text)),
            Err(error) => {
                assert_eq!(error, FrameError::Redefined { id: define.id.get() });
                assert_ne!(dictionary.get(define.id), Ok(define.text));
            }
        }
    }
}

/// Parses the body of a `DESCRIBE` frame, and asserts that encoding reproduces the frame.
fn check_description(body: &[u8]) -> Verdict {
    let parsed = Describe::parse(body);
    match &parsed {
        Ok(describe) => {
            let mut out = Vec::new();
            describe.encode(&mut out).expect("a parsed description can be encoded");
            assert_eq!(out[PREFIX_BYTES..], [&[FrameKind::DESCRIBE.0], body].concat());
        }
        Err(error) => check_display(error),
    }
    verdict(parsed)
}

/// Returns the first complete frame in `arrived`. This function is the reference implementation for
/// the decoder.
fn reference_next_frame(
    arrived: &[u8],
    limit: usize,
) -> Result<Option<(FrameKind, &[u8])>, FrameError> {
    let Some((prefix, rest)) = arrived.split_first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
    let length = u32::from_be_bytes(*prefix) as usize;
    if length > limit {
        return Err(FrameError::TooLarge { length, limit });
    }
    let Some(frame) = rest.get(..length) else { return Ok(None) };
    let Some((kind, body)) = frame.split_first() else { return Err(FrameError::ZeroLength) };
    Ok(Some((FrameKind(*kind), body)))
}

/// A pseudorandom generator for the lengths of the pieces in which a stream arrives.
struct PieceLengths(u8);

impl PieceLengths {
    fn next(&mut self) -> usize {
        self.0 = self.0.wrapping_mul(141).wrapping_add(3);
        match self.0 >> 6 {
            0 => 1,
            1 => usize::from(self.0 & 15) + 1,
            2 => usize::from(self.0) + 1,
            _ => usize::MAX,
        }
    }
}

/// The size of a frame's length prefix, in bytes.
const PREFIX_BYTES: usize = 4;
/// The minimum size of a decoder's buffer, in bytes.
const MIN_BUFFER_BYTES: usize = 4096;
