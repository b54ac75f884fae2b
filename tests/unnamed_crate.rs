//! Tests of link-time registration: a dependency that no code references registers no messages.
//!
//! This binary never references `tellwire-shop`. `tests/protocol/named_crate.rs` covers the
//! opposite case.

use serde::{Deserialize, Serialize};
use tellwire::Node;
use tellwire::codec::{Bincode, CodecEntry, CodecRegistry, Origin, RemoteMessage};

#[derive(Serialize, Deserialize)]
struct Order {
    count: u32,
}

impl RemoteMessage for Order {
    const MANIFEST: &'static str = "shop.v1.Order";
    type Codec = Bincode;
}

/// A stand-in for the message table of `tellwire-shop`. Referencing the real table would link the
/// crate.
static SHOP: &[CodecEntry] =
    &[CodecEntry::new::<Order>(Origin::new("tests/shop/src/lib.rs", 15, "tellwire_shop"))];

#[test]
fn unreferenced_crate_registers_no_messages() {
    assert!(CodecRegistry::linked().unwrap().is_empty());
}

#[tokio::test]
async fn node_that_requires_unreferenced_crate_fails_with_remedy() {
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").require(SHOP);
    let text = builder.start().await.unwrap_err().to_string();
    for part in ["`bincode:shop.v1.Order`", "tests/shop/src/lib.rs:15", "`use tellwire_shop as _;`"]
    {
        assert!(text.contains(part), "{text}");
    }
}
