//! Tests that bincode copies vectors of fixed-width numbers in bulk, counted in allocations. A
//! buffer that is filled element by element grows many times.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::borrow::Cow;
use std::fmt::Debug;

use allocation_counter::measure;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tellwire::RemoteMessage;
use tellwire::codec::{self, Bincode, Codec, CodecError};

const LENGTH: usize = 50_000;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Field<T> {
    data: T,
}

trait Data: Serialize + DeserializeOwned + PartialEq + Debug + Send + 'static {}

impl<T: Serialize + DeserializeOwned + PartialEq + Debug + Send + 'static> Data for T {}

impl<T: Data> RemoteMessage for Field<T> {
    const MANIFEST: &'static str = "bulk_cost.v1.Field";
    type Codec = Bincode;
}

/// Returns the allocations of `work`, once its caches are filled.
fn allocations(work: impl Fn()) -> u64 {
    work();
    measure(work).count_total
}

#[track_caller]
fn assert_bulk<M: RemoteMessage + PartialEq + Debug>(message: &M) {
    type Write<M> = fn(&M, &mut Vec<u8>) -> Result<(), CodecError>;
    let expected = &mut Vec::new();
    codec::encode(message, expected).unwrap();
    let writers: [Write<M>; 3] =
        [codec::encode, codec::encode_own, |message, out| M::ENCODINGS[0][0].encode(message, out)];
    for (index, write) in writers.into_iter().enumerate() {
        let count = allocations(|| {
            let mut out = Vec::with_capacity(16);
            write(message, &mut out).unwrap();
            assert!(out == *expected);
        });
        assert!(count <= 3, "writer {index} allocates {count} times");
    }
    assert_eq!(allocations(|| assert!(M::Codec::decode(expected).unwrap() == *message)), 1);
}

#[test]
fn fields_are_copied_in_bulk() {
    assert_bulk(&Field { data: vec![200_u8; LENGTH] });
    assert_bulk(&Field { data: Box::<[i8]>::from(vec![-3; LENGTH]) });
    assert_bulk(&Field { data: Some((1_u8, vec![0.5_f32; LENGTH])) });
    assert_bulk(&Field { data: vec![0.25_f64; LENGTH] });
}

#[test]
fn other_spellings_are_copied_in_bulk() {
    assert_bulk(&Field { data: Cow::<[u8]>::Owned(vec![200; LENGTH]) });
    assert_bulk(&Field { data: Err::<(), _>(Field { data: vec![200_u8; LENGTH] }) });
}

#[test]
fn part_of_a_framed_composite_is_copied_in_bulk() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Failure;

    impl RemoteMessage for Failure {
        const MANIFEST: &'static str = "bulk_cost.v1.Failure";
        type Codec = tellwire_json::Json;
    }

    type Reply = Result<Vec<u8>, Failure>;
    let reply: Reply = Ok(vec![200; LENGTH]);
    let framed = &Reply::ENCODINGS[0][0];
    assert_eq!(framed.codec(), codec::FRAMED);
    let name = format!("{}:{}", framed.codec(), framed.manifest());
    let count = allocations(|| {
        let mut bytes = Vec::with_capacity(64);
        framed.encode(&reply, &mut bytes).unwrap();
        assert!(codec::decode_reply::<Reply>(None, &name, &bytes).unwrap() == reply);
    });
    assert!(count <= 4, "{count} allocations");
}

#[test]
fn composites_are_copied_in_bulk() {
    assert_bulk(&vec![200_u8; LENGTH]);
    assert_bulk(&vec![0.5_f32; LENGTH]);
    assert_bulk(&Ok::<_, String>(vec![200_u8; LENGTH]));
}

#[test]
fn reply_is_copied_in_bulk() {
    type Reply = Option<Vec<u8>>;
    let reply: Reply = Some(vec![200; LENGTH]);
    let mut bytes = Vec::new();
    codec::encode(&reply, &mut bytes).unwrap();
    let name = format!("bincode:{}", Reply::MANIFEST);
    let decode = || assert!(codec::decode_reply::<Reply>(None, &name, &bytes).unwrap() == reply);
    assert_eq!(allocations(decode), 1);
}

#[test]
fn length_beyond_the_input_is_not_allocated() {
    let bytes = [252, 0, 0, 16, 0, 1, 2, 3];
    let used = measure(|| assert!(<Bincode as Codec<Vec<u8>>>::decode(&bytes).is_err()));
    assert!(used.bytes_total < 1000, "{used:?}");
}
