//! Methods that are generic, or that belong to a type whose parameters have bounds.

use tellwire::RemoteMessage;
use tellwire::adapter::EntitiesOf;
use tellwire::adapter::actix::{ActixActor, actix};
use tellwire::adapter::ractor::{RactorActor, ractor};
use tellwire::entity::{PersistentEntity, TypedEntityRef};
use tellwire::journal::{Fold, Record};
use tellwire::node::{Actor, ActorBuilder};
use tellwire::service::entity::EntitiesBuilder;
use tellwire::service::journal::Journal;

use crate::exists;

fn actix_actor<A: actix::Actor>() {
    exists(ActixActor::<A>::capacity);
}

fn ractor_actor<T: ractor::Message>() {
    exists(RactorActor::<T>::capacity);
}

fn actor_builder<T: Send + 'static, A: Actor<T>>() {
    exists(ActorBuilder::<T, A>::only_from);
    exists(ActorBuilder::<T, A>::spawn);
    exists(ActorBuilder::<T, A>::when_full);
}

fn entities_builder<T: Send + 'static, A: Actor<T>>() {
    exists(EntitiesBuilder::<T, A>::at_most);
    exists(EntitiesBuilder::<T, A>::commit_each_turn);
    exists(EntitiesBuilder::<T, A>::group_commit);
    exists(EntitiesBuilder::<T, A>::idle_after);
    exists(EntitiesBuilder::<T, A>::keep_replies);
    exists(EntitiesBuilder::<T, A>::kept_in);
    exists(EntitiesBuilder::<T, A>::mailbox_capacity);
    exists(EntitiesBuilder::<T, A>::max_active);
    exists(EntitiesBuilder::<T, A>::max_attempts);
    exists(EntitiesBuilder::<T, A>::max_in_flight);
    exists(EntitiesBuilder::<T, A>::only_from);
    exists(EntitiesBuilder::<T, A>::persist_in);
    exists(EntitiesBuilder::<T, A>::queue);
    exists(EntitiesBuilder::<T, A>::readable);
    exists(EntitiesBuilder::<T, A>::remembered);
    exists(EntitiesBuilder::<T, A>::retry_delay);
    exists(EntitiesBuilder::<T, A>::rollback_on_error);
    exists(EntitiesBuilder::<T, A>::shards);
    exists(EntitiesBuilder::<T, A>::start);
    exists(EntitiesBuilder::<T, A>::takes_over_after);
    exists(EntitiesBuilder::<T, A>::takes_over_quickly);
    exists(EntitiesBuilder::<T, A>::takes_over_slowly);
    exists(EntitiesBuilder::<T, A>::turn_timeout);
}

fn journal_try_again<M>(journal: &Journal<M>) {
    exists(journal.try_again("follower", ..));
}

fn typed_entity_ref<E: PersistentEntity>() {
    exists(TypedEntityRef::<E>::ask);
    exists(TypedEntityRef::<E>::ask_once);
    exists(TypedEntityRef::<E>::observe);
    exists(TypedEntityRef::<E>::read);
    exists(TypedEntityRef::<E>::send);
    exists(TypedEntityRef::<E>::tell);
}

fn entities_of<X, K: kameo::Actor, R: ractor::Message>()
where
    X: actix::Actor<Context = actix::Context<X>>,
{
    exists(EntitiesOf::<actix::Addr<X>>::on);
    exists(EntitiesOf::<kameo::actor::ActorRef<K>>::on);
    exists(EntitiesOf::<ractor::ActorRef<R>>::on);
}

fn fold<M: RemoteMessage, S: RemoteMessage, F: FnMut(&mut S, Record<M>)>() {
    exists(Fold::<M, S, F>::named);
    exists(Fold::<M, S, F>::state);
}
