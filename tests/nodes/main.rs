//! Integration tests of nodes through the public API. Most tests run over every transport.
//!
//! The tests form a single binary, because building and linking twenty binaries would take longer
//! than running the tests. Message type names must therefore be unique across all files.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod actors;
mod asks;
mod clients;
mod cluster;
#[path = "../common/mod.rs"]
mod common;
#[cfg(feature = "store")]
mod damage;
mod dead_letters;
mod decoding;
#[cfg(feature = "dns")]
mod dns;
mod encoded;
mod failed_asks;
mod flow;
#[cfg(all(feature = "entities", feature = "store"))]
mod golden;
mod group;
mod handles;
#[cfg(feature = "store")]
mod journal;
#[cfg(feature = "store")]
mod killed;
mod lanes;
mod lifecycle;
mod link_errors;
mod links;
#[cfg(feature = "lz4")]
mod lz4;
mod opening;
mod order;
#[cfg(all(feature = "quic", feature = "tls"))]
mod outsiders;
mod peers;
#[cfg(all(feature = "postgres", unix))]
mod postgres;
#[cfg(feature = "quic")]
mod quic;
mod receipts;
mod refusals;
#[cfg(feature = "store")]
mod restored;
#[cfg(all(feature = "page", feature = "store", feature = "tls"))]
mod rights;
mod seeds;
mod singleton;
mod sinks;
mod state;
mod stopping;
#[cfg(feature = "store")]
mod store;
#[cfg(feature = "store")]
mod stores;
mod sync;
#[cfg(feature = "tls")]
mod tls;
mod watch;
