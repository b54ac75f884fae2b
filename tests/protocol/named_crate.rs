//! Tests of link-time registration: a crate that the code references is linked and registers its
//! messages.

use tellwire::Node;
use tellwire::codec::CodecRegistry;
use tellwire_shop as _;

#[test]
fn referenced_crate_registers_its_messages() {
    let registry = CodecRegistry::linked().unwrap();
    assert_eq!(crate::registered_by("tellwire_shop"), ["bincode:shop.v1.Order"]);
    registry.require(tellwire_shop::SHOP).unwrap();
}

#[tokio::test]
async fn node_that_requires_referenced_crate_starts() {
    let builder = Node::builder("Shop").listen("tcp://127.0.0.1:0").require(tellwire_shop::SHOP);
    assert!(builder.start().await.is_ok());
}
