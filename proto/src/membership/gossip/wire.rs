//! Gossip wire format: [`GossipForm`], and its validation and conversion into a [`Gossip`].
//!
//! Each member is sent once, in address order, and all other fields refer to a member by its index
//! in this list. The few distinct profiles are in a second list, and are also referenced by index.
//!
//! A received [`GossipForm`] is unvalidated. A [`Gossip`] built from the form satisfies the same
//! invariants as a locally built state. The order of the fields is part of the wire format.

use std::collections::HashSet;
use std::sync::Arc;

use litemap::LiteMap;
use serde::{Deserialize, Serialize};

use super::{Gossip, MAX_KNOWN_MEMBERS, MAX_TOMBSTONES, RemovalTime};
use crate::address::UniqueAddress;
use crate::membership::member::{Member, MemberError, MemberStatus, UpNumber};
use crate::membership::profile::Profile;
use crate::membership::reachability::{Reachability, ReachabilityStatus, Record};
use crate::membership::vector_clock::{NodeKey, VectorClock};

/// The wire representation of a cluster state. The contents are unvalidated until
/// [`Gossip::try_from`] is called.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GossipForm {
    /// The distinct profiles of the members.
    pub profiles: Vec<Profile>,
    /// The members, in ascending order of their unique addresses.
    pub members: Vec<MemberForm>,
    /// The indices of the members that have seen this version, in ascending order.
    pub seen: Vec<u32>,
    /// The observers, in ascending order of their member indices.
    pub observers: Vec<ObserverForm>,
    /// The version of the state.
    pub clock: VectorClock,
    /// The removed members and their removal times, in ascending order of their unique addresses.
    pub tombstones: Vec<(UniqueAddress, RemovalTime)>,
}

/// The wire representation of a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberForm {
    /// The member's address and UID.
    pub node: UniqueAddress,
    /// The member's status.
    pub status: MemberStatus,
    /// The member's position in the order of age, if the member has been `Up`.
    pub up_number: Option<UpNumber>,
    /// The index of the member's profile.
    pub profile: u32,
}

/// The wire representation of an observer's reachability reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObserverForm {
    /// The member index of the observer.
    pub observer: u32,
    /// The number of times that the observer has changed its rows, at least 1.
    pub version: u64,
    /// The observer's rows, in ascending order of the subjects' member indices.
    pub rows: Vec<RowForm>,
}

/// The wire representation of an observer's report about one subject.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowForm {
    /// The member index of the subject.
    pub subject: u32,
    /// The reported status.
    pub status: ReachabilityStatus,
    /// The observer's version at the time of the report. The value must not exceed the observer's
    /// current version.
    pub version: u64,
}

impl GossipForm {
    /// Returns whether `from` is `Exiting` in this state and has completed its exit tasks. An
    /// `Exiting` member marks a state as seen only after completing these tasks.
    pub(crate) fn confirms_exit(&self, from: &UniqueAddress) -> bool {
        let index = self.index_if_exiting(from).and_then(|index| u32::try_from(index).ok());
        index.is_some_and(|index| self.seen.contains(&index))
    }

    /// Returns the index of a member, if the member is `Exiting` in this state.
    pub(in crate::membership) fn index_if_exiting(&self, node: &UniqueAddress) -> Option<usize> {
        let index = self.members.binary_search_by(|member| member.node.cmp(node)).ok()?;
        (self.members.get(index)?.status == MemberStatus::Exiting).then_some(index)
    }
}

impl From<&Gossip> for GossipForm {
    fn from(state: &Gossip) -> Self {
        let profiles = profiles(state);
        let index_of = |node: &UniqueAddress| wire_index(state.members.find_index(node));
        Self {
            members: state.members.values().map(|m| member_form(m, &profiles)).collect(),
            profiles: profiles.into_iter().cloned().collect(),
            seen: state.seen.iter().filter_map(index_of).collect(),
            observers: observer_forms(&state.reachability, &index_of),
            clock: state.clock.clone(),
            tombstones: state.tombstones.as_slice().to_vec(),
        }
    }
}

impl TryFrom<GossipForm> for Gossip {
    type Error = FormError;

