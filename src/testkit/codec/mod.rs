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

use self::fuzz::{
    Sample, check_corrupt_input, check_false_lengths, check_nesting, check_resource_limits,
    check_unknown_fields,
};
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
    let mut check_gap = |gap, sample: Result<Sample, String>| match (gaps.contains(&gap), sample) {
        (false, Ok(sample)) => samples.push(sample),
        (false, Err(reason)) => {
            panic!("{reason}; if the format has this limitation, declare `Gap::{gap:?}`")
        }
        (true, Err(_)) => {}
        (true, Ok(sample)) => panic!(
            "`Gap::{gap:?}` is declared but does not apply: {} survived a round trip unchanged",
            sample.name
        ),
    };
    check_gap(Gap::NonFinite, round_trip::<C, _>(&Floats::non_finite()));
    check_gap(Gap::NestedOptions, round_trip::<C, _>(&NestedChoices::some()));
    check_gap(Gap::StructuredKeys, round_trip::<C, _>(&StructuredKeys::one()));
    check_gap(Gap::SelfDescription, round_trip::<C, _>(&SelfDescribed::some()));
    check_gap(Gap::SelfDescription, dropped_field::<C>());
    check_resource_limits(large_samples::<C>(), meter);
    for sample in &samples {
        assert_framed(sample);
    }
    assert_rejects_invalid_utf8::<C>();
    faulty::check_fault_containment::<C>();
    check_nesting::<C>(meter);
    check_false_lengths::<C>(meter);
    check_unknown_fields::<C>(meter);
    check_corrupt_input(samples, meter);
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
    let samples: Vec<_> = messages.iter().map(checked_sample::<C, M>).collect();
    if gaps.contains(&Gap::Framing) {
        let is_gap = samples.iter().any(Sample::has_ambiguous_end);
        assert!(
            is_gap,
            "`Gap::{:?}` is declared but does not apply: only complete messages were accepted",
            Gap::Framing
        );
    } else {
        for sample in &samples {
            assert_framed(sample);
        }
    }
    check_corrupt_input(samples, meter);
}

/// A [`Meter`] that measures nothing.
fn unmeasured(run: &mut dyn FnMut()) -> usize {
    run();
    0
}

fn plain_samples<C: SerdeCodec>() -> Vec<Sample> {
    vec![
        checked_sample::<C, _>(&Numbers::limits()),
        checked_sample::<C, _>(&Floats::finite()),
        checked_sample::<C, _>(&Texts::many()),
        checked_sample::<C, _>(&Texts::none()),
        checked_sample::<C, _>(&Blob((0..=255).collect())),
        checked_sample::<C, _>(&Blob(Vec::new())),
        checked_sample::<C, _>(&Choices::some()),
        checked_sample::<C, _>(&Choices::default()),
        checked_sample::<C, _>(&Shapes::nested()),
        checked_sample::<C, _>(&Maps::many()),
        checked_sample::<C, _>(&Maps::default()),
        checked_sample::<C, _>(&vec![(); 200]),
        checked_sample::<C, _>(&More { kept: 7, more: NestedLists::levels(3) }),
    ]
}

/// Encodes a message into a non-empty buffer, and checks that decoding returns the same message.
fn round_trip<C: Codec<M>, M: PartialEq + Debug>(message: &M) -> Result<Sample, String> {
    let name = type_name::<M>();
    let mut out = b"before".to_vec();
    C::encode(message, &mut out).map_err(|fault| format!("failed to encode {name}: {fault}"))?;
    let bytes = out
        .strip_prefix(b"before")
        .ok_or(format!("encoding {name} overwrote the existing contents of the buffer"))?;
    match C::decode(bytes) {
        Err(fault) => Err(format!("failed to decode {name}: {fault}")),
        Ok(decoded) if decoded != *message => Err(format!("{name} changed in a round trip")),
        Ok(_) => Ok(Sample::new::<C, M>(bytes.to_vec())),
    }
}

fn checked_sample<C: Codec<M>, M: PartialEq + Debug>(message: &M) -> Sample {
    round_trip::<C, M>(message).unwrap_or_else(|reason| panic!("{reason}"))
}

/// Decodes a message as a type that lacks a field of the message.
fn dropped_field<C: SerdeCodec>() -> Result<Sample, String> {
    let bytes = checked_sample::<C, _>(&More { kept: 7, more: NestedLists::levels(3) }).bytes;
    match <C as Codec<Less>>::decode(&bytes) {
        Ok(less) if less.kept == 7 => Ok(Sample::new::<C, Less>(bytes)),
        Ok(_) => panic!("skipping an unknown field changed the value of another field"),
        Err(fault) => Err(format!("an unknown field was not ignored: {fault}")),
    }
}

/// Returns messages that are long or have many elements, to check that decoding uses no more memory
/// than necessary.
fn large_samples<C: SerdeCodec>() -> Vec<Sample> {
    vec![
        checked_sample::<C, String>(&"ü".repeat(1 << 19)),
        checked_sample::<C, Blob>(&Blob(vec![0xa5; 1 << 20])),
        checked_sample::<C, Vec<u8>>(&vec![1; 200_000]),
        checked_sample::<C, Vec<u128>>(&vec![1; 50_000]),
        checked_sample::<C, Vec<String>>(&vec![String::new(); 50_000]),
    ]
}

/// Checks that a message is rejected if truncated or followed by extra bytes.
fn assert_framed(sample: &Sample) {
    for length in 0..sample.bytes.len() {
        let outcome = sample.decode_prefix(length);
        assert!(outcome.is_err(), "{} was accepted after {length} bytes", sample.name);
    }
    for tail in [&[0_u8][..], &[0xff], &[0x7f, 0, 0]] {
        let outcome = sample.decode_with_suffix(tail);
        let expected = CodecFault::Trailing { extra: tail.len() };
        assert_eq!(outcome, Err(expected), "{} followed by {tail:x?}", sample.name);
    }
    assert!(
        sample.decode_with_suffix(&sample.bytes).is_err(),
        "{} was accepted when repeated twice",
        sample.name
    );
}

fn assert_rejects_invalid_utf8<C: SerdeCodec>() {
    let text = checked_sample::<C, String>(&"a".repeat(8)).bytes;
    let start = text.windows(8).position(|window| window == b"aaaaaaaa");
    let start = start.unwrap_or_else(|| panic!("text is not encoded as UTF-8"));
    for invalid in [&b"\xff"[..], b"\xc0\x80", b"\xed\xa0\x80", b"\xf4\x90\x80\x80", b"\xc3"] {
        let mut bytes = text.clone();
        bytes.splice(start..start + invalid.len(), invalid.iter().copied());
        let outcome = <C as Codec<String>>::decode(&bytes);
        assert!(matches!(outcome, Err(CodecFault::Decode(_))), "{invalid:x?} gave {outcome:?}");
    }
}
