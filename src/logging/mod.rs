//! Logging of recurring problems: one [`Throttle`] for all rate limits, and one [`Condition`] for
//! the lines that mark the start and the end of a problem.

mod condition;
mod throttle;

pub(crate) use self::condition::Condition;
pub(crate) use self::throttle::Throttle;
