//! A control plane with RBAC and service account tokens, to which the example manifest is applied.

use std::path::PathBuf;
use std::{env, fs, io};

use serde_json::{Value, json};
use tellwire::kubernetes::Api;
use tellwire::testkit::Process;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_rustls::TlsConnector;

use crate::certificates::Certificates;
use crate::kubelet::SECRET;
use crate::namespaces::isolate;
use crate::network::Network;
use crate::until;

pub(crate) struct ControlPlane {
    pub(crate) admin: Admin,
    pub(crate) network: Network,
    programs: PathBuf,
    api_server: Option<Process>,
    others: Vec<Process>,
}

/// A client with all rights, which shares no code with the client under test.
#[derive(Clone)]
pub(crate) struct Admin(TlsConnector);

impl ControlPlane {
    /// Starts `etcd` and the API server, if the named test is running in its own namespaces.
    /// Otherwise reruns the test in new namespaces, or skips it, and returns `None`.
    pub(crate) async fn start(test: &str) -> Option<Self> {
        let Some(programs) = env::var_os("TELLWIRE_KUBERNETES").map(PathBuf::from) else {
            tellwire::testkit::report_skipped("TELLWIRE_KUBERNETES is not set");
            return None;
        };
        let _permit = CONTROL_PLANES.acquire().await.unwrap();
        isolate(test).await?;
        let network = Network::new(MAX_PODS);
        network.attach_test(254);
        let certificates = Certificates::new(HOST);
        write_files(&certificates);
        let etcd = Process::program(programs.join("etcd"), "etcd");
        let etcd = etcd.args(["--data-dir=/run/etcd", "--unsafe-no-fsync", "--log-level=error"]);
        let others = vec![etcd.max_output(MAX_LOG_BYTES).start().unwrap()];
        let admin = Admin(certificates.connector());
        let mut plane = Self { admin, network, programs, api_server: None, others };
        plane.start_api_server().await;
        plane.admin.restrict_namespace().await;
        plane.admin.apply(include_str!("../../../examples/kubernetes/shop.yaml")).await;
        fs::write(TOKEN_FILE, plane.admin.issue_token("first").await).unwrap();
        Some(plane)
    }

    pub(crate) async fn start_api_server(&mut self) {
        let builder = Process::program(self.programs.join("kube-apiserver"), "kube-apiserver");
        let builder = builder.args(API_SERVER_FLAGS.split_whitespace());
        self.api_server = Some(builder.max_output(MAX_LOG_BYTES).start().unwrap());
        for path in ["/readyz", NAMESPACE] {
            let status = async || self.admin.try_send("GET", path, JSON, "").await.ok();
            until(path, status, |reply| matches!(reply, Some((200, _)))).await;
        }
    }

    pub(crate) async fn kill_api_server(&mut self) {
        self.api_server.take().unwrap().kill().await.unwrap();
    }

    pub(crate) fn start_controllers(&mut self) {
        let name = "kube-controller-manager";
        let builder = Process::program(self.programs.join(name), name);
        let builder = builder.args(CONTROLLER_FLAGS.split_whitespace());
        self.others.push(builder.max_output(MAX_LOG_BYTES).start().unwrap());
    }

    /// Returns a client with the service account of the example.
    pub(crate) fn api(&self) -> Api {
        Api::new(URL, CA_FILE, TOKEN_FILE, "default").unwrap()
    }
}

impl Admin {
    pub(crate) async fn get(&self, path: &str) -> Value {
        self.send("GET", path, &Value::Null).await
    }

    /// Sends a request that must succeed. `PATCH` is a strategic merge.
    pub(crate) async fn send(&self, method: &str, path: &str, body: &Value) -> Value {
        let (status, reply) = self.try_json(method, path, body).await.unwrap();
        assert!(status < 300, "{method} {path}: {reply}");
        reply
    }

    pub(crate) async fn try_json(
        &self,
        method: &str,
        path: &str,
        body: &Value,
    ) -> io::Result<(u16, Value)> {
        let patch = "application/strategic-merge-patch+json";
        let content_type = if method == "PATCH" { patch } else { JSON };
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.try_send(method, path, content_type, &body).await
    }

    /// Makes the admission controllers refuse pods that are not `restricted`, or request no
    /// resources.
    async fn restrict_namespace(&self) {
        let labels = json!({ "pod-security.kubernetes.io/enforce": "restricted" });
        self.send("PATCH", NAMESPACE, &json!({ "metadata": { "labels": labels } })).await;
        let hard =
            json!({ "requests.cpu": "50", "requests.memory": "50Gi", "limits.memory": "200Gi" });
        let quota = json!({ "metadata": { "name": "quota" }, "spec": { "hard": hard } });
        self.send("POST", &format!("{NAMESPACE}/resourcequotas"), &quota).await;
    }

