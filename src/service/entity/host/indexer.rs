//! Index maintenance: registers the [indexes](crate::store::indexes) that this host declares,
//! builds them, replaces their placeholders, and deletes the indexes that no host declares.
//!
//! Every host does this work. A page of a build applies only at the build's current cursor, and a
//! host whose page was refused leaves the build to the other host until its next round.
//!
//! A build therefore needs no leader, and continues if a host fails. A page also applies only to
//! the states that have not changed since the host read them.
//!
//! The store itself tracks whether each index is complete, so the hosts need not agree on which
//! indexes exist. Asking the hosts would race with their writes, and would miss SQL edits.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::states::{MAX_PAGE_BYTES, States};
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::event::OneLine;
use crate::node::Encoded;
use crate::node::clock::now;
use crate::service::entity::runtime::conversion::{Loaded, NO_STATES};
use crate::service::entity::runtime::turns::indexes::Index;
use crate::service::entity::storage::store_clock::StoreClock;
use crate::service::entity::storage::upkeep;
use crate::store::clock_steps::StepGuard;
use crate::store::indexes::{
    Fill, IndexChange, IndexRange, IndexStatus, IndexedState, PLACEHOLDER, PageQuery, Scope,
    StatePage, StateRow,
};
use crate::store::{StoreError, Version};

/// Maintains the indexes of a kind. Resolves its diagnostic when dropped.
struct Indexer<'a> {
    states: &'a States,
    clock: &'a StoreClock,
    /// Whether the current round has reported an incomplete index.
    has_reported: bool,
    /// Whether the current round has met a state that cannot be indexed.
    has_failed: bool,
    /// Whether a query has started the current round.
    is_wanted: bool,
}

/// Maintains the indexes of a kind. Never returns.
pub(super) async fn run(states: &States, clock: &StoreClock) {
    let mut indexer =
        Indexer { states, clock, has_reported: false, has_failed: false, is_wanted: false };
    let completing = async {
        while !states.runtime.factory.indexes.is_empty() {
            let began = now();
            // Boxed, so that a kind without indexes does not pay for the size of this future.
            Box::pin(indexer.complete_all()).await;
            // States that keep failing must not occupy the store.
            let rest = if indexer.has_failed { 9 * (now() - began) } else { Duration::ZERO };
            sleep(rest.max(MIN_INTERVAL)).await;
            let wanted = states.kind.index_wanted.notified();
            indexer.is_wanted = timeout(POLL_INTERVAL, wanted).await.is_ok();
        }
    };
    let retiring = async {
        let mut guard = StepGuard::default();
        let mut guarded_time = || {
            let (uptime, time) = clock.sample();
            guard.sample(uptime, time, Duration::from_millis(RETIRE_AFTER_MS))
        };
        guarded_time();
        loop {
            sleep(RETIRE_INTERVAL).await;
            let cutoff = guarded_time().saturating_sub(RETIRE_AFTER_MS);
            if let Err(error) = Box::pin(states.retire_undeclared(cutoff)).await {
                let message = "unused indexes cannot be deleted";
                upkeep::report_failure(&states.core, &states.store, message, &error);
            }
        }
    };
    tokio::join!(completing, retiring);
}

impl States {
    /// Restarts the builds of the indexes that this host declares, and returns their names.
    pub(crate) async fn reindex(&self) -> Result<Vec<String>, StoreError> {
        let indexes = &self.runtime.factory.indexes;
        for index in indexes {
            self.change_index(&index.name, IndexChange::Rebuild).await?;
        }
        self.wake_indexer();
        Ok(indexes.iter().map(|index| index.name.to_string()).collect())
    }

    /// Makes this host continue its builds and its audit without waiting for their next rounds.
    pub(super) fn wake_indexer(&self) {
        self.kind.index_wanted.notify_one();
        self.wake_audit();
    }

    fn wake_audit(&self) {
        if let Some(verdicts) = self.kind.index_verdicts() {
            verdicts.wanted.notify_one();
        }
    }

