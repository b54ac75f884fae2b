//! The members file of a simulated host, which lives in memory so that runs stay deterministic.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::Cluster;
use super::members_file::{MembersRecord, keep_current};
use crate::node::core::Core;

/// A members file that outlives the nodes of one simulated host. Clones share the contents.
#[derive(Debug, Clone, Default)]
pub(crate) struct SimulatedFile(Arc<Mutex<Disk>>);

#[derive(Debug, Default)]
struct Disk {
    record: Option<MembersRecord>,
    write_delay: Duration,
}

impl SimulatedFile {
    pub(crate) fn read(&self) -> Option<MembersRecord> {
        self.0.lock().record.clone()
    }

    pub(crate) fn delete(&self) {
        self.0.lock().record.take();
    }

    pub(crate) fn set_write_delay(&self, delay: Duration) {
        self.0.lock().write_delay = delay;
    }

    /// Keeps the file up to date until the node stops.
    pub(crate) async fn run(self, core: Arc<Core>, cluster: Cluster) {
        let write = |record| self.write(record);
        keep_current(&core, cluster, "simulated file", self.read(), write).await;
    }

    async fn write(&self, record: MembersRecord) -> io::Result<()> {
        let delay = self.0.lock().write_delay;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        self.0.lock().record = Some(record);
        Ok(())
    }
}
