//! The example's Deployment under the real controllers, and a client that observes its pods.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tellwire::Node;

use crate::control_plane::{ControlPlane, DEPLOYMENT, LEASES, PODS};
use crate::kubelet::{Kubelet, SECRET, name_of};
use crate::network::address;
use crate::{SECOND, until};

pub(crate) struct Shop {
    pub(crate) plane: ControlPlane,
    pub(crate) kubelet: Kubelet,
    pub(crate) client: Node,
}

/// What a member says about its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct View {
    pub(crate) cluster: String,
    pub(crate) members: usize,
    pub(crate) has_roster: bool,
}

/// The views of the pods that are cluster members, by pod name.
pub(crate) type Views = BTreeMap<String, View>;

impl Shop {
    /// Starts the controllers with no replicas; see [`ControlPlane::start`].
    pub(crate) async fn start(test: &str) -> Option<Self> {
        let mut plane = ControlPlane::start(test).await?;
        plane.admin.send("PATCH", DEPLOYMENT, &json!({ "spec": { "replicas": 0 } })).await;
        plane.start_controllers();
        let client = new_client(&plane).await;
        Some(Self { kubelet: Kubelet::new(plane.admin.clone()), plane, client })
    }

    pub(crate) async fn scale(&self, replicas: usize) {
        let patch = json!({ "spec": { "replicas": replicas } });
        self.plane.admin.send("PATCH", DEPLOYMENT, &patch).await;
    }

    /// Changes a variable in the pod template, which starts a rollout.
    pub(crate) async fn set_variable(&self, name: &str, value: &str) {
        let container = json!({ "name": "shop", "env": [{ "name": name, "value": value }] });
        let patch = json!({ "spec": { "template": { "spec": { "containers": [container] } } } });
        self.plane.admin.send("PATCH", DEPLOYMENT, &patch).await;
    }

    /// Removes all pods and leases, as if the Deployment had never run.
    pub(crate) async fn reset(&mut self) {
        self.scale(0).await;
        self.kubelet.kill_all().await;
        let pods = async || {
            self.kubelet.sync().await;
            self.plane.admin.get(PODS).await["items"].as_array().unwrap().len()
        };
        until("the pods to be deleted", pods, |count| *count == 0).await;
        self.plane.admin.send("DELETE", LEASES, &Value::Null).await;
        self.plane.network.heal();
        self.client = new_client(&self.plane).await;
    }

    /// Lets the kubelet work, and asks each pod for its view.
    pub(crate) async fn views(&mut self) -> Views {
        self.kubelet.sync().await;
        let mut views = Views::new();
        for (name, pod) in &self.kubelet.pods {
            let path = format!("tcp://Shop@{}:2551/user/status", address(pod.host));
            let status = self.client.resolve(path.as_str()).unwrap();
            let text: String = status.ask_if_up(&(), SECOND).await.unwrap_or_default();
            if let [cluster, members, has_roster] = text.split(' ').collect::<Vec<_>>()[..] {
                let members = members.parse().unwrap();
                let has_roster = has_roster == "true";
                views.insert(name.clone(), View { cluster: cluster.into(), members, has_roster });
            }
        }
        let mut clusters = views.values().map(|view| &view.cluster);
        let first = clusters.next();
        assert!(clusters.all(|cluster| Some(cluster) == first), "two clusters: {views:#?}");
        views
    }

    /// Waits until exactly `count` pods are members, and all of them are up.
    pub(crate) async fn until_members(&mut self, count: usize) -> Views {
        let is_complete =
            |views: &Views| views.len() == count && views.values().all(|v| v.members == count);
        until(&format!("{count} members"), async || self.views().await, is_complete).await
    }

    /// Like [`until_members`](Self::until_members), but also waits for the roster.
    pub(crate) async fn until_settled(&mut self, count: usize) -> Views {
        self.until_members(count).await;
        let has_roster = |views: &Views| views.values().all(|view| view.has_roster);
        until("the roster", async || self.views().await, has_roster).await
    }

    /// Checks for some seconds that there is at most one cluster, and returns the last views.
    pub(crate) async fn observe_for(&mut self, seconds: u32) -> Views {
        let end = tokio::time::Instant::now() + seconds * SECOND;
        while tokio::time::Instant::now() < end {
            self.views().await;
            tokio::time::sleep(SECOND / 2).await;
        }
        self.views().await
    }

    /// Drops all packets between a pod and the other pods. The pod still reaches the API server.
    pub(crate) fn cut_off(&self, pod: &str) {
        let host = self.kubelet.pods[pod].host;
        for other in self.plane.network.hosts().filter(|other| *other != host) {
            self.plane.network.drop_packets(host, other);
            self.plane.network.drop_packets(other, host);
        }
    }

    /// Returns the name of the pod with this deletion cost, once exactly one pod has it.
    pub(crate) async fn pod_with_cost(&self, cost: &str) -> String {
        let has_cost = |pod: &&Value| {
            pod["metadata"]["annotations"]["controller.kubernetes.io/pod-deletion-cost"] == cost
        };
        let names = async || {
            let pods = self.kubelet.list().await.unwrap();
            Vec::from_iter(pods.iter().filter(has_cost).map(|pod| name_of(pod).to_owned()))
        };
        until("the deletion cost", names, |names| names.len() == 1).await.remove(0)
    }

    /// Returns the run number of a singleton, or `None` if the singleton does not answer.
    pub(crate) async fn run_of(&self, singleton: &str) -> Option<u64> {
        self.client.group(singleton).ask_any(&(), 2 * SECOND).await.ok()
    }
}

async fn new_client(plane: &ControlPlane) -> Node {
    let builder = Node::builder("Shop").client().allow_plaintext().shared_secret(SECRET);
    // The client must notice a new pod promptly, although it has dialled the address before.
    let builder = builder.setting("association.backoff_max", "250ms").unwrap();
    builder.seeds_from(plane.api().pods("app=shop", "cluster")).start().await.unwrap()
}
