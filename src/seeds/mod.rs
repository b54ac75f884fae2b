//! Seed discovery: finds other nodes through an external source, such as DNS or a platform's
//! service registry.
//!
//! ```no_run
//! # #[cfg(feature = "dns")]
//! # async fn start() -> Result<(), Box<dyn std::error::Error>> {
//! use tellwire::Node;
//! use tellwire::seeds::Srv;
//!
//! let node = Node::builder("Shop")
//!     .listen("tcp://0.0.0.0:2551")
//!     .advertise("tcp://shop-0.shop:2551")
//!     .allow_plaintext()
//!     .seeds_from(Srv::new("_cluster._tcp.shop.default.svc.cluster.local"))
//!     .start()
//!     .await?;
//! # Ok(()) }
//! ```
//!
//! Layer 3.

#[cfg(feature = "dns")]
mod srv;

use std::fmt;

use async_trait::async_trait;

#[cfg(feature = "dns")]
pub use self::srv::Srv;

/// A source of seed addresses. A node queries the source in each round of the search for its
/// cluster.
///
/// An implementation needs the attribute [`#[tellwire::async_trait]`](macro@crate::async_trait).
#[async_trait]
pub trait Seeds: fmt::Debug + Send + Sync + 'static {
    /// Returns the seed addresses, in the syntax that
    /// [`NodeBuilder::seeds`](crate::NodeBuilder::seeds) accepts.
    ///
    /// The order must be the same on all nodes. An empty list is not an error.
    ///
    /// # Errors
    ///
    /// Returns `SeedsError` if the lookup fails. The node then keeps the previous result.
    async fn find(&self) -> Result<Vec<String>, SeedsError>;

    /// Describes this source for the diagnostics of a node without seeds, as in "the SRV records of
    /// `shop.service.consul`". The text must not contain secrets.
    fn describe(&self) -> String {
        "the source given to `seeds_from`".to_owned()
    }
}

/// The error returned when a seed lookup fails.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SeedsError {
    message: String,
}

impl SeedsError {
    /// Creates an error. The message should state what was queried and how the query failed.
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into() }
    }
}

impl fmt::Debug for SeedsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SeedsError({self})")
    }
}
