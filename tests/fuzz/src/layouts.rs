//! Fuzz target for formats, and for the conversion of a value from its writer's layout.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tellwire::codec::format::{
    Converted, Descriptor, Evolution, KeptFields, LocalTypes, Usage, add_layout_texts, parse,
    remove_layout_texts, without_layouts,
};
use tellwire::codec::{
    Bincode, Codec, CodecFault, CodecRegistry, DecodeError, RemoteMessage, encode, stored_format,
};

use super::{Verdict, check_display};

/// Reads a value into one of several types, for each usage.
///
/// The first byte selects the type. The format follows up to a line feed, and the remaining bytes
/// are the payload. The input is accepted if any usage reads the value.
pub fn layouts(bytes: &[u8]) -> Verdict {
    let Some((reader, rest)) = bytes.split_first() else { return Verdict::Refused };
    let mut pieces = rest.splitn(2, |byte| *byte == b'\n');
    let Some(Ok(format)) = pieces.next().map(std::str::from_utf8) else { return Verdict::Refused };
    let payload = pieces.next().unwrap_or_default();
    check_words(format);
    let read = READERS[usize::from(*reader) % READERS.len()];
    let accepted = USAGES.into_iter().filter(|usage| read(*usage, format, payload)).count();
    if accepted > 0 { Verdict::Accepted } else { Verdict::Refused }
}

/// Returns a valid input for each reader, from a build with other types.
pub(super) fn seeds() -> Vec<Vec<u8>> {
    use writer::{order, tree};
    let orders = vec![Ok(Some(Evolving(order()))), Err("no".to_owned()), Ok(None)];
    let statuses = BTreeMap::from([(7_u8, Some(writer::Status::Held('茶'))), (9, None)]);
    let undescribed = [b"\x03bincode:fuzz.v1.Value\n\x05\x01a".to_vec()];
    let described = [
        seed(0, &Evolving(order())),
        seed(1, &Plain(order())),
        seed(2, &Plain(tree())),
        seed(3, &Evolving(writer::Line { note: vec![()], count: 2, sku: "a".to_owned() })),
        seed(4, &Evolving(statuses)),
        seed(5, &orders),
        seed(6, &Some(Plain(tree()))),
    ];
    described.into_iter().chain(undescribed).collect()
}

fn seed<W: RemoteMessage>(reader: u8, value: &W) -> Vec<u8> {
    let mut input = [&[reader], stored_format::<W>().as_bytes(), b"\n"].concat();
    encode(value, &mut input).expect("the value is encodable");
    input
}

/// Asserts that a format survives the ways in which stores and links shorten it.
fn check_words(format: &str) {
    let mut texts = BTreeMap::new();
    let stored = remove_layout_texts(format, |hash, text| {
        texts.entry(hash).or_insert_with(|| text.to_owned()) == text
    });
    let restored = add_layout_texts(&stored, |hash| texts.get(&hash));
    assert_eq!(parse(&restored).count(), parse(format).count(), "{restored}");
    for (before, after) in parse(format).zip(parse(&restored)) {
        assert_eq!((before.layout_hash, before.is_marked), (after.layout_hash, after.is_marked));
        assert!(before.layout_text.is_none_or(|text| after.layout_text == Some(text)));
    }
    let released = without_layouts(format);
    assert!(parse(&released).all(|it| it.layout_hash.is_none() && !it.is_marked), "{released}");
}

/// Reads a value as the library does, and returns whether the value was accepted.
fn read<R: RemoteMessage>(usage: Usage, format: &str, payload: &[u8]) -> bool {
    let converted = match convert::<R>(usage, format, payload) {
        Ok(Some(converted)) => converted,
        Ok(None) => return R::Codec::decode(payload).is_ok(),
        Err(error) => {
            check_display(&error);
            return false;
        }
    };
    // A conversion copies the unchanged parts of a composite without checking them, and another
    // wire name may describe another composite.
    let is_whole = parse(format).next().is_some_and(|it| it.manifest == MANIFEST);
    let value = match R::Codec::decode(&converted.bytes) {
        Ok(value) => value,
        Err(fault) => {
            let is_checked = is_whole && R::MANIFEST == MANIFEST;
            assert!(!is_checked || is_limit(&fault), "{fault:?}: {:x?}", converted.bytes);
            return false;
        }
    };
    if let Some(kept) = converted.kept {
        assert_eq!(usage, Usage::State, "only a state keeps fields");
        check_kept(&value, &kept);
    }
    true
}

/// Commits a state with its kept fields, and asserts that the next read finds both unchanged.
fn check_kept<R: RemoteMessage>(state: &R, kept: &KeptFields) {
    let mut own = Vec::new();
    encode(state, &mut own).expect("a decoded state can be encoded");
    let committed = kept.add_to(&own).expect("the kept fields have a place");
    match convert::<R>(Usage::State, &kept.format, &committed) {
        Ok(Some(again)) => assert_eq!((again.bytes, again.kept.as_ref()), (own, Some(kept))),
        other => panic!("{other:?} for {kept:?}"),
    }
}

