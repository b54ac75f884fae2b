//! Logging of recurring problems. [`Throttle`] implements all rate limits, and [`Condition`] logs
//! the start and the end of a problem. [`print_without_subscriber`] shows mistakes to a program that
//! has no log.

mod condition;
mod stderr;
mod throttle;

pub(crate) use self::condition::Condition;
pub(crate) use self::stderr::print_without_subscriber;
pub(crate) use self::throttle::Throttle;
