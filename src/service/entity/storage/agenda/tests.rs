//! Tests of the agenda, with single steps and against a model of the store.

use super::*;
use crate::service::entity::ids::shard_of;

/// Returns an agenda that hosts all shards, and has scanned them once.
fn agenda(max_placed: usize) -> Agenda {
    let mut agenda = Agenda::new("kind".into(), 16, max_placed);
    for shard in 0..16 {
        agenda.set_hosted(shard, true);
    }
    assert!(step(&mut agenda, &[], 0).is_empty());
    assert!(agenda.plan(0).is_none());
    agenda
}

/// Runs a scan as a store would. A row consists of a key, a due time and an ID.
fn scan(scan: &DueScan, rows: &[(&str, u64, u64)], settled: u64) -> DueKeys {
    let mut keys = Vec::new();
    for range in &scan.ranges {
        let is_wanted = |(key, ..): &&(&str, u64, u64)| {
            range.slots.contains(&slot_of(key)) && !scan.except.contains(&(*key).into())
        };
        let mut rows = Vec::from_iter(rows.iter().filter(is_wanted));
        rows.sort_by_key(|(_, due, id)| (*due, *id));
        let is_new = |id: u64| range.posts_after.is_some_and(|after| id > after);
        let posts = rows.iter().filter(|(_, due, id)| *due == IMMEDIATE && is_new(*id));
        let timed = rows.iter().filter(|(_, due, _)| *due != IMMEDIATE && range.reads_timed);
        let found = posts.take(scan.limit).chain(timed.take(scan.limit));
        keys.extend(found.map(|(key, due, id)| DueKey { key: (*key).into(), due: *due, id: *id }));
    }
    let mut horizon = Horizon::default();
    horizon.settled = settled;
    DueKeys { keys, horizon }
}

/// Takes one step, and returns the woken keys.
fn step(agenda: &mut Agenda, rows: &[(&str, u64, u64)], now: u64) -> Vec<String> {
    let settled = rows.iter().map(|(.., id)| *id).max().unwrap_or(0).max(agenda.horizon.settled);
    let woken = match agenda.plan(now) {
        Some(Plan::Scan(plan)) => agenda.complete(&plan, scan(&plan, rows, settled), now),
        Some(Plan::Wake(woken)) => woken,
        None => Vec::new(),
    };
    woken.into_iter().map(|wakeup| wakeup.key.to_string()).collect()
}

fn post(agenda: &mut Agenda, key: &'static str, id: u64) -> Vec<String> {
    agenda.hint(slot_of(key), IMMEDIATE);
    step(agenda, &[(key, IMMEDIATE, id)], 1)
}

const DONE: Rest = Rest::Due(None);
const MORE: Rest = Rest::Due(Some(IMMEDIATE));

#[test]
fn scan_covers_exactly_the_slots_of_a_hosted_shard() {
    for shard_count in [16, 1_024, 16_384] {
        let mut agenda = Agenda::new("kind".into(), shard_count, 256);
        agenda.set_hosted(shard_of("ada", shard_count), true);
        let scan = agenda.plan_scan(0).unwrap();
        let slots: usize = scan.ranges.iter().map(|range| range.slots.len()).sum();
        assert_eq!(slots, 65_536 / usize::from(shard_count));
        assert!(scan.ranges.iter().any(|range| range.slots.contains(&slot_of("ada"))));
        assert!(!agenda.hint(!slot_of("ada"), 5), "the other shards are not hosted");
    }
}

#[test]
fn refresh_from_buckets_scans_only_ranges_with_due_rows() {
    for shard_count in [16, 16_384] {
        let mut agenda = Agenda::new("kind".into(), shard_count, 256);
        let rows = [("ada", IMMEDIATE, 1), ("bob", 100, 2), ("eve", PARKED, 3)];
        for (key, ..) in rows {
            agenda.set_hosted(shard_of(key, shard_count), true);
        }
        step(&mut agenda, &[], 0);
        let bucket = |(key, due, _)| DueBucket { bucket: slot_of(key) >> BUCKET_SHIFT, due };
        agenda.refresh_from(&rows.map(bucket), 50);
        assert_eq!(agenda.ranges.iter().filter(|range| range.is_stale).count(), 1);
        assert_eq!(step(&mut agenda, &rows, 50), ["ada"]);
        assert_eq!(agenda.next_wakeup(), Some(100));
        assert_eq!(step(&mut agenda, &rows, 100), ["bob"]);
        assert_eq!(agenda.next_wakeup(), None);
    }
}

