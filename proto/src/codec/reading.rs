//! The options with which one node reads the values of other builds.

/// A node's settings for conversions.
#[doc(hidden)]
#[derive(Debug)]
pub struct ReadOptions {
    /// The value of the setting `entity.ignore`.
    pub ignore: String,
}
