//! HTTP server for the cluster dashboard, the health probes and the metrics.
//!
//! | Path | Response | Access |
//! |---|---|---|
//! | `/` | The dashboard, which updates itself | Browsers on this machine |
//! | `/healthz` | Liveness: whether the process is working | Any client |
//! | `/readyz` | Readiness: whether the node is ready and has synchronized its shared state | Any client |
//! | `/metrics` | The node's metrics for Prometheus | Any client |
//!
//! The dashboard is read-only.

mod live;
mod overview;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST};
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper::body::Body;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::time::timeout;

use self::live::{OpenPages, live};
use self::overview::Shown;
use super::handlers::{is_ready, why_not_ready};
use super::metrics::{figures, prometheus};
use crate::logging::Throttle;
use crate::membership::Phase;
use crate::node::admission::{Seat, Seats};
use crate::node::fd_limit::within_open_files;
use crate::node::{Node, NodeBuilder, StartError, WeakNode};

impl NodeBuilder {
    /// Serves the cluster dashboard at an address such as `127.0.0.1:8558`, giving the URL
    /// `http://127.0.0.1:8558/`.
    ///
    /// Only browsers on this machine can open the dashboard, regardless of the listen address.
    /// `/healthz`, `/readyz` and `/metrics` are open to any client that can connect.
    ///
    /// The dashboard includes details from other members if those members have enabled
    /// [`admin`](Self::admin).
    pub fn page(self, at: impl ToString) -> Self {
        let at = at.to_string();
        self.before_opening(move |node| {
            serve(node, &at).map_err(|why| StartError::Page { at, why: why.to_string() })
        })
    }
}

impl Node {
    /// Returns the listen address of this node's [dashboard](NodeBuilder::page), or `None` if the
    /// dashboard is disabled.
    #[must_use]
    pub fn page_address(&self) -> Option<SocketAddr> {
        self.core().slots.get::<PageAddress>().map(|page| page.0)
    }
}

struct PageAddress(SocketAddr);

/// The client of an HTTP connection.
#[derive(Clone, Copy)]
struct Visitor {
    /// Whether the client runs on this machine.
    is_here: bool,
    /// The server's listen address.
    page: SocketAddr,
}

impl Visitor {
    /// Classifies a client by the connection's source and destination addresses.
    ///
    /// A local client connects from a loopback address or from the destination address itself. The
    /// operating system does not let remote hosts use either source address.
    fn new(from: IpAddr, to: Option<IpAddr>, page: SocketAddr) -> Self {
        let from = from.to_canonical();
        let is_here = from.is_loopback() || to.is_some_and(|to| to.to_canonical() == from);
        Self { is_here, page }
    }

    /// Returns instructions for reaching the dashboard from another machine.
    fn advice(self) -> String {
        let (ip, port) = (self.page.ip(), self.page.port());
        let at = match ip.is_unspecified() {
            true => SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port),
            false => self.page,
        };
        // `kubectl port-forward` connects to the pod's loopback interface.
        let is_at_loopback = ip.is_unspecified() || ip.is_loopback();
        let or = if is_at_loopback {
            format!(", or kubectl port-forward POD {port}")
        } else {
            String::new()
        };
        format!(
            "This page is for browsers on its own machine. Forward the port: ssh -L {port}:{at} HOST{or}. \
             Then open http://127.0.0.1:{port}/\n"
        )
    }
}

