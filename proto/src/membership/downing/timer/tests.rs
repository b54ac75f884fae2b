use super::super::tests::{address, marked_by, names, shared_view, view, view_led_by};
use super::super::{DowningStrategy, KeepMajority};
use super::*;

#[test]
fn scaled_wait_grows_with_cluster_size() {
    let table =
        [(0, 5), (2, 5), (5, 9), (10, 11), (50, 17), (100, 20), (1_000, 29), (usize::MAX, 46)];
    for (members, seconds) in table {
        let wait = StableAfter::Scaled.for_members(members);
        assert_eq!((wait + Duration::from_millis(500)).as_secs(), seconds, "for {members}");
    }
}

#[test]
fn leader_decides_after_stable_period() {
    let mut fixture = Fixture::new("a b c | d");
    assert_eq!(fixture.poll_at(0), None);
    assert_eq!(fixture.machine.poll_timeout(), Some(fixture.start + WAIT));
    assert_eq!(fixture.poll_at(19_999), None);
    assert_eq!(
        fixture.poll_at(20_000),
        Some((Decision::DownUnreachable, Cause::Stable, "d".into()))
    );
    assert_eq!(fixture.poll_at(20_001), None);
}

#[test]
fn description_explains_unconfirmed_majority() {
    for (sides, is_unconfirmed) in [("b c | a d:joining e:joining", true), ("a b | c", false)] {
        let mut fixture = Fixture::new(sides);
        let verdict = fixture.machine.poll_decision(fixture.start + WAIT).unwrap();
        let description = fixture.machine.describe_verdict(&verdict).unwrap();
        assert!(
            description.contains("2 of 3")
                && description.contains(UNCONFIRMED_CAVEAT) == is_unconfirmed,
            "{description}"
        );
    }
}

#[test]
fn no_decision_while_all_members_are_reachable_down_or_exiting() {
    for sides in ["a b c", "a b | c:down", "a b | c:exiting d:down"] {
        let mut fixture = Fixture::new(sides);
        assert_eq!(fixture.machine.poll_timeout(), None, "{sides}");
        assert_eq!(fixture.poll_at(25_000), None, "{sides}");
        assert_eq!(fixture.poll_at(36_000), None, "{sides}");
    }
}

#[test]
fn only_weakly_up_up_or_leaving_leader_decides() {
    for other in ["b a c | d", "a:joining b c | d", "a:exiting b c | d"] {
        let mut fixture = Fixture::new(other);
        fixture.set_leader("a");
        assert_eq!(fixture.poll_at(20_000), None, "{other}");
    }
    for leader in ["a:weakly b c | d", "a:leaving b c e | d"] {
        let mut fixture = Fixture::new(leader);
        fixture.set_leader("a");
        let expected = Some((Decision::DownUnreachable, Cause::Stable, "d".into()));
        assert_eq!(fixture.poll_at(20_000), expected, "{leader}");
    }
}

#[test]
fn unapplied_decision_is_repeated_after_same_wait() {
    let mut fixture = Fixture::new("a b c | d");
    assert!(fixture.poll_at(20_000).is_some());
    fixture.set_view(20_100, "a b c | d");
    assert_eq!(fixture.poll_at(39_999), None);
    assert!(fixture.poll_at(40_000).is_some());
}

#[test]
fn relevant_changes_restart_wait() {
    let changes = [
        ("a b c:joining | d", "a b c:up | d"),
        ("a b c:leaving | d", "a b c:exiting | d"),
        ("a b c e | d", "a b c e:down | d"),
        ("a b c | d", "a b | c d"),
        ("a b | c d", "a b c | d"),
    ];
    for (before, after) in changes {
        let mut fixture = Fixture::new(before);
        fixture.set_view(10_000, after);
        assert_eq!(fixture.poll_at(29_999), None, "{before} then {after}");
        assert!(fixture.poll_at(30_000).is_some(), "{before} then {after}");
    }
}

