//! A minimal HTTP/1.1 client for the API server, without watches, redirects or background tasks.

use std::io;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use http_body_util::{BodyExt, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, DATE, HOST, RETRY_AFTER, USER_AGENT};
use hyper::{Method, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::pki_types::ServerName;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::credentials::{Credentials, Files};
use super::error::{Cause, ConfigError, RequestError, Resource, Verb};

/// The connection to the API server, for one namespace.
pub(super) struct Client {
    server: Server,
    pub(super) namespace: String,
    files: Files,
    /// The latest credentials, and the time at which they were read.
    credentials: Mutex<(Arc<Credentials>, Instant)>,
    /// A single connection is kept, so that a dead server costs at most one timeout.
    idle: Mutex<Option<Connection>>,
    /// The time before which the server has asked for no further request.
    retry_at: Mutex<Option<Instant>>,
}

/// A request for one object or a collection.
pub(super) struct Request {
    verb: Verb,
    resource: Resource,
    /// The part of the URL after the resource.
    suffix: String,
    body: String,
}

/// A successful response.
pub(super) struct Reply<T> {
    pub(super) body: T,
    /// The server's time, in seconds since 1970.
    pub(super) date: u64,
}

/// A page of a list.
#[derive(Deserialize)]
pub(super) struct Page<T> {
    pub(super) items: Vec<T>,
    pub(super) metadata: PageMetadata,
}

#[derive(Deserialize)]
pub(super) struct PageMetadata {
    /// The token for the next page, which is empty on the last page.
    #[serde(rename = "continue", default)]
    pub(super) next: String,
}

struct Server {
    authority: String,
    name: ServerName<'static>,
    port: u16,
    /// The path in front of `/api`, for a server behind a proxy.
    prefix: String,
}

struct Connection {
    sender: http1::SendRequest<String>,
    /// Performs the I/O, and must be polled during a request.
    driver: Box<http1::Connection<TokioIo<TlsStream<TcpStream>>, String>>,
}

impl Request {
    pub(super) fn new(verb: Verb, resource: Resource) -> Self {
        Self { verb, resource, suffix: String::new(), body: String::new() }
    }

    pub(super) fn named(mut self, name: &str) -> Self {
        self.suffix = format!("/{}", utf8_percent_encode(name, NON_ALPHANUMERIC));
        self
    }

    pub(super) fn query(mut self, key: &str, value: &str) -> Self {
        let separator = if self.suffix.contains('?') { '&' } else { '?' };
        self.suffix +=
            &format!("{separator}{key}={}", utf8_percent_encode(value, NON_ALPHANUMERIC));
        self
    }

    pub(super) fn body(mut self, body: &Value) -> Self {
        self.body = body.to_string();
        self
    }
}

impl Client {
    pub(super) fn new(url: &str, files: Files, namespace: &str) -> Result<Self, ConfigError> {
        let server = Server::parse(url).ok_or(ConfigError::Url)?;
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        if !(1..=63).contains(&namespace.len()) || !namespace.chars().all(is_allowed) {
            return Err(ConfigError::Namespace { name: namespace.to_owned() });
        }
        let credentials = Mutex::new((Arc::new(files.read()?), Instant::now()));
        let namespace = namespace.to_owned();
        Ok(Self {
            server,
            namespace,
            files,
            credentials,
            idle: Mutex::default(),
            retry_at: Mutex::default(),
        })
    }

    /// Sends a request. The request may reach the server twice, so it must be idempotent or
    /// conditional. Cancel safe.
    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        request: Request,
    ) -> Result<Reply<T>, RequestError> {
        let retry_at = *self.retry_at.lock();
        if let Some(retry_at) = retry_at.filter(|at| Instant::now() < *at) {
            sleep_until(retry_at).await;
        }
        let result = timeout(REQUEST_TIMEOUT, self.send_authorized(&request)).await;
        let timed_out =
            || Cause::Timeout { server: self.server.authority.clone(), timeout: REQUEST_TIMEOUT };
        result.unwrap_or_else(|_| Err(timed_out())).map_err(|cause| RequestError {
            verb: request.verb,
            resource: request.resource,
            namespace: self.namespace.clone(),
            cause: Box::new(cause),
        })
    }

    async fn send_authorized<T: DeserializeOwned>(
        &self,
        request: &Request,
    ) -> Result<Reply<T>, Cause> {
        let (mut credentials, read_at) = self.credentials.lock().clone();
        if read_at.elapsed() >= RELOAD_INTERVAL {
            // The old credentials may still work. If they do not, the error is reported below.
            credentials = self.reload().unwrap_or(credentials);
        }
        let mut response = self.exchange(request, &credentials).await;
        let is_rejected = match &response {
            Ok(response) => response.status() == StatusCode::UNAUTHORIZED,
            Err(cause) => matches!(cause, Cause::Certificate { .. }),
        };
        if is_rejected {
            credentials = self.reload()?;
            response = self.exchange(request, &credentials).await;
        }
        let response = response?;
        self.record_retry_after(&response);
        self.parse(&response, &credentials)
    }

    /// Delays the next request, if an overloaded server asks for that.
    fn record_retry_after(&self, response: &Response<Bytes>) {
        let header = response.headers().get(RETRY_AFTER);
        if let Some(seconds) = header.and_then(|value| value.to_str().ok()?.trim().parse().ok()) {
            let delay = Duration::from_secs(seconds).min(MAX_RETRY_AFTER);
            *self.retry_at.lock() = Some(Instant::now() + delay);
        }
    }

    fn reload(&self) -> Result<Arc<Credentials>, ConfigError> {
        let credentials = Arc::new(self.files.read()?);
        *self.credentials.lock() = (Arc::clone(&credentials), Instant::now());
        Ok(credentials)
    }

    /// Sends the request on the idle connection, or on a new one if the server has closed it.
    async fn exchange(
        &self,
        request: &Request,
        credentials: &Credentials,
    ) -> Result<Response<Bytes>, Cause> {
        let idle = self.idle.lock().take();
        if let Some(connection) = idle {
            if let Ok(response) = self.exchange_on(connection, request, credentials).await {
                return Ok(response);
            }
        }
        self.exchange_on(self.connect(credentials).await?, request, credentials).await
    }

    async fn exchange_on(
        &self,
        Connection { mut sender, mut driver }: Connection,
        request: &Request,
        credentials: &Credentials,
    ) -> Result<Response<Bytes>, Cause> {
        let request = self.to_http(request, credentials)?;
        let receive = async {
            sender.ready().await.map_err(|error| self.connection_error(error))?;
            let response = sender.send_request(request).await;
            let (head, body) = response.map_err(|error| self.connection_error(error))?.into_parts();
            let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
            let body = body.map_err(|error| Cause::Malformed(error.to_string()))?;
            Ok(Response::from_parts(head, body.to_bytes()))
        };
        let mut receive = Box::pin(receive);
        let response = tokio::select! { biased;
            response = &mut receive => response,
            _ = &mut driver => {
                // The whole response may have arrived before the connection ended.
                drop(driver);
                return receive.await;
            }
        };
        drop(receive);
        if response.is_ok() {
            *self.idle.lock() = Some(Connection { sender, driver });
        }
        response
    }

    async fn connect(&self, credentials: &Credentials) -> Result<Connection, Cause> {
        let Server { name, port, .. } = &self.server;
        let connect = async {
            let stream = TcpStream::connect((&*name.to_str(), *port)).await?;
            stream.set_nodelay(true)?;
            TlsConnector::from(Arc::clone(&credentials.tls)).connect(name.clone(), stream).await
        };
        let stream = connect.await.map_err(|error| self.connect_error(&error))?;
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (sender, driver) = handshake.map_err(|error| self.connection_error(error))?;
        Ok(Connection { sender, driver: Box::new(driver) })
    }

    fn to_http(
        &self,
        Request { verb, resource, suffix, body }: &Request,
        credentials: &Credentials,
    ) -> Result<hyper::Request<String>, Cause> {
        let (method, content_type) = match verb {
            Verb::Get | Verb::List => (Method::GET, JSON),
            Verb::Create => (Method::POST, JSON),
            Verb::Update => (Method::PUT, JSON),
            Verb::Patch => (Method::PATCH, "application/merge-patch+json"),
            Verb::Delete => (Method::DELETE, JSON),
        };
        let api = if resource.group.is_empty() { "api" } else { "apis/" };
        let Self { server: Server { prefix, authority, .. }, namespace, .. } = self;
        let Resource { group, name } = resource;
        hyper::Request::builder()
            .method(method)
            .uri(format!("{prefix}/{api}{group}/v1/namespaces/{namespace}/{name}{suffix}"))
            .header(HOST, authority)
            .header(AUTHORIZATION, &credentials.authorization)
            .header(ACCEPT, JSON)
            .header(CONTENT_TYPE, content_type)
            .header(USER_AGENT, concat!("tellwire/", env!("CARGO_PKG_VERSION")))
            .body(body.clone())
            .map_err(|error| self.connection_error(error))
    }

    fn parse<T: DeserializeOwned>(
        &self,
        response: &Response<Bytes>,
        credentials: &Credentials,
    ) -> Result<Reply<T>, Cause> {
        let shorten = |text: &str| credentials.redact(text).chars().take(MAX_MESSAGE).collect();
        let date = response.headers().get(DATE).and_then(|date| {
            httpdate::parse_http_date(date.to_str().ok()?).ok()?.duration_since(UNIX_EPOCH).ok()
        });
        let date = date.map(|date| date.as_secs());
        let status = response.status();
        if !status.is_success() {
            let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
            let message = body["message"].as_str().or(status.canonical_reason());
            let message = shorten(message.unwrap_or("the request failed"));
            return Err(match status.as_u16() {
                401 => Cause::Unauthorized { token_file: self.files.token.clone() },
                403 => Cause::Forbidden { message },
                code => Cause::Status { code, message, date },
            });
        }
        let date = date.ok_or_else(|| Cause::Malformed("it has no `Date` header".to_owned()))?;
        let body = serde_json::from_slice(response.body());
        let body = body.map_err(|error| Cause::Malformed(shorten(&error.to_string())))?;
        Ok(Reply { body, date })
    }

    fn connect_error(&self, error: &io::Error) -> Cause {
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(why)) => Cause::Certificate {
                server: self.server.authority.clone(),
                why: why.clone(),
                ca_file: self.files.ca.clone(),
            },
            _ => self.connection_error(error),
        }
    }

    fn connection_error(&self, error: impl ToString) -> Cause {
        Cause::Connection { server: self.server.authority.clone(), why: error.to_string() }
    }
}

