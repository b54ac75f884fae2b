//! Member profile: the roles, application version and data centre that a node declares when
//! joining.
//!
//! A profile never changes during a membership, so members can share a single copy.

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
    /// The node's roles, including the reserved roles; at most 32.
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
    /// Returns [`ProfileError::TooManyRoles`] if there are more than 24 distinct roles.
    pub fn with_roles(self, roles: impl IntoIterator<Item = Label>) -> Result<Self, ProfileError> {
        let roles = BTreeSet::from_iter(roles);
        if roles.len() > MAX_USER_ROLES {
            return Err(ProfileError::TooManyRoles { count: roles.len() });
        }
        Ok(Self { roles, ..self })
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

    /// Adds the reserved roles that every member announces.
    pub(super) fn add_protocol_roles(&mut self) {
        self.add_reserved_roles(&PROTOCOL_ROLES);
    }

    /// Adds the reserved role that keeps the node's cluster from merging with other clusters.
    pub(super) fn add_keep_apart_role(&mut self) {
        self.add_reserved_roles(&[KEEP_APART_ROLE]);
    }

    /// Adds the reserved roles that announce support for a roster.
    pub(super) fn add_failover_roles(&mut self) {
        self.add_reserved_roles(&[FAILOVER_ROLE, SUCCESSION_ROLE, TIE_BREAK_ROLE]);
    }

    /// Adds the reserved role of a node that has formed its cluster without a members file.
    pub(super) fn add_unguarded_founder_role(&mut self) {
        self.add_reserved_roles(&[UNGUARDED_FOUNDER_ROLE]);
    }

    pub(super) fn remove_unguarded_founder_role(&mut self) {
        self.roles.remove(UNGUARDED_FOUNDER_ROLE);
    }

    /// Returns whether the node has formed its cluster without a members file or a lease backend,
    /// so that an earlier cluster may still be running.
    #[doc(hidden)]
    #[must_use]
    pub fn is_unguarded_founder(&self) -> bool {
        self.has_role(UNGUARDED_FOUNDER_ROLE)
    }

    fn add_reserved_roles(&mut self, roles: &[&str]) {
        for role in roles {
            // Only a deserialized profile can be full, and peers refuse a longer list.
            if self.roles.len() < MAX_ROLES {
                self.roles.insert(Label((*role).into()));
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
    pub fn breaks_ties(&self) -> bool {
        self.has_role(TIE_BREAK_ROLE)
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

    /// Returns whether the node has so many roles that the protocol roles do not fit. Version
    /// 06f4296f lets such a node start.
    pub(super) fn is_overfull(&self) -> bool {
        self.roles().count() + PROTOCOL_ROLES.len() > MAX_ROLES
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
    /// More than 24 roles were given. Configure fewer roles.
    #[error("too many roles: {count} (limit {MAX_USER_ROLES}); give the node fewer roles")]
    TooManyRoles {
        /// The number of distinct roles given.
        count: usize,
    },
}

debug_in_words!(ProfileError);

/// Returns whether `role` is reserved by tellwire, even if this node does not know its meaning.
fn is_reserved_role(role: &Label) -> bool {
    let number = role.as_str().strip_prefix(RESERVED_ROLE_PREFIX);
    number.is_some_and(|number| number.parse::<u8>().is_ok())
}

fn deserialize_roles<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeSet<Label>, D::Error> {
    let roles = BTreeSet::deserialize(deserializer)?;
    if roles.len() > MAX_ROLES {
        return Err(D::Error::custom(format_args!("a profile has more than {MAX_ROLES} roles")));
    }
    Ok(roles)
}

/// The maximum length of a label, in bytes.
const MAX_LABEL_BYTES: usize = 64;
/// The maximum number of roles in a profile on the wire, including the reserved roles.
const MAX_ROLES: usize = 32;
/// The maximum number of roles that a program may set, which leaves room for the reserved roles.
const MAX_USER_ROLES: usize = 24;
/// The prefix of the reserved roles that announce a node's capabilities. Capabilities are encoded
/// as roles because members forward a role even if they do not know its meaning.
const RESERVED_ROLE_PREFIX: &str = "tellwire.";
/// The roles that every member announces. Nodes of version 06f4296f fall back to other rules for
/// downing and merging while a member lacks one of them.
const PROTOCOL_ROLES: [&str; 2] = ["tellwire.2", "tellwire.3"];
/// Marks a node that follows a roster.
const FAILOVER_ROLE: &str = "tellwire.4";
/// Marks a node that suspends its work before another cluster can succeed its own.
const SUCCESSION_ROLE: &str = "tellwire.5";
/// Marks a node that accepts `SUCCESSION` frames.
const TIE_BREAK_ROLE: &str = "tellwire.6";
/// Marks a node that has formed its cluster without a members file or a lease backend.
const UNGUARDED_FOUNDER_ROLE: &str = "tellwire.7";
/// Marks a node configured not to merge clusters. The setting then applies to all members.
const KEEP_APART_ROLE: &str = "tellwire.0";
const DEFAULT_VERSION: &str = "0.0.0";
const DEFAULT_DATA_CENTRE: &str = "default";

#[cfg(test)]
mod tests {
    use super::{Label, MAX_LABEL_BYTES, MAX_ROLES, MAX_USER_ROLES, Profile, ProfileError};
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

    fn roles(count: usize) -> impl Iterator<Item = Label> {
        (0..count).map(|n| format!("r{n}").parse().unwrap())
    }

    #[test]
    fn reserved_roles_fit_beside_most_user_roles_and_are_hidden() {
        let mut profile = Profile::default().with_roles(roles(MAX_USER_ROLES)).unwrap();
        profile.add_protocol_roles();
        profile.add_keep_apart_role();
        profile.add_failover_roles();
        profile.add_unguarded_founder_role();
        for number in [0, 2, 3, 4, 5, 6, 7] {
            assert!(profile.has_role(&format!("tellwire.{number}")), "{number}");
        }
        assert_eq!(profile.roles().count(), MAX_USER_ROLES);
    }

    #[test]
    fn too_many_user_roles_are_rejected() {
        let result = Profile::default().with_roles(roles(25));
        assert_eq!(result, Err(ProfileError::TooManyRoles { count: 25 }));
    }

    #[test]
    fn decoder_accepts_up_to_32_roles() {
        let decode = |count| {
            let profile = Profile { roles: roles(count).collect(), ..Profile::default() };
            let mut bytes = Vec::new();
            Bincode::encode(&profile, &mut bytes).unwrap();
            <Bincode as Codec<Profile>>::decode(&bytes)
        };
        assert!(decode(MAX_ROLES).is_ok());
        assert!(decode(MAX_ROLES + 1).is_err());
    }
}
