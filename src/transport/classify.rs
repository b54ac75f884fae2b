//! Classification of a transport's errors as [`LinkError`]s.

use std::error::Error;
use std::io;

use super::{LinkError, LinkErrorKind, TransportError, with_causes};

impl From<TransportError> for LinkError {
    fn from(error: TransportError) -> Self {
        let message = with_causes(&error);
        let classified = match &error {
            TransportError::Unresolvable { .. } => Self::new(LinkErrorKind::Dns, &message),
            // The summary omits the endpoint.
            TransportError::Unreachable { source, .. } => classify_dial(source),
            _ => embedded_or_new(&error, LinkErrorKind::Other),
        };
        classified.with_message(message)
    }
}

/// Classifies the error of a connection attempt.
pub(super) fn classify_dial(error: &io::Error) -> LinkError {
    embedded_or_new(error, LinkErrorKind::Connect)
}

/// Classifies the error of a read or a write.
pub(crate) fn classify(error: &io::Error) -> LinkError {
    let kind = match error.kind() {
        io::ErrorKind::TimedOut => LinkErrorKind::Timeout,
        io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset => LinkErrorKind::Closed,
        _ => LinkErrorKind::Other,
    };
    embedded_or_new(error, kind).with_message(error.to_string())
}

/// Returns the [`LinkError`] that the transport embedded in `error` or its source chain. Otherwise
/// creates an error of the given kind, or an authentication error if the message mentions
/// credentials.
fn embedded_or_new(error: &(dyn Error + 'static), kind: LinkErrorKind) -> LinkError {
    // The source of an `io::Error` is the source of its payload, not the payload itself.
    let mut chain = std::iter::successors(Some(error), |&error| match error.downcast_ref() {
        Some(error) => io::Error::get_ref(error).map(|payload| payload as &(dyn Error + 'static)),
        None => error.source(),
    });
    chain.find_map(|error| error.downcast_ref::<LinkError>()).cloned().unwrap_or_else(|| {
        let message = with_causes(error);
        let is_authentication = mentions_credentials(&message);
        LinkError::new(
            if is_authentication { LinkErrorKind::Authentication } else { kind },
            message,
        )
    })
}

/// Returns whether a message that comes without a [`LinkError`] describes an authentication
/// failure. Custom transports need not classify their errors, so their wording is the fallback.
fn mentions_credentials(message: &str) -> bool {
    message.contains("shared secret") || message.split([' ', ',']).any(|word| word == "certificate")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dial_kind(source: io::Error) -> LinkErrorKind {
        let endpoint = "mem://host:1".parse().unwrap();
        LinkError::from(TransportError::Unreachable { endpoint, source }).kind()
    }

    #[test]
    fn link_error_kind_overrides_wording() {
        let typed =
            || io::Error::from(LinkError::new(LinkErrorKind::Timeout, "no certificate yet"));
        assert_eq!(classify(&typed()).kind(), LinkErrorKind::Timeout);
        assert_eq!(dial_kind(typed()), LinkErrorKind::Timeout);
        assert_eq!(dial_kind(io::Error::other(typed())), LinkErrorKind::Timeout);
    }

    #[test]
    fn untyped_error_is_classified_by_whole_words() {
        let kind = |message| dial_kind(io::Error::other(message));
        assert_eq!(kind("bad certificate, closing"), LinkErrorKind::Authentication);
        assert_eq!(kind("there is no /run/secrets/certificate-1.sock"), LinkErrorKind::Connect);
    }
}
