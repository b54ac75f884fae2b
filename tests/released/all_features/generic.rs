//! Methods that are generic, or that belong to a type whose parameters have bounds.

use tellwire::adapter::actix::{ActixActor, actix};
use tellwire::adapter::ractor::{RactorActor, ractor};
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
}

fn entities_builder<T: Send + 'static, A: Actor<T>>() {
    exists(EntitiesBuilder::<T, A>::at_most);
    exists(EntitiesBuilder::<T, A>::idle_after);
    exists(EntitiesBuilder::<T, A>::kept_in);
    exists(EntitiesBuilder::<T, A>::only_from);
    exists(EntitiesBuilder::<T, A>::queue);
    exists(EntitiesBuilder::<T, A>::remembered);
    exists(EntitiesBuilder::<T, A>::shards);
    exists(EntitiesBuilder::<T, A>::start);
    exists(EntitiesBuilder::<T, A>::takes_over_after);
}

fn journal_try_again<M>(journal: &Journal<M>) {
    exists(journal.try_again("follower", ..));
}
