//! Errors of the Kubernetes client. No error contains the token.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use crate::event::OneLine;
use crate::files::display_path;
use crate::lease::{ErrorKind, LeaseError};
use crate::seeds::SeedsError;

/// The error returned when an [`Api`](super::Api) cannot be created. Nothing was contacted.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The process does not run in a Kubernetes pod.
    #[error(
        "this process does not run in a Kubernetes pod (KUBERNETES_SERVICE_HOST is not set); \
         outside a pod, pass the API server's URL, CA file, token file and namespace"
    )]
    NotInPod,
    /// The pod's service account is not mounted.
    #[error(
        "cannot read the pod's service account: {why}; set `automountServiceAccountToken: true` \
         in the pod's spec"
    )]
    NoServiceAccount {
        /// A description of the failure.
        why: String,
    },
    /// The URL of the API server is invalid.
    #[error("invalid URL of the Kubernetes API server; expected `https://HOST:PORT`")]
    Url,
    /// The name of the namespace is invalid.
    #[error(
        "invalid Kubernetes namespace `{}`; expected up to 63 lowercase letters, digits and `-`",
        OneLine(name)
    )]
    Namespace {
        /// The rejected name.
        name: String,
    },
    /// The CA file or the token file cannot be used.
    #[error("cannot use the file `{}`: {why}", display_path(path))]
    File {
        /// The path of the file.
        path: PathBuf,
        /// A description of the problem.
        why: String,
    },
}

debug_in_words!(ConfigError);

/// An operation, named as in a Role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Get,
    List,
    Create,
    Update,
    Patch,
    Delete,
}

/// A type of object in a namespace.
#[derive(Debug, Clone, Copy)]
pub(super) struct Resource {
    /// The API group, which is empty for the core group.
    pub(super) group: &'static str,
    pub(super) name: &'static str,
}

/// A failed request.
#[derive(Debug)]
pub(super) struct RequestError {
    pub(super) verb: Verb,
    pub(super) resource: Resource,
    pub(super) namespace: String,
    pub(super) cause: Box<Cause>,
}

/// The reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error(
        "the connection to {server} failed: {why}; check that the API server is up, and that no \
         NetworkPolicy blocks it"
    )]
    Connection { server: String, why: String },
    #[error(
        "the certificate of {server} was rejected: {why}; `{}` must hold the cluster's CA, and \
         the certificate must name the server",
        display_path(ca_file)
    )]
    Certificate { server: String, why: rustls::CertificateError, ca_file: PathBuf },
    #[error(
        "{server} did not answer within {timeout:?}; check that the API server is up, and that no \
         NetworkPolicy blocks it"
    )]
    Timeout { server: String, timeout: Duration },
    #[error(
        "the token in `{}` is expired, revoked or invalid (401); use a projected service account \
         token, which Kubernetes renews, or replace the file",
        display_path(token_file)
    )]
    Unauthorized { token_file: PathBuf },
    #[error("{} (403)", OneLine(message))]
    Forbidden { message: String },
    #[error("{} ({code})", OneLine(message))]
    Status { code: u16, message: String, date: Option<u64> },
    #[error("the response is invalid: {0}")]
    Malformed(String),
    #[error(transparent)]
    Credentials(#[from] ConfigError),
}

impl RequestError {
    /// Returns the server's time if the object does not exist.
    pub(super) fn missing_at(&self) -> Option<u64> {
        match *self.cause {
            Cause::Status { code: 404, date, .. } => date,
            _ => None,
        }
    }

    /// Returns whether another client has created, changed or deleted the object in the meantime.
    pub(super) fn is_conflict(&self) -> bool {
        // For `create`, 404 means that the namespace does not exist.
        matches!(*self.cause, Cause::Status { code: 409, .. })
            || self.missing_at().is_some() && self.verb != Verb::Create
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { verb, resource: Resource { group, name }, namespace, cause } = self;
        write!(f, "cannot {verb} {name} in the Kubernetes namespace `{namespace}`: {cause}")?;
        if matches!(**cause, Cause::Forbidden { .. }) {
            write!(
                f,
                "; in that namespace, the service account needs a Role with the rule \
                 {{ apiGroups: [\"{group}\"], resources: [{name}], verbs: [{verb}] }}"
            )?;
        }
        Ok(())
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Get => "get",
            Self::List => "list",
            Self::Create => "create",
            Self::Update => "update",
            Self::Patch => "patch",
            Self::Delete => "delete",
        })
    }
}

impl From<RequestError> for LeaseError {
    fn from(error: RequestError) -> Self {
        let kind = match *error.cause {
            Cause::Connection { .. }
            | Cause::Timeout { .. }
            | Cause::Status { code: 429 | 500.., .. } => ErrorKind::Transient,
            _ => ErrorKind::Rejected,
        };
        Self::with_kind(kind, error.to_string())
    }
}

impl From<RequestError> for SeedsError {
    fn from(error: RequestError) -> Self {
        Self::new(error.to_string())
    }
}
