//! Tests of the downing strategy conformance suite: the built-in strategies pass, and faulty
//! strategies are detected.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};

use tellwire::membership::downing::{
    Alone, Decision, DownAll, DowningStrategy, KeepMajority, KeepOldest, StaticQuorum, View,
};
use tellwire::testkit::downing::{Gap, conforms};

#[test]
fn keep_majority_conforms() {
    conforms(&KeepMajority::new(), &[], &[]);
    conforms(&KeepMajority::new().with_role("x"), &["x"], &[]);
}

#[test]
fn keep_oldest_conforms() {
    for alone in [Alone::Down, Alone::Keep] {
        conforms(&KeepOldest::new(alone), &[], &[]);
        conforms(&KeepOldest::new(alone).with_role("x"), &["x"], &[]);
    }
}

#[test]
fn static_quorum_conforms_except_for_uneven_news_gap() {
    for size in 1..=3 {
        let quorum = StaticQuorum::new(size.try_into().unwrap());
        // The suite's clusters are too small for two quorums of three.
        let gaps: &[Gap] = if size < 3 { &[Gap::UnevenNews] } else { &[] };
        conforms(&quorum, &[], gaps);
        conforms(&quorum.with_role("x"), &["x"], gaps);
    }
}

#[test]
fn down_all_conforms() {
    conforms(&DownAll, &[], &[]);
}

/// A named downing strategy whose decision is made by a closure.
struct FnStrategy<F>(&'static str, F);

impl<F> std::fmt::Debug for FnStrategy<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0)
    }
}

impl<F: Fn(&View) -> Decision + Send> DowningStrategy for FnStrategy<F> {
    fn decide(&self, view: &View) -> Decision {
        (self.1)(view)
    }
}

#[test]
fn timeout_strategy_must_declare_both_sides_gap() {
    let timeout = FnStrategy("timeout", |_: &View| Decision::DownUnreachable);
    let failure = conformance_failure(&timeout, &[]);
    assert!(failure.contains("both sides survive") && failure.contains("BothSides"), "{failure}");
    conforms(&timeout, &[], &[Gap::BothSides, Gap::UnevenNews]);
}

#[test]
fn tie_won_by_both_sides_is_detected() {
    let half = FnStrategy("half", |view: &View| {
        let reachable =
            view.counted(None).filter(|member| view.is_reachable(&member.address)).count();
        let survives = 2 * reachable >= view.counted(None).count();
        if survives { Decision::DownUnreachable } else { Decision::DownReachable }
    });
    let failure = conformance_failure(&half, &[]);
    assert!(failure.contains("node-0 of [node-0:Up node-1:Up(unreachable)]"), "{failure}");
}

#[test]
fn majority_that_ignores_joining_members_is_detected() {
    let hasty = FnStrategy("hasty", |view: &View| {
        if !view.indirectly_connected().is_empty() {
            return Decision::DownIndirectlyConnected;
        }
        let reachable =
            view.counted(None).filter(|member| view.is_reachable(&member.address)).count();
        let survives = 2 * reachable > view.counted(None).count();
        if survives { Decision::DownUnreachable } else { Decision::DownReachable }
    });
    let failure = conformance_failure(&hasty, &[]);
    assert!(failure.contains("UnevenNews") && failure.contains("Joining"), "{failure}");
    conforms(&hasty, &[], &[Gap::UnevenNews]);
}

#[test]
fn strategy_that_leaves_disconnected_survivors_is_detected() {
    let spares = FnStrategy("spares", |view: &View| {
        let is_indirectly_connected = view.unreachable().is_subset(view.indirectly_connected());
        if is_indirectly_connected { Decision::DownSelf } else { Decision::DownAll }
    });
    let failure = conformance_failure(&spares, &[]);
    assert!(failure.contains("cannot reach"), "{failure}");
}

#[test]
fn stateful_strategy_is_detected() {
    let calls = AtomicUsize::new(0);
    let stateful =
        FnStrategy("moody", move |_: &View| match calls.fetch_add(1, Ordering::Relaxed) % 3 {
            0 => Decision::DownReachable,
            _ => Decision::DownAll,
        });
    let failure = conformance_failure(&stateful, &[]);
    assert!(failure.contains("is not pure"), "{failure}");
}

#[test]
fn panicking_strategy_is_reported_with_its_view() {
    let fragile = FnStrategy("fragile", |view: &View| {
        assert!(!view.members().is_empty(), "the view has no members");
        Decision::DownAll
    });
    let failure = conformance_failure(&fragile, &[]);
    assert!(failure.contains("panicked on the view node-0 of []"), "{failure}");
}

#[test]
fn declared_gap_that_does_not_occur_fails_conformance() {
    let failure = conformance_failure(&DownAll, &[Gap::BothSides]);
    assert!(failure.contains("is declared as a gap"), "{failure}");
}

/// Returns the panic message with which the conformance suite rejects a strategy.
fn conformance_failure(strategy: &dyn DowningStrategy, gaps: &[Gap]) -> String {
    let run = catch_unwind(AssertUnwindSafe(|| conforms(strategy, &[], gaps)));
    *run.expect_err("the strategy should not conform").downcast::<String>().unwrap()
}
