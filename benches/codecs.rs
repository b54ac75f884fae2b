//! Codec benchmark: encoded size and speed of each format, and the overhead of the decoding guard.
//!
//! `cargo bench --bench codecs`
//!
//! The output is a single table. The last columns compare decoding a flat message through the guard
//! with calling the same library directly, without the guard or any limits. The target ratio is at
//! most 1.15.
//!
//! This program measures the overhead in time. `benches/guard` measures the overhead in
//! instructions, by running this program under callgrind with
//! `--decode FORMAT guarded|bare TIMES`.
//!
//! Each time is the median of many rounds. Every round runs all formats, so that a slowdown of the
//! machine affects them equally.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::error::Error;
use std::hint::black_box;

use serde::{Deserialize, Serialize};
use tellwire::codec::{Bincode, Codec};
use tellwire_cbor::Cbor;
use tellwire_json::Json;
use tellwire_messagepack::MessagePack;
use tellwire_postcard::Postcard;
use tellwire_protobuf::Protobuf;

#[path = "common/mod.rs"]
mod common;

use common::{TimedOperation, median};

#[derive(Clone, PartialEq, Serialize, Deserialize, prost::Message)]
struct Order {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    customer: String,
    #[prost(message, repeated, tag = "3")]
    lines: Vec<Line>,
    #[prost(double, tag = "4")]
    total: f64,
}

#[derive(Clone, PartialEq, Serialize, Deserialize, prost::Message)]
struct Line {
    #[prost(string, tag = "1")]
    sku: String,
    #[prost(uint32, tag = "2")]
    pieces: u32,
    #[prost(double, tag = "3")]
    price: f64,
}

/// A flat message without nested collections. Such a message decodes fastest, which makes the
/// guard's overhead most visible.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Flat {
    id: u64,
    account: u32,
    kind: u8,
    amount: i64,
    rate: f64,
    is_open: bool,
    name: String,
    place: (f64, f64),
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> =
        std::env::args().skip_while(|argument| argument != "--decode").collect();
    match &arguments[..] {
        [_, format, mode, times] => decode_only(format, mode, times.parse()?),
        _ => print_table(),
    }
    Ok(())
}

fn print_table() {
    let messages = [order(2), order(315)];
    let mut benches = [
        FormatBench::new::<Bincode>("bincode", &messages),
        FormatBench::new::<Postcard>("postcard", &messages),
        FormatBench::new::<MessagePack>("messagepack", &messages),
        FormatBench::new::<Cbor>("cbor", &messages),
        FormatBench::new::<Protobuf>("protobuf", &messages),
        FormatBench::new::<Json>("json", &messages),
    ];
    for _ in 0..ROUNDS {
        for bench in &mut benches {
            bench.run_batch();
        }
    }
    let mut comparisons = FORMATS.map(GuardComparison::new);
    for _ in 0..COMPARISON_ROUNDS {
        for comparison in &mut comparisons {
            comparison.run_batch();
        }
    }
    println!(
        "| format | small message | encode | decode | large message | encode | decode | flat \
         message, guarded | guarded / bare |"
    );
    println!("|---|---:|---:|---:|---:|---:|---:|---:|---:|");
    for bench in &benches {
        bench.print();
        match comparisons.iter().find(|comparison| comparison.format.name == bench.name) {
            Some(comparison) => comparison.print(),
            None => println!(" | | no guard |"),
        }
    }
}

/// The measurements of a format, for all messages.
struct FormatBench {
    name: &'static str,
    message_benches: Vec<MessageBench>,
}

impl FormatBench {
    fn new<C: Codec<Order>>(name: &'static str, messages: &[Order]) -> Self {
        Self { name, message_benches: messages.iter().map(MessageBench::new::<C>).collect() }
    }

    fn run_batch(&mut self) {
        for bench in &mut self.message_benches {
            bench.encode.run_batch();
            bench.decode.run_batch();
        }
    }

    fn print(&self) {
        print!("| {}", self.name);
        for bench in &self.message_benches {
            let encode = bench.encode.median();
            let decode = bench.decode.median();
            print!(" | {} B | {encode:.0} ns | {decode:.0} ns", bench.size);
        }
    }
}

/// The measurements of a format for a single message.
struct MessageBench {
    size: usize,
    encode: TimedOperation<'static>,
    decode: TimedOperation<'static>,
}

