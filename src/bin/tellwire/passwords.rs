//! Removes passwords from errors.
//!
//! A database URL may end up in any argument, and errors quote their input: whole, shortened,
//! escaped, or as a single component. The passwords are therefore taken from the input of the
//! process, and removed where an error is printed.

use std::env;

/// A password in an argument.
struct Password<'a> {
    /// The text before the password, such as `shop:` or `password=`. A password is often a common
    /// word, which must stay readable elsewhere in the error.
    label: &'a str,
    value: &'a str,
    /// The password, and the rest of the argument.
    rest: &'a str,
}

/// Returns an error's text without the passwords in this process's arguments and variables.
pub(crate) fn redact(text: &str) -> String {
    let variables = env::vars_os().filter_map(|(name, value)| {
        name.to_string_lossy().starts_with("TELLWIRE_").then_some(value)
    });
    let mut text = text.to_owned();
    for input in env::args_os().skip(1).chain(variables) {
        let input = input.to_string_lossy();
        let passwords = [Password::in_url(&input), Password::in_option(&input)];
        for password in passwords.into_iter().flatten() {
            text = password.redact_components(&password.redact_after_label(&text));
        }
    }
    text
}

impl<'a> Password<'a> {
    /// Finds the password in `user:password@`.
    fn in_url(input: &'a str) -> Option<Self> {
        let (front, _) = input.rsplit_once('@')?;
        let (scheme, credentials) = front.split_once("://").unwrap_or(("", front));
        let (user, value) = credentials.split_once(':')?;
        // Without a scheme, the text may be JSON. An `@` before the colon is usually the one in a
        // node's address, but some providers of PostgreSQL put one into user names.
        let is_json = scheme.is_empty() && user.contains('"');
        let is_address = user.contains('@') && !scheme.to_ascii_lowercase().contains("postgres");
        // An error quotes only the value of `--option=VALUE`.
        let start = user.rfind('=').map_or(0, |index| index + 1);
        let label = &credentials[start..=user.len()];
        let rest = &input[front.len() - value.len()..];
        (!is_json && !is_address).then_some(Self { label, value, rest })
    }

    /// Finds the password in `password=…`. The rest of the input counts as the password, because
    /// its end is uncertain if the quoting is wrong.
    fn in_option(input: &'a str) -> Option<Self> {
        input.to_ascii_lowercase().match_indices(KEYWORD).find_map(|(start, _)| {
            let value = input[start + KEYWORD.len()..].trim_start().strip_prefix('=')?;
            Some(Self { label: &input[start..input.len() - value.len()], value, rest: value })
        })
    }

    /// Replaces the password, or its beginning, wherever it follows its label.
    fn redact_after_label(&self, mut text: &str) -> String {
        let mut redacted = String::new();
        while let Some((before, after)) = text.split_once(self.label) {
            let length = self.quoted_length(after);
            redacted.extend([before, self.label, if length > 0 { MASK } else { "" }]);
            text = &after[length..];
        }
        redacted + text
    }

    /// Returns the number of bytes at the start of `text` that repeat the password, which may be
    /// escaped.
    fn quoted_length(&self, text: &str) -> usize {
        let mut rest = text;
        for letter in self.value.chars() {
            let escaped = rest.strip_prefix(&letter.escape_debug().to_string());
            let Some(next) = escaped.or_else(|| rest.strip_prefix(letter)) else { break };
            rest = next;
        }
        text.len() - rest.len()
    }

    /// Replaces each quoted text that begins within the password. A parser may have taken that text
    /// for a port or a host.
    fn redact_components(&self, text: &str) -> String {
        let parts = text.split('"').enumerate().map(|(index, part)| {
            let is_quoted = index % 2 == 1 && !part.is_empty();
            let is_secret = self.rest.find(part).is_some_and(|start| start < self.value.len());
            if is_quoted && is_secret { MASK } else { part }
        });
        Vec::from_iter(parts).join("\"")
    }
}

const KEYWORD: &str = "password";
const MASK: &str = "***";
