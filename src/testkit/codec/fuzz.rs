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

    pub(super) fn decode_with_suffix(&self, tail: &[u8]) -> Result<(), CodecFault> {
        (self.decode)(&[&self.bytes[..], tail].concat())
    }

    /// Returns whether a proper prefix of the message, or the message repeated twice, also decodes
    /// successfully.
    pub(super) fn has_ambiguous_end(&self) -> bool {
        let prefix_decodes = (0..self.bytes.len()).any(|length| self.decode_prefix(length).is_ok());
        prefix_decodes || self.decode_with_suffix(&self.bytes).is_ok()
    }
}

/// Decodes corrupted copies of the samples, both as the original type and as other types.
pub(super) fn check_corrupt_input(samples: Vec<Sample>, meter: Meter) {
    run_with_watchdog(meter, move |watchdog| {
        for sample in &samples {
            for (index, bytes) in mutations(&sample.bytes).enumerate() {
                watchdog.decode(sample, &bytes);
                // Try only a single other type per mutation, in rotation, to keep the run short.
                if let Some(other) = samples.get(index % samples.len()) {
                    watchdog.decode(other, &bytes);
                }
            }
            for other in &samples {
                watchdog.decode(other, &sample.bytes);
            }
            for bytes in foreign_inputs() {
                watchdog.decode(sample, &bytes);
            }
        }
    });
}

/// Decodes each unmodified sample, checking the time and memory limits.
pub(super) fn check_resource_limits(samples: Vec<Sample>, meter: Meter) {
    run_with_watchdog(meter, move |watchdog| {
        for sample in &samples {
            watchdog.decode(sample, &sample.bytes);
        }
    });
}

/// Checks that very deeply nested values are rejected, and that moderately nested values are
/// accepted.
pub(super) fn check_nesting<C: SerdeCodec>(meter: Meter) {
    check_depth_limit::<C, NestedVariants>(meter);
    check_depth_limit::<C, NestedOptions>(meter);
    check_depth_limit::<C, NestedLists>(meter);
    check_depth_limit::<C, NestedMaps>(meter);
    check_depth_limit::<C, NestedFields>(meter);
}

/// Checks that a deeply nested value in an unknown field is handled safely.
pub(super) fn check_unknown_fields<C: SerdeCodec>(meter: Meter) {
    let nested = NestedLists::levels(4);
    let inner = encoded::<C, _>(&nested);
    let outer = encoded::<C, _>(&More { kept: 7, more: nested });
    let Some(offset) = outer.windows(inner.len()).rposition(|window| window == inner) else {
        return;
    };
    let Some(nesting) = NestingBytes::derive::<C, NestedLists>() else { return };
    let head = outer.get(..offset).unwrap_or_default();
    let tail = outer.get(offset + inner.len()..).unwrap_or_default();
    let attacks =
        [nesting.deeply_nested(), nesting.unterminated()].map(|deep| [head, &deep, tail].concat());
    run_with_watchdog(meter, move |watchdog| {
        for bytes in attacks {
            watchdog.decode(&Sample::new::<C, Less>(Vec::new()), &bytes);
            watchdog.decode(&Sample::new::<C, More>(Vec::new()), &bytes);
        }
    });
}

/// Checks that a claimed length larger than the input is handled safely.
pub(super) fn check_false_lengths<C: SerdeCodec>(meter: Meter) {
    for claimed in [1 << 20, u32::MAX as usize, 1 << 36, 1 << 48, usize::MAX] {
        let mut bytes = Vec::new();
        // A format may refuse to encode a length that the format could not decode.
        if <C as Codec<Claim>>::encode(&Claim(claimed), &mut bytes).is_err() {
            continue;
        }
        for tail in [&[][..], &[1], &[1; 100]] {
            let bytes = [&bytes[..], tail].concat();
            run_with_watchdog(meter, move |watchdog| {
                watchdog.decode(&Sample::new::<C, Vec<u64>>(Vec::new()), &bytes);
                watchdog.decode(&Sample::new::<C, Vec<String>>(Vec::new()), &bytes);
                watchdog.decode(&Sample::new::<C, HashMap<u64, u64>>(Vec::new()), &bytes);
                watchdog.decode(&Sample::new::<C, String>(Vec::new()), &bytes);
                watchdog.decode(&Sample::new::<C, Vec<()>>(Vec::new()), &bytes);
                watchdog.decode(&Sample::new::<C, HashMap<(), ()>>(Vec::new()), &bytes);
                let count = <C as Codec<Vec<()>>>::decode(&bytes).map_or(0, |units| units.len());
                assert!(
                    count <= 1024 + 4 * bytes.len(),
                    "decoded {count} elements from {bytes:x?}"
                );
            });
        }
    }
}

