//! The certificate shared by all nodes in a run over TLS or QUIC.

use std::path::Path;

use tellwire::testkit::proxy::Detours;

use crate::failure::Failure;

/// A transport that needs certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encrypted {
    Tls,
    Quic,
}

/// Writes a self-signed certificate and its key to the run's directory. The certificate's file name
/// identifies the transport.
#[cfg(feature = "tls")]
pub(crate) fn write_certificate(directory: &Path, transport: Encrypted) -> Result<(), Failure> {
    let rcgen::CertifiedKey { cert, signing_key } =
        rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    std::fs::write(directory.join(transport.certificate_file()), cert.pem())?;
    std::fs::write(directory.join(KEY_FILE), signing_key.serialize_pem())?;
    Ok(())
}

#[cfg(not(feature = "tls"))]
pub(crate) fn write_certificate(_: &Path, _: Encrypted) -> Result<(), Failure> {
    Err(Failure::usage("`--transport` requires `--features tls,quic`"))
}

/// Returns a node's transport: TLS or QUIC if the run's directory contains the corresponding
/// certificate, and TCP otherwise.
#[cfg(feature = "tls")]
pub(crate) fn network(detours: Detours, directory: &Path) -> Result<Detours, Failure> {
    for transport in [Encrypted::Tls, Encrypted::Quic] {
        let certificate = directory.join(transport.certificate_file());
        if certificate.exists() {
            let key = directory.join(KEY_FILE);
            let identity =
                tellwire::transport::Identity::from_pem_files(&certificate, key, &certificate)?;
            return transport.over(detours, identity);
        }
    }
    Ok(detours)
}

#[cfg(not(feature = "tls"))]
pub(crate) fn network(detours: Detours, _: &Path) -> Result<Detours, Failure> {
    Ok(detours)
}

#[cfg(feature = "tls")]
impl Encrypted {
    fn certificate_file(self) -> &'static str {
        match self {
            Self::Tls => "tls.pem",
            Self::Quic => "quic.pem",
        }
    }

    fn over(
        self,
        detours: Detours,
        identity: tellwire::transport::Identity,
    ) -> Result<Detours, Failure> {
        match self {
            Self::Tls => Ok(detours.over(tellwire::transport::Tls::new(identity))),
            #[cfg(feature = "quic")]
            Self::Quic => Ok(detours.over(tellwire::transport::Quic::new(identity))),
            #[cfg(not(feature = "quic"))]
            Self::Quic => Err(Failure::usage("`--transport quic` requires `--features quic`")),
        }
    }
}

#[cfg(feature = "tls")]
const KEY_FILE: &str = "node.key";