#[test]
fn entity_is_woken_when_due_and_reports_its_next_row() {
    let mut agenda = agenda(256);
    agenda.hint(slot_of("ada"), 100);
    assert!(agenda.plan(99).is_none());
    assert_eq!(step(&mut agenda, &[("ada", 100, 1), ("ada", 300, 2)], 100), ["ada"]);
    assert_eq!(agenda.next_wakeup(), None);
    agenda.finish(&"ada".into(), 0, Rest::Due(Some(300)));
    assert_eq!(agenda.next_wakeup(), Some(300));
}

#[test]
fn post_that_arrives_while_its_entity_is_busy_is_found_afterwards() {
    let mut agenda = agenda(256);
    assert_eq!(post(&mut agenda, "ada", 1), ["ada"]);
    assert!(post(&mut agenda, "ada", 2).is_empty() && agenda.plan(1).is_none());
    agenda.finish(&"ada".into(), 1, DONE);
    assert_eq!(step(&mut agenda, &[("ada", IMMEDIATE, 2)], 1), ["ada"]);
}

#[test]
fn backlog_is_neither_scanned_nor_read_twice() {
    let mut agenda = agenda(256);
    assert_eq!(post(&mut agenda, "ada", 900), ["ada"]);
    agenda.hint(slot_of("ada"), IMMEDIATE);
    let plan = agenda.plan_scan(1).unwrap();
    assert_eq!((plan.ranges[0].posts_after, plan.ranges[0].reads_timed), (Some(900), false));
    agenda.complete(&plan, scan(&plan, &[], 901), 1);
    agenda.finish(&"ada".into(), 32, MORE);
    let expected = [Wakeup { key: "ada".into(), posts_after: 32 }];
    assert!(matches!(agenda.plan(1), Some(Plan::Wake(woken)) if woken == expected));
}

#[test]
fn entity_with_a_backlog_takes_turns_with_other_entities() {
    let mut agenda = agenda(1);
    assert_eq!(post(&mut agenda, "ada", 1), ["ada"]);
    assert!(post(&mut agenda, "bob", 2).is_empty() && agenda.next_wakeup().is_none());
    let mut order = Vec::new();
    for _ in 0..2 {
        agenda.finish(&"ada".into(), 0, MORE);
        order.extend(step(&mut agenda, &[("bob", IMMEDIATE, 2)], 1));
    }
    assert_eq!(order, ["ada", "bob"]);
}

#[test]
fn entity_in_a_slow_turn_frees_its_place_but_cannot_starve() {
    let mut agenda = agenda(1);
    let ada: Arc<str> = "ada".into();
    post(&mut agenda, "ada", 1);
    agenda.wait(&ada);
    assert_eq!(post(&mut agenda, "bob", 2), ["bob"]);
    assert!(!agenda.start(&ada));
    agenda.finish(&"bob".into(), 2, DONE);
    assert_eq!(step(&mut agenda, &[], 1), ["ada"]);
    agenda.wait(&ada);
    assert!(post(&mut agenda, "cy", 3).is_empty() && agenda.start(&ada));
}

#[test]
fn failed_entity_is_not_woken_again_before_its_cooldown() {
    let mut agenda = agenda(256);
    post(&mut agenda, "ada", 1);
    agenda.fail(&"ada".into(), 1_000);
    assert_eq!(agenda.next_wakeup(), Some(1_000 + COOLDOWN_MS));
    assert!(agenda.plan(1_001).is_none());
    assert_eq!(step(&mut agenda, &[("ada", IMMEDIATE, 1)], 1_000 + COOLDOWN_MS), ["ada"]);
}

