//! Configuration from environment variables, and changing single settings by path.

use std::env;
use std::ffi::{OsStr, OsString};

use serde::de::value::{Error as ValueError, MapAccessDeserializer, MapDeserializer};
use serde::de::{Deserializer, IntoDeserializer, Visitor};
use serde::{Deserialize, forward_to_deserialize_any};

use super::strategy::parse_strategy;
use super::variable::Variable;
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

impl NodeBuilder {
    /// Applies the environment variables whose names start with `prefix` and `_`. Other variables
    /// and empty variables are ignored.
    ///
    /// | Variable | Equivalent |
    /// |---|---|
    /// | `SHOP_LISTEN`, `SHOP_ADVERTISE` | [`listen`](Self::listen), [`advertise`](Self::advertise) |
    /// | `SHOP_SEEDS`, `SHOP_SEEDS_FILE` | [`seeds`](Self::seeds), separated by commas or spaces; [`seeds_file`](Self::seeds_file) |
    /// | `SHOP_MEMBERS_FILE` | [`members_file`](Self::members_file) |
    /// | `SHOP_ROLES` | [`roles`](Self::roles), separated by commas or spaces |
    /// | `SHOP_DATA_CENTRE`, `SHOP_APP_VERSION` | [`data_centre`](Self::data_centre), [`app_version`](Self::app_version) |
    /// | `SHOP_SECRET`, `SHOP_SECRET_FILE` | [`shared_secret`](Self::shared_secret), given directly or in a file |
    /// | `SHOP_SECRET_FORMER`, `SHOP_SECRET_FORMER_FILE` | [`SharedSecret::or`], for rotating the secret |
    /// | `SHOP_SECRET_OPTIONAL` | [`SharedSecret::optional`], if `true` |
    /// | `SHOP_ALLOW_PLAINTEXT` | [`allow_plaintext`](Self::allow_plaintext), if `true` |
    /// | `SHOP_ENCRYPTED_ONLY` | [`encrypted_only`](Self::encrypted_only), if `true` |
    /// | `SHOP_TLS_CERT`, `SHOP_TLS_KEY`, `SHOP_TLS_CA` | The files of `Identity::from_pem_files`, for `tls://` and `quic://` if their features are enabled |
    /// | `SHOP_PRESET` | [`preset`](Self::preset): `local`, `lan` or `wan` |
    /// | `SHOP_DOWNING_STRATEGY` | [`downing`](Self::downing): `keep-majority`, `static-quorum=3`, `keep-oldest`, `keep-oldest=alone` ([`Alone::Keep`](crate::membership::downing::Alone::Keep)) or `down-all`; ` role=db` may follow the first four |
    /// | `SHOP_OUTBOX_MAX_BYTES` and similar | A field of [`Settings`] or [`ClusterSettings`], named by its path, with a value such as `16MiB`, `5s` or `fixed=20s` |
    ///
    /// The preset is applied before individual settings, regardless of the order of the variables.
    ///
    /// # Errors
    /// Returns [`VariableError`] if a value is invalid, or if a name is probably a misspelling of a
    /// known variable.
    ///
    /// Some unknown variables only cause a logged warning: names that contain `SECRET`, `KEY` or
    /// `TLS`, and names that differ from a known variable only in case.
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
        let strip_prefix = |(name, value): (OsString, OsString)| {
            let name = name.into_string().ok()?;
            Some((name.strip_prefix(&name_prefix)?.to_owned(), value))
        };
        let mut variables = Vec::<(String, String)>::new();
        let environment = environment
            .into_iter()
            .inspect(|(name, _)| warn_if_prefix_case_differs(name, &name_prefix));
        for (name, value) in environment.filter_map(strip_prefix) {
            let reason = "the value is not valid UTF-8".to_owned();
            match value.into_string() {
                Ok(value) => match unquote(&name, &value) {
                    "" if ["SECRET", "SECRET_FILE"].contains(&&*name) => {
                        tracing::warn!(
                            "{name_prefix}{name} is empty and is ignored; it does not configure a \
                             shared secret"
                        );
                    }
                    "" => {}
                    value => {
                        reject_embedded_variable(Variable {
                            prefix: &name_prefix,
                            name: &name,
                            value,
                        })?;
                        variables.push((name, value.to_owned()));
                    }
                },
                Err(_) if known_variables().all(|known| known != name) => reject_misspelt(&name)
                    .map_err(|reason| VariableError {
                        name: format!("{name_prefix}{name}"),
                        why: reason,
                    })?,
                Err(_) => {
                    return Err(VariableError {
                        name: format!("{name_prefix}{name}"),
                        why: reason,
                    });
                }
            }
        }
        variables.sort_by(|(one, _), (other, _)| sort_key(one).cmp(&sort_key(other)));
        warn_if_two_secrets(&variables, &name_prefix);
        let mut builder = self.apply_tls_variables(&variables).map_err(|(name, reason)| {
            VariableError { name: format!("{name_prefix}{name}"), why: reason }
        })?;
        for (name, value) in &variables {
            builder =
                builder.apply_variable(Variable { prefix: &name_prefix, name, value }).map_err(
                    |reason| VariableError { name: format!("{name_prefix}{name}"), why: reason },
                )?;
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
            "LISTEN" => self.listen(variable.addresses()?),
            "ADVERTISE" => self.advertise(variable.addresses()?),
            "SEEDS" => self.seeds([variable.literal().and(variable.addresses())?]).overriding(),
            "SEEDS_FILE" => self.seeds_file(variable.path()?).overriding(),
            "MEMBERS_FILE" => self.members_file(variable.path()?),
            "ROLES" => self.roles(words()).check_profile()?,
            "DATA_CENTRE" => self.data_centre(value).check_profile()?,
            "APP_VERSION" => self.app_version(value).check_profile()?,
            "SECRET" => self.shared_secret(variable.secret()?),
            "SECRET_FILE" => self.shared_secret(variable.contents()?),
            "SECRET_FORMER" => self.change_secret(|secret| Ok(secret.or(variable.literal()?)))?,
            "SECRET_FORMER_FILE" => {
                self.change_secret(|secret| Ok(secret.or(variable.contents()?)))?
            }
            "SECRET_OPTIONAL" if variable.is_true()? => {
                self.change_secret(|secret| Ok(secret.optional()))?
            }
            "ALLOW_PLAINTEXT" if variable.is_true()? => self.allow_plaintext(),
            "ENCRYPTED_ONLY" if variable.is_true()? => self.encrypted_only(),
            "SECRET_OPTIONAL" | "ALLOW_PLAINTEXT" | "ENCRYPTED_ONLY" => self,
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
            name => self.apply_setting(name, value)?,
        })
    }

    #[inline]
    fn apply_setting(mut self, name: &str, value: &str) -> Result<Self, String> {
        let settings = set_by_variable(&mut self.settings, name, value)?;
        let is_known = settings || set_by_variable(&mut self.cluster.settings, name, value)?;
        if !is_known {
            reject_misspelt(name)?;
            if let Some(expected) = find_ignoring_case(name) {
                tracing::warn!(
                    name,
                    expected,
                    "environment variable ignored: its name must be uppercase"
                );
            } else if let Some(expected) = find_by_suffix(name) {
                tracing::warn!(
                    name,
                    expected,
                    "environment variable ignored: the setting has a longer name"
                );
            } else if is_security_related(name) {
                let security_variables: Vec<_> = NON_SETTING_VARIABLES
                    .iter()
                    .filter(|known| is_security_related(known))
                    .collect();
                tracing::warn!(
                    name,
                    ?security_variables,
                    "environment variable ignored: it is not a setting, and does not secure the \
                     node"
                );
            } else {
                tracing::info!(
                    name,
                    "environment variable ignored: it is not a setting of the node"
                );
            }
        }
        Ok(self)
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
    let similar =
        known_variables().filter(|known| distance(name, known) <= known.len().min(10) / 5);
    match similar.min_by_key(|known| distance(name, known)) {
        Some(known) => Err(format!("unknown variable; the closest match ends with {known}")),
        None => Ok(()),
    }
}

