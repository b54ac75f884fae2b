//! Tests of the checked writer, through the functions that links and stores call.

use std::collections::{HashMap, HashSet};
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, SystemTime};

use serde::de::DeserializeOwned;
use serde::ser::SerializeSeq;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::codec::format::Descriptor;
use crate::codec::format::Evolution;
use crate::codec::{
    Bincode, Codec, CodecError, CodecFault, Encoding, RemoteMessage, encode, encode_checked,
    encode_stored, name_unreadable_field,
};

/// A message type for any serde type. All these types share a slot in the cache of verdicts.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
struct Message<T>(T);

trait Data: Serialize + DeserializeOwned + PartialEq + Debug + Send + 'static {}

impl<T: Serialize + DeserializeOwned + PartialEq + Debug + Send + 'static> Data for T {}

impl<T: Data> RemoteMessage for Message<T> {
    const MANIFEST: &'static str = "x.v1.M";
    type Codec = Bincode;
    const EVOLUTION: Evolution = Evolution::NONE.by_position();
}

macro_rules! types {
    ($($item:item)*) => { $(#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)] $item)* };
}

types! {
    enum Command { Open, #[serde(skip)] _Tick, Deposit(i64), Withdraw(i64) }
    struct Order {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        coupon: Option<String>,
        items: Vec<(String, bool)>,
    }
    struct Tolerant {
        sets: HashMap<u8, HashSet<u8>>,
        #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "or_none")]
        note: Option<u8>,
    }
    struct Extensible { id: u8, extra: Option<serde_json::Value> }
}

fn or_none<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u8>, D::Error> {
    Ok(Option::deserialize(deserializer).unwrap_or(None))
}

/// Encodes a message for a link twice, because the first message decides how the next is written.
fn sent<M: RemoteMessage>(
    encoding: &'static Encoding<M>,
    message: &M,
) -> Result<Vec<u8>, CodecError> {
    let [first, second] = [(); 2].map(|()| {
        let mut out = Vec::new();
        encoding.encode_sent(message, &mut out).map(|()| out)
    });
    assert_eq!(first, second);
    first
}

fn stored<M: RemoteMessage>(message: &M) -> Result<Vec<u8>, CodecError> {
    let mut out = Vec::new();
    encode_stored(message, &mut out).map(|_| out)
}

#[track_caller]
fn assert_written<M: RemoteMessage + PartialEq + Debug>(message: &M) {
    let mut bytes = Vec::new();
    encode(message, &mut bytes).unwrap();
    assert_eq!(sent(&M::ENCODINGS[0][0], message).unwrap(), bytes);
    assert_eq!(stored(message).unwrap(), bytes);
    assert_eq!(&M::Codec::decode(&bytes).unwrap(), message);
}

#[track_caller]
fn assert_names(written: Result<Vec<u8>, CodecError>, path: &str) {
    let error = written.unwrap_err();
    assert!(matches!(error.fault(), CodecFault::Encode(text) if text.contains(path)), "{error}");
    assert!(!error.to_string().contains("tea"), "{error}");
}

#[track_caller]
fn assert_refused<M: RemoteMessage>(message: &M, path: &str) {
    assert_names(sent(&M::ENCODINGS[0][0], message), path);
    assert_names(stored(message), path);
}

fn passes_samples<T: Data>() -> bool {
    const { Descriptor::of::<Message<T>>() }.traced().unwrap().passes_samples()
}

#[test]
fn only_variants_after_a_skipped_variant_are_refused() {
    assert_written(&Message(Command::Open));
    assert_refused(&Message(Command::Deposit(5)), "`Command::Deposit`");
    assert_refused(&Message(Command::Withdraw(5)), "`Command::Withdraw`");
    assert_written(&vec![Some(Message(Command::Open)), None]);
    assert_refused(&Ok::<_, String>(vec![Message(Command::Deposit(5))]), "`Command::Deposit`");
}

#[test]
fn enums_with_one_name_are_told_apart() {
    mod payment {
        use super::{Deserialize, Serialize};
        types! { pub(super) enum Status { Open, Held, Paid } }
    }
    types! {
        enum Status { Open, #[serde(skip)] _Draft, Paid, Refunded }
        struct Both { payment: payment::Status, order: Status }
    }
    assert_written(&Message(Both { payment: payment::Status::Paid, order: Status::Open }));
    assert_refused(
        &Message(Both { payment: payment::Status::Paid, order: Status::Paid }),
        "`order`",
    );
}

#[test]
fn omitted_field_is_refused_although_samples_pass() {
    types! { enum Event { Placed { order: Order } } }
    let order = |coupon| Order { coupon, items: vec![("tea".into(), false)] };
    assert!(passes_samples::<Event>());
    assert_written(&Message(Event::Placed { order: order(Some("spring".into())) }));
    assert_refused(&Message(Event::Placed { order: order(None) }), "`Placed.order.coupon`");
    assert_refused(&vec![Message(order(None))], "`coupon`");
}

#[test]
fn one_sided_attributes_are_refused_if_they_change_the_value() {
    fn signed<S: Serializer>(cents: &u32, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_i64((*cents).into())
    }
    types! {
        struct Unpaired { #[serde(serialize_with = "signed")] cents: u32 }
        struct OneWay {
            #[serde(skip_deserializing)] total: u32,
            #[serde(skip_serializing)] discount: u32,
        }
    }
    assert_written(&Message(Unpaired { cents: 0 }));
    assert_refused(&Message(Unpaired { cents: 100 }), "`cents`");
    assert_written(&Message(OneWay { total: 0, discount: 0 }));
    assert_refused(&Message(OneWay { total: 90, discount: 0 }), "`total`");
}

#[test]
fn harmless_wider_integer_is_not_blamed() {
    types! {
        #[serde(from = "u32")] struct Cents(u64);
        struct OneWay {
            cents: Cents,
            #[serde(skip_deserializing)] total: u32,
            #[serde(skip_serializing)] discount: u32,
        }
    }
    impl From<u32> for Cents {
        fn from(cents: u32) -> Self {
            Self(cents.into())
        }
    }
    assert_written(&Message(Cents(7)));
    assert_refused(&Message(OneWay { cents: Cents(7), total: 90, discount: 0 }), "`total`");
}

#[test]
fn names_that_differ_only_when_written_are_accepted() {
    types! {
        #[serde(rename_all(serialize = "SCREAMING-KEBAB-CASE"))]
        enum Cased { #[serde(rename_all(serialize = "camelCase"))] PaidOut { in_cents: u8 } }
        struct Renamed { #[serde(rename(serialize = "amount"))] cents: u8 }
    }
    assert!(passes_samples::<Cased>());
    assert_written(&Message(Cased::PaidOut { in_cents: 5 }));
    assert_written(&vec![Message(Renamed { cents: 5 }), Message(Renamed { cents: 6 })]);
}

#[test]
fn other_name_does_not_refuse_a_field_that_is_written_differently_each_time() {
    use std::sync::atomic::{AtomicU32, Ordering};
    fn salted<S: Serializer>(_: &u32, serializer: S) -> Result<S::Ok, S::Error> {
        static SALT: AtomicU32 = AtomicU32::new(0);
        serializer.serialize_u32(SALT.fetch_add(1, Ordering::Relaxed))
    }
    types! {
        struct Renamed {
            #[serde(rename(serialize = "amount"))] cents: u8,
            #[serde(serialize_with = "salted")] secret: u32,
        }
        struct OneWay {
            #[serde(skip_deserializing)] total: u32,
            #[serde(skip_serializing)] discount: u32,
            #[serde(serialize_with = "salted")] secret: u32,
        }
    }
    stored(&Message(Renamed { cents: 5, secret: 0 })).unwrap();
    assert_names(stored(&Message(OneWay { total: 90, discount: 0, secret: 0 })), "`total`");
}

#[test]
fn tolerated_omission_is_accepted_at_the_end_of_the_input() {
    let sets = || (0..20).map(|key| (key, (0..20).collect())).collect();
    let tolerant = |note| Message(Tolerant { sets: sets(), note });
    assert_written(&tolerant(None));
    assert_written(&vec![tolerant(Some(1)), tolerant(None)]);
    assert_refused(&vec![Some(tolerant(None)), None], "`note`");
}

#[test]
fn field_that_bincode_cannot_read_is_named() {
    assert_written(&Message(Extensible { id: 1, extra: None }));
    let message = Message(Extensible { id: 1, extra: Some("tea".into()) });
    assert_names(sent(&Message::ENCODINGS[0][0], &message), "`extra`");

    // A store decides itself whether it keeps such a value.
    let bytes = stored(&message).unwrap();
    let fault = <Bincode as Codec<Message<Extensible>>>::decode(&bytes).unwrap_err();
    let error = Descriptor::of::<Message<Extensible>>().error(fault);
    let error = name_unreadable_field(error, &message);
    assert!(error.to_string().contains("`extra`"), "{error}");
}

#[test]
fn omitted_field_is_named_if_bytes_remain_after_the_decoded_value() {
    types! { struct Noted { order: Order, totals: Vec<u8> } }
    let order = Order { coupon: None, items: Vec::new() };
    let message = Message(Noted { order, totals: vec![7] });
    let error = Descriptor::of::<Message<Noted>>().error(CodecFault::Trailing { extra: 1 });
    let error = name_unreadable_field(error, &message);
    assert!(error.to_string().contains("`order.coupon`"), "{error}");
}

#[test]
fn writer_and_reader_have_the_same_depth_limit() {
    types! {
        enum Tree {
            Leaf,
            Newtype(Box<Wrapper>),
            Tuple(u8, Vec<Tree>),
            Struct { next: HashMap<u8, (Option<Tree>,)> },
        }
        struct Wrapper(Tree);
    }
    let steps: [fn(Tree) -> Tree; 3] = [
        |tree| Tree::Newtype(Box::new(Wrapper(tree))),
        |tree| Tree::Tuple(1, vec![tree]),
        |tree| Tree::Struct { next: [(1, (Some(tree),))].into() },
    ];
    for step in steps {
        let mut message = Message(Tree::Leaf);
        for _ in 0..70 {
            message = Message(step(message.0));
            let mut bytes = Vec::new();
            encode(&message, &mut bytes).unwrap();
            let read = <Bincode as Codec<Tree>>::decode(&bytes).err();
            for written in [sent(&Message::ENCODINGS[0][0], &message), stored(&message)] {
                assert_eq!(written.err().map(|error| error.fault), read);
            }
        }
        assert_eq!(stored(&message).unwrap_err().fault, CodecFault::TooDeep { limit: 128 });
    }
}

#[test]
fn older_versions_and_framed_parts_are_checked() {
    types! { struct Current(i64); struct Text(String); }
    impl From<&Current> for Command {
        fn from(current: &Current) -> Self {
            Self::Deposit(current.0)
        }
    }
    impl RemoteMessage for Current {
        const MANIFEST: &'static str = "x.v2.Command";
        type Codec = Bincode;
        const ENCODINGS: &'static [&'static [Encoding<Self>]] = &[
            &[Encoding::new::<Bincode>(Self::MANIFEST, None)],
            &[Encoding::older::<Command, Bincode>("x.v1.Command")],
        ];
    }
    struct Utf8;
    impl Codec<Text> for Utf8 {
        const NAME: &'static str = "utf8";
        fn encode(text: &Text, out: &mut Vec<u8>) -> Result<(), CodecFault> {
            out.extend(text.0.bytes());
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
    assert_written(&Current(5));
    let older = &Current::ENCODINGS[1][0];
    assert_names(sent(older, &Current(5)), "Deposit");
    assert_names(encode_checked(older, &Current(5), &mut Vec::new()).map(|()| vec![]), "Deposit");
    assert_names(sent(&Vec::ENCODINGS[1][0], &vec![Current(5)]), "Deposit");

    let mixed = Ok::<_, Text>(Message(Command::Deposit(5)));
    assert_refused(&mixed, "Deposit");
    assert_names(sent(&Result::ENCODINGS[0][1], &mixed), "Deposit");
}

#[test]
fn samples_pass_only_for_types_that_need_no_check() {
    types! {
        enum Kind { Unit, Newtype(IpAddr), Tuple(u8, char), Struct { at: SystemTime } }
        struct Ordinary {
            kinds: HashMap<String, Vec<Option<Kind>>>,
            numbers: (bool, i8, u128, f32, f64, [u16; 3], ()),
            outcome: Result<Duration, std::ffi::CString>,
            #[serde(skip)] cache: u8,
        }
        enum Outer { Fine(Kind), Nested(Result<u8, Command>) }
        struct Chain { next: Option<Box<Chain>> }
    }
    assert!(passes_samples::<Ordinary>());
    assert!(!passes_samples::<Outer>());
    assert!(!passes_samples::<Chain>());
    assert!(!passes_samples::<Extensible>());
}

#[test]
fn omitted_element_of_a_tuple_is_refused() {
    types! {
        struct Pair(#[serde(skip_serializing_if = "Option::is_none")] Option<String>, Vec<(String, bool)>);
        enum Event { Closed, Counted(u8, #[serde(skip_serializing_if = "is_zero")] u32, u8) }
    }
    fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
        *number == T::default()
    }
    let pair = |coupon| Message(vec![Pair(coupon, vec![("tea".into(), false)])]);
    assert_written(&pair(Some("spring".into())));
    assert_refused(&pair(None), "the value");
    assert_names(sent(&Message::ENCODINGS[0][0], &Message(Event::Counted(1, 0, 2))), "`Counted`");
}

#[test]
fn opaque_part_does_not_refuse_a_field_that_is_written_differently_each_time() {
    fn salted<S: Serializer>(secret: &u8, serializer: S) -> Result<S::Ok, S::Error> {
        static SALT: AtomicU8 = AtomicU8::new(0);
        let salt = SALT.fetch_add(1, Ordering::Relaxed);
        (salt, secret ^ salt).serialize(serializer)
    }
    fn unsalted<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u8, D::Error> {
        <(u8, u8)>::deserialize(deserializer).map(|(salt, secret)| secret ^ salt)
    }
    fn sku<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
        let text = Some(String::deserialize(deserializer)?).filter(|it| it.starts_with("SKU"));
        text.ok_or_else(|| serde::de::Error::custom("invalid"))
    }
    types! {
        struct Line(#[serde(deserialize_with = "sku")] String, Command);
        struct Account {
            #[serde(serialize_with = "salted", deserialize_with = "unsalted")] secret: u8,
            line: Line,
        }
    }
    let account = |command| Message(Account { secret: 7, line: Line("SKU1".into(), command) });
    let message = account(Command::Open);
    for written in [stored(&message), sent_once(&message)] {
        assert_eq!(Bincode::decode(&written.unwrap()), Ok(account(Command::Open)));
    }
    assert_refused(&account(Command::Deposit(5)), "`line`");
}

fn sent_once<M: RemoteMessage>(message: &M) -> Result<Vec<u8>, CodecError> {
    let mut out = Vec::new();
    M::ENCODINGS[0][0].encode_sent(message, &mut out).map(|()| out)
}

#[test]
fn list_with_another_length_than_announced_is_refused() {
    fn without_zeros<S: Serializer>(list: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        let mut elements = serializer.serialize_seq(Some(list.len()))?;
        list.iter().filter(|it| **it > 0).try_for_each(|it| elements.serialize_element(it))?;
        elements.end()
    }
    types! { struct Lists { #[serde(serialize_with = "without_zeros")] a: Vec<u8>, b: Vec<u8> } }
    assert_names(stored(&Message(Lists { a: vec![0], b: vec![0] })), "`a`");
}
