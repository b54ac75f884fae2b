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
//! /// Keeps the side of one member that must not move.
//! #[derive(Debug)]
//! struct KeepArchive;
//!
//! impl DowningStrategy for KeepArchive {
//!     fn decide(&self, view: &View) -> Decision {
//!         let mut archives = view.counted(Some("archive"));
//!         match (archives.next(), archives.next()) {
//!             _ if !view.indirectly_connected().is_empty() => Decision::DownIndirectlyConnected,
//!             (Some(one), None) if view.is_reachable(&one.address) => Decision::DownUnreachable,
//!             (Some(_), None) => Decision::DownReachable,
//!             _ => Decision::DownAll,
//!         }
//!     }
//! }
//!
//! // While an archive joins or leaves, the two sides may disagree on which is the only one.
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
    let candidate = Candidate { strategy, roles, nodes: (0..MOST).map(node).collect() };
    let keep = |gap, found: Result<(), String>| match (gaps.contains(&gap), found) {
        (false, Err(found)) => panic!("{strategy:?}: {found}; is it a gap, {gap:?}?"),
        (true, Ok(())) => panic!("{strategy:?}: {gap:?} is no gap: every check was passed"),
        (false, Ok(())) | (true, Err(_)) => {}
    };
    let identity = strategy.identity();
    assert!(!identity.is_empty(), "{strategy:?} has no identity");
    candidate.survives_odd_views();
    candidate.repeats_itself();
    keep(Gap::BothSides, candidate.keeps_one_side());
    keep(Gap::UnevenNews, candidate.keeps_one_side_of_uneven_news());
    keep(Gap::IndirectlyConnected, candidate.keeps_nobody_indirectly_connected());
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

/// A sample cluster for the strategy to decide on. Members are identified by their index (`place`).
#[derive(Debug, Clone)]
struct SampleCluster {
    statuses: Vec<ViewStatus>,
    /// Bit mask of the members that have the roles.
    with_role: u32,
    ages: Ages,
    /// Bit mask of the members that were not initially `Up`. Such members are younger than the
    /// others.
    late: u32,
}

/// The age order of the members, by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ages {
    FirstIsOldest,
    LastIsOldest,
    AllTheSame,
}

