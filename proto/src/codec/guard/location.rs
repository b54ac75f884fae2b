//! Decode error locations, described only by the program's type, field and variant names.

use std::any::type_name;

/// The type that failed to decode, and the enclosing struct or enum.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Place {
    /// The expected type, as reported by `type_name`.
    expected: Option<&'static str>,
    /// The name of the innermost enclosing struct or enum, with its field or variant names.
    within: Option<(&'static str, &'static [&'static str])>,
}

impl Place {
    /// Returns the location of a value of type `T`.
    pub(super) fn of<T>() -> Self {
        Self { expected: Some(type_name::<T>()), within: None }
    }

    /// Returns a location inside the struct or enum `name`.
    pub(super) fn named(name: &'static str, parts: &'static [&'static str]) -> Self {
        Self { expected: None, within: Some((name, parts)) }
    }

    /// Fills in missing information from the enclosing location `outer`.
    pub(super) fn within(self, outer: Self) -> Self {
        Self { expected: self.expected.or(outer.expected), within: self.within.or(outer.within) }
    }

    /// Describes the expected value. `said` is the type's own error message, which is used only if
    /// it reports a missing or duplicate field of the type.
    pub(super) fn words(self, said: &str) -> String {
        let expected = self.expected.unwrap_or("another message");
        let Some((name, parts)) = self.within else {
            return format!("expected {}", short(expected));
        };
        if let Some(flaw) = field_flaw(said, parts) {
            return format!("{flaw} of {name}");
        }
        match short(expected) {
            // `__Field` is serde's generated type for field and variant identifiers.
            names if names.ends_with("__Field") => {
                format!("expected one of `{}` in {name}", parts.join("`, `"))
            }
            expected if expected == name => format!("expected {name}"),
            expected => format!("expected {expected} in {name}"),
        }
    }
}

/// Returns a description of the missing or duplicate field, if the error message `said` reports
/// such an error for a field in `fields`.
fn field_flaw(said: &str, fields: &[&'static str]) -> Option<String> {
    let flaws = ["missing field `", "duplicate field `"];
    let (flaw, rest) = flaws.iter().find_map(|flaw| Some((flaw, said.strip_prefix(flaw)?)))?;
    let field = fields.iter().find(|field| rest.split('`').next() == Some(field))?;
    Some(format!("{flaw}{field}`"))
}

/// Removes the module paths from a type name.
fn short(name: &str) -> String {
    let is_between = |letter: char| !letter.is_alphanumeric() && !matches!(letter, '_' | ':');
    let parts = name.split_inclusive(is_between);
    parts.map(|part| part.rsplit("::").next().unwrap_or(part)).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::{Place, field_flaw, short};

    struct Pay;

    #[test]
    fn types_are_named_without_their_modules() {
        let name = std::any::type_name::<HashMap<String, (Option<u64>, Vec<Pay>, [u8; 4])>>();
        assert_eq!(short(name), "HashMap<String, (Option<u64>, Vec<Pay>, [u8; 4])>");
    }

    #[test]
    fn only_fields_of_the_type_are_named() {
        let fields = ["card", "cents"];
        let flaw = field_flaw("missing field `cents` at line 1", &fields);
        assert_eq!(flaw.as_deref(), Some("missing field `cents`"));
        for said in
            ["missing field `4111`", "missing field `cent`", "unknown field `card`", "", "cents"]
        {
            assert_eq!(field_flaw(said, &fields), None, "{said}");
        }
    }

    #[test]
    fn the_innermost_value_is_named_with_the_next_struct_around_it() {
        let place = Place::of::<u64>().within(Place::of::<Vec<u64>>());
        let place = place.within(Place::named("Pay", &["card"])).within(Place::named("Shop", &[]));
        assert_eq!(place.words("4111 is no card"), "expected u64 in Pay");
        assert_eq!(Place::of::<Pay>().within(Place::named("Pay", &[])).words(""), "expected Pay");
        assert_eq!(Place::of::<u8>().words(""), "expected u8");
    }
}
