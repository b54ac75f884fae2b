//! What the journals of a node pass on: what keeps that up, what waits, and what was set aside. And
//! what keeps their stores from being written.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use super::report::AsideReport;
use crate::membership::explain::left_out;
use crate::node::Node;
#[cfg(any(feature = "metrics", feature = "page"))]
use crate::service::journal::Passing;
use crate::service::journal::{Outflows, Shelf, slow_actors, unfed};

/// Says which stores cannot be written, who does not get the next records of a journal for another
/// reason, and for whom some were set aside.
pub(super) async fn problems(node: &Node) -> Vec<String> {
    let outflows = Outflows::of(node.core());
    let (stores, all) = (outflows.troubles(), outflows.list());
    // One that names another cause too is not said yet.
    let is_new = |line: &String| !stores.iter().any(|why| line.contains(&format!("`: {why} (")));
    let others = all.iter().filter_map(|outflow| outflow.problem()).filter(is_new);
    let others = others.chain(all.iter().flat_map(|outflow| outflow.failing_members()));
    let others = others.chain(slow_actors(node.core()));
    let others = together(others.collect()).into_iter();
    let others = others.chain(unfed(node.core()).into_iter().filter_map(|it| it.problem()));
    let line =
        |why| format!("{}{} cannot be written: {why}", super::problems::STORE_OF, node.address());
    let mut problems: Vec<_> = stores.iter().map(line).chain(others).collect();
    let aside = async {
        for shelf in Shelf::all(node.core()) {
            if problems.len() <= MOST_LISTED {
                problems.extend(shelf.problem(node.core()).await);
            }
        }
    };
    // A store that does not answer has its line above.
    drop(timeout(FOR_STORES, aside).await);
    let more = left_out(problems.len().saturating_sub(MOST_LISTED));
    problems.truncate(MOST_LISTED);
    problems.extend(more);
    problems
}

/// Returns how many records wait for those who follow, share and sync journals.
#[cfg(any(feature = "metrics", feature = "page"))]
pub(super) fn waiting(node: &Node) -> Vec<(String, u64)> {
    let all = [Outflows::of(node.core()).list(), unfed(node.core())].concat();
    let count = |(label, by): (&str, Passing)| {
        let waiting = all.iter().filter(|outflow| outflow.by == by).map(|it| it.waiting());
        (label.to_owned(), waiting.sum())
    };
    let ways = [("follow", Passing::Follow), ("share", Passing::Share), ("sync", Passing::Sync)];
    ways.map(count).into()
}

/// Returns the records that were set aside for the followers of this node's journals.
pub(super) async fn set_aside(node: &Node) -> Result<Vec<AsideReport>, String> {
    let mut reports = Vec::new();
    for shelf in Shelf::all(node.core()) {
        let aside = in_time(node, shelf.records(node.core()), "").await?;
        reports.extend(aside.into_iter().map(|record| AsideReport {
            journal: shelf.journal.to_string(),
            follower: shelf.follower.to_string(),
            number: record.number,
            time_ms: record.at / 1_000,
            why: record.why,
        }));
        reports.truncate(MOST_ASIDE);
    }
    Ok(reports)
}

/// Makes one line of those about many journals whose records one receiver does not get past for one
/// reason. It names the first journal by name, so that the two nodes say the same.
fn together(lines: Vec<String>) -> Vec<String> {
    let mut alike = BTreeMap::<_, BTreeMap<_, _>>::new();
    for (place, line) in lines.iter().enumerate() {
        if let Some((cause, journal)) = held_up(line) {
            alike.entry(cause).or_default().entry(journal).or_insert(place);
        }
    }
    let shown = |(place, line): (usize, &String)| {
        let journals = held_up(line).and_then(|(cause, _)| alike.get(&cause));
        let Some(journals) = journals.filter(|it| it.len() > MOST_APART) else {
            return Some(line.clone());
        };
        let (start, more) = (line.strip_suffix(')')?, journals.len() - 1);
        (journals.values().next() == Some(&place))
            .then(|| format!("{start}; so do the records of {more} more journals)"))
    };
    lines.iter().enumerate().filter_map(shown).collect()
}

/// Returns receiver, reason and journal of a line that says that records are held up.
fn held_up(line: &str) -> Option<((&str, &str), &str)> {
    let (to, rest) = line.split_once(" does not get past record ")?;
    let (journal, rest) = rest.split_once('`')?.1.split_once("`: ")?;
    Some(((to, rest.strip_suffix(')')?.rsplit_once(" (")?.0), journal))
}

/// Has those of one journal tried again, or one of them, and returns how many.
pub(super) async fn try_again(
    node: &Node,
    journal: &str,
    number: Option<u64>,
) -> Result<u64, String> {
    let mut count = 0;
    for shelf in Shelf::all(node.core()) {
        if *shelf.journal == *journal {
            count += in_time(node, shelf.try_again(number), ALL_THE_SAME).await?;
        }
    }
    Ok(count)
}

/// Has a journal forget a follower.
pub(super) async fn forget(node: &Node, journal: &str, follower: &str) -> Result<(), String> {
    in_time(node, Outflows::of(node.core()).forget(journal, follower), ALL_THE_SAME).await
}

/// Waits for a store, but says what is wrong with it before the asker gives up on this node.
async fn in_time<T>(
    node: &Node,
    work: impl Future<Output = Result<T, impl ToString>>,
    besides: &str,
) -> Result<T, String> {
    let mut work = pin!(work);
    let done = match timeout(FOR_ANSWER, &mut work).await {
        Ok(done) => done,
        Err(_) => match Outflows::of(node.core()).troubles().pop() {
            Some(why) => return Err(why + besides),
            None => work.await,
        },
    };
    done.map_err(|error| error.to_string())
}

const ALL_THE_SAME: &str = "; the change may be made all the same";
/// How long stores may take to say what was set aside.
const FOR_STORES: Duration = Duration::from_secs(1);
/// How long they may take for what an operator waits for.
const FOR_ANSWER: Duration = Duration::from_secs(4);
/// Lines about journals.
const MOST_LISTED: usize = 16;
/// Records that are shown.
const MOST_ASIDE: usize = 1_000;
/// Journals that have a line each, though the same holds them up.
const MOST_APART: usize = 3;
