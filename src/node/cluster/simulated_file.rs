//! The members file of a simulated host, which lives in memory so that runs stay deterministic.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::Cluster;
use super::members_file::{MembersRecord, Recorder};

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
    pub(crate) async fn run(self, cluster: Cluster) {
        let mut view = cluster.view();
        let mut recorder = Recorder::new(&cluster);
        let failover = Arc::clone(cluster.failover());
        drop(cluster);
        let mut written = self.read();
        while recorder.wait_for_change(&mut view).await {
            let (record, voters) = recorder.next(&view.borrow_and_update(), written.as_ref());
            if record.is_some() {
                let delay = self.0.lock().write_delay;
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                self.0.lock().record.clone_from(&record);
                written = record;
            }
            failover.set_recorded(voters);
        }
    }
}
