//! Message routing shared by groups and entities, where the receiver is chosen at the time of
//! sending.

mod error;
pub(super) mod message;
pub(super) mod pending;
pub(super) mod retry;

pub use self::error::{RouteAskError, RouteError};
