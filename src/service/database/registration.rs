//! A process's row in the directory, from its start until its links have closed.
//!
//! A process writes its row every 5 s, which also repairs a lost row. The leader deletes the rows
//! of non-members after ten minutes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};

#[cfg(feature = "postgres")]
use super::keys::KnownKeys;
use crate::deterministic::{fill_random, watch};
use crate::lease::{RENEW_INTERVAL, REQUEST_TIMEOUT, RETRY_INTERVAL};
use crate::membership::machine::Phase;
use crate::node::cluster::ClusterView;
use crate::node::{Node, NodeBuilder};
use crate::store::StoreError;
use crate::store::directory::{Directory, Entry};
#[cfg(feature = "postgres")]
use crate::transport::tls::{Tls, raw_keys::ProcessKey};

pub(super) struct Registration {
    directory: Arc<dyn Directory>,
    key: Vec<u8>,
    /// The keys of the peers, unless the node has a transport of its own.
    #[cfg(feature = "postgres")]
    known_keys: Option<Arc<KnownKeys>>,
}

impl Registration {
    /// Generates the key of this process. Unless the builder has a transport, adds one that
    /// authenticates with the keys in the directory.
    pub(super) fn new(
        builder: NodeBuilder,
        directory: Arc<dyn Directory>,
    ) -> io::Result<(NodeBuilder, Self)> {
        #[cfg(feature = "postgres")]
        if !builder.has_transport() {
            let key = ProcessKey::generate()?;
            let known = Arc::new(KnownKeys::new(Arc::clone(&directory), builder.system()));
            let registration =
                Self { directory, key: key.public.clone(), known_keys: Some(Arc::clone(&known)) };
            return Ok((builder.only_through(Tls::with_raw_keys(key, known)), registration));
        }
        // These bytes identify the row, but are not a public key and so admit nobody.
        let mut key = vec![0; 16];
        fill_random(&mut key)?;
        let registration = Self {
            directory,
            key,
            #[cfg(feature = "postgres")]
            known_keys: None,
        };
        Ok((builder, registration))
    }

    /// Inserts the row, and keeps it current until the node stops.
    pub(super) async fn start(self, node: &Node) -> Result<(), StoreError> {
        let core = Arc::clone(node.core());
        let view = node.cluster().view();
        let entry = Entry {
            key: self.key,
            system: core.address().system().to_owned(),
            address: core.address().to_string(),
            cluster: None,
            is_client: core.address().is_nowhere(),
            is_recent: true,
        };
        let directory = self.directory;
        directory.renew(entry.clone()).await?;
        #[cfg(feature = "postgres")]
        if let Some(keys) = self.known_keys {
            keys.start(node, entry.clone());
        }
        let final_write = core.tasks.final_writes.token();
        let drivers = core.tasks.drivers.clone();
        core.tasks.spawn(async move {
            tokio::select! { biased;
                () = drivers.wait() => {}
                () = keep_renewing(&*directory, entry.clone(), view) => {}
            }
            // The members delete a row that stays behind.
            drop(directory.remove(entry.key).await);
            drop(final_write);
        });
        Ok(())
    }
}

/// Renews the row periodically and whenever the node enters or leaves a cluster. As the leader,
/// also deletes the rows of dead processes.
async fn keep_renewing(
    directory: &dyn Directory,
    mut entry: Entry,
    mut view: watch::Receiver<ClusterView>,
) {
    let mut renew_at = Instant::now() + RENEW_INTERVAL;
    let mut clean_up_at = Instant::now();
    loop {
        tokio::select! { biased;
            () = sleep_until(renew_at) => {}
            true = has_other_cluster(&mut view, entry.cluster.as_deref()) => {}
        }
        let started_at = Instant::now();
        entry.cluster = cluster_of(&view.borrow());
        // The store and the cluster's lease report an outage.
        let result = timeout(REQUEST_TIMEOUT, directory.renew(entry.clone())).await;
        let is_renewed = matches!(result, Ok(Ok(())));
        renew_at = started_at + if is_renewed { RENEW_INTERVAL } else { RETRY_INTERVAL };
        if !is_renewed {
            // After a long outage, the rows of running processes are stale too.
            clean_up_at = Instant::now() + 2 * CLEANUP_INTERVAL;
        }
        let state = view.borrow().state.clone();
        if is_renewed && state.leader() == Some(state.own()) && clean_up_at <= started_at {
            clean_up_at = started_at + CLEANUP_INTERVAL;
            let members = state.members().iter().map(|member| member.node().address().to_string());
            let cleanup = directory.remove_stale(&entry.system, members.collect());
            drop(timeout(REQUEST_TIMEOUT, cleanup).await);
        }
    }
}

/// Waits until the node's cluster differs from `current`. Returns `false` if it never will.
async fn has_other_cluster(view: &mut watch::Receiver<ClusterView>, current: Option<&str>) -> bool {
    view.wait_for(|view| cluster_of(view).as_deref() != current).await.is_ok()
}

fn cluster_of(view: &ClusterView) -> Option<String> {
    let is_member = matches!(view.phase, Phase::Member | Phase::Exiting);
    view.state.cluster().filter(|_| is_member).map(|cluster| cluster.to_string())
}

const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);
