//! Minimum vertex cover: [`smallest`] finds the fewest members to down so that the remaining
//! members are fully connected.
//!
//! A *hole* is a broken link: a pair of members in which at least one cannot reach the other. At
//! least one end of each hole must be downed, so the result is a minimum vertex cover of the graph
//! of holes. An exact search can take exponential time, so the search has a step limit, after which
//! a greedy algorithm picks the members with the most holes.
//!
//! The search is deterministic, because it counts steps instead of time and uses no randomness.
//! Every node computes the same result from the same input.

use litemap::LiteMap;

/// Distinct rows of the reachability table, as pairs of observer and subject. A member is
/// identified by its rank, and a lower rank has a higher priority for survival.
pub(super) type Rows = [(usize, usize)];

/// Returns the smallest set of members to down so that no row remains between two survivors. Ties
/// favor keeping the first member, then the second, and so on.
///
/// An observer is always chosen if it is the only member to report a subject, and the subject
/// reports no member. Such an observer cannot receive or is lying, and must not survive in place of
/// its subject. This rule never enlarges the cover, because the subject has no other hole.
pub(super) fn smallest(rows: &Rows) -> Vec<usize> {
    let mut chosen = lone_accusers(rows);
    let mut holes = Holes::default();
    let is_left =
        |(a, b): &&(usize, usize)| a != b && !chosen.contains_key(a) && !chosen.contains_key(b);
    for (a, b) in rows.iter().filter(is_left) {
        holes.entry(*a).or_default().insert(*b, ());
        holes.entry(*b).or_default().insert(*a, ());
    }
    let mut search = Search { steps: MOST_STEPS };
    let most = holes.len();
    add(&mut chosen, &search.cover(holes, most).unwrap_or_default());
    chosen.keys().copied().collect()
}

/// Returns the observers of the subjects that appear in no other row.
fn lone_accusers(rows: &Rows) -> Places {
    let last = rows.iter().map(|(observer, subject)| *observer.max(subject)).max();
    let mut mentions = vec![0_usize; last.map_or(0, |last| last + 1)];
    for member in rows.iter().flat_map(|(observer, subject)| [*observer, *subject]) {
        mentions.get_mut(member).into_iter().for_each(|count| *count += 1);
    }
    let is_alone = |(_, subject): &&(usize, usize)| mentions.get(*subject) == Some(&1);
    let mut alone = Places::new();
    for (observer, _) in rows.iter().filter(is_alone) {
        alone.insert(*observer, ());
    }
    alone
}

fn add(places: &mut Places, more: &Places) {
    for place in more.keys() {
        places.insert(*place, ());
    }
}

/// A set of members, identified by rank.
type Places = LiteMap<usize, ()>;
/// The graph of broken links, as adjacency lists. Members without a broken link are absent.
type Holes = LiteMap<usize, Places>;

struct Search {
    /// The remaining step budget.
    steps: u32,
}

impl Search {
    /// Returns the best cover with at most `most` members. Each connected component is solved
    /// separately.
    fn cover(&mut self, holes: Holes, most: usize) -> Option<Places> {
        let mut chosen = Places::new();
        let groups = groups(holes);
        let mut waiting = groups.len();
        for group in groups {
            // Each remaining component needs at least one member.
            waiting -= 1;
            let left = most.checked_sub(chosen.len() + waiting)?;
            add(&mut chosen, &self.cover_group(group, left)?);
        }
        Some(chosen)
    }

    /// Covers a connected component by branching: the cover contains either the member with the
    /// most holes, or all of that member's neighbours.
    fn cover_group(&mut self, group: Holes, most: usize) -> Option<Places> {
        let (member, ends) = worst(&group)?;
        let count: usize = group.values().map(Places::len).sum();
        if count > 2 * most * ends.len() {
            return None;
        }
        if self.steps == 0 || group.len() > MOST_SEARCHED {
            return Some(greedy(group)).filter(|cover| cover.len() <= most);
        }
        self.steps -= 1;
        let mut alone = Places::new();
        alone.insert(member, ());
        let with = self.cover_without(&group, alone, most);
        let most = with.as_ref().map_or(most, Places::len);
        let without = self.cover_without(&group, ends.clone(), most);
        // Among covers of equal size, the lexicographically greater cover keeps the members with
        // higher priority.
        with.into_iter().chain(without).min_by(|a, b| a.len().cmp(&b.len()).then(b.cmp(a)))
    }

    /// Returns the best cover that includes `gone`.
    fn cover_without(&mut self, group: &Holes, mut gone: Places, most: usize) -> Option<Places> {
        let left = most.checked_sub(gone.len())?;
        let mut rest = group.clone();
        gone.keys().for_each(|member| remove(&mut rest, *member));
        add(&mut gone, &self.cover(rest, left)?);
        Some(gone)
    }
}

/// Builds a cover by repeatedly picking the member with the most holes.
fn greedy(mut holes: Holes) -> Places {
    let mut chosen = Places::new();
    while let Some((member, _)) = worst(&holes) {
        remove(&mut holes, member);
        chosen.insert(member, ());
    }
    chosen
}

