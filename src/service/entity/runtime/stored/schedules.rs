//! Declared schedules: those of this host, and what is known about those of the other hosts.
//!
//! A declared schedule is a reminder with the empty name, which its host writes whenever the key's
//! shard opens, before delivering anything. A host deletes a due schedule only if no host declares
//! it. A host that has not answered counts as declaring everything.

use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::address::UniqueAddress;
use crate::codec::{Bincode, RemoteMessage};
use crate::deterministic::HashMap;
use crate::hash::fnv1a;
use crate::service::entity::storage::declared::Declared;

/// The schedules that the hosts of a kind declare.
pub(crate) struct Schedules {
    /// The declarations of this host, by key.
    pub(crate) local: HashMap<Arc<str>, Declared>,
    /// The answers of the other hosts.
    pub(crate) others: Mutex<HashMap<UniqueAddress, ScheduleList>>,
}

/// The hashes of the key and of the recurrence of each schedule, in ascending order.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScheduleList(pub(crate) Vec<(u64, u64)>);

impl RemoteMessage for ScheduleList {
    const MANIFEST: &'static str = "tellwire.v1.ScheduleList";
    type Codec = Bincode;
}

impl Schedules {
    pub(crate) fn new(local: HashMap<Arc<str>, Declared>) -> Self {
        Self { local, others: Mutex::default() }
    }

    /// Returns whether this host or any of the other `hosts` may declare a schedule for `key`.
    pub(crate) fn is_declared(&self, key: &str, hosts: &[UniqueAddress]) -> bool {
        let others = self.others.lock();
        self.local.contains_key(key)
            || hosts.iter().any(|host| others.get(host).is_none_or(|list| list.contains(key)))
    }

    pub(crate) fn list(&self) -> ScheduleList {
        let entries = self.local.iter().map(|(key, declared)| entry(key, declared.recurrence()));
        let mut entries = Vec::from_iter(entries);
        entries.sort_unstable();
        ScheduleList(entries)
    }
}

impl ScheduleList {
    pub(crate) fn contains(&self, key: &str) -> bool {
        self.0.binary_search_by_key(&fnv1a(key.bytes()), |(key, _)| *key).is_ok()
    }
}

/// Returns the entry of a schedule in a [`ScheduleList`].
pub(crate) fn entry(key: &str, recurrence: Option<String>) -> (u64, u64) {
    (fnv1a(key.bytes()), fnv1a(recurrence.unwrap_or_default().bytes()))
}
