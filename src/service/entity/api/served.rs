//! Entities that implement a [`protocol!`](crate::protocol).

use std::marker::PhantomData;

use parking_lot::Mutex;

use super::builder::EntitiesBuilder;
use crate::codec::RemoteMessage;
use crate::node::{
    Accepts, Actor, Call, Context, EntityProtocol, Node, Protocol, Responder, ServedBy,
};
use crate::service::entity::runtime::factory::{EntityFactory, Hooks, StateCodec};

/// The actor that passes the messages of `P` to the state of an entity.
struct Hosted<P, S> {
    state: S,
    /// Whether the start hook has succeeded, and no handler has been cut short since.
    is_active: bool,
    protocol: PhantomData<fn(P)>,
}

impl Node {
    /// Returns a builder for a kind whose entities implement a [`protocol!`](crate::protocol).
    ///
    /// The implementing type is the state, and each entity starts with a clone of `initial`.
    /// Handlers get their dependencies from [`Context::service`]. Turns follow the rules of a
    /// [`PersistentEntity`](crate::entity::PersistentEntity#turns): an error or a refusal rolls the
    /// state and the effects back. Reminders, posts and continuations may use any row's message.
    ///
    /// A protocol with `later` or `local` rows cannot serve a kind. Entities use tasks instead.
    ///
    /// # Examples
    ///
    /// ```standalone_crate
    /// use std::time::Duration;
    ///
    /// use tellwire::prelude::*;
    ///
    /// tellwire::protocol! {
    ///     Cart, trait CartActor {
    ///         add: u64 => u64,
    ///     }
    /// }
    ///
    /// #[derive(Clone, serde::Serialize, serde::Deserialize, RemoteMessage)]
    /// #[remote(manifest = "shop.v1.Total")]
    /// struct Total(u64);
    ///
    /// impl CartActor for Total {
    ///     async fn add(&mut self, cents: u64, _: &mut Context) -> Result<u64, BoxError> {
    ///         self.0 += cents;
    ///         Ok(self.0)
    ///     }
    /// }
    ///
    /// # #[tokio::main] async fn main() -> Result<(), BoxError> {
    /// # let node = Node::builder("Shop").listen("127.0.0.1:0").single_node().start().await?;
    /// node.serve_entities(Cart, "cart", Total(0)).persist_in(&Store::in_memory()).start()?;
    ///
    /// let cart = node.entity("cart", "ada").typed::<Cart>();
    /// for _ in 0..2 {
    ///     assert_eq!(cart.ask_once("click", &250, Duration::from_secs(30)).await?, 250);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn serve_entities<P: ServedBy<S> + EntityProtocol, S: RemoteMessage + Clone>(
        &self,
        _protocol: P,
        kind: &str,
        initial: S,
    ) -> EntitiesBuilder<Call<P>, impl Actor<Call<P>> + use<P, S>> {
        // The mutex avoids a `Sync` bound on the state.
        let initial = Mutex::new(initial);
        self.protocol_kind::<P, S>(kind, move |_| initial.lock().clone())
    }

    /// Like [`serve_entities`](Self::serve_entities), but `initial` creates the first state of each
    /// entity from its key.
    ///
    /// A state is first stored by the turn that changes it, so `initial` may run again for the same
    /// key, on any host. It should return the same state each time.
    pub fn serve_entities_with<P, S, F>(
        &self,
        _protocol: P,
        kind: &str,
        initial: F,
    ) -> EntitiesBuilder<Call<P>, impl Actor<Call<P>> + use<P, S, F>>
    where
        P: ServedBy<S> + EntityProtocol,
        S: RemoteMessage + Clone,
        F: Fn(&str) -> S + Send + Sync + 'static,
    {
        self.protocol_kind::<P, S>(kind, initial)
    }

    fn protocol_kind<P: ServedBy<S>, S: RemoteMessage + Clone>(
        &self,
        kind: &str,
        initial: impl Fn(&str) -> S + Send + Sync + 'static,
    ) -> EntitiesBuilder<Call<P>, Hosted<P, S>> {
        let new = |state| Hosted::<P, S> { state, is_active: false, protocol: PhantomData };
        let factory = EntityFactory {
            codec: Some(StateCodec::cloning(new, |actor| &actor.state, |actor| &mut actor.state)),
            hooks: Hooks::PerActivation {
                is_active: |actor| actor.get::<Hosted<P, S>>().is_active,
                deactivate: |actor| actor.get_mut::<Hosted<P, S>>().is_active = false,
            },
            ..EntityFactory::new::<Call<P>, _>(move |entity| new(initial(&entity.key)))
        };
        let builder = EntitiesBuilder::<_, Hosted<P, S>>::with_defaults(self, kind, factory);
        P::accept(builder).group_commit()
    }
}

impl<P: ServedBy<S>, S: Clone + Send + 'static> Actor<Call<P>> for Hosted<P, S> {
    async fn receive(&mut self, call: Call<P>, cx: &mut Context) {
        // After a panic or a timeout, the entity is activated again.
        self.is_active = false;
        P::handle(&mut self.state, call.0, cx, Responder { roll_back: Context::refuse }).await;
        self.is_active = true;
    }

    async fn on_start(&mut self, cx: &mut Context) {
        match P::start(&mut self.state, cx).await {
            Ok(()) => self.is_active = true,
            Err(error) => cx.log_failure(Some(format!("{error:#}"))),
        }
    }

    async fn on_stop(&mut self, cx: &mut Context) {
        if std::mem::take(&mut self.is_active) {
            // The hook is not a turn, and the state may still move to another node or be reused.
            P::stop(&mut self.state.clone(), cx).await;
        }
    }
}

impl<P: Protocol, A: Actor<Call<P>>> Accepts<P> for EntitiesBuilder<Call<P>, A> {
    fn accept_row<M: RemoteMessage + Sync>(
        self,
        row: impl Fn(M) -> P::Row + Copy + Send + Sync + 'static,
    ) -> Self {
        self.accept_as(move |message| Call(row(message)))
    }
}
