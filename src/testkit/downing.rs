//! Conformance tests for custom downing strategies.
//!
//! [`conforms`] presents the strategy with every two-way partition of small clusters, as seen from
//! both sides, with members of every status, role and age. The tests also cover clusters with
//! individual broken links, and inconsistent views. A strategy must never let both sides of a
//! partition survive, because the result is a split brain.
//!
//! ```
//! use tellwire::membership::downing::{Decision, DowningStrategy, View};
//! use tellwire::testkit::downing::{Gap, conforms};
//!
//! /// Keeps the side of the partition that has the only member with the role `archive`.
//! #[derive(Debug)]
//! struct KeepArchive;
//!
//! impl DowningStrategy for KeepArchive {
//!     fn decide(&self, view: &View) -> Decision {
//!         let mut archives = view.counted(Some("archive"));
//!         match (archives.next(), archives.next()) {
//!             _ if !view.indirectly_connected().is_empty() => Decision::DownIndirectlyConnected,
//!             (Some(archive), None) if view.is_reachable(&archive.address) => {
//!                 Decision::DownUnreachable
//!             }
//!             (Some(_), None) => Decision::DownReachable,
//!             _ => Decision::DownAll,
//!         }
//!     }
//! }
//!
//! // While an archive joins or leaves, the two sides may disagree on the set of archives.
//! conforms(&KeepArchive, &["archive"], &[Gap::UnevenNews]);
//! ```
//!
//! Two guarantees need no test. A strategy is consulted only while a member is unreachable. A
//! strategy also cannot down a non-member, because
//! [`Decision::nodes`](crate::membership::downing::Decision::nodes) selects the nodes from the
//! view.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::address::{Address, Uid, UniqueAddress};
use crate::membership::downing::{
    Decision, DowningStrategy, Unreachability, View, ViewMember, ViewStatus,
};

/// A guarantee that a strategy is known not to provide.
///
/// A declared gap must exist: the test fails if the strategy passes the corresponding check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Gap {
    /// Both sides of a partition may survive even if both have the same member list. Never use such
    /// a strategy with important data.
    BothSides,
    /// Both sides of a partition may survive if only one side has learned that some members became
    /// `Up` or `Exiting`.
    UnevenNews,
    /// Two members that cannot reach each other may both remain in the cluster.
    IndirectlyConnected,
}

/// Runs all conformance checks on `strategy`. The checks listed in `gaps` are expected to fail.
///
/// Each member of the sample clusters has either all of `roles` or no roles.
///
/// # Panics
/// Panics if a check fails, with a message that shows the view and the decision. Also panics if the
/// strategy passes a check listed in `gaps`.
pub fn conforms(strategy: &dyn DowningStrategy, roles: &[&str], gaps: &[Gap]) {
    let roles = roles.iter().map(ToString::to_string).collect();
    let candidate = Candidate { strategy, roles, nodes: (0..MAX_MEMBERS).map(node).collect() };
    let verify = |gap, result: Result<(), String>| match (gaps.contains(&gap), result) {
        (false, Err(violation)) => panic!(
            "{strategy:?}: {violation}; if this is a known limitation, declare the gap {gap:?}"
        ),
        (true, Ok(())) => {
            panic!("{strategy:?}: {gap:?} is declared as a gap, but every check passed")
        }
        (false, Ok(())) | (true, Err(_)) => {}
    };
    let identity = strategy.identity();
    assert!(!identity.is_empty(), "{strategy:?} has an empty identity");
    candidate.check_inconsistent_views();
    candidate.check_pure();
    verify(Gap::BothSides, candidate.check_partitions());
    verify(Gap::UnevenNews, candidate.check_partitions_with_divergent_views());
    verify(Gap::IndirectlyConnected, candidate.check_indirectly_connected());
    assert_eq!(strategy.identity(), identity, "the identity of {strategy:?} has changed");
}

/// The strategy under test.
struct Candidate<'a> {
    strategy: &'a dyn DowningStrategy,
    roles: BTreeSet<String>,
    /// The node addresses by member index. Precomputed, because creating an address takes longer
    /// than a decision.
    nodes: Vec<UniqueAddress>,
}

/// A sample cluster for the strategy to decide on. Members are identified by their index.
#[derive(Debug, Clone)]
struct SampleCluster {
    statuses: Vec<ViewStatus>,
    /// Bit mask of the members that have the roles.
    with_role: u32,
    age_order: AgeOrder,
    /// Bit mask of the members that were not initially `Up`. Such members are younger than the
    /// others.
    late: u32,
}

/// The age order of the members, by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AgeOrder {
    FirstIsOldest,
    LastIsOldest,
    AllEqual,
}

