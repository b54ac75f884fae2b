//! Tests of addresses, codecs, the message registry, the wire format and the downing strategies.
//!
//! These tests compute rather than wait. A test that relies on timeouts belongs in `nodes`.
//!
//! All modules share one linked message registry, so manifests must be unique across them. The
//! `allocation_counter` crate installs the global allocator of this binary.

mod actor_cost;
mod address_grammar;
mod ask_cost;
mod bulk_cost;
mod codec_conformance;
mod codec_registry;
mod conversion_cost;
mod corpora;
mod derive;
mod downing_conformance;
#[cfg(feature = "entities")]
mod entity_cost;
mod group_cost;
mod literal_cost;
mod named_crate;
mod numbers;
mod path_cost;
#[cfg(all(feature = "entities", feature = "store"))]
mod row_cost;
mod sink_cost;
mod state_cost;
mod timer_cost;
mod wire_format;

use tellwire::codec::CodecRegistry;

/// Returns the wire names of the messages that `module` and its submodules have registered.
fn registered_by(module: &str) -> Vec<String> {
    let registry = CodecRegistry::linked().expect("unique manifests");
    let entries = registry.iter().filter(|entry| entry.origin().module().starts_with(module));
    entries.map(|entry| entry.wire_name()).collect()
}
