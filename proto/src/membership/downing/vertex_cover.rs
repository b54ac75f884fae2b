//! Minimum vertex cover: [`minimum_cover`] finds the fewest members to down so that the remaining
//! members are fully connected.
//!
//! The members are the vertices of a graph, and each broken link is an edge. A link is broken if at
//! least one of its two members cannot reach the other. At least one end of each edge must be
//! downed, so the result is a minimum vertex cover. An exact search can take exponential time, so
//! the search has a step limit, after which a greedy algorithm picks the members with the most
//! edges.
//!
//! The search is deterministic, because it counts steps instead of time and uses no randomness.
//! Every node computes the same result from the same input.
//!
//! In very large cases, such as 100 random broken links among 100 members, the step limit may cause
//! a few more members than necessary to be downed.

use litemap::LiteMap;

/// Distinct rows of the reachability table, as pairs of observer and subject. A member is
/// identified by its rank, and a lower rank has a higher priority for survival.
pub(super) type Rows = [(usize, usize)];

/// Returns the smallest set of members to down so that no row remains between two survivors. Ties
/// favor keeping the first member, then the second, and so on.
///
/// An observer is always chosen if it is the only member to report a subject, and the subject
/// reports no member. Such an observer cannot receive or is lying, and must not survive in place of
/// its subject. This rule never enlarges the cover, because the subject has no other edge.
pub(super) fn minimum_cover(rows: &Rows) -> Vec<usize> {
    let mut chosen = lone_observers(rows);
    let mut graph = Graph::default();
    let is_uncovered =
        |(a, b): &&(usize, usize)| a != b && !chosen.contains_key(a) && !chosen.contains_key(b);
    for (a, b) in rows.iter().filter(is_uncovered) {
        graph.entry(*a).or_default().insert(*b, ());
        graph.entry(*b).or_default().insert(*a, ());
    }
    let mut search = Search { remaining_steps: MAX_STEPS };
    let max_size = graph.len();
    insert_all(&mut chosen, &search.cover(graph, max_size).unwrap_or_default());
    chosen.keys().copied().collect()
}

/// Returns the observers of the subjects that appear in no other row.
fn lone_observers(rows: &Rows) -> MemberSet {
    let last = rows.iter().map(|(observer, subject)| *observer.max(subject)).max();
    let mut mentions = vec![0_usize; last.map_or(0, |last| last + 1)];
    for member in rows.iter().flat_map(|(observer, subject)| [*observer, *subject]) {
        if let Some(count) = mentions.get_mut(member) {
            *count += 1;
        }
    }
    let is_mentioned_once = |(_, subject): &&(usize, usize)| mentions.get(*subject) == Some(&1);
    let mut observers = MemberSet::new();
    for (observer, _) in rows.iter().filter(is_mentioned_once) {
        observers.insert(*observer, ());
    }
    observers
}

fn insert_all(set: &mut MemberSet, more: &MemberSet) {
    for member in more.keys() {
        set.insert(*member, ());
    }
}

/// A set of members, identified by rank.
type MemberSet = LiteMap<usize, ()>;
/// The graph of broken links, as adjacency lists. Members without a broken link are absent.
type Graph = LiteMap<usize, MemberSet>;

struct Search {
    /// The remaining step budget.
    remaining_steps: u32,
}

impl Search {
    /// Returns the best cover with at most `max_size` members. Each connected component is solved
    /// separately.
    fn cover(&mut self, graph: Graph, max_size: usize) -> Option<MemberSet> {
        let mut chosen = MemberSet::new();
        let components = connected_components(graph);
        let mut unsolved = components.len();
        for component in components {
            // Each remaining component needs at least one member.
            unsolved -= 1;
            let budget = max_size.checked_sub(chosen.len() + unsolved)?;
            insert_all(&mut chosen, &self.cover_component(component, budget)?);
        }
        Some(chosen)
    }

    /// Covers a connected component by branching: the cover contains either the member with the
    /// most edges, or all of that member's neighbours.
    fn cover_component(&mut self, component: Graph, max_size: usize) -> Option<MemberSet> {
        let (member, neighbours) = max_degree_member(&component)?;
        let count: usize = component.values().map(MemberSet::len).sum();
        if count > 2 * max_size * neighbours.len() {
            return None;
        }
        if self.remaining_steps == 0 || component.len() > MAX_COMPONENT_SIZE {
            return Some(greedy(component)).filter(|cover| cover.len() <= max_size);
        }
        self.remaining_steps -= 1;
        let mut single = MemberSet::new();
        single.insert(member, ());
        let with = self.cover_including(&component, single, max_size);
        let max_size = with.as_ref().map_or(max_size, MemberSet::len);
        let without = self.cover_including(&component, neighbours.clone(), max_size);
        // Among covers of equal size, the lexicographically greater cover keeps the members with
        // higher priority.
        with.into_iter().chain(without).min_by(|a, b| a.len().cmp(&b.len()).then(b.cmp(a)))
    }

