//! Membership views: parsing and comparing the cluster state reported by each node.

use std::collections::BTreeSet;
use std::str::FromStr;

use crate::event_log::ParseError;

/// The cluster state reported by a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct View {
    pub(crate) uid: u64,
    pub(crate) is_member: bool,
    pub(crate) cluster: String,
    pub(crate) rows: Vec<Row>,
}

/// A member's entry in a view.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Row {
    pub(crate) index: usize,
    pub(crate) uid: u64,
    pub(crate) status: String,
    pub(crate) is_reachable: bool,
}

impl View {
    /// Returns whether the view contains a member of `group` that has not been downed.
    fn has_live_member_in(&self, group: &BTreeSet<usize>) -> bool {
        let mut rows = self.rows.iter().filter(|row| row.status != "down");
        rows.any(|row| group.contains(&row.index))
    }
}

/// Returns whether all nodes are Up and reachable members of the same cluster, with identical
/// views.
pub(crate) fn is_one_cluster(views: &[Option<View>], uids: &[Option<u64>]) -> bool {
    let Some(Some(first)) = views.first() else { return false };
    let is_up = |row: &Row| row.status == "up" && row.is_reachable;
    let members: BTreeSet<(usize, Option<u64>)> =
        first.rows.iter().map(|row| (row.index, Some(row.uid))).collect();
    let expected: BTreeSet<_> = uids.iter().copied().enumerate().collect();
    members == expected
        && first.rows.iter().all(is_up)
        && views.iter().all(|view| {
            view.as_ref().is_some_and(|view| {
                view.is_member && (&view.cluster, &view.rows) == (&first.cluster, &first.rows)
            })
        })
}

/// Returns whether no node is a member, in which case a new cluster must be formed.
pub(crate) fn has_no_members(views: &[Option<View>]) -> bool {
    views.iter().all(|view| view.as_ref().is_some_and(|view| !view.is_member))
}

/// Returns whether each side of a partition has survived, `group` first. A side survives if any of
/// its members has downed or removed the whole other side.
pub(crate) fn surviving_sides(views: &[Option<View>], group: &BTreeSet<usize>) -> [bool; 2] {
    let all: BTreeSet<usize> = (0..views.len()).collect();
    let others: BTreeSet<usize> = all.difference(group).copied().collect();
    let survives = |side: &BTreeSet<usize>, other: &BTreeSet<usize>| {
        let mut views = side.iter().filter_map(|index| views[*index].as_ref());
        views.any(|view| view.is_member && !view.has_live_member_in(other))
    };
    [survives(group, &others), survives(&others, group)]
}

impl FromStr for View {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let mut words = text.split(' ');
        let mut next = || words.next().ok_or(ParseError);
        let uid = next()?;
        let phase = next()?;
        let cluster = next()?;
        let mut rows = words.map(str::parse).collect::<Result<Vec<Row>, _>>()?;
        rows.sort();
        let uid = uid.parse().map_err(|_| ParseError)?;
        Ok(Self { uid, is_member: phase == "member", cluster: cluster.to_owned(), rows })
    }
}

impl FromStr for Row {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let mut parts = text.split(':');
        let mut next = || parts.next().ok_or(ParseError);
        let index = next()?.parse().map_err(|_| ParseError)?;
        let uid = next()?.parse().map_err(|_| ParseError)?;
        let status = next()?.to_lowercase();
        let is_reachable = !status.ends_with('?');
        Ok(Self { index, uid, status: status.trim_end_matches('?').to_owned(), is_reachable })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn views(texts: &[&str]) -> Vec<Option<View>> {
        texts.iter().map(|text| text.parse().ok()).collect()
    }

    #[test]
    fn single_cluster_requires_identical_views() {
        let uids = [Some(7), Some(8)];
        let ada = "7 member c 0:7:Up 1:8:Up";
        assert!(is_one_cluster(&views(&[ada, "8 member c 1:8:Up 0:7:Up"]), &uids));
        for bob in [
            "8 member d 0:7:Up 1:8:Up",
            "8 member c 0:7:Up 1:8:Up?",
            "8 member c 0:7:Up 1:8:Joining",
            "8 member c 1:8:Up",
            "8 joining - ",
        ] {
            assert!(!is_one_cluster(&views(&[ada, bob]), &uids), "{bob}");
        }
        assert!(!is_one_cluster(&views(&[ada, ada]), &[Some(7), Some(9)]));
    }

    #[test]
    fn side_survives_once_it_has_downed_other_side() {
        let group = BTreeSet::from([0]);
        let undecided = views(&["7 member c 0:7:Up 1:8:Up?", "8 member c 0:7:Up? 1:8:Up"]);
        assert_eq!(surviving_sides(&undecided, &group), [false, false]);
        let split = views(&["7 member c 0:7:Up", "8 member c 0:7:Down? 1:8:Up"]);
        assert_eq!(surviving_sides(&split, &group), [true, true]);
        let resolved = views(&["7 ended c", "8 member c 1:8:Up"]);
        assert_eq!(surviving_sides(&resolved, &group), [false, true]);
    }
}
