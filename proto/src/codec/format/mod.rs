//! Formats: the text that tells a reader how a value was written.
//!
//! A format is a wire name, followed by words that give the schema hash, the layout and the
//! writer's declarations. `docs/internals/compatibility.md` lists the words.
//!
//! ```text
//! bincode:bank.v1.Account 0000000000001111 ~5d0c6e0f3b7a9c21=struct(cents:u64) !exact
//! bincode:<name of a Vec> bincode:bank.v1.Account 0000000000001111 ~5d0c6e0f3b7a9c21=…
//! ```
//!
//! A format describes one value, never a type or a journal as a whole, so a wrong program can mark
//! only what it wrote.

#[cfg(feature = "json")]
mod by_name;
mod cache;
mod conversion;
mod descriptor;
mod forecast;
mod gap;
mod plan;
#[cfg(test)]
mod tests;
mod words;

#[cfg(feature = "json")]
pub use self::by_name::json_form;
pub use self::conversion::{Conversion, Converted, KeptFields};
pub(super) use self::descriptor::Parts;
pub use self::descriptor::{Descriptor, Evolution, stored_format};
pub(super) use self::forecast::{Refusal, TypeOutline};
pub(super) use self::plan::UNTRACEABLE;
pub use self::plan::{LocalTypes, Usage};
pub(super) use self::words::words_about;
pub use self::words::{
    Written, add_layout_texts, fit_format, for_earlier, layout_texts, parse, remove_layout_texts,
    with_exact, without_exact, without_layouts,
};
pub use super::fields::FieldCheck;
#[cfg(feature = "json")]
pub use super::layout::{JsonForm, JsonMismatch, JsonProblem, UnknownKeys};
pub use super::layout::{MAX_LAYOUT_BYTES, Traceable, Traced, layout_hash};
