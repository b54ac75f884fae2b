//! Connection options, merged in libpq's order of precedence: the connection string, its service,
//! and the environment.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::str::FromStr;

use super::keywords::{KEYWORDS, Keyword};
use super::syntax::{self, Pair};
use crate::config::decode_text;
use crate::files::display_path;

/// A function that looks up an environment variable.
pub(super) type Environment<'a> = &'a dyn Fn(&str) -> Option<OsString>;

/// The options in effect. Errors name an option, and never show a value that may be a secret.
pub(super) struct Options {
    values: BTreeMap<&'static str, Value>,
    /// The home directory, or `%APPDATA%` on Windows.
    home: Option<PathBuf>,
}

struct Value {
    bytes: Vec<u8>,
    /// The environment variable that the value came from.
    variable: Option<&'static str>,
}

impl Options {
    pub(super) fn read(string: &str, environment: Environment<'_>) -> Result<Self, String> {
        let home = environment(if cfg!(windows) { "APPDATA" } else { "HOME" });
        let home = home.filter(|home| !home.is_empty()).map(PathBuf::from);
        let mut options = Self { values: BTreeMap::new(), home };
        options.add_defaults(syntax::parse(string)?)?;
        let is_empty = options.values.is_empty();
        let service = options.text("service").map(str::to_owned);
        if let Some(service) = service.or_else(|| default_service(environment)) {
            check_value("service", service.as_bytes())?;
            options.add_defaults(options.read_service(&service, environment)?)?;
        }
        for keyword in KEYWORDS {
            if let Some(value) = keyword.variable.and_then(environment) {
                let value = Value { bytes: value.into_encoded_bytes(), variable: keyword.variable };
                options.values.entry(keyword.name).or_insert(value);
            }
        }
        // An empty string is usually an unset variable, not a request for the default server.
        if is_empty && options.text("host").or(options.text("hostaddr")).is_none() {
            return Err("the string is empty, and `PGHOST` is not set".to_owned());
        }
        options.check()?;
        Ok(options)
    }

    /// Returns the value of an option. As in libpq, an empty value selects the default.
    pub(super) fn bytes(&self, name: &str) -> Option<&[u8]> {
        debug_assert!(Keyword::find(name).is_some(), "{name}");
        self.values.get(name).map(|value| value.bytes.as_slice()).filter(|bytes| !bytes.is_empty())
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        std::str::from_utf8(self.bytes(name)?).ok()
    }

    /// Returns the items of a comma-separated option.
    pub(super) fn list(&self, name: &str) -> Vec<&str> {
        self.text(name).map(|list| list.split(',').collect()).unwrap_or_default()
    }

    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        let parse = |text: &str| text.trim().parse().map_err(|_| self.invalid(name, "an integer"));
        self.text(name).map(parse).transpose()
    }

    /// Returns the meaning of an option that has a fixed set of values.
    pub(super) fn choice<T: Copy>(
        &self,
        name: &str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>, String> {
        let Some(text) = self.text(name) else { return Ok(None) };
        let chosen = choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(text));
        chosen.map(|(_, meaning)| Some(*meaning)).ok_or_else(|| {
            let words: Vec<_> = choices.iter().map(|(word, _)| *word).collect();
            self.invalid(name, &format!("one of {}", words.join(", ")))
        })
    }

    /// Returns the path in an option, or else libpq's default file.
    pub(super) fn path(&self, name: &str, default: UserFile) -> Option<PathBuf> {
        self.text(name).map(PathBuf::from).or_else(|| self.user_file(default))
    }

    /// Returns whether the connection string or its service sets an option.
    pub(super) fn is_explicit(&self, name: &str) -> bool {
        self.bytes(name).is_some() && self.variable(name).is_none()
    }

    pub(super) fn invalid(&self, name: &str, expected: &str) -> String {
        format!("{} must be {expected}", self.label(name))
    }

    /// Names an option in an error.
    pub(super) fn label(&self, name: &str) -> String {
        match self.variable(name) {
            Some(variable) => format!("`{name}` (set by `{variable}`)"),
            None => format!("`{name}`"),
        }
    }

    fn variable(&self, name: &str) -> Option<&'static str> {
        self.values.get(name)?.variable
    }

    fn user_file(&self, file: UserFile) -> Option<PathBuf> {
        let (unix, windows) = match file {
            UserFile::Passwords => (".pgpass".to_owned(), "pgpass.conf"),
            UserFile::Services => (".pg_service.conf".to_owned(), ".pg_service.conf"),
            UserFile::Tls(name) => (format!(".postgresql/{name}"), name),
        };
        let home = self.home.as_ref()?;
        Some(if cfg!(windows) { home.join("postgresql").join(windows) } else { home.join(unix) })
    }

    /// Adds the options that are not set yet.
    fn add_defaults(&mut self, pairs: Vec<Pair>) -> Result<(), String> {
        let mut values = BTreeMap::new();
        let mut follows_secret = false;
        for Pair { key, value } in pairs {
            let keyword = Keyword::find(&key).ok_or_else(|| unknown(&key, follows_secret))?;
            follows_secret = SECRETS.contains(&keyword.name);
            values.insert(keyword.name, Value { bytes: value, variable: None });
        }
        values.append(&mut self.values);
        self.values = values;
        Ok(())
    }

    /// Returns the options of a service, from the user's service file or else from the system's
    /// service file.
    fn read_service(&self, name: &str, environment: Environment<'_>) -> Result<Vec<Pair>, String> {
        let user_file = environment("PGSERVICEFILE").map(PathBuf::from);
        let user_file = user_file.or_else(|| self.user_file(UserFile::Services));
        let directories = match environment("PGSYSCONFDIR") {
            Some(directory) => vec![PathBuf::from(directory)],
            None => SYSTEM_DIRECTORIES.iter().map(PathBuf::from).collect(),
        };
        let system_files = directories.iter().map(|directory| directory.join("pg_service.conf"));
        for file in user_file.into_iter().chain(system_files) {
            let Ok(bytes) = fs::read(&file) else { continue };
            let text = decode_text(&bytes).map_err(|error| {
                format!("cannot use the service file {}: {error}", display_path(&file))
            })?;
            if let Some(section) = section(&text, name) {
                return section;
            }
        }
        Err(format!("no service file defines the `service` `{name}`"))
    }

    fn check(&self) -> Result<(), String> {
        for keyword in KEYWORDS {
            let Some(value) = self.bytes(keyword.name) else { continue };
            check_value(keyword.name, value)?;
            let Some(supported) = keyword.supported else { continue };
            let label = self.label(keyword.name);
            if supported.is_empty() {
                return Err(format!("{label} is not supported"));
            }
            if !supported.iter().any(|word| word.as_bytes().eq_ignore_ascii_case(value)) {
                return Err(format!("{label} supports only {}", supported.join(", ")));
            }
        }
        Ok(())
    }
}

