//! Member profile: the roles, application version and data centre that a node declares when
//! joining.
//!
//! A profile never changes during an incarnation, so members can share a single copy.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

/// The name of a role, an application version or a data centre: 1 to 64 bytes of `[A-Za-z0-9._+-]`.
///
/// Cloning is cheap. Labels are ordered lexicographically, so `"10"` sorts before `"9"`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Label(Arc<str>);

impl Label {
    /// Returns the label as a string slice.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Label {
    type Err = ProfileError;

    fn from_str(text: &str) -> Result<Self, ProfileError> {
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"._+-".contains(&b);
        if (1..=MAX_LABEL_BYTES).contains(&text.len()) && text.bytes().all(is_allowed) {
            Ok(Self(text.into()))
        } else {
            Err(ProfileError::LabelInvalid { length: text.len() })
        }
    }
}

impl TryFrom<String> for Label {
    type Error = ProfileError;

    fn try_from(text: String) -> Result<Self, ProfileError> {
        text.parse()
    }
}

impl From<Label> for String {
    fn from(label: Label) -> Self {
        label.0.as_ref().into()
    }
}

// Allows lookups by `&str` in a set of labels.
impl Borrow<str> for Label {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// The roles, application version and data centre that a node declares when joining. The profile is
/// fixed for the node's incarnation.
///
/// ```
/// use tellwire::membership::profile::Profile;
///
/// let profile = Profile::default().with_roles(["backend".parse()?])?;
/// assert!(profile.has_role("backend"));
/// assert_eq!(profile.data_centre().as_str(), "default");
/// # Ok::<(), tellwire::membership::profile::ProfileError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Profile {
    /// The node's roles; at most 32.
    #[serde(deserialize_with = "deserialize_roles")]
    roles: BTreeSet<Label>,
    /// The version of the application running on the node.
    app_version: Label,
    /// The node's data centre. Each data centre has its own convergence and leader.
    data_centre: Label,
}

impl Profile {
    /// Replaces the roles of the profile.
    ///
    /// # Errors
    /// Returns [`ProfileError::TooManyRoles`] if there are more than 32 distinct roles.
    pub fn with_roles(self, roles: impl IntoIterator<Item = Label>) -> Result<Self, ProfileError> {
        let mut distinct = BTreeSet::new();
        distinct.extend(roles);
        Ok(Self { roles: check_roles(distinct)?, ..self })
    }

    /// Replaces the application version of the profile.
    #[must_use]
    pub fn with_app_version(self, app_version: Label) -> Self {
        Self { app_version, ..self }
    }

    /// Replaces the data centre of the profile.
    #[must_use]
    pub fn with_data_centre(self, data_centre: Label) -> Self {
        Self { data_centre, ..self }
    }

    /// Returns the roles in lexicographic order, excluding the roles reserved by tellwire.
    pub fn roles(&self) -> impl Iterator<Item = &Label> {
        self.roles.iter().filter(|role| !is_reserved_role(role))
    }

    /// Adds the reserved roles that announce support for newer protocol rules, as far as the role
    /// limit allows.
    pub(super) fn with_capabilities(mut self) -> Self {
        for role in [V2_ROLE, AGREED_VOTES_ROLE] {
            if let (Ok(role), true) = (role.parse(), self.roles.len() < MAX_ROLES) {
                self.roles.insert(role);
            }
        }
        self
    }

    /// Adds the reserved role that keeps the node's cluster from merging with other clusters, if
    /// the role limit allows.
    pub(super) fn add_keep_apart_role(&mut self) {
        if self.roles.len() < MAX_ROLES {
            self.roles.insert(Label(KEEP_APART_ROLE.into()));
        }
    }

    /// Adds the reserved roles that announce support for a roster, as far as the role limit allows.
    pub(super) fn add_failover_roles(&mut self) {
        for role in [FAILOVER_ROLE, SUCCESSION_ROLE, SHARED_LOSSES_ROLE] {
            if self.roles.len() < MAX_ROLES {
                self.roles.insert(Label(role.into()));
            }
        }
    }

    /// Returns whether the node suspends its work before another cluster can succeed its own.
    #[doc(hidden)]
    #[must_use]
    pub fn supports_succession(&self) -> bool {
        self.has_role(SUCCESSION_ROLE)
    }

    /// Returns whether the node accepts `SUCCESSION` frames.
    #[doc(hidden)]
    #[must_use]
    pub fn shares_losses(&self) -> bool {
        self.has_role(SHARED_LOSSES_ROLE)
    }

    /// Returns whether the node follows a roster, and accepts `ROSTER` frames.
    #[doc(hidden)]
    #[must_use]
    pub fn supports_failover(&self) -> bool {
        self.has_role(FAILOVER_ROLE)
    }

    /// Returns whether the node keeps its cluster from merging with other clusters.
    pub(super) fn keeps_apart(&self) -> bool {
        self.has_role(KEEP_APART_ROLE)
    }

    /// Returns whether the node supports the protocol rules added after the first version.
    pub(super) fn supports_v2(&self) -> bool {
        self.has_role(V2_ROLE)
    }

    /// Returns whether the node's downing decisions also consider which members counted before the
    /// latest membership changes.
    pub(super) fn supports_agreed_votes(&self) -> bool {
        self.supports_v2() && self.has_role(AGREED_VOTES_ROLE)
    }

    /// Returns whether the node has the given role.
    #[must_use]
    pub fn has_role(&self, role: &str) -> bool {
        self.roles.contains(role)
    }

    /// Returns the version of the application.
    #[must_use]
    pub fn app_version(&self) -> &Label {
        &self.app_version
    }

