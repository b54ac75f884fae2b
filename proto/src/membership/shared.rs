//! The settings that all members must have alike, as they travel and are compared:
//! [`SharedSettings`].
//!
//! Nodes of the first version compare texts, and get them exactly as they write them. Later ones
//! compare single values, and only those that both sides know: a version with one setting more
//! still fits. The name of a value is that of the setting, a `+`, and its own.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::profile::Label;

/// The settings that all members of a cluster must share, by name and with their values as text; at
/// most 32.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<Label, Label>", into = "BTreeMap<Label, Label>")]
pub struct SharedSettings(BTreeMap<Label, Label>);

impl SharedSettings {
    /// Returns the names of the settings of which the texts are missing here or differ from
    /// `other`'s.
    pub fn mismatches<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Label> {
        let texts = other.0.iter().filter(|(name, _)| !name.as_str().contains(VALUE));
        let differs = |(name, text): &(&Label, &Label)| self.0.get(*name) != Some(*text);
        texts.filter(differs).map(|(name, _)| name)
    }

    /// Returns the values that are here and in `other`, and not the same: name, this one, that one.
    fn different_values<'a>(&'a self, other: &'a Self) -> Vec<(&'a str, &'a Label, &'a Label)> {
        let mut all = Vec::new();
        for (name, that) in &other.0 {
            match self.0.get(name) {
                Some(this) if this != that && name.as_str().contains(VALUE) => {
                    all.push((name.as_str(), this, that));
                }
                _ => {}
            }
        }
        all
    }

    /// Returns the names of the settings that have such values.
    fn different_settings(&self, other: &Self) -> Vec<Label> {
        let setting = |(name, ..): (&str, _, _)| name.split(VALUE).next()?.parse().ok();
        let mut names: Vec<_> =
            self.different_values(other).into_iter().filter_map(setting).collect();
        // Several values of one setting follow each other.
        names.dedup();
        names
    }

    /// Says which values these have in place of the `required` ones. A node of the first version
    /// names no values.
    pub(super) fn contrast(&self, required: &Self) -> Option<String> {
        let mut said = Vec::new();
        for (name, this, that) in self.different_values(required) {
            said.push(match name.split_once(VALUE)? {
                // The only setting with several values.
                (setting @ "detector", value) => format!("{setting} {value} {this}, not {that}"),
                (setting, _) => format!("{setting} {}, not {}", as_typed(this), as_typed(that)),
            });
        }
        (!said.is_empty()).then(|| said.join("; "))
    }

    /// Adds the word that the node knows every PDU of this version, if there is room for it.
    #[must_use]
    pub(super) fn marked(mut self) -> Self {
        if let (Ok(name), Ok(value), true) =
            (MARK.parse(), "2".parse(), self.0.len() < MAX_SETTINGS)
        {
            self.0.insert(name, value);
        }
        self
    }

    /// Returns whether the node knows every PDU of this version.
    #[must_use]
    pub(super) fn is_marked(&self) -> bool {
        self.0.keys().any(|name| name.as_str() == MARK)
    }

    /// Checks these settings of a joining node against the `required` ones of the cluster.
    #[must_use]
    pub fn check(&self, required: &Self) -> Admission {
        let names = match self.is_marked() {
            true => self.different_settings(required),
            false => self.mismatches(required).cloned().collect(),
        };
        if names.is_empty() { Admission::Granted } else { Admission::Incompatible { names } }
    }
}

/// Returns a value as people set it; what travels has to stay as the first version wrote it.
fn as_typed(value: &Label) -> String {
    let mut text = value.as_str().to_owned();
    for (sent, typed) in SPELLINGS {
        text = text.replace(sent, typed);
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

/// A list of too many settings: the fault of whoever wrote it; name fewer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{count} shared settings are too many, at most {MAX_SETTINGS} are allowed")]
pub struct TooManySettings {
    /// Settings in the list.
    pub count: usize,
}

/// Whether a node may join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Admission {
    /// It may.
    Granted,
    /// It may not: its settings do not fit.
    Incompatible {
        /// The settings that are missing or differ.
        names: Vec<Label>,
    },
    /// It may not: this incarnation was removed from the cluster.
    WasRemoved,
    /// It may not at present: the cluster has all the members it may have.
    Full,
}

/// Parts of values as they travel, and as they are typed.
const SPELLINGS: &[(&str, &str)] = &[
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
/// Settings in an InitJoin.
pub(super) const MAX_SETTINGS: usize = 32;
/// The name in an InitJoin by which a node says which PDUs it knows; the first version looks only
/// at the names that it requires.
const MARK: &str = "version";
/// What stands between the name of a setting and that of one of its values.
pub(super) const VALUE: char = '+';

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
    fn settings_are_compared_by_what_the_cluster_requires() {
        let required = settings(&[("codec", "v1"), ("downing", "majority")]);
        let fits = settings(&[("codec", "v1"), ("downing", "majority"), ("own", "x")]);
        assert_eq!(fits.check(&required), Admission::Granted);
        let differs = settings(&[("codec", "v2")]);
        let names = vec![label("codec"), label("downing")];
        assert_eq!(differs.check(&required), Admission::Incompatible { names });
    }

    #[test]
    fn later_versions_compare_the_values_that_both_know() {
        let required = settings(&[("a", "old-text"), ("a+x", "1"), ("a+y", "2"), ("b+x", "3")]);
        let fits = settings(&[("a", "new-text"), ("a+x", "1"), ("a+z", "9")]).marked();
        assert_eq!(fits.check(&required), Admission::Granted);
        let differs = settings(&[("a+x", "7"), ("a+y", "7"), ("b+x", "3")]).marked();
        assert_eq!(differs.check(&required), Admission::Incompatible { names: vec![label("a")] });
        let old = settings(&[("a", "old-text")]);
        assert_eq!(old.check(&required), Admission::Granted);
    }

    #[test]
    fn values_that_differ_are_named_as_they_are_typed() {
        let of = |strategy: &dyn DowningStrategy| ClusterSettings::default().shared(strategy);
        let oldest = of(&KeepOldest::new(Alone::Keep).with_role("db"));
        let said = oldest.contrast(&of(&KeepMajority::default())).unwrap();
        assert_eq!(said, "downing.strategy keep-oldest=alone role=db, not keep-majority");
    }

    #[test]
    fn too_many_settings_are_refused() {
        let many = |count: usize| {
            let pairs = (0..count).map(|n| (label(&format!("s{n}")), label("v")));
            SharedSettings::try_from(pairs.collect::<BTreeMap<_, _>>())
        };
        assert!(many(MAX_SETTINGS).is_ok());
        assert_eq!(many(MAX_SETTINGS + 1).map_err(|error| error.count), Err(MAX_SETTINGS + 1));
    }
}
