//! Tests of reading one build's values with another build's types.

use std::collections::BTreeMap;
use std::fmt::Debug;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{
    Converted, Descriptor, Evolution, LocalTypes, Usage, add_layout_texts, fit_format, layout_hash,
    parse, remove_layout_texts, stored_format, without_layouts,
};
use crate::codec::{
    Bincode, Codec, CodecFault, CodecRegistry, DecodeError, RemoteMessage, decode_reply, encode,
    encode_stored,
};

/// A message type for any serde type. `OPTIONS` indexes [`EVOLUTIONS`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Message<T, const OPTIONS: usize>(T);

type Plain<T> = Message<T, 0>;
type Evolving<T> = Message<T, 1>;

const EVOLUTIONS: [Evolution; 5] = [
    Evolution::NONE,
    Evolution::NONE.evolve(),
    Evolution::NONE.ignore(&["lines.note", "b"]),
    Evolution::NONE.evolve().earlier("bincode:x.v1.M ~0000000000000000=struct(a:u32,b:u32)"),
    Evolution::NONE.earlier("struct(a:u32"),
];

impl<T, const OPTIONS: usize> RemoteMessage for Message<T, OPTIONS>
where
    T: Serialize + DeserializeOwned + Send + 'static,
{
    const MANIFEST: &'static str = "x.v1.M";
    type Codec = Bincode;
    const EVOLUTION: Evolution = EVOLUTIONS[OPTIONS];
}