fn check_depth_limit<C: SerdeCodec + Codec<N>, N: Nested>(meter: Meter) {
    let name = type_name::<N>();
    let shallow = <C as Codec<N>>::decode(&encoded::<C, N>(&N::levels(SHALLOW_DEPTH)));
    assert!(shallow.is_ok(), "{SHALLOW_DEPTH} levels of {name} were rejected: {:?}", shallow.err());
    let Some(nesting) = NestingBytes::derive::<C, N>() else { return };
    for bytes in [nesting.deeply_nested(), nesting.unterminated()] {
        let decode = move || {
            let mut fault = None;
            let decode = || fault = <C as Codec<N>>::decode(&bytes).err();
            assert_within_heap_limit(name, &bytes, peak_heap_bytes(meter, decode));
            fault
        };
        let fault =
            thread::Builder::new().stack_size(STACK_BYTES).spawn(decode).map(|run| run.join());
        assert!(
            matches!(fault, Ok(Ok(Some(CodecFault::TooDeep { .. })))),
            "expected `TooDeep` for deeply nested {name}, got {fault:?}"
        );
    }
}

/// The bytes that a level of nesting adds before and after the inner value.
struct NestingBytes {
    prefix: Vec<u8>,
    innermost: Vec<u8>,
    suffix: Vec<u8>,
}

impl NestingBytes {
    /// Derives the bytes by comparing messages of consecutive depths. Returns `None` if a level
    /// adds no bytes, or if the added bytes vary by level.
    fn derive<C: Codec<N>, N: Nested>() -> Option<Self> {
        let [four, five, six] = [4, 5, 6].map(|count| encoded::<C, N>(&N::levels(count)));
        let added = five.len().checked_sub(four.len()).filter(|added| *added > 0)?;
        (0..=added).find_map(|prefix_len| {
            let (head, rest) = five.split_at_checked(prefix_len)?;
            let suffix = rest.strip_prefix(&four[..])?;
            let is_regular = six == [head, &five, suffix].concat();
            let nesting =
                Self { prefix: head.to_vec(), innermost: four.clone(), suffix: suffix.to_vec() };
            is_regular.then_some(nesting)
        })
    }

    fn deeply_nested(&self) -> Vec<u8> {
        let levels = self.levels();
        [self.prefix.repeat(levels), self.innermost.clone(), self.suffix.repeat(levels)].concat()
    }

    fn unterminated(&self) -> Vec<u8> {
        self.prefix.repeat(self.levels())
    }

    fn levels(&self) -> usize {
        DEEP_VALUE_BYTES / (self.prefix.len() + self.suffix.len()).max(1)
    }
}

fn encoded<C: Codec<M>, M>(message: &M) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Err(fault) = C::encode(message, &mut bytes) {
        panic!("failed to encode {}: {fault}", type_name::<M>());
    }
    bytes
}

/// Returns mutations of a message: with a changed byte, truncated, or with a few random bytes. For
/// a long message, only a sample of the positions is mutated.
fn mutations(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> + '_ {
    let positions = (0..bytes.len()).step_by(1 + bytes.len() / MAX_MUTATED_POSITIONS);
    let flips = positions.clone().flat_map(move |offset| {
        [0x00, 0x01, 0x7f, 0x80, 0xff].map(move |value| {
            let mut flipped = bytes.to_vec();
            flipped[offset] = if flipped[offset] == value { !value } else { value };
            flipped
        })
    });
    let truncations = positions.map(|length| bytes[..length].to_vec());
    let mut rng = Lcg(bytes.len() as u64);
    let corrupted = (0..200).map(move |_| rng.corrupt(bytes));
    flips.chain(truncations).chain(corrupted)
}

/// Returns headers that claim huge lengths in various formats, followed by random inputs.
fn foreign_inputs() -> impl Iterator<Item = Vec<u8>> {
    let headers = HUGE_LENGTH_HEADERS.iter().flat_map(|header| {
        [0, 1, 200]
            .map(|tail| [header, &vec![header.first().copied().unwrap_or(0); tail][..]].concat())
    });
    let mut rng = Lcg(1);
    headers.chain((0..300).map(move |_| rng.bytes()))
}

