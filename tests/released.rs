//! API compatibility test: references every public name of the first release, so that programs
//! written against that release continue to compile.
//!
//! This test has nothing to run. A removed or renamed name, a field or trait that a type loses, and
//! a tightened bound all cause compile errors. A renamed item keeps its old name as a deprecated
//! alias.
//!
//! When you add a public item, add its name to the module with the same path under `released/`. The
//! macros take names; a generic function is called with the argument types of its release. A list
//! that ends in `..` may grow, and any other list is exhaustive.
//!
//! `released/all_features/` covers the API of commit e091f3e, and is compiled only with all
//! features.

#![allow(
    dead_code,
    deprecated,
    elided_lifetimes_in_paths,
    unused_imports,
    clippy::extra_unused_type_parameters,
    clippy::unit_arg,
    reason = "names are looked up and not used, old ones among them"
)]

/// Checks that a type has the given methods and associated constants.
macro_rules! associated {
    ($type:ty: $($name:ident),+ $(,)?) => {
        const _: fn() = || { $(crate::exists(<$type>::$name);)+ };
    };
}

/// Imports the variants of an enum, which is impossible through a type alias.
#[allow(unused_macros, reason = "used only with all features")]
macro_rules! importable {
    ($type:ident: $($variant:ident),+ $(,)?) => {
        use $type::{$($variant as _),+};
    };
}

/// Checks that a struct has the given fields.
macro_rules! fields {
    ($type:ident $(<$($of:ty),+>)?: $($field:ident),+, .. $(,)?) => {
        const _: fn(&$type $(<$($of),+>)?) = |$type { $($field: _),+, .. }| {};
    };
    ($type:ident $(<$($of:ty),+>)?: $($field:ident),+ $(,)?) => {
        const _: fn(&$type $(<$($of),+>)?) = |$type { $($field: _),+ }| {};
    };
}

/// Checks that an enum has the given variants.
macro_rules! variants {
    (
        $type:ident $(<$($of:ty),+>)?:
        $($variant:ident $(($($value:tt)*))? $({ $($field:tt)* })?),+, .. $(,)?
    ) => {
        const _: fn(&$type $(<$($of),+>)?) = |value| match value {
            $($type::$variant $(($($value)*))? $({ $($field)* })? => {})+
            _ => {}
        };
    };
    (
        $type:ident $(<$($of:ty),+>)?:
        $($variant:ident $(($($value:tt)*))? $({ $($field:tt)* })?),+ $(,)?
    ) => {
        const _: fn(&$type $(<$($of),+>)?) = |value| match value {
            $($type::$variant $(($($value)*))? $({ $($field)* })? => {})+
        };
    };
}

/// Checks that a type implements the given traits.
macro_rules! implements {
    ($type:ident: $($of:ident),+ $(,)?) => {
        const _: fn() = || {
            fn check<T: $($of +)+>() {}
            check::<$type>();
        };
    };
}

// `cargo test-all` and the lints of `.ci/run` enable all of these features.
#[cfg(all(
    unix,
    feature = "actix",
    feature = "cli",
    feature = "cron",
    feature = "dns",
    feature = "kameo",
    feature = "kubernetes",
    feature = "lz4",
    feature = "metrics",
    feature = "otel",
    feature = "page",
    feature = "postgres",
    feature = "quic",
    feature = "ractor",
    feature = "simulation",
    feature = "tower",
    feature = "unix",
))]
#[path = "released/all_features/mod.rs"]
mod all_features;
#[path = "released/codec.rs"]
mod codec;
#[path = "released/membership.rs"]
mod membership;
#[path = "released/node.rs"]
mod node;
#[path = "released/testkit.rs"]
mod testkit;
#[path = "released/wire.rs"]
mod wire;
#[path = "released/words.rs"]
mod words;

/// Accepts any value, so that the macros can reference an item without calling the item.
fn exists<T>(_found: T) {}