    fn try_from(form: GossipForm) -> Result<Self, FormError> {
        check_counts(&form)?;
        check_order(&form)?;
        let nodes: Vec<_> = form.members.iter().map(|member| member.node.clone()).collect();
        let seen = form.seen.iter().map(|index| get_indexed(&nodes, *index).cloned());
        let seen = seen.collect::<Result<_, _>>()?;
        let reachability = Arc::new(reachability(form.observers, &nodes)?);
        let members = members(form.members, form.profiles)?;
        let tombstones = LiteMap::from_sorted_store_unchecked(form.tombstones);
        if let Some(node) = members.keys().find(|node| tombstones.contains_key(*node)) {
            return Err(FormError::MemberWasRemoved { node: node.clone() });
        }
        let keys: HashSet<_> = members.keys().map(NodeKey::of).collect();
        if let Some(key) = form.clock.nodes().find(|key| !keys.contains(key)) {
            return Err(FormError::VersionOfStranger { key });
        }
        let members = Arc::new(members);
        let tombstones = Arc::new(tombstones);
        Ok(Self { members, seen, reachability, clock: form.clock, tombstones })
    }
}

/// The reason why a `GossipForm` is not a valid state. The error indicates a faulty peer, and the
/// same form always fails again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FormError {
    /// A list exceeds its length limit.
    #[error("too many {what} ({count}, limit {limit})")]
    TooMany {
        /// The name of the list.
        what: &'static str,
        /// The actual length.
        count: usize,
        /// The maximum length.
        limit: usize,
    },
    /// A list is not in ascending order, or contains a duplicate.
    #[error("the {what} are not in ascending order")]
    NotAscending {
        /// The name of the list.
        what: &'static str,
    },
    /// An index is out of bounds.
    #[error("index {place} is out of bounds for a list of length {length}")]
    NoSuchPlace {
        /// The invalid index.
        place: u32,
        /// The length of the indexed list.
        length: usize,
    },
    /// A member's fields are inconsistent.
    #[error(transparent)]
    Member(#[from] MemberError),
    /// A member also has a tombstone in the same state.
    #[error("{node} is listed both as a member and as removed")]
    MemberWasRemoved {
        /// The member with the tombstone.
        node: UniqueAddress,
    },
    /// The version of an observer or of a row is zero, or exceeds its limit.
    #[error("reachability version {version} is outside the valid range 1 to {limit}")]
    RowVersion {
        /// The invalid version.
        version: u64,
        /// The highest allowed version.
        limit: u64,
    },
    /// The vector clock has an entry for a node that is not a member.
    #[error("the vector clock has an entry for node {key}, which is not a member")]
    VersionOfStranger {
        /// The key of the entry.
        key: NodeKey,
    },
}

/// Returns the distinct profiles of all members, sorted.
fn profiles(state: &Gossip) -> Vec<&Profile> {
    let mut profiles = Vec::new();
    for member in state.members.values() {
        let profile = member.profile().as_ref();
        if let Err(index) = profiles.binary_search(&profile) {
            profiles.insert(index, profile);
        }
    }
    profiles
}

/// Converts the result of a binary search into a wire index.
fn wire_index(found: Result<usize, usize>) -> Option<u32> {
    u32::try_from(found.ok()?).ok()
}

fn member_form(member: &Member, profiles: &[&Profile]) -> MemberForm {
    MemberForm {
        node: member.node().clone(),
        status: member.status(),
        up_number: member.up_number(),
        profile: wire_index(profiles.binary_search(&member.profile().as_ref())).unwrap_or_default(),
    }
}

fn observer_forms(
    table: &Reachability,
    index_of: &dyn Fn(&UniqueAddress) -> Option<u32>,
) -> Vec<ObserverForm> {
    let mut forms = Vec::new();
    // `records` and `versions` are both sorted by observer.
    let mut records = table.records().peekable();
    for (node, version) in table.versions() {
        let mut rows = Vec::new();
        while let Some(Record { subject, status, version, .. }) =
            records.next_if(|record| record.observer == node)
        {
            rows.extend(index_of(subject).map(|subject| RowForm { subject, status, version }));
        }
        forms.extend(index_of(node).map(|observer| ObserverForm { observer, version, rows }));
    }
    forms
}

