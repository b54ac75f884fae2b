//! TLS error messages that state the cause of a failure and the side that must fix the problem.

use std::io;
use std::time::Duration;

use rustls::{AlertDescription, CertificateError, Error};
use x509_cert::der::DateTime;

use super::identity::Identity;
use crate::diagnostic::Code;
use crate::transport::{LinkError, LinkErrorKind};

/// Converts a TLS error into a descriptive `LinkError`, wrapped in an `io::Error`. Returns other
/// errors unchanged.
pub(crate) fn explain(error: io::Error, identity: &Identity) -> io::Error {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    match tls {
        Some(tls) => io::Error::new(io::ErrorKind::PermissionDenied, link_error(tls, identity)),
        None => error,
    }
}

/// Like [`explain`], for a node that authenticates with a raw public key.
pub(super) fn explain_for_raw_keys(error: io::Error) -> io::Error {
    let Some(tls) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        return error;
    };
    let message = "the peer did not complete a TLS handshake with a key from the database; start \
                   it with the same database URL and without a transport of its own";
    let kind = match tls {
        Error::InvalidMessage(_) => LinkErrorKind::TlsMismatch,
        _ => LinkErrorKind::Authentication,
    };
    io::Error::new(io::ErrorKind::PermissionDenied, LinkError::new(kind, message))
}

fn link_error(tls: &Error, identity: &Identity) -> LinkError {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    let kind = kind_of(tls);
    if let Some(problem) = own_certificate_problem(tls, identity) {
        let message =
            format!("the peer rejected the handshake: the certificate of this node {problem}");
        return LinkError::new(kind, message)
            .with_code(Code::NodeCertificate)
            .with_summary("the peer rejects the certificate of this node", None);
    }
    let summary = describe(tls, identity);
    match tls {
        Error::InvalidCertificate(
            ExpiredContext { time, .. } | NotValidYetContext { time, .. },
        ) => {
            let checked = format!("was checked at {}", format_date(*time));
            LinkError::new(kind, format!("{summary}, and {checked}"))
                .with_code(Code::TlsCertificateExpired)
                .with_summary(summary, Some(format!("it {checked}")))
        }
        Error::InvalidCertificate(Expired | NotValidYet)
        | Error::AlertReceived(AlertDescription::CertificateExpired) => {
            LinkError::new(kind, summary).with_code(Code::TlsCertificateExpired)
        }
        _ => LinkError::new(kind, summary),
    }
}

fn handshake_error(kind: LinkErrorKind, message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, LinkError::new(kind, message))
}

fn kind_of(error: &Error) -> LinkErrorKind {
    match error {
        Error::InvalidCertificate(_) | Error::NoCertificatesPresented => {
            LinkErrorKind::PeerCertificate
        }
        Error::InvalidMessage(_) => LinkErrorKind::TlsMismatch,
        Error::AlertReceived(AlertDescription::ProtocolVersion) => LinkErrorKind::Other,
        // TLS stacks disagree on the alert for a bad certificate, so any known alert counts.
        Error::AlertReceived(alert) if alert.as_str().is_some() => LinkErrorKind::OwnCertificate,
        _ => LinkErrorKind::Other,
    }
}

/// Returns the error for a handshake that the dialed peer closed `elapsed` its start.
pub(super) fn closed_by_server(elapsed: Duration) -> io::Error {
    // A plaintext peer closes the connection immediately.
    if elapsed < IMMEDIATE_CLOSE_THRESHOLD {
        return handshake_error(LinkErrorKind::TlsInterrupted, INTERRUPTED);
    }
    handshake_error(LinkErrorKind::Timeout, PEER_TIMED_OUT)
}

/// Returns the error for a handshake that the dialer closed `elapsed` its start.
///
/// The dialer is known to speak TLS, because any other data would have failed as an invalid
/// message.
pub(super) fn closed_by_client(elapsed: Duration) -> io::Error {
    if elapsed < IMMEDIATE_CLOSE_THRESHOLD {
        // The dialer may have disconnected long ago, while this process was paused.
        return io::ErrorKind::ConnectionReset.into();
    }
    handshake_error(LinkErrorKind::Timeout, PEER_TIMED_OUT)
}

fn describe(error: &Error, identity: &Identity) -> String {
    match error {
        Error::InvalidCertificate(error) => {
            format!("the certificate of the peer {}", describe_certificate_error(error))
        }
        Error::NoCertificatesPresented => "the peer presented no certificate".to_owned(),
        Error::AlertReceived(alert) => describe_alert(*alert, identity),
        Error::InvalidMessage(_) => {
            "the peer does not speak TLS; it may be using plaintext".to_owned()
        }
        // Omit the message types, or each variation that a port scanner tries would count as a new
        // cause.
        Error::InappropriateMessage { .. } | Error::InappropriateHandshakeMessage { .. } => {
            "the peer sent TLS messages out of order".to_owned()
        }
        Error::PeerIncompatible(reason) => {
            format!("the peer supports no compatible TLS version or cipher suite: {reason:?}")
        }
        other => other.to_string(),
    }
}

