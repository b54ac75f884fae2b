//! A small service: idempotent asks, requests and tasks, and access to its stored states.

/// Runs an `async fn(Site)` on each of the listed stores.
macro_rules! on_stores {
    ($test:ident: $($store:ident),+) => {
        mod $test {
            $(on_stores!(@$store $test);)+
        }
    };
    (@simulated $test:ident) => {
        #[tokio::test(start_paused = true)]
        async fn simulated() {
            super::$test(super::Site::simulated()).await;
        }
    };
    (@file $test:ident) => {
        #[tokio::test]
        async fn file() {
            super::$test(super::Site::Real(crate::fixtures::Backend::file())).await;
        }
    };
    (@postgres $test:ident) => {
        #[tokio::test]
        async fn postgres() {
            let Some(backend) = crate::fixtures::Backend::database() else { return };
            super::$test(super::Site::Real(backend)).await;
        }
    };
}

mod account;
mod ask_once;
mod bank;
mod copy;
mod edits;
mod erasure;
mod expiry;
mod fingerprints;
mod formats;
mod forwarded;
mod index_changes;
mod indexes;
mod large_states;
mod reads;
mod requests;
mod stale_indexes;
mod tasks;
mod verify;
mod versions;
