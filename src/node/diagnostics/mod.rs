//! Node diagnostics: the [`Registry`] of problems that components report, and handshake failures.
//!
//! Problems that follow from current state, such as an unreachable member, are not stored here.
//! They are computed on request, and have the same type.

mod handshake;
mod overload;
mod registry;
mod unreadable;

pub(crate) use self::handshake::{Caller, HandshakeFailure};
pub(crate) use self::overload::OverloadReports;
#[cfg(feature = "admin")]
pub(crate) use self::registry::MAX_PER_ORIGIN;
pub(crate) use self::registry::Registry;
pub(crate) use self::unreadable::check_round_trip;
