//! Decode error locations, described only by the program's type, field and variant names.

use std::any::type_name;

/// The type that failed to decode, and the enclosing struct or enum.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ErrorLocation {
    /// The expected type, as reported by `type_name`.
    expected: Option<&'static str>,
    /// The name of the innermost enclosing struct or enum, with its field or variant names.
    container: Option<(&'static str, &'static [&'static str])>,
}

impl ErrorLocation {
    /// Returns the location of a value of type `T`.
    pub(super) fn of<T>() -> Self {
        Self { expected: Some(type_name::<T>()), container: None }
    }

    /// Returns a location inside the struct or enum `name`.
    pub(super) fn named(name: &'static str, parts: &'static [&'static str]) -> Self {
        Self { expected: None, container: Some((name, parts)) }
    }

    /// Fills in missing information from the enclosing location `outer`.
    pub(super) fn within(self, outer: Self) -> Self {
        Self {
            expected: self.expected.or(outer.expected),
            container: self.container.or(outer.container),
        }
    }

    /// Describes the expected value. `message` is the type's own error message, which is used only
    /// if it reports a missing or duplicate field of the type.
    pub(super) fn describe(self, message: &str) -> String {
        let expected = self.expected.unwrap_or("another message");
        let Some((name, parts)) = self.container else {
            return format!("expected {}", short_type_name(expected));
        };
        if let Some(error) = field_error(message, parts) {
            return format!("{error} of {name}");
        }
        match short_type_name(expected) {
            // `__Field` is serde's generated type for field and variant identifiers.
            names if names.ends_with("__Field") => {
                format!("expected one of `{}` in {name}", parts.join("`, `"))
            }
            expected if expected == name => format!("expected {name}"),
            expected => format!("expected {expected} in {name}"),
        }
    }
}

/// Returns a description of the missing or duplicate field, if the error message `message` reports
/// such an error for a field in `fields`.
fn field_error(message: &str, fields: &[&'static str]) -> Option<String> {
    let prefixes = ["missing field `", "duplicate field `"];
    let (prefix, rest) =
        prefixes.iter().find_map(|prefix| Some((prefix, message.strip_prefix(prefix)?)))?;
    let field = fields.iter().find(|field| rest.split('`').next() == Some(field))?;
    Some(format!("{prefix}{field}`"))
}

/// Removes the module paths from a type name.
fn short_type_name(name: &str) -> String {
    let is_separator = |letter: char| !letter.is_alphanumeric() && !matches!(letter, '_' | ':');
    let parts = name.split_inclusive(is_separator);
    parts.map(|part| part.rsplit("::").next().unwrap_or(part)).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::{ErrorLocation, field_error, short_type_name};

    struct Pay;

    #[test]
    fn types_are_named_without_their_modules() {
        let name = std::any::type_name::<HashMap<String, (Option<u64>, Vec<Pay>, [u8; 4])>>();
        assert_eq!(short_type_name(name), "HashMap<String, (Option<u64>, Vec<Pay>, [u8; 4])>");
    }

    #[test]
    fn only_fields_of_the_type_are_named() {
        let fields = ["card", "cents"];
        let error = field_error("missing field `cents` at line 1", &fields);
        assert_eq!(error.as_deref(), Some("missing field `cents`"));
        for message in
            ["missing field `4111`", "missing field `cent`", "unknown field `card`", "", "cents"]
        {
            assert_eq!(field_error(message, &fields), None, "{message}");
        }
    }

    #[test]
    fn location_names_innermost_type_and_enclosing_struct() {
        let location = ErrorLocation::of::<u64>().within(ErrorLocation::of::<Vec<u64>>());
        let location = location
            .within(ErrorLocation::named("Pay", &["card"]))
            .within(ErrorLocation::named("Shop", &[]));
        assert_eq!(location.describe("4111 is no card"), "expected u64 in Pay");
        assert_eq!(
            ErrorLocation::of::<Pay>().within(ErrorLocation::named("Pay", &[])).describe(""),
            "expected Pay"
        );
        assert_eq!(ErrorLocation::of::<u8>().describe(""), "expected u8");
    }
}
