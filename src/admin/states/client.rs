//! The methods of the admin client for stored states.

use serde::de::DeserializeOwned;

use super::{
    Operation, Read, RowFilter, RowListing, StateFilter, StateListing, StateReport, StateRequest,
    StateText,
};
use crate::admin::query::Query;
use crate::admin::{Admin, AdminError, PendingReport};

/// Stored states. A member that does not host the kind forwards these requests to a host, whose
/// admin service must accept that member. The kind need not be `readable`.
impl Admin {
    /// Returns a page of the keys of a kind, with the types and sizes of their states.
    ///
    /// # Errors
    /// Returns [`AdminError::Refused`] if the kind has no persistent host, the filter is invalid or
    /// its index is incomplete, or another `AdminError` if the query fails.
    pub async fn states(
        &self,
        kind: &str,
        filter: StateFilter,
    ) -> Result<StateListing, AdminError> {
        self.ask_host(kind, Operation::Read(Read::List(Box::new(filter)))).await
    }

    /// Returns the committed state of an entity, without activating the entity.
    ///
    /// # Errors
    /// Returns [`AdminError::Refused`] if the kind has no persistent host, or another `AdminError`
    /// if the query fails.
    pub async fn state(&self, kind: &str, key: &str) -> Result<StateReport, AdminError> {
        self.ask_host(kind, Operation::Read(Read::State { key: key.to_owned() })).await
    }

    /// Returns a page of the committed rows in a collection of an entity.
    ///
    /// # Errors
    /// Returns [`AdminError::Refused`] if the kind has no persistent host or no such collection, or
    /// another `AdminError` if the query fails.
    pub async fn rows(
        &self,
        kind: &str,
        key: &str,
        collection: &str,
        filter: RowFilter,
    ) -> Result<RowListing, AdminError> {
        let read =
            Read::Rows { key: key.into(), collection: collection.into(), filter: filter.into() };
        self.ask_host(kind, Operation::Read(read)).await
    }

    /// Like [`state`](Self::state), but first waits up to 3 s while the state has this version. The
    /// host checks five times a second, so short-lived states are skipped.
    ///
    /// # Errors
    /// Returns the same errors as `state`.
    pub async fn next_state(
        &self,
        kind: &str,
        key: &str,
        version: u64,
    ) -> Result<StateReport, AdminError> {
        self.ask_host(kind, Operation::NextState { key: key.to_owned(), version }).await
    }

    /// Replaces the state of an entity between two of its turns, even if the stored state cannot be
    /// decoded. Returns `false`, and changes nothing, unless the stored state has this version.
    ///
    /// # Errors
    /// Returns [`AdminError::Refused`] if the new state is invalid or has a key that its type
    /// ignores, if it lacks fields that the host keeps for another build, if it is
    /// [`StateText::Hex`] that may have another layout than the host's, or if the request exceeds
    /// 8 MiB. Returns another `AdminError` if the command fails.
    pub async fn replace_state(
        &self,
        kind: &str,
        key: &str,
        version: u64,
        state: StateText,
    ) -> Result<bool, AdminError> {
        let key = key.to_owned();
        let operation = Operation::Replace { key, version, state, ignores_unknown_fields: false };
        Ok(self.ask_host::<u64>(kind, operation).await? > 0)
    }

    /// Like [`replace_state`](Self::replace_state), but drops the keys of a JSON state that its
    /// Rust type ignores, and the fields that the host keeps for another build.
    ///
    /// # Errors
    /// Returns the other errors of `replace_state`.
    pub async fn replace_state_ignoring_unknown_fields(
        &self,
        kind: &str,
        key: &str,
        version: u64,
        state: StateText,
    ) -> Result<bool, AdminError> {
        let key = key.to_owned();
        let operation = Operation::Replace { key, version, state, ignores_unknown_fields: true };
        Ok(self.ask_host::<u64>(kind, operation).await? > 0)
    }

    /// Purges an entity: deletes its state, rows, index entries, stored messages and replies.
    /// Returns `false`, and changes nothing, unless the stored state has this version.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the command fails.
    pub async fn delete_state(
        &self,
        kind: &str,
        key: &str,
        version: u64,
    ) -> Result<bool, AdminError> {
        let operation = Operation::Delete { key: key.to_owned(), version };
        Ok(self.ask_host::<u64>(kind, operation).await? > 0)
    }

    /// Like [`delete_state`](Self::delete_state), but also cancels the entity's tasks, and drops
    /// the outcomes of its requests.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the command fails.
    pub async fn erase_state(
        &self,
        kind: &str,
        key: &str,
        version: u64,
    ) -> Result<bool, AdminError> {
        let operation = Operation::Erase { key: key.to_owned(), version };
        Ok(self.ask_host::<u64>(kind, operation).await? > 0)
    }

    /// Starts to rebuild the indexes of a kind, and returns their names. Queries of an index fail
    /// until its build ends.
    ///
    /// # Errors
    /// Returns an [`AdminError`] if the command fails.
    pub async fn reindex(&self, kind: &str) -> Result<Vec<String>, AdminError> {
        self.ask_host(kind, Operation::Reindex).await
    }

    /// Returns the first 100 stored messages of a kind: new posts, requests and tasks from the
    /// oldest, then the other messages by due time, and then the parked messages.
    ///
    /// # Errors
    /// Returns [`AdminError::Refused`] if neither the node nor a host has the store of such a kind,
    /// or another `AdminError` if the query fails.
    pub async fn oldest_messages(&self, kind: &str) -> Result<Vec<PendingReport>, AdminError> {
        self.pending_at_host(kind, None).await
    }

    pub(in crate::admin) async fn pending_at_host(
        &self,
        kind: &str,
        key: Option<&str>,
    ) -> Result<Vec<PendingReport>, AdminError> {
        self.ask_host(kind, Operation::Read(Read::Pending { key: key.map(str::to_owned) })).await
    }

    async fn ask_host<A: DeserializeOwned>(
        &self,
        kind: &str,
        operation: Operation,
    ) -> Result<A, AdminError> {
        self.ask(&Query::States(StateRequest::new(kind, operation))).await
    }
}
