//! Holds every public name of the first release, so that programs written against it go on
//! compiling.
//!
//! There is nothing to run: a name that is removed or renamed, a field or a trait that a type loses
//! and a bound that becomes tighter are errors of the compiler. What is renamed keeps its old name
//! as a deprecated alias.
//!
//! When something public is added, add its name to the module of the same path below `released/`.
//! The macros take names; a generic function is called with arguments of the types that it was
//! released with. A list that ends in `..` may grow, and any other is complete.
//!
//! `released/all_features/` holds the API of commit 61f13a2, and is compiled only with all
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

/// Looks up methods and constants of a type.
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

/// Looks up the fields of a struct.
macro_rules! fields {
    ($type:ident $(<$($of:ty),+>)?: $($field:ident),+, .. $(,)?) => {
        const _: fn(&$type $(<$($of),+>)?) = |$type { $($field: _),+, .. }| {};
    };
    ($type:ident $(<$($of:ty),+>)?: $($field:ident),+ $(,)?) => {
        const _: fn(&$type $(<$($of),+>)?) = |$type { $($field: _),+ }| {};
    };
}

/// Looks up the variants of an enum.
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

/// Looks up the general traits of a type.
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
    feature = "dns",
    feature = "kameo",
    feature = "lz4",
    feature = "metrics",
    feature = "otel",
    feature = "page",
    feature = "postgres",
    feature = "quic",
    feature = "ractor",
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

/// Takes whatever is found.
fn exists<T>(_found: T) {}
