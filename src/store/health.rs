//! What keeps a store from being written, for the log and for the operator of a node.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::StoreError;
use super::clock::now;

/// How the last write went.
#[derive(Debug, Default)]
pub(crate) struct Health(Mutex<Findings>);

#[derive(Debug, Default)]
struct Findings {
    trouble: Option<StoreError>,
    /// Whether the log tells of the present trouble.
    is_said: bool,
    /// What the log has told lately: what comes and goes fills no log.
    said: Vec<(StoreError, Instant)>,
}

impl Health {
    /// Returns what keeps the store from being written.
    pub(crate) fn trouble(&self) -> Option<StoreError> {
        self.0.lock().trouble.clone()
    }

    /// Notes what keeps the store from being written, if anything does, and says in the log what is
    /// new of that.
    pub(super) fn note(&self, trouble: Option<StoreError>) {
        let (mut findings, now) = (self.0.lock(), now());
        let is_known = findings.trouble == trouble;
        findings.trouble.clone_from(&trouble);
        findings.said.retain(|(_, at)| now < *at + REPEATED_WITHIN);
        let times = |error| findings.said.iter().filter(|(said, _)| said == error).count();
        let is_often = findings.said.iter().any(|(said, _)| times(said) >= MOST_REPEATED);
        let Some(error) = trouble else {
            match std::mem::take(&mut findings.is_said) {
                true if is_often => tracing::warn!("{COMES_AND_GOES}"),
                true => tracing::info!("a store can be written again"),
                false => {}
            }
            return;
        };
        let is_new = findings.said.iter().all(|(said, _)| *said != error);
        // The last word must not be that all is well.
        let is_due = if findings.is_said { is_new && !is_known } else { is_new || !is_often };
        if is_due {
            tracing::warn!(%error, "a store cannot be written");
            findings.said.push((error, now));
            findings.is_said = true;
        }
    }
}

const COMES_AND_GOES: &str = "a store can be written again, but its trouble comes and goes: \
    for a minute only `explain` says if it is back";
/// How often the same trouble is said, and within what time.
const MOST_REPEATED: usize = 3;
const REPEATED_WITHIN: Duration = Duration::from_secs(60);

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use tracing::{Event, Subscriber};
    use tracing_subscriber::Layer;
    use tracing_subscriber::layer::{Context, SubscriberExt};

    use super::*;
    use crate::store::clock::testing::pass;

    /// The levels of the lines in the log.
    #[derive(Clone, Default)]
    pub(crate) struct Levels(pub(crate) Arc<Mutex<Vec<tracing::Level>>>);

    impl<S: Subscriber> Layer<S> for Levels {
        fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
            self.0.lock().push(*event.metadata().level());
        }
    }

    #[test]
    fn the_log_has_a_line_for_each_cause_and_one_for_their_end() {
        let (health, levels) = (Health::default(), Levels::default());
        let subscriber = tracing_subscriber::registry().with(levels.clone());
        let _guard = tracing::subscriber::set_default(subscriber);
        let lines = |trouble: &Option<StoreError>| {
            health.note(trouble.clone());
            std::mem::take(&mut *levels.0.lock())
        };
        let full = Some(StoreError::Full { path: "a".into() });
        let gone = Some(StoreError::File { path: "a".into(), why: "gone".to_owned() });
        let (warning, news) = (vec![tracing::Level::WARN], vec![tracing::Level::INFO]);
        assert_eq!([lines(&None), lines(&full), lines(&full)], [vec![], warning.clone(), vec![]]);
        assert_eq!([lines(&gone), lines(&full), lines(&gone)], [warning.clone(), vec![], vec![]]);
        pass(2 * REPEATED_WITHIN);
        assert_eq!([lines(&gone), lines(&None), lines(&None)], [vec![], news.clone(), vec![]]);
        // What comes again and again, as on a disk that others fill, is said only if it stays.
        for end in [&news, &news, &warning] {
            assert_eq!([&lines(&full), &lines(&None)], [&warning, end]);
        }
        assert!([lines(&full), lines(&None), lines(&full)].concat().is_empty());
        pass(2 * REPEATED_WITHIN);
        assert_eq!([lines(&full), lines(&full)], [warning, vec![]]);
        // One trouble whose cause changes, as while a server restarts, has not come and gone.
        lines(&gone);
        lines(&Some(StoreError::Full { path: "b".into() }));
        assert_eq!(lines(&None), news);
    }
}
