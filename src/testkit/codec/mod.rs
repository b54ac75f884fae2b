//! Conformance tests for custom codecs, checking the behavior that tellwire expects of every wire
//! format.
//!
//! Use [`conforms`] for a codec built on serde. The function round-trips many kinds of message
//! types, and then decodes invalid input: truncated, extended, with flipped bytes, in other
//! formats, and with false lengths. For a codec that is not built on serde, [`message_conforms`]
//! runs similar checks on your own messages.
//!
//! Decoding must return either a value or a [`CodecFault`]. The test fails if decoding panics, if
//! an input takes longer than 50 ms (2 s in an unoptimized build), or if a value changes in a round
//! trip. With [`conforms_within`], the test also fails on excessive memory usage. A codec that
//! overflows the stack, or allocates any length claimed by the input, aborts the whole test
//! program.
//!
//! ```
//! use tellwire::codec::Bincode;
//! use tellwire::testkit::codec::{Gap, conforms};
//!
//! conforms::<Bincode>(&[Gap::SelfDescription]);
//! ```

use std::any::type_name;
use std::fmt::Debug;

use self::fuzz::{Sample, claims, costs_little, nests, survives, unknown_fields};
use self::odd::{Nested, NestedLists};
use self::zoo::{
    Blob, Choices, Floats, Less, Maps, More, NestedChoices, Numbers, SelfDescribed, Shapes,
    StructuredKeys, Texts,
};
use crate::codec::{Codec, CodecFault};

pub use self::serde_codec::SerdeCodec;

mod faulty;
mod fuzz;
#[doc(hidden)]
pub mod odd;
mod serde_codec;
#[doc(hidden)]
pub mod zoo;

/// A known limitation of a format, which exempts the codec from the corresponding check.
///
/// A declared gap must be real: the test fails if the codec passes the check anyway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Gap {
    /// NaN and the infinities do not survive a round trip.
    NonFinite,
    /// `Some(None)` and `Some(())` may be decoded as `None`.
    NestedOptions,
    /// Map keys must be strings or numbers.
    StructuredKeys,
    /// The format is not self-describing, so untagged and flattened types, and types from which a
    /// field was removed, cannot be decoded.
    SelfDescription,
    /// The format does not mark the end of a message, so a truncated or extended input may also be
    /// a valid message.
    ///
    /// Only `message_conforms` and `message_conforms_within` take this gap into account.
    Framing,
}

/// A function that calls `run` once, and returns the current thread's peak heap usage in bytes
/// during the call.
///
/// A library cannot choose the global allocator, so the test program must provide a counting
/// allocator. The crate `allocation-counter` has an allocator that counts per thread.
///
/// ```no_run
/// use tellwire::codec::Bincode;
/// use tellwire::testkit::codec::{Gap, conforms_within};
///
/// fn heap(run: &mut dyn FnMut()) -> usize {
///     usize::try_from(allocation_counter::measure(run).bytes_max).unwrap_or(usize::MAX)
/// }
///
/// conforms_within::<Bincode>(&[Gap::SelfDescription], heap);
/// ```
pub type Meter = fn(run: &mut dyn FnMut()) -> usize;

/// Runs all checks on a serde-based codec, except for the declared gaps. Memory usage is not
/// measured.
///
/// # Panics
/// Panics if a check fails. The panic message names the message type and the problem.
pub fn conforms<C: SerdeCodec + 'static>(gaps: &[Gap]) {
    conforms_within::<C>(gaps, unmeasured);
}

/// Runs all checks on a serde-based codec, except for the declared gaps, and measures the memory
/// usage of decoding.
///
/// Decoding may use at most four times the length of the input, plus 4 MiB.
///
/// # Panics
/// Panics if a check fails. The panic message names the message type and the problem.
pub fn conforms_within<C: SerdeCodec + 'static>(gaps: &[Gap], meter: Meter) {
    let mut samples = plain_samples::<C>();
    let mut keep = |gap, sample: Result<Sample, String>| match (gaps.contains(&gap), sample) {
        (false, Ok(sample)) => samples.push(sample),
        (false, Err(reason)) => panic!("{reason}; is it a gap, {gap:?}?"),
        (true, Err(_)) => {}
        (true, Ok(sample)) => panic!("{gap:?} is no gap: {} came back unchanged", sample.name),
    };
    keep(Gap::NonFinite, round_trip::<C, _>(&Floats::non_finite()));
    keep(Gap::NestedOptions, round_trip::<C, _>(&NestedChoices::some()));
    keep(Gap::StructuredKeys, round_trip::<C, _>(&StructuredKeys::one()));
    keep(Gap::SelfDescription, round_trip::<C, _>(&SelfDescribed::some()));
    keep(Gap::SelfDescription, dropped_field::<C>());
    costs_little(large_samples::<C>(), meter);
    for sample in &samples {
        is_framed(sample);
    }
    invalid_text_is_refused::<C>();
    faulty::are_contained::<C>();
    nests::<C>(meter);
    claims::<C>(meter);
    unknown_fields::<C>(meter);
    survives(samples, meter);
}

/// Runs the checks that do not need serde on your own messages. Memory usage is not measured.
///
/// # Panics
/// Panics if a check fails. The panic message names the message type and the problem.
pub fn message_conforms<C: Codec<M>, M: PartialEq + Debug>(messages: &[M], gaps: &[Gap]) {
    message_conforms_within::<C, M>(messages, gaps, unmeasured);
}