#[test]
fn losing_side_may_be_downed_one_wait_after_first_loss() {
    let mut fixture = Fixture::new("a b c d e");
    assert_eq!(fixture.machine.gives_way_at(), None);
    fixture.set_view(1_000, "a b | c d e");
    // The other side has not noticed this change, and does not extend its wait.
    fixture.set_view(8_000, "a | b c d e");
    let seconds = |seconds| Some(fixture.start + Duration::from_secs(seconds));
    assert_eq!(fixture.machine.poll_timeout(), seconds(28));
    assert_eq!(fixture.machine.gives_way_at(), seconds(21));
    fixture.set_view(9_000, "a b c d | e");
    assert_eq!(fixture.machine.gives_way_at(), None);
}

#[test]
fn joining_members_do_not_extend_deadline_of_losing_side() {
    let start = Instant::now();
    let mut machine = Downing::new(Box::new(KeepMajority::new()), DowningSettings::default());
    for sides in ["a | b c", "a d:joining e:joining f:weakly g:joining | b c"] {
        machine.handle_view(start, view(sides, ""));
        assert_eq!(machine.gives_way_at(), Some(start + StableAfter::Scaled.for_members(3)));
    }
}

#[test]
fn irrelevant_changes_do_not_restart_wait() {
    let changes = [
        ("a b c | d", "a b c e:joining | d"),
        ("a b c e:joining | d", "a b c e:weakly | d"),
        ("a b c | d", "a b c:leaving | d"),
        ("a b c e | d", "a b c | d"),
        ("a b c | d e", "a b c | d"),
        ("a b c | d", "a b c | d"),
    ];
    for (before, after) in changes {
        let mut fixture = Fixture::new(before);
        fixture.set_view(10_000, after);
        assert!(fixture.poll_at(20_000).is_some(), "{before} then {after}");
    }
}

#[test]
fn prolonged_instability_downs_all_on_every_node() {
    for members in ["a b c d", "b a c d"] {
        let mut fixture = Fixture::new(members);
        fixture.set_leader("a");
        for second in 1..=35 {
            let lost = if second % 2 == 0 { "| e" } else { "| e f" };
            let kept = if second % 2 == 0 { "f" } else { "" };
            fixture.set_view(1_000 * second, &format!("{members} {kept} {lost}"));
            assert_eq!(fixture.poll_at(1_000 * second), None, "second {second}");
        }
        assert_eq!(fixture.poll_at(35_999), None);
        let (decision, cause, downed) = fixture.poll_at(36_000).unwrap();
        assert_eq!((decision, cause), (Decision::DownAll, Cause::Unstable));
        assert_eq!(downed.len(), 6);
    }
}

#[test]
fn instability_downs_only_affected_members_if_others_suffice() {
    // Members d and f are alternately unreachable, and e is always unreachable.
    let table = [
        ("a b c d e f", Some((Decision::DownUnreachable, "def"))),
        ("e a b c d f", Some((Decision::DownSelf, "e"))),
        ("d a b c e f", Some((Decision::DownSelf, "d"))),
        // A member that is still joining does not down other members.
        ("c:joining a b g d e f", None),
        // Too few members stayed reachable throughout.
        ("a b c:joining d e f", Some((Decision::DownSelf, "a"))),
    ];
    for (members, expected) in table {
        let mut fixture = Fixture::new(members);
        for second in 0..=35 {
            let rows = if second % 2 == 0 { "a>e b>e a>f b>f" } else { "a>e b>e a>d b>d" };
            let now = fixture.start + Duration::from_secs(second);
            fixture.machine.handle_view(now, shared_view(members, rows));
            if second < 35 {
                assert_eq!(fixture.poll_at(1_000 * second), None, "{members} at {second} s");
            }
        }
        let expected =
            expected.map(|(decision, nodes)| (decision, Cause::Unstable, nodes.to_owned()));
        let description = fixture
            .machine
            .forecast()
            .and_then(|(_, verdict)| fixture.machine.describe_verdict(&verdict));
        let downs_self = matches!(expected, Some((Decision::DownSelf, ..)));
        assert_eq!(
            description.is_some_and(|text| text.contains("they are too few")),
            downs_self,
            "{members}"
        );
        assert_eq!(fixture.poll_at(35_000), expected, "{members}");
    }
}

