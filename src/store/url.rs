//! The forms of a database URL, which `NodeBuilder::database` and `Store::connect` share.

/// A database URL, without the whitespace and quotes that environment files leave around a value.
#[derive(Clone, Copy)]
pub(crate) enum DatabaseUrl<'a> {
    /// The text after `postgres://`.
    Postgres(&'a str),
    /// The undecoded text after `file:` or `file://`.
    File(&'a str),
    /// A text without a supported scheme, such as libpq's `key=value` pairs.
    Other(&'a str),
}

impl<'a> DatabaseUrl<'a> {
    pub(crate) fn parse(text: &'a str) -> Self {
        let text = text.trim();
        let unquoted = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
        let text = unquoted('"').or_else(|| unquoted('\'')).unwrap_or(text);
        let (scheme, rest) = text.split_once(':').unwrap_or_default();
        let scheme = scheme.to_ascii_lowercase();
        // SQLAlchemy appends its driver, as in `postgresql+asyncpg://`.
        let is_postgres = matches!(scheme.split('+').next(), Some("postgres" | "postgresql"));
        match rest.strip_prefix("//") {
            Some(rest) if is_postgres => Self::Postgres(rest),
            path if scheme == "file" => Self::File(path.unwrap_or(rest)),
            _ => Self::Other(text),
        }
    }
}
