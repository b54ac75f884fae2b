//! Routing of messages whose receiver is chosen when they are sent. Groups and entities share this
//! code.

mod error;
pub(super) mod message;
pub(super) mod pending;
pub(super) mod retry;

pub use self::error::{AnyError, AskAnyError};