#[test]
fn missing_seen_mark_delays_decision_until_timeout() {
    let members = "a b c d e";
    let rows = "b>c c>b";
    let mut fixture = Fixture::new(members);
    let marked = ["a", "b", "c", "d"].map(address).into();
    let missing = marked_by(view(members, rows), marked);
    fixture.machine.handle_view(fixture.start, missing.clone());
    assert_eq!(fixture.poll_at(29_999), None);
    let both = (Decision::DownIndirectlyConnected, Cause::Stable, "bc".to_owned());
    assert_eq!(fixture.poll_at(30_000), Some(both));

    let mut fixture = Fixture::new(members);
    fixture.machine.handle_view(fixture.start, missing);
    fixture.machine.handle_view(fixture.start + WAIT, shared_view(members, rows));
    let one = (Decision::DownIndirectlyConnected, Cause::Stable, "c".to_owned());
    assert_eq!(fixture.poll_at(20_000), Some(one));
}

#[test]
fn decision_awaits_mark_of_member_reported_by_single_observer() {
    let members = "a b c";
    let rows = "a>c";
    let mut fixture = Fixture::new(members);
    let marked = ["a", "b"].map(address).into();
    let missing = marked_by(view(members, rows), marked);
    fixture.machine.handle_view(fixture.start, missing);
    assert_eq!(fixture.poll_at(20_000), None);
    fixture.machine.handle_view(fixture.start + WAIT, shared_view(members, rows));
    let observer = (Decision::DownIndirectlyConnected, Cause::Stable, "a".to_owned());
    assert_eq!(fixture.poll_at(20_000), Some(observer));
}

#[test]
fn successive_failures_do_not_down_remaining_members() {
    for second in 0..20 {
        let mut fixture = Fixture::new("a b c e | d");
        fixture.set_view(1_000 * second, "a b c | d e");
        let decided = (0..=60).find_map(|second| fixture.poll_at(1_000 * second));
        let expected = Some((Decision::DownUnreachable, Cause::Stable, "de".into()));
        assert_eq!(decided, expected, "second member lost after {second} s");
    }
}

#[test]
fn unstable_wait_setting_defers_decision_until_stable() {
    let mut fixture = Fixture::new("a b c d");
    fixture.machine.settings.unstable = Unstable::Wait;
    for second in 1..=200 {
        let lost = if second % 2 == 0 { "| e" } else { "e |" };
        fixture.set_view(1_000 * second, &format!("a b c d {lost} f"));
        assert_eq!(fixture.poll_at(1_000 * second), None);
    }
    assert!(fixture.poll_at(220_000).is_some());
}

#[test]
fn instability_timer_resets_when_all_members_are_reachable() {
    let mut fixture = Fixture::new("a b c | d");
    fixture.set_view(19_000, "a b c d");
    fixture.set_view(30_000, "a b c | d");
    assert_eq!(fixture.poll_at(40_000), None);
    assert_eq!(
        fixture.poll_at(50_000),
        Some((Decision::DownUnreachable, Cause::Stable, "d".into()))
    );
}

#[test]
fn flapping_lone_observer_is_downed_alone_after_one_wait() {
    let mut fixture = Fixture::new("a b c d");
    for second in 1..=20 {
        let rows = if second % 2 == 0 { "c>a c>b" } else { "c>b c>d" };
        let now = fixture.start + Duration::from_secs(second);
        fixture.machine.handle_view(now, view("a b c d", rows));
        assert_eq!(fixture.poll_at(1_000 * second), None, "second {second}");
    }
    let verdict = fixture.poll_at(21_000).unwrap();
    assert_eq!(verdict, (Decision::DownIndirectlyConnected, Cause::Stable, "c".into()));
}

