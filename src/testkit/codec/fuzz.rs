//! Codec fuzzing with malicious and corrupt input.
//!
//! Inputs are derived from the codec's own output, so that the same checks work for every format. A
//! deeply nested value is built by repeating the bytes that a single level adds, and a false length
//! is produced by a type that misreports its length.

use std::any::type_name;
use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::LazyLock;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use super::odd::{
    Claim, Nested, NestedFields, NestedLists, NestedMaps, NestedOptions, NestedVariants,
};
use super::zoo::{Less, More};
use super::{Meter, SerdeCodec};
use crate::codec::{Codec, CodecFault};

/// An encoded message, and the decoding function for the message's type.
#[derive(Clone)]
pub(super) struct Sample {
    pub(super) name: &'static str,
    pub(super) bytes: Vec<u8>,
    decode: fn(&[u8]) -> Result<(), CodecFault>,
}

impl Sample {
    pub(super) fn new<C: Codec<M>, M>(bytes: Vec<u8>) -> Self {
        let decode = |bytes: &[u8]| C::decode(bytes).map(drop);
        Self { name: type_name::<M>(), bytes, decode }
    }

    pub(super) fn decode_prefix(&self, length: usize) -> Result<(), CodecFault> {
        (self.decode)(self.bytes.get(..length).unwrap_or_default())
    }

    pub(super) fn decode_with(&self, tail: &[u8]) -> Result<(), CodecFault> {
        (self.decode)(&[&self.bytes[..], tail].concat())
    }

    /// Returns whether a proper prefix of the message, or the message repeated twice, also decodes
    /// successfully.
    pub(super) fn has_other_end(&self) -> bool {
        let is_shorter = (0..self.bytes.len()).any(|length| self.decode_prefix(length).is_ok());
        is_shorter || self.decode_with(&self.bytes).is_ok()
    }
}

/// Decodes corrupted copies of the samples, both as the original type and as other types.
pub(super) fn survives(samples: Vec<Sample>, meter: Meter) {
    watched(meter, move |watch| {
        for sample in &samples {
            for (at, bytes) in mutations(&sample.bytes).enumerate() {
                watch.decode(sample, &bytes);
                // Try only a single other type per mutation, in rotation, to keep the run short.
                if let Some(other) = samples.get(at % samples.len()) {
                    watch.decode(other, &bytes);
                }
            }
            for other in &samples {
                watch.decode(other, &sample.bytes);
            }
            foreign().for_each(|bytes| watch.decode(sample, &bytes));
        }
    });
}

/// Decodes each unmodified sample, checking the time and memory limits.
pub(super) fn costs_little(samples: Vec<Sample>, meter: Meter) {
    watched(meter, move |watch| {
        samples.iter().for_each(|sample| watch.decode(sample, &sample.bytes));
    });
}

/// Checks that very deeply nested values are rejected, and that moderately nested values are
/// accepted.
pub(super) fn nests<C: SerdeCodec>(meter: Meter) {
    nest::<C, NestedVariants>(meter);
    nest::<C, NestedOptions>(meter);
    nest::<C, NestedLists>(meter);
    nest::<C, NestedMaps>(meter);
    nest::<C, NestedFields>(meter);
}

/// Checks that a deeply nested value in an unknown field is handled safely.
pub(super) fn unknown_fields<C: SerdeCodec>(meter: Meter) {
    let inner = NestedLists::levels(4);
    let (inner, outer) = (encoded::<C, _>(&inner), encoded::<C, _>(&More { kept: 7, more: inner }));
    let Some(at) = outer.windows(inner.len()).rposition(|window| window == inner) else { return };
    let Some(wrap) = Wrap::of::<C, NestedLists>() else { return };
    let (head, tail) =
        (outer.get(..at).unwrap_or_default(), outer.get(at + inner.len()..).unwrap_or_default());
    let attacks = [wrap.repeated(), wrap.unfinished()].map(|deep| [head, &deep, tail].concat());
    watched(meter, move |watch| {
        for bytes in attacks {
            watch.decode(&Sample::new::<C, Less>(Vec::new()), &bytes);
            watch.decode(&Sample::new::<C, More>(Vec::new()), &bytes);
        }
    });
}

/// Checks that a claimed length larger than the input is handled safely.
pub(super) fn claims<C: SerdeCodec>(meter: Meter) {
    for claimed in [1 << 20, u32::MAX as usize, 1 << 36, 1 << 48, usize::MAX] {
        let mut bytes = Vec::new();
        // A format may refuse to encode a length that the format could not decode.
        if <C as Codec<Claim>>::encode(&Claim(claimed), &mut bytes).is_err() {
            continue;
        }
        for tail in [&[][..], &[1], &[1; 100]] {
            let bytes = [&bytes[..], tail].concat();
            watched(meter, move |watch| {
                watch.decode(&Sample::new::<C, Vec<u64>>(Vec::new()), &bytes);
                watch.decode(&Sample::new::<C, Vec<String>>(Vec::new()), &bytes);
                watch.decode(&Sample::new::<C, HashMap<u64, u64>>(Vec::new()), &bytes);
                watch.decode(&Sample::new::<C, String>(Vec::new()), &bytes);
                watch.decode(&Sample::new::<C, Vec<()>>(Vec::new()), &bytes);
                watch.decode(&Sample::new::<C, HashMap<(), ()>>(Vec::new()), &bytes);
                let count = <C as Codec<Vec<()>>>::decode(&bytes).map_or(0, |units| units.len());
                assert!(count <= 1024 + 4 * bytes.len(), "{count} elements from {bytes:x?}");
            });
        }
    }
}

