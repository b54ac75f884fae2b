//! The former names of renamed methods, which keep released programs compiling.
//!
//! The former name of a type or module is declared next to the current name.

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
    use crate::service::entity::EntityRef;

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

#[cfg(all(feature = "entities", feature = "store"))]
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

#[cfg(feature = "store")]
mod journal {
    use std::ops::RangeBounds;

    use crate::codec::RemoteMessage;
    use crate::service::journal::{Follow, Follower, Journal, JournalError, ParkedRecord};
    use crate::store::StoreError;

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
    }

    impl Follow {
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