#[test]
fn side_of_joining_members_is_downed_by_leader_or_instability_timer() {
    let mut fixture = Fixture::new("b:joining | a c");
    assert_eq!(fixture.poll_at(20_000), Some((Decision::DownReachable, Cause::Stable, "b".into())));

    let mut fixture = Fixture::new("b:joining | a c");
    fixture.set_leader("a");
    assert_eq!(fixture.poll_at(34_999), None);
    assert_eq!(fixture.machine.poll_timeout(), Some(fixture.start + Duration::from_secs(35)));
    assert_eq!(fixture.poll_at(35_000), Some((Decision::DownAll, Cause::Unstable, "acb".into())));
}

#[test]
fn decision_overdue_by_whole_wait_restarts_wait() {
    let mut fixture = Fixture::new("a b c | d");
    assert_eq!(fixture.poll_at(40_000), None);
    assert_eq!(fixture.poll_at(59_999), None);
    assert!(fixture.poll_at(60_000).is_some());
}

#[test]
fn process_pause_restarts_wait() {
    let mut fixture = Fixture::new("a b c | d");
    fixture.machine.handle_stall(fixture.start + Duration::from_secs(19));
    assert_eq!(fixture.poll_at(38_999), None);
    assert_eq!(
        fixture.poll_at(39_000),
        Some((Decision::DownUnreachable, Cause::Stable, "d".into()))
    );
}

#[test]
fn node_quarantined_by_member_downs_itself_immediately() {
    let mut fixture = Fixture::new("b a c");
    fixture.set_leader("a");
    fixture.machine.handle_quarantined(&address("c"));
    assert_eq!(fixture.poll_at(0), Some((Decision::DownSelf, Cause::Quarantined, "b".into())));
    assert_eq!(fixture.poll_at(1), None);
}

#[test]
fn quarantine_by_non_member_is_ignored() {
    let mut fixture = Fixture::new("b a c");
    fixture.machine.handle_quarantined(&address("z"));
    assert_eq!(fixture.poll_at(0), None);
}

const WAIT: Duration = Duration::from_secs(20);

/// A test fixture for a `Downing` machine with `KeepMajority` and a wait of 20 s. Times are
/// relative to the first view.
struct Fixture {
    machine: Downing,
    start: Instant,
    leader: Option<&'static str>,
    last_view: (u64, String),
}

impl Fixture {
    fn new(sides: &str) -> Self {
        let strategy: Box<dyn DowningStrategy> = Box::new(KeepMajority::new());
        let settings =
            DowningSettings { stable_after: StableAfter::Fixed(WAIT), unstable: Unstable::DownAll };
        let machine = Downing::new(strategy, settings);
        let mut fixture =
            Self { machine, start: Instant::now(), leader: None, last_view: (0, String::new()) };
        fixture.set_view(0, sides);
        fixture
    }

    fn set_view(&mut self, millis: u64, sides: &str) {
        let view = match self.leader {
            Some(leader) => view_led_by(leader, sides),
            None => view(sides, ""),
        };
        self.last_view = (millis, sides.to_owned());
        self.machine.handle_view(self.start + Duration::from_millis(millis), view);
    }

    fn set_leader(&mut self, leader: &'static str) {
        self.leader = Some(leader);
        let (millis, sides) = self.last_view.clone();
        self.set_view(millis, &sides);
    }

    fn poll_at(&mut self, millis: u64) -> Option<(Decision, Cause, String)> {
        let verdict = self.machine.poll_decision(self.start + Duration::from_millis(millis))?;
        Some((verdict.decision, verdict.cause, names(&verdict.nodes)))
    }
}