impl Candidate<'_> {
    /// Returns the strategy's decision. If the strategy panics, panics again with a description of
    /// the view.
    fn decide(&self, view: &View) -> Decision {
        let result = catch_unwind(AssertUnwindSafe(|| self.strategy.decide(view)));
        result.unwrap_or_else(|_| {
            panic!("{:?} panicked on the view {}", self.strategy, describe(view))
        })
    }

    fn check_inconsistent_views(&self) {
        for view in self.inconsistent_views() {
            drop(self.decide(&view).nodes(self.strategy, &view));
        }
    }

    /// Checks that the strategy is pure: a decision does not depend on earlier calls.
    fn check_pure(&self) {
        let views = self.inconsistent_views();
        let first: Vec<_> = views.iter().map(|view| self.decide(view)).collect();
        for (view, first) in views.iter().zip(first).rev() {
            let repeated = [self.decide(view), self.decide(view)];
            let strategy = self.strategy;
            let view = describe(view);
            assert_eq!(
                [first; 2], repeated,
                "{strategy:?} is not pure: repeated calls return different decisions for {view}"
            );
        }
    }

    fn check_partitions(&self) -> Result<(), String> {
        for cluster in self.clusters() {
            // Both sides see the same cluster, so by symmetry the first member can always be in
            // `here`.
            for here in (1..cluster.all_members()).step_by(2) {
                self.check_at_most_one_survivor(&cluster, &cluster, here)?;
            }
        }
        Ok(())
    }

    /// Checks partitions in which one side has not seen the leader's latest status changes.
    fn check_partitions_with_divergent_views(&self) -> Result<(), String> {
        let initial =
            [ViewStatus::Up, ViewStatus::Leaving, ViewStatus::Joining, ViewStatus::WeaklyUp];
        let [two, three] = [2, 3].map(|size| status_sequences(&initial, size));
        for statuses in [two, three, status_sequences(&initial[..3], 4)].concat() {
            let behind = self.cluster(statuses);
            for moved in 1..1 << behind.statuses.len() {
                let Some(ahead) = behind.after(moved) else { continue };
                for here in 1..behind.all_members() {
                    self.check_at_most_one_survivor(&behind, &ahead, here)?;
                }
            }
        }
        Ok(())
    }

    /// Checks that at most one side survives when the members in `here` see the cluster as `one`
    /// and the remaining members see the cluster as `other`.
    fn check_at_most_one_survivor(
        &self,
        one: &SampleCluster,
        other: &SampleCluster,
        here: u32,
    ) -> Result<(), String> {
        let there = !here & one.all_members();
        let Some((view, decision)) = self.surviving_decision(one, here) else { return Ok(()) };
        match self.surviving_decision(other, there) {
            None => Ok(()),
            Some((other, other_decision)) => Err(format!(
                "both sides survive: {decision:?} on {}, and {other_decision:?} on {}",
                describe(&view),
                describe(&other)
            )),
        }
    }

    /// Returns a view and a decision under which `side` survives, or `None` if the whole side is
    /// downed.
    ///
    /// Tries the first and the last eligible member of the side as the deciding member.
    fn surviving_decision(&self, cluster: &SampleCluster, side: u32) -> Option<(View, Decision)> {
        let can_decide = |status| matches!(status, ViewStatus::Up | ViewStatus::WeaklyUp);
        let mut deciders =
            cluster.indices(side).filter(|index| can_decide(cluster.statuses[*index]));
        let deciders = [deciders.next(), deciders.last()].into_iter().flatten();
        let mut views = deciders.map(|decider| self.split(cluster, side, decider));
        views.find_map(|view| {
            let decision = self.decide(&view);
            let downed = decision.nodes(self.strategy, &view);
            let mut reachable = view.downable().filter(|node| view.is_reachable(node));
            reachable.any(|node| !downed.contains(node)).then_some((view.clone(), decision))
        })
    }

    /// Checks every combination of unreachability reports among up to four members that still
    /// receive each other's gossip.
    fn check_indirectly_connected(&self) -> Result<(), String> {
        for size in 2..=4 {
            let cluster = self.cluster(vec![ViewStatus::Up; size]);
            let pairs = (0..size).flat_map(|from| (0..size).map(move |to| (from, to)));
            let pairs: Vec<_> = pairs.filter(|(from, to)| from != to).collect();
            for chosen in 1_u32..1 << pairs.len() {
                let is_chosen = |(index, _): &(usize, _)| chosen >> index & 1 == 1;
                let reports = pairs.iter().enumerate().filter(is_chosen).map(|(_, report)| *report);
                self.check_no_reported_pair_remains(&cluster, &reports.collect::<Vec<_>>())?;
            }
        }
        Ok(())
    }

    /// Checks that no observer and subject of an unreachability report both remain after all
    /// decisions are applied.
    fn check_no_reported_pair_remains(
        &self,
        cluster: &SampleCluster,
        reports: &[(usize, usize)],
    ) -> Result<(), String> {
        let all_members = cluster.all_members();
        let views = cluster
            .indices(all_members)
            .map(|decider| self.view(cluster, decider, reports, all_members));
        let views: Vec<_> = views.collect();
        let deciders = views.iter().filter(|view| view.is_responsible() && view.awaits_decision());
        let downed: BTreeSet<_> =
            deciders.flat_map(|view| self.decide(view).nodes(self.strategy, view)).collect();
        let remains = |index: usize| !downed.contains(&self.nodes[index]);
        match reports.iter().find(|(from, to)| remains(*from) && remains(*to)) {
            None => Ok(()),
            Some((from, to)) => {
                let views: Vec<_> = views.iter().map(describe).collect();
                Err(format!(
                    "member {from} remains in the cluster but cannot reach member {to}: {}",
                    views.join("; ")
                ))
            }
        }
    }

    /// Returns the clusters to partition: each size with each assignment of roles, followed by each
    /// combination of statuses.
    fn clusters(&self) -> Vec<SampleCluster> {
        let mut clusters = Vec::new();
        for size in 2..=5 {
            for with_role in 0..if self.roles.is_empty() { 1 } else { 1 << size } {
                for age_order in
                    [AgeOrder::FirstIsOldest, AgeOrder::LastIsOldest, AgeOrder::AllEqual]
                {
                    let statuses = vec![ViewStatus::Up; size];
                    clusters.push(SampleCluster { statuses, with_role, age_order, late: 0 });
                }
            }
        }
        for size in 6..=8 {
            clusters.push(self.cluster(vec![ViewStatus::Up; size]));
        }
        let sequences = [
            status_sequences(&STATUSES, 2),
            status_sequences(&STATUSES, 3),
            status_sequences(&STATUS_SUBSET, 4),
        ];
        clusters.extend(sequences.concat().into_iter().map(|statuses| self.cluster(statuses)));
        clusters
    }

    /// Returns a cluster in which all members have the roles.
    fn cluster(&self, statuses: Vec<ViewStatus>) -> SampleCluster {
        let arriving = statuses.iter().enumerate().filter(|(_, status)| status.is_arriving());
        let late = arriving.fold(0, |late, (index, _)| late | 1 << index);
        SampleCluster { statuses, with_role: u32::MAX, age_order: AgeOrder::FirstIsOldest, late }
    }

    /// Returns the view of member `decider` in a clean partition. All members in `side` report all
    /// other members as unreachable, and the other members have not seen the reports.
    fn split(&self, cluster: &SampleCluster, side: u32, decider: usize) -> View {
        let there = !side & cluster.all_members();
        let is_observer = |index: &usize| cluster.statuses[*index] != ViewStatus::Down;
        let observers = cluster.indices(side).filter(is_observer);
        let reports = observers.flat_map(|from| cluster.indices(there).map(move |to| (from, to)));
        self.view(cluster, decider, &reports.collect::<Vec<_>>(), side)
    }

    fn view(
        &self,
        cluster: &SampleCluster,
        decider: usize,
        reports: &[(usize, usize)],
        seen: u32,
    ) -> View {
        let members = cluster.statuses.iter().enumerate().map(|(index, status)| {
            let has_role = cluster.with_role >> index & 1 == 1;
            let roles = if has_role { self.roles.clone() } else { BTreeSet::new() };
            let address = self.node(index);
            let up_number = cluster.age(index);
            ViewMember { address, status: *status, roles, up_number }
        });
        let unreachable: BTreeSet<_> =
            reports.iter().map(|(_, to)| *to).filter(|to| *to != decider).collect();
        let may_lead = |index: &usize| {
            let is_up = cluster.statuses[*index].is_counted() || *index == decider;
            is_up && !unreachable.contains(index)
        };
        let leader =
            cluster.indices(cluster.all_members()).find(may_lead).map(|index| self.node(index));
        let reports = reports.iter().map(|(from, to)| self.report(*from, *to));
        let seen = cluster.indices(seen).map(|index| self.node(index)).collect();
        View::new(self.node(decider), leader, members.collect(), reports, seen)
    }

    fn report(&self, from: usize, to: usize) -> Unreachability {
        Unreachability { observer: self.node(from), subject: self.node(to) }
    }

    fn node(&self, index: usize) -> UniqueAddress {
        self.nodes[index].clone()
    }

    /// Returns inconsistent views that should never occur on a real node.
    fn inconsistent_views(&self) -> Vec<View> {
        let three = self.cluster(vec![ViewStatus::Up; 3]);
        let all_unreachable = [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)];
        let many = self.cluster(vec![ViewStatus::Up; 31]);
        let mut views = vec![
            View::new(self.node(0), None, Vec::new(), [], BTreeSet::new()),
            View::new(
                self.node(0),
                Some(self.node(7)),
                Vec::new(),
                [self.report(0, 7)],
                [self.node(7)].into(),
            ),
            self.view(&three, 9, &[(0, 1)], 0),
            self.view(&three, 0, &[], three.all_members()),
            self.view(&three, 0, &[(1, 0), (2, 0)], three.all_members()),
            self.view(&three, 0, &[(0, 0)], three.all_members()),
            self.view(&three, 0, &all_unreachable, 0),
            self.view(&three, 0, &all_unreachable, three.all_members()),
            self.view(&many, 30, &[(30, 0), (0, 30)], 1),
        ];
        for status in STATUSES {
            let uniform = self.cluster(vec![status; 3]);
            views.push(self.view(&uniform, 1, &[(1, 0), (1, 2)], 2));
            views.push(self.view(&uniform, 1, &all_unreachable, 0));
        }
        let duplicates = three.statuses.iter().map(|status| ViewMember {
            address: self.node(0),
            status: *status,
            roles: BTreeSet::new(),
            up_number: u64::MAX,
        });
        views.push(View::new(
            self.node(0),
            None,
            duplicates.collect(),
            [self.report(0, 0)],
            BTreeSet::new(),
        ));
        views
    }
}