#[test]
fn suspects_run_one_at_a_time_unless_one_is_stuck() {
    let mut agenda = agenda(256);
    for (id, key) in (1..).zip(["ada", "bob", "cy"]) {
        post(&mut agenda, key, id);
        if !agenda.isolate(&key.into(), 1) {
            agenda.finish(&key.into(), 0, Rest::Suspect);
        }
    }
    assert!(agenda.plan(2).is_none());
    agenda.finish(&"ada".into(), 1, DONE);
    assert_eq!(step(&mut agenda, &[], 2), ["bob"]);
    assert!(agenda.isolate(&"bob".into(), 2));
    assert_eq!(agenda.next_wakeup(), Some(2 + MAX_ISOLATION_MS));
    assert_eq!(step(&mut agenda, &[], 2 + MAX_ISOLATION_MS), ["cy"]);
}

/// A database that commits posts in any order, and entities that read them at any time.
#[derive(Default)]
struct Model {
    last_id: u64,
    uncommitted: Vec<(&'static str, u64, u64)>,
    rows: Vec<(&'static str, u64, u64)>,
    scan: Option<(DueScan, DueKeys)>,
    woken: Vec<Wakeup>,
    finished: Vec<(Arc<str>, u64, Rest)>,
}

impl Model {
    fn act(&mut self, agenda: &mut Agenda, rng: &mut fastrand::Rng, now: u64) {
        let mut pick = |len: usize| (len > 0).then(|| rng.usize(..len));
        match (pick(8), pick(self.uncommitted.len()), pick(self.woken.len())) {
            (Some(0), Some(index), _) => {
                let row = self.uncommitted.remove(index);
                agenda.hint(slot_of(row.0), IMMEDIATE);
                self.rows.push(row);
            }
            (Some(1), _, Some(index)) => agenda.wait(&self.woken[index].key),
            (Some(2), _, Some(index)) if pick(4) == Some(0) => {
                agenda.fail(&self.woken.remove(index).key, now);
            }
            (Some(3), _, Some(index)) => self.deliver(agenda, index),
            (Some(4), ..) => {
                for (key, id, rest) in self.finished.drain(..) {
                    agenda.finish(&key, id, rest);
                }
            }
            _ => self.dispatch(agenda, now),
        }
    }

    fn deliver(&mut self, agenda: &mut Agenda, index: usize) {
        let Wakeup { key, posts_after } = self.woken.remove(index);
        if agenda.start(&key) {
            let ids = self.rows.iter().filter(|row| *row.0 == *key).map(|(.., id)| *id);
            let mut ids = Vec::from_iter(ids.filter(|id| *id > posts_after));
            ids.sort_unstable();
            let rest = if ids.len() > 2 { MORE } else { DONE };
            ids.truncate(2);
            self.rows.retain(|(.., id)| !ids.contains(id));
            self.finished.push((key, ids.last().copied().unwrap_or(0), rest));
        }
    }

    fn dispatch(&mut self, agenda: &mut Agenda, now: u64) {
        if let Some((scan, found)) = self.scan.take() {
            return self.woken.extend(agenda.complete(&scan, found, now));
        }
        let settled = self.uncommitted.first().map_or(self.last_id, |(.., id)| id - 1);
        match agenda.plan(now) {
            Some(Plan::Scan(plan)) => {
                let found = scan(&plan, &self.rows, settled);
                self.scan = Some((plan, found));
            }
            Some(Plan::Wake(woken)) => self.woken.extend(woken),
            None => {}
        }
    }
}

#[test]
fn every_post_is_delivered_without_a_refresh_in_any_interleaving() {
    let same_range = (0..).map(|n| format!("k{n}")).filter(|key| slot_of(key) >> BUCKET_SHIFT < 2);
    let keys = Vec::from_iter(same_range.take(6).map(|key| &*key.leak()));
    for seed in 0..60 {
        let mut rng = fastrand::Rng::with_seed(seed);
        // Few ranges keep the test fast.
        let mut agenda = Agenda::new("kind".into(), 16, rng.usize(1..4));
        agenda.ranges.truncate(64);
        agenda.set_hosted(0, true);
        let mut model = Model::default();
        for tick in 0..4_000 {
            if tick < 500 && rng.u8(..8) == 0 {
                model.last_id += 1;
                model.uncommitted.push((keys[rng.usize(..6)], IMMEDIATE, model.last_id));
            }
            model.act(&mut agenda, &mut rng, 1 + tick * 50);
        }
        assert!(model.rows.is_empty(), "seed {seed}: {:?}", model.rows);
        assert_eq!((agenda.busy.len(), agenda.placed), (0, 0), "seed {seed}");
    }
}
