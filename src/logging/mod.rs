//! Logging of recurring problems. [`Throttle`] implements all rate limits, and [`Condition`] logs
//! the start and the end of a problem.

mod condition;
mod throttle;

pub(crate) use self::condition::Condition;
pub(crate) use self::throttle::Throttle;
