//! The seeds of a client, which it uses to find groups and entities without joining the cluster.

use std::sync::Arc;

use crate::address::Address;
use crate::node::cluster::seeds::SeedError;
use crate::node::cluster::seeds_file::SeedsFile;
use crate::node::cluster::seeds_source::SeedsSource;
use crate::node::core::Core;

/// All sources of a client's seeds.
#[derive(Debug)]
pub(crate) struct ClientSeeds {
    pub(crate) given: Vec<Address>,
    pub(crate) file: Option<SeedsFile>,
    pub(crate) source: Option<SeedsSource>,
}

impl ClientSeeds {
    /// Returns the current seeds. A source that fails is logged, and contributes no seeds.
    pub(crate) async fn current(&self, core: &Arc<Core>) -> Vec<Address> {
        let mut seeds = self.given.clone();
        let mut add = |found: Result<Vec<Address>, SeedError>| match found {
            Ok(found) => seeds.extend(found),
            Err(error) => {
                if let Some(held_back) = core.log.admit_once(error.to_string()) {
                    tracing::warn!(%error, held_back, "client failed to look up its seeds");
                }
            }
        };
        if let Some(file) = self.file.clone() {
            if let Some(found) = core.tasks.run_blocking(move || file.read()).await {
                add(found);
            }
        }
        if let Some(source) = self.source.clone() {
            add(source.look_up().await);
        }
        seeds
    }
}
