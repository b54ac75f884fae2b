//! Registers messages, to test programs that do and do not reference this crate in their code.
#![forbid(unsafe_code)]

use serde::{Deserialize, Serialize};
use tellwire_proto::codec::Bincode;

/// An order, the shop's only message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Order {
    /// The number of items ordered.
    pub count: u32,
}

tellwire_proto::remote_messages! {
    /// All messages that the shop accepts.
    pub table SHOP, codec = Bincode;
    "shop.v1.Order" => Order,
}