fn check_counts(form: &GossipForm) -> Result<(), FormError> {
    let rows = form.observers.iter().map(|observer| observer.rows.len()).sum();
    for (list, count, limit) in [
        ("members", form.members.len(), MAX_KNOWN_MEMBERS),
        ("profiles", form.profiles.len(), form.members.len()),
        ("tombstones", form.tombstones.len(), MAX_TOMBSTONES),
        ("rows", rows, MAX_ROWS),
    ] {
        if count > limit {
            return Err(FormError::TooMany { what: list, count, limit });
        }
    }
    Ok(())
}

/// Checks that each list is strictly ascending, which also rules out duplicates.
fn check_order(form: &GossipForm) -> Result<(), FormError> {
    let rows_ascend =
        |observer: &ObserverForm| observer.rows.is_sorted_by(|a, b| a.subject < b.subject);
    for (list, is_ascending) in [
        ("members", form.members.is_sorted_by(|a, b| a.node < b.node)),
        ("marks", form.seen.is_sorted_by(|a, b| a < b)),
        ("observers", form.observers.is_sorted_by(|a, b| a.observer < b.observer)),
        ("rows", form.observers.iter().all(rows_ascend)),
        ("tombstones", form.tombstones.is_sorted_by(|(a, _), (b, _)| a < b)),
    ] {
        if !is_ascending {
            return Err(FormError::NotAscending { what: list });
        }
    }
    Ok(())
}

fn get_indexed<T>(items: &[T], wire_index: u32) -> Result<&T, FormError> {
    let item = usize::try_from(wire_index).ok().and_then(|index| items.get(index));
    item.ok_or(FormError::NoSuchPlace { place: wire_index, length: items.len() })
}

fn members(
    forms: Vec<MemberForm>,
    profiles: Vec<Profile>,
) -> Result<LiteMap<UniqueAddress, Member>, FormError> {
    let profiles: Vec<_> = profiles.into_iter().map(Arc::new).collect();
    let member = |form: MemberForm| {
        let profile = Arc::clone(get_indexed(&profiles, form.profile)?);
        let key = form.node.clone();
        Ok((key, Member::from_parts(form.node, form.status, form.up_number, profile)?))
    };
    let members = forms.into_iter().map(member).collect::<Result<_, FormError>>()?;
    Ok(LiteMap::from_sorted_store_unchecked(members))
}

fn reachability(
    observers: Vec<ObserverForm>,
    nodes: &[UniqueAddress],
) -> Result<Reachability, FormError> {
    let mut table = Reachability::default();
    for form in observers {
        check_version(form.version, MAX_ROW_VERSION)?;
        let row = |row: &RowForm| {
            check_version(row.version, form.version)?;
            Ok::<_, FormError>((get_indexed(nodes, row.subject)?.clone(), row.status, row.version))
        };
        let rows = form.rows.iter().map(row).collect::<Result<Vec<_>, _>>()?;
        table.restore(get_indexed(nodes, form.observer)?.clone(), form.version, rows);
    }
    Ok(table)
}

fn check_version(version: u64, limit: u64) -> Result<(), FormError> {
    match version {
        0 => Err(FormError::RowVersion { version, limit }),
        version if version > limit => Err(FormError::RowVersion { version, limit }),
        _ => Ok(()),
    }
}

