//! TLS configuration from environment variables, which name three files that must be given
//! together.

use std::io::ErrorKind;

use super::NodeBuilder;
#[cfg(feature = "quic")]
use crate::transport::Quic;
#[cfg(feature = "tls")]
use crate::transport::{Identity, Tls};

/// The variables with the paths of the node's certificate, its private key, and the CA certificates
/// for verifying peers.
pub(super) const TLS_VARIABLES: [&str; 3] = ["TLS_CERT", "TLS_KEY", "TLS_CA"];

impl NodeBuilder {
    /// Adds the encrypted transports, using the files that the variables name. An error includes
    /// the name of the offending variable.
    #[inline]
    pub(super) fn apply_tls_variables(
        self,
        variables: &[(String, String)],
    ) -> Result<Self, (&'static str, String)> {
        let paths = TLS_VARIABLES.map(|file| {
            let variable = variables.iter().find(|(name, _)| name == file);
            variable.map(|(_, path)| path.as_str())
        });
        if paths == [None; 3] {
            return Ok(self);
        }
        let mut files = [""; 3];
        for ((file, name), path) in files.iter_mut().zip(TLS_VARIABLES).zip(paths) {
            let path = path.ok_or((
                name,
                format!("missing; {} must be set together", TLS_VARIABLES.join(", ")),
            ))?;
            // The error omits the value, because a value that is not a path may be the private key
            // itself.
            let metadata = std::fs::metadata(path);
            metadata.map_err(|error| match error.kind() {
                ErrorKind::PermissionDenied => (name, format!("cannot read the file: {error}")),
                _ => (name, format!("not the path of a file ({error})")),
            })?;
            *file = path;
        }
        self.add_encrypted_transports(files)
    }

    #[cfg(feature = "tls")]
    fn add_encrypted_transports(
        mut self,
        files: [&str; 3],
    ) -> Result<Self, (&'static str, String)> {
        let [certificate, key, authorities] = files;
        let identity = Identity::from_pem_files(certificate, key, authorities);
        let identity = identity
            .map_err(|error| (TLS_VARIABLES[error.file_index(files)], error.to_string()))?;
        // TLS is added before QUIC, because the first transport provides the scheme for endpoints
        // without a scheme.
        let tls = Tls::new(identity.clone()).tcp_settings(self.listen_plan.tcp_settings.clone());
        self.replace_transport(tls);
        #[cfg(feature = "quic")]
        self.replace_transport(Quic::new(identity));
        Ok(self)
    }

    #[cfg(not(feature = "tls"))]
    fn add_encrypted_transports(self, _: [&str; 3]) -> Result<Self, (&'static str, String)> {
        Err((TLS_VARIABLES[0], "this program was built without the feature `tls`".to_owned()))
    }
}

#[cfg(all(test, feature = "tls"))]
#[expect(clippy::unwrap_used, reason = "a test fails by panicking")]
mod tests {
    use std::path::Path;

    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    use super::*;

    /// Writes the certificate, key and CA files for a node at 127.0.0.1, and returns their paths.
    fn files(folder: &Path) -> [String; 3] {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let node_params = CertificateParams::new(["127.0.0.1".to_owned()]);
        let key = KeyPair::generate();
        let key = key.unwrap();
        let certificate = node_params.unwrap().signed_by(&key, &authority).unwrap();
        let files = [certificate.pem(), key.serialize_pem(), authority.pem()];
        let write = |(name, text): (&str, String)| {
            let path = folder.join(name);
            std::fs::write(&path, text).unwrap();
            path.to_str().unwrap().to_owned()
        };
        let mut written = TLS_VARIABLES.into_iter().zip(files).map(write);
        std::array::from_fn(|_| written.next().unwrap())
    }

    fn apply(variables: &[(&str, &str)]) -> Result<NodeBuilder, (&'static str, String)> {
        let variables: Vec<_> =
            variables.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        NodeBuilder::new("Shop".to_owned()).apply_tls_variables(&variables)
    }

    #[tokio::test]
    async fn tls_variables_enable_encryption_and_errors_name_variable() {
        let folder = tempfile::tempdir().unwrap();
        let [cert, key, ca] = files(folder.path());
        let all = [("TLS_CERT", &*cert), ("TLS_KEY", &key), ("TLS_CA", &ca)];
        // The variables also replace a transport that the program has added.
        let builder = apply(&all).unwrap().add_encrypted_transports([&cert, &key, &ca]).unwrap();
        let node = builder.listen("127.0.0.1:0").start().await.unwrap();
        assert_eq!(node.address().scheme(), "tls");

        let (variable, error) = apply(&all[..2]).unwrap_err();
        assert!(variable == "TLS_CA" && error.contains("missing"), "{variable}: {error}");
        let (variable, error) = apply(&[all[0], ("TLS_KEY", "MC4CAQAw"), all[2]]).unwrap_err();
        assert!(variable == "TLS_KEY" && !error.contains("MC4C"), "{variable}: {error}");
        let (variable, error) = apply(&[all[0], ("TLS_KEY", &cert), all[2]]).unwrap_err();
        assert!(
            variable == "TLS_KEY" && error.contains("TLS_CERT contains no"),
            "{variable}: {error}"
        );
        assert_eq!(apply(&[all[0], all[1], ("TLS_CA", &key)]).unwrap_err().0, "TLS_CA");
        // Each file is truncated in turn, as if only partly written.
        for (name, path) in all {
            let whole = std::fs::read_to_string(path).unwrap();
            std::fs::write(path, &whole[..whole.len() / 2]).unwrap();
            let (variable, error) = apply(&all).unwrap_err();
            assert!(variable == name && error.contains("before the line `-----END "), "{error}");
            std::fs::write(path, whole).unwrap();
        }
    }
}
