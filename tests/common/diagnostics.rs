//! Queries for the diagnostics of a node.

use std::time::Duration;

use tellwire::Node;
use tellwire::diagnostic::{Code, Diagnostic, Subject};
use tokio::time::{Instant, sleep};

use super::WAIT_TIMEOUT;

/// Returns the diagnostics of the node's explanation.
pub(crate) async fn explained(node: &Node) -> Vec<Diagnostic> {
    node.cluster().explain().await.expect("the node is running").diagnostics()
}

/// Returns the diagnostic with this code and subject. Panics unless there is exactly one.
#[track_caller]
pub(crate) fn single(all: &[Diagnostic], code: Code, subject: impl Into<Subject>) -> Diagnostic {
    let subject = subject.into();
    let found =
        all.iter().filter(|diagnostic| diagnostic.code == code && diagnostic.subject == subject);
    match Vec::from_iter(found)[..] {
        [diagnostic] => diagnostic.clone(),
        _ => panic!("expected one {code} for {subject:?}: {all:#?}"),
    }
}

/// Returns the diagnostic that explains why the node has not joined a cluster.
pub(crate) async fn not_joined(node: &Node) -> Diagnostic {
    single(&explained(node).await, Code::NodeNotJoined, &node.address())
}

/// Waits until the node's explanation has a diagnostic with this code that `is_expected` accepts.
pub(crate) async fn wait_for(
    node: &Node,
    code: Code,
    is_expected: impl Fn(&Diagnostic) -> bool,
) -> Diagnostic {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let all = explained(node).await;
        if let Some(found) =
            all.iter().find(|diagnostic| diagnostic.code == code && is_expected(diagnostic))
        {
            return found.clone();
        }
        assert!(Instant::now() < deadline, "timed out waiting for {code}: {all:#?}");
        sleep(Duration::from_millis(10)).await;
    }
}