impl SampleCluster {
    fn all_members(&self) -> u32 {
        (1 << self.statuses.len()) - 1
    }

    /// Returns the member indices whose bits are set in `bits`.
    fn indices(&self, bits: u32) -> impl Iterator<Item = usize> + use<> {
        (0..self.statuses.len()).filter(move |index| bits >> index & 1 == 1)
    }

    fn age(&self, index: usize) -> u64 {
        let is_late = self.late >> index & 1 == 1;
        let index = if is_late { 200 } else { 0 } + index as u64;
        match self.age_order {
            AgeOrder::FirstIsOldest => 1 + index,
            AgeOrder::LastIsOldest => 1_000 - index,
            AgeOrder::AllEqual => 1,
        }
    }

    /// Returns the cluster after the leader has advanced the members in `moved` to their next
    /// status, or `None` if any such member has no next status.
    fn after(&self, moved: u32) -> Option<Self> {
        let mut after = self.clone();
        for index in self.indices(moved) {
            let status = after.statuses.get_mut(index)?;
            *status = match status {
                ViewStatus::Joining | ViewStatus::WeaklyUp => ViewStatus::Up,
                ViewStatus::Leaving => ViewStatus::Exiting,
                ViewStatus::Up | ViewStatus::Exiting | ViewStatus::Down => return None,
            };
        }
        Some(after)
    }
}

