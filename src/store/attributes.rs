//! The attributes of a [stored message](super::pending).
//!
//! A store keeps them as words behind the message's [format](crate::format):
//!
//! ```text
//! json:shop.v1.Charge @own @token=<32 hexadecimal digits> @trace=<bytes in hexadecimal>
//! ```
//!
//! A reader skips the words that it does not know, so a new attribute needs no new table or format
//! version, which would prevent a rollback.
//!
//! A format with a layout is written without it, and again in full as `@format=…`. A reminder that
//! is set again thus still counts as the same message as a row that was stored without a layout.
//! For the same reason, `@format=…` has neither the word `!exact` nor the texts of layouts, which
//! follow as `@exact` and `@layout=<hash>=<text>`.
//!
//! A stored task with a limit may begin with the format of a request, and name its own format as
//! `@actual=…`. That attribute is only read.

use std::fmt::Write;

use crate::codec::format::{
    add_layout_texts, layout_texts, parse, remove_layout_texts, with_exact, without_exact,
    without_layouts,
};

/// What a store knows about the origin of a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Attributes {
    /// Whether an entity has posted the message to itself.
    pub(crate) is_own: bool,
    /// The idempotency token, if it is derived from the token of another message.
    pub(crate) token: Option<u128>,
    /// The sender's trace context, or nothing.
    pub(crate) trace: Vec<u8>,
}

impl Attributes {
    /// Returns `format` followed by the attributes.
    pub(super) fn append_to(&self, format: &str) -> String {
        let mut text = without_layouts(format).into_owned();
        if text != format {
            _ = write!(text, " @format={}", compared_format(format).replace(' ', SPACE));
            text.extend(parse(format).any(|written| written.is_exact).then_some(" @exact"));
            for (hash, layout) in layout_texts(format) {
                _ = write!(text, " @layout={hash:016x}={layout}");
            }
        }
        // `writes.sql` looks for this word.
        text.extend(self.is_own.then_some(" @own"));
        text.extend(self.token.map(|token| format!(" @token={token:032x}")));
        text.extend((!self.trace.is_empty()).then_some(" @trace="));
        text.push_str(&hex::encode(&self.trace));
        text
    }

    /// Reverses [`append_to`](Self::append_to), and skips unknown attributes.
    pub(super) fn split(text: &str) -> (String, Self) {
        let mut words = text.split(" @");
        let mut format = words.next().unwrap_or_default().to_owned();
        let mut attributes = Self::default();
        for word in words {
            match word.split_once('=').unwrap_or((word, "")) {
                ("format", whole) => format = whole.replace(SPACE, " "),
                ("actual", actual) => actual.clone_into(&mut format),
                ("exact", _) => format = with_exact(&format),
                ("layout", layout) => format = with_layout(&format, layout),
                ("own", _) => attributes.is_own = true,
                ("token", digits) => attributes.token = u128::from_str_radix(digits, 16).ok(),
                ("trace", digits) => attributes.trace = hex::decode(digits).unwrap_or_default(),
                _ => {}
            }
        }
        (format, attributes)
    }
}

/// Returns the part of a message's format that decides whether two messages are the same.
pub(super) fn compared_format(format: &str) -> String {
    without_exact(&remove_layout_texts(format, |_, _| true)).into_owned()
}

/// Adds the value of a `layout` attribute to a format.
fn with_layout(format: &str, layout: &str) -> String {
    let (digits, text) = layout.split_once('=').unwrap_or_default();
    let hash = u64::from_str_radix(digits, 16).ok();
    add_layout_texts(format, |wanted| (Some(wanted) == hash).then_some(text)).into_owned()
}

/// The replacement for a space within an attribute.
const SPACE: &str = ";";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::CodecRegistry;
    use crate::format;

    #[test]
    fn attributes_round_trip_and_do_not_disturb_the_format() {
        let format = "bincode:tellwire.v1.u8 0000000000000001";
        let attributes = Attributes { is_own: true, token: Some(7), trace: vec![0, 255] };
        let text = attributes.append_to(format);
        assert_eq!(text, format!("{format} @own @token={:032x} @trace=00ff", 7));
        assert_eq!(Attributes::split(&format!("{text} @later=1")), (format.to_owned(), attributes));
        assert_eq!(Attributes::default().append_to(format), format);

        let registry = CodecRegistry::from_tables(&[]).unwrap();
        assert_eq!(format::decode::<u8>(&registry, &text, &[5]), Ok(5));
    }

    #[test]
    fn actual_format_replaces_the_first_format() {
        let (format, attributes) = Attributes::split("bincode:a.v1.Old @actual=bincode:a.v1.New");
        assert_eq!(attributes.append_to(&format), "bincode:a.v1.New");
    }

    #[test]
    fn basic_layout_round_trips() {
        let format = "bincode:a.v1.A ~0000000000000002=tuple(str,u8) !exact \
            ~0000000000000003=tuple(str,opaque) !exact !evolve";
        assert_eq!(Attributes::split(&Attributes::default().append_to(format)).0, format);
    }

    #[test]
    fn exact_and_layout_texts_stay_outside_the_compared_format() {
        let compared = "bincode:a.v1.A @format=bincode:a.v1.A;~0000000000000002;!evolve";
        for (format, rest) in [
            ("bincode:a.v1.A ~0000000000000002 !evolve", ""),
            ("bincode:a.v1.A ~0000000000000002 !exact !evolve", " @exact"),
            (
                "bincode:a.v1.A ~0000000000000002=struct(a:u8) !exact !evolve",
                " @exact @layout=0000000000000002=struct(a:u8)",
            ),
        ] {
            let text = Attributes::default().append_to(format);
            assert_eq!(text, format!("{compared}{rest}"));
            assert_eq!(Attributes::split(&text).0, format);
        }
    }
}
