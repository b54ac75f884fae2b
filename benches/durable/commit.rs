//! Compares commits of a state alone with commits of a state, an event and a reminder.

use std::sync::Arc;
use std::time::Duration;

use tellwire::testkit::Postgres;

use crate::common::{BoxError, median};
use crate::counter::{self, Command, Counter};
use crate::database::Database;
use crate::load::{self, Completed};
use crate::{TIMEOUT, check, node, print_header, print_row};

/// Alternates between both kinds of commit, in rounds of the given duration.
pub(crate) async fn run(server: &Postgres, round: Duration) -> Result<(), BoxError> {
    let database = Database::create(server).await?;
    let store = database.store().await?;
    let node = node(None).await?;
    let events = node.journal::<String>("events", &store)?;
    let deliveries = Arc::default();
    let counters = node.entities_of(move |_| Counter::new(&deliveries));
    counter::wait_for_shards(&counters.persist_in(&store).emits(&events).start()?).await?;
    // With one caller per entity, each request is a commit of its own.
    let measure = |command, time| {
        let node = node.clone();
        load::repeat(ENTITIES, time, move |caller| counter::request(&node, caller, command))
    };
    let warm_up = measure(Command::AddWithEffects, round / 5).await?;
    let mut plain = Vec::new();
    let mut with_effects = Vec::new();
    for _ in 0..ROUNDS {
        plain.push(measure(Command::Add, round).await?);
        with_effects.push(measure(Command::AddWithEffects, round).await?);
    }

    let requests = |rounds: &[Completed]| rounds.iter().map(|round| round.requests).sum::<u64>();
    let emitted = warm_up.requests + requests(&with_effects);
    let total = counter::total(&node, ENTITIES).await?;
    check("the sum of the counters", total, emitted + requests(&plain))?;
    check("the number of events", events.newest().await?, emitted)?;
    check("the number of reminders", database.pending_rows().await?, ENTITIES)?;
    node.shutdown(TIMEOUT).await;

    let rate = |rounds: &[Completed]| median(rounds.iter().map(Completed::rate).collect());
    print_results(rate(&plain), rate(&with_effects));
    Ok(())
}

fn print_results(plain: f64, with_effects: f64) {
    let title = format!("commit: {ENTITIES} entities on PostgreSQL");
    print_header(&title, &["Commit", "Figure", "Target"]);
    print_row(&["State only", &format!("{plain:.0}/s"), ""]);
    print_row(&["State, one event and one reminder", &format!("{with_effects:.0}/s"), ""]);
    print_row(&["Ratio of the medians", &format!("{:.2}", with_effects / plain), "at least 0.5"]);
}

const ENTITIES: u64 = 128;
const ROUNDS: usize = 5;