/// Rejects a value that contains a further variable. The further variable would have no effect, and
/// a parse error would reveal its value. The application's own variables may have any value.
#[inline]
fn reject_embedded_variable(variable: Variable<'_>) -> Result<(), VariableError> {
    let Variable { prefix, name, .. } = variable;
    if !variable.contains_assignment() {
        return Ok(());
    }
    let reason = "the value contains a further variable; put each variable on its own line";
    if known_variables().any(|known| known == name) {
        return Err(VariableError { name: format!("{prefix}{name}"), why: reason.to_owned() });
    }
    if variable.value.contains(prefix) {
        tracing::warn!(name, reason, "environment variable may hide a setting");
    }
    Ok(())
}

/// Warns about a variable that is ignored because its prefix has the wrong case.
#[inline]
fn warn_if_prefix_case_differs(name: &OsStr, name_prefix: &str) {
    if let Some(expected) = name.to_str().and_then(|name| correct_prefix_case(name, name_prefix)) {
        tracing::warn!(?name, expected, "environment variable ignored: its name is case-sensitive");
    }
}

/// Returns the intended variable name if the prefix of `name` differs from `name_prefix` only in
/// case.
fn correct_prefix_case(name: &str, name_prefix: &str) -> Option<String> {
    let (prefix, rest) = name.split_at_checked(name_prefix.len())?;
    let differs_in_case = prefix != name_prefix && prefix.eq_ignore_ascii_case(name_prefix);
    let expected = find_ignoring_case(rest).filter(|_| differs_in_case)?;
    Some(format!("{name_prefix}{expected}"))
}