impl Candidate<'_> {
    /// Returns the strategy's decision. If the strategy panics, panics again with a description of
    /// the view.
    fn decide(&self, view: &View) -> Decision {
        let decided = catch_unwind(AssertUnwindSafe(|| self.strategy.decide(view)));
        decided.unwrap_or_else(|_| panic!("{:?} panicked at {}", self.strategy, describe(view)))
    }

    fn survives_odd_views(&self) {
        for view in self.odd_views() {
            drop(self.decide(&view).nodes(self.strategy, &view));
        }
    }

    /// Checks that the strategy is pure: a decision does not depend on earlier calls.
    fn repeats_itself(&self) {
        let views = self.odd_views();
        let first: Vec<_> = views.iter().map(|view| self.decide(view)).collect();
        for (view, first) in views.iter().zip(first).rev() {
            let again = [self.decide(view), self.decide(view)];
            let (strategy, view) = (self.strategy, describe(view));
            assert_eq!(
                [first; 2], again,
                "{strategy:?} is not pure: it changes its mind on {view}"
            );
        }
    }

    fn keeps_one_side(&self) -> Result<(), String> {
        for cluster in self.clusters() {
            // Both sides see the same cluster, so by symmetry the first member can always be in
            // `here`.
            for here in (1..cluster.everybody()).step_by(2) {
                self.keeps_one(&cluster, &cluster, here)?;
            }
        }
        Ok(())
    }

    /// Checks partitions in which one side has not seen the leader's latest status changes.
    fn keeps_one_side_of_uneven_news(&self) -> Result<(), String> {
        let old = [ViewStatus::Up, ViewStatus::Leaving, ViewStatus::Joining, ViewStatus::WeaklyUp];
        let [two, three] = [2, 3].map(|size| words(&old, size));
        for statuses in [two, three, words(&old[..3], 4)].concat() {
            let behind = self.cluster(statuses);
            for moved in 1..1 << behind.statuses.len() {
                let Some(ahead) = behind.after(moved) else { continue };
                for here in 1..behind.everybody() {
                    self.keeps_one(&behind, &ahead, here)?;
                }
            }
        }
        Ok(())
    }

    /// Checks that at most one side survives when the members in `here` see the cluster as `one`
    /// and the remaining members see the cluster as `other`.
    fn keeps_one(
        &self,
        one: &SampleCluster,
        other: &SampleCluster,
        here: u32,
    ) -> Result<(), String> {
        let there = !here & one.everybody();
        let Some((view, decision)) = self.survives(one, here) else { return Ok(()) };
        match self.survives(other, there) {
            None => Ok(()),
            Some((other, theirs)) => Err(format!(
                "both sides go on: {decision:?} on {}, and {theirs:?} on {}",
                describe(&view),
                describe(&other)
            )),
        }
    }

    /// Returns a view and a decision under which `side` survives, or `None` if the whole side is
    /// downed.
    ///
    /// Tries the first and the last eligible member of the side as the deciding member.
    fn survives(&self, cluster: &SampleCluster, side: u32) -> Option<(View, Decision)> {
        let may_act = |status| matches!(status, ViewStatus::Up | ViewStatus::WeaklyUp);
        let mut deciders = cluster.places(side).filter(|place| may_act(cluster.statuses[*place]));
        let deciders = [deciders.next(), deciders.last()].into_iter().flatten();
        let mut views = deciders.map(|own| self.split(cluster, side, own));
        views.find_map(|view| {
            let decision = self.decide(&view);
            let downed = decision.nodes(self.strategy, &view);
            let mut here = view.downable().filter(|node| view.is_reachable(node));
            here.any(|node| !downed.contains(node)).then_some((view.clone(), decision))
        })
    }

    /// Checks every combination of unreachability reports among up to four members that still
    /// receive each other's gossip.
    fn keeps_nobody_indirectly_connected(&self) -> Result<(), String> {
        for size in 2..=4 {
            let cluster = self.cluster(vec![ViewStatus::Up; size]);
            let ends = (0..size).flat_map(|from| (0..size).map(move |to| (from, to)));
            let ends: Vec<_> = ends.filter(|(from, to)| from != to).collect();
            for chosen in 1_u32..1 << ends.len() {
                let is_chosen = |(place, _): &(usize, _)| chosen >> place & 1 == 1;
                let rows = ends.iter().enumerate().filter(is_chosen).map(|(_, row)| *row);
                self.keeps_nobody_accused(&cluster, &rows.collect::<Vec<_>>())?;
            }
        }
        Ok(())
    }

    /// Checks that no observer and subject of an unreachability report both remain after all
    /// decisions are applied.
    fn keeps_nobody_accused(
        &self,
        cluster: &SampleCluster,
        rows: &[(usize, usize)],
    ) -> Result<(), String> {
        let everybody = cluster.everybody();
        let views = cluster.places(everybody).map(|own| self.view(cluster, own, rows, everybody));
        let views: Vec<_> = views.collect();
        let deciders = views.iter().filter(|view| view.is_responsible() && view.awaits_decision());
        let downed: BTreeSet<_> =
            deciders.flat_map(|view| self.decide(view).nodes(self.strategy, view)).collect();
        let stays = |place: usize| !downed.contains(&self.nodes[place]);
        match rows.iter().find(|(from, to)| stays(*from) && stays(*to)) {
            None => Ok(()),
            Some((from, to)) => {
                let views: Vec<_> = views.iter().map(describe).collect();
                Err(format!("{from} stays and cannot reach {to}: {}", views.join("; ")))
            }
        }
    }

    /// Returns the clusters to partition: each size with each assignment of roles, followed by each
    /// combination of statuses.
    fn clusters(&self) -> Vec<SampleCluster> {
        let mut clusters = Vec::new();
        for size in 2..=5 {
            for with_role in 0..if self.roles.is_empty() { 1 } else { 1 << size } {
                for ages in [Ages::FirstIsOldest, Ages::LastIsOldest, Ages::AllTheSame] {
                    let statuses = vec![ViewStatus::Up; size];
                    clusters.push(SampleCluster { statuses, with_role, ages, late: 0 });
                }
            }
        }
        for size in 6..=8 {
            clusters.push(self.cluster(vec![ViewStatus::Up; size]));
        }
        let words = [words(&STATUSES, 2), words(&STATUSES, 3), words(&SOME_STATUSES, 4)];
        clusters.extend(words.concat().into_iter().map(|statuses| self.cluster(statuses)));
        clusters
    }

    /// Returns a cluster in which all members have the roles.
    fn cluster(&self, statuses: Vec<ViewStatus>) -> SampleCluster {
        let arriving = statuses.iter().enumerate().filter(|(_, status)| status.is_arriving());
        let late = arriving.fold(0, |late, (place, _)| late | 1 << place);
        SampleCluster { statuses, with_role: u32::MAX, ages: Ages::FirstIsOldest, late }
    }

    /// Returns the view of member `own` in a clean partition. All members in `side` report all
    /// other members as unreachable, and the other members have not seen the reports.
    fn split(&self, cluster: &SampleCluster, side: u32, own: usize) -> View {
        let there = !side & cluster.everybody();
        let is_told = |place: &usize| cluster.statuses[*place] != ViewStatus::Down;
        let observers = cluster.places(side).filter(is_told);
        let rows = observers.flat_map(|from| cluster.places(there).map(move |to| (from, to)));
        self.view(cluster, own, &rows.collect::<Vec<_>>(), side)
    }

    fn view(
        &self,
        cluster: &SampleCluster,
        own: usize,
        rows: &[(usize, usize)],
        seen: u32,
    ) -> View {
        let members = cluster.statuses.iter().enumerate().map(|(place, status)| {
            let has_role = cluster.with_role >> place & 1 == 1;
            let roles = if has_role { self.roles.clone() } else { BTreeSet::new() };
            let (address, up_number) = (self.node(place), cluster.age(place));
            ViewMember { address, status: *status, roles, up_number }
        });
        let lost: BTreeSet<_> = rows.iter().map(|(_, to)| *to).filter(|to| *to != own).collect();
        let may_lead = |place: &usize| {
            let is_up = cluster.statuses[*place].is_counted() || *place == own;
            is_up && !lost.contains(place)
        };
        let leader =
            cluster.places(cluster.everybody()).find(may_lead).map(|place| self.node(place));
        let rows = rows.iter().map(|(from, to)| self.row(*from, *to));
        let seen = cluster.places(seen).map(|place| self.node(place)).collect();
        View::new(self.node(own), leader, members.collect(), rows, seen)
    }

    fn row(&self, from: usize, to: usize) -> Unreachability {
        Unreachability { observer: self.node(from), subject: self.node(to) }
    }

    fn node(&self, place: usize) -> UniqueAddress {
        self.nodes[place].clone()
    }

    /// Returns inconsistent views that should never occur on a real node.
    fn odd_views(&self) -> Vec<View> {
        let three = self.cluster(vec![ViewStatus::Up; 3]);
        let all_lost = [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)];
        let many = self.cluster(vec![ViewStatus::Up; 31]);
        let mut views = vec![
            View::new(self.node(0), None, Vec::new(), [], BTreeSet::new()),
            View::new(
                self.node(0),
                Some(self.node(7)),
                Vec::new(),
                [self.row(0, 7)],
                [self.node(7)].into(),
            ),
            self.view(&three, 9, &[(0, 1)], 0),
            self.view(&three, 0, &[], three.everybody()),
            self.view(&three, 0, &[(1, 0), (2, 0)], three.everybody()),
            self.view(&three, 0, &[(0, 0)], three.everybody()),
            self.view(&three, 0, &all_lost, 0),
            self.view(&three, 0, &all_lost, three.everybody()),
            self.view(&many, 30, &[(30, 0), (0, 30)], 1),
        ];
        for status in STATUSES {
            let alike = self.cluster(vec![status; 3]);
            views.push(self.view(&alike, 1, &[(1, 0), (1, 2)], 2));
            views.push(self.view(&alike, 1, &all_lost, 0));
        }
        let twins = three.statuses.iter().map(|status| ViewMember {
            address: self.node(0),
            status: *status,
            roles: BTreeSet::new(),
            up_number: u64::MAX,
        });
        views.push(View::new(
            self.node(0),
            None,
            twins.collect(),
            [self.row(0, 0)],
            BTreeSet::new(),
        ));
        views
    }
}

