//! The public API of `tellwire` and `tellwire-proto` at commit e091f3e, including hidden items.
//!
//! Every public path is imported. The variants, fields, constants and methods of a type are listed
//! at one of its paths, and the methods of traits in `traits`. Generic methods cannot be named
//! without their type arguments, so only those in `generic` are covered.

mod admin;
mod generic;
mod nodes;
mod proto;
mod reexports;
mod services;
mod testkit;
mod traits;