/// Returns the sort key that orders the variables. The preset comes first. The rest are ordered by
/// name, because `SECRET_FORMER` requires the current secret to be set.
fn sort_key(name: &str) -> (bool, &str) {
    (name != "PRESET", name)
}

/// Warns if both `SECRET` and `SECRET_FILE` are set. The file takes precedence.
fn warn_if_two_secrets(variables: &[(String, String)], name_prefix: &str) {
    let is_set = |wanted: &str| variables.iter().any(|(name, _)| name == wanted);
    if is_set("SECRET") && is_set("SECRET_FILE") {
        let name = format!("{name_prefix}SECRET");
        tracing::warn!(name, "environment variable ignored: SECRET_FILE takes precedence");
    }
}

/// Returns the known variable that matches `name` when case is ignored.
#[inline]
fn find_ignoring_case(name: &str) -> Option<String> {
    known_variables().find(|known| known.eq_ignore_ascii_case(name))
}

/// Returns the variable of a setting that ends with `name`, if `name` has several words.
#[inline]
fn find_by_suffix(name: &str) -> Option<String> {
    let suffix = name.contains('_').then(|| format!("_{name}"))?;
    setting_paths().map(|path| variable_name(&path)).find(|known| known.ends_with(&suffix))
}

/// Returns whether a variable's name suggests a secret or a certificate. Such a variable may belong
/// to the application, or may have been meant to secure the node.
fn is_security_related(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    name.contains("SECRET") || name.contains("TLS") || name.split('_').any(|word| word == "KEY")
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

    parse! {
        deserialize_bool visit_bool, deserialize_u8 visit_u8, deserialize_u16 visit_u16,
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
    "ENCRYPTED_ONLY",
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
            ("SHOP_DATABASE", "postgres://elsewhere"),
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
            ("SHOP_OUTBOX_MAX_BYTES", "many", "SHOP_OUTBOX_MAX_BYTES: invalid size `many`"),
            ("SHOP_ASSOCIATION_PING_INTERVAL", "5", "write \"5s\""),
            ("SHOP_OUTBOX_MAX_FRAMES", "few", "few"),
            ("SHOP_PRESET", "moon", "`moon`"),
            ("SHOP_ALLOW_PLAINTEXT", "maybe", "neither true nor false"),
            ("SHOP_APP_VERSION", "1 0", "SHOP_APP_VERSION: "),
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
    fn two_variables_on_one_line_are_rejected_without_leaking_value() {
        let first = [
            ("SHOP_OUTBOX_MAX_BYTES", "32MiB"),
            ("SHOP_SEEDS", "a:2551"),
            ("SHOP_LISTEN", "tcp://a:2551"),
            ("SHOP_MEMBERS_FILE", "members"),
            ("SHOP_TLS_CA", "ca.pem"),
        ];
        for (name, value) in first {
            for further in [" SHOP_SECRET=", ";SHOP_SECRET=", ",SHOP_SECRET=", "\r\nPASSWORD="] {
                let error = builder(&[(name, &format!("{value}{further}6f1ed"))]).unwrap_err();
                assert!(error.contains("further") && !error.contains("6f1ed"), "{error}");
            }
        }
        let secret = "6f1ed002ab5595859014ebf0951522d9";
        assert!(builder(&[("SHOP_SECRET", &format!("{secret} SHOP_ROLES=web"))]).is_err());
        let base64 = format!("{secret}\nQUJDRA==");
        let others = [
            ("SHOP_SECRET", &*base64),
            ("SHOP_DOWNING_STRATEGY", "keep-majority role=db"),
            ("SHOP_COMMAND", "env SHOP_ROLES=web"),
        ];
        assert_eq!(builder(&others).map(drop), Ok(()));
        let folder = tempfile::tempdir().unwrap();
        let [new, existing] =
            ["O=Shop,CN=web", "O=Shop, CN=web"].map(|name| folder.path().join(name));
        std::fs::write(&existing, "").unwrap();
        for path in [new, existing] {
            assert_eq!(builder(&[("SHOP_MEMBERS_FILE", path.to_str().unwrap())]).map(drop), Ok(()));
        }
    }

    #[test]
    fn placeholder_secret_is_detected_but_accepted() {
        use super::super::variable::is_placeholder;

        let name = "THE_SECRET_OF_THE_WHOLE_CLUSTER_OF_THE_SHOP";
        for [open, close] in [["${", "}"], ["$(", ")"], ["$", ""], ["{{ .", " }}"]] {
            let value = format!("{open}{name}{close}");
            assert!(is_placeholder(&value), "{value}");
            assert!(builder(&[("SHOP_SECRET", &value)]).unwrap().secret.is_some());
        }
        assert!(!is_placeholder("$k3+yRZzQv1c0bX8m2Jt5w==}"));
    }

    #[test]
    fn lowercase_names_are_matched_to_intended_variables() {
        for name in ["secret", "Secret_File", "outbox_max_bytes"] {
            assert_eq!(find_ignoring_case(name), Some(name.to_ascii_uppercase()));
            assert_eq!(reject_misspelt(name), Ok(()));
        }
        assert_eq!(find_ignoring_case("database"), None);
        for name in ["shop_secret_file", "Shop_Secret_File", "shop_SECRET_FILE"] {
            assert_eq!(correct_prefix_case(name, "SHOP_").as_deref(), Some("SHOP_SECRET_FILE"));
        }
        for name in ["SHOP_SECRET_FILE", "SHOP_secret_file", "shop_database", "shop", "läden"] {
            assert_eq!(correct_prefix_case(name, "SHOP_"), None, "{name}");
        }
        assert!(is_security_related("database_secret"));
        assert_eq!(find_by_suffix("MAX_LINK_AGE").as_deref(), Some("ASSOCIATION_MAX_LINK_AGE"));
        assert_eq!(find_by_suffix("TIMEOUT"), None, "a one-word name belongs to the application");
    }

    #[test]
    fn value_meant_for_other_variable_is_rejected_with_hint() {
        let folder = tempfile::tempdir().unwrap();
        let existing = folder.path().join("secret");
        let secret = "6f1ed002ab5595859014ebf0951522d9";
        std::fs::write(&existing, secret).unwrap();
        let existing = existing.to_str().unwrap();
        let missing = folder.path().join("missing");
        for (name, value, other) in [
            ("SHOP_SECRET", existing, "SHOP_SECRET_FILE"),
            ("SHOP_SECRET", missing.to_str().unwrap(), "SHOP_SECRET_FILE"),
            ("SHOP_SECRET", "/no-such-folder/of/this.shop", "SHOP_SECRET_FILE"),
            ("SHOP_SECRET_FILE", secret, "SHOP_SECRET"),
            ("SHOP_SECRET_FORMER", existing, "SHOP_SECRET_FORMER_FILE"),
            ("SHOP_SECRET_FORMER_FILE", secret, "SHOP_SECRET_FORMER"),
            ("SHOP_SEEDS", existing, "SHOP_SEEDS_FILE"),
            ("SHOP_SEEDS", secret, "SHOP_SECRET"),
            ("SHOP_LISTEN", secret, "SHOP_SECRET"),
            ("SHOP_ADVERTISE", secret, "SHOP_SECRET"),
            ("SHOP_SEEDS_FILE", "tcp://a:2551", "SHOP_SEEDS"),
            ("SHOP_MEMBERS_FILE", "a:2551", "SHOP_SEEDS"),
            ("SHOP_SECRET_OPTIONAL", secret, "neither"),
        ] {
            let present = ("SHOP_SECRET", "1d3e7d2c6ab14f51b0a0fb2ad06ad1f5");
            let mut variables = vec![(name, value)];
            variables.extend(name.contains("FORMER").then_some(present));
            let error = builder(&variables).unwrap_err();
            let (_, reason) = error.split_once(&format!("{name}: ")).unwrap();
            assert!(reason.contains(&format!("{other} ")) && !reason.contains(value), "{error}");
        }
        for secret in ["/k3+yRZzQv1c0bX8m2Jt5w==", "tmp3/k3+yRZzQv1c0bX8m2Jt5w=="] {
            assert!(builder(&[("SHOP_SECRET", secret)]).is_ok(), "a secret may look like a path");
        }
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
