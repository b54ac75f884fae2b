//! Tests the cost of converting a value from another build's layout, counted in allocations.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use allocation_counter::{AllocationInfo, measure};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tellwire::RemoteMessage;
use tellwire::codec::format::{Descriptor, LocalTypes, Usage};
use tellwire::codec::{self, Bincode, CodecRegistry};

#[derive(Serialize, Deserialize)]
struct Old<T> {
    content: T,
    id: u64,
}

#[derive(Serialize, Deserialize)]
struct New<T> {
    #[serde(default)]
    is_gift: bool,
    content: T,
    id: u64,
}

#[derive(Serialize, Deserialize)]
struct Message<T>(T);

trait Data: Serialize + DeserializeOwned + Send + 'static {}

impl<T: Serialize + DeserializeOwned + Send + 'static> Data for T {}

impl<T: Data> RemoteMessage for Message<T> {
    const MANIFEST: &'static str = "conversion_cost.v1.Message";
    type Codec = Bincode;
}

/// Converts a value with this content, checks the result, and returns the allocations.
fn convert<T: Data + Clone>(content: T) -> AllocationInfo {
    let mut written = Vec::new();
    codec::encode(&Message(Old { content: content.clone(), id: 7 }), &mut written).unwrap();
    let mut expected = Vec::new();
    codec::encode(&Message(New { is_gift: false, content, id: 7 }), &mut expected).unwrap();

    let registry = &CodecRegistry::from_tables(&[]).unwrap();
    let types = LocalTypes { registry, own: &[Descriptor::of::<Message<New<T>>>()] };
    let format = Descriptor::of::<Message<Old<T>>>().format();
    let conversion = types.plan(&format, Usage::Message).unwrap().unwrap();
    measure(|| assert!(conversion.apply(&written).unwrap().bytes == expected))
}

#[test]
fn buffers_of_a_small_value_do_not_grow() {
    let used = convert([(1999_u32, -5_i64); 20]);
    assert!(used.count_total <= 5, "{used:?}");
}

#[test]
fn long_text_is_copied_only_into_the_value_and_the_result() {
    let text = "é".repeat(25_000);
    let used = convert(text.clone());
    assert!(used.bytes_total < 2 * text.len() as u64 + 4096, "{used:?}");
}

#[test]
fn texts_keep_their_order_whether_they_are_borrowed_or_copied() {
    let lengths = [251, 0, 15, 16, 300, 250, 252, 1];
    convert(lengths.map(|length| "a".repeat(length)));
    convert(lengths.map(|length| "é".repeat(length / 2)).to_vec());
}
