//! Configuration from environment variables, and changing single settings by path.

use std::env;
use std::ffi::OsString;
use std::fmt::Display;

use serde::de::value::{MapAccessDeserializer, MapDeserializer};
use serde::de::{Deserializer, Expected, IntoDeserializer, Unexpected, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};

use super::strategy::parse_strategy;
use super::variable::{Variable, parse_bool};
use super::{NodeBuilder, certificate};
use crate::config::{SettingsGroup, distance};
use crate::membership::ClusterSettings;
use crate::secret::SharedSecret;
use crate::settings::{Preset, Settings};

/// The error returned for an invalid environment variable. No node was started.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("the environment variable {name}: {why}")]
#[non_exhaustive]
pub struct VariableError {
    /// The name of the variable.
    pub name: String,
    /// The reason why the variable is invalid.
    pub why: String,
}

/// The error returned for an unknown setting or an invalid value.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("the setting `{path}`: {why}")]
#[non_exhaustive]
pub struct SettingError {
    /// The path of the setting, as given by the caller.
    pub path: String,
    /// The reason why the path or the value is invalid.
    pub why: String,
}

debug_in_words!(VariableError, SettingError);

/// A single setting as a tree of strings, which serde can deserialize.
enum Tree<'a> {
    Leaf(&'a str),
    Branch(&'a str, Box<Tree<'a>>),
}

/// The error of a [`Tree`]. Unlike serde's own errors, it omits the value, which may be a secret.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct ValueError(String);

impl NodeBuilder {
    /// Applies the environment variables whose names start with `prefix` and `_`. Other variables
    /// and empty variables are ignored.
    ///
    /// | Variable | Equivalent |
    /// |---|---|
    /// | `SHOP_LISTEN`, `SHOP_ADVERTISE` | [`listen`](Self::listen), [`advertise`](Self::advertise) |
    /// | `SHOP_DATABASE` | `database`, which needs the feature `store` |
    /// | `SHOP_SEEDS`, `SHOP_SEEDS_FILE` | [`seeds`](Self::seeds), separated by commas or spaces; [`seeds_file`](Self::seeds_file) |
    /// | `SHOP_MEMBERS_FILE` | [`members_file`](Self::members_file) |
    /// | `SHOP_ROLES` | [`roles`](Self::roles), separated by commas or spaces |
    /// | `SHOP_DATA_CENTRE`, `SHOP_APP_VERSION` | [`data_centre`](Self::data_centre), [`app_version`](Self::app_version) |
    /// | `SHOP_SECRET`, `SHOP_SECRET_FILE` | [`shared_secret`](Self::shared_secret), given directly or in a file |
    /// | `SHOP_SECRET_FORMER`, `SHOP_SECRET_FORMER_FILE` | [`SharedSecret::or`], for rotating the secret |
    /// | `SHOP_SECRET_OPTIONAL` | [`SharedSecret::optional`], if `true` |
    /// | `SHOP_ALLOW_PLAINTEXT` | [`allow_plaintext`](Self::allow_plaintext), if `true` |
    /// | `SHOP_TLS_CERT`, `SHOP_TLS_KEY`, `SHOP_TLS_CA` | The files of `Identity::from_pem_files`, for `tls://` and `quic://` if their features are enabled |
    /// | `SHOP_PRESET` | [`preset`](Self::preset): `local`, `lan` or `wan` |
    /// | `SHOP_DOWNING_STRATEGY` | [`downing`](Self::downing): `keep-majority`, `static-quorum=3`, `keep-oldest`, `keep-oldest=alone` ([`Alone::Keep`](crate::membership::downing::Alone::Keep)) or `down-all`; ` role=db` may follow the first four |
    /// | `SHOP_OUTBOX_MAX_BYTES` and similar | A field of [`Settings`] or [`ClusterSettings`], named by its path, with a value such as `16MiB`, `5s` or `fixed=20s` |
    ///
    /// The preset is applied before individual settings, regardless of the order of the variables.
    /// An empty variable counts as unset, but an empty secret is an error.
    ///
    /// # Errors
    /// Returns [`VariableError`] if a value is invalid, or if a name is probably a misspelling of a
    /// known variable. The error omits the value, which may be a secret.
    // All code that parses single settings is `#[inline]`, so that only programs that call the code
    // compile it. The code is a large part of the library.
    #[inline]
    pub fn from_env(self, prefix: &str) -> Result<Self, VariableError> {
        self.apply_variables(prefix, env::vars_os())
    }

