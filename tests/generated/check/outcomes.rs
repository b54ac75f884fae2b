//! What has become of a value, and the collection of such outcomes from actors and dead letters.

use std::fmt::Display;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tellwire::Node;
use tellwire::node::Observed;
use tokio::time::{sleep, timeout};

use crate::meaning::Meaning;

pub(crate) const WAIT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone)]
pub(crate) enum Outcome {
    Read(Meaning),
    /// The writer has refused the value.
    NotWritten(String),
    /// The reader has refused the value.
    Refused(String),
    /// The value has disappeared without an error.
    Lost,
}

/// The outcomes that have not been examined yet, each with an actor's path or an entity's key.
#[derive(Clone, Default)]
pub(crate) struct Outcomes(Arc<Mutex<Vec<(String, Outcome)>>>);

impl Outcome {
    pub(crate) fn of(read: Result<Option<Meaning>, impl Display>) -> Self {
        match read {
            Ok(meaning) => meaning.map_or(Self::Lost, Self::Read),
            Err(error) => Self::Refused(error.to_string()),
        }
    }
}

impl Outcomes {
    pub(crate) fn add(&self, label: &str, outcome: Outcome) {
        self.0.lock().unwrap().push((label.to_owned(), outcome));
    }

    /// Adds each dead letter of the node as a refusal.
    pub(crate) fn watch(&self, node: &Node) {
        let mut letters = node.dead_letters();
        let outcomes = self.clone();
        tokio::spawn(async move {
            while let Some(Observed::Item(letter)) = letters.next().await {
                let target = letter.target.as_ref().map(ToString::to_string).unwrap_or_default();
                let error = format!("{:?}: {}", letter.reason, letter.detail.unwrap_or_default());
                outcomes.add(&target, Outcome::Refused(error));
            }
        });
    }

    /// Removes the first outcome whose label ends with `label`.
    pub(crate) fn take(&self, label: &str) -> Option<Outcome> {
        let mut outcomes = self.0.lock().unwrap();
        let position = outcomes.iter().position(|(other, _)| other.ends_with(label))?;
        Some(outcomes.remove(position).1)
    }

    pub(crate) fn clear(&self) {
        self.0.lock().unwrap().clear();
    }

    /// Like `take`, but waits for the outcome.
    pub(crate) async fn next(&self, label: &str) -> Outcome {
        let next = async {
            loop {
                match self.take(label) {
                    Some(outcome) => return outcome,
                    None => sleep(Duration::from_millis(10)).await,
                }
            }
        };
        timeout(WAIT, next).await.unwrap_or(Outcome::Lost)
    }
}