impl SampleCluster {
    fn everybody(&self) -> u32 {
        (1 << self.statuses.len()) - 1
    }

    /// Returns the member indices whose bits are set in `bits`.
    fn places(&self, bits: u32) -> impl Iterator<Item = usize> + use<> {
        (0..self.statuses.len()).filter(move |place| bits >> place & 1 == 1)
    }

    fn age(&self, place: usize) -> u64 {
        let is_late = self.late >> place & 1 == 1;
        let place = if is_late { 200 } else { 0 } + place as u64;
        match self.ages {
            Ages::FirstIsOldest => 1 + place,
            Ages::LastIsOldest => 1_000 - place,
            Ages::AllTheSame => 1,
        }
    }

    /// Returns the cluster after the leader has advanced the members in `moved` to their next
    /// status, or `None` if any such member has no next status.
    fn after(&self, moved: u32) -> Option<Self> {
        let mut after = self.clone();
        for place in self.places(moved) {
            let status = after.statuses.get_mut(place)?;
            *status = match status {
                ViewStatus::Joining | ViewStatus::WeaklyUp => ViewStatus::Up,
                ViewStatus::Leaving => ViewStatus::Exiting,
                ViewStatus::Up | ViewStatus::Exiting | ViewStatus::Down => return None,
            };
        }
        Some(after)
    }
}

/// Returns every sequence of `length` statuses drawn from `letters`.
fn words(letters: &[ViewStatus], length: usize) -> Vec<Vec<ViewStatus>> {
    (0..length).fold(vec![Vec::new()], |words, _| {
        let longer = words.iter().flat_map(|word| {
            letters.iter().map(|letter| word.iter().chain([letter]).copied().collect())
        });
        longer.collect()
    })
}

/// Returns the address of the member with index `place`.
fn node(place: usize) -> UniqueAddress {
    let address = Address::new("mem", "Test", &format!("node-{place}"), 1);
    let address = address.unwrap_or_else(|error| panic!("node {place}: {error}"));
    UniqueAddress::new(address, Uid::new(1 + place as u64))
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
const MOST: usize = 32;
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
const SOME_STATUSES: [ViewStatus; 4] =
    [ViewStatus::Joining, ViewStatus::Up, ViewStatus::Leaving, ViewStatus::Exiting];
