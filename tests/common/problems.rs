//! Helpers for assertions on diagnostics.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]
#![allow(dead_code, reason = "each test binary uses only part of this file")]

use tellwire::Node;
use tellwire::diagnostic::{Code, Diagnostic};

/// Returns the diagnostics of a node's explanation.
pub(crate) async fn explained(node: &Node) -> Vec<Diagnostic> {
    node.cluster().explain().await.unwrap().diagnostics()
}

/// Returns the diagnostics that a node's admin service reports.
#[cfg(feature = "admin")]
pub(crate) async fn reported(node: &Node) -> Vec<Diagnostic> {
    tellwire::admin::Admin::new(node, &node.address()).unwrap().diagnostics().await.unwrap()
}

/// Returns the code and the subject's name of each diagnostic.
pub(crate) fn summary(all: &[Diagnostic]) -> Vec<(Code, &str)> {
    all.iter().map(|problem| (problem.code, problem.subject.name.as_str())).collect()
}

/// Returns whether any diagnostic has this code.
pub(crate) fn has(all: &[Diagnostic], code: Code) -> bool {
    all.iter().any(|problem| problem.code == code)
}

/// Returns the diagnostic with this code and subject, and panics unless there is exactly one.
#[track_caller]
pub(crate) fn expect_one<'a>(all: &'a [Diagnostic], code: Code, subject: &str) -> &'a Diagnostic {
    let is_wanted = |problem: &&Diagnostic| problem.code == code && problem.subject.name == subject;
    let found = Vec::from_iter(all.iter().filter(is_wanted));
    assert_eq!(found.len(), 1, "expected one `{code}` about `{subject}` in {all:#?}");
    found[0]
}

/// Asserts that the text of a diagnostic includes a value.
#[track_caller]
pub(crate) fn assert_mentions(problem: &Diagnostic, value: &str) {
    assert!(problem.to_string().contains(value), "expected `{value}` in {problem:#?}");
}
