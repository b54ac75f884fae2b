//! Store fixtures: in-memory stores, and PostgreSQL databases on a server shared by all tests of
//! the process.
#![allow(dead_code, reason = "each test binary uses only part of this file")]

#[cfg(all(feature = "postgres", unix))]
use std::sync::OnceLock;

use tellwire::Store;
#[cfg(all(feature = "postgres", unix))]
use tellwire::testkit::Postgres;

/// Runs a test with an in-memory store and, if available, with a PostgreSQL store.
pub(crate) async fn on_each_store<F: AsyncFn(Store)>(test: F) {
    test(Store::in_memory()).await;
    #[cfg(all(feature = "postgres", unix))]
    if let Some(url) = database() {
        test(Store::connect(&url).await.unwrap()).await;
    }
}

/// Returns the shared server, or `None` if PostgreSQL is not installed. The server stops when the
/// process exits.
#[cfg(all(feature = "postgres", unix))]
pub(crate) fn server() -> Option<&'static Postgres> {
    static SERVER: OnceLock<Option<Postgres>> = OnceLock::new();
    SERVER.get_or_init(|| Postgres::start().unwrap()).as_ref()
}

/// Creates a database and returns its URL, or `None` if PostgreSQL is not installed.
#[cfg(all(feature = "postgres", unix))]
pub(crate) fn database() -> Option<String> {
    Some(server()?.database().unwrap())
}
