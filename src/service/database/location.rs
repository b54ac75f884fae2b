//! The parser of store locations, which the node, the command line and the Python package share.
//!
//! A `file:` URL may be read in three ways: percent-decoded, undecoded, or as a file's whole name.
//! Deployed stores exist under each reading, so an existing file takes precedence over the decoded
//! path. A URL whose readings name different files is refused.

use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;

use crate::store::url::DatabaseUrl;

/// The place that a database URL names.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq)]
pub enum Location {
    /// A `libpq` connection string.
    Postgres(String),
    /// The path of a file store.
    File(PathBuf),
}

/// A location before the file system is consulted.
enum Syntax<'a> {
    Postgres(String),
    /// The undecoded path of a `file:` URL.
    FileUrl(&'a str),
}

impl Location {
    /// Parses a URL or a connection string, as people write it in configuration files.
    ///
    /// # Errors
    /// Returns the reason if the text names no store, or two files. Any other text may contain a
    /// password, so the reason quotes only the names of those files.
    pub fn parse(url: &str) -> Result<Self, String> {
        match Syntax::parse(url)? {
            Syntax::Postgres(url) => Ok(Self::Postgres(url)),
            Syntax::FileUrl(path) => Self::only_reading(&file_of_url(path), url, path),
        }
    }

    /// Like [`parse`](Self::parse), but also accepts the path of a file.
    ///
    /// # Errors
    /// Returns the reason if the text is a URL that names no store, or two files.
    pub fn parse_url_or_path(text: &str) -> Result<Self, String> {
        let plain_path = Self::File(text.into());
        if text.starts_with(['/', '.']) {
            return Ok(plain_path);
        }
        let exists = Path::new(text).is_file();
        let is_url = text.contains("://") || text.to_ascii_lowercase().starts_with("file:");
        // A single pair such as `user=ada.db` is more likely the name of a file.
        let is_file_name = !is_url && !names_server(text) && (exists || !text.contains(' '));
        match Syntax::parse(text) {
            Ok(Syntax::FileUrl(path)) if exists => Self::only_reading(text, text, path),
            Ok(Syntax::FileUrl(_)) => Self::parse(text),
            Ok(Syntax::Postgres(url)) if !is_file_name => Ok(Self::Postgres(url)),
            Err(reason) if is_url && !exists => Err(reason),
            Ok(Syntax::Postgres(_)) | Err(_) => Ok(plain_path),
        }
    }

    /// Selects the file `chosen` for `url`, whose undecoded path is `path`. Fails if another
    /// reading names an existing file, which may be the store that has the data.
    fn only_reading(chosen: &str, url: &str, path: &str) -> Result<Self, String> {
        let decoded = percent_decode(path);
        // A symbolic link is the same store as its target.
        let target = |file: &str| Path::new(file).canonicalize().ok();
        let is_other_file = |file: &&str| {
            *file != chosen && Path::new(file).is_file() && target(file) != target(chosen)
        };
        match [decoded.as_str(), path, url].into_iter().find(is_other_file) {
            None => Ok(Self::File(chosen.into())),
            Some(other) => Err(format!(
                "the URL may mean the file {chosen:?} or the file {other:?}; keep the store under \
                 the first name, and move any other file away"
            )),
        }
    }
}

