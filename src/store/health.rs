//! Store health: the status of the most recent write.
//!
//! A store can be used without a node, so the store logs its own status changes.

use std::time::Duration;

use parking_lot::Mutex;

use super::StoreError;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::logging::{Condition, Throttle};

/// The result of the most recent write.
#[derive(Debug)]
pub(crate) struct Health {
    status: Mutex<Status>,
    throttle: Throttle,
}

#[derive(Debug, Default)]
struct Status {
    error: Option<StoreError>,
    condition: Option<Condition>,
}

impl Default for Health {
    fn default() -> Self {
        Self { status: Mutex::default(), throttle: Throttle::repeats_only(Duration::from_secs(60)) }
    }
}

impl Health {
    /// Returns the error that currently prevents writes, if any.
    pub(crate) fn error(&self) -> Option<StoreError> {
        self.status.lock().error.clone()
    }

    /// Records the outcome of a write (`None` for success), and logs any change of status.
    pub(super) fn record(&self, error: Option<StoreError>) {
        // The error names the store.
        let problem = |error| Diagnostic::new(Code::StoreWriteFailed, Subject::cluster(), error);
        let mut status = self.status.lock();
        Condition::set(&mut status.condition, error.as_ref().map(problem), &self.throttle);
        status.error = error;
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use tracing::{Event, Subscriber};
    use tracing_subscriber::Layer;
    use tracing_subscriber::layer::{Context, SubscriberExt};

    use super::*;

    /// A tracing layer that collects the level of each log event.
    #[derive(Clone, Default)]
    pub(crate) struct Levels(pub(crate) Arc<Mutex<Vec<tracing::Level>>>);

    impl<S: Subscriber> Layer<S> for Levels {
        fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
            self.0.lock().push(*event.metadata().level());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn logs_each_new_error_and_recovery_once() {
        let health = Health::default();
        let levels = Levels::default();
        let subscriber = tracing_subscriber::registry().with(levels.clone());
        let _guard = tracing::subscriber::set_default(subscriber);
        let lines = |error: &Option<StoreError>| {
            health.record(error.clone());
            std::mem::take(&mut *levels.0.lock())
        };
        let full = Some(StoreError::Full { path: "a".into() });
        let gone = Some(StoreError::File { path: "a".into(), why: "gone".to_owned() });
        let warning = vec![tracing::Level::WARN];
        let info = vec![tracing::Level::INFO];
        assert_eq!([lines(&None), lines(&full), lines(&full)], [vec![], warning.clone(), vec![]]);
        assert_eq!([lines(&gone), lines(&gone)], [warning.clone(), vec![]]);
        assert_eq!([lines(&None), lines(&None)], [info.clone(), vec![]]);
        tokio::time::advance(Duration::from_secs(120)).await;
        // A flapping problem, such as a disk that other programs keep filling, ends with a warning.
        for recovery in [&info, &info, &warning] {
            assert_eq!([&lines(&full), &lines(&None)], [&warning, recovery]);
        }
        assert!([lines(&full), lines(&None), lines(&full)].concat().is_empty());
        tokio::time::advance(Duration::from_secs(120)).await;
        assert_eq!([lines(&full), lines(&full)], [warning, vec![]]);
    }
}