/// The maximum number of rows of all observers together. If half of the largest cluster fails, and
/// 18 neighbours report each failed node, there are about 37,000 rows.
const MAX_ROWS: usize = 262_144;
/// The maximum version of an observer. The limit is far above any realistic value, and leaves room
/// to keep incrementing without overflow.
const MAX_ROW_VERSION: u64 = u64::MAX / 2;

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop_assert_eq, proptest};
    use proptest::test_runner::Config;

    use super::{
        FormError, Gossip, GossipForm, MAX_ROW_VERSION, MemberError, MemberStatus, NodeKey,
        ObserverForm, Profile, ReachabilityStatus, RemovalTime, RowForm,
    };
    use crate::membership::tests::{any_gossip, clock, gossip, unique};

    /// Encodes a state with the members 1 to 3, corrupts the form with `corrupt`, and decodes the
    /// result.
    fn decode(corrupt: impl FnOnce(&mut GossipForm)) -> Result<Gossip, FormError> {
        let mut state = gossip(&[1, 2, 3]);
        state.observe(&unique(1), &unique(2), ReachabilityStatus::Unreachable).unwrap();
        state.observe(&unique(1), &unique(3), ReachabilityStatus::Unreachable).unwrap();
        let mut form = GossipForm::from(&state);
        corrupt(&mut form);
        Gossip::try_from(form)
    }

    #[test]
    fn unsorted_lists_are_refused() {
        let refused = |list| Err(FormError::NotAscending { what: list });
        assert_eq!(decode(|form| form.members.swap(0, 1)), refused("members"));
        assert_eq!(decode(|form| form.seen = vec![1, 1]), refused("marks"));
        assert_eq!(decode(|form| form.observers[0].rows.swap(0, 1)), refused("rows"));
        let tombstone = (unique(9), RemovalTime(0));
        assert_eq!(
            decode(|form| form.tombstones = vec![tombstone.clone(), tombstone]),
            refused("tombstones")
        );
        let twice = |form: &mut GossipForm| form.observers.push(form.observers[0].clone());
        assert_eq!(decode(twice), refused("observers"));
    }

    #[test]
    fn out_of_bounds_indices_are_refused() {
        let refused = |index, length| Err(FormError::NoSuchPlace { place: index, length });
        assert_eq!(decode(|form| form.seen = vec![3]), refused(3, 3));
        assert_eq!(decode(|form| form.members[2].profile = 1), refused(1, 1));
        assert_eq!(decode(|form| form.observers[0].observer = u32::MAX), refused(u32::MAX, 3));
        assert_eq!(decode(|form| form.observers[0].rows[1].subject = 7), refused(7, 3));
    }

    #[test]
    fn inconsistent_members_are_refused() {
        let status = MemberStatus::Removed;
        let impossible = MemberError::Inconsistent { status, up_number: None };
        let result =
            decode(|form| (form.members[1].status, form.members[1].up_number) = (status, None));
        assert_eq!(result, Err(FormError::Member(impossible)));
        let removed = decode(|form| form.tombstones.push((unique(2), RemovalTime(1))));
        assert_eq!(removed, Err(FormError::MemberWasRemoved { node: unique(2) }));
    }

    #[test]
    fn clock_entry_of_non_member_is_refused() {
        let key = NodeKey::of(&unique(9));
        let result = decode(|form| form.clock = clock(&[(1, 1), (9, 1)]));
        assert_eq!(result, Err(FormError::VersionOfStranger { key }));
    }

    #[test]
    fn out_of_range_row_versions_are_refused() {
        let refused = |version, limit| Err(FormError::RowVersion { version, limit });
        let observer = |version| decode(|form| form.observers[0].version = version);
        assert_eq!(observer(0), refused(0, MAX_ROW_VERSION));
        assert_eq!(observer(u64::MAX), refused(u64::MAX, MAX_ROW_VERSION));
        assert_eq!(observer(1), refused(2, 1));
    }

    #[test]
    fn oversized_lists_are_refused() {
        let profiles = decode(|form| form.profiles = vec![Profile::default(); 4]);
        assert_eq!(profiles, Err(FormError::TooMany { what: "profiles", count: 4, limit: 3 }));
        let row = RowForm { subject: 0, status: ReachabilityStatus::Reachable, version: 1 };
        let rows = vec![row; super::MAX_ROWS + 1];
        let form = ObserverForm { observer: 0, version: 1, rows };
        assert!(matches!(
            decode(|corrupted| corrupted.observers = vec![form]),
            Err(FormError::TooMany { what: "rows", .. })
        ));
    }

    proptest! {
        #![proptest_config(Config { failure_persistence: None, ..Config::default() })]

        #[test]
        fn state_round_trips_through_wire_form(state in any_gossip()) {
            prop_assert_eq!(Gossip::try_from(GossipForm::from(&state)), Ok(state));
        }
    }
}
