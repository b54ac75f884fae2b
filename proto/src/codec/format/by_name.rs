//! Finds the layouts through which an operator reads and writes a value by field name.

use super::words::parse;
use crate::codec::layout::{JsonForm, Layout};
use crate::codec::shape::Shape;

/// Returns the JSON form of the values of a format.
///
/// Returns `None` unless the format is bincode, and either contains its layout or names a composite
/// whose type this program has used.
#[must_use]
pub fn json_form(format: &str) -> Option<JsonForm> {
    let value = parse(format).next().filter(|value| value.codec == "bincode")?;
    let layout_of = |manifest: &str| {
        let written = parse(format).find(|it| (it.codec, it.manifest) == (value.codec, manifest));
        Layout::parse(written?.layout_text?)
    };
    match Shape::find(value.manifest) {
        Some(shape) => Some(JsonForm::of_composite(&shape, &layout_of)),
        None => layout_of(value.manifest).map(JsonForm::new),
    }
}
