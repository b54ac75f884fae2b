//! The Kubernetes options of a node.

use std::path::PathBuf;

use pyo3::prelude::*;
use tellwire::kubernetes::{Api, ConfigError};
use tellwire::node::NodeBuilder;

/// The fields of `tellwire.Kubernetes`.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct KubernetesOptions {
    selector: Option<String>,
    port: String,
    leases: bool,
    protect_oldest: Option<String>,
    /// The URL, the CA file, the token file and the namespace, or `None` in a pod.
    server: Option<(String, PathBuf, PathBuf, String)>,
}

/// A client for the API server, and what the node uses it for.
pub(crate) struct Kubernetes {
    api: Api,
    options: KubernetesOptions,
}

impl Kubernetes {
    pub(crate) fn new(options: KubernetesOptions) -> Result<Self, ConfigError> {
        let api = match &options.server {
            Some((url, ca_file, token_file, namespace)) => {
                Api::new(url, ca_file, token_file, namespace)?
            }
            None => Api::in_cluster()?,
        };
        Ok(Self { api, options })
    }

    pub(crate) fn configure(&self, mut builder: NodeBuilder) -> NodeBuilder {
        if let Some(selector) = &self.options.selector {
            builder = builder.seeds_from(self.api.pods(selector, &self.options.port));
        }
        if self.options.leases { builder.lease(self.api.leases()) } else { builder }
    }

    pub(crate) fn on_started(&self, node: &tellwire::Node) {
        if let Some(pod) = &self.options.protect_oldest {
            self.api.protect_oldest(node, pod);
        }
    }
}