    /// Sets a field of [`Settings`] or [`ClusterSettings`] by its path, such as `outbox.max_bytes`,
    /// from a string such as `16MiB` or `5s`. The path `downing.strategy` selects a built-in
    /// strategy, with the values of [`from_env`](Self::from_env).
    ///
    /// Call this method after [`preset`](Self::preset), which replaces all settings.
    ///
    /// # Errors
    /// Returns [`SettingError`] if the path names no setting, or if the value is invalid.
    #[inline]
    pub fn setting(mut self, path: &str, value: &str) -> Result<Self, SettingError> {
        let invalid = |reason| SettingError { path: path.to_owned(), why: reason };
        let name = variable_name(path);
        if name == "DOWNING_STRATEGY" {
            self.cluster.strategy = Some(parse_strategy(value.trim()).map_err(invalid)?);
            return Ok(self);
        }
        let is_known = set_by_variable(&mut self.settings, &name, value).map_err(invalid)?
            || set_by_variable(&mut self.cluster.settings, &name, value).map_err(invalid)?;
        if !is_known {
            let closest =
                setting_paths().min_by_key(|known| distance(path, known)).unwrap_or_default();
            return Err(invalid(format!("unknown setting; the closest match is `{closest}`")));
        }
        Ok(self)
    }

    fn apply_variables(
        self,
        prefix: &str,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, VariableError> {
        let name_prefix = format!("{}_", prefix.trim_end_matches('_'));
        let invalid = |name: &str, why| VariableError { name: format!("{name_prefix}{name}"), why };
        let mut variables = Vec::new();
        let mut empty_secret = None;
        for (name, value) in environment {
            let name = name.to_str().and_then(|name| name.strip_prefix(&name_prefix));
            let Some(name) = name else { continue };
            match value.to_str().map(|value| unquote(name, value)) {
                Some("") if is_secret(name) => empty_secret = Some(name.to_owned()),
                Some("") => {}
                _ if known_variables().all(|known| known != name) => {
                    reject_misspelt(name).map_err(|reason| invalid(name, reason))?;
                    tracing::info!(
                        name,
                        "environment variable ignored: it is not a setting of the node"
                    );
                }
                Some(value) => variables.push((name.to_owned(), value.to_owned())),
                None => return Err(invalid(name, "the value is not valid UTF-8".to_owned())),
            }
        }
        // A template may set both variables, and fill only one.
        let has_secret = variables.iter().any(|(name, _)| is_secret(name));
        if let Some(name) = empty_secret.filter(|_| !has_secret) {
            let reason = "the value is empty; give it a value, or unset the variable";
            return Err(invalid(&name, reason.to_owned()));
        }
        variables.sort_by(|(one, _), (other, _)| sort_key(one).cmp(&sort_key(other)));
        warn_if_two_secrets(&variables, &name_prefix);
        let mut builder =
            self.apply_tls_variables(&variables).map_err(|(name, reason)| invalid(name, reason))?;
        for (name, value) in &variables {
            let variable = Variable { prefix: &name_prefix, name, value };
            builder = builder.apply_variable(variable).map_err(|reason| invalid(name, reason))?;
        }
        Ok(builder)
    }

    /// Suppresses the warning about seeds that replace `single_node()`, because variables are meant
    /// to override the program's defaults.
    fn overriding(mut self) -> Self {
        self.cluster.seed_conflict = None;
        self
    }

    #[inline]
    fn apply_variable(mut self, variable: Variable<'_>) -> Result<Self, String> {
        let Variable { name, value, .. } = variable;
        let words = || value.split([',', ' ']).filter(|word| !word.is_empty()).map(str::to_owned);
        Ok(match name {
            "LISTEN" => self.listen(variable.endpoint()?),
            "ADVERTISE" => self.advertise(variable.endpoint()?),
            #[cfg(feature = "store")]
            "DATABASE" => self.database(value),
            #[cfg(not(feature = "store"))]
            "DATABASE" => return Err("this program was built without the feature `store`".into()),
            "SEEDS" => self.seeds([variable.seeds()?]).overriding(),
            "SEEDS_FILE" => self.seeds_file(value).overriding(),
            "MEMBERS_FILE" => self.members_file(value),
            "ROLES" => self.roles(words()).check_profile()?,
            "DATA_CENTRE" => self.data_centre(value).check_profile()?,
            "APP_VERSION" => self.app_version(value).check_profile()?,
            "SECRET" => self.shared_secret(variable.secret()?),
            "SECRET_FILE" => self.shared_secret(variable.contents()?),
            "SECRET_FORMER" => self.change_secret(|secret| Ok(secret.or(variable.secret()?)))?,
            "SECRET_FORMER_FILE" => {
                self.change_secret(|secret| Ok(secret.or(variable.contents()?)))?
            }
            "SECRET_OPTIONAL" if variable.is_true()? => {
                self.change_secret(|secret| Ok(secret.optional()))?
            }
            "ALLOW_PLAINTEXT" if variable.is_true()? => self.allow_plaintext(),
            "SECRET_OPTIONAL" | "ALLOW_PLAINTEXT" => self,
            // `apply_tls_variables` has already processed these variables together.
            name if certificate::TLS_VARIABLES.contains(&name) => self,
            "DOWNING_STRATEGY" => {
                self.cluster.strategy = Some(parse_strategy(value)?);
                self
            }
            "PRESET" => {
                let preset = Preset::deserialize(Tree::Leaf(&value.to_ascii_lowercase()));
                self.preset(preset.map_err(|error| error.to_string())?)
            }
            name => {
                if !set_by_variable(&mut self.settings, name, value)? {
                    set_by_variable(&mut self.cluster.settings, name, value)?;
                }
                self
            }
        })
    }

    /// Modifies the secret that other variables or the program have set.
    fn change_secret(
        mut self,
        change: impl FnOnce(SharedSecret) -> Result<SharedSecret, String>,
    ) -> Result<Self, String> {
        let secret = self
            .secret
            .take()
            .ok_or("this variable requires a shared secret, but none is configured")?;
        Ok(self.shared_secret(change(secret)?))
    }

    /// Validates the profile now instead of at startup, so that the error can name the offending
    /// variable.
    fn check_profile(self) -> Result<Self, String> {
        self.cluster.profile().map_err(|error| error.to_string())?;
        Ok(self)
    }
}

/// Trims white space from a value, and removes the quotes that env files may leave. A secret keeps
/// its quotes, which may be part of the secret.
fn unquote<'a>(name: &str, value: &'a str) -> &'a str {
    let value = value.trim();
    let strip_quotes = |quote| {
        let inner = value.strip_prefix(quote)?.strip_suffix(quote)?;
        // In a list, each item may have its own quotes.
        (!inner.contains(quote)).then_some(inner.trim())
    };
    match name {
        "SECRET" | "SECRET_FORMER" => value,
        _ => strip_quotes('"').or_else(|| strip_quotes('\'')).unwrap_or(value),
    }
}