/// Runs the checks that do not need serde on your own messages, and measures memory usage like
/// [`conforms_within`].
///
/// # Panics
/// Panics if a check fails. The panic message names the message type and the problem.
pub fn message_conforms_within<C: Codec<M>, M: PartialEq + Debug>(
    messages: &[M],
    gaps: &[Gap],
    meter: Meter,
) {
    let samples: Vec<_> = messages.iter().map(kept::<C, M>).collect();
    if gaps.contains(&Gap::Framing) {
        let is_gap = samples.iter().any(Sample::has_other_end);
        assert!(is_gap, "{:?} is no gap: only whole messages were accepted", Gap::Framing);
    } else {
        samples.iter().for_each(is_framed);
    }
    survives(samples, meter);
}

/// A [`Meter`] that measures nothing.
fn unmeasured(run: &mut dyn FnMut()) -> usize {
    run();
    0
}

fn plain_samples<C: SerdeCodec>() -> Vec<Sample> {
    vec![
        kept::<C, _>(&Numbers::limits()),
        kept::<C, _>(&Floats::finite()),
        kept::<C, _>(&Texts::many()),
        kept::<C, _>(&Texts::none()),
        kept::<C, _>(&Blob((0..=255).collect())),
        kept::<C, _>(&Blob(Vec::new())),
        kept::<C, _>(&Choices::some()),
        kept::<C, _>(&Choices::default()),
        kept::<C, _>(&Shapes::nested()),
        kept::<C, _>(&Maps::many()),
        kept::<C, _>(&Maps::default()),
        kept::<C, _>(&vec![(); 200]),
        kept::<C, _>(&More { kept: 7, more: NestedLists::levels(3) }),
    ]
}

/// Encodes a message into a non-empty buffer, and checks that decoding returns the same message.
fn round_trip<C: Codec<M>, M: PartialEq + Debug>(message: &M) -> Result<Sample, String> {
    let name = type_name::<M>();
    let mut out = b"before".to_vec();
    C::encode(message, &mut out).map_err(|fault| format!("{name} was not encoded: {fault}"))?;
    let bytes = out.strip_prefix(b"before").ok_or(format!("{name} overwrote what was there"))?;
    match C::decode(bytes) {
        Err(fault) => Err(format!("{name} was not decoded: {fault}")),
        Ok(back) if back != *message => Err(format!("{name} came back different")),
        Ok(_) => Ok(Sample::new::<C, M>(bytes.to_vec())),
    }
}

fn kept<C: Codec<M>, M: PartialEq + Debug>(message: &M) -> Sample {
    round_trip::<C, M>(message).unwrap_or_else(|reason| panic!("{reason}"))
}

/// Decodes a message as a type that lacks a field of the message.
fn dropped_field<C: SerdeCodec>() -> Result<Sample, String> {
    let bytes = kept::<C, _>(&More { kept: 7, more: NestedLists::levels(3) }).bytes;
    match <C as Codec<Less>>::decode(&bytes) {
        Ok(less) if less.kept == 7 => Ok(Sample::new::<C, Less>(bytes)),
        Ok(_) => panic!("a missing field changed the value of another"),
        Err(fault) => Err(format!("an unknown field was not ignored: {fault}")),
    }
}

/// Returns messages that are long or have many elements, to check that decoding uses no more memory
/// than necessary.
fn large_samples<C: SerdeCodec>() -> Vec<Sample> {
    vec![
        kept::<C, String>(&"ü".repeat(1 << 19)),
        kept::<C, Blob>(&Blob(vec![0xa5; 1 << 20])),
        kept::<C, Vec<u8>>(&vec![1; 200_000]),
        kept::<C, Vec<u128>>(&vec![1; 50_000]),
        kept::<C, Vec<String>>(&vec![String::new(); 50_000]),
    ]
}

/// Checks that a message is rejected if truncated or followed by extra bytes.
fn is_framed(sample: &Sample) {
    for length in 0..sample.bytes.len() {
        let outcome = sample.decode_prefix(length);
        assert!(outcome.is_err(), "{} was accepted after {length} bytes", sample.name);
    }
    for tail in [&[0_u8][..], &[0xff], &[0x7f, 0, 0]] {
        let outcome = sample.decode_with(tail);
        let expected = CodecFault::Trailing { extra: tail.len() };
        assert_eq!(outcome, Err(expected), "{} followed by {tail:x?}", sample.name);
    }
    assert!(sample.decode_with(&sample.bytes).is_err(), "{} was accepted twice", sample.name);
}

fn invalid_text_is_refused<C: SerdeCodec>() {
    let text = kept::<C, String>(&"a".repeat(8)).bytes;
    let start = text.windows(8).position(|window| window == b"aaaaaaaa");
    let start = start.unwrap_or_else(|| panic!("text is not written as UTF-8"));
    for wrong in [&b"\xff"[..], b"\xc0\x80", b"\xed\xa0\x80", b"\xf4\x90\x80\x80", b"\xc3"] {
        let mut bytes = text.clone();
        bytes.splice(start..start + wrong.len(), wrong.iter().copied());
        let outcome = <C as Codec<String>>::decode(&bytes);
        assert!(matches!(outcome, Err(CodecFault::Decode(_))), "{wrong:x?} gave {outcome:?}");
    }
}
