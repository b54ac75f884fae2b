//! The first commit in a store, which waits until every member knows that the store has data.
//!
//! If the host crashed earlier, the other members would take the store for an unused one, and a
//! host with an empty store would serve the kind. The host therefore publishes its
//! [claim](super::store_claims) with data first. A member acknowledges that claim once its members
//! file names the store, so the knowledge also survives a restart of all nodes.
//!
//! The host then publishes that the store is known, which spares all later hosts the wait. Members
//! that join afterwards fetch the claim before they host the kind.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::timeout;

use super::kind::Kind;
use super::store_claims::{entry_with_data, key_of};
use crate::address::UniqueAddress;
use crate::backoff::Backoff;
use crate::diagnostic::{Code, Diagnostic, Subject};
use crate::membership::explain::list;
use crate::node::clock::now;
use crate::node::cluster::members_file::KindFile;
use crate::node::core::Core;
use crate::service::entity::storage::persistence::{FirstCommit, PersistError};
use crate::service::state::Members;
use crate::service::state::pdu::Content;
use crate::store::Store;

/// Returns the condition for the first commit of a host of `kind`.
pub(crate) fn condition(core: &Arc<Core>, kind: &Arc<Kind>, store: &Store) -> FirstCommit {
    let core = Arc::downgrade(core);
    let kind = Arc::downgrade(kind);
    let store = store.clone();
    Box::new(move || {
        let wait = Wait::new(&core, &kind, &store);
        Box::pin(async move { wait.ok_or_else(not_a_host)?.run().await })
    })
}

/// A wait for the members. Dropping the wait resolves its diagnostic.
struct Wait {
    core: Arc<Core>,
    kind: Arc<Kind>,
    store: Store,
}

impl Wait {
    fn new(core: &Weak<Core>, kind: &Weak<Kind>, store: &Store) -> Option<Self> {
        Some(Self { core: core.upgrade()?, kind: kind.upgrade()?, store: store.clone() })
    }

    async fn run(&self) -> Result<(), PersistError> {
        let Self { core, kind, store } = self;
        let states = &kind.router.states;
        let key = format!("{}/known", key_of(store.id()));
        let is_known = || {
            let entry = states.get(&kind.router.state, &key);
            entry.is_some_and(|entry| entry.content.decode::<()>(KNOWN).is_some())
        };
        let started_at = now();
        let mut rounds = Backoff::new(FIRST_ROUND, LONGEST_ROUND);
        kind.publish_commit(core);
        while !is_known() {
            let missing = self.ask_members(rounds.next_delay()).await?;
            if missing.is_empty() {
                // The write fails only while the node stops.
                drop(states.write(
                    core,
                    &kind.router.state,
                    &key,
                    Content::encode(KNOWN, &()),
                    None,
                ));
                break;
            } else if self.may_omit(&missing).await {
                break;
            } else if now() - started_at >= REPORT_AFTER {
                self.report(&missing);
            }
        }
        Ok(())
    }

    /// Returns the members that have not recorded the claim in time, starting with this node.
    async fn ask_members(&self, wait: Duration) -> Result<Vec<UniqueAddress>, PersistError> {
        let states = &self.kind.router.states;
        let file = KindFile { kind: self.kind.name.to_string(), store: self.store.id() };
        let is_recorded = timeout(wait, states.cluster.when_recorded(&file)).await.is_ok();
        let state = states.cluster.state();
        if !is_recorded {
            return Ok(vec![state.own().clone()]);
        }
        if state.members().iter().all(|member| member.node() == state.own()) {
            return Ok(Vec::new());
        }
        let claim = entry_with_data(&self.kind, self.store.id()).ok_or_else(not_a_host)?;
        let acks = states.wait_for_acks(&self.core, &claim, Members::All, wait).await;
        // A node that has lost its membership asks nobody.
        if states.cluster.view().borrow().is_outside() {
            return Err(not_a_host());
        }
        Ok(acks.err().map(|acks| acks.lacks).unwrap_or_default())
    }

    /// Returns whether the commit may precede the answers of `members`. A failover must not wait
    /// for unreachable members, and an earlier host has already announced the store's data.
    async fn may_omit(&self, members: &[UniqueAddress]) -> bool {
        let state = self.kind.router.states.cluster.state();
        members.iter().all(|member| state.unreachable().contains(member))
            && self.store.has_data(&self.kind.name).await.unwrap_or(false)
    }

    fn report(&self, members: &[UniqueAddress]) {
        let message = "the first commit waits for members to record that the store has data";
        let problem = Diagnostic::new(Code::EntityCommitDelayed, self.subject(), message);
        let addresses = Vec::from_iter(members.iter().map(UniqueAddress::address));
        self.core.diagnostics().raise(problem.with_detail(list(&addresses)));
    }

    fn subject(&self) -> Subject {
        Subject::entities(&self.kind.name)
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.core.diagnostics().clear(Code::EntityCommitDelayed, self.subject());
    }
}

fn not_a_host() -> PersistError {
    PersistError::Failed("this node stopped hosting the kind before its first commit".to_owned())
}

/// The wire name of the entry which says that all members have recorded a store.
const KNOWN: &str = "bincode:tellwire.v1.StoreKnown";

/// The timeouts for the answers of the members. A failover may have to wait for the first round.
const FIRST_ROUND: Duration = Duration::from_millis(100);
const LONGEST_ROUND: Duration = Duration::from_secs(1);
/// How long the wait may last before it is reported.
const REPORT_AFTER: Duration = Duration::from_secs(2);
