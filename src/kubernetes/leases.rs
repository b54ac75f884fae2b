//! A lease backend on `Lease` objects. Each change is a compare-and-swap on the object's version.
//!
//! Expiry is measured by the `Date` header of the server's responses. A pod cannot wait out a lease
//! on its own clock instead, because the lease that breaks a tie lasts 30 days.
//!
//! The fencing token is an annotation, and is at least the server's time in milliseconds, so tokens
//! keep growing after an object is deleted.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::client::{Client, Page, Reply, Request};
use super::error::{RequestError, Resource, Verb};
use super::lease_object::{LABEL, LeaseObject, object_name, whole_seconds};
use crate::lease::{ErrorKind, Lease, LeaseError, Taken};

#[derive(Debug)]
pub(super) struct Leases {
    client: Arc<Client>,
    /// The leases of other holders that this process has tried to take, by object name. A failed
    /// or cancelled attempt removes its entry.
    observed: Mutex<HashMap<String, Observation>>,
    last_cleanup: Mutex<Option<Instant>>,
}

/// A version of an object, and the time since which this process has seen that version.
#[derive(Debug)]
struct Observation {
    version: String,
    since: Instant,
}

#[async_trait]
impl Lease for Leases {
    fn id(&self) -> Option<String> {
        Some(format!("kubernetes/{}", self.client.namespace))
    }

    /// Returns the UID of an object that the first node creates, and that no node deletes.
    async fn instance_id(&self) -> Result<Option<String>, LeaseError> {
        let mut identity = self.read(IDENTITY).await?.body;
        if identity.metadata.resource_version.is_empty() {
            identity.exempt_from_cleanup();
            // Another node may create the object first, which is just as good.
            self.write(&identity).await?;
            identity = self.read(IDENTITY).await?.body;
        }
        Ok(identity.uid().map(str::to_owned))
    }

    async fn take(&self, name: &str, holder: &str, time: Duration) -> Result<Taken, LeaseError> {
        if holder.is_empty() {
            return Err(LeaseError::new("the holder of a lease must have a name"));
        }
        let name = object_name(name);
        let duration = whole_seconds(time);
        let mut observed = self.observed.lock().remove(&name);
        let mut needed_until = None;
        for _ in 0..MAX_ATTEMPTS {
            let Reply { body: mut lease, date } = self.read(&name).await?;
            let needed_until = *needed_until.get_or_insert(date + duration);
            match lease.holder() {
                // All members renew the cluster's lease as the same holder, and one write suffices.
                Some(current) if current == holder && lease.end() >= needed_until => {
                    return Ok(Taken::Yours { number: lease.token() });
                }
                Some(current) if current != holder => {
                    let observation = Observation::of(&lease, observed.take());
                    if !may_take_over(&lease, date, &observation) {
                        self.remember(name, observation);
                        return Ok(Taken::Others { holder: current.to_owned() });
                    }
                }
                _ => {}
            }
            lease.grant(holder, date, duration);
            if self.write(&lease).await? {
                return Ok(Taken::Yours { number: lease.token() });
            }
        }
        Err(contended())
    }

    async fn give_back(&self, name: &str, holder: &str) -> Result<(), LeaseError> {
        let name = object_name(name);
        for _ in 0..MAX_ATTEMPTS {
            let Reply { body: mut lease, date } = self.read(&name).await?;
            let is_holder = lease.holder() == Some(holder);
            lease.release(date);
            if !is_holder || self.write(&lease).await? {
                self.clean_up_if_due().await;
                return Ok(());
            }
        }
        Err(contended())
    }
}

impl Leases {
    pub(super) fn new(client: Arc<Client>) -> Self {
        Self { client, observed: Mutex::default(), last_cleanup: Mutex::default() }
    }

    /// Returns the object, or a new one if the server has none.
    async fn read(&self, name: &str) -> Result<Reply<LeaseObject>, RequestError> {
        self.client.send(Request::new(Verb::Get, LEASES).named(name)).await.or_else(|error| {
            Ok(Reply { body: LeaseObject::new(name), date: error.missing_at().ok_or(error)? })
        })
    }