/// Describes a certificate error. Returns `None` for other errors.
pub(super) fn certificate_problem(error: &Error) -> Option<String> {
    match error {
        Error::InvalidCertificate(error) => Some(describe_certificate_error(error)),
        _ => None,
    }
}

fn format_date(time: rustls::pki_types::UnixTime) -> String {
    let date = DateTime::from_unix_duration(Duration::from_secs(time.as_secs()));
    date.map_or_else(|_| "an unknown time".to_owned(), |date| date.to_string())
}

fn describe_certificate_error(error: &CertificateError) -> String {
    match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("has expired: it was valid until {}", format_date(*not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is not valid yet: it becomes valid at {}", format_date(*not_before))
        }
        CertificateError::UnknownIssuer => UNKNOWN_ISSUER.to_owned(),
        CertificateError::BadSignature => {
            "is signed by a different CA with the same name as a CA that this node trusts"
                .to_owned()
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            WRONG_USAGE.to_owned()
        }
        other => describe_untyped(&format!("{other:?}")),
    }
}

/// Describes a certificate error that is available only as text, either because the error comes
/// from `webpki` or because QUIC has converted the error to a string.
fn describe_untyped(text: &str) -> String {
    let intermediate = text.split_once("Intermediate(").and_then(|(_, rest)| rest.split_once(')'));
    if let Some((reason, _)) = intermediate {
        return format!("{BY_INTERMEDIATE} {}", reason.trim_matches(['"', '\\']));
    }
    let message =
        UNTYPED_ERRORS.iter().find(|(name, _)| text.contains(name)).map(|(_, message)| *message);
    let excerpt = || text.chars().take(MAX_EXCERPT_CHARS).collect::<String>();
    message.map_or_else(|| format!("is invalid: {}", excerpt()), ToOwned::to_owned)
}

/// Returns whether the error concerns a certificate's version, critical extensions or signature
/// algorithm.
pub(super) fn is_format_error(error: &Error) -> bool {
    let text = format!("{error:?}");
    ["UnsupportedCertVersion", "CriticalExtension", "UnsupportedSignatureAlgorithm"]
        .iter()
        .any(|name| text.contains(name))
}

/// A problem with an intermediate CA certificate between the leaf and the trusted root.
#[derive(Debug, thiserror::Error)]
#[error("{self:?}")]
pub(super) struct Intermediate(pub(super) String);

/// The prefix of a message about an intermediate CA certificate.
pub(super) const BY_INTERMEDIATE: &str = "is signed by an intermediate CA whose certificate";
/// The message for a certificate with an unknown issuer.
pub(super) const UNKNOWN_ISSUER: &str = "is not signed by a CA that this node trusts";

/// Returns a known problem with this node's certificate that explains a peer's unspecific alert.
fn own_certificate_problem(error: &Error, identity: &Identity) -> Option<String> {
    let &Error::AlertReceived(alert) = error else { return None };
    let is_vague = matches!(
        alert,
        AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::DecryptError
            | AlertDescription::UnsupportedCertificate
    );
    // A client certificate legitimately lacks the server usage, so report a wrong usage only if the
    // peer's alert indicates a wrong usage.
    let matches_alert = |problem: &String| {
        problem != WRONG_USAGE || alert == AlertDescription::UnsupportedCertificate
    };
    identity.certificate_problem().filter(|problem| is_vague && matches_alert(problem))
}

/// Describes the alert with which the peer aborted the handshake.
fn describe_alert(alert: AlertDescription, identity: &Identity) -> String {
    match alert {
        AlertDescription::CertificateExpired => {
            let validity = identity.describe_validity();
            format!(
                "the peer considers the certificate of this node expired or not valid yet: it is \
                 {validity}"
            )
        }
        AlertDescription::UnknownCA => {
            "the peer does not trust the CA that signed the certificate of this node".to_owned()
        }
        AlertDescription::DecryptError => {
            "the peer trusts a different CA with the same name as the CA that signed the \
             certificate of this node, or does not accept the signature algorithm"
                .to_owned()
        }
        AlertDescription::CertificateRequired => {
            "the peer requires a certificate, but this node has none".to_owned()
        }
        AlertDescription::ProtocolVersion => {
            "the peer supports only other TLS versions, or uses plaintext".to_owned()
        }
        // Omit the alert number, or each variation that a port scanner tries would count as a new
        // cause.
        other if other.as_str().is_none() => {
            "the peer aborted the handshake with an unknown TLS alert".to_owned()
        }
        other => {
            format!("the peer rejected the handshake or the certificate of this node: {other:?}")
        }
    }
}