fn serve(node: &Node, at: &str) -> std::io::Result<()> {
    let at = at.trim().trim_start_matches("http://").trim_end_matches('/');
    let listener = std::net::TcpListener::bind(at)?;
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    node.core().slots.put(Arc::new(PageAddress(listener.local_addr()?)));
    let shown = Shown::new(node);
    let router = Router::new()
        .route("/", get(text("text/html; charset=utf-8", include_str!("page.html"))))
        .route("/page.css", get(text("text/css", include_str!("page.css"))))
        .route("/page.js", get(text("text/javascript", include_str!("page.js"))))
        .route("/live", get(live))
        .layer(from_fn(only_here))
        .route("/healthz", get("ok\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
        .layer(from_fn(keep_seat))
        .with_state(Arc::new(shown));
    let log_lines = node.core().settings.observe.log_lines_per_second;
    let (most, limit) = within_open_files((MOST_BROWSERS, "connections to the page"));
    let router = router.layer(Extension(OpenPages::new(most, log_lines)));
    let seats = Seats::new("the page", most, limit, log_lines);
    let (weak, log) = (node.downgrade(), Throttle::each_minute(log_lines));
    node.core().tasks.spawn(async move { accept(&weak, &listener, &router, &seats, &log).await });
    Ok(())
}

/// Accepts connections, and serves each in a task that ends with the node.
async fn accept(
    node: &WeakNode,
    listener: &TcpListener,
    router: &Router,
    seats: &Arc<Seats>,
    log: &Throttle,
) {
    let Ok(page) = listener.local_addr() else { return };
    loop {
        let accepted = listener.accept().await;
        let Some(node) = node.upgrade() else { return };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if let Some(held_back) = log.admit() {
                    tracing::error!(%error, held_back, "the page cannot accept a connection");
                }
                drop(node);
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let Some(seat) = seats.take(&from.ip().to_string()).map(Arc::new) else { continue };
        let to = stream.local_addr().ok().map(|to| to.ip());
        let visitor = Visitor::new(from.ip(), to, page);
        let router = router.clone().layer(Extension(visitor)).layer(Extension(Arc::clone(&seat)));
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new()).header_read_timeout(PATIENCE).max_buf_size(LONGEST_HEAD);
        let serving =
            server.serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
        node.core().tasks.spawn(async move {
            let served = tokio::select! { biased;
                served = serving => served,
                () = seat.lost() => return,
            };
            if let Err(error) = served {
                tracing::trace!(%from, %error, "a browser has gone");
            }
        });
    }
}

/// Protects a connection from eviction while a request is in progress. A live stream stays
/// protected, and can be evicted only by other live streams.
async fn keep_seat(
    Extension(seat): Extension<Arc<Seat>>,
    request: Request,
    next: Next,
) -> Response {
    // Yield, because pipelined requests would otherwise be served back to back and starve the
    // node's other tasks.
    tokio::task::yield_now().await;
    seat.keep();
    let response = next.run(request).await;
    if response.body().size_hint().exact().is_some() {
        seat.fall_silent();
    }
    response
}

fn text(
    kind: &'static str,
    text: &'static str,
) -> impl Fn() -> std::future::Ready<([(HeaderName, &'static str); 1], &'static str)>
+ Clone
+ Send
+ 'static {
    move || std::future::ready(([(CONTENT_TYPE, kind)], text))
}

/// Restricts access to browsers on this machine. The `Host` header must be `localhost` or an IP
/// address, because another site could point its own name at this machine (DNS rebinding).
async fn only_here(
    Extension(visitor): Extension<Visitor>,
    headers: HeaderMap,
    request: Request,
    next: Next,
) -> Response {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    if !visitor.is_here || !is_of_this_machine(host) {
        return (StatusCode::FORBIDDEN, visitor.advice()).into_response();
    }
    // A cross-site request cannot read the response, but would occupy a connection slot. Links to
    // the dashboard are still allowed.
    let is_foreign = headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site");
    if is_foreign && request.uri().path() != "/" {
        return StatusCode::FORBIDDEN.into_response();
    }
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    for (name, value) in [(CONTENT_SECURITY_POLICY, POLICY), (CACHE_CONTROL, "no-store")] {
        headers.insert(name, axum::http::HeaderValue::from_static(value));
    }
    response
}

fn is_of_this_machine(host: &str) -> bool {
    let name = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
    let name = name.map_or(host, |(name, _)| name);
    let address = name.trim_start_matches('[').trim_end_matches(']');
    name.eq_ignore_ascii_case("localhost") || address.parse::<IpAddr>().is_ok()
}

async fn ready(State(shown): State<Arc<Shown>>) -> (StatusCode, String) {
    let unready = |why: &str| (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n"));
    let Some(node) = shown.node.upgrade() else { return unready("the node has stopped") };
    if !is_ready(&node) {
        // This response is public, so the response must not reveal seeds or their errors.
        let is_looking = node.cluster().phase() == Phase::Joining && !node.core().is_stopping();
        let more =
            if is_looking { "; `tellwire explain`, asked of this node, says why" } else { "" };
        return unready(&(why_not_ready(&node) + more));
    }
    // All shared states are synchronized together, so any name will do.
    match timeout(STATES_WITHIN, node.state::<()>("any").when_ready()).await {
        Ok(()) => (StatusCode::OK, "ready\n".to_owned()),
        Err(_) => unready("it has not compared its shared states with another member yet"),
    }
}

async fn metrics(State(shown): State<Arc<Shown>>) -> Response {
    let Some(figures) = figures(&shown.node).await else {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    };
    ([(CONTENT_TYPE, "text/plain; version=0.0.4")], prometheus(&figures)).into_response()
}

/// The content security policy: the dashboard loads nothing from other origins and cannot be
/// framed.
const POLICY: &str =
    "default-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'";
/// The maximum number of concurrent connections.
const MOST_BROWSERS: usize = 256;
/// The maximum size of a request head, in bytes. The limit is generous because all services on
/// `localhost` share their cookies.
const LONGEST_HEAD: usize = 64 * 1024;
/// How long `/readyz` waits for the shared state. Orchestrators expect a response within a second.
const STATES_WITHIN: Duration = Duration::from_millis(500);
/// The idle timeout of a connection that is waiting for its next request.
const PATIENCE: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::{Visitor, is_of_this_machine};

    #[test]
    fn browsers_on_this_machine_are_known_wherever_the_page_listens() {
        let is_here = |from: &str, to: &str| {
            let page = "0.0.0.0:8558".parse().unwrap();
            Visitor::new(from.parse().unwrap(), to.parse().ok(), page).is_here
        };
        assert!(is_here("127.0.0.1", "127.0.0.1") && is_here("::ffff:127.0.0.1", ""));
        assert!(is_here("10.99.0.1", "10.99.0.1") && is_here("::ffff:10.99.0.1", "10.99.0.1"));
        assert!(is_here("fd00::2", "fd00::2"));
        assert!(!is_here("10.99.0.2", "10.99.0.1") && !is_here("10.99.0.2", ""));
    }

    #[test]
    fn the_advice_leads_to_where_the_page_listens() {
        for (page, way) in [
            (
                "127.0.0.1:8558",
                "ssh -L 8558:127.0.0.1:8558 HOST, or kubectl port-forward POD 8558.",
            ),
            ("0.0.0.0:80", "ssh -L 80:127.0.0.1:80 HOST, or kubectl port-forward POD 80."),
            ("10.99.0.1:8558", "ssh -L 8558:10.99.0.1:8558 HOST."),
            ("[fd00::2]:8558", "ssh -L 8558:[fd00::2]:8558 HOST."),
        ] {
            let visitor = Visitor::new([10, 0, 0, 9].into(), None, page.parse().unwrap());
            assert!(visitor.advice().contains(way), "{}", visitor.advice());
        }
    }

    #[test]
    fn names_of_other_sites_are_refused() {
        for host in ["localhost", "LocalHost:8558", "127.0.0.1:8558", "[::1]:8558", "10.0.0.7"] {
            assert!(is_of_this_machine(host), "{host}");
        }
        for host in [
            "",
            "evil.example",
            "evil.example:8558",
            "localhost.evil.example:1",
            "127.0.0.1.nip.io",
        ] {
            assert!(!is_of_this_machine(host), "{host}");
        }
    }
}
