//! The connections to the server, and their settings.

mod array;
mod cancel;
pub(super) mod link;
pub(super) mod notices;
pub(super) mod pool;
pub(super) mod requests;
pub(super) mod settings;
