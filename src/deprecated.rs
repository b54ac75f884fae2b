//! The former names of renamed methods, which keep released programs compiling.
//!
//! The former name of a type or module is declared next to the current name.

mod messaging {
    use crate::node::{ReplyTo, ShutdownReport};
    use crate::service::singleton::Singleton;
    use crate::service::stream::EncodedStreamSender;

    impl ReplyTo {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `is_journal_delivery`")]
        #[must_use]
        pub fn is_of_record(&self) -> bool {
            self.is_journal_delivery()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `accepts`")]
        #[must_use]
        pub fn takes(&self, wire_name: &str) -> bool {
            self.accepts(wire_name)
        }
    }

    impl EncodedStreamSender {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `accepts`")]
        #[must_use]
        pub fn takes(&self, wire_name: &str) -> bool {
            self.accepts(wire_name)
        }
    }

    impl ShutdownReport {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `is_clean`")]
        #[must_use]
        pub fn is_whole(&self) -> bool {
            self.is_clean()
        }
    }

    impl Singleton {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `local_run`")]
        #[must_use]
        pub fn runs_here(&self) -> Option<u64> {
            self.local_run()
        }
    }
}

#[cfg(feature = "page")]
mod dashboard {
    use crate::node::NodeBuilder;

    impl NodeBuilder {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `dashboard`")]
        pub fn page(self, address: impl ToString) -> Self {
            self.dashboard(address)
        }
    }
}

#[cfg(feature = "admin")]
mod admin {
    use crate::admin::{Admin, AdminError, ParkedReport};

    impl Admin {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `location`")]
        pub async fn home(&self, kind: &str, key: &str) -> Result<Option<String>, AdminError> {
            self.location(kind, key).await
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `parked`")]
        pub async fn set_aside(&self) -> Result<Vec<ParkedReport>, AdminError> {
            self.parked().await
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `retry`")]
        pub async fn try_again(
            &self,
            journal: &str,
            number: Option<u64>,
        ) -> Result<u64, AdminError> {
            self.retry(journal, number).await
        }
    }
}

#[cfg(feature = "entities")]
mod entity {
    use crate::address::Address;
    use crate::node::Actor;
    use crate::service::entity::{Entities, EntitiesBuilder, EntityRef};

    impl Entities {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `local_count`")]
        #[must_use]
        pub fn here(&self) -> usize {
            self.local_count()
        }
    }

    impl<T: Send + 'static, A: Actor<T>> EntitiesBuilder<T, A> {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `max_active`")]
        pub fn at_most(self, count: usize) -> Self {
            self.max_active(count)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `mailbox_capacity`")]
        pub fn queue(self, messages: usize) -> Self {
            self.mailbox_capacity(messages)
        }
    }

    impl EntityRef {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `location`")]
        #[must_use]
        pub fn home(&self) -> Option<Address> {
            self.location()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `wait_for_location`")]
        pub async fn when_home(&self) -> Option<Address> {
            self.wait_for_location().await
        }
    }
}

#[cfg(feature = "entities")]
mod persistence {
    use crate::node::Actor;
    use crate::service::entity::EntitiesBuilder;
    use crate::store::Store;

    impl<T: Send + 'static, A: Actor<T>> EntitiesBuilder<T, A> {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `persist_in`")]
        pub fn kept_in(self, store: &Store) -> Self {
            self.persist_in(store)
        }
    }
}

#[cfg(any(feature = "entities", feature = "store"))]
mod journal {
    use std::ops::RangeBounds;

    use crate::codec::RemoteMessage;
    use crate::node::NodeBuilder;
    use crate::service::journal::{Follower, FollowerBuilder, Journal, JournalError, ParkedRecord};
    use crate::store::{Retention, Store, StoreError};

    impl NodeBuilder {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `offset_store`")]
        pub fn positions(self, store: &Store) -> Self {
            self.offset_store(store)
        }
    }

    impl<M: RemoteMessage> Journal<M> {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `parked`")]
        pub async fn set_aside(&self) -> Result<Vec<ParkedRecord<M>>, JournalError> {
            self.parked().await
        }
    }

    impl<M> Journal<M> {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `retry`")]
        pub async fn try_again(
            &self,
            follower: &str,
            numbers: impl RangeBounds<u64>,
        ) -> Result<u64, StoreError> {
            self.retry(follower, numbers).await
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `set_retention`")]
        pub async fn keep(&self, retention: Retention) -> Result<(), StoreError> {
            self.set_retention(retention).await
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `remove_follower`")]
        pub async fn forget(&self, follower: &str) -> Result<bool, StoreError> {
            self.remove_follower(follower).await
        }
    }

    impl FollowerBuilder {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `max_attempts`")]
        pub fn tries(self, tries: u32) -> Self {
            self.max_attempts(tries)
        }
    }

    impl Follower {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `last_error`")]
        #[must_use]
        pub fn trouble(&self) -> Option<String> {
            self.last_error()
        }
    }
}
