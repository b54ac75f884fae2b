//! Database URLs.

use std::path::PathBuf;

/// The place that a database URL names.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq)]
pub enum Location {
    /// A `libpq` connection string.
    Postgres(String),
    /// The path of a file store.
    File(PathBuf),
}

impl Location {
    /// Parses a URL as people write it in configuration files.
    ///
    /// # Errors
    /// Returns the reason if the text names neither. The reason never quotes the text, which may
    /// contain a password.
    pub fn parse(url: &str) -> Result<Self, String> {
        let url = unquote(url.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}'));
        let (scheme, rest) = url.split_once(':').unwrap_or_default();
        let scheme = scheme.to_ascii_lowercase();
        // SQLAlchemy appends its driver, as in `postgresql+asyncpg://`.
        let is_postgres = matches!(scheme.split('+').next(), Some("postgres" | "postgresql"));
        let ends_with_keyword =
            |text: &str| text.split_whitespace().last().is_some_and(|key| KEYWORDS.contains(&key));
        if is_postgres && rest.starts_with("//") {
            Ok(Self::Postgres(format!("postgres:{rest}")))
        } else if scheme == "file" {
            match rest.strip_prefix("//").unwrap_or(rest) {
                "" => Err("the URL `file:` has no path; write, for example, `file:shop.db`".into()),
                // SQLite gives these a meaning. As paths, they would create a new, empty store.
                path if path.contains('?') || path == ":memory:" => {
                    Err("a `file:` URL takes only a path, without `?` options or `:memory:`".into())
                }
                path => Ok(Self::File(path.into())),
            }
        } else if url.rsplit('=').skip(1).any(ends_with_keyword) {
            Ok(Self::Postgres(url.to_owned()))
        } else if url.is_empty() {
            Err(format!("the URL is empty; {EXPECTED}"))
        } else {
            Err(format!("the URL has no supported scheme; {EXPECTED}"))
        }
    }
}

impl std::fmt::Debug for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Postgres(_) => f.write_str("Postgres(..)"),
            Self::File(path) => f.debug_tuple("File").field(path).finish(),
        }
    }
}

/// Removes the quotes that env files may leave.
fn unquote(text: &str) -> &str {
    let strip = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    strip('"').or_else(|| strip('\'')).unwrap_or(text)
}

const KEYWORDS: [&str; 4] = ["host", "hostaddr", "dbname", "service"];
const EXPECTED: &str =
    "expected `postgres://USER@HOST/DATABASE`, or `file:PATH` for a single node with a file";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_accepted_as_people_write_them() {
        let postgres = |url: &str| Ok(Location::Postgres(url.to_owned()));
        let file = |path: &str| Ok(Location::File(path.into()));
        for (url, expected) in [
            (" \"postgresql://ada@db/shop\"\r\n", postgres("postgres://ada@db/shop")),
            ("PostgreSQL+asyncpg://db/shop", postgres("postgres://db/shop")),
            ("host=db password=a:b", postgres("host=db password=a:b")),
            ("port = 1 host = db", postgres("port = 1 host = db")),
            ("file:shop.db", file("shop.db")),
            ("file://shop.db", file("shop.db")),
            ("file:///var/host=1/shop.db", file("/var/host=1/shop.db")),
        ] {
            assert_eq!(Location::parse(url), expected, "{url}");
        }
    }

    #[test]
    fn other_texts_are_refused_without_being_quoted() {
        let files = ["file:", "file:secret.db?mode=rwc", "file::memory:", "/var/secret.db"];
        for url in files.into_iter().chain(["", "secret.db", "mysql://ada:secret@db/shop"]) {
            assert!(!Location::parse(url).unwrap_err().contains("secret"), "{url}");
        }
    }
}