impl<'a> Syntax<'a> {
    fn parse(url: &'a str) -> Result<Self, String> {
        match DatabaseUrl::parse(url) {
            DatabaseUrl::Postgres(rest) => Ok(Self::Postgres(format!("postgres://{rest}"))),
            DatabaseUrl::File("") => {
                Err("the URL `file:` has no path; write, for example, `file:shop.db`".into())
            }
            // SQLite gives these a meaning. As paths, they would create a new, empty store.
            DatabaseUrl::File(path) if path.contains('?') || path == ":memory:" => {
                Err("a `file:` URL takes only a path, without `?` options or `:memory:`".into())
            }
            DatabaseUrl::File(path) => Ok(Self::FileUrl(path)),
            DatabaseUrl::Other("") => Err(format!("the URL is empty; {EXPECTED}")),
            DatabaseUrl::Other(pairs) if pairs.rsplit('=').skip(1).any(ends_with_keyword) => {
                Ok(Self::Postgres(pairs.to_owned()))
            }
            DatabaseUrl::Other(_) => Err(format!("the URL has no supported scheme; {EXPECTED}")),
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

/// Returns the file for the path of a `file:` URL: the decoded path, unless the undecoded path
/// exists, or is the only one whose directory exists.
fn file_of_url(path: &str) -> String {
    let has_directory = |path: &str| {
        let parent = Path::new(path).parent();
        parent.is_some_and(|parent| parent.as_os_str().is_empty() || parent.is_dir())
    };
    let decoded = percent_decode(path);
    if Path::new(path).exists() || (has_directory(path) && !has_directory(&decoded)) {
        path.to_owned()
    } else {
        decoded
    }
}

/// Decodes `%XX` escapes. Any other `%` is kept, and so is a path that would not decode to text.
fn percent_decode(path: &str) -> String {
    let decoded = percent_decode_str(path).decode_utf8().ok();
    decoded.filter(|decoded| !decoded.contains('\0')).unwrap_or(path.into()).into_owned()
}

fn names_server(text: &str) -> bool {
    text.split_whitespace().any(|word| word.starts_with("host=") || word.starts_with("dbname="))
}

fn ends_with_keyword(text: &str) -> bool {
    let word = text.split_whitespace().last();
    word.is_some_and(|word| KEYWORDS.contains(&word))
}

/// The options that mark a text as a connection string. Any of them may stand alone, because the
/// environment supplies the others.
const KEYWORDS: &[&str] = &[
    "host",
    "hostaddr",
    "port",
    "dbname",
    "service",
    "user",
    "password",
    "passfile",
    "options",
    "application_name",
    "connect_timeout",
    "target_session_attrs",
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
];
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
            ("user=shop port=5433", postgres("user=shop port=5433")),
            ("file:my%20l%C3%A4den%25.db", file("my läden%.db")),
            ("file:100%.db%+1%", file("100%.db%+1%")),
            ("file:50%ab.db", file("50%ab.db")),
            ("file:shop.db", file("shop.db")),
            ("file://shop.db", file("shop.db")),
            ("file:///var/host=1/shop.db", file("/var/host=1/shop.db")),
        ] {
            assert_eq!(Location::parse(url), expected, "{url}");
        }
    }

    #[test]
    fn path_is_accepted_only_where_the_text_is_no_url() {
        let locate = Location::parse_url_or_path;
        for url in ["file:a%20b", "file://a", "file:", "user=a port=1", "host=a", "mysql://a/b"] {
            assert_eq!(locate(url), Location::parse(url), "{url}");
        }
        for path in ["shop.db", "a%20b", "user=ada.db", "./file:a", "/a host=b", r"C:\shop.db"] {
            assert_eq!(locate(path), Ok(Location::File(path.into())), "{path}");
        }
    }

    #[test]
    fn new_file_in_a_directory_with_an_escape_in_its_name_is_not_decoded() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("feature%2Fcart");
        std::fs::create_dir(&directory).unwrap();
        let path = directory.join("shop.db");
        assert_eq!(Location::parse(&format!("file:{}", path.display())), Ok(Location::File(path)));
    }

    #[test]
    fn other_texts_are_refused_without_being_quoted() {
        let files = ["file:", "file:secret.db?mode=rwc", "file::memory:", "/var/secret.db"];
        for url in files.into_iter().chain(["", "secret.db", "mysql://ada:secret@db/shop"]) {
            assert!(!Location::parse(url).unwrap_err().contains("secret"), "{url}");
        }
    }
}
