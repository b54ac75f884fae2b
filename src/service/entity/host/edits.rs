//! Carries edits of stored states from any host of a kind to the entity's owner.
//!
//! An edit is a compare-and-set on the stored state. The closure of `update` cannot travel to the
//! owner, so the caller reads the state, applies the closure, and sends the result. If a turn has
//! changed the state in the meantime, the caller asks the owner to pause the entity, and tries
//! again.

use std::sync::Arc;
use std::time::Duration;

use super::service::KindRegistry;
use super::states::States;
use crate::codec::DecodeError;
use crate::event::{OneLine, Reason};
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::mailbox::route::Acceptor;
use crate::node::{AskError, RemoteRef, ReplyTo, hooks};
use crate::service::entity::error::may_have_run;
use crate::service::entity::ids::check_key;
use crate::service::entity::pdu::states::{Action, Edit, EditAnswer, EditRequest, Erase};
use crate::service::entity::routing::reference::EntityRef;
use crate::service::routing::RouteAskError;
use crate::service::routing::message::Askable;

/// The error returned when a stored state cannot be updated or purged. Nothing has changed, except
/// possibly after [`Unknown`](Self::Unknown).
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EditError {
    /// This node does not host the kind with the store that the cluster uses, or has stopped. The
    /// hosts of a kind without a store also return this error.
    #[error("this node is not a running host of the kind with its store, or the kind has no store")]
    NotHost,
    /// The entity has no stored state.
    #[error("the entity has no stored state")]
    NotFound,
    /// The state has changed since it was read.
    #[error("the state has changed since it was read")]
    Conflict,
    /// The stored state cannot be decoded.
    #[error("failed to decode the stored state: {0}")]
    Decode(#[from] DecodeError),
    /// The new state is invalid, the entity has stayed in a turn until the timeout, or the store
    /// has failed. The message names the cause.
    #[error("{}", OneLine(.0))]
    Failed(String),
    /// The key is invalid, or no owner was reached in time.
    #[error(transparent)]
    Route(RouteAskError),
    /// The change may have been stored. Read the state to find out.
    #[error("the change may have been stored: {}", OneLine(.0))]
    Unknown(String),
    /// This node does not host the kind, and the hosts have no store or lack `editable`.
    #[error("this node may not edit the kind; call `persist_in` and `editable` on its hosts")]
    NotEditable,
}

debug_in_words!(EditError);

/// An edit that follows the route to an entity, but goes to the service at [`PATH`] or
/// [`ERASURE_PATH`].
struct ToService(Edit);

/// Starts the service that receives edits.
pub(crate) fn start(core: &Arc<Core>, _: &Cluster) -> Option<Box<dyn Acceptor>> {
    let kinds: Arc<KindRegistry> = core.slots.get()?;
    hooks::service_acceptor(&kinds, |kinds, edit, _, asker| receive(kinds, edit, asker))
}

/// Starts the service that receives erasures.
pub(crate) fn start_erasures(core: &Arc<Core>, _: &Cluster) -> Option<Box<dyn Acceptor>> {
    let kinds: Arc<KindRegistry> = core.slots.get()?;
    hooks::service_acceptor(&kinds, |kinds, Erase { kind, key, version }, _, asker| {
        receive(kinds, Edit { kind, key, action: Action::Erase { version } }, asker);
    })
}

fn receive(kinds: &KindRegistry, Edit { kind, key, action }: Edit, asker: Option<ReplyTo>) {
    let Some(asker) = asker else { return };
    // Hosts have access to the store anyway, unlike other members.
    let kind = kinds
        .known_kind(&kind)
        .filter(|kind| kind.router.routes.read().host(&asker.peer().address).is_some());
    let runtime = kind.and_then(|kind| kind.runtime());
    match runtime.filter(|runtime| runtime.store().is_some() && check_key(&key).is_ok()) {
        Some(runtime) => runtime.edit(&key.into(), action, asker),
        None => asker.fail(Reason::MailboxGone),
    }
}

impl States {
    /// Has the owner of an entity carry out an action.
    pub(crate) async fn edit(
        &self,
        key: &str,
        action: Action,
        wait: Duration,
    ) -> Result<(), EditError> {
        let entity =
            EntityRef::new(&self.core, Some(Arc::clone(&self.kind.router)), &self.kind.name, key);
        let is_hold = matches!(action, Action::Hold);
        let entity = entity.with_repeats(action.is_repeatable());
        let edit = Edit { kind: self.kind.name.to_string(), key: key.to_owned(), action };
        result_of(entity.ask_message(&ToService(edit), wait).await, is_hold)
    }
}

impl EntityRef {
    /// Has a host of an editable kind pass an action on to the owner.
    pub(crate) async fn request_edit(
        &self,
        action: Action,
        wait: Duration,
    ) -> Result<(), EditError> {
        let is_hold = matches!(action, Action::Hold);
        let entity = self.with_repeats(action.is_repeatable());
        let request = match action {
            Action::Erase { .. } => EditRequest::Erase,
            action => EditRequest::Action(action),
        };
        result_of(entity.ask(&request, wait).await, is_hold)
    }
}

fn result_of(answer: Result<EditAnswer, RouteAskError>, is_hold: bool) -> Result<(), EditError> {
    Err(match answer {
        Ok(EditAnswer::Done) => return Ok(()),
        Ok(EditAnswer::Conflict) => EditError::Conflict,
        Ok(EditAnswer::Failed(error)) => EditError::Failed(error),
        Ok(EditAnswer::InDoubt(error)) => EditError::Unknown(error),
        Ok(EditAnswer::NotEditable) => EditError::NotEditable,
        Err(error) if may_have_run(&error) && !is_hold => EditError::Unknown(error.to_string()),
        Err(error) => EditError::Route(error),
    })
}

impl Askable<EditAnswer> for ToService {
    async fn ask(&self, owner: &RemoteRef, timeout: Duration) -> Result<EditAnswer, AskError> {
        let service = |path| {
            let service = RemoteRef::to_service(owner.core(), path, &owner.peer().address);
            service.ok_or(AskError::Failed(Reason::Unreachable))
        };
        let Edit { kind, key, action: Action::Erase { version } } = &self.0 else {
            return service(PATH)?.ask(&self.0, timeout).await;
        };
        let erase = Erase { kind: kind.clone(), key: key.clone(), version: *version };
        service(ERASURE_PATH)?.ask(&erase, timeout).await
    }
}

/// The path of the service that receives edits.
pub(crate) const PATH: &str = "/system/entity-edits";
/// The path of the service that receives erasures.
pub(crate) const ERASURE_PATH: &str = "/system/entity-erasures";
