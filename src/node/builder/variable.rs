//! Validation of a single environment variable.
//!
//! Errors never include the value, which may be a secret.

use std::io::ErrorKind;
use std::path::Path;

use crate::address::{Address, Endpoint, tidy, with_scheme};
use crate::node::cluster::seeds::split_seeds;
use crate::secret::SharedSecret;

/// An environment variable with a value.
#[derive(Clone, Copy)]
pub(super) struct Variable<'a> {
    /// The prefix of the name, such as `SHOP_`.
    pub(super) prefix: &'a str,
    /// The name without the prefix.
    pub(super) name: &'a str,
    pub(super) value: &'a str,
}

impl<'a> Variable<'a> {
    /// Returns the value as a secret. A path or the name of a variable is refused, because anyone
    /// can guess it. The file may be missing, so an existing directory other than the root
    /// suffices.
    pub(super) fn secret(self) -> Result<&'a str, String> {
        let Self { prefix, name, value } = self;
        if Path::new(value).ancestors().any(|path| path.parent().is_some() && path.exists()) {
            return Err(format!("the value is a path; use {prefix}{name}_FILE for a file"));
        }
        SharedSecret::new(value).check_expanded()?;
        Ok(value)
    }

    /// Returns the value if it is an endpoint. The error of `start` would quote an invalid value.
    pub(super) fn endpoint(self) -> Result<&'a str, String> {
        match with_scheme(&tidy(self.value), "tcp").parse::<Endpoint>() {
            Ok(_) => Ok(self.value),
            Err(_) => Err("expected an endpoint such as `tcp://host:2551`".to_owned()),
        }
    }

    /// Returns the value if it is a list of seeds. The error of `start` would quote an invalid
    /// seed.
    pub(super) fn seeds(self) -> Result<&'a str, String> {
        for (number, seed) in (1..).zip(split_seeds(self.value)) {
            let seed = with_scheme(&seed, "tcp");
            if seed.parse::<Endpoint>().is_err() && seed.parse::<Address>().is_err() {
                return Err(format!("seed {number} is not an address such as `tcp://host:2551`"));
            }
        }
        Ok(self.value)
    }

    /// Returns the contents of the file that the value names.
    pub(super) fn contents(self) -> Result<Vec<u8>, String> {
        let prefix = self.prefix;
        let literal_name = self.name.trim_end_matches("_FILE");
        std::fs::read(self.value).map_err(|error| match error.kind() {
            ErrorKind::PermissionDenied => format!("cannot read the file: {error}"),
            _ => format!(
                "the value is not the path of a file ({error}); use {prefix}{literal_name} to \
                 give the text directly"
            ),
        })
    }

    /// Parses the value as a boolean.
    pub(super) fn is_true(self) -> Result<bool, String> {
        parse_bool(self.value)
    }
}

/// Parses the boolean value of a variable or a setting.
pub(super) fn parse_bool(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "1" | "yes" | "on" => Ok(true),
        "false" | "0" | "no" | "off" => Ok(false),
        _ => Err("the value is neither true nor false".to_owned()),
    }
}
