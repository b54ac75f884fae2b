//! HTTP server for the cluster dashboard, the health probes and the metrics.
//!
//! | Path | Response | Access |
//! |---|---|---|
//! | `/TOKEN/` | The dashboard, which updates itself | Browsers on this machine |
//! | `/TOKEN/states` | Stored states, if enabled | Browsers on this machine |
//! | `/healthz` | Liveness: whether the process is working | Any client |
//! | `/readyz` | Readiness: whether the node is ready and has synchronized its shared state | Any client |
//! | `/metrics` | The node's metrics for Prometheus | Any client |
//!
//! The dashboard is read-only.

mod live;
mod overview;
mod states;
mod token;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, REFERRER_POLICY,
};
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper::body::Body;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::time::timeout;

use self::live::{StreamSlots, live};
use self::overview::OverviewCache;
use self::token::Token;
use super::handlers::{NODE_STOPPED, is_ready, not_ready_reason};
use super::metrics::{collect_metrics, prometheus};
use crate::logging::Throttle;
use crate::membership::Phase;
use crate::node::admission::{ConnectionSlot, ConnectionSlots};
use crate::node::fd_limit::cap_to_fd_limit;
use crate::node::{Node, NodeBuilder, StartError, WeakNode};

impl NodeBuilder {
    /// Serves the cluster dashboard at an address such as `127.0.0.1:8558`.
    ///
    /// The dashboard opens only through its link, which contains a random token. `tellwire
    /// dashboard` prints the link if [`admin`](Self::admin) is enabled, and
    /// [`Node::dashboard_url`] returns it.
    ///
    /// Only browsers on this machine can open the dashboard, regardless of the listen address.
    /// `/healthz`, `/readyz` and `/metrics` are open to any client that can connect.
    ///
    /// The dashboard includes details from other members if those members have enabled
    /// [`admin`](Self::admin).
    pub fn dashboard(self, address: impl ToString) -> Self {
        let address = address.to_string();
        self.before_opening(move |node| {
            serve(node, &address)
                .map_err(|error| StartError::Page { at: address, why: error.to_string() })
        })
    }

    /// Makes `/healthz` and `/readyz` fail while `check` returns an error, for example because a
    /// thread outside the runtime is stuck.
    ///
    /// The function must not block, and any client can read its error.
    pub fn health_check(
        self,
        check: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.before_opening(move |node| {
            node.core().slots.insert(Arc::new(HealthCheck(Box::new(check))));
            Ok(())
        })
    }
}

impl Node {
    /// Returns the listen address of this node's [dashboard](NodeBuilder::dashboard), or `None` if
    /// the dashboard is disabled.
    #[must_use]
    pub fn page_address(&self) -> Option<SocketAddr> {
        self.core().slots.get::<Page>().map(|page| page.address)
    }

    /// Returns the link to this node's [dashboard](NodeBuilder::dashboard), or `None` if the
    /// dashboard is disabled.
    ///
    /// The link contains a token that is valid until the node stops. Treat the link like a
    /// password, and keep it out of logs.
    #[must_use]
    pub fn dashboard_url(&self) -> Option<String> {
        let page = self.core().slots.get::<Page>()?;
        Some(format!("http://{}/{}/", local_address(page.address), page.token.as_str()))
    }
}

/// The listen address and the token of a node's dashboard.
struct Page {
    address: SocketAddr,
    token: Token,
}

/// Returns the address at which a client on this machine reaches a listener.
fn local_address(listen_address: SocketAddr) -> SocketAddr {
    if listen_address.ip().is_unspecified() {
        SocketAddr::new(Ipv4Addr::LOCALHOST.into(), listen_address.port())
    } else {
        listen_address
    }
}

/// The client of an HTTP connection.
#[derive(Clone, Copy)]
struct HttpClient {
    /// Whether the client runs on this machine.
    is_local: bool,
    /// The server's listen address.
    listen_address: SocketAddr,
}

impl HttpClient {
    /// Classifies a client by the connection's source and destination addresses.
    ///
    /// A local client connects from a loopback address or from the destination address itself. The
    /// operating system does not let remote hosts use either source address.
    fn new(from: IpAddr, to: Option<IpAddr>, listen_address: SocketAddr) -> Self {
        let from = from.to_canonical();
        let is_local = from.is_loopback() || to.is_some_and(|to| to.to_canonical() == from);
        Self { is_local, listen_address }
    }

    /// Returns instructions for reaching the dashboard from another machine.
    fn port_forward_hint(self) -> String {
        let ip = self.listen_address.ip();
        let port = self.listen_address.port();
        let target = local_address(self.listen_address);
        // `kubectl port-forward` connects to the pod's loopback interface.
        let listens_on_loopback = ip.is_unspecified() || ip.is_loopback();
        let kubectl_hint = if listens_on_loopback {
            format!(", or kubectl port-forward POD {port}")
        } else {
            String::new()
        };
        format!(
            "This dashboard is available only to browsers on the node's machine. Forward the \
             port: ssh -L {port}:{target} HOST{kubectl_hint}. Then open the link that \
             `tellwire dashboard` prints, at 127.0.0.1:{port}.\n"
        )
    }
}

