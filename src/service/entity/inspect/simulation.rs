//! The access that a simulation needs to the entities of a node.

use std::sync::Arc;

use crate::event::OneLine;
use crate::node::Node;
use crate::node::clock::test_clock::TaskName;
use crate::service::entity::host::service::KindRegistry;
use crate::service::entity::host::timetable;
pub(crate) use crate::service::entity::host::timetable::due_time;
use crate::service::entity::storage::request;

/// Passivates the idle persistent entities of a node, as if their idle timeout had expired.
pub(crate) fn passivate_early(node: &Node) {
    let kinds = kinds(node).into_iter().flat_map(|kinds| kinds.all());
    for runtime in kinds.filter_map(|kind| kind.runtime()) {
        runtime.passivate_early();
    }
}

/// Returns whether all kinds that a node hosts are ready for messages.
pub(crate) fn is_ready(node: &Node) -> bool {
    let mut kinds = kinds(node).into_iter().flat_map(|kinds| kinds.all());
    kinds.all(|kind| kind.runtime().is_none() || timetable::is_complete(&kind))
}

/// Returns the kinds that a node hosts.
pub(crate) fn hosted_kinds(node: &Node) -> Vec<Arc<str>> {
    let kinds = kinds(node).into_iter().flat_map(|kinds| kinds.all());
    kinds.filter(|kind| kind.runtime().is_some()).map(|kind| Arc::clone(&kind.name)).collect()
}

/// Returns the kinds that a node hosts or has sent to.
pub(crate) fn used_kinds(node: &Node) -> Vec<Arc<str>> {
    let kinds = kinds(node).into_iter().flat_map(|kinds| kinds.all());
    kinds.map(|kind| Arc::clone(&kind.name)).collect()
}

/// Returns the tasks that are running on a node.
pub(crate) fn running_tasks(node: &Node) -> Vec<TaskName> {
    let kinds = kinds(node).into_iter().flat_map(|kinds| kinds.all());
    kinds.flat_map(|kind| timetable::running_tasks(&kind)).collect()
}

/// Returns the shared keys that wait for their rates on a node, with their due times.
pub(crate) fn held_keys(node: &Node) -> Vec<(TaskName, u64)> {
    let kinds = kinds(node).into_iter().flat_map(|kinds| kinds.all());
    kinds.flat_map(|kind| timetable::held_keys(&kind)).collect()
}

/// Names the tasks and the turns that are running on a node.
pub(crate) fn running_work(node: &Node) -> Vec<String> {
    let mut names = Vec::new();
    for kind in kinds(node).into_iter().flat_map(|kinds| kinds.all()) {
        let Some(runtime) = kind.runtime() else { continue };
        let is_task = runtime.dispatcher().is_some_and(|due| due.tasks.is_some());
        let sort = if is_task { "the task" } else { "a turn of" };
        let keys = runtime.active_keys();
        names.extend(keys.iter().map(|key| format!("{sort} `{}/{}`", kind.name, OneLine(key))));
    }
    names.sort();
    names
}

/// Returns the kinds for which a node holds tells back, until it reaches the owners of their keys.
pub(crate) fn buffering_kinds(node: &Node) -> Vec<Arc<str>> {
    let kinds = kinds(node).into_iter().flat_map(|kinds| kinds.all());
    kinds
        .filter(|kind| !kind.router.pending.is_empty())
        .map(|kind| Arc::clone(&kind.name))
        .collect()
}

/// Names the sort of post that has this format.
pub(crate) fn describe_post(format: &str) -> &'static str {
    match format {
        request::REQUEST => "a request",
        request::TASK => "a task's input",
        request::CANCEL | request::CANCEL_ONE => "a cancellation",
        request::OUTCOME => "an outcome",
        _ => "a post",
    }
}

fn kinds(node: &Node) -> Option<Arc<KindRegistry>> {
    node.core().slots.get()
}