    /// Stores the object. Returns `false` if another client has changed it since it was read.
    async fn write(&self, lease: &LeaseObject) -> Result<bool, RequestError> {
        let request = if lease.metadata.resource_version.is_empty() {
            Request::new(Verb::Create, LEASES)
        } else {
            Request::new(Verb::Update, LEASES).named(&lease.metadata.name)
        };
        unless_conflict(self.client.send(request.body(&json!(lease))).await)
    }

    fn remember(&self, name: String, observation: Observation) {
        let mut observed = self.observed.lock();
        if observed.len() >= MAX_OBSERVATIONS {
            observed.clear();
        }
        observed.insert(name, observation);
    }

    /// Deletes unused objects, at most once an hour. Every node releases a lease when it starts.
    async fn clean_up_if_due(&self) {
        {
            let mut last_cleanup = self.last_cleanup.lock();
            if last_cleanup.is_some_and(|at| at.elapsed() < CLEANUP_INTERVAL) {
                return;
            }
            *last_cleanup = Some(Instant::now());
        }
        if let Ok(Err(error)) = timeout(CLEANUP_TIMEOUT, self.clean_up()).await {
            tracing::warn!(%error, "failed to delete unused Kubernetes leases");
        }
    }

    async fn clean_up(&self) -> Result<(), RequestError> {
        let mut next = String::new();
        loop {
            let list = Request::new(Verb::List, LEASES).query("labelSelector", LABEL);
            let list = list.query("limit", "500").query("continue", &next);
            let Reply { body: page, date } = self.client.send::<Page<LeaseObject>>(list).await?;
            let is_unused = |lease: &&LeaseObject| date.saturating_sub(lease.end()) >= UNUSED_FOR;
            for LeaseObject { metadata, .. } in page.items.iter().filter(is_unused) {
                let options =
                    json!({ "preconditions": { "resourceVersion": metadata.resource_version } });
                let delete = Request::new(Verb::Delete, LEASES).named(&metadata.name);
                unless_conflict(self.client.send(delete.body(&options)).await)?;
            }
            next = page.metadata.next;
            if next.is_empty() {
                return Ok(());
            }
        }
    }
}

impl Observation {
    /// Continues the previous observation if the object is unchanged.
    fn of(lease: &LeaseObject, previous: Option<Self>) -> Self {
        let version = &lease.metadata.resource_version;
        previous
            .filter(|previous| previous.version == *version)
            .unwrap_or_else(|| Self { version: version.clone(), since: Instant::now() })
    }
}

/// Returns whether another holder's lease may be taken at the server's time `now`.
///
/// An outage of the API server lets every short lease expire. Its holder then gets time to renew
/// the lease first, because a node that took the cluster's lease would form a second cluster.
fn may_take_over(lease: &LeaseObject, now: u64, observation: &Observation) -> bool {
    let is_renewed_regularly = lease.duration() <= MAX_RENEWED_DURATION;
    now >= lease.end().saturating_add(CLOCK_SLACK)
        && (!is_renewed_regularly || observation.since.elapsed() >= RENEWAL_GRACE)
}

fn unless_conflict(result: Result<Reply<IgnoredAny>, RequestError>) -> Result<bool, RequestError> {
    match result {
        Err(error) if error.is_conflict() => Ok(false),
        result => result.map(|_| true),
    }
}

fn contended() -> LeaseError {
    let reason = "cannot update the Kubernetes lease, because other nodes keep changing it";
    LeaseError::with_kind(ErrorKind::Transient, reason)
}

const LEASES: Resource = Resource { group: "coordination.k8s.io", name: "leases" };
/// The name of the object that identifies the namespace among those of other Kubernetes clusters.
const IDENTITY: &str = "tellwire-identity";
const MAX_ATTEMPTS: usize = 16;
/// Covers the resolution of `Date`, and a second of skew between API servers; in seconds.
const CLOCK_SLACK: u64 = 2;
/// The longest duration of a lease whose holder is assumed to renew it regularly, in seconds.
const MAX_RENEWED_DURATION: u64 = 60;
/// A second more than the interval at which nodes renew their leases.
const RENEWAL_GRACE: Duration = Duration::from_secs(6);
const MAX_OBSERVATIONS: usize = 65_536;
/// How long an object must have been free before it is deleted, in seconds.
const UNUSED_FOR: u64 = 24 * 60 * 60;
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// The time after which a cleanup leaves the remaining objects to the next cleanup.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);
