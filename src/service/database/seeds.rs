//! The running nodes of the directory, as seeds.
//!
//! The seeds are up to 64 nodes that have written their rows within 15 s by the server's clock,
//! members first.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use parking_lot::Mutex;

use crate::address::Address;
use crate::node::NodeBuilder;
use crate::node::cluster::directory_status::DirectoryStatus;
use crate::seeds::{Seeds, SeedsError};
use crate::store::directory::{Directory, Filter};

pub(super) struct DirectorySeeds {
    directory: Arc<dyn Directory>,
    status: Arc<DirectoryStatus>,
    system: String,
    schemes: Arc<OnceLock<Vec<&'static str>>>,
    /// The latest result, for a client. A member keeps its seeds by itself.
    remembered: Option<Mutex<Vec<String>>>,
}

impl DirectorySeeds {
    pub(super) fn new(
        builder: &NodeBuilder,
        directory: Arc<dyn Directory>,
        status: Arc<DirectoryStatus>,
    ) -> Self {
        let system = builder.system().to_owned();
        let remembered = builder.is_client().then(Mutex::default);
        Self { directory, status, system, schemes: Arc::default(), remembered }
    }

    /// Returns the place for the schemes that the node can dial, which are known once it is bound.
    pub(super) fn schemes(&self) -> Arc<OnceLock<Vec<&'static str>>> {
        Arc::clone(&self.schemes)
    }
}

#[async_trait]
impl Seeds for DirectorySeeds {
    async fn find(&self) -> Result<Vec<String>, SeedsError> {
        let entries = match self.directory.select(&self.system, Filter::Running).await {
            Ok(entries) => entries,
            Err(error) => {
                let remembered = self.remembered.as_ref().map(|seeds| seeds.lock().clone());
                let remembered = remembered.filter(|seeds| !seeds.is_empty());
                return remembered.ok_or_else(|| SeedsError::new(error.to_string()));
            }
        };
        // One unusable row must not hide the other seeds.
        let mut members = Vec::new();
        let mut seeds = Vec::new();
        for entry in entries {
            let Ok(address) = entry.address.parse::<Address>() else { continue };
            let can_dial = self.schemes.get().is_none_or(|all| all.contains(&address.scheme()));
            if can_dial && address.system() == self.system {
                seeds.push(entry.address);
            }
            members.extend(entry.cluster.map(|_| address));
        }
        self.status.record_members(members);
        if let Some(remembered) = self.remembered.as_ref().filter(|_| !seeds.is_empty()) {
            remembered.lock().clone_from(&seeds);
        }
        Ok(seeds)
    }

    fn describe(&self) -> String {
        format!("the running nodes of the system `{}` in the database", self.system)
    }
}

debug_by!(DirectorySeeds, |seeds| system: seeds.system);