/// The function that was passed to [`NodeBuilder::health_check`].
struct HealthCheck(Box<dyn Fn() -> Result<(), String> + Send + Sync>);

fn serve(node: &Node, address: &str) -> std::io::Result<()> {
    let address = address.trim().trim_start_matches("http://").trim_end_matches('/');
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    let page = Arc::new(Page { address: listener.local_addr()?, token: Token::generate()? });
    node.core().slots.insert(Arc::clone(&page));
    let overviews = OverviewCache::new(node);
    let router = Router::new()
        .route("/{token}/", get(static_file("text/html; charset=utf-8", include_str!("page.html"))))
        .route("/{token}/page.css", get(static_file("text/css", include_str!("page.css"))))
        .route("/{token}/page.js", get(static_file("text/javascript", include_str!("page.js"))))
        .route("/{token}/live", get(live))
        .merge(states::routes(node))
        .layer(from_fn_with_state(page, restrict_access))
        .route("/healthz", get(healthy))
        .route("/readyz", get(ready))
        .route("/metrics", get(serve_metrics))
        .layer(from_fn(protect_slot))
        .with_state(Arc::new(overviews));
    let log_lines = node.core().settings.observe.log_lines_per_second;
    let (max_connections, limit_name) =
        cap_to_fd_limit((MAX_CONNECTIONS, "connections to the dashboard"));
    let router = router.layer(Extension(StreamSlots::new(max_connections, log_lines)));
    let slots = ConnectionSlots::new("the dashboard", max_connections, limit_name, log_lines);
    let weak = node.downgrade();
    let log = Throttle::each_minute(log_lines);
    node.core().tasks.spawn(async move { accept(&weak, &listener, &router, &slots, &log).await });
    Ok(())
}

/// Accepts connections, and serves each in a task that ends with the node.
async fn accept(
    node: &WeakNode,
    listener: &TcpListener,
    router: &Router,
    slots: &Arc<ConnectionSlots>,
    log: &Throttle,
) {
    let Ok(listen_address) = listener.local_addr() else { return };
    loop {
        let accepted = listener.accept().await;
        let Some(node) = node.upgrade() else { return };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if let Some(held_back) = log.admit() {
                    tracing::error!(%error, held_back, "dashboard failed to accept a connection");
                }
                drop(node);
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let Some(slot) = slots.acquire(&from.ip().to_string()).map(Arc::new) else { continue };
        let to = stream.local_addr().ok().map(|to| to.ip());
        let client = HttpClient::new(from.ip(), to, listen_address);
        let router = router.clone().layer(Extension(client)).layer(Extension(Arc::clone(&slot)));
        let mut server = http1::Builder::new();
        server
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIMEOUT)
            .max_buf_size(MAX_HEAD_BYTES);
        let connection =
            server.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
        node.core().tasks.spawn(async move {
            let result = tokio::select! { biased;
                result = connection => result,
                () = slot.evicted() => return,
            };
            if let Err(error) = result {
                tracing::trace!(%from, %error, "dashboard connection closed with an error");
            }
        });
    }
}

/// Protects a connection from eviction while a request is in progress. A live stream stays
/// protected, and can be evicted only by other live streams.
async fn protect_slot(
    Extension(slot): Extension<Arc<ConnectionSlot>>,
    request: Request,
    next: Next,
) -> Response {
    // Yield, because pipelined requests would otherwise be served back to back and starve the
    // node's other tasks.
    tokio::task::yield_now().await;
    slot.mark_busy();
    let response = next.run(request).await;
    if response.body().size_hint().exact().is_some() {
        slot.mark_silent();
    }
    response
}

fn static_file(
    content_type: &'static str,
    body: &'static str,
) -> impl Fn() -> std::future::Ready<([(HeaderName, &'static str); 1], &'static str)>
+ Clone
+ Send
+ 'static {
    move || std::future::ready(([(CONTENT_TYPE, content_type)], body))
}

/// Restricts access to browsers on this machine that have the token. The `Host` header must be
/// `localhost` or an IP address, because another site could point its own name at this machine (DNS
/// rebinding).
async fn restrict_access(
    State(page): State<Arc<Page>>,
    Extension(client): Extension<HttpClient>,
    headers: HeaderMap,
    request: Request,
    next: Next,
) -> Response {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    if !client.is_local || !is_allowed_host(host) {
        return (StatusCode::FORBIDDEN, client.port_forward_hint()).into_response();
    }
    let Some(path) = page.token.strip_from(request.uri().path()) else {
        return (StatusCode::FORBIDDEN, NO_TOKEN).into_response();
    };
    // A cross-site request cannot read the response, but would occupy a connection slot. Links to
    // the dashboard are still allowed.
    let is_cross_site = headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site");
    if is_cross_site && !path.is_empty() {
        return StatusCode::FORBIDDEN.into_response();
    }
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, SECURITY_POLICY),
        (CACHE_CONTROL, "no-store"),
        (REFERRER_POLICY, "no-referrer"),
    ] {
        headers.insert(name, axum::http::HeaderValue::from_static(value));
    }
    response
}

