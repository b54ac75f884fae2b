//! In the self-describing codecs, an integer arrives exactly or is refused, and a float never
//! becomes infinite or null.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use proptest::prelude::*;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tellwire::codec::{Codec, CodecFault};
use tellwire_cbor::Cbor;
use tellwire_json::Json;
use tellwire_messagepack::MessagePack;

trait Message: Serialize + DeserializeOwned {}

impl<M: Serialize + DeserializeOwned> Message for M {}

/// serde buffers the content of a tagged enum before it knows the types of the fields.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged<T> {
    Only { value: T },
}

/// A value in every kind of container.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Nested<T> {
    Fields { map: BTreeMap<u8, Vec<Element<T>>> },
}

type Element<T> = (Option<Result<T, ()>>,);

fn tagged<T>(value: T) -> Tagged<T> {
    Tagged::Only { value }
}

fn nested<T>(value: T) -> Nested<T> {
    Nested::Fields { map: [(1, vec![(Some(Ok(value)),)])].into() }
}

fn convert<C: Codec<S> + Codec<M>, S, M>(sent: &S) -> Result<M, CodecFault> {
    let mut bytes = Vec::new();
    C::encode(sent, &mut bytes)?;
    C::decode(&bytes)
}

/// Returns what arrives in JSON, MessagePack and CBOR.
fn arrivals<S: Message, M: Message>(sent: &S) -> [Option<M>; 3] {
    [convert::<Json, _, _>(sent), convert::<MessagePack, _, _>(sent), convert::<Cbor, _, _>(sent)]
        .map(Result::ok)
}

/// Checks a value on its own and inside containers.
#[track_caller]
fn assert_arrives<S: Message + Clone, M>(sent: S, expected: Option<M>)
where
    M: Message + Clone + PartialEq + std::fmt::Debug,
{
    assert_eq!(arrivals(&sent).to_vec(), vec![expected.clone(); 3]);
    assert_eq!(arrivals(&nested(sent)).to_vec(), vec![expected.map(nested); 3]);
}

proptest! {
    #[test]
    fn integer_arrives_exactly_if_it_fits(number: i64, shift in 0..64) {
        let number = number >> shift;
        assert_arrives(number, u8::try_from(number).ok());
        assert_arrives(number, i32::try_from(number).ok());
        assert_arrives(number, u64::try_from(number).ok());
        assert_arrives(number, u128::try_from(number).ok());
        assert_arrives(number, Some(i128::from(number)));
    }

    #[test]
    fn wide_integer_arrives_exactly(unsigned: u128, signed: i128) {
        assert_arrives(unsigned, Some(unsigned));
        assert_arrives(signed, Some(signed));
        let keys = BTreeMap::from([(unsigned, ())]);
        assert_arrives(keys.clone(), Some(keys));
    }

    #[test]
    fn whole_float_is_read_as_an_integer(number: i64, shift in 11..64) {
        let number = number >> shift;
        let float = number as f64;
        assert_arrives(float, Some(number));
        assert_arrives(float, u16::try_from(number).ok());
        assert_arrives(float, u128::try_from(number).ok());
        assert_arrives(tagged(float), Some(tagged(number)));
        assert_arrives(float / 1024.0 + 0.000_7, None::<i64>);
    }

    #[test]
    fn float_is_rounded_to_f32_or_refused(fraction in -1.0..1.0_f64, exponent in 30..45) {
        let number = fraction * 10_f64.powi(exponent);
        let expected = number.to_string().parse().ok().filter(|it: &f32| it.is_finite());
        assert_arrives(number, expected);
        assert_arrives(tagged(number), expected.map(tagged));
        assert_arrives(tagged(number), Some(tagged(number)));
    }
}

#[test]
fn float_that_may_be_a_rounded_integer_is_refused() {
    assert_arrives(2_f64.powi(53), None::<u64>);
    assert_arrives(2_f64.powi(53), None::<u128>);
    assert_arrives(tagged(2_f64.powi(53)), None::<Tagged<u64>>);
}

#[test]
fn whole_float_stays_a_float_in_a_dynamic_value() {
    assert_arrives(json!([3.0, 1e300]), Some(json!([3.0, 1e300])));
}

#[test]
fn infinite_single_arrives_next_to_a_large_double() {
    let sent = tagged((f32::INFINITY, 1e300));
    assert_eq!(arrivals(&sent), [None, Some(sent), Some(sent)]);
}

#[test]
fn json_refuses_floats_that_are_not_finite() {
    for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
        let fault = Json::encode(&nested(Some(number)), &mut Vec::new());
        assert!(matches!(fault, Err(CodecFault::Encode(_))), "{fault:?}");
    }
    assert!(Json::encode(&tagged(f32::NAN), &mut Vec::new()).is_err());
    assert_arrives((None::<f64>, 0.5), Some((None::<f64>, 0.5)));
}

#[test]
fn json_refuses_an_integer_that_a_dynamic_value_would_round() {
    let read = |text: &str| <Json as Codec<Value>>::decode(text.as_bytes()).ok();
    assert_eq!(read(r#"["\"", 113427455640312821154458477323922737485]"#), None);
    assert_eq!(read("-9223372036854775809"), None);
    // JavaScript prints floats below 1e21 without an exponent.
    assert_eq!(read("100000000000000000000"), Some(json!(1e20)));
    let quoted = r#"["\" 100000000000000000001", 1e20]"#;
    assert_eq!(read(quoted), Some(json!(["\" 100000000000000000001", 1e20])));
}

#[test]
fn addresses_are_read_in_both_forms() {
    let host: IpAddr = [10, 0, 0, 1].into();
    let socket = SocketAddr::new(host, 80);
    assert_arrives((host, socket), Some((host, socket)));
    assert_arrives((host.to_string(), socket.to_string()), Some((host, socket)));
    assert_arrives((tagged(7.0), host.to_string()), Some((tagged(7), host)));
    assert_arrives("10.0.0".to_owned(), None::<IpAddr>);
}

#[test]
fn messagepack_writes_an_address_in_binary() {
    let mut bytes = Vec::new();
    MessagePack::encode(&IpAddr::from([10, 0, 0, 1]), &mut bytes).unwrap();
    assert_eq!(bytes, b"\x81\xa2V4\x94\x0a\0\0\x01");
}

#[test]
fn fault_names_the_wrong_field_in_either_form() {
    let host: IpAddr = [10, 0, 0, 1].into();
    let faults = [
        convert::<MessagePack, _, (IpAddr, u16)>(&(host, -1)),
        convert::<MessagePack, _, (IpAddr, u16)>(&(host.to_string(), -1)),
    ];
    for fault in faults.map(Result::unwrap_err) {
        assert!(fault.to_string().contains("expected u16"), "{fault}");
    }
}