    /// Applies a manifest with strict field validation.
    async fn apply(&self, manifest: &str) {
        for document in manifest.split("\n---\n") {
            let field = |name| document.lines().find_map(|line| line.strip_prefix(name)).unwrap();
            let version = field("apiVersion: ");
            let root = if version == "v1" { "api" } else { "apis" };
            let kind = field("kind: ").to_lowercase();
            let path = format!(
                "/{root}/{version}/namespaces/default/{kind}s/shop\
                 ?fieldManager=test&fieldValidation=Strict"
            );
            let applied = self.try_send("PATCH", &path, "application/apply-patch+yaml", document);
            let (status, reply) = applied.await.unwrap();
            assert_eq!(status, 201, "{reply}");
        }
    }

    /// Returns a token of the example's service account. Deleting the Secret `name` revokes it.
    pub(crate) async fn issue_token(&self, name: &str) -> String {
        self.send("POST", SECRETS, &json!({ "metadata": { "name": name } })).await;
        let bound = json!({ "apiVersion": "v1", "kind": "Secret", "name": name });
        let path = "/api/v1/namespaces/default/serviceaccounts/shop/token";
        let reply = self.send("POST", path, &json!({ "spec": { "boundObjectRef": bound } })).await;
        reply["status"]["token"].as_str().unwrap().to_owned()
    }

    async fn try_send(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: &str,
    ) -> io::Result<(u16, Value)> {
        let stream = TcpStream::connect((HOST, 6443)).await?;
        stream.set_nodelay(true)?;
        let mut stream = self.0.connect(HOST.try_into().unwrap(), stream).await?;
        // With HTTP/1.0, the response is not chunked.
        let request = format!(
            "{method} {path} HTTP/1.0\r\nAuthorization: Bearer admin\r\n\
             Content-Type: {content_type}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok((head[9..12].parse().unwrap(), serde_json::from_str(body).unwrap_or_default()))
    }
}

/// Writes the files of the control plane and the pods. The test has a private `/run`.
fn write_files(certificates: &Certificates) {
    let kubeconfig = json!({
        "clusters": [{ "name": "it", "cluster": { "server": URL, "certificate-authority": CA_FILE } }],
        "users": [{ "name": "it", "user": { "token": "admin" } }],
        "contexts": [{ "name": "it", "context": { "cluster": "it", "user": "it" } }],
        "current-context": "it",
    });
    let rules = json!([{ "level": "Metadata", "users": ["system:serviceaccount:default:shop"] }]);
    let audit = json!({ "apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": rules });
    fs::create_dir_all("/run/secrets/kubernetes.io/serviceaccount").unwrap();
    fs::create_dir_all("/run/secrets/shop").unwrap();
    for (path, text) in [
        (CA_FILE, certificates.ca.pem()),
        ("/run/secrets/kubernetes.io/serviceaccount/namespace", "default".to_owned()),
        ("/run/secrets/shop/secret", SECRET.to_owned()),
        ("/run/server.crt", certificates.server.pem()),
        ("/run/server.key", certificates.key.serialize_pem()),
        ("/run/server.pub", certificates.key.public_key_pem()),
        ("/run/tokens.csv", "admin,admin,1,system:masters".to_owned()),
        ("/run/kubeconfig", kubeconfig.to_string()),
        ("/run/audit.json", audit.to_string()),
    ] {
        fs::write(path, text).unwrap();
    }
}

/// Limits the number of concurrent tests, because each control plane needs much of a core.
static CONTROL_PLANES: Semaphore = Semaphore::const_new(2);

pub(crate) const MAX_PODS: usize = 12;
pub(crate) const HOST: &str = "10.77.0.254";
pub(crate) const URL: &str = "https://10.77.0.254:6443";
pub(crate) const CA_FILE: &str = "/run/secrets/kubernetes.io/serviceaccount/ca.crt";
pub(crate) const TOKEN_FILE: &str = "/run/secrets/kubernetes.io/serviceaccount/token";
pub(crate) const AUDIT_LOG: &str = "/run/audit.log";
pub(crate) const DEPLOYMENT: &str = "/apis/apps/v1/namespaces/default/deployments/shop";
pub(crate) const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
pub(crate) const PODS: &str = "/api/v1/namespaces/default/pods";
pub(crate) const ROLE: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles/shop";
pub(crate) const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const NAMESPACE: &str = "/api/v1/namespaces/default";
const JSON: &str = "application/json";
const MAX_LOG_BYTES: usize = 4_096;
const API_SERVER_FLAGS: &str = "
    --etcd-servers=http://127.0.0.1:2379 --advertise-address=10.77.0.254
    --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/24
    --tls-cert-file=/run/server.crt --tls-private-key-file=/run/server.key
    --token-auth-file=/run/tokens.csv --authorization-mode=RBAC
    --service-account-issuer=https://kubernetes.default.svc
    --service-account-key-file=/run/server.pub --service-account-signing-key-file=/run/server.key
    --audit-policy-file=/run/audit.json --audit-log-path=/run/audit.log";
const CONTROLLER_FLAGS: &str = "
    --kubeconfig=/run/kubeconfig --leader-elect=false --secure-port=0
    --controllers=deployment,replicaset,disruption,resourcequota";
