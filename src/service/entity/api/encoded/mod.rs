//! Entities without Rust types, which language bindings build on. Only `bindings` exports them.

mod context;
mod handler;
mod reference;

pub use self::context::{ContextExt, EncodedRequest, LeaseGate, untimed};
pub use self::handler::{EncodedEntity, EncodedState, entities_encoded};
pub use self::reference::EntityRefExt;
pub use super::collections::{EncodedRows, EntitiesBuilderExt};
pub use super::reads::find_encoded;
pub use super::task_id::TaskIds;
pub use super::tasks::tasks_encoded;
pub use super::verify::{StoreExt, Verdict, VerifyBuilderExt};
pub use crate::service::entity::storage::attempt::LimitSlot;