fn nest<C: SerdeCodec + Codec<N>, N: Nested>(meter: Meter) {
    let name = type_name::<N>();
    let shallow = <C as Codec<N>>::decode(&encoded::<C, N>(&N::levels(SHALLOW)));
    assert!(shallow.is_ok(), "{SHALLOW} levels of {name} were refused: {:?}", shallow.err());
    let Some(wrap) = Wrap::of::<C, N>() else { return };
    for bytes in [wrap.repeated(), wrap.unfinished()] {
        let decode = move || {
            let mut fault = None;
            let decode = || fault = <C as Codec<N>>::decode(&bytes).err();
            is_small(name, &bytes, measured(meter, decode));
            fault
        };
        let fault = thread::Builder::new().stack_size(STACK).spawn(decode).map(|run| run.join());
        assert!(
            matches!(fault, Ok(Ok(Some(CodecFault::TooDeep { .. })))),
            "a nest of {name} gave {fault:?}"
        );
    }
}

/// The bytes that a level of nesting adds before and after the inner value.
struct Wrap {
    before: Vec<u8>,
    innermost: Vec<u8>,
    behind: Vec<u8>,
}

impl Wrap {
    /// Derives the bytes by comparing messages of consecutive depths. Returns `None` if a level
    /// adds no bytes, or if the added bytes vary by level.
    fn of<C: Codec<N>, N: Nested>() -> Option<Self> {
        let [four, five, six] = [4, 5, 6].map(|count| encoded::<C, N>(&N::levels(count)));
        let added = five.len().checked_sub(four.len()).filter(|added| *added > 0)?;
        (0..=added).find_map(|before| {
            let (head, rest) = five.split_at_checked(before)?;
            let behind = rest.strip_prefix(&four[..])?;
            let is_regular = six == [head, &five, behind].concat();
            let wrap =
                Self { before: head.to_vec(), innermost: four.clone(), behind: behind.to_vec() };
            is_regular.then_some(wrap)
        })
    }

    fn repeated(&self) -> Vec<u8> {
        let levels = self.levels();
        [self.before.repeat(levels), self.innermost.clone(), self.behind.repeat(levels)].concat()
    }

    fn unfinished(&self) -> Vec<u8> {
        self.before.repeat(self.levels())
    }

    fn levels(&self) -> usize {
        NEST_BYTES / (self.before.len() + self.behind.len()).max(1)
    }
}

fn encoded<C: Codec<M>, M>(message: &M) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Err(fault) = C::encode(message, &mut bytes) {
        panic!("{} was not encoded: {fault}", type_name::<M>());
    }
    bytes
}

/// Returns mutations of a message: with a changed byte, truncated, or with a few random bytes. For
/// a long message, only a sample of the positions is mutated.
fn mutations(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> + '_ {
    let places = (0..bytes.len()).step_by(1 + bytes.len() / PLACES);
    let flips = places.clone().flat_map(move |at| {
        [0x00, 0x01, 0x7f, 0x80, 0xff].map(move |value| {
            let mut flipped = bytes.to_vec();
            flipped[at] = if flipped[at] == value { !value } else { value };
            flipped
        })
    });
    let cuts = places.map(|length| bytes[..length].to_vec());
    let mut noise = Noise(bytes.len() as u64);
    let scattered = (0..200).map(move |_| noise.scattered_over(bytes));
    flips.chain(cuts).chain(scattered)
}

/// Returns headers that claim huge lengths in various formats, followed by random inputs.
fn foreign() -> impl Iterator<Item = Vec<u8>> {
    let headers = HEADERS.iter().flat_map(|header| {
        [0, 1, 200]
            .map(|tail| [header, &vec![header.first().copied().unwrap_or(0); tail][..]].concat())
    });
    let mut noise = Noise(1);
    headers.chain((0..300).map(move |_| noise.bytes()))
}

/// A deterministic linear congruential random number generator.
struct Noise(u64);

impl Noise {
    fn next(&mut self) -> usize {
        let state = self.0.wrapping_mul(6_364_136_223_846_793_005);
        self.0 = state.wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 40).unwrap_or(0)
    }

    fn byte(&mut self) -> u8 {
        self.next().to_le_bytes()[0]
    }

    fn bytes(&mut self) -> Vec<u8> {
        (0..self.next() % 64).map(|_| self.byte()).collect()
    }

    fn scattered_over(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut bytes = bytes.to_vec();
        for _ in 0..self.next() % 4 {
            let at = self.next() % bytes.len().max(1);
            let value = self.byte();
            if let Some(byte) = bytes.get_mut(at) {
                *byte = value;
            }
        }
        bytes
    }
}

