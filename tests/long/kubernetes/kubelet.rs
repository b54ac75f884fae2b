//! A stand-in for the scheduler and the kubelet. It runs each pod as a process on its own host,
//! with the environment and the readiness probe of the pod's spec, and sends SIGTERM on deletion.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use tellwire::testkit::Process;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::SECOND;
use crate::control_plane::{Admin, HOST, MAX_PODS, PODS};
use crate::namespaces::this_test;
use crate::network::address;

pub(crate) struct Kubelet {
    admin: Admin,
    pub(crate) pods: BTreeMap<String, RunningPod>,
    /// The name of a pod whose status is not written, so that other pods do not know its address.
    pub(crate) withheld: Option<String>,
    /// The processes of deleted pods, whose output is shown if the test fails.
    ended: Vec<Process>,
    last_host: usize,
}

pub(crate) struct RunningPod {
    pub(crate) host: usize,
    pub(crate) process: Process,
    /// The readiness in the pod's status, or `None` if the status has not been written.
    is_ready: Option<bool>,
    is_terminating: bool,
}

impl Kubelet {
    pub(crate) fn new(admin: Admin) -> Self {
        Self { admin, pods: BTreeMap::new(), withheld: None, ended: Vec::new(), last_host: 0 }
    }

    /// Returns the pods in the order of the seeds, or `None` if the API server is down.
    pub(crate) async fn list(&self) -> Option<Vec<Value>> {
        let (_, mut list) = self.admin.try_json("GET", PODS, &Value::Null).await.ok()?;
        let mut pods = std::mem::take(list.get_mut("items")?.as_array_mut()?);
        pods.sort_by_key(|pod| pod["metadata"]["creationTimestamp"].to_string());
        Some(pods)
    }

    /// Starts, probes and stops the processes once.
    pub(crate) async fn sync(&mut self) {
        for pod in self.list().await.unwrap_or_default() {
            let name = name_of(&pod);
            if !pod["metadata"]["deletionTimestamp"].is_null() {
                self.terminate(name).await;
            } else if self.pods.contains_key(name) {
                self.report(&pod).await;
            } else {
                self.start(&pod).await;
            }
        }
    }

    /// Kills all processes without deleting their pods.
    pub(crate) async fn kill_all(&mut self) {
        for pod in self.pods.values_mut() {
            pod.process.kill().await.unwrap();
        }
        self.pods.clear();
        self.ended.clear();
    }

    async fn start(&mut self, pod: &Value) {
        let name = name_of(pod);
        let binding = json!({ "metadata": { "name": name }, "target": { "name": "machine" } });
        let path = format!("{PODS}/{name}/binding");
        if self.admin.try_json("POST", &path, &binding).await.unwrap().0 != 201 {
            return;
        }
        let mut hosts = (self.last_host..).map(|host| host % MAX_PODS + 1);
        let host = hosts.find(|host| self.pods.values().all(|pod| pod.host != *host)).unwrap();
        self.last_host = host;
        let mut builder = Process::program("ip", format!("{name} on {}", address(host)))
            .args(["netns", "exec", &format!("host{host}")])
            .args(this_test("pod_main"))
            .env("KUBERNETES_SERVICE_HOST", HOST)
            .env("KUBERNETES_SERVICE_PORT", "6443");
        for variable in pod["spec"]["containers"][0]["env"].as_array().unwrap() {
            let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
                Some("metadata.name") => name,
                Some("status.podIP") => "$(POD_IP)",
                _ => variable["value"].as_str().unwrap(),
            };
            let value = value.replace("$(POD_IP)", &address(host));
            builder = builder.env(variable["name"].as_str().unwrap(), value);
        }
        let process = builder.max_output(16 * 1024).start().unwrap();
        let running = RunningPod { host, process, is_ready: None, is_terminating: false };
        self.pods.insert(name.to_owned(), running);
    }

    async fn report(&mut self, pod: &Value) {
        let name = name_of(pod);
        let running = self.pods.get_mut(name).unwrap();
        let ip = address(running.host);
        let probed = timeout(SECOND, probe(&ip, &pod["spec"]["containers"][0])).await;
        let is_ready = probed.is_ok_and(|is_ready| is_ready.unwrap_or(false));
        if running.is_ready == Some(is_ready) || self.withheld.as_deref() == Some(name) {
            return;
        }
        let ready = json!({ "type": "Ready", "status": if is_ready { "True" } else { "False" } });
        let status = json!({ "status": {
            "phase": "Running", "podIP": ip, "podIPs": [{ "ip": ip }], "conditions": [ready],
        } });
        let path = format!("{PODS}/{name}/status");
        if matches!(self.admin.try_json("PATCH", &path, &status).await, Ok((200, _))) {
            running.is_ready = Some(is_ready);
        }
    }

    async fn terminate(&mut self, name: &str) {
        if let Some(running) = self.pods.get_mut(name) {
            if !std::mem::replace(&mut running.is_terminating, true) {
                // The pod's process sends itself SIGTERM, unless it has already exited.
                drop(running.process.say("terminate").await);
            }
            if running.process.ended(Duration::from_millis(5)).await.is_err() {
                return;
            }
        }
        self.ended.extend(self.pods.remove(name).map(|running| running.process));
        let path = format!("{PODS}/{name}?gracePeriodSeconds=0");
        self.admin.try_json("DELETE", &path, &Value::Null).await.unwrap();
    }

    /// Returns whether the processes of all deleted pods have exited with code 0.
    pub(crate) async fn have_exited_cleanly(&mut self) -> bool {
        for process in &mut self.ended {
            if !process.ended(SECOND).await.unwrap().success() {
                return false;
            }
        }
        true
    }
}

pub(crate) fn name_of(pod: &Value) -> &str {
    pod["metadata"]["name"].as_str().unwrap()
}

async fn probe(ip: &str, container: &Value) -> std::io::Result<bool> {
    let probe = &container["readinessProbe"]["httpGet"];
    let ports = container["ports"].as_array().unwrap();
    let port = &ports.iter().find(|port| port["name"] == probe["port"]).unwrap()["containerPort"];
    let mut stream = TcpStream::connect(format!("{ip}:{port}")).await?;
    let path = probe["path"].as_str().unwrap();
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {ip}\r\n\r\n").as_bytes()).await?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).await?;
    Ok(status.ends_with(b"200"))
}

/// The value of the manifest's Secret.
pub(crate) const SECRET: &str = "0123456789abcdef0123456789abcdef";
