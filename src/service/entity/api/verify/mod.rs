//! Checking, before a deployment, that a build can decode the stored data of a kind.

mod checker;
mod report;

use std::pin::Pin;

use self::checker::{Checker, Types, decode};
pub use self::report::{StoredRole, TypeCount, VerifyFailure, VerifyFault, VerifyReport};
use super::tasks::Task;
use super::typed::PersistentEntity;
use crate::codec::{CodecRegistry, RegistryError, RemoteMessage};
use crate::store::{Store, StoreError};

/// A check of a kind's stored data, which runs when it is awaited. Created by [`Store::verify`].
#[must_use = "nothing is verified until the builder is awaited"]
pub struct VerifyBuilder {
    store: Store,
    kind: String,
    types: Types,
    registry: Option<CodecRegistry>,
}

/// The error returned if [`Store::verify`] cannot run. Data that fails to decode is part of the
/// [`VerifyReport`] instead.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum VerifyError {
    /// The store could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The program's message registrations conflict, so a node would not start either.
    #[error(transparent)]
    Registry(#[from] RegistryError),
}

debug_in_words!(VerifyError);
debug_by!(VerifyBuilder, |builder| store: builder.store, kind: builder.kind);

impl Store {
    /// Decodes all stored states and messages of a kind with the types of this build.
    ///
    /// The check covers reminders, posts, requests and outcomes, whether parked or not, and the
    /// kind's continuations that wait with a request or a task of another kind. It streams one
    /// snapshot, needs no node and writes nothing, so it can run against a database in production.
    /// Note that opening the store applies this release's migrations.
    ///
    /// # Errors
    ///
    /// The future returns [`VerifyError`] if the check cannot run. **Undecodable data is not an
    /// error**; see [`VerifyReport::is_ok`].
    ///
    /// # Examples
    ///
    /// ```
    /// # use std::process::ExitCode;
    /// # use tellwire::prelude::*;
    /// # async fn check<Order: PersistentEntity>(store: Store) -> Result<ExitCode, BoxError> {
    /// let report = store.verify::<Order>().await?;
    /// println!("{report}");
    /// Ok(if report.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    /// # }
    /// ```
    pub fn verify<E: PersistentEntity>(&self) -> VerifyBuilder {
        self.verify_kind::<E::State>(E::KIND).accept::<E::Message>()
    }

    /// Like [`verify`](Self::verify), for the inputs of unfinished tasks. Outputs are stored with
    /// the entity that started the task; see [`VerifyBuilder::outcome`].
    pub fn verify_task<T: Task>(&self) -> VerifyBuilder {
        self.verify_kind::<()>(T::KIND).accept::<T::Input>()
    }

    /// Like [`verify`](Self::verify), for any kind with states of type `S`. Name its message types
    /// with [`VerifyBuilder::accept`].
    pub fn verify_kind<S: RemoteMessage>(&self, kind: &str) -> VerifyBuilder {
        let types =
            Types { state: decode::<S>, messages: Vec::new(), outcomes: Vec::new(), untyped: None };
        VerifyBuilder { store: self.clone(), kind: kind.to_owned(), types, registry: None }
    }

    /// Like [`verify`](Self::verify), for a kind without Rust types.
    ///
    /// `decode` receives the role, the wire name and the bytes of each value, and may block. It
    /// returns `None` to leave a value [unchecked](TypeCount::unchecked).
    pub fn verify_encoded(
        &self,
        kind: &str,
        decode: impl Fn(StoredRole, &str, &[u8]) -> Option<Result<(), VerifyFault>>
        + Send
        + Sync
        + 'static,
    ) -> VerifyBuilder {
        let mut builder = self.verify_kind::<()>(kind);
        builder.types.untyped = Some(Box::new(decode));
        builder
    }
}

impl VerifyBuilder {
    /// Adds a message type, as [`EntitiesBuilder::accept`](crate::entity::EntitiesBuilder::accept)
    /// does. A stored message of any other type is a failure.
    pub fn accept<M: RemoteMessage>(mut self) -> Self {
        self.types.messages.push(decode::<M>);
        self
    }

    /// Adds a type that the kind reads with [`Context::outcome`](crate::node::Context::outcome).
    ///
    /// Only the handler knows these types. Until one is added, the replies in outcomes are
    /// [unchecked](TypeCount::unchecked). Afterwards, a reply of any other type is a failure.
    pub fn outcome<R: RemoteMessage>(mut self) -> Self {
        self.types.outcomes.push(decode::<R>);
        self
    }

    /// Sets the registry, for a program whose nodes do not use [`CodecRegistry::linked`].
    pub fn registry(self, registry: CodecRegistry) -> Self {
        Self { registry: Some(registry), ..self }
    }

    async fn run(self) -> Result<VerifyReport, VerifyError> {
        let registry = self.registry.map_or_else(CodecRegistry::linked, Ok)?;
        let checker = Checker::new(self.kind.clone(), self.types, registry);
        Ok(self.store.scan(self.kind, checker).await?.into_report())
    }
}

impl IntoFuture for VerifyBuilder {
    type Output = Result<VerifyReport, VerifyError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