/// Changes the setting with the given variable name. Returns whether the setting exists.
fn set_by_variable<K: SettingsGroup + Clone>(
    settings: &mut K,
    name: &str,
    value: &str,
) -> Result<bool, String> {
    let known = names::<K>();
    let Some(path) = known.iter().find(|path| variable_name(path) == name) else {
        return Ok(false);
    };
    let tree = |tree, name| Tree::Branch(name, Box::new(tree));
    let tree = path.rsplit('.').fold(Tree::Leaf(value), tree);
    *settings = settings.clone().change(tree).map_err(|error| error.to_string())?;
    Ok(true)
}

/// Rejects an unknown variable whose name is close to a known name. Other unknown variables may
/// belong to the application, and are allowed.
#[inline]
fn reject_misspelt(name: &str) -> Result<(), String> {
    let name = name.to_ascii_uppercase();
    let similar =
        known_variables().filter(|known| distance(&name, known) <= known.len().min(10) / 5);
    match similar.min_by_key(|known| distance(&name, known)) {
        Some(known) => Err(format!("unknown variable; the closest match ends with {known}")),
        None => Ok(()),
    }
}

/// Returns the sort key that orders the variables. The preset comes first. The rest are ordered by
/// name, because `SECRET_FORMER` requires the current secret to be set.
fn sort_key(name: &str) -> (bool, &str) {
    (name != "PRESET", name)
}

