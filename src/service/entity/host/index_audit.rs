//! Detects an index function that has changed without a new name.
//!
//! A host compares a sample of the stored entries with its own function, once for each finished
//! build. A mismatch is reported until the next build, because turns repair only their own states.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::states::States;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::event::OneLine;
use crate::service::entity::runtime::turns::indexes::Index;
use crate::store::StoreError;
use crate::store::indexes::{IndexRange, IndexStatus, PLACEHOLDER, Scope};

/// The comparisons of a host. Resolves its diagnostic when dropped.
pub(super) struct Audit<'a> {
    states: &'a States,
    findings: BTreeMap<Arc<str>, Finding>,
}

/// The result of comparing one build of an index.
struct Finding {
    build: u64,
    /// The key of a state whose entries differ.
    stale_key: Option<String>,
}

impl<'a> Audit<'a> {
    pub(super) fn new(states: &'a States) -> Self {
        Self { states, findings: BTreeMap::new() }
    }

    /// Compares an index, unless its build is unfinished or has been compared before.
    pub(super) async fn check(
        &mut self,
        index: &Index,
        status: &IndexStatus,
    ) -> Result<(), StoreError> {
        if status.cursor.is_some() {
            self.findings.remove(&index.name);
        } else if self.findings.get(&index.name).is_none_or(|known| known.build != status.build) {
            let stale_key = self.find_stale_key(index).await?;
            self.findings
                .insert(Arc::clone(&index.name), Finding { build: status.build, stale_key });
        }
        self.publish();
        Ok(())
    }

    /// Samples both the states and the entries, because an index may leave out most states.
    async fn find_stale_key(&self, index: &Index) -> Result<Option<String>, StoreError> {
        let States { kind, store, .. } = self.states;
        for scope in [Scope::After(String::new()), Scope::Index(IndexRange::values(&index.name))] {
            let (computed, _) = self.states.compute(index, scope, SAMPLE_STATES).await?;
            let keys = computed.iter().map(|state| state.key.clone()).collect();
            let name = Arc::clone(&index.name);
            for stored in store.session().index_entries(Arc::clone(&kind.name), name, keys).await? {
                // A state that has changed since the first read proves nothing.
                let same = computed
                    .iter()
                    .find(|state| state.key == stored.key && state.version == stored.version);
                let values = same.and_then(|state| state.values.as_ref().ok());
                if stored.values != [PLACEHOLDER] && values.is_some_and(|own| *own != stored.values)
                {
                    return Ok(Some(stored.key));
                }
            }
        }
        Ok(None)
    }

    fn publish(&self) {
        let States { core, kind, .. } = self.states;
        let subject = Subject::entities(&kind.name);
        let problems = self.findings.iter().filter_map(|(name, finding)| {
            let key = OneLine(finding.stale_key.as_ref()?);
            let message = format!(
                "the function of the index `{name}` has changed, so queries return wrong results; \
                 run `tellwire reindex {}` once all hosts have the same function",
                kind.name
            );
            let problem = Diagnostic::new(Code::EntityIndexStale, subject.clone(), message);
            Some(problem.on_node(core.address()).with_detail(format!("`{key}` has other values")))
        });
        core.diagnostics().set(Code::EntityIndexStale, &subject, problems);
    }
}

impl Drop for Audit<'_> {
    fn drop(&mut self) {
        self.findings.clear();
        self.publish();
    }
}

/// The size of each of the two samples. States are in the order of their hashes, so the first
/// states are a random choice.
const SAMPLE_STATES: usize = 200;
