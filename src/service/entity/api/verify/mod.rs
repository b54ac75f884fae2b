//! Checking, before a deployment, that a build can decode the stored data of a kind.

mod checker;
mod encoded;
mod report;
mod types;

use std::any::{TypeId, type_name};
use std::pin::Pin;

use self::checker::Checker;
pub use self::encoded::{StoreExt, VerifyBuilderExt};
pub use self::report::{StoredRole, TypeCount, VerifyFailure, VerifyFault, VerifyReport};
pub use self::types::Verdict;
use self::types::{CollectionType, Types, decode};
use super::collections::Collection;
use super::tasks::Task;
use super::typed::PersistentEntity;
use crate::codec::{CodecRegistry, RegistryError, RemoteMessage};
use crate::service::entity::pdu::rows::RowId;
use crate::service::entity::runtime::turns::indexes::Index;
use crate::store::{Store, StoreError};

/// A check of a kind's stored data, which runs when it is awaited. Created by [`Store::verify`].
#[must_use = "nothing is verified until the builder is awaited"]
pub struct VerifyBuilder {
    store: Store,
    kind: String,
    types: Types,
    state_type: TypeId,
    /// The error of the first index whose function takes another type than the state.
    invalid_index: Option<VerifyError>,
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
    /// The function that was passed to [`VerifyBuilder::index`] does not take the state type.
    #[error("the index `{name}` takes `{takes}`, which is not the kind's state type")]
    Index {
        /// The name of the index.
        name: String,
        /// The Rust type that the function takes.
        takes: &'static str,
    },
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
        VerifyBuilder {
            store: self.clone(),
            kind: kind.to_owned(),
            types: Types::new::<S>(),
            state_type: TypeId::of::<S>(),
            invalid_index: None,
            registry: None,
        }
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

    /// Adds an index, as [`EntitiesBuilder::index`](crate::entity::EntitiesBuilder::index) does. A
    /// state that would keep the index incomplete is a failure.
    pub fn index<S: RemoteMessage, V: IntoIterator<Item = String>>(
        mut self,
        name: &str,
        values: impl Fn(&S) -> V + Send + Sync + 'static,
    ) -> Self {
        if TypeId::of::<S>() != self.state_type {
            let error = VerifyError::Index { name: name.to_owned(), takes: type_name::<S>() };
            self.invalid_index.get_or_insert(error);
        }
        self.types.indexes.push(Index::new(name, values));
        self
    }

    /// Adds a collection, as
    /// [`EntitiesBuilder::collection`](crate::entity::EntitiesBuilder::collection) does. The rows
    /// of other collections are [unchecked](TypeCount::unchecked).
    pub fn collection<I: RowId, V: RemoteMessage>(mut self, collection: Collection<I, V>) -> Self {
        self.types.collections.push(CollectionType {
            name: collection.name().to_owned(),
            id_type: I::TYPE,
            check: Box::new(|registry, format, bytes| {
                let decoded = decode::<V>(registry, StoredRole::Row, format, bytes);
                Some(decoded.map(|(_, remarks)| remarks))
            }),
        });
        self
    }

    /// Sets the registry, for a program whose nodes do not use [`CodecRegistry::linked`].
    pub fn registry(self, registry: CodecRegistry) -> Self {
        Self { registry: Some(registry), ..self }
    }

    async fn run(self) -> Result<VerifyReport, VerifyError> {
        if let Some(error) = self.invalid_index {
            return Err(error);
        }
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