    /// Returns the data centre.
    #[must_use]
    pub fn data_centre(&self) -> &Label {
        &self.data_centre
    }
}

impl Default for Profile {
    /// Returns a profile with no roles, version `0.0.0` and the data centre `default`.
    fn default() -> Self {
        Self {
            roles: BTreeSet::new(),
            app_version: Label(DEFAULT_VERSION.into()),
            data_centre: Label(DEFAULT_DATA_CENTRE.into()),
        }
    }
}

/// An error in building a profile or label. Retrying with the same input fails again.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProfileError {
    /// The string is not a valid label. Use 1 to 64 bytes of `[A-Za-z0-9._+-]`.
    #[error(
        "invalid label of {length} bytes; expected 1 to {MAX_LABEL_BYTES} bytes of \
         `[A-Za-z0-9._+-]`"
    )]
    LabelInvalid {
        /// The length of the rejected string, in bytes.
        length: usize,
    },
    /// More than 32 roles were given. Configure fewer roles.
    #[error("too many roles: {count} (limit {MAX_ROLES})")]
    TooManyRoles {
        /// The number of distinct roles given.
        count: usize,
    },
}

debug_in_words!(ProfileError);

fn check_roles(roles: BTreeSet<Label>) -> Result<BTreeSet<Label>, ProfileError> {
    match roles.len() {
        0..=MAX_ROLES => Ok(roles),
        count => Err(ProfileError::TooManyRoles { count }),
    }
}

/// Returns whether `role` is a reserved capability marker of this version or a later version.
fn is_reserved_role(role: &Label) -> bool {
    let number = role.as_str().strip_prefix(RESERVED_ROLE_PREFIX);
    number.is_some_and(|number| number.parse::<u8>().is_ok())
}

fn deserialize_roles<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeSet<Label>, D::Error> {
    check_roles(BTreeSet::deserialize(deserializer)?).map_err(D::Error::custom)
}

/// The maximum length of a label, in bytes.
const MAX_LABEL_BYTES: usize = 64;
/// The maximum number of roles per node.
const MAX_ROLES: usize = 32;
/// The prefix of the reserved roles that announce a node's capabilities. Capabilities are encoded
/// as roles because the profile is the only information about a member that older nodes forward.
const RESERVED_ROLE_PREFIX: &str = "tellwire.";
/// Marks a node that supports the protocol rules added after the first version.
const V2_ROLE: &str = "tellwire.2";
/// Marks a node whose downing decisions also consider which members counted before the latest
/// membership changes.
const AGREED_VOTES_ROLE: &str = "tellwire.3";
/// Marks a node that follows a roster.
const FAILOVER_ROLE: &str = "tellwire.4";
/// Marks a node that needs the cluster's lease for its work while members are lost.
const SUCCESSION_ROLE: &str = "tellwire.5";
/// Marks a node that accepts `SUCCESSION` frames.
const SHARED_LOSSES_ROLE: &str = "tellwire.6";
/// Marks a node configured not to merge clusters. The setting then applies to all members.
const KEEP_APART_ROLE: &str = "tellwire.0";
const DEFAULT_VERSION: &str = "0.0.0";
const DEFAULT_DATA_CENTRE: &str = "default";

#[cfg(test)]
mod tests {
    use super::{Label, MAX_LABEL_BYTES, MAX_ROLES, Profile, ProfileError};
    use crate::codec::{Bincode, Codec};

    #[test]
    fn label_length_and_characters_are_validated() {
        for good in ["a", "dc-1", "1.2.3+build", &"x".repeat(MAX_LABEL_BYTES)] {
            assert_eq!(good.parse::<Label>().unwrap().as_str(), good);
        }
        for bad in ["", "a b", "ä", "a/b", "a\n", &"x".repeat(MAX_LABEL_BYTES + 1)] {
            let error = ProfileError::LabelInvalid { length: bad.len() };
            assert_eq!(bad.parse::<Label>(), Err(error));
        }
    }

    #[test]
    fn default_labels_are_valid() {
        let profile = Profile::default();
        for label in [profile.app_version(), profile.data_centre()] {
            assert_eq!(label.as_str().parse().as_ref(), Ok(label));
        }
    }

    #[test]
    fn capability_roles_are_hidden_from_users() {
        let backend: Label = "backend".parse().unwrap();
        let profile = Profile::default().with_roles([backend.clone()]).unwrap().with_capabilities();
        assert!(profile.supports_v2() && !Profile::default().supports_v2());
        assert_eq!(profile.roles().collect::<Vec<_>>(), [&backend]);
        let roles = (0..MAX_ROLES).map(|n| format!("r{n}").parse::<Label>().unwrap());
        assert!(!Profile::default().with_roles(roles).unwrap().with_capabilities().supports_v2());
    }

    #[test]
    fn too_many_roles_are_rejected_by_builder_and_decoder() {
        let roles = |count: usize| (0..count).map(|n| format!("r{n}").parse::<Label>().unwrap());
        assert!(Profile::default().with_roles(roles(MAX_ROLES)).is_ok());
        let result = Profile::default().with_roles(roles(MAX_ROLES + 1));
        assert_eq!(result, Err(ProfileError::TooManyRoles { count: MAX_ROLES + 1 }));

        let mut bytes = Vec::new();
        let default = Profile::default();
        let forged = Profile { roles: roles(MAX_ROLES + 1).collect(), ..default };
        Bincode::encode(&forged, &mut bytes).unwrap();
        assert!(<Bincode as Codec<Profile>>::decode(&bytes).is_err());
    }
}