/// Messages for rare errors, keyed by a substring of the error's name or of an algorithm's OID
/// bytes.
const UNTYPED_ERRORS: &[(&str, &str)] = &[
    (
        "WeakKey",
        "is signed by a CA whose RSA key is shorter than 2048 bits or longer than 8192 bits",
    ),
    (
        "AlgorithmForPublicKey",
        "is signed by a CA with an unsupported key type (nodes support RSA, P-256, P-384, P-521 \
         and Ed25519), or by a different CA with the same name as a CA that this node trusts",
    ),
    (
        "UnprovenKey",
        "has an RSA key shorter than 2048 bits or longer than 8192 bits, or does not match the \
         peer's private key",
    ),
    (SHA1_WITH_RSA, SHA1),
    (SHA1_WITH_ECDSA, SHA1),
    (
        "UnsupportedSignatureAlgorithm",
        "is signed with an unsupported algorithm: reissue it with SHA-256, and for PSS with \
         `rsa_pss_saltlen:digest`",
    ),
    ("CaUsedAsEndEntity", "is a CA certificate (CA:TRUE), which a node cannot use as its own"),
    (
        "EndEntityUsedAsCa",
        "is signed by a certificate that is not a CA certificate (CA:TRUE is missing)",
    ),
    (
        "PathLenConstraint",
        "is signed by a CA that violates the path length constraint (pathlen) of a higher CA",
    ),
    ("Maximum", "has more CAs in its chain than nodes verify"),
    (
        "MalformedDnsIdentifier",
        "has an invalid DNS name, such as an IP address, which the name constraints of its CA do \
         not allow",
    ),
    (
        "NameConstraint",
        "has a name that the name constraints of its CA do not allow, or has a URI while its CA \
         has URI constraints, which nodes cannot check",
    ),
    ("UnsupportedCertVersion", "is not an X.509 version 3 certificate: reissue it with extensions"),
    ("CriticalExtension", "has an unsupported critical extension"),
    ("EmptyEkuExtension", "permits no usage: its extended key usage is empty"),
    ("Revoked", "has been revoked"),
    ("Expired", "has a validity period that ends before it begins"),
    ("BadEncoding", MALFORMED),
    ("Malformed", MALFORMED),
    ("ExtensionValueInvalid", MALFORMED),
    ("SignatureAlgorithmMismatch", MALFORMED),
];
const SHA1: &str = "is signed with SHA-1, which is insecure: reissue it with SHA-256";
/// The trailing bytes of OID 1.2.840.113549.1.1.5, as formatted by `Debug`.
const SHA1_WITH_RSA: &str = "247, 13, 1, 1, 5,";
/// The trailing bytes of OID 1.2.840.10045.4.1, as formatted by `Debug`.
const SHA1_WITH_ECDSA: &str = "206, 61, 4, 1]";
const WRONG_USAGE: &str = "has the wrong extended key usage: a node needs serverAuth and \
     clientAuth, and a client needs only clientAuth (restrictions on intermediate CAs also apply)";
const MALFORMED: &str = "cannot be parsed";
/// The maximum number of characters quoted from an unrecognized error.
const MAX_EXCERPT_CHARS: usize = 100;
const INTERRUPTED: &str =
    "the peer closed the link during the TLS handshake; it may be using plaintext";
const PEER_TIMED_OUT: &str = "the peer timed out waiting for the TLS handshake; one of the two \
     processes was paused, or the network may be dropping large packets (MTU)";
/// The time within which a peer closes a connection whose handshake the peer does not understand.
const IMMEDIATE_CLOSE_THRESHOLD: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_close_suggests_plaintext_and_late_close_suggests_mtu() {
        let message = |elapsed| closed_by_server(elapsed).to_string();
        assert!(message(Duration::from_millis(50)).ends_with("it may be using plaintext"));
        assert!(message(Duration::from_secs(5)).ends_with("dropping large packets (MTU)"));
    }

    #[test]
    fn certificate_failures_count_as_authentication_failures() {
        let kinds = [
            CertificateError::UnknownIssuer.into(),
            Error::AlertReceived(AlertDescription::UnknownCA),
            Error::AlertReceived(AlertDescription::ProtocolVersion),
        ];
        assert_eq!(kinds.map(|error| kind_of(&error).is_authentication()), [true, true, false]);
    }

    #[test]
    fn out_of_order_messages_share_one_description() {
        let dir = tempfile::tempdir().unwrap();
        let key = rcgen::KeyPair::generate().unwrap();
        let authority = rcgen::CertificateParams::default().self_signed(&key).unwrap();
        std::fs::write(dir.path().join("ca.pem"), authority.pem()).unwrap();
        let identity = Identity::anonymous(dir.path().join("ca.pem")).unwrap();
        let message = |kind: u8| {
            let expect_types = Vec::new();
            let got_type = kind.into();
            describe(&Error::InappropriateHandshakeMessage { expect_types, got_type }, &identity)
        };
        assert_eq!(message(0x20), message(0x21));
    }

    #[test]
    fn client_close_is_handshake_error_only_after_delay() {
        let kind = |elapsed| closed_by_client(elapsed).kind();
        assert_eq!(kind(Duration::from_millis(50)), io::ErrorKind::ConnectionReset);
        assert_eq!(kind(Duration::from_secs(5)), io::ErrorKind::PermissionDenied);
    }
}
