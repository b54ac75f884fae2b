//! The record of a named data centre in the lease backend.
//!
//! A data centre keeps running when it is cut off, so a cluster with several has no successor. A
//! restarted node has forgotten whether its cluster had others. The members therefore store the
//! answer as the holder of the lease `centre/SYSTEM`, which never expires.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{ClusterCommand, ClusterView};
use crate::deterministic::watch;
use crate::lease::{Holder, LeaseClient, LeaseError, RETRY_INTERVAL, Taken};
use crate::membership::machine::Phase;
use crate::membership::profile::Profile;
use crate::node::core::Core;

/// Writes the record while this node is a member, and reads it while the node looks for a cluster.
pub(crate) async fn run(
    core: Arc<Core>,
    client: LeaseClient,
    profile: Arc<Profile>,
    mut view: watch::Receiver<ClusterView>,
    commands: mpsc::Sender<ClusterCommand>,
) {
    let record = Record { client, name: format!("centre/{}", core.address().system()) };
    let mut written = None;
    loop {
        let (phase, wanted) = {
            let view = view.borrow_and_update();
            (view.phase, wanted_record(&view))
        };
        if phase == Phase::Joining && is_named(&profile) {
            written = None;
            if let Ok(found) = record.read().await {
                let is_sole = found.as_deref() == Some(profile.data_centre().as_str());
                drop(commands.send(ClusterCommand::SoleCentre(is_sole)).await);
            }
            sleep(RETRY_INTERVAL).await;
        } else if let Some(wanted) = wanted.filter(|wanted| Some(wanted) != written.as_ref()) {
            if record.write(&wanted).await == Ok(true) {
                written = Some(wanted);
            } else {
                sleep(RETRY_INTERVAL).await;
            }
        } else if view.changed().await.is_err() {
            return;
        }
    }
}

struct Record {
    client: LeaseClient,
    name: String,
}

impl Record {
    async fn read(&self) -> Result<Option<String>, LeaseError> {
        let reader = self.holder(READER);
        match reader.acquire_for(RETRY_INTERVAL).await? {
            Taken::Others { holder } => Ok(Some(holder)),
            Taken::Yours { .. } => reader.release().await.map(|()| None),
        }
    }

    /// Returns whether the record has the value. Otherwise, clears it for the next attempt.
    async fn write(&self, value: &str) -> Result<bool, LeaseError> {
        match self.holder(value).acquire_for(CENTURY).await? {
            Taken::Yours { .. } => Ok(true),
            Taken::Others { holder } => self.holder(&holder).release().await.map(|()| false),
        }
    }

    fn holder(&self, value: &str) -> Holder {
        Holder::shared(&self.client, &self.name, value)
    }
}

/// Returns the value that describes this member's cluster, unless no data centre has a name.
fn wanted_record(view: &ClusterView) -> Option<String> {
    let mut profiles = view.state.members().iter().map(|member| member.profile());
    let named = profiles.clone().find(|profile| is_named(profile))?.data_centre();
    let may_heal =
        profiles.all(|other| other.data_centre() == named && other.supports_succession());
    let value = if may_heal { named.as_str() } else { NO_SUCCESSOR };
    (view.phase == Phase::Member).then(|| value.to_owned())
}

fn is_named(profile: &Profile) -> bool {
    profile.data_centre() != Profile::default().data_centre()
}

// The name of a data centre cannot contain a space.
const NO_SUCCESSOR: &str = "no successor";
const READER: &str = "no record";
const CENTURY: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
