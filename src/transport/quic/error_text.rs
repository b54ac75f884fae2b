//! QUIC error translation. Certificate failures get the same messages as in
//! [`tls`](crate::transport::tls).

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use quinn::{ConnectionError, TransportErrorCode};
use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, OtherError};

use crate::transport::tls::{Identity, error_text};

/// Replaces a refused connection or a TLS failure with a descriptive error. Returns other errors
/// unchanged.
pub(super) fn explain(error: io::Error, identity: &Identity) -> io::Error {
    match cause(&error) {
        Some(ConnectionError::ConnectionClosed(close))
            if close.error_code == TransportErrorCode::CONNECTION_REFUSED =>
        {
            io::Error::new(
                io::ErrorKind::ConnectionRefused,
                "the peer is not accepting connections",
            )
        }
        Some(connection_error) => match tls_error(connection_error) {
            Some(tls) => error_text::explain(io::Error::other(tls), identity),
            None => error,
        },
        None => error,
    }
}

/// Returns whether either side rejected the other in the TLS handshake.
pub(super) fn is_tls_failure(error: &ConnectionError) -> bool {
    tls_error(error).is_some()
}

/// Returns whether the error means that the peer has dropped the link.
pub(super) fn is_closed_by_peer(error: &io::Error) -> bool {
    match cause(error) {
        Some(ConnectionError::ApplicationClosed(_)) => true,
        // An application close during the handshake is sent in this form (RFC 9000, section
        // 10.2.3).
        Some(ConnectionError::ConnectionClosed(close)) => {
            close.error_code == TransportErrorCode::APPLICATION_ERROR
        }
        _ => false,
    }
}

/// Returns the `ConnectionError` in the error's source chain, if any.
fn cause(error: &io::Error) -> Option<&ConnectionError> {
    let outer = error.get_ref().map(|inner| inner as &(dyn Error + 'static));
    std::iter::successors(outer, |&error| error.source()).find_map(<dyn Error>::downcast_ref)
}

/// Reconstructs a TLS handshake error, which QUIC reports only as an error code and a reason
/// string.
fn tls_error(error: &ConnectionError) -> Option<rustls::Error> {
    match error {
        ConnectionError::ConnectionClosed(close) => {
            alert(close.error_code).map(rustls::Error::AlertReceived)
        }
        ConnectionError::TransportError(local) => {
            alert(local.code).map(|alert| local_tls_error(alert, &local.reason))
        }
        _ => None,
    }
}

/// Reconstructs the error with which the local side aborted the handshake, from the alert and the
/// reason string.
fn local_tls_error(alert: AlertDescription, text: &str) -> rustls::Error {
    match alert {
        AlertDescription::CertificateRequired => rustls::Error::NoCertificatesPresented,
        AlertDescription::DecryptError if text.contains("BadSignature") => {
            CertificateError::BadSignature.into()
        }
        AlertDescription::UnknownCA => CertificateError::UnknownIssuer.into(),
        AlertDescription::UnsupportedCertificate => CertificateError::InvalidPurpose.into(),
        AlertDescription::CertificateExpired => parse_validity_error(text).into(),
        _ if text.contains("certificate") => {
            CertificateError::Other(OtherError(Arc::new(ReasonText(text.to_owned())))).into()
        }
        _ => rustls::Error::General(text.to_owned()),
    }
}

/// The reason string of a certificate error that has no specific alert.
#[derive(Debug)]
struct ReasonText(String);

impl fmt::Display for ReasonText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for ReasonText {}

/// Reconstructs a validity period error from its message, which contains the verification time
/// followed by the violated bound.
fn parse_validity_error(text: &str) -> CertificateError {
    let numbers = text.split(|char: char| !char.is_ascii_digit());
    let seconds = numbers.filter_map(|number| number.parse().ok()).map(Duration::from_secs);
    let mut times = seconds.map(UnixTime::since_unix_epoch);
    match (times.next(), times.next()) {
        (Some(time), Some(limit)) if time > limit => {
            CertificateError::ExpiredContext { time, not_after: limit }
        }
        (Some(time), Some(limit)) => {
            CertificateError::NotValidYetContext { time, not_before: limit }
        }
        _ => CertificateError::Expired,
    }
}

/// Extracts the TLS alert from a QUIC error code (RFC 9001, section 4.8).
fn alert(code: TransportErrorCode) -> Option<AlertDescription> {
    let number = u64::from(code).checked_sub(CRYPTO_ERROR_BASE)?;
    u8::try_from(number).ok().map(AlertDescription::from)
}

const CRYPTO_ERROR_BASE: u64 = 0x100;