macro_rules! structs {
    ($($name:ident { $($(#[$attribute:meta])* $field:ident: $type:ty),* })*) => {$(
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
        struct $name { $($(#[$attribute])* $field: $type),* }
    )*};
}

structs! {
    Ab { a: u32, b: u32 }
    Ba { b: u32, a: u32 }
    A { a: u32 }
    Ac { a: u32, #[serde(default)] c: u32 }
    Abc { a: u32, b: u32, #[serde(default)] c: u32 }
    Aliased { #[serde(alias = "b")] c: u32, a: u32 }
    Line { sku: String }
    NotedLine { note: String, sku: String }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Cart<L> {
    lines: Vec<L>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Old {
    Open,
    Paid(u32),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum New {
    Open,
    Held,
    Paid(u32),
}

/// A type that accepts no sample, so the later elements of its tuple are opaque.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String")]
struct Sku(String);

impl TryFrom<String> for Sku {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, &'static str> {
        text.starts_with("SKU").then_some(Self(text)).ok_or("invalid")
    }
}

fn convert<R: RemoteMessage>(
    usage: Usage,
    format: &str,
    bytes: &[u8],
) -> Result<Option<Converted>, DecodeError> {
    let registry = &CodecRegistry::from_tables(&[]).unwrap();
    R::ENTRY("");
    let plan = LocalTypes { registry, own: &[Descriptor::of::<R>()] }.plan(format, usage)?;
    plan.map(|conversion| conversion.apply(bytes)).transpose()
}

fn decode<R: RemoteMessage>(usage: Usage, format: &str, bytes: &[u8]) -> Result<R, DecodeError> {
    let converted = convert::<R>(usage, format, bytes)?;
    let wire_name = format.split(' ').next().unwrap();
    decode_reply(None, wire_name, converted.as_ref().map_or(bytes, |it| &it.bytes))
}

fn write<W: RemoteMessage>(value: &W) -> (String, Vec<u8>) {
    let mut bytes = Vec::new();
    encode(value, &mut bytes).unwrap();
    (const { Descriptor::of::<W>() }.format(), bytes)
}

fn read_for<R: RemoteMessage>(usage: Usage, value: impl RemoteMessage) -> Result<R, DecodeError> {
    let (format, bytes) = write(&value);
    decode(usage, &format, &bytes)
}

fn read<R: RemoteMessage>(value: impl RemoteMessage) -> Result<R, DecodeError> {
    read_for(Usage::Stored, value)
}

fn plain<T>(value: T) -> Plain<T> {
    Message(value)
}

fn evolving<T>(value: T) -> Evolving<T> {
    Message(value)
}

#[track_caller]
fn assert_refused(result: Result<impl Debug, DecodeError>, expected: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(expected), "{error}");
}

const AB: Ab = Ab { a: 1, b: 500 };

// These modules use the macro above.
mod forecasts;
mod gaps;
mod kept;
mod numbers;
mod options;
mod unmatched;

#[test]
fn moved_fields_and_variants_are_read_by_name() {
    assert_eq!(read(plain(vec![Some(AB)])), Ok(plain(vec![Some(Ba { a: 1, b: 500 })])));
    assert_eq!(read(plain(Old::Paid(7))), Ok(plain(New::Paid(7))));
    assert_eq!(read(plain(New::Paid(7))), Ok(plain(Old::Paid(7))));
    assert_refused(
        read::<Plain<Cart<Old>>>(plain(Cart { lines: vec![New::Held] })),
        "`lines.Held`",
    );
    let map = BTreeMap::from([("k".to_owned(), (Old::Paid(1), 'ü'))]);
    assert_eq!(
        read(plain(map)),
        Ok(plain(BTreeMap::from([("k".to_owned(), (New::Paid(1), 'ü'))])))
    );
}

#[test]
fn changes_that_plain_bincode_reads_need_no_conversion() {
    fn is_unchanged<R: RemoteMessage>(value: impl RemoteMessage) -> bool {
        let (format, bytes) = write(&value);
        convert::<R>(Usage::Stored, &format, &bytes).unwrap().is_none()
    }
    structs! { Grouped { group: Ab } Flipped { group: Ba } }
    assert!(is_unchanged::<Plain<(u64, u128)>>(plain(AB)), "a tuple of wider integers");
    assert!(is_unchanged::<Plain<Grouped>>(plain(AB)), "a new group");
    assert!(is_unchanged::<Plain<Vec<u8>>>(plain(String::new())));
    assert!(is_unchanged::<Plain<Vec<(u8, u8)>>>(plain(BTreeMap::<u8, u8>::new())));
    assert!(read::<Plain<Flipped>>(plain(AB)).is_err(), "fields have moved within a new group");
    // Such a change is also accepted next to a change that needs a conversion.
    assert_eq!(read(plain((AB, Old::Paid(1)))), Ok(plain(((1_u32, 500_u32), New::Paid(1)))));
}

#[test]
fn added_field_takes_its_default() {
    assert_eq!(read(plain(AB)), Ok(plain(Abc { a: 1, b: 500, c: 0 })));
    assert_refused(read::<Plain<Ab>>(plain(A { a: 1 })), "`b` is missing, and has no default");
}

#[test]
fn unknown_field_is_skipped_only_if_either_build_evolves() {
    assert_refused(read::<Plain<A>>(plain(AB)), "`b` is present but unknown");
    assert_eq!(read(evolving(AB)), Ok(plain(A { a: 1 })));
    assert_eq!(read(plain(AB)), Ok(evolving(A { a: 1 })));
}

#[test]
fn evolving_type_is_renamed_only_with_an_alias() {
    assert_refused(
        read::<Evolving<Ac>>(plain(AB)),
        "`b` is present but unknown, and `c` is missing",
    );
    assert_refused(read::<Plain<Ab>>(evolving(Ac { a: 1, c: 2 })), "and `b` is missing");
    assert_eq!(read(plain(AB)), Ok(evolving(Aliased { a: 1, c: 500 })));
    assert_eq!(read(evolving(Aliased { a: 1, c: 500 })), Ok(plain(AB)));
    assert_eq!(read(plain(AB)), Ok(Message::<_, 2>(Ac { a: 1, c: 0 })), "`b` is ignored");
    assert_refused(read::<Evolving<Ab>>(plain((1_u32, 2_u32))), "was written as a tuple of 2");
}

#[test]
fn numbers_are_converted_only_if_exact() {
    assert_eq!(read(plain(255_u8)), Ok(plain(255_i16)));
    assert_eq!(read(plain(200_u64)), Ok(plain(200_u8)));
    assert_eq!(read(plain(-3.0_f32)), Ok(plain(-3_i64)));
    assert_eq!(read(plain(1_u64 << 60)), Ok(plain((1_u64 << 60) as f32)));
    assert_eq!(read(plain(0_u8)), Ok(plain(0.0_f64)));
    assert_refused(read::<Plain<u8>>(plain(256_u64)), "does not fit into u8");
    assert_refused(read::<Plain<u32>>(plain(-1_i32)), "does not fit into u32");
    assert_refused(read::<Plain<i8>>(plain(200_u8)), "does not fit into i8");
    assert_refused(read::<Plain<f64>>(plain((1_u64 << 53) + 1)), "does not fit into f64");
    assert_refused(read::<Plain<f32>>(plain(0.1_f64)), "does not fit into f32");
    assert_refused(read::<Plain<u64>>(plain(0.5_f64)), "does not fit into u64");
    assert_refused(read::<Plain<u64>>(plain(f64::NAN)), "does not fit into u64");
    assert_refused(read::<Plain<u64>>(plain("7".to_owned())), "was written as str");
}

#[test]
fn catch_all_variant_takes_unknown_variants() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Lenient {
        Open,
        #[serde(other)]
        Other,
    }
    let written = || evolving(vec![New::Paid(300), New::Open]);
    assert_eq!(read(written()), Ok(plain(vec![Lenient::Other, Lenient::Open])));
    assert_refused(read_for::<Plain<Vec<Lenient>>>(Usage::State, written()), "`Paid` is a variant");
    // Without `evolve`, the result is that of plain bincode.
    assert_eq!(read_for(Usage::State, plain(New::Held)), Ok(plain(Lenient::Other)));
    assert_refused(read::<Plain<Lenient>>(plain(New::Paid(1))), "`Paid` is a variant");
}

#[test]
fn field_that_has_moved_to_another_struct_is_refused() {
    structs! { Flat { c: u32, inner: A } Nested { inner: Ac } }
    let flat = evolving(Flat { c: 9, inner: A { a: 1 } });
    assert_refused(read::<Plain<Nested>>(flat), "`c` is present but unknown, and is missing");
}

#[test]
fn unknown_field_of_a_key_is_refused() {
    #[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    struct Day {
        day: u8,
    }
    #[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    struct Hour {
        day: u8,
        hour: u8,
    }
    let by_hour = evolving(BTreeMap::from([(Hour { day: 1, hour: 2 }, 0_u8)]));
    assert_refused(read::<Plain<BTreeMap<Day, u8>>>(by_hour), "`hour` is present");
}

#[test]
fn opaque_part_refuses_only_the_values_that_contain_it() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Newer {
        Moved(Sku, u32),
        Open,
        Paid(u32),
    }
    let moved = || Newer::Moved(Sku("SKU1".into()), 2);
    assert_eq!(read(evolving(Old::Paid(7))), Ok(evolving(Newer::Paid(7))));
    assert_eq!(read(evolving(Newer::Paid(7))), Ok(evolving(Old::Paid(7))));
    assert_eq!(read(evolving((moved(), 1_u16))), Ok(evolving((moved(), 1_u32))));
    let converted = read::<Evolving<(Newer, u32)>>(evolving((moved(), 1_u8)));
    assert_refused(converted, "`Moved` cannot be converted");
}

#[test]
fn evolving_type_without_layout_is_refused() {
    #[derive(Debug, Serialize)]
    struct Unwraps(u32);

    impl<'de> Deserialize<'de> for Unwraps {
        fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            Ok(Self(u32::deserialize(deserializer).unwrap()))
        }
    }
    assert!(read::<Plain<Unwraps>>(plain(1_u32)).is_ok());
    assert_refused(read::<Plain<Unwraps>>(evolving(1_u32)), "has no layout");
    assert_refused(read_for::<Plain<u32>>(Usage::Message, evolving(Unwraps(1))), "has no layout");
    assert!(encode_stored(&evolving(Unwraps(1)), &mut Vec::new()).is_err());
}

#[test]
fn layout_that_does_not_fit_is_compared_by_its_hash() {
    let (format, bytes) = write(&plain(AB));
    let format = fit_format(&format, 0);
    assert_eq!(decode(Usage::Message, &format, &bytes), Ok(plain(AB)));
    assert_refused(decode::<Plain<Ba>>(Usage::Message, &format, &bytes), "did not fit");
}

#[test]
fn snapshot_with_other_fields_is_a_schema_mismatch() {
    let is_mismatch = |error| matches!(error, DecodeError::SchemaMismatch { .. });
    assert!(is_mismatch(read_for::<Evolving<Abc>>(Usage::Snapshot, plain(AB)).unwrap_err()));
    assert!(is_mismatch(read_for::<Evolving<A>>(Usage::Snapshot, plain(AB)).unwrap_err()));
    assert_eq!(read_for(Usage::Snapshot, plain(AB)), Ok(evolving(Ba { a: 1, b: 500 })));
}

#[test]
fn evolving_type_needs_earlier_for_value_without_layout() {
    let (name, bytes) = ("bincode:x.v1.M", write(&plain(AB)).1);
    assert_eq!(decode(Usage::State, name, &bytes), Ok(plain(AB)));
    assert_refused(decode::<Evolving<Ab>>(Usage::State, name, &bytes), "without a layout");
    assert_eq!(decode(Usage::Message, name, &bytes), Ok(evolving(AB)));
    assert_eq!(decode(Usage::State, name, &bytes), Ok(Message::<_, 3>(Ba { a: 1, b: 500 })));
    assert_refused(decode::<Message<Ab, 4>>(Usage::State, name, &bytes), "no valid layout");
    let other_hash = "bincode:x.v1.M ~0000000000000001";
    assert_refused(decode::<Message<Ba, 3>>(Usage::State, other_hash, &bytes), "without a layout");
}

#[test]
fn parts_of_composites_are_converted() {
    let written = vec![Ok(Some(plain(AB))), Err("no".to_owned()), Ok(None)];
    let expected = vec![Ok(Some(plain(Ba { a: 1, b: 500 }))), Err("no".to_owned()), Ok(None)];
    assert_eq!(read(written), Ok(expected));
}

#[test]
fn bincode_parts_of_framed_composite_are_converted() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Text(String);
    struct Utf8;

    impl Codec<Text> for Utf8 {
        const NAME: &'static str = "utf8";

        fn encode(text: &Text, out: &mut Vec<u8>) -> Result<(), CodecFault> {
            out.extend_from_slice(text.0.as_bytes());
            Ok(())
        }

        fn decode(bytes: &[u8]) -> Result<Text, CodecFault> {
            String::from_utf8(bytes.to_vec()).map(Text).map_err(CodecFault::decode)
        }
    }
    impl RemoteMessage for Text {
        const MANIFEST: &'static str = "x.v1.Text";
        type Codec = Utf8;
    }
    fn list<T>(part: T) -> Vec<Result<Option<Plain<T>>, Text>> {
        vec![Ok(Some(plain(part))), Err(Text("no".into())), Ok(None)]
    }
    let mut bytes = Vec::new();
    let codec = encode_stored(&list(AB), &mut bytes).unwrap();
    let format =
        stored_format::<Vec<Result<Option<Plain<Ab>>, Text>>>().replacen("bincode", codec, 1);
    assert!(format.starts_with("parts:"), "{format}");
    assert_eq!(decode(Usage::Stored, &format, &bytes), Ok(list(Ba { a: 1, b: 500 })));
}

#[test]
fn hostile_layouts_fail_within_the_limits() {
    let with = |layout: &str, bytes: &[u8]| {
        let format = format!("bincode:x.v1.M ~0000000000000000={layout} !evolve");
        convert::<Plain<A>>(Usage::Message, &format, bytes).map(drop)
    };
    let many = [1, 253, 255, 255, 255, 255, 255, 255, 255, 255];
    assert_refused(with("struct(a:u32,b:seq(unit))", &many), "too many");
    assert_refused(with("struct(a:u32,b:tuple(#1,#1))", &[1]), "nested more than");
    let doubling: String = (1..60).map(|n| format!(",f{n}:tuple(#{n},#{n})")).collect();
    assert_refused(with(&format!("struct(a:u32,f:tuple(){doubling})"), &[1]), "too");
    assert_refused(with("struct(b:u8,a:u32)", &[1, 2, 3]), "1 bytes follow");
    assert_refused(with("struct(b:str,a:u32)", &[9]), "does not match its writer's layout");
    assert_refused(with("struct(", &[]), "not valid");
}

#[test]
fn stored_variant_after_skipped_variant_is_refused() {
    #[derive(Serialize, Deserialize)]
    enum Phase {
        Open,
        #[serde(skip)]
        _Draft,
        Paid,
    }
    let mut out = Vec::new();
    assert!(encode_stored(&plain(Phase::Open), &mut out).is_ok());
    for error in [
        encode_stored(&plain((1, Phase::Paid)), &mut out).unwrap_err(),
        encode_stored(&vec![plain(Phase::Paid)], &mut out).unwrap_err(),
    ] {
        assert!(error.to_string().contains("`Phase::Paid` would be read as another"), "{error}");
    }
    assert_eq!(out, [0]);
}

#[test]
fn words_are_stable_and_separable() {
    let hash = layout_hash("struct(a:u32)");
    let format = stored_format::<Evolving<A>>();
    assert_eq!(format, format!("bincode:x.v1.M ~{hash:016x}=struct(a:u32) !evolve"));
    let stored = remove_layout_texts(&format, |_, _| true);
    assert_eq!(stored, format!("bincode:x.v1.M ~{hash:016x} !evolve"));
    assert_eq!(add_layout_texts(&stored, |_| Some("struct(a:u32)")), format);

    let composite = format!("bincode:list b:x 00000000000000ff !evolve ?later {format} @k=a:b");
    let types: Vec<_> =
        parse(&composite).map(|it| (it.manifest, it.schema, it.is_marked)).collect();
    assert_eq!(types, [("list", None, false), ("x", Some(255), true), ("x.v1.M", None, true)]);
    assert_eq!(without_layouts(&composite), "bincode:list b:x 00000000000000ff");
}

#[test]
fn long_list_gains_fields() {
    structs! {
        Wide { a: u32, b: Option<String>, c: Option<String>, d: Option<String>, e: Option<String> }
    }
    let read = read::<Evolving<Vec<Wide>>>(plain(vec![A { a: 1 }; 200_000]));
    assert_eq!(read.map(|list| list.0.len()), Ok(200_000));
}

#[test]
fn replaced_variant_is_no_rename_if_other_variants_have_moved() {
    #[derive(Debug, Serialize, Deserialize)]
    enum Shuffled {
        Paid(u32),
        Shipped,
        Open,
    }
    assert_refused(read::<Plain<Shuffled>>(plain(New::Held)), "`Held` is a variant");
}
