//! The protocol of [tellwire](https://docs.rs/tellwire), without a runtime: what nodes say to each
//! other, and the rules by which they do.
//!
//! Programs use the crate `tellwire`, which offers all that they need from here under its own name.
//! This one is for wire formats and tools that need no node.
//!
//! | floor | modules | |
//! |---|---|---|
//! | words | [`address`], [`backoff`], [`path`], [`lane`], [`settings`], [`event`], [`diagnostic`], [`knob`] | what all others speak of |
//! | bytes | [`wire`], [`codec`], [`secret`], [`trace`] | what travels |
//! | machines | [`association`], [`membership`], `entity` | what a link, a cluster and the homes of entities do; they have no IO and no clock, and are told the time |
//! | links | [`frame`] | what one association carries |
//!
//! A module imports only from lower floors.
#![forbid(unsafe_code)]

/// Lets `Debug` of errors show their words: what `main` prints of the one that it returns.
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
#[expect(clippy::missing_errors_doc, reason = "each fault says what is wrong")]
pub mod association;
pub mod backoff;
pub mod codec;
#[doc(hidden)]
pub mod compat;
pub mod diagnostic;
#[cfg(feature = "entities")]
pub mod entity;
pub mod event;
#[expect(clippy::missing_errors_doc, reason = "each fault says what is wrong")]
pub mod frame;
pub mod hash;
#[expect(clippy::missing_errors_doc, reason = "those of the format")]
#[macro_use]
pub mod knob;
pub mod lane;
pub mod link_error;
pub mod membership;
#[cfg(feature = "lz4")]
pub mod pack;
pub mod path;
pub mod secret;
pub mod settings;
pub mod trace;
pub mod wire;

pub use codec::macros::private as __private;