/// Returns the service that `PGSERVICE` names, if any.
fn default_service(environment: Environment<'_>) -> Option<String> {
    let service = environment("PGSERVICE")?.into_string().ok()?;
    (!service.is_empty()).then_some(service)
}

/// A file that libpq reads from the user's home directory.
#[derive(Clone, Copy)]
pub(super) enum UserFile {
    Passwords,
    Services,
    Tls(&'static str),
}

/// Rejects a value that is not UTF-8, or that may contain the password because of a typing error.
fn check_value(name: &str, value: &[u8]) -> Result<(), String> {
    if SECRETS.contains(&name) {
        return Ok(());
    }
    let text = std::str::from_utf8(value).map_err(|_| format!("`{name}` is not valid UTF-8"))?;
    let is_url = text.split_once("://").is_some_and(|(_, rest)| rest.contains('@'));
    let may_hold_password = is_url || text.to_ascii_lowercase().contains("password=");
    if may_hold_password && !["application_name", "options"].contains(&name) {
        return Err(format!(
            "`{name}` seems to contain a password; in a URL, the first option follows a `?` and \
             each further one a `&`"
        ));
    }
    Ok(())
}

fn unknown(key: &str, follows_secret: bool) -> String {
    let is_word = key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte));
    if follows_secret {
        // The key may be the rest of the password.
        "the option after the password is unknown; write `&` in a password as `%26`, or put a \
         password with spaces in `'`"
            .to_owned()
    } else if is_word {
        format!("unknown option `{key}`")
    } else {
        "an option has a malformed name; a URL starts with `postgres://`".to_owned()
    }
}

/// Returns the options below `[name]` in a service file.
fn section(contents: &str, name: &str) -> Option<Result<Vec<Pair>, String>> {
    let header = format!("[{name}]");
    let lines = contents.lines().map(str::trim);
    let mut lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.find(|line| line.starts_with(&header))?;
    let parse = |line: &str| {
        let pair = line.split_once('=').map(|(key, value)| Pair::new(key, value));
        pair.ok_or_else(|| format!("a line of the `service` `{name}` is missing `=`"))
    };
    // In a service file, the first occurrence of an option takes precedence.
    let lines: Vec<_> = lines.take_while(|line| !line.starts_with('[')).collect();
    Some(lines.into_iter().rev().map(parse).collect())
}

const SECRETS: [&str; 2] = ["password", "sslpassword"];
/// The directories in which the libpq builds of Linux distributions search for `pg_service.conf`.
const SYSTEM_DIRECTORIES: [&str; 3] = ["/etc/postgresql-common", "/etc/sysconfig/pgsql", "/etc"];