    /// Deletes the indexes that no host has declared since `cutoff`.
    async fn retire_undeclared(&self, cutoff: u64) -> Result<(), StoreError> {
        for IndexStatus { name, declared_at, .. } in self.registered().await? {
            let is_declared = self.runtime.factory.indexes.iter().any(|index| index.name == name);
            if !is_declared && declared_at < cutoff {
                tracing::info!(kind = %self.kind.name, index = %name, "deleting an unused index");
                while self.change_index(&name, IndexChange::Retire { cutoff }).await? {
                    sleep(MIN_INTERVAL).await;
                }
            }
        }
        Ok(())
    }

    pub(super) async fn registered(&self) -> Result<Vec<IndexStatus>, StoreError> {
        self.store.session().indexes(Arc::clone(&self.kind.name)).await
    }

    pub(super) async fn change_index(
        &self,
        name: &Arc<str>,
        change: IndexChange,
    ) -> Result<bool, StoreError> {
        self.store.change_index(&self.kind.name, name, change).await
    }

    /// Reads a page of keys and states. Also returns the last key, if more states follow.
    pub(super) async fn read_page(
        &self,
        scope: Scope,
        limit: usize,
    ) -> Result<(Vec<(String, Encoded)>, Option<String>), StoreError> {
        let Self { kind, store, .. } = self;
        let query =
            PageQuery { kind: Arc::clone(&kind.name), scope, limit, max_bytes: MAX_PAGE_BYTES };
        let StatePage { rows, has_more } = store.state_page(query).await?.unwrap_or_default();
        let last = rows.last().filter(|_| has_more).map(|row| row.key.clone());
        let split = |StateRow { key, state: (wire_name, payload), .. }| {
            (key, Encoded { wire_name, payload })
        };
        Ok((rows.into_iter().map(split).collect(), last))
    }

    /// Returns the result of an index function for each of these stored states.
    pub(super) async fn values_of(
        &self,
        index: &Index,
        states: Vec<Encoded>,
    ) -> Vec<Result<Vec<String>, String>> {
        let actors = self.runtime.load_states(&self.core, states).await;
        actors.into_iter().map(|actor| self.evaluate(index, actor)).collect()
    }

    fn evaluate(&self, index: &Index, loaded: Loaded) -> Result<Vec<String>, String> {
        let codec = self.runtime.factory.codec.as_ref().ok_or(NO_STATES)?;
        // The error of a codec may quote the state.
        let actor = loaded.map_err(|_| "it cannot be decoded")?;
        index.evaluate((codec.state)(&actor))
    }
}

