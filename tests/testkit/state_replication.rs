//! Seeded simulations of shared state replication: all members converge to the same table, and a
//! write that has reached a majority is not lost while a majority survives.

use std::collections::BTreeMap;
use std::time::Duration;

use tellwire::Settings;
use tellwire::node::NodeBuilder;
use tellwire::settings::StateSettings;
use tellwire::testkit::network::Conditions;
use tellwire::testkit::{Network, Spread};
use tokio::time::sleep;

#[test]
fn members_converge_after_random_writes_and_partitions() {
    let seeds = std::env::var("TELLWIRE_SEEDS").ok().and_then(|seeds| seeds.parse().ok());
    for seed in 0..seeds.unwrap_or(6) {
        eprintln!("seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        let count = random.usize(3..=9);
        let mut members = Spread::new(count, seed);
        for member in 0..count {
            members.skew(member, Duration::from_millis(random.u64(..3_000)));
        }
        let mut cut = Vec::new();
        let mut acknowledged = BTreeMap::new();
        for value in 0..300_u32 {
            let member = random.usize(..count);
            let key = random.u32(..20).to_string();
            match random.u8(..10) {
                0 if 2 * (cut.len() + 1) < count && !cut.contains(&member) => {
                    members.cut(member, true);
                    cut.push(member);
                }
                1 => {
                    for member in cut.drain(..) {
                        members.cut(member, false);
                    }
                }
                2 => members.remove(member, "s", &key).unwrap(),
                _ => {
                    members.write(member, "s", &key, &value.to_le_bytes()).unwrap();
                    let others: Vec<_> = (0..count).filter(|other| *other != member).collect();
                    let is_cut_off = cut.contains(&member);
                    if !is_cut_off && members.reach(member, "s", &key, &others) > count / 2 {
                        acknowledged.insert(key.clone(), members.version(member, "s", &key));
                    }
                }
            }
            members.run_for(Duration::from_millis(random.u64(..400)));
        }
        // The members that are still partitioned count as crashed. The remaining members are a
        // majority.
        members.run_for(Duration::from_secs(60));
        assert!(members.agree(), "the members should agree after a minute");
        let survivor = (0..count).find(|member| !cut.contains(member)).unwrap();
        for (key, version) in acknowledged {
            // A concurrent write on another member may have won.
            assert!(members.version(survivor, "s", &key) >= version, "{key} is lost");
        }
    }
}

#[test]
fn many_members_agree_on_a_group_within_a_minute() {
    let mut members = Spread::new(200, 3);
    for member in 0..200 {
        members.write(member, "group", &member.to_string(), b"there").unwrap();
    }
    while !members.agree() {
        members.run_for(Duration::from_secs(1));
        assert!(members.elapsed() < Duration::from_secs(60));
    }
    let before = members.bytes();
    members.run_for(Duration::from_secs(60));
    assert!((members.bytes() - before) / 60 / 200 < 200, "idle gossip rounds should be small");
}

/// The time at which a key is removed, relative to a three-second period of clock skew.
#[derive(Debug, Clone, Copy, PartialEq)]
enum RemovalTime {
    Before,
    During,
    After,
}

/// The direction and size of a clock step.
#[derive(Debug, Clone, Copy)]
enum ClockStep {
    Ahead(Duration),
    Back(Duration),
}

impl ClockStep {
    fn apply(self, members: &mut Spread, skewed: &[usize]) {
        for member in skewed {
            match self {
                Self::Ahead(offset) => members.skew(*member, offset),
                Self::Back(offset) => members.skew_back(*member, offset),
            }
        }
    }
}

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const MEMBERS: usize = 5;

/// Returns simulated members that keep tombstones for ten minutes.
fn with_short_tombstones(seed: u64) -> Spread {
    let mut settings = StateSettings::default();
    settings.remember_removals = 600 * SECOND;
    Spread::with_settings(MEMBERS, seed, settings)
}

fn all_have(members: &Spread, key: &str, value: Option<&[u8]>) -> bool {
    (0..MEMBERS).all(|member| members.read(member, "s", key).as_deref() == value)
}

/// Runs `check` for every combination of clock step, affected members (one, some or all) and
/// removal time.
fn for_each_clock_fault(check: impl Fn(ClockStep, &[usize], RemovalTime)) {
    for offset in [3 * SECOND, DAY, 3_650 * DAY] {
        for step in [ClockStep::Ahead(offset), ClockStep::Back(offset)] {
            for skewed in [&[1][..], &[0, 1], &[0, 1, 2, 3, 4]] {
                for removed in [RemovalTime::Before, RemovalTime::During, RemovalTime::After] {
                    eprintln!("{step:?} on {skewed:?}, removed {removed:?}");
                    check(step, skewed, removed);
                }
            }
        }
    }
}

/// Writes two keys, and removes them before, during or after a brief clock step. Member 1, whose
/// clock is always affected, removes the first key, and member 2 removes the second key.
#[expect(clippy::unwrap_used, reason = "a test fails by panicking")]
fn remove_around_clock_step(
    members: &mut Spread,
    step: ClockStep,
    skewed: &[usize],
    removed: RemovalTime,
) {
    for key in ["one", "two"] {
        members.write(0, "s", key, b"old").unwrap();
    }
    members.run_for(10 * SECOND);
    for phase in [RemovalTime::Before, RemovalTime::During, RemovalTime::After] {
        if phase == RemovalTime::During {
            step.apply(members, skewed);
            members.run_for(SECOND);
        }
        if phase == removed {
            members.remove(1, "s", "one").unwrap();
            members.remove(2, "s", "two").unwrap();
        }
        members.run_for(2 * SECOND);
        ClockStep::Ahead(Duration::ZERO).apply(members, skewed);
    }
}

#[test]
fn removal_takes_effect_despite_brief_clock_skew() {
    for_each_clock_fault(|step, skewed, removed| {
        let mut members = with_short_tombstones(1);
        remove_around_clock_step(&mut members, step, skewed, removed);
        members.run_for(20 * SECOND);
        assert!(all_have(&members, "one", None) && all_have(&members, "two", None));
        assert!(members.agree());
        // A new write to a removed key must survive, both now and after the tombstones have
        // expired.
        members.write(3, "s", "one", b"new").unwrap();
        members.run_for(700 * SECOND);
        members.write(4, "s", "two", b"new").unwrap();
        members.run_for(20 * SECOND);
        assert!(all_have(&members, "one", Some(b"new")) && all_have(&members, "two", Some(b"new")));
        assert!(members.agree());
    });
}

/// Guarantee: state-removal.
#[test]
fn returning_member_resurrects_no_key_despite_clock_skew() {
    for_each_clock_fault(|step, skewed, removed| {
        let mut members = with_short_tombstones(2);
        for key in ["one", "two"] {
            members.write(4, "s", key, b"older").unwrap();
        }
        members.run_for(10 * SECOND);
        members.cut(4, true);
        remove_around_clock_step(&mut members, step, skewed, removed);
        members.run_for(500 * SECOND);
        members.cut(4, false);
        members.run_for(20 * SECOND);
        assert!(all_have(&members, "one", None) && all_have(&members, "two", None));
    });
}

#[test]
fn tombstones_expire_on_all_members_and_leave_gossip() {
    for (ahead, behind) in [(0, 0), (3, 3), (3_000_000, 0), (0, 3_000_000)] {
        let mut members = with_short_tombstones(3);
        members.skew(1, ahead * SECOND);
        members.skew_back(2, behind * SECOND);
        for key in 0..100 {
            members.write(key % MEMBERS, "s", &key.to_string(), b"there").unwrap();
            members.run_for(SECOND);
            members.remove((key + 1) % MEMBERS, "s", &key.to_string()).unwrap();
        }
        members.run_for(400 * SECOND);
        assert!((0..MEMBERS).all(|member| members.kept(member) == 100));
        members.run_for(400 * SECOND);
        assert!((0..MEMBERS).all(|member| members.kept(member) == 0), "{ahead} {behind}");
        let before = members.bytes();
        members.run_for(60 * SECOND);
        assert!((members.bytes() - before) / 60 < 200, "idle gossip rounds should be small");
    }
}

#[test]
fn key_churn_leaves_no_stale_entries_with_small_capacity() {
    for ahead in [0, 3] {
        let mut settings = StateSettings::default();
        settings.max_entries = 200;
        let mut members = Spread::with_settings(3, 4, settings);
        members.skew(0, ahead * SECOND);
        for key in 0..20_000_u32 {
            members.write(0, "s", &key.to_string(), b"there").unwrap();
            if key >= 50 {
                members.remove(0, "s", &(key - 50).to_string()).unwrap();
            }
            members.run_for(Duration::from_micros(200));
        }
        members.run_for(30 * SECOND);
        for member in 0..3 {
            let present =
                (0..20_000_u32).filter(|key| members.read(member, "s", &key.to_string()).is_some());
            assert!(present.eq(19_950..20_000), "on member {member}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn writes_made_before_members_know_each_other_replicate_promptly() {
    let mut settings = Settings::lan();
    settings.state.gossip_interval = Duration::from_secs(3_600);
    let each = move |_, node: NodeBuilder| node.settings(settings.clone());
    let network = Network::builder(3).seed(7).seeds(0..1).each(each).start().await.unwrap();
    network.members().all_up(3).await;
    network.node(2).unwrap().shutdown(Duration::from_secs(30)).await;
    let old = network.node(1).unwrap().state::<u64>("stock");
    old.set("salt", &1).unwrap();
    sleep(Duration::from_secs(20)).await;
    let mut slow = Conditions::default();
    slow.latency = Duration::from_millis(500);
    for from in [0, 2] {
        network.set_conditions(from, 1, slow.clone()).unwrap();
    }
    let node = network.restart(2).await.unwrap();
    let new = node.state::<u64>("stock");
    while node.cluster().self_member().is_none() {
        sleep(Duration::from_millis(1)).await;
    }
    sleep(Duration::from_millis(100)).await;
    assert_eq!(network.node(1).unwrap().cluster().members().len(), 2);
    old.set("tea", &2).unwrap();
    new.set("milk", &3).unwrap();
    sleep(Duration::from_secs(8)).await;
    assert_eq!((new.get("tea"), old.get("milk")), (Ok(Some(2)), Ok(Some(3))));
}
