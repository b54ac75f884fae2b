//! Reports an actor that sheds asks.

use std::time::{Duration, Instant};

use super::Registry;
use crate::diagnostic::{Code, Diagnostic, Subject, SubjectKind};
use crate::node::clock::now;
use crate::path::ActorPath;

/// The reports about one actor, of which there is at most one per second.
#[derive(Debug, Default)]
pub(crate) struct OverloadReports {
    latest: Option<Instant>,
}

impl OverloadReports {
    /// Reports that the actor at `path` has shed an ask. `queued` counts the actor's messages.
    pub(crate) fn report(
        &mut self,
        registry: &Registry,
        path: &ActorPath,
        queued: impl FnOnce() -> usize,
    ) {
        if self.latest.is_some_and(|latest| now() < latest + Duration::from_secs(1)) {
            return;
        }
        self.latest = Some(now());
        let subject = Subject::new(SubjectKind::Actor, path);
        let message = "receives more asks than it can answer in time, and refuses the rest";
        let problem = Diagnostic::new(Code::ActorOverloaded, subject, message);
        let problem = problem.with_detail(format!("queued messages: {}", queued()));
        registry.report(path.address().into_iter().fold(problem, Diagnostic::on_node));
    }
}
