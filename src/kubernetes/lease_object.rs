//! The representation of a lease as a `coordination.k8s.io/v1` object. All times are the API
//! server's, in seconds since 1970.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};
use x509_cert::der::DateTime;

/// A `Lease` object. Fields that other tools have added to the metadata are preserved.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct LeaseObject {
    pub(super) metadata: Metadata,
    #[serde(default)]
    spec: Spec,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Metadata {
    pub(super) name: String,
    /// Empty if the object does not exist yet. An update succeeds only for the current version.
    #[serde(default)]
    pub(super) resource_version: String,
    #[serde(default)]
    labels: Map<String, Value>,
    #[serde(default)]
    annotations: Map<String, Value>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    holder_identity: Option<String>,
    lease_duration_seconds: Option<u64>,
    renew_time: Option<String>,
}

impl LeaseObject {
    /// Creates a free lease that the server does not have yet.
    pub(super) fn new(name: &str) -> Self {
        let mut lease = Self::default();
        name.clone_into(&mut lease.metadata.name);
        lease.metadata.labels.insert(LABEL.to_owned(), "true".into());
        lease
    }

    /// Removes the label by which nodes find unused objects.
    pub(super) fn exempt_from_cleanup(&mut self) {
        self.metadata.labels.remove(LABEL);
    }

    /// Returns the identifier that the server has given to the object.
    pub(super) fn uid(&self) -> Option<&str> {
        self.metadata.others.get("uid")?.as_str()
    }

    pub(super) fn holder(&self) -> Option<&str> {
        self.spec.holder_identity.as_deref().filter(|holder| !holder.is_empty())
    }

    /// Returns the fencing token of the latest holder.
    pub(super) fn token(&self) -> u64 {
        let token = self.metadata.annotations.get(TOKEN_ANNOTATION).and_then(Value::as_str);
        token.and_then(|token| token.parse().ok()).unwrap_or_default()
    }

    /// Returns the duration of the latest grant, in seconds.
    pub(super) fn duration(&self) -> u64 {
        self.spec.lease_duration_seconds.unwrap_or_default()
    }

    /// Returns the time at which the lease expires, or was released.
    pub(super) fn end(&self) -> u64 {
        let renewed = self.spec.renew_time.as_deref().and_then(parse_time).unwrap_or_default();
        renewed.saturating_add(self.duration())
    }

    /// Grants or extends the lease from `now`.
    pub(super) fn grant(&mut self, holder: &str, now: u64, duration: u64) {
        if self.holder() != Some(holder) {
            // The time keeps the tokens growing after an unused object has been deleted.
            let token = self.token().saturating_add(1).max(now.saturating_mul(1_000));
            self.metadata.annotations.insert(TOKEN_ANNOTATION.to_owned(), token.to_string().into());
        }
        self.spec = Spec {
            holder_identity: Some(holder.to_owned()),
            lease_duration_seconds: Some(duration),
            renew_time: format_time(now),
        };
    }

    pub(super) fn release(&mut self, now: u64) {
        self.spec = Spec { renew_time: format_time(now), ..Spec::default() };
    }
}

/// Returns the name of the object for a lease: a readable prefix, and a hash that makes it unique.
pub(super) fn object_name(lease: &str) -> String {
    let readable = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let prefix: String = lease.chars().take(40).map(readable).collect();
    let hash = hex::encode(&Sha256::digest(lease)[..16]);
    format!("tellwire-{prefix}-{hash}")
}

/// Rounds a duration up to the whole seconds that an object can hold.
pub(super) fn whole_seconds(duration: Duration) -> u64 {
    let seconds = duration.as_secs().saturating_add((duration.subsec_nanos() > 0).into());
    seconds.clamp(1, i32::MAX.unsigned_abs().into())
}

/// Formats a time as a `MicroTime`, such as `2026-01-31T12:00:00.000000Z`.
fn format_time(seconds: u64) -> Option<String> {
    let time = DateTime::from_unix_duration(Duration::from_secs(seconds)).ok()?;
    Some(time.to_string().replace('Z', ".000000Z"))
}

fn parse_time(text: &str) -> Option<u64> {
    let time: DateTime = format!("{}Z", text.get(..19)?).parse().ok()?;
    Some(time.unix_duration().as_secs())
}

/// The label of the objects that tellwire creates, and may delete.
pub(super) const LABEL: &str = "tellwire-lease";
const TOKEN_ANNOTATION: &str = "tellwire-fencing-token";

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of different versions must use the same object in the same way.
    #[test]
    fn object_format_is_stable() {
        let mut lease = LeaseObject::new(&object_name("cluster/Shop"));
        lease.grant("ada", 1_800_000_000, 15);
        let expected = serde_json::json!({
            "metadata": {
                "name": "tellwire-cluster-shop-dfebc3ba378794e6ee9096bd4ed7e44b",
                "resourceVersion": "",
                "labels": { "tellwire-lease": "true" },
                "annotations": { "tellwire-fencing-token": "1800000000000" },
            },
            "spec": {
                "holderIdentity": "ada",
                "leaseDurationSeconds": 15,
                "renewTime": "2027-01-15T08:00:00.000000Z",
            },
        });
        assert_eq!(serde_json::to_value(&lease).unwrap(), expected);
        assert_eq!(lease.end(), 1_800_000_015);
    }
}