/// A deterministic linear congruential random number generator.
struct Lcg(u64);

impl Lcg {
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

    fn corrupt(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut bytes = bytes.to_vec();
        for _ in 0..self.next() % 4 {
            let offset = self.next() % bytes.len().max(1);
            let value = self.byte();
            if let Some(byte) = bytes.get_mut(offset) {
                *byte = value;
            }
        }
        bytes
    }
}

/// Runs `run` on a separate thread, so that the input can be reported if decoding hangs.
fn run_with_watchdog(meter: Meter, run: impl FnOnce(&Watchdog) + Send + 'static) {
    let (progress, current) = channel();
    let watchdog = Watchdog { progress, meter };
    let worker = thread::Builder::new().stack_size(STACK_BYTES).spawn(move || run(&watchdog));
    let worker =
        worker.unwrap_or_else(|error| panic!("failed to spawn the decoding thread: {error}"));
    let mut last = None;
    loop {
        match current.recv_timeout(HANG_TIMEOUT) {
            Ok(input) => last = Some(input),
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => {
                panic!("{last:x?} was not decoded within {HANG_TIMEOUT:?}")
            }
        }
    }
    if let Err(panic) = worker.join() {
        resume_unwind(panic);
    }
}

/// The worker side of `run_with_watchdog`, which reports each input and then decodes the input
/// within the time and memory limits.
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
            let started = cpu_time();
            let decode = || drop((target.decode)(bytes));
            let peak = catch_unwind(AssertUnwindSafe(|| peak_heap_bytes(self.meter, decode)));
            let took = cpu_time().saturating_sub(started);
            match peak {
                Ok(peak) => assert_within_heap_limit(target.name, bytes, peak),
                Err(_) => panic!("{} panicked on {:x?}", target.name, excerpt(bytes)),
            }
            took <= DECODE_TIME_LIMIT
        });
        assert!(
            is_fast,
            "{} took more than {DECODE_TIME_LIMIT:?} for {:x?}",
            target.name,
            excerpt(bytes)
        );
    }
}

/// Returns this thread's CPU time, which excludes waiting for a busy processor. Falls back to
/// elapsed time if the operating system does not report CPU time.
fn cpu_time() -> Duration {
    static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
    let schedstat = std::fs::read_to_string("/proc/thread-self/schedstat").ok();
    let nanos = schedstat.and_then(|schedstat| schedstat.split(' ').next()?.parse().ok());
    nanos.map_or_else(|| STARTED.elapsed(), Duration::from_nanos)
}

/// Returns the peak heap usage of `run`, in bytes.
fn peak_heap_bytes(meter: Meter, run: impl FnOnce()) -> usize {
    let mut run = Some(run);
    meter(&mut || {
        if let Some(run) = run.take() {
            run();
        }
    })
}

/// Asserts that the peak memory usage of decoding is within the limit for the input's length.
fn assert_within_heap_limit(name: &str, bytes: &[u8], peak: usize) {
    let limit = 4 * bytes.len() + HEAP_BYTES;
    assert!(
        peak <= limit,
        "{name} held {peak} bytes, above the limit of {limit}, for {:x?}",
        excerpt(bytes)
    );
}

fn excerpt(bytes: &[u8]) -> &[u8] {
    bytes.get(..400).unwrap_or(bytes)
}

/// The nesting depth that every codec must support, far below the default limit of 128.
const SHALLOW_DEPTH: usize = 25;

/// The size in bytes of a deeply nested value. Without a depth limit, formats overflow
/// [`STACK_BYTES`] at about 10,000 levels.
const DEEP_VALUE_BYTES: usize = 60_000;

/// The standard library's default thread stack size, in bytes.
const STACK_BYTES: usize = 2 << 20;

/// The heap allowance for decoding in bytes, in addition to four times the input length.
const HEAP_BYTES: usize = 4 << 20;

/// The maximum number of positions mutated per message.
const MAX_MUTATED_POSITIONS: usize = 256;

/// The time limit for decoding a small input. Unoptimized builds are much slower, and get a higher
/// limit.
const DECODE_TIME_LIMIT: Duration =
    if cfg!(debug_assertions) { Duration::from_secs(2) } else { Duration::from_millis(50) };

/// The timeout after which decoding is considered to hang.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// Lengths of 2^31 and above, as encoded by existing formats.
const HUGE_LENGTH_HEADERS: &[&[u8]] = &[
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
