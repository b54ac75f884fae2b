//! The protocol of [tellwire](https://docs.rs/tellwire): wire formats and state machines, without
//! I/O or a runtime.
//!
//! Applications should depend on the `tellwire` crate, which re-exports everything they need from
//! this crate. Use this crate directly for wire formats, and for tools that do not run a node.
//!
//! | Layer | Modules | Purpose |
//! |---|---|---|
//! | Values | [`address`], [`backoff`], [`path`], [`lane`], [`settings`], [`event`], [`diagnostic`], [`config`] | Plain types shared by all other modules |
//! | Encoding | [`wire`], [`codec`], [`secret`], [`trace`] | The formats of data on the wire |
//! | State machines | [`association`], [`membership`], `roster`, `entity` | The logic of links, cluster membership, failover and shard placement. The state machines perform no I/O, and receive the current time as an argument. |
//! | Frames | [`frame`] | The frame kinds that an association carries |
//!
//! A module imports only from lower layers, which come first in the table.
// The examples in the documentation import `tellwire`, which only the feature `doctests` provides.
#![cfg(any(not(doctest), feature = "doctests"))]
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

/// Implements `Debug` for error types by delegating to `Display`, so that an error returned from
/// `main` prints a readable message.
#[doc(hidden)]
#[macro_export]
macro_rules! debug_in_words {
    ($($error:ty),+) => {$(
        impl std::fmt::Debug for $error {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(self, f)
            }
        }
    )+};
}

pub mod address;
#[expect(clippy::missing_errors_doc, reason = "the error types document the failures")]
pub mod association;
pub mod backoff;
pub mod codec;
pub mod diagnostic;
#[cfg(feature = "entities")]
pub mod entity;
pub mod event;
#[expect(clippy::missing_errors_doc, reason = "the error types document the failures")]
pub mod frame;
pub mod hash;
#[expect(clippy::missing_errors_doc, reason = "the errors come from the serde format")]
#[macro_use]
pub mod config;
pub mod lane;
pub mod link_error;
pub mod membership;
#[cfg(feature = "lz4")]
pub mod pack;
pub mod path;
#[doc(hidden)]
pub mod phrase;
#[doc(hidden)]
pub mod roster;
pub mod secret;
pub mod settings;
pub mod trace;
pub mod wire;

pub use codec::macros::private as __private;
