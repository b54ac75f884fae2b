//! Integration tests of nodes through the public API. Most tests run over every transport.
//!
//! The tests form a single binary, because building and linking twenty binaries would take longer
//! than running the tests. Message type names must therefore be unique across all files.
#![expect(clippy::unwrap_used, reason = "a panic in a helper fails the test")]

mod access_control;
mod acknowledgements;
mod actors;
mod announcements;
mod asks;
mod children;
mod clients;
mod cluster;
#[path = "../common/mod.rs"]
mod common;
mod dead_letters;
mod decoding;
mod dependents;
mod encoded;
mod failed_asks;
mod flow;
mod group;
mod handler_errors;
mod handles;
mod large_messages;
mod lifecycle;
mod link_errors;
mod link_failures;
mod many_actors;
mod mistakes;
mod order;
mod own_messages;
mod pipes;
mod protocol_changes;
mod protocols;
mod publish;
mod refusals;
mod restarts;
mod rows;
mod seeds;
mod shared_accounts;
mod shutdown;
mod singleton;
mod sinks;
mod startup;
mod state;
mod typed_paths;
mod unused_peers;
mod watch;
mod watch_incarnations;
mod watch_order;
mod watch_renewal;
mod wrapped_sinks;