    /// Returns the best cover that includes `included`.
    fn cover_including(
        &mut self,
        component: &Graph,
        mut included: MemberSet,
        max_size: usize,
    ) -> Option<MemberSet> {
        let budget = max_size.checked_sub(included.len())?;
        let mut rest = component.clone();
        for member in included.keys() {
            remove(&mut rest, *member);
        }
        insert_all(&mut included, &self.cover(rest, budget)?);
        Some(included)
    }
}

/// Builds a cover by repeatedly picking the member with the most edges.
fn greedy(mut graph: Graph) -> MemberSet {
    let mut chosen = MemberSet::new();
    while let Some((member, _)) = max_degree_member(&graph) {
        remove(&mut graph, member);
        chosen.insert(member, ());
    }
    chosen
}

/// Returns the member with the most edges, and its neighbours. On a tie, returns the member with
/// the lowest priority.
fn max_degree_member(graph: &Graph) -> Option<(usize, &MemberSet)> {
    graph
        .iter()
        .max_by_key(|(member, neighbours)| (neighbours.len(), **member))
        .map(|(member, neighbours)| (*member, neighbours))
}

/// Removes a member from the graph, along with neighbours that have no other edge.
fn remove(graph: &mut Graph, member: usize) {
    for (neighbour, ()) in graph.remove(&member).unwrap_or_default() {
        if let Some(neighbours) = graph.get_mut(&neighbour) {
            neighbours.remove(&member);
            if neighbours.is_empty() {
                graph.remove(&neighbour);
            }
        }
    }
}

/// Splits the graph into connected components.
fn connected_components(mut graph: Graph) -> Vec<Graph> {
    let mut components = Vec::new();
    while let Some((first, _)) = graph.first() {
        let mut stack = vec![*first];
        let mut component = Graph::new();
        while let Some(member) = stack.pop() {
            if let Some(neighbours) = graph.remove(&member) {
                stack.extend(neighbours.keys());
                component.insert(member, neighbours);
            }
        }
        components.push(component);
    }
    components
}

/// The step limit of a search, which corresponds to tens of milliseconds at worst. 40 random edges
/// among 50 members need far fewer steps.
const MAX_STEPS: u32 = 20_000;
/// The size of the largest component that is searched exactly. Each member may add a level of
/// recursion.
const MAX_COMPONENT_SIZE: usize = 256;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::{Strategy, proptest};

    use super::*;

    /// The rows, and the expected cover.
    type CoverCase = (&'static [(usize, usize)], &'static [usize]);

    #[test]
    fn cover_is_minimal_and_keeps_highest_priority_members() {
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
            assert_eq!(minimum_cover(rows), golden, "{rows:?}");
        }
    }

    #[test]
    fn even_split_of_hundred_members_downs_one_half() {
        let rows = (0..50).flat_map(|a| (50..100).flat_map(move |b| [(a, b), (b, a)]));
        assert_eq!(minimum_cover(&rows.collect::<Vec<_>>()), Vec::from_iter(50..100));
    }

    #[test]
    fn graph_beyond_search_limit_is_still_covered() {
        let mut rng = fastrand::Rng::with_seed(7);
        for members in [100, 2_000] {
            let row = |_| (rng.usize(..members), rng.usize(..members));
            let rows: BTreeSet<_> = (0..3 * members).map(row).filter(|(a, b)| a != b).collect();
            let rows = Vec::from_iter(rows);
            assert_covers(&minimum_cover(&rows).into_iter().collect(), &rows);
        }
    }

    proptest! {
        #[test]
        fn cover_matches_exhaustive_search(rows in any_rows()) {
            let chosen: BTreeSet<_> = minimum_cover(&rows).into_iter().collect();
            assert_covers(&chosen, &rows);
            let observers: BTreeSet<_> = lone_observers(&rows).keys().copied().collect();
            let sets = (0_u32..1 << MAX_MEMBERS).map(|bits| {
                (0..MAX_MEMBERS).filter(|member| bits >> member & 1 == 1).collect::<BTreeSet<_>>()
            });
            let covers: Vec<_> = sets.filter(|set| is_cover(set, &rows)).collect();
            let min_size = covers.iter().map(BTreeSet::len).min();
            let minimal = covers.into_iter().filter(|set| Some(set.len()) == min_size);
            let best = minimal.filter(|set| observers.is_subset(set)).max();
            assert_eq!(Some(chosen), best);
        }
    }

    fn any_rows() -> impl Strategy<Value = Vec<(usize, usize)>> {
        let row = (0..MAX_MEMBERS, 0..MAX_MEMBERS)
            .prop_filter("observer and subject must differ", |(a, b)| a != b);
        proptest::collection::btree_set(row, 0..20).prop_map(Vec::from_iter)
    }

    fn assert_covers(chosen: &BTreeSet<usize>, rows: &Rows) {
        assert!(is_cover(chosen, rows), "{chosen:?} leaves a broken link of {rows:?} uncovered");
    }

    fn is_cover(chosen: &BTreeSet<usize>, rows: &Rows) -> bool {
        rows.iter().all(|(a, b)| chosen.contains(a) || chosen.contains(b))
    }

    const MAX_MEMBERS: usize = 7;
}
