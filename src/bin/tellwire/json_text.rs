//! Formats JSON without parsing it, because parsing would round large numbers and reorder fields.

use serde_json::Value;

use crate::output::escape;

/// Returns valid JSON on a single line.
pub(crate) fn compact(json: &str) -> String {
    tokens(json).collect()
}

/// Returns valid JSON with one field or element on each line.
pub(crate) fn indented(json: &str) -> String {
    let mut text = String::new();
    let mut depth = 0_usize;
    let mut previous = String::new();
    for token in tokens(json) {
        let has_opened = matches!(&*previous, "{" | "[");
        let closes = matches!(&*token, "}" | "]");
        depth = (depth + usize::from(has_opened)).saturating_sub(closes.into());
        if has_opened != closes || previous == "," {
            text.push('\n');
            text += &"  ".repeat(depth.min(MAX_INDENT));
        } else if previous == ":" {
            text.push(' ');
        }
        text += &token;
        previous = token;
    }
    text
}

/// Parses JSON for a comparison. An integer that parsing could round becomes an object with its
/// digits.
pub(crate) fn comparable(json: &str) -> Option<Value> {
    let protect = |token: String| {
        let digits = token.trim_start_matches('-');
        let is_long = digits.len() > 18 && digits.bytes().all(|byte| byte.is_ascii_digit());
        if is_long { format!(r#"{{"\u0000":"{token}"}}"#) } else { token }
    };
    serde_json::from_str(&tokens(json).map(protect).collect::<String>()).ok()
}

/// Splits JSON into strings, numbers, keywords and punctuation, and drops the whitespace.
fn tokens(json: &str) -> impl Iterator<Item = String> {
    let mut letters = json.chars().peekable();
    std::iter::from_fn(move || {
        let first = letters.find(|letter| !letter.is_whitespace())?;
        if first == '"' {
            return Some(rest_of_string(&mut letters));
        }
        let is_word = |letter: &char| letter.is_ascii_alphanumeric() || "+-.".contains(*letter);
        let mut token = String::from(first);
        token.extend(std::iter::from_fn(|| letters.next_if(|it| is_word(&first) && is_word(it))));
        Some(token)
    })
}

/// Reads a string after its opening quote. Whatever a terminal must not see gets a JSON escape, so
/// that the output is valid input for `--replace`.
fn rest_of_string(letters: impl Iterator<Item = char>) -> String {
    let mut string = String::from('"');
    let mut is_escaped = false;
    for letter in letters {
        if letter.is_ascii_graphic() || escape(&letter.to_string()).starts_with(letter) {
            string.push(letter);
        } else {
            let mut units = [0; 2];
            string.extend(
                letter.encode_utf16(&mut units).iter().map(|unit| format!("\\u{unit:04x}")),
            );
        }
        if letter == '"' && !is_escaped {
            break;
        }
        is_escaped = letter == '\\' && !is_escaped;
    }
    string
}

/// The deepest indentation, which keeps the output linear in the size of the input.
const MAX_INDENT: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_ignores_the_order_of_fields_but_no_digit() {
        let long = u128::MAX;
        let value = comparable(&format!(r#"{{"a": -1.5e3, "b": {long}}}"#)).unwrap();
        assert_eq!(comparable(&format!(r#"{{"b":{long},"a":-1500.0}}"#)).unwrap(), value);
        assert_ne!(comparable(&format!(r#"{{"b":{},"a":-1500.0}}"#, long - 1)).unwrap(), value);
    }

    #[test]
    fn layout_changes_no_value() {
        let json = "{\"z\" :\n[1e400, {}], \"a\":\"{ \\\"\u{202e}\\\\\"}";
        assert_eq!(compact(json), r#"{"z":[1e400,{}],"a":"{ \"\u202e\\"}"#);
        assert_eq!(indented(r#"{"z":[10,{}]}"#), "{\n  \"z\": [\n    10,\n    {}\n  ]\n}");
    }
}