/// Returns the member with the most holes, and its neighbours. On a tie, returns the member with
/// the lowest priority.
fn worst(holes: &Holes) -> Option<(usize, &Places)> {
    holes.iter().max_by_key(|(member, ends)| (ends.len(), **member)).map(|(it, ends)| (*it, ends))
}

/// Removes a member from the graph, along with neighbours that have no other hole.
fn remove(holes: &mut Holes, member: usize) {
    for (end, ()) in holes.remove(&member).unwrap_or_default() {
        if let Some(ends) = holes.get_mut(&end) {
            ends.remove(&member);
            if ends.is_empty() {
                holes.remove(&end);
            }
        }
    }
}

/// Splits the graph into connected components.
fn groups(mut holes: Holes) -> Vec<Holes> {
    let mut groups = Vec::new();
    while let Some((first, _)) = holes.first() {
        let (mut waiting, mut group) = (vec![*first], Holes::new());
        while let Some(member) = waiting.pop() {
            if let Some(ends) = holes.remove(&member) {
                waiting.extend(ends.keys());
                group.insert(member, ends);
            }
        }
        groups.push(group);
    }
    groups
}

/// The step limit of a search, which corresponds to tens of milliseconds at worst. 40 random holes
/// among 50 members need far fewer steps.
const MOST_STEPS: u32 = 20_000;
/// The size of the largest component that is searched exactly. Each member may add a level of
/// recursion.
const MOST_SEARCHED: usize = 256;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::{Strategy, proptest};

    use super::*;

    /// The rows, and the expected cover.
    type CoverCase = (&'static [(usize, usize)], &'static [usize]);

    #[test]
    fn the_fewest_go_and_the_first_stay() {
        let table: [CoverCase; 9] = [
            (&[], &[]),
            // A single broken link, reported by both ends.
            (&[(1, 2), (2, 1)], &[2]),
            // A lone observer is downed, regardless of its rank.
            (&[(1, 2)], &[1]),
            (&[(1, 2), (1, 3), (1, 4)], &[1]),
            // Two observers report a third member.
            (&[(1, 3), (2, 3)], &[3]),
            // Two pairs cannot reach each other, and a fifth member reaches both pairs.
            (&[(0, 3), (3, 0), (0, 4), (4, 0), (1, 3), (3, 1), (1, 4), (4, 1)], &[3, 4]),
            // A chain, and a ring.
            (&[(0, 1), (1, 0), (1, 2), (2, 1), (2, 3), (3, 2)], &[1, 3]),
            (&[(0, 1), (1, 2), (2, 3), (3, 0)], &[1, 3]),
            // All links are broken.
            (&[(0, 1), (1, 2), (2, 0)], &[1, 2]),
        ];
        for (rows, golden) in table {
            assert_eq!(smallest(rows), golden, "{rows:?}");
        }
    }

    #[test]
    fn two_halves_of_a_hundred_lose_one_half() {
        let rows = (0..50).flat_map(|a| (50..100).flat_map(move |b| [(a, b), (b, a)]));
        assert_eq!(smallest(&rows.collect::<Vec<_>>()), Vec::from_iter(50..100));
    }

    #[test]
    fn more_holes_than_can_be_searched_are_covered_all_the_same() {
        let mut rng = fastrand::Rng::with_seed(7);
        for members in [100, 2_000] {
            let row = |_| (rng.usize(..members), rng.usize(..members));
            let rows: BTreeSet<_> = (0..3 * members).map(row).filter(|(a, b)| a != b).collect();
            let rows = Vec::from_iter(rows);
            assert_covers(&smallest(&rows).into_iter().collect(), &rows);
        }
    }

    proptest! {
        #[test]
        fn the_cover_is_the_best_of_all_sets(rows in any_rows()) {
            let chosen: BTreeSet<_> = smallest(&rows).into_iter().collect();
            assert_covers(&chosen, &rows);
            let accusers: BTreeSet<_> = lone_accusers(&rows).keys().copied().collect();
            let sets = (0_u32..1 << MOST).map(|bits| {
                (0..MOST).filter(|place| bits >> place & 1 == 1).collect::<BTreeSet<_>>()
            });
            let covers: Vec<_> = sets.filter(|set| is_cover(set, &rows)).collect();
            let fewest = covers.iter().map(BTreeSet::len).min();
            let fair = covers.into_iter().filter(|set| Some(set.len()) == fewest);
            let best = fair.filter(|set| accusers.is_subset(set)).max();
            assert_eq!(Some(chosen), best);
        }
    }

    fn any_rows() -> impl Strategy<Value = Vec<(usize, usize)>> {
        let row = (0..MOST, 0..MOST).prop_filter("of another", |(a, b)| a != b);
        proptest::collection::btree_set(row, 0..20).prop_map(Vec::from_iter)
    }

    fn assert_covers(chosen: &BTreeSet<usize>, rows: &Rows) {
        assert!(is_cover(chosen, rows), "{chosen:?} leaves a hole of {rows:?}");
    }

    fn is_cover(chosen: &BTreeSet<usize>, rows: &Rows) -> bool {
        rows.iter().all(|(a, b)| chosen.contains(a) || chosen.contains(b))
    }

    const MOST: usize = 7;
}
