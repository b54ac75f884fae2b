//! The `RemoteMessage` derive macro for tellwire messages.
//!
//! Enable tellwire's `derive` feature and use the macro as `tellwire::RemoteMessage`. The macro
//! registers a type at its definition, exactly like a line of `tellwire::remote_messages!`:
//!
//! ```ignore
//! #[derive(serde::Serialize, serde::Deserialize, tellwire::RemoteMessage)]
//! #[remote(manifest = "shop.v1.AddItem")]
//! struct AddItem {
//!     sku: String,
//! }
//! ```
//!
//! Only the manifest is required. The type is registered at link time. Use
//! `remote_messages!` instead if you need a table for explicit registration, or to register
//! concrete instances of a generic type.
//!
//! | Key | Meaning |
//! |---|---|
//! | `manifest = "shop.v1.AddItem"` | The name of the type on the wire. Required. |
//! | `codec = Json` or `codecs(Json, Bincode)` | The formats. All are accepted, and the first is preferred for sending. The default is `Bincode`. |
//! | `evolve` | Lets the type change in place: builds match fields and variants by name, and do not compare schema hashes. |
//! | `ignore("coupon", "lines.discount")` | Discards these fields, which the type no longer has. Implies `evolve`. |
//! | `earlier = "…"` | Gives the format of values that were stored without a layout. |
//! | `by_position` | Accepts a type with an incomplete layout in bincode or Postcard, or a stored Postcard type without a schema hash. A change of such a type can be misread. |
//! | `into = AddItem` | Marks the type as an old version, which is decoded and then converted with `From`. |
//! | `until_understood("shop.v1.AddItem" => AddItemV1)` | Sends the given older version to peers that are not known to accept this version. |
//! | `schema = 0x1f3a` or `schema = none` | Overrides or disables the computed schema hash. |
//!
//! The schema hash covers the names and order of fields and variants, the field types as written in
//! the source, and the serde and prost attributes. Without `evolve`, two builds with different
//! hashes for a manifest reject each other's values of that type. A change within a field's type
//! does not affect the hash, and is read by name or refused.
#![forbid(unsafe_code)]

use proc_macro::TokenStream;
use syn::{DeriveInput, parse_macro_input};

mod expand;
mod manifest;
mod schema_hash;

/// Implements `RemoteMessage` for a message type, and registers the type.
///
/// The attribute `#[remote(manifest = "shop.v1.AddItem")]` is required. The manifest is 1 to 200
/// bytes of `[A-Za-z0-9._-]` and must contain a version segment. The codec is `Bincode`, unless a
/// key such as `codec = Json` names another type. The crate documentation lists all keys.
#[proc_macro_derive(RemoteMessage, attributes(remote))]
pub fn derive_remote_message(input: TokenStream) -> TokenStream {
    let input = parse_macro_input!(input as DeriveInput);
    expand::remote_message(&input).unwrap_or_else(|error| error.into_compile_error()).into()
}