impl Indexer<'_> {
    async fn complete_all(&mut self) {
        self.has_reported = false;
        self.has_failed = false;
        if let Err(error) = self.try_complete_all().await {
            self.report("the indexes cannot be maintained", error.to_string());
        } else if !self.has_reported {
            self.resolve();
        }
    }

    async fn try_complete_all(&mut self) -> Result<(), StoreError> {
        let states = self.states;
        for status in self.declare().await? {
            let mut declared = states.runtime.factory.indexes.iter();
            let Some(index) = declared.find(|index| index.name == status.name) else { continue };
            if !status.is_marked() && self.build(index, &status).await? {
                if status.is_building() {
                    states.wake_audit();
                }
                self.replace_placeholders(index, status.build).await?;
            }
        }
        Ok(())
    }

    /// Registers or renews the declared indexes, and returns all registered indexes.
    async fn declare(&self) -> Result<Vec<IndexStatus>, StoreError> {
        let mut registered = self.states.registered().await?;
        let now = self.clock.now();
        for Index { name, .. } in &self.states.runtime.factory.indexes {
            let status = registered.iter().find(|status| status.name == *name);
            if status.is_none_or(|status| status.declared_at.abs_diff(now) > DECLARE_INTERVAL_MS) {
                // The number leaves room for increments within a `bigint`.
                let build = self.states.core.entropy.next_u64() >> 2;
                self.states.change_index(name, IndexChange::Declare { build, now }).await?;
                registered = self.states.registered().await?;
            }
        }
        Ok(registered)
    }

    /// Continues the build of an index, and returns whether the build has finished.
    async fn build(&mut self, index: &Index, status: &IndexStatus) -> Result<bool, StoreError> {
        let mut cursor = status.cursor.clone();
        while let Some(from) = cursor {
            let (states, to) = self.read(index, Scope::After(from.clone())).await?;
            if let Some(last) = &to {
                let percent = (100 * u32::from(crate::store::slot_of(last))) >> u16::BITS;
                self.report(
                    "an index is being built",
                    format!("`{}` is at {percent}%", index.name),
                );
            }
            cursor = to.clone();
            let fill = Fill { build: status.build, from: Some(from), to, states };
            if !self.states.change_index(&index.name, IndexChange::Fill(fill)).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn replace_placeholders(&mut self, index: &Index, build: u64) -> Result<(), StoreError> {
        let mut cursor = Some(String::new());
        while let Some(after) = cursor {
            let range = IndexRange::placeholders(&index.name, after);
            let (mut states, next) = self.read(index, Scope::Index(range)).await?;
            cursor = next;
            states.retain(|state| state.values != [PLACEHOLDER]);
            if states.is_empty() {
                continue;
            }
            // Every deploy of a new index leaves placeholders, which matter only to queries.
            if self.is_wanted {
                let message =
                    "states were written without their index entries, and are being indexed";
                self.report(message, format!("every host must declare `{}`", index.name));
            }
            let fill = Fill { build, from: None, to: None, states };
            self.states.change_index(&index.name, IndexChange::Fill(fill)).await?;
        }
        Ok(())
    }

    /// Returns the entries for a page of states, and the last key if more states follow.
    async fn read(
        &mut self,
        index: &Index,
        scope: Scope,
    ) -> Result<(Vec<IndexedState>, Option<String>), StoreError> {
        let (rows, last) = self.states.read_page(scope, PAGE_STATES).await?;
        let split = |(key, state): (String, Encoded)| {
            ((key, Version::of(&state.wire_name, &state.payload)), state)
        };
        let (ids, stored): (Vec<_>, Vec<_>) = rows.into_iter().map(split).unzip();
        let values = self.states.values_of(index, stored).await;
        let entries = ids.into_iter().zip(values).map(|((key, version), values)| {
            let values = values.unwrap_or_else(|error| self.placeholder(index, &key, &error));
            IndexedState { key, version, values }
        });
        Ok((entries.collect(), last))
    }

    /// Reports a state that cannot be indexed, and returns its entries.
    fn placeholder(&mut self, index: &Index, key: &str, error: &str) -> Vec<String> {
        let detail = format!("`{}` lacks `{}`: {error}", index.name, OneLine(key));
        self.report("a state cannot be indexed until it is repaired or deleted", detail);
        self.has_failed = true;
        vec![PLACEHOLDER.to_owned()]
    }

    /// Reports an incomplete index, unless this round has found a state that needs an operator.
    fn report(&mut self, message: &str, detail: String) {
        let States { core, kind, .. } = self.states;
        self.has_reported = true;
        if !self.has_failed {
            let problem = Diagnostic::new(
                Code::EntityIndexIncomplete,
                Subject::entities(&kind.name),
                message,
            );
            core.diagnostics().raise(problem.on_node(core.address()).with_detail(detail));
        }
    }

    fn resolve(&self) {
        let States { core, kind, .. } = self.states;
        core.diagnostics().clear(Code::EntityIndexIncomplete, Subject::entities(&kind.name));
    }
}

impl Drop for Indexer<'_> {
    fn drop(&mut self) {
        self.resolve();
    }
}

/// The number of states that a fill locks, and for which their entities may have to wait.
const PAGE_STATES: usize = 500;

/// The shortest time between two rounds, and between two deletions of unused entries.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// The time between two rounds while no query waits for an index.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The time between two searches for unused indexes. After a long downtime, it lets the other hosts
/// declare their indexes first.
const RETIRE_INTERVAL: Duration = Duration::from_secs(300);

const DECLARE_INTERVAL_MS: u64 = 3_600_000;

/// How long an index outlives its last host, so that a deploy after a rollback needs no build.
const RETIRE_AFTER_MS: u64 = 24 * 3_600_000;