impl MessageBench {
    fn new<C: Codec<Order>>(message: &Order) -> Self {
        let mut bytes = Vec::new();
        C::encode(message, &mut bytes).expect("the message should encode");
        assert_eq!(C::decode(&bytes).as_ref(), Ok(message));
        let size = bytes.len();
        let message = message.clone();
        let mut out = Vec::new();
        let encode = TimedOperation::new(move || {
            out.clear();
            C::encode(black_box(&message), &mut out).expect("the message should encode");
            black_box(&out);
        });
        let decode = TimedOperation::new(move || {
            black_box(C::decode(black_box(&bytes)).expect("the bytes should decode"));
        });
        Self { size, encode, decode }
    }
}

/// A format, with functions to decode a flat message through the codec (`guarded`) and through the
/// underlying library alone (`bare`).
#[derive(Clone, Copy)]
struct Format {
    name: &'static str,
    encode: fn(&Flat, &mut Vec<u8>),
    guarded: Decode,
    bare: Decode,
}

type Decode = fn(&[u8]) -> Option<Flat>;

impl Format {
    const fn new<C: Codec<Flat>>(name: &'static str, bare: Decode) -> Self {
        let encode = |flat: &Flat, out: &mut Vec<u8>| {
            C::encode(flat, out).expect("the message should encode")
        };
        Self { name, encode, guarded: |bytes| C::decode(bytes).ok(), bare }
    }

    fn decode_operation(self, decode: Decode) -> impl FnMut() {
        let mut bytes = Vec::new();
        (self.encode)(&flat(), &mut bytes);
        assert_eq!(decode(&bytes), Some(flat()));
        move || {
            black_box(decode(black_box(&bytes)));
        }
    }
}

/// The formats that decode through the guard. Each bare decoder checks for trailing bytes if its
/// library supports the check.
const FORMATS: [Format; 5] = [
    Format::new::<Bincode>("bincode", |bytes| {
        let config = bincode::config::standard();
        let (message, read) = bincode::serde::decode_from_slice(bytes, config).ok()?;
        (read == bytes.len()).then_some(message)
    }),
    Format::new::<Postcard>("postcard", |bytes| {
        let (message, rest) = postcard::take_from_bytes(bytes).ok()?;
        rest.is_empty().then_some(message)
    }),
    Format::new::<MessagePack>("messagepack", |bytes| rmp_serde::from_slice(bytes).ok()),
    Format::new::<Cbor>("cbor", |bytes| {
        let mut deserializer = minicbor_serde::Deserializer::new(bytes);
        let message = Flat::deserialize(&mut deserializer).ok()?;
        (deserializer.decoder().position() == bytes.len()).then_some(message)
    }),
    Format::new::<Json>("json", |bytes| serde_json::from_slice(bytes).ok()),
];

/// An interleaved comparison of a codec with its unguarded library.
struct GuardComparison {
    format: Format,
    guarded: TimedOperation<'static>,
    bare: TimedOperation<'static>,
}

impl GuardComparison {
    fn new(format: Format) -> Self {
        let guarded = TimedOperation::new(format.decode_operation(format.guarded));
        let bare = TimedOperation::new(format.decode_operation(format.bare));
        Self { format, guarded, bare }
    }

    fn run_batch(&mut self) {
        self.guarded.run_batch();
        self.bare.run_batch();
    }

    fn print(&self) {
        let pairs = self.guarded.nanos.iter().zip(&self.bare.nanos);
        let ratio = median(pairs.map(|(guarded, bare)| guarded / bare).collect());
        println!(" | {:.0} ns | {ratio:.2} |", self.guarded.median());
    }
}

/// Decodes a flat message `times` times and does nothing else, so that callgrind can count the
/// instructions.
fn decode_only(format: &str, mode: &str, times: u32) {
    let format = FORMATS
        .into_iter()
        .find(|known| known.name == format)
        .expect("the format should be one that uses the guard");
    let mut decode =
        format.decode_operation(if mode == "bare" { format.bare } else { format.guarded });
    for _ in 0..times {
        decode();
    }
}

fn order(lines: u32) -> Order {
    let line = |number| Line {
        sku: format!("tea-{number:04}-green-loose"),
        pieces: number % 300,
        price: f64::from(number) * 1.1,
    };
    Order {
        id: 1_234_567,
        customer: "Ada Lovelace, London".to_owned(),
        lines: (0..lines).map(line).collect(),
        total: 99.9,
    }
}

fn flat() -> Flat {
    Flat {
        id: 1_234_567,
        account: 70_000,
        kind: 3,
        amount: -5_000_000,
        rate: 0.25,
        is_open: true,
        name: "Ada Lovelace".to_owned(),
        place: (51.5, -0.1),
    }
}

/// The number of rounds for each format.
const ROUNDS: u32 = 201;

/// The number of rounds of guarded and bare decoding, higher because the ratio must be precise.
const COMPARISON_ROUNDS: u32 = 1001;
