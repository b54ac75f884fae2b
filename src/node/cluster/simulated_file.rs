//! The members file of a simulated host, which lives in memory so that runs stay deterministic.

use std::sync::Arc;

use parking_lot::Mutex;

use super::Cluster;
use super::members_file::{MembersRecord, Recorder};

/// A members file that outlives the nodes of one simulated host. Clones share the contents.
#[derive(Debug, Clone, Default)]
pub(crate) struct SimulatedFile(Arc<Mutex<Option<MembersRecord>>>);

impl SimulatedFile {
    pub(crate) fn read(&self) -> Option<MembersRecord> {
        self.0.lock().clone()
    }

    pub(crate) fn delete(&self) {
        self.0.lock().take();
    }

    /// Keeps the file up to date until the node stops.
    pub(crate) async fn run(self, cluster: Cluster) {
        let mut view = cluster.view();
        drop(cluster);
        let mut recorder = Recorder::default();
        let mut written = self.read();
        while view.changed().await.is_ok() {
            let record = recorder.next(&view.borrow_and_update(), written.as_ref());
            if record.is_some() {
                self.0.lock().clone_from(&record);
                written = record;
            }
        }
    }
}