/// Returns every sequence of `length` statuses drawn from `statuses`.
fn status_sequences(statuses: &[ViewStatus], length: usize) -> Vec<Vec<ViewStatus>> {
    (0..length).fold(vec![Vec::new()], |sequences, _| {
        let longer = sequences.iter().flat_map(|sequence| {
            statuses.iter().map(|status| sequence.iter().chain([status]).copied().collect())
        });
        longer.collect()
    })
}

/// Returns the address of the member with index `index`.
fn node(index: usize) -> UniqueAddress {
    let address = Address::new("mem", "Test", &format!("node-{index}"), 1);
    let address = address.unwrap_or_else(|error| panic!("node {index}: {error}"));
    UniqueAddress::new(address, Uid::new(1 + index as u64))
}

/// Formats a view as a single line, such as `node-0 of [node-0:Up node-1:Up(unreachable)]`.
fn describe(view: &View) -> String {
    let members = view.members().iter().map(|member| {
        let mark = if view.is_reachable(&member.address) { "" } else { "(unreachable)" };
        let roles: Vec<_> = member.roles.iter().map(|role| format!("/{role}")).collect();
        format!("{}{}:{:?}{mark}", member.address.address().host(), roles.concat(), member.status)
    });
    let members: Vec<_> = members.collect();
    format!("{} of [{}]", view.own().address().host(), members.join(" "))
}

/// The number of precomputed addresses: the member count of the largest view plus one.
const MAX_MEMBERS: usize = 32;
/// All member statuses.
const STATUSES: [ViewStatus; 6] = [
    ViewStatus::Joining,
    ViewStatus::WeaklyUp,
    ViewStatus::Up,
    ViewStatus::Leaving,
    ViewStatus::Exiting,
    ViewStatus::Down,
];
/// The statuses used in clusters of four members. A subset keeps the test short.
const STATUS_SUBSET: [ViewStatus; 4] =
    [ViewStatus::Joining, ViewStatus::Up, ViewStatus::Leaving, ViewStatus::Exiting];