/// Runs `run` on a separate thread, so that the input can be reported if decoding hangs.
fn watched(meter: Meter, run: impl FnOnce(&Watchdog) + Send + 'static) {
    let (progress, current) = channel();
    let watch = Watchdog { progress, meter };
    let worker = thread::Builder::new().stack_size(STACK).spawn(move || run(&watch));
    let worker = worker.unwrap_or_else(|error| panic!("no thread for the run: {error}"));
    let mut last = None;
    loop {
        match current.recv_timeout(HANG) {
            Ok(input) => last = Some(input),
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => panic!("{last:x?} was not decoded within {HANG:?}"),
        }
    }
    if let Err(panic) = worker.join() {
        resume_unwind(panic);
    }
}

/// The worker side of `watched`, which reports each input and then decodes the input within the
/// time and memory limits.
struct Watchdog {
    progress: Sender<(&'static str, Vec<u8>)>,
    meter: Meter,
}

impl Watchdog {
    fn decode(&self, target: &Sample, bytes: &[u8]) {
        if self.progress.send((target.name, bytes.to_vec())).is_err() {
            return;
        }
        // Other load on the machine can slow down a single attempt, but is unlikely to affect all
        // three.
        let is_fast = (0..3).any(|_| {
            let begun = worked();
            let decode = || drop((target.decode)(bytes));
            let peak = catch_unwind(AssertUnwindSafe(|| measured(self.meter, decode)));
            let took = worked().saturating_sub(begun);
            match peak {
                Ok(peak) => is_small(target.name, bytes, peak),
                Err(_) => panic!("{} panicked on {:x?}", target.name, brief(bytes)),
            }
            took <= PATIENCE
        });
        assert!(is_fast, "{} took more than {PATIENCE:?} for {:x?}", target.name, brief(bytes));
    }
}

/// Returns this thread's CPU time, which excludes waiting for a busy processor. Falls back to
/// elapsed time if the operating system does not report CPU time.
fn worked() -> Duration {
    static BEGUN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let told = std::fs::read_to_string("/proc/thread-self/schedstat").ok();
    let nanos = told.and_then(|told| told.split(' ').next()?.parse().ok());
    nanos.map_or_else(|| BEGUN.elapsed(), Duration::from_nanos)
}

/// Returns the peak heap usage of `run`, in bytes.
fn measured(meter: Meter, run: impl FnOnce()) -> usize {
    let mut run = Some(run);
    meter(&mut || {
        if let Some(run) = run.take() {
            run();
        }
    })
}

/// Asserts that the peak memory usage of decoding is within the limit for the input's length.
fn is_small(name: &str, bytes: &[u8], peak: usize) {
    let limit = 4 * bytes.len() + HEAP_BYTES;
    assert!(peak <= limit, "{name} held {peak} bytes, not {limit}, for {:x?}", brief(bytes));
}

fn brief(bytes: &[u8]) -> &[u8] {
    bytes.get(..400).unwrap_or(bytes)
}

/// The nesting depth that every codec must support, far below the default limit of 128.
const SHALLOW: usize = 25;

/// The size in bytes of a deeply nested value. Without a depth limit, formats overflow [`STACK`] at
/// about 10,000 levels.
const NEST_BYTES: usize = 60_000;

/// The standard library's default thread stack size, in bytes.
const STACK: usize = 2 << 20;

/// The heap allowance for decoding in bytes, in addition to four times the input length.
const HEAP_BYTES: usize = 4 << 20;

/// The maximum number of positions mutated per message.
const PLACES: usize = 256;

/// The time limit for decoding a small input. Unoptimized builds are much slower, and get a higher
/// limit.
const PATIENCE: Duration =
    if cfg!(debug_assertions) { Duration::from_secs(2) } else { Duration::from_millis(50) };

/// The timeout after which decoding is considered to hang.
const HANG: Duration = Duration::from_secs(60);

/// Lengths of 2^31 and above, as encoded by existing formats.
const HEADERS: &[&[u8]] = &[
    b"\xfc\xff\xff\xff\xff",
    b"\xfd\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\xfd\x00\x00\x00\x00\x10\x00\x00\x00",
    b"\xff\xff\xff\xff\x0f",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\x7f",
    b"\xdb\xff\xff\xff\xff",
    b"\xc6\xff\xff\xff\xff",
    b"\xc9\xff\xff\xff\xff\x05",
    b"\xdd\xff\xff\xff\xff",
    b"\xdf\xff\xff\xff\xff",
    b"\x5b\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\x7b\x7f\xff\xff\xff\xff\xff\xff\xff",
    b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff",
    b"\xbb\x7f\xff\xff\xff\xff\xff\xff\xff",
    b"\x9f",
    b"\xbf",
    b"\x5f",
    b"\x7f",
    b"\xc1",
    b"\x0a\xff\xff\xff\xff\xff\xff\xff\xff\x7f",
    b"\x0b",
];