/// Returns whether the variable `name` gives the current secret.
fn is_secret(name: &str) -> bool {
    matches!(name, "SECRET" | "SECRET_FILE")
}

/// Warns if both `SECRET` and `SECRET_FILE` are set. The file takes precedence.
fn warn_if_two_secrets(variables: &[(String, String)], name_prefix: &str) {
    let is_set = |wanted: &str| variables.iter().any(|(name, _)| name == wanted);
    if is_set("SECRET") && is_set("SECRET_FILE") {
        let name = format!("{name_prefix}SECRET");
        tracing::warn!(name, "environment variable ignored: SECRET_FILE takes precedence");
    }
}

/// Returns the names of all known variables, without the prefix.
#[inline]
fn known_variables() -> impl Iterator<Item = String> {
    setting_paths()
        .map(|path| variable_name(&path))
        .chain(NON_SETTING_VARIABLES.iter().map(|name| (*name).to_owned()))
}

/// Returns the paths of all settings.
#[inline]
fn setting_paths() -> impl Iterator<Item = String> {
    names::<Settings>().into_iter().chain(names::<ClusterSettings>())
}

fn names<K: SettingsGroup>() -> Vec<String> {
    let mut names = Vec::new();
    K::add_names("", &mut names);
    names
}

/// Converts the path of a setting to its variable name.
fn variable_name(path: &str) -> String {
    path.replace('.', "_").to_ascii_uppercase()
}

impl serde::de::Error for ValueError {
    fn custom<T: Display>(message: T) -> Self {
        Self(message.to_string())
    }

    fn invalid_type(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self(format!("invalid value; expected {expected}"))
    }

    fn invalid_value(value: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::invalid_type(value, expected)
    }

    fn unknown_variant(_: &str, expected: &'static [&'static str]) -> Self {
        Self(format!("invalid value; expected one of: {}", expected.join(", ")))
    }
}

impl<'de, 'a: 'de> IntoDeserializer<'de, ValueError> for Tree<'a> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Splits a string into an enum variant and its value, as in `fixed=20s`. For a bare value such as
/// `20s`, the variant is inferred.
fn split_variant<'a>(text: &'a str, choices: &[&str]) -> Option<(&'a str, &'a str)> {
    if !text.as_bytes().first()?.is_ascii_digit() {
        return text.split_once('=');
    }
    let choice = if choices.contains(&"fixed") { "fixed" } else { "members" };
    choices.contains(&choice).then_some((choice, text))
}

/// Generates deserializer methods that parse a string as the requested type.
macro_rules! parse {
    ($($method:ident $visit:ident),*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
            match &self {
                Self::Leaf(text) => match text.parse() {
                    Ok(value) => visitor.$visit(value),
                    Err(_) => self.deserialize_any(visitor),
                },
                Self::Branch(..) => self.deserialize_any(visitor),
            }
        }
    )*};
}

