//! Compares a collection with a `BTreeMap`.

use std::collections::BTreeMap;

use fastrand::Rng;
use futures_util::future::join_all;

use super::{ALL, Host, NAMES, Span, Step, notebooks, put};
use crate::fixtures::{Backend, WAIT, single_node};

/// Guarantee: atomic-collections.
#[tokio::test]
async fn random_turns_match_a_map() {
    for (seed, groups_commits) in [(1, true), (2, false)] {
        for backend in Backend::all() {
            let node = single_node().await;
            let builder = notebooks(&node, &backend.open().await);
            let builder = if groups_commits { builder } else { builder.commit_each_turn() };
            let host = Host { entities: builder.start().unwrap(), node };
            host.run(&[]).await;
            let mut rng = Rng::with_seed(seed);
            let mut model = BTreeMap::new();
            for _ in 0..25 {
                let turns = Vec::from_iter((0..12).map(|_| random_turn(&mut rng)));
                let results = join_all(turns.iter().map(|steps| host.try_run(steps))).await;
                for (steps, result) in turns.iter().zip(results) {
                    assert_eq!(result.ok(), apply(&mut model, steps), "{steps:?}");
                }
                assert_eq!(host.lines().await, model);
            }
        }
    }
}

#[tokio::test]
async fn pages_end_at_their_size_and_skip_removed_rows() {
    for backend in Backend::all() {
        let host = Host::start(&backend).await;
        host.run(&[Step::Fill { ids: 0..10, size: 1_000_000 }]).await;
        let page = host.notebook().read_rows(super::LINES, Span::all(), WAIT).await.unwrap();
        assert_eq!((page.entries.len(), page.next), (4, Some(3)));

        let removals = (0..9).filter(|id| *id != 5).map(Step::Remove);
        let steps = Vec::from_iter(removals.chain([put(20, "last"), ALL]));
        assert!(host.run(&steps).await.into_iter().map(|(id, _)| id).eq([5, 9, 20]));
    }
}

#[tokio::test]
async fn clear_removes_one_collection_up_to_its_limit() {
    for backend in Backend::all() {
        let host = Host::start(&backend).await;
        host.run(&[Step::Clear, Step::Name("kept".to_owned())]).await;
        for first in (0..10_000).step_by(1_000) {
            host.run(&[Step::Fill { ids: first..first + 1_000, size: 1 }]).await;
        }
        host.try_run(&[put(10_000, "one too many"), Step::Clear]).await.unwrap_err();
        assert_eq!(host.run(&[Step::Get(0)]).await.len(), 1);

        let new = [(7, "new".to_owned())];
        assert_eq!(host.run(&[Step::Clear, Step::Clear, put(7, "new"), ALL]).await, new);
        assert_eq!(host.lines().await, BTreeMap::from(new));
        let names = host.notebook().read_rows(NAMES, Span::all(), WAIT).await.unwrap();
        assert_eq!(names.entries.len(), 1);
        // The commit itself deletes the rows, so no release can find them.
        assert!(backend.sql("SELECT count(*) FROM tellwire.rows").is_none_or(|count| count == "2"));
    }
}

#[tokio::test]
async fn string_ids_are_sorted_by_bytes() {
    for backend in Backend::all() {
        let host = Host::start(&backend).await;
        let longest = "é".repeat(256);
        let names = ["", "A", "a", "a\0", "a/'\\", "a/ü", "b", &longest];
        host.run(&names.map(|name| Step::Name(name.to_owned()))).await;
        let read = async |span| {
            let page = host.notebook().read_rows(NAMES, span, WAIT).await.unwrap();
            Vec::from_iter(page.entries.into_iter().map(|row| row.id))
        };
        assert_eq!(read(Span::all()).await, names);
        assert_eq!(read(Span::prefix("a/").reverse()).await, ["a/ü", "a/'\\"]);
        assert_eq!(read(Span::<String>::range("A"..="a")).await, ["A", "a"]);
        assert_eq!(read(Span::all().after(longest.clone())).await, [""; 0]);
        assert_eq!(read(Span::prefix(&format!("{longest}x"))).await, [""; 0]);
        assert_eq!(host.notebook().read(WAIT).await, Ok(Some(0)));
    }
}

fn random_turn(rng: &mut Rng) -> Vec<Step> {
    let mut steps = Vec::new();
    for _ in 0..rng.u8(1..6) {
        let id = rng.u64(..12) << 6;
        steps.push(match rng.u8(..21) {
            0..8 => put(id, &rng.u16(..).to_string()),
            8..12 => Step::Remove(id),
            12..14 => Step::Get(id),
            14..16 => Step::Count,
            16 => Step::Clear,
            _ => Step::List {
                ids: id / 2..rng.u64(..14) << 6,
                is_reversed: rng.bool(),
                limit: rng.usize(..4),
            },
        });
    }
    let endings = [Step::Fail, Step::Refuse, Step::Panic, Step::Forget];
    steps.extend(endings.get(rng.usize(..30)).cloned());
    steps
}

/// Returns what a turn reads, or `None` if it has no effect.
fn apply(model: &mut BTreeMap<u64, String>, steps: &[Step]) -> Option<Vec<(u64, String)>> {
    let mut changed = model.clone();
    let mut seen = Vec::new();
    for step in steps.iter().cloned() {
        match step {
            Step::Put(id, text) => drop(changed.insert(id, text)),
            Step::Remove(id) => drop(changed.remove(&id)),
            Step::Get(id) => seen.extend(changed.get(&id).map(|text| (id, text.clone()))),
            Step::List { limit: 0, .. } | Step::Count => {}
            Step::List { ids, is_reversed, .. } => {
                let rows = changed.clone().into_iter().filter(|(id, _)| ids.contains(id));
                if is_reversed { seen.extend(rows.rev()) } else { seen.extend(rows) }
            }
            Step::Clear | Step::Forget => changed.clear(),
            _ => return None,
        }
    }
    *model = changed;
    Some(seen)
}
