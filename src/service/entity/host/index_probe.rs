//! The question whether the other hosts agree that a stale index can be rebuilt.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::index_audit::Verdict;
use super::service::KindRegistry;
use super::states::States;
use crate::address::UniqueAddress;
use crate::codec::{Bincode, RemoteMessage};
use crate::node::cluster::Cluster;
use crate::node::core::Core;
use crate::node::mailbox::route::Acceptor;
use crate::node::{RemoteRef, hooks};
use crate::service::entity::pdu::Payload;

/// Asks a host for its [`IndexConsent`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IndexProbe {
    pub(super) kind: String,
    pub(super) index: String,
    pub(super) witness: Option<Witness>,
}

/// A state whose stored entries differ from `values`, which a host has computed for it.
///
/// The state travels whole, because a turn may repair the stored state at any time.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Witness {
    pub(super) key: String,
    pub(super) state: Payload,
    pub(super) values: Vec<String>,
}

/// Whether a host computes the same values for the witness. Without a witness, whether the host has
/// compared the index and found no mismatch. A host that lacks the index always consents.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IndexConsent(bool);

impl RemoteMessage for IndexProbe {
    const MANIFEST: &'static str = "tellwire.v1.IndexProbe";
    type Codec = Bincode;
}

impl RemoteMessage for IndexConsent {
    const MANIFEST: &'static str = "tellwire.v1.IndexConsent";
    type Codec = Bincode;
}

/// Starts the service that answers [`IndexProbe`].
pub(crate) fn start(core: &Arc<Core>, _: &Cluster) -> Option<Box<dyn Acceptor>> {
    let kinds: Arc<KindRegistry> = core.slots.get()?;
    hooks::service_acceptor(&kinds, |kinds, probe: IndexProbe, _, asker| {
        let host = kinds.core.upgrade().zip(kinds.known_kind(&probe.kind));
        let Some(((core, kind), asker)) = host.zip(asker) else { return };
        let states = kind.runtime().and_then(|runtime| States::new(&core, &kind, &runtime));
        let Some((states, verdicts)) = states.zip(kind.index_verdicts()) else { return };
        let Ok(permit) = Arc::clone(&verdicts.probes).try_acquire_owned() else { return };
        core.tasks.spawn(async move {
            let verdict = verdicts.get(&probe.index);
            asker.reply_from_service(&IndexConsent(probe.evaluate(&states, verdict).await));
            drop(permit);
        });
    })
}

impl IndexProbe {
    /// Returns whether all these hosts consent. A host that does not answer may have any function.
    pub(super) async fn is_unanimous(&self, core: &Arc<Core>, hosts: &[UniqueAddress]) -> bool {
        for host in hosts.iter().filter(|host| host.address() != core.address()) {
            let Some(service) = RemoteRef::to_service(core, PATH, host.address()) else {
                return false;
            };
            if !matches!(service.ask(self, TIMEOUT).await, Ok(IndexConsent(true))) {
                return false;
            }
        }
        true
    }

    async fn evaluate(self, states: &States, verdict: Verdict) -> bool {
        let mut declared = states.runtime.factory.indexes.iter();
        let Some(index) = declared.find(|index| *index.name == *self.index) else { return true };
        match self.witness {
            Some(Witness { state, values, .. }) => {
                states.values_of(index, vec![state.into()]).await == [Ok(values)]
            }
            None => matches!(verdict, Verdict::Current | Verdict::Marked),
        }
    }
}

/// The path of the service that answers [`IndexProbe`].
pub(crate) const PATH: &str = "/system/entity-indexes";
const TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wire_format_is_stable() {
        let state = Payload::from(("f".to_owned(), vec![7]));
        let witness = Some(Witness { key: "a".to_owned(), state, values: vec!["v".to_owned()] });
        let probe = IndexProbe { kind: "k".to_owned(), index: "i".to_owned(), witness };
        let mut bytes = Vec::new();
        crate::codec::encode(&probe, &mut bytes).unwrap();
        crate::codec::encode(&IndexConsent(true), &mut bytes).unwrap();
        assert_eq!(bytes, b"\x01k\x01i\x01\x01a\x01f\x01\x07\x01\x01v\x01");
    }
}
