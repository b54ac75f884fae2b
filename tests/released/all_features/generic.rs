//! Methods that are generic, or that belong to a type whose parameters have bounds.

use std::future::Ready;
use std::time::Duration;

use tellwire::adapter::EntitiesOf;
use tellwire::adapter::actix::{ActixActor, actix};
use tellwire::adapter::ractor::{RactorActor, ractor};
use tellwire::codec::format::Descriptor;
use tellwire::entity::{
    EncodedRows, EntityRef, PersistentEntity, RowId, Span, TypedEntityRef, Verdict, VerifyBuilder,
};
use tellwire::journal::{Fold, Record};
use tellwire::node::{Actor, ActorBuilder, Context, ReplyTo, TraceParent};
use tellwire::service::entity::EntitiesBuilder;
use tellwire::service::journal::Journal;
use tellwire::{NodeBuilder, RemoteMessage, Store};
use tellwire_proto::trace::Trace;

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
    exists(EntitiesBuilder::<T, A>::editable);
    exists(EntitiesBuilder::<T, A>::group_commit);
    exists(EntitiesBuilder::<T, A>::idle_after);
    exists(EntitiesBuilder::<T, A>::keep_replies);
    exists(EntitiesBuilder::<T, A>::kept_in);
    exists(EntitiesBuilder::<T, A>::mailbox_capacity);
    exists(EntitiesBuilder::<T, A>::max_active);
    exists(EntitiesBuilder::<T, A>::max_attempts);
    exists(EntitiesBuilder::<T, A>::max_in_flight);
    exists(EntitiesBuilder::<T, A>::max_state_bytes);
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
    exists(TypedEntityRef::<E>::ask_once_with_fingerprint);
    exists(TypedEntityRef::<E>::erase);
    exists(TypedEntityRef::<E>::observe);
    exists(TypedEntityRef::<E>::purge);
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

fn collections<I: RowId, V: RemoteMessage, E: PersistentEntity, T: Send + 'static, A: Actor<T>>() {
    exists(Context::rows::<I, V>);
    exists(EncodedRows::list::<I>);
    exists(EncodedRows::set::<I>);
    exists(EntitiesBuilder::<T, A>::collection::<I, V>);
    exists(EntitiesBuilder::<T, A>::collection_encoded::<I>);
    exists(EntityRef::read_rows::<I, V>);
    exists(EntityRef::read_rows_encoded::<I>);
    exists(Span::<u64>::range(1..).after(2));
    exists(TypedEntityRef::<E>::read_rows::<I, V>);
    exists(VerifyBuilder::collection::<I, V>);
}

fn entity_calls<E: PersistentEntity>(entity: &EntityRef, typed: &TypedEntityRef<E>) {
    exists(EntityRef::ask_once_with_fingerprint::<String, String>);
    exists(entity.update(Duration::ZERO, |_: &mut String| {}));
    exists(typed.update(Duration::ZERO, |_| {}));
}

fn stores(builder: NodeBuilder, store: &Store) {
    exists(builder.database("url"));
    exists(Store::open_read_only("path"));
    exists(
        store
            .verify_with("kind", |_, _, _| Verdict::Unchecked)
            .collection_encoded::<u64>("name", |_, _| Verdict::Unchecked)
            .index("name", |state: &String| [state.clone()]),
    );
}

fn turns(reply: ReplyTo) {
    exists(Context::untimed::<Ready<()>>);
    reply.fail_to_encode("error");
}

fn traces(parent: &TraceParent, trace: &Trace) {
    exists(TraceParent::scope::<Ready<()>>);
    exists(Trace::scope::<Ready<()>>);
    parent.in_scope(|| {});
    trace.in_scope(|| {});
}

fn descriptor<M: RemoteMessage>() {
    exists(Descriptor::of::<M>);
}