impl<'de, 'a: 'de> Deserializer<'de> for Tree<'a> {
    type Error = ValueError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        match self {
            Self::Leaf(text) => visitor.visit_borrowed_str(text),
            Self::Branch(name, tree) => {
                visitor.visit_map(MapDeserializer::new(std::iter::once((name, *tree))))
            }
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ValueError> {
        match self {
            Self::Leaf(text) => match split_variant(text, variants) {
                Some((variant, value)) => {
                    let map = std::iter::once((variant.trim(), Self::Leaf(value.trim())));
                    MapAccessDeserializer::new(MapDeserializer::new(map))
                        .deserialize_enum(name, variants, visitor)
                }
                None => text.into_deserializer().deserialize_enum(name, variants, visitor),
            },
            Self::Branch(..) => self.deserialize_any(visitor),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, ValueError> {
        match self {
            Self::Leaf(text) => visitor.visit_bool(parse_bool(text).map_err(ValueError)?),
            Self::Branch(..) => self.deserialize_any(visitor),
        }
    }

    parse! {
        deserialize_u8 visit_u8, deserialize_u16 visit_u16,
        deserialize_u32 visit_u32, deserialize_u64 visit_u64, deserialize_i64 visit_i64,
        deserialize_f64 visit_f64
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i128 u128 f32 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

/// The variables that do not correspond to a field of the settings.
const NON_SETTING_VARIABLES: &[&str] = &[
    "LISTEN",
    "ADVERTISE",
    "DATABASE",
    "SEEDS",
    "SEEDS_FILE",
    "MEMBERS_FILE",
    "ROLES",
    "DATA_CENTRE",
    "APP_VERSION",
    "SECRET",
    "SECRET_FILE",
    "SECRET_FORMER",
    "SECRET_FORMER_FILE",
    "SECRET_OPTIONAL",
    "ALLOW_PLAINTEXT",
    "TLS_CERT",
    "TLS_KEY",
    "TLS_CA",
    "PRESET",
    "DOWNING_STRATEGY",
];

#[cfg(test)]
mod tests {
    use std::num::NonZeroUsize;
    use std::time::Duration;

    use super::*;
    use crate::membership::downing::{
        Alone, DownAll, DowningStrategy, KeepMajority, KeepOldest, StableAfter, StaticQuorum,
    };
    use crate::settings::PushTo;

    fn builder(variables: &[(&str, &str)]) -> Result<NodeBuilder, String> {
        let all =
            variables.iter().map(|(name, value)| (OsString::from(name), OsString::from(value)));
        NodeBuilder::new("Shop".to_owned())
            .apply_variables("SHOP", all)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn seeds_variable_replaces_single_node_without_warning() {
        let variable = Variable { prefix: "SHOP_", name: "SEEDS", value: "shop-0:2551" };
        let node =
            NodeBuilder::new("Shop".to_owned()).single_node().apply_variable(variable).unwrap();
        assert!(node.cluster.lists_seeds());
        assert_eq!(node.cluster.seed_conflict, None);
    }

    #[test]
    fn variables_set_endpoints_and_settings_after_preset() {
        let node = builder(&[
            ("SHOP_LISTEN", " tcp://0.0.0.0:2551\r\n"),
            ("SHOP_ADVERTISE", "tcp://shop-1:2551"),
            ("SHOP_SEEDS", "shop-0:2551, shop-1:2551"),
            ("SHOP_ROLES", "\"web, till\""),
            ("SHOP_DATA_CENTRE", "'north'"),
            ("SHOP_ALLOW_PLAINTEXT", "\"Yes\""),
            ("SHOP_ASSOCIATION_PING_INTERVAL", "90s"),
            ("SHOP_OUTBOX_MAX_BYTES", "2MiB"),
            ("SHOP_STATE_PUSH_TO", "all"),
            ("SHOP_DOWNING_STABLE_AFTER", "fixed = 20s"),
            ("SHOP_PRESET", "wan"),
            ("SHOP_DATABASE_URL", "postgres://elsewhere"),
            ("SHOP_KEYBOARD", "qwertz"),
            ("SHOP_APP_VERSION", "\"\""),
            ("SHOPPING_LISTEN", "nowhere"),
        ])
        .unwrap();
        assert_eq!(node.listen_plan.listen.as_deref(), Some("tcp://0.0.0.0:2551"));
        assert_eq!(node.listen_plan.advertise.as_deref(), Some("tcp://shop-1:2551"));
        assert_eq!(node.cluster.seeds, ["shop-0:2551, shop-1:2551"]);
        assert_eq!(node.cluster.roles, Some(vec!["web".to_owned(), "till".to_owned()]));
        assert_eq!(node.cluster.app_version, None);
        assert!(node.listen_plan.plaintext == crate::transport::PlaintextPolicy::Anywhere);
        let mut expected = Settings::wan();
        expected.association.ping_interval = Duration::from_secs(90);
        (expected.outbox.max_bytes, expected.state.push_to) = (2 << 20, PushTo::All);
        assert_eq!(node.settings, expected);
        let mut expected = ClusterSettings::wan();
        expected.downing.stable_after = StableAfter::Fixed(Duration::from_secs(20));
        assert_eq!(node.cluster.settings, expected);
    }

    #[test]
    fn setting_is_changed_by_path() {
        let builder = || NodeBuilder::new("Shop".to_owned());
        let node = builder().setting("outbox.max_bytes", "2MiB").unwrap();
        let node = node.setting("downing.stable_after", "20s").unwrap();
        assert_eq!(node.settings.outbox.max_bytes, 2 << 20);
        let stable_after = StableAfter::Fixed(Duration::from_secs(20));
        assert_eq!(node.cluster.settings.downing.stable_after, stable_after);
        let error = builder().setting("outbox.max_byte", "1").unwrap_err().to_string();
        let expected = "the setting `outbox.max_byte`: unknown setting; the closest match is \
             `outbox.max_bytes`";
        assert_eq!(error, expected);
        let error = builder().setting("outbox.max_bytes", "much").unwrap_err().to_string();
        assert!(error.starts_with("the setting `outbox.max_bytes`: "), "{error}");
    }

    #[test]
    fn invalid_variable_error_gives_name_and_remedy() {
        for (name, value, expected) in [
            ("SHOP_SEED", "a:1", "SHOP_SEED: unknown variable; the closest match ends with SEEDS"),
            ("SHOP_OUTBOX_MAX_BYTE", "1", "closest match ends with OUTBOX_MAX_BYTES"),
            ("SHOP_SECRTE", "x", "closest match ends with SECRET"),
            ("SHOP_SECERT", "x", "closest match ends with SECRET"),
            ("SHOP_SERCET", "x", "closest match ends with SECRET"),
            ("SHOP_LISTNE", "x", "closest match ends with LISTEN"),
            ("SHOP_SEDES", "x", "closest match ends with SEEDS"),
            ("SHOP_secret", "x", "closest match ends with SECRET"),
            ("SHOP_OUTBOX_MAX_BYTES", "many", "MAX_BYTES: invalid value; expected a size"),
            ("SHOP_ASSOCIATION_PING_INTERVAL", "5", "expected a duration with a unit"),
            ("SHOP_OUTBOX_MAX_FRAMES", "few", "MAX_FRAMES: invalid value; expected"),
            ("SHOP_PRESET", "moon", "local, lan, wan"),
            ("SHOP_LISTEN", "2551", "tcp://host:2551"),
            ("SHOP_SEEDS", "a:2551, b", "tcp://host:2551"),
            ("SHOP_ALLOW_PLAINTEXT", "maybe", "neither true nor false"),
            ("SHOP_APP_VERSION", "1 0", "SHOP_APP_VERSION: "),
            ("SHOP_SECRET", " ", "SHOP_SECRET: the value is empty"),
            ("SHOP_SECRET_FILE", "\"\"", "SHOP_SECRET_FILE: the value is empty"),
            ("SHOP_SECRET", "${THE_SECRET_OF_THE_SHOP}", "not expanded"),
            ("SHOP_SECRET", "$THE_SECRET_OF_THE_SHOP", "not expanded"),
            ("SHOP_SECRET_FILE", "/nowhere/at/all", "use SHOP_SECRET to give the text directly"),
            ("SHOP_SECRET_FORMER", "6f1ed002ab5595859014ebf0951522d9", "requires a shared secret"),
            ("SHOP_DOWNING_STRATEGY", "keep-all", "expected keep-majority"),
            ("SHOP_DOWNING_STRATEGY", "keep-oldest db", "role=db may follow"),
            ("SHOP_DOWNING_STRATEGY", "static-quorum=0", "static-quorum=3"),
        ] {
            let error = builder(&[(name, value)]).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn errors_never_contain_the_value() {
        let secret = "6f1ed002ab5595859014ebf0951522d9";
        for name in known_variables() {
            for start in ["", "32MiB SHOP_SECRET=", "a:2551 SHOP_SECRET=", "fixed="] {
                let result = builder(&[(&format!("SHOP_{name}"), &format!("{start}{secret}"))]);
                let error = result.err().unwrap_or_default();
                assert!(!error.contains("6f1ed"), "{error}");
                // Otherwise `start` would report the invalid address, and quote it.
                let is_address = ["LISTEN", "ADVERTISE", "SEEDS"].contains(&&*name);
                assert!(!is_address || !error.is_empty(), "{name}={start}");
            }
        }
    }

    #[test]
    fn empty_secret_variable_is_unset_if_the_other_gives_the_secret() {
        let secret = ("SHOP_SECRET", "6f1ed002ab5595859014ebf0951522d9");
        let node = builder(&[("SHOP_SECRET_FILE", ""), ("SHOP_SECRET_FORMER", ""), secret]);
        assert_eq!(node.unwrap().secret.unwrap().fault(), None);
    }

    #[test]
    fn path_of_a_file_is_not_used_as_a_secret() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let unmounted = file.path().with_extension("missing").join("secret");
        for path in [file.path(), &unmounted] {
            let error = builder(&[("SHOP_SECRET", path.to_str().unwrap())]).unwrap_err();
            assert!(error.contains("SHOP_SECRET_FILE"), "{error}");
        }
        assert!(builder(&[("SHOP_SECRET", "/k3+yRZzQv1c0bX8m2Jt5w==")]).is_ok());
    }

    #[test]
    fn settings_and_flags_accept_the_same_booleans() {
        for (words, expected) in [
            (["true", "True", "1", "yes", "ON"], true),
            (["false", "False", "0", "no", "OFF"], false),
        ] {
            for word in words {
                let node =
                    builder(&[("SHOP_FAILOVER_ENABLED", word), ("SHOP_ALLOW_PLAINTEXT", word)]);
                let node = node.unwrap();
                let allows_plaintext =
                    node.listen_plan.plaintext == crate::transport::PlaintextPolicy::Anywhere;
                assert_eq!(
                    [node.cluster.settings.failover.enabled, allows_plaintext],
                    [expected; 2]
                );
            }
        }
    }

    #[cfg(feature = "store")]
    #[tokio::test]
    async fn database_variable_overrides_the_database_of_the_program() {
        let folder = tempfile::tempdir().unwrap();
        let [default, chosen] = ["shop.db", "production.db"].map(|name| folder.path().join(name));
        let variables = [("SHOP_DATABASE".into(), format!("file:{}", chosen.display()).into())];
        let node =
            NodeBuilder::new("Shop".to_owned()).database(format!("file:{}", default.display()));
        let node = node.apply_variables("SHOP", variables).unwrap().start().await.unwrap();
        node.shutdown(Duration::ZERO).await;
        assert!(chosen.exists() && !default.exists());
    }

    #[cfg(not(feature = "store"))]
    #[test]
    fn database_variable_is_refused_without_the_feature() {
        assert!(builder(&[("SHOP_DATABASE", "file:shop.db")]).unwrap_err().contains("`store`"));
    }

    #[test]
    fn manual_lists_all_variables_and_no_others() {
        let manual = include_str!("../../../docs/reference/settings.md");
        let letters = |letter: char| letter.is_ascii_uppercase() || letter == '_';
        let named: Vec<_> = manual
            .split("SHOP_")
            .skip(1)
            .map(|rest| rest.split(|letter| !letters(letter)).next().unwrap_or_default())
            .collect();
        let missing: Vec<_> =
            NON_SETTING_VARIABLES.iter().filter(|name| !named.contains(name)).collect();
        let unknown: Vec<_> =
            named.iter().filter(|name| known_variables().all(|known| known != **name)).collect();
        assert!(missing.is_empty() && unknown.is_empty(), "{missing:?} {unknown:?}");
    }

    #[test]
    fn secret_file_takes_precedence_over_secret() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("secret");
        std::fs::write(&file, "6f1ed002ab5595859014ebf0951522d9").unwrap();
        let file = ("SHOP_SECRET_FILE", file.to_str().unwrap());
        // This secret is too short, so the check passes only if the file takes precedence.
        let both = builder(&[("SHOP_SECRET", "short"), file]).unwrap();
        assert_eq!(both.secret.unwrap().fault(), None);
    }

    #[test]
    fn variables_configure_secret_rotation() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("next");
        std::fs::write(&file, "1d3e7d2c6ab14f51b0a0fb2ad06ad1f5\n").unwrap();
        let node = builder(&[
            ("SHOP_SECRET_OPTIONAL", "true"),
            ("SHOP_SECRET_FORMER", "6f1ed002ab5595859014ebf0951522d9"),
            ("SHOP_SECRET_FILE", file.to_str().unwrap()),
        ]);
        let secret = node.unwrap().secret.unwrap();
        assert_eq!(
            (format!("{secret:?}"), secret.is_optional),
            ("SharedSecret { secrets: 2, .. }".to_owned(), true)
        );
        assert_eq!(secret.fault(), None);
    }

    #[test]
    fn downing_strategy_is_parsed_by_name() {
        let size = NonZeroUsize::new(3).unwrap();
        for (text, strategy) in [
            ("keep-majority", &KeepMajority::new() as &dyn DowningStrategy),
            ("Keep_Majority role=db", &KeepMajority::new().with_role("db")),
            ("static-quorum=3", &StaticQuorum::new(size)),
            ("static-quorum=3  role=db", &StaticQuorum::new(size).with_role("db")),
            ("keep-oldest", &KeepOldest::new(Alone::Down)),
            ("keep-oldest=alone role=db", &KeepOldest::new(Alone::Keep).with_role("db")),
            ("down-all", &DownAll),
        ] {
            let node = builder(&[("SHOP_DOWNING_STRATEGY", text)]).unwrap();
            assert_eq!(node.cluster.strategy.unwrap().identity(), strategy.identity(), "{text}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn application_variables_may_be_non_utf8() {
        use std::os::unix::ffi::OsStringExt;

        let apply = |name: &str| {
            let latin = OsString::from_vec(b"caf\xe9".to_vec());
            let variables = [(OsString::from(name), latin)];
            NodeBuilder::new("Shop".to_owned()).apply_variables("SHOP", variables).map(drop)
        };
        assert_eq!(apply("SHOP_SLOGAN"), Ok(()));
        assert!(apply("SHOP_ROLES").unwrap_err().to_string().contains("not valid UTF-8"));
    }
}