debug_by!(Client, |client| server: client.server.authority, namespace: client.namespace);

impl Server {
    fn parse(url: &str) -> Option<Self> {
        let uri: Uri = url.parse().ok()?;
        let authority = uri.authority().filter(|authority| !authority.as_str().contains('@'))?;
        let has_port = authority.as_str() != authority.host();
        let host = authority.host().trim_matches(['[', ']']);
        (uri.scheme_str().is_none_or(|scheme| scheme == "https")).then_some(Self {
            authority: authority.to_string(),
            name: ServerName::try_from(host).ok()?.to_owned(),
            port: if has_port { authority.port_u16()? } else { 443 },
            prefix: uri.path().trim_end_matches('/').to_owned(),
        })
    }
}

const JSON: &str = "application/json";
/// Leaves time for a TLS handshake in a starting container, whose CPU is often throttled.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// The maximum length of a server's message in an error, in characters.
const MAX_MESSAGE: usize = 400;
/// How often the files are read again. Kubernetes replaces a token at least 2 minutes before
/// expiry.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);
/// The longest delay that the server can demand, which leaves time to renew a lease.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_urls_are_parsed_or_refused() {
        let parse = |url| {
            let server = Server::parse(url)?;
            Some(format!("{} {} {}", server.name.to_str(), server.port, server.prefix))
        };
        assert_eq!(parse("https://10.0.0.1:6443/").unwrap(), "10.0.0.1 6443 ");
        assert_eq!(parse("https://[fd00::1]").unwrap(), "fd00::1 443 ");
        assert_eq!(parse("https://proxy.test/k8s/c-1/").unwrap(), "proxy.test 443 /k8s/c-1");
        assert_eq!(parse("api.test:6443").unwrap(), "api.test 6443 ");
        for url in ["", "http://api.test", "https://me:secret@api.test", "https://api.test:70000"] {
            assert_eq!(parse(url), None, "{url}");
        }
    }
}