fn is_allowed_host(host: &str) -> bool {
    let name = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let name = name.map_or(host, |(name, _)| name);
    let address = name.trim_start_matches('[').trim_end_matches(']');
    name.eq_ignore_ascii_case("localhost") || address.parse::<IpAddr>().is_ok()
}

fn health_problem(node: &Node) -> Option<String> {
    let check: Arc<HealthCheck> = node.core().slots.get()?;
    (check.0)().err()
}

async fn healthy(State(overviews): State<Arc<OverviewCache>>) -> (StatusCode, String) {
    match overviews.node.upgrade().and_then(|node| health_problem(&node)) {
        Some(problem) => (StatusCode::SERVICE_UNAVAILABLE, problem + "\n"),
        None => (StatusCode::OK, "ok\n".to_owned()),
    }
}

async fn ready(State(overviews): State<Arc<OverviewCache>>) -> (StatusCode, String) {
    let unready = |reason: &str| (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"));
    let Some(node) = overviews.node.upgrade() else { return unready(NODE_STOPPED) };
    if let Some(problem) = health_problem(&node) {
        return unready(&problem);
    }
    if !is_ready(&node) {
        // This response is public, so the response must not reveal seeds or their errors.
        let is_joining = node.cluster().phase() == Phase::Joining && !node.core().is_stopping();
        let hint =
            if is_joining { "; run `tellwire explain` on this node for the reason" } else { "" };
        return unready(&(not_ready_reason(&node) + hint));
    }
    // All shared states are synchronized together, so any name will do.
    match timeout(STATE_SYNC_TIMEOUT, node.state::<()>("any").when_ready()).await {
        Ok(()) => (StatusCode::OK, "ready\n".to_owned()),
        Err(_) => unready("the node has not synchronized its shared state with another member yet"),
    }
}

async fn serve_metrics(State(overviews): State<Arc<OverviewCache>>) -> Response {
    let Some(metrics) = collect_metrics(&overviews.node).await else {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    };
    ([(CONTENT_TYPE, "text/plain; version=0.0.4")], prometheus(&metrics)).into_response()
}

/// The response to a request without the current token.
const NO_TOKEN: &str = "This dashboard opens only through its link, which changes when the node \
    restarts. Run `tellwire dashboard` to print the link.\n";
/// The content security policy: the dashboard loads nothing from other origins and cannot be
/// framed.
const SECURITY_POLICY: &str =
    "default-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'";
/// The maximum number of concurrent connections.
const MAX_CONNECTIONS: usize = 256;
/// The maximum size of a request head, in bytes. The limit is generous because all services on
/// `localhost` share their cookies.
const MAX_HEAD_BYTES: usize = 64 * 1024;
/// How long `/readyz` waits for the shared state. Orchestrators expect a response within a second.
const STATE_SYNC_TIMEOUT: Duration = Duration::from_millis(500);
/// The idle timeout of a connection that is waiting for its next request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::{HttpClient, is_allowed_host};

    #[test]
    fn local_clients_are_recognized_on_any_listen_address() {
        let is_local = |from: &str, to: &str| {
            let listen_address = "0.0.0.0:8558".parse().unwrap();
            HttpClient::new(from.parse().unwrap(), to.parse().ok(), listen_address).is_local
        };
        assert!(is_local("127.0.0.1", "127.0.0.1") && is_local("::ffff:127.0.0.1", ""));
        assert!(is_local("10.99.0.1", "10.99.0.1") && is_local("::ffff:10.99.0.1", "10.99.0.1"));
        assert!(is_local("fd00::2", "fd00::2"));
        assert!(!is_local("10.99.0.2", "10.99.0.1") && !is_local("10.99.0.2", ""));
    }

    #[test]
    fn port_forward_hint_targets_listen_address() {
        for (listen_address, expected) in [
            (
                "127.0.0.1:8558",
                "ssh -L 8558:127.0.0.1:8558 HOST, or kubectl port-forward POD 8558.",
            ),
            ("0.0.0.0:80", "ssh -L 80:127.0.0.1:80 HOST, or kubectl port-forward POD 80."),
            ("10.99.0.1:8558", "ssh -L 8558:10.99.0.1:8558 HOST."),
            ("[fd00::2]:8558", "ssh -L 8558:[fd00::2]:8558 HOST."),
        ] {
            let client =
                HttpClient::new([10, 0, 0, 9].into(), None, listen_address.parse().unwrap());
            assert!(
                client.port_forward_hint().contains(expected),
                "{}",
                client.port_forward_hint()
            );
        }
    }

    #[test]
    fn host_header_must_be_localhost_or_ip_address() {
        for host in ["localhost", "LocalHost:8558", "127.0.0.1:8558", "[::1]:8558", "10.0.0.7"] {
            assert!(is_allowed_host(host), "{host}");
        }
        for host in [
            "",
            "evil.example",
            "evil.example:8558",
            "localhost.evil.example:1",
            "127.0.0.1.nip.io",
        ] {
            assert!(!is_allowed_host(host), "{host}");
        }
    }
}
