//! The opening of a node: what begins when it lets peers in.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::address::Endpoint;
use crate::event::{NodeEvent, cause};
use crate::node::clock::now;
use crate::node::cluster::Cluster;
use crate::node::cluster::gossiper::{Gossiper, GossiperParts};
use crate::node::cluster::members_file::{self, MembersFile};
use crate::node::cluster::seeker::{Seeker, SeekerParts};
use crate::node::core::Core;
use crate::node::link::accept;
use crate::node::observers::log_over;
use crate::transport::{Listener, Privacy};

/// What a node begins with when it opens.
pub(super) struct Opening {
    pub(super) listeners: Vec<Box<dyn Listener>>,
    /// None if a gossip sink has taken the place of the membership.
    pub(super) membership: Option<(GossiperParts, SeekerParts)>,
    pub(super) members_file: Option<MembersFile>,
}

impl Opening {
    /// Lets peers in, and joins the cluster of the node's seeds.
    pub(super) fn run(self, core: &Arc<Core>, cluster: &Cluster) {
        if let Some((mut gossiper, seeker)) = self.membership {
            gossiper.machine.handle_open(now());
            core.tasks.spawn(Seeker::new(Arc::clone(core), seeker).run());
            core.tasks.spawn(Gossiper::new(Arc::clone(core), gossiper).run());
        }
        if let Some(file) = self.members_file {
            core.tasks.spawn(members_file::run(Arc::clone(core), file, cluster.clone()));
        }
        let observed = Arc::clone(core);
        core.tasks.spawn(async move { observed.observers.follow().await });
        note_plain(core);
        let handshakes = accept::handshakes(core);
        for listener in self.listeners {
            core.tasks.spawn(accept::run(Arc::clone(core), Arc::clone(&handshakes), listener));
        }
        // Only networks that encrypt have certificates.
        if core.transports.values().any(|network| network.privacy() == Privacy::Encrypted) {
            // From here on the transports know whose certificates they have.
            drop(core.concerns());
            core.tasks.spawn(watch_certificates(Arc::clone(core)));
        }
    }
}

/// Says in the log where a node with encrypted endpoints lets others in who show no certificate.
fn note_plain(core: &Core) {
    let with = |privacy: Privacy| {
        let of = move |at: &&Endpoint| {
            core.transports.get(at.scheme()).is_some_and(|it| it.privacy() == privacy)
        };
        core.bound.iter().filter(of)
    };
    if with(Privacy::Encrypted).next().is_none() {
        return;
    }
    for endpoint in with(Privacy::Plaintext) {
        tracing::info!(%endpoint, "in the clear, without certificates: who reaches it may do what a member may");
    }
}

/// Reports what is wrong with the certificates of this node, and the same again each day.
async fn watch_certificates(core: Arc<Core>) {
    let mut told = Told::default();
    // Whoever subscribes to the events after the start is to hear of it too.
    tokio::time::sleep(Duration::from_secs(1)).await;
    loop {
        let was_wrong = !told.0.is_empty();
        for why in told.news(core.concerns(), now()) {
            core.observers.alarm(NodeEvent::Certificate { why });
        }
        if was_wrong && told.0.is_empty() {
            log_over("nothing is wrong with the certificates of this node any more");
        }
        tokio::time::sleep(BETWEEN_LOOKS).await;
    }
}

/// The causes that were reported, each with the time of that.
#[derive(Default)]
struct Told(HashMap<String, Instant>);

impl Told {
    /// Returns those that were not reported within the last day, and forgets what is mended.
    fn news(&mut self, mut concerns: Vec<String>, now: Instant) -> Vec<String> {
        let before = std::mem::take(&mut self.0);
        concerns.retain(|why| {
            // Without the present time, which some of them tell.
            let why = cause(why);
            let at = before.get(why).filter(|at| now < **at + DAY);
            self.0.insert(why.to_owned(), at.copied().unwrap_or(now));
            at.is_none()
        });
        concerns
    }
}

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// How long a changed certificate may be unnoticed.
const BETWEEN_LOOKS: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_that_has_expired_is_reported_once_a_day() {
        let (mut told, start) = (Told::default(), now());
        let mut is_told = |hour: u32| {
            let why = format!("it has expired, and was checked at 2026-12-01T{hour:02}:00:00Z");
            !told.news(vec![why], start + hour * Duration::from_secs(60 * 60)).is_empty()
        };
        assert_eq!([0, 1, 23, 24, 25].map(&mut is_told), [true, false, false, true, false]);
    }
}
