//! Configuration compatibility check: [`SharedSettings`] is the wire form of the settings that must
//! match on all members.
//!
//! Nodes compare individual values, and only the values known to both sides, so a version with an
//! additional setting is still compatible. A value's key consists of the setting's name, a `+`, and
//! the value's name.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::profile::Label;

/// The settings that must match on all members of a cluster, as a map from names to string values.
/// The map has at most 32 entries.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<Label, Label>", into = "BTreeMap<Label, Label>")]
pub struct SharedSettings(BTreeMap<Label, Label>);

impl SharedSettings {
    /// Returns the individual values that are present on both sides but differ.
    fn different_values<'a>(&'a self, other: &'a Self) -> Vec<Difference<'a>> {
        let mut differences = Vec::new();
        for (name, theirs) in &other.0 {
            match self.0.get(name) {
                Some(ours) if ours != theirs && name.as_str().contains(VALUE_SEPARATOR) => {
                    differences.push(Difference { key: name.as_str(), ours, theirs });
                }
                _ => {}
            }
        }
        differences
    }

    /// Returns the names of the settings that have differing individual values.
    fn different_settings(&self, other: &Self) -> Vec<Label> {
        let setting =
            |difference: Difference<'_>| difference.key.split(VALUE_SEPARATOR).next()?.parse().ok();
        let mut names: Vec<_> =
            self.different_values(other).into_iter().filter_map(setting).collect();
        // The values of a setting are adjacent, because the keys are sorted.
        names.dedup();
        names
    }

    /// Describes how these values differ from the `required` values.
    ///
    /// Returns `None` if no individual values differ.
    pub(super) fn describe_differences(&self, required: &Self) -> Option<String> {
        let mut parts = Vec::new();
        for Difference { key, ours, theirs } in self.different_values(required) {
            parts.push(match key.split_once(VALUE_SEPARATOR)? {
                // `detector` is the only setting with several values.
                (setting @ "detector", value) => format!("{setting} {value} {ours}, not {theirs}"),
                (setting, _) => format!(
                    "{setting} {}, not {}",
                    to_config_syntax(ours),
                    to_config_syntax(theirs)
                ),
            });
        }
        (!parts.is_empty()).then(|| parts.join("; "))
    }

    /// Adds an individual value, if it is a valid label and the entry limit allows.
    pub(super) fn insert(&mut self, key: &str, value: &str) {
        if let (Ok(key), Ok(value), true) =
            (key.parse(), value.parse(), self.0.len() < MAX_SETTINGS)
        {
            self.0.insert(key, value);
        }
    }

    /// Checks the settings of a joining node (`self`) against the settings `required` by the
    /// cluster.
    #[must_use]
    pub fn check(&self, required: &Self) -> Admission {
        let names = self.different_settings(required);
        if names.is_empty() { Admission::Granted } else { Admission::Incompatible { names } }
    }
}

/// An individual value that differs between two sets of shared settings.
struct Difference<'a> {
    key: &'a str,
    ours: &'a Label,
    theirs: &'a Label,
}

/// Converts a value from its wire form to the configuration syntax. The wire form cannot change,
/// because nodes compare the exact spelling.
fn to_config_syntax(value: &Label) -> String {
    let mut text = value.as_str().to_owned();
    for (wire, config) in CONFIG_SYNTAX {
        text = text.replace(wire, config);
    }
    text
}

impl TryFrom<BTreeMap<Label, Label>> for SharedSettings {
    type Error = TooManySettings;

    fn try_from(settings: BTreeMap<Label, Label>) -> Result<Self, TooManySettings> {
        match settings.len() {
            0..=MAX_SETTINGS => Ok(Self(settings)),
            count => Err(TooManySettings { count }),
        }
    }
}

impl From<SharedSettings> for BTreeMap<Label, Label> {
    fn from(settings: SharedSettings) -> Self {
        settings.0
    }
}

/// The error returned for a list of more than 32 shared settings. The sender must list fewer
/// settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("too many shared settings: {count} (limit {MAX_SETTINGS})")]
pub struct TooManySettings {
    /// The number of settings in the list.
    pub count: usize,
}

/// The decision on whether a node may join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Admission {
    /// The node may join.
    Granted,
    /// The node is refused because its settings do not match the cluster's settings.
    Incompatible {
        /// The settings that differ.
        names: Vec<Label>,
    },
    /// The node is refused because its incarnation was removed from the cluster.
    WasRemoved,
    /// The node is refused for now, because the cluster has reached its maximum size.
    Full,
}

/// Substrings of values in their wire form, each paired with the equivalent configuration syntax.
const CONFIG_SYNTAX: &[(&str, &str)] = &[
    ("KeepMajority", "keep-majority"),
    ("KeepOldest-alone-Down", "keep-oldest"),
    ("KeepOldest-alone-Keep", "keep-oldest=alone"),
    ("StaticQuorum-size-", "static-quorum="),
    ("DownAll", "down-all"),
    ("-role-None", ""),
    ("-role-Some-", " role="),
    ("-by-lease", " with a lease"),
    ("Fixed-", ""),
    ("Scaled", "the default `scaled`"),
    ("Wait", "wait"),
];
/// The maximum number of settings in an `InitJoin`.
pub(super) const MAX_SETTINGS: usize = 32;
/// The separator between a setting's name and a value's name.
const VALUE_SEPARATOR: char = '+';

#[cfg(test)]
mod tests {
    use super::{Admission, BTreeMap, MAX_SETTINGS, SharedSettings};
    use crate::membership::downing::{Alone, DowningStrategy, KeepMajority, KeepOldest};
    use crate::membership::settings::ClusterSettings;
    use crate::membership::tests::label;

    fn settings(pairs: &[(&str, &str)]) -> SharedSettings {
        let pairs = pairs.iter().map(|(name, value)| (label(name), label(value)));
        pairs.collect::<BTreeMap<_, _>>().try_into().unwrap()
    }

    #[test]
    fn only_common_values_are_compared() {
        let required = settings(&[("a+x", "1"), ("a+y", "2"), ("b+x", "3")]);
        let compatible = settings(&[("a+x", "1"), ("a+z", "9")]);
        assert_eq!(compatible.check(&required), Admission::Granted);
        let incompatible = settings(&[("a+x", "7"), ("a+y", "7"), ("b+x", "3")]);
        assert_eq!(
            incompatible.check(&required),
            Admission::Incompatible { names: vec![label("a")] }
        );
    }

    #[test]
    fn differences_are_described_in_config_syntax() {
        let shared = |strategy: &dyn DowningStrategy| ClusterSettings::default().shared(strategy);
        let oldest = shared(&KeepOldest::new(Alone::Keep).with_role("db"));
        let description = oldest.describe_differences(&shared(&KeepMajority::default())).unwrap();
        assert_eq!(description, "downing.strategy keep-oldest=alone role=db, not keep-majority");
    }

    #[test]
    fn too_many_settings_are_rejected() {
        let many = |count: usize| {
            let pairs = (0..count).map(|n| (label(&format!("s{n}")), label("v")));
            SharedSettings::try_from(pairs.collect::<BTreeMap<_, _>>())
        };
        assert!(many(MAX_SETTINGS).is_ok());
        assert_eq!(many(MAX_SETTINGS + 1).map_err(|error| error.count), Err(MAX_SETTINGS + 1));
    }
}
