//! Stores and nodes for the tests.
#![expect(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::time::Duration;

use tellwire::Node;
use tellwire::Store;
use tellwire::diagnostic::{Code, Diagnostic};
use tellwire::settings::Preset;
use tellwire::testkit::Postgres;
use tellwire::transport::InProcessNetwork;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

/// The timeout of everything that is expected to happen.
pub(crate) const WAIT: Duration = Duration::from_secs(60);

/// The place where a real store lives.
pub(crate) enum Backend {
    File(TempDir),
    Database { server: Box<Postgres>, url: String },
}

impl Backend {
    /// Returns a file, and a database unless PostgreSQL is not installed.
    pub(crate) fn all() -> Vec<Self> {
        [Self::file()].into_iter().chain(Self::database()).collect()
    }

    pub(crate) fn file() -> Self {
        Self::File(tempfile::tempdir().unwrap())
    }

    pub(crate) fn database() -> Option<Self> {
        let server = Box::new(Postgres::start().unwrap()?);
        let url = server.database().unwrap();
        Some(Self::Database { server, url })
    }

    /// Opens the store. For a file, waits until an earlier node has closed it.
    pub(crate) async fn open(&self) -> Store {
        match self {
            Self::File(folder) => {
                eventually(async || Store::open(folder.path().join("store")).ok()).await
            }
            Self::Database { url, .. } => Store::connect(url).await.unwrap(),
        }
    }

    /// Runs a query, and returns its output. Returns `None` for a file.
    pub(crate) fn sql(&self, sql: &str) -> Option<String> {
        let Self::Database { server, url } = self else { return None };
        Some(server.run(url, sql).unwrap().trim().to_owned())
    }
}

/// Starts a cluster of one node.
pub(crate) async fn single_node() -> Node {
    let builder = Node::builder("Test").preset(Preset::Local).transport(InProcessNetwork::new());
    let node = builder.listen("mem://node:1").start().await.unwrap();
    node.cluster().join([node.address()]).await.unwrap();
    node.cluster().when_up().await.unwrap();
    node
}

/// Repeats `check` until it returns a value.
pub(crate) async fn eventually<T>(mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT;
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(Instant::now() < deadline, "the condition did not hold within {WAIT:?}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Returns the node's diagnostic with this code, if any.
pub(crate) async fn problem(node: &Node, code: Code) -> Option<Diagnostic> {
    let explanation = node.cluster().explain().await.unwrap();
    explanation.diagnostics().into_iter().find(|problem| problem.code == code)
}