fn convert<R: RemoteMessage>(
    usage: Usage,
    format: &str,
    payload: &[u8],
) -> Result<Option<Converted>, DecodeError> {
    // A composite publishes its shapes when its entry is requested.
    R::ENTRY("");
    let plan = REGISTRY.with(|registry| {
        LocalTypes { registry, own: &[Descriptor::of::<R>()] }.plan(format, usage)
    })?;
    plan.map(|conversion| conversion.apply(payload)).transpose()
}

/// The limits depend on the length and depth of the encoding, which a conversion changes.
fn is_limit(fault: &CodecFault) -> bool {
    matches!(
        fault,
        CodecFault::TooDeep { .. }
            | CodecFault::TooManyElements { .. }
            | CodecFault::TooMuchMemory { .. }
    )
}

/// Declares wrappers that make any type a message, each with the options of a registration.
macro_rules! messages {
    ($($name:ident = $evolution:expr;)*) => {$(
        #[derive(Serialize, Deserialize)]
        struct $name<T>(T);

        impl<T: Serialize + DeserializeOwned + Send + 'static> RemoteMessage for $name<T> {
            const MANIFEST: &'static str = MANIFEST;
            type Codec = Bincode;
            const EVOLUTION: Evolution = $evolution;
        }
    )*};
}

messages! {
    Plain = Evolution::NONE;
    Evolving = Evolution::NONE.evolve();
    Ignoring = Evolution::NONE.ignore(&["coupon", "lines.note"]);
    WithEarlier = Evolution::NONE.evolve().earlier("struct(count:u8,sku:str)");
}

#[derive(Serialize, Deserialize)]
struct Order {
    id: u64,
    #[serde(alias = "state")]
    status: Status,
    #[serde(default)]
    lines: Vec<Line>,
    #[serde(default)]
    prices: BTreeMap<String, (f64, i128)>,
    #[serde(default)]
    parts: Vec<Order>,
}

#[derive(Serialize, Deserialize)]
struct Line {
    sku: String,
    #[serde(default)]
    count: u16,
}

#[derive(Serialize, Deserialize)]
enum Status {
    Open,
    #[serde(alias = "Settled")]
    Paid(u32, bool),
    Shipped {
        #[serde(default)]
        weight: f32,
        to: Option<String>,
    },
    #[serde(other)]
    Other,
}

#[derive(Serialize, Deserialize)]
enum Tree {
    Leaf(i16),
    Pair(Box<Tree>, Box<Tree>),
    Named(BTreeMap<char, Tree>),
    Units(Vec<()>),
}

/// The types of another build.
mod writer {
    use super::{BTreeMap, Deserialize, Serialize};

    #[derive(Serialize, Deserialize)]
    pub(super) struct Order {
        coupon: Option<String>,
        state: Status,
        prices: BTreeMap<String, (f32, i8)>,
        id: u32,
        lines: Vec<Line>,
        parts: Vec<Part>,
        history: Vec<Tree>,
    }

    #[derive(Serialize, Deserialize)]
    struct Part {
        status: Status,
        id: u8,
    }

    #[derive(Serialize, Deserialize)]
    pub(super) struct Line {
        pub(super) note: Vec<()>,
        pub(super) count: u64,
        pub(super) sku: String,
    }

    #[derive(Serialize, Deserialize)]
    pub(super) enum Status {
        Held(char),
        Shipped { to: Option<String> },
        Settled(u8, bool),
        Open,
    }

    #[derive(Serialize, Deserialize)]
    pub(super) enum Tree {
        Units(Vec<()>),
        Named(BTreeMap<char, Tree>),
        Leaf(i64),
        Pair(Box<Tree>, Box<Tree>),
    }

    pub(super) fn order() -> Order {
        let shipped = Status::Shipped { to: Some("té".to_owned()) };
        Order {
            coupon: Some("half".to_owned()),
            state: Status::Settled(200, true),
            prices: [("a".to_owned(), (0.5, -3))].into(),
            id: 70_000,
            lines: Vec::new(),
            parts: vec![Part { status: shipped, id: 1 }, Part { status: Status::Open, id: 2 }],
            history: vec![tree()],
        }
    }

    pub(super) fn tree() -> Tree {
        let named = Tree::Named([('ü', Tree::Units(vec![(); 3]))].into());
        Tree::Pair(Box::new(Tree::Leaf(-300)), Box::new(named))
    }
}

thread_local! {
    static REGISTRY: CodecRegistry = CodecRegistry::from_tables(&[]).expect("no entries");
}

type Reader = fn(Usage, &str, &[u8]) -> bool;

const READERS: [Reader; 7] = [
    read::<Plain<Order>>,
    read::<Ignoring<Order>>,
    read::<Plain<Tree>>,
    read::<WithEarlier<Line>>,
    read::<Plain<BTreeMap<u64, Option<Status>>>>,
    read::<Vec<Result<Option<Evolving<Order>>, String>>>,
    read::<Option<Evolving<Tree>>>,
];
const USAGES: [Usage; 5] =
    [Usage::Message, Usage::Stored, Usage::Shared, Usage::State, Usage::Snapshot];
/// The manifest of all readers and writers, none of which is registered.
const MANIFEST: &str = "fuzz.v1.Value";
