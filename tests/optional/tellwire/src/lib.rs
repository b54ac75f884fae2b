//! Optional re-export of `tellwire`, enabled by the feature `wanted`.
//!
//! A dev-dependency cannot be optional, but the features of a dev-dependency can.
#[cfg(feature = "wanted")]
pub use tellwire::*;
