//! Seed discovery through the pods that match a label selector.
//!
//! The seeds use the node's own scheme by default, so that a cluster with TLS needs no further
//! setting.

use std::sync::Arc;

use async_trait::async_trait;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::client::{Client, Page, Request};
use super::error::{Resource, Verb};
use super::join_host_and_port;
use crate::membership::machine::MAX_SEEDS;
use crate::seeds::{Seeds, SeedsError};

/// A source of seeds, created by [`Api::pods`](super::Api::pods).
///
/// The seeds are the 64 oldest pods that match the selector, have an IP address, are not
/// terminating, and whose container is running. Pods need not be ready, because a node is not ready
/// before it has joined. Each node must advertise its pod's IP address, and with TLS its
/// certificate must name that address.
#[derive(Debug, Clone)]
pub struct Pods {
    client: Arc<Client>,
    selector: String,
    port: String,
    /// The scheme with its separator, or empty for the scheme of the node's own address.
    scheme: String,
}

#[derive(Deserialize)]
struct Pod {
    metadata: Metadata,
    #[serde(default)]
    spec: Spec,
    #[serde(default)]
    status: Status,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    name: String,
    /// A UTC time in RFC 3339, so that the order of the texts is the order of the times.
    creation_timestamp: String,
    deletion_timestamp: Option<String>,
}

#[derive(Default, Deserialize)]
struct Spec {
    containers: Vec<Container>,
}

#[derive(Deserialize)]
struct Container {
    #[serde(default)]
    name: String,
    #[serde(default)]
    ports: Vec<Port>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Port {
    name: Option<String>,
    container_port: u16,
}

#[derive(Default, Deserialize)]
struct Status {
    phase: Option<String>,
    #[serde(rename = "podIP")]
    pod_ip: Option<std::net::IpAddr>,
    #[serde(rename = "containerStatuses", default)]
    containers: Vec<ContainerStatus>,
}

#[derive(Deserialize)]
struct ContainerStatus {
    name: String,
    #[serde(default)]
    state: ContainerState,
}

#[derive(Default, Deserialize)]
struct ContainerState {
    running: Option<IgnoredAny>,
}

impl Pods {
    pub(super) fn new(client: Arc<Client>, selector: &str, port: &str) -> Self {
        Self { client, selector: selector.to_owned(), port: port.to_owned(), scheme: String::new() }
    }

    /// Sets the scheme of the seeds, such as `tls`. The default is the node's own scheme.
    #[must_use]
    pub fn scheme(mut self, scheme: &str) -> Self {
        self.scheme = format!("{}://", scheme.trim_end_matches("://"));
        self
    }

    /// Returns the live pods that match the selector, oldest first.
    async fn list(&self) -> Result<Vec<Pod>, SeedsError> {
        let mut pods = Vec::new();
        let mut next = String::new();
        for _ in 0..MAX_PAGES {
            let list = Request::new(Verb::List, PODS).query("labelSelector", &self.selector);
            let list = list.query("limit", PAGE_SIZE).query("continue", &next);
            let page: Page<Pod> = self.client.send(list).await?.body;
            pods.extend(page.items.into_iter().filter(|pod| pod.is_live() && self.is_running(pod)));
            // Pods without the port go last. They are kept only to explain an empty result.
            pods.sort_by(|one, other| self.rank(one).cmp(&self.rank(other)));
            pods.truncate(MAX_SEEDS);
            next = page.metadata.next;
            if next.is_empty() {
                return Ok(pods);
            }
        }
        Err(SeedsError::new(format!("{} are too many; narrow the selector", self.describe())))
    }

    fn rank<'a>(&self, pod: &'a Pod) -> (bool, &'a str, &'a str) {
        (self.port_of(pod).is_none(), &pod.metadata.creation_timestamp, &pod.metadata.name)
    }

    fn port_of(&self, pod: &Pod) -> Option<u16> {
        self.declared_port(pod).map(|(_, port)| port).or_else(|| self.port.parse().ok())
    }

    /// Returns the name of the container that declares the port, and the number of the port.
    fn declared_port<'a>(&self, pod: &'a Pod) -> Option<(&'a str, u16)> {
        let is_match = |port: &&Port| {
            port.name.as_ref() == Some(&self.port) || self.port.parse() == Ok(port.container_port)
        };
        pod.spec.containers.iter().find_map(|container| {
            Some((&*container.name, container.ports.iter().find(is_match)?.container_port))
        })
    }

    /// Returns whether the node's container may be running. Without leases, only the first seed
    /// forms a cluster, so a pod with a broken image would block the rollout that replaces it.
    fn is_running(&self, pod: &Pod) -> bool {
        let name = self.declared_port(pod).map(|(container, _)| container);
        let statuses = pod.status.containers.iter();
        let mut own = statuses.filter(|own| name.is_none_or(|name| own.name == name)).peekable();
        own.peek().is_none() || own.any(|status| status.state.running.is_some())
    }

    fn seed_of(&self, pod: &Pod) -> Option<String> {
        let host = pod.status.pod_ip?.to_string();
        Some(self.scheme.clone() + &join_host_and_port(&host, &self.port_of(pod)?.to_string()))
    }
}

#[async_trait]
impl Seeds for Pods {
    async fn find(&self) -> Result<Vec<String>, SeedsError> {
        if self.selector.is_empty() {
            return Err(SeedsError::new(
                "the pod selector is empty; pass a label, as in `app=shop`",
            ));
        }
        let pods = self.list().await?;
        let seeds: Vec<_> = pods.iter().filter_map(|pod| self.seed_of(pod)).collect();
        if seeds.is_empty() && !pods.is_empty() {
            return Err(SeedsError::new(format!(
                "{} have no container port named `{}`; name the port in the pod template, or pass \
                 its number",
                self.describe(),
                self.port
            )));
        }
        Ok(seeds)
    }

    fn describe(&self) -> String {
        format!("the pods with `{}` in the namespace `{}`", self.selector, self.client.namespace)
    }
}

impl Pod {
    fn is_live(&self) -> bool {
        let has_finished = matches!(self.status.phase.as_deref(), Some("Succeeded" | "Failed"));
        self.status.pod_ip.is_some() && self.metadata.deletion_timestamp.is_none() && !has_finished
    }
}

pub(super) const PODS: Resource = Resource { group: "", name: "pods" };
/// The number of pods per page, which leaves 80 KiB of a response for each pod.
const PAGE_SIZE: &str = "50";
const MAX_PAGES: usize = 200;
