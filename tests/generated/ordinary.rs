//! Tests of ordinary types from the standard library and from common crates, which the checks of
//! types must not refuse without need.

#[path = "ordinary/fields.rs"]
mod fields;
#[path = "ordinary/layouts.rs"]
mod layouts;
